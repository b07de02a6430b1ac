//! Tests clock skew, full disks and bit flips on real servers.

mod place;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use place::Place;

const HOUR: i64 = 3_600_000;
/// Tolerance in milliseconds for the time between a write and its check, generous enough for a slow
/// host.
const SLACK: i64 = 600_000;

/// Creates a znode and returns how far its ctime is ahead of the real time, in milliseconds.
fn offset(lab: &Place, path: &str) -> i64 {
    lab.expect(0, &format!("cli create {path} x"));
    let told = lab.expect(0, &format!("cli stat {path}"));
    let ctime = told.lines().find_map(|line| line.strip_prefix("ctime = "));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    ctime.unwrap().parse::<i64>().unwrap() - i64::try_from(now.as_millis()).unwrap()
}

#[test]
fn wall_clocks_are_wrong_over_restarts_until_they_are_healed() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 3 --net loopback --tick 200ms");
    assert!(offset(&lab, "/a").abs() < SLACK);
    let told = lab.expect(0, "clock all --jump +1h");
    assert_eq!(told.matches("wall clock +1h").count(), 3, "{told}");
    assert!((offset(&lab, "/b") - HOUR).abs() < SLACK);
    lab.expect(0, "restart all --rolling");
    assert!((offset(&lab, "/c") - HOUR).abs() < SLACK);
    assert!(lab.expect(0, "status").contains("clock +1h"));
    let healed = lab.expect(0, "heal clock --wait");
    assert!(healed.contains("3/3 voters serving"), "{healed}");
    assert!(offset(&lab, "/d").abs() < SLACK);
    lab.expect(0, "restart all --rolling");
    assert!(offset(&lab, "/e").abs() < SLACK);
    lab.expect(0, "digest");
}

#[test]
fn a_server_with_a_full_disk_ends_and_comes_back_when_there_is_room() {
    let lab = Place::new();
    let history = lab.dir.path().join("history.ndjson");
    lab.expect(0, "up --nodes 3 --net loopback --tick 200ms --disk-writes");
    let told = lab.expect(0, "disk any-follower --full");
    assert!(told.contains("d1 full"), "{told}");
    let load = format!("load --for 1s --rate 4000 --history {}", history.display());
    let deadline = Instant::now() + Duration::from_secs(120);
    while !lab.expect(0, "status").contains("quorum 2/3") {
        assert!(Instant::now() < deadline, "the server with the full disk never exited");
        lab.expect(0, &load);
    }
    let dead = told.split_whitespace().next().unwrap();
    let log = lab.expect(0, &format!("logs {dead}"));
    assert!(log.contains("No space left on device"), "{log}");
    lab.expect(0, "heal disk");
    lab.expect(0, "start all");
    let digest = lab.expect(0, "digest");
    assert!(digest.contains("n1 n2 n3"), "{digest}");
}

#[test]
fn a_turned_bit_never_becomes_another_tree() {
    let lab = Place::new();
    let history = lab.dir.path().join("history.ndjson");
    lab.expect(0, "up --nodes 3 --net loopback --tick 200ms");
    lab.expect(2, "disk n2 --bitflip log");
    lab.expect(
        0,
        &format!("load --for 500ms --history {}", history.display()),
    );
    lab.expect(0, "kill n2");
    let told = lab.expect(0, "disk n2 --bitflip log");
    assert!(
        told.contains("in log.") && told.contains("flipped bit"),
        "{told}"
    );
    let started = lab.command("start n2").output().unwrap();
    let said = String::from_utf8_lossy(&started.stdout).into_owned();
    // Recovery detects a flipped bit in any record but the last. There it looks like a torn write,
    // and the leader supplies the lost transaction.
    assert!(
        said.contains("n2 failed to start") || said.contains("n2 serving"),
        "{said}"
    );
    lab.expect(0, "digest");
    if said.contains("n2 failed to start") {
        let log = lab.expect(0, "logs n2");
        assert!(log.contains("at offset"), "{told}{log}");
    }
}

#[test]
fn what_cannot_be_is_refused_and_nothing_is_touched() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 1 --net loopback --disk-faults");
    for words in [
        "clock n1",
        "clock n1 --jump 1",
        "clock n1 --jump -1000000h",
        "clock n1 --rate 5000",
        "clock n2 --freeze",
        "clock n1 --reset --jump +1h",
        "disk n1 --bitflip logs",
        "disk n1 --bitflip log --full",
    ] {
        lab.expect(2, words);
    }
    let told = lab.expect(2, "disk n1 --full");
    assert!(told.contains("`zklab up --disk-writes`"), "{told}");
    let status: serde_json::Value = serde_json::from_str(&lab.expect(0, "--json status")).unwrap();
    assert_eq!(status["faults"], serde_json::json!([]), "{status}");
    let told = lab.expect(2, "heal clocks");
    assert!(told.contains("did you mean clock?"), "{told}");
}
