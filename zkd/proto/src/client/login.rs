//! Client side of SASL authentication, which precedes all other requests on a connection.
//!
//! With DIGEST-MD5, the client sends only a digest, never the password, and the server must prove
//! that it also knows the password. The caller provides other mechanisms. Apache counterpart: `ZooKeeperSaslClient`.

use std::fmt;

use crate::error::ErrorCode;
use crate::ids::ConnId;
use crate::sasl::{CLIENT_REALM, NonceKey, Secret, digest_md5};

/// A client's SASL credentials.
#[derive(Clone)]
pub struct SaslCredentials {
    /// The user name.
    pub user: String,
    /// The user's password.
    pub password: Secret,
    /// Key from which the client nonces are derived.
    pub nonces: NonceKey,
}

impl fmt::Debug for SaslCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut login = f.debug_struct("Login");
        login.field("user", &self.user).finish_non_exhaustive()
    }
}

/// One connection's authentication with a SASL mechanism that needs I/O, such as Kerberos.
pub trait SaslExchange: fmt::Debug + Send + Sync {
    /// Returns the response to the server's token. The first call gets an empty one.
    ///
    /// # Errors
    /// A message for the user that explains why authentication failed.
    fn respond(&mut self, challenge: &[u8]) -> Result<SaslResponse, String>;
}

/// A token for the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SaslResponse {
    /// The token's bytes.
    pub token: Vec<u8>,
    /// True if the server is authenticated, and only has to accept this token.
    pub is_last: bool,
}

impl SaslResponse {
    /// Creates the result of [`SaslExchange::respond`].
    #[must_use]
    pub fn new(token: Vec<u8>, is_last: bool) -> Self {
        Self { token, is_last }
    }
}

/// Passes the server's SASL response to `exchange`.
pub(super) fn step_exchange(
    exchange: &mut dyn SaslExchange,
    stage: &mut LoginStage,
    err: i32,
    token: Option<&[u8]>,
) -> Result<LoginStep, String> {
    match (&stage, token) {
        _ if err != 0 => {
            Err("the server rejected the credentials; its server log has the reason".to_owned())
        }
        (LoginStage::LastTokenSent, _) => Ok(LoginStep::Done),
        (_, None) => Err("SASL is not configured on the server".to_owned()),
        (_, Some(token)) => {
            let response = exchange.respond(token)?;
            if response.is_last {
                *stage = LoginStage::LastTokenSent;
            }
            Ok(LoginStep::Send(response.token))
        }
    }
}

/// Progress of SASL authentication.
#[derive(Debug)]
pub(super) enum LoginStage {
    /// The client has requested a challenge.
    AwaitingChallenge,
    /// The client has responded to the challenge and expects this `rspauth` token from the server.
    AwaitingProof(Vec<u8>),
    /// The client has sent the last token of a [`SaslExchange`].
    LastTokenSent,
}

/// Action to take after a token from the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LoginStep {
    /// Send this token.
    Send(Vec<u8>),
    /// Client and server have authenticated each other.
    Done,
}

impl SaslCredentials {
    /// Processes the server's SASL response. `connection_count` must differ on each connection,
    /// because the client nonce is derived from it.
    ///
    /// # Errors
    /// Returns a message for the user that explains why authentication failed.
    pub(super) fn step(
        &self,
        stage: &mut LoginStage,
        err: i32,
        token: Option<&[u8]>,
        connection_count: u64,
    ) -> Result<LoginStep, String> {
        let user = &self.user;
        if err != 0 {
            let name =
                ErrorCode::from_code(err).map_or_else(|| err.to_string(), |code| code.to_string());
            return Err(format!(
                "SASL authentication failed for user {user:?} ({name}); the server log shows \
                 whether the user name or the password is wrong"
            ));
        }
        let Some(token) = token else {
            return Err(format!(
                "cannot authenticate as {user:?}: SASL is not configured on the server; its JAAS \
                 file needs a Server section with this user"
            ));
        };

        match stage {
            LoginStage::AwaitingChallenge => {
                let cnonce = self.nonces.nonce(ConnId(connection_count));
                let computed = digest_md5::compute_client_response(
                    token,
                    CLIENT_REALM,
                    user,
                    &self.password,
                    &cnonce,
                );
                let (response, proof) = computed.map_err(|error| {
                    format!(
                        "cannot authenticate as {user:?}: the server's challenge is not \
                         DIGEST-MD5: {error}"
                    )
                })?;

                *stage = LoginStage::AwaitingProof(proof);
                Ok(LoginStep::Send(response))
            }
            LoginStage::AwaitingProof(proof) if *proof == token => Ok(LoginStep::Done),
            _ => Err(format!(
                "the server failed to prove that it knows the password of {user:?}; it may be an \
                 impostor"
            )),
        }
    }
}
