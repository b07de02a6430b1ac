//! LOOKING: an election runs, no role is held.
//!
//! A learner whose election was faster may already knock on the quorum port. Its connection is kept for a moment, with
//! what it says, until this server knows its own role: if it leads, nobody has to come twice.
//! [`Reloading`] is the short wait for a database whose memory and disk had gone different ways.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::{Control, Core, Doubt, Input, Role};
use crate::election::Vote;
use crate::event::{PeerEvent, ServerState};
use crate::ids::{Epoch, LinkId, ServerId, Zxid};
use crate::planted::{self, Planted};
use crate::record::quorum::QuorumPacket;
use crate::time::Instant;
use crate::zab::{History, Mark};

use super::conflict::Participation;
use super::leading::Leading;
use super::learning::Learning;
use super::newcomer::extra_wait_ms;

/// Learners that may wait for the outcome of an election; more are closed.
const WAITING_MAX: usize = 64;
/// Packets kept for each: a learner says one thing (FOLLOWERINFO) and waits.
const WAITING_PACKETS_MAX: usize = 4;
/// How long a learner may wait, ms: its election was faster than this server's by less than that, or it is wrong.
const WAITING_MS: u64 = 500;

/// How long an election may take before reads are served without a quorum, ms; a tick if that is more.
const READ_ONLY_MS: u64 = 2000;

/// In an election.
pub(super) struct Looking {
    history: History,
    waiting: BTreeMap<LinkId, Waiting>,
    /// From then on clients may read.
    read_only_at: Option<Instant>,
}

/// A learner that came early.
struct Waiting {
    until: Instant,
    packets: Vec<QuorumPacket>,
}

impl Looking {
    pub(super) fn new(history: History) -> Self {
        Self {
            history,
            waiting: BTreeMap::new(),
            read_only_at: None,
        }
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn into_history(self) -> History {
        self.history
    }

    /// Sends those that wait away and gives the history back.
    pub(super) fn give_up(self, core: &mut Core) -> History {
        let control = &mut core.out.control;
        control.extend(self.waiting.into_keys().map(Control::CloseLearner));
        self.history
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.waiting
            .values()
            .map(|learner| learner.until)
            .chain(self.read_only_at)
            .min()
    }

    pub(super) fn on_timeout(&mut self, core: &mut Core) {
        let now = core.now.instant;
        if self.read_only_at.take_if(|at| *at <= now).is_some() {
            tracing::warn!(
                "there is no quorum: clients that ask for it may read, and what they read may be old"
            );
            core.give_up_gap("there was no other in time");
            core.server.start_serving_read_only();
        }
        self.waiting.retain(|&link, learner| {
            let stays = learner.until > now;
            if !stays {
                core.out.control.push(Control::CloseLearner(link));
            }
            stays
        });
    }

    pub(super) fn step(&mut self, core: &mut Core, input: Input) {
        match input {
            Input::LearnerConnected(link) if self.waiting.len() < WAITING_MAX => {
                let learner = Waiting {
                    until: core.now.instant + WAITING_MS + extra_wait_ms(&self.history),
                    packets: Vec::new(),
                };
                self.waiting.insert(link, learner);
            }
            Input::LearnerConnected(link) => core.out.control.push(Control::CloseLearner(link)),
            Input::LearnerPacket(link, packet) => match self.waiting.get_mut(&link) {
                Some(learner) if learner.packets.len() < WAITING_PACKETS_MAX => {
                    learner.packets.push(packet);
                }
                Some(_) => {
                    self.waiting.remove(&link);
                    core.out.control.push(Control::CloseLearner(link));
                }
                None => {}
            },
            Input::LearnerClosed(link) => {
                self.waiting.remove(&link);
            }
            // Finished writes of an earlier role, and requests of clients that are being closed.
            _ => {}
        }
    }

    /// The election is over: takes the role it gave this server.
    pub(super) fn decided(self, core: &mut Core, state: ServerState, vote: &Vote) -> Role {
        if core.server.is_read_only() && !planted::is(Planted::ReadOnlyStays) {
            core.server.stop_serving(ServerState::Looking);
        }
        assert!(
            core.conflicts.participation() != Participation::Excluded,
            "an excluded server takes no role"
        );
        core.settle(state);
        if state == ServerState::Leading {
            let waiting = self.waiting.into_iter();
            let waiting = waiting.map(|(link, learner)| (link, learner.packets));
            return Role::Leading(Box::new(Leading::new(
                core,
                self.history,
                waiting.collect(),
            )));
        }
        let history = self.give_up(core);
        core.follow(history, state, vote.leader)
    }
}

/// What a server does with its history when a role is over.
#[derive(Clone, Debug)]
pub(super) enum Then {
    /// It looks for a leader; the reason for that.
    Look(String),
    /// It follows the same leader again, in the same state.
    Follow(ServerState, ServerId),
    /// It takes the role that the new ensemble gives it under this leader.
    Serve(ServerId),
}

/// Waits for the database to be loaded again.
pub(super) struct Reloading {
    mark: Mark,
    then: Then,
}

impl Reloading {
    /// Waits for the reload that `mark` names, which is already under way.
    pub(super) fn new(mark: Mark, then: Then) -> Self {
        Self { mark, then }
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    pub(super) fn then(&self) -> Then {
        self.then.clone()
    }

    pub(super) fn step(&mut self, core: &mut Core, input: &Input) {
        if let Input::LearnerConnected(link) = input {
            core.out.control.push(Control::CloseLearner(*link));
        }
    }
}

impl Core {
    /// Takes what the election machine has to say; gives the outcome if the election is over.
    pub(super) fn collect_election(&mut self) -> Option<(ServerState, Vote)> {
        let ready = self.election.as_mut()?.ready();
        self.out.send.extend(
            ready
                .send
                .into_iter()
                .map(|(to, n)| super::Envelope::Election(to, n)),
        );
        self.out.events.extend(ready.events);
        for warning in ready.warnings {
            tracing::warn!("{warning}");
        }
        ready.decided
    }

