//! Decodes all connections on the election and quorum ports, each direction separately.

use hashbrown::HashMap;

use super::flow::{FeedResult, Flow, HeaderFilter};
use super::segment::{ACK, FIN, RST, SYN, Segment};
use super::{CloseKind, Observation, ObservationKind};
use crate::links::ELECTION_PORT;

/// Maximum number of tracked flows. Beyond it, the least recently used one is evicted. A lab of 25
/// nodes has about 1300.
pub(super) const FLOWS_MAX: usize = 8192;

/// Identifies a flow: one direction of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct FlowKey {
    pub(super) from: u16,
    pub(super) to: u16,
    pub(super) from_port: u16,
    pub(super) to_port: u16,
}

impl FlowKey {
    /// Returns the key for a segment between the nodes with these indexes.
    pub(super) fn new(from: usize, to: usize, segment: &Segment) -> Self {
        let narrow = |node: usize| u16::try_from(node).expect("a lab has few endpoints");
        Self {
            from: narrow(from),
            to: narrow(to),
            from_port: segment.from_port,
            to_port: segment.to_port,
        }
    }

    /// Returns the key of the opposite direction.
    pub(super) fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
            from_port: self.to_port,
            to_port: self.from_port,
        }
    }

    fn is_election(self) -> bool {
        self.from_port == ELECTION_PORT || self.to_port == ELECTION_PORT
    }

    /// Returns true if the sender opened the connection, which means that the receiver has the
    /// well-known port.
    pub(super) fn sender_is_initiator(self) -> bool {
        let well_known = |port| port == ELECTION_PORT || port == crate::links::QUORUM_PORT;
        well_known(self.to_port)
    }
}

/// Metadata of a delivered TCP segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentInfo {
    pub(super) at_us: u64,
    pub(super) key: FlowKey,
    pub(super) seq: u32,
    pub(super) flags: u8,
}

impl SegmentInfo {
    /// Returns true if the segment may start or belong to an election: it is on the election port,
    /// or opens or closes a connection.
    pub(super) fn may_affect_election(&self) -> bool {
        self.flags & (SYN | FIN | RST) != 0 || self.key.is_election()
    }
}

/// Decoder for all tracked flows, which collects their observations.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    flows: HashMap<FlowKey, Flow>,
    observations: Vec<Observation>,
}

impl Decoder {
    /// Returns and clears the collected observations.
    pub(super) fn take_observations(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.observations)
    }

    /// Decodes a delivered segment.
    pub(super) fn feed(&mut self, info: SegmentInfo, payload: &[u8]) {
        self.feed_filtered(info, payload, &mut |_| false);
    }

    /// Decodes a segment up to the first message for which `filter` returns true.
    pub(super) fn feed_filtered(
        &mut self,
        info: SegmentInfo,
        payload: &[u8],
        filter: HeaderFilter<'_>,
    ) -> FeedResult {
        let SegmentInfo {
            at_us,
            key,
            seq,
            flags,
        } = info;
        let Self {
            flows,
            observations,
        } = self;
        let mut emit = |what, bytes| observations.push(observation(at_us, key, what, bytes, None));

        if flags & SYN != 0 {
            let first_seq = seq.wrapping_add(1);
            let is_retransmit = flows
                .get(&key)
                .is_some_and(|flow| flow.next_seq() == Some(first_seq));
            if !is_retransmit {
                evict_if_full(flows);
                flows.insert(
                    key,
                    Flow::from_start(key.is_election(), key.sender_is_initiator(), first_seq),
                );
                if flags & ACK == 0 {
                    emit(ObservationKind::Opened, 0);
                }
            }
        }

        // A SYN has opened its flow above. Beyond that, a segment without data can only close a
        // tracked flow.
        if payload.is_empty() {
            if flags & (FIN | RST) == 0 || !flows.contains_key(&key) {
                return FeedResult::Consumed;
            }
        } else if flows.len() >= FLOWS_MAX && !flows.contains_key(&key) {
            evict_if_full(flows);
        }
        let flow = flows
            .entry(key)
            .or_insert_with(|| Flow::mid_stream(key.is_election()));
        flow.last_segment_us = at_us;

        if !payload.is_empty() {
            // A SYN takes one sequence number.
            let payload_seq = seq.wrapping_add(u32::from(flags & SYN != 0));
            let result = flow.feed(payload_seq, payload, filter, &mut emit);
            if matches!(result, FeedResult::StoppedByFilter(_)) {
                return result;
            }
        }

        let end_seq = seq.wrapping_add(payload.len() as u32);
        if flags & RST != 0 {
            flow.close(CloseKind::Rst, end_seq, &mut emit);
        } else if flags & FIN != 0 {
            flow.close(CloseKind::Fin, end_seq, &mut emit);
        } else if flow.is_closing() {
            // The FIN may have overtaken this segment.
            flow.close_if_drained(CloseKind::Fin, &mut emit);
        }
        FeedResult::Consumed
    }

    /// Records that segments of a flow were not captured.
    pub(super) fn mark_gap(&mut self, key: FlowKey) {
        if let Some(flow) = self.flows.get_mut(&key) {
            flow.mark_gap();
        }
    }

    /// Returns a tracked flow.
    pub(super) fn flow(&mut self, key: FlowKey) -> Option<&mut Flow> {
        self.flows.get_mut(&key)
    }

    /// Adds an observation for a message that a rule withheld.
    pub(super) fn record_withheld(
        &mut self,
        at_us: u64,
        key: FlowKey,
        what: ObservationKind,
        rule: u32,
    ) {
        self.observations
            .push(observation(at_us, key, what, 0, Some(rule)));
    }
}

fn observation(
    at_us: u64,
    key: FlowKey,
    what: ObservationKind,
    bytes: u64,
    caught_by: Option<u32>,
) -> Observation {
    Observation {
        at_us,
        from: key.from.into(),
        to: key.to.into(),
        dials: key.sender_is_initiator(),
        election: key.is_election(),
        what,
        bytes,
        caught_by,
    }
}

fn evict_if_full(flows: &mut HashMap<FlowKey, Flow>) {
    if flows.len() >= FLOWS_MAX {
        let oldest = flows
            .iter()
            .min_by_key(|(key, flow)| (flow.last_segment_us, **key));
        if let Some(key) = oldest.map(|(key, _)| *key) {
            flows.remove(&key);
        }
    }
}
