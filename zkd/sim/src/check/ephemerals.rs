//! Checks that ephemeral znodes are removed exactly when their session ends, neither earlier nor
//! later.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::ids::{ServerId, SessionId, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{DeleteTxn, MultiOp, Txn, TxnRecord};
use zkd_state::tree::DataTree;

use super::Violation;

/// Checks that a tree has no ephemeral znode of an unknown session.
pub(super) fn check_no_orphan_ephemerals(server: ServerId, tree: &DataTree) -> Option<Violation> {
    let mut paths = vec!["/".to_owned()];
    while let Some(path) = paths.pop() {
        let node = tree.node(&path)?;
        let owner = node.stat().ephemeral_owner;
        if owner != SessionId::NONE && !tree.sessions().contains_key(&owner) {
            return Some(Violation {
                rule: "EphemeralOutlivesSession",
                evidence: format!(
                    "server {server} holds {path} of session {owner}, which has ended"
                ),
            });
        }
        let base = if path == "/" { "" } else { &path };
        paths.extend(node.children().map(|name| format!("{base}/{name}")));
    }
    None
}

/// Returns the path that an operation of a multi deletes, if it is a delete.
fn deleted_path(op: &MultiOp) -> Option<String> {
    let data = op
        .data
        .as_deref()
        .filter(|_| op.kind == OpCode::Delete.code())?;
    DeleteTxn::from_slice(data).ok().map(|delete| delete.path)
}

/// Checks that no ephemeral is created for a closed session, and that the closing transaction lists
/// exactly the session's remaining ephemerals.
///
/// `committed` lacks transactions that were committed only with the next leader's history, because
/// no serving server delivers them. An extra or missing path is therefore accepted if its create or
/// delete was at least proposed.
pub(super) fn check_history(
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
    proposed: &BTreeMap<Zxid, (ServerId, TxnRecord)>,
) -> Option<Violation> {
    let mut closed = BTreeSet::new();
    let mut owned: BTreeMap<SessionId, BTreeSet<&str>> = BTreeMap::new();
    for (zxid, (record, _)) in committed {
        let session = record.header.client_id;
        match &record.txn {
            Txn::Create(create) if create.ephemeral => {
                if closed.contains(&session) {
                    return Some(Violation {
                        rule: "EphemeralOutlivesSession",
                        evidence: format!(
                            "{zxid} creates {} for session {session}, which was closed",
                            create.path
                        ),
                    });
                }
                owned.entry(session).or_default().insert(&create.path);
            }
            Txn::Delete(delete) => {
                for paths in owned.values_mut() {
                    paths.remove(delete.path.as_str());
                }
            }
            // A session with many ephemerals is closed in several transactions.
            Txn::Multi(multi) => {
                for path in multi.ops.iter().filter_map(deleted_path) {
                    for paths in owned.values_mut() {
                        paths.remove(path.as_str());
                    }
                }
            }
            Txn::CloseSession(close) => {
                closed.insert(session);
                let named: BTreeSet<&str> =
                    close.paths.iter().flatten().map(String::as_str).collect();
                let had = owned.remove(&session).unwrap_or_default();

                let extra_is_known = named
                    .difference(&had)
                    .all(|path| create_was_proposed(path, session, proposed));
                let lack_is_known = had
                    .difference(&named)
                    .all(|path| delete_was_proposed(path, proposed));
                if !lack_is_known || !extra_is_known {
                    return Some(Violation {
                        rule: "EphemeralOutlivesSession",
                        evidence: format!(
                            "{zxid} closes session {session} with {named:?}, it had {had:?}"
                        ),
                    });
                }
            }
            _ => {}
        }
    }
    None
}

fn create_was_proposed(
    path: &str,
    session: SessionId,
    proposed: &BTreeMap<Zxid, (ServerId, TxnRecord)>,
) -> bool {
    proposed.values().any(|(_, record)| {
        record.header.client_id == session
            && matches!(&record.txn, Txn::Create(create) if create.ephemeral && create.path == path)
    })
}

fn delete_was_proposed(path: &str, proposed: &BTreeMap<Zxid, (ServerId, TxnRecord)>) -> bool {
    proposed.values().any(|(_, record)| match &record.txn {
        Txn::Delete(delete) => delete.path == path,
        Txn::Multi(multi) => multi
            .ops
            .iter()
            .any(|op| deleted_path(op).as_deref() == Some(path)),
        _ => false,
    })
}
