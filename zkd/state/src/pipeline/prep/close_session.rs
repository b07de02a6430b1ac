//! Closes a session with one closeSession transaction, or with several transactions if one would be
//! too long.
//!
//! As in Apache ZooKeeper, one transaction deletes all ephemerals of a session atomically. Only if
//! it would exceed [`super::PrepOptions::txn_max`], so that no Apache server could read it either,
//! does the leader delete them in several multis. It serves other requests between the multis and
//! closes the session with the last part.
//!
//! Invariant: a client that reconnects never finds its session alive with ephemerals missing.
//! Otherwise it could believe that it still holds a lock that another client has acquired.
//!
//! Before the first part, a createSession transaction sets the session's timeout to
//! [`CLOSING_MARKER_TIMEOUT`], which no client can negotiate. The next leader finds that timeout in
//! the tree ([`Prep::init_session_tracker`]), rejects the session's requests and finishes closing
//! it. An Apache leader expires such a session within a tick. Counterpart: `pRequest2Txn`, case
//! `closeSession`.

use std::collections::BTreeMap;

use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{
    CloseSessionTxn, CreateSessionTxn, DeleteTxn, MultiTxn, Txn, TxnHeader,
};
use zkd_proto::time::Instant;

use super::{Prep, RequestContext, TXN_FIXED_BYTES_MAX, multi};
use crate::pipeline::Request;
use crate::session::SessionTracker;
use crate::tree::DataTree;

/// Session timeout, in ms, that marks a session whose ephemerals are being deleted in several
/// transactions.
const CLOSING_MARKER_TIMEOUT: i32 = 0;

/// Maximum number of deletes in one part, which bounds how long other requests wait for it.
const DELETES_PER_TXN_MAX: usize = 1024;
/// Bytes before each path in a closeSession txn: its length.
const CLOSE_BYTES_PER_PATH: usize = 4;
/// Bytes before each path in a multi: the operation's type and length, and the path's length.
const MULTI_BYTES_PER_PATH: usize = 12;

/// Sessions that are being closed in several transactions.
#[derive(Debug, Default)]
pub(super) struct PendingCloses {
    /// Close requests, keyed by the zxid that must be applied before their next part is prepared.
    waiting: BTreeMap<Zxid, Request>,
    /// Close requests that are ready for their next part.
    due: Vec<Request>,
}

/// Next transaction for a closeSession request, with its header fields.
pub(super) struct CloseStep {
    pub(super) client_id: SessionId,
    pub(super) cxid: Xid,
    pub(super) kind: OpCode,
    pub(super) txn: Txn,
}

/// Ephemerals that one transaction deletes.
struct DeleteBatch {
    paths: Vec<String>,
    /// Whether these are all of the session's remaining ephemerals.
    is_last: bool,
}

impl Prep {
    /// Initializes the session tracker from the tree when the server becomes leader or starts
    /// standalone.
    ///
    /// Every session gets its full timeout, so that the time without a leader does not expire it.
    /// Sessions that were partly closed are queued to finish closing.
    pub fn init_session_tracker(
        &mut self,
        tree: &DataTree,
        sessions: &mut SessionTracker,
        now: Instant,
    ) {
        self.clear_outstanding_changes();
        for (&session, &timeout_ms) in tree.sessions() {
            sessions.track(session, timeout_ms, now);
            if timeout_ms == CLOSING_MARKER_TIMEOUT {
                sessions.set_closing(session);
                self.closings
                    .due
                    .push(Request::expire_session_request(session));
            }
        }
    }

