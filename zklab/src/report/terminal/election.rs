//! Terminal output for `kill-leader`: a waterfall chart of one failover, or a table and summary of
//! several.

use std::collections::BTreeSet;

use crate::event::EventSource;
use crate::event::election::ElectionRecord;
use crate::load::writers::WriterStats;
use crate::observe::waterfall::{Reelection, join_names};
use crate::report::{Printer, format_ms};
use crate::supervisor::protocol::KillReport;

/// Width of the waterfall's bars in columns.
const BAR_WIDTH: f64 = 14.0;
/// Column at which a phase's note starts, after its name, bar and duration.
const NOTE_COLUMN: usize = 35;

/// Formats one failover as a multi-line waterfall chart of its phases.
#[must_use]
pub fn waterfall(out: &Printer, failover: &Reelection) -> String {
    let paint = out.paint;
    let mut lines = vec![format!(
        "killed {} (leader, epoch {}) as {} with SIG{} at {}",
        paint.bold(&failover.victim.to_string()),
        failover.old_epoch,
        failover.death,
        failover.signal,
        failover.at
    )];
    let phases = [
        ("detect", failover.ms.detect, &failover.notes.detect),
        ("elect", failover.ms.elect, &failover.notes.elect),
        ("epoch", failover.ms.epoch, &failover.notes.epoch),
        ("sync", failover.ms.sync, &failover.notes.sync),
        ("serve", failover.ms.serve, &failover.notes.serve),
    ];
    let mut begin = 0.0;
    for (name, length, note) in phases {
        let Some(length) = length else {
            continue;
        };
        let bar = bar(begin, length, failover.ms.no_writes);
        begin += length;
        let line = format!(
            "  {name:<6} ▏{} {:>8}  {note}",
            paint.cyan(&bar),
            format!("{length:.1} ms")
        );
        lines.push(out.wrap(&line, NOTE_COLUMN));
    }
    if failover.ms.detect.is_none() {
        lines.push(
            "  (no phase timings: this server has no event feed, and traffic is not decoded)"
                .to_owned(),
        );
    }
    lines.extend(
        feed_discrepancy_line(failover).map(|line| out.wrap(&format!("  {}", paint.dim(&line)), 4)),
    );
    for attempt in &failover.failed_attempts {
        let line = format!("  {} {attempt}", paint.yellow("extra epoch:"));
        lines.push(out.wrap(&line, 4));
    }
    lines.extend(
        failover
            .election
            .iter()
            .flat_map(|record| explanation(out, record)),
    );
    let leaderless = failover
        .ms
        .no_leader
        .map(|ms| format!("{ms:.1} ms without a leader, "))
        .unwrap_or_default();
    lines.push(format!(
        "new leader {}  {leaderless}{} without writes",
        paint.green(&failover.new_leader.to_string()),
        paint.bold(&format!("{:.1} ms", failover.ms.no_writes)),
    ));
    lines.push(recovery(std::slice::from_ref(failover)));
    lines.push(format_writer_stats(&failover.clients));
    lines.push(client_impact(std::slice::from_ref(failover)));
    lines.push(stall(failover));
    lines.join("\n")
}

/// Formats why the winner won, and one line for each server.
fn explanation(out: &Printer, record: &ElectionRecord) -> Vec<String> {
    let servers = record.describe_servers().into_iter();
    let servers = servers.map(|line| format!("  {line}"));
    [out.wrap(&record.explain(), 2)]
        .into_iter()
        .chain(servers)
        .collect()
}

