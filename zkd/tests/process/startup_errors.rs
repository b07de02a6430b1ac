//! Tests startup failures: zkd must print the reason and exit with the documented code.

use std::fs::{self, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use crate::harness::{CLIENT_PORT, ELECTION_PORT, Ensemble, Node, QUORUM_PORT};

#[test]
fn client_port_in_use_exits_with_14() {
    let mut node = Node::standalone("");
    let _taken = TcpListener::bind(node.address.client()).unwrap();
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(14), "{log}");
    assert!(
        log.contains(&format!("client port {}", node.address.client())),
        "{log}"
    );
}

#[test]
fn quorum_or_election_port_in_use_exits_with_14() {
    for port in [QUORUM_PORT, ELECTION_PORT] {
        let mut ensemble = Ensemble::new(3, "electionPortBindRetry=1");
        let node = &mut ensemble.nodes[0];
        let _taken = TcpListener::bind((node.address.host.as_str(), port)).unwrap();
        let (code, log) = node.run_to_exit();
        assert_eq!(code, Some(14), "{log}");
        let port_name = if port == QUORUM_PORT {
            "quorum"
        } else {
            "election"
        };
        let expected = format!("the {port_name} port {}:{port}: ", node.address.host);
        assert!(log.contains(&expected), "{log}");
    }
}

/// Uses an address that does not belong to this host.
#[test]
fn non_local_address_exits_with_14() {
    let mut node = Node::standalone("");
    node.configure(&format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress=192.0.2.1"
    ));
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(14), "{log}");
    assert!(log.contains(&format!("192.0.2.1:{CLIENT_PORT}")), "{log}");
}

#[test]
fn data_dir_that_is_a_file_exits_with_3() {
    let mut node = Node::standalone("");
    fs::remove_dir(node.data_dir()).unwrap();
    fs::write(node.data_dir(), "a file").unwrap();
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(
        log.contains(&node.data_dir().display().to_string()),
        "{log}"
    );
}

#[test]
fn unwritable_data_dir_exits_with_3() {
    let mut node = Node::standalone("");
    fs::set_permissions(node.data_dir(), fs::Permissions::from_mode(0o500)).unwrap();
    let allowed_anyway = fs::write(node.data_dir().join("probe"), "").is_ok();
    let (code, log) = if allowed_anyway {
        // Root ignores permissions, so use a path below a device file, which no user can create.
        fs::set_permissions(node.data_dir(), fs::Permissions::from_mode(0o700)).unwrap();
        node.configure("dataLogDir=/dev/null/log\nclientPort=0");
        node.run_to_exit()
    } else {
        node.run_to_exit()
    };
    fs::set_permissions(node.data_dir(), fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(code, Some(3), "{log}");
}

#[test]
fn locked_data_dir_exits_with_3() {
    let mut first = Node::standalone("");
    first.start();
    let mut second = Node::standalone("");
    let host = &second.address.host;
    let data = first.data_dir().display().to_string();
    second.configure(&format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress={host}\ndataLogDir={data}"
    ));
    let text = fs::read_to_string(second.config_file()).unwrap();
    let text = text.replace(&second.data_dir().display().to_string(), &data);
    fs::write(second.config_file(), text).unwrap();
    let (code, log) = second.run_to_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains(&data) && log.contains("another"), "{log}");
    assert_eq!(first.connect().create("/still", b"").err, 0);
}

/// Apache ZooKeeper does not lock its data directory. Truncating a record that it is still writing
/// would make the rest of its transaction log unreadable.
#[test]
fn log_open_in_another_process_is_not_truncated() {
    let mut node = Node::standalone("preAllocSize=0");
    node.start();
    assert_eq!(node.connect().create("/kept", b"").err, 0);
    assert_eq!(node.stop(), Some(0));
    for own_file in [node.files("synced."), node.files("floor")].concat() {
        fs::remove_file(own_file).unwrap();
    }
    let log = node.files("log.").pop().unwrap();
    let apache = OpenOptions::new().append(true).open(&log).unwrap();
    let torn = apache.metadata().unwrap().len() - 5;
    apache.set_len(torn).unwrap();
    let (code, output) = node.run_to_exit();
    assert_eq!(code, Some(3), "{output}");
    assert!(output.contains("stop it first"), "{output}");
    assert_eq!(apache.metadata().unwrap().len(), torn);
    drop(apache);
    node.start();
}

#[test]
fn missing_or_invalid_myid_exits_with_2() {
    let mut ensemble = Ensemble::new(3, "");
    let node = &mut ensemble.nodes[0];
    for (myid, reason) in [
        (None, "missing"),
        (Some("7"), "id 7 is not in the list"),
        (Some("one"), "one"),
        (Some(""), "myid"),
    ] {
        let file = node.data_dir().join("myid");
        match myid {
            None => fs::remove_file(&file).unwrap(),
            Some(text) => fs::write(&file, text).unwrap(),
        }
        let (code, log) = node.run_to_exit();
        assert_eq!(code, Some(2), "{log}");
        assert!(
            log.contains("myid") && log.contains(reason),
            "{myid:?}: {log}"
        );
    }
}

#[test]
fn a_bad_value_names_file_line_key_and_what_was_expected() {
    let mut node = Node::standalone("tickTime=many\nminSessionTimeout=9\nmaxSessionTimeout=8");
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(2), "{log}");
    let file = node.config_file().display().to_string();
    assert!(
        log.contains(&format!("error: {file}:5: tickTime=many: expected")),
        "{log}"
    );
    assert!(log.contains("SessionTimeout"), "{log}");
}

#[test]
fn unopenable_event_feed_exits_with_2() {
    let mut node = Node::standalone("");
    node.args = vec!["--log".to_owned(), "warn".to_owned()];
    let out = std::process::Command::new(env!("CARGO_BIN_EXE_zkd"))
        .arg("serve")
        .arg(node.config_file())
        .args(["--events", "/nowhere/feed"])
        .output()
        .unwrap();
    assert_eq!(out.status.code(), Some(2));
    let text = String::from_utf8(out.stderr).unwrap();
    assert!(
        text.contains("--events") && text.contains("/nowhere/feed"),
        "{text}"
    );
}
