//! Registry of a lab's active faults, and the events that record their changes.
//!
//! To inject a fault, create it with [`Ensemble::new_fault`], apply it, and then call
//! [`Ensemble::fault_on`]. After healing it, call [`Ensemble::fault_off`]. One counter numbers the
//! faults of all kinds. Applying and healing are implemented in the `fault` module.

use super::Ensemble;
use crate::clock::now_us;
use crate::event::{EventSource, FaultDetails, FaultKind, LabEventKind};
use crate::id::NodeId;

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
}

impl Fault {
    /// Sets the affected nodes.
    #[must_use]
    pub fn on_nodes(mut self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.nodes = nodes.into_iter().collect();
        self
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
    pub fn table_label(&self) -> String {
        let brief = &self.brief;
        if self.what.ends_processes() {
            let seconds = now_us().saturating_sub(self.at_us) / 1_000_000;
            format!("{brief} {seconds} s ago (fault {})", self.id)
        } else {
            format!("{brief} (fault {})", self.id)
        }
    }
}

/// The active faults of a lab, and the counter for fault ids.
#[derive(Debug, Default)]
pub(super) struct FaultRegistry {
    count: u32,
    active: Vec<Fault>,
}

impl Ensemble {
    /// Creates a fault with a new id. The fault is not active yet.
    #[must_use]
    pub fn new_fault(&self, kind: FaultKind, fault: impl Into<String>) -> Fault {
        let mut registry = self.registry();
        registry.count += 1;
        let fault = fault.into();
        Fault {
            id: format!("{}{}", kind.letter(), registry.count),
            what: kind,
            brief: fault.clone(),
            fault,
            nodes: Vec::new(),
            links: Vec::new(),
            at_us: 0,
        }
    }

    /// Registers the fault as active on all its nodes and links since `at_us` (system clock).
    pub fn fault_on(&self, at_us: u64, mut fault: Fault) {
        fault.at_us = at_us;
        self.emit_fault_event(at_us, &fault, true);
        self.registry().active.push(fault);
    }

    /// Records an instantaneous fault, as a start event and an end event with the same time.
    pub fn record_instant_fault(&self, at_us: u64, fault: &Fault) {
        self.emit_fault_event(at_us, fault, true);
        self.emit_fault_event(at_us, fault, false);
    }

    /// Registers the fault as healed at `at_us` and returns it, or `None` if it was not active.
    pub fn fault_off(&self, at_us: u64, id: &str) -> Option<Fault> {
        let fault = {
            let active = &mut self.registry().active;
            let index = active.iter().position(|fault| fault.id == id)?;
            active.remove(index)
        };
        self.emit_fault_event(at_us, &fault, false);
        Some(fault)
    }

    /// Restricts an active fault to `links`, and emits its `FaultOn` event again with the remaining
    /// links.
    pub fn set_fault_links(&self, at_us: u64, id: &str, links: Vec<String>) {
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

    /// Changes the description of an active fault, and emits its `FaultOn` event again.
    pub fn set_fault_description(&self, at_us: u64, id: &str, description: &str) {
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
    pub fn active_faults_on(
        &self,
        node: NodeId,
        is_selected: impl Fn(FaultKind) -> bool,
    ) -> Vec<Fault> {
        let mut faults = self.active_faults();
        faults.retain(|fault| fault.nodes == [node] && is_selected(fault.what));
        faults
    }

    /// Marks the node's faults of the selected kinds as healed, because its process has exited or
    /// been replaced.
    pub(super) fn end_faults_of(
        &self,
        node: NodeId,
        at_us: u64,
        is_selected: impl Fn(FaultKind) -> bool,
    ) {
        for fault in self.active_faults_on(node, is_selected) {
            self.fault_off(at_us, &fault.id);
        }
    }

    fn emit_fault_event(&self, at_us: u64, fault: &Fault, is_on: bool) {
        let note = FaultDetails {
            id: fault.id.clone(),
            fault: fault.fault.clone(),
            what: fault.what,
            nodes: fault.nodes.clone(),
            links: fault.links.clone(),
            effective_us: self.journal.since_start(at_us),
        };
        let node = match fault.nodes[..] {
            [node] => Some(node),
            _ => None,
        };
        let kind = if is_on {
            LabEventKind::FaultOn(note)
        } else {
            LabEventKind::FaultOff(note)
        };
        self.journal.push(at_us, node, EventSource::Fault, kind);
    }

    fn registry(&self) -> std::sync::MutexGuard<'_, FaultRegistry> {
        self.faults
            .lock()
            .expect("the fault registry mutex is not poisoned")
    }
}
