//! Module `data` of `zookeeper.jute`: identities, ACLs and Stat.

use super::record;
use crate::ids::{SessionId, Zxid};

record! {
    /// An identity, consisting of a scheme and an id.
    #[derive(Hash)]
    pub struct Id {
        /// The authentication scheme, such as `world`, `ip` or `digest`. Null only in invalid
        /// input.
        pub scheme: Option<String>,
        /// The scheme-specific id, such as a user name or an address. A client may send null.
        pub id: Option<String>,
    }

    /// One entry of an ACL.
    #[derive(Hash)]
    pub struct Acl {
        /// Bit mask of [`perms`]. Unknown bits are accepted, as in Apache ZooKeeper.
        pub perms: i32,
        /// The identity to which the permissions are granted.
        pub id: Id,
    }

    /// Metadata of a znode as clients see it (68 bytes encoded).
    #[derive(Default, Copy)]
    pub struct Stat {
        /// Zxid of the transaction that created the znode.
        pub czxid: Zxid,
        /// Zxid of the transaction that last set the data.
        pub mzxid: Zxid,
        /// Creation time, in ms since the Unix epoch by the leader's clock.
        pub ctime: i64,
        /// Time at which the data was last set, in ms since the Unix epoch.
        pub mtime: i64,
        /// Number of changes to the data.
        pub version: i32,
        /// Number of changes to the children, counting creates and deletes.
        pub cversion: i32,
        /// Number of changes to the ACL.
        pub aversion: i32,
        /// The owning session of an ephemeral znode, or 0 for any other znode.
        pub ephemeral_owner: SessionId,
        /// Length of the data; 0 for null.
        pub data_length: i32,
        /// Number of direct children.
        pub num_children: i32,
        /// Zxid of the transaction that last created or deleted a child.
        pub pzxid: Zxid,
    }

    /// Metadata of a znode as a snapshot stores it (60 bytes encoded). Unlike in [`Stat`],
    /// `cversion` counts only creates, and `ephemeral_owner` also encodes container and TTL znodes.
    #[derive(Default, Copy)]
    pub struct StatPersisted {
        /// Zxid of the transaction that created the znode.
        pub czxid: Zxid,
        /// Zxid of the transaction that last set the data.
        pub mzxid: Zxid,
        /// Creation time, in ms since the Unix epoch.
        pub ctime: i64,
        /// Modification time, in ms since the Unix epoch.
        pub mtime: i64,
        /// Number of changes to the data.
        pub version: i32,
        /// Number of children ever created.
        pub cversion: i32,
        /// Number of changes to the ACL.
        pub aversion: i32,
        /// The owning session, or a special value for container and TTL znodes (Apache's
        /// `EphemeralType`).
        pub ephemeral_owner: i64,
        /// Zxid of the transaction that last created or deleted a child.
        pub pzxid: Zxid,
    }
}

impl StatPersisted {
    /// Encoded length in bytes.
    pub const LEN: usize = 60;

    /// Decodes like [`Record::decode`](crate::jute::Record::decode), but from a fixed-size array,
    /// which is faster when loading large snapshots.
    #[must_use]
    pub fn from_array(bytes: &[u8; Self::LEN]) -> Self {
        let int = |at: usize| {
            let mut int = [0; 4];
            int.copy_from_slice(&bytes[at..at + 4]);
            i32::from_be_bytes(int)
        };
        let long = |at: usize| {
            let mut long = [0; 8];
            long.copy_from_slice(&bytes[at..at + 8]);
            i64::from_be_bytes(long)
        };
        Self {
            czxid: Zxid(long(0)),
            mzxid: Zxid(long(8)),
            ctime: long(16),
            mtime: long(24),
            version: int(32),
            cversion: int(36),
            aversion: int(40),
            ephemeral_owner: long(44),
            pzxid: Zxid(long(52)),
        }
    }

    /// Encodes like [`Record::encode`](crate::jute::Record::encode), but into a fixed-size array,
    /// which is faster when writing large snapshots.
    #[must_use]
    #[inline]
    pub fn to_array(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&self.czxid.0.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.mzxid.0.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.ctime.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.mtime.to_be_bytes());
        bytes[32..36].copy_from_slice(&self.version.to_be_bytes());
        bytes[36..40].copy_from_slice(&self.cversion.to_be_bytes());
        bytes[40..44].copy_from_slice(&self.aversion.to_be_bytes());
        bytes[44..52].copy_from_slice(&self.ephemeral_owner.to_be_bytes());
        bytes[52..].copy_from_slice(&self.pzxid.0.to_be_bytes());
        bytes
    }
}

impl Id {
    /// Creates an identity with a non-null scheme and id.
    #[must_use]
    pub fn new(scheme: &str, id: &str) -> Self {
        Self {
            scheme: Some(scheme.to_owned()),
            id: Some(id.to_owned()),
        }
    }
}

impl Acl {
    /// Creates an entry that grants `perms` to `world:anyone`.
    #[must_use]
    pub fn world(perms: i32) -> Self {
        Self {
            perms,
            id: Id::new("world", "anyone"),
        }
    }

    /// Returns the open ACL, which grants all permissions to `world:anyone`.
    #[must_use]
    pub fn open() -> Vec<Self> {
        vec![Self::world(perms::ALL)]
    }
}

/// Permission bits.
pub mod perms {
    /// Read data, children and ACL.
    pub const READ: i32 = 1;
    /// Set data.
    pub const WRITE: i32 = 2;
    /// Create children.
    pub const CREATE: i32 = 4;
    /// Delete children.
    pub const DELETE: i32 = 8;
    /// Set the ACL.
    pub const ADMIN: i32 = 16;
    /// All permissions.
    pub const ALL: i32 = 31;
}

impl crate::jute::Field for Id {
    fn put(&self, out: &mut crate::jute::Writer<'_>) {
        crate::jute::Record::encode(self, out);
    }

    fn get(
        from: &mut crate::jute::Reader<'_>,
        _what: &'static str,
    ) -> Result<Self, crate::jute::DecodeError> {
        crate::jute::Record::decode(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jute::Record;
    use crate::prng::Prng;

    #[test]
    fn from_array_agrees_with_decode() {
        let mut prng = Prng::new(1);
        for _ in 0..10 {
            let bytes = [(); StatPersisted::LEN].map(|()| prng.below(256) as u8);
            let decoded = StatPersisted::from_slice(&bytes).unwrap();
            assert_eq!(StatPersisted::from_array(&bytes), decoded);
        }
    }

    #[test]
    fn the_array_of_a_stat_is_its_jute_encoding() {
        let bytes = std::array::from_fn(|index| index as u8);
        let stat = StatPersisted::from_array(&bytes);
        assert_eq!(stat.to_array(), bytes);
        assert_eq!(stat.to_vec(), bytes);
    }
}
