//! The leader's handling of requests from its own clients and from learners, up to the proposal.
//!
//! Invariant: a session's writes, `sync` requests and moves are processed in arrival order. Otherwise a
//! write from a session's old connection could be applied after one from its new connection. During
//! a reconfiguration, a step-down or congestion, they all wait in one queue. Each server stops
//! reading from clients with too many requests in flight, which slows the writers down.

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::ReconfigRequest;
use zkd_proto::record::txn::{SetDataTxn, Txn, TxnHeader, TxnRecord};
use zkd_proto::{log, path};
use zkd_state::pipeline::{Origin, Request};
use zkd_state::quorum::{ReconfigError, ReconfigRules};
use zkd_state::session::Owner;

use super::Leading;
use super::transfer::Transfer;
use crate::peer::PeerCore;
use crate::peer::txn_source::TxnSource;
use crate::zab::leader::SyncRequestOrigin;
use crate::zab::{LearnerMessage, LearnerRequest, Proposal, Revalidation};

/// Maximum number of queued requests; beyond it, the leader resigns. Each server's own limit on
/// outstanding requests is far lower.
const BACKLOG_MAX: usize = 1 << 20;

/// A request that the leader must process in arrival order.
pub(super) enum LeaderRequest {
    Write(Request),
    /// A reconfiguration, and whether another one was pending when it arrived.
    Reconfig(Request, bool),
    Sync(SyncRequestOrigin),
    /// A client of this server resumes its session, with this timeout in ms.
    ResumeLocalSession(SessionId, i32),
    /// A client of a learner resumes its session.
    Revalidate(Revalidation),
}

impl LeaderRequest {
    /// Returns the session if this request resumes one.
    fn resumed_session(&self) -> Option<SessionId> {
        match self {
            Self::ResumeLocalSession(session, _) => Some(*session),
            Self::Revalidate(request) => Some(request.session),
            _ => None,
        }
    }

    /// Returns true if this request must be processed before `session` is resumed.
    fn precedes_resumption_of(&self, session: SessionId) -> bool {
        match self {
            Self::Write(request) | Self::Reconfig(request, _) => request.session == session,
            Self::Sync(_) => false,
            Self::ResumeLocalSession(..) | Self::Revalidate(_) => true,
        }
    }
}

impl Leading {
    pub(super) fn on_request(&mut self, core: &mut PeerCore, request: Request) {
        let work = match (request.op, request.origin) {
            (OpCode::Sync, Origin::Local(conn)) => {
                LeaderRequest::Sync(SyncRequestOrigin::Local(conn))
            }
            (OpCode::Sync, _) => return,
            (OpCode::Reconfig, _) => {
                LeaderRequest::Reconfig(request, core.config.next_view.is_some())
            }
            _ => LeaderRequest::Write(request),
        };
        self.process_or_queue(core, work);
    }

    /// Processes the requests in the learner packet that just arrived. This must happen before any
    /// later input, which could move the session to another server.
    pub(super) fn on_learner_messages(&mut self, core: &mut PeerCore) {
        while let Some(message) = self.zab.pop_message() {
            match message {
                // A correct learner sends no request before UPTODATE, which requires an established
                // epoch.
                _ if !self.serving => {}
                LearnerMessage::Request(request) => self.on_learner_request(core, request),
                LearnerMessage::Revalidation(request) => {
                    self.process_or_queue(core, LeaderRequest::Revalidate(request))
                }
                LearnerMessage::Lease(link, entries) => self.on_lease_packet(core, link, entries),
                LearnerMessage::Detached(sid, sessions) => {
                    self.on_detached(Owner::Learner(sid), &sessions)
                }
            }
        }
    }

    fn on_learner_request(&mut self, core: &mut PeerCore, request: LearnerRequest) {
        let link = request.link;
        let op = request.op;
        match OpCode::from_code(op) {
            Some(OpCode::Sync) => {
                self.process_or_queue(core, LeaderRequest::Sync(SyncRequestOrigin::Learner(link)))
            }
            Some(op) if op.is_write() => {
                let request = Request {
                    session: request.session,
                    cxid: request.cxid,
                    op,
                    payload: request.payload,
                    ids: request.ids,
                    origin: Origin::Learner(request.sid),
                };
                self.on_request(core, request);
            }
            _ => log::warn!(
                link = link.0,
                op,
                "ignoring a request forwarded by a learner: the operation is not a write"
            ),
        }
    }

    /// Processes a request now, or queues it while nothing may be proposed. A reconnect never waits
    /// for congestion, because its session would expire meanwhile.
    pub(super) fn process_or_queue(&mut self, core: &mut PeerCore, work: LeaderRequest) {
        let is_next = match work.resumed_session() {
            Some(session) => {
                let mut queued = self.backlog.iter();
                let last = queued.rposition(|queued| queued.precedes_resumption_of(session));
                (0..last.map_or(0, |index| index + 1)).all(|_| self.process_oldest(core))
            }
            None => self.backlog.is_empty() && !self.zab.is_congested(),
        };
        match self.next_zxid_or_step_down(core).filter(|_| is_next) {
            Some(zxid) => self.process(core, work, zxid),
            None if self.backlog.len() < BACKLOG_MAX => self.backlog.push_back(work),
            None => self.zab.resign("too many requests are waiting"),
        }
    }

