//! Checks that reads return exactly the state at their zxid, and that acknowledged writes are
//! applied once and never lost.
//!
//! A server never serves a read while it applies a write, and the response header carries the zxid
//! of the state that was read. Every response can therefore be compared with the timeline at that
//! zxid. Errors count too: a rejected write reveals the state just before its own zxid.

use zkd_proto::ids::Zxid;

use crate::bounds::{UNBOUNDED, ZxidSpan, has_no_zxid};
use crate::children::check_listing;
use crate::history::{History, Op, OpIndex, OpKind, Outcome, PathId};
use crate::mutations::check_mutations;
use crate::timeline::{Change, Mutation, Timeline, writes_to};
use crate::{Findings, Rule, op_index};

/// State of a znode as observed by a read or in the final state.
struct ObservedZnode {
    path: PathId,
    /// Zxid at which the znode had this state.
    zxid: Zxid,
    /// Lowest zxid from which the response may have been served. Equals `zxid` if the response
    /// carries its zxid.
    earliest_served_zxid: Zxid,
    czxid: Zxid,
    mzxid: Zxid,
    version: i32,
    /// `None` if only the Stat was seen.
    value: Option<u32>,
    /// The observing operation, or `None` for the final state.
    observed_by: Option<OpIndex>,
    /// Upper bound for the time of the observation, in microseconds.
    observed_before_us: u64,
}

pub(crate) fn check(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    for mutations in timeline.paths() {
        check_mutations(timeline, mutations, findings);
    }

    for (op, second_zxid) in &timeline.applied_twice {
        let zxid = timeline.zxid_of(*op).unwrap_or_default();
        let what = || format!("one write was applied twice, at {zxid} and at {second_zxid}");
        findings.report(Rule::AckedWrites, what, &[*op]);
    }

    for (index, op) in history.ops.iter().enumerate() {
        if op.kind == OpKind::Multi && op.has_response() {
            findings.count_case(Rule::Multi);
        }
        check_response(timeline, op_index(index), op, findings);
    }

    for last in &history.finals {
        findings.count_case(Rule::AckedWrites);
        let observed = ObservedZnode {
            path: last.path,
            zxid: last.zxid,
            earliest_served_zxid: last.zxid,
            czxid: last.czxid,
            mzxid: last.mzxid,
            version: last.version,
            value: Some(last.value),
            observed_by: None,
            observed_before_us: u64::MAX,
        };
        check_observed(timeline, &observed, findings);
    }

    if let Some(end) = history.end {
        check_final_znodes(timeline, end, findings);
        check_final_zxid(history, end, findings);
    }
}

/// Checks that the final zxid is not less than that of any acknowledged write. The final state is
/// read after the workload has ended and after a `sync` request.
fn check_final_zxid(history: &History, end: Zxid, findings: &mut Findings<'_>) {
    for (index, op) in history.ops.iter().enumerate() {
        if op.outcome == Outcome::Ok && op.kind.is_write() && op.zxid > end {
            let what = || {
                format!(
                    "{} was acknowledged, but the ensemble's final zxid is only {end}",
                    op.zxid
                )
            };
            findings.report(Rule::AckedWrites, what, &[op_index(index)]);
        }
    }
}

/// Checks one response against the timeline.
fn check_response(timeline: &Timeline<'_>, index: OpIndex, op: &Op, findings: &mut Findings<'_>) {
    let Some(path) = op.path else { return };
    if op.zxid < Zxid::ZERO || !op.has_response() {
        return;
    }

    let span = timeline.bounds.span(timeline.history, index);
    let before = || timeline.bounds.span_before_write(timeline.history, index);
    match (op.kind, op.outcome) {
        (OpKind::Get | OpKind::Exists, Outcome::Ok) => {
            findings.count_case(Rule::Reads);
            let observed = ObservedZnode {
                path,
                zxid: if has_no_zxid(op) { op.mzxid } else { op.zxid },
                earliest_served_zxid: span.from,
                czxid: op.czxid,
                mzxid: op.mzxid,
                version: op.version,
                value: (op.kind == OpKind::Get).then_some(op.value),
                observed_by: Some(index),
                observed_before_us: op.t1,
            };
            check_observed(timeline, &observed, findings);
        }
        (OpKind::Children, Outcome::Ok) => check_listing(timeline, path, index, op, findings),
        (OpKind::Get | OpKind::Exists | OpKind::Children, Outcome::Failed(-101)) => {
            findings.count_case(Rule::Reads);
            check_reported_missing(timeline, path, span, index, findings);
        }
        (OpKind::Set | OpKind::Delete, Outcome::Failed(-101)) => {
            findings.count_case(Rule::Reads);
            check_reported_missing(timeline, path, before(), index, findings);
        }
        (OpKind::Create, Outcome::Failed(-110)) if !op.sequential => {
            check_node_exists(timeline, path, before(), index, findings);
        }
        (OpKind::Set | OpKind::Delete, Outcome::Failed(-103)) => {
            check_bad_version(timeline, path, before(), index, op.expected, findings);
        }
        _ => {}
    }
}

