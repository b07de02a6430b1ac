//! The cost of reads, which determines where and when a read may run.
//!
//! The unit is the time to copy one byte, roughly 1 ns. A batch of a connection's requests may spend
//! [`BATCH_COST_MAX`] at once. A read that exceeds the rest is deferred: it becomes the connection's
//! only pending request, and runs when the connection has its turn.

use std::cell::Cell;

use super::cache::PartKind;
use super::keeper::split_multi_read;
use super::{ReadContext, ReadError};
use crate::ids::SessionId;
use crate::jute::Reader;
use crate::pipeline::output::{OUTPUT_PAUSE_BYTES, Output};
use crate::record::keeper::KeeperOp;
use crate::record::opcode::OpCode;
use crate::tree::{DataTree, NodeRef};

/// Cost below which a read is not counted.
pub(in crate::pipeline) const COUNTED_COST_MIN: usize = 1 << 10;
/// Cost from which a value is shared between responses.
const SHARED_COST_MIN: usize = 16 << 10;
/// Cost that one batch of a connection's requests may spend without waiting for a turn.
pub(in crate::pipeline) const BATCH_COST_MAX: usize = 64 << 10;

/// Cost of visiting one znode or ACL entry.
pub(super) const ITEM_COST: usize = 64;
/// Cost of visiting one znode and writing its path or its `Stat`.
const DETAILED_ITEM_COST: usize = 256;
/// Cost of one byte of a request that is a list of paths.
pub(super) const PATH_LIST_BYTE_COST: usize = 8;

