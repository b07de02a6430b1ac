//! Reconstructs elections from the messages observed between servers.
//!
//! This is a state machine without I/O that turns each [`Observation`] into events. An event
//! carries the delivery time of the message that proves it. A server's election counts as
//! finished when it acts in its new role, because it may wait for better votes after a quorum has
//! agreed. An epoch is established when a quorum has accepted it. The leader counts toward the
//! quorum as soon as it acts as leader. The inferred states are those of
//! Apache ZooKeeper's `FastLeaderElection`, `Leader` and `LearnerHandler`.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zkd_proto::record::quorum::packet;
use zklab_base::event::{
    DeliveryStatus, HexZxid, LabEventKind, Role, WireMessageDetails, node_name,
};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{
    Ballot, CloseKind, MessageType, Observation, ObservationKind, VoteState,
};

/// Number of ballots remembered per node for detecting repeats.
const BALLOTS_MAX: usize = 512;

/// Inferred event with its time and the node that it concerns.
pub type InferredEvent = (u64, NodeId, LabEventKind);

/// Inferred election state of one server.
#[derive(Debug, Default)]
struct ServerElection {
    /// Process id, used to detect a restart.
    pid: Option<u32>,
    /// Current vote, while the server is in the LOOKING state.
    vote: Option<Ballot>,
    /// Votes that the server has cast. It resends its last vote on every new connection, even long
    /// after the election.
    cast: BTreeSet<Ballot>,
    /// Newest epoch in which the server was seen to be up to date.
    joined_epoch: i64,
    /// Number of votes received since the server entered the LOOKING state.
    votes_received: u64,
    /// Likely reason for the server's next election.
    next_election_reason: Option<&'static str>,
}

/// Progress of one learner in joining its leader.
#[derive(Debug, Default)]
struct LearnerProgress {
    epoch: i64,
    last_zxid: i64,
    /// Mode, target zxid and start time of the learner synchronization.
    sync_mode_zxid_start: Option<(SyncMode, i64, u64)>,
    txns: u64,
    bytes: Option<u64>,
    /// True if the learner has acknowledged NEWLEADER.
    has_acked_newleader: bool,
}

/// Progress of one leader in establishing its epoch.
#[derive(Debug, Default)]
struct EpochProgress {
    epoch: i64,
    learners_accepting_epoch: BTreeSet<usize>,
    is_epoch_acked: bool,
    newleader_ackers: BTreeSet<usize>,
    is_elected: bool,
    has_committed: bool,
}

/// State machine that infers election events from observed messages.
#[derive(Debug)]
pub struct ElectionEventInferrer {
    /// For each node index, true if the node is a voter.
    is_voter_by_index: Vec<bool>,
    servers: Vec<ServerElection>,
    learners: BTreeMap<(usize, usize), LearnerProgress>,
    epochs: BTreeMap<usize, EpochProgress>,
}

impl ElectionEventInferrer {
    /// Creates an inferrer that has seen no packets. `voters` specifies for each node index whether
    /// the node is a voter.
    #[must_use]
    pub fn new(voters: &[bool]) -> Self {
        Self {
            is_voter_by_index: voters.to_vec(),
            servers: voters.iter().map(|_| ServerElection::default()).collect(),
            learners: BTreeMap::new(),
            epochs: BTreeMap::new(),
        }
    }

    /// Updates the voters after a membership change.
    pub(crate) fn set_nodes(&mut self, voters: &[bool]) {
        // Keep the state of removed nodes, whose last messages may still arrive.
        let count = self.servers.len().max(voters.len());
        self.servers.resize_with(count, ServerElection::default);
        self.is_voter_by_index = voters.to_vec();
        self.is_voter_by_index.resize(count, false);
    }

