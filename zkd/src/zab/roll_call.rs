//! Who still follows: the leader's PINGs, and what their answers prove.
//!
//! Laws kept here: an answer counts from the moment at which its question was asked, so that packets which waited in
//! a socket while this server slept are no signs of life; and a sync is answered only after a quorum has answered a
//! question that was asked after the sync came. Without the second, a leader that was cut off and does not know it
//! yet would go on confirming an old state. Apache's leader answers a sync as soon as nothing is outstanding, and
//! counts every packet from the moment at which it reads it.
//!
//! Learners send the zxid of a PING back and make nothing else of it, Apache's too (`Learner.ping`), so that field
//! carries the question. Counterpart: the main loop of `Leader.lead`, `LearnerHandler.ping`, `Leader.processSync`.

use crate::ids::{LinkId, ServerId, Zxid};
use crate::planted::{self, Planted};
use crate::record::quorum::{QuorumPacket, packet};
use crate::time::Instant;

use super::leader::{Leader, Stage};
use super::learner::LearnerKind;
use super::learner_handler::Phase;
use super::{Ending, Outgoing};

/// Low bits of a question, which tell apart what is asked within one millisecond.
const NUMBER_BITS: u32 = 16;

/// What a PING asks: when, and a number. Later questions are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Question(i64);

impl Question {
    /// The first question at `now`, or the one behind `self` if that is later.
    fn next(self, now: Instant) -> Self {
        Self((now.0 << NUMBER_BITS).cast_signed().max(self.0 + 1))
    }

    /// Not later than the moment at which it was asked.
    pub(super) fn asked_at(self) -> Instant {
        Instant(self.0.cast_unsigned() >> NUMBER_BITS)
    }

    pub(super) fn packet(self) -> Outgoing {
        Outgoing::Packet(QuorumPacket::bare(packet::PING, Zxid(self.0)))
    }
}

/// The questions of one reign.
#[derive(Debug, Default)]
pub(super) struct RollCall {
    pub(super) newest: Question,
    /// The PING that the oldest unfinished quorum check waits for.
    pub(super) for_check: Option<Question>,
    /// The question that syncs wait for, and the number of the newest of them. One at a time: syncs that come
    /// meanwhile share the next one.
    for_syncs: Option<(Question, u64)>,
}

impl Leader {
    /// Asks every learner that serves; the others get a PING that only says that the leader is there.
    pub(super) fn ping_all(&mut self) {
        let patience = self.ticks(self.config.sync_limit);
        let ids: Vec<LinkId> = self
            .links
            .iter()
            .filter(|(_, link)| link.phase >= Phase::Syncing)
            .map(|(&id, _)| id)
            .collect();
        let question = self.next_question();
        for id in ids {
            let link = &self.links[&id];
            let overdue = link
                .unacked_since
                .is_some_and(|(_, since)| self.now - since >= patience);
            if overdue {
                self.close(id, "it did not acknowledge a proposal in time");
            } else if link.phase == Phase::Serving {
                self.out.send.push((id, question.packet()));
            } else {
                let last = self.proposals.last_proposed();
                self.send(id, QuorumPacket::bare(packet::PING, last));
            }
        }
    }

    pub(super) fn next_question(&mut self) -> Question {
        self.roll_call.newest = self.roll_call.newest.next(self.now);
        self.roll_call.newest
    }

    /// Asks one learner that serves.
    pub(super) fn ask(&mut self, id: LinkId) -> Question {
        let question = self.next_question();
        self.out.send.push((id, question.packet()));
        question
    }

    /// Asks the followers on behalf of the syncs that wait for it, unless an earlier question is still open.
    pub(super) fn ask_for_syncs(&mut self) {
        if self.roll_call.for_syncs.is_some() {
            return;
        }
        let Some(newest) = self.proposals.unproven_syncs() else {
            return;
        };
        if planted::is(Planted::SyncWithoutQuorum) {
            self.proposals.prove_syncs(newest);
            self.finish_syncs();
            return;
        }
        let question = self.next_question();
        self.roll_call.for_syncs = Some((question, newest));
        for (&id, link) in &self.links {
            if link.phase == Phase::Serving && link.kind == LearnerKind::Participant {
                self.out.send.push((id, question.packet()));
            }
        }
        // A leader that is a quorum by itself needs nobody's answer.
        self.judge_syncs();
    }

    /// A learner that begins to serve while a question is open is asked as well: it may be needed for the quorum.
    pub(super) fn ask_newcomer(&mut self, id: LinkId) {
        if self.roll_call.for_syncs.is_some() || self.roll_call.for_check.is_some() {
            self.ask(id);
        }
    }

    /// The answer to a PING.
    pub(super) fn on_answer(&mut self, id: LinkId, echo: Zxid) {
        let answer = Question(echo.0);
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if link.phase != Phase::Serving || answer > self.roll_call.newest {
            return;
        }
        link.answered = link.answered.max(answer);
        self.judge_syncs();
    }

    /// Lets the syncs go for which a quorum has answered, and asks for those that came meanwhile.
    pub(super) fn judge_syncs(&mut self) {
        let Some((question, newest)) = self.roll_call.for_syncs else {
            return;
        };
        let me = self.config.my_id;
        let follows = |sid: ServerId| {
            sid == me
                || self.links.values().any(|link| {
                    link.sid == sid
                        && link.kind == LearnerKind::Participant
                        && link.answered >= question
                })
        };
        if self.rule.is_quorum(follows) {
            self.roll_call.for_syncs = None;
            self.proposals.prove_syncs(newest);
            self.finish_syncs();
            self.ask_for_syncs();
        }
    }

    /// Steps down if the followers that are alive are no quorum any more: at every tick, and at once when a
    /// connection ends, so that clients do not wait for a write that can no longer be acknowledged.
    pub(super) fn check_alive(&mut self) {
        if self.stage != Stage::Broadcast || self.over() {
            return;
        }
        let (me, now) = (self.config.my_id, self.now);
        let patience = self.ticks(self.config.sync_limit);
        let alive = |sid| {
            sid == me
                || self.links.values().any(|link| {
                    link.sid == sid
                        && link.kind == LearnerKind::Participant
                        && now <= link.alive_until.max(link.answered.asked_at() + patience)
                })
        };
        if self.rule.is_quorum(alive) {
            return;
        }
        if matches!(self.ending, Some(Ending::Deposed(_))) {
            self.end();
        } else {
            self.fail("a quorum of followers is no longer there".to_owned());
        }
    }

    /// This server slept, perhaps for longer than it may hear nothing of its followers: they have a tick to answer
    /// what it asks now.
    pub(super) fn on_woken(&mut self) {
        let until = self.now + self.config.tick_time_ms;
        for link in self.links.values_mut() {
            link.alive_until = link.alive_until.max(until);
        }
    }
}
