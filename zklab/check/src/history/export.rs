//! Exports a history for linearizability checkers, as calls and returns on registers without zxids
//! (see docs/internals/testing.md).
//!
//! A ZooKeeper read may be stale, but not older than its session's last write or `sync` request, so
//! that time is exported as the read's call time. Each part of a multi is exported as a separate
//! operation. Watches, child lists and sequence numbers are omitted. So are the znodes of the
//! `tree` operations, which depend on their parents and are therefore no registers.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{History, Op, OpKind, Outcome, PathId, SessionIndex, TREE_DIR};

/// Exported operation on one znode, with its call and return times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ExportedZnodeOp<'h> {
    id: u32,
    client: u32,
    /// Path of the znode.
    key: &'h str,
    /// `create`, `set`, `delete`, `read`, or `expire` when the owner of an ephemeral znode ends.
    f: &'static str,
    /// Start in microseconds.
    call: u64,
    /// End in microseconds, if there was a response.
    r#return: Option<u64>,
    /// `ok`, `unknown`, `no-node`, `bad-version` or `exists`.
    result: &'static str,
    /// Id of the write that produced the data.
    value: Option<u32>,
    /// Version in the request.
    expected: Option<i32>,
    /// Version in the response.
    version: Option<i32>,
    /// Session that owns an ephemeral znode.
    owner: Option<u32>,
}

/// State of a session during the export.
#[derive(Clone, Default)]
struct SessionExportState {
    /// Send time of the last write or `sync` request. Later reads are at least this fresh.
    last_write_or_sync_sent: u64,
    /// Latest time at which the session was certainly alive.
    last_known_alive_at: u64,
    closed_at: Option<u64>,
    ephemerals: BTreeSet<PathId>,
}

impl History {
    /// Returns all operations on single znodes, followed by reads of the final state.
    #[must_use]
    pub fn single_znode_ops(&self) -> Vec<ExportedZnodeOp<'_>> {
        let mut ops: Vec<&Op> = self.ops.iter().collect();
        ops.sort_by_key(|op| (op.t0, op.id));
        let final_path_by_value: BTreeMap<_, _> = self
            .finals
            .iter()
            .map(|last| (last.value, last.path))
            .collect();

        let mut sessions: BTreeMap<SessionIndex, SessionExportState> = BTreeMap::new();
        let mut calls = Vec::new();
        for op in ops {
            let session = sessions.entry(op.session).or_default();
            // The final state can reveal the path of a sequential create that got no response.
            let path = if op.sequential {
                op.made.or(final_path_by_value.get(&op.id).copied())
            } else {
                op.path
            };
            calls.extend(self.export_op(op, path, session.last_write_or_sync_sent));
            session.record(op, path);
        }

        for (owner, session) in sessions {
            calls.extend(session.ephemerals.iter().map(|path| ExportedZnodeOp {
                key: self.path_text(*path),
                f: "expire",
                call: session.last_known_alive_at,
                r#return: session.closed_at,
                result: "unknown",
                owner: Some(owner.0),
                ..ExportedZnodeOp::default()
            }));
        }

        if self.end.is_some() {
            calls.extend(self.final_reads(&calls));
        }

