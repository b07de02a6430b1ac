//! Safety checkers, one file per property. They use the Zab specification's names where it has one.
//!
//! The checkers observe each delivered transaction with the resulting tree digest, the leader of
//! each epoch, and the responses that clients receive. A violation names its rule and the evidence.

mod acked;
mod agreement;
mod digest;
mod ephemerals;
mod integrity;
mod leadership;
mod own_writes;
mod prefix_consistency;
mod primary_integrity;
mod primary_order;
mod rewind;
mod sequence;
mod total_order;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Epoch, ServerId, SessionId, Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{Txn, TxnRecord};
use zkd_state::tree::DataTree;

pub(crate) use self::acked::UNIQUE_PATH_PREFIX;
use self::primary_integrity::EpochStart;
pub(crate) use self::rewind::HistoryPoint;
use self::rewind::PermittedDataLosses;
use crate::Coverage;

/// Violation of a checked property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property's name.
    pub rule: &'static str,
    /// Description of the observations that violate the property.
    pub evidence: String,
}

impl Violation {
    /// Returns true if a quorum has missed its time limit or a server is kept out. No data is lost
    /// by that, so the run goes on to the final checks.
    #[must_use]
    pub fn is_slow_recovery(&self) -> bool {
        matches!(self.rule, "Liveness" | "KeptOut")
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.evidence)
    }
}

/// Response that a client received for a write, together with the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckedWrite {
    /// The zxid in the response, which identifies the write's transaction.
    pub zxid: Zxid,
    /// The session that sent the write.
    pub session: SessionId,
    /// The client's request number.
    pub xid: Xid,
    /// The request. Its xid alone is ambiguous, because many clients restart the count on each
    /// connection.
    pub asked: WriteRequest,
    /// The result code in the response.
    pub err: ErrorCode,
    /// For a create, the path in the response.
    pub created: Option<String>,
    /// The path that was created or set, if the write affected exactly one.
    pub changed: Option<String>,
}

/// Write request as its client sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// The operation.
    pub op: OpCode,
    /// The path; for a sequential create, the prefix before the sequence number.
    pub path: String,
    /// The value, which is unique among all writes of the run.
    pub data: Option<Bytes>,
}

/// Read by a session that had lost a connection with writes in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadAfterReconnect {
    /// The zxid in the response.
    pub(crate) zxid: Zxid,
    /// The session that read.
    pub(crate) session: SessionId,
    /// The server that responded.
    pub(crate) server: ServerId,
    /// The values of the writes that were in flight.
    pub(crate) in_flight_values: Vec<Bytes>,
}

/// The newest writes that had been acknowledged to any client at one point in time.
#[derive(Clone, Debug, Default)]
pub(crate) struct AckedWatermark {
    /// The zxid of the newest acknowledged write.
    pub(crate) zxid: Zxid,
    /// The zxid of the newest acknowledged change of each path.
    pub(crate) zxid_by_path: Arc<BTreeMap<Arc<str>, Zxid>>,
}

/// Delivery of one transaction on one server.
#[derive(Clone, Copy, Debug)]
pub struct TxnDelivery<'a> {
    /// The delivering server.
    pub server: ServerId,
    /// The zxid that this server delivered last or, if none since loading, the last zxid of its
    /// database.
    pub previous: Zxid,
    /// The delivered transaction.
    pub record: &'a TxnRecord,
    /// The tree's digest after applying the transaction.
    pub digest: i64,
    /// True during learner synchronization. Such a transaction is committed only once a quorum has
    /// accepted the leader's history.
    pub tentative: bool,
}

/// The checkers' record of a run, and the violations found so far.
#[derive(Clone, Debug, Default)]
pub struct CheckerState {
    /// Every transaction that any server delivered as committed, with the tree's digest after it.
    committed: BTreeMap<Zxid, (TxnRecord, i64)>,
    /// Transactions that were committed only as part of a later leader's history. They have no
    /// digest.
    inherited_txns: BTreeMap<Zxid, (TxnRecord, i64)>,
    /// The leader of each epoch that a quorum has accepted.
    leaders: BTreeMap<Epoch, ServerId>,
    epoch_starts: BTreeMap<Epoch, EpochStart>,
    proposed: BTreeMap<Zxid, (ServerId, TxnRecord)>,
    /// Last zxid and digest of the history with which the newest established leader started.
    leader_initial_history_end: Option<(Zxid, i64)>,
    watermark: AckedWatermark,
    pub(crate) coverage: Coverage,
    acked: Vec<AckedWrite>,
    /// Zxids of the transactions for which a client has received a response.
    responded: BTreeSet<Zxid>,
    reads_after_reconnect: Vec<ReadAfterReconnect>,
    /// The zxid of the committed transaction that expired each session.
    expiry_zxid_by_session: BTreeMap<SessionId, Zxid>,
    /// The entries of `expiry_zxid_by_session` that have not yet been checked against what their
    /// clients assume.
    unchecked_expiries: Vec<(SessionId, Zxid)>,
    permitted_losses: PermittedDataLosses,
    violations: Vec<Violation>,
}

