//! Runs scenarios on an existing lab, and restores its initial state afterwards.

use std::path::{Path, PathBuf};

use serde_json::Value;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::{FaultKind, LabEvent, LabEventKind};
use zklab_base::id::{NodeId, VotingRole};
use zklab_ensemble::cluster::select;
use zklab_ensemble::cluster::status::{FaultStatus, NodeState, Status};
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_ensemble::fault::heal::{HealRequest, heal_kind_filter};
use zklab_ensemble::fault::process::{
    KillRequest, PauseRequest, RestartRequest, ResumeRequest, StartRequest, StopRequest,
};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::node::ServerKind;
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::links::NetKind;

use crate::plan::Plan;
use crate::plan::servers::ServerSelection;
use crate::spec::Scenario;

/// An already running lab, and its state before the run.
#[derive(Clone, Debug)]
pub struct ExistingLab {
    /// Name of the lab.
    pub name: String,
    /// The kind of network that the lab uses.
    pub net: NetKind,
    /// Name and version of the server program.
    pub(crate) server: String,
    /// Time on the system clock to which the lab's event times are relative.
    pub(crate) start_us: u64,
    /// Ids of the lab's nodes.
    pub(crate) nodes: Vec<NodeId>,
    /// Parent of the nodes' directories.
    pub(crate) data_dir: PathBuf,
    observers: u8,
    disk_intercept_mode: InterceptMode,
    supports_clock_faults: bool,
    /// Nodes that were running before the run.
    running_nodes: Vec<NodeId>,
    /// Nodes that were not serving or were partitioned before the run.
    pub(crate) impaired_nodes: Vec<NodeId>,
    /// Name of each application, and whether it was running before the run.
    apps_and_was_running: Vec<(String, bool)>,
    /// Ids of the faults that were active before the run.
    preexisting_fault_ids: Vec<String>,
}

/// A step's request, restricted so that it leaves an existing lab's earlier faults alone.
#[derive(Debug)]
pub(crate) enum ScopedRequest {
    /// Send this request.
    Send(Box<FaultRequest>),
    /// Heal the faults with these ids.
    Heal(Vec<String>),
    /// Send nothing, because every target has an earlier fault.
    Nothing,
}

impl ExistingLab {
    /// Queries the lab with this name and records its current state.
    ///
    /// # Errors
    /// Fails if there is no such lab.
    pub fn inspect(name: &str) -> Result<Self, LabError> {
        let info: LabInfo = call(name, &Request::Info)?;
        let status = status(name)?;

        let observers = info.nodes.iter();
        let observers = observers.filter(|node| node.membership == VotingRole::Observer);
        // A node's server log is in the node's directory.
        let logs = info.nodes.iter().map(|node| &node.log);
        let data_dir = logs.filter_map(|log| log.ancestors().nth(2)).next();
        let up = status.nodes.iter();
        let up = up.filter(|node| !matches!(node.state, NodeState::Down | NodeState::Paused));

        Ok(Self {
            name: name.to_owned(),
            net: status.net.parse().unwrap_or(NetKind::Loopback),
            server: status.server.clone(),
            start_us: info.start_us,
            observers: u8::try_from(observers.count()).unwrap_or(u8::MAX),
            nodes: info.nodes.iter().map(|node| node.id).collect(),
            data_dir: data_dir.map(Path::to_owned).unwrap_or_default(),
            disk_intercept_mode: info.disks,
            supports_clock_faults: info.clocks,
            running_nodes: up.map(|node| node.id).collect(),
            impaired_nodes: impaired_nodes(&status),
            apps_and_was_running: status
                .apps
                .iter()
                .map(|app| (app.name.clone(), app.state == "running"))
                .collect(),
            preexisting_fault_ids: status.faults.iter().map(|fault| fault.id.clone()).collect(),
        })
    }

    /// Returns true if a fault was active, or a node did not serve, before the run.
    pub(crate) fn had_faults(&self) -> bool {
        !self.preexisting_fault_ids.is_empty() || !self.impaired_nodes.is_empty()
    }

