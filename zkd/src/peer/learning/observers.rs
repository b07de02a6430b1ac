//! Observer masters (`observerMasterPort`): how an observer chooses a follower, and how that
//! follower forwards its requests.
//!
//! Invariant: the follower drops a write from a connection that its session has left. The leader
//! sees a follower and all its observers as one server, so it cannot detect a move between them.
//! Apache's follower does not make this check.

use super::Learning;
use super::questions::Asker;
use crate::event::ServerState;
use crate::ids::{LinkId, ServerId, SessionId};
use crate::peer::lease::{LEASE_PROBE, probe_argument};
use crate::peer::{Control, Core, Envelope, Input};
use crate::record::opcode::OpCode;
use crate::zab::{Asked, LearnerRequest};

impl Core {
    /// Returns the follower that this observer should try next, in round-robin order. Returns
    /// `None`, meaning the leader, after every follower has failed or if observer masters do not
    /// apply.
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

    /// Returns the follower that this observer is connected to instead of the leader, if any.
    pub(in crate::peer) fn master(&self) -> Option<ServerId> {
        self.master
    }

    /// Handles an input from the connection of an observer that uses this server as its master.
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

    /// Forwards an observer's request to the leader. A write is dropped if its session has moved
    /// on.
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

    /// Returns true if the session last reconnected somewhere other than through `observer`, where
    /// `None` is this server itself.
    pub(super) fn has_left(&self, session: SessionId, observer: Option<LinkId>) -> bool {
        self.came_back
            .get(&session)
            .is_some_and(|at| *at != observer.map(Asker::Observer))
    }

    /// Passes the observer master's pending packets and closes to the driver.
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
