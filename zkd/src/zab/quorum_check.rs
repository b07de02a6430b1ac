//! Proof that a quorum still followed this leader after a given moment, without a disk write.
//!
//! The proof is a quorum of responses to a PING that was sent after that moment. One PING is in
//! flight at a time, and all checks that begin meanwhile share the next one.

use super::heartbeat::PingId;
use super::leader::Leader;
use super::learner::LearnerKind;
use super::{Outgoing, wire};
use crate::ids::{LinkId, SessionId};

/// Handle of a quorum check: the newest PING when the check began. Replies to any later PING can
/// complete it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumCheck(PingId);

impl Leader {
    /// Begins a check for a request that arrived on `link`. Returns `None` if the request is the
    /// proof, because its sender and this server are a quorum.
    pub(crate) fn begin_quorum_check(&self, link: Option<LinkId>) -> Option<QuorumCheck> {
        let mut links = self.links.iter();
        let sender = link
            .and_then(|id| links.find(|(main, it)| **main == id || it.heartbeat_link() == Some(id)))
            .filter(|(_, it)| it.kind == LearnerKind::Participant);
        let is_proof = sender.is_some_and(|(_, it)| {
            (self.rule).is_quorum(|sid| sid == self.config.my_id || sid == it.sid)
        });
        (!is_proof).then_some(QuorumCheck(self.heartbeats.newest))
    }

    /// Returns true if a quorum has responded since the check began. Otherwise sends the PING that
    /// the check needs, unless it is already in flight.
    pub(crate) fn poll_quorum_check(&mut self, QuorumCheck(began): QuorumCheck) -> bool {
        if self.is_over() {
            return false;
        }
        let has_passed = self.has_quorum_acked(began.successor());
        if has_passed {
            self.heartbeats.ping_for_quorum_check = None;
        } else if self
            .heartbeats
            .ping_for_quorum_check
            .is_none_or(|sent| sent <= began)
        {
            self.heartbeats.ping_for_quorum_check = Some(self.ping_followers());
        }
        has_passed
    }

    /// Responds to a learner's oldest LEASE packet.
    pub(crate) fn send_lease_response(&mut self, link: LinkId, rejected: &[(SessionId, i32)]) {
        if !self.is_over() && (self.links.contains_key(&link) || self.owner_of(link).is_some()) {
            (self.out.send).push((link, Outgoing::Packet(wire::lease(rejected))));
        }
    }
}
