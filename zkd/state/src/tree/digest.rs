//! The digest of a data tree: the wrapping sum of one CRC-32 per znode.
//!
//! In version 2 of the algorithm (`DigestCalculator`, `AdHash`), the CRC covers the path, the data
//! and the stored Stat, but not children or ACLs. Each znode caches its CRC. A CRC is linear, so a
//! Stat change only checksums 60 bytes, regardless of the data's size.

use std::sync::LazyLock;

use crc32fast::Hasher;
use zkd_proto::record::data::StatPersisted;

/// Version of the digest algorithm, as stored in every `TxnDigest` and snapshot.
pub const VERSION: i32 = 2;

/// Size in bytes up to which a znode is copied, so that one call computes its CRC. Below it, the
/// fixed cost of a call dominates.
const COPIED_BYTES_MAX: usize = 256;

/// A hasher without input. Cloning it avoids detecting the CPU's features again.
static HASHER: LazyLock<Hasher> = LazyLock::new(Hasher::new);
/// A hasher whose register starts at 0, so that the complement of its result is linear in its
/// input.
static LINEAR_HASHER: LazyLock<Hasher> = LazyLock::new(|| Hasher::new_with_initial(u32::MAX));

/// Returns true if the znode at `path` is included in the digest. Descendants of `/zookeeper`
/// (configuration, quota statistics) differ between servers and are excluded; `/zookeeper` itself
/// is included.
#[must_use]
pub(crate) fn is_included_in_digest(path: &str) -> bool {
    !path.starts_with("/zookeeper/")
}

/// Returns a znode's contribution to the tree's digest, which is 0 if it is excluded.
#[must_use]
pub fn node_digest(path: &str, data: Option<&[u8]>, stat: &StatPersisted) -> i64 {
    node_crc(path, data, stat).into()
}

/// Returns [`node_digest`] in the form that a znode caches. The root is hashed with the empty path.
pub(super) fn node_crc(path: &str, data: Option<&[u8]>, stat: &StatPersisted) -> u32 {
    if !is_included_in_digest(path) {
        return 0;
    }
    let path = if path == "/" { &[] } else { path.as_bytes() };
    let data = data.unwrap_or_default();
    let stat = stat_bytes(stat);

    let mut crc = HASHER.clone();
    let stat_offset = path.len() + data.len();
    if let Some(all) = [0; COPIED_BYTES_MAX].get_mut(..stat_offset + stat.len()) {
        all[..path.len()].copy_from_slice(path);
        all[path.len()..stat_offset].copy_from_slice(data);
        all[stat_offset..].copy_from_slice(&stat);
        crc.update(all);
    } else {
        crc.update(path);
        crc.update(data);
        crc.update(&stat);
    }
    crc.finalize()
}

/// Returns the CRC of an included znode after its Stat has changed from `old` to `new`.
pub(super) fn crc_after_stat_change(crc: u32, old: &StatPersisted, new: &StatPersisted) -> u32 {
    // Leading zeros do not change the result, and the hasher is faster without a partial block.
    let mut difference = [0; 4 + StatPersisted::LEN];
    difference[4..].copy_from_slice(&stat_bytes(old));
    for (byte, new) in difference[4..].iter_mut().zip(&stat_bytes(new)) {
        *byte ^= new;
    }

    let mut change = LINEAR_HASHER.clone();
    change.update(&difference);
    crc ^ !change.finalize()
}

/// Returns the CRC of an included znode whose Stat is all zeros, for [`stat_digest`].
#[must_use]
pub(crate) fn path_data_crc(path: &str, data: Option<&[u8]>) -> u32 {
    node_crc(path, data, &StatPersisted::default())
}

/// Returns the digest of an included znode, from its [`path_data_crc`] and its stored Stat.
#[must_use]
pub(crate) fn stat_digest(path_data_crc: u32, stat: &StatPersisted) -> i64 {
    crc_after_stat_change(path_data_crc, &StatPersisted::default(), stat).into()
}

/// Returns the fields of a Stat in the order in which the digest covers them.
#[inline]
fn stat_bytes(stat: &StatPersisted) -> [u8; StatPersisted::LEN] {
    let mut bytes = [0; StatPersisted::LEN];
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
    bytes
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    #[test]
    fn every_shortcut_gives_the_crc_of_path_data_and_stat() {
        let mut prng = Prng::new(1);
        for data_len in 0..2 * COPIED_BYTES_MAX {
            let mut byte = |_| prng.below(256) as u8;
            let data = Vec::from_iter((0..data_len).map(&mut byte));
            let old = StatPersisted::from_array(&std::array::from_fn(&mut byte));
            let new = StatPersisted::from_array(&std::array::from_fn(&mut byte));
            let expected = crc32fast::hash(&[&b"/a"[..], &data, &stat_bytes(&new)].concat());

            let data = Some(&data[..]);
            assert_eq!(node_crc("/a", data, &new), expected);
            let old_crc = node_crc("/a", data, &old);
            assert_eq!(crc_after_stat_change(old_crc, &old, &new), expected);
            let continued = stat_digest(path_data_crc("/a", data), &new);
            assert_eq!(continued, i64::from(expected));
        }
    }
}
