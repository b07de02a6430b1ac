//! Recorded requests and responses of clients: the `history.ndjson` format and its in-memory form.
//!
//! The file is append-only and has one JSON object per line. Fields whose value is unknown are
//! omitted:
//!
//! ```text
//! {"k":"history","v":2,"lab":"default","seed":"0x7","start_us":100,"root":"/load-0000000000",
//!  "own":6,"marks_stop":true, …}
//! {"k":"open","c":1,"s":"0x100…","conn":1,"at":120,"node":"127.0.1.2:2181"}
//! {"k":"op","id":9,"c":1,"s":"0x100…","conn":1,"xid":3,"op":"set","path":"/r/1","exp":4,"val":9,
//!  "t0":130,"t1":145,"pos":2,"out":"ok","z":"0x100000012","ver":5,"cz":"0x…","mz":"0x…"}
//! {"k":"event","c":1,"s":"0x100…","conn":1,"pos":3,"at":150,"ev":"changed","path":"/r/1",
//!  "z":"0x100000013"}
//! {"k":"lost","c":1,"s":"0x100…","conn":1,"at":160}
//! {"k":"expired","c":1,"s":"0x100…","at":900}
//! {"k":"stopped"}
//! {"k":"final","path":"/r/1","val":9,"ver":5,"cz":"0x…","mz":"0x…","z":"0x…"}
//! {"k":"end","z":"0x…","at":990}
//! ```
//!
//! `history` is the first line. `open` and `lost` record that a session connected and disconnected,
//! and `expired` that the client learned of its session's expiry. `final` is a znode of the final
//! state, and `end` confirms that every znode below `root` has a `final` line. `stopped` confirms
//! that every operation is recorded, even if the final state then cannot be read. It is expected
//! only if the header has `marks_stop`. The header's `fresh_sync` is true for zkd and false for
//! Apache ZooKeeper, which does not guarantee a fresh read after a `sync` request.
//!
//! Fields of an operation:
//! - `id` starts at 1 and has no large gaps.
//! - `t0` is taken before the request is written, and `t1` after the whole response is read. All
//!   times are microseconds of the system's monotonic clock.
//! - `pos` counts the frames received on a connection, which orders its responses and watch events.
//! - `out` is `ok`, `failed` (with the server's `code`) or `unknown` (the connection closed first,
//!   so there is no `pos` or `t1`).
//! - `z` is the zxid in the response header.
//! - `val` is the value written or read, identified by the `id` of the operation that wrote it. 0
//!   means that the workload did not write it.
//! - `exp` is the expected version. `ver`, `cz`, `mz`, `pz` and `owner` come from the returned
//!   `Stat`.
//! - `eph`, `seq` and `watch` are the request's flags. `made` is the path assigned to a sequential
//!   znode.
//! - `parts` holds the operations of a multi.
//! - `kids` holds the comma-separated names that a `children` operation returned.
//!
//! The operations `persistent` and `recursive` add persistent watches. `rewatch` is the
//! `setWatches` request after a reconnect: `rel` is the last zxid seen, and `parts` lists the
//! watches by kind (`get` for data, `exists` for a missing znode, `children`, `persistent`,
//! `recursive`).
//!
//! Version 2 adds the operations `getacl` and `setacl`, and these fields:
//! - `pz`, `cv`, `av` and `nk` (`numChildren`) complete the `Stat` of an operation, of a part of a
//!   multi, or of a final znode.
//! - `perms` and `tag` stand for the ACL that was written or read: the permission bits of
//!   `world:anyone`, and a number that one of its entries carries. Every such ACL grants READ and
//!   ADMIN to everyone, and everything to one user. The tag 0 means that the ACL has another form.
//! - `as` is the connection's identity: `anyone`, that `user`, or `other`.
//! - `container` and `ttl` (in milliseconds) are the modes of a create. A part of a multi can have
//!   `eph`, `seq` and `made`, and `part` is the index of the part at which a multi failed.
//! - In the header, `enforces_acls` is true if the servers check each request against the current
//!   ACL, and `global_sessions` if they have no local sessions. `bursts` is true if a client may be
//!   idle after it has sent several requests at once.
//!
//! Clients numbered above `own` use the zookeeper-client crate, which hides response headers. Their
//! operations have `z` only if a `Stat` reveals it, `pos` is the order in which results became
//! available, and all connections of a session count as one.
//!
//! Strings contain no escapes. Unknown fields and line kinds are ignored.

