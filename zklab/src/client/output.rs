//! Terminal output for workloads, history checks and transaction log comparisons.

use serde_json::json;
use zklab_base::time_text::format_ms;
use zklab_check::Verdict;
use zklab_check::logs::LogsVerdict;
use zklab_ensemble::load::LoadSummary;

use crate::output::Printer;
use crate::output::text::format_count;

/// Prints the summary of a workload. `znodes_remain` is true if its znodes were not deleted.
pub(crate) fn load(
    out: &Printer,
    seed: u64,
    name: &str,
    summary: &LoadSummary,
    znodes_remain: bool,
) {
    print_load(
        out,
        seed,
        name,
        summary,
        znodes_remain,
        "zklab cli delete -r",
    );
}

/// Prints the summary of a workload that ran on an ensemble other than a lab.
pub(crate) fn external_load(
    out: &Printer,
    seed: u64,
    name: &str,
    summary: &LoadSummary,
    znodes_remain: bool,
) {
    print_load(out, seed, name, summary, znodes_remain, "deleteall");
}

fn print_load(
    out: &Printer,
    seed: u64,
    name: &str,
    summary: &LoadSummary,
    znodes_remain: bool,
    delete_command: &str,
) {
    let ops = summary.ok + summary.failed + summary.unknown;
    let failed = summary.failed - summary.refused;
    out.json(&json!({
        "v": 1,
        "cmd": "load",
        "seed": format!("{seed:#x}"),
        "history": name,
        "root": summary.root,
        "clients": summary.clients,
        "clients_via_crate": summary.foreign,
        "ops": ops,
        "ok": summary.ok,
        "failed": failed,
        "refused": summary.refused,
        "unknown": summary.unknown,
        "ms": {
            "p50": summary.p50_ms,
            "p99": summary.p99_ms,
            "longest_write_pause": summary.longest_gap_ms,
        },
        "end_zxid": summary.end.map(|zxid| zxid.to_string()),
        "znodes_remain": znodes_remain,
    }));

    let mut totals = format!(
        "{} requests from {} clients: {} completed, {} failed",
        format_count(ops),
        summary.clients,
        format_count(summary.ok + summary.refused),
        format_count(failed),
    );
    if summary.unknown > 0 {
        totals += &format!(", {} got no response", format_count(summary.unknown));
    }
    out.line(&totals);
    out.detail(&format!(
        "{} of the completed requests got an error that the workload provokes, such as NodeExists",
        format_count(summary.refused)
    ));
    let mut latency = format!(
        "latency: median {}, p99 {}",
        format_ms(summary.p50_ms),
        format_ms(summary.p99_ms),
    );
    if summary.longest_gap_ms > 0.0 {
        latency += &format!(
            "; longest write pause {}",
            format_ms(summary.longest_gap_ms)
        );
    }
    out.line(&latency);
    out.line(&format!(
        "recorded in {name}, which `zklab check` checks for consistency"
    ));

    if summary.foreign > 0 {
        out.detail(&format!(
            "{} of {} clients used the zookeeper-client crate",
            summary.foreign, summary.clients
        ));
    }
    if summary.end.is_none() {
        out.line("note: failed to read the final state of the znodes");
    }
    if znodes_remain {
        let root = &summary.root;
        out.line(&format!(
            "the workload's znodes are under {root}; `{delete_command} {root}` deletes them"
        ));
    }
}

/// Prints the result of a history check.
pub(crate) fn print_verdict(
    out: &Printer,
    name: &str,
    op_count: usize,
    ms: f64,
    verdict: &Verdict,
) {
    let rules: Vec<_> = verdict
        .rules
        .iter()
        .map(|result| {
            json!({"rule": result.rule.name(), "cases": result.cases, "broken": result.broken})
        })
        .collect();
    let violations: Vec<_> = verdict
        .violations
        .iter()
        .map(|found| {
            json!({
                "rule": found.rule.name(),
                "what": found.what,
                "witness": found.witness,
                "ops": found.lines[..found.witness.len()],
                "explanation": found.explanation(),
            })
        })
        .collect();
    out.json(&json!({
        "v": 1,
        "cmd": "check",
        "history": name,
        "ops": op_count,
        "ms": ms,
        "verdict": if verdict.is_clean() { "pass" } else { "bug" },
        "rules": rules,
        "violations": violations,
        "notes": verdict.notes,
    }));

    let paint = out.paint;
    out.line(&format!(
        "{name}: {} ops checked in {ms:.0} ms",
        format_count(op_count as u64)
    ));
    for result in &verdict.rules {
        let state = match result.broken {
            0 => paint.green("ok"),
            broken => paint.red(&format!("FAIL: {} violated", format_count(broken))),
        };
        out.line(&format!(
            "  {:<13} {state} ({} checked)",
            result.rule,
            format_count(result.cases)
        ));
    }

    for found in &verdict.violations {
        out.line(&format!(
            "{} {}: {}",
            paint.red("FAIL"),
            paint.bold(found.rule.name()),
            found.what
        ));
        for line in &found.lines {
            out.line(&format!("    {line}"));
        }
    }
    for note in &verdict.notes {
        out.line(&format!("note: {note}"));
    }
}

/// Prints the result of comparing the servers' transaction logs.
pub(crate) fn print_log_comparison(out: &Printer, verdict: &LogsVerdict) {
    let dirs: Vec<_> = verdict
        .dirs
        .iter()
        .map(|dir| {
            json!({
                "dir": dir.name,
                "txns": dir.count,
                "first": dir.first.map(|zxid| zxid.to_string()),
                "last": dir.last.map(|zxid| zxid.to_string()),
            })
        })
        .collect();
    let violation = verdict.violation.as_ref().map(|found| {
        let proof = found.proof.each_ref().map(
            |txn| json!({"dir": txn.log, "zxid": txn.zxid.to_string(), "txn": txn.to_string()}),
        );
        json!({"rule": "logs", "zxid": found.zxid.to_string(), "what": found.what, "proof": proof})
    });
    out.json(&json!({
        "v": 1,
        "cmd": "check",
        "verdict": if violation.is_none() { "pass" } else { "bug" },
        "compared": verdict.compared,
        "dirs": dirs,
        "violation": violation,
    }));

    let paint = out.paint;
    for dir in &verdict.dirs {
        let span = match (dir.first, dir.last) {
            (Some(first), Some(last)) => format!("{first} … {last}"),
            _ => "empty".to_owned(),
        };
        out.line(&format!(
            "  {:>9} txns  {span}  {}",
            format_count(dir.count),
            dir.name
        ));
    }

    match &verdict.violation {
        None => out.line(&format!(
            "logs {}: no differences, {} txns compared",
            paint.green("ok"),
            format_count(verdict.compared)
        )),
        Some(found) => {
            out.line(&format!(
                "{} {}: the transaction logs diverge at {}",
                paint.red("FAIL"),
                paint.bold("logs"),
                found.zxid
            ));
            for txn in &found.proof {
                out.line(&format!("    {}  {}  {txn}", txn.log, txn.zxid));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_thousands_separators() {
        assert_eq!(format_count(7), "7");
        assert_eq!(format_count(1_234), "1,234");
        assert_eq!(format_count(1_234_567), "1,234,567");
    }
}
