//! Requests that a learner sends to its leader, and the routing of the responses. Responses have no
//! id, so each kind is matched to its requests by order.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{ConnId, LinkId, SessionId, Xid, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_state::pipeline::{Delivery, Origin, Request, SYNC_ROOT};

use super::LearnerRole;
use crate::peer::early_reads::EARLY_READS_PROBE_ARGUMENT;
use crate::peer::failover::SESSION_MOVES_PROBE_ID;
use crate::peer::lease::{LEASE_PROBE_SESSION_ID, SESSIONS_PER_PACKET, lease_probe_timeout_field};
use crate::peer::{PeerCore, UnsupportedByLeader};
use crate::zab::wire;

/// The party that waits for a response from the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    Client(ConnId),
    Observer(LinkId),
    /// This server itself, for the probes and the `sync` that it sends when it starts serving.
    Server,
    /// This server itself, for its probe for ClickHouse Keeper's extensions.
    KeeperProbe,
}

/// A LEASE packet that the leader has not responded to.
pub(super) struct PendingRenewal {
    /// The observer that sent the packet, or `None` for this server.
    observer: Option<LinkId>,
    pub(super) entries: Vec<(SessionId, i32)>,
}

impl LearnerRole {
    /// Forwards a local write or `sync` request to the leader. A write is dropped if its session
    /// has moved to one of this server's observers.
    pub(super) fn on_request(&mut self, request: Request) {
        if self.features.may_lack_keeper_writes && request.has_keeper_write() {
            // The write was submitted under an earlier leader. Its connection has been closed, or
            // resends it once this leader has confirmed its support.
            return;
        }
        let (session, op) = (request.session, request.op);
        if op == OpCode::Sync
            && let Origin::Local(conn) = request.origin
        {
            self.syncs.push_back(Requester::Client(conn));
        } else if self.has_moved_from(session, None) {
            return;
        }
        self.zab.request(
            session,
            request.cxid,
            op.code(),
            request.payload,
            &request.ids,
        );
    }

    /// Sends REVALIDATE to check whether a session is alive. If `requester` is `None`, the response
    /// goes to the local connection that resumes the session.
    pub(super) fn revalidate(
        &mut self,
        core: &PeerCore,
        requester: Option<Requester>,
        session: SessionId,
        timeout_ms: i32,
    ) {
        if self.accepts_observers(core) && session != LEASE_PROBE_SESSION_ID {
            self.reconnected_via.insert(session, requester);
        }
        self.revalidations.push_back(requester);
        self.zab.revalidate(session, timeout_ms);
    }

    /// Asks the leader whether it grants leases, for this server or for one of its observers.
    pub(super) fn probe_leases(&mut self, core: &PeerCore, requester: Requester) {
        let argument = lease_probe_timeout_field(core.server.options().server_id);
        self.revalidate(core, Some(requester), LEASE_PROBE_SESSION_ID, argument);
    }

    /// Renews the leases of this server's clients.
    pub(in crate::peer) fn renew_leases(&mut self, core: &mut PeerCore) {
        if self.features.grants_leases == Some(true) {
            for entries in core.begin_renewal() {
                self.send_renewal(core, None, entries);
            }
        }
    }

    /// Asks the leader to end a session. Does nothing until the leader has responded to the probe.
    pub(in crate::peer) fn end_session(
        &mut self,
        core: &mut PeerCore,
        session: SessionId,
    ) -> Result<(), UnsupportedByLeader> {
        if self.features.grants_leases.is_some() {
            let entry = core.begin_end_request(session).ok_or(UnsupportedByLeader)?;
            self.send_renewal(core, None, vec![entry]);
            // The response to this renewal proves that the leader has received the request.
            self.renew_leases(core);
        }
        Ok(())
    }

    /// Sends a LEASE packet, on the heartbeat link once that works.
    pub(super) fn send_renewal(
        &mut self,
        core: &mut PeerCore,
        observer: Option<LinkId>,
        entries: Vec<(SessionId, i32)>,
    ) {
        match self.working_heartbeat_link() {
            Some(link) => core.send_to_leader(link, wire::lease(&entries)),
            None => self.zab.renew_leases(&entries),
        }
        self.renewals
            .push_back(PendingRenewal { observer, entries });
    }

    pub(super) fn on_lease_response(&mut self, core: &mut PeerCore, rejected: &[(SessionId, i32)]) {
        match self.renewals.pop_front().map(|it| it.observer) {
            Some(Some(observer)) => self.observers.send_to(observer, wire::lease(rejected)),
            Some(None) => core.finish_renewal(rejected),
            None => {}
        }
    }

