//! The LEADING role: Zab's leader, request processing up to the proposal, and the sessions of the
//! whole ensemble.
//!
//! Requests from local clients and from learners take the same path. `Prep` turns each into a
//! transaction, or into an error transaction if it is rejected. Zab orders and replicates it, and
//! committed transactions are applied to the tree. Apache counterparts: `Leader`,
//! `LeaderZooKeeperServer`, `LeaderSessionTracker`, `ContainerManager`.

mod early_reads;
mod requests;
mod sessions;
mod transfer;

use std::collections::{BTreeMap, VecDeque};

use zkd_proto::event::ServerState;
use zkd_proto::ids::{LinkId, SessionId, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::record::quorum::packet::ACKEPOCH;
use zkd_proto::time::Instant;
use zkd_state::data_state::has_no_client_changes;
use zkd_state::metrics::Problem;
use zkd_state::pipeline::{Delivery, EncodedTxn};
use zkd_state::session::SessionTracker;

use self::early_reads::BlockedReads;
use self::requests::LeaderRequest;
use self::sessions::PendingResponses;
use self::transfer::Transfer;
use super::end_session::end_sessions_after_restore;
use super::looking::{EarlyLearners, NextRole};
use super::txn_source::TxnSource;
use super::{DriverCommand, Envelope, HistoryDefect, Input, PeerCore, Role};
use crate::storage::diff_bytes_max;
use crate::zab::leader::{Leader, LeaderConfig, LeaderInput};
use crate::zab::{History, Proposal, ReadTxns, StepDownReason, ZabPhase};

/// State of the LEADING role.
pub(super) struct Leading {
    pub(super) zab: Leader,
    source: TxnSource,
    /// Requests that arrived while nothing could be proposed, in arrival order.
    backlog: VecDeque<LeaderRequest>,
    responses: PendingResponses,
    /// The sessions whose latest reconnect is an uncommitted move from an open connection.
    blocked_reads: BTreeMap<SessionId, BlockedReads>,
    /// The latest transaction that changed a session's timeout.
    last_session_timeout_txn: Zxid,
    transfer: Option<Transfer>,
    /// True once the epoch is established and clients are served.
    serving: bool,
    /// True if the leadership has ended because its followers were silent for `syncLimit`.
    has_timed_out: bool,
}

impl Leading {
    /// Starts leading. `waiting` holds the learners that connected during the election, with their
    /// first packets.
    pub(super) fn new(core: &mut PeerCore, history: History, waiting: EarlyLearners) -> Self {
        core.drop_unlogged_view(&history);
        core.apply_tail();

        let coverage_rule = core.coverage_rule(&history);
        let config = &core.config;
        let zab_config = LeaderConfig {
            coverage_rule,
            my_id: config.my_id.expect("a leader is a member of an ensemble"),
            tick_time_ms: config.tick_time_ms,
            init_limit: config.init_limit,
            sync_limit: config.sync_limit,
            view: config.view.clone(),
            next_view: config
                .next_view
                .clone()
                .filter(|_| !planted::is(Planted::NextViewForgotten)),
            is_dynamic: config.prep.reconfig.is_some(),
            epoch_txns_max: config.epoch_txns_max,
            observer_syncs_max: [config.load.diff_syncs_max, config.load.snap_syncs_max],
        };

        let now = core.now.instant;
        let mut zab = Leader::new(zab_config, history, core.next_batch, now);
        let recovery_epoch = core.outage.recovery_epoch().unwrap_or_default();
        zab.propose_epoch_above(core.conflicts.epoch_to_exceed.max(recovery_epoch));
        zab.limits = core.limits;
        zab.grace = core.grace();
        core.health.schedule_check(now);
        (core.health.attempt_began_at, core.health.own_disk_delay_ms) = (now, 0);
        zab.admit_learners_up_to_version(core.static_list_peer_version());

        for (link, first_packet) in waiting {
            zab.step(now, LeaderInput::Connected(link));
            if let Some(packet) = first_packet {
                zab.step(now, LeaderInput::Packet(link, packet));
            }
        }
        zab.step(now, LeaderInput::Oracle(core.has_oracle_grant));

        Self {
            zab,
            source: TxnSource::new(core, core.grace().ms()),
            backlog: VecDeque::new(),
            responses: PendingResponses::default(),
            blocked_reads: BTreeMap::new(),
            last_session_timeout_txn: Zxid::ZERO,
            transfer: None,
            serving: false,
            has_timed_out: false,
        }
    }

    /// Returns the session tracker once the leader serves. Sessions do not expire before that.
    pub(super) fn sessions(&self) -> Option<&SessionTracker> {
        self.serving.then_some(&self.source.sessions)
    }

    pub(super) fn zab_phase(&self) -> ZabPhase {
        if self.serving {
            ZabPhase::Broadcast
        } else {
            ZabPhase::Discovery
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let source = self.serving.then(|| self.source.poll_timeout());
        let next = self.zab.poll_timeout().into_iter().chain(source).min();
        match &self.transfer {
            Some(transfer) => next.into_iter().chain([transfer.step_deadline]).min(),
            None => next,
        }
    }

    pub(super) fn step(&mut self, core: &mut PeerCore, input: Input) {
        let now = core.now.instant;
        match input {
            Input::LearnerConnected(link) => self.zab.step(now, LeaderInput::Connected(link)),
            Input::LearnerPacket(link, packet) => self.on_packet(core, link, packet),
            Input::LearnerClosed(link) => self.zab.step(now, LeaderInput::Closed(link)),
            Input::TxnsRead(link, txns) => {
                self.zab
                    .step(now, LeaderInput::TxnsRead(link, txns.map(into_proposals)));
            }
            Input::CommitLookedUp(link, is_missing) => {
                self.zab
                    .step(now, LeaderInput::CommitLookedUp(link, is_missing));
            }
            Input::Flushed(link) => self.zab.step(now, LeaderInput::Flushed(link)),
            Input::SnapshotSent(link) => self.zab.step(now, LeaderInput::SnapshotSent(link)),
            Input::PortsProbed(sid, error) => core.on_ports_probed(sid, error),
            Input::Oracle(is_granted) => self.zab.step(now, LeaderInput::Oracle(is_granted)),
            Input::Wrote(batch_id) => self.zab.step(now, LeaderInput::Wrote(batch_id)),
            Input::Request(request) if self.serving => {
                core.schedule_lease_if_new(&request);
                self.on_request(core, request);
            }
            Input::Revalidate {
                session,
                timeout_ms,
            } if self.serving => {
                core.schedule_lease(timeout_ms);
                self.process_or_queue(core, LeaderRequest::ResumeLocalSession(session, timeout_ms));
            }
            Input::HandOver if !self.zab.start_transfer(now) => {
                log::info!(
                    "leader transfer is not possible: no synchronized follower can lead; this \
                     server remains the leader"
                );
            }
            _ => {}
        }
    }

    /// Handles a learner's packet, including the request in it.
    pub(super) fn on_packet(&mut self, core: &mut PeerCore, link: LinkId, packet: QuorumPacket) {
        if packet.kind == ACKEPOCH {
            self.zab.snap_only_learners = core.servers_requiring_snap();
            self.zab.has_unused_tree = has_no_client_changes(&core.server.tree().read());
            self.zab.has_observer_masters = core.uses_observer_masters();
        }
        self.zab
            .step(core.now.instant, LeaderInput::Packet(link, packet));
        self.on_learner_messages(core);
    }

    pub(super) fn on_timeout(&mut self, core: &mut PeerCore) {
        let now = core.now.instant;
        if self.zab.poll_timeout().is_some_and(|at| at <= now) {
            self.zab.step(now, LeaderInput::Timeout);
            self.has_timed_out = self.zab.is_over() && self.zab.step_down_reason().is_none();
        }
        if self.serving {
            // Without a quorum, no touches arrive and no client can reconnect. A successor would give
            // every session a new timeout; this leader waits for the touches.
            let limit_ms = core.server.options().modes.leader_timeout_ms.into();
            if limit_ms > 0 && self.zab.quorum_silence_ms(now) >= limit_ms {
                self.source.expiry_resumes_at = now + core.config.tick_time_ms;
            }
            for request in self.source.take_due_requests(core, sessions::apply_touches) {
                self.on_request(core, request);
            }
            core.yield_if_replaced(&mut self.zab);
        }
    }

    /// Processes Zab's output until there is no more. Returns the next role, and whether it differs
    /// from this one.
    pub(super) fn collect_output(mut self: Box<Self>, core: &mut PeerCore) -> (Role, bool) {
        self.source.on_applied(core.now.instant);
        if !self.zab.is_established()
            && !self.zab.is_over()
            && let Some(reason) = core.check_attempt_to_lead(&self.zab)
        {
            self.zab.resign(reason);
        }

        // The outcome depends on the tree, which must have the whole history.
        if core.out.replay.is_empty() {
            core.resolve_conflicts(&mut self.zab);
        }

        if self.is_transferring() {
            self.advance_transfer(core);
        }

        loop {
            self.drain_backlog(core);
            self.send_responses(core);

            let ready = self.zab.ready();
            core.log_zab_output(&ready.notes, &ready.warnings, ready.events);
            core.close_learners(ready.close);
            if let Some(reason) = ready.failed {
                return (self.end_leadership(core, &reason), true);
            }

            for read in ready.read {
                core.read_txns(read, self.diff_bytes_max(core, read.link));
            }
            let lookups = ready.lookups.into_iter().map(DriverCommand::LookUpCommit);
            core.out.control.extend(lookups);
            let batch = ready
                .batch_id
                .map(|id| (id, ready.write, ready.send_after_write));
            core.send_and_write(ready.send, batch, |(link, out)| {
                Envelope::Learner(link, out)
            });

            // Interleave `sync` completions with commits, so that a session's `sync` gets its
            // response before the session's next write.
            core.out.deliver.reserve(ready.committed.len());
            let mut synced = ready.synced_after.into_iter().zip(ready.synced).peekable();
            let mut committed = ready.committed.into_iter();
            for index in 0..=committed.len() {
                while let Some((_, conn)) = synced.next_if(|(before, _)| *before <= index) {
                    core.out.deliver.push(Delivery::SyncDone(conn));
                }
                if let Some(proposal) = committed.next() {
                    self.commit(core, proposal);
                }
            }

            let can_propose = ready.established || ready.activated.is_some();
            if let Some(view) = ready.activated {
                core.activate(view);
            }
            if ready.established {
                self.start_serving(core);
            }
            if self.serving {
                core.record_committed(self.zab.last_applied());
            }
            if core.server.has_apache_data() && self.zab.has_quorum_matched_digest() {
                core.server.set_apache_data(false);
            }
            for (session, timeout_ms) in ready.touched {
                self.source
                    .sessions
                    .touch(session, timeout_ms, core.now.instant);
            }

            if !can_propose {
                return (Role::Leading(self), false);
            }
        }
    }

    /// Returns the size of the missing transactions above which a learner gets a SNAP instead.
    fn diff_bytes_max(&self, core: &PeerCore, link: LinkId) -> u64 {
        if self.zab.is_feeding(link) {
            return u64::MAX;
        }
        let size = core.server.tree().read().approximate_data_size();
        match diff_bytes_max(size.unsigned_abs(), core.config.load.diff_size_factor) {
            1.. if self.zab.allows_oversized_diff(link) => core.limits.held_diff_max as u64,
            max => max,
        }
    }

    /// Delivers a transaction that Zab has just committed.
    fn commit(&mut self, core: &mut PeerCore, proposal: Proposal) {
        let txn = EncodedTxn::new(proposal.zxid, proposal.txn);
        let txn = txn.expect("this leader has encoded the header of every proposal");
        core.report_if_first_commit(proposal.zxid);
        self.forget_committed_move(&txn.header);
        self.source.deliver(core, txn);
    }

    /// Starts serving after a quorum has acknowledged NEWLEADER.
    fn start_serving(&mut self, core: &mut PeerCore) {
        let epoch = self.zab.epoch();
        self.source.start(core);
        end_sessions_after_restore(core, &mut self.source.sessions, self.zab.last_applied());
        core.set_next_view(None);
        core.record_service_under(&core.config.view.clone());
        if std::mem::take(&mut core.defect) != HistoryDefect::None {
            log::warn!(
                "this server leads although its data tree failed the digest check, because no \
                 server of the ensemble has a better one; the other servers will copy it"
            );
        }
        core.server.clear_digest_mismatch();
        core.server.set_zkd_epoch(epoch);
        core.report_own(Problem::Unreachable, false);
        core.restart_leases();
        core.renew_leases_now();
        core.finish_failover(epoch, true);
        self.serving = true;
        core.start_serving(ServerState::Leading, epoch, self.zab.last_committed());
    }

    /// Ends the leadership because the database is being replaced. Uncommitted proposals belong to
    /// the old database and are dropped.
    pub(super) fn resign_for_restore(mut self: Box<Self>, core: &mut PeerCore, reason: &str) {
        self.zab.resign(reason);
        core.close_learners(self.zab.ready().close);
        core.leave_role(ServerState::Leading, self.serving, None, reason);
        let (_, _, next_batch) = self.zab.into_history();
        core.next_batch = next_batch;
    }

    /// Ends the leadership and returns the next role. The next leader commits or truncates the
    /// uncommitted proposals.
    fn end_leadership(self: Box<Self>, core: &mut PeerCore, reason: &str) -> Role {
        let zab = self.zab;
        let serving = self.serving;
        if core.server.is_diverged() {
            core.defect = core.defect.max(HistoryDefect::Content);
        }

        let planned = zab.step_down_reason();
        core.health.has_failed_to_lead = !serving && core.record_failed_attempt();
        // Without leases, nothing would disconnect a client before its session expires elsewhere.
        let can_hold = planned.is_some() || core.server.options().modes.session_leases;
        let resumable_epoch = (can_hold && !self.has_timed_out).then(|| zab.epoch());
        core.leave_role(ServerState::Leading, serving, resumable_epoch, reason);

        let applied = zab.last_applied();
        let (history, uncommitted, next_batch) = zab.into_history();
        core.next_batch = next_batch;
        core.keep_tail(applied, uncommitted);

        match (planned, &mut core.election) {
            (Some(StepDownReason::Deposed(Some(successor))), _)
                if core.config.next_view.is_none() =>
            {
                return core.start_next_role(history, NextRole::Designated(successor));
            }
            (Some(StepDownReason::HandOver(successor)), Some(election))
                if core.defect == HistoryDefect::None =>
            {
                election.yield_to(successor)
            }
            _ => {}
        }
        core.start_election(history, reason.to_owned())
    }
}

impl PeerCore {
    /// Requests a range of the transaction log for a learner, unless it exceeds `bytes_max`.
    pub(super) fn read_txns(&mut self, ReadTxns { link, after, until }: ReadTxns, bytes_max: u64) {
        self.out.control.push(DriverCommand::ReadTxns {
            link,
            after,
            until,
            bytes_max,
        });
    }
}

pub(super) fn into_proposals(txns: Vec<(Zxid, bytes::Bytes)>) -> Vec<Proposal> {
    let txns = txns.into_iter();
    txns.map(|(zxid, txn)| Proposal { zxid, txn }).collect()
}
