//! Starts a workload that runs in the background of a test.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use crate::fixture::LabFixture;

/// Starts the `zklab load` command `args`, which must write to `history`, and waits until its
/// clients are active or the command has exited.
pub(crate) fn start(lab: &LabFixture, args: &str, history: &Path) -> Child {
    let mut load = lab
        .command(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The clients are active once the history contains more than the setup records.
    let deadline = Instant::now() + Duration::from_secs(20);
    while std::fs::metadata(history).map_or(0, |file| file.len()) < 60_000 {
        // On a slow host, the entire history can be smaller.
        if load.try_wait().unwrap().is_some() {
            break;
        }
        assert!(Instant::now() < deadline, "the workload never started");
        std::thread::sleep(Duration::from_millis(10));
    }
    load
}
