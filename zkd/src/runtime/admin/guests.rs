//! Limits the number of connections on an HTTP port.
//!
//! Invariant: idle connections cannot lock out new ones. At the limit, the connection that has been
//! idle longest is evicted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Minimum idle time before eviction. Until then, a handshake or a request may still be in flight.
const GRACE: Duration = Duration::from_millis(500);

/// Connection limit of one port, with eviction of idle connections.
pub(super) struct Guests {
    max: usize,
    here: Mutex<Here>,
    /// Notified when a connection closes.
    left: Notify,
}

#[derive(Default)]
struct Here {
    guests: BTreeMap<u64, Arc<Guest>>,
    next: u64,
}

/// Idle state of one open connection.
struct Guest {
    /// `None` while a request is in progress.
    silent_since: Mutex<Option<Instant>>,
    has_to_go: Notify,
}

/// Permit for one connection. Dropping it frees the slot.
pub(super) struct Place {
    guests: Arc<Guests>,
    number: u64,
    guest: Arc<Guest>,
}

/// Guard that marks a request as in progress, which protects its connection from eviction.
pub(super) struct Turn(Arc<Guest>);

impl Guests {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            here: Mutex::default(),
            left: Notify::new(),
        })
    }

    /// Waits for a free slot, evicting an idle connection if necessary.
    pub(super) async fn admit(self: &Arc<Self>) -> Place {
        while let Err(patience) = self.make_room() {
            let _ = tokio::time::timeout(patience, self.left.notified()).await;
        }
        let guest = Arc::new(Guest {
            silent_since: Mutex::new(Some(Instant::now())),
            has_to_go: Notify::new(),
        });
        let mut here = self.here.lock();
        let number = here.next;
        here.next += 1;
        here.guests.insert(number, Arc::clone(&guest));
        Place {
            guests: Arc::clone(self),
            number,
            guest,
        }
    }

    /// Ensures that a slot is free, evicting an idle connection if necessary. On failure, returns
    /// the maximum time to wait before retrying.
    fn make_room(&self) -> Result<(), Duration> {
        let mut here = self.here.lock();
        if here.guests.len() < self.max {
            return Ok(());
        }
        let silent = here
            .guests
            .iter()
            .filter_map(|(number, guest)| Some(((*guest.silent_since.lock())?, *number)));
        let Some((since, number)) = silent.min() else {
            return Err(GRACE);
        };
        let silence = since.elapsed();
        if silence < GRACE {
            return Err(GRACE.saturating_sub(silence));
        }
        if let Some(guest) = here.guests.remove(&number) {
            guest.has_to_go.notify_one();
        }
        Ok(())
    }
}

impl Place {
    /// Waits until this connection is evicted in favor of a new one.
    pub(super) async fn has_to_go(&self) {
        self.guest.has_to_go.notified().await;
    }

    /// Marks a request as in progress until the returned guard is dropped.
    pub(super) fn turn(&self) -> Turn {
        *self.guest.silent_since.lock() = None;
        Turn(Arc::clone(&self.guest))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.guests.here.lock().guests.remove(&self.number);
        self.guests.left.notify_one();
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.0.silent_since.lock() = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_longest_silence_ends_first_and_an_answer_is_never_cut_off() {
        let guests = Guests::new(2);
        let answered = guests.admit().await;
        let turn = answered.turn();
        let silent = guests.admit().await;
        let third = guests.admit().await;
        silent.has_to_go().await;
        drop(silent);
        // Both remaining connections are active, so the next one waits until one of them closes.
        let _other = third.turn();
        tokio::join!(guests.admit(), async { drop((turn, answered)) });
    }
}
