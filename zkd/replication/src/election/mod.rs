//! Fast leader election, compatible with Apache ZooKeeper's `FastLeaderElection`.
//!
//! [`Election`] is a state machine without I/O: it receives notifications, produces votes, and
//! finally decides on a leader. It uses Apache's algorithm and wire format, so zkd and Apache
//! servers can take part in the same election.
//!
//! Invariants:
//! - A vote is replaced only by a better vote of the same round, or by a vote of a later round.
//!   Votes therefore converge instead of oscillating.
//! - No leader is decided without a quorum of matching votes.
//!
//! While every server keeps its data, a premature decision only costs another round, because Zab's
//! discovery phase compares epochs and histories again. Discovery cannot recognize a wiped disk or a
//! diverged tree by itself, so data does depend on `diverged`, `restrictions`,
//! [`Election::may_stand_back`] and [`Election::is_leader_confirmed`].
//! `docs/internals/elections.md` lists all rules.
//!
//! These differences from Apache make elections faster and do not change the wire format:
//! - **The wait for better votes can end early.** Apache always waits 200 ms after the first
//!   quorum. Here a vote is final once every reachable voter agrees. The election does not wait for
//!   a voter whose connection was refused or closed, or that follows a live leader. It waits up to
//!   200 ms for a voter whose state is unknown, or that is reachable but has not voted in this
//!   round. See [`Election::can_finalize_early`].
//! - A LOOKING notification that arrives just before this server enters LOOKING is kept and counted
//!   then. Apache drops it, and the sender repeats it only after 200 ms. Likewise, this server
//!   resends its vote to a voter that has evidently dropped it.
//! - A server that decides notifies the servers that are still LOOKING, so that they need not wait
//!   for their next retry.
//! - A server that would complete a leader's quorum joins that leader without confirmation from
//!   another server. See [`Election::would_complete_leader_quorum`].
//!
//! Connections are handled by `runtime::election_port`. `peer` runs the roles, and adopts a newer
//! configuration from a notification.

mod ballot;
mod control;
mod decision;
mod diverged;
mod notification;
mod restrictions;
mod stand_back;
mod suspicion;
#[cfg(test)]
mod test_network;
#[cfg(test)]
mod tests;
pub(crate) mod timing;
mod viability;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::time::{Instant, TimerTable};
use zkd_state::quorum::{CoverageRule, QuorumVerifier, VoterFlags};

use self::ballot::{Ballot, Ballots};
use self::notification::VoteKind;
pub use self::notification::{Notification, Vote};
use self::restrictions::Restrictions;
pub(crate) use self::suspicion::LeaderSilence;
pub(crate) use self::timing::{
    FINALIZE_WAIT_MS, NOTIFICATION_INTERVAL_MAX_MS, NOTIFICATION_INTERVAL_MIN_MS,
};
use self::timing::{NON_VOTER_REPLY_GAP_MIN_MS, PRE_LOOKING_VOTE_AGE_MAX_MS};

/// Maximum number of non-voters that are remembered and sent the election's result. Further
/// non-voters get only direct replies.
const TRACKED_NON_VOTERS_MAX: usize = 64;

/// The vote of a server that is not a voter. Every other vote beats it.
const NO_VOTE: Vote = Vote {
    leader: ServerId::NONE,
    zxid: Zxid(i64::MIN),
    election_epoch: 0,
    peer_epoch: Epoch(i64::MIN),
};

/// Configuration of an [`Election`].
#[derive(Clone, Debug)]
pub struct ElectionConfig {
    /// This server's id.
    pub my_id: ServerId,
    /// The voters and their quorum rule.
    pub verifier: QuorumVerifier,
    /// False for an observer, which discovers the leader but votes for no server.
    pub is_participant: bool,
    /// Maximum wait for better votes, in ms. See [`FINALIZE_WAIT_MS`].
    pub finalize_wait_ms: u64,
    /// Initial interval between repeated notifications, in ms. It doubles after each resend.
    pub notification_interval_min_ms: u64,
    /// Maximum interval between repeated notifications, in ms.
    pub notification_interval_max_ms: u64,
    /// Canonical text of the committed configuration, sent in every notification.
    pub config_text: Arc<str>,
}

