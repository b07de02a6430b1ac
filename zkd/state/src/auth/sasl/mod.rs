//! SASL authentication of clients, with the mechanism that the server is configured for.
//!
//! Invariants:
//! - This module draws no random numbers; the caller supplies each nonce.
//! - An exchange has only as many rounds as its mechanism needs, and accepts no token after it has
//!   failed or completed.
//!
//! Apache counterparts: `ZooKeeperSaslServer`, `SaslServerCallbackHandler`.

pub mod kerberos;

use std::collections::BTreeMap;

use zkd_config::Secret;
use zkd_proto::record::data::Id;
pub use zkd_proto::sasl::{CLIENT_REALM, NonceKey, SaslError, digest_md5};

use self::digest_md5::Challenge;
use self::kerberos::{GssOutcome, PrincipalMapping};

/// Name of the superuser, whose password can be overridden in `zoo.cfg`.
pub(super) const SUPERUSER_NAME: &str = "super";

/// Maximum size in bytes of a client's token. A Kerberos ticket has at most half as many.
const TOKEN_BYTES_MAX: usize = 128 << 10;

/// SASL settings for client connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SaslConfig {
    /// The configured SASL mechanism.
    pub mechanism: Mechanism,
    /// Users that bypass ACL checks (`superUser`).
    pub super_users: Vec<String>,
    /// Serves a client that fails authentication, without a SASL identity
    /// (`allowSaslFailedClients`).
    pub failures_allowed: bool,
    /// ACL id that matches every SASL user (`letAnySaslUserDoX`).
    pub any_user: Option<String>,
}

/// A SASL mechanism with its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Mechanism {
    /// SASL is not configured. As in Apache ZooKeeper, a client that attempts it receives no token
    /// and is served without a SASL identity.
    #[default]
    None,
    /// The configured mechanism cannot be used, for the given reason.
    Unusable(String),
    /// DIGEST-MD5, with user names and passwords.
    DigestMd5 {
        /// Passwords by user name.
        users: BTreeMap<String, Secret>,
        /// JAAS section and file that define the users, for error messages.
        place: String,
    },
    /// Kerberos (GSSAPI). The connection's I/O driver verifies the tokens.
    Kerberos(PrincipalMapping),
}

/// State of one client's SASL exchange.
#[derive(Debug, Default)]
pub enum Exchange {
    /// Waiting for the client's first token, or for its next Kerberos token.
    #[default]
    New,
    /// Waiting for the client's response to this DIGEST-MD5 challenge.
    Challenged(Challenge),
    /// This Kerberos token is waiting for the I/O driver to take it for verification.
    Asked(Vec<u8>),
    /// The I/O driver is verifying the token.
    Asking,
    /// Verification has finished, with an outcome or an error message.
    Proved(Result<GssOutcome, String>),
    /// The exchange has completed or failed.
    Over,
}

/// Result of processing a client's token.
#[derive(Debug, PartialEq, Eq)]
pub enum SaslStep {
    /// Send this challenge and wait for the client's response.
    Challenge(Vec<u8>),
    /// The client is authenticated as this user. The optional token proves to the client that the
    /// server also knows the password.
    Known(String, Option<Vec<u8>>),
    /// The caller must verify the token: see [`Exchange::take_unverified_gss_token`] and
    /// [`Exchange::set_gss_outcome`].
    Ask,
    /// SASL is not configured on this server.
    Absent,
}