/// Checks a create that failed with `NodeExists`.
fn check_node_exists(
    timeline: &Timeline<'_>,
    path: PathId,
    before: ZxidSpan,
    index: OpIndex,
    findings: &mut Findings<'_>,
) {
    findings.count_case(Rule::Reads);
    if let Some(last) = timeline.last_change_at_or_before(path, before.from)
        && last.change == Change::Deleted
        && !timeline
            .changes_within(path, before)
            .any(|mutation| mutation.change == Change::Created)
        && !timeline.may_be_created(path, timeline.history.ops[index.get()].t1)
    {
        let what = || {
            format!(
                "a znode that was deleted at {} was reported to exist{}",
                last.zxid,
                format_span(before)
            )
        };
        let rule = violated_rule(timeline, last, before.from, Rule::Reads);
        findings.report(rule, what, &[last.op, index]);
    }
}

/// Checks a write that failed with `BadVersion`.
fn check_bad_version(
    timeline: &Timeline<'_>,
    path: PathId,
    before: ZxidSpan,
    index: OpIndex,
    expected: i32,
    findings: &mut Findings<'_>,
) {
    findings.count_case(Rule::Reads);
    if let Some(last) = timeline.last_change_at_or_before(path, before.from)
        && version_after(last.change) == Some(expected)
        && timeline.changes_within(path, before).next().is_none()
        && let until = timeline.history.ops[index.get()].t1
        && timeline.count_unknown_sets_on(path, expected..=expected, until) == 0
        && !timeline.may_be_created(path, until)
    {
        let what = || {
            format!(
                "version {expected} was rejected{}, although it was the current version",
                format_span(before)
            )
        };
        findings.report(Rule::Reads, what, &[last.op, index]);
    }
}

/// Formats a zxid range as a suffix for a message, such as ` at 0x…` or `, between 0x… and 0x…`.
pub(crate) fn format_span(span: ZxidSpan) -> String {
    if span.from == span.to {
        format!(" at {}", span.from)
    } else if span.to == UNBOUNDED {
        format!(", at {} or later", span.from)
    } else {
        format!(", between {} and {}", span.from, span.to)
    }
}

/// Returns the znode's version after a change, if known.
fn version_after(change: Change) -> Option<i32> {
    match change {
        Change::Created => Some(0),
        Change::Set(version) if version >= 0 => Some(version),
        _ => None,
    }
}

/// Returns the rule that is violated if `state` lacks the change `missed`. A multi that is missing
/// entirely counts as a lost write, not as a violation of atomicity.
fn violated_rule(timeline: &Timeline<'_>, missed: &Mutation, state: Zxid, fallback: Rule) -> Rule {
    match timeline.history.ops[missed.op.get()].kind {
        OpKind::Multi if timeline.has_partial_multi(missed, state) => Rule::Multi,
        OpKind::Close => Rule::Ephemerals,
        _ => fallback,
    }
}

/// Checks an observed znode against the timeline.
fn check_observed(timeline: &Timeline<'_>, seen: &ObservedZnode, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let fallback = if seen.observed_by.is_some() {
        Rule::Reads
    } else {
        Rule::AckedWrites
    };
    let path = history.path_text(seen.path);
    let mut report = |rule: Rule, what: String, first: Option<OpIndex>| {
        let witness: Vec<OpIndex> = first.into_iter().chain(seen.observed_by).collect();
        findings.report(rule, || what, &witness);
    };

    if seen.mzxid > seen.zxid {
        let what = format!(
            "a read of {path} at {} reflects a later change at {}",
            seen.zxid, seen.mzxid
        );
        return report(fallback, what, None);
    }

    if let Some(delete) = timeline.certain_delete(seen.path, seen.czxid, seen.earliest_served_zxid)
    {
        let what = format!(
            "{path} was created at {} and later deleted, but still exists at {}",
            seen.czxid, seen.earliest_served_zxid
        );
        return report(fallback, what, Some(delete));
    }

    if let Some(last) = timeline.last_change_at_or_before(seen.path, seen.zxid) {
        let rule = violated_rule(timeline, last, seen.earliest_served_zxid, fallback);
        if last.change == Change::Deleted {
            if seen.czxid < last.zxid {
                let what = format!(
                    "{path} should have been deleted at {} but still exists at {}",
                    last.zxid, seen.zxid
                );
                return report(rule, what, Some(last.op));
            }
        } else if last.zxid > seen.mzxid {
            let what = format!(
                "{path} was changed at {}, but a read at {} returned its state as of {}",
                last.zxid, seen.zxid, seen.mzxid
            );
            return report(rule, what, Some(last.op));
        } else if last.zxid == seen.mzxid {
            if version_after(last.change).is_some_and(|version| version != seen.version) {
                let what = format!(
                    "{path} at {} has version {}, which differs from the version in another response",
                    last.zxid, seen.version
                );
                report(rule, what, Some(last.op));
            }

            let written = history.ops[last.op.get()].value;
            if let Some(value) = seen.value.filter(|value| *value != written) {
                let what = format!(
                    "{path} was written at {} by op {written} but has the value of op {value}",
                    last.zxid
                );
                report(rule, what, Some(last.op));
            }
            return;
        }
    }

    check_unexplained_znode_state(timeline, seen, fallback, findings);
}

