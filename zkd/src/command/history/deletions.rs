//! Finds the series of deletes in a subtree, over all sessions, and the point to restore it from.
//!
//! The transaction logs do not show which deletes were intended. The point therefore undoes only
//! those of one session, and the others are listed.
//!
//! Invariant: a [`RestorePoint`] counts the earlier deletes and the later writes that it lacks.
//!
//! A series ends when its session makes another kind of write in the subtree, or pauses. The point
//! is just before the first delete of the session's earlier attempts, but never precedes the
//! creation of the root or the session's last create or update in the subtree.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;

use zkd::ids::{SessionId, Zxid};
use zkd::record::txn::{Txn, TxnRecord};

use super::super::changes::{self, Change, ChangeKind};
use super::super::progress::Progress;
use super::super::timeline::{self, Position, Stamp, Timeline};
use super::super::znode_text::counted;
use super::super::{CommandError, format, print_stderr, walk};

/// A longer pause between two deletes of a session starts a new series.
const SERIES_PAUSE_MAX_MS: i64 = 10_000;
/// A series that ended at most this long before the next one of its session is an earlier attempt.
const RETRY_WINDOW_MS: i64 = 10 * 60_000;
/// Number of later writes that a restore lists.
const WRITES_SHOWN: u64 = 10;
/// Number of the largest series that a [`RestorePoint`] names on each side of the point.
const SERIES_SHOWN: usize = 3;

/// Running totals of the changes in the subtree.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    /// Creates minus deletes.
    growth: i64,
    /// Number of changes other than deletes.
    write_count: u64,
}

/// Consecutive deletes by one session within the subtree, as `deleteall` makes them.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeleteSeries {
    pub(super) session: SessionId,
    pub(super) first: Stamp,
    pub(super) last: Stamp,
    pub(super) count: u64,
    before: Totals,
    after: Totals,
    /// No earlier attempt precedes this zxid: the root was created, the logs started, or the
    /// session wrote to the subtree.
    attempts_since: Zxid,
    /// The start of the logs, if deletes shortly before the series may be missing from them.
    unknown_before: Option<Zxid>,
    deletes_root: bool,
    /// Whether the series went from a znode to one nearer to the root.
    is_recursive: bool,
}

/// Recent changes of one session in the subtree.
#[derive(Default)]
struct SessionActivity {
    last_write: Zxid,
    /// The path of the session's latest change if that was a create, and otherwise empty.
    created_path: String,
    series: Option<DeleteSeries>,
    /// Whether the series has only deleted the znode that the session had just created.
    is_own_znode: bool,
    last_depth: usize,
}

/// Collector of the delete series in one subtree.
pub(super) struct DeleteTracker<'a> {
    root: &'a str,
    totals: Totals,
    sessions: HashMap<SessionId, SessionActivity>,
    finished: Vec<DeleteSeries>,
    /// Zxid of the root's creation, or of the first transaction after a gap.
    attempts_since: Zxid,
    /// The first transaction after a gap, unless the root has been created since.
    logs_start: Option<Stamp>,
}

/// The suggested point for undoing a series, with what the tree at that point lacks.
pub(super) struct RestorePoint {
    pub(super) series: DeleteSeries,
    /// The value for `--before`.
    pub(super) before: Zxid,
    /// The largest of the session's series from the point up to `series`.
    pub(super) attempts: Vec<DeleteSeries>,
    /// Number of znodes in the series that started before the point.
    pub(super) earlier_delete_count: u64,
    /// The largest of those series, and the last one.
    pub(super) earlier: Vec<DeleteSeries>,
    /// Number of changes other than deletes from the point to the end of `series`.
    pub(super) later_write_count: u64,
    /// The start of the logs, if it is shortly before the point.
    pub(super) unknown_before: Option<Zxid>,
}

