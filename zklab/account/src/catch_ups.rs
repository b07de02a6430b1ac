//! Follows each server from a start, a heal or the return of the quorum until it has caught up.
//!
//! A server that joins a leader has what that leader had before, so serving is enough after a start
//! or an election. After a heal, a server may have served all along, and must reach the zxid that
//! the lab then reads from the leader.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::event::election::{CatchUp, ElectionRecord, count_between};
use zklab_base::event::{HexZxid, LabEvent, LabEventKind};
use zklab_base::id::NodeId;

use crate::model::{CatchUpCause, IncidentStep, NodeCatchUp};
use crate::state::{EnsembleState, Obstacle, has_reached, is_heal};

/// Catch-up that has not ended.
#[derive(Debug)]
struct PendingCatchUp {
    step: usize,
    record: NodeCatchUp,
    /// The last heal, and the leader's zxid at that time once it is known. `None` if serving is
    /// enough.
    goal: Option<(u64, Option<HexZxid>)>,
    /// The leader's epoch when the catch-up began.
    epoch: Option<i64>,
    /// Whether the catch-up is reported even if the server turns out to lack nothing.
    was_away: bool,
}

#[derive(Debug, Default)]
struct NodeProgress {
    /// The step that keeps the server away from the leader.
    away_step: Option<usize>,
    /// Why a catch-up begins at the next update, and its step if that is known.
    next: Option<(CatchUpCause, Option<usize>)>,
    pending: Option<PendingCatchUp>,
    /// The last zxid that the server reported, and when it did.
    position: Option<(HexZxid, u64)>,
    /// The synchronization since the last catch-up, with the size of its snapshot.
    sync: Option<(CatchUp, Option<u64>)>,
    /// The step and the position of the last catch-up that has ended.
    last: Option<(usize, usize)>,
}

/// The catch-ups of all servers. Those that have ended are stored in their steps.
#[derive(Debug, Default)]
pub(crate) struct CatchUpTracker {
    nodes: BTreeMap<NodeId, NodeProgress>,
    /// The servers whose removal has begun. Such a server may follow the leader for a moment.
    leaving: BTreeSet<NodeId>,
    /// When a server last caught up.
    pub(crate) last_end_us: Option<u64>,
}

impl CatchUpTracker {
    /// Records zxids, synchronizations and removals. Returns true if the event is one of these.
    pub(crate) fn observe(
        &mut self,
        event: &LabEvent,
        records: &[ElectionRecord],
        steps: &mut [IncidentStep],
    ) -> bool {
        match (&event.kind, event.node) {
            (LabEventKind::CatchUpGoal { zxid }, _) => self.on_goal(event.t_us, *zxid),
            (
                LabEventKind::NodeZxid { zxid } | LabEventKind::NodeServing { zxid, .. },
                Some(node),
            ) => self.node(node).on_position(event.t_us, *zxid),
            (LabEventKind::Sync { txns, bytes, .. }, _) => {
                if let Some(sync) = CatchUp::of_event(&event.kind, records) {
                    let progress = self.node(sync.id);
                    progress.on_sync(sync, txns.is_some(), *bytes, steps);
                }
            }
            (LabEventKind::NodeRemoving { has_failed: false }, Some(node)) => {
                self.leaving.insert(node);
            }
            (LabEventKind::NodeRemoving { .. } | LabEventKind::NodeRemoved { .. }, Some(node)) => {
                self.leaving.remove(&node);
            }
            _ => return false,
        }
        true
    }

    fn on_goal(&mut self, t_us: u64, zxid: HexZxid) {
        let pending = self.nodes.values_mut().flat_map(|node| &mut node.pending);
        for (healed_us, goal) in pending.flat_map(|pending| &mut pending.goal) {
            if *healed_us <= t_us {
                goal.get_or_insert(zxid);
            }
        }
    }

    pub(crate) fn on_start(&mut self, node: NodeId, step: usize) {
        let progress = self.node(node);
        progress.next = Some((CatchUpCause::Start, Some(step)));
        progress.position = None;
        progress.sync = None;
    }

