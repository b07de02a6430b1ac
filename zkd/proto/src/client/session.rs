//! The data that a client needs to create a session and to resume it on another connection.

use std::fmt;

use bytes::Bytes;

use super::frame::frame;
use crate::ids::{SessionId, Zxid};
use crate::jute::Record;
use crate::record::proto::{ConnectRequest, ConnectResponse};

/// A client's record of its session. The default value requests a new session.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionState {
    /// The session id, or [`SessionId::NONE`] before the first handshake.
    pub id: SessionId,
    /// The session password.
    pub passwd: Bytes,
    /// The highest zxid that the client has seen in a response.
    pub last_zxid: Zxid,
}

impl Default for SessionState {
    fn default() -> Self {
        Self {
            id: SessionId::NONE,
            passwd: Bytes::from_static(&[0; 16]),
            last_zxid: Zxid::ZERO,
        }
    }
}

/// Omits the password, which would let a reader take over the session.
impl fmt::Debug for SessionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut ticket = f.debug_struct("SessionState");
        ticket
            .field("id", &self.id)
            .field("last_zxid", &self.last_zxid);
        ticket.finish_non_exhaustive()
    }
}

impl SessionState {
    /// Returns the request that creates or resumes the session.
    #[must_use]
    pub fn request(&self, timeout_ms: i32) -> ConnectRequest {
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: self.last_zxid,
            timeout_ms,
            session_id: self.id,
            passwd: Some(self.passwd.clone()),
            read_only: Some(false),
        }
    }

    /// Returns [`Self::request`] encoded as the first frame of a connection.
    #[must_use]
    pub fn connect_frame(&self, timeout_ms: i32) -> Vec<u8> {
        frame(|out| self.request(timeout_ms).encode(out))
    }

    /// Stores the session from a connect response. Returns false if the session has expired.
    pub fn apply_connect_response(&mut self, response: &ConnectResponse) -> bool {
        if response.session_id == SessionId::NONE || response.timeout_ms <= 0 {
            return false;
        }
        self.id = response.session_id;
        self.passwd = response.passwd.clone().unwrap_or_default();
        true
    }
}
