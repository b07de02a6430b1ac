//! Encodes the payloads of proposals.
//!
//! Consecutive small payloads share one allocation. They are also freed in order, so a chunk does
//! not outlive its payloads for long.

use bytes::{Bytes, BytesMut};
use zkd_proto::jute::Writer;

/// Size in bytes of the allocation that small payloads share.
const CHUNK_BYTES: usize = 32 << 10;
/// A longer payload gets its own allocation.
const SHARED_BYTES_MAX: usize = 2 << 10;

/// Encoder that allocates once for many payloads.
#[derive(Default)]
pub(super) struct ChunkEncoder {
    scratch: Vec<u8>,
    /// The unused rest of the current chunk.
    chunk: BytesMut,
}

impl ChunkEncoder {
    pub(super) fn encode(&mut self, write: impl FnOnce(&mut Writer<'_>)) -> Bytes {
        self.scratch.clear();
        write(&mut Writer::new(&mut self.scratch));
        if self.scratch.len() > SHARED_BYTES_MAX {
            // The fields after a large value have doubled the capacity.
            return Bytes::from(std::mem::take(&mut self.scratch).into_boxed_slice());
        }
        if self.chunk.capacity() < self.scratch.len() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(&self.scratch);
        self.chunk.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_stay_intact_around_both_size_limits() {
        let mut encoder = ChunkEncoder::default();
        let mut kept = Vec::new();
        for size in SHARED_BYTES_MAX - 2..=SHARED_BYTES_MAX + 2 {
            for number in 0..=2 * CHUNK_BYTES / size {
                // A string has 4 bytes of length.
                let text = format!("{number:0width$}", width = size - 4);
                let payload = encoder.encode(|out| out.string(&text));
                assert_eq!(payload.is_unique(), size > SHARED_BYTES_MAX);
                kept.push((payload, text));
            }
        }
        assert!(
            kept.iter()
                .all(|(payload, text)| payload[4..] == *text.as_bytes())
        );
    }

    #[test]
    fn a_large_payload_keeps_no_unused_capacity() {
        let payload = ChunkEncoder::default().encode(|out| {
            out.buffer(Some(&[7; 20_000]));
            out.int(1);
        });
        assert_eq!(Vec::from(payload).capacity(), 20_008);
    }
}