impl ElectionConfig {
    /// Creates a configuration with Apache's default timeouts.
    #[must_use]
    pub fn new(my_id: ServerId, verifier: QuorumVerifier, config_text: Arc<str>) -> Self {
        Self {
            my_id,
            is_participant: verifier.is_voter(my_id),
            verifier,
            finalize_wait_ms: FINALIZE_WAIT_MS,
            notification_interval_min_ms: NOTIFICATION_INTERVAL_MIN_MS,
            notification_interval_max_ms: NOTIFICATION_INTERVAL_MAX_MS,
            config_text,
        }
    }
}

/// Input of [`Election::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A notification arrived.
    Notification {
        /// The sender's id, from the connection's initial message.
        from: ServerId,
        /// The decoded notification.
        notification: Notification,
    },
    /// A connection to or from the given server was established. The driver sends the last
    /// notification again on it.
    Reachable(ServerId),
    /// A connection attempt to the given server was refused, or its last connection closed.
    ///
    /// The driver must report this for every notification that it cannot send, because sending
    /// resets an unreachable voter to "unknown" until the result of the new attempt arrives.
    Unreachable(ServerId),
    /// The deadline of [`Election::poll_timeout`] may have passed.
    Timeout,
}

/// Actions that the driver must perform after a step of the election.
#[must_use]
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ElectionReady {
    /// Notifications to send. There is at most one per server, because a newer one supersedes the
    /// older.
    pub send: Vec<(ServerId, Notification)>,
    /// The result if the election has ended: the role to enter and the winning vote.
    pub decided: Option<(ServerState, Vote)>,
    /// Events for the server log, the metrics and the event feed.
    pub events: Vec<PeerEvent>,
    /// Notifications of voters that arrived while this server was not LOOKING.
    pub observed: Vec<(ServerId, Notification)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionTimer {
    /// Resends this server's vote to all voters.
    Resend,
    /// Ends the wait for better votes, which makes the quorum's vote final.
    Finalize,
    /// Makes a server that stands back a candidate again.
    StandBack,
}

/// Progress of the election state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionPhase {
    /// No round has been started yet.
    New,
    /// A round is in progress.
    Looking,
    /// This server is in the role that the last election decided.
    Decided,
}

/// State of the election connection to a voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reachability {
    /// No connection was attempted yet, or an attempt is in progress.
    #[default]
    Unknown,
    /// A connection is established.
    Reachable,
    /// The last attempt was refused, or the connection closed.
    Unreachable,
}

/// The latest notification received from a voter.
#[derive(Clone, Debug)]
struct LastNotification {
    received_at: Instant,
    notification: Notification,
    /// True if the notification arrived after this server's last decision, on the current
    /// connection.
    arrived_after_decision: bool,
}

impl LastNotification {
    fn is_looking(&self) -> bool {
        self.notification.state == ServerState::Looking
    }
}

/// What this server knows about another voter.
#[derive(Clone, Debug, Default)]
struct VoterState {
    reach: Reachability,
    /// True if a new connection to the voter was opened since this server's last decision. The
    /// voter may have restarted.
    reconnected_since_decision: bool,
    last: Option<LastNotification>,
    /// True if any notification has arrived. Unlike `last`, this is never reset.
    has_notified: bool,
    /// What the voter's last opening vote showed about itself.
    fitness: Option<VoteKind>,
    /// True if the voter stood back for another reason than its disk.
    has_fast_disk: bool,
    /// The flags in the voter's last notification.
    flags: VoterFlags,
}

