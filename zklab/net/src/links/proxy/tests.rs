//! Tests the proxy with real sockets, between two nodes.

use std::io::{ErrorKind, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use zkd_proto::prng::Prng;

use super::*;
use crate::links::link::LinkFaults;
use crate::links::port_forward::LocalhostPorts;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const SILENCE: Duration = Duration::from_millis(100);

/// A network in which n2 listens on its quorum port.
struct Fixture {
    listener: Option<TcpListener>,
    net: ProxyNetwork,
    _runtime: tokio::runtime::Runtime,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let _inside = runtime.enter();
        let ports = PortRequest {
            localhost: LocalhostPorts::None,
            others: Vec::new(),
        };
        let net = ProxyNetwork::create(&NODES, &ports, seed).unwrap();
        let address = SocketAddrV4::new(net.address(NODES[1]), QUORUM_PORT);
        let listener = Some(TcpListener::bind(net.routes.server_address(address)).unwrap());
        let fixture = Self {
            listener,
            net,
            _runtime: runtime,
        };
        fixture.set(0, 1, LinkFaults::default());
        fixture
    }

    fn set(&self, from: usize, to: usize, faults: LinkFaults) {
        let changed = self
            .net
            .emulator
            .change_links(|matrix| *matrix.link_mut(from, to) = faults);
        changed.blocking_recv().unwrap();
    }

    fn dial(&self, from: usize, timeout: Duration) -> io::Result<TcpStream> {
        let to = (self.net.address(NODES[1]), QUORUM_PORT).into();
        TcpStream::connect_timeout(&self.net.route(from, to)?, timeout)
    }

    /// Connects n1 to n2, and returns both ends once bytes flow.
    fn connect(&self) -> [TcpStream; 2] {
        let mut client = self.dial(0, WAIT_TIMEOUT).unwrap();
        let (mut server, peer) = self.listener.as_ref().unwrap().accept().unwrap();
        assert_eq!(peer.ip(), self.net.address(NODES[0]));
        client.write_all(b"x").unwrap();
        assert_eq!(read(&mut server, WAIT_TIMEOUT), Ok(1));
        [client, server]
    }
}

fn cut() -> LinkFaults {
    LinkFaults {
        cut: true,
        ..LinkFaults::default()
    }
}

fn read(stream: &mut TcpStream, timeout: Duration) -> Result<usize, ErrorKind> {
    stream.set_read_timeout(Some(timeout)).unwrap();
    stream.read(&mut [0; 64]).map_err(|error| error.kind())
}

fn random_faults(prng: &mut Prng) -> LinkFaults {
    let mut sometimes = |limit| {
        if prng.below(3) == 0 {
            prng.below(limit)
        } else {
            0
        }
    };
    LinkFaults {
        cut: sometimes(2) == 1,
        jam: sometimes(2) == 1,
        delay_us: sometimes(5000),
        jitter_us: sometimes(3000),
        loss: sometimes(30) as f64 / 100.0,
        duplicate: sometimes(30) as f64 / 100.0,
        reorder: sometimes(30) as f64 / 100.0,
        rate_bps: sometimes(100) * 1_000_000,
        queue_bytes: prng.below(100_000),
        ..LinkFaults::default()
    }
}

#[test]
fn streams_stay_intact_while_random_faults_change() {
    for seed in 0..6 {
        let (lab, mut prng) = (Fixture::new(seed), Prng::new(seed));
        let bytes = Vec::from_iter((0..prng.below(2_000_000)).map(|_| prng.next_u64() as u8));
        let ends = lab.connect();
        std::thread::scope(|scope| {
            let bytes = &bytes;
            let readers = ends.each_ref().map(|mut end| {
                scope.spawn(move || {
                    end.write_all(bytes)
                        .and_then(|()| end.shutdown(Shutdown::Write))
                        .unwrap()
                });
                scope.spawn(move || {
                    let mut received = Vec::new();
                    end.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
                    end.read_to_end(&mut received).unwrap();
                    assert!(received == *bytes, "seed {seed}");
                })
            });
            while !readers.iter().all(|reader| reader.is_finished()) {
                lab.set(0, 1, random_faults(&mut prng));
                lab.set(1, 0, random_faults(&mut prng));
                // The duration of these faults.
                std::thread::sleep(Duration::from_millis(2));
            }
        });
    }
}

