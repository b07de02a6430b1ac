//! Tests TLS on real servers: on the client port, and in an ensemble that uses only TLS.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use openssl::ec::EcKey;
use openssl::pkey::PKey;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, version};
use zkd_config::Config;
use zkd_runtime::LocalTlsClient;

use crate::client::{connect_request, dial, frame, read_to_close};
use crate::harness::{CLIENT_PORT, Ensemble, Node};

/// Returns configuration lines, with keys that start with `prefix`, for the stores in
/// `testdata/tls`.
pub(crate) fn store_config(prefix: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/tls");
    let store = |kind: &str, file: &str| {
        let path = dir.join(file);
        format!(
            "{prefix}{kind}.location={}\n{prefix}{kind}.password=mellon\n",
            path.display()
        )
    };
    store("keyStore", "server.jks") + &store("trustStore", "trust.p12")
}

#[test]
fn clients_with_and_without_tls_on_one_port() {
    let mut node = Node::standalone(&format!(
        "client.portUnification=true\n{}",
        store_config("ssl.")
    ));
    node.start();
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
    let connector = LocalTlsClient::from_settings(&config.tls.clients).unwrap();
    let secure = |request: &[u8]| {
        let stream = TcpStream::connect(node.address.client()).unwrap();
        let mut stream = connector.connect(stream).unwrap();
        stream.write_all(request).unwrap();
        stream
    };
    let mut session = secure(&connect_request(10_000));
    let mut length = [0; 4];
    session.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    session.read_exact(&mut response).unwrap();
    // whoAmI returns the identity from the client certificate.
    session
        .write_all(&frame(&[0, 0, 0, 1, 0, 0, 0, 107]))
        .unwrap();
    session.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    session.read_exact(&mut response).unwrap();
    let identities = String::from_utf8_lossy(&response);
    assert!(
        identities.contains(r"CN=server,O=Example\, Inc.,C=DE"),
        "{identities:?}"
    );
    let mut ruok = String::new();
    secure(b"ruok").read_to_string(&mut ruok).unwrap();
    assert_eq!(ruok, "imok");
    assert_eq!(node.four_letter("ruok"), "imok");
    node.connect().create("/plain", b"");
}

#[test]
fn secure_port_rejects_plaintext_and_keeps_serving() {
    let mut node = Node::standalone("");
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let lines = text
        .lines()
        .map(|line| match line.strip_prefix("clientPort") {
            Some(rest) => format!("secureClientPort{rest}\n"),
            None => format!("{line}\n"),
        });
    let text: String = lines.collect();
    std::fs::write(node.config_file(), text + &store_config("ssl.")).unwrap();
    node.start();
    let mut plain = dial(&node.address.client()).unwrap();
    plain.write_all(&connect_request(10_000)).unwrap();
    assert_eq!(read_to_close(&mut plain), b"");
    node.await_log("the peer does not use TLS, which this port requires");
    let output = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(["status", "zoo.cfg"])
        .current_dir(node.dir.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains(&format!(":{CLIENT_PORT} serves clients")),
        "{text}"
    );
    assert!(text.contains("data state: ok"), "{text}");
}

#[test]
fn a_certificate_is_useless_without_its_private_key() {
    let mut node = Node::standalone(&format!(
        "client.portUnification=true\n{}",
        store_config("ssl.")
    ));
    node.start();
    let pem = include_bytes!("../../testdata/tls/encrypted.pem");
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    let own = PKey::private_key_from_pem_passphrase(pem, b"mellon").unwrap();
    // ring needs the public key inside the private one, and Java has left it out.
    let own = own.ec_key().unwrap();
    let own = EcKey::from_private_components(own.group(), own.private_key(), own.public_key());
    let own = PKey::from_ec_key(own.unwrap()).unwrap();
    let other = rcgen::KeyPair::generate().unwrap().serialize_der();
    let keys = [(own.private_key_to_pkcs8().unwrap(), "imok"), (other, "")];
    #[expect(deprecated, reason = "zkd uses this provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    for (key, expected) in keys {
        let key = PrivatePkcs8KeyDer::from(key).into();
        let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
        let identity = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            chain.clone(),
            key,
        )));
        for version in [&version::TLS12, &version::TLS13] {
            let mut roots = RootCertStore::empty();
            roots.add(chain[1].clone()).unwrap();
            let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots)
                .with_client_cert_resolver(identity.clone());
            let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
            let socket = dial(&node.address.client()).unwrap();
            let mut stream = StreamOwned::new(session.unwrap(), socket);
            let mut response = String::new();
            let sent = stream.write_all(b"ruok");
            let result = sent.and_then(|()| stream.read_to_string(&mut response));
            assert_eq!(response, expected, "{version:?}: {result:?}");
        }
    }
    node.await_log("the handshake is not signed with the key of the presented certificate");
}

/// Host name verification is off because the certificate is for 127.0.0.1 and localhost, and each
/// server has a different address.
#[test]
fn tls_only_ensemble_survives_failover() {
    let extra = "sslQuorum=true\nssl.quorum.hostnameVerification=false\n";
    let mut ensemble = Ensemble::start(3, &format!("{extra}{}", store_config("ssl.quorum.")));
    ensemble.assert_survives_failover();
}
