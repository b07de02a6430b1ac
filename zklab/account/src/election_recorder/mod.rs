//! Builds the record of each election from the lab's events, without I/O.
//!
//! The candidates are the voters whose vote the winner received, or that voted for it. The values of
//! a candidate are those of its vote for itself. A zkd server that doubts its own health casts no
//! such vote. Its values are the epoch in which it served, and the zxid from which it synchronizes.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::event::election::{Candidate, CatchUp, ElectionRecord};
use zklab_base::event::{
    DeliveryStatus, FaultDetails, FaultKind, HexZxid, LabEvent, LabEventKind, Role,
};
use zklab_base::id::{NodeId, VotingRole};

use crate::election_faults::{FaultHistory, cut_peers};
use crate::sources::{Rank, Reading};

/// Period in which servers had no leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LookingPeriod {
    /// When the period started. For an election whose start was not observed, the time of the
    /// leader's fault, or else the time at which the winner was established.
    pub(crate) from_us: u64,
    /// When the last of the servers served, or stopped looking for another reason.
    pub(crate) to_us: u64,
    /// The servers that were LOOKING.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The first of these servers, with its reason.
    pub(crate) started_by: Option<(NodeId, String)>,
    /// How the period ended.
    pub(crate) end: PeriodEnd,
}

/// End of a [`LookingPeriod`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeriodEnd {
    /// A leader was established.
    Elected {
        /// Index of the election's record.
        record: usize,
        /// When a quorum was synchronized.
        at_us: u64,
    },
    /// A single server joined an existing leader.
    Joined,
    /// A single server found no leader.
    Unresolved,
}

/// Entry of a server into the LOOKING state.
#[derive(Clone, Debug)]
struct LookingStart {
    t_us: u64,
    reason: String,
    /// Whether a poll showed it, at some time after it occurred.
    is_polled: bool,
    /// Index of the period of the election that the server was last part of.
    election: Option<usize>,
}

/// What is known of one server process.
#[derive(Debug, Default)]
struct ServerView {
    /// Why the server has no process.
    down: Option<&'static str>,
    is_observer: bool,
    has_feed: bool,
    /// Number of elections before the process started.
    elections_before: usize,
    /// When and why the server stopped serving and entered an election.
    looking_since: Option<LookingStart>,
    /// The winner of its last election.
    elected: Option<NodeId>,
    /// Epoch and zxid of its last vote for itself.
    own_vote: Option<(i64, HexZxid)>,
    votes_for: Option<NodeId>,
    /// The epoch in which it serves, and the one in which it served until its current election.
    serving_epoch: Option<i64>,
    left_epoch: Option<i64>,
    /// The LOOKING servers whose votes it has received in its current election.
    voters: BTreeSet<NodeId>,
    /// Its synchronizations as a prospective leader.
    syncs: Vec<LabEventKind>,
}

/// State machine that turns events, in the order of their times, into election records.
#[derive(Debug, Default)]
pub(crate) struct ElectionRecorder {
    servers: BTreeMap<NodeId, ServerView>,
    /// The servers that have left the ensemble.
    removed: BTreeSet<NodeId>,
    faults: FaultHistory,
    has_packets: bool,
    /// The last winner, until it exits or enters LOOKING.
    leader: Option<NodeId>,
    /// The last winner, if it exited as the leader and the lab did not cause that.
    crashed_leader: Option<NodeId>,
    /// Time of the last election, or of a later fault that hit its winner.
    leader_fault_us: u64,
    /// The epochs proposed since the last election, each with its prospective leader.
    proposed_epochs: BTreeMap<i64, Option<NodeId>>,
    /// The records so far. The last one still grows as learners join its leader.
    records: Vec<ElectionRecord>,
    /// The time of each record's election.
    elected_us: Vec<u64>,
    /// The reachable servers that do not serve under the last leader yet.
    pending: BTreeSet<NodeId>,
    periods: Vec<LookingPeriod>,
    /// Index of the period of the last election.
    last_election: Option<usize>,
    last_event_us: u64,
}

