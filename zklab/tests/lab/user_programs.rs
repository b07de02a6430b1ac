//! Tests running the user's own programs against an ensemble, with `zklab test` and in scenarios,
//! and the cleanup afterwards.

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::fixture::LabFixture;

/// Runs `zklab test` with the given options and shell command line.
fn zklab_test(lab: &LabFixture, options: &str, line: &str) -> Output {
    lab.command("test")
        .args(options.split_whitespace())
        .args(["--", "sh", "-c", line])
        .output()
        .unwrap()
}

/// Asserts that no lab is running and no run directory remains.
#[track_caller]
fn assert_nothing_is_left(lab: &LabFixture) {
    let left: Vec<_> = std::fs::read_dir(lab.dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .filter(|name| name != "run")
        .collect();
    assert!(left.is_empty(), "{left:?}");
    assert!(lab.expect(0, "ls --json").contains("\"labs\":[]"));
}

#[test]
fn leaders_are_killed_while_the_command_runs() {
    let lab = LabFixture::new();
    // Each new leader raises the epoch, so epoch 4 means three failovers.
    let line = r#"echo "at $ZK_HOSTS"
        while ! "$ZKLAB" status --json | grep -Eq '"epoch":([4-9]|[0-9][0-9])'; do sleep 0.05; done"#;
    let result = lab
        .command("test --faults kill-leader --every 100ms -- sh -c")
        .arg(line)
        .env("ZKLAB", env!("CARGO_BIN_EXE_zklab"))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&result.stderr);
    assert_eq!(result.status.code(), Some(0), "{stderr}");
    let output = String::from_utf8_lossy(&result.stdout);
    assert!(output.starts_with("at 127.") && output.lines().count() == 1);
    assert!(
        stderr.contains("PASS your command: exit code 0"),
        "{stderr}"
    );
    assert!(stderr.contains("WARN no fault reached"), "{stderr}");
    assert_nothing_is_left(&lab);
}

#[test]
fn exit_code_identifies_the_cause_of_failure() {
    let lab = LabFixture::new();
    let failed = zklab_test(&lab, "--calm", "exit 3");
    let stderr = String::from_utf8_lossy(&failed.stderr).into_owned();
    assert_eq!(failed.status.code(), Some(7), "{stderr}");
    assert!(
        stderr.contains("FAIL your command: exit code 3"),
        "{stderr}"
    );
    assert!(lab.dir.path().join("runs/last/report.html").is_file());
    std::fs::remove_dir_all(lab.dir.path().join("runs")).unwrap();

    let late = zklab_test(&lab, "--calm --timeout 300ms --runs late", "sleep 1000");
    assert_eq!(late.status.code(), Some(7));
    std::fs::remove_dir_all(lab.dir.path().join("late")).unwrap();

    let missing = lab.command("test -- no-such-program").output().unwrap();
    assert_eq!(missing.status.code(), Some(2));
    assert_eq!(
        zklab_test(&lab, "--server /no/such/zkd", "true")
            .status
            .code(),
        Some(5)
    );
    assert_nothing_is_left(&lab);
}

#[test]
fn signal_stops_the_command_and_the_lab() {
    let lab = LabFixture::new();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let zklab = lab.command("test --calm -- sh -c");
        // Under `nohup`, zklab would inherit the ignored SIGHUP and rightly ignore it, so restore
        // the default.
        let mut running = Command::new("env")
            .arg("--default-signal=HUP")
            .arg(zklab.get_program())
            .args(zklab.get_args())
            .envs(
                zklab
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .env_remove("ZKLAB_LAB")
            .arg("echo $$; sleep 1000 & wait")
            .current_dir(lab.dir())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut first = String::new();
        let mut output = BufReader::new(running.stdout.take().unwrap());
        output.read_line(&mut first).unwrap();
        kill(Pid::from_raw(running.id().cast_signed()), signal).unwrap();
        assert_eq!(running.wait().unwrap().code(), Some(130), "{signal}");
        let command = Pid::from_raw(first.trim().parse().unwrap());
        assert!(
            kill(command, None).is_err(),
            "{signal}: the command is still running"
        );
        std::fs::remove_dir_all(lab.dir.path().join("runs")).unwrap();
        assert_nothing_is_left(&lab);
    }
}

#[test]
fn exit_code_of_exec_step_affects_the_verdict() {
    let lab = LabFixture::new();
    let file = lab.dir.path().join("app.toml");
    let run = |steps: &str| {
        let text = format!(
            "name = \"app\"\nlab = {{ nodes = 1, net = \"loopback\" }}\nload = {{ clients = 1, rate = 50 }}\nstep = [{steps}]\n"
        );
        std::fs::write(&file, text).unwrap();
        let output = lab.command("run app.toml --runs out").output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        (output.status.code().unwrap(), text)
    };
    let good = "{ exec = \"test -n $ZK_HOSTS\" }";
    let unimportant = "{ exec = \"sleep 1000\", within = \"100ms\", optional = true }";
    crate::verdict::assert_not_failed(&run(&format!("{good}, {unimportant}")));
    let (code, text) = run("{ id = \"look\", exec = \"echo it is gone; exit 9\" }");
    assert_eq!(code, 7, "{text}");
    assert!(
        text.contains("step look: exit code 9 from `echo it is gone; exit 9`"),
        "{text}"
    );
    assert!(text.contains("\n       | it is gone\n"), "{text}");
}

#[test]
fn run_uses_the_named_lab_and_restores_it() {
    let lab = LabFixture::new();
    lab.expect(0, "up mine --nodes 3");
    lab.expect(0, "-L mine stop any-follower");
    let kills = "name = \"x\"\nlab = { nodes = 5 }\nload = { clients = 1, rate = 50 }\n\
                 step = [{ do = \"pause leader\", for = \"50ms\" }, { do = \"restart leader\" }]\n";
    let file = lab.dir.path().join("x.toml");
    std::fs::write(&file, kills).unwrap();
    let runs = lab.dir.path().join("out");
    let args = format!("run {} --runs {}", file.display(), runs.display());
    let events = || {
        lab.expect(0, "-L mine events --kind fault.on")
            .lines()
            .count()
    };
    let before = events();
    // With only `ZKLAB_LAB` set, the run creates its own lab and prints a hint.
    let own = lab.command(&args).env("ZKLAB_LAB", "mine").output();
    assert!(String::from_utf8_lossy(&own.unwrap().stderr).contains("add -L mine"));
    assert_eq!(events(), before);
    let output = lab.command(&format!("-L mine {args}")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!([Some(0), Some(4)].contains(&output.status.code()), "{text}");
    assert!(events() > before, "{text}");
    let status = lab.expect(0, "-L mine status --json");
    assert_eq!(status.matches("\"state\":\"down\"").count(), 1, "{status}");
    assert_eq!(lab.expect(0, "-L mine cli ls /"), "zookeeper\n");
    lab.expect(2, &format!("-L mine {args} --server apache"));
    lab.expect(0, "down mine");
}
