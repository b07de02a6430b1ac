//! The set of a lab's active link faults. All changes to links go through it.
//!
//! Each fault is a [`FaultLayer`] that lists its effect on each link. The link state is recomputed
//! from all layers after every change, so faults can be injected and healed in any order. Link
//! settings (delay, loss, …) are applied first, in order of injection, and partitions after them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::{oneshot, watch};
use zkd_proto::prng::Prng;
use zklab_base::clock::now_us;
use zklab_base::id::NodeId;
use zklab_net::links::link::LinkFaults;
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT, LinkMatrix};
use zklab_net::links::{ForwardState, Network};

use super::change::LinkChange;
use super::history::{LinkHistory, LinkState};
use super::partition::{ClientScope, LATER_NODE, LinkEnds, PartitionStyle};
use super::profile::LinkProfile;

/// Effect of a fault on one link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LinkEffect {
    /// Changes the link's delay, loss or other settings.
    Set(LinkChange),
    /// Partitions the link, in the given style.
    Block(PartitionStyle, ClientScope),
    /// Drops attempts to open a quorum or election connection.
    Firewall,
}

impl LinkEffect {
    fn blocks_traffic(&self) -> bool {
        matches!(self, Self::Block(..) | Self::Firewall)
    }

    fn apply(&self, link: &mut LinkFaults) {
        match self {
            Self::Set(change) => change.apply(link),
            Self::Block(style, clients) => style.apply(*clients, link),
            Self::Firewall => link.firewall = true,
        }
    }
}

/// The effects of one fault on links and on outside clients.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultLayer {
    /// The fault's id, such as `f1`.
    pub id: String,
    /// The effect on each affected link.
    pub links: Vec<(LinkEnds, LinkEffect)>,
    /// Port forwarding state for each node whose outside clients are affected.
    pub clients: Vec<(NodeId, ForwardState)>,
    /// Whether the layer currently applies. A flapping partition toggles this.
    pub is_on: bool,
    /// Whether the fault heals after a set time. Such a fault neither replaces another nor is
    /// replaced.
    pub is_passing: bool,
    /// Whether the effect changes over time, as that of a flap or a trace does.
    pub(crate) is_varying: bool,
    /// The links that the fault also affects once a [`LATER_NODE`] is added.
    pub(crate) later_links: Vec<LinkEnds>,
    /// The explicit settings and the profile, if the effect differs from link to link.
    pub(crate) profile: Option<(LinkChange, Box<LinkProfile>)>,
}

impl FaultLayer {
    /// Creates a layer with the same effect on all these links.
    #[must_use]
    pub fn new(id: String, links: &[LinkEnds], effect: LinkEffect) -> Self {
        Self {
            id,
            links: links.iter().map(|pair| (*pair, effect)).collect(),
            clients: Vec::new(),
            is_on: true,
            is_passing: false,
            is_varying: false,
            later_links: Vec::new(),
            profile: None,
        }
    }

    /// Extends the fault to the links of a new node. Returns true if it affects any of them.
    fn extend_to(&mut self, slot: usize) -> bool {
        let count = self.links.len();
        for (from, to) in self.later_links.clone() {
            if from == to {
                self.later_links
                    .extend([(slot, LATER_NODE), (LATER_NODE, slot)]);
                continue;
            }
            // If no such link is left, the fault was healed at that end.
            let mut links = self.links[..count].iter();
            let Some(&(_, effect)) = links.find(|((a, b), _)| *a == from || *b == to) else {
                continue;
            };
            let [from, to] = [from, to].map(|end| if end == LATER_NODE { slot } else { end });
            let effect = self.profile.as_ref().map_or(effect, |(change, profile)| {
                LinkEffect::Set(change.with_defaults(&profile.link_settings(from, to)))
            });
            self.links.push(((from, to), effect));
        }
        self.links.len() > count
    }

    /// Returns true if `other` has the same constant effect on the same links and clients.
    fn is_repeated_by(&self, other: &Self) -> bool {
        fn is_permutation<T: PartialEq>(left: &[T], right: &[T]) -> bool {
            left.len() == right.len() && left.iter().all(|item| right.contains(item))
        }

        !self.is_varying
            && !other.is_varying
            && is_permutation(&self.links, &other.links)
            && is_permutation(&self.clients, &other.clients)
    }

