//! Module `proto` of `zookeeper.jute`: requests and responses on the client port.

use bytes::Bytes;

use super::data::{Acl, Stat};
use super::record;
use crate::ids::{SessionId, Xid, Zxid};
use crate::jute::{DecodeError, Reader, Record, Writer};

/// Reserved xids.
pub mod xid {
    use crate::ids::Xid;

    /// Xid of a watch event.
    pub const NOTIFICATION: Xid = Xid(-1);
    /// Xid of a ping and its response.
    pub const PING: Xid = Xid(-2);
    /// Conventional xid of an `auth` packet. The response echoes the request's actual xid.
    pub const AUTH: Xid = Xid(-4);
    /// Conventional xid of setWatches. The response echoes the request's actual xid.
    pub const SET_WATCHES: Xid = Xid(-8);
}

/// First frame of a client, which creates or resumes a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectRequest {
    /// Always 0; servers ignore it.
    pub protocol_version: i32,
    /// The highest zxid that the client has seen.
    pub last_zxid_seen: Zxid,
    /// The requested session timeout, in ms.
    pub timeout_ms: i32,
    /// The session to resume, or 0 for a new one.
    pub session_id: SessionId,
    /// The session's password.
    pub passwd: Option<Bytes>,
    /// Whether the client accepts a read-only server. `None` if the client omits this byte; the
    /// response must then omit it too.
    pub read_only: Option<bool>,
}

impl Record for ConnectRequest {
    fn encode(&self, out: &mut Writer<'_>) {
        out.int(self.protocol_version);
        out.long(self.last_zxid_seen.0);
        out.int(self.timeout_ms);
        out.long(self.session_id.0);
        out.buffer(self.passwd.as_deref());
        if let Some(read_only) = self.read_only {
            out.bool(read_only);
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            protocol_version: from.int("protocolVersion")?,
            last_zxid_seen: Zxid(from.long("lastZxidSeen")?),
            timeout_ms: from.int("timeOut")?,
            session_id: SessionId(from.long("sessionId")?),
            passwd: from.buffer("passwd")?,
            read_only: if from.is_empty() {
                None
            } else {
                Some(from.bool("readOnly")?)
            },
        })
    }
}

/// Response to a [`ConnectRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectResponse {
    /// Always 0.
    pub protocol_version: i32,
    /// The negotiated session timeout in ms, or 0 if the session has expired.
    pub timeout_ms: i32,
    /// The session id, or 0 if the session has expired.
    pub session_id: SessionId,
    /// The session's password, always 16 bytes.
    pub passwd: Option<Bytes>,
    /// Whether the server is in read-only mode. Omitted if the request omitted its `read_only`
    /// byte.
    pub read_only: Option<bool>,
}

impl Record for ConnectResponse {
    fn encode(&self, out: &mut Writer<'_>) {
        out.int(self.protocol_version);
        out.int(self.timeout_ms);
        out.long(self.session_id.0);
        out.buffer(self.passwd.as_deref());
        if let Some(read_only) = self.read_only {
            out.bool(read_only);
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            protocol_version: from.int("protocolVersion")?,
            timeout_ms: from.int("timeOut")?,
            session_id: SessionId(from.long("sessionId")?),
            passwd: from.buffer("passwd")?,
            read_only: if from.is_empty() {
                None
            } else {
                Some(from.bool("readOnly")?)
            },
        })
    }
}

record! {
    /// Header of every request after the connect request.
    #[derive(Copy)]
    pub struct RequestHeader {
        /// The client's id for this request.
        pub xid: Xid,
        /// An [`super::opcode::OpCode`] number.
        pub kind: i32,
    }

    /// Header of watch events and of every response after the connect response.
    #[derive(Copy)]
    pub struct ReplyHeader {
        /// The request's xid, or one of [`xid`].
        pub xid: Xid,
        /// A zxid whose meaning depends on the request; see docs/reference/protocol.md, "Requests
        /// and responses".
        pub zxid: Zxid,
        /// An [`crate::error::ErrorCode`] number.
        pub err: i32,
    }

    /// Header of each operation and result in a multi. `{-1, true, -1}` terminates the list.
    #[derive(Copy)]
    pub struct MultiHeader {
        /// Opcode, or -1 for an error.
        pub kind: i32,
        /// True only on the terminator.
        pub done: bool,
        /// Error number, -1 in requests.
        pub err: i32,
    }

    /// Body of a create, create2 or createContainer request.
    pub struct CreateRequest {
        /// The path to create. Sequential modes append a number to it.
        pub path: String,
        /// The initial data.
        pub data: Option<Bytes>,
        /// The ACL of the new znode.
        pub acl: Option<Vec<Acl>>,
        /// Create mode.
        pub flags: i32,
    }

    /// Body of a createTTL request.
    pub struct CreateTtlRequest {
        /// The path to create. Sequential modes append a number to it.
        pub path: String,
        /// The initial data.
        pub data: Option<Bytes>,
        /// The ACL of the new znode.
        pub acl: Option<Vec<Acl>>,
        /// Create mode: 5 (persistent with TTL) or 6 (persistent sequential with TTL).
        pub flags: i32,
        /// Time to live in ms.
        pub ttl: i64,
    }

