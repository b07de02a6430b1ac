//! Follows the servers and the faults through a run's events. What no event has shown is `None`.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_base::event::election::{CatchUp, Criterion, ElectionRecord};
use zklab_base::event::{
    DeliveryStatus, FaultDetails, FaultKind, HexZxid, LabEvent, LabEventKind, Role,
    WireMessageDetails,
};
use zklab_base::id::{NodeId, VotingRole};

use crate::fault_periods::{FaultChange, FaultPeriods};
use crate::sources::{Rank, Reading};
use crate::state::{EnsembleState, server_links};

/// Subject of a step. A node in a variant is the candidate or the leader, and a number its epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Before,
    Fault,
    Heal,
    Exit,
    Start,
    Looking,
    Vote(NodeId),
    /// A server has withdrawn its vote for another one.
    Revote,
    Decision(NodeId),
    /// A server has found a leader that is already established.
    Join(NodeId),
    Connect(NodeId),
    ProposeEpoch(NodeId, i64),
    AcceptEpoch(NodeId, i64),
    Sync,
    Established(NodeId, i64),
    Serve,
    /// A fault holds or drops messages of this type.
    Withheld(String, DeliveryStatus),
    Result,
}

/// What one event contributes to a step.
#[derive(Debug)]
pub(super) struct Action {
    pub(super) topic: Topic,
    /// The server that acts. Between a leader and a learner, that is always the learner.
    pub(super) actor: Option<NodeId>,
    /// Whether one step on this topic is enough for all servers.
    pub(super) is_routine: bool,
    pub(super) cause: Cause,
}

/// Recorded reason for an action.
#[derive(Debug)]
pub(super) enum Cause {
    Unknown,
    /// The reason that a server reported.
    Reported(String),
    /// The candidate beats this other one in this value.
    Beats(NodeId, Criterion),
    FaultOn(FaultDetails),
    FaultOff(FaultDetails),
}

impl Action {
    fn new(topic: Topic, actor: NodeId) -> Self {
        Self {
            topic,
            actor: Some(actor),
            is_routine: false,
            cause: Cause::Unknown,
        }
    }

    fn routine(topic: Topic, actor: NodeId) -> Self {
        Self {
            is_routine: true,
            ..Self::new(topic, actor)
        }
    }

    fn because(self, cause: Cause) -> Self {
        Self { cause, ..self }
    }
}

/// Progress of a server, in the order of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// The server has no process, for this reason.
    Down(&'static str),
    #[default]
    Unknown,
    Starting,
    Looking,
    Decided,
    /// The server has proposed or accepted the new epoch.
    Accepted,
    /// The server has the leader's history, and has acknowledged that.
    Synchronized,
    Serving,
}

/// Epoch, last zxid and id of a candidate, which an election compares in this order.
type Ballot = (i64, HexZxid, NodeId);

/// What the events have shown of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerState {
    pub(super) stage: Progress,
    pub(super) is_observer: bool,
    pub(super) is_member: bool,
    /// Whether the server's last message, if it looked like a vote, was of an earlier election.
    has_sent_old_vote: bool,
    /// The epoch of the last leader that the server followed or was.
    pub(super) epoch: Option<i64>,
    /// The epoch that the server has proposed or accepted since its last election.
    pub(super) new_epoch: Option<i64>,
    pub(super) zxid: Option<HexZxid>,
    pub(super) vote: Option<Ballot>,
    pub(super) leader: Option<NodeId>,
    pub(super) catch_up: Option<CatchUp>,
}

impl ServerState {
    /// Enters a stage without a leader.
    fn reset(&mut self, stage: Progress) {
        // The transactions that a server logs while it serves are not recorded.
        self.zxid = self.zxid.filter(|_| self.stage < Progress::Synchronized);
        (self.vote, self.leader, self.catch_up, self.new_epoch) = (None, None, None, None);
        self.stage = stage;
    }

    fn advance(&mut self, stage: Progress, epoch: i64) {
        (self.stage, self.new_epoch) = (self.stage.max(stage), Some(epoch));
        if stage >= Progress::Synchronized {
            self.epoch = Some(epoch);
        }
    }
}

/// The servers and the active faults at one time.
#[derive(Clone, Debug)]
pub(super) struct SceneState<'e> {
    pub(super) servers: BTreeMap<NodeId, ServerState>,
    /// The faults on servers, apart from those that end a process.
    faults: FaultPeriods,
    has_packets: bool,
    /// The state machine that ranks the events.
    ensemble: EnsembleState,
    records: &'e [ElectionRecord],
}

