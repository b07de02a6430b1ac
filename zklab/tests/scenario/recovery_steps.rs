//! Tests the steps that `zklab chaos` uses to interrupt a synchronization.

use serde_json::Value;

use super::{LabFixture, assert_not_failed};

const INTERRUPTED: &str = r#"
name = "interrupted"
lab = { nodes = 3, leader = "n3", net = "proxy", tick = "500ms" }
load = { clients = 3, rate = 300 }
step = [
  { id = "away", do = "isolate n1 style reset" },
  { id = "rule", after = "away", when = { new_writes = 5 }, do = "drop NEWLEADER to n1" },
  { id = "back", do = "heal step away" },
  { id = "seen", after = "rule", when = { wire = "NEWLEADER", to = "n1" }, do = "wait" },
  { after = "seen", do = "heal step rule" },
]
final = { then = ["reload all"] }
"#;

#[test]
fn dropped_message_triggers_a_step_and_all_servers_reload_at_the_end() {
    let lab = LabFixture::new();
    let file = lab.file("interrupted.toml", INTERRUPTED);
    assert_not_failed(&lab.run(&["run", file.to_str().unwrap()]));
    let events = std::fs::read_to_string(lab.dir().join("runs/last/events.ndjson")).unwrap();
    let events: Vec<Value> = events.lines().map(|line| line.parse().unwrap()).collect();
    let is_dropped = |event: &Value| event["msg"] == "NEWLEADER" && event["fate"] == "dropped";
    let dropped = events.iter().position(is_dropped).unwrap();
    let nodes_of = |kind: &str| {
        let later = events[dropped..]
            .iter()
            .filter(|event| event["kind"] == kind);
        let mut nodes = Vec::from_iter(later.filter_map(|event| event["node"].as_str()));
        nodes.sort_unstable();
        nodes
    };
    assert_eq!(nodes_of("node.spawned"), ["n1", "n2", "n3"]);
    assert!(nodes_of("node.serving").starts_with(&["n1", "n1"]));
}
