//! Divides a run into periods by the faults that were active, and decides in which of them the
//! ensemble had to serve.
//!
//! That needs a *healthy majority*: voters that run, have no fault, and have at most a short delay
//! between them. Every other server is either *absent* (down, paused or completely cut off), or
//! *degraded*. ZooKeeper need not replace a degraded leader, and a degraded voter can disturb
//! elections. With such a voter, the ensemble must serve only while its leader is healthy.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use super::exits;
use crate::event::{FaultDetails, FaultKind, LabEvent, LabEventKind};
use crate::id::{NodeId, VotingRole};

/// Effect of a network fault on all of its links. Any other effect degrades them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkImpact {
    /// No packet passes.
    Cut,
    /// All packets pass, after a delay that causes no timeout.
    ShortDelay,
}

/// Condition of the ensemble, as the faults determine it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// The healthy majority with its healthy observers. Empty if there is no such majority.
    pub(crate) healthy: Vec<NodeId>,
    /// The servers that may keep their clients waiting.
    pub(crate) degraded: Vec<NodeId>,
    /// Whether the writes of all other clients must succeed.
    pub(crate) must_serve: bool,
    /// Whether any fault is active, or any server is down.
    pub(crate) has_faults: bool,
}

/// Time in microseconds on the event timeline during which the [`Health`] did not change.
#[derive(Clone, Debug)]
pub(crate) struct HealthPeriod {
    pub(crate) during: Range<u64>,
    pub(crate) health: Health,
}

/// The members and faults at one time.
struct FaultState<'a> {
    members: BTreeMap<NodeId, VotingRole>,
    /// The nodes whose addresses the workload has.
    initial: Vec<NodeId>,
    impacts: &'a HashMap<String, LinkImpact>,
    corrupted: Vec<NodeId>,
    down: BTreeSet<NodeId>,
    faults: BTreeMap<&'a str, &'a FaultDetails>,
    leader: Option<NodeId>,
}

/// Returns the periods since `begin_us`, of which the last has no end. `impacts` is by fault id.
pub(crate) fn periods(
    members: &BTreeMap<NodeId, VotingRole>,
    events: &[LabEvent],
    impacts: &HashMap<String, LinkImpact>,
    begin_us: u64,
) -> Vec<HealthPeriod> {
    let mut state = FaultState {
        members: members.clone(),
        initial: members.keys().copied().collect(),
        impacts,
        corrupted: exits::corrupted_nodes(events),
        down: BTreeSet::new(),
        faults: BTreeMap::new(),
        leader: None,
    };
    let (mut periods, mut start_us, mut health) = (Vec::new(), begin_us, state.health());
    for event in events {
        let next = state.observe(event).then(|| state.health());
        let Some(next) = next.filter(|next| *next != health) else {
            continue;
        };
        let health = std::mem::replace(&mut health, next);
        if event.t_us > begin_us {
            let during = start_us..event.t_us.max(start_us);
            start_us = during.end;
            periods.push(HealthPeriod { during, health });
        }
    }
    periods.push(HealthPeriod {
        during: start_us..u64::MAX,
        health,
    });
    periods
}

impl<'a> FaultState<'a> {
    /// Applies an event, and returns false if it is irrelevant.
    fn observe(&mut self, event: &'a LabEvent) -> bool {
        match (&event.kind, event.node) {
            (LabEventKind::FaultOn(fault), _) => _ = self.faults.insert(&fault.id, fault),
            (LabEventKind::FaultOff(fault), _) => _ = self.faults.remove(&*fault.id),
            (LabEventKind::NodeAdded { membership }, Some(id)) => {
                self.members.insert(id, *membership);
            }
            (LabEventKind::NodeRemoved { .. }, Some(id)) => _ = self.members.remove(&id),
            (LabEventKind::NodeSpawned { .. }, Some(id)) => _ = self.down.remove(&id),
            (LabEventKind::NodeExited { .. }, Some(id)) => {
                self.down.insert(id);
                self.leader.take_if(|leader| *leader == id);
            }
            (LabEventKind::NodeServing { role, .. }, id) if role.leads() => self.leader = id,
            (LabEventKind::NodeNotServing { .. } | LabEventKind::ElectionStarted { .. }, id)
                if id == self.leader =>
            {
                self.leader = None
            }
            _ => return false,
        }
        true
    }

    fn has_fault(&self, node: NodeId, is_kind: fn(FaultKind) -> bool) -> bool {
        (self.faults.values()).any(|fault| is_kind(fault.what) && fault.nodes.contains(&node))
    }

    fn is_running(&self, node: NodeId) -> bool {
        !self.down.contains(&node) && !self.has_fault(node, FaultKind::is_of_process)
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.members.get(&node) == Some(&VotingRole::Voter)
    }

    /// Returns the impacts of the faults on each directed link that has any, by its name.
    fn faulty_links(&self) -> HashMap<&str, Vec<Option<LinkImpact>>> {
        let mut links: HashMap<&str, Vec<_>> = HashMap::new();
        for fault in self.faults.values() {
            for link in &fault.links {
                links
                    .entry(link)
                    .or_default()
                    .push(self.impacts.get(&fault.id).copied());
            }
        }
        links
    }

