//! TLS and SASL handshake between servers, for both ends of quorum and election connections.
//!
//! With TLS, a certificate must name the host that was dialed, or the host that connects. With
//! SASL, the connecting server authenticates.
//!
//! The election port's initial message, which precedes SASL, belongs to the election protocol.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use zkd_config::Config;
use zkd_proto::log;
use zkd_replication::identity::SharedIdentity;

use super::Stream;
use super::quorum_auth::QuorumSasl;
use crate::resolver::Resolver;
use crate::tls::{self, HostnameRules, ReloadableTls, TlsMode};

/// Outgoing TCP connection to another server, before any handshake.
#[derive(Debug)]
pub(crate) struct DialedConnection {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    /// The host name that was resolved; `None` if an IP address was configured.
    pub(crate) name: Option<String>,
}

impl DialedConnection {
    /// Returns the host as it appears in the configuration.
    pub(crate) fn host(&self) -> String {
        let address = || self.address.ip().to_canonical().to_string();
        self.name.clone().unwrap_or_else(address)
    }
}

/// TLS and SASL settings that every connection between servers goes through.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerHandshake {
    tls: Option<Arc<QuorumTls>>,
    sasl: Option<Arc<QuorumSasl>>,
    /// The ensemble that this server belongs to.
    pub(crate) identity: SharedIdentity,
}

#[derive(Debug)]
struct QuorumTls {
    context: Arc<ReloadableTls>,
    /// `ssl.quorum.handshakeDetectionTimeoutMillis`.
    first_byte_timeout: Duration,
    mode: TlsMode,
    name_rules: HostnameRules,
    /// Whether outgoing connections use TLS. False in the first step of a rolling upgrade to TLS.
    dials_with_tls: bool,
    /// Names and addresses of the members.
    hosts: Mutex<BTreeSet<String>>,
}

impl PeerHandshake {
    /// Creates the handshake that the configuration specifies.
    ///
    /// # Errors
    /// If the TLS or SASL files cannot be loaded.
    pub(crate) fn from_config(config: &Config) -> Result<Self, String> {
        let sasl = QuorumSasl::from_config(config)?.map(Arc::new);
        let settings = &config.tls;
        if !settings.quorum && !settings.port_unification {
            return Ok(Self {
                sasl,
                ..Self::default()
            });
        }

        let members = config.servers.servers.values();
        let hosts = members.flat_map(|server| &server.addresses);
        // As in Apache ZooKeeper, a handshake that has begun may take `syncLimit`.
        let mut servers = settings.servers.clone();
        servers.handshake_timeout_ms = servers.handshake_timeout_ms.max(config.sync_limit_ms());
        let tls = QuorumTls {
            context: ReloadableTls::load_and_watch(&servers)?,
            first_byte_timeout: Duration::from_millis(settings.servers.handshake_timeout_ms),
            mode: if settings.port_unification {
                TlsMode::TlsOrPlain
            } else {
                TlsMode::TlsOnly
            },
            name_rules: HostnameRules::from_config(config),
            dials_with_tls: settings.quorum,
            hosts: Mutex::new(hosts.map(|address| address.host.clone()).collect()),
        };
        Ok(Self {
            tls: Some(Arc::new(tls)),
            sasl,
            ..Self::default()
        })
    }

    /// Adds the host of a member to the hosts that are allowed to connect.
    pub(crate) fn add_member_host(&self, host: &str) {
        if let Some(tls) = &self.tls {
            tls.hosts.lock().insert(host.to_owned());
        }
        if let Some(sasl) = &self.sasl {
            sasl.add_member_host(host);
        }
    }

