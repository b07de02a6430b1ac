//! Tests of what a write without a response, or an unrecorded one, can explain.

use super::*;

/// Builds a write to `/r` without a response.
fn unknown(id: u32, kind: OpKind) -> OpLine<'static> {
    with_outcome(op(id, id, (25, 0), kind, "/r", 0), Outcome::Unknown)
}

#[test]
fn unknown_write_explains_only_responses_after_it_was_sent() {
    let gap = stat(op(2, 2, (30, 40), OpKind::Set, "/r", 3), 1, 3, 2, 2);
    let mut rejected = with_outcome(
        op(2, 2, (30, 40), OpKind::Set, "/r", 3),
        Outcome::Failed(-103),
    );
    rejected.expected = 0;
    for (suspect, rule) in [(gap, Rule::AckedWrites), (rejected, Rule::Reads)] {
        let with_unknown_at = |t0| {
            let unknown = with_outcome(op(3, 3, (t0, 0), OpKind::Set, "/r", 0), Outcome::Unknown);
            violated(&ops(vec![register().remove(0), suspect.clone(), unknown]))
        };
        assert_eq!(with_unknown_at(40), []);
        assert_eq!(with_unknown_at(41), [rule]);
    }
}

#[test]
fn unknown_multi_explains_gap_only_in_znodes_that_it_writes() {
    let with = |kind| {
        let create = op(1, 1, (10, 20), OpKind::Create, "/a", 1);
        let mut multi = with_outcome(op(2, 2, (25, 0), OpKind::Multi, "", 0), Outcome::Unknown);
        multi.parts = pair_parts(kind, -1);
        let gap = stat(op(3, 1, (30, 40), OpKind::Set, "/a", 3), 1, 3, 2, 3);
        violated(&ops(vec![create, multi, gap]))
    };
    assert_eq!(with(OpKind::Set), []);
    assert_eq!(with(OpKind::Check), [Rule::AckedWrites]);
}

#[test]
fn unknown_write_explains_only_one_skipped_version() {
    let with = |first, second| {
        violated(&ops(vec![
            register().remove(0),
            with_outcome(op(2, 2, (25, 0), OpKind::Set, "/r", 0), Outcome::Unknown),
            stat(op(3, 1, (30, 40), OpKind::Set, "/r", 3), 1, 3, first, 3),
            stat(op(4, 1, (50, 60), OpKind::Set, "/r", 5), 1, 5, second, 4),
        ]))
    };
    assert_eq!(with(2, 3), []);
    assert_eq!(with(1, 3), []);
    assert_eq!(with(2, 4), [Rule::AckedWrites]);
}

#[test]
fn unknown_write_is_unconstrained_until_observed() {
    let mut lines = register();
    lines.push(with_outcome(
        op(6, 5, (85, u64::MAX), OpKind::Set, "/r", 0),
        Outcome::Unknown,
    ));
    assert_eq!(violated(&ops(lines.clone())), []);
    lines.push(stat(op(7, 3, (90, 95), OpKind::Get, "/r", 4), 1, 4, 3, 6));
    assert_eq!(
        violated(&ops(lines.clone())),
        [],
        "the write took effect at zxid 4"
    );
    // Once observed, the write must be visible to other clients too.
    let mut stays = lines.clone();
    stays.push(stat(op(8, 1, (96, 99), OpKind::Get, "/r", 5), 1, 3, 2, 3));
    assert_eq!(violated(&ops(stays)), [Rule::Reads]);
    // The write must be ordered after every response that arrived before it was sent.
    let mut early = lines.clone();
    early.push(op(8, 1, (81, 84), OpKind::Create, "/y", 4));
    assert!(violated(&ops(early)).contains(&Rule::ZxidOrder));
    // The write must not be applied twice.
    lines.push(stat(op(8, 1, (96, 99), OpKind::Get, "/r", 5), 1, 5, 4, 6));
    assert_eq!(violated(&ops(lines)), [Rule::AckedWrites]);
}

#[test]
fn version_that_is_read_for_an_unanswered_write_is_checked() {
    let with = |expected, version| {
        let mut lines = register();
        lines.push(unknown(6, OpKind::Set));
        lines[5].expected = expected;
        lines.push(stat(
            op(7, 3, (90, 95), OpKind::Get, "/r", 4),
            1,
            4,
            version,
            6,
        ));
        violated(&ops(lines))
    };
    assert_eq!(with(2, 3), []);
    assert_eq!(with(-1, 2), [Rule::AckedWrites], "a write was lost");
    assert_eq!(with(-1, 4), [Rule::AckedWrites], "applied twice");
    assert_eq!(with(7, 3), [Rule::AckedWrites], "version mismatch");
}

