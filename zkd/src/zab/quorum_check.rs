//! Proof that a quorum still followed this leader after a given moment, without a disk write.
//!
//! The proof is a quorum of responses to a PING that was sent after that moment. One PING is in
//! flight at a time, and all checks that begin meanwhile share the next one.

use super::leader::Leader;
use super::learner::LearnerKind;
use super::learner_handler::Phase;
use super::roll_call::Question;
use super::wire;
use crate::ids::{LinkId, SessionId};

/// Handle of a quorum check: the newest PING when the check began. Replies to any later PING can
/// complete it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumCheck(Question);

impl Leader {
    pub(crate) fn begin_quorum_check(&self) -> QuorumCheck {
        QuorumCheck(self.roll_call.newest)
    }

    /// Returns true if a quorum has responded since the check began. Otherwise sends the PING that
    /// the check needs, unless it is already in flight.
    pub(crate) fn has_passed(&mut self, QuorumCheck(began): QuorumCheck) -> bool {
        if self.over() {
            return false;
        }
        let me = self.config.my_id;
        let has_passed = self.rule.is_quorum(|sid| {
            sid == me
                || self.links.values().any(|link| {
                    link.sid == sid
                        && link.kind == LearnerKind::Participant
                        && link.answered > began
                })
        });
        if has_passed {
            self.roll_call.for_check = None;
        } else if self.roll_call.for_check.is_none_or(|asked| asked <= began) {
            let question = self.next_question();
            self.roll_call.for_check = Some(question);
            for (&id, link) in &self.links {
                if link.phase == Phase::Serving && link.kind == LearnerKind::Participant {
                    self.out.send.push((id, question.packet()));
                }
            }
        }
        has_passed
    }

    /// Responds to a learner's oldest LEASE packet.
    pub(crate) fn confirm_lease(&mut self, link: LinkId, rejected: &[(SessionId, i32)]) {
        if !self.over() && self.links.contains_key(&link) {
            self.send(link, wire::lease(rejected));
        }
    }
}