    /// Returns a majority of servers without faults, all of which are linked, or else nothing. The
    /// search prefers the leader. It is greedy: a majority that it misses only demands less.
    fn find_majority(&self, are_linked: impl Fn(NodeId, NodeId) -> bool) -> Vec<NodeId> {
        let all = || self.members.keys().copied();
        let is_local = |kind| matches!(kind, FaultKind::Disk | FaultKind::Clock);
        let mut sound = Vec::from_iter(all().filter(|id| {
            self.is_running(*id) && !self.has_fault(*id, is_local) && !self.corrupted.contains(id)
        }));
        sound.sort_by_cached_key(|id| {
            (
                !self.is_voter(*id),
                all().filter(|other| !are_linked(*id, *other)).count(),
            )
        });
        let voter_count = all().filter(|id| self.is_voter(*id)).count();
        let leader = self.leader.iter().filter(|id| sound.contains(id));
        for first in leader.chain(&sound) {
            let mut group = vec![*first];
            for id in sound.iter().filter(|id| *id != first) {
                if group.iter().all(|other| are_linked(*id, *other)) {
                    group.push(*id);
                }
            }
            if group.iter().filter(|id| self.is_voter(**id)).count() * 2 > voter_count {
                group.sort_unstable();
                return group;
            }
        }
        Vec::new()
    }

    fn health(&self) -> Health {
        let links = self.faulty_links();
        let between = |a: &dyn std::fmt::Display, b: NodeId| {
            let names = [format!("{a}>{b}"), format!("{b}>{a}")];
            names.map(|name| links.get(&*name).map_or(&[][..], Vec::as_slice))
        };
        let is_short = |impact| impact == Some(LinkImpact::ShortDelay);
        let healthy = self.find_majority(|a, b| between(&a, b).concat().into_iter().all(is_short));
        let is_cut = |a, b| {
            between(&a, b)
                .iter()
                .all(|it| it.contains(&Some(LinkImpact::Cut)))
        };
        let degraded = Vec::from_iter(self.members.keys().copied().filter(|id| {
            let is_absent = !self.is_running(*id) || healthy.iter().all(|it| is_cut(*id, *it));
            !is_absent && !healthy.contains(id)
        }));
        let has_usable_leader = self.leader.is_some_and(|id| healthy.contains(&id))
            || !degraded.iter().any(|id| self.is_voter(*id));
        let mut client_links = healthy
            .iter()
            .flat_map(|id| between(&"clients", *id).concat());
        let is_reachable = healthy.iter().any(|id| self.initial.contains(id))
            && client_links.all(is_short)
            && self
                .faults
                .values()
                .all(|fault| fault.what != FaultKind::Client);
        Health {
            must_serve: is_reachable && has_usable_leader,
            has_faults: !self.faults.is_empty() || healthy.len() < self.members.len(),
            healthy,
            degraded,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the health of `count` voters with the leader n1, after faults on nodes or links.
    fn health(count: u8, faults: &[(&str, &str)]) -> Health {
        let mut events = vec![
            json!({"kind": "node.serving", "node": "n1", "role": "leader", "epoch": 1, "zxid": "0x0"}),
        ];
        let mut impacts = HashMap::new();
        for (id, (kind, targets)) in faults.iter().enumerate() {
            let (what, impact) = match *kind {
                "cut" => ("partition", Some(LinkImpact::Cut)),
                "delay" => ("link", Some(LinkImpact::ShortDelay)),
                other => (other, None),
            };
            impacts.extend(impact.map(|impact| (id.to_string(), impact)));
            let (links, nodes): (Vec<_>, Vec<_>) =
                targets.split_whitespace().partition(|it| it.contains('>'));
            events.push(
                json!({"kind": "fault.on", "id": id.to_string(), "fault": "", "what": what,
                "nodes": nodes, "links": links, "effective_us": 1}),
            );
        }
        let events = events.into_iter().map(|mut event| {
            (event["v"], event["seq"], event["t_us"]) = (1.into(), 1.into(), 1.into());
            (event["lab"], event["src"]) = ("".into(), "lab".into());
            serde_json::from_value(event).unwrap()
        });
        let members = (1..=count)
            .map(|id| (NodeId(id), VotingRole::Voter))
            .collect();
        periods(&members, &Vec::from_iter(events), &impacts, 0)
            .pop()
            .unwrap()
            .health
    }

    #[test]
    fn every_set_of_faulty_servers_is_classified_by_its_size_and_the_leader() {
        for (count, mask) in (1..=6).flat_map(|count| (0..1 << count).map(move |it| (count, it))) {
            let hit = Vec::from_iter((1..=count).filter(|id| mask >> (id - 1) & 1 == 1));
            let nodes = Vec::from_iter(hit.iter().map(|id| format!("n{id}"))).join(" ");
            let links = hit
                .iter()
                .flat_map(|a| (1..=count).map(move |b| format!("n{a}>n{b} n{b}>n{a}")));
            let links = Vec::from_iter(links).join(" ");
            let is_minority = hit.len() * 2 < count.into();
            let must_serve = |kind, targets: &str| health(count, &[(kind, targets)]).must_serve;
            assert_eq!(must_serve("kill", &nodes), is_minority);
            assert_eq!(must_serve("pause", &nodes), is_minority);
            assert_eq!(must_serve("cut", &links), is_minority || count == 1);
            assert!(must_serve("delay", &links));
            let spares_leader = is_minority && !hit.contains(&1);
            assert_eq!(must_serve("disk", &nodes), spares_leader);
            assert_eq!(must_serve("link", &links), spares_leader || count == 1);
        }
    }

    #[test]
    fn partial_cut_degrades_a_server() {
        assert!(!health(3, &[("cut", "n2>n1 n3>n1")]).must_serve);
        let bridge = health(3, &[("cut", "n1>n3 n3>n1")]);
        assert!(bridge.must_serve && bridge.degraded == [NodeId(3)]);
    }

    #[test]
    fn clients_must_reach_the_majority() {
        for (kind, must_serve) in [
            ("delay", true),
            ("cut", false),
            ("link", false),
            ("client", false),
        ] {
            assert_eq!(
                health(3, &[(kind, "clients>n2")]).must_serve,
                must_serve,
                "{kind}"
            );
        }
    }
}
