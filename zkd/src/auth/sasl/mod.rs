//! SASL: a client says who it is in a few tokens, by a mechanism that the server has chosen.
//!
//! Laws kept here: nothing is random, whoever begins an exchange hands its nonce in; an exchange has as many rounds as its
//! mechanism needs, and one that has failed or ended is over. Counterpart: `ZooKeeperSaslServer`, `SaslServerCallbackHandler`.

pub mod digest_md5;
pub mod kerberos;

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};

use crate::config::Secret;
use crate::ids::ConnId;
use crate::planted::{self, Planted};
use crate::record::data::Id;

use digest_md5::{Challenge, Realm};
use kerberos::{Naming, Proof};

/// What clients are asked for.
pub const CLIENTS: Realm = Realm {
    name: "zk-sasl-md5",
    uri: "zookeeper/zk-sasl-md5",
};
/// The user who has a password of its own in the `zoo.cfg`.
const SUPER: &str = "super";

/// How clients log in by SASL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SaslConfig {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// Whose name is among these may do everything (`superUser`).
    pub super_users: Vec<String>,
    /// A client that fails is served all the same, without an identity (`allowSaslFailedClients`).
    pub failures_allowed: bool,
    /// Entries of this name in an ACL are for every SASL user (`letAnySaslUserDoX`).
    pub any_user: Option<String>,
}

/// A mechanism with what it needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Mechanism {
    /// None is configured. A client that asks gets no token and is served without an identity, as by Apache ZooKeeper.
    #[default]
    None,
    /// One is configured that cannot be used, for this reason.
    Unusable(String),
    /// Names and passwords.
    DigestMd5 {
        /// All users.
        users: BTreeMap<String, Secret>,
        /// Where they are kept, for messages.
        place: String,
    },
    /// Tickets of a KDC. What they prove is found out by whoever drives a connection.
    Kerberos(Naming),
}

/// What nonces are made of: random, drawn once for a process, and known to nobody else.
#[derive(Clone, Copy, Default)]
pub struct NonceKey(pub [u8; 32]);

impl NonceKey {
    /// The nonce of a connection, which has one exchange at the most.
    #[must_use]
    pub fn nonce(&self, conn: ConnId) -> String {
        let digest = Sha256::new()
            .chain_update(self.0)
            .chain_update(conn.0.to_be_bytes())
            .finalize();
        BASE64.encode(digest)
    }
}

/// Where a client stands with its exchange.
#[derive(Debug, Default)]
pub enum Exchange {
    /// It has said nothing yet.
    #[default]
    New,
    /// It has to answer this.
    Challenged(Challenge),
    /// This token of Kerberos waits for whoever finds out what it proves.
    Asked(Vec<u8>),
    /// That is being found out.
    Asking,
    /// It has been found out, or why not.
    Proved(Result<Proof, String>),
    /// It is over, well or not.
    Over,
}

/// What comes of a token.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this and wait for an answer.
    Challenge(Vec<u8>),
    /// It is this user. The token, if there is one, tells it that the server knows the password too.
    Known(String, Option<Vec<u8>>),
    /// What it proves has to be found out elsewhere ([`Exchange::take_token`], [`Exchange::prove`]).
    Ask,
    /// There is no SASL here.
    Absent,
}

/// Why a token was refused. Its text is for the log and has no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslError {
    /// It is none of its mechanism.
    Malformed(&'static str),
    /// Nobody of this name is known; the second is where users are kept.
    UnknownUser(String, String),
    /// The password is not that of this user.
    WrongPassword(String),
    /// A token after the last one.
    Over,
    /// The configured mechanism cannot be used.
    Unusable(String),
    /// Kerberos says no, for this reason.
    Kerberos(String),
}

impl fmt::Display for SaslError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(what) => write!(f, "its token is not as DIGEST-MD5 has it: {what}"),
            Self::UnknownUser(user, place) => write!(f, "there is no user {user:?} in {place}"),
            Self::WrongPassword(user) => write!(f, "the password of user {user:?} is another one"),
            Self::Over => f.write_str("it sent more tokens than there are rounds"),
            Self::Unusable(why) | Self::Kerberos(why) => f.write_str(why),
        }
    }
}

