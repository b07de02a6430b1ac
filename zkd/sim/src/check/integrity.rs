//! Integrity: every delivered transaction was proposed, unchanged, by a leader that a quorum
//! followed.

use std::collections::BTreeMap;

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::record::txn::TxnRecord;

use super::{EpochStart, TxnDelivery, Violation};

pub(super) fn check(
    delivered: &TxnDelivery<'_>,
    proposed: &BTreeMap<Zxid, (ServerId, TxnRecord)>,
    epoch_starts: &BTreeMap<Epoch, EpochStart>,
) -> Option<Violation> {
    let TxnDelivery { server, record, .. } = *delivered;
    let zxid = record.header.zxid;
    let is_proposed = proposed.get(&zxid).is_some_and(|(_, txn)| txn == record);
    (!is_proposed || !epoch_starts.contains_key(&zxid.epoch())).then(|| Violation {
        rule: "Integrity",
        evidence: format!("server {server} delivered {record:?}, which no leader proposed"),
    })
}
