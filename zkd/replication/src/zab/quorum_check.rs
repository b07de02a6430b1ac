//! Proof that a quorum still followed this leader after a given moment, without a disk write.
//!
//! The proof is a quorum of responses to a PING that was sent after that moment. One PING is in
//! flight at a time, and all checks that begin meanwhile share the next one.
//!
//! A follower's request is itself a proof if that follower and the leader are a quorum. The follower
//! sent it after the client's call, and a server leaves its role before it accepts a later epoch.
//! No successor can therefore have committed anything before the call. An observer has no vote, so
//! its request proves nothing.
//!
//! A `sync` request completes only with such a proof. Otherwise a partitioned leader would keep
//! confirming stale state. Apache's `Leader.processSync` waits only for the outstanding proposals.

use zkd_proto::ids::{LinkId, SessionId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::{QuorumPacket, packet};

use super::heartbeat::PingId;
use super::leader::{Leader, SyncRequestOrigin};
use super::learner_handler::{LearnerLink, LinkPhase};
use super::{Outgoing, wire};

/// Handle of a quorum check: the newest PING when the check began. Replies to any later PING can
/// complete it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumCheck(PingId);

/// Party that waits for the earlier commits and for a quorum's confirmation of this leader.
#[derive(Clone, Copy, Debug)]
pub(super) enum SyncWaiter {
    Request(SyncRequestOrigin),
    /// A voter that has accepted a later epoch or is blank, and then gets LEADERINFO.
    LateVoter(LinkId),
}

/// A `sync` request that has not completed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingSync {
    /// `None` if the request itself has confirmed this leader.
    check: Option<QuorumCheck>,
    /// The last zxid proposed before the request arrived, which must commit first.
    after: Zxid,
    from: SyncWaiter,
}

impl Leader {
    /// Begins a check for a request that arrived on `link`. Returns `None` if the request is the
    /// proof, because its sender and this server are a quorum.
    pub(crate) fn begin_quorum_check(&self, link: Option<LinkId>) -> Option<QuorumCheck> {
        let is_sender = |it: &LearnerLink| {
            link.is_some_and(|id| it.id == id || it.heartbeat_link() == Some(id))
        };
        // The clients of a leader that is a quorum by itself need no proof either.
        (!self.has_quorum_with(is_sender)).then_some(QuorumCheck(self.newest_ping))
    }

    /// Returns true if a quorum has responded since the check began. Otherwise sends the PING that
    /// the check needs, unless it is already in flight.
    pub(crate) fn poll_quorum_check(&mut self, QuorumCheck(began): QuorumCheck) -> bool {
        let has_passed = self.has_quorum_with(|link| link.acked_ping > began);
        if !has_passed && !self.is_over() && self.ping_for_checks <= began {
            self.ping_for_checks = self.ping_followers();
        }
        has_passed && !self.is_over()
    }

    /// Queues a `sync` request. It completes when all earlier proposals are committed and a quorum
    /// has confirmed this leader. The confirmation keeps a deposed leader from allowing stale
    /// reads, and takes at most one round trip without a disk write.
    pub(crate) fn queue_sync_request(&mut self, from: SyncRequestOrigin) {
        self.queue_sync_waiter(SyncWaiter::Request(from));
    }

    pub(super) fn queue_sync_waiter(&mut self, from: SyncWaiter) {
        let check = match from {
            SyncWaiter::Request(SyncRequestOrigin::Learner(link)) => {
                self.begin_quorum_check(Some(link))
            }
            // A late voter does not follow this leader, so its connection proves nothing.
            SyncWaiter::Request(SyncRequestOrigin::Local(_)) | SyncWaiter::LateVoter(_) => {
                Some(QuorumCheck(self.newest_ping))
            }
        };

        let after = self.last_proposed();
        self.syncs.push_back(PendingSync { check, after, from });
        self.complete_sync_requests(Zxid::ZERO, self.last_committed());
    }

    /// Completes the oldest `sync` requests that need not wait any longer. A quorum has logged
    /// `acked`, which confirms this leader for the requests that arrived before it was proposed.
    /// `delivered` is the newest commit that precedes the responses.
    #[inline]
    pub(super) fn complete_sync_requests(&mut self, acked: Zxid, delivered: Zxid) {
        while let Some(&PendingSync { check, after, from }) = self.syncs.front()
            && (after < acked
                || (planted::is(Planted::SyncWithoutQuorum)
                    || check.map_or(!self.is_over(), |check| self.poll_quorum_check(check)))
                    && after <= delivered)
        {
            self.syncs.pop_front();
            self.finish_sync(from);
        }
    }

    fn finish_sync(&mut self, from: SyncWaiter) {
        let phase_of = |id| self.links.get(&id).map(|link| link.phase);
        match from {
            SyncWaiter::Request(SyncRequestOrigin::Local(conn)) => {
                self.out.synced.push(conn);
                self.out.synced_after.push(self.out.committed.len());
            }
            SyncWaiter::Request(SyncRequestOrigin::Learner(id)) if phase_of(id).is_some() => {
                self.send(id, QuorumPacket::without_payload(packet::SYNC, Zxid::ZERO));
            }
            SyncWaiter::LateVoter(id) if phase_of(id) == Some(LinkPhase::AwaitingEpoch) => {
                self.send_leader_info(id);
            }
            // The connection has closed meanwhile.
            SyncWaiter::Request(_) | SyncWaiter::LateVoter(_) => {}
        }
    }

    /// Responds to a learner's oldest LEASE packet.
    pub(crate) fn send_lease_response(&mut self, link: LinkId, rejected: &[(SessionId, i32)]) {
        if !self.is_over() && (self.links.contains_key(&link) || self.owner_of(link).is_some()) {
            self.out
                .send
                .push((link, Outgoing::Packet(wire::lease(rejected))));
        }
    }
}
