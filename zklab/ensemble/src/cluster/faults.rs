//! Registry of a lab's active faults, and the events that record their changes.
//!
//! To inject a fault, create it with [`Ensemble::new_fault`], apply it, and then call
//! [`Ensemble::register_active_fault`]. After healing it, call [`Ensemble::mark_fault_healed`]. One
//! counter numbers the faults of all kinds. Applying and healing are implemented in the `fault`
//! module.

use std::collections::BTreeMap;

use zkd_proto::prng::Prng;
use zklab_base::clock::now_us;
use zklab_base::event::fault_outcome::{DiskEffect, FaultOutcome};
use zklab_base::event::{EventSource, FaultDetails, FaultKind, LabEventKind};
use zklab_base::id::NodeId;

use super::Ensemble;
use super::action_scope::ActionScope;
use super::status::FaultStatus;
use super::target::Target;
use crate::clock_skew::Skew;
use crate::disk::DiskFaultConfig;

/// Description of a fault, whether planned, active or healed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The fault's id, unique within its lab, such as `f1`.
    pub id: String,
    /// The kind of fault.
    pub what: FaultKind,
    /// Human-readable description, such as `isolate leader (n5)`.
    pub fault: String,
    /// Short description for a table column, such as `isolated`.
    pub brief: String,
    /// The affected nodes.
    pub nodes: Vec<NodeId>,
    /// The affected directed links, such as `n1>n2`.
    pub links: Vec<String>,
    /// When the fault became active, in microseconds on the system clock; 0 before that.
    pub at_us: u64,
    /// What the fault has done, for the kinds that leave it open.
    pub outcome: Option<FaultOutcome>,
}

impl Fault {
    /// Sets the affected nodes.
    #[must_use]
    pub(crate) fn on_nodes(mut self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.nodes = nodes.into_iter().collect();
        self
    }

    /// Sets the node whose disk is affected, and the effect.
    pub(crate) fn on_disk(mut self, node: NodeId, effect: DiskEffect) -> Self {
        self.outcome = Some(FaultOutcome::Disk(effect));
        self.on_nodes([node])
    }

    /// Sets the affected links.
    #[must_use]
    pub fn on_links(mut self, links: Vec<String>) -> Self {
        self.links = links;
        self
    }

    /// Sets the short description.
    #[must_use]
    pub fn brief(mut self, brief: impl Into<String>) -> Self {
        self.brief = brief.into();
        self
    }

    /// Formats the fault for a table column: `isolated (fault f1)`, `killed 41 s ago (fault k3)`.
    #[must_use]
    pub(crate) fn table_label(&self) -> String {
        let brief = &self.brief;
        if self.what.ends_processes() {
            let seconds = now_us().saturating_sub(self.at_us) / 1_000_000;
            format!("{brief} {seconds} s ago (fault {})", self.id)
        } else {
            format!("{brief} (fault {})", self.id)
        }
    }
}

impl From<&Fault> for FaultStatus {
    fn from(fault: &Fault) -> Self {
        Self {
            id: fault.id.clone(),
            what: fault.what,
            fault: fault.fault.clone(),
            nodes: fault.nodes.clone(),
            links: fault.links.clone(),
            since_ms: now_us().saturating_sub(fault.at_us) / 1000,
        }
    }
}

/// Effect of a fault on the process, disk or clock of one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FaultEffect {
    pub(crate) target: Target,
    /// Whether a timer will heal the fault. Such a fault neither replaces another nor is replaced.
    pub(crate) heals_on_timer: bool,
    /// The settings of a disk fault.
    pub(crate) disk: Option<DiskFaultConfig>,
    /// The skew of a clock fault.
    pub(crate) skew: Option<Skew>,
}

impl FaultEffect {
    /// Creates an effect without disk or clock settings.
    pub(crate) fn new(target: Target, is_timed: bool) -> Self {
        Self {
            target,
            heals_on_timer: is_timed,
            disk: None,
            skew: None,
        }
    }
}

/// Guard that delays every start of some targets, while a command terminates them and changes their
/// files.
#[derive(Debug)]
pub(crate) struct TerminationGuard<'a> {
    lab: &'a Ensemble,
    targets: Vec<Target>,
}

impl Drop for TerminationGuard<'_> {
    fn drop(&mut self) {
        self.lab.terminating_targets.send_modify(|busy| {
            for target in &self.targets {
                if let Some(index) = busy.iter().position(|other| other == target) {
                    busy.swap_remove(index);
                }
            }
        });
    }
}

/// The active faults of a lab, and the counter for fault ids.
#[derive(Debug, Default)]
pub(super) struct FaultRegistry {
    fault_id_counter: u32,
    active: Vec<Fault>,
    /// The effects of the active faults that have a single target, by fault id.
    effects: BTreeMap<String, FaultEffect>,
    /// For each active `drop` or `hold` fault, the ends of the connections that it blocks, and since
    /// when.
    blocked_connections: Vec<(String, [NodeId; 2], u64)>,
    /// The lab's seed.
    seed: u64,
    /// Number of seeds drawn for each node.
    seeds_drawn_per_node: BTreeMap<NodeId, u64>,
}

