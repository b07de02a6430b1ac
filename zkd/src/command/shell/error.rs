//! Errors of shell commands. They use zkCli's wording, because scripts match on it.

use std::io;

use zkd::error::{ErrorCode, ExitStatus};
use zkd::jute::DecodeError;

use crate::command::CommandError;
use crate::command::connection::session::SessionError;

/// Failure of a shell command, with its exit status and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShellError {
    pub(super) status: ExitStatus,
    pub(super) message: String,
}

impl ShellError {
    /// Creates an error for a rejected request.
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            status: ExitStatus::Failure,
            message: message.into(),
        }
    }

    /// Creates an error for invalid arguments.
    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self {
            status: ExitStatus::InvalidInput,
            message: message.into(),
        }
    }

    /// Creates an error from a server's error code for `path`.
    pub(super) fn from_code(err: i32, path: &str) -> Self {
        let code = ErrorCode::from_code(err);
        Self::new(match code {
            Some(ErrorCode::NoNode) => format!("Node does not exist: {path}"),
            Some(ErrorCode::NodeExists) => format!("Node already exists: {path}"),
            Some(ErrorCode::NotEmpty) => format!("Node not empty: {path}"),
            Some(ErrorCode::NoChildrenForEphemerals) => {
                format!("Ephemerals cannot have children: {path}")
            }
            Some(ErrorCode::NoAuth) => format!("Insufficient permission : {path}"),
            Some(ErrorCode::BadVersion) => format!("version No is not valid : {path}"),
            Some(ErrorCode::InvalidAcl) => format!("Acl is not valid : {path}"),
            Some(ErrorCode::BadArguments) => format!("Arguments are not valid : {path}"),
            Some(ErrorCode::NotReadOnly) => format!("Not a read-only call: {path}"),
            Some(ErrorCode::QuotaExceeded) => format!("Quota has exceeded : {path}"),
            Some(ErrorCode::ReconfigInProgress) => {
                "Another reconfiguration is in progress; try again when it has finished".to_owned()
            }
            Some(ErrorCode::NewConfigNoQuorum) => {
                "No quorum of the new configuration is connected and up to date; start its \
                 servers, wait until they have joined, and try again"
                    .to_owned()
            }
            _ if path.is_empty() => format!("KeeperErrorCode = {}", error_name(code, err)),
            _ => format!("KeeperErrorCode = {} for {path}", error_name(code, err)),
        })
    }
}

/// Returns Apache's name for an error that has no zkCli message of its own.
fn error_name(code: Option<ErrorCode>, err: i32) -> String {
    match code {
        Some(ErrorCode::NoWatcher) => "No such watcher".to_owned(),
        Some(ErrorCode::ReconfigDisabled) => "Reconfig is disabled".to_owned(),
        Some(ErrorCode::EphemeralOnLocalSession) => "Ephemeral node on local session".to_owned(),
        Some(ErrorCode::SessionExpired) => "Session expired".to_owned(),
        Some(ErrorCode::SessionMoved) => "Session moved".to_owned(),
        Some(ErrorCode::SessionClosedRequireAuth) => {
            "Session closed because client failed to authenticate".to_owned()
        }
        Some(ErrorCode::ThrottledOp) => "Op throttled due to high load".to_owned(),
        Some(code) => code.to_string(),
        None => format!("Unknown error {err}"),
    }
}

impl From<SessionError> for ShellError {
    fn from(error: SessionError) -> Self {
        Self {
            status: match error {
                SessionError::AuthFailed(_) => ExitStatus::Failure,
                _ => ExitStatus::Unreachable,
            },
            message: match error {
                SessionError::AuthFailed(why) => format!("KeeperErrorCode = AuthFailed: {why}"),
                SessionError::Unreachable(reason) => {
                    format!("KeeperErrorCode = ConnectionLoss: {reason}")
                }
                SessionError::ConnectionLoss => {
                    "KeeperErrorCode = ConnectionLoss: the server did not respond; a write may or \
                     may not have been applied"
                        .to_owned()
                }
                SessionError::Closed => "Not connected".to_owned(),
            },
        }
    }
}

impl From<DecodeError> for ShellError {
    fn from(error: DecodeError) -> Self {
        Self::new(format!("invalid response from the server: {error}"))
    }
}

/// Converts an error from writing to stdout.
impl From<io::Error> for ShellError {
    fn from(error: io::Error) -> Self {
        let CommandError { status, problems } = error.into();
        Self {
            status,
            message: problems,
        }
    }
}