impl ReadContext<'_> {
    /// Subtracts `cost` from the allowance.
    ///
    /// # Errors
    /// [`ReadError::Deferred`] if the read must wait for a turn. The caller must not
    /// have set a watch yet.
    #[inline]
    pub(super) fn spend(&self, cost: usize) -> Result<(), ReadError> {
        if cost < COUNTED_COST_MIN || self.try_spend(cost) {
            Ok(())
        } else {
            Err(ReadError::Deferred)
        }
    }

    /// Subtracts `cost` from the allowance, or returns false if the read must be deferred.
    #[cold]
    pub(in crate::pipeline) fn try_spend(&self, cost: usize) -> bool {
        let Some(left) = self.allowance.get() else {
            return true;
        };
        if cost > left || self.lacks_memory_for(cost) {
            return false;
        }
        if cost >= COUNTED_COST_MIN {
            self.allowance.set(Some(left - cost));
        }
        true
    }

    /// Spends the estimated cost of a read whose cost does not follow from a single znode.
    pub(super) fn spend_estimate(
        &self,
        session: SessionId,
        op: OpCode,
        body: &[u8],
    ) -> Result<(), ReadError> {
        match self.allowance.get() {
            Some(_) => self.spend(self.estimate_cost(session, op.code(), body)),
            None => Ok(()),
        }
    }

    /// Returns true if a read of this cost could create a shared part, for which no memory is left.
    pub(in crate::pipeline) fn lacks_memory_for(&self, cost: usize) -> bool {
        cost >= SHARED_COST_MIN && self.cache.load.is_output_memory_exhausted()
    }

    /// Returns true if the data that a getData request asks for is encoded already.
    pub(in crate::pipeline) fn is_data_shared(&self, body: &[u8]) -> bool {
        Reader::new(body).str("path").is_ok_and(|path| {
            let node = self.tree.node(&path);
            node.is_some_and(|node| self.cache.find(PartKind::Data, &path, node).is_some())
        })
    }

    /// Returns true if the response to a read may need more new memory than it can get without
    /// waiting while memory is scarce.
    pub(in crate::pipeline) fn allocates_much(&self, op: OpCode, body: &[u8]) -> bool {
        let (kind, cost): (_, fn(NodeRef<'_>) -> usize) = match op {
            OpCode::GetData => (PartKind::Data, data_cost),
            OpCode::GetChildren | OpCode::GetChildren2 => (PartKind::Children, children_cost),
            _ => {
                return matches!(
                    op,
                    OpCode::MultiRead | OpCode::GetEphemerals | OpCode::GetAcl
                );
            }
        };
        Reader::new(body).str("path").is_ok_and(|path| {
            let node = self.tree.node(&path);
            node.is_some_and(|node| {
                (cost(node) > BATCH_COST_MAX || self.lacks_memory_for(cost(node)))
                    && !self.cache.load.has_spare_memory()
                    && self.cache.find(kind, &path, node).is_none()
            })
        })
    }

    /// Returns a context that reads from `tree` and defers nothing.
    pub(super) fn unlimited_in<'t>(&'t self, tree: &'t DataTree) -> ReadContext<'t> {
        ReadContext {
            tree,
            allowance: Cell::new(None),
            ..*self
        }
    }

    /// Returns the cost of the read with the opcode `code` in the current tree. Counting stops above
    /// [`BATCH_COST_MAX`], so the estimate itself is cheap.
    pub(in crate::pipeline) fn estimate_cost(
        &self,
        session: SessionId,
        code: i32,
        body: &[u8],
    ) -> usize {
        let of_znode = |cost: fn(NodeRef<'_>) -> usize| {
            let path = Reader::new(body).str("path").ok();
            (path.and_then(|path| self.tree.node(&path))).map_or(0, cost)
        };
        match (OpCode::from_code(code), KeeperOp::from_code(code)) {
            (Some(OpCode::GetData), _) => of_znode(data_cost),
            (Some(OpCode::GetChildren | OpCode::GetChildren2), _)
            | (_, Some(KeeperOp::FilteredList)) => of_znode(children_cost),
            (Some(OpCode::GetAcl), _) => of_znode(|node| node.acl().len() * ITEM_COST),
            // The tree keeps the number of all znodes.
            (Some(OpCode::GetAllChildrenNumber), _) if body.starts_with(b"\0\0\0\x01/") => 0,
            (Some(OpCode::GetAllChildrenNumber), _) => {
                of_znode(|node| subtree_cost(node, ITEM_COST))
            }
            (_, Some(KeeperOp::ListRecursive | KeeperOp::RemoveRecursive)) => {
                of_znode(|node| subtree_cost(node, DETAILED_ITEM_COST))
            }
            (_, Some(KeeperOp::FilteredListWithStatsAndData)) => of_znode(|node| {
                let children = node.child_nodes();
                capped_sum(children.map(|(_, child)| DETAILED_ITEM_COST + data_cost(child)))
            }),
            (Some(OpCode::GetEphemerals), _) => {
                let paths = self.tree.ephemerals(session);
                capped_sum(paths.map(|path| DETAILED_ITEM_COST + path.len()))
            }
            (Some(OpCode::SetWatches | OpCode::SetWatches2), _) => body.len() * PATH_LIST_BYTE_COST,
            (Some(OpCode::MultiRead), _) => {
                let own = body.len() * PATH_LIST_BYTE_COST;
                let parts = (own <= BATCH_COST_MAX).then(|| split_multi_read(body).ok());
                let parts = parts.flatten().unwrap_or_default().into_iter();
                own + capped_sum(parts.map(|(code, body)| self.estimate_cost(session, code, body)))
            }
            _ => 0,
        }
    }
}

/// Returns true if a value of this cost is copied into `out` instead of being shared.
///
/// Output grows beyond [`OUTPUT_PAUSE_BYTES`] only where it cannot wait for the client: in a
/// multiRead, or between two writes. It then shares smaller values too, so that its memory follows
/// the data and not the number of reads.
#[inline]
pub(super) fn is_copied(cost: usize, out: &Output) -> bool {
    cost < COUNTED_COST_MIN || cost < SHARED_COST_MIN && out.bytes.len() < OUTPUT_PAUSE_BYTES
}

fn data_cost(node: NodeRef<'_>) -> usize {
    node.data().map_or(0, <[u8]>::len)
}

#[inline]
pub(super) fn children_cost(node: NodeRef<'_>) -> usize {
    node.child_count() * ITEM_COST
}

fn subtree_cost(top: NodeRef<'_>, item_cost: usize) -> usize {
    let (mut cost, mut parents) = (0, vec![top]);
    while let Some(parent) = parents.pop() {
        cost += parent.child_count() * item_cost;
        if cost > BATCH_COST_MAX {
            break;
        }
        parents.extend(parent.child_nodes().map(|(_, child)| child));
    }
    cost
}

/// Adds up `costs` until the sum exceeds [`BATCH_COST_MAX`].
fn capped_sum(costs: impl Iterator<Item = usize>) -> usize {
    let mut sum = 0;
    for cost in costs {
        sum += cost;
        if sum > BATCH_COST_MAX {
            break;
        }
    }
    sum
}
