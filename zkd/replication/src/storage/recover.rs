//! Recovery: reads a data directory, has [`super::completeness`] judge it, and acts on the verdict.
//!
//! Invariants:
//! - The snapshots, logs and floor of an incomplete history stay as they are until a leader's data replaces
//!   them, so that a restart does not hide the loss.
//! - Recovery removes no valid record without keeping a copy.
//!
//! Counterpart: `ZKDatabase.loadDataBase`.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_state::data_state::{DataReason, StartFacts};
use zkd_state::tree::DataTree;

use super::completeness::{self, Assessment};
use super::disk::{Dir, Disk};
use super::evidence::Evidence;
use super::floor::{self, Epochs, Floor};
use super::integrity::IntegrityError;
use super::replay::{self, ReadMode, ReplayedHistory};
use super::{
    RecoveredData, RecoveryNote, Storage, StorageError, StorageOptions, StoredPast, backup, epoch,
    repair, restored, snapshot, sync_marker,
};

/// Function that durably copies the transaction log with the given name, before it is truncated.
pub(crate) type KeepLog<'a> = dyn FnMut(&str) -> Result<(), StorageError> + 'a;

/// Reads the history up to and including `until`, and judges it. Writes nothing.
pub(super) fn load<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    until: Option<Zxid>,
    mode: ReadMode,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(ReplayedHistory, Assessment), StorageError> {
    let evidence = Evidence::read(disk)?;
    let history = replay::replay(disk, options, until, mode, notes)?;
    let assessment = completeness::assess(&history, &evidence, until, options, notes);
    Ok((history, assessment))
}

