//! Tests the externally visible effect of `zoo.cfg` keys.

use std::io::Write;
use std::net::TcpStream;

use crate::client::{Client, connect_request, dial, read_to_close};
use crate::harness::{
    CLIENT_PORT, ELECTION_PORT, ENSEMBLE_TIMEOUTS, Ensemble, Node, QUORUM_PORT, until_uninterrupted,
};

#[test]
fn max_client_cnxns_limits_connections_per_address() {
    let mut node = Node::standalone("maxClientCnxns=2");
    node.start();
    let first = node.connect();
    let second = node.connect();
    assert!(Client::connect(&node.address.client()).is_err());
    node.await_log("maxClientCnxns");
    drop(first);
    drop(second);
    // The slots become free once the server has noticed the disconnects.
    while Client::connect(&node.address.client()).is_err() {}
}

#[test]
fn a_standalone_server_offers_keeper_extensions() {
    let mut node = Node::standalone("clickhouseKeeperExtensions=true");
    node.start();
    let (flags, _) = node.connect().get("/keeper/feature_flags").unwrap();
    assert_eq!(flags, [0xff, 0x72]);
}

/// As in Apache ZooKeeper, a member list with one server means standalone mode, which reports id 0.
#[test]
fn single_member_list_reports_server_id_0() {
    let mut node = Node::standalone("server.7=127.0.0.1:2888:3888");
    std::fs::write(node.data_dir().join("myid"), "7\n").unwrap();
    node.start();
    assert!(node.four_letter("conf").contains("serverId=0\n"));
}

#[test]
fn session_timeouts_are_clamped_to_configured_range() {
    let mut node =
        Node::standalone("tickTime=1000\nminSessionTimeout=3000\nmaxSessionTimeout=9000");
    node.start();
    for (requested, granted) in [(1, 3000), (5000, 5000), (100_000, 9000)] {
        let client = node.connect_short(requested);
        assert_eq!(client.timeout_ms, granted);
    }
    let mut node = Node::standalone("tickTime=500");
    node.start();
    for (requested, granted) in [(1, 1000), (100_000, 10_000)] {
        let client = node.connect_short(requested);
        assert_eq!(client.timeout_ms, granted);
    }
}

#[test]
fn snap_count_triggers_snapshots_and_autopurge_keeps_three() {
    let mut node = Node::standalone(
        "snapCount=10\npreAllocSize=64\nautopurge.snapRetainCount=3\nautopurge.purgeInterval=50ms",
    );
    node.start();
    let mut client = node.connect();
    client.create("/n", b"");
    // A snapshot is taken after at most ten writes, and a purge keeps three snapshots.
    let mut n = 0_u32;
    while !node.log().contains("purged") {
        n += 1;
        assert!(n < 20_000, "{}", node.log());
        assert_eq!(client.set("/n", &n.to_be_bytes()).err, 0);
    }
    assert_eq!(node.stop(), Some(0));
    assert!(node.files("snapshot.").len() >= 3);
    node.start();
    assert_eq!(node.connect().get("/n").unwrap().0, n.to_be_bytes());
}

/// A file that cannot be purged is logged and left in place, and the server keeps working.
#[test]
fn failed_purge_is_logged_and_harmless() {
    let mut node = Node::standalone("snapCount=10\npreAllocSize=64\nautopurge.purgeInterval=50ms");
    node.start();
    // Named like an old snapshot, but a directory, which not even root can unlink.
    std::fs::create_dir(node.version_dir().join("snapshot.1")).unwrap();
    let mut client = node.connect();
    client.create("/n", b"");
    let mut n = 0_u32;
    while !node.log().contains("Error occurred while purging") {
        n += 1;
        assert!(n < 20_000, "{}", node.log());
        assert_eq!(client.set("/n", &n.to_be_bytes()).err, 0);
    }
    let line = node.await_log("Error occurred while purging");
    assert!(
        line.contains("WARN") && line.contains("snapshot.1"),
        "{line}"
    );
    assert_eq!(client.set("/n", b"end").err, 0);
    assert_eq!(node.stop(), Some(0));
    node.start();
    assert_eq!(node.connect().get("/n").unwrap().0, b"end");
}

