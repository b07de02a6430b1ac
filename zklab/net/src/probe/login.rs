//! The identity with which a lab's own clients authenticate.
//!
//! A restart can change what the servers require, and the clients run in several processes. The
//! supervisor therefore keeps the current credentials in a file, which each new connection reads.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use zkd_proto::client::SessionState;
use zkd_proto::error::ErrorCode;
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{AuthPacket, SaslToken};
use zkd_proto::sasl::{CLIENT_REALM, digest_md5};
use zklab_base::clock::now_us;

use super::session::{Session, SessionError};

/// What a client presents to the servers. It has no `Debug`, because it contains passwords.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// User name and password for SASL (DIGEST-MD5).
    pub sasl: Option<(String, String)>,
    /// Scheme and credentials of each `auth` request.
    pub identities: Vec<(String, String)>,
    /// The part of `identities` with which the user's shell commands run.
    #[serde(default)]
    pub shell_identities: Vec<(String, String)>,
}

/// Handle of a lab's current credentials. The default is anonymous.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    file: Option<PathBuf>,
}

impl Credentials {
    /// Returns the credentials with which the user's shell commands run.
    #[must_use]
    pub fn for_shell(mut self) -> Self {
        self.identities.clone_from(&self.shell_identities);
        self
    }

    /// Authenticates the session's current connection.
    ///
    /// # Errors
    /// Fails if the server rejects the credentials, or the connection is lost.
    pub async fn authenticate(&self, session: &mut Session) -> Result<(), SessionError> {
        // During a rolling change, some servers do not offer SASL yet.
        if let Some((user, password)) = &self.sasl {
            log_in_with_sasl(session, user, password, &now_us().to_string()).await?;
        }

        for (scheme, secret) in &self.identities {
            let packet = AuthPacket {
                kind: 0,
                scheme: Some(scheme.clone()),
                auth: Some(secret.clone().into()),
            };
            session.add_identity(&packet).await?;
        }
        Ok(())
    }
}

impl Login {
    /// Creates the handle of the credentials in `file`.
    #[must_use]
    pub fn new(file: PathBuf) -> Self {
        Self { file: Some(file) }
    }

    /// Returns the current credentials, which are empty if the lab has stopped.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        let stored = self.file.as_ref().and_then(|file| fs::read(file).ok());
        let credentials = stored.and_then(|json| serde_json::from_slice(&json).ok());
        credentials.unwrap_or_default()
    }

    /// Replaces the credentials for all later connections.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn store(&self, credentials: &Credentials) -> io::Result<()> {
        let Some(file) = &self.file else {
            return Ok(());
        };

        let tmp = file.with_extension("tmp");
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        (options.open(&tmp)?).write_all(&serde_json::to_vec(credentials)?)?;
        fs::rename(tmp, file)
    }

    /// Works like [`Session::open`], and authenticates.
    ///
    /// # Errors
    /// Also fails if the server rejects the credentials.
    pub async fn open(
        &self,
        address: SocketAddr,
        session_timeout: Duration,
        resume: Option<&SessionState>,
        request_timeout: Duration,
    ) -> Result<Session, SessionError> {
        let connect = TcpStream::connect(address);
        self.open_with(connect, session_timeout, resume, request_timeout)
            .await
    }

    /// Like [`Self::open`], on the connection that `connect` establishes.
    pub async fn open_with(
        &self,
        connect: impl Future<Output = io::Result<TcpStream>>,
        session_timeout: Duration,
        resume: Option<&SessionState>,
        request_timeout: Duration,
    ) -> Result<Session, SessionError> {
        let mut session = Session::new(session_timeout, request_timeout);
        session.reset(resume.cloned().unwrap_or_default());
        session.connect(connect).await?;
        self.authenticate(&mut session).await?;
        Ok(session)
    }

    /// Authenticates a new connection.
    ///
    /// # Errors
    /// Fails if the server rejects the credentials, or the connection is lost.
    pub async fn authenticate(&self, session: &mut Session) -> Result<(), SessionError> {
        self.credentials().authenticate(session).await
    }
}

/// Returns true if an error means that the servers reject the client's identity.
#[must_use]
pub fn is_lockout(error: &SessionError) -> bool {
    use ErrorCode::{AuthFailed, NoAuth, SessionClosedRequireAuth};
    let codes = [NoAuth, AuthFailed, SessionClosedRequireAuth].map(ErrorCode::code);
    matches!(error, SessionError::Refused(code) if codes.contains(code))
}

/// Runs the DIGEST-MD5 exchange, in which the server must also prove that it has the password.
/// Returns false if the server does not offer SASL. The login of `zkd_proto`'s client would fail in
/// that case, and does not return the error code by which the lab recognizes a lockout.
///
/// # Errors
/// Fails if either side rejects the other, or the connection is lost.
pub async fn log_in_with_sasl(
    session: &mut Session,
    user: &str,
    password: &str,
    cnonce: &str,
) -> Result<bool, SessionError> {
    let Some(challenge) = exchange_token(session, Bytes::new()).await? else {
        return Ok(false);
    };

    let password = password.into();
    let (response, proof) =
        digest_md5::compute_client_response(&challenge, CLIENT_REALM, user, &password, cnonce)
            .map_err(|error| io::Error::other(error.to_string()))?;
    match exchange_token(session, response.into()).await? {
        Some(token) if token == proof => Ok(true),
        Some(_) => Err(io::Error::other("the server's proof of the password is invalid").into()),
        None => Err(SessionError::Refused(ErrorCode::AuthFailed.code())),
    }
}

async fn exchange_token(
    session: &mut Session,
    token: Bytes,
) -> Result<Option<Bytes>, SessionError> {
    let token = SaslToken { token: Some(token) };
    let response = session.call(OpCode::Sasl, |out| token.encode(out)).await?;
    Ok(response.decode::<SaslToken>()?.token)
}
