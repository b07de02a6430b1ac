//! The set of a lab's active link faults. All changes to links go through it.
//!
//! Each fault is a [`FaultLayer`] that lists its effect on each link. The link state is recomputed
//! from all layers after every change, so faults can be injected and healed in any order. Link
//! settings (delay, loss, …) are applied first, in order of injection, and partitions after them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::oneshot;
use zkd::prng::Prng;

use super::change::LinkChange;
use super::partition::{Clients, Pair, Style};
use super::profile::Profile;
use crate::clock::now_us;
use crate::id::NodeId;
use crate::net::link::LinkFaults;
use crate::net::matrix::Matrix;
use crate::net::{Gate, Network};

/// Effect of a fault on one link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// Changes the link's delay, loss or other settings.
    Set(LinkChange),
    /// Partitions the link, in the given style.
    Block(Style, Clients),
}

impl Effect {
    fn is_block(&self) -> bool {
        matches!(self, Self::Block(..))
    }

    fn apply(&self, link: &mut LinkFaults) {
        match self {
            Self::Set(change) => change.apply(link),
            Self::Block(style, clients) => style.apply(*clients, link),
        }
    }
}

/// The effects of one fault on links and on outside clients.
#[derive(Clone, Debug, PartialEq)]
pub struct Layer {
    /// The fault's id, such as `f1`.
    pub id: String,
    /// The effect on each affected link.
    pub links: Vec<(Pair, Effect)>,
    /// Port forwarding state for each node whose outside clients are affected.
    pub clients: Vec<(NodeId, Gate)>,
    /// Whether the layer currently applies. A flapping partition toggles this.
    pub is_on: bool,
    /// Whether the fault heals after a set time. Such a fault neither replaces another nor is
    /// replaced.
    pub is_passing: bool,
}

impl Layer {
    /// Creates a layer with the same effect on all these links.
    #[must_use]
    pub fn new(id: String, links: &[Pair], effect: Effect) -> Self {
        Self {
            id,
            links: links.iter().map(|pair| (*pair, effect)).collect(),
            clients: Vec::new(),
            is_on: true,
            is_passing: false,
        }
    }

    /// Returns true if `other` overrides every setting of this layer.
    fn is_replaced_by(&self, other: &Self) -> bool {
        let covers = |(pair, effect): &(Pair, Effect)| {
            other.links.iter().any(|(known, new)| match (effect, new) {
                (Effect::Set(old), Effect::Set(new)) => known == pair && new.covers(old),
                _ => false,
            })
        };
        !self.is_passing && !other.is_passing && self.links.iter().all(covers)
    }
}

/// Result of removing link faults.
#[derive(Debug)]
pub struct Healed {
    /// Ids of the faults that were removed completely.
    pub gone: Vec<String>,
    /// Ids of the partly healed faults, with their remaining links.
    pub smaller: Vec<(String, Vec<Pair>)>,
    /// Links that are no longer blocked.
    pub opened: Vec<Pair>,
    /// Yields the time at which the change took effect.
    pub in_force: oneshot::Receiver<u64>,
}

/// The active link faults of a lab, from which the state of each link is computed.
#[derive(Debug)]
pub struct Board {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The link settings without any fault.
    base: Matrix,
    layers: Vec<Layer>,
    /// Port forwarding state of the nodes whose outside clients are affected.
    shut: BTreeMap<NodeId, Gate>,
    chances: Prng,
}

impl State {
    /// Computes the state of all links from the base settings and the enabled layers.
    fn compose(&self) -> Matrix {
        let mut matrix = self.base.clone();
        for is_block in [false, true] {
            let layers = self.layers.iter().filter(|layer| layer.is_on);
            let all = layers.flat_map(|layer| &layer.links);
            for ((from, to), effect) in all.filter(|(_, effect)| effect.is_block() == is_block) {
                effect.apply(matrix.link_mut(*from, *to));
            }
        }
        matrix
    }

    /// Computes the most severe port forwarding state of each affected node.
    fn gates(&self) -> BTreeMap<NodeId, Gate> {
        let mut gates = BTreeMap::new();
        for layer in self.layers.iter().filter(|layer| layer.is_on) {
            for (node, gate) in &layer.clients {
                let worst = gates.entry(*node).or_insert(*gate);
                *worst = (*worst).max(*gate);
            }
        }
        gates
    }

    fn put_in_force(&mut self, net: &dyn Network) -> oneshot::Receiver<u64> {
        let composed = self.compose();
        let gates = self.gates();
        let before = std::mem::replace(&mut self.shut, gates.clone());
        for node in before.keys().chain(gates.keys()) {
            net.set_gate(*node, gates.get(node).copied().unwrap_or_default());
        }
        if let Some(emulator) = net.links() {
            return emulator.change(|matrix| *matrix = composed);
        }
        let (tell, told) = oneshot::channel();
        // Cannot fail: the receiver is still in scope.
        let _ = tell.send(now_us());
        told
    }
}

