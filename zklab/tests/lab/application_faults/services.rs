//! Tests `zklab test` with a long-running service.

use std::path::Path;

use super::{LabFixture, first_line_as_json, test_script};

const ZKLAB: &str = env!("CARGO_BIN_EXE_zklab");

/// Returns the options for a service that registers itself and then keeps reading.
fn service_options() -> [String; 2] {
    let zkd = Path::new(ZKLAB).with_file_name("zkd");
    [
        format!(
            "--app=web=readlink /proc/self/ns/net >\"$ZKLAB_CASE_DIR/net\"; while :; do \
             {{ echo create -e /web; while sleep 0.05; do echo ls /; done; }} | \
             {} cli --server $ZK_HOSTS --waitforconnection; done",
            zkd.display()
        ),
        format!("--ready=[ -e ready ] || {{ {ZKLAB} sessions | grep /web && touch ready; }}"),
    ]
}

#[test]
fn session_from_before_the_faults_expires_and_the_command_needs_none() {
    let [app, ready] = service_options();
    let options = [
        &app,
        &ready,
        "--verify=readlink /proc/self/ns/net | cmp - \"$ZKLAB_CASE_DIR/net\"",
        "--nodes=1",
        "--strict",
        "--json",
        "--timeout=60s",
        "--faults=expire",
        "--set=minSessionTimeout=2000",
        "--set=maxSessionTimeout=2000",
    ];
    let script = format!("until {ZKLAB} trace --no-follow | grep -qi expire; do sleep 0.2; done");
    let text = test_script(&LabFixture::new(), 0, &options, &script);
    assert_eq!(
        first_line_as_json(&text)["experience"]["expired_sessions"],
        1,
        "{text}"
    );
    assert!(text.contains(r#""step":"verification""#), "{text}");
}

#[test]
fn faults_outlast_a_short_workload_and_the_unreached_ones_are_listed() {
    let [app, ready] = service_options();
    // The service writes only when it starts, so no response to a write can be lost.
    let verify = format!("--verify={ZKLAB} status --json | grep -v '\"epoch\":1,'");
    let options = [
        &app,
        &ready,
        &verify,
        "--faults=election,drop-response",
        "--every=1h",
        "--strict",
    ];
    let options = [&options[..], &["--app=helper=sleep 1000"]].concat();
    let text = test_script(&LabFixture::new(), 4, &options, "true");
    for part in [
        "PASS verification",
        "WARN drop-response did not reach the application web;",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn session_expires_after_a_short_workload() {
    let [app, ready] = service_options();
    let verify = format!("--verify={ZKLAB} trace --no-follow | grep -qi expire");
    let timeout = [
        "--set=minSessionTimeout=2000",
        "--set=maxSessionTimeout=2000",
    ];
    let options = [
        &app,
        &ready,
        &verify,
        "--nodes=1",
        "--faults=expire,outage",
        "--strict",
    ];
    test_script(
        &LabFixture::new(),
        0,
        &[&options[..], &timeout].concat(),
        "true",
    );
}

#[test]
fn steps_of_a_scenario_outlast_a_short_workload() {
    let scenario = "name = \"late\"\nlab = { nodes = 1 }\nload = { rate = 50 }\n\
        step = [{ at = \"1s\", exec = \"touch late\" }]";
    for once in [&[][..], &["--once"]] {
        let lab = LabFixture::new();
        std::fs::write(lab.dir.path().join("s.toml"), scenario).unwrap();
        let options = ["--scenario=s.toml", "--ready=true", "--verify=[ -e late ]"];
        test_script(&lab, 0, &[&options, once].concat(), "true");
    }
}

#[test]
fn leader_faults_reach_a_client_that_has_settled_on_a_follower() {
    let lab = LabFixture::new();
    let wait = format!("until {ZKLAB} sessions | grep 'n1 .*/web'; do sleep 0.1; done");
    let scenario = format!(
        r#"name = "settled"
        lab = {{ nodes = 3, leader = "n3", tick = "2s" }}
        load = {{ rate = 50 }}
        step = [
          {{ do = "route n1 app web" }},
          {{ do = "disconnect app web" }},
          {{ exec = "{wait}" }},
          {{ do = "kill leader", restart_after = "2s" }},
        ]"#
    );
    std::fs::write(lab.dir.path().join("s.toml"), scenario).unwrap();
    let [app, ready] = service_options();
    let options = [
        &app,
        &ready,
        "--verify=rm stopped ready",
        "--scenario=s.toml",
        "--once",
    ];
    // The scenario's own `disconnect` is the first disconnection.
    for (setting, is_default) in [
        ("--set=maxClientCnxns=0", true),
        ("--set=leaderGapMaxMs=6000", false),
    ] {
        let script = "trap 'touch stopped; exit 143' TERM; sleep 1000";
        let text = test_script(&lab, 0, &[&options[..], &[setting]].concat(), script);
        assert_eq!(
            text.contains("experienced 1 disconnection,"),
            !is_default,
            "{text}"
        );
        assert_eq!(text.contains("leaderGapMaxMs=0"), is_default, "{text}");
    }
}

#[test]
fn each_failed_phase_fails_the_test() {
    for (options, problem, has_run) in [
        (
            ["--app=web=exit 3", "--ready=false"],
            "web had exited",
            false,
        ),
        (
            ["--timeout=1ms", "--ready=false"],
            "FAIL readiness: still not ready",
            false,
        ),
        (
            ["--app=web=true", "--ready=[ ! -e ran ]"],
            "FAIL recovery",
            true,
        ),
        (
            ["--ready=true", "--verify=echo lost; false"],
            "| lost",
            true,
        ),
    ] {
        let lab = LabFixture::new();
        let options = [&options[..], &["--calm", "--nodes=1"]].concat();
        let text = test_script(&lab, 7, &options, "touch ran");
        assert!(text.contains(problem), "{text}");
        assert_eq!(lab.dir.path().join("ran").exists(), has_run);
    }
}

#[test]
fn signal_ends_the_wait_for_the_service() {
    let options = ["--nodes=1", "--ready=kill $PPID; sleep 1000"];
    test_script(&LabFixture::new(), 130, &options, "true");
}
