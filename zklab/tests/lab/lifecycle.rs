//! Tests the lifecycle of a lab with real processes. Each test starts its own lab in its own
//! runtime directory, and most check at the end that everything was cleaned up.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::fixture::{LabFixture, shell_quote, wait_until};

fn nodes(status: &Value) -> &Vec<Value> {
    status["nodes"].as_array().unwrap()
}

fn with_role<'a>(status: &'a Value, role: &str) -> Vec<&'a str> {
    nodes(status)
        .iter()
        .filter(|node| node["role"] == role)
        .map(|node| node["id"].as_str().unwrap())
        .collect()
}

fn digests_are_equal_on(count: usize) -> impl Fn(&Value) -> bool {
    move |status| {
        let digest = &status["digest"];
        digest["equal"] == true && digest["nodes"].as_array().is_some_and(|n| n.len() == count)
    }
}

fn is_alive(pid: u64) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // A zombie counts as dead, even if its new parent has not reaped it yet.
    stat.rsplit_once(')')
        .is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

#[test]
fn five_servers_elect_one_leader_and_survive_failover() {
    let lab = LabFixture::new();
    let up = lab.json("up --nodes 5");
    assert_eq!(nodes(&up).len(), 5);
    let status = lab.status_until("equal digests on all five", digests_are_equal_on(5));
    assert_eq!(with_role(&status, "leader").len(), 1);
    assert_eq!(with_role(&status, "follower").len(), 4);
    assert!(
        nodes(&status)
            .iter()
            .all(|node| node["epoch"] == up["epoch"])
    );
    lab.expect(0, "cli n1 create /a hello");

    let kill = lab.json("kill-leader");
    assert_eq!(kill["victim"], up["leader"]);
    assert_eq!(kill["verdict"], "pass", "{kill}");
    assert_eq!(kill["findings"].as_array().unwrap().len(), 0);
    let epochs = kill["new_epoch"].as_i64().unwrap() - kill["old_epoch"].as_i64().unwrap();
    let explained = kill["failed_attempts"].as_array().unwrap().len();
    assert_eq!(usize::try_from(epochs).unwrap(), 1 + explained, "{kill}");
    let ms = |phase: &str| kill["ms"][phase].as_f64().unwrap();
    let sum: f64 = ["detect", "elect", "epoch", "sync", "serve"]
        .map(ms)
        .iter()
        .sum();
    assert!((sum - ms("no_writes")).abs() < 0.05, "{kill}");
    assert_ne!(kill["new_leader"], kill["victim"]);
    assert_eq!(lab.expect(0, "cli get /a").trim(), "hello");
    let output = lab.expect(0, "kill-leader --verbose");
    assert!(output.contains(" on the killed server)"), "{output}");
    lab.expect(0, "down");
    lab.assert_nothing_left();
}

#[test]
fn minority_rejects_writes_and_recovers_all_data() {
    let lab = LabFixture::new();
    lab.json("up --nodes 5");
    lab.expect(0, "cli create /a one");
    lab.json("kill n1 n2");
    // If the leader was killed, new sessions are rejected until the election ends.
    lab.expect(0, "wait");
    lab.expect(0, "cli set /a two");
    let killed = lab.json("kill n3");
    assert_eq!(killed["quorum"], false);
    lab.status_until("without a quorum", |status| status["quorum"] == false);
    let error = lab.expect(3, "cli set /a three");
    assert!(error.contains("zklab status"), "{error}");
    let error = lab.expect(3, "kill-leader");
    assert!(error.contains("no leader"), "{error}");
    lab.json("start n2");
    lab.status_until("with a quorum again", |status| status["quorum"] == true);
    assert_eq!(lab.expect(0, "cli get /a").trim(), "two");
    lab.json("start all");
    lab.status_until("equal digests on all five", digests_are_equal_on(5));
    lab.expect(0, "down");
    lab.assert_nothing_left();
}

#[test]
fn repeated_leader_kills_lose_no_acknowledged_write() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3");
    let report = lab.json("kill-leader --times 4");
    assert_eq!(report["kills"].as_array().unwrap().len(), 4);
    assert_eq!(report["verdict"], "pass", "{report}");
    assert_eq!(report["read_on"].as_array().unwrap().len(), 3, "{report}");
    for kill in report["kills"].as_array().unwrap() {
        let rise = kill["new_epoch"].as_i64().unwrap() - kill["old_epoch"].as_i64().unwrap();
        let explained = kill["failed_attempts"].as_array().unwrap().len();
        assert_eq!(usize::try_from(rise).unwrap(), 1 + explained, "{kill}");
    }
    lab.expect(0, "down");
}

