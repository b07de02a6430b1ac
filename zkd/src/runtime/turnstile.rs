//! Connections that stir after a rest pass a few at a time.
//!
//! Ten thousand that write, leave, are told of a watch or are closed in one moment would all stand before the core, the quorum
//! links and the clients that are at work, for a third of a second at each step of a write. Nobody holds anything while
//! passing, so no client can keep the others out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Semaphore;

/// So many pass between two looks at the sockets: about a millisecond of work.
const AT_A_TIME: usize = 32;
/// A connection has rested if it had nothing to do for so long.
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
    /// In the order of coming; without a crowd at once.
    pub(super) async fn pass(&self) {
        let place = self.places.acquire().await;
        place.expect("nobody closes this semaphore").forget();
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