    /// Processes an observation and returns the events that it implies. `pid` is the sender's
    /// current process id. Withheld messages are ignored.
    pub(crate) fn on_observation(
        &mut self,
        obs: &Observation,
        pid: Option<u32>,
    ) -> Vec<InferredEvent> {
        let mut events = Vec::new();
        if obs.caught_by.is_some() {
            return events;
        }

        match obs.what {
            ObservationKind::Vote(ballot) => self.on_vote(obs, ballot, pid, &mut events),
            ObservationKind::Packet { kind, zxid, number } if obs.dials => {
                self.on_learner_packet(obs, (kind, zxid, number), &mut events);
            }
            ObservationKind::Packet { kind, zxid, .. } => {
                self.on_leader_packet(obs, kind, zxid, &mut events)
            }
            ObservationKind::SnapshotEnd => {
                let progress = self.learners.entry((obs.from, obs.to)).or_default();
                progress.bytes = Some(obs.bytes);
            }
            ObservationKind::Closed(ending) if !obs.election => self.on_closed(obs, ending),
            ObservationKind::Closed(_)
            | ObservationKind::Opened
            | ObservationKind::Missed
            | ObservationKind::Opaque
            | ObservationKind::Unreadable(_) => {}
        }
        events
    }

    /// Converts a message into a lab event, regardless of what it implies.
    #[must_use]
    pub(crate) fn message_details(
        &self,
        obs: &Observation,
        fate: DeliveryStatus,
    ) -> Option<WireMessageDetails> {
        let name = obs.message_type()?;
        let mut note = WireMessageDetails {
            from: NodeId::from_index(obs.from),
            to: NodeId::from_index(obs.to),
            msg: name.to_string(),
            zxid: obs.zxid().filter(|zxid| *zxid != -1).map(HexZxid),
            epoch: None,
            round: None,
            vote: None,
            state: None,
            bytes: (obs.bytes > 0).then_some(obs.bytes),
            fate,
        };

        match obs.what {
            ObservationKind::Vote(ballot) if obs.bytes > 0 => {
                note.round = Some(ballot.round);
                note.epoch = Some(ballot.epoch);
                note.vote = Some(node_name(ballot.leader));
                note.state = Some(match ballot.claim {
                    VoteState::Looking => Role::Looking,
                    VoteState::Following => Role::Follower,
                    VoteState::Leading => Role::Leader,
                    VoteState::Observing => Role::Observer,
                });
                note.zxid = note.zxid.filter(|_| ballot.leader >= 0);
            }
            // Report the epoch that the learner accepts, not its current one.
            ObservationKind::Packet {
                kind: packet::ACKEPOCH,
                ..
            } => note.epoch = Some(self.proposed_epoch(obs)),
            ObservationKind::Packet { zxid, .. } if zxid > 0 => {
                note.epoch = Some(Zxid(zxid).epoch().0)
            }
            _ => {}
        }
        Some(note)
    }

    /// Returns true for messages of election, discovery and learner synchronization, and false for
    /// broadcast traffic.
    #[must_use]
    pub(crate) fn is_election_message(obs: &Observation) -> bool {
        match obs.what {
            ObservationKind::Packet {
                kind: packet::ACK,
                zxid,
                ..
            } => Zxid(zxid).counter() == 0,
            _ => obs
                .message_type()
                .is_some_and(|name| !name.is_broadcast_phase_message()),
        }
    }

    fn proposed_epoch(&self, obs: &Observation) -> i64 {
        let progress = self.learners.get(&(obs.to, obs.from));
        progress.map_or(0, |joining| joining.epoch)
    }

    fn quorum_size(&self) -> usize {
        self.is_voter_by_index
            .iter()
            .filter(|votes| **votes)
            .count()
            / 2
            + 1
    }

