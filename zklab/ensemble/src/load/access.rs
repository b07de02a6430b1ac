//! Connects a workload's sessions to its servers, with a chroot, TLS and credentials.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use zkd_proto::client::{SaslCredentials, SessionState};
use zkd_proto::ids::ConnId;
use zkd_proto::jute::DecodeError;
use zkd_proto::record::proto::AuthPacket;
use zkd_runtime::TlsClient;
use zklab_base::clock::now_us;
use zklab_net::probe::login::{Login, log_in_with_sasl};
use zklab_net::probe::session::{Session, SessionError};

use super::tls_stream::TlsStream;
use super::tree::TreeFeatures;

/// Timeout for connecting, and for the response to an unrecorded request.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Settings for reaching an ensemble. The default is plaintext, without authentication.
#[derive(Default)]
pub struct ConnectionSettings {
    /// Znode below which the workload creates its root. Empty if there is no chroot.
    pub chroot: String,
    /// TLS connector, or `None` for plaintext.
    pub tls: Option<TlsClient>,
    /// Host name from which each address was resolved, for verifying the server's certificate.
    pub host_names: HashMap<SocketAddr, String>,
    /// SASL credentials.
    pub login: Option<SaslCredentials>,
    /// Credentials that every connection sends in `auth` requests.
    pub identities: Vec<AuthPacket>,
    /// The identity of a lab's own clients, if the servers are a lab's.
    pub lab_login: Login,
    /// Whether all servers are zkd, if that is known. The history's header records it.
    pub is_zkd: Option<bool>,
    /// What the `tree` operations may expect of the servers.
    pub tree_features: TreeFeatures,
}

impl ConnectionSettings {
    /// Returns the settings for the servers of a lab.
    #[must_use]
    pub fn of_lab(login: &Login) -> Self {
        Self {
            lab_login: login.clone(),
            ..Self::default()
        }
    }

    /// Returns true if connections use TLS, SASL or the user's identities, which only the built-in
    /// client does.
    pub fn uses_tls_or_auth(&self) -> bool {
        let has_sasl = self.login.is_some() || self.lab_login.credentials().sasl.is_some();
        self.tls.is_some() || has_sasl || !self.identities.is_empty()
    }

    /// Returns true if a connection that is opened now may have other permissions than the world.
    pub(super) fn has_credentials(&self) -> bool {
        self.uses_tls_or_auth() || !self.lab_login.credentials().identities.is_empty()
    }

    /// Connects `session` to `address` and authenticates, all within `limit`, which also becomes the
    /// session's request timeout.
    pub(super) async fn connect(
        &self,
        session: &mut Session,
        address: SocketAddr,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let before = session.session_state();
        session.set_request_timeout(limit);

        let attempt = async {
            self.handshake(session, address, limit).await?;
            self.authenticate(session).await
        };
        let result = timeout(limit, attempt).await;
        let result = result.unwrap_or(Err(SessionError::Silent));

        match result {
            Ok(()) => {}
            Err(SessionError::Expired) => session.reset(SessionState::default()),
            // Until the connection is usable, the caller must not know of a new session.
            Err(_) => session.reset(before),
        }
        result
    }

    async fn handshake(
        &self,
        session: &mut Session,
        address: SocketAddr,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let (result, advice) = match self.tls.clone() {
            Some(tls) => {
                let stream = TlsStream::connect(tls, address, self.host_name(address), limit);
                (session.connect(stream).await, "it may have no quorum")
            }
            None => {
                let result = session.connect(TcpStream::connect(address)).await;
                (result, "it may have no quorum, or require TLS")
            }
        };

        match result {
            Err(error) if is_unexplained_close(&error) => {
                Err(io::Error::other(format!("the server closed the connection; {advice}")).into())
            }
            other => other,
        }
    }

    async fn authenticate(&self, session: &mut Session) -> Result<(), SessionError> {
        if let Some(login) = &self.login {
            let cnonce = login.nonces.nonce(ConnId(now_us()));
            let failed = |error| auth_error(&format!("SASL as {:?}", login.user), &error);
            let logged_in = log_in_with_sasl(session, &login.user, &login.password.0, &cnonce);
            if !logged_in.await.map_err(failed)? {
                let cause = io::Error::other("SASL is not configured on the server");
                return Err(failed(cause.into()).into());
            }
        }

        for packet in &self.identities {
            let scheme = packet.scheme.as_deref().unwrap_or_default();
            let result = session.add_identity(packet).await;
            result.map_err(|error| auth_error(&format!("the scheme {scheme:?}"), &error))?;
        }
        self.lab_login.authenticate(session).await
    }

    /// Returns the name that the certificate of the server at `address` must contain.
    fn host_name(&self, address: SocketAddr) -> String {
        let name = self.host_names.get(&address).cloned();
        name.unwrap_or_else(|| address.ip().to_string())
    }
}

/// Omits the credentials.
impl fmt::Debug for ConnectionSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut access = f.debug_struct("ServerAccess");
        access.field("chroot", &self.chroot).finish_non_exhaustive()
    }
}

/// Describes why a connection could not be opened.
pub(super) fn describe(error: &SessionError) -> String {
    match error {
        SessionError::Broken(cause) => cause.to_string(),
        other => other.to_string(),
    }
}

/// Returns true if the server has closed the connection, at most after an alert of a TLS port,
/// which looks like an overlong frame.
fn is_unexplained_close(error: &SessionError) -> bool {
    match error {
        SessionError::Broken(cause) => {
            let kinds = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
            kinds.contains(&cause.kind())
        }
        SessionError::Garbled(DecodeError::Length { what, .. }) => *what == "frame",
        _ => false,
    }
}

fn auth_error(method: &str, cause: &SessionError) -> io::Error {
    let cause = describe(cause);
    io::Error::other(format!("failed to authenticate with {method}: {cause}"))
}
