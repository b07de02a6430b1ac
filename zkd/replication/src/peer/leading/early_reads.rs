//! The leader's decision when a resumed session may read. [`crate::peer::early_reads`] states the
//! invariant.

use zkd_proto::ids::{LinkId, SessionId, Zxid};
use zkd_proto::record::txn::TxnHeader;
use zkd_state::session::{Owner, SessionTracker};

use super::Leading;

/// State of a session just before a reconnect.
pub(super) struct PreviousConnection {
    /// `None` if the connection predates this leader. At most one server has such a connection
    /// that no committed move has superseded.
    server: Option<Owner>,
    is_closed: bool,
    last_txn: Zxid,
}

impl PreviousConnection {
    pub(super) fn of(session: SessionId, sessions: &SessionTracker) -> Self {
        Self {
            server: sessions.owner(session),
            is_closed: sessions.is_detached(session),
            last_txn: sessions.last_txn(session),
        }
    }
}

/// Reads of a moved session that wait until its previous connection closes or the move commits.
pub(super) struct BlockedReads {
    previous: PreviousConnection,
    /// The learner to which the session has moved, or `None` for this server.
    link: Option<LinkId>,
    move_txn: Zxid,
}

impl Leading {
    /// Releases the reads of a session that has just been resumed through `link`, or records what
    /// they wait for. The response to the reconnect must be queued already.
    pub(super) fn release_or_block_reads(
        &mut self,
        session: SessionId,
        link: Option<LinkId>,
        previous: PreviousConnection,
    ) {
        self.blocked_reads.remove(&session);

        // A reconnect to the same server proposes no move, and itself closes the old connection.
        let move_txn = self.source.sessions.last_txn(session);
        if previous.is_closed || move_txn == previous.last_txn {
            return self.release_reads(session, link, previous.last_txn);
        }

        let blocked = BlockedReads {
            previous,
            link,
            move_txn,
        };
        self.blocked_reads.insert(session, blocked);
    }

    /// Handles the report that the connections of `sessions` have closed on `server`. A client that
    /// reconnects at once can be ahead of it.
    pub(in crate::peer) fn on_detached(&mut self, server: Owner, sessions: &[SessionId]) {
        for &session in sessions {
            self.source.sessions.detach(session, server);

            if let Some(BlockedReads { previous, link, .. }) = self.blocked_reads.get(&session)
                && previous.server.is_none_or(|previous| previous == server)
            {
                self.release_reads(session, *link, previous.last_txn);
                self.blocked_reads.remove(&session);
            }
        }
    }

    /// Stops tracking the reads that wait for `committed`. Their connection's internal `sync`
    /// request releases them.
    #[inline]
    pub(super) fn forget_committed_move(&mut self, committed: &TxnHeader) {
        let blocked = self.blocked_reads.get(&committed.client_id);
        if blocked.is_some_and(|blocked| blocked.move_txn == committed.zxid) {
            self.blocked_reads.remove(&committed.client_id);
        }
    }
}
