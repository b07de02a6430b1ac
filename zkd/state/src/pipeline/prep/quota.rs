//! Quota checks for writes, and detection of quota paths that crash an Apache server.
//!
//! The quota of a path `P` is the znode `/zookeeper/quota` + `P` + `/zookeeper_limits`. The tree
//! keeps the usage in its sibling `zookeeper_stats`. Only hard limits reject writes, and only with
//! `enforceQuota`. As in Apache ZooKeeper, the usage is that of the committed tree, so the
//! operations of one multi do not add up.

use zkd_proto::path;

use crate::tree::DataTree;

const LIMITS_NODE_SUFFIX: &str = "/zookeeper_limits";

/// Returns true if adding `count` znodes and `bytes` bytes at `path` would exceed a hard limit. The
/// quota of `path` or of its nearest ancestor with one applies. A negative limit means unlimited.
pub(super) fn would_exceed_hard_limit(tree: &DataTree, path: &str, bytes: i64, count: i64) -> bool {
    let Some(quota) = tree.quota(path) else {
        return false;
    };
    let exceeds =
        |limit: i64, used: i64, more: i64| limit > -1 && used.max(0).saturating_add(more) > limit;
    (count > 0 && exceeds(quota.limits.count_hard, quota.used.count, count))
        || (bytes != 0 && exceeds(quota.limits.bytes_hard, quota.used.bytes, bytes))
}

/// Returns true if creating or deleting `path` crashes an Apache server. Apache extracts the
/// limited path from a `zookeeper_limits` path by offset, and fails if the result is too short or
/// blank.
pub(super) fn crashes_apache(path: &str) -> bool {
    let Some(parent) = path.strip_suffix(LIMITS_NODE_SUFFIX) else {
        return false;
    };
    parent.starts_with(path::ZOOKEEPER)
        && parent
            .get(path::QUOTA.len()..)
            .is_none_or(|limited_path| limited_path.split('/').all(|part| part.trim().is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_paths_that_crash_apache() {
        for bad in [
            "/zookeeper/quota/zookeeper_limits",
            "/zookeeper/zookeeper_limits",
            "/zookeeperx/zookeeper_limits",
            "/zookeeper/quota/ /zookeeper_limits",
        ] {
            assert!(crashes_apache(bad), "{bad}");
        }
        for fine in [
            "/zookeeper/quota/a/zookeeper_limits",
            "/zookeeper/quota/zookeeper_stats",
            "/a/zookeeper_limits",
            "/zookeeper_limits",
        ] {
            assert!(!crashes_apache(fine), "{fine}");
        }
    }
}