/// The size of a transaction log is its header plus a multiple of `preAllocSize`.
#[test]
fn logs_are_preallocated_in_data_log_dir() {
    let mut node = Node::standalone("");
    let logs = node.dir.path().join("logs");
    node.configure(&format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress={}\npreAllocSize=128\ndataLogDir={}",
        node.address.host,
        logs.display()
    ));
    node.start();
    assert_eq!(node.connect().create("/a", b"").err, 0);
    node.kill();
    let log = std::fs::read_dir(logs.join("version-2"))
        .unwrap()
        .map(|entry| entry.unwrap())
        .find(|entry| entry.file_name().to_str().unwrap().starts_with("log."))
        .expect("txn logs are in dataLogDir");
    assert_eq!(log.metadata().unwrap().len(), 16 + 128 * 1024);
    assert!(node.files("log.").is_empty());
}

#[test]
fn force_sync_controls_fsync() {
    for (value, synced) in [("yes", true), ("no", false)] {
        let mut node = Node::standalone(&format!("forceSync={value}"));
        node.start();
        assert_eq!(node.connect().create("/a", b"").err, 0);
        let fsyncs = node.metric("cnt_fsynctime").unwrap();
        assert_eq!(fsyncs != "0", synced, "{value}: {fsyncs}");
    }
}

#[test]
fn whitelist_restricts_four_letter_words() {
    let mut node = Node::standalone("");
    node.start();
    assert_eq!(node.four_letter("ruok"), "imok");
    let client_port = format!("clientPort={CLIENT_PORT}");
    assert!(node.four_letter("conf").contains(&client_port));
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    std::fs::write(
        node.config_file(),
        text.replace("whitelist=*", "whitelist=srvr, isro"),
    )
    .unwrap();
    node.stop();
    node.start();
    assert_eq!(
        node.four_letter("ruok"),
        "ruok is not executed because it is not in the whitelist.\n"
    );
    assert_eq!(node.four_letter("isro"), "rw");
    assert!(node.four_letter("srvr").contains("Mode: standalone"));
}

#[test]
fn leader_serves_no_makes_leader_reject_clients() {
    let mut ensemble = Ensemble::start(3, "leaderServes=no");
    let mut served = 0;
    for node in &mut ensemble.nodes {
        match Client::connect(&node.address.client()) {
            Ok(mut client) => {
                served += 1;
                assert_eq!(
                    client.create(&format!("/{}", node.address.host), b"").err,
                    0
                );
            }
            Err(_) => drop(node.await_log("now leading")),
        }
    }
    assert_eq!(served, 2, "the leader must not accept clients");
}

#[test]
fn quorum_listen_on_all_ips_binds_wildcard_address() {
    // Every server binds the wildcard address, so each needs its own ports.
    let mut ensemble = Ensemble::new(3, "");
    let hosts: Vec<String> = ensemble
        .nodes
        .iter()
        .map(|node| node.address.host.clone())
        .collect();
    let ports: Vec<[u16; 2]> = ensemble
        .nodes
        .iter()
        .map(|node| node.address.exclusive_ports)
        .collect();
    let members: String = hosts
        .iter()
        .zip(&ports)
        .zip(1..)
        .map(|((host, [quorum, election]), id)| {
            format!("server.{id}={host}:{quorum}:{election};{host}:{CLIENT_PORT}\n")
        })
        .collect();
    for node in &ensemble.nodes {
        node.configure(&format!(
            "quorumListenOnAllIPs=true\n{ENSEMBLE_TIMEOUTS}{members}"
        ));
    }
    for node in &mut ensemble.nodes {
        node.spawn();
    }
    for node in &mut ensemble.nodes {
        node.await_serving();
    }
    // Only the leader opens its quorum port.
    let leader = ensemble.leader();
    TcpStream::connect(("127.0.0.1", ports[leader][0])).expect("bound to every address");
    for [_, election] in ports {
        TcpStream::connect(("127.0.0.1", election)).expect("bound to every address");
    }
    // Without `quorumListenOnAllIPs`, a server binds only its configured address.
    let ensemble = Ensemble::start(3, "");
    let host = &ensemble.nodes[ensemble.leader()].address.host;
    for port in [QUORUM_PORT, ELECTION_PORT] {
        TcpStream::connect((host.as_str(), port)).expect("bound to its own address");
    }
}

