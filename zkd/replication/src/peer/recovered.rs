//! The state with which a peer starts, as recovery found it on disk.

use zkd_proto::ids::{Epoch, Zxid};
use zkd_state::tree::DataTree;

use super::HistoryDefect;
use crate::storage::RecoveredData;
use crate::zab::History;
use crate::zab::committed_log::CommittedLog;

/// The part of [`RecoveredData`] that is not the tree.
#[derive(Clone, Debug)]
pub struct RecoveredState {
    /// The zxid of the last transaction on disk.
    pub last_zxid: Zxid,
    /// The most recent transactions, oldest first, for the committed log.
    pub committed: Vec<(Zxid, bytes::Bytes)>,
    /// The content of the `acceptedEpoch` file.
    pub accepted_epoch: Epoch,
    /// The content of the `currentEpoch` file.
    pub current_epoch: Epoch,
    /// The defect that recovery found in the history, if any.
    pub defect: HistoryDefect,
}

impl RecoveredState {
    /// Splits the result of recovery into the data tree and the rest.
    #[must_use]
    pub fn split(recovered: RecoveredData) -> (DataTree, Self) {
        let defect = match recovered.untrusted {
            None => HistoryDefect::None,
            Some(why) if why.is_loss() => HistoryDefect::Loss,
            Some(_) => HistoryDefect::Content,
        };
        let state = Self {
            last_zxid: recovered.last_zxid,
            committed: recovered.committed,
            accepted_epoch: recovered.accepted_epoch,
            current_epoch: recovered.current_epoch,
            defect,
        };
        (recovered.tree, state)
    }

    pub(super) fn into_history(self, commit_log_count: usize) -> History {
        let mut committed = CommittedLog::new(commit_log_count);
        for (zxid, txn) in self.committed {
            committed.push(crate::zab::Proposal { zxid, txn });
        }
        History {
            accepted_epoch: self.accepted_epoch,
            current_epoch: self.current_epoch,
            last_zxid: self.last_zxid,
            committed,
        }
    }
}
