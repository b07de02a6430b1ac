//! The `add` and `rm` commands: add nodes to a running lab and remove them permanently.
//!
//! If the servers support it, the membership is changed with `reconfig` while they serve
//! ([`reconfig`]). Otherwise the configuration is static:
//!
//! - Adding an observer needs no restart. A leader accepts a learner that is not in its member
//!   list, and counts only the acknowledgements of listed voters (Apache: `LearnerHandler.run`,
//!   `SyncedLearnerTracker.addAck`).
//! - A voter counts only for servers that list it. Adding or removing one therefore needs a rolling
//!   restart of the others, the leader last, as an operator would do it. The old and new lists
//!   differ in one server, so their quorums always intersect.

mod reconfig;

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use zklab_account::sources::is_from_packets;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::{EventSource, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::emulator::Emulator;

use super::protocol::{MemberReport, ProgressMessage, SyncDetails};
use super::{Lab, ProgressSink, lifecycle, local_sockets};
use crate::cluster::Ensemble;
use crate::cluster::status::{NodeState, Status};
use crate::cluster::status_probe::probe_all_nodes;
use crate::fault::action::NodeAction;
use crate::fault::links::active::HealOutcome;
use crate::fault::members::AddRequest;
use crate::fault::{action, network};
use crate::load::writers::ContinuousWriters;
use crate::node::{NodeSpec, tail};

/// Maximum time for a server to shut down gracefully.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for the packet decoder to report a learner synchronization.
const LEARNER_SYNC_EVENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Number of voters, and how many of them are serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct VoterCounts {
    all: usize,
    serving: usize,
}

impl VoterCounts {
    fn count(lab: &Ensemble, status: &Status, excluded: Option<NodeId>) -> Self {
        let mut voters = lab.voters();
        voters.retain(|id| Some(*id) != excluded);
        let serves = |id: &&NodeId| {
            let node = status.nodes.iter().find(|node| node.id == **id);
            node.is_some_and(|node| node.state == NodeState::Serving)
        };
        Self {
            all: voters.len(),
            serving: voters.iter().filter(serves).count(),
        }
    }

    fn quorum_size(self) -> usize {
        self.all / 2 + 1
    }
}

/// Adds a node and waits until it serves.
///
/// # Errors
/// Fails if the node cannot be added safely, no quorum is serving, or the node does not serve in
/// time. The node is then removed again, unless other nodes have already been restarted.
pub(super) async fn add(
    lab: &Lab,
    request: &AddRequest,
    progress: &ProgressSink,
) -> Result<MemberReport, LabError> {
    let _guard = lab.membership_lock.lock().await;
    let ensemble = &lab.ensemble;
    let status = probe_all_nodes(ensemble).await;
    if !status.quorum {
        return Err(LabError::new(
            Exit::Missed,
            "cannot add a node because no quorum is serving; nothing was changed",
        )
        .hint("`zklab start all` starts the nodes that are down; `zklab heal` removes faults"));
    }

    let spec = next_node_spec(lab, request)?;
    let use_reconfig = reconfig::can_use_reconfig(ensemble, ensemble.nodes().len())?;
    if !use_reconfig {
        check_quorum_for_add(ensemble, &status, &spec)?;
    }
    // A single server runs standalone, and must be restarted to join an ensemble.
    let was_standalone = ensemble.nodes().len() == 1;
    let needs_restarts = spec.is_voter() || was_standalone;

    let begin_us = now_us();
    let old = VoterCounts::count(ensemble, &status, None);
    create_node(lab, &spec, use_reconfig)?;

    let deadline = (request.timeout_ms).map(|ms| Instant::now() + Duration::from_millis(ms));
    let mut first_us = None;
    // Voters that do not list the new node can still point it to their leader, if they also form a
    // quorum of the new member list.
    let can_follow = old.serving >= ensemble.quorum_size();
    if use_reconfig || can_follow && !was_standalone {
        progress.send(ProgressMessage::Doing(format!("{} is joining", spec.id)));
        match await_serving(ensemble, &spec, deadline).await {
            Ok(at_us) => first_us = Some(at_us),
            Err(failure) => {
                destroy_node(lab, &spec, Signal::SIGKILL, use_reconfig).await?;
                return Err(failure);
            }
        }
    }

    let mut restarted = (Vec::new(), None);
    if use_reconfig {
        let changed = reconfig::reconfigure(lab, &spec, true).await;
        // After a timeout, the node may have become a member anyway, so remove it only on
        // rejection.
        if changed
            .as_ref()
            .is_err_and(|failure| failure.exit == Exit::Usage)
        {
            destroy_node(lab, &spec, Signal::SIGKILL, use_reconfig).await?;
        }
        restarted.1 = changed?;
    } else if needs_restarts {
        let clients = ContinuousWriters::start(ensemble);
        clients
            .wait_for_first_acks(Instant::now() + ensemble.response_timeout())
            .await;
        restarted = rolling_restart_others(lab, &status, spec.id, clients, progress).await?;
        // The new node may start serving only after all the others have been restarted.
        let earliest = Instant::now() + ensemble.response_timeout();
        let deadline = deadline.map(|deadline| deadline.max(earliest));
        let at_us = await_serving(ensemble, &spec, deadline).await?;
        first_us = first_us.or(Some(at_us));
    }

    let synced = observed_sync(ensemble, spec.id, begin_us).await;
    let view = ensemble.reported_state(spec.id);
    let addr = ensemble.net.address(spec.id);
    Ok(MemberReport {
        addr: Some(addr.to_string()),
        client: Some(ensemble.net.client(spec.id).to_string()),
        pid: view.process.map(|process| process.pid()),
        role: view.state,
        synced,
        ms: ms(first_us.map_or(0, |at_us| at_us.saturating_sub(begin_us))),
        ..report(ensemble, "add", &spec, restarted)
    })
}

/// Checks that a quorum stays available while a voter is added with a rolling restart. Restarted
/// servers need the larger quorum, and each server is down once.
fn check_quorum_for_add(lab: &Ensemble, status: &Status, spec: &NodeSpec) -> Result<(), LabError> {
    let old = VoterCounts::count(lab, status, None);
    let need = old.all.div_ceil(2) + 1;
    if !spec.is_voter() || old.all == 1 || old.serving >= need {
        return Ok(());
    }
    Err(LabError::usage(format!(
        "adding a voter would lose quorum: {} voters need a quorum of {need}, and {} of the \
         current {} are serving; nothing was changed",
        old.all + 1,
        old.serving,
        old.all
    ))
    .hint(
        "`zklab start all` starts the nodes that are down; `zklab add --observer` does not \
        change the quorum size",
    ))
}

/// Builds the spec of the next node, if an id is free and its directory does not exist.
fn next_node_spec(lab: &Lab, request: &AddRequest) -> Result<NodeSpec, LabError> {
    let ensemble = &lab.ensemble;
    let nodes = ensemble.nodes();
    let id = ensemble.next_id().ok_or_else(|| {
        LabError::usage(format!(
            "lab {} already has the maximum of {} nodes",
            ensemble.spec.name,
            nodes.len()
        ))
    })?;

    let first = nodes.first().map(|node| ensemble.server_program(node.id));
    let server = request.server.clone().or(first);
    let server = server.ok_or_else(|| LabError::usage("the lab has no nodes"))?;
    let dir = ensemble.spec.data_dir.join(id.to_string());
    if dir.exists() {
        return Err(LabError::usage(format!(
            "{} already exists, but {id} must start without data",
            dir.display()
        ))
        .hint("move it away; nothing was changed"));
    }

    Ok(NodeSpec {
        id,
        membership: request.membership,
        server,
        dir,
    })
}

/// Creates the node's network and files, adds it to the other nodes' configuration files, and
/// starts it.
fn create_node(lab: &Lab, spec: &NodeSpec, use_reconfig: bool) -> Result<(), LabError> {
    let ensemble = &lab.ensemble;
    let net = &*ensemble.net;
    net.join(spec.id)?;
    ensemble.add_node(spec.clone());
    // No await in between, so no task sees the network and the link faults disagree about the
    // links.
    lab.faults
        .link_faults
        .add_node(net, spec.id, lab.profile.as_ref());
    ensemble.open_relay_ports(spec.id)?;
    network::extend_active_faults(&lab.faults, spec.id);
    local_sockets::forward(lab, spec.id);

    let kind = LabEventKind::NodeAdded {
        membership: spec.membership,
    };
    let event_log = &ensemble.event_log;
    event_log.push(now_us(), Some(spec.id), EventSource::Lab, kind);

    let started = lab
        .save_cleanup_list(super::DataRemoval::Created)
        .and_then(|()| {
            if use_reconfig {
                crate::node::config::prepare(spec, ensemble.spec.has_imported_data)?;
                ensemble.write_zoo_cfgs()
            } else {
                ensemble.write_configuration()
            }
        })
        .and_then(|()| ensemble.start(spec.id));
    if let Err(failure) = started {
        record_removal(ensemble, spec);
        unregister_node(lab, spec, use_reconfig)?;
        return Err(failure);
    }
    Ok(())
}

/// Waits until a node serves and returns when it started to, on the system clock. Fails if the node
/// exits first.
async fn await_serving(
    lab: &Ensemble,
    spec: &NodeSpec,
    deadline: Option<Instant>,
) -> Result<u64, LabError> {
    let id = spec.id;
    let is_settled = |lab: &Ensemble| {
        let view = lab.reported_state(id);
        view.serving || view.process.is_none()
    };
    match deadline {
        Some(deadline) => lab.wait_until(deadline, is_settled).await,
        None => lab.wait_for_rejoin(is_settled).await,
    };

    let view = lab.reported_state(id);
    let log = || tail(&spec.log_file(), 5).join("\n  ");
    match (view.serving, view.process, view.end) {
        (true, ..) => Ok(view.serving_us),
        (false, None, Some(end)) => Err(LabError::new(
            Exit::NodeDied,
            format!(
                "{id} exited ({}); its last log lines:\n  {}",
                end.how,
                log()
            ),
        )),
        _ => Err(LabError::new(
            Exit::Missed,
            format!(
                "timed out waiting for {id} to serve; its last log lines:\n  {}",
                log()
            ),
        )
        .hint("increase --timeout")),
    }
}

/// Restarts the other running servers one at a time, the leader last, so that they load the new
/// member list. Returns the result for each, and the longest write pause.
async fn rolling_restart_others(
    lab: &Lab,
    status: &Status,
    changed: NodeId,
    clients: ContinuousWriters,
    progress: &ProgressSink,
) -> Result<(Vec<NodeAction>, Option<f64>), LabError> {
    let ensemble = &lab.ensemble;
    let leader = ensemble.serving_leader().map(|(id, _)| id);
    let mut others: Vec<NodeId> = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving || node.state == NodeState::Looking)
        .map(|node| node.id)
        .filter(|id| *id != changed && ensemble.has_node(*id))
        .collect();
    if ensemble.voters().len() > 2 {
        others.sort_by_key(|id| Some(*id) == leader);
    } else {
        // A sole voter, before or after the change, serves only once it has the new list. Restart
        // voters first, because no node can follow before that.
        others.sort_by_key(|id| !ensemble.node(*id).is_voter());
    }

    let actions = lifecycle::restart_each(lab, &others, leader, false, progress).await;
    let paused = stop_writers_get_pause_ms(clients).await;
    Ok((actions?, paused?))
}

