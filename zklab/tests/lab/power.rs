//! Tests power loss and fsync faults on real processes. Acknowledged writes must survive, and a
//! failed fsync must stop the server.

use std::time::{Duration, Instant};

use crate::background_load::BackgroundLoad;
use crate::fixture::LabFixture;

#[test]
fn acknowledged_writes_survive_power_loss_of_all_servers() {
    let lab = LabFixture::new();
    let history = lab.dir.path().join("history.ndjson");
    lab.expect(0, "up --nodes 3 --net loopback --disk-faults");
    lab.expect(0, "disk all --slow-fsync 3ms");
    let command = lab.command("load --clients 4 --rate 600 --seed 5 --session-timeout 4s");
    let mut load = BackgroundLoad::start(command, &history);
    for _ in 0..3 {
        load.wait_for_progress();
        let output = lab.expect(0, "kill all --lose-unsynced --torn");
        assert_eq!(output.matches("un-synced").count(), 3, "{output}");
        lab.expect(0, "start all");
    }
    load.finish();
    lab.expect(0, &format!("check {}", history.display()));
    let healed = lab.expect(0, "heal disk --wait");
    assert!(healed.contains("3/3 voters serving"), "{healed}");
}

/// An uncontended write is fsynced inline on the event-loop thread. Here that fsync takes longer
/// than `syncLimit`.
#[test]
fn slow_inline_fsync_causes_no_election() {
    let lab = LabFixture::new();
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

/// The workload's setup makes about 30 writes, which together take longer than its timeout.
#[test]
fn steps_wait_for_the_workload_on_a_slow_disk() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback --disk-faults");
    lab.expect(0, "disk n1 --slow-fsync 600ms");
    let (scenario, runs) = (lab.dir.path().join("s.toml"), lab.dir.path().join("runs"));
    let text = r#"name = "slow"
        load = { clients = 2, session_timeout = "20s" }
        step = [{ do = "disk n1 slow-fsync 1ms" }]
        expect = { ops_min = 10 }"#;
    std::fs::write(&scenario, text).unwrap();
    let (scenario, runs) = (scenario.display(), runs.display());
    lab.expect(0, &format!("run -L default {scenario} --runs {runs}"));
}

#[test]
fn failed_fsync_stops_the_server() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback --disk-faults");
    let output = lab.expect(0, "disk n2 --fail-fsync eio");
    assert!(
        output.contains("n2 every fsync fails; fault id d1"),
        "{output}"
    );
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
fn invalid_power_and_fsync_faults_are_rejected() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback");
    let output = lab.expect(2, "kill n1 --lose-unsynced --signal TERM");
    assert!(output.contains("cannot be combined"), "{output}");
    lab.expect(2, "kill n9 --lose-unsynced");
    lab.expect(2, "disk n9 --slow-fsync 10ms");
    lab.expect(2, "kill n1 --torn");
    let status = lab.expect(0, "status");
    assert!(status.contains("n1    serving"), "{status}");
    lab.expect(0, "down");
    lab.expect(0, "up --nodes 1 --net loopback --disk-faults");
    let output = lab.expect(2, "kill n1 --lose-unsynced --signal TERM");
    assert!(
        output.contains("a power cut cannot be combined with SIGTERM"),
        "{output}"
    );
    lab.expect(2, "disk n1");
    lab.expect(2, "disk n1 --fail-fsync enospc");
}

#[test]
fn server_without_fsync_fails_the_acked_writes_check() {
    use std::os::unix::fs::PermissionsExt;
    let lab = LabFixture::new();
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
    let args = format!(
        "run {} --server {} --net loopback --runs {} --seed 5",
        scenario.display(),
        server.display(),
        lab.dir.path().join("runs").display()
    );
    let output = lab.expect(1, &args);
    assert!(output.contains("acked-writes"), "{output}");
}

#[test]
fn plain_lab_starts_interception_at_the_first_disk_fault() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1");
    lab.expect(0, "cli create /kept x");
    lab.expect(0, "pause n1");
    let output = lab.expect(2, "disk n1 --slow-fsync 1ms");
    assert!(output.contains("would end pause"), "{output}");
    lab.expect(0, "resume n1");
    let output = lab.expect(0, "disk n1 --slow-fsync 1ms");
    assert!(output.contains("restarted once"), "{output}");
    assert!(
        !lab.expect(0, "disk n1 --slow-fsync 2ms")
            .contains("restarted")
    );
    lab.expect(0, "cli set /kept y");
    lab.expect(0, "kill n1 --lose-unsynced");
    lab.expect(0, "start n1");
    assert_eq!(lab.expect(0, "cli get /kept"), "y\n");
}

#[test]
fn plain_lab_starts_interception_at_the_first_power_loss() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1");
    lab.expect(0, "cli create /kept x");
    let output = lab.expect(0, "kill n1 --lose-unsynced");
    assert!(output.contains("restarted once"), "{output}");
    lab.expect(0, "start n1");
    assert_eq!(lab.expect(0, "cli get /kept"), "x\n");
}

#[test]
fn plain_lab_starts_interception_before_a_scenario() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3");
    let (scenario, runs) = (lab.dir.path().join("s.toml"), lab.dir.path().join("runs"));
    let steps = r#"name = "power"
        step = [{ do = "disk n1 slow-fsync 1ms" }, { do = "kill n2", lose_unsynced = true }]"#;
    std::fs::write(&scenario, steps).unwrap();
    let (scenario, runs) = (scenario.display(), runs.display());
    let output = lab.expect(0, &format!("run -L default {scenario} --runs {runs}"));
    assert!(
        output
            .lines()
            .any(|line| line.starts_with("the servers were restarted once")),
        "{output}"
    );
}
