//! The convergence phase of a run: heals the faults and waits for the ensemble to recover.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::executor::Executor;
use crate::ensemble::status::{NodeState, NodeStatus, Status};
use crate::event::HexZxid;
use crate::fault::amount::Unit;
use crate::id::NodeId;
use crate::scenario::artifacts::record::ScheduleLine;
use crate::scenario::spec::expect::ExpectationResult;
use crate::scenario::spec::{FinalCondition, FinalHeal};
use crate::scenario::verdict::tree_diff;
use crate::supervisor::protocol::{Fault, NetworkRequest, Request};

/// Default time for the ensemble to converge.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Result of the convergence phase.
#[derive(Debug, Default)]
pub(crate) struct Convergence {
    /// Time from the last heal until all nodes served and had caught up, in microseconds.
    pub(crate) converged_us: Option<u64>,
    /// Results of the scenario's final conditions.
    pub(crate) conditions: Vec<ExpectationResult>,
    /// Result of comparing the data trees.
    pub(crate) trees: TreeComparison,
    /// Whether all faults were healed, and not only those of the core nodes.
    pub(crate) is_fully_healed: bool,
}

/// Result of comparing the servers' data trees.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) enum TreeComparison {
    /// No server reported a digest, or the servers never reached the same zxid.
    #[default]
    Unknown,
    /// The trees of this many nodes are equal at this zxid.
    Equal(HexZxid, usize),
    /// The trees differ at this zxid. Holds each node's digest and the first differing znodes.
    Different(HexZxid, Vec<String>, Vec<Value>),
}

impl Executor {
    /// Heals the faults and evaluates the final conditions. The workload runs until the trees are
    /// compared.
    pub(crate) async fn converge(self: &Arc<Self>) -> Convergence {
        let mut result = Convergence::default();
        match &self.plan.heal {
            // An existing lab is always restored completely.
            FinalHeal::Core(nodes) if self.lab.existing.is_none() => self.heal_core(nodes).await,
            _ => {
                self.heal_all(&mut result).await;
                result.converged_us = self.wait_converged(None, CONVERGE_TIMEOUT).await;
            }
        }
        for condition in self.plan.then.clone() {
            self.evaluate_condition(&condition, &mut result).await;
        }
        if !result.is_fully_healed && self.plan.heal == FinalHeal::All {
            self.heal_all(&mut result).await;
        }
        result
    }

    /// Heals all faults between two rounds of steps and waits until all nodes serve. Stops waiting
    /// when the executor is asked to stop.
    pub(crate) async fn recover_between_rounds(&self) {
        self.repair().await;
        tokio::select! {
            _ = self.wait_converged(None, CONVERGE_TIMEOUT) => {}
            () = self.stopped() => {}
        }
    }

    async fn evaluate_condition(
        self: &Arc<Self>,
        evaluate_condition: &FinalCondition,
        result: &mut Convergence,
    ) {
        let mut record = |what: &str, limit: u64, took: Option<u64>| {
            result.conditions.push(ExpectationResult {
                what: what.to_owned(),
                wanted: format!("within {}", Unit::Time.render(limit)),
                got: took.map_or_else(|| "timed out".to_owned(), |us| Unit::Time.render(us)),
                ok: took.is_some_and(|us| us <= limit),
            });
        };
        let micros = |us: u64| Duration::from_micros(us);
        match evaluate_condition {
            FinalCondition::CoreServes(us) => {
                let core = match &self.plan.heal {
                    FinalHeal::Core(nodes) => nodes.iter().filter_map(|n| n.parse().ok()).collect(),
                    _ => Vec::new(),
                };
                let took = self.wait_converged(Some(core), micros(*us)).await;
                record("core serves", *us, took);
            }
            FinalCondition::AllServe(us) => {
                let took = self.wait_converged(None, micros(*us)).await;
                record("all serve", *us, took);
            }
            FinalCondition::HealAll => {
                self.heal_all(result).await;
                result.converged_us = self.wait_converged(None, CONVERGE_TIMEOUT).await;
            }
            FinalCondition::DigestEqual(us) => {
                let begin = self.lab.now();
                let trees = self.compare_trees(micros(*us)).await;
                let took = self.lab.now() - begin;
                let is_equal = matches!(trees, TreeComparison::Equal(..));
                record("digest equal", *us, is_equal.then_some(took));
                result.trees = trees;
            }
        }
    }

    /// Heals all faults, resumes paused nodes and starts stopped ones.
    async fn heal_all(self: &Arc<Self>, result: &mut Convergence) {
        self.repair().await;
        result.is_fully_healed = true;
    }

    /// Restores an existing lab to its initial state. Does nothing for the case's own lab.
    pub(crate) async fn restore_existing_lab(&self) {
        if self.lab.existing.is_some() {
            self.repair().await;
        }
    }

    async fn repair(&self) {
        let Some(existing) = &self.lab.existing else {
            self.heal(Vec::new()).await;
            return self.revive_nodes(None).await;
        };
        if let Ok(now) = self.lab.status().await {
            for (text, request) in existing.restore_requests(&now) {
                self.run_final_action(&text, request).await;
            }
        }
    }

    /// Heals, resumes and starts only these nodes.
    async fn heal_core(self: &Arc<Self>, nodes: &[String]) {
        self.heal(nodes.to_vec()).await;
        let ids: Vec<NodeId> = nodes.iter().filter_map(|node| node.parse().ok()).collect();
        self.revive_nodes(Some(&ids)).await;
    }

