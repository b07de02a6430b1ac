//! Polls the servers' zxids until they have caught up: after each heal, and for the commands that
//! wait. A lab in which no server is behind is not polled.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use zklab_base::clock::now_us;
use zklab_base::event::election::count_between;
use zklab_base::event::{EventSource, HexZxid, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::probe::four_letter;

use super::Ensemble;
use super::poll::{POLL_INTERVAL_MIN, POLL_INTERVAL_UNSETTLED_MAX, POLL_TIMEOUT};
use zklab_account::is_heal;
use zklab_account::state::{EnsembleState, has_reached};

/// Server that has not caught up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingNode {
    /// The server.
    pub node: NodeId,
    /// The reason as a sentence, such as `n1 lacks 49 transactions`.
    pub why: String,
}

/// Result of waiting for servers to catch up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpReport {
    /// The servers that were behind at first.
    pub awaited: Vec<NodeId>,
    /// The servers that were still behind at the end.
    pub lagging: Vec<LaggingNode>,
}

/// Polls towards one goal: the leader's zxid at the first poll.
#[derive(Debug)]
pub(crate) struct ZxidPoller {
    goal: Option<HexZxid>,
    /// The last zxid of each server.
    zxids: BTreeMap<NodeId, HexZxid>,
    /// Whether the goal, each server's first zxid and its arrival at the goal become events.
    is_recorded: bool,
    interval: Duration,
}

impl ZxidPoller {
    pub(crate) fn new() -> Self {
        Self {
            goal: None,
            zxids: BTreeMap::new(),
            is_recorded: false,
            interval: POLL_INTERVAL_MIN,
        }
    }

    /// Polls those of `nodes` that serve, can reach the leader, and are not known to have caught up.
    pub(crate) async fn poll(&mut self, lab: &Ensemble, nodes: &[NodeId]) {
        let state = lab.live_account().state.clone();
        if self.goal.is_none() && state.has_quorum() {
            self.read_goal(lab, &state).await;
        }
        let Some(goal) = self.goal else {
            return;
        };

        let mut behind = nodes.to_vec();
        behind.retain(|node| is_following(&state, *node) && !self.has_arrived(&state, *node));
        let mut responses = request_zxids(lab, &behind);
        while let Some(response) = responses.join_next().await {
            let Ok((node, Some(Some(zxid)))) = response else {
                continue;
            };
            let is_first = self.zxids.insert(node, zxid).is_none();
            if self.is_recorded && (is_first || zxid >= goal) {
                let kind = LabEventKind::NodeZxid { zxid };
                (lab.event_log).push(now_us(), Some(node), EventSource::Probe, kind);
            }
        }
    }

    async fn read_goal(&mut self, lab: &Ensemble, state: &EnsembleState) {
        let asked_us = now_us();
        let responses = request_zxids(lab, state.leader().as_slice());
        let Some((_, Some(mut zxid))) = responses.join_all().await.pop() else {
            return;
        };

        // With `leaderServes=no`, only the followers report a zxid. If none does, serving is all
        // that the lab can observe.
        if zxid.is_none() {
            let mut followers = state.nodes();
            followers.retain(|node| is_following(state, *node));
            let responses = request_zxids(lab, &followers).join_all().await;
            zxid = responses.iter().filter_map(|(_, zxid)| (*zxid)?).max();
        }

        let zxid = zxid.unwrap_or_default();
        self.goal = Some(zxid);
        if self.is_recorded {
            let kind = LabEventKind::CatchUpGoal { zxid };
            lab.event_log.push(asked_us, None, EventSource::Probe, kind);
        }
    }

    fn has_arrived(&self, state: &EnsembleState, node: NodeId) -> bool {
        let Some((goal, epoch)) = self.goal.zip(state.epoch()) else {
            return false;
        };
        state.leader() == Some(node) || has_reached(goal, epoch, self.zxids.get(&node).copied())
    }

    /// Returns those of `nodes` that have not caught up, with the reasons.
    pub(crate) fn lagging(&self, lab: &Ensemble, nodes: &[NodeId]) -> Vec<LaggingNode> {
        let state = lab.live_account().state.clone();
        let lagging = nodes.iter().filter_map(|&node| {
            let why = format!("{node} {}", self.describe_lag(lab, &state, node)?);
            Some(LaggingNode { node, why })
        });
        lagging.collect()
    }

