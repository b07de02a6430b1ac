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
//! Safety does not depend on the election, because Zab's discovery phase compares epochs and
//! histories again. A premature decision only costs another round.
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
//! - A FOLLOWING or LEADING notification is discarded when its sender returns to LOOKING or becomes
//!   unreachable, so that stale notifications cannot add up to a quorum.
//! - A server that would complete a leader's quorum joins that leader without confirmation from
//!   another server. See [`Election::completes_quorum`].
//!
//! Connections are handled by `runtime::election_port`. `peer` runs the roles, and adopts a newer
//! configuration from a notification.

mod ballot;
mod doubt;
mod notification;
mod outlook;
mod restraint;
#[cfg(test)]
mod room;
mod succession;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::ballot::{Ballot, Ballots};
pub use self::notification::{Notification, Vote};
use self::restraint::Restraints;
use crate::event::{PeerEvent, ServerState};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::quorum::QuorumVerifier;
use crate::time::{Instant, TimerTable};

/// Maximum time in ms that a quorum waits for better votes. Apache's `finalizeWait`, which is not
/// configurable.
pub const FINALIZE_WAIT_MS: u64 = 200;
/// Default of `fastleader.minNotificationInterval`.
pub const NOTIFICATION_INTERVAL_MIN_MS: u64 = 200;
/// Default of `fastleader.maxNotificationInterval`.
pub const NOTIFICATION_INTERVAL_MAX_MS: u64 = 60_000;
/// Maximum age in ms of a LOOKING notification that arrived before this server entered LOOKING and
/// is still counted.
const KEPT_VOTE_AGE_MAX_MS: u64 = 1_000;
/// Maximum number of non-voters that are remembered and sent the election's result. Further
/// non-voters get only direct replies.
const ASKERS_MAX: usize = 64;
/// Minimum time in ms between identical replies to one non-voter. Without it, two servers whose
/// configurations exclude each other would exchange replies forever.
const SAME_ANSWER_AFTER_MS: u64 = 20;

/// Once the notification interval has grown to this many ms, each resend also logs why the election
/// is blocked.
const EXPLAINED_AFTER_MS: u64 = 1_000;
/// Minimum time in ms between two attempts to join a leader by [`Election::completes_quorum`].
const COMPLETE_AGAIN_MS: u64 = 500;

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
    /// A connection to or from the given server was established.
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
    /// Warnings for the server log.
    pub warnings: Vec<String>,
    /// Notifications of voters that arrived while this server was not LOOKING.
    pub observed: Vec<(ServerId, Notification)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    /// Resends this server's vote to all voters.
    Resend,
    /// Ends the wait for better votes, which makes the quorum's vote final.
    Finalize,
}

/// Progress of the election state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No round has been started yet.
    New,
    /// A round is in progress.
    Looking,
    /// This server is in the role that the last election decided.
    Settled,
}

/// State of the election connection to a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// No connection was attempted yet, or an attempt is in progress.
    Unknown,
    /// A connection is established.
    Yes,
    /// The last attempt was refused, or the connection closed.
    No,
}

/// The latest notification received from a voter.
#[derive(Clone, Debug)]
struct Heard {
    at: Instant,
    notification: Notification,
    /// True if the notification arrived after this server's last decision, on the current
    /// connection.
    since_decision: bool,
}

impl Heard {
    fn is_looking(&self) -> bool {
        self.notification.state == ServerState::Looking
    }
}

/// What this server knows about another voter.
#[derive(Clone, Debug)]
struct Peer {
    reach: Reach,
    /// True if nothing was sent to the voter since it was found unreachable, so it may lack this
    /// server's vote.
    untold: bool,
    /// True if a new connection to the voter was opened since this server's last decision. The
    /// voter may have restarted.
    renewed: bool,
    heard: Option<Heard>,
}

impl Peer {
    fn unknown() -> Self {
        Self {
            reach: Reach::Unknown,
            untold: false,
            renewed: false,
            heard: None,
        }
    }
}

