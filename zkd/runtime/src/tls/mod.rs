//! TLS for the client, quorum and admin ports: loading and reloading the stores, and handshakes.
//!
//! rustls implements the protocol. OpenSSL validates certificate paths, decodes private keys and
//! creates and verifies signatures; `docs/internals/tls.md` explains why.
//!
//! Invariants: every connection has a full handshake, so its certificate is validated against the
//! current time, trust store and revocation lists. Every handshake has a timeout.
//!
//! The callers decide which ports use TLS and which host a certificate must name.

mod certificate;
mod client;
mod constraints;
mod error;
mod expiry;
mod handshake_limiter;
mod hosts;
mod identity;
mod jks;
mod key_exchange;
mod keystore;
mod load_error;
mod local_client;
mod pem;
mod rejection;
mod reload;
mod report;
mod revocation;
mod same_subject;
mod signature;
mod stores;
mod subject;
#[cfg(test)]
pub(crate) mod tests;
mod validator;
mod verifier;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion, version};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};
use x509_parser::time::ASN1Time;
use zkd_config::{ClientAuth, TlsSettings};

use self::certificate::{CertificateRole, WeakAlgorithmPolicy};
pub use self::client::{SecureStream, TlsClient};
use self::expiry::{ExpiringKind, Validity};
use self::handshake_limiter::HandshakeLimiter;
pub(crate) use self::hosts::HostnameRules;
use self::identity::Identities;
pub use self::keystore::trusted_certificates;
use self::load_error::StoreError;
pub(crate) use self::load_error::TlsLoadError;
pub use self::local_client::LocalTlsClient;
use self::rejection::ChainError;
use self::reload::FromFiles;
pub(crate) use self::reload::{Reloadable, expiry_metric};
pub(crate) use self::report::check_tls;
pub(crate) use self::report::own_certificate_errors;
pub use self::report::{TlsReport, tls_problems};
use self::revocation::RevocationLists;
use self::stores::NamedStore;
pub(crate) use self::subject::subject;
use self::validator::Validator;
use self::verifier::PeerVerifier;

/// The first byte of a TLS handshake. No ZooKeeper protocol starts with it, because it would be
/// the start of a 369 MB frame.
const HANDSHAKE_BYTE: u8 = 0x16;

/// The ALPN protocol of `zkd status`. Such a connection must present the server's own
/// certificate, gets no identity, and may only send one of [`STATUS_COMMANDS`].
const STATUS_PROTOCOL: &[u8] = b"zkd-status";
const STATUS_COMMANDS: [&[u8]; 3] = [b"srvr", b"mntr", b"dsta"];

/// Returns true if a connection that starts with this byte uses TLS.
pub(crate) fn begins_handshake(first: u8) -> bool {
    first == HANDSHAKE_BYTE
}

/// Whether a port accepts only TLS or also plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsMode {
    TlsOnly,
    TlsOrPlain,
}

/// TLS for one group of settings (`ssl.*` or `ssl.quorum.*`), reloaded when its files change.
pub(crate) type ReloadableTls = Reloadable<TlsContext>;

/// The TLS state that was loaded from one version of the files.
#[derive(Debug)]
pub(crate) struct TlsContext {
    server: Arc<ServerConfig>,
    /// The configuration for [`STATUS_PROTOCOL`], on the client port only.
    status_alpn_config: Option<Arc<ServerConfig>>,
    /// The keys for incoming connections.
    identities: Arc<Identities>,
    /// The trust store for incoming connections, unless `clientAuth` is `none`.
    validator: Option<Arc<Validator>>,
    /// The state for outgoing connections, between servers only.
    outgoing: Option<OutgoingTls>,
    handshake_limiter: HandshakeLimiter,
}

/// The configuration for outgoing connections, with the stores that it uses.
#[derive(Debug)]
struct OutgoingTls {
    config: Arc<ClientConfig>,
    identities: Arc<Identities>,
    validator: Arc<Validator>,
}

/// This server's keys for one end of a connection.
struct OwnCertificate<'a> {
    role: CertificateRole,
    identities: &'a Identities,
    /// The trust store with which a member that has the same settings verifies them, if any.
    validator: Option<&'a Validator>,
}

impl OwnCertificate<'_> {
    /// Returns the reason why a member that has the same settings rejects the certificate.
    fn rejection(&self) -> Option<ChainError> {
        let chain = self.identities.preferred_chain(self.role);
        let ders: Vec<_> = chain.iter().map(|it| it.der.clone()).collect();
        let (leaf, issuers) = ders.split_first()?;
        let validator = self.validator?;
        (validator.validate(leaf, issuers, self.role, ASN1Time::now())).err()
    }
}

