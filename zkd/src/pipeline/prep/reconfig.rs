//! Turns a `reconfig` request into the transaction that sets `/zookeeper/config`.
//!
//! This module checks permissions; `quorum` computes the new member list. Counterpart:
//! `pRequest2Txn`, case `reconfig`.

use bytes::Bytes;

use super::{Context, MALFORMED, Prep};
use crate::error::ErrorCode;
use crate::ids::Zxid;
use crate::jute::Record;
use crate::path;
use crate::pipeline::Request;
use crate::planted::{self, Planted};
use crate::quorum::{ReconfigRules, Refusal, View};
use crate::record::data::perms;
use crate::record::opcode::OpCode;
use crate::record::proto::ReconfigRequest;
use crate::record::txn::{ErrorTxn, SetDataTxn, Txn, TxnHeader, TxnRecord};
use crate::session::SessionTracker;
use crate::time::Now;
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
        judge: impl FnOnce(ReconfigRules, &ReconfigRequest) -> Result<View, Refusal>,
    ) -> (TxnRecord, Option<View>) {
        let time = now.wall_ms;
        let mut context = Context {
            tree,
            sessions,
            request,
            zxid,
            time,
        };
        let next = self.next_view(&mut context, judge);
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
        context: &mut Context<'_>,
    ) -> Result<ReconfigRules, ErrorCode> {
        let rules = self.options.reconfig.ok_or(ErrorCode::ReconfigDisabled)?;
        context.check_session(self.options.local_sessions)?;
        Ok(rules)
    }

    fn next_view(
        &self,
        context: &mut Context<'_>,
        judge: impl FnOnce(ReconfigRules, &ReconfigRequest) -> Result<View, Refusal>,
    ) -> Result<View, ErrorCode> {
        let rules = self.reconfig_rules(context)?;
        let asked = ReconfigRequest::from_slice(&context.request.payload).map_err(|_| MALFORMED)?;
        let node = self.existing(context, path::CONFIG)?;
        let permitted = self.permit(context, path::CONFIG, &node, perms::WRITE);
        let next = judge(rules, &asked).map_err(|refusal| {
            // The response carries only an error code, so log the reason. Do so only for authorized
            // clients, so that others cannot flood the server log.
            if permitted.is_ok() {
                tracing::warn!("rejected a reconfig request: {refusal}");
            }
            refusal.code
        })?;
        if !planted::is(Planted::AnybodyReconfigures) {
            permitted?;
        }
        self.fits(path::CONFIG.len() + next.text().len())?;
        Ok(next)
    }
}