    /// Takes the close requests whose next part must be prepared. Call it only when the tree
    /// contains every transaction passed to [`Self::on_applied`].
    #[must_use]
    pub fn take_unfinished(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.closings.due)
    }

    /// Returns true if a close request is ready for its next part once `applied` has been applied.
    /// The caller must then continue on its own, because no other input may arrive to trigger it.
    #[must_use]
    pub fn has_unfinished(&self, applied: &[TxnHeader]) -> bool {
        let PendingCloses { waiting, due } = &self.closings;
        let is_done = |txn: &TxnHeader| waiting.contains_key(&txn.zxid);
        !due.is_empty() || (!waiting.is_empty() && applied.iter().any(is_done))
    }

    pub(super) fn on_close_part_applied(&mut self, zxid: Zxid) {
        if let Some(request) = self.closings.waiting.remove(&zxid) {
            self.closings.due.push(request);
        }
    }

    /// Returns the next transaction that closes the request's session.
    ///
    /// It covers the ephemerals in the tree and in outstanding changes. The session is marked as
    /// closing first, so it can create no more, and a close in several parts terminates.
    pub(super) fn next_close_step(&mut self, context: &mut RequestContext<'_>) -> CloseStep {
        let session = context.request.session;
        context.sessions.set_closing(session);
        let mut part = self.next_batch(context, session);

        if !part.is_last {
            let request = context.request.clone();
            self.closings.waiting.insert(context.zxid, request);
            if !is_closing_in_parts(context, session) {
                return CloseStep {
                    client_id: session,
                    cxid: Xid(0),
                    kind: OpCode::CreateSession,
                    txn: Txn::CreateSession(CreateSessionTxn {
                        timeout_ms: CLOSING_MARKER_TIMEOUT,
                    }),
                };
            }
        }

        part.paths.sort_unstable();
        if planted::is(Planted::EphemeralOutlives) {
            part.paths.pop();
        }
        for path in &part.paths {
            self.record_delete(context, path);
        }

        if part.is_last {
            let lists_paths = self.options.close_session_txn_enabled;
            return CloseStep {
                client_id: session,
                cxid: context.request.cxid,
                kind: OpCode::CloseSession,
                txn: Txn::CloseSession(CloseSessionTxn {
                    paths: lists_paths.then_some(part.paths),
                }),
            };
        }

        let delete =
            |path| multi::encode_multi_op(OpCode::Delete, &Txn::Delete(DeleteTxn { path }));
        CloseStep {
            // Use no session, like the reaper. The session's connection must not match this
            // transaction to one of its requests.
            client_id: SessionId::NONE,
            cxid: Xid(0),
            kind: OpCode::Multi,
            txn: Txn::Multi(MultiTxn {
                ops: part.paths.into_iter().map(delete).collect(),
            }),
        }
    }

    /// Returns the ephemerals that the next txn deletes: all of them if they fit into one.
    fn next_batch(&self, context: &RequestContext<'_>, session: SessionId) -> DeleteBatch {
        let options = &self.options;
        let (count_max, path_overhead) = if is_closing_in_parts(context, session) {
            (
                options.close_at_once.min(DELETES_PER_TXN_MAX),
                MULTI_BYTES_PER_PATH,
            )
        } else {
            (options.close_at_once, CLOSE_BYTES_PER_PATH)
        };
        let mut capacity =
            if options.close_session_txn_enabled || is_closing_in_parts(context, session) {
                options.txn_max.saturating_sub(TXN_FIXED_BYTES_MAX)
            } else {
                // The closeSession txn lists no paths, so it cannot become too long.
                usize::MAX
            };

        let mut paths = Vec::new();
        for path in self.outstanding.ephemerals(context.tree, session) {
            let length = path_overhead + path.len();
            // The first path always fits, because its create txn did.
            if !paths.is_empty() && (paths.len() >= count_max || length > capacity) {
                return DeleteBatch {
                    paths,
                    is_last: false,
                };
            }
            paths.push(path);
            capacity = capacity.saturating_sub(length);
        }

        DeleteBatch {
            paths,
            is_last: true,
        }
    }
}

/// Returns whether the session is already being closed in several txns.
fn is_closing_in_parts(context: &RequestContext<'_>, session: SessionId) -> bool {
    context.tree.sessions().get(&session) == Some(&CLOSING_MARKER_TIMEOUT)
}
