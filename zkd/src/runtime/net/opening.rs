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

use parking_lot::Mutex;
use tokio::net::TcpStream;

use super::super::tls::{self, Accepts, NameRules, Side};
use super::Stream;
use super::quorum_auth::QuorumSasl;
use crate::config::Config;

/// Outgoing TCP connection to another server, before any handshake.
#[derive(Debug)]
pub(in crate::runtime) struct Reached {
    pub(in crate::runtime) stream: TcpStream,
    pub(in crate::runtime) address: SocketAddr,
    /// The host name that was resolved; `None` if an IP address was configured.
    pub(in crate::runtime) name: Option<String>,
}

impl Reached {
    /// Returns the host as it appears in the configuration.
    pub(in crate::runtime) fn host(&self) -> String {
        let address = || self.address.ip().to_canonical().to_string();
        self.name.clone().unwrap_or_else(address)
    }
}

/// TLS and SASL settings that every connection between servers goes through.
#[derive(Clone, Debug, Default)]
pub(in crate::runtime) struct Gate {
    tls: Option<Arc<Tls>>,
    sasl: Option<Arc<QuorumSasl>>,
}

#[derive(Debug)]
struct Tls {
    side: Arc<Side>,
    accepts: Accepts,
    name_rules: NameRules,
    /// Whether outgoing connections use TLS. False in the first step of a rolling upgrade to TLS.
    dials: bool,
    /// Names and addresses of the members.
    hosts: Mutex<BTreeSet<String>>,
}

impl Gate {
    /// Creates the handshake that the configuration specifies.
    ///
    /// # Errors
    /// If the TLS or SASL files cannot be loaded.
    pub(in crate::runtime) fn of(config: &Config) -> Result<Self, String> {
        let sasl = QuorumSasl::of(config)?.map(Arc::new);
        let settings = &config.tls;
        if !settings.quorum && !settings.port_unification {
            return Ok(Self { tls: None, sasl });
        }
        let members = config.servers.servers.values();
        let hosts = members.flat_map(|server| &server.addresses);
        let tls = Tls {
            side: Side::start(&settings.servers)?,
            accepts: if settings.port_unification {
                Accepts::Both
            } else {
                Accepts::Secure
            },
            name_rules: NameRules::of(config),
            dials: settings.quorum,
            hosts: Mutex::new(hosts.map(|address| address.host.clone()).collect()),
        };
        Ok(Self {
            tls: Some(Arc::new(tls)),
            sasl,
        })
    }

    /// Adds the host of a member to the hosts that are allowed to connect.
    pub(in crate::runtime) fn know(&self, host: &str) {
        if let Some(tls) = &self.tls {
            tls.hosts.lock().insert(host.to_owned());
        }
        if let Some(sasl) = &self.sasl {
            sasl.know(host);
        }
    }

    /// Performs the TLS handshake of an incoming connection, if TLS is enabled.
    ///
    /// # Errors
    /// If the handshake or the host name verification fails.
    pub(in crate::runtime) async fn accept(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<Stream> {
        match &self.tls {
            None => Ok(Stream::Plain(stream)),
            // Boxed, so that the large handshake future costs plaintext connections no memory.
            Some(tls) => Box::pin(tls.accept(stream, peer)).await,
        }
    }

    /// Performs the TLS handshake of an outgoing connection, if TLS is enabled.
    ///
    /// # Errors
    /// If the handshake or the host name verification fails.
    pub(in crate::runtime) async fn dial(&self, to: Reached) -> io::Result<Stream> {
        match &self.tls {
            Some(tls) if tls.dials => Box::pin(tls.dial(to)).await,
            _ => Ok(Stream::Plain(to.stream)),
        }
    }

    /// Authenticates the peer of an incoming connection with SASL, if that is enabled. This is the
    /// first exchange on the quorum port, and follows the initial message on the election port.
    ///
    /// # Errors
    /// If authentication fails.
    pub(in crate::runtime) async fn admit(&self, stream: &mut Stream) -> io::Result<()> {
        match &self.sasl {
            None => Ok(()),
            Some(sasl) => Box::pin(sasl.admit(stream)).await,
        }
    }

    /// Authenticates this server to `host` with SASL; the counterpart of
    /// [`Self::authenticate_peer`]. Returns false if outgoing connections do not use SASL.
    ///
    /// # Errors
    /// If either side fails to authenticate.
    pub(in crate::runtime) async fn log_in(
        &self,
        stream: &mut Stream,
        host: &str,
    ) -> io::Result<bool> {
        let Some(sasl) = self.sasl.as_ref().filter(|sasl| sasl.logs_in()) else {
            return Ok(false);
        };
        let peer = stream.socket().peer_addr()?;
        let done = Box::pin(sasl.log_in(stream, host)).await;
        done.map_err(|error| io::Error::new(error.kind(), format!("{peer}: {error}")))?;
        Ok(true)
    }
}

impl Tls {
    async fn accept(&self, stream: TcpStream, peer: SocketAddr) -> io::Result<Stream> {
        let stream = match self.side.accept(stream, self.accepts).await? {
            Ok(stream) => stream,
            Err(plain) => return Ok(Stream::Plain(plain)),
        };
        if let Some(certificate) = tls::shown(&stream) {
            let members = self.hosts.lock().iter().cloned().collect();
            self.name_rules
                .verify_client(certificate, peer.ip(), members, self.side.settings())
                .await
                .map_err(|reason| io::Error::new(ErrorKind::PermissionDenied, reason))?;
        }
        Ok(stream.into())
    }

