//! Decides the role, the epoch and the readiness of a server, for every command.
//!
//! A response to `srvr` is not enough. Apache ZooKeeper reports only its last zxid, which is from an
//! older epoch until the first write. With `leaderServes=no`, a leader responds like a server
//! without a leader.

use zklab_base::error::LabError;
use zklab_base::event::Role;
use zklab_base::id::NodeId;
use zklab_net::probe::ProbeResult;

use super::{Ensemble, ReportedState};

impl Ensemble {
    /// Corrects the role and the epoch in a server's response with the lab's other observations.
    pub(super) fn interpret_probe(&self, id: NodeId, mut response: ProbeResult) -> ProbeResult {
        let view = self.reported_state(id);
        match response.role {
            Role::Looking if !self.has_serving_leader() => {
                if let Some(epoch) = self.led_epoch(id, &view) {
                    response.role = Role::Leader;
                    response.epoch = Some(epoch);
                }
            }
            Role::Follower | Role::Observer if !has_feed(&view) => {
                response.epoch = response.epoch.max(self.stored_epoch(id));
            }
            _ => {}
        }
        response
    }

    /// Returns the epoch that a server leads according to its event feed or its packets.
    fn led_epoch(&self, id: NodeId, view: &ReportedState) -> Option<i64> {
        if has_feed(view) {
            return (view.serving && view.state == Some(Role::Leader)).then_some(view.epoch);
        }

        // The packets do not show that an isolated leader has stepped down, but its followers do.
        let (leader, epoch) = self.observed().last_elected?;
        let has_follower = self.reported_states().iter().any(|(_, other)| {
            other.serving && other.state == Some(Role::Follower) && other.epoch == epoch
        });
        (leader == id && has_follower).then_some(epoch)
    }

    /// Reads the epoch that a learner stores before it acknowledges NEWLEADER.
    fn stored_epoch(&self, id: NodeId) -> Option<i64> {
        let file = self.node(id).data_dir().join("version-2/currentEpoch");
        std::fs::read_to_string(file).ok()?.trim().parse().ok()
    }

    /// Returns the leader and the nodes that serve in its epoch. A node that was cut off may still
    /// serve in an older one.
    pub(crate) fn nodes_in_current_epoch(&self) -> Vec<NodeId> {
        let Some((_, leader)) = self.serving_leader() else {
            return Vec::new();
        };
        let states = self.reported_states().into_iter();
        let current = states.filter(|(_, view)| view.serving && view.epoch >= leader.epoch);
        current.map(|(id, _)| id).collect()
    }

    /// Rejects a lab in which nothing would show which server leads.
    pub(crate) fn check_leader_is_observable(&self) -> Result<(), LabError> {
        let nodes = self.nodes();
        let has_feeds = nodes.iter().all(|node| node.server.has_feed());
        let has_decoder = self.net.links().is_some_and(|links| links.has_dissector());
        let has_packets = has_decoder && !self.has_quorum_tls();
        if self.has_serving_leader() || has_feeds || has_packets || nodes.len() == 1 {
            return Ok(());
        }

        let cause = "with leaderServes=no, only the packets show which Apache server leads";
        Err(LabError::usage(cause)
            .hint("remove the setting, or do without sslQuorum, --no-wire and --net loopback"))
    }
}

/// Returns true if the node's current process reports its own events, which start with its version.
fn has_feed(view: &ReportedState) -> bool {
    view.version.is_some()
}
