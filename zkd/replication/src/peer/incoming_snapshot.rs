//! Loads the raw snapshot and the signature that follow a SNAP packet, as they arrive.

use bytes::{Buf, BytesMut};
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader};
use zkd_state::tree::{DataTree, StreamLoader};

/// The jute string that a leader writes after a snapshot.
pub const SNAPSHOT_SIGNATURE: &str = "BenWasHere";

/// A snapshot that is being received from the leader.
pub(super) struct IncomingSnapshot {
    zxid: Zxid,
    loader: StreamLoader,
    /// Set once the snapshot is complete and only the signature is missing.
    tree: Option<Box<DataTree>>,
}

impl IncomingSnapshot {
    /// Starts to load the snapshot that follows the SNAP packet with `zxid`.
    pub(super) fn new(zxid: Zxid) -> Self {
        Self {
            zxid,
            loader: StreamLoader::default(),
            tree: None,
        }
    }

    /// Consumes the snapshot's complete records in `buffer`. Returns the SNAP packet's zxid and the
    /// tree once the signature has arrived, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails on an invalid snapshot or signature.
    pub(super) fn decode(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<(Zxid, Box<DataTree>)>, DecodeError> {
        if self.tree.is_none() {
            let progress = self.loader.feed(buffer)?;
            buffer.advance(progress.consumed);
            if !progress.done {
                return Ok(None);
            }
            let loader = std::mem::take(&mut self.loader);
            self.tree = Some(Box::new(loader.finish()?));
        }

        let length = 4 + SNAPSHOT_SIGNATURE.len();
        if buffer.len() < length {
            return Ok(None);
        }
        let mut reader = Reader::new(&buffer[..length]);
        if reader.string("snapshot signature")? != SNAPSHOT_SIGNATURE {
            return Err(DecodeError::Value {
                what: "snapshot signature",
                value: 0,
            });
        }
        buffer.advance(length);

        Ok(self.tree.take().map(|tree| (self.zxid, tree)))
    }
}
