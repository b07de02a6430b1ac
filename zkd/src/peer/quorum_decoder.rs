//! Decodes the byte stream of a quorum connection.
//!
//! Quorum packets have no length prefix, and a SNAP packet is followed by a raw snapshot and a
//! signature. The decoder accepts input split at any byte and loads a snapshot as it arrives, so it
//! buffers at most one incomplete packet or znode. Apache counterpart: the reading of `leaderIs` in
//! `Learner.syncWithLeader`.

use bytes::{Buf, BytesMut};

use crate::ids::Zxid;
use crate::jute::{DecodeError, Reader, Record};
use crate::record::quorum::{QuorumPacket, packet};
use crate::tree::{DataTree, SnapshotLoader};
use crate::zab::wire;

/// The jute string that a leader writes after a snapshot.
pub const SNAPSHOT_SIGNATURE: &str = "BenWasHere";

/// An item decoded from a quorum connection.
#[derive(Debug)]
pub enum LinkItem {
    /// Any packet other than SNAP.
    Packet(QuorumPacket),
    /// A SNAP packet's zxid and the tree that followed it.
    Snapshot(Zxid, Box<DataTree>),
}

/// Incremental decoder for one quorum connection.
pub struct LinkDecoder {
    buffer: BytesMut,
    /// Largest payload of a packet, in bytes.
    payload_max: usize,
    snapshot: Option<IncomingSnapshot>,
}

struct IncomingSnapshot {
    zxid: Zxid,
    loader: SnapshotLoader,
    /// Set once the snapshot is complete and only the signature is missing.
    tree: Option<Box<DataTree>>,
}

impl LinkDecoder {
    /// Creates a decoder that accepts packet payloads of up to `payload_max` bytes.
    #[must_use]
    pub fn new(payload_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            payload_max,
            snapshot: None,
        }
    }

    /// Returns the buffer to read into. After each read, call [`Self::next_item`] until it returns
    /// `None`.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the next complete item, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails on an invalid packet or snapshot. The connection must then be closed.
    pub fn next_item(&mut self) -> Result<Option<LinkItem>, DecodeError> {
        if self.snapshot.is_some() {
            return self.decode_snapshot();
        }
        let Some(length) = wire::packet_len_within(&self.buffer, self.payload_max)? else {
            return Ok(None);
        };
        let frame = self.buffer.split_to(length).freeze();
        let packet = QuorumPacket::decode(&mut Reader::shared(&frame))?;
        if packet.kind == packet::SNAP {
            self.snapshot = Some(IncomingSnapshot {
                zxid: packet.zxid,
                loader: SnapshotLoader::new(),
                tree: None,
            });
            return self.decode_snapshot();
        }
        Ok(Some(LinkItem::Packet(packet)))
    }

    /// Returns true if a snapshot is being received.
    #[must_use]
    pub fn in_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    fn decode_snapshot(&mut self) -> Result<Option<LinkItem>, DecodeError> {
        let Some(loading) = &mut self.snapshot else {
            return Ok(None);
        };
        if loading.tree.is_none() {
            let progress = loading.loader.feed(&self.buffer)?;
            self.buffer.advance(progress.consumed);
            if !progress.done {
                return Ok(None);
            }
            let loader = std::mem::take(&mut loading.loader);
            loading.tree = Some(Box::new(loader.finish()?));
        }
        let length = 4 + SNAPSHOT_SIGNATURE.len();
        if self.buffer.len() < length {
            return Ok(None);
        }
        let mut reader = Reader::new(&self.buffer[..length]);
        if reader.string("snapshot signature")? != SNAPSHOT_SIGNATURE {
            return Err(DecodeError::Value {
                what: "snapshot signature",
                value: 0,
            });
        }
        self.buffer.advance(length);
        let IncomingSnapshot { zxid, tree, .. } =
            self.snapshot.take().expect("a snapshot is being read");
        let tree = tree.expect("the body was complete before the signature was read");
        Ok(Some(LinkItem::Snapshot(zxid, tree)))
    }
}
