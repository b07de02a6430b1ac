//! Handles servers whose history conflicts with that of a serving quorum.
//!
//! Zab guarantees that no quorum serves in an older epoch than a voter's `currentEpoch`. If one
//! does, an operator has restored or wiped servers, or attached a foreign volume, and only the
//! operator knows which history to keep. Both are preserved: the quorum keeps serving, and the
//! single server is quarantined until it restarts. It neither votes nor follows. The exception is a
//! quorum whose data tree was never written to; it yields, so that one surviving server can recover
//! an ensemble.
//!
//! Apache's leader keeps such a server out too, but that server wins the next election.

use std::collections::{BTreeMap, BTreeSet};

use super::{PeerCore, QuorumPeer};
use crate::election::{Election, Vote};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::tree::DataTree;
use crate::zab::leader::Leader;
use crate::zab::{Conflict, History};

/// Number of consecutive rejections by a leader after which a server pauses between attempts.
const REJECTIONS_BEFORE_PAUSE: u32 = 8;
/// The length of that pause in ms.
const REJECTION_PAUSE_MS: u64 = 500;
/// The latest `acceptedEpoch` for which a leader starts an election. A later one is probably
/// corrupt, and exceeding it could use up the ensemble's 31-bit epochs.
const EPOCH_TO_EXCEED_MAX: Epoch = Epoch(1 << 30);

/// The extent to which a server takes part in the ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Participation {
    Full,
    /// The server does not vote, but follows an established leader.
    FollowOnly,
    /// The server neither votes nor follows.
    Excluded,
}

/// The conflicts that keep this server, or another one, out of the ensemble.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// True if this server's history is from a later epoch than that of a serving quorum.
    is_quarantined: bool,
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
    pub(super) fn participation(&self) -> Participation {
        if self.is_quarantined {
            Participation::Excluded
        } else {
            let allowed = self.member_list_conflicts.values().copied();
            allowed.max().unwrap_or(Participation::Full)
        }
    }
}

impl PeerCore {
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

    /// Warns once that `sid` cannot join. `other` is set if another voter is the reason.
    fn log_kept_out(&mut self, sid: ServerId, accepted: Epoch, other: Option<ServerId>) {
        let kept_out = &mut self.conflicts.kept_out;
        let epoch = kept_out.epoch;
        if !kept_out.logged.insert((sid, other)) {
            return;
        }
        match other {
            Some(other) => tracing::warn!(
                "server {sid} cannot join before the next election: it has accepted epoch {accepted}, but this \
                 quorum serves in epoch {epoch}. This leader starts that election once server {other} follows it \
                 or is known to have no later data"
            ),
            None => tracing::warn!(
                "keeping server {sid} out: it has accepted epoch {accepted}, but this quorum serves in epoch \
                 {epoch}. It probably missed a restore or has the data of another ensemble. {}",
                remedy(sid)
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
        history: &History,
    ) {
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
            election.pause_joining(self.now.instant + REJECTION_PAUSE_MS);
        }
        let Some(epoch) = offered else { return };
        if epoch < history.current_epoch
            && history.last_zxid != Zxid::NONE
            && self.config.view.is_participant(me)
        {
            conflicts.is_quarantined = true;
            tracing::warn!(
                "staying out of the ensemble: server {leader} leads a quorum in epoch {epoch}, but this server's \
                 data is from epoch {} (last zxid {}). It probably missed a restore or has the data of another \
                 ensemble. It neither votes nor follows until it is restarted. {}",
                history.current_epoch,
                history.last_zxid,
                remedy(me)
            );
        } else if conflicts.rejections == REJECTIONS_BEFORE_PAUSE {
            tracing::warn!(
                "failed to join server {leader}: it leads in epoch {epoch}, and this server has accepted epoch {}. \
                 This server can join after the next election. {}",
                history.accepted_epoch,
                remedy(me)
            );
        }
    }
}

impl QuorumPeer {
    /// Ends the quarantine once the operator has emptied the other servers.
    pub(super) fn end_quarantine_if_peers_empty(&mut self) {
        let core = &mut self.core;
        if core.conflicts.is_quarantined
            && (core.election.iter()).any(Election::has_quorum_of_empty_peers)
        {
            core.conflicts.is_quarantined = false;
            self.restart_election("the other servers are empty now");
        }
    }
}

/// Returns the operator's two options for resolving a conflict with server `sid`.
fn remedy(sid: ServerId) -> String {
    format!(
        "To keep the quorum's data: stop server {sid}, move its version-2 directories away and start it. To keep \
         the data of server {sid}: stop all servers, move the version-2 directories of the others away, and start \
         server {sid} first"
    )
}

/// Returns true if no client has ever changed the tree. Sessions do not count.
pub(crate) fn has_no_client_changes(tree: &DataTree) -> bool {
    let root = tree.node("/").map(|node| node.stat());
    tree.node_count() <= DataTree::new().node_count()
        && root.is_some_and(|stat| stat.mzxid.max(stat.pzxid) == Zxid::ZERO && stat.aversion == 0)
}
