//! Stores the steps of an account with their outages and write pauses, and groups them into
//! incidents. Other modules refer to a step by its index.

use std::cmp::min_by_key;
use std::collections::BTreeMap;
use std::ops::Range;

use super::write_pause::NOTABLE_PAUSE_US;
use super::{Incident, IncidentStep, Outage, length_us};

/// The steps so far, in time order.
#[derive(Debug, Default)]
pub(super) struct StepList {
    pub(super) steps: Vec<IncidentStep>,
    /// For each incident, its first step and its end.
    incidents: Vec<(usize, Option<u64>)>,
    /// The steps whose findings are listed under an earlier step, each with that step.
    pub(super) parents: BTreeMap<usize, usize>,
    /// For each step, until when it can have delayed writes.
    reach_us: Vec<u64>,
    /// The steps whose reach has no end yet.
    unsettled: Vec<usize>,
    /// The step and the position of each outage, in time order.
    outages: Vec<(usize, usize)>,
    /// The write pauses that belong to no step, and are longer than all later ones of those.
    quiet_pauses_us: Vec<Range<u64>>,
    /// The length of the longest write pause outside the incidents.
    usual_pause_us: u64,
    /// The write pause that has not ended.
    pub(super) open_pause_us: Option<Range<u64>>,
}

impl StepList {
    /// Adds a step, which opens an incident if none is open. Returns the step's index.
    pub(super) fn add(&mut self, at_us: u64, what: String) -> usize {
        let index = self.steps.len();
        if self.last_open().is_none() {
            self.incidents.push((index, None));
        }

        self.steps.push(IncidentStep {
            at_us,
            what,
            ..IncidentStep::default()
        });
        self.reach_us.push(u64::MAX);
        self.unsettled.push(index);
        index
    }

    /// Like [`Self::add`], for a step that cannot delay writes.
    pub(super) fn add_harmless(&mut self, at_us: u64, what: String) -> usize {
        let step = self.add(at_us, what);
        self.end_reach(step, 0);
        step
    }

    /// Records that a step cannot delay the writes that are sent from `t_us` on.
    pub(super) fn end_reach(&mut self, step: usize, t_us: u64) {
        self.reach_us[step] = self.reach_us[step].min(t_us);
    }

    /// Returns the last step, unless its incident has ended.
    pub(super) fn last_open(&self) -> Option<usize> {
        let (_, end_us) = self.incidents.last()?;
        end_us.is_none().then(|| self.steps.len() - 1)
    }

    /// Records that the servers have recovered from all steps but those that are still active.
    pub(super) fn settle(&mut self, t_us: u64, is_active: impl Fn(usize) -> bool) {
        for step in self.unsettled.extract_if(.., |step| !is_active(*step)) {
            self.reach_us[step] = self.reach_us[step].min(t_us);
        }
    }

    /// Ends the open incident at `end_us`, or at its last step if that is later.
    pub(super) fn end_incident(&mut self, end_us: Option<u64>) {
        if let Some(step) = self.last_open()
            && let Some((_, incident_end_us)) = self.incidents.last_mut()
        {
            *incident_end_us = end_us.max(Some(self.steps[step].at_us));
        }
    }

    pub(super) fn add_outage(&mut self, step: usize, outage: Outage) {
        let outages = &mut self.steps[step].outages;
        self.outages.push((step, outages.len()));
        outages.push(outage);
    }

    pub(super) fn last_outage(&self) -> Option<&Outage> {
        let (step, index) = self.outages.last()?;
        Some(&self.steps[*step].outages[*index])
    }

    pub(super) fn open_outage(&mut self) -> Option<&mut Outage> {
        let (step, index) = self.outages.last()?;
        Some(&mut self.steps[*step].outages[*index]).filter(|outage| outage.to_us.is_none())
    }

    pub(super) fn step_of_open_outage(&self) -> Option<usize> {
        let (step, _) = self.outages.last()?;
        self.last_outage()?.to_us.is_none().then_some(*step)
    }

    /// Lists the last outage under another step.
    pub(super) fn move_last_outage(&mut self, step: usize) {
        if let Some((previous, index)) = self.outages.pop() {
            let outage = self.steps[previous].outages.remove(index);
            self.add_outage(step, outage);
        }
    }

