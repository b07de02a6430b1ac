//! Schedules the renewal and expiry of session leases in every role ([`Leases`]).
//!
//! A learner sends its recently active sessions in a LEASE packet. The leader touches them, and
//! responds once a quorum has confirmed that it still leads. The leader renews the leases of its
//! own clients after the same confirmation. Leases keep running during an election, and only a
//! confirmed renewal extends them. A partitioned server thus disconnects a client before the
//! ensemble can expire its session. Apache ZooKeeper has no counterpart.

use std::collections::VecDeque;
use std::sync::Arc;

use zkd_proto::ids::SessionId;
use zkd_proto::jute::Reader;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;
use zkd_state::pipeline::Request;
use zkd_state::session::{Leases, TouchCell};

use super::PeerCore;
use crate::zab::LeaseGrace;

/// A learner asks whether this session exists, with [`lease_probe_timeout_field`] as its timeout,
/// to find out whether it gets leases. No server allocates this id, so other implementations
/// respond "no".
pub(crate) const LEASE_PROBE_SESSION_ID: SessionId = SessionId(i64::MIN);

/// In a LEASE packet, this timeout asks the leader to end the session. The leader confirms that by
/// rejecting the entry. An older zkd takes it for a renewal and accepts it.
pub(super) const END_SESSION: i32 = i32::MIN;

/// Sessions per LEASE or DETACHED packet: at most 12 KiB, far below any usable `jute.maxbuffer`.
pub(super) const SESSIONS_PER_PACKET: usize = 1024;

/// Returns the timeout field of a lease probe, which encodes the sender's id. The leader compares
/// it with the id of the connection, and so rejects an observer's probe that was forwarded by a
/// follower without lease support.
pub(super) fn lease_probe_timeout_field(server: zkd_proto::ids::ServerId) -> i32 {
    let [a, b, c, d, ..] = server.0.to_le_bytes();
    i32::from_le_bytes([a, b, c, d])
}

/// Returns the timeout field with which [`LEASE_PROBE_SESSION_ID`] asks for ClickHouse Keeper's
/// write extensions instead of leases.
pub(super) fn keeper_probe_argument(server: zkd_proto::ids::ServerId) -> i32 {
    !lease_probe_timeout_field(server)
}

/// One LEASE packet that the leader has not confirmed yet.
struct UnconfirmedLeasePacket {
    sent: Instant,
    cells: Vec<Arc<TouchCell>>,
    /// True if this is the last packet of the renewal started at `sent`.
    is_last_of_renewal: bool,
    /// The session that this packet asks the leader to end.
    ended: Option<SessionId>,
}

/// The timers of the leases, and the renewals in flight.
#[derive(Default)]
pub(super) struct LeaseSchedule {
    /// `None` while no connection needs a lease.
    timers: Option<LeaseTimers>,
    in_flight: VecDeque<UnconfirmedLeasePacket>,
    /// Whether the current leader grants no leases, or has ignored a request to end a session.
    pub(super) is_end_unsupported: bool,
}

struct LeaseTimers {
    shortest_session_timeout_ms: u64,
    renew_at: Instant,
    check_at: Instant,
}

impl LeaseSchedule {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let timers = self.timers.as_ref()?;
        Some(timers.renew_at.min(timers.check_at))
    }
}

impl PeerCore {
    /// Returns the time that this server, as the leader, adds to every session timeout.
    pub(super) fn grace(&self) -> LeaseGrace {
        let (modes, tick_ms) = (&self.server.options().modes, self.config.tick_time_ms);
        match u32::try_from(tick_ms - tick_ms / 8) {
            Ok(ms) if modes.leader_timeout_ms > 0 && modes.session_leases => {
                LeaseGrace::Granted(ms)
            }
            _ => LeaseGrace::NoEarlyElection,
        }
    }

    /// Starts to enforce leases under a new leader. Renewals that the previous one did not confirm
    /// are repeated.
    pub(super) fn restart_leases(&mut self) {
        self.server.leases().set_enforced(true);
        self.server.leases().set_behind_quorum(false);
        self.leases.is_end_unsupported = false;
        for renewal in self.leases.in_flight.drain(..) {
            for cell in &renewal.cells {
                self.server.touches().enqueue(cell);
            }
        }
    }

    pub(super) fn renew_leases_now(&mut self) {
        if let Some(timers) = &mut self.leases.timers {
            timers.renew_at = self.now.instant;
        }
    }

    /// Schedules the lease of a session if `request`, from a client of this server, creates one.
    #[inline]
    pub(super) fn schedule_lease_if_new(&mut self, request: &Request) {
        if request.op == OpCode::CreateSession
            && let Ok(timeout_ms) = Reader::new(&request.payload).int("timeout")
        {
            self.schedule_lease(timeout_ms);
        }
    }

