//! The records of the client traffic trace, stored as one JSON object per line.

use std::fmt;
use std::ops::Not;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;

/// Session id, written in hexadecimal as in ZooKeeper's logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HexSessionId(pub i64);

impl fmt::Display for HexSessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// Parses a hexadecimal id with the prefix `0x`, or a decimal id as client libraries return it.
impl FromStr for HexSessionId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(|zkd_proto::ids::SessionId(id)| Self(id))
    }
}

impl TryFrom<String> for HexSessionId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<HexSessionId> for String {
    fn from(id: HexSessionId) -> Self {
        id.to_string()
    }
}

/// Kind of a trace record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TraceKind {
    /// A client opened a connection.
    Open,
    /// A client sent a request.
    Request,
    /// A server responded.
    Response,
    /// A server sent a watch event.
    Event,
    /// The connection was closed.
    Close,
    /// A fault hit the session or its connection.
    Fault,
    /// A client opened a TLS connection, which the relay cannot decode.
    Tls,
}

/// One operation of a `multi` request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TraceOp {
    /// Name of the operation.
    pub op: String,
    /// Path in the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Create mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Expected version; -1 accepts any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    /// Hash of the written data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_hash: Option<u32>,
    /// Path of the created znode, in a response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
}

/// One message or state change of a client connection. A response repeats the fields of its
/// request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceRecord {
    /// Time on the event timeline, in microseconds.
    pub t_us: u64,
    /// Kind of the record.
    pub kind: TraceKind,
    /// Number of the connection, from 1. It is 0 for a fault on a session without a connection.
    pub conn: u64,
    /// Name of the application.
    pub app: String,
    /// The server of the connection.
    pub node: NodeId,
    /// The session, once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<HexSessionId>,
    /// The client's request number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub xid: Option<i32>,
    /// Name of the operation; `connect` for the handshake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub op: Option<String>,
    /// Path in the request or the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Create mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Expected version; -1 accepts any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    /// Whether the request sets a watch.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub watch: bool,
    /// Hash of the written data. The data itself is not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_hash: Option<u32>,
    /// Size of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The operations of a `multi`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ops: Vec<TraceOp>,
    /// The zxid in a response, or the last one that a connecting client has seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zxid: Option<HexZxid>,
    /// Name of the error in a response, such as `NoNode`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Path of the created znode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// Number of names in a response to `getChildren`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<usize>,
    /// Microseconds from the request to its response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency_us: Option<u64>,
    /// The requested or granted session timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Type of the watch event, such as `NodeDeleted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// Cause of a close: `client`, `server`, `fault`, `unreachable` or `invalid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Id of the fault that hit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// Action of the fault that hit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Whether the message was discarded.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dropped: bool,
}

impl TraceRecord {
    /// Creates a record at time 0 without any optional field.
    #[must_use]
    pub fn new(kind: TraceKind, conn: u64, app: &str, node: NodeId) -> Self {
        Self {
            t_us: 0,
            kind,
            conn,
            app: app.to_owned(),
            node,
            session: None,
            xid: None,
            op: None,
            path: None,
            mode: None,
            version: None,
            watch: false,
            data_hash: None,
            bytes: None,
            ops: Vec::new(),
            zxid: None,
            error: None,
            created: None,
            children: None,
            latency_us: None,
            timeout_ms: None,
            event: None,
            by: None,
            rule: None,
            fault: None,
            dropped: false,
        }
    }

    /// Returns true if the record is a response whose children could have another order.
    #[must_use]
    pub fn has_several_children(&self) -> bool {
        self.children.is_some_and(|count| count > 1)
    }
}