    async fn dial(&self, to: Reached) -> io::Result<Stream> {
        let host = to.host();
        let at =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", to.address));
        let stream = self.side.connect(to.stream).await.map_err(at)?;
        if self.side.settings().hostname_verification {
            let certificate = tls::shown(&stream).map_or(&[][..], |shown| shown);
            let verified = self
                .name_rules
                .verify_server(certificate, &host, to.address.ip());
            verified.map_err(|reason| {
                let reason =
                    format!("{reason}; ssl.quorum.hostnameVerification=false turns this check off");
                at(io::Error::new(ErrorKind::PermissionDenied, reason))
            })?;
        }
        Ok(stream.into())
    }
}

/// Logs a rejected connection. One that closed without sending anything is a port probe, and is
/// logged only at debug level.
pub(in crate::runtime) fn tell_refused(port: &str, peer: SocketAddr, error: &io::Error) {
    if error.kind() == ErrorKind::UnexpectedEof {
        tracing::debug!(%peer, "{port} connection closed before its handshake");
    } else {
        tracing::warn!(%peer, "{port} connection rejected: {error}");
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::super::super::tls::tests::{Authority, settings};
    use super::*;

    const ENSEMBLE: &str =
        "dataDir=/d\ninitLimit=5\nsyncLimit=5\nserver.1=127.0.0.11:1:2\nserver.2=127.0.0.12:1:2\n";

    /// Creates a handshake for this ensemble with a certificate for `host`.
    fn gate(
        dir: &TempDir,
        authority: &Authority,
        host: &str,
        (quorum, port_unification): (bool, bool),
    ) -> Gate {
        let (mut config, _) = Config::parse(ENSEMBLE, "zoo.cfg").unwrap();
        let own = authority.issue("server", &[host], 2999);
        config.tls.servers = settings(dir.path(), host, &own, &authority.pem());
        config.tls.quorum = quorum;
        config.tls.port_unification = port_unification;
        Gate::of(&config).unwrap()
    }

    /// Connects `from` to `to`. Returns whether the connection uses TLS, or the error of each side.
    async fn connect(from: &Gate, to: &Gate, name: &str) -> Result<bool, (String, String)> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let dialling = async {
            let reached = Reached {
                stream: TcpStream::connect(address).await.unwrap(),
                address,
                name: Some(name.to_owned()),
            };
            let mut stream = from.dial(reached).await?;
            stream.write_all(&[0; 8]).await?;
            stream.flush().await?;
            io::Result::Ok(stream)
        };
        let accepting = async {
            let (stream, peer) = listener.accept().await.unwrap();
            let mut stream = to.accept(stream, peer).await?;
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

    /// A rolling upgrade to TLS has three steps, and servers at adjacent steps can always connect.
    #[tokio::test]
    async fn an_ensemble_gets_tls_server_by_server() {
        let (dir, ours) = (TempDir::new().unwrap(), Authority::new("ours"));
        let steps = [(false, true), (true, true), (true, false)];
        let steps = steps.map(|step| gate(&dir, &ours, "localhost", step));
        let plain = Gate::default();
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
        let (_, told) = connect(&plain, &steps[2], "localhost").await.unwrap_err();
        assert!(told.contains("does not use TLS"), "{told}");
    }

    #[tokio::test]
    async fn a_certificate_must_name_the_dialed_or_the_connecting_host() {
        let (dir, ours) = (TempDir::new().unwrap(), Authority::new("ours"));
        let gate = |host| gate(&dir, &ours, host, (true, false));
        let (first, second, other) = (gate("127.0.0.11"), gate("zk2"), gate("127.0.0.13"));
        assert_eq!(connect(&first, &second, "zk2").await, Ok(true));
        let (error, _) = connect(&first, &second, "zk3").await.unwrap_err();
        assert!(error.contains(r#"for "DNS:zk2", not for zk3"#), "{error}");
        let (_, error) = connect(&other, &second, "zk2").await.unwrap_err();
        assert!(
            error.contains(r#"127.0.0.13, DNS:server", not for 127.0.0.1;"#),
            "{error}"
        );
        second.know("127.0.0.13");
        assert_eq!(connect(&other, &second, "zk2").await, Ok(true));
    }
}
