//! End-to-end test on real processes: runs a workload, kills the leader during it, and checks the
//! history.

use std::path::Path;

use serde_json::Value;

use crate::background_load::BackgroundLoad;
use crate::fixture::LabFixture;

#[test]
fn leader_kill_under_load_violates_no_guarantee() {
    let lab = LabFixture::new();
    let data = lab.dir.path().join("data");
    let history = lab.dir.path().join("history.ndjson");
    lab.expect(
        0,
        &format!(
            "up --nodes 3 --net loopback --tick 500ms --data {}",
            data.display()
        ),
    );
    let command = lab.command("load --clients 4 --rate 400 --seed 5 --session-timeout 2s");
    let load = BackgroundLoad::start(command, &history);
    lab.expect(0, "kill-leader --restart");
    load.finish();

    let check = format!("--json check {}", history.display());
    let verdict: Value = serde_json::from_str(&lab.expect(0, &check)).unwrap();
    assert_eq!(verdict["verdict"], "pass", "{verdict}");
    let cases = |rule: &str| {
        let rules = verdict["rules"].as_array().unwrap();
        let found = rules.iter().find(|result| result["rule"] == rule).unwrap();
        found["cases"].as_u64().unwrap()
    };
    assert!(cases("zxid-order") > 0 && cases("reads") > 0, "{verdict}");

    // The checker must reject the same history with one line removed.
    let text = std::fs::read_to_string(&history).unwrap();
    let removed = text
        .lines()
        .find(|line| line.contains("\"k\":\"final\"") && line.contains("/r/3"))
        .unwrap();
    let tampered = lab.dir.path().join("lied.ndjson");
    std::fs::write(&tampered, text.replace(&format!("{removed}\n"), "")).unwrap();
    let output = lab.expect(1, &format!("check {}", tampered.display()));
    assert!(output.contains("acked-writes"), "{output}");
    lab.expect(2, &format!("check {} --only wathces", history.display()));

    lab.expect(0, "down --keep-data");
    let dirs: Vec<String> = std::fs::read_dir(&data)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .map(|path| data_dir_of(&path))
        .collect();
    assert_eq!(dirs.len(), 3, "{dirs:?}");
    let logs = lab.expect(0, &format!("--json check --data {}", dirs.join(" ")));
    let logs: Value = serde_json::from_str(&logs).unwrap();
    assert!(logs["compared"].as_u64().unwrap() > 0, "{logs}");
}

/// Returns the node's data directory: the node directory or its `data` subdirectory, whichever
/// contains `version-2`.
fn data_dir_of(node: &Path) -> String {
    let inside = node.join("data");
    let dir = if inside.join("version-2").is_dir() {
        inside
    } else {
        node.to_owned()
    };
    assert!(dir.join("version-2").is_dir(), "{}", node.display());
    dir.display().to_string()
}
