//! Tests the commands that `zklab cli` runs itself.

use serde_json::json;

use crate::fixture::LabFixture;

#[test]
fn recursive_delete_stops_at_the_first_refusal() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1");
    for path in ["/t", "/t/a", "/t/b", "/t/locked", "/t/locked/k"] {
        lab.expect(0, &format!("cli create {path}"));
    }

    lab.expect(0, "cli setAcl /t/locked world:anyone:ra");
    lab.expect(3, "cli delete -r /t");
    assert_eq!(
        lab.json("cli ls /t")["children"],
        json!(["a", "b", "locked"])
    );

    lab.expect(0, "cli setAcl /t/locked world:anyone:cdrwa");
    let text = lab.expect(0, "cli delete -r /t");
    assert!(text.contains("5 znodes"), "{text}");
    lab.expect(3, "cli stat /t");
    lab.expect(0, "down");
}

#[test]
fn recursive_delete_stays_below_a_small_request_limit() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --set jute.maxbuffer=8192");
    let parent = format!("/{}", "p".repeat(1000));
    lab.expect(0, &format!("cli create {parent}"));
    for child in 0..12 {
        lab.expect(0, &format!("cli create {parent}/{child}"));
    }

    let text = lab.expect(0, &format!("cli delete -r {parent}"));
    assert!(text.contains("13 znodes"), "{text}");
    lab.expect(0, "down");
}