impl CheckerState {
    /// Records and checks a transaction that a server delivered.
    pub fn on_delivered(&mut self, delivered: &TxnDelivery<'_>) {
        if self
            .permitted_losses
            .is_removed(delivered.record.header.zxid)
        {
            return;
        }

        let found = [
            primary_order::check(delivered),
            total_order::check(delivered),
            agreement::check(delivered, &self.committed),
            integrity::check(delivered, &self.proposed, &self.epoch_starts),
            prefix_consistency::check(delivered, &self.committed),
            primary_integrity::check(delivered, &self.epoch_starts)
                .filter(|_| !delivered.tentative),
            // After a crash, a snapshot may contain committed transactions that the server's log
            // lacks. Its tree is then ahead of the deliveries until learner synchronization has
            // resent them.
            digest::check(delivered, &self.committed).filter(|_| !delivered.tentative),
        ];
        self.violations.extend(found.into_iter().flatten());

        let record = delivered.record;
        if delivered.tentative || self.committed.contains_key(&record.header.zxid) {
            return;
        }

        let moved = ErrorCode::SessionMoved.code();
        if matches!(&record.txn, Txn::Error(error) if error.code == moved)
            && record.header.cxid.0 >= 0
        {
            self.coverage.moved_refusals += 1;
        }
        if is_expiry(record) {
            self.on_expiry(record.header.client_id, record.header.zxid);
        }

        self.committed
            .insert(record.header.zxid, (record.clone(), delivered.digest));
    }

    fn on_expiry(&mut self, session: SessionId, zxid: Zxid) {
        if let Entry::Vacant(entry) = self.expiry_zxid_by_session.entry(session) {
            entry.insert(zxid);
            self.unchecked_expiries.push((session, zxid));
        }
    }

    /// Returns the zxid of the committed transaction that expired a session.
    pub(crate) fn expiry_of(&self, session: SessionId) -> Option<Zxid> {
        self.expiry_zxid_by_session.get(&session).copied()
    }

    /// Returns each committed expiry once.
    pub(crate) fn take_unchecked_expiry(&mut self) -> Option<(SessionId, Zxid)> {
        self.unchecked_expiries.pop()
    }

    pub(crate) fn is_committed(&self, zxid: Zxid) -> bool {
        self.committed.contains_key(&zxid)
    }

    /// Returns the tree digest after the last known commit at or before `zxid`, or 0 if there is
    /// none.
    pub(crate) fn digest_at(&self, zxid: Zxid) -> i64 {
        let known = self.committed.range(..=zxid).next_back();
        known.map_or(0, |(_, (_, digest))| *digest)
    }

    /// Records that a leader proposed a transaction, which means that it was submitted to its own
    /// log.
    pub fn on_proposed(&mut self, leader: ServerId, record: &TxnRecord) {
        if self.permitted_losses.is_removed(record.header.zxid) {
            return;
        }
        self.proposed
            .entry(record.header.zxid)
            .or_insert_with(|| (leader, record.clone()));
    }

