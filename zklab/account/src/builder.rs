//! Builds the account from a lab's events, without I/O.
//!
//! Invariant: the work for an event does not grow with the number of earlier incidents.

use std::collections::BTreeSet;
use std::ops::Range;

use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{ClientWait, FaultDetails, FaultKind, LabEvent, LabEventKind, Role};
use zklab_base::exit_reason::ExitReason;
use zklab_base::id::{NodeId, VotingRole};

use crate::active::{ActiveId, ActiveStep, ActiveSteps};
use crate::catch_ups::CatchUpTracker;
use crate::election_recorder::ElectionRecorder;
use crate::elections::{ElectionFacts, is_transfer};
use crate::joins::JoinTracker;
use crate::model::{Account, Election, Outage, QuotedWarning, are_simultaneous, length_us};
use crate::state::{EnsembleState, may_delay_replication, parse_link};
use crate::steps::StepList;
use crate::waits::WaitLog;

const UNRECORDED_NOTE: &str = "the clients' waits and the state of the links were not recorded, so \
                               times around a partition may be inexact";

/// Time by which the followers can report a leader's exit before the lab does, in microseconds.
const EXIT_DELAY_MAX_US: u64 = 500_000;

/// The step of a server that has left its role by itself.
#[derive(Clone, Copy, Debug)]
struct Dropout {
    step: usize,
    leader: Option<NodeId>,
}

/// State machine that turns events, in the order of their times, into an [`Account`].
#[derive(Debug, Default)]
pub struct AccountBuilder {
    recorder: ElectionRecorder,
    elections: ElectionFacts,
    state: EnsembleState,
    catch_ups: CatchUpTracker,
    joins: JoinTracker,
    active: ActiveSteps,
    list: StepList,
    settings: Option<Vec<String>>,
    /// Whether a quorum has ever formed. The account starts then.
    has_started: bool,
    first_leader: Option<Election>,
    election_step: Option<usize>,
    last_dropout: Option<Dropout>,
    /// When the leader last exchanged data with a majority, if the servers have given up on it.
    last_contact_us: Option<u64>,
    /// The servers whose current process has received an injected disk error.
    disk_errors: BTreeSet<NodeId>,
    healed_us: Option<u64>,
    caught_up_us: Option<u64>,
    application_events: Vec<LabEvent>,
    has_owners: bool,
    waits: WaitLog,
    pending_waits: Vec<ClientWait>,
    /// The write pause that has not ended.
    open_pause_us: Option<Range<u64>>,
    /// Whether the lab's own clients wrote throughout.
    has_workload: bool,
}

impl AccountBuilder {
    /// Creates a builder whose election records know the lab's members from the start.
    pub fn with_members(members: impl IntoIterator<Item = (NodeId, VotingRole)>) -> Self {
        Self {
            recorder: ElectionRecorder::new(members),
            ..Self::default()
        }
    }

