//! Builds the account from a lab's events, without I/O.
//!
//! Invariant: the work for an event does not grow with the number of earlier events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::catch_ups::CatchUpTracker;
use super::state::{EnsembleState, parse_link};
use super::{Account, Election, Incident, IncidentStep, Outage, length_us};
use crate::account::election_recorder::ElectionRecorder;
use crate::event::election::ElectionRecord;
use crate::event::{FaultDetails, FaultKind, LabEvent, LabEventKind};
use crate::id::NodeId;
use crate::node::process::ExitReason;

const UNRECORDED_LINKS_NOTE: &str =
    "the state of the links was not recorded, so times around a partition may be inexact";

/// State machine that turns events, in the order of their times, into an [`Account`].
#[derive(Debug, Default)]
pub struct AccountBuilder {
    recorder: ElectionRecorder,
    state: EnsembleState,
    catch_ups: CatchUpTracker,
    settings: Option<Vec<String>>,
    /// Whether a quorum has ever formed. The account starts then.
    has_started: bool,
    first_leader: Option<Election>,
    /// The steps of all incidents. Other fields refer to them by their indexes.
    steps: Vec<IncidentStep>,
    /// For each incident, its first step and its end.
    incidents: Vec<(usize, Option<u64>)>,
    /// The step of the last fault, heal or start, while an incident is open.
    current_step: Option<usize>,
    /// The active faults by id, each with its step.
    faults: BTreeMap<String, (FaultDetails, usize)>,
    /// The step and the position of each outage, in time order.
    outages: Vec<(usize, usize)>,
    /// The step of the last outage, or of the last start or heal during it, until its election.
    recovery_step: Option<usize>,
    /// The servers whose current process has received an injected disk error.
    disk_errors: BTreeSet<NodeId>,
    /// The leader of each epoch.
    leaders: BTreeMap<i64, NodeId>,
    healed_us: Option<u64>,
    caught_up_us: Option<u64>,
    /// The longest write pause outside of all incidents.
    quiet_pause_us: Option<Range<u64>>,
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
    pub fn election_records(&self) -> &[ElectionRecord] {
        self.recorder.records()
    }

    /// Returns true if a server has been started or healed, and has not caught up yet.
    pub(crate) fn is_catching_up(&self, node: NodeId) -> bool {
        self.catch_ups.is_pending(node)
    }

    /// Processes one event.
    pub fn observe(&mut self, event: &LabEvent) {
        let t_us = event.t_us;
        (self.recorder).observe(t_us, event.node, event.src, &event.kind);

        let was_running = event.node.is_some_and(|node| self.state.is_running(node));
        let was_serving = (event.node).is_some_and(|node| self.state.claims_to_serve(node));
        let has_changed = self.state.observe(event);
        if let Some((epoch, leader)) = self.state.epoch().zip(self.state.leader()) {
            self.leaders.insert(epoch, leader);
        }

        let records = self.recorder.records();
        let has_progressed = (self.catch_ups).observe(event, records, &mut self.steps);
        match &event.kind {
            LabEventKind::LabStarted { settings, .. } => self.settings = Some(settings.clone()),
            LabEventKind::EpochBumped { to, .. } => self.on_new_epoch(t_us, *to),
            LabEventKind::WritePause { took_us } => {
                self.add_write_pause(t_us.saturating_sub(*took_us)..t_us);
            }
            _ if self.has_started => self.on_action(event, was_running, was_serving),
            _ => {}
        }

        if has_changed || has_progressed {
            self.update(event);
        }
    }

    /// Adds the step that an event stands for, if any, and records heals.
    fn on_action(&mut self, event: &LabEvent, was_running: bool, was_serving: bool) {
        let t_us = event.t_us;
        match (&event.kind, event.node) {
            (LabEventKind::FaultOn(fault), _) => self.on_fault_injected(t_us, fault),
            (LabEventKind::FaultOff(fault), _) => self.on_fault_healed(t_us, fault),
            (LabEventKind::FaultFlipped { id, on }, _) => {
                self.current_step = self.faults.get(id).map(|(_, step)| *step);
                if !on {
                    self.on_heal(t_us);
                }
            }
            (LabEventKind::NodeAdded { .. }, Some(node)) => {
                self.add_step(t_us, format!("add {node}"));
            }
            (LabEventKind::NodeRemoved { .. }, Some(node)) => {
                self.add_step(t_us, format!("remove {node}"));
            }
            (_, Some(node)) if self.state.is_removed(node) => {}
            (LabEventKind::DiskError { .. }, Some(node)) => _ = self.disk_errors.insert(node),
            (LabEventKind::NodeSpawned { .. }, Some(node)) => {
                self.disk_errors.remove(&node);
                self.on_start(t_us, node);
            }
            (
                &LabEventKind::NodeExited {
                    code,
                    signal,
                    expected,
                },
                Some(node),
            ) if !expected || was_running && self.step_ending(node).is_none() => {
                let how = ExitReason { code, signal };
                let is_crash = !(expected || how.is_orderly() && self.disk_errors.contains(&node));
                let manner = if is_crash { " unexpectedly" } else { "" };
                let step = self.add_step(t_us, format!("{node} exited{manner} ({how})"));
                self.steps[step].is_crash = is_crash;
            }
            (_, Some(node)) if was_serving && !self.state.claims_to_serve(node) => {
                self.on_role_left(node, event);
            }
            _ => {}
        }
    }

