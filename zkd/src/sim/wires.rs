//! The simulated election port, which follows the rules of `runtime::election_port`.
//!
//! Two servers keep one connection, which the one with the larger id dials; the other dials only to
//! request a dial-back. A new notification replaces an unsent one, and the last one is resent on a
//! new connection. A host accepts connections for a paused process, so a successful connect does
//! not show that the process is running.

use std::collections::BTreeMap;

use super::network::Network;
use super::world::{Event, World};
use crate::election::{self, Notification};
use crate::event::ServerState;
use crate::ids::ServerId;
use crate::peer::Input;

/// Timeout of a connect (`cnxTimeout`) and of unacknowledged data (`syncLimit` ticks).
const SILENCE_US: u64 = 5_000_000;
/// Time until a sender detects that a host has lost power.
const DARK_US: u64 = 3_000_000;
/// Delay before redialing after a dial got no response or a connection was lost.
const SILENCE_PAUSE_US: u64 = 200_000;
/// Time to wait for a dial-back before requesting it once more.
const DIAL_BACK_US: u64 = 50_000;

/// One server's election port state for one peer.
#[derive(Debug, Default)]
struct Desk {
    /// The notification to send next.
    next: Option<Vec<u8>>,
    /// The notification that was sent last.
    last: Option<Vec<u8>>,
    is_looking: bool,
    is_dialling: bool,
    /// Arrival time of the last notification sent. Messages on one connection arrive in order.
    tail_us: u64,
    /// Id of the connection that this side uses. It works only while the peer has the same id.
    wire: Option<u64>,
}

/// The election ports of all servers.
#[derive(Debug, Default)]
pub(super) struct Wires {
    desks: BTreeMap<(ServerId, ServerId), Desk>,
    last_wire: u64,
}

/// One attempt to connect to a peer's election port.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ring {
    from: ServerId,
    incarnation: u64,
    to: ServerId,
    give_up_us: u64,
    /// Whether a dial-back has already been requested once.
    again: bool,
}

impl Wires {
    fn desk(&mut self, from: ServerId, to: ServerId) -> &mut Desk {
        self.desks.entry((from, to)).or_default()
    }

    /// Returns the id of the connection between two servers, if both are using it.
    fn wire(&self, from: ServerId, to: ServerId) -> Option<u64> {
        let known = |at, peer| self.desks.get(&(at, peer)).and_then(|desk| desk.wire);
        known(from, to).filter(|wire| known(to, from) == Some(*wire))
    }

    /// Discards the state of a process that has died.
    pub(super) fn forget(&mut self, id: ServerId) {
        self.desks.retain(|(from, _), _| *from != id);
    }
}

impl World {
    pub(super) fn send_election(
        &mut self,
        id: ServerId,
        to: ServerId,
        notification: &Notification,
    ) {
        if self.servers.iter().all(|server| server.id != to) {
            // Drop a reply to a server of another ensemble.
            return;
        }
        let desk = self.wires.desk(id, to);
        desk.next = Some(notification.encode());
        desk.is_looking = notification.state == ServerState::Looking;
        if desk.wire.is_some() {
            self.flush_wire(id, to);
        } else {
            self.ring(id, to);
        }
    }

    /// Starts a dial unless one is in progress.
    fn ring(&mut self, from: ServerId, to: ServerId) {
        let incarnation = self.server(from).incarnation;
        let desk = self.wires.desk(from, to);
        if !std::mem::replace(&mut desk.is_dialling, true) {
            let delay = self.network.delay_us();
            let ring = Ring {
                from,
                incarnation,
                to,
                give_up_us: self.now_us + SILENCE_US,
                again: false,
            };
            self.after(delay, Event::Ring(ring));
        }
    }

