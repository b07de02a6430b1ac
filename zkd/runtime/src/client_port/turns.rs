//! Schedules large work on the client port: large reads, requests and output.
//!
//! Such work is done in turns, first come, first served, and the sockets are polled before each
//! turn. However many clients wait, a heartbeat or a small request waits for only one turn.

use tokio::sync::Semaphore;

/// Queue of the connections that have large work to do.
pub(super) struct TurnQueue {
    /// One permit for each thread that serves clients.
    turns: Semaphore,
}

impl TurnQueue {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            turns: Semaphore::new(threads),
        }
    }

    /// Waits for a turn, which lasts until the task next yields.
    pub(super) async fn wait(&self) {
        let _permit = self.turns.acquire().await;
        tokio::task::yield_now().await;
    }
}
