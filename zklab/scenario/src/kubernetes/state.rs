//! Derives a lab's status and events from the states of pods and from probes, without I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde_json::Value;
use zklab_account::epochs::EpochTracker;
use zklab_base::error::LabError;
use zklab_base::event::{EventSource, FaultDetails, FaultKind, LabEvent, LabEventKind, Role};
use zklab_base::id::{NodeId, VotingRole};
use zklab_ensemble::cluster::faults::Fault;
use zklab_ensemble::cluster::poll::PollHistory;
use zklab_ensemble::cluster::status::{self, FaultStatus, NodeState, NodeStatus, Status};
use zklab_net::probe::ProbeResult;

use super::job::pending_reason;
use super::protocol::{PodAddress, ProbeReport};
use super::target::{ClusterTarget, is_deleted};
use super::{elements, text};
use crate::artifacts::record::KUBERNETES_NETWORK;
use crate::observe::events::ReceivedEvents;

/// Process id that is reported for every server: that of a container's first process.
const SERVER_PID: u32 = 1;
/// Exit codes above this one mean that a signal has terminated the container.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Stage of a pod's planned termination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Termination {
    #[default]
    None,
    /// A step is terminating the server.
    Started,
    /// The server has exited, and its pod must no longer receive connections.
    Completed,
}

/// Current pod of a node.
#[derive(Debug, Default)]
struct PodRecord {
    /// Empty before the first pod has been observed.
    uid: String,
    address: Option<SocketAddr>,
    termination: Termination,
    /// Ids of the containers that have started.
    started_containers: BTreeSet<String>,
    /// Ids of the containers whose exit has been processed.
    exited_containers: BTreeSet<String>,
}

/// Observed state of one node.
#[derive(Debug, Default)]
pub(super) struct NodeRecord {
    pod: PodRecord,
    /// Whether the server has responded since its last exit.
    pub(super) is_up: bool,
    /// Whether the node's outage has ended, and its new server has not served yet.
    pub(super) is_returning: bool,
    /// Number of exits that no step caused.
    pub(super) crash_count: usize,
    /// Why the node's pod is not running, according to Kubernetes.
    pub(super) pending_reason: String,
    is_observer: bool,
    last_probe: Option<ProbeResult>,
    history: PollHistory,
}

/// A server container that has started, and whose log is not being saved yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StartedContainer {
    pub(super) node: NodeId,
    /// Whether the container was started before the run.
    pub(super) predates_run: bool,
}

/// Observed state of the ensemble, and its active faults.
#[derive(Debug)]
pub(super) struct ClusterState {
    target: Arc<ClusterTarget>,
    events: Arc<ReceivedEvents>,
    /// Time on this host's clock to which event times are relative.
    start_us: u64,
    nodes: Vec<NodeRecord>,
    pub(super) faults: Vec<Fault>,
    fault_count: u32,
    epochs: EpochTracker,
    has_quorum: bool,
    has_seen_leader: bool,
    /// Whether a quorum was ever missing only because Kubernetes was still starting pods.
    pub(super) has_quorum_awaited_pods: bool,
    /// The ways in which the run has differed from a run in a lab.
    pub(super) differences: Vec<String>,
    /// The first failure that was not a server's. It ends the case.
    pub(super) failure: Option<LabError>,
}

impl NodeRecord {
    pub(super) fn is_serving(&self) -> bool {
        let role = self.last_probe.as_ref().map(|probe| probe.role);
        role.is_some_and(|role| role != Role::Looking)
    }

    pub(super) fn pod_uid(&self) -> &str {
        &self.pod.uid
    }

    fn status(&self, id: NodeId) -> NodeStatus {
        let probe = self.last_probe.as_ref();
        let state = match probe {
            _ if !self.is_up => NodeState::Down,
            None => NodeState::Silent,
            Some(_) if self.is_serving() => NodeState::Serving,
            Some(_) => NodeState::Looking,
        };

        NodeStatus {
            id,
            state,
            role: probe.map(|probe| probe.role).filter(|_| self.is_serving()),
            membership: if self.is_observer {
                VotingRole::Observer
            } else {
                VotingRole::Voter
            },
            epoch: probe.and_then(|probe| probe.epoch),
            zxid: probe.and_then(|probe| probe.zxid),
            lag: None,
            sessions: probe.and_then(|probe| probe.connections),
            synced_followers: probe.and_then(|probe| probe.synced_followers),
            up_ms: None,
            pid: self.is_up.then_some(SERVER_PID),
            rss: None,
            addr: (self.pod.address).map_or_else(String::new, |address| address.to_string()),
            digest: probe.and_then(|probe| probe.digest.clone()),
            version: probe.and_then(|probe| probe.version.clone()),
            fsync_p99_ms: probe.and_then(|probe| probe.fsync_p99_ms),
            faults: Vec::new(),
            note: None,
        }
    }
}

