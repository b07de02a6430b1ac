//! Observers behind followers (`observerMasterPort`): which follower an observer goes to, and what that hands on.
//!
//! Law kept here: a leader takes a follower and all its observers for one server, so it cannot refuse a write from a
//! connection that its session has left for another of them. The follower does; Apache's does not.

use super::Learning;
use super::questions::Asker;
use crate::event::ServerState;
use crate::ids::{LinkId, ServerId, SessionId};
use crate::peer::lease::{LEASE_PROBE, probe_argument};
use crate::peer::{Control, Core, Envelope, Input};
use crate::record::opcode::OpCode;
use crate::zab::{Asked, LearnerRequest};

impl Core {
    /// The follower that an observer asks next. When none has taken it, it goes to the leader itself.
    pub(super) fn next_master(&mut self, state: ServerState, leader: ServerId) -> Option<ServerId> {
        let voters = self.config.view.verifier().voters().iter().copied();
        let followers: Vec<_> = voters.filter(|sid| *sid != leader).collect();
        let (turn, refusals) = self.masters;
        if state != ServerState::Observing || !self.has_masters() || refusals >= followers.len() {
            self.masters.1 = 0;
            return None;
        }
        self.masters = (turn + 1, refusals + 1);
        let own = usize::from(self.config.my_id?.0.to_le_bytes()[0]);
        Some(followers[(own + turn) % followers.len()])
    }

    fn has_masters(&self) -> bool {
        self.server.options().modes.observer_master_port != 0
    }
}

impl Learning {
    pub(in crate::peer) fn takes_observers(&self, core: &Core) -> bool {
        self.serving && self.state == ServerState::Following && core.has_masters()
    }

    /// The follower that this observer is connected to instead of the leader.
    pub(in crate::peer) fn master(&self) -> Option<ServerId> {
        self.master
    }

    pub(super) fn on_observer(&mut self, core: &mut Core, input: Input) {
        let now = core.now.instant;
        match input {
            Input::LearnerConnected(link) if self.takes_observers(core) => {
                self.observers.on_connected(now, link)
            }
            Input::LearnerConnected(link) => core.out.control.push(Control::CloseLearner(link)),
            Input::LearnerClosed(link) => self.observers.on_closed(link),
            Input::SnapshotSent(link) => {
                self.observers.on_heard(now, link);
                self.observers
                    .on_snapshot_sent(link, &self.zab, &core.config.view);
            }
            Input::LearnerPacket(link, packet) => {
                self.observers.on_heard(now, link);
                match self
                    .observers
                    .on_packet(link, packet, &self.zab, &core.config.view)
                {
                    Some(Asked::Request(request)) => self.hand_on(request),
                    Some(Asked::Lease(link, entries)) => self.send_renewal(Some(link), &entries),
                    Some(Asked::Revalidation(question))
                        if question.session == LEASE_PROBE
                            && question.timeout_ms == probe_argument(question.sid) =>
                    {
                        self.probe_leases(core, Asker::Observer(link));
                    }
                    Some(Asked::Revalidation(question)) => {
                        core.server.close_session_connection(question.session);
                        self.revalidate(
                            core,
                            Some(Asker::Observer(link)),
                            question.session,
                            question.timeout_ms,
                        );
                    }
                    None => {}
                }
            }
            _ => {}
        }
    }

    fn hand_on(&mut self, request: LearnerRequest) {
        let LearnerRequest {
            link,
            session,
            cxid,
            op,
            payload,
            ids,
            ..
        } = request;
        if op == OpCode::Sync.code() {
            self.syncs.push_back(Asker::Observer(link));
        } else if self.has_left(session, Some(link)) {
            return;
        }
        self.zab.request(session, cxid, op, payload, &ids);
    }

    /// Whether a session has come back elsewhere since it talked through this observer, or through this server itself.
    pub(super) fn has_left(&self, session: SessionId, observer: Option<LinkId>) -> bool {
        self.came_back
            .get(&session)
            .is_some_and(|at| *at != observer.map(Asker::Observer))
    }

    pub(super) fn serve_observers(&mut self, core: &mut Core) {
        let send = self.observers.send.drain(..);
        core.out
            .send
            .extend(send.map(|(link, out)| Envelope::Learner(link, out)));
        for (link, reason) in self.observers.close.drain(..) {
            tracing::info!("closing an observer's connection: {reason}");
            core.out.control.push(Control::CloseLearner(link));
        }
    }
}
