//! Tracks a lab's faults, to name the one that preceded an election.
//!
//! The descriptions state only what happened and in which order. A fault is attributed to the
//! leader only if it hit that server while it led.

use std::collections::BTreeMap;

use zklab_base::event::{FaultDetails, FaultKind, LabEventKind};
use zklab_base::id::NodeId;

use crate::fault_periods::{FaultChange, FaultPeriod, FaultPeriods};
use crate::state::server_links;
use crate::text::join_names;

/// The faults that are active, or have been since the last election.
#[derive(Debug, Default)]
pub(crate) struct FaultHistory {
    periods: FaultPeriods,
    /// By a fault's id, the leader that it has killed, stopped, paused or cut off from a server.
    hit_leaders: BTreeMap<String, NodeId>,
}

/// Returns the servers to which a partition blocks a link from or to `node`.
pub(crate) fn cut_peers(fault: &FaultDetails, node: NodeId) -> Vec<NodeId> {
    let links = server_links(fault).filter(|_| fault.what == FaultKind::Partition);
    let peers = links.filter_map(|(from, to)| {
        (from == node)
            .then_some(to)
            .or((to == node).then_some(from))
    });
    let mut peers = Vec::from_iter(peers);
    peers.sort_unstable();
    peers.dedup();
    peers
}

impl FaultHistory {
    /// Applies an event. Returns true if it is a new fault that hits `leader`.
    pub(crate) fn observe(
        &mut self,
        t_us: u64,
        kind: &LabEventKind,
        leader: Option<NodeId>,
    ) -> bool {
        let Some((FaultChange::Injected, period)) = self.periods.observe(t_us, kind) else {
            return false;
        };

        let fault = &period.details;
        let hit_leader = leader.filter(|leader| {
            fault.what.is_of_process() && fault.nodes.contains(leader)
                || !cut_peers(fault, *leader).is_empty()
        });
        (self.hit_leaders).extend(hit_leader.map(|leader| (fault.id.clone(), leader)));
        hit_leader.is_some()
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = &FaultDetails> {
        self.periods.active().map(|period| &period.details)
    }

    /// Forgets the healed faults, and which leader the others have hit.
    pub(crate) fn on_elected(&mut self) {
        self.periods.forget_healed();
        self.hit_leaders.clear();
    }

    fn hit_leader(&self, fault: &FaultPeriod) -> Option<NodeId> {
        self.hit_leaders.get(&fault.details.id).copied()
    }

    /// Describes the faults before an election that started at `start_us`. Also returns the time of
    /// the fault, if it hit the leader.
    pub(crate) fn describe_before(&self, start_us: u64) -> (Option<String>, Option<u64>) {
        // A restart ends a kill, but does not give the leader its role back.
        let applies = |fault: &&FaultPeriod| {
            let has_ended_leader =
                self.hit_leader(fault).is_some() && fault.details.what.ends_processes();
            let is_active = fault.to_us.is_none_or(|to_us| to_us >= start_us);
            fault.from_us <= start_us
                && fault.details.what != FaultKind::Client
                && (is_active || has_ended_leader)
        };
        let faults = Vec::from_iter(self.periods.all().iter().filter(applies));

        let stops_leader = |fault: &&&FaultPeriod| {
            self.hit_leader(fault).is_some() && fault.details.what.is_of_process()
        };
        let Some(last) = faults.iter().find(stops_leader).or(faults.last()) else {
            return (None, None);
        };
        let Some(leader) = self.hit_leader(last) else {
            let name =
                |fault: &&FaultPeriod| format!("{} {}", fault.details.id, fault.details.fault);
            let names = Vec::from_iter(faults.iter().map(name)).join(", ");
            return (Some(format!("active faults: {names}")), None);
        };

        let what = match last.details.what {
            FaultKind::Kill => "killed".to_owned(),
            FaultKind::Stop => "stopped".to_owned(),
            FaultKind::Restart => "restarted".to_owned(),
            FaultKind::Pause => "paused".to_owned(),
            _ => format!(
                "cut off from {}",
                join_names(&cut_peers(&last.details, leader))
            ),
        };
        let text = format!("the leader {leader} was {what} ({})", last.details.id);
        (Some(text), Some(last.from_us))
    }
}
