//! Watches the process that owns a lab (`zklab up --owner`), so that the lab stops with it.

use std::time::Duration;

use zklab_base::error::LabError;
use zklab_base::process_stat::{has_exited, stat_of};

/// Interval between two checks of the owner.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Identity of a process. The start time distinguishes it from a later one with the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OwnerProcess {
    pid: u32,
    start_ticks: u64,
}

impl OwnerProcess {
    /// Returns the running process with this id.
    ///
    /// # Errors
    /// Fails if there is none.
    pub(super) fn find(pid: u32) -> Result<Self, LabError> {
        let start_ticks = start_ticks(pid).ok_or_else(|| {
            LabError::usage(format!("invalid --owner: process {pid} is not running"))
                .hint("pass the id of the process whose exit stops the lab, such as $$ in a shell")
        })?;
        Ok(Self { pid, start_ticks })
    }
}

/// Waits until the owner has exited. Never completes for a lab without an owner.
pub(super) async fn wait_for_exit(owner: Option<OwnerProcess>) {
    let Some(owner) = owner else {
        return std::future::pending().await;
    };
    while start_ticks(owner.pid) == Some(owner.start_ticks) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns when a process started, in clock ticks since boot, or `None` if it has exited.
fn start_ticks(pid: u32) -> Option<u64> {
    let stat = stat_of(pid)?;
    (!has_exited(&stat)).then_some(stat.starttime)
}
