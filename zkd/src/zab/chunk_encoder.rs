//! Encodes the payloads of proposals and forwarded requests.
//!
//! Consecutive small payloads share one allocation. They are also freed in order, so a chunk does
//! not outlive its payloads for long.

use bytes::{Bytes, BytesMut};

use crate::jute::Writer;

/// Size in bytes of the allocation that small payloads share.
const CHUNK_BYTES: usize = 32 << 10;
/// A longer payload gets its own allocation.
const SHARED_BYTES_MAX: usize = 2 << 10;

/// Encoder that allocates once for many payloads.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChunkEncoder {
    scratch: Vec<u8>,
    /// The unused rest of the current chunk.
    chunk: BytesMut,
}

impl ChunkEncoder {
    pub(crate) fn encode(&mut self, write: impl FnOnce(&mut Writer<'_>)) -> Bytes {
        self.scratch.clear();
        write(&mut Writer::new(&mut self.scratch));
        if self.scratch.len() > SHARED_BYTES_MAX {
            return Bytes::from(std::mem::take(&mut self.scratch));
        }
        if self.chunk.capacity() < self.scratch.len() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(&self.scratch);
        self.chunk.split().freeze()
    }
}
