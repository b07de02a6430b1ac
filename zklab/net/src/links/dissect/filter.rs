//! Drops or holds matching messages while they are being forwarded.
//!
//! A single message cannot be removed from a TCP stream. Instead, the packet is split at the
//! message's first byte, and nothing from there on is delivered in that direction. The receiver
//! sees an open but idle connection. TCP acknowledgements still pass, so the other direction is
//! unaffected. Healing a `hold` delivers everything in order. Healing a `drop` resets the
//! connection, because the receiver must never see the message.
//!
//! While a rule is active, each packet is decoded before it is forwarded. A packet that is out of
//! order, or that ends within a message header, waits for the missing bytes.

use std::collections::HashMap;

use super::decoder::{Decoder, FlowKey, SegmentInfo};
use super::flow::FeedResult;
use super::reassembly::seq_diff;
use super::rule::{ActiveRule, MessageRule};
use super::scan::MessageHeader;
use super::segment::{FIN, RST, SYN, Segment};
use super::{Ballot, MessageType, ObservationKind, VoteState};

/// Maximum number of bytes held per flow. Further frames are dropped, and TCP retransmits them.
pub(super) const HELD_BYTES_MAX: usize = 16 << 20;

/// Flow in which data is being withheld.
#[derive(Debug)]
struct BlockedFlow {
    /// Sequence number of the first withheld byte.
    first_withheld_seq: u32,
    /// Id of the matching rule, or `None` while the next message's header is incomplete.
    rule_id: Option<u32>,
    holds_instead_of_dropping: bool,
    /// Frames with data at or after `first_withheld_seq`, in sequence order.
    frames: Vec<(Segment, Vec<u8>)>,
    bytes: usize,
    /// A frame of this flow, used as a template for RST frames.
    rst_template_frame: Vec<u8>,
}

impl BlockedFlow {
    /// Buffers a frame, unless the preceding one already covers its bytes.
    fn buffer(&mut self, segment: Segment, frame: &[u8]) {
        let precedes = |(other, _): &(Segment, Vec<u8>)| seq_diff(other.seq, segment.seq) <= 0;
        let index = self.frames.partition_point(precedes);
        let closes = |segment: &Segment| segment.has(FIN) || segment.has(RST);
        let covered = index.checked_sub(1).is_some_and(|before| {
            let other = &self.frames[before].0;
            seq_diff(other.end_seq(), segment.end_seq()) >= 0
                && (closes(other) || !closes(&segment))
        });
        if covered || self.bytes + frame.len() > HELD_BYTES_MAX {
            return;
        }
        self.bytes += frame.len();
        self.frames.insert(index, (segment, frame.to_vec()));
    }
}

/// Position in a flow from which data is withheld.
#[derive(Clone, Copy)]
struct StopPoint {
    /// Sequence number of the first withheld byte.
    seq: u32,
    /// Id of the matching rule, or `None` if the flow only waits for missing bytes.
    rule_id: Option<u32>,
}

/// Active drop and hold rules, and the data that they withhold.
#[derive(Debug, Default)]
pub(super) struct MessageInterceptor {
    rules: Vec<ActiveRule>,
    blocked: HashMap<FlowKey, BlockedFlow>,
}

/// Frame to deliver after a rule has been removed.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::links) struct ReleasedFrame {
    /// Node index of the sender.
    pub(in crate::links) from: usize,
    /// Node index of the receiver.
    pub(in crate::links) to: usize,
    /// The frame, including its virtio header.
    pub(in crate::links) frame: Vec<u8>,
    /// True for a generated RST, which is delivered without further inspection.
    pub(in crate::links) is_generated_rst: bool,
}

impl MessageInterceptor {
    /// Returns true if no rule is active and nothing is withheld.
    pub(super) fn has_no_rules_or_held_data(&self) -> bool {
        self.rules.is_empty() && self.blocked.is_empty()
    }

