//! From files to a tree: the newest snapshot that can be read, and every txn behind it.
//!
//! The law: a history has no holes. Each replayed txn must follow the one before it, or the snapshot
//! if it is the first; the first of a later epoch must be its first txn. So whatever damage takes a
//! piece out of the middle, a lost file, a corrupt snapshot, a log that ended early, is an error and
//! not a smaller tree. (Apache 3.9.4 and later check the txns among each other, earlier ones not at
//! all.) A txn at or below the last one is skipped: servers exist that log one zxid twice.
//!
//! A later epoch's first txn may follow any txn, so it hides a hole. What tells of it is the mark beside the log
//! ([`super::synced`]) and the digests that the leader noted; then the history is handed out as untrusted.
//! Counterpart: `FileTxnSnapLog.restore`, `ZKDatabase.loadDataBase`.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use super::disk::{Dir, Disk, DiskFile, read_full};
use super::snapshot::{self, Loaded};
use super::synced::{self, Synced};
use super::trust::{self, Trust, Untrusted};
use super::txn_log::{self, Ending, LogReader, LogRecord, PassedLog};
use super::{RecoveryNote, StorageError, StorageOptions};
use crate::ids::Zxid;
use crate::jute::DecodeError;
use crate::planted::{self, Planted};
use crate::record::persistence::FileHeader;
use crate::record::txn::{TxnDigest, TxnRecord};
use crate::tree::DataTree;

/// How many snapshots are tried, newest first, as in Apache.
const SNAPSHOTS_TRIED: usize = 100;
/// Bytes of the newest transactions that are kept for the committed log.
const RECENT_BYTES_MAX: usize = 4 << 20;
/// The only formula of digests that is compared.
const DIGEST_VERSION: i32 = 2;
/// How much of the newest log is written anew if nobody knows how far it was synced: more than waits for one sync.
const REWRITE_MAX: u64 = 64 * 1024 * 1024;
/// How much of that at once.
const REWRITE_STEP: usize = 1024 * 1024;

/// What the files hold.
#[derive(Debug)]
pub(super) struct History {
    pub tree: DataTree,
    /// The last txn in the tree.
    pub last: Zxid,
    /// The snapshot it was built on; `None` if there is no database yet.
    pub base: Option<Zxid>,
    /// The last replayed txns, at most as many as asked for.
    pub recent: Vec<(Zxid, Bytes)>,
    /// The last txn that the snapshot may reflect. The tree is consistent only from there on.
    pub fuzzy_until: Zxid,
    pub replayed: u64,
    pub replayed_bytes: u64,
    /// The logs that were read to their ends.
    pub passed: Vec<PassedLog>,
    /// Why all this must not be trusted.
    pub untrusted: Option<Untrusted>,
    /// The first txn beyond the limit, if there was a limit and a txn beyond it.
    pub cut: Option<Cut>,
}

/// Where a log has to be cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub name: String,
    pub offset: u64,
}

/// Reads the history up to and including `until`.
pub(super) fn load<D: Disk>(
    disk: &D,
    options: &StorageOptions,
    until: Option<Zxid>,
    notes: &mut Vec<RecoveryNote>,
) -> Result<History, StorageError> {
    let loaded = match load_snapshot(disk, until, notes)? {
        Some(loaded) => Some(loaded),
        None => {
            refuse_without_snapshot(disk, options)?;
            None
        }
    };
    let base = loaded.as_ref().map(|l| l.tree.last_processed_zxid());
    let Loaded { tree, digest } = loaded.unwrap_or_else(|| Loaded {
        tree: DataTree::new(),
        digest: None,
    });
    let replay = Replay {
        last: base.unwrap_or(Zxid::ZERO),
        fuzzy_until: digest.map_or(Zxid::ZERO, |(zxid, _)| zxid),
        untrusted: None,
        differs: None,
        repeated: None,
        recent: VecDeque::new(),
        recent_max: options.commit_log_count,
        recent_bytes: 0,
        replayed: 0,
        replayed_bytes: 0,
        tree,
    };
    replay.run(disk, options, until, base, notes)
}

