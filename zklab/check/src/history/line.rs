//! The lines of a history file, and their encoder.

use std::fmt::Write;

use zkd_proto::ids::{SessionId, Zxid};

use super::details::NO_DETAILS;
use super::{LineDetails, OpKind, Outcome, Reaping, WatchEventType, ZnodeDetails};

/// Line of a history file, other than the header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryLine<'a> {
    /// An operation and its outcome.
    Op(OpLine<'a>),
    /// A watch event.
    Event(EventLine<'a>),
    /// A session connected to a server.
    Open(SessionLine<'a>),
    /// A session's connection closed.
    Lost(SessionLine<'a>),
    /// The client learned that its session has expired.
    Expired(SessionLine<'a>),
    /// A znode of the final state.
    Final(FinalLine<'a>),
    /// Marks the final state as complete.
    End {
        /// Zxid of the last read.
        zxid: Zxid,
        /// Time of completion, in microseconds.
        at: u64,
    },
}

/// Operation in a history file. The fields are documented at [`super::Op`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "documented at Op")]
pub struct OpLine<'a> {
    pub id: u32,
    pub client: u32,
    pub session: SessionId,
    pub conn: u32,
    pub xid: i32,
    pub kind: OpKind,
    pub outcome: Outcome,
    pub watch: bool,
    pub ephemeral: bool,
    pub sequential: bool,
    pub t0: u64,
    pub t1: u64,
    pub pos: u32,
    pub zxid: Zxid,
    pub path: Option<&'a str>,
    pub made: Option<&'a str>,
    pub expected: i32,
    pub version: i32,
    pub value: u32,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub rel: Zxid,
    pub owner: SessionId,
    pub parts: Vec<PartLine<'a>>,
    /// Comma-separated names of the listed children.
    pub kids: Option<&'a str>,
}

impl OpLine<'_> {
    /// Creates an operation of the given type with all other fields unset.
    #[must_use]
    pub fn new(kind: OpKind) -> Self {
        Self {
            id: 0,
            client: 0,
            session: SessionId::NONE,
            conn: 0,
            xid: 0,
            kind,
            outcome: Outcome::Unknown,
            watch: false,
            ephemeral: false,
            sequential: false,
            t0: 0,
            t1: u64::MAX,
            pos: 0,
            zxid: Zxid::ZERO,
            path: None,
            made: None,
            expected: -1,
            version: -1,
            value: 0,
            czxid: Zxid::ZERO,
            mzxid: Zxid::ZERO,
            pzxid: Zxid::ZERO,
            rel: Zxid::ZERO,
            owner: SessionId::NONE,
            parts: Vec::new(),
            kids: None,
        }
    }
}

/// Entry of an operation's `parts` in a history file. The fields are documented at
/// [`super::OpPart`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "documented at OpPart")]
pub struct PartLine<'a> {
    pub kind: OpKind,
    pub path: &'a str,
    pub expected: i32,
    pub version: i32,
}

/// Watch event in a history file. The fields are documented at [`super::WatchEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "documented at WatchEvent")]
pub struct EventLine<'a> {
    pub client: u32,
    pub session: SessionId,
    pub conn: u32,
    pub pos: u32,
    pub at: u64,
    pub what: WatchEventType,
    pub path: &'a str,
    pub zxid: Zxid,
}

/// Connect, disconnect or expiry of a session in a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionLine<'a> {
    /// Number of the client.
    pub client: u32,
    /// Id of the client's session.
    pub session: SessionId,
    /// Number of the connection, or 0 if not applicable.
    pub conn: u32,
    /// Time of the event, in microseconds.
    pub at: u64,
    /// Address of the server, or empty if not applicable.
    pub node: &'a str,
}

/// Znode of the final state in a history file. The fields are documented at [`super::FinalZnode`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "documented at FinalZnode")]
pub struct FinalLine<'a> {
    pub path: &'a str,
    pub value: u32,
    pub version: i32,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub owner: SessionId,
    pub zxid: Zxid,
}

impl WatchEventType {
    pub(super) const ALL: [Self; 4] = [Self::Created, Self::Deleted, Self::Changed, Self::Children];

    /// Returns the name used in the history file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Deleted => "deleted",
            Self::Changed => "changed",
            Self::Children => "children",
        }
    }

    /// Converts the event type's code in the client protocol.
    #[must_use]
    pub fn from_code(code: i32) -> Option<Self> {
        let index = usize::try_from(code.checked_sub(1)?).ok()?;
        Self::ALL.get(index).copied()
    }
}

/// Writes the fields of one object.
struct ObjectWriter<'o> {
    out: &'o mut String,
}

impl<'o> ObjectWriter<'o> {
    fn new(out: &'o mut String, kind: &str) -> Self {
        let _ = write!(out, "{{\"k\":\"{kind}\"");
        Self { out }
    }

    fn text(&mut self, key: &str, text: &str) {
        let _ = write!(self.out, ",\"{key}\":\"{text}\"");
    }

