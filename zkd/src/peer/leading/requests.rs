//! The leader's handling of requests from its own clients and from learners, up to the proposal.
//!
//! Invariant: writes, `sync` requests and session moves are processed in arrival order. Otherwise a
//! write from a session's old connection could be applied after one from its new connection. During
//! a reconfiguration or a step-down, they all wait in one queue.

use bytes::Bytes;

use super::Leading;
use crate::error::ErrorCode;
use crate::ids::{SessionId, Zxid};
use crate::jute::Record;
use crate::peer::Core;
use crate::pipeline::{Origin, Request};
use crate::quorum::{ReconfigRules, Refusal};
use crate::record::opcode::OpCode;
use crate::record::txn::TxnRecord;
use crate::zab::leader::SyncFrom;
use crate::zab::{Asked, LearnerRequest, Proposal, Revalidation};

/// Maximum number of queued requests; beyond it, the leader resigns. Each server's own limit on
/// outstanding requests is far lower.
const BACKLOG_MAX: usize = 1 << 20;

/// A request that the leader must process in arrival order.
pub(super) enum Work {
    Write(Request),
    /// A reconfiguration, and whether another one was pending when it arrived.
    Reconfig(Request, bool),
    Sync(SyncFrom),
    /// A client of this server resumes its session, with this timeout in ms.
    Attach(SessionId, i32),
    /// A client of a learner resumes its session.
    Revalidate(Revalidation),
}

impl Leading {
    pub(super) fn on_request(&mut self, core: &mut Core, request: Request) {
        let work = match (request.op, request.origin) {
            (OpCode::Sync, Origin::Local(conn)) => Work::Sync(SyncFrom::Local(conn)),
            (OpCode::Sync, _) => return,
            (OpCode::Reconfig, _) => Work::Reconfig(request, core.config.next_view.is_some()),
            _ => Work::Write(request),
        };
        self.take_up(core, work);
    }

    /// Processes the requests in the learner packet that just arrived. This must happen before any
    /// later input, which could move the session to another server.
    pub(super) fn answer_learner(&mut self, core: &mut Core) {
        for asked in self.zab.take_asked() {
            match asked {
                // A correct learner sends no request before UPTODATE, which requires an established
                // epoch.
                _ if !self.serving => {}
                Asked::Request(request) => self.on_learner_request(core, request),
                Asked::Revalidation(question) => self.take_up(core, Work::Revalidate(question)),
                Asked::Lease(link, entries) => self.renew(core, link, entries),
            }
        }
    }

    fn on_learner_request(&mut self, core: &mut Core, request: LearnerRequest) {
        let LearnerRequest {
            link,
            sid,
            session,
            cxid,
            op,
            payload,
            ids,
        } = request;
        match OpCode::from_code(op) {
            Some(OpCode::Sync) => self.take_up(core, Work::Sync(SyncFrom::Learner(link))),
            Some(op) if op.is_write() => {
                let request = Request {
                    session,
                    cxid,
                    op,
                    payload,
                    ids: ids.into(),
                    origin: Origin::Learner(sid),
                };
                self.on_request(core, request);
            }
            _ => tracing::warn!(
                link = link.0,
                op,
                "ignoring a request forwarded by a learner: the operation is not a write"
            ),
        }
    }

    /// Processes a request now, or queues it while nothing may be proposed.
    pub(super) fn take_up(&mut self, core: &mut Core, work: Work) {
        match self.free_zxid(core) {
            Some(zxid) => self.judge(core, work, zxid),
            None if self.backlog.len() < BACKLOG_MAX => self.backlog.push_back(work),
            None => self
                .zab
                .resign("too many requests are waiting for a reconfiguration or leader change"),
        }
    }

    pub(super) fn work_off_backlog(&mut self, core: &mut Core) {
        for work in std::mem::take(&mut self.backlog) {
            self.take_up(core, work);
        }
    }

    /// Returns the zxid for the next transaction, or `None` during a reconfiguration or step-down.
    /// Starts a step-down if the epoch has no zxid left.
    fn free_zxid(&mut self, core: &Core) -> Option<Zxid> {
        if core.config.next_view.is_some() || self.zab.ending().is_some() {
            return None;
        }
        let zxid = self.zab.next_zxid();
        if zxid.is_none() {
            self.zab.on_unnumbered();
        }
        zxid
    }

    /// Processes a request. `zxid` is available if the request needs a transaction.
    fn judge(&mut self, core: &mut Core, work: Work, zxid: Zxid) {
        match work {
            Work::Write(request) => {
                self.prep.set_full(core.server.is_full());
                let tree = core.server.tree().read();
                let mut record =
                    self.prep
                        .prepare(&tree, &mut self.sessions, &request, zxid, core.now);
                self.mark_if_moved(&request, &mut record);
                let proposal = self.proposal(record);
                self.zab.propose(proposal);
            }
            Work::Reconfig(request, is_second) => self.reconfigure(core, &request, is_second, zxid),
            Work::Sync(from) => self.zab.sync(from),
            Work::Attach(session, timeout_ms) => self.attach(core, session, timeout_ms, zxid),
            Work::Revalidate(request) => self.revalidate(core, request, zxid),
        }
    }

    /// Proposes a reconfiguration, or an error transaction if it is rejected. A request that
    /// arrived while another one was pending is rejected, because it was based on a configuration
    /// that has since been replaced.
    fn reconfigure(&mut self, core: &mut Core, request: &Request, is_second: bool, zxid: Zxid) {
        let judge = |rules: ReconfigRules, asked: &_| {
            if is_second {
                return Err(Refusal {
                    code: ErrorCode::ReconfigInProgress,
                    why: "another reconfiguration was in progress".to_owned(),
                });
            }
            rules.next(&core.config.view, asked, zxid, |rule| {
                self.zab.is_synced(rule)
            })
        };
        let tree = core.server.tree().read();
        let (mut record, next) =
            self.prep
                .prepare_reconfig(&tree, &mut self.sessions, request, zxid, core.now, judge);
        drop(tree);
        self.mark_if_moved(request, &mut record);
        let proposal = self.proposal(record);
        core.expect_view(next.clone());
        match next {
            Some(next) => self.zab.propose_view(proposal, next),
            None => self.zab.propose(proposal),
        }
    }

    /// Encodes `record` as a proposal, and keeps the decoded form until it is committed.
    pub(super) fn proposal(&mut self, record: TxnRecord) -> Proposal {
        let proposal = Proposal {
            zxid: record.header.zxid,
            txn: Bytes::from(record.to_vec()),
        };
        self.prepared.push_back(record);
        proposal
    }
}
