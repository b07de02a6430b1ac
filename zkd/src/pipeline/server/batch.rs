//! Applies committed transactions to the tree and delivers the results to clients. Counterpart:
//! `FinalRequestProcessor`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::{Registry, Tally, ZkServer};
use crate::event::ServerState;
use crate::ids::{ConnId, SessionId, Zxid};
use crate::pipeline::connection::{Fault, ServerCnxn};
use crate::pipeline::lane::{Lane, Phase, Scope};
use crate::pipeline::read::Reads;
use crate::pipeline::reply;
use crate::pipeline::{audit, moves};
use crate::planted::{self, Planted};
use crate::record::data::{Acl, perms};
use crate::record::opcode::OpCode;
use crate::record::txn::{Txn, TxnRecord};
use crate::time::Instant;
use crate::tree::{DataTree, EventKind, TriggerSink, digest};

/// State of one call of [`ZkServer::apply`].
pub(super) struct Batch<'a> {
    server: &'a ZkServer,
    pub(super) registry: MutexGuard<'a, Registry>,
    /// Connections to wake after the locks are released.
    woken: Vec<Arc<ServerCnxn>>,
    /// Reusable buffer for the watchers of one event.
    watchers: Vec<ConnId>,
    tally: Tally<'a>,
    now: Instant,
}

impl TriggerSink for Batch<'_> {
    fn see_ttl_node(&mut self, is_created: bool) {
        let metrics = &self.server.metrics;
        let count = if is_created {
            &metrics.ttl_node_created_count
        } else {
            &metrics.ttl_node_deleted_count
        };
        count.increment();
    }

    /// Queues an event for each watcher that may read the znode. A one-shot watch is used up even
    /// if the ACL suppresses its event.
    fn trigger(&mut self, kind: EventKind, path: &str, acl: &[Acl], zxid: Zxid) {
        self.watchers.clear();
        let mut watches = self.server.watches.lock();
        watches.trigger(kind, path, &mut self.watchers);
        drop(watches);
        let metrics = &self.server.metrics;
        metrics.see_watch_event(kind, self.watchers.len());
        if planted::is(Planted::LostWatch) && zxid.counter().is_multiple_of(4) {
            return;
        }
        for conn in &self.watchers {
            let Some(cnxn) = self.registry.by_id.get(conn) else {
                continue;
            };
            let mut lane = cnxn.lane().lock();
            lane.on_watch_fired();
            let auth = &self.server.options.auth;
            let may_read =
                auth.permits(acl, perms::READ, &lane.ids) || planted::is(Planted::EventWithoutRead);
            if lane.is_done() || !may_read {
                continue;
            }
            lane.event(|out| {
                let before = out.len();
                reply::event(out, kind, path, zxid);
                metrics.watch_bytes.add((out.len() - before) as u64);
            });
            lane.count(&self.server.load);
            self.tally.sent += 1;
            cnxn.touch().record_output(self.now);
            note_wake(&mut lane, cnxn, &mut self.woken);
        }
    }
}

/// Returns true if `record` starts closing a session whose ephemerals do not fit into one
/// transaction.
fn begins_end(record: &TxnRecord) -> bool {
    matches!(&record.txn, Txn::CreateSession(txn) if txn.timeout_ms == 0)
}

fn note_wake(lane: &mut Lane, cnxn: &Arc<ServerCnxn>, woken: &mut Vec<Arc<ServerCnxn>>) {
    if lane.needs_wake() {
        woken.push(Arc::clone(cnxn));
    }
}

impl<'a> Batch<'a> {
    pub(super) fn new(server: &'a ZkServer, now: Instant) -> Self {
        Self {
            server,
            registry: server.registry.lock(),
            woken: Vec::new(),
            watchers: Vec::new(),
            tally: Tally::new(&server.metrics),
            now,
        }
    }

    /// Releases the registry. Returns the connections to wake and the batch's statistics.
    pub(super) fn finish(self) -> (Vec<Arc<ServerCnxn>>, Tally<'a>) {
        (self.woken, self.tally)
    }

