//! The `repairs` check: a server loses or damages its data only if the lab made it do so.
//!
//! Such a server copies its leader's data, after which every other check passes.

use zkd_proto::event::SyncMode;
use zklab_account::sources::is_from_feed;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_ensemble::fault::disk::DiskEffect;
use zklab_ensemble::observe::txn_trace::ServerProgress;

use super::exits;
use super::findings::Checked;
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::facts::RunFacts;
use crate::artifacts::omission::Omission;
use crate::artifacts::record::CheckResult;
use crate::spec::checks;

/// Checks the zkd servers whose data nothing but the server has changed. Apache ZooKeeper
/// repairs nothing.
pub(super) fn check(run: &RunEvidence) -> Checked<CheckResult> {
    let facts = &run.facts;
    require_durable_writes(facts, &run.events)?;

    let mut excused = run.excused_nodes();
    excused.extend(exits::corrupted_nodes(&run.events));
    if facts.setup.runs_commands() {
        // A user's program can change the files of a server, which notices that when it restarts.
        let later = run
            .events
            .iter()
            .filter(|event| event.t_us > facts.begin_us);
        let exits = later.filter(|event| matches!(event.kind, LabEventKind::NodeExited { .. }));
        excused.extend(exits.filter_map(|event| event.node));
    }

    let mut nodes = facts.setup.nodes.clone();
    nodes.retain(|node| {
        let is_own_report = |event: &LabEvent| event.node == Some(*node) && is_from_feed(event);
        run.events.iter().any(is_own_report)
    });
    if nodes.is_empty() {
        return Err(Omission::inapplicable(
            "no server reports them",
            "use zkd in a local lab",
        ));
    }
    nodes.retain(|node| !excused.contains(node));
    if nodes.is_empty() {
        let reason = "faults or your commands can explain damage on every server";
        return Err(Omission::inapplicable(
            reason,
            "leave one server running and uncorrupted",
        ));
    }

    let reported = nodes.iter().find_map(|node| {
        let report = facts.data.damage_reports.get(node)?;
        Some(format!("{node} reported \"{report}\""))
    });
    let mut exits = facts
        .data
        .progress_at_exits
        .iter()
        .filter(|exit| nodes.contains(&exit.node));
    let found = reported.or_else(|| exits.find_map(|exit| lost_at_restart(exit, &run.events)));
    let found = found.map(|text| format!("{text}, which no fault or setting explains"));
    Ok(CheckResult::performed(checks::REPAIRS, nodes.len(), found))
}

/// Fails if the power was cut although the servers acknowledge writes without an fsync.
pub(super) fn require_durable_writes(facts: &RunFacts, events: &[LabEvent]) -> Checked<()> {
    let is_power_cut = |event: &LabEvent| match &event.kind {
        LabEventKind::FaultOn(fault) => DiskEffect::of(fault) == Some(DiskEffect::PowerCut),
        _ => false,
    };
    if facts.configs().any(|config| !config.forces_sync) && events.iter().any(is_power_cut) {
        return Err(Omission::inapplicable(
            "a power cut can lose any write",
            "set forceSync=yes",
        ));
    }
    Ok(())
}

/// Describes the loss if a follower restarted without a transaction that it had acknowledged
/// before `exit`, and that no leader had made it discard.
fn lost_at_restart(exit: &ServerProgress, events: &[LabEvent]) -> Option<String> {
    let (node, acked) = (exit.node, exit.acked?);
    let mut later = events
        .iter()
        .filter(|event| event.node == Some(node) && event.t_us > exit.until_us);
    let loaded = later.find_map(|event| match event.kind {
        LabEventKind::NodeRecovered { zxid, .. } => Some(zxid),
        _ => None,
    })?;
    let was_discarded = events.iter().any(|event| {
        event.t_us <= exit.until_us
            && matches!(&event.kind, LabEventKind::Sync { to, mode, from_zxid, .. }
                if *mode != SyncMode::Diff && *from_zxid >= acked && *to == node.to_string())
    });
    (loaded < acked && !was_discarded).then(|| {
        format!("{node} had acknowledged {acked}, but restarted with the last zxid {loaded}")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zklab_base::event::HexZxid;
    use zklab_base::id::NodeId;

    use super::*;

    #[test]
    fn acknowledged_txn_survives_a_restart_unless_it_was_truncated() {
        let exit = ServerProgress {
            node: NodeId(1),
            until_us: 5,
            proposed: None,
            acked: Some(HexZxid(7)),
        };
        for (mode, from, loaded, is_lost) in [
            ("DIFF", "0x7", "0x7", false),
            ("DIFF", "0x7", "0x6", true),
            ("TRUNC", "0x7", "0x6", false),
            ("TRUNC", "0x6", "0x6", true),
        ] {
            let events = [("sync", 1), ("node.recovered", 9)].map(|(kind, t_us)| {
                let event = json!({"v": 1, "seq": 1, "lab": "", "src": "zkd", "node": "n1",
                    "kind": kind, "t_us": t_us, "to": "n1", "mode": mode, "from_zxid": from,
                    "to_zxid": "0x5", "zxid": loaded, "znodes": 1, "took_us": 1});
                serde_json::from_value(event).unwrap()
            });
            assert_eq!(lost_at_restart(&exit, &events).is_some(), is_lost);
        }
    }
}
