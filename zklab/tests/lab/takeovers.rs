//! Tests `takeover_max`, the takeover record and restarts, with the application in
//! `examples/election`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::fixture::{LabFixture, expect_exit};

const MEMBER: &str = "examples/election/member";

/// Returns a fixture whose directory has the examples.
fn fixture() -> LabFixture {
    let (lab, root) = (LabFixture::new(), Path::new(env!("CARGO_MANIFEST_DIR")));
    std::os::unix::fs::symlink(
        root.with_file_name("examples"),
        lab.dir.path().join("examples"),
    )
    .unwrap();
    lab
}

/// Runs zklab in the fixture's directory with both programs in `PATH`, and checks its exit code.
#[track_caller]
fn zklab(lab: &LabFixture, code: i32, args: &str) -> String {
    let bin = Path::new(env!("CARGO_BIN_EXE_zklab")).parent().unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let output = lab.command(args).env("PATH", path).output();
    expect_exit(code, args, &output.unwrap())
}

/// Returns a fixture with the scenario `s.toml`, which has these keys.
fn scenario(keys: &str) -> LabFixture {
    let lab = fixture();
    let text = format!("name = 's'\nload = {{ clients = 1, rate = 20 }}\nlab.tick = '1s'\n{keys}");
    fs::write(lab.dir.path().join("s.toml"), text).unwrap();
    lab
}

fn failover(standby: &str, step: &str, more: &str) -> LabFixture {
    scenario(&format!(
        "lab.nodes = 1\nlab.apps.a = '{MEMBER}'\nlab.apps.b = '{standby}'\nstep = [{{ do = '{step}' }}]\n{more}"
    ))
}

/// Queues for `/lock`, and owns a znode whose name differs in each run.
const QUEUED_MEMBER: &str = r#"{ printf 'create /lock\ncreate -e /pid-%s\ncreate -e -s /lock/m\n' $$; sleep 600; } |
    zkd cli --server "$ZK_HOSTS" --timeout 2s --waitforconnection"#;

#[test]
fn saved_lab_has_the_user_s_pattern_its_settings_and_a_wait_for_the_restart() {
    let lab = fixture();
    let member = lab.dir.path().join("member");
    fs::write(&member, format!("#!/bin/sh\n{QUEUED_MEMBER}")).unwrap();
    fs::set_permissions(&member, fs::Permissions::from_mode(0o755)).unwrap();
    let await_both = || {
        let deadline = Instant::now() + Duration::from_secs(60);
        while lab.expect(0, "sessions --json").matches("/lock/m").count() < 2 {
            assert!(Instant::now() < deadline, "a member did not queue");
        }
    };

    zklab(
        &lab,
        0,
        "up -n 1 --tick 500ms --app a=./member --app b=./member",
    );
    await_both();
    zklab(&lab, 0, "kill-leader --owner /lo*k --restart");
    await_both();
    zklab(&lab, 0, "scenario new s.toml --from-lab");
    zklab(&lab, 0, "down");

    let text = fs::read_to_string(lab.dir.path().join("s.toml")).unwrap();
    let (_, after_restart) = text.split_once("start @").expect(&text);
    assert!(after_restart.contains("wait app @"), "{text}");
    assert!(text.contains("leaderGapMaxMs=2000"), "{text}");
    assert!(text.contains("kill owner /lo*k"), "{text}");
    assert!(!text.contains("/lock") && !text.contains("/pid"), "{text}");
    zklab(&lab, 0, "run s.toml");
}

#[test]
fn example_passes_and_every_report_has_the_takeover() {
    let lab = fixture();
    let text = zklab(&lab, 0, "run examples/election/takeover.toml --keep all");
    let line = text
        .lines()
        .find_map(|line| line.trim().strip_prefix("/primary: "));
    let outcome = line
        .filter(|line| line.contains(" took over "))
        .expect(&text);
    assert!(zklab(&lab, 0, "report runs/last --md").contains(outcome));
    let page = fs::read_to_string(lab.dir.path().join("runs/last/report.html"));
    assert!(page.unwrap().contains(outcome));

    // The account and the limit have the same time, from the fault's beginning.
    let run = fs::read_to_string(lab.dir.path().join("runs/last/run.json"));
    let run: Value = serde_json::from_str(&run.unwrap()).unwrap();
    let gap = &run["account"]["incidents"][0]["steps"][0]["owner_gaps"][0];
    let takeover = &run["applications"]["takeovers"][0];
    let [start_us, end_us] = ["start", "end"].map(|end| gap["during_us"][end].as_u64().unwrap());
    assert_eq!(takeover["fault"]["t_us"], start_us);
    assert_eq!(takeover["observed_us"], end_us - start_us);
}

#[test]
fn missed_limit_reports_the_time_since_the_fault() {
    for fault in ["kill", "pause", "isolate"] {
        let limits =
            "expect = { takeover_max = { '/pri*' = '1ms' }, no_owner_max = { '/p*y' = '1m' } }";
        let lab = failover(MEMBER, &format!("{fault} owner /primary"), limits);
        let text = zklab(&lab, 3, "--json run s.toml");
        let case: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        let record = &case["applications"]["takeovers"][0];
        assert_eq!(record["outcome"], "taken-over", "{text}");
        assert_eq!(record["fault"]["impact"], "disabling", "{text}");
        let [start_us, healed_us] =
            ["t_us", "healed_us"].map(|key| record["fault"][key].as_u64().unwrap());
        assert!(
            healed_us - start_us >= record["observed_us"].as_u64().unwrap(),
            "{text}"
        );
        assert!(
            text.contains("takeover_max /pri* ") && !text.contains("no takeover"),
            "{text}"
        );
        assert!(!text.contains("no_owner_max"), "{text}");
    }
}

