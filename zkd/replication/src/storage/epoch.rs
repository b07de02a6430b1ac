//! The `acceptedEpoch` and `currentEpoch` files, which a quorum peer keeps across restarts.
//!
//! Each file holds the epoch as decimal text without a newline. A value of the same length
//! overwrites the old one in place. That is atomic because it lies in one sector, takes one fsync,
//! and works on a volume that old snapshots have filled. A longer value is written to `<name>.tmp`,
//! which is fsynced and renamed before the directory is fsynced. A crash leaves the old or the new
//! value, and possibly the `.tmp` file. As in Apache ZooKeeper, `forceSync` does not apply.
//!
//! The new value is used or sent to another server only after that. Otherwise a restarted server
//! could accept the same epoch twice, and two leaders could issue the same zxids (ZOOKEEPER-335,
//! 1081, 2307). The [floor](super::floor) has a second copy of both, which repairs a damaged file.
//! Counterpart: `QuorumPeer.readEpochFromFile`, `AtomicFileWritingIdiom`.

use std::io;

use zkd_proto::ids::{Epoch, Zxid};

use super::disk::{Dir, Disk, DiskFile, TMP_SUFFIX, read_full};
use super::floor::{Epochs, Floor};
use super::{RecoveryNote, StorageError};

/// Name of the file with the highest epoch that this server has accepted from a prospective leader.
pub(super) const ACCEPTED: &str = "acceptedEpoch";
/// Name of the file with the epoch of the last leader that this server has synchronized with.
pub(super) const CURRENT: &str = "currentEpoch";
/// Name of the file of [`super::restored`].
pub(super) const RESTORED: &str = "restoredEpoch";
/// Number of bytes that are read of a file. No valid epoch is longer.
const TEXT_LEN_MAX: usize = 64;

/// Durably stores `epoch` in the file `name`.
pub(super) fn store<D: Disk>(disk: &D, name: &str, epoch: Epoch) -> Result<(), StorageError> {
    store_with_floor(disk, name, epoch, None)
}

/// Works like [`store`], and also stores `floor`. One wait for the disk covers both files.
pub(super) fn store_with_floor<D: Disk>(
    disk: &D,
    name: &str,
    epoch: Epoch,
    floor: Option<&Floor>,
) -> Result<(), StorageError> {
    let failed = |what, file: &str, e| StorageError::io(what, &disk.path(Dir::Snap, file), e);
    let floor_file = floor.map_or(Ok(None), |floor| floor.write(disk))?;
    let write = |file: D::File, name: &str| {
        file.write_at(0, epoch.0.to_string().as_bytes())
            .map_err(|e| failed("write", name, e))?;
        let files = Vec::from_iter([&file].into_iter().chain(&floor_file));
        disk.sync_files(&files)
            .map_err(|e| failed("fsync", name, e))
    };

    if let Some(file) = open_for_overwrite(disk, name, epoch)? {
        return write(file, name);
    }

    let tmp = format!("{name}{TMP_SUFFIX}");
    let file = disk.create(Dir::Snap, &tmp);
    write(file.map_err(|e| failed("create", &tmp, e))?, &tmp)?;
    disk.rename(Dir::Snap, &tmp, name)
        .map_err(|e| failed("rename", &tmp, e))?;
    disk.sync_dir(Dir::Snap)
        .map_err(|e| failed("fsync the directory of", name, e))
}

