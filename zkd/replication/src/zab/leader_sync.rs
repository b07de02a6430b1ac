//! The leader's side of learner synchronization: sends a DIFF, TRUNC or SNAP, and then NEWLEADER.
//!
//! `sync_plan` chooses the mode. A learner that is behind the in-memory committed log still gets a
//! DIFF if the transaction log has the missing transactions and they are cheaper than a snapshot,
//! or if the learner holds client connections.
//! The learner's [`Feed`] sends everything after the first packet.
//!
//! Apache counterparts: `LearnerHandler.syncFollower`, `queueCommittedProposals`,
//! `Leader.startForwarding`.

use zkd_proto::event::{PeerEvent, SyncMode};
use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::{QuorumPacket, packet};

use super::committed_log::CommittedLog;
use super::feed::{Feed, FeedSource};
use super::heartbeat::PingId;
use super::leader::{Leader, LeaderPhase};
use super::learner::LearnerKind;
use super::learner_handler::{LearnerLink, LinkPhase};
use super::sync_plan::SyncPlan;
use super::{Outgoing, Proposal, ReadTxns, wire};

impl Leader {
    /// Starts the synchronization of a learner (TLA+ `LeaderSyncFollower`), or first checks in the
    /// background whether the transaction log can save a SNAP.
    pub(super) fn start_learner_sync(&mut self, link: LinkId) {
        if self.reject_if_commit_is_missing(link) {
            return;
        }
        let Some(learner) = self.links.get(&link) else {
            return;
        };
        let after = self.sync_start(learner);
        let until = self.writes.last_txn();
        let is_txn = |zxid: Zxid| zxid > Zxid::ZERO && zxid.counter() != 0;
        let oldest = self.writes.history().committed.oldest_zxid();
        let may_diff = is_txn(after) && !self.snap_only_learners.contains(&learner.sid);
        if self.plan(learner) == SyncPlan::Snap && may_diff && Some(after) < oldest {
            // The files cannot always prove that this epoch directly follows the inherited history.
            let after = match after == self.discovery.leader_summary.last_zxid {
                true => Zxid::new(self.epoch(), 0),
                false => after,
            };
            self.out.read.push(ReadTxns { link, after, until });

            let deadline = self.now + self.first_read_limit_ms();
            if let Some(learner) = self.links.get_mut(&link)
                && !planted::is(Planted::IndexIgnored)
            {
                learner.silence_deadline.get_or_insert(deadline);
            }
        } else {
            self.sync_or_throttle_learner(link, None);
        }
    }

    /// Returns the zxid from which a learner is synchronized: its last one, unless it can discard
    /// the proposals of an earlier leader without changing its tree.
    ///
    /// Apache sends a SNAP for those once the new epoch has a transaction, because its learners exit
    /// if they lack the zxid of a TRUNC. A zkd learner then requests a SNAP.
    fn sync_start(&self, link: &LearnerLink) -> Zxid {
        // This leader's history has nothing between these two zxids.
        let inherited = self.discovery.leader_summary.last_zxid;
        let is_discarded = (inherited..Zxid::new(self.epoch(), 0)).contains(&link.last_zxid)
            && !planted::is(Planted::StaleEpoch);
        match link.applied_zxid {
            Some(applied) if is_discarded && applied <= inherited => inherited,
            _ => link.last_zxid,
        }
    }

    /// Sends a SNAP to the learners that wait for the first read of the transaction log. Call this
    /// while the disk is stalled: the quorum may need them in its place. No history may be sent
    /// during discovery.
    pub(crate) fn sync_waiting_learners_from_memory(&mut self) {
        for id in self.link_ids(LearnerLink::awaits_history) {
            self.sync_without_log(id);
        }
    }

    /// Returns how long a learner may wait for the first read of the transaction log, in ms. The
    /// learner waits for at most `initLimit`, and the DIFF would read the same range again.
    pub(super) fn first_read_limit_ms(&self) -> u64 {
        self.init_limit_ms() / 4
    }

