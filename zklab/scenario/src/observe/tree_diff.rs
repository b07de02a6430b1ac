//! Finds the znodes in which the servers' data trees differ. The trees are read through client
//! sessions and compared with the most common one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use zklab_base::event::HexZxid;
use zklab_check::trees::{Difference, TreeCopy};
use zklab_ensemble::cluster::status::{NodeState, NodeStatus, Status};
use zklab_ensemble::observe::tree_readers::TreeReaders;
use zklab_net::probe::login::Login;

use crate::artifacts::facts::TreeComparison;

/// Time for which a server may send nothing. A JVM with much data pauses for seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of attempts to read all trees while no client writes.
const READ_ATTEMPTS: usize = 5;

/// Returns one witness line for each deviating server: the first znode in which its tree differs
/// from the most common tree. Empty if the trees cannot be read without concurrent writes, which
/// would show up as differences.
pub(crate) async fn find_differences(status: &Status, root: &str, login: &Login) -> Vec<Value> {
    for _ in 0..READ_ATTEMPTS {
        let trees = read_trees(status, root, login).await.unwrap_or_default();
        if all_read_at_same_zxid(&trees) {
            return first_difference_lines(&trees);
        }
    }
    Vec::new()
}

/// Returns true if all trees were read at the same zxid.
fn all_read_at_same_zxid(trees: &[(String, TreeCopy)]) -> bool {
    let zxid = trees.first().map(|(_, tree)| tree.to);
    let is_stable =
        |(_, tree): &(String, TreeCopy)| tree.was_unchanged_during_read() && Some(tree.to) == zxid;
    zxid.is_some() && trees.iter().all(is_stable)
}

/// Compares the trees by reading `root` and its descendants, for ensembles in which some servers
/// (Apache's) report no digest. Returns `None` if a tree is still changing.
pub(crate) async fn compare_by_reading(
    status: &Status,
    root: &str,
    login: &Login,
) -> Option<TreeComparison> {
    match read_trees(status, root, login).await {
        Ok(trees) => compare_read_trees(trees),
        Err(why) => Some(TreeComparison::Unreadable(why)),
    }
}

fn compare_read_trees(mut trees: Vec<(String, TreeCopy)>) -> Option<TreeComparison> {
    let zxid = trees.first()?.1.to;
    if !all_read_at_same_zxid(&trees) {
        return None;
    }
    sort_majority_first(&mut trees, |(_, tree)| Some(tree.digest().to_string()));
    let znodes = first_difference_lines(&trees);
    if znodes.is_empty() {
        return Some(TreeComparison::Equal(HexZxid(zxid.0), trees.len()));
    }
    let digests = trees
        .iter()
        .map(|(name, tree)| format!("{name} {:016x}", tree.digest()));
    Some(TreeComparison::Different(
        HexZxid(zxid.0),
        digests.collect(),
        znodes,
    ))
}

/// Reads the tree of each serving node, with the node's name. Nodes with the most common digest
/// come first.
async fn read_trees(
    status: &Status,
    root: &str,
    login: &Login,
) -> Result<Vec<(String, TreeCopy)>, String> {
    let serving = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving);
    let mut nodes: Vec<(&NodeStatus, SocketAddr)> = serving
        .filter_map(|node| Some((node, node.addr.parse().ok()?)))
        .collect();
    sort_majority_first(&mut nodes, |(node, _)| {
        node.digest.as_ref().map(|digest| digest.value.clone())
    });

    let addresses: Vec<SocketAddr> = nodes.iter().map(|(_, address)| *address).collect();
    let describe = |(index, error): (usize, _)| {
        format!(
            "failed to read the data tree of {}: {error}",
            nodes[index].0.id
        )
    };

    let readers = TreeReaders::open_as(&addresses, REQUEST_TIMEOUT, login).await;
    let mut readers = readers.map_err(describe)?;
    for (index, (node, _)) in nodes.iter().enumerate() {
        readers.set_method(index, node.read_method());
    }
    let trees = readers.read_subtree(root).await;
    readers.close().await;

    let names = nodes.iter().map(|(node, _)| node.id.to_string());
    Ok(names.zip(trees.map_err(describe)?).collect())
}

/// Sorts the nodes with the most common digest to the front.
fn sort_majority_first<T>(nodes: &mut Vec<T>, digest: impl Fn(&T) -> Option<String>) {
    let mut digested = Vec::from_iter(nodes.drain(..).map(|node| (digest(&node), node)));
    let mut counts: BTreeMap<Option<String>, usize> = BTreeMap::new();
    for (digest, _) in &digested {
        *counts.entry(digest.clone()).or_default() += 1;
    }

    digested.sort_by_key(|(digest, _)| std::cmp::Reverse(counts[digest]));
    nodes.extend(digested.into_iter().map(|(_, node)| node));
}

