//! Derives events from polling a server that has no event feed, such as Apache ZooKeeper.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use zklab_base::clock::now_us;
use zklab_base::event::{EventSource, HexZxid, LabEventKind, Role};
use zklab_base::id::NodeId;
use zklab_net::probe::{ProbeResult, four_letter};

use super::Ensemble;
use crate::node::process::ProcessHandle;

/// Interval between two polls after an event. It grows while nothing happens.
pub(super) const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Longest interval while a fault is active or a node does not serve.
pub(super) const POLL_INTERVAL_UNSETTLED_MAX: Duration = Duration::from_millis(160);
/// Longest interval in a healthy lab. Apache ZooKeeper logs every poll.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Timeout of one poll.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(5);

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
            // A learner can join a new epoch between two polls.
            if is_new_epoch && role != Role::Looking {
                return vec![LabEventKind::NodeServing { role, epoch, zxid }];
            }
            return Vec::new();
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
        let mut lab_events = self.event_log.subscribe();
        let mut seen = *lab_events.borrow();
        let factor = if self.spec.polls_slowly { 10 } else { 1 };
        let shortest = POLL_INTERVAL_MIN * factor;
        let mut interval = shortest;

        while self.reported_state(id).process == Some(handle) {
            let state = self.poll(id).await;
            if self.reported_state(id).process != Some(handle) {
                return;
            }

            // A starting server does not respond yet, and a benchmark times the recovery.
            let is_urgent = state.is_none() || self.spec.is_measured && !self.is_settled();
            let events = state.map(|state| {
                let epoch = state.epoch.unwrap_or(0);
                let zxid = state.zxid.unwrap_or_default();
                history.events_since_last_poll(state.role, epoch, zxid)
            });
            for kind in events.into_iter().flatten() {
                // The packet decoder reports elected leaders with exact times, unless they use TLS.
                if !(matches!(kind, LabEventKind::LeaderElected { .. }) && self.has_wire_events()) {
                    self.record(now_us(), id, EventSource::Probe, kind);
                }
            }

            sleep(shortest).await;
            let next_event = self.next_change(&mut lab_events, &mut seen);
            interval = match timeout(interval.saturating_sub(shortest), next_event).await {
                Ok(_) => shortest,
                Err(_) if is_urgent => shortest,
                // A poll would delay the measured requests, and only on servers without a feed.
                Err(_) if self.spec.is_measured => Duration::MAX,
                Err(_) if self.is_settled() => (interval * 8).min(POLL_INTERVAL_MAX),
                Err(_) => (interval * 2).min(POLL_INTERVAL_UNSETTLED_MAX),
            };
        }
    }

    /// Waits for an event after the one numbered `seen`. Measurements do not count.
    async fn next_change(&self, lab_events: &mut watch::Receiver<u64>, seen: &mut u64) {
        while lab_events.changed().await.is_ok() {
            let events = self.event_log.after(*seen);
            *seen = events.last().map_or(*seen, |event| event.seq);
            let is_measurement = |kind: &LabEventKind| {
                matches!(
                    kind,
                    LabEventKind::HostStall { .. }
                        | LabEventKind::WritePause { .. }
                        | LabEventKind::ServerWarning { .. }
                        | LabEventKind::WaitsUnmeasured { .. }
                        | LabEventKind::ClientWaited { .. }
                        | LabEventKind::FirstSession { .. }
                        | LabEventKind::SessionLost { .. }
                        | LabEventKind::SessionResumed { .. }
                )
            };
            if !events.iter().all(|event| is_measurement(&event.kind)) {
                return;
            }
        }
    }

    /// Returns the state that a server reports. Without a response, the state is unknown.
    async fn poll(&self, id: NodeId) -> Option<ProbeResult> {
        let response =
            four_letter::send(self.net.direct_socket(id).ok()?, "srvr", POLL_TIMEOUT).await;
        let response = response.ok().filter(|text| !text.is_empty())?;
        Some(self.interpret_probe(id, four_letter::parse_status("", &response)))
    }

    /// Returns true if all nodes serve and no fault is active.
    pub(super) fn is_settled(&self) -> bool {
        let all_serve = self.reported_states().iter().all(|(_, view)| view.serving);
        all_serve && self.active_faults().is_empty()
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
