//! Closing a session: one closeSession txn, or several txns if one would be too long.
//!
//! As in Apache, one txn deletes all ephemerals of a session atomically. Only if that txn would
//! exceed [`super::PrepOptions::txn_max`], which no Apache server could read either, does the
//! leader delete them in several multis. It serves other requests between the multis and closes the
//! session with the last part.
//!
//! Invariant: a client that reconnects never finds its session alive with ephemerals missing.
//! Before the first part, a createSession txn sets the session's timeout to [`ENDING`], which no
//! client can negotiate. The next leader finds that timeout in the tree ([`Prep::begin`]), rejects
//! the session's requests and finishes closing it. An Apache leader expires such a session within a
//! tick. Counterpart: `pRequest2Txn`, case `closeSession`.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{SessionId, Xid, Zxid};
use crate::pipeline::Request;
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::txn::{CloseSessionTxn, CreateSessionTxn, DeleteTxn, MultiTxn, Txn, TxnHeader};
use crate::session::SessionTracker;
use crate::time::Instant;
use crate::tree::DataTree;

use super::{Context, Prep, TXN_FRAME, multi};

/// The timeout of a session whose ephemerals are being deleted, ms.
const ENDING: i32 = 0;

/// Maximum number of deletes in one part, which bounds how long other requests wait for it.
const PART_PATHS_MAX: usize = 1024;
/// Bytes before each path in a closeSession txn: its length.
const CLOSE_OVERHEAD: usize = 4;
/// Bytes before each path in a multi: the operation's type and length, and the path's length.
const MULTI_OVERHEAD: usize = 12;

/// Sessions that end in several txns.
#[derive(Debug, Default)]
pub(super) struct Closings {
    /// The requests to close them, each with the txn that it has to wait for.
    waiting: BTreeMap<Zxid, Request>,
    /// Those whose txn has been applied.
    due: Vec<Request>,
}

/// What a request to close a session becomes.
pub(super) struct Closing {
    pub(super) client_id: SessionId,
    pub(super) cxid: Xid,
    pub(super) kind: OpCode,
    pub(super) txn: Txn,
}

/// The paths that one txn deletes.
struct Part {
    paths: BTreeSet<String>,
    /// Whether these are all.
    last: bool,
}

impl Prep {
    /// The server begins to lead, or to serve alone, with the sessions that are in the tree: each has its whole
    /// timeout before it. Those that were being closed are closed on.
    pub fn begin(&mut self, tree: &DataTree, sessions: &mut SessionTracker, now: Instant) {
        self.reset();
        for (&session, &timeout_ms) in tree.sessions() {
            sessions.track(session, timeout_ms, now);
            if timeout_ms == ENDING {
                sessions.set_closing(session);
                self.closings.due.push(Request::expire(session));
            }
        }
    }

    /// Requests that take several txns and are to be prepared once more, when the tree has every txn that
    /// [`Self::applied`] was told of.
    #[must_use]
    pub fn take_unfinished(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.closings.due)
    }

    /// Whether there is something to go on with as soon as these txns are applied: nothing else may come that would
    /// lead to it.
    #[must_use]
    pub fn is_unfinished(&self, applied: &[TxnHeader]) -> bool {
        let Closings { waiting, due } = &self.closings;
        let is_done = |txn: &TxnHeader| waiting.contains_key(&txn.zxid);
        !due.is_empty() || (!waiting.is_empty() && applied.iter().any(is_done))
    }

    pub(super) fn closing_applied(&mut self, zxid: Zxid) {
        if let Some(request) = self.closings.waiting.remove(&zxid) {
            self.closings.due.push(request);
        }
    }

    /// The set of ephemerals that go is fixed here: those in the tree and those on their way. As they cannot become
    /// more (nothing of the session is accepted from now on), the parts come to an end.
    pub(super) fn close_session(&mut self, context: &mut Context<'_>) -> Closing {
        let session = context.request.session;
        context.sessions.set_closing(session);
        let mut part = self.part(context, session);
        if planted::is(Planted::EphemeralOutlives) {
            part.paths.pop_last();
        }
        if !part.last {
            let request = context.request.clone();
            self.closings.waiting.insert(context.zxid, request);
            if !is_ending(context, session) {
                return Closing {
                    client_id: session,
                    cxid: Xid(0),
                    kind: OpCode::CreateSession,
                    txn: Txn::CreateSession(CreateSessionTxn { timeout_ms: ENDING }),
                };
            }
        }
        for path in &part.paths {
            self.note_delete(context, path);
        }
        if part.last {
            let named = self.options.close_session_txn_enabled;
            return Closing {
                client_id: session,
                cxid: context.request.cxid,
                kind: OpCode::CloseSession,
                txn: Txn::CloseSession(CloseSessionTxn {
                    paths: named.then(|| part.paths.into_iter().collect()),
                }),
            };
        }
        let delete = |path| multi::sub_txn(OpCode::Delete, &Txn::Delete(DeleteTxn { path }));
        Closing {
            // Nobody's, as what the reaper deletes: the session's connection waits for another txn.
            client_id: SessionId::NONE,
            cxid: Xid(0),
            kind: OpCode::Multi,
            txn: Txn::Multi(MultiTxn {
                ops: part.paths.into_iter().map(delete).collect(),
            }),
        }
    }

    /// Returns the ephemerals that the next txn deletes: all of them if they fit into one.
    fn part(&self, context: &Context<'_>, session: SessionId) -> Part {
        let options = &self.options;
        let (count_max, path_overhead) = if is_ending(context, session) {
            (options.close_at_once.min(PART_PATHS_MAX), MULTI_OVERHEAD)
        } else {
            (options.close_at_once, CLOSE_OVERHEAD)
        };
        let mut room = if options.close_session_txn_enabled || is_ending(context, session) {
            options.txn_max.saturating_sub(TXN_FRAME)
        } else {
            // The closeSession txn lists no paths, so it cannot become too long.
            usize::MAX
        };
        let mut paths = BTreeSet::new();
        for path in self.outstanding.ephemerals(context.tree, session) {
            let length = path_overhead + path.len();
            // The first path always fits, because its create txn did.
            if !paths.is_empty() && (paths.len() >= count_max || length > room) {
                return Part { paths, last: false };
            }
            if paths.insert(path) {
                room = room.saturating_sub(length);
            }
        }
        Part { paths, last: true }
    }
}

/// Returns whether the session is already being closed in several txns.
fn is_ending(context: &Context<'_>, session: SessionId) -> bool {
    context.tree.sessions().get(&session) == Some(&ENDING)
}
