//! The faults of a run as the bars that a timeline draws.

use zklab_base::event::{FaultDetails, FaultKind, LabEvent, LabEventKind};

use crate::fault_periods::{FaultChange, FaultPeriods};

/// A fault and the interval during which it was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultSpan {
    /// Id of the fault, such as `f7`, or empty.
    pub id: String,
    /// Kind of the fault.
    pub what: FaultKind,
    /// Description of the fault as it was requested.
    pub text: String,
    /// The affected nodes.
    pub nodes: Vec<String>,
    /// The affected links, such as `n1>n2`.
    pub links: Vec<String>,
    /// Time of the injection.
    pub from_us: u64,
    /// Time of the healing, or the end of the run.
    pub to_us: u64,
    /// Whether the fault has neither been healed nor changed.
    pub is_active: bool,
}

impl FaultSpan {
    /// Creates the span of a fault that starts with `event`, and is active until `end_us`.
    fn of(event: &LabEvent, fault: &FaultDetails, end_us: u64) -> Self {
        let mut nodes = Vec::from_iter(fault.nodes.iter().map(ToString::to_string));
        if nodes.is_empty() {
            nodes.extend(event.node.map(String::from));
        }

        // The event is emitted after the fault took effect, so prefer `effective_us` if it is
        // plausible.
        let is_plausible = fault.effective_us.abs_diff(event.t_us) < 1_000_000;
        Self {
            id: fault.id.clone(),
            what: fault.what,
            text: fault.fault.clone(),
            nodes,
            links: fault.links.clone(),
            from_us: if is_plausible {
                fault.effective_us
            } else {
                event.t_us
            },
            to_us: end_us.max(event.t_us),
            is_active: true,
        }
    }

    /// Returns true if the fault suspends `node`.
    pub fn pauses(&self, node: &str) -> bool {
        self.what == FaultKind::Pause && self.affects(node)
    }

    /// Returns the fault's id, if it has one, and its description.
    #[must_use]
    pub fn name(&self) -> String {
        if self.id.is_empty() {
            self.text.clone()
        } else {
            format!("{} {}", self.id, self.text)
        }
    }

    /// Returns the name without the details after the colon, which can be long.
    #[must_use]
    pub fn short_name(&self) -> String {
        let name = self.name();
        match name.split_once(": ") {
            Some((short, _)) => short.to_owned(),
            None => name,
        }
    }

    /// Returns true if the fault affects `node`. If the fault lists only links, that means that the
    /// node lost at least half as many as the worst-hit node.
    #[must_use]
    pub fn affects(&self, node: &str) -> bool {
        if !self.nodes.is_empty() {
            return self.nodes.iter().any(|hit| hit == node);
        }
        let lost = |node: &str| {
            let ends = self.links.iter().flat_map(|link| link.split('>'));
            ends.filter(|end| *end == node).count()
        };
        let most = self.links.iter().flat_map(|link| link.split('>')).map(lost);
        let own = lost(node);
        own > 0 && own * 2 >= most.max().unwrap_or_default()
    }
}

/// The spans of a lab's faults, ordered by their start. A fault that changes begins a new span.
#[derive(Debug, Default)]
pub struct FaultSpans {
    periods: FaultPeriods,
    spans: Vec<FaultSpan>,
}

impl FaultSpans {
    /// Returns the spans that these events show. An active fault lasts until `end_us`.
    pub fn of(events: &[LabEvent], end_us: u64) -> Vec<FaultSpan> {
        let mut faults = Self::default();
        for event in events {
            faults.observe(event, end_us);
        }
        faults.spans
    }

    /// Applies an event. An active fault lasts until `end_us`.
    pub fn observe(&mut self, event: &LabEvent, end_us: u64) {
        let Some((change, period)) = self.periods.observe(event.t_us, &event.kind) else {
            return;
        };

        let is_open = |span: &&mut FaultSpan| span.is_active && span.id == period.details.id;
        if matches!(change, FaultChange::Updated | FaultChange::Healed)
            && let Some(span) = self.spans.iter_mut().rfind(is_open)
        {
            span.to_us = event.t_us;
            span.is_active = false;
        }

        if let LabEventKind::FaultOn(fault) = &event.kind {
            self.spans.push(FaultSpan::of(event, fault, end_us));
        }
        self.periods.forget_healed();
    }

    /// Removes the oldest span that has ended, if there is one.
    pub fn forget_oldest(&mut self) {
        if let Some(oldest) = self.spans.iter().position(|span| !span.is_active) {
            self.spans.remove(oldest);
        }
    }

    /// Returns the spans so far.
    pub fn all(&self) -> &[FaultSpan] {
        &self.spans
    }

    /// Returns the spans of the faults that have not been healed.
    pub fn active(&self) -> impl Iterator<Item = &FaultSpan> {
        self.spans.iter().filter(|span| span.is_active)
    }
}
