//! Tests that faults are exact on every kind of target, and that labs and commands end together.
//!
//! The matrix test sends requests straight to the supervisor's socket, so that it needs no process
//! for each cell.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::fixture::{LabFixture, wait_until};

/// Every request that names a target, with `T` in place of the target.
const REQUESTS: [&str; 24] = [
    r#"{"cmd":"start","nodes":["T"]}"#,
    r#"{"cmd":"stop","nodes":["T"],"for_ms":18446744073709551615}"#,
    r#"{"cmd":"kill","nodes":["T"],"signal":9}"#,
    r#"{"cmd":"kill","nodes":["T"],"signal":9,"failure_mode":"host","lose_unsynced":true}"#,
    r#"{"cmd":"restart","nodes":["T"],"rolling":false,"hard":false}"#,
    r#"{"cmd":"pause","nodes":["T"],"for_ms":3600000,"wait":false}"#,
    r#"{"cmd":"resume","nodes":["T"]}"#,
    r#"{"cmd":"disk","nodes":["T"],"slow_fsync_ms":1}"#,
    r#"{"cmd":"clock","nodes":["T"],"jump_us":1000}"#,
    r#"{"cmd":"rm","node":"T,n1,n2"}"#,
    r#"{"cmd":"door","node":"T"}"#,
    r#"{"cmd":"pcap","nodes":["T"],"for_ms":0}"#,
    r#"{"cmd":"watch","message":"SNAP","from":["T"],"count":0}"#,
    r#"{"cmd":"withhold","message":"SNAP","hold":true,"to":["T"]}"#,
    r#"{"cmd":"withhold","message":"SNAP","hold":false,"from":["T"],"to":["T"]}"#,
    r#"{"cmd":"link-set","links":["T"],"change":{"delay_us":1}}"#,
    r#"{"cmd":"link-set","links":["T"],"change":{"delay_us":18446744073709551615}}"#,
    r#"{"cmd":"link-reset","links":["T>web"]}"#,
    r#"{"cmd":"link-show","links":["T:clients"]}"#,
    r#"{"cmd":"partition","words":["isolate","T"],"style":"jam","clients":"include","wait":false}"#,
    r#"{"cmd":"partition","words":["cut","T:clients"],"style":"reset","wait":false}"#,
    r#"{"cmd":"partition","words":["one-way","web>T"],"style":"drop","wait":false}"#,
    r#"{"cmd":"partition","words":["flap","T"],"style":"slow","wait":false}"#,
    r#"{"cmd":"heal","core":["T"],"wait":true}"#,
];

const TARGETS: [&str; 8] = [
    "n3", "n2,n3", "web", "db,web", "clients", "n3,web", "n9", "",
];

/// Starts one voter, the observers n2 and n3, and the applications `db` and `web`. Faults on these
/// four cause no election.
fn start_lab(options: &str) -> LabFixture {
    let lab = LabFixture::new();
    let args = format!("up --nodes 1 --observers 2 --tick 100ms {options}");
    let mut up = lab.command(&args);
    up.args(["--app", "db=exec sleep 999", "--app", "web=exec sleep 999"]);
    crate::fixture::expect_exit(0, &args, &up.output().unwrap());
    lab
}

/// Sends one request and returns the supervisor's final frame.
#[track_caller]
fn call(lab: &LabFixture, request: &str) -> Value {
    let root = lab.dir.path().join("run/default");
    let mut entries = std::fs::read_dir(root).unwrap().flatten();
    let mut stream = entries
        .find_map(|entry| UnixStream::connect(entry.path()).ok())
        .expect("the supervisor is running");
    writeln!(stream, "{request}").unwrap();
    let mut reader = BufReader::new(stream);
    loop {
        let mut line = String::new();
        let count = reader.read_line(&mut line).unwrap();
        assert!(count > 0, "the supervisor exited during {request}");
        let frame: Value = serde_json::from_str(&line).unwrap();
        if frame.get("done").or(frame.get("failed")).is_some() {
            return frame;
        }
        // The raw bytes of a packet capture follow the line that announces them.
        let bytes = frame["bytes"].as_u64().unwrap_or(0);
        std::io::copy(&mut reader.by_ref().take(bytes), &mut std::io::sink()).unwrap();
    }
}

