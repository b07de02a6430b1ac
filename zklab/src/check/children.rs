//! Checks that a list of children matches the state at its zxid.
//!
//! The `pzxid` in the response identifies the last transaction that created or deleted a child. The
//! list does not change between `pzxid` and the response's zxid, so `pzxid` is used if the latter
//! is hidden.

use zkd::ids::Zxid;

use super::bounds::{Span, is_hidden};
use super::state::{at, missing};
use super::timeline::{Change, Timeline};
use super::{Findings, Rule};
use crate::history::{Op, OpIndex, PathId};

pub(super) fn listed(
    timeline: &Timeline<'_>,
    dir: PathId,
    index: OpIndex,
    op: &Op,
    findings: &mut Findings<'_>,
) {
    let history = timeline.history;
    findings.looked(Rule::Reads);
    let state = if is_hidden(op) { op.pzxid } else { op.zxid };
    let name = history.path_text(dir);
    if op.pzxid > state {
        let what = || {
            format!(
                "a listing of {name} at {state} reflects a later change at {}",
                op.pzxid
            )
        };
        findings.broken(Rule::Reads, what, &[index]);
        return;
    }
    if let Some((zxid, by)) = timeline.family.after(dir, op.pzxid)
        && zxid <= state
    {
        let what = || {
            format!(
                "the children of {name} changed at {zxid}, but a listing at {state} returned them \
                 as of {}",
                op.pzxid
            )
        };
        findings.broken(Rule::Reads, what, &[by, index]);
        return;
    }
    let kids: Vec<PathId> = history.parts_of(op).iter().map(|part| part.path).collect();
    for kid in timeline.family.kids(dir) {
        if kids.contains(kid) {
            present(timeline, *kid, state, index, findings);
        } else {
            let span = Span {
                from: state,
                to: state,
            };
            missing(timeline, *kid, span, index, findings);
        }
    }
}

/// Checks that a listed child had not been deleted at `state`.
fn present(
    timeline: &Timeline<'_>,
    kid: PathId,
    state: Zxid,
    index: OpIndex,
    findings: &mut Findings<'_>,
) {
    if let Some(last) = timeline.at(kid, state)
        && last.change == Change::Gone
        && timeline.doubts_before(kid, index) == 0
    {
        let what = || {
            let span = Span {
                from: state,
                to: state,
            };
            let name = timeline.history.path_text(kid);
            format!(
                "{name} was deleted at {} but is still listed{}",
                last.zxid,
                at(span)
            )
        };
        findings.broken(Rule::Reads, what, &[last.op, index]);
    }
}
