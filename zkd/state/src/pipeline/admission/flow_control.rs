//! One connection's share of the server's backpressure state.

use zkd_proto::time::Instant;

use super::budget::{Charge, WaitTicket};
use super::outstanding::{BATCH_REQUESTS, ConnectionUsage};
use super::throttle::ThrottleEntry;

/// Flow-control state of one connection: what it is charged for, and which limit it waits for.
#[derive(Default)]
pub(crate) struct FlowControl {
    /// Set while requests are throttled by `request_throttle_max_requests`.
    pub(crate) throttled: Option<ThrottleEntry>,
    /// The memory of the task's input buffer. Aborting the connection releases it at once.
    pub(crate) input_charge: Option<Charge>,
    /// Since when `input_charge` is that of a request which the client has stopped sending.
    pub(crate) input_idle_since: Option<Instant>,
    /// Set while the first pending request waits for the memory of its response.
    pub(crate) response_ticket: Option<WaitTicket>,
    /// Whether the task was asked to wait for a turn, so that its next call has one.
    pub(crate) has_requested_turn: bool,
    /// The usage last reported to the server's `OutstandingTracker`.
    pub(crate) reported: ConnectionUsage,
    /// Whether further requests have arrived and are blocked by `globalOutstandingLimit`.
    pub(crate) is_blocked: bool,
    /// Whether the first pending request is a read that was deferred because of its size.
    pub(crate) has_deferred_read: bool,
    /// Whether the waker was called and the output has not been taken since.
    pub(crate) is_woken: bool,
    /// Whether the connection was aborted. Nothing more is sent, not even encoded output.
    pub(crate) is_aborted: bool,
    has_pipelined: bool,
}

impl FlowControl {
    /// Returns true if the connection has ever had many requests in flight, as last reported.
    pub(crate) fn pipelines(&mut self) -> bool {
        self.has_pipelined |= self.reported.pending >= BATCH_REQUESTS;
        self.has_pipelined
    }
}
