//! Resolves node selectors: a name such as `n3`, or a role such as `leader`.
//!
//! Roles are resolved from a new probe of the nodes, never from cached state. The supervisor and
//! the command line accept the same selectors.

use super::Ensemble;
use super::status::{NodeStatus, Status};
use crate::event::Role;
use crate::failure::{Exit, Failure, nearest};
use crate::id::{Membership, NodeId};

/// The selectors that choose nodes by role.
pub const ROLES: [&str; 9] = [
    "leader",
    "followers",
    "observers",
    "minority",
    "majority",
    "any",
    "any-follower",
    "not-leader",
    "all",
];

/// Returns true if the text is a valid node selector for some lab.
#[must_use]
pub fn is_node_word(word: &str) -> bool {
    ROLES.contains(&word) || word.parse::<NodeId>().is_ok() || indexed(word).is_some()
}

/// Splits arguments at commas into single selectors: `n1,n2 leader` yields three.
pub fn split(words: &[String]) -> impl Iterator<Item = &str> {
    let words = words.iter().flat_map(|word| word.split(','));
    words.map(str::trim)
}

/// Parses an indexed role such as `follower[1]` (the second follower by id) or `observer[0]`.
fn indexed(word: &str) -> Option<(Role, usize)> {
    let (role, index) = word.strip_suffix(']')?.split_once('[')?;
    let role = match role {
        "follower" | "followers" => Role::Follower,
        "observer" | "observers" => Role::Observer,
        _ => return None,
    };
    Some((role, index.parse().ok()?))
}

/// Returns the nodes that the selectors match, without duplicates, in the order given.
///
/// # Errors
/// Fails if a selector is unknown, or matches no node at present (such as `leader` during an
/// election).
pub fn nodes(now: &Status, words: &[String]) -> Result<Vec<NodeId>, Failure> {
    let mut chosen = Vec::new();
    for word in split(words) {
        for id in one_word(now, word)? {
            if !chosen.contains(&id) {
                chosen.push(id);
            }
        }
    }
    Ok(chosen)
}

fn one_word(now: &Status, word: &str) -> Result<Vec<NodeId>, Failure> {
    let with = |keep: &dyn Fn(&NodeStatus) -> bool| {
        now.nodes.iter().filter(|n| keep(n)).map(|n| n.id).collect()
    };
    let role_is = |role| move |node: &NodeStatus| node.role == Some(role);
    let running = |node: &NodeStatus| node.pid.is_some();
    let leads = |node: &NodeStatus| now.leader == Some(node.id);
    if let Some((role, index)) = indexed(word) {
        let alike: Vec<NodeId> = with(&role_is(role));
        let node = alike.get(index).copied();
        return node.map(|id| vec![id]).ok_or_else(|| nobody(now, word));
    }
    let chosen: Vec<NodeId> = match word {
        "all" => with(&|_| true),
        "leader" => with(&leads),
        "followers" => with(&role_is(Role::Follower)),
        "observers" => with(&role_is(Role::Observer)),
        "not-leader" => with(&|node| !leads(node)),
        "any" => with(&running).into_iter().take(1).collect(),
        "any-follower" => with(&role_is(Role::Follower)).into_iter().take(1).collect(),
        "minority" | "majority" => {
            let followers_first: Vec<NodeId> = now
                .nodes
                .iter()
                .filter(|n| n.membership == Membership::Voter && !leads(n))
                .chain(now.nodes.iter().filter(|n| leads(n)))
                .map(|n| n.id)
                .collect();
            let voters = followers_first.len();
            let count = if word == "minority" {
                voters - now.need.min(voters)
            } else {
                now.need
            };
            followers_first.into_iter().take(count).collect()
        }
        _ => {
            let ids: Vec<NodeId> = now.nodes.iter().map(|node| node.id).collect();
            return among(&now.lab, &ids, word).map(|id| vec![id]);
        }
    };
    if chosen.is_empty() {
        return Err(nobody(now, word));
    }
    Ok(chosen)
}

/// Returns the lab's node with this name.
///
/// # Errors
/// Fails if there is no such node. The error suggests the closest name.
pub fn named(lab: &Ensemble, word: &str) -> Result<NodeId, Failure> {
    among(&lab.spec.name, &lab.ids(), word)
}

/// Returns the node with this name among `ids`, the nodes of the lab named `lab`.
///
/// # Errors
/// Fails if there is no such node. The error suggests the closest name.
pub fn among(lab: &str, ids: &[NodeId], word: &str) -> Result<NodeId, Failure> {
    let found = word.parse::<NodeId>().ok().filter(|id| ids.contains(id));
    found.ok_or_else(|| {
        let names: Vec<String> = ids.iter().map(NodeId::to_string).collect();
        let known = names.iter().map(String::as_str).chain(ROLES);
        let guess = nearest(word, known)
            .map(|word| format!("; did you mean {word}?"))
            .unwrap_or_default();
        Failure::usage(format!("lab {lab} has no node {word:?}{guess}")).hint(format!(
            "its nodes are {}; you can also use a role: {}",
            names.join(" "),
            ROLES.join(" ")
        ))
    })
}

fn nobody(now: &Status, word: &str) -> Failure {
    let states: Vec<String> = now
        .nodes
        .iter()
        .map(|node| format!("{} {}", node.id, node.state))
        .collect();
    let failure = Failure::new(
        Exit::Missed,
        format!("no node currently matches {word:?}: {}", states.join(", ")),
    );
    match now.advice() {
        Some(advice) => failure.hint(advice),
        None => failure,
    }
}
