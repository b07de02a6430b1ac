//! The simulated network: reachability, delays and message loss.
//!
//! Quorum links behave like TCP: bytes arrive in order, in arbitrary segments, or the link ends.
//! While a direction is partitioned, its bytes wait. On healing, they either arrive or the link
//! breaks, at random. Election messages are delivered individually, and can be reordered across
//! reconnects (see [`crate::election_port`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use zkd_proto::ids::{LinkId, ServerId};
use zkd_proto::prng::Prng;

/// One end of a quorum link: a server and its id for the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkEnd {
    pub(crate) server: ServerId,
    pub(crate) link: LinkId,
}

/// The bytes in flight in one direction of a link.
#[derive(Debug, Default)]
pub(crate) struct BytesInFlight {
    pub(crate) bytes: VecDeque<u8>,
    /// Arrival time of the most recently sent bytes. Later bytes must not arrive earlier.
    pub(crate) last_arrival_us: u64,
}

/// Connectivity between the servers, and the data in flight.
#[derive(Debug)]
pub(crate) struct Network {
    prng: Prng,
    blocked: BTreeSet<(ServerId, ServerId)>,
    /// The directions that transient cuts block, each with its end in µs. Cuts may overlap.
    cut: Vec<((ServerId, ServerId), u64)>,
    /// Maps each end of an open link to the other end.
    opposite_ends: BTreeMap<LinkEnd, LinkEnd>,
    pipes: BTreeMap<LinkEnd, BytesInFlight>,
    /// Minimum and maximum delay in µs, drawn once per run.
    pub(crate) delay_us: (u64, u64),
    /// One in this many election messages is lost with its connection; 0 means none.
    loss_one_in: u64,
    /// The newest election message for each partitioned direction. It is delivered on healing, as a
    /// sender would resend it on a new connection.
    held: BTreeMap<(ServerId, ServerId), Vec<u8>>,
    /// A server whose quorum links each carry only this many bytes per second.
    pub(crate) throttled: Option<(ServerId, u64)>,
}

impl Network {
    pub(crate) fn new(mut prng: Prng) -> Self {
        let slow = prng.one_in(4);
        let delay_us = if slow { (200, 40_000) } else { (30, 2_000) };
        let loss = *prng.pick(&[0, 0, 50, 10]);
        Self {
            prng,
            blocked: BTreeSet::new(),
            cut: Vec::new(),
            opposite_ends: BTreeMap::new(),
            pipes: BTreeMap::new(),
            delay_us,
            loss_one_in: loss,
            held: BTreeMap::new(),
            throttled: None,
        }
    }

    /// Creates a network with constant delay and no loss, for scripted runs.
    pub(crate) fn fault_free(prng: Prng) -> Self {
        Self {
            delay_us: (500, 500),
            loss_one_in: 0,
            ..Self::new(prng)
        }
    }

    /// Stops losing messages.
    pub(crate) fn disable_message_loss(&mut self) {
        self.loss_one_in = 0;
    }

    /// Holds an election message until `to` is reachable again.
    pub(crate) fn hold(&mut self, from: ServerId, to: ServerId, message: Vec<u8>) {
        self.held.insert((from, to), message);
    }

    /// Takes all held election messages, so that they can be delivered.
    pub(crate) fn take_held_messages(&mut self) -> BTreeMap<(ServerId, ServerId), Vec<u8>> {
        std::mem::take(&mut self.held)
    }

    /// Drops the held message of a connection that was abandoned.
    pub(crate) fn drop_held(&mut self, from: ServerId, to: ServerId) {
        self.held.remove(&(from, to));
    }

    /// Drops the held messages of a process that has died.
    pub(crate) fn drop_held_from(&mut self, from: ServerId) {
        self.held.retain(|(sender, _), _| *sender != from);
    }

    pub(crate) fn draw_delay_us(&mut self) -> u64 {
        // Occasionally a message takes much longer than usual.
        let (low, high) = self.delay_us;
        let factor = if low != high && self.prng.one_in(100) {
            20
        } else {
            1
        };
        self.prng.between(low, high) * factor
    }

    pub(crate) fn draw_message_loss(&mut self) -> bool {
        self.loss_one_in != 0 && self.prng.one_in(self.loss_one_in)
    }

    /// Returns the extra time that an election may take on this network. A lost vote is recovered
    /// only by the election's retries, which back off.
    pub(crate) fn extra_election_time_us(&self) -> u64 {
        let (_, high) = self.delay_us;
        let slow = if high > 5_000 { 100 * high } else { 0 };
        slow + if self.loss_one_in > 0 { 10_000_000 } else { 0 }
    }

