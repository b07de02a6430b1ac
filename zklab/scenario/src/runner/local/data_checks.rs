//! Records what only the servers' files show: reports of damage, and whether their logs agree.

use std::time::{Duration, SystemTime};

use serde_json::Value;
use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_account::sources::is_from_feed;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_check::logs::SyncRecord;
use zklab_ensemble::fault::process::KillRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::signal::FailureMode;
use zklab_ensemble::supervisor::protocol::{Request, WriteTraceReport, WriteTraceRequest};

use super::violation_trace::node_exits;
use crate::artifacts::RunDir;
use crate::artifacts::facts::RunFacts;
use crate::artifacts::record::{CheckResult, EXISTING_LAB_SKIP_REASON};
use crate::executor::Executor;
use crate::observe::log_comparison::check_logs;
use crate::spec::checks::LOGS;
use crate::verdict::exits;

/// Adds the findings to `facts`. Comparing the transaction logs kills the servers.
pub(super) async fn record(
    executor: &Executor,
    run_dir: &RunDir,
    nodes: &[NodeId],
    events: &[LabEvent],
    facts: &mut RunFacts,
) {
    let lab = &executor.lab;
    for node in &lab.nodes {
        let log = lab.server_log(*node);
        let skipped = executor.earlier_log_lengths.get(node).copied().unwrap_or(0);
        if let Some(report) = log.get(skipped..).and_then(reported_damage) {
            facts.data.damage_reports.insert(*node, report.to_owned());
        }
    }

    facts.data.has_started_from_snapshot = Some(has_started_from_snapshot(executor, events));

    // An existing lab must keep running, and its trace has other times than the run.
    if lab.existing().is_some() {
        facts.data.logs = Some(CheckResult::skipped(LOGS, EXISTING_LAB_SKIP_REASON));
        return;
    }

    let request = Request::Flow(WriteTraceRequest {
        zxids: Vec::new(),
        marks: node_exits(events),
    });
    let mut has_capture = false;
    if let Ok(trace) = lab.call::<WriteTraceReport>(request).await {
        has_capture = trace.scope.is_some_and(|scope| scope.gaps_us.is_empty());
        facts.data.progress_at_exits = trace.marks;
    }
    if !executor.plan.check.is_on(LOGS) {
        return;
    }

    let excused = executor.excused_nodes();
    let mut dirs = Vec::new();
    for &node in nodes {
        let is_watched = saw_all_syncs(node, facts, events, has_capture);
        let syncs = SyncRecord {
            last_snap: is_watched.then(|| last_snap(node, events)),
            has_rejoined: facts.convergence.time_to_converge_us.is_some()
                && !excused.contains(&node),
        };
        dirs.push((node, lab.node_dir(node).join("data"), syncs));
    }

    let kill = FaultRequest::Kill(KillRequest {
        nodes: vec!["all".to_owned()],
        signal: nix::sys::signal::Signal::SIGKILL as i32,
        restart_after_ms: None,
        lose_unsynced: false,
        torn: false,
        failure_mode: FailureMode::Process,
        wait: false,
    });
    let history = run_dir.file("history.ndjson");
    facts.data.logs = Some(match lab.call::<Value>(Request::Fault(kill)).await {
        Ok(_) => check_logs(&dirs, &exits::corrupted_nodes(events), &history),
        Err(failure) => CheckResult::skipped(LOGS, &failure.cause),
    });
}

/// Returns true if a server has a snapshot with transactions that is older than one of its starts
/// during the steps.
fn has_started_from_snapshot(executor: &Executor, events: &[LabEvent]) -> bool {
    let lab = &executor.lab;
    let mut starts = events.iter().filter(|event| {
        matches!(event.kind, LabEventKind::NodeSpawned { .. }) && event.t_us >= executor.begin_us
    });

    starts.any(|start| {
        let age = Duration::from_micros(lab.timeline_now_us().saturating_sub(start.t_us));
        let started = SystemTime::now() - age;
        let dir = start
            .node
            .map(|node| lab.node_dir(node).join("data/version-2"));
        let mut files = dir
            .into_iter()
            .flat_map(std::fs::read_dir)
            .flatten()
            .flatten();

        files.any(|file| {
            let name = file.file_name().into_string().unwrap_or_default();
            let zxid = name
                .strip_prefix("snapshot.")
                .and_then(|rest| rest.split('.').next());
            let zxid = zxid.and_then(|hex| i64::from_str_radix(hex, 16).ok());
            let written = file.metadata().and_then(|metadata| metadata.modified());
            zxid.is_some_and(|zxid| Zxid(zxid).counter() > 0)
                && written.is_ok_and(|written| written < started)
        })
    })
}

/// Returns true if the events have every synchronization of `node`: the lab decoded all packets, or
/// every process of the node had an event feed.
fn saw_all_syncs(node: NodeId, facts: &RunFacts, events: &[LabEvent], has_capture: bool) -> bool {
    let is_decoded = |event: &LabEvent| matches!(event.kind, LabEventKind::WireMessage(_));
    if has_capture && events.iter().any(is_decoded) {
        return true;
    }

    let is_own_report = |event: &LabEvent| event.node == Some(node) && is_from_feed(event);
    let ran_apache = facts
        .lab
        .starts
        .iter()
        .any(|start| start.node == node && start.is_apache);
    !ran_apache && events.iter().any(is_own_report)
}

/// Returns the highest zxid of a SNAP that `node` was seen to receive, or 0.
fn last_snap(node: NodeId, events: &[LabEvent]) -> Zxid {
    let snaps = events.iter().filter_map(|event| match &event.kind {
        LabEventKind::Sync {
            to,
            mode: SyncMode::Snap,
            to_zxid,
            ..
        } if *to == node.to_string() => Some(*to_zxid),
        LabEventKind::WireMessage(packet) if packet.msg == "SNAP" && packet.to == node => {
            packet.zxid
        }
        _ => None,
    });
    Zxid(snaps.max().unwrap_or_default().0)
}

/// Returns the first report in zkd's server log that its data is not intact.
fn reported_damage(log: &str) -> Option<&str> {
    let reports = log
        .lines()
        .filter_map(|line| Some(&line[line.find("data state: ")?..]));
    let mut findings = reports.filter_map(|report| report.split(". ").next());
    // A server that waits for a member list has lost nothing.
    findings
        .find(|line| !line.starts_with("data state: ok") && !line.contains("(other-member-list)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damage_is_reported() {
        let intact = "INFO data state: ok\nWARN data state: incomplete (other-member-list). Give";
        assert_eq!(reported_damage(intact), None);
        let damaged = format!("{intact}\nWARN data state: incomplete (unreadable). This server");
        assert_eq!(
            reported_damage(&damaged),
            Some("data state: incomplete (unreadable)")
        );
    }
}
