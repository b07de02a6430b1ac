//! Tests clock skew, full disks and bit flips on real servers.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::fixture::{LabFixture, wait_until};

const HOUR_MS: i64 = 3_600_000;
/// Tolerance in milliseconds for the time between a write and its check, generous enough for a slow
/// host.
const TOLERANCE_MS: i64 = 600_000;

/// Creates a znode and returns how far its ctime is ahead of the real time, in milliseconds.
fn clock_offset(lab: &LabFixture, path: &str) -> i64 {
    lab.expect(0, &format!("cli create {path} x"));
    let output = lab.expect(0, &format!("cli stat {path}"));
    let ctime = output
        .lines()
        .find_map(|line| line.strip_prefix("ctime = "));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    ctime.unwrap().parse::<i64>().unwrap() - i64::try_from(now.as_millis()).unwrap()
}

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "clock faults need x86-64")]
fn clock_skew_persists_across_restarts_until_healed() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    assert!(clock_offset(&lab, "/a").abs() < TOLERANCE_MS);
    let output = lab.expect(0, "clock all --jump +1h");
    assert_eq!(output.matches("wall clock +1h").count(), 3, "{output}");
    assert!((clock_offset(&lab, "/b") - HOUR_MS).abs() < TOLERANCE_MS);
    lab.expect(0, "restart all --rolling");
    assert!((clock_offset(&lab, "/c") - HOUR_MS).abs() < TOLERANCE_MS);
    assert!(lab.expect(0, "status").contains("clock all jump +1h (n1)"));
    let healed = lab.expect(0, "heal clock --wait");
    assert!(healed.contains("3/3 voters serving"), "{healed}");
    assert!(clock_offset(&lab, "/d").abs() < TOLERANCE_MS);
    lab.expect(0, "restart all --rolling");
    assert!(clock_offset(&lab, "/e").abs() < TOLERANCE_MS);
    lab.expect(0, "digest");
}

#[test]
fn server_exits_on_full_disk_and_recovers_after_heal() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback --disk-writes");
    let output = lab.expect(0, "disk any-follower --full");
    assert!(output.contains("full; fault id d1"), "{output}");
    let dead = output.split_whitespace().next().unwrap();
    lab.expect(0, "cli leader create /a x");
    let value = "x".repeat(100_000);
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        // A full disk still accepts writes into the space that the log has allocated in advance,
        // whose size is random.
        lab.expect(0, &format!("cli leader set /a {value}"));
        let status = lab.expect(0, "status");
        // A slow server can also be missing from the quorum for a moment.
        if status.contains("quorum 2/3") && status.contains(&format!("{dead}    down")) {
            break;
        }
        assert!(
            Instant::now() < deadline,
            "the server with the full disk never exited:\n{status}"
        );
    }
    let log = lab.expect(0, &format!("logs {dead}"));
    assert!(log.contains("No space left on device"), "{log}");
    lab.expect(0, "heal disk");
    lab.expect(0, "start all");
    lab.expect(0, "wait --all");
    let digest = lab.expect(0, "digest");
    assert!(digest.contains("n1 n2 n3"), "{digest}");
}

#[test]
fn healing_a_hung_disk_ends_the_fsync_that_is_in_progress() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback --disk-faults");
    lab.expect(0, "disk n1 --slow-fsync 60m --for 1s");
    lab.expect(0, "cli create /a x");
}

#[test]
fn bit_flip_never_causes_a_diverged_tree() {
    let lab = LabFixture::new();
    let history = lab.dir.path().join("history.ndjson");
    lab.expect(0, "up --nodes 3 --net loopback");
    lab.expect(2, "disk n2 --bitflip log");
    lab.expect(
        0,
        &format!("load --for 500ms --history {}", history.display()),
    );
    lab.expect(0, "kill n2");
    // n2 may have been the leader, and `digest` fails during an election.
    lab.expect(0, "wait");
    let flip_output = lab.expect(0, "disk n2 --bitflip log");
    assert!(
        flip_output.contains("in log.") && flip_output.contains("flipped bit"),
        "{flip_output}"
    );
    let started = lab.command("start n2").output().unwrap();
    let start_output = String::from_utf8_lossy(&started.stdout).into_owned();
    // Recovery detects a flipped bit in any record but the last. There it looks like a torn write,
    // and the leader supplies the lost transaction.
    assert!(
        start_output.contains("n2 failed to start") || start_output.contains("n2 serving"),
        "{start_output}"
    );
    lab.expect(0, "digest");
    if start_output.contains("n2 failed to start") {
        let log = lab.expect(0, "logs n2");
        assert!(log.contains("at offset"), "{flip_output}{log}");
    }
}