impl Board {
    /// Creates an empty set over the link settings `base`. Random choices derive from `seed`.
    #[must_use]
    pub fn new(base: Matrix, seed: u64) -> Self {
        Self {
            state: Mutex::new(State {
                base,
                layers: Vec::new(),
                shut: BTreeMap::new(),
                chances: Prng::new(seed),
            }),
        }
    }

    /// Adds the links of a new node, with the base settings from `profile`. The network must
    /// already have these links.
    pub fn join(&self, net: &dyn Network, node: NodeId, profile: Option<&Profile>) {
        let mut state = self.lock();
        let place = node.place();
        state.base.join(place);
        if let Some(profile) = profile {
            profile.apply(&mut state.base, |from, to| from == place || to == place);
        }
        // No need to wait: this takes effect before the node's server starts.
        drop(state.put_in_force(net));
    }

    /// Removes a node's links and outside clients from all faults. Returns the faults that were
    /// removed or reduced as a result.
    pub fn leave(&self, net: &dyn Network, node: NodeId) -> Healed {
        {
            let mut state = self.lock();
            for layer in &mut state.layers {
                layer.clients.retain(|(id, _)| *id != node);
            }
        }
        let place = node.place();
        self.take_out(
            net,
            |_| true,
            |(from, to), _| *from == place || *to == place,
        )
    }

    /// Calls `draw` with the seeded random generator.
    pub fn draw<T>(&self, draw: impl FnOnce(&mut Prng) -> T) -> T {
        draw(&mut self.lock().chances)
    }

    /// Adds a fault and removes the earlier ones that it overrides completely. Returns their ids,
    /// and a receiver for the time at which the change took effect.
    pub fn put(&self, net: &dyn Network, layer: Layer) -> (Vec<String>, oneshot::Receiver<u64>) {
        let mut state = self.lock();
        let (gone, kept) = std::mem::take(&mut state.layers)
            .into_iter()
            .partition(|old| old.is_replaced_by(&layer));
        state.layers = kept;
        state.layers.push(layer);
        (ids(gone), state.put_in_force(net))
    }

    /// Modifies an active fault. Returns `None` if the fault is no longer active.
    pub fn alter(
        &self,
        net: &dyn Network,
        id: &str,
        alter: impl FnOnce(&mut Layer),
    ) -> Option<oneshot::Receiver<u64>> {
        let mut state = self.lock();
        alter(state.layers.iter_mut().find(|layer| layer.id == id)?);
        Some(state.put_in_force(net))
    }

    /// Heals the faults whose ids `is_selected` accepts.
    pub fn heal(&self, net: &dyn Network, is_meant: impl Fn(&str) -> bool) -> Healed {
        self.take_out(net, |layer| is_meant(&layer.id), |_, _| true)
    }

    /// Heals the selected faults on the links between the `core` nodes. They stay active on all
    /// other links.
    pub fn heal_core(
        &self,
        net: &dyn Network,
        core: &[usize],
        is_meant: impl Fn(&str) -> bool,
    ) -> Healed {
        let inside = |(from, to): &Pair| core.contains(from) && core.contains(to);
        self.take_out(net, |layer| is_meant(&layer.id), |pair, _| inside(pair))
    }

    /// Removes all link settings from these links. Partitions stay.
    pub fn reset(&self, net: &dyn Network, links: &[Pair]) -> Healed {
        let is_set = |pair: &Pair, effect: &Effect| links.contains(pair) && !effect.is_block();
        self.take_out(net, |_| true, is_set)
    }

    /// Returns true if the fault with this id is active.
    #[must_use]
    pub fn has(&self, id: &str) -> bool {
        self.lock().layers.iter().any(|layer| layer.id == id)
    }

