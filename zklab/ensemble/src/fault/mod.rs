//! Fault injection and healing, with one file per kind of fault.
//!
//! Each file defines the fault's request (shared by commands and scenario steps), its step syntax,
//! how it is injected and healed, and one [`registry::FaultDescriptor`] for the table of all
//! faults. `step_parser` has what their parsers share, and `request` the properties of requests.
//! `links` computes the state of each link from all active network faults.

pub mod action;
pub mod amount;
pub mod client;
pub mod clock;
pub(crate) mod damage;
pub mod description;
pub mod disk;
pub mod heal;
pub mod label;
pub mod links;
pub mod members;
pub mod message;
pub mod network;
pub mod owner;
pub mod partition;
pub mod process;
pub mod registry;
pub mod request;
pub(crate) mod signal;
mod step_parser;
pub mod syntax;
pub mod takeover;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use zkd_proto::log;
use zklab_base::error::LabError;
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use self::clock::ClockRequest;
use self::disk::DiskRequest;
pub use self::links::{
    ClientScope, LinkChange, LinkFaultSet, LinkProfile, LinkSettingsTrace, PartitionStyle,
};
use self::members::AddRequest;
use self::message::{DropOrHoldRequest, InterceptRules};
use self::network::NetworkRequest;
use self::process::FailureMode;
use crate::cluster::Ensemble;
use crate::cluster::target::Target;
use crate::node::{NamedServer, ServerKind, SettingChanges};

/// An ensemble together with the state needed to inject and heal its faults.
#[derive(Debug)]
pub struct FaultContext {
    /// The ensemble that the faults act on.
    pub ensemble: Arc<Ensemble>,
    /// The active link faults.
    pub board: LinkFaultSet,
    /// The active rules that drop or hold messages.
    pub withheld: Arc<InterceptRules>,
    /// Seed for the faults' random choices.
    pub seed: u64,
}

impl FaultContext {
    /// Starts a node's server unless it is running, and restores its links after a host failure.
    /// Must be called on the supervisor's main thread.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(&self, id: NodeId) -> Result<(), LabError> {
        let exit_faults = self
            .ensemble
            .active_faults_on(id, FaultKind::ends_processes);
        if exit_faults
            .iter()
            .any(|fault| self.board.contains(&fault.id))
        {
            let is_healed = |fault_id: &str| exit_faults.iter().any(|fault| fault.id == fault_id);
            // No need to wait: the links are restored before the server has started.
            drop(self.board.heal(&*self.ensemble.net, is_healed));
        }
        self.ensemble.start(id)
    }

    /// Starts a node like [`Self::start`], or an application.
    pub(crate) fn start_target(&self, target: Target) -> Result<(), LabError> {
        let lab = &self.ensemble;
        match target {
            Target::Node(id) => self.start(id),
            Target::App(_) => lab.start_app(&lab.target_name(target)),
            Target::HostClients => Err(lab.unsupported(target)),
        }
    }
}

