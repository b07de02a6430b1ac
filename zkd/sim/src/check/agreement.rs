//! Agreement: two servers that deliver the same zxid deliver the same transaction.

use std::collections::BTreeMap;

use zkd_proto::ids::Zxid;
use zkd_proto::record::txn::TxnRecord;

use super::{TxnDelivery, Violation};

pub(super) fn check(
    delivered: &TxnDelivery<'_>,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let record = delivered.record;
    let (known, _) = committed.get(&record.header.zxid)?;
    (known.header != record.header || known.txn != record.txn).then(|| Violation {
        rule: "Agreement",
        evidence: format!(
            "server {} delivered {record:?} where another delivered {known:?}",
            delivered.server
        ),
    })
}
