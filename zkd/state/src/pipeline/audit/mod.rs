//! The audit log (`audit.enable`): one line for each change, in Apache ZooKeeper's format.
//!
//! Invariants: no line contains a secret or a control character, so a client cannot forge lines.
//! A client's change is recorded by the server that received the request; deletions by the ensemble
//! itself are recorded by every server. Counterpart: `AuditHelper`, `AuditEvent`.

mod keeper;
mod pending;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::SessionId;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::log;
use zkd_proto::record::data::{Acl, Id, perms};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    CreateRequest, CreateTtlRequest, MultiHeader, PathVersionRequest, SetAclRequest, SetDataRequest,
};
use zkd_proto::record::txn::{Txn, TxnRecord};

pub(super) use self::pending::PendingWrites;
use super::Request;
use crate::auth;
use crate::tree::{TxnResult, TxnResultBody};

/// Name of the log event of a line that the same thread's next line follows at once.
pub const CONTINUED_EVENT: &str = "continued audit line";
/// Initial capacity in bytes of a line about a client's change.
const LINE_BYTES: usize = 192;

/// Result of an audited operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation succeeded.
    Success,
    /// The operation was rejected.
    Failure,
    /// The operation was started, and its result is unknown.
    Invoked,
}

/// Records that this process, which runs as `user`, starts (`serverStart`) or stops (`serverStop`).
pub fn log_server_event(user: &str, operation: &'static str, outcome: Outcome) {
    let mut line = AuditLine::default();
    line.field("user", user);
    line.field("operation", operation);
    line.emit(outcome);
}

/// Records that `user` at the address `ip`, which may be empty, ends a session.
pub fn log_session_end(session: SessionId, user: &str, ip: &str, outcome: Outcome) {
    let mut line = AuditLine::default();
    line.field("session", &session.to_string());
    line.field("user", user);
    line.field("ip", ip);
    line.field("operation", "endSession");
    line.emit(outcome);
}

/// Records the deletion of the ephemeral znodes of a closed session.
pub(super) fn log_ephemeral_deletions(user: &str, session: SessionId, paths: &[String]) {
    emit_together(paths.iter().map(|path| {
        let mut line = AuditLine::default();
        line.field("session", &format!("0x{:x}", session.0));
        line.field("user", user);
        line.field("operation", "ephemeralZNodeDeletionOnSessionCloseOrExpire");
        line.field("znode", path);
        (line, Outcome::Success)
    }));
}

/// Records `record` if it deletes an empty container or an expired TTL znode.
pub(super) fn log_reaped_znode(user: &str, record: &TxnRecord) {
    if let Txn::Delete(txn) = &record.txn
        && record.header.kind == OpCode::DeleteContainer.code()
    {
        let mut line = AuditLine::default();
        line.field("user", user);
        line.field("operation", "delete");
        line.field("znode", &txn.path);
        line.emit(Outcome::Success);
    }
}

/// Returns the name under which `op` is recorded, or `None` if it is not audited.
fn operation_name(op: OpCode) -> Option<&'static str> {
    Some(match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateContainer | OpCode::CreateTtl => "create",
        OpCode::Delete => "delete",
        OpCode::SetData => "setData",
        OpCode::SetAcl => "setAcl",
        OpCode::Reconfig => "reconfig",
        OpCode::Multi => "multiOperation",
        _ => return None,
    })
}

/// Returns a line for each change in a request whose transaction was not seen.
fn lines_for_unmatched_request(request: &Request) -> Vec<AuditLine> {
    if let Some(lines) = keeper::unconfirmed_lines(request) {
        return lines;
    }
    let mut from = Reader::new(&request.payload);
    let changes: Vec<Option<Change>> = if request.op == OpCode::Multi {
        let next = || {
            let header = MultiHeader::decode(&mut from).ok()?;
            let op = OpCode::from_code(header.kind).filter(|_| !header.done)?;
            Change::decode(op, &mut from).ok()
        };
        std::iter::from_fn(next).collect()
    } else {
        vec![Change::decode(request.op, &mut from).ok().flatten()]
    };
    let client = AuditLine::of_client(request.session, &request.ids);
    let line = |change: &Change| change.line(&client);
    changes.iter().flatten().map(line).collect()
}

