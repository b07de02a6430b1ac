//! Why a server ends a client's connection, in the words of its log.

use std::fmt;

use crate::auth::{self, sasl::SaslError};
use crate::ids::{SessionId, Zxid};
use crate::jute::DecodeError;

/// Why a connection was broken off from this side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A length word that is negative or over `jute.maxbuffer`, the second number.
    Length(i32, usize),
    /// The first frame is no connect request.
    FirstFrame(DecodeError),
    /// A request of so many bytes has no room for xid and opcode.
    Short(usize),
    /// An operation that nobody knows, or that a client may not ask for.
    Opcode(i32),
    /// Credentials were refused.
    Credentials(auth::Refusal),
    /// It did not log in by SASL.
    Sasl(SaslError),
    /// It gave credentials of more identities than a connection may have.
    Identities(auth::TooManyIdentities),
    /// The configuration asks for credentials, and there were none.
    NoCredentials,
    /// The client has seen this zxid, and the last one here is the second. Another server may have it.
    Ahead(Zxid, Zxid),
    /// It has taken none of so many bytes for so many ms.
    NotReading(usize, u64),
    /// It had this much waiting here, more than others, and all together more than the second number of bytes.
    Memory(usize, usize),
    /// The same of its watches.
    Watches(usize, usize),
    /// The server takes no more sessions for the moment.
    Throttled,
    /// A large request of so many bytes, and all of them may have no more than the second number.
    Large(usize, usize),
    /// Its request had waited for so many ms, longer than its session's timeout.
    Stale(u64),
    /// Nothing came for so many ms, the timeout of its session.
    Silent(u64),
    /// Its session has ended, and it had not asked for that.
    Ended(SessionId),
    /// It could not be kept for the next leader; why.
    Gap(&'static str),
    /// The server can no longer prove that the leader has not expired the session.
    LeaseEnded,
}

impl Fault {
    /// Whether a client that keeps the protocol may meet with it.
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

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The first bytes of a handshake.
            Self::Length(0x1603_0000..=0x1603_ffff, _) => write!(
                f,
                "it speaks TLS, and this port does not (secureClientPort, client.portUnification)"
            ),
            Self::Length(length, max) => {
                write!(
                    f,
                    "a frame of length {length}, where jute.maxbuffer allows 0 to {max}"
                )
            }
            Self::FirstFrame(error) => write!(f, "the first frame is no connect request: {error}"),
            Self::Short(length) => {
                write!(
                    f,
                    "a request of {length} bytes, too short for xid and opcode"
                )
            }
            Self::Opcode(code) => write!(f, "opcode {code} is none that a client may ask for"),
            Self::Credentials(refusal) => refusal.fmt(f),
            Self::Sasl(error) => write!(f, "it could not log in by SASL: {error}"),
            Self::Identities(too_many) => too_many.fmt(f),
            Self::NoCredentials => write!(
                f,
                "it asked before it gave the credentials that enforce.auth.schemes or sessionRequireClientSASLAuth \
                 wants"
            ),
            Self::Ahead(seen, last) => {
                write!(f, "it has seen zxid {seen}, the last here is {last}")
            }
            Self::NotReading(bytes, ms) => {
                write!(
                    f,
                    "it does not take its answers: {bytes} bytes wait, none left for {} s",
                    ms / 1000
                )
            }
            Self::Memory(bytes, max) => {
                write!(
                    f,
                    "it keeps {bytes} bytes waiting here, more than others, and all clients together have more than \
                     the {max} that clientMemoryMaxBytes allows"
                )
            }
            Self::Watches(bytes, max) => write!(
                f,
                "its watches take {bytes} bytes, more than others', and all watches together take more than the {max} \
                 that clientMemoryMaxBytes allows"
            ),
            Self::Throttled => write!(
                f,
                "connection_throttle_tokens allows no more sessions for now"
            ),
            Self::Large(bytes, max) => write!(
                f,
                "a request of {bytes} bytes, and all large ones together may have the {max} of largeRequestMaxBytes"
            ),
            Self::Stale(ms) => write!(
                f,
                "its request waited for {ms} ms behind request_throttle_max_requests, longer than its session's timeout"
            ),
            Self::Gap(why) => write!(f, "the leader was lost, and {why}"),
            Self::LeaseEnded => f.write_str("its session lease ended: the leader may expire it"),
            Self::Ended(session) => write!(f, "its session {session} has ended"),
            Self::Silent(ms) => {
                write!(f, "it was silent for the {ms} ms of its session's timeout")
            }
        }
    }
}