    fn on_vote(
        &mut self,
        obs: &Observation,
        ballot: Ballot,
        pid: Option<u32>,
        events: &mut Vec<InferredEvent>,
    ) {
        let node = NodeId::from_index(obs.from);
        self.servers[obs.to].votes_received += 1;
        let others = self.servers.iter().filter(|s| s.vote.is_some()).count() as u64;
        let server = &mut self.servers[obs.from];
        if server.pid != pid {
            // A process without data can lead an epoch that its predecessor has led.
            self.epochs.remove(&obs.from);
            *server = ServerElection {
                pid,
                next_election_reason: Some("the node started"),
                ..ServerElection::default()
            };
        }

        if ballot.claim != VoteState::Looking {
            // The result of an earlier round can arrive after a new vote, on another connection.
            if server.vote.is_none_or(|vote| vote.round <= ballot.round) {
                self.end_election(obs.at_us, obs.from, ballot.leader, ballot.round, events);
            }
            return;
        }

        // Apache responds to an observer with the result of its previous election, which is no vote
        // (`FastLeaderElection.Messenger.WorkerReceiver`).
        if !self.is_voter_by_index[obs.to] {
            return;
        }
        // A server never votes for an older epoch than its own, so this vote was sent before it
        // joined its leader. TCP can deliver such a vote long after a partition has healed.
        if server.vote.is_none()
            && ballot.leader >= 0
            && (0..server.joined_epoch).contains(&ballot.epoch)
        {
            return;
        }

        if server.vote == Some(ballot) || !server.cast.insert(ballot) {
            return;
        }
        if server.cast.len() > BALLOTS_MAX {
            server.cast.pop_first();
        }

        if server.vote.is_none() {
            let reason = server
                .next_election_reason
                .take()
                .unwrap_or("sent a new vote");
            // Servers that started their election earlier have already sent it their votes.
            server.votes_received = others;
            let reason = reason.to_owned();
            events.push((obs.at_us, node, LabEventKind::ElectionStarted { reason }));
        }

        server.vote = Some(ballot);
        let vote = LabEventKind::ElectionVote {
            round: ballot.round,
            vote: node_name(ballot.leader),
            zxid: HexZxid(ballot.zxid),
            epoch: ballot.epoch,
        };
        events.push((obs.at_us, node, vote));
    }

    /// Records that a server has left the LOOKING state.
    fn end_election(
        &mut self,
        at_us: u64,
        index: usize,
        leader: i64,
        round: i64,
        events: &mut Vec<InferredEvent>,
    ) {
        let server = &mut self.servers[index];
        server.next_election_reason = None;
        let Some(vote) = server.vote.take() else {
            return;
        };
        let ended = LabEventKind::ElectionEnded {
            winner: node_name(leader),
            round: if round > 0 { round } else { vote.round },
            votes: server.votes_received,
            early: false,
        };
        events.push((at_us, NodeId::from_index(index), ended));
    }

    /// Handles a packet from a learner to its leader.
    fn on_learner_packet(
        &mut self,
        obs: &Observation,
        (kind, zxid, number): (i32, i64, Option<i64>),
        events: &mut Vec<InferredEvent>,
    ) {
        let leader = obs.to;
        let learner = obs.from;
        let quorum = self.quorum_size();
        let is_voter = self.is_voter_by_index[learner];

        match kind {
            packet::FOLLOWERINFO | packet::OBSERVERINFO => {
                let sid = NodeId::from_index(leader).sid().0;
                self.end_election(obs.at_us, learner, sid, 0, events);
                self.learners
                    .insert((leader, learner), LearnerProgress::default());
            }
            packet::ACKEPOCH => {
                let progress = self.learners.entry((leader, learner)).or_default();
                progress.last_zxid = zxid;
                let epoch = progress.epoch;
                let proposed = LabEventKind::EpochProposed { epoch };
                events.push((obs.at_us, NodeId::from_index(learner), proposed));

                let term = self.epochs.entry(leader).or_default();
                // A learner that had already accepted this epoch does not count
                // (`Leader.waitForEpochAck`).
                if is_voter && number != Some(-1) && term.epoch == epoch {
                    term.learners_accepting_epoch.insert(learner);
                }
                if term.learners_accepting_epoch.len() + 1 >= quorum && !term.is_epoch_acked {
                    term.is_epoch_acked = true;
                    let acked = LabEventKind::EpochAcked { epoch };
                    events.push((obs.at_us, NodeId::from_index(leader), acked));
                }
            }
            packet::ACK if Zxid(zxid).counter() == 0 => {
                let progress = self.learners.entry((leader, learner)).or_default();
                let epoch = Zxid(zxid).epoch().0;
                if std::mem::replace(&mut progress.has_acked_newleader, true) {
                    return;
                }

                let term = self.epochs.entry(leader).or_default();
                if is_voter && term.epoch == epoch {
                    term.newleader_ackers.insert(learner);
                }
                if term.newleader_ackers.len() + 1 >= quorum && !term.is_elected {
                    term.is_elected = true;
                    let elected = LabEventKind::LeaderElected { epoch };
                    events.push((obs.at_us, NodeId::from_index(leader), elected));
                }
            }
            _ => {}
        }
    }