/// The newest snapshot not beyond `until` that can be read, or `None` if there is none at all.
fn load_snapshot<D: Disk>(
    disk: &D,
    until: Option<Zxid>,
    notes: &mut Vec<RecoveryNote>,
) -> Result<Option<Loaded>, StorageError> {
    let mut last_error = None;
    let mut only_empty = true;
    let files = snapshot::list(disk)?;
    let files = files
        .iter()
        .filter(|file| until.is_none_or(|until| file.zxid <= until));
    for file in files.take(SNAPSHOTS_TRIED) {
        let path = disk.path(Dir::Snap, &file.name);
        let why = match snapshot::implausible(disk, &file.name) {
            Err(e) => e.to_string(),
            Ok(Some(why)) => why,
            Ok(None) => match snapshot::load(disk, file) {
                Ok(loaded) => match goes_beyond(&loaded, until) {
                    None => return Ok(Some(loaded)),
                    Some(why) => why,
                },
                Err(e) => e.to_string(),
            },
        };
        only_empty &= file.zxid == Zxid::ZERO;
        last_error.get_or_insert_with(|| format!("{}: {why}", path.display()));
        notes.push(RecoveryNote::SnapshotSkipped { path, why });
    }
    match last_error {
        // A crash during the very first start; there is nothing in the snapshot of zxid 0.
        Some(why) if !only_empty => Err(StorageError::NoSnapshot {
            path: disk.path(Dir::Snap, ""),
            what: format!("none of the snapshots can be read, the newest because of {why}"),
        }),
        _ => Ok(None),
    }
}

/// A snapshot is written while txns are applied, so it may show some that are behind its name; one that
/// may show what is to be forgotten is of no use.
fn goes_beyond(loaded: &Loaded, until: Option<Zxid>) -> Option<String> {
    let (zxid, _) = loaded.digest?;
    let until = until.filter(|until| zxid > *until)?;
    Some(format!(
        "it may show txns up to {zxid}, which are behind {until}"
    ))
}

/// Without a snapshot there must be no txns either.
fn refuse_without_snapshot<D: Disk>(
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
            what: "there are txn logs but no snapshot".to_owned(),
        });
    }
    Ok(())
}

