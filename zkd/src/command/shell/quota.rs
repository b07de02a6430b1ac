//! The quota commands. Each path with a quota has a limits znode and a stats znode below
//! `/zookeeper/quota`.
//!
//! The chroot does not apply to `/zookeeper/quota`. Apache counterparts: `SetQuotaCommand`,
//! `ListQuotaCommand`, `DelQuotaCommand`.

use zkd::path::{QUOTA, parent};
use zkd_state::tree::{LIMITS, QuotaValues, STATS};

use super::error::ShellError;
use super::grammar::{DelQuota, SetQuota};
use super::output::Output;
use super::requests::{TypedRequests, join};
use super::znodes::{ShellResult, resolve_path};
use crate::command::print_stderr;

/// Formats the data of a limits znode. Like Apache's tools, it includes the limits that are not
/// set.
fn limits_text(limits: &QuotaValues) -> String {
    format!(
        "count={},bytes={}=;byteHardLimit={};countHardLimit={}",
        limits.count, limits.bytes, limits.bytes_hard, limits.count_hard
    )
}

/// Returns the znode below `/zookeeper/quota` that holds the quota of `path`.
fn quota_path(requests: TypedRequests<'_>, path: &str) -> Result<String, ShellError> {
    let path = resolve_path(requests, path)?;
    if path.starts_with(QUOTA) {
        return Err(ShellError::usage(format!(
            "cannot set a quota under the path: {QUOTA}"
        )));
    }
    if path == "/" {
        return Err(ShellError::usage(
            "cannot set a quota on the root; specify a path below it",
        ));
    }
    Ok(format!("{QUOTA}{path}"))
}

pub(super) fn set(requests: TypedRequests<'_>, set: &SetQuota) -> ShellResult {
    let quota_node = quota_path(requests, &set.path)?;
    let path = &set.path;
    if !requests.has_node(&resolve_path(requests, path)?)? {
        return Err(ShellError::new(format!("{path} does not exist.")));
    }

    // Nested quotas are not tracked, so reject a quota on an ancestor or a descendant.
    let mut above = parent(&quota_node);
    while let Some(node) = above.filter(|node| *node != QUOTA) {
        if requests.has_node(&join(node, LIMITS))? {
            let other = requests.session.user_path(&node[QUOTA.len()..]);
            return Err(ShellError::new(format!(
                "{path} has a parent {other} which has a quota"
            )));
        }
        above = parent(node);
    }
    if let Some(other) = find_nested_quota(requests, &quota_node)? {
        let other = requests.session.user_path(&other[QUOTA.len()..]);
        return Err(ShellError::new(format!(
            "{path} has a child {other} which has a quota"
        )));
    }

    for (at, _) in quota_node.match_indices('/').skip(3) {
        requests.create_if_missing(&quota_node[..at], None)?;
    }
    requests.create_if_missing(&quota_node, None)?;

    let limits_path = join(&quota_node, LIMITS);
    let stats_path = join(&quota_node, STATS);
    let is_new = !requests.has_node(&limits_path)?;
    let mut limits = QuotaValues::NONE;
    if !is_new {
        limits = QuotaValues::parse(&requests.get(&limits_path, false)?.data.unwrap_or_default());
    }
    let fields = [
        (&mut limits.count, set.count),
        (&mut limits.bytes, set.bytes),
        (&mut limits.count_hard, set.count_hard),
        (&mut limits.bytes_hard, set.bytes_hard),
    ];
    for (field, wanted) in fields {
        *field = wanted.unwrap_or(*field);
    }

    if is_new {
        requests.create_if_missing(&limits_path, Some(&limits_text(&limits)))?;
        requests.create_if_missing(&stats_path, Some("count=0,bytes=0"))?;
    } else {
        requests.set(&limits_path, limits_text(&limits), -1)?;
    }

    let used = QuotaValues::parse(&requests.get(&stats_path, false)?.data.unwrap_or_default());
    for (name, used, limits) in [
        ("count", used.count, [limits.count, limits.count_hard]),
        ("bytes", used.bytes, [limits.bytes, limits.bytes_hard]),
    ] {
        if limits.iter().any(|limit| *limit > -1 && *limit < used) {
            print_stderr(&format!(
                "[Warning]: the {name} quota you create is less than the existing {name}:{used}"
            ));
        }
    }
    Ok(())
}

/// Returns a descendant of `quota_node` that has a quota, if any.
fn find_nested_quota(
    requests: TypedRequests<'_>,
    quota_node: &str,
) -> Result<Option<String>, ShellError> {
    let mut stack = vec![quota_node.to_owned()];
    while let Some(node) = stack.pop() {
        let children = requests.children_or_empty(&node, false)?;
        if node != quota_node && children.iter().any(|name| name == LIMITS) {
            return Ok(Some(node));
        }
        stack.extend(children.iter().map(|name| join(&node, name)));
    }
    Ok(None)
}

pub(super) fn list(requests: TypedRequests<'_>, out: &mut Output, path: &str) -> ShellResult {
    let quota_node = quota_path(requests, path)?;
    let limits = join(&quota_node, LIMITS);
    print_stderr(&format!("absolute path is {limits}"));
    if !requests.has_node(&limits)? {
        return Err(ShellError::new(format!("quota for {path} does not exist.")));
    }
    for (what, place) in [("quota", limits), ("stat", join(&quota_node, STATS))] {
        let text = requests.get(&place, false)?.data.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        out.write_escaped_line(&format!("Output {what} for {path} {text}"))?;
    }
    Ok(())
}

pub(super) fn delete(requests: TypedRequests<'_>, args: &DelQuota) -> ShellResult {
    let quota_node = quota_path(requests, &args.path)?;
    let limits_path = join(&quota_node, LIMITS);
    if !requests.has_node(&limits_path)? {
        return Err(ShellError::new(format!(
            "Quota does not exist for {}",
            args.path
        )));
    }

    let mut limits =
        QuotaValues::parse(&requests.get(&limits_path, false)?.data.unwrap_or_default());
    let fields = [
        (&mut limits.count, args.count),
        (&mut limits.bytes, args.bytes),
        (&mut limits.count_hard, args.count_hard),
        (&mut limits.bytes_hard, args.bytes_hard),
    ];
    let mut is_partial = false;
    for (field, is_selected) in fields {
        if is_selected {
            *field = -1;
            is_partial = true;
        }
    }
    if is_partial {
        return requests
            .set(&limits_path, limits_text(&limits), -1)
            .map(drop);
    }

    for name in requests.children_or_empty(&quota_node, false)? {
        requests.delete(&join(&quota_node, &name), -1)?;
    }

    // Also delete the ancestors that are now empty.
    let mut empty = Some(quota_node.as_str());
    while let Some(node) = empty.filter(|node| *node != QUOTA) {
        if !requests.children_or_empty(node, false)?.is_empty() {
            break;
        }
        requests.delete(node, -1)?;
        empty = parent(node);
    }
    Ok(())
}
