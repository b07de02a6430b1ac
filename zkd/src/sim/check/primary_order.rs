//! LocalPrimaryOrder: whoever delivers a txn of a leader has delivered all that this leader proposed before it.
//! GlobalPrimaryOrder: the txns of an earlier leader come before those of a later one.

use super::{Delivered, Violation};

pub(super) fn check(delivered: &Delivered<'_>) -> Option<Violation> {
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