/// A replay under way.
struct Replay {
    tree: DataTree,
    last: Zxid,
    /// Before the zxid of the snapshot's digest the tree is that of no moment, and no digest is
    /// compared. Nor is the snapshot's own: Apache writes it while the next txn is being applied.
    fuzzy_until: Zxid,
    /// The first reason not to trust the history.
    untrusted: Option<Untrusted>,
    /// The first txn since which the tree's digest is not the leader's. A snapshot that came from a leader may show txns behind
    /// its name, and nothing says up to which: once they are replayed too, the digests are the same again.
    differs: Option<Untrusted>,
    /// The first skipped zxid and how many there were.
    repeated: Option<(Zxid, u64)>,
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
    ) -> Result<History, StorageError> {
        let mut cut = None;
        let mut logs = LogReader::new(disk, Zxid(self.last.0 + 1))?;
        while let Some(record) = logs.next_record()? {
            if until.is_some_and(|until| record.zxid > until) {
                cut = Some(Cut {
                    name: logs.file().to_owned(),
                    offset: record.offset,
                });
                break;
            }
            if record.zxid <= self.last {
                self.repeated.get_or_insert((record.zxid, 0)).1 += 1;
                continue;
            }
            if !follows(record.zxid, self.last) {
                return Err(StorageError::Gap {
                    path: disk.path(Dir::Log, logs.file()),
                    offset: record.offset,
                    found: record.zxid,
                    last: self.last,
                });
            }
            if let Some(missing) = logs.behind().filter(|behind| *behind > self.last) {
                self.untrusted.get_or_insert(Untrusted::Hole {
                    path: disk.path(Dir::Log, logs.file()),
                    last: self.last,
                    missing,
                });
            }
            self.apply(&record, options.digest_enabled).map_err(|e| {
                StorageError::corrupt(
                    &disk.path(Dir::Log, logs.file()),
                    record.offset,
                    format!("txn {} cannot be read: {e}", record.zxid),
                )
            })?;
        }
        let passed = logs.passed();
        self.untrusted = self.untrusted.or(self.differs);
        if self.untrusted.is_none() && cut.is_none() {
            self.untrusted =
                trust::lost_end(disk, &passed, self.last, base, options.distributed, notes)?;
        }
        notes.extend(
            self.repeated
                .map(|(zxid, count)| RecoveryNote::Repeated { zxid, count }),
        );
        Ok(History {
            tree: self.tree,
            last: self.last,
            base,
            fuzzy_until: self.fuzzy_until,
            // Copies of their own, so that a txn does not keep the chunk it was read with.
            recent: self
                .recent
                .into_iter()
                .map(|(zxid, txn)| (zxid, Bytes::copy_from_slice(&txn)))
                .collect(),
            replayed: self.replayed,
            replayed_bytes: self.replayed_bytes,
            passed,
            untrusted: self
                .untrusted
                .filter(|_| !planted::is(Planted::HoleBehindEpoch)),
            cut,
        })
    }

    fn apply(&mut self, record: &LogRecord, digests: bool) -> Result<(), DecodeError> {
        let txn = TxnRecord::from_bytes(&record.txn)?;
        // Whether it succeeds is not looked at: over a fuzzy tree a node may be there or gone.
        let _applied = self.tree.apply(&txn, &mut ());
        self.last = record.zxid;
        self.replayed += 1;
        self.replayed_bytes += record.txn.len() as u64;
        if digests {
            self.compare(record.zxid, txn.digest);
        }
        if self.recent_max > 0 {
            self.recent_bytes += record.txn.len();
            self.recent.push_back((record.zxid, record.txn.clone()));
            while self.recent.len() > self.recent_max
                || self.recent.len() > 1 && self.recent_bytes > RECENT_BYTES_MAX
            {
                self.recent_bytes -= self.recent.pop_front().map_or(0, |(_, txn)| txn.len());
            }
        }
        Ok(())
    }

    /// Compares the tree's digest with the leader's after a txn.
    fn compare(&mut self, zxid: Zxid, of_txn: Option<TxnDigest>) {
        let known = of_txn.filter(|digest| digest.version == DIGEST_VERSION);
        let Some(digest) = known.filter(|_| zxid >= self.fuzzy_until) else {
            return;
        };
        let found = self.tree.digest();
        if found == digest.tree_digest {
            self.differs = None;
        } else {
            self.differs.get_or_insert(Untrusted::Digest {
                zxid,
                found,
                expected: digest.tree_digest,
            });
        }
    }
}

/// Whether `zxid` continues a history that ends at `last`: the next counter, or the first txn of a
/// later epoch. (A counter of 0 is what Apache gives a request it cannot decode before the first txn
/// of its epoch.)
pub(super) fn follows(zxid: Zxid, last: Zxid) -> bool {
    zxid.follows(last) && (zxid.epoch() == last.epoch() || zxid.counter() <= 1)
}

/// Cuts torn tails off and removes logs that never got their header, so that no later start and no
/// other server has to judge them.
pub(super) fn repair<D: Disk>(
    disk: &D,
    passed: &[PassedLog],
    force_sync: bool,
    notes: &mut Vec<RecoveryNote>,
) -> Result<(), StorageError> {
    let mut removed = false;
    for log in passed.iter().filter(|log| log.ending == Ending::Torn) {
        let path = disk.path(Dir::Log, &log.name);
        if log.synced.is_some_and(|synced| synced.end > log.end) {
            synced::remove(disk, &log.name)?;
        }
        if log.end == 0 {
            disk.remove(Dir::Log, &log.name)
                .map_err(|e| StorageError::io("remove", &path, e))?;
            removed = true;
            notes.push(RecoveryNote::UnfinishedLog { path });
        } else {
            cut_file(disk, &log.name, log.end, force_sync)?;
            notes.push(RecoveryNote::TornTail {
                path,
                offset: log.end,
            });
        }
    }
    if removed && force_sync {
        disk.sync_dir(Dir::Log)
            .map_err(|e| StorageError::io("sync", &disk.path(Dir::Log, ""), e))?;
    }
    Ok(())
}