/// Leader election state machine of one server. It persists across rounds and roles.
#[derive(Debug)]
pub struct Election {
    config: ElectionConfig,
    phase: ElectionPhase,
    state: ServerState,
    /// The election round (Apache's `logicalclock`).
    round: i64,
    /// This server's first vote in the election, before it has seen any other.
    initial: Vote,
    /// This server's actual `currentEpoch` and last zxid. A diverged server advertises a lower
    /// epoch in `initial`.
    own_epoch_and_zxid: (Epoch, Zxid),
    /// This server's current vote. While LOOKING, `proposal.election_epoch == round`.
    proposal: Vote,
    /// The vote that won the last election.
    winning_vote: Vote,
    /// Votes of the current round (Apache's `recvset`).
    received: Ballots,
    /// Votes of FOLLOWING and LEADING servers, from any round (Apache's `outofelection`).
    out_of_election: Ballots,
    /// The other voters.
    peers: BTreeMap<ServerId, VoterState>,
    /// Non-voters that have sent a LOOKING notification, with the time and content of the last
    /// reply.
    last_replies_to_non_voters: BTreeMap<ServerId, (Instant, Notification)>,
    timers: TimerTable<ElectionTimer>,
    /// Current interval between repeated notifications.
    interval_ms: u64,
    restrictions: Restrictions,
    coverage_rule: CoverageRule,
    /// See [`Self::stand_back`].
    next_stand_back_ms: Option<u64>,
    /// True if this server's disk was keeping up when the election started.
    pub(crate) has_fast_disk: bool,
    /// The voters of the pending configuration. They receive this server's votes too.
    next_voters: BTreeSet<ServerId>,
    /// The time of the last step.
    now: Instant,
    /// When this server last joined a leader by [`Self::would_complete_leader_quorum`].
    joined_to_complete_quorum_at: Option<Instant>,
    /// When this server last entered LOOKING.
    looking_since: Instant,
    /// Number of notifications received from voters in this election.
    received_count: u64,
    outbox: BTreeMap<ServerId, Notification>,
    ready: ElectionReady,
}

impl Election {
    /// Creates an idle election. [`Self::look_for_leader`] starts the first round.
    #[must_use]
    pub fn new(config: ElectionConfig) -> Self {
        let mut others = config.verifier.voters().clone();
        others.remove(&config.my_id);
        Self {
            phase: ElectionPhase::New,
            state: ServerState::Looking,
            round: 0,
            initial: NO_VOTE,
            own_epoch_and_zxid: (NO_VOTE.peer_epoch, NO_VOTE.zxid),
            proposal: NO_VOTE,
            winning_vote: NO_VOTE,
            received: Ballots::default(),
            out_of_election: Ballots::default(),
            peers: others
                .into_iter()
                .map(|sid| (sid, VoterState::default()))
                .collect(),
            last_replies_to_non_voters: BTreeMap::new(),
            timers: TimerTable::default(),
            interval_ms: 0,
            restrictions: Restrictions::default(),
            coverage_rule: CoverageRule::default(),
            next_stand_back_ms: None,
            has_fast_disk: false,
            next_voters: BTreeSet::new(),
            now: Instant::default(),
            looking_since: Instant::default(),
            joined_to_complete_quorum_at: None,
            received_count: 0,
            outbox: BTreeMap::new(),
            ready: ElectionReady::default(),
            config,
        }
    }

    /// Enters LOOKING and starts a new round.
    ///
    /// `last_zxid` is the last logged zxid, or [`Zxid::NONE`] if this server has lost data and must
    /// abstain. `current_epoch` is the stored `currentEpoch`.
    pub fn look_for_leader(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch) {
        self.start_round(now, (current_epoch, last_zxid), current_epoch);
    }

    /// Like [`Self::look_for_leader`], for a server whose data tree has diverged from the leader's.
    /// Its vote carries epoch 0, so that an intact history beats it.
    pub(crate) fn look_as_diverged(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch) {
        self.start_round(now, (current_epoch, last_zxid), Epoch(0));
    }

