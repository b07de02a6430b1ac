//! Request processing: from a client's bytes to a transaction, and from a committed transaction to
//! the client's response.
//!
//! - [`ServerCnxn`] is one client connection without its socket. It parses frames, serves reads
//!   directly, and passes requests that need the leader to the driver as a [`DriverSubmission`].
//! - [`Prep`] runs on the leader. It validates a [`Request`] against the data tree and all
//!   outstanding changes, and creates a transaction.
//! - [`ZkServer`] holds the state that all connections share. [`ZkServer::apply`] applies committed
//!   transactions to the tree, queues watch events, and then queues responses.
//!
//! Imports point one way: `processor` (a connection's frames) uses `server` (the shared state),
//! which uses `connection` (one connection's state), which uses `admission` (backpressure).
//!
//! # Locking
//!
//! To avoid deadlock, locks are taken in this order: the tree, the connection registry, the state
//! of one connection, and then any leaf lock (watches, session touches, statistics).
//!
//! A connection's task holds the tree's read lock and its own state while it serves reads. The
//! driver holds the tree's write lock while it applies transactions. This provides three of
//! ZooKeeper's guarantees:
//!
//! - A read never overlaps a write, so it cannot see half of a multi.
//! - A watch event is in a connection's output buffer before any response that shows the new state.
//!   Otherwise a client could act on new data while it still trusts what it has cached.
//! - No write falls between a read and the registration of its watch. Otherwise the client would
//!   never be notified of that write.
//!
//! Where Apache ZooKeeper's versions differ, zkd behaves like 3.9.5. Counterpart:
//! `PrepRequestProcessor`, `FinalRequestProcessor`, `CommitProcessor`, `ZooKeeperServer`,
//! `NIOServerCnxn`.

pub mod admission;
pub mod audit;
mod close_reason;
mod connection;
mod encoded_txn;
mod keeper;
mod output;
mod prep;
mod processor;
mod read;
mod reply;
mod server;
pub mod session_move;
mod stats;

use bytes::Bytes;
pub use close_reason::CloseReason;
pub use connection::{OutputStatus, ReadInterest, ServerCnxn};
pub use encoded_txn::{EncodedTxn, TxnDecodeError};
pub use keeper::KeeperSupport;
pub use output::{OUTPUT_PAUSE_BYTES, Output};
pub use prep::{Prep, PrepOptions};
pub use server::{ConnectError, DetachedSessions, ZkServer};
pub use stats::{ConnectionStats, Latency, ServerStats};
use zkd_config::{FeatureConfig, ThrottleConfig};
use zkd_proto::ids::{ConnId, ServerId, SessionId, Xid, Zxid};
use zkd_proto::record::opcode::OpCode;

use crate::auth::{AuthConfig, Ids};
use crate::session::Owner;

/// Encoded body of a `sync` request for `/`.
pub const SYNC_ROOT: &[u8] = &[0, 0, 0, 1, b'/'];

/// Source of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this server, on the given connection.
    Local(ConnId),
    /// A client of the given learner.
    Learner(ServerId),
    /// This server itself, which expires a session or deletes a container or TTL znode.
    Server,
}

/// Request that the leader must order: a write or a `sync` request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The session that sent the request.
    pub session: SessionId,
    /// The client's xid, or 0 if a server created the request.
    pub cxid: Xid,
    /// The operation: a write or [`OpCode::Sync`].
    pub op: OpCode,
    /// The request body as the client sent it. For createSession it is the timeout as 4 bytes, and
    /// for closeSession it is empty.
    pub payload: Bytes,
    /// The client's identities at the time it sent the request.
    pub ids: Ids,
    /// The source of the request.
    pub origin: Origin,
}

impl Request {
    /// Returns the server through which the request arrived, for comparison with the session's
    /// owner.
    #[must_use]
    pub fn owner(&self) -> Owner {
        match self.origin {
            Origin::Learner(sid) => Owner::Learner(sid),
            Origin::Local(_) | Origin::Server => Owner::Local,
        }
    }

    /// Returns true if the request is a multi that contains one of ClickHouse Keeper's writes.
    pub fn has_keeper_write(&self) -> bool {
        self.op == OpCode::Multi
            && prep::split_multi(&self.payload)
                .is_ok_and(|parts| parts.iter().any(|part| part.extension().is_some()))
    }

