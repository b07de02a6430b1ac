//! Tests the ports that a lab offers on the host, and that every option keeps the network faults.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use super::*;

/// Returns the purpose and the address of each port of n1 that `up` has reported.
fn ports_of_n1(up: &Value) -> Vec<(&str, SocketAddr)> {
    let ports = up["ports"].as_array().unwrap().iter();
    let address = |port: &Value| port[1][0].as_str().unwrap().parse().unwrap();
    // The internal ports belong to the proxy, not to a node.
    ports
        .filter(|port| port[0] != "internal")
        .map(|port| (port[0].as_str().unwrap(), address(port)))
        .collect()
}

pub(super) fn every_port_follows_the_state_of_its_node() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 3 --relay --set admin.enableServer=true");
    let ports = ports_of_n1(&up);
    let purposes = Vec::from_iter(ports.iter().map(|(purpose, _)| *purpose));
    assert_eq!(purposes, ["client", "client", "admin", "relay"]);
    let lists_internal = up["ports"].to_string().contains("internal");
    assert_eq!(lists_internal, kind() == NetKind::Proxy);
    for (fault, timeout, expected) in [
        ("kill n1", WAIT_TIMEOUT, ErrorKind::ConnectionRefused),
        ("kill n1 --as host", SILENCE, ErrorKind::TimedOut),
    ] {
        lab.json(fault);
        for (purpose, address) in &ports {
            let error = TcpStream::connect_timeout(address, timeout).unwrap_err();
            assert_eq!(error.kind(), expected, "{fault}: {purpose}");
        }
        lab.json("start n1");
        for (purpose, address) in &ports {
            let (request, expected): (&[u8], _) = match *purpose {
                "admin" => (b"GET /commands/ruok HTTP/1.0\r\n\r\n", b"HTTP"),
                _ => (b"ruok", b"imok"),
            };
            let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), [0; 4]);
            stream.write_all(request).unwrap();
            stream.read_exact(&mut response).unwrap();
            assert_eq!(&response, expected, "{purpose}");
        }
    }
}

pub(super) fn zkd_top_reaches_a_node_at_both_client_addresses() {
    let lab = LabFixture::new();
    let up = lab.up("--nodes 1");
    for (_, address) in ports_of_n1(&up) {
        let top = Command::new(zkd())
            .args(["top", "--once", &address.to_string()])
            .output()
            .unwrap();
        assert!(top.status.success(), "{top:?}");
    }
}

pub(super) fn applications_and_exec_use_their_own_links() {
    let lab = LabFixture::new();
    let mut up = lab.command(&format!("up --nodes 1 --net {} --app", kind()));
    assert!(up.arg("web=sleep 1000").output().unwrap().status.success());
    let can_connect = |seconds: &str| {
        let mut exec = lab.command(&format!("exec web -- timeout {seconds} bash -c"));
        exec.arg("echo ruok >/dev/tcp/${ZK_HOSTS/://}")
            .status()
            .unwrap()
            .success()
    };
    lab.json("partition cut clients:n1");
    assert!(can_connect("60"));
    lab.json("partition cut web:n1");
    assert!(!can_connect("0.3"));
}

pub(super) fn settings_keep_all_faults_but_corruption() {
    let lab = LabFixture::new();
    // As if zkd were linked statically, the preloaded library has no effect.
    let server = lab.dir.path().join("server");
    let script = format!("#!/bin/sh\nLD_PRELOAD= exec '{}' \"$@\"\n", zkd().display());
    std::fs::write(&server, script).unwrap();
    std::fs::set_permissions(&server, PermissionsExt::from_mode(0o755)).unwrap();
    let mut up = lab.command("");
    let up = up
        .args("up --nodes 3 --relay --env TZ=UTC --server".split(' '))
        .arg(server)
        .output()
        .unwrap();
    assert!(up.status.success(), "{up:?}");
    assert_ne!(lab.json("link show n3>n2")["sent"], 0);
    lab.json("link set n1 --loss 1% --dup 1% --reorder 1%");
    let refused = lab.run("link set n1 --corrupt 1%");
    assert_eq!(refused.status.code(), Some(5));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("byte streams"));
}

fn zkd() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd")
}
