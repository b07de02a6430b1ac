//! Compares a run's figures with the limits of its scenario, and with what every run must achieve.

use super::Findings;
use super::consistency::cut_short;
use super::takeovers::longest_takeover_us;
use crate::fault::amount::Unit;
use crate::scenario::artifacts::facts::{OwnerFacts, RunFacts, WaitEnd};
use crate::scenario::artifacts::omission::Omission;
use crate::scenario::spec::expect::{
    self, APPLICATION_PREFIX, ExpectationResult, Expectations, NO_OWNER_MAX, Period, TAKEOVER_MAX,
    Timing,
};
use crate::scenario::spec::limits::ScenarioLimits;

/// Returns the omission of a limit or a check that was added to the scenario after the run.
pub(super) fn not_recorded() -> Omission {
    Omission::required("the run did not record it", "replay the case")
}

/// Evaluates `takeover_max` and `no_owner_max`.
pub(super) fn check_owners(owners: &OwnerFacts, limits: &Expectations, findings: &mut Findings) {
    let takeovers = limits.takeover_max.iter().map(|(pattern, limit_us)| {
        let records = owners.takeovers.get(pattern).map(Vec::from_iter);
        let got = records.map(|records| longest_takeover_us(&records, *limit_us));
        (TAKEOVER_MAX, pattern, limit_us, got)
    });
    let gaps = limits.no_owner_max.iter().map(|(pattern, limit_us)| {
        let got = owners.longest_gaps_us.get(pattern).cloned();
        (NO_OWNER_MAX, pattern, limit_us, got)
    });

    for (key, pattern, limit_us, got) in takeovers.chain(gaps) {
        match got {
            Some(got) => findings
                .expects
                .push(expect::evaluate_owner_limit(key, pattern, *limit_us, &got)),
            None => findings.add_omission(&format!("{key} {pattern}"), not_recorded()),
        }
    }
}

/// Evaluates the final steps that have a time limit.
pub(super) fn check_final_steps(
    facts: &RunFacts,
    limits: &ScenarioLimits,
    findings: &mut Findings,
) {
    let mut waits = facts.convergence.waits.clone();
    for (what, limit_us) in limits.then.iter().filter_map(|step| step.limit()) {
        let index = waits.iter().position(|wait| wait.what == what);
        let got_us = match index.map(|index| waits.remove(index).end) {
            Some(WaitEnd::Reached(us)) => Some(us),
            _ if facts.cut_short_by.is_some() => {
                findings.add_omission("final steps", cut_short());
                continue;
            }
            Some(WaitEnd::TimedOut(us)) if us >= limit_us => None,
            // The `digest` check reports that, as a violation or as a gap.
            Some(WaitEnd::TreesNotEqual) if limits.check.digest => continue,
            Some(WaitEnd::TreesNotEqual) => None,
            Some(WaitEnd::TimedOut(us)) => {
                let why = format!("the run waited only {}", Unit::Time.render(us));
                findings.add_omission(what, Omission::required(why, "replay the case"));
                continue;
            }
            None => {
                findings.add_omission(what, not_recorded());
                continue;
            }
        };

        findings.expects.push(ExpectationResult {
            what: what.to_owned(),
            wanted: format!("within {}", Unit::Time.render(limit_us)),
            got: got_us.map_or_else(|| "timed out".to_owned(), |us| Unit::Time.render(us)),
            ok: got_us.is_some_and(|us| us <= limit_us),
            timing: Timing::Duration {
                during: Period::Convergence,
                limit_us,
                got_us,
            },
        });
    }
}

/// Returns the results of what every run must achieve: all steps and required programs succeed, all
/// nodes recover, and the final state is readable.
pub(super) fn implicit_expectations(facts: &RunFacts) -> Vec<ExpectationResult> {
    let unmet = |what: &str, wanted: &str, got: &str| ExpectationResult {
        what: what.to_owned(),
        wanted: wanted.to_owned(),
        got: got.to_owned(),
        ok: false,
        timing: Timing::Unmeasured,
    };

    let mut results = Vec::new();
    for (step, why) in &facts.steps.failed {
        results.push(unmet(&format!("step {step}"), "done", why));
    }
    if facts.convergence.is_unrecovered() {
        results.push(ExpectationResult {
            timing: Timing::Duration {
                during: Period::Convergence,
                limit_us: 0,
                got_us: None,
            },
            ..unmet(
                "all serve",
                "every server to serve again",
                "timed out after the heal",
            )
        });
    }
    match &facts.workload.result {
        Some(Err(cause)) => results.push(unmet("load", "completion", cause)),
        Some(Ok(summary)) if summary.end.is_none() => {
            results.push(unmet("end state", "readable", "unavailable"));
        }
        _ => {}
    }

    for (program, _) in facts
        .steps
        .programs
        .iter()
        .filter(|(_, is_required)| *is_required)
    {
        let name = match program.step.as_str() {
            "" => None,
            app if app.starts_with(APPLICATION_PREFIX) => Some(app.to_owned()),
            step => Some(format!("step {step}")),
        };
        results.push(ExpectationResult::for_program(
            name,
            program.end.clone(),
            program.ok,
        ));
    }
    results
}

/// Adds the results, except those that the rest of an unfinished run could have changed.
pub(super) fn add_decided(
    results: Vec<ExpectationResult>,
    facts: &RunFacts,
    findings: &mut Findings,
) {
    for result in results {
        let has_succeeded = result.ok && result.is_about_program();
        if facts.cut_short_by.is_none() || has_succeeded || is_missed_for_good(&result, facts) {
            findings.expects.push(result);
        } else {
            findings.add_omission(&result.what, cut_short());
        }
    }
}

fn is_missed_for_good(result: &ExpectationResult, facts: &RunFacts) -> bool {
    !result.ok
        && match result.timing {
            Timing::Duration { got_us, .. } => got_us.is_some(),
            // The canaries' figures, which this limit would refer to, are lost.
            Timing::Sessions => facts.setup.canary_timeouts_us.is_empty(),
            Timing::Elections { extra } => extra > 0,
            Timing::Operations { .. } => false,
            // The interrupt of `zklab test` also ends its commands.
            Timing::Unmeasured => !facts.setup.has_test_command,
        }
}