/// Leader election state machine of one server. It persists across rounds and roles.
#[derive(Debug)]
pub struct Election {
    config: ElectionConfig,
    phase: Phase,
    state: ServerState,
    /// The election round (Apache's `logicalclock`).
    round: i64,
    /// This server's first vote in the election, before it has seen any other.
    initial: Vote,
    /// This server's actual `currentEpoch` and last zxid. A diverged server advertises a lower
    /// epoch in `initial`.
    history: (Epoch, Zxid),
    /// This server's current vote. While LOOKING, `proposal.election_epoch == round`.
    proposal: Vote,
    /// The vote that won the last election.
    current: Vote,
    /// Votes of the current round (Apache's `recvset`).
    received: Ballots,
    /// Votes of FOLLOWING and LEADING servers, from any round (Apache's `outofelection`).
    settled: Ballots,
    /// The other voters.
    peers: BTreeMap<ServerId, Peer>,
    /// Non-voters that have sent a LOOKING notification, with the time and content of the last
    /// reply.
    askers: BTreeMap<ServerId, (Instant, Notification)>,
    timers: TimerTable<Timer>,
    /// Current interval between repeated notifications.
    interval_ms: u64,
    restraints: Restraints,
    /// The leader transfer target, which the next initial vote names instead of this server.
    heir: Option<ServerId>,
    /// The voters of the pending configuration. They receive this server's votes too.
    next_voters: BTreeSet<ServerId>,
    /// The time of the last step.
    now: Instant,
    /// When this server last joined a leader by [`Self::completes_quorum`].
    completed_at: Option<Instant>,
    /// When the last election ended.
    decided_at: Instant,
    /// Number of notifications received from voters in this election.
    heard_count: u64,
    send: BTreeMap<ServerId, Notification>,
    ready: ElectionReady,
}

impl Election {
    /// Creates an idle election. [`Self::look_for_leader`] starts the first round.
    #[must_use]
    pub fn new(config: ElectionConfig) -> Self {
        let nothing = Vote {
            leader: ServerId::NONE,
            zxid: Zxid(i64::MIN),
            election_epoch: 0,
            peer_epoch: Epoch(i64::MIN),
        };
        let peers = config.verifier.voters().iter();
        Self {
            phase: Phase::New,
            state: ServerState::Looking,
            round: 0,
            initial: nothing,
            history: (nothing.peer_epoch, nothing.zxid),
            proposal: nothing,
            current: nothing,
            received: Ballots::default(),
            settled: Ballots::default(),
            peers: peers
                .filter(|&&sid| sid != config.my_id)
                .map(|&sid| (sid, Peer::unknown()))
                .collect(),
            askers: BTreeMap::new(),
            timers: TimerTable::default(),
            interval_ms: 0,
            restraints: Restraints::default(),
            heir: None,
            next_voters: BTreeSet::new(),
            now: Instant::default(),
            decided_at: Instant::default(),
            completed_at: None,
            heard_count: 0,
            send: BTreeMap::new(),
            ready: ElectionReady::default(),
            config,
        }
    }

    /// Enters LOOKING and starts a new round.
    ///
    /// `last_zxid` is the last logged zxid, or [`Zxid::NONE`] if this server has lost data and must
    /// abstain. `current_epoch` is the stored `currentEpoch`.
    pub fn look(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch) {
        self.look_with(now, last_zxid, current_epoch, current_epoch);
    }

    /// Like [`Self::look_for_leader`], for a server whose data tree has diverged from the leader's.
    /// Its vote carries epoch 0, so that an intact history beats it.
    pub fn look_in_doubt(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch) {
        self.look_with(now, last_zxid, current_epoch, Epoch(0));
    }

