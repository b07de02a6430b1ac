//! Prints the changes and notices of `zkd history` as text or as JSON lines.

use std::fmt;
use std::io::{self, Write};

use serde::Serialize;
use serde_json::{Value, json};
use zkd::ids::{SessionId, Zxid};
use zkd::record::data::Acl;
use zkd::record::opcode::OpCode;
use zkd::record::txn::{Txn, TxnRecord};
use zkd_state::tree::{EphemeralKind, NodeRef};

use super::super::changes::{Change, ChangeKind};
use super::super::format;
use super::super::timeline::{Stamp, UtcTime};
use super::super::znode_text::{self, DataPreview, JsonAcl, JsonData};
use super::HistoryArgs;

/// What precedes a range of logged transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogsStart {
    EmptyDatabase,
    /// A gap, and before it an earlier part of the history.
    Gap,
    /// A history that these files do not hold.
    Unknown,
}

/// Whether a logged transaction belongs to the server's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TxnStatus {
    InHistory,
    /// A leader's snapshot has replaced the transaction.
    Discarded,
}

/// Statement about the extent or the reliability of the history.
#[derive(Debug)]
pub(super) enum Notice {
    /// The following changes come from this range of transactions.
    Logs {
        first: Stamp,
        last: Stamp,
        start: LogsStart,
    },
    /// A snapshot at this zxid is not followed by transactions.
    NoLogs(Zxid),
    Gap {
        after: Zxid,
        before: Zxid,
    },
    /// A leader's snapshot has replaced these logged transactions.
    Discarded {
        first: Zxid,
        last: Zxid,
    },
    /// The transactions that end at this zxid are not known to be committed.
    Unconfirmed(Zxid),
    DigestMismatch(Zxid),
    /// The transaction `later` has an earlier time than the one before it.
    Clock {
        earlier: Stamp,
        later: Stamp,
    },
    /// The closeSession at this zxid does not list its ephemerals, and no tree has them.
    UnlistedEphemerals(Zxid),
    NoChanges,
}

impl Notice {
    /// Returns the notice's name in JSON, and the first and last zxid that it refers to.
    fn summary(&self) -> (&'static str, Option<(Zxid, Zxid)>) {
        match *self {
            Self::Logs { first, last, .. } => ("logs", Some((first.zxid, last.zxid))),
            Self::NoLogs(zxid) => ("noLogs", Some((zxid, zxid))),
            Self::Gap { after, before } => ("gap", Some((after, before))),
            Self::Discarded { first, last } => ("discarded", Some((first, last))),
            Self::Unconfirmed(zxid) => ("unconfirmed", Some((zxid, zxid))),
            Self::DigestMismatch(zxid) => ("digestMismatch", Some((zxid, zxid))),
            Self::Clock { earlier, later } => ("clock", Some((earlier.zxid, later.zxid))),
            Self::UnlistedEphemerals(zxid) => ("unlistedEphemerals", Some((zxid, zxid))),
            Self::NoChanges => ("noChanges", None),
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Logs { first, last, start } => {
                let start = match start {
                    LogsStart::EmptyDatabase => "the database was empty before",
                    LogsStart::Gap => "they follow the gap",
                    LogsStart::Unknown => "they reach no further back",
                };
                write!(f, "logs from {first} to {last}; {start}")
            }
            Self::NoLogs(zxid) => write!(f, "snapshot at {zxid}, without transaction logs"),
            Self::Gap { after, before } => write!(
                f,
                "gap: changes between {after} and {before} are missing; another server may have them"
            ),
            Self::Discarded { first, last } => write!(
                f,
                "transactions {first} to {last} were discarded, because the leader lacked them"
            ),
            Self::Unconfirmed(zxid) => write!(
                f,
                "the last transactions up to {zxid} were logged, but may not have been committed"
            ),
            Self::DigestMismatch(zxid) => write!(
                f,
                "digest mismatch at {zxid}: earlier transactions are missing or were discarded"
            ),
            Self::Clock { earlier, later } => {
                write!(f, "the clock went backwards from {earlier} to {later}")
            }
            Self::UnlistedEphemerals(zxid) => write!(
                f,
                "closeSession {zxid} does not list its ephemerals; such deletes are missing up to \
                 the next snapshot"
            ),
            Self::NoChanges => f.write_str("no matching changes in these logs"),
        }
    }
}

/// JSON form of a change.
#[derive(Serialize)]
struct ChangeLine<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    /// The kind of a discarded change. Its type is `discarded`, so that no program takes it for a
    /// part of the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<&'static str>,
    time: i64,
    zxid: String,
    session: String,
    path: &'a str,
    #[serde(flatten)]
    data: Option<JsonData<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<JsonAcl<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<i32>,
    #[serde(rename = "znodeType", skip_serializing_if = "Option::is_none")]
    znode_kind: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
}

/// Writer of the output of `zkd history`.
pub(super) struct Printer<W> {
    out: W,
    as_json: bool,
    shows_all_data: bool,
    has_heading: bool,
    open_acl: Vec<Acl>,
}

