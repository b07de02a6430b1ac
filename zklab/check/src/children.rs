//! Checks that a list of children matches the state at its zxid.
//!
//! The `pzxid` in the response identifies the last transaction that created or deleted a child. The
//! list does not change between `pzxid` and the response's zxid, so `pzxid` is used if the latter
//! is hidden.

use zkd_proto::ids::Zxid;

use crate::bounds::{ZxidSpan, has_no_zxid};
use crate::history::{Op, OpIndex, PathId};
use crate::state::{check_reported_missing, format_span};
use crate::timeline::{Change, Timeline};
use crate::{Findings, Rule};

pub(crate) fn check_listing(
    timeline: &Timeline<'_>,
    dir: PathId,
    index: OpIndex,
    op: &Op,
    findings: &mut Findings<'_>,
) {
    let history = timeline.history;
    findings.count_case(Rule::Reads);
    let state = if has_no_zxid(op) { op.pzxid } else { op.zxid };
    let name = history.path_text(dir);

    if op.pzxid > state {
        let what = || {
            format!(
                "a listing of {name} at {state} reflects a later change at {}",
                op.pzxid
            )
        };
        findings.report(Rule::Reads, what, &[index]);
        return;
    }

    if let Some((zxid, by)) = timeline.parents.next_change(dir, op.pzxid)
        && zxid <= state
    {
        let what = || {
            format!(
                "the children of {name} changed at {zxid}, but a listing at {state} returned them \
                 as of {}",
                op.pzxid
            )
        };
        findings.report(Rule::Reads, what, &[by, index]);
        return;
    }

    let listed: Vec<PathId> = history.parts_of(op).iter().map(|part| part.path).collect();
    for child in timeline.parents.children(dir) {
        if listed.contains(child) {
            check_listed_child(timeline, *child, state, index, findings);
        } else {
            let span = ZxidSpan {
                from: state,
                to: state,
            };
            check_reported_missing(timeline, *child, span, index, findings);
        }
    }
}

/// Checks that a listed child had not been deleted at `state`.
fn check_listed_child(
    timeline: &Timeline<'_>,
    child: PathId,
    state: Zxid,
    index: OpIndex,
    findings: &mut Findings<'_>,
) {
    if let Some(last) = timeline.last_change_at_or_before(child, state)
        && last.change == Change::Deleted
        && !timeline.may_be_created(child, timeline.history.ops[index.get()].t1)
    {
        let what = || {
            let span = ZxidSpan {
                from: state,
                to: state,
            };
            let name = timeline.history.path_text(child);
            format!(
                "{name} was deleted at {} but is still listed{}",
                last.zxid,
                format_span(span)
            )
        };
        findings.report(Rule::Reads, what, &[last.op, index]);
    }
}
