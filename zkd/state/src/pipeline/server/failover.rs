//! Pauses and resumes all client connections during a leader change.
//!
//! `peer` decides when a failover begins and ends. `ConnectionState` implements its effect on each
//! connection.

use zkd_proto::event::ServerState;
use zkd_proto::ids::Zxid;
use zkd_proto::time::Instant;

use super::{ConnectionRegistry, ServingMode, ZkServer};
use crate::pipeline::CloseReason;
use crate::pipeline::connection::state::ConnectionState;
use crate::pipeline::keeper::KeeperSupport;

impl ZkServer {
    /// Stops accepting sessions. Existing connections stay open until
    /// [`crate::pipeline::Delivery::GapBegins`] holds or closes them.
    pub fn stop_accepting_sessions(&self, state: ServerState) {
        *self.state.lock() = state;
        self.set_mode(ServingMode::Stopped);
    }

    /// Closes the connections whose failover deadline has passed. Returns the earliest remaining
    /// deadline.
    pub fn close_past_failover_deadline(&self, now: Instant) -> Option<Instant> {
        let mut next = None;
        let mut registry = self.registry.lock();
        self.for_each_held_connection(&registry, |state| match state.failover_deadline() {
            Some(until) if until > now => next = Some(until.min(next.unwrap_or(until))),
            _ => state.close_with(CloseReason::Gap(
                "no new leader was established in time (leaderGapMaxMs)",
            )),
        });
        registry.in_failover = next.is_some();
        next
    }

    /// Closes all connections that wait for a leader. `reason` appears in the server log.
    pub fn close_held_connections(&self, reason: &'static str) {
        let mut registry = self.registry.lock();
        self.for_each_held_connection(&registry, |state| {
            state.close_with(CloseReason::Gap(reason))
        });
        registry.in_failover = false;
    }

    /// Sets which of ClickHouse Keeper's extensions the leader supports, if they are enabled.
    ///
    /// A known result wakes the connections that waited for it. If the leader lacks the writes, the
    /// connections that rely on them are closed before they can resend or submit one.
    pub fn set_keeper_support(&self, support: KeeperSupport) {
        let Some(extensions) = &self.keeper else {
            return;
        };
        let registry = self.registry.lock();
        if support == KeeperSupport::Reads {
            // Requests still wait at this point, unless the connections are closed already.
            self.for_each_selected(
                &registry,
                |_| true,
                ConnectionState::close_if_using_keeper_writes,
            );
        }
        extensions.set_support(support);
        if support != KeeperSupport::Unknown {
            registry.by_id.values().for_each(|cnxn| cnxn.wake());
        }
    }

    /// Returns true until the leader has responded to the probe for ClickHouse Keeper's extensions.
    #[inline]
    pub(in crate::pipeline) fn awaits_keeper_support(&self) -> bool {
        (self.keeper.as_ref()).is_some_and(|it| it.support() == KeeperSupport::Unknown)
    }

    pub(super) fn begin_failover(&self, registry: &mut ConnectionRegistry, now: Instant) {
        registry.in_failover = true;
        registry.revalidating.clear();
        let max_ms = self.options.modes.leader_gap_max_ms.into();
        self.for_each_selected(
            registry,
            |_| true,
            |state| state.begin_failover(now, max_ms, self.options.auth.audit.is_some()),
        );
        self.flush_audit();
    }

    pub(super) fn end_failover(&self, registry: &mut ConnectionRegistry, resend_writes: bool) {
        registry.in_failover = false;
        self.for_each_held_connection(registry, |state| state.end_failover(resend_writes));
    }

    /// Closes the waiting connections that may have seen a transaction after `last_zxid`, where the
    /// history now ends.
    pub(super) fn on_truncated(&self, last_zxid: Zxid) {
        let registry = self.registry.lock();
        if last_zxid < registry.last_zxid_before_failover {
            let reason =
                CloseReason::Gap("the new leader lacks transactions that this server has served");
            self.for_each_held_connection(&registry, |state| state.close_with(reason.clone()));
        } else {
            self.for_each_held_connection(&registry, ConnectionState::on_truncated);
        }
    }

    fn for_each_held_connection(
        &self,
        registry: &ConnectionRegistry,
        change: impl FnMut(&mut ConnectionState),
    ) {
        self.for_each_selected(
            registry,
            |state| state.failover_deadline().is_some(),
            change,
        );
    }

    /// Applies `change` to the connections that `is_selected` accepts, and wakes those that do not
    /// wait for a leader afterwards.
    fn for_each_selected(
        &self,
        registry: &ConnectionRegistry,
        is_selected: fn(&ConnectionState) -> bool,
        mut change: impl FnMut(&mut ConnectionState),
    ) {
        for cnxn in registry.by_id.values() {
            let mut state = cnxn.state_mut();
            if is_selected(&state) {
                change(&mut state);
                if state.failover_deadline().is_none() {
                    cnxn.wake();
                }
            }
        }
    }
}
