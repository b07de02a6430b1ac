//! What a fault costs a client: a wait, or its session.

use serde::{Deserialize, Serialize};

use super::{LabEvent, LabEventKind};
use crate::id::NodeId;

/// Name of the lab's own clients.
pub const WORKLOAD_CLIENT: &str = "workload";
/// Length from which a wait is reported, in microseconds. Shorter ones are ordinary latency.
pub const NOTABLE_WAIT_US: u64 = 50_000;

/// Time from a request until its response, or from a lost connection until the client has a session
/// again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientWait {
    /// The server on which the wait began.
    pub node: NodeId,
    /// Start of the wait.
    pub from_us: u64,
    /// End of the wait, or of its observation.
    pub to_us: u64,
    /// The client's application or program. It is empty in a run that did not record it.
    #[serde(default)]
    pub client: String,
    /// Whether the client may have waited longer than the lab could observe.
    #[serde(default)]
    pub is_lower_bound: bool,
}

impl ClientWait {
    /// Returns the wait whose end an event records, if it records one.
    #[must_use]
    pub fn of_event(event: &LabEvent) -> Option<Self> {
        let LabEventKind::ClientWaited {
            took_us,
            client,
            is_lower_bound,
        } = &event.kind
        else {
            return None;
        };

        Some(Self {
            node: event.node?,
            from_us: event.t_us.saturating_sub(*took_us),
            to_us: event.t_us,
            client: client.clone(),
            is_lower_bound: *is_lower_bound,
        })
    }

    /// Returns the length of the wait.
    #[must_use]
    pub fn length_us(&self) -> u64 {
        self.to_us.saturating_sub(self.from_us)
    }
}

/// A session that its client has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostSession {
    /// The session id, such as `0x100000a3f2c0001`.
    pub session: String,
    /// The client's application or program.
    pub client: String,
    /// The session's last response.
    pub from_us: u64,
    /// One session timeout later, or the time at which the loss showed, if that is earlier.
    pub to_us: u64,
    /// The negotiated session timeout.
    pub timeout_us: u64,
}

impl LostSession {
    /// Returns the loss that an event records, if it records one.
    #[must_use]
    pub fn of_event(event: &LabEvent) -> Option<Self> {
        let LabEventKind::SessionLost {
            session,
            client,
            silent_us,
            timeout_us,
        } = &event.kind
        else {
            return None;
        };

        let from_us = event.t_us.saturating_sub(*silent_us);
        Some(Self {
            session: session.clone(),
            client: client.clone(),
            from_us,
            to_us: event.t_us.min(from_us.saturating_add(*timeout_us)),
            timeout_us: *timeout_us,
        })
    }
}
