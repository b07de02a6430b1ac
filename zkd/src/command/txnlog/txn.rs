//! Formats one transaction as a text line in the field order of `zkTxnLogToolkit.sh`, or as a JSON
//! object.

use std::io::{self, Write};

use bytes::Bytes;
use serde_json::{Map, Value, json};
use zkd::jute::{DecodeError, Reader};
use zkd::record::data::Acl;
use zkd::record::opcode::OpCode;
use zkd::record::txn::{MultiOp, Txn, TxnRecord};
use zkd_replication::storage::LogRecord;
use zkd_runtime::status::format_date;

use super::super::format;

/// Decodes the transaction in `record`.
pub(super) fn decode(record: &LogRecord) -> Result<TxnRecord, DecodeError> {
    TxnRecord::from_bytes(&record.txn)
}

/// Describes a record whose checksum is valid but whose transaction cannot be decoded.
pub(super) fn describe_decode_error(record: &LogRecord, error: &DecodeError) -> String {
    format!("failed to decode transaction {}: {error}", record.zxid)
}

/// Writes one line for the transaction. Returns false if it cannot be decoded.
pub(super) fn print_txn(
    record: &LogRecord,
    as_json: bool,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let read = match decode(record) {
        Ok(read) => read,
        Err(error) => {
            let what = describe_decode_error(record, &error);
            if as_json {
                writeln!(out, "{}", json!({"damage": what, "offset": record.offset}))?;
            } else {
                writeln!(out, "CORRUPT at offset {}: {what}", record.offset)?;
            }
            return Ok(false);
        }
    };

    let header = &read.header;
    if as_json {
        let mut line = to_json(header.kind, &read.txn);
        line.insert("time".to_owned(), header.time.into());
        line.insert("session".to_owned(), header.client_id.to_string().into());
        line.insert("cxid".to_owned(), header.cxid.0.into());
        line.insert("zxid".to_owned(), header.zxid.to_string().into());
        writeln!(out, "{}", Value::Object(line))?;
    } else {
        let time = format_date(header.time);
        let session = header.client_id;
        let zxid = header.zxid;
        let what = format_text(header.kind, &read.txn);
        let cxid = header.cxid.0;
        writeln!(
            out,
            "{time} session {session} cxid {cxid:#x} zxid {zxid} {what}"
        )?;
    }
    Ok(true)
}

