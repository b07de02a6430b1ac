//! Handles servers whose history conflicts with that of a serving quorum.
//!
//! Zab guarantees that no quorum serves in an older epoch than a voter's `currentEpoch`. If one
//! does, an operator has restored or wiped servers, or attached a foreign volume, and only the
//! operator knows which history to keep. Both are preserved: the quorum keeps serving, and the
//! single server is quarantined. It neither votes nor follows; after a restart, it compares its
//! data with the leader's again. A side whose data tree was never written to yields instead.
//! [`zkd_state::data_state`] has these rules, and this module carries them out.
//!
//! Apache's leader keeps such a server out too, but that server wins the next election.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::ids::{Epoch, ServerId, SessionId, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::{QuorumPacket, packet};
pub(super) use zkd_state::data_state::Participation;
use zkd_state::data_state::{
    DataReason, DataState, LeaderVerdict, ProtectedData, assess_leader_epoch, has_no_client_changes,
};
use zkd_state::tree::DataTree;

use super::{HistoryDefect, PeerCore, QuorumPeer, WriteBatch};
use crate::election::{Election, Vote};
use crate::zab::leader::Leader;
use crate::zab::{Conflict, History, Write, ZabPhase};

/// Number of consecutive rejections by a leader after which a server pauses between attempts.
const REJECTIONS_BEFORE_PAUSE: u32 = 8;
/// The latest `acceptedEpoch` for which a leader starts an election. A later one is probably
/// corrupt, and exceeding it could use up the ensemble's 31-bit epochs.
const EPOCH_TO_EXCEED_MAX: Epoch = Epoch(1 << 30);

/// The conflicts that keep this server, or another one, out of the ensemble.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// This server's last zxid, if its history is in conflict with a leader's.
    quarantined_at: Option<Zxid>,
    /// The state in which the server started, until it is synchronized with a quorum.
    start_reason: DataReason,
    protected: ProtectedData,
    /// Why the tree of the current leader was rejected, if it was.
    tree_verdict: Option<LeaderVerdict>,
    /// The last published state, and whether the server was synchronized then.
    published: Option<(DataReason, bool)>,
    /// While this server is empty: the members that run with a different list, and the
    /// participation that each conflict permits.
    pub(super) member_list_conflicts: BTreeMap<ServerId, Participation>,
    /// The latest epoch accepted by a voter whose history was not ahead of this leader's. This
    /// server's next epoch exceeds it, even if that voter connects after the epoch is chosen.
    /// Otherwise a slow voter would force one election for each epoch in between.
    pub(super) epoch_to_exceed: Epoch,
    /// Consecutive connections to a leader that ended before an epoch was agreed.
    rejections: u32,
    kept_out: KeptOutVoters,
}

/// The voters that could not join in one epoch in which this server led.
#[derive(Debug, Default)]
struct KeptOutVoters {
    epoch: Epoch,
    /// The voters whose history was ahead of the quorum's.
    ahead: BTreeSet<ServerId>,
    /// The voters for which a warning has been logged, each with the other voter that it named.
    logged: BTreeSet<(ServerId, Option<ServerId>)>,
}

impl Conflicts {
    /// Returns true if the leader's tree may replace this server's. Otherwise the role must end.
    pub(super) fn admit_tree(&mut self, theirs: &DataTree) -> bool {
        let verdict = self.protected.assess_leader_tree(theirs);
        self.tree_verdict = Some(verdict).filter(|it| *it != LeaderVerdict::Compatible);
        self.tree_verdict.is_none()
    }

    /// Returns false for CONFLICT. Applies [`Self::admit_tree`] to a TRUNC that would leave an empty
    /// tree, because a leader without any zxid cannot be asked for a SNAP.
    #[inline]
    pub(super) fn admit_packet(&mut self, packet: &QuorumPacket) -> bool {
        match packet.kind {
            packet::CONFLICT => {
                self.tree_verdict = Some(LeaderVerdict::Conflict);
                false
            }
            packet::TRUNC if packet.zxid == Zxid::ZERO => self.admit_tree(&DataTree::new()),
            _ => true,
        }
    }