mod decode;
mod details;
pub mod export;
mod line;
mod parallel_read;

use std::io::BufRead;

use hashbrown::HashMap;
use zkd_proto::ids::{SessionId, Zxid};
use zklab_base::error::{Exit, LabError};

pub use self::decode::ParseError;
use self::details::NO_DETAILS;
#[doc(hidden)]
pub use self::details::{AclSummary, Identity, LineDetails, Reaping, StatDetails, ZnodeDetails};
pub use self::line::{EventLine, FinalLine, HistoryLine, OpLine, PartLine, SessionLine};

/// Line that follows the last operation.
#[doc(hidden)]
pub const STOPPED_LINE: &str = r#"{"k":"stopped"}"#;

/// Version of the histories that the workload writes. All earlier ones can be read too.
#[doc(hidden)]
pub const VERSION: u64 = 2;

/// Name of the child of the root below which the `tree` operations work.
#[doc(hidden)]
pub const TREE_DIR: &str = "t";

/// Index of a path in [`History::paths`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PathId(pub u32);

/// Index of a session in [`History::sessions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionIndex(pub u32);

/// Index of an operation in [`History::ops`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpIndex(pub u32);

impl OpIndex {
    /// Returns the index as a `usize`.
    #[must_use]
    pub fn get(self) -> usize {
        self.0 as usize
    }
}

/// Type of a client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OpKind {
    /// Reads a znode's data and `Stat` (`getData`).
    Get,
    /// Reads a znode's `Stat` (`exists`).
    Exists,
    /// Lists a znode's children and reads its `Stat` (`getChildren2`).
    Children,
    /// Replaces a znode's data (`setData`).
    Set,
    /// Creates a znode.
    Create,
    /// Deletes a znode.
    Delete,
    /// Checks a znode's version within a multi.
    Check,
    /// Applies several writes atomically.
    Multi,
    /// Makes the server catch up with the leader (the `sync` request).
    Sync,
    /// Closes the session.
    Close,
    /// Adds a persistent watch on one znode.
    Persistent,
    /// Adds a persistent watch on a znode and all its descendants.
    Recursive,
    /// Re-registers watches after a reconnect (`setWatches`).
    Rewatch,
    /// Reads a znode's ACL and `Stat` (`getACL`).
    GetAcl,
    /// Replaces a znode's ACL (`setACL`).
    SetAcl,
}

impl OpKind {
    /// All operation types.
    pub const ALL: [Self; 15] = [
        Self::Get,
        Self::Exists,
        Self::Children,
        Self::Set,
        Self::Create,
        Self::Delete,
        Self::Check,
        Self::Multi,
        Self::Sync,
        Self::Close,
        Self::Persistent,
        Self::Recursive,
        Self::Rewatch,
        Self::GetAcl,
        Self::SetAcl,
    ];

    /// Returns the name used in the history file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Exists => "exists",
            Self::Children => "children",
            Self::Set => "set",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Check => "check",
            Self::Multi => "multi",
            Self::Sync => "sync",
            Self::Close => "close",
            Self::Persistent => "persistent",
            Self::Recursive => "recursive",
            Self::Rewatch => "rewatch",
            Self::GetAcl => "getacl",
            Self::SetAcl => "setacl",
        }
    }

    /// Parses a name from the history file.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Returns true if the operation is a transaction and so gets its own zxid.
    #[must_use]
    pub fn is_write(self) -> bool {
        matches!(
            self,
            Self::Set | Self::Create | Self::Delete | Self::Multi | Self::Close | Self::SetAcl
        )
    }

    /// Returns true if the operation reads one znode.
    #[must_use]
    pub fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get | Self::Exists | Self::Children | Self::GetAcl
        )
    }
}

/// Outcome of a client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation succeeded.
    Ok,
    /// The server rejected the operation with this error code.
    Failed(i32),
    /// No response arrived, so the operation may or may not have taken effect.
    Unknown,
}

