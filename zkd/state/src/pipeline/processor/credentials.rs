//! Client authentication: `auth` packets and SASL tokens.
//!
//! New identities apply from the next frame on. Queued requests keep the identities they arrived
//! with, so the result of a permission check does not depend on how long a request waited. The
//! response is sent in request order.

use bytes::{Bytes, BytesMut};
use zkd_config::Scheme;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::log;
use zkd_proto::record::data::Id;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{AuthPacket, SaslToken};

use super::FrameProcessor;
use crate::auth;
use crate::auth::sasl::{SaslError, SaslStep};
use crate::pipeline::admission::budget::{Account, charged_request_bytes};
use crate::pipeline::connection::state::{ConnectionPhase, ConnectionState, PreparedResponse};
use crate::pipeline::{CloseReason, ReadInterest};

impl FrameProcessor<'_, '_> {
    /// Handles an `auth` packet. The new identities apply from the next frame on.
    ///
    /// The response echoes the xid, whatever its value, and is sent in request order, because kazoo
    /// matches it to its oldest pending request.
    pub(super) fn handle_auth(&mut self, state: &mut ConnectionState, xid: Xid, body: &[u8]) {
        let ids = AuthPacket::decode(&mut Reader::new(body))
            .map_err(|_| auth::CredentialsError::Credentials)
            .and_then(|packet| {
                if auth::is_proven_by_certificate(packet.scheme.as_deref(), &state.session.ids) {
                    return Ok(Vec::new());
                }
                let auth = self.read_ctx.auth;
                let ids = auth.authenticate(packet.scheme.as_deref(), packet.auth.as_deref());
                if packet.scheme.as_deref() == Some(Scheme::Ensemble.name()) {
                    self.record_ensemble_auth(packet.auth.as_deref(), ids.as_ref().err());
                }
                ids
            });

        let reason = match ids {
            Ok(more) => self.add_identities(state, more).err(),
            Err(error @ auth::CredentialsError::Ensemble(_)) => {
                state.close_reason = Some(CloseReason::Credentials(error));
                state.shut_down();
                return;
            }
            Err(error) => Some(CloseReason::Credentials(error)),
        };

        let err = if reason.is_none() {
            ErrorCode::Ok
        } else {
            ErrorCode::AuthFailed
        };
        let response = PreparedResponse::new(Some(Zxid::ZERO), err);
        self.send_or_queue_response(state, xid, OpCode::Auth.code(), response);

        if reason.is_some() {
            self.server.metrics().auth_failed_count.increment();
            state.close_reason = reason;
            state.phase = ConnectionPhase::Closing;
        }
    }

    /// Adds `more` to the connection's identities, unless they would exceed the limits of one
    /// connection or of all together.
    fn add_identities(
        &self,
        state: &mut ConnectionState,
        more: Vec<Id>,
    ) -> Result<(), CloseReason> {
        let session = &mut state.session;
        let ids =
            auth::merge_ids_within_limit(&session.ids, more).map_err(CloseReason::Identities)?;

        let budget = self.server.budget();
        let bytes = charged_request_bytes(auth::identity_bytes(&ids));
        let charge = session.ids_charge.as_ref();
        let held = charge.map_or(0, |charge| charge.bytes_in(Account::Identities));
        if bytes > held {
            let max = budget.identity_bytes_max();
            if budget.used(Account::Identities) + bytes - held > max {
                return Err(CloseReason::IdentityMemory(max));
            }
            session.ids_charge = Some(budget.charge(Account::Identities, bytes));
        }

        session.ids = ids;
        Ok(())
    }

    /// Updates the metrics for an `auth` packet of the `ensemble` scheme.
    fn record_ensemble_auth(&self, name: Option<&[u8]>, error: Option<&auth::CredentialsError>) {
        let metrics = self.server.metrics();
        let is_checked = self.read_ctx.auth.ensemble_names.is_some()
            && name.is_some_and(|name| !name.is_empty());
        match error {
            None if is_checked => metrics.ensemble_auth_success.increment(),
            None => metrics.ensemble_auth_skip.increment(),
            Some(auth::CredentialsError::Ensemble(_)) => metrics.ensemble_auth_fail.increment(),
            // The scheme is not enabled on this server.
            Some(_) => {}
        }
    }