    /// Returns true for a TRUNC to the start of an epoch, which is where the history of an unused
    /// leader ends. Apache ZooKeeper and earlier releases send no SNAP by themselves.
    #[inline]
    pub(super) fn requires_snap_instead_of(&self, packet: &QuorumPacket) -> bool {
        packet.kind == packet::TRUNC
            && packet.zxid.counter() == 0
            && !matches!(self.protected, ProtectedData::None)
    }

    fn end_quarantine(&mut self) {
        self.quarantined_at = None;
        if self.start_reason.state() == DataState::Conflict {
            self.start_reason = DataReason::Intact;
        }
    }

    pub(super) fn participation(&self) -> Participation {
        if self.quarantined_at.is_some() {
            Participation::Excluded
        } else if self.start_reason.state() == DataState::Conflict {
            Participation::FollowOnly
        } else {
            let allowed = self.member_list_conflicts.values().copied();
            allowed.max().unwrap_or(Participation::Full)
        }
    }
}

impl PeerCore {
    /// Returns the servers with which this one synchronizes only by SNAP, in either role: those with
    /// an ensemble id, if no client has changed this server's tree. This server may have been wiped
    /// and then used their zxids for sessions, so only the trees can be compared.
    pub(super) fn servers_requiring_snap(&self) -> BTreeSet<ServerId> {
        match has_no_client_changes(&self.server.tree().read()) {
            true => self.server.data_status().facts().servers_with_id.clone(),
            false => BTreeSet::new(),
        }
    }

    /// Protects the writes of a server that has served, like those of a starting one, if `leader`
    /// lacks the id. A leader with the id may have restored an empty tree on purpose.
    pub(super) fn protect_writes_from(&mut self, leader: ServerId) {
        let facts = self.server.data_status().facts();
        let lacks_id = facts.ensemble_id.is_some() && !facts.servers_with_id.contains(&leader);
        drop(facts);
        if lacks_id
            && matches!(self.conflicts.protected, ProtectedData::None)
            && self.data_reason() == DataReason::Intact
            && !has_no_client_changes(&self.server.tree().read())
        {
            self.conflicts.protected = ProtectedData::AnyWrite;
        }
    }

    /// Returns true if this server's `last_zxid` may denote another transaction on `leader`.
    ///
    /// A server that merely missed the first write looks like a wiped one. A SNAP would close the
    /// sessions that it holds, so it then relies on the digest check, as after any other divergence.
    pub(super) fn requires_snap_from(&self, leader: ServerId, last_zxid: Zxid) -> bool {
        let holds_sessions = || {
            let mut connections = self.server.connection_stats().into_iter();
            self.failover.is_some() && connections.any(|it| it.session != SessionId::NONE)
        };
        // Only the leader's own notification shows whether it has an id.
        let may_have_id = self
            .election
            .iter()
            .any(|it| it.has_history_of_unknown_origin(leader))
            || self
                .server
                .data_status()
                .facts()
                .servers_with_id
                .contains(&leader);
        matches!(self.conflicts.protected, ProtectedData::Writes(_))
            || last_zxid > Zxid::ZERO
                && may_have_id
                && has_no_client_changes(&self.server.tree().read())
                && !holds_sessions()
    }

    /// Handles the voters that conflict with this leader. The leader resigns only if the following
    /// election cannot lose a write: the quorum has no data, or no voter is ahead of the quorum.
    pub(super) fn resolve_conflicts(&mut self, leader: &mut Leader) {
        for conflict in leader.take_conflicts() {
            let is_unused = has_no_client_changes(&self.server.tree().read());
            match conflict {
                Conflict::LaterZxid(sid, zxid) if is_unused => leader.resign(&format!(
                    "server {sid} has transactions up to {zxid}, and this quorum has no data"
                )),
                Conflict::LaterZxid(..) => {}
                Conflict::LaterEpoch(sid, accepted) => {
                    self.resolve_later_epoch(leader, sid, accepted, is_unused)
                }
            }
        }
    }

