//! The figures of a run, which the limits and the reports share.

use std::ops::Range;

use super::client_experience::ClientExperience;
use super::evidence::RunEvidence;
use super::outages::OutageRules;
use crate::account::{Account, length_us};
use crate::clock::ms;
use crate::load::canaries::WRITE_INTERVAL;
use crate::scenario::artifacts::account;
use crate::scenario::artifacts::coverage::RecoveryCoverage;
use crate::scenario::artifacts::facts::{LabPlace, RunFacts, TreeComparison};
use crate::scenario::artifacts::record::LoadRecord;
use crate::scenario::artifacts::recovery::Recovery;
use crate::scenario::spec::expect::Measurements;

/// What a run measured. Times are in microseconds on the event timeline.
pub(super) struct RunFigures {
    pub(super) measured: Measurements,
    pub(super) write_pauses: Vec<Range<u64>>,
    /// Says which idle time the longest write pause includes, if any.
    pub(super) idle_time_note: Option<String>,
    pub(super) account: Account,
    pub(super) recovery: Recovery,
}

impl RunFigures {
    pub(super) fn new(run: &RunEvidence, clients: &ClientExperience, rules: &OutageRules) -> Self {
        let facts = &run.facts;
        let canaries = run.canaries.as_ref();
        let summary = facts.load_summary();
        let to_us = |ms: f64| (ms * 1000.0).round() as u64;
        let write_pauses = if run.counts_idle_time {
            &clients.write_gaps
        } else {
            &clients.write_pauses
        };
        let mut account = account_of(run, write_pauses);

        // The canaries' writes are not in the history, but end a pause too.
        let of_workload = account.longest_write_pause_us.as_ref().map(length_us);
        let without_writers = canaries.filter(|_| !facts.setup.has_writers);
        let of_canaries = without_writers.map(|all| to_us(all.longest_gap_ms));
        let longest_pause_us = of_workload.into_iter().chain(of_canaries).min();

        let idle_time_note = if of_canaries.is_some() && longest_pause_us == of_canaries {
            Some(format!(
                "the write pause includes up to {} ms between two writes of a canary",
                WRITE_INTERVAL.as_millis()
            ))
        } else if run.counts_idle_time && longest_pause_us.is_some() {
            Some(account::IDLE_TIME_NOTE.to_owned())
        } else {
            None
        };
        account.notes.extend(idle_time_note.clone());

        // The servers' status ends neither of these times while the clients still wait.
        let converging = account.healed_us.zip(account.caught_up_us);
        let converged_us = converging.map(|(healed_us, caught_up_us)| {
            let mut pauses = clients.write_pauses.iter();
            let open = pauses.find(|pause| pause.contains(&caught_up_us));
            open.map_or(caught_up_us, |pause| pause.end) - healed_us
        });
        let sees_all_faults = !matches!(
            facts.setup.place,
            LabPlace::Kubernetes { .. }
                | LabPlace::Existing {
                    had_faults: true,
                    ..
                }
        );
        let quorum_wait_us = (clients.pauses_of_writers.iter())
            .filter(|_| sees_all_faults)
            .map(|pause| rules.longest_with_majority_us(pause))
            .max();

        let interval_us =
            u64::from(facts.setup.clients) * 1_000_000 / u64::from(facts.setup.rate.max(1));
        let measured = Measurements {
            longest_write_pause_us: longest_pause_us,
            p99: summary.map_or(0, |load| {
                to_us(load.p99_ms).max(clients.p99_us(interval_us))
            }),
            sessions_lost: canaries.map_or(clients.expired.len(), |all| all.expired_on_healthy)
                as u64,
            epoch_bumps: account.elections().len() as u64,
            time_to_converge_us: facts
                .convergence
                .time_to_converge_us
                .map(|us| us.max(converged_us.unwrap_or(0))),
            quorum_regain_time_us: account
                .longest_quorum_regain_us()
                .map(|us| us.max(quorum_wait_us.unwrap_or(0))),
            ops_ok: summary.map_or(0, |load| load.ok),
        };
        Self {
            measured,
            write_pauses: write_pauses.clone(),
            idle_time_note,
            recovery: recovery(run, &account, converged_us),
            account,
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
            longest_gap_ms: ms(self.measured.longest_write_pause_us.unwrap_or(0)),
        }
    }
}

/// Returns the account from the first step on. The reload is a check, so its restart and its
/// election are not a part of it.
fn account_of(run: &RunEvidence, write_pauses: &[Range<u64>]) -> Account {
    let facts = &run.facts;
    let reload_us = facts.convergence.reload_us;
    let samples = run.samples.iter();
    let samples = samples.filter_map(|sample| Some((sample.t_us, sample.node, sample.zxid?)));
    let mut samples = Vec::from_iter(samples);
    samples.sort_unstable();

    let mut builder = account::replay(&run.events, &samples, reload_us.unwrap_or(u64::MAX));
    for pause in write_pauses {
        builder.add_write_pause(pause.clone());
    }

    let mut account = builder.account(facts.begin_us..reload_us.unwrap_or(facts.end_us));
    account
        .notes
        .extend(reload_us.map(|_| account::RELOAD_NOTE.to_owned()));
    account
}

fn recovery(run: &RunEvidence, account: &Account, converged_us: Option<u64>) -> Recovery {
    let convergence = &run.facts.convergence;
    let have_caught_up = convergence
        .is_fully_healed
        .then_some(!convergence.is_unrecovered());
    let (converged, equal_trees) = match convergence.trees {
        TreeComparison::Equal(_, count) => (have_caught_up, Some(count)),
        TreeComparison::Different(..) => (Some(false), None),
        TreeComparison::Unknown | TreeComparison::Unreadable(_) => (have_caught_up, None),
    };

    let reload_us = convergence.reload_us.unwrap_or(u64::MAX);
    let events = run.events.iter().filter(|event| event.t_us < reload_us);
    let reached = RecoveryCoverage::of_run(&Vec::from_iter(events.cloned()), run.facts.begin_us);
    Recovery::new(account, converged, converged_us, equal_trees, reached)
}
