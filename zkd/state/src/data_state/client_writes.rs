//! Finds out whether another data tree has descended from this server's, without relying on zxids.
//!
//! A standalone server issues zxids that an ensemble, or another standalone server, may issue too.
//! The times and versions in the Stats distinguish such histories.

use zkd_proto::ids::Zxid;
use zkd_proto::record::data::{Acl, Stat};

use crate::tree::DataTree;

/// Number of oldest and of newest changed znodes that are compared. The oldest are the likeliest to
/// prove a common history, and the newest to show where it ends.
pub(super) const SAMPLE_ZNODES: usize = 2048;

/// Returns true if no client has ever changed the tree. Sessions do not count.
pub fn has_no_client_changes(tree: &DataTree) -> bool {
    let is_unchanged = |path| {
        let stat = tree.node(path).map(|node| node.stat());
        stat.is_none_or(|stat| last_change(&stat) <= Zxid::ZERO && stat.aversion <= 0)
    };
    // Servers write the data of this znode, but only clients set its ACL.
    let config_acl_version = |tree: &DataTree| {
        tree.node("/zookeeper/config")
            .map(|node| node.stat().aversion)
    };
    let is_like = |new: DataTree| {
        tree.node_count() <= new.node_count()
            && config_acl_version(tree) <= config_acl_version(&new)
    };
    ["/", "/zookeeper", "/zookeeper/quota"]
        .into_iter()
        .all(is_unchanged)
        && is_like(DataTree::new())
}

fn last_change(stat: &Stat) -> Zxid {
    stat.mzxid.max(stat.pzxid)
}

/// Sample of the znodes that clients have changed after some zxid.
#[derive(Clone, Debug)]
pub struct ClientWrites {
    since: Zxid,
    last: Zxid,
    digest: i64,
    /// Sorted by path.
    znodes: Vec<(String, Stat)>,
    /// The ACLs that clients have set, if no znode shows the time of a write. They are weaker proof
    /// of a common history, because two histories can set the same ACL.
    acls: Vec<ChangedAcl>,
}

/// An ACL that a client has set.
#[derive(Clone, Debug)]
struct ChangedAcl {
    path: String,
    version: i32,
    entries: Vec<Acl>,
}

impl ChangedAcl {
    fn read(tree: &DataTree, path: &str) -> Option<Self> {
        let node = tree.node(path)?;
        Some(Self {
            path: path.to_owned(),
            version: node.stat().aversion,
            entries: node.acl().to_vec(),
        })
    }

    fn is_in(&self, tree: &DataTree) -> bool {
        Self::read(tree, &self.path)
            .is_some_and(|theirs| theirs.version == self.version && theirs.entries == self.entries)
    }
}

impl ClientWrites {
    /// Returns the tree's digest, combined with the ACL versions of the znodes that it leaves out.
    pub fn fingerprint(tree: &DataTree) -> i64 {
        let nodes = ["/zookeeper/config", "/zookeeper/quota"].map(|path| tree.node(path));
        let versions = nodes
            .into_iter()
            .flatten()
            .map(|node| node.stat().aversion.into());
        versions.fold(tree.digest(), i64::wrapping_add)
    }

