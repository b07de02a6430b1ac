//! Decides which connection is closed for its memory.
//!
//! The rule: a connection is closed when it keeps memory that others need. A request that waits
//! needs only the memory of clients that have stopped ([`ZkServer::close_if_blocking_others`]).
//! Watch events and unfinished requests can exceed the budget. The requests that have been idle the
//! longest are then closed first, and after them the clients that are furthest behind.
//!
//! Watches are state and not buffers: waiting would never free them. They have a quota of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use zkd_proto::time::Instant;

use super::ZkServer;
use crate::pipeline::admission::budget::{Account, ClientBudget};
use crate::pipeline::connection::state::ConnectionPhase;
use crate::pipeline::{CloseReason, ServerCnxn, keeper};

impl ZkServer {
    /// Sets the budget for the buffers of all connections, and the quota for their watches.
    pub fn set_client_memory_max(&self, bytes: usize) {
        self.client_memory_max.store(bytes, Ordering::Relaxed);
        self.budget().set_limit(bytes);
        if let Some(extensions) = &self.keeper {
            extensions.log_limits(bytes);
        }
    }

    /// Returns the memory budget that all client connections share.
    #[inline]
    pub fn budget(&self) -> &Arc<ClientBudget> {
        &self.outstanding_tracker.budget
    }

    fn client_memory_max(&self) -> usize {
        self.client_memory_max.load(Ordering::Relaxed)
    }

    pub(in crate::pipeline) fn keeper_response_bytes_max(&self) -> usize {
        keeper::response_bytes_max(self.client_memory_max()).min(self.budget().limit())
    }

    /// Handles a client that has made no progress for `stalled_ms`, with `unsent` bytes of output.
    /// Returns true if the connection was aborted.
    pub fn close_if_blocking_others(
        &self,
        cnxn: &ServerCnxn,
        unsent: usize,
        stalled_ms: u64,
    ) -> bool {
        let is_needed =
            |account| self.budget().has_waiters(account) && cnxn.held_bytes(account) > 0;
        // No session timeout ends a connection that is closed already and only has output left.
        let is_abandoned = cnxn.state().phase == ConnectionPhase::Closing
            && stalled_ms >= super::timeout_ms(self.options.max_session_timeout_ms);
        let must_close =
            is_needed(Account::Requests) || is_needed(Account::Responses) || is_abandoned;
        if must_close {
            cnxn.abort(CloseReason::NotReading(unsent, stalled_ms));
        }
        must_close
    }

    /// Keeps alive a client whose pings are stuck behind a request that waits for memory. The client
    /// gets two ping responses per ping interval, because kazoo disconnects if none arrives between
    /// two of its pings.
    pub fn keep_waiting_client_alive(&self, cnxn: &ServerCnxn, now: Instant) {
        cnxn.touch_session(self, now);
        let mut state = cnxn.state_mut();
        let last = state.last_response_at();
        if state.phase == ConnectionPhase::Serving
            && now.ms_since(last) >= super::timeout_ms(state.session.timeout_ms) / 6
            && !self.leases().has_ended(cnxn.touch(), now)
        {
            state.send_early_ping_response(now);
            cnxn.wake();
        }
    }

    /// Wakes throttled connections for which there is capacity, and enforces the memory limit.
    #[inline]
    pub fn enforce_limits(&self) {
        let max = self.options.load.requests_max as usize;
        if max != 0 {
            let capacity = max.saturating_sub(self.outstanding_tracker.outstanding());
            self.outstanding_tracker
                .throttled_connections
                .wake(capacity);
        }
        if self.budget().is_exceeded() {
            self.close_furthest_behind();
        }
        if self.watch_bytes.load(Ordering::Relaxed) > self.client_memory_max() {
            self.evict_largest_watcher();
        }
    }

    /// Aborts the connection whose watches use the most memory. Watches of closed connections are
    /// removed first, so that no live client is disconnected because of them.
    #[cold]
    fn evict_largest_watcher(&self) {
        let (mut watches, max) = (self.watches.lock(), self.client_memory_max());
        if watches.remove_stale_watch_batch() || watches.memory_bytes() <= max {
            return;
        }
        let Some((bytes, conn)) = watches.largest_watcher() else {
            return;
        };
        drop(watches);
        if let Some(cnxn) = self.registry.lock().by_id.get(&conn) {
            cnxn.abort(CloseReason::Watches(bytes, max));
        }
        // Remove the watches only after the abort. A connected client must never lose a watch
        // silently.
        self.watches.lock().start_removing_watcher(conn);
    }

    #[cold]
    fn close_furthest_behind(&self) {
        self.response_cache.release();

        let registry = self.registry.lock();
        let idle_since = |cnxn: &ServerCnxn| cnxn.state().flow.input_idle_since;
        while self.budget().is_exceeded()
            && let Some((_, cnxn)) = (registry.by_id.values())
                .filter_map(|cnxn| Some((idle_since(cnxn)?, cnxn)))
                .min_by_key(|(since, _)| *since)
        {
            let bytes = cnxn.held_bytes(Account::IdleRequests);
            cnxn.abort(CloseReason::Memory(bytes, self.budget().limit()));
        }
        if !self.budget().is_exceeded() {
            return;
        }

        let accounts = [Account::Requests, Account::Responses, Account::Events];
        let held = |cnxn: &ServerCnxn| {
            accounts
                .iter()
                .map(|account| cnxn.held_bytes(*account))
                .sum::<usize>()
        };

        let mut holders = Vec::from_iter(registry.by_id.values().map(|cnxn| (held(cnxn), cnxn)));
        holders.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, cnxn) in holders {
            if bytes == 0 || !self.budget().is_exceeded() {
                return;
            }
            cnxn.abort(CloseReason::Memory(bytes, self.budget().limit()));
        }
    }
}
