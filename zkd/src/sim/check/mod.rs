//! The checkers: one small file per property, named as in the Zab specification where it names one.
//!
//! They see what the servers deliver (every committed txn, with the tree's digest after it), who leads in
//! which epoch, and what the clients were told. A violation names its rule and the evidence.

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

use self::primary_integrity::Reign;
pub(super) use self::rewind::HistoryPoint;
use self::rewind::Losses;
use super::Coverage;
use crate::error::ErrorCode;
use crate::ids::{Epoch, ServerId, SessionId, Xid, Zxid};
use crate::record::opcode::OpCode;
use crate::record::txn::{Txn, TxnRecord};
use crate::tree::DataTree;

/// A broken property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property's name.
    pub rule: &'static str,
    /// What proves it.
    pub evidence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.evidence)
    }
}

/// A client was told what became of its write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acked {
    /// The write's txn, by the zxid of the reply.
    pub zxid: Zxid,
    /// Who wrote.
    pub session: SessionId,
    /// The client's number of the request.
    pub xid: Xid,
    /// What it had asked for. The number alone does not say: many clients count anew on each connection.
    pub asked: Asked,
    /// Whether it was done, or why not.
    pub err: ErrorCode,
    /// The path the reply named, for creates.
    pub created: Option<String>,
    /// The path that was created or set, if it was a single one.
    pub changed: Option<String>,
}

/// A write as its client remembers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The operation.
    pub op: OpCode,
    /// The path; of a sequential create the part before the number.
    pub path: String,
    /// The value, which nobody else writes and nobody writes twice.
    pub data: Option<Bytes>,
}

/// A session read something after it had lost a connection with writes under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnRead {
    /// The zxid in the answer.
    pub(super) zxid: Zxid,
    /// The session.
    pub(super) session: SessionId,
    /// The server that answered.
    pub(super) server: ServerId,
    /// What those writes were to write.
    pub(super) written: Vec<Bytes>,
}

/// What had been acknowledged to anybody at some point.
#[derive(Clone, Debug, Default)]
pub(super) struct Floor {
    /// The newest txn.
    pub(super) zxid: Zxid,
    /// The newest change of each path.
    pub(super) paths: Arc<BTreeMap<Arc<str>, Zxid>>,
}

/// One delivery of one server.
#[derive(Clone, Copy, Debug)]
pub struct Delivered<'a> {
    /// The server.
    pub server: ServerId,
    /// What this server delivered before, since its database was loaded; or where that database ended.
    pub previous: Zxid,
    /// The txn.
    pub record: &'a TxnRecord,
    /// The tree's digest after it.
    pub digest: i64,
    /// The server does not serve: it is being synchronized, and takes over what its leader will have
    /// committed only once a quorum has done the same.
    pub tentative: bool,
}

/// Everything that is known of a run so far.
#[derive(Debug, Default)]
pub struct Checks {
    /// Every txn that any server delivered as committed, with the tree's digest after it.
    committed: BTreeMap<Zxid, (TxnRecord, i64)>,
    /// Those that became committed with the history of a later leader, without a digest.
    taken_over: BTreeMap<Zxid, (TxnRecord, i64)>,
    /// Whose epochs a quorum has accepted.
    leaders: BTreeMap<Epoch, ServerId>,
    reigns: BTreeMap<Epoch, Reign>,
    proposed: BTreeMap<Zxid, (ServerId, TxnRecord)>,
    /// Where the history of the newest established leader ended, and its digest there.
    inherited: Option<(Zxid, i64)>,
    floor: Floor,
    pub(super) coverage: Coverage,
    acked: Vec<Acked>,
    /// The txns that have answered a request.
    answered: BTreeSet<Zxid>,
    own_reads: Vec<OwnRead>,
    /// The committed txn that expired each session.
    expired: BTreeMap<SessionId, Zxid>,
    /// The entries of `expired` that were not compared with their clients' beliefs yet.
    new_expiries: Vec<(SessionId, Zxid)>,
    losses: Losses,
    violations: Vec<Violation>,
}

