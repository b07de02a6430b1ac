//! Terminal output for scenario runs: one result per case, and a summary.

pub(crate) mod availability;

use std::path::Path;

use serde_json::json;
use zklab_base::time_text::format_ms;
use zklab_net::links::NetKind;
use zklab_net::traffic::count_noun;
use zklab_scenario::artifacts::omission::Omission;
use zklab_scenario::artifacts::record::KUBERNETES_NETWORK;
use zklab_scenario::artifacts::situations::Situations;
use zklab_scenario::artifacts::summary::Summary;
use zklab_scenario::spec::expect::NO_OWNER_MAX;
use zklab_scenario::{Plan, RunRecord, Verdict, shell_path};

use crate::output::Printer;
use crate::report::analysis::root_cause::RootCause;
use crate::report::analysis::rule_text;
use crate::report::case_account::{CaseAccount, traffic_warnings};
use crate::report::run::{LoadSeries, RunData, Totals, WitnessEntry};
use crate::report::{run, takeover};

/// The analysis of a case, and its note if it is an accepted find.
type Find<'a> = (&'a RootCause, Option<&'a str>);

/// Prints the result of a case.
pub(crate) fn case(out: &Printer, record: &RunRecord) {
    analyzed_case(out, record, (&run::analyze(record), None), true);
}

/// Like [`case`], for a case that has already been analyzed. One of several cases has its table of
/// costs only if it has failed.
pub(crate) fn analyzed_case(out: &Printer, record: &RunRecord, find: Find<'_>, is_only_case: bool) {
    let (analysis, accepted) = find;
    let broken = || record.checks.iter().filter(|check| check.has_failed());
    let ids = broken().flat_map(|check| check.witness.iter().filter_map(|line| line.get("id")));
    let witness: Vec<_> = ids.collect();
    let proof: Vec<String> = broken()
        .filter(|check| Some(&check.rule) == record.rule.as_ref())
        .flat_map(|check| &check.witness)
        .map(|line| WitnessEntry::of(line, record.lab_start_us, &LoadSeries::default()).line())
        .collect();
    out.json(&json!({
        "v": 1,
        "kind": "case",
        "name": record.name,
        "file": record.file,
        "seed": record.seed,
        "server": record.server,
        "verdict": record.verdict,
        "exit": record.exit,
        "rule": record.rule,
        "message": record.message,
        "attempts": record.earlier_attempts.len() + 1,
        "omissions": record.omissions,
        "cause": analysis.cause_text(),
        "signatures": analysis.signatures(),
        "accepted": accepted,
        "witness": witness,
        "proof": proof,
        "unsupported": record.is_unsupported(),
        "net": (!record.is_unsupported()).then_some(&record.net),
        "recovery": record.recovery,
        "account": record.account,
        "applications": record.applications,
        "faults": record.faults,
        "ops": record.load.ops,
        "worst_gap_ms": record.load.longest_gap_ms,
        "host_stall_max_ms": record.host_stall_max_ms,
        "ms": record.ms,
        "folder": record.folder,
        "repro": record.repro,
    }));

    print_verdict(out, record, find, &proof, is_only_case);
}

/// Prints an attempt that the host has spoiled, before the case is repeated.
pub(crate) fn retry(out: &Printer, record: &RunRecord) {
    let attempt = record.earlier_attempts.len() + 1;
    out.json(&json!({
        "v": 1, "kind": "retry", "name": record.name, "file": record.file, "seed": record.seed,
        "server": record.server, "attempt": attempt, "message": record.message,
    }));

    let word = out.paint.yellow("RETRY");
    let label = record.label();
    out.sentence(
        &format!("  {word} {label}  attempt {attempt}: {}", record.message),
        9,
    );
}

/// Warns if a kept run directory has files that must not be published.
pub(crate) fn private_files(out: &Printer, run_dir: &Path) {
    let private = run_dir.join("lab-files/private");
    if private.is_dir() {
        out.line(&format!(
            "       private: {} has imported data or secrets; do not publish it",
            private.display()
        ));
    }
}

