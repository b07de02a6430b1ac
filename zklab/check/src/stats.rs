//! Checks the zxids in the `Stat` of each response against the writes that set them.

use zkd_proto::ids::Zxid;

use crate::history::OpKind;
use crate::timeline::Timeline;
use crate::{Findings, Rule, op_index};

pub(crate) fn check(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    for (index, op) in history.ops.iter().enumerate() {
        let Some(path) = op.path else { continue };
        if op.czxid <= Zxid::ZERO {
            continue;
        }

        let name = history.path_text(path);
        if op.kind == OpKind::Set && op.zxid > Zxid::ZERO && op.mzxid != op.zxid {
            let what = || {
                format!(
                    "the write of {name} at {} returned the mzxid {}",
                    op.zxid, op.mzxid
                )
            };
            findings.report(Rule::Reads, what, &[op_index(index)]);
        } else if let Some(create) = timeline.last_create_at_or_before(path, op.mzxid)
            && (op.czxid < create.zxid
                || op.czxid > create.zxid && !timeline.may_be_created(path, op.t1))
        {
            let what = || {
                format!(
                    "{name} was created at {}, but has the czxid {}",
                    create.zxid, op.czxid
                )
            };
            findings.report(Rule::Reads, what, &[create.op, op_index(index)]);
        }
    }
}