    fn on_fault_injected(&mut self, t_us: u64, fault: &FaultDetails) {
        // A fault's event is repeated whenever the fault changes.
        let step = match self.faults.get(&fault.id) {
            Some((_, step)) => *step,
            None => self.add_step(t_us, fault.fault.clone()),
        };
        self.steps[step].is_active = true;
        self.current_step = Some(step);

        let earlier = self.faults.insert(fault.id.clone(), (fault.clone(), step));
        if earlier.is_some_and(|(earlier, _)| fault.links.len() < earlier.links.len()) {
            self.on_heal(t_us);
        }
    }

    fn on_fault_healed(&mut self, t_us: u64, fault: &FaultDetails) {
        let Some((_, step)) = self.faults.remove(&fault.id) else {
            return;
        };
        self.steps[step].is_active = false;
        if fault.what.ends_processes() && !fault.nodes.is_empty() {
            return;
        }

        self.steps[step].healed_us = Some(t_us).filter(|us| *us > self.steps[step].at_us);
        self.current_step = Some(step);
        self.on_heal(t_us);

        if super::may_delay_replication(fault) {
            let delayed = self.nodes_delayed_by(fault);
            self.catch_ups.on_heal(t_us, &delayed, step);
        }
    }

    /// Returns the servers whose own state or whose link to the leader a fault has affected.
    fn nodes_delayed_by(&self, fault: &FaultDetails) -> Vec<NodeId> {
        let leader = self.state.leader();
        if leader.is_some_and(|leader| fault.nodes.contains(&leader)) {
            return self.state.nodes();
        }

        let mut nodes = fault.nodes.clone();
        for (from, to) in fault.links.iter().filter_map(|name| parse_link(name)) {
            if leader == Some(from) || leader == Some(to) {
                nodes.extend([from, to]);
            }
        }
        nodes
    }

    fn on_start(&mut self, t_us: u64, node: NodeId) {
        let step = match self.step_ending(node) {
            Some((FaultKind::Restart, step)) => step,
            _ => self.add_step(t_us, format!("start {node}")),
        };
        self.current_step = Some(step);
        self.on_heal(t_us);
        self.catch_ups.on_start(node, step);
    }

    /// Returns the kind and the step of an active fault that ends the node's process.
    fn step_ending(&self, node: NodeId) -> Option<(FaultKind, usize)> {
        let mut faults = self.faults.values();
        let (fault, step) =
            faults.find(|(fault, _)| fault.what.ends_processes() && fault.nodes.contains(&node))?;
        Some((fault.what, *step))
    }

    fn on_heal(&mut self, t_us: u64) {
        self.healed_us = Some(t_us);
        self.caught_up_us = None;

        if let Some(outage) = self.open_outage() {
            outage.healed_us = Some(t_us);
            self.recovery_step = self.current_step.or(self.recovery_step);
        }
    }

    fn on_role_left(&mut self, node: NodeId, event: &LabEvent) {
        if let Some(outage) = self.open_outage() {
            outage.noticed_us.get_or_insert(event.t_us);
        }
        if let Some((_, step)) = self.step_ending(node) {
            self.current_step = Some(step);
            return;
        }

        // An active fault may explain it. Otherwise it is an unexpected event.
        if self.current_step.is_none() {
            let why = match &event.kind {
                LabEventKind::SteppedDown { why, .. } | LabEventKind::NodeStopping { why, .. } => {
                    format!(": {why}")
                }
                _ => String::new(),
            };
            self.add_step(event.t_us, format!("{node} stopped serving{why}"));
        }
        self.catch_ups.on_dropout(node);
    }

