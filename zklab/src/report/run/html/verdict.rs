//! The first section of the report: the verdict, its evidence, and how to reproduce it.

use anstream::adapter::strip_str;
use zklab_base::event::{LabEvent, LabEventKind, sync_mode_name};
use zklab_base::time_text::{format_duration, format_exact_offset, format_ms};
use zklab_scenario::artifacts::omission::Omission;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::{CheckStatus, Verdict};

use super::{account, root_cause, violations};
use crate::output::markup::Markup;
use crate::output::page::Table;
use crate::output::text::capitalize;
use crate::report::analysis::root_cause::RootCause;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::analysis::witness::WitnessEntry;
use crate::report::analysis::{rule_text, time_text};
use crate::report::case_account::{CaseAccount, traffic_warnings};

/// How long before the first witness operation events are listed as possible causes.
const LOOKBACK_US: u64 = 1_500_000;
/// Maximum number of preceding events to list.
const PRECEDING_MAX: usize = 14;

/// Writes the page header: the verdict, the scenario and the key facts.
pub(super) fn header(page: &mut Markup, run_dir: &RunData, analysis: &RootCause) {
    let run = &run_dir.run;
    let class = format!("verdict {}", run.verdict);
    page.open("header", &[]);
    page.open("p", &[("class", &class)]);
    page.element("strong", &[], run.title());
    if run.verdict == Verdict::Bug || !analysis.findings.is_empty() {
        page.text(analysis.headline(run));
    }
    page.close("p");

    let name = if run.name.is_empty() {
        "Unnamed run"
    } else {
        &run.name
    };
    page.element("h1", &[], name);

    let mut facts = Vec::new();
    if !run.is_live() {
        facts.push(format!("seed {}", run.seed));
    }
    facts.push(run.server.clone());
    if run.nodes > 0 {
        let observers = match run.observers {
            0 => String::new(),
            1 => " and 1 observer".to_owned(),
            more => format!(" and {more} observers"),
        };
        let voters = if run.nodes == 1 { "voter" } else { "voters" };
        facts.push(format!("{} {voters}{observers}", run.nodes));
    }
    if !run.net.is_empty() {
        facts.push(format!("network {}", run.net));
    }
    if run.ms > 0.0 {
        facts.push(format!("duration {}", format_ms(run.ms)));
    }
    facts.push(time_text::format_utc(&run.started));
    facts.retain(|fact| !fact.is_empty());
    page.element("p", &[("class", &"facts")], facts.join(" · "));
    page.close("header");
}

/// Writes the failure and its evidence or, for a run that passed, a summary. Ends with the commands
/// to reproduce the run.
pub(super) fn verdict_section(
    page: &mut Markup,
    run_dir: &RunData,
    timeline: &RunTimeline,
    witness: &[WitnessEntry],
    analysis: &RootCause,
) {
    let run = &run_dir.run;
    let class = format!("card {}", run.verdict);
    page.open("section", &[("id", &"verdict"), ("class", &class)]);

    let has_failed = run.verdict != Verdict::Pass && !run.is_live();
    if has_failed {
        page.element("h2", &[], heading(run.verdict));
        message(page, run_dir);
    }

    let case = CaseAccount::of(run);
    if let Some(case) = &case {
        account::write_summary(page, case);
        account::write_failure(page, case);
    }
    if run.is_live() {
        labeled_paragraph(page, "Now", &run.message);
    }
    if let Some(settings) = case.and_then(|case| case.account.describe_settings()) {
        page.element("p", &[("class", &"note")], capitalize(&settings));
    }

    if run.verdict == Verdict::Pass {
        page.element("p", &[("class", &"note")], pass_summary(run_dir));
        warn_incomplete(page, run_dir);
    } else if has_failed {
        warn_incomplete(page, run_dir);

        if let Some(meaning) = rule_text::describe_rule(run.root_rule()) {
            labeled_paragraph(page, "Guarantee", meaning.guarantee);
            if analysis.findings.is_empty() {
                labeled_paragraph(page, "Typical causes (not confirmed here)", meaning.cause);
            }
        }
        root_cause::findings(page, analysis);
        if let Some(note) = &run.accepted {
            labeled_paragraph(page, "Accepted", note);
        }

        let proved = run
            .root_failed_check()
            .is_some_and(|check| !check.witness.is_empty());
        evidence(page, witness, proved);
        violations::further_violations(page, run_dir, analysis);
        root_cause::table(page, analysis);
        write_violation_context(page, run_dir, timeline, witness, analysis);
        if !analysis.steps.is_empty() {
            root_cause::narrative(page, &analysis.steps);
        }
    }

    // The summary of a pass does not have the verdict's message.
    let shown = if run.verdict == Verdict::Pass {
        ""
    } else {
        &run.message
    };
    let mut omissions = run.omissions.clone();
    omissions.retain(|omission| !omission.is_due_to_programs);
    if let Some(text) = Omission::describe_beyond(&omissions, shown, true) {
        labeled_paragraph(page, "Omitted", &text);
    }
    write_reproduce_commands(page, run_dir);
    page.close("section");
}

