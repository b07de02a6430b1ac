//! The user's own programs beside an ensemble: told where it is, waited for, and ended with everything that they began.
//!
//! Every program of a run has a word in its environment that no other process has, which its children inherit. By that
//! what it left running is found when the run is over.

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

/// How long the program of a step may take where the step does not say it.
pub(super) const WITHIN: Duration = Duration::from_secs(60);
/// A program that was asked to end may take this long.
const GRACE: Duration = Duration::from_secs(2);
/// So much of the end of a program's output is looked at …
const TAIL_BYTES: u64 = 4096;
/// … and so many lines of it are told.
const TAIL_LINES: usize = 10;
/// What the words of such a step begin with.
const VERB: &str = "exec ";

/// The command line in the words of a step that runs a program.
#[must_use]
pub(super) fn of(words: &str) -> Option<&str> {
    words.trim_start().strip_prefix(VERB).map(str::trim)
}

/// The words of a step that runs this.
#[must_use]
pub(super) fn words(command: &str) -> String {
    format!("{VERB}{}", command.trim())
}

/// What tells a program where the ensemble is, as `zklab env` says it.
#[must_use]
pub fn variables(info: &Info) -> [(&'static str, String); 2] {
    let hosts: Vec<&str> = info.nodes.iter().map(|node| node.addr.as_str()).collect();
    [
        ("ZKLAB_LAB", info.lab.clone()),
        ("ZK_HOSTS", hosts.join(",")),
    ]
}

/// Ends whatever the programs of the run with this folder have left running.
pub fn end_all(folder: &Path) {
    kin::end(std::process::id(), folder);
}

/// Where the programs of a run live.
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

    /// Runs what a step says in a shell; its output goes into the run's folder.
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

    /// Tells a program where it is.
    pub(super) fn settle(&self, command: &mut Command) {
        let (mark, word) = kin::mark(std::process::id(), &self.folder);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.env(mark, word);
        hear_signals(command);
    }

    /// Ends what the programs have left running.
    pub(super) fn end(&self) {
        end_all(&self.folder);
    }
}

/// Waits for a program that leads a group; `None` if it had to be ended.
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

/// Sends a signal to a program that leads a group, and to its group.
pub(super) fn tell_group(child: &Child, signal: Signal) {
    let group = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(group) = group {
        // It may have ended this moment.
        let _ = killpg(Pid::from_raw(group), signal);
    }
}

/// The last lines of a program's output.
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

/// Signals that this process holds back, to take them up in its own time, would be held back in the program as well: it
/// could not be asked to end.
#[expect(
    unsafe_code,
    reason = "what a child does between fork and exec is unsafe to say"
)]
fn hear_signals(command: &mut Command) {
    let prepare = || -> std::io::Result<()> { Ok(SigSet::empty().thread_set_mask()?) };
    // SAFETY: the closure makes one system call and neither allocates nor takes a lock, so it may run in the child of a
    // fork.
    unsafe { command.pre_exec(prepare) };
}