fn status(lab: &LabFixture) -> Value {
    call(lab, r#"{"cmd":"status"}"#)["done"].take()
}

fn column(list: &Value, key: &str) -> Vec<Value> {
    let items = list.as_array().unwrap().iter();
    items.map(|item| item[key].clone()).collect()
}

/// Returns the ids of the active faults.
fn faults(lab: &LabFixture) -> Vec<Value> {
    column(&status(lab)["faults"], "id")
}

/// Returns the ids of the active faults, and the process id of every node and application.
fn faults_and_pids(lab: &LabFixture) -> (Vec<Value>, Vec<Value>) {
    let now = status(lab);
    let pids = [column(&now["nodes"], "pid"), column(&now["apps"], "pid")];
    (column(&now["faults"], "id"), pids.concat())
}

/// Runs every request on every target, while `setup` has put n3 and `web` into some state.
fn check_matrix(setup: Option<&str>) {
    let lab = start_lab("--disk-faults");
    let prepare = || {
        for target in ["n3", "web"] {
            let done =
                setup.map(|request| call(&lab, &request.replace("\"T\"", &format!("{target:?}"))));
            assert!(done.is_none_or(|frame| frame["failed"].is_null()));
        }
        faults_and_pids(&lab)
    };
    let mut before = prepare();
    for template in REQUESTS {
        for target in TARGETS {
            let request = template.replace('T', target);
            let frame = call(&lab, &request);
            let after = faults_and_pids(&lab);
            if let Some(cause) = frame["failed"]["cause"].as_str() {
                assert!(!cause.contains("invalid request"), "{request}: {cause}");
                assert_eq!(after, before, "{request} was rejected: {cause}");
            } else if after == before {
                // The request was a query, or hit nothing.
            } else if after.1 == before.1 && after.0.starts_with(&before.0) {
                // Healing only the new faults saves restarting the targets.
                for id in &after.0[before.0.len()..] {
                    heal(&lab, id);
                }
                assert_eq!(faults_and_pids(&lab), before, "after healing {request}");
            } else {
                assert_heals_everything(&lab, &request);
                before = prepare();
            }
        }
    }
    assert_heals_everything(&lab, "the setup");
}

fn heal(lab: &LabFixture, what: &Value) {
    let request = json!({"cmd": "heal", "what": what, "core": [], "wait": false});
    call(lab, &request.to_string());
}

#[track_caller]
fn assert_heals_everything(lab: &LabFixture, cause: &str) {
    heal(lab, &json!("all"));
    let (left, pids) = faults_and_pids(lab);
    assert!(left.is_empty(), "{cause} left {left:?}");
    assert!(pids.iter().all(Value::is_number), "{cause}: {pids:?}");
}

#[test]
fn every_request_is_applied_or_rejected_on_running_targets() {
    check_matrix(None);
}

#[test]
fn every_request_is_applied_or_rejected_on_paused_targets() {
    check_matrix(Some(r#"{"cmd":"pause","nodes":["T"],"wait":false}"#));
}

#[test]
fn every_request_is_applied_or_rejected_on_killed_targets() {
    check_matrix(Some(r#"{"cmd":"kill","nodes":["T"],"signal":9}"#));
}

#[test]
fn timer_ends_only_its_own_fault() {
    let lab = start_lab("--net loopback --disk-faults");
    let lasting = [
        "pause n2",
        "pause web",
        "kill n3",
        "disk n1 --slow-fsync 1ms",
        "clock n1 --jump +1s",
    ];
    for args in lasting {
        lab.expect(0, args);
    }
    let before = faults_and_pids(&lab);
    for args in lasting {
        lab.expect(0, &format!("{args} --for 1ms"));
    }
    wait_until("the timers have run", || {
        faults(&lab).len() <= lasting.len()
    });
    assert_eq!(faults_and_pids(&lab), before);
    let now = status(&lab);
    assert_eq!(now["nodes"][1]["state"], "paused");
    assert_eq!(now["apps"][1]["state"], "paused");

    lab.expect(0, "heal");
    // The timers of healed faults must not end later faults on the same targets.
    for args in ["pause n2", "kill n3", "kill db"] {
        lab.expect(0, &format!("{args} --for 500ms"));
    }
    for args in ["heal", "pause n2", "kill n3", "kill db"] {
        lab.expect(0, args);
    }
    let before = faults_and_pids(&lab);
    lab.expect(0, "pause web --for 500ms --wait");
    assert_eq!(faults_and_pids(&lab), before);
}

#[test]
fn fault_that_hits_nothing_is_reported() {
    let lab = start_lab("");
    let unaffected = |args: &str| {
        let report: Value = serde_json::from_str(&lab.expect(0, args)).unwrap();
        report["unaffected"].clone()
    };
    assert_eq!(unaffected("--json kill n3 --signal INT"), Value::Null);
    assert!(!lab.expect(0, "events --kind node").contains("unexpected"));
    assert_eq!(unaffected("--json kill n2 n3"), json!(["n3"]));
    assert_eq!(unaffected("--json resume web"), json!(["web"]));
    lab.expect(0, "heal");
    if status(&lab)["net"] != "loopback" {
        assert!(lab.expect(3, "partition ring").contains("blocks no link"));
        assert!(faults(&lab).is_empty());
        lab.expect(0, "drop SNAP --from n2 --to n3");
        lab.expect(0, "heal");
        let events = lab.expect(0, "events --kind fault.off");
        assert!(events.contains("never matched"), "{events}");
    }
}

#[test]
fn restart_works_on_paused_targets() {
    let lab = start_lab("--net loopback");
    for args in ["pause n2", "restart n2", "pause web", "restart web"] {
        lab.expect(0, args);
    }
    assert!(faults(&lab).is_empty());
}

#[test]
fn bit_flip_depends_only_on_the_seed() {
    let flip = |seed: &str| {
        let lab = LabFixture::new();
        let data = lab.dir.path().join("data");
        lab.expect(
            0,
            &format!("up -n 1 --seed {seed} --data {}", data.display()),
        );
        lab.expect(0, "kill n1");
        std::fs::write(data.join("n1/data/version-2/snapshot.ffff"), [7; 4096]).unwrap();
        lab.expect(0, "disk n1 --bitflip snapshot")
    };
    let first = flip("1");
    assert_eq!(first, flip("1"));
    assert_ne!(first, flip("2"));
}

fn spawn(mut command: Command) -> Child {
    command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[track_caller]
fn wait_for_exit(name: &str, child: &mut Child) {
    wait_until(&format!("{name} exits"), || {
        child.try_wait().unwrap().is_some()
    });
}

#[test]
fn lab_stops_with_its_owner() {
    let lab = LabFixture::new();
    let mut owner = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let up = format!("up -n 1 --owner {}", owner.id());
    lab.expect(0, &up);
    lab.expect(0, "status --check");
    // The owner stays a zombie until the lab is gone.
    owner.kill().unwrap();
    let dir = lab.dir.path().join("run/default");
    wait_until("the lab is gone", || !dir.exists());
    owner.wait().unwrap();
    assert!(lab.expect(2, &up).contains("is not running"));
}

#[test]
fn followers_exit_with_their_reader_or_their_lab() {
    let lab = LabFixture::new();
    let data = lab.dir.path().join("data");
    let up = format!("up -n 1 --attach --data {}", data.display());
    let start = |args: &str| {
        let mut child = spawn(lab.command(args));
        let mut output = BufReader::new(child.stdout.take().unwrap());
        assert!(output.read_line(&mut String::new()).unwrap() > 0, "{args}");
        (child, output)
    };
    let mut running = vec![("up --attach", start(&up))];
    for args in ["events --follow", "logs --follow", "status --watch"] {
        let (mut child, output) = start(args);
        drop(output);
        wait_for_exit(args, &mut child);
        running.push((args, start(args)));
    }
    lab.expect(0, "down");
    for (args, (child, _)) in &mut running {
        wait_for_exit(args, child);
    }
}

#[test]
fn watch_exits_when_its_terminal_is_closed() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 1");
    // `script` owns the terminal. `watch` inherits descriptor 3, a pipe that closes when it exits.
    let mut terminal = Command::new("sh")
        .args(["-c", r#"exec script -qec "$RUN" /dev/null 3>&2"#])
        .env("RUN", r#"stty rows 24 cols 100; exec "$ZKLAB" watch"#)
        .env("ZKLAB", env!("CARGO_BIN_EXE_zklab"))
        .env("ZKLAB_RUNTIME_DIR", lab.dir.path().join("run"))
        .env("TERM", "xterm")
        .env_remove("ZKLAB_LAB")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut screen = BufReader::new(terminal.stdout.take().unwrap());
    assert!(screen.skip_until(b'/').unwrap() > 0);
    let mut pipe = terminal.stderr.take().unwrap();
    let reader = std::thread::spawn(move || std::io::copy(&mut pipe, &mut std::io::sink()));
    terminal.kill().unwrap();
    terminal.wait().unwrap();
    wait_until("watch exits", || reader.is_finished());
}

#[test]
fn workloads_fail_when_their_lab_stops() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 1");
    let commands = [
        "load --for 1h --rate 10",
        "-L default test --calm -- sleep 999",
    ];
    let mut children = commands.map(|args| spawn(lab.command(args)));
    wait_until("both workloads run", || {
        lab.expect(0, "cli ls /").matches("load-").count() == commands.len()
    });
    lab.expect(0, "down");
    for (args, child) in commands.iter().zip(&mut children) {
        wait_for_exit(args, child);
        assert_eq!(child.wait().unwrap().code(), Some(5), "{args}");
    }
}
