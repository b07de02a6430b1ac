//! Writes that clients of this server have submitted and that the audit log has not recorded yet.
//!
//! A transaction names only a session and a request id. The user and the address are known only to
//! the server that received the request, and must outlive the client's connection.
//!
//! Invariant: every submitted write produces a line, so a client cannot hide a write by
//! disconnecting. If its transaction can no longer be matched, for example because the leader was
//! lost, the line has `result=invoked`.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ConnId, SessionId};
use zkd_proto::jute::Reader;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{Txn, TxnRecord};

use super::{
    Change, Outcome, audit_lines_for_result, emit_together, keeper, lines_for_unmatched_request,
    operation_name,
};
use crate::pipeline::Request;
use crate::tree::TxnResult;

/// Queue of unrecorded writes for each session; a leaf of the lock order.
#[derive(Default)]
pub(in crate::pipeline) struct PendingWrites(Mutex<Queues>);

#[derive(Default)]
struct Queues {
    by_session: BTreeMap<SessionId, VecDeque<Entry>>,
    /// The session of each connection that has an [`Entry::Reattach`].
    reattaching: BTreeMap<ConnId, SessionId>,
}

enum Entry {
    /// A write, and the result to record if no transaction matches it.
    Write(Request, Outcome),
    /// A connection resumed the session. Until its initial `sync` request completes, transactions
    /// belong to earlier connections, which may have used the same request ids.
    Reattach(ConnId),
}

impl PendingWrites {
    /// Adds a request that is about to be sent to the leader, if it changes znodes.
    pub(in crate::pipeline) fn on_submit(&self, request: &Request) {
        if operation_name(request.op).is_some() {
            let entry = Entry::Write(request.clone(), Outcome::Invoked);
            let by_session = &mut self.0.lock().by_session;
            let queue = by_session.entry(request.session).or_default();
            queue.push_back(entry);
        }
    }

    /// Notes that `conn` resumes `session` and submits its initial `sync` request.
    pub(in crate::pipeline) fn on_reattach(&self, session: SessionId, conn: ConnId) {
        let mut queues = self.0.lock();
        queues.reattaching.insert(conn, session);
        let queue = queues.by_session.entry(session).or_default();
        queue.push_back(Entry::Reattach(conn));
    }

    /// Records the unmatched writes of earlier connections, if the completed `sync` request is the
    /// initial one of `conn`.
    pub(in crate::pipeline) fn on_sync_done(&self, conn: ConnId) {
        let mut queues = self.0.lock();
        let Some(session) = queues.reattaching.remove(&conn) else {
            return;
        };
        let is_marker = |entry: &Entry| matches!(entry, Entry::Reattach(other) if *other == conn);
        let queue = queues.by_session.get(&session);
        if let Some(index) = queue.and_then(|queue| queue.iter().position(is_marker)) {
            queues.remove_through(session, index).record_unmatched();
        }
    }

    /// Records the write that `record` was created from, if a client of this server submitted it.
    pub(in crate::pipeline) fn on_txn(&self, record: &TxnRecord, applied: &TxnResult) {
        let session = record.header.client_id;
        let mut queues = self.0.lock();
        let Some(queue) = queues.by_session.get_mut(&session) else {
            return;
        };
        if matches!(record.txn, Txn::CloseSession(_)) {
            let last = queue.len() - 1;
            return queues.remove_through(session, last).record_unmatched();
        }

        let mut candidates = queue.iter().map_while(|entry| match entry {
            Entry::Write(request, _) => Some(request),
            Entry::Reattach(_) => None,
        });
        let Some(index) = candidates.position(|request| could_have_produced_txn(request, record))
        else {
            return;
        };

        if applied.err == ErrorCode::SessionMoved {
            // The rejected request may be one with the same id on another server. Keep this one,
            // so that its own transaction still finds it.
            if let Entry::Write(_, fallback) = &mut queue[index] {
                *fallback = Outcome::Failure;
            }
            return;
        }

        let mut removed = queues.remove_through(session, index);
        drop(queues);
        let matched = removed.0.pop();
        removed.record_unmatched();

        if let Some(Entry::Write(request, _)) = matched {
            let ids = &request.ids;
            let payload = &request.payload;
            let lines = keeper::lines(&request, &record.txn, applied).unwrap_or_else(|| {
                audit_lines_for_result(session, ids, request.op, payload, applied)
            });
            emit_together(lines);
        }
    }

    /// Records every write without waiting for its result: the leader is lost or the server stops.
    pub(in crate::pipeline) fn record_all_without_result(&self) {
        let queues = std::mem::take(&mut *self.0.lock());
        let entries = queues.by_session.into_values().flatten();
        RemovedEntries(entries.collect()).record_unmatched();
    }
}

impl Queues {
    /// Removes the entries of `session` up to and including `index`. No queue is left empty.
    fn remove_through(&mut self, session: SessionId, index: usize) -> RemovedEntries {
        let queue = self.by_session.entry(session).or_default();
        let removed = queue.drain(..=index).collect();
        if queue.is_empty() {
            self.by_session.remove(&session);
        }
        RemovedEntries(removed)
    }
}

/// Entries that have left their queue and must be recorded.
#[must_use]
struct RemovedEntries(Vec<Entry>);

impl RemovedEntries {
    fn record_unmatched(self) {
        for entry in self.0 {
            if let Entry::Write(request, outcome) = entry {
                for line in lines_for_unmatched_request(&request) {
                    line.emit(outcome);
                }
            }
        }
    }
}

/// Returns true if the leader can have created `record` from `request`.
fn could_have_produced_txn(request: &Request, record: &TxnRecord) -> bool {
    if request.cxid != record.header.cxid {
        return false;
    }
    let path = match &record.txn {
        Txn::Error(_) => return true,
        Txn::Create(txn) => &txn.path,
        Txn::CreateTtl(txn) => &txn.path,
        Txn::CreateContainer(txn) => &txn.path,
        Txn::Delete(txn) => &txn.path,
        Txn::SetData(txn) => &txn.path,
        Txn::SetAcl(txn) => &txn.path,
        Txn::Multi(_) => return request.op == OpCode::Multi,
        Txn::Check(_) | Txn::CreateSession(_) | Txn::CloseSession(_) => return false,
    };
    let operation = OpCode::from_code(record.header.kind).and_then(operation_name);
    let change = Change::decode(request.op, &mut Reader::new(&request.payload));
    let requested = change.ok().flatten().and_then(|change| change.path);
    // The path of a sequential znode extends the requested one.
    operation == operation_name(request.op) && path.starts_with(&requested.unwrap_or_default())
}
