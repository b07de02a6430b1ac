//! Protocol dissector for the packets that the emulator forwards: votes on the election port, and
//! Zab's discovery, synchronization and broadcast on the quorum port.
//!
//! It needs no cooperation from the servers, so it works for both zkd and Apache ZooKeeper. All
//! parts except [`tap`] are sans-I/O state machines that turn bytes into [`Observation`]s. They use
//! bounded memory, and after missing bytes they resynchronize or report that they gave up. They
//! never delay a packet, unless a [`MessageRule`] withholds a message and everything after it in
//! that direction of its connection (see `filter`).
//!
//! The protocols are those of Apache ZooKeeper's `QuorumCnxManager`, `Learner` and
//! `LearnerHandler`.

mod client_tap;
mod decoder;
mod election;
mod filter;
mod flow;
mod quorum;
mod reassembly;
mod rule;
mod scan;
mod segment;
mod snapshot;
mod tap;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use zkd_proto::record::quorum::packet;
use zklab_base::error::closest_match;

pub(super) use self::client_tap::ClientTap;
pub use self::rule::MessageRule;
pub(super) use self::segment::has_quorum_data;
pub use self::tap::REPORT_DELAY_MAX;
pub(super) use self::tap::{DecoderThread, ReleasedFrame, Tap, TapAction};

/// Type of a message between servers: a vote or a quorum packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageType {
    /// A notification on the election port.
    Vote,
    /// A packet on the quorum port, with its type code from [`packet`].
    Packet(i32),
}

impl MessageType {
    /// Iterates over all message types.
    pub fn all() -> impl Iterator<Item = Self> {
        let packets = packet::REQUEST..=packet::INFORMANDACTIVATE;
        std::iter::once(Self::Vote).chain(packets.map(Self::Packet))
    }

    /// Returns the name used in Apache ZooKeeper's source code.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vote => "VOTE",
            Self::Packet(kind) => packet::name(kind),
        }
    }

    /// Returns true for the frequent messages of normal operation (Zab's broadcast phase).
    #[must_use]
    pub fn is_broadcast_phase_message(self) -> bool {
        use packet::{
            ACK, COMMIT, COMMITANDACTIVATE, INFORM, INFORMANDACTIVATE, LEASE, PING, PROPOSAL,
            REQUEST, REVALIDATE, SYNC,
        };
        matches!(
            self,
            Self::Packet(
                REQUEST
                    | PROPOSAL
                    | ACK
                    | COMMIT
                    | PING
                    | LEASE
                    | REVALIDATE
                    | SYNC
                    | INFORM
                    | COMMITANDACTIVATE
                    | INFORMANDACTIVATE
            )
        )
    }
}

impl fmt::Display for MessageType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for MessageType {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let upper = text.to_uppercase();
        if let Some(name) = Self::all().find(|name| name.as_str() == upper) {
            return Ok(name);
        }
        let guess = closest_match(&upper, Self::all().map(Self::as_str))
            .map(|word| format!("; did you mean {word}?"))
            .unwrap_or_default();
        let all: Vec<&str> = Self::all().map(Self::as_str).collect();
        Err(format!(
            "unknown message type {text:?}{guess} (valid types: {})",
            all.join(" ")
        ))
    }
}

/// State of a vote's sender (Apache ZooKeeper's `ServerState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VoteState {
    /// The sender is in the LOOKING state.
    Looking,
    /// The sender follows the server that the vote names.
    Following,
    /// The sender is the leader.
    Leading,
    /// The sender is an observer.
    Observing,
}

/// Contents of an election notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The sender's state.
    pub claim: VoteState,
    /// Sid of the proposed leader. An observer sends `i64::MIN`.
    pub leader: i64,
    /// Last zxid of the proposed leader.
    pub zxid: i64,
    /// Election round of the sender (`electionEpoch`).
    pub round: i64,
    /// Epoch of the proposed leader (`peerEpoch`).
    pub epoch: i64,
}

/// Way in which one direction of a connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseKind {
    /// The sender closed it with a FIN.
    Fin,
    /// The sender reset it.
    Rst,
}

/// Message or connection event that the dissector observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservationKind {
    /// An election notification.
    Vote(Ballot),
    /// A packet on the quorum port.
    Packet {
        /// Type code from [`packet`].
        kind: i32,
        /// The packet's zxid field.
        zxid: i64,
        /// First field of the payload: the epoch of ACKEPOCH (4 bytes), or the sid of FOLLOWERINFO
        /// and OBSERVERINFO (8 bytes). `None` for other types.
        number: Option<i64>,
    },
    /// The end of the snapshot that follows a SNAP packet.
    SnapshotEnd,
    /// The sender opened a connection.
    Opened,
    /// The sender closed its direction of a connection.
    Closed(CloseKind),
    /// Some bytes were not captured, so messages may be missing here.
    Missed,
    /// The bytes cannot be decoded (another protocol, or TLS). Only `Opaque` follows for this
    /// direction.
    Unreadable(&'static str),
    /// New bytes that cannot be decoded were delivered.
    Opaque,
}

/// Message or connection event observed between two nodes, at the time its last byte was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// Delivery time on the monotonic clock.
    pub at_us: u64,
    /// Node index of the sender.
    pub from: usize,
    /// Node index of the receiver.
    pub to: usize,
    /// True if the sender is the side that opened the connection.
    pub dials: bool,
    /// True for the election port, false for the quorum port.
    pub election: bool,
    /// The observed message or event.
    pub what: ObservationKind,
    /// Size of the message in bytes, or 0 if not applicable.
    pub bytes: u64,
    /// Id of the rule that withheld the message from its receiver, if any.
    pub caught_by: Option<u32>,
}

impl Observation {
    /// Returns the message type, or `None` if this is not a message.
    #[must_use]
    pub fn message_type(&self) -> Option<MessageType> {
        match self.what {
            ObservationKind::Vote(_) => Some(MessageType::Vote),
            ObservationKind::Packet { kind, .. } => Some(MessageType::Packet(kind)),
            _ => None,
        }
    }

    /// Returns the zxid of a vote or packet.
    #[must_use]
    pub fn zxid(&self) -> Option<i64> {
        match self.what {
            ObservationKind::Vote(ballot) => Some(ballot.zxid),
            ObservationKind::Packet { zxid, .. } => Some(zxid),
            _ => None,
        }
    }
}
