//! Traces the PROPOSAL, ACK and COMMIT messages of each transaction: sender, receiver and time.
//!
//! These messages are too frequent for the lab's event log, so a bounded number is kept here in
//! compact form. The analysis of a failed run uses them to find out what happened to one write, and
//! how far a server had got when it died.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::Zxid;
use zkd_proto::record::quorum::packet;
use zklab_base::event::{DeliveryStatus, HexZxid};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{MessageType, Observation, ObservationKind};

/// Maximum number of stored messages, at 24 bytes each. The oldest are evicted first.
const MESSAGES_MAX: usize = 1 << 20;

/// Compact record of one message.
#[derive(Clone, Copy, Debug)]
struct TracedMessage {
    at_us: u64,
    zxid: i64,
    from: u8,
    to: u8,
    kind: u8,
    fate: DeliveryStatus,
}

/// Maximum number of stored capture gaps.
const GAPS_MAX: usize = 1 << 12;

/// Bounded trace of recent messages about transactions.
#[derive(Debug, Default)]
pub struct TxnTrace {
    messages: VecDeque<TracedMessage>,
    /// Time before which messages have been evicted.
    evicted_before_us: u64,
    /// Times at which messages may have been missed.
    capture_gap_times_us: VecDeque<u64>,
}

/// Coverage of the trace, which shows whether the absence of a message is meaningful. A line of
/// `wire.ndjson`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceCoverage {
    /// Start of the traced period, in microseconds since the start of the lab.
    pub since_us: u64,
    /// Times at which messages may have been missed.
    pub gaps_us: Vec<u64>,
}

/// Traced message about a transaction. A line of `wire.ndjson`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnMessage {
    /// Time at which the message was delivered or withheld, in microseconds since the start of the
    /// lab.
    pub t_us: u64,
    /// Sending node.
    pub from: NodeId,
    /// Receiving node.
    pub to: NodeId,
    /// Message type, such as `PROPOSAL`, `ACK`, `COMMIT` or `INFORM`.
    pub msg: String,
    /// Zxid of the transaction.
    pub zxid: HexZxid,
    /// Whether the message was delivered, held or dropped.
    pub fate: DeliveryStatus,
}

/// Last zxids that a server had proposed and acknowledged at a given time. A line of `wire.ndjson`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProgress {
    /// The server's node.
    pub node: NodeId,
    /// The time, in microseconds since the start of the lab.
    pub until_us: u64,
    /// Zxid of the server's last delivered PROPOSAL, if it was a leader.
    pub proposed: Option<HexZxid>,
    /// Zxid of the server's last delivered ACK, if it was a follower.
    pub acked: Option<HexZxid>,
}

impl TxnTrace {
    /// Records an observation if it is a message about a transaction or a gap in the capture.
    pub fn record(&mut self, observed: &Observation, fate: DeliveryStatus) {
        if matches!(
            observed.what,
            ObservationKind::Missed | ObservationKind::Unreadable(_)
        ) {
            if self.capture_gap_times_us.len() == GAPS_MAX {
                // Once a gap is evicted, the trace is no longer known to be complete before it.
                let oldest = self.capture_gap_times_us.pop_front();
                self.evicted_before_us = self.evicted_before_us.max(oldest.unwrap_or_default());
            }
            self.capture_gap_times_us.push_back(observed.at_us);
        }

        let ObservationKind::Packet { kind, zxid, .. } = observed.what else {
            return;
        };
        let is_traced = matches!(
            kind,
            packet::PROPOSAL
                | packet::ACK
                | packet::COMMIT
                | packet::COMMITANDACTIVATE
                | packet::INFORM
                | packet::INFORMANDACTIVATE
        );
        // ACKs of NEWLEADER and UPTODATE refer to an epoch, not to a transaction.
        if !is_traced || zxid <= 0 || Zxid(zxid).counter() == 0 {
            return;
        }

        let narrow = |number: usize| u8::try_from(number).ok();
        let (Some(from), Some(to), Ok(kind)) = (
            narrow(observed.from),
            narrow(observed.to),
            u8::try_from(kind),
        ) else {
            return;
        };

        if self.messages.len() == MESSAGES_MAX {
            let oldest = self.messages.pop_front();
            let evicted_until = oldest.map_or(0, |message| message.at_us + 1);
            self.evicted_before_us = self.evicted_before_us.max(evicted_until);
        }
        self.messages.push_back(TracedMessage {
            at_us: observed.at_us,
            zxid,
            from,
            to,
            kind,
            fate,
        });
    }

