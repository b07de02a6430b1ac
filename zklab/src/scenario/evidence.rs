//! Saves the packet trace of the writes that a failed run's violations refer to.

use std::collections::BTreeSet;

use serde_json::json;

use super::folder::Folder;
use super::record::Check;
use super::stage::Stage;
use crate::event::{HexZxid, LabEvent, LabEventKind};
use crate::failure::Failure;
use crate::id::NodeId;
use crate::supervisor::protocol::{FlowReport, FlowRequest, Request};

/// Writes `wire.ndjson`: the servers' messages about the writes in failed checks, and each server's
/// progress whenever one exited. Writes nothing if the lab does not decode packets.
///
/// # Errors
/// Fails if the file cannot be written.
pub(super) async fn wire(
    stage: &Stage,
    folder: &Folder,
    checks: &[Check],
    events: &[LabEvent],
) -> Result<(), Failure> {
    let zxids = zxids(checks);
    if zxids.is_empty() {
        return Ok(());
    }
    let request = FlowRequest {
        zxids,
        marks: ends(events),
    };
    // The trace is optional; the verdict does not depend on it.
    let Ok(report) = stage.lab.ask::<FlowReport>(Request::Flow(request)).await else {
        return Ok(());
    };
    let Some(scope) = report.scope else {
        return Ok(());
    };
    let marks = report.marks.iter().map(|mark| json!(mark));
    let messages = report.messages.iter().map(|message| json!(message));
    let lines = std::iter::once(json!(scope)).chain(marks).chain(messages);
    folder.lines("wire.ndjson", lines)
}

/// Returns the zxids in the messages and witnesses of the failed checks.
fn zxids(checks: &[Check]) -> Vec<HexZxid> {
    let mut found: BTreeSet<HexZxid> = BTreeSet::new();
    for check in checks.iter().filter(|check| check.verdict == "fail") {
        found.extend(HexZxid::all_in(&check.message));
        let proofs = check.witness.iter();
        found.extend(proofs.filter_map(|line| HexZxid::parse(line["z"].as_str()?)));
    }
    found.retain(|zxid| zxid.0 > 0);
    found.into_iter().collect()
}

/// Returns the node and time of every process exit.
fn ends(events: &[LabEvent]) -> Vec<(NodeId, u64)> {
    let ended = |event: &&LabEvent| matches!(event.kind, LabEventKind::NodeExited { .. });
    let exits = events.iter().filter(ended);
    exits
        .filter_map(|event| Some((event.node?, event.t_us)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_writes_that_a_verdict_speaks_of_are_asked_for() {
        let check = |verdict: &str, message: &str, witness: Vec<Value>| Check {
            rule: "acked-writes".to_owned(),
            verdict: verdict.to_owned(),
            count: 1,
            ms: 0.0,
            message: message.to_owned(),
            witness,
        };
        let checks = [
            check("pass", "equal at 0x9", Vec::new()),
            check(
                "fail",
                "/r/1 got version 5 at 0x300000013, after version 5",
                vec![json!({"k": "op", "z": "0x200000040"}), json!({"k": "op"})],
            ),
        ];
        let zxids: Vec<String> = zxids(&checks).iter().map(ToString::to_string).collect();
        assert_eq!(zxids, ["0x200000040", "0x300000013"]);
    }
}