impl ElectionRecorder {
    /// Creates a recorder for a lab with these servers.
    pub(crate) fn new(members: impl IntoIterator<Item = (NodeId, VotingRole)>) -> Self {
        let view = |(id, role)| {
            let view = ServerView {
                down: Some("not started"),
                is_observer: role == VotingRole::Observer,
                ..ServerView::default()
            };
            (id, view)
        };
        Self {
            servers: members.into_iter().map(view).collect(),
            ..Self::default()
        }
    }

    /// Returns the records of the elections so far.
    pub(crate) fn records(&self) -> &[ElectionRecord] {
        &self.records
    }

    /// Returns the record of the election of `epoch` that is nearest to `at_us`.
    pub(crate) fn record_near(&self, at_us: u64, epoch: i64) -> Option<&ElectionRecord> {
        let next = self.elected_us.partition_point(|us| *us < at_us);
        let neighbors = next.saturating_sub(2)..(next + 2).min(self.records.len());
        let matching = neighbors.filter(|index| self.records[*index].epoch == epoch);
        let index = matching.min_by_key(|index| self.elected_us[*index].abs_diff(at_us))?;
        Some(&self.records[index])
    }

    /// Returns the records, and all periods without a leader in the order of their starts.
    pub(crate) fn finish(mut self) -> (Vec<ElectionRecord>, Vec<LookingPeriod>) {
        for node in Vec::from_iter(self.servers.keys().copied()) {
            self.end_looking(self.last_event_us, node, PeriodEnd::Unresolved);
        }
        self.periods.sort_by_key(|period| period.from_us);
        (self.records, self.periods)
    }

    /// Processes one event.
    pub(crate) fn observe(&mut self, event: &LabEvent, reading: &Reading) {
        let LabEvent { t_us, ref kind, .. } = *event;
        self.has_packets = reading.has_packets;
        self.last_event_us = self.last_event_us.max(t_us);
        match kind {
            LabEventKind::FaultOn(_) | LabEventKind::FaultOff(_) => {
                if self.faults.observe(t_us, kind, self.leader) {
                    self.leader_fault_us = t_us;
                }
            }
            LabEventKind::ElectionResult(published) => self.adopt_configuration(published),
            LabEventKind::WireMessage(message) => {
                if message.state == Some(Role::Looking) && message.fate == DeliveryStatus::Delivered
                {
                    self.servers
                        .entry(message.to)
                        .or_default()
                        .voters
                        .insert(message.from);
                }
            }
            _ => {
                if let Some(node) = event.node {
                    self.on_node_event(t_us, node, reading, kind);
                }
            }
        }
    }

    /// Copies what only the running lab knew into the record of the same election.
    fn adopt_configuration(&mut self, published: &ElectionRecord) {
        let Some(record) = self
            .records
            .iter_mut()
            .rfind(|one| one.epoch == published.epoch)
        else {
            return;
        };
        published
            .observers
            .iter()
            .for_each(|id| record.add_observer(*id));
        record.hidden_by.clone_from(&published.hidden_by);
        for (id, why) in &published.absent {
            let is_candidate = record.candidates.iter().any(|one| one.id == *id);
            if !is_candidate && record.absent.iter().all(|(known, _)| known != id) {
                record.absent.push((*id, why.clone()));
            }
        }
    }

    /// Handles the start or the exit of a server's process.
    fn on_process_change(&mut self, t_us: u64, node: NodeId, kind: &LabEventKind) {
        self.end_looking(t_us, node, PeriodEnd::Unresolved);
        let has_led = self.leader.take_if(|leader| *leader == node).is_some();
        let has_exited = matches!(kind, LabEventKind::NodeExited { .. });
        if has_exited {
            self.pending.remove(&node);
        }

        let has_crashed = matches!(
            kind,
            LabEventKind::NodeExited {
                expected: false,
                ..
            }
        );
        if has_led && has_crashed {
            self.crashed_leader = Some(node);
        }

        let server = self.servers.entry(node).or_default();
        *server = ServerView {
            down: has_exited.then_some("down"),
            elections_before: if has_exited { 0 } else { self.records.len() },
            is_observer: server.is_observer,
            ..ServerView::default()
        };
    }

