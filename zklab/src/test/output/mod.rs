//! Terminal output of `zklab test`. It goes to stderr, because stdout belongs to the user's
//! command.

pub(crate) mod failure;
pub(crate) mod sweep;

use std::collections::BTreeMap;

use serde_json::json;
use zklab_account::views::elections::ElectionOutcome;
use zklab_base::event::FaultKind;
use zklab_base::time_text::format_ms;
use zklab_net::traffic::count_noun;
use zklab_net::traffic::experience::ExperiencedFaultCounts;
use zklab_scenario::apptest::AppTest;
use zklab_scenario::apptest::rotation::count_lost_responses;
use zklab_scenario::apptest::service::VERIFICATION;
use zklab_scenario::artifacts::omission::Omission;
use zklab_scenario::spec::expect;
use zklab_scenario::{ApplicationSummary, Case, RunRecord, Verdict};

use self::failure::FailureContext;
use crate::output::Printer;
use crate::report::case_account::CaseAccount;
use crate::report::run::{RunData, RunTimeline};
use crate::report::takeover;

/// An election that produced a leader.
struct WonElection {
    leader: String,
    epoch: i64,
    ms: f64,
}

/// Formats what the application experienced as a line of the result.
pub(super) fn experience_line(experience: &ExperiencedFaultCounts) -> String {
    format!("the application experienced {experience}")
}

/// Prints the lab, seed and faults before the user's command starts.
pub(crate) fn print_start(out: &Printer, case: &Case, test: &AppTest) {
    let plan = &case.plan;
    let lab = match case.place.existing() {
        Some(existing) => format!("lab {}", existing.name),
        None => count_noun(plan.total_nodes().into(), "server"),
    };
    let faults = match (&test.rotation, plan.steps.as_slice()) {
        (Some(rotation), _) => {
            let names: Vec<&str> = rotation.faults.iter().map(|fault| fault.name()).collect();
            format!("repeating: {}", names.join(", "))
        }
        (None, []) => "no faults".to_owned(),
        (None, _) if test.is_single_round => format!("once: the faults of {:?}", plan.name),
        (None, [one]) => format!("repeating: {}", one.text()),
        (None, _) => format!("repeating: the faults of {:?}", plan.name),
    };
    out.stderr_line(&format!("{lab}, seed {}; {faults}", plan.seed));
    if let Some(ready) = &test.service.ready {
        out.stderr_line(&format!(
            "the faults start when `{ready}` succeeds, and last for at least one round"
        ));
    }
}

/// Prints the result after the user's command has exited and the lab has stopped.
pub(crate) fn print_result(
    out: &Printer,
    record: &RunRecord,
    summary: &ApplicationSummary,
    is_dir_kept: bool,
) {
    let timeline = RunData::read(record.folder.as_ref()).map_or_else(
        |_| RunTimeline::default(),
        |folder| RunTimeline::of(&folder),
    );
    let won = won_elections(&timeline);
    let command = record.programs.iter().find(|ran| ran.step.is_empty());
    let context = FailureContext::of(record, &timeline.faults);

    let elections = won
        .iter()
        .map(|won| json!({"leader": won.leader, "epoch": won.epoch, "ms": won.ms}));
    out.json(&json!({
        "v": 1,
        "cmd": "test",
        "verdict": record.verdict,
        "exit": record.exit,
        "message": record.message,
        "command": command,
        "programs": record.programs,
        "faults": record.faults,
        "active_faults": context.active_faults,
        "app_output": context.app_output,
        "elections": Vec::from_iter(elections),
        "account": record.account,
        "experience": summary.experience,
        "applications": record.applications,
        "warnings": summary.warnings,
        "notices": Vec::from_iter(summary.notices.iter().cloned().chain(summary.untested_reason())),
        "seed": record.seed,
        "server": record.server,
        "folder": is_dir_kept.then_some(&record.folder),
    }));

    if record.verdict == Verdict::Interrupted {
        let after = format_ms(command.map_or(0.0, |ran| ran.ms));
        out.stderr_line(&format!("interrupted after {after}; no checks were run"));
    } else {
        print_programs(out, record, summary);
        print_ensemble(out, record, summary);
    }
    print_warnings(out, summary, command.is_some_and(|ran| ran.ok));
    context.print(out, record);
    print_costs(out, record, summary, &timeline);

    if is_dir_kept {
        out.stderr_line(&format!("report: {}/report.html", record.folder));
    }
    if record.verdict != Verdict::Pass {
        out.stderr_line(&format!(
            "reproduce: {}",
            out.complete_command(&record.repro)
        ));
    }
}

/// Prints the faults, and what they cost the ensemble and the application.
fn print_costs(
    out: &Printer,
    record: &RunRecord,
    summary: &ApplicationSummary,
    timeline: &RunTimeline,
) {
    let mut lines = vec![faults(record, timeline)];
    lines.extend(summary.experience.as_ref().map(experience_line));
    if let Some(case) = CaseAccount::of(record) {
        let out = Printer {
            paint: out.stderr_colorizer(),
            ..out.clone()
        };
        lines.extend(case.terminal_lines(&out, 0, true));
    }

    lines.extend(takeover::terminal_lines(&record.applications));
    lines.extend(crate::run::output::met_owner_limits(record));
    lines.extend(
        summary
            .notices
            .iter()
            .map(|notice| format!("note: {notice}")),
    );
    out.stderr_line(&lines.join("\n"));
}