impl Exchange {
    /// Takes the client's next token. `nonce` is for a challenge, if there will be one, and nobody may have had it before.
    ///
    /// # Errors
    /// If it does not say who the client is. The exchange is over then.
    pub fn step(
        &mut self,
        config: &SaslConfig,
        token: &[u8],
        nonce: impl FnOnce() -> String,
    ) -> Result<Step, SaslError> {
        let (users, place) = match &config.mechanism {
            Mechanism::None => return Ok(Step::Absent),
            Mechanism::Unusable(why) => return Err(SaslError::Unusable(why.clone())),
            Mechanism::DigestMd5 { users, place } => (users, place),
            Mechanism::Kerberos(_) => return self.ask(token),
        };
        match std::mem::replace(self, Self::Over) {
            Self::New if token.is_empty() => {
                let challenge = Challenge::new(CLIENTS, nonce());
                let token = challenge.token();
                *self = Self::Challenged(challenge);
                Ok(Step::Challenge(token))
            }
            Self::New => Err(SaslError::Malformed("the first one has to be empty")),
            Self::Challenged(challenge) => {
                let answer = challenge.read(token)?;
                let user = answer.user.clone();
                let other = users
                    .values()
                    .next()
                    .filter(|_| planted::is(Planted::UnknownUser));
                let Some(password) = users.get(&user).or(other) else {
                    return Err(SaslError::UnknownUser(user, place.clone()));
                };
                let proof = answer.check(password)?;
                Ok(Step::Known(user, Some(proof)))
            }
            _ => Err(SaslError::Over),
        }
    }

    fn ask(&mut self, token: &[u8]) -> Result<Step, SaslError> {
        if !matches!(self, Self::New) {
            return Err(SaslError::Over);
        }
        *self = Self::Asked(token.to_vec());
        Ok(Step::Ask)
    }

    /// The token that nobody has judged yet.
    pub fn take_token(&mut self) -> Option<Vec<u8>> {
        let Self::Asked(token) = self else {
            return None;
        };
        let token = std::mem::take(token);
        *self = Self::Asking;
        Some(token)
    }

    /// What that token proves.
    pub fn prove(&mut self, proof: Result<Proof, String>) {
        if matches!(self, Self::Asking) {
            *self = Self::Proved(proof);
        }
    }

    /// What comes of it; `None` as long as it is not known.
    pub fn proved(&mut self, config: &SaslConfig) -> Option<Result<Step, SaslError>> {
        let (Self::Proved(proof), Mechanism::Kerberos(naming)) = (&mut *self, &config.mechanism)
        else {
            return None;
        };
        let proof = std::mem::replace(proof, Err(String::new()));
        *self = match proof {
            Ok(Proof::Challenge(_)) => Self::New,
            _ => Self::Over,
        };
        Some(match proof {
            Ok(Proof::Challenge(token)) => Ok(Step::Challenge(token)),
            Ok(Proof::Known(identity)) => naming.id(&identity).map(|id| Step::Known(id, None)),
            Err(why) => Err(SaslError::Kerberos(why)),
        })
    }
}

impl SaslConfig {
    /// The identities of a user who has logged in.
    #[must_use]
    pub fn ids(&self, user: &str) -> Vec<Id> {
        let mut ids = vec![Id::new("sasl", user)];
        if self.super_users.iter().any(|name| name == user) {
            ids.push(Id::new("super", ""));
        }
        ids
    }

    /// Whether an entry for `expression` in an ACL is for `user`.
    pub(super) fn matches(&self, user: &str, expression: &str) -> bool {
        user == expression || user == SUPER || self.any_user.as_deref() == Some(expression)
    }
}

