//! Closes connections, and lists the sessions that this leaves without one.
//!
//! The leader uses that list to let the sessions read sooner on their next servers
//! (`peer::early_reads`). Omitting a session is always safe.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{ConnId, Epoch, SessionId};

use super::ZkServer;
use crate::pipeline::ServerCnxn;

/// Sessions whose newest connection, according to this server's history, has closed here.
#[derive(Debug)]
pub struct DetachedSessions {
    /// The epoch in which the connections were served. The list is invalid in any other, because
    /// this server may have missed a move.
    pub epoch: Epoch,
    /// The sessions, of which there is at least one.
    pub sessions: Vec<SessionId>,
}

impl ZkServer {
    /// Calls [`Self::unregister_connection`], and returns the session that this detaches.
    pub fn detach_connection(&self, conn: ConnId) -> Option<DetachedSessions> {
        let registry = self.registry.lock();
        let detached = self.attached_sessions(registry.by_id.get(&conn));
        drop(registry);

        self.unregister_connection(conn);
        detached
    }

    /// Calls [`Self::stop_serving`], and returns the sessions that this detaches.
    pub fn detach_all_connections(&self) -> Option<DetachedSessions> {
        let registry = self.registry.lock();
        let detached = self.attached_sessions(registry.by_id.values());
        drop(registry);

        self.stop_serving(ServerState::Looking);
        detached
    }

    /// Returns the sessions whose newest connection is among `connections`. The registry must be
    /// locked, so that no failover begins before the epoch is read.
    fn attached_sessions(
        &self,
        connections: impl IntoIterator<Item: AsRef<ServerCnxn>>,
    ) -> Option<DetachedSessions> {
        let sessions: Vec<_> = connections
            .into_iter()
            .filter_map(|cnxn| cnxn.as_ref().state().attached_session())
            .collect();
        let epoch = Epoch(self.zkd_epoch.load(std::sync::atomic::Ordering::Relaxed));
        (!sessions.is_empty()).then_some(DetachedSessions { epoch, sessions })
    }
}
