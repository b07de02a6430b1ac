//! TLS for command-line clients: a client's files and settings, and a blocking connection.
//!
//! Invariant: a server is trusted only if its certificate names the host that was dialed, unless
//! host name verification is off.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig, ClientConnection, Error};
use zkd_config::TlsSettings;

use super::certificate::{Certificate, CertificateRole};
use super::identity::Identities;
use super::load_error::TlsLoadError;
use super::stores::NamedStore;
use super::validator::Validator;
use super::{HostnameRules, algorithm_policy, client_config, error, load_validator};

/// Hint for a port that does not respond with TLS.
const NO_TLS_HINT: &str = "this is probably not a TLS port, see secureClientPort in its zoo.cfg";

/// Bytes read from the socket at once: one TLS record.
const READ_BYTES: usize = 16 << 10;

/// TLS client with its key store and trust store.
#[derive(Clone, Debug)]
pub struct TlsClient {
    config: Arc<ClientConfig>,
    prefix: &'static str,
    /// The name of the key store, for messages.
    key_store: String,
    /// Whether the server's certificate must name the host that was dialed.
    verifies_hostname: bool,
}

impl TlsClient {
    /// Loads a client's files. A PEM key may be in `key` instead of next to its certificate.
    /// Without a trust store, the system's CAs are trusted.
    ///
    /// # Errors
    /// A sentence that names the file that cannot be used, and the reason.
    pub fn from_settings(settings: &TlsSettings, key: Option<&Path>) -> Result<Self, String> {
        let prefix = settings.prefix;
        if settings.context_supplier.is_some() {
            return Err(TlsLoadError::ContextSupplier { prefix }.into());
        }
        let validator = if settings.trust_store.location.is_some() || settings.crl {
            load_validator(settings, CertificateRole::Server)?
        } else {
            system_validator(settings)?
        };
        let role = CertificateRole::Client;
        let key_store = NamedStore::key_store(settings, role);
        let has_key = key_store.file.location.is_some();
        let identities = has_key.then(|| Identities::load(settings, role, key).map(Arc::new));
        let config = client_config(settings, Arc::new(validator), identities.transpose()?)?;
        Ok(Self {
            config: Arc::new(config),
            prefix,
            key_store: key_store.key,
            verifies_hostname: settings.hostname_verification,
        })
    }

    /// Runs the handshake with `host` on a connected socket, within the socket's timeouts.
    ///
    /// # Errors
    /// If the handshake fails or the certificate does not name `host`.
    pub fn connect(&self, socket: TcpStream, host: &str) -> io::Result<SecureStream> {
        let address = socket.peer_addr()?.ip().to_canonical();
        let name = ServerName::try_from(host.to_owned());
        let name = name.unwrap_or_else(|_| ServerName::IpAddress(address.into()));
        let session = ClientConnection::new(Arc::clone(&self.config), name);
        let mut session = session.map_err(io::Error::other)?;

        let mut stream = &socket;
        while session.is_handshaking() {
            session
                .complete_io(&mut stream)
                .map_err(|error| self.explain(&error))?;
        }

        if self.verifies_hostname {
            let leaf = session.peer_certificates().and_then(<[_]>::first);
            let leaf = leaf.map_or(&[][..], |leaf| leaf);
            if let Err(reason) = HostnameRules::Jdk.verify_server(leaf, host, address) {
                let message = format!(
                    "{reason}; connect by a name that it has, or set {}hostnameVerification=false",
                    self.prefix
                );
                return Err(io::Error::new(ErrorKind::PermissionDenied, message));
            }
        }

        Ok(SecureStream {
            socket,
            session: Arc::new(Mutex::new(session)),
            has_certificate: self.config.client_auth_cert_resolver.has_certs(),
            key_store: self.key_store.clone(),
            input: vec![0; READ_BYTES].into(),
            unread: 0..0,
        })
    }

