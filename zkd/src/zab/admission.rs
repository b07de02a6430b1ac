//! Admission of learners whose configuration version or epoch is ahead of the leader's.
//!
//! Counterpart: the checks of FOLLOWERINFO in `LearnerHandler.run`.

use super::leader::Leader;
use crate::ids::Zxid;

impl Leader {
    /// Admits learners up to this configuration version, which is known to name the leader's own
    /// static list. Such learners exist while a rolling restart turns `reconfigEnabled` on or off.
    pub(crate) fn accept_version(&mut self, version: i64) {
        self.equivalent_version = version;
    }

    /// Raises the epoch to propose above that of the configuration version. A version is a zxid, and
    /// after a restore the zxids start from the backup's again; followers would ignore the next
    /// reconfiguration because its version is lower than theirs.
    pub(super) fn skip_configuration_epochs(&mut self) {
        let epoch = Zxid(self.config.view.version()).epoch();
        if self.config.is_dynamic && epoch.0 < i64::from(i32::MAX - 1) {
            self.discovery.heard_of(epoch);
        }
    }

    /// Returns true if a learner with this version may count votes by a newer rule than the leader.
    pub(super) fn is_newer_version(&self, version: i64) -> bool {
        version > self.config.view.version().max(self.equivalent_version)
    }
}
