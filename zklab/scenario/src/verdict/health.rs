//! Divides a run into periods by the faults that were active, and decides in which of them the
//! ensemble had to serve.
//!
//! That needs a *healthy majority*: voters that run, have no fault, and have sound links
//! between them. Every other server is either *absent* (down, paused or completely cut off), or
//! *degraded*. ZooKeeper need not replace a degraded leader, and a degraded voter can disturb
//! elections. With such a voter, the ensemble must serve only while its leader is healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use zklab_account::fault_periods::FaultPeriods;
use zklab_base::event::fault_kind::FaultImpact;
use zklab_base::event::fault_outcome::DiskEffect;
use zklab_base::event::{FaultDetails, FaultKind, LabEvent, LabEventKind};
use zklab_base::id::{NodeId, VotingRole};
use zklab_net::links::matrix::HOST_CLIENTS_ENDPOINT;

use super::links::{LinkCondition, LinkDemand, UnsoundLinks};
use crate::artifacts::facts::RunFacts;

/// Condition of the ensemble, as the faults determine it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Health {
    /// The healthy majority with its healthy observers. Empty if there is no such majority.
    pub(super) healthy: Vec<NodeId>,
    /// The servers that may keep their clients waiting.
    pub(super) degraded: Vec<NodeId>,
    /// Whether the writes of all other clients must succeed.
    pub(super) must_serve: bool,
    /// Whether any fault is active, any server is down, or any link is not sound.
    pub(super) has_faults: bool,
    /// Number of voters that form a quorum.
    pub(super) quorum_size: usize,
}

/// Time in microseconds on the event timeline during which the [`Health`] did not change.
#[derive(Clone, Debug)]
pub(super) struct HealthPeriod {
    pub(super) during: Range<u64>,
    pub(super) health: Health,
}

/// The members and faults at one time.
struct FaultState {
    members: BTreeMap<NodeId, VotingRole>,
    /// The nodes whose addresses the workload has.
    initial: Vec<NodeId>,
    links: UnsoundLinks,
    /// The nodes whose files a fault has damaged so far. A server may notice that at any start.
    corrupted: BTreeSet<NodeId>,
    down: BTreeSet<NodeId>,
    faults: FaultPeriods,
    leader: Option<NodeId>,
}

/// Returns the periods since the first step, of which the last has no end.
pub(super) fn periods(facts: &RunFacts, events: &[LabEvent]) -> Vec<HealthPeriod> {
    let membership_of = |node: &NodeId| {
        let start = facts.lab.starts.iter().find(|start| start.node == *node);
        (
            *node,
            start.map_or(VotingRole::Voter, |start| start.membership),
        )
    };
    let mut state = FaultState {
        members: facts.setup.nodes.iter().map(membership_of).collect(),
        initial: facts.setup.nodes.clone(),
        links: UnsoundLinks::new(),
        corrupted: BTreeSet::new(),
        down: BTreeSet::new(),
        faults: FaultPeriods::default(),
        leader: None,
    };
    let mut periods = vec![HealthPeriod {
        during: facts.begin_us..u64::MAX,
        health: state.health(),
    }];

    // The final `None` lets the changes of the links after the last event apply too.
    let demand = LinkDemand::of_run(facts);
    let mut link_states = facts.lab.links.iter().peekable();
    for event in events.iter().map(Some).chain([None]) {
        let t_us = event.map_or(u64::MAX, |event| event.t_us);
        while let Some(links) = link_states.next_if(|links| links.t_us <= t_us) {
            state.links = demand.unsound_links(links);
            start_period(&mut periods, links.t_us, state.health());
        }
        if event.is_some_and(|event| state.observe(event)) {
            start_period(&mut periods, t_us, state.health());
        }
    }
    periods
}

/// Makes `health` apply from `t_us` on. Events arrive only roughly in the order of their times.
fn start_period(periods: &mut Vec<HealthPeriod>, t_us: u64, health: Health) {
    let is_first = periods.len() == 1;
    let last = periods.last_mut().expect("the first period always exists");
    if is_first && t_us <= last.during.start {
        last.health = health;
    } else if last.health != health {
        last.during.end = t_us.max(last.during.start);
        let during = last.during.end..u64::MAX;
        periods.push(HealthPeriod { during, health });
    }
}

