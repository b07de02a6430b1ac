//! The digest of a data tree: the wrapping sum of one CRC-32 per znode.
//!
//! In version 2 of the algorithm (`DigestCalculator`, `AdHash`), the CRC covers the path, the data
//! and the stored Stat, but not children or ACLs. The CRC of path and data is cached with each
//! znode, so a Stat change only checksums 60 bytes, regardless of the data's size.

use zkd_proto::record::data::StatPersisted;

/// Version of the digest algorithm, as stored in every `TxnDigest` and snapshot.
pub const VERSION: i32 = 2;

/// Returns true if the znode at `path` is included in the digest. Descendants of `/zookeeper`
/// (configuration, quota statistics) differ between servers and are excluded; `/zookeeper` itself
/// is included.
#[must_use]
pub(crate) fn is_included_in_digest(path: &str) -> bool {
    !path.starts_with("/zookeeper/")
}

/// Returns the CRC of a znode's path and data. The root is hashed with the empty path.
#[must_use]
pub(crate) fn path_data_crc(path: &str, data: Option<&[u8]>) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    if path != "/" {
        crc.update(path.as_bytes());
    }
    crc.update(data.unwrap_or_default());
    crc.finalize()
}

/// Returns the digest of an included znode, from the CRC of its path and data and its stored Stat.
#[must_use]
pub(crate) fn stat_digest(path_data_crc: u32, stat: &StatPersisted) -> i64 {
    let mut bytes = [0; 60];
    for (at, long) in [
        stat.czxid.0,
        stat.mzxid.0,
        stat.pzxid.0,
        stat.ctime,
        stat.mtime,
    ]
    .into_iter()
    .enumerate()
    {
        bytes[at * 8..at * 8 + 8].copy_from_slice(&long.to_be_bytes());
    }
    for (at, int) in [stat.version, stat.cversion, stat.aversion]
        .into_iter()
        .enumerate()
    {
        bytes[40 + at * 4..44 + at * 4].copy_from_slice(&int.to_be_bytes());
    }
    bytes[52..].copy_from_slice(&stat.ephemeral_owner.to_be_bytes());

    let mut crc = crc32fast::Hasher::new_with_initial(path_data_crc);
    crc.update(&bytes);
    i64::from(crc.finalize())
}

/// Returns a znode's contribution to the tree's digest, which is 0 if it is excluded.
#[must_use]
pub fn node_digest(path: &str, data: Option<&[u8]>, stat: &StatPersisted) -> i64 {
    if is_included_in_digest(path) {
        stat_digest(path_data_crc(path, data), stat)
    } else {
        0
    }
}
