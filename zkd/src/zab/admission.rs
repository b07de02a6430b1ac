//! Admission of learners whose configuration version or epoch is ahead of the leader's.
//!
//! Counterpart: the checks of FOLLOWERINFO in `LearnerHandler.run`.

use super::leader::Leader;

impl Leader {
    /// Admits learners up to this configuration version, which is known to name the leader's own
    /// static list. Such learners exist while a rolling restart turns `reconfigEnabled` on or off.
    pub(crate) fn accept_version(&mut self, version: i64) {
        self.equivalent_version = version;
    }

    /// Returns true if a learner with this version may count votes by a newer rule than the leader.
    pub(super) fn is_newer_version(&self, version: i64) -> bool {
        version > self.config.view.version().max(self.equivalent_version)
    }
}