impl Exchange {
    /// Processes the client's next token. `nonce` is called if a challenge is needed, and must
    /// return a value that was never used before.
    ///
    /// # Errors
    /// Fails if the token does not authenticate the client. This ends the exchange.
    pub fn step(
        &mut self,
        config: &SaslConfig,
        token: &[u8],
        nonce: impl FnOnce() -> String,
    ) -> Result<SaslStep, SaslError> {
        let (users, place) = match &config.mechanism {
            Mechanism::None => return Ok(SaslStep::Absent),
            _ if token.len() > TOKEN_BYTES_MAX => {
                *self = Self::Over;
                return Err(SaslError::Malformed("the token exceeds 128 KiB"));
            }
            Mechanism::Unusable(why) => return Err(SaslError::Unusable(why.clone())),
            Mechanism::DigestMd5 { users, place } => (users, place),
            Mechanism::Kerberos(_) => return self.queue_kerberos_token(token),
        };

        match std::mem::replace(self, Self::Over) {
            Self::New if token.is_empty() => {
                let challenge = Challenge::new(CLIENT_REALM, nonce());
                let token = challenge.token();
                *self = Self::Challenged(challenge);
                Ok(SaslStep::Challenge(token))
            }
            Self::New => Err(SaslError::Malformed("the first token must be empty")),
            Self::Challenged(challenge) => {
                let response = challenge.parse_response(token)?;
                let user = response.user.clone();
                let Some(password) = users.get(&user) else {
                    return Err(SaslError::UnknownUser(user, place.clone()));
                };
                let proof = response.verify_and_build_rspauth(password)?;
                Ok(SaslStep::Known(user, Some(proof)))
            }
            _ => Err(SaslError::Over),
        }
    }

    fn queue_kerberos_token(&mut self, token: &[u8]) -> Result<SaslStep, SaslError> {
        if !matches!(self, Self::New) {
            return Err(SaslError::Over);
        }
        *self = Self::Asked(token.to_vec());
        Ok(SaslStep::Ask)
    }

    /// Takes the Kerberos token that is waiting for verification, if any.
    pub fn take_unverified_gss_token(&mut self) -> Option<Vec<u8>> {
        let Self::Asked(token) = self else {
            return None;
        };
        let token = std::mem::take(token);
        *self = Self::Asking;
        Some(token)
    }

    /// Records the result of verifying the token from [`Self::take_unverified_gss_token`].
    pub fn set_gss_outcome(&mut self, outcome: Result<GssOutcome, String>) {
        if matches!(self, Self::Asking) {
            *self = Self::Proved(outcome);
        }
    }

    /// Converts the recorded verification result into the next step. Returns `None` while no result
    /// is available.
    pub(crate) fn take_step_from_gss_outcome(
        &mut self,
        config: &SaslConfig,
    ) -> Option<Result<SaslStep, SaslError>> {
        let (Self::Proved(proof), Mechanism::Kerberos(naming)) = (&mut *self, &config.mechanism)
        else {
            return None;
        };
        let proof = std::mem::replace(proof, Err(String::new()));
        *self = match proof {
            Ok(GssOutcome::Challenge(_)) => Self::New,
            _ => Self::Over,
        };
        Some(match proof {
            Ok(GssOutcome::Challenge(token)) => Ok(SaslStep::Challenge(token)),
            Ok(GssOutcome::Known(identity)) => {
                naming.acl_id(&identity).map(|id| SaslStep::Known(id, None))
            }
            Err(why) => Err(SaslError::Kerberos(why)),
        })
    }
}

impl SaslConfig {
    /// Returns the identities of an authenticated user.
    #[must_use]
    pub fn ids(&self, user: &str) -> Vec<Id> {
        let mut ids = vec![Id::new("sasl", user)];
        if self.super_users.iter().any(|name| name == user) {
            ids.push(Id::new("super", ""));
        }
        ids
    }
}

/// Overrides the password of the user `super` with `SASLAuthenticationProvider.superPassword`, if
/// both exist.
pub(super) fn with_super_password(
    mut users: BTreeMap<String, Secret>,
    password: Option<&Secret>,
) -> BTreeMap<String, Secret> {
    if let (Some(user), Some(password)) = (users.get_mut(SUPERUSER_NAME), password) {
        *user = password.clone();
    }
    users
}