/// Opens the file `name` if `epoch` can replace its contents in place. A write into a bad sector
/// would fail, so a damaged file does not qualify.
fn open_for_overwrite<D: Disk>(
    disk: &D,
    name: &str,
    epoch: Epoch,
) -> Result<Option<D::File>, StorageError> {
    if load_unless_damaged(disk, name)?.is_none() {
        return Ok(None);
    }

    let opened = disk.own(Dir::Snap, name).and_then(|()| {
        let file = disk.open(Dir::Snap, name)?;
        Ok((file.size()?, file))
    });
    match opened {
        Ok((size, file)) => Ok((size == epoch.0.to_string().len() as u64).then_some(file)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(StorageError::io("open", &disk.path(Dir::Snap, name), e)),
    }
}

/// Makes the epoch files hold `epochs`, and stores `floor`, durably.
pub(super) fn store_recovered<D: Disk>(
    disk: &D,
    epochs: Option<Epochs>,
    floor: Option<&Floor>,
) -> Result<(), StorageError> {
    let values = epochs.map(|epochs| [(CURRENT, epochs.current), (ACCEPTED, epochs.accepted)]);
    let mut unchanged = Vec::new();
    for (name, epoch) in values.into_iter().flatten() {
        match load_unless_damaged(disk, name)? == Some(epoch) {
            true => unchanged.push(name),
            false => store(disk, name, epoch)?,
        }
    }

    let floor_file = floor.map_or(Ok(None), |floor| floor.write(disk))?;
    fsync_as_they_are(disk, &unchanged, floor_file)
}

/// Makes the epoch files durable that a server with an unreadable database can still read.
pub(super) fn fsync_readable_epochs<D: Disk>(disk: &D) -> Result<(), StorageError> {
    let mut names = vec![ACCEPTED, CURRENT];
    names.retain(|name| load(disk, name).is_ok_and(|epoch| epoch.is_some()));
    fsync_as_they_are(disk, &names, None)
}

/// Rewrites and fsyncs the epoch files `names`, together with `floor_file`. After a kill or a failed
/// fsync, the values that a restarted server reads may exist only in the page cache.
fn fsync_as_they_are<D: Disk>(
    disk: &D,
    names: &[&str],
    floor_file: Option<D::File>,
) -> Result<(), StorageError> {
    if names.is_empty() && floor_file.is_none() {
        return Ok(());
    }

    let rewrite = |name: &&str| {
        disk.own(Dir::Snap, name)?;
        let file = disk.open(Dir::Snap, name)?;
        let mut text = [0; TEXT_LEN_MAX];
        let count = read_full(&file, 0, &mut text)?;
        file.write_at(0, &text[..count]).map(|()| file)
    };
    let files: io::Result<Vec<_>> = names.iter().map(rewrite).collect();
    files
        .and_then(|files| {
            disk.sync_with_dir(Dir::Snap, &Vec::from_iter(files.iter().chain(&floor_file)))
        })
        .map_err(|e| StorageError::io("fsync the files in", &disk.path(Dir::Snap, ""), e))
}

/// Reads the epoch in the file `name`. Returns `None` if there is no such file.
pub(super) fn load<D: Disk>(disk: &D, name: &str) -> Result<Option<Epoch>, StorageError> {
    let path = disk.path(Dir::Snap, name);
    let file = match disk.open(Dir::Snap, name) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(StorageError::io("open", &path, e)),
    };
    let mut text = [0; TEXT_LEN_MAX];
    let count = read_full(&file, 0, &mut text).map_err(|e| StorageError::io("read", &path, e))?;

    let line = text[..count].split(|b| *b == b'\n').next().unwrap_or(&[]);
    let line = String::from_utf8_lossy(line);
    let line = line.trim();
    match line.parse::<i64>() {
        Ok(epoch) if epoch >= 0 => Ok(Some(Epoch(epoch))),
        _ => {
            let what = format!("contains {line:?} instead of a decimal epoch");
            Err(StorageError::corrupt(&path, 0, what))
        }
    }
}

/// Works like [`load`], but also returns `None` for a damaged file.
fn load_unless_damaged<D: Disk>(disk: &D, name: &str) -> Result<Option<Epoch>, StorageError> {
    match load(disk, name) {
        Err(error) if error.is_damage() => Ok(None),
        loaded => loaded,
    }
}

/// Returns true if either epoch file holds an epoch above 0, or is damaged.
pub(super) fn has_joined_ensemble<D: Disk>(disk: &D) -> Result<bool, StorageError> {
    Ok(may_be_set(disk, CURRENT)? || may_be_set(disk, ACCEPTED)?)
}

/// Returns true if the file `name` holds an epoch above 0, or is damaged.
pub(super) fn may_be_set<D: Disk>(disk: &D, name: &str) -> Result<bool, StorageError> {
    match load(disk, name) {
        Err(error) if error.is_damage() => Ok(true),
        loaded => Ok(loaded? > Some(Epoch(0))),
    }
}