    /// Starts a round with `vote_epoch` as the peer epoch of the initial vote, and counts the
    /// recent votes that arrived before the round began.
    fn start_round(&mut self, now: Instant, history: (Epoch, Zxid), vote_epoch: Epoch) {
        self.now = now;
        self.looking_since = now;
        self.phase = ElectionPhase::Looking;
        self.state = ServerState::Looking;
        self.round = self.round.wrapping_add(1);

        self.initial = NO_VOTE;
        self.initial.election_epoch = self.round;
        self.own_epoch_and_zxid = (NO_VOTE.peer_epoch, NO_VOTE.zxid);
        if self.config.verifier.is_voter(self.config.my_id) {
            self.initial.leader = self.config.my_id;
            if self.config.is_participant {
                (self.initial.peer_epoch, self.initial.zxid) = (vote_epoch, history.1);
                self.own_epoch_and_zxid = history;
            }
        }

        self.received.clear();
        self.out_of_election.clear();
        self.last_replies_to_non_voters.clear();
        self.ready.decided = None;

        self.timers.clear();
        self.interval_ms = self.config.notification_interval_min_ms.max(1);
        self.timers
            .set(ElectionTimer::Resend, now + self.interval_ms);
        self.received_count = 0;

        let is_candidate = self.initial.has_candidate();
        if let Some(duration_ms) = self.next_stand_back_ms.take().filter(|_| is_candidate) {
            self.timers.set(ElectionTimer::StandBack, now + duration_ms);
        }
        self.adopt_and_broadcast_vote(self.opening_vote());

        let peers = self.peers.iter_mut();
        let earlier = peers.filter_map(|(&sid, peer)| Some((sid, peer.last.take()?)));
        for (from, last) in earlier.collect::<Vec<_>>() {
            // A vote of an earlier round may no longer be its sender's vote.
            if now.ms_since(last.received_at) <= PRE_LOOKING_VOTE_AGE_MAX_MS
                && last.is_looking()
                && last.notification.vote.election_epoch >= self.round
            {
                self.on_notification(now, from, last.notification);
            }
        }

        self.try_decide(now);
    }

    /// Records that this server has entered the role `state`, which its notifications carry from
    /// now on. An election's decision does this implicitly; the call is needed for a role that is
    /// entered without an election.
    pub(crate) fn enter_role(&mut self, state: ServerState) {
        if state != ServerState::Looking {
            self.state = state;
            self.phase = ElectionPhase::Decided;
            self.timers.clear();
        }
    }

    /// Processes one input. Call [`Self::ready`] afterwards.
    pub fn step(&mut self, now: Instant, input: Input) {
        self.now = now;
        match input {
            Input::Notification { from, notification } => {
                self.on_notification(now, from, notification);
            }
            Input::Reachable(sid) => {
                self.on_new_connection(sid);
                self.on_reachable(sid);
            }
            Input::Unreachable(sid) => self.on_unreachable(sid),
            Input::Timeout => {
                while let Some(timer) = self.timers.pop_expired(now) {
                    match timer {
                        ElectionTimer::Resend => self.on_resend(now),
                        // The timer runs only while the proposal has a quorum.
                        ElectionTimer::Finalize => self.decide(self.proposal, false),
                        ElectionTimer::StandBack => self.stop_standing_back(),
                    }
                }
            }
        }
        self.try_decide(now);
    }

    /// Returns the time at which to call [`Self::step`] with [`Input::Timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Returns and clears the pending actions.
    pub fn ready(&mut self) -> ElectionReady {
        let mut ready = std::mem::take(&mut self.ready);
        ready.send = std::mem::take(&mut self.outbox).into_iter().collect();
        ready
    }

    /// Returns the state that this server advertises in its notifications.
    #[must_use]
    pub fn state(&self) -> ServerState {
        self.state
    }