    fn on_node_event(&mut self, t_us: u64, node: NodeId, reading: &Reading, kind: &LabEventKind) {
        let server = self.servers.entry(node).or_default();
        server.has_feed = reading.has_feed;
        let is_best = reading.rank == Rank::Best;

        match kind {
            LabEventKind::NodeSpawned { .. } | LabEventKind::NodeExited { .. } => {
                self.on_process_change(t_us, node, kind);
            }
            LabEventKind::NodeAdded { membership } => {
                server.is_observer = *membership == VotingRole::Observer;
                self.removed.remove(&node);
            }
            LabEventKind::NodeRemoved { .. } => drop(self.removed.insert(node)),
            LabEventKind::ElectionEnded { winner, .. } => server.elected = winner.parse().ok(),
            LabEventKind::EpochProposed { epoch } => {
                self.proposed_epochs.entry(*epoch).or_insert(server.elected);
            }
            LabEventKind::ElectionStarted { reason } if is_best => {
                self.leader.take_if(|leader| *leader == node);
                server.looking_since.get_or_insert_with(|| LookingStart {
                    t_us,
                    reason: reason.clone(),
                    is_polled: reading.is_polled(),
                    election: None,
                });
                server.elected = None;
                server.own_vote = None;
                server.votes_for = None;
                server.left_epoch = server.serving_epoch.take();
                server.syncs.clear();
            }
            LabEventKind::ElectionVote {
                vote, zxid, epoch, ..
            } if is_best => {
                server.votes_for = vote.parse().ok();
                if server.votes_for == Some(node) {
                    server.own_vote = Some((*epoch, *zxid));
                }
            }
            LabEventKind::Sync { to, .. } => {
                // A learner's own report does not name its leader, which is the one it voted for.
                let leader = server.votes_for.filter(|_| *to == node.to_string());
                self.on_sync(leader.unwrap_or(node), kind);
            }
            LabEventKind::LeaderElected { epoch } => self.on_elected(t_us, node, *epoch),
            LabEventKind::UpToDate { .. } if is_best => self.on_serving(t_us, node),
            LabEventKind::NodeServing { role, epoch, .. } => {
                if reading.is_own_report() {
                    server.serving_epoch = Some(*epoch);
                }
                server.is_observer = *role == Role::Observer;
                if server.is_observer
                    && let Some(record) = self.records.last_mut()
                {
                    record.add_observer(node);
                }

                if reading.is_own_report() {
                    self.on_epoch_served(t_us, node, *epoch);
                }
                if is_best {
                    self.on_serving(t_us, node);
                }
            }
            _ => {}
        }
    }

    fn on_sync(&mut self, leader: NodeId, kind: &LabEventKind) {
        let server = self.servers.entry(leader).or_default();
        match self.records.last() {
            Some(record) if record.leader == leader && server.looking_since.is_none() => {
                add_catch_up(&mut self.records, kind);
            }
            _ => server.syncs.push(kind.clone()),
        }
    }

    /// Records an election if a learner serves in its epoch before the leader has reported it.
    fn on_epoch_served(&mut self, t_us: u64, learner: NodeId, epoch: i64) {
        let is_looking = |id: &NodeId| {
            self.servers
                .get(id)
                .is_some_and(|one| one.looking_since.is_some())
        };
        if let Some(leader) = self.servers[&learner].elected.filter(is_looking) {
            self.on_elected(t_us, leader, epoch);
        }
    }

    fn on_serving(&mut self, t_us: u64, node: NodeId) {
        let serves_last_leader = self.pending.remove(&node);
        let server = self.servers.entry(node).or_default();
        // A poll may show a server of the last election as LOOKING only after that election.
        if let Some(start) = &mut server.looking_since
            && start.is_polled
            && serves_last_leader
        {
            start.election = self.last_election;
        }
        (server.own_vote, server.votes_for) = (None, None);
        server.voters.clear();
        self.end_looking(t_us, node, PeriodEnd::Joined);
        if let Some(record) = self.records.last_mut()
            && serves_last_leader
            && self.pending.is_empty()
        {
            record.caught_up_us = Some(t_us);
        }
    }

