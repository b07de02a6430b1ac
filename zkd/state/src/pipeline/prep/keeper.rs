//! Prepares ClickHouse Keeper's writes, as operations of a multi that Apache ZooKeeper can apply.
//!
//! | request | with effect | without effect |
//! |---|---|---|
//! | `CheckNotExists`, `CheckStat` | | `check` |
//! | `CreateIfNotExists` | `create` | `check` |
//! | `TryRemove` | `delete` | `check` |
//! | `RemoveRecursive` | a `delete` for each znode, children first, then `check` | `check` |
//!
//! No server looks at the tree when it applies a `check`, so it can stand for any path.
//!
//! Invariant: an operation without effect checks its session like any other. Otherwise it could
//! succeed after the session has moved, and complete a request of the session's new connection.

use std::collections::BTreeMap;

use zkd_proto::error::ErrorCode;
use zkd_proto::log;
use zkd_proto::record::data::{Stat, perms};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{CheckVersionTxn, DeleteTxn, MultiOp, Txn};

use super::multi::{OP_OVERHEAD, encode_multi_op};
use super::operation::{CreateMode, CreateOp, KeeperWrite};
use super::outstanding_changes::PendingNodeState;
use super::{Prep, RequestContext, check_path, parent_if_deletable};
use crate::tree::{DataTree, EphemeralKind, NodeRef};

/// Maximum total size of the paths that the `RemoveRecursive` operations of one request examine, as
/// a multiple of the largest transaction. It bounds how long a small request occupies the leader.
const SEARCH_FACTOR_MAX: usize = 8;

/// Number of bytes that an examined path counts in addition to its length.
const SEARCH_OVERHEAD: usize = 64;

/// Reason why a subtree is not deleted at once.
#[derive(Clone, Copy, Debug)]
enum SubtreeError {
    /// The subtree has more znodes than the request allows.
    AboveRequestedLimit,
    /// The deletes do not fit into one transaction.
    AboveTxnSize,
}

impl SubtreeError {
    /// Returns the error for the client, which may then delete the subtree in parts. Logs a limit
    /// that the client did not choose, because some versions of ClickHouse give up instead.
    fn report(self, context: &RequestContext<'_>, root: &str) -> ErrorCode {
        if matches!(self, Self::AboveTxnSize) {
            log::warn!(
                peer = %context.request.session,
                "rejected RemoveRecursive of {root:?}: its deletes do not fit into one \
                 transaction; delete the subtree with `zkd cli deleteall`, or raise \
                 jute.maxbuffer on all servers"
            );
        }
        ErrorCode::NotEmpty
    }
}

/// The deletes that the `RemoveRecursive` operations of one multi add to its transaction.
#[derive(Default)]
pub(super) struct RecursiveDeletes {
    /// Each delete with the index of its operation in the request, in order.
    ops: Vec<(usize, MultiOp)>,
    /// Size in bytes of `ops` in the transaction.
    pub(super) txn_bytes: usize,
    /// Bytes that count against [`SEARCH_FACTOR_MAX`].
    searched_bytes: usize,
}

impl RecursiveDeletes {
    /// Inserts the deletes into `ops`, which has one entry for each operation of the request.
    pub(super) fn merge_into(self, ops: Vec<MultiOp>) -> Vec<MultiOp> {
        if self.ops.is_empty() {
            return ops;
        }
        let mut merged = self.ops;
        merged.extend(ops.into_iter().enumerate());
        // The sort is stable, so the deletes stay in order and precede their `check`.
        merged.sort_by_key(|(index, _)| *index);
        merged.into_iter().map(|(_, op)| op).collect()
    }

    fn charge_search(&mut self, path: &str, txn_max: usize) -> Result<(), SubtreeError> {
        self.searched_bytes += SEARCH_OVERHEAD + path.len();
        if self.searched_bytes > txn_max.saturating_mul(SEARCH_FACTOR_MAX) {
            return Err(SubtreeError::AboveTxnSize);
        }
        Ok(())
    }
}

/// Place of an operation in the multi that is being prepared.
#[derive(Clone, Copy)]
pub(super) struct MultiPosition {
    pub(super) index: usize,
    /// Size in bytes of the earlier operations in the transaction, including recursive deletes.
    pub(super) txn_bytes: usize,
}

impl Prep {
    /// Returns the last operation that `write` becomes. Earlier ones are added to `deletes`.
    pub(super) fn prepare_keeper_write(
        &mut self,
        context: &mut RequestContext<'_>,
        write: KeeperWrite,
        position: MultiPosition,
        deletes: &mut RecursiveDeletes,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        context.check_session(self.options.local_sessions)?;

        match write {
            KeeperWrite::CreateIfNotExists(create) => self.create_if_not_exists(context, create),
            KeeperWrite::TryRemove { path, version } => {
                match self.delete(context, path.clone(), version) {
                    Err(ErrorCode::NoNode | ErrorCode::BadVersion | ErrorCode::NotEmpty) => {
                        Ok(no_effect(path))
                    }
                    result => result,
                }
            }
            KeeperWrite::CheckNotExists { path, version } => {
                match self.prepare_check_version(context, path.clone(), version) {
                    Ok(_) => Err(ErrorCode::NodeExists),
                    Err(ErrorCode::NoNode | ErrorCode::BadVersion) => Ok(no_effect(path)),
                    Err(other) => Err(other),
                }
            }
            KeeperWrite::CheckStat {
                path,
                version,
                expected,
            } => {
                let check = self.prepare_check_version(context, path.clone(), version)?;
                if matches_stat(&self.require_node(context, &path)?, &expected) {
                    Ok(check)
                } else {
                    Err(ErrorCode::BadVersion)
                }
            }
            KeeperWrite::RemoveRecursive { path, limit } => {
                self.remove_recursive(context, &path, limit, position, deletes)?;
                Ok(no_effect(path))
            }
        }
    }

