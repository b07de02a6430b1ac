//! A session whose client has disappeared. The workload's clients always return, so only this one
//! shows that sessions expire.

use std::net::SocketAddr;
use std::time::Duration;

use zkd_proto::error::ErrorCode;

use super::probe_path;
use crate::probe::session::{Session, SessionError};

/// Session with an ephemeral znode and the shortest timeout that the server grants.
#[derive(Debug)]
pub struct AbandonedSession {
    /// Path of the ephemeral znode.
    pub path: String,
}

impl AbandonedSession {
    /// Opens the session, creates its znode, and drops the connection.
    pub async fn create(address: SocketAddr, timeout: Duration) -> Result<Self, SessionError> {
        let mut session = Session::open(address, Duration::from_millis(1), None, timeout).await?;
        let path = probe_path(session.session_state().id);
        session.create_ephemeral(&path, &[]).await?;
        Ok(Self { path })
    }

    /// Returns true if the server still has the session's znode.
    pub async fn has_znode(
        &self,
        address: SocketAddr,
        timeout: Duration,
    ) -> Result<bool, SessionError> {
        let mut session = Session::open(address, timeout, None, timeout).await?;
        let result = session.get(&self.path).await;
        // If this request is lost, the session expires instead.
        let _ = session.close().await;
        match result {
            Err(SessionError::Refused(code)) if code == ErrorCode::NoNode.code() => Ok(false),
            other => other.map(|_| true),
        }
    }
}
