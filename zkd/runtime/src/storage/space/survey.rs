//! Measures a server's files for [`plan_space`], and finds those that a purge for space removes.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use zkd_proto::log;
use zkd_replication::storage::offline::list_snapshots;
use zkd_replication::storage::{
    Dir, Disk, RealDisk, SpacePurge, StorageError, purge_for_space, unneeded_files,
};

use super::plan::{Demand, SpacePlan, VolumeUse, plan_space};
use crate::storage::auto_discarded;

/// The plan for both volumes of a server, with the files that it removes.
#[derive(Debug, Default)]
pub(in crate::storage) struct SpaceRemedy {
    pub(super) plan: SpacePlan,
    files: HashSet<String>,
    discarded_dirs: Vec<PathBuf>,
    corrupt: CorruptSnapshots,
}

/// Snapshots that a purge has found corrupt. A plan assumes that all others are intact, because
/// writes would have to wait for their verification.
#[derive(Clone, Debug, Default)]
pub(in crate::storage) struct CorruptSnapshots(Arc<Mutex<HashSet<FileVersion>>>);

/// Name and time of modification of a file. A new snapshot can replace one with the same name.
type FileVersion = (String, Option<SystemTime>);

impl CorruptSnapshots {
    fn contains(&self, disk: &RealDisk, name: &str) -> bool {
        let version = snapshot_version(disk, name);
        self.0.lock().contains(&version)
    }

    /// Records a snapshot. Returns false if it was known to be corrupt.
    fn insert(&self, disk: &RealDisk, name: &str) -> bool {
        let version = snapshot_version(disk, name);
        self.0.lock().insert(version)
    }
}

fn snapshot_version(disk: &RealDisk, name: &str) -> FileVersion {
    let metadata = disk.path(Dir::Snap, name).metadata();
    let modified = metadata.and_then(|metadata| metadata.modified());
    (name.to_owned(), modified.ok())
}

/// Volume that holds the files of one directory, or of both.
#[derive(Clone, Copy)]
pub(super) struct Volume {
    pub(super) dirs: &'static [Dir],
    pub(super) free: u64,
    pub(super) demand: Demand,
}

/// File or directory that a purge may remove.
#[derive(PartialEq)]
enum Candidate {
    File(Dir, String),
    Discarded(PathBuf),
}

impl SpaceRemedy {
    /// Returns an empty remedy, whose plans do not rely on the `corrupt` snapshots.
    pub(super) fn new(corrupt: &CorruptSnapshots) -> Self {
        Self {
            corrupt: corrupt.clone(),
            ..Self::default()
        }
    }

    /// Adds the plan of one volume.
    pub(super) fn add(
        &mut self,
        disk: &RealDisk,
        volume: &Volume,
        retain_count: usize,
    ) -> Result<(), StorageError> {
        let mut candidates = self.unneeded_files(disk, retain_count)?;
        let mut retained = self.unneeded_files(disk, 1)?;
        retained.retain(|file| !candidates.contains(file));

        let discarded =
            (volume.dirs.iter()).flat_map(|dir| auto_discarded::list(&disk.path(*dir, "")));
        let mut discarded = Vec::from_iter(discarded);
        discarded.sort();
        discarded.dedup();
        let expired_count =
            discarded.partition_point(|(changed_at, _)| auto_discarded::is_expired(*changed_at));
        let mut discarded = (discarded.into_iter()).map(|(_, dir)| Candidate::Discarded(dir));

        // A recently discarded directory may have the only copy of its writes, so it goes last.
        candidates.extend(discarded.by_ref().take(expired_count));
        let obsolete_count = candidates.len();
        candidates.extend(retained);
        candidates.extend(discarded);

        let sizes = Vec::from_iter(
            candidates
                .iter()
                .map(|candidate| candidate.bytes_on(disk, volume)),
        );
        let usage = VolumeUse {
            obsolete: sizes[..obsolete_count].iter().sum(),
            retained: sizes[obsolete_count..].iter().sum(),
            ..needed_files(disk, volume, &candidates)
        };
        let plan = plan_space(usage, volume.demand, retain_count);
        self.plan.shortage = self.plan.shortage.max(plan.shortage);
        self.plan.is_snapshot_due |= plan.is_snapshot_due;
        self.plan.is_last_chance |= plan.is_last_chance;

        let mut missing = plan.purge_bytes;
        for (candidate, bytes) in candidates.into_iter().zip(sizes) {
            if missing == 0 {
                break;
            }
            missing = missing.saturating_sub(bytes);
            match candidate {
                // A snapshot on another volume goes too, because it needs the logs that follow it.
                Candidate::File(Dir::Log, _) if !volume.dirs.contains(&Dir::Log) => {}
                Candidate::File(_, name) => _ = self.files.insert(name),
                Candidate::Discarded(dir) => self.discarded_dirs.push(dir),
            }
        }
        Ok(())
    }