    /// Returns true if `other` overrides every setting of this layer.
    fn is_replaced_by(&self, other: &Self) -> bool {
        let covers = |(pair, effect): &(LinkEnds, LinkEffect)| {
            other.links.iter().any(|(known, new)| match (effect, new) {
                (LinkEffect::Set(old), LinkEffect::Set(new)) => {
                    known == pair && new.sets_all_fields_of(old)
                }
                _ => false,
            })
        };
        !self.is_passing
            && !other.is_passing
            && self.clients.is_empty()
            && self.links.iter().all(covers)
    }
}

/// Result of removing link faults.
#[derive(Debug)]
pub struct HealOutcome {
    /// Ids of the faults that were removed completely.
    pub gone: Vec<String>,
    /// Ids of the partly healed faults, with their remaining links.
    pub smaller: Vec<(String, Vec<LinkEnds>)>,
    /// Links that are no longer blocked.
    pub opened: Vec<LinkEnds>,
    /// Yields the time at which the change took effect.
    pub in_force: oneshot::Receiver<u64>,
}

/// The active link faults of a lab, from which the state of each link is computed.
#[derive(Debug)]
pub struct LinkFaultSet {
    state: Mutex<LayerStack>,
}

#[derive(Debug)]
struct LayerStack {
    /// The link settings without any fault.
    base: LinkMatrix,
    layers: Vec<FaultLayer>,
    /// Port forwarding state of the nodes whose outside clients are affected.
    forward_states: BTreeMap<NodeId, ForwardState>,
    history: LinkHistory,
    /// The names of the links that separate two servers.
    cut_links: watch::Sender<Vec<String>>,
    prng: Prng,
}

fn cut_link_names(matrix: &LinkMatrix) -> Vec<String> {
    let mut names = Vec::new();
    for (from, to) in matrix.pairs() {
        if from.max(to) < FIRST_NON_NODE_ENDPOINT && matrix.link(from, to).separates_servers() {
            names.push(format!(
                "{}>{}",
                NodeId::from_index(from),
                NodeId::from_index(to)
            ));
        }
    }
    names
}

impl LayerStack {
    /// Computes the state of all links from the base settings and the enabled layers.
    fn compose_link_matrix(&self) -> LinkMatrix {
        let mut matrix = self.base.clone();
        for is_block in [false, true] {
            let layers = self.layers.iter().filter(|layer| layer.is_on);
            let all = layers.flat_map(|layer| &layer.links);
            for ((from, to), effect) in
                all.filter(|(_, effect)| effect.blocks_traffic() == is_block)
            {
                effect.apply(matrix.link_mut(*from, *to));
            }
        }
        matrix
    }

    /// Computes the most severe port forwarding state of each affected node.
    fn compose_forward_states(&self) -> BTreeMap<NodeId, ForwardState> {
        let mut gates = BTreeMap::new();
        for layer in self.layers.iter().filter(|layer| layer.is_on) {
            for (node, gate) in &layer.clients {
                let worst = gates.entry(*node).or_insert(*gate);
                *worst = (*worst).max(*gate);
            }
        }
        gates
    }

    fn apply(&mut self, net: &dyn Network) -> oneshot::Receiver<u64> {
        let composed = self.compose_link_matrix();
        let gates = self.compose_forward_states();
        self.history.record(now_us(), &composed, &gates);
        let cut_links = cut_link_names(&composed);
        if *self.cut_links.borrow() != cut_links {
            self.cut_links.send_replace(cut_links);
        }

        let before = std::mem::replace(&mut self.forward_states, gates.clone());
        for node in before.keys().chain(gates.keys()) {
            net.set_gate(*node, gates.get(node).copied().unwrap_or_default());
        }
        if composed.has(HOST_CLIENTS_ENDPOINT) {
            let is_dead = |link: &LinkFaults| link.cut || link.jam || link.loss >= 1.0;
            for slot in (0..FIRST_NON_NODE_ENDPOINT).filter(|slot| composed.has(*slot)) {
                let is_cut = is_dead(composed.link(HOST_CLIENTS_ENDPOINT, slot))
                    || is_dead(composed.link(slot, HOST_CLIENTS_ENDPOINT));
                net.set_client_link_cut(NodeId::from_index(slot), is_cut);
            }
        }
        if let Some(emulator) = net.links() {
            return emulator.change_links(|matrix| *matrix = composed);
        }
        let (sender, receiver) = oneshot::channel();
        // Cannot fail: the receiver is still in scope.
        let _ = sender.send(now_us());
        receiver
    }
}