impl<W: Write> Printer<W> {
    pub(super) fn new(out: W, args: &HistoryArgs) -> Self {
        Self {
            out,
            as_json: args.json,
            shows_all_data: args.data,
            has_heading: false,
            open_acl: Acl::open(),
        }
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Prints `text` or `object`, depending on the output format.
    pub(super) fn either(&mut self, text: &str, object: &Value) -> io::Result<()> {
        if self.as_json {
            znode_text::write_json_line(&mut self.out, object)
        } else {
            writeln!(self.out, "{text}")
        }
    }

    pub(super) fn notice(&mut self, notice: &Notice) -> io::Result<()> {
        let (name, range) = notice.summary();
        let object = json!({
            "type": "notice",
            "notice": name,
            "first": range.map(|(first, _)| first.to_string()),
            "last": range.map(|(_, last)| last.to_string()),
            "message": notice.to_string(),
        });
        self.either(&format!("# {notice}"), &object)
    }

    /// Prints the value that a znode has in a snapshot, with the zxid and time that set it.
    pub(super) fn snapshot_value(&mut self, path: &str, node: NodeRef<'_>) -> io::Result<()> {
        let stat = node.stat_persisted();
        let (time, zxid) = (UtcTime(stat.mtime), stat.mzxid);
        if self.as_json {
            let mut object = json!(JsonData::new(node.data()));
            object["type"] = json!("snapshot");
            object["time"] = json!(time);
            object["zxid"] = json!(zxid.to_string());
            object["path"] = json!(path);
            object["version"] = json!(stat.version);
            return znode_text::write_json_line(&mut self.out, &object);
        }
        self.start_row(Stamp { zxid, time }, "unknown", "snapshot", path)?;
        let data = DataPreview::new(node.data(), self.shows_all_data);
        let (version, created) = (stat.version, UtcTime(stat.ctime));
        writeln!(self.out, " {data} version {version}, created {created}")
    }

    pub(super) fn change(
        &mut self,
        txn: &TxnRecord,
        change: &Change<'_>,
        status: TxnStatus,
    ) -> io::Result<()> {
        let header = &txn.header;
        let kind = change.kind;
        let has_data = matches!(kind, ChangeKind::Create | ChangeKind::SetData);
        let has_acl = matches!(kind, ChangeKind::Create | ChangeKind::SetAcl);
        let session = header.client_id.to_string();
        let cause = cause(txn);
        let is_discarded = status == TxnStatus::Discarded;

        if self.as_json {
            let line = ChangeLine {
                kind: if is_discarded {
                    "discarded"
                } else {
                    kind.name()
                },
                change: is_discarded.then_some(kind.name()),
                time: header.time,
                zxid: header.zxid.to_string(),
                session,
                path: change.path,
                data: has_data.then(|| JsonData::new(change.data)),
                acl: has_acl.then_some(JsonAcl(change.acl)),
                version: change.version,
                znode_kind: (kind == ChangeKind::Create)
                    .then(|| znode_text::kind_name(change.znode_kind)),
                cause,
            };
            return znode_text::write_json_line(&mut self.out, &line);
        }

        let is_server = header.client_id == SessionId::NONE;
        let actor = if is_server { "server" } else { &session };
        self.start_row(header.into(), actor, kind.name(), change.path)?;

        let out = &mut self.out;
        if has_data {
            let data = DataPreview::new(change.data, self.shows_all_data);
            write!(out, " {data}")?;
        }
        if kind == ChangeKind::SetAcl || has_acl && change.acl != self.open_acl {
            write!(out, " {}", format::acl_text(change.acl))?;
        }
        match (change.version, change.znode_kind) {
            (Some(version), _) => write!(out, " version {version}")?,
            (_, EphemeralKind::Persistent) => {}
            (_, EphemeralKind::Ttl(ttl_ms)) => write!(out, " ttl {ttl_ms} ms")?,
            (_, other) => write!(out, " {}", znode_text::kind_name(other))?,
        }
        for remark in cause.into_iter().chain(is_discarded.then_some("discarded")) {
            write!(out, " ({remark})")?;
        }
        writeln!(out)
    }

    fn start_row(&mut self, stamp: Stamp, actor: &str, what: &str, path: &str) -> io::Result<()> {
        if !std::mem::replace(&mut self.has_heading, true) {
            let heading = format!("{:<24}  {:<11}  {:<18}", "TIME", "ZXID", "SESSION");
            writeln!(self.out, "{heading}  CHANGE    PATH AND VALUE")?;
        }
        let (time, zxid, path) = (stamp.time, stamp.zxid.0, format::escape_control(path));
        write!(
            self.out,
            "{time}  {zxid:<#11x}  {actor:<18}  {what:<8}  {path}"
        )
    }
}

/// Returns why a change was made, unless a client requested just that change.
fn cause(txn: &TxnRecord) -> Option<&'static str> {
    match &txn.txn {
        Txn::Multi(_) => Some("multi"),
        Txn::CloseSession(_) => Some("session ended"),
        _ => match OpCode::from_code(txn.header.kind)? {
            OpCode::DeleteContainer => Some("empty container or expired TTL"),
            OpCode::Reconfig => Some("reconfig"),
            _ => None,
        },
    }
}
