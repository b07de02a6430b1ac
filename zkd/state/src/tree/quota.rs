//! Quotas: limits on the number of znodes and bytes in a subtree, and the subtree's usage.
//!
//! The quota of a path `P` consists of two children of `/zookeeper/quota` + `P`. Clients write
//! `zookeeper_limits`. The tree updates the data of `zookeeper_stats` itself, without transactions,
//! version changes or watch events. The pipeline decides whether a limit rejects a write.
//! Counterpart: `Quotas`, `StatsTrack`, `PathTrie`.

use std::fmt::Write;

use hashbrown::HashSet;
use zkd_proto::path::{self, PathLengths};

use super::DataTree;
use super::arena::{NONE, NodeId};

/// Name of the znode that holds a quota's limits.
pub const LIMITS: &str = "zookeeper_limits";
/// Name of the znode that holds a quota's usage.
pub const STATS: &str = "zookeeper_stats";

/// Values of a quota's limits znode or stats znode. -1 means unset, and for a limit, unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaValues {
    /// Number of znodes, including the root of the subtree.
    pub count: i64,
    /// Bytes of data.
    pub bytes: i64,
    /// Hard limit on the number of znodes.
    pub count_hard: i64,
    /// Hard limit on the bytes of data.
    pub bytes_hard: i64,
}

impl QuotaValues {
    /// All values unset.
    pub const NONE: Self = Self {
        count: -1,
        bytes: -1,
        count_hard: -1,
        bytes_hard: -1,
    };

    /// Parses text such as `count=1,bytes=2=;byteHardLimit=3;countHardLimit=4`. Invalid values are
    /// left unset, because clients may write anything there. In Apache ZooKeeper, such text stops
    /// request processing.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        let mut values = Self::NONE;
        for pair in text.split(|byte| matches!(byte, b',' | b';')) {
            let mut parts = pair.split(|&byte| byte == b'=');
            let (key, value) = (parts.next(), parts.next());
            let field = match key {
                Some(b"count") => &mut values.count,
                Some(b"bytes") => &mut values.bytes,
                Some(b"countHardLimit") => &mut values.count_hard,
                Some(b"byteHardLimit") => &mut values.bytes_hard,
                _ => continue,
            };
            *field = value
                .and_then(|value| std::str::from_utf8(value).ok())
                .and_then(|value| value.parse().ok())
                .unwrap_or(-1);
        }
        values
    }

    /// Formats the values as Apache ZooKeeper does. The `=` before the hard limits makes older
    /// parsers stop there.
    #[must_use]
    pub(crate) fn to_text(self) -> String {
        let mut text = format!("count={},bytes={}", self.count, self.bytes);
        if self.bytes_hard != -1 || self.count_hard != -1 {
            text.push('=');
        }
        for (key, value) in [
            ("byteHardLimit", self.bytes_hard),
            ("countHardLimit", self.count_hard),
        ] {
            if value != -1 {
                write!(text, ";{key}={value}").expect("writing to a String cannot fail");
            }
        }
        text
    }
}

/// Limits and usage of the quota that applies to a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Root of the subtree that the quota covers.
    pub path: String,
    /// The configured limits.
    pub limits: QuotaValues,
    /// The usage according to the stats znode, or [`QuotaValues::NONE`] if that is missing.
    pub used: QuotaValues,
}

/// Set of the paths that have a quota, that is, a `zookeeper_limits` znode.
#[derive(Debug, Default)]
pub(super) struct QuotaPaths {
    paths: HashSet<Box<str>>,
    lengths: PathLengths,
}

impl QuotaPaths {
    fn insert(&mut self, path: &str) {
        if self.paths.insert(path.into()) {
            self.lengths.add(path.len());
        }
    }

    fn remove(&mut self, path: &str) {
        if self.paths.remove(path) {
            self.lengths.remove(path.len());
        }
    }

