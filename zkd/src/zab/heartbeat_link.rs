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
    /// From the learner: it may be left behind by an early election, because its clients have
    /// leases. In the echo: that is true of the leader and of all its learners.
    pub(crate) allows_early_election: bool,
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
        out.bool(self.allows_early_election);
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
            allows_early_election: reader.bool("heartbeat flag")?,
            is_disk_stalled: reader.bool("heartbeat flag")?,
            is_lagging: reader.bool("heartbeat flag")?,
            is_unreachable: reader.bool("heartbeat flag")?,
        })
    }
}

/// What the leader knows about the health of one learner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LearnerHealth {
    pub(crate) sid: ServerId,
    pub(crate) has_heartbeat_link: bool,
    pub(crate) is_disk_stalled: bool,
    pub(crate) is_lagging: bool,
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
    /// Returns the health of the learners that serve clients.
    pub(crate) fn learner_health(&self) -> impl Iterator<Item = LearnerHealth> {
        self.learners_with_clients().map(|link| LearnerHealth {
            sid: link.sid,
            has_heartbeat_link: link.heartbeat.is_some(),
            is_disk_stalled: link.heartbeat.is_some_and(|(_, last)| last.is_disk_stalled),
            is_lagging: link.is_lagging(self.now),
        })
    }

    fn learners_with_clients(&self) -> impl Iterator<Item = &LearnerLink> {
        (self.links.values()).filter(|link| link.was_sent(FeedStage::UpToDate))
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
            packet::HEARTBEAT => Heartbeat::decode(&packet).map(|heartbeat| {
                self.echo(id, heartbeat);
            }),
            packet::LEASE => LearnerMessage::decode(id, sid, packet)
                .map(|message| self.messages_for_pipeline.push(message)),
            packet::PING => return self.on_ping_reply(main, packet.zxid),
            _ => Ok(()),
        };
        if let Err(error) = result {
            self.close(main, &error.to_string());
        }
    }

    /// Responds to a heartbeat. A learner without leases would keep serving a session that an early
    /// successor expires, so its presence keeps the whole ensemble at Apache's timing.
    fn echo(&mut self, id: LinkId, mut heartbeat: Heartbeat) {
        let now = self.now;
        if let Some((_, link)) = self.owner_of(id) {
            link.heartbeat = Some((id, heartbeat));
            heartbeat.is_lagging = link.is_lagging(now);
        }
        let allows = |link: &LearnerLink| {
            (link.heartbeat).is_some_and(|(_, last)| last.allows_early_election)
        };
        heartbeat.allows_early_election =
            self.allows_early_election && self.learners_with_clients().all(allows);
        heartbeat.is_unreachable = self.unreachable_learners.contains(&heartbeat.learner);
        (self.out.send).push((id, Outgoing::Packet(heartbeat.encode())));
    }
}
