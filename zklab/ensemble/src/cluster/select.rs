//! Resolves node selectors: a name such as `n3`, a role such as `leader`, or a site such as `site[1]`.
//!
//! Roles are resolved from a new probe of the nodes, never from cached state. The supervisor and
//! the command line accept the same selectors.

use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::event::Role;
use zklab_base::id::{NodeId, VotingRole};

use super::Ensemble;
use super::status::{NodeStatus, Status};

/// The characters between the names in a selector.
pub(crate) const SEPARATORS: [char; 3] = [':', '>', ','];

/// Selector for all clients that connect from the host, outside the lab.
pub(crate) const HOST_CLIENTS_SELECTOR: &str = "clients";

/// Selector for all applications in a link, unless one of them has this name.
pub(crate) const ALL_APPS_SELECTOR: &str = "apps";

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
pub fn is_node_selector(selector: &str) -> bool {
    ROLES.contains(&selector)
        || selector.parse::<NodeId>().is_ok()
        || parse_indexed_role(selector).is_some()
        || parse_site(selector).is_some()
}

/// Splits arguments at commas into single selectors: `n1,n2 leader` yields three.
pub fn split(selectors: &[String]) -> impl Iterator<Item = &str> {
    let words = selectors.iter().flat_map(|word| word.split(','));
    words.map(str::trim)
}

/// Returns a selector such as `1:2` with node names in place of its numbers.
#[must_use]
pub fn expand_numbers(selector: &str) -> String {
    let expand = |part: &str| {
        let name = format!("n{part}");
        let is_node = name.trim_end_matches(SEPARATORS).parse::<NodeId>().is_ok();
        if is_node && !part.starts_with('+') {
            name
        } else {
            part.to_owned()
        }
    };
    selector.split_inclusive(SEPARATORS).map(expand).collect()
}

/// Applies [`expand_numbers`] to a command's selectors. A single number after a name stays as it
/// is, because it may be an amount, as in `pause n1 5`.
#[must_use]
pub fn expand_all_numbers(selectors: &[impl AsRef<str>]) -> Vec<String> {
    let mut expanded = Vec::new();
    let mut has_name = false;
    for selector in selectors.iter().map(AsRef::as_ref) {
        let is_number = selector.parse::<u8>().is_ok();
        expanded.push(if is_number && has_name {
            selector.to_owned()
        } else {
            expand_numbers(selector)
        });
        has_name |= selector.contains(char::is_alphabetic);
    }
    expanded
}

/// Rejects selectors such as `2 followers`, in which the number could be a node or a count.
///
/// # Errors
/// Fails if a number could count the next role. The hint shows how to write each meaning.
pub fn reject_count_before_role(selectors: &[impl AsRef<str>]) -> Result<(), LabError> {
    let words = Vec::from_iter(selectors.iter().map(AsRef::as_ref));
    for (number, next) in words.iter().zip(words.iter().skip(1)) {
        // A label follows the `@`.
        let role = next.split(|c| SEPARATORS.contains(&c) || c == '@').next();
        let role = role.unwrap_or_default();
        let is_role = ROLES.contains(&role)
            || role == ALL_APPS_SELECTOR
            || parse_indexed_role(role).is_some();
        let Some(count) = number.parse::<u8>().ok().filter(|_| is_role) else {
            continue;
        };
        if count != 1 && is_unique_role(role) {
            continue;
        }

        let cause = format!(
            "\"{number} {next}\" is ambiguous: {number} could be a count or the node n{count}; \
             nothing was changed"
        );
        let counted = example_of_count(count, role);
        return Err(LabError::usage(cause).hint(format!(
            "for a count, {counted}; for the node and the role, write `n{count} {next}`"
        )));
    }
    Ok(())
}

/// Returns true if only one node can have the role, so that no number but 1 can count it.
fn is_unique_role(role: &str) -> bool {
    role == "leader" || parse_indexed_role(role).is_some()
}

