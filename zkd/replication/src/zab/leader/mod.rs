//! Zab's leader: runs discovery, learner synchronization and broadcast over the connections of all
//! learners.
//!
//! Invariants:
//! - `acceptedEpoch` is durable before LEADERINFO is sent. Otherwise a restarted leader could
//!   propose the same epoch twice.
//! - A learner is synchronized only after a quorum has accepted the epoch. Until then the leader's
//!   history may lack committed transactions, and a TRUNC or SNAP could destroy them.
//! - Serving starts only after a quorum, including this server, has durably acknowledged NEWLEADER.
//!   Otherwise clients could see transactions that the next leader discards.
//! - The zxid counter never overflows into the epoch bits, which would reuse the next leader's
//!   zxids.
//! - Choosing a learner's synchronization and subscribing it to proposals is one step, so the
//!   learner misses no transaction (ZOOKEEPER-962).
//!
//! `learner_handler` handles the packets of each connection. The leader never decodes a
//! transaction, and the caller tracks the sessions. `impl Leader` continues in `admission`,
//! `digest_quorum`, `heartbeat`, `heartbeat_link`, `leader_sync`, `missing_commit`, `quorum_check`,
//! `transition` and `witnesses`. Apache counterpart: `Leader`.

mod timers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use zkd_proto::event::PeerEvent;
use zkd_proto::ids::{ConnId, Epoch, LinkId, ServerId, SessionId, Zxid};
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::time::{Instant, TimerTable};
use zkd_state::quorum::{AckSet, Coverage, CoverageRule, QuorumVerifier, View};

use super::admission::Conflict;
use super::discovery::{Discovery, StateSummary};
use super::feed::{FlowLimits, TXN_OVERHEAD};
use super::heartbeat::PingId;
use super::learner::LearnerKind;
use super::learner_handler::{LearnerLink, LinkPhase};
use super::pending_writes::PendingWrites;
use super::proposals::Proposals;
use super::quorum_check::PendingSync;
use super::transition::StepDownReason;
use super::{
    BatchId, History, LeaderReady, LearnerMessage, LeaseGrace, Outgoing, Proposal, Revalidation,
    Write, wire,
};

/// Configuration of a [`Leader`].
#[derive(Clone, Debug)]
pub struct LeaderConfig {
    /// This server's id.
    pub my_id: ServerId,
    /// `tickTime` in ms: the unit of `init_limit` and `sync_limit`.
    pub tick_time_ms: u64,
    /// `initLimit`: the ticks that each phase before broadcast may take.
    pub init_limit: u32,
    /// `syncLimit`: the ticks for which a learner may be silent or leave a proposal unacknowledged.
    pub sync_limit: u32,
    /// The committed configuration, which defines the quorum and is sent in NEWLEADER. A learner
    /// with a newer one is rejected.
    pub view: View,
    /// The pending configuration, if a reconfiguration is in progress.
    pub next_view: Option<View>,
    /// True if `reconfigEnabled` is set. A configuration with version 0 then gets the epoch's first
    /// zxid as its version, so that a joining server can recognize its own list as older.
    pub is_dynamic: bool,
    /// Maximum number of transactions per epoch. Only tests set it below the range of the zxid
    /// counter.
    pub epoch_txns_max: u32,
    /// Numbers of concurrent synchronizations at which observers are rejected: first for DIFF and
    /// TRUNC, then for SNAP.
    pub observer_syncs_max: [usize; 2],
    /// Which quorums are sure to have every acknowledged write.
    pub coverage_rule: CoverageRule,
}

/// Input of [`Leader::step`].
#[derive(Clone, Debug)]
pub enum LeaderInput {
    /// A learner connected.
    Connected(LinkId),
    /// A packet arrived from a learner.
    Packet(LinkId, QuorumPacket),
    /// A connection closed. Ignored if the leader requested that through [`LeaderReady::close`].
    Closed(LinkId),
    /// The last byte of an [`Outgoing::Snapshot`] was written, so NEWLEADER can follow.
    SnapshotSent(LinkId),
    /// The socket has taken everything before the oldest [`Outgoing::Flush`].
    Flushed(LinkId),
    /// The result of an entry of [`LeaderReady::read`]: the start of the range, or `None` if the
    /// transactions are unavailable or a snapshot is cheaper.
    TxnsRead(LinkId, Option<Vec<Proposal>>),
    /// The result of an entry of [`LeaderReady::lookups`]: true if the transaction is missing.
    CommitLookedUp(LinkId, bool),
    /// This batch and all earlier ones are durable.
    Wrote(BatchId),
    /// The voters that, according to the election, follow or vote for another server.
    Elsewhere(BTreeSet<ServerId>),
    /// Whether the oracle allows this server to continue without the other voter of a two-server
    /// ensemble.
    Oracle(bool),
    /// The deadline of [`Leader::poll_timeout`] has passed.
    Timeout,
}

