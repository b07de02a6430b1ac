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
const AT_A_TIME: usize = 32;
/// A connection counts as idle after this many milliseconds without work.
pub(super) const REST_MS: u64 = 100;

pub(super) struct Turnstile {
    places: Arc<Semaphore>,
    passed: AtomicUsize,
}

impl Default for Turnstile {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(AT_A_TIME)),
            passed: AtomicUsize::new(0),
        }
    }
}

impl Turnstile {
    /// Waits, in FIFO order, until this connection may resume. Returns at once if there is no
    /// burst.
    pub(super) async fn pass(&self) {
        let place = self.places.acquire().await;
        place.expect("the semaphore is never closed").forget();
        if self.passed.fetch_add(1, Ordering::Relaxed) % AT_A_TIME == AT_A_TIME - 1 {
            let places = Arc::clone(&self.places);
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                places.add_permits(AT_A_TIME);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_crowd_passes_in_order_and_others_come_between() {
        const CROWD: usize = 1000;
        let turnstile = Arc::new(Turnstile::default());
        let passed = Arc::new(Mutex::new(Vec::new()));
        for number in 0..CROWD {
            let (turnstile, passed) = (Arc::clone(&turnstile), Arc::clone(&passed));
            tokio::spawn(async move {
                turnstile.pass().await;
                passed.lock().push(number);
            });
        }
        let other = tokio::spawn(async move {
            let mut seen = 0;
            while seen < CROWD {
                let before = std::mem::replace(&mut seen, passed.lock().len());
                assert!(seen - before <= 2 * AT_A_TIME, "{before} to {seen}");
                tokio::task::yield_now().await;
            }
            assert!(passed.lock().is_sorted());
        });
        other.await.unwrap();
    }
}
