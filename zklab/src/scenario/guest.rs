//! Runs scenarios on an existing lab, and restores its initial state afterwards.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::case::{Case, Servers};
use super::file::Scenario;
use super::plan::Plan;
use crate::disk::Watch;
use crate::ensemble::status::{State, Status};
use crate::event::{LabEvent, LabEventKind};
use crate::failure::{Exit, Failure};
use crate::fault::amount::Choice;
use crate::id::{Membership, NodeId};
use crate::net::NetKind;
use crate::node::ServerKind;
use crate::supervisor::client::Connection;
use crate::supervisor::home::Root;
use crate::supervisor::protocol::{Fault, Info, NetworkRequest, Request};

/// An already running lab, and its state before the run.
#[derive(Clone, Debug)]
pub struct Guest {
    /// Name of the lab.
    pub name: String,
    /// The kind of network that the lab uses.
    pub net: NetKind,
    /// Name and version of the server program.
    pub(super) server: String,
    /// Time on the system clock to which the lab's event times are relative.
    pub(super) start_us: u64,
    /// Ids of the lab's nodes.
    pub(super) nodes: Vec<NodeId>,
    /// Parent of the nodes' directories.
    pub(super) data_dir: PathBuf,
    observers: u8,
    disks: Watch,
    clocks: bool,
    /// Nodes that were running before the run.
    pub(super) ran: Vec<NodeId>,
    /// Ids of the faults that were active before the run.
    faults: Vec<String>,
}

impl Guest {
    /// Queries the lab with this name and records its current state.
    ///
    /// # Errors
    /// Fails if there is no such lab.
    pub fn of(name: &str) -> Result<Self, Failure> {
        let (info, status): (Info, Status) = (ask(name, &Request::Info)?, status(name)?);
        let observers = info.nodes.iter();
        let observers = observers.filter(|node| node.membership == Membership::Observer);
        // A node's server log is in the node's directory.
        let logs = info.nodes.iter().map(|node| &node.log);
        let data_dir = logs.filter_map(|log| log.ancestors().nth(2)).next();
        let up = status.nodes.iter();
        let up = up.filter(|node| !matches!(node.state, State::Down | State::Paused));
        Ok(Self {
            name: name.to_owned(),
            net: status.net.parse().unwrap_or(NetKind::Loopback),
            server: status.server.clone(),
            start_us: info.start_us,
            observers: u8::try_from(observers.count()).unwrap_or(u8::MAX),
            nodes: info.nodes.iter().map(|node| node.id).collect(),
            data_dir: data_dir.map(Path::to_owned).unwrap_or_default(),
            disks: info.disks,
            clocks: info.clocks,
            ran: up.map(|node| node.id).collect(),
            faults: status.faults.iter().map(|fault| fault.id.clone()).collect(),
        })
    }

    /// Overrides the scenario's node counts, network and link profile to match this lab.
    pub fn fit(&self, scenario: &mut Scenario) {
        // Ids can have gaps if nodes were removed.
        let last = self.nodes.iter().map(|node| node.0).max().unwrap_or(1);
        let lab = &mut scenario.lab;
        lab.nodes = Choice::fixed(u64::from(last.saturating_sub(self.observers)));
        lab.observers = Choice::fixed(u64::from(self.observers));
        lab.net = self.net.to_string();
        lab.profile.clear();
    }

    /// Builds the case that runs a plan on this lab.
    ///
    /// # Errors
    /// Fails like [`Self::check_support`].
    pub fn case(&self, plan: Plan, stall_limit_us: u64) -> Result<Case, Failure> {
        self.allows(&plan)?;
        Ok(Case {
            plan,
            servers: self.servers(),
            net: self.net,
            folder: PathBuf::new(),
            stall_limit_us,
            on: Some(self.clone()),
            subject: None,
        })
    }

    /// Returns the lab's kind of server, which selects the expectations. The paths in it are empty.
    #[must_use]
    pub fn servers(&self) -> Servers {
        let (word, server) = if self.server.starts_with("zkd") {
            ("zkd", ServerKind::Zkd(PathBuf::new()))
        } else {
            ("apache", ServerKind::Apache(String::new()))
        };
        Servers {
            word: word.to_owned(),
            server,
            other: None,
        }
    }