#[test]
fn sequential_start_elects_third_of_five_servers() {
    let lab = LabFixture::new();
    let up = lab.json("up --nodes 5 --one-by-one");
    let steps = up["steps"].as_array().unwrap();
    let leaders: Vec<&Value> = steps.iter().map(|step| &step["leader"]).collect();
    assert_eq!(
        leaders,
        [
            &Value::Null,
            &Value::Null,
            &"n3".into(),
            &"n3".into(),
            &"n3".into()
        ]
    );
    assert_eq!(steps[1]["running"][1]["state"], "looking");
    assert_eq!(steps[1]["running"][0]["vote"], "n2");
    let status = lab.json("status");
    assert_eq!(with_role(&status, "follower"), ["n1", "n2", "n4", "n5"]);
    lab.expect(0, "down");
}

#[test]
fn the_newer_history_wins_over_the_higher_id() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3");
    lab.json("kill n3");
    lab.status_until("with a leader", |status| status["quorum"] == true);
    lab.expect(0, "cli create /newer x");
    lab.status_until("in sync", digests_are_equal_on(2));
    lab.json("kill n1 n2");
    lab.json("start n1 n3");
    let status = lab.status_until("with a quorum", |status| status["quorum"] == true);
    assert_eq!(status["leader"], "n1");
    lab.expect(0, "down");
}

#[test]
fn observer_serves_but_does_not_count_toward_quorum() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3 --observers 1");
    let status = lab.json("status");
    assert_eq!(with_role(&status, "observer"), ["n4"]);
    assert_eq!(status["voters"], 3);
    lab.expect(0, "cli n4 create /through-the-observer x");
    let events = lab.expect(0, "events --kind quorum --json");
    assert!(events.contains(r#""need":2"#), "{events}");
    lab.expect(0, "down");
}

#[test]
fn single_node_lab_is_standalone() {
    let lab = LabFixture::new();
    let up = lab.json("up alone --nodes 1");
    assert_eq!(up["nodes"][0]["role"], "standalone");
    lab.expect(0, "-L alone cli create /a x");
    lab.expect(3, "-L alone kill-leader");
    lab.json("-L alone restart n1");
    let slow = lab.dir.path().join("slow-zkd");
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let script = format!("#!/bin/sh\nsleep 1\nexec '{}' \"$@\"\n", zkd.display());
    std::fs::write(&slow, script).unwrap();
    std::fs::set_permissions(&slow, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let report = lab.json(&format!(
        "-L alone restart n1 --rolling --server {}",
        slow.display()
    ));
    assert!(
        report["writes_paused_ms"].as_f64().unwrap() > 500.0,
        "{report}"
    );
    lab.json("-L alone restart n1 --server zkd");
    assert_eq!(lab.expect(0, "-L alone cli get /a").trim(), "x");
    lab.expect(0, "down alone");
    lab.assert_nothing_left();
}

#[test]
fn a_rolling_restart_never_stops_the_service_for_long() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3");
    let report = lab.json("restart all --rolling");
    let last = nodes(&report).last().unwrap();
    assert_eq!(last["leader"], true, "the leader goes last: {report}");
    let status = lab.json("status");
    assert_eq!(status["quorum"], true);
    let restarted = nodes(&status).iter().find(|node| node["id"] == last["id"]);
    assert_eq!(restarted.unwrap()["state"], "serving", "{status}");
    // The restart waits only for a leader and the restarted node. The third may still be joining.
    lab.status_until("all serving", |status| {
        nodes(status).iter().all(|node| node["state"] == "serving")
    });
    lab.expect(0, "down");
}

#[test]
fn paused_node_is_shown_as_paused_and_resumes() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3");
    lab.json("pause n1");
    let status = lab.json("status");
    assert_eq!(status["nodes"][0]["state"], "paused");
    lab.json("resume n1");
    lab.status_until("all serving", |status| {
        nodes(status).iter().all(|node| node["state"] == "serving")
    });
    lab.expect(0, "down");
}

