//! The FOLLOWING and OBSERVING roles: Zab's learner, and the forwarding of client requests to the
//! leader.
//!
//! Writes and `sync` requests are forwarded; reads never reach this module. A write is matched to
//! its transaction by session and cxid, and a `sync` to its response by order. Apache counterparts:
//! `Learner`, `Follower`, `Observer`, `LearnerZooKeeperServer`, `LearnerSessionTracker`.

mod heartbeat;
mod keeper;
mod observer_master;
mod pending_requests;
mod reconfig;

use std::collections::{BTreeMap, VecDeque};

use zkd_proto::event::ServerState;
use zkd_proto::ids::{LinkId, ServerId, SessionId, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::time::Instant;
use zkd_state::pipeline::{Delivery, EncodedTxn, TxnDecodeError};
use zkd_state::quorum::View;
use zkd_state::tree::DataTree;

use self::pending_requests::{PendingRenewal, Requester};
use super::looking::NextRole;
use super::startup_load::StartupLoad;
use super::{
    DriverCommand, Envelope, HistoryDefect, Input, PeerCore, RecoveredState, Role, dispatch,
};
use crate::election::LeaderSilence;
use crate::storage::RecoveredData;
use crate::zab::learner::{Learner, LearnerConfig, LearnerInput, LearnerKind};
use crate::zab::observer_master::ObserverMaster;
use crate::zab::{BatchId, History, LearnerReady, Proposal, Write, ZabPhase};

/// State of a follower or observer.
pub(super) struct LearnerRole {
    pub(super) state: ServerState,
    pub(super) leader: ServerId,
    pub(super) zab: Learner,
    pub(super) link: LinkId,
    connected: bool,
    serving: bool,
    /// Senders of the `sync` requests in flight, oldest first. Responses have no id and are matched
    /// by order.
    syncs: VecDeque<Requester>,
    /// Senders of the REVALIDATE requests in flight, oldest first; `None` is a client of this
    /// server.
    revalidations: VecDeque<Option<Requester>>,
    features: LeaderFeatures,
    /// True if the leader was silent for `syncLimit`, so that this server is probably partitioned.
    /// It then disconnects its clients, as Apache ZooKeeper does.
    has_timed_out: bool,
    /// The LEASE packets in flight, oldest first. All are on the same connection.
    renewals: VecDeque<PendingRenewal>,
    heartbeat: Option<heartbeat::HeartbeatLink>,
    /// When the leader's last input arrived before UPTODATE, and the silence since then.
    silence_while_joining: (Instant, LeaderSilence),
    /// The follower that this observer is connected to instead of the leader.
    pub(super) observer_master_id: Option<ServerId>,
    observers: ObserverMaster,
    /// While this server is an observer master: the observer through which each session last
    /// reconnected, or `None` for this server itself.
    reconnected_via: BTreeMap<SessionId, Option<Requester>>,
    /// Set while the tree in memory differs from the disk, during a TRUNC or SNAP.
    disk_mismatch: Option<DiskMismatch>,
    /// Why the connection to the leader is ending. Packets received earlier are processed first,
    /// because the last one may designate the next leader.
    close_reason: Option<String>,
    /// The leader of the new configuration, if a reconfiguration ends this role.
    designated: Option<ServerId>,
}

/// The leader's responses to this server's probes. Apache ZooKeeper has none of these features.
#[derive(Default)]
struct LeaderFeatures {
    /// Whether the leader grants session leases; `None` until it has responded.
    grants_leases: Option<bool>,
    /// True if the leader also records session moves, so connections may be held when it fails.
    records_session_moves: bool,
    /// True if the leader accepts DETACHED packets.
    accepts_detached: bool,
    /// True if clients may send ClickHouse Keeper's writes, but the leader has not confirmed that it
    /// supports them.
    may_lack_keeper_writes: bool,
}

/// Why the tree in memory is not what a restart would load.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskMismatch {
    /// The transaction log is being truncated. The reload that completes this has the given batch
    /// id.
    Truncating(BatchId),
    /// This batch is truncating only the transaction log. It ends with a reload if that fails.
    TruncatingLog(BatchId),
    /// The leader's snapshot is only in memory. Holds the id of the batch that writes it, once that
    /// is known.
    SnapshotUnwritten(Option<BatchId>),
}

