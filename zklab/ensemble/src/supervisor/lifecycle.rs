//! Starts and restarts the nodes of a running lab.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::id::NodeId;
use zklab_net::links::NamespacePaths;
use zklab_net::links::programs::ProgramTable;

use super::connection::ProgressSink;
use super::lab::Lab;
use super::protocol::{EndpointAccess, ProgressMessage};
use crate::cluster::Ensemble;
use crate::cluster::action_scope::ActionScope;
use crate::cluster::target::{self, Target};
use crate::fault::action::{
    ActionReport, NodeAction, build_action_report, node_action, running_voters, select_nodes,
};
use crate::fault::context::FaultContext;
use crate::fault::links::selector::SelectorResolver;
use crate::fault::signal::{self, Termination};
use crate::node::descendants;

/// Returns how to run a program as a part of the single node or application that the selector
/// matches. `caller` is the process that will start the program.
pub(super) async fn endpoint_access(
    lab: &Arc<Ensemble>,
    selector: &str,
    caller: Option<u32>,
) -> Result<EndpointAccess, LabError> {
    let slot = single_slot(lab, selector).await?;
    let mut environment = lab.net.environment(slot);
    let namespaces = if environment.is_empty() {
        Some(namespaces_of(lab, slot)?)
    } else {
        None
    };
    if let Some((programs, pid)) = lab.net.programs().zip(caller) {
        programs.register(pid, slot);
    }

    environment.extend(lab.program_variables(slot));
    environment.push(ProgramTable::marker(slot));
    if lab
        .net
        .namespace_paths(slot)
        .is_some_and(|paths| paths.has_host_pids())
    {
        // The kernel will not kill the program when the lab stops.
        let (name, value) = descendants::marker_env_var(std::process::id(), &lab.spec.data_dir);
        environment.push((name.to_owned(), value));
    }

    Ok(EndpointAccess {
        namespaces,
        environment,
    })
}

async fn single_slot(lab: &Ensemble, selector: &str) -> Result<usize, LabError> {
    let selectors = [selector.to_owned()];
    let resolver = SelectorResolver::new(lab, &selectors).await;
    let [target] = resolver.targets(&selectors)?[..] else {
        return Err(LabError::usage(format!(
            "{selector:?} selects more than one node"
        )));
    };
    Ok(target.slot())
}

