//! Transfers the leadership to a server that the operator has chosen.
//!
//! Votes compare zxids before server ids, so the target wins the election if it alone has the last
//! transaction. The leader proposes two transactions without effect:
//!
//! 1. The *probe* goes to all followers, while writes continue. The target must log it about as soon
//!    as a quorum does. An absolute limit would reject every target of a distant leader.
//! 2. The *last transaction* goes only to the target, while writes wait. The leader resigns when the
//!    target has logged it. Otherwise the leader sends it to the others too, and continues.
//!
//! Safety does not depend on this module: its result is the state after a leader has crashed during
//! a broadcast.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ServerId, SessionId, Xid, Zxid};
use zkd_proto::log;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{ErrorTxn, Txn, TxnHeader, TxnRecord};
use zkd_proto::time::Instant;

use super::Leading;
use crate::election::timing::FINALIZE_WAIT_MS;
use crate::peer::{PeerCore, TransferError};
use crate::zab::{Proposal, TRANSFER_TIMEOUT_MS};

/// A leader transfer in progress.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    target: ServerId,
    step: TransferStep,
    /// The newest transaction of this transfer.
    zxid: Zxid,
    /// When the current step fails.
    pub(super) step_deadline: Instant,
    /// When the requester stops waiting.
    deadline: Instant,
}

#[derive(Clone, Copy)]
enum TransferStep {
    /// The probe waits for a quorum.
    ProbeProposed { at: Instant },
    /// The probe is committed, and waits for the target.
    ProbeCommitted { latency_ms: u64 },
    /// The last transaction waits for the target, and those up to `after` for a quorum.
    LastProposed { after: Zxid },
}

impl Transfer {
    /// Returns true if nothing may be proposed, because the target must stay ahead.
    pub(super) fn is_blocking_writes(&self) -> bool {
        matches!(self.step, TransferStep::LastProposed { .. })
    }

    fn enter(&mut self, step: TransferStep, step_deadline: Instant) {
        self.step = step;
        self.step_deadline = step_deadline.min(self.deadline);
    }
}

impl Leading {
    pub(in crate::peer) fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    /// See [`QuorumPeer::transfer_to`](crate::peer::QuorumPeer::transfer_to).
    pub(in crate::peer) fn begin_transfer(
        &mut self,
        core: &mut PeerCore,
        target: ServerId,
        timeout_ms: u32,
    ) -> Result<(), TransferError> {
        if !self.serving {
            return Err(TransferError::NotLeader);
        }
        if self.is_transferring() || self.zab.step_down_reason().is_some() {
            return Err(TransferError::Busy);
        }

        core.transfer_error = None;
        if core.config.my_id == Some(target) {
            return Ok(());
        }

        self.check_target(core, target)?;
        let probe = self.prepare_empty_txn(core)?;
        let now = core.now.instant;
        let deadline = now + u64::from(timeout_ms);
        self.transfer = Some(Transfer {
            target,
            step: TransferStep::ProbeProposed { at: now },
            zxid: probe.zxid,
            step_deadline: deadline,
            deadline,
        });
        self.zab.propose(probe);
        Ok(())
    }

    /// Continues the transfer after an input, or abandons it.
    #[cold]
    pub(super) fn advance_transfer(&mut self, core: &mut PeerCore) {
        let Some(transfer) = self.transfer.take().filter(|_| !self.zab.is_over()) else {
            return;
        };

        match self.take_transfer_steps(core, transfer) {
            Ok(unfinished) => self.transfer = unfinished,
            Err(error) => {
                self.zab.resume_broadcast();
                core.transfer_error = Some(error);
            }
        }
    }

