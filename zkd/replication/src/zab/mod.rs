//! Zab, the replication protocol, as state machines without I/O.
//!
//! [`leader::Leader`] and [`learner::Learner`] receive packets, write completions and timeouts.
//! They return a [`LeaderReady`] or [`LearnerReady`] with the actions that the driver must perform,
//! in field order. They use no socket, file or clock, and treat a transaction as opaque bytes with
//! a [`Zxid`].
//!
//! An elected leader goes through three phases:
//! 1. **Discovery** (FOLLOWERINFO, LEADERINFO, ACKEPOCH). A quorum accepts a new epoch, so no
//!    earlier leader can gather a quorum any more. The leader checks that no member of that quorum
//!    has a newer history.
//! 2. **Learner synchronization** (DIFF, TRUNC or SNAP, then NEWLEADER and UPTODATE). A quorum
//!    stores the leader's history, which commits all of it.
//! 3. **Broadcast** (PROPOSAL, ACK, COMMIT). New transactions commit in zxid order, each once a
//!    quorum has logged it.
//!
//! Invariant: a packet that promises durability (ACK, ACKEPOCH, LEADERINFO, the ACK of NEWLEADER)
//! is placed in `send_after_write`, and is sent only after the fsync of the accompanying `write`.
//! In particular, a learner stores the history, then `currentEpoch`, and only then acknowledges
//! NEWLEADER. Many of ZooKeeper's data-loss bugs violated this order (ZOOKEEPER-3023, 3911, 4643,
//! 4646, 4685, 4785).
//!
//! Apache counterparts: `Leader`, `LearnerHandler`, `Learner`, `Follower` and `Observer`. The
//! handlers cite the actions of the TLA+ specification of ZooKeeper 3.7.

mod admission;
pub mod committed_log;
mod digest_quorum;
mod discovery;
mod feed;
mod heartbeat;
mod heartbeat_link;
pub mod leader;
mod leader_sync;
pub mod learner;
mod learner_broadcast;
mod learner_handler;
mod learner_sync;
mod missing_commit;
pub mod observer_master;
pub mod packet_run;
mod pending_writes;
mod phase;
mod proposals;
mod quorum_check;
pub mod sync_plan;
#[cfg(test)]
mod tests;
mod transition;
pub mod wire;
mod witnesses;

use std::sync::Arc;

pub(crate) use admission::Conflict;
use bytes::Bytes;
pub use feed::FlowLimits;
pub(crate) use heartbeat_link::{Heartbeat, LeaseGrace};
pub use phase::ZabPhase;
pub(crate) use quorum_check::QuorumCheck;
pub use transition::StepDownReason;
pub(crate) use transition::TRANSFER_TIMEOUT_MS;
use zkd_proto::event::PeerEvent;
use zkd_proto::ids::{ConnId, Epoch, LinkId, ServerId, SessionId, Xid, Zxid};
use zkd_proto::record::data::Id;
use zkd_proto::record::quorum::QuorumPacket;
use zkd_state::quorum::View;

pub use self::packet_run::PacketRun;

/// A serialized transaction with its zxid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The transaction's position in the total order.
    pub zxid: Zxid,
    /// The header, body and digest. Zab never decodes them.
    pub txn: Bytes,
}

/// One change to durable state. The writes of a batch are performed in order and end with one
/// fsync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Append a transaction to the transaction log.
    Txn(Proposal),
    /// Remove all transactions after this zxid, and reload the database. The completion is
    /// [`learner::LearnerInput::Truncated`].
    ///
    /// If the log does not contain that zxid and no snapshot ends with it, nothing is removed: the
    /// remainder would not be the leader's history, and the data may still be needed.
    Truncate(Zxid),
    /// Remove all transactions after this zxid from the transaction log. None of them was applied to
    /// the tree, so the tree and the snapshots stay. If the log cannot be read up to there, this
    /// write is performed and reported as a [`Write::Truncate`].
    TruncateLog(Zxid),
    /// Write and fsync a snapshot of the current tree, named after this zxid. This completes a SNAP
    /// or TRUNC synchronization. An earlier `ready` has delivered all transactions up to the zxid.
    ///
    /// Once the snapshot is durable, all transactions and snapshots after the zxid are removed.
    /// They belong to another history and would reappear at the next start.
    Snapshot(Zxid),
    /// Store `acceptedEpoch`: the promise not to follow the leader of an older epoch.
    AcceptedEpoch(Epoch),
    /// Store `currentEpoch`: the epoch of the leader whose history this server has adopted.
    ///
    /// The earlier writes of the batch must be durable first. Otherwise a crash could leave the new
    /// epoch with an incomplete history, which would win an election and lose committed
    /// transactions (ZOOKEEPER-3911, 4643).
    CurrentEpoch(Epoch),
}