impl LinkFaultSet {
    /// Creates an empty set over the link settings `base`. Random choices derive from `seed`.
    #[must_use]
    pub fn new(base: LinkMatrix, seed: u64) -> Self {
        let mut history = LinkHistory::default();
        history.record(0, &base, &BTreeMap::new());
        Self {
            state: Mutex::new(LayerStack {
                history,
                cut_links: watch::Sender::new(cut_link_names(&base)),
                base,
                layers: Vec::new(),
                forward_states: BTreeMap::new(),
                prng: Prng::new(seed),
            }),
        }
    }

    /// Adds the links of a new node, with the base settings from `profile`. The network must
    /// already have these links.
    pub(crate) fn add_node(&self, net: &dyn Network, node: NodeId, profile: Option<&LinkProfile>) {
        let mut state = self.lock();
        let slot = node.index();
        state.base.join(slot);
        if let Some(profile) = profile {
            profile.apply(&mut state.base, |from, to| from == slot || to == slot);
        }
        // No need to wait: this takes effect before the node's server starts.
        drop(state.apply(net));
    }

    /// Extends the active faults to a node that was just added. Returns the id and all links of
    /// each fault that affects it.
    pub(crate) fn extend_faults_to(
        &self,
        net: &dyn Network,
        node: NodeId,
    ) -> Vec<(String, Vec<LinkEnds>)> {
        let mut state = self.lock();
        let mut extended = Vec::new();
        for layer in &mut state.layers {
            if layer.extend_to(node.index()) {
                extended.push((
                    layer.id.clone(),
                    layer.links.iter().map(|(ends, _)| *ends).collect(),
                ));
            }
        }
        // No need to wait: this takes effect before the node's server starts.
        drop(state.apply(net));
        extended
    }

    /// Removes a node's links and outside clients from all faults. Returns the faults that were
    /// removed or reduced as a result.
    pub fn remove_node(&self, net: &dyn Network, node: NodeId) -> HealOutcome {
        {
            let mut state = self.lock();
            for layer in &mut state.layers {
                layer.clients.retain(|(id, _)| *id != node);
            }
        }
        let slot = node.index();
        self.remove_effects(net, |_| true, |(from, to), _| *from == slot || *to == slot)
    }

    /// Returns the links' effective settings at `origin_us` on the monotonic clock, and their later
    /// changes.
    pub(crate) fn states_since(&self, origin_us: u64) -> Vec<LinkState> {
        self.lock().history.since(origin_us)
    }

    /// Returns a channel with the names of the links that separate two servers.
    pub(crate) fn cut_links(&self) -> watch::Receiver<Vec<String>> {
        self.lock().cut_links.subscribe()
    }

    /// Calls `draw` with the seeded random generator.
    pub(crate) fn with_prng<T>(&self, draw: impl FnOnce(&mut Prng) -> T) -> T {
        draw(&mut self.lock().prng)
    }

    /// Returns the id of an active fault that `layer` only repeats. After another change of the same
    /// links' settings, a repetition restores them.
    pub(crate) fn find_repeated(&self, layer: &FaultLayer) -> Option<String> {
        let state = self.lock();
        let index = (state.layers.iter()).rposition(|old| old.is_repeated_by(layer))?;

        let is_overridden = |(ends, effect): &(LinkEnds, LinkEffect)| {
            !effect.blocks_traffic() && layer.links.iter().any(|(own, _)| own == ends)
        };
        let mut later_links = state.layers[index + 1..]
            .iter()
            .flat_map(|later| &later.links);
        let sets_links = layer
            .links
            .iter()
            .any(|(_, effect)| !effect.blocks_traffic());
        (!sets_links || !later_links.any(is_overridden)).then(|| state.layers[index].id.clone())
    }