/// Stops the clients and returns their longest write pause, in milliseconds.
pub(super) async fn stop_writers_get_pause_ms(
    clients: ContinuousWriters,
) -> Result<Option<f64>, LabError> {
    let paused = clients.record_longest_pause();
    let (_, findings) = clients.finish().await;
    if !findings.is_empty() {
        return Err(LabError::new(Exit::Bug, findings.join("; ")));
    }
    Ok(paused.map(ms))
}

/// Returns how a node was synchronized after `begin_us`, if the packet decoder observed it.
async fn observed_sync(lab: &Ensemble, id: NodeId, begin_us: u64) -> Option<SyncDetails> {
    if !lab.net.links().is_some_and(Emulator::has_dissector) {
        return None;
    }

    let begin_us = lab.event_log.since_start(begin_us);
    let name = id.to_string();
    let find = |lab: &Ensemble| {
        let events = lab.event_log.after(0);
        events.into_iter().rev().find_map(|event| match event.kind {
            LabEventKind::Sync {
                to,
                mode,
                txns,
                bytes,
                took_us,
                ..
            } if to == name && is_from_packets(&event) && event.t_us >= begin_us => {
                Some(SyncDetails {
                    mode,
                    txns: txns.unwrap_or(0),
                    bytes,
                    ms: ms(took_us.unwrap_or(0)),
                })
            }
            _ => None,
        })
    };

    let deadline = Instant::now() + LEARNER_SYNC_EVENT_TIMEOUT;
    lab.wait_until(deadline, |lab| find(lab).is_some()).await;
    find(lab)
}

