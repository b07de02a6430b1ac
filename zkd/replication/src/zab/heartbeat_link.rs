//! The leader's side of a learner's *heartbeat link*: a second connection that carries no
//! transactions, so that nothing on it waits behind a backlog or for a disk.
//!
//! A serving zkd learner opens it and sends HEARTBEAT packets, which the leader echoes. The link
//! also carries LEASE packets and the PINGs that confirm the leader. It ends with the learner's
//! main connection. Apache ZooKeeper has no counterpart and never sees it.

use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Writer};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;

use super::feed::FeedStage;
use super::leader::Leader;
use super::learner_handler::{LearnerLink, LinkPhase};
use super::{LearnerMessage, Outgoing};

/// Age in ms of an unacknowledged proposal at which its follower counts as falling behind.
const LAG_WARNING_MS: u64 = 2_000;

/// The time that servers add to every session timeout ([`zkd_state::session::Leases`]). The least value
/// applies to the whole ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaseGrace {
    /// A server would keep serving sessions that an early successor expires, so a silent leader is
    /// replaced only after `syncLimit`.
    NoEarlyElection,
    /// A voter is away. It may return without a grace and be elected, so leases get none.
    VoterAway,
    /// The time in ms.
    Granted(u32),
}

impl LeaseGrace {
    /// Returns the time by which leases are extended, in ms.
    pub(crate) fn ms(self) -> u32 {
        match self {
            Self::NoEarlyElection | Self::VoterAway => 0,
            Self::Granted(ms) => ms,
        }
    }

    pub(crate) fn from_wire(value: u32) -> Self {
        match value {
            0 => Self::NoEarlyElection,
            1 => Self::VoterAway,
            ms => Self::Granted(ms),
        }
    }

    fn to_wire(self) -> u32 {
        match self {
            Self::NoEarlyElection => 0,
            Self::VoterAway => 1,
            Self::Granted(ms) => ms,
        }
    }
}

/// The leader's view of a learner that serves clients.
pub(crate) struct LearnerHealth {
    pub(crate) sid: ServerId,
    /// The last heartbeat, if the learner has a heartbeat link.
    pub(crate) heartbeat: Option<Heartbeat>,
    pub(crate) is_lagging: bool,
    /// Time since its last heartbeat, in ms.
    pub(crate) silence_ms: u64,
}

/// Content of a HEARTBEAT packet and of its echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    /// The learner's clock when it sent the packet.
    pub(crate) sent_at: Instant,
    pub(crate) learner: ServerId,
    /// The sender's lease grace. In the echo: the least grace of the leader and all its learners.
    pub(crate) grace: LeaseGrace,
    /// Set by the learner.
    pub(crate) is_disk_stalled: bool,
    /// Set by the leader: the learner is falling behind.
    pub(crate) is_lagging: bool,
    /// Set by the leader: it cannot connect to the learner's ports.
    pub(crate) is_unreachable: bool,
    /// Set by the leader: see [`Leader::quorum_silence_ms`].
    pub(crate) quorum_silence_ms: u64,
    /// Whether the learner's tree matches the leader's digests, if that is known. In the echo:
    /// whether a quorum's trees have.
    pub(crate) matches_digest: Option<bool>,
    /// Set by the leader: the learner is lagging, and a quorum commits without it.
    pub(crate) is_behind_quorum: bool,
}

impl Heartbeat {
    pub(crate) fn encode(&self) -> QuorumPacket {
        let mut data = Vec::new();
        let mut out = Writer::new(&mut data);
        out.long(self.learner.0);
        out.int(self.grace.to_wire().cast_signed());
        out.bool(self.is_disk_stalled);
        out.bool(self.is_lagging);
        out.bool(self.is_unreachable);
        out.long(self.quorum_silence_ms.cast_signed());
        out.bool(self.matches_digest.is_some());
        out.bool(self.matches_digest == Some(true));
        out.bool(self.is_behind_quorum);
        let sent_at = Zxid(self.sent_at.0.cast_signed());
        QuorumPacket::with_payload(packet::HEARTBEAT, sent_at, data)
    }

