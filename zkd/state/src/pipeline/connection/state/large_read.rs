//! Serves a read that was deferred because of its size.

use std::sync::Arc;
use std::task::Poll;

use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

use super::{ConnectionState, PendingRequest};
use crate::pipeline::admission::budget::{ALLOWANCE_BYTES, Account, Charge};
use crate::pipeline::read::ReadContext;
use crate::pipeline::stats::BatchStats;
use crate::pipeline::{CloseReason, Waker};

impl ConnectionState {
    /// Responds to the first queued request once its memory is reserved. Otherwise the connection
    /// joins the queue for memory, which calls `waker`.
    #[cold]
    pub(in crate::pipeline) fn respond_in_turn(
        &mut self,
        read_ctx: &ReadContext<'_>,
        waker: &Arc<dyn Waker>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        if self
            .respond_or_join_queue(read_ctx, waker, now, stats)
            .is_pending()
        {
            // This frees memory, but the response may need more once its values are not cached.
            read_ctx.cache.release();
            let _ = self.respond_or_join_queue(read_ctx, waker, now, stats);
        }
    }

    fn respond_or_join_queue(
        &mut self,
        read_ctx: &ReadContext<'_>,
        waker: &Arc<dyn Waker>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> Poll<()> {
        let budget = &read_ctx.cache.budget;
        // Another thread may change the ceiling during the measurement.
        let ceiling = budget.ceiling();
        let bytes = self.next_response_bytes(read_ctx, ceiling);
        if bytes > ceiling {
            if !self.begin_long_list(read_ctx, now, stats) {
                self.abort(CloseReason::ResponseTooLarge(ceiling));
            }
            return Poll::Ready(());
        }

        let mut reservation = None;
        if bytes > ALLOWANCE_BYTES {
            let ticket = &mut self.flow.response_ticket;
            reservation = budget.reserve(Account::Reserved, bytes, ticket, waker);
            if reservation.is_none() {
                return Poll::Pending;
            }
        }

        self.respond_to_next(&read_ctx.unlimited_in(read_ctx.tree), now, stats);
        self.output.update_charges(budget);
        let pass = reservation.and_then(|mut charge| charge.pass.take());
        if !self.output.is_empty() {
            read_ctx.spent.set(Some(bytes.min(ALLOWANCE_BYTES)));
            self.output.passes.extend(pass);
        }
        Poll::Ready(())
    }

    /// Responds to all ready requests, because the session's next write is about to be applied.
    ///
    /// Their memory was reserved when they were queued. If other clients have since made the znodes
    /// outgrow the whole budget, the connection is aborted.
    pub(in crate::pipeline) fn respond_before_write(
        &mut self,
        read_ctx: &ReadContext<'_>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) {
        let (budget, read_ctx) = (&read_ctx.cache.budget, read_ctx.unlimited_in(read_ctx.tree));
        // All reservations fit into the spare share, even beside a response that fills the budget.
        let max = (budget.ceiling()).saturating_add(budget.spare_share(Account::Responses));
        while self.has_ready_response() {
            let bytes = self.next_response_bytes(&read_ctx, max);
            let backlog = self.output.len() + bytes;
            if backlog > ALLOWANCE_BYTES && budget.used(Account::Responses) + bytes > max {
                return self.abort(CloseReason::Memory(backlog, budget.limit()));
            }
            self.respond_to_next(&read_ctx, now, stats);
            self.output.update_charges(budget);
        }
    }

    /// Returns the bytes of new memory that the first queued request needs. Counting stops above
    /// `limit`, so a greater result must not be reserved.
    fn next_response_bytes(&self, read_ctx: &ReadContext<'_>, limit: usize) -> usize {
        let measure = |code, body, max| read_ctx.measure(self.session.id, code, body, max).bytes;
        match self.pending.front() {
            // These take time, but a count or one step of setWatches has little output.
            Some(PendingRequest::Read {
                op: OpCode::GetAllChildrenNumber | OpCode::SetWatches | OpCode::SetWatches2,
                ..
            }) => 0,
            Some(PendingRequest::Read { op, body, .. }) => measure(op.code(), body, limit),
            // A larger response is replaced by an error.
            Some(PendingRequest::KeeperRead(read)) => {
                let max = read.response_bytes_max.min(limit);
                measure(read.code, &read.body, max).min(max)
            }
            _ => 0,
        }
    }

    /// Keeps a `charge` of the read that is queued next, while a commit may have to encode it.
    pub(in crate::pipeline) fn hold_for_queued_read(&mut self, charge: Charge) {
        let serial = self.pending.next_serial;
        self.pending.reservations.push_back((serial, charge));
    }

    /// Returns an upper bound on the size in bytes of each of the connection's writes in flight.
    pub(in crate::pipeline) fn largest_write_bytes(&self) -> usize {
        self.pending.largest_write_bytes
    }
}
