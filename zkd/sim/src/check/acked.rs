//! Checks that no acknowledged write is lost, and that each response belongs to its request: the
//! history contains, at the response's zxid, the transaction that this request became.

use std::collections::BTreeMap;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{MultiTxn, SetDataTxn, Txn, TxnRecord};

use super::{AckedWrite, Violation, WriteRequest};

/// Start of the paths that only one request of a run uses. Such a path serves as the value of a
/// write that has none, and that may become a `check` operation.
pub(crate) const UNIQUE_PATH_PREFIX: &str = "/t/unique-";

/// Checks an acknowledged write against the history. This runs when the response arrives, and again
/// at the end of the run.
pub(super) fn check(
    acked: &AckedWrite,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let Some((record, _)) = committed.get(&acked.zxid) else {
        return Some(Violation {
            rule: "AckedWriteLost",
            evidence: format!("{acked:?} is missing from the committed history"),
        });
    };
    // A session ends only once, so its expiry also serves as the response to a concurrent close.
    let is_end = matches!(record.txn, Txn::CloseSession(_));
    let ours =
        record.header.client_id == acked.session && (record.header.cxid == acked.xid || is_end);
    (!ours || !matches_txn(&acked.asked, acked.err, &record.txn)).then(|| Violation {
        rule: "AnswerOfAnother",
        evidence: format!("{acked:?} appears in the history as {record:?}"),
    })
}

/// Returns the violation for a transaction that was the response to two requests.
pub(super) fn duplicate_response(acked: &AckedWrite) -> Violation {
    Violation {
        rule: "AnswerOfAnother",
        evidence: format!(
            "{acked:?} is the second request that got this transaction as its response"
        ),
    }
}

/// Returns true if `request`, whose response had the code `err`, can have produced `txn`.
fn matches_txn(request: &WriteRequest, err: ErrorCode, txn: &Txn) -> bool {
    if err != ErrorCode::Ok {
        return match txn {
            Txn::Error(error) => error.code == err.code(),
            // One of ClickHouse Keeper's writes, sent alone.
            Txn::Multi(multi) => matches!(&multi.ops[..], [only]
                if only.kind < 0 && only.data.as_deref() == Some(&err.code().to_be_bytes())),
            _ => false,
        };
    }
    match (request.op, txn) {
        (OpCode::Create, Txn::Create(create)) => {
            create.path.starts_with(&request.path) && create.data == request.data
        }
        (OpCode::SetData, Txn::SetData(set)) => {
            set.path == request.path && set.data == request.data
        }
        (OpCode::Reconfig, Txn::SetData(set)) => set.path == request.path,
        (OpCode::Delete, Txn::Delete(delete)) => delete.path == request.path,
        // The response to a failed multi has no error in its header.
        (OpCode::Multi, Txn::Error(_)) => true,
        (OpCode::Multi, Txn::Multi(multi)) => {
            multi.ops.iter().any(|op| op.kind < 0) || first_value(multi) == request.data
        }
        (OpCode::CloseSession, Txn::CloseSession(_)) => true,
        _ => false,
    }
}

/// Returns the value that the first operation of a multi writes.
pub(super) fn first_value(multi: &MultiTxn) -> Option<Bytes> {
    let first = multi.ops.first()?;
    let body = first.data.as_ref()?;
    // Create and setData records both start with the path and the value.
    let mut from = Reader::new(body);
    if first.kind == OpCode::SetData.code() {
        return SetDataTxn::decode(&mut from).ok()?.data;
    }
    let path = from.string("path").ok()?;
    if path.starts_with(UNIQUE_PATH_PREFIX) {
        return Some(path.into());
    }
    from.buffer("data").ok()?
}
