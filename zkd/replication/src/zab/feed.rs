//! Flow control: sends the history to one learner as fast as its connection takes it.
//!
//! A [`Feed`] is a position in the history, not a queue. It takes the next transaction from the
//! outstanding proposals, the committed log or the transaction log, so a learner may be any
//! distance behind at a constant cost in memory.
//!
//! Invariants:
//! - The learner receives every transaction after its start, once and in zxid order.
//! - A held packet follows the commit of its position and precedes the next one. SYNC, NEWLEADER
//!   and UPTODATE therefore mean the same to a slow learner as to a fast one.
//! - Only committed transactions precede NEWLEADER: a 3.8.0 follower drops its connection at a
//!   COMMIT after NEWLEADER whose PROPOSAL came before it (ZOOKEEPER-4394).
//!
//! Apache's `LearnerHandler.queuedPackets` has no limit.

use std::collections::VecDeque;

use bytes::Bytes;
use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_proto::record::quorum::{QuorumPacket, packet};

use super::committed_log::CommittedLog;
use super::learner::LearnerKind;
use super::packet_run::{PacketRun, ZERO_COPY_PAYLOAD_MIN};
use super::{Outgoing, Proposal, ReadTxns, wire};

/// Number of unanswered [`Outgoing::Flush`] marks at which a feed stops. They divide its window.
const MARKS_PER_WINDOW: usize = 4;
/// Bytes that a transaction costs beyond its own length, in packet headers and queue entries.
pub(super) const TXN_OVERHEAD: usize = 64;

/// Limits on the memory that replication uses, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct FlowLimits {
    /// Transactions that may wait for one learner's socket.
    pub link_window: usize,
    /// Proposals that are not yet both committed and in the leader's log. Writes wait beyond it.
    pub unsettled_max: usize,
    /// Transactions of a DIFF that a learner holds before it applies them as they arrive.
    pub held_diff_max: usize,
}

impl Default for FlowLimits {
    fn default() -> Self {
        Self {
            link_window: 8 << 20,
            unsettled_max: 64 << 20,
            held_diff_max: 64 << 20,
        }
    }
}

/// The history of the server that feeds learners.
pub(super) struct FeedSource<'a> {
    pub(super) committed: &'a CommittedLog,
    /// The newest committed transaction, which may be of an earlier epoch.
    pub(super) last_txn: Zxid,
    /// The zxid with counter 0 of the current epoch.
    pub(super) epoch_start: Zxid,
    /// The uncommitted proposals, oldest first.
    pub(super) outstanding: &'a VecDeque<Proposal>,
    pub(super) window: usize,
}

impl FeedSource<'_> {
    /// Returns the part of this history that is committed and does not exceed `last`.
    pub(super) fn committed_until(&self, last: Zxid) -> Self {
        static NO_PROPOSALS: VecDeque<Proposal> = VecDeque::new();
        Self {
            last_txn: self.last_txn.min(last),
            outstanding: &NO_PROPOSALS,
            ..*self
        }
    }
}

/// The last packet of learner synchronization that has left a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FeedStage {
    /// DIFF, TRUNC or SNAP.
    History,
    NewLeader,
    UpToDate,
}

/// Position of one learner in the stream of proposals and commits.
#[derive(Debug)]
pub(super) struct Feed {
    link: LinkId,
    kind: LearnerKind,
    pub(super) stage: FeedStage,
    /// The newest transaction that was sent as committed.
    committed: Zxid,
    /// The newest transaction that was sent at all. Invariant: `committed <= proposed`.
    proposed: Zxid,
    /// Packets that wait for the commit of a zxid, in order.
    held: VecDeque<(Zxid, QuorumPacket)>,
    /// Unsent commits of reconfigurations, each with its designated leader.
    designated: VecDeque<(Zxid, ServerId)>,
    /// Transactions from the transaction log that directly follow `committed`.
    read: VecDeque<Proposal>,
    pub(super) is_reading: bool,
    bytes_since_mark: usize,
    marks: usize,
}

