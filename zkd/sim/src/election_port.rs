//! The simulated election port, which follows the rules of `runtime::election_port`.
//!
//! Two servers keep one connection, which the one with the larger id dials; the other dials only to
//! request a dial-back. A new notification replaces an unsent one, and the last one is resent on a
//! new connection. A host accepts connections for a paused process, so a successful connect does
//! not show that the process is running.

use std::collections::BTreeMap;

use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;
use zkd_replication::election::{self, Notification};
use zkd_replication::peer::Input;
use zkd_state::data_state::Contact;

use crate::network::Network;
use crate::world::{Event, World};

/// Timeout of a connect (`cnxTimeout`) and of unacknowledged data (`syncLimit` ticks).
const CONNECTION_TIMEOUT_US: u64 = 5_000_000;
/// Time until a sender detects that a host has lost power.
const POWER_LOSS_DETECTION_US: u64 = 3_000_000;
/// Interval between attempts while a dial gets no response, and the first delay before a redial.
const REDIAL_DELAY_US: u64 = 200_000;
/// Time to wait for a dial-back before requesting it once more.
const DIAL_BACK_US: u64 = 50_000;

/// One server's election port state for one peer.
#[derive(Debug, Default)]
struct PeerEntry {
    /// The notification to send next.
    next: Option<Vec<u8>>,
    /// The notification that was sent last.
    last: Option<Vec<u8>>,
    is_looking: bool,
    is_dialing: bool,
    /// Number of failed dials and lost connections since the peer's last notification.
    failures: u64,
    /// When the latest failure is retried. Earlier failures are not.
    redial_at_us: u64,
    /// Arrival time of the last notification sent. Messages on one connection arrive in order.
    last_arrival_us: u64,
    /// Id of the connection that this side uses. It works only while the peer has the same id.
    conn: Option<u64>,
}

/// The election ports of all servers.
#[derive(Debug, Default)]
pub(crate) struct ElectionPorts {
    entries: BTreeMap<(ServerId, ServerId), PeerEntry>,
    last_conn: u64,
}

/// One attempt to connect to a peer's election port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectAttempt {
    from: ServerId,
    incarnation: u64,
    to: ServerId,
    deadline_us: u64,
    /// Whether a dial-back has already been requested once.
    is_retry: bool,
}

impl ElectionPorts {
    fn entry(&mut self, from: ServerId, to: ServerId) -> &mut PeerEntry {
        self.entries.entry((from, to)).or_default()
    }

    /// Returns the id of the connection between two servers, if both are using it.
    fn connection(&self, from: ServerId, to: ServerId) -> Option<u64> {
        let known = |at, peer| self.entries.get(&(at, peer)).and_then(|entry| entry.conn);
        known(from, to).filter(|conn| known(to, from) == Some(*conn))
    }

    /// Discards the state of a process that has died.
    pub(crate) fn forget(&mut self, id: ServerId) {
        self.entries.retain(|(from, _), _| *from != id);
    }
}

impl World {
    pub(crate) fn queue_notification(
        &mut self,
        id: ServerId,
        to: ServerId,
        notification: &Notification,
    ) {
        if self.servers.iter().all(|server| server.id != to) {
            // Drop a reply to a server of another ensemble.
            return;
        }
        let (payload, process) = (notification.encode(), self.server(id).process.as_ref());
        let signed = process.and_then(|it| it.identity.own().sign_payload(&payload));
        let entry = self.election_ports.entry(id, to);
        entry.next = Some(signed.unwrap_or(payload));
        entry.is_looking = notification.state == ServerState::Looking;
        if entry.conn.is_some() {
            self.send_pending_notification(id, to);
        } else {
            self.dial_election(id, to);
        }
    }

    /// Starts a dial unless one is in progress.
    fn dial_election(&mut self, from: ServerId, to: ServerId) {
        let incarnation = self.server(from).incarnation;
        let entry = self.election_ports.entry(from, to);
        if !std::mem::replace(&mut entry.is_dialing, true) {
            let delay = self.network.draw_delay_us();
            let attempt = ConnectAttempt {
                from,
                incarnation,
                to,
                deadline_us: self.now_us + CONNECTION_TIMEOUT_US,
                is_retry: false,
            };
            self.schedule(delay, Event::ElectionDial(attempt));
        }
    }

    pub(crate) fn on_connect_attempt(&mut self, attempt: ConnectAttempt) {
        let ConnectAttempt { from, to, .. } = attempt;
        if !self.is_current_incarnation(from, attempt.incarnation) {
            return;
        }
        if self.is_paused(from) {
            self.schedule(20_000, Event::ElectionDial(attempt));
            return;
        }
        if self.election_ports.connection(from, to).is_some() {
            self.election_ports.entry(from, to).is_dialing = false;
            return;
        }

        let responds = !self.server(to).is_powered_off && self.can_connect(from, to);
        if !responds && self.now_us < attempt.deadline_us {
            self.schedule(REDIAL_DELAY_US, Event::ElectionDial(attempt));
        } else if !responds || !self.is_up(to) {
            self.election_ports.entry(from, to).is_dialing = false;
            self.report_unreachable(from, to);
            let entry = self.election_ports.entry(from, to);
            if !responds && entry.is_looking && entry.next.is_some() {
                self.dial_election(from, to);
            } else if responds {
                self.schedule_redial(from, to);
            }
        } else if to < from {
            self.connect_election(from, to);
        } else {
            self.request_dial_back(attempt);
        }
    }

