//! TLS on the ports of real servers: with clients, and in an ensemble that speaks nothing else.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use zkd::config::Config;
use zkd::runtime::Visitor;

use crate::client::{dial, frame, hello, read_to_close};
use crate::harness::{CLIENT_PORT, Ensemble, Node};

/// The stores of `testdata/tls` for `prefix`.
pub(crate) fn stores(prefix: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/tls");
    let store = |what: &str, file: &str| {
        let path = dir.join(file);
        format!(
            "{prefix}{what}.location={}\n{prefix}{what}.password=mellon\n",
            path.display()
        )
    };
    store("keyStore", "server.jks") + &store("trustStore", "trust.p12")
}

#[test]
fn clients_with_and_without_tls_on_one_port() {
    let mut node = Node::standalone(&format!("client.portUnification=true\n{}", stores("ssl.")));
    node.start();
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
    let visitor = Visitor::of(&config.tls.clients).unwrap();
    let secure = |said: &[u8]| {
        let stream = TcpStream::connect(node.address.client()).unwrap();
        let mut stream = visitor.enter(stream).unwrap();
        stream.write_all(said).unwrap();
        stream
    };
    let mut session = secure(&hello(10_000));
    let mut length = [0; 4];
    session.read_exact(&mut length).unwrap();
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    session.read_exact(&mut answer).unwrap();
    // whoAmI tells the identity that the certificate gives.
    session
        .write_all(&frame(&[0, 0, 0, 1, 0, 0, 0, 107]))
        .unwrap();
    session.read_exact(&mut length).unwrap();
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    session.read_exact(&mut answer).unwrap();
    let told = String::from_utf8_lossy(&answer);
    assert!(
        told.contains(r"CN=server,O=Example\, Inc.,C=DE"),
        "{told:?}"
    );
    let mut word = String::new();
    secure(b"ruok").read_to_string(&mut word).unwrap();
    assert_eq!(word, "imok");
    assert_eq!(node.word("ruok"), "imok");
    node.connect().create("/plain", b"");
}

#[test]
fn a_port_for_tls_alone_turns_others_away_and_serves_on() {
    let mut node = Node::standalone("");
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let lines = text
        .lines()
        .map(|line| match line.strip_prefix("clientPort") {
            Some(rest) => format!("secureClientPort{rest}\n"),
            None => format!("{line}\n"),
        });
    let text: String = lines.collect();
    std::fs::write(node.config_file(), text + &stores("ssl.")).unwrap();
    node.start();
    let mut plain = dial(&node.address.client()).unwrap();
    plain.write_all(&hello(10_000)).unwrap();
    assert_eq!(read_to_close(&mut plain), b"");
    node.await_log("the peer does not use TLS, which this port requires");
    let told = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(["status", "zoo.cfg"])
        .current_dir(node.dir.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&told.stdout);
    assert!(
        told.status.success() && text.contains(&format!(":{CLIENT_PORT} serves clients")),
        "{text}"
    );
}

/// The certificate names 127.0.0.1 and localhost; each server here has another address.
#[test]
fn an_ensemble_that_speaks_nothing_else_outlives_its_leader() {
    let more = "sslQuorum=true\nssl.quorum.hostnameVerification=false\n";
    let mut ensemble = Ensemble::start(3, &format!("{more}{}", stores("ssl.quorum.")));
    ensemble.outlives_its_leader();
}
