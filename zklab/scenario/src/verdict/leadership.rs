//! Derives when each server was *in touch*: it served under a leader with a healthy quorum, and no
//! server was degraded. Only then does the leader certainly learn of that server's clients, and the
//! server of the leader's commits.

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_account::sources::shows_present_state;
use zklab_base::event::{LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;

use super::allowance::RETRANSMIT_US;
use super::health::{Health, HealthPeriod};

/// Time in which a server stayed in touch with one leader, in microseconds.
#[derive(Debug)]
struct InTouchPeriod {
    epoch: i64,
    /// When any backlog from before the period had been delivered.
    settled_us: u64,
    end_us: u64,
}

/// The periods in which the servers were in touch.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    periods: BTreeMap<NodeId, Vec<InTouchPeriod>>,
    /// The starts of all periods, in order.
    joins_us: Vec<u64>,
    /// The times in which a server acted as the leader although it may have been replaced.
    doubtful: Vec<Range<u64>>,
}

/// The role and the epoch of each server that reports to be serving.
type ServingNodes = BTreeMap<NodeId, (Role, i64)>;

enum StateChange<'a> {
    Health(&'a Health),
    Serves(NodeId, Role, i64),
    Stops(NodeId),
}

impl Leadership {
    /// Combines the faults with what the servers reported. A link that is silent for `sync_limit_us`
    /// is closed, which limits its backlog.
    pub(super) fn new(health: &[HealthPeriod], events: &[LabEvent], sync_limit_us: u64) -> Self {
        let mut changes = Vec::new();
        for period in &health[1..] {
            changes.push((period.during.start, StateChange::Health(&period.health)));
        }
        for event in events {
            let Some(node) = event.node else { continue };
            let change = match event.kind {
                LabEventKind::NodeServing { role, epoch, .. } => {
                    StateChange::Serves(node, role, epoch)
                }
                LabEventKind::NodeNotServing { .. }
                | LabEventKind::SteppedDown { .. }
                | LabEventKind::ElectionStarted { .. }
                | LabEventKind::NodeExited { .. } => StateChange::Stops(node),
                _ => continue,
            };
            if shows_present_state(event.src) {
                changes.push((event.t_us, change));
            }
        }
        changes.sort_by_key(|(t_us, _)| *t_us);

        let mut leadership = Self::default();
        let mut serving = ServingNodes::new();
        let mut current = &health[0].health;
        for (t_us, change) in changes {
            match change {
                StateChange::Health(next) => current = next,
                StateChange::Serves(node, role, epoch) => _ = serving.insert(node, (role, epoch)),
                StateChange::Stops(node) => _ = serving.remove(&node),
            }
            leadership.update(t_us, current, &serving, sync_limit_us);
        }
        leadership
    }

    fn update(&mut self, t_us: u64, health: &Health, serving: &ServingNodes, sync_limit_us: u64) {
        let in_touch = nodes_in_touch(health, serving);
        for (node, periods) in &mut self.periods {
            if let Some(last) = periods.last_mut()
                && in_touch.get(node) != Some(&last.epoch)
            {
                last.end_us = last.end_us.min(t_us);
            }
        }

        for (&node, &epoch) in &in_touch {
            let periods = self.periods.entry(node).or_default();
            let backlog_us = match periods.last() {
                Some(last) if last.end_us == u64::MAX => continue,
                // TCP backs off for as long again as the link was interrupted.
                Some(last) => (t_us - last.end_us).min(sync_limit_us) + RETRANSMIT_US,
                None => 0,
            };
            periods.push(InTouchPeriod {
                epoch,
                settled_us: t_us + backlog_us,
                end_us: u64::MAX,
            });
            self.joins_us.push(t_us);
        }

        let newest = serving.values().map(|(_, epoch)| *epoch).max();
        let is_doubtful = serving.iter().any(|(node, (role, epoch))| {
            *role == Role::Leader && (Some(*epoch) < newest || !health.healthy.contains(node))
        });
        match self.doubtful.last_mut().filter(|last| last.end == u64::MAX) {
            Some(open) if !is_doubtful => open.end = t_us,
            None if is_doubtful => self.doubtful.push(t_us..u64::MAX),
            _ => {}
        }
    }

    /// Returns true if the server, or for `None` every server, was in touch and without a backlog
    /// throughout `during`.
    pub(super) fn was_in_touch(&self, node: Option<NodeId>, during: &Range<u64>) -> bool {
        let covers = |periods: &Vec<InTouchPeriod>| {
            let index = periods.partition_point(|period| period.end_us < during.end);
            periods
                .get(index)
                .is_some_and(|period| period.settled_us <= during.start)
        };
        match node {
            Some(node) => self.periods.get(&node).is_some_and(covers),
            None => !self.periods.is_empty() && self.periods.values().all(covers),
        }
    }

    /// Returns true if any server is in touch at the end of the record.
    pub(super) fn ends_in_touch(&self) -> bool {
        let mut last = self.periods.values().filter_map(|periods| periods.last());
        last.any(|period| period.end_us == u64::MAX)
    }

    /// Returns when a server last came in touch before `t_us`, also with a new leader.
    pub(super) fn last_join_us(&self, t_us: u64) -> u64 {
        let count = self.joins_us.partition_point(|join_us| *join_us <= t_us);
        self.joins_us[..count].last().copied().unwrap_or(0)
    }

    /// Returns true if a leader that may have been replaced was serving at some time in `during`.
    pub(super) fn had_doubtful_leader(&self, during: &Range<u64>) -> bool {
        let index = self
            .doubtful
            .partition_point(|period| period.end < during.start);
        self.doubtful
            .get(index)
            .is_some_and(|period| period.start <= during.end)
    }
}

/// Returns the servers that are in touch, each with the leader's epoch.
fn nodes_in_touch(health: &Health, serving: &ServingNodes) -> BTreeMap<NodeId, i64> {
    let newest = serving.values().map(|(_, epoch)| *epoch).max();
    let mut in_touch = BTreeMap::new();
    let mut has_leader = false;
    let mut voter_count = 0;
    for (&node, &(role, epoch)) in serving {
        // An observer may replicate from a follower that has a fault.
        let is_linked = role != Role::Observer || !health.has_faults;
        if Some(epoch) == newest && health.healthy.contains(&node) && is_linked {
            in_touch.insert(node, epoch);
            has_leader |= role.leads();
            voter_count += usize::from(role != Role::Observer);
        }
    }

    if !has_leader || voter_count < health.quorum_size || !health.degraded.is_empty() {
        in_touch.clear();
    }
    in_touch
}