    pub(super) fn on_ring(&mut self, ring: Ring) {
        let Ring { from, to, .. } = ring;
        if !self.is_current(from, ring.incarnation) {
            return;
        }
        if self.is_paused(from) {
            self.after(20_000, Event::Ring(ring));
            return;
        }
        if self.wires.wire(from, to).is_some() {
            self.wires.desk(from, to).is_dialling = false;
            return;
        }
        let answers = !self.server(to).dark && self.network.are_joined(from, to);
        if !answers && self.now_us < ring.give_up_us {
            self.after(SILENCE_PAUSE_US, Event::Ring(ring));
        } else if !answers || !self.is_up(to) {
            self.wires.desk(from, to).is_dialling = false;
            self.step_election(from, election::Input::Unreachable(to));
            let desk = self.wires.desk(from, to);
            if !answers && desk.is_looking && desk.next.is_some() {
                self.ring(from, to);
            }
        } else if to < from {
            self.connect_wire(from, to);
        } else {
            self.ask_to_dial_back(ring);
        }
    }

    /// Establishes the connection that the server with the larger id has dialed.
    fn connect_wire(&mut self, from: ServerId, to: ServerId) {
        self.wires.last_wire += 1;
        let wire = self.wires.last_wire;
        for (at, peer) in [(from, to), (to, from)] {
            let desk = self.wires.desk(at, peer);
            desk.wire = Some(wire);
            desk.tail_us = 0;
            desk.is_dialling = false;
        }
        // No message on the connection can arrive before the peer has accepted it.
        let delay = self.network.delay_us();
        self.wires.desk(from, to).tail_us = self.now_us + delay;
        self.after(
            delay,
            Event::Wired {
                at: to,
                peer: from,
                wire,
            },
        );
        self.on_wired(from, to, wire);
    }

    /// Handles a new connection at `at`: reports the peer as reachable and resends the last
    /// notification.
    pub(super) fn on_wired(&mut self, at: ServerId, peer: ServerId, wire: u64) {
        if self.wires.desk(at, peer).wire != Some(wire) || !self.is_up(at) {
            return;
        }
        if self.is_paused(at) {
            let letters = &mut self.server(at).letters;
            letters.push_back(Event::Wired { at, peer, wire });
            return;
        }
        let desk = self.wires.desk(at, peer);
        desk.next = desk.next.take().or_else(|| desk.last.clone());
        self.step_election(at, election::Input::Reachable(peer));
        self.flush_wire(at, peer);
    }

    fn ask_to_dial_back(&mut self, ring: Ring) {
        let Ring { from, to, .. } = ring;
        self.step_election(from, election::Input::Reachable(to));
        let incarnation = self.server(to).incarnation;
        let delay = self.network.delay_us();
        self.after(
            delay,
            Event::AskedToDial {
                at: to,
                incarnation,
                peer: from,
            },
        );
        if ring.again {
            self.wires.desk(from, to).is_dialling = false;
        } else {
            let ring = Ring {
                again: true,
                ..ring
            };
            self.after(DIAL_BACK_US + 2 * delay, Event::Ring(ring));
        }
    }

    pub(super) fn on_asked_to_dial(&mut self, at: ServerId, incarnation: u64, peer: ServerId) {
        if !self.is_current(at, incarnation) {
            return;
        }
        if self.is_paused(at) {
            self.after(
                20_000,
                Event::AskedToDial {
                    at,
                    incarnation,
                    peer,
                },
            );
            return;
        }
        self.ring(at, peer);
    }

    /// Sends the pending notification, if there is a connection.
    fn flush_wire(&mut self, from: ServerId, to: ServerId) {
        let stands = self.wires.wire(from, to).is_some() && self.is_up(to);
        let desk = self.wires.desk(from, to);
        let (Some(wire), Some(frame)) = (desk.wire, desk.next.take()) else {
            return;
        };
        desk.last = Some(frame.clone());
        if !self.network.reaches(from, to) {
            // The frame waits in the socket until the partition heals or the connection times out.
            self.network.hold(from, to, frame);
            self.after(SILENCE_US, Event::wire_lost(from, to, wire, true));
        } else if self.server(to).dark {
            // The frame stays unacknowledged until the host has power again and resets the
            // connection.
            self.after(DARK_US, Event::wire_lost(from, to, wire, false));
        } else if !stands || self.network.loses_message() {
            let delay = self.network.delay_us();
            self.after(delay, Event::wire_lost(from, to, wire, false));
            self.after(2 * delay, Event::wire_lost(to, from, wire, false));
        } else {
            self.post_election(from, to, frame);
        }
    }

