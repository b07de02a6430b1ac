//! The command whose tests are the load: it runs as if it had been started alone, with its own terminal, and faults come
//! for as long as it does.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::file::Scenario;
use super::plan::{Plan, Step};
use super::program::{Programs, tell_group};
use super::record::Ran;
use super::stage::Stage;
use crate::clock::{ms, now_us};
use crate::failure::{Context, Exit, Failure};
use crate::node::process::Ended;
use crate::supervisor::protocol::HexSeed;

/// A command that was asked to end may take this long; whoever asked may not have more patience.
const GRACE: Duration = Duration::from_secs(5);
/// No command takes longer.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// The command, and where its faults come from.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The program and its arguments.
    pub words: Vec<OsString>,
    /// It may take so long.
    pub within: Option<Duration>,
    /// Its output goes to stderr, because stdout is for a result.
    pub is_aside: bool,
    /// Each round draws its steps from this anew.
    pub scenario: Scenario,
    /// What to type to have the same faults again.
    pub again: String,
}

/// How it ended.
#[derive(Clone, Debug)]
pub(super) struct Told {
    pub(super) ran: Ran,
    /// Somebody wanted an end.
    pub(super) is_interrupted: bool,
}

/// Lets faults come for as long as the command runs.
///
/// # Errors
/// If it cannot be started.
pub(super) async fn play(stage: &Arc<Stage>, subject: &Subject) -> Result<Told, Failure> {
    let next = subject.rounds(&stage.plan);
    let playing = tokio::spawn(Arc::clone(stage).play_on(next));
    let told = subject.run(&stage.programs).await;
    stage.let_fall();
    let _ = playing.await;
    told
}

impl Subject {
    /// The steps of every round: those of the plan first, then what later seeds make of the scenario.
    fn rounds(&self, plan: &Plan) -> impl Fn(u64) -> Vec<Step> + Send + use<> {
        let (scenario, first) = (self.scenario.clone(), plan.clone());
        move |number| {
            let seed = HexSeed(first.seed.0.wrapping_add(number));
            let again = Plan::of(&scenario, seed).ok().filter(|_| number > 0);
            let same_lab = again.filter(|plan| plan.total() == first.total());
            same_lab.unwrap_or_else(|| first.clone()).steps
        }
    }

    /// Runs the command to its end.
    async fn run(&self, programs: &Programs) -> Result<Told, Failure> {
        let mut signals = Signals::listen()?;
        // The keys of a terminal reach its whole foreground group, and only that may read from it.
        let has_terminal = io::stdin().is_terminal();
        let mut child = self.start(programs, !has_terminal)?;
        let begun = now_us();
        let deadline = sleep(self.within.unwrap_or(FOREVER));
        tokio::pin!(deadline);
        let mut is_interrupted = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.ok(),
                () = &mut deadline => {
                    end(&mut child, Signal::SIGTERM, !has_terminal, &mut signals).await;
                    programs.end();
                    break None;
                }
                signal = signals.next() => {
                    is_interrupted = true;
                    // The command heard that as well, and may know better than to end: a shell, a debugger.
                    if has_terminal && signal == Signal::SIGINT {
                        continue;
                    }
                    end(&mut child, signal, !has_terminal, &mut signals).await;
                    programs.end();
                    break None;
                }
            }
        };
        let is_good = status.is_some_and(|status| status.success());
        is_interrupted &= !is_good;
        let end = match (status, is_interrupted, self.within) {
            (Some(status), ..) => Ended::from(status).to_string(),
            (None, false, Some(within)) => format!("timed out after {within:?}"),
            _ => "interrupted".to_owned(),
        };
        // From now on nobody is asked before it ends.
        tokio::spawn(async move {
            signals.next().await;
            std::process::exit(Exit::Interrupted.code().into());
        });
        Ok(Told {
            ran: Ran {
                step: String::new(),
                command: self.text(),
                end,
                ok: is_good,
                ms: ms(now_us() - begun),
                tail: Vec::new(),
            },
            is_interrupted,
        })
    }

    fn start(&self, programs: &Programs, has_group: bool) -> Result<Child, Failure> {
        let (program, arguments) = self.words.split_first().expect("clap asks for one");
        let mut command = Command::new(program);
        command.args(arguments);
        if has_group {
            command.process_group(0);
        }
        if self.is_aside {
            let stderr = io::stderr().as_fd().try_clone_to_owned();
            command.stdout(Stdio::from(
                stderr.doing(|| "cannot use stderr".to_owned())?,
            ));
        }
        programs.settle(&mut command);
        command.spawn().map_err(|error| {
            Failure::usage(format!("cannot run {}: {error}", program.display())).hint(
                "usage: zklab test -- PROGRAM ARGUMENTS…; for a shell command line, use -- \
                    sh -c 'LINE'",
            )
        })
    }

    /// The command as it would be typed.
    #[must_use]
    pub fn text(&self) -> String {
        typed(&self.words)
    }
}

/// Words as a shell takes them.
#[must_use]
pub fn typed(words: &[OsString]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c);
    let words = words.iter().map(|word| {
        let word = word.to_string_lossy();
        if !word.is_empty() && word.chars().all(is_plain) {
            word.into_owned()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Asks the command to end, and ends it if it does not, or if somebody asks again.
async fn end(child: &mut Child, signal: Signal, has_group: bool, signals: &mut Signals) {
    let tell = |child: &Child, signal| match child.id().and_then(|id| i32::try_from(id).ok()) {
        Some(_) if has_group => tell_group(child, signal),
        Some(id) => {
            // It may have ended this moment.
            let _ = kill(Pid::from_raw(id), signal);
        }
        None => {}
    };
    tell(child, signal);
    tokio::select! {
        _ = child.wait() => {}
        () = sleep(GRACE) => {}
        _ = signals.next() => {}
    }
    tell(child, Signal::SIGKILL);
    let _ = child.wait().await;
}

/// Whoever wants an end: the keyboard, a CI job's time, a terminal that was closed.
struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// None under `nohup`.
    hangup: Option<unix::Signal>,
}

impl Signals {
    fn listen() -> Result<Self, Failure> {
        let listen =
            |kind| unix::signal(kind).doing(|| "cannot install signal handlers".to_owned());
        let ignored = is_ignored(Signal::SIGHUP);
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: (!ignored)
                .then(|| listen(SignalKind::hangup()))
                .transpose()?,
        })
    }

    async fn next(&mut self) -> Signal {
        let Self {
            interrupt,
            terminate,
            hangup,
        } = self;
        let hangup = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = interrupt.recv() => Signal::SIGINT,
            _ = terminate.recv() => Signal::SIGTERM,
            _ = hangup => Signal::SIGHUP,
        }
    }
}

/// Was this process started with a signal ignored?
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal as i32 - 1) & 1 == 1)
}