fn report(
    lab: &Ensemble,
    cmd: &str,
    spec: &NodeSpec,
    (restarted, writes_paused_ms): (Vec<NodeAction>, Option<f64>),
) -> MemberReport {
    MemberReport {
        v: 1,
        cmd: cmd.to_owned(),
        lab: lab.spec.name.clone(),
        id: spec.id,
        membership: spec.membership,
        addr: None,
        client: None,
        pid: None,
        role: None,
        synced: None,
        ms: 0.0,
        restarted,
        writes_paused_ms,
        voters: lab.voters().len(),
        need: lab.quorum_size(),
        exit: Exit::Ok,
    }
}

/// Removes a node permanently.
///
/// # Errors
/// Fails if the selector matches no node or several, or the other nodes could not serve without it.
/// Nothing is changed in these cases.
pub(super) async fn rm(
    lab: &Lab,
    selector: &str,
    progress: &ProgressSink,
) -> Result<MemberReport, LabError> {
    let _guard = lab.membership_lock.lock().await;
    let ensemble = &lab.ensemble;
    let (chosen, status) = action::select_nodes(ensemble, &[selector.to_owned()]).await?;
    let [id] = chosen[..] else {
        return Err(LabError::usage(format!(
            "{selector:?} selects more than one node; `zklab rm` removes one at a time"
        )));
    };

    let spec = ensemble.node(id);
    let remaining = VoterCounts::count(ensemble, &status, Some(id));
    let use_reconfig = reconfig::can_use_reconfig(ensemble, ensemble.nodes().len() - 1)?;
    check_removal(ensemble, &status, &spec, remaining, use_reconfig)?;
    let role = status.nodes.iter().find(|node| node.id == id);
    let role = role.and_then(|node| node.role);

    let begin_us = now_us();
    let record = |has_failed| {
        let kind = LabEventKind::NodeRemoving { has_failed };
        (ensemble.event_log).push(now_us(), Some(id), EventSource::Lab, kind);
    };
    record(false);

    // An observer can be removed without a quorum, because its stale `server.N` line is harmless.
    let paused = if use_reconfig && status.quorum {
        let paused = reconfig::reconfigure(lab, &spec, false).await;
        paused.inspect_err(|_| record(true))?
    } else {
        None
    };

    let clients = if spec.is_voter() && !use_reconfig {
        let clients = ContinuousWriters::start(ensemble);
        clients
            .wait_for_first_acks(Instant::now() + ensemble.response_timeout())
            .await;
        Some(clients)
    } else {
        None
    };

    progress.send(ProgressMessage::Doing(format!("{id} is leaving")));
    destroy_node(lab, &spec, Signal::SIGTERM, use_reconfig).await?;
    let gone_ms = ms(now_us().saturating_sub(begin_us));

    let restarted = match clients {
        None => (Vec::new(), paused),
        Some(clients) => {
            // If only one voter remains, it serves only after its restart with the new list.
            if remaining.all > 1 {
                let serves = |lab: &Ensemble| lab.serving_leader().is_some();
                // The restart of the first node reports it if no leader is elected.
                ensemble.wait_for_rejoin(serves).await;
            }
            rolling_restart_others(lab, &status, id, clients, progress).await?
        }
    };

    Ok(MemberReport {
        role,
        ms: gone_ms,
        ..report(ensemble, "rm", &spec, restarted)
    })
}