impl Feed {
    /// Creates the feed of a learner that has the history up to `cursor`.
    pub(super) fn new(link: LinkId, kind: LearnerKind, cursor: Zxid) -> Self {
        Self {
            link,
            kind,
            stage: FeedStage::History,
            committed: cursor,
            proposed: cursor,
            held: VecDeque::new(),
            designated: VecDeque::new(),
            read: VecDeque::new(),
            is_reading: false,
            bytes_since_mark: 0,
            marks: 0,
        }
    }

    /// Returns the newest transaction that the learner was sent as committed.
    pub(super) fn position(&self) -> Zxid {
        self.committed
    }

    /// Queues `packet` to follow the commit of `after`.
    pub(super) fn hold(&mut self, after: Zxid, packet: QuorumPacket) {
        self.held.push_back((after, packet));
    }

    /// Records that the transaction `zxid` is a reconfiguration that designates `leader`.
    pub(super) fn designate(&mut self, zxid: Zxid, leader: ServerId) {
        self.designated.push_back((zxid, leader));
    }

    /// Records that the socket has taken everything before the oldest mark.
    pub(super) fn on_flushed(&mut self) {
        self.marks = self.marks.saturating_sub(1);
    }

    /// Accepts the result of a read of the transaction log. Returns false if it does not continue
    /// the feed, which then cannot go on.
    pub(super) fn on_read(&mut self, txns: Option<Vec<Proposal>>) -> bool {
        self.is_reading = false;
        self.read = txns.unwrap_or_default().into();
        let zxids = self.read.iter().map(|txn| txn.zxid);
        let mut pairs = zxids.clone().zip([self.committed].into_iter().chain(zxids));
        !self.read.is_empty() && pairs.all(|(zxid, before)| zxid.is_valid_successor_of(before))
    }

    /// Appends to `send` what the window allows. Returns the range to read from the transaction log
    /// if the next transaction is no longer in memory.
    pub(super) fn advance(
        &mut self,
        source: &FeedSource<'_>,
        send: &mut Vec<(LinkId, Outgoing)>,
    ) -> Option<ReadTxns> {
        loop {
            self.release_held(send);
            if self.committed >= source.last_txn {
                break;
            }

            if self.committed < self.proposed {
                // The learner has the proposal, and zxids within an epoch are consecutive.
                self.send_commit(Zxid(self.committed.0 + 1), None, send);
                continue;
            }

            if self.marks >= MARKS_PER_WINDOW || self.is_reading {
                return None;
            }
            let Some(txn) = self.next_committed(source.committed) else {
                self.is_reading = true;
                return Some(ReadTxns {
                    link: self.link,
                    after: self.committed,
                    until: source.last_txn,
                });
            };

            if self.kind == LearnerKind::Participant || self.stage == FeedStage::History {
                self.send_proposal(&txn, send);
                self.send_commit(txn.zxid, None, send);
            } else {
                self.send_commit(txn.zxid, Some(&txn.txn), send);
            }
            self.count(&txn, source.window, send);
        }

        self.committed = self.committed.max(source.epoch_start);
        self.proposed = self.proposed.max(self.committed);
        if self.kind == LearnerKind::Participant && self.stage > FeedStage::History {
            self.send_outstanding(source, send);
        }
        None
    }

    fn release_held(&mut self, send: &mut Vec<(LinkId, Outgoing)>) {
        let committed = self.committed;
        while let Some((_, packet)) = self.held.pop_front_if(|(after, _)| *after <= committed) {
            match packet.kind {
                packet::NEWLEADER => self.stage = FeedStage::NewLeader,
                packet::UPTODATE => {
                    debug_assert!(
                        self.stage > FeedStage::History,
                        "NEWLEADER precedes UPTODATE"
                    );
                    self.stage = FeedStage::UpToDate;
                }
                _ => {}
            }
            send.push((self.link, Outgoing::Packet(packet)));
        }
    }