    /// Compares the tree's digest with the expected digest in `record`, if it has one.
    ///
    /// A mismatch is logged as an error and marks the tree as diverged. As in Apache ZooKeeper, it
    /// does not stop the server: the difference predates this transaction. Mismatches are ignored
    /// until the server leads or follows, because a tree from a fuzzy snapshot may still be
    /// catching up.
    fn compare_digest(&self, tree: &DataTree, record: &TxnRecord) {
        let Some(expected) = record.digest.filter(|d| d.version == digest::VERSION) else {
            return;
        };
        let found = tree.digest();
        if found == expected.tree_digest
            || !self.server.is_settled()
            || planted::is(Planted::DigestSkipped)
        {
            return;
        }
        self.server.diverged.store(true, Ordering::Relaxed);
        let metrics = self.server.metrics();
        if metrics.digest_mismatches_count.count() == 0 {
            let consequence = if self.server.state() == ServerState::Leading {
                "the leader's data tree differs from the digest it proposed; the next election \
                 will prefer a server with an intact tree"
            } else {
                "this server's znodes differ from the leader's; it will copy the leader's data \
                 tree"
            };
            tracing::error!(
                zxid = %record.header.zxid,
                found = format_args!("{found:x}"),
                expected = format_args!("{:x}", expected.tree_digest),
                "First digest mismatch on txn: {consequence} (later ones are only counted in \
                 zk_digest_mismatches_count)"
            );
        }
        metrics.digest_mismatches_count.increment();
    }

    /// Returns true if the planted bug [`Planted::DigestSkipped`] corrupts this transaction.
    fn misapplies(&self, record: &TxnRecord) -> bool {
        planted::is(Planted::DigestSkipped)
            && self.server.options.server_id.0 % 3 == 2
            && record.header.zxid.counter().is_multiple_of(16)
    }

    /// Encodes all ready responses of a connection before its session's next transaction or `sync`
    /// request completes. Otherwise a queued read would show a write that the client sent after it.
    ///
    /// If the responses need more than 1/8 of the client memory limit, the connection is aborted:
    /// its client keeps sending requests without reading.
    fn settle(&mut self, tree: &DataTree, cnxn: &Arc<ServerCnxn>) {
        let mut lane = cnxn.lane().lock();
        if !lane.owes() {
            return;
        }
        let reads = self.reads(tree, cnxn.id());
        let max = self.server.load.kept_max();
        while lane.owes() && lane.out.len() < max / 8 {
            lane.run(&reads, max / 8, self.now, &mut self.tally);
        }
        if lane.owes() {
            let kept = lane.load().kept;
            lane.give_up(Fault::Memory(kept, max));
        }
        lane.count(&self.server.load);
        note_wake(&mut lane, cnxn, &mut self.woken);
    }

