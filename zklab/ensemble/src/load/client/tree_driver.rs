//! What a built-in client does for the `tree` operations, apart from choosing their requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zklab_check::history::{Identity, OpKind};
use zklab_net::probe::session::Session;

use super::{BuiltinClient, Closing, TICK_INTERVAL};
use crate::load::access::CONNECT_TIMEOUT;
use crate::load::handle::LoadHandle;
use crate::load::mix::WorkloadOp;
use crate::load::tree::{TreeWorkload, Watcher};

/// After one burst in this many, a client moves to another server. It closes its session as often.
const SESSION_CHANGE_ODDS: u64 = 50;
/// Number of ephemerals that a session creates before it is abandoned.
const ABANDONED_EPHEMERALS: usize = 3;
/// Session timeout for which a server grants its shortest one.
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(1);

/// A client's part of the `tree` operations.
#[derive(Debug)]
pub(super) struct TreeDriver {
    pub(super) workload: Arc<TreeWorkload>,
    /// Number of further draws of `tree` whose requests the last burst has already sent.
    prepaid_draws: usize,
}

impl BuiltinClient {
    /// Lets the client take part in the `tree` operations, if the workload has them.
    pub(in crate::load) fn with_tree(mut self, workload: Option<&Arc<TreeWorkload>>) -> Self {
        self.tree = workload.map(|workload| TreeDriver {
            workload: Arc::clone(workload),
            prepaid_draws: 0,
        });
        self
    }

    fn tree_workload(&self) -> Option<Arc<TreeWorkload>> {
        self.tree.as_ref().map(|tree| Arc::clone(&tree.workload))
    }

    fn has_tree_user(&self) -> bool {
        self.tree
            .as_ref()
            .is_some_and(|tree| tree.workload.features.has_user)
    }

    /// Returns true if each connection belongs to the user of the ACLs, as for half of the clients.
    pub(super) fn is_tree_user(&self) -> bool {
        self.has_tree_user() && self.number.is_multiple_of(2)
    }

    pub(super) fn needs_login_to_close(&self) -> bool {
        self.has_tree_user() && self.identity != Identity::User
    }

    /// Starts half of the sessions with a recursive watch, and surveys the tree after the loss of a
    /// connection. Client 0 only sends what it is asked to.
    pub(super) async fn send_first_tree_requests(&mut self, is_resumed: bool) {
        let Some(tree) = self
            .tree_workload()
            .filter(|_| self.number > 0 && !self.is_last_session)
        else {
            return;
        };

        if !is_resumed && self.generator.has_persistent_watches() && self.generator.prng.one_in(2) {
            self.send(tree.recursive_watch()).await;
        }
        if is_resumed && self.deliberately_left_server.is_none() {
            for request in tree.survey() {
                self.send(request).await;
            }
        }
    }

    /// Sends a burst. Each of its requests counts as one draw, so that the rate covers all of them.
    pub(super) async fn send_burst(&mut self) {
        let Some(tree) = &mut self.tree else {
            return;
        };
        if tree.prepaid_draws > 0 {
            tree.prepaid_draws -= 1;
            return;
        }

        let watcher = Watcher {
            client: self.number,
            has_persistent_watches: self.generator.has_persistent_watches(),
            has_room: self.watches.has_room(),
        };
        let burst = tree.workload.burst(&mut self.generator.prng, watcher);
        tree.prepaid_draws = burst.len() - 1;
        for request in burst {
            self.send(request).await;
        }

        match self.generator.prng.below(SESSION_CHANGE_ODDS) {
            0 => {
                // The verdict recognizes a deliberate move by this request.
                let request = self.generator.generate(WorkloadOp::Move);
                self.send(request).await;
                self.leave_server();
            }
            // A server may apply a new identity to the requests that are still pending.
            1 if self.needs_login_to_close() => self.closing = Closing::Due,
            1 => self.send_close().await,
            _ => {}
        }
    }

    /// Creates the subtrees. Returns false if no response arrives within `limit` of the previous
    /// one.
    pub(in crate::load) async fn fill_tree(&mut self, limit: Duration) -> bool {
        let Some(tree) = self.tree_workload() else {
            return true;
        };

        let creates = tree.initial_creates(&mut self.generator.prng);
        if !self.call_all_recorded(&creates, limit).await {
            return false;
        }
        let writes = tree.initial_writes(&mut self.generator.prng);
        self.call_all_recorded(&writes, limit).await
    }

    /// Until the workload ends, opens sessions with ephemerals and lets them expire. The client must
    /// have the number 0, whose sessions no limit counts. Gives up `grace` after the end.
    pub(in crate::load) async fn abandon_sessions(mut self, handle: LoadHandle, grace: Duration) {
        let Some(tree) = self.tree_workload() else {
            return;
        };

        self.session = Session::new(SHORTEST_TIMEOUT, CONNECT_TIMEOUT);
        while Instant::now() < handle.deadline() {
            let creates =
                (0..ABANDONED_EPHEMERALS).map(|_| tree.ephemeral_create(&mut self.generator.prng));
            let creates = Vec::from_iter(creates);
            self.call_all_recorded(&creates, CONNECT_TIMEOUT).await;
            self.drop_connection();

            // A session expires within its timeout and one tick, which is half of the shortest one.
            let expired_by = Instant::now() + self.negotiated_timeout() * 2;
            while Instant::now() < expired_by.min(handle.deadline()) {
                sleep(TICK_INTERVAL).await;
            }

            // Either a server reports the expiry, or the client ends the session.
            self.closing = Closing::Due;
            while self.session.id().is_some() && Instant::now() < handle.deadline() + grace {
                self.await_end_of_session().await;
            }
            self.forget_session();
        }
    }

    /// Makes one step toward the end of a session that is to be closed.
    async fn await_end_of_session(&mut self) {
        if !self.session.is_connected() {
            return self.connect().await;
        }

        tokio::select! {
            event = self.session.next_event() => self.on_event(event),
            () = sleep(TICK_INTERVAL) => {}
        }
        self.keep_alive();

        // A server that is overloaded may reject the close.
        if !self
            .pending
            .iter()
            .any(|pending| pending.request.kind == OpKind::Close)
        {
            self.drop_connection();
        }
    }
}