    /// Starts a round with `vote_epoch` as the peer epoch of the initial vote, and counts the
    /// recent votes that arrived before the round began.
    fn look_with(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch, told: Epoch) {
        self.now = now;
        self.phase = Phase::Looking;
        self.state = ServerState::Looking;
        self.round = self.round.wrapping_add(1);
        let my_id = self.config.my_id;
        let participates = self.config.is_participant && self.config.verifier.is_voter(my_id);
        self.initial = Vote {
            leader: if self.config.verifier.is_voter(my_id) {
                self.heir.take().unwrap_or(my_id)
            } else {
                ServerId::NONE
            },
            zxid: if participates {
                last_zxid
            } else {
                Zxid(i64::MIN)
            },
            election_epoch: self.round,
            peer_epoch: if participates { told } else { Epoch(i64::MIN) },
        };
        self.history = if participates {
            (current_epoch, last_zxid)
        } else {
            (self.initial.peer_epoch, self.initial.zxid)
        };
        self.received.clear();
        self.settled.clear();
        self.askers.clear();
        self.ready.decided = None;
        self.timers.clear();
        self.interval_ms = self.config.notification_interval_min_ms.max(1);
        self.timers.set(Timer::Resend, now + self.interval_ms);
        self.heard_count = 0;
        self.propose(self.initial);
        let kept: Vec<_> = self
            .peers
            .iter_mut()
            .filter_map(|(&sid, peer)| {
                let heard = peer.heard.take()?;
                let fresh = now.ms_since(heard.at) <= KEPT_VOTE_AGE_MAX_MS;
                (fresh && heard.is_looking()).then_some((sid, heard.notification))
            })
            .collect();
        for (from, notification) in kept {
            // A vote of an earlier round may no longer be its sender's vote.
            if notification.vote.election_epoch >= self.round {
                self.on_notification(now, from, notification);
            }
        }
        self.judge(now);
    }

