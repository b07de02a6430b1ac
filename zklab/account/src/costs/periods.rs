//! The period of each fault: from its injection until it is healed, and the outage and the catch-ups
//! that were open then have ended. Crashes and other unexpected events count as faults.
//!
//! Invariant: the work grows with the number of overlaps, not with the product of faults and costs.

use std::ops::Range;

use super::row::RowFault;
use crate::model::Account;

/// Periods that answer when those that are open at some time end.
struct OpenPeriods {
    /// The starts in order, each with the latest end of the periods up to it.
    latest_ends_us: Vec<(u64, u64)>,
}

impl OpenPeriods {
    /// Takes the start of each period, and its end if it has one.
    fn new(periods: impl Iterator<Item = (u64, Option<u64>)>) -> Self {
        let periods = periods.map(|(from_us, to_us)| (from_us, to_us.unwrap_or(u64::MAX)));
        let mut latest_ends_us = Vec::from_iter(periods);
        latest_ends_us.sort_unstable();

        let mut latest_us = 0;
        for (_, end_us) in &mut latest_ends_us {
            latest_us = latest_us.max(*end_us);
            *end_us = latest_us;
        }
        Self { latest_ends_us }
    }

    /// Returns when the periods that are open at `at_us` have ended, or `at_us` if none is.
    fn extend(&self, at_us: u64) -> u64 {
        let count = (self.latest_ends_us).partition_point(|(from_us, _)| *from_us <= at_us);
        let latest = self.latest_ends_us[..count].last();
        latest.map_or(at_us, |(_, end_us)| at_us.max(*end_us))
    }
}

/// Returns the faults of an account, in the order of their injection.
pub(super) fn faults_of(account: &Account) -> Vec<RowFault> {
    let outages = account.outages();
    let outages = OpenPeriods::new(outages.map(|outage| (outage.from_us, outage.to_us)));
    let catch_ups = account.catch_ups();
    let catch_ups = OpenPeriods::new(catch_ups.map(|catch_up| (catch_up.from_us, catch_up.to_us)));

    let mut faults = Vec::new();
    for command in account.commands() {
        if command.is_start() || command.steps[0].exited_app.is_some() {
            continue;
        }

        // The servers catch up once the outage has ended.
        let active_us = command.during_us();
        let end_us = catch_ups.extend(outages.extend(active_us.end));
        faults.push(RowFault {
            what: command.text(),
            action: command.action().to_owned(),
            from_us: active_us.start,
            to_us: Some(end_us).filter(|us| *us < u64::MAX),
            is_active: command.is_active(),
            is_crash: command.steps.iter().any(|step| step.is_crash),
        });
    }
    faults.sort_by_key(|fault| fault.from_us);
    faults
}

/// Returns the indexes of the faults that overlap each period. Both must be ordered by their starts.
pub(super) fn overlapping<'p>(
    faults: &[RowFault],
    periods: impl Iterator<Item = &'p Range<u64>>,
) -> Vec<Vec<usize>> {
    let mut sets = Vec::new();
    let mut started_count = 0;
    let mut open: Vec<usize> = Vec::new();
    for period in periods {
        let count = faults.partition_point(|fault| fault.from_us <= period.start);
        open.extend(std::mem::replace(&mut started_count, count)..count);
        open.retain(|index| faults[*index].overlaps(period));

        let later = count..faults.partition_point(|fault| fault.from_us <= period.end);
        sets.push(open.iter().copied().chain(later).collect());
    }
    sets
}
