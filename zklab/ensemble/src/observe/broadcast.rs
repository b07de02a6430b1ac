//! Follows the traffic between a leader and its learners: when each pair was last in contact, and
//! whether a proposal waits for its commit.
//!
//! This is a state machine without I/O. All times are those of delivery, on the monotonic clock.

use std::collections::BTreeMap;
use std::ops::Range;

use zkd_proto::record::quorum::packet;
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{Observation, ObservationKind};
use zklab_net::links::link::LinkFaults;

use crate::account::write_pause::NOTABLE_PAUSE_US;

/// Traffic in one direction between a leader and a learner.
#[derive(Clone, Copy, Debug, Default)]
struct Direction {
    last_us: u64,
    /// The first delivery since the direction was marked as silent.
    resumed_us: Option<u64>,
    has_opaque_bytes: bool,
}

/// The proposals and commits of the current leader.
#[derive(Debug, Default)]
struct Pipeline {
    proposed: i64,
    committed: i64,
    /// The last proposal that is not known to wait: it is committed, or may be.
    settled: i64,
    /// When `settled` last advanced. The next wait cannot begin before that.
    settled_us: u64,
    /// The last proposal that each follower has acknowledged, by the follower's index.
    acked: BTreeMap<usize, i64>,
    /// The last commit that [`BroadcastTracker::take_last_commit`] has returned.
    reported: i64,
    /// Since when a proposal has been waiting, without any commit.
    waiting_since_us: Option<u64>,
}

impl Pipeline {
    /// Ends the wait of the proposals up to `zxid`. Returns the write pause that this ends, if any.
    fn settle(&mut self, at_us: u64, zxid: i64) -> Option<Range<u64>> {
        if zxid <= self.settled {
            return None;
        }

        self.settled = zxid;
        self.settled_us = at_us;
        let since_us = self.waiting_since_us;
        self.waiting_since_us = (self.proposed > zxid).then_some(at_us);
        to_pause(since_us, at_us)
    }
}

/// The current faults of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkState {
    pub(crate) faults: LinkFaults,
    /// The last change to any of the lab's links. Before it, this link may have been faster.
    pub(crate) since_us: u64,
}

impl LinkState {
    /// Returns the latest time at which a delivered message can have entered the link.
    fn entered_us(&self, delivered: &Observation) -> u64 {
        let transmission_us = (delivered.bytes * 8_000_000).checked_div(self.faults.rate_bps);
        let transit_us = self.faults.delay_us + transmission_us.unwrap_or(0);
        let unchanged_us = delivered.at_us.saturating_sub(self.since_us);
        delivered.at_us - transit_us.min(unchanged_us)
    }
}

/// State of the traffic on the quorum port.
#[derive(Debug, Default)]
pub(crate) struct BroadcastTracker {
    /// The directions by the indexes of their sender and their receiver.
    directions: BTreeMap<(usize, usize), Direction>,
    /// The index of the last elected leader, if the packets have shown one.
    leader: Option<usize>,
    pipeline: Pipeline,
    /// Number of followers whose ACKs end a proposal's wait. Without one, only its COMMIT does.
    sufficient_acks: Option<usize>,
}

impl BroadcastTracker {
    /// Sets the number of followers whose ACKs end a proposal's wait. This is for links on which a
    /// COMMIT can arrive long after the leader has answered its own clients.
    pub(crate) fn set_sufficient_acks(&mut self, count: Option<usize>) {
        self.sufficient_acks = count;
    }

