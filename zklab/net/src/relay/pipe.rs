//! Buffers for one direction of a relayed connection.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::net::tcp::WriteHalf;
use tokio::time::Instant;

use super::record::TraceRecord;
use super::rules::RuleHit;

/// Largest frame that is forwarded, in bytes.
const FRAME_MAX: usize = 256 << 20;
/// Number of buffered bytes above which the sender is no longer read.
const BACKPRESSURE_BYTES: usize = 1 << 20;
/// Free space for one read, in bytes.
const READ_BYTES: usize = 8 << 10;

/// Message that a fault delays. All later messages in its direction wait behind it.
#[derive(Debug)]
pub(super) struct HeldMessage {
    pub(super) frame: Bytes,
    pub(super) record: TraceRecord,
    pub(super) until: Instant,
    pub(super) effect: RuleHit,
}

/// One direction of a connection. Bytes pass from `input` through `frames` to `output`.
#[derive(Debug, Default)]
pub(super) struct ConnectionDirection {
    /// Received bytes that do not form a complete frame yet.
    input: BytesMut,
    /// Complete frames, each with the time of its arrival.
    frames: VecDeque<(Bytes, Instant)>,
    /// Total size of `frames`.
    frame_bytes: usize,
    pub(super) held: Option<HeldMessage>,
    /// Bytes to write to the receiver.
    pub(super) output: BytesMut,
    /// Whether the sender has closed the connection.
    pub(super) is_closed: bool,
    /// Whether the sender has sent an invalid frame length.
    pub(super) is_invalid: bool,
}

impl ConnectionDirection {
    /// Creates a pipe with bytes that were already received.
    pub(super) fn with_input(input: BytesMut) -> Self {
        let mut pipe = Self {
            input,
            ..Self::default()
        };
        pipe.split_frames();
        pipe
    }

    pub(super) fn can_read(&self) -> bool {
        !self.is_closed && self.frame_bytes + self.output.len() < BACKPRESSURE_BYTES
    }

    /// Returns the buffer for the next read.
    pub(super) fn read_buffer(&mut self) -> &mut BytesMut {
        self.input.reserve(READ_BYTES);
        &mut self.input
    }

    /// Returns the bytes of a read that [`Self::on_read`] has not processed yet.
    pub(super) fn last_read(&self, count: usize) -> &[u8] {
        &self.input[self.input.len() - count..]
    }

    /// Processes the result of a read into [`Self::read_buffer`].
    pub(super) fn on_read(&mut self, read: &io::Result<usize>) {
        self.is_closed = !matches!(read, Ok(1..));
        self.split_frames();
    }

    fn split_frames(&mut self) {
        let now = Instant::now();
        while let Some(prefix) = self.input.first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*prefix)).unwrap_or(usize::MAX);
            if length > FRAME_MAX {
                (self.is_closed, self.is_invalid) = (true, true);
                return;
            }
            if self.input.len() < 4 + length {
                return;
            }
            self.frame_bytes += 4 + length;
            (self.frames).push_back((self.input.split_to(4 + length).freeze(), now));
        }
    }

    /// Returns the next frame and its arrival time, unless an earlier message is held.
    pub(super) fn next_frame(&mut self) -> Option<(Bytes, Instant)> {
        if self.held.is_some() {
            return None;
        }
        let (frame, arrival) = self.frames.pop_front()?;
        self.frame_bytes -= frame.len();
        Some((frame, arrival))
    }

    /// Removes the held message if its delay is over or its fault is healed.
    pub(super) fn take_due_delayed_message(&mut self) -> Option<HeldMessage> {
        (self.held).take_if(|held| held.effect.is_healed() || held.until <= Instant::now())
    }

    /// Writes as much as the socket accepts, and passes that to `on_written`. Output for a broken
    /// connection is discarded; the next read reports the failure.
    pub(super) fn write(&mut self, receiver: &WriteHalf<'_>, on_written: impl Fn(&[u8])) {
        while !self.output.is_empty() {
            match receiver.try_write(&self.output) {
                Ok(count) => {
                    on_written(&self.output[..count]);
                    self.output.advance(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.output.clear(),
            }
        }
    }

    /// Returns true if the sender has closed and all its messages have been written.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed && self.frames.is_empty() && self.held.is_none() && self.output.is_empty()
    }
}