    /// Handles the heal of a fault that has affected `nodes`.
    pub(crate) fn on_heal(&mut self, t_us: u64, nodes: &[NodeId], step: usize) {
        for node in nodes {
            let progress = self.node(*node);
            match &mut progress.pending {
                Some(pending) => pending.goal = Some((t_us, None)),
                None => progress.next = Some((CatchUpCause::Heal, Some(step))),
            }
        }
    }

    pub(crate) fn on_dropout(&mut self, node: NodeId, step: usize) {
        let progress = self.node(node);
        progress.sync = None;
        match &mut progress.pending {
            Some(pending) => pending.record.has_rejoined = true,
            None => progress.next = Some((CatchUpCause::Dropout, Some(step))),
        }
    }

    /// Handles the end of an outage, after which every server has to catch up.
    pub(crate) fn on_quorum(&mut self, step: Option<usize>) {
        for progress in self.nodes.values_mut() {
            progress.next = Some((CatchUpCause::Quorum, step));
        }
    }

    /// Begins, interrupts and completes catch-ups according to the state. `step_of` returns the
    /// step that causes an obstacle, and `step` is the last step.
    pub(crate) fn update(
        &mut self,
        event: &LabEvent,
        state: &EnsembleState,
        has_quorum: bool,
        step_of: impl Fn(NodeId, Obstacle) -> Option<usize>,
        step: Option<usize>,
        steps: &mut [IncidentStep],
    ) {
        let t_us = event.t_us;
        let mut members = state.nodes();
        members.retain(|node| !self.leaving.contains(node));
        self.nodes.retain(|node, _| members.contains(node));

        for node in members {
            let progress = self.nodes.entry(node).or_default();
            let next = progress.next.take();

            let obstacle = state.obstacle(node);
            if obstacle.is_some() || !has_quorum {
                progress.interrupt(t_us, steps);
                // Without a quorum, the last leader's links say nothing about the next one's.
                let is_cut_off = matches!(obstacle, Some(Obstacle::CutOff { .. }));
                if let Some(obstacle) = obstacle.filter(|_| has_quorum || !is_cut_off) {
                    progress.away_step = step_of(node, obstacle).or(progress.away_step).or(step);
                }
                continue;
            }

            let away_step = progress.away_step.take();
            let (cause, next_step) = match (next, away_step) {
                (Some((CatchUpCause::Heal, _)) | None, Some(_)) => (CatchUpCause::Heal, away_step),
                (Some(next), _) => next,
                (None, None) => (CatchUpCause::Dropout, None),
            };
            if let Some(step) = next_step.or(step)
                && (next.is_some() || away_step.is_some())
            {
                progress.begin(node, event, cause, step, state);
                if let Some(pending) = &mut progress.pending {
                    pending.was_away = away_step.is_some();
                }
            }

            let end_us = progress.complete_if_caught_up(node, t_us, state, steps);
            self.last_end_us = self.last_end_us.max(end_us);
        }
    }

    fn node(&mut self, node: NodeId) -> &mut NodeProgress {
        self.nodes.entry(node).or_default()
    }

    /// Returns the step of a server's catch-up, unless that has ended.
    pub(crate) fn pending_step(&self, node: NodeId) -> Option<usize> {
        Some(self.nodes.get(&node)?.pending.as_ref()?.step)
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.nodes.values().any(|node| node.pending.is_some())
    }

    /// Returns true if a server is down, paused or cut off.
    pub(crate) fn has_absent_nodes(&self) -> bool {
        self.nodes.values().any(|node| node.away_step.is_some())
    }

    /// Returns the catch-ups of a step that have not ended.
    pub(crate) fn pending_of_step(&self, step: usize) -> impl Iterator<Item = NodeCatchUp> {
        self.nodes.values().filter_map(move |progress| {
            let pending = progress.pending.as_ref()?;
            (pending.step == step).then(|| with_sync(pending.record.clone(), progress.sync))
        })
    }
}

fn with_sync(mut record: NodeCatchUp, sync: Option<(CatchUp, Option<u64>)>) -> NodeCatchUp {
    record.sync = sync.map(|(sync, _)| sync);
    record.snapshot_bytes = sync.and_then(|(_, bytes)| bytes);
    record
}

