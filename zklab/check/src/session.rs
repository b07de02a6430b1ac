//! Checks per-session order: responses arrive in request order and never reflect an older state.

use zkd_proto::ids::Zxid;

use crate::bounds::has_no_zxid;
use crate::history::{History, OpIndex, Outcome, PathId, SessionIndex};
use crate::writes::WriteIndex;
use crate::{Findings, Rule, SessionOps, op_index};

pub(crate) fn check(sessions: &SessionOps, writes: &WriteIndex<'_>, findings: &mut Findings<'_>) {
    let history = findings.history;
    let mut seen = SeenVersions::new(history);
    for (session, ops) in sessions.iter() {
        let mut newest = (Zxid::ZERO, OpIndex(0));
        let mut last_write = (Zxid::ZERO, OpIndex(0));
        let mut previous: Option<OpIndex> = None;
        for index in ops.iter().copied() {
            let op = &history.ops[index.get()];
            findings.count_case(Rule::SessionFifo);

            if let Some(before) = previous
                && history.ops[before.get()].xid >= op.xid
            {
                let what = || {
                    let before = history.ops[before.get()].xid;
                    format!(
                        "the response to request {} arrived after the response to request \
                        {before}",
                        op.xid
                    )
                };
                findings.report(Rule::SessionFifo, what, &[before, index]);
            }
            previous = Some(index);

            let to = writes.max_zxid_of(index);
            if to > Zxid::ZERO && to < newest.0 {
                let what = || {
                    format!(
                        "the session had seen {} and then received a response from {to}{}",
                        newest.0,
                        if has_no_zxid(op) { " or earlier" } else { "" }
                    )
                };
                findings.report(Rule::SessionFifo, what, &[newest.1, index]);
            }
            let from = if has_no_zxid(op) {
                op.mzxid.max(op.pzxid)
            } else {
                op.zxid
            };
            newest = newest.max((from, index));

            if has_no_zxid(op) {
                continue;
            }
            if op.kind.is_write() && (op.outcome == Outcome::Ok || op.failed_with_error_txn()) {
                if op.zxid <= last_write.0 {
                    let what = || {
                        format!(
                            "the session's earlier write has zxid {}, but its later write has {}",
                            last_write.0, op.zxid
                        )
                    };
                    findings.report(Rule::SessionFifo, what, &[last_write.1, index]);
                }
                last_write = (op.zxid, index);
            }

            if let Some(path) = op.path
                && op.outcome == Outcome::Ok
                && op.mzxid > Zxid::ZERO
            {
                seen.add(session, path, op.mzxid, index);
            }
        }

        report_stale_reads(&mut seen, findings);
    }
}

/// Reports each znode of which the current session has seen an older state after a newer one.
fn report_stale_reads(seen: &mut SeenVersions, findings: &mut Findings<'_>) {
    let history = findings.history;
    for StaleRead {
        path,
        newer_seen_first: from,
        older_seen_later: to,
    } in seen.drain_stale_reads()
    {
        let path = history.path_text(path);
        let what = || {
            format!(
                "the session saw {path} with mzxid {} and later with mzxid {}",
                from.0, to.0
            )
        };
        findings.report(Rule::SessionFifo, what, &[from.1, to.1]);
    }
}

/// The latest mzxid that the current session has seen for each znode.
struct SeenVersions {
    /// Indexed by path: the last session that saw the znode, the mzxid, and the operation.
    last_seen_by_path: Vec<(SessionIndex, Zxid, OpIndex)>,
    /// Cases in which the session saw an older mzxid than before.
    stale_reads: Vec<StaleRead>,
}

/// Case of a session seeing a newer mzxid of a znode (`newer_seen_first`) and then an older one
/// (`older_seen_later`).
struct StaleRead {
    path: PathId,
    newer_seen_first: (Zxid, OpIndex),
    older_seen_later: (Zxid, OpIndex),
}

impl SeenVersions {
    fn new(history: &History) -> Self {
        let unseen = (SessionIndex(u32::MAX), Zxid::ZERO, OpIndex(0));
        Self {
            last_seen_by_path: vec![unseen; history.paths.len()],
            stale_reads: Vec::new(),
        }
    }

    fn add(&mut self, session: SessionIndex, path: PathId, mzxid: Zxid, by: OpIndex) {
        let last = &mut self.last_seen_by_path[path.0 as usize];
        let (last_session, before, index) = std::mem::replace(last, (session, mzxid, by));
        if last_session == session && mzxid < before {
            self.stale_reads.push(StaleRead {
                path,
                newer_seen_first: (before, index),
                older_seen_later: (mzxid, by),
            });
        }
    }

    /// Removes and returns the stale reads found since the last call, sorted by path.
    fn drain_stale_reads(&mut self) -> impl Iterator<Item = StaleRead> {
        self.stale_reads.sort_by_key(|back| back.path);
        self.stale_reads.drain(..)
    }
}

/// Write whose zxid is known. Sorts by session, then by xid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SessionWrite {
    session: SessionIndex,
    xid: i32,
    zxid: Zxid,
    index: OpIndex,
}

/// Checks that a session's writes take effect in send order, including writes without a response.
/// After a session has moved to another server, its requests that remain on the old server must be
/// rejected.
pub(crate) fn check_moved_sessions(writes: &WriteIndex<'_>, findings: &mut Findings<'_>) {
    let history = writes.history;
    // Pairs of writes that both have a response are covered by `check`.
    let mut needs_check = vec![false; history.sessions.len()];
    for index in writes.applied_unanswered_writes() {
        needs_check[history.ops[index.get()].session.0 as usize] = true;
    }
    if !needs_check.contains(&true) {
        return;
    }

    let mut ordered: Vec<SessionWrite> = Vec::new();
    for (index, op) in history.ops.iter().enumerate() {
        let index = op_index(index);
        if op.kind.is_write()
            && needs_check[op.session.0 as usize]
            && let Some(zxid) = writes.zxid_of(index)
        {
            ordered.push(SessionWrite {
                session: op.session,
                xid: op.xid,
                zxid,
                index,
            });
        }
    }
    // Within a session, the xids give the send order.
    ordered.sort_unstable();

    let is_unanswered = |index: OpIndex| !history.ops[index.get()].has_response();
    for session_writes in ordered.chunk_by(|a, b| a.session == b.session) {
        let mut newest: Option<(Zxid, OpIndex)> = None;
        for SessionWrite { zxid, index, .. } in session_writes.iter().copied() {
            if is_unanswered(index) {
                findings.count_case(Rule::SessionFifo);
            }
            if let Some((earlier, by)) = newest
                && zxid <= earlier
                && (is_unanswered(index) || is_unanswered(by))
            {
                let what = || {
                    format!(
                        "a write got {zxid}, but the session's earlier write on another \
                         connection got {earlier}"
                    )
                };
                findings.report(Rule::SessionFifo, what, &[by, index]);
            }
            newest = newest.max(Some((zxid, index)));
        }
    }
}
