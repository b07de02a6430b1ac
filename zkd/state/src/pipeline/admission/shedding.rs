//! Load shedding: rejects large requests that exceed their shared budget, and requests that were
//! throttled for too long.
//!
//! Counterparts: `ZooKeeperServer.checkRequestSizeWhenMessageReceived`, `RequestThrottler`.

use zkd_config::ThrottleConfig;
use zkd_proto::error::ErrorCode;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

use super::flow_control::FlowControl;
use super::outstanding::{ConnectionUsage, OutstandingTracker};
use super::throttle::consume_bytes_get_wait_ms;
use crate::metrics::Metrics;
use crate::pipeline::close_reason::CloseReason;

/// Size in bytes of a frame's length prefix.
const PREFIX_LEN: usize = 4;

/// Checker that rejects oversized and stale requests.
pub(crate) struct LoadShedder<'a> {
    config: &'a ThrottleConfig,
    load: &'a OutstandingTracker,
    metrics: &'a Metrics,
}

/// How a request is rejected.
pub(crate) enum Rejection {
    /// Close the request's connection.
    Close(CloseReason),
    /// Respond with this error.
    Respond(ErrorCode),
}

impl<'a> LoadShedder<'a> {
    /// Returns `None` if neither request throttling nor a large-request threshold is configured.
    #[inline]
    pub(crate) fn if_enabled(
        config: &'a ThrottleConfig,
        load: &'a OutstandingTracker,
        metrics: &'a Metrics,
    ) -> Option<Self> {
        let is_enabled = config.requests_max != 0 || config.large_request_threshold.is_some();
        is_enabled.then_some(Self {
            config,
            load,
            metrics,
        })
    }

    /// Checks the next request of a connection with the given usage and session timeout. Returns
    /// `None` if the request may be processed.
    pub(crate) fn check(
        &self,
        flow: &mut FlowControl,
        usage: ConnectionUsage,
        timeout_ms: i32,
        frame: &[u8],
        now: Instant,
    ) -> Option<Rejection> {
        let waited_ms =
            consume_bytes_get_wait_ms(&mut flow.throttled, PREFIX_LEN + frame.len(), now);
        if waited_ms > 0 {
            let time = &self.metrics.request_throttle_queue_time_ms;
            time.record_us(waited_ms * 1000);
        }

        let max = self.config.large_request_max_bytes;
        if self
            .config
            .large_request_threshold
            .is_some_and(|threshold| frame.len() > threshold)
            && self.load.large_bytes_with_own_usage(usage, flow.reported) + frame.len() > max
        {
            return Some(Rejection::Close(CloseReason::Large(frame.len(), max)));
        }

        let timeout_ms = u64::try_from(timeout_ms).unwrap_or(0);
        if self.config.stale_by_latency && waited_ms > timeout_ms {
            if self.config.drops_stale {
                return Some(Rejection::Close(CloseReason::Stale(waited_ms)));
            }
            self.metrics.stale_requests.increment();
        }

        let wait_ms = self.config.throttled_op_wait_ms;
        (wait_ms != 0 && waited_ms > wait_ms && is_throttlable(frame))
            .then_some(Rejection::Respond(ErrorCode::ThrottledOp))
    }
}

/// Returns true if the request may be rejected with `ThrottledOp`. Requests that maintain,
/// authenticate or close the session may not.
fn is_throttlable(frame: &[u8]) -> bool {
    let code = frame.get(4..8).and_then(|bytes| bytes.first_chunk::<4>());
    let op = code.and_then(|code| OpCode::from_code(i32::from_be_bytes(*code)));
    !matches!(
        op,
        Some(OpCode::Ping | OpCode::CloseSession | OpCode::Auth | OpCode::Sasl)
    )
}
