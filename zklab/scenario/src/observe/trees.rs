//! Compares the servers' data trees: by their digests, or else by reading them.

use zklab_ensemble::cluster::status::{NodeState, Status};
use zklab_net::probe::login::Login;

pub(crate) use super::metadata_diff::MetadataScope;
use super::{metadata_diff, tree_diff};
use crate::artifacts::facts::TreeComparison;

/// Compares the nodes' data trees. Returns `None` unless they are at the same zxid. Reads no
/// znodes but `root` and its descendants.
pub(crate) async fn compare(status: &Status, root: &str, login: &Login) -> Option<TreeComparison> {
    if let [only] = &status.nodes[..] {
        return Some(TreeComparison::Equal(only.zxid?, 1));
    }
    if !all_report_digest(status) {
        return tree_diff::compare_by_reading(status, root, login).await;
    }
    let mut trees = compare_digests(status)?;
    if let TreeComparison::Different(_, _, znodes) = &mut trees {
        *znodes = tree_diff::find_differences(status, root, login).await;
    }
    Some(trees)
}

/// Completes a comparison that has found equal trees by comparing the ACLs and the sessions.
pub(crate) async fn compare_metadata(
    status: &Status,
    trees: TreeComparison,
    scope: &MetadataScope,
) -> TreeComparison {
    let TreeComparison::Equal(zxid, 2..) = trees else {
        return trees;
    };

    let serving = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving);
    let servers =
        Vec::from_iter(serving.filter_map(|node| Some((node.id, node.addr.parse().ok()?))));
    match metadata_diff::find_differences(&servers, scope).await {
        Ok(differences) if differences.is_empty() => trees,
        Ok(differences) => {
            let (texts, lines) = differences
                .into_iter()
                .map(|found| (found.text, found.line))
                .unzip();
            TreeComparison::Different(zxid, texts, lines)
        }
        Err(why) => TreeComparison::Unreadable(why),
    }
}

/// Returns true if every serving node reports a digest of its data tree.
fn all_report_digest(status: &Status) -> bool {
    let mut serving = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving);
    serving.all(|node| node.digest.is_some())
}

/// Compares the reported digests. Returns `None` unless at least two nodes serve and all are at the
/// same zxid.
fn compare_digests(status: &Status) -> Option<TreeComparison> {
    let digests: Vec<_> = status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Serving)
        .filter_map(|node| Some((node.id, node.digest.as_ref()?)))
        .collect();
    let zxid = digests.first()?.1.zxid;
    if digests.len() < 2 || digests.iter().any(|(_, digest)| digest.zxid != zxid) {
        return None;
    }
    let first = &digests[0].1.value;
    Some(
        if digests.iter().all(|(_, digest)| digest.value == *first) {
            TreeComparison::Equal(zxid, digests.len())
        } else {
            let by_node = digests
                .iter()
                .map(|(id, digest)| format!("{id} {}", digest.value));
            TreeComparison::Different(zxid, by_node.collect(), Vec::new())
        },
    )
}