    /// Overrides the scenario's node counts, network and link profile to match this lab.
    pub fn adapt_scenario(&self, scenario: &mut Scenario) {
        // Ids can have gaps if nodes were removed.
        let last = self.nodes.iter().map(|node| node.0).max().unwrap_or(1);
        let lab = &mut scenario.lab;
        lab.nodes = AmountDistribution::fixed(u64::from(last.saturating_sub(self.observers)));
        lab.observers = AmountDistribution::fixed(u64::from(self.observers));
        lab.net = self.net;
        lab.profile.clear();
    }

    /// Returns the lab's kind of server, which selects the expectations. The paths in it are empty.
    #[must_use]
    pub fn servers(&self) -> ServerSelection {
        let (word, server) = if !self
            .server
            .contains(ServerKind::Apache(String::new()).name())
        {
            ("zkd", ServerKind::Zkd(PathBuf::new()))
        } else {
            ("apache", ServerKind::Apache(String::new()))
        };
        ServerSelection {
            word: word.to_owned(),
            server,
            other: None,
            version_of: Vec::new(),
        }
    }

    /// Checks that the lab supports every step of the plan.
    ///
    /// # Errors
    /// Fails with the first unsupported step, and a hint on how to start a suitable lab.
    pub fn check_support(&self, plan: &Plan) -> Result<(), LabError> {
        let is_known = |name: &str| self.apps_and_was_running.iter().any(|(app, _)| app == name);
        if let Some(app) = plan.lab.setup.apps.iter().find(|app| !is_known(&app.name)) {
            let file = &plan.file;
            let lab = &self.name;
            let app = &app.name;
            let cause = format!("{file}: lab {lab} has no application {app}; nothing was changed");
            return Err(LabError::usage(cause).hint("start the lab with --app, or omit -L"));
        }
        plan.check_link_faults(self.net)?;

        let links = plan
            .first_step_needing_links()
            .filter(|_| self.net == NetKind::Loopback);
        let (step, what, option) = if let Some(step) = links {
            (step, "network faults", "--net auto")
        } else if let Some(step) = plan
            .first_step_skewing_clock()
            .filter(|_| !self.supports_clock_faults)
        {
            (step, "clock faults", "")
        } else if let Some(step) = plan
            .step_needing_disk_intercept()
            // A lab without interception acquires it on first use.
            .filter(|_| self.disk_intercept_mode != InterceptMode::No)
            .filter(|_| plan.intercept_mode() > self.disk_intercept_mode)
        {
            (step, "disk faults", "--disk-writes")
        } else {
            return Ok(());
        };

        let file = &plan.file;
        let name = &self.name;
        let cause = format!(
            "{file}: step {:?} ({}) needs {what}, which lab {name} does not support; nothing was \
             changed",
            step.id,
            step.text()
        );
        let up = format!("zklab up {option}");
        Err(LabError::usage(cause).hint(format!("start the lab with `{}`", up.trim_end())))
    }

    /// Restricts a step's request to the faults and targets that the run itself is responsible for.
    ///
    /// # Errors
    /// Fails if a selector matches no node, or the request cannot be restricted.
    pub(crate) fn restrict_to_own_faults(
        &self,
        request: &FaultRequest,
        now: &Status,
    ) -> Result<ScopedRequest, LabError> {
        let (earlier, new): (Vec<&FaultStatus>, Vec<&FaultStatus>) = now
            .faults
            .iter()
            .partition(|fault| self.preexisting_fault_ids.contains(&fault.id));

        let mut request = request.clone();
        let (targets, is_affected): (_, fn(FaultKind) -> bool) = match &mut request {
            _ if earlier.is_empty() => return Ok(ScopedRequest::Send(Box::new(request))),
            FaultRequest::Heal(HealRequest { what, .. }) => {
                let Some(is_selected) = heal_kind_filter(what.as_deref()) else {
                    return Ok(ScopedRequest::Send(Box::new(request)));
                };
                let selected = new.iter().filter(|fault| is_selected(fault.what));
                return Ok(ScopedRequest::Heal(
                    selected.map(|fault| fault.id.clone()).collect(),
                ));
            }
            FaultRequest::LinkReset(_)
                if earlier.iter().any(|fault| fault.what.is_of_network()) =>
            {
                let cause = "link reset could remove a fault that the lab had before the run";
                return Err(LabError::usage(cause));
            }
            FaultRequest::Start(StartRequest { nodes })
            | FaultRequest::Resume(ResumeRequest { nodes })
            | FaultRequest::Stop(StopRequest { nodes, .. })
            | FaultRequest::Restart(RestartRequest { nodes, .. })
            | FaultRequest::Kill(KillRequest { nodes, .. })
            | FaultRequest::Pause(PauseRequest { nodes, .. }) => (nodes, FaultKind::is_of_process),
            FaultRequest::Clock(clock) if clock.reset => {
                (&mut clock.nodes, |kind| kind == FaultKind::Clock)
            }
            _ => return Ok(ScopedRequest::Send(Box::new(request))),
        };

        let affected = earlier.iter().filter(|fault| is_affected(fault.what));
        let spared: Vec<NodeId> = affected.flat_map(|fault| fault.nodes.clone()).collect();
        let mut kept = Vec::new();
        for word in select::split(targets) {
            match self
                .apps_and_was_running
                .iter()
                .find(|(app, _)| app == word)
            {
                Some((app, was_running)) => kept.extend(was_running.then(|| app.clone())),
                None => {
                    let nodes = select::nodes(now, &[word.to_owned()])?.into_iter();
                    kept.extend(
                        nodes
                            .filter(|id| !spared.contains(id))
                            .map(|id| id.to_string()),
                    );
                }
            }
        }

        if kept.is_empty() {
            return Ok(ScopedRequest::Nothing);
        }
        *targets = kept;
        Ok(ScopedRequest::Send(Box::new(request)))
    }