    /// Returns the election round (Apache's `logicalclock`).
    #[must_use]
    pub fn round(&self) -> i64 {
        self.round
    }

    /// Returns the vote that this server advertises: its proposal while LOOKING, and the winning
    /// vote afterwards.
    #[must_use]
    pub fn vote(&self) -> Vote {
        match self.phase {
            ElectionPhase::Decided => self.winning_vote,
            ElectionPhase::New | ElectionPhase::Looking => self.proposal,
        }
    }

    /// Returns the latest notification of the voter `sid`.
    fn last_of(&self, sid: ServerId) -> Option<&LastNotification> {
        self.peers.get(&sid)?.last.as_ref()
    }

    /// Returns true if the elected `leader` has a history, but none of its own notifications has
    /// ever arrived. The other voters' notifications suffice to elect it.
    pub(crate) fn has_history_of_unknown_origin(&self, leader: ServerId) -> bool {
        self.winning_vote.zxid > Zxid::ZERO
            && self
                .peers
                .get(&leader)
                .is_some_and(|peer| !peer.has_notified)
    }

    // ---- inputs ----

    /// Records a notification, counts its vote while LOOKING, and replies if the sender is behind.
    ///
    /// A LOOKING sender gets a reply if it is in an earlier round, or if this server already has a
    /// role. Otherwise a restarted server would not learn of the current round or leader.
    fn on_notification(&mut self, now: Instant, from: ServerId, notification: Notification) {
        if from == self.config.my_id {
            return;
        }
        if !self.peers.contains_key(&from) {
            self.on_non_voter(now, from, &notification);
            return;
        }

        self.on_reachable(from);
        self.track_voters_with_data(from, &notification);
        self.track_fitness(from, &notification);
        let peer = self.peers.get_mut(&from).expect("looked up above");
        peer.has_notified = true;
        peer.flags = notification.voter_flags();
        let before = peer.last.replace(LastNotification {
            received_at: now,
            notification: notification.clone(),
            arrived_after_decision: self.phase == ElectionPhase::Decided,
        });

        let sender_is_looking = notification.state == ServerState::Looking;
        match self.phase {
            ElectionPhase::New => {}
            ElectionPhase::Looking => {
                self.received_count += 1;
                let needs_reply = notification.is_suspicion()
                    || sender_is_looking && notification.vote.election_epoch < self.round;
                if let Some(before) = before.as_ref().filter(|_| sender_is_looking) {
                    self.stand_back_if_abandoned(before, notification.vote);
                }
                let missed_own_vote = before.is_some_and(|before| !before.is_looking());
                self.on_vote(from, &notification, missed_own_vote);
                if needs_reply && self.phase == ElectionPhase::Looking {
                    self.notify(from);
                }
            }
            ElectionPhase::Decided => {
                let has_other_leader = notification.vote.leader != self.winning_vote.leader;
                if sender_is_looking || notification.is_suspicion() && has_other_leader {
                    self.notify(from);
                }
                self.ready.observed.push((from, notification));
            }
        }
    }

    /// Replies to a LOOKING server that is not a voter: an observer, or a server outside this
    /// configuration. The reply is how that server finds the leader.
    ///
    /// Apache replies every time; here identical replies are limited by
    /// [`NON_VOTER_REPLY_GAP_MIN_MS`]. While LOOKING, the reply is the current proposal. Apache
    /// sends the previous election's result, which points the sender to a leader that is gone.
    fn on_non_voter(&mut self, now: Instant, from: ServerId, notification: &Notification) {
        let wants_reply = notification.state == ServerState::Looking || notification.is_suspicion();
        if !wants_reply || self.phase == ElectionPhase::New {
            return;
        }
        let mut vote = self.vote();
        vote.election_epoch = self.round;
        let reply = self.notification(vote);
        if let Some((at, last)) = self.last_replies_to_non_voters.get(&from)
            && *last == reply
            && now.ms_since(*at) < NON_VOTER_REPLY_GAP_MIN_MS
        {
            return;
        }
        if self.last_replies_to_non_voters.len() < TRACKED_NON_VOTERS_MAX
            || self.last_replies_to_non_voters.contains_key(&from)
        {
            self.last_replies_to_non_voters
                .insert(from, (now, reply.clone()));
        }
        self.outbox.insert(from, reply);
    }

