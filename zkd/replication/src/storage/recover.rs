//! Recovery: loads the newest readable snapshot and replays the transactions after it.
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
//! before it. The sync marker ([`super::sync_marker`]), the name of an unreadable snapshot and the
//! leader's digests can, and the history is then returned as untrusted.
//!
//! That applies only to digests that zkd computed, according to the sync marker. Any other mismatch
//! is only reported, because Apache ZooKeeper's digest can differ for intact data: it depends on
//! the JVM's default charset. Counterpart: `FileTxnSnapLog.restore`, `ZKDatabase.loadDataBase`.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use super::disk::{Dir, Disk};
use super::integrity::{self, IntegrityError};
use super::log_format::{LogRecord, continues_history};
use super::snapshot::{self, LoadedSnapshot};
use super::truncation::TruncatePoint;
use super::txn_log::{LogIndex, LogReader, ScannedLog};
use super::{RecoveryNote, StorageError, StorageOptions};
use crate::ids::{Epoch, Zxid};
use crate::jute::DecodeError;
use crate::planted::{self, Planted};
use crate::record::txn::{TxnDigest, TxnRecord};
use crate::tree::DataTree;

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
    /// The last transaction that the fuzzy snapshot may reflect. The tree is consistent only from
    /// that zxid on.
    pub fuzzy_until: Zxid,
    pub replayed: u64,
    pub replayed_bytes: u64,
    /// The logs that were read to their end.
    pub scanned_logs: Vec<ScannedLog>,
    /// The index of the records that were read.
    pub index: LogIndex,
    /// The integrity problem, if one was found.
    pub integrity_error: Option<IntegrityError>,
    /// Position of the first transaction after `until`, if there is one.
    pub truncate_at: Option<TruncatePoint>,
    /// The error that [`ReadMode::Salvage`] met.
    pub damage: Option<StorageError>,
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
            integrity_error: None,
            truncate_at: None,
            damage: None,
        }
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

/// Reads the history up to and including `until`.
pub(super) fn load<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    until: Option<Zxid>,
    notes: &mut Vec<RecoveryNote>,
) -> Result<ReplayedHistory, StorageError> {
    load_in_mode(disk, options, until, ReadMode::Strict, notes)
}