    /// Performs the TLS handshake of an incoming connection, if TLS is enabled.
    ///
    /// # Errors
    /// If the handshake or the host name verification fails.
    pub(crate) async fn accept_tls_if_enabled(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<Stream> {
        match &self.tls {
            None => Ok(Stream::Plain(stream)),
            // Boxed, so that the large handshake future costs plaintext connections no memory.
            Some(tls) => Box::pin(tls.server_handshake(stream, peer)).await,
        }
    }

    /// Performs the TLS handshake of an outgoing connection, if TLS is enabled.
    ///
    /// # Errors
    /// If the handshake or the host name verification fails.
    pub(crate) async fn connect_tls_if_enabled(&self, to: DialedConnection) -> io::Result<Stream> {
        match &self.tls {
            Some(tls) if tls.dials_with_tls => Box::pin(tls.client_handshake(to)).await,
            _ => Ok(Stream::Plain(to.stream)),
        }
    }

    /// Authenticates the peer of an incoming connection with SASL, if that is enabled. This is the
    /// first exchange on the quorum port, and follows the initial message on the election port.
    ///
    /// # Errors
    /// If authentication fails.
    pub(crate) async fn authenticate_peer(&self, stream: &mut Stream) -> io::Result<()> {
        match &self.sasl {
            None => Ok(()),
            Some(sasl) => Box::pin(sasl.authenticate_peer(stream)).await,
        }
    }

    /// Authenticates this server to `host` with SASL; the counterpart of
    /// [`Self::authenticate_peer`]. Returns false if outgoing connections do not use SASL.
    ///
    /// # Errors
    /// If either side fails to authenticate.
    pub(crate) async fn authenticate_self(
        &self,
        stream: &mut Stream,
        host: &str,
    ) -> io::Result<bool> {
        let Some(sasl) = self
            .sasl
            .as_ref()
            .filter(|sasl| sasl.authenticates_outgoing())
        else {
            return Ok(false);
        };
        let peer = stream.socket().peer_addr()?;
        let done = Box::pin(sasl.authenticate_self(stream, host)).await;
        done.map_err(|error| io::Error::new(error.kind(), format!("{peer}: {error}")))?;
        Ok(true)
    }
}

impl QuorumTls {
    async fn server_handshake(&self, stream: TcpStream, peer: SocketAddr) -> io::Result<Stream> {
        let limit = self.first_byte_timeout;
        if tokio::time::timeout(limit, stream.peek(&mut [0]))
            .await
            .is_err()
        {
            let message = format!(
                "the peer has sent nothing for {} ms (ssl.quorum.handshakeDetectionTimeoutMillis)",
                limit.as_millis()
            );
            return Err(io::Error::new(ErrorKind::TimedOut, message));
        }

        let stream = match self.context.accept(stream, self.mode).await? {
            Ok(stream) => stream,
            Err(plain) => return Ok(Stream::Plain(plain)),
        };
        if let Some(certificate) = tls::peer_certificate(&stream) {
            let members = self.hosts.lock().iter().cloned().collect();
            let settings = self.context.settings();
            self.name_rules
                .verify_client(
                    certificate,
                    peer.ip(),
                    members,
                    settings,
                    &Resolver::default(),
                )
                .await
                .map_err(|reason| io::Error::new(ErrorKind::PermissionDenied, reason))?;
        }
        Ok(stream.into())
    }

