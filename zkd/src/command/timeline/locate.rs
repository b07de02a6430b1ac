//! Resolves a zxid or a time to one state of the database.
//!
//! The order of the history is that of the zxids. The times are those of the leaders' clocks, which
//! may go backwards, so a time selects a state only if all transactions agree with that choice.

use std::fmt;

use zkd::ids::Zxid;
use zkd::record::opcode::OpCode;
use zkd::record::txn::TxnRecord;
use zkd_state::tree::digest;

use super::super::progress::Progress;
use super::super::{CommandError, print_stderr};
use super::{Point, Segment, Stamp, Timeline, TimelineError, UtcTime, decode, decode_header};

/// A leader without a quorum steps down well within this time, so only proposals this close to the
/// end of a log can be uncommitted.
const UNCOMMITTED_WINDOW_MS: i64 = 60_000;

/// State of the database that the user asks for.
#[derive(Clone, Copy, Debug)]
pub(in crate::command) enum Selection {
    Latest,
    At(Point),
    Before(Point),
}

/// State of the database after one transaction, or in one snapshot.
#[derive(Clone, Copy, Debug)]
pub(in crate::command) struct Position {
    pub(in crate::command) zxid: Zxid,
    /// The time of the transaction, if it is in the logs.
    pub(in crate::command) time: Option<UtcTime>,
    /// The digest that the leader expected of the tree, if the logs have it and it is checked.
    pub(super) digest: Option<i64>,
}

impl Position {
    pub(super) fn of_snapshot(zxid: Zxid) -> Self {
        Self {
            zxid,
            time: None,
            digest: None,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time {
            Some(time) => write!(f, "{} ({time})", self.zxid),
            None => self.zxid.fmt(f),
        }
    }
}

impl Timeline {
    /// Returns the selected state, and warns if it may never have been committed.
    pub(in crate::command) fn locate(
        &self,
        selection: Selection,
    ) -> Result<Position, CommandError> {
        let (point, zxid) = match selection {
            Selection::Latest => (Point::Zxid(self.end()), Some(self.end())),
            Selection::At(point @ Point::Zxid(zxid)) => {
                let is_snapshot = self.snapshots.iter().any(|s| s.zxid == zxid);
                let is_known = self.txn_count(zxid, zxid) == 1 || is_snapshot;
                (point, is_known.then_some(zxid))
            }
            Selection::Before(point @ Point::Zxid(zxid)) => (point, self.predecessor(zxid)),
            Selection::At(point @ Point::Time(time)) => (point, self.zxid_at(time)?),
            Selection::Before(point @ Point::Time(time)) => {
                (point, self.zxid_at(UtcTime(time.0 - 1))?)
            }
        };
        let Some(zxid) = zxid.filter(|zxid| self.segment_of(*zxid).is_some()) else {
            let coverage = self.coverage();
            return Err(TimelineError::NotCovered { point, coverage }.into());
        };

        let position = self.position_of(zxid)?;
        self.warn_if_uncommitted(&position);
        Ok(position)
    }

    /// Returns the zxid of the newest state.
    pub(in crate::command) fn end(&self) -> Zxid {
        self.segments.last().map(Segment::end).unwrap_or_default()
    }

    pub(super) fn segment_of(&self, zxid: Zxid) -> Option<&Segment> {
        let mut segments = self.segments.iter();
        segments.find(|segment| (segment.start()..=segment.end()).contains(&zxid))
    }

    /// Returns the zxid of the state before the transaction `zxid`, unless a gap precedes it.
    fn predecessor(&self, zxid: Zxid) -> Option<Zxid> {
        let segment = self.segment_of(zxid)?;
        let mut previous = segment.base;
        for range in &segment.ranges {
            if zxid == range.first.zxid {
                return previous;
            }
            if zxid > range.first.zxid && zxid <= range.last.zxid {
                return Some(Zxid(zxid.0 - 1));
            }
            previous = Some(range.last.zxid);
        }
        None
    }

