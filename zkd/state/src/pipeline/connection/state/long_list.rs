//! Sends a list of children that does not fit into memory, one part in each turn.
//!
//! The response is in two halves. The first goes ahead of the parts. The second, and everything
//! after it, stays in the connection's output until the last part has been taken.

use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

use super::{ConnectionState, PendingRequest};
use crate::pipeline::admission::budget::ALLOWANCE_BYTES;
use crate::pipeline::output::Output;
use crate::pipeline::read::{ListCursor, ReadContext};
use crate::pipeline::stats::BatchStats;
use crate::pipeline::{CloseReason, ReadInterest, reply};

/// Size in bytes at which a part is complete. It fits into the allowance, and needs no reservation.
const PART_BYTES: usize = ALLOWANCE_BYTES / 2;

/// A list that is being sent.
pub(super) struct LongList {
    pub(super) cursor: ListCursor,
    /// The bytes to send next.
    pub(super) part: Output,
}

impl ConnectionState {
    /// Starts the response to the first queued request. Returns false if that is no getChildren
    /// request, or if its response exceeds what a frame can hold.
    pub(super) fn begin_long_list(
        &mut self,
        read_ctx: &ReadContext<'_>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let list = match self.pending.front() {
            Some(PendingRequest::Read {
                op: OpCode::GetChildren | OpCode::GetChildren2,
                ids,
                body,
                ..
            }) => read_ctx.open_list(ids, body),
            _ => return false,
        };
        let frame_bytes_max = i32::MAX as usize - ALLOWANCE_BYTES;
        if list
            .as_ref()
            .is_some_and(|(_, bytes)| *bytes > frame_bytes_max)
        {
            return false;
        }

        let start = self.output.bytes.len();
        let mut read_ctx = read_ctx.unlimited_in(read_ctx.tree);
        read_ctx.omits_child_names = true;
        self.respond_to_next(&read_ctx, now, stats);
        if let Some((cursor, bytes)) = list {
            reply::lengthen_frame(&mut self.output.bytes[start..], bytes);
            let part = (self.output).split_to(start + reply::HEADER_LEN + size_of::<i32>());
            self.long_list = Some(Box::new(LongList { cursor, part }));
        }
        true
    }

    /// Encodes the next part once the last one has been taken. Returns `None` if no list is being
    /// sent, so that further requests may be processed.
    #[inline]
    pub(in crate::pipeline) fn continue_long_list(
        &mut self,
        read_ctx: &ReadContext<'_>,
    ) -> Option<ReadInterest> {
        let LongList { cursor, part } = &mut **self.long_list.as_mut()?;
        if !part.is_empty() {
            return Some(ReadInterest::Hold);
        }
        if (read_ctx.continue_list(cursor, &mut part.bytes, PART_BYTES)).is_err() {
            self.abort(CloseReason::ListChanged);
        }
        Some(ReadInterest::Large)
    }
}
