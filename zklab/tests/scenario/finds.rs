//! Tests what becomes of a failed case: its signature, its acceptance, and `zklab shrink`.

use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::LabFixture;
use super::reports::assert_has_all;

/// Without fsync, a power cut loses what the servers have acknowledged. The proxy shows their
/// messages on every host.
const NO_FSYNC: &str = r#"
name = "no fsync"
lab = { nodes = 3, tick = "1s", net = "proxy", set = { forceSync = "no" } }
load = { clients = 2, rate = 200, via = "own", session_timeout = "6s", mix = "set=1" }
step = [
  { do = "disk all write-back" },
  { when = { new_writes = 50 }, do = "kill all", lose_unsynced = true },
  { do = "start all" },
]
"#;

/// Fails because of its second step alone.
const FAILING: &str = r#"
name = "failing"
lab = { nodes = 1, net = "loopback" }
load = { clients = 1, rate = 10, via = "own" }
step = [{ do = "pause n1", for = "10ms" }, { exec = "false" }]
"#;

/// The last step fails. Without the first step, the second one fails instead.
const OTHER_FAILURE: &str = r#"
name = "failing"
lab = { nodes = 1, net = "loopback" }
load = { clients = 1, rate = 10, via = "own" }
step = [
  { exec = 'touch "$ZKLAB_CASE_DIR/flag"' },
  { exec = 'test -e "$ZKLAB_CASE_DIR/flag"' },
  { exec = 'test ! -e "$ZKLAB_CASE_DIR/flag"' },
]
"#;

#[test]
fn find_fails_unless_its_signature_is_accepted() {
    let fixture = LabFixture::new();
    fixture.file("cut.toml", NO_FSYNC);
    let run = |signatures: &str| {
        fixture.file("known.toml", signatures);
        fixture.run(&[
            "run",
            "cut.toml",
            "--accept",
            "known.toml",
            "--junit",
            "junit.xml",
        ])
    };
    let (code, output) = run("'omitted-txn/DIFF' = 'another bug'");
    assert_eq!(code, 1, "{output}");
    for part in [
        "an acknowledged write was lost: n",
        "signature: ack-not-on-disk/",
        "model of a power cut",
    ] {
        assert!(output.contains(part), "{part} in {output}");
    }
    let steps = ["PROPOSAL", "COMMIT", "DIFF"];
    let (code, output) = run(&steps
        .map(|step| format!("'ack-not-on-disk/{step}' = 'no fsync'\n"))
        .concat());
    assert_eq!(code, 0, "{output}");
    assert!(
        output.contains("ACCEPTED") && output.contains("0 failed, 0 skipped, 1 accepted"),
        "{output}"
    );
    let junit = std::fs::read_to_string(fixture.dir().join("junit.xml")).unwrap();
    assert!(
        junit.contains("accepted: no fsync") && !junit.contains("<failure"),
        "{junit}"
    );
    // An accepted find hides no other failure.
    fixture.file(
        "cut.toml",
        &format!("{NO_FSYNC}expect = {{ ops_min = 100000000 }}"),
    );
    let (code, output) = run("'ack-not-on-disk/PROPOSAL' = 'no fsync'");
    assert_eq!(code, 1, "{output}");
    let (code, output) = run("unknown = 'x'");
    assert_eq!(code, 2, "{output}");
}

#[test]
fn shrink_leaves_a_bug_report_even_if_it_is_interrupted() {
    let fixture = LabFixture::new();
    fixture.file("failing.toml", FAILING);
    let (code, output) = fixture.run(&["run", "failing.toml"]);
    assert_eq!(code, 7, "{output}");
    let report = fixture.dir().join("runs/last/bug-report");
    let read = |name: &str| std::fs::read_to_string(report.join(name)).unwrap();
    let mut command = fixture.command("shrink runs/last");
    let mut shrink = command
        .current_dir(fixture.dir())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    while !report.exists() {
        assert_eq!(shrink.try_wait().unwrap(), None);
        std::thread::sleep(Duration::from_millis(5));
    }
    kill(Pid::from_raw(shrink.id().cast_signed()), Signal::SIGINT).unwrap();
    assert_eq!(shrink.wait().unwrap().code(), Some(130));
    assert!(read("README.md").contains("Release: zkd") && report.join("n1/log").is_file());
    let (code, output) = fixture.run(&["shrink", "runs/last"]);
    assert_eq!(code, 0, "{output}");
    assert!(
        output.contains("2 steps → 1") && output.contains("continuing from"),
        "{output}"
    );
    assert!(!read("scenario.toml").contains("pause") && !read("README.md").contains("SIGSTOP"));
}

#[test]
fn shrink_does_not_exchange_one_failure_for_another() {
    let fixture = LabFixture::new();
    fixture.file("failing.toml", OTHER_FAILURE);
    let (code, output) = fixture.run(&["run", "failing.toml"]);
    assert_eq!(code, 7, "{output}");

    let (code, output) = fixture.run(&["shrink", "runs/last", "--tries", "1"]);
    let shrunk = std::fs::read_to_string(fixture.dir().join("runs/last/shrunk.toml")).unwrap();
    assert!(code == 0 && output.contains("3 steps → 2"), "{output}");
    assert!(
        shrunk.contains("touch") && shrunk.contains("test !"),
        "{shrunk}"
    );
}

#[test]
fn replay_and_shrink_distinguish_two_errors_of_one_step() {
    let fixture = LabFixture::new();
    let steps = r#"[{ exec = 'touch "$ZKLAB_CASE_DIR/config"' }, { exec = 'sh check.sh' }]"#;
    let (lab, _) = FAILING.split_once("step = ").unwrap();
    fixture.file("failing.toml", &format!("{lab}step = {steps}"));
    fixture.file(
        "check.sh",
        r#"test -e "$ZKLAB_CASE_DIR/config" && echo "stale cache in $$" || echo "no config"; exit 1"#,
    );
    fixture.expect(7, "run failing.toml");
    let both = [
        "original: failed",
        "stale cache",
        "attempt:  failed",
        "no config",
    ];

    let output = fixture.expect(7, "replay runs/last --runs again");
    assert!(output.contains("in 1 of 1 attempts"), "{output}");

    let output = fixture.expect(0, "shrink runs/last --tries 1");
    assert_has_all(&output, &both);
    assert!(output.contains("2 steps → 2"), "{output}");

    fixture.file("check.sh", "echo no config; exit 1");
    let output = fixture.expect(7, "replay runs/last --runs again");
    assert_has_all(&output, &both);
    assert!(output.contains("in 0 of 1 attempts"), "{output}");
    assert_has_all(&fixture.expect(4, "shrink runs/last --tries 1"), &both);
}

#[test]
fn message_that_varies_in_the_unchanged_case_does_not_decide() {
    let fixture = LabFixture::new();
    fixture.file("failing.toml", &FAILING.replace("false", "sh check.sh"));
    let script = r"echo Error: lost $(echo $$ | tr 0-9 a-j); echo '  at A.a(A.java:7)'; exit 1";
    fixture.file("check.sh", script);
    fixture.expect(7, "run failing.toml");

    let output = fixture.expect(7, "replay runs/last --runs again");
    assert_has_all(&output, &["with another message", "in 1 of 1 attempts"]);
    assert_has_all(&fixture.expect(0, "shrink runs/last"), &["2 steps → 1"]);
}
