//! Gives an ensemble its id, spreads it over the quorum connections, and rejects servers of other
//! ensembles there. The peer sees none of this.
//!
//! A leader adds its identity to the response to a learner's lease probe, which only zkd sends.
//! From then on both sides may send *identity packets*: a REVALIDATE with nothing but the trailer.
//! A server without an id adopts that of its leader, and a leader that of a follower, because the
//! two share a history by then. No id comes from an observer: it may have missed a restore.
//!
//! So that one history does not get two ids, a leader chooses an id only once clients have changed
//! the data tree and all its learners have reported, and only if
//! - every voter is connected, or
//! - the first change was made under this leader.
//!
//! An ensemble with an Apache ZooKeeper server therefore gets no new id. The leader does not wait
//! for servers without a vote, so these choose no id, and adopt only one that its sender has stored.
//! A voter that is removed before any other has stored its id may later conflict with theirs, and
//! must then be wiped. The leader does not wait for such a server: it may have missed a restore, and
//! only an id keeps it from winning the next election.

use std::collections::BTreeMap;

use zkd_proto::ids::{LinkId, Zxid};
use zkd_proto::log;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_state::data_state::has_no_client_changes;
use zkd_state::pipeline::ZkServer;

use super::{Identity, SharedIdentity};
use crate::peer::lease::LEASE_PROBE_SESSION_ID;
use crate::peer::{Envelope, Input, QuorumPeer};
use crate::zab::leader::LearnerStatus;
use crate::zab::learner::LearnerKind;
use crate::zab::{Outgoing, ZabPhase, wire};

/// Action that the driver must perform for an [`IdentityExchange`].
#[derive(Debug)]
pub enum IdentityAction {
    /// Send this packet as it is.
    Send(LinkId, QuorumPacket),
    /// Close a link to a server of another ensemble.
    Close(LinkId),
    /// Update the `identity` files soon.
    Record,
}

/// State machine that sits between a driver's quorum connections and its peer.
pub struct IdentityExchange {
    own: SharedIdentity,
    has_ensemble_id: bool,
    is_voter: bool,
    /// True until the reporters have heard that this server has stored its new id.
    is_storing_id: bool,
    /// The links of the learners that have sent an identity packet, each with the id in it.
    reporters: BTreeMap<LinkId, Option<String>>,
    /// True from the start of a role with an unchanged data tree until a client changes the tree.
    began_unused: bool,
    actions: Vec<IdentityAction>,
}

impl IdentityExchange {
    /// Creates the exchange of a server whose data state has been published.
    pub fn new(own: SharedIdentity) -> Self {
        Self {
            has_ensemble_id: own.get().ensemble.is_some(),
            is_voter: false,
            is_storing_id: false,
            own,
            reporters: BTreeMap::new(),
            began_unused: false,
            actions: Vec::new(),
        }
    }

    /// Returns this server's identity.
    pub fn own(&self) -> &SharedIdentity {
        &self.own
    }

    /// Returns and clears the pending actions.
    #[inline]
    pub fn take_actions(&mut self) -> Vec<IdentityAction> {
        std::mem::take(&mut self.actions)
    }

    /// Adds the trailer to a learner's first packet and to the response to a lease probe.
    #[inline]
    pub fn sign(&self, envelope: &mut Envelope) {
        if let Envelope::Leader(_, outgoing) | Envelope::Learner(_, outgoing) = envelope
            && let Outgoing::Packet(packet) = outgoing
            && may_have_trailer(packet)
        {
            let own = self.own.get();
            let is_signed = match packet.kind {
                // A negative response may go to an Apache observer master that relays the probe.
                packet::REVALIDATE => *packet == wire::revalidated(LEASE_PROBE_SESSION_ID, true),
                _ => !own.is_empty(),
            };
            if is_signed {
                let data = packet.data.as_deref().unwrap_or_default();
                packet.data = Some(own.append_to(data).into());
            }
        }
    }