/// Client operation with its response. Absent fields are 0, -1 for versions, or `None`.
#[derive(Clone, Copy, Debug)]
pub struct Op {
    /// Id that is unique within the history, starting at 1.
    pub id: u32,
    /// Number of the client that sent the request.
    pub client: u32,
    /// Session that sent the request.
    pub session: SessionIndex,
    /// Number of the connection, which increases within a session.
    pub conn: u32,
    /// The client's request id.
    pub xid: i32,
    /// Type of the operation.
    pub kind: OpKind,
    /// Whether the operation succeeded, failed or got no response.
    pub outcome: Outcome,
    /// True if the request sets a watch.
    pub watch: bool,
    /// True if the request creates an ephemeral znode.
    pub ephemeral: bool,
    /// True if the request creates a sequential znode.
    pub sequential: bool,
    /// Time just before the request was sent, in microseconds.
    pub t0: u64,
    /// Time just after the response was read, in microseconds, or `u64::MAX` if none arrived.
    pub t1: u64,
    /// Position of the response among the frames received on its connection.
    pub pos: u32,
    /// Zxid in the response header.
    pub zxid: Zxid,
    /// Path in the request.
    pub path: Option<PathId>,
    /// Path assigned to a sequential znode.
    pub made: Option<PathId>,
    /// Expected version, or -1 for any.
    pub expected: i32,
    /// Version in the returned `Stat`.
    pub version: i32,
    /// Value written or read, as the id of the operation that wrote it. 0 if the workload did not
    /// write it.
    pub value: u32,
    /// Zxid that created the znode, from the returned `Stat`.
    pub czxid: Zxid,
    /// Zxid that last modified the znode, from the returned `Stat`.
    pub mzxid: Zxid,
    /// Zxid that last created or deleted a child, from the returned `Stat`.
    pub pzxid: Zxid,
    /// For `setWatches`, the last zxid that the client had seen (`relativeZxid`).
    pub rel: Zxid,
    /// Session that owns the ephemeral znode, from the returned `Stat`.
    pub owner: Option<SessionIndex>,
    /// Start index in [`History::parts`] of the multi's operations, the listed children or the
    /// re-registered watches.
    pub parts: u32,
    /// Number of this operation's entries in [`History::parts`].
    pub part_count: u32,
}

impl Op {
    /// Returns the affected znode: the assigned path of a sequential create, otherwise the
    /// requested path.
    #[must_use]
    pub fn affected_path(&self) -> Option<PathId> {
        self.made.or(self.path)
    }

    /// Returns true if the write failed with an error transaction, which has its own zxid.
    #[must_use]
    pub fn failed_with_error_txn(&self) -> bool {
        // NoNode, BadVersion, NoChildrenForEphemerals, NodeExists, NotEmpty.
        self.kind.is_write()
            && matches!(
                self.outcome,
                Outcome::Failed(-101 | -103 | -108 | -110 | -111)
            )
    }

    /// Returns true if a response arrived.
    #[must_use]
    pub fn has_response(&self) -> bool {
        self.outcome != Outcome::Unknown
    }
}

/// Entry of an operation: one operation of a multi, a listed child, or a re-registered watch.
#[derive(Clone, Copy, Debug)]
pub struct OpPart {
    /// For a multi, the operation's type; for a child, `Exists`; for a watch, the type of operation
    /// that set it.
    pub kind: OpKind,
    /// Path of the znode.
    pub path: PathId,
    /// Expected version, or -1 for any.
    pub expected: i32,
    /// Returned version, or -1 if there is none.
    pub version: i32,
}

/// Type of a watch event (Apache ZooKeeper's `EventType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WatchEventType {
    /// The znode was created.
    Created,
    /// The znode was deleted.
    Deleted,
    /// The znode's data was replaced.
    Changed,
    /// A child was created or deleted.
    Children,
}

/// Watch event that a client received.
#[derive(Clone, Copy, Debug)]
pub struct WatchEvent {
    /// Number of the client that received the event.
    pub client: u32,
    /// Session that received the event.
    pub session: SessionIndex,
    /// Number of the connection within the session.
    pub conn: u32,
    /// Position of the event among the frames received on its connection.
    pub pos: u32,
    /// Time at which the event was read, in microseconds.
    pub at: u64,
    /// Type of the event.
    pub what: WatchEventType,
    /// Path of the affected znode.
    pub path: PathId,
    /// Zxid of the change, or -1 if the server sent none (as Apache ZooKeeper before 3.9).
    pub zxid: Zxid,
}

/// Znode in the final state, which is read after the workload has ended.
#[derive(Clone, Copy, Debug)]
pub struct FinalZnode {
    /// Path of the znode.
    pub path: PathId,
    /// Id of the operation that wrote the znode's data.
    pub value: u32,
    /// Data version of the znode.
    pub version: i32,
    /// Zxid that created the znode.
    pub czxid: Zxid,
    /// Zxid that last modified the znode.
    pub mzxid: Zxid,
    /// Owning session, if the znode is ephemeral.
    pub owner: Option<SessionIndex>,
    /// Zxid at which the znode was read.
    pub zxid: Zxid,
}