    /// Adds a fault and removes the earlier ones that it overrides completely. Returns their ids,
    /// and a receiver for the time at which the change took effect.
    pub fn inject(
        &self,
        net: &dyn Network,
        layer: FaultLayer,
    ) -> (Vec<String>, oneshot::Receiver<u64>) {
        let mut state = self.lock();
        let (replaced, kept) = std::mem::take(&mut state.layers)
            .into_iter()
            .partition(|old| old.is_replaced_by(&layer));
        state.layers = kept;
        state.layers.push(layer);
        (ids(replaced), state.apply(net))
    }

    /// Modifies an active fault. Returns `None` if the fault is no longer active.
    pub fn modify(
        &self,
        net: &dyn Network,
        id: &str,
        alter: impl FnOnce(&mut FaultLayer),
    ) -> Option<oneshot::Receiver<u64>> {
        let mut state = self.lock();
        alter(state.layers.iter_mut().find(|layer| layer.id == id)?);
        Some(state.apply(net))
    }

    /// Heals the faults whose ids `is_selected` accepts.
    pub fn heal(&self, net: &dyn Network, is_selected: impl Fn(&str) -> bool) -> HealOutcome {
        self.remove_effects(net, |layer| is_selected(&layer.id), |_, _| true)
    }

    /// Heals the selected faults on the links between the `core` nodes. They stay active on all
    /// other links.
    pub(crate) fn heal_links_within_group(
        &self,
        net: &dyn Network,
        core: &[usize],
        is_selected: impl Fn(&str) -> bool,
    ) -> HealOutcome {
        let inside = |(from, to): &LinkEnds| core.contains(from) && core.contains(to);
        self.remove_effects(net, |layer| is_selected(&layer.id), |pair, _| inside(pair))
    }

    /// Removes all link settings from these links. Partitions stay.
    pub(crate) fn remove_link_settings(
        &self,
        net: &dyn Network,
        links: &[LinkEnds],
    ) -> HealOutcome {
        let is_set =
            |pair: &LinkEnds, effect: &LinkEffect| links.contains(pair) && !effect.blocks_traffic();
        self.remove_effects(net, |_| true, is_set)
    }

    /// Returns true if the fault with this id is active.
    #[must_use]
    pub fn contains(&self, id: &str) -> bool {
        self.lock().layers.iter().any(|layer| layer.id == id)
    }

    /// Removes the effects that `should_remove` accepts from the layers that `is_selected` accepts.
    fn remove_effects(
        &self,
        net: &dyn Network,
        is_selected: impl Fn(&FaultLayer) -> bool,
        should_remove: impl Fn(&LinkEnds, &LinkEffect) -> bool,
    ) -> HealOutcome {
        let mut state = self.lock();
        let before = state.compose_link_matrix();

        let mut reduced = Vec::new();
        for layer in state.layers.iter_mut().filter(|layer| is_selected(layer)) {
            let count = layer.links.len();
            layer
                .links
                .retain(|(pair, effect)| !should_remove(pair, effect));

            // A partition's effect on outside clients ends with its last link.
            let has_lost_links = layer.links.is_empty() && count > 0;
            let block = LinkEffect::Block(PartitionStyle::Drop, ClientScope::Include);
            layer.clients.retain(|(node, _)| {
                !has_lost_links && !should_remove(&(node.index(), HOST_CLIENTS_ENDPOINT), &block)
            });

            if layer.links.len() < count && !layer.links.is_empty() {
                let left = layer.links.iter().map(|(pair, _)| *pair).collect();
                reduced.push((layer.id.clone(), left));
            }
        }

        let (removed, kept) = std::mem::take(&mut state.layers)
            .into_iter()
            .partition(|layer| layer.links.is_empty() && layer.clients.is_empty());
        state.layers = kept;

        let now = state.compose_link_matrix();
        let opened = now
            .pairs()
            .filter(|(a, b)| before.link(*a, *b).is_blocked() && !now.link(*a, *b).is_blocked())
            .collect();
        HealOutcome {
            gone: ids(removed),
            smaller: reduced,
            opened,
            in_force: state.apply(net),
        }
    }