    /// Returns the zxid of the last transaction up to `time`, or `None` if that time is before the
    /// logs or in a gap.
    fn zxid_at(&self, time: UtcTime) -> Result<Option<Zxid>, CommandError> {
        let total_count = self.txn_count(Zxid::ZERO, self.end());
        let progress = Progress::start("searching transactions", Some(total_count));
        let mut last_until: Option<Stamp> = None;
        let mut first_after: Option<Stamp> = None;
        for segment in &self.segments {
            self.read_txns(segment.start(), segment.end(), |record| {
                let stamp = Stamp::from(&decode_header(record)?);
                if stamp.time <= time {
                    last_until = Some(stamp);
                } else {
                    first_after.get_or_insert(stamp);
                }
                progress.add(1);
                Ok(())
            })?;
        }

        match (last_until, first_after) {
            (Some(later), Some(earlier)) if later.zxid > earlier.zxid => {
                Err(TimelineError::AmbiguousTime {
                    time,
                    earlier,
                    later,
                }
                .into())
            }
            (Some(last), Some(next)) => Ok(self.predecessor(next.zxid).filter(|z| *z == last.zxid)),
            (_, None) if time > UtcTime::now() => Err(TimelineError::Future(time).into()),
            (Some(last), None) if last.zxid == self.end() => {
                print_stderr(&format!(
                    "warning: the logs end at {last}, before {time}. If these files are a copy, or \
                     this server was stopped or lagging, later changes are missing"
                ));
                Ok(Some(last.zxid))
            }
            _ => Ok(None),
        }
    }

    /// Looks up the time and the expected digest of the state `zxid`.
    pub(super) fn position_of(&self, zxid: Zxid) -> Result<Position, CommandError> {
        let mut position = Position::of_snapshot(zxid);
        let segment_start = self.segment_of(zxid).map_or(zxid, Segment::start);
        // An error transaction has no digest and changes nothing, so the one before it applies.
        for log in self.logs.iter().rev().filter(|log| log.first <= zxid) {
            let mut last_change = None;
            self.read_txns(log.first.max(segment_start), log.last.min(zxid), |record| {
                let header = decode_header(record)?;
                if record.zxid == zxid {
                    position.time = Some(UtcTime(header.time));
                }
                if header.kind != OpCode::Error.code() {
                    last_change = Some(record.clone());
                }
                Ok(())
            })?;
            if let Some(record) = last_change {
                position.digest = self.expected_digest(&decode(&record)?);
                break;
            }
        }
        Ok(position)
    }

    /// Returns the digest that the tree must have after `txn`, if it can be checked.
    pub(in crate::command) fn expected_digest(&self, txn: &TxnRecord) -> Option<i64> {
        let known = txn.digest.filter(|known| known.version == digest::VERSION);
        known
            .filter(|_| self.checks_digests)
            .map(|known| known.tree_digest)
    }

    /// Returns true if nothing in the files proves that the transactions at the end of `segment`
    /// were committed. A standalone server, whose epoch is 0, commits what it logs.
    pub(in crate::command) fn may_end_uncommitted(&self, segment: &Segment) -> bool {
        let end = segment.end();
        let next = self.segments.iter().find(|next| next.start() > end);
        end.epoch().0 > 0
            && !segment.ranges.is_empty()
            && next.is_none_or(|next| next.start().epoch() != end.epoch())
    }

    fn warn_if_uncommitted(&self, position: &Position) {
        let Some(segment) = self.segment_of(position.zxid) else {
            return;
        };
        if let (Some((_, last)), Some(time)) = (segment.logged(), position.time)
            && self.may_end_uncommitted(segment)
            && last.zxid.epoch() == position.zxid.epoch()
            && last.time.0.saturating_sub(time.0) <= UNCOMMITTED_WINDOW_MS
        {
            let place = if last.zxid == self.end() {
                "the end of the logs"
            } else {
                "a gap in the logs"
            };
            print_stderr(&format!(
                "note: {} is close to {place}. A server logs transactions before they are \
                 committed, so if it had lost its quorum, the ensemble may have discarded the last \
                 ones",
                position.zxid
            ));
        }
    }
}
