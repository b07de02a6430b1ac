//! The elections and epochs of a run, and the convergence of its servers.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::coverage::RecoveryCoverage;
use super::record::Sample;
use crate::clock::ms;
use crate::event::{LabEvent, LabEventKind};
use crate::id::NodeId;
use crate::observe::waterfall::{join_names, leader_of_epoch};

/// Response of the ensemble to the steps of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recovery {
    /// The epoch before the first step. A standalone server has none.
    first_epoch: Option<i64>,
    /// One entry for each epoch established since then, in order.
    elections: Vec<ElectedLeader>,
    /// Whether all servers served and caught up. `None` if the scenario leaves faults active.
    converged: Option<bool>,
    /// Time from the end of the last fault until the servers had converged.
    converged_ms: Option<f64>,
    /// Number of data trees that were compared at the end, if they were equal.
    equal_trees: Option<usize>,
    /// The kinds of recovery that the run reached.
    #[serde(default)]
    pub reached: RecoveryCoverage,
}

/// Result of an election.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ElectedLeader {
    epoch: i64,
    /// `None` if the leader failed before it was observed.
    leader: Option<NodeId>,
}

impl Recovery {
    /// Summarizes the events since `begin_us`.
    pub(crate) fn new(
        events: &[LabEvent],
        samples: &[Sample],
        begin_us: u64,
        converged: Option<bool>,
        equal_trees: Option<usize>,
    ) -> Self {
        let later = events.iter().filter(|event| event.t_us >= begin_us);
        let bumps = later.filter_map(|event| match event.kind {
            LabEventKind::EpochBumped { from, to } => Some((from, to)),
            _ => None,
        });
        let mut bumps: Vec<_> = bumps.collect();
        bumps.sort_unstable_by_key(|(_, to)| *to);

        let sampled = || samples.iter().filter_map(|sample| sample.epoch).max();
        let first_epoch = bumps.first().map(|(from, _)| *from).or_else(sampled);
        let elected = |(_, epoch)| ElectedLeader {
            epoch,
            leader: leader_of_epoch(epoch, events),
        };

        let took_us =
            convergence_period(events, samples, begin_us).map(|period| period.end - period.start);
        Self {
            first_epoch: first_epoch.filter(|epoch| *epoch > 0),
            elections: bumps.into_iter().map(elected).collect(),
            converged,
            converged_ms: took_us.filter(|_| converged == Some(true)).map(ms),
            equal_trees,
            reached: RecoveryCoverage::of_run(events, begin_us),
        }
    }

    /// Replaces the time that the servers' states show with the one that their clients measured.
    pub(crate) fn with_convergence_time(mut self, took_us: u64) -> Self {
        self.converged_ms = self.converged_ms.map(|_| ms(took_us));
        self
    }

    /// Describes the elections, such as `2 elections (won by n4 n5), epoch 1 → 3`.
    pub fn describe_elections(&self) -> String {
        let mut text = match self.elections.len() {
            0 => "no election".to_owned(),
            1 => "1 election".to_owned(),
            count => format!("{count} elections"),
        };
        let leaders: Vec<_> = self.elections.iter().filter_map(|one| one.leader).collect();
        if !leaders.is_empty() {
            text += &format!(" (won by {})", join_names(&leaders));
        }
        match (self.first_epoch, self.elections.last().map(|one| one.epoch)) {
            (Some(first), Some(last)) => format!("{text}, epoch {first} → {last}"),
            (Some(only), None) | (None, Some(only)) => format!("{text}, epoch {only}"),
            (None, None) => text,
        }
    }

    /// Describes whether and how fast the servers converged.
    pub fn describe_convergence(&self) -> String {
        let text = match (self.converged, self.converged_ms) {
            (None, _) => "convergence not required: faults stay active".to_owned(),
            (Some(false), _) => "did not converge".to_owned(),
            (Some(true), None) => "converged".to_owned(),
            (Some(true), Some(ms)) => format!("converged {ms:.0} ms after the last heal"),
        };
        match self.equal_trees {
            Some(count @ 2..) => format!("{text}, same data on {count} servers"),
            _ => text,
        }
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}; {}",
            self.describe_elections(),
            self.describe_convergence()
        )
    }
}