/// Returns the status of a healthy ensemble that n1 leads, for validating plans before a run.
pub(super) fn assumed_status(target: &ClusterTarget) -> Status {
    let nodes = target.nodes().map(|id| NodeStatus {
        state: NodeState::Serving,
        role: Some(if id.index() == 0 {
            Role::Leader
        } else {
            Role::Follower
        }),
        pid: Some(SERVER_PID),
        ..NodeRecord::default().status(id)
    });
    ensemble_status(target, nodes.collect(), &[])
}

fn ensemble_status(target: &ClusterTarget, mut nodes: Vec<NodeStatus>, faults: &[Fault]) -> Status {
    let leader = status::find_leader_and_mark_stale(&mut nodes);
    status::fill_lag(&mut nodes, leader);

    let voters = || {
        nodes
            .iter()
            .filter(|node| node.membership == VotingRole::Voter)
    };
    let is_current = |node: &&NodeStatus| !node.is_leader() || Some(node.id) == leader;
    let serving = voters().filter(|node| node.state == NodeState::Serving);
    let have = serving.filter(is_current).count();
    let need = voters().count() / 2 + 1;

    Status {
        v: 1,
        cmd: "status".to_owned(),
        lab: target.name(),
        net: KUBERNETES_NETWORK.to_owned(),
        server: target.servers().word,
        quorum: leader.is_some() && have >= need,
        have,
        need,
        voters: voters().count(),
        leader,
        epoch: leader.and_then(|id| nodes[id.index()].epoch),
        digest: None,
        up_ms: 0,
        faults: faults.iter().map(FaultStatus::from).collect(),
        sites: Vec::new(),
        apps: Vec::new(),
        nodes,
    }
}

impl ClusterState {
    pub(super) fn new(
        target: Arc<ClusterTarget>,
        events: Arc<ReceivedEvents>,
        start_us: u64,
    ) -> Self {
        Self {
            nodes: target.nodes().map(|_| NodeRecord::default()).collect(),
            target,
            events,
            start_us,
            faults: Vec::new(),
            fault_count: 0,
            epochs: EpochTracker::default(),
            has_quorum: false,
            has_seen_leader: false,
            has_quorum_awaited_pods: false,
            differences: Vec::new(),
            failure: None,
        }
    }