impl LearnerRole {
    pub(super) fn new(
        core: &mut PeerCore,
        history: History,
        state: ServerState,
        leader: ServerId,
    ) -> Self {
        core.protect_writes_from(leader);
        let requires_snap = core.requires_snap_from(leader, history.last_zxid);

        let flags = core.coverage_rule(&history).flags();
        let config = &core.config;
        let kind = match state {
            ServerState::Observing => LearnerKind::Observer,
            _ => LearnerKind::Participant,
        };
        let zab_config = LearnerConfig {
            my_id: config.my_id.expect("a learner is a member of an ensemble"),
            kind,
            tick_time_ms: config.tick_time_ms,
            init_limit: config.init_limit,
            // The driver limits the TCP connection. TLS and SASL get twice as long.
            connect_ms: 3 * core.attempt_limit_ms() + config.connect_delay_max_ms(kind),
            sync_limit: config.sync_limit,
            config_version: config.view.version(),
        };

        let mut zab = Learner::new(zab_config, history, core.next_batch, core.now.instant);
        if let Some(tail) = core.tail.take() {
            zab.resume(tail);
        }
        zab.flags = flags;
        zab.protected_zxid = core.protected_zxid();
        zab.diff_bytes_left = core.limits.held_diff_max;
        let tree_bytes = core.server.tree().read().approximate_data_size();
        zab.snap_bytes = tree_bytes.unsigned_abs();
        zab.prefers_snap_to_reload = core.startup_load.costs_more_than_snap(
            zab.snap_bytes,
            core.limits.link_window as u64,
            config.tick_time_ms * u64::from(config.init_limit),
        );
        let mut observers = ObserverMaster::default();
        observers.limits = core.limits;
        if let Some(epoch) = core.epoch_requiring_snap {
            zab.force_snap_in_epoch(epoch);
        }
        if core.defect == HistoryDefect::Content && !planted::is(Planted::DivergedVotes)
            || requires_snap
        {
            zab.accept_only_snap();
        }

        core.health.attempt_began_at = core.now.instant;
        let link = core.allocate_link_id();
        let master = core.next_master(state, leader);
        core.out.control.push(match master {
            Some(master) => DriverCommand::ConnectMaster(link, master),
            None => DriverCommand::ConnectLeader(link, leader),
        });

        Self {
            state,
            leader,
            zab,
            link,
            connected: false,
            serving: false,
            syncs: VecDeque::new(),
            revalidations: VecDeque::new(),
            features: LeaderFeatures::default(),
            has_timed_out: false,
            renewals: VecDeque::new(),
            heartbeat: None,
            silence_while_joining: (core.now.instant, LeaderSilence::default()),
            observer_master_id: master,
            observers,
            reconnected_via: BTreeMap::new(),
            disk_mismatch: None,
            close_reason: None,
            designated: None,
        }
    }