    async fn client_handshake(&self, to: DialedConnection) -> io::Result<Stream> {
        let host = to.host();
        let with_address =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", to.address));
        let stream = self
            .context
            .connect(to.stream)
            .await
            .map_err(with_address)?;
        if self.context.settings().hostname_verification {
            let certificate = tls::peer_certificate(&stream).map_or(&[][..], |shown| shown);
            let verified = self
                .name_rules
                .verify_server(certificate, &host, to.address.ip());
            verified.map_err(|reason| {
                let reason =
                    format!("{reason}; ssl.quorum.hostnameVerification=false turns this check off");
                with_address(io::Error::new(ErrorKind::PermissionDenied, reason))
            })?;
        }
        Ok(stream.into())
    }
}

/// Logs a rejected connection. One that closed without sending anything is a port probe, and is
/// logged only at debug level.
pub(crate) fn log_rejected(port: &str, peer: SocketAddr, error: &io::Error) {
    if error.kind() == ErrorKind::UnexpectedEof {
        log::debug!(%peer, "{port} connection closed before its handshake");
    } else {
        log::warn!(%peer, "{port} connection refused: {error}");
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::tests::{TestCa, settings};

    const ENSEMBLE: &str =
        "dataDir=/d\ninitLimit=5\nsyncLimit=5\nserver.1=127.0.0.11:1:2\nserver.2=127.0.0.12:1:2\n";

    /// Creates a handshake for this ensemble with a certificate for `host`.
    fn handshake(
        dir: &TempDir,
        authority: &TestCa,
        host: &str,
        (quorum, port_unification): (bool, bool),
    ) -> PeerHandshake {
        let (mut config, _) = Config::parse(ENSEMBLE, "zoo.cfg").unwrap();
        let own = authority.issue("server", &[host], 2999);
        config.tls.servers = settings(dir.path(), host, &own, &authority.pem());
        config.tls.quorum = quorum;
        config.tls.port_unification = port_unification;
        PeerHandshake::from_config(&config).unwrap()
    }

    /// Connects `from` to `to`. Returns whether the connection uses TLS, or the error of each side.
    async fn connect(
        from: &PeerHandshake,
        to: &PeerHandshake,
        name: &str,
    ) -> Result<bool, (String, String)> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let dialling = async {
            let reached = DialedConnection {
                stream: TcpStream::connect(address).await.unwrap(),
                address,
                name: Some(name.to_owned()),
            };
            let mut stream = from.connect_tls_if_enabled(reached).await?;
            stream.write_all(&[0; 8]).await?;
            stream.flush().await?;
            io::Result::Ok(stream)
        };
        let accepting = async {
            let (stream, peer) = listener.accept().await.unwrap();
            let mut stream = to.accept_tls_if_enabled(stream, peer).await?;
            stream.read_u64().await?;
            io::Result::Ok(matches!(stream, Stream::Tls(_)))
        };
        match tokio::join!(dialling, accepting) {
            (Ok(_), Ok(is_secure)) => Ok(is_secure),
            (dialled, accepted) => {
                let text =
                    |error: Option<io::Error>| error.map_or_else(String::new, |e| e.to_string());
                Err((text(dialled.err()), text(accepted.err())))
            }
        }
    }

    #[tokio::test]
    async fn the_detection_timeout_limits_only_the_first_byte() {
        let (dir, ours) = (TempDir::new().unwrap(), TestCa::new("ours"));
        let (mut config, _) = Config::parse(ENSEMBLE, "zoo.cfg").unwrap();
        let own = ours.issue("server", &["localhost"], 2999);
        config.tls.servers = settings(dir.path(), "localhost", &own, &ours.pem());
        config.tls.servers.handshake_timeout_ms = 20;
        config.tls.quorum = true;
        let handshake = PeerHandshake::from_config(&config).unwrap();

        // 22 is the first byte of a TLS handshake.
        for (sent, times_out) in [(&[][..], true), (&[22], false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut dialed = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            dialed.write_all(sent).await.unwrap();
            let (stream, peer) = listener.accept().await.unwrap();
            let accepting = handshake.accept_tls_if_enabled(stream, peer);
            let limit = Duration::from_millis(if times_out { 5_000 } else { 100 });
            let result = tokio::time::timeout(limit, accepting).await;
            assert_eq!(result.is_ok_and(|result| result.is_err()), times_out);
        }
    }

    /// A rolling upgrade to TLS has three steps, and servers at adjacent steps can always connect.
    #[tokio::test]
    async fn rolling_upgrade_to_tls_keeps_servers_connected() {
        let (dir, ours) = (TempDir::new().unwrap(), TestCa::new("ours"));
        let steps = [(false, true), (true, true), (true, false)];
        let steps = steps.map(|step| handshake(&dir, &ours, "localhost", step));
        let plain = PeerHandshake::default();
        for (from, to, is_secure) in [
            (&plain, &steps[0], false),
            (&steps[0], &plain, false),
            (&steps[0], &steps[1], false),
            (&steps[1], &steps[0], true),
            (&steps[1], &steps[2], true),
            (&steps[2], &steps[1], true),
        ] {
            assert_eq!(connect(from, to, "localhost").await, Ok(is_secure));
        }
        let (_, error) = connect(&plain, &steps[2], "localhost").await.unwrap_err();
        assert!(error.contains("does not use TLS"), "{error}");
    }

    #[tokio::test]
    async fn a_certificate_must_name_the_dialed_or_the_connecting_host() {
        let (dir, ours) = (TempDir::new().unwrap(), TestCa::new("ours"));
        let gate = |host| handshake(&dir, &ours, host, (true, false));
        let (first, second, other) = (gate("127.0.0.11"), gate("zk2"), gate("127.0.0.13"));
        assert_eq!(connect(&first, &second, "zk2").await, Ok(true));
        let (error, _) = connect(&first, &second, "zk3").await.unwrap_err();
        assert!(error.contains(r#"for "DNS:zk2", not for zk3"#), "{error}");
        let (_, error) = connect(&other, &second, "zk2").await.unwrap_err();
        assert!(
            error.contains(r#"127.0.0.13, DNS:server", not for 127.0.0.1;"#),
            "{error}"
        );
        second.add_member_host("127.0.0.13");
        assert_eq!(connect(&other, &second, "zk2").await, Ok(true));
    }
}
