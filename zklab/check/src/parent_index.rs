//! Index of parent-child relations, and of the zxids at which children were created or deleted.

use std::collections::{HashMap, HashSet};

use zkd_proto::ids::Zxid;

use crate::history::{History, OpIndex, OpKind, PathId};
use crate::timeline::{Change, Mutation};

/// Parents and children of all znodes in a history. Empty if no operation needs them.
#[derive(Debug, Default)]
pub(crate) struct ParentIndex {
    parents: Vec<Option<PathId>>,
    /// For each parent, the children that appear in any operation.
    children: HashMap<PathId, Vec<PathId>>,
    /// For each parent, the known creations and deletions of children, sorted by zxid.
    changes: HashMap<PathId, Vec<(Zxid, OpIndex)>>,
    /// Parents whose children may have changed at an unknown zxid.
    parents_with_unknown_changes: HashSet<PathId>,
}

/// Returns true if this kind of operation lists children or can watch other znodes than its path.
fn needs_parent_index(kind: OpKind) -> bool {
    matches!(
        kind,
        OpKind::Children | OpKind::Persistent | OpKind::Recursive | OpKind::Rewatch
    )
}

impl ParentIndex {
    /// Builds the index. `uncertain` yields the znodes that may have changed at an unknown zxid.
    pub(crate) fn new(
        history: &History,
        mutations: &[Mutation],
        uncertain: impl Iterator<Item = PathId>,
    ) -> Self {
        if !history.ops.iter().any(|op| needs_parent_index(op.kind)) {
            return Self::default();
        }

        let parent = |path: &str| {
            // The root has no parent.
            let (parent, _) = path.rsplit_once('/').filter(|_| path != "/")?;
            history.path_id(if parent.is_empty() { "/" } else { parent })
        };
        let mut relations = Self {
            parents: history.paths.iter().map(|path| parent(path)).collect(),
            ..Self::default()
        };
        for (index, parent) in relations.parents.iter().enumerate() {
            if let Some(parent) = parent {
                let child = PathId(crate::op_index(index).0);
                relations.children.entry(*parent).or_default().push(child);
            }
        }

        for mutation in mutations {
            if matches!(mutation.change, Change::Set(_)) {
                continue;
            }
            let Some(parent) = relations.parent(mutation.path) else {
                continue;
            };
            let changes = relations.changes.entry(parent).or_default();
            changes.push((mutation.zxid, mutation.op));
            // An ephemeral may be deleted at a zxid that no client learns.
            if history.ops[mutation.op.get()].ephemeral {
                relations.parents_with_unknown_changes.insert(parent);
            }
        }
        for changes in relations.changes.values_mut() {
            changes.sort_unstable();
        }

        for path in uncertain {
            relations
                .parents_with_unknown_changes
                .extend(relations.parent(path));
        }
        relations
    }

    pub(crate) fn parent(&self, path: PathId) -> Option<PathId> {
        self.parents.get(path.0 as usize).copied().flatten()
    }

    pub(crate) fn children(&self, dir: PathId) -> &[PathId] {
        self.children.get(&dir).map_or(&[], Vec::as_slice)
    }

    /// Returns true if `path` is `top` or one of its descendants.
    pub(crate) fn is_within(&self, path: PathId, top: PathId) -> bool {
        let mut at = Some(path);
        while let Some(path) = at {
            if path == top {
                return true;
            }
            at = self.parent(path);
        }
        false
    }

    /// Returns true if every change to the children of `dir` is known.
    pub(crate) fn are_all_child_changes_known(&self, dir: PathId) -> bool {
        !self.parents_with_unknown_changes.contains(&dir)
    }

    /// Returns the first known change to the children of `dir` after the zxid `state`.
    pub(crate) fn next_change(&self, dir: PathId, state: Zxid) -> Option<(Zxid, OpIndex)> {
        let changes = self.changes.get(&dir)?;
        let next = changes.partition_point(|(zxid, _)| *zxid <= state);
        changes.get(next).copied()
    }
}