    /// Handles a voter that has accepted a later epoch than the leader's. If that epoch was never
    /// established, a still later one lets the voter join.
    fn resolve_later_epoch(
        &mut self,
        leader: &mut Leader,
        sid: ServerId,
        accepted: Epoch,
        is_unused: bool,
    ) {
        let epoch = leader.epoch();
        self.record_voter_ahead(sid, leader);
        let may_join = accepted <= EPOCH_TO_EXCEED_MAX && self.is_not_ahead_of_quorum(sid, leader);

        // Any voter can win the election, not only the one that asks for it.
        let mut voters = self.config.view.verifier().voters().iter().copied();
        let possibly_ahead = voters.find(|&voter| {
            !leader.has_or_adopts_history(voter) && !self.is_not_ahead_of_quorum(voter, leader)
        });
        let is_election_safe = may_join && possibly_ahead.is_none();
        if is_election_safe {
            self.conflicts.epoch_to_exceed = self.conflicts.epoch_to_exceed.max(accepted);
        }

        if leader.is_over() {
            return;
        }
        if is_election_safe || is_unused {
            return leader.resign(&format!(
                "server {sid} has accepted epoch {accepted}, which is later than {epoch}"
            ));
        }

        // A voter that has adopted another server's vote reports that server's history.
        let candidate = self.looking_vote_of(sid).map(|vote| vote.leader);
        let other = possibly_ahead.filter(|_| may_join).or(candidate);
        let other = other.filter(|&other| other != sid && !leader.has_or_adopts_history(other));
        self.log_kept_out(sid, accepted, other);
    }

    /// Ends an established leadership that has lost its quorum to a later epoch. The voters in that
    /// epoch may need this server for an election, and dead connections stay open for `syncLimit`.
    ///
    /// As in [`Self::resolve_conflicts`], no voter that could win the election may lack this
    /// quorum's writes. A recent follower has them, because it can only have reached its epoch
    /// through Zab. Any other voter that is ahead may have missed a restore.
    pub(super) fn yield_if_replaced(&self, leader: &mut Leader) {
        let Some(election) = &self.election else {
            return;
        };
        let epoch = leader.epoch();
        let voters = election.voters_beyond_epoch(epoch, |sid| leader.has_later_epoch(sid));
        let Some(sid) = voters.first() else { return };

        let is_recent_follower =
            |sid| leader.is_recent_follower(sid) || planted::is(Planted::YieldsToAnyEpoch);
        let is_election_safe = voters
            .iter()
            .all(|&sid| is_recent_follower(sid) || self.is_not_ahead_of_quorum(sid, leader));

        // Only a recent follower shows that the later epoch is new. Without one, the silent
        // followers may merely be paused, and count until their connections close.
        let limit_ms = match self.server.options().modes.leader_timeout_ms {
            ms @ 1.. if voters.iter().any(|&sid| is_recent_follower(sid)) => ms.into(),
            _ => u64::MAX,
        };

        if is_election_safe
            && !leader.is_over()
            && !leader.has_responsive_quorum(self.now.instant, limit_ms)
        {
            leader.resign(&format!(
                "the quorum is silent, and server {sid} has a later epoch than {epoch}"
            ));
        }
    }

    /// Warns once that `sid` cannot join. `other` is set if another voter is the reason.
    fn log_kept_out(&mut self, sid: ServerId, accepted: Epoch, other: Option<ServerId>) {
        let kept_out = &mut self.conflicts.kept_out;
        let epoch = kept_out.epoch;
        if !kept_out.logged.insert((sid, other)) {
            return;
        }
        match other {
            Some(other) => log::warn!(
                "server {sid} cannot join before the next election: it has accepted epoch {accepted}, but this \
                 quorum serves in epoch {epoch}. This leader starts that election once server {other} follows it \
                 or is known to have no later data"
            ),
            None => log::warn!(
                "keeping server {sid} out: it has accepted epoch {accepted}, but this quorum serves in epoch \
                 {epoch}. It probably missed a restore or has the data of another ensemble. Run `zkd status` there"
            ),
        }
    }

    /// Remembers the candidate in the vote of `sid` if its zxid is beyond the leader's proposals.
    /// The quorum's zxid may overtake it later, but the two histories still differ.
    fn record_voter_ahead(&mut self, sid: ServerId, leader: &Leader) {
        let vote = self.looking_vote_of(sid);
        let kept_out = &mut self.conflicts.kept_out;
        if kept_out.epoch != leader.epoch() {
            *kept_out = KeptOutVoters {
                epoch: leader.epoch(),
                ..KeptOutVoters::default()
            };
        }
        let ahead = vote.filter(|vote| vote.zxid > leader.last_proposed());
        kept_out.ahead.extend(ahead.map(|vote| vote.leader));
    }

