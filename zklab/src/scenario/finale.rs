//! The convergence phase of a run: heals the faults and waits for the ensemble to recover.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::differences;
use super::expect::Expected;
use super::file::{Demand, Healing};
use super::record::ScheduleLine;
use super::stage::Stage;
use crate::ensemble::status::{NodeStatus, State, Status};
use crate::event::HexZxid;
use crate::fault::amount::Unit;
use crate::id::NodeId;
use crate::supervisor::protocol::{Fault, NetworkRequest, Request};

/// Default time for the ensemble to converge.
const PATIENCE: Duration = Duration::from_secs(20);
/// Interval between two status requests.
const BREATH: Duration = Duration::from_millis(10);

/// Result of the convergence phase.
#[derive(Debug, Default)]
pub(super) struct Ending {
    /// Time from the last heal until all nodes served and had caught up, in microseconds.
    pub(super) converged_us: Option<u64>,
    /// Results of the scenario's final conditions.
    pub(super) demands: Vec<Expected>,
    /// Result of comparing the data trees.
    pub(super) trees: Trees,
    /// Whether all faults were healed, and not only those of the core nodes.
    pub(super) is_whole: bool,
}

/// Result of comparing the servers' data trees.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) enum Trees {
    /// No server reported a digest, or the servers never reached the same zxid.
    #[default]
    Unknown,
    /// The trees of this many nodes are equal at this zxid.
    Equal(HexZxid, usize),
    /// The trees differ at this zxid. Holds each node's digest and the first differing znodes.
    Different(HexZxid, Vec<String>, Vec<Value>),
}

impl Stage {
    /// Heals the faults and evaluates the final conditions. The workload runs until the trees are
    /// compared.
    pub(super) async fn end(self: &Arc<Self>) -> Ending {
        let mut ending = Ending::default();
        match &self.plan.heal {
            // An existing lab is always restored completely.
            Healing::Core(nodes) if self.lab.guest.is_none() => self.core(nodes).await,
            _ => {
                self.whole(&mut ending).await;
                ending.converged_us = self.serve(None, PATIENCE).await;
            }
        }
        for demand in self.plan.then.clone() {
            self.demand(&demand, &mut ending).await;
        }
        if !ending.is_whole && self.plan.heal == Healing::All {
            self.whole(&mut ending).await;
        }
        ending
    }

    /// Heals all faults between two rounds of steps and waits until all nodes serve. Stops waiting
    /// when the executor is asked to stop.
    pub(super) async fn mend(&self) {
        self.repair().await;
        tokio::select! {
            _ = self.serve(None, PATIENCE) => {}
            () = self.fallen() => {}
        }
    }

    async fn demand(self: &Arc<Self>, demand: &Demand, ending: &mut Ending) {
        let mut say = |what: &str, limit: u64, took: Option<u64>| {
            ending.demands.push(Expected {
                what: what.to_owned(),
                wanted: format!("within {}", Unit::Time.render(limit)),
                got: took.map_or_else(|| "timed out".to_owned(), |us| Unit::Time.render(us)),
                ok: took.is_some_and(|us| us <= limit),
            });
        };
        let patience = |us: u64| Duration::from_micros(us);
        match demand {
            Demand::CoreServes(us) => {
                let core = match &self.plan.heal {
                    Healing::Core(nodes) => nodes.iter().filter_map(|n| n.parse().ok()).collect(),
                    _ => Vec::new(),
                };
                let took = self.serve(Some(core), patience(*us)).await;
                say("core serves", *us, took);
            }
            Demand::AllServe(us) => {
                let took = self.serve(None, patience(*us)).await;
                say("all serve", *us, took);
            }
            Demand::HealAll => {
                self.whole(ending).await;
                ending.converged_us = self.serve(None, PATIENCE).await;
            }
            Demand::DigestEqual(us) => {
                let begin = self.lab.now();
                let trees = self.compare(patience(*us)).await;
                let took = self.lab.now() - begin;
                let is_equal = matches!(trees, Trees::Equal(..));
                say("digest equal", *us, is_equal.then_some(took));
                ending.trees = trees;
            }
        }
    }

    /// Heals all faults, resumes paused nodes and starts stopped ones.
    async fn whole(self: &Arc<Self>, ending: &mut Ending) {
        self.repair().await;
        ending.is_whole = true;
    }

    /// Restores an existing lab to its initial state. Does nothing for the case's own lab.
    pub(super) async fn give_back(&self) {
        if self.lab.guest.is_some() {
            self.repair().await;
        }
    }

    async fn repair(&self) {
        let Some(guest) = &self.lab.guest else {
            self.heal(Vec::new()).await;
            return self.wake(None).await;
        };
        if let Ok(now) = self.lab.status().await {
            for (text, request) in guest.amends(&now) {
                self.act(&text, request).await;
            }
        }
    }

