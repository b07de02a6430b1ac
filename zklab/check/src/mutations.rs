//! Checks that the known writes to one znode are consistent: versions neither repeat nor skip, and
//! creates and deletes alternate.
//!
//! A write with an unknown outcome explains only what its kind can cause: a set explains one
//! skipped version, a delete explains a second create, and a create explains a restart at version 0.

use zkd_proto::ids::Zxid;

use crate::history::{OpIndex, OpKind};
use crate::timeline::{Change, Mutation, Timeline};
use crate::{Findings, Rule};

/// Checks the known changes of one znode, which are sorted by zxid.
pub(crate) fn check_mutations(
    timeline: &Timeline<'_>,
    mutations: &[Mutation],
    findings: &mut Findings<'_>,
) {
    let path = mutations[0].path;
    let name = timeline.history.path_text(path);
    let mut previous: Option<&Mutation> = None;
    let mut version = None;
    // Unlike `version`, this does not count sets whose resulting version is unknown.
    let mut last_seen = 0;
    let mut skipped = 0;

    for mutation in mutations {
        findings.count_case(Rule::AckedWrites);
        let op = &timeline.history.ops[mutation.op.get()];
        let at = mutation.zxid;
        let until = if op.has_response() { op.t1 } else { u64::MAX };
        let may_be_created = timeline.may_be_created(path, until);
        let is_gone = previous.is_some_and(|previous| previous.change == Change::Deleted);
        let may_be_gone = || previous.is_none_or(|last| may_be_gone_at(timeline, last, at, until));
        let mut report = |what: String, may_be_partial: bool| {
            let (rule, witness) = rule_and_witness(timeline, previous, mutation, may_be_partial);
            findings.report(rule, || format!("{name} {what}"), &witness);
        };

        version = match mutation.change {
            Change::Created => {
                if !may_be_gone() {
                    let what = format!("was created at {at} although it already existed");
                    report(what, true);
                }
                last_seen = 0;
                Some(0)
            }
            Change::Set(actual) => {
                if is_gone && !may_be_created {
                    let since = "no create had been acknowledged since its deletion";
                    report(format!("was set at {at}, but {since}"), true);
                }

                // Versions are comparable only if the znode cannot have been recreated in between.
                let since = previous.map_or(Zxid::ZERO, |previous| previous.zxid);
                let is_same_znode = Zxid::ZERO < op.czxid && op.czxid <= since;
                let before = version.filter(|_| is_same_znode || !may_be_created || !may_be_gone());
                if let Some(before) = before
                    && actual >= 0
                {
                    // Each skipped version needs its own set with an unknown outcome.
                    let gap = i64::from(actual) - i64::from(before) - 1;
                    let unknown = i64::from(timeline.count_unknown(path, OpKind::Set, until));
                    let usable =
                        || timeline.count_unknown_sets_on(path, last_seen..actual - 1, until);
                    if gap == 0 || gap > 0 && skipped + gap <= unknown && gap <= usable().into() {
                        skipped += gap;
                    } else {
                        let what = describe_bad_version((before, since), (actual, at), skipped);
                        report(what, gap > 0);
                    }
                }

                if actual >= 0 {
                    last_seen = actual;
                    Some(actual)
                } else {
                    before.map(|before: i32| before.wrapping_add(1))
                }
            }
            Change::Deleted => {
                if is_gone && !may_be_created {
                    let what = format!("was deleted at {at} although it did not exist");
                    report(what, true);
                }
                None
            }
        };

        check_expected_version(timeline, mutation, findings);
        previous = Some(mutation);
    }
}

/// Returns true if the znode may not exist just before `at`, given its `last` known change.
fn may_be_gone_at(timeline: &Timeline<'_>, last: &Mutation, at: Zxid, until: u64) -> bool {
    last.change == Change::Deleted
        || timeline.may_be_deleted(last.path, last.zxid, at, until)
        || timeline.may_be_ephemeral(last.path, last.zxid)
}

/// Checks that a conditional `setData` was applied to the version that it expected.
fn check_expected_version(
    timeline: &Timeline<'_>,
    mutation: &Mutation,
    findings: &mut Findings<'_>,
) {
    let op = &timeline.history.ops[mutation.op.get()];
    if let (OpKind::Set, Change::Set(version)) = (op.kind, mutation.change)
        && op.expected >= 0
        && version != op.expected.wrapping_add(1)
    {
        let expected = op.expected;
        let what =
            || format!("a setData that expected version {expected} resulted in version {version}");
        findings.report(Rule::AckedWrites, what, &[mutation.op]);
    }
}

/// Returns the violated rule and the witness for a mutation that is inconsistent with `previous`.
///
/// A rejected multi between the two is the likely cause if `may_be_partial` is set. A partly
/// applied multi can explain an extra change, but not a lost one.
fn rule_and_witness(
    timeline: &Timeline<'_>,
    previous: Option<&Mutation>,
    mutation: &Mutation,
    may_be_partial: bool,
) -> (Rule, Vec<OpIndex>) {
    let since = previous.map_or(Zxid::ZERO, |previous| previous.zxid);
    let multi = timeline
        .rejected_multi(mutation.path, since, mutation.zxid)
        .filter(|_| may_be_partial);
    let rule = if multi.is_some() {
        Rule::Multi
    } else {
        Rule::AckedWrites
    };
    let first = previous.iter().map(|previous| previous.op).chain(multi);
    (rule, first.chain([mutation.op]).collect())
}

/// Describes two writes whose versions are not consecutive. `skipped` is the number of earlier
/// versions that writes without a response had to explain.
fn describe_bad_version(
    (before, since): (i32, Zxid),
    (version, at): (i32, Zxid),
    skipped: i64,
) -> String {
    let conclusion = if version <= before {
        "that write was lost".to_owned()
    } else if skipped == 0 {
        "it was changed by a write that was never acknowledged".to_owned()
    } else {
        format!(
            "with {skipped} skipped earlier, it has skipped more versions than the writes without \
             a response can explain"
        )
    };
    format!(
        "got version {version} at {at}, but the previous write gave it version {before} at \
         {since}: {conclusion}"
    )
}