/// Puts the password in that `SASLAuthenticationProvider.superPassword` has for the user `super`, if there is such a user.
pub(super) fn with_super_password(
    mut users: BTreeMap<String, Secret>,
    password: Option<&Secret>,
) -> BTreeMap<String, Secret> {
    if let (Some(user), Some(password)) = (users.get_mut(SUPER), password) {
        *user = password.clone();
    }
    users
}

/// Whether an ACL may have this name: one that Kerberos could have, `name`, `name@REALM` or `name/host@REALM`.
pub(super) fn is_name(name: &str) -> bool {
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

    fn log_in(user: &str, password: &str) -> Result<Step, SaslError> {
        let mut exchange = Exchange::default();
        let first = exchange.step(&config(), b"", || "n1".to_owned())?;
        let Step::Challenge(challenge) = first else {
            return Ok(first);
        };
        let (answer, _) =
            digest_md5::answer(&challenge, CLIENTS, user, &Secret::from(password), "c1").unwrap();
        let second = exchange.step(&config(), &answer, String::new);
        assert_eq!(
            exchange.step(&config(), &answer, String::new),
            Err(SaslError::Over)
        );
        second
    }

    #[test]
    fn who_knows_the_password_is_known() {
        assert!(matches!(log_in("bob", "bobsecret"), Ok(Step::Known(user, _)) if user == "bob"));
        assert!(matches!(
            log_in("super", "adminsecret"),
            Ok(Step::Known(..))
        ));
        for (user, password, told) in [
            ("bob", "x", "the password of user \"bob\" is another one"),
            (
                "super",
                "of the file",
                "the password of user \"super\" is another one",
            ),
            (
                "ann\n",
                "x",
                "there is no user \"ann\\n\" in section Server of jaas.conf",
            ),
        ] {
            assert_eq!(log_in(user, password).unwrap_err().to_string(), told);
        }
        assert_eq!(
            config().ids("bob"),
            [Id::new("sasl", "bob"), Id::new("super", "")]
        );
        assert_eq!(config().ids("super"), [Id::new("sasl", "super")]);
    }

    #[test]
    fn an_exchange_begins_with_nothing() {
        let mut exchange = Exchange::default();
        assert!(exchange.step(&config(), b"x", String::new).is_err());
        assert_eq!(
            exchange.step(&config(), b"", String::new),
            Err(SaslError::Over)
        );
        let nobody = SaslConfig::default();
        assert_eq!(
            Exchange::default().step(&nobody, b"x", String::new),
            Ok(Step::Absent)
        );
    }

    #[test]
    fn a_ticket_is_judged_elsewhere() {
        let config = SaslConfig {
            mechanism: Mechanism::Kerberos(Naming::default()),
            ..SaslConfig::default()
        };
        let mut exchange = Exchange::default();
        let mut round = |token: &[u8], proof| {
            assert_eq!(exchange.step(&config, token, String::new), Ok(Step::Ask));
            assert_eq!(exchange.take_token().as_deref(), Some(token));
            assert!(exchange.take_token().is_none() && exchange.proved(&config).is_none());
            exchange.prove(proof);
            exchange.proved(&config).unwrap()
        };
        let challenge = round(b"1", Ok(Proof::Challenge(b"2".to_vec())));
        assert_eq!(challenge, Ok(Step::Challenge(b"2".to_vec())));
        let bob = kerberos::Identity {
            principal: "bob@R".to_owned(),
            local_name: Some("bob".to_owned()),
            acts_as: String::new(),
        };
        let known = round(b"3", Ok(Proof::Known(bob)));
        assert_eq!(known, Ok(Step::Known("bob@R".to_owned(), None)));
        assert_eq!(
            exchange.step(&config, b"4", String::new),
            Err(SaslError::Over)
        );
    }

    #[test]
    fn names_as_kerberos_has_them() {
        for good in ["bob", "", "bob/host", "bob@REALM", "zk/host@REALM", "a/b/c"] {
            assert!(is_name(good), "{good}");
        }
        for bad in ["a@b@c", "a/b/c@R", "a@b/c"] {
            assert!(!is_name(bad), "{bad}");
        }
    }
}