    /// Heals, resumes and starts only these nodes.
    async fn core(self: &Arc<Self>, nodes: &[String]) {
        self.heal(nodes.to_vec()).await;
        let ids: Vec<NodeId> = nodes.iter().filter_map(|node| node.parse().ok()).collect();
        self.wake(Some(&ids)).await;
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
        self.act(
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
    async fn wake(&self, only: Option<&[NodeId]>) {
        let Ok(status) = self.lab.status().await else {
            return;
        };
        let like = |state: State| -> Vec<String> {
            let nodes = status.nodes.iter().filter(|node| node.state == state);
            let meant = nodes.filter(|node| only.is_none_or(|only| only.contains(&node.id)));
            meant.map(|node| node.id.to_string()).collect()
        };
        let (paused, down) = (like(State::Paused), like(State::Down));
        if !paused.is_empty() {
            let text = format!("resume {}", paused.join(" "));
            self.act(&text, Request::Fault(Fault::Resume { nodes: paused }))
                .await;
        }
        if !down.is_empty() {
            let text = format!("start {}", down.join(" "));
            self.act(&text, Request::Fault(Fault::Start { nodes: down }))
                .await;
        }
    }

    /// Sends a request to the supervisor and records it in the schedule as a `final` step.
    async fn act(&self, text: &str, request: Request) {
        let t_us = self.lab.now();
        let done = self.lab.ask::<Value>(request).await;
        let line = ScheduleLine {
            t_us,
            step: "final".to_owned(),
            do_: text.to_owned(),
            resolved: text.to_owned(),
            ok: done.is_ok(),
            text: done.map_or_else(|failure| failure.cause, |_| "done".to_owned()),
        };
        self.notes().schedule.push(line);
    }

    /// Waits until these nodes (or all) serve under one leader and have reached the zxid at which
    /// that leader was first observed. Returns the elapsed microseconds, or `None` on timeout.
    ///
    /// The leader may be outside the core, as long as the core nodes can follow it.
    async fn serve(&self, only: Option<Vec<NodeId>>, patience: Duration) -> Option<u64> {
        // Nodes that were already down in an existing lab stay down.
        let only = only.or_else(|| Some(self.lab.guest.as_ref()?.ran.clone()));
        let begin = self.lab.now();
        let deadline = Instant::now() + patience;
        let mut goal: Option<(i64, HexZxid)> = None;
        loop {
            if let Ok(status) = self.lab.status().await
                && is_together(&status, only.as_deref(), &mut goal)
            {
                self.sample(&status);
                return Some(self.lab.now() - begin);
            }
            if Instant::now() >= deadline {
                return None;
            }
            sleep(BREATH).await;
        }
    }

    /// Stops the workload and compares the data trees once they are at the same zxid.
    pub(super) async fn compare(&self, patience: Duration) -> Trees {
        self.reins.stop();
        let deadline = Instant::now() + patience;
        loop {
            if let Ok(status) = self.lab.status().await
                && let Some(mut trees) = if all_tell(&status) {
                    trees(&status)
                } else {
                    differences::judge(&status).await
                }
            {
                self.sample(&status);
                if let Trees::Different(_, _, znodes) = &mut trees
                    && znodes.is_empty()
                {
                    *znodes = differences::read(&status).await;
                }
                return trees;
            }
            if Instant::now() >= deadline {
                return Trees::Unknown;
            }
            sleep(BREATH).await;
        }
    }
}

/// Returns true if the nodes serve under one leader and have reached `goal`. Sets `goal` to the
/// leader's epoch and zxid when a leader is first observed.
fn is_together(
    status: &Status,
    only: Option<&[NodeId]>,
    goal: &mut Option<(i64, HexZxid)>,
) -> bool {
    let meant = |node: &&NodeStatus| only.is_none_or(|only| only.contains(&node.id));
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
        && status.nodes.iter().filter(meant).all(|node| {
            node.state == State::Serving
                && (node.leads() == (node.id == leader.id))
                && node.zxid.is_some_and(|zxid| zxid >= wanted)
        })
}

/// Returns true if every serving node reports a digest of its data tree.
fn all_tell(status: &Status) -> bool {
    let mut serving = status
        .nodes
        .iter()
        .filter(|node| node.state == State::Serving);
    serving.all(|node| node.digest.is_some())
}

/// Compares the reported digests. Returns `None` unless at least two nodes serve and all are at the
/// same zxid.
fn trees(status: &Status) -> Option<Trees> {
    let told: Vec<_> = status
        .nodes
        .iter()
        .filter(|node| node.state == State::Serving)
        .filter_map(|node| Some((node.id, node.digest.as_ref()?)))
        .collect();
    let zxid = told.first()?.1.zxid;
    if told.len() < 2 || told.iter().any(|(_, digest)| digest.zxid != zxid) {
        return None;
    }
    let first = &told[0].1.value;
    Some(if told.iter().all(|(_, digest)| digest.value == *first) {
        Trees::Equal(zxid, told.len())
    } else {
        let who = told
            .iter()
            .map(|(id, digest)| format!("{id} {}", digest.value));
        Trees::Different(zxid, who.collect(), Vec::new())
    })
}