    /// Handles a packet from a leader to a learner.
    fn on_leader_packet(
        &mut self,
        obs: &Observation,
        kind: i32,
        zxid: i64,
        events: &mut Vec<InferredEvent>,
    ) {
        let leader = obs.from;
        let learner = obs.to;
        let epoch = Zxid(zxid).epoch().0;

        match kind {
            packet::LEADERINFO => {
                let sid = NodeId::from_index(leader).sid().0;
                self.end_election(obs.at_us, leader, sid, 0, events);
                let progress = self.learners.entry((leader, learner)).or_default();
                progress.epoch = epoch;

                let term = self.epochs.entry(leader).or_default();
                if term.epoch != epoch {
                    *term = EpochProgress {
                        epoch,
                        ..EpochProgress::default()
                    };
                    let proposed = LabEventKind::EpochProposed { epoch };
                    events.push((obs.at_us, NodeId::from_index(leader), proposed));
                }
            }
            packet::DIFF | packet::TRUNC | packet::SNAP => {
                let mode = match kind {
                    packet::DIFF => SyncMode::Diff,
                    packet::TRUNC => SyncMode::Trunc,
                    _ => SyncMode::Snap,
                };
                let progress = self.learners.entry((leader, learner)).or_default();
                progress.sync_mode_zxid_start = Some((mode, zxid, obs.at_us));
            }
            packet::NEWLEADER => self.on_newleader(obs, events),
            packet::UPTODATE => {
                let epoch = self
                    .learners
                    .get(&(leader, learner))
                    .map_or(0, |progress| progress.epoch);
                self.servers[leader].joined_epoch = epoch;
                self.servers[learner].joined_epoch = epoch;
                let leader = NodeId::from_index(leader);
                let kind = LabEventKind::UpToDate { leader, epoch };
                events.push((obs.at_us, NodeId::from_index(learner), kind));
            }
            packet::PROPOSAL => {
                if let Some(progress) = self.learners.get_mut(&(leader, learner))
                    && progress.sync_mode_zxid_start.is_some()
                {
                    progress.txns += 1;
                }
            }
            packet::COMMIT
            | packet::COMMITANDACTIVATE
            | packet::INFORM
            | packet::INFORMANDACTIVATE => {
                if let Some(term) = self.epochs.get_mut(&leader)
                    && term.is_elected
                    && !term.has_committed
                    && term.epoch == epoch
                {
                    term.has_committed = true;
                    let zxid = HexZxid(zxid);
                    let first = LabEventKind::FirstCommit { zxid };
                    events.push((obs.at_us, NodeId::from_index(leader), first));
                }
            }
            _ => {}
        }
    }

