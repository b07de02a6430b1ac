//! The leader's handling of the packets on one learner's connection.
//!
//! Invariant: a connection moves through its phases in one direction only. A packet that is invalid
//! in the current phase closes only that connection, so a faulty learner cannot stop the leader.
//! [`Leader`] owns the connections and counts the quorums. Apache counterpart: `LearnerHandler`.

use std::collections::VecDeque;

use zkd_proto::ids::{Epoch, LinkId, ServerId, Zxid};
use zkd_proto::record::quorum::{PROTOCOL_VERSION, QuorumPacket, packet};
use zkd_proto::time::Instant;
use zkd_state::quorum::VoterFlags;

use super::discovery::{AckEpochVerdict, StateSummary};
use super::feed::{Feed, FeedStage};
use super::heartbeat::PingId;
use super::leader::{Leader, LeaderPhase};
use super::learner::LearnerKind::{self, Observer, Participant};
use super::{Heartbeat, LearnerMessage, LearnerRequest, Revalidation, wire};

/// Progress of one learner's connection through Zab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LinkPhase {
    /// Waiting for FOLLOWERINFO or OBSERVERINFO.
    Info,
    /// The epoch is not yet fixed, or not yet durable.
    AwaitingEpoch,
    /// LEADERINFO was sent; waiting for ACKEPOCH.
    AckEpoch,
    /// CONFLICT was sent; waiting for the learner to close the connection.
    InConflict,
    /// ACKEPOCH has arrived; waiting for a quorum of them, for a read of the transaction log, or
    /// for a snapshot to be sent.
    AwaitingSync,
    /// NEWLEADER was sent, and the learner receives proposals; waiting for its ACK.
    Syncing,
    /// The learner has acknowledged NEWLEADER; waiting for a quorum to do so.
    Synced,
    /// UPTODATE was sent.
    Serving,
}

/// The leader's state for one learner's connection.
#[derive(Debug)]
pub(super) struct LearnerLink {
    pub(super) id: LinkId,
    /// The learner's id; [`ServerId::NONE`] until the learner is admitted.
    pub(super) sid: ServerId,
    pub(super) kind: LearnerKind,
    pub(super) phase: LinkPhase,
    /// The connection is closed if nothing arrives by this time. `None` while the learner waits for
    /// the leader, except that it also limits the first read of the transaction log.
    pub(super) silence_deadline: Option<Instant>,
    /// Until this time, the learner counts as alive even without PING replies.
    pub(super) assumed_alive_until: Instant,
    /// The newest PING that the learner has replied to.
    pub(super) acked_ping: PingId,
    /// The last zxid that the learner reported, in its ACKEPOCH or a later ACK.
    pub(super) last_zxid: Zxid,
    /// Where the learner's tree ended at ACKEPOCH, if its log went further. Only zkd reports this.
    pub(super) applied_zxid: Option<Zxid>,
    /// The newest transaction that the learner knew to be committed at ACKEPOCH, until it is
    /// looked up.
    pub(super) committed_zxid: Option<Zxid>,
    /// That transaction, while the leader looks it up in its transaction log.
    pub(super) commit_in_lookup: Option<Zxid>,
    /// What the learner has shown about its past.
    pub(super) flags: VoterFlags,
    /// True while a blank voter's LEADERINFO waits for a quorum check.
    pub(super) is_held: bool,
    /// True if the learner holds client connections, which a SNAP would close.
    pub(super) holds_clients: bool,
    /// True if the learner may get a DIFF that costs more than a SNAP, for the sake of its clients.
    pub(super) allows_oversized_diff: bool,
    /// When the last heartbeat arrived.
    pub(super) heartbeat_at: Instant,
    /// True from the first heartbeat on, even after the heartbeat link has closed.
    pub(super) has_sent_heartbeat: bool,
    /// The oldest PINGs on this connection that an observer has not replied to.
    pub(super) unanswered_pings: VecDeque<PingId>,
    /// The oldest unacknowledged proposal and its send time, as in Apache's `SyncLimitCheck`.
    /// Tracked only after UPTODATE.
    pub(super) oldest_unacked_proposal: Option<(Zxid, Instant)>,
    /// The newest proposal sent, and its send time.
    newest_sent: Option<(Zxid, Instant)>,
    /// When the learner last acknowledged a transaction.
    acked_at: Instant,
    /// A committed zxid that the learner had not acknowledged, and when that was noticed.
    behind_quorum: Option<(Zxid, Instant)>,
    /// The highest transaction ACK received before the ACK of NEWLEADER; Apache 3.8.0 sends these
    /// during synchronization. It counts only once NEWLEADER is acknowledged. Until then the
    /// learner's `currentEpoch` may be old, so a server without the transaction could beat it in an
    /// election.
    ack_before_newleader_ack: Option<Zxid>,
    /// True if the learner is synchronized by SNAP.
    pub(super) uses_snap: bool,
    /// True if the next result from the transaction log is for a DIFF that was given up.
    pub(super) has_obsolete_read: bool,
    /// The learner is a voter that has accepted a later epoch, and so can never follow this leader.
    pub(super) has_later_epoch: bool,
    /// True if the learner has requested READABLE packets.
    pub(super) accepts_readable: bool,
    /// The learner's position in the history, from its DIFF, TRUNC or SNAP on.
    pub(super) feed: Option<Feed>,
    /// The learner's heartbeat link, and the last heartbeat on it.
    pub(super) heartbeat: Option<(LinkId, Heartbeat)>,
    /// Set if the learner's id belongs to another connection, which has one tick to show that it is
    /// alive.
    contested_id_claim: Option<ServerIdClaim>,
}

