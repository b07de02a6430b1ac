//! Index of parent-child relations, and of the zxids at which children were created or deleted.

use std::collections::{HashMap, HashSet};

use zkd::ids::Zxid;

use super::timeline::{Change, Mutation};
use crate::history::{History, Kind, OpIndex, PathId};

/// Parents and children of all znodes in a history. Empty if no operation needs them.
#[derive(Debug, Default)]
pub(super) struct Family {
    parents: Vec<Option<PathId>>,
    /// For each parent, the children that appear in any operation.
    kids: HashMap<PathId, Vec<PathId>>,
    /// For each parent, the known creations and deletions of children, sorted by zxid.
    changes: HashMap<PathId, Vec<(Zxid, OpIndex)>>,
    /// Parents whose children may have changed at an unknown zxid.
    unsure: HashSet<PathId>,
}

/// Returns true if this kind of operation lists children or can watch other znodes than its path.
fn looks_around(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Children | Kind::Persistent | Kind::Recursive | Kind::Rewatch
    )
}

impl Family {
    /// Builds the index. `uncertain` yields the znodes that may have changed at an unknown zxid.
    pub(super) fn of(
        history: &History,
        mutations: &[Mutation],
        doubtful: impl Iterator<Item = PathId>,
    ) -> Self {
        if !history.ops.iter().any(|op| looks_around(op.kind)) {
            return Self::default();
        }
        let parent = |path: &str| {
            // The root has no parent.
            let (parent, _) = path.rsplit_once('/').filter(|_| path != "/")?;
            history.path_id(if parent.is_empty() { "/" } else { parent })
        };
        let mut family = Self {
            parents: history.paths.iter().map(|path| parent(path)).collect(),
            ..Self::default()
        };
        for (index, parent) in family.parents.iter().enumerate() {
            if let Some(parent) = parent {
                let kid = PathId(super::op_index(index).0);
                family.kids.entry(*parent).or_default().push(kid);
            }
        }
        for mutation in mutations
            .iter()
            .filter(|m| !matches!(m.change, Change::Set(_)))
        {
            let Some(parent) = family.parent(mutation.path) else {
                continue;
            };
            let changes = family.changes.entry(parent).or_default();
            changes.push((mutation.zxid, mutation.op));
            // An ephemeral may be deleted at a zxid that no client learns.
            if history.ops[mutation.op.at()].ephemeral {
                family.unsure.insert(parent);
            }
        }
        for changes in family.changes.values_mut() {
            changes.sort_unstable();
        }
        for path in doubtful {
            family.unsure.extend(family.parent(path));
        }
        family
    }

    pub(super) fn parent(&self, path: PathId) -> Option<PathId> {
        self.parents.get(path.0 as usize).copied().flatten()
    }

    pub(super) fn kids(&self, dir: PathId) -> &[PathId] {
        self.kids.get(&dir).map_or(&[], Vec::as_slice)
    }

    /// Returns true if `path` is `top` or one of its descendants.
    pub(super) fn is_within(&self, path: PathId, top: PathId) -> bool {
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
    pub(super) fn is_sure(&self, dir: PathId) -> bool {
        !self.unsure.contains(&dir)
    }

    /// Returns the first known change to the children of `dir` after the zxid `state`.
    pub(super) fn after(&self, dir: PathId, state: Zxid) -> Option<(Zxid, OpIndex)> {
        let changes = self.changes.get(&dir)?;
        let next = changes.partition_point(|(zxid, _)| *zxid <= state);
        changes.get(next).copied()
    }
}
