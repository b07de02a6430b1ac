//! The changes of the network that several kinds of faults make.

use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_net::links::ForwardState;
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT, LinkMatrix};

use super::context::FaultContext;
use super::links::active::{FaultLayer, HealOutcome, LinkEffect};
use super::links::partition::{self, LATER_NODE, LinkEnds};
use super::links::selector::link_names;
use super::links::{ClientScope, LinkFaultSet, LinkProfile, PartitionStyle, emulator};
use crate::cluster::Ensemble;
use crate::cluster::faults::Fault;

/// Waits until a heal takes effect and records it. Returns its time, the ids of the removed or
/// reduced faults, and the reopened links between servers.
///
/// # Errors
/// Fails if the emulator has stopped.
pub(crate) async fn record_healed(
    lab: &Ensemble,
    healed: HealOutcome,
) -> Result<(u64, Vec<String>, Vec<LinkEnds>), LabError> {
    let at_us = healed.in_force.await?;
    let mut ids = healed.gone;
    for id in &ids {
        lab.mark_fault_healed(at_us, id);
    }
    for (id, links) in healed.smaller {
        lab.set_fault_links(at_us, &id, link_names(lab, &links));
        ids.push(id);
    }
    // Only servers send packets regularly, so only their links are watched for the first one.
    let between_servers = |(from, to): &LinkEnds| (*from).max(*to) < FIRST_NON_NODE_ENDPOINT;
    let opened = healed.opened.into_iter().filter(between_servers);
    Ok((at_us, ids, opened.collect()))
}

/// Returns the nodes that a fault on these links is attributed to, sorted by id.
pub(super) fn endpoint_nodes(lab: &Ensemble, links: &[LinkEnds]) -> Vec<NodeId> {
    targeted_nodes(&lab.ids(), links)
}

/// Returns the nodes whose links to all other nodes are affected, if that accounts for every link.
/// Otherwise returns the nodes at either end of a link.
fn targeted_nodes(nodes: &[NodeId], links: &[LinkEnds]) -> Vec<NodeId> {
    let is_end = |id: &NodeId, (from, to): &LinkEnds| [*from, *to].contains(&id.index());
    let are_linked =
        |a: &NodeId, b: &NodeId| links.iter().any(|link| is_end(a, link) && is_end(b, link));
    let all = || nodes.iter().copied();
    let targets: Vec<_> = all()
        .filter(|id| nodes.iter().all(|other| are_linked(id, other)))
        .collect();
    if links
        .iter()
        .all(|link| targets.iter().any(|id| is_end(id, link)))
    {
        return targets;
    }
    all()
        .filter(|id| links.iter().any(|link| is_end(id, link)))
        .collect()
}

/// Creates the link fault set of a new lab, and applies `profile` as the links' base settings.
///
/// # Errors
/// Fails if a profile is given but the network has no emulated links.
pub(crate) fn new_link_fault_set(
    lab: &Ensemble,
    seed: u64,
    profile: Option<&LinkProfile>,
) -> Result<LinkFaultSet, LabError> {
    let links = lab
        .net
        .links()
        .map(|links| LinkMatrix::clone(&links.matrix()));
    let mut base = links.unwrap_or_else(|| LinkMatrix::fault_free(lab.ids().len()));
    let Some(profile) = profile else {
        // Invert the seed to get a random stream that differs from those of the links.
        return Ok(LinkFaultSet::new(base, !seed));
    };
    profile.apply(&mut base, |_, _| true);
    for (from, to) in base.pairs() {
        lab.net.kind().check_faults(base.link(from, to))?;
    }
    let first = base.clone();
    // No need to wait: this takes effect before the servers start.
    drop(emulator(lab)?.change_links(move |matrix| *matrix = first));
    Ok(LinkFaultSet::new(base, !seed))
}

/// Applies the active faults to the links of a node that was just added, and records that.
pub(crate) fn extend_active_faults(lab: &FaultContext, node: NodeId) {
    let ensemble = &lab.ensemble;
    for (id, links) in lab.link_faults.extend_faults_to(&*ensemble.net, node) {
        ensemble.set_fault_links(now_us(), &id, link_names(ensemble, &links));
    }
}

/// Blocks all links of a node, including those to clients, to simulate a host failure.
///
/// # Errors
/// Fails if the emulator has stopped.
pub(super) async fn cut_links_for_host_failure(
    lab: &FaultContext,
    id: NodeId,
    fault: &mut Fault,
) -> Result<(), LabError> {
    let ensemble = &lab.ensemble;
    let mut others = ensemble.slots();
    others.extend(ensemble.apps.iter().map(|app| app.place));
    fault.links = link_names(ensemble, &partition::between(&[id.index()], &others));
    others.push(HOST_CLIENTS_ENDPOINT);
    let links = partition::between(&[id.index()], &others);
    let effect = LinkEffect::Block(PartitionStyle::Drop, ClientScope::Include);
    let mut layer = FaultLayer::new(fault.id.clone(), &links, effect);
    layer.later_links = partition::between(&[id.index()], &[LATER_NODE]);
    layer.clients = vec![(id, ForwardState::Gone)];
    let (_, applied_at) = lab.link_faults.inject(&*ensemble.net, layer);
    applied_at.await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_on_the_links_of_some_nodes_targets_only_those() {
        let all = [0, 1, 2, 3, 4];
        let targets = |links: Vec<LinkEnds>| -> Vec<usize> {
            let nodes = targeted_nodes(&all.map(NodeId::from_index), &links);
            nodes.iter().map(|id| id.index()).collect()
        };
        for node in all {
            assert_eq!(targets(partition::between(&[node], &all)), [node]);
            assert_eq!(targets(partition::one_way(&all, &[node])), [node]);
            assert_eq!(targets(vec![(HOST_CLIENTS_ENDPOINT, node)]), [node]);
        }
        assert_eq!(targets(partition::between(&[1, 3], &all)), [1, 3]);
        assert_eq!(targets(partition::between(&[0], &[2])), [0, 2]);
        assert_eq!(targets(partition::between(&[0, 1], &[2, 3, 4])), all);
        assert_eq!(targets(partition::between_all(&all)), all);
    }
}
