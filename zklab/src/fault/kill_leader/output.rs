//! Terminal output for `kill-leader`: a waterfall chart of one failover, or a table and summary of
//! several.

use std::collections::BTreeSet;

use zklab_account::join_names;
use zklab_account::views::waterfall::PhaseSource;
use zklab_base::event::election::ElectionRecord;
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;
use zklab_ensemble::fault::signal::FailureMode;
use zklab_ensemble::load::writers::WriterStats;
use zklab_ensemble::observe::waterfall::Reelection;
use zklab_ensemble::supervisor::protocol::KillReport;

use crate::output::Printer;

/// Width of the waterfall's bars in columns.
const BAR_WIDTH: f64 = 14.0;
/// Column at which a phase's note starts, after its name, bar and duration.
const NOTE_COLUMN: usize = 36;
const VOTE_LEGEND: &str =
    "  (epoch: a leader's term; zxid: the id of a server's latest transaction)";

/// Formats one failover as a multi-line waterfall chart of its phases.
#[must_use]
pub(crate) fn waterfall(out: &Printer, failover: &Reelection) -> String {
    let paint = out.paint;
    let victim = paint.bold(&failover.victim.to_string());
    let cut = if failover.failure_mode == FailureMode::Host.to_string() {
        ", after cutting its links"
    } else {
        ""
    };
    let mut headline = format!(
        "killed the leader {victim} (SIG{}{cut}) while clients were writing",
        failover.signal
    );
    if out.verbose {
        headline += &format!(", at {} UTC", failover.at);
    }

    let mut lines = vec![headline];
    lines.extend(phase_lines(out, failover));
    for attempt in &failover.failed_attempts {
        let line = format!("  {} {attempt}", paint.yellow("extra epoch:"));
        lines.push(out.wrap(&line, 4));
    }
    if let Some(record) = &failover.election {
        lines.extend(explanation(out, record, failover.victim));
    }

    let mut result = format!(
        "new leader {}, epoch {} → {}, {} without writes",
        paint.green(&failover.new_leader.to_string()),
        failover.old_epoch,
        failover.new_epoch,
        paint.bold(&format!("{:.1} ms", failover.ms.no_writes)),
    );
    if let Some(ms) = failover.ms.no_leader {
        result += &format!(", {ms:.1} ms without quorum");
    }
    lines.push(out.wrap(&result, 2));
    lines.extend(describe_stall(out, failover));
    lines.join("\n")
}

/// Formats each phase with its bar, and with its end or, in verbose mode, its messages.
fn phase_lines(out: &Printer, failover: &Reelection) -> Vec<String> {
    let Reelection { ms, notes, .. } = failover;
    if ms.detect.is_none() {
        return vec!["  (no phase timings: the lab did not observe every phase)".to_owned()];
    }

    let phases = [
        (
            "detect",
            ms.detect,
            "until a server started an election",
            &notes.detect,
        ),
        (
            "elect",
            ms.elect,
            "until the vote was decided",
            &notes.elect,
        ),
        (
            "agree",
            ms.epoch,
            "until a quorum accepted the new epoch",
            &notes.epoch,
        ),
        (
            "sync",
            ms.sync,
            "until the winner served with a quorum",
            &notes.sync,
        ),
        (
            "serve",
            ms.serve,
            "until a client's write succeeded",
            &notes.serve,
        ),
    ];
    let mut lines = Vec::new();
    let mut begin = 0.0;
    for (name, length, end, details) in phases {
        let Some(length) = length else {
            continue;
        };
        let bar = out.paint.cyan(&bar(begin, length, ms.no_writes));
        begin += length;

        let note = if out.verbose { details } else { end };
        lines.push(out.wrap(
            &format!("  {name:<6} ▏{bar} {length:>6.1} ms  {note}"),
            NOTE_COLUMN,
        ));
    }

    if let Some(line) = feed_discrepancy_line(failover).filter(|_| out.verbose) {
        lines.push(out.wrap(&format!("  {}", out.paint.dim(&line)), 4));
    }
    lines
}

/// Formats why the winner won, and how the surviving servers caught up.
fn explanation(out: &Printer, record: &ElectionRecord, victim: NodeId) -> Vec<String> {
    let mut record = record.clone();
    record.absent.retain(|(id, _)| *id != victim);

    let mut lines = vec![out.wrap(&record.explain(), 2)];
    lines.extend(
        record
            .describe_servers()
            .iter()
            .map(|line| format!("  {line}")),
    );
    lines.push(out.paint.dim(VOTE_LEGEND));
    lines
}

