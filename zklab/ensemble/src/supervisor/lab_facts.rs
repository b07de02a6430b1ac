//! The facts about a lab's setup: its members and settings, what each server process ran, and the
//! effective settings of the links. A run saves them for its verdict.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zklab_base::event::{EventSource, LabEventKind};

use super::lab::Lab;
use crate::cluster::Ensemble;
pub use crate::cluster::ServerStart;
use crate::fault::LinkProfile;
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
    /// Returns true if any node's last process was Apache ZooKeeper.
    pub fn runs_apache(&self) -> bool {
        let last_starts = self
            .starts
            .iter()
            .map(|start| (start.node, start.is_apache));
        BTreeMap::from_iter(last_starts)
            .into_values()
            .any(|is_apache| is_apache)
    }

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

        let links = lab.faults.link_faults.states_since(origin_us);
        Self { starts, links }
    }
}

/// Records the members of a new lab, and the settings that differ from the defaults.
pub(super) fn record_start(lab: &Ensemble, profile: Option<&LinkProfile>) {
    let voters = lab.voters();
    let mut observers = lab.ids();
    observers.retain(|node| !voters.contains(node));

    let mut settings = lab.spec.settings.describe_changes(lab.spec.tick_ms);
    settings.extend(profile.map(|profile| format!("profile={}", profile.name)));

    let kind = LabEventKind::LabStarted {
        voters,
        observers,
        settings,
    };
    lab.event_log
        .push(lab.start_us, None, EventSource::Lab, kind);
}
