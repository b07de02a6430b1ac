//! Reads the other servers' addresses from their pods, because DNS caches hide a replaced pod for
//! some time.

use std::sync::Arc;
use std::time::Duration;

use zkd_proto::ids::ServerId;
use zkd_proto::log;

use super::api::ApiError;
use super::{POLL_INTERVAL, PodContext};
use crate::inbox::DriverSender;
use crate::resolver::Resolver;

/// Interval between two rounds of requests while this server does not serve.
const REFRESH_INTERVAL: Duration = Duration::from_millis(1500);

/// Runs until the server stops. A serving server reads the addresses only after an incoming
/// election connection.
pub(super) async fn run(context: Arc<PodContext>, driver: DriverSender) {
    let resolver = Resolver::default();
    let mut is_requested = false;
    while let Some(status) = driver.member_status().await {
        let mut ids = context.other_ids();
        // A pod that connects may not be a member yet.
        ids.retain(|id| is_requested || !status.is_serving && status.view.server(*id).is_some());
        for id in ids {
            if let Err(error) = refresh(&context, id).await {
                log::debug!(%error, "failed to read the addresses of the pods; relying on DNS");
                break;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let requested = resolver.pod_refresh_requested();
        is_requested = tokio::time::timeout(REFRESH_INTERVAL, requested)
            .await
            .is_ok();
    }
}

async fn refresh(context: &PodContext, id: ServerId) -> Result<(), ApiError> {
    let ip = context.api.pod(id).await?.and_then(|pod| pod.ip);
    if let Some((server, ip)) = context.candidates.server(id).zip(ip) {
        Resolver::default().record_pod_address(&server.first_address().host, ip);
    }
    Ok(())
}
