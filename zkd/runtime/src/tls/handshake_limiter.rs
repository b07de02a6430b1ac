//! Limits the number of TLS handshakes that compute concurrently.
//!
//! A handshake takes 1 ms or more, and thousands of clients reconnect at once after a leader
//! change. They may share a thread with the quorum protocol, so each handshake step lets all other
//! ready tasks run first.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Semaphore;

/// Allows as many concurrent handshake steps as there are CPUs.
#[derive(Debug)]
pub(super) struct HandshakeLimiter(Arc<Semaphore>);

impl Default for HandshakeLimiter {
    fn default() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, usize::from))
    }
}

impl HandshakeLimiter {
    fn new(count: usize) -> Self {
        Self(Arc::new(Semaphore::new(count)))
    }

    /// Runs `work`, acquiring a permit for each poll. No permit is held while it waits for the
    /// peer.
    pub(super) async fn run_with_permit_per_poll<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let permit = Arc::clone(&self.0).acquire_owned().await;
            let step = poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await;
            // Release the permit only after all currently ready tasks have run.
            tokio::spawn(async move { drop(permit) });
            if let Poll::Ready(done) = step {
                return done;
            }
            wait_for_wakeup().await;
        }
    }
}

/// Returns `Pending` once, so that the task sleeps until a waker that it registered earlier fires.
async fn wait_for_wakeup() {
    let mut is_woken = false;
    poll_fn(|_| {
        if std::mem::replace(&mut is_woken, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_two_handshakes() {
        let (limiter, order) = (
            Arc::new(HandshakeLimiter::new(1)),
            Arc::new(Mutex::new(String::new())),
        );
        let handshakes = (0..5).map(|_| {
            let (limiter, order) = (Arc::clone(&limiter), Arc::clone(&order));
            tokio::spawn(async move {
                limiter
                    .run_with_permit_per_poll(async { order.lock().push('h') })
                    .await
            })
        });
        let handshakes: Vec<_> = handshakes.collect();
        let other = Arc::clone(&order);
        let other = tokio::spawn(async move {
            for _ in 0..20 {
                other.lock().push('o');
                poll_fn(|cx| {
                    cx.waker().wake_by_ref();
                    Poll::Ready(())
                })
                .await;
                wait_for_wakeup().await;
            }
        });
        for task in handshakes.into_iter().chain([other]) {
            task.await.unwrap();
        }
        let order = order.lock();
        assert!(!order.contains("hh"), "{order}");
    }
}
