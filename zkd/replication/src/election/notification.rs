//! Notifications, the messages of the election port, and their wire format.
//!
//! Invariants: decoding never panics and rejects exactly the messages that Apache skips; encoding
//! writes the current layout. The election port handles the length prefix. Apache counterparts:
//! `FastLeaderElection.WorkerReceiver` and `buildMsg`.

use std::sync::Arc;

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Writer};

/// A vote for a candidate, with the candidate's history and the election round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The candidate's id.
    pub leader: ServerId,
    /// The candidate's last zxid.
    pub zxid: Zxid,
    /// The round (logical clock) of the election in which the vote was cast.
    pub election_epoch: i64,
    /// The candidate's `currentEpoch`. Once the leader is established, the epoch that it leads.
    pub peer_epoch: Epoch,
}

/// What a vote states about its candidate. The wire format has no field for this, and encodes it in
/// special ids, zxids and epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteKind {
    /// The candidate has transactions and an intact tree.
    Intact,
    /// The candidate's tree failed the digest check. Its peer epoch is below the epoch of its zxid.
    Diverged,
    /// The candidate has joined an ensemble that had no transactions.
    Unused,
    /// The candidate has neither transactions nor an epoch. It is new, or its disk was wiped.
    Empty,
    /// The sender may lack transactions that it acknowledged, or is kept out of the ensemble.
    Abstaining,
    /// The sender does not want to lead, and supports no candidate yet.
    StandingBack,
    /// The sender is an observer, or not a member.
    NonVoter,
}

impl Vote {
    pub(super) fn kind(&self) -> VoteKind {
        match self.zxid {
            Zxid::NONE if self.leader == ServerId::NONE => VoteKind::StandingBack,
            Zxid::NONE => VoteKind::Abstaining,
            Zxid::ZERO if self.peer_epoch == Epoch(0) => VoteKind::Empty,
            Zxid::ZERO => VoteKind::Unused,
            zxid if zxid < Zxid::ZERO => VoteKind::NonVoter,
            zxid if zxid.epoch().0 > 0 && self.peer_epoch < zxid.epoch() => VoteKind::Diverged,
            _ => VoteKind::Intact,
        }
    }

    /// Returns the vote of the same round with which a server stands back.
    pub(super) fn standing_back(self) -> Self {
        Self {
            leader: ServerId::NONE,
            zxid: Zxid::NONE,
            ..self
        }
    }

    pub(super) fn has_candidate(&self) -> bool {
        self.has_candidate_with_data() || self.has_candidate_without_data()
    }

    pub(super) fn has_candidate_with_data(&self) -> bool {
        matches!(self.kind(), VoteKind::Intact | VoteKind::Diverged)
    }

    pub(super) fn has_candidate_without_data(&self) -> bool {
        matches!(self.kind(), VoteKind::Unused | VoteKind::Empty)
    }

    pub(super) fn is_diverged(&self) -> bool {
        self.kind() == VoteKind::Diverged
    }

    pub(super) fn is_abstention(&self) -> bool {
        self.kind() == VoteKind::Abstaining
    }

    pub(super) fn is_standing_back(&self) -> bool {
        self.kind() == VoteKind::StandingBack
    }
}

/// Election message that carries the sender's state and vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The sender's state; never [`ServerState::Standalone`].
    pub state: ServerState,
    /// The sender's vote.
    pub vote: Vote,
    /// Format version. 2 is used since ZooKeeper 3.5, and 1 has no configuration. 0 stands for the
    /// 28- and 40-byte formats of 3.4, whose votes are matched less strictly.
    pub version: i32,
    /// Canonical text of the sender's committed configuration, in format 2.
    pub config: Option<Arc<str>>,
}

/// The format version that zkd sends.
const VERSION: i32 = 2;

impl Notification {
    /// Creates a notification in the current format.
    #[must_use]
    pub fn new(state: ServerState, vote: Vote, config: Arc<str>) -> Self {
        Self {
            state,
            vote,
            version: VERSION,
            config: Some(config),
        }
    }

    /// Returns the payload of an election frame, without the length prefix.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let config = self.config.as_deref().unwrap_or_default();
        let mut bytes = Vec::with_capacity(44 + config.len());
        let mut out = Writer::new(&mut bytes);
        out.int(match self.state {
            ServerState::Following => 1,
            ServerState::Leading => 2,
            ServerState::Observing => 3,
            ServerState::Looking | ServerState::Standalone => 0,
        });
        out.long(self.vote.leader.0);
        out.long(self.vote.zxid.0);
        out.long(self.vote.election_epoch);
        out.long(self.vote.peer_epoch.0);
        out.int(self.version);
        if self.version > 1 {
            out.string(config);
        }
        bytes
    }

    /// Decodes the payload of an election frame.
    ///
    /// Accepts 28 bytes (the peer epoch is taken from the zxid), 40 bytes (the version field is
    /// ignored), and 44 bytes or more. The 36-byte format of some 3.4 releases lacks a field and is
    /// rejected, as in Apache. Bytes after the configuration are ignored.
    ///
    /// # Errors
    /// Returns an error that names the missing or invalid field. The caller should skip the message
    /// and keep the connection.
    pub fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let state = reader.int("notification state")?;
        let leader = ServerId(reader.long("vote leader")?);
        let zxid = Zxid(reader.long("vote zxid")?);
        let election_epoch = reader.long("vote election epoch")?;

        let (peer_epoch, version) = match payload.len() {
            28 => (zxid.epoch(), 0),
            40 => (Epoch(reader.long("vote peer epoch")?), 0),
            _ => (
                Epoch(reader.long("vote peer epoch")?),
                reader.int("notification version")?,
            ),
        };
        let config = if version > 1 {
            Some(reader.str("notification configuration")?.into())
        } else {
            None
        };

        let state = match state {
            0 => ServerState::Looking,
            1 => ServerState::Following,
            2 => ServerState::Leading,
            3 => ServerState::Observing,
            value => {
                return Err(DecodeError::Value {
                    what: "notification state",
                    value: value.into(),
                });
            }
        };

        Ok(Self {
            state,
            vote: Vote {
                leader,
                zxid,
                election_epoch,
                peer_epoch,
            },
            version,
            config,
        })
    }
}