    /// Processes an observation, whose link is looked up on demand. Returns the write pause that it
    /// has ended, if any.
    pub(crate) fn observe(
        &mut self,
        observed: &Observation,
        link: impl FnOnce() -> LinkState,
    ) -> Option<Range<u64>> {
        if observed.election || observed.caught_by.is_some() {
            return None;
        }

        match observed.what {
            ObservationKind::Packet { kind, zxid, .. } => {
                self.record_delivery(observed);
                if self.leader == Some(observed.to) && kind == packet::ACK {
                    return self.on_ack(observed.at_us, observed.from, zxid);
                }
                if self.leader != Some(observed.from) {
                    return None;
                }

                // A wait that ends at the ACKs begins when the proposal enters the link.
                let mut at_us = observed.at_us;
                if kind == packet::PROPOSAL && self.sufficient_acks.is_some() {
                    at_us = link().entered_us(observed);
                }
                self.on_leader_packet(at_us, kind, zxid)
            }
            ObservationKind::Opaque | ObservationKind::Unreadable(_) => {
                self.record_delivery(observed).has_opaque_bytes = true;
                None
            }
            // The missing bytes may have been the commit.
            ObservationKind::Missed => {
                self.pipeline.waiting_since_us = None;
                self.pipeline.proposed = self.pipeline.settled;
                None
            }
            _ => None,
        }
    }

    fn record_delivery(&mut self, observed: &Observation) -> &mut Direction {
        let ends = (observed.from, observed.to);
        let direction = self.directions.entry(ends).or_default();
        direction.last_us = observed.at_us;
        direction.resumed_us.get_or_insert(observed.at_us);
        direction
    }

    fn on_leader_packet(&mut self, at_us: u64, kind: i32, zxid: i64) -> Option<Range<u64>> {
        let pipeline = &mut self.pipeline;
        match kind {
            packet::PROPOSAL if zxid > pipeline.settled => {
                pipeline.proposed = pipeline.proposed.max(zxid);
                pipeline
                    .waiting_since_us
                    .get_or_insert(at_us.max(pipeline.settled_us));
                None
            }
            packet::COMMIT
            | packet::COMMITANDACTIVATE
            | packet::INFORM
            | packet::INFORMANDACTIVATE
                if zxid > pipeline.committed =>
            {
                pipeline.committed = zxid;
                pipeline.settle(at_us, zxid)
            }
            _ => None,
        }
    }

    fn on_ack(&mut self, at_us: u64, follower: usize, zxid: i64) -> Option<Range<u64>> {
        self.pipeline.acked.insert(follower, zxid);
        let count = self.sufficient_acks?;

        let mut acked = Vec::from_iter(self.pipeline.acked.values().copied());
        acked.sort_unstable();
        let zxid = acked.into_iter().nth_back(count.checked_sub(1)?)?;
        self.pipeline.settle(at_us, zxid)
    }

    /// Handles an election, which commits or discards every proposal. Returns the write pause that
    /// it has ended, if any.
    pub(crate) fn on_elected(&mut self, at_us: u64, leader: NodeId) -> Option<Range<u64>> {
        self.leader = Some(leader.index());
        let ended = std::mem::take(&mut self.pipeline);
        to_pause(ended.waiting_since_us, at_us)
    }

    /// Returns since when a proposal has been waiting without any commit.
    pub(crate) fn waiting_since_us(&self) -> Option<u64> {
        self.pipeline.waiting_since_us
    }

    /// Returns the last commit of the current leader, unless an earlier call has returned it.
    pub(crate) fn take_last_commit(&mut self) -> Option<HexZxid> {
        let committed = self.pipeline.committed;
        let reported = std::mem::replace(&mut self.pipeline.reported, committed);
        (committed > reported).then_some(HexZxid(committed))
    }

    fn both_directions(&self, [one, other]: [NodeId; 2]) -> Option<[Direction; 2]> {
        let forward = self.directions.get(&(one.index(), other.index()))?;
        let backward = self.directions.get(&(other.index(), one.index()))?;
        Some([*forward, *backward])
    }

    /// Returns the last time since which both servers have received something from each other.
    pub(crate) fn last_contact_us(&self, pair: [NodeId; 2]) -> Option<u64> {
        let [forward, backward] = self.both_directions(pair)?;
        Some(forward.last_us.min(backward.last_us))
    }

    /// Returns true if the servers have a connection that cannot be decoded, such as zkd's
    /// heartbeat link.
    pub(crate) fn has_opaque_connection(&self, pair: [NodeId; 2]) -> bool {
        let directions = self.both_directions(pair);
        directions.is_some_and(|[forward, _]| forward.has_opaque_bytes)
    }

