//! TotalOrder: a server delivers transactions in increasing zxid order, each once.

use super::{TxnDelivery, Violation};

pub(super) fn check(delivered: &TxnDelivery<'_>) -> Option<Violation> {
    let zxid = delivered.record.header.zxid;
    (zxid <= delivered.previous).then(|| Violation {
        rule: "TotalOrder",
        evidence: format!(
            "server {} delivered {zxid} after {}",
            delivered.server, delivered.previous
        ),
    })
}