    /// Records that this server has entered the role `state`, which its notifications carry from
    /// now on. An election's decision does this implicitly; the call is needed for a role that is
    /// entered without an election.
    pub fn settle(&mut self, state: ServerState) {
        if state != ServerState::Looking {
            self.state = state;
            self.phase = Phase::Settled;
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
                while let Some(timer) = self.timers.expired(now) {
                    match timer {
                        Timer::Resend => self.on_resend(now),
                        Timer::Finalize => self.on_finalize(),
                    }
                }
            }
        }
        self.judge(now);
    }

    /// Returns the time at which to call [`Self::step`] with [`Input::Timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Returns and clears the pending actions.
    pub fn ready(&mut self) -> ElectionReady {
        let mut ready = std::mem::take(&mut self.ready);
        ready.send = std::mem::take(&mut self.send).into_iter().collect();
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
            Phase::Settled => self.current,
            Phase::New | Phase::Looking => self.proposal,
        }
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
            self.on_stranger(now, from, &notification);
            return;
        }
        self.on_reachable(from);
        self.note_data(from, &notification);
        let peer = self.peers.get_mut(&from).expect("looked up above");
        let before = peer.heard.replace(Heard {
            at: now,
            notification: notification.clone(),
            since_decision: self.phase == Phase::Settled,
        });
        let sender_looks = notification.state == ServerState::Looking;
        match self.phase {
            Phase::New => {}
            Phase::Looking => {
                self.heard_count += 1;
                let answer_due = sender_looks && notification.vote.election_epoch < self.round;
                let dropped_mine = before.is_some_and(|before| !before.is_looking());
                self.on_vote(from, &notification, dropped_mine);
                if answer_due && self.phase == Phase::Looking {
                    self.tell(from);
                }
            }
            Phase::Settled => {
                if sender_looks {
                    self.tell(from);
                }
                self.ready.observed.push((from, notification));
            }
        }
    }

    /// Replies to a LOOKING server that is not a voter: an observer, or a server outside this
    /// configuration. The reply is how that server finds the leader.
    ///
    /// Apache replies every time; here identical replies are limited by [`REPLY_INTERVAL_MIN_MS`].
    /// While LOOKING, the reply is the current proposal. Apache sends the previous election's
    /// result, which points the sender to a leader that is gone.
    fn on_stranger(&mut self, now: Instant, from: ServerId, notification: &Notification) {
        if notification.state != ServerState::Looking || self.phase == Phase::New {
            return;
        }
        let mut vote = self.vote();
        vote.election_epoch = self.round;
        let answer = self.notification(vote);
        if let Some((at, last)) = self.askers.get(&from)
            && *last == answer
            && now.ms_since(*at) < SAME_ANSWER_AFTER_MS
        {
            return;
        }
        if self.askers.len() < ASKERS_MAX || self.askers.contains_key(&from) {
            self.askers.insert(from, (now, answer.clone()));
        }
        self.send.insert(from, answer);
    }

    /// Counts a voter's vote, unless it names a non-voter, which could never lead.
    ///
    /// `missed_own_vote` is true if the sender has only just entered LOOKING. It was still in a
    /// role when this server's vote reached it, and may have dropped that vote.
    fn on_vote(&mut self, from: ServerId, notification: &Notification, dropped_mine: bool) {
        if !self.config.verifier.is_voter(notification.vote.leader) {
            return;
        }
        match notification.state {
            ServerState::Looking => self.on_looking(from, notification.vote, dropped_mine),
            ServerState::Following | ServerState::Leading => self.on_settled(from, notification),
            ServerState::Observing | ServerState::Standalone => {}
        }
    }

    /// Counts the vote of a LOOKING voter, and adopts it if it is better than the current proposal.
    ///
    /// A vote of an earlier round is ignored. A vote of a later round discards all collected votes
    /// and is compared with this server's initial vote, because the candidate adopted in the
    /// earlier round may have failed since.
    fn on_looking(&mut self, from: ServerId, vote: Vote, dropped_mine: bool) {
        self.settled.remove(from);
        // A server that has lost data neither votes nor is elected: it may lack transactions that
        // it acknowledged, so its vote could elect a leader without them.
        if self.initial.zxid == Zxid::NONE || vote.zxid == Zxid::NONE {
            return;
        }
        if vote.election_epoch < self.round {
            return;
        }
        if vote.election_epoch > self.round {
            self.round = vote.election_epoch;
            self.received.clear();
            let mine = self.initial;
            self.propose(if self.prefers(&vote, &mine) {
                vote
            } else {
                mine
            });
        } else if self.prefers(&vote, &self.proposal) {
            self.propose(vote);
        } else if dropped_mine {
            self.tell(from);
        }
        self.received.insert(from, Ballot::looking(vote));
    }

    /// Counts the vote of a FOLLOWING or LEADING voter, and joins its leader once a quorum supports
    /// that leader (Apache's `receivedFollowingNotification`).
    ///
    /// Such votes count in any round and are not compared with this server's own. A restarted
    /// server thus joins the established leader instead of forcing an election.
    fn on_settled(&mut self, from: ServerId, notification: &Notification) {
        if !self.may_join() {
            return;
        }
        let vote = notification.vote;
        let probe = Ballot {
            vote,
            state: notification.state,
            versioned: notification.version > 0,
        };
        let verifier = &self.config.verifier;
        if vote.election_epoch == self.round {
            // Stored as unversioned, as Apache does, so that only the leader id is compared among
            // decided votes of the same round.
            let ballot = Ballot {
                versioned: false,
                ..probe
            };
            self.received.insert(from, ballot);
            if self.received.elect(verifier, &probe) && self.leader_agrees(&self.received, &vote) {
                self.decide(vote, true);
                return;
            }
        } else {
            // The vote that the sender cast while LOOKING is obsolete.
            self.received.remove(from);
        }
        self.settled.insert(from, probe);
        if !self.leader_agrees(&self.settled, &vote) {
            return;
        }
        if self.settled.elect(verifier, &probe) {
            self.round = vote.election_epoch;
            self.decide(vote, true);
        } else if self.would_complete(&probe) {
            self.completed_at = Some(self.now);
            self.round = vote.election_epoch;
            self.decide(vote, true);
        }
    }

    /// Returns true if the leader in `vote` confirms its leadership (Apache's `checkLeader`).
    ///
    /// Another server must itself have sent LEADING; otherwise the followers of a crashed leader
    /// could get it elected again and again. If the vote names this server, it must be of the
    /// current round (ZOOKEEPER-1514), and this server's history must be intact. A server with lost
    /// or diverged data would otherwise resume its old leadership on stale votes, and overwrite the
    /// followers' good data.
    fn leader_agrees(&self, ballots: &Ballots, vote: &Vote) -> bool {
        if vote.leader == self.config.my_id {
            vote.election_epoch == self.round
                && self.initial.zxid != Zxid::NONE
                && !self.initial.is_doubted()
        } else {
            ballots.says_it_leads(vote.leader)
        }
    }

    /// Marks a voter as reachable, and sends it the vote that it missed while it was unreachable.
    fn on_reachable(&mut self, sid: ServerId) {
        let Some(peer) = self.peers.get_mut(&sid) else {
            return;
        };
        peer.reach = Reach::Yes;
        if peer.untold && self.phase == Phase::Looking {
            self.tell(sid);
        }
    }

    /// Marks a server as unreachable and discards its FOLLOWING or LEADING vote, so that no server
    /// joins a dead leader. Its LOOKING vote of this round still counts.
    fn on_unreachable(&mut self, sid: ServerId) {
        let Some(peer) = self.peers.get_mut(&sid) else {
            self.askers.remove(&sid);
            return;
        };
        peer.reach = Reach::No;
        peer.untold = true;
        // The next notification may come from a restarted process, or carry a different vote.
        peer.heard = None;
        self.settled.remove(sid);
        let in_role = |ballot: &Ballot| ballot.state != ServerState::Looking;
        if self.received.of(sid).is_some_and(in_role) {
            self.received.remove(sid);
        }
    }

    /// Resends this server's vote in case it was lost, with exponential back-off.
    fn on_resend(&mut self, now: Instant) {
        self.tell_all();
        if self.interval_ms >= EXPLAINED_AFTER_MS {
            self.ready.warnings.extend(self.explain_doubt());
            self.ready.warnings.extend(self.explain_wait_for_data());
        }
        // Voters do not broadcast to observers, so an observer keeps polling at the initial
        // interval.
        if self.config.verifier.is_voter(self.config.my_id) {
            let longest_ms = self.config.notification_interval_max_ms;
            self.interval_ms = self.interval_ms.saturating_mul(2).min(longest_ms).max(1);
        }
        self.timers.set(Timer::Resend, now + self.interval_ms);
    }

    /// Decides for the proposal, because no better vote arrived in time. The timer runs only while
    /// the proposal has a quorum; [`Self::try_decide`] stops it otherwise.
    fn on_finalize(&mut self) {
        self.decide(self.proposal, false);
    }

    // ---- deciding ----

    /// Decides, or starts the wait for better votes, if the proposal has a quorum in this round.
    ///
    /// The wait gives a slower voter with a newer history the chance to win. Repeated votes do not
    /// restart it, so they cannot postpone the decision forever.
    fn judge(&mut self, now: Instant) {
        if self.phase != Phase::Looking {
            return;
        }
        let probe = Ballot::looking(self.proposal);
        if !self.received.elect(&self.config.verifier, &probe) || !self.may_win() {
            self.timers.stop(Timer::Finalize);
        } else if self.is_final_early() {
            self.decide(self.proposal, true);
        } else if self.timers.deadline(Timer::Finalize).is_none() {
            self.timers
                .set(Timer::Finalize, now + self.config.finalize_wait_ms);
        }
    }

    /// Returns true if no better vote can arrive: every voter agrees or need not be waited for.
    ///
    /// The candidate itself must be seen to agree. If its vote was only relayed, it may be dead or
    /// unreachable, and the full wait applies. That keeps elections that cannot succeed from
    /// repeating at network speed.
    fn is_final_early(&self) -> bool {
        let winner = self.proposal.leader;
        let winner_agrees = winner == self.config.my_id
            || self
                .peers
                .get(&winner)
                .and_then(|peer| peer.heard.as_ref())
                .is_some_and(|heard| match heard.notification.state {
                    ServerState::Looking => heard.notification.vote == self.proposal,
                    ServerState::Leading => true,
                    _ => false,
                });
        winner_agrees
            && self
                .peers
                .iter()
                .all(|(&sid, peer)| !self.is_awaited(sid, peer))
    }

    /// Returns true if the voter `sid` may still cast a better vote or join this round. A voter
    /// that is unreachable, has no weight or abstains is not waited for.
    fn is_awaited(&self, sid: ServerId, peer: &Peer) -> bool {
        if peer.reach == Reach::No || self.config.verifier.weight(sid) == 0 {
            return false;
        }
        let Some(heard) = &peer.heard else {
            return true;
        };
        let vote = heard.notification.vote;
        match heard.notification.state {
            ServerState::Looking => vote != self.proposal && vote.zxid != Zxid::NONE,
            // A voter stays in its role while its leader is alive. Otherwise it is about to enter
            // LOOKING, and deciding now would leave it out.
            ServerState::Following | ServerState::Leading => {
                vote.leader != self.proposal.leader && !self.seems_to_lead(vote.leader)
            }
            ServerState::Observing | ServerState::Standalone => false,
        }
    }

    /// Returns true if `sid` is reachable and not known to be LOOKING.
    fn seems_to_lead(&self, sid: ServerId) -> bool {
        self.peers.get(&sid).is_some_and(|peer| {
            peer.reach == Reach::Yes && !peer.heard.as_ref().is_some_and(Heard::is_looking)
        })
    }

    /// Ends the election with `vote` as the winner. `early` is true if the wait for better votes
    /// was skipped or cut short.
    fn decide(&mut self, vote: Vote, early: bool) {
        assert_eq!(self.phase, Phase::Looking, "a round is decided once");
        self.phase = Phase::Settled;
        self.restraints.stays_out = false;
        self.decided_at = self.now;
        self.current = vote;
        self.state = self.state_under(vote.leader);
        self.timers.clear();
        self.received.clear();
        self.settled.clear();
        // Queued votes are kept: other servers may need them to reach the same decision.
        self.tell_those_who_look();
        self.ready.decided = Some((self.state, vote));
        self.ready.events.push(PeerEvent::Elected {
            round: self.round,
            leader: vote.leader.0,
            votes: self.heard_count,
            early,
        });
    }

    /// Sends the decision to the servers that would otherwise keep waiting.
    ///
    /// The leader notifies every voter that was last seen LOOKING. The other servers notify the
    /// LOOKING voters whose vote differs from the result. Non-voters that sent a notification
    /// during the election receive the result too.
    fn tell_those_who_look(&mut self) {
        let leads = self.state == ServerState::Leading;
        let mut told: Vec<ServerId> = Vec::new();
        for (&sid, peer) in &mut self.peers {
            peer.renewed = false;
            if let Some(heard) = &mut peer.heard {
                heard.since_decision = false;
                if heard.is_looking() && (leads || heard.notification.vote != self.current) {
                    told.push(sid);
                }
            }
        }
        told.extend(std::mem::take(&mut self.askers).into_keys());
        for sid in told {
            self.tell(sid);
        }
    }

    // ---- sending ----

    /// Adopts `vote` for the current round and broadcasts it. The wait for better votes stops,
    /// because the new proposal needs a quorum of its own.
    fn propose(&mut self, vote: Vote) {
        assert_eq!(self.phase, Phase::Looking, "a decided vote is final");
        self.proposal = Vote {
            election_epoch: self.round,
            ..vote
        };
        self.timers.stop(Timer::Finalize);
        let my_id = self.config.my_id;
        if self.config.verifier.is_voter(my_id) && self.initial.zxid != Zxid::NONE {
            self.received.insert(my_id, Ballot::looking(self.proposal));
        }
        self.tell_all();
        self.ready.events.push(PeerEvent::Vote {
            round: self.round,
            leader: self.proposal.leader.0,
            zxid: self.proposal.zxid.0,
            epoch: self.proposal.peer_epoch.0,
        });
    }

    /// Queues this server's vote for all voters of the current and the pending configuration.
    fn tell_all(&mut self) {
        let mut others = self.config.verifier.voters() | &self.next_voters;
        others.remove(&self.config.my_id);
        for sid in others {
            self.tell(sid);
        }
    }

    /// Queues this server's vote for `to`, replacing any notification that is still queued for it.
    fn tell(&mut self, to: ServerId) {
        let notification = self.notification(self.vote());
        self.send.insert(to, notification);
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.untold = false;
            if peer.reach == Reach::No {
                peer.reach = Reach::Unknown;
            }
        }
    }

    fn notification(&self, vote: Vote) -> Notification {
        Notification::new(self.state, vote, self.advertised_config())
    }
}
