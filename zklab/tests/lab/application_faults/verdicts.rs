//! Tests how a sweep decides whether a command that gave up has passed.

use super::{LabFixture, test_script};

const ZKLAB: &str = env!("CARGO_BIN_EXE_zklab");
const LOST_CREATE: &str = "--inject=drop-request:create /b";

#[test]
fn verification_decides_after_the_command_gave_up() {
    let lab = LabFixture::new();
    let verify = format!(
        "--verify={ZKLAB} cli stat /b || ! {ZKLAB} cli stat /a || {{ echo '<half done>'; false; }}"
    );
    let sweep = [
        "--sweep",
        "--faults=drop-request",
        "--allow-errors",
        "--strict",
        &verify,
    ];
    let script = |first, second, code| {
        format!("zk create {first} && zk create {second} || {{ echo bye; exit {code}; }}")
    };
    let text = test_script(&lab, 0, &sweep, &script("/b", "/a", 1));
    assert!(text.contains("(0 recovered, 2 gave up) ("), "{text}");
    let buggy = script("/a", "/b", 75);
    let text = test_script(&lab, 7, &sweep, &buggy);
    for part in [
        "1 misbehaved",
        "the verification failed",
        "| <half done>",
        "/private/command --inject ",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let read = |file| std::fs::read_to_string(lab.dir.path().join("runs/last").join(file));
    assert!(
        read("lab-files/private/command")
            .unwrap()
            .contains("--verify")
    );
    assert!(read("report.html").unwrap().contains("&lt;half done&gt;"));
    let log = read("1-drop-request-create/verification.log").unwrap();
    assert!(log.contains("<half done>"), "{log}");
    test_script(&lab, 7, &[LOST_CREATE, "--allow-errors", &verify], &buggy);
    let ignores_errors = "zk create /a; zk create /b; true";
    test_script(&lab, 7, &[LOST_CREATE, &verify], ignores_errors);
    let text = test_script(&lab, 7, &["--sweep", &verify], "zk create /a");
    assert!(
        text.contains("verification fails without any fault"),
        "{text}"
    );
}

#[test]
fn verification_meets_no_fault_and_no_session_of_the_command() {
    let zkd = std::path::Path::new(ZKLAB).with_file_name("zkd");
    let client = format!(
        "{} cli --server $ZK_HOSTS --waitforconnection",
        zkd.display()
    );
    let verify = format!(
        "--verify=[ -e \"$ZKLAB_CASE_DIR/ran\" ] && {client} create /b && ! {client} stat /lock"
    );
    // The script exits while its client owns `/lock`, and while the servers are down.
    let script = format!(
        "touch \"$ZKLAB_CASE_DIR/ran\"; {{ echo create -e /lock; sleep 1000; }} | zk & \
         until {ZKLAB} status --json | grep -q '\"state\":\"down\"'; do sleep 0.05; done"
    );
    let options = [
        "--inject=outage:create /lock (ephemeral)",
        LOST_CREATE,
        &verify,
    ];
    let text = test_script(&LabFixture::new(), 4, &options, &script);
    assert!(text.contains("SKIP drop-request:create /b"), "{text}");
}

#[test]
fn guess_is_reported_and_is_incomplete_if_strict() {
    let lab = LabFixture::new();
    let script = "echo usual; zk create /b || { echo 2 leaders; echo ConnectionLoss; exit 1; }";
    let sweep = ["--sweep", "--faults=drop-request"];
    let options = [&sweep[..], &["--allow-errors"]].concat();
    let text = test_script(&lab, 0, &options, script);
    let json = std::fs::read_to_string(lab.dir.path().join("runs/last/sweep.json")).unwrap();
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["sweep"]["gave_up"][0]["guessed"], true);
    for part in [
        "1 of them by a guess",
        "| 2 leaders",
        "--verify",
        "no check ran under a fault",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!text.contains("| usual"), "{text}");
    for mode in [&sweep[..], &[LOST_CREATE]] {
        let options = [mode, &["--allow-errors", "--strict"]].concat();
        let text = test_script(&lab, 4, &options, script);
        assert!(text.contains("--strict accepts no guess"), "{text}");
    }
}

#[test]
fn exit_code_75_can_be_the_only_way_to_give_up() {
    let options = [
        LOST_CREATE,
        "--allow-errors=75",
        "--verify=true",
        "--strict",
    ];
    for (exit, code) in [(75, 0), (1, 7)] {
        let script = format!("zk create /b || {{ echo 75: ConnectionLoss; exit {exit}; }}");
        test_script(&LabFixture::new(), code, &options, &script);
    }
}

#[test]
fn single_case_skips_the_usual_lines_like_the_sweep() {
    let script = "trap 'echo process $$ stopped' EXIT; zk create /b";
    test_script(
        &LabFixture::new(),
        0,
        &[LOST_CREATE, "--allow-errors"],
        script,
    );
}

#[test]
fn saved_run_of_a_strict_test_gets_the_same_verdict_again() {
    for (options, exit) in [(&["--keep=all"][..], 0), (&["--keep=all", "--strict"], 4)] {
        let lab = LabFixture::new();
        test_script(&lab, exit, options, "true");

        let again = std::process::Command::new(ZKLAB)
            .args(["check", "runs/last", "--verdict"])
            .current_dir(lab.dir.path())
            .output()
            .unwrap();
        assert_eq!(again.status.code(), Some(exit), "{again:?}");
    }
}
