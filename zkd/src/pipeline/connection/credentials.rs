//! Client authentication: `auth` packets and SASL tokens.
//!
//! New identities apply from the next frame on. Queued requests keep the identities they arrived
//! with, so the result of a permission check does not depend on how long a request waited. The
//! response is sent in request order.

use bytes::{Bytes, BytesMut};

use super::{Fault, Flow, Service};
use crate::auth;
use crate::auth::sasl::{SaslError, Step};
use crate::config::Scheme;
use crate::error::ErrorCode;
use crate::ids::{Xid, Zxid};
use crate::jute::{Reader, Record, Writer};
use crate::pipeline::lane::{Answer, Lane, Phase};
use crate::record::opcode::OpCode;
use crate::record::proto::{AuthPacket, SaslToken};

impl Service<'_, '_> {
    /// Handles an `auth` packet. The new identities apply from the next frame on.
    ///
    /// The response echoes the xid, whatever its value, and is sent in request order, because kazoo
    /// matches it to its oldest pending request.
    pub(super) fn auth(&mut self, lane: &mut Lane, xid: Xid, body: &[u8]) {
        let ids = AuthPacket::decode(&mut Reader::new(body))
            .map_err(|_| auth::Refusal::Credentials)
            .and_then(|packet| {
                if auth::is_proven_by_certificate(packet.scheme.as_deref(), &lane.ids) {
                    return Ok(Vec::new());
                }
                let auth = self.reads.auth;
                let ids = auth.authenticate(packet.scheme.as_deref(), packet.auth.as_deref());
                if packet.scheme.as_deref() == Some(Scheme::Ensemble.name()) {
                    self.see_ensemble(packet.auth.as_deref(), ids.as_ref().err());
                }
                ids
            });
        let fault = match ids.map(|more| auth::add_ids(&lane.ids, more)) {
            Ok(Ok(ids)) => {
                lane.ids = ids;
                None
            }
            Ok(Err(too_many)) => Some(Fault::Identities(too_many)),
            Err(refusal @ auth::Refusal::Ensemble(_)) => {
                lane.fault = Some(Fault::Credentials(refusal));
                lane.shut();
                return;
            }
            Err(refusal) => Some(Fault::Credentials(refusal)),
        };
        let err = if fault.is_none() {
            ErrorCode::Ok
        } else {
            ErrorCode::AuthFailed
        };
        let answer = Answer::new(Some(Zxid::ZERO), err);
        self.known(lane, xid, OpCode::Auth.code(), answer);
        if fault.is_some() {
            self.server.metrics().auth_failed_count.increment();
            lane.fault = fault;
            lane.phase = Phase::Over;
        }
    }

    /// Updates the metrics for an `auth` packet of the `ensemble` scheme.
    fn see_ensemble(&self, name: Option<&[u8]>, refusal: Option<&auth::Refusal>) {
        let metrics = self.server.metrics();
        let is_judged =
            self.reads.auth.ensemble_names.is_some() && name.is_some_and(|name| !name.is_empty());
        match refusal {
            None if is_judged => metrics.ensemble_auth_success.increment(),
            None => metrics.ensemble_auth_skip.increment(),
            Some(auth::Refusal::Ensemble(_)) => metrics.ensemble_auth_fail.increment(),
            // The scheme is not enabled on this server.
            Some(_) => {}
        }
    }

    /// Handles a SASL token. The authenticated identity applies from the next frame on.
    pub(super) fn sasl(&mut self, lane: &mut Lane, xid: Xid, body: &[u8]) {
        let auth = self.reads.auth;
        let conn = self.reads.conn;
        let stepped = SaslToken::decode(&mut Reader::new(body))
            .map_err(|_| SaslError::Malformed("the request has no token"))
            .and_then(|request| {
                let token = request.token.unwrap_or_default();
                lane.sasl
                    .step(&auth.sasl, &token, || self.server.nonce_key().nonce(conn))
            });
        if stepped == Ok(Step::Ask) {
            lane.phase = Phase::Proving(xid);
            return;
        }
        self.stepped(lane, xid, stepped);
    }

    /// Returns `None` if the next frame may be processed, and otherwise the instruction for the
    /// connection's task.
    #[inline]
    pub(super) fn pause(&mut self, lane: &mut Lane, input: &mut BytesMut) -> Option<Flow> {
        if lane.phase == Phase::Serving {
            return None;
        }
        self.prove_or_end(lane, input)
    }

    fn prove_or_end(&mut self, lane: &mut Lane, input: &mut BytesMut) -> Option<Flow> {
        if let Phase::Proving(xid) = lane.phase {
            let Some(stepped) = lane.sasl.proved(&self.reads.auth.sasl) else {
                return Some(Flow::Prove);
            };
            lane.phase = Phase::Serving;
            self.stepped(lane, xid, stepped);
            if lane.phase == Phase::Serving {
                return None;
            }
        }
        input.clear();
        Some(Flow::Close)
    }

    /// Responds to one step of the SASL exchange, and closes the connection on a fatal failure.
    fn stepped(&mut self, lane: &mut Lane, xid: Xid, stepped: Result<Step, SaslError>) {
        let auth = self.reads.auth;
        let is_required = auth.requires(Scheme::Sasl);
        let (mut err, mut fault, mut token) = (ErrorCode::Ok, None, None);
        match stepped {
            Ok(Step::Absent | Step::Ask) => {}
            Ok(Step::Challenge(challenge)) => token = Some(challenge),
            Ok(Step::Known(user, proof)) => {
                lane.ids = auth::with_ids(&lane.ids, auth.sasl.ids(&user));
                token = proof;
            }
            Err(error) if auth.sasl.failures_allowed && !is_required => {
                self.server.metrics().auth_failed_count.increment();
                let peer = self.peer;
                tracing::warn!(%peer, "SASL authentication failed; serving the client without a SASL identity \
                     because allowSaslFailedClients is set: {error}");
            }
            Err(error) => {
                self.server.metrics().auth_failed_count.increment();
                err = if is_required {
                    ErrorCode::SessionClosedRequireAuth
                } else {
                    ErrorCode::AuthFailed
                };
                fault = Some(Fault::Sasl(error));
            }
        }
        let mut body = Vec::new();
        SaslToken {
            token: token.map(Bytes::from),
        }
        .encode(&mut Writer::new(&mut body));
        let answer = Answer {
            body: body.into(),
            ..Answer::new(Some(Zxid::ZERO), err)
        };
        self.known(lane, xid, OpCode::Sasl.code(), answer);
        if fault.is_some() {
            lane.fault = fault;
            lane.phase = Phase::Over;
        }
    }
}
