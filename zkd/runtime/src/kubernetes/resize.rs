//! The leader's task that makes the member list match the StatefulSet's replicas.
//!
//! The leader proposes the reconfiguration itself, so no client needs the permission to do so.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use zkd_proto::ids::ServerId;
use zkd_state::quorum::ReconfigError;

use super::api::{ApiError, ClaimState};
use super::{PodContext, WaitLog};
use crate::inbox::{DriverSender, MemberStatus};

/// Interval at which the leader reads the StatefulSet.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reason why the leader does not change the member list now.
#[derive(Debug, thiserror::Error)]
enum ResizeError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("server {0} still runs with a static member list")]
    StaticMember(ServerId),
    #[error(
        "too few of the members have a pod to form a quorum. Set the StatefulSet's replicas to \
         {size}, and shrink it when the pods are ready"
    )]
    TooFewReplicas { size: i64 },
    #[error("{0}")]
    Rejected(ReconfigError),
}

/// Runs until the server stops.
pub(super) async fn run(context: Arc<PodContext>, driver: DriverSender) {
    let mut log = WaitLog::default();
    while let Some(status) = driver.member_status().await {
        if let Err(error) = reconcile(&context, &driver, status).await {
            log.report("update the member list", &error);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn reconcile(
    context: &PodContext,
    driver: &DriverSender,
    status: MemberStatus,
) -> Result<(), ResizeError> {
    if !status.is_serving {
        return check_quorum_is_possible(context, &status).await;
    }
    let Some(followers) = status.followers else {
        return Ok(());
    };

    let size = context.api.size().await?;
    let voters = status.view.verifier().voters();
    let wanted = wanted_voters(voters, &followers, size.replicas);
    let members = context.list_of(|id| wanted.contains(&id));
    let lines = members.member_lines();
    // With 0 replicas, the ensemble is stopped and keeps its list.
    if members.servers.is_empty() || lines == status.view.members().member_lines() {
        return Ok(());
    }

    let last_static = ServerId(size.static_replicas.unwrap_or(0));
    let static_voters: Vec<_> = voters.range(..=last_static).copied().collect();
    for id in static_voters {
        let claim = context.api.claim(id).await?;
        if claim.is_some_and(|claim| claim.state == ClaimState::Unmarked) {
            return Err(ResizeError::StaticMember(id));
        }
    }

    let result = driver.propose_members(status.view.version(), lines).await;
    result.unwrap_or(Ok(())).map_err(ResizeError::Rejected)
}

/// Returns an error if the StatefulSet has shrunk so far that the members cannot elect a leader.
async fn check_quorum_is_possible(
    context: &PodContext,
    status: &MemberStatus,
) -> Result<(), ResizeError> {
    let rule = status.view.verifier();
    let replicas = context.api.size().await?.replicas;
    if replicas == 0 || rule.is_quorum(|id| id.0 <= replicas) {
        return Ok(());
    }
    let mut existing = BTreeSet::new();
    for &id in rule.voters() {
        existing.extend(context.api.pod(id).await?.map(|_| id));
    }
    if rule.is_quorum(|id| id.0 <= replicas || existing.contains(&id)) {
        return Ok(());
    }
    let size = rule.voters().last().map_or(replicas, |id| id.0);
    Err(ResizeError::TooFewReplicas { size })
}

/// Returns the voters for `replicas` pods. A pod becomes a voter only once it is a synchronized
/// follower, and stays one while it is down.
fn wanted_voters(
    voters: &BTreeSet<ServerId>,
    followers: &BTreeSet<ServerId>,
    replicas: i64,
) -> BTreeSet<ServerId> {
    let all = voters.union(followers).copied();
    all.filter(|id| id.0 <= replicas).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_join_when_synchronized_and_leave_only_when_scaled_away() {
        let ids = |ids: &[i64]| -> BTreeSet<_> { ids.iter().copied().map(ServerId).collect() };
        let wanted = |replicas| wanted_voters(&ids(&[1, 2, 3]), &ids(&[3, 5]), replicas);
        assert_eq!(wanted(7), ids(&[1, 2, 3, 5]));
        assert_eq!(wanted(4), ids(&[1, 2, 3]));
        assert_eq!(wanted(1), ids(&[1]));
    }
}
