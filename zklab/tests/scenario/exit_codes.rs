//! Tests that failed commands do not exit with 0, and that interrupted ones leave no lab.

use std::fs::Permissions;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::assert_not_failed;
use crate::fixture::{LabFixture, expect_exit, wait_until};

fn nodes(lab: &LabFixture, command: &str) -> Vec<Value> {
    lab.json(command)["nodes"].as_array().unwrap().clone()
}

#[test]
fn commands_fail_if_their_servers_do_not_start() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 3 --net loopback");
    lab.expect(0, "kill all");
    // Without a quorum, a node cannot do more than run.
    lab.expect(0, "start n1");
    lab.expect(0, "kill n1");
    for node in nodes(&lab, "env") {
        let config = Path::new(node["config"].as_str().unwrap());
        let data = config.with_file_name("data").join("version-2");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::write(data, "not a directory").unwrap();
    }
    assert!(lab.expect(6, "heal --wait").contains("exited unexpectedly"));
    lab.expect(3, "restart all");
    assert!(lab.expect(3, "start all").contains("failed to start"));
}

#[test]
fn load_fails_if_a_server_exits_during_it() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 3 --net loopback");
    let pid = nodes(&lab, "status")[0]["pid"].as_i64().unwrap();
    let history = lab.dir.path().join("history.ndjson");
    let args = format!("load --history {} --for", history.display());
    let mut load = lab.command(&format!("{args} 3s"));
    let load = load.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    wait_until("the workload runs", || history.exists());
    kill(Pid::from_raw(pid.try_into().unwrap()), Signal::SIGKILL).unwrap();
    let text = expect_exit(6, &args, &load.unwrap().wait_with_output().unwrap());
    assert!(text.contains("n1 exited unexpectedly"), "{text}");
    lab.expect(0, &format!("{args} 1500ms"));
}

#[test]
fn only_an_orderly_exit_after_a_disk_error_passes() {
    let lab = LabFixture::new();
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let scenario = r#"name = "x"
        lab = { nodes = 1, net = "loopback" }
        step = [{ do = "disk n1 fail-fsync eio" }, { when = { event = "node.exited" }, do = "wait" }]"#;
    lab.file("disk.toml", scenario);

    for (end, is_crash) in [("exit 3", false), ("kill -SEGV $$", true)] {
        let script = format!(
            "#!/bin/sh\nulimit -c 0\n'{}' \"$@\" && exit\n{end}\n",
            zkd.display()
        );
        lab.file("server", &script);
        std::fs::set_permissions(lab.dir().join("server"), Permissions::from_mode(0o755)).unwrap();

        let result = lab.run(&["run", "disk.toml", "--server", "./server"]);
        if is_crash {
            assert!(
                result.0 == 6 && result.1.contains("(signal 11)"),
                "{result:?}"
            );
        } else {
            assert_not_failed(&result);
        }
    }
}

#[test]
fn killed_demo_leaves_no_lab() {
    let lab = LabFixture::new();
    let mut demo = lab.command("demo").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines();
    let is_up = lines.any(|line| line.unwrap().contains("cli create"));
    demo.kill().unwrap();
    demo.wait().unwrap();
    assert!(is_up);
    wait_until("the lab has stopped", || lab.labs().is_empty());
}
