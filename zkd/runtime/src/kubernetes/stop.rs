//! Delays the stop of a deleted pod while the ensemble needs its vote, within its grace period.
//!
//! Kubernetes deletes all surplus pods at once, and a rolling update of a parallel StatefulSet does
//! not wait for a pod that is down for another reason. Stopping early costs availability, but never
//! data.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use zkd_proto::ids::ServerId;
use zkd_proto::log;
use zkd_state::quorum::QuorumVerifier;

use super::api::{ApiError, StatefulSetSize};
use super::resize::CHECK_INTERVAL;
use super::{FIRST, LOG_INTERVAL, POLL_INTERVAL, PodContext, WaitLog, probes};
use crate::inbox::DriverSender;

/// Part of the grace period that is left for the shutdown itself.
const SHUTDOWN_RESERVE: Duration = Duration::from_secs(5);
/// Maximum delay while the API does not respond, for server 1 or if the grace period is unknown.
const UNKNOWN_GRACE_DELAY: Duration = Duration::from_secs(20);
/// Time for which a removed server keeps running. The others can still learn the new list from it,
/// and a leader that has read the previous size can no longer add it.
const REMOVED_DELAY: Duration = CHECK_INTERVAL.saturating_mul(2);

/// Reason why a deleted pod keeps running.
#[derive(Debug, thiserror::Error)]
enum StopObstacle {
    #[error("the leader has not yet removed the surplus servers from the member list")]
    SurplusVoters,
    #[error("the other ready pods are not a quorum")]
    NeededForQuorum,
    #[error(transparent)]
    Api(#[from] ApiError),
}

/// State of a pod that has received SIGTERM.
struct Termination {
    started_at: Instant,
    delay_max: Duration,
    /// When this server was last known to be a voter.
    voted_at: Instant,
}

/// Reads the pod's grace period in advance, because the API may not respond during the deletion.
pub(super) async fn read_default_grace(context: Arc<PodContext>) {
    let pod = loop {
        match context.api.pod(context.my_id).await {
            Ok(pod) => break pod,
            Err(_) => tokio::time::sleep(LOG_INTERVAL).await,
        }
    };
    if let Some(grace) = pod.and_then(|pod| pod.default_grace) {
        let _ = context.default_grace.set(grace);
    }
}

/// Returns when the server may stop, or when the pod's grace period is about to end.
pub(super) async fn wait_until_dispensable(context: &PodContext, driver: &DriverSender) {
    let now = Instant::now();
    // Without the API, a server cannot rule out that it is surplus and needed for its own removal.
    let grace = context
        .default_grace
        .get()
        .filter(|_| context.my_id != FIRST);
    let mut termination = Termination {
        started_at: now,
        delay_max: grace.map_or(UNKNOWN_GRACE_DELAY, |grace| {
            grace.saturating_sub(SHUTDOWN_RESERVE)
        }),
        voted_at: now,
    };

    let mut log = WaitLog::default();
    loop {
        match termination.check(context, driver).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(StopObstacle::Api(error)) if error.is_permanent() => return,
            Err(obstacle) if termination.started_at.elapsed() >= termination.delay_max => {
                return log::warn!("timed out waiting to stop; stopping although {obstacle}");
            }
            Err(obstacle) => log.report("stop", &obstacle),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Termination {
    /// Returns true if the server may stop now, and false during [`REMOVED_DELAY`].
    async fn check(
        &mut self,
        context: &PodContext,
        driver: &DriverSender,
    ) -> Result<bool, StopObstacle> {
        let me = context.my_id;
        // Without a deletion, the signal comes from a failed probe or from a node that shuts down.
        let own_pod = context.api.pod(me).await?;
        let Some(grace) = own_pod.and_then(|pod| pod.deletion_grace) else {
            return Ok(true);
        };
        self.delay_max = grace.saturating_sub(SHUTDOWN_RESERVE);

        let size = context.api.size().await?;
        let replicas = size.replicas;
        let Some(status) = driver.member_status().await.filter(|_| replicas > 0) else {
            return Ok(true);
        };
        let rule = status.view.verifier();
        if !rule.is_voter(me) {
            return Ok(self.voted_at.elapsed() >= REMOVED_DELAY);
        }
        self.voted_at = Instant::now();

        if rule.voters().iter().any(|id| id.0 > replicas) {
            return Err(StopObstacle::SurplusVoters);
        }
        if !status.is_serving {
            return Ok(true);
        }
        let staying = staying_voters(context, rule, size).await?;
        if is_needed(rule, me, &staying) {
            return Err(StopObstacle::NeededForQuorum);
        }
        Ok(true)
    }
}

/// Returns the other voters that serve and do not stop before this one. Each is asked directly,
/// because a pod's Ready condition stays true for up to a minute after its node has died.
async fn staying_voters(
    context: &PodContext,
    rule: &QuorumVerifier,
    size: StatefulSetSize,
) -> Result<BTreeSet<ServerId>, ApiError> {
    let mut staying = BTreeSet::new();
    for &id in rule.voters().iter().filter(|id| **id != context.my_id) {
        let (Some(pod), Some(server)) = (context.api.pod(id).await?, context.candidates.server(id))
        else {
            continue;
        };
        // Of several deleted pods, the one with the highest id stops first.
        if !pod.is_ready || pod.deletion_grace.is_some() && id > context.my_id {
            continue;
        }

        let name = || server.first_address().host.clone();
        let host = pod.ip.map_or_else(name, |ip| ip.to_string());
        let probed = probes::is_ready(&host, context.probe_port).await;
        // A server of a static ensemble that is being taken over has no probe port.
        let may_be_static = size.static_replicas.is_some_and(|count| id.0 <= count);
        let is_staying = probed
            .unwrap_or_else(|error| may_be_static && error.kind() == ErrorKind::ConnectionRefused);
        if is_staying {
            staying.insert(id);
        }
    }
    Ok(staying)
}

/// Returns true if the `staying` servers are no quorum, but waiting for more of them can help.
fn is_needed(rule: &QuorumVerifier, me: ServerId, staying: &BTreeSet<ServerId>) -> bool {
    rule.is_quorum(|id| id != me) && !rule.contains_quorum(staying)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_needed_only_if_a_quorum_without_it_is_possible_but_missing() {
        let needed = |size, staying: &[i64]| {
            let rule = QuorumVerifier::majority((1..=size).map(ServerId));
            let staying = staying.iter().copied().map(ServerId).collect();
            is_needed(&rule, ServerId(1), &staying)
        };
        assert!(needed(3, &[2]));
        assert!(!needed(3, &[2, 3]));
        assert!(!needed(5, &[2, 3, 5]));
        assert!(!needed(2, &[2]) && !needed(1, &[]));
    }
}
