//! The connections of the election port, by the rules of `runtime::election_port`.
//!
//! Two servers keep one connection, which the one with the larger id dials; the other one may dial to ask for
//! that. Only what is sent last counts: it replaces what did not leave yet, and is sent again on a new connection.
//! A machine accepts for a process that stands still, so a connect that succeeds says nothing about the process.

use std::collections::BTreeMap;

use super::network::Network;
use super::world::{Event, World};
use crate::election::{self, Notification};
use crate::event::ServerState;
use crate::ids::ServerId;
use crate::peer::Input;

/// How long nobody may answer a connect (`cnxTimeout`), or acknowledge bytes (`syncLimit` ticks).
const SILENCE_US: u64 = 5_000_000;
/// How long it takes to find out that a machine has lost its power, if it does not come back.
const DARK_US: u64 = 3_000_000;
/// Pause after a dial that nobody answered, or a connection that was lost.
const SILENCE_PAUSE_US: u64 = 200_000;
/// A peer that was asked to dial back and does not is asked once more after this time.
const DIAL_BACK_US: u64 = 50_000;

/// What one server keeps for another.
#[derive(Debug, Default)]
struct Desk {
    /// To be sent next.
    next: Option<Vec<u8>>,
    /// Sent last.
    last: Option<Vec<u8>>,
    is_looking: bool,
    is_dialling: bool,
    /// When what was sent last arrives: on one connection nothing overtakes.
    tail_us: u64,
    /// The connection in use here; it is one only while the other side knows it too.
    wire: Option<u64>,
}

/// The election ports of all servers.
#[derive(Debug, Default)]
pub(super) struct Wires {
    desks: BTreeMap<(ServerId, ServerId), Desk>,
    last_wire: u64,
}

/// One attempt to connect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ring {
    from: ServerId,
    incarnation: u64,
    to: ServerId,
    give_up_us: u64,
    /// The peer was asked to dial back before.
    again: bool,
}

impl Wires {
    fn desk(&mut self, from: ServerId, to: ServerId) -> &mut Desk {
        self.desks.entry((from, to)).or_default()
    }

    /// The connection between two servers, if both know it.
    fn wire(&self, from: ServerId, to: ServerId) -> Option<u64> {
        let known = |at, peer| self.desks.get(&(at, peer)).and_then(|desk| desk.wire);
        known(from, to).filter(|wire| known(to, from) == Some(*wire))
    }

    /// A process is gone, and with it what it knew.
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
            // A reply to another ensemble.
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

    /// Dials, unless that is under way.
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

    /// The larger id's connection stands, and is the one in use.
    fn connect_wire(&mut self, from: ServerId, to: ServerId) {
        self.wires.last_wire += 1;
        let wire = self.wires.last_wire;
        for (at, peer) in [(from, to), (to, from)] {
            let desk = self.wires.desk(at, peer);
            desk.wire = Some(wire);
            desk.tail_us = 0;
            desk.is_dialling = false;
        }
        // Nothing that is said on it is heard before it is there.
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

    /// A server knows of a new connection: the peer can be reached, and gets what was sent last.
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

    /// Sends what is to be sent, if there is a connection to send it on.
    fn flush_wire(&mut self, from: ServerId, to: ServerId) {
        let stands = self.wires.wire(from, to).is_some() && self.is_up(to);
        let desk = self.wires.desk(from, to);
        let (Some(wire), Some(frame)) = (desk.wire, desk.next.take()) else {
            return;
        };
        desk.last = Some(frame.clone());
        if !self.network.reaches(from, to) {
            // It waits in the socket until the network is whole again, or nobody has answered for too long.
            self.network.hold(from, to, frame);
            self.after(SILENCE_US, Event::wire_lost(from, to, wire, true));
        } else if self.server(to).dark {
            // Nobody acknowledges it, until the machine has power again and knows nothing of the connection.
            self.after(DARK_US, Event::wire_lost(from, to, wire, false));
        } else if !stands || self.network.loses_message() {
            let delay = self.network.delay_us();
            self.after(delay, Event::wire_lost(from, to, wire, false));
            self.after(2 * delay, Event::wire_lost(to, from, wire, false));
        } else {
            self.post_election(from, to, frame);
        }
    }

    /// A connection has ended, or is given up because nobody answers.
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
        // What still waited on it never arrives.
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

    /// What was sent last may have been lost with its connection: a server that looks for a leader dials for that.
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

    /// The process of `id` is gone; those within reach hear of it within this time, or have to find out.
    pub(super) fn lose_wires_of(&mut self, id: ServerId, told_within_us: Option<u64>) {
        if let Some(within_us) = told_within_us {
            self.tell_lost_wires(id, |network, at| network.reaches(id, at), within_us);
        }
        self.wires.forget(id);
    }

    /// Others hear within this time that their connection to `id` is over.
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

    /// An election message is on its way.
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