/// Lists the phases whose duration in the servers' event feed differs by more than 1 ms from that
/// derived from packets.
fn feed_discrepancy_line(failover: &Reelection) -> Option<String> {
    let feed = failover
        .feed_ms
        .filter(|_| failover.ms_from == Some(PhaseSource::Packets))?;
    let phases = [
        ("detect", failover.ms.detect, feed.detect),
        ("elect", failover.ms.elect, feed.elect),
        ("agree", failover.ms.epoch, feed.epoch),
        ("sync", failover.ms.sync, feed.sync),
        ("serve", failover.ms.serve, feed.serve),
    ];
    let differing = phases.into_iter().filter_map(|(name, wire, feed)| {
        let (wire, feed) = (wire?, feed?);
        ((wire - feed).abs() > 1.0).then(|| format!("{name} {feed:.1} ms"))
    });
    let differing: Vec<String> = differing.collect();
    (!differing.is_empty()).then(|| format!("server-reported: {}", differing.join(", ")))
}

/// Describes whether and how fast the servers converged after the kills.
fn describe_convergence(kills: &[Reelection]) -> Option<String> {
    let behind: BTreeSet<_> = kills.iter().flat_map(|kill| &kill.not_converged).collect();
    if !behind.is_empty() {
        return Some(format!(
            "{} did not converge",
            join_names(&Vec::from_iter(behind))
        ));
    }

    let absent: BTreeSet<_> = kills.iter().flat_map(|kill| &kill.absent).collect();
    let servers = match absent.is_empty() {
        true => "all survivors".to_owned(),
        false => format!(
            "{} did not serve before the kill; the others",
            join_names(&Vec::from_iter(absent))
        ),
    };

    let longest_ms = kills
        .iter()
        .filter_map(|kill| kill.converged_ms)
        .reduce(f64::max)?;
    let which = if kills.len() == 1 { "the" } else { "each" };
    Some(format!(
        "{servers} were in sync with the new leader within {} of {which} kill",
        format_ms(longest_ms)
    ))
}

fn count_with_noun(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Describes the impact on clients. Unless verbose, returns `None` if only those of the killed
/// server had to reconnect.
fn describe_clients(out: &Printer, kills: &[Reelection], tally: &WriterStats) -> Option<String> {
    let impacts = || kills.iter().map(|kill| kill.client_impact);
    let own: u64 = impacts().map(|impact| impact.on_killed_server).sum();
    let others: u64 = impacts().map(|impact| impact.others).sum();
    if others + tally.errors + tally.sessions_lost == 0 && !out.verbose {
        return None;
    }

    let wait = impacts()
        .filter_map(|impact| impact.longest_wait_ms)
        .reduce(f64::max);
    let wait = wait.map(|ms| format!("; others waited up to {}", format_ms(ms)));
    Some(format!(
        "{} disconnected ({own} on the killed server), {}, {} lost{}",
        count_with_noun(own + others, "client"),
        count_with_noun(tally.errors, "error"),
        count_with_noun(tally.sessions_lost, "session"),
        wait.unwrap_or_default()
    ))
}

/// Describes the longest host stall, if it covers half of the write pause or in verbose mode.
fn describe_stall(out: &Printer, failover: &Reelection) -> Option<String> {
    let stall_ms = failover.host_stall_max_ms;
    if stall_ms * 2.0 >= failover.ms.no_writes {
        return Some(format!(
            "the host stalled for {stall_ms:.1} ms, so these times are unreliable"
        ));
    }
    out.verbose
        .then(|| format!("longest host stall: {stall_ms:.1} ms"))
}

/// Draws a bar that starts at `begin`, scaled so that `total` fills the width. It is never empty.
fn bar(begin: f64, length: f64, total: f64) -> String {
    let column = |ms: f64| {
        let share = if total > 0.0 { ms / total } else { 0.0 };
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a share of 14 columns"
        )]
        let column = (share.clamp(0.0, 1.0) * BAR_WIDTH).round() as usize;
        column
    };
    let all = column(total).max(1);
    let from = column(begin).min(all - 1);
    let to = column(begin + length).clamp(from + 1, all);
    format!(
        "{}{}{}",
        " ".repeat(from),
        "█".repeat(to - from),
        " ".repeat(all - to)
    )
}

