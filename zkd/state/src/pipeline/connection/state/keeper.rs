//! One connection's use of ClickHouse Keeper's extensions, and the responses to them.

use std::collections::VecDeque;

use zkd_proto::time::Instant;

use super::ConnectionState;
use crate::pipeline::CloseReason;
use crate::pipeline::keeper::write::WriteForm;
use crate::pipeline::read::ReadContext;
use crate::pipeline::read::keeper::KeeperRead;
use crate::pipeline::stats::BatchStats;

/// Which of Keeper's extensions a connection uses.
#[derive(Default)]
pub(crate) struct KeeperUsage {
    /// Whether the client has read the feature flags or the API version. Its multiReads then have
    /// Keeper's form, which Apache ZooKeeper's clients cannot decode.
    pub(crate) has_read_flags: bool,
    /// Whether the client has sent a write extension, or may have read that it can. Clients read
    /// the flags once per connection, so the connection must not outlive the leader's support.
    pub(crate) relies_on_writes: bool,
    /// The serial number and form of each pending multi with write extensions, oldest first.
    pending_writes: VecDeque<(u64, WriteForm)>,
}

impl KeeperUsage {
    /// Returns the form of the completed request `serial`, or `None` if it has no extensions.
    pub(super) fn take_write_form(&mut self, serial: u64) -> Option<WriteForm> {
        let writes = &mut self.pending_writes;
        let (_, form) = writes.pop_front_if(|(oldest, _)| *oldest == serial)?;
        Some(form)
    }
}

impl ConnectionState {
    /// Records that the next submitted request is a multi with write extensions.
    pub(in crate::pipeline) fn expect_keeper_write(&mut self, form: WriteForm) {
        self.keeper.relies_on_writes = true;
        let serial = self.pending.next_serial;
        self.keeper.pending_writes.push_back((serial, form));
    }

    /// Closes the connection if it relies on write extensions, which the new leader lacks.
    pub(in crate::pipeline) fn close_if_using_keeper_writes(&mut self) {
        if self.keeper.relies_on_writes {
            self.close_with(CloseReason::Gap(
                "the new leader lacks the ClickHouse Keeper extensions that this client uses",
            ));
        }
    }

    /// Responds to a read that has left the queue. Returns false if the read is deferred.
    #[inline(never)]
    pub(super) fn respond_as_keeper(
        &mut self,
        read_ctx: &ReadContext<'_>,
        read: &KeeperRead,
        now: Instant,
        stats: &mut BatchStats<'_>,
    ) -> bool {
        let op = read.counted_as();
        let completed = self.begin_response(op, &read.body);
        if !read_ctx.respond_as_keeper(read, self.session.id, &mut self.output) {
            return false;
        }
        let zxid = read_ctx.tree.last_processed_zxid();
        self.complete_read(completed, read.xid, zxid, read.received, now, stats);
        true
    }
}
