//! The periods in which a lab's faults were active, according to its events.

use zklab_base::event::{FaultDetails, LabEvent, LabEventKind};

/// One fault, from its injection until its heal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultPeriod {
    /// The fault as its last change has left it.
    pub details: FaultDetails,
    /// Time of the injection.
    pub from_us: u64,
    /// Time of the heal, unless the fault is active.
    pub to_us: Option<u64>,
    /// False while an intermittent fault is switched off.
    pub is_on: bool,
}

/// The effect of an event on a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultChange {
    /// The fault has begun.
    Injected,
    /// The fault has other links or another description.
    Updated,
    /// An intermittent fault was switched on or off.
    Flipped,
    /// The fault has ended.
    Healed,
}

/// The faults of a lab, in the order of their injection.
#[derive(Clone, Debug, Default)]
pub struct FaultPeriods {
    periods: Vec<FaultPeriod>,
    /// The indexes of the active faults, in order.
    active: Vec<usize>,
}

impl FaultPeriods {
    /// Returns the periods that these events show.
    pub fn of<'e>(events: impl IntoIterator<Item = &'e LabEvent>) -> Self {
        let mut periods = Self::default();
        for event in events {
            periods.observe(event.t_us, &event.kind);
        }
        periods
    }

    /// Applies an event. Returns its effect and the fault, if it has changed one.
    pub fn observe(
        &mut self,
        t_us: u64,
        kind: &LabEventKind,
    ) -> Option<(FaultChange, &FaultPeriod)> {
        let (change, index) = match kind {
            // A fault's event is repeated whenever the fault changes.
            LabEventKind::FaultOn(fault) => match self.find_active(&fault.id) {
                Some(index) => {
                    self.periods[index].details = fault.clone();
                    (FaultChange::Updated, index)
                }
                None => (FaultChange::Injected, self.add(t_us, fault)),
            },
            LabEventKind::FaultFlipped { id, on } => {
                let index = self.find_active(id)?;
                self.periods[index].is_on = *on;
                (FaultChange::Flipped, index)
            }
            LabEventKind::FaultOff(fault) => {
                let index = self.find_active(&fault.id)?;
                self.active.retain(|other| *other != index);
                self.periods[index].to_us = Some(t_us);
                (FaultChange::Healed, index)
            }
            _ => return None,
        };
        Some((change, &self.periods[index]))
    }

    fn find_active(&self, id: &str) -> Option<usize> {
        let mut indexes = self.active.iter().copied();
        indexes.find(|index| self.periods[*index].details.id == id)
    }

    fn add(&mut self, from_us: u64, fault: &FaultDetails) -> usize {
        let index = self.periods.len();
        self.active.push(index);
        self.periods.push(FaultPeriod {
            details: fault.clone(),
            from_us,
            to_us: None,
            is_on: true,
        });
        index
    }

    /// Removes the periods that have ended.
    pub fn forget_healed(&mut self) {
        self.periods.retain(|period| period.to_us.is_none());
        self.active = (0..self.periods.len()).collect();
    }

    /// Returns all periods so far.
    pub fn all(&self) -> &[FaultPeriod] {
        &self.periods
    }

    /// Returns the faults that have not been healed, oldest first.
    pub fn active(&self) -> impl Iterator<Item = &FaultPeriod> {
        self.active.iter().map(|index| &self.periods[*index])
    }
}
