//! Applies committed transactions to the tree and delivers the results to clients. Counterpart:
//! `FinalRequestProcessor`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::MutexGuard;
use zkd_proto::error::ErrorCode;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ConnId, ServerId, SessionId, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{Txn, TxnRecord, TxnRecordRef, TxnRef};
use zkd_proto::time::Instant;

use super::events::{EventBlock, may_receive_event};
use super::fan_out::EventFanOut;
use super::{ConnectionRegistry, ZkServer};
use crate::auth::ParsedAcl;
use crate::pipeline::connection::state::{ConnectionPhase, ConnectionState, SessionScope};
use crate::pipeline::stats::BatchStats;
use crate::pipeline::{CloseReason, ServerCnxn, audit, session_move};
use crate::tree::{DataTree, EventKind, TriggerSink, TxnResult, digest};

/// State of one call of [`ZkServer::apply`].
pub(super) struct CommitBatch<'a> {
    server: &'a ZkServer,
    pub(super) registry: MutexGuard<'a, ConnectionRegistry>,
    /// Connections to wake after the locks are released.
    to_wake: Vec<Arc<ServerCnxn>>,
    /// Reusable buffer for the watchers of one event.
    watchers: Vec<ConnId>,
    pub(super) events: EventBlock<'a>,
    /// Whether the current transaction can have many events, which are collected in `fan_out`.
    collects_events: bool,
    fan_out: Option<Box<EventFanOut>>,
    stats: BatchStats<'a>,
    now: Instant,
}

impl TriggerSink for CommitBatch<'_> {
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
    fn trigger(&mut self, kind: EventKind, path: &str, acl: &Arc<ParsedAcl>, zxid: Zxid) {
        self.watchers.clear();
        let mut watches = self.server.watches.lock();
        watches.trigger(kind, path, &mut self.watchers);
        drop(watches);

        let metrics = &self.server.metrics;
        metrics.record_watch_event(kind, self.watchers.len());
        if planted::is(Planted::LostWatch) && zxid.counter().is_multiple_of(4) {
            return;
        }
        if self.watchers.is_empty() {
            return;
        }

        let (events, event_len) = if self.collects_events {
            let connections = &self.registry.by_id;
            let fan_out = self.fan_out.get_or_insert_default();
            let auth = &self.server.options.auth;
            let events = fan_out.select_readers(&self.watchers, acl, connections, auth);
            (events, fan_out.push_event(kind, path, zxid))
        } else {
            let event_len = self.events.encode(kind, path, zxid);
            (self.send_current_event(acl), event_len)
        };

        if events > 0 {
            let event_bytes = events * event_len as u64;
            metrics.watch_bytes.add(event_bytes);
            let sampler = &metrics.activity.sampler;
            sampler.offer_events(path, events, event_bytes, self.now);
        }
    }
}

/// What a transaction means for the connection of its session.
enum SessionEffect {
    /// The transaction is the result of an ordinary write.
    Write,
    /// The session is new, is no longer local, or has a new timeout.
    Open,
    /// The session has moved to this server or to another one.
    Move {
        is_here: bool,
    },
    /// The session starts to close, and its ephemerals do not fit into one transaction.
    BeginClose,
    Close,
}

impl SessionEffect {
    #[inline]
    fn of(record: &TxnRecordRef<'_>, this_server: ServerId) -> Self {
        match &record.txn {
            TxnRef::CreateSession(txn) if txn.timeout_ms == 0 => Self::BeginClose,
            TxnRef::CreateSession(_) => Self::Open,
            TxnRef::CloseSession { .. } => Self::Close,
            _ => session_move::is_move_to(record, this_server)
                .map_or(Self::Write, |is_here| Self::Move { is_here }),
        }
    }
}

fn schedule_wake(
    state: &mut ConnectionState,
    cnxn: &Arc<ServerCnxn>,
    to_wake: &mut Vec<Arc<ServerCnxn>>,
) {
    if state.mark_woken() {
        to_wake.push(Arc::clone(cnxn));
    }
}

impl<'a> CommitBatch<'a> {
    pub(super) fn new(server: &'a ZkServer, now: Instant) -> Self {
        Self {
            server,
            registry: server.registry.lock(),
            to_wake: Vec::new(),
            watchers: Vec::new(),
            events: EventBlock::new(server.budget()),
            collects_events: false,
            fan_out: None,
            stats: BatchStats::new(&server.metrics),
            now,
        }
    }