    /// Processes the identity in `input`. Returns false if the peer must not receive the input.
    #[inline]
    pub fn screen(&mut self, input: &Input) -> bool {
        match input {
            Input::LeaderPacket(link, packet) if may_have_trailer(packet) => {
                self.on_packet(*link, packet, true)
            }
            Input::LearnerPacket(link, packet) if may_have_trailer(packet) => {
                self.on_packet(*link, packet, false)
            }
            Input::LearnerClosed(link) => {
                self.reporters.remove(link);
                true
            }
            _ => true,
        }
    }

    fn on_packet(&mut self, link: LinkId, packet: &QuorumPacket, is_from_leader: bool) -> bool {
        let Some((message, theirs)) = packet.data.as_deref().and_then(Identity::split_from) else {
            return true;
        };

        let own = self.own.get();
        if own.conflicts_with(&theirs) {
            log::warn!(
                "closed a quorum connection: the other server belongs to another ensemble \
                 ({theirs}) than this server ({own}); check the addresses of both"
            );
            self.own
                .status
                .record_other_ensemble(None, own.describe_restore_mismatch(&theirs));
            self.actions.push(IdentityAction::Close(link));
            return false;
        }

        // A learner's first packet precedes its synchronization, so its id is not adopted yet.
        if packet.kind != packet::REVALIDATE {
            if let Some(sid) = wire::read_learner_info(packet)
                .ok()
                .and_then(|info| info.sid)
            {
                (self.own.status).record_id_presence(sid, theirs.ensemble.is_some());
            }
            return !message.is_empty();
        }

        if !is_from_leader {
            self.reporters.insert(link, theirs.ensemble.clone());
        }
        match (own.ensemble, theirs.ensemble) {
            (None, Some(id)) if is_from_leader && (self.is_voter || !theirs.is_unstored) => {
                self.adopt_ensemble_id(id)
            }
            (Some(_), None) => self.send_identity(link),
            _ => {}
        }

        if is_from_leader && !message.is_empty() {
            self.send_identity(link);
        }
        !message.is_empty()
    }

    /// Records that the data directories hold this server's copy of its leader's history.
    pub fn on_serving(&mut self, server: &ZkServer) {
        self.began_unused = has_no_client_changes(&server.tree().read());
        self.actions.push(IdentityAction::Record);
    }

    /// Gives a leader a follower's id, or chooses one if no other can exist for its history. Call
    /// this after each `Ready`.
    #[inline]
    pub fn choose_id_if_safe(
        &mut self,
        peer: &QuorumPeer,
        server: &ZkServer,
        random: impl FnOnce() -> Option<u64>,
    ) {
        let voters = peer.view().verifier().voters();
        self.spread_id_if_stored();
        if self.has_ensemble_id {
            return;
        }

        self.is_voter = voters.contains(&server.options().server_id);
        let may_lack_voters = self.began_unused;
        let is_any_id_reported = self.reporters.values().any(Option::is_some);
        if !self.is_voter
            || !may_lack_voters && !is_any_id_reported && self.reporters.len() + 1 < voters.len()
            || peer.zab_phase() != ZabPhase::Broadcast
        {
            return;
        }

        let Some(leader) = peer.zab_leader() else {
            return;
        };
        if is_any_id_reported && let Some(id) = self.id_of_a_follower(&leader.learners()) {
            return self.adopt_ensemble_id(id);
        }

        if has_no_client_changes(&server.tree().read()) {
            return;
        }
        self.began_unused = false;

        let learners = leader.learners();
        let me = server.options().server_id;
        let is_connected = |sid| sid == me || learners.iter().any(|learner| learner.sid == sid);
        if learners
            .iter()
            .all(|learner| self.reporters.contains_key(&learner.link))
            && (may_lack_voters || voters.iter().all(|sid| is_connected(*sid)))
            && let Some(id) = random()
        {
            self.adopt_ensemble_id(format!("{id:016x}"));
        }
    }

