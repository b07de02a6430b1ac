//! The send queue of one quorum link.
//!
//! The event loop appends encoded packets to the queue, so whatever gathers while the link's task
//! is writing leaves in one system call. Large payloads are shared between links, not copied.
//!
//! The queue has no limit of its own. The sender of transactions stops when too many of its
//! [`Segment::Flush`] marks are still queued, and a learner's requests are limited by its clients'.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::quorum::{QuorumPacket, encode_packet_header, packet};
use zkd_proto::record::txn::TxnRecord;
use zkd_replication::zab::Outgoing;
use zkd_replication::zab::packet_run::{
    PacketRun, RUN_BYTES_MAX, RUN_BYTES_MIN, ZERO_COPY_PAYLOAD_MIN,
};

use super::LinkRole;

/// Part of a send queue.
pub(super) enum Segment {
    /// Encoded packets.
    Buffer(Vec<u8>),
    /// The payload of one packet.
    Shared(Bytes),
    /// A mark that is reported to the peer when it is reached.
    Flush,
    /// A SNAP packet, followed by the tree as it is when this segment is sent.
    Snapshot(Zxid),
}

/// The outgoing side of a link.
pub(super) struct Outbox {
    pub(super) side: LinkRole,
    queue: Mutex<Queue>,
    /// Signals that there is data to write, or that the link is to be closed.
    pub(super) wake: Notify,
    /// Signals that the link is to be closed.
    pub(super) closing: Notify,
}

#[derive(Default)]
struct Queue {
    segments: VecDeque<Segment>,
    /// True between a queued SNAP and its NEWLEADER.
    is_between_snap_and_newleader: bool,
    has_queued_snapshot: bool,
    last_heartbeat: Option<QuorumPacket>,
    is_closed: bool,
}

impl Outbox {
    pub(super) fn new(side: LinkRole) -> Self {
        Self {
            side,
            queue: Mutex::default(),
            wake: Notify::new(),
            closing: Notify::new(),
        }
    }

    /// Locks the queue for appending.
    pub(super) fn writer(&self) -> OutboxWriter<'_> {
        OutboxWriter {
            outbox: self,
            queue: self.queue.lock(),
        }
    }

    /// Takes the oldest segment. The second value is whether the link is to be closed.
    pub(super) fn pop_with_close_flag(&self) -> (Option<Segment>, bool) {
        let mut queue = self.queue.lock();
        (queue.segments.pop_front(), queue.is_closed)
    }

    pub(super) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.wake.notify_one();
        self.closing.notify_one();
    }

    /// Returns true if a SNAP was ever queued.
    pub(super) fn has_queued_snapshot(&self) -> bool {
        self.queue.lock().has_queued_snapshot
    }

    /// Returns the last HEARTBEAT packet that was queued, encoded, unless the link is closed.
    pub(super) fn last_heartbeat(&self) -> Option<Vec<u8>> {
        let queue = self.queue.lock();
        let heartbeat = queue.last_heartbeat.as_ref().filter(|_| !queue.is_closed);
        heartbeat.map(Record::to_vec)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.lock().is_closed
    }
}

/// Appends packets to an [`Outbox`], and wakes the link's task when it is dropped.
pub(super) struct OutboxWriter<'a> {
    outbox: &'a Outbox,
    queue: MutexGuard<'a, Queue>,
}

impl OutboxWriter<'_> {
    pub(super) fn push(&mut self, outgoing: Outgoing) {
        let queue = &mut *self.queue;
        if queue.is_closed {
            return;
        }
        match outgoing {
            Outgoing::Packet(sent) => queue.push_packet(sent),
            Outgoing::Run(run) => queue.push_run(run),
            Outgoing::Snapshot(zxid) => {
                queue.is_between_snap_and_newleader = true;
                queue.has_queued_snapshot = true;
                queue.segments.push_back(Segment::Snapshot(zxid));
            }
            Outgoing::Flush => queue.segments.push_back(Segment::Flush),
        }
    }
}

impl Drop for OutboxWriter<'_> {
    fn drop(&mut self) {
        self.outbox.wake.notify_one();
    }
}

impl Queue {
    fn push_run(&mut self, run: PacketRun) {
        if self.is_between_snap_and_newleader {
            for packet in run.into_packets() {
                self.push_packet(packet);
            }
            return;
        }

        let bytes = run.into_bytes();
        match self.segments.back_mut() {
            Some(Segment::Buffer(last)) if last.len() + bytes.len() <= RUN_BYTES_MAX => {
                last.extend_from_slice(&bytes);
            }
            _ => self.segments.push_back(Segment::Buffer(bytes)),
        }
    }