#[test]
fn unknown_write_explains_only_what_its_kind_can_cause() {
    use OpKind::{Create, Delete, Set};
    let set = |czxid, version| stat(op(6, 1, (90, 95), Set, "/r", 9), czxid, 9, version, 6);
    let create = || op(6, 1, (90, 95), Create, "/r", 9);
    let cases: [(_, &[OpKind], _); 8] = [
        (set(1, 4), &[Set], true),
        (set(1, 4), &[Create, Delete], false),
        (create(), &[Delete], true),
        (create(), &[Create, Set], false),
        (set(8, 1), &[Create, Delete], true),
        (set(8, 1), &[Create, Set], false),
        (set(8, 1), &[Set, Delete], false),
        (set(1, 2), &[Create, Set, Delete], false),
    ];
    for (number, (suspect, kinds, is_valid)) in cases.into_iter().enumerate() {
        let mut lines = register();
        lines.push(suspect);
        lines.extend((7..).zip(kinds).map(|(id, kind)| unknown(id, *kind)));
        assert_eq!(violated(&ops(lines)).is_empty(), is_valid, "case {number}");
    }
}

#[test]
fn unrecorded_operation_explains_only_later_responses() {
    let with = |last_id, early_version| {
        let mut lines = register();
        lines.truncate(3);
        lines[2].version = early_version;
        lines.push(op(4, 1, (70, 80), OpKind::Create, "/x", 4));
        lines.push(stat(
            op(last_id, 1, (90, 95), OpKind::Set, "/r", 6),
            1,
            6,
            4,
            last_id,
        ));
        violated(&ops(lines))
    };
    assert_eq!(with(6, 2), [], "operation 5 was in flight");
    assert_eq!(with(5, 2), [Rule::AckedWrites]);
    assert_eq!(with(6, 3), [Rule::AckedWrites]);
}

#[test]
fn later_unknown_delete_does_not_hide_a_session_close() {
    let mut create = op(1, 1, (1, 2), OpKind::Create, "/r", 1);
    create.ephemeral = true;
    let close = op(2, 1, (3, 4), OpKind::Close, "", 2);
    let rejected = with_outcome(
        op(3, 2, (5, 6), OpKind::Create, "/r", 3),
        Outcome::Failed(-110),
    );
    let lines = vec![create, close, rejected, unknown(4, OpKind::Delete)];
    assert_eq!(violated(&ops(lines)), [Rule::Ephemerals]);
}

#[test]
fn killed_workload_may_lack_its_last_write_without_a_gap_in_the_ids() {
    let ending_with = |last_line: &str| {
        let text = [r#"{"k":"history","v":1,"marks_stop":true}"#, last_line].join("\n");
        let mut history = History::read(text.as_bytes(), "test").unwrap();
        // An unrecorded operation 3 can have overtaken this one and written version 1.
        let set = stat(op(2, 2, (30, 40), OpKind::Set, "/r", 3), 1, 3, 2, 2);
        for line in [op(1, 1, (10, 20), OpKind::Create, "/r", 1), set] {
            history.push(&HistoryLine::Op(line)).unwrap();
        }
        verdict(&history).is_clean()
    };
    assert!(ending_with(""));
    assert!(!ending_with(crate::history::STOPPED_LINE));
}

#[test]
fn unknown_conditional_set_explains_only_the_version_that_it_expects() {
    let gap = stat(op(4, 2, (50, 60), OpKind::Set, "/r", 4), 1, 4, 3, 4);
    let mut rejected = with_outcome(
        op(4, 2, (50, 60), OpKind::Set, "/r", 4),
        Outcome::Failed(-103),
    );
    rejected.expected = 1;
    for (suspect, rule) in [(gap, Rule::AckedWrites), (rejected, Rule::Reads)] {
        let expecting = |version| {
            let mut lines = register();
            lines.truncate(2);
            lines.extend([unknown(3, OpKind::Set), suspect.clone()]);
            lines[2].expected = version;
            violated(&ops(lines))
        };
        assert_eq!(expecting(0), [rule]);
        assert_eq!(expecting(1), []);
        assert_eq!(expecting(2), [rule]);
    }
}