    pub(in crate::storage) fn removes_files(&self) -> bool {
        !self.files.is_empty() || !self.discarded_dirs.is_empty()
    }

    /// Returns the files that the `retain_count` newest snapshots do not need, oldest first.
    fn unneeded_files(
        &self,
        disk: &RealDisk,
        retain_count: usize,
    ) -> Result<Vec<Candidate>, StorageError> {
        let files = unneeded_files(disk, retain_count, |name| self.corrupt.contains(disk, name))?;
        let candidates = files
            .into_iter()
            .map(|(dir, name)| Candidate::File(dir, name));
        Ok(candidates.collect())
    }

    /// Removes the planned files, as far as the newest intact snapshot does not need them. No
    /// truncation may run meanwhile. Returns false if the plan has relied on a corrupt snapshot,
    /// and must be made again.
    pub(in crate::storage) fn purge(&self, disk: &RealDisk) -> bool {
        let mut purge = SpacePurge::default();
        if !self.files.is_empty() {
            match purge_for_space(disk, |name| self.files.contains(name)) {
                Ok(result) => purge = result,
                Err(error) => log::warn!(
                    peer = "disk",
                    %error,
                    "Error occurred while purging a disk that is nearly full"
                ),
            }
        }

        let mut is_plan_valid = true;
        for (name, error) in purge.corrupt {
            if self.corrupt.insert(disk, &name) {
                log::warn!(%error, "failed to verify {name}; keeping an older snapshot and its logs");
                is_plan_valid = false;
            }
        }

        let mut removed = purge.removed;
        if is_plan_valid {
            removed.extend(auto_discarded::remove(&self.discarded_dirs));
        }
        if !removed.is_empty() {
            log::warn!(
                "the disk is nearly full; purged the oldest files, which the current data does not \
                 need: {}. To keep more history, enlarge the volume",
                removed.join(", ")
            );
        }
        is_plan_valid
    }
}

impl Candidate {
    fn bytes_on(&self, disk: &RealDisk, volume: &Volume) -> u64 {
        match self {
            Self::File(dir, name) if volume.dirs.contains(dir) => own_bytes(&disk.path(*dir, name)),
            Self::File(..) => 0,
            Self::Discarded(dir) => own_bytes(dir),
        }
    }
}

/// Returns the size of the newest snapshot, and the bytes of the transaction logs that it needs.
pub(super) fn newest_snapshot_and_log_bytes(disk: &RealDisk) -> Option<(u64, u64)> {
    let (_, newest) = list_snapshots(disk).ok()?.pop()?;
    let snapshot = disk.path(Dir::Snap, &newest).metadata().ok()?.len();

    let unneeded = unneeded_files(disk, 1, |_| false).ok()?;
    let unneeded: HashSet<_> = unneeded.into_iter().map(|(_, name)| name).collect();
    let names = disk.list(Dir::Log).ok()?.into_iter();
    let needed = names.filter(|name| name.starts_with("log.") && !unneeded.contains(name));
    let logs = needed.flat_map(|name| disk.path(Dir::Log, &name).metadata());
    Some((snapshot, logs.map(|log| log.blocks() * 512).sum()))
}

/// Measures the snapshots and logs on `volume` that are not among the `candidates`.
fn needed_files(disk: &RealDisk, volume: &Volume, candidates: &[Candidate]) -> VolumeUse {
    let unneeded = candidates.iter().filter_map(|candidate| match candidate {
        Candidate::File(_, name) => Some(name),
        Candidate::Discarded(_) => None,
    });
    let unneeded: HashSet<_> = unneeded.collect();

    let mut usage = VolumeUse {
        free: volume.free,
        ..VolumeUse::default()
    };
    for &dir in volume.dirs {
        let names = disk.list(dir).unwrap_or_default();
        for name in names.iter().filter(|name| !unneeded.contains(name)) {
            let sum = match (dir, name.split_once('.')) {
                (Dir::Snap, Some(("snapshot", _))) if name.ends_with(".tmp") => {
                    &mut usage.unfinished
                }
                (Dir::Snap, Some(("snapshot", _))) => &mut usage.newest_snapshot,
                (Dir::Log, Some(("log", _))) => &mut usage.current_logs,
                _ => continue,
            };
            *sum += own_bytes(&disk.path(dir, name));
        }
    }
    usage
}

/// Returns the bytes that removing `path` frees. A transaction log is sparse, and a backup may have
/// a hard link to a file.
fn own_bytes(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| own_bytes(&entry.path())).sum()
        }
        Ok(found) if found.nlink() == 1 => found.blocks() * 512,
        _ => 0,
    }
}
