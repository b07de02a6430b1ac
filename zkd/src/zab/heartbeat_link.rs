//! The leader's side of a learner's *heartbeat link*: a second connection that carries no
//! transactions, so that nothing on it waits behind a backlog or for a disk.
//!
//! A serving zkd learner opens it and sends HEARTBEAT packets, which the leader echoes. The link
//! also carries LEASE packets and the PINGs that confirm the leader. It ends with the learner's
//! main connection. Apache ZooKeeper has no counterpart and never sees it.

use super::feed::FeedStage;
use super::leader::Leader;
use super::learner_handler::{LearnerLink, LinkPhase};
use super::{LearnerMessage, Outgoing};
use crate::ids::{LinkId, ServerId, Zxid};
use crate::jute::{DecodeError, Reader, Writer};
use crate::record::quorum::{QuorumPacket, packet};
use crate::time::Instant;

/// Age in ms of an unacknowledged proposal at which its follower counts as falling behind.
const LAG_WARNING_MS: u64 = 2_000;

/// Content of a HEARTBEAT packet and of its echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    /// The learner's clock when it sent the packet.
    pub(crate) sent_at: Instant,
    pub(crate) learner: ServerId,
    /// The sender's lease grace in ms ([`crate::session::Leases`]), or 0 if an early election must
    /// not leave it behind. In the echo: the least grace of the leader and of all its learners.
    pub(crate) grace_ms: u32,
    /// Set by the learner.
    pub(crate) is_disk_stalled: bool,
    /// Set by the leader: the learner is falling behind.
    pub(crate) is_lagging: bool,
    /// Set by the leader: it cannot connect to the learner's ports.
    pub(crate) is_unreachable: bool,
}

impl Heartbeat {
    pub(crate) fn encode(&self) -> QuorumPacket {
        let mut data = Vec::new();
        let mut out = Writer::new(&mut data);
        out.long(self.learner.0);
        out.int(self.grace_ms.cast_signed());
        out.bool(self.is_disk_stalled);
        out.bool(self.is_lagging);
        out.bool(self.is_unreachable);
        let sent_at = Zxid(self.sent_at.0.cast_signed());
        QuorumPacket::with_payload(packet::HEARTBEAT, sent_at, data)
    }

    /// Decodes a HEARTBEAT packet. Further bytes are ignored, so that a later version can add some.
    pub(crate) fn decode(packet: &QuorumPacket) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(packet.data.as_deref().unwrap_or_default());
        Ok(Self {
            sent_at: Instant(packet.zxid.0.cast_unsigned()),
            learner: ServerId(reader.long("heartbeat sender")?),
            grace_ms: reader.int("lease grace")?.cast_unsigned(),
            is_disk_stalled: reader.bool("heartbeat flag")?,
            is_lagging: reader.bool("heartbeat flag")?,
            is_unreachable: reader.bool("heartbeat flag")?,
        })
    }
}

impl LearnerLink {
    pub(super) fn heartbeat_link(&self) -> Option<LinkId> {
        self.heartbeat.map(|(id, _)| id)
    }

    fn is_lagging(&self, now: Instant) -> bool {
        (self.oldest_unacked_proposal).is_some_and(|(_, since)| now - since >= LAG_WARNING_MS)
    }
}

impl Leader {
    /// Returns the last heartbeat of each learner that serves clients, if it has a heartbeat link,
    /// with its id and whether it is falling behind.
    pub(crate) fn learner_health(
        &self,
    ) -> impl Iterator<Item = (ServerId, Option<Heartbeat>, bool)> {
        let links = (self.links.values()).filter(|link| link.was_sent(FeedStage::UpToDate));
        let last_heartbeat = |link: &LearnerLink| link.heartbeat.map(|(_, last)| last);
        links.map(move |link| (link.sid, last_heartbeat(link), link.is_lagging(self.now)))
    }

    /// Returns the lease grace that every server grants. A learner without leases would keep serving
    /// a session that an early successor expires, so it keeps the whole ensemble at Apache's timing.
    pub(crate) fn common_grace_ms(&self) -> u32 {
        let graces = (self.learner_health()).map(|(_, last, _)| last.map_or(0, |it| it.grace_ms));
        // A voter that is away may return without a grace and be elected, so leases get almost
        // none. The result is 1 ms, because 0 would also turn early elections off.
        let is_here = |sid: &ServerId| {
            *sid == self.config.my_id || self.learner_health().any(|it| it.0 == *sid)
        };
        let is_complete = self.rule.voters().iter().all(is_here);
        let least_ms = graces.fold(self.grace_ms, u32::min);
        least_ms.min(if is_complete { u32::MAX } else { 1 })
    }

    /// Returns the learner whose heartbeat link is `id`, with its main connection.
    pub(super) fn owner_of(&mut self, id: LinkId) -> Option<(LinkId, &mut LearnerLink)> {
        let mut links = self.links.iter_mut().map(|(&main, link)| (main, link));
        links.find(|(_, link)| link.heartbeat_link() == Some(id))
    }

    /// Makes a new connection that starts with a HEARTBEAT the heartbeat link of its learner.
    pub(super) fn on_first_heartbeat(
        &mut self,
        id: LinkId,
        packet: &QuorumPacket,
    ) -> Result<(), String> {
        let heartbeat = Heartbeat::decode(packet).map_err(|error| error.to_string())?;
        let mut links = self.links.values_mut();
        let owner = links
            .find(|link| link.sid == heartbeat.learner && link.phase == LinkPhase::Serving)
            .ok_or("a heartbeat arrived from a server that does not follow this leader")?;
        let replaced = owner.heartbeat.replace((id, heartbeat));
        self.out.close.extend(replaced.map(|(old, _)| old));
        self.links.remove(&id);
        self.echo(id, heartbeat);
        Ok(())
    }

    /// Handles a packet on a heartbeat link, or on a connection that was closed meanwhile.
    pub(super) fn on_heartbeat_link_packet(&mut self, id: LinkId, packet: QuorumPacket) {
        let Some((main, link)) = self.owner_of(id) else {
            return;
        };
        let sid = link.sid;
        let result = match packet.kind {
            packet::HEARTBEAT => Heartbeat::decode(&packet).map(|it| self.echo(id, it)),
            packet::LEASE => LearnerMessage::decode(id, sid, packet)
                .map(|message| self.messages_for_pipeline.push(message)),
            packet::PING => return self.on_ping_reply(main, packet.zxid),
            _ => Ok(()),
        };
        if let Err(error) = result {
            self.close(main, &error.to_string());
        }
    }

    fn echo(&mut self, id: LinkId, mut heartbeat: Heartbeat) {
        let now = self.now;
        if let Some((_, link)) = self.owner_of(id) {
            link.heartbeat = Some((id, heartbeat));
            heartbeat.is_lagging = link.is_lagging(now);
        }
        heartbeat.grace_ms = self.common_grace_ms();
        heartbeat.is_unreachable = self.unreachable_learners.contains(&heartbeat.learner);
        (self.out.send).push((id, Outgoing::Packet(heartbeat.encode())));
    }
}
