//! Lets a driver with a long queue of inputs keep the heartbeats and session leases running.
//! Otherwise the other servers would take a busy server for a silent one.

use zkd_proto::ids::LinkId;
use zkd_proto::time::Now;

use super::{QuorumPeer, Role};

impl QuorumPeer {
    /// Returns true if `link` is a heartbeat link. Its packets may overtake those of other links.
    pub fn is_heartbeat_link(&self, link: LinkId) -> bool {
        match &self.role {
            Role::Leading(role) => role.zab.is_heartbeat_link(link),
            Role::Learner(role) => role.is_heartbeat_link(link),
            _ => false,
        }
    }

    /// Returns the size of the committed transactions that the next [`Self::ready`] delivers.
    #[inline]
    pub fn undelivered_bytes(&self) -> usize {
        match &self.role {
            Role::Leading(role) => role.zab.undelivered_bytes(),
            Role::Learner(role) => role.zab.undelivered_bytes,
            _ => 0,
        }
    }

    /// Runs only the timers of the heartbeats and leases. The others could expire a session or a
    /// connection whose packets are still in the driver's queue.
    pub fn keep_alive(&mut self, now: Now) {
        self.core.now = now;
        self.check_leases();
        if let Role::Learner(role) = &mut self.role {
            role.on_heartbeat_timeout(&mut self.core);
        }
    }

    /// Ends and renews the session leases that are due.
    pub(super) fn check_leases(&mut self) {
        if self.core.on_lease_timeout() {
            match &mut self.role {
                Role::Learner(role) => role.renew_leases(&mut self.core),
                Role::Leading(role) => role.renew_leases(&mut self.core),
                _ => {}
            }
        }
    }
}