    pub(crate) fn reaches(&self, from: ServerId, to: ServerId) -> bool {
        !self.blocked.contains(&(from, to)) && self.cut.iter().all(|it| it.0 != (from, to))
    }

    /// Returns true if both servers reach each other, as a TCP connection requires.
    pub(crate) fn are_connected(&self, a: ServerId, b: ServerId) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    pub(crate) fn block(&mut self, from: ServerId, to: ServerId) {
        self.blocked.insert((from, to));
    }

    pub(crate) fn begin_cut(&mut self, a: ServerId, b: ServerId, end_us: u64) {
        self.cut.extend([((a, b), end_us), ((b, a), end_us)]);
    }

    /// Ends a due cut in one direction. Returns the held election message if that direction works.
    pub(crate) fn end_cut(&mut self, from: ServerId, to: ServerId, now_us: u64) -> Option<Vec<u8>> {
        let index = self
            .cut
            .iter()
            .position(|it| it.0 == (from, to) && it.1 <= now_us)?;
        self.cut.swap_remove(index);
        self.reaches(from, to)
            .then(|| self.held.remove(&(from, to)))?
    }

    /// Heals all partitions, and returns the links that did not survive them.
    pub(crate) fn heal(&mut self) -> Vec<LinkEnd> {
        self.cut.clear();
        let cut = std::mem::take(&mut self.blocked);
        let mut dead = Vec::new();
        for (from, to) in cut {
            let ends: Vec<_> = self
                .opposite_ends
                .iter()
                .filter(|(a, b)| a.server == from && b.server == to)
                .map(|(a, _)| *a)
                .collect();
            for end in ends {
                if self.prng.one_in(2) {
                    dead.push(end);
                }
            }
        }
        dead
    }

    pub(crate) fn connect(&mut self, a: LinkEnd, b: LinkEnd) {
        self.opposite_ends.insert(a, b);
        self.opposite_ends.insert(b, a);
        self.pipes.insert(a, BytesInFlight::default());
        self.pipes.insert(b, BytesInFlight::default());
    }

    /// Removes a link, and returns its other end if it was still open.
    pub(crate) fn disconnect(&mut self, end: LinkEnd) -> Option<LinkEnd> {
        let other = self.opposite_ends.remove(&end)?;
        self.opposite_ends.remove(&other);
        self.pipes.remove(&end);
        self.pipes.remove(&other);
        Some(other)
    }

    pub(crate) fn ends_of(&self, server: ServerId) -> Vec<LinkEnd> {
        self.opposite_ends
            .keys()
            .filter(|end| end.server == server)
            .copied()
            .collect()
    }

    pub(crate) fn peer_of(&self, end: LinkEnd) -> Option<LinkEnd> {
        self.opposite_ends.get(&end).copied()
    }

    /// Sends bytes from the end `from`, and returns their arrival time.
    pub(crate) fn send_bytes(&mut self, from: LinkEnd, bytes: &[u8], now_us: u64) -> Option<u64> {
        let delay = self.draw_delay_us();
        let ends = [from.server, self.peer_of(from)?.server];
        let rate = self.throttled.filter(|(server, _)| ends.contains(server));
        let transfer_us = rate.map_or(0, |(_, rate)| bytes.len() as u64 * 1_000_000 / rate);
        let pipe = self.pipes.get_mut(&from)?;
        pipe.bytes.extend(bytes);
        pipe.last_arrival_us = pipe.last_arrival_us.max(now_us + delay) + transfer_us;
        Some(pipe.last_arrival_us)
    }

    /// Delays everything that is sent to `server` on its open links until `until_us`.
    pub(crate) fn stall_towards(&mut self, server: ServerId, until_us: u64) {
        for end in self.ends_of(server) {
            if let Some(pipe) = self.peer_of(end).and_then(|from| self.pipes.get_mut(&from)) {
                pipe.last_arrival_us = pipe.last_arrival_us.max(until_us);
            }
        }
    }

    /// Takes a random prefix of the bytes sent from `from`. Also returns whether any bytes remain.
    pub(crate) fn take_random_prefix(&mut self, from: LinkEnd) -> Option<(Vec<u8>, bool)> {
        let takes_all = self.prng.one_in(2);
        let pipe = self.pipes.get_mut(&from)?;
        let length = pipe.bytes.len() as u64;
        if length == 0 {
            return Some((Vec::new(), false));
        }
        let count = if takes_all {
            length
        } else {
            self.prng.between(1, length)
        };
        let count = usize::try_from(count).expect("a buffer's length fits in usize");
        let bytes = pipe.bytes.make_contiguous()[..count].to_vec();
        pipe.bytes.drain(..count);
        Some((bytes, !pipe.bytes.is_empty()))
    }
}
