//! Observer master: a follower that serves observers in place of the leader.
//!
//! Invariant: observers receive only transactions that this follower has delivered to its own tree,
//! so they never see an uncommitted one. An observer that is ahead is disconnected rather than
//! truncated, because the follower may merely be lagging. An observer that has committed a
//! transaction of an earlier epoch that the follower is known to lack gets CONFLICT, as from the
//! leader.
//!
//! The epoch is already established, so no quorum is needed. The caller forwards the observers'
//! requests to the leader. Apache counterpart: `ObserverMaster`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use zkd_proto::ids::{LinkId, ServerId, SessionId, Zxid};
use zkd_proto::jute::DecodeError;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;
use zkd_state::quorum::View;

use super::committed_log::CommittedLog;
use super::feed::{Feed, FeedSource, FeedStage, FlowLimits};
use super::learner::{Learner, LearnerKind};
use super::missing_commit::{is_missing_from_earlier_epochs, missing_commit_warning};
use super::sync_plan::SyncPlan;
use super::{LearnerMessage, Outgoing, Proposal, ReadTxns, wire};

/// Progress of an observer's connection, named after the packet or event that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ObserverPhase {
    Info,
    AckEpoch,
    /// CONFLICT was sent; waiting for the observer to close the connection.
    InConflict,
    /// A SNAP is being sent, and no packet is expected.
    Snapshot,
    NewLeaderAck,
    Serving,
}

#[derive(Debug)]
struct ObserverLink {
    sid: ServerId,
    phase: ObserverPhase,
    /// When the observer was last active. `None` while a snapshot is being sent, which suspends the
    /// timeout.
    active_at: Option<Instant>,
    /// Whether the observer closes a connection when a transaction records that its session moved.
    handles_session_moves: bool,
    feed: Option<Feed>,
}

/// The transactions that a follower has passed to its observer master.
#[derive(Debug)]
struct InformedHistory {
    committed: CommittedLog,
    last_txn: Zxid,
    epoch_start: Zxid,
}

/// The observers connected to one follower, and the pending actions for them.
#[derive(Debug, Default)]
pub struct ObserverMaster {
    links: BTreeMap<LinkId, ObserverLink>,
    /// Packets that may be sent immediately.
    pub send: Vec<(LinkId, Outgoing)>,
    /// Connections to close, each with the reason.
    pub close: Vec<(LinkId, String)>,
    /// Warnings for the server log.
    pub(crate) warnings: Vec<String>,
    /// Sessions that observers have reported as active, with their timeouts in ms. They go into the
    /// next reply to the leader's PING.
    pub touched: Vec<(SessionId, i32)>,
    /// Ranges of the transaction log to read for observers that are behind.
    pub(crate) read: Vec<ReadTxns>,
    pub(crate) limits: FlowLimits,
    /// The observers that get a SNAP, whatever their last zxid is.
    pub(crate) snap_only_learners: BTreeSet<ServerId>,
    /// True if no client has changed the follower's tree. No observer gets CONFLICT then.
    pub(crate) has_unused_tree: bool,
    /// `None` until the first observer is synchronized.
    history: Option<InformedHistory>,
}

impl ObserverMaster {
    /// Registers a new connection on the `observerMasterPort`.
    pub fn on_connected(&mut self, now: Instant, id: LinkId) {
        let link = ObserverLink {
            sid: ServerId::NONE,
            phase: ObserverPhase::Info,
            active_at: Some(now),
            handles_session_moves: false,
            feed: None,
        };
        self.links.insert(id, link);
    }

    /// Removes a connection that has closed.
    pub fn on_closed(&mut self, id: LinkId) {
        self.links.remove(&id);
    }