    /// Returns true if the last vote of `sid` shows that its history is not ahead of the quorum's.
    /// A server that has lost data votes without a zxid, but with the epoch of its remaining data.
    fn is_not_ahead_of_quorum(&self, sid: ServerId, leader: &Leader) -> bool {
        !self.conflicts.kept_out.ahead.contains(&sid)
            && self.looking_vote_of(sid).is_some_and(|vote| {
                vote.peer_epoch <= leader.epoch() && vote.zxid <= leader.last_committed()
            })
    }

    fn looking_vote_of(&self, sid: ServerId) -> Option<Vote> {
        self.election.as_ref()?.looking_vote_of(sid)
    }

    /// Handles the end of a connection to `leader`. `offered` is the epoch of its LEADERINFO, if
    /// one arrived.
    ///
    /// Repeated rejections pause further attempts, which would otherwise loop at network speed. A
    /// leader with an epoch below this server's `currentEpoch` puts this server into quarantine,
    /// because it would win the next election and overwrite the quorum's data.
    pub(super) fn on_leader_connection_ended(
        &mut self,
        leader: ServerId,
        offered: Option<Epoch>,
        history: &mut History,
    ) {
        if let Some(verdict) = self.conflicts.tree_verdict.take() {
            return self.on_tree_rejected(leader, verdict, history);
        }

        let me = self.server.options().server_id;
        let conflicts = &mut self.conflicts;
        let is_observer = self.config.view.is_observer(me);
        if offered.is_some_and(|epoch| is_observer || epoch >= history.accepted_epoch) {
            conflicts.rejections = 0;
            return;
        }

        conflicts.rejections = conflicts.rejections.saturating_add(1);
        if conflicts.rejections >= REJECTIONS_BEFORE_PAUSE
            && let Some(election) = &mut self.election
        {
            election.avoid_leader(self.now.instant);
        }

        let Some(epoch) = offered else { return };
        let tree = self.server.tree().read();
        let is_unused =
            has_no_client_changes(&tree) && tree.last_processed_zxid() >= history.last_zxid;
        drop(tree);
        let verdict = match history.last_zxid != Zxid::NONE && self.config.view.is_participant(me) {
            true => assess_leader_epoch(epoch, history.current_epoch, is_unused),
            false => LeaderVerdict::Compatible,
        };

        // One rejection may come from an Apache leader that has just been deposed.
        if verdict == LeaderVerdict::YieldToLeader
            && conflicts.rejections >= REJECTIONS_BEFORE_PAUSE
        {
            log::warn!(
                "this server has no client writes; going back to epoch {epoch} of server {leader}"
            );
            self.defect = HistoryDefect::Loss;
            (history.accepted_epoch, history.current_epoch) = (epoch, Epoch(0));
            self.store_epochs([Write::CurrentEpoch(Epoch(0)), Write::AcceptedEpoch(epoch)]);
        } else if verdict == LeaderVerdict::Conflict {
            conflicts.quarantined_at = Some(history.last_zxid);
            log::warn!(
                "staying out of the ensemble: server {leader} leads a quorum in epoch {epoch}, but this server's \
                 data is from epoch {} (last zxid {}). It probably missed a restore or has the data of another \
                 ensemble. It neither votes nor follows",
                history.current_epoch,
                history.last_zxid
            );
        } else if conflicts.rejections == REJECTIONS_BEFORE_PAUSE {
            log::warn!(
                "failed to join server {leader}: it leads in epoch {epoch}, and this server has accepted epoch {}. \
                 This server can join after the next election; start the servers that are down, and read the leader's \
                 server log",
                history.accepted_epoch
            );
        }
    }

