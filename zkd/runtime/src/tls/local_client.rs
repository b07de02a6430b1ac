//! A TLS client that uses only the key store of the server it connects to: it presents the
//! server's own certificate and trusts nothing else.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use zkd_config::TlsSettings;

use super::certificate::CertificateRole;
use super::identity::Identities;
use super::{STATUS_PROTOCOL, client_config, own_certificates_validator};

/// TLS client with a server's own key store.
#[derive(Clone, Debug)]
pub struct LocalTlsClient(Arc<ClientConfig>);

impl LocalTlsClient {
    /// Loads the server's key store. The server treats the connection like that of any client.
    ///
    /// # Errors
    /// A sentence that names the file that cannot be used, and the reason.
    pub fn from_settings(settings: &TlsSettings) -> Result<Self, String> {
        let identities = Arc::new(Identities::load(settings, CertificateRole::Server, None)?);
        let validator = own_certificates_validator(&identities, settings);
        let config = client_config(settings, validator, Some(identities))?;
        Ok(Self(Arc::new(config)))
    }

    /// Like [`Self::from_settings`], for a connection that only sends `srvr` or `mntr`. zkd accepts
    /// such a connection even if its own certificate is not valid for a client.
    ///
    /// # Errors
    /// As [`Self::from_settings`].
    pub fn for_status_commands(settings: &TlsSettings) -> Result<Self, String> {
        let mut client = Self::from_settings(settings)?;
        Arc::make_mut(&mut client.0).alpn_protocols = vec![STATUS_PROTOCOL.to_vec()];
        Ok(client)
    }

    /// Starts TLS on a connection.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn connect(&self, stream: TcpStream) -> io::Result<impl Read + Write + use<>> {
        let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
        let session = ClientConnection::new(Arc::clone(&self.0), name);
        let session = session.map_err(io::Error::other)?;
        Ok(StreamOwned::new(session, stream))
    }
}
