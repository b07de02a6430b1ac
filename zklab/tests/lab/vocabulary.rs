//! Tests that commands, views and saved scenarios agree on the faults and on the quorum.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::fixture::LabFixture;

fn status(lab: &LabFixture) -> Value {
    serde_json::from_str(&lab.expect(0, "status --json")).unwrap()
}

/// Returns the injected faults in a stream of events, without their targets.
fn injected_actions(events: &str) -> Vec<String> {
    let events = events
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let faults = events.filter(|event| event["kind"] == "fault.on");
    Vec::from_iter(faults.map(|event| {
        let action = event["fault"].as_str().unwrap().split(" (").next().unwrap();
        let mut words = Vec::from_iter(action.split(' '));
        words.remove(1);
        words.join(" ")
    }))
}

#[test]
fn faults_have_one_description_and_are_repeated_by_the_saved_scenario() {
    let lab = LabFixture::new();
    lab.expect(
        0,
        "up -n 3 --net proxy --timeout 60s --one-by-one --set maxClientCnxns=77",
    );
    lab.expect(0, "kill-leader --restart");
    lab.expect(2, "kill n9");
    for (command, description) in [
        (
            "link set leader --rate 9000kbit",
            "throttle leader 9mbit (n",
        ),
        ("link 1>2 loss 0.001", "link 'n1>n2' loss 0.1%"),
        (
            "pause any-follower --for 1h",
            "pause any-follower for 3600s (n",
        ),
    ] {
        for view in [command, "status", "events"] {
            let text = lab.expect(0, view);
            assert!(text.contains(description), "{view}: {text}");
        }
    }
    for command in ["heal l2", "heal --wait", "restart all rolling"] {
        lab.expect(0, command);
    }
    let dir = lab.dir.path().display();
    let saved = lab.expect(0, &format!("scenario new {dir}/a.toml --from-lab"));
    assert!(saved.contains("not carried over: --one-by-one"), "{saved}");
    let read = |name| std::fs::read_to_string(lab.dir.path().join(name)).unwrap();
    assert!(read("a.toml").contains(r#""maxClientCnxns" = "77""#));
    let by_hand = injected_actions(&lab.expect(0, "events --json"));
    assert_eq!(by_hand.len(), 7, "{by_hand:?}");
    lab.expect(0, "down");
    lab.expect(0, &format!("run {dir}/a.toml --runs {dir}/runs"));
    // A duration that was cut short by hand must not keep the run waiting.
    let expected = Vec::from_iter(
        by_hand
            .iter()
            .map(|action| action.replace(" for 3600s", "")),
    );
    assert_eq!(injected_actions(&read("runs/last/events.ndjson")), expected);
}

#[test]
fn saved_scenario_repeats_a_failover_by_name_and_fails_without_it() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 3 --net loopback --timeout 60s --one-by-one");
    let leader = status(&lab)["leader"].as_str().unwrap().to_owned();
    for command in [
        &format!("kill {leader}"),
        "wait",
        &format!("start {leader}"),
    ] {
        lab.expect(0, command);
    }
    let dir = lab.dir.path().display();
    lab.expect(0, &format!("scenario new {dir}/a.toml --from-lab"));
    lab.expect(0, "down");

    let text = std::fs::read_to_string(lab.dir.path().join("a.toml")).unwrap();
    assert!(
        text.contains("kill leader@A") && text.contains("start @A"),
        "{text}"
    );
    let output = lab.expect(0, &format!("run {dir}/a.toml --runs {dir}/runs"));
    assert!(output.contains(", epoch 1 → "), "{output}");

    // Without the wait for the epoch, the run fails at once. The name is optional.
    let lines = text
        .lines()
        .filter(|line| !line.contains("when =") && !line.starts_with("name"));
    let harmless = Vec::from_iter(lines)
        .join("\n")
        .replace("leader@", "follower@");
    std::fs::write(lab.dir.path().join("b.toml"), harmless).unwrap();
    let output = lab.expect(3, &format!("run {dir}/b.toml --runs {dir}/runs"));
    assert!(output.contains("epoch_bumps 0"), "{output}");
}

#[test]
fn saved_scenario_is_private_if_it_has_a_password() {
    for (key, is_secret) in [("ssl.keyStore.password", true), ("maxClientCnxns", false)] {
        let lab = LabFixture::new();
        lab.expect(0, &format!("up -n 1 --net loopback --set {key}=77"));

        let file = lab.dir.path().join("a.toml");
        let text = lab.expect(0, &format!("scenario new {} --from-lab", file.display()));
        assert_eq!(text.contains("may contain passwords"), is_secret, "{text}");
        let mode = file.metadata().unwrap().mode();
        assert!(!is_secret || mode & 0o077 == 0, "{mode:o}");
    }
}

#[test]
fn heal_reports_a_server_that_was_killed_from_outside() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 3 --net loopback --timeout 60s");
    let pid = i32::try_from(status(&lab)["nodes"][0]["pid"].as_i64().unwrap()).unwrap();
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while status(&lab)["nodes"][0]["state"] != "down" {
        assert!(Instant::now() < deadline, "n1 did not exit");
    }

    assert!(lab.expect(6, "heal --wait").contains("`zklab start n1`"));
    lab.expect(0, "start 1");
    assert!(lab.expect(0, "heal --wait").contains("3/3 voters serving"));
}

#[test]
fn quorum_counts_only_the_voters_that_reach_the_leader() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 3 --net proxy --timeout 60s --set syncLimit=100");
    assert_eq!(status(&lab)["have"], 3);
    for (fault, have) in [
        ("cut follower[0]:follower[1]", 3),
        ("link any-follower delay 1ms", 3),
        ("one-way any-follower>leader style jam", 2),
        ("link leader>any-follower loss 100%", 2),
        ("hold PING to any-follower wait", 2),
    ] {
        lab.expect(0, fault);
        assert_eq!(status(&lab)["have"], have, "{fault}");
        lab.expect(0, "heal --wait");
        let deadline = Instant::now() + Duration::from_secs(30);
        while status(&lab)["have"] != 3 {
            assert!(Instant::now() < deadline, "{fault} was not healed");
        }
    }
    assert!(lab.expect(0, "partition n1 n2").contains("n3 is another"));
    assert!(lab.expect(0, "link reset n1").contains("is still active"));
    let text = lab.expect(0, "status");
    for expected in [
        "no quorum: 1 of 3 voters",
        "stale leader",
        "f6 partition n1 n2",
    ] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn cli_runs_the_commands_of_zkd_cli_with_the_exit_codes_of_zklab() {
    let lab = LabFixture::new();
    let up = lab.expect(0, "up 3 -n 1 --net loopback --timeout 60s");
    assert!(up.contains("zklab up --nodes 3"), "{up}");
    for (code, command, expected) in [
        (0, "create /a 1", "/a created"),
        (0, "n1 get -s /a -L 3", "dataVersion = 0"),
        (0, "-timeout 9000 getAcl /a --json", r#""output":"'world"#),
        (0, "create -e /b", "the session has ended"),
        (3, "set -v 7 /a 2", "/a"),
        (2, "gte /a", "zklab cli help"),
    ] {
        let text = lab.expect(code, &format!("-L 3 cli {command}"));
        assert!(text.contains(expected), "{command}: {text}");
    }
}
