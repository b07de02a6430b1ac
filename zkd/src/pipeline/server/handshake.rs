//! Handles a connection's connect request: creates, resumes or rejects a session. Counterpart:
//! `ZooKeeperServer.processConnectRequest`.

use super::{Mode, ZkServer};
use crate::auth;
use crate::ids::SessionId;
use crate::pipeline::lane::{Lane, Phase, Scope};
use crate::pipeline::{Fault, Flow, ServerCnxn, Submit};
use crate::planted::{self, Planted};
use crate::record::proto::ConnectRequest;
use crate::time::{Instant, Now};

impl ZkServer {
    /// Handles a connect request (docs/reference/protocol.md, "Handshake").
    ///
    /// Every rejection before the password check closes the connection without a response, so the
    /// client tries another server. The protocol's only negative response means "session expired",
    /// which would make the client abandon a valid session.
    pub(in crate::pipeline) fn handshake(
        &self,
        cnxn: &ServerCnxn,
        request: &ConnectRequest,
        now: Now,
        submit: &mut impl Extend<Submit>,
    ) -> Flow {
        let mode = self.mode();
        let read_only = mode == Mode::ReadOnly;
        let is_content = request.read_only == Some(true) || planted::is(Planted::ReadOnlyUnasked);
        if !mode.takes_clients() || (read_only && !is_content) {
            self.metrics
                .cnxn_closed_without_zk_server_running
                .increment();
            return cnxn.shut();
        }
        let comes_back = request.session_id != SessionId::NONE;
        if !self.has_tokens(comes_back, now.instant) {
            return cnxn.break_off(Fault::Throttled);
        }
        self.metrics.connection_request_count.increment();
        let last_zxid = self.tree.read().last_processed_zxid();
        // The client has seen newer data than this server has. Serving it would let its reads go
        // back in time.
        if request.last_zxid_seen > last_zxid {
            return cnxn.break_off(Fault::Ahead(request.last_zxid_seen, last_zxid));
        }
        let timeout_ms = request.timeout_ms.clamp(
            self.options.min_session_timeout_ms,
            self.options.max_session_timeout_ms,
        );
        let reattach = request.session_id != SessionId::NONE;
        if reattach && let Some(flow) = self.refuse_session(cnxn, request, read_only, now) {
            return flow;
        }
        let session = if reattach {
            request.session_id
        } else {
            self.allocate_session()
        };
        cnxn.touch().assign(session, timeout_ms);
        cnxn.touch().begin_lease(now.instant);
        cnxn.touch().set_local(read_only);
        let phase = Phase::Waiting {
            reattach,
            says_read_only: request.read_only.is_some(),
        };
        if !self.register(cnxn, session, timeout_ms, phase) {
            return cnxn.shut();
        }
        if read_only {
            self.touches.touch(cnxn.touch(), now.instant);
            let mut lane = cnxn.lane().lock();
            lane.read_only = !planted::is(Planted::ReadOnlyWrites);
            self.answer_at_once(&mut lane, session, request.read_only.is_some(), now.instant);
            // Further requests may have arrived together with the connect request.
            return Flow::Hold;
        }
        self.open_session(cnxn, now.instant, submit)
    }

