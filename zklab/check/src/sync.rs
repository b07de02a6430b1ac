//! Checks that a read after a `sync` request reflects every write that was acknowledged to any
//! client before the request was sent.
//!
//! zkd guarantees this. Apache ZooKeeper does not, so its stale reads are only reported as a note.
//! If the kind of server is unknown, the note covers only the missing writes of a later epoch than
//! the response's: a deposed leader that has not noticed yet responds from its own epoch.

use zkd_proto::ids::Zxid;

use crate::history::{OpIndex, OpKind, Outcome};
use crate::real_time::ResponseIndex;
use crate::writes::WriteIndex;
use crate::{Findings, Rule, SessionOps};

/// Zxid that the next read must reflect, with the write and the `sync` request that require it.
#[derive(Clone, Copy)]
struct RequiredZxid {
    zxid: Zxid,
    write: OpIndex,
    sync: OpIndex,
}

pub(crate) fn check(
    sessions: &SessionOps,
    writes: &WriteIndex<'_>,
    responses: &ResponseIndex,
    findings: &mut Findings<'_>,
) {
    let history = findings.history;
    let mut stale = 0_u64;
    for (_, ops) in sessions.iter() {
        let mut required: Option<RequiredZxid> = None;
        for index in ops.iter().copied() {
            let op = &history.ops[index.get()];
            if op.kind == OpKind::Sync && op.outcome == Outcome::Ok {
                if let Some((zxid, write)) = responses.max_write_before(op.t0)
                    && required.is_none_or(|known| known.zxid < zxid)
                {
                    required = Some(RequiredZxid {
                        zxid,
                        write,
                        sync: index,
                    });
                }
                continue;
            }

            let Some(RequiredZxid { zxid, write, sync }) = required else {
                continue;
            };
            if !op.kind.is_read() || op.zxid < Zxid::ZERO {
                continue;
            }

            findings.count_case(Rule::Sync);
            let newest = writes.max_zxid_of(index);
            if newest >= zxid {
                // The read may be fresh enough. Keep checking later reads unless its lower bound
                // proves that it is.
                if writes.bounds.span(history, index).from >= zxid {
                    required = None;
                }
                continue;
            }

            let must_be_fresh = history
                .promises_fresh_sync
                .unwrap_or(newest.epoch() >= zxid.epoch());
            if must_be_fresh {
                let what = || {
                    format!(
                        "a read after a sync returned the state at {newest} or earlier, which is \
                         older than the write at {zxid} that was acknowledged before the sync"
                    )
                };
                findings.report(Rule::Sync, what, &[write, sync, index]);
            } else {
                stale += 1;
            }
            required = None;
        }
    }

    if stale > 0 {
        findings.notes.push(format!(
            "{stale} reads after a sync were stale, which Apache ZooKeeper does not rule out"
        ));
    }
}