impl ReloadableTls {
    /// Runs the handshake of an incoming connection. Returns the socket as the inner `Err` if the
    /// peer uses plaintext and `mode` allows that.
    ///
    /// # Errors
    /// If the handshake fails or times out, or plaintext is not allowed.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        mode: TlsMode,
    ) -> io::Result<Result<TlsStream<TcpStream>, TcpStream>> {
        let handshake = async {
            let mut first = [0];
            let count = stream.peek(&mut first).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if !begins_handshake(first[0]) {
                return match mode {
                    TlsMode::TlsOrPlain => Ok(Err(stream)),
                    TlsMode::TlsOnly => Err(error::tls_required_error(self.settings())),
                };
            }

            let explain = |error| error::explain(&error, self.settings(), CertificateRole::Server);
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream);
            let start = start.await.map_err(explain)?;
            let context = self.current();
            let is_status = (start.client_hello().alpn())
                .is_some_and(|mut protocols| protocols.any(|protocol| protocol == STATUS_PROTOCOL));
            let status = context.status_alpn_config.as_ref().filter(|_| is_status);
            let config = Arc::clone(status.unwrap_or(&context.server));

            // `into_stream` already computes a signature, so it must also run under the limiter.
            let finish = Box::pin(async { start.into_stream(config).await });
            let mut secure = context
                .handshake_limiter
                .run_with_permit_per_poll(finish)
                .await
                .map_err(explain)?;
            if status.is_some() && !STATUS_COMMANDS.contains(&secure.fill_buf().await?) {
                return Err(error::not_a_status_command());
            }
            Ok(Ok(secure.into()))
        };
        self.with_timeout(handshake).await
    }

    /// Runs the handshake of an outgoing connection to another server.
    ///
    /// # Errors
    /// If the handshake fails or times out.
    pub(crate) async fn connect(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let address = stream.peer_addr()?.ip();
        let context = self.current();
        let outgoing = context
            .outgoing
            .as_ref()
            .expect("quorum settings have a client configuration");
        let connector = TlsConnector::from(Arc::clone(&outgoing.config));
        let handshake = async {
            let name = ServerName::IpAddress(address.into());
            let secure = connector.connect(name, stream).await;
            let explain = |error| error::explain(&error, self.settings(), CertificateRole::Client);
            Ok(secure.map_err(explain)?.into())
        };
        self.with_timeout(handshake).await
    }

    async fn with_timeout<T>(&self, task: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let limit = Duration::from_millis(self.settings().handshake_timeout_ms);
        match tokio::time::timeout(limit, task).await {
            Ok(result) => result,
            Err(_) => Err(error::handshake_timeout_error(self.settings())),
        }
    }
}

/// Returns the certificate that identifies the peer, if any.
pub(crate) fn peer_certificate(stream: &TlsStream<TcpStream>) -> Option<&CertificateDer<'static>> {
    peer_chain(stream)?.first()
}

/// Returns the chain that identifies the peer, leaf first. A status connection has none.
pub(crate) fn peer_chain(stream: &TlsStream<TcpStream>) -> Option<&[CertificateDer<'static>]> {
    let session = stream.get_ref().1;
    let is_status = session.alpn_protocol() == Some(STATUS_PROTOCOL);
    session.peer_certificates().filter(|_| !is_status)
}

/// The clients' trust store, for a chain that arrived on a port with another trust store.
#[derive(Debug)]
pub(crate) struct ClientTrust {
    validator: Validator,
}

/// A [`ClientTrust`] that is reloaded when its files change.
pub(crate) type ReloadableTrust = Reloadable<ClientTrust>;

impl FromFiles for ClientTrust {
    fn read(settings: &TlsSettings) -> Result<Self, TlsLoadError> {
        let validator = load_validator(settings, CertificateRole::Client)?;
        Ok(Self { validator })
    }

    fn validities(&self) -> Vec<Validity> {
        self.validator.crl_validities()
    }
}

impl ReloadableTrust {
    /// Returns true if `settings` have a trust store for the certificates of clients.
    pub(crate) fn is_configured(settings: &TlsSettings) -> bool {
        let store = NamedStore::trust_store(settings, CertificateRole::Client);
        store.file.location.is_some()
    }

