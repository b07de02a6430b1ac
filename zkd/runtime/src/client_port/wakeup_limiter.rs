//! Limits how many idle connections resume per event-loop iteration, so that a thundering herd
//! cannot starve the driver, the quorum connections and the active clients.
//!
//! If 10,000 connections write, disconnect, receive a watch event or are closed at once, they would
//! otherwise delay each step of a write by about 330 ms. A connection holds no permit after it has
//! passed, so no client can block the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Semaphore;

/// Number of connections that resume between two polls of the sockets: about 1 ms of work.
const WAKEUPS_PER_POLL: usize = 32;
/// A connection counts as idle after this many milliseconds without work.
pub(crate) const IDLE_MS: u64 = 100;

pub(crate) struct WakeupLimiter {
    permits: Arc<Semaphore>,
    resumed_count: AtomicUsize,
}

impl Default for WakeupLimiter {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(WAKEUPS_PER_POLL)),
            resumed_count: AtomicUsize::new(0),
        }
    }
}

impl WakeupLimiter {
    /// Waits, in FIFO order, until this connection may resume. Returns at once if there is no
    /// burst.
    pub(crate) async fn wait_until_may_resume(&self) {
        let permit = self.permits.acquire().await;
        permit.expect("the semaphore is never closed").forget();
        if self.resumed_count.fetch_add(1, Ordering::Relaxed) % WAKEUPS_PER_POLL
            == WAKEUPS_PER_POLL - 1
        {
            let permits = Arc::clone(&self.permits);
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                permits.add_permits(WAKEUPS_PER_POLL);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn burst_resumes_in_order_and_other_tasks_interleave() {
        const CONNECTIONS: usize = 1000;
        let limiter = Arc::new(WakeupLimiter::default());
        let passed = Arc::new(Mutex::new(Vec::new()));
        for number in 0..CONNECTIONS {
            let (limiter, passed) = (Arc::clone(&limiter), Arc::clone(&passed));
            tokio::spawn(async move {
                limiter.wait_until_may_resume().await;
                passed.lock().push(number);
            });
        }
        let other = tokio::spawn(async move {
            let mut seen = 0;
            while seen < CONNECTIONS {
                let before = std::mem::replace(&mut seen, passed.lock().len());
                assert!(seen - before <= 2 * WAKEUPS_PER_POLL, "{before} to {seen}");
                tokio::task::yield_now().await;
            }
            assert!(passed.lock().is_sorted());
        });
        other.await.unwrap();
    }
}