/// All recorded operations and watch events of one workload, with the final state.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Start time on the monotonic clock, in microseconds.
    pub start_us: u64,
    /// Name of the lab.
    pub lab: String,
    /// Znode below which the workload operated.
    pub root: String,
    /// Number of built-in clients. Clients with higher numbers used the zookeeper-client crate.
    pub own_clients: Option<u32>,
    /// All paths, indexed by [`PathId`].
    pub paths: Vec<Box<str>>,
    /// All session ids, indexed by [`SessionIndex`].
    pub sessions: Vec<SessionId>,
    /// Expired sessions, each with the time at which the client learned of the expiry.
    pub expired: Vec<(SessionIndex, u64)>,
    /// All operations, in the order of the file.
    pub ops: Vec<Op>,
    /// Multi operations, listed children and re-registered watches; see [`Self::parts_of`].
    pub parts: Vec<OpPart>,
    /// All watch events, in the order of the file.
    pub events: Vec<WatchEvent>,
    /// Znodes of the final state.
    pub finals: Vec<FinalZnode>,
    /// Zxid of the final state, if that was read completely.
    pub end: Option<Zxid>,
    /// Whether the servers guarantee a fresh read after a `sync` request, as zkd does and Apache
    /// ZooKeeper does not. `None` if the kind of server is unknown.
    #[doc(hidden)]
    pub promises_fresh_sync: Option<bool>,
    /// Whether the servers check each request against the current ACL.
    pub(crate) enforces_acls: bool,
    /// Whether the servers are known to have no local sessions.
    pub(crate) has_only_global_sessions: bool,
    /// The details of the operations that have any, by id.
    op_details: HashMap<u32, Box<LineDetails>>,
    /// The details of the final znodes, by path.
    final_details: HashMap<Box<str>, LineDetails>,
    /// Whether the `stopped` line was read. `None` if the header does not announce one.
    has_stopped: Option<bool>,
    path_ids: HashMap<Box<str>, PathId>,
    session_ids: HashMap<SessionId, SessionIndex>,
}

impl History {
    /// Reads a history. A truncated last line, left by a killed writer, is ignored.
    ///
    /// # Errors
    /// Fails if the input is unreadable, is not a history, or has a malformed line.
    pub fn read(mut from: impl BufRead, name: &str) -> Result<Self, LabError> {
        let mut history = Self::default();
        parallel_read::read(&mut from, name, &mut history)?;
        Ok(history)
    }

    /// Returns true if the workload was killed, so that its last operations may be missing.
    #[doc(hidden)]
    pub fn is_cut_off(&self) -> bool {
        self.has_stopped == Some(false) && self.end.is_none()
    }

    fn parse_header(&mut self, line: &[u8]) -> Result<(), ParseError> {
        let header: serde_json::Value =
            serde_json::from_slice(line).map_err(|_| ParseError::new("not JSON"))?;
        if header["k"] != "history" {
            return Err(ParseError::new(
                "not a history file: its first line has no \"k\":\"history\"",
            ));
        }
        if !header["v"]
            .as_u64()
            .is_some_and(|version| (1..=VERSION).contains(&version))
        {
            return Err(ParseError::new("unsupported history version"));
        }
        let text = |key: &str| header[key].as_str().unwrap_or_default().to_owned();
        self.start_us = header["start_us"].as_u64().unwrap_or_default();
        self.has_stopped = (header["marks_stop"] == true).then_some(false);
        self.promises_fresh_sync = header["fresh_sync"].as_bool();
        self.enforces_acls = header["enforces_acls"] == true;
        self.has_only_global_sessions = header["global_sessions"] == true;
        self.lab = text("lab");
        self.root = text("root");
        let own = header["own"].as_u64();
        self.own_clients = own.and_then(|own| u32::try_from(own).ok());
        Ok(())
    }

    /// Adds a parsed line to the history.
    ///
    /// # Errors
    /// Fails if an operation's id is 0.
    pub fn push(&mut self, line: &HistoryLine<'_>) -> Result<(), ParseError> {
        self.push_with(line, LineDetails::default())
    }

