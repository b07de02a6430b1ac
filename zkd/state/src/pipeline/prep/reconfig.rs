//! Turns a `reconfig` request into the transaction that sets `/zookeeper/config`.
//!
//! This module checks permissions; `quorum` computes the new member list. Counterpart:
//! `pRequest2Txn`, case `reconfig`.

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::Record;
use zkd_proto::record::data::perms;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::ReconfigRequest;
use zkd_proto::record::txn::{ErrorTxn, SetDataTxn, Txn, TxnHeader, TxnRecord};
use zkd_proto::time::Now;
use zkd_proto::{log, path};

use super::{MALFORMED, Prep, RequestContext};
use crate::pipeline::Request;
use crate::quorum::{ReconfigError, ReconfigRules, View};
use crate::session::SessionTracker;
use crate::tree::DataTree;

impl Prep {
    /// Prepares a `reconfig` request, like [`Self::prepare`]. Also returns the new view that
    /// `build_view` computes, unless the request is rejected.
    pub fn prepare_reconfig(
        &mut self,
        tree: &DataTree,
        sessions: &mut SessionTracker,
        request: &Request,
        zxid: Zxid,
        now: Now,
        build_view: impl FnOnce(ReconfigRules, &ReconfigRequest) -> Result<View, ReconfigError>,
    ) -> (TxnRecord, Option<View>) {
        let time = now.wall_ms;
        let mut context = RequestContext {
            tree,
            sessions,
            request,
            zxid,
            time,
        };
        let next = self.next_view(&mut context, build_view);

        let (kind, txn) = match &next {
            Ok(next) => {
                let set = SetDataTxn {
                    path: path::CONFIG.to_owned(),
                    data: Some(Bytes::copy_from_slice(next.text().as_bytes())),
                    version: -1,
                };
                (OpCode::Reconfig, Txn::SetData(set))
            }
            Err(err) => (OpCode::Error, Txn::Error(ErrorTxn { code: err.code() })),
        };

        let header = TxnHeader {
            client_id: request.session,
            cxid: request.cxid,
            zxid,
            time,
            kind: kind.code(),
        };
        // `/zookeeper/config` is excluded from the digest.
        (
            TxnRecord {
                header,
                txn,
                digest: None,
            },
            next.ok(),
        )
    }

    pub(super) fn reconfig_rules(
        &self,
        context: &mut RequestContext<'_>,
    ) -> Result<ReconfigRules, ErrorCode> {
        let rules = self.options.reconfig.ok_or(ErrorCode::ReconfigDisabled)?;
        context.check_session(self.options.local_sessions)?;
        Ok(rules)
    }

    fn next_view(
        &self,
        context: &mut RequestContext<'_>,
        build_view: impl FnOnce(ReconfigRules, &ReconfigRequest) -> Result<View, ReconfigError>,
    ) -> Result<View, ErrorCode> {
        let rules = self.reconfig_rules(context)?;
        let request =
            ReconfigRequest::from_slice(&context.request.payload).map_err(|_| MALFORMED)?;
        let node = self.require_node(context, path::CONFIG)?;
        let permitted = self.check_acl(context, path::CONFIG, &node, perms::WRITE);
        let next = build_view(rules, &request).map_err(|error| {
            // The response carries only an error code, so log the reason. Do so only for authorized
            // clients, so that others cannot flood the server log.
            if permitted.is_ok() {
                log::warn!("rejected a reconfig request: {error}");
            }
            error.code
        })?;
        permitted?;
        self.remaining_txn_capacity(path::CONFIG.len() + next.text().len())?;
        Ok(next)
    }
}
