//! Reasons for closing a client connection, and their text in the server log.

use std::fmt;

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::jute::DecodeError;

use crate::auth::sasl::SaslError;
use crate::auth::{self};

/// The first 4 bytes of common HTTP requests. `PRI ` starts an HTTP/2 connection.
const HTTP_PREFIXES: [&[u8; 4]; 6] = [b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI", b"PRI "];

/// Reason why the server closed a client connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// A frame's length (first field) is negative or exceeds `jute.maxbuffer` (second field).
    Length(i32, usize),
    /// The first frame is not a valid connect request.
    FirstFrame(DecodeError),
    /// A request of this many bytes is too short for an xid and an opcode.
    Short(usize),
    /// The opcode is unknown or not allowed for clients.
    Opcode(i32),
    /// The credentials of an `auth` packet were rejected.
    Credentials(auth::CredentialsError),
    /// SASL authentication failed.
    Sasl(SaslError),
    /// The client authenticated with more identities than a connection may have.
    Identities(auth::TooManyIdentities),
    /// The identities of all connections would take more than these bytes.
    IdentityMemory(usize),
    /// The client resumed this session and sent closeSession, but may not delete all of its
    /// ephemeral znodes.
    CloseNotPermitted(SessionId),
    /// The client sent a request without the authentication that the configuration requires.
    NoCredentials,
    /// The client has seen a zxid (first field) newer than this server's last one (second field).
    /// It must try another server, or its reads would go back in time.
    Ahead(Zxid, Zxid),
    /// The client has read none of its pending output. The fields are the output's size in bytes
    /// and the duration in ms.
    NotReading(usize, u64),
    /// The connection holds or needs memory (first field) that the budget for all clients (second
    /// field) cannot spare. Both are in bytes.
    Memory(usize, usize),
    /// A response needs more than these bytes, which are all that the server can spare.
    ResponseTooLarge(usize),
    /// The children of a znode changed while their list was sent in parts.
    ListChanged,
    /// All watches together exceed the memory limit (second field), and this connection's take the
    /// most (first field). Both are in bytes.
    Watches(usize, usize),
    /// The connection throttle rejected the session request.
    Throttled,
    /// A large request (first field) would exceed the budget for all large requests (second field).
    /// Both are in bytes.
    Large(usize, usize),
    /// A request was throttled for this many ms, which is longer than the session timeout.
    Stale(u64),
    /// The client sent nothing for this many ms, which is at least the session timeout.
    Silent(u64),
    /// The session expired, or was closed without a request from this connection.
    Ended(SessionId),
    /// The connection could not be kept open during failover, for the given reason.
    Gap(&'static str),
    /// The server can no longer prove that the leader has not expired the session.
    LeaseEnded,
}

impl CloseReason {
    /// Returns true if the reason is part of normal operation and indicates no client error.
    #[must_use]
    pub fn is_ordinary(&self) -> bool {
        matches!(
            self,
            Self::Ahead(..)
                | Self::Silent(_)
                | Self::Ended(_)
                | Self::Gap(_)
                | Self::LeaseEnded
                | Self::Throttled
        )
    }
}

/// Describes an invalid length prefix, which may be the start of another protocol.
fn write_invalid_length(f: &mut fmt::Formatter<'_>, length: i32, max: usize) -> fmt::Result {
    match length {
        // These are the first bytes of a TLS handshake.
        0x1603_0000..=0x1603_ffff => f.write_str(
            "the client started a TLS handshake on a plaintext port; use secureClientPort or set \
             client.portUnification",
        ),
        _ if HTTP_PREFIXES.contains(&&length.to_be_bytes()) => f.write_str(
            "the client sent an HTTP request to the client port; HTTP is served on \
             admin.serverPort and metricsProvider.httpPort",
        ),
        _ => write!(
            f,
            "Len error: invalid frame length {length}; jute.maxbuffer allows 0 to {max}"
        ),
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length(length, max) => write_invalid_length(f, *length, *max),
            Self::FirstFrame(error) => write!(f, "invalid connect request: {error}"),
            Self::Short(length) => write!(
                f,
                "a request of {length} bytes is too short for an xid and an opcode"
            ),
            Self::Opcode(code) => write!(f, "opcode {code} is unknown or not allowed for clients"),
            Self::Credentials(error) => error.fmt(f),
            Self::Sasl(error) => write!(f, "SASL authentication failed: {error}"),
            Self::Identities(too_many) => too_many.fmt(f),
            Self::IdentityMemory(max) => write!(
                f,
                "the identities of all clients would exceed {max} bytes, an eighth of \
                 clientMemoryMaxBytes; add fewer credentials, or raise the limit"
            ),
            Self::CloseNotPermitted(session) => write!(
                f,
                "ignoring closeSession: the client resumed session {session}, but may not delete \
                 all of its ephemeral znodes; the session lasts until its timeout. To close it at \
                 once, the client needs the DELETE permission on their parents"
            ),
            Self::NoCredentials => write!(
                f,
                "the client sent a request without the authentication that enforce.auth.schemes \
                 or sessionRequireClientSASLAuth requires"
            ),
            Self::Ahead(seen, last) => write!(
                f,
                "the client has seen zxid {seen}, our last zxid is {last}; client must try \
                     another server"
            ),
            Self::NotReading(bytes, ms) => write!(
                f,
                "the client is not reading its responses: {bytes} bytes are pending and none \
                     was read for {} s",
                ms / 1000
            ),
            Self::Memory(bytes, max) => write!(
                f,
                "this connection exceeds its share of clientMemoryMaxBytes ({max}) with {bytes} \
                     bytes pending; check why the client is slow, or raise the limit"
            ),
            Self::ResponseTooLarge(max) => write!(
                f,
                "a response needs more than the {max} bytes of memory that this server can spare; \
                 read less at a time, or give the server more memory"
            ),
            Self::ListChanged => f.write_str(
                "a list of children was too large for this server's free memory, and changed while \
                 it was sent in parts; stop the clients that change it, or give the server more memory",
            ),
            Self::Watches(bytes, max) => write!(
                f,
                "all watches together exceed clientMemoryMaxBytes ({max}), and this connection's \
                 watches take the most with {bytes} bytes"
            ),
            Self::Throttled => write!(f, "session request throttled by connection_throttle_tokens"),
            Self::Large(bytes, max) => write!(
                f,
                "rejected a large request of {bytes} bytes: large requests in flight would exceed \
                 largeRequestMaxBytes ({max})"
            ),
            Self::Stale(ms) => write!(
                f,
                "stale request: throttled for {ms} ms by request_throttle_max_requests, which \
                 exceeds the session timeout"
            ),
            Self::Gap(reason) => write!(f, "the leader was lost, and {reason}"),
            Self::LeaseEnded => f.write_str("its session lease ended: the leader may expire it"),
            Self::Ended(session) => write!(f, "its session {session} has ended"),
            Self::Silent(ms) => write!(
                f,
                "timed out: the client sent nothing for {ms} ms, which exceeds its session \
                     timeout"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_http_request_is_not_reported_as_a_large_frame() {
        let text = |start| CloseReason::Length(i32::from_be_bytes(start), 1024).to_string();
        assert!(text(*b"GET ").contains("HTTP request"));
        assert!(text(*b"GETS").contains("jute.maxbuffer"));
    }
}
