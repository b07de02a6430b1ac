//! LocalPrimaryOrder: a server delivers a leader's transaction only after all that this leader
//! proposed before it.
//!
//! GlobalPrimaryOrder: the transactions of an earlier leader precede those of a later one.

use super::{TxnDelivery, Violation};

pub(super) fn check(delivered: &TxnDelivery<'_>) -> Option<Violation> {
    let (previous, zxid) = (delivered.previous, delivered.record.header.zxid);
    let rule = if zxid.epoch() < previous.epoch() {
        "GlobalPrimaryOrder"
    } else if zxid.counter() > 1 && previous.0 < zxid.0 - 1 {
        "LocalPrimaryOrder"
    } else {
        return None;
    };
    let server = delivered.server;
    let evidence = format!("server {server} delivered {zxid} right after {previous}");
    Some(Violation { rule, evidence })
}
