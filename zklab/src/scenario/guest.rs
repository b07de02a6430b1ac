//! Being a guest in a lab that somebody else made: scenarios are carried out on it as it is, and it is left as it was found.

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

/// A lab that is up, as it was found.
#[derive(Clone, Debug)]
pub struct Guest {
    /// Its name.
    pub name: String,
    /// Its network.
    pub net: NetKind,
    /// What its nodes run.
    pub(super) server: String,
    /// Time 0 of its events, by the system's clock.
    pub(super) start_us: u64,
    /// Its nodes.
    pub(super) nodes: Vec<NodeId>,
    /// Where their directories are.
    pub(super) data_dir: PathBuf,
    observers: u8,
    disks: Watch,
    clocks: bool,
    /// Nodes that were up.
    pub(super) ran: Vec<NodeId>,
    /// Faults that stood.
    faults: Vec<String>,
}

impl Guest {
    /// Looks at the lab of this name.
    ///
    /// # Errors
    /// If there is none.
    pub fn of(name: &str) -> Result<Self, Failure> {
        let (info, status): (Info, Status) = (ask(name, &Request::Info)?, status(name)?);
        let observers = info.nodes.iter();
        let observers = observers.filter(|node| node.membership == Membership::Observer);
        // The log of a node lies in its directory.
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

    /// The lab is as it is, whatever a scenario would make.
    pub fn fit(&self, scenario: &mut Scenario) {
        // Numbers may be missing, where nodes were taken out.
        let last = self.nodes.iter().map(|node| node.0).max().unwrap_or(1);
        let lab = &mut scenario.lab;
        lab.nodes = Choice::fixed(u64::from(last.saturating_sub(self.observers)));
        lab.observers = Choice::fixed(u64::from(self.observers));
        lab.net = self.net.to_string();
        lab.profile.clear();
    }

    /// The case of a plan on this lab.
    ///
    /// # Errors
    /// As [`Self::allows`].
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

    /// What it runs, as far as that matters to what is expected.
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

    /// Refuses what the lab was not made for.
    ///
    /// # Errors
    /// With the step, and the way to a lab that can do it.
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

    /// What has to be asked for to leave the lab as it was found, with the words for it.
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

    /// Leaves the lab as it was found, when a run is broken off.
    ///
    /// # Errors
    /// If the lab does not answer.
    pub fn leave(&self) -> Result<(), Failure> {
        for (_, request) in self.amends(&status(&self.name)?) {
            // What undid itself this moment needs nothing.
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

/// Of all that happened before, what says how things are now, as if it had happened just now.
pub(super) fn as_it_stands(past: Vec<LabEvent>) -> Vec<LabEvent> {
    let mut standing: Vec<LabEvent> = Vec::new();
    for mut event in past {
        let node = event.node;
        match &event.kind {
            // Whatever a process did before it ended is gone with it.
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
