//! Compares the servers' transaction logs: transactions with the same zxid must be equal, and no
//! log may have a gap that another log fills.
//!
//! Records are compared after decoding, not as bytes. A failed multi contains the bytes of its
//! operations on the server that ordered it but not on one that received it in a DIFF, and digests
//! are optional. A log may start later (after a SNAP) or end earlier (after a kill).
//!
//! A snapshot from the leader supersedes the server's earlier log: transactions up to the snapshot
//! may be missing, and logged transactions of earlier epochs are ignored. A former leader can thus
//! discard proposals that no other server has without truncating its log, as Apache ZooKeeper does.
//! A transaction that a majority of the logs contain was committed, and is never ignored.
//!
//! The files do not show who wrote a snapshot. Without a record of the synchronizations, every
//! snapshot is taken for the leader's. A server's own snapshot explains only a gap that it ends,
//! because a follower may apply transactions before it has logged them.

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::jute::Reader;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{MultiOp, MultiTxn, Txn, TxnRecord};
use zkd_replication::storage::{LogReader, RealDisk};
use zklab_base::error::LabError;

/// Maximum number of bytes of a value that are printed.
const PRINTED_VALUE_BYTES_MAX: usize = 24;

/// Summary of one server's transaction log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSpan {
    /// Name of the server, or its data directory.
    pub name: String,
    /// Number of transactions in the log.
    pub count: u64,
    /// Zxid of the first transaction.
    pub first: Option<Zxid>,
    /// Zxid of the last transaction.
    pub last: Option<Zxid>,
}

/// Result of comparing transaction logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogsVerdict {
    /// Summary of each server's log.
    pub dirs: Vec<LogSpan>,
    /// Number of pairwise transaction comparisons.
    pub compared: u64,
    /// The first difference, if any.
    pub violation: Option<LogsViolation>,
}

/// Contradiction between two transaction logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogsViolation {
    /// Zxid at which the logs differ.
    pub zxid: Zxid,
    /// One-sentence description of the difference.
    pub what: String,
    /// The two conflicting transactions. The one that most other logs contradict is last.
    pub proof: [LoggedTxn; 2],
}

/// Transaction from a server's log, prepared for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedTxn {
    /// Name of the server, or its data directory.
    pub log: String,
    /// Zxid of the transaction.
    pub zxid: Zxid,
    /// Human-readable description of the transaction.
    pub what: String,
    /// Session that sent the request.
    pub session: SessionId,
    /// The request's cxid.
    pub request: Xid,
    /// Wall-clock time at which the leader created the transaction, in milliseconds.
    pub time_ms: i64,
    /// Digest of the data tree after the transaction, if the log has one.
    pub digest: Option<i64>,
}

impl LoggedTxn {
    fn new(log: &LogCursor, record: &TxnRecord) -> Self {
        Self {
            log: log.span.name.clone(),
            zxid: record.header.zxid,
            what: describe_txn(&record.txn),
            session: record.header.client_id,
            request: record.header.cxid,
            time_ms: record.header.time,
            digest: record.digest.as_ref().map(|digest| digest.tree_digest),
        }
    }
}

impl fmt::Display for LoggedTxn {
    /// Formats as `setData /a version 5, 3 bytes "abc" (session 0x…, request 48, time 17…)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (session, request, time) = (self.session, self.request.0, self.time_ms);
        write!(
            f,
            "{} (session {session}, request {request}, time {time}",
            self.what
        )?;
        match self.digest {
            Some(digest) => write!(f, ", digest {digest:x})"),
            None => f.write_str(")"),
        }
    }
}

/// What the lab observed of a server's learner synchronizations.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct SyncRecord {
    /// The highest zxid of a SNAP that the server received: 0 for none, and `None` if unknown.
    pub last_snap: Option<Zxid>,
    /// Whether the server has joined the last leader. Otherwise a TRUNC may still be due.
    pub has_rejoined: bool,
}

/// Read position in one server's transaction log.
struct LogCursor {
    span: LogSpan,
    reader: LogReader<RealDisk>,
    next: Option<TxnRecord>,
    /// Zxid of the record before `next`.
    previous: Option<Zxid>,
    /// Zxids of the snapshots in the same data directory.
    snapshots: Vec<Zxid>,
    /// See [`SyncRecord::last_snap`].
    last_snap: Option<Zxid>,
    /// The last zxid of a server that has not rejoined. A TRUNC may still remove a part of its epoch.
    unsettled_end: Option<Zxid>,
}