    /// Handles NEWLEADER, which ends the data transfer of a learner synchronization.
    fn on_newleader(&mut self, obs: &Observation, events: &mut Vec<InferredEvent>) {
        let progress = self.learners.entry((obs.from, obs.to)).or_default();
        let Some((mode, to_zxid, since_us)) = progress.sync_mode_zxid_start.take() else {
            return;
        };
        let sync = LabEventKind::Sync {
            to: NodeId::from_index(obs.to).to_string(),
            mode,
            from_zxid: HexZxid(progress.last_zxid),
            to_zxid: HexZxid(to_zxid),
            txns: Some(progress.txns),
            bytes: progress.bytes,
            took_us: Some(obs.at_us.saturating_sub(since_us)),
        };
        events.push((obs.at_us, NodeId::from_index(obs.from), sync));
    }

    /// Records a closed quorum connection as the likely reason for the learner's next election.
    fn on_closed(&mut self, obs: &Observation, kind: CloseKind) {
        let (learner, reason) = match (obs.dials, kind) {
            (false, CloseKind::Fin) => (obs.to, "the leader closed the connection"),
            (false, CloseKind::Rst) => (obs.to, "leader connection reset"),
            (true, CloseKind::Fin) => (obs.from, "closed its leader connection"),
            (true, CloseKind::Rst) => (obs.from, "reset its leader connection"),
        };
        self.servers[learner]
            .next_election_reason
            .get_or_insert(reason);
    }
}

/// Returns true if the observation is a message of this type and, if one is given, has this zxid.
#[must_use]
pub(crate) fn matches_message(
    obs: &Observation,
    message_type: MessageType,
    zxid: Option<i64>,
) -> bool {
    obs.message_type() == Some(message_type) && zxid.is_none_or(|zxid| obs.zxid() == Some(zxid))
}

#[cfg(test)]
mod tests {
    use zkd_proto::record::quorum::packet::{
        ACK, ACKEPOCH, COMMIT, DIFF, FOLLOWERINFO, LEADERINFO, NEWLEADER, OBSERVERINFO, PROPOSAL,
        SNAP, UPTODATE,
    };

    use super::*;

    const E2: i64 = 2 << 32;

    struct Script {
        observer: ElectionEventInferrer,
        t: u64,
        pid: u32,
        events: Vec<String>,
    }

    /// Creates a script in which n1, n2 and n3 are voters and n4 is an observer.
    fn new_script() -> Script {
        Script {
            observer: ElectionEventInferrer::new(&[true, true, true, false]),
            t: 0,
            pid: 7,
            events: Vec::new(),
        }
    }

    impl Script {
        fn observe(&mut self, from: u8, to: u8, dials: bool, what: ObservationKind, bytes: u64) {
            self.t += 1;
            let obs = Observation {
                at_us: self.t,
                from: usize::from(from) - 1,
                to: usize::from(to) - 1,
                dials,
                election: matches!(what, ObservationKind::Vote(_)),
                what,
                bytes,
                caught_by: None,
            };
            for (at_us, node, kind) in self.observer.on_observation(&obs, Some(self.pid)) {
                assert_eq!(at_us, self.t);
                let mut value = serde_json::to_value(&kind).unwrap();
                let name = value["kind"].take().as_str().unwrap().to_owned();
                let values: Vec<String> = value
                    .as_object()
                    .unwrap()
                    .values()
                    .filter(|value| !value.is_null())
                    .map(|value| value.to_string().replace('"', ""))
                    .collect();
                self.events
                    .push(format!("{node} {name} {}", values.join(" ")));
            }
        }

        fn vote(&mut self, from: u8, to: u8, state: VoteState, leader: i64, round: i64) {
            let ballot = Ballot {
                claim: state,
                leader,
                zxid: 9,
                round,
                epoch: 1,
            };
            self.observe(from, to, true, ObservationKind::Vote(ballot), 48);
        }

        fn learner(&mut self, from: u8, to: u8, kind: i32, zxid: i64, number: Option<i64>) {
            self.observe(
                from,
                to,
                true,
                ObservationKind::Packet { kind, zxid, number },
                20,
            );
        }

