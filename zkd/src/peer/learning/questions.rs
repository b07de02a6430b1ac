//! Requests that a learner sends to its leader, and the routing of the responses. Responses have no
//! id, so each kind is matched to its requests by order.

use super::Learning;
use crate::ids::{ConnId, LinkId, SessionId, Xid, Zxid};
use crate::peer::Core;
use crate::peer::gap::RECORDS_MOVES;
use crate::peer::lease::{LEASE_PROBE, probe_argument};
use crate::pipeline::{Delivery, Origin, Request, SYNC_ROOT};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::quorum::{QuorumPacket, packet};
use crate::zab::wire;

/// The party that waits for a response from the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Asker {
    Client(ConnId),
    Observer(LinkId),
    /// This server itself, for the probes and the `sync` that it sends when it starts serving.
    Server,
}

impl Learning {
    /// Forwards a local write or `sync` request to the leader. A write is dropped if its session
    /// has moved to one of this server's observers.
    pub(super) fn on_request(&mut self, request: Request) {
        let Request {
            session,
            cxid,
            op,
            payload,
            ids,
            origin,
        } = request;
        if op == OpCode::Sync
            && let Origin::Local(conn) = origin
        {
            self.syncs.push_back(Asker::Client(conn));
        } else if self.has_left(session, None) {
            return;
        }
        self.zab.request(session, cxid, op.code(), payload, &ids);
    }

    /// Sends REVALIDATE to check whether a session is alive. If `requester` is `None`, the response
    /// goes to the local connection that resumes the session.
    pub(super) fn revalidate(
        &mut self,
        core: &Core,
        asker: Option<Asker>,
        session: SessionId,
        timeout_ms: i32,
    ) {
        if self.takes_observers(core) && session != LEASE_PROBE {
            self.came_back.insert(session, asker);
        }
        self.revalidations.push_back(asker);
        self.zab.revalidate(session, timeout_ms);
    }

    /// Asks the leader whether it grants leases, for this server or for one of its observers.
    pub(super) fn probe_leases(&mut self, core: &Core, asker: Asker) {
        let argument = probe_argument(core.server.options().server_id);
        self.revalidate(core, Some(asker), LEASE_PROBE, argument);
    }

    /// Renews the leases of this server's clients.
    pub(in crate::peer) fn renew_leases(&mut self, core: &mut Core) {
        if self.has_leases == Some(true) {
            for entries in core.begin_renewal() {
                self.send_renewal(None, &entries);
            }
        }
    }

    pub(super) fn send_renewal(&mut self, observer: Option<LinkId>, entries: &[(SessionId, i32)]) {
        self.renewals.push_back(observer);
        self.zab.renew_leases(entries);
    }

    pub(super) fn on_lease_response(&mut self, core: &mut Core, rejected: &[(SessionId, i32)]) {
        match self.renewals.pop_front() {
            Some(Some(observer)) => self.observers.tell(observer, wire::lease(rejected)),
            Some(None) => core.finish_renewal(rejected),
            None => {}
        }
    }

    /// Probes a new leader for leases and session-move records, which determine whether connections
    /// can be held when it fails. The responses also resume the connections that are held now.
    pub(super) fn greet(&mut self, core: &mut Core) {
        core.restart_leases();
        self.probe_leases(core, Asker::Server);
        // Moves between the observers of one master are not recorded.
        if !core.keeps_connections() || self.master.is_some() {
            return core.give_up_gap("this observer is served by a follower now");
        }
        self.revalidate(core, Some(Asker::Server), RECORDS_MOVES, 0);
        if core.gap.is_some_and(|gap| gap.epoch == self.zab.epoch())
            && !planted::is(Planted::DoubleWrite)
        {
            // Same leader as before: requests from the old connection may still be in flight. The
            // leader no longer reads that connection, so they commit before this `sync` completes.
            // Resuming earlier could submit a write twice.
            self.syncs.push_back(Asker::Server);
            self.zab.request(
                SessionId::NONE,
                Xid(0),
                OpCode::Sync.code(),
                SYNC_ROOT.into(),
                &[],
            );
        }
    }

    /// Routes the leader's SYNC to the sender of the oldest `sync` request.
    pub(super) fn on_synced(&mut self, core: &mut Core) {
        match self.syncs.pop_front() {
            Some(Asker::Client(conn)) => core.out.deliver.push(Delivery::SyncDone(conn)),
            Some(Asker::Server) => core.end_gap(self.zab.epoch(), true),
            Some(Asker::Observer(link)) => self
                .observers
                .tell(link, QuorumPacket::bare(packet::SYNC, Zxid::ZERO)),
            None => {}
        }
    }

    /// Routes the leader's REVALIDATE response to the sender of the oldest request, or records the
    /// result of a probe.
    pub(super) fn on_revalidated(&mut self, core: &mut Core, session: SessionId, valid: bool) {
        if !valid {
            self.came_back.remove(&session);
        }
        match self.revalidations.pop_front().flatten() {
            Some(Asker::Observer(link)) => {
                self.observers.tell(link, wire::revalidated(session, valid))
            }
            Some(Asker::Server) if session == LEASE_PROBE => {
                self.has_leases = Some(valid);
                core.server.leases().set_enforced(valid);
                core.renew_leases_now();
            }
            Some(Asker::Server) => {
                self.records_moves = valid && self.has_leases == Some(true);
                if self.syncs.front() != Some(&Asker::Server) {
                    core.end_gap(self.zab.epoch(), valid);
                }
            }
            _ => core
                .out
                .deliver
                .push(Delivery::Revalidated { session, valid }),
        }
    }
}
