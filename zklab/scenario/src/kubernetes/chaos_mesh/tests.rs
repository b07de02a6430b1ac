//! Tests the experiments and remarks that steps are exported to. `scripts/package.d/chaos-mesh`
//! validates the output against the published schema.

use std::time::Duration;

use zklab_base::id::NodeId;
use zklab_ensemble::supervisor::protocol::HexSeed;

use super::{Export, KubernetesTarget, export};
use crate::{Plan, Scenario};

fn exported(steps: &str, leader: Option<u8>) -> Export {
    let text = format!("name = 'a'\nlab = {{ nodes = 3 }}\nstep = [{steps}]");
    let scenario = Scenario::parse("My File.toml", &text).unwrap();
    let cluster = KubernetesTarget {
        namespace: "ns".into(),
        stateful_set: "zk".into(),
        first_ordinal: 0,
        container: "zk".into(),
        volume: "/data".into(),
        tick: Duration::from_secs(2),
        leader: leader.map(NodeId),
    };
    export(
        &Plan::from_scenario(&scenario, HexSeed(1)).unwrap(),
        &cluster,
    )
}

/// Summarizes each experiment: start, duration, action, pods and targets.
fn experiments(export: &Export) -> Vec<String> {
    let templates = &export.workflow.as_ref().unwrap()["spec"]["templates"];
    let lines = templates.as_array().unwrap()[1..].chunks(3);
    let summaries = lines.map(|line| {
        let spec = line[2].as_object().unwrap().values().next_back().unwrap();
        let [pods, targets] = [spec, &spec["target"]].map(|side| &side["selector"]["pods"]["ns"]);
        let (begin, length, action) = (&line[1]["deadline"], &line[2]["deadline"], &spec["action"]);
        format!("{begin} {length} {action} {pods} {targets}").replace('"', "")
    });
    summaries.collect()
}

#[test]
fn durations_are_scaled_by_tick_time() {
    let steps = "{ id = 'a', at = '100ms', do = 'isolate n1' }, { do = 'stop n2', for = '5s' }, \
                 { after = 'a+1s', do = 'heal net' }, { at = '2s', do = 'start n2' }";
    let export = exported(steps, None);
    assert_eq!(export.remarks, []);
    let expected = [
        "1000ms 10000ms partition [zk-0] [zk-1,zk-2]",
        "1000ms 10000ms partition [zk-1] [zk-0]",
        "1000ms 10000ms partition [zk-2] [zk-0]",
        "1000ms 19000ms pod-failure [zk-1] null",
    ];
    assert_eq!(experiments(&export), expected);
    assert_eq!(
        export.workflow.unwrap()["metadata"]["name"],
        "zklab-my-file-000001"
    );
}

#[test]
fn unsupported_steps_are_reported() {
    let steps = "{ id = 'a', do = 'one-way leader>follower[1]', for = '1s' }, { id = 'b', do = 'pause n1' }, \
                 { id = 'c', when = { wire = 'ACK' }, do = 'stop n1' }, { id = 'd', do = 'stop n2' }";
    let named = |export: &Export| -> Vec<String> {
        let remarks = export.remarks.iter();
        remarks
            .map(|remark| format!("{:.1} {}", remark.step, remark.left_out))
            .collect()
    };
    let without_leader = exported(steps, None);
    assert_eq!(
        named(&without_leader),
        ["a true", "b true", "c true", "d true"]
    );
    assert_eq!(without_leader.workflow, None);
    let with_leader = exported(steps, Some(2));
    assert_eq!(
        named(&with_leader),
        ["a false", "b true", "c true", "d true"]
    );
    assert_eq!(
        experiments(&with_leader),
        ["1ms 10000ms partition [zk-1] [zk-2]"]
    );
}
