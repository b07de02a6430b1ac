//! PrefixConsistency: the servers' histories are prefixes of one another. No server skips a
//! transaction that another delivered, and after healing all end with the same one.

use std::collections::BTreeMap;
use std::ops::Bound::Excluded;

use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::record::txn::TxnRecord;
use zkd_state::tree::DataTree;

use super::{TxnDelivery, Violation};

pub(super) fn check(
    delivered: &TxnDelivery<'_>,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let zxid = delivered.record.header.zxid;
    if delivered.previous >= zxid {
        return None;
    }
    let (skipped, _) = committed
        .range((Excluded(delivered.previous), Excluded(zxid)))
        .next()?;
    Some(Violation {
        rule: "PrefixConsistency",
        evidence: format!(
            "server {} delivered {zxid} right after {}, but {skipped} was committed between them",
            delivered.server, delivered.previous
        ),
    })
}

pub(super) fn check_same_last_zxid(trees: &[(ServerId, &DataTree)]) -> Option<Violation> {
    let ends: Vec<_> = trees
        .iter()
        .map(|(server, tree)| (*server, tree.last_processed_zxid()))
        .collect();
    (ends.windows(2).any(|pair| pair[0].1 != pair[1].1)).then(|| Violation {
        rule: "PrefixConsistency",
        evidence: format!("after healing, the servers still end at different zxids: {ends:?}"),
    })
}
