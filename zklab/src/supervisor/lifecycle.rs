//! Starts and restarts the nodes of a running lab.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::protocol::{Act, ActReport, News};
use super::{Lab, NewsSink};
use crate::clock::{ms, now_us};
use crate::ensemble::Ensemble;
use crate::ensemble::status::Status;
use crate::event::FaultKind;
use crate::failure::{Exit, Failure};
use crate::fault::acts::{act, choose, led, report, running};
use crate::fault::process::{SERVE_PATIENCE, STOP_PATIENCE};
use crate::id::NodeId;
use crate::load::steady::Clients;
use crate::net::Door;
use crate::node::ServerKind;

/// Options for restarting nodes.
#[derive(Clone, Debug)]
pub struct Restart {
    /// Restart one node at a time, the leader last.
    pub rolling: bool,
    /// Stop the nodes with SIGKILL.
    pub hard: bool,
    /// Switch the nodes to this server program.
    pub server: Option<ServerKind>,
}

/// Returns the namespace paths of the single node or application that the selector matches.
///
/// # Errors
/// Fails if the selector matches none or several, or the lab has no namespaces.
pub async fn door(lab: &Ensemble, word: &str) -> Result<Door, Failure> {
    let place = if let Some(guest) = lab.guest(word) {
        guest
    } else {
        let (nodes, _) = choose(lab, &[word.to_owned()]).await?;
        let [node] = nodes[..] else {
            return Err(Failure::usage(format!(
                "{word:?} selects more than one node"
            )));
        };
        node.place()
    };
    lab.net.door(place).ok_or_else(|| {
        Failure::usage(format!(
            "the nodes of lab {} have no network namespaces ({} network)",
            lab.spec.name,
            lab.net.kind()
        ))
        .hint("start the lab with `zklab up --net auto`")
    })
}

/// Starts nodes that are down and, if a quorum is running, waits until they serve.
///
/// # Errors
/// Fails if a node cannot be started.
pub async fn start(whole: &Lab, words: &[String]) -> Result<ActReport, Failure> {
    let lab = &*whole.ensemble;
    let (nodes, _) = choose(lab, words).await?;
    let begin = now_us();
    let already: Vec<NodeId> = nodes
        .iter()
        .copied()
        .filter(|id| lab.view(*id).process.is_some())
        .collect();
    for id in &nodes {
        whole.start(*id)?;
    }
    let fresh: Vec<NodeId> = nodes
        .iter()
        .copied()
        .filter(|id| !already.contains(id))
        .collect();
    settle(lab, &fresh).await;
    let mut exit = Exit::Ok;
    let acts = nodes
        .iter()
        .map(|id| {
            if already.contains(id) {
                return act(lab, *id, "is already running".to_owned(), None, false);
            }
            let (act, good) = started(lab, *id, begin);
            if !good {
                exit = Exit::Missed;
            }
            act
        })
        .collect();
    let mut report = report(lab, "start", acts);
    report.exit = if report.quorum { exit } else { Exit::Ok };
    Ok(report)
}

/// Waits until each of these nodes serves or has exited. Without a running quorum, waits only
/// briefly.
async fn settle(lab: &Ensemble, nodes: &[NodeId]) {
    let patience = if running(lab) >= lab.quorum_size() {
        SERVE_PATIENCE
    } else {
        // No node can serve without a quorum, so only wait for immediate failures.
        Duration::from_millis(200)
    };
    lab.until(Instant::now() + patience, |lab| {
        nodes.iter().all(|id| {
            let view = lab.view(*id);
            view.serving || view.process.is_none()
        })
    })
    .await;
}

/// Returns the result for a node that was started at `begin`, and whether it is serving.
fn started(lab: &Ensemble, id: NodeId, begin: u64) -> (Act, bool) {
    let view = lab.view(id);
    let took = ms(view.serving_us.saturating_sub(begin));
    if view.serving {
        let role = view.state.map(|role| role.to_string()).unwrap_or_default();
        (
            act(lab, id, format!("serving, {role}"), Some(took), false),
            true,
        )
    } else if let (None, Some(end)) = (view.process, view.end) {
        let text = format!("failed to start ({}); see `zklab logs {id}`", end.how);
        (act(lab, id, text, None, false), false)
    } else {
        (
            act(lab, id, "started, looking".to_owned(), None, false),
            false,
        )
    }
}

