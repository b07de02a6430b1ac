//! Tests what `zklab run --kubernetes` concludes about its target, with a script as `kubectl`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use crate::fixture::LabFixture;

/// Serves the files next to it. Each read of the StatefulSet returns a new generation.
const KUBECTL: &str = r#"#!/bin/sh
cd "${0%/*}"
echo "$3 $4" >>calls
case "$3 $4" in
    'get statefulset') sed "s/\"GENERATION\"/$(grep -c 'get statefulset' calls)/" set.json ;;
    'get pods') cat pods.json ;;
    'exec zk-0') cat container ;;
    'auth can-i') echo yes ;;
esac
"#;

/// Runs a scenario for 5 nodes on a single pod, whose container reports `facts`. `/data` is on a
/// claim, and `/data/log` on an `emptyDir`. Returns the output and the `kubectl` commands.
fn run(facts: &str, option: &str) -> (String, String) {
    let lab = LabFixture::new();
    let dir = lab.dir.path();
    let mounts = json!([
        {"name": "claim", "mountPath": "/data"},
        {"name": "scratch", "mountPath": "/data/log"},
    ]);
    let container = json!({"name": "zk", "image": "registry.test/zkd:1", "volumeMounts": mounts});
    let set = json!({
        "metadata": {"uid": "owner", "generation": "GENERATION"},
        "spec": {
            "template": {"spec": {"containers": [container]}},
            "volumeClaimTemplates": [{"metadata": {"name": "claim"}}],
        },
    });
    let metadata = json!({"name": "zk-0", "ownerReferences": [{"uid": "owner"}]});
    let pods = json!({"items": [{"metadata": metadata, "status": {"phase": "Running"}}]});
    let scenario = "name = 'a'\nlab = { nodes = 5 }\nstep = [{ do = 'stop n1' }]";
    for (name, content) in [
        ("kubectl", KUBECTL),
        ("set.json", &set.to_string()),
        ("pods.json", &pods.to_string()),
        ("container", facts),
        ("a.toml", scenario),
    ] {
        fs::write(dir.join(name), content).unwrap();
    }
    fs::set_permissions(dir.join("kubectl"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = lab.command(&format!(
        "run a.toml --kubernetes ns/zk --context test {option}"
    ));
    command.env("PATH", format!("{}:/usr/bin:/bin", dir.display()));
    let output = command.current_dir(dir).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (text, fs::read_to_string(dir.join("calls")).unwrap())
}

#[track_caller]
fn assert_summary(facts: &str, expected: &str) {
    let (text, _) = run(facts, "--dry-run");
    assert!(text.contains(expected), "{text}");
}

#[test]
fn pods_are_deleted_only_if_all_data_is_on_a_claim() {
    assert_summary("data=/data/version-2", "\n  stop n1");
    assert_summary("", "data directories were not found");
    for dir in ["/datalog/version-2", "/data/log/version-2"] {
        let facts = format!("data=/data/version-2\ndata={dir}");
        assert_summary(
            &facts,
            &format!("{dir} is not on a persistent volume claim"),
        );
    }
}

#[test]
fn summary_shows_the_configured_tick_and_a_different_size() {
    assert_summary("tickTime=3000\ntickTime = 500", "tickTime 500ms\n");
    assert_summary("tickTime=", "tickTime 2s (assumed");
    assert_summary("data=/data/version-2", "is for 5 voters");
}

#[test]
fn no_case_starts_on_a_changed_stateful_set() {
    let (text, calls) = run("data=/data/version-2", "--yes");
    assert!(
        text.contains("environment: StatefulSet zk was changed"),
        "{text}"
    );
    assert!(!calls.contains("create"), "{calls}");
}