/// Checks that the ensemble can keep its quorum while this node is removed.
fn check_removal(
    lab: &Ensemble,
    status: &Status,
    spec: &NodeSpec,
    remaining: VoterCounts,
    use_reconfig: bool,
) -> Result<(), LabError> {
    let id = spec.id;
    if !spec.is_voter() {
        return Ok(());
    }

    if remaining.all == 0 {
        return Err(LabError::usage(format!(
            "cannot remove {id}: it is the only voter of lab {}",
            lab.spec.name
        ))
        .hint("add another voter first with `zklab add`, or stop the lab with `zklab down`"));
    }
    if remaining.serving < remaining.quorum_size() {
        return Err(LabError::usage(format!(
            "removing {id} would lose quorum: of the other {} voters, {} are serving and {} are \
             needed",
            remaining.all,
            remaining.serving,
            remaining.quorum_size()
        ))
        .hint("`zklab start all` starts the nodes that are down; `zklab heal` removes faults"));
    }

    // Until they are restarted, the other servers need a quorum of the old member list.
    let need = remaining.all.div_ceil(2) + 1;
    if !use_reconfig && remaining.all > 1 && remaining.serving < need {
        return Err(LabError::usage(format!(
            "removing {id} needs {need} of the other voters to be serving, but only {} are; \
             nothing was changed",
            remaining.serving
        ))
        .hint("`zklab start all` starts the nodes that are down; `zklab heal` removes faults"));
    }
    if !status.quorum {
        return Err(
            LabError::usage(format!("cannot remove {id} because no quorum is serving"))
                .hint("see `zklab status`"),
        );
    }
    Ok(())
}

