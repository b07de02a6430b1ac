//! The kinds of recovery that runs have reached, as their events show. What a scenario intended
//! does not count.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_base::event::{DeliveryStatus, LabEvent, LabEventKind, Role, WireMessageDetails};
use zklab_base::id::NodeId;
use zklab_ensemble::fault::disk::DiskEffect;

/// Counts of the recoveries in one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryCoverage {
    /// Number of interrupted learner synchronizations, by names such as `SNAP at NEWLEADER`.
    interrupted: BTreeMap<String, u64>,
    elections: u64,
    majority_restarts: u64,
    power_cuts: u64,
}

impl RecoveryCoverage {
    /// The kinds of learner synchronization.
    pub const SYNCS: [&str; 3] = ["DIFF", "TRUNC", "SNAP"];
    /// The steps of a learner synchronization. `data` is the DIFF, TRUNC or SNAP packet.
    pub const STEPS: [&str; 6] = [
        "LEADERINFO",
        "ACKEPOCH",
        "data",
        "NEWLEADER",
        "ACK",
        "UPTODATE",
    ];

    /// Counts the recoveries since `begin_us`.
    pub(crate) fn of_run(events: &[LabEvent], begin_us: u64) -> Self {
        let mut coverage = Self::default();
        let mut voters = BTreeSet::from_iter(events.iter().filter_map(|event| event.node));
        for event in events {
            if let (
                LabEventKind::NodeServing {
                    role: Role::Observer,
                    ..
                },
                Some(observer),
            ) = (&event.kind, event.node)
            {
                voters.remove(&observer);
            }
        }

        let has_packets = events
            .iter()
            .any(|event| matches!(event.kind, LabEventKind::WireMessage(_)));

        let mut down = BTreeSet::new();
        for (at, event) in events.iter().enumerate() {
            match &event.kind {
                _ if event.t_us < begin_us => {}
                LabEventKind::EpochBumped { .. } => coverage.elections += 1,
                LabEventKind::NodeExited { .. }
                    if event.node.is_some_and(|id| voters.contains(&id)) =>
                {
                    down.insert(event.node);
                }
                LabEventKind::NodeSpawned { .. } => {
                    let was_majority = down.len() * 2 > voters.len();
                    down.remove(&event.node);
                    let is_over = was_majority && down.len() * 2 <= voters.len();
                    coverage.majority_restarts += u64::from(is_over);
                }
                LabEventKind::FaultOn(fault) => {
                    let is_cut = DiskEffect::of(fault) == Some(DiskEffect::PowerCut);
                    coverage.power_cuts += u64::from(is_cut);
                }
                LabEventKind::WireMessage(message) if message.fate != DeliveryStatus::Delivered => {
                    if let Some(name) = name_interruption(message, events.split_at(at)) {
                        *coverage.interrupted.entry(name).or_default() += 1;
                    }
                }
                LabEventKind::EpochProposed { .. } if !has_packets => {
                    if let Some(name) = name_reported_interruption(events.split_at(at)) {
                        *coverage.interrupted.entry(name).or_default() += 1;
                    }
                }
                _ => {}
            }
        }
        coverage
    }

    /// Adds up the coverage of several runs.
    pub fn total<'a>(runs: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut total = Self::default();
        for run in runs {
            for (name, count) in &run.interrupted {
                *total.interrupted.entry(name.clone()).or_default() += count;
            }
            total.elections += run.elections;
            total.majority_restarts += run.majority_restarts;
            total.power_cuts += run.power_cuts;
        }
        total
    }

    /// Returns how often this kind of synchronization was interrupted at this step.
    pub fn interruptions(&self, sync: &str, step: &str) -> u64 {
        let count = self.interrupted.get(&format!("{sync} at {step}"));
        count.copied().unwrap_or(0)
    }

    /// Describes what was reached and, in a second line, what was not.
    pub fn describe(&self) -> Vec<String> {
        let counts = [
            (self.elections, "election", ""),
            (self.majority_restarts, "restart", " of a majority"),
            (self.power_cuts, "power cut", " of a server"),
        ];
        let counts = counts.map(|(count, noun, rest)| {
            format!("{count} {noun}{}{rest}", if count == 1 { "" } else { "s" })
        });
        let mut lines = vec![format!(
            "reached {} of {} kinds of interrupted synchronization; {}",
            self.interrupted.len(),
            Self::SYNCS.len() * Self::STEPS.len(),
            counts.join(", ")
        )];

        let missing = Self::SYNCS.into_iter().filter_map(|sync| {
            let mut steps = Self::STEPS.to_vec();
            steps.retain(|step| self.interruptions(sync, step) == 0);
            match steps.len() {
                0 => None,
                count if count == Self::STEPS.len() => Some(format!("{sync} at any step")),
                _ => Some(format!("{sync} at {}", steps.join(", "))),
            }
        });
        let missing = Vec::from_iter(missing).join("; ");
        if !missing.is_empty() {
            lines.push(format!("not reached: {missing}"));
        }
        lines
    }
}

