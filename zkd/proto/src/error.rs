//! The error codes that clients receive, and the exit statuses of `zkd`. Apache counterparts:
//! `KeeperException.Code` and `ExitCode`.
//!
//! Decode errors are in [`crate::jute`] and storage errors in `storage`: each boundary has its own
//! error type, because a different party must handle it.

use std::fmt;

/// Exit status of a `zkd` command. The numbers are those of Apache ZooKeeper's server and shell.
///
/// Public only for the `zkd` binary.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExitStatus {
    /// The command succeeded, or the server stopped on request.
    Success = 0,
    /// A failure that no other status describes, such as a rejected request, or a negative result,
    /// such as two snapshots that differ.
    Failure = 1,
    /// The arguments or the configuration are invalid.
    InvalidInput = 2,
    /// A data directory is unusable or corrupt.
    UnusableData = 3,
    /// No server responded to a client command.
    Unreachable = 4,
    /// The leader committed a transaction other than the oldest one that it had proposed.
    UnmatchedCommit = 12,
    /// The leader sent a packet that violates the protocol.
    InvalidQuorumPacket = 13,
    /// A port could not be bound.
    BindFailed = 14,
    /// The shell of `zkd cli` has no such command.
    UnknownCommand = 127,
}

impl ExitStatus {
    /// Returns the number that the process exits with.
    #[must_use]
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the server's status with this number, or [`Self::Failure`] if there is none.
    pub fn from_code(code: i32) -> Self {
        [
            Self::Success,
            Self::InvalidInput,
            Self::UnusableData,
            Self::UnmatchedCommit,
            Self::InvalidQuorumPacket,
            Self::BindFailed,
        ]
        .into_iter()
        .find(|status| i32::from(status.code()) == code)
        .unwrap_or(Self::Failure)
    }
}

macro_rules! error_codes {
    ($($(#[doc = $doc:literal])+ $name:ident = $code:literal,)+) => {
        /// An error code of the client protocol, with ZooKeeper's numeric value.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(i32)]
        pub enum ErrorCode {
            $($(#[doc = $doc])+ $name = $code,)+
        }

        impl ErrorCode {
            /// Returns the error with this numeric code, if there is one.
            #[must_use]
            pub fn from_code(code: i32) -> Option<Self> {
                match code {
                    $($code => Some(Self::$name),)+
                    _ => None,
                }
            }
        }

        impl fmt::Display for ErrorCode {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$name => f.write_str(stringify!($name)),)+
                }
            }
        }
    };
}

error_codes! {
    /// No error.
    Ok = 0,
    /// Reported for the operations of a `multi` that come after the one that failed.
    RuntimeInconsistency = -2,
    /// The request could not be decoded.
    MarshallingError = -5,
    /// The operation is unknown or disabled.
    Unimplemented = -6,
    /// A path, flag or number is invalid.
    BadArguments = -8,
    /// The session is unknown. Internal only: the client sees its connection close.
    UnknownSession = -12,
    /// No quorum of the proposed configuration is connected and up to date.
    NewConfigNoQuorum = -13,
    /// Another reconfiguration is in progress.
    ReconfigInProgress = -14,
    /// The znode or its parent does not exist.
    NoNode = -101,
    /// The ACL does not permit the operation.
    NoAuth = -102,
    /// The given version is not the current one.
    BadVersion = -103,
    /// The parent is ephemeral.
    NoChildrenForEphemerals = -108,
    /// The znode exists already.
    NodeExists = -110,
    /// The znode has children.
    NotEmpty = -111,
    /// The session has expired.
    SessionExpired = -112,
    /// The ACL is empty or has an invalid entry.
    InvalidAcl = -114,
    /// The credentials were rejected.
    AuthFailed = -115,
    /// The session has moved to another server. Never sent: the server closes the connection
    /// instead.
    SessionMoved = -118,
    /// A write was sent to a server in read-only mode.
    NotReadOnly = -119,
    /// A local session cannot own an ephemeral znode.
    EphemeralOnLocalSession = -120,
    /// There is no such watch.
    NoWatcher = -121,
    /// Reconfiguration is disabled.
    ReconfigDisabled = -123,
    /// The connection has to authenticate first.
    SessionClosedRequireAuth = -124,
    /// A hard quota would be exceeded.
    QuotaExceeded = -125,
    /// The request waited too long and was not run.
    ThrottledOp = -127,
}

impl ErrorCode {
    /// Returns ZooKeeper's numeric code for this error.
    #[must_use]
    pub fn code(self) -> i32 {
        self as i32
    }
}