    /// Includes followers without a vote. After a reconfiguration, only they may have the id.
    /// The link of a promoted observer keeps its kind.
    fn id_of_a_follower(&self, learners: &[LearnerStatus]) -> Option<String> {
        let mut followers = learners
            .iter()
            .filter(|it| it.votes || it.kind == LearnerKind::Participant);
        followers.find_map(|follower| self.reporters.get(&follower.link)?.clone())
    }

    fn adopt_ensemble_id(&mut self, id: String) {
        log::info!("this server belongs to the ensemble with the id {id}");
        (self.has_ensemble_id, self.is_storing_id) = (true, true);
        let mut facts = self.own.status.facts();
        (facts.ensemble_id, facts.is_id_unstored) = (Some(id), true);
        drop(facts);
        self.actions.push(IdentityAction::Record);
        self.spread_id();
    }

    #[inline]
    fn spread_id_if_stored(&mut self) {
        if self.is_storing_id && !self.own.status.facts().is_id_unstored {
            self.is_storing_id = false;
            self.spread_id();
        }
    }

    fn spread_id(&mut self) {
        for link in Vec::from_iter(self.reporters.keys().copied()) {
            self.send_identity(link);
        }
    }

    fn send_identity(&mut self, link: LinkId) {
        let data = self.own.get().append_to(&[]);
        let packet = QuorumPacket::with_payload(packet::REVALIDATE, Zxid::NONE, data);
        self.actions.push(IdentityAction::Send(link, packet));
    }
}

#[inline]
fn may_have_trailer(packet: &QuorumPacket) -> bool {
    matches!(
        packet.kind,
        packet::FOLLOWERINFO | packet::OBSERVERINFO | packet::REVALIDATE
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes the packets that `leader` has to send on to `learner`, and returns that server's id.
    fn deliver(leader: &mut IdentityExchange, learner: &mut IdentityExchange) -> Option<String> {
        for action in leader.take_actions() {
            if let IdentityAction::Send(link, packet) = action {
                learner.screen(&Input::LeaderPacket(link, packet));
            }
        }
        learner.own.get().ensemble
    }

    #[test]
    fn only_a_followers_id_is_offered_to_the_server_that_it_follows() {
        let mut exchange = IdentityExchange::new(SharedIdentity::default());
        exchange.is_voter = true;
        let identity = Identity {
            ensemble: Some("a1".to_owned()),
            ..Identity::default()
        };
        let data = identity.append_to(&[]);
        let packet = QuorumPacket::with_payload(packet::REVALIDATE, Zxid::NONE, data);
        exchange.screen(&Input::LearnerPacket(LinkId(2), packet));
        assert_eq!(exchange.own.get().ensemble, None);
        for (kind, votes, is_offered) in [
            (LearnerKind::Participant, true, true),
            (LearnerKind::Participant, false, true),
            (LearnerKind::Observer, true, true),
            (LearnerKind::Observer, false, false),
        ] {
            let learner = LearnerStatus {
                link: LinkId(2),
                sid: zkd_proto::ids::ServerId(2),
                kind,
                synced: true,
                votes,
                last_zxid: Zxid::ZERO,
            };
            assert_eq!(exchange.id_of_a_follower(&[learner]).is_some(), is_offered);
        }
    }

    #[test]
    fn a_server_without_a_vote_adopts_an_id_only_once_its_sender_has_stored_it() {
        for is_voter in [false, true] {
            let [mut leader, mut learner] =
                [(); 2].map(|()| IdentityExchange::new(SharedIdentity::default()));
            learner.is_voter = is_voter;
            leader.reporters.insert(LinkId(1), None);
            leader.adopt_ensemble_id("a1".to_owned());
            leader.spread_id_if_stored();
            assert_eq!(deliver(&mut leader, &mut learner).is_some(), is_voter);
            leader.own.status.facts().is_id_unstored = false;
            leader.spread_id_if_stored();
            assert_eq!(deliver(&mut leader, &mut learner).as_deref(), Some("a1"));
        }
    }
}
