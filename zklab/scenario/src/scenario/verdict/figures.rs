//! The figures of a run, which the limits and the reports share.

use std::ops::Range;

use super::client_experience::{ClientExperience, gaps};
use super::evidence::RunEvidence;
use super::outages::OutageRules;
use crate::clock::ms;
use crate::event::{LabEvent, LabEventKind};
use crate::scenario::artifacts::availability::Availability;
use crate::scenario::artifacts::facts::{LabPlace, RunFacts, TreeComparison};
use crate::scenario::artifacts::record::LoadRecord;
use crate::scenario::artifacts::recovery::{Recovery, convergence_period};
use crate::scenario::spec::expect::Measurements;

/// What a run measured. Times are in microseconds on the event timeline.
pub(super) struct RunFigures {
    pub(super) measured: Measurements,
    /// The times between two acknowledged writes of any client. Empty if the run had no writers,
    /// because the ensemble may then have been idle.
    pub(super) write_pauses: Vec<Range<u64>>,
    /// When the last fault ended, which may be long before the run's final heal.
    pub(super) healed_us: Option<u64>,
    pub(super) recovery: Recovery,
}

impl RunFigures {
    pub(super) fn new(
        run: &RunEvidence,
        clients: &ClientExperience,
        rules: &OutageRules,
        canaries: Option<&Availability>,
    ) -> Self {
        let facts = &run.facts;
        let summary = facts.load_summary();
        let to_us = |ms: f64| (ms * 1000.0).round() as u64;

        let mut write_pauses = Vec::new();
        if facts.setup.has_writers {
            let of_workload = clients.write_acks_us.iter().copied();
            write_pauses = gaps(
                facts.sessions.write_acks_us().chain(of_workload),
                &clients.during,
            );
        }
        let longest_us = write_pauses
            .iter()
            .map(|pause| pause.end - pause.start)
            .max();
        let own_gaps_ms = [
            summary.map(|load| load.longest_gap_ms),
            canaries.map(|all| all.longest_gap_ms),
        ];
        let longest_us = longest_us.or(own_gaps_ms.into_iter().flatten().map(to_us).min());

        // The reload is a check, so its restart and election are not part of the measurements.
        let reload_us = facts.convergence.reload_us.unwrap_or(u64::MAX);
        let events = Vec::from_iter(
            run.events
                .iter()
                .filter(|event| event.t_us < reload_us)
                .cloned(),
        );

        // The servers' status ends neither of these times while the writers still wait.
        let converging = convergence_period(&events, &run.samples, facts.begin_us);
        let recovery_us = converging.as_ref().map_or(0, |period| {
            let open = write_pauses
                .iter()
                .find(|pause| pause.contains(&period.end));
            open.map_or(period.end, |pause| pause.end) - period.start
        });
        let sees_all_faults = !matches!(
            facts.setup.place,
            LabPlace::Kubernetes { .. }
                | LabPlace::Existing {
                    had_faults: true,
                    ..
                }
        );
        let judged_pauses = write_pauses.iter().filter(|_| sees_all_faults);
        let quorum_wait_us = judged_pauses
            .map(|pause| rules.longest_with_majority_us(pause))
            .max();

        let interval_us =
            u64::from(facts.setup.clients) * 1_000_000 / u64::from(facts.setup.rate.max(1));
        let measured = Measurements {
            longest_write_gap_us: longest_us.unwrap_or(0),
            p99: summary.map_or(0, |load| {
                to_us(load.p99_ms).max(clients.p99_us(interval_us))
            }),
            sessions_lost: canaries.map_or(clients.expired.len(), |all| all.expired_on_healthy)
                as u64,
            epoch_bumps: count_new_epochs(&events, facts.begin_us),
            time_to_converge_us: facts
                .convergence
                .time_to_converge_us
                .map(|us| us.max(recovery_us)),
            quorum_regain_time_us: longest_quorum_regain_us(&events, facts.begin_us)
                .map(|us| us.max(quorum_wait_us.unwrap_or(0))),
            ops_ok: summary.map_or(0, |load| load.ok),
        };
        Self {
            measured,
            write_pauses,
            healed_us: converging.map(|period| period.start),
            recovery: recovery(run, &events).with_convergence_time(recovery_us),
        }
    }

    /// Returns the statistics for `run.json`, which are empty unless the workload finished.
    pub(super) fn load_record(&self, facts: &RunFacts) -> LoadRecord {
        let Some(summary) = facts.load_summary() else {
            return LoadRecord::default();
        };
        LoadRecord {
            clients: summary.clients,
            foreign: summary.foreign,
            ops: summary.ok + summary.failed + summary.unknown,
            ok: summary.ok,
            failed: summary.failed,
            unknown: summary.unknown,
            p50_ms: summary.p50_ms,
            p99_ms: ms(self.measured.p99),
            longest_gap_ms: ms(self.measured.longest_write_gap_us),
        }
    }
}

fn recovery(run: &RunEvidence, events: &[LabEvent]) -> Recovery {
    let convergence = &run.facts.convergence;
    let have_caught_up = convergence
        .is_fully_healed
        .then_some(!convergence.is_unrecovered());
    let (converged, equal_trees) = match convergence.trees {
        TreeComparison::Equal(_, count) => (have_caught_up, Some(count)),
        TreeComparison::Different(..) => (Some(false), None),
        TreeComparison::Unknown | TreeComparison::Unreadable(_) => (have_caught_up, None),
    };
    Recovery::new(
        events,
        &run.samples,
        run.facts.begin_us,
        converged,
        equal_trees,
    )
}

/// Counts the epochs established since `begin_us`.
fn count_new_epochs(events: &[LabEvent], begin_us: u64) -> u64 {
    let later = events.iter().filter(|event| event.t_us >= begin_us);
    let bumps = later.filter(|event| matches!(event.kind, LabEventKind::EpochBumped { .. }));
    bumps.count() as u64
}

/// Returns the longest time to regain a lost quorum, counted from the loss or from the last heal or
/// node start after it. Returns `None` if a quorum was never regained.
fn longest_quorum_regain_us(events: &[LabEvent], begin_us: u64) -> Option<u64> {
    let mut since: Option<u64> = None;
    let mut longest = 0;
    for event in events.iter().filter(|event| event.t_us >= begin_us) {
        match &event.kind {
            LabEventKind::QuorumLost { .. } => since = Some(event.t_us),
            LabEventKind::FaultOff { .. } | LabEventKind::NodeSpawned { .. } => {
                since = since.map(|_| event.t_us);
            }
            LabEventKind::QuorumRegained { .. } => {
                if let Some(from) = since.take() {
                    longest = longest.max(event.t_us.saturating_sub(from));
                }
            }
            _ => {}
        }
    }
    match since {
        Some(_) => None,
        None => Some(longest),
    }
}
