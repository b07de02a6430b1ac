//! Tests the networks that have links on the real kernel, with real sockets, packets and faults.
//!
//! The tests run over TUN devices, over packet sockets and, unless they send raw packets or inspect
//! namespaces, over the proxy. Those that this host cannot run are listed as skipped.
//!
//! The file has its own `main`, because an unprivileged user can enter a user namespace only while
//! the process has a single thread. Arguments filter the tests by name: `cargo test -p zklab --test
//! netns -- jam`. With `--measure`, it runs no tests and prints the performance of the emulated
//! network instead.

#![expect(
    clippy::print_stdout,
    reason = "a custom test harness that prints its results"
)]

mod acceptance;
mod apps;
#[path = "../background_load/mod.rs"]
mod background_load;
mod dissect;
mod faults;
#[path = "../fixture/mod.rs"]
mod fixture;
mod hosts;
mod lab;
mod members;
mod ports;

use std::cell::Cell;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, ExitCode, Output, Stdio};
use std::time::{Duration, Instant};

use libtest_mimic::{Arguments, Trial};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{Backlog, SockType, SockaddrIn, bind, connect, listen, setsockopt, sockopt};
use nix::unistd::Pid;
use serde_json::Value;
use zkd_proto::prng::Prng;
use zklab::id::NodeId;
use zklab_net::links::link::LinkFaults;
use zklab_net::links::matrix::LinkMatrix;
use zklab_net::links::{NamespacedNetwork, NetKind, Network, enter_user_namespace};

use self::fixture::{LabFixture, parent_of};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const PORT: u16 = 7000;
/// Timeout for packets and state changes. Only a stalled host exceeds it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without a packet after which a test concludes that none will arrive, even on a busy host.
const SILENCE: Duration = Duration::from_millis(300);

/// Options of `up` for frequent pings between servers, with the timeouts of the default tick.
const FREQUENT_PINGS: &str =
    "--tick 200ms --set syncLimit=50 --set initLimit=100 --set maxSessionTimeout=40000";