/// Finds a znode to which the same transaction has given different data. A missing transaction
/// cannot cause that, so it must not hide behind an earlier difference.
fn first_altered(tree: &TreeCopy, reference: &TreeCopy) -> Option<(String, Difference)> {
    tree.znodes.iter().find_map(|(path, one)| {
        let two = reference
            .znodes
            .get(path)
            .filter(|_| !path.starts_with("/zookeeper/"))?;
        (one.stat.mzxid == two.stat.mzxid && one.data != two.data)
            .then(|| (path.clone(), Difference::Data))
    })
}

fn first_difference_lines(trees: &[(String, TreeCopy)]) -> Vec<Value> {
    let Some(((reference_name, reference), others)) = trees.split_first() else {
        return Vec::new();
    };

    let found = others.iter().filter_map(|(name, tree)| {
        let first = tree.first_difference(reference)?;
        let altered = first_altered(tree, reference);
        let is_altered = altered.is_some();
        let (path, what) = altered.unwrap_or(first);
        let (description, is_creation_field) = match what {
            Difference::OnlyFirst(_) => (
                format!("exists on {name} but not on {reference_name}"),
                false,
            ),
            Difference::OnlySecond(_) => (
                format!("exists on {reference_name} but not on {name}"),
                false,
            ),
            Difference::Data => (
                format!("its data on {name} differs from that on {reference_name}"),
                false,
            ),
            Difference::Stat(number, here, there) => (
                format!("its {number} is {here:#x} on {name} and {there:#x} on {reference_name}"),
                matches!(number, "ctime" | "czxid"),
            ),
        };

        let znode = tree
            .znodes
            .get(&path)
            .or_else(|| reference.znodes.get(&path))?;
        let zxid = if is_creation_field {
            znode.stat.czxid
        } else {
            znode.stat.mzxid
        };

        let mut line = json!({"k": "znode", "node": name, "than": reference_name, "path": path,
            "differs": description, "z": zxid.to_string()});
        if is_altered {
            line["altered"] = true.into();
        }
        Some(line)
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use zkd_proto::ids::Zxid;
    use zkd_proto::record::data::Stat;
    use zklab_check::trees::Znode;

    use super::*;

    #[test]
    fn trees_are_compared_with_majority() {
        let tree = |data: &'static str, ctime: i64| TreeCopy {
            from: Zxid(9),
            to: Zxid(9),
            znodes: BTreeMap::from([(
                "/a".to_owned(),
                Znode {
                    data: Some(Bytes::from_static(data.as_bytes())),
                    stat: Stat {
                        czxid: Zxid(3),
                        mzxid: Zxid(7),
                        ctime,
                        ..Stat::default()
                    },
                },
            )]),
        };
        let mut trees = vec![
            ("n1".to_owned(), tree("x", 5)),
            ("n2".to_owned(), tree("y", 1)),
            ("n3".to_owned(), tree("x", 1)),
            ("n4".to_owned(), tree("x", 1)),
        ];
        sort_majority_first(&mut trees, |(_, tree)| Some(tree.digest().to_string()));
        let found = first_difference_lines(&trees);
        let differences: Vec<(&str, &str, &str)> = found
            .iter()
            .map(|line| {
                let word = |key: &str| line[key].as_str().unwrap();
                (word("node"), word("differs"), word("z"))
            })
            .collect();
        assert_eq!(
            differences,
            [
                ("n1", "its ctime is 0x5 on n1 and 0x1 on n3", "0x3"),
                ("n2", "its data on n2 differs from that on n3", "0x7"),
            ]
        );
        assert_eq!(first_difference_lines(&trees[..2]), [Value::Null; 0]);
        let [three, four, one, two] = trees.try_into().unwrap();
        let alike = compare_read_trees(vec![three.clone(), four.clone()]);
        assert!(matches!(alike, Some(TreeComparison::Equal(HexZxid(9), 2))));
        let different = compare_read_trees(vec![one, three, four]);
        assert!(
            matches!(different, Some(TreeComparison::Different(_, who, znodes)) if who.len() == 3 && znodes.len() == 1)
        );
        let (name, mut tree) = two;
        tree.to = Zxid(10);
        assert!(compare_read_trees(vec![(name, tree.clone()), ("n5".to_owned(), tree)]).is_none());
    }
}
