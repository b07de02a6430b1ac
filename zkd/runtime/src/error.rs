//! Errors that prevent a server from starting, stop it, or fail an administrative request.

use std::fmt;

use zkd_proto::error::ExitStatus;
use zkd_proto::ids::Epoch;
use zkd_replication::storage::StorageError;

use crate::net::BindError;

/// Error that prevented a server from starting, or made it stop.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ServeError {
    /// Exit status for the process.
    pub code: u8,
    /// Description of the failure and its remedy.
    pub message: String,
}

impl ServeError {
    pub(crate) fn new(status: ExitStatus, message: String) -> Self {
        Self {
            code: status.code(),
            message,
        }
    }

    /// Returns [`Self::code`] as a typed status.
    pub fn status(&self) -> ExitStatus {
        ExitStatus::from_code(self.code.into())
    }

    /// Creates the error for a failure of the system, such as a thread that cannot be started.
    pub(crate) fn unexpected(context: &str, error: &dyn fmt::Display) -> Self {
        Self::new(ExitStatus::Failure, format!("{context}: {error}"))
    }

    /// Creates the error for an invalid setting, or for an unusable file that a setting names.
    pub(crate) fn invalid_config(problem: impl fmt::Display) -> Self {
        Self::new(ExitStatus::InvalidInput, problem.to_string())
    }
}

impl From<StorageError> for ServeError {
    fn from(error: StorageError) -> Self {
        let advice = match &error {
            StorageError::Io { source, .. }
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                "; run zkd as the server's user; if this is that user, give it dataDir and \
                 dataLogDir with `chown -R`"
            }
            _ => "",
        };
        Self::new(ExitStatus::UnusableData, format!("{error}{advice}"))
    }
}

impl From<BindError> for ServeError {
    fn from(error: BindError) -> Self {
        Self::new(ExitStatus::BindFailed, error.to_string())
    }
}

/// Reason why the storage thread did not take or restore a requested snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the server is shutting down")]
    ShuttingDown,
    #[error(
        "this server's data may differ from the ensemble's, because it was not synchronized with a \
         leader throughout the snapshot; use another server, or run `zkd backup`"
    )]
    TreeUnconfirmed,
    #[error("this server no longer leads epoch {0}")]
    LeadershipLost(Epoch),
    #[error(transparent)]
    Storage(#[from] StorageError),
}
