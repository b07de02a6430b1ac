//! Tests the output and exit codes of `zkd status` for running, stopped and hung servers.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::{ADMIN_PORT, Address, CLIENT_PORT, Ensemble, Node};

/// Runs `zkd status` and returns its exit code, stdout and stderr.
fn status(dir: &Path, args: &[&str]) -> (Option<i32>, String, String) {
    let out = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .arg("status")
        .args(args)
        .current_dir(dir)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (out.status.code(), text(out.stdout), text(out.stderr))
}

#[test]
fn reports_running_and_stopped_server() {
    let mut node = Node::standalone("");
    node.start();
    let (dir, address) = (node.dir.path().to_owned(), node.address.client());
    // Selects the server by address, by configuration file, and by the default `zoo.cfg` in the
    // current directory.
    for args in [&[address.as_str()][..], &["zoo.cfg"], &[]] {
        let (code, stdout, errors) = status(&dir, args);
        assert_eq!((code, errors.as_str()), (Some(0), ""), "{args:?}");
        assert!(
            stdout.starts_with(&format!(
                "{address} serves clients: standalone, epoch 0, zxid 0x"
            )),
            "{stdout}"
        );
        assert!(stdout.contains("\nMode: standalone\n"), "{stdout}");
    }
    let (code, stdout, _) = status(&dir, &["--json"]);
    let json: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(code, Some(0));
    assert_eq!(json["serves"], true);
    assert_eq!(json["mode"], "standalone");
    node.stop();
    let (code, stdout, errors) = status(&dir, &[]);
    assert_eq!((code, stdout.as_str()), (Some(1), ""));
    assert_eq!(
        errors,
        format!("error: {address}: connection refused: no server is listening\n")
    );
    let (code, stdout, errors) = status(&dir, &["--json"]);
    let json: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!((code, errors.as_str()), (Some(1), ""));
    assert_eq!(json["serves"], false);
}

#[test]
fn a_server_without_a_quorum_does_not_serve() {
    let mut ensemble = Ensemble::new(3, "");
    let node = &mut ensemble.nodes[0];
    node.spawn();
    node.await_log("client port: bound to port");
    let (code, _, errors) = status(node.dir.path(), &[]);
    assert_eq!(code, Some(1), "{errors}");
    assert!(
        errors.contains("is not currently serving requests"),
        "{errors}"
    );
}

/// Imitates a hung server with a listener that accepts connections and never responds.
#[test]
fn hung_server_times_out() {
    let address = Address::new();
    let _silent = std::net::TcpListener::bind(address.client()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (code, _, errors) = status(dir.path(), &[&address.client(), "--timeout", "100ms"]);
    assert_eq!(code, Some(1));
    // The socket's timeout and the overall deadline expire at the same time.
    let reasons = ["timed out waiting for a response", "no response within"];
    assert!(reasons.iter().any(|text| errors.contains(text)), "{errors}");
}

#[test]
fn invalid_targets_exit_with_2() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("none.cfg"), "dataDir=d\nclientPort=0\n").unwrap();
    fs::write(dir.path().join("bad.cfg"), "dataDir=d\nclientPort=x\n").unwrap();
    for (args, reason) in [
        (&["none.cfg"][..], "none.cfg: no client port to query"),
        (&["bad.cfg"], "bad.cfg:2: clientPort=x: expected a port"),
        (&["nowhere.cfg"], "nowhere.cfg: failed to read"),
        (
            &["http://127.0.0.1"],
            "invalid address \"http://127.0.0.1\"",
        ),
        (&["a b"], "invalid address \"a b\""),
        (&["127.0.0.1:x"], ":x\": expected HOST:PORT"),
        (&["--timeout", "soon"], "expected a duration such as 5s"),
    ] {
        let (code, stdout, errors) = status(dir.path(), args);
        assert_eq!((code, stdout.as_str()), (Some(2), ""), "{args:?}: {errors}");
        assert!(errors.contains(reason), "{args:?}: {errors}");
    }
}

/// Uses files as a Windows editor saves them, with a byte-order mark and CRLF line endings.
#[test]
fn config_with_byte_order_mark_is_accepted() {
    let mut node = Node::standalone("");
    let text = fs::read_to_string(node.config_file()).unwrap();
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    fs::write(node.config_file(), text).unwrap();
    fs::write(node.data_dir().join("myid"), "\u{feff}1\r\n").unwrap();
    node.start();
    assert!(!node.log().contains("unknown key"), "{}", node.log());
    let (code, stdout, _) = status(node.dir.path(), &["zoo.cfg"]);
    assert_eq!(code, Some(0));
    assert!(
        stdout.contains(&format!(":{CLIENT_PORT} serves")),
        "{stdout}"
    );
}

#[test]
fn the_log_has_the_phrases_that_test_suites_wait_for() {
    let address = Address::new();
    let (host, client) = (address.host.clone(), address.client());
    let config = format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress={host}\nadmin.enableServer=true\n\
         admin.serverAddress={host}\nadmin.serverPort={ADMIN_PORT}"
    );
    let mut node = Node::new(address, &config);
    node.start();
    node.await_log(&format!("binding to port /{client}"));
    node.await_log(&format!(
        "Started AdminServer on address {host}, port {ADMIN_PORT}"
    ));
    node.await_log("ZooKeeper audit is disabled");
}

#[test]
fn only_a_member_starts_although_its_admin_port_is_taken() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let admin =
        format!("admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={port}");
    let mut ensemble = Ensemble::start(3, &admin);
    ensemble.nodes[0].await_log("Problem starting AdminServer");
    let (code, log) = Node::standalone(&admin).run_to_exit();
    assert!(code != Some(0) && log.contains("admin.serverPort"), "{log}");
}