        fn leader(&mut self, from: u8, to: u8, kind: i32, zxid: i64) {
            let number = None;
            self.observe(
                from,
                to,
                false,
                ObservationKind::Packet { kind, zxid, number },
                20,
            );
        }

        #[track_caller]
        fn expect(&mut self, expected: &[&str]) {
            assert_eq!(self.events, expected);
            self.events.clear();
        }
    }

    #[test]
    fn election_ends_when_a_server_acts_in_its_new_role() {
        let mut script = new_script();
        script.vote(1, 2, VoteState::Looking, 1, 1);
        script.expect(&[
            "n1 election.started the node started",
            "n1 election.vote 1 n1 0x9 1",
        ]);
        script.vote(1, 3, VoteState::Looking, 1, 1);
        // A response to an observer is no vote.
        script.vote(1, 4, VoteState::Looking, 2, 1);
        script.expect(&[]);
        script.vote(3, 1, VoteState::Looking, 3, 1);
        script.vote(1, 3, VoteState::Looking, 3, 1);
        script.expect(&[
            "n3 election.started the node started",
            "n3 election.vote 1 n3 0x9 1",
            "n1 election.vote 1 n3 0x9 1",
        ]);
        // A quorum agrees, but the winner may still wait for a better vote.
        script.vote(3, 4, VoteState::Leading, 3, 1);
        script.expect(&["n3 election.ended n3 1 2 false"]);
        script.learner(1, 3, FOLLOWERINFO, 0, Some(1));
        script.expect(&["n1 election.ended n3 1 1 false"]);
        // Votes that are resent later on a new connection are ignored.
        script.vote(1, 2, VoteState::Looking, 3, 1);
        script.vote(1, 2, VoteState::Looking, 1, 1);
        script.expect(&[]);
        // A new round starts a new election, and a restarted process starts at round 1.
        let fin = ObservationKind::Closed(CloseKind::Fin);
        script.observe(3, 1, false, fin, 0);
        script.vote(1, 2, VoteState::Looking, 1, 2);
        script.expect(&[
            "n1 election.started the leader closed the connection",
            "n1 election.vote 2 n1 0x9 1",
        ]);
        script.pid = 8;
        script.vote(1, 2, VoteState::Looking, 1, 1);
        script.expect(&[
            "n1 election.started the node started",
            "n1 election.vote 1 n1 0x9 1",
        ]);
    }

    #[test]
    fn vote_from_before_a_rejoin_starts_no_election() {
        // The votes of the script have epoch 1.
        for (joined_epoch, is_late) in [(1, false), (2, true), (3, true)] {
            let mut script = new_script();
            script.vote(1, 3, VoteState::Looking, 1, 1);
            script.learner(1, 3, FOLLOWERINFO, 0, Some(1));
            script.leader(3, 1, LEADERINFO, joined_epoch << 32);
            script.leader(3, 1, UPTODATE, -1);
            script.events.clear();

            script.vote(1, 2, VoteState::Looking, 2, 2);
            assert_eq!(script.events.is_empty(), is_late, "{:?}", script.events);
        }
    }

    #[test]
    fn result_of_an_earlier_round_ends_no_election() {
        for round in 1..=3 {
            let mut script = new_script();
            script.vote(1, 2, VoteState::Looking, 1, 2);
            script.events.clear();

            script.vote(1, 3, VoteState::Following, 3, round);
            assert_eq!(script.events.is_empty(), round < 2, "{:?}", script.events);
        }
    }

