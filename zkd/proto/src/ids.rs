//! Newtypes for the identifiers that all layers use.
//!
//! Modules exchange these types instead of bare integers, and each type owns its rollover rules.
//! Apache counterparts: `ZxidUtils`, `Vote`, and the plain `long`s throughout Apache ZooKeeper.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number of a leader's term, and the high 32 bits of every zxid that it proposes.
///
/// Stored as `i64` because Apache writes it as a decimal `long` in `acceptedEpoch` and
/// `currentEpoch`. On the wire it has 32 bits. `-1` means no epoch yet.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Epoch(pub i64);

impl Epoch {
    /// The value that a server reports if it has never accepted an epoch.
    pub const NONE: Self = Self(-1);

    /// Returns the epoch after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A ZooKeeper transaction id: `epoch << 32 | counter`, ordered as a signed 64-bit number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Zxid(pub i64);

impl Zxid {
    /// The zxid of an empty database.
    pub const ZERO: Self = Self(0);
    /// Placeholder for no zxid. It appears in packets that carry none, and in the vote of a server
    /// that abstains because it has no usable database.
    pub const NONE: Self = Self(-1);
    /// The highest counter of an epoch. The next one would overflow into the epoch bits
    /// (ZOOKEEPER-1277), so the leader steps down first.
    pub const COUNTER_MAX: u32 = u32::MAX;

    /// Builds a zxid from an epoch and a counter.
    #[must_use]
    pub fn new(epoch: Epoch, counter: u32) -> Self {
        Self((epoch.0 << 32) | i64::from(counter))
    }

    /// Returns the epoch: the high 32 bits, by arithmetic shift as in Apache.
    #[must_use]
    pub fn epoch(self) -> Epoch {
        Epoch(self.0 >> 32)
    }

    /// Returns the counter: the low 32 bits.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "truncating to the low 32 bits is intended"
    )]
    pub fn counter(self) -> u32 {
        self.0 as u32
    }

    /// Returns the next zxid of the same epoch, or `None` if the counter is exhausted.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        (self.counter() != Self::COUNTER_MAX).then_some(Self(self.0.wrapping_add(1)))
    }

    /// Returns true if `self` may directly follow `previous` in a history: it has the next counter
    /// of the same epoch, or belongs to a later epoch (ZOOKEEPER-4925; Apache 3.9.4 aborts
    /// otherwise).
    #[must_use]
    pub fn is_valid_successor_of(self, previous: Self) -> bool {
        if self.epoch() == previous.epoch() {
            previous.next() == Some(self)
        } else {
            self.epoch() > previous.epoch()
        }
    }
}

/// Parses a zxid as it is displayed: hexadecimal, with the prefix `0x`. Without the prefix, the
/// digits could come from a file name (hexadecimal) or from a client library (decimal).
impl std::str::FromStr for Zxid {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.trim().strip_prefix("0x");
        let bits = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        bits.map(|bits| Self(bits.cast_signed()))
            .ok_or_else(|| format!("{text:?} is not a zxid such as 0x100000003"))
    }
}

impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

impl fmt::Debug for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

/// A server's id (`myid`). Elections compare it as a signed 64-bit number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServerId(pub i64);

impl ServerId {
    /// The id that an observer or non-member uses in its vote instead of its own
    /// (`Long.MIN_VALUE`).
    pub const NONE: Self = Self(i64::MIN);
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A client session's id. The high byte is the id of the server that created the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SessionId(pub i64);

impl SessionId {
    /// The id that a client sends to request a new session, and that the server returns for an
    /// expired one.
    pub const NONE: Self = Self(0);
}

/// Parses a hexadecimal id with the prefix `0x`, or a decimal id as client libraries return it.
impl std::str::FromStr for SessionId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let id = match text.trim().strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).map(u64::cast_signed),
            None => text.trim().parse(),
        };
        (id.map(Self))
            .map_err(|_| format!("{text:?} is not a session id such as 0x1000a2c3d4e0001"))
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

/// A client's sequence number for a request: `xid` on the client port, `cxid` in a transaction
/// header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Xid(pub i32);

impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Id of a client connection, unique for the lifetime of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

/// Id of a connection on the quorum port, unique for the lifetime of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zxid_parts_and_rollover() {
        let z = Zxid::new(Epoch(3), 7);
        assert_eq!(z.0, 0x3_0000_0007);
        assert_eq!((z.epoch(), z.counter()), (Epoch(3), 7));
        assert_eq!(
            Zxid::new(Epoch(3), u32::MAX).next(),
            None,
            "the counter must not run into the epoch"
        );
        assert_eq!(Zxid::NONE.epoch(), Epoch(-1));
    }

    #[test]
    fn contiguity_is_next_counter_or_later_epoch() {
        let z = Zxid::new(Epoch(1), 5);
        assert!(Zxid::new(Epoch(1), 6).is_valid_successor_of(z));
        assert!(Zxid::new(Epoch(2), 1).is_valid_successor_of(z));
        assert!(!Zxid::new(Epoch(1), 7).is_valid_successor_of(z));
        assert!(!z.is_valid_successor_of(z));
        assert!(!Zxid::new(Epoch(0), 9).is_valid_successor_of(z));
    }
}
