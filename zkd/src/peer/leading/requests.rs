//! What clients ask of a leader, from wherever it comes, up to the proposal.
//!
//! Law kept here: writes, syncs and moves of sessions are judged in the order in which they came. While the ensemble changes or the
//! reign ends they all wait in one queue.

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

/// What may wait. Every server limits what its clients have under way to far less; beyond it the reign is given up.
const BACKLOG_MAX: usize = 1 << 20;

/// One thing that is asked.
pub(super) enum Work {
    Write(Request),
    /// A reconfiguration, and whether another one was under way when it came.
    Reconfig(Request, bool),
    Sync(SyncFrom),
    /// A client of this server comes back with its session, and this timeout in ms.
    Attach(SessionId, i32),
    /// So does a learner's.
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

    /// Takes up what a learner asks, right after it came: before anything that comes later, of whatever server, moves
    /// its session.
    pub(super) fn answer_learner(&mut self, core: &mut Core) {
        for asked in self.zab.take_asked() {
            match asked {
                // A learner asks for nothing before its UPTODATE, and that leaves an established epoch.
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
                "a learner forwarded an operation that is no write; ignored"
            ),
        }
    }

    pub(super) fn take_up(&mut self, core: &mut Core, work: Work) {
        match self.free_zxid(core) {
            Some(zxid) => self.judge(core, work, zxid),
            None if self.backlog.len() < BACKLOG_MAX => self.backlog.push_back(work),
            None => self
                .zab
                .resign("too many requests wait for a change of the ensemble"),
        }
    }

    pub(super) fn work_off_backlog(&mut self, core: &mut Core) {
        for work in std::mem::take(&mut self.backlog) {
            self.take_up(core, work);
        }
    }

    /// The zxid of the next txn, if one may be proposed now.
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

    fn reconfigure(&mut self, core: &mut Core, request: &Request, is_second: bool, zxid: Zxid) {
        let judge = |rules: ReconfigRules, asked: &_| {
            if is_second {
                return Err(Refusal {
                    code: ErrorCode::ReconfigInProgress,
                    why: "another change was under way".to_owned(),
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

    /// Keeps a txn until it is committed.
    pub(super) fn proposal(&mut self, record: TxnRecord) -> Proposal {
        let proposal = Proposal {
            zxid: record.header.zxid,
            txn: Bytes::from(record.to_vec()),
        };
        self.prepared.push_back(record);
        proposal
    }
}
