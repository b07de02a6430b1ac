//! Analysis of the client traffic that the relay recorded: what the applications experienced, and
//! which request patterns indicate a bug.
//!
//! The analysis needs no assertion from the user and no access to the lab, so reports can repeat it
//! from a run directory.

pub(crate) mod experience;
pub(crate) mod incidents;
pub(crate) mod pattern;
pub(crate) mod sessions;
pub(crate) mod summary;
#[cfg(test)]
pub(crate) mod test_trace;
pub(crate) mod warnings;

use std::path::Path;

use crate::relay::{self, TraceKind, TraceRecord};

/// Reads the applications' records from a run directory. Returns `None` if the run had no relay.
pub(crate) fn read_run_dir(dir: &Path) -> Option<Vec<TraceRecord>> {
    let mut trace = relay::read_trace(&dir.join(relay::TRACE_FILE)).ok()?;
    trace.retain(is_from_application);
    Some(trace)
}

/// Returns true unless the record belongs to the lab's own workload.
pub(crate) fn is_from_application(record: &TraceRecord) -> bool {
    record.app != relay::WORKLOAD_APP_NAME
}

/// Returns the record's operation, or an empty string.
pub(crate) fn op(record: &TraceRecord) -> &str {
    record.op.as_deref().unwrap_or_default()
}

/// Returns the record's path, or the first path that a `multi` changes.
pub(crate) fn path(record: &TraceRecord) -> &str {
    let changed = record.ops.iter().find(|part| part.op != "check");
    let part = changed.or(record.ops.first());
    let part = part.and_then(|part| part.path.as_deref());
    part.or(record.path.as_deref()).unwrap_or_default()
}

/// Returns true if the operation changes the data tree.
pub(crate) fn is_write(op: &str) -> bool {
    matches!(op, "create" | "delete" | "setData" | "setACL" | "multi")
}

/// Returns true if the record sets a watch.
pub(crate) fn sets_watch(record: &TraceRecord) -> bool {
    record.watch || op(record) == "addWatch"
}

/// Returns true if the record is a request that the application issued, as opposed to one with
/// which the client library maintains its session.
pub(crate) fn is_application_request(record: &TraceRecord) -> bool {
    record.kind == TraceKind::Request && path(record).starts_with('/') && op(record) != "setWatches"
}

/// Returns true if the record is a response without an error, even if the relay dropped it.
pub(crate) fn is_success(record: &TraceRecord) -> bool {
    record.kind == TraceKind::Response && record.error.is_none()
}

/// A change that a server applied: a whole request, or one operation of a `multi`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedWrite<'t> {
    pub(crate) op: &'t str,
    /// The path in the request.
    pub(crate) path: &'t str,
    /// The path of the affected znode, which includes a sequence number.
    pub(crate) affected_path: &'t str,
    pub(crate) mode: Option<&'t str>,
    pub(crate) version: Option<i32>,
    pub(crate) data_hash: Option<u32>,
}

/// Returns the changes that a response reports as applied.
pub(crate) fn applied_writes(record: &TraceRecord) -> Vec<AppliedWrite<'_>> {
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
pub(crate) fn is_ephemeral(mode: Option<&str>) -> bool {
    mode.is_some_and(|mode| mode.starts_with("ephemeral"))
}

/// Returns true if a create mode is sequential.
pub(crate) fn is_sequential(mode: Option<&str>) -> bool {
    mode.is_some_and(|mode| mode.ends_with("sequential"))
}

/// Returns true if a request applies only to one version of its znode.
pub(crate) fn is_versioned(version: Option<i32>) -> bool {
    version.is_some_and(|version| version != -1)
}

/// Returns the parent of a path.
pub(crate) fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}

/// Formats a count and a regular noun, such as `1 session` or `2 sessions`.
pub(crate) fn count_noun(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
