//! Summarizes the traffic of a run of any length, although the trace file keeps only its end.
//!
//! The detectors examine a sliding window. It advances by a third, so that each record is examined
//! with at least that much earlier and later traffic.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use zklab_account::fault_periods::FaultPeriods;

use super::experience::{ExperienceCounter, ExperiencedFaultCounts, run_limitation_notices};
use super::sessions::{Ephemerals, completes_handshake, is_expiry};
use super::warnings::{self, TrafficWarning};
use super::{applied_writes, incidents, is_ephemeral, op, path};
use crate::relay::TraceRecord;

/// Name of the summary's file in a run directory.
pub const SUMMARY_FILE: &str = "traffic.json";
/// Approximate size of the window, in bytes.
const WINDOW_BYTES: usize = if cfg!(test) { 64 << 10 } else { 128 << 20 };
/// Number of warnings after which further ones are discarded.
const WARNINGS_MAX: usize = 1000;

/// What the traffic of a whole run shows about its applications.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TrafficSummary {
    /// What each application experienced, by its name.
    pub by_app: BTreeMap<String, ExperiencedFaultCounts>,
    /// The suspicious patterns that were found.
    pub warnings: Vec<TrafficWarning>,
    /// What this run could not test, as sentences for the user.
    pub notices: Vec<String>,
    /// Description of the last fault that hit an application.
    pub last_fault: Option<String>,
}

impl TrafficSummary {
    /// Reads the summary in a run directory, or else derives it from the trace there. Returns
    /// `None` if the run had no relay.
    pub fn read(dir: &Path, faults: &FaultPeriods) -> Option<Self> {
        let saved = std::fs::read(dir.join(SUMMARY_FILE)).unwrap_or_default();
        serde_json::from_slice(&saved).ok().or_else(|| {
            let mut analyzer = TrafficAnalyzer::default();
            for record in super::read_run_dir(dir)? {
                analyzer.observe(record);
            }
            Some(analyzer.finish(faults))
        })
    }

    /// Returns the counts of all applications together.
    pub fn total(&self) -> ExperiencedFaultCounts {
        let mut total = ExperiencedFaultCounts::default();
        self.by_app.values().for_each(|own| total.add(*own));
        total
    }
}

/// Builder of a [`TrafficSummary`] from a stream of records.
#[derive(Debug, Default)]
pub struct TrafficAnalyzer {
    window: Vec<TraceRecord>,
    window_bytes: usize,
    counters: BTreeMap<String, ExperienceCounter>,
    summary: TrafficSummary,
}

impl TrafficAnalyzer {
    /// Adds the next record of the trace.
    pub fn observe(&mut self, record: TraceRecord) {
        let counter = self.counters.entry(record.app.clone()).or_default();
        counter.observe(&record);
        self.window_bytes += approximate_bytes(&record);
        self.window.push(record);
        if self.window_bytes > WINDOW_BYTES {
            let third = self.window.len() / 3;
            self.examine_until(self.window[2 * third].t_us);
            let state = live_state(&self.window[..third]);
            // The limit ensures that the window advances.
            self.window
                .splice(..third, state.into_iter().take(third / 2));
            self.window_bytes = self.window.iter().map(approximate_bytes).sum();
        }
    }

    /// Examines the remaining records, and returns the summary.
    pub fn finish(mut self, faults: &FaultPeriods) -> TrafficSummary {
        self.examine_until(u64::MAX);
        let counters = self.counters.into_iter();
        self.summary.by_app = counters
            .map(|(app, one)| (app, one.finish(faults)))
            .collect();
        self.summary
    }

    fn examine_until(&mut self, until_us: u64) {
        let summary = &mut self.summary;
        for new in warnings::detect(&self.window) {
            let mut known = summary.warnings.iter();
            let is_known = known.any(|old| (old.kind, &old.path) == (new.kind, &new.path));
            if new.t_us <= until_us && !is_known && summary.warnings.len() < WARNINGS_MAX {
                summary.warnings.push(new);
            }
        }
        for notice in run_limitation_notices(&self.window) {
            if !summary.notices.contains(&notice) {
                summary.notices.push(notice);
            }
        }
        if let Some(incident) = incidents::incidents_of(&self.window).pop() {
            summary.last_fault = Some(incident.text);
        }
    }
}

fn approximate_bytes(record: &TraceRecord) -> usize {
    (size_of::<TraceRecord>() + path(record).len()) * (1 + record.ops.len())
}

/// Returns the records that opened the sessions and created the ephemeral znodes that still exist.
fn live_state(trace: &[TraceRecord]) -> Vec<TraceRecord> {
    let (mut ephemerals, mut sessions) = (Ephemerals::default(), HashSet::new());
    for record in trace {
        ephemerals.observe(record);
        if completes_handshake(record) {
            sessions.insert(record.session);
        } else if is_expiry(record) || op(record) == "closeSession" {
            sessions.remove(&record.session);
        }
    }
    let live = trace.iter().filter(|record| {
        let mut writes = applied_writes(record).into_iter();
        writes.any(|one| is_ephemeral(one.mode) && ephemerals.is_from(record, one.affected_path))
            || completes_handshake(record) && sessions.remove(&record.session)
    });
    // The loss of a response has been examined, and the requests that followed it are gone.
    let examined = |record: &TraceRecord| TraceRecord {
        dropped: false,
        ..record.clone()
    };
    live.map(examined).collect()
}

#[cfg(test)]
mod tests {
    use super::super::test_trace::TestTrace;
    use super::*;

    #[test]
    fn summary_does_not_depend_on_where_the_window_ends() {
        let read = |trace: &mut TestTrace, count| {
            for _ in 0..count {
                trace.push_successful_request(3, "exists /other");
            }
        };
        for before in 0..150 {
            let mut trace = TestTrace::default();
            let (lock, order) = ("create /l/n- ephemeral-sequential", "create /o- sequential");
            trace.connect(3).connect(1).push_lost_response(1, lock);
            trace.push_successful_request(1, "getChildren /l");
            read(&mut trace, before);
            trace
                .push_lost_response(1, order)
                .push_successful_request(1, order);
            trace.push_successful_request(3, lock).expire(1, 2);
            trace.push_successful_request(3, "setData /a");
            trace.push_successful_request(2, "setData /a");
            read(&mut trace, 200);
            let mut analyzer = TrafficAnalyzer::default();
            for record in &trace.records {
                analyzer.observe(record.clone());
                assert!(analyzer.window.len() < 200);
            }
            let summary = analyzer.finish(&FaultPeriods::default());
            assert_eq!(
                summary.warnings,
                warnings::detect(&trace.records),
                "{before}"
            );
            assert_eq!(
                (summary.warnings.len(), summary.total().lost_responses),
                (2, 2)
            );
        }
    }
}