impl LogCursor {
    fn open(name: &str, dir: &Path) -> Result<Self, LabError> {
        let read_error = |error: &dyn fmt::Display| {
            LabError::usage(format!(
                "cannot read the transaction log in {}: {error}",
                dir.display()
            ))
            .hint("stop the servers first: `zklab down --keep-data`")
        };
        let disk = RealDisk::open(dir, dir, false).map_err(|error| read_error(&error))?;
        let reader = LogReader::new(&disk, Zxid::ZERO).map_err(|error| read_error(&error))?;

        let span = LogSpan {
            name: name.to_owned(),
            count: 0,
            first: None,
            last: None,
        };
        let mut log = Self {
            span,
            reader,
            next: None,
            previous: None,
            snapshots: snapshot_zxids(dir),
            last_snap: None,
            unsettled_end: None,
        };
        log.advance()?;
        Ok(log)
    }

    fn advance(&mut self) -> Result<(), LabError> {
        let log_error = |name: &str, error: &dyn fmt::Display| {
            LabError::usage(format!("transaction log of {name}: {error}"))
        };
        self.previous = self.next.as_ref().map(|record| record.header.zxid);
        let found = self
            .reader
            .next_record()
            .map_err(|error| log_error(&self.span.name, &error))?;
        self.next = match found {
            None => None,
            Some(found) => {
                let record = TxnRecord::from_bytes(&found.txn)
                    .map_err(|error| log_error(&self.span.name, &error))?;
                self.span.count += 1;
                self.span.first = self.span.first.or(Some(record.header.zxid));
                self.span.last = Some(record.header.zxid);
                Some(record)
            }
        };
        Ok(())
    }

    /// Returns true if the absence of `zxid` is a gap: the log has records before and after it, and
    /// no snapshot covers it.
    fn has_gap(&self, zxid: Zxid) -> bool {
        let (Some(_), Some(next)) = (self.previous, &self.next) else {
            return false;
        };
        let covering = Vec::from_iter(self.snapshots.iter().filter(|snapshot| **snapshot >= zxid));
        // If no older snapshot is left, the one that ended the gap may have been purged.
        let is_explained = self.last_snap.is_none_or(|snap| snap >= zxid)
            || covering
                .iter()
                .any(|snapshot| **snapshot < next.header.zxid)
            || covering.len() == self.snapshots.len();
        covering.is_empty() || !is_explained
    }

    /// Returns true if a SNAP of a later epoch has superseded the transaction `zxid`, or if the
    /// server's next synchronization may still remove it.
    fn may_be_discarded(&self, zxid: Zxid) -> bool {
        let is_later = |snapshot: &Zxid| snapshot.epoch() > zxid.epoch();
        self.snapshots.iter().any(is_later) && self.last_snap.as_ref().is_none_or(is_later)
            || self
                .unsettled_end
                .is_some_and(|end| end.epoch() == zxid.epoch())
    }
}

/// Transactions and snapshots in one server's data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OnDiskState {
    /// Name of the server.
    pub name: String,
    /// All zxids in the transaction log, in log order.
    pub zxids: Vec<Zxid>,
    /// The transactions that the filter passed to [`read`] selected.
    pub txns: Vec<LoggedTxn>,
    /// Zxids of the snapshots.
    pub snapshots: Vec<Zxid>,
}

/// Reads the transaction log in a data directory, keeping the details of the transactions that
/// `filter` selects.
///
/// # Errors
/// Fails if the log is unreadable, in use or corrupt.
pub fn read(
    name: &str,
    dir: &Path,
    filter: impl Fn(&TxnRecord) -> bool,
) -> Result<OnDiskState, LabError> {
    let mut log = LogCursor::open(name, dir)?;
    let mut state = OnDiskState {
        name: name.to_owned(),
        snapshots: std::mem::take(&mut log.snapshots),
        ..OnDiskState::default()
    };
    while let Some(record) = &log.next {
        state.zxids.push(record.header.zxid);
        if filter(record) {
            state.txns.push(LoggedTxn::new(&log, record));
        }
        log.advance()?;
    }
    Ok(state)
}

