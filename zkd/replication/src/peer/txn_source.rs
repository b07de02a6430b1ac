//! The origin of all transactions, on the leader and on a standalone server: validates requests,
//! tracks the sessions, and issues the server's own requests when their time has come.

use zkd_proto::ids::Zxid;
use zkd_proto::record::txn::{TxnHeader, TxnRecord};
use zkd_proto::time::Instant;
use zkd_state::pipeline::{Delivery, EncodedTxn, Prep, Request};
use zkd_state::session::SessionTracker;

use super::PeerCore;
use super::expiry::ContainerReaper;
use super::txn_encoder::TxnEncoder;

/// Time in ms after which sessions that wait for the driver to read its sockets are checked again.
const EXPIRY_RETRY_MS: u64 = 3;

/// The state from which a server creates transactions.
pub(super) struct TxnSource {
    pub(super) prep: Prep,
    pub(super) encoder: TxnEncoder,
    /// Every session of the ensemble; this server alone expires them.
    pub(super) sessions: SessionTracker,
    /// No session expires before this time.
    pub(super) expiry_resumes_at: Instant,
    reaper: ContainerReaper,
    /// Transactions delivered since the last [`Self::on_applied`].
    delivered: Vec<TxnHeader>,
    /// Time of the last [`Self::on_applied`]. Used as an already expired deadline to continue an
    /// operation that takes several transactions.
    applied_at: Instant,
}

impl TxnSource {
    /// Creates a source whose sessions last `grace_ms` longer than their timeouts.
    pub(super) fn new(core: &PeerCore, grace_ms: u32) -> Self {
        Self {
            prep: Prep::new(core.config.prep.clone()),
            encoder: TxnEncoder::default(),
            sessions: SessionTracker::with_grace(core.config.tick_time_ms, grace_ms.into()),
            expiry_resumes_at: core.now.instant,
            reaper: ContainerReaper::new(&core.config, core.now.instant),
            delivered: Vec::new(),
            applied_at: core.now.instant,
        }
    }

    /// Starts the timers. Every session gets a full timeout, because its client could not send
    /// heartbeats until now.
    pub(super) fn start(&mut self, core: &PeerCore) {
        let (tree, now) = (core.server.tree().read(), core.now.instant);
        self.prep
            .init_session_tracker(&tree, &mut self.sessions, now);
        self.reaper = ContainerReaper::new(&core.config, now);
    }

    /// Turns `request` into the transaction `zxid`.
    #[inline]
    pub(super) fn prepare(&mut self, core: &PeerCore, request: &Request, zxid: Zxid) -> TxnRecord {
        self.prep
            .set_over_memory_limit(core.server.is_over_memory_limit());
        let tree = core.server.tree().read();
        self.prep
            .prepare(&tree, &mut self.sessions, request, zxid, core.now)
    }

    /// Passes a committed transaction to the tree.
    #[inline]
    pub(super) fn deliver(&mut self, core: &mut PeerCore, txn: EncodedTxn) {
        self.delivered.push(txn.header);
        core.out.deliver.push(Delivery::Txn(txn));
    }

    /// Drops the outstanding changes of the delivered transactions, which are now in the tree.
    pub(super) fn on_applied(&mut self, now: Instant) {
        for header in self.delivered.drain(..) {
            self.prep.on_applied(&header, &mut self.sessions);
        }
        self.applied_at = now;
    }

    fn next_expiry(&self) -> Option<Instant> {
        Some(self.sessions.poll_timeout()?.max(self.expiry_resumes_at))
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        if self.prep.has_unfinished(&self.delivered) {
            return self.applied_at;
        }
        let check_at = self.reaper.check_at;
        self.next_expiry().map_or(check_at, |at| at.min(check_at))
    }

    /// Returns the server's own requests that are due. `apply_touches` runs before any session
    /// expires, so that a session whose heartbeat has already been received stays.
    pub(super) fn take_due_requests(
        &mut self,
        core: &mut PeerCore,
        apply_touches: fn(&mut PeerCore, &mut SessionTracker),
    ) -> Vec<Request> {
        let (mut requests, now) = (self.prep.take_unfinished(), core.now.instant);
        if self.next_expiry().is_some_and(|at| at <= now) {
            apply_touches(core, &mut self.sessions);
            let known_until = core.arrivals.known_until(now);
            for session in self.sessions.mark_expired_as_closing(known_until) {
                core.server.metrics().stale_sessions_expired.increment();
                requests.push(Request::expire_session_request(session));
            }

            if known_until < now && self.next_expiry().is_some_and(|at| at <= now) {
                core.arrivals.is_read_wanted = true;
                self.expiry_resumes_at = now + EXPIRY_RETRY_MS;
            }
        }
        requests.extend(self.reaper.on_timeout(core));
        requests
    }
}
