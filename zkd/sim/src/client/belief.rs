//! Models what a client assumes about its session, by the rules of the Java client and kazoo: it is
//! connected until the connection closes or 2/3 of the session timeout pass without a response.

use std::ops::Range;

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::record::proto::ReplyHeader;

use super::Client;
use super::requests::LOCK;
use crate::check::CheckerState;

/// Timestamps, in µs, from which a client concludes that it is connected. Traffic is timed at the
/// server, so that network delay is not attributed to the server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientConnectionTimes {
    /// The session timeout that was granted last; 0 without a session.
    pub(crate) granted_timeout_us: u64,
    /// When the client sent the connect request that was granted last.
    pub(crate) granted_request_sent_us: u64,
    /// When the client sent its newest connect request.
    pub(super) last_connect_sent_us: u64,
    /// When the client last sent anything.
    pub(crate) sent_us: u64,
    /// When the server last read from the current connection.
    pub(crate) server_read_us: u64,
    /// When the server sent the newest bytes that the client has received.
    pub(crate) server_sent_us: u64,
}

impl Client {
    pub(crate) fn session(&self) -> SessionId {
        self.session_state.id
    }

    /// Returns whether the client considers itself connected, provided that its connection is open.
    /// A client that has stopped pinging, as a stalled process does, gets no extra time from watch
    /// events.
    pub(crate) fn considers_itself_connected(&self, now_us: u64) -> bool {
        let times = &self.times;
        let ping_due_us = times.server_read_us + times.granted_timeout_us / 3;
        self.attached
            && self.removed_history.is_none()
            && now_us <= times.server_sent_us.min(ping_due_us) + times.granted_timeout_us * 2 / 3
    }

    /// Returns whether the client has created the lock's znode and has not requested its deletion.
    pub(crate) fn holds_lock(&self) -> bool {
        self.ephemerals.contains(LOCK)
    }

    /// Returns whether a connect request of this session may be granted without the client's
    /// knowledge.
    pub(crate) fn has_unanswered_connect(&self) -> bool {
        self.has_abandoned_connect || self.connection.is_some() && !self.attached
    }

    /// Returns whether a ping is due before the client's next turn, at most `turn_us` from now.
    pub(crate) fn is_ping_due(&self, now_us: u64, turn_us: u64) -> bool {
        now_us + turn_us >= self.times.sent_us + self.times.granted_timeout_us / 3
    }

    /// Records that these zxids were removed from the history. The client's expectations no longer
    /// hold, so it only reads until its connection ends, and then starts a new session.
    pub(crate) fn on_history_removed(&mut self, removed: Range<Zxid>) {
        if self.connection.is_none() {
            self.forget_session();
        } else if let Some(earlier) = &mut self.removed_history {
            *earlier = earlier.start.min(removed.start)..removed.end;
        } else {
            self.removed_history = Some(removed);
        }
    }

    pub(crate) fn has_removed_history(&self) -> bool {
        self.removed_history.is_some()
    }

    /// Checks that a connection on which a removed transaction was visible does not continue in the
    /// new history. Returns whether the client keeps the connection.
    pub(super) fn on_frame_after_history_loss(
        &mut self,
        header: &ReplyHeader,
        removed: &Range<Zxid>,
        checks: &mut CheckerState,
    ) -> bool {
        let seen = self.session_state.last_zxid;
        if header.zxid < removed.end {
            self.session_state.last_zxid = seen.max(header.zxid);
            return true;
        }
        if removed.contains(&seen) {
            let evidence = format!(
                "saw {seen}, which was removed, and received a response at {} on the same \
                 connection",
                header.zxid
            );
            self.report_violation(checks, "ConnectionOutlivesHistory", evidence);
        }
        false
    }
}
