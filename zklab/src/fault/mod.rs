//! What can be done to an ensemble on purpose, and taking it out again: a fault is one file here.
//!
//! Each file has what is asked for (the same request from a command and from a step of a scenario), the words of such a
//! step, how it is put in and how it is taken out, and one [`step::Row`] for the table of all faults. `links` keeps the
//! faults of the network apart: what is wrong with which link while several stand.

pub mod acts;
pub mod amount;
pub mod clock;
pub mod disk;
pub mod heal;
pub mod links;
pub mod members;
pub mod message;
pub mod network;
pub mod partition;
pub mod process;
pub mod step;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::clock::ClockRequest;
use self::disk::DiskRequest;
pub use self::links::{Board, Clients, LinkChange, Profile, Style, Trace};
use self::members::AddRequest;
use self::message::{Rules, WithholdRequest};
use self::network::NetworkRequest;
use self::process::Death;
use crate::ensemble::Ensemble;
use crate::event::FaultKind;
use crate::failure::Failure;
use crate::id::NodeId;
use crate::node::ServerKind;

/// An ensemble and what is wrong with it.
#[derive(Debug)]
pub struct Faults {
    /// The ensemble.
    pub ensemble: Arc<Ensemble>,
    /// What is wrong with its network.
    pub board: Board,
    /// Which messages are withheld.
    pub withheld: Arc<Rules>,
    /// Fixes what is left to chance.
    pub seed: u64,
}

impl Faults {
    /// Starts a node's server, unless it runs; if its host was gone, it is back. On the main thread only.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start(&self, id: NodeId) -> Result<(), Failure> {
        let ended = self.ensemble.standing_on(id, FaultKind::ends_processes);
        if ended.iter().any(|fault| self.board.has(&fault.id)) {
            let is_over = |known: &str| ended.iter().any(|fault| fault.id == known);
            // The server starts slower than links heal, and nobody waits for that.
            drop(self.board.heal(&*self.ensemble.net, is_over));
        }
        self.ensemble.start(id)
    }
}

/// What is asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "cmd", rename_all = "kebab-case")]
pub enum Request {
    /// Make the network bad, or good again.
    Network(NetworkRequest),
    /// Withhold messages that the servers send each other.
    Withhold(WithholdRequest),
    /// Start nodes that are down.
    Start {
        /// Which, as typed.
        nodes: Vec<String>,
    },
    /// End nodes gently.
    Stop {
        /// Which, as typed.
        nodes: Vec<String>,
        /// Start them again after this time.
        #[serde(default)]
        for_ms: Option<u64>,
        /// Answer when they are started again and serve.
        #[serde(default)]
        wait: bool,
    },
    /// End nodes and start them again.
    Restart {
        /// Which, as typed.
        nodes: Vec<String>,
        /// One after another, the leader last, waiting for each.
        rolling: bool,
        /// With SIGKILL.
        hard: bool,
        /// With this server from now on.
        server: Option<ServerKind>,
    },
    /// Send a signal that ends nodes.
    Kill {
        /// Which, as typed.
        nodes: Vec<String>,
        /// The signal's number.
        signal: i32,
        /// Start them again after this time.
        restart_after_ms: Option<u64>,
        /// The power is cut: what was never synced is gone.
        #[serde(default)]
        lose_unsynced: bool,
        /// Of that, the txn logs keep a part that ends anywhere.
        #[serde(default)]
        torn: bool,
        /// As a process or as a host.
        #[serde(default)]
        death: Death,
        /// Answer when they are started again and serve.
        #[serde(default)]
        wait: bool,
    },
    /// Stop nodes in their tracks.
    Pause {
        /// Which, as typed.
        nodes: Vec<String>,
        /// Let them go on after this time.
        for_ms: Option<u64>,
        /// Answer when they have gone on and serve.
        wait: bool,
    },
    /// Let paused nodes go on.
    Resume {
        /// Which, as typed.
        nodes: Vec<String>,
    },
    /// Let disks be bad.
    Disk(DiskRequest),
    /// Set clocks wrong.
    Clock(ClockRequest),
    /// Make one more node.
    Add(AddRequest),
    /// Take a node out for good.
    Rm {
        /// Which, as typed.
        node: String,
    },
}

/// Takes these faults out after a time, with what makes their nodes good again; those that were taken out or replaced
/// before stay as they are.
pub(super) fn undo_later(
    lab: &Arc<Ensemble>,
    after_ms: Option<u64>,
    faults: Vec<(NodeId, String)>,
    clear: fn(&Ensemble, NodeId) -> Result<(), Failure>,
) {
    let Some(after_ms) = after_ms else { return };
    let lab = Arc::clone(lab);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        for (id, name) in faults {
            if lab.standing().iter().any(|fault| fault.id == name)
                && let Err(failure) = clear(&lab, id)
            {
                tracing::error!(%id, %failure, fault = name, "failed to heal the fault");
            }
        }
    });
}