/// Applies the rules of [`zkd_state::data_state`] to a `defect`, and adds a note for it. Returns the
/// defect unless `history.trust.damaged` overrides it, and fails if the server may not start.
pub(super) fn admit(
    defect: Option<IntegrityError>,
    is_member: bool,
    trusts_damaged: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Option<IntegrityError>, StorageError> {
    let Some(why) = defect else {
        return Ok(None);
    };

    let facts = StartFacts {
        findings: vec![why.finding()],
        is_member,
        trusts_damaged,
        ..StartFacts::default()
    };
    let verdict = facts.assess();
    if !verdict.may_start {
        return Err(StorageError::Untrusted(why));
    }

    notes.push(RecoveryNote::Untrusted {
        why: why.clone(),
        told: trusts_damaged,
    });
    Ok((verdict.reason != DataReason::Intact).then_some(why))
}

impl<D: Disk> Storage<D> {
    /// Works like [`Self::open`], or like [`Self::open_trusting_damaged`] if `trusts_damaged` is set.
    pub(crate) fn open_with(
        disk: D,
        options: StorageOptions,
        trusts_damaged: bool,
        keep_log: &mut KeepLog<'_>,
    ) -> Result<(Self, RecoveredData), StorageError> {
        let mut notes = Vec::new();
        backup::reject_incomplete(&disk)?;
        let (history, found) = load(&disk, &options, None, ReadMode::Strict, &mut notes)?;

        let has_defect = found.defect.is_some();
        if !trusts_damaged && found.defect.as_ref().is_some_and(IntegrityError::is_loss) {
            repair::seal_newest_marker(&disk, &history.scanned_logs);
        }
        let defect = admit(
            found.defect,
            options.distributed,
            trusts_damaged,
            &mut notes,
        )?;
        let is_incomplete = defect.as_ref().is_some_and(IntegrityError::is_loss);

        let mut last = history.last;
        if is_incomplete {
            // The proof of the loss must be durable before an epoch file changes.
            sync_marker::fsync_all(&disk)?;
            floor::fsync(&disk)?;
        } else {
            if found.is_restored && options.distributed {
                restored::record(&disk, last.epoch())?;
            }
            // The repairs create markers, beside which a void floor would seem to apply again.
            if found.floor.is_none() || !options.force_sync {
                floor::remove(&disk)?;
            }
            let is_overridden = has_defect && defect.is_none();
            repair_files(
                &disk,
                &options,
                (&history, found.committed),
                is_overridden,
                keep_log,
                &mut notes,
            )?;

            if !history.has_files() {
                last = create_database_if_allowed(&disk, &options, &mut notes)?;
            }
        }

        let stored_epochs = found.floor.and_then(|floor| floor.epochs);
        let epochs = match options.distributed {
            true => Some(epoch::read_epochs(&disk, last, stored_epochs, &mut notes)?),
            false => None,
        };

        let floor = match found.floor {
            _ if is_incomplete => found
                .floor
                .map(|old| Floor::new(&disk, epochs, old.last_zxid)),
            _ if last == Zxid::NONE => None,
            _ => Some(Floor::new(&disk, epochs, last)),
        };
        let floor = floor.filter(|_| options.force_sync);
        epoch::store_recovered(&disk, epochs, floor.as_ref().filter(|_| !is_incomplete))?;

        remove_tmp(&disk, &mut notes)?;
        backup::mark_in_use(&disk)?;

        let standalone_epoch = Epoch(last.epoch().0.max(0));
        let epochs = epochs.unwrap_or(Epochs {
            accepted: standalone_epoch,
            current: standalone_epoch,
        });
        let mut storage = Self::new(disk, options, last, epochs);
        storage.floor = floor;
        storage.past = StoredPast {
            has_own_floor: found.has_own_floor,
            restored_epoch: restored::read(&storage.disk, epochs.current),
            committed: found.committed,
            has_apache_data: history.may_end_with_apache_txns(),
        };
        storage.accepts_damaged_history = trusts_damaged;
        storage.replayed_log_count = history.replayed_log_count();
        storage.replayed_log_bytes = history.scanned_logs.iter().map(|log| log.records_end).sum();
        storage.log.index = history.index.clone();

        let recovered = storage.finish_recovery(history, defect, last, notes);
        Ok((storage, recovered))
    }
}

/// Makes the files hold exactly `history`, durably.
fn repair_files<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    (history, committed): (&ReplayedHistory, Option<Zxid>),
    is_overridden: bool,
    keep_log: &mut KeepLog<'_>,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(), StorageError> {
    for hole in &history.holes {
        keep_log(&hole.log_name)?;
    }
    repair::repair_torn_logs(disk, &history.scanned_logs, options.force_sync, notes)?;

    if history.snapshot_zxid.is_none() && history.replayed > 0 {
        // `snapshot.trust.empty`: store the empty tree that the logs were replayed on, so that
        // the next start does not need the setting. A snapshot of the result could contain
        // uncommitted transactions.
        snapshot::write_tree(disk, &DataTree::new(), Zxid::ZERO, options)?;
    }
    if is_overridden {
        // Snapshot the accepted state, so that the next start does not replay the bad part.
        snapshot::write_tree(disk, &history.tree, history.last, options)?;
    }

    if options.force_sync || is_overridden {
        repair::fsync_recovered_logs(disk, &history.scanned_logs, history.last, committed)?;
    }
    Ok(())
}

/// Creates an empty database if the options allow it. Returns its last zxid, or [`Zxid::NONE`] if
/// there is still no database.
fn create_database_if_allowed<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Zxid, StorageError> {
    // Epoch files without a database mean that the data was lost. A quorum of servers that voted
    // with empty trees would erase the ensemble's data.
    let lost = options.distributed && epoch::has_joined_ensemble(disk)?;
    if options.initialize || (options.db_autocreate && !lost) {
        snapshot::write_tree(disk, &DataTree::new(), Zxid::ZERO, options)?;
        return Ok(Zxid::ZERO);
    }

    notes.push(RecoveryNote::NoDatabase {
        path: disk.path(Dir::Snap, ""),
        lost,
    });
    Ok(Zxid::NONE)
}

/// Removes the temporary files that a crash left.
fn remove_tmp<D: Disk>(disk: &D, notes: &mut Vec<RecoveryNote>) -> Result<(), StorageError> {
    let names = disk
        .list(Dir::Snap)
        .map_err(|e| StorageError::io("list", &disk.path(Dir::Snap, ""), e))?;
    for name in names {
        if snapshot::is_tmp(&name) || epoch::is_tmp(&name) || floor::is_tmp(&name) {
            let path = disk.path(Dir::Snap, &name);
            disk.remove(Dir::Snap, &name)
                .map_err(|e| StorageError::io("remove", &path, e))?;
            notes.push(RecoveryNote::TmpRemoved { path });
        }
    }
    Ok(())
}
