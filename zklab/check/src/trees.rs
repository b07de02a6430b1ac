//! Copies of the servers' data trees: their digests, and the first difference between two.
//!
//! The digest is computed as on the servers: the sum of one CRC-32 per znode over its path, data
//! and `Stat`. A copy is consistent only if all responses have the same zxid, meaning that nothing
//! was written during the read.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use zkd_proto::ids::Zxid;
use zkd_proto::record::data::{Stat, StatPersisted};
use zkd_state::tree::digest::node_digest;

/// A znode as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Znode {
    /// The znode's data.
    pub data: Option<Bytes>,
    /// The znode's metadata.
    pub stat: Stat,
}

/// Copy of a server's data tree, read through the client protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeCopy {
    /// Zxid of the first response.
    pub from: Zxid,
    /// Zxid of the last response. Equals `from` if nothing was written during the read.
    pub to: Zxid,
    /// The znodes by path.
    pub znodes: BTreeMap<String, Znode>,
}

/// Way in which a znode differs between two trees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the first tree has the znode. Holds the owning session if it is ephemeral.
    OnlyFirst(Option<String>),
    /// Only the second tree has the znode. Holds the owning session if it is ephemeral.
    OnlySecond(Option<String>),
    /// The data differs.
    Data,
    /// A `Stat` field differs. Holds the field's name and both values.
    Stat(&'static str, i64, i64),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = |owner: &Option<String>| {
            let owner = owner.as_ref();
            owner.map_or(String::new(), |session| format!(", owner {session}"))
        };
        match self {
            Self::OnlyFirst(of) => write!(f, "exists only on the first{}", owner(of)),
            Self::OnlySecond(of) => write!(f, "exists only on the second{}", owner(of)),
            Self::Data => f.write_str("different data"),
            Self::Stat(name, one, two) => write!(f, "different {name}: {one:#x} and {two:#x}"),
        }
    }
}

impl TreeCopy {
    /// Adds a znode. Release builds optimize this crate, but not the one that reads the trees.
    #[doc(hidden)]
    pub fn insert(&mut self, path: String, znode: Znode) {
        self.znodes.insert(path, znode);
    }

    /// Returns true if nothing was written while the tree was read.
    #[must_use]
    pub fn was_unchanged_during_read(&self) -> bool {
        self.from == self.to
    }

    /// Returns the tree's digest. Znodes below `/zookeeper` are excluded.
    #[must_use]
    pub fn digest(&self) -> i64 {
        self.znodes
            .iter()
            .map(|(path, znode)| {
                let data = znode.data.as_deref();
                node_digest(path, data, &to_persisted(&znode.stat))
            })
            .fold(0, i64::wrapping_add)
    }

    /// Returns a znode as if the tree lacked `/zookeeper/config`, which Apache 3.4 does not have.
    fn comparable(&self, path: &str) -> Option<Znode> {
        let mut znode = self.znodes.get(path)?.clone();
        if path == "/zookeeper" && self.znodes.contains_key("/zookeeper/config") {
            znode.stat.num_children -= 1;
            znode.stat.cversion = znode.stat.cversion.wrapping_add(1);
        }
        Some(znode)
    }

    /// Returns the first path, in sorted order, at which the trees differ, and how they differ.
    #[must_use]
    pub fn first_difference(&self, other: &Self) -> Option<(String, Difference)> {
        if self.znodes == other.znodes {
            return None;
        }

        let is_compared = |path: &&String| !path.starts_with("/zookeeper/");
        let mut paths: Vec<&String> = self.znodes.keys().chain(other.znodes.keys()).collect();
        paths.retain(is_compared);
        paths.sort_unstable();
        paths.dedup();

        // A parent's `Stat` also differs if its children do, so prefer the descendant as the cause.
        let mut first: Option<(String, Difference)> = None;
        for path in paths {
            let ours = self.comparable(path);
            let theirs = other.comparable(path);
            let Some(found) = difference(ours.as_ref(), theirs.as_ref()) else {
                continue;
            };

            let is_below = |parent: &str| parent == "/" || path.starts_with(&format!("{parent}/"));
            if let Some((parent, _)) = &first
                && !is_below(parent)
            {
                break;
            }

            let may_be_due_to_child = matches!(
                found,
                Difference::Stat("pzxid" | "cversion" | "numChildren", ..)
            );
            first = Some((path.clone(), found));
            if !may_be_due_to_child {
                break;
            }
        }
        first
    }
}

