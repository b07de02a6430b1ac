//! The ways in which a probe can fail.

use std::fmt;

use zkd_proto::jute::DecodeError;
use zklab_net::probe::session::SessionError;

/// Reason why a probe's request did not get its correct response.
#[derive(Debug)]
pub enum ProbeError {
    /// The request failed.
    Failed(SessionError),
    /// The server sent this wrong response.
    Wrong(String),
}

/// Result of a probe. The error starts with a description of the request.
pub type ProbeResult = Result<(), (String, ProbeError)>;

impl fmt::Display for ProbeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => error.fmt(f),
            Self::Wrong(text) => f.write_str(text),
        }
    }
}

impl From<SessionError> for ProbeError {
    fn from(error: SessionError) -> Self {
        Self::Failed(error)
    }
}

impl From<DecodeError> for ProbeError {
    fn from(error: DecodeError) -> Self {
        Self::Wrong(SessionError::from(error).to_string())
    }
}

/// Returns true if only a repetition with one request at a time can name the request that failed,
/// because a closed connection also loses the responses to earlier ones.
pub(super) fn has_lost_connection(result: &ProbeResult) -> bool {
    matches!(
        result,
        Err((_, ProbeError::Failed(SessionError::Broken(_))))
    )
}