    /// Records that an observer acts on the transactions that record session moves.
    pub(crate) fn mark_handles_session_moves(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.handles_session_moves = true;
        }
    }

    /// Returns true if every serving observer is a zkd, whose clients have leases.
    pub(crate) fn has_only_zkd_observers(&self) -> bool {
        let mut links = self.links.values();
        links.all(|link| link.handles_session_moves || link.phase < ObserverPhase::Serving)
    }

    /// Handles a write of an observer that is dropped because its session has moved. The observer
    /// is disconnected unless it learns of the move from a transaction. Otherwise it would take the
    /// session's next transaction with the same xid for the result of that write.
    pub(crate) fn on_write_dropped(
        &mut self,
        id: LinkId,
        session: SessionId,
        are_moves_recorded: bool,
    ) {
        if let Some(link) = self.links.get(&id)
            && !(are_moves_recorded && link.handles_session_moves)
        {
            let reason = format!(
                "observer {} forwarded a write of session {session}, which has moved to another \
                 server",
                link.sid
            );
            self.links.remove(&id);
            self.close.push((id, reason));
        }
    }

    /// Restarts the timeout of a connection.
    pub(crate) fn on_activity(&mut self, now: Instant, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.active_at = Some(now);
        }
    }

    /// Opens an observer's window.
    pub(crate) fn on_flushed(&mut self, now: Instant, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.feed.iter_mut().for_each(Feed::on_flushed);
            link.active_at = link.active_at.map(|_| now);
        }
        self.advance_feeds();
    }

    /// Continues an observer's feed with transactions from the transaction log.
    pub(crate) fn on_txns_read(&mut self, id: LinkId, txns: Option<Vec<Proposal>>) {
        let feed = self.links.get_mut(&id).and_then(|link| link.feed.as_mut());
        if feed.is_some_and(|feed| !feed.on_read(txns)) {
            self.links.remove(&id);
            let reason = "the transactions that it lacks were purged";
            self.close.push((id, reason.to_owned()));
        }
        self.advance_feeds();
    }

    fn advance_feeds(&mut self) {
        let Some(history) = &mut self.history else {
            return;
        };
        let source = FeedSource {
            committed: &history.committed,
            last_txn: history.last_txn,
            epoch_start: history.epoch_start,
            outstanding: &VecDeque::new(),
            window: self.limits.link_window,
        };
        for feed in self.links.values_mut().flat_map(|link| &mut link.feed) {
            self.read.extend(feed.advance(&source, &mut self.send));
        }
    }

    /// Returns true, and sends CONFLICT, if the ACKEPOCH `ack` reports a committed transaction that
    /// `follower` is known to lack. A follower that cannot check accepts the observer, which may
    /// have no route to the leader.
    fn reject_if_commit_is_missing(
        &mut self,
        id: LinkId,
        follower: &Learner,
        ack: &QuorumPacket,
    ) -> bool {
        let committed = wire::read_rejoin_state(ack).and_then(|state| state.committed);
        let (Some(zxid), Some(inherited)) = (committed, follower.inherited_zxid) else {
            return false;
        };
        let log = &follower.writes.history().committed;
        if self.has_unused_tree
            || zxid.epoch() >= follower.epoch
            || !is_missing_from_earlier_epochs(zxid, inherited, log)
        {
            return false;
        }

        if let Some(link) = self.links.get_mut(&id) {
            link.phase = ObserverPhase::InConflict;
            self.warnings.push(missing_commit_warning(link.sid, zxid));
        }
        self.send_to(id, QuorumPacket::without_payload(packet::CONFLICT, zxid));
        true
    }

    /// Sends the DIFF, TRUNC or SNAP that brings an observer from `peer_last` to the tree of
    /// `follower`, and starts its feed. Returns true for a SNAP. Fails if the observer is ahead.
    fn start_sync(
        &mut self,
        id: LinkId,
        follower: &Learner,
        peer_last: Zxid,
    ) -> Result<bool, String> {
        let applied = follower.writes.last_delivered_zxid();
        let epoch_start = Zxid::new(follower.epoch, 0);
        let last_processed = applied.max(epoch_start);
        if peer_last > last_processed {
            return Err(format!(
                "the observer is ahead: it has {peer_last}, and this server only {last_processed}"
            ));
        }

        let history = self.history.get_or_insert_with(|| {
            let mut committed = follower.writes.history().committed.clone();
            committed.truncate_after(applied);
            let last_txn = committed.newest_zxid().unwrap_or(applied);
            InformedHistory {
                committed,
                last_txn,
                epoch_start,
            }
        });

        let bare = |kind, zxid| Outgoing::Packet(QuorumPacket::without_payload(kind, zxid));
        let plan = match self.links.get(&id) {
            Some(link) if self.snap_only_learners.contains(&link.sid) => SyncPlan::Snap,
            _ => SyncPlan::new(peer_last, last_processed, applied, &history.committed),
        };
        let (first_packet, cursor) = match plan {
            SyncPlan::Diff { to, cursor } => (bare(packet::DIFF, to), cursor),
            SyncPlan::Trunc { to, cursor } => (bare(packet::TRUNC, to), cursor),
            SyncPlan::Snap => (Outgoing::Snapshot(last_processed), last_processed),
        };
        self.send.push((id, first_packet));

        if let Some(link) = self.links.get_mut(&id) {
            link.feed = Some(Feed::new(id, LearnerKind::Observer, cursor));
        }
        Ok(plan == SyncPlan::Snap)
    }

    /// Sends NEWLEADER after a snapshot and every transaction that the snapshot may contain.
    pub(crate) fn on_snapshot_sent(&mut self, id: LinkId, follower: &Learner, view: &View) {
        let link = self.links.get(&id);
        if link.is_some_and(|link| link.phase == ObserverPhase::Snapshot) {
            self.send_new_leader(id, follower, view);
        }
    }

    fn send_new_leader(&mut self, id: LinkId, follower: &Learner, view: &View) {
        if let Some(link) = self.links.get_mut(&id) {
            link.phase = ObserverPhase::NewLeaderAck;
        }
        self.send_to(id, wire::new_leader(follower.epoch, view));
    }

    /// Handles an observer's packet. Returns the message to forward to the leader, if any. An
    /// invalid packet closes the connection.
    pub(crate) fn on_packet(
        &mut self,
        id: LinkId,
        packet: QuorumPacket,
        follower: &Learner,
        view: &View,
    ) -> Option<LearnerMessage> {
        self.handle_packet(id, packet, follower, view)
            .unwrap_or_else(|reason| {
                self.links.remove(&id);
                self.close.push((id, reason));
                None
            })
    }

    /// Sends a committed transaction to the observers. `designated` is the next leader if the
    /// transaction is a reconfiguration.
    pub(crate) fn inform(&mut self, zxid: Zxid, txn: &Bytes, designated: Option<ServerId>) {
        let Some(history) = &mut self.history else {
            return;
        };
        history.committed.push(Proposal {
            zxid,
            txn: txn.clone(),
        });
        history.last_txn = zxid;
        if let Some(leader) = designated {
            for feed in self.links.values_mut().flat_map(|link| &mut link.feed) {
                feed.designate(zxid, leader);
            }
        }
        self.advance_feeds();
    }

    /// Closes the connections that have timed out, and sends a PING to the serving observers. Call
    /// this for each PING from the leader.
    pub(crate) fn expire_and_ping_observers(&mut self, follower: &Learner) {
        let config = &follower.config;
        let silent = self.links.extract_if(.., |_, link| {
            let ticks = match link.phase {
                ObserverPhase::Serving => config.sync_limit,
                _ => config.init_limit,
            };
            let limit_ms = config.tick_time_ms * u64::from(ticks);
            link.active_at
                .is_some_and(|at| follower.now.ms_since(at) > limit_ms)
        });
        self.close
            .extend(silent.map(|(id, _)| (id, "timed out waiting for a packet".to_owned())));
        for (&id, link) in &self.links {
            if link
                .feed
                .as_ref()
                .is_some_and(|feed| feed.stage == FeedStage::UpToDate)
            {
                let ping = QuorumPacket::without_payload(packet::PING, follower.last_committed);
                self.send.push((id, Outgoing::Packet(ping)));
            }
        }
    }

    /// Queues a packet for an observer, if it is still connected. Except for a lease response, it
    /// follows the commits so far.
    pub fn send_to(&mut self, id: LinkId, packet: QuorumPacket) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        match (&mut link.feed, &self.history) {
            (Some(feed), Some(history)) if packet.kind != packet::LEASE => {
                feed.hold(history.last_txn, packet);
                self.advance_feeds();
            }
            _ => self.send.push((id, Outgoing::Packet(packet))),
        }
    }

    /// Returns the ids of all observer connections.
    pub fn links(&self) -> impl Iterator<Item = LinkId> {
        self.links.keys().copied()
    }

    /// Handles a packet according to the connection's phase. An error is the reason to close the
    /// connection.
    fn handle_packet(
        &mut self,
        id: LinkId,
        packet: QuorumPacket,
        follower: &Learner,
        view: &View,
    ) -> Result<Option<LearnerMessage>, String> {
        let Some(link) = self.links.get_mut(&id) else {
            return Ok(None);
        };

        let describe = |error: DecodeError| error.to_string();
        let epoch_start = Zxid::new(follower.epoch, 0);
        match (link.phase, packet.kind) {
            (ObserverPhase::Info, packet::OBSERVERINFO) => {
                let info = wire::read_learner_info(&packet).map_err(describe)?;
                link.sid = info.sid.unwrap_or(ServerId::NONE);
                link.phase = ObserverPhase::AckEpoch;
                self.send_to(id, wire::leader_info(follower.epoch));
            }
            (ObserverPhase::AckEpoch, packet::ACKEPOCH) => {
                if self.reject_if_commit_is_missing(id, follower, &packet) {
                    return Ok(None);
                }
                if !self.start_sync(id, follower, packet.zxid)? {
                    self.send_new_leader(id, follower, view);
                } else if let Some(link) = self.links.get_mut(&id) {
                    link.active_at = None;
                    link.phase = ObserverPhase::Snapshot;
                }
            }
            (ObserverPhase::NewLeaderAck, packet::ACK) if packet.zxid == epoch_start => {
                link.phase = ObserverPhase::Serving;
                let up_to_date = QuorumPacket::without_payload(packet::UPTODATE, Zxid::NONE);
                self.send_to(id, up_to_date);
            }
            (ObserverPhase::NewLeaderAck | ObserverPhase::Serving, packet::ACK) => {}
            (ObserverPhase::Serving, packet::PING) => self
                .touched
                .extend(wire::read_ping_reply(&packet).map_err(describe)?),
            (ObserverPhase::Serving, packet::REVALIDATE | packet::LEASE | packet::REQUEST) => {
                return LearnerMessage::decode(id, link.sid, packet)
                    .map(Some)
                    .map_err(describe);
            }
            (_, kind) => return Err(format!("unexpected {} packet", packet::name(kind))),
        }
        Ok(None)
    }
}