/// The origin of a `sync` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncRequestOrigin {
    /// A client connection of this server. Its responses are matched by order.
    Local(ConnId),
    /// A learner, on behalf of one of its clients. Its responses are matched by order.
    Learner(LinkId),
}

/// Status of a connected learner, for monitoring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnerStatus {
    /// The learner's connection.
    pub link: LinkId,
    /// The learner's id.
    pub sid: ServerId,
    /// Participant or observer.
    pub kind: LearnerKind,
    /// True if the learner has acknowledged NEWLEADER.
    pub synced: bool,
    /// True if the learner is a voter in the committed configuration.
    pub votes: bool,
    /// The last zxid that the learner reported, in its ACKEPOCH or a later ACK.
    pub last_zxid: Zxid,
}

/// The leader's progress through Zab (compare Apache's `ZabState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaderPhase {
    /// Waiting for a quorum of FOLLOWERINFO.
    AwaitingInfo,
    /// The epoch is fixed; waiting for a quorum of ACKEPOCH.
    AwaitingAckEpoch,
    /// Learners are being synchronized; waiting for a quorum of NEWLEADER ACKs.
    Synchronizing,
    /// The epoch is established, and the leader accepts proposals.
    Broadcast,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderTimer {
    /// The current phase has exceeded `initLimit`.
    InitLimit,
    /// Sends PINGs every half tick, and checks the quorum every full tick.
    PingHalfTick,
    /// Completes a planned step-down.
    StepDown,
}

/// Summary of a submitted write batch: the state that is durable once it completes.
#[derive(Debug)]
struct SubmittedBatch {
    id: BatchId,
    has_accepted_epoch: bool,
    has_current_epoch: bool,
    last_txn: Option<Zxid>,
    /// [`ProposalBytes::proposed`] when the batch was submitted.
    proposed_bytes: usize,
}

/// Running totals of the bytes that a leader has proposed.
#[derive(Debug, Default)]
struct ProposalBytes {
    proposed: usize,
    committed: usize,
    delivered: usize,
    durable: usize,
}

/// State machine of Zab's leader, for one epoch.
#[derive(Debug)]
pub struct Leader {
    pub(super) config: LeaderConfig,
    /// The quorum rule in effect. It is joint during a reconfiguration, and may include the
    /// oracle's permission.
    pub(super) rule: QuorumVerifier,
    /// True if the oracle currently allows this server to continue alone.
    pub(super) has_oracle_grant: bool,
    pub(super) writes: PendingWrites,
    pub(super) phase: LeaderPhase,
    pub(super) discovery: Discovery,
    pub(super) links: BTreeMap<LinkId, LearnerLink>,
    pub(super) proposals: Proposals,
    /// Pending `sync` requests, in arrival order.
    pub(super) syncs: VecDeque<PendingSync>,
    pub(super) newest_ping: PingId,
    /// The newest PING that was sent for a quorum check.
    pub(super) ping_for_checks: PingId,
    /// The voters that have acknowledged NEWLEADER, including this server.
    pub(super) new_leader_acks: AckSet,
    /// True once `acceptedEpoch` is durable, so that LEADERINFO may be sent immediately.
    pub(super) is_epoch_stored: bool,
    /// When this role started, or a voter last acknowledged the epoch or NEWLEADER.
    pub(crate) progress_at: Instant,
    /// When `acceptedEpoch` became durable, or else when this role started.
    pub(crate) epoch_sent_at: Instant,
    /// The synchronized voters that have disconnected, each with the newest PING at that time. An
    /// entry is removed when a quorum replies to a later PING.
    pub(super) departed_followers: BTreeMap<ServerId, PingId>,
    pub(super) out: LeaderReady,
    /// See [`Self::pop_message`].
    pub(super) messages_for_pipeline: VecDeque<LearnerMessage>,
    pub(super) now: Instant,
    pub(super) timers: TimerTable<LeaderTimer>,
    batches_awaiting_fsync: VecDeque<SubmittedBatch>,
    /// The newest transaction that is durable in this server's log.
    pub(super) logged_until: Zxid,
    pub(crate) limits: FlowLimits,
    bytes: ProposalBytes,
    /// This server's lease grace.
    pub(crate) grace: LeaseGrace,
    /// The learners whose ports this server cannot connect to.
    pub(crate) unreachable_learners: Vec<ServerId>,
    /// Whether a quorum has matched this leader's digests, or differs from them.
    pub(super) quorum_matches_digest: Option<bool>,
    /// The learners that get a SNAP, whatever their last zxid is.
    pub(crate) snap_only_learners: BTreeSet<ServerId>,
    /// True if no client has changed this leader's tree, which then conflicts with no other.
    pub(crate) has_unused_tree: bool,
    /// True if followers serve observers, and so need the last zxid before this epoch.
    pub(crate) has_observer_masters: bool,
    /// The voters that have been sent LEADERINFO.
    pub(super) voters_sent_epoch: BTreeSet<ServerId>,
    /// The voters at the election that have not been sent this leader's history.
    pub(super) unsynchronized_voters: BTreeSet<ServerId>,
    /// When the next half tick is due. A timer that fires much later shows that this process was
    /// stalled.
    half_tick_at: Instant,
    /// True if the next half tick also checks the quorum.
    next_half_tick_checks_quorum: bool,
    /// Set during a planned step-down, in which nothing more is proposed.
    pub(super) planned_step_down: Option<StepDownReason>,
    /// The only learner that is sent the transactions after this zxid. See [`Self::propose_to`].
    pub(super) sole_recipient: Option<(ServerId, Zxid)>,
    is_over: bool,
    /// Ids that two live servers have used in this epoch. Each is logged once.
    pub(super) logged_duplicate_ids: BTreeSet<ServerId>,
    /// See [`Self::admit_learners_up_to_version`].
    pub(super) static_list_peer_version: i64,
    /// See [`Self::take_conflicts`].
    pub(super) conflicts: Vec<Conflict>,
}