#[test]
fn damage_is_reported_as_it_was_done() {
    let lab = LabFixture::new();
    let data = lab.dir.path().join("data");
    let file = |name: &str| data.join("n2/data/version-2").join(name);
    lab.expect(
        0,
        &format!("up --nodes 3 --net loopback --data {}", data.display()),
    );
    lab.expect(0, "cli create /a x");
    lab.expect(0, "stop all");
    lab.expect(0, "start all");
    lab.expect(0, "kill n2");

    // A node that is running protects the other selected nodes too.
    let output = lab.expect(2, "disk n2 n3 --remove log");
    assert!(output.contains("n3 is running"), "{output}");
    let output = lab.expect(2, "disk n2 --older-copy snapshot");
    assert!(output.contains("nothing was damaged"), "{output}");
    assert!(!lab.expect(0, "events").contains("disk n2"));

    let epoch = std::fs::read_to_string(file("currentEpoch")).unwrap();
    let output = lab.expect(0, "disk n2 --older-copy current-epoch");
    assert!(output.contains("replaced currentEpoch"), "{output}");
    assert!(std::fs::read_to_string(file("currentEpoch")).unwrap() < epoch);

    lab.expect(0, "disk n2 --remove accepted-epoch");
    assert!(!file("acceptedEpoch").exists());
    assert!(lab.expect(0, "events").contains("removed acceptedEpoch"));

    lab.expect(0, "disk n2 --wipe");
    assert!(!file("").exists());
    lab.expect(2, "disk n2 --wipe");
    lab.expect(0, "start n2");
    assert!(lab.expect(0, "cli n2 get /a").contains('x'));
}

#[test]
fn status_shows_why_a_quorum_with_a_wiped_node_waits() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    lab.expect(0, "cli create /a x");
    lab.expect(0, "stop all");
    lab.expect(0, "disk n2 --wipe");
    let mut start = lab.command("start n1 n2").spawn().unwrap();
    wait_until("the reason is shown", || {
        let status = lab.command("--json status").output().unwrap().stdout;
        String::from_utf8_lossy(&status).contains("no vote from server 3")
    });

    lab.expect(0, "start n3");
    assert!(start.wait().unwrap().success());
    assert!(lab.expect(0, "cli get /a").contains('x'));
}

#[test]
fn unreadable_block_fails_the_reads_of_the_server() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback");
    lab.expect(0, "cli create /a x");
    lab.expect(0, "kill n1");
    let output = lab.expect(0, "disk n1 --unreadable log");
    assert!(output.contains("in log.1 unreadable (EIO)"), "{output}");

    // A standalone server has no other copy of its data.
    let started = lab.command("start n1").output().unwrap();
    assert!(!started.status.success(), "{started:?}");
    assert!(lab.expect(0, "events --kind disk.error").contains("EIO"));

    lab.expect(0, "disk n1 --wipe");
    lab.expect(0, "start n1");
}

#[test]
fn invalid_clock_and_disk_faults_are_rejected() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback --disk-faults");
    for args in [
        "clock n1",
        "clock n1 --jump 1",
        "clock n1 --jump -1000000h",
        "clock n1 --rate 5000",
        "clock n2 --freeze",
        "clock n1 --reset --jump +1h",
        "disk n1 --bitflip logs",
        "disk n1 --bitflip log --full",
        "disk n1 --truncate log --wipe",
        "disk n1 --wipe --for 1s",
    ] {
        lab.expect(2, args);
    }
    let output = lab.expect(2, "disk n1 --full");
    assert!(output.contains("`zklab up --disk-writes`"), "{output}");
    let status: serde_json::Value = serde_json::from_str(&lab.expect(0, "--json status")).unwrap();
    assert_eq!(status["faults"], serde_json::json!([]), "{status}");
    let output = lab.expect(2, "heal clocks");
    assert!(output.contains("did you mean clock?"), "{output}");
}