#[test]
fn limit_fails_unless_another_application_takes_over() {
    std::thread::scope(|scope| {
        for (step, limit, reason) in [
            ("kill owner /primary", "1s", "no takeover"),
            ("restart owner /primary", "1m", "a was the owner again"),
            ("expire owner /primary", "1m", "a was the owner again"),
            ("pause owner /primary for 1ms", "1m", "a stayed the owner"),
            ("kill b", "1s", "no fault hit an owner"),
        ] {
            scope.spawn(move || {
                let limit = format!("expect.takeover_max = {{ '/primary' = '{limit}' }}");
                let text = zklab(&failover("sleep 1000", step, &limit), 3, "run s.toml");
                assert!(text.contains(reason), "{step}: {text}");
            });
        }
    });
}

#[test]
fn standby_that_exits_after_its_promotion_fails_the_limit() {
    let standby = format!(
        "until zklab cli stat /primary; do sleep 0.2; done; {MEMBER} | {{ grep -q is.the.primary; sleep 0.5; kill 0; }}"
    );
    let more = "lab.restart_apps = '1h'\nexpect.takeover_max = { '/primary' = '1m' }";
    let text = zklab(
        &failover(&standby, "kill owner /primary", more),
        3,
        "run s.toml",
    );
    assert!(text.contains("the successor gave the path up"), "{text}");
}

#[test]
fn heal_does_not_wait_where_no_standby_is_expected() {
    for (others, step) in [
        ("", "kill owner /primary"),
        ("lab.apps.b = 'sleep 1000'", "kill a"),
    ] {
        let lab = scenario(&format!(
            "lab.nodes = 1\nlab.apps.a = '{MEMBER}'\n{others}\nexpect.no_owner_max = {{ '/primary' = '1m' }}\n\
             step = [{{ exec = 'until zklab cli stat /primary; do sleep 0.2; done' }}, {{ do = '{step}' }}]"
        ));
        zklab(&lab, 0, "run s.toml");
    }
}

#[test]
fn strict_test_accepts_the_standbys_and_needs_no_limit() {
    let lab = failover(
        MEMBER,
        "kill owner /primary",
        &format!("lab.apps.c = '{MEMBER}'"),
    );
    let text = zklab(
        &lab,
        0,
        "test --strict --scenario s.toml --once -- sleep 1000",
    );
    assert!(text.contains(" took over "), "{text}");
}

#[test]
fn application_is_restarted_after_its_own_exit_but_not_after_a_kill() {
    let lab = scenario(
        "lab.nodes = 1\nlab.restart_apps = '1ms'\n\
         lab.apps.a = 'mkdir crashed && exit 9; touch restarted; sleep 1000'\n\
         step = [{ exec = 'until [ -e restarted ]; do sleep 0.1; done' }, { do = 'kill a' },\n\
         { exec = '[ $(zklab events --kind app | grep -c app.started) = 2 ]' }]",
    );
    let text = zklab(&lab, 0, "run s.toml");
    let note = "a exited on its own 1 time (last: exit code 9), and was restarted 1 time";
    assert!(text.contains(note), "{text}");
    assert!(zklab(&lab, 2, "up --restart-apps 1s").contains("the lab has none"));
}

#[test]
fn lab_is_complete_when_an_application_starts() {
    for (keys, check) in [
        (
            "lab.nodes = 1",
            "[ -S $ZKLAB_RUNTIME_DIR/$ZKLAB_LAB/socket ] && zklab cli ls /",
        ),
        (
            "lab.nodes = 3\nlab.leader = 'n2'",
            "zklab status --json | grep -q leader.:.n2",
        ),
    ] {
        let lab = scenario(&format!(
            "{keys}\nlab.apps.a = '{check}; echo $? >code; sleep 1000'\n\
             step = [{{ exec = 'until [ -s code ]; do sleep 0.1; done; grep -x 0 code' }}]"
        ));
        zklab(&lab, 0, "run s.toml");
    }
}

#[test]
fn program_without_a_c_library_starts_on_the_proxy() {
    let lab = scenario(
        "lab.nodes = 1\nlab.net = 'proxy'\n\
         lab.apps.a = 'ulimit -c 0; ./trap; echo $? >code; sleep 1000'\n\
         step = [{ exec = 'until [ -s code ]; do sleep 0.1; done; [ $(cat code) -gt 128 ]' }]",
    );
    // The dynamic linker exits with 127, whereas the program ends with a signal.
    fs::write(
        lab.dir.path().join("trap.c"),
        "void _start(void) { __builtin_trap(); }",
    )
    .unwrap();
    let options = "-nostdlib -fPIE -pie -o trap trap.c".split(' ');
    assert!(
        Command::new("cc")
            .current_dir(lab.dir())
            .args(options)
            .status()
            .unwrap()
            .success()
    );
    zklab(&lab, 0, "run s.toml");
}
