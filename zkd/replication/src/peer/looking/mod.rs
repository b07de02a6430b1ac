//! The LOOKING role, and the transitions between roles.
//!
//! A learner that decides the election first may connect to the quorum port before this server has
//! decided. Its connection and first packet are held briefly, so that it need not reconnect if this
//! server becomes the leader.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{Epoch, LinkId, ServerId, Zxid};
use zkd_proto::log;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::time::Instant;
use zkd_state::metrics::Problem;

use super::conflict::Participation;
use super::leading::Leading;
use super::learner::LearnerRole;
use super::newcomer::extra_wait_ms;
use super::{Envelope, HistoryDefect, Input, PeerCore, Role};
use crate::election::Vote;
use crate::election::timing::EARLY_LEARNER_HOLD_MS;
use crate::zab::History;

/// Time in ms without a leader after which read-only mode starts, or one tick if that is longer.
const READ_ONLY_DELAY_MS: u64 = 2000;

/// State of the LOOKING role.
pub(super) struct Looking {
    pub(super) history: History,
    waiting: EarlyLearners,
    /// When the early learners are disconnected.
    close_at: Option<Instant>,
    /// When read-only mode starts, if it is allowed.
    read_only_at: Option<Instant>,
}

/// The learners that connected before the election ended, each with its FOLLOWERINFO or
/// OBSERVERINFO. A learner sends nothing more until the leader responds.
pub(super) type EarlyLearners = BTreeMap<LinkId, Option<QuorumPacket>>;

impl Looking {
    pub(super) fn new(history: History) -> Self {
        Self {
            history,
            waiting: BTreeMap::new(),
            close_at: None,
            read_only_at: None,
        }
    }

    /// Closes the connections of the early learners and returns the history.
    pub(super) fn close_learners(self, core: &mut PeerCore) -> History {
        core.close_learners(self.waiting.into_keys());
        self.history
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.close_at.into_iter().chain(self.read_only_at).min()
    }

    pub(super) fn on_timeout(&mut self, core: &mut PeerCore) {
        let now = core.now.instant;
        if self.read_only_at.take_if(|at| *at <= now).is_some() {
            log::warn!(
                "no quorum: starting read-only mode; clients that allow it may read stale data"
            );
            core.abort_failover("no new leader was elected in time");
            core.apply_tail();
            core.server.start_serving_read_only();
        }
        if self.close_at.take_if(|at| *at <= now).is_some() {
            core.close_learners(std::mem::take(&mut self.waiting).into_keys());
        }
    }

    pub(super) fn step(&mut self, core: &mut PeerCore, input: Input) {
        match input {
            Input::LearnerConnected(link) => {
                let hold_ms = EARLY_LEARNER_HOLD_MS + extra_wait_ms(&self.history);
                self.close_at = self.close_at.filter(|_| !self.waiting.is_empty());
                self.close_at.get_or_insert(core.now.instant + hold_ms);
                self.waiting.insert(link, None);
            }
            Input::LearnerPacket(link, packet) => {
                self.waiting
                    .entry(link)
                    .and_modify(|first| _ = first.get_or_insert(packet));
            }
            Input::LearnerClosed(link) => _ = self.waiting.remove(&link),
            // Ignores write completions of an earlier role, and requests of clients that are being
            // disconnected.
            _ => {}
        }
    }

    /// Enters the role that the election has decided. Read-only mode ends first, so that no client
    /// reads a tree that learner synchronization is changing.
    pub(super) fn enter_role(self, core: &mut PeerCore, state: ServerState, vote: &Vote) -> Role {
        if core.server.is_read_only() && !planted::is(Planted::ReadOnlyStays) {
            core.server.stop_serving(ServerState::Looking);
        }
        assert!(
            core.conflicts.participation() != Participation::Excluded,
            "an excluded server takes no role"
        );
        let reason = "elected".to_owned();
        core.out.events.push(PeerEvent::State { state, reason });
        if state == ServerState::Leading {
            return Role::Leading(Box::new(Leading::new(core, self.history, self.waiting)));
        }
        let history = self.close_learners(core);
        core.follow(history, state, vote.leader)
    }
}

/// What a server does after its role has ended.
#[derive(Clone, Debug)]
pub(super) enum NextRole {
    /// Starts an election, for the given reason.
    Election(String),
    /// Reconnects to the same leader in the same role, without an election.
    Reconnect(ServerState, ServerId),
    /// Takes the role that the new configuration assigns, under this designated leader.
    Designated(ServerId),
}

impl PeerCore {
    /// Collects the election's output. Returns the result if the election has ended.
    pub(super) fn collect_election(&mut self) -> Option<(ServerState, Vote)> {
        let ready = self.election.as_mut()?.ready();
        let send = ready.send.into_iter();
        self.out
            .send
            .extend(send.map(|(to, n)| Envelope::Election(to, n)));
        self.log_zab_output(&[], &[], ready.events);
        ready.decided
    }

