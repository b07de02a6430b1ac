//! Derives events from polling a server that has no event feed, such as Apache ZooKeeper.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Ensemble;
use crate::clock::now_us;
use crate::event::{EventSource, HexZxid, LabEventKind, Role};
use crate::id::NodeId;
use crate::net::emulator::Emulator;
use crate::node::process::ProcessHandle;
use crate::probe;

/// Interval at which a server without an event feed is polled for its state.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Polling interval during a benchmark, while all nodes are serving. At the normal interval, three
/// Apache servers spend half a CPU on the responses.
const BENCH_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Results of the earlier polls of one server process.
#[derive(Debug, Default)]
pub struct PollHistory {
    role: Option<Role>,
    /// The newest epoch in which the process was seen to lead, or 0.
    led_epoch: i64,
    /// The newest epoch in which the process was seen to serve, or 0.
    served_epoch: i64,
}

impl PollHistory {
    /// Returns the events that explain the change from the previous poll to this one.
    pub fn events_since_last_poll(
        &mut self,
        role: Role,
        epoch: i64,
        zxid: HexZxid,
    ) -> Vec<LabEventKind> {
        let previous = self.role.replace(role);
        let is_elected = role == Role::Leader && epoch > self.led_epoch;
        let is_new_epoch = epoch > self.served_epoch;
        self.served_epoch = self.served_epoch.max(epoch);
        if previous == Some(role) && !is_elected {
            // A learner's zxid shows the new epoch only after that epoch's first write.
            let serves = is_new_epoch && role != Role::Looking;
            return Vec::from_iter(serves.then_some(LabEventKind::NodeServing {
                role,
                epoch,
                zxid,
            }));
        }
        let mut events = Vec::new();
        // A whole election can fit between two polls.
        if previous != Some(Role::Looking) && (role == Role::Looking || previous.is_some()) {
            let reason = "not serving".to_owned();
            events.push(LabEventKind::ElectionStarted { reason });
        }
        if is_elected {
            self.led_epoch = epoch;
            events.push(LabEventKind::LeaderElected { epoch });
        }
        if role != Role::Looking {
            events.push(LabEventKind::NodeServing { role, epoch, zxid });
        }
        events
    }
}

impl Ensemble {
    /// Polls a server until its process exits, and records changes of its role as events.
    pub(super) async fn poll_until_exit(self: Arc<Self>, id: NodeId, handle: ProcessHandle) {
        let mut history = PollHistory::default();
        // The packet decoder reports elected leaders itself, with exact times.
        let is_decoded = self.net.links().is_some_and(Emulator::has_dissector);
        while self.reported_state(id).process == Some(handle) {
            let dials = [self.net.way(id), self.net.way(id)];
            let result = probe::query(dials, POLL_TIMEOUT).await;
            if self.reported_state(id).process != Some(handle) {
                return;
            }
            let events = match result.map(|state| (state.role, state.epoch, state.zxid)) {
                // The server responded to `mntr` but not to `srvr`, so its epoch is unknown.
                Some((Role::Leader, None, _)) => Vec::new(),
                Some((role, epoch, zxid)) => history.events_since_last_poll(
                    role,
                    epoch.unwrap_or(0),
                    zxid.unwrap_or_default(),
                ),
                None => history.events_since_last_poll(Role::Looking, 0, HexZxid::default()),
            };
            for kind in events {
                if !(is_decoded && matches!(kind, LabEventKind::LeaderElected { .. })) {
                    self.record(now_us(), id, EventSource::Probe, kind);
                }
            }
            let polled_at = Instant::now();
            let factor = if self.spec.polls_slowly { 10 } else { 1 };
            tokio::time::sleep(POLL_INTERVAL * factor).await;
            while self.is_polling_reduced() && polled_at.elapsed() < BENCH_POLL_INTERVAL {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns true during a benchmark while all nodes are serving. A process exit is detected
    /// without polling and restores the normal interval.
    pub(super) fn is_polling_reduced(&self) -> bool {
        self.spec.is_measured && self.reported_states().iter().all(|(_, view)| view.serving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_epoch_of_a_leader_is_one_election() {
        let mut history = PollHistory::default();
        let mut poll = |role, epoch| -> String {
            let events = history.events_since_last_poll(role, epoch, HexZxid(epoch << 32));
            let letters = events.iter().map(|kind| match kind {
                LabEventKind::ElectionStarted { .. } => 'L',
                LabEventKind::LeaderElected { .. } => 'E',
                _ => 'S',
            });
            letters.collect()
        };
        assert_eq!(poll(Role::Looking, 0), "L");
        assert_eq!(poll(Role::Looking, 0), "");
        assert_eq!(poll(Role::Follower, 1), "S");
        assert_eq!(poll(Role::Leader, 2), "LES", "LOOKING fell between polls");
        assert_eq!(poll(Role::Leader, 2), "");
        assert_eq!(poll(Role::Looking, 0), "L");
        assert_eq!(poll(Role::Leader, 2), "S", "only a poll had timed out");
        assert_eq!(poll(Role::Leader, 3), "LES");
        assert_eq!(poll(Role::Follower, 3), "LS");
        assert_eq!(poll(Role::Follower, 4), "S", "the first write of the epoch");
        assert_eq!(poll(Role::Follower, 4), "");
    }
}
