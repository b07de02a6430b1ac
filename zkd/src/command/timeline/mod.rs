//! The history of a database, as far as the snapshots and transaction logs of one server hold it.
//!
//! Opening a [`Timeline`] reads all logs once and divides the history into segments without gaps.
//! A gap is left by a learner synchronization with SNAP, a restore, corruption or a missing file.
//!
//! Invariants:
//! - No file is written or locked, so a server may be running in the directory.
//! - A rebuilt tree is exact, or the command fails. The leader's digest proves that. Without
//!   digests, only a snapshot that was complete at the requested point is used.

mod error;
mod gaps;
mod index;
mod locate;
mod memory;
mod pinned_disk;
mod point;
mod rebuild;
mod source;

use std::fmt;

use zkd::ids::Zxid;
use zkd::jute::{Reader, Record};
use zkd::record::txn::{TxnHeader, TxnRecord};
use zkd_replication::storage::{Dir, Disk, LogFileScanner, LogItem, LogRecord};

pub(super) use self::error::TimelineError;
pub(super) use self::locate::{Position, Selection};
pub(super) use self::memory::{guard_memory, release_memory_guard};
use self::pinned_disk::PinnedDisk;
pub(super) use self::point::{Point, Stamp, UtcTime};
pub(super) use self::source::{PointArgs, SourceArgs};
use super::CommandError;

/// Index of the snapshots and transaction logs of one server.
pub(super) struct Timeline {
    disk: PinnedDisk,
    /// The logs that contribute transactions, oldest first.
    logs: Vec<IndexedLog>,
    /// The complete snapshots, oldest first.
    snapshots: Vec<SnapshotName>,
    /// The parts of the history, oldest first. There is at least one.
    segments: Vec<Segment>,
    checks_digests: bool,
    /// Whether a log has a corrupt record.
    has_corruption: bool,
}

/// Transaction log with the range of zxids that it contributes. Transactions that a running server
/// appends after the indexing are outside that range.
struct IndexedLog {
    name: String,
    first: Zxid,
    last: Zxid,
}

/// File name of a snapshot, with the zxid at which the snapshot was started.
pub(super) struct SnapshotName {
    pub(super) zxid: Zxid,
    pub(super) name: String,
}

/// Logged transactions with consecutive zxids in one epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct TxnRange {
    pub(super) first: Stamp,
    pub(super) last: Stamp,
}

/// Part of the history without a gap. It has a base, transactions, or both.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    /// Zxid of the snapshot that directly precedes the first transaction, if there is one.
    pub(super) base: Option<Zxid>,
    pub(super) ranges: Vec<TxnRange>,
    /// First and last zxid of logged transactions before the base, which that snapshot has replaced.
    pub(super) discarded: Option<(Zxid, Zxid)>,
}

/// Description of the states and transactions that a [`Timeline`] holds, one line per segment.
#[derive(Debug)]
pub(super) struct Coverage {
    /// Each segment with the zxid of its oldest snapshot.
    segments: Vec<(Segment, Option<Zxid>)>,
}

impl Segment {
    pub(super) fn start(&self) -> Zxid {
        let first = self.ranges.first().map(|range| range.first.zxid);
        self.base.or(first).unwrap_or_default()
    }

    pub(super) fn end(&self) -> Zxid {
        let last = self.ranges.last().map(|range| range.last.zxid);
        last.or(self.base).unwrap_or_default()
    }

    /// Returns the first and the last transaction, if the segment has any.
    pub(super) fn logged(&self) -> Option<(Stamp, Stamp)> {
        Some((self.ranges.first()?.first, self.ranges.last()?.last))
    }

    /// Returns true if the segment starts at the first zxid of a new server or ensemble. The
    /// snapshot at that zxid can have znodes, if the ensemble grew from a standalone server.
    pub(super) fn starts_empty(&self) -> bool {
        self.base
            .is_some_and(|base| base.counter() == 0 && base.epoch().0 <= 1)
    }
}