    /// Decodes a HEARTBEAT packet. Further bytes are ignored, so that a later version can add some.
    pub(crate) fn decode(packet: &QuorumPacket) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(packet.data.as_deref().unwrap_or_default());
        Ok(Self {
            sent_at: Instant(packet.zxid.0.cast_unsigned()),
            learner: ServerId(reader.long("heartbeat sender")?),
            grace: LeaseGrace::from_wire(reader.int("lease grace")?.cast_unsigned()),
            is_disk_stalled: reader.bool("heartbeat flag")?,
            is_lagging: reader.bool("heartbeat flag")?,
            is_unreachable: reader.bool("heartbeat flag")?,
            // An older zkd omits the remaining fields.
            quorum_silence_ms: reader.long("quorum silence").map_or(0, i64::cast_unsigned),
            matches_digest: match reader.bool("digest flag") {
                Ok(is_known) => is_known.then_some(reader.bool("digest result")?),
                Err(_) => None,
            },
            is_behind_quorum: reader.bool("heartbeat flag").unwrap_or(false),
        })
    }
}

impl LearnerLink {
    pub(super) fn heartbeat_link(&self) -> Option<LinkId> {
        self.heartbeat.map(|(id, _)| id)
    }

    /// Returns true if the learner is falling behind. An observer acknowledges no proposals, so it is
    /// timed by the PINGs, which wait behind its transactions.
    fn is_lagging(&self, now: Instant) -> bool {
        let proposed_at = self.oldest_unacked_proposal.map(|(_, at)| at);
        let pinged_at = self.unanswered_pings.front().map(|ping| ping.sent_at());
        proposed_at
            .or(pinged_at)
            .is_some_and(|since| now - since >= LAG_WARNING_MS)
    }

    /// Returns true if the learner lags although the others do not, unlike while all disks stall.
    pub(super) fn is_behind_quorum(&self, now: Instant, committed: Zxid) -> bool {
        let unacked = self.oldest_unacked_proposal;
        self.is_lagging(now) && unacked.is_none_or(|(zxid, _)| zxid <= committed)
    }
}

impl Leader {
    /// Returns the health of each learner that serves clients.
    pub(crate) fn learner_health(&self) -> impl Iterator<Item = LearnerHealth> {
        self.links
            .values()
            .filter(|link| link.was_sent(FeedStage::UpToDate))
            .map(|link| LearnerHealth {
                sid: link.sid,
                heartbeat: link.heartbeat.map(|(_, last)| last),
                is_lagging: link.is_lagging(self.now),
                silence_ms: self.now - link.heartbeat_at,
            })
    }

    /// Returns the lease grace that every server grants.
    pub(crate) fn common_grace(&self) -> LeaseGrace {
        let is_away = |sid: &ServerId| {
            *sid != self.config.my_id && self.learner_health().all(|it| it.sid != *sid)
        };
        let is_voter_away = self.rule.voters().iter().any(is_away);
        self.learner_health()
            .map(|it| {
                it.heartbeat
                    .map_or(LeaseGrace::NoEarlyElection, |last| last.grace)
            })
            .chain(is_voter_away.then_some(LeaseGrace::VoterAway))
            .fold(self.grace, LeaseGrace::min)
    }

    /// Returns the time in ms since this leader last had heartbeats from a quorum. A follower without
    /// a heartbeat link counts as long as it is connected.
    pub(crate) fn quorum_silence_ms(&self, now: Instant) -> u64 {
        let age_ms = |link: &LearnerLink| link.heartbeat.map_or(0, |_| now - link.heartbeat_at);
        let mut shortest_ms = u64::MAX;
        for ms in [0].into_iter().chain(self.links.values().map(age_ms)) {
            if ms < shortest_ms && self.has_quorum_with(|link| age_ms(link) <= ms) {
                shortest_ms = ms;
            }
        }
        shortest_ms
    }

    /// Returns true if a quorum may still follow this leader. That excludes the voters that have
    /// accepted a later epoch, and those whose heartbeats stopped `limit_ms` ago, on an open or a
    /// closed link.
    pub(crate) fn has_responsive_quorum(&self, now: Instant, limit_ms: u64) -> bool {
        self.has_quorum_with(|link| {
            !link.has_later_epoch
                && (!link.has_sent_heartbeat || now - link.heartbeat_at < limit_ms)
        })
    }