    /// Counts a voter's vote, unless it names a non-voter, which could never lead.
    ///
    /// `missed_own_vote` is true if the sender has only just entered LOOKING. It was still in a
    /// role when this server's vote reached it, and may have dropped that vote.
    fn on_vote(&mut self, from: ServerId, notification: &Notification, missed_own_vote: bool) {
        let vote = notification.vote;
        if !self.config.verifier.is_voter(vote.leader) && !vote.is_standing_back() {
            return;
        }
        match notification.state {
            ServerState::Looking => self.on_looking_vote(from, notification.vote, missed_own_vote),
            ServerState::Observing | ServerState::Standalone => {}
            _ => self.on_decided_vote(from, notification),
        }
    }

    /// Counts the vote of a LOOKING voter, and adopts it if it is better than the current proposal.
    ///
    /// A vote of an earlier round is ignored. A vote of a later round discards all collected votes
    /// and is compared with this server's initial vote, because the candidate adopted in the
    /// earlier round may have failed since.
    fn on_looking_vote(&mut self, from: ServerId, vote: Vote, missed_own_vote: bool) {
        // A server that has lost data neither votes nor is elected: it may lack transactions that
        // it acknowledged, so its vote could elect a leader without them.
        if self.initial.is_abstention() || vote.is_abstention() {
            return;
        }
        if vote.election_epoch < self.round {
            return;
        }
        if vote.election_epoch > self.round {
            self.round = vote.election_epoch;
            self.received.clear();
            let mine = self.opening_vote();
            let is_better = self.prefers(&vote, &mine);
            self.adopt_and_broadcast_vote(if is_better { vote } else { mine });
        } else if self.prefers(&vote, &self.proposal) {
            self.adopt_and_broadcast_vote(vote);
        } else if missed_own_vote {
            self.notify(from);
        }
        self.received.insert(from, Ballot::looking(vote));
    }

    /// Counts the vote of a FOLLOWING or LEADING voter, and joins its leader once a quorum supports
    /// that leader (Apache's `receivedFollowingNotification`).
    ///
    /// Such votes count in any round and are not compared with this server's own. A restarted
    /// server thus joins the established leader instead of forcing an election.
    fn on_decided_vote(&mut self, from: ServerId, notification: &Notification) {
        if !self.may_join(notification.vote.leader) {
            return;
        }

        let vote = notification.vote;
        let candidate = Ballot {
            vote,
            state: notification.state,
            has_post_3_4_format: notification.version > 0,
        };

        let verifier = &self.config.verifier;
        if vote.election_epoch == self.round {
            // Stored as unversioned, as Apache does, so that only the leader id is compared among
            // decided votes of the same round.
            let ballot = Ballot {
                has_post_3_4_format: false,
                ..candidate
            };
            self.received.insert(from, ballot);
            if self.received.has_quorum(verifier, &candidate)
                && self.is_leader_confirmed(&self.received, &vote)
            {
                self.decide(vote, true);
                return;
            }
        } else {
            // The vote that the sender cast while LOOKING is obsolete.
            self.received.remove(from);
        }

        self.out_of_election.insert(from, candidate);
        if !self.is_leader_confirmed(&self.out_of_election, &vote) {
            return;
        }
        if !self.out_of_election.has_quorum(verifier, &candidate) {
            if !self.would_complete_leader_quorum(&candidate) {
                return;
            }
            self.joined_to_complete_quorum_at = Some(self.now);
        }

        self.round = vote.election_epoch;
        self.decide(vote, true);
    }

