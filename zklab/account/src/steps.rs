//! Stores the steps of an account with their outages, and groups them into incidents. Other modules
//! refer to a step by its index.

use crate::model::{Incident, IncidentStep, Outage};

/// The steps so far, in time order.
#[derive(Debug, Default)]
pub(crate) struct StepList {
    pub(crate) steps: Vec<IncidentStep>,
    /// For each incident, its first step and its end.
    incidents: Vec<(usize, Option<u64>)>,
    /// The step and the position of each outage, in time order.
    outages: Vec<(usize, usize)>,
}

impl StepList {
    /// Adds a step, which opens an incident if none is open. Returns the step's index.
    pub(crate) fn add(&mut self, at_us: u64, what: String) -> usize {
        let index = self.steps.len();
        if self.last_open().is_none() {
            self.incidents.push((index, None));
        }

        self.steps.push(IncidentStep {
            at_us,
            what,
            ..IncidentStep::default()
        });
        index
    }

    /// Returns the last step, unless its incident has ended.
    pub(crate) fn last_open(&self) -> Option<usize> {
        let (_, end_us) = self.incidents.last()?;
        end_us.is_none().then(|| self.steps.len() - 1)
    }

    /// Ends the open incident at `end_us`, or at its last step if that is later.
    pub(crate) fn end_incident(&mut self, end_us: Option<u64>) {
        if let Some(step) = self.last_open()
            && let Some((_, incident_end_us)) = self.incidents.last_mut()
        {
            *incident_end_us = end_us.max(Some(self.steps[step].at_us));
        }
    }

    pub(crate) fn add_outage(&mut self, step: usize, outage: Outage) {
        let outages = &mut self.steps[step].outages;
        self.outages.push((step, outages.len()));
        outages.push(outage);
    }

    pub(crate) fn last_outage(&self) -> Option<&Outage> {
        let (step, index) = self.outages.last()?;
        Some(&self.steps[*step].outages[*index])
    }

    pub(crate) fn open_outage(&mut self) -> Option<&mut Outage> {
        let (step, index) = self.outages.last()?;
        Some(&mut self.steps[*step].outages[*index]).filter(|outage| outage.to_us.is_none())
    }

    pub(crate) fn step_of_last_outage(&self) -> Option<usize> {
        self.outages.last().map(|(step, _)| *step)
    }

    pub(crate) fn step_of_open_outage(&self) -> Option<usize> {
        self.step_of_last_outage().filter(|_| {
            self.last_outage()
                .is_some_and(|outage| outage.to_us.is_none())
        })
    }

    /// Moves the start of the open outage back. If the previous outage had not ended by then, its
    /// heal has restored no contact, so that outage and its incident continue instead.
    pub(crate) fn back_date_open_outage(&mut self, from_us: u64) {
        let previous = self.outages.iter().rev().nth(1).copied();
        let previous = previous
            .filter(|(step, index)| self.steps[*step].outages[*index].to_us > Some(from_us));
        let Some(open) = self.open_outage() else {
            return;
        };
        open.from_us = open.from_us.min(from_us);

        if let Some((step, index)) = previous
            && let Some((open_step, open_index)) = self.outages.pop()
        {
            let open = self.steps[open_step].outages.remove(open_index);
            let continued = &mut self.steps[step].outages[index];
            continued.noticed_us = continued.noticed_us.or(open.noticed_us);
            continued.to_us = None;

            self.incidents.retain(|(first, _)| *first <= step);
            if let Some((_, end_us)) = self.incidents.last_mut() {
                *end_us = None;
            }
        }
    }

    /// Returns the incidents that had not ended before `from_us`. `complete` adds what a step still
    /// lacks, given its index.
    pub(crate) fn incidents_since(
        &self,
        from_us: u64,
        complete: impl Fn(usize, &mut IncidentStep),
    ) -> Vec<Incident> {
        let mut incidents = Vec::new();
        let ends = self.incidents.iter().skip(1).map(|(first, _)| *first);
        for (&(first, to_us), end) in self.incidents.iter().zip(ends.chain([self.steps.len()])) {
            if to_us.is_some_and(|us| us < from_us) {
                continue;
            }

            let steps = Vec::from_iter((first..end).filter_map(|index| {
                let mut step = self.steps[index].clone();
                complete(index, &mut step);
                trim(step, from_us)
            }));
            if !steps.is_empty() {
                incidents.push(Incident {
                    from_us: self.steps[first].at_us,
                    to_us,
                    steps,
                });
            }
        }
        incidents
    }
}

/// Returns a step without the parts that ended before `from_us`, unless nothing is left.
fn trim(mut step: IncidentStep, from_us: u64) -> Option<IncidentStep> {
    let is_recent = |end_us: Option<u64>| end_us.is_none_or(|us| us >= from_us);
    step.outages.retain(|outage| is_recent(outage.to_us));
    step.elections.retain(|election| election.at_us >= from_us);
    step.catch_ups.retain(|catch_up| is_recent(catch_up.to_us));
    step.joins.retain(|attempt| is_recent(attempt.to_us));

    let has_findings = !(step.joins.is_empty()
        && step.outages.is_empty()
        && step.elections.is_empty()
        && step.catch_ups.is_empty());
    let is_current = step.is_active || step.healed_us.unwrap_or(step.at_us) >= from_us;
    (has_findings || is_current).then_some(step)
}