    /// Returns the requests that restore the lab's initial state, each with its description.
    pub(crate) fn restore_requests(&self, now: &Status) -> Vec<(String, Request)> {
        let mut requests = Vec::new();
        let new = now.faults.iter();
        for fault in new.filter(|fault| !self.preexisting_fault_ids.contains(&fault.id)) {
            requests.push((format!("heal {}", fault.id), heal_request(&fault.id)));
        }
        let in_state = |state: NodeState| -> Vec<String> {
            let nodes = now.nodes.iter().filter(|node| node.state == state);
            let ours = nodes.filter(|node| self.running_nodes.contains(&node.id));
            ours.map(|node| node.id.to_string()).collect()
        };
        let (paused, down) = (in_state(NodeState::Paused), in_state(NodeState::Down));
        if !paused.is_empty() {
            let text = format!("resume {}", paused.join(" "));
            requests.push((
                text,
                Request::Fault(FaultRequest::Resume(ResumeRequest { nodes: paused })),
            ));
        }
        if !down.is_empty() {
            let text = format!("start {}", down.join(" "));
            requests.push((
                text,
                Request::Fault(FaultRequest::Start(StartRequest { nodes: down })),
            ));
        }
        requests
    }

    /// Restores the lab's initial state after an interrupted run.
    ///
    /// # Errors
    /// Fails if the lab does not respond.
    pub fn restore(&self) -> Result<(), LabError> {
        for (_, request) in self.restore_requests(&status(&self.name)?) {
            // Ignore the error: the fault may have just healed on its own.
            let _ = call::<Value>(&self.name, &request);
        }
        Ok(())
    }
}

/// Returns the request that heals one fault.
pub(crate) fn heal_request(id: &str) -> Request {
    Request::Fault(FaultRequest::Heal(HealRequest {
        what: Some(id.to_owned()),
        core: Vec::new(),
        wait: false,
    }))
}

/// Returns the nodes that a fault keeps from serving, or will once they notice it.
fn impaired_nodes(status: &Status) -> Vec<NodeId> {
    let blocks = |kind| {
        matches!(
            kind,
            FaultKind::Partition | FaultKind::Drop | FaultKind::Hold
        )
    };
    let blocking = || status.faults.iter().filter(|fault| blocks(fault.what));
    let impaired = status.nodes.iter().filter(|node| match node.state {
        NodeState::Down | NodeState::Paused => true,
        NodeState::Looking | NodeState::Silent if !node.faults.is_empty() => true,
        _ => blocking().any(|fault| fault.nodes.contains(&node.id)),
    });
    impaired.map(|node| node.id).collect()
}

fn status(lab: &str) -> Result<Status, LabError> {
    call(lab, &Request::Status)
}

