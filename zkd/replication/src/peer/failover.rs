//! Keeps client connections open during a failover, and resumes them under the next leader. Apache
//! servers always close them.
//!
//! Invariant: connections are held only while this server sees every transaction. Each move of a
//! session to another server is a transaction ([`zkd_state::pipeline::session_move`]), so the server
//! can detect that a held connection is stale. Otherwise an old write on that connection could be
//! applied after the session's newer ones.
//!
//! Connections are therefore closed unless all of these are true:
//! - The lost leader recorded session moves.
//! - The lost leader granted leases, which keep running during the election.
//! - The role did not end after `syncLimit` of silence, which suggests that this server is
//!   partitioned.
//! - This server receives no SNAP, which would hide individual transactions.
//! - No epoch lies between the old leader's and the new leader's.
//! - If an observer master is involved, the epoch has changed.
//!
//! A move to an observer behind a master names the master. That observer therefore takes it for a
//! move to another server, and does not hold the connection.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, SessionId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::time::Instant;
use zkd_state::pipeline::{Delivery, EncodedTxn};

use super::{HistoryDefect, PeerCore};
use crate::zab::{Proposal, UnappliedTail};

/// Reserved session id that a learner revalidates to find out whether its leader records session
/// moves. Such a leader responds "valid"; Apache leaders respond "invalid".
pub(super) const SESSION_MOVES_PROBE_ID: SessionId = SessionId::NONE;

/// Delay in ms before held connections are first checked for their failover timeout. Most failovers
/// finish sooner.
const FIRST_TIMEOUT_CHECK_MS: u64 = 20;

/// A failover in progress, during which client connections are held for the next leader.
#[derive(Clone, Copy)]
pub(super) struct Failover {
    /// The epoch in which the connections were last served.
    pub(super) epoch: Epoch,
    /// Next time to check whether a held connection has exceeded its failover timeout.
    pub(super) check_at: Instant,
}

impl PeerCore {
    /// Returns true if holding connections during a failover is enabled.
    pub(super) fn keeps_connections(&self) -> bool {
        self.server.options().modes.leader_gap_max_ms > 0
    }

    /// Stops serving clients, and either holds or closes their connections. `resumable_epoch` is
    /// the epoch that was served, or `None` if its leader does not meet the conditions for holding
    /// them.
    pub(super) fn stop_serving(&mut self, resumable_epoch: Option<Epoch>) {
        let can_hold = self.failover.is_none()
            && self.defect == HistoryDefect::None
            && self.keeps_connections();
        let check_at = self.now.instant + FIRST_TIMEOUT_CHECK_MS;
        let epoch = resumable_epoch.filter(|_| can_hold);
        self.failover = epoch.map(|epoch| Failover { epoch, check_at });
        if self.failover.is_some() {
            self.server.stop_accepting_sessions(ServerState::Looking);
            self.out.deliver.push(Delivery::GapBegins);
        } else {
            self.server.stop_serving(ServerState::Looking);
        }
    }

    /// Keeps the uncommitted transactions of a role that has ended for the next role. A server with
    /// a defect applies them at once, because it will not continue its history.
    pub(super) fn keep_tail(&mut self, applied: Zxid, txns: Vec<Proposal>) {
        self.tail = (!txns.is_empty()).then_some(UnappliedTail { applied, txns });
        if self.defect != HistoryDefect::None || planted::is(Planted::KeptThroughTrunc) {
            self.apply_tail();
        }
    }

    /// Applies the kept transactions, so that the tree matches the transaction log.
    pub(super) fn apply_tail(&mut self) {
        let txns = self.tail.take().into_iter().flat_map(|tail| tail.txns);
        let txns = txns.filter_map(|Proposal { zxid, txn }| EncodedTxn::new(zxid, txn).ok());
        let valid = txns.filter(|txn| txn.decode().is_ok());
        self.out.replay.extend(valid.map(Delivery::Txn));
    }

    /// Resumes the held connections, or closes them if this server has missed an epoch.
    ///
    /// Call this once the server has the history of `epoch` and none of its clients' earlier
    /// requests is still in flight. If `hands_on` is true, writes that were lost are resubmitted;
    /// otherwise their connections are closed.
    pub(super) fn finish_failover(&mut self, epoch: Epoch, hands_on: bool) {
        let is_adjacent = |it: &mut Failover| epoch == it.epoch || epoch == it.epoch.next();
        if self.failover.take_if(is_adjacent).is_some() {
            self.out.deliver.push(Delivery::GapEnds { hands_on });
        }
        self.abort_failover("this server has missed an epoch");
    }

    /// Closes all held connections, if there are any.
    pub(super) fn abort_failover(&mut self, reason: &'static str) {
        if self.failover.take().is_some() {
            self.server.close_held_connections(reason);
        }
    }

    /// Closes the held connections whose failover timeout has expired.
    pub(super) fn on_failover_timeout(&mut self) {
        let now = self.now.instant;
        if let Some(Failover { epoch, .. }) = self.failover.filter(|it| it.check_at <= now) {
            let next = self.server.close_past_failover_deadline(now);
            self.failover = next.map(|check_at| Failover { epoch, check_at });
        }
    }
}