    /// Returns the start of the traced period and its gaps, relative to `start_us`.
    #[must_use]
    pub fn coverage(&self, start_us: u64) -> TraceCoverage {
        let since_start = |at_us: &u64| at_us.saturating_sub(start_us);
        TraceCoverage {
            since_us: since_start(&self.evicted_before_us),
            gaps_us: self.capture_gap_times_us.iter().map(since_start).collect(),
        }
    }

    /// Returns the messages about these zxids. `nodes` maps node indexes to ids.
    #[must_use]
    pub(crate) fn messages_for(
        &self,
        zxids: &[HexZxid],
        nodes: &[NodeId],
        start_us: u64,
    ) -> Vec<TxnMessage> {
        let matching = self
            .messages
            .iter()
            .filter(|message| zxids.contains(&HexZxid(message.zxid)));
        matching
            .filter_map(|message| {
                Some(TxnMessage {
                    t_us: message.at_us.saturating_sub(start_us),
                    from: *nodes.get(usize::from(message.from))?,
                    to: *nodes.get(usize::from(message.to))?,
                    msg: MessageType::Packet(i32::from(message.kind)).to_string(),
                    zxid: HexZxid(message.zxid),
                    fate: message.fate,
                })
            })
            .collect()
    }

    /// Returns the last zxids that the node at `index` had proposed and acknowledged by the lab
    /// time `until_us`.
    #[must_use]
    pub(crate) fn progress_at(
        &self,
        index: usize,
        node: NodeId,
        until_us: u64,
        start_us: u64,
    ) -> ServerProgress {
        let mut progress = ServerProgress {
            node,
            until_us,
            proposed: None,
            acked: None,
        };

        let earlier = self.messages.iter().rev().filter(|message| {
            message.at_us.saturating_sub(start_us) <= until_us
                && message.fate == DeliveryStatus::Delivered
        });
        for message in earlier {
            if usize::from(message.from) != index {
                continue;
            }

            let zxid = Some(HexZxid(message.zxid));
            match i32::from(message.kind) {
                packet::PROPOSAL => progress.proposed = progress.proposed.or(zxid),
                packet::ACK => progress.acked = progress.acked.or(zxid),
                _ => {}
            }
            if progress.proposed.is_some() && progress.acked.is_some() {
                break;
            }
        }
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(at_us: u64, from: usize, to: usize, kind: i32, zxid: i64) -> Observation {
        Observation {
            at_us,
            from,
            to,
            dials: false,
            election: false,
            what: ObservationKind::Packet {
                kind,
                zxid,
                number: None,
            },
            bytes: 20,
            caught_by: None,
        }
    }

    #[test]
    fn returns_messages_and_progress_for_txn() {
        let mut flow = TxnTrace::default();
        let (one, two) = ((1 << 32) | 7, (1 << 32) | 8);
        for (at_us, from, to, kind, zxid) in [
            (110, 0, 1, packet::PROPOSAL, one),
            (120, 1, 0, packet::ACK, one),
            (130, 0, 1, packet::COMMIT, one),
            (140, 0, 1, packet::PROPOSAL, two),
            // Not traced: the ACK of NEWLEADER, and a PING.
            (150, 1, 0, packet::ACK, 1 << 32),
            (151, 0, 1, packet::PING, two),
        ] {
            flow.record(
                &observation(at_us, from, to, kind, zxid),
                DeliveryStatus::Delivered,
            );
        }
        let mut gap = observation(155, 1, 0, packet::ACK, two);
        gap.what = ObservationKind::Missed;
        flow.record(&gap, DeliveryStatus::Delivered);
        assert_eq!(
            flow.coverage(100),
            TraceCoverage {
                since_us: 0,
                gaps_us: vec![55]
            }
        );
        let late = observation(160, 1, 0, packet::ACK, two);
        flow.record(&late, DeliveryStatus::Dropped);
        let nodes: Vec<NodeId> = ["n1", "n2"].iter().map(|n| n.parse().unwrap()).collect();
        let messages: Vec<String> = flow
            .messages_for(&[HexZxid(one)], &nodes, 100)
            .iter()
            .map(|note| format!("{} {}>{} {}", note.t_us, note.from, note.to, note.msg))
            .collect();
        assert_eq!(
            messages,
            ["10 n1>n2 PROPOSAL", "20 n2>n1 ACK", "30 n1>n2 COMMIT"]
        );
        // A dropped ACK does not count, nor does any message after the given time.
        let progress = |index: usize, until_us| {
            let mark = flow.progress_at(index, nodes[index], until_us, 100);
            (mark.proposed, mark.acked)
        };
        assert_eq!(progress(1, 100), (None, Some(HexZxid(one))));
        assert_eq!(progress(1, 15), (None, None));
        assert_eq!(progress(0, 100), (Some(HexZxid(two)), None));
        assert_eq!(progress(0, 15), (Some(HexZxid(one)), None));
    }
}
