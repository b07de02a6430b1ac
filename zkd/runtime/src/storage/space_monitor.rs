//! Keeps a server from filling its disk with obsolete files.
//!
//! While a volume lacks its reserve, the oldest files are purged. Transaction logs become obsolete
//! only through snapshots, so a volume that is too small for the usual interval gets them sooner.

use zkd_proto::log;
use zkd_replication::storage::{Dir, Disk, RealDisk, purge_for_space};

/// Bytes of transactions between two checks of the free space.
const CHECK_INTERVAL_BYTES: u64 = 256 << 10;

/// What a server does about a volume that lacks its reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shortage {
    /// True if half of the reserve is used up, so that writes must wait for the purge.
    pub(super) is_urgent: bool,
    /// True if enough has been logged for a snapshot to free space later.
    pub(super) is_snapshot_due: bool,
}

/// Schedule of the checks of the free space.
pub(super) struct SpaceMonitor {
    /// `autopurge.snapRetainCount`.
    retain_count: usize,
    bytes_since_check: u64,
    bytes_since_snapshot: u64,
}

impl SpaceMonitor {
    pub(super) fn new(retain_count: usize) -> Self {
        Self {
            retain_count,
            // The first write may already find the disk full.
            bytes_since_check: CHECK_INTERVAL_BYTES,
            bytes_since_snapshot: 0,
        }
    }

    /// Counts `bytes` that are about to be logged. Returns true if a check is due first.
    pub(super) fn record_write(&mut self, bytes: u64) -> bool {
        self.bytes_since_snapshot += bytes;
        self.bytes_since_check += bytes;
        self.bytes_since_check >= CHECK_INTERVAL_BYTES
    }

    pub(super) fn on_snapshot_started(&mut self) {
        self.bytes_since_snapshot = 0;
    }

    /// Returns the shortage of a server whose snapshots take `snapshot_bytes`, if it has one.
    pub(super) fn check(&mut self, disk: &RealDisk, snapshot_bytes: u64) -> Option<Shortage> {
        self.bytes_since_check = 0;
        let volumes = [Dir::Log, Dir::Snap]
            .into_iter()
            .filter_map(|dir| disk.space(dir));
        let (free, reserve) = volumes
            .map(|space| (space.free, space.reserve(snapshot_bytes)))
            .filter(|(free, reserve)| free < reserve)
            .min()?;

        // The logs of the retained snapshots then take at most half of the reserve. Snapshots
        // still write no more than twice the bytes of the log, as at the default interval.
        let log_bytes_max = reserve / (2 * (self.retain_count as u64 + 1));
        Some(Shortage {
            is_urgent: free < reserve / 2,
            is_snapshot_due: self.bytes_since_snapshot > log_bytes_max.max(snapshot_bytes / 2),
        })
    }

    /// Returns the work that purges until the volumes have their reserve.
    pub(super) fn purge_work(&self, snapshot_bytes: u64) -> impl FnOnce(&RealDisk) + Send + use<> {
        let retain_count = self.retain_count;
        move |disk| match purge_for_space(disk, retain_count, snapshot_bytes) {
            Ok(removed) if removed.is_empty() => {}
            Ok(removed) => log::warn!(
                "the disk is nearly full; purged the oldest files, and kept at least {retain_count} \
                 snapshots: {}. Set autopurge.purgeInterval to purge regularly, or enlarge the \
                 volume to keep more history",
                removed.join(", ")
            ),
            Err(error) => log::warn!(
                peer = "disk",
                %error,
                "Error occurred while purging a disk that is nearly full; free space by hand"
            ),
        }
    }
}