impl<'e> SceneState<'e> {
    /// Returns the state before the first of `events`.
    pub(super) fn new(events: &[LabEvent], records: &'e [ElectionRecord]) -> Self {
        let absent = records
            .iter()
            .flat_map(|record| &record.absent)
            .map(|(id, _)| *id);
        let ids = BTreeSet::from_iter(events.iter().filter_map(|event| event.node).chain(absent));

        let server = |id: NodeId| {
            let own = events.iter().filter(|event| event.node == Some(id));
            let mut own = own.map(|event| &event.kind).peekable();
            let stage = match own.peek() {
                None | Some(LabEventKind::NodeSpawned { .. }) => Progress::Down("not started"),
                Some(_) => Progress::Unknown,
            };
            let first_change = own.find_map(|kind| match kind {
                LabEventKind::NodeAdded { membership } => Some((false, *membership)),
                LabEventKind::NodeRemoved { membership } => Some((true, *membership)),
                _ => None,
            });
            ServerState {
                stage,
                is_member: first_change.is_none_or(|(was_member, _)| was_member),
                is_observer: match first_change {
                    Some((_, role)) => role == VotingRole::Observer,
                    None => records.iter().any(|record| record.observers.contains(&id)),
                },
                ..ServerState::default()
            }
        };

        let is_packet = |event: &LabEvent| matches!(event.kind, LabEventKind::WireMessage(_));
        let has_packets = events.iter().any(is_packet);
        Self {
            servers: ids.into_iter().map(|id| (id, server(id))).collect(),
            faults: FaultPeriods::default(),
            has_packets,
            ensemble: EnsembleState::with_packets(has_packets),
            records,
        }
    }

    /// Returns a copy without what earlier elections showed of the serving servers' logs.
    pub(super) fn at_start_of_scene(&self) -> Self {
        let mut state = self.clone();
        for server in state.servers.values_mut() {
            if server.stage == Progress::Serving {
                (server.zxid, server.vote, server.catch_up) = (None, None, None);
            }
        }
        state
    }

    /// Returns the servers that are in the ensemble, or are running in order to join it.
    pub(super) fn members(&self) -> impl Iterator<Item = (NodeId, &ServerState)> {
        let servers = self.servers.iter().map(|(id, server)| (*id, server));
        servers.filter(|(_, server)| server.is_member || server.stage > Progress::Unknown)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = (NodeId, &ServerState)> {
        (self.members()).filter(|(_, server)| server.is_member && !server.is_observer)
    }

    pub(super) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns the voters whose last vote names `candidate`, and that have no other leader.
    pub(super) fn votes_for(&self, candidate: NodeId) -> Vec<NodeId> {
        let is_for = |server: &ServerState| {
            server.vote.is_some_and(|vote| vote.2 == candidate)
                && server.leader.is_none_or(|leader| leader == candidate)
        };
        let voters = self.voters().filter(|(_, server)| is_for(server));
        voters.map(|(id, _)| id).collect()
    }

    /// Returns true if the server has established an epoch, and was not seen to give it up.
    pub(super) fn is_leading(&self, id: NodeId) -> bool {
        let server = self.servers.get(&id);
        server.is_some_and(|server| server.leader == Some(id) && server.stage == Progress::Serving)
    }

    /// Returns the leader of the newest established epoch.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leaders = self.members().filter(|(id, _)| self.is_leading(*id));
        Some(leaders.max_by_key(|(_, server)| server.epoch)?.0)
    }

    pub(super) fn is_observer(&self, id: NodeId) -> bool {
        self.servers.get(&id).is_some_and(|one| one.is_observer)
    }

    pub(super) fn is_running(&self, id: NodeId) -> bool {
        let server = self.servers.get(&id);
        server.is_some_and(|server| !matches!(server.stage, Progress::Down(_)))
    }

    pub(super) fn active_faults(&self) -> impl Iterator<Item = &FaultDetails> {
        (self.faults.active()).filter_map(|fault| fault.is_on.then_some(&fault.details))
    }

    pub(super) fn is_paused(&self, id: NodeId) -> bool {
        (self.active_faults()).any(|one| one.what == FaultKind::Pause && one.nodes.contains(&id))
    }