fn send_signal(pid: u64, signal: Signal) {
    kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

/// Kills the supervisor of the running lab with SIGKILL, and returns its process id.
fn kill_supervisor(lab: &LabFixture) -> u64 {
    let supervisor = lab.json("env")["supervisor_pid"].as_u64().unwrap();
    send_signal(supervisor, Signal::SIGKILL);
    supervisor
}

/// Returns the process id of the running lab's reaper (`__guard`), which is the supervisor's
/// parent.
fn reaper_pid(lab: &LabFixture) -> u64 {
    let supervisor = &lab.json("env")["supervisor_pid"];
    let stat = std::fs::read_to_string(format!("/proc/{supervisor}/stat")).unwrap();
    let parent = stat.rsplit_once(')').unwrap().1.split_whitespace().nth(1);
    let reaper = parent.unwrap().parse().unwrap();
    let line = std::fs::read_to_string(format!("/proc/{reaper}/cmdline")).unwrap();
    assert_eq!(line.split('\0').nth(1), Some("__guard"));
    reaper
}

#[test]
fn killed_supervisor_leaves_no_processes_or_files() {
    let lab = LabFixture::new();
    let up = lab.json("up --nodes 3");
    let pids: Vec<u64> = nodes(&up)
        .iter()
        .map(|node| node["pid"].as_u64().unwrap())
        .collect();
    let data = Path::new(up["data_dir"].as_str().unwrap());
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    let lab_dir = lab.dir.path().join("run/default");
    assert!(lab_dir.join("socket").exists() && data.exists());
    let reaper = reaper_pid(&lab);
    let supervisor = kill_supervisor(&lab);
    // The reaper collects the supervisor's exit status, so this does not depend on the host's init
    // process.
    wait_until("the supervisor is reaped", || {
        !Path::new(&format!("/proc/{supervisor}")).exists()
    });
    wait_until("the servers have exited", || {
        !pids.iter().any(|pid| is_alive(*pid))
    });
    wait_until("the files are removed", || {
        !lab_dir.exists() && !data.exists()
    });
    wait_until("the reaper has exited", || !is_alive(reaper));
    lab.assert_nothing_left();
}

#[test]
fn reaper_holds_no_files_and_ignores_signals() {
    let lab = LabFixture::new();
    lab.json("up --nodes 1");
    let reaper = reaper_pid(&lab);
    let open = || -> Vec<String> {
        let files = std::fs::read_dir(format!("/proc/{reaper}/fd")).unwrap();
        let files = files.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        let names = files.map(|file| file.display().to_string());
        names.filter(|name| name != "/dev/null").collect()
    };
    // The one socket leads to the supervisor. That of the launching command was standard input.
    assert!(
        matches!(&open()[..], [one] if one.starts_with("socket:")),
        "{:?}",
        open()
    );
    let stdin = std::fs::read_link(format!("/proc/{reaper}/fd/0")).unwrap();
    assert_eq!(stdin, Path::new("/dev/null"));
    let stat = std::fs::read_to_string(format!("/proc/{reaper}/stat")).unwrap();
    let session = stat.rsplit_once(')').unwrap().1.split_whitespace().nth(3);
    assert_eq!(session, Some(reaper.to_string().as_str()));
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        send_signal(reaper, signal);
    }
    // The reaper survives the signals, and has exited by the time `down` returns.
    assert_eq!(reaper_pid(&lab), reaper);
    lab.expect(0, "down");
    assert!(!is_alive(reaper));
    lab.assert_nothing_left();
}

#[test]
fn lab_can_be_recreated_right_after_supervisor_kill() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3");
    lab.expect(0, "cli create /old x");
    let reaper = reaper_pid(&lab);
    kill_supervisor(&lab);
    let up = lab.json("up --nodes 3");
    wait_until("the old reaper has exited", || !is_alive(reaper));
    // The old reaper must not have removed the new lab's files.
    assert!(Path::new(up["data_dir"].as_str().unwrap()).exists());
    lab.expect(3, "cli get /old");
    lab.expect(0, "cli create /new x");
    lab.expect(0, "down");
    lab.assert_nothing_left();
}

