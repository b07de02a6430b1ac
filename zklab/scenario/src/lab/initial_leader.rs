//! Makes the node in a scenario's `lab.leader` the leader, before the workload starts.

use std::time::Duration;

use tokio::time::sleep;
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::status::{NodeState, Status};

use super::Lab;

/// Maximum number of leaders that are restarted.
const RESTARTS_MAX: usize = 5;
/// Maximum time for an election, or for a restarted node to serve.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Restarts leaders until `wanted` is elected and all nodes serve.
pub(crate) async fn elect(lab: &Lab, wanted: Option<NodeId>) -> Result<(), LabError> {
    let Some(wanted) = wanted else {
        return Ok(());
    };
    let all_serve = |status: &Status| {
        status
            .nodes
            .iter()
            .all(|node| node.state == NodeState::Serving)
    };

    let mut restarts = 0;
    loop {
        let leader = wait_for_leader(lab, all_serve).await?;
        if leader == wanted {
            return Ok(());
        } else if restarts == RESTARTS_MAX {
            let cause = format!(
                "{wanted} won none of {restarts} elections; choose one of the two highest ids"
            );
            return Err(LabError::new(Exit::Missed, cause));
        }

        lab.run_action(&format!("kill {leader}")).await?;
        wait_for_leader(lab, |status| status.quorum).await?;
        lab.run_action(&format!("start {leader}")).await?;
        restarts += 1;
    }
}

/// Waits until there is a leader and the status satisfies `is_ready`. Returns the leader.
async fn wait_for_leader(
    lab: &Lab,
    is_ready: impl Fn(&Status) -> bool,
) -> Result<NodeId, LabError> {
    let mut idle_since_us = lab.timeline_now_us();
    while Duration::from_micros(lab.timeline_now_us() - idle_since_us) < SERVE_TIMEOUT {
        let status = lab.status().await?;
        if let Some(leader) = status.leader.filter(|_| is_ready(&status)) {
            return Ok(leader);
        }
        sleep(POLL_INTERVAL).await;
        idle_since_us = idle_since_us.max(lab.last_loading_us().await);
    }
    Err(LabError::new(
        Exit::Missed,
        "timed out waiting for a leader and its followers",
    ))
}
