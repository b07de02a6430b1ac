//! Agreement: two servers that deliver the same zxid deliver the same transaction.

use std::collections::BTreeMap;

use super::{TxnDelivery, Violation};
use crate::ids::Zxid;
use crate::record::txn::TxnRecord;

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