/// Checks an observed znode whose last change is not a known write.
fn check_unexplained_znode_state(
    timeline: &Timeline<'_>,
    seen: &ObservedZnode,
    fallback: Rule,
    findings: &mut Findings<'_>,
) {
    let history = timeline.history;
    let path = history.path_text(seen.path);
    let mut report = |rule: Rule, what: String, first: Option<OpIndex>| {
        let witness: Vec<OpIndex> = first.into_iter().chain(seen.observed_by).collect();
        findings.report(rule, || what, &witness);
    };

    // The value 0 stands for data that the workload did not write.
    let Some(value) = seen.value.filter(|value| *value != 0) else {
        return;
    };
    let Some(writer) = timeline.op_that_wrote(value) else {
        // If the workload was killed, some operations may be missing from the history.
        if history.end.is_some() {
            let what = format!("{path} has a value that no client wrote: {value}");
            report(fallback, what, None);
        }
        return;
    };

    let op = &history.ops[writer.get()];
    if op.t0 > seen.observed_before_us {
        let what = format!("{path} has a value that was only written later");
        report(fallback, what, Some(writer));
    } else if !writes_to(history, op, seen.path) {
        let what = format!("{path} has the value of another znode");
        report(fallback, what, Some(writer));
    } else if matches!(op.outcome, Outcome::Failed(_)) {
        let rule = if op.kind == OpKind::Multi {
            Rule::Multi
        } else {
            fallback
        };
        let what = format!("{path} has the value of a rejected write");
        report(rule, what, Some(writer));
    } else if op.outcome == Outcome::Ok {
        let what = format!(
            "{path} at {} has a value that was acknowledged at {}",
            seen.mzxid, op.zxid
        );
        report(fallback, what, Some(writer));
    }
}

/// Checks that a znode that was reported missing could have been absent at some zxid in `span`.
pub(crate) fn check_reported_missing(
    timeline: &Timeline<'_>,
    path: PathId,
    span: ZxidSpan,
    by: OpIndex,
    findings: &mut Findings<'_>,
) {
    let history = timeline.history;
    let Some(last) = timeline
        .last_change_at_or_before(path, span.from)
        .filter(|last| last.change != Change::Deleted)
    else {
        return;
    };
    let mut changes = timeline.changes_within(path, span);
    if changes.any(|mutation| mutation.change == Change::Deleted) {
        return;
    }

    // The `ephemerals` module checks when an ephemeral disappears.
    let is_ephemeral = timeline
        .last_create_at_or_before(path, span.from)
        .is_some_and(|creation| history.ops[creation.op.get()].ephemeral);
    let t1 = history.ops[by.get()].t1;
    if is_ephemeral || timeline.may_be_deleted(path, last.zxid, span.to, t1) {
        return;
    }

    let what = || {
        let path = history.path_text(path);
        format!(
            "{path} was written at {} and never deleted, but is missing{}",
            last.zxid,
            format_span(span)
        )
    };
    let rule = violated_rule(timeline, last, span.from, Rule::Reads);
    findings.report(rule, what, &[last.op, by]);
}

/// Checks that the final state contains every znode that must still exist.
fn check_final_znodes(timeline: &Timeline<'_>, end: Zxid, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let mut found = vec![false; history.paths.len()];
    for last in &history.finals {
        found[last.path.0 as usize] = true;
    }

    for mutations in timeline.paths() {
        let path = mutations[0].path;
        let Some(last) = timeline
            .last_change_at_or_before(path, end)
            .filter(|last| last.change != Change::Deleted)
        else {
            continue;
        };

        let is_ephemeral = timeline
            .last_create_at_or_before(path, end)
            .is_some_and(|creation| history.ops[creation.op.get()].ephemeral);
        let is_below_root = history.path_text(path).starts_with(&history.root);
        if found[path.0 as usize]
            || is_ephemeral
            || !is_below_root
            || timeline.may_be_deleted(path, last.zxid, end, u64::MAX)
        {
            continue;
        }

        let what = || {
            let path = history.path_text(path);
            format!(
                "{path} was written at {} and never deleted, but is missing at the end ({end})",
                last.zxid
            )
        };
        let rule = violated_rule(timeline, last, end, Rule::AckedWrites);
        findings.report(rule, what, &[last.op]);
    }
}