/// Reads the history like [`load`], as thoroughly as `mode` specifies.
pub(super) fn load_in_mode<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    until: Option<Zxid>,
    mode: ReadMode,
    notes: &mut Vec<RecoveryNote>,
) -> Result<ReplayedHistory, StorageError> {
    let loaded = load_snapshot(disk, until, mode, notes).and_then(|loaded| match loaded {
        None => reject_logs_without_snapshot(disk, options).map(|()| None),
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
        damage,
        last: base.unwrap_or(Zxid::ZERO),
        fuzzy_until: fuzzy_until.unwrap_or(Zxid::ZERO),
        integrity_error: None,
        digest_mismatch: None,
        is_diverged: false,
        first_duplicate_and_count: None,
        recent: VecDeque::new(),
        recent_max: options.commit_log_count,
        recent_bytes: 0,
        replayed: 0,
        replayed_bytes: 0,
        tree,
    };
    replay.run(disk, options, until, base, notes)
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
                Ok(loaded) => match why_snapshot_exceeds_until(&loaded, until) {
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

/// Returns a description if the snapshot may contain transactions after `until`.
///
/// A fuzzy snapshot can contain transactions after the zxid in its name. Recovering from it would
/// bring back what a truncation must remove.
fn why_snapshot_exceeds_until(loaded: &LoadedSnapshot, until: Option<Zxid>) -> Option<String> {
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

/// State of a replay of the transaction logs.
struct Replay {
    mode: ReadMode,
    damage: Option<StorageError>,
    tree: DataTree,
    last: Zxid,
    /// The snapshot's last zxid. Before it, the fuzzy tree matches no single point in the
    /// history, so digests are not compared. The snapshot's own digest is not compared either,
    /// because Apache ZooKeeper writes it while the next transaction is being applied.
    fuzzy_until: Zxid,
    /// The first gap or lost tail that was found.
    integrity_error: Option<IntegrityError>,
    /// Start of the current run of digest mismatches. A later match clears it: a leader's snapshot
    /// may contain transactions after its name, up to an unknown zxid, and the digests agree again
    /// once those are replayed.
    digest_mismatch: Option<IntegrityError>,
    /// Whether that run includes a digest that zkd computed, or follows a skipped snapshot.
    is_diverged: bool,
    /// The first duplicate zxid and the number of duplicates.
    first_duplicate_and_count: Option<(Zxid, u64)>,
    recent: VecDeque<(Zxid, Bytes)>,
    recent_max: usize,
    recent_bytes: usize,
    replayed: u64,
    replayed_bytes: u64,
}

impl Replay {
    fn run<D: Disk>(
        mut self,
        disk: &D,
        options: &StorageOptions,
        until: Option<Zxid>,
        base: Option<Zxid>,
        notes: &mut Vec<RecoveryNote>,
    ) -> Result<ReplayedHistory, StorageError> {
        // With an empty index, every record is validated.
        let index = LogIndex::default();
        let mut logs = LogReader::with_index(disk, Zxid(self.last.0 + 1), &index)?;
        let truncate_at = match self.apply_records(disk, &mut logs, options, until, notes) {
            Err(error) if self.mode != ReadMode::Strict && error.is_damage() => {
                self.damage.get_or_insert(error);
                None
            }
            point => point?,
        };

        let scanned_logs = logs.into_scanned();
        self.report_findings(notes);
        if self.integrity_error.is_none() && truncate_at.is_none() {
            self.integrity_error = integrity::find_lost_tail(
                disk,
                &scanned_logs,
                self.last,
                base,
                options.distributed,
                notes,
            )?;
        }

        // Copy each transaction, so that it does not keep its whole read chunk alive.
        let copy = |(zxid, txn): (Zxid, Bytes)| (zxid, Bytes::copy_from_slice(&txn));
        Ok(ReplayedHistory {
            tree: self.tree,
            last: self.last,
            snapshot_zxid: base,
            fuzzy_until: self.fuzzy_until,
            recent: self.recent.into_iter().map(copy).collect(),
            replayed: self.replayed,
            replayed_bytes: self.replayed_bytes,
            scanned_logs,
            index,
            integrity_error: self
                .integrity_error
                .filter(|_| !planted::is(Planted::HoleBehindEpoch)),
            truncate_at,
            damage: self.damage,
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

            if record.zxid <= self.last {
                self.first_duplicate_and_count
                    .get_or_insert((record.zxid, 0))
                    .1 += 1;
                continue;
            }

            if !continues_history(record.zxid, self.last) {
                return Err(StorageError::Gap {
                    path: disk.path(Dir::Log, logs.file()),
                    offset: record.offset,
                    found: record.zxid,
                    last: self.last,
                });
            }

            let marker = logs.current_marker();
            let preceding = marker.map(|marker| marker.prev_zxid);
            if let Some(missing) = preceding.filter(|zxid| *zxid > self.last) {
                self.integrity_error.get_or_insert(IntegrityError::Hole {
                    path: disk.path(Dir::Log, logs.file()),
                    last: self.last,
                    missing,
                });
            }

            if self.mode == ReadMode::LogsOnly {
                (self.last, self.replayed) = (record.zxid, self.replayed + 1);
                continue;
            }

            self.check_skipped_snapshots(disk, logs.file(), record.zxid)?;
            let zkd_epoch = marker.and_then(|marker| marker.zkd_epoch);
            let digest = self.apply(&record, logs.peek_txns()).map_err(|e| {
                let what = format!("failed to decode transaction {}: {e}", record.zxid);
                StorageError::corrupt(&disk.path(Dir::Log, logs.file()), record.offset, what)
            })?;
            if options.digest_enabled {
                self.compare_digest(record.zxid, digest, zkd_epoch);
            }
        }
        Ok(None)
    }

    /// Assumes a gap before `next` if it starts an epoch, and a snapshot that could not be loaded
    /// lies there. It may come from a SNAP, of which Apache ZooKeeper's logs show no sign. Only a
    /// matching digest proves that nothing is missing.
    fn check_skipped_snapshots<D: Disk>(
        &mut self,
        disk: &D,
        log: &str,
        next: Zxid,
    ) -> Result<(), StorageError> {
        if next.epoch() == self.last.epoch() {
            return Ok(());
        }
        let mut zxids = snapshot::list(disk)?.into_iter().map(|file| file.zxid);
        if let Some(missing) = zxids.find(|&zxid| self.last < zxid && zxid < next) {
            self.is_diverged = true;
            self.digest_mismatch = Some(IntegrityError::Hole {
                path: disk.path(Dir::Log, log),
                last: self.last,
                missing,
            });
        }
        Ok(())
    }

    /// Reports duplicate transactions, and a digest mismatch that lasted until the end.
    fn report_findings(&mut self, notes: &mut Vec<RecoveryNote>) {
        let duplicates = self.first_duplicate_and_count;
        notes.extend(duplicates.map(|(zxid, count)| RecoveryNote::Repeated { zxid, count }));
        match self.digest_mismatch.take() {
            Some(why) if self.is_diverged => {
                self.integrity_error.get_or_insert(why);
            }
            mismatch => notes.extend(mismatch.map(RecoveryNote::DigestMismatchAccepted)),
        }
    }

    /// Applies a transaction to the tree, and returns the digest that it carries. Now and then,
    /// also prefetches the znodes of the `upcoming` transactions.
    fn apply<'a>(
        &mut self,
        record: &LogRecord,
        upcoming: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<TxnDigest>, DecodeError> {
        if self.replayed.is_multiple_of(PREFETCH_TXNS as u64) {
            self.tree.prefetch(upcoming.take(PREFETCH_TXNS));
        }

        let txn = TxnRecord::from_bytes(&record.txn)?;
        // Ignore the result: on a fuzzy tree, the znode may already exist or be gone.
        let _applied = self.tree.apply(&txn, &mut ());
        self.last = record.zxid;
        self.replayed += 1;
        self.replayed_bytes += record.txn.len() as u64;

        if self.recent_max > 0 {
            self.recent_bytes += record.txn.len();
            self.recent.push_back((record.zxid, record.txn.clone()));
            while self.recent.len() > self.recent_max
                || self.recent.len() > 1 && self.recent_bytes > COMMITTED_LOG_BYTES_MAX
            {
                self.recent_bytes -= self.recent.pop_front().map_or(0, |(_, txn)| txn.len());
            }
        }
        Ok(txn.digest)
    }

    /// Compares the tree's digest with the expected digest in the transaction `zxid`.
    fn compare_digest(
        &mut self,
        zxid: Zxid,
        expected: Option<TxnDigest>,
        zkd_epoch: Option<Epoch>,
    ) {
        let known = expected.filter(|digest| digest.version == DIGEST_VERSION);
        let Some(digest) = known.filter(|_| zxid >= self.fuzzy_until) else {
            return;
        };
        let found = self.tree.digest();
        if found == digest.tree_digest {
            self.digest_mismatch = None;
            self.is_diverged = false;
        } else {
            self.is_diverged |= zkd_epoch == Some(zxid.epoch());
            self.digest_mismatch.get_or_insert(IntegrityError::Digest {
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
