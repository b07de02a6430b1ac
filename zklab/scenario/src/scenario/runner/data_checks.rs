//! Runs the checks that need the servers' files: `logs` and `repairs`.

use serde_json::Value;
use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;

use super::executor::Executor;
use super::violation_trace::node_exits;
use super::{Case, Execution};
use crate::check::logs::SyncRecord;
use crate::event::{EventSource, LabEvent, LabEventKind};
use crate::fault::disk::DiskEffect;
use crate::id::NodeId;
use crate::scenario::artifacts::record::{CheckResult, EXISTING_LAB_SKIP_REASON};
use crate::scenario::verdict::{self, exits, repairs};
use crate::supervisor::protocol::{
    FailureMode, Fault, Request, WriteTraceReport, WriteTraceRequest,
};

/// Runs the enabled checks. Comparing the transaction logs kills the servers.
pub(super) async fn run(
    case: &Case,
    execution: &Execution,
    nodes: &[NodeId],
    events: &[LabEvent],
) -> Vec<CheckResult> {
    let executor = &*execution.executor;
    let request = WriteTraceRequest {
        zxids: Vec::new(),
        marks: node_exits(events),
    };
    let trace = executor
        .lab
        .call::<WriteTraceReport>(Request::Flow(request))
        .await
        .ok();
    let mut checks = Vec::new();
    if case.plan.check.repairs {
        checks.extend(check_repairs(case, executor, events, trace.as_ref()));
    }
    if case.plan.check.logs {
        let scope = trace.and_then(|trace| trace.scope);
        let has_capture = scope.is_some_and(|scope| scope.gaps_us.is_empty());
        let has_converged = execution.convergence.time_to_converge_us.is_some();
        let excused = executor.excused_nodes();
        let syncs = |node| SyncRecord {
            last_snap: last_snap(node, events, has_capture),
            has_rejoined: has_converged && !excused.contains(&node),
        };
        checks.push(kill_servers_and_compare_logs(case, executor, nodes, events, syncs).await);
    }
    checks
}

fn has_feed(node: NodeId, events: &[LabEvent]) -> bool {
    events
        .iter()
        .any(|event| event.node == Some(node) && event.src == EventSource::Zkd)
}

/// Returns the highest zxid of a SNAP that `node` received, or `None` if the lab may have missed one.
fn last_snap(node: NodeId, events: &[LabEvent], has_capture: bool) -> Option<Zxid> {
    let is_decoded = has_capture
        && events
            .iter()
            .any(|it| matches!(it.kind, LabEventKind::WireMessage(_)));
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
    (is_decoded || has_feed(node, events)).then(|| Zxid(snaps.max().unwrap_or_default().0))
}

async fn kill_servers_and_compare_logs(
    case: &Case,
    executor: &Executor,
    nodes: &[NodeId],
    events: &[LabEvent],
    syncs: impl Fn(NodeId) -> SyncRecord,
) -> CheckResult {
    let lab = &executor.lab;
    if lab.existing.is_some() {
        return verdict::skipped("logs", EXISTING_LAB_SKIP_REASON);
    }
    let kill = Fault::Kill {
        nodes: vec!["all".to_owned()],
        signal: nix::sys::signal::Signal::SIGKILL as i32,
        restart_after_ms: None,
        lose_unsynced: false,
        torn: false,
        death: FailureMode::Process,
        wait: false,
    };
    if let Err(failure) = lab.call::<Value>(Request::Fault(kill)).await {
        return verdict::skipped("logs", &failure.cause);
    }
    let dirs = nodes
        .iter()
        .map(|id| (*id, lab.node_dir(*id).join("data"), syncs(*id)));
    let history = case.folder.join("history.ndjson");
    verdict::check_logs(
        &Vec::from_iter(dirs),
        &exits::corrupted_nodes(events),
        &history,
    )
}

/// Checks the zkd servers whose data nothing but the server has changed. Returns `None` if there
/// is no such server. Apache ZooKeeper repairs nothing.
fn check_repairs(
    case: &Case,
    executor: &Executor,
    events: &[LabEvent],
    trace: Option<&WriteTraceReport>,
) -> Option<CheckResult> {
    let (lab, baseline) = (&executor.lab, &executor.baseline);
    let has_power_cut = events.iter().any(|event| {
        matches!(&event.kind, LabEventKind::FaultOn(it) if DiskEffect::of(it) == Some(DiskEffect::PowerCut))
    });
    if has_power_cut && baseline.config.is_off("forceSync") {
        return None;
    }
    let mut excused = executor.excused_nodes();
    excused.extend(exits::corrupted_nodes(events));
    // A user's program can change the files of a server, which notices that when it restarts.
    let restarted = node_exits(events)
        .into_iter()
        .filter(|(_, us)| *us > executor.begin_us);
    excused.extend(
        restarted
            .filter(|_| case.runs_commands())
            .map(|(node, _)| node),
    );
    let nodes = Vec::from_iter(
        lab.nodes
            .iter()
            .filter(|id| has_feed(**id, events) && !excused.contains(id)),
    );
    let reported = nodes.iter().find_map(|node| {
        let log = lab.server_log(**node);
        let log = log.get(baseline.log_lengths.get(node).copied().unwrap_or(0)..)?;
        Some(format!(
            "{node} reported \"{}\"",
            repairs::reported_damage(log)?
        ))
    });
    // The trace of an existing lab has other times than the run.
    let exits = trace
        .filter(|_| lab.existing.is_none())
        .into_iter()
        .flat_map(|it| &it.marks);
    let mut exits = exits.filter(|exit| nodes.contains(&&exit.node));
    let found = reported.or_else(|| exits.find_map(|exit| repairs::lost_at_restart(exit, events)));
    let found = found.map(|text| format!("{text}, which no fault or setting explains"));
    (!nodes.is_empty()).then(|| verdict::performed(repairs::RULE, nodes.len(), found))
}