/// Writes the user's programs that failed, with their last output and the warnings about their traffic.
fn failed_programs(page: &mut Markup, run_dir: &RunData) {
    for program in run_dir.run.failed_programs() {
        let text = capitalize(&rule_text::describe_program(program));
        page.element("p", &[("class", &"message")], text);
        if !program.tail.is_empty() {
            let output = strip_str(&program.tail.join("\n")).to_string();
            page.element("pre", &[("class", &"output")], output);
        }
    }

    for warning in traffic_warnings(&run_dir.run, &run_dir.dir) {
        page.element("p", &[("class", &"alert")], capitalize(&warning));
    }
}

/// Writes the verdict's message, the failed programs and the missed expectations.
fn message(page: &mut Markup, run_dir: &RunData) {
    let run = &run_dir.run;
    let missed = Vec::from_iter(run.missed_limits().map(rule_text::describe_missed));
    // The verdict's message would only repeat the missed expectations.
    let has_all = run.verdict.is_miss() && run.expects.iter().any(|expect| !expect.ok);

    // The check that is shown first may differ from the one that the verdict names.
    let check = run
        .root_failed_check()
        .filter(|_| run.verdict == Verdict::Bug);
    let check = check.filter(|check| check.rule != run.rule_name());
    let summary = check.map_or_else(
        || rule_text::readable_verdict_message(run),
        |check| check.message.clone(),
    );
    if !summary.is_empty() && !has_all {
        page.element("p", &[("class", &"message")], capitalize(&summary));
    }

    failed_programs(page, run_dir);

    if run.verdict == Verdict::Inconclusive {
        return;
    }
    for text in &missed {
        if has_all {
            page.element("p", &[("class", &"message")], capitalize(text));
        } else {
            labeled_paragraph(page, "Also not met", text);
        }
    }
}

/// Warns if the history is incomplete, because the missing part was not checked.
fn warn_incomplete(page: &mut Markup, run_dir: &RunData) {
    if !run_dir.load.is_empty() && !run_dir.load.is_complete {
        labeled_paragraph(
            page,
            "The history is incomplete",
            "the workload was interrupted, or the final state could not be read, so writes lost \
             at the end cannot be detected.",
        );
    }
}

fn heading(outcome: Verdict) -> &'static str {
    match outcome {
        Verdict::Bug => "Consistency violation",
        Verdict::Missed | Verdict::Failed => "What failed",
        Verdict::Inconclusive => "Why the result is inconclusive",
        Verdict::Died => "Unexpected server exit",
        Verdict::Interrupted => "Why there is no verdict",
        _ => "Why the checks could not run",
    }
}

fn pass_summary(run_dir: &RunData) -> String {
    let run = &run_dir.run;
    let number = |count: usize, one: &str, more: &str| match count {
        0 => String::new(),
        1 => format!("1 {one}"),
        _ => format!("{count} {more}"),
    };

    let checks = run
        .checks
        .iter()
        .filter(|check| check.status == CheckStatus::Pass);
    let expects = run.expects.iter().filter(|expect| expect.ok);
    let mut parts = vec![
        number(checks.count(), "check passed", "checks passed"),
        number(
            expects.count(),
            "expectation was met",
            "expectations were met",
        ),
    ];
    let pause = run.load.write_pause_ms().map(format_ms);
    parts.extend(pause.map(|pause| format!("the longest write pause was {pause}")));

    parts.retain(|part| !part.is_empty());
    format!("{}.", capitalize(&parts.join("; ")))
}

fn labeled_paragraph(page: &mut Markup, label: &str, text: &str) {
    page.open("p", &[("class", &"meaning")]);
    page.element("b", &[], format!("{label}:"));
    page.text(" ").text(text);
    page.close("p");
}

/// Writes the operations that prove the violation, the offending one last.
fn evidence(page: &mut Markup, witness: &[WitnessEntry], proved: bool) {
    if witness.is_empty() {
        return;
    }
    let title = if proved {
        "Evidence, in time order"
    } else {
        "Writes involved"
    };
    page.element("h3", &[], title);
    witness_table(page, witness, proved);
}

/// Writes witness entries as a table.
pub(super) fn witness_table(page: &mut Markup, witness: &[WitnessEntry], proved: bool) {
    let titles = [
        "", "source", "server", "request", "response", "zxid", "time",
    ];
    let mut table = Table::begin(page, "cards proof", titles);
    for (index, proof) in witness.iter().enumerate() {
        let last = proved && index + 1 == witness.len();
        table.row(if last { "offending" } else { "" });
        table.cell("", &proof.name).markup_cell("", |page| {
            page.text(&proof.who);
            if !proof.session.is_empty() {
                page.element("div", &[("class", &"promise")], &proof.session);
            }
        });
        table.cell("", &proof.server);
        table.cell("code", &proof.asked).cell("", &proof.answer);
        table
            .cell("code", &proof.zxid)
            .cell("number", proof.format_time_span());
    }
    table.end();
}