/// Makes durable what an earlier life of the server wrote, and notes that it is. One that was killed leaves txns behind
/// that were never synced: they are read at the next start, and would be promised on although a power cut could still
/// take them. What speaks against an untrusted history is left to do so.
pub(super) fn make_durable<D: Disk>(
    disk: &D,
    passed: &[PassedLog],
    trust: Trust,
) -> Result<(), StorageError> {
    // Remove the marks of missing logs first: next to new marks, they would indicate a loss.
    let missing = synced::without_log(disk)?;
    if trust != Trust::None && !missing.is_empty() {
        for log in &missing {
            synced::remove(disk, log)?;
        }
        disk.sync_dir(Dir::Log)
            .map_err(|e| StorageError::io("sync", &disk.path(Dir::Log, ""), e))?;
    }
    let mut behind = None;
    let mut logs = passed.iter().filter(|log| log.end > 0).peekable();
    while let Some(log) = logs.next() {
        let synced = make_log_durable(disk, log, behind, logs.peek().is_none())?;
        if let Some(synced) = synced.filter(|_| trust != Trust::None || log.ending != Ending::Short)
        {
            synced::create(disk, &log.name, synced)?;
        }
        behind = log.last.map(|(last, _)| last).or(behind);
    }
    for dir in [Dir::Log, Dir::Snap] {
        disk.sync_dir(dir)
            .map_err(|e| StorageError::io("sync the directory of", &disk.path(dir, ""), e))?;
    }
    Ok(())
}

/// Whoever begins a new log has synced the one before, or syncs nothing at all. So only of the newest may a sync have
/// failed: the kernel then counts what it could not write as written, and another sync says yes to it. Such bytes are
/// durable only after they were written anew. Gives what is to be noted of the log then, if that is news.
fn make_log_durable<D: Disk>(
    disk: &D,
    log: &PassedLog,
    behind: Option<Zxid>,
    newest: bool,
) -> Result<Option<Synced>, StorageError> {
    let path = disk.path(Dir::Log, &log.name);
    let failed = |what, e| StorageError::io(what, &path, e);
    if newest {
        disk.own(Dir::Log, &log.name)
            .map_err(|e| failed("copy", e))?;
    }
    let file = disk
        .open(Dir::Log, &log.name)
        .map_err(|e| failed("open", e))?;
    let identity = file.identity().map_err(|e| failed("look at", e))?;
    let known = log.synced.filter(|synced| synced.file == identity);
    if !newest && known.is_some_and(|synced| synced.end == log.end) {
        return Ok(None);
    }
    if newest && !planted::is(Planted::TailNotRewritten) {
        let from = known.map_or(log.end.saturating_sub(REWRITE_MAX), |synced| synced.end);
        rewrite(&file, from, log.end).map_err(|e| failed("write anew", e))?;
    }
    file.sync().map_err(|e| failed("sync", e))?;
    let behind = log.synced.map(|synced| synced.behind).or(behind);
    let behind = behind.unwrap_or(Zxid::NONE);
    let (last, record) = log.last.unwrap_or((behind, 0));
    Ok(Some(Synced {
        behind,
        file: identity,
        batch: log.end,
        record,
        end: log.end,
        last,
    }))
}

/// Writes what stands from `at` to `end` to the same place.
fn rewrite(file: &impl DiskFile, mut at: u64, end: u64) -> io::Result<()> {
    let mut bytes = vec![0; REWRITE_STEP];
    while at < end {
        let want = usize::try_from(end - at).map_or(REWRITE_STEP, |left| left.min(REWRITE_STEP));
        let count = read_full(file, at, &mut bytes[..want])?;
        if count == 0 {
            break;
        }
        file.write_at(at, &bytes[..count])?;
        at += count as u64;
    }
    Ok(())
}