    /// Like [`Self::push`], with the details of an operation or a final znode.
    #[doc(hidden)]
    pub fn push_with(
        &mut self,
        line: &HistoryLine<'_>,
        details: LineDetails,
    ) -> Result<(), ParseError> {
        for znode in details.znodes() {
            if let Some(made) = &znode.made {
                self.intern_path(made);
            }
            if let Some(stat) = znode.stat {
                self.intern_owner(stat.owner);
            }
        }

        match line {
            HistoryLine::Op(op) => {
                self.push_op(op)?;
                if details != NO_DETAILS {
                    self.op_details.insert(op.id, Box::new(details));
                }
            }
            HistoryLine::Event(event) => {
                let event = WatchEvent {
                    client: event.client,
                    session: self.intern_session(event.session),
                    conn: event.conn,
                    pos: event.pos,
                    at: event.at,
                    what: event.what,
                    path: self.intern_path(event.path),
                    zxid: event.zxid,
                };
                self.events.push(event);
            }
            HistoryLine::Open(_) | HistoryLine::Lost(_) => {}
            HistoryLine::Expired(line) => {
                let session = self.intern_session(line.session);
                self.expired.push((session, line.at));
            }
            HistoryLine::Final(line) => {
                let znode = FinalZnode {
                    path: self.intern_path(line.path),
                    value: line.value,
                    version: line.version,
                    czxid: line.czxid,
                    mzxid: line.mzxid,
                    owner: self.intern_owner(line.owner),
                    zxid: line.zxid,
                };
                self.finals.push(znode);
                self.final_details.insert(line.path.into(), details);
            }
            HistoryLine::End { zxid, .. } => self.end = Some(*zxid),
        }
        Ok(())
    }

    fn push_op(&mut self, op: &OpLine<'_>) -> Result<(), ParseError> {
        if op.id == 0 {
            return Err(ParseError::new("an operation has no id"));
        }

        let parts = u32::try_from(self.parts.len()).map_err(|_| ParseError::new("too long"))?;
        for part in &op.parts {
            let part = OpPart {
                kind: part.kind,
                path: self.intern_path(part.path),
                expected: part.expected,
                version: part.version,
            };
            self.parts.push(part);
        }

        let mut part_count = op.parts.len();
        if let (Some(dir), Some(kids)) = (op.path, op.kids) {
            let dir = if dir == "/" { "" } else { dir };
            for child in kids.split(',').filter(|child| !child.is_empty()) {
                let part = OpPart {
                    kind: OpKind::Exists,
                    path: self.intern_path(&format!("{dir}/{child}")),
                    expected: -1,
                    version: -1,
                };
                self.parts.push(part);
                part_count += 1;
            }
        }

        let op = Op {
            id: op.id,
            client: op.client,
            session: self.intern_session(op.session),
            conn: op.conn,
            xid: op.xid,
            kind: op.kind,
            outcome: op.outcome,
            watch: op.watch,
            ephemeral: op.ephemeral,
            sequential: op.sequential,
            t0: op.t0,
            t1: op.t1,
            pos: op.pos,
            zxid: op.zxid,
            path: op.path.map(|path| self.intern_path(path)),
            made: op.made.map(|path| self.intern_path(path)),
            expected: op.expected,
            version: op.version,
            value: op.value,
            czxid: op.czxid,
            mzxid: op.mzxid,
            pzxid: op.pzxid,
            rel: op.rel,
            owner: self.intern_owner(op.owner),
            parts,
            part_count: u32::try_from(part_count).map_err(|_| ParseError::new("too long"))?,
        };
        self.ops.push(op);
        Ok(())
    }