/// Returns the lines for a request and its result; `record` is the request as the client sent it.
fn audit_lines_for_result(
    session: SessionId,
    ids: &[Id],
    op: OpCode,
    record: &Bytes,
    applied: &TxnResult,
) -> Vec<(AuditLine, Outcome)> {
    let mut from = Reader::shared(record);
    let outcome = if applied.err == ErrorCode::Ok {
        Outcome::Success
    } else {
        Outcome::Failure
    };
    let client = AuditLine::of_client(session, ids);
    let line = |change: &Change| (change.line(&client), outcome);

    match &applied.body {
        TxnResultBody::Multi(results) if outcome == Outcome::Success => {
            let changes = results.iter().map_while(|(_, _, body)| {
                let header = MultiHeader::decode(&mut from).ok()?;
                let op = OpCode::from_code(header.kind)?;
                let change = Change::decode(op, &mut from).ok()?;
                Some(change.map(|change| change.with_created_path(body)))
            });
            changes.flatten().map(|change| line(&change)).collect()
        }
        body => {
            let change = Change::decode(op, &mut from).ok().flatten();
            let change = change.map(|change| change.with_created_path(body));
            change.iter().map(line).collect()
        }
    }
}

/// Audited details of one operation.
#[derive(Default)]
struct Change {
    operation: &'static str,
    path: Option<String>,
    mode: Option<&'static str>,
    acl: Option<Vec<Acl>>,
}

impl Change {
    /// Decodes a request. Returns `None` if the operation is not audited.
    fn decode(op: OpCode, from: &mut Reader<'_>) -> Result<Option<Self>, DecodeError> {
        let operation = operation_name(op).unwrap_or_default();
        let for_path = |path| Self {
            operation,
            path: Some(path),
            ..Self::default()
        };

        Ok(Some(match op {
            OpCode::Create | OpCode::Create2 | OpCode::CreateContainer => {
                let request = CreateRequest::decode(from)?;
                Self {
                    mode: create_mode_name(request.flags),
                    ..for_path(request.path)
                }
            }
            OpCode::CreateTtl => {
                let request = CreateTtlRequest::decode(from)?;
                Self {
                    mode: create_mode_name(request.flags),
                    ..for_path(request.path)
                }
            }
            OpCode::Delete => for_path(PathVersionRequest::decode(from)?.path),
            OpCode::SetData => for_path(SetDataRequest::decode(from)?.path),
            OpCode::SetAcl => {
                let request = SetAclRequest::decode(from)?;
                Self {
                    acl: request.acl,
                    ..for_path(request.path)
                }
            }
            OpCode::Reconfig | OpCode::Multi => Self {
                operation,
                ..Self::default()
            },
            OpCode::Check => {
                PathVersionRequest::decode(from)?;
                return Ok(None);
            }
            _ => return Ok(None),
        }))
    }

    /// Replaces the requested path with the created one, which differs for sequential znodes.
    fn with_created_path(mut self, body: &TxnResultBody) -> Self {
        if let TxnResultBody::Path(path) | TxnResultBody::PathStat(path, _) = body {
            self.path = Some(path.clone());
        }
        self
    }

    /// Returns the line that starts with the fields of `client`.
    fn line(&self, client: &AuditLine) -> AuditLine {
        let mut line = AuditLine(String::with_capacity(LINE_BYTES));
        line.0.push_str(&client.0);
        line.field("operation", self.operation);
        line.field("znode", self.path.as_deref().unwrap_or_default());
        line.field("znode_type", self.mode.unwrap_or_default());
        line.field(
            "acl",
            &self.acl.as_deref().map(acl_text).unwrap_or_default(),
        );
        line
    }
}