    /// Returns true if `id` is the heartbeat link of a learner.
    pub(crate) fn is_heartbeat_link(&self, id: LinkId) -> bool {
        self.links
            .values()
            .any(|link| link.heartbeat_link() == Some(id))
    }

    /// Returns the learner whose heartbeat link is `id`, with its main connection.
    pub(super) fn owner_of(&mut self, id: LinkId) -> Option<(LinkId, &mut LearnerLink)> {
        let mut links = self.links.iter_mut().map(|(&main, link)| (main, link));
        links.find(|(_, link)| link.heartbeat_link() == Some(id))
    }

    /// Makes a new connection that starts with a HEARTBEAT the heartbeat link of its learner.
    ///
    /// Until then, the learner counted as a server without leases. If that changes the common
    /// grace, the other learners get their last echo again. They would otherwise replace a leader
    /// that falls silent before their next heartbeat only after `syncLimit`.
    pub(super) fn on_first_heartbeat(
        &mut self,
        id: LinkId,
        packet: &QuorumPacket,
    ) -> Result<(), String> {
        let heartbeat = Heartbeat::decode(packet).map_err(|error| error.to_string())?;
        let earlier_grace = self.common_grace();
        let mut links = self.links.values_mut();
        let owner = links
            .find(|link| link.sid == heartbeat.learner && link.phase == LinkPhase::Serving)
            .ok_or("a heartbeat arrived from a server that does not follow this leader")?;
        let replaced = owner.heartbeat.replace((id, heartbeat));
        self.out.close.extend(replaced.map(|(old, _)| old));
        self.links.remove(&id);
        self.on_heartbeat(id, heartbeat);
        if self.common_grace() != earlier_grace {
            let latest = self.links.values().filter_map(|link| link.heartbeat);
            for (other, last) in Vec::from_iter(latest.filter(|(other, _)| *other != id)) {
                self.echo(other, last);
            }
        }
        Ok(())
    }

    /// Handles a packet on a heartbeat link, or on a connection that was closed meanwhile.
    pub(super) fn on_heartbeat_link_packet(&mut self, id: LinkId, packet: QuorumPacket) {
        let Some((main, link)) = self.owner_of(id) else {
            return;
        };
        let sid = link.sid;
        let result = match packet.kind {
            packet::HEARTBEAT => Heartbeat::decode(&packet).map(|it| self.on_heartbeat(id, it)),
            packet::LEASE => LearnerMessage::decode(id, sid, packet)
                .map(|message| self.messages_for_pipeline.push_back(message)),
            packet::PING => return self.on_ping_reply(main, packet.zxid),
            _ => Ok(()),
        };
        if let Err(error) = result {
            self.close(main, &error.to_string());
        }
    }

    fn on_heartbeat(&mut self, id: LinkId, heartbeat: Heartbeat) {
        let now = self.now;
        if let Some((_, link)) = self.owner_of(id) {
            link.heartbeat = Some((id, heartbeat));
            link.heartbeat_at = now;
            link.has_sent_heartbeat = true;
        }
        self.count_digest_results();
        self.echo(id, heartbeat);
    }

    /// Sends `heartbeat` back on the link `id`, with the leader's current state.
    fn echo(&mut self, id: LinkId, mut heartbeat: Heartbeat) {
        let now = self.now;
        let committed = self.last_committed();
        if let Some((_, link)) = self.owner_of(id) {
            heartbeat.is_lagging = link.is_lagging(now);
            heartbeat.is_behind_quorum = link.is_behind_quorum(now, committed);
        }
        heartbeat.grace = self.common_grace();
        heartbeat.quorum_silence_ms = self.quorum_silence_ms(now);
        heartbeat.matches_digest = self.quorum_matches_digest;
        heartbeat.is_unreachable = self.unreachable_learners.contains(&heartbeat.learner);
        self.out
            .send
            .push((id, Outgoing::Packet(heartbeat.encode())));
    }
}
