//! A workload that runs until the test stops it, so that it overlaps the faults on any host.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Growth of the history that the workload's setup alone cannot cause.
const PROGRESS_BYTES: u64 = 60_000;

/// A running `zklab load`. If the test fails, it exits with its lab.
pub(crate) struct BackgroundLoad {
    process: Child,
    history: PathBuf,
}

impl BackgroundLoad {
    /// Starts the `zklab load` command, and waits until its clients are active.
    pub(crate) fn start(mut command: Command, history: &Path) -> Self {
        command
            .args(["--json", "--for", "1h", "--history"])
            .arg(history)
            .stdout(Stdio::piped());
        let mut load = Self {
            process: command.spawn().unwrap(),
            history: history.to_owned(),
        };
        load.wait_for_progress();
        load
    }

    /// Waits until the history grows.
    pub(crate) fn wait_for_progress(&mut self) {
        let size = || std::fs::metadata(&self.history).map_or(0, |file| file.len());
        let goal = size() + PROGRESS_BYTES;
        let deadline = Instant::now() + Duration::from_secs(120);
        while size() < goal {
            assert_eq!(self.process.try_wait().unwrap(), None);
            assert!(Instant::now() < deadline, "the workload makes no progress");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Stops the workload after further progress. Asserts that it has read the final state.
    pub(crate) fn finish(mut self) {
        self.wait_for_progress();
        let pid = Pid::from_raw(self.process.id().try_into().unwrap());
        kill(pid, Signal::SIGINT).unwrap();
        let output = self.process.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130), "{output:?}");
        let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(summary["ok"].as_u64().unwrap() > 0, "{summary}");
        assert!(summary["end_zxid"].is_string(), "{summary}");
    }
}