    /// Ends the time in which a server was LOOKING: a part of an election, or a period of its own.
    fn end_looking(&mut self, t_us: u64, node: NodeId, end: PeriodEnd) {
        let Some(start) = self.servers.entry(node).or_default().looking_since.take() else {
            return;
        };
        match start.election {
            Some(index) if end == PeriodEnd::Joined => {
                let period = &mut self.periods[index];
                period.to_us = period.to_us.max(t_us);
                period.nodes.insert(node);
            }
            Some(_) => {}
            None => self.periods.push(single_period(node, start, t_us, end)),
        }
    }

    fn on_elected(&mut self, t_us: u64, leader: NodeId, epoch: i64) {
        let previous_epoch = self.records.last().map(|record| record.epoch);
        // Only a process that started after the last election can use an epoch again.
        let server = self.servers.entry(leader).or_default();
        let is_new_process = server.elections_before == self.records.len();
        if previous_epoch >= Some(epoch) && !(is_new_process && server.looking_since.is_some()) {
            return;
        }

        let mut candidates = vec![self.candidate(leader)];
        let mut absent = Vec::new();
        self.pending.clear();
        let mut observers = Vec::new();
        let is_other = |id: &NodeId| *id != leader && !self.removed.contains(id);
        for (id, server) in self.servers.iter().filter(|(id, _)| is_other(id)) {
            let obstacle = self.obstacle(*id, leader);
            if obstacle.is_none() {
                self.pending.insert(*id);
            }

            // Without a feed or decoded packets, any server that can take part may have done so.
            let is_unobservable = !server.has_feed && !self.has_packets && obstacle.is_none();
            if server.is_observer {
                observers.push(*id);
            } else if is_unobservable || self.has_lost_to(*id, leader) {
                candidates.push(self.candidate(*id));
            } else {
                let why = obstacle.unwrap_or("no vote of it was seen in time");
                absent.push((*id, why.to_owned()));
            }
        }

        let mut record = ElectionRecord::new(leader, epoch, candidates);
        record.previous_epoch = previous_epoch.filter(|previous| *previous < epoch);
        record.absent = absent;
        record.observers = observers;
        record.skipped_epochs = Vec::from_iter(std::mem::take(&mut self.proposed_epochs));
        (record.skipped_epochs)
            .retain(|(proposed, _)| Some(*proposed) > previous_epoch && *proposed < epoch);
        record.caught_up_us = self.pending.is_empty().then_some(t_us);
        self.record_start(t_us, &mut record);
        self.add_period(t_us, &record);

        self.leader = Some(leader);
        self.leader_fault_us = t_us;
        self.faults.on_elected();
        let winner = self.servers.entry(leader).or_default();
        self.records.push(record);
        self.elected_us.push(t_us);
        for kind in std::mem::take(&mut winner.syncs) {
            add_catch_up(&mut self.records, &kind);
        }
        winner.looking_since = None;
        winner.voters.clear();
    }

    /// Fills in which candidate started an election, and which fault preceded it.
    fn record_start(&mut self, elected_us: u64, record: &mut ElectionRecord) {
        let candidates = record.candidates.iter();
        let starts = candidates
            .filter_map(|one| Some((one.id, self.servers.get(&one.id)?.looking_since.as_ref()?)));
        // A server that was LOOKING before the leader failed did not start this election.
        let first = starts
            .min_by_key(|(_, one)| (one.t_us < self.leader_fault_us, one.is_polled, one.t_us));
        if let Some((id, start)) = first {
            (record.started_by, record.reason) = (Some(id), Some(start.reason.clone()));
            record.started_us = (!start.is_polled).then_some(start.t_us);
        }
        let start_us = first.map_or(elected_us, |(_, start)| start.t_us);
        (record.fault, record.fault_us) = self.faults.describe_before(start_us);
        if let Some(leader) = self
            .crashed_leader
            .take()
            .filter(|_| record.fault_us.is_none())
        {
            record.fault = Some(format!("the leader {leader} exited unexpectedly"));
        }
    }