    /// Collects the changes after `since`, when the tree had the [`Self::fingerprint`] `then`.
    pub fn collect(tree: &DataTree, since: Zxid, then: Option<i64>) -> Self {
        // A change of an ACL leaves no zxid.
        let may_have_new_acls = then != Some(Self::fingerprint(tree));

        let mut znodes = Vec::new();
        for (path, node) in tree.znodes() {
            let stat = node.stat();
            let is_written_by_server = path == "/zookeeper/config"
                || path.starts_with("/zookeeper/quota/") && path.ends_with("/zookeeper_stats");
            if !is_written_by_server
                && (last_change(&stat) > since || may_have_new_acls && stat.aversion > 0)
            {
                znodes.push((path, stat));
            }

            // Keep only the oldest and the newest changes.
            if znodes.len() == 4 * SAMPLE_ZNODES {
                znodes.sort_by_key(|(_, stat)| last_change(stat));
                znodes.drain(SAMPLE_ZNODES..3 * SAMPLE_ZNODES);
            }
        }

        znodes.sort_unstable_by(|a, b| a.0.cmp(&b.0));

        let has_timed_write = znodes.iter().any(|(_, stat)| stat.mzxid > since);
        let with_acl = znodes
            .iter()
            .filter(|(_, stat)| stat.aversion > 0 && !has_timed_write);
        let acls = with_acl.filter_map(|(path, _)| ChangedAcl::read(tree, path));
        Self {
            acls: acls.collect(),
            since,
            last: tree.last_processed_zxid(),
            digest: tree.digest(),
            znodes,
        }
    }

    /// Returns true if no znode is listed as changed.
    pub fn is_empty(&self) -> bool {
        self.znodes.is_empty()
    }

    /// Returns true if `theirs` shows one of the writes, and has kept or overwritten all others. If
    /// every write is overwritten, nothing proves that it ever had them.
    pub(super) fn are_in(&self, theirs: &DataTree) -> bool {
        let is_shown = |(path, ours): &(String, Stat)| {
            theirs
                .node(path)
                .map(|node| node.stat())
                .is_some_and(|stat| {
                    ours.czxid > self.since && (stat.czxid, stat.ctime) == (ours.czxid, ours.ctime)
                        || ours.mzxid > self.since
                            && (stat.mzxid, stat.mtime) == (ours.mzxid, ours.mtime)
                })
        };
        let is_related = self.digest == theirs.digest()
            || self.znodes.iter().any(is_shown)
            || self.acls.iter().any(|acl| acl.is_in(theirs));
        self.znodes
            .iter()
            .all(|(path, ours)| is_related && self.may_descend(theirs, path, ours))
    }

    /// Returns true if a child of their znode may have been deleted after this history.
    fn may_have_lost_child(&self, path: &str, theirs: &Stat) -> bool {
        // A create raises both counters, so only a delete changes their difference.
        let deletes = |stat: &Stat| (stat.czxid, stat.cversion.wrapping_sub(stat.num_children));
        let ours = self.znodes.binary_search_by(|it| it.0.as_str().cmp(path));
        theirs.pzxid > self.last
            && !ours.is_ok_and(|at| deletes(&self.znodes[at].1) == deletes(theirs))
    }

    /// Returns true if transactions after this history could have turned `ours` into their znode.
    fn may_descend(&self, theirs: &DataTree, path: &str, ours: &Stat) -> bool {
        let Some(node) = theirs.node(path) else {
            let mut ancestors = path.rmatch_indices('/').map(|(at, _)| &path[..at.max(1)]);
            let nearest = ancestors.find_map(|it| Some((it, theirs.node(it)?.stat())));
            return nearest.is_some_and(|(path, stat)| self.may_have_lost_child(path, &stat));
        };
        let stat = node.stat();
        if (stat.czxid, stat.ctime) != (ours.czxid, ours.ctime) {
            return stat.czxid > self.last;
        }
        let has_data = (stat.mzxid, stat.mtime) == (ours.mzxid, ours.mtime)
            || stat.mzxid > self.last && stat.version > ours.version;
        let is_later_child = |name: &&str| {
            let child = theirs.node(&format!("{}/{name}", path.trim_end_matches('/')));
            child.is_some_and(|child| child.stat().czxid > self.last)
        };
        let child_changes = usize::try_from(stat.cversion.wrapping_sub(ours.cversion)).unwrap_or(0);
        let has_children = (stat.pzxid, stat.cversion) == (ours.pzxid, ours.cversion)
            || stat.pzxid > self.last
                && child_changes >= node.children().filter(is_later_child).count().max(1);
        has_data && has_children && stat.aversion >= ours.aversion
    }
}
