//! Keeps client connections open during a failover, and resumes them under the next leader. Apache
//! servers always close them.
//!
//! Invariant: connections are held only while this server sees every transaction. Each move of a
//! session to another server is a transaction ([`crate::pipeline::moves`]), so the server can
//! detect that a held connection is stale. Otherwise an old write on that connection could be
//! applied after the session's newer ones.
//!
//! Connections are therefore closed unless all of these are true:
//! - The lost leader recorded session moves.
//! - The lost leader granted leases, which keep running during the election.
//! - The lost leader was not silent for `syncLimit`, which suggests that this server is
//!   partitioned.
//! - This server receives no SNAP, which would hide individual transactions.
//! - No epoch lies between the old leader's and the new leader's.

use super::{Core, Doubt};
use crate::event::ServerState;
use crate::ids::{Epoch, SessionId};
use crate::pipeline::Delivery;
use crate::time::Instant;

/// Reserved session id that a learner revalidates to find out whether its leader records session
/// moves. Such a leader responds "valid"; Apache leaders respond "invalid".
pub(super) const RECORDS_MOVES: SessionId = SessionId::NONE;

/// Delay in ms before held connections are first checked for their failover timeout. Most failovers
/// finish sooner.
const FIRST_LOOK_MS: u64 = 20;

/// A failover in progress, during which client connections are held for the next leader.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    /// The epoch in which the connections were last served.
    pub(super) epoch: Epoch,
    /// Next time to check whether a held connection has exceeded its failover timeout.
    pub(super) due: Instant,
}

impl Core {
    /// Returns true if holding connections during a failover is enabled.
    pub(super) fn keeps_connections(&self) -> bool {
        self.server.options().modes.leader_gap_max_ms > 0
    }

    /// Stops serving clients, and either holds or closes their connections. `resumable_epoch` is
    /// the epoch that was served, or `None` if its leader does not meet the conditions for holding
    /// them.
    pub(super) fn stop_serving(&mut self, recorded: Option<Epoch>) {
        let is_certain =
            self.gap.is_none() && self.doubt == Doubt::None && self.keeps_connections();
        let due = self.now.instant + FIRST_LOOK_MS;
        self.gap = recorded
            .filter(|_| is_certain)
            .map(|epoch| Gap { epoch, due });
        if self.gap.is_some() {
            self.server.pause_serving(ServerState::Looking);
            self.out.deliver.push(Delivery::GapBegins);
        } else {
            self.server.stop_serving(ServerState::Looking);
        }
    }

    /// Resumes the held connections, or closes them if this server has missed an epoch.
    ///
    /// Call this once the server has the history of `epoch` and none of its clients' earlier
    /// requests is still in flight. If `hands_on` is true, writes that were lost are resubmitted;
    /// otherwise their connections are closed.
    pub(super) fn end_gap(&mut self, epoch: Epoch, hands_on: bool) {
        if self
            .gap
            .take_if(|gap| epoch == gap.epoch || epoch == gap.epoch.next())
            .is_some()
        {
            self.out.deliver.push(Delivery::GapEnds { hands_on });
        }
        self.give_up_gap("this server has missed an epoch");
    }

    /// Closes all held connections, if there are any.
    pub(super) fn give_up_gap(&mut self, why: &'static str) {
        if self.gap.take().is_some() {
            self.server.close_waiting(why);
        }
    }

    /// Closes the held connections whose failover timeout has expired.
    pub(super) fn on_gap_timeout(&mut self) {
        let now = self.now.instant;
        if let Some(gap) = self.gap.filter(|gap| gap.due <= now) {
            self.gap = self.server.close_overdue(now).map(|due| Gap { due, ..gap });
        }
    }
}