impl DeleteSeries {
    /// Returns a key by which an accident sorts after the work of a queue's consumer, whose deletes
    /// the producers make up for.
    pub(super) fn severity(&self) -> (bool, u64) {
        let shrinkage = u64::try_from(self.before.growth - self.after.growth).unwrap_or(0);
        match (self.deletes_root, self.is_recursive) {
            (false, false) => (false, self.count.min(shrinkage)),
            (deletes_root, _) => (deletes_root, self.count),
        }
    }

    fn ended_shortly_before(&self, later: &Self) -> bool {
        later.first.time.0.saturating_sub(self.last.time.0) <= RETRY_WINDOW_MS
    }
}

impl fmt::Display for DeleteSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, session) = (counted(self.count, "znode"), self.session);
        write!(f, "{count} by session {session}, from {}", self.first)
    }
}

impl SessionActivity {
    fn take_series(&mut self) -> Option<DeleteSeries> {
        let series = self.series.take();
        series.filter(|series| series.deletes_root || !self.is_own_znode)
    }
}

impl<'a> DeleteTracker<'a> {
    pub(super) fn new(root: &'a str) -> Self {
        Self {
            root,
            totals: Totals::default(),
            sessions: HashMap::new(),
            finished: Vec::new(),
            attempts_since: Zxid::ZERO,
            logs_start: None,
        }
    }

    /// Records that the transactions just before `first` are not in the logs.
    pub(super) fn record_gap(&mut self, first: Stamp) {
        self.finish_open_series();
        (self.attempts_since, self.logs_start) = (first.zxid, Some(first));
    }

    /// Records one change of `txn`, if it is in the subtree.
    pub(super) fn record(&mut self, txn: &TxnRecord, change: &Change<'_>) {
        if !walk::is_within(change.path, self.root) {
            return;
        }

        let session = txn.header.client_id;
        let stamp = Stamp::from(&txn.header);
        if change.kind == ChangeKind::Delete {
            self.totals.growth -= 1;
            if session != SessionId::NONE && !matches!(txn.txn, Txn::CloseSession(_)) {
                self.record_delete(session, stamp, change.path);
            }
            return;
        }

        self.totals.write_count += 1;
        let activity = self.sessions.entry(session).or_default();
        self.finished.extend(activity.take_series());
        activity.last_write = stamp.zxid;
        activity.created_path.clear();
        if change.kind == ChangeKind::Create {
            self.totals.growth += 1;
            activity.created_path.push_str(change.path);
            if change.path == self.root {
                self.attempts_since = stamp.zxid;
                self.logs_start = None;
            }
        }
    }

    fn record_delete(&mut self, session: SessionId, stamp: Stamp, path: &str) {
        let activity = self.sessions.entry(session).or_default();
        let elapsed_ms = |since: Stamp| stamp.time.0.saturating_sub(since.time.0);
        let has_ended =
            |s: DeleteSeries| s.deletes_root || elapsed_ms(s.last) > SERIES_PAUSE_MAX_MS;
        if activity.series.is_some_and(has_ended) {
            self.finished.extend(activity.take_series());
        }

        let depth = path.matches('/').count();
        let recent_start = (self.logs_start).filter(|start| elapsed_ms(*start) <= RETRY_WINDOW_MS);
        let series = activity.series.get_or_insert(DeleteSeries {
            session,
            first: stamp,
            last: stamp,
            count: 0,
            before: Totals {
                growth: self.totals.growth + 1,
                ..self.totals
            },
            after: self.totals,
            attempts_since: self.attempts_since.max(activity.last_write),
            unknown_before: recent_start.map(|start| start.zxid),
            deletes_root: false,
            is_recursive: false,
        });

        series.is_recursive |= series.count > 0 && depth < activity.last_depth;
        series.deletes_root = path == self.root;
        series.last = stamp;
        series.after = self.totals;
        series.count += 1;

        activity.is_own_znode = activity.created_path == path;
        activity.created_path.clear();
        activity.last_depth = depth;
    }

    fn finish_open_series(&mut self) {
        let open = self.sessions.drain();
        (self.finished).extend(open.filter_map(|(_, mut activity)| activity.take_series()));
    }

