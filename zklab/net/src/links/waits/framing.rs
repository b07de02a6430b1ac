//! Finds the messages in one direction of a client's connection, and keeps the start of each.

/// Size of a message's length field.
const LENGTH_BYTES: usize = 4;
/// Number of bytes that are kept after the length field. A handshake's password ends there.
const HEAD_BYTES: usize = 44;

/// The start of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct MessageHead([u8; LENGTH_BYTES + HEAD_BYTES]);

impl Default for MessageHead {
    fn default() -> Self {
        Self([0; LENGTH_BYTES + HEAD_BYTES])
    }
}

impl MessageHead {
    /// Returns true if the message's body has these bytes at this offset.
    pub(super) fn has_at(&self, offset: usize, bytes: &[u8]) -> bool {
        self.0[LENGTH_BYTES + offset..].starts_with(bytes)
    }

    fn length(&self) -> usize {
        u32::from_be_bytes(*self.0.first_chunk().expect("the head has a length")) as usize
    }

    /// Returns the integer at this offset of the message's body.
    pub(super) fn int_at(&self, offset: usize) -> i32 {
        let bytes = self.0[LENGTH_BYTES + offset..].first_chunk();
        i32::from_be_bytes(*bytes.expect("the offset is in the head"))
    }

    /// Returns the long integer at this offset of the message's body.
    pub(super) fn long_at(&self, offset: usize) -> i64 {
        let bytes = self.0[LENGTH_BYTES + offset..].first_chunk();
        i64::from_be_bytes(*bytes.expect("the offset is in the head"))
    }
}

/// A point in a stream of messages.
#[derive(Clone, Copy, Debug)]
pub(super) enum Boundary {
    /// The head of a message is complete.
    Head(MessageHead),
    /// The whole message is complete.
    End(MessageHead),
}

/// Position in a stream of messages that each start with their length.
#[derive(Debug, Default)]
pub(super) struct Framing {
    head: MessageHead,
    /// Number of the current message's bytes so far, with its length field.
    position: usize,
}

impl Framing {
    /// Consumes `bytes` up to the next boundary, and returns that if they reach it.
    pub(super) fn next(&mut self, bytes: &mut &[u8]) -> Option<Boundary> {
        self.fill_head(bytes, LENGTH_BYTES)?;

        let end = LENGTH_BYTES + self.head.length();
        let head_end = end.min(LENGTH_BYTES + HEAD_BYTES);
        if self.position < head_end {
            self.fill_head(bytes, head_end)?;
            return Some(Boundary::Head(self.head));
        }

        let count = bytes.len().min(end - self.position);
        *bytes = &bytes[count..];
        self.position += count;
        (self.position == end).then(|| Boundary::End(std::mem::take(self).head))
    }

    /// Copies bytes into the head. Returns `None` if it does not reach `end` yet.
    fn fill_head(&mut self, bytes: &mut &[u8], end: usize) -> Option<()> {
        if self.position < end {
            let (taken, rest) = bytes.split_at(bytes.len().min(end - self.position));
            self.head.0[self.position..][..taken.len()].copy_from_slice(taken);
            self.position += taken.len();
            *bytes = rest;
        }
        (self.position >= end).then_some(())
    }
}