fn create_mode_name(flags: i32) -> Option<&'static str> {
    let modes = [
        "persistent",
        "ephemeral",
        "persistent_sequential",
        "ephemeral_sequential",
        "container",
        "persistent_with_ttl",
        "persistent_sequential_with_ttl",
    ];
    modes.get(usize::try_from(flags).ok()?).copied()
}

/// Formats an ACL as Apache ZooKeeper does, with password digests redacted.
fn acl_text(acl: &[Acl]) -> String {
    let letters = [
        (perms::CREATE, 'c'),
        (perms::DELETE, 'd'),
        (perms::READ, 'r'),
        (perms::WRITE, 'w'),
        (perms::ADMIN, 'a'),
    ];
    let entries = auth::redact(acl).into_iter().map(|entry| {
        let granted = letters.iter().filter(|(bit, _)| entry.perms & bit != 0);
        let granted: String = granted.map(|(_, letter)| letter).collect();
        let text = |text: Option<String>| text.unwrap_or_default();
        format!("{}:{}:{granted}", text(entry.id.scheme), text(entry.id.id))
    });
    entries.collect()
}

/// Audit log line of tab-separated `key=value` fields. Empty values are omitted.
#[derive(Default)]
struct AuditLine(String);

impl AuditLine {
    /// Returns the fields that name a client.
    fn of_client(session: SessionId, ids: &[Id]) -> Self {
        let users = ids
            .iter()
            .filter(|id| id.scheme.as_deref() != Some("super"));
        let users = users.map(auth::user_name);
        let users: Vec<&str> = users.filter(|user| !user.trim().is_empty()).collect();
        let mut addresses = ids.iter().filter(|id| id.scheme.as_deref() == Some("ip"));
        let mut line = Self::default();
        line.field("session", &format!("0x{:x}", session.0));
        line.field("user", &users.join(","));
        line.field("ip", addresses.next().map_or("", auth::user_name));
        line
    }

    fn field(&mut self, key: &str, value: &str) {
        if value.is_empty() {
            return;
        }
        let tab = if self.0.is_empty() { "" } else { "\t" };
        self.0.extend([tab, key, "="]);
        self.0.extend(value.split(char::is_control));
    }

    fn finish(mut self, outcome: Outcome) -> String {
        self.field(
            "result",
            match outcome {
                Outcome::Success => "success",
                Outcome::Failure => "failure",
                Outcome::Invoked => "invoked",
            },
        );
        self.0
    }

    fn emit(self, outcome: Outcome) {
        let line = self.finish(outcome);
        if outcome == Outcome::Failure {
            log::error!(target: "audit", "{line}");
        } else {
            log::info!(target: "audit", "{line}");
        }
    }
}

