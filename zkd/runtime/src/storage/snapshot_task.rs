//! Writes one snapshot while clients are served.
//!
//! A failed snapshot loses no data while the transaction logs exist. It only makes startup slower
//! and keeps old logs from being purged.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use zkd_proto::log;
use zkd_replication::database::{COMMIT_WAIT_MAX_MS, SNAPSHOT_RETRY_MS, SnapshotPlan};
use zkd_replication::storage::worker::{FuzzySnapshot, SnapshotStep, WrittenSnapshot};
use zkd_replication::storage::{
    Compression, Dir, Disk, RealDisk, StorageError, UNSYNCED_MAX_WHILE_SERVING, snapshot_bytes,
};
use zkd_state::pipeline::ZkServer;
use zkd_state::tree::{DataTree, SnapshotCursor};

use super::space::volume::usable_space;
use super::{SNAPSHOT_CHUNK_NODES, SnapshotPause, SnapshotReply, micros};
use crate::error::SnapshotError;

/// A snapshot of more than this many znodes is delayed by this long. The next write starts a new
/// transaction log file, with 4 consecutive fsyncs, and should not compete for disk and CPU. A
/// smaller snapshot finishes too soon to matter.
const LARGE_SNAPSHOT_NODES_AND_DELAY: (usize, Duration) = (10_000, Duration::from_millis(20));

/// Everything that is needed to write one snapshot on any thread.
pub(super) struct SnapshotTask {
    pub(super) server: Arc<ZkServer>,
    pub(super) plan: SnapshotPlan<RealDisk>,
    /// Held while the snapshot is written, so that a requested one waits as in Apache ZooKeeper
    /// (`FileSnap.serialize` is synchronized).
    pub(super) lock: Arc<Mutex<()>>,
    pub(super) failed_at: Arc<Mutex<Option<Instant>>>,
}

impl SnapshotTask {
    /// Writes the snapshot on a new thread, and sends the result to `reply`. A requested snapshot
    /// may be downloaded without the transaction log, so it is not fuzzy.
    pub(super) fn spawn(mut self, reply: Option<SnapshotReply>) -> Option<JoinHandle<()>> {
        if reply.is_some() {
            self.plan.use_zxid_of_clients();
        }

        let thread = std::thread::Builder::new().name("snapshot".to_owned());
        let spawned = thread.spawn(move || {
            self.wait_for_start();
            let cursor = if reply.is_some() {
                // A small configured budget is no reason to fail while much memory is free.
                SnapshotCursor::exact(self.server.budget().ceiling())
            } else {
                SnapshotCursor::new()
            };
            let result = self.run_with(cursor);

            let pause = SnapshotPause {
                _snapshot_lock: self.lock,
            };
            if let Some(reply) = reply {
                let _ = reply.send(match result {
                    Ok(Some(written)) => Ok((written, pause)),
                    Ok(None) => Err(SnapshotError::TreeUnconfirmed),
                    Err(error) => Err(error.into()),
                });
            }
        });
        if let Err(error) = &spawned {
            log::warn!(%error, "failed to start the snapshot thread; skipping this snapshot");
        }
        spawned.ok()
    }

    pub(super) fn wait_for_start(&self) {
        let tree = self.server.tree();
        if tree.read().node_count() > LARGE_SNAPSHOT_NODES_AND_DELAY.0 {
            std::thread::sleep(LARGE_SNAPSHOT_NODES_AND_DELAY.1);
        }
        let deadline = Instant::now() + Duration::from_millis(COMMIT_WAIT_MAX_MS);
        while !self.plan.is_base_applied(&self.server) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Writes the snapshot and logs the result. Returns `None` if the tree was replaced meanwhile,
    /// or may contain transactions that are not committed.
    pub(super) fn run(&self) -> Result<Option<WrittenSnapshot>, StorageError> {
        self.run_with(SnapshotCursor::new())
    }

    fn run_with(&self, cursor: SnapshotCursor) -> Result<Option<WrittenSnapshot>, StorageError> {
        let _guard = self.lock.lock();
        let begin = Instant::now();
        let metrics = self.server.metrics();
        let result = self.write(cursor);

        match &result {
            Ok(None) => log::info!("abandoned the snapshot"),
            Ok(Some(written)) => {
                let took_ms = micros(begin.elapsed()) / 1000;
                metrics.snapshottime.record_us(took_ms * 1000);
                log::info!(zxid = %written.start_zxid, took_ms, "Snapshot taken");
                *self.failed_at.lock() = None;
            }
            Err(error) => {
                metrics.snapshot_error_count.increment();
                log::error!(
                    %error,
                    "failed to take a snapshot; still serving, and a restart needs the older \
                     files. Retrying after {} s",
                    SNAPSHOT_RETRY_MS / 1000
                );
                *self.failed_at.lock() = Some(Instant::now());
            }
        }
        result
    }

    fn write(&self, cursor: SnapshotCursor) -> Result<Option<WrittenSnapshot>, StorageError> {
        self.check_free_space()?;
        let mut snapshot = self.plan.begin(&self.server)?;
        snapshot.cursor = cursor;
        let is_wanted = || self.plan.is_wanted(&self.server);
        let written = complete_snapshot(&mut snapshot, self.server.tree(), is_wanted)?;
        if snapshot.cursor.has_overflowed() {
            return Err(StorageError::Layout {
                path: self.plan.disk.path(Dir::Snap, ""),
                what: "clients changed more data than fits into free memory during one write to \
                       this disk; retry, or run `zkd backup`"
                    .to_owned(),
            });
        }
        Ok(written)
    }

    /// Fails if the snapshot would fill the volume, which could make a write to the log fail.
    pub(super) fn check_free_space(&self) -> Result<(), StorageError> {
        let path = self.plan.disk.path(Dir::Snap, "");
        let needed = snapshot_bytes(&self.server.tree().read());
        let space = usable_space(&self.plan.disk, Dir::Snap);
        let is_full = space.is_some_and(|space| space.free < needed);
        if is_full && self.plan.options.compression == Compression::None {
            let source = io::Error::from(nix::errno::Errno::ENOSPC);
            return Err(StorageError::Io {
                action: "fit a snapshot into",
                path,
                source,
            });
        }
        Ok(())
    }
}

/// Writes all of `tree` to `snapshot`. Returns `None` if the tree is replaced after the first
/// chunk, or if `is_wanted` returns false.
fn complete_snapshot(
    snapshot: &mut FuzzySnapshot<RealDisk>,
    tree: &RwLock<DataTree>,
    is_wanted: impl Fn() -> bool,
) -> Result<Option<WrittenSnapshot>, StorageError> {
    loop {
        match snapshot.step(tree, SNAPSHOT_CHUNK_NODES, &is_wanted)? {
            SnapshotStep::InProgress => {}
            SnapshotStep::Written(written) => return Ok(Some(written)),
            SnapshotStep::Abandoned => return Ok(None),
        }
        let begin = Instant::now();
        if snapshot.fsync_if_unsynced_reaches(UNSYNCED_MAX_WHILE_SERVING)? {
            // The transaction log gets the disk for as long as this fsync may have blocked it.
            std::thread::sleep(begin.elapsed());
        }
    }
}
