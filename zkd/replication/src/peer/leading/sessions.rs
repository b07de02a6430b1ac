//! The leader's responses about sessions: reconnects and lease renewals.
//!
//! Invariant: a response is sent only after a quorum has confirmed that it still follows this
//! leader. A leader that was replaced without knowing it could otherwise confirm a session that its
//! successor has expired.
//!
//! A recent confirmation cannot replace that check, even with a lease that starts at it. Followers
//! leave as soon as their connections close, so a successor can serve within milliseconds. It could
//! then close the session, which would come back here, or grant it a timeout shorter than the lease.
//!
//! A learner gets the responses of one kind in the order of its requests, because it matches them by
//! order. Renewals have their own queue, so that they never wait for a disk.

use std::collections::VecDeque;

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{LinkId, SessionId, Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{CreateSessionTxn, ErrorTxn, Txn, TxnHeader, TxnRecord};
use zkd_proto::time::Instant;
use zkd_state::pipeline::session_move::session_move_txn;
use zkd_state::pipeline::{Delivery, Origin, Request};
use zkd_state::session::{Leases, Owner, SessionTracker};

use super::Leading;
use super::early_reads::PreviousConnection;
use crate::peer::PeerCore;
use crate::peer::early_reads::EARLY_READS_PROBE_ARGUMENT;
use crate::peer::end_session::end_tracked_session;
use crate::peer::failover::SESSION_MOVES_PROBE_ID;
use crate::peer::lease::{
    END_SESSION, LEASE_PROBE_SESSION_ID, keeper_probe_argument, lease_probe_timeout_field,
};
use crate::zab::leader::Leader;
use crate::zab::{QuorumCheck, Revalidation};

/// The cxid of a transaction that changes a session's timeout. No client request has it.
const TIMEOUT_CHANGE_CXID: Xid = Xid(i32::MIN);

/// The responses that wait for the quorum, oldest first.
#[derive(Default)]
pub(super) struct PendingResponses {
    reconnects: VecDeque<PendingResponse>,
    renewals: VecDeque<PendingResponse>,
}

impl PendingResponses {
    /// Removes and returns a response that need not wait any longer.
    #[inline]
    fn pop_ready(&mut self, zab: &mut Leader) -> Option<Response> {
        let mut is_ready = |next: &mut PendingResponse| {
            next.after <= zab.last_committed()
                && next.check.is_none_or(|check| zab.poll_quorum_check(check))
        };
        let ready = self
            .reconnects
            .pop_front_if(&mut is_ready)
            .or_else(|| self.renewals.pop_front_if(&mut is_ready))?;
        Some(ready.response)
    }
}

struct PendingResponse {
    /// The quorum check to wait for; `None` if the response needs none.
    check: Option<QuorumCheck>,
    /// A transaction that must be committed first.
    after: Zxid,
    response: Response,
}

enum Response {
    /// To a client of this server that has reconnected: whether its session exists.
    Attached(SessionId, bool),
    /// To a learner's REVALIDATE: whether the session exists.
    Revalidated(Revalidation, bool),
    /// To a learner or, without a link, to this server: the session may read after this zxid.
    Readable(Option<LinkId>, SessionId, Zxid),
    /// To a learner's LEASE packet: the entries that were rejected.
    Renewed(LinkId, Vec<(SessionId, i32)>),
    /// Renews the leases of this server's own clients from this time.
    RenewOwnLeases(Instant),
}

impl Response {
    /// Returns the connection of the learner that gets this response.
    fn link(&self) -> Option<LinkId> {
        match self {
            Self::Revalidated(Revalidation { link, .. }, _) | Self::Renewed(link, _) => Some(*link),
            Self::Readable(link, ..) => *link,
            Self::Attached(..) | Self::RenewOwnLeases(_) => None,
        }
    }
}

impl Leading {
    /// Handles the reconnect of a client of this server. `zxid` is available for a transaction.
    pub(super) fn on_local_reconnect(
        &mut self,
        core: &PeerCore,
        session: SessionId,
        timeout_ms: i32,
        zxid: Zxid,
    ) {
        let previous = PreviousConnection::of(session, &self.source.sessions);
        let (exists, after) =
            self.reassign_session_owner(core, session, timeout_ms, Owner::Local, zxid);
        self.respond_later(after, Response::Attached(session, exists));
        if exists {
            self.release_or_block_reads(session, None, previous);
        }
    }

    /// Handles a learner's REVALIDATE. `zxid` is available for a transaction.
    pub(super) fn revalidate(&mut self, core: &PeerCore, request: Revalidation, zxid: Zxid) {
        let sid = request.sid;
        let session = request.session;
        let timeout_ms = request.timeout_ms;
        let owner = Owner::Learner(sid);

        let is_supported = match session {
            SESSION_MOVES_PROBE_ID => core.keeps_connections(),
            LEASE_PROBE_SESSION_ID if timeout_ms == keeper_probe_argument(sid) => {
                core.config.prep.keeper_extensions
            }
            LEASE_PROBE_SESSION_ID => timeout_ms == lease_probe_timeout_field(sid),
            _ => {
                let previous = PreviousConnection::of(session, &self.source.sessions);
                let (exists, after) =
                    self.reassign_session_owner(core, session, timeout_ms, owner, zxid);
                self.respond_later(after, Response::Revalidated(request, exists));
                if exists {
                    self.release_or_block_reads(session, Some(request.link), previous);
                }
                return;
            }
        };
        self.responses.reconnects.push_back(PendingResponse {
            check: None,
            after: Zxid::ZERO,
            response: Response::Revalidated(request, is_supported),
        });

        if session == SESSION_MOVES_PROBE_ID && timeout_ms == EARLY_READS_PROBE_ARGUMENT {
            self.zab.enable_readable(request.link);
            self.release_reads(session, Some(request.link), Zxid::ZERO);
        }
    }

    /// Lets `session` read once its server has applied `after`. This follows the queued responses to
    /// that server's reconnects, and so needs no quorum check of its own.
    pub(super) fn release_reads(&mut self, session: SessionId, link: Option<LinkId>, after: Zxid) {
        let pending = PendingResponse {
            check: None,
            after: Zxid::ZERO,
            response: Response::Readable(link, session, after),
        };

        let queue = &mut self.responses.reconnects;
        let last = queue
            .iter()
            .rposition(|earlier| earlier.response.link() == link);
        queue.insert(last.map_or(0, |index| index + 1), pending);
    }

    /// Handles a learner's LEASE packet.
    pub(super) fn on_lease_packet(
        &mut self,
        core: &PeerCore,
        link: LinkId,
        mut entries: Vec<(SessionId, i32)>,
    ) {
        let now = core.now.instant;
        entries.retain(|&(session, timeout_ms)| {
            if timeout_ms == END_SESSION {
                end_tracked_session(core, &mut self.source.sessions, session);
            }
            !renew(core, &mut self.source.sessions, session, timeout_ms, now)
        });
        self.respond_later(Zxid::ZERO, Response::Renewed(link, entries));
    }

    /// Ends a session for an operator of this server. The renewal proves to the requester that
    /// this server still leads.
    pub(in crate::peer) fn end_session(&mut self, core: &mut PeerCore, session: SessionId) {
        if self.serving {
            end_tracked_session(core, &mut self.source.sessions, session);
            self.renew_leases(core);
        }
    }

    /// Renews the leases of this server's own clients.
    pub(in crate::peer) fn renew_leases(&mut self, core: &mut PeerCore) {
        if self.serving {
            apply_touches(core, &mut self.source.sessions);
            self.respond_later(Zxid::ZERO, Response::RenewOwnLeases(core.now.instant));
        }
    }

    /// Sends the responses that need not wait any longer.
    pub(super) fn send_responses(&mut self, core: &mut PeerCore) {
        while let Some(response) = self.responses.pop_ready(&mut self.zab) {
            match response {
                Response::Attached(session, valid) => {
                    let delivery = Delivery::Revalidated { session, valid };
                    core.out.deliver.push(delivery);
                }
                Response::Revalidated(request, exists) => {
                    self.zab.send_revalidation(&request, exists);
                }
                Response::Readable(Some(link), session, after) => {
                    self.zab.send_readable(link, session, after);
                }
                Response::Readable(None, session, after) => {
                    core.out.deliver.push(Delivery::Readable { session, after });
                }
                Response::Renewed(link, rejected) => self.zab.send_lease_response(link, &rejected),
                Response::RenewOwnLeases(at) => {
                    core.server.leases().renew_all(at);
                    core.server.on_leases_renewed(core.now.instant);
                }
            }
        }
    }

    /// Queues `response` until the transaction `after` is committed and a quorum has confirmed this
    /// leader.
    fn respond_later(&mut self, after: Zxid, response: Response) {
        let queue = match response {
            Response::Attached(..) | Response::Revalidated(..) | Response::Readable(..) => {
                &mut self.responses.reconnects
            }
            Response::Renewed(..) | Response::RenewOwnLeases(_) => &mut self.responses.renewals,
        };
        let link = response.link();
        let check = self.zab.begin_quorum_check(link);
        let is_ready = check.is_none()
            && after <= self.zab.last_committed()
            && queue.iter().all(|earlier| earlier.response.link() != link);
        let pending = PendingResponse {
            check,
            after,
            response,
        };
        match is_ready {
            true => queue.push_front(pending),
            false => queue.push_back(pending),
        }
    }

    /// Makes `owner` the server of a session. Returns whether the session exists, and the
    /// transaction that must be committed before the response is sent.
    fn reassign_session_owner(
        &mut self,
        core: &PeerCore,
        session: SessionId,
        timeout_ms: i32,
        owner: Owner,
        zxid: Zxid,
    ) -> (bool, Zxid) {
        // An observer master and its observers count as one owner, so any reconnect through a
        // learner may be a move among them.
        let may_have_moved = self.source.sessions.owner(session) != Some(owner)
            || owner != Owner::Local && core.uses_observer_masters();
        let has_new_timeout = self.source.sessions.timeout_ms(session) != Some(timeout_ms);

        let sessions = &mut self.source.sessions;
        if !sessions.reattach(session, timeout_ms, owner, core.now.instant) {
            // The session may be closing; a later leader must not bring it back.
            return (false, self.zab.last_proposed());
        }

        let mut free_zxid = Some(zxid);
        let now = core.now.wall_ms;
        if has_new_timeout {
            // Apache ZooKeeper keeps the new timeout in the leader's memory only. Here connections
            // and leases outlast the leader, so the next one must find it in the database.
            self.propose(&session_timeout_change_txn(session, timeout_ms, zxid, now));
            self.last_session_timeout_txn = zxid;
            free_zxid = self.zab.next_zxid();
        }

        if may_have_moved && core.keeps_connections() {
            let to = match owner {
                Owner::Learner(sid) => sid,
                Owner::Local => core.server.options().server_id,
            };
            match free_zxid {
                Some(zxid) => self.propose(&session_move_txn(session, to, zxid, now)),
                // The epoch has no zxid left. This response and all later ones are never sent, and
                // the clients reconnect under the next leader.
                None => {
                    self.zab.on_zxids_exhausted();
                    return (true, Zxid(i64::MAX));
                }
            }
        }

        (true, self.last_session_timeout_txn)
    }

    pub(super) fn propose(&mut self, record: &TxnRecord) {
        let proposal = self.track_proposal(record);
        self.zab.propose(proposal);
    }

    /// Turns the failure of a request from a server that the session has left into `SessionMoved`.
    /// The session's current connection would take any other error with the same cxid for the
    /// response to its own request.
    #[inline]
    pub(super) fn fail_as_moved_if_not_owner(&self, request: &Request, record: &mut TxnRecord) {
        let moved = ErrorCode::SessionMoved.code();
        let has_failed = match &record.txn {
            Txn::Error(_) => true,
            Txn::Multi(multi) => multi.ops.iter().any(|op| op.kind == OpCode::Error.code()),
            _ => false,
        };
        if has_failed
            && request.origin != Origin::Server
            && self
                .source
                .sessions
                .owner(request.session)
                .is_some_and(|now| now != request.owner())
        {
            record.header.kind = OpCode::Error.code();
            record.txn = Txn::Error(ErrorTxn { code: moved });
            record.digest = None;
        }
    }
}

/// Touches a session at `at`. Returns true if its connection may have a lease from that time.
fn renew(
    core: &PeerCore,
    sessions: &mut SessionTracker,
    session: SessionId,
    timeout_ms: i32,
    at: Instant,
) -> bool {
    let is_granted = sessions.touch_for_lease(session, timeout_ms, at);
    let timeout_ms = u64::try_from(timeout_ms).unwrap_or(0);
    let lease_end = at + Leases::duration_ms(timeout_ms, core.grace().ms().into());
    assert!(
        !is_granted || Some(lease_end) < sessions.expires_at(session),
        "a lease ends before its session can expire"
    );
    is_granted
}

/// Extends the sessions that were active on this server's connections, and revokes the leases
/// of those that cannot be renewed.
pub(super) fn apply_touches(core: &mut PeerCore, sessions: &mut SessionTracker) {
    for cell in core.server.touches().take() {
        if !renew(
            core,
            sessions,
            cell.session(),
            cell.timeout_ms(),
            cell.last(),
        ) {
            core.revoke_lease(&cell);
        }
    }
}

/// Returns a second createSession transaction for a session, which replaces its timeout on every
/// server, Apache's included.
fn session_timeout_change_txn(
    session: SessionId,
    timeout_ms: i32,
    zxid: Zxid,
    wall_ms: i64,
) -> TxnRecord {
    TxnRecord {
        header: TxnHeader {
            client_id: session,
            cxid: TIMEOUT_CHANGE_CXID,
            zxid,
            time: wall_ms,
            kind: OpCode::CreateSession.code(),
        },
        txn: Txn::CreateSession(CreateSessionTxn { timeout_ms }),
        digest: None,
    }
}