impl Checks {
    /// A server delivered a txn.
    pub fn on_delivered(&mut self, delivered: &Delivered<'_>) {
        if self.losses.is_removed(delivered.record.header.zxid) {
            return;
        }
        let found = [
            primary_order::check(delivered),
            total_order::check(delivered),
            agreement::check(delivered, &self.committed),
            integrity::check(delivered, &self.proposed, &self.reigns),
            prefix_consistency::check(delivered, &self.committed),
            primary_integrity::check(delivered, &self.reigns).filter(|_| !delivered.tentative),
            // A snapshot may show committed txns that its server's log did not reach before a crash; until
            // the synchronization has brought them again, its tree is ahead of what is delivered.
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
        if let Entry::Vacant(entry) = self.expired.entry(session) {
            entry.insert(zxid);
            self.new_expiries.push((session, zxid));
        }
    }

    /// Returns the committed txn that expired a session.
    pub(super) fn expiry_of(&self, session: SessionId) -> Option<Zxid> {
        self.expired.get(&session).copied()
    }

    /// Returns each committed expiry once.
    pub(super) fn take_new_expiry(&mut self) -> Option<(SessionId, Zxid)> {
        self.new_expiries.pop()
    }

    pub(super) fn is_committed(&self, zxid: Zxid) -> bool {
        self.committed.contains_key(&zxid)
    }

    /// The digest of the history up to this zxid, as far as it is known.
    pub(super) fn digest_at(&self, zxid: Zxid) -> i64 {
        let known = self.committed.range(..=zxid).next_back();
        known.map_or(0, |(_, (_, digest))| *digest)
    }

    /// A leader proposed a txn (its own log got it).
    pub fn on_proposed(&mut self, leader: ServerId, record: &TxnRecord) {
        if self.losses.is_removed(record.header.zxid) {
            return;
        }
        self.proposed
            .entry(record.header.zxid)
            .or_insert_with(|| (leader, record.clone()));
    }

    pub(super) fn last_proposed(&self) -> Zxid {
        self.proposed
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn last_committed(&self) -> Zxid {
        self.committed
            .keys()
            .next_back()
            .copied()
            .unwrap_or_default()
    }

    /// A quorum has accepted the epoch of `server`, one of those that are `leading` it.
    pub(super) fn on_accepted(&mut self, server: ServerId, epoch: Epoch, leading: &[ServerId]) {
        let found = leadership::check(server, epoch, leading, &mut self.leaders);
        self.violations.extend(found);
    }

    /// A quorum follows `server` in `epoch`; its history, now committed, ends at `zxid` with `digest`.
    pub fn on_established(&mut self, server: ServerId, epoch: Epoch, zxid: Zxid, digest: i64) {
        self.inherited = Some((zxid, digest));
        let reign = Reign {
            server,
            end: zxid,
            digest,
        };
        let found = primary_integrity::check_begin(
            epoch,
            &reign,
            &self.reigns,
            &self.committed,
            &self.proposed,
        );
        self.violations.extend(found);
        self.reigns.entry(epoch).or_insert(reign);
        // What it has inherited is committed with that, and answers the clients whose connections were kept.
        let mut expiries = Vec::new();
        for (zxid, (_, record)) in self.proposed.range(Zxid::new(zxid.epoch(), 0)..=zxid) {
            if !self.committed.contains_key(zxid) {
                self.taken_over.insert(*zxid, (record.clone(), 0));
                expiries.extend(is_expiry(record).then_some((record.header.client_id, *zxid)));
            }
        }
        for (session, zxid) in expiries {
            self.on_expiry(session, zxid);
        }
    }

    /// A client got the answer to a write.
    pub fn on_acked(&mut self, acked: Acked) {
        let history = if self.committed.contains_key(&acked.zxid) {
            &self.committed
        } else {
            &self.taken_over
        };
        self.violations.extend(acked::check(&acked, history));
        if !self.answered.insert(acked.zxid) {
            self.violations.push(acked::told_twice(&acked));
        }
        if acked.err != ErrorCode::Ok {
            return;
        }
        self.floor.raise(&acked);
        self.acked.push(acked);
    }

    /// A session reads after it has lost a connection with writes under way.
    pub(super) fn on_own_read(&mut self, read: OwnRead) {
        self.coverage.own_reads += 1;
        self.own_reads.push(read);
    }

    /// What has been acknowledged to anybody so far.
    pub(super) fn floor(&self) -> Floor {
        self.floor.clone()
    }

    /// A client saw something it must never see.
    pub fn on_client_violation(&mut self, violation: Violation) {
        self.violations.push(violation);
    }

    /// The run is over, everything is healed: judges what is left. `trees` are those of all servers.
    pub fn finish(&mut self, trees: &[(ServerId, &DataTree)]) {
        let newest = self.committed.iter().next_back();
        let end = newest.map(|(zxid, (_, digest))| (*zxid, *digest));
        let end = end.max(self.inherited);
        for (server, tree) in trees {
            self.violations
                .extend(end.and_then(|end| digest::check_final(*server, tree, end)));
            self.violations
                .extend(ephemerals::check_final(*server, tree));
        }
        self.violations
            .extend(prefix_consistency::check_same_end(trees));
        self.committed.append(&mut self.taken_over);
        self.violations
            .extend(own_writes::check_once(&self.committed));
        self.violations.extend(
            self.acked
                .iter()
                .filter_map(|acked| acked::check(acked, &self.committed)),
        );
        self.violations
            .extend(own_writes::check(&self.own_reads, &self.committed));
        self.violations
            .extend(ephemerals::check_history(&self.committed, &self.proposed));
        self.violations.extend(sequence::check(&self.acked));
    }

    /// What was found, in the order in which it was found.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// The writes that were acknowledged, in the order in which their clients heard of it.
    #[must_use]
    pub fn acked(&self) -> &[Acked] {
        &self.acked
    }

    /// What the run went through.
    #[must_use]
    pub fn coverage(&self) -> Coverage {
        Coverage {
            committed: self.committed.len() as u64,
            acknowledged: self.acked.len() as u64,
            epochs: self.reigns.len() as u64,
            ..self.coverage
        }
    }
}

/// Returns whether the leader ends a session with this txn on its own behalf; clients count their
/// requests from 1. A session with many ephemerals ends when its timeout is set to 0.
pub(super) fn is_expiry(record: &TxnRecord) -> bool {
    let is_end = match &record.txn {
        Txn::CloseSession(_) => true,
        Txn::CreateSession(create) => create.timeout_ms == 0,
        _ => false,
    };
    is_end && record.header.cxid == Xid(0)
}
