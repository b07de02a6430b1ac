//! The leader's PINGs, which show whether a quorum still follows it.
//!
//! Invariant: a reply proves that the follower was alive when the PING was sent, not when the reply
//! is read. Otherwise replies that sat in a socket while the leader was stalled would hide that its
//! followers have left. Apache counts each packet from the time at which it is read.
//!
//! Learners, including Apache's (`Learner.ping`), echo the zxid field of a PING without using it,
//! so that field carries the [`PingId`]. Apache counterparts: the main loop of `Leader.lead`,
//! `LearnerHandler.ping`.

use zkd_proto::ids::{LinkId, Zxid};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;

use super::feed::FeedStage;
use super::leader::{Leader, LeaderPhase};
use super::learner::LearnerKind;
use super::learner_handler::{LearnerLink, LinkPhase};
use super::{Outgoing, StepDownReason};

/// Number of low bits of a [`PingId`] that distinguish PINGs sent in the same millisecond.
const SEQUENCE_BITS: u32 = 16;
/// Number of unanswered PINGs that are remembered for one observer. Later ones are not timed.
const UNANSWERED_PINGS_MAX: usize = 64;

/// Identifier of a PING: its send time in ms, and a sequence number. Later PINGs have greater ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct PingId(pub(super) i64);

impl PingId {
    /// Returns the first id of the millisecond `now`, or the id after `self` if that is greater.
    fn next(self, now: Instant) -> Self {
        Self((now.0 << SEQUENCE_BITS).cast_signed().max(self.0 + 1))
    }

    /// Returns the send time that the id encodes.
    pub(super) fn sent_at(self) -> Instant {
        Instant(self.0.cast_unsigned() >> SEQUENCE_BITS)
    }

    pub(super) fn packet(self) -> Outgoing {
        Outgoing::Packet(QuorumPacket::without_payload(packet::PING, Zxid(self.0)))
    }
}

impl Leader {
    /// Sends a PING to every learner that has received NEWLEADER. Only serving learners get a
    /// [`PingId`]; for the others it is a keep-alive.
    ///
    /// A follower that is too slow (`LearnerLink::is_overdue`) is disconnected instead.
    pub(super) fn ping_all(&mut self) {
        let ping = self.next_ping_id();
        let limit_ms = self.sync_limit_ms();

        for id in self.link_ids(|link| link.was_sent(FeedStage::NewLeader)) {
            let is_over = self.is_over();
            let committed = self.last_committed();
            let Some(link) = self.links.get_mut(&id).filter(|_| !is_over) else {
                continue;
            };

            if link.is_overdue(self.now, committed, limit_ms) {
                self.close(
                    id,
                    "Closing connection to peer due to transaction timeout: a proposal was not \
                     acknowledged within syncLimit",
                );
            } else if link.phase == LinkPhase::Serving {
                if link.kind == LearnerKind::Observer
                    && link.unanswered_pings.len() < UNANSWERED_PINGS_MAX
                {
                    link.unanswered_pings.push_back(ping);
                }
                let links = [id].into_iter().chain(link.heartbeat_link());
                self.out.send.extend(links.map(|id| (id, ping.packet())));
            } else {
                let packet = QuorumPacket::without_payload(packet::PING, self.last_proposed());
                self.out.send.push((id, Outgoing::Packet(packet)));
            }
        }
    }

    pub(super) fn next_ping_id(&mut self) -> PingId {
        self.newest_ping = self.newest_ping.next(self.now);
        self.newest_ping
    }

    /// Sends a PING to the serving followers, past any backlog if they have a heartbeat link.
    pub(super) fn ping_followers(&mut self) -> PingId {
        let ping = self.next_ping_id();
        for (&id, link) in &self.links {
            if link.phase == LinkPhase::Serving && link.kind == LearnerKind::Participant {
                self.out
                    .send
                    .push((link.heartbeat_link().unwrap_or(id), ping.packet()));
            }
        }
        ping
    }

    /// Sends a PING to one serving learner and returns its id.
    pub(super) fn send_ping(&mut self, id: LinkId) -> PingId {
        let ping = self.next_ping_id();
        self.out.send.push((id, ping.packet()));
        ping
    }

    /// Handles the reply to a PING. An id that was not sent yet is ignored, because it would
    /// confirm future requests.
    pub(super) fn on_ping_reply(&mut self, id: LinkId, echo: Zxid) {
        let ping = PingId(echo.0);
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if link.phase != LinkPhase::Serving || ping > self.newest_ping {
            return;
        }
        link.acked_ping = link.acked_ping.max(ping);
        if !self.departed_followers.is_empty() && self.has_quorum_with(|it| it.acked_ping >= ping) {
            self.departed_followers.retain(|_, newest| *newest >= ping);
        }
        self.complete_sync_requests(Zxid::ZERO, self.last_committed());
    }

    /// Steps down if the live followers and this server no longer form a quorum. Runs every tick
    /// and whenever a connection closes, so that clients do not wait for writes that cannot commit.
    pub(super) fn step_down_if_quorum_lost(&mut self) {
        if self.phase != LeaderPhase::Broadcast || self.is_over() {
            return;
        }
        let limit_ms = self.sync_limit_ms();
        let alive_until = |link: &LearnerLink| {
            (link.acked_ping.sent_at() + limit_ms).max(link.assumed_alive_until)
        };
        if self.has_quorum_with(|link| self.now <= alive_until(link)) {
            return;
        }
        if matches!(self.planned_step_down, Some(StepDownReason::Deposed(_))) {
            self.finish_step_down();
        } else {
            self.resign("Not sufficient followers synced: the quorum of followers is lost");
        }
    }

    /// Gives the followers one tick to reply after this process was stalled. It sent no PINGs
    /// during the stall, and would otherwise step down although its quorum is intact.
    pub(super) fn on_stall(&mut self) {
        let until = self.now + self.config.tick_time_ms;
        for link in self.links.values_mut() {
            link.assumed_alive_until = link.assumed_alive_until.max(until);
        }
    }
}
