//! The stages of a server's process, and the events that put it into them.

use zklab_base::event::{EventSource, LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;

/// Stage of a server's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The process has been started, and has not entered an election yet.
    Starting,
    /// The server takes part in an election.
    Looking,
    /// The server has taken or left a role, and does not serve clients.
    NotServing,
    /// The server serves clients in this role.
    Serving(Role),
    /// The process has exited.
    Exited,
}

/// Entry of a server's process into a stage.
///
/// Packets and polls complement each other, so both can show the entry into the same stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The server.
    pub node: NodeId,
    /// Number of the server's process, from 1. It is 0 if the start was not observed.
    pub process: u32,
    /// The new stage.
    pub stage: Stage,
    /// The epoch in which the server serves. A poll shows that of the server's last zxid.
    pub epoch: Option<i64>,
    /// Time in microseconds since the start of the lab.
    pub t_us: u64,
    /// The source that has shown the transition.
    pub source: EventSource,
}

impl Transition {
    /// Returns the transition that an event of this process shows, if any.
    pub(crate) fn of(event: &LabEvent, process: u32) -> Option<Self> {
        let (stage, epoch) = match event.kind {
            LabEventKind::NodeSpawned { .. } => (Stage::Starting, None),
            LabEventKind::ElectionStarted { .. }
            | LabEventKind::NodeRole {
                role: Role::Looking,
                ..
            } => (Stage::Looking, None),
            LabEventKind::NodeRole { .. }
            | LabEventKind::NodeNotServing { .. }
            | LabEventKind::SteppedDown { .. } => (Stage::NotServing, None),
            LabEventKind::NodeServing { role, epoch, .. } => (Stage::Serving(role), Some(epoch)),
            // No packet marks when a leader starts to serve. Other sources report that separately.
            LabEventKind::LeaderElected { epoch } if event.src == EventSource::Wire => {
                (Stage::Serving(Role::Leader), Some(epoch))
            }
            LabEventKind::NodeExited { .. } => (Stage::Exited, None),
            _ => return None,
        };

        Some(Self {
            node: event.node?,
            process,
            stage,
            epoch,
            t_us: event.t_us,
            source: event.src,
        })
    }
}
