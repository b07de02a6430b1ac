//! Tests power loss and fsync faults on real processes. Acknowledged writes must survive, and a
//! failed fsync must stop the server.

mod place;

use std::process::Stdio;
use std::time::{Duration, Instant};

use place::{Place, finished};

#[test]
fn what_was_acknowledged_survives_power_cuts_of_all_servers() {
    let lab = Place::new();
    let history = lab.dir.path().join("history.ndjson");
    lab.expect(0, "up --nodes 3 --net loopback --tick 200ms --disk-faults");
    lab.expect(0, "disk all --slow-fsync 3ms");
    let words = format!(
        "load --for 3s --clients 4 --rate 600 --seed 5 --session-timeout 4s --history {}",
        history.display()
    );
    let load = lab
        .command(&words)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    for _ in 0..3 {
        // Waits until the history grows, which shows that the clients are active again.
        let size = || std::fs::metadata(&history).map_or(0, |file| file.len());
        let (before, deadline) = (size(), Instant::now() + Duration::from_secs(60));
        while size() < before + 20_000 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let told = lab.expect(0, "kill all --lose-unsynced --torn");
        assert_eq!(told.matches("un-synced").count(), 3, "{told}");
        lab.expect(0, "start all");
    }
    finished(0, &words, &load.wait_with_output().unwrap());
    lab.expect(0, &format!("check {}", history.display()));
    let healed = lab.expect(0, "heal disk");
    assert!(healed.contains("3/3 voters serving"), "{healed}");
}

/// An uncontended write is fsynced inline on the event-loop thread. Here that fsync takes longer
/// than `syncLimit`.
#[test]
fn a_disk_that_hangs_under_a_single_write_costs_no_leader() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 3 --net loopback --tick 500ms --disk-faults");
    let epoch = || {
        let status = lab.expect(0, "--json status");
        serde_json::from_str::<serde_json::Value>(&status).unwrap()["epoch"]
            .as_i64()
            .unwrap()
    };
    let before = epoch();
    lab.expect(0, "disk leader --slow-fsync 4s");
    lab.expect(0, "cli leader create /meanwhile");
    assert_eq!(epoch(), before);
}

#[test]
fn a_sync_that_fails_ends_the_server() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 3 --net loopback --tick 200ms --disk-faults");
    let told = lab.expect(0, "disk n2 --fail-fsync eio");
    assert!(told.contains("n2 d1 every fsync fails"), "{told}");
    let deadline = Instant::now() + Duration::from_secs(30);
    while !lab.expect(0, "status").contains("n2    down") {
        assert!(Instant::now() < deadline, "{}", lab.expect(0, "logs n2"));
        let _ = lab.command("load --for 100ms --history /dev/null").output();
    }
    // The server log must give the reason.
    let log = lab.expect(0, "logs n2");
    assert!(log.contains("sync"), "{log}");
}

#[test]
fn what_cannot_be_done_is_refused_and_nothing_is_touched() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 1 --net loopback");
    let told = lab.expect(2, "kill n1 --lose-unsynced");
    assert!(
        told.contains("does not intercept its servers' fsync calls")
            && told.contains("start the lab with `zklab up --disk-faults`"),
        "{told}"
    );
    lab.expect(2, "disk n1 --slow-fsync 10ms");
    lab.expect(2, "kill n1 --torn");
    let status = lab.expect(0, "status");
    assert!(status.contains("n1    serving"), "{status}");
    lab.expect(0, "down");
    lab.expect(0, "up --nodes 1 --net loopback --disk-faults");
    let told = lab.expect(2, "kill n1 --lose-unsynced --signal TERM");
    assert!(
        told.contains("a power cut cannot be combined with SIGTERM"),
        "{told}"
    );
    lab.expect(2, "disk n1");
    lab.expect(2, "disk n1 --fail-fsync enospc");
}

#[test]
fn a_server_that_never_syncs_loses_what_it_acknowledged_and_is_called_a_bug() {
    use std::os::unix::fs::PermissionsExt;
    let lab = Place::new();
    let file = |name: &str, text: &str| {
        let path = lab.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let server = file(
        "server",
        &format!(
            "#!/bin/sh\necho forceSync=no >>\"$2\"\nexec '{}' \"$@\"\n",
            zkd.display()
        ),
    );
    std::fs::set_permissions(&server, std::fs::Permissions::from_mode(0o755)).unwrap();
    let scenario = file(
        "cut.toml",
        r#"
name = "cut"
lab = { nodes = 3, tick = "200ms" }
load = { clients = 2, rate = 200, session_timeout = "4s" }
step = [ { at = "300ms", do = "kill all", lose_unsynced = true, restart_after = "50ms" } ]
"#,
    );
    let words = format!(
        "run {} --server {} --net loopback --runs {} --seed 5",
        scenario.display(),
        server.display(),
        lab.dir.path().join("runs").display()
    );
    let told = lab.expect(1, &words);
    assert!(told.contains("acked-writes"), "{told}");
}
