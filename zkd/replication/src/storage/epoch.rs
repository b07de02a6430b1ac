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
//! 1081, 2307). Counterpart: `QuorumPeer.readEpochFromFile`, `AtomicFileWritingIdiom`.

use std::io;

use super::disk::{Dir, Disk, DiskFile, read_full};
use super::{RecoveryNote, StorageError, repair};
use crate::ids::{Epoch, Zxid};

/// Name of the file with the highest epoch that this server has accepted from a prospective leader.
pub(super) const ACCEPTED: &str = "acceptedEpoch";
/// Name of the file with the epoch of the last leader that this server has synchronized with.
pub(super) const CURRENT: &str = "currentEpoch";
/// Suffix of a file that is being written.
pub(super) const TMP_SUFFIX: &str = ".tmp";

/// Durably stores `epoch` in the file `name`.
pub(super) fn store<D: Disk>(disk: &D, name: &str, epoch: Epoch) -> Result<(), StorageError> {
    let text = epoch.0.to_string();
    let failed = |what, file: &str, e| StorageError::io(what, &disk.path(Dir::Snap, file), e);
    let write = |file: D::File, name: &str| {
        file.write_at(0, text.as_bytes())
            .map_err(|e| failed("write", name, e))?;
        file.sync().map_err(|e| failed("fsync", name, e))
    };

    let existing = disk.own(Dir::Snap, name).and_then(|()| {
        let file = disk.open(Dir::Snap, name)?;
        Ok((file.size()?, file))
    });
    match existing {
        Ok((size, file)) if size == text.len() as u64 => return write(file, name),
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(failed("open", name, e)),
        _ => {}
    }

    let tmp = format!("{name}{TMP_SUFFIX}");
    let file = disk.create(Dir::Snap, &tmp);
    write(file.map_err(|e| failed("create", &tmp, e))?, &tmp)?;
    disk.rename(Dir::Snap, &tmp, name)
        .map_err(|e| failed("rename", &tmp, e))?;
    disk.sync_dir(Dir::Snap)
        .map_err(|e| failed("fsync the directory of", name, e))
}

/// Makes the epoch files `names` durable as they are. After a kill or a failed fsync, the values that
/// a restarted server reads may exist only in the page cache.
fn fsync_recovered_epochs<D: Disk>(disk: &D, names: &[&str]) -> Result<(), StorageError> {
    let open = |name: &&str| {
        disk.own(Dir::Snap, name)?;
        let file = disk.open(Dir::Snap, name)?;
        repair::rewrite_to_dirty_pages(&file, 0, file.size()?).map(|()| file)
    };
    let files: io::Result<Vec<_>> = names.iter().map(open).collect();
    files
        .and_then(|files| disk.sync_with_dir(Dir::Snap, &Vec::from_iter(&files)))
        .map_err(|e| StorageError::io("fsync the epoch files in", &disk.path(Dir::Snap, ""), e))
}

/// Makes the epoch files durable that a server with an unreadable database can still read.
pub(super) fn fsync_readable_epochs<D: Disk>(disk: &D) -> Result<(), StorageError> {
    let mut names = vec![ACCEPTED, CURRENT];
    names.retain(|name| load(disk, name).is_ok_and(|epoch| epoch.is_some()));
    fsync_recovered_epochs(disk, &names)
}

/// Reads the epoch in the file `name`. Returns `None` if there is no such file.
pub(super) fn load<D: Disk>(disk: &D, name: &str) -> Result<Option<Epoch>, StorageError> {
    let path = disk.path(Dir::Snap, name);
    let file = match disk.open(Dir::Snap, name) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(StorageError::io("open", &path, e)),
    };
    // Longer than any valid epoch.
    let mut text = [0; 64];
    let count = read_full(&file, 0, &mut text).map_err(|e| StorageError::io("read", &path, e))?;
    let invalid = |what: String| StorageError::Epoch {
        path: path.clone(),
        what,
    };
    let line = text[..count].split(|b| *b == b'\n').next().unwrap_or(&[]);
    let line = String::from_utf8_lossy(line);
    let line = line.trim();
    match line.parse::<i64>() {
        Ok(epoch) if epoch >= 0 => Ok(Some(Epoch(epoch))),
        _ => Err(invalid(format!(
            "contains {line:?} instead of a decimal epoch"
        ))),
    }
}

/// Returns true if either epoch file holds an epoch above 0.
pub(super) fn has_joined_ensemble<D: Disk>(disk: &D) -> Result<bool, StorageError> {
    let is_set = |epoch: Option<Epoch>| epoch.is_some_and(|epoch| epoch > Epoch(0));
    Ok(is_set(load(disk, CURRENT)?) || is_set(load(disk, ACCEPTED)?))
}

/// Returns true if `name` is a temporary epoch file.
pub(super) fn is_tmp(name: &str) -> bool {
    matches!(name.strip_suffix(TMP_SUFFIX), Some(ACCEPTED | CURRENT))
}

/// Returns the epochs like [`read_epochs`], and makes both files hold them durably.
pub(super) fn recover_epochs<D: Disk>(
    disk: &D,
    last: Zxid,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(Epoch, Epoch), StorageError> {
    let (accepted, current) = read_epochs(disk, last, notes)?;
    for (name, epoch) in [(CURRENT, current), (ACCEPTED, accepted)] {
        if load(disk, name)? != Some(epoch) {
            store(disk, name, epoch)?;
        }
    }
    fsync_recovered_epochs(disk, &[ACCEPTED, CURRENT])?;
    Ok((accepted, current))
}

/// Returns the accepted and the current epoch of a server whose history ends at `last`, and writes
/// nothing. The result satisfies `accepted >= current`.
///
/// A missing file defaults to the epoch of `last`. The history may be from a later epoch than
/// `currentEpoch` in two cases: a crash preceded the rename of `currentEpoch.tmp`, or it
/// interrupted a learner synchronization, which `acceptedEpoch` then shows. In any other case the
/// history is not this server's, and recovery fails so that the server does not vote with it.
pub(super) fn read_epochs<D: Disk>(
    disk: &D,
    last: Zxid,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(Epoch, Epoch), StorageError> {
    let history_epoch = Epoch(last.epoch().0.max(0));
    let mut current = load(disk, CURRENT)?.unwrap_or(history_epoch);
    let stored_accepted = load(disk, ACCEPTED)?;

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
    Ok((accepted, current))
}
