//! Tests of stores, handshakes and reloading, with generated certificates and with stores created
//! by Java and OpenSSL.

use std::fs;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use zkd_config::{Secret, StoreFile, TlsConfig};
use zkd_proto::prng::Prng;

use super::reload::ReloadTrigger;
use super::*;
use crate::net::Stream;

/// The password of the stores in `testdata/tls`.
const PASSWORD: &str = "mellon";

/// Certificate authority for tests.
pub(crate) struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a PEM certificate and key for `hosts`, valid until the end of the year `until`.
    pub(crate) fn issue(&self, name: &str, hosts: &[&str], until: i32) -> String {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from(name.len() as u64));
        params.not_before = date_time_ymd(2001, 1, 1);
        params.not_after = date_time_ymd(until, 12, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        certificate.pem() + &key.serialize_pem()
    }

    /// Returns a PEM CRL that revokes the certificate issued for `name`.
    fn revoke(&self, name: &str) -> String {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(name.len() as u64),
            revocation_time: date_time_ymd(2002, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2002, 1, 1),
            next_update: date_time_ymd(2999, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().pem().unwrap()
    }
}

/// Writes a key store and a trust store to `dir`, and returns quorum TLS settings that use them.
pub(crate) fn settings(dir: &Path, name: &str, own: &str, trusted: &str) -> TlsSettings {
    let write = |what: &str, text: &str| {
        let path = dir.join(format!("{name}.{what}.pem"));
        fs::write(&path, text).unwrap();
        StoreFile {
            location: Some(path),
            ..StoreFile::default()
        }
    };
    TlsSettings {
        key_store: write("own", own),
        trust_store: write("trusted", trusted),
        ..TlsConfig::default().servers
    }
}

/// Both ends of a new connection.
async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap());
    let (dialled, accepted) = tokio::join!(dialled, listener.accept());
    (dialled.unwrap(), accepted.unwrap().0)
}

/// Runs a handshake, and returns the results of the connecting and the accepting side. The
/// connecting side learns of a rejection only with its first read.
pub(super) async fn handshake(
    client: &ReloadableTls,
    server: &ReloadableTls,
) -> (Result<(), String>, Result<(), String>) {
    let (dialled, accepted) = pair().await;
    let dialling = async {
        let mut stream = client
            .connect(dialled)
            .await
            .map_err(|error| error.to_string())?;
        let got = stream.read_u8().await.map_err(|error| {
            error::explain(&error, client.settings(), CertificateRole::Client).to_string()
        })?;
        assert_eq!(got, 7);
        Ok(())
    };
    let accepting = async {
        let accepted = server.accept(accepted, TlsMode::TlsOnly).await;
        let stream = accepted.map_err(|error| error.to_string())?;
        stream
            .expect("the connection uses TLS")
            .write_all(&[7])
            .await
            .unwrap();
        Ok(())
    };
    tokio::join!(dialling, accepting)
}

fn test_store(name: &str, password: &str) -> StoreFile {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/tls");
    StoreFile {
        location: Some(dir.join(name)),
        password: Secret(password.to_owned()),
        ..StoreFile::default()
    }
}

#[tokio::test]
async fn all_store_formats_interoperate() {
    let with = |own: &str, trusted: &str| {
        ReloadableTls::load_and_watch(&TlsSettings {
            key_store: test_store(own, PASSWORD),
            trust_store: test_store(trusted, PASSWORD),
            ..TlsConfig::default().servers
        })
        .unwrap()
    };
    let sides = [
        with("server.jks", "trust.jks"),
        with("server.p12", "trust.p12"),
        with("openssl.p12", "trust-openssl.p12"),
        with("legacy.p12", "ca.pem"),
        with("encrypted.pem", "server.jks"),
    ];
    for (at, dials) in sides.iter().enumerate() {
        let accepts = &sides[(at + 1) % sides.len()];
        assert_eq!(handshake(dials, accepts).await, (Ok(()), Ok(())), "{at}");
    }
}

