//! Saves the packet trace of the writes that a failed run's violations refer to.

use std::collections::BTreeSet;

use serde_json::json;
use zklab_base::error::LabError;
use zklab_base::event::{HexZxid, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_check::logs;
use zklab_ensemble::supervisor::protocol::{Request, WriteTraceReport, WriteTraceRequest};

use crate::artifacts::RunDir;
use crate::artifacts::divergence::divergence_points;
use crate::artifacts::record::CheckResult;
use crate::executor::Executor;

/// Writes `wire.ndjson`: the servers' messages about the writes in failed checks and about those
/// in which their logs differ, and each server's progress whenever one exited.
/// Writes nothing if the lab does not decode packets.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) async fn save_txn_trace(
    executor: &Executor,
    run_dir: &RunDir,
    checks: &[CheckResult],
    events: &[LabEvent],
) -> Result<(), LabError> {
    let has_crashed = !executor.crashed_nodes().is_empty();
    if !has_crashed && !checks.iter().any(CheckResult::has_failed) {
        return Ok(());
    }

    let read = |node: &NodeId| {
        logs::read(
            &node.to_string(),
            &executor.lab.node_dir(*node).join("data"),
            |_| false,
        )
        .ok()
    };
    let logs = Vec::from_iter(executor.lab.nodes.iter().filter_map(read));

    let mut zxids = zxids(checks);
    zxids.extend(divergence_points(&logs).iter().map(|zxid| HexZxid(zxid.0)));
    let request = WriteTraceRequest {
        zxids,
        marks: node_exits(events),
    };

    // The trace is optional; the verdict does not depend on it.
    let Ok(report) = executor
        .lab
        .call::<WriteTraceReport>(Request::Flow(request))
        .await
    else {
        return Ok(());
    };
    let Some(scope) = report.scope else {
        return Ok(());
    };

    let marks = report.marks.iter().map(|mark| json!(mark));
    let messages = report.messages.iter().map(|message| json!(message));
    let lines = std::iter::once(json!(scope)).chain(marks).chain(messages);
    run_dir.write_ndjson("wire.ndjson", lines)
}

/// Returns the zxids in the messages and witnesses of the failed checks.
fn zxids(checks: &[CheckResult]) -> Vec<HexZxid> {
    let mut found: BTreeSet<HexZxid> = BTreeSet::new();
    for check in checks.iter().filter(|check| check.has_failed()) {
        found.extend(HexZxid::all_in(&check.message));
        let witness = check.witness.iter().flat_map(|it| [&it["z"], &it["mz"]]);
        found.extend(witness.filter_map(|zxid| HexZxid::parse(zxid.as_str()?)));
    }
    found.retain(|zxid| zxid.0 > 0);
    found.into_iter().collect()
}

/// Returns the node and time of every process exit.
pub(super) fn node_exits(events: &[LabEvent]) -> Vec<(NodeId, u64)> {
    let is_exit = |event: &&LabEvent| matches!(event.kind, LabEventKind::NodeExited { .. });
    let exits = events.iter().filter(is_exit);
    exits
        .filter_map(|event| Some((event.node?, event.t_us)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn collects_zxids_of_failed_checks() {
        let check = |verdict: &str, message: &str, witness: Vec<Value>| CheckResult {
            rule: "acked-writes".to_owned(),
            status: serde_json::from_value(verdict.into()).unwrap(),
            count: 1,
            ms: 0.0,
            message: message.to_owned(),
            witness,
            explanation: Vec::new(),
        };
        let checks = [
            check("pass", "equal at 0x9", Vec::new()),
            check(
                "fail",
                "/r/1 got version 5 at 0x300000013, after version 5",
                vec![json!({"k": "op", "z": "0x200000040"}), json!({"mz": "0x7"})],
            ),
        ];
        let zxids: Vec<String> = zxids(&checks).iter().map(ToString::to_string).collect();
        assert_eq!(zxids, ["0x7", "0x200000040", "0x300000013"]);
    }
}