/// Returns faults under which a segment may take hours.
fn random_slow_faults(prng: &mut Prng) -> LinkFaults {
    LinkFaults {
        delay_us: prng.below(2) * 3_600_000_000,
        rate_bps: prng.below(2) * 8,
        ..random_faults(prng)
    }
}

#[test]
fn queued_bytes_follow_generated_link_changes() {
    for seed in 0..12 {
        let (lab, mut prng) = (Fixture::new(seed), Prng::new(seed));
        let mut ends = lab.connect();
        let mut sent = Vec::new();
        for _ in 0..=prng.below(6) {
            lab.set(0, 1, random_slow_faults(&mut prng));
            lab.set(1, 0, random_slow_faults(&mut prng));
            let bytes = Vec::from_iter((0..3000).map(|_| prng.next_u64() as u8));
            for end in &mut ends {
                end.write_all(&bytes).unwrap();
            }
            sent.extend(bytes);
            // The emulator reads its sockets between two changes.
            for _ in 0..3 {
                lab.set(0, 2, LinkFaults::default());
            }
        }
        let last = LinkFaults {
            delay_us: prng.below(2) * 1000,
            rate_bps: prng.below(2) * 10_000_000,
            ..LinkFaults::default()
        };
        lab.set(0, 1, last);
        lab.set(1, 0, last);
        for end in &mut ends {
            let mut received = vec![0; sent.len()];
            end.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            let result = end.read_exact(&mut received);
            assert!(result.is_ok() && received == sent, "seed {seed}");
        }
    }
}

#[test]
fn released_jam_is_subject_to_the_remaining_faults() {
    let lab = Fixture::new(1);
    let [mut client, mut server] = lab.connect();
    let mut faults = LinkFaults {
        jam: true,
        rate_bps: 1,
        ..LinkFaults::default()
    };
    lab.set(0, 1, faults);
    client.write_all(b"abc").unwrap();
    assert_eq!(read(&mut server, SILENCE), Err(ErrorKind::WouldBlock));
    faults.jam = false;
    lab.set(0, 1, faults);
    assert_eq!(read(&mut server, SILENCE), Err(ErrorKind::WouldBlock));
    lab.set(0, 1, LinkFaults::default());
    assert_eq!(read(&mut server, WAIT_TIMEOUT), Ok(3));
}

#[test]
fn cut_is_silent_for_its_source_only_and_a_closed_port_refuses() {
    let mut lab = Fixture::new(1);
    for (from, to) in [(0, 1), (1, 0)] {
        lab.set(from, to, cut());
        assert_eq!(
            lab.dial(0, SILENCE).unwrap_err().kind(),
            ErrorKind::TimedOut
        );
        lab.dial(2, WAIT_TIMEOUT).unwrap();
        lab.set(from, to, LinkFaults::default());
        lab.dial(0, WAIT_TIMEOUT).unwrap();
    }
    // Closing is not enough: a child that another test is spawning shares the socket.
    socket2::SockRef::from(&lab.listener.take().unwrap())
        .shutdown(Shutdown::Read)
        .unwrap();
    assert_eq!(
        lab.dial(0, WAIT_TIMEOUT).unwrap_err().kind(),
        ErrorKind::ConnectionRefused
    );
    lab.set(0, 1, cut());
    assert_eq!(
        lab.dial(0, SILENCE).unwrap_err().kind(),
        ErrorKind::TimedOut
    );
}

#[test]
fn one_way_cut_withholds_bytes_and_the_close_until_healed() {
    let lab = Fixture::new(1);
    let [mut client, mut server] = lab.connect();
    lab.set(0, 1, cut());
    server.write_all(b"ab").unwrap();
    assert_eq!(read(&mut client, WAIT_TIMEOUT), Ok(2));
    client.write_all(b"abc").unwrap();
    drop(client);
    assert_eq!(read(&mut server, SILENCE), Err(ErrorKind::WouldBlock));
    lab.set(0, 1, LinkFaults::default());
    assert_eq!(read(&mut server, WAIT_TIMEOUT), Ok(3));
    assert_eq!(read(&mut server, WAIT_TIMEOUT), Ok(0));
}