    /// Returns the directed links between servers that partitions block.
    pub(super) fn cuts(&self) -> BTreeSet<(NodeId, NodeId)> {
        let partitions = (self.active_faults()).filter(|one| one.what == FaultKind::Partition);
        partitions.flat_map(server_links).collect()
    }

    /// Updates the state, and returns the action if the event is worth a sentence.
    pub(super) fn apply(&mut self, event: &'e LabEvent) -> Option<Action> {
        let reading = self.ensemble.observe(event);
        let cause = match &event.kind {
            LabEventKind::FaultOn(fault) => self.on_fault(event, fault)?,
            LabEventKind::FaultOff(_) | LabEventKind::FaultFlipped { .. } => {
                match self.faults.observe(event.t_us, &event.kind)? {
                    (FaultChange::Healed, fault) => Cause::FaultOff(fault.details.clone()),
                    _ => return None,
                }
            }
            LabEventKind::WireMessage(message) => return self.on_message(message),
            _ => return self.on_node_event(event.node?, event, &reading),
        };

        Some(Action {
            topic: if matches!(cause, Cause::FaultOn(_)) {
                Topic::Fault
            } else {
                Topic::Heal
            },
            actor: None,
            is_routine: false,
            cause,
        })
    }

    fn on_fault(&mut self, event: &LabEvent, fault: &FaultDetails) -> Option<Cause> {
        let hits_servers = !fault.nodes.is_empty() || server_links(fault).next().is_some();
        if fault.what == FaultKind::Client || !hits_servers {
            return None;
        }
        if fault.what == FaultKind::Kill {
            for id in &fault.nodes {
                self.servers.get_mut(id)?.reset(Progress::Down("killed"));
            }
        }
        if !fault.what.ends_processes() {
            let (change, _) = self.faults.observe(event.t_us, &event.kind)?;
            self.faults.forget_healed();
            if change == FaultChange::Updated {
                return None;
            }
        }
        Some(Cause::FaultOn(fault.clone()))
    }

    fn on_message(&mut self, message: &WireMessageDetails) -> Option<Action> {
        let &WireMessageDetails { from, to, fate, .. } = message;
        if fate != DeliveryStatus::Delivered {
            let learner = if self.is_leading(from) { to } else { from };
            let topic = Topic::Withheld(message.msg.clone(), fate);
            return Some(Action::routine(topic, learner));
        }

        let is_to_observer = self.is_observer(to);
        let sender = self.servers.get_mut(&from)?;
        // Apache responds to an observer with its previous vote. A healed link delivers old votes,
        // whose epoch is older than any that the sender could vote for now.
        let is_old = !sender.is_observer && message.epoch.is_some() && message.epoch < sender.epoch;
        sender.has_sent_old_vote =
            message.state == Some(Role::Looking) && (is_to_observer || is_old);

        // After a reconfiguration, a learner can change its leader without an election.
        if message.msg == "ACKEPOCH"
            && sender.stage == Progress::Serving
            && message.epoch > sender.epoch
        {
            sender.reset(Progress::Decided);
            sender.leader = Some(to);
        }

        // A message that arrives after its sender has given up that leader changes nothing.
        let (topic, learner) = match (message.msg.as_str(), sender.leader?) {
            ("LEADERINFO", leader) if leader == from => {
                sender.advance(Progress::Accepted, message.epoch?);
                (Topic::ProposeEpoch(from, message.epoch?), to)
            }
            (_, leader) if leader != to => return None,
            ("FOLLOWERINFO" | "OBSERVERINFO", _) => (Topic::Connect(to), from),
            ("ACKEPOCH", _) => {
                sender.advance(Progress::Accepted, message.epoch?);
                sender.zxid = message.zxid;
                (Topic::AcceptEpoch(to, message.epoch?), from)
            }
            ("ACK", _) => {
                sender.advance(Progress::Synchronized, sender.new_epoch?);
                return None;
            }
            _ => return None,
        };
        Some(Action::routine(topic, learner))
    }

