//! `zklab watch`: a live terminal view of a lab, with keys that inject faults.
//!
//! Three threads collect events, status and probe latencies, and one thread draws. [`model`] holds
//! the displayed state and the key bindings; it depends on neither the terminal nor the lab and is
//! tested without them. Every action is a request to the supervisor, the same as the commands send.

pub(crate) mod args;
mod color;
mod draw;
mod feed;
mod model;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event as TerminalEvent, KeyEventKind};
use ratatui::crossterm::style;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use self::args::WatchArgs;
use self::feed::Update;
use self::model::{KeyAction, ViewModel};
use crate::context::{Context, hangup};
use crate::run::scenario;

/// Interval between two redraws.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn run(context: &mut Context, args: WatchArgs) -> Result<Exit, LabError> {
    if let Some(name) = args.name {
        context.lab = name;
    }
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return Err(LabError::usage(
            "watch needs a terminal, but standard input or output is not one",
        )
        .hint("in scripts, use `zklab events --follow` or `zklab status --json`"));
    }
    if crate::output::color::is_dumb() {
        return Err(
            LabError::usage("watch needs a full-screen terminal, but TERM is dumb")
                .hint("`zklab events --follow` prints one line per event"),
        );
    }

    style::force_color_output(context.out.paint.on);
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    // The terminal library retries forever when it reads from a closed terminal.
    hangup::exit_when_terminal_closes()?;
    let last_seq = context.request_supervisor(&Request::LastEvents { count: 0 })?;
    let (sender, updates) = channel();
    feed::start(&context.lab, &info, !args.no_probe, &sender)?;
    let mut screen = ViewModel::new(&info);
    if let ControlFlow::Break(failure) = catch_up(&mut screen, &updates, last_seq) {
        return failure.map_or(Ok(Exit::Ok), Err);
    }

    let mut terminal = ratatui::try_init().doing(|| "cannot initialize the terminal".to_owned())?;
    let ended = run_ui(&mut terminal, context, &mut screen, &updates, &sender);
    if hangup::is_output_closed() {
        // Restoring a closed terminal fails, and printing that error would panic.
        std::process::exit(Exit::Interrupted.code().into());
    }
    ratatui::restore();

    let ended = ended?;
    for line in &ended {
        context.out.line(line);
    }
    Ok(Exit::Ok)
}

/// Applies the lab's past events and its status, so that the first frame shows the present. Breaks if
/// the view has to end before that.
fn catch_up(
    screen: &mut ViewModel,
    updates: &Receiver<Update>,
    last_seq: u64,
) -> ControlFlow<Option<LabError>> {
    let mut seq = 0;
    let mut status = None;
    while seq < last_seq || status.is_none() {
        match updates.recv().expect("the caller holds a sender") {
            Update::Ended(failure) => return ControlFlow::Break(failure),
            Update::Event(event) => {
                seq = event.seq;
                screen.apply(now_us(), Update::Event(event));
            }
            update @ Update::Status(_) => status = Some((now_us(), update)),
            update => screen.apply(now_us(), update),
        }
    }

    // The past events would overwrite the status with their older zxids.
    if let Some((received_us, update)) = status {
        screen.apply(received_us, update);
    }
    ControlFlow::Continue(())
}

/// Runs the UI loop until the user quits or the lab stops. Returns the lines to print afterwards.
fn run_ui(
    terminal: &mut DefaultTerminal,
    context: &Context,
    screen: &mut ViewModel,
    updates: &Receiver<Update>,
    sender: &Sender<Update>,
) -> Result<Vec<String>, LabError> {
    let cannot = || "cannot use the terminal".to_owned();
    let mut messages = Vec::new();
    loop {
        screen.tick(now_us());
        terminal
            .draw(|frame| draw::draw_screen(screen, frame.area(), frame.buffer_mut()))
            .doing(cannot)?;

        let next = Instant::now() + FRAME_INTERVAL;
        while event::poll(next.saturating_duration_since(Instant::now())).doing(cannot)? {
            // A resize only needs a redraw.
            let TerminalEvent::Key(key) = event::read().doing(cannot)? else {
                break;
            };
            if key.kind == KeyEventKind::Release {
                continue;
            }
            match screen.on_key(key) {
                Some(KeyAction::Quit) => return Ok(messages),
                Some(KeyAction::RunStep(step)) => {
                    feed::submit_step(&context.lab, &step, screen.node_count(), sender);
                }
                Some(KeyAction::Save) => match save(context) {
                    Ok(lines) => {
                        screen.show_message(now_us(), lines[0].clone(), true);
                        messages.extend(lines);
                    }
                    Err(failure) => screen.show_message(now_us(), failure.cause, false),
                },
                None => {}
            }
            break;
        }

        while let Ok(update) = updates.try_recv() {
            match update {
                Update::Ended(failure) => return failure.map_or(Ok(messages), Err),
                other => screen.apply(now_us(), other),
            }
        }
    }
}

/// Saves the lab as a scenario under an unused file name. Returns the lines that report it.
fn save(context: &Context) -> Result<Vec<String>, LabError> {
    let mut files =
        (1_u64..).map(|number| PathBuf::from(format!("watched-{}-{number}.toml", context.lab)));
    let file = files.find(|file| file.symlink_metadata().is_err());
    let file = file.expect("the range of file numbers is unbounded");
    Ok(scenario::save_lab(context, &file)?.lines())
}
