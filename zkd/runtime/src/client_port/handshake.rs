//! TLS handshake on the client port, and authentication by client certificate.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use zkd_config::Config;
use zkd_state::auth;
use zkd_state::pipeline::ServerCnxn;

use crate::net::Stream;
use crate::resolver::Resolver;
use crate::tls::{self, HostnameRules, ReloadableTls, TlsLoadError, TlsMode};

/// Performs the optional TLS handshake of each client connection.
pub(crate) struct ClientAcceptor {
    tls: Option<Arc<ReloadableTls>>,
    name_rules: HostnameRules,
    /// Certificate subject that is granted super user access.
    super_user: Option<String>,
}

impl ClientAcceptor {
    /// Creates the acceptor, and loads the TLS files if a client port uses TLS.
    ///
    /// # Errors
    /// If the key store or trust store cannot be loaded.
    pub(crate) fn from_config(config: &Config) -> Result<Self, TlsLoadError> {
        let settings = &config.tls;
        let is_used = settings.client_port.is_some() || settings.client_port_unification;
        let side = is_used.then(|| ReloadableTls::load_and_watch(&settings.clients));
        Ok(Self {
            tls: side.transpose()?,
            name_rules: HostnameRules::from_config(config),
            super_user: settings.super_user.clone(),
        })
    }

    /// Performs the TLS handshake if `tls_mode` calls for one, and returns the ready stream.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        tls_mode: Option<TlsMode>,
        cnxn: &ServerCnxn,
    ) -> io::Result<Stream> {
        match (tls_mode, &self.tls) {
            // Boxed, so that the large handshake future costs plaintext connections no memory.
            (Some(accepts), Some(tls)) => {
                Box::pin(self.handshake(tls, stream, peer, accepts, cnxn)).await
            }
            _ => Ok(Stream::Plain(stream)),
        }
    }

    async fn handshake(
        &self,
        tls: &ReloadableTls,
        stream: TcpStream,
        peer: SocketAddr,
        tls_mode: TlsMode,
        cnxn: &ServerCnxn,
    ) -> io::Result<Stream> {
        let stream = match tls.accept(stream, tls_mode).await? {
            Ok(stream) => stream,
            Err(plain) => return Ok(Stream::Plain(plain)),
        };

        let reject = |reason: String| io::Error::new(ErrorKind::PermissionDenied, reason);
        if let Some(certificate) = tls::peer_certificate(&stream) {
            self.name_rules
                .verify_client(
                    certificate,
                    peer.ip(),
                    Vec::new(),
                    tls.settings(),
                    &Resolver::default(),
                )
                .await
                .map_err(reject)?;
            let subject = tls::subject(certificate).ok_or_else(|| {
                reject("failed to parse the subject of the client's certificate".to_owned())
            })?;
            cnxn.add_identities(auth::certificate_ids(&subject, self.super_user.as_deref()));
        }
        Ok(stream.into())
    }
}
