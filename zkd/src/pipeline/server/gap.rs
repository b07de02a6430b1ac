//! Pauses and resumes all client connections during a leader change.
//!
//! `peer` decides when a failover begins and ends. `ConnectionState` implements its effect on each
//! connection.

use super::{Mode, Registry, ZkServer};
use crate::event::ServerState;
use crate::ids::Zxid;
use crate::pipeline::Fault;
use crate::pipeline::lane::Lane;
use crate::time::Instant;

impl ZkServer {
    /// Stops accepting sessions. Existing connections stay open until
    /// [`crate::pipeline::Delivery::GapBegins`] holds or closes them.
    pub fn pause_serving(&self, state: ServerState) {
        *self.state.lock() = state;
        self.set_mode(Mode::Stopped);
    }

    /// Closes the connections whose failover deadline has passed. Returns the earliest remaining
    /// deadline.
    pub fn close_overdue(&self, now: Instant) -> Option<Instant> {
        let mut next = None;
        let mut registry = self.registry.lock();
        self.each_waiting(&registry, |lane| match lane.waits_until() {
            Some(until) if until > now => next = Some(until.min(next.unwrap_or(until))),
            _ => lane.break_off(Fault::Gap("no new leader was established in time (leaderGapMaxMs)")),
        });
        registry.has_gap = next.is_some();
        next
    }

    /// Closes all connections that wait for a leader. `reason` appears in the server log.
    pub fn close_waiting(&self, why: &'static str) {
        let mut registry = self.registry.lock();
        self.each_waiting(&registry, |lane| lane.break_off(Fault::Gap(why)));
        registry.has_gap = false;
    }

    pub(super) fn begin_gap(&self, registry: &mut Registry, now: Instant) {
        registry.has_gap = true;
        registry.revalidating.clear();
        let max_ms = self.options.modes.leader_gap_max_ms.into();
        self.each(
            registry,
            |_| true,
            |lane| lane.begin_gap(now, max_ms, self.options.auth.audit.is_some()),
        );
        self.flush_audit();
    }

    pub(super) fn end_gap(&self, registry: &mut Registry, hands_on: bool) {
        registry.has_gap = false;
        self.each_waiting(registry, |lane| lane.end_gap(hands_on));
    }

    /// Closes the waiting connections that may have seen a transaction after `last_zxid`, where the
    /// history now ends.
    pub(super) fn on_truncated(&self, last_zxid: Zxid) {
        let registry = self.registry.lock();
        if last_zxid < registry.served_zxid {
            let fault = Fault::Gap("the new leader lacks transactions that this server has served");
            self.each_waiting(&registry, |lane| lane.break_off(fault.clone()));
        } else {
            self.each_waiting(&registry, Lane::on_truncated);
        }
    }

    fn each_waiting(&self, registry: &Registry, change: impl FnMut(&mut Lane)) {
        self.each(registry, |lane| lane.waits_until().is_some(), change);
    }

    /// Applies `change` to the connections that `is_selected` accepts, and wakes those that do not
    /// wait for a leader afterwards.
    fn each(
        &self,
        registry: &Registry,
        is_meant: fn(&Lane) -> bool,
        mut change: impl FnMut(&mut Lane),
    ) {
        for cnxn in registry.by_id.values() {
            let mut lane = cnxn.lane().lock();
            if is_meant(&lane) {
                change(&mut lane);
                lane.count(&self.load);
                if lane.waits_until().is_none() {
                    cnxn.wake();
                }
            }
        }
    }
}
