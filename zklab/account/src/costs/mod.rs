//! What the faults have cost: one row for each set of faults.
//!
//! One row per fault would blame it for the faults that overlap it, and one row per incident would
//! merge everything under a lasting fault. So each outage, wait, catch-up and lost session goes to the
//! row of exactly those faults whose periods it overlaps. `row` has the stored rows, and `table` folds
//! and shortens them for a reader.

mod periods;
mod row;
pub mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use zklab_base::event::{ClientWait, LostSession};

pub(crate) use self::row::describe_lost_sessions;
pub use self::row::{CostRemark, CostRow, EpochChange, RemarkKind, RowFault, RowWait};
use crate::model::{Account, Election, IncidentStep, length_us};
use crate::text::{describe_group, group_catch_ups};

/// Time from which a catch-up that has ended is listed below its row, in microseconds.
const NOTABLE_CATCH_UP_US: u64 = 1_000_000;
/// Note for the waits that a release up to 0.10 has recorded.
const PROBES_NOTE: &str = "the waits of this run include those of the lab's own probes";

/// Something that a row counts.
enum Cost<'a> {
    Outage {
        is_open: bool,
    },
    Election(&'a Election),
    Wait {
        wait: &'a ClientWait,
        is_pending: bool,
    },
    LostSession(&'a LostSession),
    Remark(RemarkKind, String),
}

impl Account {
    /// Computes [`Self::costs`], and then keeps only the longest wait of each row, server and name.
    /// That yields the same rows, so this can be repeated after the steps have gained details.
    pub fn update_costs(&mut self) {
        let faults = periods::faults_of(self);
        let mut costs = self.timed_costs();
        costs.sort_by_key(|(during_us, _)| during_us.start);
        let fault_sets =
            periods::overlapping(&faults, costs.iter().map(|(during_us, _)| during_us));

        let mut costs_by_set: BTreeMap<Vec<usize>, Vec<_>> = BTreeMap::new();
        for (set, cost) in fault_sets.into_iter().zip(costs) {
            costs_by_set.entry(set).or_default().push(cost);
        }
        let named = BTreeSet::from_iter(costs_by_set.keys().flatten().copied());
        for index in (0..faults.len()).filter(|index| !named.contains(index)) {
            costs_by_set.insert(vec![index], Vec::new());
        }

        let previous_epochs = self.previous_epochs();
        let are_waits_unknown = !self.has_waits && !self.has_measured_clients();
        let mut rows = Vec::new();
        let mut waits = Vec::new();
        for (set, costs) in &costs_by_set {
            let own_faults = set.iter().map(|index| faults[*index].clone());
            rows.push(CostRow {
                are_waits_unknown,
                ..build_row(own_faults.collect(), costs, &previous_epochs)
            });
            waits.extend(longest_ended_waits(costs));
        }

        rows.sort_by_key(|row| (row.at_us, row.faults.len()));
        waits.sort_by_key(|wait| wait.to_us);
        self.costs = rows;
        self.waits = waits;

        let has_probes = self.waits.iter().any(|wait| wait.client.is_empty());
        if has_probes && !self.notes.iter().any(|note| note == PROBES_NOTE) {
            self.notes.push(PROBES_NOTE.to_owned());
        }
    }

    /// Returns everything that the rows count, each with its period.
    fn timed_costs(&self) -> Vec<(Range<u64>, Cost<'_>)> {
        let mut costs = Vec::from_iter(self.steps().flat_map(|step| self.costs_of_step(step)));

        for (waits, is_pending) in [(&self.waits, false), (&self.pending_waits, true)] {
            let timed = waits.iter().map(|wait| (wait.from_us..wait.to_us, wait));
            costs.extend(
                timed.map(|(during_us, wait)| (during_us, Cost::Wait { wait, is_pending })),
            );
        }
        for loss in &self.lost_sessions {
            costs.push((loss.from_us..loss.to_us, Cost::LostSession(loss)));
        }

        for group in group_catch_ups(self.catch_ups(), self.end_us) {
            let from_us = group[0].from_us;
            let lengths_us = group.iter().map(|catch_up| catch_up.length_us(self.end_us));
            let longest_us = lengths_us.fold(0, u64::max);
            if group[0].to_us.is_none() || longest_us >= NOTABLE_CATCH_UP_US {
                let remark = Cost::Remark(RemarkKind::CatchUp, describe_group(&group, self.end_us));
                costs.push((from_us..from_us + longest_us, remark));
            }
        }
        costs
    }

    fn costs_of_step<'a>(&self, step: &'a IncidentStep) -> Vec<(Range<u64>, Cost<'a>)> {
        let mut costs = Vec::new();
        for outage in &step.outages {
            let is_open = outage.to_us.is_none();
            costs.push((outage.during(self.end_us), Cost::Outage { is_open }));
        }

        for election in &step.elections {
            let at_us = election.at_us;
            let outage = step.outages.iter().rfind(|outage| outage.from_us <= at_us);
            let during_us = outage.map_or(at_us..at_us, |outage| outage.during(self.end_us));
            costs.push((during_us, Cost::Election(election)));
        }

        if step.exited_app.is_some() {
            let remark = Cost::Remark(RemarkKind::Exit, step.what.clone());
            costs.push((step.at_us..step.at_us, remark));
        }
        for gap in &step.owner_gaps {
            let remark = Cost::Remark(RemarkKind::Takeover, gap.describe());
            costs.push((gap.during_us.clone(), remark));
        }
        costs
    }

    /// Returns the epoch before each election, by the election's time and epoch.
    fn previous_epochs(&self) -> BTreeMap<(u64, i64), i64> {
        let elections = Vec::from_iter(self.first_leader.iter().chain(self.elections()));
        let pairs = elections.array_windows();
        BTreeMap::from_iter(pairs.map(|[before, next]| ((next.at_us, next.epoch), before.epoch)))
    }
}

