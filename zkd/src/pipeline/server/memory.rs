//! Enforces `clientMemoryMaxBytes` for the buffers and the watches of all connections.

use std::sync::atomic::Ordering;

use super::ZkServer;
use crate::pipeline::connection::state::PendingRequest;
use crate::pipeline::{CloseReason, ServerCnxn};

impl ZkServer {
    /// Sets the memory limit for all connections together: unread responses and events, requests in
    /// flight and partly received requests.
    pub fn set_client_memory_max(&self, bytes: usize) {
        self.outstanding_tracker.set_memory_max(bytes);
        if let Some(extensions) = &self.keeper {
            extensions.log_limits(bytes);
        }
    }

    /// Lets large responses use a part of the memory between `resident` and `soft_limit` bytes.
    pub(crate) fn lend_free_memory(&self, resident: u64, soft_limit: u64) {
        (self.outstanding_tracker).lend_free_memory(resident as usize, soft_limit as usize);
    }

    /// Returns true if a connection may add to the `bytes` of input that wait behind its output.
    pub(crate) fn can_read_ahead(&self, bytes: usize) -> bool {
        self.outstanding_tracker.can_read_ahead(bytes)
    }

    /// Returns true if large reads must wait until clients have received earlier large responses.
    pub(crate) fn is_output_memory_scarce(&self) -> bool {
        self.outstanding_tracker.is_output_memory_scarce()
    }

    /// Returns true if the connection's deferred read needs a large amount of new memory.
    pub(crate) fn needs_output_memory(&self, cnxn: &ServerCnxn) -> bool {
        let tree = self.tree().read();
        match cnxn.state().oldest_request() {
            Some(PendingRequest::Read { op, body, .. }) => self
                .read_context(&tree, cnxn.id())
                .allocates_much(*op, body),
            other => matches!(other, Some(PendingRequest::KeeperRead(_))),
        }
    }

    /// Wakes throttled connections for which there is capacity, and enforces the memory limit.
    /// Above the limit, the largest connections are aborted until 1/8 of it is free.
    #[inline]
    pub(in crate::pipeline) fn enforce_limits(&self) {
        let max = self.options.load.requests_max as usize;
        if max != 0 {
            let capacity = max.saturating_sub(self.outstanding_tracker.outstanding());
            self.outstanding_tracker
                .throttled_connections
                .wake(capacity);
        }
        if self.outstanding_tracker.memory_exceeds_eighths(8) {
            self.evict_largest();
        }
        if self.watch_bytes.load(Ordering::Relaxed) > self.outstanding_tracker.memory_max() {
            self.evict_largest_watcher();
        }
    }

    /// Aborts the connection whose watches use the most memory. Watches of closed connections are
    /// removed first, so that no live client is disconnected because of them.
    #[cold]
    fn evict_largest_watcher(&self) {
        let (mut watches, max) = (self.watches.lock(), self.outstanding_tracker.memory_max());
        if watches.remove_stale_watch_batch() || watches.memory_bytes() <= max {
            return;
        }
        let Some((bytes, conn)) = watches.largest_watcher() else {
            return;
        };
        drop(watches);
        if let Some(cnxn) = self.registry.lock().by_id.get(&conn) {
            let mut state = cnxn.state_mut();
            state.abort(CloseReason::Watches(bytes, max));
            drop(state);
            cnxn.wake();
        }
        // Remove the watches only after the abort. A connected client must never lose a watch
        // silently.
        self.watches.lock().start_removing_watcher(conn);
    }

    #[cold]
    fn evict_largest(&self) {
        let registry = self.registry.lock();
        let mut holders: Vec<_> = registry
            .by_id
            .values()
            .map(|cnxn| (cnxn.state().flow.reported.total_bytes, cnxn))
            .filter(|(bytes, _)| *bytes > 0)
            .collect();
        holders.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        for (bytes, cnxn) in holders {
            if !self.outstanding_tracker.memory_exceeds_eighths(7) {
                return;
            }
            let mut state = cnxn.state_mut();
            state.abort(CloseReason::Memory(
                bytes,
                self.outstanding_tracker.memory_max(),
            ));
            drop(state);
            cnxn.wake();
        }
    }
}