    /// Sends a SNAP to a learner for which the transaction log could not be read in time.
    pub(super) fn on_first_read_timeout(&mut self, id: LinkId) {
        self.out.warnings.push(format!(
            "reading the transaction log for server {} has taken {} ms; sending a SNAP instead of \
             a DIFF; check the volume of dataLogDir",
            self.links[&id].sid,
            self.first_read_limit_ms()
        ));
        self.sync_without_log(id);
    }

    /// Synchronizes a learner from memory, and ignores the result of its pending read or lookup.
    fn sync_without_log(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.committed_zxid = None;
            link.has_obsolete_read = link.commit_in_lookup.take().is_none();
        }
        self.sync_or_throttle_learner(id, None);
    }

    /// Restarts `initLimit` if the epoch waits for the learner `id`, which has just received more
    /// of the history. Otherwise a transfer that takes longer would start again forever.
    fn on_sync_progress(&mut self, id: LinkId) {
        let link = self.links.get(&id);
        if self.phase == LeaderPhase::Synchronizing && link.is_some_and(|link| self.votes(link)) {
            self.restart_phase_timer();
        }
    }

    /// Returns true if the epoch waits for a voter whose SNAP is still being sent. A transfer that
    /// makes no progress ends with its connection.
    pub(super) fn is_sending_snapshot_to_voter(&self) -> bool {
        let mut links = self.links.values();
        links.any(|link| link.is_receiving_snapshot() && self.votes(link))
    }

    fn votes(&self, link: &LearnerLink) -> bool {
        link.kind == LearnerKind::Participant && self.rule.is_voter(link.sid)
    }

    /// Returns true if the followers are a quorum only with one that waits for this server's
    /// transaction log.
    pub(crate) fn is_quorum_waiting_for_log(&self) -> bool {
        let feed = |sid| {
            self.links
                .values()
                .find_map(|it| it.feed.as_ref().filter(|_| it.sid == sid))
        };
        self.rule.is_quorum(|sid| feed(sid).is_some())
            && !self
                .rule
                .is_quorum(|sid| feed(sid).is_some_and(|it| !it.is_reading))
    }

    /// Returns true if the learner has been sent its DIFF, TRUNC or SNAP.
    pub(crate) fn is_feeding(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|link| link.feed.is_some())
    }

    /// Returns true if the learner may get a DIFF that costs more than a SNAP.
    pub(crate) fn allows_oversized_diff(&self, id: LinkId) -> bool {
        self.links
            .get(&id)
            .is_some_and(|link| link.allows_oversized_diff)
    }

    /// Continues a learner's feed with transactions from the transaction log. If the first read
    /// fails, the learner gets the in-memory plan, normally a SNAP.
    pub(super) fn on_txns_read(&mut self, id: LinkId, txns: Option<Vec<Proposal>>) {
        let is_established = self.is_established();
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if std::mem::take(&mut link.has_obsolete_read) {
            return;
        }

        if let Some(feed) = &mut link.feed {
            if !feed.on_read(txns) {
                self.close(id, "the transactions that it lacks were purged");
            }
        } else if link.phase == LinkPhase::AwaitingSync {
            // Until the epoch is established, all clients may be waiting for this learner.
            if txns.is_none() && is_established && link.holds_clients && !link.allows_oversized_diff
            {
                link.allows_oversized_diff = true;
                return self.start_learner_sync(id);
            }

            let link = &self.links[&id];
            let mut feed = Feed::new(id, link.kind, self.sync_start(link));
            let can_diff = feed.on_read(txns);
            self.sync_or_throttle_learner(id, can_diff.then_some(feed));
        }
    }

    /// Opens a learner's window. Until a PING has reached it, that progress shows that it is alive.
    pub(super) fn on_flushed(&mut self, id: LinkId) {
        self.on_sync_progress(id);

        let until = self.now + self.init_limit_ms();
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.feed.iter_mut().for_each(Feed::on_flushed);
        if link.acked_ping == PingId::default() {
            link.silence_deadline = link.silence_deadline.map(|at| at.max(until));
            link.assumed_alive_until = link.assumed_alive_until.max(until);
        }
    }

    /// Sends each learner what its window allows, and keeps the rest in memory as far as possible.
    pub(super) fn advance_feeds(&mut self) {
        if self.is_over() {
            return;
        }
        let source = FeedSource {
            committed: &self.writes.history().committed,
            last_txn: self.writes.last_txn(),
            epoch_start: Zxid::new(self.discovery.epoch(), 0),
            outstanding: self.proposals.outstanding(),
            window: self.limits.link_window,
        };
        let mut oldest = None::<Zxid>;
        for link in self.links.values_mut() {
            let Some(feed) = &mut link.feed else {
                continue;
            };
            let read = match self.sole_recipient {
                Some((sid, last_shared)) if sid != link.sid => {
                    feed.advance(&source.committed_until(last_shared), &mut self.out.send)
                }
                _ => feed.advance(&source, &mut self.out.send),
            };
            self.out.read.extend(read);
            oldest = Some(oldest.map_or(feed.position(), |zxid| zxid.min(feed.position())));
        }
        self.writes.retain_committed(oldest, self.logged_until);
    }

    /// Returns the synchronization plan for a learner.
    fn plan(&self, link: &LearnerLink) -> SyncPlan {
        if self.snap_only_learners.contains(&link.sid) {
            return SyncPlan::Snap;
        }
        let peer_last = self.sync_start(link);
        let (last_txn, committed) = (self.writes.last_txn(), &self.writes.history().committed);
        SyncPlan::new(peer_last, self.last_processed(), last_txn, committed)
    }

    /// Returns the zxid of the leader's tree. It shows the new epoch only after a quorum has
    /// acknowledged NEWLEADER (ZOOKEEPER-790). Otherwise a learner could store a zxid of an epoch
    /// that is never established, and appear newer than servers with more transactions.
    fn last_processed(&self) -> Zxid {
        let applied = self.writes.last_delivered_zxid();
        if self.phase == LeaderPhase::Broadcast {
            applied.max(Zxid::new(self.epoch(), 0))
        } else {
            applied
        }
    }

    /// Synchronizes a learner, or disconnects an observer if too many synchronizations of the same
    /// kind are running; the observer retries. Voters are never throttled, because the quorum may
    /// depend on them.
    pub(super) fn sync_or_throttle_learner(&mut self, id: LinkId, from_log: Option<Feed>) {
        let Some(link) = self.links.get(&id) else {
            return;
        };
        let uses_snap = from_log.is_none() && self.plan(link) == SyncPlan::Snap;
        let is_same_kind = |link: &&LearnerLink| {
            (link.phase == LinkPhase::Syncing || link.is_receiving_snapshot())
                && link.uses_snap == uses_snap
        };
        let max = self.config.observer_syncs_max[usize::from(uses_snap)];
        if link.kind == LearnerKind::Observer
            && self.links.values().filter(is_same_kind).count() >= max
        {
            let key = if uses_snap { "Snap" } else { "Diff" };
            let reason =
                format!("too many concurrent syncs: leader.maxConcurrent{key}Syncs allows {max}");
            self.close(id, &reason);
            return;
        }
        if uses_snap && self.start_commit_lookup(id) {
            return;
        }
        if let Some(link) = self.links.get_mut(&id) {
            link.uses_snap = uses_snap;
        }
        self.send_history(id, from_log);
    }

    /// Sends the DIFF, TRUNC or SNAP and starts the learner's feed at the same position, so that no
    /// transaction can fall between them (ZOOKEEPER-962, 3104). `from_log` replaces a SNAP.
    fn send_history(&mut self, id: LinkId, from_log: Option<Feed>) {
        debug_assert!(
            self.phase >= LeaderPhase::Synchronizing,
            "a learner is synchronized only after a quorum has accepted the epoch"
        );
        let Some(link) = self.links.get(&id) else {
            return;
        };
        let sid = link.sid;
        let kind = link.kind;
        let peer_last = link.last_zxid;
        self.unsynchronized_voters.remove(&sid);

        let committed = &self.writes.history().committed;
        if is_outside_leader_history(peer_last, committed) {
            self.out.warnings.push(discard_warning(sid, peer_last));
        }

        let start = self.sync_start(link);
        let plan = match from_log {
            Some(_) => SyncPlan::Diff {
                to: self.writes.last_txn(),
                cursor: start,
            },
            None => self.plan(link),
        };
        let (mode, to, mut cursor) = match plan {
            SyncPlan::Diff { cursor, .. } if start < peer_last => (SyncMode::Trunc, start, cursor),
            SyncPlan::Diff { to, cursor } => (SyncMode::Diff, to, cursor),
            SyncPlan::Trunc { to, cursor } => (SyncMode::Trunc, to, cursor),
            // Transactions that are committed but not yet applied follow the snapshot.
            SyncPlan::Snap => (SyncMode::Snap, self.last_processed(), self.last_processed()),
        };
        if planted::is(Planted::DiffHole) && committed.after(cursor).nth(1).is_some() {
            cursor = committed
                .after(cursor)
                .next()
                .map_or(cursor, |txn| txn.zxid);
        }

        let first_packet = |kind| {
            Outgoing::Packet(match link.allows_oversized_diff {
                true => wire::oversized_diff(kind, to, self.writes.last_txn()),
                false => QuorumPacket::without_payload(kind, to),
            })
        };
        self.out.send.push(match mode {
            SyncMode::Diff => (id, first_packet(packet::DIFF)),
            SyncMode::Trunc => (id, first_packet(packet::TRUNC)),
            SyncMode::Snap => (id, Outgoing::Snapshot(to)),
        });

        if let Some(link) = self.links.get_mut(&id) {
            link.feed = from_log.or_else(|| Some(Feed::new(id, kind, cursor)));
            link.silence_deadline = None;
        }
        self.advance_feeds();

        self.out.events.push(PeerEvent::Sync {
            learner: sid.0,
            mode,
            from: peer_last.0,
            to: to.0,
        });
        if mode != SyncMode::Snap {
            self.send_new_leader(id);
        }
    }

    /// Ends the synchronization of a learner whose snapshot has been written to its socket. The
    /// snapshot may contain effects of any transaction committed until now, so all of those precede
    /// NEWLEADER: an Apache learner compares digests for what it applies after NEWLEADER.
    pub(super) fn on_snapshot_sent(&mut self, id: LinkId) {
        if self
            .links
            .get(&id)
            .is_some_and(LearnerLink::is_receiving_snapshot)
        {
            self.on_sync_progress(id);
            self.send_new_leader(id);
        }
    }

    /// Sends NEWLEADER after every transaction that is committed so far.
    fn send_new_leader(&mut self, id: LinkId) {
        let deadline = self.now + self.init_limit_ms();
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.phase = LinkPhase::Syncing;
        link.silence_deadline = Some(deadline);
        self.send(id, wire::new_leader(self.epoch(), self.newleader_view()));
    }
}

