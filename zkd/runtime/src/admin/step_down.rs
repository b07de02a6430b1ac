//! The commands behind `zkd step-down`: `transfer` starts a leader transfer to a chosen server, and
//! `leader` reports who leads. Only the local socket offers them, so that network access alone
//! cannot cause an election.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Mutex;
use zkd_proto::ids::ServerId;
use zkd_proto::log;
use zkd_replication::peer::TransferError;

use super::http::query_parameter;
use crate::status::ZabPhase;
use crate::status_source::StatusSource;

/// Interval for polling the outcome of a transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepDownError {
    #[error("invalid parameter {0}: expected a number")]
    Parameter(&'static str),
    #[error("the server is shutting down")]
    Stopping,
    #[error("{0}")]
    Rejected(TransferError),
}

/// Executor of the commands.
pub(super) struct StepDownCommands {
    status: Arc<StatusSource>,
    /// Held during a transfer, because the peer keeps only the outcome of the last one.
    transfer_lock: Mutex<()>,
}

impl StepDownCommands {
    pub(super) fn new(status: Arc<StatusSource>) -> Self {
        Self {
            status,
            transfer_lock: Mutex::new(()),
        }
    }

    /// Returns the established leader, if one is known, and whether this server has joined it.
    pub(super) async fn leader(&self) -> Result<Value, StepDownError> {
        let peer = self.status.driver.request_status(false).await;
        let peer = peer.ok_or(StepDownError::Stopping)?;
        Ok(json!({
            "server_id": self.status.server.options().server_id.0,
            "leader_id": peer.established_leader_id.map(|id| id.0),
            "is_serving": peer.phase == ZabPhase::Broadcast,
        }))
    }

    /// Runs `transfer?to=ID&timeout_ms=MS`. Returns when this server gives up the leadership.
    pub(super) async fn transfer(&self, query: &str) -> Result<Value, StepDownError> {
        let target = ServerId(parse_parameter(query, "to")?);
        let timeout_ms = parse_parameter(query, "timeout_ms")?;

        if let Err(error) = self.transfer_and_wait(target, timeout_ms).await {
            log::warn!("failed to transfer leadership to server {target}: {error}");
            return Err(error);
        }
        Ok(json!({"to": target.0}))
    }

    async fn transfer_and_wait(
        &self,
        target: ServerId,
        timeout_ms: u32,
    ) -> Result<(), StepDownError> {
        let Ok(_guard) = self.transfer_lock.try_lock() else {
            return Err(StepDownError::Rejected(TransferError::Busy));
        };

        let driver = &self.status.driver;
        let started = driver.transfer_to(target, timeout_ms).await;
        started
            .ok_or(StepDownError::Stopping)?
            .map_err(StepDownError::Rejected)?;

        loop {
            let peer = driver.request_status(false).await;
            if let Poll::Ready(outcome) = peer.ok_or(StepDownError::Stopping)?.transfer {
                return outcome.map_err(StepDownError::Rejected);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn parse_parameter<T: std::str::FromStr>(
    query: &str,
    name: &'static str,
) -> Result<T, StepDownError> {
    let value = query_parameter(query, name).and_then(|text| text.parse().ok());
    value.ok_or(StepDownError::Parameter(name))
}
