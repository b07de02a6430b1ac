//! Handles a connection's connect request: creates, resumes or rejects a session. Counterpart:
//! `ZooKeeperServer.processConnectRequest`.

use zkd_proto::ids::SessionId;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::proto::ConnectRequest;
use zkd_proto::time::{Instant, Now};

use super::{ServingMode, ZkServer};
use crate::auth;
use crate::pipeline::connection::state::{ConnectionPhase, ConnectionState, SessionScope};
use crate::pipeline::{CloseReason, DriverSubmission, ReadInterest, ServerCnxn};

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
        submit: &mut impl Extend<DriverSubmission>,
    ) -> ReadInterest {
        let mode = self.mode();
        let read_only = mode == ServingMode::ReadOnly;
        let allows_read_only =
            request.read_only == Some(true) || planted::is(Planted::ReadOnlyUnasked);
        if !mode.accepts_clients() || (read_only && !allows_read_only) {
            self.metrics
                .cnxn_closed_without_zk_server_running
                .increment();
            return cnxn.shut_down();
        }

        let is_reconnect = request.session_id != SessionId::NONE;
        if !self.acquire_tokens(is_reconnect, now.instant) {
            return cnxn.close_with(CloseReason::Throttled);
        }
        self.metrics.connection_request_count.increment();

        let last_zxid = self.tree.read().last_processed_zxid();
        // The client has seen newer data than this server has. Serving it would let its reads go
        // back in time.
        if request.last_zxid_seen > last_zxid {
            return cnxn.close_with(CloseReason::Ahead(request.last_zxid_seen, last_zxid));
        }

        let requested_ms = request.timeout_ms.clamp(
            self.options.min_session_timeout_ms,
            self.options.max_session_timeout_ms,
        );
        let reattach = request.session_id != SessionId::NONE;
        if reattach
            && let Some(interest) = self.reject_invalid_session(cnxn, request, read_only, now)
        {
            return interest;
        }

        let (session, timeout_ms) = if reattach {
            let session = request.session_id;
            (
                session,
                self.timeout_for_resume(cnxn, session, requested_ms),
            )
        } else {
            (self.allocate_session(), requested_ms)
        };
        cnxn.touch().bind_session(session, timeout_ms);
        cnxn.touch().begin_lease(now.instant);
        cnxn.touch().set_local(read_only);
        let phase = ConnectionPhase::Handshaking {
            reattach,
            has_read_only: request.read_only.is_some(),
        };
        if !self.bind_session(cnxn, session, timeout_ms, phase) {
            return cnxn.shut_down();
        }

        if read_only {
            self.touches.touch(cnxn.touch(), now.instant);
            let mut state = cnxn.state_mut();
            state.session.read_only = !planted::is(Planted::ReadOnlyWrites);
            self.send_local_connect_response(
                &mut state,
                session,
                request.read_only.is_some(),
                now.instant,
            );
            // Further requests may have arrived together with the connect request.
            return ReadInterest::Hold;
        }

        self.open_session(cnxn, now.instant, submit)
    }

    /// Asks the leader to create or revalidate the session of a registered connection. A local
    /// session is opened without the leader.
    fn open_session(
        &self,
        cnxn: &ServerCnxn,
        now: Instant,
        submit: &mut impl Extend<DriverSubmission>,
    ) -> ReadInterest {
        let mut registry = self.registry.lock();
        let mut state = cnxn.state_mut();
        let (
            ConnectionPhase::Handshaking {
                reattach,
                has_read_only,
            },
            true,
        ) = (state.phase, self.mode().accepts_clients())
        else {
            return ReadInterest::Close;
        };

        let session = state.session.id;
        let timeout_ms = state.session.timeout_ms;
        if reattach && let Some(audit) = &self.unaudited_writes {
            audit.on_reattach(session, cnxn.id());
        }

        if self.options.modes.local_sessions
            && (!reattach || self.local_sessions.lock().contains(session))
        {
            cnxn.touch().set_local(true);
            self.touches.touch(cnxn.touch(), now);
            self.local_sessions.lock().attach(session, cnxn.touch());
            state.session.scope = SessionScope::Local;
            self.send_local_connect_response(&mut state, session, has_read_only, now);
            if reattach && !planted::is(Planted::LocalAttachesAtOnce) {
                submit.extend([DriverSubmission::Request(
                    state.begin_session_takeover(cnxn.id()),
                )]);
            }
        } else if reattach {
            let revalidate = DriverSubmission::Revalidate {
                session,
                timeout_ms,
            };
            registry
                .revalidating
                .push_back((session, cnxn.id(), timeout_ms));
            // The `sync` request must follow the revalidation. From then on, the leader rejects the
            // session's requests from other servers, so the `sync` request covers all earlier
            // writes.
            let sync = DriverSubmission::Request(state.begin_session_takeover(cnxn.id()));
            submit.extend([revalidate, sync]);
        } else {
            submit.extend([DriverSubmission::Request(
                state.create_session_request(cnxn.id()),
            )]);
        }
        ReadInterest::Hold
    }

    /// Sends the connect response without waiting for the leader. It counts the packet itself,
    /// because no batch does.
    fn send_local_connect_response(
        &self,
        state: &mut ConnectionState,
        session: SessionId,
        has_read_only: bool,
        now: Instant,
    ) {
        state.send_connect_response(session, has_read_only, now);
        self.stats.local().lock().packets_sent += 1;
    }

    /// Takes tokens from the connection throttle. Returns false if the session request must be
    /// rejected.
    fn acquire_tokens(&self, is_reconnect: bool, now: Instant) -> bool {
        let Some(throttle) = &self.throttle else {
            return true;
        };
        let mut throttle = throttle.lock();
        let admits = throttle.try_acquire(is_reconnect, now);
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
    fn reject_invalid_session(
        &self,
        cnxn: &ServerCnxn,
        request: &ConnectRequest,
        read_only: bool,
        now: Now,
    ) -> Option<ReadInterest> {
        let session = request.session_id;
        // The session's current connection on this server is closed even if the password is wrong.
        self.close_session_connection(session);

        let is_password_valid =
            request.passwd.as_deref() == Some(&auth::session_password(session)[..]);
        if is_password_valid && !read_only {
            return None;
        }
        if is_password_valid && self.tree.read().sessions().contains_key(&session) {
            return Some(cnxn.shut_down());
        }

        let mut state = cnxn.state_mut();
        state.session.read_only = read_only;
        self.send_local_connect_response(
            &mut state,
            SessionId::NONE,
            request.read_only.is_some(),
            now.instant,
        );
        Some(ReadInterest::Close)
    }

    /// Binds `session` to `cnxn` and closes the session's previous connection. Returns false if the
    /// server has stopped serving or `cnxn` is closed.
    pub(super) fn bind_session(
        &self,
        cnxn: &ServerCnxn,
        session: SessionId,
        timeout_ms: i32,
        phase: ConnectionPhase,
    ) -> bool {
        let mut registry = self.registry.lock();
        let Some(shared) = registry.by_id.get(&cnxn.id()).cloned() else {
            return false;
        };
        let mut state = cnxn.state_mut();
        if state.phase != ConnectionPhase::Accepted || !self.mode().accepts_clients() {
            return false;
        }

        state.phase = phase;
        state.session.id = session;
        state.session.is_resumed =
            matches!(phase, ConnectionPhase::Handshaking { reattach: true, .. });
        state.session.timeout_ms = timeout_ms;
        drop(state);

        // Two connections may resume the same session concurrently, and both may have passed the
        // earlier check for an existing connection. The later one wins.
        let previous = registry.by_session.insert(session, shared);
        drop(registry);
        self.close_replaced(previous);
        true
    }
}
