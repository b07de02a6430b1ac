//! One client: a session, and the sessions that replace it.

use zkd_proto::record::opcode::OpCode;
use zklab_base::event::{ClientWait, NOTABLE_WAIT_US};
use zklab_base::id::NodeId;

use super::owner::Owner;

/// The server on which a wait began, and the time.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitStart {
    pub(super) node: NodeId,
    pub(super) at_us: u64,
    /// The most significant request for which the client waits.
    pub(super) kind: RequestKind,
}

/// What the response to a request shows about the client's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestKind {
    /// The client library has sent it by itself, such as a ping or a SASL token.
    Internal,
    Read,
    Write,
}

impl RequestKind {
    pub(super) fn of(xid: i32, code: i32) -> Self {
        match OpCode::from_code(code) {
            _ if xid < 0 => Self::Internal,
            Some(OpCode::Sasl) => Self::Internal,
            Some(op) if op.is_write() => Self::Write,
            _ => Self::Read,
        }
    }
}

/// A wait that has ended with a new connection, but has left a request unanswered.
#[derive(Clone, Copy, Debug)]
struct UnansweredWait {
    start: WaitStart,
    ended_us: u64,
    kind: RequestKind,
    /// Whether a read has been answered since then.
    has_read: bool,
}

/// The state of a client that outlasts its connections.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) owner: Owner,
    /// The session that the client can resume, or 0.
    pub(super) session: i64,
    /// The negotiated session timeout, or the requested one before the first session.
    pub(super) timeout_us: u64,
    pub(super) last_response_us: u64,
    /// The last session whose close has got no response. Its end is no loss.
    pub(super) closed_session: i64,
    unanswered: Option<UnansweredWait>,
}

impl Client {
    /// Creates a client that has no session yet.
    pub(super) fn new(owner: Owner, timeout_us: u64) -> Self {
        Self {
            owner,
            session: 0,
            timeout_us,
            last_response_us: 0,
            closed_session: 0,
            unanswered: None,
        }
    }

    /// Returns true if the client has a session that it has not asked to close.
    pub(super) fn needs_session(&self) -> bool {
        ![0, self.closed_session].contains(&self.session)
    }

    /// Returns true if the client's session has had no response for its timeout.
    pub(super) fn is_overdue(&self, now_us: u64) -> bool {
        self.needs_session() && now_us.saturating_sub(self.last_response_us) >= self.timeout_us
    }

    /// Returns the earlier wait that a wait continues: one that has left a request unanswered, if
    /// the pause between them is shorter than the new wait. A client that has read since then
    /// continues it only with a write, and an idle one only if the pause is not notable.
    fn continued_wait(&self, start: WaitStart, to_us: u64) -> Option<UnansweredWait> {
        let length_us = to_us.saturating_sub(start.at_us);
        self.unanswered.filter(|earlier| {
            let pause_us = start.at_us.saturating_sub(earlier.ended_us);
            let may_be_retry = match start.kind {
                RequestKind::Write => true,
                RequestKind::Read => !earlier.has_read,
                RequestKind::Internal => !earlier.has_read && pause_us < NOTABLE_WAIT_US,
            };
            may_be_retry && length_us > pause_us
        })
    }

    /// Returns the start of a wait, which is that of an earlier wait if it continues one.
    pub(super) fn first_start(&self, start: WaitStart, to_us: u64) -> WaitStart {
        (self.continued_wait(start, to_us)).map_or(start, |earlier| earlier.start)
    }

    /// Returns the client's wait from `start` until `to_us`, with the wait that it continues.
    pub(super) fn wait(&self, start: WaitStart, to_us: u64, is_lower_bound: bool) -> ClientWait {
        let start = self.first_start(start, to_us);
        ClientWait {
            node: start.node,
            from_us: start.at_us,
            to_us: to_us.max(start.at_us),
            client: self.owner.name.to_string(),
            is_lower_bound,
        }
    }

    /// Records the response to a request. After a lost write, a read is no progress, because
    /// Curator reads before it retries.
    pub(super) fn on_response(&mut self, kind: RequestKind, at_us: u64) {
        self.last_response_us = at_us;
        self.unanswered.take_if(|earlier| kind >= earlier.kind);
        if let Some(earlier) = &mut self.unanswered {
            earlier.has_read |= kind == RequestKind::Read;
        }
    }

    /// Records that a wait without a connection has ended.
    pub(super) fn on_reconnected(&mut self, start: WaitStart, at_us: u64) {
        let earlier = self.continued_wait(start, at_us);
        let kind = earlier.map_or(start.kind, |earlier| earlier.kind.max(start.kind));

        self.last_response_us = at_us;
        self.unanswered = (kind != RequestKind::Internal).then_some(UnansweredWait {
            start: earlier.map_or(start, |earlier| earlier.start),
            ended_us: at_us,
            kind,
            has_read: false,
        });
    }
}