    /// Appends a history parsed from the following lines, and clears it.
    ///
    /// Paths and sessions get the same indexes as if the lines had been added one by one.
    fn append(&mut self, other: &mut Self) -> Result<(), ParseError> {
        let offset = u32::try_from(self.parts.len()).map_err(|_| ParseError::new("too long"))?;
        let count = u32::try_from(other.parts.len()).map_err(|_| ParseError::new("too long"))?;
        if offset.checked_add(count).is_none() {
            return Err(ParseError::new("too long"));
        }

        // Translate the path and session indexes of `other` to those of this history.
        let paths: Vec<PathId> = other
            .paths
            .iter()
            .map(|path| self.intern_path(path))
            .collect();
        let sessions: Vec<SessionIndex> = other
            .sessions
            .iter()
            .map(|id| self.intern_session(*id))
            .collect();
        let path = |local: PathId| paths[local.0 as usize];
        let session = |local: SessionIndex| sessions[local.0 as usize];

        self.ops.extend(other.ops.iter().map(|op| Op {
            session: session(op.session),
            path: op.path.map(path),
            made: op.made.map(path),
            owner: op.owner.map(session),
            parts: op.parts + offset,
            ..*op
        }));
        self.parts.extend(other.parts.iter().map(|part| OpPart {
            path: path(part.path),
            ..*part
        }));
        self.events
            .extend(other.events.iter().map(|event| WatchEvent {
                session: session(event.session),
                path: path(event.path),
                ..*event
            }));
        self.finals
            .extend(other.finals.iter().map(|last| FinalZnode {
                path: path(last.path),
                owner: last.owner.map(session),
                ..*last
            }));
        let expired = other.expired.iter();
        self.expired
            .extend(expired.map(|(local, at)| (session(*local), *at)));

        self.op_details.extend(other.op_details.drain());
        self.final_details.extend(other.final_details.drain());

        self.end = other.end.or(self.end);
        self.has_stopped = other.has_stopped.take().or(self.has_stopped);
        other.clear();
        Ok(())
    }

    /// Removes all lines but keeps the allocated capacity.
    fn clear(&mut self) {
        self.paths.clear();
        self.path_ids.clear();
        self.sessions.clear();
        self.session_ids.clear();
        self.expired.clear();
        self.ops.clear();
        self.parts.clear();
        self.events.clear();
        self.finals.clear();
        self.end = None;
    }

    fn intern_path(&mut self, path: &str) -> PathId {
        if let Some(known) = self.path_ids.get(path) {
            return *known;
        }
        let id =
            PathId(u32::try_from(self.paths.len()).expect("a history has fewer than 2^32 paths"));
        self.paths.push(path.into());
        self.path_ids.insert(path.into(), id);
        id
    }

    fn intern_session(&mut self, session: SessionId) -> SessionIndex {
        let next = self.sessions.len();
        let sessions = &mut self.sessions;
        *self.session_ids.entry(session).or_insert_with(|| {
            sessions.push(session);
            SessionIndex(u32::try_from(next).expect("a history has fewer than 2^32 sessions"))
        })
    }

    fn intern_owner(&mut self, owner: SessionId) -> Option<SessionIndex> {
        (owner != SessionId::NONE).then(|| self.intern_session(owner))
    }

    /// Returns the path that an id stands for.
    #[must_use]
    pub fn path_text(&self, path: PathId) -> &str {
        &self.paths[path.0 as usize]
    }

    /// Returns the id of a path, if it occurs in the history.
    #[must_use]
    pub fn path_id(&self, path: &str) -> Option<PathId> {
        self.path_ids.get(path).copied()
    }

    /// Returns the index of a session, if it occurs in the history.
    pub(crate) fn session_index(&self, session: SessionId) -> Option<SessionIndex> {
        self.session_ids
            .get(&session)
            .copied()
            .filter(|_| session != SessionId::NONE)
    }

    /// Returns the fields that version 2 adds to an operation.
    #[doc(hidden)]
    #[must_use]
    pub fn details_of(&self, op: &Op) -> &LineDetails {
        self.op_details
            .get(&op.id)
            .map_or(&NO_DETAILS, |details| details)
    }

    pub(crate) fn details_of_final(&self, znode: &FinalZnode) -> &LineDetails {
        self.final_details
            .get(self.path_text(znode.path))
            .unwrap_or(&NO_DETAILS)
    }

    /// Returns the operations of a multi, the listed children, or the re-registered watches.
    #[must_use]
    pub fn parts_of(&self, op: &Op) -> &[OpPart] {
        &self.parts[op.parts as usize..][..op.part_count as usize]
    }

    /// Reads a history file, or `history.ndjson` if `path` is a run directory.
    ///
    /// # Errors
    /// Fails if the file cannot be opened, or as [`Self::read`] does.
    pub fn open(path: &std::path::Path) -> Result<Self, LabError> {
        let file_name = if path.is_dir() {
            path.join("history.ndjson")
        } else {
            path.to_owned()
        };
        let name = file_name.display().to_string();
        let file = std::fs::File::open(&file_name).map_err(|error| {
            LabError::new(Exit::Usage, format!("cannot open {name}: {error}"))
                .hint("`zklab load --history FILE` writes one")
        })?;
        Self::read(std::io::BufReader::with_capacity(1 << 20, file), &name)
    }
}
