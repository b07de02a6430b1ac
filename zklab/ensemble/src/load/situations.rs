//! Notes which of the situations that only the servers can bring about occur in a history.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::SessionId;
use zklab_check::history::{HistoryLine, LineDetails, OpKind, OpLine, Outcome};

/// Situations that a workload has met.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSituations {
    /// A session that had created an ephemeral znode has expired.
    pub has_expiry_with_ephemerals: bool,
    /// A container or a TTL znode is gone without a delete. `None` without a final state.
    pub has_reaped_znode: Option<bool>,
}

/// Collector of [`LoadSituations`].
#[derive(Debug, Default)]
pub(super) struct SituationTracker {
    pub(super) found: LoadSituations,
    owners: HashSet<SessionId>,
    /// The containers and TTL znodes that were created, apart from those of the final state.
    reapable: HashSet<String>,
    /// The paths that a `tree` operation may have deleted.
    deleted: HashSet<String>,
}

impl SituationTracker {
    pub(super) fn add_line(&mut self, line: &HistoryLine<'_>, details: &LineDetails) {
        match line {
            HistoryLine::Op(op) if !matches!(op.outcome, Outcome::Failed(_)) => {
                self.add_op(op, details)
            }
            HistoryLine::Expired(mark) => {
                self.found.has_expiry_with_ephemerals |= self.owners.contains(&mark.session)
            }
            HistoryLine::Final(last) => drop(self.reapable.remove(last.path)),
            HistoryLine::End { .. } => {
                self.found.has_reaped_znode = Some(!self.reapable.is_subset(&self.deleted))
            }
            _ => {}
        }
    }

    fn add_op(&mut self, op: &OpLine<'_>, details: &LineDetails) {
        if op.outcome == Outcome::Ok && op.ephemeral {
            self.owners.insert(op.session);
        }
        if op.outcome == Outcome::Ok && details.znode.reaping.is_some() {
            self.reapable.extend(op.made.or(op.path).map(str::to_owned));
        }

        let parts = op.parts.iter().map(|part| (part.kind, part.path));
        for (kind, path) in parts.chain(op.path.map(|path| (op.kind, path))) {
            if kind == OpKind::Delete && details.identity.is_some() {
                self.deleted.insert(path.to_owned());
            }
        }
    }
}
