//! The phases that a server passes through between an election and serving clients.

/// Phase of the Zab protocol, which `mntr` reports as the second part of `zk_peer_state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZabPhase {
    /// The server takes part in a leader election.
    Election,
    /// The leader and its learners agree on a new epoch.
    Discovery,
    /// The leader brings its learners up to date.
    Synchronization,
    /// The ensemble replicates writes and serves clients.
    Broadcast,
}

impl ZabPhase {
    /// Returns the name that Apache prints for this phase.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Discovery => "discovery",
            Self::Synchronization => "synchronization",
            Self::Broadcast => "broadcast",
        }
    }
}