impl FaultRegistry {
    fn effect_of(&self, fault: &Fault) -> Option<FaultEffect> {
        let recorded = self.effects.get(&fault.id).copied();
        recorded.or(match fault.nodes[..] {
            [id] => Some(FaultEffect::new(Target::Node(id), false)),
            _ => None,
        })
    }
}

impl Ensemble {
    /// Creates a fault with a new id. The fault is not active yet.
    #[must_use]
    pub fn new_fault(&self, kind: FaultKind, fault: impl Into<String>) -> Fault {
        let mut registry = self.registry();
        registry.fault_id_counter += 1;
        let fault = fault.into();
        Fault {
            id: format!("{}{}", kind.id_prefix_letter(), registry.fault_id_counter),
            what: kind,
            brief: fault.clone(),
            fault,
            nodes: Vec::new(),
            links: Vec::new(),
            at_us: 0,
            outcome: matches!(kind, FaultKind::Drop | FaultKind::Hold)
                .then_some(FaultOutcome::Matched(false)),
        }
    }

    /// Registers the fault as active on all its nodes and links since `at_us` (system clock).
    pub(crate) fn register_active_fault(&self, at_us: u64, mut fault: Fault) {
        fault.at_us = at_us;
        self.emit_injection(at_us, &fault);
        self.registry().active.push(fault);
    }

    /// Registers a fault on one target as active, like [`Self::register_active_fault`], and returns
    /// its id.
    pub(crate) fn register_fault_on_target(
        &self,
        at_us: u64,
        fault: Fault,
        effect: FaultEffect,
    ) -> String {
        let id = fault.id.clone();
        self.registry().effects.insert(id.clone(), effect);
        self.register_active_fault(at_us, fault.on_nodes(effect.target.node()));
        id
    }

    /// Returns the effect of a fault, if the fault is active and has a single target.
    pub(crate) fn effect_of(&self, id: &str) -> Option<FaultEffect> {
        let registry = self.registry();
        let fault = registry.active.iter().find(|fault| fault.id == id)?;
        registry.effect_of(fault)
    }

    /// Returns the ids and effects of the target's active faults of the selected kinds, oldest
    /// first.
    pub(crate) fn effects_on(
        &self,
        target: Target,
        is_selected: impl Fn(FaultKind) -> bool,
    ) -> Vec<(String, FaultEffect)> {
        let registry = self.registry();
        let selected = registry
            .active
            .iter()
            .filter(|fault| is_selected(fault.what));
        selected
            .filter_map(|fault| Some((fault.id.clone(), registry.effect_of(fault)?)))
            .filter(|(_, effect)| effect.target == target)
            .collect()
    }

