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

use super::certificate::Certificate;
use super::identity::Identities;
use super::validator::Validator;
use super::{NameRules, algorithm_policy, client_config, load_validator, refusal};
use crate::config::TlsSide;

/// Hint for a port that does not respond with TLS.
const NO_TLS: &str = "this is probably not a TLS port, see secureClientPort in its zoo.cfg";

/// Bytes read from the socket at once: one TLS record.
const READ: usize = 16 << 10;

/// TLS client with its key store and trust store.
#[derive(Clone, Debug)]
pub struct Caller {
    config: Arc<ClientConfig>,
    prefix: &'static str,
    /// Whether the server's certificate must name the host that was dialed.
    checks_name: bool,
}

impl Caller {
    /// Loads a client's files. A PEM key may be in `key` instead of next to its certificate.
    /// Without a trust store, the system's CAs are trusted.
    ///
    /// # Errors
    /// A sentence that names the file that cannot be used, and the reason.
    pub fn of(settings: &TlsSide, key: Option<&Path>) -> Result<Self, String> {
        let prefix = settings.prefix;
        if settings.context_supplier.is_some() {
            return Err(format!(
                "{prefix}context.supplier.class: zkd cannot load Java classes; configure a key \
                 store and a trust store instead"
            ));
        }
        let validator = if settings.trust_store.location.is_some() || settings.crl {
            load_validator(settings)?
        } else {
            system_validator(settings)?
        };
        let has_key = settings.key_store.location.is_some();
        let identities = has_key.then(|| Identities::load(settings, key).map(Arc::new));
        let config = client_config(settings, Arc::new(validator), identities.transpose()?)?;
        Ok(Self {
            config: Arc::new(config),
            prefix,
            checks_name: settings.hostname_verification,
        })
    }

    /// Runs the handshake with `host` on a connected socket, within the socket's timeouts.
    ///
    /// # Errors
    /// If the handshake fails or the certificate does not name `host`.
    pub fn enter(&self, socket: TcpStream, host: &str) -> io::Result<SecureStream> {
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
        if self.checks_name {
            let shown = session.peer_certificates().and_then(<[_]>::first);
            let shown = shown.map_or(&[][..], |shown| shown);
            NameRules::Jdk.verify_server(shown, host, address).map_err(|what| {
                let what = format!(
                    "{what}; connect by a name that it has, or set {}hostnameVerification=false",
                    self.prefix
                );
                io::Error::new(ErrorKind::PermissionDenied, what)
            })?;
        }
        Ok(SecureStream {
            socket,
            session: Arc::new(Mutex::new(session)),
            shows_certificate: self.config.client_auth_cert_resolver.has_certs(),
            prefix: self.prefix,
            came: vec![0; READ].into(),
            rest: 0..0,
        })
    }

    /// Turns the error of a failed handshake into a sentence.
    fn explain(&self, error: &io::Error) -> io::Error {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        let shows = self.config.client_auth_cert_resolver.has_certs();
        let what = match tls {
            Some(tls) => describe(tls, self.prefix, shows),
            None if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                "the TLS handshake timed out".to_owned()
            }
            None => format!("the server closed the connection during the TLS handshake; {NO_TLS}"),
        };
        io::Error::new(error.kind(), what)
    }
}

/// Returns a validator that trusts the system's CAs.
fn system_validator(settings: &TlsSide) -> Result<Validator, String> {
    let prefix = settings.prefix;
    let found = rustls_native_certs::load_native_certs().certs;
    let trusted: Vec<_> = found
        .iter()
        .filter_map(|der| Certificate::parse(der))
        .collect();
    if trusted.is_empty() {
        return Err(format!(
            "{prefix}trustStore.location is missing, and the system trusts no CA: expected a \
             file with the CA certificate of the servers"
        ));
    }
    let source = format!("the system's trust store (set {prefix}trustStore.location)");
    Validator::new(source, trusted, None, algorithm_policy(settings))
}

/// Describes a TLS error with advice for the user of a client.
fn describe(error: &Error, prefix: &str, has_certificate: bool) -> String {
    match error {
        Error::InvalidMessage(_) => format!("the response is not TLS; {NO_TLS}"),
        Error::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::HandshakeFailure,
        ) if !has_certificate => format!(
            "the server requires a client certificate; name the file with the certificate and \
             its key ({prefix}keyStore.location)"
        ),
        Error::AlertReceived(alert) if refusal::is_about_certificate(*alert) => format!(
            "the server rejected the certificate in {prefix}keyStore.location ({}); check that \
             it is valid and that its CA is in the server's ssl.trustStore.location",
            refusal::alert_name(*alert)
        ),
        error if refusal::is_mismatch(error) => {
            "the server has no TLS version or cipher suite in common with this client".to_owned()
        }
        error => refusal::describe_generic(error),
    }
}

/// Blocking TLS connection to a server. One of its clones may read while others write.
#[derive(Debug)]
pub struct SecureStream {
    socket: TcpStream,
    session: Arc<Mutex<ClientConnection>>,
    shows_certificate: bool,
    prefix: &'static str,
    /// Buffer of bytes read from the socket, and the range of it that TLS has not consumed yet.
    came: Box<[u8]>,
    rest: std::ops::Range<usize>,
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
            came: vec![0; READ].into(),
            rest: 0..0,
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
            if self.rest.is_empty() {
                // Wait without the lock, so that clones can write meanwhile.
                self.rest = 0..self.socket.read(&mut self.came)?;
                if self.rest.is_empty() {
                    return Ok(0);
                }
            }
            let mut session = self.session.lock();
            let mut came = &self.came[self.rest.clone()];
            self.rest.start += session.read_tls(&mut came)?;
            let read = session.process_new_packets();
            // Send an alert or the response to a key update.
            while session.wants_write() {
                session.write_tls(&mut self.socket)?;
            }
            read.map_err(|error| {
                let what = describe(&error, self.prefix, self.shows_certificate);
                io::Error::new(ErrorKind::InvalidData, what)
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