    /// Establishes the connection that the server with the larger id has dialed.
    fn connect_election(&mut self, from: ServerId, to: ServerId) {
        self.election_ports.last_conn += 1;
        let conn = self.election_ports.last_conn;
        for (at, peer) in [(from, to), (to, from)] {
            let entry = self.election_ports.entry(at, peer);
            entry.conn = Some(conn);
            entry.last_arrival_us = 0;
            entry.is_dialing = false;
        }
        // No message on the connection can arrive before the peer has accepted it.
        let delay = self.network.draw_delay_us();
        self.election_ports.entry(from, to).last_arrival_us = self.now_us + delay;
        self.schedule(
            delay,
            Event::ElectionConnected {
                at: to,
                peer: from,
                conn,
            },
        );
        self.on_election_connected(from, to, conn);
    }

    /// Handles a new connection at `at`: reports the peer as reachable and resends the last
    /// notification.
    pub(crate) fn on_election_connected(&mut self, at: ServerId, peer: ServerId, conn: u64) {
        if self.election_ports.entry(at, peer).conn != Some(conn) || !self.is_up(at) {
            return;
        }
        if self.is_paused(at) {
            let backlog = &mut self.server(at).paused_election_events;
            backlog.push_back(Event::ElectionConnected { at, peer, conn });
            return;
        }
        let entry = self.election_ports.entry(at, peer);
        entry.next = entry.next.take().or_else(|| entry.last.clone());
        self.step_election(at, election::Input::Reachable(peer));
        self.send_pending_notification(at, peer);
    }

    fn request_dial_back(&mut self, attempt: ConnectAttempt) {
        let ConnectAttempt { from, to, .. } = attempt;
        self.step_election(from, election::Input::Reachable(to));
        let incarnation = self.server(to).incarnation;
        let delay = self.network.draw_delay_us();
        self.schedule(
            delay,
            Event::DialBackRequest {
                at: to,
                incarnation,
                peer: from,
            },
        );
        if attempt.is_retry {
            self.election_ports.entry(from, to).is_dialing = false;
        } else {
            let attempt = ConnectAttempt {
                is_retry: true,
                ..attempt
            };
            self.schedule(DIAL_BACK_US + 2 * delay, Event::ElectionDial(attempt));
        }
    }

    pub(crate) fn on_dial_back_request(&mut self, at: ServerId, incarnation: u64, peer: ServerId) {
        if !self.is_current_incarnation(at, incarnation) {
            return;
        }
        if self.is_paused(at) {
            self.schedule(
                20_000,
                Event::DialBackRequest {
                    at,
                    incarnation,
                    peer,
                },
            );
            return;
        }
        self.dial_election(at, peer);
    }

    /// Sends the pending notification, if there is a connection.
    fn send_pending_notification(&mut self, from: ServerId, to: ServerId) {
        let is_open = self.election_ports.connection(from, to).is_some() && self.is_up(to);
        let entry = self.election_ports.entry(from, to);
        let (Some(conn), Some(frame)) = (entry.conn, entry.next.take()) else {
            return;
        };
        entry.last = Some(frame.clone());

        if !self.network.reaches(from, to) {
            // The frame waits in the socket until the partition heals or the connection times out.
            self.network.hold(from, to, frame);
            self.schedule(
                CONNECTION_TIMEOUT_US,
                Event::election_lost(from, to, conn, true),
            );
        } else if self.server(to).is_powered_off {
            // The frame stays unacknowledged until the host has power again and resets the
            // connection.
            self.schedule(
                POWER_LOSS_DETECTION_US,
                Event::election_lost(from, to, conn, false),
            );
        } else if !is_open || self.network.draw_message_loss() {
            let delay = self.network.draw_delay_us();
            self.schedule(delay, Event::election_lost(from, to, conn, false));
            self.schedule(2 * delay, Event::election_lost(to, from, conn, false));
        } else {
            self.schedule_election_message(from, to, frame);
        }
    }

    /// Handles a connection that has closed or, if `timed_out`, whose data was not acknowledged.
    pub(crate) fn on_election_lost(
        &mut self,
        at: ServerId,
        peer: ServerId,
        conn: u64,
        timed_out: bool,
    ) {
        let is_connected = self.network.are_connected(at, peer);
        if self.election_ports.entry(at, peer).conn != Some(conn)
            || !self.is_up(at)
            || (timed_out && is_connected)
        {
            return;
        }
        if self.is_paused(at) {
            self.schedule(20_000, Event::election_lost(at, peer, conn, timed_out));
            return;
        }

        self.election_ports.entry(at, peer).conn = None;
        // A message that was still held on this connection is lost.
        self.network.drop_held(at, peer);
        self.report_unreachable(at, peer);

        if timed_out {
            self.redial_and_resend(at, peer);
            return;
        }
        self.schedule_redial(at, peer);
    }