    fn number(&mut self, key: &str, number: impl std::fmt::Display) {
        let _ = write!(self.out, ",\"{key}\":{number}");
    }

    fn hex(&mut self, key: &str, number: i64) {
        let _ = write!(self.out, ",\"{key}\":\"{number:#x}\"");
    }

    /// Writes a zxid field, unless the zxid is zero.
    fn zxid_field_unless_zero(&mut self, key: &str, zxid: Zxid) {
        if zxid != Zxid::ZERO {
            self.hex(key, zxid.0);
        }
    }

    /// Writes the details that the fields of version 1 cannot hold in any line.
    fn details(&mut self, details: &ZnodeDetails) {
        match details.reaping {
            Some(Reaping::Container) => self.number("container", true),
            Some(Reaping::TtlMs(ttl_ms)) => self.number("ttl", ttl_ms),
            None => {}
        }
        if let Some(acl) = details.acl {
            self.number("perms", acl.world);
            self.number("tag", acl.tag);
        }
        if let Some(stat) = details.stat {
            self.number("cv", stat.cversion);
            self.number("av", stat.aversion);
            self.number("nk", stat.num_children);
        }
    }

    /// Writes all details of a part of a multi.
    fn part_details(&mut self, details: &ZnodeDetails) {
        for (key, is_set) in [("eph", details.ephemeral), ("seq", details.sequential)] {
            if is_set {
                self.number(key, true);
            }
        }
        if let Some(made) = &details.made {
            self.text("made", made);
        }

        if let Some(stat) = details.stat {
            self.zxid_field_unless_zero("cz", stat.czxid);
            self.zxid_field_unless_zero("mz", stat.mzxid);
            self.zxid_field_unless_zero("pz", stat.pzxid);
            if stat.owner != SessionId::NONE {
                self.hex("owner", stat.owner.0);
            }
        }
        self.details(details);
    }

    fn end(self) {
        self.out.push_str("}\n");
    }
}

impl HistoryLine<'_> {
    /// Appends the encoded line, including its newline, to `out`.
    pub fn encode(&self, out: &mut String) {
        self.encode_with(&NO_DETAILS, out);
    }

    /// Like [`Self::encode`], with the details of an operation or a final znode.
    #[doc(hidden)]
    pub fn encode_with(&self, details: &LineDetails, out: &mut String) {
        match self {
            Self::Op(op) => op.encode(details, out),
            Self::Event(event) => {
                let mut object = ObjectWriter::new(out, "event");
                object.number("c", event.client);
                object.hex("s", event.session.0);
                object.number("conn", event.conn);
                object.number("pos", event.pos);
                object.number("at", event.at);
                object.text("ev", event.what.as_str());
                object.text("path", event.path);
                object.zxid_field_unless_zero("z", event.zxid);
                object.end();
            }
            Self::Open(line) => line.encode(out, "open"),
            Self::Lost(line) => line.encode(out, "lost"),
            Self::Expired(line) => line.encode(out, "expired"),
            Self::Final(line) => {
                let mut object = ObjectWriter::new(out, "final");
                object.text("path", line.path);
                object.number("val", line.value);
                object.number("ver", line.version);
                object.zxid_field_unless_zero("cz", line.czxid);
                object.zxid_field_unless_zero("mz", line.mzxid);
                if line.owner != SessionId::NONE {
                    object.hex("owner", line.owner.0);
                }
                if let Some(stat) = details.znode.stat {
                    object.zxid_field_unless_zero("pz", stat.pzxid);
                }
                object.details(&details.znode);
                object.zxid_field_unless_zero("z", line.zxid);
                object.end();
            }
            Self::End { zxid, at } => {
                let mut object = ObjectWriter::new(out, "end");
                object.zxid_field_unless_zero("z", *zxid);
                object.number("at", at);
                object.end();
            }
        }
    }
}

