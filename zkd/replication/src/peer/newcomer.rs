//! Keeps servers without data from forming a second ensemble while a static list grows.
//!
//! An empty server that learns that a member runs with another list stops voting until that member
//! sends the same list. The member is remembered while it is down, because a rolling restart takes
//! it down. If the added servers are a quorum by themselves, the empty server does not follow
//! either: with a copy of the data it would vote again, and the old list would still have a quorum.
//!
//! Apache has no such check. Waiting only withholds the vote of a server that has nothing to lose.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::log;
use zkd_state::data_state::{Participation, assess_member_list};
use zkd_state::quorum::{QuorumVerifier, View};

use super::{PeerCore, QuorumPeer, Role};
use crate::election::Notification;
use crate::zab::History;

/// How long a quorum of empty servers waits for members that have not replied, in ms.
const NO_DATA_FINALIZE_WAIT_MS: u64 = 1_000;

impl QuorumPeer {
    /// Compares the sender's list with that of this server, if this server is empty and LOOKING.
    pub(super) fn compare_member_list_if_empty(
        &mut self,
        from: ServerId,
        notification: &Notification,
    ) {
        let core = &mut self.core;
        let is_newcomer = matches!(&self.role, Role::Looking(role) if is_empty(&role.history));
        if !is_newcomer || !core.config.view.is_participant(from) {
            return;
        }
        let before = core.conflicts.participation();
        match core.conflicting_rule(from, notification) {
            Some(theirs) => core.restrict_until_lists_match(from, &theirs),
            None => _ = core.conflicts.member_list_conflicts.remove(&from),
        }
        if core.conflicts.participation() != before {
            self.restart_election("a member list conflict has appeared or was resolved");
        }
    }
}

impl PeerCore {
    /// Sets up the next election. An empty server waits longer for missing voters, so that a member
    /// with data can respond before the empty servers elect one of themselves.
    pub(super) fn set_finalize_wait_for_history(&mut self, history: &History) {
        let wait_ms = if is_empty(history) {
            Some(NO_DATA_FINALIZE_WAIT_MS)
        } else {
            self.conflicts.member_list_conflicts.clear();
            None
        };
        if let Some(election) = &mut self.election {
            election.set_wait_for_data(wait_ms);
        }
    }

    /// Returns the quorum rule of `from` if it differs from this server's and may be in use.
    fn conflicting_rule(
        &self,
        from: ServerId,
        notification: &Notification,
    ) -> Option<QuorumVerifier> {
        let own = &self.config.view;
        match notification.state {
            ServerState::Standalone => return Some(QuorumVerifier::majority([from])),
            ServerState::Looking if notification.vote.zxid <= Zxid::ZERO => return None,
            _ => {}
        }
        let text = notification
            .config
            .as_ref()
            .filter(|text| *text != own.text())?;
        let theirs = View::parse(text).ok()?;
        // A sender that is not in its own list belongs to another ensemble, and merely has the
        // member's address.
        theirs.server(from)?;
        // That member will adopt this server's list.
        let is_superseded = self.is_reconfig_enabled() && theirs.version() < own.version();
        (!is_superseded && theirs.verifier() != own.verifier()).then(|| theirs.verifier().clone())
    }

    /// Restricts this empty server until `member` uses the same list. If the added servers are a
    /// quorum by themselves, this server does not follow either.
    fn restrict_until_lists_match(&mut self, member: ServerId, theirs: &QuorumVerifier) {
        let allowed = assess_member_list(self.config.view.verifier(), theirs);
        let effect = match allowed {
            Participation::Excluded => "neither votes nor follows",
            _ => "does not vote",
        };
        if self.conflicts.member_list_conflicts.insert(member, allowed) != Some(allowed) {
            let voters: Vec<_> = theirs.voters().iter().map(ServerId::to_string).collect();
            log::warn!(
                "waiting for server {member}: it runs with another member list (voters: {}), and this server has \
                 no data. To prevent a second quorum, this server {effect} until server {member} is restarted \
                 with the same list. Add servers one at a time. If server {member} is gone for good, restart \
                 this server",
                voters.join(", ")
            );
        }
    }
}

/// Returns how much longer than usual this server may take to decide an election, in ms. Learners
/// that have decided sooner must be kept waiting for that long, or each round would fail again.
pub(super) fn extra_wait_ms(history: &History) -> u64 {
    if is_empty(history) {
        NO_DATA_FINALIZE_WAIT_MS
    } else {
        0
    }
}

fn is_empty(history: &History) -> bool {
    history.last_zxid == Zxid::ZERO && history.current_epoch == Epoch(0)
}