    pub(super) fn node(&self, id: NodeId) -> &NodeRecord {
        &self.nodes[id.index()]
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> &mut NodeRecord {
        &mut self.nodes[id.index()]
    }

    pub(super) fn status(&self) -> Status {
        let nodes = self.target.nodes().map(|id| self.node(id).status(id));
        ensemble_status(&self.target, nodes.collect(), &self.faults)
    }

    /// Returns the address at which each node may receive connections.
    pub(super) fn addresses(&self) -> Vec<Option<PodAddress>> {
        let address = |pod: &PodRecord| {
            let address = pod
                .address
                .filter(|_| pod.termination != Termination::Completed)?;
            let pod_uid = pod.uid.clone();
            Some(PodAddress { pod_uid, address })
        };
        self.nodes.iter().map(|node| address(&node.pod)).collect()
    }

    /// Returns true if the voters that satisfy `is_counted` form a majority.
    pub(super) fn is_majority(&self, is_counted: impl Fn(&NodeRecord) -> bool) -> bool {
        let voters = || self.nodes.iter().filter(|node| !node.is_observer);
        voters().filter(|node| is_counted(node)).count() > voters().count() / 2
    }

    pub(super) fn fail(&mut self, error: LabError) {
        self.failure.get_or_insert(error);
    }

    pub(super) fn note_difference(&mut self, difference: String) {
        if !self.differences.contains(&difference) {
            self.differences.push(difference);
        }
    }

    /// Processes a pod's new state. `is_gone` means that the pod's object has been removed.
    pub(super) fn on_pod(
        &mut self,
        at_us: u64,
        pod: &Value,
        is_gone: bool,
    ) -> Option<StartedContainer> {
        let name = text(&pod["metadata"]["name"]);
        let uid = text(&pod["metadata"]["uid"]);
        let id = self.target.node_of_pod(name)?;
        if !self.target.owns(pod) {
            let cause = format!("pod {name} no longer belongs to the StatefulSet under test");
            self.fail(LabError::environment(cause));
            return None;
        }

        let known = &self.node(id).pod;
        let predates_run = known.uid.is_empty();
        let is_new = known.uid != uid;
        let is_leaving = is_gone || is_deleted(pod) || pod["status"]["phase"] == "Failed";
        let was_replaced = is_new && !predates_run;
        if known.termination == Termination::None && (is_leaving || was_replaced) {
            let cause = format!("pod {name} was deleted or evicted, but not by this run");
            self.fail(LabError::environment(cause));
        }

        if is_new {
            self.node_mut(id).pod = PodRecord {
                uid: uid.to_owned(),
                ..PodRecord::default()
            };
        }

        let mut containers = elements(&pod["status"]["containerStatuses"]).iter();
        let container =
            containers.find(|container| container["name"] == *self.target.layout.container);
        let container = container.unwrap_or(&Value::Null);
        let has_ended = is_gone || is_leaving && !container["state"]["running"].is_object();
        let ip = text(&pod["status"]["podIP"]).parse::<IpAddr>().ok();
        let address = ip.map(|ip| SocketAddr::new(ip, self.target.client_port));
        let node = self.node_mut(id);
        node.pod.address = address.filter(|_| !has_ended);
        node.pending_reason = pending_reason(if is_gone { &Value::Null } else { pod });

        // A failure of the cluster also terminates containers.
        let is_server_exit = !predates_run && !is_leaving;
        for state in ["lastState", "state"] {
            let exit = &container[state]["terminated"];
            let exited = &mut self.node_mut(id).pod.exited_containers;
            let is_new = exit.is_object() && exited.insert(text(&exit["containerID"]).to_owned());
            if is_new && is_server_exit {
                self.on_container_exit(at_us, id, exit);
            }
        }

        self.on_container_id(id, container["containerID"].as_str()?, predates_run)
    }

    fn on_container_id(
        &mut self,
        node: NodeId,
        container_id: &str,
        predates_run: bool,
    ) -> Option<StartedContainer> {
        let pod = &mut self.node_mut(node).pod;
        if !pod.started_containers.insert(container_id.to_owned()) {
            return None;
        }
        if pod.termination != Termination::None {
            self.note_difference(format!(
                "the kubelet restarted {node} briefly before its pod was deleted"
            ));
        }
        Some(StartedContainer { node, predates_run })
    }

    fn on_container_exit(&mut self, at_us: u64, id: NodeId, exit: &Value) {
        if self.node(id).pod.termination != Termination::None {
            return;
        }
        // containerd reports `Unknown` for a container that ended with its host.
        if let reason @ ("OOMKilled" | "StartError" | "ContainerStatusUnknown" | "Unknown") =
            text(&exit["reason"])
        {
            let pod = self.target.pod_name(id);
            let cause = format!("Kubernetes reports {reason} for the server in pod {pod}");
            return self.fail(LabError::environment(cause));
        }
        let code = exit["exitCode"]
            .as_i64()
            .and_then(|code| i32::try_from(code).ok());
        let signal = code
            .map(|code| code - SIGNAL_EXIT_BASE)
            .filter(|signal| *signal > 0);
        self.node_mut(id).crash_count += 1;
        let code = code.filter(|_| signal.is_none());
        self.record_exit(at_us, id, (code, signal), false);
    }

    /// Processes a probe that ended at `at_us` on this host's clock.
    pub(super) fn on_probe(&mut self, at_us: u64, report: ProbeReport) {
        let id = report.node;
        let result = report.result;
        let Some(node) = self.nodes.get_mut(id.index()) else {
            return;
        };

        let is_current = node.pod.uid == report.pod_uid
            && match node.pod.termination {
                Termination::None => node.is_up || result.is_some(),
                Termination::Started => result.is_some(),
                Termination::Completed => false,
            };
        let (role, epoch, zxid) = (result.as_ref()).map_or((Role::Looking, None, None), |probe| {
            (probe.role, probe.epoch, probe.zxid)
        });
        // The server responded to `mntr` but not to `srvr`, so its epoch is unknown.
        if !is_current || role == Role::Leader && epoch.is_none() {
            return;
        }

        let has_started = !std::mem::replace(&mut node.is_up, true);
        node.last_probe = result;
        if node.is_serving() {
            node.is_returning = false;
            node.is_observer = role == Role::Observer;
        }
        let changes = (node.history).events_since_last_poll(
            role,
            epoch.unwrap_or(0),
            zxid.unwrap_or_default(),
        );

        if has_started {
            let spawned = LabEventKind::NodeSpawned { pid: SERVER_PID };
            self.record(at_us, id, EventSource::Proc, spawned);
        }

        // The first leader to be observed was elected before the run.
        let is_initial = !self.has_seen_leader;
        self.has_seen_leader |= role.leads();
        for kind in changes {
            if is_initial && matches!(kind, LabEventKind::LeaderElected { .. }) {
                continue;
            }
            self.record(at_us, id, EventSource::Probe, kind);
        }

        self.has_quorum_awaited_pods |= !self.is_majority(|node| node.is_up)
            && self.is_majority(|node| node.is_up || node.is_returning);
    }

    /// Marks the exit of a node's server, and the deletion of its pod, as expected.
    pub(super) fn begin_termination(&mut self, id: NodeId) {
        self.node_mut(id).pod.termination = Termination::Started;
    }

    /// Records that a step has terminated a node's server with this signal.
    pub(super) fn complete_termination(&mut self, at_us: u64, id: NodeId, signal: i32) {
        let node = self.node_mut(id);
        (node.pod.termination, node.is_returning) = (Termination::Completed, false);
        self.record_exit(at_us, id, (None, Some(signal)), true);
    }

    fn record_exit(
        &mut self,
        at_us: u64,
        id: NodeId,
        status: (Option<i32>, Option<i32>),
        expected: bool,
    ) {
        let node = self.node_mut(id);
        (node.is_up, node.last_probe) = (false, None);
        node.history = PollHistory::default();
        let (code, signal) = status;
        let exited = LabEventKind::NodeExited {
            code,
            signal,
            expected,
        };
        self.record(at_us, id, EventSource::Proc, exited);
    }

    /// Appends a node's event, followed by the epoch and quorum events that it implies.
    fn record(&mut self, at_us: u64, id: NodeId, source: EventSource, kind: LabEventKind) {
        let bumped = self.epochs.event_if_new_epoch(source, &kind);
        self.push_event(at_us, Some(id), source, kind);
        if let Some(kind) = bumped {
            self.push_event(at_us, None, EventSource::Lab, kind);
        }
        let Status { have, need, .. } = self.status();
        if std::mem::replace(&mut self.has_quorum, have >= need) != (have >= need) {
            let kind = if self.has_quorum {
                LabEventKind::QuorumRegained { have, need }
            } else {
                LabEventKind::QuorumLost { have, need }
            };
            self.push_event(at_us, None, EventSource::Lab, kind);
        }
    }

    /// Creates a fault with a new id. The fault is not active yet.
    pub(super) fn new_fault(
        &mut self,
        kind: FaultKind,
        description: String,
        nodes: Vec<NodeId>,
    ) -> Fault {
        self.fault_count += 1;
        Fault {
            id: format!("{}{}", kind.id_prefix_letter(), self.fault_count),
            what: kind,
            brief: description.clone(),
            fault: description,
            nodes,
            links: Vec::new(),
            at_us: 0,
            outcome: None,
        }
    }

    pub(super) fn fault_on(&mut self, at_us: u64, fault: Fault) {
        self.push_fault_event(at_us, &fault, LabEventKind::FaultOn);
        self.faults.push(Fault { at_us, ..fault });
    }

    /// Registers a fault as healed. Returns false if the fault was not active.
    pub(super) fn fault_off(&mut self, at_us: u64, id: &str) -> bool {
        let Some(index) = self.faults.iter().position(|fault| fault.id == id) else {
            return false;
        };
        let fault = self.faults.remove(index);
        self.push_fault_event(at_us, &fault, LabEventKind::FaultOff);
        true
    }

    fn push_fault_event(&self, at_us: u64, fault: &Fault, kind: fn(FaultDetails) -> LabEventKind) {
        let details = FaultDetails {
            id: fault.id.clone(),
            fault: fault.fault.clone(),
            what: fault.what,
            nodes: fault.nodes.clone(),
            links: fault.links.clone(),
            effective_us: at_us.saturating_sub(self.start_us),
            outcome: fault.outcome,
        };
        let node = fault.nodes.first().filter(|_| fault.nodes.len() == 1);
        self.push_event(at_us, node.copied(), EventSource::Fault, kind(details));
    }

    fn push_event(&self, at_us: u64, node: Option<NodeId>, src: EventSource, kind: LabEventKind) {
        self.events.push(LabEvent {
            v: 1,
            seq: self.events.with(|events| events.len() as u64 + 1),
            t_us: at_us.saturating_sub(self.start_us),
            lab: self.target.name(),
            node,
            src,
            kind,
        });
    }
}
