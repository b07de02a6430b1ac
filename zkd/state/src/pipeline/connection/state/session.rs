//! The session that a connection serves, and the identities of its client.

use zkd_proto::ids::SessionId;
use zkd_proto::time::Instant;

use crate::auth::Ids;
use crate::auth::sasl::Exchange;
use crate::pipeline::admission::budget::Charge;

/// Whether a session is global or local.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionScope {
    /// The whole ensemble knows the session.
    Global,
    /// Only this server knows the session.
    Local,
    /// The createSession transaction that makes the session global is in flight.
    Upgrading,
}

/// Session and credentials of one connection.
pub(crate) struct ClientSession {
    /// [`SessionId::NONE`] before the handshake.
    pub(crate) id: SessionId,
    /// The negotiated session timeout.
    pub(crate) timeout_ms: i32,
    /// Whether a server without a quorum serves the connection. The session is then local, and
    /// writes are rejected.
    pub(crate) read_only: bool,
    pub(crate) scope: SessionScope,
    /// Whether the session existed before this connection. Any client that knows a session's id can
    /// resume it.
    pub(crate) is_resumed: bool,
    /// Time at which the handshake completed.
    pub(crate) served_since: Instant,
    /// The identities that ACLs are checked against. They do not survive a reconnect.
    pub(crate) ids: Ids,
    /// The memory of `ids`, once a client has added more than a few.
    pub(crate) ids_charge: Option<Charge>,
    pub(crate) sasl: Exchange,
}

impl ClientSession {
    pub(super) fn new(ids: Ids) -> Self {
        Self {
            id: SessionId::NONE,
            timeout_ms: 0,
            read_only: false,
            scope: SessionScope::Global,
            is_resumed: false,
            served_since: Instant::default(),
            ids,
            ids_charge: None,
            sasl: Exchange::default(),
        }
    }
}
