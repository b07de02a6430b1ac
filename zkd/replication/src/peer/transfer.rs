//! Requests a leader transfer to a chosen server, and reports its outcome. The leader's steps are in
//! `peer::leading::transfer`. Apache ZooKeeper has no counterpart.

use std::fmt;
use std::task::Poll;

use zkd_proto::ids::ServerId;
use zkd_proto::time::Now;

use super::{QuorumPeer, Role};
use crate::zab::ZabPhase;

/// Reason why the leadership was not transferred to the target. The leader keeps its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This server is not an established leader.
    NotLeader,
    /// A reconfiguration, another transfer or a step-down is in progress.
    Busy,
    /// The target is not in the member list.
    UnknownServer,
    /// The target is an observer.
    Observer,
    /// The target has weight 0.
    NoWeight,
    /// The target is not a synchronized follower.
    NotFollowing,
    /// The target reports a stalled disk.
    DiskStalled,
    /// The leader cannot connect to the target's ports.
    Unreachable,
    /// The target has not acknowledged a transaction in time.
    Behind,
    /// No quorum has acknowledged a transaction within the requester's timeout.
    TimedOut,
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotLeader => "this server is not the leader; run the command on the leader",
            Self::Busy => "a reconfiguration or another transfer is in progress; try again",
            Self::UnknownServer => "the target is not a member; use the N of a server.N line",
            Self::Observer => "the target is an observer; choose a voter",
            Self::NoWeight => "the target has weight 0; choose another voter",
            Self::NotFollowing => {
                "the target is down or still synchronizing; check it with `zkd status`"
            }
            Self::DiskStalled => "the target's disk is stalled; check its volumes",
            Self::Unreachable => {
                "the leader cannot connect to the target's quorum and election ports; check the \
                 firewall"
            }
            Self::Behind => {
                "the target is behind: it has acknowledged a transaction much later than a quorum; \
                 try again, because a lost packet causes that too, or check its disk, CPU and link"
            }
            Self::TimedOut => {
                "timed out waiting for the followers to acknowledge a transaction; raise --timeout, \
                 or omit --to"
            }
        })
    }
}

impl QuorumPeer {
    /// Starts transferring the leadership to `target`, which may take up to `timeout_ms`. Does
    /// nothing if this server is the target and leads. Call [`Self::ready`] afterwards, and
    /// [`Self::poll_transfer`] for the outcome.
    ///
    /// # Errors
    /// If this server does not lead, or `target` is known to be unable to lead.
    pub fn transfer_to(
        &mut self,
        now: Now,
        target: ServerId,
        timeout_ms: u32,
    ) -> Result<(), TransferError> {
        self.core.now = now;
        match &mut self.role {
            Role::Leading(role) => role.begin_transfer(&mut self.core, target, timeout_ms),
            _ => Err(TransferError::NotLeader),
        }
    }

    /// Returns the outcome of the last transfer that [`Self::transfer_to`] has started. `Ok` means
    /// that this server gives up the leadership; [`Self::established_leader`] shows who has won it.
    pub fn poll_transfer(&self) -> Poll<Result<(), TransferError>> {
        match &self.role {
            Role::Leading(role) if role.is_transferring() => Poll::Pending,
            _ => Poll::Ready(self.core.transfer_error.map_or(Ok(()), Err)),
        }
    }

    /// Returns the leader whose epoch is known to be established. A server with slow links receives
    /// that leader's announcement long before it has joined it.
    #[must_use]
    pub fn established_leader(&self) -> Option<ServerId> {
        if self.zab_phase() == ZabPhase::Broadcast {
            return self.leader();
        }
        self.core.election.as_ref()?.announced_leader()
    }
}