    fn schedule_redial(&mut self, at: ServerId, peer: ServerId) {
        let entry = self.election_ports.entry(at, peer);
        let delay_us = REDIAL_DELAY_US << entry.failures.min(2);
        entry.failures += 1;
        entry.redial_at_us = self.now_us + delay_us;
        let incarnation = self.server(at).incarnation;
        let redial = Event::ElectionRedial {
            at,
            incarnation,
            peer,
        };
        self.schedule(delay_us, redial);
    }

    /// Redials if the server is LOOKING, because the last notification may have been lost with its
    /// connection.
    pub(crate) fn on_redial(&mut self, at: ServerId, incarnation: u64, peer: ServerId) {
        let entry = self.election_ports.entry(at, peer);
        let is_due = entry.conn.is_none() && entry.is_looking && self.now_us >= entry.redial_at_us;
        let process = self.server(at).process.as_ref();
        let is_serving = process.is_some_and(|process| process.zk.is_tree_committed());
        if is_due && !is_serving && self.is_current_incarnation(at, incarnation) {
            self.redial_and_resend(at, peer);
        }
    }

    fn redial_and_resend(&mut self, at: ServerId, peer: ServerId) {
        let entry = self.election_ports.entry(at, peer);
        entry.next = entry.next.take().or_else(|| entry.last.clone());
        self.dial_election(at, peer);
    }

    /// Ends the election connections of a dead process. Reachable peers notice within `notice_us`;
    /// if that is `None`, only once they send.
    pub(crate) fn lose_election_conns(&mut self, id: ServerId, notice_us: Option<u64>) {
        if let Some(within_us) = notice_us {
            self.notify_election_lost(id, |network, at| network.reaches(id, at), within_us);
        }
        self.election_ports.forget(id);
    }

    /// Makes the peers that `notices` selects detect, within `within_us`, that their connection to
    /// `id` has ended.
    pub(crate) fn notify_election_lost(
        &mut self,
        id: ServerId,
        notices: impl Fn(&Network, ServerId) -> bool,
        within_us: u64,
    ) {
        let others: Vec<_> = self.servers.iter().map(|s| s.id).collect();
        for at in others.into_iter().filter(|other| *other != id) {
            let conn = self.election_ports.entry(at, id).conn;
            if let Some(conn) = conn.filter(|_| notices(&self.network, at)) {
                let delay = self.prng.between(30, within_us);
                self.schedule(delay, Event::election_lost(at, id, conn, false));
            }
        }
    }

    fn report_unreachable(&mut self, at: ServerId, peer: ServerId) {
        if let Some(process) = &self.server(at).process {
            (process.zk.data_status().members()).record(peer, Contact::Refused);
        }
        self.step_election(at, election::Input::Unreachable(peer));
    }

    fn step_election(&mut self, at: ServerId, input: election::Input) {
        self.step(at, Input::Election(input));
    }

    /// Schedules the arrival of an election message.
    pub(crate) fn schedule_election_message(
        &mut self,
        from: ServerId,
        to: ServerId,
        bytes: Vec<u8>,
    ) {
        let delay = self.network.draw_delay_us();
        let entry = self.election_ports.entry(from, to);
        entry.last_arrival_us = entry.last_arrival_us.max(self.now_us + delay);
        let at_us = entry.last_arrival_us;
        self.schedule_at(at_us, Event::ElectionMessage { to, from, bytes });
    }

    pub(crate) fn on_election(&mut self, to: ServerId, from: ServerId, bytes: Vec<u8>) {
        if !self.is_up(to) {
            return;
        }
        if self.is_paused(to) {
            let backlog = &mut self.server(to).paused_election_events;
            backlog.push_back(Event::ElectionMessage { to, from, bytes });
            return;
        }
        let process = self.server(to).process.as_ref();
        if process.is_some_and(|it| it.identity.own().rejects_frame(&bytes, from, from)) {
            return self.trace(format_args!("n{to} rejects the ensemble id of n{from}"));
        }
        let notification = Notification::decode(&bytes).expect("our own notification decodes");
        self.election_ports.entry(to, from).failures = 0;
        if self.plan.tells_votes {
            let (state, vote) = (notification.state, notification.vote);
            self.trace(format_args!(
                "n{to} hears from n{from}: {state:?}, {vote:?}"
            ));
        }
        self.step_election(to, election::Input::Notification { from, notification });
    }
}

impl Event {
    fn election_lost(at: ServerId, peer: ServerId, conn: u64, timed_out: bool) -> Self {
        Self::ElectionLost {
            at,
            peer,
            conn,
            timed_out,
        }
    }
}