/// Request to inject or heal a fault, or to change the set of nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "cmd", rename_all = "kebab-case")]
pub enum Request {
    /// Inject or heal a network fault.
    Network(NetworkRequest),
    /// Drop or hold messages between servers.
    Withhold(DropOrHoldRequest),
    /// Start nodes that are down.
    Start {
        /// Node selectors, such as `n1` or `leader`.
        nodes: Vec<String>,
    },
    /// Stop nodes gracefully.
    Stop {
        /// Node selectors, such as `n1` or `leader`.
        nodes: Vec<String>,
        /// Restart the nodes after this many milliseconds.
        #[serde(default)]
        for_ms: Option<u64>,
        /// Respond only when the nodes have restarted and are serving.
        #[serde(default)]
        wait: bool,
    },
    /// Stop nodes and start them again.
    Restart {
        /// Node selectors, such as `n1` or `leader`.
        nodes: Vec<String>,
        /// Restart one node at a time, the leader last, and wait for each.
        rolling: bool,
        /// Stop the nodes with SIGKILL.
        hard: bool,
        /// Switch the nodes to this server program.
        server: Option<ServerKind>,
        /// Switch the nodes to this server instead.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        named_server: Option<NamedServer>,
        /// Change these settings of the nodes.
        #[serde(default, skip_serializing_if = "SettingChanges::is_empty")]
        changes: SettingChanges,
    },
    /// Terminate nodes with a signal.
    Kill {
        /// Node selectors, such as `n1` or `leader`.
        nodes: Vec<String>,
        /// The signal's number.
        signal: i32,
        /// Restart the nodes after this many milliseconds.
        restart_after_ms: Option<u64>,
        /// Simulate a power loss: discard data that was not fsynced.
        #[serde(default)]
        lose_unsynced: bool,
        /// Simulate a torn write: transaction logs keep a random prefix of the discarded data.
        #[serde(default)]
        torn: bool,
        /// Whether only the process fails, or its whole host.
        #[serde(default)]
        death: FailureMode,
        /// Respond only when the nodes have restarted and are serving.
        #[serde(default)]
        wait: bool,
    },
    /// Pause nodes with SIGSTOP.
    Pause {
        /// Node selectors, such as `n1` or `leader`.
        nodes: Vec<String>,
        /// Resume the nodes after this many milliseconds.
        for_ms: Option<u64>,
        /// Respond only when the nodes have resumed and are serving.
        wait: bool,
    },
    /// Resume paused nodes.
    Resume {
        /// Node selectors, such as `n1` or `leader`.
        nodes: Vec<String>,
    },
    /// Inject a disk fault.
    Disk(DiskRequest),
    /// Skew or restore wall clocks.
    Clock(ClockRequest),
    /// Inject a client fault, or query the clients.
    Client(client::ClientRequest),
    /// Add a node.
    Add(AddRequest),
    /// Remove a node permanently.
    Rm {
        /// Selector of the node, such as `n1` or `leader`.
        node: String,
    },
}

/// Timer that heals the faults of one command. Dropping it does not cancel it.
#[derive(Debug)]
pub(crate) struct HealTimer(JoinHandle<Result<(), LabError>>);

impl HealTimer {
    /// Calls `heal` with each fault id after `after_ms`. `heal` must skip a fault that is no longer
    /// active.
    pub(crate) fn start<F: Future<Output = Result<(), LabError>> + Send>(
        after_ms: u64,
        ids: Vec<String>,
        heal: impl Fn(String) -> F + Send + 'static,
    ) -> Self {
        Self(tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            let mut result = Ok(());
            for id in ids {
                let healed = heal(id.clone()).await;
                if let Err(failure) = &healed {
                    log::error!(%failure, fault = id, "failed to heal the fault");
                }
                result = result.and(healed);
            }
            result
        }))
    }

    /// Starts the timer for faults that `heal` removes without waiting.
    pub(crate) fn start_with_non_async_heal(
        lab: &Arc<Ensemble>,
        after_ms: u64,
        ids: Vec<String>,
        heal: fn(&Ensemble, &str) -> Result<(), LabError>,
    ) -> Self {
        let lab = Arc::clone(lab);
        Self::start(after_ms, ids, move |id| std::future::ready(heal(&lab, &id)))
    }

    /// Starts the timer for pause faults.
    pub(crate) fn for_pauses(lab: &Arc<Ensemble>, after_ms: u64, ids: Vec<String>) -> Self {
        Self::start_with_non_async_heal(lab, after_ms, ids, |lab, id| {
            signal::end_pause(lab, id);
            Ok(())
        })
    }

    /// Starts the timer for kill and stop faults.
    pub(crate) fn for_kills_and_stops(
        faults: &Arc<FaultContext>,
        after_ms: u64,
        ids: Vec<String>,
    ) -> Self {
        let faults = Arc::clone(faults);
        Self::start(after_ms, ids, move |id| {
            let faults = Arc::clone(&faults);
            async move { signal::heal_kill_or_stop(&faults, &id).await }
        })
    }

    /// Waits until the timer has healed its faults.
    ///
    /// # Errors
    /// Fails if a fault could not be healed.
    pub(crate) async fn wait(self) -> Result<(), LabError> {
        // The task is cancelled only when the supervisor exits.
        self.0.await.unwrap_or(Ok(()))
    }
}
