//! Runs the user's programs against an ensemble: passes them its addresses, waits for them, and
//! kills their descendants.
//!
//! Each program gets an environment marker that is unique to the run and is inherited by its
//! children. The marker identifies leftover processes when the run ends. If zklab is killed, a
//! watchdog process kills them.

pub(crate) mod scratch;
pub(crate) mod shell;

use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::exit_reason::ExitReason;
use zklab_base::time_text::format_ms;
use zklab_ensemble::node::descendants;
use zklab_ensemble::supervisor::protocol::LabInfo;

use crate::artifacts::file_name::to_file_name;
pub use crate::artifacts::output::tail;
use crate::artifacts::record::ProgramResult;
use crate::spec::private;

/// Hidden subcommand that runs a [`Watchdog`]. Its argument is the value of the run's marker.
pub const WATCHDOG: &str = "__watchdog";
/// Default of `within`. Output is no sign of progress, because a loop of retries has some too.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between SIGTERM and SIGKILL for a program that has timed out.
const SIGTERM_GRACE: Duration = Duration::from_secs(2);

/// Returns the environment variables that point a program to the ensemble, as in `zklab env`.
#[must_use]
pub fn variables(info: &LabInfo) -> [(&'static str, String); 2] {
    [
        ("ZKLAB_LAB", info.lab.clone()),
        ("ZK_HOSTS", info.addresses_for_programs().join(",")),
    ]
}

/// Kills all leftover processes of the programs of the run in this directory.
pub(crate) fn kill_leftover_programs(run_dir: &Path) {
    descendants::kill_marked_processes(std::process::id(), run_dir);
}

/// Process that kills a run's programs if this process dies. Dropping the value ends only the
/// watchdog.
#[derive(Debug)]
pub(crate) struct Watchdog(std::process::Child);

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Ignore the errors: the watchdog may have been killed.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Entry point of the watchdog process. Its standard input ends when its parent dies.
pub fn run_watchdog(marker: &str) -> Result<(), LabError> {
    let (parent, run_dir) = (marker.split_once(':'))
        .and_then(|(parent, run_dir)| Some((parent.parse().ok()?, run_dir)))
        .ok_or_else(|| LabError::usage(format!("invalid marker {marker:?}")))?;
    // Blocked signals are never delivered, so they are effectively ignored.
    let _ = SigSet::all().thread_block();
    (std::io::stdin().read_to_end(&mut Vec::new()))
        .doing(|| "cannot wait for the parent process".to_owned())?;
    descendants::kill_marked_processes(parent, Path::new(run_dir));
    Ok(())
}

/// Launcher of a run's user programs.
#[derive(Clone, Debug)]
pub(crate) struct ProgramRunner {
    variables: Vec<(String, String)>,
    run_dir: PathBuf,
}

impl ProgramRunner {
    pub(crate) fn new(info: &LabInfo, run_dir: &Path) -> Self {
        let common = variables(info).map(|(name, value)| (name.to_owned(), value));
        Self {
            variables: info.address_variables().chain(common).collect(),
            run_dir: run_dir.to_owned(),
        }
    }

    /// Creates a launcher whose programs get no addresses, for a run that has no programs.
    pub(crate) fn without_lab(run_dir: &Path) -> Self {
        Self {
            variables: Vec::new(),
            run_dir: run_dir.to_owned(),
        }
    }

    /// Sets a further variable for all programs.
    fn set_variable(&mut self, name: &'static str, value: String) {
        self.variables.push((name.to_owned(), value));
    }

    /// Runs the command of an `exec` step in a shell. Its output goes to a file in the run
    /// directory.
    pub(crate) async fn run_step(
        &self,
        id: &str,
        text: &str,
        within: Option<Duration>,
    ) -> ProgramResult {
        let start_us = now_us();
        let log = self.log_file(id);
        // Without a watchdog, the step still runs correctly.
        let _watchdog = self.start_watchdog();

        let (end, succeeded) = match self.spawn_shell(text, &log) {
            Ok(child) => match (
                wait_or_kill(child, within.unwrap_or(DEFAULT_TIMEOUT)).await,
                within,
            ) {
                (Some(status), _) => (ExitReason::from(status).to_string(), status.success()),
                (None, Some(within)) => (describe_timeout(within), false),
                (None, None) => {
                    let end = describe_timeout(DEFAULT_TIMEOUT);
                    (format!("{end}; `within` allows more"), false)
                }
            },
            Err(error) => (format!("failed to start: {error}"), false),
        };

        ProgramResult {
            step: id.to_owned(),
            command: private::conceal_variables(text),
            end,
            ok: succeeded,
            ms: ms(now_us() - start_us),
            ended_us: Some(now_us()),
            tail: tail(&log),
        }
    }

    /// Returns the file that receives the output of a step.
    pub(crate) fn log_file(&self, id: &str) -> PathBuf {
        self.run_dir.join(format!("{}.log", to_file_name(id)))
    }

    fn spawn_shell(&self, text: &str, log: &Path) -> std::io::Result<Child> {
        let log = File::create(log)?;
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", text])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.configure(&mut command);
        command.spawn()
    }

    /// Sets the ensemble's variables and the run's marker for a command, and unblocks its signals.
    pub(crate) fn configure(&self, command: &mut Command) {
        let (marker, value) = descendants::marker_env_var(std::process::id(), &self.run_dir);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.env(marker, value);
        unblock_signals(command);
    }

    /// Starts a watchdog for the programs of this run.
    pub(crate) fn start_watchdog(&self) -> Result<Watchdog, LabError> {
        let context = || "cannot start the watchdog of the command".to_owned();
        let (marker, value) = descendants::marker_env_var(std::process::id(), &self.run_dir);
        std::process::Command::new(std::env::current_exe().doing(context)?)
            .args([WATCHDOG, &value])
            // The watchdog must survive whatever kills this process by its group or its marker.
            .env_remove(marker)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Watchdog)
            .doing(context)
    }

    /// Kills the processes that the programs have left running.
    pub(crate) fn kill_leftovers(&self) {
        kill_leftover_programs(&self.run_dir);
    }
}

/// Waits for a process group leader to exit. On timeout, terminates the group and returns `None`.
async fn wait_or_kill(mut child: Child, within: Duration) -> Option<ExitStatus> {
    if let Ok(status) = timeout(within, child.wait()).await {
        return status.ok();
    }

    signal_group(&child, Signal::SIGTERM);
    let _ = timeout(SIGTERM_GRACE, child.wait()).await;
    signal_group(&child, Signal::SIGKILL);
    let _ = child.wait().await;
    None
}

/// Sends a signal to the process group that the child leads.
pub(crate) fn signal_group(child: &Child, signal: Signal) {
    let group = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(group) = group {
        // Ignore the error: the group may have just exited.
        let _ = killpg(Pid::from_raw(group), signal);
    }
}

/// Clears the child's signal mask. It would otherwise inherit the signals that this process blocks,
/// and could not be terminated gracefully.
#[expect(unsafe_code, reason = "pre_exec runs code between fork and exec")]
fn unblock_signals(command: &mut Command) {
    let prepare = || -> std::io::Result<()> { Ok(SigSet::empty().thread_set_mask()?) };
    // SAFETY: the closure makes one system call and neither allocates nor takes a lock, so it may
    // run in the child of a fork.
    unsafe { command.pre_exec(prepare) };
}

/// Describes the end of a program that was stopped at its time limit.
pub(crate) fn describe_timeout(limit: Duration) -> String {
    format!("timed out after {}", format_ms(limit.as_secs_f64() * 1e3))
}
