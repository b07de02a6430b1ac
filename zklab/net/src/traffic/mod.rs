//! Analysis of the client traffic that the relay recorded: what the applications experienced, and
//! which request patterns indicate a bug.
//!
//! The analysis needs no assertion from the user and no access to the lab, so reports can repeat it
//! from a run directory.

pub mod experience;
pub mod incidents;
pub mod pattern;
pub mod sessions;
pub mod summary;
#[cfg(any(test, feature = "test-support"))]
pub mod test_trace;
pub mod warnings;

use std::path::Path;

use crate::relay::{self, TraceKind, TraceRecord};

/// Reads the applications' records from a run directory. Returns `None` if the run had no relay.
pub fn read_run_dir(dir: &Path) -> Option<Vec<TraceRecord>> {
    let mut trace = relay::read_trace(&dir.join(relay::TRACE_FILE)).ok()?;
    trace.retain(is_from_application);
    Some(trace)
}

/// Returns true unless the record belongs to the lab's own workload.
pub fn is_from_application(record: &TraceRecord) -> bool {
    record.app != relay::WORKLOAD_APP_NAME
}

/// Returns the record's operation, or an empty string.
pub fn op(record: &TraceRecord) -> &str {
    record.op.as_deref().unwrap_or_default()
}

/// Returns the record's path, or the first path that a `multi` changes.
pub fn path(record: &TraceRecord) -> &str {
    let changed = record.ops.iter().find(|part| part.op != "check");
    let part = changed.or(record.ops.first());
    let part = part.and_then(|part| part.path.as_deref());
    part.or(record.path.as_deref()).unwrap_or_default()
}

/// Returns true if the operation changes the data tree.
pub fn is_write(op: &str) -> bool {
    matches!(op, "create" | "delete" | "setData" | "setACL" | "multi")
}

/// Returns true if the record sets a watch.
pub fn sets_watch(record: &TraceRecord) -> bool {
    record.watch || op(record) == "addWatch"
}

/// Returns true if the record is a request that the application issued, as opposed to one with
/// which the client library maintains its session.
pub fn is_application_request(record: &TraceRecord) -> bool {
    record.kind == TraceKind::Request && path(record).starts_with('/') && op(record) != "setWatches"
}

/// Returns true if the record is a response without an error, even if the relay dropped it.
pub fn is_success(record: &TraceRecord) -> bool {
    record.kind == TraceKind::Response && record.error.is_none()
}

/// A change that a server applied: a whole request, or one operation of a `multi`.
#[derive(Clone, Copy, Debug)]
pub struct AppliedWrite<'t> {
    pub(crate) op: &'t str,
    /// The path in the request.
    pub path: &'t str,
    /// The path of the affected znode, which includes a sequence number.
    pub(crate) affected_path: &'t str,
    /// The create mode, if the write creates a znode.
    pub mode: Option<&'t str>,
    pub(crate) version: Option<i32>,
    pub(crate) data_hash: Option<u32>,
}

/// Returns the changes that a response reports as applied.
pub fn applied_writes(record: &TraceRecord) -> Vec<AppliedWrite<'_>> {
    if !is_success(record) || !is_write(op(record)) {
        return Vec::new();
    }

    if op(record) != "multi" {
        return vec![AppliedWrite {
            op: op(record),
            path: path(record),
            affected_path: record.created.as_deref().unwrap_or(path(record)),
            mode: record.mode.as_deref(),
            version: record.version,
            data_hash: record.data_hash,
        }];
    }

    let parts = record.ops.iter().map(|part| {
        let path = part.path.as_deref().unwrap_or_default();
        AppliedWrite {
            op: &part.op,
            path,
            affected_path: part.created.as_deref().unwrap_or(path),
            mode: part.mode.as_deref(),
            version: part.version,
            data_hash: part.data_hash,
        }
    });
    parts.collect()
}

/// Returns true if a create mode is ephemeral.
pub fn is_ephemeral(mode: Option<&str>) -> bool {
    mode.is_some_and(|mode| mode.starts_with("ephemeral"))
}

/// Returns true if a create mode is sequential.
pub fn is_sequential(mode: Option<&str>) -> bool {
    mode.is_some_and(|mode| mode.ends_with("sequential"))
}

/// Returns true if a request applies only to one version of its znode.
pub fn is_versioned(version: Option<i32>) -> bool {
    version.is_some_and(|version| version != -1)
}

/// Returns the parent of a path.
pub fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}

/// Formats a count and a regular noun, such as `1 session` or `2 sessions`.
pub fn count_noun(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