    fn on_tree_rejected(
        &mut self,
        leader: ServerId,
        verdict: LeaderVerdict,
        history: &mut History,
    ) {
        let me = self.server.options().server_id;
        let may_lead = self.defect == HistoryDefect::None && self.config.view.may_lead(me);
        if verdict == LeaderVerdict::ReplaceLeader && may_lead {
            // The leader resigns when it sees the later epoch, unless a client has written by then.
            log::warn!(
                "this server has client writes, and the leader, server {leader}, has none; replacing that leader"
            );
            let epoch = history.accepted_epoch.next();
            (history.accepted_epoch, history.current_epoch) = (epoch, epoch);
            self.store_epochs([Write::AcceptedEpoch(epoch), Write::CurrentEpoch(epoch)]);
            return self.conflicts.end_quarantine();
        }

        self.conflicts.quarantined_at = Some(history.last_zxid);
        log::warn!(
            "staying out of the ensemble: the leader, server {leader}, lacks writes that this server \
             has acknowledged, for example znodes from standalone operation, or writes that other \
             servers have lost"
        );
    }

    fn store_epochs(&mut self, writes: [Write; 2]) {
        let batch_id = self.allocate_batch_id();
        self.out.batches.push(WriteBatch {
            write: writes.into(),
            batch_id,
            send_after_write: Vec::new(),
        });
    }

    fn data_reason(&self) -> DataReason {
        let conflicts = &self.conflicts;
        match self.defect {
            _ if conflicts.quarantined_at.is_some() => DataReason::OtherHistory,
            _ if conflicts.start_reason != DataReason::Intact => conflicts.start_reason,
            HistoryDefect::Loss => DataReason::MissingTxns,
            HistoryDefect::Content => DataReason::DigestMismatch,
            HistoryDefect::None if conflicts.member_list_conflicts.is_empty() => DataReason::Intact,
            HistoryDefect::None => DataReason::OtherMemberList,
        }
    }
}

impl QuorumPeer {
    /// Sets what startup has found out about the data. Call this before [`Self::start`].
    pub fn with_data_state(mut self, reason: DataReason, protected: ProtectedData) -> Self {
        if matches!(reason, DataReason::LostLogDir | DataReason::OtherServer) {
            self.core.defect = HistoryDefect::Loss;
        }
        self.core.conflicts.start_reason = reason;
        self.core.conflicts.protected = protected;
        self
    }

    /// Publishes the data state if it has changed.
    pub(super) fn track_data_state(&mut self) {
        let is_synchronized = self.zab_phase() == ZabPhase::Broadcast;
        let role = self.state();
        let core = &mut self.core;
        if core.conflicts.published == Some((core.data_reason(), is_synchronized)) {
            return;
        }
        if is_synchronized {
            core.conflicts.start_reason = DataReason::Intact;
            core.conflicts.protected = ProtectedData::None;
            core.conflicts.member_list_conflicts.clear();
        }
        let reason = core.data_reason();
        core.conflicts.published = Some((reason, is_synchronized));
        let status = core.server.data_status();
        status.members().set_role(is_synchronized.then_some(role));
        status.update(|facts| {
            facts.reason = reason;
            facts.conflict_zxid = core.conflicts.quarantined_at;
            facts.is_synchronized = is_synchronized;
            facts.was_synchronized |= is_synchronized;
            facts.has_met_other_ensemble &= !is_synchronized;
        });
    }

    /// Ends the quarantine once the operator has emptied the other servers.
    pub(super) fn end_quarantine_if_peers_empty(&mut self) {
        let core = &mut self.core;
        if core.data_reason() == DataReason::OtherHistory
            && core
                .election
                .iter()
                .any(Election::has_quorum_of_empty_peers)
        {
            core.conflicts.end_quarantine();
            self.restart_election("the other servers are empty now");
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_state::data_state::ClientWrites;

    use super::*;

    #[test]
    fn protected_writes_are_not_truncated_to_an_empty_tree() {
        let writes = ClientWrites::collect(&DataTree::new(), Zxid::ZERO, None);
        for (protected, may_be_emptied) in [
            (ProtectedData::None, true),
            (ProtectedData::AnyWrite, false),
            (ProtectedData::Writes(writes), false),
        ] {
            let mut conflicts = Conflicts {
                protected,
                ..Conflicts::default()
            };
            let mut admits = |kind, zxid| {
                conflicts.admit_packet(&QuorumPacket::without_payload(kind, Zxid(zxid)))
            };
            assert!(admits(packet::DIFF, 0) && admits(packet::TRUNC, 1));
            assert_eq!(admits(packet::TRUNC, 0), may_be_emptied);
        }
    }
}
