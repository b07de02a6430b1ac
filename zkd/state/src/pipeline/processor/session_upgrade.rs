//! Upgrades a local session to a global one when it creates its first ephemeral znode.
//!
//! The leader deletes ephemerals when their session expires, so it must know the session. Otherwise
//! they would never be deleted. Counterpart: `QuorumZooKeeperServer.checkUpgradeSession`.

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Xid;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;

use super::FrameProcessor;
use crate::pipeline::connection::state::{ConnectionState, PreparedResponse, SessionScope};
use crate::pipeline::{DriverSubmission, Prep, reply};

impl FrameProcessor<'_, '_> {
    /// Returns true if a write of a local session may go to the leader.
    ///
    /// If the write creates an ephemeral, this first submits a createSession request to upgrade the
    /// session. If upgrades are disabled, it responds with `EphemeralOnLocalSession` and returns
    /// false.
    #[cold]
    pub(super) fn admit_local_session_write(
        &mut self,
        state: &mut ConnectionState,
        xid: Xid,
        op: OpCode,
        record: &Bytes,
    ) -> bool {
        let Some((position, count)) = Prep::ephemeral_index_and_op_count(op, record) else {
            return true;
        };

        if self.server.options().modes.upgrades_sessions {
            if !planted::is(Planted::UpgradedStaysLocal) {
                self.server.local_sessions.lock().remove(state.session.id);
            }
            state.session.scope = SessionScope::Upgrading;
            self.touch.begin_lease(self.now.instant);
            self.submit.push(DriverSubmission::Request(
                state.create_session_request(self.read_ctx.conn),
            ));
            return true;
        }

        let mut response = PreparedResponse::new(None, ErrorCode::EphemeralOnLocalSession);
        if op == OpCode::Multi {
            let body = reply::failed_multi(count, position, response.err);
            (response.err, response.body) = (ErrorCode::Ok, body.into());
        }
        self.send_or_queue_response(state, xid, op.code(), response);
        false
    }
}