impl Leader {
    /// Starts leading with `history`. `first_batch` must be greater than every batch id of an
    /// earlier role.
    #[must_use]
    pub fn new(config: LeaderConfig, history: History, first_batch: BatchId, now: Instant) -> Self {
        let own = StateSummary {
            current_epoch: history.current_epoch,
            last_zxid: history.last_zxid,
        };
        let mut leader = Self {
            discovery: Discovery::new(own, history.accepted_epoch),
            proposals: Proposals::new(history.last_zxid),
            syncs: VecDeque::new(),
            newest_ping: PingId::default(),
            ping_for_checks: PingId::default(),
            writes: PendingWrites::new(history, first_batch),
            phase: LeaderPhase::AwaitingInfo,
            links: BTreeMap::new(),
            new_leader_acks: AckSet::new(),
            is_epoch_stored: false,
            progress_at: now,
            epoch_sent_at: now,
            departed_followers: BTreeMap::new(),
            out: LeaderReady::default(),
            messages_for_pipeline: VecDeque::new(),
            now,
            timers: TimerTable::default(),
            batches_awaiting_fsync: VecDeque::new(),
            logged_until: own.last_zxid,
            limits: FlowLimits::default(),
            bytes: ProposalBytes::default(),
            grace: LeaseGrace::NoEarlyElection,
            unreachable_learners: Vec::new(),
            quorum_matches_digest: None,
            snap_only_learners: BTreeSet::new(),
            has_unused_tree: false,
            has_observer_masters: false,
            voters_sent_epoch: BTreeSet::new(),
            unsynchronized_voters: config.view.verifier().voters().clone(),
            half_tick_at: now,
            next_half_tick_checks_quorum: false,
            planned_step_down: None,
            sole_recipient: None,
            has_oracle_grant: false,
            rule: config.view.verifier().clone(),
            is_over: false,
            logged_duplicate_ids: BTreeSet::new(),
            static_list_peer_version: 0,
            conflicts: Vec::new(),
            config,
        };

        leader.update_rule();
        leader.enter(LeaderPhase::AwaitingInfo);
        leader.try_propose_epoch();
        leader
    }

