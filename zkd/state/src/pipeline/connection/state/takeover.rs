//! The time from a reconnect until the connection's internal `sync` request completes.
//!
//! Reads wait behind [`PendingRequest::Attaching`], so that the session sees its earlier writes. The
//! leader can release them sooner by naming the last of those writes. Only the reads are released:
//! the connection still matches no transaction to a request, and does not outlast its leader.

use zkd_proto::ids::{ConnId, Zxid};
use zkd_proto::planted::{self, Planted};
use zkd_proto::time::Instant;

use super::{ConnectionPhase, ConnectionState, PendingRequest};
use crate::pipeline::Request;
use crate::pipeline::read::ReadContext;
use crate::pipeline::stats::BatchStats;

/// State of a connection that is taking over a session.
#[derive(Default)]
pub(super) struct Takeover {
    /// The transaction after which reads may run, once the leader has named it.
    reads_after: Option<Zxid>,
}

impl ConnectionState {
    /// Starts taking over a session from another connection. Returns the internal `sync` request
    /// for which all further requests wait.
    pub(crate) fn begin_session_takeover(&mut self, conn: ConnId) -> Request {
        let serial = self.pending.next_serial;
        if !planted::is(Planted::AnswerByNumber) && !planted::is(Planted::SyncByNumber) {
            self.push(PendingRequest::Attaching { serial });
            self.takeover = Some(Takeover::default());
        }
        self.internal_sync(conn)
    }

    /// Records the transaction after which reads may run. The leader names it after its response
    /// to the reconnect, so one that arrives during the handshake is for an earlier connection.
    pub(in crate::pipeline) fn allow_reads_after(&mut self, after: Zxid) {
        if let Some(takeover) = &mut self.takeover
            && !matches!(self.phase, ConnectionPhase::Handshaking { .. })
        {
            takeover.reads_after = Some(after);
        }
    }

    /// Responds to the reads that wait for the takeover, if the tree has the session's earlier
    /// writes. Returns true if this call has released them.
    #[inline]
    pub(in crate::pipeline) fn release_reads_if_due(
        &mut self,
        read_ctx: &ReadContext<'_>,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let Some(Takeover {
            reads_after: Some(after),
        }) = self.takeover
        else {
            return false;
        };
        let are_waiting = matches!(self.pending.front(), Some(PendingRequest::Attaching { .. }));
        if !are_waiting || read_ctx.tree.last_processed_zxid() < after {
            return false;
        }

        self.pending.pop_front();
        self.respond_ready(read_ctx, now, stats);
        true
    }
}