fn call<T: serde::de::DeserializeOwned>(lab: &str, request: &Request) -> Result<T, LabError> {
    let mut connection = Connection::open(&RuntimeDir::open()?, lab)?;
    connection
        .call(request, |_| true)?
        .ok_or_else(|| LabError::new(Exit::Interrupted, "interrupted"))
}

/// Reduces past events to those that describe the current state, and sets their times to 0.
pub(crate) fn current_state_events(past: Vec<LabEvent>) -> Vec<LabEvent> {
    let mut current: Vec<LabEvent> = Vec::new();
    for mut event in past {
        let node = event.node;
        match &event.kind {
            // A process start or exit invalidates the node's earlier events.
            LabEventKind::NodeSpawned { .. } | LabEventKind::NodeExited { .. } => {
                current.retain(|other| other.node != node || node.is_none());
            }
            LabEventKind::NodeServing { .. }
            | LabEventKind::LeaderElected { .. }
            | LabEventKind::EpochBumped { .. } => {
                current
                    .retain(|other| other.node != node || other.kind_name() != event.kind_name());
            }
            LabEventKind::QuorumLost { .. } | LabEventKind::QuorumRegained { .. } => {
                current.retain(|other| {
                    !matches!(
                        other.kind,
                        LabEventKind::QuorumLost { .. } | LabEventKind::QuorumRegained { .. }
                    )
                });
            }
            LabEventKind::LabStarted { .. }
            | LabEventKind::WaitsUnmeasured { .. }
            | LabEventKind::FirstSession { .. } => {}
            LabEventKind::LinksCut { .. } => {
                current.retain(|other| !matches!(other.kind, LabEventKind::LinksCut { .. }));
            }
            LabEventKind::NodeAdded { .. } | LabEventKind::NodeRemoved { .. } => {
                update_members(&mut current, &event);
                continue;
            }
            LabEventKind::OwnerChanged(change) => current.retain(|other| match &other.kind {
                LabEventKind::OwnerChanged(old) => old.path != change.path,
                _ => true,
            }),
            _ => continue,
        }

        if !matches!(event.kind, LabEventKind::NodeExited { .. }) {
            event.t_us = 0;
            current.push(event);
        }
    }
    current
}

/// Applies the addition or the removal of a node to the member lists of the lab's first event.
fn update_members(events: &mut [LabEvent], change: &LabEvent) {
    for event in events {
        let LabEventKind::LabStarted {
            voters, observers, ..
        } = &mut event.kind
        else {
            continue;
        };
        voters.retain(|node| Some(*node) != change.node);
        observers.retain(|node| Some(*node) != change.node);
        match change.kind {
            LabEventKind::NodeAdded {
                membership: VotingRole::Voter,
            } => voters.extend(change.node),
            LabEventKind::NodeAdded { .. } => observers.extend(change.node),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use zklab_base::event::{EventSource, HexZxid, Role};

    use super::*;

    #[test]
    fn keeps_only_events_that_describe_current_state() {
        let mut seq = 0;
        let mut event = |node: Option<u8>, kind: LabEventKind| {
            seq += 1;
            LabEvent {
                v: 1,
                seq,
                t_us: seq * 1000,
                lab: "x".to_owned(),
                node: node.map(NodeId),
                src: EventSource::Zkd,
                kind,
            }
        };
        let spawned = |pid| LabEventKind::NodeSpawned { pid };
        let serving = |epoch| LabEventKind::NodeServing {
            role: Role::Leader,
            epoch,
            zxid: HexZxid(0),
        };
        let exited = LabEventKind::NodeExited {
            code: Some(3),
            signal: None,
            expected: false,
        };
        let past = vec![
            event(Some(1), spawned(10)),
            event(Some(1), serving(1)),
            event(None, LabEventKind::EpochBumped { from: 0, to: 1 }),
            event(Some(1), exited.clone()),
            event(Some(1), spawned(11)),
            event(Some(2), spawned(12)),
            event(Some(2), serving(2)),
            event(None, LabEventKind::EpochBumped { from: 1, to: 2 }),
            event(Some(3), spawned(13)),
            event(Some(3), exited),
        ];
        let left = current_state_events(past);
        let seqs: Vec<u64> = left.iter().map(|event| event.seq).collect();
        assert_eq!(seqs, [5, 6, 7, 8]);
        assert!(left.iter().all(|event| event.t_us == 0));
    }
}