    /// Processes one input. Call [`Self::ready`] afterwards.
    pub fn step(&mut self, now: Instant, input: LeaderInput) {
        self.now = now;
        if self.is_over {
            return;
        }
        match input {
            LeaderInput::Connected(link) => self.on_connected(link),
            LeaderInput::Packet(link, packet) => self.on_packet(link, packet),
            LeaderInput::Closed(link) => self.on_closed(link),
            LeaderInput::SnapshotSent(link) => self.on_snapshot_sent(link),
            LeaderInput::Flushed(link) => self.on_flushed(link),
            LeaderInput::TxnsRead(link, txns) => self.on_txns_read(link, txns),
            LeaderInput::CommitLookedUp(link, is_missing) => {
                self.on_commit_looked_up(link, is_missing)
            }
            LeaderInput::Wrote(batch_id) => self.on_batch_durable(batch_id),
            LeaderInput::Elsewhere(voters) => self.step_down_if_quorum_impossible(&voters),
            LeaderInput::Oracle(is_granted) => {
                self.has_oracle_grant = is_granted;
                self.recheck_quorums();
            }
            LeaderInput::Timeout => self.on_timeout(),
        }
    }

    /// Returns and clears the learners' messages for the request pipeline.
    ///
    /// Call this after every [`LeaderInput::Packet`], before any other input. A session's writes
    /// stay in order only if they and the session's moves between servers are processed in arrival
    /// order.
    pub(crate) fn pop_message(&mut self) -> Option<LearnerMessage> {
        self.messages_for_pipeline.pop_front()
    }