/// Returns true if `name` is a temporary epoch file.
pub(super) fn is_tmp(name: &str) -> bool {
    matches!(
        name.strip_suffix(TMP_SUFFIX),
        Some(ACCEPTED | CURRENT | RESTORED)
    )
}

/// Returns the accepted and the current epoch of a server whose history ends at `last`, and writes
/// nothing. The result satisfies `accepted >= current`.
///
/// Without a floor, a missing file defaults to the epoch of `last`. The history may be from a later epoch than
/// `currentEpoch` in two cases: a crash preceded the rename of `currentEpoch.tmp`, or it
/// interrupted a learner synchronization, which `acceptedEpoch` then shows. In any other case the
/// history is not this server's, and recovery fails so that the server does not vote with it.
pub(super) fn read_epochs<D: Disk>(
    disk: &D,
    last: Zxid,
    of_floor: Option<Epochs>,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Epochs, StorageError> {
    let history_epoch = Epoch(last.epoch().0.max(0));
    let (stored_accepted, mut current) = match of_floor {
        Some(of_floor) => {
            let epochs = correct_by_floor(disk, of_floor, history_epoch, notes)?;
            (Some(epochs.accepted), epochs.current)
        }
        None => {
            let current = load(disk, CURRENT)?.unwrap_or(history_epoch);
            (load(disk, ACCEPTED)?, current)
        }
    };

    if history_epoch > current {
        match load(disk, &format!("{CURRENT}{TMP_SUFFIX}")) {
            Ok(Some(epoch)) if epoch >= history_epoch => {
                notes.push(RecoveryNote::EpochFromTmp {
                    old: current,
                    epoch,
                });
                current = epoch;
            }
            // The last learner synchronization was interrupted between writing the history and the
            // epoch. The logged transactions were committed, and keeping the older epoch is safe:
            // servers that finished the synchronization still beat this one in every election.
            // Apache ZooKeeper refuses to start here. An `acceptedEpoch` older than the history,
            // however, can only come from another server or an old copy.
            _ if stored_accepted.is_some_and(|epoch| epoch >= history_epoch) => {
                notes.push(RecoveryNote::SyncCutOff { current, last });
            }
            _ => {
                return Err(StorageError::Epoch {
                    path: disk.path(Dir::Snap, CURRENT),
                    what: format!(
                        "contains {current} but the history ends at {last}, in epoch \
                         {history_epoch}: the log is from another server or the epoch file is an old \
                         copy"
                    ),
                });
            }
        }
    }

    let accepted = stored_accepted.unwrap_or(history_epoch.max(current));
    if accepted < current {
        return Err(StorageError::Epoch {
            path: disk.path(Dir::Snap, ACCEPTED),
            what: format!(
                "contains {accepted}, which is less than currentEpoch {current}: one of the two \
                 files is an old copy"
            ),
        });
    }
    Ok(Epochs { accepted, current })
}

/// Returns the epochs of the floor, which has a checksum, and adds a note for each file that differs.
///
/// A later `currentEpoch` stands only if the history has reached it. Otherwise it is damage, with
/// which the server would win elections, or a power failure has interrupted its write, so that
/// NEWLEADER was never acknowledged.
fn correct_by_floor<D: Disk>(
    disk: &D,
    of_floor: Epochs,
    history_epoch: Epoch,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Epochs, StorageError> {
    let stored_accepted = load_unless_damaged(disk, ACCEPTED)?;
    let stored_current = load_unless_damaged(disk, CURRENT)?;

    let reached = stored_current.filter(|epoch| *epoch <= history_epoch);
    let current = of_floor.current.max(reached.unwrap_or(Epoch(0)));

    for (name, stored, epoch) in [
        (ACCEPTED, stored_accepted, of_floor.accepted),
        (CURRENT, stored_current, current),
    ] {
        if stored != Some(epoch) {
            let path = disk.path(Dir::Snap, name);
            notes.push(RecoveryNote::EpochFromFloor { path, epoch });
        }
    }
    Ok(Epochs {
        current,
        ..of_floor
    })
}
