//! Builds the account from a lab's events, without I/O.
//!
//! Invariant: the work for an event does not grow with the number of earlier incidents.

use std::collections::BTreeSet;
use std::ops::Range;

use zklab_base::event::election::ElectionRecord;
use zklab_base::event::fault_kind::FaultGroup;
use zklab_base::event::{EventSource, FaultDetails, FaultKind, LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;
use zklab_base::time_text::format_duration;

use super::catch_ups::CatchUpTracker;
use super::causes::{Cause, CauseId, Causes};
use super::election_recorder::ElectionRecorder;
use super::elections::{ElectionFacts, is_transfer};
use super::joins::JoinTracker;
use super::state::{EnsembleState, parse_link};
use super::steps::StepList;
use super::{Account, Election, Outage, QuotedWarning, are_simultaneous, length_us};
use crate::node::process::ExitReason;

const UNRECORDED_LINKS_NOTE: &str =
    "the state of the links was not recorded, so times around a partition may be inexact";

const UNSEEN_SILENCE_NOTE: &str = "the packets were not observed, so an outage behind a link fault \
                                   is found only if a server gives up, and may have been shorter";

const UNSEEN_WAITS_NOTE: &str = "your own clients may have waited longer: the lab does not see them \
                                 wait for a connection, a follower or a quorum";

/// Time by which the followers can report a leader's exit before the lab does, in microseconds.
const EXIT_DELAY_MAX_US: u64 = 500_000;

/// The step of a server that has left its role, although nothing has certainly made it do so.
#[derive(Clone, Copy, Debug)]
struct Dropout {
    step: usize,
    node: NodeId,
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
    causes: Causes,
    list: StepList,
    settings: Option<Vec<String>>,
    /// Whether a quorum has ever formed. The account starts then.
    has_started: bool,
    first_leader: Option<Election>,
    /// The step of the last outage, or of the last start or heal without which it could not end.
    recovery_step: Option<usize>,
    election_step: Option<usize>,
    last_dropout: Option<Dropout>,
    last_fault_step: Option<usize>,
    /// When the leader was last in contact with its quorum, if it is not now, and the likely step.
    lost_contact: Option<(u64, Option<usize>)>,
    /// The servers whose current process has received an injected disk error.
    disk_errors: BTreeSet<NodeId>,
    healed_us: Option<u64>,
    caught_up_us: Option<u64>,
    application_events: Vec<LabEvent>,
    has_owners: bool,
    /// Whether an event has come from the packets between the servers.
    sees_packets: bool,
    has_unobserved_links: bool,
    /// Whether a link may have been silent without the lab seeing it.
    has_unseen_silence: bool,
    /// Whether the lab's own clients wrote throughout, so that no write pause can be missing.
    has_workload: bool,
    /// Says why the lab cannot even see the proposals that wait for their commit.
    hidden_writes_note: Option<String>,
}

impl AccountBuilder {
    /// Creates a builder whose election records know the lab's members from the start.
    pub(crate) fn with_recorder(recorder: ElectionRecorder) -> Self {
        Self {
            recorder,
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
    pub(crate) fn election_records(&self) -> &[ElectionRecord] {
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
    pub(crate) fn is_catching_up(&self, node: NodeId) -> bool {
        self.catch_ups.pending_step(node).is_some()
    }

    /// Processes one event.
    pub fn observe(&mut self, event: &LabEvent) {
        let t_us = event.t_us;
        (self.recorder).observe(t_us, event.node, event.src, &event.kind);
        self.keep_for_applications(event);
        self.sees_packets |= event.src == EventSource::Wire;

        let was_running = event.node.is_some_and(|node| self.state.is_running(node));
        let was_serving = (event.node).is_some_and(|node| self.state.claims_to_serve(node));
        let has_changed = self.state.observe(event);
        self.elections.observe(event, &self.state);

        let records = self.recorder.records();
        let has_progressed = (self.catch_ups).observe(event, records, &mut self.list.steps);
        let mut leaving_step = None;
        match &event.kind {
            LabEventKind::LabStarted { settings, .. } => self.settings = Some(settings.clone()),
            LabEventKind::LinksUnobserved => self.has_unobserved_links = true,
            LabEventKind::EpochBumped { from, to } => self.on_new_epoch(t_us, *from, *to),
            LabEventKind::WritePause { took_us } => {
                (self.list).add_write_pause(t_us.saturating_sub(*took_us)..t_us);
            }
            LabEventKind::WritesUnmeasured { why } => {
                self.hidden_writes_note = Some(format!(
                    "writes were not measured, apart from those of the lab's own clients: {why}"
                ));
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
        if has_changed || has_progressed || is_step {
            self.update(event, leaving_step);
        }

        let step = event.node.and_then(|node| self.step_of_return(node));
        (self.joins).observe(event, &self.state, step, &mut self.list.steps);
    }

    /// Returns the step after which a server has to join a leader.
    fn step_of_return(&self, node: NodeId) -> Option<usize> {
        let of_outage = self.list.step_of_open_outage().and(self.recovery_step);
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
                let cause = self.causes.active(&CauseId::Fault(id.clone()))?;
                let step = cause.step;
                if *on {
                    cause.from_us = t_us;
                } else {
                    self.on_heal(t_us, Some(step));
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
                    self.causes.end(&CauseId::Removal(node));
                    self.catch_ups.on_dropout(node, step);
                }
            }
            (LabEventKind::NodeRemoved { .. }, Some(node)) => {
                self.begin_removal(t_us, node);
                for id in [CauseId::Removal, CauseId::Signal, CauseId::Exit] {
                    self.causes.end(&id(node));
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
                if !expected || was_running && self.causes.ending(node).is_none() {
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
        let id = CauseId::Fault(fault.id.clone());
        if let Some(cause) = self.causes.active(&id) {
            let step = cause.step;
            let earlier = std::mem::replace(&mut cause.links, fault.links.clone());
            if fault.links.len() < earlier.len() {
                self.on_heal(t_us, can_prevent_election(fault).then_some(step));
            }
            return;
        }

        let step = self.list.add(t_us, describe_fault(fault));
        self.list.steps[step].fault = Some(fault.id.clone());
        self.list.steps[step].is_active = true;
        self.last_fault_step = Some(step);
        self.causes.insert(id, Cause::of_fault(fault, step, t_us));

        let degrades_links = fault.what == FaultKind::Link && super::may_delay_replication(fault);
        self.has_unseen_silence |= degrades_links && self.has_unobserved_links;

        let hits_only_apps = fault.what.is_of_process() && fault.nodes.is_empty();
        if hits_only_apps || fault.what.group() == FaultGroup::Clock {
            self.list.end_reach(step, 0);
        }
    }

    fn on_fault_healed(&mut self, t_us: u64, fault: &FaultDetails) {
        let Some(step) = self.causes.end(&CauseId::Fault(fault.id.clone())) else {
            return;
        };
        let record = &mut self.list.steps[step];
        record.is_active = false;
        if fault.what.ends_processes() && !fault.nodes.is_empty() {
            self.list.end_reach(step, t_us);
            return;
        }

        record.healed_us = Some(t_us).filter(|us| *us > record.at_us);
        self.on_heal(t_us, can_prevent_election(fault).then_some(step));

        if super::may_delay_replication(fault) {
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

        let cause = Cause::on_node(FaultKind::Pause, node, step, t_us);
        self.causes.insert(CauseId::Signal(node), cause);
    }

    fn on_continued(&mut self, t_us: u64, node: NodeId) {
        let step = match self.end_suspension(node) {
            Some(step) => {
                self.list.steps[step].healed_us = Some(t_us);
                step
            }
            None => (self.list).add(t_us, format!("{node} was resumed from outside the lab")),
        };
        self.on_heal(t_us, Some(step));

        let delayed = self.nodes_delayed_by(&[node], &[]);
        self.catch_ups.on_heal(t_us, &delayed, step);
    }

    fn end_suspension(&mut self, node: NodeId) -> Option<usize> {
        let step = self.causes.end(&CauseId::Signal(node))?;
        self.list.steps[step].is_active = false;
        Some(step)
    }

    /// Returns the step of a node's removal, and adds it unless the removal has begun.
    fn begin_removal(&mut self, t_us: u64, node: NodeId) -> usize {
        let id = CauseId::Removal(node);
        if let Some(cause) = self.causes.active(&id) {
            return cause.step;
        }

        let step = self.list.add(t_us, format!("remove {node}"));
        (self.causes).insert(id, Cause::on_node(FaultKind::Stop, node, step, t_us));
        step
    }

    fn on_start(&mut self, t_us: u64, node: NodeId) {
        self.disk_errors.remove(&node);
        if let Some(step) = self.causes.end(&CauseId::Exit(node)) {
            self.list.end_reach(step, t_us);
        }

        let step = match self.causes.ending(node) {
            Some(cause) if cause.kind == FaultKind::Restart => cause.step,
            _ => self.list.add_harmless(t_us, format!("start {node}")),
        };
        let is_needed = self.state.is_voter(node) && !self.state.can_elect_without(node);
        self.on_heal(t_us, is_needed.then_some(step));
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
                self.list.parents.remove(&step);
                self.list.steps[step].what = what;
                for outage in &mut self.list.steps[step].outages {
                    outage.from_us = outage.noticed_us.unwrap_or(outage.from_us);
                }
                step
            }
            None => self.list.add(t_us, what),
        };

        self.list.steps[step].is_crash = is_crash;
        let cause = Cause::on_node(FaultKind::Kill, node, step, t_us);
        self.causes.insert(CauseId::Exit(node), cause);
    }

    /// Adds a step for an application's exit. The lab cannot tell its cause, only its order.
    fn on_app_exit(&mut self, t_us: u64, app: &str, how: ExitReason) {
        let mut what = format!("application {app} exited ({how})");
        if let Some(fault) = self.last_fault_step.map(|step| &self.list.steps[step]) {
            let delay = format_duration(t_us.saturating_sub(fault.at_us));
            what += &format!(", {delay} after {}", fault.what);
        }

        let step = self.list.add_harmless(t_us, what);
        self.list.steps[step].exited_app = Some(app.to_owned());
    }

    /// Records a start or a heal. `recovery_step` is its step if an election can have needed it.
    fn on_heal(&mut self, t_us: u64, recovery_step: Option<usize>) {
        self.healed_us = Some(t_us);
        self.caught_up_us = None;

        if let Some(outage) = self.list.open_outage() {
            outage.healed_us = Some(t_us);
            self.recovery_step = recovery_step.or(self.recovery_step);
        }
    }

    /// Handles a server's report that it has left its role. Returns the step that explains it.
    fn on_role_left(&mut self, node: NodeId, event: &LabEvent) -> usize {
        if let Some(outage) = self.list.open_outage() {
            outage.noticed_us.get_or_insert(event.t_us);
        }
        if let Some(cause) = self.causes.ending(node) {
            return cause.step;
        }

        let step = match self.certain_step(node) {
            Some(step) => step,
            None => self.add_dropout(node, event),
        };
        self.catch_ups.on_dropout(node, step);
        step
    }

    /// Returns the step that has certainly made a server leave its role, if there is one.
    fn certain_step(&mut self, node: NodeId) -> Option<usize> {
        if self.list.open_outage().is_some() {
            return self.recovery_step;
        }

        let obstacle = self.state.obstacle(node);
        let leader = self.state.leader();
        let keeping_away = obstacle.and_then(|obstacle| self.causes.of_obstacle(node, obstacle));
        let hitting = self.causes.hitting(node, leader);
        let hitting = hitting.filter(|cause| cause.kind.is_of_process());

        let step = keeping_away.or(hitting).map(|cause| cause.step);
        step.or(self
            .catch_ups
            .pending_step(node)
            .filter(|_| leader != Some(node)))
    }

    /// Returns the step for a server that has left its role by itself. A fault that has hit the
    /// server takes over the findings of that step.
    fn add_dropout(&mut self, node: NodeId, event: &LabEvent) -> usize {
        let leader = self.state.leader();
        if is_transfer(&event.kind) {
            return match self.causes.on_disk_of(node) {
                Some(cause) => cause.step,
                None => (self.list).add(event.t_us, format!("{node} transferred its leadership")),
            };
        }

        // A poll can show that a server has left its epoch only after the next one has begun.
        let parent = self.causes.hitting(node, leader).map(|cause| cause.step);
        if let Some(step) = self.election_step
            && parent.is_none()
            && self.state.has_left_earlier_epoch(node)
        {
            return step;
        }

        // The servers of one leader leave one after another.
        if let Some(last) = self.last_dropout
            && last.leader == leader
            && !self.state.claims_to_serve(last.node)
            && self.list.parents.get(&last.step).copied() == parent
        {
            return last.step;
        }

        let why = match &event.kind {
            LabEventKind::SteppedDown { why, .. } | LabEventKind::NodeStopping { why, .. } => {
                format!(": {why}")
            }
            _ => String::new(),
        };
        let step = (self.list).add(event.t_us, format!("{node} stopped serving{why}"));
        self.list
            .parents
            .extend(parent.map(|parent| (step, parent)));
        self.last_dropout = Some(Dropout { step, node, leader });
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
        let step = match self.recovery_step.filter(|_| is_recovering) {
            Some(step) => step,
            None => {
                let previous = self.elections.leader_before(epoch);
                self.step_of_leader(at_us, previous, "an election whose start was not observed")
            }
        };
        self.election_step = Some(step);
        self.list.steps[step].elections.push(election);
    }

    /// Returns the step that has hit a leader, or else adds one with this description.
    fn step_of_leader(&mut self, at_us: u64, leader: Option<NodeId>, what: &str) -> usize {
        match leader.and_then(|leader| self.causes.hitting(leader, None)) {
            Some(cause) => cause.step,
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
        self.prefer_fault_of_leader();

        let last_step = self.list.last_open();
        let step_of = |node, obstacle| {
            let cause = self.causes.of_obstacle(node, obstacle);
            cause.map(|cause| cause.step)
        };
        let steps = &mut self.list.steps;
        (self.catch_ups).update(event, &self.state, has_quorum, step_of, last_step, steps);

        if has_quorum && !self.catch_ups.has_pending() {
            self.settle(event.t_us);
        } else {
            self.caught_up_us = (self.caught_up_us).filter(|_| self.healed_us < Some(event.t_us));
        }
    }

    /// Handles a state in which there is a quorum, and all reachable servers have caught up.
    fn settle(&mut self, t_us: u64) {
        let outage_end_us = self.list.last_outage().and_then(|outage| outage.to_us);
        let settled_us = (self.catch_ups.last_end_us)
            .max(outage_end_us)
            .max(self.healed_us);
        self.caught_up_us = self.caught_up_us.or(self.healed_us.and(settled_us));

        self.causes.forget_ended();
        self.list
            .settle(t_us, |step| self.causes.of_step(step).is_some());
        if self.causes.is_empty() && !self.catch_ups.has_absent_nodes() {
            self.list.end_incident(settled_us);
            self.last_dropout = None;
        }
    }

    /// Begins or ends an outage. Returns true if there is none now.
    fn update_outage(&mut self, event: &LabEvent, leaving_step: Option<usize>) -> bool {
        let is_connected = self.state.has_quorum();
        if is_connected {
            // The followers that leave one by one do not move the last contact into the past.
            let known_us = self.lost_contact.map_or(0, |(since_us, _)| since_us);
            let found = self.find_lost_contact();
            self.lost_contact = found.map(|(since_us, step)| (since_us.max(known_us), step));
        }

        let is_open = self.list.open_outage().is_some();
        let last_end_us = self.list.last_outage().and_then(|outage| outage.to_us);

        // Heartbeats that are in flight are no loss of contact, unless a server gives up on them.
        let lost_contact = (self.lost_contact).filter(|_| !self.state.has_delayed_follower());

        // After a heal, the servers may turn out never to have been in contact again.
        let continues = lost_contact.is_some_and(|(since_us, _)| Some(since_us) < last_end_us);
        let is_silent = lost_contact.is_some_and(|(_, step)| step.is_some() || is_open);
        let has_quorum = is_connected && !is_silent && !continues;

        match self.list.open_outage() {
            Some(outage) if has_quorum => {
                outage.to_us = Some(event.t_us.max(outage.from_us));
                self.catch_ups.on_quorum(self.recovery_step);
            }
            None if continues => {
                self.list.reopen_last_outage();
                self.caught_up_us = None;
            }
            None if !has_quorum => self.begin_outage(event, leaving_step),
            _ => {}
        }
        has_quorum
    }

    /// Moves the open outage to the leader's fault, if that is simultaneous with the fault that has
    /// begun the outage. A command such as `stop all` signals its servers one after another.
    fn prefer_fault_of_leader(&mut self) {
        let first = self.list.step_of_open_outage();
        let first = first.and_then(|step| self.causes.of_step(step));
        let of_leader = (self.state.leader()).and_then(|leader| self.causes.hitting(leader, None));

        if let Some((first, of_leader)) = first.zip(of_leader)
            && first.step != of_leader.step
            && first.kind == of_leader.kind
            && first.kind.is_of_process()
            && are_simultaneous(first.from_us, of_leader.from_us)
        {
            self.recovery_step = Some(of_leader.step);
            self.list.move_last_outage(of_leader.step);
        }
    }

    /// Returns since when the leader has been without contact to its quorum, and the likely step.
    fn find_lost_contact(&self) -> Option<(u64, Option<usize>)> {
        let since_us = self.state.contact_lost_us()?;
        let Some(silencing) = self.causes.of_silence(&self.state) else {
            return Some((since_us, None));
        };

        // The leader may have needed the silent followers only since a later fault.
        let absent = self.causes.of_absent_voters(&self.state);
        let later = absent.filter(|cause| cause.from_us > silencing.from_us);
        let cause = later.unwrap_or(silencing);

        // The last heartbeat can precede the fault.
        Some((since_us.max(cause.from_us), Some(cause.step)))
    }

    fn begin_outage(&mut self, event: &LabEvent, leaving_step: Option<usize>) {
        let t_us = event.t_us;
        let (contact_us, silent_step) = self.lost_contact.unzip();
        let contact_us = contact_us.or_else(|| self.find_reported_contact(event, leaving_step?));
        let step = match silent_step.flatten().or(leaving_step) {
            Some(step) => step,
            None => self.step_of_absence(event),
        };

        let earliest_us = self.list.last_outage().and_then(|outage| outage.to_us);
        let from_us = contact_us.map_or(t_us, |us| us.max(earliest_us.unwrap_or(0)).min(t_us));
        self.list.add_outage(
            step,
            Outage {
                from_us,
                noticed_us: leaving_step.map(|_| t_us),
                healed_us: self.healed_us.filter(|us| *us > from_us),
                to_us: None,
                warning: None,
            },
        );
        self.recovery_step = Some(step);
    }

    /// Returns the last contact according to the server that has left its role in `step`, if a
    /// link fault has hit that server and the lab cannot see the packets.
    fn find_reported_contact(&mut self, event: &LabEvent, step: usize) -> Option<u64> {
        let fault_step = *self.list.parents.get(&step)?;
        let cause = self.causes.of_step(fault_step)?;
        if cause.kind != FaultKind::Link || self.sees_packets {
            return None;
        }

        let Some(silent_us) = reported_silence_us(&event.kind) else {
            self.has_unseen_silence = true;
            return Some(cause.from_us);
        };
        Some(event.t_us.saturating_sub(silent_us).max(cause.from_us))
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
        match self.causes.of_absent_voters(&self.state) {
            Some(cause) if is_obstacle => cause.step,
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
            self.list.add_write_pause(pause);
        }
    }

    /// Sets the write pause that has not ended, as far as it has been observed.
    pub(crate) fn set_open_write_pause(&mut self, pause: Option<Range<u64>>) {
        self.list.open_pause_us = pause;
    }

    /// Returns the account of a period. What had ended before the period is left out.
    pub fn account(&self, period: Range<u64>) -> Account {
        let explain = |election: &mut Election| self.elections.explain(election, &self.recorder);
        let (incidents, quiet_pause_us) = self.list.incidents_since(period.start, |index, step| {
            step.catch_ups.extend(self.catch_ups.pending_of_step(index));
            step.elections.iter_mut().for_each(explain);
        });

        let elections = self.list.steps.iter().flat_map(|step| &step.elections);
        let earlier = elections.filter(|election| election.at_us < period.start);
        let first_leader = earlier.max_by_key(|election| election.at_us);
        let mut first_leader = first_leader.or(self.first_leader.as_ref()).cloned();
        first_leader.iter_mut().for_each(explain);

        let mut account = Account {
            settings: self.settings.clone(),
            first_leader,
            incidents,
            healed_us: self.healed_us.filter(|us| *us >= period.start),
            caught_up_us: self.caught_up_us,
            end_us: period.end,
            ..Account::default()
        };

        let pauses = account.steps().flat_map(|step| &step.write_pause_us);
        let longest = pauses
            .chain(&quiet_pause_us)
            .max_by_key(|pause| length_us(pause));
        let longest = longest.cloned();
        account.is_write_pending = self.list.is_open(longest.as_ref());
        account.longest_write_pause_us = longest;

        let last = account.elections().pop();
        let record = last.and_then(|last| self.recorder.record_near(last.at_us, last.epoch));
        account.last_election = record.cloned();
        account.notes = self.notes(!account.incidents.is_empty());
        account
    }

    /// Returns the sentences that say what was not observed.
    fn notes(&self, has_incidents: bool) -> Vec<String> {
        let has_unseen_waits = !self.has_workload && self.hidden_writes_note.is_none();
        let notes = [
            (self.has_unseen_silence, UNSEEN_SILENCE_NOTE),
            (self.settings.is_none(), UNRECORDED_LINKS_NOTE),
            (has_unseen_waits, UNSEEN_WAITS_NOTE),
        ];

        let relevant = (notes.into_iter()).filter(|(applies, _)| *applies && has_incidents);
        let relevant = relevant.map(|(_, note)| note.to_owned());
        relevant.chain(self.hidden_writes_note.clone()).collect()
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

/// Returns true if a fault can keep the servers from electing a leader until it is healed.
fn can_prevent_election(fault: &FaultDetails) -> bool {
    let is_blocking = fault.what != FaultKind::Link
        && matches!(
            fault.what.group(),
            FaultGroup::Network | FaultGroup::Process
        );
    is_blocking && super::may_delay_replication(fault)
}

/// Returns for how long a follower of zkd has received nothing, if it stepped down for that reason.
fn reported_silence_us(kind: &LabEventKind) -> Option<u64> {
    let LabEventKind::SteppedDown { why, .. } = kind else {
        return None;
    };
    let (_, rest) = why.split_once("silent for ")?;
    let (number, _) = rest.split_once(" ms")?;
    number.parse::<u64>().ok()?.checked_mul(1000)
}
