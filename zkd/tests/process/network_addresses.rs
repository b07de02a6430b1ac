//! Tests which addresses a server listens on, and how it reports peers that it cannot reach.

use std::io::{ErrorKind, Read};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};

use zkd::event::PeerEvent;

use crate::client::Client;
use crate::harness::{Address, ELECTION_PORT, Ensemble, Node, QUORUM_PORT};

/// Returns the IPv4 loopback address and, if the host supports it, the IPv6 one.
fn loopbacks(port: u16) -> Vec<SocketAddr> {
    let v4: SocketAddr = ([127, 0, 0, 1], port).into();
    let v6: SocketAddr = (Ipv6Addr::LOCALHOST, port).into();
    let has_v6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    [v4].into_iter().chain(has_v6.then_some(v6)).collect()
}

#[test]
fn wildcard_client_port_accepts_ipv4_and_ipv6() {
    for address in ["", "clientPortAddress=0.0.0.0\n", "clientPortAddress=::\n"] {
        let reserved = Address::new();
        let [port, _] = reserved.exclusive_ports;
        let config = format!("clientPort={port}\nmaxClientCnxns=1\n{address}");
        let mut node = Node::new(reserved, &config);
        node.start();
        for addr in loopbacks(port) {
            let mut client = Client::connect(&addr.to_string()).unwrap();
            assert_eq!(client.create(&format!("/{}", addr.ip()), b"").err, 0);
            // `maxClientCnxns` applies per client address, regardless of the listening socket.
            assert!(Client::connect(&addr.to_string()).is_err(), "{addr}");
        }
        // An IPv4 client is logged with its IPv4 address, not an IPv4-mapped one.
        node.await_log("127.0.0.1:");
        assert!(!node.log().contains("::ffff:"), "{}", node.log());
        assert_eq!(node.stop(), Some(0));
    }
}

#[test]
fn a_name_with_several_addresses_is_served_on_all_of_them() {
    let reserved = Address::new();
    let [port, _] = reserved.exclusive_ports;
    let config = format!("clientPort={port}\nclientPortAddress=localhost\n");
    let mut node = Node::new(reserved, &config);
    node.start();
    let addresses = std::net::ToSocketAddrs::to_socket_addrs(&("localhost", port)).unwrap();
    for at in addresses.filter(|at| loopbacks(port).contains(at)) {
        assert!(Client::connect(&at.to_string()).is_ok(), "{at}");
    }
    assert_eq!(node.stop(), Some(0));
}

/// Startup must fail, because clients of the other address family would reach a different program.
#[test]
fn port_in_use_on_one_address_family_prevents_startup() {
    for loopback in loopbacks(0) {
        let reserved = Address::new();
        let [port, _] = reserved.exclusive_ports;
        let taken = TcpListener::bind((loopback.ip(), port)).unwrap();
        let mut node = Node::new(reserved, &format!("clientPort={port}\n"));
        let (code, log) = node.run_to_exit();
        assert_eq!(code, Some(14), "{log}");
        let family = if taken.local_addr().unwrap().is_ipv4() {
            "0.0.0.0"
        } else {
            "[::]"
        };
        let expected = format!("Couldn't bind to the client port 0.0.0.0:{port}: {family}:{port}");
        assert!(log.contains(&expected), "{log}");
    }
}

/// If a non-leader accepted the connection, the learner could wait for `initLimit`, because it
/// cannot tell such a server from a hung leader.
#[test]
fn only_the_leader_accepts_quorum_connections() {
    let try_connect = |node: &Node| {
        TcpStream::connect((node.address.host.as_str(), QUORUM_PORT)).map_err(|error| error.kind())
    };
    let mut ensemble = Ensemble::new(3, "");
    ensemble.nodes[0].spawn();
    ensemble.nodes[0].await_event(|event| match event {
        PeerEvent::State { .. } => Some(()),
        _ => None,
    });
    let refused = try_connect(&ensemble.nodes[0]).unwrap_err();
    assert_eq!(refused, ErrorKind::ConnectionRefused);
    for node in &mut ensemble.nodes[1..] {
        node.spawn();
    }
    for node in &mut ensemble.nodes {
        node.await_serving();
    }
    let leader = ensemble.leader();
    for (index, node) in ensemble.nodes.iter().enumerate() {
        assert_eq!(
            try_connect(node).is_ok(),
            index == leader,
            "server {}",
            index + 1
        );
    }
}

/// This is the first thing that an operator needs to know when an ensemble does not start.
#[test]
fn unreachable_peers_are_logged_with_the_reason() {
    let mut ensemble = Ensemble::new(3, "");
    let others: Vec<String> = ensemble.nodes[1..]
        .iter()
        .map(|node| node.address.host.clone())
        .collect();
    let node = &mut ensemble.nodes[0];
    node.spawn();
    for (other, id) in others.iter().zip(2..) {
        let line = node.await_log(&format!("Cannot open channel to {id} "));
        assert!(line.contains("WARN") && line.contains(other), "{line}");
        assert!(line.contains("refused"), "{line}");
    }
}

#[test]
fn a_peer_that_closes_each_connection_is_logged_as_unreachable() {
    let mut ensemble = Ensemble::new(3, "");
    let host = ensemble.nodes[0].address.host.clone();
    let proxy = TcpListener::bind((host, ELECTION_PORT)).unwrap();
    std::thread::spawn(move || {
        for mut stream in proxy.incoming().flatten() {
            let _ = stream.read(&mut [0; 1024]);
        }
    });

    let node = &mut ensemble.nodes[2];
    node.spawn();
    let line = node.await_log("end without a notification");
    assert!(
        line.contains("WARN") && line.contains("Cannot open channel to 1 "),
        "{line}"
    );
    assert!(node.log().matches("election connection closed").count() <= 1);
}
