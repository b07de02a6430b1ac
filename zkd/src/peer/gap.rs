//! From the loss of a leader to the next one: whether clients' connections are kept, and when they go on.
//!
//! Law kept here: they are kept only while this server sees every txn, and every move of a session is one
//! ([`crate::pipeline::moves`]). So the leader that was lost must have recorded moves, no SNAP may come, and no epoch may lie
//! between the two reigns. It must also have granted leases, which keep running during the
//! election, and it must not have been silent for `syncLimit`. Where that is not certain they are closed, as Apache's servers always do.

use super::{Core, Doubt};
use crate::event::ServerState;
use crate::ids::{Epoch, SessionId};
use crate::pipeline::Delivery;
use crate::time::Instant;

/// A learner asks its leader whether this session lives, which nobody can have. One that records moves says yes; Apache's say no.
pub(super) const RECORDS_MOVES: SessionId = SessionId::NONE;

/// When it is first looked how long the connections may wait, ms. Most gaps are over by then.
const FIRST_LOOK_MS: u64 = 20;

/// Connections wait for the next leader.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    /// In which they were served last.
    pub(super) epoch: Epoch,
    /// When the time of some may be over.
    pub(super) due: Instant,
}

impl Core {
    pub(super) fn keeps_connections(&self) -> bool {
        self.server.options().modes.leader_gap_max_ms > 0
    }

    /// Clients are served no longer. `recorded` is the epoch in which they were, if its leader recorded moves.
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

    /// This server has the history of `epoch`, and nothing that its clients asked before is still on its way.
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

    pub(super) fn give_up_gap(&mut self, why: &'static str) {
        if self.gap.take().is_some() {
            self.server.close_waiting(why);
        }
    }

    pub(super) fn on_gap_timeout(&mut self) {
        let now = self.now.instant;
        if let Some(gap) = self.gap.filter(|gap| gap.due <= now) {
            self.gap = self.server.close_overdue(now).map(|due| Gap { due, ..gap });
        }
    }
}