impl FaultState {
    /// Applies an event, and returns false if it is irrelevant.
    fn observe(&mut self, event: &LabEvent) -> bool {
        self.faults.observe(event.t_us, &event.kind);
        match (&event.kind, event.node) {
            (LabEventKind::FaultOn(fault), _) => {
                if DiskEffect::of(fault).is_some_and(DiskEffect::is_damage) {
                    self.corrupted.extend(&fault.nodes);
                }
            }
            (LabEventKind::FaultOff(_), _) => {}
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

    /// Returns the faults that have not been healed, even while they are switched off.
    fn active_faults(&self) -> impl Iterator<Item = &FaultDetails> {
        self.faults.active().map(|fault| &fault.details)
    }

    fn has_fault(&self, node: NodeId, is_kind: fn(FaultKind) -> bool) -> bool {
        self.active_faults()
            .any(|fault| is_kind(fault.what) && fault.nodes.contains(&node))
    }

    fn is_running(&self, node: NodeId) -> bool {
        !self.down.contains(&node) && !self.has_fault(node, FaultKind::is_of_process)
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.members.get(&node) == Some(&VotingRole::Voter)
    }

    fn voter_count(&self) -> usize {
        self.members
            .keys()
            .filter(|node| self.is_voter(**node))
            .count()
    }

    /// Returns the conditions of the two links between two endpoints.
    fn links_between(&self, first: usize, second: usize) -> [LinkCondition; 2] {
        [(first, second), (second, first)].map(|ends| {
            self.links
                .get(&ends)
                .copied()
                .unwrap_or(LinkCondition::Sound)
        })
    }

    /// Returns true if both links between two servers are sound, and no fault withholds a message.
    fn are_linked(&self, first: NodeId, second: NodeId) -> bool {
        let withholds = |fault: &FaultDetails| {
            fault.what.impact() == FaultImpact::MessagesWithheld
                && (fault.links.contains(&format!("{first}>{second}"))
                    || fault.links.contains(&format!("{second}>{first}")))
        };
        self.links_between(first.index(), second.index()) == [LinkCondition::Sound; 2]
            && !self.active_faults().any(withholds)
    }

    /// Returns a majority of servers without faults, all of which are linked, or else nothing. The
    /// search prefers the leader. It is greedy: a majority that it misses only demands less.
    fn find_majority(&self) -> Vec<NodeId> {
        let all = || self.members.keys().copied();
        let is_local = |kind: FaultKind| kind.impact() == FaultImpact::Degraded;
        let mut sound = Vec::from_iter(all().filter(|id| {
            self.is_running(*id) && !self.has_fault(*id, is_local) && !self.corrupted.contains(id)
        }));
        sound.sort_by_cached_key(|id| {
            (
                !self.is_voter(*id),
                all().filter(|other| !self.are_linked(*id, *other)).count(),
            )
        });

        let voter_count = self.voter_count();
        let leader = self.leader.iter().filter(|id| sound.contains(id));
        for first in leader.chain(&sound) {
            let mut group = vec![*first];
            for id in sound.iter().filter(|id| *id != first) {
                if group.iter().all(|other| self.are_linked(*id, *other)) {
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
        let healthy = self.find_majority();

        let mut degraded = Vec::new();
        for &node in self.members.keys().filter(|node| !healthy.contains(node)) {
            let is_cut_from = |other: &NodeId| {
                self.links_between(node.index(), other.index()) == [LinkCondition::Cut; 2]
            };
            if self.is_running(node) && !healthy.iter().all(is_cut_from) {
                degraded.push(node);
            }
        }
        let has_usable_leader = self.leader.is_some_and(|node| healthy.contains(&node))
            || !degraded.iter().any(|node| self.is_voter(*node));

        let has_clients = |node: &NodeId| {
            self.links_between(HOST_CLIENTS_ENDPOINT, node.index()) == [LinkCondition::Sound; 2]
        };
        let is_reachable = healthy.iter().any(|node| self.initial.contains(node))
            && healthy.iter().all(has_clients)
            && self
                .active_faults()
                .all(|fault| fault.what.impact() != FaultImpact::ClientsDisturbed);

        Health {
            must_serve: is_reachable && has_usable_leader,
            has_faults: self.active_faults().next().is_some()
                || !is_reachable
                || healthy.len() < self.members.len(),
            quorum_size: self.voter_count() / 2 + 1,
            healthy,
            degraded,
        }
    }
}

#[cfg(test)]
mod tests {
    use zklab_base::event::fault_outcome::FaultOutcome;

    use super::*;
    use crate::verdict::tests::run_builder::RunBuilder;

    /// Returns the health of `count` voters with the leader n1, after faults on nodes or links.
    fn health(count: u8, faults: &[(&str, &str)]) -> Health {
        let mut run = RunBuilder::new(count, "");
        for (kind, targets) in faults {
            match *kind {
                "cut" => run.set_links(1, r#"{"cut": true}"#, targets),
                "delay" => run.set_links(1, r#"{"delay_us": 1000}"#, targets),
                "link" => run.set_links(1, r#"{"loss": 0.1}"#, targets),
                other => run.fault(1..u64::MAX, other, targets),
            }
        }
        periods(&run.facts, &run.events).pop().unwrap().health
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
    fn damaged_server_is_no_part_of_a_majority_from_its_damage_on() {
        let mut run = RunBuilder::new(3, "");
        run.fault(1_000..u64::MAX, "kill", "n2");
        run.fault(2_000..2_001, "disk", "n3");
        for event in &mut run.events {
            if let LabEventKind::FaultOn(fault) = &mut event.kind
                && fault.what == FaultKind::Disk
            {
                fault.outcome = Some(FaultOutcome::Disk(DiskEffect::Damage));
            }
        }

        let periods = periods(&run.facts, &run.events);
        let healthy = Vec::from_iter(periods.iter().map(|period| period.health.healthy.len()));
        assert_eq!(healthy, [3, 2, 0]);
        assert!(!periods[2].health.must_serve);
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
