//! Records a connection's completed requests for `zkd top`, the metrics by namespace and the
//! slow-request log ([`crate::metrics::activity`]).

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

use super::ConnectionState;
use crate::metrics::Metrics;
use crate::metrics::activity::{
    Counts, Requester, Sample, SampleTicket, SlowRequest, operations, path_text,
};
use crate::tree::{TxnResult, TxnResultBody};

/// Size in bytes of a request's length prefix, xid and opcode.
const HEADER_LEN: usize = 12;

/// Request whose response is the last output of its connection.
#[derive(Clone, Copy)]
pub(crate) struct CompletedRequest<'a> {
    pub(crate) op: OpCode,
    body: &'a [u8],
    /// Offset in the output at which the response starts.
    response_start: usize,
    /// Whether the request is a read that was deferred because of its size.
    pub(super) is_deferred: bool,
}

impl ConnectionState {
    /// Notes where the response to a request is about to start in the output buffer.
    #[inline]
    pub(crate) fn begin_response<'a>(&self, op: OpCode, body: &'a [u8]) -> CompletedRequest<'a> {
        CompletedRequest {
            op,
            body,
            response_start: self.output.bytes.len(),
            is_deferred: false,
        }
    }

    /// Records a read that was served immediately.
    #[inline]
    pub(crate) fn record_immediate(
        &mut self,
        request: CompletedRequest<'_>,
        metrics: &Metrics,
        now: Instant,
    ) {
        let cost = self.request_counts(request, None).cost();
        let ticket = SampleTicket::new(cost, self.activity.next_random());
        if metrics.activity.sampler.may_accept(ticket, now) {
            self.offer_sample(ticket, request, None, metrics, now);
        }
    }

    /// Records a queued request that arrived at `received`. `zxid` is the one in its response.
    #[inline]
    pub(crate) fn record_timed(
        &mut self,
        request: CompletedRequest<'_>,
        zxid: Zxid,
        received: Instant,
        metrics: &Metrics,
        now: Instant,
    ) {
        let latency_ms = now.ms_since(received);
        self.activity.counts_mut(now).add_latency(latency_ms);

        let cost = self.request_counts(request, Some(latency_ms)).cost();
        let ticket = SampleTicket::new(cost, self.activity.next_random());
        if metrics.activity.sampler.may_accept(ticket, now) {
            self.offer_sample(ticket, request, Some(latency_ms), metrics, now);
        }

        if metrics.activity.is_slow(latency_ms) {
            let first = operations(request.op, request.body).next();
            metrics.activity.record_slow(SlowRequest {
                requester: self.requester(),
                op: request.op,
                path: first.map(|(_, path)| path_text(path)),
                zxid,
                received,
                completed: now,
                was_queued: !request.is_deferred,
            });
        }
    }

    fn requester(&self) -> Requester {
        Requester {
            address: self.activity.address,
            session: self.session.id,
        }
    }

    #[inline]
    fn request_counts(&self, request: CompletedRequest<'_>, latency_ms: Option<u64>) -> Counts {
        let mut counts = Counts {
            requests: 1,
            received_bytes: (HEADER_LEN + request.body.len()) as u64,
            sent_bytes: self.output.len_from(request.response_start) as u64,
            ..Counts::default()
        };
        if let Some(ms) = latency_ms {
            counts.writes = request.op.is_write().into();
            counts.add_latency(ms);
        }
        counts
    }

    #[cold]
    fn offer_sample(
        &mut self,
        ticket: SampleTicket,
        request: CompletedRequest<'_>,
        latency_ms: Option<u64>,
        metrics: &Metrics,
        now: Instant,
    ) {
        let CompletedRequest { op, body, .. } = request;

        // A multi counts for a random one of its paths. The first one is often just a `check` of a
        // leader's znode.
        let mut path = None;
        let mut has_other_paths = false;
        for ((_, next), seen) in operations(op, body).zip(1..) {
            has_other_paths |= path.is_some_and(|path| path != next);
            if seen == 1 || (self.activity.next_random() * seen) >> 32 == 0 {
                path = Some(next);
            }
        }

        let sample = Sample {
            requester: Some(self.requester()),
            op: Some(op),
            path: path.map(Sample::shorten),
            has_other_paths,
            counts: self.request_counts(request, latency_ms),
        };
        if let Some(weight) = metrics.activity.sampler.offer(ticket, sample, now)
            && !op.is_write()
        {
            let response = &self.output.bytes[request.response_start..];
            let shared = self.output.shared_parts_from(request.response_start);
            (metrics.namespaces).record_read(op, body, response, shared, weight);
        }
    }
}

/// Counts a write in the namespace of its rejected operation, if it failed with `QuotaExceeded`.
pub(super) fn record_quota_error(
    request: CompletedRequest<'_>,
    applied: &TxnResult,
    metrics: &Metrics,
) {
    if applied.err != ErrorCode::QuotaExceeded {
        return;
    }
    let index = match &applied.body {
        TxnResultBody::Multi(results) => results.iter().position(|it| it.1 == applied.err),
        _ => None,
    };
    if let Some((_, path)) = operations(request.op, request.body).nth(index.unwrap_or(0)) {
        metrics.namespaces.record_quota_error(path);
    }
}