/// Emits the lines of one transaction, which the log's writer may then write together.
fn emit_together(lines: impl IntoIterator<Item = (AuditLine, Outcome)>) {
    let mut lines = lines.into_iter().peekable();
    while let Some((line, outcome)) = lines.next() {
        if outcome == Outcome::Success && lines.peek().is_some() {
            let line = line.finish(outcome);
            log::tracing::info!(name: CONTINUED_EVENT, target: "audit", "{line}");
        } else {
            line.emit(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::jute::Writer;

    use super::*;

    fn audit_lines(op: OpCode, record: &[u8], err: ErrorCode, body: TxnResultBody) -> Vec<String> {
        let ids = [
            Id::new("ip", "10.0.0.1"),
            Id::new("digest", "bo\tb:hash"),
            Id::new("super", ""),
        ];
        let applied = TxnResult { err, body };
        let record = Bytes::copy_from_slice(record);
        let lines = audit_lines_for_result(SessionId(0x10), &ids, op, &record, &applied);
        lines
            .into_iter()
            .map(|(line, outcome)| line.finish(outcome))
            .collect()
    }

    fn create(path: &str, flags: i32) -> Vec<u8> {
        let mut record = Vec::new();
        CreateRequest {
            path: path.to_owned(),
            data: None,
            acl: None,
            flags,
        }
        .encode(&mut Writer::new(&mut record));
        record
    }

    const PREFIX: &str = "session=0x10\tuser=10.0.0.1,bob\tip=10.0.0.1\toperation=";

    #[test]
    fn lines_match_apache_format() {
        let created = TxnResultBody::Path("/a0000000001".to_owned());
        assert_eq!(
            audit_lines(OpCode::Create, &create("/a", 3), ErrorCode::Ok, created),
            [format!(
                "{PREFIX}create\tznode=/a0000000001\tznode_type=ephemeral_sequential\tresult=success"
            )]
        );
        assert_eq!(
            audit_lines(
                OpCode::Create2,
                &create("/a", 0),
                ErrorCode::NoAuth,
                TxnResultBody::None
            ),
            [format!(
                "{PREFIX}create\tznode=/a\tznode_type=persistent\tresult=failure"
            )]
        );
        let mut record = Vec::new();
        SetAclRequest {
            path: "/a".to_owned(),
            acl: Some(vec![Acl {
                perms: 31 - perms::WRITE,
                id: Id::new("digest", "u:secret"),
            }]),
            version: -1,
        }
        .encode(&mut Writer::new(&mut record));
        assert_eq!(
            audit_lines(OpCode::SetAcl, &record, ErrorCode::Ok, TxnResultBody::None),
            [format!(
                "{PREFIX}setAcl\tznode=/a\tacl=digest:u:x:cdra\tresult=success"
            )]
        );
    }

    #[test]
    fn multi_logs_each_change_or_one_failure() {
        let mut record = Vec::new();
        let header = |kind: OpCode| MultiHeader {
            kind: kind.code(),
            done: false,
            err: -1,
        };
        header(OpCode::Create).encode(&mut Writer::new(&mut record));
        record.extend(create("/a", 0));
        for op in [OpCode::Check, OpCode::Delete] {
            header(op).encode(&mut Writer::new(&mut record));
            PathVersionRequest {
                path: "/b".to_owned(),
                version: -1,
            }
            .encode(&mut Writer::new(&mut record));
        }
        let results = [
            (OpCode::Create, TxnResultBody::Path("/a".to_owned())),
            (OpCode::Check, TxnResultBody::None),
            (OpCode::Delete, TxnResultBody::None),
        ];
        let results =
            |err| TxnResultBody::Multi(results.clone().map(|(op, body)| (op, err, body)).into());
        assert_eq!(
            audit_lines(
                OpCode::Multi,
                &record,
                ErrorCode::Ok,
                results(ErrorCode::Ok)
            ),
            [
                format!("{PREFIX}create\tznode=/a\tznode_type=persistent\tresult=success"),
                format!("{PREFIX}delete\tznode=/b\tresult=success"),
            ]
        );
        assert_eq!(
            audit_lines(
                OpCode::Multi,
                &record,
                ErrorCode::NoNode,
                results(ErrorCode::NoNode)
            ),
            [format!("{PREFIX}multiOperation\tresult=failure")]
        );
    }

    #[test]
    fn names_ttl_create_set_data_and_reconfig() {
        let with_ttl = [create("/a", 5), vec![0; 8]].concat();
        let set = SetDataRequest {
            path: "/a".to_owned(),
            data: None,
            version: -1,
        };
        for (op, record, name) in [
            (
                OpCode::CreateTtl,
                with_ttl,
                "create\tznode=/a\tznode_type=persistent_with_ttl",
            ),
            (OpCode::SetData, set.to_vec(), "setData\tznode=/a"),
            (OpCode::Reconfig, Vec::new(), "reconfig"),
        ] {
            let lines = audit_lines(op, &record, ErrorCode::NoAuth, TxnResultBody::None);
            assert_eq!(lines, [format!("{PREFIX}{name}\tresult=failure")]);
        }
    }
}