/// Returns the zxids of the snapshots in a data directory.
fn snapshot_zxids(dir: &Path) -> Vec<Zxid> {
    let Ok(entries) = std::fs::read_dir(dir.join("version-2")) else {
        return Vec::new();
    };
    let zxid = |name: String| {
        // The name may end in a compression suffix.
        let digits = name
            .strip_prefix("snapshot.")?
            .split('.')
            .next()?
            .to_owned();
        let bits = u64::from_str_radix(&digits, 16).ok()?;
        Some(Zxid(bits.cast_signed()))
    };
    let names = entries.flatten().map(|entry| entry.file_name());
    names
        .filter_map(|name| zxid(name.to_string_lossy().into_owned()))
        .collect()
}

/// Compares the transaction logs in the given data directories, each paired with its server's name.
///
/// # Errors
/// Fails if a log is unreadable, in use or corrupt.
pub fn compare(dirs: &[(String, impl AsRef<Path>)]) -> Result<LogsVerdict, LabError> {
    let syncs = SyncRecord {
        last_snap: None,
        has_rejoined: true,
    };
    compare_observed(
        dirs.iter()
            .map(|(name, dir)| (name.clone(), dir.as_ref(), syncs)),
    )
}

/// Like [`compare`], for servers whose synchronizations were observed.
#[doc(hidden)]
pub fn compare_observed<'a>(
    dirs: impl Iterator<Item = (String, &'a Path, SyncRecord)>,
) -> Result<LogsVerdict, LabError> {
    let mut logs = Vec::new();
    for (name, dir, syncs) in dirs {
        let unsettled_end = if syncs.has_rejoined {
            None
        } else {
            read(&name, dir, |_| false)?.zxids.pop()
        };
        logs.push(LogCursor {
            last_snap: syncs.last_snap,
            unsettled_end,
            ..LogCursor::open(&name, dir)?
        });
    }

    let next_zxid = |log: &LogCursor| log.next.as_ref().map(|record| record.header.zxid);
    let mut compared = 0;
    let mut violation = None;
    while let Some(zxid) = logs.iter().filter_map(next_zxid).min() {
        let holders: Vec<usize> = (0..logs.len())
            .filter(|index| next_zxid(&logs[*index]) == Some(zxid))
            .collect();

        // After the first violation, the logs are still read to complete their summaries.
        if violation.is_none() {
            let is_committed = holders.len() * 2 > logs.len();
            let relevant: Vec<usize> = holders
                .iter()
                .copied()
                .filter(|index| is_committed || !logs[*index].may_be_discarded(zxid))
                .collect();
            violation = find_violation(&logs, &relevant, zxid, &mut compared);
        }

        for index in holders {
            let log = &mut logs[index];
            log.advance()?;
            // Skip duplicates: a learner may log the same transactions again after a restart.
            while next_zxid(log).is_some_and(|next| next <= zxid) {
                log.advance()?;
            }
        }
    }

    let dirs = logs.into_iter().map(|log| log.span).collect();
    Ok(LogsVerdict {
        dirs,
        compared,
        violation,
    })
}

/// Looks for a differing transaction or a gap at `zxid`. `holders` indexes the logs that have it.
fn find_violation(
    logs: &[LogCursor],
    holders: &[usize],
    zxid: Zxid,
    compared: &mut u64,
) -> Option<LogsViolation> {
    let at = |index: usize| {
        let log = &logs[index];
        Some((log, log.next.as_ref()?))
    };
    let (first, others) = holders.split_first()?;
    let (our_log, ours) = at(*first)?;
    *compared += others.len() as u64;

    let differs = |index: &usize| at(*index).is_some_and(|(_, theirs)| !is_same(ours, theirs));
    if let Some((their_log, theirs)) = others.iter().copied().find(differs).and_then(at) {
        let mut witness = [
            LoggedTxn::new(our_log, ours),
            LoggedTxn::new(their_log, theirs),
        ];
        // Put the minority's transaction last, because it is probably the wrong one.
        if others.iter().copied().filter(differs).count() * 2 > holders.len() {
            witness.reverse();
        }
        let [a, b] = &witness;
        let what = format!("{} has {a} and {} has {b}", a.log, b.log);
        return Some(LogsViolation {
            zxid,
            what,
            proof: witness,
        });
    }

    let gapped = logs.iter().find(|log| {
        let next = log.next.as_ref();
        next.is_some_and(|next| next.header.zxid > zxid) && log.has_gap(zxid)
    })?;
    let witness = [
        LoggedTxn::new(our_log, ours),
        LoggedTxn::new(gapped, gapped.next.as_ref()?),
    ];
    let [a, b] = &witness;
    let what = format!(
        "{} has {a}, but {} skips it and continues with {}",
        a.log, b.log, b.zxid
    );
    Some(LogsViolation {
        zxid,
        what,
        proof: witness,
    })
}