    /// Creates the server's own request to close an expired session.
    #[must_use]
    pub fn expire_session_request(session: SessionId) -> Self {
        Self {
            session,
            cxid: Xid(0),
            op: OpCode::CloseSession,
            payload: Bytes::new(),
            ids: Ids::from([]),
            origin: Origin::Server,
        }
    }

    /// Creates the server's own request to delete an empty container or an expired TTL znode.
    #[must_use]
    pub fn reap_znode_request(path: &str) -> Self {
        let mut payload = Vec::with_capacity(4 + path.len());
        zkd_proto::jute::Writer::new(&mut payload).string(path);
        Self {
            session: SessionId::NONE,
            cxid: Xid(0),
            op: OpCode::DeleteContainer,
            payload: payload.into(),
            ids: Ids::from([]),
            origin: Origin::Server,
        }
    }
}

/// Work that a connection passes to the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DriverSubmission {
    /// A request for the leader to order. The result arrives as [`Delivery::Txn`], or as
    /// [`Delivery::SyncDone`] for a `sync` request.
    Request(Request),
    /// A client is resuming a session, and the leader must confirm that the session is alive. A
    /// leader or standalone server checks its own tracker
    /// ([`crate::session::SessionTracker::reattach`]). The result arrives as
    /// [`Delivery::Revalidated`].
    Revalidate {
        /// The session to validate.
        session: SessionId,
        /// The newly negotiated session timeout, in ms.
        timeout_ms: i32,
    },
}

/// Input that the driver passes to [`ZkServer::apply`], in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A committed transaction.
    Txn(EncodedTxn),
    /// The connection's oldest pending `sync` request is complete: every transaction proposed
    /// before it has been delivered.
    SyncDone(ConnId),
    /// The result of a [`DriverSubmission::Revalidate`].
    Revalidated {
        /// The session that was validated.
        session: SessionId,
        /// Whether the session is alive.
        valid: bool,
    },
    /// Failover begins: the leader is lost, and the following transactions may never be committed.
    /// Each connection either holds back its output or is closed.
    GapBegins,
    /// Failover ends: all transactions delivered so far are committed. Requests that are still
    /// pending were lost and will get no transaction unless they are resent.
    GapEnds {
        /// Whether lost writes are resent to the new leader. If false, their connections are
        /// closed.
        hands_on: bool,
    },
    /// The connection that got the session's last [`Delivery::Revalidated`] may read before its
    /// internal `sync` request completes.
    Readable {
        /// The resumed session.
        session: SessionId,
        /// The transaction that must be applied first. No write of an earlier connection can take
        /// effect after it.
        after: Zxid,
    },
}

/// Callback that wakes a connection's task when the connection has output or may be read again.
///
/// Implementations must not call back into the pipeline, because the caller may hold its locks.
pub trait Waker: Send + Sync {
    /// Schedules the connection's task to run.
    fn wake(&self);
}

/// Configuration for serving clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerOptions {
    /// The server id that is embedded in new session ids; 1 for a standalone server.
    pub server_id: ServerId,
    /// Minimum negotiated session timeout, in ms.
    pub min_session_timeout_ms: i32,
    /// Maximum negotiated session timeout, in ms.
    pub max_session_timeout_ms: i32,
    /// Maximum frame length in bytes (`jute.maxbuffer`). A longer frame closes the connection.
    pub jute_max_buffer: usize,
    /// Maximum number of connections per IP address, or 0 for no limit. Further connections are
    /// closed immediately.
    pub max_client_cnxns: u32,
    /// Maximum total number of connections, or 0 for no limit.
    pub max_cnxns: u32,
    /// Number of outstanding requests above which the server stops reading from connections that
    /// have their fair share.
    pub global_outstanding_limit: usize,
    /// A connection without a session is closed after this many ms.
    pub sessionless_timeout_ms: u64,
    /// Authentication and authorization settings.
    pub auth: AuthConfig,
    /// Throttling and overload settings.
    pub load: ThrottleConfig,
    /// Optional features, such as read-only mode, local sessions and keeping connections during
    /// failover.
    pub modes: FeatureConfig,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            server_id: ServerId(1),
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 60_000,
            jute_max_buffer: 0xf_ffff,
            max_client_cnxns: 60,
            max_cnxns: 0,
            global_outstanding_limit: 1000,
            sessionless_timeout_ms: 10_000,
            auth: AuthConfig::default(),
            load: ThrottleConfig::default(),
            modes: FeatureConfig::default(),
        }
    }
}
