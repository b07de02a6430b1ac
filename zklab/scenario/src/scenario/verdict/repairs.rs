//! The `repairs` check: a server loses or damages its data only if the lab made it do so.
//!
//! Such a server copies its leader's data, after which every other check passes.

use zkd_proto::event::SyncMode;

use crate::event::{LabEvent, LabEventKind};
use crate::observe::txn_trace::ServerProgress;

/// Name of the check.
pub(crate) const RULE: &str = "repairs";

/// Returns the first report in zkd's server log that its data is not intact.
pub(crate) fn reported_damage(log: &str) -> Option<&str> {
    let reports = log
        .lines()
        .filter_map(|line| Some(&line[line.find("data state: ")?..]));
    let mut findings = reports.filter_map(|report| report.split(". ").next());
    // A server that waits for a member list has lost nothing.
    findings.find(|it| !it.starts_with("data state: ok") && !it.contains("(other-member-list)"))
}

/// Describes the loss if a follower restarted without a transaction that it had acknowledged
/// before `exit`, and that no leader had made it discard.
pub(crate) fn lost_at_restart(exit: &ServerProgress, events: &[LabEvent]) -> Option<String> {
    let (node, acked) = (exit.node, exit.acked?);
    let mut later = events
        .iter()
        .filter(|it| it.node == Some(node) && it.t_us > exit.until_us);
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

    use super::*;
    use crate::event::HexZxid;
    use crate::id::NodeId;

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