/// Returns true if two records are the same transaction. Digests are compared only if both records
/// have one.
fn is_same(one: &TxnRecord, two: &TxnRecord) -> bool {
    let digests = match (&one.digest, &two.digest) {
        (Some(one), Some(two)) => one == two,
        _ => true,
    };
    one.header == two.header && digests && is_same_body(&one.txn, &two.txn)
}

/// Compares transaction bodies; failed multis are compared only by their number of operations.
///
/// Apache ZooKeeper logs a failed multi either as the leader prepared it or after
/// `DataTree.processTxn` has marked every operation as failed, so types and bytes can differ
/// harmlessly within one ensemble.
fn is_same_body(one: &Txn, two: &Txn) -> bool {
    // Before 3.6, a follower logs a closeSession without the leader's list of deleted znodes.
    if let (Txn::CloseSession(one), Txn::CloseSession(two)) = (one, two) {
        return one.paths.is_none() || two.paths.is_none() || one == two;
    }
    let (Txn::Multi(one), Txn::Multi(two)) = (one, two) else {
        return one == two;
    };
    let has_failed = |multi: &MultiTxn| {
        let is_error = |op: &MultiOp| op.kind == OpCode::Error.code();
        multi.ops.iter().any(is_error)
    };
    match (has_failed(one), has_failed(two)) {
        (true, true) => one.ops.len() == two.ops.len(),
        (false, false) => one == two,
        _ => false,
    }
}

/// Describes a transaction, for example `setData /a version 5, 3 bytes "abc"`.
fn describe_txn(txn: &Txn) -> String {
    match txn {
        Txn::Create(txn) => format!("create {}, {}", txn.path, describe_data(txn.data.as_ref())),
        Txn::CreateTtl(txn) => format!(
            "createTTL {}, {}",
            txn.path,
            describe_data(txn.data.as_ref())
        ),
        Txn::CreateContainer(txn) => {
            format!(
                "createContainer {}, {}",
                txn.path,
                describe_data(txn.data.as_ref())
            )
        }
        Txn::Delete(txn) => format!("delete {}", txn.path),
        Txn::SetData(txn) => {
            let value = describe_data(txn.data.as_ref());
            format!("setData {} version {}, {value}", txn.path, txn.version)
        }
        Txn::SetAcl(txn) => format!("setACL {} version {}", txn.path, txn.version),
        Txn::Check(txn) => format!("check {} version {}", txn.path, txn.version),
        Txn::CreateSession(_) => "createSession".to_owned(),
        Txn::CloseSession(txn) => match txn.paths.as_deref() {
            None => "closeSession".to_owned(),
            Some([]) => "closeSession that deletes nothing".to_owned(),
            Some(paths) => format!("closeSession that deletes {}", paths.join(", ")),
        },
        Txn::Error(txn) => describe_error(txn.code),
        Txn::Multi(txn) => {
            let parts: Vec<String> = txn.ops.iter().map(describe_multi_op).collect();
            format!("multi of {}", parts.join("; "))
        }
    }
}

/// Describes one operation of a multi.
fn describe_multi_op(op: &MultiOp) -> String {
    let body = op.data.clone().unwrap_or_default();
    if op.kind == OpCode::Error.code() {
        let code = body
            .first_chunk()
            .map_or(0, |code| i32::from_be_bytes(*code));
        return describe_error(code);
    }
    Txn::decode(op.kind, &mut Reader::shared(&body)).map_or_else(
        |_| format!("type {}, {}", op.kind, describe_data(Some(&body))),
        |txn| describe_txn(&txn),
    )
}

fn describe_error(code: i32) -> String {
    let known = ErrorCode::from_code(code);
    known.map_or_else(|| format!("error {code}"), |code| format!("error {code}"))
}

/// Formats the length and the first bytes of a value.
fn describe_data(data: Option<&Bytes>) -> String {
    let Some(data) = data else {
        return "no value".to_owned();
    };
    let prefix = &data[..data.len().min(PRINTED_VALUE_BYTES_MAX)];
    let ellipsis = if prefix.len() < data.len() { "…" } else { "" };
    format!(
        "{} bytes \"{}{ellipsis}\"",
        data.len(),
        prefix.escape_ascii()
    )
}

#[cfg(test)]
mod tests;