/// With `standaloneEnabled=false`, a single server runs as an ensemble of one and has an epoch.
#[test]
fn standalone_disabled_runs_single_server_as_leader() {
    let mut one = Ensemble::start(1, "standaloneEnabled=false");
    assert!(one.nodes[0].four_letter("srvr").contains("Mode: leader"));
    assert_eq!(one.nodes[0].connect().create("/a", b"").err, 0);
    assert_eq!(one.nodes[0].stop(), Some(0));
    assert_eq!(one.nodes[0].start(), zkd::event::ServerState::Leading);
    assert!(one.nodes[0].connect().get("/a").is_some());
    let one = Ensemble::start(1, "");
    assert!(
        one.nodes[0]
            .four_letter("srvr")
            .contains("Mode: standalone")
    );
}

/// The server stops reading from a client that exceeds the limit with pipelined requests. The
/// client still receives every response, in order.
#[test]
fn global_outstanding_limit_keeps_responses_in_order() {
    let mut node = Node::standalone("globalOutstandingLimit=5");
    node.start();
    let mut client = node.connect();
    let mut xids = Vec::new();
    for n in 0..200 {
        let body = crate::client::create_body(&format!("/{n}"), b"", 0);
        xids.push(
            client
                .send(zkd::record::opcode::OpCode::Create, &body)
                .unwrap(),
        );
    }
    for xid in xids {
        let response = client.receive().unwrap();
        assert_eq!((response.xid, response.err), (xid, 0));
    }
    assert_eq!(node.metric("outstanding_requests").as_deref(), Some("0"));
}

#[test]
fn sessionless_connection_times_out() {
    let metrics = until_uninterrupted(|| {
        let mut node = Node::standalone("nio.sessionlessCnxnTimeout=200");
        node.start();
        let mut stream = dial(&node.address.client()).unwrap();
        stream.write_all(&connect_request(10_000)[..3]).unwrap();
        assert_eq!(read_to_close(&mut stream), b"");
        // The short timeout also applies to the connection that requests the metrics.
        let mut stream = dial(&node.address.client()).unwrap();
        stream.write_all(b"mntr").ok()?;
        let metrics = String::from_utf8(read_to_close(&mut stream)).unwrap();
        (!metrics.is_empty()).then_some(metrics)
    });
    let expected = "zk_sessionless_connections_expired\t1";
    assert!(metrics.lines().any(|line| line == expected), "{metrics}");
}

/// Returns how often the client threads of `node` have gone to sleep.
fn client_thread_sleeps(node: &Node) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
    let read = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("status")).ok();
    let statuses = tasks.filter_map(|task| read(task.ok()?));
    let sleeps = |status: String| {
        let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    let statuses = statuses.filter(|status| status.starts_with("Name:\tclients"));
    statuses.filter_map(sleeps).sum()
}

#[test]
fn a_connection_leaves_the_client_threads_only_while_it_writes() {
    let mut node = Node::standalone("nio.numSelectorThreads=2\nforceSync=no");
    node.start();
    let mut client = node.connect();
    client.create("/n", b"");
    for round in 0..20 {
        let mut sleeps = [0; 2];
        let start = std::time::Instant::now();
        for (is_write, sleeps) in [true, false].into_iter().zip(&mut sleeps) {
            for n in 0..200 {
                if n == 100 {
                    *sleeps = client_thread_sleeps(&node);
                }
                match is_write {
                    true => assert_eq!(client.set("/n", &[round]).err, 0),
                    false => assert_eq!(client.get("/n").unwrap().0, [round]),
                }
            }
            *sleeps = client_thread_sleeps(&node) - *sleeps;
        }
        // Without a client, a thread wakes only for timers, and not for each of the 100 writes.
        let for_timers = 10 + 10 * start.elapsed().as_secs();
        assert!(
            sleeps[0] < for_timers.min(90) && sleeps[1] > 0,
            "{sleeps:?}"
        );
    }
}

/// Clients are served the same way on the driver's thread and on separate client threads.
#[test]
fn serves_clients_with_any_number_of_selector_threads() {
    for threads in 0..=2 {
        let mut node = Node::standalone(&format!("nio.numSelectorThreads={threads}"));
        node.start();
        let mut clients: Vec<_> = (0..5).map(|_| node.connect()).collect();
        clients[0].create("/n", b"");
        for (n, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.set("/n", &[u8::try_from(n).unwrap()]).err, 0);
        }
        for client in &mut clients {
            assert_eq!(client.get("/n").unwrap().0, [4]);
        }
        assert_eq!(node.threads_named("clients"), threads);
    }
}