    pub(crate) fn last_proposed(&self) -> Zxid {
        self.proposed
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    pub(crate) fn last_committed(&self) -> Zxid {
        self.committed
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    /// Records that a quorum accepted the epoch of `server`. `leading` are all servers that lead
    /// this epoch.
    pub(crate) fn on_accepted(&mut self, server: ServerId, epoch: Epoch, leading: &[ServerId]) {
        let found = leadership::check(server, epoch, leading, &mut self.leaders);
        self.violations.extend(found);
    }

    /// Records that a quorum follows `server` in `epoch`. Its history, which is now committed, ends
    /// at `zxid` with `digest`.
    pub fn on_established(&mut self, server: ServerId, epoch: Epoch, zxid: Zxid, digest: i64) {
        self.leader_initial_history_end = Some((zxid, digest));
        let start = EpochStart {
            server,
            last_zxid: zxid,
            digest,
        };
        let found = primary_integrity::check_start(
            epoch,
            &start,
            &self.epoch_starts,
            &self.committed,
            &self.proposed,
        );
        self.violations.extend(found);
        self.epoch_starts.entry(epoch).or_insert(start);

        // The inherited proposals are now committed, and clients whose connections survived the
        // failover receive responses for them.
        let mut expiries = Vec::new();
        for (zxid, (_, record)) in self.proposed.range(Zxid::new(zxid.epoch(), 0)..=zxid) {
            if !self.committed.contains_key(zxid) {
                self.inherited_txns.insert(*zxid, (record.clone(), 0));
                expiries.extend(is_expiry(record).then_some((record.header.client_id, *zxid)));
            }
        }
        for (session, zxid) in expiries {
            self.on_expiry(session, zxid);
        }
    }

    /// Records and checks the history with which a standalone server starts. It issues the zxids
    /// after that again.
    pub(crate) fn on_standalone_start(&mut self, server: ServerId, start: HistoryPoint) {
        let newest = self.last_committed();
        if newest > start.zxid {
            self.violations.push(Violation {
                rule: "AckedWriteLost",
                evidence: format!("server {server} committed {newest}, and starts at {start:?}"),
            });
        }
        self.proposed.retain(|zxid, _| *zxid <= start.zxid);
        self.on_established(server, Epoch(0), start.zxid, start.digest);
    }

    /// Records and checks the response that a client received for a write.
    pub fn on_acked(&mut self, acked: AckedWrite) {
        let history = if self.committed.contains_key(&acked.zxid) {
            &self.committed
        } else {
            &self.inherited_txns
        };
        self.violations.extend(acked::check(&acked, history));
        if !self.responded.insert(acked.zxid) {
            self.violations.push(acked::duplicate_response(&acked));
        }
        if acked.err != ErrorCode::Ok {
            return;
        }
        self.watermark.raise(&acked);
        self.acked.push(acked);
    }

    /// Records a read by a session that had lost a connection with writes in flight.
    pub(crate) fn on_read_after_reconnect(&mut self, read: ReadAfterReconnect) {
        self.coverage.own_reads += 1;
        self.reads_after_reconnect.push(read);
    }

    /// Returns the newest writes that have been acknowledged to any client so far.
    pub(crate) fn watermark(&self) -> AckedWatermark {
        self.watermark.clone()
    }

    /// Records a violation that a client detected.
    pub(crate) fn on_client_violation(&mut self, violation: Violation) {
        // A slow recovery lasts for many checks.
        if !violation.is_slow_recovery() || !self.has_violated(violation.rule) {
            self.violations.push(violation);
        }
    }

    pub(crate) fn has_violated(&self, rule: &str) -> bool {
        self.violations.iter().any(|it| it.rule == rule)
    }

    /// Returns true if nothing but slow recoveries has been found.
    pub(crate) fn is_safe(&self) -> bool {
        self.violations.iter().all(Violation::is_slow_recovery)
    }

    /// Runs the final checks after all faults have been healed. `trees` are the data trees of all
    /// servers.
    pub fn finish(&mut self, trees: &[(ServerId, &DataTree)]) {
        let newest = self.committed.iter().next_back();
        let end = newest.map(|(zxid, (_, digest))| (*zxid, *digest));
        let end = end.max(self.leader_initial_history_end);

        for (server, tree) in trees {
            self.violations
                .extend(end.and_then(|end| digest::check_final_digest(*server, tree, end)));
            self.violations
                .extend(ephemerals::check_no_orphan_ephemerals(*server, tree));
        }
        self.violations
            .extend(prefix_consistency::check_same_last_zxid(trees));

        self.committed.append(&mut self.inherited_txns);
        self.violations
            .extend(own_writes::check_no_value_written_twice(&self.committed));
        self.violations.extend(
            self.acked
                .iter()
                .filter_map(|acked| acked::check(acked, &self.committed)),
        );
        self.violations.extend(own_writes::check(
            &self.reads_after_reconnect,
            &self.committed,
        ));
        self.violations
            .extend(ephemerals::check_history(&self.committed, &self.proposed));
        self.violations.extend(sequence::check(&self.acked));
    }

    /// Returns the violations in the order in which they were found.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns the acknowledged writes in the order in which their clients received the responses.
    #[must_use]
    pub fn acked(&self) -> &[AckedWrite] {
        &self.acked
    }

    /// Returns the counts of the situations that the run exercised.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        Coverage {
            committed: self.committed.len() as u64,
            acknowledged: self.acked.len() as u64,
            epochs: self.epoch_starts.len() as u64,
            ..self.coverage
        }
    }
}

/// Returns true if this transaction is a session expiry by the leader, which has cxid 0 because
/// clients count from 1. A session with many ephemerals ends when its timeout is set to 0.
pub(crate) fn is_expiry(record: &TxnRecord) -> bool {
    let is_end = match &record.txn {
        Txn::CloseSession(_) => true,
        Txn::CreateSession(create) => create.timeout_ms == 0,
        _ => false,
    };
    is_end && record.header.cxid == Xid(0)
}
