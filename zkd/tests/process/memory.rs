//! Memory use while servers synchronize, write snapshots and restore.
//!
//! These tests set the soft limit and compare each process's peak with the memory that a container
//! with that default would have. `scripts/checks/memory-limits` does the same in real cgroups.

use std::io::{Read, Seek, SeekFrom, Write};
use std::net::TcpStream;

use nix::sys::signal::Signal;
use zkd::event::{PeerEvent, SyncMode};
use zkd::jute::Record;
use zkd::record::opcode::OpCode;
use zkd::record::proto::SetDataRequest;
use zkd_proto::prng::Prng;

use crate::admin::{enable_admin, exchange};
use crate::client::{Client, create_body};
use crate::harness::{ADMIN_PORT, CLIENT_PORT, Ensemble, Node, WAIT_TIMEOUT, retry};

const MIB: usize = 1 << 20;
const SOFT_LIMIT: usize = 72 * MIB;
const HARD_LIMIT: usize = 96 * MIB;
const ZNODE_BYTES: usize = MIB / 2;
const QUOTA_EXCEEDED: i32 = -125;
/// Text in the server log that marks the end of recovery.
const RECOVERED: &str = "transaction log replayed";

fn config() -> String {
    format!("memorySoftLimitBytes={SOFT_LIMIT}\nforceSync=no\npreAllocSize=1024\n")
}

/// Creates znodes until the soft limit is reached, and returns their number.
fn fill(node: &Node) -> usize {
    let (mut client, data) = (node.connect(), vec![1; ZNODE_BYTES]);
    for count in 0..HARD_LIMIT / ZNODE_BYTES {
        match client.create(&format!("/{count}"), &data).err {
            0 => {}
            QUOTA_EXCEEDED => {
                let is_mostly_data = count * ZNODE_BYTES > SOFT_LIMIT / 3 * 2;
                assert!(is_mostly_data, "only {count} znodes were admitted");
                return count;
            }
            err => panic!("create failed with {err}"),
        }
    }
    panic!("no create was rejected");
}

fn overwrite(node: &Node, count: usize) {
    let (mut client, data) = (node.connect(), vec![2; ZNODE_BYTES]);
    for number in 0..count {
        assert_eq!(client.set(&format!("/{number}"), &data).err, 0);
    }
}

/// Asserts that the process, without its mapped files, has never exceeded [`HARD_LIMIT`].
fn assert_within_limit(node: &Node, situation: &str) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let bytes = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        let kib = line.unwrap().trim().strip_suffix(" kB").unwrap();
        kib.parse::<usize>().unwrap() << 10
    };
    let peak = bytes("VmHWM:") - bytes("RssFile:");
    assert!(peak < HARD_LIMIT, "{situation}: {} MiB", peak / MIB);
}

fn assert_caught_up(node: &Node, leader: &Node, situation: &str) {
    let mut clients = [node.connect(), leader.connect()];
    clients.iter_mut().for_each(|client| client.sync("/"));
    assert_eq!(node.metric("tree_digest"), leader.metric("tree_digest"));
    assert_within_limit(node, situation);
    assert_within_limit(leader, situation);
}

/// Waits for a restarted server's recovery, and then for its synchronization.
fn await_sync(node: &mut Node) -> SyncMode {
    node.await_log(RECOVERED);
    node.await_event(|event| match event {
        PeerEvent::Sync { mode, .. } => Some(*mode),
        _ => None,
    })
}