    /// Turns the error of a failed handshake into a sentence.
    fn explain(&self, error: &io::Error) -> io::Error {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        let has_certificate = self.config.client_auth_cert_resolver.has_certs();
        let message = match tls {
            Some(tls) => describe(tls, &self.key_store, has_certificate),
            None if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                "the TLS handshake timed out".to_owned()
            }
            None => {
                format!("the server closed the connection during the TLS handshake; {NO_TLS_HINT}")
            }
        };
        io::Error::new(error.kind(), message)
    }
}

/// Returns a validator that trusts the system's CAs.
fn system_validator(settings: &TlsSettings) -> Result<Validator, TlsLoadError> {
    let prefix = settings.prefix;
    let found = rustls_native_certs::load_native_certs().certs;
    let trusted: Vec<_> = found
        .iter()
        .filter_map(|der| Certificate::parse(der))
        .collect();
    if trusted.is_empty() {
        return Err(TlsLoadError::NoSystemCa { prefix });
    }
    let source = format!("the system's trust store (set {prefix}trustStore.location)");
    Validator::new(source, trusted, None, algorithm_policy(settings))
}

/// Describes a TLS error with advice for the user of a client.
fn describe(error: &Error, key_store: &str, has_certificate: bool) -> String {
    match error {
        Error::InvalidMessage(_) => format!("the response is not TLS; {NO_TLS_HINT}"),
        Error::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::HandshakeFailure,
        ) if !has_certificate => format!(
            "the server requires a client certificate; name the file with the certificate and \
             its key ({key_store}.location)"
        ),
        Error::AlertReceived(alert) if error::is_certificate_rejection(*alert) => format!(
            "the server rejected the certificate in {key_store}.location ({}); check that \
             it is valid and that its CA is in the server's ssl.trustStore.location, or in \
             ssl.server.trustStore.location if that is set",
            error::alert_name(*alert)
        ),
        error if error::is_negotiation_failure(error) => {
            "the server has no TLS version or cipher suite in common with this client".to_owned()
        }
        error => error::describe_generic(error),
    }
}

/// Blocking TLS connection to a server. One of its clones may read while others write.
#[derive(Debug)]
pub struct SecureStream {
    socket: TcpStream,
    session: Arc<Mutex<ClientConnection>>,
    has_certificate: bool,
    key_store: String,
    /// Buffer of bytes read from the socket, and the range of it that TLS has not consumed yet.
    input: Box<[u8]>,
    unread: std::ops::Range<usize>,
}

impl SecureStream {
    /// Returns the underlying socket, for timeouts and shutdown.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Returns another handle to the connection. Only one handle may read.
    ///
    /// # Errors
    /// If the process is out of file descriptors.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            socket: self.socket.try_clone()?,
            session: Arc::clone(&self.session),
            input: vec![0; READ_BYTES].into(),
            unread: 0..0,
            key_store: self.key_store.clone(),
            ..*self
        })
    }
}

impl Read for SecureStream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.session.lock().reader().read(out) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // A close without `close_notify` is an ordinary end of the stream.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }

            if self.unread.is_empty() {
                // Wait without the lock, so that clones can write meanwhile.
                self.unread = 0..self.socket.read(&mut self.input)?;
                if self.unread.is_empty() {
                    return Ok(0);
                }
            }

            let mut session = self.session.lock();
            let mut input = &self.input[self.unread.clone()];
            self.unread.start += session.read_tls(&mut input)?;
            let processed = session.process_new_packets();
            // Send an alert or the response to a key update.
            while session.wants_write() {
                session.write_tls(&mut self.socket)?;
            }
            processed.map_err(|error| {
                let message = describe(&error, &self.key_store, self.has_certificate);
                io::Error::new(ErrorKind::InvalidData, message)
            })?;
        }
    }
}

impl Write for SecureStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut session = self.session.lock();
        let count = session.writer().write(bytes)?;
        while session.wants_write() {
            session.write_tls(&mut self.socket)?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