    /// Probes a new leader for leases and session-move records, which determine whether connections
    /// can be held when it fails. The responses also resume the connections that are held now.
    pub(super) fn probe_leader_features(&mut self, core: &mut PeerCore) {
        core.restart_leases();
        self.probe_leases(core, Requester::Server);
        self.begin_keeper_probe(core);
        if !core.keeps_connections() {
            return;
        }

        if self.observer_master_id.is_some() {
            core.epoch_with_master = Some(self.zab.epoch());
        }
        // The leader ties each session to the server that forwarded its requests, and an earlier
        // master may still be forwarding some. Both end only with the epoch.
        if core.epoch_with_master == Some(self.zab.epoch())
            && core
                .failover
                .is_some_and(|failover| failover.epoch == self.zab.epoch())
        {
            core.abort_failover("this observer has a new route to the same leader");
        }

        let argument = if core.uses_observer_masters() {
            0
        } else {
            EARLY_READS_PROBE_ARGUMENT
        };
        self.revalidate(
            core,
            Some(Requester::Server),
            SESSION_MOVES_PROBE_ID,
            argument,
        );

        if core
            .failover
            .is_some_and(|failover| failover.epoch == self.zab.epoch())
            && !planted::is(Planted::DoubleWrite)
        {
            // Same leader as before: requests from the old connection may still be in flight. The
            // leader no longer reads that connection, so they commit before this `sync` completes.
            // Resuming earlier could submit a write twice.
            self.syncs.push_back(Requester::Server);
            self.zab.request(
                SessionId::NONE,
                Xid(0),
                OpCode::Sync.code(),
                SYNC_ROOT.into(),
                &[],
            );
        }
    }

    /// Reports sessions whose connections have closed, if the leader supports that.
    pub(in crate::peer) fn report_detached(&mut self, sessions: &[SessionId]) {
        if self.features.accepts_detached {
            for part in sessions.chunks(SESSIONS_PER_PACKET) {
                self.zab.send_detached(part);
            }
        }
    }

    /// Passes the leader's READABLE to the session's connection, or records the result of the probe.
    pub(super) fn on_readable(&mut self, core: &mut PeerCore, session: SessionId, after: Zxid) {
        if session == SESSION_MOVES_PROBE_ID {
            self.features.accepts_detached = true;
        } else {
            core.out.deliver.push(Delivery::Readable { session, after });
        }
    }

    /// Routes the leader's SYNC to the sender of the oldest `sync` request.
    pub(super) fn on_sync_response(&mut self, core: &mut PeerCore) {
        match self.syncs.pop_front() {
            Some(Requester::Client(conn)) => core.out.deliver.push(Delivery::SyncDone(conn)),
            Some(Requester::Server) => core.finish_failover(self.zab.epoch(), true),
            Some(Requester::Observer(link)) => self.observers.send_to(
                link,
                QuorumPacket::without_payload(packet::SYNC, Zxid::ZERO),
            ),
            Some(Requester::KeeperProbe) | None => {}
        }
    }

    /// Routes the leader's REVALIDATE response to the sender of the oldest request, or records the
    /// result of a probe.
    pub(super) fn on_revalidated(&mut self, core: &mut PeerCore, session: SessionId, valid: bool) {
        if !valid {
            self.reconnected_via.remove(&session);
        }

        match self.revalidations.pop_front().flatten() {
            Some(Requester::Observer(link)) => self
                .observers
                .send_to(link, wire::revalidated(session, valid)),
            Some(Requester::KeeperProbe) => self.on_keeper_probe_response(core, valid),
            Some(Requester::Server) if session == LEASE_PROBE_SESSION_ID => {
                self.features.grants_leases = Some(valid);
                if valid {
                    core.server.set_zkd_epoch(self.zab.epoch());
                }
                // An observer's tree is in no quorum, so it yields to a zkd leader at once.
                if !valid || self.state == ServerState::Observing {
                    core.server.set_apache_data(!valid);
                }
                core.server.leases().set_enforced(valid);
                core.leases.is_end_unsupported = !valid;
                core.renew_leases_now();

                if valid && self.observer_master_id.is_none() {
                    self.open_heartbeat_link(core);
                } else {
                    core.server.leases().set_grace_ms(0);
                }
            }
            Some(Requester::Server) => {
                self.features.records_session_moves =
                    valid && self.features.grants_leases == Some(true);
                if self.observer_master_id.is_some() && !self.features.records_session_moves {
                    core.abort_failover("the observer master does not detect session moves");
                }
                if self.syncs.front() != Some(&Requester::Server) {
                    core.finish_failover(self.zab.epoch(), valid);
                }
            }
            _ => core
                .out
                .deliver
                .push(Delivery::Revalidated { session, valid }),
        }
    }
}
