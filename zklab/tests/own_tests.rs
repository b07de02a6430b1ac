//! Tests running the user's own programs against an ensemble, with `zklab test` and in scenarios,
//! and the cleanup afterwards.

mod place;

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use place::Place;

/// Runs `zklab test` with the given options and shell command line.
fn test(place: &Place, options: &str, line: &str) -> Output {
    place
        .command("test")
        .args(options.split_whitespace())
        .args(["--", "sh", "-c", line])
        .current_dir(place.dir.path())
        .output()
        .unwrap()
}

/// Asserts that no lab is running and no run directory remains.
#[track_caller]
fn assert_nothing_is_left(place: &Place) {
    let left: Vec<_> = std::fs::read_dir(place.dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .filter(|name| name != "run")
        .collect();
    assert!(left.is_empty(), "{left:?}");
    assert!(place.expect(0, "ls --json").contains("\"labs\":[]"));
}

#[test]
fn leaders_die_for_as_long_as_the_command_runs() {
    let place = Place::new();
    // Each new leader raises the epoch, so epoch 4 means three failovers.
    let line = r#"echo "at $ZK_HOSTS"
        while ! "$ZKLAB" status --json | grep -q '"epoch":4'; do sleep 0.05; done"#;
    let done = place
        .command("test --every 100ms -- sh -c")
        .arg(line)
        .env("ZKLAB", env!("CARGO_BIN_EXE_zklab"))
        .current_dir(place.dir.path())
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(0), "{told}");
    let output = String::from_utf8_lossy(&done.stdout);
    assert!(output.starts_with("at 127.") && output.lines().count() == 1);
    assert!(told.contains("PASS your command: exit code 0"), "{told}");
    assert_nothing_is_left(&place);
}

#[test]
fn the_exit_code_says_whose_fault_it_is() {
    let place = Place::new();
    let failed = test(&place, "--calm", "exit 3");
    let told = String::from_utf8_lossy(&failed.stderr).into_owned();
    assert_eq!(failed.status.code(), Some(7), "{told}");
    assert!(told.contains("FAIL your command: exit code 3"), "{told}");
    assert!(place.dir.path().join("runs/last/report.html").is_file());
    std::fs::remove_dir_all(place.dir.path().join("runs")).unwrap();

    let late = test(&place, "--calm --timeout 300ms --runs late", "sleep 1000");
    assert_eq!(late.status.code(), Some(7));
    std::fs::remove_dir_all(place.dir.path().join("late")).unwrap();

    let missing = place
        .command("test -- no-such-program")
        .current_dir(place.dir.path())
        .output()
        .unwrap();
    assert_eq!(missing.status.code(), Some(2));
    assert_eq!(
        test(&place, "--server /no/such/zkd", "true").status.code(),
        Some(5)
    );
    assert_nothing_is_left(&place);
}

#[test]
fn whoever_ends_it_ends_the_command_and_the_lab() {
    let place = Place::new();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let zklab = place.command("test --calm -- sh -c");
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
            .current_dir(place.dir.path())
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
        assert!(kill(command, None).is_err(), "{signal}: the command is still running");
        std::fs::remove_dir_all(place.dir.path().join("runs")).unwrap();
        assert_nothing_is_left(&place);
    }
}

#[test]
fn the_end_of_a_steps_program_counts() {
    let place = Place::new();
    let file = place.dir.path().join("app.toml");
    let run = |steps: &str| {
        let text = format!(
            "name = \"app\"\nlab = {{ nodes = 1, net = \"loopback\" }}\nload = {{ clients = 1, rate = 50 }}\nstep = [{steps}]\n"
        );
        std::fs::write(&file, text).unwrap();
        let done = place
            .command("run app.toml --runs out")
            .current_dir(place.dir.path())
            .output()
            .unwrap();
        let text = [done.stdout, done.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        (done.status.code().unwrap(), text)
    };
    let good = "{ exec = \"test -n $ZK_HOSTS\" }";
    let unimportant = "{ exec = \"sleep 1000\", within = \"100ms\", optional = true }";
    let (code, text) = run(&format!("{good}, {unimportant}"));
    assert!([0, 4].contains(&code), "{text}");
    let (code, text) = run("{ id = \"look\", exec = \"echo it is gone; exit 9\" }");
    assert_eq!(code, 7, "{text}");
    assert!(
        text.contains("step look exit code 9, expected exit code 0"),
        "{text}"
    );
    assert!(text.contains("\n         it is gone\n"), "{text}");
}

#[test]
fn a_run_hits_the_lab_that_is_named_and_leaves_it_as_it_was() {
    let place = Place::new();
    place.expect(0, "up mine --nodes 3");
    place.expect(0, "-L mine stop any-follower");
    let kills = "name = \"x\"\nlab = { nodes = 5 }\nload = { clients = 1, rate = 50 }\n\
                 step = [{ do = \"pause leader\", for = \"50ms\" }, { do = \"restart leader\" }]\n";
    let file = place.dir.path().join("x.toml");
    std::fs::write(&file, kills).unwrap();
    let runs = place.dir.path().join("out");
    let words = format!("run {} --runs {}", file.display(), runs.display());
    let events = || {
        place
            .expect(0, "-L mine events --kind fault.on")
            .lines()
            .count()
    };
    let before = events();
    // With only `ZKLAB_LAB` set, the run creates its own lab and prints a hint.
    let own = place.command(&words).env("ZKLAB_LAB", "mine").output();
    assert!(String::from_utf8_lossy(&own.unwrap().stderr).contains("add -L mine"));
    assert_eq!(events(), before);
    let done = place.command(&format!("-L mine {words}")).output().unwrap();
    let text = String::from_utf8_lossy(&done.stdout);
    assert!([Some(0), Some(4)].contains(&done.status.code()), "{text}");
    assert!(events() > before, "{text}");
    let status = place.expect(0, "-L mine status --json");
    assert_eq!(status.matches("\"state\":\"down\"").count(), 1, "{status}");
    assert_eq!(place.expect(0, "-L mine cli ls /"), "zookeeper\n");
    place.expect(2, &format!("-L mine {words} --server apache"));
    place.expect(0, "down mine");
}