/// A learner's FOLLOWERINFO or OBSERVERINFO, held until its claim to the id is decided.
#[derive(Clone, Copy, Debug)]
struct ServerIdClaim {
    sid: ServerId,
    kind: LearnerKind,
    accepted: Epoch,
    flags: VoterFlags,
    /// The PING sent to the existing connection with this id when the claim arrived.
    ping_to_current_holder: PingId,
}

impl LearnerLink {
    /// Starts the `syncLimit` timer for a proposal, unless an older one is still unacknowledged.
    pub(super) fn on_proposed(&mut self, zxid: Zxid, now: Instant) {
        if self.kind == Participant && self.was_sent(FeedStage::UpToDate) {
            self.newest_sent = Some((zxid, now));
            self.oldest_unacked_proposal.get_or_insert((zxid, now));
        }
    }

    /// Returns true if a follower is `limit_ms` behind the quorum, or has acknowledged none of its
    /// proposals for that long. It would otherwise serve ever older data, or block all writes with a
    /// stalled disk. Followers that are equally slow are never behind. Call this every half tick.
    pub(super) fn is_overdue(&mut self, now: Instant, committed: Zxid, limit_ms: u64) -> bool {
        let Some((_, sent_at)) = self.oldest_unacked_proposal else {
            self.behind_quorum = None;
            return false;
        };
        let lacks = |(zxid, _): &(Zxid, Instant)| self.last_zxid < *zxid;
        self.behind_quorum = self
            .behind_quorum
            .filter(lacks)
            .or(Some((committed, now)).filter(lacks));
        let is_late = |since| now - since >= limit_ms;
        is_late(sent_at.max(self.acked_at)) || self.behind_quorum.is_some_and(|(_, at)| is_late(at))
    }

    pub(super) fn was_sent(&self, stage: FeedStage) -> bool {
        self.feed.as_ref().is_some_and(|feed| feed.stage >= stage)
    }

    /// Records an ACK. If it covers the timed proposal, the timer moves on to the newest
    /// unacknowledged one.
    fn on_acked(&mut self, zxid: Zxid, now: Instant) {
        self.acked_at = now;
        self.last_zxid = self.last_zxid.max(zxid);
        if self
            .oldest_unacked_proposal
            .is_some_and(|(oldest, _)| zxid >= oldest)
        {
            self.oldest_unacked_proposal = self.newest_sent.filter(|&(newest, _)| newest > zxid);
        }
    }
}