    /// Returns `path` if it has a quota, or else its nearest ancestor with one.
    #[inline]
    fn nearest<'a>(&self, path: &'a str) -> Option<&'a str> {
        if self.paths.is_empty() {
            return None;
        }
        let mut candidates = std::iter::once(path).chain(self.lengths.ancestors(path));
        candidates.find(|candidate| self.paths.contains(*candidate))
    }
}

/// Returns the path that the quota znode `name` under `parent` refers to, if `name` is `wanted`.
///
/// A quota znode directly under `/zookeeper/quota` refers to nothing. It stops request processing
/// in Apache ZooKeeper; here it is an ordinary znode.
fn path_limited_by_node<'a>(parent: &'a str, name: &str, wanted: &str) -> Option<&'a str> {
    let target = parent.strip_prefix(path::QUOTA)?;
    (name == wanted && target.starts_with('/')).then_some(target)
}

impl DataTree {
    /// Returns the quota that applies to `path`: its own, or that of its nearest ancestor with one.
    #[must_use]
    pub fn quota(&self, path: &str) -> Option<Quota> {
        let top = self.quotas.nearest(path)?;
        let values = |name| {
            self.arena
                .lookup(&format!("{}{top}/{name}", path::QUOTA))
                .and_then(|id| self.arena.data(id))
                .map_or(QuotaValues::NONE, QuotaValues::parse)
        };
        Some(Quota {
            path: top.to_owned(),
            limits: values(LIMITS),
            used: values(STATS),
        })
    }

    /// Returns all quotas, sorted by path.
    #[must_use]
    pub fn quotas(&self) -> Vec<Quota> {
        let mut quotas: Vec<Quota> = self
            .quotas
            .paths
            .iter()
            .filter_map(|top| self.quota(top))
            .collect();
        quotas.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        quotas
    }

    /// Updates quotas after a znode was created: registers a new limit, computes a new stats znode,
    /// and adds the znode to the usage.
    pub(super) fn update_quotas_on_create(
        &mut self,
        parent: &str,
        name: &str,
        path: &str,
        bytes: i64,
    ) {
        if let Some(target) = path_limited_by_node(parent, name, LIMITS) {
            self.quotas.insert(target);
        }
        if let Some(target) = path_limited_by_node(parent, name, STATS) {
            self.recompute_usage(target);
        }
        self.add_quota_usage(path, 1, bytes);
    }

    /// Updates quotas after a znode was deleted.
    pub(super) fn update_quotas_on_delete(
        &mut self,
        parent: &str,
        name: &str,
        path: &str,
        bytes: i64,
    ) {
        if let Some(target) = path_limited_by_node(parent, name, LIMITS) {
            self.quotas.remove(target);
        }
        self.add_quota_usage(path, -1, -bytes);
    }

    /// Adds `count` znodes and `bytes` bytes to the usage of the quota that applies to `path`.
    pub(super) fn add_quota_usage(&mut self, path: &str, count: i64, bytes: i64) {
        let Some(top) = self.quotas.nearest(path) else {
            return;
        };
        let Some(stats) = self.arena.lookup(&format!("{}{top}/{STATS}", path::QUOTA)) else {
            return;
        };
        let mut values = QuotaValues::parse(self.arena.data(stats).unwrap_or_default());
        values.count = values.count.wrapping_add(count);
        values.bytes = values.bytes.wrapping_add(bytes);
        self.write_stats(stats, &values);
    }

    /// Recomputes the usage of a subtree and writes it to its stats znode, if there is one.
    fn recompute_usage(&mut self, target: &str) {
        let Some(stats) = self
            .arena
            .lookup(&format!("{}{target}/{STATS}", path::QUOTA))
        else {
            return;
        };
        let (mut count, mut bytes) = (0, 0);
        if let Some(top) = self.arena.lookup(target) {
            self.arena.for_each_in_subtree(top, |arena, id| {
                count += 1;
                bytes += arena.data(id).map_or(0, |data| data.len() as i64);
            });
        }
        let values = QuotaValues {
            count,
            bytes,
            ..QuotaValues::NONE
        };
        self.write_stats(stats, &values);
    }

