//! Tests `--owner`, the event `owner.changed` and `no_owner_max`, with applications that elect a
//! leader.

use std::fs;
use std::path::Path;
use std::process::Output;

use serde_json::Value;

use crate::fixture::{LabFixture, expect_exit};

/// Session timeouts that survive a stall of the host, and still expire soon.
const SETTINGS: [&str; 3] = [
    "--tick=500ms",
    "--set=minSessionTimeout=5000",
    "--set=maxSessionTimeout=5000",
];
/// A contender for the ephemeral znode `/leader`, and one that queues below `/latch`.
const CLAIM: &str = "while sleep 0.2; do echo create -e /leader; done";
const QUEUE: &str = "echo create /latch; echo create -e -s /latch/n-; sleep 1000";

/// Returns the options for the applications `a` and `b`, which send the script's output to `zkd cli`.
fn contenders(script: &str) -> [String; 2] {
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    ["a", "b"].map(|name| {
        let client = format!(
            "{} cli --server $ZK_HOSTS --waitforconnection",
            zkd.display()
        );
        format!("--app={name}={{ {script}; }} | {client}")
    })
}

fn up(options: &str, script: &str) -> LabFixture {
    let lab = LabFixture::new();
    let mut command = lab.command(&format!("up {options}"));
    let output = command.args(SETTINGS).args(contenders(script)).output();
    expect_exit(0, options, &output.unwrap());
    lab
}

fn test(lab: &LabFixture, scenario: &str, options: &str, script: &str) -> Output {
    fs::write(lab.dir.path().join("owner.toml"), scenario).unwrap();
    let mut command = lab.command(&format!("test --scenario owner.toml {options}"));
    command.args(SETTINGS);
    command
        .args(contenders(QUEUE))
        .args(["--", "sh", "-c", script]);
    command.output().unwrap()
}

#[test]
fn kill_leader_times_the_takeover_on_every_network() {
    std::thread::scope(|scope| {
        for (options, path, script) in [
            ("--nodes 3 --net proxy", "/leader", CLAIM),
            ("--nodes 1 --net loopback", "/latch", QUEUE),
            ("--nodes 1 --relay", "/latch", QUEUE),
        ] {
            scope.spawn(move || {
                let lab = up(options, script);
                let text = lab.expect(0, &format!("--json kill-leader --owner {path}"));
                let kill = &serde_json::from_str::<Value>(&text).unwrap()["kills"][0];
                let names = ["victim", "new_owner"].map(|key| kill[key]["app"].as_str().unwrap());
                assert!(matches!(names, ["a", "b"] | ["b", "a"]), "{text}");
                assert_eq!(kill["session_timeout_ms"], 5000);
                let [ended, taken] =
                    ["session_ended_ms", "takeover_ms"].map(|key| kill[key].as_f64());
                assert!(ended.is_some() && ended <= taken, "{text}");
                let events = lab.expect(0, "events --kind owner");
                let ended = format!("{path}: the session of {} ended", names[0]);
                assert!(events.contains(&ended), "{events}");
                let text = lab.expect(0, "--json sessions");
                assert!(text.contains(&format!(r#""app":"{}""#, names[1])), "{text}");
                let text = lab.expect(0, &format!("pause --owner {path}"));
                assert!(text.contains(&format!("{} paused", names[1])), "{text}");

                lab.expect(0, &format!("kill {}", names[1]));
                let text = lab.expect(3, &format!("kill-leader --owner {path} --timeout 1ms"));
                assert!(text.contains("; waiting up to 1 ms"), "{text}");
            });
        }
    });
}

#[test]
fn network_faults_select_the_owner_also_after_an_election() {
    let lab = up("--nodes 3 --net proxy", CLAIM);
    lab.expect(0, "kill-leader");
    let text = lab.expect(3, "kill-leader --owner /leader --restart --budget 1ms");
    assert!(text.contains("over --budget"), "{text}");
    let owner = text
        .split(" took over")
        .next()
        .unwrap()
        .lines()
        .last()
        .unwrap();
    for (command, link) in [
        ("partition isolate --for 1ms", format!("{owner}>n1")),
        ("partition one-way n2>owner", format!("n2>{owner}")),
        ("link set --delay 1ms", format!("{owner}>n3")),
        ("throttle 9mbit", format!("{owner}>n3")),
    ] {
        let text = lab.expect(0, &format!("--json {command} --owner /leader"));
        assert!(text.contains(&link), "{command}: {text}");
    }
    assert!(
        lab.expect(3, "kill --owner /missing")
            .contains("no session owns")
    );
    assert!(
        lab.expect(2, "kill --owner leader")
            .contains("starts with /")
    );
}

#[test]
fn directory_of_members_is_not_a_lock() {
    let script = "echo create /members; echo create -e /members/$ZKLAB_NODE; sleep 1000";
    let text = up("--nodes 1", script).expect(2, "kill-leader --owner /members");
    assert!(text.contains("/members is not a lock"), "{text}");
}

#[test]
fn scenario_limits_the_time_without_an_owner() {
    std::thread::scope(|scope| {
        for (limit, code) in [("2m", 0), ("1ms", 3)] {
            scope.spawn(move || {
                let lab = LabFixture::new();
                let scenario = format!(
                    "name = 'owner'\nlab.nodes = 1\nstep = [{{ do = 'kill owner /latch' }}]\n\
                     expect.no_owner_max = {{ '/latch' = '{limit}' }}"
                );
                let output = test(&lab, &scenario, "--once --keep all", "sleep 1000");
                let text = expect_exit(code, limit, &output);
                assert_eq!(
                    text.contains("FAIL the application: no_owner_max /latch"),
                    code == 3
                );
                let report = fs::read_to_string(lab.dir.path().join("runs/last/report.html"));
                let report = report.unwrap();
                assert!(report.contains("; 1 gap") && report.contains(" has exited"));
                assert!(report.contains(" ended; ") && !text.contains("still no owner"));
                assert_eq!(text.contains("without an owner of /latch: "), code == 0);
                // The kill has reached one application, although its traffic does not show that.
                assert!(
                    !text.contains("no fault reached the application,"),
                    "{text}"
                );
                assert!(!report.contains("No fault reached"));
            });
        }
    });
}

#[test]
fn failed_test_names_the_active_faults_and_the_applications_output() {
    let scenario = "name = 'owner'\nlab.nodes = 1\nstep = [{ do = 'pause owner /latch for 1h' }]";
    let zklab = env!("CARGO_BIN_EXE_zklab");
    let script = format!("until {zklab} status | grep -q paused; do sleep 0.1; done; exit 1");
    let text = expect_exit(7, "test", &test(&LabFixture::new(), scenario, "", &script));
    for part in [" s  pause ", "last output of ", "Created /latch/n-"] {
        assert!(text.contains(part), "{text}");
    }
}