#[test]
fn unknown_names_are_reported_with_suggestions() {
    let lab = LabFixture::new();
    let text = lab.expect(2, "status");
    // The second hint appears if another user of this host has a lab.
    let hints = ["no lab is running", "you have no running lab, but"];
    assert!(hints.iter().any(|hint| text.contains(hint)), "{text}");
    lab.json("up life --nodes 1");
    let text = lab.expect(2, "-L live status");
    assert!(text.contains("did you mean life?"), "{text}");
    let text = lab.expect(2, "-L life kill n2");
    assert!(text.contains("its nodes are n1"), "{text}");
    let text = lab.expect(2, "-L life events --kind electoin");
    assert!(text.contains("did you mean election?"), "{text}");
    let text = lab.expect(2, "up life");
    assert!(text.contains("is already running"), "{text}");
    let text = lab.expect(5, "up other --server /no/such/zkd");
    assert!(text.contains("/no/such/zkd"), "{text}");
    lab.expect(2, "up a/b");
    lab.expect(3, "-L life cli get /missing");
    lab.expect(0, "down life");
    lab.assert_nothing_left();
}

#[test]
fn server_exit_during_startup_tears_down_the_lab() {
    let lab = LabFixture::new();
    let text = lab.expect(6, "up --server /bin/false");
    assert!(text.contains("exited while the lab was starting"), "{text}");
    lab.assert_nothing_left();
}

#[test]
fn user_data_directory_outlives_the_lab() {
    let lab = LabFixture::new();
    let data = tempfile::tempdir_in(lab.dir()).unwrap();
    let up = format!("up --nodes 3 --data {}", data.path().display());
    lab.json(&up);
    lab.expect(0, "cli create /kept x");
    lab.expect(0, "down");
    lab.json(&up);
    assert_eq!(lab.expect(0, "cli get /kept").trim(), "x");
    lab.expect(0, "down");
}

#[test]
fn without_a_terminal_there_are_no_escape_codes() {
    let lab = LabFixture::new();
    let mut text = lab.expect(0, "up --nodes 3");
    for args in [
        "status",
        "kill-leader",
        "events",
        "ls",
        "logs -n 3",
        "doctor",
        "down",
    ] {
        text += &lab.expect(0, args);
    }
    assert!(!text.contains('\u{1b}'), "{text:?}");
}