    /// Validates a client's chain, leaf first.
    ///
    /// # Errors
    /// The reason for which the chain is not trusted.
    pub(crate) fn validate(&self, chain: &[CertificateDer<'_>]) -> Result<(), ChainError> {
        let (leaf, issuers) = chain.split_first().ok_or(ChainError::Empty)?;
        let validator = &self.current().validator;
        validator.validate(leaf, issuers, CertificateRole::Client, ASN1Time::now())
    }
}

impl TlsContext {
    /// Loads the stores for outgoing connections. A store that incoming connections use too is not
    /// read again, because the file could have changed in between.
    fn read_outgoing(&self, settings: &TlsSettings) -> Result<OutgoingTls, TlsLoadError> {
        let identities = match settings.client_key_store.location {
            None => Arc::clone(&self.identities),
            Some(_) => Arc::new(Identities::load(settings, CertificateRole::Client, None)?),
        };
        let validator = match (&self.validator, &settings.server_trust_store.location) {
            (Some(shared), None) => Arc::clone(shared),
            _ => Arc::new(load_validator(settings, CertificateRole::Server)?),
        };
        let config = client_config(
            settings,
            Arc::clone(&validator),
            Some(Arc::clone(&identities)),
        )?;
        Ok(OutgoingTls {
            config: Arc::new(config),
            identities,
            validator,
        })
    }

    /// Returns the certificate for incoming connections, and then any for outgoing ones.
    fn own_certificates(&self) -> impl Iterator<Item = OwnCertificate<'_>> {
        let as_server = OwnCertificate {
            role: CertificateRole::Server,
            identities: &self.identities,
            validator: self.outgoing.as_ref().map(|it| &*it.validator),
        };
        let as_client = self.outgoing.as_ref().map(|outgoing| OwnCertificate {
            role: CertificateRole::Client,
            identities: &outgoing.identities,
            validator: self.validator.as_deref(),
        });
        std::iter::once(as_server).chain(as_client)
    }

    fn validators(&self) -> impl Iterator<Item = &Validator> {
        let outgoing = self.outgoing.iter().map(|it| &*it.validator);
        outgoing.chain(self.validator.as_deref())
    }
}

impl FromFiles for TlsContext {
    fn read(settings: &TlsSettings) -> Result<Self, TlsLoadError> {
        let identities = Arc::new(Identities::load(settings, CertificateRole::Server, None)?);
        let validator = match settings.client_auth {
            ClientAuth::None => None,
            _ => Some(Arc::new(load_validator(settings, CertificateRole::Client)?)),
        };
        let is_mandatory = settings.client_auth == ClientAuth::Need;
        let verifier = validator
            .clone()
            .map(|validator| PeerVerifier::new(validator, is_mandatory));
        let server = server_config(settings, verifier, &identities)?;

        let status = settings.is_for_clients().then(|| {
            let verifier =
                PeerVerifier::new(own_certificates_validator(&identities, settings), true);
            let mut config = server_config(settings, Some(verifier), &identities)?;
            config.alpn_protocols = vec![STATUS_PROTOCOL.to_vec()];
            Ok::<_, TlsLoadError>(config)
        });

        let mut context = Self {
            server: Arc::new(server),
            status_alpn_config: status.transpose()?.map(Arc::new),
            identities,
            validator,
            outgoing: None,
            handshake_limiter: HandshakeLimiter::default(),
        };
        if settings.dials {
            context.outgoing = Some(context.read_outgoing(settings)?);
        }
        Ok(context)
    }

    /// Members usually share a trust store. A certificate that it rejects would go unnoticed until
    /// the next election, and then prevent it.
    fn objection(&self, previous: &Self) -> Option<String> {
        let mut pairs = self.own_certificates().zip(previous.own_certificates());
        let error = pairs.find_map(|(new, mut old)| {
            old.validator = new.validator;
            new.rejection().filter(|_| old.rejection().is_none())
        })?;
        Some(format!(
            "this server's trust store accepts its previous certificate, but not the new one \
             ({error}); update the trust stores, or send SIGHUP to load it anyway"
        ))
    }

    fn validities(&self) -> Vec<Validity> {
        let mut found = Vec::from_iter(self.validators().flat_map(Validator::crl_validities));
        for own in self.own_certificates() {
            let source = &own.identities.source;
            let validator = own.validator.or_else(|| self.validators().next());
            let mut kind = ExpiringKind::Certificate;
            // The path ends at the first trusted CA, whatever else the key store lists.
            for certificate in own.identities.preferred_chain(own.role) {
                found.push(Validity::of_certificate(source, certificate, kind));
                kind = ExpiringKind::Ca;
                if let Some(anchor) = validator.and_then(|it| it.issuer_validity(certificate)) {
                    found.push(anchor);
                    break;
                }
            }
        }
        without_duplicates(found)
    }