    fn settle(&mut self, state: ServerState) {
        if let Some(election) = &mut self.election {
            election.settle(state);
        }
        self.out.events.push(PeerEvent::State {
            state,
            reason: "elected".to_owned(),
        });
    }

    /// Does what was to be done after a role.
    pub(super) fn go_on(&mut self, history: History, then: Then) -> Role {
        match then {
            Then::Look(reason) => self.look(history, reason),
            Then::Follow(state, leader) => self.follow(history, state, leader),
            Then::Serve(leader) => self.serve_under(history, leader),
        }
    }

    fn serve_under(&mut self, history: History, leader: ServerId) -> Role {
        let reason = "the ensemble was reconfigured".to_owned();
        let is_sound = self.doubt == Doubt::None && self.config.view.may_lead(leader);
        let Some(election) = self.election.as_mut().filter(|_| is_sound) else {
            return self.look(history, reason);
        };
        let state = election.appoint(self.now.instant, leader);
        self.out.events.push(PeerEvent::State { state, reason });
        if state == ServerState::Leading {
            return Role::Leading(Box::new(Leading::new(self, history, Vec::new())));
        }
        self.follow(history, state, leader)
    }

    /// The history as far as this server can vouch for it.
    fn trusted(&self, history: History) -> History {
        if self.doubt != Doubt::Loss {
            return history;
        }
        let mut committed = history.committed;
        committed.clear();
        History {
            last_zxid: Zxid::NONE,
            committed,
            ..history
        }
    }

    /// Becomes a learner of `leader`.
    pub(super) fn follow(
        &mut self,
        history: History,
        state: ServerState,
        leader: ServerId,
    ) -> Role {
        let history = self.trusted(history);
        Role::Learning(Box::new(Learning::new(self, history, state, leader)))
    }

    /// Starts an election with `history`.
    pub(super) fn look(&mut self, history: History, reason: String) -> Role {
        assert!(
            history.current_epoch <= history.accepted_epoch,
            "an epoch is accepted before it is current"
        );
        self.forget_newer_versions();
        let history = self.trusted(history);
        self.prepare_as_newcomer(&history);
        let participation = self.conflicts.participation();
        let election = self
            .election
            .as_mut()
            .expect("only members of an ensemble look for a leader");
        election.grant(&self.config.view, self.is_granted);
        election.expect(self.config.next_view.as_ref());
        election.set_excluded(participation == Participation::Excluded);
        let (mut last_zxid, epoch) = (history.last_zxid, history.current_epoch);
        if participation != Participation::Full {
            last_zxid = Zxid::NONE;
        }
        if self.doubt == Doubt::Content && !planted::is(Planted::DivergedVotes) {
            election.look_in_doubt(self.now.instant, last_zxid, epoch);
        } else {
            election.look(self.now.instant, last_zxid, epoch);
        }
        self.out.events.push(PeerEvent::State {
            state: ServerState::Looking,
            reason,
        });
        let may_read = self.server.options().modes.read_only
            && self.doubt == Doubt::None
            && last_zxid != Zxid::NONE;
        let read_only_at =
            may_read.then(|| self.now.instant + READ_ONLY_MS.max(self.config.tick_time_ms));
        Role::Looking(Looking {
            read_only_at,
            ..Looking::new(history)
        })
    }

    /// Leaves a role: clients hear nothing more before anything else happens. See [`Self::stop_serving`] for `recorded`.
    pub(super) fn step_down(
        &mut self,
        state: ServerState,
        was_serving: bool,
        recorded: Option<Epoch>,
        reason: &str,
    ) {
        self.out.events.push(PeerEvent::SteppedDown {
            state,
            reason: reason.to_owned(),
        });
        self.out.serve = None;
        if was_serving {
            self.stop_serving(recorded);
            self.out.events.push(PeerEvent::NotServing {
                reason: reason.to_owned(),
            });
        }
    }

    /// A fresh mark for something the peer itself asks of the disk.
    pub(super) fn take_mark(&mut self) -> Mark {
        let mark = self.next_mark;
        self.next_mark = Mark(mark.0 + 1);
        mark
    }
}

impl Core {
    /// Lets answers to other electors show the epoch that is now established (`updateElectionVote`).
    pub(super) fn election_epoch(&mut self, epoch: Epoch) {
        if let Some(election) = &mut self.election {
            election.set_peer_epoch(epoch);
        }
    }
}