/// Describes how to select this many targets of a role.
fn example_of_count(count: u8, role: &str) -> String {
    let name = |index: u8| match role {
        "followers" | "any-follower" | "not-leader" => format!("follower[{index}]"),
        "observers" => format!("observer[{index}]"),
        _ => format!("n{}", index + 1),
    };
    match role {
        ALL_APPS_SELECTOR => "name each application".to_owned(),
        _ if is_unique_role(role) => {
            format!("write only `{role}`, which is one node")
        }
        _ => {
            let names = Vec::from_iter((0..count.max(1)).map(name));
            format!("name each node, as in `{}`", names.join(" "))
        }
    }
}

/// Parses an indexed role such as `follower[1]` (the second follower by id) or `observer[0]`.
fn parse_indexed_role(selector: &str) -> Option<(Role, usize)> {
    let (role, index) = selector.strip_suffix(']')?.split_once('[')?;
    let role = match role {
        "follower" | "followers" => Role::Follower,
        "observer" | "observers" => Role::Observer,
        _ => return None,
    };
    Some((role, index.parse().ok()?))
}

/// Returns the number in a selector such as `site[1]`.
#[must_use]
pub fn parse_site(selector: &str) -> Option<usize> {
    selector
        .strip_prefix("site[")?
        .strip_suffix(']')?
        .parse()
        .ok()
}

/// Assigns nodes in turn to this many sites, as a link profile does.
#[must_use]
pub fn group_by_site(nodes: impl IntoIterator<Item = NodeId>, count: usize) -> Vec<Vec<NodeId>> {
    let mut sites = vec![Vec::new(); count];
    for node in nodes {
        if let Some(site) = node.index().checked_rem(count) {
            sites[site].push(node);
        }
    }
    sites
}

/// Returns the nodes of the site with this number, which starts at 1.
///
/// # Errors
/// Fails if there is no such site, or it has no node.
pub fn nodes_of_site(sites: &[Vec<NodeId>], number: usize) -> Result<&[NodeId], LabError> {
    if sites.is_empty() {
        let cause =
            format!("site[{number}] needs a link profile, which assigns the nodes to sites");
        return Err(LabError::usage(cause)
            .hint("start the lab with a profile such as wan3, or list the nodes, as in n1,n4"));
    }

    match number.checked_sub(1).and_then(|index| sites.get(index)) {
        Some(nodes) if !nodes.is_empty() => Ok(nodes),
        Some(_) => Err(LabError::usage(format!("site[{number}] has no node"))
            .hint("the nodes are assigned to the sites in turn, starting with n1 in site[1]")),
        None => Err(
            LabError::usage(format!("the link profile has no site[{number}]"))
                .hint(format!("its sites are numbered from 1 to {}", sites.len())),
        ),
    }
}

/// Returns the nodes that the selectors match, without duplicates, in the order given.
///
/// # Errors
/// Fails if a selector is unknown, or matches no node at present (such as `leader` during an
/// election).
pub fn nodes(status: &Status, selectors: &[String]) -> Result<Vec<NodeId>, LabError> {
    let mut chosen = Vec::new();
    for word in split(selectors) {
        for id in resolve_selector(status, word)? {
            if !chosen.contains(&id) {
                chosen.push(id);
            }
        }
    }
    Ok(chosen)
}

