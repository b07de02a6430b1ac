//! Tests with histories of version 2, which have ACLs, whole `Stat`s and the results of multis.

use std::fmt::Write;

use super::{verdict, violated};
use crate::Rule;
use crate::history::History;

/// Builds a history of zkd from the fields of its operations. Operation N starts at 10 × N ms, and
/// by default succeeds at zxid N.
fn history(ops: &[&str]) -> History {
    let mut text = String::from(
        r#"{"k":"history","v":2,"fresh_sync":true,"enforces_acls":true,"global_sessions":true}"#,
    );
    for (id, fields) in (1..).zip(ops) {
        let mut op = serde_json::json!({
            "k": "op", "id": id, "s": "0x1", "conn": 1, "xid": id, "pos": id, "as": "anyone",
            "t0": id * 10_000, "t1": id * 10_000 + 5, "out": "ok", "z": format!("{id:#x}"),
        });
        let fields: serde_json::Map<_, _> = serde_json::from_str(&format!("{{{fields}}}")).unwrap();
        op.as_object_mut().unwrap().extend(fields);
        write!(text, "\n{op}").unwrap();
    }
    History::read(format!("{text}\n").as_bytes(), "test").unwrap()
}

const CREATE: &str = r#""op":"create","path":"/a","val":1,"perms":31,"tag":1"#;
/// Takes WRITE, CREATE and DELETE from the world.
const RESTRICT: &str = r#""op":"setacl","path":"/a","perms":17,"tag":2"#;
const LOST: &str = r#""s":"0x2","out":"unknown""#;

fn get_acl(aversion: i32, perms: i32, tag: u32) -> String {
    format!(
        r#""op":"getacl","path":"/a","ver":0,"cz":"0x1","mz":"0x1","pz":"0x1","cv":0,"nk":0,
        "av":{aversion},"perms":{perms},"tag":{tag}"#
    )
}

#[test]
fn acl_changes_only_with_a_write() {
    let lost = format!("{RESTRICT},{LOST}");
    for (write, read, is_valid) in [
        (RESTRICT, get_acl(1, 17, 2), true),
        (RESTRICT, get_acl(1, 31, 0), false),
        (RESTRICT, get_acl(0, 31, 1), false),
        (RESTRICT, get_acl(2, 17, 2), false),
        (&lost, get_acl(0, 31, 1), true),
        (&lost, get_acl(1, 17, 2), true),
        (&lost, get_acl(0, 17, 2), false),
        (&lost, get_acl(1, 31, 0), false),
        (&lost, get_acl(2, 17, 2), false),
    ] {
        let expected = Vec::from_iter((!is_valid).then_some(Rule::Reads));
        assert_eq!(
            violated(&history(&[CREATE, write, &read])),
            expected,
            "{write} {read}"
        );
    }
}

#[test]
fn violation_explains_itself() {
    let found = verdict(&history(&[CREATE, RESTRICT, &get_acl(1, 31, 0)]));
    let violation = &found.violations[0];
    assert_eq!(
        violation.what,
        "the ACL of /a changed without a write by 0x3"
    );
    assert_eq!(violation.witness, [2, 3]);
    assert_eq!(
        violation.explanation(),
        [
            "expected  world:anyone:ra (tag 2)",
            "received  world:anyone:cdrwa (not written by the workload)",
            "earlier   0x1  op 1  create /a world:anyone:cdrwa (tag 1)",
            "          0x2  op 2  setacl /a world:anyone:ra (tag 2)",
        ]
    );
}