impl LearnerMessage {
    /// Decodes a REVALIDATE, LEASE, DETACHED or REQUEST packet.
    pub(super) fn decode(
        link: LinkId,
        sid: ServerId,
        packet: QuorumPacket,
    ) -> Result<Self, zkd_proto::jute::DecodeError> {
        if packet.kind == packet::LEASE {
            return Ok(Self::Lease(link, wire::read_ping_reply(&packet)?));
        }
        if wire::is_session_notice(&packet) {
            return Ok(Self::Detached(sid, wire::read_detached(&packet)?));
        }
        if packet.kind == packet::REVALIDATE {
            let (session, timeout_ms) = wire::read_revalidate(&packet)?;
            return Ok(Self::Revalidation(Revalidation {
                link,
                sid,
                session,
                timeout_ms,
            }));
        }

        let request = wire::read_request(packet.data)?;
        Ok(Self::Request(LearnerRequest {
            link,
            sid,
            session: request.session,
            cxid: request.cxid,
            op: request.op,
            payload: request.payload,
            ids: packet.authinfo.unwrap_or_default(),
        }))
    }
}

impl Leader {
    pub(super) fn on_connected(&mut self, id: LinkId) {
        let link = LearnerLink {
            id,
            sid: ServerId::NONE,
            kind: Participant,
            phase: LinkPhase::Info,
            silence_deadline: Some(self.now + self.init_limit_ms()),
            assumed_alive_until: self.now + self.init_limit_ms() + self.sync_limit_ms(),
            last_zxid: Zxid::NONE,
            applied_zxid: None,
            committed_zxid: None,
            commit_in_lookup: None,
            flags: VoterFlags::default(),
            is_held: false,
            holds_clients: false,
            allows_oversized_diff: false,
            heartbeat_at: self.now,
            has_sent_heartbeat: false,
            unanswered_pings: VecDeque::new(),
            oldest_unacked_proposal: None,
            newest_sent: None,
            ack_before_newleader_ack: None,
            acked_ping: PingId::default(),
            uses_snap: false,
            has_obsolete_read: false,
            has_later_epoch: false,
            accepts_readable: false,
            feed: None,
            heartbeat: None,
            acked_at: self.now,
            behind_quorum: None,
            contested_id_claim: None,
        };
        self.links.insert(id, link);
    }

    /// Removes a connection, admits a learner that waits for its id, and checks whether a quorum
    /// remains.
    pub(super) fn on_closed(&mut self, id: LinkId) {
        if let Some((_, owner)) = self.owner_of(id) {
            owner.heartbeat = None;
        } else if let Some(gone) = self.links.remove(&id) {
            self.out.close.extend(gone.heartbeat_link());
            self.discovery.forget_ack(gone.sid);
            if gone.phase >= LinkPhase::Synced && self.rule.is_voter(gone.sid) {
                self.departed_followers.insert(gone.sid, self.newest_ping);
            }
            // Two servers with one id also displace each other on the election port, so the second
            // may disconnect before its tick is over. Log the duplicate now.
            if let Some(claim) = gone.contested_id_claim {
                self.detect_duplicate(claim);
            }
            let claimed = |link: &LearnerLink| link.contested_id_claim.map(|claim| claim.sid);
            if let Some(&claimant) = self.link_ids(|it| claimed(it) == Some(gone.sid)).first() {
                self.resolve_claim(claimant);
            }
            self.recheck_quorums();
            self.step_down_if_quorum_lost();
        }
    }

