//! Framing on the client port: a 4-byte length followed by that many bytes.

use bytes::{Buf, Bytes, BytesMut};

use crate::ids::Xid;
use crate::jute::{DecodeError, Record, Writer};
use crate::record::opcode::OpCode;
use crate::record::proto::RequestHeader;

/// Maximum response size in bytes. A longer frame is not from ZooKeeper, or is too large to buffer.
pub const FRAME_MAX: usize = 64 << 20;

/// Returns a length-prefixed frame with the bytes that `body` writes.
///
/// # Panics
/// Panics if the body is 2 GiB or longer.
pub fn frame(body: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    body(&mut Writer::new(&mut bytes));
    let length = i32::try_from(bytes.len() - 4).expect("a request must be smaller than 2 GiB");
    bytes[..4].copy_from_slice(&length.to_be_bytes());
    bytes
}

/// Returns a frame with a request header followed by the bytes that `body` writes.
pub fn request(xid: Xid, op: OpCode, body: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let kind = op.code();
    frame(|out| {
        RequestHeader { xid, kind }.encode(out);
        body(out);
    })
}

/// Decoder that splits the bytes received from a server into frames.
#[derive(Debug)]
pub struct FrameDecoder {
    bytes: BytesMut,
    frame_max: usize,
}

impl Default for FrameDecoder {
    fn default() -> Self {
        Self {
            bytes: BytesMut::new(),
            frame_max: FRAME_MAX,
        }
    }
}

impl FrameDecoder {
    /// Accepts frames that hold `count` responses of the maximum size, as that of a multiRead can.
    pub fn allow_responses_per_frame(&mut self, count: usize) {
        self.frame_max = count * FRAME_MAX;
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes and returns the next complete frame, without its length prefix.
    ///
    /// # Errors
    /// Fails if the length is negative or exceeds the limit, which is [`FRAME_MAX`] by default.
    pub fn take_frame(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let Some(length) = self.bytes.first_chunk::<4>() else {
            return Ok(None);
        };
        let length = i32::from_be_bytes(*length);
        let what = "frame";
        let wanted = usize::try_from(length)
            .ok()
            .filter(|length| *length <= self.frame_max)
            .ok_or(DecodeError::Length { what, length })?;
        if self.bytes.len() < 4 + wanted {
            return Ok(None);
        }
        self.bytes.advance(4);
        Ok(Some(self.bytes.split_to(wanted).freeze()))
    }

    /// Discards a partial frame left over from a closed connection.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_grows_with_the_responses_per_frame() {
        for (count, excess) in [(1, 0), (1, 1), (16, 0), (16, 1)] {
            let mut decoder = FrameDecoder::default();
            decoder.allow_responses_per_frame(count);
            decoder.push(
                &u32::try_from(count * FRAME_MAX + excess)
                    .unwrap()
                    .to_be_bytes(),
            );
            assert_eq!(decoder.take_frame().is_ok(), excess == 0);
        }
    }

    #[test]
    fn reassembles_frames_from_any_chunk_size() {
        let bytes = [
            frame(|out| out.int(7)),
            frame(|_| ()),
            frame(|out| out.long(8)),
        ]
        .concat();
        for piece in 1..bytes.len() {
            let (mut frames, mut found) = (FrameDecoder::default(), Vec::new());
            for part in bytes.chunks(piece) {
                frames.push(part);
                while let Some(frame) = frames.take_frame().unwrap() {
                    found.push(frame.len());
                }
            }
            assert_eq!(found, [4, 0, 8], "in pieces of {piece}");
        }
    }

    #[test]
    fn rejects_invalid_frame_lengths() {
        for length in [-1, i32::MAX] {
            let mut frames = FrameDecoder::default();
            frames.push(&length.to_be_bytes());
            assert!(frames.take_frame().is_err(), "{length}");
        }
    }
}