    /// Returns all series in the order of their first deletes.
    pub(super) fn finish(mut self) -> Vec<DeleteSeries> {
        self.finish_open_series();
        self.finished.sort_by_key(|series| series.first.zxid);
        self.finished
    }
}

impl RestorePoint {
    /// Chooses the first delete of `series` or of its session's earlier attempts. `all` is the
    /// result of [`DeleteTracker::finish`].
    pub(super) fn new(series: DeleteSeries, all: &[DeleteSeries]) -> Self {
        let preceding = &all[..all.partition_point(|s| s.first.zxid < series.first.zxid)];
        let mut start = series;
        let mut attempts = Vec::new();
        for own in preceding
            .iter()
            .rev()
            .filter(|s| s.session == series.session)
        {
            if own.first.zxid < series.attempts_since || !own.ended_shortly_before(&start) {
                break;
            }
            start = *own;
            attempts.push(start);
        }

        let before = start.first.zxid;
        let earlier = &preceding[..preceding.partition_point(|s| s.first.zxid < before)];
        Self {
            series,
            before,
            attempts: largest(&attempts, attempts.last()),
            earlier_delete_count: earlier.iter().map(|s| s.count).sum(),
            earlier: largest(earlier, earlier.last()),
            later_write_count: series.after.write_count - start.before.write_count,
            unknown_before: start.unknown_before,
        }
    }
}

/// Returns the largest of `all`, and `required`, in zxid order.
fn largest(all: &[DeleteSeries], required: Option<&DeleteSeries>) -> Vec<DeleteSeries> {
    let mut chosen: Vec<_> = all.iter().collect();
    chosen.sort_unstable_by_key(|series| Reverse((series.count, series.first.zxid)));
    chosen.truncate(SERIES_SHOWN);
    chosen.extend(required);
    chosen.sort_by_key(|series| series.first.zxid);
    chosen.dedup_by_key(|series| series.first.zxid);
    chosen.into_iter().copied().collect()
}

/// Reports what the subtree at `root` lacks at `position`: the later writes, and the start of a
/// series of deletes that was in progress.
pub(in crate::command) fn report_omissions(
    timeline: &Timeline,
    root: &str,
    position: &Position,
) -> Result<(), CommandError> {
    let total_count = timeline.txn_count(Zxid::ZERO, timeline.end());
    let progress = Progress::start("searching for later writes", Some(total_count));
    let mut tracker = DeleteTracker::new(root);
    let mut later_count = 0_u64;
    let mut later = Vec::new();
    timeline.read_txns(Zxid::ZERO, timeline.end(), |record| {
        progress.add(1);
        let txn = timeline::decode(record)?;
        changes::for_each(&txn.txn, txn.header.zxid, |change| {
            tracker.record(&txn, &change);
            if record.zxid > position.zxid
                && change.kind != ChangeKind::Delete
                && walk::is_within(change.path, root)
            {
                later_count += 1;
                if later_count <= WRITES_SHOWN {
                    let stamp = Stamp::from(&txn.header);
                    let name = change.kind.name();
                    let path = format::escape_control(change.path);
                    later.push(format!("\n  {stamp} {name} {path}"));
                }
            }
            Ok(())
        })
    })?;
    drop(progress);

    if later_count > 0 {
        print_stderr(&format!(
            "note: this point lacks {} in {root}. `zkd history -R` lists all; the first are:{}",
            counted(later_count, "later write"),
            later.concat()
        ));
    }

    let is_in_progress = |s: &DeleteSeries| (s.first.zxid..s.last.zxid).contains(&position.zxid);
    let in_progress = tracker.finish().into_iter().filter(is_in_progress);
    if let Some(series) = in_progress.max_by_key(DeleteSeries::severity) {
        print_stderr(&format!(
            "warning: this point is within the deletes of {series}. If they were not intended, it \
             has only part of the subtree; use --before {}",
            series.first.zxid
        ));
    }
    Ok(())
}