    /// Returns the time at which to call [`Self::step`] with [`LeaderInput::Timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.is_over {
            return None;
        }
        let links = self.links.values().filter_map(|link| link.silence_deadline);
        self.timers.next().into_iter().chain(links).min()
    }

    /// Returns and clears the pending actions.
    pub fn ready(&mut self) -> LeaderReady {
        if self.is_over {
            return std::mem::take(&mut self.out);
        }

        self.advance_feeds();
        let mut ready = std::mem::take(&mut self.out);
        (ready.write, ready.batch_id) = self.writes.take_batch();
        assert!(
            ready.batch_id.is_some() || ready.send_after_write.is_empty(),
            "a packet in send_after_write needs a write batch"
        );

        if let Some(batch_id) = ready.batch_id {
            let has = |kind: fn(&Write) -> bool| ready.write.iter().any(kind);
            self.batches_awaiting_fsync.push_back(SubmittedBatch {
                id: batch_id,
                proposed_bytes: self.bytes.proposed,
                has_accepted_epoch: has(|write| matches!(write, Write::AcceptedEpoch(_))),
                has_current_epoch: has(|write| matches!(write, Write::CurrentEpoch(_))),
                last_txn: ready.write.iter().rev().find_map(|write| match write {
                    Write::Txn(proposal) => Some(proposal.zxid),
                    _ => None,
                }),
            });
        }

        self.bytes.delivered = self.bytes.committed;
        self.writes.on_delivered(&ready.committed);
        ready
    }

    /// Returns the size of the transactions that the next [`Self::ready`] delivers.
    pub(crate) fn undelivered_bytes(&self) -> usize {
        self.bytes.committed - self.bytes.delivered
    }

    /// Returns the newest zxid delivered to the tree.
    pub(crate) fn last_applied(&self) -> Zxid {
        self.writes.last_delivered_zxid()
    }

    /// Returns the zxid for the next proposal. Returns `None` before the epoch is established, and
    /// when the counter is exhausted (ZOOKEEPER-1277); call [`Self::on_zxids_exhausted`] in that
    /// case.
    #[must_use]
    pub fn next_zxid(&self) -> Option<Zxid> {
        if self.phase != LeaderPhase::Broadcast || self.is_over {
            return None;
        }
        let next = self.proposals.last_proposed().next()?;
        (next.counter() <= self.config.epoch_txns_max).then_some(next)
    }

    /// Proposes a transaction (TLA+ `LeaderProcessRequest`). It is sent to the followers while the
    /// leader writes its own log. That is safe because the leader's own ACK counts only after its
    /// fsync.
    ///
    /// # Panics
    /// Panics if the zxid is not [`Self::next_zxid`], because two transactions must never share a
    /// zxid.
    pub fn propose(&mut self, proposal: Proposal) {
        self.propose_and_time(proposal, |_| true);
    }

    /// Proposes a transaction like [`Self::propose`], but sends it only to the follower `sid` until
    /// [`Self::resume_broadcast`]. To the other learners, this is a delay in the network.
    pub(crate) fn propose_to(&mut self, sid: ServerId, proposal: Proposal) {
        self.advance_feeds();
        self.sole_recipient = Some((sid, self.last_proposed()));
        self.propose_and_time(proposal, |link| link.sid == sid);
    }

    /// Lets all learners have the transaction of [`Self::propose_to`].
    pub(crate) fn resume_broadcast(&mut self) {
        self.sole_recipient = None;
    }

    /// Proposes a transaction, and starts the `syncLimit` timers of its recipients.
    #[inline]
    fn propose_and_time(
        &mut self,
        proposal: Proposal,
        is_recipient: impl Fn(&LearnerLink) -> bool,
    ) {
        if self.is_over {
            return;
        }
        assert_eq!(
            Some(proposal.zxid),
            self.next_zxid(),
            "a proposal takes the next zxid of an established epoch"
        );
        for link in self.links.values_mut() {
            if is_recipient(link) {
                link.on_proposed(proposal.zxid, self.now);
            }
        }
        self.bytes.proposed += proposal.txn.len() + TXN_OVERHEAD;
        self.writes.write(Write::Txn(proposal.clone()));
        self.proposals.propose(proposal);
    }

    /// Returns true if writes must wait, because too many proposals wait for a quorum or for this
    /// server's disk.
    pub fn is_congested(&self) -> bool {
        let settled = self.bytes.committed.min(self.bytes.durable);
        self.bytes.proposed - settled >= self.limits.unsettled_max
    }

    /// Returns true if a batch waits for this server's disk although a quorum of other servers has
    /// logged it.
    pub fn is_disk_behind_quorum(&self) -> bool {
        let oldest = self.batches_awaiting_fsync.front();
        oldest
            .and_then(|batch| batch.last_txn)
            .is_some_and(|zxid| zxid <= self.last_committed())
    }

    /// Returns true if no follower has logged the oldest batch that waits for this server's disk.
    pub(crate) fn are_all_disks_busy(&self) -> bool {
        let oldest = self.batches_awaiting_fsync.front();
        let lacks = |zxid| {
            self.links
                .values()
                .all(|it| !self.proposals.has_acked(it.sid, zxid))
        };
        oldest.and_then(|batch| batch.last_txn).is_some_and(lacks)
    }

    /// Sends the response to a learner's REVALIDATE, if the learner is still connected.
    pub(crate) fn send_revalidation(&mut self, request: &Revalidation, valid: bool) {
        if !self.is_over && self.links.contains_key(&request.link) {
            self.send(request.link, wire::revalidated(request.session, valid));
        }
    }

    /// Records that a learner has requested READABLE packets.
    pub(crate) fn enable_readable(&mut self, link: LinkId) {
        if let Some(link) = self.links.get_mut(&link) {
            link.accepts_readable = true;
        }
    }

    /// Sends READABLE, if the learner is still connected and has requested such packets.
    pub(crate) fn send_readable(&mut self, link: LinkId, session: SessionId, after: Zxid) {
        let learner = self.links.get(&link);
        if !self.is_over && learner.is_some_and(|learner| learner.accepts_readable) {
            self.send(link, wire::readable(session, after));
        }
    }

    /// Returns this leader's epoch. It can still increase until a quorum has sent FOLLOWERINFO.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.discovery.epoch()
    }

    /// Returns true if a quorum has acknowledged NEWLEADER.
    #[must_use]
    pub fn is_established(&self) -> bool {
        self.phase == LeaderPhase::Broadcast
    }

    /// Returns true until a quorum has accepted the epoch.
    pub(crate) fn is_in_discovery(&self) -> bool {
        self.phase < LeaderPhase::Synchronizing
    }

    /// Returns false while a quorum is still storing the epoch, so that this server's disk is not
    /// the only cause of the delay.
    pub(crate) fn waits_only_for_own_disk(&self) -> bool {
        self.is_in_discovery() || self.has_quorum_with(|link| link.phase > LinkPhase::Syncing)
    }

    /// Returns true if `sid` has stored this leader's history.
    pub(crate) fn is_learner_synced(&self, sid: ServerId) -> bool {
        self.new_leader_acks.servers().contains(&sid)
    }

    /// Returns the status of each learner that has sent FOLLOWERINFO or OBSERVERINFO.
    #[must_use]
    pub fn learners(&self) -> Vec<LearnerStatus> {
        self.links
            .iter()
            .filter(|(_, link)| link.phase > LinkPhase::Info)
            .map(|(&id, link)| LearnerStatus {
                link: id,
                sid: link.sid,
                kind: link.kind,
                synced: link.phase > LinkPhase::Syncing,
                votes: self.config.view.verifier().is_voter(link.sid),
                last_zxid: link.last_zxid,
            })
            .collect()
    }

    /// Returns the number of `sync` requests that have not completed.
    #[must_use]
    pub fn pending_syncs(&self) -> usize {
        self.syncs.len()
    }

    /// Returns the last committed zxid, or `epoch << 32` if this epoch has no commit yet.
    #[must_use]
    pub fn last_committed(&self) -> Zxid {
        self.proposals.last_committed()
    }

    /// Returns the last proposed zxid, or `epoch << 32` if this epoch has no proposal yet
    /// (ZOOKEEPER-1319).
    #[must_use]
    pub fn last_proposed(&self) -> Zxid {
        self.proposals.last_proposed()
    }

    /// Ends the role. Returns the history as it will be once all submitted batches are durable, the
    /// logged transactions that the caller must still apply to its tree, and the next unused batch
    /// id.
    #[must_use]
    pub(crate) fn into_history(self) -> (History, Vec<Proposal>, BatchId) {
        self.writes.into_parts()
    }

    pub(super) fn init_limit_ms(&self) -> u64 {
        self.config.tick_time_ms * u64::from(self.config.init_limit)
    }

    pub(super) fn sync_limit_ms(&self) -> u64 {
        self.config.tick_time_ms * u64::from(self.config.sync_limit)
    }

    /// Returns the connections that `is_wanted` selects.
    pub(super) fn link_ids(&self, is_wanted: impl Fn(&LearnerLink) -> bool) -> Vec<LinkId> {
        let links = self.links.values().filter(|link| is_wanted(link));
        links.map(|link| link.id).collect()
    }

    /// Returns true if this server and the followers that `is_counted` selects form a quorum.
    pub(super) fn has_quorum_with(&self, is_counted: impl Fn(&LearnerLink) -> bool) -> bool {
        self.rule
            .is_quorum(|sid| self.is_leader_or_follower(sid, &is_counted))
    }

    fn is_leader_or_follower(
        &self,
        sid: ServerId,
        is_counted: impl Fn(&LearnerLink) -> bool,
    ) -> bool {
        let mut links = self.links.values().filter(|link| link.sid == sid);
        sid == self.config.my_id
            || links.any(|link| link.kind == LearnerKind::Participant && is_counted(link))
    }

    /// Sends a packet after the commits so far, however far behind the learner is.
    pub(super) fn send(&mut self, link: LinkId, packet: QuorumPacket) {
        match self.links.get_mut(&link).and_then(|it| it.feed.as_mut()) {
            Some(feed) => {
                feed.hold(self.writes.last_txn(), packet);
                self.advance_feeds();
            }
            None => self.out.send.push((link, Outgoing::Packet(packet))),
        }
    }

    /// Ends the leadership immediately. Unsent packets and unsubmitted writes are dropped; the next
    /// [`Self::ready`] reports `reason` and closes all connections.
    pub(crate) fn resign(&mut self, reason: &str) {
        self.end_role(reason.to_owned());
    }

    /// Returns true if the leadership has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Closes a learner's connection and logs the reason.
    pub(super) fn close(&mut self, link: LinkId, reason: &str) {
        let note = match self.links.get(&link).map(|link| link.sid) {
            None | Some(ServerId::NONE) => format!("closing a learner's connection: {reason}"),
            Some(sid) => format!("closing the connection of learner {sid}: {reason}"),
        };
        self.out.notes.push(note);
        self.out.close.push(link);
        self.on_closed(link);
    }

    /// Ends the role. Packets, writes and commits that the driver has not collected are dropped
    /// together, so that no packet refers to a write that never happens.
    pub(super) fn end_role(&mut self, reason: String) {
        self.is_over = true;
        self.writes.drop_unsubmitted();
        self.out = LeaderReady {
            events: std::mem::take(&mut self.out.events),
            notes: std::mem::take(&mut self.out.notes),
            warnings: std::mem::take(&mut self.out.warnings),
            close: std::mem::take(&mut self.out.close),
            failed: Some(reason),
            ..LeaderReady::default()
        };
        self.out.close.extend(self.links.keys());
        let heartbeat_links = self.links.values().filter_map(LearnerLink::heartbeat_link);
        self.out.close.extend(heartbeat_links);
    }

    /// Returns true if this server waits for a voter, although it has a quorum without it: the
    /// voters that have responded, and the unconnected ones that `is_waiting` selects.
    ///
    /// A voter that has responded does not count in this epoch if it is ahead of this server or had
    /// already accepted the epoch. It would count after another election.
    pub(crate) fn has_spare_quorum(&self, is_waiting: impl Fn(ServerId) -> bool) -> bool {
        let is_unconnected =
            |sid| sid == self.config.my_id || !self.is_present(sid) && is_waiting(sid);
        let is_spare = |sid| is_unconnected(sid) || self.is_held(sid);
        if let Some(missing) = self.missing_witnesses() {
            let could_count = |sid: &ServerId| self.discovery.has_responded(*sid) || is_spare(*sid);
            return missing.absent.iter().any(could_count);
        }

        match self.phase {
            LeaderPhase::AwaitingAckEpoch if self.is_epoch_stored => {
                // A held voter is ready to join this leader, so it is no reason to give up on
                // responses that are merely slow.
                let may_get_quorum = self.has_quorum_with(|link| {
                    link.phase == LinkPhase::AckEpoch || self.discovery.has_ack(link.sid)
                });
                self.rule.is_quorum(|sid| {
                    self.discovery.has_responded(sid)
                        || is_unconnected(sid)
                        || self.is_held(sid) && !may_get_quorum
                })
            }
            _ => {
                !self.rule.is_quorum(|sid| self.is_present(sid))
                    && self
                        .rule
                        .is_quorum(|sid| self.is_present(sid) || is_spare(sid))
            }
        }
    }

    /// Advances to `phase`, which may take up to `initLimit`.
    fn enter(&mut self, phase: LeaderPhase) {
        assert!(phase >= self.phase, "a leader's phase only advances");
        self.phase = phase;
        self.restart_phase_timer();
    }

    /// Fixes and proposes the epoch once this server and the voters that have sent FOLLOWERINFO
    /// form a quorum. With fewer, the epoch might not exceed one that is already established.
    pub(super) fn try_propose_epoch(&mut self) {
        let is_present = |sid| self.is_present(sid);
        if self.phase != LeaderPhase::AwaitingInfo
            || !self.rule.is_quorum(is_present)
            || self.missing_witnesses().is_some()
        {
            return;
        }

        let epoch = self.discovery.epoch();
        assert!(
            epoch > self.writes.history().accepted_epoch,
            "a leader proposes an epoch that it has not accepted before"
        );
        self.enter(LeaderPhase::AwaitingAckEpoch);
        self.assign_initial_version(epoch);
        self.out
            .events
            .push(PeerEvent::EpochProposed { epoch: epoch.0 });

        // `acceptedEpoch` must be durable before any learner sees the epoch (ZOOKEEPER-335).
        self.writes.write(Write::AcceptedEpoch(epoch));
        for (&id, link) in &mut self.links {
            if link.phase == LinkPhase::AwaitingEpoch {
                link.phase = LinkPhase::AckEpoch;
                let voter = Some(link.sid).filter(|sid| self.rule.is_voter(*sid));
                self.voters_sent_epoch.extend(voter);
                let packet = Outgoing::Packet(wire::leader_info(epoch));
                self.out.send_after_write.push((id, packet));
            }
        }
    }

    /// Returns true if `sid` is this server, or a participant that has sent FOLLOWERINFO and is not
    /// held back.
    pub(super) fn is_present(&self, sid: ServerId) -> bool {
        self.is_leader_or_follower(sid, |link| link.phase > LinkPhase::Info && !link.is_held)
    }

    /// Processes all batches up to `batch_id`, which are now durable. The leader's own
    /// acknowledgements count only from here, like those of any follower.
    fn on_batch_durable(&mut self, batch_id: BatchId) {
        while let Some(done) = self
            .batches_awaiting_fsync
            .pop_front_if(|it| it.id <= batch_id)
        {
            if done.has_accepted_epoch {
                self.on_accepted_epoch_written();
            }
            if done.has_current_epoch {
                let me = self.config.my_id;
                self.new_leader_acks.add(&self.rule, me);
                self.try_establish();
            }
            self.bytes.durable = done.proposed_bytes;
            if let Some(zxid) = done.last_txn {
                self.logged_until = zxid;
                self.record_ack_and_commit(self.config.my_id, zxid);
            }
        }
    }

    /// Sends LEADERINFO to the learners that connected while `acceptedEpoch` was being written.
    fn on_accepted_epoch_written(&mut self) {
        self.is_epoch_stored = true;
        self.epoch_sent_at = self.now;
        // As in Apache, the learners get a whole `initLimit` for their own fsync.
        self.restart_phase_timer();
        for id in self.link_ids(|link| link.phase == LinkPhase::AwaitingEpoch) {
            self.send_leader_info(id);
        }
        self.try_finish_discovery();
    }

    /// Starts learner synchronization once a quorum, including this server, has durably accepted
    /// the epoch. The leader's history is then known to contain every committed transaction.
    pub(super) fn try_finish_discovery(&mut self) {
        let me = self.config.my_id;
        if self.phase != LeaderPhase::AwaitingAckEpoch
            || !self.is_epoch_stored
            || !self.discovery.has_quorum(&self.rule, me)
        {
            return;
        }
        match self.coverage() {
            Coverage::Covered => {}
            Coverage::Survivor => self.out.warnings.push(
                "leading with voters that are empty or restored, because no voter is left to wait \
                 for. Writes that only they had are lost; check their volumes"
                    .to_owned(),
            ),
            Coverage::Missing(_) => return,
        }

        let epoch = self.epoch();
        assert_eq!(
            epoch,
            self.writes.history().accepted_epoch,
            "the epoch is fixed once it is proposed"
        );
        self.enter(LeaderPhase::Synchronizing);
        self.out
            .events
            .push(PeerEvent::EpochEstablished { epoch: epoch.0 });

        // This server's own ACK of NEWLEADER is the completion of this write.
        self.writes.write(Write::CurrentEpoch(epoch));
        self.proposals.start_epoch(Zxid::new(epoch, 0));

        for id in self.link_ids(|link| link.phase == LinkPhase::AwaitingSync) {
            self.start_learner_sync(id);
        }
    }

    /// Starts the broadcast phase once a quorum has acknowledged NEWLEADER (TLA+
    /// `LeaderProcessACKLD`). That quorum has stored the leader's history and `currentEpoch`, so
    /// every later leader will have this history too.
    pub(super) fn try_establish(&mut self) {
        let me = self.config.my_id;
        // The leader's own `currentEpoch` must be durable, even if the others already form a quorum
        // (ZOOKEEPER-1282).
        if self.phase != LeaderPhase::Synchronizing
            || !self.new_leader_acks.servers().contains(&me) && self.rule.is_voter(me)
            || !self.new_leader_acks.has_quorum(&self.rule)
        {
            return;
        }

        self.phase = LeaderPhase::Broadcast;
        self.timers.stop(LeaderTimer::InitLimit);
        self.set_half_tick();

        let epoch = self.epoch();
        self.out
            .events
            .push(PeerEvent::Established { epoch: epoch.0 });
        assert_eq!(
            self.last_committed(),
            Zxid::new(epoch, 0),
            "nothing commits in an epoch before it is established"
        );
        self.out.established = true;

        for id in self.link_ids(|link| link.phase == LinkPhase::Synced) {
            self.send_up_to_date(id);
        }
        self.activate_inherited_view();
        self.count_digest_results();
        self.check_quorum_for_held_voters();
    }

    /// Records that `sid` has durably logged everything up to `zxid`, and commits, in zxid order,
    /// the proposals that now have a quorum.
    pub(super) fn record_ack_and_commit(&mut self, sid: ServerId, zxid: Zxid) {
        let verifier = &self.rule;
        self.proposals.ack(verifier, sid, zxid);
        let quorum_zxid = self.proposals.quorum_zxid(verifier);
        let mut before = self.last_committed();
        while let Some(proposal) = self.proposals.commit_next(quorum_zxid) {
            // A session's `sync` must get its response before its next write.
            self.complete_sync_requests(proposal.zxid, before);
            before = proposal.zxid;
            if let Some(leader) = self.activate_view_if_committed(proposal.zxid) {
                let feeds = self.links.values_mut().flat_map(|link| &mut link.feed);
                feeds.for_each(|feed| feed.designate(proposal.zxid, leader));
            }
            self.bytes.committed += proposal.txn.len() + TXN_OVERHEAD;
            self.writes.add_to_committed_log(proposal.clone());
            self.out.committed.push(proposal);
        }
        self.complete_sync_requests(before, before);
        self.step_down_if_drained();
    }

    /// Steps down before the epoch is established if too many voters support another server for a
    /// quorum to form. Otherwise the leader would wait for `initLimit` (ZOOKEEPER-3109).
    fn step_down_if_quorum_impossible(&mut self, elsewhere: &BTreeSet<ServerId>) {
        let is_available = |sid| self.is_present(sid) || !elsewhere.contains(&sid);
        if !self.is_established() && !self.rule.is_quorum(is_available) {
            self.resign("too many voters follow or vote for another server");
        }
    }
}