    /// Returns true if the leader in `vote` confirms its leadership (Apache's `checkLeader`).
    ///
    /// Another server must itself have sent LEADING; otherwise the followers of a crashed leader
    /// could get it elected again and again. If the vote names this server, it must be of the
    /// current round (ZOOKEEPER-1514), and this server's history must be intact. A server with lost
    /// or diverged data would otherwise resume its old leadership on stale votes, and overwrite the
    /// followers' good data.
    fn is_leader_confirmed(&self, ballots: &Ballots, vote: &Vote) -> bool {
        if vote.leader == self.config.my_id {
            vote.election_epoch == self.round
                && !self.initial.is_abstention()
                && !self.initial.is_diverged()
                && self.has_witnesses()
        } else {
            ballots.is_leading(vote.leader)
        }
    }

    fn on_reachable(&mut self, sid: ServerId) {
        if let Some(peer) = self.peers.get_mut(&sid) {
            peer.reach = Reachability::Reachable;
        }
    }

    /// Marks a server as unreachable. Its vote of this round still counts.
    fn on_unreachable(&mut self, sid: ServerId) {
        let Some(peer) = self.peers.get_mut(&sid) else {
            self.last_replies_to_non_voters.remove(&sid);
            return;
        };
        peer.reach = Reachability::Unreachable;
        // The next notification may come from a restarted process, or carry a different vote.
        peer.last = None;
    }

    /// Resends this server's vote in case it was lost, with exponential back-off.
    fn on_resend(&mut self, now: Instant) {
        self.notify_all();
        // Voters do not broadcast to observers, so an observer keeps polling at the initial
        // interval.
        if self.config.verifier.is_voter(self.config.my_id) {
            let longest_ms = self.config.notification_interval_max_ms;
            self.interval_ms = self.interval_ms.saturating_mul(2).min(longest_ms).max(1);
        }
        self.timers
            .set(ElectionTimer::Resend, now + self.interval_ms);
    }

    // ---- sending ----

    /// Adopts `vote` for the current round and broadcasts it. The wait for better votes stops,
    /// because the new proposal needs a quorum of its own.
    fn adopt_and_broadcast_vote(&mut self, vote: Vote) {
        assert_eq!(
            self.phase,
            ElectionPhase::Looking,
            "a decided vote is final"
        );
        self.proposal = Vote {
            election_epoch: self.round,
            ..vote
        };
        self.timers.stop(ElectionTimer::Finalize);
        let my_id = self.config.my_id;
        if self.config.verifier.is_voter(my_id) && !self.initial.is_abstention() {
            self.received.insert(my_id, Ballot::looking(self.proposal));
        }
        self.notify_all();
        self.ready.events.push(PeerEvent::Vote {
            round: self.round,
            leader: self.proposal.leader.0,
            zxid: self.proposal.zxid.0,
            epoch: self.proposal.peer_epoch.0,
        });
    }

    /// Queues this server's vote for all voters of the current and the pending configuration.
    fn notify_all(&mut self) {
        let mut others = self.config.verifier.voters() | &self.next_voters;
        others.remove(&self.config.my_id);
        for sid in others {
            self.notify(sid);
        }
    }

    /// Queues this server's vote for `to`, replacing any notification that is still queued for it.
    fn notify(&mut self, to: ServerId) {
        let notification = self.notification(self.vote());
        self.outbox.insert(to, notification);
        if let Some(peer) = self.peers.get_mut(&to)
            && peer.reach == Reachability::Unreachable
        {
            peer.reach = Reachability::Unknown;
        }
    }

    fn notification(&self, vote: Vote) -> Notification {
        let mut notification = Notification::new(self.state, vote, self.advertised_config());
        notification.set_voter_flags(self.coverage_rule.flags());
        if vote.is_standing_back() && self.has_fast_disk {
            notification.version |= stand_back::FAST_DISK_BIT;
        }
        notification
    }
}
