//! The parts of SASL that clients and servers share: DIGEST-MD5, its nonces, and passwords.
//!
//! This module draws no random numbers; the caller supplies the key of the nonces.

pub mod digest_md5;

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};

use self::digest_md5::Realm;
use crate::ids::ConnId;

/// DIGEST-MD5 realm for client connections.
pub const CLIENT_REALM: Realm = Realm {
    name: "zk-sasl-md5",
    uri: "zookeeper/zk-sasl-md5",
};

/// A string, such as a password, that `Debug` output hides.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

/// Secret key from which nonces are derived. It is generated randomly once per process.
#[derive(Clone, Copy, Default)]
pub struct NonceKey(pub [u8; 32]);

impl NonceKey {
    /// Derives the nonce for a connection. A connection has at most one exchange, so no nonce is
    /// reused.
    #[must_use]
    pub fn nonce(&self, conn: ConnId) -> String {
        let digest = Sha256::new()
            .chain_update(self.0)
            .chain_update(conn.0.to_be_bytes())
            .finalize();
        BASE64.encode(digest)
    }
}

/// Reason why a token was rejected. The message goes to the server log and contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslError {
    /// The token is not valid DIGEST-MD5, for the given reason.
    Malformed(&'static str),
    /// The user is unknown. The fields are the user name and the JAAS section that was searched.
    UnknownUser(String, String),
    /// The password is wrong for this user.
    WrongPassword(String),
    /// The client sent a token after the exchange had ended.
    Over,
    /// The configured mechanism cannot be used.
    Unusable(String),
    /// Kerberos rejected the token, for the given reason.
    Kerberos(String),
}

impl fmt::Display for SaslError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(what) => write!(f, "malformed DIGEST-MD5 token: {what}"),
            Self::UnknownUser(user, place) => {
                write!(f, "unknown user {user:?}: not found in {place}")
            }
            Self::WrongPassword(user) => write!(f, "wrong password for user {user:?}"),
            Self::Over => f.write_str("received a SASL token after the exchange had ended"),
            Self::Unusable(why) | Self::Kerberos(why) => f.write_str(why),
        }
    }
}