    /// Dispatches a packet by the connection's phase, and closes the connection if the packet is
    /// invalid.
    pub(super) fn on_packet(&mut self, id: LinkId, packet: QuorumPacket) {
        let Some(link) = self.links.get_mut(&id) else {
            return self.on_heartbeat_link_packet(id, packet);
        };
        let name = packet::name;
        let result = match (link.phase, packet.kind) {
            (LinkPhase::Info, kind) if link.contested_id_claim.is_some() => {
                Err(format!("unexpected {} before LEADERINFO", name(kind)))
            }
            (LinkPhase::Info, packet::FOLLOWERINFO) => {
                self.on_learner_info(id, &packet, Participant)
            }
            (LinkPhase::Info, packet::OBSERVERINFO) => self.on_learner_info(id, &packet, Observer),
            (LinkPhase::Info, packet::HEARTBEAT) => self.on_first_heartbeat(id, &packet),
            (LinkPhase::AckEpoch, packet::ACKEPOCH) => self.on_ackepoch(id, &packet),
            (LinkPhase::Syncing, packet::ACK) => self.on_ack_during_sync(id, packet.zxid),
            (LinkPhase::Synced | LinkPhase::Serving, _) => self.on_learner_packet(id, packet),
            (phase, kind) => Err(format!("unexpected {} in phase {phase:?}", name(kind))),
        };
        if let Err(reason) = result {
            self.close(id, &reason);
        }
    }

    /// Handles FOLLOWERINFO or OBSERVERINFO (TLA+ `LeaderProcessFOLLOWERINFO`).
    ///
    /// Rejects a learner that uses the leader's own id, which would count as the leader's ACK. Also
    /// rejects one with a newer configuration, because the leader may be counting an obsolete
    /// quorum, and one whose epoch leaves no room for a higher one in a zxid.
    fn on_learner_info(
        &mut self,
        id: LinkId,
        packet: &QuorumPacket,
        kind: LearnerKind,
    ) -> Result<(), String> {
        let info = wire::read_learner_info(packet).map_err(|error| error.to_string())?;
        // A packet without an id has protocol version 0, and is rejected next.
        let sid = info.sid.unwrap_or(ServerId::NONE);
        if info.protocol_version < PROTOCOL_VERSION {
            return Err(format!(
                "learner {sid} uses the unsupported protocol version {:#x}",
                info.protocol_version
            ));
        }
        if sid == self.config.my_id {
            return Err(format!(
                "the learner claims id {sid}, which is this server's own; check its myid file"
            ));
        }

        let serves = |link: &LearnerLink| link.sid == sid && link.phase == LinkPhase::Serving;
        // Such a participant rejects LEADERINFO, and learns from it why it is kept out.
        let is_kept_out =
            self.is_established() && kind == Participant && info.accepted_epoch > self.epoch();
        if self.is_newer_version(info.config_version) && !is_kept_out {
            let reason = format!(
                "learner {sid} has configuration version {:#x}, newer than the leader's {:#x}",
                info.config_version,
                self.config.view.version()
            );
            // A leader that does not serve yet can adopt the configuration in the next election.
            // A serving leader has a quorum, so the learner is stale or of another ensemble.
            if self.config.is_dynamic
                && self.phase != LeaderPhase::Broadcast
                && self.rule.is_voter(sid)
            {
                self.end_role(reason);
                return Ok(());
            }
            return Err(reason);
        }
        if self.would_skip_a_view(info.config_version) {
            return Err(format!(
                "learner {sid} has missed a reconfiguration and must learn it in an election"
            ));
        }

        let accepted = info.accepted_epoch;
        if accepted.0 < -1 || accepted.0 >= i64::from(i32::MAX) {
            return Err(format!("learner {sid} sent the invalid epoch {accepted}"));
        }

        let mut claim = ServerIdClaim {
            sid,
            kind,
            accepted,
            flags: info.flags,
            ping_to_current_holder: PingId::default(),
        };
        if let Some(&serving) = self.link_ids(serves).first() {
            claim.ping_to_current_holder = self.send_ping(serving);
            // Either the learner has reconnected before its old connection was seen to close, or
            // two servers share the id. A reply to the PING shows the latter.
            let until = self.now + self.config.tick_time_ms;
            if let Some(link) = self.links.get_mut(&id) {
                link.contested_id_claim = Some(claim);
                link.silence_deadline = Some(until);
            }
            return Ok(());
        }

        self.admit(id, claim);
        Ok(())
    }