/// Lists the phases whose duration in the servers' event feed differs by more than 1 ms from that
/// derived from packets.
fn feed_discrepancy_line(failover: &Reelection) -> Option<String> {
    let feed = failover
        .feed_ms
        .filter(|_| failover.ms_from == Some(EventSource::Wire))?;
    let phases = [
        ("detect", failover.ms.detect, feed.detect),
        ("elect", failover.ms.elect, feed.elect),
        ("epoch", failover.ms.epoch, feed.epoch),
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

/// Formats the elections and epochs of at least one kill, and how fast the servers converged.
fn recovery(kills: &[Reelection]) -> String {
    let text = format!(
        "{}, epoch {} → {}",
        count_with_noun(kills.len() as u64, "election"),
        kills[0].old_epoch,
        kills[kills.len() - 1].new_epoch
    );
    let behind: BTreeSet<_> = kills.iter().flat_map(|kill| &kill.not_converged).collect();
    if !behind.is_empty() {
        return format!(
            "{text}; {} did not converge",
            join_names(&Vec::from_iter(behind))
        );
    }
    let absent: BTreeSet<_> = kills.iter().flat_map(|kill| &kill.absent).collect();
    let servers = match absent.is_empty() {
        true => "the surviving servers".to_owned(),
        false => format!(
            "{} did not serve before the kill; the others",
            join_names(&Vec::from_iter(absent))
        ),
    };
    // A lab that an earlier release started does not report the time.
    match kills
        .iter()
        .filter_map(|kill| kill.converged_ms)
        .reduce(f64::max)
    {
        Some(ms) => format!("{text}; {servers} converged within {}", format_ms(ms)),
        None => text,
    }
}

fn count_with_noun(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn format_writer_stats(tally: &WriterStats) -> String {
    format!(
        "clients: {}, {}, {} lost",
        count_with_noun(tally.reconnects, "reconnect"),
        count_with_noun(tally.errors, "error"),
        count_with_noun(tally.sessions_lost, "session")
    )
}

/// Formats the impact on clients: how many were disconnected, and how long the others waited.
fn client_impact(kills: &[Reelection]) -> String {
    let impacts = || kills.iter().map(|kill| kill.felt);
    let own: u64 = impacts().map(|felt| felt.its_own).sum();
    let others: u64 = impacts().map(|felt| felt.others).sum();
    let wait = impacts()
        .filter_map(|felt| felt.longest_wait_ms)
        .reduce(f64::max);
    let wait = wait.map(|ms| format!("; others waited up to {}", format_ms(ms)));
    format!(
        "{} disconnected ({own} on the killed server){}",
        count_with_noun(own + others, "client"),
        wait.unwrap_or_default()
    )
}

fn stall(failover: &Reelection) -> String {
    // If a host stall covers half of the write pause, the timings do not reflect the server.
    let verdict = if failover.host_stall_max_ms * 2.0 < failover.ms.no_writes {
        "ok"
    } else {
        "too long for reliable timings"
    };
    format!(
        "longest host stall: {:.1} ms ({verdict})",
        failover.host_stall_max_ms
    )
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
pub fn table_row(out: &Printer, number: usize, failover: &Reelection) -> String {
    let ms = |phase: Option<f64>| phase.map_or("–".to_owned(), |ms| format!("{ms:.1}"));
    let mut lines = Vec::new();
    if number == 1 {
        lines.push(
            "      LEADER      EPOCH      NO WRITES   DETECT  ELECT  EPOCH   SYNC  SERVE"
                .to_owned(),
        );
    }
    lines.push(format!(
        "{number:>4}  {:<10}  {:<9}  {} {:>8} {:>6} {:>6} {:>6} {:>6}",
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
    if failover.host_stall_max_ms * 2.0 >= failover.ms.no_writes {
        let stall = format!("the host stalled for {:.1} ms", failover.host_stall_max_ms);
        remark(&out.paint.dim(&stall));
    }
    lines.join("\n")
}

/// Prints the final result of `kill-leader`. In JSON mode it also includes every failover.
pub fn print_result(out: &Printer, report: &KillReport) {
    if out.json {
        json(out, report);
        return;
    }
    if report.kills.len() > 1 {
        summary(out, report);
    }
    if report.findings.is_empty() && !report.read_on.is_empty() {
        let text = format!(
            "every acknowledged write is there: {} acked, {} unknown, read on {}",
            report.clients.acked,
            report.clients.unknown,
            join_names(&report.read_on)
        );
        out.line(&out.wrap(&text, 2));
    }
    if let Some(trees) = report
        .trees
        .as_ref()
        .filter(|trees| trees.equal && report.kills.len() == 1)
    {
        out.line(&format!(
            "{} data trees are equal at {}",
            trees.nodes.len(),
            trees.zxid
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
        "exactly one epoch each".to_owned()
    } else {
        format!("{extra} took more than one epoch")
    };
    out.line(&format!(
        "{} leaders killed, {epochs}\nwithout writes: p50 {}, p99 {}, max {}",
        report.kills.len(),
        format_ms(at(50)),
        format_ms(at(99)),
        format_ms(at(100)),
    ));
    out.line(&recovery(&report.kills));
    out.line(&format_writer_stats(&report.clients));
    out.line(&client_impact(&report.kills));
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