fn difference(first: Option<&Znode>, second: Option<&Znode>) -> Option<Difference> {
    let owner = |znode: &Znode| {
        let owner = znode.stat.ephemeral_owner;
        (owner.0 != 0).then(|| owner.to_string())
    };
    let (first, second) = match (first, second) {
        (Some(first), Some(second)) => (first, second),
        (Some(first), None) => return Some(Difference::OnlyFirst(owner(first))),
        (None, Some(second)) => return Some(Difference::OnlySecond(owner(second))),
        (None, None) => return None,
    };

    if first.data != second.data {
        return Some(Difference::Data);
    }

    let numbers = |stat: &Stat| {
        [
            ("czxid", stat.czxid.0),
            ("mzxid", stat.mzxid.0),
            ("ctime", stat.ctime),
            ("mtime", stat.mtime),
            ("version", i64::from(stat.version)),
            ("aversion", i64::from(stat.aversion)),
            ("ephemeralOwner", stat.ephemeral_owner.0),
            ("cversion", i64::from(stat.cversion)),
            ("pzxid", stat.pzxid.0),
            ("numChildren", i64::from(stat.num_children)),
        ]
    };
    numbers(&first.stat)
        .into_iter()
        .zip(numbers(&second.stat))
        .find(|((_, first), (_, second))| first != second)
        .map(|((name, first), (_, second))| Difference::Stat(name, first, second))
}

/// Converts a `Stat` to its persisted form. The cversion that clients see is twice the number of
/// child creations minus the current number of children.
fn to_persisted(stat: &Stat) -> StatPersisted {
    StatPersisted {
        czxid: stat.czxid,
        mzxid: stat.mzxid,
        ctime: stat.ctime,
        mtime: stat.mtime,
        version: stat.version,
        cversion: stat.cversion.wrapping_add(stat.num_children) / 2,
        aversion: stat.aversion,
        ephemeral_owner: stat.ephemeral_owner.0,
        pzxid: stat.pzxid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(znodes: &[(&str, &'static str, i64)]) -> TreeCopy {
        let znode = |data: &'static str, pzxid: i64| Znode {
            data: Some(Bytes::from_static(data.as_bytes())),
            stat: Stat {
                pzxid: Zxid(pzxid),
                ..Stat::default()
            },
        };
        let znodes = znodes
            .iter()
            .map(|(path, data, pzxid)| ((*path).to_owned(), znode(data, *pzxid)));
        TreeCopy {
            from: Zxid(9),
            to: Zxid(9),
            znodes: znodes.collect(),
        }
    }

    #[test]
    fn system_znode_may_differ_only_by_its_config_child() {
        let mut new = tree(&[("/zookeeper", "", 0), ("/zookeeper/config", "", 0)]);
        let stat = &mut new.znodes.get_mut("/zookeeper").unwrap().stat;
        stat.num_children += 1;
        stat.cversion -= 1;
        for (data, pzxid, differs) in [("", 0, false), ("x", 0, true), ("", 1, true)] {
            let old = tree(&[("/zookeeper", data, pzxid)]);
            assert_eq!(new.first_difference(&old).is_some(), differs);
        }
    }

    #[test]
    fn reports_differing_child_rather_than_its_parent() {
        let one = tree(&[("/", "", 7), ("/a", "", 7), ("/a/x", "1", 0), ("/b", "", 0)]);
        assert_eq!(one.first_difference(&one), None);
        let without = tree(&[("/", "", 7), ("/a", "", 8), ("/b", "", 0)]);
        let (path, what) = one.first_difference(&without).unwrap();
        assert_eq!((path.as_str(), what), ("/a/x", Difference::OnlyFirst(None)));
        let other = tree(&[("/", "", 7), ("/a", "", 7), ("/a/x", "2", 0), ("/b", "", 0)]);
        let (path, what) = one.first_difference(&other).unwrap();
        assert_eq!((path.as_str(), what), ("/a/x", Difference::Data));
        assert_ne!(one.digest(), other.digest());
        // Only the parent differs, and none of its descendants.
        let parent = tree(&[("/", "", 7), ("/a", "", 8), ("/a/x", "1", 0), ("/b", "", 0)]);
        let (path, what) = one.first_difference(&parent).unwrap();
        assert_eq!(
            (path.as_str(), what.to_string().as_str()),
            ("/a", "different pzxid: 0x7 and 0x8")
        );
        // Znodes below /zookeeper are ignored.
        let mut with_quota = one.clone();
        with_quota
            .znodes
            .insert("/zookeeper/quota".to_owned(), one.znodes["/b"].clone());
        assert_eq!(
            (one.first_difference(&with_quota), with_quota.digest()),
            (None, one.digest())
        );
    }
}