    pub(super) fn zab_phase(&self) -> ZabPhase {
        match (self.serving, self.connected) {
            (true, _) => ZabPhase::Broadcast,
            (false, true) => ZabPhase::Synchronization,
            (false, false) => ZabPhase::Discovery,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let heartbeat = self.heartbeat.as_ref().and_then(|link| link.due_at);
        self.zab.poll_timeout().into_iter().chain(heartbeat).min()
    }

    /// Records that the leader has sent something, which counts only until UPTODATE.
    fn end_silence_while_joining(&mut self, now: Instant) {
        if !self.serving {
            self.silence_while_joining = (now, LeaderSilence::default());
        }
    }

    /// Handles a packet on the connection to the leader.
    pub(super) fn on_packet(&mut self, core: &mut PeerCore, packet: QuorumPacket) {
        self.end_silence_while_joining(core.now.instant);
        if !core.conflicts.admit_packet(&packet) {
            return self.zab.reject_unrelated_leader();
        }
        if core.conflicts.requires_snap_instead_of(&packet) {
            let reason = "the leader may have no data; asking for its snapshot";
            return self.zab.leave_for_snapshot(reason.to_owned());
        }
        self.zab
            .step(core.now.instant, LearnerInput::Packet(packet));
    }

    pub(super) fn step(&mut self, core: &mut PeerCore, input: Input) {
        let now = core.now.instant;
        if matches!(input, Input::LeaderSending(link) | Input::LeaderSnapshot(link, ..) if link == self.link)
        {
            self.end_silence_while_joining(now);
        }

        match input {
            Input::LeaderConnected(link) if link == self.link => {
                self.connected = true;
                self.zab.step(now, LearnerInput::Connected);
            }
            Input::LeaderPacket(link, packet) if link == self.link => self.on_packet(core, packet),
            Input::SnapshotNeedsMemory(link) if link == self.link => self.discard_tree(core),
            Input::LeaderSending(link) if link == self.link => {
                self.zab.step(now, LearnerInput::Receiving);
            }
            Input::LeaderSnapshot(link, ..)
                if link == self.link && !self.zab.expects_snapshot() =>
            {
                let reason = "unexpected SNAP from the leader".to_owned();
                self.zab.step(now, LearnerInput::Closed(reason));
            }
            Input::LeaderSnapshot(link, _, tree)
                if link == self.link && !core.conflicts.admit_tree(&tree) =>
            {
                self.zab.reject_unrelated_leader();
            }
            Input::LeaderSnapshot(link, zxid, mut tree) if link == self.link => {
                // From here on, memory differs from what a restart would load.
                self.disk_mismatch = Some(DiskMismatch::SnapshotUnwritten(None));
                if !planted::is(Planted::KeptThroughSnap) {
                    core.abort_failover("a SNAP does not show which requests were committed");
                }
                core.server.data_status().set_committed(None);
                tree.set_last_processed_zxid(zxid);
                core.server.replace_tree(*tree);
                self.zab.step(now, LearnerInput::SnapshotLoaded(zxid));
            }
            Input::LeaderClosed(link, reason) if link == self.link && self.serving => {
                self.close_reason = Some(reason);
            }
            Input::LeaderClosed(link, reason) if link == self.link => {
                self.zab.step(now, LearnerInput::Closed(reason));
            }
            Input::Wrote(batch_id) => {
                if self.disk_mismatch == Some(DiskMismatch::SnapshotUnwritten(Some(batch_id)))
                    || self.disk_mismatch == Some(DiskMismatch::TruncatingLog(batch_id))
                {
                    self.disk_mismatch = None;
                }
                self.zab.step(now, LearnerInput::Wrote(batch_id));
            }
            Input::Request(request) if self.serving => {
                core.schedule_lease_if_new(&request);
                self.on_request(request);
            }
            Input::Revalidate {
                session,
                timeout_ms,
            } if self.serving => {
                core.schedule_lease(timeout_ms);
                self.revalidate(core, None, session, timeout_ms);
            }
            input => self.on_other_link_input(core, input),
        }
    }

    /// Abandons an elected leader that, according to the election, has died or changed its vote.
    /// This applies only before LEADERINFO: an open connection does not prove that the server
    /// leads, and the learner would otherwise wait for `initLimit`.
    pub(super) fn abandon_if_elected_leader_gone(&mut self, now: Instant) {
        let waits = self.connected && planted::is(Planted::WaitsAtLooking);
        if self.zab.awaits_leader_info() && !waits {
            let reason = "the elected leader is gone".to_owned();
            self.zab.step(now, LearnerInput::Closed(reason));
        }
    }

    /// Frees the tree that an incoming SNAP will replace, as Apache does before every SNAP.
    fn discard_tree(&mut self, core: &mut PeerCore) {
        if self.zab.try_allow_tree_discard() {
            log::info!("freeing the data tree to make room for the leader's snapshot");
            core.abort_failover("a SNAP does not show which requests were committed");
            core.server.replace_tree(DataTree::new());
        }
    }

    pub(super) fn on_timeout(&mut self, core: &mut PeerCore) {
        let now = core.now.instant;
        self.on_heartbeat_timeout(core);
        if self.zab.poll_timeout().is_some_and(|at| at <= now) {
            self.zab.step(now, LearnerInput::Timeout);
            self.has_timed_out = true;
        }
    }

    /// Installs the database that remains after a TRUNC.
    pub(super) fn on_reloaded(
        &mut self,
        core: &mut PeerCore,
        batch_id: BatchId,
        recovered: RecoveredData,
    ) {
        if self.disk_mismatch == Some(DiskMismatch::TruncatingLog(batch_id)) {
            core.abort_failover("this server had to reload its database");
        } else if self.disk_mismatch != Some(DiskMismatch::Truncating(batch_id)) {
            return;
        }
        self.disk_mismatch = None;
        let last_zxid = recovered.last_zxid;
        let (tree, _) = RecoveredState::split(recovered);
        core.server.replace_tree(tree);
        let input = LearnerInput::Truncated {
            batch_id,
            last_zxid,
        };
        self.zab.step(core.now.instant, input);
    }

    /// Processes Zab's output. Returns the next role, and whether it differs from this one.
    pub(super) fn collect_output(mut self: Box<Self>, core: &mut PeerCore) -> (Role, bool) {
        self.zab.set_holds_clients(core.failover.is_some());
        let mut ready = self.zab.ready();
        let events = std::mem::take(&mut ready.events);
        core.log_zab_output(&ready.notes, &ready.warnings, events);
        if let Some((code, reason)) = ready.fatal {
            core.out.exit = Some((code, reason));
            return (Role::Learner(self), false);
        }
        if let Some(reason) = ready.failed {
            return (self.leave_leader(core, &reason), true);
        }
        match self.process_ready(core, ready) {
            Ok(()) => self.check_role_end(core),
            Err(error) => {
                core.out.exit = Some(dispatch::exit_for(&error));
                (Role::Learner(self), false)
            }
        }
    }

    /// Ends the role if the connection has closed or the data tree has diverged.
    ///
    /// A diverged server reconnects and requests a SNAP, but only once per epoch. If the digests
    /// differ again after a fresh copy, they are not comparable with this leader's, and further
    /// copies would loop forever.
    fn check_role_end(mut self: Box<Self>, core: &mut PeerCore) -> (Role, bool) {
        if let Some(reason) = self.close_reason.take() {
            self.zab
                .step(core.now.instant, LearnerInput::Closed(reason));
        }
        if self.zab.is_over() {
            return self.collect_output(core);
        }
        let epoch = self.zab.epoch();
        if !self.serving || !core.server.is_diverged() {
            return (Role::Learner(self), false);
        }
        if core.digest_repair_epoch == Some(epoch) {
            core.server.disregard_digests();
            return (Role::Learner(self), false);
        }
        let reason =
            "digest mismatch: this server's znodes differ from the leader's; requesting a snapshot";
        self.zab.leave_for_snapshot(reason.to_owned());
        let role = self.leave_leader(core, reason);
        core.digest_repair_epoch = Some(epoch);
        (role, true)
    }

    /// Turns Zab's output into actions for the driver. Fails if a committed transaction has no
    /// header.
    fn process_ready(
        &mut self,
        core: &mut PeerCore,
        ready: LearnerReady,
    ) -> Result<(), TxnDecodeError> {
        self.apply_reconfigs(core, &ready);
        if let Some(batch_id) = ready.batch_id {
            self.track_disk_mismatch_batch(core, &ready.write, batch_id);
        }
        if let Some(heartbeat) = &mut self.heartbeat
            && !ready.committed.is_empty()
        {
            heartbeat.silence.shorten_to(0);
        }

        let link = self.link;
        let address = |outgoing| Envelope::Leader(link, outgoing);
        let batch = ready
            .batch_id
            .map(|id| (id, ready.write, ready.send_after_write));
        core.send_and_write(ready.send, batch, address);

        // Interleave `sync` completions with commits, so that a session's `sync` gets its response
        // before the session's next write.
        core.out.deliver.reserve(ready.committed.len());
        let mut synced_after = ready.synced_after.into_iter().peekable();
        let mut committed = ready.committed.into_iter();
        for index in 0..=committed.len() {
            while synced_after.next_if(|before| *before <= index).is_some() {
                self.on_sync_response(core);
            }
            if let Some(proposal) = committed.next() {
                self.commit(core, proposal, ready.designated)?;
            }
        }

        for (session, valid) in ready.revalidated {
            self.on_revalidated(core, session, valid);
        }
        for (session, after) in ready.readable {
            self.on_readable(core, session, after);
        }
        for rejected in &ready.lease_responses {
            // Otherwise the request was repeated on the heartbeat link, whose response counts.
            if self.working_heartbeat_link().is_none() {
                self.on_lease_response(core, rejected);
            }
        }

        if ready.ping {
            self.observers.expire_and_ping_observers(&self.zab);
            let mut touched = std::mem::take(&mut self.observers.touched);
            // With leases, this server's own touches travel in LEASE packets.
            if self.features.grants_leases == Some(false) {
                let touches = core.server.touches();
                touches.drain(|session, timeout_ms, _| touched.push((session, timeout_ms)));
            }
            self.zab.send_ping_reply(&touched);
        }

        if ready.up_to_date {
            self.start_serving(core);
            self.probe_leader_features(core);
        }

        // A leader could not tell the transactions of an observer master from another leader's.
        if self.serving && self.observer_master_id.is_none() {
            core.record_committed(self.zab.last_committed());
        }

        if ready.ping || ready.up_to_date {
            core.send_and_write(self.zab.ready().send, None, address);
        }
        self.flush_observers(core);
        Ok(())
    }

    /// Records which batch will make the disk match memory again after a TRUNC or SNAP.
    fn track_disk_mismatch_batch(&mut self, core: &PeerCore, write: &[Write], batch_id: BatchId) {
        for entry in write {
            // A leader that does not check may remove committed transactions.
            if let Write::Truncate(to) | Write::TruncateLog(to) = entry {
                let status = core.server.data_status();
                status.set_committed(status.committed().filter(|zxid| zxid <= to));
            }
            match entry {
                Write::Truncate(_) => self.disk_mismatch = Some(DiskMismatch::Truncating(batch_id)),
                Write::TruncateLog(_) => {
                    self.disk_mismatch = Some(DiskMismatch::TruncatingLog(batch_id))
                }
                Write::Snapshot(_) if self.disk_mismatch.is_some() => {
                    self.disk_mismatch = Some(DiskMismatch::SnapshotUnwritten(Some(batch_id)));
                }
                _ => {}
            }
        }
    }

    /// Delivers a committed transaction to the tree, and forwards it to this server's observers.
    fn commit(
        &mut self,
        core: &mut PeerCore,
        proposal: Proposal,
        designated: Option<ServerId>,
    ) -> Result<(), TxnDecodeError> {
        let zxid = proposal.zxid;
        let txn = EncodedTxn::new(zxid, proposal.txn)?;
        core.report_if_first_commit(zxid);
        let kind = txn.header.kind;
        let designated = designated.filter(|_| kind == OpCode::Reconfig.code());
        self.observers.inform(zxid, &txn.bytes, designated);
        if kind == OpCode::CloseSession.code() {
            self.reconnected_via.remove(&txn.header.client_id);
        }
        core.out.deliver.push(Delivery::Txn(txn));
        Ok(())
    }

    /// Starts serving after UPTODATE. Only a SNAP clears a known history defect, because a DIFF or
    /// TRUNC builds on the defective data.
    fn start_serving(&mut self, core: &mut PeerCore) {
        let epoch = self.zab.epoch();

        core.epoch_requiring_snap = None;
        core.master_failures = 0;
        core.previous_sources = [Some(self.leader), self.observer_master_id];
        if self.zab.received_snapshot() {
            core.defect = HistoryDefect::None;
        }
        let text = self.committed_newleader_text();
        let view = text.and_then(|text| View::parse(&text).ok());
        core.record_service_under(&view.unwrap_or_else(|| core.config.view.clone()));
        self.serving = true;
        core.start_serving(self.state, epoch, Zxid::new(epoch, 0));
    }

    /// Leaves the leader and returns the next role.
    ///
    /// If memory and disk differ, the database is reloaded first, so that this server never votes
    /// with a history that a restart would lose.
    fn leave_leader(self: Box<Self>, core: &mut PeerCore, reason: &str) -> Role {
        let state = self.state;
        let leader = self.leader;
        let zab = self.zab;
        let disk_mismatch = self.disk_mismatch;

        let links = [self.link]
            .into_iter()
            .chain(self.heartbeat.map(|heartbeat| heartbeat.link));
        core.out
            .control
            .extend(links.map(DriverCommand::CloseLeader));
        core.close_learners(self.observers.links());

        // The leader's snapshot and epoch are durable or queued, and replace the diverged tree. If
        // the server stayed marked as diverged, its newer epoch could leave it without any
        // acceptable candidate.
        let is_copied =
            zab.received_snapshot() && disk_mismatch != Some(DiskMismatch::SnapshotUnwritten(None));
        if is_copied && core.defect == HistoryDefect::Content {
            core.defect = HistoryDefect::None;
        }
        if core.server.is_diverged() && core.digest_repair_epoch != Some(zab.epoch()) {
            core.defect = core.defect.max(HistoryDefect::Content);
        }

        let can_hold = self.features.records_session_moves && !self.has_timed_out;
        let resumable_epoch = can_hold.then(|| zab.epoch());
        core.leave_role(state, self.serving, resumable_epoch, reason);

        let must_reload = zab.must_reload();
        core.epoch_requiring_snap = zab.epoch_requiring_snap();
        if core.epoch_requiring_snap.is_some() {
            // If that SNAP fails too, the next TRUNC uses the files.
            core.startup_load = StartupLoad::default();
        }
        if !self.connected && core.record_failed_attempt() {
            let now = core.now.instant;
            core.election
                .iter_mut()
                .for_each(|election| election.avoid_leader(now));
        }

        let next_role = if let Some(leader) = self.designated {
            NextRole::Designated(leader)
        } else if zab.should_reconnect() {
            NextRole::Reconnect(state, leader)
        } else {
            NextRole::Election(reason.to_owned())
        };

        let offered_epoch = zab.offered_epoch();
        let applied = zab.last_applied();
        let (mut history, uncommitted, next_batch) = zab.into_history();
        core.next_batch = next_batch;
        if self.connected {
            core.on_leader_connection_ended(leader, offered_epoch, &mut history);
        }

        match disk_mismatch {
            // Go on only if the disk matches memory. Transactions applied after a TRUNC or SNAP
            // are not durable until NEWLEADER is acknowledged.
            None if !must_reload => {
                core.keep_tail(applied, uncommitted);
                core.start_next_role(history, next_role)
            }
            Some(DiskMismatch::Truncating(batch_id)) => Role::Reloading(batch_id, next_role),
            None | Some(DiskMismatch::SnapshotUnwritten(_) | DiskMismatch::TruncatingLog(_)) => {
                let batch_id = core.allocate_batch_id();
                core.out.control.push(DriverCommand::Reload(batch_id));
                Role::Reloading(batch_id, next_role)
            }
        }
    }
}
