//! Probes all nodes, and assembles the status of the lab from their responses.

use std::time::Duration;

use tokio::task::JoinSet;
use zklab_base::clock::now_us;
use zklab_base::event::Role;
use zklab_base::id::NodeId;
use zklab_net::probe::{self, ProbeResult, four_letter};

use super::faults::Fault;
use super::status::{
    FaultStatus, NodeState, NodeStatus, Status, compare_digests, fill_lag,
    find_leader_and_mark_stale, server_name,
};
use super::{Ensemble, ReportedState, quorum};

/// Timeout for probing one node.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1000);

/// Timeout for probing a node that is known to serve and has no fault. Only a busy host or server
/// delays its response.
const HEALTHY_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes all nodes concurrently and returns the ensemble's status.
pub(crate) async fn probe_all_nodes(lab: &Ensemble) -> Status {
    let mut probes = JoinSet::new();
    let faults = lab.active_faults();
    for (index, (id, view)) in lab.reported_states().into_iter().enumerate() {
        let dials = [lab.net.direct_socket(id), lab.net.direct_socket(id)];
        // Only zkd reports its version in the event feed.
        let reason_dial =
            (!view.serving && view.version.is_some()).then(|| lab.net.direct_socket(id));
        let timeout = if view.serving && !faults.iter().any(|fault| involves(fault, id)) {
            HEALTHY_PROBE_TIMEOUT
        } else {
            PROBE_TIMEOUT
        };
        probes.spawn(async move {
            let stopped = view.process.is_some_and(|process| process.is_stopped());
            let answer = if view.process.is_some() && !stopped {
                probe::query(dials, timeout).await
            } else {
                None
            };
            let reason = match reason_dial {
                Some(Ok(dial)) if answer.is_some() => {
                    four_letter::query_waiting_reason(dial, timeout).await
                }
                _ => None,
            };
            (index, id, view, stopped, answer, reason)
        });
    }

    let mut results = probes.join_all().await;
    results.sort_by_key(|(index, ..)| *index);
    let mut nodes: Vec<NodeStatus> = results
        .into_iter()
        .map(|(_, id, view, stopped, answer, reason)| {
            let mut node = node_status(lab, id, &view, stopped, answer);
            node.note = node.note.or(reason);
            node
        })
        .collect();

    let leader = find_leader_and_mark_stale(&mut nodes);
    fill_lag(&mut nodes, leader);
    let need = lab.quorum_size();
    let obstacle =
        |node: &NodeStatus, leader: &NodeStatus| quorum::find_obstacle(lab, node, leader);
    let have = quorum::count_and_mark(&mut nodes, leader, need, obstacle);

    let leader = nodes.iter().find(|node| Some(node.id) == leader);
    Status {
        v: 1,
        cmd: "status".to_owned(),
        lab: lab.spec.name.clone(),
        net: lab.net.kind().to_string(),
        server: server_name(lab, &nodes),
        quorum: leader.is_some() && have >= need,
        have,
        need,
        voters: lab.voters().len(),
        leader: leader.map(|node| node.id),
        epoch: leader.and_then(|node| node.epoch),
        digest: compare_digests(&nodes),
        up_ms: now_us().saturating_sub(lab.start_us) / 1000,
        faults: lab.active_faults().iter().map(FaultStatus::from).collect(),
        sites: lab.sites(),
        apps: lab.app_statuses(),
        nodes,
    }
}

/// Returns true if a fault is on the node or on one of its links.
fn involves(fault: &Fault, id: NodeId) -> bool {
    let mut ends = fault.links.iter().flat_map(|link| link.split('>'));
    fault.nodes.contains(&id) || ends.any(|end| end.parse() == Ok(id))
}

fn node_status(
    lab: &Ensemble,
    id: NodeId,
    view: &ReportedState,
    stopped: bool,
    answer: Option<ProbeResult>,
) -> NodeStatus {
    let answer = answer.map(|answer| lab.interpret_probe(id, answer));
    let state = match (&view.process, stopped, &answer) {
        (None, ..) => NodeState::Down,
        (Some(_), true, _) => NodeState::Paused,
        (Some(_), false, None) => NodeState::Silent,
        (Some(_), false, Some(probe)) if probe.role == Role::Looking => NodeState::Looking,
        (Some(_), false, Some(_)) => NodeState::Serving,
    };

    let answer = answer.unwrap_or(ProbeResult {
        role: Role::Looking,
        zxid: None,
        epoch: None,
        connections: None,
        synced_followers: None,
        digest: None,
        znodes: None,
        version: None,
        fsync_p99_ms: None,
    });
    let mut faults = lab.active_faults();
    faults.retain(|fault| fault.nodes.contains(&id));

    NodeStatus {
        id,
        state,
        role: (state == NodeState::Serving).then_some(answer.role),
        membership: lab.node(id).membership,
        epoch: answer.epoch,
        zxid: answer.zxid,
        lag: None,
        sessions: answer.connections,
        synced_followers: answer.synced_followers,
        up_ms: view
            .process
            .map(|process| now_us().saturating_sub(process.started_us) / 1000),
        pid: view.process.map(|process| process.pid()),
        rss: view.process.map(|process| process.resident_bytes()),
        addr: lab.net.client(id).to_string(),
        digest: answer.digest,
        // To a probe, zkd reports the Apache ZooKeeper version that it is compatible with. Prefer
        // its own version from the event feed.
        version: view.version.clone().or(answer.version),
        fsync_p99_ms: answer.fsync_p99_ms,
        note: exit_note(view, &faults, lab.has_disk_error(id)),
        faults: faults.iter().map(Fault::table_label).collect(),
    }
}

/// Describes how and when a down node exited, unless an active fault already explains it.
fn exit_note(view: &ReportedState, faults: &[Fault], has_disk_error: bool) -> Option<String> {
    if view.process.is_some() || faults.iter().any(|fault| fault.what.ends_processes()) {
        return None;
    }
    let Some(end) = view.end else {
        return Some("not started".to_owned());
    };
    let seconds = now_us().saturating_sub(end.at_us) / 1_000_000;
    let how = match (end.expected, end.how.code) {
        (true, Some(0)) => "stopped".to_owned(),
        (true, Some(code)) => format!("stopped (exit code {code})"),
        (true, None) => format!("killed ({})", end.how),
        (false, _) if has_disk_error => format!("exited after a disk error ({})", end.how),
        (false, _) => format!("exited unexpectedly ({})", end.how),
    };
    Some(format!("{how} {seconds} s ago"))
}