/// Identifier of a write batch, reported back when the batch is durable. Ids increase, and batches
/// complete in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(pub u64);

/// Data to send on a quorum connection. A learner sends only packets and runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outgoing {
    /// A single packet.
    Packet(QuorumPacket),
    /// Consecutive packets that are already encoded.
    Run(PacketRun),
    /// A SNAP packet with this zxid, then the data tree, then the signature `BenWasHere`. The tree
    /// is serialized when it is sent and may be newer than the zxid; the learner applies the
    /// following transactions again.
    Snapshot(Zxid),
    /// No data. The driver reports when the socket has taken everything before this mark.
    Flush,
}

/// Request to read committed transactions from the transaction log, for a learner that is behind
/// the in-memory committed log. The result may end before `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadTxns {
    /// The learner's connection.
    pub link: LinkId,
    /// The learner's last zxid; the range starts after it.
    pub after: Zxid,
    /// The last zxid of the range, inclusive.
    pub until: Zxid,
}

/// Request to find out whether the transaction log provably lacks a learner's committed transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitLookup {
    /// The learner's connection.
    pub link: LinkId,
    /// The transaction to look for.
    pub zxid: Zxid,
    /// A zxid of a later epoch that is durable, and belongs to the leader's current history.
    pub until: Zxid,
}

/// A client's request that a learner forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnerRequest {
    /// The learner's connection.
    pub link: LinkId,
    /// The learner's id.
    pub sid: ServerId,
    /// The client's session.
    pub session: SessionId,
    /// The client's xid for the request.
    pub cxid: Xid,
    /// The opcode, which Zab does not validate.
    pub op: i32,
    /// The request record as the client sent it.
    pub payload: Bytes,
    /// The client's identities.
    pub ids: Arc<[Id]>,
}

/// A learner's request to check whether a session is alive, sent when a client reconnects to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revalidation {
    /// The learner's connection.
    pub link: LinkId,
    /// The learner's id.
    pub sid: ServerId,
    /// The session to check.
    pub session: SessionId,
    /// The timeout the learner negotiated, ms.
    pub timeout_ms: i32,
}

/// A learner's message that Zab passes on to the leader's request pipeline. Messages arrive in the
/// order in which the learner received the requests, across all its client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LearnerMessage {
    /// A write or `sync` request of a client.
    Request(LearnerRequest),
    /// A session check. Respond with [`leader::Leader::send_revalidation`].
    Revalidation(Revalidation),
    /// The learner on this link wants to renew the leases of these sessions, with timeouts in ms.
    Lease(LinkId, Vec<(SessionId, i32)>),
    /// The connections of these sessions have closed on this learner.
    Detached(ServerId, Vec<SessionId>),
}

/// A server's epochs and transaction history, passed from each role to the next.
#[derive(Clone, Debug)]
pub struct History {
    /// The highest epoch that this server has accepted (`acceptedEpoch`).
    pub accepted_epoch: Epoch,
    /// The epoch of the last leader whose history this server adopted (`currentEpoch`). Invariant:
    /// `current_epoch <= accepted_epoch`.
    pub current_epoch: Epoch,
    /// The last zxid submitted to the transaction log, committed or not. Between roles, the tree
    /// contains everything up to it, except for an [`UnappliedTail`].
    pub last_zxid: Zxid,
    /// The most recent committed transactions, for DIFF synchronization.
    pub committed: committed_log::CommittedLog,
}

/// The end of a [`History`] that was logged but not committed when its role ended. It stays out of
/// the tree until the next leader keeps it, so that discarding it affects no client.
#[derive(Debug)]
pub(crate) struct UnappliedTail {
    /// The newest transaction in the tree.
    pub(crate) applied: Zxid,
    /// The transactions after `applied`, oldest first.
    pub(crate) txns: Vec<Proposal>,
}

