//! Input buffer of a client connection, which grows only into memory that is reserved.
//!
//! The buffer may hold whole frames that are reserved, and one allowance after them. A connection
//! that has started on a large frame can therefore always finish it.

use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use zkd_state::pipeline::admission::budget::{ALLOWANCE_BYTES, SMALL_BYTES, WaitTicket};
use zkd_state::pipeline::{ServerCnxn, ZkServer};

use crate::net::Stream;

/// Received bytes that have not been processed.
#[derive(Default)]
pub(super) struct InputBuffer {
    pub(super) bytes: BytesMut,
    /// Offset up to which the frames are complete, and have touched the session.
    pub(super) scanned: usize,
    /// Offset at which the reserved frames end.
    reserved_end: usize,
    /// Bytes that may be read beyond `reserved_end`.
    allowance: usize,
    /// Bytes that are charged to the budget, including frames that have been processed.
    charged: usize,
    /// The greatest length since the buffer was allocated. Any remainder keeps that much memory.
    peak: usize,
    pub(super) ticket: Option<WaitTicket>,
}

impl InputBuffer {
    /// Adopts the budget's current allowance. A waiter keeps its own: with a larger one it could
    /// finish its frame, and its ticket would then block the queue.
    pub(super) fn update_allowance(&mut self, server: &ZkServer) {
        if self.ticket.is_none() {
            self.allowance = server.budget().input_allowance();
        }
    }

    /// Returns the number of bytes that may be read.
    pub(super) fn capacity(&self) -> usize {
        (self.reserved_end + self.allowance).saturating_sub(self.bytes.len())
    }

    /// Returns true if the client has yet to send bytes for which memory is reserved.
    pub(super) fn is_reservation_unfilled(&self) -> bool {
        self.bytes.len() < self.reserved_end
    }

    /// Returns the number of allowances that the client has yet to send. Progress is counted in this
    /// unit, so that a trickle of bytes keeps no reservation.
    pub(super) fn missing_allowances(&self) -> usize {
        (self.reserved_end.saturating_sub(self.bytes.len())).div_ceil(ALLOWANCE_BYTES)
    }

    /// Reserves the first frame, which is incomplete, or joins the queue for memory.
    pub(super) fn reserve_first_frame(&mut self, cnxn: &ServerCnxn, server: &ZkServer) {
        let end = server.announced_frame_bytes(&self.bytes);
        if cnxn.reserve_input(end - self.reserved_end, &mut self.ticket) {
            self.grow_to(end, cnxn, server);
        }
    }

    /// Reserves all frames that have started to arrive, if the budget has memory to spare.
    pub(super) fn reserve_ahead(&mut self, cnxn: &ServerCnxn, server: &ZkServer) {
        let end = self.scanned + server.announced_frame_bytes(&self.bytes[self.scanned..]);
        if end > self.reserved_end && cnxn.reserve_input_ahead(end - self.reserved_end) {
            self.grow_to(end, cnxn, server);
        }
    }

    fn grow_to(&mut self, end: usize, cnxn: &ServerCnxn, server: &ZkServer) {
        // The memory may have to come from idle requests, or the frame may never fit.
        server.enforce_limits();
        if cnxn.is_aborted() {
            return;
        }
        self.charged += end - self.reserved_end;
        self.reserved_end = end;
        self.make_space(self.capacity());
    }

    /// Makes space for `count` more bytes. A buffer that is charged to the budget does not double.
    fn make_space(&mut self, count: usize) {
        let len = self.bytes.len();
        if self.charged > 0 && self.bytes.capacity() - len < count {
            let mut grown = BytesMut::with_capacity(len + count + len / 8);
            grown.extend_from_slice(&self.bytes);
            self.bytes = grown;
        }
    }

    /// Records that `count` bytes were removed from the front, and frees a mostly empty buffer.
    pub(super) fn on_processed(&mut self, count: usize, cnxn: &ServerCnxn, server: &ZkServer) {
        self.scanned = self.scanned.saturating_sub(count);
        self.reserved_end = self.reserved_end.saturating_sub(count);
        let is_mostly_empty = match self.charged {
            0 => self.peak > SMALL_BYTES && self.bytes.len() <= self.peak / 2,
            charged => self.reserved_end <= charged / 2,
        };
        if is_mostly_empty {
            self.bytes = BytesMut::from(&self.bytes[..]);
            self.peak = self.bytes.len();
            if std::mem::replace(&mut self.charged, self.reserved_end) > 0 {
                cnxn.set_buffered_bytes(server, self.charged);
            }
        }
    }

    /// Reads up to [`Self::capacity`] bytes, which must not be 0.
    pub(super) fn poll_read(
        &mut self,
        stream: &mut Stream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let (before, max) = (self.bytes.len(), self.capacity());
        if self.is_reservation_unfilled() {
            self.make_space(max);
            ready!(pin!(stream.read_buf(&mut (&mut self.bytes).limit(max))).poll(cx))?;
        } else {
            // The copy lets a small request reuse a small buffer, without any allocation.
            let mut stack = [MaybeUninit::uninit(); ALLOWANCE_BYTES];
            let mut received = ReadBuf::uninit(&mut stack[..max]);
            ready!(Pin::new(stream).poll_read(cx, &mut received))?;
            self.make_space(received.filled().len());
            self.bytes.extend_from_slice(received.filled());
        }
        self.peak = self.peak.max(self.bytes.len());
        Poll::Ready(Ok(self.bytes.len() - before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charged_buffer_grows_by_little_more_than_it_needs() {
        let mut input = InputBuffer {
            bytes: BytesMut::from(&vec![7; 80_000][..]),
            charged: 80_000,
            ..InputBuffer::default()
        };
        input.make_space(100);
        assert_eq!(input.bytes, vec![7; 80_000]);
        assert!((80_100..100_000).contains(&input.bytes.capacity()));
    }
}
