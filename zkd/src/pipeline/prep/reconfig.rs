//! A request to change the ensemble becomes the txn that sets `/zookeeper/config`.
//!
//! Who may ask is judged here, which ensemble it makes in `quorum`. Counterpart: `pRequest2Txn`, case `reconfig`.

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
    /// As [`Self::prepare`], for a reconfiguration; with the ensemble that `judge` makes of it, unless it is refused.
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
        // The znode is no part of the digest.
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
            // An answer has room for a number only. Not everybody may fill the log, though.
            if permitted.is_ok() {
                tracing::warn!("the ensemble stays as it is: {refusal}");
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
