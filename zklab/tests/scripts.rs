//! Tests what scripts and shells rely on: exit codes that show whether the ensemble serves, node
//! selectors that mean the same in every command, and workloads that clean up their znodes.

mod place;

use place::{Place, finished};
use serde_json::Value;

#[test]
fn exit_codes_say_whether_a_quorum_serves() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    lab.expect(0, "status --check");
    lab.expect(0, "wait");
    lab.expect(0, "wait --all");
    lab.expect(0, "kill majority --for 1s");
    let told = lab.expect(3, "status --check");
    assert!(told.contains("no quorum"), "{told}");
    lab.expect(0, "wait --for 30s");
    lab.expect(0, "wait n1,n2 n3 --for 30s");
    lab.expect(0, "kill any-follower");
    let told = lab.expect(3, "wait --all --for 300ms");
    assert!(
        told.contains("down") && told.contains("zklab start"),
        "{told}"
    );
    lab.expect(0, "start all");
    // The followers keep reporting the paused server as their leader for another 10 s.
    lab.expect(0, "pause leader");
    let told = lab.expect(3, "status --check");
    assert!(told.contains("no quorum: no leader"), "{told}");
    lab.expect(0, "resume all");
    let told = lab.expect(0, "--json wait leader --for 30s");
    let told: Value = serde_json::from_str(&told).unwrap();
    assert_eq!(told["nodes"].as_array().unwrap().len(), 1, "{told}");
}

#[test]
fn a_script_can_clean_up_first() {
    let lab = Place::new();
    let told = lab.expect(2, "down");
    assert!(told.contains("--if-up"), "{told}");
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
fn nodes_have_the_same_names_everywhere_and_tab_knows_them() {
    let lab = Place::new();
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
    let told = lab.expect(2, "logs n4");
    assert!(told.contains("did you mean"), "{told}");
    let words = "-- zklab kill n1,n";
    let mut asked = lab.command(words);
    asked
        .env("ZKLAB_COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", "2");
    let offered = finished(0, words, &asked.output().unwrap());
    let offered: Vec<&str> = offered.lines().collect();
    assert_eq!(offered, ["n1,n2", "n1,n3", "n1,not-leader"]);
    assert!(lab.expect(0, "completions bash").contains("ZKLAB_COMPLETE"));
}

#[test]
fn a_load_leaves_the_tree_as_it_was() {
    let lab = Place::new();
    lab.expect(0, "up --nodes 3 --net loopback");
    let history = lab.dir.path().join("history.ndjson");
    let load = format!("load --for 300ms --history {}", history.display());
    let told = lab.expect(0, &load);
    assert!(told.contains(" 0 failed"), "{told}");
    assert_eq!(lab.expect(0, "cli ls /"), "zookeeper\n");
    let told = lab.expect(0, &format!("{load} --keep"));
    let left = lab.expect(0, "cli ls /");
    let left = left.lines().next().unwrap();
    assert!(
        told.contains(&format!("zklab cli delete -r /{left}")),
        "{told}"
    );
    let told = lab.expect(3, &format!("cli delete /{left}"));
    assert!(told.contains("has children"), "{told}");
    lab.expect(0, &format!("cli delete -r /{left}"));
    assert_eq!(lab.expect(0, "cli ls /"), "zookeeper\n");
}
