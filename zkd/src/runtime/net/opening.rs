//! What happens on a connection between servers before its protocol begins: one place for the quorum and the election port,
//! for both sides.
//!
//! With TLS, a certificate must name the host that was dialed, or the host that connects. With
//! SASL, the connecting server authenticates.
//!
//! Left to others: the opening message of elections, which belongs to their protocol, and comes before SASL.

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

/// A connection to another server, and where it leads.
#[derive(Debug)]
pub(in crate::runtime) struct Reached {
    pub(in crate::runtime) stream: TcpStream,
    pub(in crate::runtime) address: SocketAddr,
    /// The name that was looked up for it; `None` if an address was given.
    pub(in crate::runtime) name: Option<String>,
}

impl Reached {
    /// Its host as the configuration has it.
    pub(in crate::runtime) fn host(&self) -> String {
        let address = || self.address.ip().to_canonical().to_string();
        self.name.clone().unwrap_or_else(address)
    }
}

/// What every connection between servers passes through.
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
    /// Whether this server dials with TLS; in an ensemble that is only about to get it, nobody does yet.
    dials: bool,
    /// Names and addresses of the members.
    hosts: Mutex<BTreeSet<String>>,
}

impl Gate {
    /// The gate that the configuration asks for.
    ///
    /// # Errors
    /// If the files for TLS or SASL cannot be used.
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

    /// A member is at this host, too.
    pub(in crate::runtime) fn know(&self, host: &str) {
        if let Some(tls) = &self.tls {
            tls.hosts.lock().insert(host.to_owned());
        }
        if let Some(sasl) = &self.sasl {
            sasl.know(host);
        }
    }

    /// Another server has connected to this one.
    ///
    /// # Errors
    /// If it is not let in.
    pub(in crate::runtime) async fn accept(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<Stream> {
        match &self.tls {
            None => Ok(Stream::Plain(stream)),
            // In a box, so that connections without TLS have no room for it.
            Some(tls) => Box::pin(tls.accept(stream, peer)).await,
        }
    }

    /// This server has connected to another one.
    ///
    /// # Errors
    /// If it does not let this server in, or is not who it should be.
    pub(in crate::runtime) async fn dial(&self, to: Reached) -> io::Result<Stream> {
        match &self.tls {
            Some(tls) if tls.dials => Box::pin(tls.dial(to)).await,
            _ => Ok(Stream::Plain(to.stream)),
        }
    }

    /// Lets another server that has connected say who it is, if that is asked for: the next thing on the quorum port, and on
    /// the election port behind the opening message.
    ///
    /// # Errors
    /// If it is not let in.
    pub(in crate::runtime) async fn admit(&self, stream: &mut Stream) -> io::Result<()> {
        match &self.sasl {
            None => Ok(()),
            Some(sasl) => Box::pin(sasl.admit(stream)).await,
        }
    }

    /// The other side of [`Self::admit`], at the server that has this host: whether this server has logged in.
    ///
    /// # Errors
    /// If the other server does not let this one in, or is not who it should be.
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

/// Tells of somebody who was not let in. Whoever goes without a word only wanted to know whether there is a port.
pub(in crate::runtime) fn tell_refused(port: &str, peer: SocketAddr, error: &io::Error) {
    if error.kind() == ErrorKind::UnexpectedEof {
        tracing::debug!(%peer, "{port} connection ended before it began");
    } else {
        tracing::warn!(%peer, "{port} connection refused: {error}");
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

    /// A gate in this ensemble with a certificate for `hosts`.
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

    /// Whether a byte gets through from one gate to the other, or what each of them says.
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

    /// The three steps in which a running ensemble gets TLS: neighbours in this list can always talk.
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
