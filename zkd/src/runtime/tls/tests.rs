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

use super::super::net::Stream;
use super::renewal::Cause;
use super::*;
use crate::config::{Secret, StoreFile, Tls};

/// The password of the stores in `testdata/tls`.
const PASSWORD: &str = "mellon";

/// Certificate authority for tests.
pub(in crate::runtime) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(in crate::runtime) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    pub(in crate::runtime) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a PEM certificate and key for `hosts`, valid until the end of the year `until`.
    pub(in crate::runtime) fn issue(&self, name: &str, hosts: &[&str], until: i32) -> String {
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
pub(in crate::runtime) fn settings(dir: &Path, name: &str, own: &str, trusted: &str) -> TlsSide {
    let write = |what: &str, text: &str| {
        let path = dir.join(format!("{name}.{what}.pem"));
        fs::write(&path, text).unwrap();
        StoreFile {
            location: Some(path),
            ..StoreFile::default()
        }
    };
    TlsSide {
        key_store: write("own", own),
        trust_store: write("trusted", trusted),
        ..Tls::default().servers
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
async fn shake(dials: &Side, accepts: &Side) -> (Result<(), String>, Result<(), String>) {
    let (dialled, accepted) = pair().await;
    let dialling = async {
        let mut stream = dials
            .connect(dialled)
            .await
            .map_err(|error| error.to_string())?;
        let got = stream
            .read_u8()
            .await
            .map_err(|error| refusal::explain(&error, dials.settings()).to_string())?;
        assert_eq!(got, 7);
        Ok(())
    };
    let accepting = async {
        let accepted = accepts.accept(accepted, Accepts::Secure).await;
        let stream = accepted.map_err(|error| error.to_string())?;
        stream.expect("the connection uses TLS").write_all(&[7]).await.unwrap();
        Ok(())
    };
    tokio::join!(dialling, accepting)
}

fn stored(name: &str, password: &str) -> StoreFile {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/tls");
    StoreFile {
        location: Some(dir.join(name)),
        password: Secret(password.to_owned()),
        ..StoreFile::default()
    }
}

#[tokio::test]
async fn stores_of_every_kind_shake_hands_with_each_other() {
    let with = |own: &str, trusted: &str| {
        Side::start(&TlsSide {
            key_store: stored(own, PASSWORD),
            trust_store: stored(trusted, PASSWORD),
            ..Tls::default().servers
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
        assert_eq!(shake(dials, accepts).await, (Ok(()), Ok(())), "{at}");
    }
}

fn load_keys(file: &StoreFile) -> Result<Identities, String> {
    let mut settings = Tls::default().clients;
    settings.key_store = file.clone();
    Identities::load(&settings, None)
}

#[test]
fn what_is_wrong_with_a_store_is_told_with_its_key_and_its_file() {
    let dir = TempDir::new().unwrap();
    let cut = dir.path().join("cut.jks");
    let whole = fs::read(stored("server.jks", "").location.unwrap()).unwrap();
    fs::write(&cut, &whole[..500]).unwrap();
    let at = |path: &Path| StoreFile {
        location: Some(path.to_owned()),
        ..StoreFile::default()
    };
    let empty = dir.path().join("empty.pem");
    fs::write(&empty, "").unwrap();
    for (file, what) in [
        (stored("server.jks", "friend"), "the password is wrong"),
        (stored("server.jks", ""), "the password is wrong"),
        (stored("server.p12", "friend"), "the password is wrong"),
        (stored("encrypted.pem", "friend"), "the password is wrong"),
        (stored("trust.jks", PASSWORD), "has no private key"),
        (stored("ca.pem", PASSWORD), "has no private key"),
        (stored("missing.jks", PASSWORD), "No such file"),
        (at(&cut), "the file is truncated"),
        (at(&empty), "has no private key"),
    ] {
        let told = load_keys(&file).err().unwrap();
        let name = file.location.unwrap().display().to_string();
        let begin = format!("ssl.keyStore.location={name}: ");
        assert!(told.starts_with(&begin) && told.contains(what), "{told}");
        assert!(!told.contains("friend"), "{told}");
    }
    for file in [stored("openssl.p12", PASSWORD), at(&empty)] {
        let told = store::trusted(&file, "ssl.trustStore").err().unwrap();
        assert!(told.contains("has no trusted certificate"), "{told}");
    }
}

#[tokio::test]
async fn a_password_may_lie_in_a_file() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("password");
    fs::write(&path, format!("{PASSWORD}\r\n")).unwrap();
    let mut file = stored("server.jks", "another");
    file.password_path = Some(path);
    assert!(load_keys(&file).is_ok());
}

#[tokio::test]
async fn whoever_is_refused_is_told_why() {
    let dir = TempDir::new().unwrap();
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let side = |name: &str, own: &str, trusted: &str| settings(dir.path(), name, own, trusted);
    let both = ours.pem() + &theirs.pem();
    let good = ours.issue("server", &["127.0.0.1"], 2999);
    let server = Side::start(&side("server", &good, &ours.pem())).unwrap();
    let dial = async |name: &str, own: String| {
        let dials = Side::start(&side(name, &own, &both)).unwrap();
        shake(&dials, &server).await
    };
    let (_, told) = dial("a", ours.issue("a", &[], 2999)).await;
    assert_eq!(told, Ok(()));
    let (_, told) = dial("old", ours.issue("old", &[], 2002)).await;
    let told = told.unwrap_err();
    assert!(
        told.starts_with(r#"certificate "CN=old" expired on Dec 31"#),
        "{told}"
    );
    let (heard, told) = dial("stranger", theirs.issue("stranger", &[], 2999)).await;
    assert!(
        told.unwrap_err()
            .contains(r#"its issuer "CN=theirs" is not in ssl.quorum.trustStore.location=/"#)
    );
    assert!(
        heard
            .unwrap_err()
            .contains("rejected this server's certificate")
    );

    let mut strict = side("strict", &good, &(ours.pem() + &ours.revoke("lost")));
    strict.crl = true;
    let strict = Side::start(&strict).unwrap();
    for (name, verdict) in [
        ("kept one", Ok(())),
        ("lost", Err(r#"certificate "CN=lost" was revoked"#)),
    ] {
        let dials = side(name, &ours.issue(name, &[], 2999), &both);
        let (_, told) = shake(&Side::start(&dials).unwrap(), &strict).await;
        assert_eq!(told, verdict.map_err(str::to_owned), "{name}");
    }
    let mut without_list = side("none", &good, &ours.pem());
    without_list.crl = true;
    let told = Side::start(&without_list).unwrap_err();
    assert!(told.contains("ssl.quorum.crl=true: no CRL"), "{told}");
}

#[tokio::test]
async fn who_shows_no_certificate_is_served_only_where_none_is_needed() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let own = ours.issue("server", &["127.0.0.1"], 2999);
    let mut server = settings(dir.path(), "server", &own, &ours.pem());
    let mut bare = server.clone();
    bare.key_store = StoreFile::default();
    for (asked, is_served) in [(ClientAuth::Need, false), (ClientAuth::Want, true)] {
        server.client_auth = asked;
        let (dialled, accepted) = pair().await;
        let (caller, socket) = (
            Caller::of(&bare, None).unwrap(),
            dialled.into_std().unwrap(),
        );
        socket.set_nonblocking(false).unwrap();
        let calling = tokio::task::spawn_blocking(move || caller.enter(socket, "127.0.0.1"));
        let side = Side::start(&server).unwrap();
        let served = side.accept(accepted, Accepts::Secure).await.is_ok();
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
    let ((one, one_shown), (two, two_shown)) = (make(), make());
    let one = Side::start(&settings(dir.path(), "one", &one, &two_shown)).unwrap();
    let two = Side::start(&settings(dir.path(), "two", &two, &one_shown)).unwrap();
    assert_eq!(shake(&one, &two).await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn who_comes_without_tls_or_says_nothing_is_not_waited_for() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let own = ours.issue("server", &[], 2999);
    let mut settings = settings(dir.path(), "server", &own, &ours.pem());
    settings.handshake_timeout_ms = 50;
    let side = Side::start(&settings).unwrap();
    for (said, accepts, told) in [
        (&b"\0\0\0\x2c"[..], Accepts::Secure, "does not use TLS"),
        (b"\x16garbage", Accepts::Both, "not valid TLS"),
        (b"\x16\x03\x01", Accepts::Both, "timed out after 50 ms"),
        (b"", Accepts::Secure, "timed out after 50 ms"),
    ] {
        let (mut client, accepted) = pair().await;
        client.write_all(said).await.unwrap();
        let error = side.accept(accepted, accepts).await.unwrap_err();
        assert!(error.to_string().contains(told), "{said:?}: {error}");
    }
    let (mut client, accepted) = pair().await;
    client.write_all(b"ruok").await.unwrap();
    let plain = side.accept(accepted, Accepts::Both).await.unwrap();
    let mut word = [0; 4];
    plain.unwrap_err().read_exact(&mut word).await.unwrap();
    assert_eq!(&word, b"ruok", "nothing was taken from the stream");
}

/// Updates the files as Kubernetes does, by redirecting a symlink to their directory.
#[tokio::test]
async fn renewed_files_are_taken_up_and_broken_ones_are_not() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let publish = |version: &str, own: &str| {
        let folder = dir.path().join(version);
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("own.pem"), own).unwrap();
        std::os::unix::fs::symlink(&folder, dir.path().join("new")).unwrap();
        fs::rename(dir.path().join("new"), dir.path().join("data")).unwrap();
    };
    publish("1", &ours.issue("first", &[], 2999));
    let mut settings = settings(dir.path(), "server", "", &ours.pem());
    settings.key_store.location = Some(dir.path().join("data/own.pem"));
    let side = Side::start(&settings).unwrap();
    let shows = async || {
        let (dialled, accepted) = pair().await;
        let (dialled, accepted) = tokio::join!(
            side.connect(dialled),
            side.accept(accepted, Accepts::Secure)
        );
        let before = accepted.unwrap().unwrap();
        let name = subject(shown(&dialled.unwrap()).unwrap()).unwrap();
        (name, before)
    };
    let (name, _before) = shows().await;
    assert_eq!(name, "CN=first");
    publish("2", &ours.issue("second", &[], 2999));
    side.renew(Cause::Time);
    assert_eq!(shows().await.0, "CN=second");
    publish("3", "no certificate");
    side.renew(Cause::Time);
    assert_eq!(shows().await.0, "CN=second");
    publish("4", &ours.issue("fourth", &[], 2999));
    side.renew(Cause::Time);
    assert_eq!(shows().await.0, "CN=fourth");
}

#[tokio::test]
async fn files_that_are_not_to_be_taken_up_wait_for_somebody_to_ask() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let mut settings = settings(
        dir.path(),
        "server",
        &ours.issue("first", &[], 2999),
        &ours.pem(),
    );
    settings.reloads = false;
    let side = Side::start(&settings).unwrap();
    let first = side.present();
    let own = settings.key_store.location.unwrap();
    fs::write(own, ours.issue("the second", &[], 2999)).unwrap();
    side.renew(Cause::Time);
    assert!(Arc::ptr_eq(&first, &side.present()));
    side.renew(Cause::Hangup);
    assert!(!Arc::ptr_eq(&first, &side.present()));
}

/// A client that reads slowly receives all data, in order.
#[tokio::test]
async fn what_does_not_leave_at_once_leaves_later() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let own = ours.issue("server", &[], 2999);
    let side = Side::start(&settings(dir.path(), "server", &own, &ours.pem())).unwrap();
    let (dialled, accepted) = pair().await;
    let (dialled, accepted) = tokio::join!(
        side.connect(dialled),
        side.accept(accepted, Accepts::Secure)
    );
    let mut stream = Stream::from(accepted.unwrap().unwrap());
    let bytes: Vec<u8> = (0..12_000_000_u32).map(|n| (n / 3) as u8).collect();
    let expected = bytes.clone();
    let reading = tokio::spawn(async move {
        let mut got = Vec::new();
        Stream::from(dialled.unwrap())
            .read_to_end(&mut got)
            .await
            .unwrap();
        got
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
    assert!(reading.await.unwrap() == expected);
}

#[tokio::test]
async fn a_server_can_be_asked_with_nothing_but_its_own_files() {
    use std::io::{Read, Write};

    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let own = ours.issue("server", &[], 2999);
    let settings = settings(dir.path(), "server", &own, &ours.pem());
    let side = Side::start(&settings).unwrap();
    let (dialled, accepted) = pair().await;
    let dialled = dialled.into_std().unwrap();
    dialled.set_nonblocking(false).unwrap();
    let asking = tokio::task::spawn_blocking(move || {
        let mut stream = Visitor::of(&settings).unwrap().enter(dialled).unwrap();
        stream.write_all(b"ruok").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    });
    let accepted = side.accept(accepted, Accepts::Secure).await.unwrap();
    let mut stream = accepted.expect("the connection uses TLS");
    let mut word = [0; 4];
    stream.read_exact(&mut word).await.unwrap();
    assert_eq!(&word, b"ruok");
    stream.write_all(b"imok").await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(asking.await.unwrap(), "imok");
}

/// No later write follows that could flush the remaining data.
#[tokio::test]
async fn what_was_sent_on_a_half_has_left_in_full() {
    let dir = TempDir::new().unwrap();
    let ours = Authority::new("ours");
    let own = ours.issue("server", &[], 2999);
    let side = Side::start(&settings(dir.path(), "server", &own, &ours.pem())).unwrap();
    let (dialled, accepted) = pair().await;
    let (dialled, accepted) = tokio::join!(
        side.connect(dialled),
        side.accept(accepted, Accepts::Secure)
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
fn java_and_rustls_mean_the_same_cipher_suites() {
    #[expect(deprecated, reason = "the server uses the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    let suites = provider.cipher_suites.iter();
    let names: Vec<String> = suites.map(|suite| java_name(suite.suite())).collect();
    assert_eq!(names, crate::config::CIPHER_SUITES);
}

#[tokio::test]
async fn pem_sections_are_found_wherever_they_start() {
    let dir = TempDir::new().unwrap();
    let (ca, other) = (Authority::new("ca"), Authority::new("other").pem());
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
        let found = store::trusted(&side.trust_store, "ssl.trustStore");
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
        assert!(Side::start(&side).is_ok(), "{text}");
    }
}
