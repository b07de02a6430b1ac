//! Load shedding: rejects large requests that exceed their shared budget, and requests that were
//! throttled for too long.
//!
//! Counterparts: `ZooKeeperServer.checkRequestSizeWhenMessageReceived`, `RequestThrottler`.

use crate::config::LoadConfig;
use crate::error::ErrorCode;
use crate::metrics::Metrics;
use crate::record::opcode::OpCode;
use crate::time::Instant;

use super::connection::Fault;
use super::lane::Lane;
use super::load::Load;
use super::server::ZkServer;
use super::throttle::take_waited;

/// Size in bytes of a frame's length prefix.
const LENGTH_WORD: usize = 4;

/// Checker that rejects oversized and stale requests.
pub(super) struct Guard<'a> {
    config: &'a LoadConfig,
    load: &'a Load,
    metrics: &'a Metrics,
}

/// How a request is rejected.
pub(super) enum Refused {
    /// Close the request's connection.
    Closed(Fault),
    /// Respond with this error.
    Answered(ErrorCode),
}

impl<'a> Guard<'a> {
    /// Returns `None` if neither request throttling nor a large-request threshold is configured.
    #[inline]
    pub(super) fn of(server: &'a ZkServer, load: &'a Load) -> Option<Self> {
        let config = &server.options().load;
        let guards = config.requests_max != 0 || config.large_request_threshold.is_some();
        guards.then_some(Self {
            config,
            load,
            metrics: server.metrics(),
        })
    }

    /// Checks a connection's next request. Returns `None` if it may be processed.
    pub(super) fn refuses(&self, lane: &mut Lane, frame: &[u8], now: Instant) -> Option<Refused> {
        let waited_ms = take_waited(&mut lane.waits, LENGTH_WORD + frame.len(), now);
        if waited_ms > 0 {
            let time = &self.metrics.request_throttle_queue_time_ms;
            time.record_us(waited_ms * 1000);
        }
        let max = self.config.large_request_max_bytes;
        if self
            .config
            .large_request_threshold
            .is_some_and(|threshold| frame.len() > threshold)
            && self.load.large_with(lane) + frame.len() > max
        {
            return Some(Refused::Closed(Fault::Large(frame.len(), max)));
        }
        let timeout_ms = u64::try_from(lane.timeout_ms).unwrap_or(0);
        if self.config.stale_by_latency && waited_ms > timeout_ms {
            if self.config.drops_stale {
                return Some(Refused::Closed(Fault::Stale(waited_ms)));
            }
            self.metrics.stale_requests.increment();
        }
        let wait_ms = self.config.throttled_op_wait_ms;
        (wait_ms != 0 && waited_ms > wait_ms && is_throttlable(frame))
            .then_some(Refused::Answered(ErrorCode::ThrottledOp))
    }
}

/// Returns true if the request may be rejected with `ThrottledOp`. Requests that maintain,
/// authenticate or close the session may not.
fn is_throttlable(frame: &[u8]) -> bool {
    let code = frame.get(4..8).and_then(|word| word.first_chunk::<4>());
    let op = code.and_then(|code| OpCode::from_code(i32::from_be_bytes(*code)));
    !matches!(
        op,
        Some(OpCode::Ping | OpCode::CloseSession | OpCode::Auth | OpCode::Sasl)
    )
}