    async fn heal(&self, core: Vec<String>) {
        if !self.plan.leaves_faults() {
            return;
        }
        let text = if core.is_empty() {
            "heal".to_owned()
        } else {
            format!("heal core {}", core.join(","))
        };
        self.run_final_action(
            &text,
            Request::Fault(Fault::Network(NetworkRequest::Heal {
                what: None,
                core,
                wait: false,
            })),
        )
        .await;
    }

    /// Resumes paused nodes and starts those that are down.
    async fn revive_nodes(&self, only: Option<&[NodeId]>) {
        let Ok(status) = self.lab.status().await else {
            return;
        };
        let in_state = |state: NodeState| -> Vec<String> {
            let nodes = status.nodes.iter().filter(|node| node.state == state);
            let selected = nodes.filter(|node| only.is_none_or(|only| only.contains(&node.id)));
            selected.map(|node| node.id.to_string()).collect()
        };
        let (paused, down) = (in_state(NodeState::Paused), in_state(NodeState::Down));
        if !paused.is_empty() {
            let text = format!("resume {}", paused.join(" "));
            self.run_final_action(&text, Request::Fault(Fault::Resume { nodes: paused }))
                .await;
        }
        if !down.is_empty() {
            let text = format!("start {}", down.join(" "));
            self.run_final_action(&text, Request::Fault(Fault::Start { nodes: down }))
                .await;
        }
    }

    /// Sends a request to the supervisor and records it in the schedule as a `final` step.
    async fn run_final_action(&self, text: &str, request: Request) {
        let t_us = self.lab.now();
        let done = self.lab.call::<Value>(request).await;
        let line = ScheduleLine {
            t_us,
            step: "final".to_owned(),
            do_: text.to_owned(),
            resolved: text.to_owned(),
            ok: done.is_ok(),
            text: done.map_or_else(|failure| failure.cause, |_| "done".to_owned()),
        };
        self.records().schedule.push(line);
    }

    /// Waits until these nodes (or all) serve under one leader and have reached the zxid at which
    /// that leader was first observed. Returns the elapsed microseconds, or `None` on timeout.
    ///
    /// The leader may be outside the core, as long as the core nodes can follow it.
    async fn wait_converged(&self, only: Option<Vec<NodeId>>, timeout: Duration) -> Option<u64> {
        // Nodes that were already down in an existing lab stay down.
        let only = only.or_else(|| Some(self.lab.existing.as_ref()?.running_nodes.clone()));
        let begin = self.lab.now();
        let deadline = Instant::now() + timeout;
        let mut goal: Option<(i64, HexZxid)> = None;
        loop {
            if let Ok(status) = self.lab.status().await
                && has_converged(&status, only.as_deref(), &mut goal)
            {
                self.sample(&status);
                return Some(self.lab.now() - begin);
            }
            if Instant::now() >= deadline {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the workload and compares the data trees once they are at the same zxid.
    pub(crate) async fn compare_trees(&self, timeout: Duration) -> TreeComparison {
        self.load.stop();
        let deadline = Instant::now() + timeout;
        loop {
            if let Ok(status) = self.lab.status().await
                && let Some(mut trees) = if all_report_digest(&status) {
                    compare_digests(&status)
                } else {
                    tree_diff::compare_by_reading(&status).await
                }
            {
                self.sample(&status);
                if let TreeComparison::Different(_, _, znodes) = &mut trees
                    && znodes.is_empty()
                {
                    *znodes = tree_diff::find_differences(&status).await;
                }
                return trees;
            }
            if Instant::now() >= deadline {
                return TreeComparison::Unknown;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns true if the nodes serve under one leader and have reached `goal`. Sets `goal` to the
/// leader's epoch and zxid when a leader is first observed.
fn has_converged(
    status: &Status,
    only: Option<&[NodeId]>,
    goal: &mut Option<(i64, HexZxid)>,
) -> bool {
    let is_selected = |node: &&NodeStatus| only.is_none_or(|only| only.contains(&node.id));
    let leader = status.leader;
    let Some(leader) = status.nodes.iter().find(|node| Some(node.id) == leader) else {
        return false;
    };
    let Some(epoch) = leader.epoch else {
        return false;
    };
    // A new epoch resets the goal.
    if goal.is_none_or(|(of, _)| of != epoch) {
        *goal = Some((epoch, leader.zxid.unwrap_or_default()));
    }
    let wanted = goal.map(|(_, zxid)| zxid).unwrap_or_default();
    status.quorum
        && status.nodes.iter().filter(is_selected).all(|node| {
            node.state == NodeState::Serving
                && (node.is_leader() == (node.id == leader.id))
                && node.zxid.is_some_and(|zxid| zxid >= wanted)
        })
}

/// Returns true if every serving node reports a digest of its data tree.
fn all_report_digest(status: &Status) -> bool {
    let mut serving = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving);
    serving.all(|node| node.digest.is_some())
}

/// Compares the reported digests. Returns `None` unless at least two nodes serve and all are at the
/// same zxid.
fn compare_digests(status: &Status) -> Option<TreeComparison> {
    let digests: Vec<_> = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving)
        .filter_map(|node| Some((node.id, node.digest.as_ref()?)))
        .collect();
    let zxid = digests.first()?.1.zxid;
    if digests.len() < 2 || digests.iter().any(|(_, digest)| digest.zxid != zxid) {
        return None;
    }
    let first = &digests[0].1.value;
    Some(
        if digests.iter().all(|(_, digest)| digest.value == *first) {
            TreeComparison::Equal(zxid, digests.len())
        } else {
            let by_node = digests
                .iter()
                .map(|(id, digest)| format!("{id} {}", digest.value));
            TreeComparison::Different(zxid, by_node.collect(), Vec::new())
        },
    )
}
