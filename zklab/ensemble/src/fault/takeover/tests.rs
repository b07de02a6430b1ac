//! Tests the takeover record on scripted events.

use serde_json::json;

use super::*;

/// Returns the records of a script whose lines start with a time in seconds. The lab has the servers
/// n1 and n2, `a` owns `/l` at first, sessions time out after 10 s, and the run ends at 100 s.
fn records(script: &str) -> Vec<Takeover> {
    let script = format!("0 node n1; 0 node n2; 0 created a 0x1; {script}");
    let events = script.split("; ").map(|line| {
        let words = Vec::from_iter(line.split(' '));
        let mut event = match words[1..] {
            ["node", node] => json!({"kind": "node.spawned", "node": node, "pid": 1}),
            ["remove", node] => {
                json!({"kind": "node.removed", "node": node, "membership": "voter"})
            }
["observer", node] => json!({"kind": "node.serving", "node": node, "role": "observer", "epoch": 1, "zxid": "0x1"}),
            ["off", id] => json!({"kind": "fault.off", "id": id, "what": "kill", "fault": ""}),
            ["on", id, what, ref rest @ ..] => json!({
                "kind": "fault.on", "id": id, "what": what, "fault": rest.join(" "), "links": rest,
            }),
            [cause, ref owner @ ..] => json!({
                "kind": "owner.changed", "path": "/l", "cause": cause, "at": "",
                "owner": owner.first().map(|app| json!({
                    "app": (*app != "?").then_some(app), "session": owner[1], "znode": "/l",
                    "has_exited": cause == "exited", "timeout_ms": 10_000,
                })),
            }),
            [] => panic!("empty line"),
        };
        let t_us = words[0].parse::<u64>().unwrap() * 1_000_000;
        let common =
            json!({"v": 1, "seq": 0, "t_us": t_us, "lab": "", "src": "lab", "effective_us": 0});
        (event.as_object_mut().unwrap()).extend(common.as_object().unwrap().clone());
        serde_json::from_value(event).unwrap()
    });
    Takeover::all_in(&Vec::from_iter(events), &(0..100_000_000))
}

#[track_caller]
fn check(script: &str, expected: &str) {
    let found = records(script).into_iter().map(|one| {
        format!(
            "{} {:?} {}",
            one.fault.id,
            one.outcome,
            one.observed_us / 1_000_000
        )
    });
    assert_eq!(Vec::from_iter(found).join(", "), expected, "{script}");
}

#[test]
fn times_count_from_the_fault_whatever_its_impact() {
    for (fault, impact) in [
        ("kill SIGKILL to a", FaultImpact::Disabling),
        ("pause pause a", FaultImpact::Disabling),
        ("partition a>n1 n2>a", FaultImpact::Disabling),
        ("client expire owner /l", FaultImpact::Disabling),
        (
            "client pause-client session 0x1 for 1h",
            FaultImpact::Disabling,
        ),
        ("client disconnect app a", FaultImpact::Partial),
        ("partition a>n1 a>b", FaultImpact::Partial),
        ("link a>n1 a>n2", FaultImpact::Partial),
        ("partition a>n1 n2>n1", FaultImpact::Disabling),
        ("partition n2>n1", FaultImpact::Indirect),
        ("link a>n1 n2>n1", FaultImpact::Indirect),
        ("pause pause ab", FaultImpact::Indirect),
        ("client expire app c", FaultImpact::Indirect),
        ("client expire owner /other", FaultImpact::Indirect),
        ("client expire setData /x app a", FaultImpact::Indirect),
    ] {
        let all = records(&format!(
            "2 on f {fault}; 3 on f {fault}; 12 session-ended; 15 created b 0x2"
        ));
        let found = all
            .iter()
            .map(|one| (one.fault.impact, one.session_ended_ms, one.takeover_ms));
        assert_eq!(
            Vec::from_iter(found),
            [(impact, Some(10e3), Some(13e3))],
            "{fault}"
        );
    }
    let last_server = records("1 remove n2; 2 on f partition a>n1");
    assert_eq!(last_server[0].fault.impact, FaultImpact::Disabling);
}

#[test]
fn only_another_application_takes_over() {
    let killed = "1 on k kill SIGKILL to a; 2 exited a 0x1; 3 off k; 11 session-ended";
    check(killed, "k NoSuccessor 99");
    check(&format!("{killed}; 12 created b 0x2"), "k TakenOver 11");
    check(&format!("{killed}; 12 created a 0x2"), "k Regained 11");
    check(
        &format!("{killed}; 12 created ? 0x2; 13 found a 0x2"),
        "k Regained 11",
    );
    check("1 on p pause a; 4 off p; 5 on k kill n1", "p Kept 3");
}

#[test]
fn paused_standby_takes_over_only_when_it_resumes() {
    let paused = "1 on p pause a; 5 on q pause b; 11 session-ended b 0x2";
    check(paused, "p NoSuccessor 99");
    check(&format!("{paused}; 13 off q"), "p TakenOver 12");
    check(
        &format!("{paused}; 15 session-ended c 0x3"),
        "p TakenOver 14",
    );
}

#[test]
fn loss_is_measured_from_the_fault_that_affects_the_owner_most() {
    for (faults, expected) in [
        (
            "1 on l link a>n1; 2 on p pause a; 3 on k kill a",
            "p TakenOver 18",
        ),
        (
            "1 on l link a>n1; 2 on m link a>n2; 3 on k kill n1",
            "l TakenOver 19",
        ),
        ("1 on j kill n1; 3 on k kill n2", "j TakenOver 19"),
        (
            "1 on j kill n1; 18 on q client expire app a; 19 off q",
            "q TakenOver 2",
        ),
        (
            "1 on p pause a; 2 off p; 9 on q pause a",
            "p Kept 1, q TakenOver 11",
        ),
        ("1 on p pause a; 19 off p", "p TakenOver 19"),
        ("1 deleted ? 0x5; 3 on k kill n2", ""),
    ] {
        check(&format!("{faults}; 20 session-ended b 0x2"), expected);
    }
}

#[test]
fn healed_fault_counts_for_one_session_timeout() {
    for lost in 3..20 {
        let found = records(&format!("1 on k kill n1; 2 off k; {lost} deleted b 0x2"));
        assert_eq!(found.len(), usize::from(lost <= 12), "{lost}");
        assert!(found.iter().all(|one| one.session_ended_ms.is_none()));
    }
}

#[test]
fn partition_disables_an_owner_on_the_minority_side() {
    let split = "0 node n3; 1 on f partition n1>n2 n1>n3";
    check(&format!("{split} a>n2 a>n3"), "f Kept 99");
    check(&format!("{split} a>n1"), "");
    check(&format!("0 observer n3; {split} a>n1"), "f Kept 99");
}

#[test]
fn successor_that_loses_the_path_without_a_fault_is_recorded() {
    for (later, released_ms) in [
        ("12 deleted", Some(11e3)),
        ("12 exited b 0x2", Some(11e3)),
        ("12 on k kill b; 13 exited b 0x2", None),
        ("12 off p", None),
    ] {
        let found = records(&format!("1 on p pause a; 11 session-ended b 0x2; {later}"));
        assert_eq!(found[0].released_ms, released_ms, "{later}");
    }
}
