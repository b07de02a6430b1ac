//! Checks that a read after a `sync` request reflects every write that was acknowledged to any
//! client before the request was sent.
//!
//! ZooKeeper's `sync` request contacts the leader but not a quorum, so a deposed leader that has
//! not noticed yet responds from its own epoch. Apache ZooKeeper is specified that way, so missing
//! writes of a later epoch than the response's are only reported as a note. Missing writes of the
//! same or an earlier epoch are a violation, because a leader always has those.

use zkd::ids::Zxid;
use zkd::planted::{self, Planted};

use super::real_time::Answers;
use super::timeline::Timeline;
use super::{Findings, Rule, Sessions};
use crate::history::{Kind, OpIndex, Outcome};

pub(super) fn check(
    sessions: &Sessions,
    timeline: &Timeline<'_>,
    answers: &Answers,
    findings: &mut Findings<'_>,
) {
    let history = findings.history;
    let mut stale = 0_u64;
    for (_, ops) in sessions.iter() {
        // The zxid that the next read must reflect, with the write and the `sync` request that
        // require it.
        let mut owed: Option<(Zxid, OpIndex, OpIndex)> = None;
        for index in ops.iter().copied() {
            let op = &history.ops[index.at()];
            if op.kind == Kind::Sync && op.outcome == Outcome::Ok {
                let sent = if planted::is(Planted::LabSyncFromAnswer) {
                    op.t1
                } else {
                    op.t0
                };
                if let Some((zxid, write)) = answers.write_before(sent)
                    && owed.is_none_or(|(known, ..)| known < zxid)
                {
                    owed = Some((zxid, write, index));
                }
                continue;
            }
            let Some((zxid, write, sync)) =
                owed.filter(|_| op.kind.is_read() && op.zxid >= Zxid::ZERO)
            else {
                continue;
            };
            findings.looked(Rule::Sync);
            let newest = timeline.newest_of(index);
            if newest >= zxid {
                // The read may be fresh enough. Keep checking later reads unless its lower bound
                // proves that it is.
                if timeline.bounds.span(history, index).from >= zxid {
                    owed = None;
                }
            } else if newest.epoch() < zxid.epoch() {
                stale += 1;
                owed = None;
            } else {
                let what = || {
                    format!(
                        "a read after a sync returned the state at {newest} or earlier, which is \
                         older than the write at {zxid} that was acknowledged before the sync"
                    )
                };
                findings.broken(Rule::Sync, what, &[write, sync, index]);
                owed = None;
            }
        }
    }
    if stale > 0 {
        findings.notes.push(format!(
            "{stale} reads after a sync were served by a deposed leader; ZooKeeper's sync request \
             does not contact a quorum"
        ));
    }
}