    /// Takes the steps that are due. Returns `None` once the leader steps down.
    fn take_transfer_steps(
        &mut self,
        core: &PeerCore,
        mut transfer: Transfer,
    ) -> Result<Option<Transfer>, TransferError> {
        let now = core.now.instant;
        let target = transfer.target;
        self.check_target(core, target)?;

        if let TransferStep::ProbeProposed { at } = transfer.step
            && transfer.zxid <= self.zab.last_committed()
        {
            let latency_ms = now - at;
            let step = TransferStep::ProbeCommitted { latency_ms };
            transfer.enter(step, now + TRANSFER_TIMEOUT_MS);
        }

        // Followers that can elect a leader by themselves wait only this long for the target's vote.
        if matches!(transfer.step, TransferStep::ProbeCommitted { .. })
            && self.has_quorum_of_other_followers(core, &transfer)
        {
            transfer.step_deadline = transfer.step_deadline.min(now + FINALIZE_WAIT_MS);
        }

        let is_logged = self.zab.has_logged(target, transfer.zxid);
        let is_due = transfer.step_deadline <= now;
        match transfer.step {
            TransferStep::LastProposed { after }
                if is_logged && (is_due || after <= self.zab.last_committed()) =>
            {
                log::info!("transferring leadership to server {target}");
                self.zab.step_down_for(now, target);
                return Ok(None);
            }
            _ if transfer.deadline <= now => return Err(TransferError::TimedOut),
            TransferStep::ProbeCommitted { latency_ms } if is_logged => {
                let after = self.zab.last_proposed();
                let last = self.prepare_empty_txn(core)?;
                transfer.zxid = last.zxid;
                self.zab.propose_to(target, last);

                // No ACK can reach a distant leader sooner than a write commits.
                let limit_ms = TRANSFER_TIMEOUT_MS.max(2 * latency_ms);
                transfer.enter(TransferStep::LastProposed { after }, now + limit_ms);
            }
            _ if is_due => return Err(TransferError::Behind),
            _ => {}
        }
        Ok(Some(transfer))
    }

    /// Returns true if a quorum without this server and the target has logged the probe.
    fn has_quorum_of_other_followers(&self, core: &PeerCore, transfer: &Transfer) -> bool {
        core.config.view.verifier().is_quorum(|sid| {
            let is_other = sid != transfer.target && Some(sid) != core.config.my_id;
            is_other && self.zab.has_logged(sid, transfer.zxid)
        })
    }

    /// Fails if `target` cannot lead, or the next leader is being chosen in another way.
    fn check_target(&self, core: &PeerCore, target: ServerId) -> Result<(), TransferError> {
        if core.config.next_view.is_some() || self.zab.step_down_reason().is_some() {
            return Err(TransferError::Busy);
        }

        let view = &core.config.view;
        if view.server(target).is_none() {
            return Err(TransferError::UnknownServer);
        }
        if view.is_observer(target) {
            return Err(TransferError::Observer);
        }
        if !view.may_lead(target) {
            return Err(TransferError::NoWeight);
        }

        if !self.zab.is_serving_follower(target) {
            return Err(TransferError::NotFollowing);
        }
        let health = self
            .zab
            .learner_health()
            .find(|health| health.sid == target);
        let heartbeat = health.and_then(|health| health.heartbeat);
        if heartbeat.is_some_and(|heartbeat| heartbeat.is_disk_stalled) {
            return Err(TransferError::DiskStalled);
        }
        if self.zab.unreachable_learners.contains(&target) {
            return Err(TransferError::Unreachable);
        }
        Ok(())
    }

    /// Returns the next proposal: an error transaction of no session, which changes nothing on any
    /// server, including Apache ZooKeeper. The caller must propose it.
    fn prepare_empty_txn(&mut self, core: &PeerCore) -> Result<Proposal, TransferError> {
        let zxid = self
            .next_zxid_or_step_down(core)
            .ok_or(TransferError::Busy)?;
        Ok(self.track_proposal(&TxnRecord {
            header: TxnHeader {
                client_id: SessionId::NONE,
                cxid: Xid(0),
                zxid,
                time: core.now.wall_ms,
                kind: OpCode::Error.code(),
            },
            txn: Txn::Error(ErrorTxn {
                code: ErrorCode::Ok.code(),
            }),
            digest: None,
        }))
    }
}
