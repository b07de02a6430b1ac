//! Apache's data yields only to a quorum.
//!
//! Under Apache ZooKeeper, a server can diverge and keep voting, so the first zkd leader may be the
//! one with the wrong tree. A voter with data of that time therefore copies no leader after a digest
//! mismatch, and does not count as diverged, until a quorum has matched the leader's digest.
//! Followers report their results in heartbeats, and the echo reports the quorum's.

use super::leader::Leader;
use super::learner_handler::LearnerLink;

impl Leader {
    /// Returns true if a quorum has matched this leader's digests at any time in this epoch.
    pub(crate) fn has_quorum_matched_digest(&self) -> bool {
        self.quorum_matches_digest == Some(true)
    }

    /// Decides from the followers' latest heartbeats whether a quorum matches this leader's digests
    /// or differs from them. The leader's digests come from its own tree, so it counts as a match.
    /// The oracle's grant shows nothing about a tree, and is ignored.
    pub(super) fn count_digest_results(&mut self) {
        if self.has_quorum_matched_digest() {
            return;
        }

        let result_of = |sid| {
            if sid == self.config.my_id {
                return Some(true);
            }
            let mut links = self.links.values().filter(|link| link.sid == sid);
            links.find_map(|link: &LearnerLink| link.heartbeat?.1.matches_digest)
        };
        let voters = self.config.view.verifier();
        let is_quorum_of = |result: &bool| voters.is_quorum(|sid| result_of(sid) == Some(*result));
        let result = [true, false].into_iter().find(is_quorum_of);

        if result == Some(false) && self.quorum_matches_digest.is_none() {
            self.out.warnings.push(
                "the data trees of a quorum differ from this leader's, which may have diverged \
                 under Apache ZooKeeper. The other voters keep their data. Run `zkd step-down`; \
                 this server copies the next leader's tree once a quorum matches that"
                    .to_owned(),
            );
        }
        self.quorum_matches_digest = result.or(self.quorum_matches_digest);
    }
}
