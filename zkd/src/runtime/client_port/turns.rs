//! Schedules large work on the client port: costly reads, large requests and large output.
//!
//! Such work is done in turns, first come, first served, and the sockets are polled before each
//! turn. However many clients wait, a heartbeat or a small request waits for only one turn.

use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};

use crate::pipeline::{ServerCnxn, ZkServer};

/// Interval at which the first read that waits for memory checks it again.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Queue of the connections that have large work to do.
pub(super) struct TurnQueue {
    /// One permit for each thread that serves clients.
    turns: Semaphore,
    /// Locked by the first of the reads that wait for memory.
    memory_waiters: Mutex<()>,
}

impl TurnQueue {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            turns: Semaphore::new(threads),
            memory_waiters: Mutex::new(()),
        }
    }

    /// Waits for a turn, which lasts until the task next yields.
    pub(super) async fn wait(&self) {
        let _permit = self.turns.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Waits for a turn in which there is memory for the response to the connection's next read.
    pub(super) async fn wait_to_read(&self, server: &ZkServer, cnxn: &ServerCnxn) {
        self.wait().await;
        let is_scarce = server.is_output_memory_scarce() || self.has_memory_waiters();
        if is_scarce && server.needs_output_memory(cnxn) {
            let _first = self.memory_waiters.lock().await;
            while server.is_output_memory_scarce() && server.needs_output_memory(cnxn) {
                tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            }
            self.wait().await;
        }
    }

    /// Returns true if a read waits for other clients to receive their responses.
    pub(super) fn has_memory_waiters(&self) -> bool {
        self.memory_waiters.try_lock().is_err()
    }
}
