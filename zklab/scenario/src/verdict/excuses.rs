//! Decides whether something other than the servers explains all missed expectations.

use zklab_account::join_names;
use zklab_ensemble::fault::amount::Unit;

use super::availability::has_unsound_links;
use super::client_limits::app_losses;
use super::figures::RunFigures;
use super::findings::Excuse;
use super::outages::OutageRules;
use super::slow_host::{HostDelays, timeout_elections_us};
use super::{Findings, exits};
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::facts::LabPlace;
use crate::artifacts::record::RunRecord;
use crate::spec::expect::{Period, Timing};
use crate::spec::limit_table::Limit;

/// CPU pressure, in percent, above which the host counts as overloaded.
const CPU_PRESSURE_MAX: u64 = 75;

/// Returns why the missed expectations cannot be blamed on the servers, if they cannot.
pub(super) fn find(
    run: &RunEvidence,
    record: &RunRecord,
    figures: &RunFigures,
    rules: &OutageRules,
    findings: &Findings,
) -> Option<Excuse> {
    let refusing = exits::nodes_refusing_corrupt_data(&run.events);
    if refusing.len() * 2 >= usize::from(record.nodes) {
        let names = join_names(&refusing);
        let reason = format!("no quorum is left: {names} refused corrupted data");
        return Some(Excuse::Setup(reason));
    }

    // No heal removes a profile, so its links are all that the first state has.
    if has_unsound_links(&run.facts, 0)
        && run.facts.setup.place == LabPlace::Own
        && findings.missed().all(|result| result.is_about_recovery())
    {
        let reason = "the links of lab.profile can cause timeouts";
        return Some(Excuse::Setup(reason.to_owned()));
    }
    if run.facts.setup.place == (LabPlace::Kubernetes { awaited_pods: true })
        && findings.missed().all(|result| {
            Limit::of_result(&result.what).is_some_and(|limit| limit.is_missed_in_outage)
        })
    {
        let reason = "the quorum had to wait for Kubernetes to start pods";
        return Some(Excuse::Setup(reason.to_owned()));
    }
    blame_host(run, record, figures, rules, findings).map(Excuse::SlowHost)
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
        workload: 0..facts.end_us,
        convergence: figures
            .account
            .healed_us
            .unwrap_or(u64::MAX)
            .min(final_heal_us)..facts.end_us,
        long_write_pauses,
        session_timeout_us: facts.setup.session_timeout_us,
        app_silences: Vec::from_iter(
            app_losses(&figures.account).map(|loss| (loss.from_us..loss.to_us, loss.timeout_us)),
        ),
        leader_timeout_us: rules.allowed.leader_timeout_us,
    };
    if !facts
        .steps
        .failed
        .iter()
        .all(|(step, _)| may_have_delayed(run, &delays, step))
    {
        return None;
    }
    let lost_us = delays.explain_all(findings.missed().map(|result| result.timing))?;

    // `StallMessage` parses the first of these reasons.
    let longest_us = (record.host_stall_max_ms * 1000.0).round() as u64;
    let stall_us = lost_us.max(longest_us);
    let limit_us = (record.host_stall_limit_ms * 1000.0).round() as u64;
    if stall_us > limit_us {
        let is_sum = lost_us / 1000 > longest_us / 1000;
        let scope = if is_sum { " in total" } else { "" };
        return Some(format!(
            "host stall {} ms{scope} > {}",
            stall_us / 1000,
            Unit::Time.render(limit_us)
        ));
    }
    overload_percent.map(|percent| format!("tasks waited for a CPU {percent} % of the time"))
}

/// Returns true if the host can have caused the failure of a step, by a delay before that failure.
fn may_have_delayed(run: &RunEvidence, delays: &HostDelays, step: &str) -> bool {
    if run.facts.steps.rejected.iter().any(|id| id == step) {
        return false;
    }

    let failure = run
        .schedule
        .iter()
        .rfind(|line| line.step == step && !line.ok);
    let failed_us = failure.map_or(run.facts.end_us, |line| line.t_us);
    delays
        .explain_timeout(&(0..failed_us), delays.leader_timeout_us)
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::artifacts::omission::Omission;
    use crate::verdict::findings::{USE_QUIETER_HOST, is_spoiled_by_host, missed};

    #[test]
    fn only_the_host_spoils_a_case_and_only_if_every_step_had_an_effect() {
        let miss = |excuse| Findings {
            expects: vec![missed("writes", String::new(), String::new())],
            excuse: Some(excuse),
            ..Findings::default()
        };
        // The host can be slow in a run that has missed nothing.
        let omit = |advice| Findings {
            omissions: vec![Omission::required("why", advice)],
            excuse: Some(Excuse::SlowHost(String::new())),
            ..Findings::default()
        };

        for (mut findings, is_spoiled) in [
            (miss(Excuse::SlowHost(String::new())), true),
            (miss(Excuse::Setup(String::new())), false),
            (omit(USE_QUIETER_HOST), true),
            (omit("add writes to load.mix"), false),
        ] {
            assert_eq!(is_spoiled_by_host(&findings), is_spoiled, "{findings:?}");
            findings.steps_without_effect.push("s1".to_owned());
            assert!(!is_spoiled_by_host(&findings), "{findings:?}");
        }
    }
}