impl Timeline {
    pub(super) fn segments(&self) -> &[Segment] {
        &self.segments
    }

    pub(super) fn has_corruption(&self) -> bool {
        self.has_corruption
    }

    /// Returns the snapshots that were started within `segment`, oldest first.
    pub(super) fn snapshots_in(&self, segment: &Segment) -> &[SnapshotName] {
        let from = self.snapshots.partition_point(|s| s.zxid < segment.start());
        let to = self.snapshots.partition_point(|s| s.zxid <= segment.end());
        &self.snapshots[from..to]
    }

    pub(super) fn coverage(&self) -> Coverage {
        let segments = self.segments.iter().map(|segment| {
            let oldest = self.snapshots_in(segment).first();
            (segment.clone(), oldest.map(|snapshot| snapshot.zxid))
        });
        Coverage {
            segments: segments.collect(),
        }
    }

    fn ranges(&self) -> impl Iterator<Item = &TxnRange> {
        self.segments.iter().flat_map(|segment| &segment.ranges)
    }

    /// Returns the number of transactions from `first` through `last`.
    pub(super) fn txn_count(&self, first: Zxid, last: Zxid) -> u64 {
        let overlap = |range: &TxnRange| {
            let (from, to) = (range.first.zxid.max(first), range.last.zxid.min(last));
            u64::try_from(to.0.saturating_sub(from.0).saturating_add(1)).unwrap_or(0)
        };
        self.ranges().map(overlap).sum()
    }

    /// Calls `visit` for each logged transaction from `first` through `last`, in zxid order.
    pub(super) fn read_txns(
        &self,
        first: Zxid,
        last: Zxid,
        mut visit: impl FnMut(&LogRecord) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        for log in &self.logs {
            let mut next = log.first.max(first);
            let end = log.last.min(last);
            if next > end {
                continue;
            }

            let mut file = LogFileScanner::open(&self.disk, &log.name)?;
            while next <= end {
                match file.next_item()? {
                    Some(LogItem::Txn(record)) if record.zxid > end => break,
                    // Some servers log a zxid twice.
                    Some(LogItem::Txn(record)) if record.zxid >= next => {
                        visit(&record)?;
                        if record.zxid == end {
                            break;
                        }
                        next = Zxid(record.zxid.0 + 1);
                    }
                    Some(_) => {}
                    None => {
                        let path = self.disk.path(Dir::Log, &log.name);
                        return Err(TimelineError::Truncated(path).into());
                    }
                }
            }
        }
        Ok(())
    }
}

/// Decodes the transaction in `record`.
pub(super) fn decode(record: &LogRecord) -> Result<TxnRecord, TimelineError> {
    let zxid = record.zxid;
    TxnRecord::from_bytes(&record.txn).map_err(|source| TimelineError::Undecodable { zxid, source })
}

/// Decodes only the header of the transaction in `record`.
pub(super) fn decode_header(record: &LogRecord) -> Result<TxnHeader, TimelineError> {
    let zxid = record.zxid;
    TxnHeader::decode(&mut Reader::new(&record.txn))
        .map_err(|source| TimelineError::Undecodable { zxid, source })
}

impl From<&TxnHeader> for Stamp {
    fn from(header: &TxnHeader) -> Self {
        Self {
            zxid: header.zxid,
            time: UtcTime(header.time),
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("The files hold:")?;
        for (segment, oldest_snapshot) in &self.segments {
            if let Some((first, last)) = segment.discarded {
                write!(f, "\n  transactions {first} to {last}, discarded")?;
            }
            match (segment.logged(), oldest_snapshot) {
                (None, _) => write!(f, "\n  the snapshot at {}, without logs", segment.end())?,
                (Some((first, last)), None) => {
                    write!(f, "\n  transactions {first} to {last}, without a snapshot")?;
                }
                (Some((first, last)), Some(zxid)) => write!(
                    f,
                    "\n  transactions {first} to {last}; the oldest snapshot is at {zxid}"
                )?,
            }
        }
        Ok(())
    }
}