    pub(super) fn drain_backlog(&mut self, core: &mut PeerCore) {
        while !self.backlog.is_empty() && !self.zab.is_congested() && self.process_oldest(core) {}
    }

    /// Processes the oldest queued request. Returns false if nothing may be proposed.
    fn process_oldest(&mut self, core: &mut PeerCore) -> bool {
        let Some(zxid) = self.next_zxid_or_step_down(core) else {
            return false;
        };
        if let Some(work) = self.backlog.pop_front() {
            self.process(core, work, zxid);
        }
        true
    }

    /// Returns the zxid for the next transaction, or `None` during a reconfiguration, a step-down or
    /// the last step of a transfer. Starts a step-down if the epoch has no zxid left.
    pub(super) fn next_zxid_or_step_down(&mut self, core: &PeerCore) -> Option<Zxid> {
        if core.config.next_view.is_some()
            || self.zab.step_down_reason().is_some()
            || self
                .transfer
                .as_ref()
                .is_some_and(Transfer::is_blocking_writes)
        {
            return None;
        }
        let zxid = self.zab.next_zxid();
        if zxid.is_none() {
            self.zab.on_zxids_exhausted();
        }
        zxid
    }

    /// Processes a request. `zxid` is available if the request needs a transaction.
    fn process(&mut self, core: &mut PeerCore, work: LeaderRequest, zxid: Zxid) {
        match work {
            LeaderRequest::Write(request) => {
                let mut record = self.source.prepare(core, &request, zxid);
                self.fail_as_moved_if_not_owner(&request, &mut record);
                self.propose(&record);
            }
            LeaderRequest::Reconfig(request, is_second) => {
                self.reconfigure(core, &request, is_second, zxid)
            }
            LeaderRequest::Sync(from) => self.zab.queue_sync_request(from),
            LeaderRequest::ResumeLocalSession(session, timeout_ms) => {
                self.on_local_reconnect(core, session, timeout_ms, zxid)
            }
            LeaderRequest::Revalidate(request) => self.revalidate(core, request, zxid),
        }
    }

    /// Proposes a reconfiguration, or an error transaction if it is rejected. A request that
    /// arrived while another one was pending is rejected, because it was based on a configuration
    /// that has since been replaced.
    fn reconfigure(&mut self, core: &mut PeerCore, request: &Request, overlaps: bool, zxid: Zxid) {
        let validate = |rules: ReconfigRules, change: &_| {
            if overlaps {
                return Err(ReconfigError {
                    code: ErrorCode::ReconfigInProgress,
                    why: "another reconfiguration was in progress".to_owned(),
                });
            }
            rules.next_view(&core.config.view, change, zxid, |rule| {
                self.zab.has_synced_quorum(rule)
            })
        };

        let tree = core.server.tree().read();
        let TxnSource { prep, sessions, .. } = &mut self.source;
        let (mut record, next) =
            prep.prepare_reconfig(&tree, sessions, request, zxid, core.now, validate);
        drop(tree);

        self.fail_as_moved_if_not_owner(request, &mut record);
        let proposal = self.track_proposal(&record);
        core.set_next_view(next.clone());
        match next {
            Some(next) => self.zab.propose_view(proposal, next),
            None => self.zab.propose(proposal),
        }
    }

    /// See [`QuorumPeer::propose_reconfig`](crate::peer::QuorumPeer::propose_reconfig).
    pub(in crate::peer) fn propose_own_reconfig(
        &mut self,
        core: &mut PeerCore,
        request: &ReconfigRequest,
    ) -> Result<(), ReconfigError> {
        let Some(rules) = core.config.prep.reconfig.filter(|_| self.serving) else {
            return Ok(());
        };
        let Some(zxid) = self.next_zxid_or_step_down(core) else {
            return Ok(());
        };

        let is_synced = |rule: &_| self.zab.has_synced_quorum(rule);
        let next = rules.next_view(&core.config.view, request, zxid, is_synced)?;

        let proposal = self.track_proposal(&TxnRecord {
            header: TxnHeader {
                client_id: SessionId::NONE,
                cxid: Xid(0),
                zxid,
                time: core.now.wall_ms,
                kind: OpCode::Reconfig.code(),
            },
            txn: Txn::SetData(SetDataTxn {
                path: path::CONFIG.to_owned(),
                data: Some(Bytes::copy_from_slice(next.text().as_bytes())),
                version: -1,
            }),
            digest: None,
        });

        core.set_next_view(Some(next.clone()));
        self.zab.propose_view(proposal, next);
        Ok(())
    }

    /// Encodes `record` as a proposal, and records it as the latest transaction of its session.
    pub(super) fn track_proposal(&mut self, record: &TxnRecord) -> Proposal {
        let proposal = self.source.encoder.encode(record);
        self.source
            .sessions
            .record_txn(record.header.client_id, proposal.zxid);
        proposal
    }
}
