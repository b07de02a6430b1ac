//! Tracks a lab's faults, to name the one that preceded an election.
//!
//! The descriptions state only what happened and in which order. A fault is attributed to the
//! leader only if it hit that server while it led.

use super::join_names;
use crate::event::{FaultDetails, FaultKind};
use crate::id::NodeId;

#[derive(Debug)]
struct FaultPeriod {
    details: FaultDetails,
    on_us: u64,
    off_us: Option<u64>,
    /// The leader that the fault has killed, stopped, paused or cut off from a server.
    hit_leader: Option<NodeId>,
}

/// The faults that are active, or have been since the last election.
#[derive(Debug, Default)]
pub(super) struct FaultHistory {
    periods: Vec<FaultPeriod>,
}

/// Returns the servers to which a partition blocks a link from or to `node`.
pub(super) fn cut_peers(fault: &FaultDetails, node: NodeId) -> Vec<NodeId> {
    let links = fault
        .links
        .iter()
        .filter(|_| fault.what == FaultKind::Partition);
    let peers = links.filter_map(|link| {
        let (from, to) = link.split_once('>')?;
        let (from, to): (NodeId, NodeId) = (from.parse().ok()?, to.parse().ok()?);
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
    /// Adds or updates a fault. Returns true if it is new and hits `leader`.
    pub(super) fn begin(
        &mut self,
        t_us: u64,
        fault: &FaultDetails,
        leader: Option<NodeId>,
    ) -> bool {
        if let Some(known) = self.find_active(&fault.id) {
            known.details = fault.clone();
            return false;
        }
        let hit_leader = leader.filter(|leader| {
            fault.what.is_of_process() && fault.nodes.contains(leader)
                || !cut_peers(fault, *leader).is_empty()
        });
        self.periods.push(FaultPeriod {
            details: fault.clone(),
            on_us: t_us,
            off_us: None,
            hit_leader,
        });
        hit_leader.is_some()
    }

    pub(super) fn end(&mut self, t_us: u64, id: &str) {
        if let Some(known) = self.find_active(id) {
            known.off_us = Some(t_us);
        }
    }

    fn find_active(&mut self, id: &str) -> Option<&mut FaultPeriod> {
        let mut periods = self.periods.iter_mut();
        periods.rfind(|one| one.off_us.is_none() && one.details.id == id)
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &FaultDetails> {
        let active = self.periods.iter().filter(|one| one.off_us.is_none());
        active.map(|one| &one.details)
    }

    /// Forgets the healed faults, and which leader the others have hit.
    pub(super) fn on_elected(&mut self) {
        self.periods.retain(|one| one.off_us.is_none());
        self.periods
            .iter_mut()
            .for_each(|one| one.hit_leader = None);
    }

    /// Describes the faults before an election that started at `start_us`. Also returns the time of
    /// the fault, if it hit the leader.
    pub(super) fn describe_before(&self, start_us: u64) -> (Option<String>, Option<u64>) {
        // A restart ends a kill, but does not give the leader its role back.
        let applies = |fault: &&FaultPeriod| {
            let has_ended_leader =
                fault.hit_leader.is_some() && fault.details.what.ends_processes();
            let is_active = fault.off_us.is_none_or(|off_us| off_us >= start_us);
            fault.on_us <= start_us
                && fault.details.what != FaultKind::Client
                && (is_active || has_ended_leader)
        };
        let faults = Vec::from_iter(self.periods.iter().filter(applies));

        let stops_leader = |fault: &&&FaultPeriod| {
            fault.hit_leader.is_some() && fault.details.what.is_of_process()
        };
        let Some(last) = faults.iter().find(stops_leader).or(faults.last()) else {
            return (None, None);
        };
        let Some(leader) = last.hit_leader else {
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
        (Some(text), Some(last.on_us))
    }
}
