//! Passes a run of received packets to the role in one step.
//!
//! Under load, almost all packets are PROPOSAL, COMMIT, INFORM or REQUEST. A driver accounts for a
//! run of them once, and each still reaches the handler that [`QuorumPeer::step`] would call.

use zkd_proto::ids::LinkId;
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::time::Now;

use super::{Input, QuorumPeer, Role};

/// The other end of a quorum connection, with this server's id of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketSource {
    /// This server's leader or observer master.
    Leader(LinkId),
    /// A learner of this server.
    Learner(LinkId),
}

impl PacketSource {
    /// Returns the connection.
    pub fn link(self) -> LinkId {
        match self {
            Self::Leader(link) | Self::Learner(link) => link,
        }
    }

    /// Returns the input that reports `packet`.
    pub fn input(self, packet: QuorumPacket) -> Input {
        match self {
            Self::Leader(link) => Input::LeaderPacket(link, packet),
            Self::Learner(link) => Input::LearnerPacket(link, packet),
        }
    }
}

impl QuorumPeer {
    /// Processes the packets of `run` as [`Self::step`] does. Returns early, but not before the
    /// first packet, once [`Self::undelivered_bytes`] has reached `undelivered_max`.
    #[inline]
    pub fn step_run(
        &mut self,
        now: Now,
        source: PacketSource,
        run: impl Iterator<Item = QuorumPacket>,
        undelivered_max: usize,
    ) {
        self.core.now = now;
        for packet in run {
            match (&mut self.role, source) {
                (Role::Learner(role), PacketSource::Leader(link)) if link == role.link => {
                    role.on_packet(&mut self.core, packet);
                }
                (Role::Leading(role), PacketSource::Learner(link)) => {
                    role.on_packet(&mut self.core, link, packet);
                }
                _ => self.step(now, source.input(packet)),
            }
            if self.undelivered_bytes() >= undelivered_max {
                return;
            }
        }
    }
}