    fn on_node_event(&mut self, id: NodeId, event: &LabEvent, reading: &Reading) -> Option<Action> {
        let is_running = self.is_running(id);
        let server = self.servers.get_mut(&id)?;

        match &event.kind {
            LabEventKind::NodeSpawned { .. } => {
                server.reset(Progress::Starting);
                // The new process may have other data.
                server.epoch = None;
                server.zxid = None;
                return Some(Action::new(Topic::Start, id));
            }
            LabEventKind::NodeAdded { membership } => {
                server.is_member = true;
                server.is_observer = *membership == VotingRole::Observer;
            }
            LabEventKind::NodeRemoved { .. } => server.is_member = false,
            _ if !is_running => {}
            LabEventKind::NodeExited { .. } => {
                server.reset(Progress::Down("exited"));
                return Some(Action::new(Topic::Exit, id));
            }
            LabEventKind::LeaderElected { epoch } => return self.on_established(id, *epoch),
            LabEventKind::Sync { .. } if reading.is_best_for_sync() => {
                return self.on_sync(id, event);
            }
            LabEventKind::ElectionVote { .. } | LabEventKind::ElectionStarted { .. }
                if reading.is_from_packets() && server.has_sent_old_vote => {}
            LabEventKind::ElectionEnded { .. }
                if reading.is_from_packets() && server.stage == Progress::Serving => {}
            kind if self.shows_progress(id, reading) => {
                return self.on_progress(id, reading, kind);
            }
            _ => {}
        }
        None
    }

    /// Returns true if an event is the best evidence of its server's progress. The packets of a
    /// server that is cut off from all others are not recorded.
    fn shows_progress(&self, id: NodeId, reading: &Reading) -> bool {
        match reading.rank {
            Rank::Best => true,
            Rank::Lagging | Rank::Late => self.is_isolated(id),
            Rank::Repeated => false,
        }
    }

    fn is_isolated(&self, id: NodeId) -> bool {
        let cuts = self.cuts();
        (self.voters()).all(|(to, _)| to == id || !self.is_running(to) || cuts.contains(&(id, to)))
    }

    fn on_progress(
        &mut self,
        id: NodeId,
        reading: &Reading,
        kind: &LabEventKind,
    ) -> Option<Action> {
        let server = self.servers.get_mut(&id)?;
        match *kind {
            LabEventKind::NodeRecovered { zxid, .. } => server.zxid = Some(zxid),
            LabEventKind::ElectionStarted { ref reason } if server.stage != Progress::Looking => {
                // Packets and polls only suggest a reason.
                let cause = match reading.is_own_report() && server.stage != Progress::Starting {
                    true => Cause::Reported(reason.clone()),
                    false => Cause::Unknown,
                };
                server.reset(Progress::Looking);
                return Some(Action::new(Topic::Looking, id).because(cause));
            }
            LabEventKind::ElectionVote {
                ref vote,
                zxid,
                epoch,
                ..
            } if !server.is_observer => {
                let ballot = vote.parse().ok().map(|candidate| (epoch, zxid, candidate));
                return self.on_vote(id, ballot);
            }
            LabEventKind::ElectionEnded { ref winner, .. } => {
                let winner = winner.parse().ok()?;
                (server.stage, server.leader) = (Progress::Decided, Some(winner));
                return Some(match self.is_leading(winner) {
                    true => Action::new(Topic::Join(winner), id),
                    false => Action::routine(Topic::Decision(winner), id),
                });
            }
            LabEventKind::EpochProposed { epoch } if !self.has_packets => {
                let topic = match server.leader? {
                    leader if leader == id => Topic::ProposeEpoch(id, epoch),
                    leader => Topic::AcceptEpoch(leader, epoch),
                };
                server.advance(Progress::Accepted, epoch);
                return Some(Action::routine(topic, id));
            }
            // A learner counts toward the quorum only when its ACK arrives.
            LabEventKind::EpochAcked { epoch } if self.has_packets && server.leader != Some(id) => {
                server.epoch = Some(epoch)
            }
            LabEventKind::EpochAcked { epoch } => server.advance(Progress::Synchronized, epoch),
            LabEventKind::NodeServing {
                role: Role::Leader,
                epoch,
                ..
            } => {
                return self.on_established(id, epoch);
            }
            LabEventKind::NodeServing { epoch, .. } | LabEventKind::UpToDate { epoch, .. } => {
                return self.on_serving(id, reading, epoch);
            }
            _ => {}
        }
        None
    }

    fn on_serving(&mut self, id: NodeId, reading: &Reading, epoch: i64) -> Option<Action> {
        // After a loss of all data, an epoch can have had several leaders.
        let records = self.records.iter().filter(|record| record.epoch == epoch);
        let leaders = records.map(|record| record.leader);
        let leader = leaders.min_by_key(|leader| !self.is_leading(*leader));

        // A poll shows the epoch of the last zxid, which may be that of an earlier leader.
        let is_known = !reading.is_polled() || leader.is_some() && leader == self.leader();
        let server = self.servers.get_mut(&id)?;
        server.advance(Progress::Serving, epoch);
        server.leader = leader.or(server.leader).filter(|_| is_known);
        server.epoch = is_known.then_some(epoch);
        Some(Action::routine(Topic::Serve, id))
    }