/// Actions that the driver of a leader must perform, in field order.
#[must_use]
#[derive(Debug, Default)]
pub struct LeaderReady {
    /// Packets that may be sent immediately.
    pub send: Vec<(LinkId, Outgoing)>,
    /// Writes to perform in order, followed by one fsync.
    pub write: Vec<Write>,
    /// The batch id, to report in [`leader::LeaderInput::Wrote`] after the fsync. Set if and only
    /// if `write` is not empty.
    pub batch_id: Option<BatchId>,
    /// Packets that must not be sent before the fsync of `write`.
    pub send_after_write: Vec<(LinkId, Outgoing)>,
    /// Committed txns to apply, in zxid order, before the next step.
    pub committed: Vec<Proposal>,
    /// Local connections whose `sync` request is complete once `committed` is applied.
    pub synced: Vec<ConnId>,
    /// For each entry of `synced`, the number of transactions in `committed` that precede it.
    pub synced_after: Vec<usize>,
    /// Sessions that learners have reported as active in their PING responses, with their timeouts
    /// in ms.
    pub touched: Vec<(SessionId, i32)>,
    /// Ranges of the transaction log to read in the background. Report each result as
    /// [`leader::LeaderInput::TxnsRead`].
    pub read: Vec<ReadTxns>,
    /// Commits to look up in the background. Report each result as
    /// [`leader::LeaderInput::CommitLookedUp`].
    pub lookups: Vec<CommitLookup>,
    /// Connections to close.
    pub close: Vec<LinkId>,
    /// Informational messages for the server log, such as why a connection was closed.
    pub notes: Vec<String>,
    /// Warnings for the server log about possible data loss.
    pub warnings: Vec<String>,
    /// Events for the server log, the metrics and the event feed.
    pub events: Vec<PeerEvent>,
    /// The configuration that has just been committed, if any.
    pub activated: Option<View>,
    /// True, once per leadership, when a quorum has acknowledged NEWLEADER and the server may start
    /// serving.
    pub established: bool,
    /// The reason if the role has ended. Only `events`, `notes`, `warnings` and `close` then still
    /// apply.
    pub failed: Option<String>,
}

/// Actions that the driver of a learner must perform, in field order.
#[must_use]
#[derive(Debug, Default)]
pub struct LearnerReady {
    /// Packets that may be sent immediately.
    pub send: Vec<Outgoing>,
    /// Writes to perform in order, followed by one fsync.
    pub write: Vec<Write>,
    /// The batch id, to report in [`learner::LearnerInput::Wrote`] after the fsync. A
    /// [`Write::Truncate`] is always a batch of its own and is reported as `Truncated`. Set if and
    /// only if `write` is not empty.
    pub batch_id: Option<BatchId>,
    /// Packets that must not be sent before the fsync of `write`.
    pub send_after_write: Vec<Outgoing>,
    /// Committed txns to apply, in zxid order, before the next step.
    pub committed: Vec<Proposal>,
    /// The number of `sync` requests, oldest first, that are complete once `committed` is applied.
    pub synced: usize,
    /// For each completed `sync` request, the number of transactions in `committed` that precede
    /// it.
    pub synced_after: Vec<usize>,
    /// The leader's REVALIDATE responses: each session, and whether it is valid.
    pub revalidated: Vec<(SessionId, bool)>,
    /// The leader's READABLE packets that no later entry of `revalidated` has made obsolete.
    pub readable: Vec<(SessionId, Zxid)>,
    /// The leader's responses to the oldest LEASE packets: the entries that it rejected.
    pub lease_responses: Vec<Vec<(SessionId, i32)>>,
    /// True if a PING has arrived. Respond with [`learner::Learner::send_ping_reply`].
    pub ping: bool,
    /// Informational messages for the server log, such as ignored packets.
    pub notes: Vec<String>,
    /// Warnings for the server log about possible data loss.
    pub warnings: Vec<String>,
    /// Events for the server log, the metrics and the event feed.
    pub events: Vec<PeerEvent>,
    /// The leader designated by the last reconfiguration in `committed`, if any.
    pub designated: Option<ServerId>,
    /// True, once per role, when UPTODATE has arrived. The server may start serving after it has
    /// applied `committed`.
    pub up_to_date: bool,
    /// The reason if the role has ended. Only `events`, `notes`, `warnings` and `fatal` then still
    /// apply.
    pub failed: Option<String>,
    /// Exit code and reason if the server must stop because the leader's packets contradict its
    /// state. The codes are Apache's: 12 for a COMMIT that does not match the oldest proposal, 13
    /// for an invalid learner synchronization.
    pub fatal: Option<(i32, String)>,
}