    fn create_if_not_exists(
        &mut self,
        context: &mut RequestContext<'_>,
        create: CreateOp,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        if CreateMode::from_flags(create.flags).is_some_and(|mode| mode.sequential) {
            return Err(ErrorCode::BadArguments);
        }
        // An existing znode needs neither memory nor the permission to create it. ClickHouse sends
        // this request for all ancestors of its own znodes, which may be below a protected `/`.
        if check_path(&create.path).is_ok()
            && self.outstanding.state(context.tree, &create.path).is_some()
        {
            return Ok(no_effect(create.path));
        }
        self.create(context, create)
    }

    /// Deletes the subtree at `root`, if it exists and has at most `limit` znodes. That requires
    /// DELETE permission on the parent and on every znode of the subtree.
    fn remove_recursive(
        &mut self,
        context: &RequestContext<'_>,
        root: &str,
        limit: usize,
        position: MultiPosition,
        deletes: &mut RecursiveDeletes,
    ) -> Result<(), ErrorCode> {
        check_path(root)?;
        let parent_path = parent_if_deletable(root)?;
        let Some(parent) = self.outstanding.state(context.tree, parent_path) else {
            return Ok(());
        };
        self.check_acl(context, parent_path, &parent, perms::DELETE)?;

        let subtree = self
            .find_subtree(context.tree, root, limit, deletes)
            .map_err(|error| error.report(context, root))?;
        for (path, node) in &subtree {
            parent_if_deletable(path)?;
            self.check_acl(context, path, node, perms::DELETE)?;
        }

        let delete_bytes: usize = subtree.keys().map(|path| delete_op_bytes(path)).sum();
        let check_bytes = delete_op_bytes(root) + size_of::<i32>();
        self.remaining_txn_capacity(position.txn_bytes + delete_bytes + check_bytes)
            .map_err(|_| SubtreeError::AboveTxnSize.report(context, root))?;
        deletes.txn_bytes += delete_bytes;

        // A path sorts before its descendants.
        for path in subtree.into_keys().rev() {
            self.record_delete(context, &path);
            let op = encode_multi_op(OpCode::Delete, &Txn::Delete(DeleteTxn { path }));
            deletes.ops.push((position.index, op));
        }
        Ok(())
    }

    /// Returns `root` and its descendants as they will be after all outstanding changes. Fails if
    /// there are more than `limit`.
    fn find_subtree(
        &self,
        tree: &DataTree,
        root: &str,
        limit: usize,
        deletes: &mut RecursiveDeletes,
    ) -> Result<BTreeMap<String, PendingNodeState>, SubtreeError> {
        let txn_max = self.options.txn_max;
        let mut found = BTreeMap::new();
        let mut child_count = 0;
        let mut unvisited = vec![root.to_owned()];

        while let Some(path) = unvisited.pop() {
            let Some(node) = self.outstanding.state(tree, &path) else {
                continue;
            };

            child_count += usize::try_from(node.child_count).unwrap_or(0);
            if child_count >= limit {
                return Err(SubtreeError::AboveRequestedLimit);
            }
            if child_count > txn_max / delete_op_bytes(root) {
                return Err(SubtreeError::AboveTxnSize);
            }

            for name in tree.node(&path).into_iter().flat_map(NodeRef::children) {
                let child = format!("{path}/{name}");
                deletes.charge_search(&child, txn_max)?;
                unvisited.push(child);
            }
            found.insert(path, node);
        }

        if found.is_empty() || found.len() == child_count + 1 {
            return Ok(found);
        }

        // Some descendants exist only in outstanding changes.
        let prefix = format!("{root}/");
        for path in self.outstanding.changed_paths() {
            deletes.charge_search(path, txn_max)?;
            if path.starts_with(&prefix)
                && let Some(node) = self.outstanding.state(tree, path)
            {
                found.insert(path.to_owned(), node);
            }
        }
        if found.len() > limit {
            return Err(SubtreeError::AboveRequestedLimit);
        }
        Ok(found)
    }
}

/// Returns the size in bytes of the delete of `path` in a multi.
fn delete_op_bytes(path: &str) -> usize {
    OP_OVERHEAD + size_of::<i32>() + path.len()
}

/// Returns the operation that stands for a successful request without effect.
fn no_effect(path: String) -> (OpCode, Txn) {
    let check = CheckVersionTxn { path, version: -1 };
    (OpCode::Check, Txn::Check(check))
}

/// Returns true if each field of `expected` is -1 or has the value that a client would read.
fn matches_stat(node: &PendingNodeState, expected: &Stat) -> bool {
    let stored = &node.stat;
    let cversion = stored.cversion.wrapping_mul(2);
    let cversion = cversion.wrapping_sub(node.child_count);
    let owner = EphemeralKind::of(stored.ephemeral_owner).visible_owner();
    let fields: [(i64, i64); 11] = [
        (expected.czxid.0, stored.czxid.0),
        (expected.mzxid.0, stored.mzxid.0),
        (expected.ctime, stored.ctime),
        (expected.mtime, stored.mtime),
        (expected.version.into(), stored.version.into()),
        (expected.cversion.into(), cversion.into()),
        (expected.aversion.into(), stored.aversion.into()),
        (expected.ephemeral_owner.0, owner.0),
        (expected.data_length.into(), node.data_len),
        (expected.num_children.into(), node.child_count.into()),
        (expected.pzxid.0, stored.pzxid.0),
    ];
    fields
        .into_iter()
        .all(|(expected, actual)| expected == -1 || expected == actual)
}