#[test]
fn tcp_user_timeout_expires_during_a_cut() {
    let lab = Fixture::new(1);
    let [mut client, _server] = lab.connect();
    socket2::SockRef::from(&client)
        .set_tcp_user_timeout(Some(SILENCE))
        .unwrap();
    lab.set(1, 0, cut());
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while client.write(b"x").is_ok() && read(&mut client, SILENCE) != Err(ErrorKind::TimedOut) {
        assert!(Instant::now() < deadline, "the proxy keeps acknowledging");
    }
}

#[test]
fn failed_host_delivers_only_a_reset_after_the_heal() {
    let lab = Fixture::new(1);
    let [mut client, mut server] = lab.connect();
    lab.set(1, 0, cut());
    server.write_all(b"lost").unwrap();
    assert_eq!(read(&mut client, SILENCE), Err(ErrorKind::WouldBlock));
    lab.net.forget(NODES[1]).unwrap();
    assert_eq!(read(&mut client, SILENCE), Err(ErrorKind::WouldBlock));
    lab.set(1, 0, LinkFaults::default());
    assert_eq!(
        read(&mut client, WAIT_TIMEOUT),
        Err(ErrorKind::ConnectionReset)
    );
}

#[test]
fn rate_limit_slows_a_stream_without_overflowing_the_queue() {
    let lab = Fixture::new(1);
    let [mut client, mut server] = lab.connect();
    lab.set(
        0,
        1,
        LinkFaults {
            rate_bps: 16_000_000,
            ..LinkFaults::default()
        },
    );
    let begin = Instant::now();
    std::thread::spawn(move || client.write_all(&vec![0; 400_000]));
    assert_eq!(io::copy(&mut server, &mut io::sink()).unwrap(), 400_000);
    assert!(begin.elapsed() >= Duration::from_millis(200));
    assert_eq!(lab.net.emulator.traffic(0, 1).dropped, 0);
}

#[test]
fn preloaded_library_redirects_an_unmodified_program() {
    let lab = Fixture::new(1);
    let mut command = std::process::Command::new("bash");
    command.arg("-c").arg(format!(
        "echo >/dev/tcp/{}/{QUORUM_PORT}",
        lab.net.address(NODES[1])
    ));
    extend_environment(&mut command, &lab.net.environment(2));
    assert!(command.status().unwrap().success());
    let (_, peer) = lab.listener.as_ref().unwrap().accept().unwrap();
    assert_eq!(peer.ip(), lab.net.address(NODES[2]));
}

#[test]
fn sanitizer_options_of_the_user_are_kept() {
    let lab = Fixture::new(1);
    let mut command = std::process::Command::new("printenv");
    command.arg("ASAN_OPTIONS").env("ASAN_OPTIONS", "a=1");
    extend_environment(&mut command, &lab.net.environment(0));
    let options = command.output().unwrap().stdout;
    assert_eq!(options, b"a=1:verify_asan_link_order=0\n");
}

#[test]
fn connection_to_an_application_crosses_its_link() {
    let (lab, app) = (Fixture::new(1), HOST_CLIENTS_ENDPOINT + 1);
    lab.net.admit(app).unwrap();
    lab.set(0, app, LinkFaults::default());
    let listener = TcpListener::bind((lab.net.endpoint_address(app).unwrap(), 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let mut command = std::process::Command::new("bash");
    command.arg("-c").arg(format!(
        "echo >/dev/tcp/{}/{}",
        address.ip(),
        address.port()
    ));
    extend_environment(&mut command, &lab.net.environment(0));
    assert!(command.status().unwrap().success());
    assert_eq!(listener.accept().unwrap().1.ip(), lab.net.address(NODES[0]));
}

#[test]
fn clients_on_the_host_keep_their_address() {
    let lab = Fixture::new(1);
    let _client = lab.dial(HOST_CLIENTS_ENDPOINT, WAIT_TIMEOUT).unwrap();
    let (_, peer) = lab.listener.as_ref().unwrap().accept().unwrap();
    assert_eq!(peer.ip(), Ipv4Addr::LOCALHOST);
}
