//! The ways in which a connection or a request can fail.

use std::{fmt, io};

use zkd_proto::error::ErrorCode;
use zkd_proto::jute::DecodeError;

/// Reason why a request failed.
#[derive(Debug)]
pub enum SessionError {
    /// The connection was lost. The request may or may not have taken effect.
    Broken(io::Error),
    /// The server did not respond in time. The request may or may not have taken effect.
    Silent,
    /// The session has expired.
    Expired,
    /// The server returned this error code.
    Refused(i32),
    /// The response could not be decoded.
    Garbled(DecodeError),
}

impl SessionError {
    /// Returns true if the server responded with `code`.
    #[must_use]
    pub fn has_code(&self, code: ErrorCode) -> bool {
        matches!(self, Self::Refused(returned) if *returned == code.code())
    }
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(error) => write!(f, "connection lost: {error}"),
            Self::Silent => f.write_str("timed out waiting for the server"),
            Self::Expired => f.write_str("the session has expired"),
            Self::Refused(code) => match ErrorCode::from_code(*code) {
                Some(code) => write!(f, "the server returned {code}"),
                None => write!(f, "the server returned error {code}"),
            },
            Self::Garbled(error) => write!(f, "invalid response: {error}"),
        }
    }
}

impl From<io::Error> for SessionError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl From<DecodeError> for SessionError {
    fn from(error: DecodeError) -> Self {
        Self::Garbled(error)
    }
}