    fn unchanging_warnings(&self) -> Vec<String> {
        let certificates = self.own_certificates();
        without_duplicates(certificates.flat_map(|own| own.identities.warnings(own.role)))
    }
}

/// Keeps the first of equal items, which arise where both directions use the same store.
fn without_duplicates<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}

fn server_config(
    settings: &TlsSettings,
    verifier: Option<Arc<PeerVerifier>>,
    identities: &Arc<Identities>,
) -> Result<ServerConfig, TlsLoadError> {
    let (provider, versions) = provider_and_versions(settings)?;
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(|error| TlsLoadError::InvalidCipherSuites {
            prefix: settings.prefix,
            error,
        })?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::<Identities>::clone(identities));
    // A resumed session would skip certificate validation.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn client_config(
    settings: &TlsSettings,
    validator: Arc<Validator>,
    identities: Option<Arc<Identities>>,
) -> Result<ClientConfig, TlsLoadError> {
    let (provider, versions) = provider_and_versions(settings)?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(|error| TlsLoadError::InvalidCipherSuites {
            prefix: settings.prefix,
            error,
        })?
        .dangerous()
        .with_custom_certificate_verifier(PeerVerifier::new(validator, true));
    let mut config = match identities {
        Some(identities) => builder.with_client_cert_resolver(identities),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn algorithm_policy(settings: &TlsSettings) -> WeakAlgorithmPolicy {
    WeakAlgorithmPolicy {
        allows_weak: settings.allow_weak_algorithms,
        prefix: settings.prefix,
    }
}

/// Returns a validator that accepts exactly the certificates of a key store.
fn own_certificates_validator(identities: &Identities, settings: &TlsSettings) -> Arc<Validator> {
    let (source, leaves) = (identities.source.clone(), identities.leaves().cloned());
    let policy = algorithm_policy(settings);
    Arc::new(Validator::pinned(source, leaves.collect(), policy))
}

/// Loads the trust store for peers in `peer_role` and, with `crl=true`, the revocation lists.
fn load_validator(
    settings: &TlsSettings,
    peer_role: CertificateRole,
) -> Result<Validator, TlsLoadError> {
    let prefix = settings.prefix;
    let NamedStore { key, file } = NamedStore::trust_store(settings, peer_role);
    let trusted = keystore::read_trusted_certificates(file, &key)?;

    let mut revocations = None;
    if settings.crl {
        let mut lists = keystore::read_revocation_lists(file.location.as_deref(), &key)?;
        if let Some(path) = &settings.crl_location {
            let key = format!("{prefix}crl");
            let more = keystore::read_revocation_lists(Some(path), &key)?;
            if more.is_empty() {
                return Err(StoreError::NoCrl.in_file(keystore::location_setting(Some(path), &key)));
            }
            lists.extend(more);
        }
        if lists.is_empty() {
            return Err(TlsLoadError::NoRevocationList { prefix });
        }
        revocations = Some(RevocationLists::new(prefix, lists));
    }

    let source = keystore::describe_store_setting(file, &key);
    Validator::new(source, trusted, revocations, algorithm_policy(settings))
}

type Versions = Vec<&'static SupportedProtocolVersion>;

/// Returns the configured cipher suites and protocol versions.
#[expect(
    deprecated,
    reason = "the provider with post-quantum key exchange takes minutes to build, and Java offers none yet"
)]
fn provider_and_versions(
    settings: &TlsSettings,
) -> Result<(Arc<CryptoProvider>, Versions), TlsLoadError> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.push(&key_exchange::P521);
    let all = std::mem::take(&mut provider.cipher_suites);
    for name in settings.suites() {
        let mut all = all.iter();
        let suite = all.find(|suite| java_name(suite.suite()) == name);
        provider.cipher_suites.extend(suite);
    }

    let versions = settings.enabled_tls_versions().into_iter();
    let versions = versions.map(|name| match name {
        "TLSv1.3" => &version::TLS13,
        _ => &version::TLS12,
    });
    let suites = &provider.cipher_suites;
    let versions: Versions = versions
        .filter(|version| suites.iter().any(|suite| suite.version() == *version))
        .collect();
    if versions.is_empty() {
        return Err(TlsLoadError::NoCipherSuiteForProtocols {
            prefix: settings.prefix,
        });
    }
    Ok((Arc::new(provider), versions))
}

/// Returns Java's name for a cipher suite.
fn java_name(suite: rustls::CipherSuite) -> String {
    format!("{suite:?}").replace("TLS13_", "TLS_")
}
