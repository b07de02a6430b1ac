//! What comes before a client's first frame: TLS, if its port speaks it, and who its certificate says it is.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

use super::super::net::Stream;
use super::super::tls::{self, Accepts, NameRules, Side};
use crate::auth;
use crate::config::Config;
use crate::pipeline::ServerCnxn;

/// What every client passes through.
pub(in crate::runtime) struct Entrance {
    tls: Option<Arc<Side>>,
    name_rules: NameRules,
    /// The subject whose owner may do everything.
    super_user: Option<String>,
}

impl Entrance {
    /// The entrance that the configuration asks for.
    ///
    /// # Errors
    /// If the files for TLS cannot be used.
    pub(in crate::runtime) fn of(config: &Config) -> Result<Self, String> {
        let settings = &config.tls;
        let is_used = settings.client_port.is_some() || settings.client_port_unification;
        let side = is_used.then(|| Side::start(&settings.clients));
        Ok(Self {
            tls: side.transpose()?,
            name_rules: NameRules::of(config),
            super_user: settings.super_user.clone(),
        })
    }

    /// Lets a client in, or says why not.
    pub(super) async fn enter(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        accepts: Option<Accepts>,
        cnxn: &ServerCnxn,
    ) -> io::Result<Stream> {
        match (accepts, &self.tls) {
            // In a box, so that clients without TLS have no room for it.
            (Some(accepts), Some(tls)) => {
                Box::pin(self.shake_hands(tls, stream, peer, accepts, cnxn)).await
            }
            _ => Ok(Stream::Plain(stream)),
        }
    }

    async fn shake_hands(
        &self,
        tls: &Side,
        stream: TcpStream,
        peer: SocketAddr,
        accepts: Accepts,
        cnxn: &ServerCnxn,
    ) -> io::Result<Stream> {
        let stream = match tls.accept(stream, accepts).await? {
            Ok(stream) => stream,
            Err(plain) => return Ok(Stream::Plain(plain)),
        };
        let refuse = |what: String| io::Error::new(ErrorKind::PermissionDenied, what);
        if let Some(certificate) = tls::shown(&stream) {
            self.name_rules
                .verify_client(certificate, peer.ip(), Vec::new(), tls.settings())
                .await
                .map_err(refuse)?;
            let subject = tls::subject(certificate).ok_or_else(|| {
                refuse("its certificate has no subject that can be read".to_owned())
            })?;
            cnxn.add_identities(auth::certificate_ids(&subject, self.super_user.as_deref()));
        }
        Ok(stream.into())
    }
}