fn namespaces_of(lab: &Ensemble, slot: usize) -> Result<NamespacePaths, LabError> {
    lab.net.namespace_paths(slot).ok_or_else(|| {
        LabError::usage(format!(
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
pub async fn start(owner: &Lab, selectors: &[String]) -> Result<ActionReport, LabError> {
    let lab = &*owner.ensemble;
    let (nodes, _) = select_nodes(lab, selectors).await?;
    let targets = target::from_nodes(&nodes);
    lab.wait_until_not_terminating(&targets).await;

    let begin = now_us();
    let already_running: Vec<NodeId> = nodes
        .iter()
        .copied()
        .filter(|id| lab.reported_state(*id).process.is_some())
        .collect();
    signal::start_down_targets(&owner.faults, &targets).await?;
    let fresh: Vec<NodeId> = nodes
        .iter()
        .copied()
        .filter(|id| !already_running.contains(id))
        .collect();
    let has_settled = await_startup(lab, &fresh).await;

    let actions = nodes
        .iter()
        .map(|id| {
            if already_running.contains(id) {
                return node_action(lab, *id, "is already running".to_owned(), None, false);
            }
            let process = lab.reported_state(*id).process;
            let started_us = process.map_or(begin, |process| process.started_us);
            start_result_and_is_serving(lab, *id, started_us).0
        })
        .collect();
    let mut report = build_action_report(lab, "start", actions);
    report.unaffected = already_running.iter().map(NodeId::to_string).collect();
    report.exit = startup_status(lab, &fresh);
    if !has_settled {
        report.record_timeout(lab, &fresh);
    }
    Ok(report)
}

/// Returns the exit status for nodes that were just started. Each must be running, and must serve
/// if a quorum is running.
pub(super) fn startup_status(lab: &Ensemble, nodes: &[NodeId]) -> Exit {
    let can_serve = running_voters(lab) >= lab.quorum_size();
    let mut views = nodes.iter().map(|id| lab.reported_state(*id));
    if views.all(|view| view.process.is_some() && (view.serving || !can_serve)) {
        Exit::Ok
    } else {
        Exit::Missed
    }
}

/// Waits until each of these nodes serves or has exited. Without a running quorum, waits only
/// briefly. Returns false if the wait has timed out.
pub(super) async fn await_startup(lab: &Ensemble, nodes: &[NodeId]) -> bool {
    let have_settled = |lab: &Ensemble| {
        let mut views = nodes.iter().map(|id| lab.reported_state(*id));
        views.all(|view| view.serving || view.process.is_none())
    };
    let is_decided = |lab: &Ensemble| have_settled(lab) || running_voters(lab) < lab.quorum_size();
    if !lab.wait_for_rejoin(is_decided).await {
        return false;
    }

    // No node can serve without a quorum, so only wait for immediate failures.
    lab.wait_until(Instant::now() + Duration::from_millis(200), have_settled)
        .await;
    true
}

/// Returns the result for a node that was started at `begin`, and whether it is serving.
pub(super) fn start_result_and_is_serving(
    lab: &Ensemble,
    id: NodeId,
    begin: u64,
) -> (NodeAction, bool) {
    let view = lab.reported_state(id);
    let took = ms(view.serving_us.saturating_sub(begin));
    if view.serving {
        let role = view.state.map(|role| role.to_string()).unwrap_or_default();
        (
            node_action(lab, id, format!("serving, {role}"), Some(took), false),
            true,
        )
    } else if let (None, Some(end)) = (view.process, view.end) {
        let text = format!("failed to start ({}); see `zklab logs {id}`", end.how);
        (node_action(lab, id, text, None, false), false)
    } else {
        (
            node_action(lab, id, "started, looking".to_owned(), None, false),
            false,
        )
    }
}

/// Restarts these nodes one at a time, each after the previous one serves under a leader.
///
/// # Errors
/// Fails if a node does not serve again. The remaining nodes are not restarted.
pub(super) async fn restart_each(
    owner: &Lab,
    nodes: &[NodeId],
    leader: Option<NodeId>,
    hard: bool,
    progress: &ProgressSink,
) -> Result<Vec<NodeAction>, LabError> {
    let lab = &owner.ensemble;
    let mut actions = Vec::new();
    for id in nodes {
        let begin = now_us();
        progress.send(ProgressMessage::Doing(format!("restarting {id}")));
        restart_targets(&owner.faults, vec![Target::Node(*id)], hard).await?;

        let has_settled = await_startup(lab, &[*id]).await;
        let (mut action, is_serving) = start_result_and_is_serving(lab, *id, begin);
        if !is_serving {
            return Err(not_serving_error(lab, *id, has_settled));
        }
        action.leader = leader == Some(*id);

        // Stop the next node only when there is a leader again and this node is serving.
        let is_stable =
            |lab: &Ensemble| lab.serving_leader().is_some() && lab.reported_state(*id).serving;
        if !lab.wait_for_rejoin(is_stable).await {
            return Err(not_serving_error(lab, *id, false));
        }
        progress.send(ProgressMessage::Act(action.clone()));
        actions.push(action);
    }
    Ok(actions)
}

/// Returns the error of a rolling restart whose node does not serve.
fn not_serving_error(lab: &Ensemble, id: NodeId, has_settled: bool) -> LabError {
    let within = if has_settled {
        String::new()
    } else {
        format!(" after {}", lab.describe_rejoin_timeout())
    };
    let cause =
        format!("{id} did not resume serving{within}, so the remaining nodes were not restarted");
    LabError::new(Exit::Missed, cause).hint(format!("see `zklab logs {id}`"))
}

/// Terminates the targets that are running or paused, and starts all of them. Completes even if the
/// caller is cancelled, so that no target stays down.
///
/// # Errors
/// Fails if a process does not exit or cannot be started. The others are restarted regardless.
pub(super) async fn restart_targets(
    faults: &Arc<FaultContext>,
    targets: Vec<Target>,
    hard: bool,
) -> Result<(), LabError> {
    let signal = if hard {
        Signal::SIGKILL
    } else {
        Signal::SIGTERM
    };
    let how = Termination {
        is_restart: true,
        ..Termination::with_signal(signal)
    };
    let faults = Arc::clone(faults);
    let task = tokio::spawn(ActionScope::enter(ActionScope::current(), async move {
        let busy = faults.ensemble.mark_terminating(&targets);
        let outage = signal::terminate_all(&faults, &targets, how).await;
        if outage.first_error.is_some() && !hard {
            // A process that exited later would stay down, during whatever follows the restart.
            signal::terminate_all(
                &faults,
                &targets,
                Termination {
                    signal: Signal::SIGKILL,
                    ..how
                },
            )
            .await;
        }
        drop(busy);
        let started = signal::start_down_targets(&faults, &targets).await;
        outage.first_error.map_or(started, Err)
    }));
    task.await.doing(|| "the restart was aborted".to_owned())?
}
