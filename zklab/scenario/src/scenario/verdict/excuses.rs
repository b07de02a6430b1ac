//! Decides whether something other than the servers explains all missed expectations.

use super::availability::has_unsound_links;
use super::figures::RunFigures;
use super::outages::OutageRules;
use super::slow_host::{HostDelays, timeout_elections_us};
use super::{Findings, exits};
use crate::fault::amount::Unit;
use crate::observe::waterfall::join_names;
use crate::scenario::artifacts::evidence::RunEvidence;
use crate::scenario::artifacts::facts::LabPlace;
use crate::scenario::artifacts::record::RunRecord;
use crate::scenario::spec::expect::{Period, Timing};

/// CPU pressure, in percent, above which the host counts as overloaded.
const CPU_PRESSURE_MAX: u64 = 75;
/// The expectations that a slow start of pods can violate.
const OUTAGE_EXPECTATIONS: [&str; 3] = ["no_writes_max", "sessions_lost", "p99_max"];

/// Returns why the missed expectations cannot be blamed on the servers, if they cannot.
pub(super) fn find(
    run: &RunEvidence,
    record: &RunRecord,
    figures: &RunFigures,
    rules: &OutageRules,
    findings: &Findings,
) -> Option<String> {
    let refusing = exits::nodes_refusing_corrupt_data(&run.events);
    if refusing.len() * 2 >= usize::from(record.nodes) {
        let names = join_names(&refusing);
        return Some(format!("no quorum is left: {names} refused corrupted data"));
    }

    // No heal removes a profile, so its links are all that the first state has.
    if has_unsound_links(&run.facts, 0)
        && run.facts.setup.place == LabPlace::Own
        && findings.missed().all(|result| result.is_about_recovery())
    {
        return Some("the links of lab.profile can cause timeouts".to_owned());
    }
    if run.facts.setup.place == (LabPlace::Kubernetes { awaited_pods: true })
        && findings
            .missed()
            .all(|result| OUTAGE_EXPECTATIONS.contains(&result.what.as_str()))
    {
        return Some("the quorum had to wait for Kubernetes to start pods".to_owned());
    }
    blame_host(run, record, figures, rules, findings)
}

fn blame_host(
    run: &RunEvidence,
    record: &RunRecord,
    figures: &RunFigures,
    rules: &OutageRules,
    findings: &Findings,
) -> Option<String> {
    let facts = &run.facts;
    let pause_limit_us = findings.missed().find_map(|result| match result.timing {
        Timing::Duration {
            during: Period::WritePause,
            limit_us,
            ..
        } => Some(limit_us),
        _ => None,
    });
    let mut long_write_pauses = figures.write_pauses.clone();
    long_write_pauses.retain(|pause| pause.end - pause.start > pause_limit_us.unwrap_or(u64::MAX));

    let final_heal_us = facts.convergence.begin_us.unwrap_or(0);
    let measured = facts.begin_us..facts.convergence.reload_us.unwrap_or(u64::MAX);
    let overload_percent = record
        .host_busy_percent
        .filter(|percent| *percent > CPU_PRESSURE_MAX);
    let delays = HostDelays {
        election_times_us: timeout_elections_us(&run.events, &measured),
        measurements: rules.lost.clone(),
        is_overloaded: overload_percent.is_some(),
        workload: 0..facts.end_us,
        convergence: figures
            .account
            .healed_us
            .unwrap_or(u64::MAX)
            .min(final_heal_us)..facts.end_us,
        long_write_pauses,
        session_timeout_us: facts.setup.session_timeout_us,
        leader_timeout_us: rules.allowed.leader_timeout_us,
    };
    let lost_us = delays.explain_all(findings.missed().map(|result| result.timing))?;

    // `StallMessage` parses the first of these reasons.
    let stall_us = lost_us.max((record.host_stall_max_ms * 1000.0).round() as u64);
    let limit_us = (record.host_stall_limit_ms * 1000.0).round() as u64;
    if stall_us > limit_us {
        return Some(format!(
            "host stall {} ms > {}",
            stall_us / 1000,
            Unit::Time.render(limit_us)
        ));
    }
    overload_percent.map(|percent| format!("tasks waited for a CPU {percent} % of the time"))
}