    fn lock(&self) -> MutexGuard<'_, LayerStack> {
        self.state
            .lock()
            .expect("the link faults mutex is not poisoned")
    }
}

fn ids(layers: Vec<FaultLayer>) -> Vec<String> {
    layers.into_iter().map(|layer| layer.id).collect()
}

#[cfg(test)]
mod tests {
    use zklab_net::links::Loopback;

    use super::*;

    fn delay(us: u64) -> LinkEffect {
        LinkEffect::Set(LinkChange {
            delay_us: Some(us),
            ..LinkChange::default()
        })
    }

    fn layer(id: &str, links: &[LinkEnds], effect: LinkEffect) -> FaultLayer {
        FaultLayer::new(id.to_owned(), links, effect)
    }

    fn link(link_faults: &LinkFaultSet, pair: LinkEnds) -> LinkFaults {
        *link_faults
            .lock()
            .compose_link_matrix()
            .link(pair.0, pair.1)
    }

    #[test]
    fn only_the_same_constant_effect_on_the_same_links_is_a_repetition() {
        let net = Loopback::claim(&[]).unwrap();
        let block = |style| LinkEffect::Block(style, ClientScope::Between);
        let both = [(0, 1), (1, 0)];
        let timed = |id, effect| FaultLayer {
            is_passing: true,
            ..layer(id, &both, effect)
        };
        let link_faults = LinkFaultSet::new(LinkMatrix::fault_free(3), 1);
        link_faults.inject(&net, timed("f1", block(PartitionStyle::Drop)));
        link_faults.inject(&net, timed("l2", delay(5)));
        link_faults.inject(&net, timed("l3", delay(7)));

        let flap = FaultLayer {
            is_varying: true,
            ..layer("", &both, block(PartitionStyle::Drop))
        };
        for (new, repeated) in [
            (
                layer("", &[(1, 0), (0, 1)], block(PartitionStyle::Drop)),
                Some("f1"),
            ),
            (layer("", &[(0, 1)], block(PartitionStyle::Drop)), None),
            (layer("", &both, block(PartitionStyle::Jam)), None),
            (flap, None),
            (layer("", &both, delay(7)), Some("l3")),
            (layer("", &both, delay(5)), None),
        ] {
            assert_eq!(
                link_faults.find_repeated(&new).as_deref(),
                repeated,
                "{new:?}"
            );
        }
    }

    #[test]
    fn partitions_apply_over_link_settings() {
        let net = Loopback::claim(&[]).unwrap();
        let link_faults = LinkFaultSet::new(LinkMatrix::fault_free(3), 1);
        let one = [(0, 1)];
        link_faults.inject(
            &net,
            layer(
                "f1",
                &one,
                LinkEffect::Block(PartitionStyle::Drop, ClientScope::Between),
            ),
        );
        link_faults.inject(
            &net,
            layer(
                "f2",
                &one,
                LinkEffect::Block(PartitionStyle::Slow, ClientScope::Between),
            ),
        );
        link_faults.inject(&net, layer("l3", &one, delay(7)));
        let both = link(&link_faults, (0, 1));
        assert!(both.cut && both.delay_us > 7);
        let healed = link_faults.heal(&net, |id| id == "f1");
        assert_eq!(
            (healed.gone, healed.opened),
            (vec!["f1".to_owned()], vec![(0, 1)])
        );
        assert!(!link(&link_faults, (0, 1)).cut);
        link_faults.heal(&net, |id| id == "f2");
        assert_eq!(link(&link_faults, (0, 1)).delay_us, 7);
        assert!(link_faults.contains("l3") && !link_faults.contains("f2"));
    }