    /// Removes the effects that `should_remove` accepts from the layers that `is_selected` accepts.
    fn take_out(
        &self,
        net: &dyn Network,
        is_meant: impl Fn(&Layer) -> bool,
        is_over: impl Fn(&Pair, &Effect) -> bool,
    ) -> Healed {
        let mut state = self.lock();
        let before = state.compose();
        let mut smaller = Vec::new();
        for layer in state.layers.iter_mut().filter(|layer| is_meant(layer)) {
            let count = layer.links.len();
            layer.links.retain(|(pair, effect)| !is_over(pair, effect));
            if layer.links.len() < count && !layer.links.is_empty() {
                let left = layer.links.iter().map(|(pair, _)| *pair).collect();
                smaller.push((layer.id.clone(), left));
            }
        }
        let (gone, kept) = std::mem::take(&mut state.layers)
            .into_iter()
            .partition(|layer| layer.links.is_empty());
        state.layers = kept;
        let now = state.compose();
        let opened = now
            .pairs()
            .filter(|(a, b)| before.link(*a, *b).is_blocked() && !now.link(*a, *b).is_blocked())
            .collect();
        Healed {
            gone: ids(gone),
            smaller,
            opened,
            in_force: state.put_in_force(net),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("the link faults mutex is not poisoned")
    }
}

fn ids(layers: Vec<Layer>) -> Vec<String> {
    layers.into_iter().map(|layer| layer.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Loopback;

    fn delay(us: u64) -> Effect {
        Effect::Set(LinkChange {
            delay_us: Some(us),
            ..LinkChange::default()
        })
    }

    fn layer(id: &str, links: &[Pair], effect: Effect) -> Layer {
        Layer::new(id.to_owned(), links, effect)
    }

    fn link(board: &Board, pair: Pair) -> LinkFaults {
        *board.lock().compose().link(pair.0, pair.1)
    }

    #[test]
    fn partitions_stand_on_top_of_what_was_set() {
        let net = Loopback::claim(&[]).unwrap();
        let board = Board::new(Matrix::clean(3), 1);
        let one = [(0, 1)];
        board.put(
            &net,
            layer("f1", &one, Effect::Block(Style::Drop, Clients::Between)),
        );
        board.put(
            &net,
            layer("f2", &one, Effect::Block(Style::Slow, Clients::Between)),
        );
        board.put(&net, layer("l3", &one, delay(7)));
        let both = link(&board, (0, 1));
        assert!(both.cut && both.delay_us > 7);
        let healed = board.heal(&net, |id| id == "f1");
        assert_eq!(
            (healed.gone, healed.opened),
            (vec!["f1".to_owned()], vec![(0, 1)])
        );
        assert!(!link(&board, (0, 1)).cut);
        board.heal(&net, |id| id == "f2");
        assert_eq!(link(&board, (0, 1)).delay_us, 7);
        assert!(board.has("l3") && !board.has("f2"));
    }

    #[test]
    fn a_change_that_says_all_that_an_earlier_one_said_replaces_it() {
        let net = Loopback::claim(&[]).unwrap();
        let board = Board::new(Matrix::clean(3), 1);
        let loss = Effect::Set(LinkChange {
            loss: Some(0.5),
            ..LinkChange::default()
        });
        board.put(&net, layer("l1", &[(0, 1), (1, 0)], delay(7)));
        board.put(&net, layer("l2", &[(0, 1), (1, 0)], loss));
        let (gone, _) = board.put(&net, layer("l3", &[(0, 1)], delay(8)));
        assert!(gone.is_empty(), "l1 still delays the reverse direction");
        let (gone, _) = board.put(&net, layer("l4", &[(1, 0), (0, 1), (1, 2)], delay(9)));
        assert_eq!(gone, ["l1", "l3"]);
        let mut passing = layer("l5", &[(1, 0), (0, 1), (1, 2)], delay(10));
        passing.is_passing = true;
        assert!(
            board.put(&net, passing).0.is_empty(),
            "a temporary fault replaces nothing"
        );
        board.heal(&net, |id| id == "l5");
        assert_eq!(link(&board, (0, 1)).delay_us, 9);
        assert_eq!(link(&board, (1, 0)).loss, 0.5);
    }

    #[test]
    fn a_node_that_goes_takes_its_part_of_the_faults_with_it() {
        let net = Loopback::claim(&[]).unwrap();
        let board = Board::new(Matrix::clean(3), 1);
        let block = Effect::Block(Style::Drop, Clients::Between);
        let mut isolated = layer("f1", &[(0, 2), (2, 0)], block);
        isolated.clients = vec![(NodeId(3), Gate::Shut)];
        board.put(&net, isolated);
        board.put(&net, layer("l2", &[(0, 2), (0, 1)], delay(7)));
        let healed = board.leave(&net, NodeId(3));
        assert_eq!(healed.gone, ["f1"]);
        assert_eq!(healed.smaller, [("l2".to_owned(), vec![(0, 1)])]);
        assert!(board.lock().shut.is_empty());
        board.join(&net, NodeId(4), None);
        assert!(link(&board, (3, 0)).is_clean());
        assert_eq!(link(&board, (0, 1)).delay_us, 7);
    }

    #[test]
    fn a_core_heals_and_a_reset_leaves_partitions() {
        let net = Loopback::claim(&[]).unwrap();
        let board = Board::new(Matrix::clean(3), 1);
        let all: Vec<Pair> = Matrix::clean(3).pairs().collect();
        board.put(
            &net,
            layer("f1", &all, Effect::Block(Style::Drop, Clients::Between)),
        );
        board.put(&net, layer("l2", &[(0, 1), (1, 0)], delay(7)));
        let healed = board.heal_core(&net, &[0, 1], |_| true);
        assert_eq!(healed.gone, ["l2"]);
        assert_eq!(healed.smaller.len(), 1);
        assert_eq!(healed.smaller[0].1.len(), 4);
        assert!(link(&board, (0, 1)).is_clean() && link(&board, (0, 2)).cut);
        board.put(&net, layer("l3", &all, delay(7)));
        let healed = board.reset(&net, &[(0, 2)]);
        assert_eq!(healed.smaller[0].0, "l3");
        let both = link(&board, (0, 2));
        assert!(both.cut && both.delay_us == 0);
        let flapping = board.alter(&net, "f1", |layer| layer.is_on = false);
        assert!(flapping.is_some() && !link(&board, (0, 2)).cut);
        assert!(board.alter(&net, "f9", |_| ()).is_none());
    }
}