    fn reads<'t>(&self, tree: &'t DataTree, conn: ConnId) -> Reads<'t>
    where
        'a: 't,
    {
        Reads {
            tree,
            watches: &self.server.watches,
            auth: &self.server.options.auth,
            conn,
        }
    }

    /// Records deletions that no client requested: ephemeral, container and TTL znodes.
    fn audit_end(&self, tree: &DataTree, record: &TxnRecord) {
        let Some(user) = &self.server.options.auth.audit else {
            return;
        };
        if !self.server.is_settled() {
            return;
        }
        audit::znode_reaped(user, record);
        if let Txn::CloseSession(close) = &record.txn {
            let session = record.header.client_id;
            let paths = close.paths.clone();
            let paths = paths.unwrap_or_else(|| tree.ephemerals(session).collect());
            audit::session_ended(user, session, &paths);
        }
    }

    /// Responds to the requests that precede the one that `record` completes, so that this request
    /// is at the front of its queue.
    fn clear_way(&mut self, tree: &DataTree, record: &TxnRecord) {
        let Some(cnxn) = self
            .registry
            .by_session
            .get(&record.header.client_id)
            .cloned()
        else {
            return;
        };
        self.settle(tree, &cnxn);
        while cnxn.lane().lock().has_sync_before(&record.header) {
            self.sync_done(tree, cnxn.id());
            self.settle(tree, &cnxn);
        }
    }

    /// Applies one transaction, queues its watch events, and responds if its session is connected
    /// to this server.
    pub(super) fn txn(&mut self, tree: &mut DataTree, record: &TxnRecord) {
        let session = record.header.client_id;
        if self.server.load.has_owing() || self.registry.has_gap {
            self.clear_way(tree, record);
        }
        self.audit_end(tree, record);
        let applied = if self.misapplies(record) {
            let mut stamped = record.clone();
            stamped.header.time += 1;
            tree.apply(&stamped, self)
        } else {
            tree.apply(record, self)
        };
        self.compare_digest(tree, record);
        if let Some(audit) = &self.server.audit {
            audit.on_txn(record, &applied);
        }
        let header = &record.header;
        let Some(cnxn) = self.registry.by_session.get(&session).cloned() else {
            return;
        };
        let mut lane = cnxn.lane().lock();
        if let Some(is_here) = moves::is_to(record, self.server.options.server_id) {
            lane.on_move(is_here);
            lane.count(&self.server.load);
            return note_wake(&mut lane, &cnxn, &mut self.woken);
        }
        let closes = header.kind == OpCode::CloseSession.code();
        if (closes || begins_end(record)) && matches!(lane.phase, Phase::Waiting { .. }) {
            // Report the session as expired now. The leader's response to the reconnect may be
            // older than this transaction and still report it as alive.
            drop(lane);
            return self.finish_handshake(&cnxn, false);
        }
        if begins_end(record) {
            // A client must not use a session that has lost some of its ephemerals. A client that
            // requested the close is already `Closing` and still gets its response.
            if matches!(lane.phase, Phase::Serving | Phase::Proving(_)) {
                lane.break_off(Fault::Ended(session));
                lane.count(&self.server.load);
                note_wake(&mut lane, &cnxn, &mut self.woken);
            }
            return;
        }
        if header.kind == OpCode::CreateSession.code() {
            drop(lane);
            return self.session_created(&cnxn);
        }
        let reads = self.reads(tree, cnxn.id());
        let answered = lane.txn_applied(&reads, record, &applied, self.now, &mut self.tally);
        if closes {
            if matches!(lane.phase, Phase::Serving | Phase::Proving(_)) {
                lane.fault = Some(Fault::Ended(session));
            }
            lane.shut();
        }
        lane.count(&self.server.load);
        if !answered && !closes {
            return;
        }
        cnxn.touch().record_output(self.now);
        note_wake(&mut lane, &cnxn, &mut self.woken);
        let over = lane.phase == Phase::Over;
        drop(lane);
        if over && closes {
            self.registry.by_session.remove(&session);
        }
    }

    pub(super) fn sync_done(&mut self, tree: &DataTree, conn: ConnId) {
        if let Some(audit) = &self.server.audit {
            audit.on_sync_done(conn);
        }
        let Some(cnxn) = self.registry.by_id.get(&conn).cloned() else {
            return;
        };
        self.settle(tree, &cnxn);
        let reads = self.reads(tree, conn);
        let mut lane = cnxn.lane().lock();
        let answered = lane.sync_done(&reads, self.now, &mut self.tally);
        lane.count(&self.server.load);
        if answered {
            cnxn.touch().record_output(self.now);
            note_wake(&mut lane, &cnxn, &mut self.woken);
        }
    }

    pub(super) fn revalidated(&mut self, session: SessionId, valid: bool) {
        let asked = self.registry.revalidating.iter();
        let Some(at) = asked.into_iter().position(|(of, _)| *of == session) else {
            return;
        };
        let (_, conn) = self
            .registry
            .revalidating
            .remove(at)
            .expect("the index was just found");
        let Some(cnxn) = self.registry.by_id.get(&conn).cloned() else {
            return;
        };
        if !matches!(
            cnxn.lane().lock().phase,
            Phase::Waiting { reattach: true, .. }
        ) {
            return;
        }
        if valid {
            self.server.metrics.connection_revalidate_count.increment();
        }
        self.finish_handshake(&cnxn, valid);
    }

    /// Handles a createSession transaction: a new session, an upgraded local one, or a new timeout.
    fn session_created(&mut self, cnxn: &Arc<ServerCnxn>) {
        let mut lane = cnxn.lane().lock();
        let was_local = std::mem::replace(&mut lane.scope, Scope::Global) != Scope::Global;
        let is_new = matches!(
            lane.phase,
            Phase::Waiting {
                reattach: false,
                ..
            }
        );
        drop(lane);
        if was_local {
            cnxn.touch().set_local(false);
            self.server.touches.touch(cnxn.touch(), self.now);
        } else if is_new {
            self.tally.metrics.operations.see(OpCode::CreateSession);
            self.finish_handshake(cnxn, true);
        }
    }

    /// Sends the connect response, which reports whether the session `exists`.
    fn finish_handshake(&mut self, cnxn: &Arc<ServerCnxn>, exists: bool) {
        let mut lane = cnxn.lane().lock();
        let Phase::Waiting { says_read_only, .. } = lane.phase else {
            return;
        };
        let leases = &self.server.leases;
        if exists && leases.has_ended(cnxn.touch(), self.now) {
            // The leader's response is older than the lease, so the session may have expired since.
            lane.break_off(Fault::LeaseEnded);
            lane.count(&self.server.load);
        } else {
            let session = if exists {
                lane.session
            } else {
                SessionId::NONE
            };
            lane.connected(session, says_read_only, self.now);
            self.tally.sent += 1;
            if exists && leases.is_enforced() {
                self.server.touches.touch(cnxn.touch(), self.now);
            }
        }
        note_wake(&mut lane, cnxn, &mut self.woken);
        drop(lane);
        if !exists {
            self.registry.forget_session(cnxn);
        }
    }
}
