//! Audit log lines for ClickHouse Keeper's writes.
//!
//! A successful write is recorded by its effect: a `create` line, a `delete` line for each deleted
//! znode, or no line if nothing changed.

use zkd_proto::error::ErrorCode;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::keeper::KeeperOp;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{DeleteTxn, MultiOp, Txn};

use super::{AuditLine, Change, Outcome};
use crate::pipeline::Request;
use crate::pipeline::keeper::write::pair_with_results;
use crate::pipeline::prep::{MultiPart, split_multi};
use crate::tree::{TxnResult, TxnResultBody};

/// Returns the operations of `request` if it is a multi with write extensions.
fn split_extended(request: &Request) -> Option<Vec<MultiPart<'_>>> {
    if request.op != OpCode::Multi {
        return None;
    }
    let parts = split_multi(&request.payload).ok()?;
    (parts.iter().any(|part| part.extension().is_some())).then_some(parts)
}

/// Returns a line for each change that `request` asks for, or `None` if it has no extensions.
pub(super) fn unconfirmed_lines(request: &Request) -> Option<Vec<AuditLine>> {
    let parts = split_extended(request)?;
    let changes = parts.iter().filter_map(requested_change);
    let client = AuditLine::of_client(request.session, &request.ids);
    let line = |change: Change| change.line(&client);
    Some(changes.map(line).collect())
}

/// Returns the lines for `request` and its transaction. Returns `None` if the standard lines apply:
/// the request has no extensions, or is a failed multi of several operations.
pub(super) fn lines(
    request: &Request,
    txn: &Txn,
    applied: &TxnResult,
) -> Option<Vec<(AuditLine, Outcome)>> {
    let parts = split_extended(request)?;

    let mut changes = Vec::new();
    let outcome = match (txn, &applied.body, &parts[..]) {
        (Txn::Multi(multi), TxnResultBody::Multi(results), _) if applied.err == ErrorCode::Ok => {
            for (part, indexes) in pair_with_results(parts, results) {
                let (op, _, result) = &results[indexes.start];
                if part.extension() == Some(KeeperOp::RemoveRecursive) {
                    changes.extend(multi.ops[indexes].iter().filter_map(deletion));
                } else if *op != OpCode::Check {
                    changes.extend(
                        requested_change(&part).map(|change| change.with_created_path(result)),
                    );
                }
            }
            Outcome::Success
        }
        (_, _, [only]) => {
            changes.extend(requested_change(only));
            Outcome::Failure
        }
        _ => return None,
    };

    let client = AuditLine::of_client(request.session, &request.ids);
    let line = |change: &Change| (change.line(&client), outcome);
    Some(changes.iter().map(line).collect())
}

/// Returns the change that an operation asks for, or `None` for a check.
fn requested_change(part: &MultiPart<'_>) -> Option<Change> {
    let op = match part.extension() {
        Some(KeeperOp::CreateIfNotExists) => OpCode::Create,
        Some(KeeperOp::TryRemove) => OpCode::Delete,
        Some(KeeperOp::RemoveRecursive) => {
            return Some(Change {
                operation: "removeRecursive",
                path: Some(part.path().into_owned()),
                ..Change::default()
            });
        }
        _ => OpCode::from_code(part.code)?,
    };
    Change::decode(op, &mut Reader::new(part.body)).ok()?
}

/// Returns the change that an operation of a transaction makes, if it is a delete.
fn deletion(op: &MultiOp) -> Option<Change> {
    let body = op.data.as_deref();
    let body = body.filter(|_| op.kind == OpCode::Delete.code())?;
    Some(Change {
        operation: "delete",
        path: Some(DeleteTxn::from_slice(body).ok()?.path),
        ..Change::default()
    })
}