    fn describe_lag(&self, lab: &Ensemble, state: &EnsembleState, node: NodeId) -> Option<String> {
        if let Some(obstacle) = state.obstacle(node) {
            let mut faults = lab.active_faults();
            faults.retain(|fault| {
                obstacle.may_be_caused_by(node, fault.what, &fault.nodes, &fault.links)
            });
            let ids = Vec::from_iter(faults.into_iter().map(|fault| fault.id));
            return Some(match &ids[..] {
                [] => obstacle.to_string(),
                ids => format!("{obstacle} (fault {})", ids.join(" ")),
            });
        }
        if !state.has_quorum() {
            return Some("has no leader with a quorum".to_owned());
        }
        if !state.is_serving(node) {
            return Some("has not joined the leader".to_owned());
        }
        if self.has_arrived(state, node) {
            return None;
        }

        let Some((goal, zxid)) = self.goal.zip(self.zxids.get(&node).copied()) else {
            return Some("has not been compared with the leader: no response".to_owned());
        };
        Some(match count_between(zxid, goal) {
            Some(1) => "lacks 1 transaction".to_owned(),
            Some(count) => format!("lacks {count} transactions"),
            None => format!("is at {zxid}, and the leader at {goal}"),
        })
    }

    /// Waits until the next poll is due.
    pub(crate) async fn pause(&mut self, lab: &Ensemble) {
        sleep(self.interval).await;

        // Apache ZooKeeper logs every poll.
        let mut states = lab.reported_states().into_iter();
        if states.any(|(_, view)| view.process.is_some() && view.version.is_none()) {
            self.interval = (self.interval * 2).min(POLL_INTERVAL_UNSETTLED_MAX);
        }
    }
}

fn is_following(state: &EnsembleState, node: NodeId) -> bool {
    state.is_serving(node) && state.obstacle(node).is_none() && state.leader() != Some(node)
}

/// Sends `srvr` to each node. Yields `None` without a response, and else the zxid if it has one.
fn request_zxids(lab: &Ensemble, nodes: &[NodeId]) -> JoinSet<(NodeId, Option<Option<HexZxid>>)> {
    let mut requests = JoinSet::new();
    for &node in nodes {
        let Ok(dial) = lab.net.direct_socket(node) else {
            continue;
        };
        requests.spawn(async move {
            let response = four_letter::send(dial, "srvr", POLL_TIMEOUT).await.ok();
            let zxid = response.map(|text| four_letter::parse_status("", &text).zxid);
            (node, zxid)
        });
    }
    requests
}

impl Ensemble {
    /// Waits until the nodes have applied what the leader has now, or until `deadline`.
    pub(crate) async fn await_caught_up(
        &self,
        nodes: &[NodeId],
        deadline: Instant,
    ) -> CatchUpReport {
        let mut poller = ZxidPoller::new();
        let mut awaited = None;
        let polling = async {
            loop {
                poller.poll(self, nodes).await;
                let lagging = poller.lagging(self, nodes);
                awaited.get_or_insert_with(|| Vec::from_iter(lagging.iter().map(|lag| lag.node)));
                if lagging.is_empty() {
                    return;
                }
                poller.pause(self).await;
            }
        };
        // The result shows whether the time was up.
        let _ = timeout_at(deadline, polling).await;

        CatchUpReport {
            awaited: awaited.unwrap_or_default(),
            lagging: poller.lagging(self, nodes),
        }
    }

    /// Returns the nodes that no fault keeps away from the leader.
    pub(crate) fn reachable_nodes(&self) -> Vec<NodeId> {
        let live = self.live_account();
        let mut nodes = live.state.nodes();
        nodes.retain(|node| live.state.obstacle(*node).is_none());
        nodes
    }
}

/// Records after each heal when the servers reach the leader's zxid, until the lab is gone.
pub(crate) async fn record_catch_ups_until_down(lab: Weak<Ensemble>) {
    let subscribe = |lab: Arc<Ensemble>| lab.event_log.subscribe();
    let Some(mut changes) = lab.upgrade().map(subscribe) else {
        return;
    };

    let mut last_seq = 0;
    // Dropping the set ends the polls for an earlier heal.
    let mut polls = JoinSet::new();
    while changes.changed().await.is_ok() {
        let Some(ensemble) = lab.upgrade() else {
            return;
        };
        let events = ensemble.event_log.after(last_seq);
        last_seq = events.last().map_or(last_seq, |event| event.seq);

        if events.iter().any(is_heal) {
            polls.shutdown().await;
            polls.spawn(record_catch_ups(lab.clone()));
        }
    }
}

async fn record_catch_ups(lab: Weak<Ensemble>) {
    let mut poller = ZxidPoller {
        is_recorded: true,
        ..ZxidPoller::new()
    };
    while let Some(lab) = lab.upgrade() {
        let nodes = lab.reachable_nodes();
        poller.poll(&lab, &nodes).await;
        if poller.lagging(&lab, &nodes).is_empty() {
            return;
        }
        poller.pause(&lab).await;
    }
}
