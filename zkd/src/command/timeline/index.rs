//! Builds a [`Timeline`]: scans the transaction logs and finds the gaps in them.

use zkd::ids::Zxid;
use zkd_replication::storage::{self, Dir, Disk, LogFileScanner, LogItem, ReadOnlyDisk, offline};

use super::super::progress::Progress;
use super::super::{CommandError, print_stderr};
use super::pinned_disk::PinnedDisk;
use super::{
    IndexedLog, Segment, SnapshotName, Stamp, Timeline, TimelineError, TxnRange, decode_header,
};

/// Range of transactions with what is known about the history before it.
struct ScannedRange {
    range: TxnRange,
    /// The history must reach this zxid for the range to continue it. The zxids alone cannot show
    /// that, because the first transaction of an epoch may follow any other.
    required: Zxid,
}

/// State of the scan over all transaction logs.
#[derive(Default)]
struct LogScan {
    logs: Vec<IndexedLog>,
    ranges: Vec<ScannedRange>,
    has_corruption: bool,
    /// Whether corruption was found after the last valid transaction.
    follows_corruption: bool,
}

impl Timeline {
    /// Indexes the files of `disk`.
    pub(super) fn open(disk: ReadOnlyDisk, checks_digests: bool) -> Result<Self, CommandError> {
        let disk = PinnedDisk::new(disk)?;
        let mut snapshots = Vec::new();
        for (zxid, name) in offline::list_snapshots(&disk)? {
            if offline::is_complete_snapshot(&disk, &name)? {
                snapshots.push(SnapshotName { zxid, name });
            } else {
                let path = disk.path(Dir::Snap, &name);
                let path = path.display();
                print_stderr(&format!("warning: ignoring {path}, which is incomplete"));
            }
        }

        let names = storage::log_names(&disk)?;
        let progress = Progress::start("scanning transaction logs", Some(names.len() as u64));
        let mut scan = LogScan::default();
        for name in names {
            scan.add_log(&disk, name)?;
            progress.add(1);
        }
        drop(progress);

        let segments = divide(&scan.ranges, &snapshots);
        let Some(end) = segments.last().map(Segment::end) else {
            return Err(TimelineError::NoDatabase(disk.path(Dir::Snap, "")).into());
        };
        warn_of_missing_logs(&disk, end)?;

        let mut timeline = Self {
            disk,
            logs: scan.logs,
            snapshots,
            segments,
            checks_digests,
            has_corruption: scan.has_corruption,
        };
        timeline.examine_gaps()?;
        Ok(timeline)
    }
}

impl LogScan {
    fn add_log(&mut self, disk: &PinnedDisk, name: String) -> Result<(), CommandError> {
        let mut preceding = offline::fsynced_range(disk, &name)?.map(|(preceding, _)| preceding);
        let mut file = LogFileScanner::open(disk, &name)?;
        let mut contributed = None;
        while let Some(item) = file.next_item()? {
            match item {
                LogItem::Txn(record) => {
                    let stamp = Stamp::from(&decode_header(&record)?);
                    if self.add_txn(stamp, preceding.take()) {
                        contributed.get_or_insert((stamp.zxid, stamp.zxid)).1 = stamp.zxid;
                    }
                }
                // A jump of the zxids, which `divide` finds too.
                LogItem::Damage { offset, next, .. } if next == Some(offset) => {}
                LogItem::Damage { offset, what, .. } => {
                    let path = disk.path(Dir::Log, &name);
                    let path = path.display();
                    print_stderr(&format!(
                        "warning: {path} at offset {offset}: {what}; transactions may be missing there"
                    ));
                    self.has_corruption = true;
                    self.follows_corruption = true;
                }
                // A torn write was never acknowledged, or a running server is still writing it.
                LogItem::End { .. } => {}
            }
        }

        if let Some((first, last)) = contributed {
            self.logs.push(IndexedLog { name, first, last });
        }
        Ok(())
    }

    /// Adds a transaction, whose predecessor a sync marker may name. Returns false for a duplicate.
    fn add_txn(&mut self, stamp: Stamp, preceding: Option<Zxid>) -> bool {
        let current = self.ranges.last_mut().map(|scanned| &mut scanned.range);
        match current {
            Some(range) if stamp.zxid <= range.last.zxid => return false,
            Some(range) if range.last.zxid.next() == Some(stamp.zxid) => range.last = stamp,
            _ => self.ranges.push(ScannedRange {
                range: TxnRange {
                    first: stamp,
                    last: stamp,
                },
                required: match preceding {
                    Some(preceding) => preceding,
                    None if self.follows_corruption => Zxid(stamp.zxid.0.saturating_sub(1)),
                    None => Zxid::NONE,
                },
            }),
        }
        self.follows_corruption = false;
        true
    }
}

/// Returns true if the transaction `zxid` may continue a history that ends at `last`.
pub(super) fn continues(zxid: Zxid, last: Zxid) -> bool {
    zxid.is_valid_successor_of(last) && (zxid.epoch() == last.epoch() || zxid.counter() <= 1)
}

/// Divides the history into segments. A snapshot that the preceding transactions do not reach
/// starts a new segment, because the server received it from a leader or from a restore.
fn divide(ranges: &[ScannedRange], snapshots: &[SnapshotName]) -> Vec<Segment> {
    let mut segments: Vec<Segment> = Vec::new();
    let mut snapshots = snapshots.iter().map(|snapshot| snapshot.zxid).peekable();
    let new_segment = |base, ranges| Segment {
        base,
        ranges,
        discarded: None,
    };

    for scanned in ranges.iter().map(Some).chain([None]) {
        let precedes = |zxid: &Zxid| scanned.is_none_or(|next| *zxid < next.range.first.zxid);
        while let Some(zxid) = snapshots.next_if(precedes) {
            if segments.last().is_none_or(|last| last.end() < zxid) {
                segments.push(new_segment(Some(zxid), Vec::new()));
            }
        }

        let Some(&ScannedRange { range, required }) = scanned else {
            break;
        };
        match segments.last_mut() {
            Some(last) if continues(range.first.zxid, last.end()) && required <= last.end() => {
                last.ranges.push(range);
            }
            _ => segments.push(new_segment(None, vec![range])),
        }
    }

    // Every server writes an empty snapshot at its first start, even if it then copies a leader.
    while segments.len() > 1 && segments[0].starts_empty() && segments[0].ranges.is_empty() {
        segments.remove(0);
    }
    segments
}

/// Warns if the sync marker of a missing log shows that the history went further than `end`.
fn warn_of_missing_logs(disk: &PinnedDisk, end: Zxid) -> Result<(), CommandError> {
    let names = disk.list(Dir::Log).unwrap_or_default();
    for hex in names.iter().filter_map(|name| name.strip_prefix("synced.")) {
        let log = format!("log.{hex}");
        if !names.contains(&log)
            && let Some((_, last)) = offline::fsynced_range(disk, &log)?
            && last > end
        {
            print_stderr(&format!(
                "warning: {} is missing; it held transactions up to {last}",
                disk.path(Dir::Log, &log).display()
            ));
        }
    }
    Ok(())
}
