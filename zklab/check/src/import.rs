//! Loads the data that a lab imports, and lists its znodes for the comparison after a run.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use zkd_proto::ids::Zxid;
use zkd_proto::record::data::Acl;
use zkd_replication::storage::{RealDisk, Storage, StorageError, StorageOptions};
use zkd_state::tree::{DataTree, EphemeralKind};

/// What a data directory contains.
#[derive(Debug)]
pub struct LoadedData {
    /// The last transaction.
    pub zxid: Zxid,
    /// Number of all znodes.
    pub znode_count: u64,
    /// The znodes, if they were requested.
    pub znodes: Option<ZnodeList>,
}

/// The znodes outside `/zookeeper` that no server removes on its own.
#[derive(Debug)]
pub struct ZnodeList {
    /// The paths, in ascending order.
    pub paths: Vec<String>,
    /// The hashes of each path's data and ACL.
    pub hashes: Vec<(u64, u64)>,
}

/// Recovers the data directory `dir` as zkd would, which changes it.
///
/// # Errors
/// Fails if zkd would not start from the data.
pub fn load(
    dir: &Path,
    trust_empty_snapshot: bool,
    lists_znodes: bool,
) -> Result<LoadedData, StorageError> {
    let options = StorageOptions {
        force_sync: false,
        trust_empty_snapshot,
        ..StorageOptions::default()
    };
    let (_, found) = Storage::open(RealDisk::open(dir, dir, false)?, options)?;
    Ok(LoadedData {
        zxid: found.last_zxid,
        znode_count: found.tree.node_count() as u64,
        znodes: lists_znodes.then(|| list_znodes(&found.tree)),
    })
}

fn list_znodes(tree: &DataTree) -> ZnodeList {
    let mut znodes = Vec::new();
    for (path, node) in tree.znodes() {
        let is_internal = path == "/zookeeper" || path.starts_with("/zookeeper/");
        if !is_internal && node.ephemeral_kind() == EphemeralKind::Persistent {
            znodes.push((path, (hash_data(node.data()), hash_acl(node.acl()))));
        }
    }
    znodes.sort();

    let (paths, hashes) = znodes.into_iter().unzip();
    ZnodeList { paths, hashes }
}

/// Hashes the data of a znode.
#[must_use]
pub fn hash_data(data: Option<&[u8]>) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(data.unwrap_or_default());
    hasher.finish()
}

/// Hashes the ACL of a znode.
#[must_use]
pub fn hash_acl(acl: &[Acl]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for entry in acl {
        let scheme = entry.id.scheme.as_deref().unwrap_or_default();
        (
            entry.perms,
            scheme,
            entry.id.id.as_deref().unwrap_or_default(),
        )
            .hash(&mut hasher);
    }
    hasher.finish()
}