    /// Adds the period of an election, and makes the reachable LOOKING servers a part of it.
    fn add_period(&mut self, at_us: u64, record: &ElectionRecord) {
        let from_us = record.started_us.or(record.fault_us).unwrap_or(at_us);
        let index = self.periods.len();
        let mut nodes = BTreeSet::new();
        let mut earlier = Vec::new();
        for (id, server) in &mut self.servers {
            let is_part = self.pending.contains(id)
                || record
                    .candidates
                    .iter()
                    .any(|candidate| candidate.id == *id);
            let Some(start) = server.looking_since.as_mut().filter(|_| is_part) else {
                continue;
            };

            if start.election.is_none() && record.fault_us.is_some_and(|us| start.t_us < us) {
                earlier.push(single_period(
                    *id,
                    start.clone(),
                    from_us,
                    PeriodEnd::Unresolved,
                ));
            }
            start.election = Some(index);
            nodes.insert(*id);
        }

        self.periods.push(LookingPeriod {
            from_us,
            to_us: at_us,
            nodes,
            started_by: record.started_by.zip(record.reason.clone()),
            end: PeriodEnd::Elected {
                record: self.records.len(),
                at_us,
            },
        });
        self.periods.extend(earlier);
        self.last_election = Some(index);
    }

    fn candidate(&self, id: NodeId) -> Candidate {
        let server = self.servers.get(&id);
        let (epoch, zxid) = server.and_then(|server| server.own_vote).unzip();
        let epoch = epoch.or(server.and_then(|server| server.left_epoch));
        Candidate { id, epoch, zxid }
    }

    /// Returns true if a server has voted for the leader, or if the leader has received its weaker
    /// vote. A stronger vote came too late, or it would have won.
    fn has_lost_to(&self, id: NodeId, leader: NodeId) -> bool {
        let (server, winner) = (&self.servers[&id], &self.servers[&leader]);
        let is_weaker =
            server.own_vote.is_some() && (server.own_vote, id) < (winner.own_vote, leader);
        server.looking_since.is_some()
            && (server.votes_for == Some(leader) || winner.voters.contains(&id) && is_weaker)
    }

    /// Returns what keeps a server from communicating with the leader, if anything.
    fn obstacle(&self, id: NodeId, leader: NodeId) -> Option<&'static str> {
        let of_fault = |fault: &FaultDetails| match fault.what {
            FaultKind::Stop | FaultKind::Restart if fault.nodes.contains(&id) => Some("stopping"),
            FaultKind::Pause if fault.nodes.contains(&id) => Some("paused"),
            FaultKind::Partition if cut_peers(fault, leader).contains(&id) => Some("cut off"),
            _ => None,
        };
        let down = self.servers[&id].down;
        down.or_else(|| self.faults.active().find_map(of_fault))
    }
}

fn single_period(node: NodeId, start: LookingStart, to_us: u64, end: PeriodEnd) -> LookingPeriod {
    LookingPeriod {
        from_us: start.t_us,
        to_us: to_us.max(start.t_us),
        nodes: BTreeSet::from([node]),
        started_by: Some((node, start.reason)),
        end,
    }
}

/// Adds a learner's first synchronization to the last record. A later report of the same one
/// replaces it if it has counted the transactions.
fn add_catch_up(records: &mut [ElectionRecord], kind: &LabEventKind) {
    let pair = CatchUp::of_event(kind, records).zip(records.last_mut());
    let Some((new, record)) = pair.filter(|(new, record)| new.id != record.leader) else {
        return;
    };
    let is_counted = matches!(kind, LabEventKind::Sync { txns: Some(_), .. });
    match record.catch_ups.iter_mut().find(|known| known.id == new.id) {
        Some(known) if is_counted && known.to_zxid == new.to_zxid && known.mode == new.mode => {
            *known = new
        }
        Some(_) => {}
        None => {
            record.add_last_zxid(new.id, new.from_zxid);
            record.catch_ups.push(new);
        }
    }
}

#[cfg(test)]
mod tests;