#[test]
fn the_demo_shows_an_election_and_leaves_nothing() {
    let lab = LabFixture::new();
    let output = lab.expect(0, "demo");
    let steps = output.matches("\n$ zklab -L demo-").count();
    assert_eq!(steps, 7, "{output}");
    for expected in [
        "without writes",
        "\nhello\n",
        "on n1 n2 n3 n4 n5",
        "data deleted",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    lab.assert_nothing_left();
}

/// Writes a typical start script, which runs the server as a child and waits for it. Returns the
/// paths of the script and of the server's pid file.
fn write_start_script(lab: &LabFixture) -> (std::path::PathBuf, std::path::PathBuf) {
    use std::os::unix::fs::PermissionsExt;
    let dir = lab.dir.path();
    let (script, pid_file) = (dir.join("start"), dir.join("number"));
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let text = format!(
        "#!/bin/sh\n{} \"$@\" &\necho $! >{}\nwait\n",
        shell_quote(&zkd),
        shell_quote(&pid_file)
    );
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    (script, pid_file)
}

#[test]
fn children_of_start_script_stop_with_their_node() {
    let lab = LabFixture::new();
    let (script, pid_file) = write_start_script(&lab);
    let is_running = || {
        let pid = std::fs::read_to_string(&pid_file).unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
        // An exited process may remain a zombie until its new parent reaps it.
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    };
    let up = format!("up --nodes 1 --net loopback --server {}", script.display());
    lab.expect(0, &up);
    assert!(is_running());
    lab.expect(0, "kill n1");
    assert!(!is_running(), "the server survived `kill`");
    lab.expect(0, "start n1");
    assert!(is_running());
    lab.expect(0, "down");
    assert!(!is_running(), "the server survived `down`");
    lab.expect(0, &up);
    let reaper = reaper_pid(&lab);
    kill_supervisor(&lab);
    wait_until("the server has exited", || !is_running());
    wait_until("the reaper has exited", || !is_alive(reaper));
    lab.expect(0, "ls");
    lab.assert_nothing_left();
}

#[test]
fn attached_lab_stops_when_its_command_is_killed() {
    let lab = LabFixture::new();
    let mut up = lab
        .command("up --nodes 1 --net loopback --attach")
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let is_up = || {
        let status = lab.command("status").output().unwrap();
        status.status.success()
    };
    let deadline = Instant::now() + Duration::from_secs(30);
    while !is_up() {
        assert!(Instant::now() < deadline, "the lab never started");
    }
    up.kill().unwrap();
    up.wait().unwrap();
    while is_up() {
        assert!(Instant::now() < deadline, "the lab is still running");
    }
}

#[test]
fn only_a_plain_down_deletes_kept_data() {
    let lab = LabFixture::new();
    lab.expect(0, "up --nodes 1");
    lab.expect(0, "cli create /kept value");
    let kept = lab.json("down --keep-data")["kept"].clone();
    let kept = Path::new(kept.as_str().unwrap());

    lab.expect(6, "up --nodes 3 --server /bin/false");
    assert!(kept.join("n1").exists() && !kept.join("n2").exists());

    // A lab also stops by itself when its owner exits.
    let mut owner = std::process::Command::new("sleep")
        .arg("600")
        .spawn()
        .unwrap();
    let started = lab
        .command(&format!("up --nodes 1 --owner {}", owner.id()))
        .output();
    owner.kill().unwrap();
    owner.wait().unwrap();
    assert!(started.unwrap().status.success());
    wait_until("the lab has stopped", || {
        !lab.root().join("default").exists()
    });

    lab.expect(0, "up --nodes 1");
    assert_eq!(lab.expect(0, "cli get /kept"), "value\n");
    lab.expect(0, "down");
    assert!(!kept.exists());
}

/// Starts a lab with `options`, stops it with `--keep-data`, and returns its data directory.
fn keep_data(lab: &LabFixture, name: &str, options: &str) -> std::path::PathBuf {
    lab.expect(0, &format!("up {name} {options}"));
    let report = lab.json(&format!("down {name} --keep-data"));
    report["kept"].as_str().unwrap().into()
}

#[test]
fn down_deletes_the_kept_data_of_the_stopped_labs_that_it_names() {
    let lab = LabFixture::new();
    let other_root = LabFixture::new();
    let first = keep_data(&lab, "first", "--nodes 1");
    let second = keep_data(&lab, "second", "--nodes 1");
    let foreign = keep_data(&other_root, "first", "--nodes 1");

    assert!(lab.expect(0, "down first --if-up").contains("data kept"));
    lab.expect(0, "down --all");
    lab.expect(0, "down --all --if-up");
    lab.expect(0, "down --all --keep-data");
    lab.expect(2, "down first --keep-data");
    assert!(first.exists() && second.exists());

    assert!(lab.expect(0, "down first").contains("data deleted"));
    assert!(!first.exists() && second.exists());
    lab.expect(2, "down first");

    assert!(lab.expect(0, "down second").contains("data deleted"));
    assert!(!second.exists() && foreign.exists());
    other_root.expect(0, "down first");
}

#[test]
fn down_also_deletes_the_kept_data_that_the_lab_does_not_use() {
    let lab = LabFixture::new();
    let on_disk = keep_data(&lab, "default", "--nodes 1 --data disk");
    let on_tmpfs = keep_data(&lab, "default", "--nodes 3 --data tmpfs");

    lab.expect(0, "up --nodes 2 --data tmpfs");
    assert!(lab.expect(0, "down").contains("data deleted"));
    assert!(!on_tmpfs.exists() && !on_disk.exists());
}

#[test]
fn up_continues_with_data_that_was_kept_on_disk() {
    let lab = LabFixture::new();
    let kept = keep_data(&lab, "default", "--nodes 1 --data disk");
    assert_eq!(keep_data(&lab, "default", "--nodes 1"), kept);
}

#[test]
fn the_short_help_does_not_depend_on_the_selected_lab() {
    let lab = LabFixture::new();
    let plain = lab.command("").output().unwrap();
    let selected = lab.command("").env("ZKLAB_LAB", "other").output().unwrap();
    assert_eq!(selected, plain);
    assert!(String::from_utf8_lossy(&[plain.stdout, plain.stderr].concat()).contains("throttle"));
}
