//! Gives an ensemble its id, spreads it over the quorum connections, and rejects servers of other
//! ensembles there. The peer sees none of this.
//!
//! A leader adds its identity to the response to a learner's lease probe, which only zkd sends.
//! From then on both sides may send *identity packets*: a REVALIDATE with nothing but the trailer.
//! A server without an id adopts that of the other side, because the two share a history by then.
//!
//! So that one history does not get two ids, a leader chooses an id only once clients have changed
//! the data tree and all its learners have reported that they have none, and only if
//! - every voter is connected, or
//! - the first change was made under this leader.
//!
//! An ensemble with an Apache ZooKeeper server therefore gets no new id. A server that is removed
//! before any other has stored its id may later conflict with theirs, and must then be wiped.

pub(in crate::runtime) mod files;
mod writer;

use std::collections::BTreeSet;

use zkd_proto::log;

use self::files::IdentityFiles;
use self::writer::IdentityWriter;
use super::RuntimeDriver;
use crate::data_state::has_no_client_changes;
use crate::ids::{LinkId, Zxid};
use crate::peer::lease::LEASE_PROBE_SESSION_ID;
use crate::peer::{Envelope, Input};
use crate::record::quorum::{QuorumPacket, packet};
use crate::runtime::net::{Identity, SharedIdentity};
use crate::runtime::storage::Job;
use crate::zab::{Outgoing, ZabPhase, wire};

/// The driver's part of this server's identity.
pub(in crate::runtime) struct IdentityState {
    own: SharedIdentity,
    has_ensemble_id: bool,
    /// The links of the learners that have sent an identity packet.
    reporters: BTreeSet<LinkId>,
    /// True from the start of a role with an unchanged data tree until a client changes the tree.
    began_unused: bool,
    writer: IdentityWriter,
}

impl IdentityState {
    pub(in crate::runtime) fn new(
        own: SharedIdentity,
        files: IdentityFiles,
    ) -> std::io::Result<Self> {
        Ok(Self {
            has_ensemble_id: files.record.ensemble.is_some(),
            writer: IdentityWriter::start(files, own.status.clone())?,
            own,
            reporters: BTreeSet::new(),
            began_unused: false,
        })
    }

    /// Adds the trailer to a learner's first packet and to the response to a lease probe.
    #[inline]
    pub(super) fn sign(&self, envelope: &mut Envelope) {
        if let Envelope::Leader(_, packet) | Envelope::Learner(_, Outgoing::Packet(packet)) =
            envelope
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

    fn identity_packet(&self) -> Outgoing {
        let data = self.own.get().append_to(&[]);
        Outgoing::Packet(QuorumPacket::with_payload(
            packet::REVALIDATE,
            Zxid::NONE,
            data,
        ))
    }
}

fn may_have_trailer(packet: &QuorumPacket) -> bool {
    matches!(
        packet.kind,
        packet::FOLLOWERINFO | packet::OBSERVERINFO | packet::REVALIDATE
    )
}

impl RuntimeDriver {
    /// Processes the identity in `input`. Returns false if the peer must not receive the input.
    pub(super) fn screen_identity(&mut self, input: &Input) -> bool {
        let (link, packet, is_from_leader) = match input {
            Input::LeaderPacket(link, packet) => (*link, packet, true),
            Input::LearnerPacket(link, packet) => (*link, packet, false),
            Input::LearnerClosed(link) => {
                self.identity.reporters.remove(link);
                return true;
            }
            _ => return true,
        };
        let data = packet.data.as_deref().filter(|_| may_have_trailer(packet));
        let Some((message, theirs)) = data.and_then(Identity::split_from) else {
            return true;
        };
        let own = self.identity.own.get();
        if own.conflicts_with(&theirs) {
            log::warn!(
                "closed a quorum connection: the other server belongs to another ensemble \
                 ({theirs}) than this server ({own}); check the addresses of both"
            );
            self.identity.own.status.record_other_ensemble();
            self.links.close(link);
            return false;
        }
        // A learner's first packet precedes its synchronization, so its id is not adopted yet.
        if packet.kind == packet::REVALIDATE {
            if !is_from_leader {
                self.identity.reporters.insert(link);
            }
            match (own.ensemble, theirs.ensemble) {
                (None, Some(id)) => self.adopt_ensemble_id(id),
                (Some(_), None) => self.links.send([(link, self.identity.identity_packet())]),
                _ => {}
            }
            if is_from_leader && !message.is_empty() {
                self.links.send([(link, self.identity.identity_packet())]);
            }
        }
        !message.is_empty()
    }

    /// Records that the data directories hold this server's copy of its leader's history.
    pub(super) fn record_identity_on_serving(&mut self) {
        self.identity.began_unused = has_no_client_changes(&self.server.tree().read());
        self.storage
            .push(Job::Serving(self.peer.state(), self.peer.epoch()));
        self.identity.writer.wake();
    }

    /// Chooses the ensemble id if this server leads and no other id can exist for its history.
    pub(super) fn choose_ensemble_id_if_safe(&mut self) {
        let state = &mut self.identity;
        let voters = self.peer.view().verifier().voters();
        let may_lack_voters = state.began_unused;
        if state.has_ensemble_id
            || !may_lack_voters && state.reporters.len() + 1 < voters.len()
            || self.peer.zab_phase() != ZabPhase::Broadcast
        {
            return;
        }
        let (Some(leader), Some(me)) = (self.peer.zab_leader(), self.config.my_id) else {
            return;
        };
        if has_no_client_changes(&self.server.tree().read()) {
            return;
        }
        state.began_unused = false;
        let learners = leader.learners();
        let is_connected = |sid| sid == me || learners.iter().any(|learner| learner.sid == sid);
        if learners.iter().all(|it| state.reporters.contains(&it.link))
            && (may_lack_voters || voters.iter().all(|sid| is_connected(*sid)))
            && let Some(id) = random_id()
        {
            self.adopt_ensemble_id(id);
        }
    }

    fn adopt_ensemble_id(&mut self, id: String) {
        log::info!("this server belongs to the ensemble with the id {id}");
        self.identity.has_ensemble_id = true;
        self.identity.own.set_ensemble(id);
        self.identity.writer.wake();
        let state = &self.identity;
        let links = state.reporters.iter();
        self.links
            .send(links.map(|link| (*link, state.identity_packet())));
    }
}

fn random_id() -> Option<String> {
    getrandom::u64().ok().map(|id| format!("{id:016x}"))
}