    /// Handles a connection that has closed or, if `timed_out`, whose data was not acknowledged.
    pub(super) fn on_wire_lost(&mut self, at: ServerId, peer: ServerId, wire: u64, silent: bool) {
        let heals = self.network.are_joined(at, peer);
        if self.wires.desk(at, peer).wire != Some(wire) || !self.is_up(at) || (silent && heals) {
            return;
        }
        if self.is_paused(at) {
            self.after(20_000, Event::wire_lost(at, peer, wire, silent));
            return;
        }
        self.wires.desk(at, peer).wire = None;
        // A message that was still held on this connection is lost.
        self.network.forget_letter(at, peer);
        self.step_election(at, election::Input::Unreachable(peer));
        if silent {
            self.ring_for_last(at, peer);
            return;
        }
        let incarnation = self.server(at).incarnation;
        let again = Event::RingAgain {
            at,
            incarnation,
            peer,
        };
        self.after(SILENCE_PAUSE_US, again);
    }

    /// Redials if the server is LOOKING, because the last notification may have been lost with its
    /// connection.
    pub(super) fn on_ring_again(&mut self, at: ServerId, incarnation: u64, peer: ServerId) {
        let desk = self.wires.desk(at, peer);
        let is_due = desk.wire.is_none() && desk.is_looking;
        if is_due && self.is_current(at, incarnation) {
            self.ring_for_last(at, peer);
        }
    }

    fn ring_for_last(&mut self, at: ServerId, peer: ServerId) {
        let desk = self.wires.desk(at, peer);
        desk.next = desk.next.take().or_else(|| desk.last.clone());
        self.ring(at, peer);
    }

    /// Ends the election connections of a dead process. Reachable peers notice within `notice_us`;
    /// if that is `None`, only once they send.
    pub(super) fn lose_wires_of(&mut self, id: ServerId, told_within_us: Option<u64>) {
        if let Some(within_us) = told_within_us {
            self.tell_lost_wires(id, |network, at| network.reaches(id, at), within_us);
        }
        self.wires.forget(id);
    }

    /// Makes the peers that `notices` selects detect, within `within_us`, that their connection to
    /// `id` has ended.
    pub(super) fn tell_lost_wires(
        &mut self,
        id: ServerId,
        is_told: impl Fn(&Network, ServerId) -> bool,
        within_us: u64,
    ) {
        let others: Vec<_> = self.servers.iter().map(|s| s.id).collect();
        for at in others.into_iter().filter(|other| *other != id) {
            let wire = self.wires.desk(at, id).wire;
            if let Some(wire) = wire.filter(|_| is_told(&self.network, at)) {
                let delay = self.prng.between(30, within_us);
                self.after(delay, Event::wire_lost(at, id, wire, false));
            }
        }
    }

    fn step_election(&mut self, at: ServerId, input: election::Input) {
        self.step(at, Input::Election(input));
    }

    /// Schedules the arrival of an election message.
    pub(super) fn post_election(&mut self, from: ServerId, to: ServerId, bytes: Vec<u8>) {
        let delay = self.network.delay_us();
        let desk = self.wires.desk(from, to);
        desk.tail_us = desk.tail_us.max(self.now_us + delay);
        let at_us = desk.tail_us;
        self.at(at_us, Event::Election { to, from, bytes });
    }

    pub(super) fn on_election(&mut self, to: ServerId, from: ServerId, bytes: Vec<u8>) {
        if !self.is_up(to) {
            return;
        }
        if self.is_paused(to) {
            let letters = &mut self.server(to).letters;
            letters.push_back(Event::Election { to, from, bytes });
            return;
        }
        let notification = Notification::decode(&bytes).expect("our own notification decodes");
        if self.plan.tells_votes {
            let (state, vote) = (notification.state, notification.vote);
            self.note(format_args!(
                "n{to} hears from n{from}: {state:?}, {vote:?}"
            ));
        }
        self.step_election(to, election::Input::Notification { from, notification });
    }
}

impl Event {
    fn wire_lost(at: ServerId, peer: ServerId, wire: u64, silent: bool) -> Self {
        Self::WireLost {
            at,
            peer,
            wire,
            silent,
        }
    }
}