    /// Handles a SASL token. The authenticated identity applies from the next frame on.
    pub(super) fn handle_sasl(&mut self, state: &mut ConnectionState, xid: Xid, body: &[u8]) {
        let auth = self.read_ctx.auth;
        let conn = self.read_ctx.conn;
        let step = SaslToken::decode(&mut Reader::new(body))
            .map_err(|_| SaslError::Malformed("the request has no token"))
            .and_then(|request| {
                let token = request.token.unwrap_or_default();
                state
                    .session
                    .sasl
                    .step(&auth.sasl, &token, || self.server.nonce_key().nonce(conn))
            });
        if step == Ok(SaslStep::Ask) {
            state.phase = ConnectionPhase::VerifyingKerberosToken(xid);
            return;
        }
        self.respond_sasl(state, xid, step);
    }

    /// Returns `None` if the next frame may be processed, and otherwise the instruction for the
    /// connection's task.
    #[inline]
    pub(super) fn read_interest_if_not_serving(
        &mut self,
        state: &mut ConnectionState,
        input: &mut BytesMut,
    ) -> Option<ReadInterest> {
        if state.phase == ConnectionPhase::Serving {
            return None;
        }
        self.resume_sasl_or_close(state, input)
    }

    fn resume_sasl_or_close(
        &mut self,
        state: &mut ConnectionState,
        input: &mut BytesMut,
    ) -> Option<ReadInterest> {
        if let ConnectionPhase::VerifyingKerberosToken(xid) = state.phase {
            let Some(step) = state
                .session
                .sasl
                .take_step_from_gss_outcome(&self.read_ctx.auth.sasl)
            else {
                return Some(ReadInterest::Prove);
            };
            state.phase = ConnectionPhase::Serving;
            self.respond_sasl(state, xid, step);
            if state.phase == ConnectionPhase::Serving {
                return None;
            }
        }
        input.clear();
        Some(ReadInterest::Close)
    }

    /// Responds to one step of the SASL exchange, and closes the connection on a fatal failure.
    fn respond_sasl(
        &mut self,
        state: &mut ConnectionState,
        xid: Xid,
        outcome: Result<SaslStep, SaslError>,
    ) {
        let auth = self.read_ctx.auth;
        let is_required = auth.is_enforced_scheme(Scheme::Sasl);
        let mut err = ErrorCode::Ok;
        let mut reason = None;
        let mut token = None;

        match outcome {
            Ok(SaslStep::Absent | SaslStep::Ask) => {}
            Ok(SaslStep::Challenge(challenge)) => token = Some(challenge),
            Ok(SaslStep::Known(user, proof)) => {
                state.session.ids = auth::merge_ids(&state.session.ids, auth.sasl.ids(&user));
                token = proof;
            }
            Err(error) if auth.sasl.failures_allowed && !is_required => {
                self.server.metrics().auth_failed_count.increment();
                let peer = self.peer;
                log::warn!(%peer, "SASL authentication failed; serving the client without a SASL identity \
                     because allowSaslFailedClients is set: {error}");
            }
            Err(error) => {
                self.server.metrics().auth_failed_count.increment();
                err = if is_required {
                    ErrorCode::SessionClosedRequireAuth
                } else {
                    ErrorCode::AuthFailed
                };
                reason = Some(CloseReason::Sasl(error));
            }
        }

        let mut body = Vec::new();
        SaslToken {
            token: token.map(Bytes::from),
        }
        .encode(&mut Writer::new(&mut body));
        let response = PreparedResponse {
            body: body.into(),
            ..PreparedResponse::new(Some(Zxid::ZERO), err)
        };
        self.send_or_queue_response(state, xid, OpCode::Sasl.code(), response);

        if reason.is_some() {
            state.close_reason = reason;
            state.phase = ConnectionPhase::Closing;
        }
    }
}