    /// Admits or rejects a learner whose id another connection had. Called when that connection
    /// closes, or after one tick, in which a live learner replies to a PING. Without this check,
    /// two servers with one id would keep displacing each other.
    pub(super) fn resolve_claim(&mut self, id: LinkId) {
        let link = self.links.get_mut(&id);
        let Some(claim) = link.and_then(|link| link.contested_id_claim.take()) else {
            return;
        };
        if self.detect_duplicate(claim) {
            self.out.close.push(id);
            self.on_closed(id);
        } else {
            self.admit(id, claim);
        }
    }

    /// Returns true if the existing holder of the id has replied to a PING since the claim. Logs
    /// each duplicate id once.
    fn detect_duplicate(&mut self, claim: ServerIdClaim) -> bool {
        let sid = claim.sid;
        let is_alive = |link: &LearnerLink| {
            link.sid == sid
                && link.phase == LinkPhase::Serving
                && link.acked_ping >= claim.ping_to_current_holder
        };
        if !self.links.values().any(is_alive) {
            return false;
        }
        if self.logged_duplicate_ids.insert(sid) {
            self.out.notes.push(format!(
                "duplicate server id {sid}: rejecting a second server with this id, because the \
                 first is still connected and responding; give each server its own myid"
            ));
        }
        true
    }

    /// Admits a learner. Its `acceptedEpoch` raises the proposed epoch if that is not fixed yet,
    /// and it receives LEADERINFO once the epoch is durable.
    fn admit(&mut self, id: LinkId, claim: ServerIdClaim) {
        let sid = claim.sid;
        let kind = claim.kind;
        let accepted = claim.accepted;
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.sid = sid;
        link.kind = kind;
        link.flags = claim.flags;
        link.phase = LinkPhase::AwaitingEpoch;
        link.silence_deadline = None;

        self.close_older_links(id, sid);
        if self.is_over() {
            return;
        }

        let is_voter = kind == Participant && self.rule.is_voter(sid);
        if self.phase != LeaderPhase::AwaitingInfo && is_voter && accepted > self.epoch() {
            self.on_voter_with_later_epoch(id, sid, accepted);
            return;
        }
        if is_voter && self.hold_if_blank_and_late(id, accepted) {
            return;
        }

        if self.phase == LeaderPhase::AwaitingInfo {
            self.discovery.raise_epoch_above(accepted);
            self.try_propose_epoch();
        } else if self.is_epoch_stored {
            self.send_leader_info(id);
        }
    }

    /// Closes the earlier connections of `sid` and discards its ACKs. The new synchronization may
    /// truncate the learner's log, so an old ACK could commit a transaction that it no longer has.
    fn close_older_links(&mut self, newest: LinkId, sid: ServerId) {
        for other in self.link_ids(|link| link.id != newest && link.sid == sid) {
            self.close(other, "the learner has reconnected");
        }
        self.proposals.discard_acks(sid);
        self.new_leader_acks.remove(sid);
    }

    /// Returns true if this connection waits for another one with the same id to show that it is
    /// alive.
    pub(super) fn has_claim(&self, id: LinkId) -> bool {
        self.links
            .get(&id)
            .is_some_and(|link| link.contested_id_claim.is_some())
    }

    pub(super) fn send_leader_info(&mut self, id: LinkId) {
        debug_assert!(
            self.is_epoch_stored,
            "acceptedEpoch is durable before LEADERINFO"
        );
        let limit = self.init_limit_ms();
        let alive_until = self.now + limit + self.sync_limit_ms();
        if let Some(link) = self.links.get_mut(&id) {
            link.phase = LinkPhase::AckEpoch;
            link.silence_deadline = Some(self.now + limit);
            if std::mem::take(&mut link.is_held) {
                link.assumed_alive_until = alive_until;
            }
            let voter = Some(link.sid).filter(|sid| self.rule.is_voter(*sid));
            self.voters_sent_epoch.extend(voter);
        }
        self.send(id, wire::leader_info(self.epoch()));
    }