impl NodeProgress {
    fn on_position(&mut self, t_us: u64, zxid: HexZxid) {
        if self.position.is_none_or(|(known, _)| known != zxid) || self.pending.is_none() {
            self.position = Some((zxid, t_us));
        }

        if let Some(pending) = &mut self.pending
            && let Some((_, Some(goal))) = pending.goal
            && !pending.record.has_rejoined
        {
            let lacked = count_between(zxid, goal).filter(|count| *count > 0);
            pending.record.lacked = pending.record.lacked.or(lacked);
        }
    }

    /// Records a synchronization. Both ends report it, and so do the packets, which alone count it.
    fn on_sync(
        &mut self,
        sync: CatchUp,
        is_counted: bool,
        bytes: Option<u64>,
        steps: &mut [IncidentStep],
    ) {
        let is_same = |known: &CatchUp| (known.mode, known.to_zxid) == (sync.mode, sync.to_zxid);
        match (&self.sync, self.last) {
            (Some((known, _)), _) if is_same(known) && !is_counted => {}
            // On a busy host, the packets' report can arrive after the server serves.
            (None, Some((step, index))) if is_counted && self.pending.is_none() => {
                let record = &mut steps[step].catch_ups[index];
                if record.sync.as_ref().is_some_and(is_same) {
                    *record = with_sync(record.clone(), Some((sync, bytes)));
                } else {
                    self.sync = Some((sync, bytes));
                }
            }
            _ => self.sync = Some((sync, bytes)),
        }
    }

    fn begin(
        &mut self,
        node: NodeId,
        event: &LabEvent,
        after: CatchUpCause,
        step: usize,
        state: &EnsembleState,
    ) {
        let t_us = event.t_us;
        let is_joining = matches!(
            event.kind,
            LabEventKind::NodeServing { .. } | LabEventKind::UpToDate { .. }
        );
        let has_kept_serving = state.is_serving(node) && !(is_joining && event.node == Some(node));
        if has_kept_serving {
            self.sync = None;
        }

        // Such a server can lack whatever was written during the fault.
        let needs_goal = has_kept_serving && is_heal(event);
        self.pending = Some(PendingCatchUp {
            step,
            record: NodeCatchUp {
                node,
                after,
                from_us: t_us,
                to_us: None,
                is_interrupted: false,
                has_rejoined: !has_kept_serving,
                sync: None,
                snapshot_bytes: None,
                lacked: None,
            },
            goal: needs_goal.then_some((t_us, None)),
            epoch: state.epoch(),
            was_away: false,
        });
    }

    /// Ends the catch-up if the server has caught up, and returns when it did.
    fn complete_if_caught_up(
        &mut self,
        node: NodeId,
        t_us: u64,
        state: &EnsembleState,
        steps: &mut [IncidentStep],
    ) -> Option<u64> {
        if state.leader() == Some(node) {
            self.pending = None;
            self.sync = None;
        }
        let pending = self.pending.as_ref().filter(|_| state.is_serving(node))?;

        let end_us = match pending.goal.filter(|_| pending.epoch == state.epoch()) {
            None => t_us,
            Some((_, goal)) => {
                let (zxid, at_us) = self.position.unzip();
                has_reached(goal?, state.epoch()?, zxid).then(|| at_us.unwrap_or(t_us))?
            }
        };

        let mut pending = self.pending.take()?;
        let end_us = end_us.max(pending.record.from_us);
        pending.record.to_us = Some(end_us);
        let record = &pending.record;
        if pending.was_away || record.has_rejoined || record.lacked.is_some() {
            self.store(pending, steps);
        }
        Some(end_us)
    }

    /// Ends the catch-up, because the server is kept away or there is no quorum.
    fn interrupt(&mut self, t_us: u64, steps: &mut [IncidentStep]) {
        let Some(mut pending) = self.pending.take() else {
            return;
        };
        // Servers leave their roles one after another, which is already a part of the outage.
        let is_behind = pending.record.has_rejoined || pending.record.lacked.is_some();
        if is_behind && pending.record.after != CatchUpCause::Dropout {
            pending.record.to_us = Some(t_us);
            pending.record.is_interrupted = true;
            self.store(pending, steps);
        }
    }

    fn store(&mut self, pending: PendingCatchUp, steps: &mut [IncidentStep]) {
        let catch_ups = &mut steps[pending.step].catch_ups;
        self.last = Some((pending.step, catch_ups.len()));
        catch_ups.push(with_sync(pending.record, self.sync.take()));
    }
}
