//! Runs the user's test command for `zklab test`. The command keeps the terminal, as if started
//! directly, and faults are injected for as long as it runs.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::exit_reason::ExitReason;
use zklab_ensemble::node::secrets::HIDDEN;
use zklab_ensemble::supervisor::protocol::{HexSeed, LabInfo, Request};

use super::AppTest;
use super::rotation::FaultInjector;
use crate::artifacts::output::OutputRecorder;
use crate::artifacts::record::ProgramResult;
use crate::artifacts::unreached::UnreachedFaults;
use crate::artifacts::{RunDir, output};
use crate::executor::Executor;
use crate::plan::{Plan, PlannedStep};
use crate::program::shell::shell_join;
use crate::program::{ProgramRunner, describe_timeout, signal_group};
use crate::spec::Scenario;

/// Time between the termination signal and SIGKILL. It is short, because the sender may kill zklab
/// soon after.
const SIGTERM_GRACE: Duration = Duration::from_secs(5);
/// Time that a workload gets to exit after the last fault.
const WORKLOAD_STOP_TIMEOUT: Duration = Duration::from_secs(60);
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
    /// The command line that reproduces the same faults, as it may be published.
    pub again: String,
}

/// Result of the user's test command.
#[derive(Clone, Debug)]
pub(crate) struct CommandOutcome {
    pub(crate) result: ProgramResult,
    /// Whether a signal interrupted the command.
    pub(crate) is_interrupted: bool,
}

/// Waits until the service is ready, runs the command, and injects faults until it exits: those of
/// the rotation if there is one, and otherwise rounds of the plan's steps. For a service, the first
/// round is completed even if the command exits earlier. If the service does not become ready, the
/// outcome is that of the readiness command.
///
/// # Errors
/// Fails if the command cannot be started.
pub(crate) async fn run_with_faults(
    executor: &Arc<Executor>,
    test: &AppTest,
    run_dir: &RunDir,
) -> Result<CommandOutcome, LabError> {
    let info = &executor.lab.call(Request::Info).await?;
    let command = &test.command;
    let mut signals = Signals::listen()?;
    let unready = tokio::select! {
        ready = test.service.await_ready(executor, "readiness") => ready.err().map(|attempt| *attempt),
        _ = signals.next() => {
            executor.programs.kill_leftovers();
            return Err(LabError::new(Exit::Interrupted, "interrupted before the command started"));
        }
    };
    if let Some(result) = unready {
        signals.exit_at_next();
        return Ok(CommandOutcome {
            result,
            is_interrupted: false,
        });
    }

    let _watchdog = executor.programs.start_watchdog()?;
    let mut recorder = OutputRecorder::new(executor.lab.start_us);
    let mut process = command.build_command(&executor.programs);
    let is_recorded = (command.record_output(&mut process, &mut recorder))
        .doing(|| "cannot record the command's output".to_owned())?;

    let mut faults = FaultTask::start(executor, test, info).await;
    let mut outcome = command
        .run(process, executor, &mut signals, test.is_single_round)
        .await;

    let mut is_completed = false;
    if let Ok(outcome) = &mut outcome
        && outcome.result.ok
        && test.service.has_service(executor)
    {
        tokio::select! {
            () = faults.complete_round() => is_completed = true,
            _ = signals.next() => outcome.is_interrupted = true,
        }
    }

    signals.exit_at_next();
    executor.request_stop();
    if let Ok(Some(unreached)) = faults.task.await
        && is_completed
    {
        unreached.save(run_dir)?;
    }

    let lines = recorder.finish();
    if is_recorded {
        output::save(run_dir, &lines)?;
    }
    outcome
}

/// Task that injects faults until the executor is stopped.
struct FaultTask {
    /// Returns the faults that the service never met, if the task is a rotation.
    task: JoinHandle<Option<UnreachedFaults>>,
    is_completing: watch::Sender<bool>,
    /// Becomes true after the first round of steps. It is closed when the task ends.
    has_run_a_round: watch::Receiver<bool>,
}