    #[test]
    fn reports_each_step_of_new_leader() {
        let mut script = new_script();
        script.learner(1, 3, FOLLOWERINFO, 1 << 32, Some(1));
        script.learner(4, 3, OBSERVERINFO, 1 << 32, Some(4));
        script.leader(3, 1, LEADERINFO, E2);
        script.leader(3, 4, LEADERINFO, E2);
        script.expect(&["n3 epoch.proposed 2"]);
        script.learner(4, 3, ACKEPOCH, 5, Some(1));
        script.expect(&["n4 epoch.proposed 2"]);
        script.learner(1, 3, ACKEPOCH, 7, Some(1));
        script.expect(&["n1 epoch.proposed 2", "n3 epoch.acked 2"]);
        script.leader(3, 1, DIFF, 9);
        script.leader(3, 1, PROPOSAL, 8);
        script.leader(3, 1, COMMIT, 8);
        script.leader(3, 1, PROPOSAL, 9);
        script.leader(3, 1, COMMIT, 9);
        script.leader(3, 1, NEWLEADER, E2);
        script.expect(&["n3 sync n1 DIFF 0x7 0x9 2 5"]);
        script.leader(3, 4, SNAP, 9);
        script.observe(3, 4, false, ObservationKind::SnapshotEnd, 1234);
        script.leader(3, 4, NEWLEADER, E2);
        script.expect(&["n3 sync n4 SNAP 0x5 0x9 0 1234 2"]);
        script.learner(4, 3, ACK, E2, None);
        script.expect(&[]);
        script.learner(1, 3, ACK, E2, None);
        script.expect(&["n3 leader.elected 2"]);
        script.leader(3, 1, UPTODATE, -1);
        script.expect(&["n1 learner.uptodate n3 2"]);
        script.learner(1, 3, ACK, E2, None);
        script.leader(3, 1, PROPOSAL, E2 + 1);
        script.learner(1, 3, ACK, E2 + 1, None);
        script.expect(&[]);
        script.leader(3, 1, COMMIT, E2 + 1);
        script.leader(3, 1, COMMIT, E2 + 2);
        script.expect(&["n3 epoch.first_commit 0x200000001"]);
    }

    #[test]
    fn repeated_ackepoch_does_not_count_toward_quorum() {
        let mut script = new_script();
        script.learner(1, 3, FOLLOWERINFO, E2, Some(1));
        script.leader(3, 1, LEADERINFO, E2);
        script.learner(1, 3, ACKEPOCH, 7, Some(-1));
        script.expect(&["n3 epoch.proposed 2", "n1 epoch.proposed 2"]);
        script.learner(2, 3, FOLLOWERINFO, E2, Some(2));
        script.leader(3, 2, LEADERINFO, E2);
        script.learner(2, 3, ACKEPOCH, 7, Some(1));
        script.expect(&["n2 epoch.proposed 2", "n3 epoch.acked 2"]);
    }

    #[test]
    fn withheld_message_is_reported_but_implies_nothing() {
        let mut script = new_script();
        let mut obs = Observation {
            at_us: 1,
            from: 1,
            to: 2,
            dials: true,
            election: false,
            what: ObservationKind::Packet {
                kind: ACKEPOCH,
                zxid: 7,
                number: None,
            },
            bytes: 0,
            caught_by: Some(1),
        };
        script.leader(3, 2, LEADERINFO, E2);
        assert!(script.observer.on_observation(&obs, None).is_empty());
        let note = script
            .observer
            .message_details(&obs, DeliveryStatus::Held)
            .unwrap();
        assert_eq!((note.from, note.to), (NodeId(2), NodeId(3)));
        assert_eq!((note.msg.as_str(), note.epoch), ("ACKEPOCH", Some(2)));
        assert_eq!(note.zxid, Some(HexZxid(7)));
        assert!(ElectionEventInferrer::is_election_message(&obs));
        assert!(matches_message(
            &obs,
            MessageType::Packet(ACKEPOCH),
            Some(7)
        ));
        assert!(!matches_message(
            &obs,
            MessageType::Packet(ACKEPOCH),
            Some(8)
        ));
        obs.what = ObservationKind::Packet {
            kind: ACK,
            zxid: E2 + 5,
            number: None,
        };
        assert!(
            !ElectionEventInferrer::is_election_message(&obs),
            "the ACK of a write"
        );
    }
}
