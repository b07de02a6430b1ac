//! Logs why a member does not serve, when the cause changes and then once a minute, and keeps the
//! list of responding members current.

use std::sync::Arc;
use std::time::Duration;

use zkd_proto::log;
use zkd_state::data_state::DataStatus;

/// Time allowed for a vote to arrive, also from a voter that first tries to reach its candidate.
const VOTE_DELAY_MAX: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks for which a cause must last, so that an ordinary start or failover logs none.
const CHECKS_BEFORE_LOGGING: u64 = 2;
/// Number of checks after which a cause is logged again.
const CHECKS_BETWEEN_REPEATS: u64 = 60;

/// Forgets the members that have stopped voting, until the server stops. During an outage, each
/// member sends a vote at least once in `vote_interval_max`.
pub(super) async fn forget_silent_members(status: Arc<DataStatus>, vote_interval_max: Duration) {
    loop {
        tokio::time::sleep(vote_interval_max + VOTE_DELAY_MAX).await;
        status.members().forget_silent();
    }
}

/// Logs outages until the server stops.
pub(super) async fn run(status: Arc<DataStatus>) {
    let mut last_cause = None;
    let mut repeats = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let outage = status.outage();
        let cause = outage.as_ref().map(|outage| outage.describe_cause());
        repeats = if cause == last_cause { repeats + 1 } else { 0 };
        last_cause = cause;

        let is_due = repeats % CHECKS_BETWEEN_REPEATS == CHECKS_BEFORE_LOGGING;
        let Some(outage) = outage.filter(|_| is_due) else {
            continue;
        };
        let text = format!(
            "not serving: {} ({}). {}",
            outage.describe_cause(),
            outage.describe_members().join("; "),
            outage.advice().join(" ")
        );
        match outage.cause().is_transient() {
            true => log::info!("{text}"),
            false => log::warn!("{text}"),
        }
    }
}