    fn next_committed(&mut self, log: &CommittedLog) -> Option<Proposal> {
        self.read.pop_front().or_else(|| {
            let next = log.after(self.committed).next()?;
            let is_adjacent = log.oldest_zxid() <= Some(self.committed)
                || self.committed.next() == Some(next.zxid);
            is_adjacent.then(|| next.clone())
        })
    }

    fn send_outstanding(&mut self, source: &FeedSource<'_>, send: &mut Vec<(LinkId, Outgoing)>) {
        let sent = source
            .outstanding
            .partition_point(|txn| txn.zxid <= self.proposed);
        for txn in source.outstanding.range(sent..) {
            // While a proposal is being committed, it is in neither the queue nor the log.
            if self.marks >= MARKS_PER_WINDOW || self.proposed.next() != Some(txn.zxid) {
                return;
            }
            self.send_proposal(txn, send);
            self.count(txn, source.window, send);
        }
    }

    fn send_proposal(&mut self, txn: &Proposal, send: &mut Vec<(LinkId, Outgoing)>) {
        debug_assert!(
            txn.zxid > self.proposed,
            "proposals are sent once, in order"
        );
        self.proposed = txn.zxid;
        self.send_packet(packet::PROPOSAL, txn.zxid, Some(&txn.txn), send);
    }

    /// Sends the commit of `zxid`. `txn` is the transaction, unless its proposal was sent.
    fn send_commit(&mut self, zxid: Zxid, txn: Option<&Bytes>, send: &mut Vec<(LinkId, Outgoing)>) {
        debug_assert!(zxid > self.committed, "commits are sent once, in order");
        debug_assert!(
            txn.is_some() == (zxid > self.proposed),
            "a learner receives a transaction once, with its commit at the latest"
        );
        self.committed = zxid;
        self.proposed = self.proposed.max(zxid);

        let (kind, activating_kind) = match txn {
            None => (packet::COMMIT, packet::COMMITANDACTIVATE),
            Some(_) => (packet::INFORM, packet::INFORMANDACTIVATE),
        };
        match self
            .designated
            .pop_front_if(|(reconfig, _)| *reconfig <= zxid)
        {
            // Before NEWLEADER, which carries the member list, every learner gets plain COMMITs.
            Some((_, leader)) if self.stage > FeedStage::History => {
                let txn = txn.map_or(&[][..], |txn| txn);
                let packet = wire::activate_packet(activating_kind, zxid, leader, txn);
                send.push((self.link, Outgoing::Packet(packet)));
            }
            _ => self.send_packet(kind, zxid, txn, send),
        }
    }

    /// Appends a packet to the link's run. A large transaction is instead shared between the links.
    #[inline]
    fn send_packet(
        &self,
        kind: i32,
        zxid: Zxid,
        txn: Option<&Bytes>,
        send: &mut Vec<(LinkId, Outgoing)>,
    ) {
        if let Some(txn) = txn.filter(|txn| txn.len() >= ZERO_COPY_PAYLOAD_MIN) {
            let packet = QuorumPacket::with_payload(kind, zxid, txn.clone());
            return send.push((self.link, Outgoing::Packet(packet)));
        }
        let data = txn.map(|txn| &txn[..]);
        let parts = data.as_ref().map(std::slice::from_ref);
        PacketRun::for_learner(self.link, send).push(kind, zxid, parts, None);
    }

    /// Counts a sent transaction against the window.
    fn count(&mut self, txn: &Proposal, window: usize, send: &mut Vec<(LinkId, Outgoing)>) {
        self.bytes_since_mark += txn.txn.len() + TXN_OVERHEAD;
        if self.bytes_since_mark >= window / MARKS_PER_WINDOW {
            self.bytes_since_mark = 0;
            self.marks += 1;
            send.push((self.link, Outgoing::Flush));
        }
    }
}