fn print_verdict(
    out: &Printer,
    record: &RunRecord,
    find: Find<'_>,
    proof: &[String],
    has_table: bool,
) {
    let paint = out.paint;
    let mut label = record.label();
    if record.server_word != "zkd" || !record.version_of.is_empty() {
        label = format!("{label} on {}", record.server);
    }
    if !record.earlier_attempts.is_empty() {
        label = format!("{label} (attempt {})", record.earlier_attempts.len() + 1);
    }

    match record.verdict {
        Verdict::Pass => out.sentence(
            &format!(
                "  {} {label}  took {}, {}{}",
                paint.green("PASS"),
                format_ms(record.ms),
                count_noun(record.faults, "fault"),
                run::describe_write_pause(record),
            ),
            9,
        ),
        Verdict::Inconclusive => out.sentence(
            &format!(
                "  {} {label}  {}",
                paint.yellow(if record.is_unsupported() {
                    "SKIP"
                } else {
                    "INCONCLUSIVE"
                }),
                record.message
            ),
            9,
        ),
        _ if record.unfinished => return unfinished_case(out, record),
        _ => return failed(out, record, &label, find, proof),
    }

    print_account(out, record, has_table);
    for line in met_owner_limits(record) {
        out.line(&format!("       {line}"));
    }
    if record.verdict == Verdict::Pass && !record.message.is_empty() {
        out.sentence(&format!("       {}", record.message), 9);
    }
    print_omissions(out, record);
}

/// Prints a case that was cut short without a failure, and the checks that it did not reach.
pub(crate) fn unfinished_case(out: &Printer, record: &RunRecord) {
    let label = record.label();
    out.line(&format!("  UNFINISHED {label}  {}", record.message));
    print_omissions(out, record);
}

fn print_omissions(out: &Printer, record: &RunRecord) {
    if let Some(text) = Omission::describe_beyond(&record.omissions, &record.message, out.verbose) {
        out.sentence(&format!("       {text}"), 9);
    }
}

/// Describes the measured gap of each `no_owner_max` that the run has met.
pub(crate) fn met_owner_limits(record: &RunRecord) -> impl Iterator<Item = String> {
    let met = record.expects.iter().filter(|one| one.ok);
    met.filter_map(|one| {
        let (path, got) = (one.what.strip_prefix(NO_OWNER_MAX)?, &one.got);
        Some(format!("longest time without an owner of{path}: {got} (a paused or isolated owner still counts as one)"))
    })
}

fn print_account(out: &Printer, record: &RunRecord, has_table: bool) {
    if let Some(case) = CaseAccount::of(record) {
        out.line(&case.terminal_lines(out, 7, has_table).join("\n"));
    }
    for line in takeover::terminal_lines(&record.applications) {
        out.line(&format!("       {line}"));
    }
}

/// Prints a failed case: the reason, the evidence, the costs of the faults and the run directory.
fn failed(
    out: &Printer,
    record: &RunRecord,
    label: &str,
    (analysis, accepted): Find<'_>,
    proof: &[String],
) {
    let why = match record.verdict {
        Verdict::Environment => format!("environment: {}", record.message),
        _ => rule_text::message_with_commands(record),
    };
    let word = match accepted {
        Some(_) => out.paint.yellow("ACCEPTED"),
        None => out.paint.red("FAIL"),
    };
    if analysis.cause_text().is_none() {
        out.sentence(&format!("  {word} {label}  {why}"), 9);
    } else {
        let headline = analysis.headline(record);
        out.sentence(&format!("  {word} {label}  {headline}"), 9);
        out.sentence(&format!("       {why}"), 9);
    }

    let warnings = traffic_warnings(record, Path::new(&record.folder));
    for line in run::failed_program_lines(record, &warnings) {
        out.line(&format!("       {line}"));
    }
    for (text, signature) in analysis.causes() {
        let label = if signature.is_some() { "cause: " } else { "" };
        out.sentence(&format!("       {label}{text}"), 9);
        if let Some(signature) = signature {
            out.line(&format!("       signature: {signature}"));
        }
    }

    // The verdict's message names only the worst failure.
    if matches!(record.verdict, Verdict::Bug | Verdict::Died) {
        for missed in record.expects.iter().filter(|expectation| !expectation.ok) {
            out.line(&format!(
                "       also: {} {}, expected {}",
                missed.what, missed.got, missed.wanted
            ));
        }
    }
    if let Some(note) = accepted {
        out.sentence(&format!("       accepted: {note}"), 9);
    }

    for line in proof {
        out.line(&format!("       {line}"));
    }

    print_account(out, record, true);
    print_omissions(out, record);

    // `replay` runs in a lab, so it does not reproduce a run on a cluster.
    let reproduce = match record.net.as_str() {
        KUBERNETES_NETWORK => record.repro.clone(),
        _ => format!("zklab replay {}", shell_path(&record.folder)),
    };
    out.line(&format!(
        "       directory: {}     reproduce: {reproduce}",
        record.folder
    ));
}

