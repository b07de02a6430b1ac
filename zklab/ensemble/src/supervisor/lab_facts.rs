//! The facts about a lab that its events lack: what each server process ran, and the effective
//! settings of the links. A run saves them for its verdict.

use serde::{Deserialize, Serialize};

use super::Lab;
pub use crate::ensemble::ServerStart;
pub use crate::fault::links::history::LinkState;

/// Response to `Request::Facts`. Times are in microseconds since the request's origin.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LabFacts {
    /// What each server ran at the origin, and the later starts that changed this, in order.
    pub starts: Vec<ServerStart>,
    /// The state of the links at the origin, and after each later change. If the first entry is
    /// later than the origin, the earlier states are unknown.
    pub links: Vec<LinkState>,
}

impl LabFacts {
    /// Collects the facts since `origin_us` on the monotonic clock.
    pub(super) fn since(lab: &Lab, origin_us: u64) -> Self {
        let mut starts: Vec<ServerStart> = Vec::new();
        for mut start in lab.ensemble.server_starts() {
            start.t_us = start.t_us.saturating_sub(origin_us);
            if start.t_us == 0 {
                starts.retain(|earlier| earlier.node != start.node);
            }
            starts.push(start);
        }

        let links = lab.faults.board.states_since(origin_us);
        Self { starts, links }
    }
}