/// Sums up the costs of a set of faults.
fn build_row(
    faults: Vec<RowFault>,
    costs: &[(Range<u64>, Cost<'_>)],
    previous_epochs: &BTreeMap<(u64, i64), i64>,
) -> CostRow {
    // Without a fault, the row stands at the start of its longest cost.
    let periods = costs.iter().map(|(during_us, _)| during_us);
    let longest_from_us = periods
        .max_by_key(|period| length_us(period))
        .map(|period| period.start);
    let last_fault_us = faults.last().map(|fault| fault.from_us);
    let mut row = CostRow {
        at_us: last_fault_us.or(longest_from_us).unwrap_or_default(),
        faults,
        ..CostRow::default()
    };

    for (during_us, cost) in costs {
        let length_us = length_us(during_us);
        match cost {
            Cost::Outage { is_open } => {
                *row.no_quorum_us.get_or_insert(0) += length_us;
                row.is_quorum_missing |= is_open;
            }
            Cost::Election(election) => {
                let previous = previous_epochs.get(&(election.at_us, election.epoch));
                row.add_election(election, previous.copied());
            }
            Cost::Wait { wait, is_pending } => row.add_wait(wait, *is_pending),
            Cost::LostSession(loss) => {
                *row.lost_sessions.entry(loss.client.clone()).or_default() += 1;
            }
            Cost::Remark(kind, text) => row.remarks.push(CostRemark {
                kind: *kind,
                length_us,
                text: text.clone(),
            }),
        }
    }
    row
}

/// Returns the longest wait of each server and name, and the longest of their lower bounds.
fn longest_ended_waits(costs: &[(Range<u64>, Cost<'_>)]) -> Vec<ClientWait> {
    let mut longest: BTreeMap<_, &ClientWait> = BTreeMap::new();
    for (_, cost) in costs {
        if let Cost::Wait { wait, is_pending } = *cost
            && !is_pending
        {
            let key = (wait.node, &wait.client, wait.is_lower_bound);
            let known = longest.entry(key).or_insert(wait);
            if wait.length_us() > known.length_us() {
                *known = wait;
            }
        }
    }
    longest.into_values().cloned().collect()
}