/// Names the synchronization and the step that a withheld message belongs to. Before the leader has
/// chosen the kind, the learner's next synchronization shows it.
fn name_interruption(
    message: &WireMessageDetails,
    (before, after): (&[LabEvent], &[LabEvent]),
) -> Option<String> {
    let sync_of = |learner: NodeId| {
        move |event: &LabEvent| match &event.kind {
            LabEventKind::WireMessage(sent) if sent.to == learner => RecoveryCoverage::SYNCS
                .into_iter()
                .find(|sync| *sync == sent.msg),
            _ => None,
        }
    };

    let acks_new_leader = message.zxid.is_some_and(|zxid| Zxid(zxid.0).counter() == 0);
    let (sync, step) = match message.msg.as_str() {
        sync @ ("DIFF" | "TRUNC" | "SNAP") => (sync, "data"),
        step @ "LEADERINFO" => (after.iter().find_map(sync_of(message.to))?, step),
        step @ "ACKEPOCH" => (after.iter().find_map(sync_of(message.from))?, step),
        step @ ("NEWLEADER" | "UPTODATE") => {
            (before.iter().rev().find_map(sync_of(message.to))?, step)
        }
        step @ "ACK" if acks_new_leader => {
            (before.iter().rev().find_map(sync_of(message.from))?, step)
        }
        _ => return None,
    };
    Some(format!("{sync} at {step}"))
}

/// Names the synchronization that starts with the first event of `after`, and the first message
/// that the learner did not report, if the learner exited or gave up before it served.
fn name_reported_interruption((before, after): (&[LabEvent], &[LabEvent])) -> Option<String> {
    let learner = after.first()?.node?;
    let is_own = |event: &&LabEvent| event.node == Some(learner);
    let winner = before
        .iter()
        .rev()
        .filter(is_own)
        .find_map(|event| match &event.kind {
            LabEventKind::ElectionEnded { winner, .. } => Some(winner),
            _ => None,
        });
    // A leader reports its proposal with the same event.
    if *winner? == learner.to_string() {
        return None;
    }

    let sync = after.iter().find_map(|event| match &event.kind {
        LabEventKind::Sync { to, mode, .. } if *to == learner.to_string() => Some(mode),
        _ => None,
    });

    let mut step = "data";
    for event in after.iter().filter(is_own) {
        match event.kind {
            LabEventKind::Sync { .. } => step = "NEWLEADER",
            LabEventKind::EpochAcked { .. } => step = "UPTODATE",
            LabEventKind::NodeServing { .. } => return None,
            LabEventKind::NodeExited { .. } | LabEventKind::ElectionStarted { .. } => {
                let sync = match sync? {
                    SyncMode::Diff => "DIFF",
                    SyncMode::Trunc => "TRUNC",
                    SyncMode::Snap => "SNAP",
                };
                return Some(format!("{sync} at {step}"));
            }
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn without_packets_counts_the_interruptions_that_a_learner_reports() {
        let count = |winner: &str, kinds: &[&str]| {
            let kinds = ["election.ended", "epoch.proposed"].iter().chain(kinds);
            let events = Vec::from_iter(kinds.map(|kind| {
                let event = json!({"v": 1, "seq": 1, "t_us": 1, "lab": "", "src": "zkd", "node": "n1",
                    "kind": kind, "winner": winner, "round": 1, "votes": 1, "early": false, "epoch": 2,
                    "to": "n1", "mode": "SNAP", "from_zxid": "0x0", "to_zxid": "0x1", "reason": "",
                    "role": "follower", "zxid": "0x1"});
                serde_json::from_value(event).unwrap()
            }));
            Vec::from_iter(RecoveryCoverage::of_run(&events, 0).interrupted.into_keys())
        };
        assert_eq!(count("n2", &["election.started", "sync"]), ["SNAP at data"]);
        assert_eq!(
            count("n2", &["sync", "epoch.acked", "election.started"]),
            ["SNAP at UPTODATE"]
        );
        assert_eq!(
            count("n2", &["sync", "node.serving", "election.started"]),
            [""; 0]
        );
        assert_eq!(count("n1", &["election.started", "sync"]), [""; 0]);
    }

    #[test]
    fn counts_only_what_the_events_show() {
        let message = |from: &str, to: &str, msg: &str, fate: &str| {
            json!({"kind": "wire.message", "node": from, "from": from, "to": to, "msg": msg,
                "zxid": "0x200000000", "fate": fate})
        };
        let exit = |node: &str| json!({"kind": "node.exited", "node": node, "expected": true});
        let spawn = |node: &str| json!({"kind": "node.spawned", "node": node, "pid": 1});
        let events = [
            message("n1", "n3", "ACKEPOCH", "dropped"),
            message("n3", "n2", "DIFF", "delivered"),
            message("n3", "n1", "SNAP", "delivered"),
            message("n3", "n1", "NEWLEADER", "delivered"),
            message("n1", "n3", "ACK", "held"),
            // No synchronization follows, so its kind is unknown.
            message("n3", "n2", "LEADERINFO", "dropped"),
            exit("n1"),
            spawn("n1"),
            exit("n1"),
            exit("n2"),
            exit("n3"),
            spawn("n1"),
            spawn("n2"),
            spawn("n3"),
        ];
        let events = events.map(|mut event| {
            for (key, value) in json!({"v": 1, "seq": 1, "t_us": 1, "lab": "", "src": "wire"})
                .as_object()
                .unwrap()
            {
                event[key] = value.clone();
            }
            serde_json::from_value(event).unwrap()
        });
        let run = RecoveryCoverage::of_run(&events, 0);
        assert_eq!(
            RecoveryCoverage::total([&run, &run]).interruptions("SNAP", "ACK"),
            2
        );
        assert_eq!(
            run.describe(),
            [
                "reached 2 of 18 kinds of interrupted synchronization; 0 elections, 1 restart of a \
                 majority, 0 power cuts of a server",
                "not reached: DIFF at any step; TRUNC at any step; SNAP at LEADERINFO, data, \
                 NEWLEADER, UPTODATE"
            ]
        );
    }
}