    /// Marks the targets as being terminated until the guard is dropped.
    pub(crate) fn mark_terminating(&self, targets: &[Target]) -> TerminationGuard<'_> {
        self.terminating_targets
            .send_modify(|busy| busy.extend(targets));
        TerminationGuard {
            lab: self,
            targets: targets.to_vec(),
        }
    }

    /// Returns true if a command is terminating the target.
    pub(crate) fn is_terminating(&self, target: Target) -> bool {
        self.terminating_targets.borrow().contains(&target)
    }

    /// Waits until no command is terminating any of the targets.
    pub(crate) async fn wait_until_not_terminating(&self, targets: &[Target]) {
        let is_idle = |busy: &Vec<Target>| !busy.iter().any(|target| targets.contains(target));
        // Cannot fail: the sender is part of this ensemble.
        let _ = self.terminating_targets.subscribe().wait_for(is_idle).await;
    }

    /// Sets the seed from which the faults' random choices derive.
    pub(crate) fn set_fault_seed(&self, seed: u64) {
        self.registry().seed = seed;
    }

    /// Returns the seed from which the faults' random choices derive.
    pub(crate) fn fault_seed(&self) -> u64 {
        self.registry().seed
    }

    /// Returns the seed for a node's next random fault. It depends only on `seed`, the node and the
    /// number of earlier calls for that node.
    pub(crate) fn next_fault_seed_for_node(&self, seed: u64, node: NodeId) -> u64 {
        let mut registry = self.registry();
        let count = registry.seeds_drawn_per_node.entry(node).or_default();
        *count += 1;
        seed ^ Prng::new((u64::from(node.0) << 32) + *count).next_u64()
    }

    /// Records an instantaneous fault, as a start event and an end event with the same time.
    pub(crate) fn record_instant_fault(&self, at_us: u64, fault: &Fault) {
        self.emit_injection(at_us, fault);
        self.emit_fault_event(at_us, fault, false);
    }

    /// Registers the fault as healed at `at_us` and returns it, or `None` if it was not active.
    pub(crate) fn mark_fault_healed(&self, at_us: u64, id: &str) -> Option<Fault> {
        self.mark_fault_healed_with_note(at_us, id, "")
    }

    /// Like [`Self::mark_fault_healed`], but appends `note` to the description in the event.
    pub(crate) fn mark_fault_healed_with_note(
        &self,
        at_us: u64,
        id: &str,
        note: &str,
    ) -> Option<Fault> {
        let mut fault = {
            let mut registry = self.registry();
            let index = registry.active.iter().position(|fault| fault.id == id)?;
            registry.effects.remove(id);
            registry
                .blocked_connections
                .retain(|(fault, ..)| fault != id);
            registry.active.remove(index)
        };
        fault.fault.push_str(note);
        if let Some(scope) = ActionScope::current() {
            scope.changes().healed_ids.push(fault.id.clone());
        }
        self.emit_fault_event(at_us, &fault, false);
        Some(fault)
    }

    /// Replaces the links of an active fault, and emits its `FaultOn` event again.
    pub(crate) fn set_fault_links(&self, at_us: u64, id: &str, links: Vec<String>) {
        let fault = {
            let mut registry = self.registry();
            let Some(fault) = registry.active.iter_mut().find(|fault| fault.id == id) else {
                return;
            };
            fault.links = links;
            fault.clone()
        };
        self.emit_fault_event(at_us, &fault, true);
    }

    /// Records for the fault's later events that it has intercepted a message.
    pub(crate) fn mark_fault_matched(&self, id: &str) {
        let mut registry = self.registry();
        if let Some(fault) = registry.active.iter_mut().find(|fault| fault.id == id) {
            fault.outcome = Some(FaultOutcome::Matched(true));
        }
    }

    /// Changes the description of an active fault, and emits its `FaultOn` event again.
    pub(crate) fn set_fault_description(&self, at_us: u64, id: &str, description: &str) {
        let fault = {
            let mut registry = self.registry();
            let Some(fault) = registry.active.iter_mut().find(|fault| fault.id == id) else {
                return;
            };
            description.clone_into(&mut fault.fault);
            fault.clone()
        };
        self.emit_fault_event(at_us, &fault, true);
    }

    /// Returns the active faults, oldest first.
    #[must_use]
    pub fn active_faults(&self) -> Vec<Fault> {
        self.registry().active.clone()
    }

    /// Returns the active faults of the selected kinds that affect only this node.
    #[must_use]
    pub(crate) fn active_faults_on(
        &self,
        node: NodeId,
        is_selected: impl Fn(FaultKind) -> bool,
    ) -> Vec<Fault> {
        let mut faults = self.active_faults();
        faults.retain(|fault| fault.nodes == [node] && is_selected(fault.what));
        faults
    }

    /// Marks the target's faults of the selected kinds as healed, because its process has exited or
    /// been replaced.
    pub(super) fn end_faults_of(
        &self,
        target: Target,
        at_us: u64,
        is_selected: impl Fn(FaultKind) -> bool,
    ) {
        for (id, _) in self.effects_on(target, is_selected) {
            self.mark_fault_healed(at_us, &id);
        }
    }

    /// Records that a fault blocks the quorum connection between two nodes from `at_us` on.
    pub(crate) fn record_blocked_connection(&self, id: &str, ends: [NodeId; 2], at_us: u64) {
        let blocked = &mut self.registry().blocked_connections;
        blocked.retain(|(fault, known, _)| fault != id || *known != ends);
        blocked.push((id.to_owned(), ends, at_us));
    }

    /// Returns the id of a fault that has blocked a connection between two nodes after `since_us`.
    pub(super) fn fault_blocking_connection(
        &self,
        nodes: [NodeId; 2],
        since_us: u64,
    ) -> Option<String> {
        let registry = self.registry();
        let mut blocked = registry.blocked_connections.iter();
        let found = blocked.find(|(_, ends, at_us)| {
            *at_us > since_us && ends.iter().all(|end| nodes.contains(end))
        });
        found.map(|(id, ..)| id.clone())
    }

    /// Emits the first event of a fault, and attributes the fault to the current action.
    fn emit_injection(&self, at_us: u64, fault: &Fault) {
        self.emit_fault_event(at_us, fault, true);
        if let Some(scope) = ActionScope::current() {
            scope
                .changes()
                .injected
                .push(self.fault_details(at_us, fault));
        }
    }

    fn fault_details(&self, at_us: u64, fault: &Fault) -> FaultDetails {
        FaultDetails {
            id: fault.id.clone(),
            fault: fault.fault.clone(),
            what: fault.what,
            nodes: fault.nodes.clone(),
            links: fault.links.clone(),
            effective_us: self.event_log.since_start(at_us),
            outcome: fault.outcome,
        }
    }

    fn emit_fault_event(&self, at_us: u64, fault: &Fault, is_on: bool) {
        let note = self.fault_details(at_us, fault);
        let node = match fault.nodes[..] {
            [node] => Some(node),
            _ => None,
        };
        let kind = if is_on {
            LabEventKind::FaultOn(note)
        } else {
            LabEventKind::FaultOff(note)
        };
        self.event_log.push(at_us, node, EventSource::Fault, kind);
        self.record_cut_links(at_us);
    }

    fn registry(&self) -> std::sync::MutexGuard<'_, FaultRegistry> {
        self.faults
            .lock()
            .expect("the fault registry mutex is not poisoned")
    }
}