    /// Lets the last outage and the last incident continue.
    pub(super) fn reopen_last_outage(&mut self) {
        if let Some((step, index)) = self.outages.last() {
            self.steps[*step].outages[*index].to_us = None;
        }
        if let Some((_, end_us)) = self.incidents.last_mut() {
            *end_us = None;
        }
    }

    /// Adds a write pause to the step that explains it. A pause may be added at any later time.
    pub(super) fn add_write_pause(&mut self, pause: Range<u64>) {
        let (step, outage_end_us) = self.place_pause(&pause);
        let Some(step) = step else {
            return self.add_quiet_pause(pause);
        };

        // Several commands can report the same pause. The first acknowledgement has ended it.
        let known = &mut self.steps[step].write_pause_us;
        let spans_end = |pause: &Range<u64>| outage_end_us.is_some_and(|us| pause.contains(&us));
        if let Some(known) = known
            .as_mut()
            .filter(|known| spans_end(known) && spans_end(&pause))
        {
            *known = min_by_key(known.clone(), pause, |pause| (pause.end, pause.start));
            return;
        }

        // The shorter pause can still be the longest one of a later period.
        let mut pauses = Vec::from_iter(known.take().into_iter().chain([pause]));
        pauses.sort_by_key(length_us);
        *known = pauses.pop();
        if let Some(shorter) = pauses.pop() {
            self.add_quiet_pause(shorter);
        }
    }

    fn add_quiet_pause(&mut self, pause: Range<u64>) {
        let has_begun = |(first, _): &(usize, _)| self.steps[*first].at_us < pause.end;
        let last = self.incidents[..self.incidents.partition_point(has_begun)].last();
        if last.is_none_or(|(_, to_us)| to_us.is_some_and(|us| us <= pause.start)) {
            self.usual_pause_us = self.usual_pause_us.max(length_us(&pause));
        }

        let hides = |one: &Range<u64>, other: &Range<u64>| {
            one.end >= other.end && length_us(one) >= length_us(other)
        };
        let pauses = &mut self.quiet_pauses_us;
        if !pauses.iter().any(|known| hides(known, &pause)) {
            pauses.retain(|known| !hides(&pause, known));
            pauses.push(pause);
        }
    }

    /// Returns the step of a pause, and the end of the first outage during the pause.
    fn place_pause(&self, pause: &Range<u64>) -> (Option<usize>, Option<u64>) {
        let outage_at = |(step, index): &(usize, usize)| &self.steps[*step].outages[*index];
        let begun = (self.outages).partition_point(|place| outage_at(place).from_us < pause.end);
        let overlapping = self.outages[..begun].iter().rev();
        let overlapping =
            overlapping.take_while(|place| outage_at(place).during(u64::MAX).end > pause.start);

        match overlapping.last() {
            Some(place) => (Some(place.0), outage_at(place).to_us),
            None if length_us(pause) < NOTABLE_PAUSE_US => (None, None),
            None => (self.step_during(pause), None),
        }
    }

    /// Returns the step that began nearest to the start of `pause`, of those that can explain it.
    fn step_during(&self, pause: &Range<u64>) -> Option<usize> {
        let next = self.steps.partition_point(|step| step.at_us < pause.start);
        let end = self.steps.partition_point(|step| step.at_us < pause.end);
        let incidents = self.incidents.partition_point(|(first, _)| *first < next);
        let first = self.incidents[..incidents].last();
        let first = first.map_or(0, |(first, _)| *first);

        let can_explain = |step: &usize| self.reach_us[*step] > pause.start;
        let earlier = (first..next).rfind(can_explain);
        let later = (next..end).find(can_explain);
        let candidates = earlier.into_iter().chain(later);
        candidates.min_by_key(|step| self.steps[*step].at_us.abs_diff(pause.start))
    }