/// Returns true if `name` is a valid `sasl` id for an ACL, in Kerberos syntax: `name`, `name@REALM`
/// or `name/host@REALM`.
pub(super) fn is_valid_name(name: &str) -> bool {
    let Some((name, realm)) = name.split_once('@') else {
        return true;
    };
    !realm.contains(['/', '@']) && name.matches('/').count() <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> SaslConfig {
        let users = [("bob", "bobsecret"), ("super", "of the file")];
        let users = users.map(|(name, password)| (name.to_owned(), Secret::from(password)));
        SaslConfig {
            mechanism: Mechanism::DigestMd5 {
                users: with_super_password(users.into(), Some(&Secret::from("adminsecret"))),
                place: "section Server of jaas.conf".to_owned(),
            },
            super_users: vec!["bob".to_owned()],
            ..SaslConfig::default()
        }
    }

    fn authenticate(user: &str, password: &str) -> Result<SaslStep, SaslError> {
        let mut exchange = Exchange::default();
        let first = exchange.step(&config(), b"", || "n1".to_owned())?;
        let SaslStep::Challenge(challenge) = first else {
            return Ok(first);
        };
        let (answer, _) = digest_md5::compute_client_response(
            &challenge,
            CLIENT_REALM,
            user,
            &Secret::from(password),
            "c1",
        )
        .unwrap();
        let second = exchange.step(&config(), &answer, String::new);
        assert_eq!(
            exchange.step(&config(), &answer, String::new),
            Err(SaslError::Over)
        );
        second
    }

    #[test]
    fn authenticates_only_with_correct_password() {
        assert!(
            matches!(authenticate("bob", "bobsecret"), Ok(SaslStep::Known(user, _)) if user == "bob")
        );
        assert!(matches!(
            authenticate("super", "adminsecret"),
            Ok(SaslStep::Known(..))
        ));
        for (user, password, message) in [
            ("bob", "x", "wrong password for user \"bob\""),
            ("super", "of the file", "wrong password for user \"super\""),
            (
                "ann\n",
                "x",
                "unknown user \"ann\\n\": not found in section Server of jaas.conf",
            ),
        ] {
            assert_eq!(
                authenticate(user, password).unwrap_err().to_string(),
                message
            );
        }
        assert_eq!(
            config().ids("bob"),
            [Id::new("sasl", "bob"), Id::new("super", "")]
        );
        assert_eq!(config().ids("super"), [Id::new("sasl", "super")]);
    }

    #[test]
    fn first_token_must_be_empty() {
        let mut exchange = Exchange::default();
        assert!(exchange.step(&config(), b"x", String::new).is_err());
        assert_eq!(
            exchange.step(&config(), b"", String::new),
            Err(SaslError::Over)
        );
        let unconfigured = SaslConfig::default();
        assert_eq!(
            Exchange::default().step(&unconfigured, b"x", String::new),
            Ok(SaslStep::Absent)
        );
    }

    #[test]
    fn kerberos_tokens_are_verified_by_the_caller() {
        let config = SaslConfig {
            mechanism: Mechanism::Kerberos(PrincipalMapping::default()),
            ..SaslConfig::default()
        };
        let mut exchange = Exchange::default();
        let mut round = |token: &[u8], proof| {
            assert_eq!(
                exchange.step(&config, token, String::new),
                Ok(SaslStep::Ask)
            );
            assert_eq!(exchange.take_unverified_gss_token().as_deref(), Some(token));
            assert!(
                exchange.take_unverified_gss_token().is_none()
                    && exchange.take_step_from_gss_outcome(&config).is_none()
            );
            exchange.set_gss_outcome(proof);
            exchange.take_step_from_gss_outcome(&config).unwrap()
        };
        let challenge = round(b"1", Ok(GssOutcome::Challenge(b"2".to_vec())));
        assert_eq!(challenge, Ok(SaslStep::Challenge(b"2".to_vec())));
        let bob = kerberos::Identity {
            principal: "bob@R".to_owned(),
            local_name: Some("bob".to_owned()),
            acts_as: String::new(),
        };
        let known = round(b"3", Ok(GssOutcome::Known(bob)));
        assert_eq!(known, Ok(SaslStep::Known("bob@R".to_owned(), None)));
        assert_eq!(
            exchange.step(&config, b"4", String::new),
            Err(SaslError::Over)
        );
    }

    #[test]
    fn validates_kerberos_name_syntax() {
        for good in ["bob", "", "bob/host", "bob@REALM", "zk/host@REALM", "a/b/c"] {
            assert!(is_valid_name(good), "{good}");
        }
        for bad in ["a@b@c", "a/b/c@R", "a@b/c"] {
            assert!(!is_valid_name(bad), "{bad}");
        }
    }
}