        // Omit the root, which was created before the history starts.
        let tree = format!("{}/{TREE_DIR}/", self.root);
        calls.retain(|call| call.key != self.root && !call.key.starts_with(&tree));
        calls
    }

    fn export_op(
        &self,
        op: &Op,
        path: Option<PathId>,
        fresh_since: u64,
    ) -> Vec<ExportedZnodeOp<'_>> {
        let result = match op.outcome {
            Outcome::Ok => "ok",
            Outcome::Unknown if op.kind.is_write() => "unknown",
            // The history does not record which part of a failed multi was rejected.
            _ if op.kind == OpKind::Multi => return Vec::new(),
            Outcome::Failed(-101) if op.kind != OpKind::Create => "no-node",
            Outcome::Failed(-103) => "bad-version",
            Outcome::Failed(-110) => "exists",
            _ => return Vec::new(),
        };

        let is_present = |number: &i32| *number != -1;
        let export = |kind: OpKind, path, expected, version| ExportedZnodeOp {
            id: op.id,
            client: op.client,
            key: self.path_text(path),
            f: if kind.is_read() {
                "read"
            } else {
                kind.as_str()
            },
            call: if kind.is_read() { fresh_since } else { op.t0 },
            r#return: op.has_response().then_some(op.t1),
            result,
            value: matches!(kind, OpKind::Get | OpKind::Set | OpKind::Create).then_some(op.value),
            expected: Some(expected).filter(is_present),
            version: Some(version).filter(is_present),
            owner: op.ephemeral.then_some(op.session.0),
        };

        match (op.kind, path) {
            (OpKind::Multi, _) => {
                let parts = self.parts_of(op).iter();
                parts
                    .map(|part| export(part.kind, part.path, part.expected, part.version))
                    .collect()
            }
            (
                OpKind::Get | OpKind::Exists | OpKind::Set | OpKind::Create | OpKind::Delete,
                Some(path),
            ) => {
                vec![export(op.kind, path, op.expected, op.version)]
            }
            _ => Vec::new(),
        }
    }

    /// Returns one read of the final state per znode, timed after all other operations.
    fn final_reads<'h>(&'h self, calls: &[ExportedZnodeOp<'h>]) -> Vec<ExportedZnodeOp<'h>> {
        let times = calls.iter().map(|call| call.r#return.unwrap_or(call.call));
        let end = times.max().unwrap_or(0).saturating_add(1);
        let mut znodes: BTreeMap<_, _> = calls.iter().map(|call| (call.key, None)).collect();
        znodes.extend(
            self.finals
                .iter()
                .map(|last| (self.path_text(last.path), Some(last))),
        );
        let reads = znodes.into_iter().map(|(key, last)| ExportedZnodeOp {
            key,
            f: "read",
            call: end,
            r#return: Some(end),
            result: last.map_or("no-node", |_| "ok"),
            value: last.map(|last| last.value),
            version: last.map(|last| last.version),
            ..ExportedZnodeOp::default()
        });
        reads.collect()
    }
}

impl SessionExportState {
    fn record(&mut self, op: &Op, path: Option<PathId>) {
        if op.ephemeral && !matches!(op.outcome, Outcome::Failed(_)) {
            self.ephemerals.extend(path);
        }
        match op.kind {
            _ if op.outcome != Outcome::Ok && !op.failed_with_error_txn() => {}
            OpKind::Close => self.closed_at = Some(op.t1),
            OpKind::Sync => self.last_write_or_sync_sent = op.t0,
            kind if kind.is_write() => {
                (self.last_write_or_sync_sent, self.last_known_alive_at) = (op.t0, op.t0)
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_start_at_last_write_and_ephemerals_may_expire() {
        let text = r#"{"k":"history","v":1}
{"k":"op","id":1,"s":"0x1","op":"create","path":"/e","eph":true,"val":1,"t0":10,"t1":20,"out":"ok"}
{"k":"op","id":2,"s":"0x1","op":"get","path":"/e","val":1,"t0":30,"t1":40,"out":"ok"}
{"k":"op","id":3,"s":"0x2","op":"exists","path":"/e","t0":50,"t1":60,"out":"failed","code":-101}
{"k":"op","id":4,"s":"0x2","op":"set","path":"/e","val":4,"t0":70,"out":"unknown"}
{"k":"op","id":5,"s":"0x2","op":"get","path":"/e","t0":80,"out":"unknown"}
{"k":"end","z":"0x9","at":90}
"#;
        let history = History::read(text.as_bytes(), "test").unwrap();
        let calls = history.single_znode_ops();
        let actual: Vec<_> = calls
            .iter()
            .map(|c| (c.f, c.call, c.r#return, c.result))
            .collect();
        let expected = [
            ("create", 10, Some(20), "ok"),
            ("read", 10, Some(40), "ok"),
            ("read", 0, Some(60), "no-node"),
            ("set", 70, None, "unknown"),
            ("expire", 10, None, "unknown"),
            ("read", 71, Some(71), "no-node"),
        ];
        assert_eq!(actual, expected);
    }
}