    fn on_new_epoch(&mut self, at_us: u64, epoch: i64) {
        let election = Election {
            at_us,
            epoch,
            leader: None,
            decided_by: None,
        };
        if self.first_leader.is_none() && self.steps.is_empty() {
            self.first_leader = Some(election);
            return;
        }

        let step = match self.recovery_step.or(self.current_step) {
            Some(step) => step,
            None => self.add_step(at_us, "an election whose start was not observed".to_owned()),
        };
        self.steps[step].elections.push(election);
    }

    /// Records what follows from the new state: outages, catch-ups and the end of the incident.
    fn update(&mut self, event: &LabEvent) {
        let t_us = event.t_us;
        let has_quorum = self.state.has_quorum();
        if !self.has_started {
            self.has_started = has_quorum;
            return;
        }

        match self.open_outage() {
            Some(outage) if has_quorum => {
                outage.to_us = Some(t_us.max(outage.from_us));
                self.catch_ups.on_quorum(self.recovery_step);
            }
            None if !has_quorum => self.begin_outage(event),
            _ => {}
        }

        let step = self.current_step;
        (self.catch_ups).update(event, &self.state, step, &mut self.steps);
        if !has_quorum || self.catch_ups.has_pending() {
            self.caught_up_us = self.caught_up_us.filter(|_| self.healed_us < Some(t_us));
            return;
        }

        let outage_end_us = self.last_outage().and_then(|outage| outage.to_us);
        let settled_us = (self.catch_ups.last_end_us)
            .max(outage_end_us)
            .max(self.healed_us);
        self.caught_up_us = self.caught_up_us.or(self.healed_us.and(settled_us));

        let is_complete = self.faults.is_empty() && !self.catch_ups.has_absent_nodes();
        if let Some(step) = self.current_step.take_if(|_| is_complete)
            && let Some((_, end_us)) = self.incidents.last_mut()
        {
            *end_us = settled_us.max(Some(self.steps[step].at_us));
            self.recovery_step = None;
        }
    }

    fn begin_outage(&mut self, event: &LabEvent) {
        let t_us = event.t_us;
        let step = match self.current_step {
            Some(step) => step,
            None => self.add_step(t_us, "the leader lost its quorum".to_owned()),
        };
        let is_own_report = !matches!(
            event.kind,
            LabEventKind::FaultOn(_)
                | LabEventKind::LinksCut { .. }
                | LabEventKind::WireMessage(_)
                | LabEventKind::NodeExited { .. }
        );

        let outages = &mut self.steps[step].outages;
        self.outages.push((step, outages.len()));
        outages.push(Outage {
            from_us: t_us,
            noticed_us: is_own_report.then_some(t_us),
            healed_us: None,
            to_us: None,
        });
        self.recovery_step = Some(step);
    }

    fn last_outage(&self) -> Option<&Outage> {
        let (step, index) = self.outages.last()?;
        Some(&self.steps[*step].outages[*index])
    }

    fn open_outage(&mut self) -> Option<&mut Outage> {
        let (step, index) = self.outages.last()?;
        Some(&mut self.steps[*step].outages[*index]).filter(|outage| outage.to_us.is_none())
    }

    /// Adds a step, which opens an incident if none is open. Returns the step's index.
    fn add_step(&mut self, at_us: u64, what: String) -> usize {
        let index = self.steps.len();
        if self.incidents.last().is_none_or(|(_, end)| end.is_some()) {
            self.incidents.push((index, None));
        }
        if self.open_outage().is_none() {
            self.recovery_step = None;
        }

        self.steps.push(IncidentStep {
            at_us,
            what,
            ..IncidentStep::default()
        });
        self.current_step = Some(index);
        index
    }

    /// Adds a write pause to the outage or the step during which it occurred. Pauses may be added
    /// at any time after their steps.
    pub fn add_write_pause(&mut self, pause: Range<u64>) {
        let outage_at = |(step, index): &(usize, usize)| &self.steps[*step].outages[*index];
        let begun = (self.outages).partition_point(|place| outage_at(place).from_us < pause.end);
        let overlapping = self.outages[..begun].iter().rev();
        let overlapping =
            overlapping.take_while(|place| outage_at(place).during(u64::MAX).end > pause.start);
        let (step, outage_end_us) = match overlapping.last() {
            Some(place) => (Some(place.0), outage_at(place).to_us),
            None => (self.step_during(&pause), None),
        };
        let known = match step {
            Some(step) => &mut self.steps[step].write_pause_us,
            None => &mut self.quiet_pause_us,
        };

        // Several commands can report the same pause. The first acknowledgement has ended it.
        let spans_end = |pause: &Range<u64>| outage_end_us.is_some_and(|us| pause.contains(&us));
        let is_better = known.as_ref().is_none_or(|known| {
            if spans_end(known) && spans_end(&pause) && pause.end != known.end {
                return pause.end < known.end;
            }
            length_us(&pause) > length_us(known)
        });
        if is_better {
            *known = Some(pause);
        }
    }