    fn on_vote(&mut self, id: NodeId, ballot: Option<Ballot>) -> Option<Action> {
        let voter = self.servers.get_mut(&id)?;
        if voter.stage != Progress::Looking {
            voter.reset(Progress::Looking);
        }
        let previous = std::mem::replace(&mut voter.vote, ballot);
        let new @ (epoch, zxid, candidate) = ballot?;
        // A vote carries its candidate's values, even if that server's own vote was not recorded.
        let named = self.servers.get_mut(&candidate)?;
        if candidate == id || named.stage == Progress::Looking && named.zxid.is_none() {
            (named.epoch, named.zxid) = (Some(epoch), Some(zxid));
        }
        let cause = match previous {
            Some(old) if old.2 == candidate => return None,
            None if candidate == id => return Some(Action::routine(Topic::Looking, id)),
            Some(_) if candidate == id => return Some(Action::new(Topic::Revote, id)),
            Some(old) if old > new => Cause::Unknown,
            Some(old) if old.0 < epoch => Cause::Beats(old.2, Criterion::Epoch),
            Some(old) if old.1 < zxid => Cause::Beats(old.2, Criterion::Zxid),
            Some(old) => Cause::Beats(old.2, Criterion::Id),
            None => Cause::Unknown,
        };
        Some(Action::new(Topic::Vote(candidate), id).because(cause))
    }

    /// Handles the first report of an established epoch, from any source, as the record does.
    fn on_established(&mut self, id: NodeId, epoch: i64) -> Option<Action> {
        let is_leading = self.is_leading(id);
        let server = self.servers.get_mut(&id)?;
        if is_leading && server.epoch >= Some(epoch) {
            return None;
        }
        server.leader = Some(id);
        server.advance(Progress::Serving, epoch);
        Some(Action::new(Topic::Established(id, epoch), id))
    }

    fn on_sync(&mut self, reporter: NodeId, event: &LabEvent) -> Option<Action> {
        let sync = CatchUp::of_event(&event.kind, self.records)?;
        let learner = self.servers.get(&sync.id)?;
        // Of the two ends that report a synchronization, only one counts.
        let is_best_end = match self.has_packets {
            true => learner.leader == Some(reporter),
            false => reporter == sync.id || !self.ensemble.has_feed(sync.id),
        };
        if !is_best_end {
            return None;
        }
        let leader = self.servers.get_mut(&learner.leader.unwrap_or(reporter))?;
        let record = (self.records.iter()).find(|one| Some(one.epoch) == leader.new_epoch);
        let end = match leader.stage {
            Progress::Serving => last_zxid_after(&sync, record),
            // A leader appends nothing to its log before it is established.
            _ => leader.zxid.or(last_zxid_after(&sync, record)),
        };
        leader.zxid = leader.zxid.max(end);
        let learner = self.servers.get_mut(&sync.id)?;
        (learner.zxid, learner.catch_up) = (end, Some(sync));
        Some(Action::new(Topic::Sync, sync.id))
    }
}

/// Returns where a learner's log ends after its synchronization with the winner of `record`.
///
/// A TRUNC names only where the log is truncated. The transactions after that are consecutive up to
/// the zxid with which the leader was elected, and then continue from the start of its epoch.
fn last_zxid_after(sync: &CatchUp, record: Option<&ElectionRecord>) -> Option<HexZxid> {
    let elected = record.and_then(|one| one.candidates.first()?.zxid);
    let epoch_start = record.map(|one| one.epoch << 32);
    if sync.mode != SyncMode::Trunc || sync.received == Some(0) {
        // The zxid with which an epoch starts is no transaction.
        let same = elected.filter(|_| Some(sync.to_zxid.0) == epoch_start);
        return same.or(Some(sync.to_zxid));
    }
    let elected = elected.filter(|one| Zxid(one.0).epoch() == Zxid(sync.to_zxid.0).epoch())?;
    let end = sync.to_zxid.0.checked_add_unsigned(sync.received?)?;
    Some(HexZxid(match end - elected.0 {
        ..=0 => end,
        newer => epoch_start?.checked_add(newer)?,
    }))
}
