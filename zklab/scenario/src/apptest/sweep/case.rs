//! Runs the user's command once, on a new lab and with the given faults.
//!
//! A case has no workload and no consistency checks, and writes a run directory only on request,
//! because a sweep runs many cases.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::exit_reason::ExitReason;
use zklab_ensemble::cluster::status::NodeState;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::relay::TraceRecord;
use zklab_net::traffic::warnings::{self, TrafficWarning};

use super::cause::FailureCause;
use super::error_output::has_failed_thread;
use super::faults::{ArmedFaults, FaultEffects};
use super::injection::{Injection, RequestFault};
use crate::Case;
use crate::apptest::command::UserCommand;
use crate::apptest::service::VERIFICATION;
use crate::apptest::{self, AppTest};
use crate::artifacts::output::{OutputLine, OutputRecorder};
use crate::artifacts::record::ProgramResult;
use crate::lab::Lab;
use crate::program::scratch::ScratchDir;
use crate::program::{ProgramRunner, signal_group};

/// Time between SIGTERM and SIGKILL for a command that is stopped.
const SIGTERM_GRACE: Duration = Duration::from_millis(500);
/// Number of output lines in a result.
const TAIL_LINES: usize = 3;

/// The lab and the command that all cases of a sweep share.
#[derive(Debug)]
pub struct CaseTemplate {
    /// A case without steps, which describes the lab.
    pub case: Case,
    /// The user's command and its checks.
    pub test: AppTest,
}

/// How a run of the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandEnd {
    Exited,
    /// A signal that zklab did not send, such as SIGSEGV, ended the command.
    Killed,
    TimedOut,
    /// The sweep stopped the command, so the run has no result.
    Cancelled,
}

/// Result of one run of the command.
#[derive(Debug)]
pub(super) struct CaseRun {
    /// Number by which a test framework finds its report of the run.
    pub(super) number: usize,
    pub(super) end: CommandEnd,
    pub(super) result: ProgramResult,
    /// Result of `--verify`, if that option was given.
    pub(super) verification: Option<ProgramResult>,
    /// The complete output of a failed verification.
    pub(super) verification_log: String,
    pub(super) effects: FaultEffects,
    /// Why the run failed. It is set when the run's result is recorded.
    pub(super) cause: FailureCause,
    /// Why the run failed, if a test framework has classified its exceptions.
    pub(super) cause_from_framework: Option<FailureCause>,
    pub(super) trace: Vec<TraceRecord>,
    pub(super) warnings: Vec<TrafficWarning>,
    pub(super) output: Vec<OutputLine>,
    /// Name and version of the server program.
    pub(super) server: String,
}

impl CaseRun {
    pub(super) fn failed_verification(&self) -> Option<&ProgramResult> {
        self.verification.as_ref().filter(|result| !result.ok)
    }

    /// Returns the lines that the command printed from a time on the lab's timeline.
    pub(super) fn lines_since(&self, t_us: u64) -> Vec<&str> {
        let lines = self.output.iter().filter(|line| line.t_us >= t_us);
        lines.map(|line| line.text.as_str()).collect()
    }
}

#[cfg(test)]
impl CaseRun {
    /// Returns a run that exited with this output, and had neither faults nor traffic.
    pub(super) fn for_test(is_ok: bool, output: &str) -> Self {
        let line = |text: &str| OutputLine {
            t_us: 0,
            text: text.to_owned(),
        };
        Self {
            number: 0,
            end: CommandEnd::Exited,
            result: ProgramResult {
                step: String::new(),
                command: String::new(),
                end: format!("exit code {}", u8::from(!is_ok)),
                ok: is_ok,
                ms: 1.0,
                ended_us: None,
                tail: Vec::new(),
            },
            verification: None,
            verification_log: String::new(),
            effects: FaultEffects::default(),
            cause: FailureCause::default(),
            cause_from_framework: None,
            trace: Vec::new(),
            warnings: Vec::new(),
            output: output.lines().map(line).collect(),
            server: String::new(),
        }
    }
}

/// Settings of one run.
#[derive(Debug)]
pub(super) struct RunRequest {
    pub(super) injections: Vec<Injection>,
    /// Time limit, without the time that an expiry or an outage adds.
    pub(super) limit: Duration,
    /// A directory that no other run uses. It is created for the command and removed afterwards.
    pub(super) scratch: PathBuf,
    /// Stops the command when it becomes true.
    pub(super) cancel: watch::Receiver<bool>,
}

/// Starts a lab, runs the command and its verification, and stops the lab.
///
/// # Errors
/// Fails if the lab or the command cannot be started, or a server exits.
pub(super) fn run(template: &CaseTemplate, request: RunRequest) -> Result<CaseRun, LabError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start a case".to_owned())?;
    let lab = Lab::up(
        apptest::lab_request(&template.case, now_us())?,
        &template.case.progress,
    )?;
    runtime.block_on(async {
        let run = run_on_lab(template, &lab, request).await;
        let stopped = lab.down().await;
        run.and_then(|run| stopped.map(|()| run))
    })
}

