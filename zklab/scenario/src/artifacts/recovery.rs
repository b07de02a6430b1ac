//! The elections and epochs of a run, and the convergence of its servers.

use serde::{Deserialize, Serialize};
use zklab_account::{Account, join_names};
use zklab_base::clock::ms;
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;

use super::coverage::RecoveryCoverage;
use super::situations::Situations;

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
    /// Whether nothing was started or healed, so that this time counts from the end of the steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    had_no_heal: bool,
    /// Number of data trees that were compared at the end, if they were equal.
    equal_trees: Option<usize>,
    /// The summary's line on the clients, for a list of cases, which keeps no account.
    #[serde(default)]
    pub clients: Option<String>,
    /// The kinds of recovery that the run reached.
    #[serde(default)]
    pub reached: RecoveryCoverage,
    /// The situations that occurred in the run, and those that did not.
    #[serde(default, skip_serializing_if = "Situations::is_empty")]
    pub situations: Situations,
}

/// Result of an election.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ElectedLeader {
    epoch: i64,
    /// `None` if the leader failed before it was observed.
    leader: Option<NodeId>,
}

impl Recovery {
    /// Summarizes a run's account.
    pub(crate) fn new(
        account: &Account,
        converged: Option<bool>,
        equal_trees: Option<usize>,
        reached: RecoveryCoverage,
    ) -> Self {
        let elections = account.elections().into_iter();
        let elections = elections.map(|election| ElectedLeader {
            epoch: election.epoch,
            leader: election.leader,
        });

        // Without a heal, servers that were ready at once have no such time.
        let converged_us =
            (account.convergence_us).filter(|us| *us > 0 || account.healed_us.is_some());
        Self {
            first_epoch: account.first_leader.as_ref().map(|first| first.epoch),
            elections: elections.collect(),
            converged,
            converged_ms: converged_us.filter(|_| converged == Some(true)).map(ms),
            had_no_heal: account.healed_us.is_none(),
            equal_trees,
            clients: Some(account.describe_clients()),
            reached,
            situations: Situations::default(),
        }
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
            (Some(true), Some(ms)) => {
                let origin = if self.had_no_heal {
                    "the steps"
                } else {
                    "the last heal"
                };
                format!("converged {} after {origin}", format_ms(ms))
            }
        };
        match self.equal_trees {
            Some(count @ 2..) => format!("{text}, same data on {count} servers"),
            _ => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zklab_account::AccountBuilder;
    use zklab_base::event::HexZxid;

    use super::*;
    use crate::artifacts::upgrade::add_account_events;

    #[test]
    fn run_without_a_heal_names_none() {
        for (us, text) in [
            (0, "converged"),
            (21_000, "converged 21 ms after the steps"),
        ] {
            let account = Account {
                convergence_us: Some(us),
                ..Account::default()
            };
            let recovery = Recovery::new(&account, Some(true), None, RecoveryCoverage::default());
            assert_eq!(recovery.describe_convergence(), text);
        }
    }

    #[test]
    fn counts_each_new_epoch_and_times_the_slowest_server() {
        let event = |(ms, node, kind, epoch): (u64, u8, &str, i64)| {
            let role = if node == 2 { "leader" } else { "follower" };
            serde_json::from_value(json!({
                "v": 1, "seq": 1, "t_us": ms * 1000, "lab": "", "node": NodeId(node), "src": "zkd",
                "kind": kind, "epoch": epoch, "from": epoch - 1, "to": epoch, "reason": "",
                "role": role, "zxid": "0x1", "id": "", "fault": "", "what": "link",
                "nodes": ["n1"], "effective_us": 0,
            }))
            .unwrap()
        };
        let events = [
            (1, 2, "node.serving", 1),
            (1, 2, "epoch.bumped", 1),
            (1, 1, "node.serving", 1),
            (15, 1, "fault.on", 1),
            (16, 2, "election.started", 1),
            (20, 2, "leader.elected", 2),
            (20, 2, "epoch.bumped", 2),
            (21, 2, "node.serving", 2),
            (22, 1, "node.serving", 2),
            (50, 1, "fault.off", 2),
        ]
        .map(event);
        let describe = |samples: &[(u64, u8, i64)], converged, trees| {
            let sample = |&(ms, node, count): &(u64, u8, i64)| {
                (ms * 1000, NodeId(node), HexZxid((2 << 32) + count))
            };
            let samples = Vec::from_iter(samples.iter().map(sample));
            let mut events = Vec::from(events.clone());
            add_account_events(&mut events, samples);
            let mut account = AccountBuilder::from_events(&events).account(10_000..99_000);
            account.convergence_us = account.caught_up_us.map(|us| us - 50_000);
            let reached = RecoveryCoverage::default();
            let recovery = Recovery::new(&account, Some(converged), trees, reached);
            [
                recovery.describe_elections(),
                recovery.describe_convergence(),
            ]
            .join("; ")
        };

        assert_eq!(
            describe(&[(40, 2, 9), (62, 1, 9)], true, Some(3)),
            "1 election (won by n2), epoch 1 → 2; converged 12 ms after the last heal, same data \
             on 3 servers"
        );
        assert!(describe(&[], false, None).ends_with("; did not converge"));
        let lagging = [(40, 2, 9), (70, 1, 8), (90, 1, 9), (95, 1, 10)];
        assert!(describe(&lagging, true, None).contains("converged 40 ms"));
        assert!(describe(&[(40, 2, 9), (40, 1, 9)], true, None).contains("converged 0 ms"));
    }
}