/// Formats one of several failovers as a table row, with the heading before the first. Times are in
/// milliseconds.
#[must_use]
pub(crate) fn table_row(out: &Printer, number: usize, failover: &Reelection) -> String {
    let ms = |phase: Option<f64>| phase.map_or("–".to_owned(), |ms| format!("{ms:.1}"));
    let mut lines = Vec::new();
    if number == 1 {
        lines.push(
            "      LEADER      EPOCH      NO WRITES = DETECT + ELECT + AGREE +  SYNC + SERVE"
                .to_owned(),
        );
    }

    lines.push(format!(
        "{number:>4}  {:<10}  {:<9}  {} {:>8} {:>7} {:>7} {:>7} {:>7}",
        format!("{} → {}", failover.victim, failover.new_leader),
        format!("{} → {}", failover.old_epoch, failover.new_epoch),
        out.paint.bold(&format!(
            "{:>9}",
            format!("{:.1} ms", failover.ms.no_writes)
        )),
        ms(failover.ms.detect),
        ms(failover.ms.elect),
        ms(failover.ms.epoch),
        ms(failover.ms.sync),
        ms(failover.ms.serve),
    ));

    let mut remark = |text: &str| lines.push(out.wrap(&format!("      {text}"), 6));
    if !failover.failed_attempts.is_empty() {
        remark(&out.paint.yellow(&failover.failed_attempts.join("; ")));
    }
    if let Some(stall) = describe_stall(out, failover) {
        remark(&out.paint.dim(&stall));
    }
    lines.join("\n")
}

/// Prints the final result of `kill-leader`. In JSON mode it also includes every failover.
pub(crate) fn print_result(out: &Printer, report: &KillReport) {
    if out.json {
        json(out, report);
        return;
    }
    if report.kills.len() > 1 {
        summary(out, report);
    }
    if let Some(line) = describe_clients(out, &report.kills, &report.clients) {
        out.line(&out.wrap(&line, 2));
    }

    if let Some(line) = describe_convergence(&report.kills) {
        out.line(&out.wrap(&line, 2));
    }
    if let Some(trees) = report.trees.as_ref().filter(|trees| trees.equal) {
        let count = trees.nodes.len();
        out.line(&format!(
            "converged: {count} servers have the same data at the end"
        ));
    }

    if report.findings.is_empty() && !report.read_on.is_empty() {
        let WriterStats { acked, unknown, .. } = report.clients;
        let text = format!(
            "every acknowledged write is there: {}, read on {}",
            count_with_noun(acked, "write"),
            join_names(&report.read_on)
        );
        out.line(&out.wrap(&text, 2));
        out.detail(&format!(
            "{} got no response, and may or may not have been applied",
            count_with_noun(unknown, "other write")
        ));
    }
    for finding in &report.findings {
        out.line(&format!("{} {finding}", out.paint.red("BUG:")));
    }
    for node in &report.died {
        out.line(&out.paint.red(&format!(
            "{node} exited unexpectedly; see `zklab logs {node} -n 20`"
        )));
    }
}

fn summary(out: &Printer, report: &KillReport) {
    let mut pauses: Vec<f64> = report.kills.iter().map(|kill| kill.ms.no_writes).collect();
    pauses.sort_by(f64::total_cmp);
    // Nearest-rank percentile: the smallest pause that at least `percent` of all do not exceed.
    let at = |percent: usize| pauses[(pauses.len() * percent).div_ceil(100) - 1];
    let extra = report
        .kills
        .iter()
        .filter(|kill| !kill.failed_attempts.is_empty())
        .count();
    let epochs = if extra == 0 {
        "one new epoch each".to_owned()
    } else {
        format!("{extra} took more than one epoch")
    };
    out.line(&format!(
        "{} leaders killed and restarted, {epochs}\ntime without writes: median {}, longest {}",
        report.kills.len(),
        format_ms(at(50)),
        format_ms(at(100)),
    ));
    out.detail(&format!("99th percentile: {}", format_ms(at(99))));
}

/// Prints a single kill as a flat object that includes the final checks, and several as a list.
fn json(out: &Printer, report: &KillReport) {
    let [one] = report.kills.as_slice() else {
        out.json(report);
        return;
    };
    if let Ok(mut value) = serde_json::to_value(one) {
        value["lab"] = report.lab.clone().into();
        value["verdict"] = report.verdict.clone().into();
        value["findings"] = report.findings.clone().into();
        value["trees"] = serde_json::json!(report.trees);
        value["died"] = serde_json::json!(report.died);
        value["writes"] = serde_json::json!({
            "acked": report.clients.acked,
            "unknown": report.clients.unknown,
            "read_on": report.read_on,
        });
        out.json(&value);
    }
}

#[cfg(test)]
mod tests {
    use super::bar;

    #[test]
    fn bars_follow_one_another_and_are_never_empty() {
        assert_eq!(
            bar(0.0, 12.0, 24.0),
            format!("{}{}", "█".repeat(7), " ".repeat(7))
        );
        assert_eq!(
            bar(12.0, 12.0, 24.0),
            format!("{}{}", " ".repeat(7), "█".repeat(7))
        );
        assert_eq!(bar(24.0, 0.0, 24.0).trim_start(), "█");
        assert_eq!(bar(0.0, 0.0, 0.0), "█");
    }
}
