//! The kinds of injected faults, with the group that `heal` selects and their impact.
//!
//! The matches here are exhaustive, so that a new kind of fault must be classified.

use serde::{Deserialize, Serialize};
use strum::VariantArray;

/// Kind of an injected fault.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, VariantArray, strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum FaultKind {
    /// The network is partitioned.
    Partition,
    /// A link is slow or loses packets.
    Link,
    /// A process or a whole host was killed.
    Kill,
    /// A process is suspended with SIGSTOP.
    Pause,
    /// A process was stopped gracefully.
    Stop,
    /// A process is being restarted.
    Restart,
    /// Protocol messages are dropped.
    Drop,
    /// Protocol messages are delayed until the fault is healed.
    Hold,
    /// A disk fails or is slow.
    Disk,
    /// A wall clock is skewed.
    Clock,
    /// A client's requests, connection or session are disturbed.
    Client,
}

/// Group of faults, as in `zklab heal net`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultGroup {
    /// Partitions, bad links and intercepted messages.
    Network,
    /// Killed, stopped and paused processes.
    Process,
    /// Slow, failing, full and damaged disks.
    Disk,
    /// Skewed wall clocks.
    Clock,
    /// Disturbed requests, connections and sessions of clients.
    Client,
}

impl FaultGroup {
    /// All groups, in the order in which messages list them.
    pub const ALL: [Self; 5] = [
        Self::Network,
        Self::Process,
        Self::Disk,
        Self::Clock,
        Self::Client,
    ];

    /// Returns the group's name in commands and steps.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Network => "net",
            Self::Process => "proc",
            Self::Disk => "disk",
            Self::Clock => "clock",
            Self::Client => "client",
        }
    }

    /// Returns the group with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|group| group.name() == name)
    }

    /// Returns the names of all groups as a list for a message.
    #[must_use]
    pub fn listed_names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }
}

/// Impact of an active fault on the servers that it hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultImpact {
    /// The server's process has exited, or is about to.
    Terminated,
    /// The server's process exists, but does not run.
    Suspended,
    /// The server runs, but may be slow or fail.
    Degraded,
    /// The server is intact, but the settings of its links have changed.
    LinksChanged,
    /// The server is intact, but single messages on its links are dropped or delayed.
    MessagesWithheld,
    /// The server and its links are intact, but clients may not get responses.
    ClientsDisturbed,
}

impl FaultKind {
    /// Returns the letter that the ids of such faults start with.
    #[must_use]
    pub fn id_prefix_letter(self) -> char {
        match self {
            Self::Partition => 'f',
            Self::Link => 'l',
            Self::Kill => 'k',
            Self::Pause => 'p',
            Self::Stop => 's',
            Self::Restart => 'r',
            Self::Drop | Self::Hold => 'h',
            Self::Disk => 'd',
            Self::Clock => 'c',
            Self::Client => 'q',
        }
    }

    /// Returns true if the fault terminates a process. Such a fault ends when the node runs again.
    #[must_use]
    pub fn ends_processes(self) -> bool {
        self.impact() == FaultImpact::Terminated
    }

    /// Returns true for network faults.
    #[must_use]
    pub fn is_of_network(self) -> bool {
        self.group() == FaultGroup::Network
    }

    /// Returns true for process faults.
    #[must_use]
    pub fn is_of_process(self) -> bool {
        self.group() == FaultGroup::Process
    }

    /// Returns the group that this kind belongs to.
    #[must_use]
    pub fn group(self) -> FaultGroup {
        match self {
            Self::Partition | Self::Link | Self::Drop | Self::Hold => FaultGroup::Network,
            Self::Kill | Self::Stop | Self::Restart | Self::Pause => FaultGroup::Process,
            Self::Disk => FaultGroup::Disk,
            Self::Clock => FaultGroup::Clock,
            Self::Client => FaultGroup::Client,
        }
    }

    /// Returns what an active fault of this kind does to the servers that it hits.
    #[must_use]
    pub fn impact(self) -> FaultImpact {
        match self {
            Self::Kill | Self::Stop | Self::Restart => FaultImpact::Terminated,
            Self::Pause => FaultImpact::Suspended,
            Self::Disk | Self::Clock => FaultImpact::Degraded,
            Self::Partition | Self::Link => FaultImpact::LinksChanged,
            Self::Drop | Self::Hold => FaultImpact::MessagesWithheld,
            Self::Client => FaultImpact::ClientsDisturbed,
        }
    }
}