    /// Body of a delete request, or of a check inside a multi.
    pub struct PathVersionRequest {
        /// Path of the znode.
        pub path: String,
        /// Expected version, -1 for any.
        pub version: i32,
    }

    /// Body of an exists, getData, getChildren or getChildren2 request.
    pub struct PathWatchRequest {
        /// Path of the znode.
        pub path: String,
        /// Whether to set a watch.
        pub watch: bool,
    }

    /// Body of a getACL or getAllChildrenNumber request.
    pub struct PathRequest {
        /// Path of the znode.
        pub path: String,
    }

    /// Body of a `sync` or getEphemerals request, whose path may be null.
    pub struct OptPathRequest {
        /// The path to sync, or the prefix of the ephemerals to list.
        pub path: Option<String>,
    }

    /// Body of a setData request.
    pub struct SetDataRequest {
        /// Path of the znode.
        pub path: String,
        /// The new data.
        pub data: Option<Bytes>,
        /// Expected version, -1 for any.
        pub version: i32,
    }

    /// Body of a setACL request.
    pub struct SetAclRequest {
        /// Path of the znode.
        pub path: String,
        /// The new ACL.
        pub acl: Option<Vec<Acl>>,
        /// Expected aversion, -1 for any.
        pub version: i32,
    }

    /// Body of a `reconfig` request.
    pub struct ReconfigRequest {
        /// Servers to add or change.
        pub joining: Option<String>,
        /// Ids of the servers to remove.
        pub leaving: Option<String>,
        /// The complete new member list, as an alternative to `joining` and `leaving`.
        pub new_members: Option<String>,
        /// Expected version of the configuration, -1 for any.
        pub config_id: i64,
    }

    /// Body of a checkWatches or removeWatches request.
    pub struct WatchesRequest {
        /// The watched path.
        pub path: String,
        /// Watcher type.
        pub kind: i32,
    }

    /// Body of an addWatch request.
    pub struct AddWatchRequest {
        /// The path to watch.
        pub path: String,
        /// 0 for a persistent watch, 1 for a persistent recursive one.
        pub mode: i32,
    }

    /// Body of a setWatches request, which re-registers watches after a reconnect.
    pub struct SetWatches {
        /// The highest zxid that the client has seen.
        pub relative_zxid: Zxid,
        /// Paths with data watches.
        pub data: Vec<String>,
        /// Paths with watches on missing znodes.
        pub exist: Vec<String>,
        /// Paths with child watches.
        pub child: Vec<String>,
    }

    /// Body of a setWatches2 request, which also re-registers persistent watches.
    pub struct SetWatches2 {
        /// The highest zxid that the client has seen.
        pub relative_zxid: Zxid,
        /// Paths with data watches.
        pub data: Vec<String>,
        /// Paths with watches on missing znodes.
        pub exist: Vec<String>,
        /// Paths with child watches.
        pub child: Vec<String>,
        /// Paths with persistent watches.
        pub persistent: Vec<String>,
        /// Paths with persistent recursive watches.
        pub recursive: Vec<String>,
    }

    /// Body of an `auth` request.
    pub struct AuthPacket {
        /// Unused; always 0.
        pub kind: i32,
        /// The authentication scheme.
        pub scheme: Option<String>,
        /// Credentials.
        pub auth: Option<Bytes>,
    }

    /// Body of a SASL request or response.
    pub struct SaslToken {
        /// The token.
        pub token: Option<Bytes>,
    }

    /// Body of the response to a create or `sync` request.
    pub struct PathResponse {
        /// The created path, or the path of the `sync` request.
        pub path: Option<String>,
    }

    /// Body of the response to a create2, createContainer or createTTL request.
    pub struct PathStatResponse {
        /// The created path.
        pub path: String,
        /// Metadata of the new znode.
        pub stat: Stat,
    }

    /// Body of the response to a getData request.
    pub struct DataResponse {
        /// The znode's data.
        pub data: Option<Bytes>,
        /// The znode's metadata.
        pub stat: Stat,
    }

    /// Body of the response to a getACL request.
    pub struct AclResponse {
        /// The znode's ACL.
        pub acl: Vec<Acl>,
        /// The znode's metadata.
        pub stat: Stat,
    }

    /// Body of the response to a getChildren2 request.
    pub struct ChildrenStatResponse {
        /// Names of the children.
        pub children: Vec<String>,
        /// The parent's metadata.
        pub stat: Stat,
    }

    /// One identity in the response to a whoAmI request.
    pub struct ClientInfo {
        /// The authentication scheme.
        pub scheme: String,
        /// The user name.
        pub user: String,
    }

    /// A watch event.
    pub struct WatcherEvent {
        /// Event type: 1 created, 2 deleted, 3 data changed, 4 children changed.
        pub kind: i32,
        /// Connection state; servers always send 3 (`SyncConnected`).
        pub state: i32,
        /// Path of the affected znode.
        pub path: String,
    }
}

impl crate::jute::Field for Stat {
    fn put(&self, out: &mut Writer<'_>) {
        self.encode(out);
    }

    fn get(from: &mut Reader<'_>, _what: &'static str) -> Result<Self, DecodeError> {
        Self::decode(from)
    }
}

impl MultiHeader {
    /// The header that terminates a multi.
    pub const END: Self = Self {
        kind: -1,
        done: true,
        err: -1,
    };
}
