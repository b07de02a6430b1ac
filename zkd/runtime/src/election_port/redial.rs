//! Repeats a dial while this server is LOOKING, because the election's own retries back off to a
//! minute.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zkd_proto::ids::ServerId;

use super::PortState;

/// Returns the time from the start of one dial to the start of the next, after `failures`
/// consecutive failures: 200, 400 and then 800 ms, so that a healed link is used within 1 s.
fn back_off(failures: u64) -> Duration {
    Duration::from_millis(100 << failures.min(3))
}

impl PortState {
    /// Redials after a dial that began at `since` has failed, or a connection was lost then, if
    /// this server is still LOOKING. Only the latest failure is retried, so that the election's
    /// retries start no further loops.
    pub(super) async fn redial_if_looking(shared: &Arc<Self>, sid: ServerId, since: Instant) {
        let Some(failures) = shared.peers.lock().by_id.get_mut(&sid).map(|peer| {
            peer.failures += 1;
            peer.failures
        }) else {
            return;
        };
        tokio::time::sleep_until(since + back_off(failures)).await;
        let is_due = shared.peers.lock().by_id.get(&sid).is_some_and(|peer| {
            peer.newest_frame_is_looking && peer.link.is_none() && peer.failures == failures
        });
        if is_due {
            Self::resend_last_frame(shared, sid);
        }
    }

    /// Resets the back-off after a notification from `sid`. An accepted connection is not enough,
    /// because a proxy accepts connections for a server that is down.
    pub(super) fn reset_back_off(&self, sid: ServerId) {
        if let Some(peer) = self.peers.lock().by_id.get_mut(&sid) {
            peer.failures = 0;
            peer.unreachable = None;
        }
    }

    /// Returns true if `sid` has sent no notification since a dial or a connection last failed.
    pub(super) fn is_failing(&self, sid: ServerId) -> bool {
        let peers = self.peers.lock();
        peers.by_id.get(&sid).is_some_and(|peer| peer.failures > 0)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_back_off_doubles_and_stays_below_1_s() {
        let delays = [1, 2, 3, 4, u64::MAX].map(|failures| super::back_off(failures).as_millis());
        assert_eq!(delays, [200, 400, 800, 800, 800]);
    }
}