    fn push_packet(&mut self, mut packet: QuorumPacket) {
        if self.is_between_snap_and_newleader {
            self.is_between_snap_and_newleader = packet.kind != packet::NEWLEADER;
            packet = without_digest(&packet).unwrap_or(packet);
        }

        match &packet.data {
            Some(data) if data.len() >= ZERO_COPY_PAYLOAD_MIN && packet.authinfo.is_none() => {
                self.encode(|out| {
                    encode_packet_header(packet.kind, packet.zxid, Some(data.len()), out)
                });
                self.segments.push_back(Segment::Shared(data.clone()));
                // The null vector of identities.
                self.encode(|out| out.int(-1));
            }
            _ => self.encode(|out| packet.encode(out)),
        }
        if packet.kind == packet::HEARTBEAT {
            self.last_heartbeat = Some(packet);
        }
    }

    fn encode(&mut self, encode: impl FnOnce(&mut Writer<'_>)) {
        let last = self.segments.back();
        if !matches!(last, Some(Segment::Buffer(bytes)) if bytes.len() < RUN_BYTES_MAX) {
            self.segments
                .push_back(Segment::Buffer(Vec::with_capacity(RUN_BYTES_MIN)));
        }
        let Some(Segment::Buffer(bytes)) = self.segments.back_mut() else {
            unreachable!("a buffer was just put at the end")
        };
        encode(&mut Writer::new(bytes));
    }
}

/// Returns the packet without its transaction's optional digest, or `None` if it has none.
///
/// A learner replays the transactions between SNAP and NEWLEADER onto a fuzzy tree, whose digest
/// cannot match yet. Apache 3.9.6 compares it all the same and reports a mismatch.
fn without_digest(sent: &QuorumPacket) -> Option<QuorumPacket> {
    let has_txn = matches!(sent.kind, packet::PROPOSAL | packet::INFORM);
    let txn = sent.data.as_ref().filter(|_| has_txn)?;
    let digest = TxnRecord::from_bytes(txn).ok()?.digest?.to_vec();
    let len = txn.strip_suffix(&digest[..])?.len();
    Some(QuorumPacket::with_payload(
        sent.kind,
        sent.zxid,
        txn.slice(..len),
    ))
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{SessionId, Xid};
    use zkd_proto::record::opcode::OpCode;
    use zkd_proto::record::txn::{ErrorTxn, Txn, TxnDigest, TxnHeader};

    use super::*;

    fn proposal(digest: Option<TxnDigest>) -> QuorumPacket {
        let record = TxnRecord {
            header: TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid: Zxid(2),
                time: 1,
                kind: OpCode::Error.code(),
            },
            txn: Txn::Error(ErrorTxn { code: -5 }),
            digest,
        };
        QuorumPacket::with_payload(packet::PROPOSAL, Zxid(2), record.to_vec())
    }

    #[test]
    fn only_transactions_between_snap_and_newleader_lose_their_digest() {
        let with_digest = proposal(Some(TxnDigest {
            version: 2,
            tree_digest: 7,
        }));
        let new_leader = QuorumPacket::without_payload(packet::NEWLEADER, Zxid(0));
        let mut run = PacketRun::default();
        let txn = with_digest.data.as_deref().unwrap();
        run.push(packet::PROPOSAL, Zxid(2), Some(&[txn]), None);

        for sent in [Outgoing::Packet(with_digest.clone()), Outgoing::Run(run)] {
            let outbox = Outbox::new(LinkRole::Leader);
            outbox.writer().push(Outgoing::Snapshot(Zxid(1)));
            for outgoing in [sent.clone(), Outgoing::Packet(new_leader.clone()), sent] {
                outbox.writer().push(outgoing);
            }
            assert!(matches!(
                outbox.pop_with_close_flag().0,
                Some(Segment::Snapshot(_))
            ));
            let Some(Segment::Buffer(bytes)) = outbox.pop_with_close_flag().0 else {
                panic!("the packets follow the snapshot");
            };
            let expected = [&proposal(None), &new_leader, &with_digest].map(Record::to_vec);
            assert_eq!(bytes, expected.concat());
        }
    }
}