    /// Returns the last step before the end of `period`, unless its incident had ended before.
    fn step_during(&self, period: &Range<u64>) -> Option<usize> {
        let begun = self.steps.partition_point(|step| step.at_us < period.end);
        let step = begun.checked_sub(1)?;
        let incidents = self.incidents.partition_point(|(first, _)| *first <= step);
        let (_, end_us) = self.incidents[incidents - 1];
        end_us.is_none_or(|us| us > period.start).then_some(step)
    }

    /// Returns the account of a period. What had ended before the period is left out.
    pub fn account(&self, period: Range<u64>) -> Account {
        let mut account = Account {
            settings: self.settings.clone(),
            first_leader: self.first_leader.clone(),
            incidents: Vec::new(),
            healed_us: self.healed_us.filter(|us| *us >= period.start),
            caught_up_us: self.caught_up_us,
            longest_write_pause_us: None,
            last_election: None,
            notes: Vec::new(),
            end_us: period.end,
        };
        let elections = self.steps.iter().flat_map(|step| &step.elections);
        let earlier = elections.filter(|election| election.at_us < period.start);
        if let Some(last) = earlier.max_by_key(|election| election.epoch) {
            account.first_leader = Some(last.clone());
        }
        if let Some(election) = &mut account.first_leader {
            self.explain(election);
        }

        let ends = self.incidents.iter().skip(1).map(|(first, _)| *first);
        for (&(first, to_us), end) in self.incidents.iter().zip(ends.chain([self.steps.len()])) {
            if to_us.is_some_and(|us| us < period.start) {
                continue;
            }
            let steps = (first..end).filter_map(|index| self.step_since(index, period.start));
            account.incidents.push(Incident {
                from_us: self.steps[first].at_us,
                to_us,
                steps: steps.collect(),
            });
        }
        account
            .incidents
            .retain(|incident| !incident.steps.is_empty());

        let quiet = self.quiet_pause_us.iter();
        let quiet = quiet.filter(|pause| pause.end >= period.start);
        let pauses = account.steps().flat_map(|step| &step.write_pause_us);
        let longest = pauses.chain(quiet).max_by_key(|pause| length_us(pause));
        account.longest_write_pause_us = longest.cloned();

        let last = account.elections().pop();
        account.last_election = last.and_then(|last| self.record_of(last.epoch)).cloned();
        if self.settings.is_none() && !account.incidents.is_empty() {
            account.notes.push(UNRECORDED_LINKS_NOTE.to_owned());
        }
        account
    }

    /// Returns a step without the parts that ended before `from_us`, unless nothing is left.
    fn step_since(&self, index: usize, from_us: u64) -> Option<IncidentStep> {
        let is_recent = |end_us: Option<u64>| end_us.is_none_or(|us| us >= from_us);
        let mut step = self.steps[index].clone();
        step.catch_ups.extend(self.catch_ups.pending_of_step(index));

        step.outages.retain(|outage| is_recent(outage.to_us));
        step.elections.retain(|election| election.at_us >= from_us);
        step.catch_ups.retain(|catch_up| is_recent(catch_up.to_us));

        // A pause that also occurs without any incident says nothing about this step.
        let usual_us = self
            .quiet_pause_us
            .as_ref()
            .filter(|pause| pause.end >= from_us);
        let usual_us = usual_us.filter(|_| step.outages.is_empty()).map(length_us);
        (step.write_pause_us)
            .take_if(|pause| pause.end < from_us || Some(length_us(pause)) <= usual_us);

        for election in &mut step.elections {
            self.explain(election);
        }

        let has_findings =
            !(step.outages.is_empty() && step.elections.is_empty() && step.catch_ups.is_empty());
        (has_findings || step.healed_us.unwrap_or(step.at_us) >= from_us).then_some(step)
    }

    fn record_of(&self, epoch: i64) -> Option<&ElectionRecord> {
        let records = self.recorder.records();
        let index = records.binary_search_by_key(&epoch, |record| record.epoch);
        Some(&records[index.ok()?])
    }

    /// Fills in the leader of an election, and why it won.
    fn explain(&self, election: &mut Election) {
        let record = self.record_of(election.epoch);
        let served = self.leaders.get(&election.epoch).copied();
        election.leader = record.map(|record| record.leader).or(served);
        election.decided_by = record.and_then(|record| record.decided_by);
    }
}
