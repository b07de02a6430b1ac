//! Runs the user's programs against an ensemble: passes them its addresses, waits for them, and
//! kills their descendants.
//!
//! Each program gets an environment marker that is unique to the run and is inherited by its
//! children. The marker identifies leftover processes when the run ends.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::record::Ran;
use crate::clock::{ms, now_us};
use crate::node::kin;
use crate::node::process::Ended;
use crate::supervisor::protocol::Info;

/// Default timeout of an `exec` step.
pub(super) const WITHIN: Duration = Duration::from_secs(60);
/// Time between SIGTERM and SIGKILL for a program that has timed out.
const GRACE: Duration = Duration::from_secs(2);
/// Number of bytes read from the end of a program's output.
const TAIL_BYTES: u64 = 4096;
/// Maximum number of output lines kept in the result.
const TAIL_LINES: usize = 10;
/// Prefix of a plan action that runs a program.
const VERB: &str = "exec ";

/// Returns the shell command of an `exec` action, or `None` for any other action.
#[must_use]
pub(super) fn of(words: &str) -> Option<&str> {
    words.trim_start().strip_prefix(VERB).map(str::trim)
}

/// Returns the plan action that runs this shell command.
#[must_use]
pub(super) fn words(command: &str) -> String {
    format!("{VERB}{}", command.trim())
}

/// Returns the environment variables that point a program to the ensemble, as in `zklab env`.
#[must_use]
pub fn variables(info: &Info) -> [(&'static str, String); 2] {
    let hosts: Vec<&str> = info.nodes.iter().map(|node| node.addr.as_str()).collect();
    [
        ("ZKLAB_LAB", info.lab.clone()),
        ("ZK_HOSTS", hosts.join(",")),
    ]
}

/// Kills all leftover processes of the programs of the run in this directory.
pub fn end_all(folder: &Path) {
    kin::end(std::process::id(), folder);
}

/// Launcher of a run's user programs.
#[derive(Clone, Debug)]
pub(super) struct Programs {
    variables: Vec<(&'static str, String)>,
    folder: PathBuf,
}

impl Programs {
    pub(super) fn new(info: &Info, folder: &Path) -> Self {
        Self {
            variables: variables(info).into(),
            folder: folder.to_owned(),
        }
    }

    /// Runs the command of an `exec` step in a shell. Its output goes to a file in the run
    /// directory.
    pub(super) async fn step(&self, id: &str, text: &str, within: Duration) -> Ran {
        let begun = now_us();
        let log = self.folder.join(format!("{}.log", id.replace('/', "_")));
        let (end, is_good) = match self.shell(text, &log).map(|child| over(child, within)) {
            Ok(over) => match over.await {
                Some(status) => (Ended::from(status).to_string(), status.success()),
                None => (format!("timed out after {within:?}"), false),
            },
            Err(error) => (format!("failed to start: {error}"), false),
        };
        Ran {
            step: id.to_owned(),
            command: text.to_owned(),
            end,
            ok: is_good,
            ms: ms(now_us() - begun),
            tail: tail(&log),
        }
    }

    fn shell(&self, text: &str, log: &Path) -> std::io::Result<Child> {
        let log = File::create(log)?;
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", text])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.settle(&mut command);
        command.spawn()
    }

    /// Sets the ensemble's variables and the run's marker for a command, and unblocks its signals.
    pub(super) fn settle(&self, command: &mut Command) {
        let (mark, word) = kin::mark(std::process::id(), &self.folder);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.env(mark, word);
        hear_signals(command);
    }

    /// Kills the processes that the programs have left running.
    pub(super) fn end(&self) {
        end_all(&self.folder);
    }
}

/// Waits for a process group leader to exit. On timeout, terminates the group and returns `None`.
async fn over(mut child: Child, within: Duration) -> Option<ExitStatus> {
    if let Ok(status) = timeout(within, child.wait()).await {
        return status.ok();
    }
    tell_group(&child, Signal::SIGTERM);
    let _ = timeout(GRACE, child.wait()).await;
    tell_group(&child, Signal::SIGKILL);
    let _ = child.wait().await;
    None
}

/// Sends a signal to the process group that the child leads.
pub(super) fn tell_group(child: &Child, signal: Signal) {
    let group = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(group) = group {
        // Ignore the error: the group may have just exited.
        let _ = killpg(Pid::from_raw(group), signal);
    }
}

/// Returns the last lines of a program's output.
fn tail(log: &Path) -> Vec<String> {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut end = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut end)?;
        Ok(end)
    };
    let end = read().unwrap_or_default();
    let text = String::from_utf8_lossy(&end);
    let lines: Vec<&str> = text.trim_end().lines().collect();
    let from = lines.len().saturating_sub(TAIL_LINES);
    lines[from..]
        .iter()
        .map(|line| (*line).to_owned())
        .collect()
}

/// Clears the child's signal mask. It would otherwise inherit the signals that this process blocks,
/// and could not be terminated gracefully.
#[expect(
    unsafe_code,
    reason = "pre_exec runs code between fork and exec"
)]
fn hear_signals(command: &mut Command) {
    let prepare = || -> std::io::Result<()> { Ok(SigSet::empty().thread_set_mask()?) };
    // SAFETY: the closure makes one system call and neither allocates nor takes a lock, so it may
    // run in the child of a fork.
    unsafe { command.pre_exec(prepare) };
}
