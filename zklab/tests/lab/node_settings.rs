//! Tests changing the settings of running nodes.

use std::fs;

use crate::fixture::LabFixture;

fn config_files(lab: &LabFixture) -> Vec<String> {
    let env = lab.json("env");
    let nodes = env["nodes"].as_array().unwrap().iter();
    (nodes.map(|node| node["config"].as_str().unwrap().to_owned())).collect()
}

/// Returns for each node whether its `zoo.cfg` has this line.
fn have_line(lab: &LabFixture, wanted: &str) -> Vec<bool> {
    let has_line = |file: &String| {
        let text = fs::read_to_string(file).unwrap();
        text.lines().any(|line| line == wanted)
    };
    config_files(lab).iter().map(has_line).collect()
}

#[test]
fn changes_and_edits_stay_with_their_nodes_and_reach_a_new_one() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 3 --net loopback --set snapCount=500");
    lab.expect(0, "restart n1 n2 --rolling --set maxClientCnxns=200");
    assert_eq!(have_line(&lab, "maxClientCnxns=200"), [true, true, false]);

    let third = &config_files(&lab)[2];
    let edited = fs::read_to_string(third).unwrap() + "preAllocSize = 1024\r\n";
    fs::write(third, edited).unwrap();
    lab.expect(0, "restart n2 --unset snapCount --unset maxClientCnxns");

    lab.expect(0, "add");
    for (line, nodes) in [
        ("maxClientCnxns=200", [true, false, false, true]),
        ("maxClientCnxns=60", [false, true, false, false]),
        ("snapCount=500", [true, false, true, true]),
        ("preAllocSize=1024", [false, false, true, false]),
    ] {
        assert_eq!(have_line(&lab, line), nodes, "{line}");
    }
    lab.expect(0, "down");
}

#[test]
fn invalid_change_restarts_nothing_and_an_unknown_key_is_named() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback --set snapCount=500");
    let pid = || lab.json("status")["nodes"][0]["pid"].clone();
    let first = pid();
    for (options, problem) in [
        ("--set initLimit=many", "initLimit=many"),
        ("--set tickTime=0", "tickTime=0"),
        ("--tick 3s", "--set tickTime="),
        ("--jvm --hard", "needs a value"),
        ("--set snapCount", "key=value"),
        ("--unset snapcount", "did you mean snapCount"),
        ("--unset snapCount=500", "without a value"),
        ("--set a=1 --unset a", "both set and unset"),
    ] {
        let text = lab.expect(2, &format!("restart all {options}"));
        assert!(text.contains(problem), "{options}: {text}");
    }
    assert_eq!(pid(), first);

    let text = lab.expect(0, "restart all --set snapCont=7");
    assert!(text.contains("unknown key"), "{text}");
    lab.expect(0, "restart all --set initLimit=7");
    let text = lab.expect(0, "restart all --unset initLimit");
    assert!(text.contains("its own value"), "{text}");
    lab.expect(0, "down");
}

#[test]
fn jvm_options_reach_zkd_and_yield_to_a_setting() {
    let lab = LabFixture::new();
    for (setting, is_accepted) in [("", false), ("--set jute.maxbuffer=20000", true)] {
        let flag = "--jvm -Djute.maxbuffer=8192";
        lab.expect(0, &format!("up --nodes 1 --net loopback {flag} {setting}"));
        lab.expect(0, "cli create /small x");

        let create = format!("cli create /large {}", "x".repeat(9000));
        let output = lab.command(&create).output().unwrap();
        assert_eq!(output.status.success(), is_accepted, "{setting}");
        lab.expect(0, "down");
    }
}

#[test]
fn restart_changes_the_tick_and_jvm_flags() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1 --net loopback --set jute.maxbuffer=8192");
    let create = format!("cli create /large {}", "x".repeat(9000));
    assert!(!lab.command(&create).output().unwrap().status.success());

    lab.expect(
        0,
        "restart all --set tickTime=3000 --jvm -Djute.maxbuffer=20000",
    );
    assert_eq!(have_line(&lab, "tickTime=3000"), [true]);
    lab.expect(0, &create);
    lab.expect(0, "down");
}
