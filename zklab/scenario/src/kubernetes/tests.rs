//! Tests the decisions that need no cluster. `scripts/checks/kubernetes-chaos` tests runs on a real one.

use std::sync::Arc;

use serde_json::{Value, json};
use zklab_base::error::Exit;
use zklab_base::event::{LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_net::probe::four_letter::parse_status;

use super::agent_client::{ClockSample, clock_offset_us};
use super::chaos::injection_problem;
use super::cleanup::{RunScope, leftovers_error};
use super::job;
use super::kubectl::Kubectl;
use super::protocol::ProbeReport;
use super::state::{ClusterState, assumed_status};
use super::target::{ClusterTarget, TargetOptions, lab_image};
use crate::observe::events::ReceivedEvents;
use crate::spec::limit_table::Limit;
use crate::verdict::exits::unexpected_exit;
use crate::{Plan, Scenario};

fn stateful_set() -> Value {
    let server = json!({
        "name": "server",
        "image": "registry.test/zkd:1",
        "ports": [{"name": "client", "containerPort": 2281}],
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "data", "mountPath": "/datalog"},
        ],
    });
    json!({
        "metadata": {"uid": "owner"},
        "spec": {
            "replicas": 3,
            "podManagementPolicy": "Parallel",
            "template": {"spec": {"containers": [{"name": "sidecar"}, server]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        },
        "status": {"updateRevision": "new"},
    })
}

fn target_with(change: impl FnOnce(&mut Value)) -> ClusterTarget {
    let kubectl = Kubectl {
        context: "my context".into(),
        namespace: "ns".into(),
    };
    let options = TargetOptions {
        stateful_set: "zk".into(),
        ..TargetOptions::default()
    };
    let mut stateful_set = stateful_set();
    change(&mut stateful_set["spec"]);
    ClusterTarget::from_stateful_set(kubectl, &stateful_set, &options).unwrap()
}

fn target() -> ClusterTarget {
    target_with(|_| ())
}

fn plan(target: &ClusterTarget, text: &str) -> Plan {
    let mut scenario = Scenario::parse("a.toml", &format!("name = 'a'\n{text}")).unwrap();
    target.adapt_scenario(&mut scenario);
    let mut plan = Plan::from_scenario(&scenario, HexSeed(1)).unwrap();
    target.adapt_plan(&mut plan).unwrap();
    plan
}

/// Returns why a step is skipped, or an empty string if it is supported.
fn skip_reason(target: &ClusterTarget, step: &str) -> String {
    let checked = target.check_support(&plan(target, &format!("step = [{{ {step} }}]")));
    checked.err().map_or_else(String::new, |error| {
        assert_eq!(error.exit, Exit::Inconclusive);
        error.cause
    })
}

fn pod(ordinal: u8, uid: &str) -> Value {
    json!({
        "metadata": {
            "name": format!("zk-{ordinal}"),
            "uid": uid,
            "labels": {"controller-revision-hash": "new"},
            "ownerReferences": [{"uid": "owner"}],
        },
        "status": {
            "phase": "Running",
            "podIP": format!("10.0.0.{ordinal}"),
            "containerStatuses": [{"name": "server", "containerID": uid, "state": {"running": {}}}],
        },
    })
}

fn probe(node: u8, pod_uid: &str, mode: &str, epoch: u8) -> ProbeReport {
    let srvr = format!("Zxid: 0x{epoch}00000000\nMode: {mode}\n");
    ProbeReport {
        node: NodeId(node),
        pod_uid: pod_uid.into(),
        at_us: 0,
        result: Some(parse_status("", &srvr)),
        acknowledged_writes: 0,
        is_setup_pending: false,
    }
}

/// Returns an ensemble that n1 leads, whose pods have the UIDs `a`, `b` and `c`.
fn healthy() -> (ClusterState, Arc<ReceivedEvents>) {
    let events = Arc::<ReceivedEvents>::default();
    let mut state = ClusterState::new(Arc::new(target()), Arc::clone(&events), 0);
    for (node, uid, mode) in [
        (1, "a", "leader"),
        (2, "b", "follower"),
        (3, "c", "follower"),
    ] {
        assert!(
            state
                .on_pod(0, &pod(node - 1, uid), false)
                .unwrap()
                .predates_run
        );
        state.on_probe(0, probe(node, uid, mode, 1));
    }
    (state, events)
}

fn with_exit(mut pod: Value, code: i32, reason: &str) -> Value {
    let exit = json!({"containerID": "old", "exitCode": code, "reason": reason});
    pod["status"]["containerStatuses"][0]["lastState"] = json!({"terminated": exit});
    pod
}

fn crash(events: &ReceivedEvents) -> Option<String> {
    events.with(|events| unexpected_exit(events, &|_| String::new()))
}

#[test]
fn server_is_found_among_the_containers() {
    let target = target();
    assert_eq!(
        (&*target.layout.container, target.client_port),
        ("server", 2281)
    );
    assert_eq!(target.layout.volume, "/datalog");
    assert_eq!(target.pod_name(NodeId(1)), "zk-0");
    let from_one = target_with(|spec| spec["ordinals"] = json!({"start": 1}));
    assert_eq!(from_one.pod_name(NodeId(1)), "zk-1");
    assert_eq!(from_one.node_of_pod("zk-0"), None);
}

#[test]
fn job_image_is_derived_only_within_the_servers_registry() {
    assert_eq!(lab_image("r:5000/a/zkd:1").unwrap(), "r:5000/a/zklab:1");
    for image in ["zkd:1", "r/zookeeper:3.9", "r/zkd-x:1", "r/zkd:1@sha256:00"] {
        assert_eq!(lab_image(image), None, "{image}");
    }
}

#[test]
fn times_and_time_limits_are_scaled_by_the_tick() {
    let text = "step = [{ do = 'kill leader', at = '100ms', restart_after = '200ms' }]\n\
                expect = { no_writes_max = '2s', p99_max = '5ms', apache = { converge_within = '3s' } }";
    let plan = plan(&target(), text);
    assert_eq!((plan.lab.nodes, plan.lab.tick_us), (3, 2_000_000));
    assert_eq!(plan.steps[0].at_us, Some(1_000_000));
    assert_eq!(plan.steps[0].text(), "kill leader restart-after 2s".into());
    let expect = plan.expect.for_server(true);
    let limits = ["no_writes_max", "converge_within", "p99_max"];
    let limits = limits.map(|key| Limit::of_result(key).unwrap().render(&expect).unwrap());
    assert_eq!(limits, [r#""20s""#, r#""30s""#, r#""5ms""#]);
}

#[test]
fn steps_that_a_cluster_cannot_perform_are_skipped() {
    let mut target = target();
    assert!(skip_reason(&target, "do = 'isolate leader'").contains("Chaos Mesh is not installed"));
    target.chaos_resources = vec!["networkchaos.chaos-mesh.org".into()];
    for (step, reason) in [
        ("do = 'pause n1'", "cannot pause"),
        ("do = 'kill n1 as host'", "failure of a host"),
        ("do = 'kill n1 lose-unsynced'", "power loss"),
        ("do = 'add'", "resize"),
        ("exec = 'true'", "local programs"),
        ("do = 'ring'", "affects no link"),
        ("do = 'flap n1', for = '1s'", "on and off"),
        ("do = 'disk n1 full'", "iochaos"),
        ("do = 'kill n1', after = 'election.vote'", "election.vote"),
        ("do = 'kill n1', when = { wire = 'ACK' }", "messages"),
    ] {
        assert!(skip_reason(&target, step).contains(reason), "{step}");
    }
    for step in [
        "kill all",
        "restart all rolling hard",
        "isolate leader",
        "heal",
    ] {
        assert_eq!(skip_reason(&target, &format!("do = '{step}'")), "");
    }
}

#[test]
fn outages_that_would_harm_the_stateful_set_are_skipped() {
    let ordered = target_with(|spec| spec["podManagementPolicy"] = "OrderedReady".into());
    assert!(skip_reason(&ordered, "do = 'kill all'").contains("OrderedReady"));
    assert_eq!(skip_reason(&ordered, "do = 'restart all rolling'"), "");
    let volatile = target_with(|spec| spec["volumeClaimTemplates"] = Value::Null);
    assert!(skip_reason(&volatile, "do = 'stop n1'").contains("persistent volume"));
    let on_host = target_with(|spec| spec["template"]["spec"]["hostPID"] = true.into());
    assert!(skip_reason(&on_host, "do = 'kill n1'").contains("process namespace"));
    assert_eq!(skip_reason(&on_host, "do = 'stop n1'"), "");
}

#[test]
fn pods_must_be_current_and_owned_by_the_stateful_set() {
    let check = |change: fn(&mut Value)| {
        let mut pods = [pod(0, "a"), pod(1, "b"), pod(2, "c")];
        change(&mut pods[1]["metadata"]);
        let checked = target().check_pods(&stateful_set(), &pods);
        checked.err().map(|error| error.cause).unwrap_or_default()
    };
    assert_eq!(check(|_| ()), "");
    assert!(check(|pod| pod["labels"] = json!({})).contains("outdated revision"));
    assert!(check(|pod| pod["ownerReferences"] = json!([])).contains("does not belong"));
    assert!(check(|pod| pod["deletionTimestamp"] = "now".into()).contains("not running"));
}

#[test]
fn chaos_resources_select_the_current_leader() {
    let mut target = target();
    target.chaos_resources = vec!["networkchaos.chaos-mesh.org".into()];
    let plan = plan(&target, "step = [{ do = 'one-way leader>not-leader' }]");
    let request = plan.steps[0].fault().unwrap().request.clone();
    let mut status = assumed_status(&target);
    status.leader = Some(NodeId(3));
    let translation = target.translate(&plan, &status, 0, Some(&request)).unwrap();
    let spec = &translation.experiments[0].spec;
    assert_eq!(spec["selector"]["pods"], json!({"ns": ["zk-2"]}));
    assert_eq!(
        spec["target"]["selector"]["pods"],
        json!({"ns": ["zk-0", "zk-1"]})
    );
    // The executor retries this error until there is a leader.
    status.leader = None;
    let error = target.translate(&plan, &status, 0, Some(&request)).err();
    assert_eq!(error.unwrap().exit, Exit::Missed);
}

#[test]
fn resource_counts_as_injected_only_if_the_controller_reports_that() {
    let problem = |injected: &str, records: Value| {
        let conditions = json!([{"type": "AllInjected", "status": injected}]);
        let status = json!({"conditions": conditions, "experiment": {"containerRecords": records}});
        injection_problem(&json!({"status": status}))
    };
    assert!(injection_problem(&json!({})).unwrap().contains("no status"));
    assert!(problem("True", json!([])).unwrap().contains("no pod"));
    let failed = json!([{"events": [{"type": "Failed", "message": "no ipset"}]}]);
    assert!(problem("False", failed).unwrap().contains("no ipset"));
    assert_eq!(problem("True", json!([{"phase": "Injected"}])), None);
}

#[test]
fn killed_server_stays_down_until_a_new_pod_responds() {
    let (mut state, events) = healthy();
    assert_eq!(state.status().leader, Some(NodeId(1)));
    state.begin_termination(NodeId(1));
    state.complete_termination(1, NodeId(1), 9);
    // Neither a late probe nor the pod's own end is a new event.
    state.on_probe(2, probe(1, "a", "leader", 1));
    state.on_pod(2, &with_exit(pod(0, "a"), 137, "Error"), true);
    assert_eq!(
        (state.status().leader, &state.addresses()[0]),
        (None, &None)
    );
    state.on_probe(3, probe(2, "b", "leader", 2));
    assert!(!state.on_pod(4, &pod(0, "d"), false).unwrap().predates_run);
    state.on_probe(5, probe(1, "d", "follower", 2));
    assert_eq!(state.status().nodes[0].role, Some(Role::Follower));
    assert_eq!((crash(&events), &state.failure), (None, &None));
    let count = |is_counted: fn(&&LabEvent) -> bool| {
        events.with(|all| all.iter().filter(is_counted).count())
    };
    assert_eq!(
        count(|one| matches!(one.kind, LabEventKind::EpochBumped { .. })),
        2
    );
    assert_eq!(
        count(|one| matches!(one.kind, LabEventKind::LeaderElected { .. })),
        1
    );
}

#[test]
fn crash_is_blamed_on_the_server_once() {
    let (mut state, events) = healthy();
    for _ in 0..2 {
        state.on_pod(1, &with_exit(pod(1, "b"), 134, "Error"), false);
    }
    assert_eq!(crash(&events).unwrap(), "n2 exited unexpectedly (signal 6)");
    assert_eq!(
        (state.node(NodeId(2)).crash_count, &state.failure),
        (1, &None)
    );
}

#[test]
fn actions_of_the_cluster_are_not_blamed_on_the_server() {
    let mut evicted = with_exit(pod(1, "b"), 143, "Error");
    evicted["metadata"]["deletionTimestamp"] = "now".into();
    for pod in [
        evicted,
        pod(1, "other"),
        with_exit(pod(1, "b"), 137, "OOMKilled"),
        with_exit(pod(1, "b"), 255, "Unknown"),
    ] {
        let (mut state, events) = healthy();
        state.on_pod(1, &pod, false);
        assert_eq!(state.failure.unwrap().exit, Exit::Environment);
        assert_eq!(crash(&events), None);
    }
}

#[test]
fn clock_offset_comes_from_the_fastest_round_trip() {
    let samples = [
        ClockSample {
            sent: 9_000,
            agent: 900,
            received: 9_800,
        },
        ClockSample {
            sent: 10_000,
            agent: 1_010,
            received: 10_020,
        },
    ];
    assert_eq!(clock_offset_us(&samples), -9_000);
}

#[test]
fn job_does_not_look_like_a_server_and_ends_by_itself() {
    let target = target();
    let scope = RunScope::new(&target);
    let job = job::manifest(&target, &scope);
    assert_eq!(
        job["spec"]["template"]["metadata"]["labels"],
        scope.labels()
    );
    assert_eq!(job["metadata"]["labels"], scope.labels());
    assert!(job["spec"]["ttlSecondsAfterFinished"].is_u64());
}

#[test]
fn leftovers_are_named_with_the_commands_that_remove_them() {
    let mut held = pod(1, "b");
    held["metadata"]["finalizers"] = json!(["other/finalizer"]);
    assert_eq!(leftovers_error(&target(), &[], &[held.clone()]), None);
    held["metadata"]["finalizers"] = json!(["zklab.local/keep-down-1f"]);
    let error = leftovers_error(&target(), &["job.batch/zklab-zk"], &[held]).unwrap();
    assert!(
        error
            .cause
            .ends_with("job.batch/zklab-zk, a finalizer that keeps pod zk-1 down")
    );
    let hint = error.hint.unwrap();
    assert!(
        hint.contains("kubectl '--context=my context' --namespace=ns patch pod zk-1"),
        "{hint}"
    );
}
