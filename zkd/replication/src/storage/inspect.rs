//! Access to the data files for offline tools: lists their contents and locates corruption.
//!
//! Nothing is repaired, so that inspection cannot destroy evidence, and valid records after
//! corruption are still reported. A database is read as a server would read it at its next start,
//! and is written only as the first snapshot of a directory. The caller chooses the directory and
//! checks whether a server is using it. Counterpart: `TxnLogToolkit`, `SnapshotFormatter`.

use zkd_proto::ids::Zxid;
use zkd_state::tree::DataTree;

use super::disk::{Dir, Disk, DiskFile};
use super::log_format::LogRecord;
use super::replay::{ReadMode, ReplayedHistory};
use super::txn_log::{self, FileReader, HeaderStatus, LogEnding, ReadOutcome};
use super::{
    IntegrityError, RecoveryNote, StorageError, StorageOptions, backup, epoch, recover, snapshot,
    sync_marker,
};

/// Returns the names of the transaction logs, oldest first.
///
/// # Errors
/// If the directory cannot be listed.
pub fn log_names<D: Disk>(disk: &D) -> Result<Vec<String>, StorageError> {
    let logs = txn_log::list(disk)?;
    Ok(logs.into_iter().map(|(_, name)| name).collect())
}

/// Returns the names of the snapshots, newest first.
///
/// # Errors
/// If the directory cannot be listed.
pub fn snapshot_names<D: Disk>(disk: &D) -> Result<Vec<String>, StorageError> {
    let files = snapshot::list(disk)?;
    Ok(files.into_iter().map(|file| file.name).collect())
}

/// Item found while scanning a transaction log.
#[derive(Clone, Debug)]
pub enum LogItem {
    /// A transaction with a valid checksum.
    Txn(LogRecord),
    /// Corruption or a gap, which no crash explains.
    Damage {
        /// Offset at which the problem starts.
        offset: u64,
        /// Offset at which scanning continues, or `None` if no valid record follows.
        next: Option<u64>,
        /// Description of the problem.
        what: String,
    },
    /// The end of the transactions.
    End {
        /// Offset after the last valid record.
        offset: u64,
        /// Whether an incomplete write follows, left by a crash or still in progress on a running
        /// server.
        is_torn: bool,
    },
}

/// Scanner for one transaction log that continues past corruption.
#[derive(Debug)]
pub struct LogFileScanner<F> {
    reader: FileReader<F>,
    is_past_header: bool,
    is_finished: bool,
    /// Highest zxid read so far; reset after corruption.
    highest_zxid: Option<Zxid>,
    /// The transaction after a gap, held back until the gap has been reported.
    record_after_gap: Option<LogRecord>,
}

impl<F: DiskFile> LogFileScanner<F> {
    /// Opens a transaction log, which may have any file name.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open<D: Disk<File = F>>(disk: &D, name: &str) -> Result<Self, StorageError> {
        Ok(Self {
            reader: FileReader::open(disk, name)?,
            is_past_header: false,
            is_finished: false,
            highest_zxid: None,
            record_after_gap: None,
        })
    }

    /// Returns the next item, or `None` after the end of the log or after corruption that no valid
    /// record follows.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn next_item(&mut self) -> Result<Option<LogItem>, StorageError> {
        if let Some(record) = self.record_after_gap.take() {
            return Ok(Some(self.accept_txn(record)));
        }
        if self.is_finished {
            return Ok(None);
        }

        let item = match self.read_next() {
            Ok(ReadOutcome::Record(record)) => match self.gap_before(&record) {
                Some(gap) => {
                    self.record_after_gap = Some(record);
                    gap
                }
                None => self.accept_txn(record),
            },
            Ok(ReadOutcome::End(offset, ending)) => {
                self.is_finished = true;
                match ending {
                    LogEnding::Clean | LogEnding::Torn => LogItem::End {
                        offset,
                        is_torn: ending == LogEnding::Torn,
                    },
                    LogEnding::EndsBeforeFsyncedOffset => LogItem::Damage {
                        offset,
                        next: None,
                        what: "the log ends here, but had been fsynced further".to_owned(),
                    },
                }
            }
            Err(StorageError::Corrupt { offset, what, .. }) => {
                let next = self.reader.skip_corruption(offset)?;
                self.is_past_header = true;
                self.is_finished = next.is_none();
                // Do not report the transactions lost to this corruption as a separate gap.
                self.highest_zxid = None;
                LogItem::Damage { offset, next, what }
            }
            Err(error) => return Err(error),
        };
        Ok(Some(item))
    }

    fn read_next(&mut self) -> Result<ReadOutcome, StorageError> {
        if !self.is_past_header && self.reader.read_header()? == HeaderStatus::Torn {
            return Ok(ReadOutcome::End(0, LogEnding::Torn));
        }
        self.is_past_header = true;
        self.reader.next()
    }

    fn accept_txn(&mut self, record: LogRecord) -> LogItem {
        self.highest_zxid = self.highest_zxid.max(Some(record.zxid));
        LogItem::Txn(record)
    }

    /// Returns the gap before `record`, if recovery would reject one there. Duplicate transactions
    /// are not a gap.
    fn gap_before(&self, record: &LogRecord) -> Option<LogItem> {
        let last = self.highest_zxid.filter(|last| record.zxid > *last)?;
        (!super::log_format::continues_history(record.zxid, last)).then(|| LogItem::Damage {
            offset: record.offset,
            next: Some(record.offset),
            what: format!(
                "transaction {} does not follow {last}: the transactions between them are missing",
                record.zxid
            ),
        })
    }
}

