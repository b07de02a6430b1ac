//! `zkd history`: lists the changes to a znode, a subtree or by a session, from the files on disk.
//!
//! Invariant: every place where changes may be missing is marked in the output. The transactions
//! are also replayed on a snapshot, because only the digest reveals a log file that is missing at
//! the end of an epoch.

mod deletions;
mod output;
mod replica;
mod sessions;

use std::cmp::Ordering;
use std::collections::HashMap;
use std::io::Write;

use clap::Args;
use zkd::error::ExitStatus;
use zkd::ids::{SessionId, Zxid};
use zkd::record::txn::{Txn, TxnHeader, TxnRecord};

use self::deletions::DeleteTracker;
pub(super) use self::deletions::report_omissions;
use self::output::{LogsStart, Notice, Printer, TxnStatus};
use self::replica::Replica;
use self::sessions::Involvement;
use super::changes::{self, Change, ChangeKind};
use super::progress::Progress;
use super::timeline::{self, Point, Segment, SourceArgs, Stamp, Timeline, TimelineError, UtcTime};
use super::{CommandError, walk, znode_text};

/// Text printed at the end of `zkd history --help`.
const AFTER_HELP: &str = "\
Examples:
  zkd history /app/config --from zoo.cfg               every change to one znode
  zkd history -R /app --from zoo.cfg --since '1h ago'  recent changes to a subtree
  zkd history --session 0x100a3f0002 --from zoo.cfg    everything that one session changed";

/// Arguments of `history`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct HistoryArgs {
    /// The znode. With --session, the default is all znodes.
    #[arg(value_parser = znode_text::parse_path, required_unless_present = "session")]
    path: Option<String>,

    /// Include all descendants of PATH.
    #[arg(short = 'R', long)]
    recursive: bool,

    /// List only the changes by this session, such as 0x100a3f0002.
    #[arg(long, value_name = "ID")]
    session: Option<SessionId>,

    /// List only changes from this zxid or time on: 0x100000010, 2026-03-01T14:05:00Z,
    /// '2026-03-01 15:05+01:00' or '15m ago'.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    since: Option<Point>,

    /// List only changes up to and including this zxid or time.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    until: Option<Point>,

    /// Print all of the data, instead of only its first bytes.
    #[arg(short, long)]
    data: bool,

    /// Print one JSON object per line, including all data.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    source: SourceArgs,
}

impl HistoryArgs {
    fn root(&self) -> &str {
        self.path.as_deref().unwrap_or("/")
    }

    fn includes_path(&self, path: &str) -> bool {
        match &self.path {
            Some(root) if self.recursive => walk::is_within(path, root),
            Some(root) => path == root,
            None => true,
        }
    }

    /// Returns true if the transaction passes `--session`, `--since` and `--until`. Each
    /// transaction's own time counts, so a clock that went backwards hides nothing.
    fn includes_txn(&self, header: &TxnHeader) -> bool {
        let stamp = Stamp::from(header);
        self.session.is_none_or(|id| id == header.client_id) && self.overlaps(stamp, stamp)
    }

    /// Returns true if the range of `--since` and `--until` overlaps `first` through `last`.
    fn overlaps(&self, first: Stamp, last: Stamp) -> bool {
        self.since.is_none_or(|since| compare(last, since).is_ge())
            && self.until.is_none_or(|until| compare(first, until).is_le())
    }

    /// Fails if the range of `--since` and `--until` is empty whatever the logs hold.
    fn validate_range(&self) -> Result<(), CommandError> {
        let is_reversed = match (self.since, self.until) {
            (Some(Point::Zxid(since)), Some(Point::Zxid(until))) => until < since,
            (Some(Point::Time(since)), Some(Point::Time(until))) => until < since,
            _ => false,
        };
        match self.since {
            _ if is_reversed => Err(CommandError::invalid("--until is earlier than --since")),
            Some(Point::Time(time)) if time > UtcTime::now() => {
                Err(TimelineError::Future(time).into())
            }
            _ => Ok(()),
        }
    }