    pub(super) fn add_rule(&mut self, rule: MessageRule) {
        self.rules.push(ActiveRule::new(rule));
    }

    /// Removes a rule and returns the frames to deliver as a result.
    pub(super) fn remove_rule(&mut self, id: u32) -> Vec<ReleasedFrame> {
        self.rules.retain(|active| active.rule.id != id);

        // A flow that only waits for missing bytes is released when the last rule is removed.
        let no_rules = self.rules.is_empty();
        let mut keys: Vec<FlowKey> = self
            .blocked
            .iter()
            .filter(|(_, flow)| flow.rule_id == Some(id) || (flow.rule_id.is_none() && no_rules))
            .map(|(key, _)| *key)
            .collect();
        keys.sort_unstable();

        let mut released = Vec::new();
        for key in keys {
            let Some(flow) = self.blocked.remove(&key) else {
                continue;
            };
            let from = usize::from(key.from);
            let to = usize::from(key.to);

            if flow.holds_instead_of_dropping || flow.rule_id.is_none() {
                released.extend(flow.frames.into_iter().map(|(_, frame)| ReleasedFrame {
                    from,
                    to,
                    frame,
                    is_generated_rst: false,
                }));
            } else if let Some(segment) = Segment::parse(&flow.rst_template_frame) {
                // The receiver must never see the dropped message, so reset both ends.
                let template = &flow.rst_template_frame;
                released.push(ReleasedFrame {
                    from,
                    to,
                    frame: segment.rst_to_receiver(template, flow.first_withheld_seq),
                    is_generated_rst: true,
                });
                released.push(ReleasedFrame {
                    from: to,
                    to: from,
                    frame: segment.rst_to_sender(template),
                    is_generated_rst: true,
                });
            }
        }
        released
    }

    /// Inspects a frame and returns the frames to deliver in its place.
    pub(super) fn filter_frame(
        &mut self,
        decoder: &mut Decoder,
        info: SegmentInfo,
        segment: &Segment,
        frame: &[u8],
    ) -> Vec<Vec<u8>> {
        let key = info.key;
        if segment.has(SYN) {
            // A new connection reuses the ports.
            self.blocked.remove(&key);
        }

        // On a flow that a rule already blocks, a truncated copy still carries the acknowledgement,
        // which the other direction needs.
        if let Some(flow) = self.blocked.get_mut(&key)
            && flow.rule_id.is_some()
        {
            flow.rst_template_frame = frame.to_vec();
            if flow.holds_instead_of_dropping
                && segment.has_data_or_close_from(flow.first_withheld_seq)
            {
                flow.buffer(*segment, frame);
            }
            return vec![segment.copy_truncated_at(frame, flow.first_withheld_seq)];
        }

        let from = usize::from(key.from);
        let to = usize::from(key.to);
        let is_blocked = self.blocked.contains_key(&key);
        if !is_blocked && !self.rules.iter().any(|active| active.applies_to(from, to)) {
            decoder.feed(info, segment.payload(frame));
            return vec![frame.to_vec()];
        }

        let mut blocked = self.blocked.remove(&key).unwrap_or_else(|| BlockedFlow {
            first_withheld_seq: segment.seq,
            rule_id: None,
            holds_instead_of_dropping: true,
            frames: Vec::new(),
            bytes: 0,
            rst_template_frame: Vec::new(),
        });
        let delivered_until = is_blocked.then_some(blocked.first_withheld_seq);
        blocked.rst_template_frame = frame.to_vec();
        blocked.buffer(*segment, frame);
        self.release_buffered_frames(decoder, info, blocked, delivered_until)
    }

