//! A server stays out if its leader provably lacks one of its committed writes.
//!
//! A learner reports its last committed zxid in ACKEPOCH. The leader's memory decides most cases at
//! once. An older zxid is looked up in the leader's transaction logs, but only before a SNAP: a DIFF
//! or a TRUNC succeeds only from a transaction that both servers have. An observer master uses its
//! memory alone.
//!
//! Invariant: CONFLICT needs proof. If the logs were purged, are unreadable or are too slow, the
//! learner is synchronized. Only zxids are compared, because Apache servers can log one transaction
//! with different bytes.

use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::{QuorumPacket, packet};

use super::CommitLookup;
use super::committed_log::CommittedLog;
use super::leader::Leader;
use super::learner_handler::{LearnerLink, LinkPhase};

/// What the leader's memory shows about a learner's last committed transaction.
enum CommitVerdict {
    /// Nothing keeps the learner out.
    Compatible,
    /// The leader lacks the transaction.
    Missing(Zxid),
    /// Only the transaction logs can show where the transaction's epoch ended.
    Undecided(CommitLookup),
}

impl Leader {
    /// Decides whether this leader provably lacks a committed write of the learner on `link`.
    fn lacks_committed_write(&self, link: &LearnerLink) -> CommitVerdict {
        let is_checked = !self.has_unused_tree && !planted::is(Planted::CommittedDiscarded);
        let Some(zxid) = link.committed_zxid.filter(|_| is_checked) else {
            return CommitVerdict::Compatible;
        };

        let inherited = self.discovery.leader_summary.last_zxid;
        let log = &self.writes.history().committed;
        let is_missing = if zxid.epoch() < self.epoch() {
            is_missing_from_earlier_epochs(zxid, inherited, log)
        } else {
            // Another leader has used this epoch. A server without a roster may be a copy of a
            // server that follows this leader.
            link.flags.has_roster && self.unsynchronized_voters.contains(&link.sid)
        };
        if is_missing {
            return CommitVerdict::Missing(zxid);
        }

        // A history that has one transaction of an epoch also has all earlier ones of that epoch.
        let oldest_known = log.oldest_zxid().unwrap_or(inherited).min(inherited);
        if zxid.epoch() >= oldest_known.epoch() {
            return CommitVerdict::Compatible;
        }
        CommitVerdict::Undecided(CommitLookup {
            link: link.id,
            zxid,
            until: oldest_known,
        })
    }

    /// Returns true, and sends CONFLICT, if this leader's memory shows that it lacks a committed
    /// transaction of the learner on the link `id`.
    pub(super) fn reject_if_commit_is_missing(&mut self, id: LinkId) -> bool {
        let verdict = self
            .links
            .get(&id)
            .map(|link| self.lacks_committed_write(link));
        let Some(CommitVerdict::Missing(zxid)) = verdict else {
            return false;
        };
        self.send_conflict(id, zxid);
        true
    }

    /// Returns true, and requests a lookup, if the SNAP for the link `id` must wait for one.
    pub(super) fn start_commit_lookup(&mut self, id: LinkId) -> bool {
        let verdict = self
            .links
            .get(&id)
            .map(|link| self.lacks_committed_write(link));
        let Some(CommitVerdict::Undecided(lookup)) = verdict else {
            return false;
        };

        let deadline = self.now + self.first_read_limit_ms();
        if let Some(link) = self.links.get_mut(&id) {
            link.commit_in_lookup = link.committed_zxid.take();
            link.silence_deadline.get_or_insert(deadline);
        }
        self.out.lookups.push(lookup);
        true
    }

    /// Sends CONFLICT or the SNAP, unless the lookup for the link `id` was given up.
    pub(super) fn on_commit_looked_up(&mut self, id: LinkId, is_missing: bool) {
        let link = self.links.get_mut(&id);
        match link.and_then(|link| link.commit_in_lookup.take()) {
            Some(zxid) if is_missing => self.send_conflict(id, zxid),
            Some(_) => self.sync_or_throttle_learner(id, None),
            None => {}
        }
    }

    fn send_conflict(&mut self, id: LinkId, zxid: Zxid) {
        let deadline = self.now + self.sync_limit_ms();
        if let Some(link) = self.links.get_mut(&id) {
            link.phase = LinkPhase::InConflict;
            link.silence_deadline = Some(deadline);
            self.out
                .warnings
                .push(missing_commit_warning(link.sid, zxid));
        }
        self.send(id, QuorumPacket::without_payload(packet::CONFLICT, zxid));
    }
}

/// Returns true if a history cannot contain `zxid`, a transaction from before the current epoch.
/// `inherited` is the history's last zxid before that epoch, and `log` has its newest transactions.
pub(super) fn is_missing_from_earlier_epochs(
    zxid: Zxid,
    inherited: Zxid,
    log: &CommittedLog,
) -> bool {
    zxid > inherited || log.at_or_before(zxid).is_some_and(|known| known != zxid)
}

/// Returns the warning of a server that sends CONFLICT to the learner `sid`.
pub(super) fn missing_commit_warning(sid: ServerId, zxid: Zxid) -> String {
    format!(
        "keeping server {sid} out: it has the committed transaction {zxid}, which this server \
         lacks. Servers have lost data, or were restored. Server {sid} may have the only copy; run \
         `zkd status` there"
    )
}