#[test]
fn a_full_ensemble_survives_a_snap_a_stalled_follower_and_a_trunc() {
    // However long the writes and the SNAP take, the leader must keep the lagging follower.
    let config = format!("{}syncLimit=300\ninitLimit=300\n", config());
    let mut ensemble = Ensemble::start(3, &config);
    let leader_index = ensemble.leader();
    ensemble.nodes.rotate_left(leader_index);
    let [leader, lagging, other] = &mut ensemble.nodes[..] else {
        unreachable!("there are three servers")
    };
    let count = fill(leader);
    assert_caught_up(lagging, leader, "filled");

    lagging.kill();
    // Less than a third of the tree, but more than a learner may hold in memory.
    overwrite(leader, count / 4);
    lagging.spawn();
    assert_eq!(await_sync(lagging), SyncMode::Diff);
    lagging.await_serving();
    assert_caught_up(lagging, leader, "DIFF");

    lagging.kill();
    overwrite(leader, count / 2);
    lagging.spawn();
    assert_eq!(await_sync(lagging), SyncMode::Snap);
    overwrite(leader, count / 2);
    lagging.await_serving();
    assert_caught_up(lagging, leader, "SNAP");

    lagging.signal(Signal::SIGSTOP);
    overwrite(leader, count);
    lagging.signal(Signal::SIGCONT);
    // A handshake waits behind the follower's backlog, and can time out there.
    retry(|| Client::connect(&lagging.address.client()).ok());
    assert_caught_up(lagging, leader, "stalled follower");

    log_without_quorum(leader, [lagging, other]);
    lagging.spawn();
    other.spawn();
    lagging.await_log(RECOVERED);
    other.await_log(RECOVERED);
    lagging.await_serving();
    other.await_serving();
    leader.spawn();
    assert_eq!(await_sync(leader), SyncMode::Trunc);
    leader.await_serving();
    assert_caught_up(leader, other, "restart and TRUNC");
}

/// Returns true if `text` is near the end of a transaction log, allowing for preallocated space.
fn has_logged_recently(node: &Node, text: &str) -> bool {
    node.files("log.").iter().rev().any(|path| {
        let mut file = std::fs::File::open(path).unwrap();
        let start = file
            .metadata()
            .unwrap()
            .len()
            .saturating_sub(3 * MIB as u64);
        file.seek(SeekFrom::Start(start)).unwrap();
        let mut tail = Vec::new();
        file.read_to_end(&mut tail).unwrap();
        String::from_utf8_lossy(&tail).contains(text)
    })
}

/// Makes the leader log a write that no follower gets, and kills all three.
fn log_without_quorum(leader: &mut Node, followers: [&mut Node; 2]) {
    let mut client = leader.connect();
    for follower in &followers {
        follower.connect().sync("/");
    }
    for follower in &followers {
        follower.signal(Signal::SIGSTOP);
    }
    let marker = "never committed";
    let request = SetDataRequest {
        path: "/0".to_owned(),
        data: Some(marker.as_bytes().into()),
        version: -1,
    };
    let batches = || leader.metric("cnt_sync_processor_batch_size").unwrap();
    let (before, started) = (batches(), std::time::Instant::now());
    client.send(OpCode::SetData, &request.to_vec()).unwrap();
    // The count alone can also rise for an earlier txn, which the followers logged first.
    while batches() == before || !has_logged_recently(leader, marker) {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{}", leader.log());
    }
    leader.kill();
    followers.into_iter().for_each(Node::kill);
}

#[test]
fn a_restore_that_does_not_fit_beside_the_tree_is_rejected() {
    let mut node = Node::standalone(&config());
    enable_admin(&node, "");
    node.start();
    fill(&node);
    let admin = |line, body: &[u8]| {
        let stream = TcpStream::connect((node.address.host.as_str(), ADMIN_PORT)).unwrap();
        exchange(stream, line, "Authorization: digest super:test\r\n", body)
    };
    let snapshot = admin("GET /commands/snapshot?streaming=false", b"");
    assert_eq!(snapshot.status, 200, "{}", snapshot.text());
    assert_within_limit(&node, "snapshot");
    let files = node.files("snapshot.");
    let bytes = std::fs::read(files.last().unwrap()).unwrap();
    let response = admin("POST /commands/restore", &bytes);
    assert_eq!(response.status, 413, "{}", response.text());
    assert_within_limit(&node, "restore");
    assert!(node.connect().get("/0").is_some());
}