/// Prints the summary of all cases.
pub(crate) fn summary(out: &Printer, summary: &Summary, jobs: u8) {
    let stall = summary
        .cases
        .iter()
        .map(|case| case.host_stall_max_ms)
        .fold(0.0, f64::max);
    let (unsupported, _) = summary.unsupported_and_inconclusive();
    out.json(&json!({
        "v": 1,
        "kind": "summary",
        "cases": summary.cases.len(),
        "passed": summary.passed,
        "failed": summary.failed,
        "skipped": summary.skipped,
        "accepted": accepted_count(summary),
        "unsupported": unsupported,
        "inconclusive": inconclusive_count(summary),
        "unfinished": summary.unfinished,
        "left_out": summary.left_out,
        "not_started": summary.not_started,
        "retries": summary.retries,
        "notes": summary.notes,
        "host_stall_max_ms": stall,
        "ms": summary.ms,
    }));

    let count = summary.cases.len();
    let ran = summary.cases.iter().filter(|case| !case.is_unsupported());
    let mut line = match &summary.cases[..] {
        [case] => format!("1 case (seed {}) in {}", case.seed, format_ms(summary.ms)),
        _ => format!("{count} cases in {}", format_ms(summary.ms)),
    };
    if jobs > 1 && count > 1 {
        line += &format!(", up to {jobs} at a time");
    }
    let networks = ran.map(|case| case.net.as_str());
    let is_usual = networks.clone().all(|net| net == NetKind::Tun.to_string());
    if let Some(text) = run::describe_networks(networks).filter(|_| out.verbose || !is_usual) {
        line += &format!(", {text}");
    }
    out.line(&line);
    out.detail(&format!("longest host stall: {}", format_ms(stall)));

    let recoveries = summary
        .cases
        .iter()
        .filter_map(|case| case.recovery.as_ref());
    if let Some(line) =
        Situations::describe_missing(recoveries.map(|recovery| &recovery.situations))
    {
        out.sentence(&line, 2);
    }

    let totals = Totals {
        unfinished: summary.unfinished,
        not_started: summary.not_started,
        ..finished_totals(summary)
    };
    let reason = match summary.left_out {
        0 => "",
        _ => " (time budget)",
    };
    out.line(&format!("{totals}{reason}"));
}

/// Counts the finished cases by their result.
pub(crate) fn finished_totals(summary: &Summary) -> Totals {
    let (skipped, inconclusive) = summary.unsupported_and_inconclusive();
    Totals {
        passed: summary.passed,
        failed: summary.failed,
        skipped,
        inconclusive,
        counted_inconclusive: inconclusive_count(summary).saturating_sub(inconclusive),
        accepted: accepted_count(summary),
        retries: summary.retries,
        ..Totals::default()
    }
}

/// Returns the number of inconclusive cases, however `--inconclusive-as` counts them.
fn inconclusive_count(summary: &Summary) -> usize {
    summary
        .cases
        .iter()
        .filter(|case| case.verdict == Verdict::Inconclusive && !case.is_unsupported())
        .count()
}

/// Returns the number of accepted finds, which count as neither passed, failed nor skipped.
pub(crate) fn accepted_count(summary: &Summary) -> usize {
    (summary.cases.len()).saturating_sub(summary.passed + summary.failed + summary.skipped)
}

/// Prints the comparison of one plan on several servers, and the path of the HTML report.
pub(crate) fn comparison(out: &Printer, folders: &[RunData], page: &Path) {
    for line in run::table(folders).lines() {
        out.line(line);
    }
    out.line(&format!("  comparison: {}", page.display()));
}

/// Prints the plan that a seed produces from a scenario.
pub(crate) fn plan(out: &Printer, plan: &Plan) {
    let plan = plan.without_secrets();
    out.json(&json!({
        "v": 1,
        "kind": "plan",
        "name": plan.name,
        "file": plan.file,
        "seed": plan.seed,
        "scenario": plan.to_toml(),
    }));
    out.line(plan.to_toml().trim_end());
    out.line("");
}
