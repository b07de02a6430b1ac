//! Tests the admin server and the metrics endpoint of real servers, with requests like those of
//! `curl` and Prometheus.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::Value;
use zkd_replication::storage::{ReadOnlyDisk, read_snapshot};

use crate::harness::{ADMIN_PORT, Ensemble, Node, WAIT_TIMEOUT};

const SUPER: &str = "Authorization: digest super:test\r\n";
const ADMIN: &str = "admin.enableServer=true\nadmin.rateLimiterIntervalInMS=1\n\
    DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n";

pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    body: Vec<u8>,
}

impl HttpResponse {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }
}

/// Sends one HTTP request on a new connection.
fn http(host: &str, port: u16, line: &str, headers: &str, body: &[u8]) -> HttpResponse {
    let stream = TcpStream::connect((host, port)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    exchange(stream, line, headers, body)
}

/// Sends one HTTP request on `stream` and reads the response until the connection closes.
pub(crate) fn exchange(
    mut stream: impl Read + Write,
    line: &str,
    headers: &str,
    body: &[u8],
) -> HttpResponse {
    let length = body.len();
    let head = format!(
        "{line} HTTP/1.1\r\nHost: zk\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    // The server may reject the request before it has read the body.
    let _ = stream.write_all(body);
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let end = response
        .windows(4)
        .position(|at| at == b"\r\n\r\n")
        .unwrap();
    let head = String::from_utf8_lossy(&response[..end]);
    HttpResponse {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        body: response[end + 4..].to_vec(),
    }
}

fn get(node: &Node, path: &str) -> HttpResponse {
    http(
        &node.address.host,
        ADMIN_PORT,
        &format!("GET {path}"),
        "",
        b"",
    )
}

/// Enables the admin server on the node's own address and appends extra configuration lines.
pub(crate) fn enable_admin(node: &Node, extra: &str) {
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let host = &node.address.host;
    let text =
        format!("{text}{ADMIN}admin.serverAddress={host}\nadmin.serverPort={ADMIN_PORT}\n{extra}");
    std::fs::write(node.config_file(), text).unwrap();
}

/// Downloads a snapshot of the node's database.
pub(crate) fn snapshot_of(node: &Node) -> Vec<u8> {
    let response = http(
        &node.address.host,
        ADMIN_PORT,
        "GET /commands/snapshot",
        SUPER,
        b"",
    );
    assert_eq!(response.status, 200);
    response.body
}

/// Uploads a snapshot to the admin server on `host`.
pub(crate) fn restore_on(host: &str, snapshot: &[u8]) -> HttpResponse {
    http(host, ADMIN_PORT, "POST /commands/restore", SUPER, snapshot)
}

#[test]
fn no_acl_authorizes_a_privileged_command() {
    let mut node = Node::standalone("");
    enable_admin(&node, "");
    node.start();
    let guest = "digest:guest:G7bjoqvCD2VP5i/ROXkMBjlIhdM=:cdrwa";
    let acl = format!("{guest},ip:127.0.0.0/8:cdrwa,world:anyone:cdrwa");
    let mut shell = std::process::Command::new(env!("CARGO_BIN_EXE_zkd"));
    shell.args([
        "cli",
        "-server",
        &node.address.client(),
        "setAcl",
        "/",
        &acl,
    ]);
    assert!(shell.status().unwrap().success());

    let listings = [
        "GET dump",
        "GET watches",
        "GET wchc",
        "GET watches_by_path",
        "GET wchp",
    ];
    let others = [
        "GET snapshot",
        "GET top",
        "POST restore",
        "POST shed_connections",
        "POST end_session",
    ];
    let send = |command: &str, headers: &str| {
        let line = command.replace(' ', " /commands/");
        http(&node.address.host, ADMIN_PORT, &line, headers, b"")
    };
    for command in listings.iter().chain(&others) {
        for (headers, status) in [
            ("", 401),
            ("Authorization: ip\r\n", 403),
            ("Authorization: digest guest:guest\r\n", 403),
            ("Authorization: digest super:wrong\r\n", 403),
        ] {
            let response = send(command, headers);
            assert_eq!(response.status, status, "{command} with {headers}");
            assert!(response.text().contains("superDigest"));
        }
    }

    for command in listings {
        assert!(send(command, SUPER).json()["error"].is_null(), "{command}");
    }
    assert!(!snapshot_of(&node).is_empty());
}

#[test]
fn a_rejection_gives_the_line_that_defines_a_super_user() {
    let mut node = Node::standalone("skipACL=yes");
    let host = node.address.host.clone();
    let config = std::fs::read_to_string(node.config_file()).unwrap();
    let admin = format!("admin.serverAddress={host}\nadmin.serverPort={ADMIN_PORT}");
    let config = format!("{config}admin.enableServer=true\n{admin}\n");
    std::fs::write(node.config_file(), config).unwrap();
    node.start();

    let response = http(&host, ADMIN_PORT, "GET /commands/snapshot", SUPER, b"");
    assert_eq!(response.status, 403);
    let line = "`DigestAuthenticationProvider.superDigest=super:DIGEST` to zoo.cfg";
    assert!(response.text().contains(line), "{}", response.text());
}

#[test]
fn a_snapshot_of_one_server_is_restored_for_an_ensemble() {
    let mut source = Node::standalone("");
    enable_admin(&source, "");
    source.start();
    let mut client = source.connect();
    for name in ["/a", "/a/b", "/c"] {
        assert_eq!(client.create(name, b"data").err, 0);
    }
    let host = &source.address.host;
    let path = "GET /commands/snapshot";
    assert_eq!(http(host, ADMIN_PORT, path, "", b"").status, 401);
    let snapshot = http(host, ADMIN_PORT, path, SUPER, b"");
    assert_eq!(snapshot.status, 200);
    let digest = source.metric("tree_digest");

    let mut ensemble = Ensemble::new(3, "");
    for node in &ensemble.nodes {
        enable_admin(node, "");
    }
    ensemble.start_all();
    let leader = ensemble.leader();
    let mut client = ensemble.nodes[leader].connect();
    assert_eq!(client.create("/old", b"").err, 0);
    let restore = |node: &Node, body: &[u8]| {
        let host = &node.address.host;
        // Retries if the rate limit (one request per millisecond) rejects the request.
        loop {
            let response = http(host, ADMIN_PORT, "POST /commands/restore", SUPER, body);
            if response.status != 429 {
                return response;
            }
        }
    };
    let follower = &ensemble.nodes[(leader + 1) % 3];
    assert_eq!(restore(follower, &snapshot.body).status, 409);
    // An invalid snapshot changes nothing.
    let half = &snapshot.body[..snapshot.body.len() / 2];
    for invalid in [&b"no snapshot"[..], half] {
        let response = restore(&ensemble.nodes[leader], invalid);
        assert_eq!(response.status, 500, "{}", response.text());
        assert!(response.json()["error"].is_string());
    }
    assert_eq!(
        client.create("/old/b", b"").err,
        0,
        "the server must keep serving"
    );
    let response = restore(&ensemble.nodes[leader], &snapshot.body);
    assert_eq!(response.status, 200, "{}", response.text());
    for node in &mut ensemble.nodes {
        node.await_serving();
        assert_eq!(node.metric("tree_digest"), digest);
    }
    // The restored data is on disk too: after all servers stop, none can supply it from memory.
    for node in &mut ensemble.nodes {
        assert_eq!(node.stop(), Some(0));
    }
    ensemble.start_all();
    for node in &ensemble.nodes {
        assert_eq!(node.metric("tree_digest"), digest);
    }
}

#[test]
fn a_read_only_server_takes_no_snapshot_until_it_has_a_leader() {
    let mut ensemble = Ensemble::new(3, "readonlymode.enabled=true\n");
    let (node, others) = ensemble.nodes.split_first_mut().unwrap();
    // The failed request must not use up this interval.
    enable_admin(node, "admin.rateLimiterIntervalInMS=600000\n");
    node.spawn();
    node.await_log("starting read-only mode");
    // The log line comes just before the change of mode.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !node.four_letter("srvr").contains("Mode: read-only") {
        assert!(Instant::now() < deadline, "{}", node.log());
    }
    let host = &node.address.host;
    let refused = http(host, ADMIN_PORT, "GET /commands/snapshot", SUPER, b"");
    assert_eq!(refused.status, 500, "{}", refused.text());
    assert!(refused.text().contains("zkd backup"), "{}", refused.text());
    others[0].start();
    node.await_serving();
    assert!(snapshot_of(node).starts_with(b"ZKSN"));
    let again = http(
        &node.address.host,
        ADMIN_PORT,
        "GET /commands/snapshot",
        SUPER,
        b"",
    );
    assert_eq!(again.status, 429);
}

/// Regression test: the transaction log was read while its last record was being written, and was
/// reported as corrupt.
#[test]
fn concurrent_snapshots_taken_while_clients_write_lack_none_of_their_txns() {
    let mut node = Node::standalone("");
    enable_admin(&node, "admin.rateLimiterIntervalInMS=0\n");
    node.start();
    let host = &node.address.host;
    let stop = &AtomicBool::new(false);
    let mut client = node.connect();
    let snapshots: Vec<HttpResponse> = std::thread::scope(|scope| {
        scope.spawn(move || {
            for n in 0.. {
                assert_eq!(client.create(&format!("/w{n}"), b"").err, 0);
                if stop.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        let take = move || http(host, ADMIN_PORT, "GET /commands/snapshot", SUPER, b"");
        let taken = [(); 4]
            .map(|()| scope.spawn(take))
            .map(|thread| thread.join());
        stop.store(true, Ordering::Relaxed);
        taken.map(Result::unwrap).into()
    });
    for snapshot in snapshots {
        assert_eq!(snapshot.status, 200);
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("snapshot.1"), &snapshot.body).unwrap();
        let disk = ReadOnlyDisk::new(dir.path(), dir.path());
        let read = read_snapshot(&disk, "snapshot.1").unwrap();
        assert_eq!(read.damage, None);
        let paths = read.tree.znodes().map(|(path, _)| path);
        let written: BTreeSet<usize> = paths
            .filter_map(|path| path.strip_prefix("/w")?.parse().ok())
            .collect();
        assert!(written.iter().copied().eq(0..written.len()), "{written:?}");
    }
}

#[test]
fn serves_probes_commands_and_metrics() {
    let mut node = Node::standalone("");
    let host = node.address.host.clone();
    let provider = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
    let metrics =
        format!("metricsProvider.className={provider}\nmetricsProvider.httpHost={host}\n");
    enable_admin(&node, &metrics);
    node.start();
    let mut client = node.connect();
    assert_eq!(client.create("/a", b"").err, 0);
    for probe in ["/live", "/ready", "/commands", "/commands/ruok"] {
        assert_eq!(get(&node, probe).status, 200, "{probe}");
    }
    assert_eq!(get(&node, "/elsewhere").status, 404);
    let unknown = get(&node, "/commands/nope");
    let error = "Unknown command: nope";
    assert_eq!(
        (unknown.status, &unknown.json()["error"]),
        (200, &error.into())
    );
    assert_eq!(get(&node, "/commands/mntr").json()["znode_count"], 6.0);
    let initial = get(&node, "/commands/icfg");
    assert!(!initial.text().contains("D/InIHSb7yEEbrWz8b9l71RjZJU="));

    let shed = "POST /commands/shed_connections";
    let response = http(&host, ADMIN_PORT, shed, SUPER, b"{\"percentage\": 101}");
    assert_eq!(response.status, 400);
    let response = http(&host, ADMIN_PORT, shed, SUPER, b"{\"percentage\": 100}");
    assert_eq!(response.json()["connections_shed"], 1);
    assert!(
        client.receive().is_err(),
        "the client's connection must be closed"
    );

    assert_dashboard_metrics_exist(http(&host, 7000, "GET /metrics", "", b"").text());
}

fn assert_dashboard_metrics_exist(page: &str) {
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    let exported: BTreeSet<&str> = lines
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../configs/grafana/zkd.json");
    let dashboard: Value = serde_json::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .flat_map(|panel| panel["targets"].as_array().unwrap());
    let mut checked = 0;
    for target in targets {
        let query = target["expr"].as_str().unwrap();
        // A metric name precedes each label selector.
        for before in query
            .split("{job=~\"$job\"}")
            .filter(|part| !part.is_empty())
        {
            let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let start = before.rfind(|c| !is_name(c)).map_or(0, |at| at + 1);
            let name = &before[start..];
            // A standalone server does not export these leader and ensemble metrics.
            let ensemble_only = [
                "quorum_size",
                "synced_followers",
                "leader_uptime",
                "zkd_ack_latency_seconds_bucket",
            ];
            if !name.is_empty() && !ensemble_only.contains(&name) {
                assert!(exported.contains(name), "{query}: no {name} in\n{page}");
                checked += 1;
            }
        }
    }
    assert!(checked > 20, "{checked} names in all queries");
}