    /// Writes a stats znode. It is excluded from the digest, so the digest needs no update.
    fn write_stats(&mut self, stats: NodeId, values: &QuotaValues) {
        self.preserve(stats);
        self.arena
            .set_data(stats, Some(values.to_text().as_bytes()));
    }

    /// Finds all quotas after loading and recomputes their usage, because the statistics in a fuzzy
    /// snapshot may not match its znodes.
    pub(super) fn rebuild_quotas_after_load(&mut self) {
        self.quotas = QuotaPaths::default();
        let Some(top) = self.arena.lookup(path::QUOTA) else {
            return;
        };
        let mut targets = Vec::new();
        self.arena.for_each_in_subtree(top, |arena, id| {
            if arena.get(id).first_child == NONE && arena.name(id) == LIMITS {
                let mut path = String::new();
                arena.push_path(id, &mut path);
                let parent = path::parent(&path).unwrap_or_default();
                targets.extend(path_limited_by_node(parent, LIMITS, LIMITS).map(str::to_owned));
            }
        });
        for target in targets {
            self.recompute_usage(&target);
            self.quotas.insert(&target);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{create, delete, set_data};
    use super::*;
    use crate::tree::{SnapshotCursor, SnapshotLoader};

    #[test]
    fn text_format_matches_apache() {
        for (text, figures) in [
            ("count=1,bytes=2", [1, 2, -1, -1]),
            ("count=-1,bytes=2=;byteHardLimit=3", [-1, 2, -1, 3]),
            (
                "count=1,bytes=2=;byteHardLimit=3;countHardLimit=4",
                [1, 2, 4, 3],
            ),
        ] {
            let [count, bytes, count_hard, bytes_hard] = figures;
            let figures = QuotaValues {
                count,
                bytes,
                count_hard,
                bytes_hard,
            };
            assert_eq!(QuotaValues::parse(text.as_bytes()), figures, "{text}");
            assert_eq!(figures.to_text(), text);
        }
        for text in ["", "count", "count=,,;;bytes=x", "\u{ff}=;=;", "count="] {
            assert_eq!(
                QuotaValues::parse(text.as_bytes()),
                QuotaValues::NONE,
                "{text}"
            );
        }
    }

    fn tree_with_quota() -> DataTree {
        let mut tree = DataTree::new();
        for path in ["/q", "/q/a", "/other", "/zookeeper/quota/q"] {
            create(&mut tree, path, b"12345");
        }
        create(
            &mut tree,
            "/zookeeper/quota/q/zookeeper_limits",
            b"count=9,bytes=90",
        );
        create(
            &mut tree,
            "/zookeeper/quota/q/zookeeper_stats",
            b"count=0,bytes=0",
        );
        tree
    }

    fn used(tree: &DataTree) -> &[u8] {
        let stats = tree.node("/zookeeper/quota/q/zookeeper_stats").unwrap();
        let stat = stats.stat();
        assert_eq!(
            (stat.version, stat.mzxid),
            (0, stat.czxid),
            "updating the usage does not change the Stat"
        );
        stats.data().unwrap()
    }

    #[test]
    fn statistics_follow_the_subtree() {
        let mut tree = tree_with_quota();
        assert_eq!(used(&tree), b"count=2,bytes=10");
        create(&mut tree, "/q/a/b", b"123");
        create(&mut tree, "/qq", b"not below");
        assert_eq!(used(&tree), b"count=3,bytes=13");
        set_data(&mut tree, "/q", b"");
        set_data(&mut tree, "/other", b"");
        assert_eq!(used(&tree), b"count=3,bytes=8");
        delete(&mut tree, "/q/a/b");
        assert_eq!(used(&tree), b"count=2,bytes=5");
        let quota = tree.quota("/q/a/anything").unwrap();
        assert_eq!(
            (&*quota.path, quota.limits.count, quota.used.bytes),
            ("/q", 9, 5)
        );
        assert_eq!(tree.quota("/qq"), None);
        delete(&mut tree, "/zookeeper/quota/q/zookeeper_limits");
        assert_eq!(tree.quota("/q"), None);
        create(&mut tree, "/q/c", b"123");
        assert_eq!(used(&tree), b"count=2,bytes=5");
    }

    #[test]
    fn deepest_quota_applies() {
        let mut tree = tree_with_quota();
        create(&mut tree, "/zookeeper/quota/q/a", b"");
        create(
            &mut tree,
            "/zookeeper/quota/q/a/zookeeper_limits",
            b"count=1",
        );
        create(&mut tree, "/q/a/b", b"123");
        assert_eq!(
            used(&tree),
            b"count=2,bytes=10",
            "the znode counts toward the quota of /q/a"
        );
        let quota = tree.quota("/q/a/b").unwrap();
        assert_eq!((&*quota.path, quota.used), ("/q/a", QuotaValues::NONE));
    }

    #[test]
    fn loading_finds_and_measures_quotas() {
        let mut tree = tree_with_quota();
        // Simulate a fuzzy snapshot whose statistics do not match its znodes.
        let stats = tree.arena.lookup("/zookeeper/quota/q/zookeeper_stats");
        tree.arena
            .set_data(stats.unwrap(), Some(b"count=77,bytes=7"));
        let mut body = vec![];
        assert!(SnapshotCursor::new().next_chunk(&tree, &mut body, usize::MAX));
        let mut loader = SnapshotLoader::new();
        assert!(loader.feed(&body).unwrap().done);
        let mut tree = loader.finish().unwrap();
        assert_eq!(used(&tree), b"count=2,bytes=10");
        create(&mut tree, "/q/z", b"1");
        assert_eq!(used(&tree), b"count=3,bytes=11");
    }

    /// Each of these znodes stops request processing in Apache ZooKeeper. zkd rejects such
    /// requests, but a transaction log may still contain them.
    #[test]
    fn misplaced_quota_znodes_are_ordinary_znodes() {
        let mut tree = DataTree::new();
        create(&mut tree, "/zookeeper/quota/zookeeper_limits", b"count=1");
        create(&mut tree, "/zookeeper/quota/zookeeper_stats", b"");
        create(&mut tree, "/zookeeper/zookeeper_limits", b"");
        create(&mut tree, "/zookeeper/quotax", b"");
        create(&mut tree, "/zookeeper/quotax/zookeeper_limits", b"");
        create(&mut tree, "/a", b"1");
        assert_eq!(tree.quota("/a"), None);
        delete(&mut tree, "/zookeeper/quota/zookeeper_limits");
        delete(&mut tree, "/zookeeper/zookeeper_limits");
        delete(&mut tree, "/zookeeper/quotax/zookeeper_limits");
        delete(&mut tree, "/zookeeper/quota");
        create(&mut tree, "/b", b"1");
    }

    #[test]
    fn tolerates_invalid_limits_and_missing_stats() {
        let mut tree = DataTree::new();
        create(&mut tree, "/zookeeper/quota/a", b"");
        create(
            &mut tree,
            "/zookeeper/quota/a/zookeeper_limits",
            b"\xff\xfe=count",
        );
        create(&mut tree, "/a", b"123");
        let quota = tree.quota("/a").unwrap();
        assert_eq!(
            (quota.limits, quota.used),
            (QuotaValues::NONE, QuotaValues::NONE)
        );
        create(&mut tree, "/zookeeper/quota/a/zookeeper_stats", b"nonsense");
        assert_eq!(tree.quota("/a").unwrap().used.count, 1);
        set_data(&mut tree, "/zookeeper/quota/a/zookeeper_stats", b"nonsense");
        create(&mut tree, "/a/b", b"123");
        assert_eq!(tree.quota("/a").unwrap().used.count, 0);
    }
}