/// Stops a node and removes its resources.
async fn destroy_node(
    lab: &Lab,
    spec: &NodeSpec,
    signal: Signal,
    use_reconfig: bool,
) -> Result<(), LabError> {
    let ensemble = &lab.ensemble;
    let id = spec.id;

    // After a reconfiguration, the others no longer count this node, although it still runs.
    if use_reconfig {
        record_removal(ensemble, spec);
    }
    if ensemble.reported_state(id).process.is_some() {
        ensemble.signal(id, signal)?;
        // A paused process does not handle SIGTERM until it is resumed.
        ensemble.signal(id, Signal::SIGCONT)?;
        if ensemble.wait_for_exit(id, STOP_TIMEOUT).await.is_err() {
            ensemble.signal(id, Signal::SIGKILL)?;
            ensemble.wait_for_exit(id, STOP_TIMEOUT).await?;
        }
    }

    if !use_reconfig {
        record_removal(ensemble, spec);
    }
    let healed = unregister_node(lab, spec, use_reconfig)?;
    network::record_healed(ensemble, healed).await?;
    Ok(())
}

fn record_removal(lab: &Ensemble, spec: &NodeSpec) {
    let membership = spec.membership;
    let kind = LabEventKind::NodeRemoved { membership };
    (lab.event_log).push(now_us(), Some(spec.id), EventSource::Lab, kind);
}

/// Removes a node from the lab, from the link faults and from the other nodes' configuration files,
/// and deletes its data.
fn unregister_node(
    lab: &Lab,
    spec: &NodeSpec,
    use_reconfig: bool,
) -> Result<HealOutcome, LabError> {
    let ensemble = &lab.ensemble;
    let id = spec.id;
    let now = now_us();
    for fault in ensemble.active_faults_on(id, |what| !what.is_of_network()) {
        ensemble.mark_fault_healed(now, &fault.id);
    }

    // No await in between, so no task sees the network and the link faults disagree about the
    // links.
    let healed = lab.faults.link_faults.remove_node(&*ensemble.net, id);
    ensemble.relay().remove_node(id);
    ensemble.net.leave(id);
    ensemble.remove_node(id);

    if use_reconfig {
        ensemble.write_zoo_cfgs()?;
    } else {
        ensemble.write_configuration()?;
    }
    if !ensemble.spec.keep_data && spec.dir.exists() {
        fs::remove_dir_all(&spec.dir).doing(|| format!("cannot remove {}", spec.dir.display()))?;
    }
    lab.save_cleanup_list(super::DataRemoval::Created)?;
    Ok(healed)
}