fn print_warnings(out: &Printer, summary: &ApplicationSummary, has_command_passed: bool) {
    let warnings = summary.warnings.iter().map(|one| one.message.clone());
    let untested = summary.untested_reason().filter(|_| has_command_passed);
    for warning in warnings.chain(untested) {
        out.stderr_line(&format!(
            "{} {warning}",
            out.stderr_colorizer().yellow("WARN")
        ));
    }
}

fn mark(out: &Printer, is_good: bool) -> String {
    let paint = out.stderr_colorizer();
    if is_good {
        paint.green("PASS")
    } else {
        paint.red("FAIL")
    }
}

/// Prints the result of the user's command, and of the other programs that failed.
fn print_programs(out: &Printer, record: &RunRecord, summary: &ApplicationSummary) {
    let (command, others): (Vec<_>, Vec<_>) =
        record.programs.iter().partition(|ran| ran.step.is_empty());
    let others = others
        .into_iter()
        .filter(|ran| ran.step == VERIFICATION || !ran.ok);
    for ran in command.into_iter().chain(others) {
        let name = if ran.step.is_empty() {
            "your command"
        } else {
            &ran.step
        };
        let text = format!("{} after {}", ran.end, format_ms(ran.ms));
        out.stderr_line(&format!("{} {name}: {text}", mark(out, ran.ok)));
        for line in &ran.tail {
            out.stderr_line(&format!("     | {}", sweep::printable(line)));
        }
    }

    if record.verdict != Verdict::Failed {
        return;
    }
    if record.programs.iter().all(|ran| ran.ok) {
        let warnings = count_noun(summary.warnings.len(), "warning");
        out.stderr_line(&format!(
            "{} the traffic: {warnings} with --strict",
            mark(out, false)
        ));
    } else if let Some(fault) = summary
        .last_fault
        .as_ref()
        .filter(|_| !summary.policy.is_service)
    {
        out.stderr_line(&format!(
            "     last fault: {fault}; --sweep tries one fault at a time"
        ));
    }
}

/// Prints the result of the checks of the ensemble, unless they all passed.
fn print_ensemble(out: &Printer, record: &RunRecord, summary: &ApplicationSummary) {
    let problems = record.ensemble_problems();
    let is_only_untested = summary.untested_reason().as_ref() == Some(&record.message);
    let is_about_owners = problems
        .iter()
        .all(|problem| expect::is_about_owners(problem));
    let subject = match record.verdict {
        Verdict::Bug | Verdict::Died => "the ensemble",
        _ if is_about_owners && !problems.is_empty() => "the application",
        _ => "the ensemble",
    };

    let line = match record.verdict {
        Verdict::Failed if !problems.is_empty() => {
            format!("{} {subject}: {}", mark(out, false), problems.join("; "))
        }
        Verdict::Inconclusive if !is_only_untested => {
            let mark = out.stderr_colorizer().yellow("INCONCLUSIVE");
            format!("{mark} {subject}: {}", record.message)
        }
        Verdict::Pass if !record.message.is_empty() => format!("note: {}", record.message),
        Verdict::Pass | Verdict::Failed | Verdict::Inconclusive => String::new(),
        _ => format!("{} {subject}: {}", mark(out, false), record.message),
    };
    if !line.is_empty() {
        out.stderr_line(&line);
    }
    if let Some(text) = Omission::describe_beyond(&record.omissions, &line, out.verbose) {
        out.stderr_line(&format!("note: {text}"));
    }
}

/// Returns the elections that produced a leader after the first fault.
fn won_elections(timeline: &RunTimeline) -> Vec<WonElection> {
    let first_us = timeline
        .faults
        .first()
        .map_or(u64::MAX, |fault| fault.from_us);
    let later = timeline.elections.iter();
    let later = later.filter(|election| election.from_us >= first_us);
    later
        .filter_map(|election| match &election.end {
            ElectionOutcome::Won {
                leader,
                epoch,
                at_us,
            } => Some(WonElection {
                leader: leader.clone(),
                epoch: *epoch,
                ms: zklab_base::clock::ms(at_us.saturating_sub(election.from_us)),
            }),
            _ => None,
        })
        .collect()
}

/// Summarizes the faults, such as `12 faults: 10 kill, 2 partition`.
fn faults(record: &RunRecord, timeline: &RunTimeline) -> String {
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    for fault in &timeline.faults {
        let verb = fault.text.split(' ').next().unwrap_or_default();
        let kind = match fault.what {
            FaultKind::Client => verb.to_owned(),
            kind => kind.to_string(),
        };
        *kinds.entry(kind).or_default() += 1;
    }
    if let lost @ 1.. = count_lost_responses(&record.story) {
        kinds.entry("drop-response".to_owned()).or_insert(lost);
    }
    let kinds: Vec<String> = kinds
        .iter()
        .map(|(kind, count)| format!("{count} {kind}"))
        .collect();
    match record.faults {
        0 => "no fault was injected".to_owned(),
        1 => format!("1 fault: {}", kinds.join(", ")),
        count => format!("{count} faults: {}", kinds.join(", ")),
    }
}
