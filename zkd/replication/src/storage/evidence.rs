//! Reads what the small files record about a history: the floor, the sync markers and
//! `acceptedEpoch`. This module only collects facts, and [`super::completeness`] judges them.
//!
//! Invariant: the evidence is read before the history. It then claims nothing that the history
//! lacks only because a running server has written since.

use std::collections::BTreeSet;
use std::path::PathBuf;

use zkd_proto::ids::Epoch;

use super::disk::{Dir, Disk, DiskFile};
use super::floor::{self, StoredFloor};
use super::sync_marker::{self, SyncMarker};
use super::{StorageError, epoch, log_format, snapshot};

/// What the files beside the snapshots and transaction logs record.
#[derive(Debug)]
pub(super) struct Evidence {
    pub floor: Option<StoredFloor>,
    pub floor_path: PathBuf,
    /// The valid sync markers, oldest first.
    pub markers: Vec<MarkerEvidence>,
    /// True if a snapshot or log is known to be a file that the server wrote, and not a copy.
    pub has_original_file: bool,
    /// The value of `acceptedEpoch`, if it can be read.
    pub accepted_epoch: Option<Epoch>,
    /// The value of `currentEpoch`, if it can be read.
    pub current_epoch: Option<Epoch>,
    /// True if the file `currentEpoch` does not exist.
    pub lacks_current_epoch: bool,
    /// The current [`Disk::boot_id`].
    pub boot_id: Option<u64>,
}

/// One sync marker, and what has become of its log.
#[derive(Debug)]
pub(super) struct MarkerEvidence {
    pub marker: SyncMarker,
    pub log_name: String,
    pub log_path: PathBuf,
    pub log: LogFile,
    /// The identity of the newest snapshot when the marker was created. `None` if the marker is a
    /// copy, or does not record this.
    pub snapshot_identity: Option<u64>,
}

/// What has become of a transaction log that has a sync marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogFile {
    Original,
    Copy,
    Missing,
}

impl Evidence {
    /// Reads the evidence. A file that cannot be read is no evidence.
    pub(super) fn read<D: Disk>(disk: &D) -> Result<Self, StorageError> {
        // A running server writes the floor before the epoch file.
        let accepted_epoch = epoch::load(disk, epoch::ACCEPTED).ok().flatten();
        let current_epoch = epoch::load(disk, epoch::CURRENT).ok().flatten();
        let floor = floor::read(disk);

        let logs = log_format::list(disk)?;
        let logs: BTreeSet<_> = logs.iter().map(|(_, name)| name).collect();
        let marked_logs = sync_marker::logs_with_marker(disk)?.into_iter();
        let markers: Vec<_> = marked_logs
            .filter_map(|name| {
                let is_listed = logs.contains(&name);
                read_marker(disk, name, is_listed)
            })
            .collect();

        let in_floor = floor
            .iter()
            .flat_map(|stored| stored.floor.snapshot_identities);
        let in_markers = markers.iter().filter_map(|found| found.snapshot_identity);
        let own_snapshots: BTreeSet<u64> = in_floor.chain(in_markers).collect();
        let is_own_snapshot = |name: &str| {
            identity_of(disk, Dir::Snap, name).is_some_and(|found| own_snapshots.contains(&found))
        };
        let has_original_file = markers.iter().any(|found| found.log == LogFile::Original)
            || (snapshot::list(disk)?.iter()).any(|file| is_own_snapshot(&file.name));

        Ok(Self {
            floor,
            floor_path: disk.path(Dir::Snap, floor::FILE),
            markers,
            has_original_file,
            accepted_epoch,
            current_epoch,
            lacks_current_epoch: disk.is_missing(Dir::Snap, epoch::CURRENT),
            boot_id: disk.boot_id(),
        })
    }

    /// Returns the marker of the log `name`, whether or not it describes that file.
    pub(super) fn marker_of(&self, name: &str) -> Option<&MarkerEvidence> {
        self.markers.iter().find(|found| found.log_name == name)
    }
}

fn read_marker<D: Disk>(disk: &D, log_name: String, is_listed: bool) -> Option<MarkerEvidence> {
    let marker = sync_marker::read(disk, &log_name).ok()??;
    let log = match identity_of(disk, Dir::Log, &log_name) {
        _ if !is_listed => LogFile::Missing,
        Some(identity) if identity == marker.log_identity => LogFile::Original,
        _ => LogFile::Copy,
    };

    Some(MarkerEvidence {
        marker,
        log,
        log_path: disk.path(Dir::Log, &log_name),
        snapshot_identity: sync_marker::snapshot_identity(disk, &log_name),
        log_name,
    })
}

fn identity_of(disk: &impl Disk, dir: Dir, name: &str) -> Option<u64> {
    disk.open(dir, name).ok()?.identity().ok()
}
