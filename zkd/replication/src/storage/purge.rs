//! Removes old snapshots and the transaction logs that only they need.
//!
//! The rule is that of Apache ZooKeeper's `PurgeTxnLog`. The requested number of newest complete
//! snapshots is kept, and at least 3. Older snapshots are removed, as are logs that end before the
//! oldest kept snapshot. Incomplete snapshots do not count; otherwise a run of failed snapshots
//! could displace the last usable one (ZOOKEEPER-3231).
//!
//! Invariant: a purge removes files only if it has just verified all checksums of a newer snapshot
//! that it keeps. Snapshots after the newest intact one do not count either.
//!
//! A purge may run concurrently with writes, but not with a truncation, which may need old files.

use std::collections::BTreeMap;
use std::convert::identity;

use zkd_proto::ids::Zxid;

use super::disk::{Dir, Disk};
use super::snapshot::SnapshotFile;
use super::{StorageError, snapshot, sync_marker, txn_log};

/// Minimum number of snapshots that a purge keeps.
pub const RETAIN_MIN: usize = 3;

/// Removes the files that are not needed to recover from any of the `retain_count` newest
/// snapshots. Returns their names.
///
/// # Errors
/// If a directory cannot be listed or a file cannot be removed.
pub fn purge<D: Disk>(disk: &D, retain_count: usize) -> Result<Vec<String>, StorageError> {
    let mut removed = Vec::new();
    for (dir, name) in purgeable(disk, retain_count)? {
        remove(disk, dir, &name)?;
        removed.push(name);
    }
    Ok(removed)
}

/// Result of [`purge_for_space`].
#[derive(Debug, Default)]
pub struct SpacePurge {
    /// The names of the removed files.
    pub removed: Vec<String>,
    /// The snapshots that have failed the verification, each with the reason.
    pub corrupt: Vec<(String, StorageError)>,
}

/// Removes the files that `is_selected` accepts and the newest intact snapshot does not need.
///
/// No file goes while an older snapshot stays, so each remaining snapshot keeps its logs.
///
/// # Errors
/// If a directory cannot be listed or a file cannot be removed.
pub fn purge_for_space<D: Disk>(
    disk: &D,
    is_selected: impl Fn(&str) -> bool,
) -> Result<SpacePurge, StorageError> {
    let mut purge = SpacePurge::default();
    let files = obsolete_files(disk, 1, next_txn, |file| {
        let verified = snapshot::verify(disk, file);
        let failure = |error| purge.corrupt.push((file.name.clone(), error));
        verified.map_err(failure).is_ok()
    })?;

    for (dir, name) in oldest_first(disk, files)? {
        if is_selected(&name) {
            remove(disk, dir, &name)?;
            purge.removed.push(name);
        } else if dir == Dir::Snap {
            break;
        }
    }
    Ok(purge)
}

/// Returns the files that the `retain_count` newest snapshots do not need, in the order of
/// [`purge_for_space`]. The count may be as low as 1. This reads no snapshot completely, and
/// assumes that each is intact unless `is_corrupt` accepts its name.
///
/// # Errors
/// If a directory cannot be listed or a snapshot cannot be read.
pub fn unneeded_files<D: Disk>(
    disk: &D,
    retain_count: usize,
    is_corrupt: impl Fn(&str) -> bool,
) -> Result<Vec<(Dir, String)>, StorageError> {
    let is_intact = |file: &SnapshotFile| !is_corrupt(&file.name);
    let files = obsolete_files(disk, retain_count.max(1), next_txn, is_intact)?;
    oldest_first(disk, files)
}

/// Returns the first transaction that a snapshot needs. Unlike Apache's rule, this also frees a log
/// that ends exactly at the snapshot.
fn next_txn(snapshot: Zxid) -> Zxid {
    Zxid(snapshot.0.saturating_add(1))
}

/// Sorts `files` so that each transaction log follows the snapshots that need it, and precedes the
/// others.
fn oldest_first<D: Disk>(
    disk: &D,
    mut files: Vec<(Dir, String)>,
) -> Result<Vec<(Dir, String)>, StorageError> {
    let logs = txn_log::list(disk)?;
    let log_ends = logs.windows(2).map(|pair| (pair[0].1.clone(), pair[1].0));
    let snapshots = snapshot::list(disk)?.into_iter();
    let snapshot_zxids = snapshots.map(|file| (file.name, next_txn(file.zxid)));
    let ends: BTreeMap<String, Zxid> = log_ends.chain(snapshot_zxids).collect();

    files.sort_by_key(|(dir, name)| (ends.get(name).copied(), *dir == Dir::Snap));
    Ok(files)
}

