//! Tests customizing a lab with server settings, imported data and applications.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use crate::fixture::LabFixture;

#[test]
fn settings_reach_servers_or_are_rejected_with_a_hint() {
    let lab = LabFixture::new();
    lab.expect(
        0,
        "up --nodes 1 --set snapCount=1234 --set maxClientCnxns=7 --env GREETING=hello",
    );
    let status = lab.json("status");
    let config = lab.json("env")["nodes"][0]["config"].clone();
    let config = fs::read_to_string(config.as_str().unwrap()).unwrap();
    assert!(config.contains("snapCount=1234\n"), "{config}");
    // A key that the lab also sets appears only once, with the user's value.
    let limits: Vec<&str> = config
        .lines()
        .filter(|line| line.starts_with("maxClientCnxns"))
        .collect();
    assert_eq!(limits, ["maxClientCnxns=7"]);
    let environment = fs::read(format!("/proc/{}/environ", status["nodes"][0]["pid"])).unwrap();
    assert!(
        environment
            .split(|byte| *byte == 0)
            .any(|entry| entry == b"GREETING=hello")
    );
    lab.expect(0, "down");
    for (args, hint) in [
        ("--set dataDir=/x", "--data"),
        ("--set server.9=x:1:2", "zklab add"),
        ("--set initLimit=many", "initLimit=many"),
        ("--set snapCount", "key=value"),
        ("--env X", "NAME=VALUE"),
        ("--auth secret", "SCHEME:CREDENTIALS"),
        ("--app n1=true", "reserved name"),
    ] {
        let text = lab.expect(2, &format!("up --nodes 1 {args}"));
        assert!(text.contains(hint), "{args}: {text}");
    }
    assert!(lab.expect(0, "ls").contains("no lab is running"));
}

/// Returns every file under `dir`, with its size and modification time.
fn files(dir: &Path) -> Vec<(PathBuf, u64, SystemTime)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let meta = entry.metadata().unwrap();
        if meta.is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push((entry.path(), meta.len(), meta.modified().unwrap()));
        }
    }
    found.sort();
    found
}

#[test]
fn lab_starts_from_a_copy_of_existing_data() {
    let lab = LabFixture::new();
    let kept = lab.dir.path().join("kept");
    lab.expect(0, &format!("up --nodes 1 --data {}", kept.display()));
    lab.expect(0, "cli create /ours 1");
    lab.expect(0, "down");
    let data = kept.join("n1/data");
    let before = files(&data);
    let copied = lab.json(&format!("up --nodes 3 --from {}", data.display()));
    assert_eq!(copied["from"]["has_logs"], true, "{copied}");
    for node in ["n1", "n2", "n3"] {
        assert_eq!(lab.expect(0, &format!("cli {node} get /ours")).trim(), "1");
    }
    // Clients that follow `/zookeeper/config` must not be directed to the original servers.
    let members = lab.expect(0, "cli get /zookeeper/config");
    let mut members = members.lines().filter(|line| line.starts_with("server."));
    assert!(members.all(|line| line.contains("=127.") && line.contains(";127.")));
    lab.expect(0, "cli set /ours 2");
    lab.expect(0, "down");
    assert_eq!(files(&data), before, "the original data was modified");

    let own = lab.expect(2, &format!("up --data {}", data.display()));
    assert!(own.contains("--from") && own.contains("version-2"), "{own}");
    let near = lab.expect(2, &format!("up --from {}", kept.join("n1").display()));
    assert!(
        near.contains(&format!("did you mean {}?", data.display())),
        "{near}"
    );
    let mut paths = before.iter().map(|(path, ..)| path);
    let log = paths.find(|path| path.to_string_lossy().contains("/log."));
    let log = log.unwrap();
    let mut bytes = fs::read(log).unwrap();
    // Corrupts the middle of the first transaction, which other transactions follow.
    bytes[60] ^= 1;
    fs::write(log, bytes).unwrap();
    let error = lab.expect(2, &format!("up --from {}", data.display()));
    assert!(error.contains(&log.display().to_string()), "{error}");
    assert!(lab.expect(0, "ls").contains("no lab is running"));
}

#[test]
fn server_logs_are_kept_when_startup_fails() {
    let lab = LabFixture::new();
    let server = lab.dir.path().join("server");
    fs::write(
        &server,
        "#!/bin/sh\necho 'the line that matters' >&2\nseq 9\nexit 3\n",
    )
    .unwrap();
    fs::set_permissions(&server, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let text = lab.expect(6, &format!("up --nodes 1 --server {}", server.display()));
    let kept = lab.dir.path().join("run-logs/default");
    assert!(text.contains(&kept.display().to_string()), "{text}");
    let log = fs::read_to_string(kept.join("n1/server.log")).unwrap();
    assert!(log.starts_with("the line that matters\n"), "{log}");
    assert!(
        lab.expect(2, "logs n1")
            .contains(&kept.display().to_string())
    );
    lab.expect(0, "up --nodes 1");
    assert!(!kept.exists());
    lab.expect(0, "down");
}

#[test]
fn application_starts_and_stops_with_the_lab() {
    let lab = LabFixture::new();
    let args = "up --nodes 1 --net loopback --app";
    let mut up = lab.command(args);
    let up = up
        .arg("web=echo to $ZK_HOSTS; exec sleep 1000")
        .output()
        .unwrap();
    let text = crate::fixture::expect_exit(0, args, &up);
    assert!(text.contains("--net auto"), "{text}");
    let app = || lab.json("status")["apps"][0].clone();
    assert_eq!(app()["state"], "running");
    let info = lab.json("env");
    let hosts = &info["ZK_HOSTS"];
    let deadline = Instant::now() + Duration::from_secs(20);
    let expected = format!("to {}\n", hosts.as_str().unwrap());
    while lab.expect(0, "logs web") != expected {
        assert!(
            Instant::now() < deadline,
            "the application's output never appeared"
        );
    }
    let first = app()["pid"].clone();
    lab.expect(0, "restart web");
    assert!(app()["pid"].is_number() && app()["pid"] != first);
    assert!(lab.expect(0, "kill web").contains("SIGKILL"));
    assert_eq!(app()["state"], "ended");
    assert!(lab.expect(0, "events --kind app").contains("web, SIGKILL"));
    assert!(
        lab.expect(2, "kill web n1")
            .contains("another for the servers")
    );
    lab.expect(0, "start web");
    let last = app()["pid"].clone();
    lab.expect(0, "down");
    assert!(
        !Path::new(&format!("/proc/{last}/environ")).exists()
            || fs::read(format!("/proc/{last}/environ"))
                .unwrap()
                .is_empty()
    );
}