/// Sends creates, `depth` at a time, until one is rejected. Returns the number of znodes.
fn fill_pipelined(node: &Node, client: &mut Client, data: &[u8], depth: usize) -> usize {
    for sent in (0..).step_by(depth) {
        let codes: Result<Vec<_>, std::io::Error> = (|| {
            for number in sent..sent + depth {
                client.send(OpCode::Create, &create_body(&format!("/{number}"), data, 0))?;
            }
            (0..depth).map(|_| Ok(client.receive()?.err)).collect()
        })();
        let codes = codes.unwrap_or_else(|error| panic!("{error}: {}", node.log()));
        if let Some(index) = codes.iter().position(|code| *code != 0) {
            assert_eq!(codes[index], QUOTA_EXCEEDED);
            return sent + index;
        }
    }
    unreachable!("the range is endless")
}

#[test]
fn a_resource_limit_rejects_creates_of_any_size_and_rate_before_an_allocation_fails() {
    let mut prng = Prng::new(1);
    for size_log2 in [11, 15, 19] {
        let size = prng.between(1 << size_log2, 1_000_000.min(2 << size_log2)) as usize;
        let depth = prng.between(1, 200) as usize;
        let mut node = Node::standalone("");
        // With so little memory, the threads' stacks alone exceed the reserve.
        node.spawn_after("ulimit -c 0 && ulimit -d 57344");
        node.await_serving();

        let mut client = node.connect();
        let count = fill_pipelined(&node, &mut client, &vec![1; size], depth);
        assert!(count * size > 4 * MIB, "{count} znodes of {size} bytes");
        assert!(client.get("/0").is_some());
    }
}

#[test]
fn no_thread_reserves_address_space_under_a_limit_on_it() {
    // Whether a thread allocates before the allocator is configured would depend on scheduling.
    for _ in 0..8 {
        let mut node = Node::standalone("forceSync=no");
        node.spawn_after("ulimit -c 0 && ulimit -v 524288");
        node.await_serving();

        let maps = std::fs::read_to_string(format!("/proc/{}/maps", node.pid())).unwrap();
        for line in maps.lines().filter(|line| line.contains(" ---p ")) {
            let mut addresses = line.split(['-', ' ']);
            let mut next = || usize::from_str_radix(addresses.next().unwrap(), 16).unwrap();
            let start = next();
            assert!(next() - start < 4 * MIB, "not a guard page: {line}");
        }
    }
}

#[test]
fn the_soft_limit_and_its_metric_follow_the_limit_of_a_running_process() {
    let mut node = Node::standalone("");
    let host = node.address.host.clone();
    node.configure(&format!(
        "clientPort={CLIENT_PORT}\nclientPortAddress={host}\nmetricsProvider.httpHost={host}\n\
         metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"
    ));
    node.start();
    // Unlike a cgroup's limit, a resource limit can be changed without privileges.
    for limit in [900 * MIB, 1000 * MIB] {
        let mut prlimit = std::process::Command::new("prlimit");
        prlimit.args([format!("--pid={}", node.pid()), format!("--data={limit}:")]);
        assert!(prlimit.status().unwrap().success());
        let soft_limit = limit / 10 * 9;
        node.await_log(&format!("memorySoftLimitBytes is now {soft_limit}"));
        let mut stream = TcpStream::connect(format!("{host}:7000")).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        let page = std::io::read_to_string(stream).unwrap();
        assert!(page.contains(&format!("\nzkd_memory_soft_limit_bytes {soft_limit}\n")));
        let gauge = |name| {
            let name = format!("zkd_client_memory_{name} ");
            let value = page.lines().find_map(|line| line.strip_prefix(&name));
            value.unwrap().parse::<u64>().unwrap()
        };
        assert!(gauge("limit_bytes") > 1 << 20 && gauge("used_bytes") + gauge("waiters") == 0);
    }
}