fn remove<D: Disk>(disk: &D, dir: Dir, name: &str) -> Result<(), StorageError> {
    disk.remove(dir, name)
        .map_err(|e| StorageError::io("remove", &disk.path(dir, name), e))?;
    if dir == Dir::Log {
        sync_marker::remove(disk, name)?;
    }
    Ok(())
}

/// Returns the files that [`purge`] would remove, in order.
///
/// # Errors
/// If a directory cannot be listed or a snapshot cannot be read.
pub fn purgeable<D: Disk>(
    disk: &D,
    retain_count: usize,
) -> Result<Vec<(Dir, String)>, StorageError> {
    let retain_count = retain_count.max(RETAIN_MIN);

    // Most purges find nothing to remove, and need not read a whole snapshot.
    if obsolete_files(disk, retain_count, identity, |_| true)?.is_empty() {
        return Ok(Vec::new());
    }
    let is_intact = |file: &SnapshotFile| snapshot::verify(disk, file).is_ok();
    obsolete_files(disk, retain_count, identity, is_intact)
}

/// Returns the files before `retain_count` snapshots, counted from the newest one that `is_intact`
/// accepts. `first_needed_txn` maps the zxid of the oldest of those to the first transaction that
/// the logs must keep.
fn obsolete_files<D: Disk>(
    disk: &D,
    retain_count: usize,
    first_needed_txn: fn(Zxid) -> Zxid,
    mut is_intact: impl FnMut(&SnapshotFile) -> bool,
) -> Result<Vec<(Dir, String)>, StorageError> {
    let snapshots = snapshot::list(disk)?;
    let mut kept = 0;
    let mut oldest = None;
    for file in &snapshots {
        let is_complete = snapshot::find_defect(disk, &file.name)
            .map_err(|e| StorageError::io("read", &disk.path(Dir::Snap, &file.name), e))?
            .is_none();
        if is_complete && (kept > 0 || is_intact(file)) {
            oldest = Some(file.zxid);
            kept += 1;
            if kept == retain_count {
                break;
            }
        }
    }
    let Some(oldest) = oldest else {
        return Ok(Vec::new());
    };

    // The last log that starts at or before the oldest kept snapshot may extend beyond it.
    let logs = txn_log::list(disk)?;
    let first_needed = logs
        .iter()
        .rposition(|(first, _)| *first <= first_needed_txn(oldest))
        .unwrap_or(0);

    let old_logs = logs[..first_needed]
        .iter()
        .map(|(_, name)| (Dir::Log, name.clone()));
    let old_snapshots = snapshots
        .iter()
        .rev()
        .filter(|file| file.zxid < oldest)
        .map(|file| (Dir::Snap, file.name.clone()));
    Ok(old_logs.chain(old_snapshots).collect())
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;
    use zkd_state::tree::DataTree;

    use super::*;
    use crate::storage::faulty_disk::FaultyDisk;
    use crate::storage::{Compression, RealDisk, StorageOptions};

    /// The files that a purge may remove, in the order of a purge for space.
    const OLD: [&str; 6] = [
        "snapshot.0",
        "log.1",
        "snapshot.15",
        "log.11",
        "snapshot.25",
        "log.21",
    ];
    const NEEDED: [&str; 6] = [
        "log.31",
        "snapshot.35",
        "log.41",
        "snapshot.45",
        "log.51",
        "snapshot.55",
    ];

    fn write_snapshot(disk: &impl Disk, zxid: i64, compression: Compression) -> SnapshotFile {
        let options = StorageOptions {
            compression,
            ..StorageOptions::default()
        };
        let zxid = Zxid(zxid);
        let name = snapshot::write_tree(disk, &DataTree::new(), zxid, &options).unwrap();
        SnapshotFile { zxid, name }
    }

    fn disk_with<'a>(names: impl IntoIterator<Item = &'a &'a str>) -> FaultyDisk {
        let disk = FaultyDisk::with_unique_device_id();
        for name in names {
            match name.strip_prefix("snapshot.") {
                Some(hex) => {
                    let zxid = i64::from_str_radix(hex, 16).unwrap();
                    write_snapshot(&disk, zxid, Compression::None);
                }
                None => disk.put(Dir::Log, name, b""),
            }
        }
        disk
    }

    /// Removes all files that `retain_count` snapshots do not need.
    fn purge_down_to(disk: &impl Disk, retain_count: usize) -> Vec<String> {
        let files = unneeded_files(disk, retain_count, |_| false).unwrap();
        let is_selected = |name: &str| files.iter().any(|(_, unneeded)| unneeded == name);
        purge_for_space(disk, is_selected).unwrap().removed
    }

    fn purged(retain_count: usize) -> Vec<String> {
        purge_down_to(&disk_with(OLD.iter().chain(&NEEDED)), retain_count)
    }

    #[test]
    fn files_are_offered_oldest_first_and_the_newest_snapshot_never() {
        assert_eq!(purged(5), OLD[..2]);
        assert_eq!(purged(3), OLD);
        let retained = ["snapshot.35", "log.31", "snapshot.45", "log.41"];
        for retain_count in [0, 1] {
            assert_eq!(purged(retain_count), [&OLD[..], &retained].concat());
        }
    }

    #[test]
    fn a_log_goes_exactly_if_it_ends_at_or_before_the_oldest_kept_snapshot() {
        for (next_log, is_removed) in [("log.35", true), ("log.36", true), ("log.37", false)] {
            let removed = purge_down_to(&disk_with(NEEDED.iter().chain([&next_log])), 3);
            assert_eq!(removed == ["log.31"], is_removed, "{removed:?}");
        }
    }

    #[test]
    fn a_fallback_goes_exactly_if_recovery_can_load_a_newer_snapshot() {
        for compression in [Compression::None, Compression::Gzip, Compression::Snappy] {
            let dir = tempfile::tempdir().unwrap();
            let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
            let newest = write_snapshot(&disk, 9, compression);
            let path = disk.path(Dir::Snap, &newest.name);
            let intact = std::fs::read(&path).unwrap();

            let flipped = (0..intact.len()).map(|offset| {
                let mut bytes = intact.clone();
                bytes[offset] ^= 1;
                bytes
            });
            let truncated = (0..=intact.len()).map(|length| intact[..length].to_vec());
            for bytes in flipped.chain(truncated) {
                let disk = disk_with(&["snapshot.0", "log.1", "log.a"]);
                disk.put(Dir::Snap, &newest.name, &bytes);
                let is_loadable = snapshot::load(&disk, &newest).is_ok();
                let removed = purge_for_space(&disk, |_| true).unwrap().removed;
                assert_eq!(removed.len(), 2 * usize::from(is_loadable), "{bytes:?}");
            }
        }
    }

    #[test]
    fn every_purge_keeps_an_intact_snapshot_before_any_number_of_unusable_ones() {
        let dir = tempfile::tempdir().unwrap();
        let source = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let name = write_snapshot(&source, 1, Compression::None).name;
        let older_copy = std::fs::read(source.path(Dir::Snap, &name)).unwrap();
        let sealed = [&[0; 100][..], b"\0\0\0\x01/"].concat();

        for (count, bytes) in (0..5).flat_map(|count| [(count, &older_copy), (count, &sealed)]) {
            let disk = disk_with(OLD.iter().chain(&NEEDED));
            let snapshots = snapshot::list(&disk).unwrap();
            for file in &snapshots[..count] {
                disk.put(Dir::Snap, &file.name, bytes);
            }

            purge(&disk, 3).unwrap();
            let kept = snapshots.len().min(count + 3);
            assert_eq!(snapshot::list(&disk).unwrap(), snapshots[..kept]);
            let purged = purge_for_space(&disk, |_| true).unwrap();
            assert_eq!(purged.corrupt.len(), count);
            assert_eq!(snapshot::list(&disk).unwrap(), snapshots[..=count]);
        }
    }

    #[test]
    fn any_selection_leaves_the_newest_snapshots_with_their_logs() {
        for seed in 0..300 {
            let mut prng = Prng::new(seed);
            let disk = disk_with(&["snapshot.0", "log.1"]);
            for zxid in 2..14 {
                if prng.below(2) == 0 {
                    disk.put(Dir::Log, &format!("log.{zxid:x}"), b"");
                }
                if prng.below(2) == 0 {
                    write_snapshot(&disk, zxid, Compression::None);
                }
            }
            let snapshots = snapshot::list(&disk).unwrap();
            let logs = txn_log::list(&disk).unwrap();

            let mut selected = unneeded_files(&disk, 1, |_| false).unwrap();
            for retain_count in 2..5 {
                let obsolete = unneeded_files(&disk, retain_count, |_| false).unwrap();
                assert!(selected.starts_with(&obsolete), "seed {seed}");
            }
            selected.retain(|_| prng.below(5) > 0);
            purge_for_space(&disk, |name| selected.iter().any(|file| file.1 == name)).unwrap();

            let kept = snapshot::list(&disk).unwrap();
            assert!(snapshots.starts_with(&kept), "seed {seed}");
            let first_txn = kept.last().unwrap().zxid.0 + 1;
            let first_log = logs.iter().rposition(|(first, _)| first.0 <= first_txn);
            let needed = &logs[first_log.unwrap()..];
            assert!(
                txn_log::list(&disk).unwrap().ends_with(needed),
                "seed {seed}"
            );
        }
    }
}