    /// Creates a builder that has processed these events, which may be in any order.
    pub fn from_events<'e>(events: impl IntoIterator<Item = &'e LabEvent>) -> Self {
        let mut events = Vec::from_iter(events);
        events.sort_by_key(|event| event.t_us);

        let mut builder = Self::default();
        for event in events {
            builder.observe(event);
        }
        builder
    }

    /// Returns the records of the elections so far.
    pub fn election_records(&self) -> &[ElectionRecord] {
        self.recorder.records()
    }

    /// Returns the events from which the takeovers between applications follow, if a path has had
    /// an owner.
    pub fn application_events(&self) -> &[LabEvent] {
        if self.has_owners {
            &self.application_events
        } else {
            &[]
        }
    }

    /// Returns true if a server has been started or healed, and has not caught up yet.
    pub fn is_catching_up(&self, node: NodeId) -> bool {
        self.catch_ups.pending_step(node).is_some()
    }

    /// Processes one event.
    pub fn observe(&mut self, event: &LabEvent) {
        let t_us = event.t_us;
        self.keep_for_applications(event);
        self.waits.observe(event);

        let was_running = event.node.is_some_and(|node| self.state.is_running(node));
        let was_serving = (event.node).is_some_and(|node| self.state.claims_to_serve(node));
        let reading = self.state.observe(event);
        self.recorder.observe(event, &reading);
        self.elections.observe(event, &self.state);

        let records = self.recorder.records();
        let has_progressed = (self.catch_ups).observe(event, records, &mut self.list.steps);
        let mut leaving_step = None;
        match &event.kind {
            LabEventKind::LabStarted { settings, .. } => self.settings = Some(settings.clone()),
            LabEventKind::EpochBumped { from, to } => self.on_new_epoch(t_us, *from, *to),
            LabEventKind::LinkSilent { silent_us, .. } => {
                self.last_contact_us = Some(t_us.saturating_sub(*silent_us));
            }
            LabEventKind::ServerWarning { nodes, text } => {
                if let Some(outage) = self.list.open_outage() {
                    outage.warning = Some(QuotedWarning {
                        nodes: nodes.clone(),
                        text: text.clone(),
                    });
                }
            }
            _ if self.has_started => leaving_step = self.on_action(event, was_running, was_serving),
            _ => {}
        }

        let is_step = matches!(event.kind, LabEventKind::AppEnded { .. });
        if reading.may_change_quorum || has_progressed || is_step {
            self.update(event, leaving_step);
        }
        self.back_date_outage();

        let step = event.node.and_then(|node| self.step_of_return(node));
        (self.joins).observe(event, &reading, &self.state, step, &mut self.list.steps);
    }

    /// Returns the step after which a server has to join a leader.
    fn step_of_return(&self, node: NodeId) -> Option<usize> {
        let of_outage = self.list.step_of_open_outage();
        let of_catch_up = self.catch_ups.pending_step(node);
        of_outage.or(of_catch_up).or(self.list.last_open())
    }

    fn keep_for_applications(&mut self, event: &LabEvent) {
        match event.kind {
            LabEventKind::OwnerChanged(_) => self.has_owners = true,
            LabEventKind::FaultOn(_)
            | LabEventKind::FaultOff(_)
            | LabEventKind::NodeSpawned { .. }
            | LabEventKind::NodeRemoved { .. }
            | LabEventKind::NodeServing {
                role: Role::Observer,
                ..
            } => {}
            _ => return,
        }
        self.application_events.push(event.clone());
    }

    /// Adds the step that an event stands for, if any, and records heals. If a server has reported
    /// that it left its role, returns the step that explains this.
    fn on_action(
        &mut self,
        event: &LabEvent,
        was_running: bool,
        was_serving: bool,
    ) -> Option<usize> {
        let t_us = event.t_us;
        match (&event.kind, event.node) {
            (LabEventKind::FaultOn(fault), _) => self.on_fault_injected(t_us, fault),
            (LabEventKind::FaultOff(fault), _) => self.on_fault_healed(t_us, fault),
            (LabEventKind::FaultFlipped { id, on }, _) => {
                let active = self.active.get(&ActiveId::Fault(id.clone()))?;
                if *on {
                    active.from_us = t_us;
                } else {
                    self.on_heal(t_us);
                }
            }
            (
                &LabEventKind::AppEnded {
                    ref app,
                    code,
                    signal,
                    expected: false,
                },
                _,
            ) => self.on_app_exit(t_us, app, ExitReason { code, signal }),
            (LabEventKind::NodeAdded { .. }, Some(node)) => {
                self.list.add(t_us, format!("add {node}"));
            }
            (LabEventKind::NodeRemoving { has_failed }, Some(node)) => {
                let step = self.begin_removal(t_us, node);
                if *has_failed {
                    self.list.steps[step].what.push_str(", which failed");
                    self.active.end(&ActiveId::Removal(node));
                    self.catch_ups.on_dropout(node, step);
                }
            }
            (LabEventKind::NodeRemoved { .. }, Some(node)) => {
                self.begin_removal(t_us, node);
                for id in [ActiveId::Removal, ActiveId::Signal, ActiveId::Exit] {
                    self.active.end(&id(node));
                }
            }
            (_, Some(node)) if self.state.is_removed(node) => {}
            (LabEventKind::DiskError { .. }, Some(node)) => _ = self.disk_errors.insert(node),
            (LabEventKind::NodeSpawned { .. }, Some(node)) => self.on_start(t_us, node),
            (LabEventKind::NodeSuspended, Some(node)) => self.on_suspended(t_us, node),
            (LabEventKind::NodeContinued, Some(node)) => self.on_continued(t_us, node),
            (
                &LabEventKind::NodeExited {
                    code,
                    signal,
                    expected,
                },
                Some(node),
            ) => {
                self.end_suspension(node);
                if !expected || was_running && self.active.ending(node).is_none() {
                    self.on_exit(
                        t_us,
                        node,
                        ExitReason { code, signal },
                        expected,
                        was_serving,
                    );
                }
            }
            (_, Some(node)) if was_serving && !self.state.claims_to_serve(node) => {
                return Some(self.on_role_left(node, event));
            }
            _ => {}
        }
        None
    }

    fn on_fault_injected(&mut self, t_us: u64, fault: &FaultDetails) {
        // A fault's event is repeated whenever the fault changes.
        let id = ActiveId::Fault(fault.id.clone());
        if let Some(active) = self.active.get(&id) {
            let earlier = std::mem::replace(&mut active.links, fault.links.clone());
            if fault.links.len() < earlier.len() {
                self.on_heal(t_us);
            }
            return;
        }

        let step = self.list.add(t_us, describe_fault(fault));
        self.list.steps[step].fault = Some(fault.id.clone());
        self.list.steps[step].is_active = true;
        self.active
            .insert(id, ActiveStep::of_fault(fault, step, t_us));
    }

    fn on_fault_healed(&mut self, t_us: u64, fault: &FaultDetails) {
        let Some(step) = self.active.end(&ActiveId::Fault(fault.id.clone())) else {
            return;
        };
        let record = &mut self.list.steps[step];
        record.is_active = false;
        if fault.what.ends_processes() && !fault.nodes.is_empty() {
            record.restarted_us = Some(t_us);
            return;
        }

        record.healed_us = Some(t_us).filter(|us| *us > record.at_us);
        self.on_heal(t_us);

        if may_delay_replication(fault) {
            let delayed = self.nodes_delayed_by(&fault.nodes, &fault.links);
            self.catch_ups.on_heal(t_us, &delayed, step);
        }
    }

    /// Returns the servers whose own state or whose link to the leader a fault has affected.
    fn nodes_delayed_by(&self, nodes: &[NodeId], links: &[String]) -> Vec<NodeId> {
        let leader = self.state.leader();
        if leader.is_some_and(|leader| nodes.contains(&leader)) {
            return self.state.nodes();
        }

        let mut nodes = nodes.to_vec();
        for (from, to) in links.iter().filter_map(|name| parse_link(name)) {
            if leader == Some(from) || leader == Some(to) {
                nodes.extend([from, to]);
            }
        }
        nodes
    }

    fn on_suspended(&mut self, t_us: u64, node: NodeId) {
        let what = format!("{node} was suspended from outside the lab");
        let step = self.list.add(t_us, what);
        self.list.steps[step].is_active = true;

        let active = ActiveStep::on_node(FaultKind::Pause, node, step, t_us);
        self.active.insert(ActiveId::Signal(node), active);
    }

    fn on_continued(&mut self, t_us: u64, node: NodeId) {
        let step = match self.end_suspension(node) {
            Some(step) => {
                self.list.steps[step].healed_us = Some(t_us);
                step
            }
            None => (self.list).add(t_us, format!("{node} was resumed from outside the lab")),
        };
        self.on_heal(t_us);

        let delayed = self.nodes_delayed_by(&[node], &[]);
        self.catch_ups.on_heal(t_us, &delayed, step);
    }

    fn end_suspension(&mut self, node: NodeId) -> Option<usize> {
        let step = self.active.end(&ActiveId::Signal(node))?;
        self.list.steps[step].is_active = false;
        Some(step)
    }

    /// Returns the step of a node's removal, and adds it unless the removal has begun.
    fn begin_removal(&mut self, t_us: u64, node: NodeId) -> usize {
        let id = ActiveId::Removal(node);
        if let Some(active) = self.active.get(&id) {
            return active.step;
        }

        let step = self.list.add(t_us, format!("remove {node}"));
        (self.active).insert(id, ActiveStep::on_node(FaultKind::Stop, node, step, t_us));
        step
    }

    fn on_start(&mut self, t_us: u64, node: NodeId) {
        self.disk_errors.remove(&node);
        if let Some(exit) = self.active.end(&ActiveId::Exit(node)) {
            self.list.steps[exit].restarted_us = Some(t_us);
        }

        let step = match self.active.ending(node) {
            Some(active) if active.kind == FaultKind::Restart => active.step,
            _ => self.list.add(t_us, format!("start {node}")),
        };
        self.on_heal(t_us);
        self.catch_ups.on_start(node, step);
    }

    /// Handles an exit that no fault has caused.
    fn on_exit(
        &mut self,
        t_us: u64,
        node: NodeId,
        how: ExitReason,
        expected: bool,
        was_serving: bool,
    ) {
        let is_crash = !(expected || how.is_orderly() && self.disk_errors.contains(&node));
        let manner = if is_crash { " unexpectedly" } else { "" };
        let what = format!("{node} exited{manner} ({how})");

        // The followers lose their connections before the lab can reap the leader's process.
        let noticed = self.last_dropout.take_if(|dropout| {
            let delay_us = t_us.saturating_sub(self.list.steps[dropout.step].at_us);
            was_serving && dropout.leader == Some(node) && delay_us <= EXIT_DELAY_MAX_US
        });
        let step = match noticed {
            Some(Dropout { step, .. }) => {
                self.list.steps[step].what = what;
                for outage in &mut self.list.steps[step].outages {
                    outage.from_us = outage.noticed_us.unwrap_or(outage.from_us);
                }
                step
            }
            None => self.list.add(t_us, what),
        };

        self.list.steps[step].is_crash = is_crash;
        let active = ActiveStep::on_node(FaultKind::Kill, node, step, t_us);
        self.active.insert(ActiveId::Exit(node), active);
    }

    fn on_app_exit(&mut self, t_us: u64, app: &str, how: ExitReason) {
        let step = (self.list).add(t_us, format!("application {app} exited ({how})"));
        self.list.steps[step].exited_app = Some(app.to_owned());
    }

    /// Records a start or a heal.
    fn on_heal(&mut self, t_us: u64) {
        self.healed_us = Some(t_us);
        self.caught_up_us = None;
        if let Some(outage) = self.list.open_outage() {
            outage.healed_us = Some(t_us);
        }
    }

    /// Handles a server's report that it has left its role, and returns the step of that.
    fn on_role_left(&mut self, node: NodeId, event: &LabEvent) -> usize {
        if let Some(outage) = self.list.open_outage() {
            outage.noticed_us.get_or_insert(event.t_us);
        }
        if let Some(active) = self.active.ending(node) {
            return active.step;
        }

        let step = (self.known_step(node)).unwrap_or_else(|| self.add_dropout(node, event));
        self.catch_ups.on_dropout(node, step);
        step
    }

    /// Returns the step after which a server could not keep its role, if there is one.
    fn known_step(&self, node: NodeId) -> Option<usize> {
        // A poll can show that a server has left its epoch only after the next one has begun.
        let is_late = self.state.has_left_earlier_epoch(node);
        let of_election = self.election_step.filter(|_| is_late);

        let obstacle = self.state.obstacle(node);
        let keeping_away = obstacle.and_then(|obstacle| self.active.of_obstacle(node, obstacle));
        let ending_leader = (self.state.leader()).and_then(|leader| self.active.ending(leader));
        let of_fault = keeping_away.or(ending_leader).map(|active| active.step);

        self.list.step_of_open_outage().or(of_fault).or(of_election)
    }

    /// Returns the step of a server that has left its role by itself.
    fn add_dropout(&mut self, node: NodeId, event: &LabEvent) -> usize {
        let t_us = event.t_us;
        if is_transfer(&event.kind) {
            return (self.list).add(t_us, format!("{node} transferred its leadership"));
        }

        // The followers of one leader notice its failure together.
        let leader = self.state.leader();
        if let Some(last) = self.last_dropout
            && last.leader == leader
            && are_simultaneous(self.list.steps[last.step].at_us, t_us)
        {
            let what = &mut self.list.steps[last.step].what;
            *what = what.replacen(" stopped serving", &format!(" {node} stopped serving"), 1);
            return last.step;
        }

        let why = match &event.kind {
            LabEventKind::SteppedDown { why, .. } | LabEventKind::NodeStopping { why, .. } => {
                format!(": {why}")
            }
            _ => String::new(),
        };
        let step = self.list.add(t_us, format!("{node} stopped serving{why}"));
        self.last_dropout = Some(Dropout { step, leader });
        step
    }

    fn on_new_epoch(&mut self, at_us: u64, from: i64, epoch: i64) {
        let election = self.elections.on_new_epoch(at_us, from, epoch);
        if self.first_leader.is_none() && self.list.steps.is_empty() {
            self.first_leader = Some(election);
            return;
        }

        // A busy host can report an election just after the end of its outage.
        let outage = self.list.last_outage();
        let is_recovering = outage.is_some_and(|outage| {
            outage.to_us.is_none_or(|us| us >= at_us) || self.catch_ups.has_pending()
        });
        let step = match self.list.step_of_last_outage().filter(|_| is_recovering) {
            Some(step) => step,
            None => {
                let previous = self.elections.leader_before(epoch);
                self.step_of_leader(at_us, previous, "an election whose start was not observed")
            }
        };
        self.election_step = Some(step);
        self.list.steps[step].elections.push(election);
    }

    /// Returns the step that stops a leader, or else adds one with this description.
    fn step_of_leader(&mut self, at_us: u64, leader: Option<NodeId>, what: &str) -> usize {
        match leader.and_then(|leader| self.active.ending(leader)) {
            Some(active) => active.step,
            None => self.list.add(at_us, what.to_owned()),
        }
    }

    /// Records what follows from the new state: outages, catch-ups and the end of the incident.
    fn update(&mut self, event: &LabEvent, leaving_step: Option<usize>) {
        if !self.has_started {
            self.has_started = self.state.has_quorum();
            return;
        }

        let has_quorum = self.update_outage(event, leaving_step);

        let last_step = self.list.last_open();
        let step_of = |node, obstacle| {
            let active = self.active.of_obstacle(node, obstacle);
            active.map(|active| active.step)
        };
        let steps = &mut self.list.steps;
        (self.catch_ups).update(event, &self.state, has_quorum, step_of, last_step, steps);

        if has_quorum && !self.catch_ups.has_pending() {
            self.settle();
        } else {
            self.caught_up_us = (self.caught_up_us).filter(|_| self.healed_us < Some(event.t_us));
        }
    }

    /// Handles a state in which there is a quorum, and all reachable servers have caught up.
    fn settle(&mut self) {
        let outage_end_us = self.list.last_outage().and_then(|outage| outage.to_us);
        let settled_us = (self.catch_ups.last_end_us)
            .max(outage_end_us)
            .max(self.healed_us);
        self.caught_up_us = self.caught_up_us.or(self.healed_us.and(settled_us));

        self.last_contact_us = None;
        if self.active.since_us().is_none() && !self.catch_ups.has_absent_nodes() {
            self.list.end_incident(settled_us);
            self.last_dropout = None;
        }
    }

    /// Begins or ends an outage. Returns true if there is none now.
    fn update_outage(&mut self, event: &LabEvent, leaving_step: Option<usize>) -> bool {
        let has_quorum = self.state.has_quorum();
        match self.list.open_outage() {
            Some(outage) if has_quorum => {
                outage.to_us = Some(event.t_us.max(outage.from_us));
                self.catch_ups.on_quorum(self.list.step_of_last_outage());
            }
            None if !has_quorum => {
                let step = leaving_step.unwrap_or_else(|| self.step_of_absence(event));
                let outage = Outage {
                    from_us: event.t_us,
                    noticed_us: leaving_step.map(|_| event.t_us),
                    healed_us: None,
                    to_us: None,
                    warning: None,
                };
                self.list.add_outage(step, outage);
            }
            _ => {}
        }
        has_quorum
    }

    /// Lets an outage that the servers have begun by giving up count from their last contact.
    fn back_date_outage(&mut self) {
        let has_given_up = (self.list.open_outage())
            .is_some_and(|outage| outage.noticed_us == Some(outage.from_us));
        let Some(contact_us) = self.last_contact_us.take_if(|_| has_given_up) else {
            return;
        };

        // The last heartbeat precedes a fault, and says nothing about the time in between.
        let later_heal_us = self.healed_us.filter(|us| *us > contact_us);
        let fault_us = self.active.since_us().filter(|_| later_heal_us.is_none());
        (self.list).back_date_open_outage(contact_us.max(fault_us.unwrap_or(0)));

        if let Some(outage) = self.list.open_outage() {
            outage.healed_us = self.healed_us.filter(|us| *us > outage.from_us);
        }
    }

    /// Returns the step of an outage that the lab has seen before the servers did.
    fn step_of_absence(&mut self, event: &LabEvent) -> usize {
        let is_obstacle = matches!(
            event.kind,
            LabEventKind::FaultOn(_)
                | LabEventKind::LinksCut { .. }
                | LabEventKind::WireMessage(_)
                | LabEventKind::NodeSuspended
                | LabEventKind::NodeExited { .. }
        );
        match self.active.of_absent_voters(&self.state) {
            Some(active) if is_obstacle => active.step,
            _ => self.step_of_leader(
                event.t_us,
                self.state.leader(),
                "the leader lost its quorum",
            ),
        }
    }

    /// Adds a write pause of clients that wrote throughout the period of the account. Such pauses
    /// may be added at any time after their steps.
    pub fn add_workload_pause(&mut self, pause: Range<u64>, is_open: bool) {
        self.has_workload = true;
        if is_open {
            self.set_open_write_pause(Some(pause));
        } else {
            self.waits.add_write_pause(pause);
        }
    }

    /// Sets the write pause that has not ended, as far as it has been observed.
    pub fn set_open_write_pause(&mut self, pause: Option<Range<u64>>) {
        self.open_pause_us = pause;
    }

    /// Sets the waits that have not ended, as far as they have been observed.
    pub fn set_pending_waits(&mut self, waits: Vec<ClientWait>) {
        self.pending_waits = waits;
    }

    /// Returns the account of a period. What had ended before the period is left out.
    pub fn account(&self, period: Range<u64>) -> Account {
        let explain = |election: &mut Election| self.elections.explain(election, &self.recorder);
        let incidents = self.list.incidents_since(period.start, |index, step| {
            step.catch_ups.extend(self.catch_ups.pending_of_step(index));
            step.elections.iter_mut().for_each(explain);
        });

        let elections = self.list.steps.iter().flat_map(|step| &step.elections);
        let earlier = elections.filter(|election| election.at_us < period.start);
        let first_leader = earlier.max_by_key(|election| election.at_us);
        let mut first_leader = first_leader.or(self.first_leader.as_ref()).cloned();
        first_leader.iter_mut().for_each(explain);

        let ended_pause_us = self.waits.longest_write_pause_since(period.start);
        let pauses_us = ended_pause_us.into_iter().chain(self.open_pause_us.clone());
        let longest_pause_us = pauses_us.max_by_key(length_us);

        let is_recorded = self.settings.is_some();
        let mut account = Account {
            v: Account::VERSION,
            has_waits: is_recorded && self.waits.unmeasured.is_empty(),
            has_workload: self.has_workload,
            is_write_pending: longest_pause_us.is_some() && longest_pause_us == self.open_pause_us,
            longest_write_pause_us: longest_pause_us,
            notes: self.waits.unmeasured.iter().cloned().collect(),
            clients: self.waits.clients.iter().cloned().collect(),
            lost_sessions: self.waits.lost_sessions_since(period.start),
            unmeasured: self.waits.unmeasured.iter().cloned().collect(),
            waits: self.waits.waits_since(period.start).collect(),
            pending_waits: self.pending_waits.clone(),
            settings: self.settings.clone(),
            first_leader,
            incidents,
            healed_us: self.healed_us.filter(|us| *us >= period.start),
            caught_up_us: self.caught_up_us,
            end_us: period.end,
            ..Account::default()
        };

        account.update_costs();

        let last = account.elections().pop();
        let record = last.and_then(|last| self.recorder.record_near(last.at_us, last.epoch));
        account.last_election = record.cloned();
        if !is_recorded && !account.incidents.is_empty() {
            account.notes.push(UNRECORDED_NOTE.to_owned());
        }
        account
    }
}

/// Returns the description of a fault's step. The event of a restart that another command needs,
/// such as `rm` without reconfiguration, has the text of that command.
fn describe_fault(fault: &FaultDetails) -> String {
    match (fault.what, &fault.nodes[..]) {
        (FaultKind::Restart, [node]) if !fault.fault.starts_with("restart") => {
            let command = fault.fault.trim_end_matches(&format!(" ({node})"));
            format!("restart {node} for `{command}`")
        }
        _ => fault.fault.clone(),
    }
}
