//! No acknowledged write is lost, and every answer is that of the request that was asked: what a client was
//! told is in the history, as the very txn that its request became.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Acked, Asked, Violation};
use crate::error::ErrorCode;
use crate::ids::Zxid;
use crate::jute::{Reader, Record};
use crate::record::opcode::OpCode;
use crate::record::txn::{MultiTxn, SetDataTxn, Txn, TxnRecord};

/// When the answer comes, the server that gave it has delivered the txn; and at the end it is still there.
pub(super) fn check(
    acked: &Acked,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let Some((record, _)) = committed.get(&acked.zxid) else {
        return Some(Violation {
            rule: "AckedWriteLost",
            evidence: format!("{acked:?} is in no history"),
        });
    };
    // A session ends once: its expiry answers a client that has just asked for the same.
    let is_end = matches!(record.txn, Txn::CloseSession(_));
    let ours =
        record.header.client_id == acked.session && (record.header.cxid == acked.xid || is_end);
    (!ours || !became(&acked.asked, acked.err, &record.txn)).then(|| Violation {
        rule: "AnswerOfAnother",
        evidence: format!("{acked:?} stands in the history as {record:?}"),
    })
}

/// One txn answers one request.
pub(super) fn told_twice(acked: &Acked) -> Violation {
    Violation {
        rule: "AnswerOfAnother",
        evidence: format!("{acked:?} is the second request that this txn answers"),
    }
}

/// Whether a request that was answered with `err` can have become this txn.
fn became(asked: &Asked, err: ErrorCode, txn: &Txn) -> bool {
    if err != ErrorCode::Ok {
        return matches!(txn, Txn::Error(error) if error.code == err.code());
    }
    match (asked.op, txn) {
        (OpCode::Create, Txn::Create(create)) => {
            create.path.starts_with(&asked.path) && create.data == asked.data
        }
        (OpCode::SetData, Txn::SetData(set)) => set.path == asked.path && set.data == asked.data,
        (OpCode::Reconfig, Txn::SetData(set)) => set.path == asked.path,
        (OpCode::Delete, Txn::Delete(delete)) => delete.path == asked.path,
        // What a multi that fails is answered with has no error in its header.
        (OpCode::Multi, Txn::Error(_)) => true,
        (OpCode::Multi, Txn::Multi(multi)) => {
            multi.ops.iter().any(|op| op.kind < 0) || first_value(multi) == asked.data
        }
        (OpCode::CloseSession, Txn::CloseSession(_)) => true,
        _ => false,
    }
}

/// The value that the first operation of a multi writes.
pub(super) fn first_value(multi: &MultiTxn) -> Option<Bytes> {
    let first = multi.ops.first()?;
    let body = first.data.as_ref()?;
    // A create and a set begin alike, with path and value.
    let mut from = Reader::new(body);
    if first.kind == OpCode::SetData.code() {
        return SetDataTxn::decode(&mut from).ok()?.data;
    }
    from.string("path").ok()?;
    from.buffer("data").ok()?
}
