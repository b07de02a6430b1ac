//! Decodes a znode's stored `ephemeralOwner`, which distinguishes persistent, ephemeral, container
//! and TTL znodes.
//!
//! Counterpart: `EphemeralType`. Unlike in Apache ZooKeeper, decoding does not depend on
//! `extendedTypesEnabled`. With that setting off, a TTL znode would look like an ephemeral of an
//! unknown session, and a new leader would delete it. The pipeline decides whether TTL znodes may
//! be *created*.

use std::sync::atomic::{AtomicBool, Ordering};

use zkd_proto::ids::SessionId;

/// The stored owner of every container.
pub const CONTAINER_OWNER: i64 = i64::MIN;
/// Maximum time to live, 2^40 - 1 ms.
pub const TTL_MS_MAX: i64 = (1 << 40) - 1;

/// The high 3 bytes of a TTL znode's owner: the extended-type byte and feature number 0.
const TTL_OWNER_PREFIX: i64 = 0xff_0000;

/// Whether the data may contain TTL znodes of ZooKeeper 3.5.3, which marked them with only the
/// highest bit. As in Apache ZooKeeper, the flag is process-wide; otherwise every caller that
/// decodes an owner would need it.
static EMULATE_353: AtomicBool = AtomicBool::new(false);

/// Treats every negative owner, except that of containers, as a TTL znode from now on
/// (`emulate353TTLNodes`). Session ids must then not be negative, which `config` ensures.
pub fn emulate_353_ttl_nodes() {
    EMULATE_353.store(true, Ordering::Relaxed);
}

/// Kind of a znode, which determines its lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EphemeralKind {
    /// Exists until it is deleted.
    Persistent,
    /// Exists until the given session ends.
    Ephemeral(SessionId),
    /// Deleted by the leader after its last child has been deleted.
    Container,
    /// Deleted when it has no children and has not changed for this many ms.
    Ttl(i64),
}

impl EphemeralKind {
    /// Decodes a stored `ephemeralOwner`.
    #[must_use]
    pub fn of(owner: i64) -> Self {
        Self::decode(owner, || EMULATE_353.load(Ordering::Relaxed))
    }

    fn decode(owner: i64, emulates_353: impl Fn() -> bool) -> Self {
        if owner == 0 {
            Self::Persistent
        } else if owner == CONTAINER_OWNER {
            Self::Container
        } else if (owner >> 40) & 0xff_ffff == TTL_OWNER_PREFIX || (owner < 0 && emulates_353()) {
            Self::Ttl(owner & TTL_MS_MAX)
        } else {
            Self::Ephemeral(SessionId(owner))
        }
    }

    /// Encodes the `ephemeralOwner` to store. A time to live is truncated to 40 bits.
    #[must_use]
    pub fn to_stored_owner(self) -> i64 {
        match self {
            Self::Persistent => 0,
            Self::Ephemeral(session) => session.0,
            Self::Container => CONTAINER_OWNER,
            Self::Ttl(ttl_ms) => (TTL_OWNER_PREFIX << 40) | (ttl_ms & TTL_MS_MAX),
        }
    }

    /// Returns the `ephemeralOwner` that clients see: the session of an ephemeral, and 0 otherwise.
    #[must_use]
    pub(crate) fn visible_owner(self) -> SessionId {
        match self {
            Self::Ephemeral(session) => session,
            _ => SessionId::NONE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_and_kinds_round_trip() {
        for (owner, kind) in [
            (0, EphemeralKind::Persistent),
            (i64::MIN, EphemeralKind::Container),
            (
                0xff00_0000_0000_03e8_u64.cast_signed(),
                EphemeralKind::Ttl(1000),
            ),
            (
                0xff00_00ff_ffff_ffff_u64.cast_signed(),
                EphemeralKind::Ttl(TTL_MS_MAX),
            ),
            (
                0x0100_0013_5726_0000,
                EphemeralKind::Ephemeral(SessionId(0x0100_0013_5726_0000)),
            ),
            // A session of server 255: its clock bits distinguish it from a TTL.
            (
                0xff01_0000_0000_0001_u64.cast_signed(),
                EphemeralKind::Ephemeral(SessionId(0xff01_0000_0000_0001_u64.cast_signed())),
            ),
        ] {
            assert_eq!(EphemeralKind::of(owner), kind, "{owner:x}");
            assert_eq!(kind.to_stored_owner(), owner, "{kind:?}");
        }
        assert_eq!(EphemeralKind::Ttl(5).visible_owner(), SessionId::NONE);
    }

    #[test]
    fn decodes_ttl_nodes_of_353_only_when_emulating() {
        let of = |owner: u64, emulates| EphemeralKind::decode(owner.cast_signed(), || emulates);
        let (old, new) = (0x8000_0000_0000_03e8, 0xff00_0000_0000_03e8);
        assert_eq!(of(old, true), EphemeralKind::Ttl(1000));
        assert_eq!(
            of(old, false),
            EphemeralKind::Ephemeral(SessionId(old.cast_signed()))
        );
        assert_eq!(of(new, true), EphemeralKind::Ttl(1000));
        assert_eq!(of(1 << 63, true), EphemeralKind::Container);
        assert_eq!(of(5, true), EphemeralKind::Ephemeral(SessionId(5)));
    }
}
