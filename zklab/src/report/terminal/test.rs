//! Terminal output of `zklab test`. It goes to stderr, because stdout belongs to the user's
//! command.

use std::collections::BTreeMap;

use serde_json::json;

use crate::report::run::{ElectionOutcome, RunData, RunTimeline};
use crate::report::{Printer, format_ms};
use crate::scenario::{Case, RunRecord, Verdict};

/// Maximum number of leaders listed in the summary.
const LEADERS_MAX: usize = 8;

/// An election that produced a leader.
struct WonElection {
    leader: String,
    epoch: i64,
    ms: f64,
}

/// Prints the lab, seed and faults before the user's command starts.
pub fn print_start(out: &Printer, case: &Case) {
    let plan = &case.plan;
    let lab = match &case.on {
        Some(existing) => format!("lab {}", existing.name),
        None => format!("{} servers", plan.total_nodes()),
    };
    let faults = match plan.steps.as_slice() {
        [] => "no faults".to_owned(),
        [one] => format!("repeating: {}", one.text()),
        _ => format!("repeating: the faults of {:?}", plan.name),
    };
    out.stderr_line(&format!("{lab}, seed {}; {faults}", plan.seed));
}

/// Prints the result after the user's command has exited and the lab has stopped.
pub fn print_result(out: &Printer, record: &RunRecord, is_dir_kept: bool) {
    let timeline = RunData::read(record.folder.as_ref()).map_or_else(
        |_| RunTimeline::default(),
        |folder| RunTimeline::of(&folder),
    );
    let won = won_elections(&timeline);
    let command = record.programs.iter().find(|ran| ran.step.is_empty());
    out.json(&json!({
        "v": 1,
        "cmd": "test",
        "verdict": record.verdict,
        "exit": record.exit,
        "message": record.message,
        "command": command,
        "faults": record.faults,
        "elections": won.iter().map(|won| json!({"leader": won.leader, "epoch": won.epoch, "ms": won.ms})).collect::<Vec<_>>(),
        "seed": record.seed,
        "server": record.server,
        "folder": is_dir_kept.then_some(&record.folder),
    }));
    let paint = out.stderr_paint();
    let mark = |is_good: bool| {
        if is_good {
            paint.green("PASS")
        } else {
            paint.red("FAIL")
        }
    };
    out.stderr_line(&format!(
        "{}; {}",
        faults(record, &timeline),
        elections(&won)
    ));
    if let Some(ran) = command.filter(|_| record.verdict != Verdict::Interrupted) {
        let text = format!("{} after {}", ran.end, format_ms(ran.ms));
        out.stderr_line(&format!("{} your command: {text}", mark(ran.ok)));
    }
    match record.verdict {
        Verdict::Pass | Verdict::Failed => {
            let checks = record.checks.iter().filter(|check| check.verdict == "pass");
            out.stderr_line(&format!(
                "{} the ensemble: {} checks passed ({} operations by zklab's clients)",
                mark(true),
                checks.count(),
                record.load.ops,
            ));
        }
        Verdict::Interrupted => {
            let after = command.map_or(0.0, |ran| ran.ms);
            let text = format!("interrupted after {}; no checks were run", format_ms(after));
            out.stderr_line(&text);
        }
        Verdict::Inconclusive => out.stderr_line(&format!(
            "{} the ensemble: {}",
            paint.yellow("SKIP"),
            record.message
        )),
        _ => out.stderr_line(&format!("{} the ensemble: {}", mark(false), record.message)),
    }
    if is_dir_kept {
        out.stderr_line(&format!(
            "report: {}/report.html\nreproduce: {}",
            record.folder, record.repro
        ));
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
                ms: crate::clock::ms(at_us.saturating_sub(election.from_us)),
            }),
            _ => None,
        })
        .collect()
}

/// Summarizes the faults, such as `12 faults: 10 kill, 2 partition`.
fn faults(record: &RunRecord, timeline: &RunTimeline) -> String {
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    for fault in &timeline.faults {
        *kinds.entry(&fault.what).or_default() += 1;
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

/// Summarizes the elections: their number, durations and winners.
fn elections(won: &[WonElection]) -> String {
    let mut times: Vec<f64> = won.iter().map(|won| won.ms).collect();
    times.sort_by(f64::total_cmp);
    let (Some(first), Some(last)) = (times.first(), times.last()) else {
        return "no election".to_owned();
    };
    let shown = won.iter().take(LEADERS_MAX).map(|won| won.leader.as_str());
    let mut leaders: Vec<&str> = shown.collect();
    if won.len() > LEADERS_MAX {
        leaders.push("…");
    }
    let leaders = leaders.join(" ");
    match won {
        [_] => format!("1 election, {}: new leader {leaders}", format_ms(*last)),
        _ => format!(
            "{} elections, {} to {} each; new leaders: {leaders}",
            won.len(),
            format_ms(*first),
            format_ms(*last)
        ),
    }
}
