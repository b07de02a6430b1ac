//! The figures of a run, which the limits and the reports share.

use std::ops::Range;

use zklab_account::{Account, are_simultaneous, length_us};
use zklab_base::clock::ms;

use super::allowance::session_config;
use super::client_experience::ClientExperience;
use super::client_limits;
use super::outages::OutageRules;
use super::takeovers::longest_takeover_us;
use crate::artifacts::coverage::RecoveryCoverage;
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::facts::{LabPlace, RunFacts, TreeComparison};
use crate::artifacts::record::LoadRecord;
use crate::artifacts::recovery::Recovery;
use crate::artifacts::{account, upgrade};
use crate::spec::expect::{Expectations, TAKEOVER_MAX};
use crate::spec::limit_table::{Measurements, TimesByPath};

/// What a run measured. Times are in microseconds on the event timeline.
pub(super) struct RunFigures {
    pub(super) measured: Measurements,
    pub(super) write_pauses: Vec<Range<u64>>,
    pub(super) account: Account,
    pub(super) recovery: Recovery,
}

impl RunFigures {
    pub(super) fn new(
        run: &RunEvidence,
        clients: &ClientExperience,
        rules: &OutageRules,
        limits: &Expectations,
        own_account: Option<&Account>,
    ) -> Self {
        let facts = &run.facts;
        let canaries = run.canaries.as_ref();
        let summary = facts.load_summary();
        let pauses = &clients.write_pauses;
        let mut account = account::of_run(facts, &run.account_events(), pauses);
        account.unexplained_pause_us =
            find_unexplained_pause(facts, &account, &pauses.of_writers, rules);
        if let Some(own) = own_account {
            account = upgrade::complete_account(own, &account);
        }

        // `kill-leader` and a restart measure only their own pauses, which cannot confirm a limit.
        let longest_pause = account.longest_write_pause_us.as_ref();
        let longest_pause = longest_pause.filter(|_| !pauses.reported.is_empty());

        let interval_us =
            u64::from(facts.setup.clients) * 1_000_000 / u64::from(facts.setup.rate.max(1));
        let measured = Measurements {
            longest_write_pause_us: longest_pause.map(length_us),
            p99: summary.map_or(0, |load| {
                let recorded_us = (load.p99_ms * 1000.0).round() as u64;
                recorded_us.max(clients.p99_us(interval_us))
            }),
            sessions_lost: canaries.map_or(clients.expired.len(), |all| all.expired_on_healthy)
                as u64,
            epoch_bumps: account.elections().len() as u64,
            time_to_converge_us: account.convergence_us,
            quorum_regain_time_us: account.longest_quorum_regain_us(),
            ops_ok: summary.map_or(0, |load| load.ok),
            longest_takeovers_us: longest_takeovers(facts, limits),
            longest_owner_gaps_us: facts.owners.longest_gaps_us.clone(),
            ..client_limits::measure(&account)
        };
        Self {
            measured,
            write_pauses: pauses.reported.clone(),
            recovery: recovery(run, &account),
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

/// Returns the longest takeover of each path. Its limit decides which faults an owner may survive.
fn longest_takeovers(facts: &RunFacts, limits: &Expectations) -> TimesByPath {
    let times = limits
        .times_by_path(TAKEOVER_MAX)
        .iter()
        .filter_map(|(path, limit_us)| {
            let records = Vec::from_iter(facts.owners.takeovers.get(path)?);
            Some((path.clone(), longest_takeover_us(&records, *limit_us)))
        });
    times.collect()
}

/// Returns the longest wait of the writers while the faults permitted writes, if it exceeds the
/// time to regain the quorum by more than a tick. A leader that only claims to serve has no outage.
/// Otherwise returns such a part of an outage, if a heal that the quorum did not need hides it.
fn find_unexplained_pause(
    facts: &RunFacts,
    account: &Account,
    pauses: &[Range<u64>],
    rules: &OutageRules,
) -> Option<Range<u64>> {
    let has_unseen_faults = matches!(
        facts.setup.place,
        LabPlace::Kubernetes { .. }
            | LabPlace::Existing {
                had_faults: true,
                ..
            }
    );
    if has_unseen_faults {
        return None;
    }

    let regain_us = account.longest_quorum_regain_us()?;
    let longest_beyond = |periods: &[Range<u64>], explained_us: u64| {
        let parts = (periods.iter()).filter_map(|period| rules.longest_with_majority(period));
        (parts.max_by_key(length_us)).filter(|part| length_us(part) > explained_us)
    };

    let outages = account
        .outages()
        .map(|outage| outage.during(account.end_us));
    let of_outages = longest_beyond(&Vec::from_iter(outages), regain_us);
    let of_outages = of_outages.filter(|part| !are_simultaneous(length_us(part), regain_us));
    longest_beyond(pauses, regain_us + session_config(facts).tick_us).or(of_outages)
}

fn recovery(run: &RunEvidence, account: &Account) -> Recovery {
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
    let mut recovery = Recovery::new(account, converged, equal_trees, reached);

    // An earlier release has recorded too little.
    if run
        .facts
        .load_summary()
        .is_some_and(|load| load.situations.is_some())
    {
        recovery.situations = super::situations::collect(&run.events, &run.facts);
    }
    recovery
}