/// Returns the period from the end of the last fault until the last server resumed serving and none
/// lacked a transaction from before that end. Returns `None` if no fault ended.
pub(crate) fn convergence_period(
    events: &[LabEvent],
    samples: &[Sample],
    begin_us: u64,
) -> Option<Range<u64>> {
    let last = |until_us: u64, is_wanted: fn(&LabEventKind) -> bool| {
        let wanted = events
            .iter()
            .filter(|event| (begin_us..until_us).contains(&event.t_us) && is_wanted(&event.kind));
        wanted.map(|event| event.t_us).max()
    };
    let healed_us = last(u64::MAX, |kind| matches!(kind, LabEventKind::FaultOff(_)))?;
    let (before, after) =
        samples.split_at(samples.partition_point(|sample| sample.t_us <= healed_us));
    let goal = before.iter().filter_map(|sample| sample.zxid).max();

    // Once every server has a newer transaction, further events have another cause.
    let mut rounds = after.chunk_by(|a, b| a.t_us == b.t_us);
    let settled = rounds.find(|round| {
        let is_ahead = |sample: &Sample| sample.zxid > goal && sample.epoch == round[0].epoch;
        round
            .iter()
            .all(|sample| sample.state == "serving" && is_ahead(sample))
    });
    let settled_us = settled.map_or(u64::MAX, |round| round[0].t_us);
    let serving_us = last(settled_us, |kind| {
        matches!(kind, LabEventKind::NodeServing { .. })
    });

    // A server behind a slow link keeps serving, so only the samples show when it has caught up.
    let behind = after
        .iter()
        .rfind(|sample| sample.t_us < settled_us && sample.zxid.is_some() && sample.zxid < goal);
    let caught_up = behind.and_then(|behind| after.iter().find(|sample| sample.t_us > behind.t_us));

    let end_us = serving_us.max(caught_up.map(|sample| sample.t_us));
    Some(healed_us..end_us.unwrap_or(0).max(healed_us))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn counts_each_new_epoch_and_times_the_slowest_server() {
        let event = |(ms, kind, epoch): (u64, &str, i64)| {
            serde_json::from_value(json!({
                "v": 1, "seq": 1, "t_us": ms * 1000, "lab": "", "node": "n2", "src": "zkd",
                "kind": kind, "epoch": epoch, "from": epoch - 1, "to": epoch, "reason": "",
                "role": "follower", "zxid": "0x1", "id": "", "fault": "", "what": "kill",
                "effective_us": 0,
            }))
            .unwrap()
        };
        let events = [
            (1, "epoch.bumped", 1),
            (20, "leader.elected", 2),
            (20, "epoch.bumped", 2),
            (21, "leader.elected", 2),
            (50, "fault.off", 2),
            (55, "election.started", 2),
            (62, "node.serving", 2),
        ]
        .map(event);
        let describe = |samples: &[Sample], converged, trees| {
            Recovery::new(&events, samples, 10_000, Some(converged), trees).to_string()
        };
        assert_eq!(
            describe(&[], true, Some(3)),
            "1 election (won by n2), epoch 1 → 2; converged 12 ms after the last heal, same data \
             on 3 servers"
        );
        assert!(describe(&[], false, None).ends_with("; did not converge"));
        let samples = [(40, "0x9"), (70, "0x8"), (90, "0x9"), (99, "0xa")].map(|(ms, zxid)| {
            let sample = json!({"t_us": ms * 1000, "node": "n1", "state": "", "zxid": zxid});
            serde_json::from_value(sample).unwrap()
        });
        assert!(describe(&samples, true, None).contains("converged 40 ms"));
        // The server had converged before the later election.
        let samples = [(40, "0x9"), (52, "0xa")].map(|(ms, zxid)| {
            let sample = json!({"t_us": ms * 1000, "node": "n2", "state": "serving", "zxid": zxid});
            serde_json::from_value(sample).unwrap()
        });
        assert!(describe(&samples, true, None).contains("converged 0 ms"));
    }
}
