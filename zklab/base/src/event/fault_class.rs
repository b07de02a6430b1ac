//! Classifies the kinds of faults: by the group that `heal` selects, and by their impact.
//!
//! The matches here are exhaustive, so that a new kind of fault must be classified.

use super::FaultKind;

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