/// Writes the nodes' states and the active faults at the time of the violation, and the events
/// before it.
fn write_violation_context(
    page: &mut Markup,
    run_dir: &RunData,
    timeline: &RunTimeline,
    witness: &[WitnessEntry],
    analysis: &RootCause,
) {
    let times = || witness.iter().filter_map(|proof| proof.from_us);
    let (Some(first), Some(last)) = (times().min(), times().max()) else {
        return;
    };

    let roles: Vec<String> = timeline
        .lanes
        .iter()
        .filter_map(|lane| Some(format!("{} {}", lane.node, lane.at(last)?.as_str())))
        .collect();
    let faults: Vec<String> = timeline
        .active_faults(last)
        .map(|fault| {
            format!(
                "{} (since {})",
                fault.text,
                format_exact_offset(fault.from_us)
            )
        })
        .collect();
    let then = format!(
        "{}; {}",
        roles.join(", "),
        if faults.is_empty() {
            "no active faults".to_owned()
        } else {
            format!("active faults: {}", faults.join(", "))
        }
    );
    labeled_paragraph(page, &format!("At {}", format_exact_offset(last)), &then);

    if !analysis.steps.is_empty() {
        return;
    }
    let begin = first.saturating_sub(LOOKBACK_US);
    let before: Vec<&LabEvent> = run_dir
        .events
        .iter()
        .filter(|event| {
            begin <= event.t_us && event.t_us <= last && describe_event(event).is_some()
        })
        .collect();
    if before.is_empty() {
        return;
    }

    page.element("h3", &[], "Preceding events");
    let merged = merge_simultaneous(&before);
    page.open("ul", &[("class", &"before")]);
    for (at_us, nodes, text) in &merged[merged.len().saturating_sub(PRECEDING_MAX)..] {
        page.open("li", &[]);
        page.element("time", &[], format_exact_offset(*at_us));
        page.text(" ");
        page.element("b", &[], nodes.join(" "));
        page.text(format!(" {text}"));
        page.close("li");
    }
    page.close("ul");
}

/// Merges identical events of several nodes that occur within 50 ms.
fn merge_simultaneous(events: &[&LabEvent]) -> Vec<(u64, Vec<String>, String)> {
    let mut merged: Vec<(u64, Vec<String>, String)> = Vec::new();
    for event in events {
        let text = describe_event(event).unwrap_or_default();
        let same = merged
            .iter_mut()
            .rev()
            .take_while(|(at_us, ..)| event.t_us - at_us < 50_000)
            .find(|(_, _, other)| *other == text);
        match same {
            Some((_, nodes, _)) if !nodes.contains(&event.node_name()) => {
                nodes.push(event.node_name())
            }
            Some(_) => {}
            None => merged.push((event.t_us, vec![event.node_name()], text)),
        }
    }
    merged
}

/// Describes an event in a short phrase, if it can explain a violation.
fn describe_event(event: &LabEvent) -> Option<String> {
    Some(match &event.kind {
        LabEventKind::FaultOn(fault) => format!("fault: {}", fault.fault),
        LabEventKind::FaultOff(fault) => format!("fault healed: {}", fault.fault),
        LabEventKind::NodeExited {
            expected: false, ..
        } => "exited BY ITSELF".to_owned(),
        LabEventKind::NodeExited { .. } => "exited as requested".to_owned(),
        LabEventKind::NodeSpawned { .. } => "started".to_owned(),
        LabEventKind::SteppedDown { role, why } => format!("no longer {role}: {why}"),
        LabEventKind::LeaderElected { epoch } => format!("leads epoch {epoch}"),
        LabEventKind::QuorumLost { have, need } => {
            format!("quorum lost: {have} voters serving, {need} needed")
        }
        LabEventKind::QuorumRegained { .. } => "quorum regained".to_owned(),
        LabEventKind::Sync {
            to,
            mode,
            from_zxid,
            to_zxid,
            ..
        } if !event.is_learners_own_sync() => {
            let mode = sync_mode_name(*mode);
            format!("synchronizes {to} by {mode} from zxid {from_zxid} to {to_zxid}")
        }
        LabEventKind::HostStall { ms } => format!(
            "the host stalled for {}",
            format_duration(ms.saturating_mul(1000))
        ),
        _ => return None,
    })
}

/// Writes the commands that reproduce and minimize the run.
fn write_reproduce_commands(page: &mut Markup, run_dir: &RunData) {
    let run = &run_dir.run;
    let mut commands = vec![("Reproduce", &run.repro)];
    if run.verdict != Verdict::Pass {
        commands.push(("Minimize", &run.shrink));
    }
    if commands.iter().all(|(_, command)| command.is_empty()) {
        return;
    }
    page.open("dl", &[("class", &"commands")]);
    for (label, command) in commands {
        if command.is_empty() {
            continue;
        }
        page.element("dt", &[], label);
        page.open("dd", &[]).element("code", &[], command);
        page.close("dd");
    }
    page.close("dl");
}