fn load_keys(file: &StoreFile) -> Result<Identities, TlsLoadError> {
    let mut settings = TlsConfig::default().clients;
    settings.key_store = file.clone();
    Identities::load(&settings, CertificateRole::Server, None)
}

#[test]
fn store_errors_name_the_config_key_and_the_file() {
    let dir = TempDir::new().unwrap();
    let truncated = dir.path().join("cut.jks");
    let intact = fs::read(test_store("server.jks", "").location.unwrap()).unwrap();
    fs::write(&truncated, &intact[..500]).unwrap();
    let at = |path: &Path| StoreFile {
        location: Some(path.to_owned()),
        ..StoreFile::default()
    };
    let empty = dir.path().join("empty.pem");
    fs::write(&empty, "").unwrap();
    for (file, expected) in [
        (test_store("server.jks", "friend"), "the password is wrong"),
        (test_store("server.jks", ""), "the password is wrong"),
        (test_store("server.p12", "friend"), "the password is wrong"),
        (
            test_store("encrypted.pem", "friend"),
            "the password is wrong",
        ),
        (test_store("trust.jks", PASSWORD), "has no private key"),
        (test_store("ca.pem", PASSWORD), "has no private key"),
        (test_store("missing.jks", PASSWORD), "No such file"),
        (at(&truncated), "the file is truncated"),
        (at(&empty), "has no private key"),
    ] {
        let error = load_keys(&file).err().unwrap().to_string();
        let name = file.location.unwrap().display().to_string();
        let begin = format!("ssl.keyStore.location={name}: ");
        assert!(
            error.starts_with(&begin) && error.contains(expected),
            "{error}"
        );
        assert!(!error.contains("friend"), "{error}");
    }
    for file in [test_store("openssl.p12", PASSWORD), at(&empty)] {
        let error = keystore::read_trusted_certificates(&file, "ssl.trustStore")
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("has no trusted certificate"), "{error}");
    }
}

#[tokio::test]
async fn password_can_be_read_from_a_file() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("password");
    fs::write(&path, format!("{PASSWORD}\r\n")).unwrap();
    let mut file = test_store("server.jks", "another");
    file.password_path = Some(path);
    assert!(load_keys(&file).is_ok());
}