fn resolve_selector(status: &Status, selector: &str) -> Result<Vec<NodeId>, LabError> {
    let with = |keep: &dyn Fn(&NodeStatus) -> bool| {
        status
            .nodes
            .iter()
            .filter(|node| keep(node))
            .map(|node| node.id)
            .collect()
    };
    let role_is = |role| move |node: &NodeStatus| node.role == Some(role);
    let running = |node: &NodeStatus| node.pid.is_some();
    let leads = |node: &NodeStatus| status.leader == Some(node.id);

    if let Some((role, index)) = parse_indexed_role(selector) {
        let with_role: Vec<NodeId> = with(&role_is(role));
        let node = with_role.get(index).copied();
        return node
            .map(|id| vec![id])
            .ok_or_else(|| no_match_error(status, selector));
    }

    if let Some(number) = parse_site(selector) {
        return nodes_of_site(&status.sites, number).map(<[NodeId]>::to_vec);
    }

    let chosen: Vec<NodeId> = match selector {
        "all" => with(&|_| true),
        "leader" => with(&leads),
        "followers" => with(&role_is(Role::Follower)),
        "observers" => with(&role_is(Role::Observer)),
        "not-leader" => with(&|node| !leads(node)),
        "any" => with(&running).into_iter().take(1).collect(),
        "any-follower" => with(&role_is(Role::Follower)).into_iter().take(1).collect(),
        "minority" | "majority" => {
            let followers_first: Vec<NodeId> = status
                .nodes
                .iter()
                .filter(|node| node.membership == VotingRole::Voter && !leads(node))
                .chain(status.nodes.iter().filter(|node| leads(node)))
                .map(|node| node.id)
                .collect();
            let voters = followers_first.len();
            let count = if selector == "minority" {
                voters - status.need.min(voters)
            } else {
                status.need
            };
            followers_first.into_iter().take(count).collect()
        }
        _ => {
            let ids: Vec<NodeId> = status.nodes.iter().map(|node| node.id).collect();
            return find_node(&status.lab, &ids, selector).map(|id| vec![id]);
        }
    };

    if chosen.is_empty() {
        return Err(no_match_error(status, selector));
    }
    Ok(chosen)
}

impl Ensemble {
    /// Returns the nodes of each site. A lab without a link profile has no sites.
    pub(crate) fn sites(&self) -> Vec<Vec<NodeId>> {
        group_by_site(self.ids(), self.spec.site_count)
    }
}

/// Returns the lab's node with this name.
///
/// # Errors
/// Fails if there is no such node. The error suggests the closest name.
pub(crate) fn node_by_name(lab: &Ensemble, name: &str) -> Result<NodeId, LabError> {
    find_node(&lab.spec.name, &lab.ids(), name)
}

/// Returns the node with this name among `ids`, the nodes of the lab named `lab`.
///
/// # Errors
/// Fails if there is no such node. The error suggests the closest name.
pub fn find_node(lab: &str, ids: &[NodeId], name: &str) -> Result<NodeId, LabError> {
    let found = name.parse::<NodeId>().ok().filter(|id| ids.contains(id));
    found.ok_or_else(|| {
        let names: Vec<String> = ids.iter().map(NodeId::to_string).collect();
        let known = names.iter().map(String::as_str).chain(ROLES);
        let guess = closest_match(name, known)
            .map(|word| format!("; did you mean {word}?"))
            .unwrap_or_default();
        LabError::usage(format!("lab {lab} has no node {name:?}{guess}")).hint(format!(
            "its nodes are {}; you can also use a role: {}",
            names.join(" "),
            ROLES.join(" ")
        ))
    })
}

fn no_match_error(status: &Status, selector: &str) -> LabError {
    let states: Vec<String> = status
        .nodes
        .iter()
        .map(|node| format!("{} {}", node.id, node.state))
        .collect();
    let failure = LabError::new(
        Exit::Missed,
        format!(
            "no node currently matches {selector:?}: {}",
            states.join(", ")
        ),
    );
    match status.recovery_hint() {
        Some(advice) => failure.hint(advice),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_get_the_nodes_in_turn_and_are_numbered_from_one() {
        let sites = group_by_site([1, 2, 4, 5].map(NodeId), 3);
        assert_eq!(nodes_of_site(&sites, 1).unwrap(), [NodeId(1), NodeId(4)]);
        assert_eq!(nodes_of_site(&sites, 2).unwrap(), [NodeId(2), NodeId(5)]);

        let without_profile = group_by_site([NodeId(1)], 0);
        for (sites, number, cause) in [
            (&sites, 0, "has no site[0]"),
            (&sites, 3, "site[3] has no node"),
            (&sites, 4, "has no site[4]"),
            (&without_profile, 1, "needs a link profile"),
        ] {
            let error = nodes_of_site(sites, number).unwrap_err();
            assert!(
                error.exit == Exit::Usage && error.cause.contains(cause),
                "{error}"
            );
        }
    }
}