async fn run_on_lab(
    template: &CaseTemplate,
    lab: &Lab,
    mut request: RunRequest,
) -> Result<CaseRun, LabError> {
    let info: LabInfo = lab.call(Request::Info).await?;
    let faults = ArmedFaults::arm(lab, &info, &request.injections).await?;
    let scratch = ScratchDir::create(&request.scratch)?;
    let mut programs = ProgramRunner::new(&info, &request.scratch);
    scratch.pass_to_programs(&mut programs);
    let _watchdog = programs.start_watchdog()?;

    let mut run = run_command(template, lab, &faults, &programs, &mut request).await?;
    let had_outage =
        (run.effects.period).is_some_and(|period| period.fault == RequestFault::Outage);
    let service = &template.test.service;
    if run.end == CommandEnd::Cancelled {
        return Ok(run);
    }
    if (!run.result.ok || service.verify.is_some()) && !had_outage {
        check_no_server_exited(lab).await?;
    }

    if service.verify.is_none() {
        return Ok(run);
    }
    let verify = async {
        faults.heal_and_end_sessions(&run.trace).await?;
        Ok::<_, LabError>(service.run_verification(&programs).await)
    };
    tokio::select! {
        result = verify => run.verification = result?,
        _ = request.cancel.wait_for(|is_set| *is_set) => run.end = CommandEnd::Cancelled,
    }
    programs.kill_leftovers();

    if run.failed_verification().is_some() {
        check_no_server_exited(lab).await?;
        let log = std::fs::read(programs.log_file(VERIFICATION)).unwrap_or_default();
        run.verification_log = String::from_utf8_lossy(&log).into_owned();
    }
    Ok(run)
}

/// Runs the command under its faults, and kills the processes that it leaves behind.
async fn run_command(
    template: &CaseTemplate,
    lab: &Lab,
    faults: &ArmedFaults<'_>,
    programs: &ProgramRunner,
    request: &mut RunRequest,
) -> Result<CaseRun, LabError> {
    let mut recorder = OutputRecorder::new(lab.start_us);
    let start_us = now_us();
    let mut child = spawn(&template.test.command, programs, &mut recorder)?;
    let ended = tokio::select! {
        ended = wait_or_stop_command(&mut child, request, &faults.extra_time) => Ok(ended),
        error = faults.run() => Err(error),
    };

    let elapsed_ms = ms(now_us() - start_us);
    let effects = faults.effects().await;
    programs.kill_leftovers();
    let output = recorder.finish();

    let (end, mut reason, mut is_ok) = ended?;
    let effects = effects?;
    let trace = faults.trace()?;
    if is_ok && has_failed_thread(&Vec::from_iter(output.iter().map(|line| &*line.text))) {
        is_ok = false;
        reason = "exit code 0, but a thread's assertion failed".to_owned();
    }

    let lines = output.iter().filter(|line| !line.text.is_empty());
    let mut tail: Vec<String> = lines
        .rev()
        .take(TAIL_LINES)
        .map(|line| line.text.clone())
        .collect();
    tail.reverse();

    Ok(CaseRun {
        number: 0,
        end,
        result: ProgramResult {
            step: String::new(),
            command: template.test.command.text(),
            end: reason,
            ok: is_ok,
            ms: elapsed_ms,
            ended_us: None,
            tail,
        },
        verification: None,
        verification_log: String::new(),
        effects,
        cause: FailureCause::default(),
        cause_from_framework: None,
        warnings: warnings::detect(&trace),
        trace,
        output,
        server: lab.server.clone(),
    })
}

fn spawn(
    command: &UserCommand,
    programs: &ProgramRunner,
    recorder: &mut OutputRecorder,
) -> Result<Child, LabError> {
    let mut process: Command = command.build_command(programs);
    let pipes = recorder
        .new_recorded_pipe(None)
        .and_then(|pipe| Ok((pipe.try_clone()?, pipe)));
    let (stdout, stderr) = pipes.doing(|| "cannot record the command's output".to_owned())?;
    process.process_group(0).stdin(Stdio::null());
    process.stdout(stdout).stderr(stderr);
    command.spawn(process)
}

/// Waits for the command, and stops it at the time limit or on cancellation. Returns how it ended,
/// a description of that, and whether it succeeded.
async fn wait_or_stop_command(
    child: &mut Child,
    request: &mut RunRequest,
    extra_time: &Cell<Duration>,
) -> (CommandEnd, String, bool) {
    let mut left = request.limit;
    let time_limit = async {
        while !left.is_zero() {
            tokio::time::sleep(left).await;
            left = extra_time.take();
        }
    };

    let (end, reason) = tokio::select! {
        status = child.wait() => return match status {
            Ok(status) => {
                let reason = ExitReason::from(status).to_string();
                let end = status.code().map_or(CommandEnd::Killed, |_| CommandEnd::Exited);
                (end, reason, status.success())
            }
            Err(error) => (CommandEnd::Exited, format!("failed to wait: {error}"), false),
        },
        () = time_limit => (CommandEnd::TimedOut, "timed out"),
        _ = request.cancel.wait_for(|is_set| *is_set) => (CommandEnd::Cancelled, "stopped"),
    };

    signal_group(child, Signal::SIGTERM);
    let _ = tokio::time::timeout(SIGTERM_GRACE, child.wait()).await;
    signal_group(child, Signal::SIGKILL);
    let _ = child.wait().await;
    (end, reason.to_owned(), false)
}

/// Fails if a server has exited, so that the application is not blamed for it.
async fn check_no_server_exited(lab: &Lab) -> Result<(), LabError> {
    let nodes = lab.status().await?.nodes;
    let Some(node) = nodes.iter().find(|node| node.state == NodeState::Down) else {
        return Ok(());
    };
    let note = node.note.as_deref().unwrap_or("no reason is known");
    let cause = format!("server {} exited during the sweep: {note}", node.id);
    Err(LabError::new(Exit::NodeDied, cause))
}
