//! Limits what a connection can do to a session that it has resumed.
//!
//! A session's password follows from its id, as in Apache ZooKeeper, so that sessions survive a
//! migration. Every reader of an ephemeral znode learns that id. Invariant: resuming a session gives
//! a client no way to remove an ephemeral znode that it may not delete.

use zkd_proto::event::ServerState;
use zkd_proto::ids::SessionId;
use zkd_proto::record::data::{Id, perms};

use super::ZkServer;
use crate::pipeline::ServerCnxn;
use crate::tree::DataTree;

impl ZkServer {
    /// Returns true if `ids` may delete every ephemeral znode of `session`.
    pub(in crate::pipeline) fn can_delete_ephemerals(
        &self,
        tree: &DataTree,
        session: SessionId,
        ids: &[Id],
    ) -> bool {
        let auth = &self.options.auth;
        tree.ephemeral_parent_acls(session)
            .all(|acl| auth.permits_or_skips_acl(acl, perms::DELETE, ids))
    }

    /// Returns the timeout in ms for `cnxn`, which resumes `session` and asks for `requested_ms`.
    /// Only its address and its certificate identify the client at this point.
    pub(super) fn timeout_for_resume(
        &self,
        cnxn: &ServerCnxn,
        session: SessionId,
        requested_ms: i32,
    ) -> i32 {
        let tree = self.tree.read();
        let renegotiated_ms = self
            .registry
            .lock()
            .renegotiated_timeouts
            .get(&session)
            .copied();
        let current_ms = renegotiated_ms.or(tree.sessions().get(&session).copied());

        match current_ms {
            Some(current_ms)
                if current_ms != requested_ms
                    && !self.can_delete_ephemerals(&tree, session, &cnxn.state().session.ids) =>
            {
                current_ms.min(self.options.max_session_timeout_ms)
            }
            _ => requested_ms,
        }
    }

    /// Returns true if a timeout that a reconnect negotiates gets no transaction, so that the tree
    /// does not have it.
    pub(super) fn has_unlogged_timeouts(&self) -> bool {
        self.state() == ServerState::Standalone
    }
}