    /// Releases the registry. Returns the connections to wake and the batch's statistics.
    pub(super) fn finish(self) -> (Vec<Arc<ServerCnxn>>, BatchStats<'a>) {
        (self.to_wake, self.stats)
    }

    /// Sends the event that was just encoded to its watchers, and returns how many get it.
    fn send_current_event(&mut self, acl: &ParsedAcl) -> u64 {
        let mut events = 0;
        for conn in &self.watchers {
            let Some(cnxn) = self.registry.by_id.get(conn) else {
                continue;
            };
            let mut state = cnxn.state_mut();
            state.on_watch_fired();
            let auth = &self.server.options.auth;
            if state.is_output_finished() || !may_receive_event(auth, acl, &state.session.ids) {
                continue;
            }

            self.events
                .append_to(&mut state.output, self.watchers.len());
            state.counters.sent += 1;
            events += 1;
            state.activity.counts_mut(self.now).events += 1;
            self.stats.sent += 1;
            schedule_wake(&mut state, cnxn, &mut self.to_wake);
        }
        events
    }

    /// Works like [`Self::change_tree`], but locks each watcher once instead of for each event.
    fn change_tree_with_many_events(
        &mut self,
        tree: &mut DataTree,
        record: &TxnRecordRef<'_>,
    ) -> TxnResult {
        self.collects_events = true;
        let applied = self.change_tree(tree, record);
        self.collects_events = false;

        if let Some(fan_out) = self.fan_out.take() {
            fan_out.send(&mut self.events, |cnxn, state, events| {
                state.counters.sent += events;
                state.activity.counts_mut(self.now).events += events;
                self.stats.sent += events;
                schedule_wake(state, cnxn, &mut self.to_wake);
            });
        }
        applied
    }

