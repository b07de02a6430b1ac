//! Compares a run's figures with the limits of its scenario, and with what every run must achieve.

use zklab_ensemble::fault::amount::Unit;

use super::Findings;
use super::findings::{cut_short, not_recorded};
use crate::artifacts::facts::{RunFacts, WaitEnd};
use crate::artifacts::omission::Omission;
use crate::spec::checks;
use crate::spec::expect::{ExpectationResult, Expectations, Period, Timing};
use crate::spec::limit::compare_time;
use crate::spec::limit_table::{Measurements, MissingFigure};
use crate::spec::limits::ScenarioLimits;

/// Evaluates the limits of `expect`.
pub(super) fn check_limits(
    limits: &Expectations,
    measured: &Measurements,
    facts: &RunFacts,
    findings: &mut Findings,
) {
    let mut results = Vec::new();
    for evaluation in limits.evaluate(measured) {
        match evaluation {
            Ok(result) => results.push(result),
            Err((name, missing)) => findings.add_omission(&name, omission_of(missing)),
        }
    }
    add_decided(results, facts, findings);
}

fn omission_of(missing: MissingFigure) -> Omission {
    match missing {
        MissingFigure::NoWrites => Omission::required("no client wrote", "add writes to load.mix"),
        MissingFigure::NotRecorded => not_recorded(),
        MissingFigure::HiddenClients => Omission::required(
            "the lab could not measure every client",
            "use clients without TLS, in a local lab whose network is not loopback",
        ),
        MissingFigure::OpenWait => Omission::required(
            "a client had not returned when the lab stopped following it",
            "let it reconnect or exit",
        ),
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
            Some(WaitEnd::TreesNotEqual) if limits.check.is_on(checks::DIGEST) => continue,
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
            wanted: format!("within {}", Unit::Time.render(limit_us)),
            ..compare_time(
                what,
                limit_us,
                got_us.ok_or("timed out"),
                Period::Convergence,
            )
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
        numbers: None,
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
        results.push(program.expectation());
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
            Timing::AppSessions { extra } | Timing::Elections { extra } => extra > 0,
            Timing::Operations { .. } => false,
            // The interrupt of `zklab test` also ends its commands.
            Timing::Unmeasured => !facts.setup.has_test_command,
        }
}