type Test = (&'static str, fn());

macro_rules! tests {
    ($($test:path,)*) => { &[$((stringify!($test), $test)),*] };
}

const NAMESPACE_TESTS: &[Test] = tests![
    nodes_reach_each_other,
    delay_matches_setting,
    loss_matches_setting,
    duplication_matches_setting,
    reordered_packets_are_overtaken,
    rate_limit_delays_and_drops_packets,
    a_cut_is_one_way_until_healed,
    jam_releases_all_packets_when_healed,
    cut_also_drops_packets_in_flight,
    queued_packets_follow_generated_link_changes,
    corrupt_packets_never_reach_a_reader,
    faults_can_change_during_a_stream,
    change_is_active_when_acknowledged,
    lab::ensemble_runs_in_namespaces,
    lab::exec_runs_in_the_node_namespace,
    lab::kill_9_of_the_supervisor_leaves_nothing,
    faults::reset_aborts_connections_at_both_ends,
    faults::cut_can_be_limited_to_server_ports,
    acceptance::link_faults_and_partitions_are_accurate,
    acceptance::kill_9_at_random_moments_leaves_nothing,
    apps::application_has_its_own_links,
    hosts::consumer_reaches_a_provider_at_its_registered_address,
];

const COMMON_TESTS: &[Test] = tests![
    lab::links_are_set_shown_and_reset,
    lab::isolated_leader_is_replaced_and_rejoins,
    lab::invalid_faults_are_rejected,
    faults::failed_host_sends_no_packets,
    faults::every_fault_can_be_healed_by_id,
    faults::partition_can_include_clients,
    faults::firewall_blocks_only_new_inbound_connections,
    faults::flap_toggles_the_partition,
    faults::profiles_and_traces_are_followed,
    apps::outside_clients_can_be_delayed_and_partitioned,
    hosts::all_programs_get_their_own_proc_and_the_same_variables,
    hosts::application_is_cut_off_from_servers_peers_or_everything,
    hosts::statically_linked_program_belongs_to_its_application,
    hosts::checks_and_workload_reach_a_service,
    hosts::relay_has_one_port_at_all_servers,
    dissect::election_phases_come_from_packets_and_add_up,
    dissect::held_proposal_is_not_committed,
    dissect::messages_can_be_held_and_dropped,
    members::added_node_gets_links_and_can_be_removed,
    members::pcap_records_packets_and_drops,
    ports::every_port_follows_the_state_of_its_node,
    ports::zkd_top_reaches_a_node_at_both_client_addresses,
    ports::applications_and_exec_use_their_own_links,
];

/// Returns the tests that run on a kind of network.
fn tests_of(kind: NetKind) -> Vec<(String, fn())> {
    let own: &[Test] = match kind {
        // On many hosts, only root can open /dev/net/tun.
        NetKind::Packet => tests![members::unprivileged_user_can_add_and_remove_nodes,],
        NetKind::Proxy => tests![
            members::active_faults_apply_to_added_nodes,
            hosts::fault_that_the_proxy_cannot_inject_is_rejected,
            hosts::cut_of_unused_links_is_inconclusive,
            hosts::datagrams_reach_an_application,
            hosts::programs_get_long_sessions,
            ports::settings_keep_all_faults_but_corruption,
        ],
        _ => &[],
    };
    let raw = if kind.has_namespaces() {
        NAMESPACE_TESTS
    } else {
        &[]
    };

    // scripts/test selects the tests with the prefix `tun::common::` for its second tier.
    let groups = [("", raw), ("common::", COMMON_TESTS), ("", own)];
    let named = groups.into_iter().flat_map(|(prefix, tests)| {
        tests
            .iter()
            .map(move |(name, test)| (format!("{prefix}{name}"), *test))
    });
    named.collect()
}

/// Returns what this host lacks for a kind of network.
fn missing_feature(kind: NetKind, has_namespaces: bool) -> Option<&'static str> {
    match kind {
        NetKind::Tun | NetKind::Packet if !has_namespaces => Some("network namespaces"),
        NetKind::Tun if File::options().write(true).open("/dev/net/tun").is_err() => {
            Some("/dev/net/tun")
        }
        _ => None,
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("--echo") => return acceptance::echo(),
        Some("--listen") => return hosts::listen(&args[1]),
        Some("--provide") => return hosts::provide(),
        Some("--ping") => return acceptance::ping(&args[1], args[2].parse().unwrap()),
        Some("--expect-silence") => return apps::expect_silence(&args[1]),
        _ => {}
    }
    // The system's `unshare` decides, so that a fault in zklab cannot make its own tests skip.
    let unshare = Command::new("sh")
        .args(["-c", "unshare -npf true || unshare -rnpf true"])
        .output();
    let has_namespaces = unshare.unwrap().status.success();
    if has_namespaces {
        enter_user_namespace().unwrap();
    }
    if args.iter().any(|arg| arg == "--measure") {
        for kind in [NetKind::Tun, NetKind::Packet] {
            if missing_feature(kind, has_namespaces).is_none() {
                KIND.set(Some(kind));
                println!("{kind}:");
                measure();
            }
        }
        return ExitCode::SUCCESS;
    }
    let mut arguments = Arguments::from_args();
    // Each test keeps a thread of the emulator busy. nextest has the same limit.
    arguments.test_threads = Some(arguments.test_threads.unwrap_or(2).min(2));
    let mut trials = Vec::new();
    for kind in [NetKind::Tun, NetKind::Packet, NetKind::Proxy] {
        let missing = missing_feature(kind, has_namespaces);
        for (name, test) in tests_of(kind) {
            if let Some(missing) = missing.filter(|_| !arguments.list) {
                println!("skipped: {kind}::{name} needs {missing}");
            }
            let trial = Trial::test(format!("{kind}::{name}"), move || {
                KIND.set(Some(kind));
                test();
                Ok(())
            });
            trials.push(trial.with_ignored_flag(missing.is_some()));
        }
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}

// Helpers.

/// Returns the network kind under test. Every test runs once with each kind.
fn kind() -> NetKind {
    KIND.get().expect("only the thread of a test has a kind")
}

thread_local! {
    static KIND: Cell<Option<NetKind>> = const { Cell::new(None) };
}

fn three_nodes() -> NamespacedNetwork {
    NamespacedNetwork::create(kind(), &[N1, N2, N3], 0x8f21c0)
        .unwrap_or_else(|failure| panic!("{failure}; {}", failure.hint.clone().unwrap_or_default()))
}

fn socket_addr(net: &NamespacedNetwork, node: NodeId, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(net.address(node), port)
}

/// Returns a UDP socket in the namespace of `node` that is connected to `other`.
fn udp(net: &NamespacedNetwork, node: NodeId, other: NodeId) -> UdpSocket {
    let socket = net.socket(node, SockType::Datagram).unwrap();
    bind(
        std::os::fd::AsRawFd::as_raw_fd(&socket),
        &SockaddrIn::from(socket_addr(net, node, PORT)),
    )
    .unwrap();
    let socket = UdpSocket::from(socket);
    socket.connect(socket_addr(net, other, PORT)).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket
}

/// Opens a TCP connection from n1 to n2 and returns both ends.
fn tcp(net: &NamespacedNetwork) -> (TcpStream, TcpStream) {
    let server = net.socket(N2, SockType::Stream).unwrap();
    let fd = std::os::fd::AsRawFd::as_raw_fd(&server);
    setsockopt(&server, sockopt::ReuseAddr, &true).unwrap();
    bind(fd, &SockaddrIn::from(socket_addr(net, N2, PORT))).unwrap();
    listen(&server, Backlog::new(1).unwrap()).unwrap();
    let client = net.socket(N1, SockType::Stream).unwrap();
    let fd = std::os::fd::AsRawFd::as_raw_fd(&client);
    connect(fd, &SockaddrIn::from(socket_addr(net, N2, PORT))).unwrap();
    let (server, _) = TcpListener::from(server).accept().unwrap();
    let client = TcpStream::from(client);
    for stream in [&client, &server] {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    }
    (client, server)
}

/// Changes the links and waits until the change is active.
fn change_links(net: &NamespacedNetwork, change_links: impl FnOnce(&mut LinkMatrix)) -> u64 {
    net.links()
        .unwrap()
        .change_links(change_links)
        .blocking_recv()
        .unwrap()
}

/// Waits until the emulator has counted all delivered packets. Its counters lag behind delivery.
fn settle(net: &NamespacedNetwork) {
    change_links(net, |_| ());
}

/// Waits until the emulator has read all packets that n1 has sent. It reads them in order, so this
/// sends one more, over the fault-free link n1>n3.
fn flush_n1(net: &NamespacedNetwork) {
    let address = socket_addr(net, N3, PORT);
    let receiver = net.socket(N3, SockType::Datagram).unwrap();
    let fd = std::os::fd::AsRawFd::as_raw_fd(&receiver);
    bind(fd, &SockaddrIn::from(address)).unwrap();
    let receiver = UdpSocket::from(receiver);
    receiver.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let sender = UdpSocket::from(net.socket(N1, SockType::Datagram).unwrap());
    sender.send_to(b"x", address).unwrap();
    receiver.recv(&mut [0; 1]).unwrap();
}

/// Calls `attempt` until it returns true. Panics after `WAIT_TIMEOUT`.
#[track_caller]
fn retry_until(goal: &str, mut attempt: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !attempt() {
        assert!(Instant::now() < deadline, "timed out waiting until {goal}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Sets the faults of the link n1>n2.
fn set_faults(net: &NamespacedNetwork, faults: LinkFaults) {
    change_links(net, |matrix| *matrix.link_mut(0, 1) = faults);
}

/// Sends numbered packets and returns the numbers that arrive, in arrival order. Packets are sent
/// in small groups, so that only the emulator's queue can overflow.
fn send_numbers(net: &NamespacedNetwork, from: &UdpSocket, to: &UdpSocket, count: u32) -> Vec<u32> {
    use nix::sys::socket::{setsockopt, sockopt};
    // After a stall, the emulator delivers all queued packets at once.
    let buffer_size = 8 << 20;
    let forced = setsockopt(to, sockopt::RcvBufForce, &buffer_size);
    forced
        .or_else(|_| setsockopt(to, sockopt::RcvBuf, &buffer_size))
        .unwrap();
    to.set_nonblocking(true).unwrap();
    let mut arrived = Vec::new();
    let mut drain = || {
        let mut number = [0; 4];
        while let Ok(4) = to.recv(&mut number) {
            arrived.push(u32::from_be_bytes(number));
        }
    };
    for number in 0..count {
        from.send(&number.to_be_bytes()).unwrap();
        if number % 20 == 19 {
            std::thread::sleep(Duration::from_micros(500));
            drain();
        }
        if number % 1000 == 999 || number + 1 == count {
            flush_n1(net);
        }
    }
    std::thread::sleep(SILENCE);
    // All delayed packets are due now, and the emulator delivers those between any two changes.
    settle(net);
    settle(net);
    drain();
    to.set_nonblocking(false).unwrap();
    arrived
}

/// Asserts that `count` is within the 99.9 % interval of a binomial distribution.
#[track_caller]
fn assert_binomial(count: usize, trials: u32, probability: f64) {
    let mean = f64::from(trials) * probability;
    let bound = 3.29 * (mean * (1.0 - probability)).sqrt();
    let count = count as f64;
    assert!(
        (count - mean).abs() <= bound,
        "{count} of {trials}, {mean} ± {bound} expected"
    );
}

fn receives_nothing(socket: &UdpSocket) -> bool {
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    let result = socket.recv(&mut [0; 64]);
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    matches!(result, Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

// Measurements (`--measure`).

fn measure() {
    let ids: Vec<NodeId> = (1..=5).map(NodeId).collect();
    let mut create_times = samples(20, || {
        let begin = Instant::now();
        let net = NamespacedNetwork::create(kind(), &ids, 1).unwrap();
        let took = begin.elapsed();
        drop(net);
        took
    });
    println!(
        "five namespaces with links: {}",
        percentiles(&mut create_times)
    );
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let echo = std::thread::spawn(move || {
        let mut byte = [1];
        while byte[0] != 0 {
            b.recv(&mut byte).unwrap();
            b.send(&byte).unwrap();
        }
    });
    let ping = |byte: u8| {
        let begin = Instant::now();
        a.send(&[byte]).unwrap();
        a.recv(&mut [0]).unwrap();
        begin.elapsed()
    };
    let mut clean = samples(2000, || ping(1));
    println!("ping over a clean link: {}", percentiles(&mut clean));
    set_delay_both_ways(&net, 1000);
    let mut slow = samples(200, || ping(1));
    println!("ping with 1 ms each way: {}", percentiles(&mut slow));
    set_delay_both_ways(&net, 0);
    ping(0);
    echo.join().unwrap();
    let mut changes = samples(1000, || {
        let begin = Instant::now();
        change_links(&net, |matrix| matrix.link_mut(0, 1).cut ^= true);
        begin.elapsed()
    });
    println!("time to apply a link change: {}", percentiles(&mut changes));
    println!("TCP over a clean link: {:.2} Gbit/s", throughput(&net));
    let faults = LinkFaults {
        loss: 1e-9,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    println!("TCP in real packets: {:.2} Gbit/s", throughput(&net));
}

fn samples(count: usize, one: impl FnMut() -> Duration) -> Vec<Duration> {
    std::iter::repeat_with(one).take(count).collect()
}

fn percentiles(samples: &mut [Duration]) -> String {
    samples.sort();
    let at = |part: usize| samples[(samples.len() - 1) * part / 100];
    format!("min {:?} · p50 {:?} · p99 {:?}", at(0), at(50), at(99))
}

fn set_delay_both_ways(net: &NamespacedNetwork, delay_us: u64) {
    change_links(net, |matrix| {
        matrix.link_mut(0, 1).delay_us = delay_us;
        matrix.link_mut(1, 0).delay_us = delay_us;
    });
}

/// Returns the throughput of one TCP stream over 2 s, in Gbit/s.
fn throughput(net: &NamespacedNetwork) -> f64 {
    let (mut client, mut server) = tcp(net);
    let reader = std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 20];
        let (begin, mut total) = (Instant::now(), 0);
        while let Ok(count @ 1..) = server.read(&mut buffer) {
            total += count;
        }
        total as f64 * 8.0 / begin.elapsed().as_secs_f64() / 1e9
    });
    let block = vec![7; 1 << 20];
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(2) {
        client.write_all(&block).unwrap();
    }
    drop(client);
    reader.join().unwrap()
}

// Link tests.

fn nodes_reach_each_other() {
    let net = three_nodes();
    for (from, to) in [(N1, N2), (N2, N3), (N3, N1)] {
        let (a, b) = (udp(&net, from, to), udp(&net, to, from));
        a.send(b"hello").unwrap();
        let mut text = [0; 9];
        assert_eq!(b.recv(&mut text).unwrap(), 5);
        assert_eq!(&text[..5], b"hello");
    }
    settle(&net);
    let links = net.links().unwrap();
    assert_eq!(links.traffic(0, 1).sent, 1);
    assert_eq!(links.traffic(1, 0).sent, 0);
}

fn delay_matches_setting() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    for delay_ms in [5, 25] {
        let faults = LinkFaults {
            delay_us: delay_ms * 1000,
            ..LinkFaults::default()
        };
        set_faults(&net, faults);
        let expected = Duration::from_millis(delay_ms);
        // A busy host delays some packets further, but no packet may arrive early.
        let is_on_time = || {
            let begin = Instant::now();
            a.send(b"x").unwrap();
            b.recv(&mut [0; 1]).unwrap();
            let took = begin.elapsed();
            assert!(took >= expected, "{took:?} is early");
            took < expected + Duration::from_millis(1)
        };
        let on_time = (0..40).filter(|_| is_on_time()).count();
        retry_until("a packet is on time", || on_time > 0 || is_on_time());
    }
}

fn loss_matches_setting() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    for (loss, burst) in [(0.1, 0.0), (0.01, 0.0), (0.2, 4.0)] {
        let faults = LinkFaults {
            loss,
            burst,
            ..LinkFaults::default()
        };
        set_faults(&net, faults);
        let lost = 4000 - send_numbers(&net, &a, &b, 4000).len();
        if burst == 0.0 {
            assert_binomial(lost, 4000, loss);
        } else {
            assert!((600..1000).contains(&lost), "{lost} of 4000, 800 expected");
        }
    }
}

fn duplication_matches_setting() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let faults = LinkFaults {
        duplicate: 0.05,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    let arrived = send_numbers(&net, &a, &b, 2000);
    assert_binomial(arrived.len() - 2000, 2000, 0.05);
}

fn reordered_packets_are_overtaken() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let faults = LinkFaults {
        reorder: 0.1,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    let arrived = send_numbers(&net, &a, &b, 2000);
    assert_eq!(arrived.len(), 2000);
    let overtaken = arrived.windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(overtaken > 20, "{overtaken}");
}

fn rate_limit_delays_and_drops_packets() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let faults = LinkFaults {
        rate_bps: 10_000_000,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    retry_until("a burst takes less than 400 ms", || {
        let begin = Instant::now();
        for _ in 0..50 {
            a.send(&[7; 972]).unwrap();
        }
        for _ in 0..50 {
            assert_eq!(b.recv(&mut [0; 1500]).unwrap(), 972);
        }
        // 50 packets of 1,000 bytes take 40 ms at 10 Mbit/s.
        let took = begin.elapsed();
        assert!(took >= Duration::from_millis(40), "{took:?}");
        took < Duration::from_millis(400)
    });
    let begin = Instant::now();
    for _ in 0..200 {
        a.send(&[7; 972]).unwrap();
    }
    flush_n1(&net);
    // The queue holds 64 KiB, and one packet leaves it every 800 µs while the rest are being sent.
    let most = 67 + begin.elapsed().as_micros() / 800;
    for _ in 0..60 {
        b.recv(&mut [0; 1500]).unwrap();
    }
    let mut arrived = 60;
    while !receives_nothing(&b) {
        arrived += 1;
    }
    assert!(arrived <= most, "{arrived}, at most {most}");
}

fn a_cut_is_one_way_until_healed() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let faults = LinkFaults {
        cut: true,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    a.send(b"lost").unwrap();
    flush_n1(&net);
    assert!(receives_nothing(&b));
    b.send(b"back").unwrap();
    assert_eq!(a.recv(&mut [0; 4]).unwrap(), 4);
    assert_eq!(net.links().unwrap().traffic(0, 1).dropped, 1);
    set_faults(&net, LinkFaults::default());
    assert_eq!(net.links().unwrap().traffic(0, 1).first_us, 0);
    a.send(b"arrives").unwrap();
    assert_eq!(b.recv(&mut [0; 7]).unwrap(), 7);
    settle(&net);
    assert!(net.links().unwrap().traffic(0, 1).first_us > 0);
}

fn jam_releases_all_packets_when_healed() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let faults = LinkFaults {
        jam: true,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    for number in 0..10_u8 {
        a.send(&[number]).unwrap();
    }
    flush_n1(&net);
    assert!(receives_nothing(&b));
    assert_eq!(net.links().unwrap().traffic(0, 1).held, 10);
    set_faults(&net, LinkFaults::default());
    for number in 0..10_u8 {
        let mut byte = [0];
        b.recv(&mut byte).unwrap();
        assert_eq!(byte[0], number);
    }
    assert_eq!(net.links().unwrap().traffic(0, 1).held, 0);
}

fn cut_also_drops_packets_in_flight() {
    retry_until("the cut precedes the delivery", try_cut_in_flight);
}

/// Checks that a cut drops a delayed packet. Returns false if the packet was due before the cut.
fn try_cut_in_flight() -> bool {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    let mut faults = LinkFaults {
        delay_us: 200_000,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    let due = Instant::now() + Duration::from_micros(faults.delay_us);
    a.send(b"in flight").unwrap();
    flush_n1(&net);
    faults.cut = true;
    set_faults(&net, faults);
    if Instant::now() >= due {
        return false;
    }
    let dropped = || net.links().unwrap().traffic(0, 1).dropped;
    retry_until("the packet is dropped", || dropped() > 0);
    assert!(receives_nothing(&b));
    assert_eq!(dropped(), 1);
    true
}

/// The proxy has the same test for its streams, among its unit tests.
fn queued_packets_follow_generated_link_changes() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    for seed in 0..30 {
        let mut prng = Prng::new(seed);
        let count = 1 + prng.below(8);
        for number in 0..count {
            // Each of these faults keeps a packet for minutes at least.
            let faults = LinkFaults {
                delay_us: prng.below(2) * 3_600_000_000,
                rate_bps: prng.below(3),
                jam: prng.below(4) == 0,
                ..LinkFaults::default()
            };
            set_faults(&net, faults);
            a.send(&number.to_be_bytes()).unwrap();
            flush_n1(&net);
        }
        let last = LinkFaults {
            delay_us: prng.below(2) * 1000,
            rate_bps: prng.below(2) * 10_000_000,
            ..LinkFaults::default()
        };
        set_faults(&net, last);
        for number in 0..count {
            let mut packet = [0; 8];
            assert!(b.recv(&mut packet).is_ok(), "seed {seed}");
            assert_eq!(u64::from_be_bytes(packet), number, "seed {seed}");
        }
    }
}

/// Streams random bytes from n1 to n2 and asserts that they arrive intact. Calls `meanwhile`
/// halfway through.
fn check_stream(net: &NamespacedNetwork, count: usize, meanwhile: impl FnOnce()) {
    let (mut client, mut server) = tcp(net);
    let mut prng = Prng::new(5);
    let bytes: Vec<u8> = (0..count / 8)
        .flat_map(|_| prng.next_u64().to_be_bytes())
        .collect();
    let expected = bytes.clone();
    let reader = std::thread::spawn(move || {
        let mut got = Vec::new();
        server.read_to_end(&mut got).unwrap();
        assert!(
            got == expected,
            "received {} of {} bytes, or different bytes",
            got.len(),
            expected.len()
        );
    });
    let (first, second) = bytes.split_at(bytes.len() / 2);
    client.write_all(first).unwrap();
    meanwhile();
    client.write_all(second).unwrap();
    drop(client);
    reader.join().unwrap();
}

fn corrupt_packets_never_reach_a_reader() {
    let net = three_nodes();
    let faults = LinkFaults {
        corrupt: 0.05,
        ..LinkFaults::default()
    };
    set_faults(&net, faults);
    check_stream(&net, 1 << 20, || ());
    // Confirms that corruption really happens: at a rate of 100 %, no packet arrives.
    let all = LinkFaults {
        corrupt: 1.0,
        ..LinkFaults::default()
    };
    set_faults(&net, all);
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    assert!(send_numbers(&net, &a, &b, 100).is_empty());
}

fn faults_can_change_during_a_stream() {
    let net = three_nodes();
    let faults = LinkFaults {
        loss: 0.01,
        duplicate: 0.01,
        reorder: 0.01,
        ..LinkFaults::default()
    };
    check_stream(&net, 8 << 20, || set_faults(&net, faults));
    let dropped = net.links().unwrap().traffic(0, 1).dropped;
    assert!(
        dropped > 0,
        "the fault must affect the second half of the stream"
    );
    check_after_heal(&net);
}

/// Clears the faults, which lets the device send large segments again, and checks that a second
/// stream arrives intact and without a dropped packet.
fn check_after_heal(net: &NamespacedNetwork) {
    set_faults(net, LinkFaults::default());
    let before = net.links().unwrap().traffic(0, 1);
    check_stream(net, 1 << 20, || ());
    let after = net.links().unwrap().traffic(0, 1);
    assert!(after.sent > before.sent);
    assert_eq!(after.dropped, before.dropped);
}

fn change_is_active_when_acknowledged() {
    let net = three_nodes();
    let (a, b) = (udp(&net, N1, N2), udp(&net, N2, N1));
    for round in 0..200 {
        change_links(&net, |matrix| {
            for (from, to) in matrix.pairs() {
                matrix.link_mut(from, to).cut = true;
            }
        });
        a.send(&[round]).unwrap();
        retry_until("the packet is dropped", || {
            net.links().unwrap().traffic(0, 1).dropped > u64::from(round)
        });
        change_links(&net, |matrix| *matrix = LinkMatrix::fault_free(3));
        a.send(&[round]).unwrap();
        b.recv(&mut [0; 1]).unwrap();
    }
    flush_n1(&net);
    let traffic = net.links().unwrap().traffic(0, 1);
    assert_eq!((traffic.sent, traffic.dropped), (200, 200));
}
