//! `zkd tree export`: writes a subtree as one JSON document, with one znode per line.
//!
//! The document is streamed, so the export needs no memory besides the tree. Unlike JSON lines, a
//! truncated document is invalid, so an interrupted export cannot be imported by mistake.

use std::io::Write;

use serde::{Serialize, Serializer};
use serde_json::json;
use zkd::error::ExitStatus;
use zkd::ids::Zxid;
use zkd_state::tree::{EphemeralKind, NodeRef};

use super::super::CommandError;
use super::super::progress::Progress;
use super::super::walk::SubtreeWalk;
use super::super::znode_text::{self, JsonAcl, JsonData};
use super::{SubtreeArgs, load_subtree};

/// Value of the document's field `format`.
pub(super) const FORMAT: &str = "zkd-tree-1";

/// JSON form of a znode. The fields from `owner` on are informational: an import ignores them.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExportedZnode<'a> {
    path: &'a str,
    #[serde(flatten)]
    data: JsonData<'a>,
    acl: JsonAcl<'a>,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
    /// The number that the next sequential child gets.
    next_sequence: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    #[serde(serialize_with = "as_hex")]
    czxid: Zxid,
    ctime: i64,
    #[serde(serialize_with = "as_hex")]
    mzxid: Zxid,
    mtime: i64,
    version: i32,
    aversion: i32,
}

fn as_hex<S: Serializer>(zxid: &Zxid, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(zxid)
}

impl<'a> ExportedZnode<'a> {
    pub(super) fn new(path: &'a str, node: NodeRef<'a>) -> Self {
        let (stat, kind) = (node.stat_persisted(), node.ephemeral_kind());
        let (ttl, owner) = match kind {
            EphemeralKind::Ttl(ttl_ms) => (Some(ttl_ms), None),
            EphemeralKind::Ephemeral(session) => (None, Some(session.to_string())),
            EphemeralKind::Persistent | EphemeralKind::Container => (None, None),
        };
        Self {
            path,
            data: JsonData::new(node.data()),
            acl: JsonAcl(node.acl()),
            kind: znode_text::kind_name(kind),
            ttl,
            next_sequence: stat.cversion,
            owner,
            czxid: stat.czxid,
            ctime: stat.ctime,
            mzxid: stat.mzxid,
            mtime: stat.mtime,
            version: stat.version,
            aversion: stat.aversion,
        }
    }
}

pub(super) fn run(args: &SubtreeArgs) -> Result<ExitStatus, CommandError> {
    let (tree, position) = load_subtree(&args.path, &args.source, &args.point)?;
    let mut out = znode_text::buffered_stdout();
    let (zxid, time) = (position.zxid, json!(position.time));
    write!(
        out,
        r#"{{"format":"{FORMAT}","zxid":"{zxid}","time":{time},"znodes":["#
    )?;
    let progress = Progress::start("exporting znodes", None);
    let mut separator = "\n";
    let mut znodes = SubtreeWalk::new(&tree, &args.path);
    while let Some((path, node)) = znodes.advance() {
        out.write_all(std::mem::replace(&mut separator, ",\n").as_bytes())?;
        serde_json::to_writer(&mut out, &ExportedZnode::new(path, node))
            .map_err(std::io::Error::from)?;
        progress.add(1);
    }
    out.write_all(b"\n]}\n")?;
    out.flush()?;
    Ok(ExitStatus::Success)
}