    /// Handles ACKEPOCH (TLA+ `LeaderProcessACKEPOCH`).
    ///
    /// During discovery, a learner with a newer history is rejected, because it may have committed
    /// transactions that this leader lacks. After discovery, a quorum has shown that the leader has
    /// them all, so the learner is synchronized without that check.
    fn on_ackepoch(&mut self, id: LinkId, packet: &QuorumPacket) -> Result<(), String> {
        let current_epoch = wire::read_ack_epoch(packet).map_err(|error| error.to_string())?;
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };
        link.last_zxid = packet.zxid;
        if let Some(state) = wire::read_rejoin_state(packet) {
            link.applied_zxid = Some(state.applied);
            link.holds_clients = state.holds_clients;
            link.committed_zxid = state.committed;
        }
        link.flags.is_blank |= current_epoch == Epoch(0) || packet.zxid == Zxid::NONE;
        link.silence_deadline = None;
        link.phase = LinkPhase::AwaitingSync;

        let sid = link.sid;
        let kind = link.kind;
        if self.phase > LeaderPhase::AwaitingAckEpoch {
            self.report_if_voter_zxid_ahead(sid, packet.zxid);
            self.start_learner_sync(id);
            return Ok(());
        }

        // A joining server, which votes only in the pending configuration, cannot be elected. A
        // `currentEpoch` that was never established must not keep it from following a leader with
        // at least as many transactions. This is safe: had that epoch been established, every
        // quorum of the current members would include a server that is ahead.
        let own = self.writes.history();
        let is_joiner = packet.zxid <= own.last_zxid
            && self.rule.is_voter(sid)
            && !self.config.view.is_participant(sid);
        let mut summary = StateSummary {
            current_epoch,
            last_zxid: packet.zxid,
        };
        if is_joiner {
            summary.current_epoch = current_epoch.min(own.current_epoch);
        }

        // Observers go through the same steps but never count (ZOOKEEPER-2959). The verifier
        // already ignores non-voters; this also covers a voter that connects as an observer.
        let counted = if kind == Participant {
            sid
        } else {
            ServerId::NONE
        };
        let is_first_response =
            self.rule.is_voter(counted) && !self.discovery.has_responded(counted);
        let verdict = self.discovery.on_ack(&self.rule, counted, summary);
        if is_first_response && self.discovery.has_responded(counted) {
            self.progress_at = self.now;
        }

        if verdict == AckEpochVerdict::AheadOfLeader {
            return Err(format!(
                "Follower is ahead of the leader: its history has epoch {current_epoch} and zxid \
                 {}",
                packet.zxid
            ));
        }