    /// Makes sure that the timers run often enough for a connection with this timeout.
    pub(super) fn schedule_lease(&mut self, timeout_ms: i32) {
        let timeout_ms = u64::from(timeout_ms.unsigned_abs());
        let renew_at = self.now.instant + renewal_interval_ms(timeout_ms, self.config.tick_time_ms);
        let check_at = self.now.instant + (timeout_ms / 2).max(1);
        let timers = self.leases.timers.get_or_insert(LeaseTimers {
            shortest_session_timeout_ms: timeout_ms,
            renew_at,
            check_at,
        });
        timers.shortest_session_timeout_ms = timers.shortest_session_timeout_ms.min(timeout_ms);
        timers.renew_at = timers.renew_at.min(renew_at);
        timers.check_at = timers.check_at.min(check_at);
    }

    /// Closes the connections whose lease has ended. Returns true if a renewal is due.
    pub(super) fn on_lease_timeout(&mut self) -> bool {
        let now = self.now.instant;
        let Some(timers) = &mut self.leases.timers else {
            return false;
        };
        if timers.check_at <= now {
            let Some(remaining) = self.server.close_lease_expired(now) else {
                self.leases.timers = None;
                // The last touches of clients that have left must still reach the leader.
                return true;
            };
            timers.check_at = remaining.earliest_expiry.max(now + 1);
            timers.shortest_session_timeout_ms =
                u64::from(remaining.shortest_session_timeout_ms.unsigned_abs());
        }
        let is_due = timers.renew_at <= now;
        if is_due {
            let interval_ms =
                renewal_interval_ms(timers.shortest_session_timeout_ms, self.config.tick_time_ms);
            timers.renew_at = now + interval_ms;
        }
        is_due
    }

    /// Takes the touches since the last renewal, and returns the contents of the LEASE packets to
    /// send: sessions and their timeouts in ms. There is always at least one packet.
    pub(super) fn begin_renewal(&mut self) -> Vec<Vec<(SessionId, i32)>> {
        let mut cells = self.server.touches().take();
        let mut packets = Vec::new();
        loop {
            let part = cells.split_off(cells.len().saturating_sub(SESSIONS_PER_PACKET));
            let entries = part.iter().map(|cell| (cell.session(), cell.timeout_ms()));
            packets.push(entries.collect());
            self.leases.in_flight.push_back(UnconfirmedLeasePacket {
                sent: self.now.instant,
                cells: part,
                is_last_of_renewal: cells.is_empty(),
                ended: None,
            });
            if cells.is_empty() {
                return packets;
            }
        }
    }

    /// Returns the only entry of a LEASE packet that ends `session`, or `None` if the leader is
    /// known to ignore it.
    pub(super) fn begin_end_request(&mut self, session: SessionId) -> Option<(SessionId, i32)> {
        if self.leases.is_end_unsupported {
            return None;
        }
        self.leases.in_flight.push_back(UnconfirmedLeasePacket {
            sent: self.now.instant,
            cells: Vec::new(),
            is_last_of_renewal: false,
            ended: Some(session),
        });
        Some((session, END_SESSION))
    }

    /// Processes the leader's response to the oldest LEASE packet. A lease is extended from the
    /// time of sending, so a delayed response cannot make it outlast the session on the leader.
    pub(super) fn finish_renewal(&mut self, rejected: &[(SessionId, i32)]) {
        let Some(renewal) = self.leases.in_flight.pop_front() else {
            return;
        };
        for cell in &renewal.cells {
            if rejected.contains(&(cell.session(), cell.timeout_ms())) {
                self.revoke_lease(cell);
            } else {
                cell.renew_lease(renewal.sent);
            }
        }
        match renewal.ended {
            Some(_) if rejected.is_empty() => self.leases.is_end_unsupported = true,
            Some(session) => self.server.disconnect_ended(session),
            None => {}
        }
        if renewal.is_last_of_renewal {
            self.server.leases().confirm_touches_up_to(renewal.sent);
            self.server.on_leases_renewed(self.now.instant);
        }
    }

    /// Ends a lease, and has its connection closed.
    pub(super) fn revoke_lease(&mut self, cell: &TouchCell) {
        cell.revoke_lease();
        // Usually the session was closed and its connection is gone; then no scan is needed.
        if self.server.has_connection(cell.session())
            && let Some(timers) = &mut self.leases.timers
        {
            timers.check_at = self.now.instant;
        }
    }
}

/// Returns the time between renewals. Touches reach the leader at least as often as with Apache
/// ZooKeeper, whose leader collects them every half tick.
fn renewal_interval_ms(timeout_ms: u64, tick_time_ms: u64) -> u64 {
    Leases::renewal_interval_max_ms(timeout_ms)
        .min(tick_time_ms / 2)
        .max(1)
}
