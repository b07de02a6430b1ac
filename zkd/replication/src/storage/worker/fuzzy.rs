//! Writes a snapshot in steps while transactions continue to be applied to the tree.
//!
//! Invariant: a snapshot that cannot be finished is removed at once, because the disk may be full.
//!
//! A finished snapshot is fsynced even with `forceSync=no`, because a purge then removes the files
//! that it replaces. In Apache ZooKeeper that setting does not apply to snapshots either.

use parking_lot::RwLock;
use zkd_proto::ids::Zxid;
use zkd_state::tree::{DataTree, SnapshotCursor};

use crate::storage::snapshot::BACKGROUND_TMP_SUFFIX;
use crate::storage::{Compression, Disk, SnapshotWriter, StorageError, StorageOptions};

/// Snapshot file that is being written from a changing tree.
pub struct FuzzySnapshot<D: Disk> {
    /// `None` once the snapshot is written or abandoned.
    writer: Option<SnapshotWriter<D>>,
    /// The position in the tree up to which the snapshot is written.
    pub cursor: SnapshotCursor,
    start_zxid: Zxid,
    /// Another zxid of the tree at `start_zxid`: the start of an epoch that has no transaction yet.
    pub start_alias: Zxid,
    chunk: Vec<u8>,
    has_digest: bool,
}

/// Outcome of [`FuzzySnapshot::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum SnapshotStep {
    /// More znodes remain.
    InProgress,
    /// The snapshot is complete and durable.
    Written(WrittenSnapshot),
    /// The tree was replaced or is no longer wanted; the partial file is removed.
    Abandoned,
}

/// Description of a complete snapshot file.
#[derive(Debug, PartialEq, Eq)]
pub struct WrittenSnapshot {
    /// The name of the file.
    pub name: String,
    /// The zxid in the name, from which the transaction log is replayed.
    pub start_zxid: Zxid,
    /// The tree's last zxid at the end. The file has some effects of the transactions in between.
    pub end_zxid: Zxid,
}

impl<D: Disk> FuzzySnapshot<D> {
    /// Creates the temporary file of the snapshot at `zxid`, which the tree must have reached.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn begin(disk: D, zxid: Zxid, compression: Compression) -> Result<Self, StorageError> {
        let writer = SnapshotWriter::begin(disk, zxid, compression)?;
        Ok(Self::new(writer, zxid, true))
    }

    /// Works like [`Self::begin`], in the format that `options` select. Apache ZooKeeper with
    /// `digest.enabled=false` rejects a snapshot that has a digest.
    pub(super) fn with_options(
        disk: D,
        zxid: Zxid,
        options: &StorageOptions,
    ) -> Result<Self, StorageError> {
        let writer = SnapshotWriter::begin(disk, zxid, options.compression)?;
        Ok(Self::new(writer, zxid, options.digest_enabled))
    }

    /// Works like [`Self::with_options`], for a thread that runs beside the storage thread.
    pub(crate) fn in_background(
        disk: D,
        zxid: Zxid,
        options: &StorageOptions,
    ) -> Result<Self, StorageError> {
        let writer = SnapshotWriter::with_tmp_suffix(
            disk,
            zxid,
            options.compression,
            BACKGROUND_TMP_SUFFIX,
        )?;
        Ok(Self::new(writer, zxid, options.digest_enabled))
    }

    fn new(writer: SnapshotWriter<D>, start_zxid: Zxid, has_digest: bool) -> Self {
        Self {
            writer: Some(writer),
            cursor: SnapshotCursor::new(),
            start_zxid,
            start_alias: start_zxid,
            chunk: Vec::new(),
            has_digest,
        }
    }

    /// Writes up to `max_nodes` znodes. The tree is locked only while they are encoded. `is_wanted`
    /// is called under that lock; it must return false once the tree may contain transactions that
    /// are not committed.
    ///
    /// # Errors
    /// If the file cannot be written. The snapshot is abandoned then.
    pub fn step(
        &mut self,
        tree: &RwLock<DataTree>,
        max_nodes: usize,
        is_wanted: impl FnOnce() -> bool,
    ) -> Result<SnapshotStep, StorageError> {
        let tree = tree.read();
        if !is_wanted() || !self.cursor.belongs_to(&tree) || self.cursor.has_overflowed() {
            drop(tree);
            self.writer.take().map_or(Ok(()), SnapshotWriter::abandon)?;
            return Ok(SnapshotStep::Abandoned);
        }

        self.chunk.clear();
        let is_last = self
            .cursor
            .next_byte_limited_chunk(&tree, &mut self.chunk, max_nodes);
        let end = is_last.then(|| self.cursor.end_state(&tree));
        drop(tree);

        let Some(writer) = &mut self.writer else {
            return Ok(SnapshotStep::Abandoned);
        };
        let written = writer.write_chunk(&self.chunk);
        self.abandon_on_error(written)?;

        let Some((last, digest)) = end else {
            return Ok(SnapshotStep::InProgress);
        };
        let last = if last == self.start_alias {
            self.start_zxid
        } else {
            last
        };
        let writer = self.writer.take().expect("the chunk was just written");
        let digest = self.has_digest.then_some((last, digest));
        Ok(SnapshotStep::Written(WrittenSnapshot {
            name: writer.finish_with_trailers(digest, Some(last), true)?,
            start_zxid: self.start_zxid,
            end_zxid: last,
        }))
    }

    /// Fsyncs the file if at least `bytes` were written since its last fsync. Returns whether it
    /// did.
    ///
    /// # Errors
    /// If the fsync fails. The snapshot is abandoned then.
    pub fn fsync_if_unsynced_reaches(&mut self, bytes: u64) -> Result<bool, StorageError> {
        let writer = self.writer.as_mut();
        let synced = writer.map_or(Ok(false), |writer| writer.fsync_if_unsynced_reaches(bytes));
        self.abandon_on_error(synced)
    }

    /// Calls [`SnapshotWriter::write_back`], and abandons the snapshot if that fails.
    pub(super) fn write_back(&mut self, unsynced_max: u64) -> Result<(), StorageError> {
        let writer = self.writer.as_mut();
        let written = writer.map_or(Ok(()), |writer| writer.write_back(unsynced_max));
        self.abandon_on_error(written)
    }

    fn abandon_on_error<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if result.is_err()
            && let Some(writer) = self.writer.take()
        {
            // The first error is the one to report.
            let _ = writer.abandon();
        }
        result
    }
}