#[tokio::test]
async fn rejected_certificate_is_reported_with_the_reason() {
    let dir = TempDir::new().unwrap();
    let (ours, theirs) = (TestCa::new("ours"), TestCa::new("theirs"));
    let side = |name: &str, own: &str, trusted: &str| settings(dir.path(), name, own, trusted);
    let both = ours.pem() + &theirs.pem();
    let good = ours.issue("server", &["127.0.0.1"], 2999);
    let server = ReloadableTls::load_and_watch(&side("server", &good, &ours.pem())).unwrap();
    let dial = async |name: &str, own: String| {
        let dials = ReloadableTls::load_and_watch(&side(name, &own, &both)).unwrap();
        handshake(&dials, &server).await
    };
    let (_, result) = dial("a", ours.issue("a", &[], 2999)).await;
    assert_eq!(result, Ok(()));
    let (_, result) = dial("old", ours.issue("old", &[], 2002)).await;
    let error = result.unwrap_err();
    assert!(
        error.starts_with(r#"certificate "CN=old" expired on Dec 31"#),
        "{error}"
    );
    let (client_result, server_result) =
        dial("stranger", theirs.issue("stranger", &[], 2999)).await;
    assert!(
        server_result
            .unwrap_err()
            .contains(r#"its issuer "CN=theirs" is not in ssl.quorum.trustStore.location=/"#)
    );
    assert!(
        client_result
            .unwrap_err()
            .contains("rejected this server's certificate")
    );

    let mut strict = side("strict", &good, &(ours.pem() + &ours.revoke("lost")));
    strict.crl = true;
    let strict = ReloadableTls::load_and_watch(&strict).unwrap();
    for (name, expected) in [
        ("kept one", Ok(())),
        ("lost", Err(r#"certificate "CN=lost" was revoked"#)),
    ] {
        let dials = side(name, &ours.issue(name, &[], 2999), &both);
        let (_, result) = handshake(&ReloadableTls::load_and_watch(&dials).unwrap(), &strict).await;
        assert_eq!(result, expected.map_err(str::to_owned), "{name}");
    }
    let mut without_list = side("none", &good, &ours.pem());
    without_list.crl = true;
    let error = ReloadableTls::load_and_watch(&without_list)
        .unwrap_err()
        .to_string();
    assert!(error.contains("ssl.quorum.crl=true: no CRL"), "{error}");
}

#[tokio::test]
async fn client_without_certificate_is_served_only_if_none_is_required() {
    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let own = ours.issue("server", &["127.0.0.1"], 2999);
    let mut server = settings(dir.path(), "server", &own, &ours.pem());
    let mut bare = server.clone();
    bare.key_store = StoreFile::default();
    for (client_auth, is_served) in [(ClientAuth::Need, false), (ClientAuth::Want, true)] {
        server.client_auth = client_auth;
        let (dialled, accepted) = pair().await;
        let (client, socket) = (
            TlsClient::from_settings(&bare, None).unwrap(),
            dialled.into_std().unwrap(),
        );
        socket.set_nonblocking(false).unwrap();
        let calling = tokio::task::spawn_blocking(move || client.connect(socket, "127.0.0.1"));
        let side = ReloadableTls::load_and_watch(&server).unwrap();
        let served = side.accept(accepted, TlsMode::TlsOnly).await.is_ok();
        assert_eq!(served, is_served);
        drop(calling.await);
    }
}

/// Java does the same, and many ensembles distribute self-signed certificates.
#[tokio::test]
async fn a_certificate_in_the_trust_store_is_trusted_as_it_is() {
    let dir = TempDir::new().unwrap();
    let make = || {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().pem();
        (certificate.clone() + &key.serialize_pem(), certificate)
    };
    let ((one, one_cert), (two, two_cert)) = (make(), make());
    let one = ReloadableTls::load_and_watch(&settings(dir.path(), "one", &one, &two_cert)).unwrap();
    let two = ReloadableTls::load_and_watch(&settings(dir.path(), "two", &two, &one_cert)).unwrap();
    assert_eq!(handshake(&one, &two).await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn plaintext_or_stalled_handshake_is_rejected() {
    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let own = ours.issue("server", &[], 2999);
    let mut settings = settings(dir.path(), "server", &own, &ours.pem());
    settings.handshake_timeout_ms = 50;
    let side = ReloadableTls::load_and_watch(&settings).unwrap();
    for (sent, mode, expected) in [
        (&b"\0\0\0\x2c"[..], TlsMode::TlsOnly, "does not use TLS"),
        (b"\x16garbage", TlsMode::TlsOrPlain, "not valid TLS"),
        (
            b"\x16\x03\x01",
            TlsMode::TlsOrPlain,
            "timed out after 50 ms",
        ),
        (b"", TlsMode::TlsOnly, "timed out after 50 ms"),
    ] {
        let (mut client, accepted) = pair().await;
        client.write_all(sent).await.unwrap();
        let error = side.accept(accepted, mode).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{sent:?}: {error}");
    }
    let (mut client, accepted) = pair().await;
    client.write_all(b"ruok").await.unwrap();
    let plain = side.accept(accepted, TlsMode::TlsOrPlain).await.unwrap();
    let mut word = [0; 4];
    plain.unwrap_err().read_exact(&mut word).await.unwrap();
    assert_eq!(&word, b"ruok", "nothing was taken from the stream");
}

/// Updates the files as Kubernetes does, by redirecting a symlink to their directory.
#[tokio::test]
async fn changed_files_are_reloaded_unless_invalid() {
    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let publish = |version: &str, own: &str| {
        let version_dir = dir.path().join(version);
        fs::create_dir(&version_dir).unwrap();
        fs::write(version_dir.join("own.pem"), own).unwrap();
        std::os::unix::fs::symlink(&version_dir, dir.path().join("new")).unwrap();
        fs::rename(dir.path().join("new"), dir.path().join("data")).unwrap();
    };
    publish("1", &ours.issue("first", &[], 2999));
    let mut settings = settings(dir.path(), "server", "", &ours.pem());
    settings.key_store.location = Some(dir.path().join("data/own.pem"));
    let side = ReloadableTls::load_and_watch(&settings).unwrap();
    let presented_name = async || {
        let (dialled, accepted) = pair().await;
        let (dialled, accepted) = tokio::join!(
            side.connect(dialled),
            side.accept(accepted, TlsMode::TlsOnly)
        );
        let before = accepted.unwrap().unwrap();
        let name = subject(peer_certificate(&dialled.unwrap()).unwrap()).unwrap();
        (name, before)
    };
    let (name, _before) = presented_name().await;
    assert_eq!(name, "CN=first");
    publish("2", &ours.issue("second", &[], 2999));
    side.reload_if_needed(ReloadTrigger::Interval);
    assert_eq!(presented_name().await.0, "CN=second");
    publish("3", "no certificate");
    side.reload_if_needed(ReloadTrigger::Interval);
    assert_eq!(presented_name().await.0, "CN=second");
    publish("4", &ours.issue("fourth", &[], 2999));
    side.reload_if_needed(ReloadTrigger::Interval);
    assert_eq!(presented_name().await.0, "CN=fourth");
    publish("5", &TestCa::new("untrusted").issue("fifth", &[], 2999));
    side.reload_if_needed(ReloadTrigger::Interval);
    assert_eq!(presented_name().await.0, "CN=fourth");
}

#[tokio::test]
async fn without_auto_reload_files_are_reloaded_only_on_sighup() {
    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let mut settings = settings(
        dir.path(),
        "server",
        &ours.issue("first", &[], 2999),
        &ours.pem(),
    );
    settings.reloads = false;
    let side = ReloadableTls::load_and_watch(&settings).unwrap();
    let first = side.current();
    let own = settings.key_store.location.unwrap();
    fs::write(own, ours.issue("the second", &[], 2999)).unwrap();
    side.reload_if_needed(ReloadTrigger::Interval);
    assert!(Arc::ptr_eq(&first, &side.current()));
    side.reload_if_needed(ReloadTrigger::Hangup);
    assert!(!Arc::ptr_eq(&first, &side.current()));
}

/// A client that reads slowly receives all data in order, and no two messages in one record.
#[tokio::test]
async fn try_write_delivers_each_message_in_its_own_records() {
    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let own = ours.issue("server", &[], 2999);
    let side =
        ReloadableTls::load_and_watch(&settings(dir.path(), "server", &own, &ours.pem())).unwrap();
    let (dialled, accepted) = pair().await;
    let (dialled, accepted) = tokio::join!(
        side.connect(dialled),
        side.accept(accepted, TlsMode::TlsOnly)
    );
    let mut stream = Stream::from(accepted.unwrap().unwrap());
    let (mut prng, mut bytes, mut ends) = (Prng::new(1), Vec::new(), Vec::new());
    while bytes.len() < 12_000_000 {
        let max = *prng.pick(&[30, 3000, 100_000]);
        for _ in 0..prng.between(1, 100) {
            let len = prng.between(0, max) as u32;
            bytes.extend(len.to_be_bytes());
            bytes.extend((0..len).map(|n| (n / 3) as u8));
            ends.push(bytes.len());
        }
    }
    let expected = bytes.clone();
    let reading = tokio::spawn(async move {
        let (mut client, mut got, mut record_ends) = (dialled.unwrap(), Vec::new(), Vec::new());
        // Each call returns the plaintext of one record. The server closes without `close_notify`.
        while let Ok(record @ [_, ..]) = client.fill_buf().await {
            let len = record.len();
            got.extend_from_slice(record);
            record_ends.push(got.len());
            client.consume(len);
        }
        (got, record_ends)
    });
    let (mut sent, mut waits) = (0, 0);
    while sent < bytes.len() {
        match stream.try_write(&bytes[sent..]) {
            Ok(count) => sent += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                waits += 1;
                std::future::poll_fn(|cx| stream.poll_write_ready(cx))
                    .await
                    .unwrap();
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert!(waits > 0, "the socket never blocked");
    drop(stream);
    let (got, record_ends) = reading.await.unwrap();
    assert!(got == expected);
    let is_inside_record = |end: &&usize| record_ends.binary_search(end).is_err();
    assert_eq!(ends.iter().find(is_inside_record), None);
}

#[tokio::test]
async fn local_client_connects_with_only_the_servers_key_store() {
    use std::io::{Read, Write};

    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let own = ours.issue("server", &[], 2999);
    let settings = settings(dir.path(), "server", &own, &ours.pem());
    let side = ReloadableTls::load_and_watch(&settings).unwrap();
    let (dialled, accepted) = pair().await;
    let dialled = dialled.into_std().unwrap();
    dialled.set_nonblocking(false).unwrap();
    let client = tokio::task::spawn_blocking(move || {
        let mut stream = LocalTlsClient::from_settings(&settings)
            .unwrap()
            .connect(dialled)
            .unwrap();
        stream.write_all(b"ruok").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    });
    let accepted = side.accept(accepted, TlsMode::TlsOnly).await.unwrap();
    let mut stream = accepted.expect("the connection uses TLS");
    let mut word = [0; 4];
    stream.read_exact(&mut word).await.unwrap();
    assert_eq!(&word, b"ruok");
    stream.write_all(b"imok").await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(client.await.unwrap(), "imok");
}

/// No later write follows that could flush the remaining data.
#[tokio::test]
async fn write_half_send_flushes_all_data() {
    let dir = TempDir::new().unwrap();
    let ours = TestCa::new("ours");
    let own = ours.issue("server", &[], 2999);
    let side =
        ReloadableTls::load_and_watch(&settings(dir.path(), "server", &own, &ours.pem())).unwrap();
    let (dialled, accepted) = pair().await;
    let (dialled, accepted) = tokio::join!(
        side.connect(dialled),
        side.accept(accepted, TlsMode::TlsOnly)
    );
    let (_read, mut write) = Stream::from(accepted.unwrap().unwrap()).into_split();
    let bytes = vec![7; 12_000_000];
    let mut got = vec![0; bytes.len()];
    let mut dialled = Stream::from(dialled.unwrap());
    let (sent, read) = tokio::join!(write.send(&bytes), dialled.read_exact(&mut got));
    sent.unwrap();
    assert_eq!(read.unwrap(), bytes.len());
}

#[test]
fn cipher_suite_names_match_java() {
    #[expect(deprecated, reason = "the server uses the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    let suites = provider.cipher_suites.iter();
    let names: Vec<String> = suites.map(|suite| java_name(suite.suite())).collect();
    assert_eq!(names, zkd_config::CIPHER_SUITES);
}

#[tokio::test]
async fn pem_sections_are_found_wherever_they_start() {
    let dir = TempDir::new().unwrap();
    let (ca, other) = (TestCa::new("ca"), TestCa::new("other").pem());
    let (first, own) = (ca.pem(), ca.issue("own", &[], 2999));
    let prefixed = |lead: &str| -> String {
        let lines = first.lines().map(|line| [lead, line, "\n"].concat());
        lines.collect()
    };
    for (text, count) in [
        (format!("\u{feff}{first}"), Some(2)),
        (format!("0 s:CN=ca\n{first}"), Some(2)),
        (format!(" {first}"), Some(2)),
        (first.trim().to_owned(), Some(2)),
        (first.replace(" CERT", " X509 CERT"), Some(2)),
        (first.replace(" CERT", " TRUSTED CERT"), Some(2)),
        (prefixed("# "), Some(1)),
        (prefixed("//"), Some(1)),
        (prefixed("  "), Some(1)),
        (first.replace("-----END", "END"), None),
        (first.replacen('\n', "\n?", 1), None),
    ] {
        let side = settings(dir.path(), "a", &own, &format!("{text}{other}"));
        let found = keystore::read_trusted_certificates(&side.trust_store, "ssl.trustStore");
        assert_eq!(found.ok().map(|it| it.len()), count, "{text}");
    }
    let (certificate, key) = own.split_at(own.find("-----BEGIN PRIVATE").unwrap());
    for text in [
        format!("\u{feff}{own}"),
        format!("\u{feff}{key}{certificate}"),
        format!("{}{certificate}", key.trim()),
        format!("{}{key}", certificate.trim()),
        own.replace('\n', "\r\n"),
    ] {
        let side = settings(dir.path(), "b", &text, &first);
        assert!(ReloadableTls::load_and_watch(&side).is_ok(), "{text}");
    }
}

#[test]
fn the_key_of_a_kubernetes_tls_secret_is_read_from_its_own_file() {
    let dir = TempDir::new().unwrap();
    let pem = TestCa::new("ca").issue("own", &[], 2999);
    let (certificate, key) = pem.split_at(pem.find("-----BEGIN PRIVATE").unwrap());
    fs::write(dir.path().join("tls.key"), key).unwrap();
    for (name, has_key) in [("tls.crt", true), ("other.crt", false)] {
        fs::write(dir.path().join(name), certificate).unwrap();
        let file = StoreFile {
            location: Some(dir.path().join(name)),
            ..StoreFile::default()
        };
        assert_eq!(load_keys(&file).is_ok(), has_key, "{name}");
    }
}

#[tokio::test]
async fn failed_reload_is_retried_until_the_files_are_usable() {
    let (dir, ca) = (TempDir::new().unwrap(), TestCa::new("ca"));
    let mut settings = settings(dir.path(), "server", &ca.issue("old", &[], 2999), &ca.pem());
    settings.reloads = false;
    let side = ReloadableTls::load_and_watch(&settings).unwrap();
    let (first, own) = (side.current(), settings.key_store.location.unwrap());
    fs::write(&own, "half written").unwrap();
    for trigger in [ReloadTrigger::Hangup, ReloadTrigger::Interval] {
        side.reload_if_needed(trigger);
        assert!(Arc::ptr_eq(&first, &side.current()));
    }
    fs::write(&own, ca.issue("new", &[], 2999)).unwrap();
    side.reload_if_needed(ReloadTrigger::Interval);
    let validities = side.current().validities();
    let subjects: Vec<_> = validities
        .iter()
        .map(|it| (it.kind, &*it.subject))
        .collect();
    assert_eq!(
        subjects,
        [
            (ExpiringKind::Certificate, "\"CN=new\""),
            (ExpiringKind::Ca, "\"CN=ca\"")
        ]
    );
}

#[test]
fn certificate_may_have_the_subject_of_its_ca_but_gains_no_rights() {
    let issue = |is_ca: IsCa, issuer: Option<&CertifiedIssuer<'static, KeyPair>>| {
        let mut params = CertificateParams::default();
        (params.is_ca, params.use_authority_key_identifier_extension) = (is_ca, false);
        let key = KeyPair::generate().unwrap();
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).unwrap(),
            None => CertifiedIssuer::self_signed(params, key).unwrap(),
        }
    };
    let ca = || IsCa::Ca(BasicConstraints::Unconstrained);
    let (root, impostor) = (issue(ca(), None), issue(ca(), None));
    let (leaf, middle) = (issue(IsCa::NoCa, Some(&root)), issue(ca(), Some(&root)));
    let trusted = vec![certificate::Certificate::parse(root.der()).unwrap()];
    let policy = algorithm_policy(&TlsConfig::default().servers);
    let validator = Validator::new(String::new(), trusted, None, policy).unwrap();
    for (issuer, is_accepted) in [
        (&root, true),
        (&middle, true),
        (&leaf, false),
        (&impostor, false),
    ] {
        let own = issue(IsCa::NoCa, Some(issuer));
        let issuers = [issuer.der().clone()];
        let result = validator.validate(
            own.der(),
            &issuers,
            CertificateRole::Client,
            ASN1Time::now(),
        );
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }
}
