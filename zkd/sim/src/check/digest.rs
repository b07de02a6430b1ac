//! Checks that all trees have the same digest at the same zxid, also after recovery and learner
//! synchronization.

use std::collections::BTreeMap;

use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::record::txn::TxnRecord;
use zkd_state::tree::DataTree;

use super::{TxnDelivery, Violation};

pub(super) fn check(
    delivered: &TxnDelivery<'_>,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let zxid = delivered.record.header.zxid;
    let predicted = delivered
        .record
        .digest
        .as_ref()
        .map(|digest| digest.tree_digest);
    if predicted.is_some_and(|predicted| predicted != delivered.digest) {
        return Some(Violation {
            rule: "Digest",
            evidence: format!(
                "server {} has digest {:x} after {zxid}, but its leader expected {:x} ({:?})",
                delivered.server,
                delivered.digest,
                predicted.unwrap_or_default(),
                delivered.record
            ),
        });
    }

    let (_, known) = committed.get(&zxid)?;
    (*known != delivered.digest).then(|| Violation {
        rule: "Digest",
        evidence: format!(
            "server {} has digest {:x} after {zxid}, but another server had {known:x}",
            delivered.server, delivered.digest
        ),
    })
}

/// Checks that, after healing, a server has the digest with which the history ends.
pub(super) fn check_final_digest(
    server: ServerId,
    tree: &DataTree,
    (zxid, digest): (Zxid, i64),
) -> Option<Violation> {
    (tree.digest() != digest).then(|| Violation {
        rule: "Digest",
        evidence: format!(
            "after healing, server {server} has digest {:x} at {}, but the history ends with \
             {digest:x} at {zxid}",
            tree.digest(),
            tree.last_processed_zxid()
        ),
    })
}