    /// Asks the leader to create or revalidate the session of a registered connection. A local
    /// session is opened without the leader.
    fn open_session(
        &self,
        cnxn: &ServerCnxn,
        now: Instant,
        submit: &mut impl Extend<Submit>,
    ) -> Flow {
        let mut registry = self.registry.lock();
        let mut lane = cnxn.lane().lock();
        let (
            Phase::Waiting {
                reattach,
                says_read_only,
            },
            true,
        ) = (lane.phase, self.mode().takes_clients())
        else {
            return Flow::Close;
        };
        let (session, timeout_ms) = (lane.session, lane.timeout_ms);
        if reattach && let Some(audit) = &self.audit {
            audit.on_reattach(session, cnxn.id());
        }
        if self.options.modes.local_sessions && (!reattach || self.local.lock().contains(session)) {
            cnxn.touch().set_local(true);
            self.touches.touch(cnxn.touch(), now);
            self.local.lock().attach(session, cnxn.touch());
            lane.scope = Scope::Local;
            self.answer_at_once(&mut lane, session, says_read_only, now);
            if reattach && !planted::is(Planted::LocalAttachesAtOnce) {
                submit.extend([Submit::Request(lane.attach(cnxn.id()))]);
                lane.count(&self.load);
            }
        } else if reattach {
            let revalidate = Submit::Revalidate {
                session,
                timeout_ms,
            };
            registry.revalidating.push_back((session, cnxn.id()));
            // The `sync` request must follow the revalidation. From then on, the leader rejects the
            // session's requests from other servers, so the `sync` request covers all earlier
            // writes.
            let sync = Submit::Request(lane.attach(cnxn.id()));
            lane.count(&self.load);
            submit.extend([revalidate, sync]);
        } else {
            submit.extend([Submit::Request(lane.create_session(cnxn.id()))]);
        }
        Flow::Hold
    }

    /// Sends the connect response without waiting for the leader. It counts the packet itself,
    /// because no batch does.
    fn answer_at_once(
        &self,
        lane: &mut Lane,
        session: SessionId,
        says_read_only: bool,
        now: Instant,
    ) {
        lane.connected(session, says_read_only, now);
        self.stats.lock().packets_sent += 1;
    }

    /// Takes tokens from the connection throttle. Returns false if the session request must be
    /// rejected.
    fn has_tokens(&self, comes_back: bool, now: Instant) -> bool {
        let Some(throttle) = &self.throttle else {
            return true;
        };
        let mut throttle = throttle.lock();
        let admits = throttle.admits(comes_back, now);
        let metrics = &self.metrics;
        metrics.connection_token_deficit.record(throttle.deficit());
        let probability = throttle.drop_percent();
        metrics.connection_drop_probability.set(probability);
        if !admits {
            metrics.connection_rejected.increment();
        }
        admits
    }

    /// Validates a request to resume a session, as far as possible without the leader. Returns
    /// `None` if the handshake may continue.
    ///
    /// A wrong password gets the response for an expired session. A read-only server resumes no
    /// session. If the session is global, it closes the connection without a response, because only
    /// a quorum can decide whether the session has expired.
    fn refuse_session(
        &self,
        cnxn: &ServerCnxn,
        request: &ConnectRequest,
        read_only: bool,
        now: Now,
    ) -> Option<Flow> {
        let session = request.session_id;
        // The session's current connection on this server is closed even if the password is wrong.
        self.close_session_connection(session);
        let known = request.passwd.as_deref() == Some(&auth::session_password(session)[..]);
        if known && !read_only {
            return None;
        }
        if known && self.tree.read().sessions().contains_key(&session) {
            return Some(cnxn.shut());
        }
        let mut lane = cnxn.lane().lock();
        lane.read_only = read_only;
        self.answer_at_once(
            &mut lane,
            SessionId::NONE,
            request.read_only.is_some(),
            now.instant,
        );
        Some(Flow::Close)
    }

    /// Binds `session` to `cnxn` and closes the session's previous connection. Returns false if the
    /// server has stopped serving or `cnxn` is closed.
    pub(super) fn register(
        &self,
        cnxn: &ServerCnxn,
        session: SessionId,
        timeout_ms: i32,
        phase: Phase,
    ) -> bool {
        let mut registry = self.registry.lock();
        let Some(shared) = registry.by_id.get(&cnxn.id()).cloned() else {
            return false;
        };
        let mut lane = cnxn.lane().lock();
        if lane.phase != Phase::Fresh || !self.mode().takes_clients() {
            return false;
        }
        lane.phase = phase;
        lane.session = session;
        lane.timeout_ms = timeout_ms;
        drop(lane);
        // Two connections may resume the same session concurrently, and both may have passed the
        // earlier check for an existing connection. The later one wins.
        let before = registry.by_session.insert(session, shared);
        drop(registry);
        self.replaced(before);
        true
    }
}