/// Reads the database that a server would start with: the newest snapshot and the transactions
/// after it, up to and including `until` if given. Also returns the recovery notes.
///
/// # Errors
/// If there is no database, a server would reject or distrust it, the files are only part of it, or
/// `until` is not in its history.
pub fn read_database<D: Disk>(
    disk: &D,
    until: Option<Zxid>,
) -> Result<(DataTree, Vec<RecoveryNote>), StorageError> {
    backup::reject_incomplete(disk)?;

    let options = StorageOptions {
        distributed: epoch::has_joined_ensemble(disk)?,
        commit_log_count: 0,
        ..StorageOptions::default()
    };
    let mut notes = Vec::new();
    let layout_error = |what| StorageError::Layout {
        path: disk.path(Dir::Log, ""),
        what,
    };

    let loaded = recover::load(disk, &options, until, ReadMode::Strict, &mut notes);
    let (history, found) = match (loaded, until) {
        (Err(StorageError::NoSnapshot { .. }), Some(until)) => {
            return Err(layout_error(format!(
                "no readable snapshot is as old as transaction {until}: the tree of that time \
                 cannot be rebuilt"
            )));
        }
        (loaded, _) => loaded?,
    };

    if let Some(why) = found.defect {
        return Err(StorageError::Untrusted(why));
    }
    // A server goes on after such a mismatch. A copy must not, because it would hide the gap.
    for note in &notes {
        if let RecoveryNote::DigestMismatchAccepted(why) = note
            && history.tree.znodes().all(|(path, _)| path.is_ascii())
        {
            return Err(StorageError::Untrusted(why.clone()));
        }
    }

    if history.snapshot_zxid.is_none() && history.replayed == 0 {
        return Err(layout_error("there is no database here".to_owned()));
    }
    if until.is_none() {
        reject_incomplete_history(disk, &history, &mut notes)?;
    }

    match until {
        Some(until) if until != history.last => Err(layout_error(format!(
            "transaction {until} is not in the history; the last one before it is {}",
            history.last
        ))),
        _ => Ok((history.tree, notes)),
    }
}

/// Fails if other files prove that the history went further than it could be read.
fn reject_incomplete_history<D: Disk>(
    disk: &D,
    history: &ReplayedHistory,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(), StorageError> {
    let last = history.last;
    let partial = |evidence: String| StorageError::Layout {
        path: disk.path(Dir::Log, ""),
        what: format!(
            "incomplete database: {evidence}. Add the missing transaction logs, or use `zkd backup \
             --until {last}` to accept the earlier state"
        ),
    };

    for note in notes.iter() {
        if let RecoveryNote::Shorter(why) = note {
            return Err(partial(why.to_string()));
        }
    }

    // A running server may have finished another snapshot since the history was read.
    let skipped = snapshot::list(disk)?.into_iter().filter(|file| {
        let skipped = disk.path(Dir::Snap, &file.name);
        let mut notes = notes.iter();
        notes.any(
            |note| matches!(note, RecoveryNote::SnapshotSkipped { path, .. } if *path == skipped),
        )
    });
    let reached = skipped
        .map(|file| file.zxid)
        .fold(history.fuzzy_until, Zxid::max);
    if reached > last {
        return Err(partial(format!(
            "a snapshot reaches transaction {reached}, but the logs end at {last}"
        )));
    }

    // Copying the files of a running server can yield a log that is shorter than its sync marker
    // records.
    if let Some(log) = history
        .scanned_logs
        .last()
        .filter(|log| log.marker.is_none())
        && let Some(marker) =
            sync_marker::read(disk, &log.name)?.filter(|marker| marker.last_fsynced_zxid > last)
    {
        notes.push(RecoveryNote::Shorter(IntegrityError::LostEnd {
            path: disk.path(Dir::Log, &log.name),
            offset: Some(log.records_end),
            last,
            synced: marker.last_fsynced_zxid,
        }));
    }
    Ok(())
}
