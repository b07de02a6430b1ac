//! Tests the faults that `zklab test` aims at an application, by default and in a sweep. The
//! applications are shell scripts that call `zkd cli`.

mod services;
mod verdicts;

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::fixture::{LabFixture, expect_exit};

/// Runs `zklab test` on a script in which `zk` is the client, asserts the exit code, and returns
/// stdout followed by stderr.
#[track_caller]
fn test_script(lab: &LabFixture, code: i32, options: &[&str], script: &str) -> String {
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let client = r#"zk() { "$ZKD" cli --server "$ZK_HOSTS" --waitforconnection "$@"; }"#;
    let output = lab
        .command("test")
        .args(options)
        .args(["--", "sh", "-c", &format!("{client}; {script}")])
        .env("ZKD", zkd)
        .output();
    expect_exit(code, &options.join(" "), &output.unwrap())
}

fn first_line_as_json(text: &str) -> Value {
    serde_json::from_str(text.lines().next().unwrap()).unwrap()
}

#[test]
fn printed_command_reproduces_the_failure_without_showing_its_arguments() {
    let lab = LabFixture::new();
    let options = ["--calm", "--nodes", "1", "--env", "KEY=hunter2"];
    let text = test_script(&lab, 7, &options, "echo 'a b' >> ran; exit 1");
    assert!(
        !text.contains("hunter2") && !text.contains(">> ran"),
        "{text}"
    );

    let mut lines = text.lines();
    let line = lines.find_map(|line| line.trim().strip_prefix("reproduce: "));
    let programs = Path::new(env!("CARGO_BIN_EXE_zklab")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let output = Command::new("sh")
        .args(["-c", line.expect(&text)])
        .current_dir(lab.dir())
        .env("ZKLAB_RUNTIME_DIR", lab.root())
        .env_remove("ZKLAB_LAB")
        .env("PATH", path)
        .output();
    expect_exit(7, &text, &output.unwrap());
    assert_eq!(
        std::fs::read_to_string(lab.dir().join("ran")).unwrap(),
        "a b\na b\n"
    );
}

#[test]
fn sweep_names_the_request_and_its_command_reproduces_the_failure() {
    let lab = LabFixture::new();
    // The retry fails if the first attempt was applied.
    let script = "zk ls /; echo '<b>'; zk create /job-17 || zk create /job-17";
    let text = test_script(&lab, 7, &["--sweep", "--json"], script);
    let sweep = &first_line_as_json(&text)["sweep"];
    assert_eq!(
        (&sweep["planned"], &sweep["passed"]),
        (&4.into(), &3.into())
    );
    let finding = &sweep["findings"][0];
    let message = "fails when the response to `create /job-*` is lost";
    assert_eq!(finding["message"], message);
    let repro = finding["repro"].as_str().unwrap();
    assert_eq!(
        repro,
        "zklab test --inject 'drop-response:create /job-*' -- sh …"
    );
    let folder = lab.dir.path().join(finding["folder"].as_str().unwrap());
    let html = std::fs::read_to_string(folder.join("report.html")).unwrap();
    for part in ["/job-17; response lost", "class=\"sessions\"", "&lt;b&gt;"] {
        assert!(html.contains(part), "{part}");
    }
    assert!(!html.contains("is missing") && !html.contains("Workload"));
    let text = test_script(
        &lab,
        7,
        &["--inject", "drop-response:create /job-*"],
        script,
    );
    assert!(text.contains(message), "{text}");
}

/// Prints the children of `/q` in the order of the response, which `zkd cli` would sort.
const LIST_CHILDREN: &str = r#"
import os, re, socket, struct
host, port = os.environ["ZK_HOSTS"].split(",")[0].split(":")
server = socket.create_connection((host, int(port)))
for frame in struct.pack(">iqiqi16s", 0, 0, 30000, 0, 16, b""), struct.pack(">iii2s?", 1, 8, 2, b"/q", False):
    server.sendall(struct.pack(">i", len(frame)) + frame)
    response = server.recv(int.from_bytes(server.recv(4, socket.MSG_WAITALL), "big"), socket.MSG_WAITALL)
print(*re.findall("job-.", response.decode("latin-1")), sep="\n")
"#;

#[test]
fn sweep_names_the_order_of_children_as_the_cause() {
    let lab = LabFixture::new();
    std::fs::write(lab.dir.path().join("list.py"), LIST_CHILDREN).unwrap();
    let script = |filter: &str| {
        let setup = "zk create /q; zk create /q/job-a; zk create /q/job-b";
        format!("{setup}; python3 list.py | {filter} | head -n 1 | grep job-a")
    };
    let sweep = ["--sweep", "--faults", "reorder-children"];

    let text = test_script(&lab, 7, &sweep, &script("cat"));
    for part in [
        "FAIL fails when `getChildren /q` returns the children in another order",
        "--inject 'reorder-children:getChildren /q'",
    ] {
        assert!(text.contains(part), "{text}");
    }

    let text = test_script(&lab, 0, &sweep, &script("sort"));
    assert!(text.contains("PASS 1 of 1 case passed"), "{text}");
}

#[test]
fn sweep_passes_only_if_every_fault_took_effect() {
    let lab = LabFixture::new();
    let script = "zk create /a || zk stat /a || zk create /a";
    let text = test_script(&lab, 0, &["--sweep"], script);
    assert!(
        text.contains("PASS 3 of 3 cases passed (all recovered)"),
        "{text}"
    );
    assert!(text.contains("1 lost request, 1 lost response"), "{text}");
    let html = std::fs::read_to_string(lab.dir.path().join("runs/last/report.html")).unwrap();
    assert!(html.contains("recovered in 3 cases"), "{html}");
    for (options, script, reason) in [
        (&["--sweep"][..], "true", "no fault reached the application"),
        (&["--sweep", "--only", "/b"], script, "leave no case"),
        (
            &["--sweep", "--budget", "1ms"],
            "sleep 1000",
            "raise --budget",
        ),
        (
            &["--inject", "expire:delete /a"],
            script,
            "never took effect",
        ),
        (
            &["--sweep"],
            "[ -e once ] || { touch once; zk ls /; }",
            "did not send",
        ),
    ] {
        let text = test_script(&lab, 4, options, script);
        assert!(text.contains(reason) && !text.contains("PASS"), "{text}");
    }
    let text = test_script(&lab, 7, &["--sweep"], "false");
    assert!(text.contains("fails without any fault"), "{text}");
    assert!(lab.expect(0, "ls --json").contains("\"labs\":[]"));
}

#[test]
fn giving_up_is_separate_from_misbehavior() {
    let lab = LabFixture::new();
    let sweep = ["--sweep", "--faults", "drop-response"];
    let allowed = [&sweep[..], &["--allow-errors"]].concat();
    let setup = "zk create /a && zk create /b";
    let text = test_script(&lab, 7, &sweep, setup);
    assert!(
        text.contains("FAIL the command gave up in 2 cases"),
        "{text}"
    );
    test_script(&lab, 0, &allowed, setup);
    let retries =
        "for p in /c /d; do zk create $p || zk create $p || { echo taken; exit 1; }; done";
    let text = test_script(&lab, 7, &allowed, &format!("{setup} && {retries}"));
    // The two requests fail with the same message, and each has its own report.
    for part in ["FAIL fails when", "| taken\n", "reproduce: "] {
        assert_eq!(text.matches(part).count(), 2, "{text}");
    }
    let html = std::fs::read_to_string(lab.dir.path().join("runs/last/report.html")).unwrap();
    for part in [
        "href=\"2-drop-response-create/report.html",
        "gave up in 2 cases",
        "exit code 1 after ",
    ] {
        assert!(html.contains(part), "{html}");
    }
}

#[test]
fn command_declares_that_it_gave_up() {
    let lab = LabFixture::new();
    let thread = r#"echo 'Exception in thread "T" java.lang.AssertionError'"#;
    for (code, option, handler, summary) in [
        (
            0,
            "--allow-errors",
            "exit 75",
            "(0 recovered, 1 gave up); waived: expire",
        ),
        (0, "--allow-errors=^no luck", "exit 1", "1 gave up"),
        (7, "--allow-errors", "exit 1", "1 misbehaved"),
        (7, "--allow-errors", thread, "1 misbehaved"),
    ] {
        let script = format!("zk create /a || {{ echo no luck; {handler}; }}");
        let text = test_script(
            &lab,
            code,
            &["--sweep", "--waive=expire,drop-request", option],
            &script,
        );
        assert!(text.contains(summary), "{text}");
    }
}

#[test]
fn sweep_states_what_it_did_not_try() {
    let script = "zk stat /a-1; zk stat /a-2; true";
    let text = test_script(&LabFixture::new(), 0, &["--sweep"], script);
    for part in ["only 1 of 2 requests and 1 of 2 sessions", "--depth 2"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn application_with_a_fixed_address_is_swept() {
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr();
    let port = free.unwrap().port().to_string();
    let script = format!("ZK_HOSTS=127.0.0.1:{port}; zk ls / || zk ls /");
    let text = test_script(
        &LabFixture::new(),
        0,
        &["--sweep", "--publish", &port],
        &script,
    );
    assert!(text.contains("PASS 2 of 2 cases passed"), "{text}");
}

#[test]
fn traffic_warning_fails_only_a_strict_run() {
    let lab = LabFixture::new();
    // `zkd cli` reconnects within its session, and then sends the same request again.
    let script = "printf 'create -s /q- x\\ncreate -s /q- x\\n' | zk";
    let options = ["--inject", "drop-response:create /q-* (sequential)"];
    let text = test_script(&lab, 0, &options, script);
    assert!(text.contains("WARN write applied twice"), "{text}");
    test_script(&lab, 7, &[&options[..], &["--strict"]].concat(), script);
    let options = ["--faults", "drop-response", "--nodes", "1", "--strict"];
    let text = test_script(&lab, 7, &options, script);
    assert!(text.contains("FAIL the traffic: 1 warning"), "{text}");
}

#[test]
fn default_faults_reach_the_application() {
    let lab = LabFixture::new();
    // The client runs until epoch 7, so every fault has had its turn.
    let script = format!(
        r#"zk create -s /q-; {{ echo create -e /member; echo get -w /member
        until {} status --json | grep -Eq '"epoch":([7-9]|[0-9][0-9])'; do sleep 0.05; echo ls /; done; }} | zk; true"#,
        env!("CARGO_BIN_EXE_zklab")
    );
    let options = [
        "--json",
        "--every=300ms",
        "--set=minSessionTimeout=2000",
        "--set=maxSessionTimeout=2000",
    ];
    let text = test_script(&lab, 0, &options, &script);
    let experience = &first_line_as_json(&text)["experience"];
    for count in ["disconnections", "lost_responses", "expired_sessions"] {
        assert!(experience[count].as_u64().unwrap() > 0, "{text}");
    }
}

#[test]
fn default_faults_work_on_a_plain_lab() {
    let lab = LabFixture::new();
    let has_namespaces = !lab.expect(0, "up --nodes 3").contains("net loopback");
    let options = ["-L", "default", "--json", "--faults", "drop-response"];
    let script = "! zk create -s /q-";
    if !has_namespaces {
        return assert!(test_script(&lab, 2, &options, script).contains("--relay"));
    }
    let text = test_script(&lab, 0, &options, script);
    // The workload is not part of the application.
    let experience = &first_line_as_json(&text)["experience"];
    for count in ["sessions", "lost_responses"] {
        assert_eq!(experience[count], 1, "{text}");
    }
}

#[test]
fn strict_run_is_inconclusive_if_no_fault_arrived() {
    let text = test_script(&LabFixture::new(), 4, &["--strict"], "true");
    assert!(text.contains("WARN no fault reached"), "{text}");
}

#[test]
fn session_timeout_is_kept_or_the_limit_is_reported() {
    let lab = LabFixture::new();
    let options = ["--calm", "--nodes", "1", "--tick", "100ms"];
    let text = test_script(&lab, 0, &options, "zk ls /");
    assert!(!text.contains("session timeout"), "{text}");
    let limited = [&options[..], &["--set", "maxSessionTimeout=5000"]].concat();
    let text = test_script(&lab, 0, &limited, "zk ls /");
    assert!(text.contains("30000 ms and was granted 5000 ms"), "{text}");
    let raised = [&options[..], &["--set", "minSessionTimeout=40000"]].concat();
    let text = test_script(&lab, 0, &raised, "zk ls /");
    assert!(text.contains("--set minSessionTimeout=30000"), "{text}");
}

#[test]
fn invalid_options_are_usage_errors() {
    let lab = LabFixture::new();
    for (options, problem) in [
        ("--sett a=b", "unexpected argument '--sett'"),
        ("--faults pause", "unknown fault"),
        ("--sweep --faults election", "unknown request fault"),
        ("--sweep --chaos", "cannot be used with"),
        ("--auth secret", "SCHEME:CREDENTIALS"),
        ("--sweep --allow-errors=", "would excuse any failure"),
        ("--sweep --ready true", "cannot be used with"),
        ("--budget 1m", "--sweep"),
        ("--no-relay --faults expire", "need the client relay"),
    ] {
        let text = lab.expect(2, &format!("test {options} -- true"));
        assert!(text.contains(problem), "{text}");
    }
}

#[test]
fn default_faults_lose_the_response_to_a_successful_write() {
    let script = "zk create -s /missing/q-; zk create -s /q- || echo second-was-lost";
    let options = ["--faults", "drop-response", "--nodes", "1", "--every", "1h"];
    let text = test_script(&LabFixture::new(), 0, &options, script);
    assert!(text.lines().any(|line| line == "second-was-lost"), "{text}");
}

#[test]
fn command_and_its_children_die_with_zklab() {
    for mode in ["--calm", "--sweep"] {
        let lab = LabFixture::new();
        let fifo = lab.dir.path().join("alive");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let mut command = lab.command(&format!("test {mode} --nodes 1 -- sh -c"));
        command.arg("exec >alive; sleep 60 & wait; echo survived");
        let mut zklab = command.spawn().unwrap();
        let alive = std::fs::File::open(fifo).unwrap();
        zklab.kill().unwrap();
        zklab.wait().unwrap();
        assert_eq!(std::io::read_to_string(alive).unwrap(), "", "{mode}");
    }
}

#[test]
fn run_that_draws_no_fault_is_inconclusive() {
    let lab = LabFixture::new();
    let scenario = "name = \"none\"\nduration = \"200ms\"\npace = \"50ms\"\nlab = { nodes = 1 }\n\
        fault = [{ kind = \"process\", do = [\"kill\"] }]\n";
    std::fs::write(lab.dir.path().join("none.toml"), scenario).unwrap();
    let mut command = lab.command("run none.toml --count 1");
    let output = command.output().unwrap();
    assert!(expect_exit(4, "run", &output).contains("no random fault was drawn"));
}
