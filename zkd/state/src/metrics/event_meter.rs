//! Metrics derived from a server's lifecycle events.
//!
//! Each event is counted once, at the point where it is emitted, so the event feed, the server log
//! and the metrics always agree.

use zkd_proto::event::{PeerEvent, ServerState, SyncMode};

use super::Metrics;

/// Counts lifecycle events and measures the time between related ones.
#[derive(Debug)]
pub struct EventMeter {
    sid: i64,
    looking_since_us: Option<u64>,
    elected_at_us: Option<u64>,
    without_leader_since_us: Option<u64>,
}

impl EventMeter {
    /// Creates a meter for the events of server `sid`.
    #[must_use]
    pub fn new(sid: i64) -> Self {
        Self {
            sid,
            looking_since_us: None,
            elected_at_us: None,
            without_leader_since_us: None,
        }
    }

    /// Records `event`, which occurred at `t_us` microseconds on a monotonic clock.
    pub fn record(&mut self, event: &PeerEvent, t_us: u64, metrics: &Metrics) {
        match event {
            PeerEvent::Recovered { took_us, .. } => metrics.dbinittime.record_us(*took_us),
            PeerEvent::State {
                state: ServerState::Looking,
                ..
            } => {
                metrics.looking_count.increment();
                self.looking_since_us = Some(t_us);
                self.without_leader_since_us.get_or_insert(t_us);
                self.elected_at_us = None;
            }
            PeerEvent::Elected { .. } => {
                if let Some(since) = self.looking_since_us.take() {
                    metrics.election_time.record_us(t_us.saturating_sub(since));
                }
                self.elected_at_us = Some(t_us);
            }
            // Apache counts on the leader's side.
            PeerEvent::Sync { learner, mode, .. } if *learner != self.sid => match mode {
                SyncMode::Diff => metrics.diff_count.increment(),
                SyncMode::Snap => metrics.snap_count.increment(),
                SyncMode::Trunc => {}
            },
            PeerEvent::Serving { state, .. } => self.record_serving(*state, t_us, metrics),
            _ => {}
        }
    }

    fn record_serving(&mut self, state: ServerState, t_us: u64, metrics: &Metrics) {
        if let Some(since) = self.without_leader_since_us.take() {
            let took_us = t_us.saturating_sub(since);
            metrics.unavailable_time.record_us(took_us);
            if state == ServerState::Leading {
                metrics.leader_unavailable_time.record_us(took_us);
            }
        }
        let sync_time = match state {
            ServerState::Following => &metrics.follower_sync_time,
            ServerState::Observing => &metrics.observer_sync_time,
            _ => return,
        };
        if let Some(at) = self.elected_at_us.take() {
            sync_time.record_us(t_us.saturating_sub(at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_metrics_from_lifecycle_events() {
        let metrics = Metrics::default();
        let mut meter = EventMeter::new(2);
        let mut record = |t_us, event| meter.record(&event, t_us, &metrics);
        let state = |state| PeerEvent::State {
            state,
            reason: "test".into(),
        };
        let sync = |learner, mode| PeerEvent::Sync {
            learner,
            mode,
            from: 0,
            to: 1,
        };
        record(1_000, state(ServerState::Looking));
        record(
            31_000,
            PeerEvent::Elected {
                round: 1,
                leader: 3,
                votes: 2,
                early: true,
            },
        );
        record(31_500, state(ServerState::Following));
        record(32_000, sync(2, SyncMode::Snap));
        record(
            36_000,
            PeerEvent::Serving {
                state: ServerState::Following,
                epoch: 1,
                zxid: 0,
            },
        );
        record(90_000, state(ServerState::Looking));
        record(91_000, sync(1, SyncMode::Diff));
        assert_eq!(metrics.looking_count.count(), 2);
        assert_eq!(metrics.election_time.summary_ms().sum, 30);
        assert_eq!(metrics.follower_sync_time.summary_ms().sum, 5);
        assert_eq!(metrics.unavailable_time.summary_ms().sum, 35);
        assert_eq!(metrics.leader_unavailable_time.summary_ms().cnt, 0);
        assert_eq!(
            (metrics.snap_count.count(), metrics.diff_count.count()),
            (0, 1)
        );
    }
}