    /// Fails if the range of `--since` and `--until` is entirely outside the logs.
    fn check_coverage(&self, timeline: &Timeline) -> Result<(), CommandError> {
        let is_covered = timeline.segments().iter().any(|segment| {
            segment.logged().is_some_and(|(first, mut last)| {
                // The newest logs also cover the idle time after their last transaction.
                if segment.end() == timeline.end() {
                    last.time = UtcTime(i64::MAX);
                }
                self.overlaps(first, last)
            })
        });
        match self.since.or(self.until) {
            Some(point) if !is_covered => {
                let coverage = timeline.coverage();
                Err(TimelineError::NotCovered { point, coverage }.into())
            }
            _ => Ok(()),
        }
    }
}

fn compare(stamp: Stamp, point: Point) -> Ordering {
    match point {
        Point::Zxid(zxid) => stamp.zxid.cmp(&zxid),
        Point::Time(time) => stamp.time.cmp(&time),
    }
}

/// Prints the history. Exits with status 3 if a transaction log is corrupt.
pub(crate) fn run(args: &HistoryArgs) -> ExitStatus {
    list_changes(args).unwrap_or_else(|failure| failure.report())
}

fn list_changes(args: &HistoryArgs) -> Result<ExitStatus, CommandError> {
    args.validate_range()?;
    let timeline = args.source.open()?;
    let total_count = timeline.txn_count(Zxid::ZERO, timeline.end());
    let mut listing = Listing {
        args,
        timeline: &timeline,
        printer: Printer::new(znode_text::buffered_stdout(), args),
        involved: HashMap::new(),
        deletes: DeleteTracker::new(args.root()),
        previous: None,
        has_reported_unlisted: false,
        has_listed_discarded: false,
    };

    let progress = Progress::start("reading transactions", Some(total_count));
    let mut previous_end = None;
    for segment in timeline.segments() {
        listing.list_segment(segment, previous_end, &progress)?;
        previous_end = Some(segment.end());
    }
    drop(progress);

    let Listing {
        mut printer,
        mut involved,
        deletes,
        has_listed_discarded,
        ..
    } = listing;
    if involved.is_empty() && !has_listed_discarded {
        printer.flush()?;
        args.check_coverage(&timeline)?;
        printer.notice(&Notice::NoChanges)?;
    }

    if let Some(session) = args.session {
        involved.entry(session).or_default();
    }
    sessions::report(&timeline, args, involved, &deletes.finish(), &mut printer)?;
    printer.flush()?;

    Ok(if timeline.has_corruption() {
        ExitStatus::UnusableData
    } else {
        ExitStatus::Success
    })
}

/// State of the pass over all transactions.
struct Listing<'a, W> {
    args: &'a HistoryArgs,
    timeline: &'a Timeline,
    printer: Printer<W>,
    /// The sessions that made the listed changes.
    involved: HashMap<SessionId, Involvement>,
    /// The deletes in the subtree of PATH, including those that are not listed.
    deletes: DeleteTracker<'a>,
    previous: Option<Stamp>,
    has_reported_unlisted: bool,
    has_listed_discarded: bool,
}