    /// Starts the role that follows the one that has ended.
    pub(super) fn start_next_role(&mut self, history: History, next_role: NextRole) -> Role {
        match next_role {
            NextRole::Election(reason) => self.start_election(history, reason),
            NextRole::Reconnect(state, leader) => self.follow(history, state, leader),
            NextRole::Designated(leader) => self.take_role_under_designated(history, leader),
        }
    }

    /// Takes a role under the leader that a reconfiguration has designated. Starts an election
    /// instead if this server's history has a defect, or if that server cannot lead.
    fn take_role_under_designated(&mut self, history: History, leader: ServerId) -> Role {
        let reason = "the ensemble was reconfigured".to_owned();
        let can_skip_election =
            self.defect == HistoryDefect::None && self.config.view.may_lead(leader);
        let Some(election) = self.election.as_mut().filter(|_| can_skip_election) else {
            return self.start_election(history, reason);
        };
        let state = election.enter_role_without_election(self.now.instant, leader);
        self.out.events.push(PeerEvent::State { state, reason });
        if state == ServerState::Leading {
            return Role::Leading(Box::new(Leading::new(self, history, BTreeMap::new())));
        }
        self.follow(history, state, leader)
    }

    /// Returns the history that this server may advertise. After data loss its zxid is
    /// [`Zxid::NONE`], so that the server abstains, is not counted in discovery, and receives a
    /// SNAP.
    fn history_to_advertise(&self, mut history: History) -> History {
        if self.defect == HistoryDefect::Loss {
            history.committed.clear();
            history.last_zxid = Zxid::NONE;
        }
        history
    }

    /// Becomes a learner of `leader`.
    pub(super) fn follow(
        &mut self,
        history: History,
        state: ServerState,
        leader: ServerId,
    ) -> Role {
        let history = self.history_to_advertise(history);
        Role::Learner(Box::new(LearnerRole::new(self, history, state, leader)))
    }

    /// Starts an election with `history`.
    pub(super) fn start_election(&mut self, history: History, reason: String) -> Role {
        assert!(
            history.current_epoch <= history.accepted_epoch,
            "an epoch is accepted before it is current"
        );

        self.forget_newer_versions();
        self.publish_own_history(&history);
        let history = self.history_to_advertise(history);
        self.set_finalize_wait_for_history(&history);
        self.stand_back_if_unfit();

        let participation = self.conflicts.participation();
        let coverage_rule = self.coverage_rule(&history);
        let election = self.election.as_mut();
        let election = election.expect("only members of an ensemble look for a leader");
        election.set_oracle_grant(&self.config.view, self.has_oracle_grant);
        election.set_coverage_rule(coverage_rule);
        election.set_next_view(self.config.next_view.as_ref());
        election.set_excluded(participation == Participation::Excluded);

        let mut last_zxid = history.last_zxid;
        let epoch = history.current_epoch;
        if participation != Participation::Full {
            last_zxid = Zxid::NONE;
        }
        if self.defect == HistoryDefect::Content && !planted::is(Planted::DivergedVotes) {
            election.look_as_diverged(self.now.instant, last_zxid, epoch);
        } else {
            election.look_for_leader(self.now.instant, last_zxid, epoch);
        }
        self.out.events.push(PeerEvent::State {
            state: ServerState::Looking,
            reason,
        });

        let may_read = self.server.options().modes.read_only
            && self.defect == HistoryDefect::None
            && last_zxid != Zxid::NONE;
        let read_only_at =
            may_read.then(|| self.now.instant + READ_ONLY_DELAY_MS.max(self.config.tick_time_ms));
        Role::Looking(Looking {
            read_only_at,
            ..Looking::new(history)
        })
    }

    /// Leaves a role. Serving stops first, so that no client sees the uncommitted transactions that
    /// are applied later. See [`Self::stop_serving`] for `resumable_epoch`.
    pub(super) fn leave_role(
        &mut self,
        state: ServerState,
        was_serving: bool,
        resumable_epoch: Option<Epoch>,
        reason: &str,
    ) {
        self.out.events.push(PeerEvent::SteppedDown {
            state,
            reason: reason.to_owned(),
        });
        (self.out.serve, self.awaits_first_commit) = (None, false);

        let me = self.server.options().server_id;
        self.forget_problems(|sid| sid != me);
        self.report_own(Problem::Lagging, false);

        if was_serving {
            self.health.failed_attempts = 0;
            self.election
                .iter_mut()
                .for_each(|election| election.forget_unfit_voters(|_| true));
            self.stop_serving(resumable_epoch);
            self.out.events.push(PeerEvent::NotServing {
                reason: reason.to_owned(),
            });
        }
    }
}