impl OpLine<'_> {
    fn encode(&self, details: &LineDetails, out: &mut String) {
        let mut object = ObjectWriter::new(out, "op");
        object.number("id", self.id);
        object.number("c", self.client);
        object.hex("s", self.session.0);
        object.number("conn", self.conn);
        object.number("xid", self.xid);
        object.text("op", self.kind.as_str());

        for (key, path) in [("path", self.path), ("made", self.made)] {
            if let Some(path) = path {
                object.text(key, path);
            }
        }
        for (key, is_set) in [
            ("watch", self.watch),
            ("eph", self.ephemeral),
            ("seq", self.sequential),
        ] {
            if is_set {
                object.number(key, true);
            }
        }
        if self.expected != -1 {
            object.number("exp", self.expected);
        }
        if self.value != 0 {
            object.number("val", self.value);
        }

        object.number("t0", self.t0);
        match self.outcome {
            Outcome::Unknown => object.text("out", "unknown"),
            Outcome::Ok => object.text("out", "ok"),
            Outcome::Failed(code) => {
                object.text("out", "failed");
                object.number("code", code);
            }
        }
        if self.outcome != Outcome::Unknown {
            object.number("t1", self.t1);
            object.number("pos", self.pos);
            object.zxid_field_unless_zero("z", self.zxid);
        }

        if self.version != -1 {
            object.number("ver", self.version);
        }
        object.zxid_field_unless_zero("cz", self.czxid);
        object.zxid_field_unless_zero("mz", self.mzxid);
        object.zxid_field_unless_zero("pz", self.pzxid);
        object.zxid_field_unless_zero("rel", self.rel);
        if self.owner != SessionId::NONE {
            object.hex("owner", self.owner.0);
        }

        if let Some(kids) = self.kids {
            object.text("kids", kids);
        }
        object.details(&details.znode);
        if let Some(identity) = details.identity {
            object.text("as", identity.as_str());
        }
        if let Some(index) = details.failed_part {
            object.number("part", index);
        }

        self.encode_parts(details, &mut object);
        object.end();
    }

    fn encode_parts(&self, details: &LineDetails, object: &mut ObjectWriter<'_>) {
        if self.parts.is_empty() {
            return;
        }
        object.out.push_str(",\"parts\":[");
        for (index, part) in self.parts.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            let (name, path) = (part.kind.as_str(), part.path);
            let _ = write!(object.out, "{comma}{{\"op\":\"{name}\",\"path\":\"{path}\"");
            if part.expected != -1 {
                object.number("exp", part.expected);
            }
            if part.version != -1 {
                object.number("ver", part.version);
            }
            object.part_details(details.part(index));
            object.out.push('}');
        }
        object.out.push(']');
    }
}

impl SessionLine<'_> {
    fn encode(&self, out: &mut String, kind: &str) {
        let mut object = ObjectWriter::new(out, kind);
        object.number("c", self.client);
        object.hex("s", self.session.0);
        if self.conn != 0 {
            object.number("conn", self.conn);
        }
        object.number("at", self.at);
        if !self.node.is_empty() {
            object.text("node", self.node);
        }
        object.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns operation lines that together use every field.
    fn ops() -> [HistoryLine<'static>; 4] {
        let mut op = OpLine::new(OpKind::Multi);
        op.id = 7;
        op.session = SessionId(-3);
        op.outcome = Outcome::Failed(-101);
        (op.t0, op.t1, op.pos) = (5, 9, 2);
        op.zxid = Zxid(0x1_0000_0002);
        op.parts = vec![
            PartLine {
                kind: OpKind::Set,
                path: "/a",
                expected: -1,
                version: 4,
            },
            PartLine {
                kind: OpKind::Check,
                path: "/b",
                expected: 3,
                version: -1,
            },
        ];
        let mut create = OpLine::new(OpKind::Create);
        create.id = 8;
        (create.path, create.made) = (Some("/s/q-"), Some("/s/q-0000000003"));
        (create.sequential, create.ephemeral, create.watch) = (true, true, true);
        create.value = 8;
        let mut children = OpLine::new(OpKind::Children);
        children.id = 9;
        (children.path, children.kids) = (Some("/n"), Some("0,3"));
        children.pzxid = Zxid(7);
        let mut set_watches = OpLine::new(OpKind::Rewatch);
        (set_watches.id, set_watches.rel) = (10, Zxid(6));
        set_watches.parts = vec![PartLine {
            kind: OpKind::Recursive,
            path: "/e",
            expected: -1,
            version: -1,
        }];
        [op, create, children, set_watches].map(HistoryLine::Op)
    }

    #[test]
    fn every_line_is_valid_json_and_round_trips() {
        let mark = SessionLine {
            client: 1,
            session: SessionId(5),
            conn: 2,
            at: 77,
            node: "127.0.0.1:2181",
        };
        let event = EventLine {
            client: 1,
            session: SessionId(5),
            conn: 2,
            pos: 9,
            at: 80,
            what: WatchEventType::Deleted,
            path: "/a",
            zxid: Zxid::NONE,
        };
        let last = FinalLine {
            path: "/a",
            value: 7,
            version: 2,
            czxid: Zxid(3),
            mzxid: Zxid(4),
            owner: SessionId(5),
            zxid: Zxid(9),
        };
        let others = [
            HistoryLine::Open(mark.clone()),
            HistoryLine::Lost(mark.clone()),
            HistoryLine::Expired(mark),
            HistoryLine::Event(event),
            HistoryLine::Final(last),
            HistoryLine::End {
                zxid: Zxid(9),
                at: 3,
            },
        ];
        for line in ops().into_iter().chain(others) {
            let mut text = String::new();
            line.encode(&mut text);
            assert!(text.ends_with('\n'));
            serde_json::from_str::<serde_json::Value>(&text).unwrap();
            assert_eq!(HistoryLine::decode(text.as_bytes()).unwrap(), Some(line));
        }
    }
}