impl<W: Write> Listing<'_, W> {
    fn list_segment(
        &mut self,
        segment: &Segment,
        previous_end: Option<Zxid>,
        progress: &Progress,
    ) -> Result<(), CommandError> {
        let timeline = self.timeline;
        if let Some((first, last)) = segment.discarded {
            self.list_discarded(first, last)?;
        }
        if let Some(after) = previous_end {
            let before = segment.start();
            self.printer.notice(&Notice::Gap { after, before })?;
        }

        let mut replica = Replica::new(timeline, segment);
        let start = match previous_end {
            Some(_) => LogsStart::Gap,
            None if segment.starts_empty() && replica.is_empty_at(segment.start()) => {
                LogsStart::EmptyDatabase
            }
            None => LogsStart::Unknown,
        };
        if let Some((first, last)) = segment.logged() {
            self.printer.notice(&Notice::Logs { first, last, start })?;
            if start != LogsStart::EmptyDatabase {
                self.deletes.record_gap(first);
            }
        } else {
            self.printer.notice(&Notice::NoLogs(segment.end()))?;
        }

        self.list_unlogged_value(&replica, segment, previous_end)?;
        timeline.read_txns(segment.start(), segment.end(), |record| {
            let txn = timeline::decode(record)?;
            self.list_txn(&txn, &replica)?;
            if let Some(notice) = replica.apply(&txn) {
                self.printer.notice(&notice)?;
            }
            progress.add(1);
            Ok(())
        })?;

        if let Some(notice) = replica.finish() {
            self.printer.notice(&notice)?;
        }
        if timeline.may_end_uncommitted(segment) {
            self.printer.notice(&Notice::Unconfirmed(segment.end()))?;
        }
        Ok(())
    }

    /// Lists the transactions that a SNAP has replaced. The reports on deletes and sessions omit
    /// them, because they are not part of the history.
    fn list_discarded(&mut self, first: Zxid, last: Zxid) -> Result<(), CommandError> {
        self.printer.notice(&Notice::Discarded { first, last })?;
        self.timeline.read_txns(first, last, |record| {
            let txn = timeline::decode(record)?;
            changes::for_each(&txn.txn, record.zxid, |change| {
                if self.args.includes_txn(&txn.header) && self.args.includes_path(change.path) {
                    self.has_listed_discarded = true;
                    self.printer.change(&txn, &change, TxnStatus::Discarded)?;
                }
                Ok(())
            })
        })
    }

    /// Prints the value of PATH in the segment's oldest snapshot, if no logged transaction set it.
    fn list_unlogged_value(
        &mut self,
        replica: &Replica<'_>,
        segment: &Segment,
        previous_end: Option<Zxid>,
    ) -> Result<(), CommandError> {
        let path = self.args.root();
        let Some(node) = replica.tree().and_then(|tree| tree.node(path)) else {
            return Ok(());
        };
        let mzxid = node.stat_persisted().mzxid;
        let logged = segment.logged();
        let is_unlogged = mzxid > previous_end.unwrap_or(Zxid::ZERO)
            && logged.is_none_or(|(first, _)| mzxid < first.zxid);
        if is_unlogged && self.args.session.is_none() {
            self.printer.snapshot_value(path, node)?;
        }
        Ok(())
    }

    fn list_txn(&mut self, txn: &TxnRecord, replica: &Replica<'_>) -> Result<(), CommandError> {
        let header = &txn.header;
        let stamp = Stamp::from(header);
        if let Some(earlier) = self.previous.replace(stamp)
            && stamp.time < earlier.time
        {
            let later = stamp;
            self.printer.notice(&Notice::Clock { earlier, later })?;
        }

        changes::for_each(&txn.txn, header.zxid, |change| self.list(txn, &change))?;
        let Txn::CloseSession(close) = &txn.txn else {
            return Ok(());
        };
        // Before ZooKeeper 3.6, and with `closeSessionTxn.enabled=false`, only the tree has the
        // ephemerals that a closeSession deletes.
        match (&close.paths, replica.tree_before(header.zxid)) {
            (Some(_), _) => {}
            (None, Some(tree)) => {
                for path in tree.ephemerals(header.client_id) {
                    self.list(txn, &Change::delete(&path))?;
                }
            }
            (None, None) if self.has_reported_unlisted || !self.args.includes_txn(header) => {}
            (None, None) => {
                self.has_reported_unlisted = true;
                let notice = Notice::UnlistedEphemerals(header.zxid);
                self.printer.notice(&notice)?;
            }
        }
        Ok(())
    }

    fn list(&mut self, txn: &TxnRecord, change: &Change<'_>) -> Result<(), CommandError> {
        self.deletes.record(txn, change);
        if !self.args.includes_txn(&txn.header) || !self.args.includes_path(change.path) {
            return Ok(());
        }
        let involvement = self.involved.entry(txn.header.client_id).or_default();
        involvement.last_change = txn.header.zxid;
        if change.kind == ChangeKind::Delete && !matches!(txn.txn, Txn::CloseSession(_)) {
            let zxid = txn.header.zxid;
            involvement.deletes.get_or_insert((zxid, zxid)).1 = zxid;
        }
        Ok(self.printer.change(txn, change, TxnStatus::InHistory)?)
    }
}