/// Ends a log at `offset`.
pub(super) fn cut_file<D: Disk>(
    disk: &D,
    name: &str,
    offset: u64,
    force_sync: bool,
) -> Result<(), StorageError> {
    let path = disk.path(Dir::Log, name);
    let file = disk
        .own(Dir::Log, name)
        .and_then(|()| disk.open(Dir::Log, name))
        .map_err(|e| StorageError::io("open", &path, e))?;
    file.set_len(offset)
        .map_err(|e| StorageError::io("cut", &path, e))?;
    if force_sync {
        file.sync()
            .map_err(|e| StorageError::io("sync", &path, e))?;
    }
    Ok(())
}

/// Where the log has its first txn behind `zxid`, or what cannot be read and may be one; `None` if there is neither.
pub(super) fn first_after<D: Disk>(disk: &D, zxid: Zxid) -> Result<Option<Cut>, StorageError> {
    let mut logs = LogReader::new(disk, Zxid(zxid.0 + 1))?;
    let offset = match logs.next_record() {
        Ok(None) => return Ok(None),
        Ok(Some(record)) => record.offset,
        Err(StorageError::Corrupt { offset, .. }) => offset,
        Err(error) => return Err(error),
    };
    Ok(Some(Cut {
        name: logs.file().to_owned(),
        offset,
    }))
}

/// Removes everything after the txn `last`: the logs behind the cut, the rest of the one it lies in, and the snapshots
/// behind `base`, which show more or cannot be read. In this order, and each log's name durably gone before the next, a
/// crash leaves a shorter history without a hole. The marks that know of more go before all else, or a crash would leave them
/// to say that something is missing.
pub(super) fn forget_after<D: Disk>(
    disk: &D,
    base: Zxid,
    last: Zxid,
    cut: Option<&Cut>,
    force_sync: bool,
) -> Result<(), StorageError> {
    let sync_dir = |dir: Dir, name: &str| {
        if force_sync {
            disk.sync_dir(dir)
                .map_err(|e| StorageError::io("sync the directory of", &disk.path(dir, name), e))?;
        }
        Ok(())
    };
    let remove = |dir: Dir, name: &str| {
        disk.remove(dir, name)
            .map_err(|e| StorageError::io("remove", &disk.path(dir, name), e))?;
        sync_dir(dir, name)
    };
    let before = cut.map_or(Ok(None), |cut| synced::read(disk, &cut.name))?;
    if synced::forget_after(disk, last)? {
        sync_dir(Dir::Log, "")?;
    }
    if let Some(cut) = cut {
        for (_, name) in txn_log::list(disk)?.iter().rev() {
            if *name == cut.name {
                break;
            }
            remove(Dir::Log, name)?;
        }
        if cut.offset <= FileHeader::LEN as u64 {
            remove(Dir::Log, &cut.name)?;
        } else {
            cut_file(disk, &cut.name, cut.offset, force_sync)?;
            if force_sync {
                mark_cut(disk, cut, before, last)?;
            }
        }
    }
    for file in snapshot::list(disk)? {
        if file.zxid > base {
            remove(Dir::Snap, &file.name)?;
        }
    }
    Ok(())
}

/// Notes of a log that was cut and synced how far it reaches.
fn mark_cut<D: Disk>(
    disk: &D,
    cut: &Cut,
    before: Option<Synced>,
    last: Zxid,
) -> Result<(), StorageError> {
    let identity = disk
        .open(Dir::Log, &cut.name)
        .and_then(|file| file.identity())
        .map_err(|e| StorageError::io("look at", &disk.path(Dir::Log, &cut.name), e))?;
    let synced = Synced {
        behind: before.map_or(Zxid::NONE, |before| before.behind),
        file: identity,
        batch: cut.offset,
        record: 0,
        end: cut.offset,
        last,
    };
    synced::create(disk, &cut.name, synced).map(drop)
}
