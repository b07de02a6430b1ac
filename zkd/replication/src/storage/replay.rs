//! Loads the newest readable snapshot and replays the transactions after it.
//!
//! Invariant: the recovered history has no gaps. Each replayed transaction must directly follow the
//! previous one or the snapshot, and a new epoch must start with its first transaction. A lost
//! file, a corrupt snapshot or a truncated log therefore cannot silently produce a tree that lacks
//! committed writes, which a leader would then copy to its learners. Apache ZooKeeper checks
//! consecutive transactions since 3.9.4, and not at all before.
//!
//! A transaction at or below the last zxid is skipped, because some servers log a zxid twice. So is
//! corruption among the transactions that the snapshot contains.
//!
//! The first transaction of a new epoch may follow any zxid, so zxids alone cannot reveal a gap
//! before it. The sync marker ([`super::sync_marker`]), the name of an unreadable snapshot, records
//! after a hole and the leader's digests can. This module records such facts, and
//! [`super::completeness`] judges them. Counterpart: `FileTxnSnapLog.restore`.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::jute::DecodeError;
use zkd_proto::record::txn::{TxnDigest, TxnRecordRef};
use zkd_state::tree::DataTree;

use super::corruption::find_next_valid_record;
use super::disk::{Dir, Disk};
use super::integrity::IntegrityError;
use super::log_format::{LogRecord, continues_history};
use super::snapshot::{self, LoadedSnapshot};
use super::truncation::TruncatePoint;
use super::txn_log::{LogEnding, LogIndex, LogReader, ScannedLog};
use super::{RecoveryNote, StorageError, StorageOptions, backup};

/// Maximum number of snapshots that recovery tries, newest first, as in Apache ZooKeeper.
const SNAPSHOT_ATTEMPTS_MAX: usize = 100;
/// Bytes of the newest transactions that are kept for the committed log.
const COMMITTED_LOG_BYTES_MAX: usize = 4 << 20;
/// Number of transactions whose znodes are loaded into the CPU cache together.
const PREFETCH_TXNS: usize = 64;
/// The only digest version that is compared.
const DIGEST_VERSION: i32 = 2;

/// Result of loading a snapshot and replaying the transaction logs.
#[derive(Debug)]
pub(super) struct ReplayedHistory {
    pub tree: DataTree,
    /// Zxid of the last transaction in the tree.
    pub last: Zxid,
    /// Zxid of the snapshot that replay started from, or `None` if there was none.
    pub snapshot_zxid: Option<Zxid>,
    /// The newest replayed transactions, at most `commit_log_count` of them.
    pub recent: Vec<(Zxid, Bytes)>,
    /// The last transaction that the fuzzy snapshot may reflect. Before it, the tree matches no
    /// single point in the history, so digests are not compared. The snapshot's own digest is not
    /// compared either, because Apache ZooKeeper writes it while the next transaction is applied.
    pub fuzzy_until: Zxid,
    pub replayed: u64,
    pub replayed_bytes: u64,
    /// The logs that were read to their end.
    pub scanned_logs: Vec<ScannedLog>,
    /// The index of the records that were read.
    pub index: LogIndex,
    /// The first gap before a log, according to its sync marker.
    pub gap: Option<IntegrityError>,
    /// A possible gap before a new epoch that no later digest has ruled out.
    pub suspected_gap: Option<IntegrityError>,
    /// Start of the run of digest mismatches that lasts until the end. A match ends a run: a
    /// leader's snapshot may contain transactions after its name, up to an unknown zxid, and the
    /// digests agree again once those are replayed.
    pub digest_mismatch: Option<IntegrityError>,
    /// Whether that run includes a digest that zkd computed, according to the sync marker.
    pub has_mismatch_with_zkd_digest: bool,
    /// The torn logs in which valid records follow the torn part.
    pub holes: Vec<LogHole>,
    /// Position of the first transaction after `until`, if there is one.
    pub truncate_at: Option<TruncatePoint>,
    /// The error that [`ReadMode::Salvage`] met.
    pub damage: Option<StorageError>,
}

/// Invalid bytes in a transaction log that valid records follow. They are either a torn batch, or
/// damage that no sync marker reveals.
#[derive(Debug)]
pub(super) struct LogHole {
    pub log_name: String,
    /// Zxid of the log's last valid record.
    last_zxid: Zxid,
}