    #[test]
    fn covering_change_replaces_earlier_one() {
        let net = Loopback::claim(&[]).unwrap();
        let link_faults = LinkFaultSet::new(LinkMatrix::fault_free(3), 1);
        let loss = LinkEffect::Set(LinkChange {
            loss: Some(0.5),
            ..LinkChange::default()
        });
        link_faults.inject(&net, layer("l1", &[(0, 1), (1, 0)], delay(7)));
        link_faults.inject(&net, layer("l2", &[(0, 1), (1, 0)], loss));
        let (gone, _) = link_faults.inject(&net, layer("l3", &[(0, 1)], delay(8)));
        assert!(gone.is_empty(), "l1 still delays the reverse direction");
        let (gone, _) = link_faults.inject(&net, layer("l4", &[(1, 0), (0, 1), (1, 2)], delay(9)));
        assert_eq!(gone, ["l1", "l3"]);
        let mut temporary = layer("l5", &[(1, 0), (0, 1), (1, 2)], delay(10));
        temporary.is_passing = true;
        assert!(
            link_faults.inject(&net, temporary).0.is_empty(),
            "a temporary fault replaces nothing"
        );
        link_faults.heal(&net, |id| id == "l5");
        assert_eq!(link(&link_faults, (0, 1)).delay_us, 9);
        assert_eq!(link(&link_faults, (1, 0)).loss, 0.5);
    }

    #[test]
    fn removing_node_removes_its_link_faults() {
        let net = Loopback::claim(&[]).unwrap();
        let link_faults = LinkFaultSet::new(LinkMatrix::fault_free(3), 1);
        let block = LinkEffect::Block(PartitionStyle::Drop, ClientScope::Between);
        let mut isolated = layer("f1", &[(0, 2), (2, 0)], block);
        isolated.clients = vec![(NodeId(3), ForwardState::Shut)];
        link_faults.inject(&net, isolated);
        link_faults.inject(&net, layer("l2", &[(0, 2), (0, 1)], delay(7)));
        let healed = link_faults.remove_node(&net, NodeId(3));
        assert_eq!(healed.gone, ["f1"]);
        assert_eq!(healed.smaller, [("l2".to_owned(), vec![(0, 1)])]);
        assert!(link_faults.lock().forward_states.is_empty());
        link_faults.add_node(&net, NodeId(4), None);
        assert!(link(&link_faults, (3, 0)).is_fault_free());
        assert_eq!(link(&link_faults, (0, 1)).delay_us, 7);
    }

    #[test]
    fn partition_of_clients_alone_outlasts_other_faults() {
        let net = Loopback::claim(&[]).unwrap();
        let link_faults = LinkFaultSet::new(LinkMatrix::fault_free(2), 1);
        let mut clients_only = layer("f1", &[], delay(0));
        clients_only.clients = vec![(NodeId(1), ForwardState::Shut)];
        link_faults.inject(&net, clients_only);
        link_faults.inject(&net, layer("l2", &[(0, 1)], delay(7)));
        assert_eq!(
            link_faults.remove_link_settings(&net, &[(0, 1)]).gone,
            ["l2"]
        );
        assert_eq!(link_faults.heal(&net, |id| id == "f1").gone, ["f1"]);
    }

    #[test]
    fn core_heal_is_partial_and_reset_keeps_partitions() {
        let net = Loopback::claim(&[]).unwrap();
        let link_faults = LinkFaultSet::new(LinkMatrix::fault_free(3), 1);
        let all: Vec<LinkEnds> = LinkMatrix::fault_free(3).pairs().collect();
        link_faults.inject(
            &net,
            layer(
                "f1",
                &all,
                LinkEffect::Block(PartitionStyle::Drop, ClientScope::Between),
            ),
        );
        link_faults.inject(&net, layer("l2", &[(0, 1), (1, 0)], delay(7)));
        let healed = link_faults.heal_links_within_group(&net, &[0, 1], |_| true);
        assert_eq!(healed.gone, ["l2"]);
        assert_eq!(healed.smaller.len(), 1);
        assert_eq!(healed.smaller[0].1.len(), 4);
        assert!(link(&link_faults, (0, 1)).is_fault_free() && link(&link_faults, (0, 2)).cut);
        link_faults.inject(&net, layer("l3", &all, delay(7)));
        let healed = link_faults.remove_link_settings(&net, &[(0, 2)]);
        assert_eq!(healed.smaller[0].0, "l3");
        let both = link(&link_faults, (0, 2));
        assert!(both.cut && both.delay_us == 0);
        let flapping = link_faults.modify(&net, "f1", |layer| layer.is_on = false);
        assert!(flapping.is_some() && !link(&link_faults, (0, 2)).cut);
        assert!(link_faults.modify(&net, "f9", |_| ()).is_none());
    }
}