    /// Decodes the buffered frames until a gap or a matching message, and returns the frames to
    /// deliver. Data before the sequence number `delivered_until` has already been delivered.
    fn release_buffered_frames(
        &mut self,
        decoder: &mut Decoder,
        info: SegmentInfo,
        mut blocked: BlockedFlow,
        delivered_until: Option<u32>,
    ) -> Vec<Vec<u8>> {
        let key = info.key;
        let from = usize::from(key.from);
        let to = usize::from(key.to);
        let frames = std::mem::take(&mut blocked.frames);
        blocked.bytes = 0;

        let mut stop = None;
        for (segment, frame) in &frames {
            let next = decoder.flow(key).and_then(|flow| flow.next_seq());
            stop = match next {
                Some(next) if segment.len() > 0 && seq_diff(segment.seq, next) > 0 => {
                    Some(StopPoint {
                        seq: next,
                        rule_id: None,
                    })
                }
                _ => self.match_frame(decoder, info, segment, frame, (from, to)),
            };
            if stop.is_some() {
                break;
            }
        }

        // No rule can match an incomplete header, so its message waits for the remaining bytes.
        if stop.is_none_or(|stop| stop.rule_id.is_none())
            && let Some(flow) = decoder.flow(key)
            && let Some(seq) = flow.partial_header_seq()
        {
            flow.rewind(seq);
            stop = Some(StopPoint { seq, rule_id: None });
        }

        // Deliver the data before the stop, and buffer the rest again.
        let mut released = Vec::new();
        for (segment, frame) in frames {
            let Some(stop) = stop.filter(|stop| segment.has_data_or_close_from(stop.seq)) else {
                released.push(frame);
                continue;
            };
            let part = segment.copy_truncated_at(&frame, stop.seq);
            let is_new = delivered_until.is_none_or(|until| seq_diff(stop.seq, until) > 0);
            if is_new && Segment::parse(&part).is_some_and(|part| part.len() > 0) {
                released.push(part);
            }
            blocked.buffer(segment, &frame);
        }

        if let Some(StopPoint { seq, rule_id }) = stop {
            blocked.first_withheld_seq = seq;
            blocked.rule_id = rule_id;
            if let Some(id) = rule_id {
                blocked.holds_instead_of_dropping = self
                    .rules
                    .iter()
                    .any(|active| active.rule.id == id && active.rule.hold);
                if !blocked.holds_instead_of_dropping {
                    blocked.frames.clear();
                }
            }
            self.blocked.insert(key, blocked);
        }
        released
    }

    /// Decodes one in-order frame. If a rule matches, returns the first withheld sequence number
    /// and the rule's id.
    fn match_frame(
        &mut self,
        decoder: &mut Decoder,
        info: SegmentInfo,
        segment: &Segment,
        frame: &[u8],
        (from, to): (usize, usize),
    ) -> Option<StopPoint> {
        let mut matched = None;
        let rules = &mut self.rules;
        let mut filter = |header: &MessageHeader| {
            // Every rule counts every message, even if an earlier rule matches it.
            for active in rules.iter_mut() {
                if active.count_and_decide_withhold(from, to, header) && matched.is_none() {
                    matched = Some((active.rule.id, *header));
                }
            }
            matched.is_some()
        };

        let current = SegmentInfo {
            seq: segment.seq,
            flags: segment.flags,
            ..info
        };
        let result = decoder.feed_filtered(current, segment.payload(frame), &mut filter);

        if let (FeedResult::StoppedByFilter(seq), Some((id, header))) = (result, matched) {
            decoder.record_withheld(info.at_us, info.key, kind_from_header(header), id);
            return Some(StopPoint {
                seq,
                rule_id: Some(id),
            });
        }
        None
    }
}

/// Builds the observation for a message of which only the header was decoded.
fn kind_from_header(header: MessageHeader) -> ObservationKind {
    match header.message_type {
        MessageType::Packet(kind) => ObservationKind::Packet {
            kind,
            zxid: header.zxid,
            number: None,
        },
        MessageType::Vote => ObservationKind::Vote(Ballot {
            claim: VoteState::Looking,
            leader: i64::MIN,
            zxid: header.zxid,
            round: 0,
            epoch: header.zxid >> 32,
        }),
    }
}