/// How thoroughly the history is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// As a server reads it.
    Strict,
    /// Up to the first corruption or gap, and without a snapshot if none is readable.
    Salvage,
    /// Like `Salvage`, but without building a tree. Corruption inside a snapshot and digest
    /// mismatches go unnoticed.
    LogsOnly,
}

impl ReplayedHistory {
    /// Returns the history of a server without a database.
    pub(super) fn empty() -> Self {
        Self {
            tree: DataTree::new(),
            last: Zxid::ZERO,
            snapshot_zxid: None,
            recent: Vec::new(),
            fuzzy_until: Zxid::ZERO,
            replayed: 0,
            replayed_bytes: 0,
            scanned_logs: Vec::new(),
            index: LogIndex::default(),
            gap: None,
            suspected_gap: None,
            digest_mismatch: None,
            has_mismatch_with_zkd_digest: false,
            holes: Vec::new(),
            truncate_at: None,
            damage: None,
        }
    }

    /// Returns true if a snapshot or a transaction was read.
    pub(super) fn has_files(&self) -> bool {
        self.snapshot_zxid.is_some() || self.replayed > 0
    }

    /// Returns true unless the history is empty, or a sync marker shows that zkd's digests bound
    /// this server in the epoch of its last transaction.
    pub(super) fn may_end_with_apache_txns(&self) -> bool {
        let mut logs = self.scanned_logs.iter().rev();
        let newest = logs.find_map(|log| Some((log.last_zxid_and_offset?.0, log.marker)));
        let is_from_zkd = newest.is_some_and(|(zxid, marker)| {
            zxid == self.last && marker.and_then(|marker| marker.zkd_epoch) == Some(zxid.epoch())
        });
        self.last > Zxid::ZERO && !is_from_zkd
    }

    /// Returns the number of logs that have transactions after the snapshot.
    pub(super) fn replayed_log_count(&self) -> usize {
        let ends = self
            .scanned_logs
            .iter()
            .flat_map(|log| log.last_zxid_and_offset);
        ends.filter(|(last, _)| Some(*last) > self.snapshot_zxid)
            .count()
    }
}

/// Reads the history up to and including `until`, as thoroughly as `mode` specifies.
pub(super) fn replay<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    until: Option<Zxid>,
    mode: ReadMode,
    notes: &mut Vec<RecoveryNote>,
) -> Result<ReplayedHistory, StorageError> {
    let loaded = load_snapshot(disk, until, mode, notes).and_then(|loaded| match loaded {
        None => reject_logs_without_snapshot(disk, options)
            .and_then(|()| reject_marker_without_snapshot(disk, options))
            .map(|()| None),
        loaded => Ok(loaded),
    });
    let (loaded, damage) = match loaded {
        Err(error) if mode != ReadMode::Strict && error.is_damage() => (None, Some(error)),
        loaded => (loaded?, None),
    };

    let base = loaded.as_ref().map(|(tree, _)| tree.last_processed_zxid());
    let (tree, fuzzy_until) = loaded.unwrap_or_else(|| (DataTree::new(), None));
    let replay = Replay {
        mode,
        history: ReplayedHistory {
            tree,
            last: base.unwrap_or(Zxid::ZERO),
            snapshot_zxid: base,
            fuzzy_until: fuzzy_until.unwrap_or(Zxid::ZERO),
            damage,
            ..ReplayedHistory::empty()
        },
        first_duplicate_and_count: None,
        searched_log_count: 0,
        recent: VecDeque::new(),
        recent_max: options.commit_log_count,
        recent_bytes: 0,
    };
    replay.run(disk, options, until, notes)
}