    /// Compares the tree's digest with the expected digest in `record`, if it has one.
    ///
    /// A mismatch is counted and, once per epoch, logged. If the digest binds this server
    /// ([`ZkServer::zkd_epoch`]), it also marks the tree as diverged. Mismatches are ignored until
    /// the server leads or follows, because a tree from a fuzzy snapshot may still be catching up.
    fn compare_digest(&self, tree: &DataTree, record: &TxnRecordRef<'_>) {
        let Some(expected) = record.digest.filter(|d| d.version == digest::VERSION) else {
            return;
        };
        let server = self.server;
        let epoch = record.header.zxid.epoch();
        let found = tree.digest();
        if found == expected.tree_digest {
            // Other threads read the neighboring fields, so avoid a write for each transaction.
            if server.digest_match_epoch.load(Ordering::Relaxed) != epoch.0 {
                server.digest_match_epoch.store(epoch.0, Ordering::Relaxed);
            }
            return;
        }
        if !server.is_tree_committed() || planted::is(Planted::DigestSkipped) {
            return;
        }

        let metrics = server.metrics();
        if server
            .digest_mismatch_epoch
            .swap(epoch.0, Ordering::Relaxed)
            != epoch.0
        {
            let consequence = if server.has_apache_data() {
                "this server's znodes differ from the leader's digest; they may come from Apache \
                 ZooKeeper, so it keeps them until a quorum matches the digest of a zkd leader"
            } else if matches!(
                server.state(),
                ServerState::Leading | ServerState::Standalone
            ) {
                server.set_zkd_epoch(epoch);
                "the leader's data tree differs from the digest it proposed; the next election \
                 will prefer a server with an intact tree"
            } else {
                "this server's znodes differ from the leader's digest; it will copy the leader's \
                 data tree unless the leader is Apache ZooKeeper"
            };
            log::error!(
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
    fn planted_bug_corrupts_txn(&self, record: &TxnRecordRef<'_>) -> bool {
        planted::is(Planted::DigestSkipped)
            && self.server.options.server_id.0 % 3 == 2
            && record.header.zxid.counter().is_multiple_of(16)
    }

    /// Encodes all ready responses of a connection before its session's next transaction or `sync`
    /// request completes. Otherwise a queued read would show a write that the client sent after it.
    fn encode_ready_responses(&mut self, tree: &DataTree, cnxn: &Arc<ServerCnxn>) {
        let mut state = cnxn.state_mut();
        if !state.has_ready_response_before_submitted() {
            return;
        }
        let read_ctx = self.server.read_context(tree, cnxn.id());
        state.respond_before_write(&read_ctx, self.now, &mut self.stats);
        schedule_wake(&mut state, cnxn, &mut self.to_wake);
    }

    /// Records deletions that no client requested: ephemeral, container and TTL znodes.
    fn audit_deletions(&self, tree: &DataTree, record: &TxnRecord) {
        let Some(user) = &self.server.options.auth.audit else {
            return;
        };
        if !self.server.is_tree_committed() {
            return;
        }
        audit::log_reaped_znode(user, record);
        if let Txn::CloseSession(close) = &record.txn {
            let session = record.header.client_id;
            let paths = close.paths.clone();
            let paths = paths.unwrap_or_else(|| tree.ephemerals(session).collect());
            audit::log_ephemeral_deletions(user, session, &paths);
        }
    }

    /// Responds to the requests that precede the one that `record` completes, so that this request
    /// is at the front of its queue.
    fn respond_to_earlier_requests(&mut self, tree: &DataTree, record: &TxnRecordRef<'_>) {
        let Some(cnxn) = self
            .registry
            .by_session
            .get(&record.header.client_id)
            .cloned()
        else {
            return;
        };
        self.encode_ready_responses(tree, &cnxn);
        while cnxn.state().has_pending_sync_before_write(&record.header) {
            self.on_sync_done(tree, cnxn.id());
            self.encode_ready_responses(tree, &cnxn);
        }
    }

    /// Applies one transaction to the tree, and records it in the metrics.
    #[inline]
    fn change_tree(&mut self, tree: &mut DataTree, record: &TxnRecordRef<'_>) -> TxnResult {
        let applied = if self.planted_bug_corrupts_txn(record) {
            let mut stamped = record.clone();
            stamped.header.time += 1;
            tree.apply_ref(&stamped, self)
        } else {
            tree.apply_ref(record, self)
        };
        self.compare_digest(tree, record);
        if applied.err == ErrorCode::Ok {
            self.server.metrics.namespaces.record_txn(&record.txn);
        }
        applied
    }

    /// Applies one transaction, queues its watch events, and responds if its session is connected
    /// to this server. `record` borrows from `encoded`.
    pub(super) fn apply_txn(
        &mut self,
        tree: &mut DataTree,
        record: &TxnRecordRef<'_>,
        encoded: &Bytes,
    ) {
        let session = record.header.client_id;
        if self.server.outstanding_tracker.has_ready_responses() || self.registry.in_failover {
            self.respond_to_earlier_requests(tree, record);
        }

        let audited = self.server.options.auth.audit.is_some().then(|| TxnRecord {
            header: record.header,
            txn: record
                .txn
                .clone()
                .into_owned(|part| encoded.slice_ref(part)),
            digest: record.digest,
        });
        if let Some(record) = &audited {
            self.audit_deletions(tree, record);
        }
        let applied = match &record.txn {
            TxnRef::Multi(_) => self.change_tree_with_many_events(tree, record),
            TxnRef::CloseSession { .. } => {
                self.registry.renegotiated_timeouts.remove(&session);
                self.change_tree_with_many_events(tree, record)
            }
            _ => self.change_tree(tree, record),
        };
        if let (Some(audit), Some(record)) = (&self.server.unaudited_writes, &audited) {
            audit.on_txn(record, &applied);
        }

        let Some(cnxn) = self.registry.by_session.get(&session).cloned() else {
            return;
        };
        let mut state = cnxn.state_mut();
        let is_open = |state: &ConnectionState| {
            matches!(
                state.phase,
                ConnectionPhase::Serving | ConnectionPhase::VerifyingKerberosToken(_)
            )
        };

        let read_ctx = self.server.read_context(tree, cnxn.id());
        if state.release_reads_if_due(&read_ctx, self.now, &mut self.stats) {
            schedule_wake(&mut state, &cnxn, &mut self.to_wake);
        }

        let mut should_wake = true;
        match SessionEffect::of(record, self.server.options.server_id) {
            SessionEffect::Write => {
                should_wake =
                    state.on_txn_applied(&read_ctx, record, &applied, self.now, &mut self.stats);
            }
            SessionEffect::Open => {
                drop(state);
                return self.on_session_created(&cnxn);
            }
            SessionEffect::Move { is_here } => {
                state.on_move(is_here);
                if self.server.options.modes.observer_master_port != 0 {
                    state.watch_for_dropped_writes();
                }
            }
            // Report the session as expired now. The leader's response to the reconnect may be
            // older than this transaction and still report it as alive.
            SessionEffect::BeginClose | SessionEffect::Close
                if matches!(state.phase, ConnectionPhase::Handshaking { .. }) =>
            {
                drop(state);
                return self.finish_handshake(&cnxn, false);
            }
            // A client must not use a session that has lost some of its ephemerals.
            SessionEffect::BeginClose if is_open(&state) => {
                state.close_with(CloseReason::Ended(session));
            }
            // A client that requested the close is already `Closing` and still gets its response.
            SessionEffect::BeginClose => return,
            SessionEffect::Close => {
                state.on_txn_applied(&read_ctx, record, &applied, self.now, &mut self.stats);
                if is_open(&state) {
                    state.close_reason = Some(CloseReason::Ended(session));
                }
                state.shut_down();
                self.registry.by_session.remove(&session);
            }
        }

        if should_wake {
            schedule_wake(&mut state, &cnxn, &mut self.to_wake);
        }
    }

    pub(super) fn on_sync_done(&mut self, tree: &DataTree, conn: ConnId) {
        if let Some(audit) = &self.server.unaudited_writes {
            audit.on_sync_done(conn);
        }
        let Some(cnxn) = self.registry.by_id.get(&conn).cloned() else {
            return;
        };
        self.encode_ready_responses(tree, &cnxn);
        let read_ctx = self.server.read_context(tree, conn);
        let mut state = cnxn.state_mut();
        let progressed = state.on_sync_done(&read_ctx, self.now, &mut self.stats);
        if progressed {
            schedule_wake(&mut state, &cnxn, &mut self.to_wake);
        }
    }

    /// Lets a resumed session read once the transaction `after` is applied.
    pub(super) fn on_readable(&mut self, tree: &DataTree, session: SessionId, after: Zxid) {
        let Some(cnxn) = self.registry.by_session.get(&session) else {
            return;
        };

        let read_ctx = self.server.read_context(tree, cnxn.id());
        let mut state = cnxn.state_mut();
        state.allow_reads_after(after);
        if state.release_reads_if_due(&read_ctx, self.now, &mut self.stats) {
            schedule_wake(&mut state, cnxn, &mut self.to_wake);
        }
    }

    pub(super) fn on_revalidated(&mut self, session: SessionId, valid: bool) {
        let waiting = self.registry.revalidating.iter();
        let Some(at) = waiting.into_iter().position(|(id, ..)| *id == session) else {
            return;
        };
        let (_, conn, timeout_ms) = self
            .registry
            .revalidating
            .remove(at)
            .expect("the index was just found");
        if valid && self.server.has_unlogged_timeouts() {
            self.registry
                .renegotiated_timeouts
                .insert(session, timeout_ms);
        }

        let Some(cnxn) = self.registry.by_id.get(&conn).cloned() else {
            return;
        };
        if !matches!(
            cnxn.state().phase,
            ConnectionPhase::Handshaking { reattach: true, .. }
        ) {
            return;
        }
        if valid {
            self.server.metrics.connection_revalidate_count.increment();
        }
        self.finish_handshake(&cnxn, valid);
    }

    /// Handles a createSession transaction: a new session, an upgraded local one, or a new timeout.
    fn on_session_created(&mut self, cnxn: &Arc<ServerCnxn>) {
        let mut state = cnxn.state_mut();
        let was_local = std::mem::replace(&mut state.session.scope, SessionScope::Global)
            != SessionScope::Global;
        let is_new = matches!(
            state.phase,
            ConnectionPhase::Handshaking {
                reattach: false,
                ..
            }
        );
        drop(state);
        if was_local {
            cnxn.touch().set_local(false);
            self.server.touches.touch(cnxn.touch(), self.now);
        } else if is_new {
            self.stats.metrics.operations.record(OpCode::CreateSession);
            self.finish_handshake(cnxn, true);
        }
    }

    /// Sends the connect response, which reports whether the session `exists`.
    fn finish_handshake(&mut self, cnxn: &Arc<ServerCnxn>, exists: bool) {
        let mut state = cnxn.state_mut();
        let ConnectionPhase::Handshaking { has_read_only, .. } = state.phase else {
            return;
        };

        let leases = &self.server.leases;
        if exists && leases.has_ended(cnxn.touch(), self.now) {
            // The leader's response is older than the lease, so the session may have expired since.
            state.close_with(CloseReason::LeaseEnded);
        } else {
            let session = if exists {
                state.session.id
            } else {
                SessionId::NONE
            };
            state.send_connect_response(session, has_read_only, self.now);
            self.stats.sent += 1;
            if exists && leases.is_enforced() {
                self.server.touches.touch(cnxn.touch(), self.now);
            }
        }

        schedule_wake(&mut state, cnxn, &mut self.to_wake);
        drop(state);
        if !exists {
            self.registry.unbind_session(cnxn);
        }
    }
}
