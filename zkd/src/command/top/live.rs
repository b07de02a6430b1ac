//! The live view: redraws the report in the terminal's alternate screen and handles keys.
//!
//! A second thread queries the servers, so that keys work while a server does not respond. The
//! terminal is restored on every way out, including a signal.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::SignalFd;
use nix::sys::termios::{self, LocalFlags, SetArg, SpecialCharacterIndices, Termios};
use zkd::error::ExitStatus;
use zkd_state::metrics::activity::SortKey;

use super::collect::{Collector, TopView};
use super::render::{self, Line};
use crate::command::CommandError;

/// Number of rows per table that the live view requests by default.
pub(super) const ROWS_MAX: usize = 50;
/// Interval in ms at which the view checks for a new report and a new terminal size.
const POLL_MS: u8 = 50;

const SORT_KEYS: [(u8, SortKey); 7] = [
    (b'r', SortKey::Requests),
    (b'w', SortKey::Writes),
    (b'b', SortKey::Bytes),
    (b'a', SortKey::Watches),
    (b'e', SortKey::Events),
    (b'c', SortKey::Connects),
    (b'l', SortKey::Latency),
];
/// `q`, Ctrl-C and Ctrl-D.
const QUIT_KEYS: [u8; 3] = [b'q', 3, 4];
const KEY_HELP: &str =
    "r requests  w writes  b bytes  a watches  e events  c connects  l latency  q quit";

/// Switches to the alternate screen, hides the cursor and turns line wrapping off.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE_SCREEN: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// The terminal in full-screen mode. Dropping it restores the earlier settings.
struct FullScreen(Termios);

impl FullScreen {
    fn enter() -> io::Result<Self> {
        let screen = Self(termios::tcgetattr(io::stdin())?);
        let mut raw = screen.0.clone();
        raw.local_flags -= LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG;
        raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
        termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &raw)?;
        write_all(ENTER_SCREEN)?;
        Ok(screen)
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // The terminal may have been closed.
        let _ = write_all(LEAVE_SCREEN);
        let _ = termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &self.0);
    }
}

/// Shows `first`, and then a new report after each `interval`, until the user quits.
pub(super) fn run(
    collector: Collector,
    first: TopView,
    interval: Duration,
) -> Result<ExitStatus, CommandError> {
    show(collector, first, interval).map_err(|error| {
        let problem = format!("failed to use the terminal: {error}; try --once");
        CommandError::new(ExitStatus::Failure, problem)
    })?;
    Ok(ExitStatus::Success)
}

fn show(collector: Collector, mut view: TopView, interval: Duration) -> io::Result<()> {
    // Block the signals before the second thread starts, so that it inherits the mask.
    let signals = SigSet::from_iter([
        Signal::SIGINT,
        Signal::SIGTERM,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ]);
    signals.thread_block()?;
    let signals = SignalFd::new(&signals)?;

    let (sorts, views) = spawn_queries(collector, view.activity.sort, interval);
    let _screen = FullScreen::enter()?;
    let mut drawn_size = None;
    loop {
        if let Some(next) = views.try_iter().last() {
            view = next;
            drawn_size = None;
        }
        let size = terminal_size::terminal_size_of(io::stdout());
        let size = size.map_or((80, 24), |(width, height)| {
            (width.0.into(), height.0.into())
        });
        if drawn_size.replace(size) != Some(size) {
            write_all(&frame(&view, size))?;
        }

        let Some(keys) = read_keys(&signals)? else {
            return Ok(());
        };
        // The letters in the escape sequence of a function key are not commands.
        for key in keys.iter().take_while(|key| **key != 0x1b) {
            if QUIT_KEYS.contains(key) {
                return Ok(());
            }
            if let Some((_, sort)) = SORT_KEYS.iter().find(|(known, _)| known == key) {
                let _ = sorts.send(*sort);
            }
        }
    }
}

/// Starts the thread that queries the servers. A new sort key makes it query at once.
fn spawn_queries(
    mut collector: Collector,
    mut sort: SortKey,
    interval: Duration,
) -> (Sender<SortKey>, Receiver<TopView>) {
    let ((sort_sender, sorts), (view_sender, views)) = (channel(), channel());
    thread::spawn(move || {
        loop {
            match sorts.recv_timeout(interval) {
                Ok(next) => sort = sorts.try_iter().last().unwrap_or(next),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let _ = view_sender.send(collector.collect(sort));
        }
    });
    (sort_sender, views)
}

/// Waits briefly for input. Returns `None` after a signal, or if the terminal was closed.
fn read_keys(signals: &SignalFd) -> io::Result<Option<Vec<u8>>> {
    let stdin = io::stdin();
    let mut sources = [stdin.as_fd(), signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    match poll(&mut sources, POLL_MS) {
        Ok(0) | Err(Errno::EINTR) => return Ok(Some(Vec::new())),
        result => result?,
    };
    if sources[1].any() != Some(false) {
        return Ok(None);
    }
    let mut keys = [0; 64];
    let count = nix::unistd::read(&stdin, &mut keys).unwrap_or(0);
    Ok((count > 0).then(|| keys[..count].to_vec()))
}

/// Returns the text and the escape sequences that redraw the whole screen.
fn frame(view: &TopView, (width, height): (usize, usize)) -> String {
    let problems = view.problems().into_iter();
    let problems = problems.flat_map(|text| render::wrap(&format!("error: {text}"), width));
    let lines_max = if view.has_data() { height / 3 } else { height };
    let mut lines: Vec<Line> = problems.take(lines_max).map(Line::from).collect();

    let body_height = height.saturating_sub(1);
    if view.has_data() {
        let free = body_height.saturating_sub(lines.len());
        lines.extend(render::lines(view, width, Some(free)));
    }
    lines.resize_with(body_height, || String::new().into());

    let gap = if KEY_HELP.len() > width { " " } else { "  " };
    lines.push(Line {
        text: KEY_HELP.replace("  ", gap),
        is_header: true,
    });

    let mut out = String::new();
    for (line, number) in lines.iter().zip(1..) {
        let mut text = render::fitting(line.text.chars(), width);
        if line.is_header {
            text = format!("\x1b[7m{text:<width$}\x1b[m");
        } else if text.len() < line.text.len() {
            // Show that the line is cut, so that half a path or session id is not taken for a
            // whole.
            text.pop();
            text.push('>');
        }
        out += &format!("\x1b[{number}H\x1b[K{text}");
    }
    out
}

fn write_all(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}
