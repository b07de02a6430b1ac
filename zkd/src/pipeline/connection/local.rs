//! Upgrades a local session to a global one when it creates its first ephemeral znode.
//!
//! The leader deletes ephemerals when their session expires, so it must know the session. Otherwise
//! they would never be deleted. Counterpart: `QuorumZooKeeperServer.checkUpgradeSession`.

use std::cmp::Ordering;

use bytes::Bytes;

use super::Service;
use crate::error::ErrorCode;
use crate::ids::Xid;
use crate::jute::{Record, Writer};
use crate::pipeline::lane::{Answer, Lane, Scope};
use crate::pipeline::{Prep, Submit, reply};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::proto::MultiHeader;

impl Service<'_, '_> {
    /// Returns true if a write of a local session may go to the leader.
    ///
    /// If the write creates an ephemeral, this first submits a createSession request to upgrade the
    /// session. If upgrades are disabled, it responds with `EphemeralOnLocalSession` and returns
    /// false.
    #[cold]
    pub(super) fn admit_local(
        &mut self,
        lane: &mut Lane,
        xid: Xid,
        op: OpCode,
        record: &Bytes,
    ) -> bool {
        let Some((place, count)) = Prep::first_ephemeral(op, record) else {
            return true;
        };
        if self.server.options().modes.upgrades_sessions {
            if !planted::is(Planted::UpgradedStaysLocal) {
                self.server.local.lock().remove(lane.session);
            }
            lane.scope = Scope::Upgrading;
            self.touch.begin_lease(self.now.instant);
            self.submit
                .push(Submit::Request(lane.create_session(self.reads.conn)));
            return true;
        }
        let mut answer = Answer::new(None, ErrorCode::EphemeralOnLocalSession);
        if op == OpCode::Multi {
            let mut body = Vec::new();
            let mut out = Writer::new(&mut body);
            for index in 0..count {
                let err = match index.cmp(&place) {
                    Ordering::Less => ErrorCode::Ok,
                    Ordering::Equal => answer.err,
                    Ordering::Greater => ErrorCode::RuntimeInconsistency,
                };
                reply::multi_error(&mut out, err);
            }
            MultiHeader::END.encode(&mut out);
            (answer.err, answer.body) = (ErrorCode::Ok, body.into());
        }
        self.known(lane, xid, op.code(), answer);
        false
    }
}
