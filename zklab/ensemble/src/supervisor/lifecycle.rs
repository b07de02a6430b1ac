//! Starts and restarts the nodes of a running lab.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError, closest_match};
use zklab_base::id::NodeId;
use zklab_net::links::NamespacePaths;
use zklab_net::links::programs::ProgramTable;

use super::members::stop_writers_get_pause_ms;
use super::protocol::{EndpointAccess, ProgressMessage};
use super::{Lab, ProgressSink};
use crate::cluster::Ensemble;
use crate::cluster::action_scope::ActionScope;
use crate::cluster::status::Status;
use crate::cluster::target::{self, Target};
use crate::fault::action::{
    ActionReport, NodeAction, build_action_report, node_action, running_voters, select_nodes,
    was_leader,
};
use crate::fault::context::FaultContext;
use crate::fault::links::selector::SelectorResolver;
use crate::fault::process::RestartRequest;
use crate::fault::signal::{self, Termination};
use crate::load::writers::ContinuousWriters;
use crate::node::{NamedServer, ServerKind, Settings, descendants};

impl RestartRequest {
    /// Returns the program to which a node switches, if it does.
    fn new_server(&self, lab: &Lab, id: NodeId) -> Result<Option<ServerKind>, LabError> {
        match (self.named_server, &lab.commands.up.upgrade_to) {
            (None, _) => Ok(self.server.clone()),
            (Some(NamedServer::Original), _) => Ok(Some(lab.ensemble.node(id).server)),
            (Some(NamedServer::Upgrade), Some(server)) => Ok(Some(server.clone())),
            (Some(NamedServer::Upgrade), None) => ServerKind::find(None).map(Some),
        }
    }

    /// Validates the settings that the nodes would have, and returns the warnings about the changes.
    fn validate(&self, owner: &Lab, nodes: &[NodeId]) -> Result<BTreeSet<String>, LabError> {
        let lab = &owner.ensemble;
        let current = Vec::from_iter(nodes.iter().map(|id| lab.edited_settings(&lab.node(*id))));
        let keys = BTreeSet::from_iter(current.iter().flat_map(Settings::keys));
        if let Some(key) = self.changes.unset_keys().find(|key| !keys.contains(key)) {
            let near = closest_match(&key, keys.iter().map(String::as_str));
            let guess = near.map(|near| format!("; did you mean {near}?"));
            let guess = guess.unwrap_or_default();
            let cause =
                format!("cannot unset {key}: no --set or --jvm has set it for these nodes{guess}");
            return Err(LabError::usage(cause).hint("nothing was changed"));
        }

        let mut warnings = BTreeSet::new();
        if self.changes.is_empty() && self.server.is_none() && self.named_server.is_none() {
            return Ok(warnings);
        }
        for (id, before) in nodes.iter().zip(current) {
            let mut after = before.clone();
            self.changes.apply(&mut after);

            let old_server = lab.server_program(*id);
            let new_server = self.new_server(owner, *id)?;
            let new_server = new_server.as_ref().unwrap_or(&old_server);
            after.check_tls_support(new_server)?;
            let known = before.warnings_for(old_server.has_feed(), lab.spec.tick_ms);
            let known = known.unwrap_or_default();
            let found = after.warnings_for(new_server.has_feed(), lab.spec.tick_ms)?;
            warnings.extend(found.into_iter().filter(|warning| !known.contains(warning)));

            for key in &self.changes.unset {
                let is_default = after.keys().contains(key);
                if !is_default && lab.is_set_by_lab(*id, key) {
                    warnings.insert(format!("the lab needs {key}, and now uses its own value"));
                }
            }

            let offered = [lab.spec.settings.opened_ports(), before.opened_ports()].concat();
            let mut added = after.opened_ports();
            added.retain(|port| !offered.contains(port) && lab.net.port_forwarder().is_some());
            warnings.extend(added.into_iter().map(|(name, port)| {
                format!(
                    "the new {name} port {port} is reachable only inside the lab; see `zklab exec`"
                )
            }));
        }
        Ok(warnings)
    }

    /// Sets the program and the settings with which a node starts next.
    fn apply(&self, lab: &Lab, id: NodeId) -> Result<(), LabError> {
        if let Some(server) = self.new_server(lab, id)? {
            lab.ensemble.set_server_program(id, server);
        }
        lab.ensemble.change_settings(id, &self.changes)
    }
}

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
        .door(slot)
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
    lab.net.door(slot).ok_or_else(|| {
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
fn startup_status(lab: &Ensemble, nodes: &[NodeId]) -> Exit {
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
fn start_result_and_is_serving(lab: &Ensemble, id: NodeId, begin: u64) -> (NodeAction, bool) {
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

/// Stops nodes and starts them again.
///
/// # Errors
/// Fails if a node does not exit or cannot be started. A rolling restart also fails at the first
/// node that does not serve again, and leaves the rest untouched.
pub async fn restart(
    owner: &Lab,
    selectors: &[String],
    options: &RestartRequest,
    progress: &ProgressSink,
) -> Result<ActionReport, LabError> {
    let lab = &owner.ensemble;
    let (mut nodes, status) = select_nodes(lab, selectors).await?;
    let warnings = Vec::from_iter(options.validate(owner, &nodes)?);

    if !options.rolling {
        for id in &nodes {
            options.apply(owner, *id)?;
        }

        let begin = now_us();
        restart_targets(&owner.faults, target::from_nodes(&nodes), options.hard).await?;
        let has_settled = await_startup(lab, &nodes).await;

        let result = |id: &NodeId| start_result_and_is_serving(lab, *id, begin).0;
        let mut report = build_action_report(lab, "restart", nodes.iter().map(result).collect());
        report.exit = startup_status(lab, &nodes);
        report.warnings = warnings;
        if !has_settled {
            report.record_timeout(lab, &nodes);
        }
        return Ok(report);
    }

    // Restart the leader last.
    nodes.sort_by_key(|id| was_leader(&status, *id));
    let mut report = rolling_restart(owner, &nodes, &status, options, progress).await?;
    report.warnings.extend(warnings);
    Ok(report)
}

async fn rolling_restart(
    owner: &Lab,
    nodes: &[NodeId],
    status: &Status,
    options: &RestartRequest,
    progress: &ProgressSink,
) -> Result<ActionReport, LabError> {
    let lab = &owner.ensemble;
    if !status.quorum {
        return Err(LabError::new(
            Exit::Missed,
            "a rolling restart needs a serving quorum, and there is none; nothing was changed",
        )
        .hint("`zklab restart all` restarts all nodes at once"));
    }

    let clients = ContinuousWriters::start(lab);
    clients
        .wait_for_first_acks(Instant::now() + lab.response_timeout())
        .await;

    let mut actions = Vec::new();
    for id in nodes {
        // Switch each node only in its turn, so that a failure leaves the remaining ones unchanged.
        options.apply(owner, *id)?;
        actions.extend(restart_each(owner, &[*id], status.leader, options.hard, progress).await?);
    }

    let cause = clients.lockout().map(|lockout| lockout.cause);
    let mut report = build_action_report(lab, "restart", actions);
    report.writes_paused_ms = stop_writers_get_pause_ms(clients).await?;
    if report.writes_paused_ms.is_none() {
        let cause = cause.as_deref().unwrap_or("no write was acknowledged");
        (report.warnings).push(format!("the write pause was not measured: {cause}"));
    }
    Ok(report)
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