/// Loads the newest readable snapshot that does not extend beyond `until`. Returns `None` if there
/// is no snapshot, or only an unreadable one at zxid 0. The zxid is the last that the tree may
/// reflect.
fn load_snapshot<D: Disk>(
    disk: &D,
    until: Option<Zxid>,
    mode: ReadMode,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Option<(DataTree, Option<Zxid>)>, StorageError> {
    let mut newest_error = None;
    let mut only_empty = true;
    let files = snapshot::list(disk)?;
    let files = files
        .iter()
        .filter(|file| until.is_none_or(|until| file.zxid <= until));

    for file in files.take(SNAPSHOT_ATTEMPTS_MAX) {
        let path = disk.path(Dir::Snap, &file.name);
        let why = match snapshot::find_defect(disk, &file.name) {
            // A tool may only lack the server's permissions.
            Err(e) if mode != ReadMode::Strict && e.kind() == io::ErrorKind::PermissionDenied => {
                return Err(StorageError::io("read", &path, e));
            }
            Err(e) => e.to_string(),
            Ok(Some(why)) => why,
            Ok(None) if mode == ReadMode::LogsOnly => {
                let mut tree = DataTree::new();
                tree.set_last_processed_zxid(file.zxid);
                return Ok(Some((tree, None)));
            }
            Ok(None) => match snapshot::load(disk, file) {
                Ok(loaded) => match why_snapshot_is_unusable(&loaded, until) {
                    None => return Ok(Some((loaded.tree, loaded.trailers.fuzzy_until))),
                    Some(why) => why,
                },
                Err(e) => e.to_string(),
            },
        };

        only_empty &= file.zxid == Zxid::ZERO;
        newest_error.get_or_insert_with(|| format!("{}: {why}", path.display()));
        notes.push(RecoveryNote::SnapshotSkipped { path, why });
    }

    match newest_error {
        // An unreadable snapshot at zxid 0 is harmless: it held an empty tree, and a crash during
        // the first start can leave it.
        Some(why) if !only_empty => Err(StorageError::NoSnapshot {
            path: disk.path(Dir::Snap, ""),
            what: format!("none of the snapshots can be read; the newest is {why}"),
        }),
        _ => Ok(None),
    }
}

/// Returns a description if the snapshot ends before the zxid in its name, as an older copy does, or
/// if it may contain transactions after `until`.
///
/// A fuzzy snapshot can contain transactions after the zxid in its name. Recovering from it would
/// bring back what a truncation must remove.
fn why_snapshot_is_unusable(loaded: &LoadedSnapshot, until: Option<Zxid>) -> Option<String> {
    let named = loaded.tree.last_processed_zxid();
    if let Some(last) = loaded.trailers.last_zxid.filter(|last| *last < named) {
        return Some(format!(
            "its contents end at {last}, before the zxid in its name; it may be an older copy"
        ));
    }

    let zxid = loaded.trailers.fuzzy_until?;
    let until = until.filter(|until| zxid > *until)?;
    Some(format!(
        "it may contain transactions up to {zxid}, which is after {until}"
    ))
}

/// Fails if there are transactions although there is no snapshot, unless `snapshot.trust.empty` is
/// set. The logs may have been purged, so replaying them on an empty tree could lose data.
fn reject_logs_without_snapshot<D: Disk>(
    disk: &D,
    options: &StorageOptions,
) -> Result<(), StorageError> {
    if options.trust_empty_snapshot {
        return Ok(());
    }
    let mut logs = LogReader::new(disk, Zxid::ZERO)?;
    if logs.next_record()?.is_some() {
        return Err(StorageError::NoSnapshot {
            path: disk.path(Dir::Snap, ""),
            what: "No snapshot found, but there are log entries".to_owned(),
        });
    }
    Ok(())
}

/// Fails if a standalone server has lost the snapshot of a restore. A member votes as an empty one.
fn reject_marker_without_snapshot<D: Disk>(
    disk: &D,
    options: &StorageOptions,
) -> Result<(), StorageError> {
    let may_be_empty = options.distributed || options.initialize || options.trust_empty_snapshot;
    match backup::find_finished_marker(disk) {
        Some(name) if !may_be_empty => Err(StorageError::NoSnapshot {
            path: disk.path(Dir::Snap, name),
            what: "a backup was restored into this directory, but there is no snapshot".to_owned(),
        }),
        _ => Ok(()),
    }
}

/// State of a replay of the transaction logs.
struct Replay {
    mode: ReadMode,
    history: ReplayedHistory,
    /// The first duplicate zxid and the number of duplicates.
    first_duplicate_and_count: Option<(Zxid, u64)>,
    /// Number of scanned logs that have been searched for holes.
    searched_log_count: usize,
    recent: VecDeque<(Zxid, Bytes)>,
    recent_max: usize,
    recent_bytes: usize,
}

impl Replay {
    fn run<D: Disk>(
        mut self,
        disk: &D,
        options: &StorageOptions,
        until: Option<Zxid>,
        notes: &mut Vec<RecoveryNote>,
    ) -> Result<ReplayedHistory, StorageError> {
        // With an empty index, every record is validated.
        let first = Zxid(self.history.last.0 + 1);
        let mut logs = LogReader::with_index(disk, first, &self.history.index)?;
        let applied = self.apply_records(disk, &mut logs, options, until, notes);
        let applied = applied.and_then(|point| self.find_holes(disk, &logs).map(|()| point));
        match applied {
            Err(error) if self.mode != ReadMode::Strict && error.is_damage() => {
                self.history.damage.get_or_insert(error);
            }
            point => self.history.truncate_at = point?,
        }

        let duplicates = self.first_duplicate_and_count;
        notes.extend(duplicates.map(|(zxid, count)| RecoveryNote::Repeated { zxid, count }));

        // Copy each transaction, so that it does not keep its whole read chunk alive.
        let copy = |(zxid, txn): (Zxid, Bytes)| (zxid, Bytes::copy_from_slice(&txn));
        Ok(ReplayedHistory {
            recent: self.recent.into_iter().map(copy).collect(),
            scanned_logs: logs.into_scanned(),
            ..self.history
        })
    }

    /// Applies the records up to `until`, and returns the position of the next one.
    fn apply_records<D: Disk>(
        &mut self,
        disk: &D,
        logs: &mut LogReader<D>,
        options: &StorageOptions,
        until: Option<Zxid>,
        notes: &mut Vec<RecoveryNote>,
    ) -> Result<Option<TruncatePoint>, StorageError> {
        while let Some(record) = next_needed_record(logs, notes)? {
            if until.is_some_and(|until| record.zxid > until) {
                return Ok(Some(TruncatePoint {
                    name: logs.file().to_owned(),
                    offset: record.offset,
                }));
            }

            if record.zxid <= self.history.last {
                self.first_duplicate_and_count
                    .get_or_insert((record.zxid, 0))
                    .1 += 1;
                continue;
            }

            if !continues_history(record.zxid, self.history.last) {
                return Err(StorageError::Gap {
                    path: disk.path(Dir::Log, logs.file()),
                    offset: record.offset,
                    found: record.zxid,
                    last: self.history.last,
                });
            }

            let marker = logs.current_marker();
            let preceding = marker.map(|marker| marker.prev_zxid);
            if let Some(missing) = preceding.filter(|zxid| *zxid > self.history.last) {
                self.history.gap.get_or_insert(IntegrityError::Hole {
                    path: disk.path(Dir::Log, logs.file()),
                    last: self.history.last,
                    missing,
                });
            }

            if self.mode == ReadMode::LogsOnly {
                self.history.last = record.zxid;
                self.history.replayed += 1;
                continue;
            }

            let zkd_epoch = marker.and_then(|marker| marker.zkd_epoch);
            if record.zxid.epoch() != self.history.last.epoch() {
                self.suspect_gap_before_epoch(disk, logs, record.zxid)?;
            }

            let LogRecord { zxid, txn, offset } = record;
            let digest = self.apply(zxid, txn, logs.peek_txns()).map_err(|e| {
                let what = format!("failed to decode transaction {zxid}: {e}");
                StorageError::corrupt(&disk.path(Dir::Log, logs.file()), offset, what)
            })?;
            if options.digest_enabled {
                self.compare_digest(zxid, digest, zkd_epoch);
            }
        }
        Ok(None)
    }

    /// Suspects a gap before `next`, which starts an epoch, if a snapshot that could not be loaded
    /// or a record after a hole lies there. The snapshot may come from a SNAP, of which Apache
    /// ZooKeeper's logs show no sign. Only a matching digest proves that nothing is missing.
    #[cold]
    fn suspect_gap_before_epoch<D: Disk>(
        &mut self,
        disk: &D,
        logs: &LogReader<D>,
        next: Zxid,
    ) -> Result<(), StorageError> {
        self.find_holes(disk, logs)?;

        let last = self.history.last;
        let of_snapshots = snapshot::list(disk)?.into_iter().map(|file| file.zxid);
        let of_holes = self.history.holes.iter().map(|hole| hole.last_zxid);
        let mut unreplayed = of_snapshots.chain(of_holes);
        if let Some(missing) = unreplayed.find(|&zxid| last < zxid && zxid < next) {
            self.history.suspected_gap = Some(IntegrityError::Hole {
                path: disk.path(Dir::Log, logs.file()),
                last,
                missing,
            });
        }
        Ok(())
    }

    /// Searches the torn logs that have been read since the last call for further valid records.
    fn find_holes<D: Disk>(&mut self, disk: &D, logs: &LogReader<D>) -> Result<(), StorageError> {
        let unsearched = &logs.scanned()[self.searched_log_count..];
        self.searched_log_count += unsearched.len();

        for log in unsearched
            .iter()
            .filter(|log| log.ending == LogEnding::Torn)
        {
            let found = last_zxid_after_torn_part(disk, log)
                .map_err(|e| StorageError::io("read", &disk.path(Dir::Log, &log.name), e))?;
            self.history.holes.extend(found.map(|last_zxid| LogHole {
                log_name: log.name.clone(),
                last_zxid,
            }));
        }
        Ok(())
    }

    /// Applies a transaction to the tree, and returns the digest that it carries. Now and then,
    /// also prefetches the znodes of the `upcoming` transactions.
    fn apply<'a>(
        &mut self,
        zxid: Zxid,
        txn: Bytes,
        upcoming: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<TxnDigest>, DecodeError> {
        if self.history.replayed.is_multiple_of(PREFETCH_TXNS as u64) {
            self.history.tree.prefetch(upcoming.take(PREFETCH_TXNS));
        }

        let record = TxnRecordRef::from_slice(&txn)?;
        let digest = record.digest;
        self.history.tree.replay(&record);
        self.history.last = zxid;
        self.history.replayed += 1;
        self.history.replayed_bytes += txn.len() as u64;

        if self.recent_max > 0 {
            self.recent_bytes += txn.len();
            self.recent.push_back((zxid, txn));
            while self.recent.len() > self.recent_max
                || self.recent.len() > 1 && self.recent_bytes > COMMITTED_LOG_BYTES_MAX
            {
                self.recent_bytes -= self.recent.pop_front().map_or(0, |(_, txn)| txn.len());
            }
        }
        Ok(digest)
    }

    /// Compares the tree's digest with the expected digest in the transaction `zxid`.
    fn compare_digest(
        &mut self,
        zxid: Zxid,
        expected: Option<TxnDigest>,
        zkd_epoch: Option<Epoch>,
    ) {
        let known = expected.filter(|digest| digest.version == DIGEST_VERSION);
        let Some(digest) = known.filter(|_| zxid >= self.history.fuzzy_until) else {
            return;
        };
        let found = self.history.tree.digest();
        if found == digest.tree_digest {
            self.history.digest_mismatch = None;
            self.history.has_mismatch_with_zkd_digest = false;
            self.history.suspected_gap = None;
        } else {
            self.history.has_mismatch_with_zkd_digest |= zkd_epoch == Some(zxid.epoch());
            self.history
                .digest_mismatch
                .get_or_insert(IntegrityError::Digest {
                    zxid,
                    found,
                    expected: digest.tree_digest,
                });
        }
    }
}

/// Returns the next record after the snapshot. Corruption before those records is only reported: a
/// learner does not read its old log when it installs a snapshot, so it cannot remove it then.
#[inline]
fn next_needed_record<D: Disk>(
    logs: &mut LogReader<D>,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Option<LogRecord>, StorageError> {
    loop {
        match logs.next_record() {
            Err(StorageError::Corrupt { path, offset, .. })
                if logs.skip_corruption_before_start(offset)? =>
            {
                notes.push(RecoveryNote::CorruptionSkipped { path, offset });
            }
            next => return next,
        }
    }
}

/// Returns the zxid of the last valid record after the place where a torn log's records end.
fn last_zxid_after_torn_part<D: Disk>(disk: &D, log: &ScannedLog) -> io::Result<Option<Zxid>> {
    let file = disk.open(Dir::Log, &log.name)?;
    let mut last = None;
    let mut offset = log.records_end + 1;
    while let Some(found) = find_next_valid_record(&file, offset, log.size)? {
        offset = found + 1;
        let mut at = found;
        while let Some((record, next)) = LogRecord::read_at(&file, log.size, at)? {
            last = last.max(Some(record.zxid));
            (at, offset) = (next, next);
        }
    }
    Ok(last)
}
