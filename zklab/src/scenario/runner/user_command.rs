//! Runs the user's test command for `zklab test`. The command keeps the terminal, as if started
//! directly, and faults are injected for as long as it runs.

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

use super::executor::Executor;
use super::program::{ProgramRunner, signal_group};
use crate::clock::{ms, now_us};
use crate::error::{ErrorContext, Exit, LabError};
use crate::node::process::ExitReason;
use crate::scenario::artifacts::record::ProgramResult;
use crate::scenario::plan::{Plan, PlannedStep};
use crate::scenario::spec::Scenario;
use crate::supervisor::protocol::HexSeed;

/// Time between the termination signal and SIGKILL. It is short, because the sender may kill zklab
/// soon after.
const GRACE: Duration = Duration::from_secs(5);
/// Timeout of a command that has none; effectively infinite.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// The user's test command, and the scenario that supplies faults while it runs.
#[derive(Clone, Debug)]
pub struct UserCommand {
    /// The program and its arguments.
    pub words: Vec<OsString>,
    /// Timeout of the command.
    pub within: Option<Duration>,
    /// Whether the command's stdout is redirected to stderr, because stdout is reserved for zklab's
    /// result.
    pub is_aside: bool,
    /// The scenario from which each round draws its steps.
    pub scenario: Scenario,
    /// The command line that reproduces the same faults.
    pub again: String,
}

/// Result of the user's test command.
#[derive(Clone, Debug)]
pub(crate) struct CommandOutcome {
    pub(crate) result: ProgramResult,
    /// Whether a signal interrupted the command.
    pub(crate) is_interrupted: bool,
}

/// Runs the command, and executes rounds of faults until it exits.
///
/// # Errors
/// Fails if the command cannot be started.
pub(crate) async fn run_with_faults(
    executor: &Arc<Executor>,
    command: &UserCommand,
) -> Result<CommandOutcome, LabError> {
    let next = command.rounds(&executor.plan);
    let rounds = tokio::spawn(Arc::clone(executor).run_rounds(next));
    let outcome = command.run(&executor.programs).await;
    executor.request_stop();
    let _ = rounds.await;
    outcome
}

impl UserCommand {
    /// Returns the generator of each round's steps: the plan's own first, then those of consecutive
    /// seeds. A seed with another lab size reuses the plan's steps.
    fn rounds(&self, plan: &Plan) -> impl Fn(u64) -> Vec<PlannedStep> + Send + use<> {
        let (scenario, first) = (self.scenario.clone(), plan.clone());
        move |number| {
            let seed = HexSeed(first.seed.0.wrapping_add(number));
            let again = Plan::from_scenario(&scenario, seed)
                .ok()
                .filter(|_| number > 0);
            let same_lab = again.filter(|plan| plan.total_nodes() == first.total_nodes());
            same_lab.unwrap_or_else(|| first.clone()).steps
        }
    }

    /// Runs the command until it exits, times out or is interrupted.
    async fn run(&self, programs: &ProgramRunner) -> Result<CommandOutcome, LabError> {
        let mut signals = Signals::listen()?;
        // With a terminal, the command stays in the foreground process group, because only that
        // group receives keyboard signals and may read input.
        let has_terminal = io::stdin().is_terminal();
        let mut child = self.start(programs, !has_terminal)?;
        let start_us = now_us();
        let deadline = sleep(self.within.unwrap_or(FOREVER));
        tokio::pin!(deadline);
        let mut is_interrupted = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.ok(),
                () = &mut deadline => {
                    terminate(&mut child, Signal::SIGTERM, !has_terminal, &mut signals).await;
                    programs.kill_leftovers();
                    break None;
                }
                signal = signals.next() => {
                    is_interrupted = true;
                    // The command received this SIGINT too, and may choose to continue, as a shell
                    // or debugger does.
                    if has_terminal && signal == Signal::SIGINT {
                        continue;
                    }
                    terminate(&mut child, signal, !has_terminal, &mut signals).await;
                    programs.kill_leftovers();
                    break None;
                }
            }
        };
        let succeeded = status.is_some_and(|status| status.success());
        is_interrupted &= !succeeded;
        let end = match (status, is_interrupted, self.within) {
            (Some(status), ..) => ExitReason::from(status).to_string(),
            (None, false, Some(within)) => format!("timed out after {within:?}"),
            _ => "interrupted".to_owned(),
        };
        // From now on, a signal exits this process immediately.
        tokio::spawn(async move {
            signals.next().await;
            std::process::exit(Exit::Interrupted.code().into());
        });
        Ok(CommandOutcome {
            result: ProgramResult {
                step: String::new(),
                command: self.text(),
                end,
                ok: succeeded,
                ms: ms(now_us() - start_us),
                tail: Vec::new(),
            },
            is_interrupted,
        })
    }

    fn start(&self, programs: &ProgramRunner, has_group: bool) -> Result<Child, LabError> {
        let (program, arguments) = self
            .words
            .split_first()
            .expect("clap requires at least one argument");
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
        programs.configure(&mut command);
        command.spawn().map_err(|error| {
            LabError::usage(format!("cannot run {}: {error}", program.display())).hint(
                "usage: zklab test -- PROGRAM ARGUMENTS…; for a shell command line, use -- \
                    sh -c 'LINE'",
            )
        })
    }

    /// Returns the command as a shell command line.
    #[must_use]
    pub fn text(&self) -> String {
        shell_join(&self.words)
    }
}

/// Joins arguments into a shell command line, with quotes where necessary.
#[must_use]
pub fn shell_join(words: &[OsString]) -> String {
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

/// Sends `signal` to the command, and kills it after the grace period or on a second signal.
async fn terminate(child: &mut Child, signal: Signal, has_group: bool, signals: &mut Signals) {
    let send = |child: &Child, signal| match child.id().and_then(|id| i32::try_from(id).ok()) {
        Some(_) if has_group => signal_group(child, signal),
        Some(id) => {
            // Ignore the error: the process may have just exited.
            let _ = kill(Pid::from_raw(id), signal);
        }
        None => {}
    };
    send(child, signal);
    tokio::select! {
        _ = child.wait() => {}
        () = sleep(GRACE) => {}
        _ = signals.next() => {}
    }
    send(child, Signal::SIGKILL);
    let _ = child.wait().await;
}

/// Listeners for the termination signals: Ctrl-C, a CI job's timeout, or a closed terminal.
struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<unix::Signal>,
}

impl Signals {
    fn listen() -> Result<Self, LabError> {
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

/// Returns true if this process ignores the signal.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal as i32 - 1) & 1 == 1)
}
