//! Switching to a restored database, and tracking whether a quorum has taken it over.
//!
//! The leader keeps leading until the restored database is on its disk, then starts an election,
//! which its zxid wins. See `storage::restore` for why an interrupted restore loses no later write.

use zkd_proto::error::ExitStatus;
use zkd_proto::event::ServerState;
use zkd_proto::time::Now;

use super::standalone::Standalone;
use super::{HistoryDefect, PeerCore, QuorumPeer, RecoveredState, Role};
use crate::storage::RecoveredData;

const REASON: &str = "the database was restored from a snapshot";

/// Progress of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreState {
    /// Only this server is known to have the restored data.
    Pending,
    /// A quorum has the restored data on disk, in an epoch that a quorum has accepted.
    Committed,
    /// Another server became leader first, so this server takes over that leader's data.
    Superseded,
}

impl PeerCore {
    pub(super) fn is_restore_pending(&self) -> bool {
        self.restore == Some(RestoreState::Pending)
    }
}

impl QuorumPeer {
    /// Replaces the database of the leader, or of a standalone server, with a restored one that is
    /// on disk. [`Self::restore_state`] reports the outcome.
    pub fn restore(&mut self, now: Now, recovered: RecoveredData) {
        let core = &mut self.core;
        core.now = now;
        let (tree, state) = RecoveredState::split(recovered);
        let history = state.into_history(core.config.commit_log_count);

        // Txns that wait to be applied belong to the old tree.
        core.out.deliver.clear();

        core.restore = Some(RestoreState::Pending);
        self.role = match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Standalone(_) => {
                core.leave_role(ServerState::Standalone, true, None, REASON);
                core.server.replace_tree(tree);
                Role::Standalone(Box::new(Standalone::new(core, history)))
            }
            Role::Leading(role) if role.zab.is_established() => {
                role.resign_for_restore(core, REASON);
                core.defect = HistoryDefect::None;
                core.server.replace_tree(tree);
                core.start_election(history, REASON.to_owned())
            }
            role => {
                // Memory and disk differ now, and this role may already have writes in flight.
                let reason = "this server lost its leadership during a restore; restart it";
                core.out.exit = Some((ExitStatus::Failure.code().into(), reason.to_owned()));
                core.restore = Some(RestoreState::Superseded);
                role
            }
        };
    }

    /// Returns the progress of the last restore since this server started.
    #[must_use]
    pub fn restore_state(&self) -> Option<RestoreState> {
        self.core.restore
    }

    /// Resolves a pending restore once this server is the established leader or follows another
    /// one.
    pub(super) fn track_restore(&mut self) {
        if !self.core.is_restore_pending() {
            return;
        }
        self.core.restore = Some(match &self.role {
            Role::Standalone(_) => RestoreState::Committed,
            Role::Leading(role) if role.zab.is_established() => RestoreState::Committed,
            Role::Learner(_) => RestoreState::Superseded,
            _ => RestoreState::Pending,
        });
    }
}