impl FaultTask {
    async fn start(executor: &Arc<Executor>, test: &AppTest, info: &LabInfo) -> Self {
        let is_completing = watch::Sender::default();
        let (round_end, has_run_a_round) = watch::channel(false);
        let executor = Arc::clone(executor);

        let task = match test.rotation.as_ref().zip(info.relay.as_ref()) {
            Some((rotation, relay)) => {
                let apps = info.apps.iter().map(|app| app.name.clone()).collect();
                let request = is_completing.subscribe();
                let injector =
                    FaultInjector::start(&executor, rotation, apps, &relay.trace, request).await;
                tokio::spawn(async move {
                    let unreached = injector.run().await;
                    drop(round_end);
                    Some(unreached)
                })
            }
            None if test.is_single_round => tokio::spawn(async move {
                executor.run_plan().await;
                executor.request_stop();
                drop(round_end);
                None
            }),
            None => {
                let steps_of_round = test.command.round_step_generator(&executor.plan);
                let next = move |number| {
                    let steps = steps_of_round(number);
                    round_end.send_replace(number > 0 || steps.is_empty());
                    steps
                };
                tokio::spawn(async move {
                    executor.run_rounds(next).await;
                    None
                })
            }
        };

        Self {
            task,
            is_completing,
            has_run_a_round,
        }
    }

    /// Waits until every fault has had its turn.
    async fn complete_round(&mut self) {
        self.is_completing.send_replace(true);
        // An error means that the task has ended.
        let _ = self.has_run_a_round.wait_for(|has_run| *has_run).await;
    }
}

impl UserCommand {
    /// Returns the generator of each round's steps: the plan's own first, then those of consecutive
    /// seeds. A seed with another lab size reuses the plan's steps.
    fn round_step_generator(&self, plan: &Plan) -> impl Fn(u64) -> Vec<PlannedStep> + Send + use<> {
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

    /// Runs the command until it exits, times out or is interrupted. If `is_endless`, the command
    /// gets SIGTERM when the executor stops.
    async fn run(
        &self,
        mut process: Command,
        executor: &Executor,
        signals: &mut Signals,
        is_endless: bool,
    ) -> Result<CommandOutcome, LabError> {
        let programs = &executor.programs;
        // With a terminal, the command stays in the foreground process group, because only that
        // group receives keyboard signals and may read input.
        let has_terminal = io::stdin().is_terminal() && !is_endless;
        if is_endless {
            process.stdin(Stdio::null());
        }
        if !has_terminal {
            process.process_group(0);
        }
        let mut child = self.spawn(process)?;

        let start_us = now_us();
        let deadline = sleep(self.within.unwrap_or(FOREVER));
        tokio::pin!(deadline);
        let mut is_interrupted = false;
        let mut is_stopped = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.ok(),
                () = executor.stopped(), if is_endless => {
                    is_stopped = true;
                    break stop_workload(&mut child, signals).await;
                }
                () = &mut deadline => {
                    terminate(&mut child, Signal::SIGTERM, !has_terminal, signals).await;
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
                    terminate(&mut child, signal, !has_terminal, signals).await;
                    programs.kill_leftovers();
                    break None;
                }
            }
        };

        let is_terminated = is_stopped && status.is_some_and(is_from_sigterm);
        let succeeded = is_terminated || status.is_some_and(|status| status.success());
        is_interrupted &= !succeeded;
        let end = match (status, is_interrupted, self.within) {
            _ if is_terminated => "stopped".to_owned(),
            (None, ..) if is_stopped => "did not exit on SIGTERM".to_owned(),
            (Some(status), ..) => ExitReason::from(status).to_string(),
            (None, false, Some(within)) => describe_timeout(within),
            _ => "interrupted".to_owned(),
        };