    /// Returns the incidents that had not ended before `from_us`, and the longest pause without a
    /// step. `complete` adds what a step still lacks, given its index.
    pub(super) fn incidents_since(
        &self,
        from_us: u64,
        complete: impl Fn(usize, &mut IncidentStep),
    ) -> (Vec<Incident>, Option<Range<u64>>) {
        let open_step = (self.open_pause_us.as_ref()).map(|pause| self.place_pause(pause).0);
        let recent = (self.quiet_pauses_us.iter()).filter(|pause| pause.end >= from_us);
        let mut quiet_us = recent.cloned().max_by_key(length_us);
        if open_step == Some(None) {
            keep_longer(&mut quiet_us, self.open_pause_us.clone());
        }

        let mut incidents = Vec::new();
        let ends = self.incidents.iter().skip(1).map(|(first, _)| *first);
        for (&(first, to_us), end) in self.incidents.iter().zip(ends.chain([self.steps.len()])) {
            if to_us.is_some_and(|us| us < from_us) {
                // A write can wait for longer than the servers need to recover.
                let pauses = (self.steps[first..end].iter()).flat_map(|step| &step.write_pause_us);
                let recent = pauses.filter(|pause| pause.end >= from_us);
                keep_longer(&mut quiet_us, recent.cloned().max_by_key(length_us));
                continue;
            }

            let mut steps = BTreeMap::new();
            for index in first..end {
                let mut step = self.steps[index].clone();
                complete(index, &mut step);
                if open_step == Some(Some(index)) {
                    keep_longer(&mut step.write_pause_us, self.open_pause_us.clone());
                }
                step.write_pause_us.take_if(|pause| pause.end < from_us);
                match (self.parents.get(&index)).and_then(|parent| steps.get_mut(parent)) {
                    Some(parent) => adopt_findings(parent, step),
                    None => _ = steps.insert(index, step),
                }
            }

            // A pause that also occurs without any incident says nothing about its step.
            for step in steps.values_mut().filter(|step| step.outages.is_empty()) {
                let is_usual = |pause: &mut Range<u64>| length_us(pause) <= self.usual_pause_us;
                keep_longer(&mut quiet_us, step.write_pause_us.take_if(is_usual));
            }

            let steps = steps.into_values();
            let steps = Vec::from_iter(steps.filter_map(|step| self.trim(step, from_us)));
            if !steps.is_empty() {
                incidents.push(Incident {
                    from_us: self.steps[first].at_us,
                    to_us,
                    steps,
                });
            }
        }
        (incidents, quiet_us)
    }

    /// Returns a step without the parts that ended before `from_us`, unless nothing is left.
    fn trim(&self, mut step: IncidentStep, from_us: u64) -> Option<IncidentStep> {
        let is_recent = |end_us: Option<u64>| end_us.is_none_or(|us| us >= from_us);
        step.outages.retain(|outage| is_recent(outage.to_us));
        step.elections.retain(|election| election.at_us >= from_us);
        step.catch_ups.retain(|catch_up| is_recent(catch_up.to_us));
        step.joins.retain(|attempt| is_recent(attempt.to_us));
        step.is_write_pending = self.is_open(step.write_pause_us.as_ref());

        let has_findings = step.write_pause_us.is_some()
            || !step.joins.is_empty()
            || !(step.outages.is_empty() && step.elections.is_empty() && step.catch_ups.is_empty());
        (has_findings || step.healed_us.unwrap_or(step.at_us) >= from_us).then_some(step)
    }

    /// Returns true if `pause` is the one that has not ended.
    pub(super) fn is_open(&self, pause: Option<&Range<u64>>) -> bool {
        pause.is_some() && pause == self.open_pause_us.as_ref()
    }
}

fn adopt_findings(parent: &mut IncidentStep, child: IncidentStep) {
    parent.outages.extend(child.outages);
    parent.outages.sort_by_key(|outage| outage.from_us);
    parent.elections.extend(child.elections);
    parent.elections.sort_by_key(|election| election.at_us);
    parent.catch_ups.extend(child.catch_ups);
    parent.joins.extend(child.joins);
    keep_longer(&mut parent.write_pause_us, child.write_pause_us);
}

fn keep_longer(known: &mut Option<Range<u64>>, other: Option<Range<u64>>) {
    *known = known.take().into_iter().chain(other).max_by_key(length_us);
}