/// One field of a transaction.
enum Field<'a> {
    Path(&'a str),
    Paths(&'a [String]),
    Data(&'a Option<Bytes>),
    Acl(&'a Option<Vec<Acl>>),
    Number(i64),
    Flag(bool),
}

impl Field<'_> {
    fn text(&self) -> String {
        match self {
            Self::Path(path) => format::escape_control(path),
            Self::Paths(paths) => {
                let paths: Vec<_> = paths
                    .iter()
                    .map(|path| format::escape_control(path))
                    .collect();
                paths.join(",")
            }
            Self::Data(data) => format::data_text(data.as_deref()),
            Self::Acl(acl) => format::acl_text(acl.as_deref().unwrap_or_default()),
            Self::Number(number) => number.to_string(),
            Self::Flag(flag) => flag.to_string(),
        }
    }

    fn json(&self) -> Value {
        match self {
            Self::Path(path) => json!(path),
            Self::Paths(paths) => json!(paths),
            Self::Data(data) => json!(format::base64(data.as_deref())),
            Self::Acl(acl) => format::acl_json(acl.as_deref().unwrap_or_default()),
            Self::Number(number) => json!(number),
            Self::Flag(flag) => json!(flag),
        }
    }
}

fn fields(txn: &Txn) -> Vec<(&'static str, Field<'_>)> {
    use Field::{Acl, Data, Flag, Number, Path, Paths};
    match txn {
        Txn::Create(t) => vec![
            ("path", Path(&t.path)),
            ("data", Data(&t.data)),
            ("acl", Acl(&t.acl)),
            ("ephemeral", Flag(t.ephemeral)),
            ("parentCversion", Number(t.parent_cversion.into())),
        ],
        Txn::CreateTtl(t) => vec![
            ("path", Path(&t.path)),
            ("data", Data(&t.data)),
            ("acl", Acl(&t.acl)),
            ("parentCversion", Number(t.parent_cversion.into())),
            ("ttl", Number(t.ttl)),
        ],
        Txn::CreateContainer(t) => vec![
            ("path", Path(&t.path)),
            ("data", Data(&t.data)),
            ("acl", Acl(&t.acl)),
            ("parentCversion", Number(t.parent_cversion.into())),
        ],
        Txn::Delete(t) => vec![("path", Path(&t.path))],
        Txn::SetData(t) => vec![
            ("path", Path(&t.path)),
            ("data", Data(&t.data)),
            ("version", Number(t.version.into())),
        ],
        Txn::SetAcl(t) => vec![
            ("path", Path(&t.path)),
            ("acl", Acl(&t.acl)),
            ("version", Number(t.version.into())),
        ],
        Txn::Check(t) => vec![
            ("path", Path(&t.path)),
            ("version", Number(t.version.into())),
        ],
        Txn::CreateSession(t) => vec![("timeout", Number(t.timeout_ms.into()))],
        Txn::CloseSession(t) => vec![("paths", Paths(t.paths.as_deref().unwrap_or_default()))],
        Txn::Error(t) => vec![("code", Number(t.code.into()))],
        Txn::Multi(_) => Vec::new(),
    }
}

/// Decodes one operation of a `multi`.
fn decode_multi_op(op: &MultiOp) -> Result<Txn, DecodeError> {
    Txn::decode(
        op.kind,
        &mut Reader::new(op.data.as_deref().unwrap_or_default()),
    )
}

fn format_text(kind: i32, txn: &Txn) -> String {
    let fields: Vec<String> = match txn {
        Txn::Multi(multi) => {
            let ops = multi.ops.iter().map(|op| match decode_multi_op(op) {
                Ok(txn) => format_text(op.kind, &txn),
                Err(error) => format!("{} (failed to decode: {error})", type_name(op.kind)),
            });
            return format!("{} {}", type_name(kind), ops.collect::<Vec<_>>().join("; "));
        }
        txn => fields(txn).iter().map(|(_, field)| field.text()).collect(),
    };
    format!("{} {}", type_name(kind), fields.join(","))
}

fn to_json(kind: i32, txn: &Txn) -> Map<String, Value> {
    let mut object: Map<String, Value> = fields(txn)
        .iter()
        .map(|(name, field)| ((*name).to_owned(), field.json()))
        .collect();
    object.insert("type".to_owned(), type_name(kind).into());
    if let Txn::Multi(multi) = txn {
        let ops = multi.ops.iter().map(|op| match decode_multi_op(op) {
            Ok(txn) => Value::Object(to_json(op.kind, &txn)),
            Err(error) => json!({"type": type_name(op.kind), "damage": error.to_string()}),
        });
        object.insert("ops".to_owned(), ops.collect());
    }
    object
}

/// Returns the name that Apache's tool prints for a transaction type.
fn type_name(kind: i32) -> &'static str {
    match OpCode::from_code(kind) {
        Some(OpCode::Create) => "create",
        Some(OpCode::Create2) => "create2",
        Some(OpCode::CreateTtl) => "createTTL",
        Some(OpCode::CreateContainer) => "createContainer",
        Some(OpCode::Delete) => "delete",
        Some(OpCode::DeleteContainer) => "deleteContainer",
        Some(OpCode::SetData) => "setData",
        Some(OpCode::Reconfig) => "reconfig",
        Some(OpCode::SetAcl) => "setACL",
        Some(OpCode::Check) => "check",
        Some(OpCode::Multi) => "multi",
        Some(OpCode::CreateSession) => "createSession",
        Some(OpCode::CloseSession) => "closeSession",
        Some(OpCode::Error) => "error",
        _ => "unknown",
    }
}