    /// Checks that the lab supports every step of the plan.
    ///
    /// # Errors
    /// Fails with the first unsupported step, and a hint on how to start a suitable lab.
    pub fn allows(&self, plan: &Plan) -> Result<(), Failure> {
        let links = plan.needs_links().filter(|_| self.net == NetKind::Loopback);
        let (step, what, option) = if let Some(step) = links {
            (step, "network namespaces", "--net auto")
        } else if let Some(step) = plan.needs_clocks().filter(|_| !self.clocks) {
            (step, "clock faults", "")
        } else if let Some(step) = plan.needs_disks().filter(|_| plan.watched() > self.disks) {
            let option = match plan.watched() {
                Watch::Writes => "--disk-writes",
                _ => "--disk-faults",
            };
            (step, "disk faults", option)
        } else {
            return Ok(());
        };
        let (file, name) = (&plan.file, &self.name);
        let cause = format!(
            "{file}: step {:?} ({}) needs {what}, which lab {name} does not support; nothing was \
             changed",
            step.id,
            step.text()
        );
        let up = format!("zklab up {option}");
        Err(Failure::usage(cause).hint(format!("start the lab with `{}`", up.trim_end())))
    }

    /// Returns the requests that restore the lab's initial state, each with its description.
    pub(super) fn amends(&self, now: &Status) -> Vec<(String, Request)> {
        let mut amends = Vec::new();
        let new = now.faults.iter();
        for fault in new.filter(|fault| !self.faults.contains(&fault.id)) {
            let heal = NetworkRequest::Heal {
                what: Some(fault.id.clone()),
                core: Vec::new(),
                wait: false,
            };
            amends.push((
                format!("heal {}", fault.id),
                Request::Fault(Fault::Network(heal)),
            ));
        }
        let like = |state: State| -> Vec<String> {
            let nodes = now.nodes.iter().filter(|node| node.state == state);
            let ours = nodes.filter(|node| self.ran.contains(&node.id));
            ours.map(|node| node.id.to_string()).collect()
        };
        let (paused, down) = (like(State::Paused), like(State::Down));
        if !paused.is_empty() {
            let text = format!("resume {}", paused.join(" "));
            amends.push((text, Request::Fault(Fault::Resume { nodes: paused })));
        }
        if !down.is_empty() {
            let text = format!("start {}", down.join(" "));
            amends.push((text, Request::Fault(Fault::Start { nodes: down })));
        }
        amends
    }

    /// Restores the lab's initial state after an interrupted run.
    ///
    /// # Errors
    /// Fails if the lab does not respond.
    pub fn leave(&self) -> Result<(), Failure> {
        for (_, request) in self.amends(&status(&self.name)?) {
            // Ignore the error: the fault may have just healed on its own.
            let _ = ask::<Value>(&self.name, &request);
        }
        Ok(())
    }
}

fn status(lab: &str) -> Result<Status, Failure> {
    ask(lab, &Request::Status)
}

fn ask<T: serde::de::DeserializeOwned>(lab: &str, request: &Request) -> Result<T, Failure> {
    let mut connection = Connection::open(&Root::open()?, lab)?;
    connection
        .call(request, |_| true)?
        .ok_or_else(|| Failure::new(Exit::Interrupted, "interrupted"))
}

/// Reduces past events to those that describe the current state, and sets their times to 0.
pub(super) fn as_it_stands(past: Vec<LabEvent>) -> Vec<LabEvent> {
    let mut standing: Vec<LabEvent> = Vec::new();
    for mut event in past {
        let node = event.node;
        match &event.kind {
            // A process start or exit invalidates the node's earlier events.
            LabEventKind::NodeSpawned { .. } | LabEventKind::NodeExited { .. } => {
                standing.retain(|other| other.node != node || node.is_none());
            }
            LabEventKind::NodeServing { .. }
            | LabEventKind::LeaderElected { .. }
            | LabEventKind::EpochBumped { .. } => {
                standing
                    .retain(|other| other.node != node || other.kind_name() != event.kind_name());
            }
            LabEventKind::QuorumLost { .. } | LabEventKind::QuorumRegained { .. } => {
                standing.retain(|other| {
                    !matches!(
                        other.kind,
                        LabEventKind::QuorumLost { .. } | LabEventKind::QuorumRegained { .. }
                    )
                });
            }
            _ => continue,
        }
        if !matches!(event.kind, LabEventKind::NodeExited { .. }) {
            event.t_us = 0;
            standing.push(event);
        }
    }
    standing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{HexZxid, Role, Source};

    #[test]
    fn of_what_was_only_that_which_still_holds_is_told() {
        let mut seq = 0;
        let mut event = |node: Option<u8>, kind: LabEventKind| {
            seq += 1;
            LabEvent {
                v: 1,
                seq,
                t_us: seq * 1000,
                lab: "x".to_owned(),
                node: node.map(NodeId),
                src: Source::Zkd,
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
        let left = as_it_stands(past);
        let seqs: Vec<u64> = left.iter().map(|event| event.seq).collect();
        assert_eq!(seqs, [5, 6, 7, 8]);
        assert!(left.iter().all(|event| event.t_us == 0));
    }
}
