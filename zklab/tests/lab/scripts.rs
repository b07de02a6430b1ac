//! Tests what scripts and shells rely on: exit codes that show whether the ensemble serves, node
//! selectors that mean the same in every command, and workloads that clean up their znodes.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::fixture::{LabFixture, expect_exit};

#[test]
fn exit_codes_show_whether_a_quorum_serves() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    lab.expect(0, "status --check");
    lab.expect(0, "wait");
    lab.expect(0, "wait --all");
    lab.expect(0, "kill majority --for 1h");
    let output = lab.expect(3, "status --check");
    assert!(output.contains("no quorum"), "{output}");
    lab.expect(0, "start all");
    lab.expect(0, "wait --all --for 30s");
    let pids = || {
        let status: Value = serde_json::from_str(&lab.expect(0, "--json status")).unwrap();
        [0, 1, 2].map(|index| status["nodes"][index]["pid"].as_u64().unwrap())
    };
    let before = pids();
    lab.expect(0, "kill majority --for 500ms");
    lab.expect(0, "wait --for 30s");
    lab.expect(0, "wait n1,n2 n3 --for 30s");
    let restarted = pids().into_iter().filter(|pid| !before.contains(pid));
    assert_eq!(restarted.count(), 2);
    lab.expect(0, "kill any-follower");
    let output = lab.expect(3, "wait --all --for 300ms");
    assert!(
        output.contains("down") && output.contains("zklab start"),
        "{output}"
    );
    lab.expect(0, "start all");
    // The followers keep reporting the paused server as their leader for another 10 s.
    lab.expect(0, "pause leader");
    let output = lab.expect(3, "status --check");
    assert!(output.contains("no quorum: no leader"), "{output}");
    lab.expect(0, "resume all");
    let output = lab.expect(0, "--json wait leader --for 30s");
    let report: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(report["nodes"].as_array().unwrap().len(), 1, "{report}");
}

#[test]
fn a_script_can_clean_up_first() {
    let lab = LabFixture::new();
    let output = lab.expect(2, "down");
    assert!(output.contains("--if-up"), "{output}");
    lab.expect(0, "down --if-up");
    lab.expect(2, "wait --for 10ms");
    lab.expect(0, "up --nodes 1 --net loopback");
    let env = lab.expect(0, "env --github");
    for line in env.lines() {
        let (name, value) = line.split_once('=').unwrap();
        assert!(name.starts_with("ZK") && !value.contains(['\'', '"']));
    }
    lab.expect(0, "down --if-up");
    lab.expect(2, "status");
}

#[test]
fn cleanup_stops_only_a_lab_whose_owner_has_started_it() {
    let lab = LabFixture::new();
    let mut other_job = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    lab.expect(
        0,
        &format!("up -n 1 --net loopback --owner {}", other_job.id()),
    );
    for command in ["down --if-up", "down --all --if-up"] {
        let output = lab.expect(2, command);
        assert!(output.contains("belongs to another job"), "{output}");
    }
    lab.expect(0, "status --check");
    lab.expect(0, "down");
    other_job.wait().unwrap();

    lab.expect(
        0,
        &format!("up -n 1 --net loopback --owner {}", std::process::id()),
    );
    lab.expect(0, "down --if-up");
    lab.expect(2, "status");
}

#[test]
fn node_selectors_work_in_all_commands_and_completion() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    for nodes in [
        "n1,n2",
        "leader",
        "followers",
        "not-leader",
        "any-follower",
        "all",
    ] {
        lab.expect(0, &format!("cli {nodes} ls /"));
        lab.expect(0, &format!("logs {nodes} -n 1"));
        lab.expect(0, &format!("events --node {nodes}"));
        lab.expect(0, &format!("wait {nodes}"));
    }
    let output = lab.expect(2, "logs n4");
    assert!(output.contains("did you mean"), "{output}");
    let args = "-- zklab kill n1,n";
    let mut complete = lab.command(args);
    complete
        .env("ZKLAB_COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", "2");
    let offered = expect_exit(0, args, &complete.output().unwrap());
    let offered: Vec<&str> = offered.lines().collect();
    assert_eq!(offered, ["n1,n2", "n1,n3", "n1,not-leader"]);
    assert!(lab.expect(0, "completions bash").contains("ZKLAB_COMPLETE"));
}

#[test]
fn workload_removes_its_znodes() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    let history = lab.dir.path().join("history.ndjson");
    let load = format!("load --for 300ms --history {}", history.display());
    let output = lab.expect(0, &load);
    assert!(output.contains(" 0 failed"), "{output}");
    assert_eq!(lab.expect(0, "cli ls /"), "zookeeper\n");
    let output = lab.expect(0, &format!("{load} --keep"));
    let left = lab.expect(0, "cli ls /");
    let left = left.lines().next().unwrap();
    assert!(
        output.contains(&format!("zklab cli delete -r /{left}")),
        "{output}"
    );
    let output = lab.expect(3, &format!("cli delete /{left}"));
    assert!(output.contains("has children"), "{output}");
    lab.expect(0, &format!("cli delete -r /{left}"));
    assert_eq!(lab.expect(0, "cli ls /"), "zookeeper\n");
}