        self.try_finish_discovery();
        Ok(())
    }

    /// Handles an ACK from a learner that has not yet acknowledged NEWLEADER (TLA+
    /// `LeaderProcessACKLD`).
    ///
    /// Apache 3.8.0 learners may acknowledge the transactions of a DIFF first. An Apache leader
    /// then never counts the ACK of NEWLEADER; this leader keeps waiting for it.
    fn on_ack_during_sync(&mut self, id: LinkId, zxid: Zxid) -> Result<(), String> {
        let new_leader = Zxid::new(self.epoch(), 0);
        let timeout_ms = self.sync_limit_ms();
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };
        link.silence_deadline = Some(self.now + timeout_ms);
        link.assumed_alive_until = link.assumed_alive_until.max(self.now + timeout_ms);

        if zxid != new_leader {
            if zxid.counter() != 0 {
                link.ack_before_newleader_ack = link.ack_before_newleader_ack.max(Some(zxid));
            }
            return Ok(());
        }

        link.phase = LinkPhase::Synced;
        let sid = link.sid;
        let kind = link.kind;
        let early_ack = link.ack_before_newleader_ack.take();
        if self.phase == LeaderPhase::Broadcast {
            self.send_up_to_date(id);
        } else {
            link.silence_deadline = None;
        }

        if kind == Participant {
            self.progress_at = self.now;
            self.new_leader_acks.add(&self.rule, sid);
            self.try_establish();
        }

        if let Some(zxid) = early_ack {
            self.on_ack(id, zxid);
        }
        Ok(())
    }

    /// Sends UPTODATE, which lets the learner serve clients. The epoch must be established, or
    /// those clients could read uncommitted transactions.
    pub(super) fn send_up_to_date(&mut self, id: LinkId) {
        debug_assert!(
            self.phase == LeaderPhase::Broadcast,
            "a learner serves only after a quorum has acknowledged NEWLEADER"
        );
        let timeout_ms = self.sync_limit_ms();
        if let Some(link) = self.links.get_mut(&id) {
            link.phase = LinkPhase::Serving;
            link.silence_deadline = Some(self.now + timeout_ms);
            // From now on, the learner counts as alive only if it replies to PINGs.
            link.assumed_alive_until = self.now + timeout_ms;
        }

        // Apache ZooKeeper sends -1 as the zxid, and its learners ignore the field.
        let inherited = match self.has_observer_masters {
            true => self.discovery.leader_summary.last_zxid,
            false => Zxid::NONE,
        };
        let up_to_date = QuorumPacket::without_payload(packet::UPTODATE, inherited);
        self.send(id, up_to_date);
        self.update_rule();
        // A pending quorum check may depend on this learner's reply.
        if !self.has_quorum_with(|link| link.acked_ping >= self.ping_for_checks) {
            self.send_ping(id);
        }
    }

    /// Handles a packet from a learner that has acknowledged NEWLEADER.
    fn on_learner_packet(&mut self, id: LinkId, packet: QuorumPacket) -> Result<(), String> {
        let timeout_ms = self.sync_limit_ms();
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(());
        };

        if link.phase == LinkPhase::Serving {
            link.silence_deadline = Some(self.now + timeout_ms);
        }
        // A learner that is still catching up cannot reply to PINGs.
        if link.acked_ping == PingId::default() && packet.kind == packet::ACK {
            link.assumed_alive_until = link.assumed_alive_until.max(self.now + timeout_ms);
        }

        let sid = link.sid;
        let describe = |error: zkd_proto::jute::DecodeError| error.to_string();
        match packet.kind {
            packet::ACK => self.on_ack(id, packet.zxid),
            packet::PING => {
                link.unanswered_pings
                    .retain(|ping| *ping > PingId(packet.zxid.0));
                let touched = wire::read_ping_reply(&packet).map_err(describe)?;
                self.out.touched.extend(touched);
                self.on_ping_reply(id, packet.zxid);
            }
            packet::REVALIDATE | packet::LEASE | packet::REQUEST => self
                .messages_for_pipeline
                .push_back(LearnerMessage::decode(id, sid, packet).map_err(describe)?),
            kind => self
                .out
                .notes
                .push(format!("ignoring a learner's {}", packet::name(kind))),
        }
        Ok(())
    }

    /// Handles the ACK of a transaction (TLA+ `LeaderProcessACK`). Ignores the second ACK of
    /// NEWLEADER, which has counter 0 and is sent at UPTODATE. Also ignores a zxid that was never
    /// proposed, which would otherwise acknowledge future proposals.
    fn on_ack(&mut self, id: LinkId, zxid: Zxid) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if zxid.counter() == 0 || zxid > self.proposals.last_proposed() {
            return;
        }
        link.on_acked(zxid, self.now);
        let (sid, kind) = (link.sid, link.kind);
        if kind == Participant {
            self.record_ack_and_commit(sid, zxid);
        }
    }
}