#[test]
fn permission_is_certain_only_on_zkd() {
    for (identity, outcome, is_valid) in [
        ("anyone", r#""out":"ok""#, false),
        ("anyone", r#""out":"failed","code":-102"#, true),
        ("user", r#""out":"ok""#, true),
        ("user", r#""out":"failed","code":-102"#, false),
        ("other", r#""out":"ok""#, true),
    ] {
        let set = format!(r#""op":"set","path":"/a","val":3,"as":"{identity}",{outcome}"#);
        let mut history = history(&[CREATE, RESTRICT, &set]);
        assert_eq!(verdict(&history).is_clean(), is_valid, "{set}");

        history.promises_fresh_sync = Some(false);
        assert_eq!(
            verdict(&history).is_clean(),
            is_valid || identity == "anyone",
            "{set}"
        );
    }
}

#[test]
fn multi_fails_exactly_at_its_first_invalid_part() {
    for (expected, outcome, is_valid) in [
        (1, r#""out":"ok""#, true),
        (0, r#""out":"ok""#, false),
        (0, r#""out":"failed","code":-103,"part":1"#, true),
        (1, r#""out":"failed","code":-103,"part":1"#, false),
        (0, r#""out":"failed","code":-103,"part":0"#, false),
    ] {
        let multi = format!(
            r#""op":"multi","val":2,{outcome},
            "parts":[{{"op":"set","path":"/a"}},{{"op":"check","path":"/a","exp":{expected}}}]"#
        );
        let version = i32::from(!outcome.contains("failed"));
        let later = format!(r#""op":"delete","path":"/a","exp":{version}"#);
        let rules = Vec::from_iter((!is_valid).then_some(Rule::Multi));
        assert_eq!(
            violated(&history(&[CREATE, &multi, &later])),
            rules,
            "{multi}"
        );
    }
}

#[test]
fn sequence_number_counts_deleted_children_and_lost_creates() {
    let child = r#""op":"create","path":"/a/x","val":2"#;
    let delete = r#""op":"delete","path":"/a/x""#;
    let lost = format!(r#""op":"create","path":"/a/y","val":4,{LOST}"#);
    for (number, is_valid) in [(0, false), (1, true), (2, true), (3, false)] {
        let create =
            format!(r#""op":"create","path":"/a/q-","seq":true,"made":"/a/q-{number:010}""#);
        let rules = Vec::from_iter((!is_valid).then_some(Rule::Sequences));
        assert_eq!(
            violated(&history(&[CREATE, child, delete, &lost, &create])),
            rules,
            "{number}"
        );
    }
}

#[test]
fn wrong_sequence_number_does_not_discredit_the_parent() {
    let child = r#""op":"create","path":"/a/x","val":2"#;
    let create = r#""op":"create","path":"/a/q-","seq":true,"made":"/a/q-0000000000""#;
    let read = r#""op":"exists","path":"/a","ver":0,"cz":"0x1","mz":"0x1","pz":"0x3",
        "cv":2,"av":0,"nk":2"#;
    assert_eq!(
        violated(&history(&[CREATE, child, create, read])),
        [Rule::Sequences]
    );
}

#[test]
fn lost_multi_can_set_a_sequential_znode_and_create_its_sibling() {
    let create = r#""op":"create","path":"/a/q-","seq":true,"made":"/a/q-0000000000","val":2"#;
    let multi = format!(
        r#""op":"multi","val":3,{LOST},"parts":[{{"op":"set","path":"/a/q-0000000000"}},
        {{"op":"create","path":"/a/q-","seq":true}}]"#
    );
    let read = r#""op":"get","path":"/a/q-0000000000","val":3,"ver":1,"cz":"0x2","mz":"0x3""#;
    assert_eq!(violated(&history(&[CREATE, create, &multi, read])), []);
}

#[test]
fn doubt_ends_with_the_next_write_of_its_session_only_on_zkd() {
    let lost = format!("{RESTRICT},{LOST}");
    let next = r#""op":"create","path":"/b","s":"0x2","conn":2"#;
    let mut history = history(&[CREATE, &lost, next, &get_acl(0, 31, 1), &get_acl(1, 17, 2)]);
    assert_eq!(violated(&history), [Rule::Reads]);

    history.promises_fresh_sync = Some(false);
    assert_eq!(violated(&history), []);
}

#[test]
fn reaper_takes_only_emptied_containers_and_expired_znodes() {
    let container = r#""op":"create","path":"/a","container":true"#;
    let child = r#""op":"create","path":"/a/x""#;
    let delete = r#""op":"delete","path":"/a/x""#;
    let missing = r#""op":"exists","path":"/a","out":"failed","code":-101"#;
    assert_eq!(violated(&history(&[container, missing])), [Rule::Reads]);
    assert_eq!(
        violated(&history(&[container, child, missing])),
        [Rule::Reads]
    );
    assert_eq!(violated(&history(&[container, child, delete, missing])), []);

    // The read follows after 10 ms, and a server's clock can be off by 2 ms.
    let with_ttl = |ttl_ms| format!(r#""op":"create","path":"/a","ttl":{ttl_ms}"#);
    assert_eq!(violated(&history(&[&with_ttl(12), missing])), []);
    assert_eq!(violated(&history(&[&with_ttl(13), missing])), [Rule::Reads]);

    let set = r#""op":"set","path":"/a""#;
    assert_eq!(
        violated(&history(&[&with_ttl(15), set, missing])),
        [Rule::Reads]
    );
}

#[test]
fn child_watch_reports_the_deletion_of_its_znode_even_by_an_expiry() {
    let ephemeral = r#""op":"create","path":"/a","eph":true,"s":"0x2""#;
    let watch = r#""op":"children","path":"/a","watch":true,"z":"0x1""#;
    let missing = r#""op":"exists","path":"/a","out":"failed","code":-101"#;
    let delete = r#""op":"delete","path":"/a","s":"0x2""#;
    assert_eq!(
        violated(&history(&[CREATE, watch, delete, missing])),
        [Rule::Watches]
    );
    assert_eq!(
        violated(&history(&[ephemeral, watch, missing])),
        [Rule::Watches]
    );

    let event = r#""k":"event","ev":"deleted","path":"/a""#;
    let mut notified = history(&[ephemeral, watch, event, missing]);
    notified.ops[2].id = 3;
    assert_eq!(violated(&notified), []);
}