impl LearnerLink {
    /// Returns whether the learner has sent ACKEPOCH, and was not sent a DIFF, TRUNC or SNAP yet.
    pub(super) fn awaits_history(&self) -> bool {
        self.phase == LinkPhase::AwaitingSync && self.feed.is_none()
    }

    /// Returns whether a SNAP is being sent. Meanwhile the learner has no deadline.
    pub(super) fn is_receiving_snapshot(&self) -> bool {
        self.phase == LinkPhase::AwaitingSync && self.uses_snap
    }
}

/// Returns true if the learner's last transaction is not in the leader's history: it lies after the
/// leader's last one, or between two consecutive ones.
fn is_outside_leader_history(peer_last: Zxid, committed: &CommittedLog) -> bool {
    // A zxid with counter 0 marks the start of an epoch and is not a transaction.
    let known = committed.at_or_before(peer_last);
    peer_last.counter() != 0 && known.is_some_and(|known| known != peer_last)
}

fn discard_warning(sid: ServerId, peer_last: Zxid) -> String {
    format!(
        "server {sid} has transactions up to {peer_last} that this leader lacks, and must discard \
         them to join. Normally they were never acknowledged to a client. If servers lost their data \
         or an old backup was restored, they may be the only copy of acknowledged writes; a server that \
         can tell stays out, and reports a conflict"
    )
}
