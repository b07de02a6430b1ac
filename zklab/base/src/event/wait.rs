//! The wait of a client.

use serde::{Deserialize, Serialize};

use super::{LabEvent, LabEventKind};
use crate::id::NodeId;

/// Time from a request until its response, or from a lost connection until the session is served
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientWait {
    /// The server on which the wait began.
    pub node: NodeId,
    /// Start of the wait.
    pub from_us: u64,
    /// End of the wait, or of its observation.
    pub to_us: u64,
}

impl ClientWait {
    /// Returns the wait whose end an event records, if it records one.
    #[must_use]
    pub fn of_event(event: &LabEvent) -> Option<Self> {
        let LabEventKind::ClientWaited { took_us } = event.kind else {
            return None;
        };
        Some(Self {
            node: event.node?,
            from_us: event.t_us.saturating_sub(took_us),
            to_us: event.t_us,
        })
    }

    /// Returns the length of the wait.
    #[must_use]
    pub fn length_us(&self) -> u64 {
        self.to_us.saturating_sub(self.from_us)
    }
}