        Ok(CommandOutcome {
            result: ProgramResult {
                step: String::new(),
                command: self.text(),
                end,
                ok: succeeded,
                ms: ms(now_us() - start_us),
                ended_us: Some(now_us()),
                tail: Vec::new(),
            },
            is_interrupted,
        })
    }

    /// Returns the process to start, with the lab's variables in its environment.
    pub(crate) fn build_command(&self, programs: &ProgramRunner) -> Command {
        let mut process = Command::new(&self.words[0]);
        process.args(&self.words[1..]);
        // Python would otherwise hold its output back in a pipe, and lose it at a timeout.
        if std::env::var_os("PYTHONUNBUFFERED").is_none() {
            process.env("PYTHONUNBUFFERED", "1");
        }
        programs.configure(&mut process);
        process
    }

    /// Starts the process, and closes this process's copies of its pipes.
    pub(crate) fn spawn(&self, mut process: Command) -> Result<Child, LabError> {
        process.spawn().map_err(|error| {
            LabError::usage(format!("cannot run {}: {error}", self.words[0].display())).hint(
                "usage: zklab test -- PROGRAM ARGUMENTS…; for a shell command line, use -- \
                    sh -c 'LINE'",
            )
        })
    }

    /// Passes the command's output through the recorder. A terminal stays connected directly,
    /// because programs behave differently without one. Returns true if any stream is recorded.
    fn record_output(
        &self,
        process: &mut Command,
        recorder: &mut OutputRecorder,
    ) -> io::Result<bool> {
        let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
        let stdout = if self.is_aside {
            stderr.try_clone()?
        } else {
            File::from(io::stdout().as_fd().try_clone_to_owned()?)
        };

        let identity = |file: &File| file.metadata().map(|file| (file.dev(), file.ino()));
        let is_shared = identity(&stdout)? == identity(&stderr)?;
        let is_recorded = !stdout.is_terminal() || !stderr.is_terminal();

        let mut connect = |target: File| {
            if target.is_terminal() {
                return Ok(OwnedFd::from(target));
            }
            recorder.new_recorded_pipe(Some(target)).map(OwnedFd::from)
        };
        let stdout = connect(stdout)?;
        // One pipe keeps the order of two streams with the same destination.
        let stderr = if is_shared {
            stdout.try_clone()?
        } else {
            connect(stderr)?
        };

        process.stdout(stdout).stderr(stderr);
        Ok(is_recorded)
    }

    /// Returns the command as it may be published: the program, without its arguments.
    #[must_use]
    pub fn text(&self) -> String {
        let program = shell_join(&self.words[..1]);
        match self.words.len() {
            1 => program,
            _ => format!("{program} {HIDDEN}"),
        }
    }
}

/// Returns true if SIGTERM ended a process, or a shell or JVM reports that it did.
fn is_from_sigterm(status: ExitStatus) -> bool {
    let number = Signal::SIGTERM as i32;
    status.signal() == Some(number) || status.code() == Some(128 + number)
}

/// Sends SIGTERM to a workload's process group. Returns `None` if the workload had to be killed.
async fn stop_workload(child: &mut Child, signals: &mut Signals) -> Option<ExitStatus> {
    let group = Pid::from_raw(i32::try_from(child.id()?).ok()?);
    signal_group(child, Signal::SIGTERM);
    let status = tokio::select! {
        status = child.wait() => status.ok(),
        () = sleep(WORKLOAD_STOP_TIMEOUT) => None,
        _ = signals.next() => None,
    };
    // A shell exits at once, while its children may still be writing their results.
    let deadline = Instant::now() + SIGTERM_GRACE;
    while status.is_some() && killpg(group, None).is_ok() && Instant::now() < deadline {
        sleep(Duration::from_millis(20)).await;
    }
    let _ = killpg(group, Signal::SIGKILL);
    status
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
        () = sleep(SIGTERM_GRACE) => {}
        _ = signals.next() => {}
    }
    send(child, Signal::SIGKILL);
    let _ = child.wait().await;
}

/// Listeners for the termination signals: Ctrl-C, a CI job's timeout, or a closed terminal.
pub(crate) struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hangup: Option<unix::Signal>,
}

impl Signals {
    pub(crate) fn listen() -> Result<Self, LabError> {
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

    /// Makes the next signal exit this process immediately.
    fn exit_at_next(mut self) {
        tokio::spawn(async move {
            self.next().await;
            std::process::exit(Exit::Interrupted.code().into());
        });
    }

    pub(crate) async fn next(&mut self) -> Signal {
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
    zklab_base::process_stat::is_signal_ignored(signal as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computed_time_limit_is_rounded() {
        let limit = Duration::from_nanos(667_813_937);
        assert_eq!(describe_timeout(limit), "timed out after 668 ms");
    }
}