    /// Starts to wait for the next contact of two servers, in each direction whose last delivery
    /// was before `overdue_us`.
    pub(crate) fn mark_silent(&mut self, [one, other]: [NodeId; 2], overdue_us: u64) {
        for ends in [(one.index(), other.index()), (other.index(), one.index())] {
            let direction = self.directions.entry(ends).or_default();
            if direction.last_us < overdue_us {
                direction.resumed_us = None;
            }
        }
    }

    /// Returns when two servers were first in contact after [`Self::mark_silent`].
    pub(crate) fn resumed_us(&self, pair: [NodeId; 2]) -> Option<u64> {
        let [forward, backward] = self.both_directions(pair)?;
        Some(forward.resumed_us?.max(backward.resumed_us?))
    }
}

/// Returns the wait from `since_us` to `end_us`, if it is long enough for a write pause.
pub(crate) fn to_pause(since_us: Option<u64>, end_us: u64) -> Option<Range<u64>> {
    let since_us = since_us?;
    (end_us.saturating_sub(since_us) >= NOTABLE_PAUSE_US).then_some(since_us..end_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIR: [NodeId; 2] = [NodeId(1), NodeId(2)];

    impl BroadcastTracker {
        fn see(&mut self, observed: &Observation) -> Option<Range<u64>> {
            self.observe(observed, LinkState::default)
        }
    }

    fn packet(at_ms: u64, (from, to): (usize, usize), kind: i32, zxid: i64) -> Observation {
        let number = None;
        Observation {
            at_us: at_ms * 1000,
            from,
            to,
            dials: from != 0,
            election: false,
            what: ObservationKind::Packet { kind, zxid, number },
            bytes: 0,
            caught_by: None,
        }
    }

    #[test]
    fn proposal_waits_until_any_commit_or_the_next_leader() {
        let mut tracker = BroadcastTracker::default();
        tracker.on_elected(0, NodeId(1));
        let mut send = |at_ms, to, kind, zxid| tracker.see(&packet(at_ms, (0, to), kind, zxid));

        assert_eq!(send(100, 1, packet::PROPOSAL, 1), None);
        assert_eq!(send(149, 1, packet::COMMIT, 1), None);
        // A slow follower receives what has been committed, and idle time does not count.
        assert_eq!(send(200, 2, packet::PROPOSAL, 1), None);
        assert_eq!(send(900, 1, packet::PROPOSAL, 2), None);
        assert_eq!(send(910, 1, packet::PROPOSAL, 3), None);
        assert_eq!(send(920, 2, packet::COMMIT, 1), None);
        assert_eq!(send(950, 1, packet::COMMIT, 2), Some(900_000..950_000));

        assert_eq!(tracker.waiting_since_us(), Some(950_000));
        assert_eq!(tracker.take_last_commit(), Some(HexZxid(2)));
        assert_eq!(tracker.take_last_commit(), None);
        let pause = tracker.on_elected(2_000_000, NodeId(2));
        assert_eq!(pause, Some(950_000..2_000_000));
        assert_eq!(tracker.waiting_since_us(), None);
    }

    #[test]
    fn commit_that_waits_in_a_link_does_not_lengthen_the_pause() {
        for sufficient_acks in [None, Some(1), Some(2), Some(3)] {
            let mut tracker = BroadcastTracker::default();
            tracker.on_elected(0, NodeId(1));
            tracker.set_sufficient_acks(sufficient_acks);

            tracker.see(&packet(100, (0, 1), packet::PROPOSAL, 1));
            let acks =
                (1..=3).map(|from| packet(100 + 100 * from as u64, (from, 0), packet::ACK, 1));
            let mut pauses = Vec::from_iter(acks.filter_map(|ack| tracker.see(&ack)));
            // Only a COMMIT proves that history exists.
            assert_eq!(tracker.take_last_commit(), None);

            tracker.see(&packet(500, (0, 4), packet::PROPOSAL, 1));
            pauses.extend(tracker.see(&packet(900, (0, 1), packet::COMMIT, 1)));

            let end_us = sufficient_acks.map_or(900_000, |count| 100_000 + 100_000 * count as u64);
            assert_eq!(pauses.pop(), Some(100_000..end_us));
            assert_eq!(pauses, []);
            assert_eq!(tracker.waiting_since_us(), None);
            assert_eq!(tracker.take_last_commit(), Some(HexZxid(1)));
        }
    }

    #[test]
    fn contact_needs_a_delivery_in_each_direction() {
        let mut tracker = BroadcastTracker::default();
        tracker.see(&packet(10, (0, 1), packet::PING, 0));
        assert_eq!(tracker.last_contact_us(PAIR), None);

        tracker.see(&packet(11, (1, 0), packet::PING, 0));
        tracker.mark_silent(PAIR, u64::MAX);
        tracker.see(&packet(500, (0, 1), packet::PING, 0));
        tracker.see(&Observation {
            caught_by: Some(1),
            ..packet(501, (1, 0), packet::PING, 0)
        });
        assert_eq!(tracker.last_contact_us(PAIR), Some(11_000));
        assert_eq!(tracker.resumed_us(PAIR), None);

        for at_ms in [700, 800] {
            tracker.see(&Observation {
                what: ObservationKind::Opaque,
                ..packet(at_ms, (1, 0), 0, 0)
            });
        }
        assert_eq!(tracker.resumed_us(PAIR), Some(700_000));
    }

    #[test]
    fn wait_until_the_acks_includes_the_transit_but_no_earlier_wait() {
        for (delay_ms, bytes) in [(0, 0), (1, 50), (199, 0), (100, 100), (0, 201), (150, 250)] {
            let mut tracker = BroadcastTracker::default();
            tracker.on_elected(0, NodeId(1));
            tracker.set_sufficient_acks(Some(1));
            // A byte takes 1 ms.
            let faults = LinkFaults {
                delay_us: delay_ms * 1000,
                rate_bps: 8000,
                ..LinkFaults::default()
            };
            let link = || LinkState {
                faults,
                since_us: 0,
            };

            let pauses = [(1, 500), (2, 800)].map(|(zxid, at_ms)| {
                let proposal = packet(at_ms, (0, 1), packet::PROPOSAL, zxid);
                tracker.observe(&Observation { bytes, ..proposal }, link);
                tracker.observe(&packet(at_ms + 100, (1, 0), packet::ACK, zxid), link)
            });

            let transit_us = (delay_ms + bytes) * 1000;
            let second_us = 800_000 - transit_us.min(200_000);
            let expected = [500_000 - transit_us..600_000, second_us..900_000];
            assert_eq!(pauses, expected.map(Some), "{delay_ms} ms, {bytes} bytes");
        }
    }

    #[test]
    fn check_between_a_proposal_and_its_ack_does_not_hide_the_contact() {
        for (overdue_us, expected_us) in [(500_000, Some(540_000)), (500_001, None)] {
            let mut tracker = BroadcastTracker::default();
            tracker.see(&packet(500, (0, 1), packet::PROPOSAL, 1));
            tracker.mark_silent(PAIR, overdue_us);
            tracker.see(&packet(540, (1, 0), packet::ACK, 1));

            assert_eq!(tracker.resumed_us(PAIR), expected_us);
        }
    }

    #[test]
    fn rate_says_nothing_about_the_time_before_it_was_set() {
        let faults = LinkFaults {
            rate_bps: 8000,
            ..LinkFaults::default()
        };
        let delivered = Observation {
            bytes: 100,
            ..packet(500, (0, 1), packet::PROPOSAL, 1)
        };

        for since_us in [0, 399_999, 400_000, 400_001, 500_000, 500_001] {
            let entered_us = LinkState { faults, since_us }.entered_us(&delivered);
            assert_eq!(entered_us, since_us.clamp(400_000, 500_000));
        }
    }
}