/// Stops nodes and starts them again.
///
/// # Errors
/// Fails if a node does not exit or cannot be started. A rolling restart also fails at the first
/// node that does not serve again, and leaves the rest untouched.
pub async fn restart(
    whole: &Lab,
    words: &[String],
    how: &Restart,
    news: &NewsSink,
) -> Result<ActReport, Failure> {
    let lab = &whole.ensemble;
    let (mut nodes, now) = choose(lab, words).await?;
    if let Some(server) = &how.server {
        for id in &nodes {
            lab.set_server(*id, server.clone());
        }
    }
    if !how.rolling {
        let begin = now_us();
        for id in &nodes {
            end_one(lab, *id, how.hard).await?;
        }
        for id in &nodes {
            whole.start(*id)?;
        }
        settle(lab, &nodes).await;
        let (acts, good): (Vec<Act>, Vec<bool>) =
            nodes.iter().map(|id| started(lab, *id, begin)).unzip();
        let mut report = report(lab, "restart", acts);
        if report.quorum && good.contains(&false) {
            report.exit = Exit::Missed;
        }
        return Ok(report);
    }
    nodes.sort_by_key(|id| led(&now, *id));
    roll(whole, &nodes, &now, how, news).await
}

async fn roll(
    whole: &Lab,
    nodes: &[NodeId],
    now: &Status,
    how: &Restart,
    news: &NewsSink,
) -> Result<ActReport, Failure> {
    let lab = &whole.ensemble;
    if !now.quorum {
        return Err(Failure::new(
            Exit::Missed,
            "a rolling restart needs a serving quorum, and there is none; nothing was changed",
        )
        .hint("`zklab restart all` restarts all nodes at once"));
    }
    let clients = Clients::start(lab);
    clients.warm(Instant::now() + Duration::from_secs(5)).await;
    let acts = roll_each(whole, nodes, now.leader, how.hard, news).await?;
    let paused = clients.longest_pause_us();
    let (_, findings) = clients.finish().await;
    let mut report = report(lab, "restart", acts);
    report.writes_paused_ms = Some(ms(paused));
    if !findings.is_empty() {
        return Err(Failure::new(Exit::Bug, findings.join("; ")));
    }
    Ok(report)
}

/// Restarts these nodes one at a time, each after the previous one serves under a leader.
///
/// # Errors
/// Fails if a node does not serve again. The remaining nodes are not restarted.
pub(super) async fn roll_each(
    whole: &Lab,
    nodes: &[NodeId],
    leader: Option<NodeId>,
    hard: bool,
    news: &NewsSink,
) -> Result<Vec<Act>, Failure> {
    let lab = &whole.ensemble;
    let mut acts = Vec::new();
    for id in nodes {
        let begin = now_us();
        end_one(lab, *id, hard).await?;
        whole.start(*id)?;
        settle(lab, &[*id]).await;
        let (mut one, good) = started(lab, *id, begin);
        if !good {
            return Err(Failure::new(
                Exit::Missed,
                format!("{id} did not resume serving, so the remaining nodes were not restarted"),
            )
            .hint(format!("see `zklab logs {id}`")));
        }
        one.leader = leader == Some(*id);
        // Stop the next node only when there is a leader again and this node is serving.
        lab.until(Instant::now() + SERVE_PATIENCE, |lab| {
            lab.serving_leader().is_some() && lab.view(*id).serving
        })
        .await;
        news.tell(News::Act(one.clone()));
        acts.push(one);
    }
    Ok(acts)
}

async fn end_one(lab: &Ensemble, id: NodeId, hard: bool) -> Result<(), Failure> {
    if lab.view(id).process.is_none() {
        return Ok(());
    }
    let signal = if hard {
        Signal::SIGKILL
    } else {
        Signal::SIGTERM
    };
    let at_us = lab.signal(id, signal)?;
    let fault = lab.new_fault(FaultKind::Restart, format!("restart {id} ({signal})"));
    lab.fault_on(at_us, fault.on_nodes([id]).brief("restarting"));
    lab.gone(id, STOP_PATIENCE).await
}
