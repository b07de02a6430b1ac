//! The emulator thread: reads each packet from the sender's device, applies the link's faults, and
//! writes the packet to the receiver's device, immediately or after a delay.

use std::cmp::{Ordering as Order, Reverse};
use std::collections::{BinaryHeap, VecDeque};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;

use super::capture::{Capture, Passed};
use super::checksum::{self, VIRTIO_HEADER};
use super::device::Device;
use super::emulated::{NODES, OTHERS};
use super::emulator::{Counter, NodeOrder, RuleOrder, Shared};
use super::flows::{Flows, is_between_servers};
use super::link::{Fate, Link, LinkFaults};
use super::matrix::{GUESTS, Matrix};
use super::wire::{Pass, Released, Tap};
use crate::clock::now_us;

/// Maximum frame size: a 64 KiB segment with its headers.
const FRAME_MAX: usize = 66 << 10;
/// Maximum number of packets forwarded from one node before the next node is served.
const TURN: usize = 64;
/// Maximum number of bytes that a jammed link holds. Further packets are dropped.
const JAM_BYTES_MAX: usize = 16 << 20;
/// Maximum number of buffers kept for reuse.
const SPARE_MAX: usize = 1024;
/// The thread busy-polls for this long before a deadline, because shorter sleeps overshoot.
const AWAKE_NS: u64 = 50_000;

/// Packet that is scheduled for later delivery.
#[derive(Debug)]
struct OnItsWay {
    at_ns: u64,
    /// Tie-breaker that keeps packets with the same delivery time in order.
    seq: u64,
    link: usize,
    to: usize,
    frame: Vec<u8>,
}

impl PartialEq for OnItsWay {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Order::Equal
    }
}

impl Eq for OnItsWay {}

impl PartialOrd for OnItsWay {
    fn partial_cmp(&self, other: &Self) -> Option<Order> {
        Some(self.cmp(other))
    }
}

impl Ord for OnItsWay {
    fn cmp(&self, other: &Self) -> Order {
        (self.at_ns, self.seq).cmp(&(other.at_ns, other.seq))
    }
}

/// Packets that a jam holds on one link.
#[derive(Debug, Default)]
struct Jam {
    frames: VecDeque<(usize, Vec<u8>)>,
    bytes: usize,
}

/// State of the emulator thread.
pub(super) struct Forwarder {
    shared: Arc<Shared>,
    seed: u64,
    /// Indexed by link number, like all per-link vectors.
    counters: Vec<Arc<Counter>>,
    /// Indexed by endpoint. `None` for an unused index.
    devices: Vec<Option<Arc<Device>>>,
    /// The set of devices has changed, so the poll list must be rebuilt.
    has_other_devices: bool,
    /// Maps the last octet of an address to its endpoint, with one table for nodes and one for
    /// other endpoints.
    hosts: [[Option<usize>; 256]; 2],
    /// Third octet of all addresses in this lab.
    lab: u8,
    matrix: Arc<Matrix>,
    /// For each link, true if it has no faults and can use the fast path.
    clean: Vec<bool>,
    /// For each link, true if it was unblocked and has not delivered a packet since.
    opened: Vec<bool>,
    links: Vec<Link>,
    /// TCP connections on each link.
    flows: Vec<Flows>,
    /// Address of each endpoint.
    addresses: Vec<Ipv4Addr>,
    jams: Vec<Jam>,
    on_their_way: BinaryHeap<Reverse<OnItsWay>>,
    seq: u64,
    spare: Vec<Vec<u8>>,
    tap: Option<Tap>,
    captures: Vec<Capture>,
    begin: Instant,
}

impl Forwarder {
    /// Creates a forwarder without endpoints.
    pub(super) fn new(seed: u64, matrix: Arc<Matrix>, shared: Arc<Shared>) -> Self {
        Self {
            shared,
            seed,
            counters: Vec::new(),
            devices: Vec::new(),
            has_other_devices: true,
            hosts: [[None; 256]; 2],
            lab: 0,
            matrix,
            clean: Vec::new(),
            opened: Vec::new(),
            links: Vec::new(),
            flows: Vec::new(),
            addresses: Vec::new(),
            jams: Vec::new(),
            on_their_way: BinaryHeap::new(),
            seq: 0,
            spare: Vec::new(),
            tap: None,
            captures: Vec::new(),
            begin: Instant::now(),
        }
    }

    /// Adds an endpoint. `counters` replaces the counters of all links.
    pub(super) fn join(
        &mut self,
        place: usize,
        device: Device,
        address: Ipv4Addr,
        counters: Vec<Arc<Counter>>,
    ) {
        self.lab = address.octets()[2];
        if let Some(host) = self.host(address.octets()) {
            *host = Some(place);
        }
        let count = counters.len();
        self.counters = counters;
        self.clean.resize(count, true);
        self.opened.resize(count, false);
        self.flows.resize(count, Flows::default());
        self.jams.resize_with(count, Jam::default);
        for number in self.links.len()..count {
            self.links.push(Link::new(self.seed, number as u64));
        }
        if self.devices.len() <= place {
            self.devices.resize_with(place + 1, || None);
            self.addresses.resize(place + 1, Ipv4Addr::UNSPECIFIED);
        }
        self.devices[place] = Some(Arc::new(device));
        self.addresses[place] = address;
        self.has_other_devices = true;
    }

    /// Removes an endpoint and discards the packets in flight on its links.
    fn leave(&mut self, place: usize, matrix: &Matrix) {
        self.devices[place] = None;
        self.has_other_devices = true;
        if let Some(host) = self.host(self.addresses[place].octets()) {
            *host = None;
        }
        for number in 0..self.links.len() {
            let (from, to) = matrix.ends(number);
            if from == place || to == place {
                self.jams[number] = Jam::default();
                self.flows[number] = Flows::default();
                self.opened[number] = false;
            }
        }
        let is_other = |Reverse(packet): &Reverse<OnItsWay>| {
            let (from, to) = matrix.ends(packet.link);
            from != place && to != place
        };
        self.on_their_way.retain(is_other);
    }

    pub(super) fn run(mut self) {
        // By default, the kernel may delay a wake-up by up to 50 µs to save power.
        let _ = nix::sys::prctl::set_timerslack(1);
        let shared = Arc::clone(&self.shared);
        let mut buffer = vec![0; FRAME_MAX];
        while std::mem::take(&mut self.has_other_devices) {
            // Clone the devices, so that they stay open while polled even if one is removed.
            let devices: Vec<(usize, Arc<Device>)> = self
                .devices
                .iter()
                .enumerate()
                .filter_map(|(place, device)| Some((place, Arc::clone(device.as_ref()?))))
                .collect();
            let mut polled: Vec<PollFd<'_>> = std::iter::once(shared.wake.as_fd())
                .chain(devices.iter().map(|(_, device)| device.as_fd()))
                .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
                .collect();
            loop {
                if shared.has_order.swap(false, Ordering::AcqRel) && self.obey() {
                    return;
                }
                // Check before sleeping, because an earlier command may have consumed the wake-up
                // for this one.
                if self.has_other_devices {
                    break;
                }
                let now_ns = self.now_ns();
                self.deliver_due(now_ns);
                let patience = self.patience(now_ns);
                if ppoll(&mut polled, patience, None).is_err() {
                    // Interrupted by a signal; retry.
                    continue;
                }
                if polled[0].any() == Some(true) {
                    // The result does not matter, because `has_commands` shows whether there is
                    // work.
                    let _ = shared.wake.read();
                }
                for ((from, device), fd) in devices.iter().zip(&polled[1..]) {
                    if fd.any() == Some(true) {
                        self.take_turn(*from, device, &mut buffer);
                    }
                }
            }
        }
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the poll timeout until the next delayed packet is due, or `None` if there is none.
    fn patience(&self, now_ns: u64) -> Option<TimeSpec> {
        let Reverse(next) = self.on_their_way.peek()?;
        let wait_ns = next.at_ns.saturating_sub(now_ns);
        let sleep_ns = wait_ns.saturating_sub(AWAKE_NS);
        Some(TimeSpec::from_duration(Duration::from_nanos(sleep_ns)))
    }

    /// Applies the pending commands. Returns true if the thread must stop.
    fn obey(&mut self) -> bool {
        let order = std::mem::take(&mut *self.shared.order());
        if order.stop {
            return true;
        }
        for node in order.nodes {
            match node {
                NodeOrder::Join {
                    place,
                    device,
                    address,
                    counters,
                } => self.join(place, device, address, counters),
                // The matrix sent with an endpoint command always contains that endpoint.
                NodeOrder::Leave(place) => {
                    let matrix = order.matrix.as_ref().unwrap_or(&self.matrix);
                    let matrix = Arc::clone(matrix);
                    self.leave(place, &matrix);
                }
            }
        }
        if let Some(matrix) = order.matrix {
            self.put_in_force(matrix);
        }
        self.captures.extend(order.captures);
        self.captures.retain(|capture| !capture.is_over());
        if order.tap.is_some() {
            self.tap = order.tap;
        }
        for rule in order.rules {
            self.rule(rule);
        }
        let at_us = now_us();
        for waiting in order.waiting {
            // The caller may have dropped its receiver.
            let _ = waiting.send(at_us);
        }
        false
    }

    fn rule(&mut self, order: RuleOrder) {
        let Some(tap) = &mut self.tap else {
            return;
        };
        let id = match order {
            RuleOrder::Arm(rule) => return tap.arm(rule),
            RuleOrder::Disarm(id) => id,
        };
        for released in tap.disarm(id) {
            let Released {
                from,
                to,
                frame,
                made,
            } = released;
            let number = self.matrix.number(from, to);
            if made && self.is_cut(number, &frame) {
                self.lose(number, &frame);
            } else if made {
                self.write(number, to, &frame, Passed::Made);
            } else {
                self.deliver(number, to, &frame);
            }
        }
    }

    fn put_in_force(&mut self, matrix: Arc<Matrix>) {
        let old = std::mem::replace(&mut self.matrix, Arc::clone(&matrix));
        for (from, device) in self.devices.iter().enumerate() {
            let Some(device) = device else {
                continue;
            };
            let real = matrix.needs_real_packets(from);
            let was_real = old.has(from) && old.needs_real_packets(from);
            if real != was_real
                && let Err(error) = device.set_offload(!real)
            {
                tracing::error!(%error, "cannot change a device's offload settings");
            }
        }
        for (from, to) in matrix.pairs() {
            let is_new = !old.has(from) || !old.has(to);
            let clean = LinkFaults::default();
            let before = if is_new { &clean } else { old.link(from, to) };
            let now = matrix.link(from, to);
            if before == now {
                continue;
            }
            let number = matrix.number(from, to);
            self.clean[number] = now.is_clean();
            self.links[number].forget();
            if before.is_blocked() && !now.is_blocked() {
                self.opened[number] = true;
                self.counters[number].first_us.store(0, Ordering::Relaxed);
            }
            if before.jam && !now.jam || before.jam_servers && !now.jam_servers {
                self.release(number);
            }
            if now.reset && !before.reset {
                self.break_off(from, to, !now.cut);
            }
        }
    }

    /// Resets the TCP connections of a link at both ends.
    fn break_off(&mut self, from: usize, to: usize, only_servers: bool) {
        let number = self.matrix.number(from, to);
        let (a, b) = (self.addresses[from], self.addresses[to]);
        for (forth, back) in self.flows[number].break_off(a, b, only_servers) {
            for (from, to, frame) in [(from, to, forth), (to, from, back)] {
                // If the device is not writable, the RST is lost like any other packet.
                if let Some(device) = &self.devices[to] {
                    let _ = device.write(&frame);
                }
                self.show(from, to, Passed::Made, &frame);
            }
        }
    }

    /// Delivers the packets of a healed jam in order, or drops them if the link is now cut.
    fn release(&mut self, number: usize) {
        let jam = std::mem::take(&mut self.jams[number]);
        self.counters[number].held.store(0, Ordering::Relaxed);
        for (to, frame) in jam.frames {
            self.deliver(number, to, &frame);
            self.give_back(frame);
        }
    }

    fn deliver_due(&mut self, now_ns: u64) {
        while let Some(Reverse(next)) = self.on_their_way.peek()
            && next.at_ns <= now_ns
        {
            let Some(Reverse(due)) = self.on_their_way.pop() else {
                return;
            };
            // A jam or cut also affects packets that were already in flight.
            if self.is_jammed(due.link, &due.frame) {
                self.hold(due.link, due.to, due.frame);
            } else {
                self.deliver(due.link, due.to, &due.frame);
                self.give_back(due.frame);
            }
        }
    }

    /// Forwards up to `BURST_MAX` packets from one endpoint.
    fn take_turn(&mut self, from: usize, device: &Device, buffer: &mut [u8]) {
        for _ in 0..TURN {
            match device.read(buffer) {
                Ok(length) if length > VIRTIO_HEADER => {
                    self.forward(from, &mut buffer[..length]);
                }
                // The device has no more packets, or is down.
                Ok(_) | Err(_) => return,
            }
        }
        let now_ns = self.now_ns();
        self.deliver_due(now_ns);
    }

    fn forward(&mut self, from: usize, frame: &mut [u8]) {
        let Some(to) = self.receiver(frame).filter(|to| *to != from) else {
            return;
        };
        let number = self.matrix.number(from, to);
        if self.clean[number] {
            return self.deliver(number, to, frame);
        }
        let now_ns = self.now_ns();
        let faults = self.matrix.link(from, to);
        let faults = faults.seen_by(is_between_servers(frame));
        let size = frame.len() - VIRTIO_HEADER;
        match self.links[number].admit(&faults, now_ns, size) {
            Fate::Lost => self.lose(number, frame),
            Fate::Held => {
                let copy = self.copy_of(frame);
                self.hold(number, to, copy);
            }
            Fate::Arrives(arrival) => {
                if let Some(bit) = arrival.flip
                    && checksum::complete(frame)
                {
                    checksum::flip_bit(frame, bit);
                }
                for _ in 0..1 + usize::from(arrival.twice) {
                    if arrival.at_ns <= now_ns {
                        self.deliver(number, to, frame);
                    } else {
                        self.send_later(arrival.at_ns, number, to, frame);
                    }
                }
            }
        }
    }

    /// Returns the endpoint that a frame is addressed to, if any.
    fn receiver(&mut self, frame: &[u8]) -> Option<usize> {
        let packet = frame.get(VIRTIO_HEADER..)?;
        let is_v4 = packet.first()? >> 4 == 4;
        let address = *packet.get(16..20)?.first_chunk()?;
        *self.host(address).filter(|_| is_v4)?
    }

    /// Returns the entry of `hosts` for an address, if the address belongs to this lab.
    fn host(&mut self, [a, b, c, last]: [u8; 4]) -> Option<&mut Option<usize>> {
        let kind = [NODES, OTHERS].iter().position(|known| *known == [a, b])?;
        if c != self.lab {
            return None;
        }
        self.hosts[kind].get_mut(usize::from(last))
    }

    fn send_later(&mut self, at_ns: u64, link: usize, to: usize, frame: &[u8]) {
        self.seq += 1;
        let frame = self.copy_of(frame);
        self.on_their_way.push(Reverse(OnItsWay {
            at_ns,
            seq: self.seq,
            link,
            to,
            frame,
        }));
    }

    fn is_jammed(&self, number: usize, frame: &[u8]) -> bool {
        let faults = self.faults(number).seen_by(is_between_servers(frame));
        faults.jam && !faults.cut
    }

    fn is_cut(&self, number: usize, frame: &[u8]) -> bool {
        self.faults(number).seen_by(is_between_servers(frame)).cut
    }

    fn faults(&self, number: usize) -> &LinkFaults {
        let (from, to) = self.matrix.ends(number);
        self.matrix.link(from, to)
    }

    fn hold(&mut self, number: usize, to: usize, frame: Vec<u8>) {
        if self.jams[number].bytes + frame.len() > JAM_BYTES_MAX {
            return self.lose(number, &frame);
        }
        self.show_on(number, Passed::Held, &frame);
        let jam = &mut self.jams[number];
        jam.bytes += frame.len();
        jam.frames.push_back((to, frame));
        self.counters[number]
            .held
            .store(jam.frames.len() as u64, Ordering::Relaxed);
    }

    fn deliver(&mut self, number: usize, to: usize, frame: &[u8]) {
        if !self.clean[number] && self.is_cut(number, frame) {
            return self.lose(number, frame);
        }
        let (from, _) = self.matrix.ends(number);
        // Only traffic between two nodes is dissected, whatever port other endpoints connect to.
        if let Some(tap) = self.tap.as_mut().filter(|_| from.max(to) < GUESTS)
            && let Pass::Instead(frames) = tap.see(from, to, frame)
        {
            if !frames.iter().any(|passed| passed == frame) {
                self.show(from, to, Passed::Withheld, frame);
            }
            for passed in frames {
                let made = if passed == frame {
                    Passed::Delivered
                } else {
                    Passed::Made
                };
                self.write(number, to, &passed, made);
            }
            return;
        }
        self.write(number, to, frame, Passed::Delivered);
    }

    /// Writes a frame to the receiver's device.
    fn write(&mut self, number: usize, to: usize, frame: &[u8], passed: Passed) {
        let is_written = match &self.devices[to] {
            Some(device) => device.write(frame).is_ok(),
            None => false,
        };
        if !is_written {
            return self.lose(number, frame);
        }
        self.show_on(number, passed, frame);
        self.flows[number].note(frame);
        let counter = &self.counters[number];
        counter.sent.fetch_add(1, Ordering::Relaxed);
        if std::mem::take(&mut self.opened[number]) {
            counter.first_us.store(now_us(), Ordering::Relaxed);
        }
    }

    /// Counts and captures a dropped frame.
    fn lose(&self, number: usize, frame: &[u8]) {
        self.counters[number]
            .dropped
            .fetch_add(1, Ordering::Relaxed);
        self.show_on(number, Passed::Lost, frame);
    }

    /// Passes a frame to all active captures.
    #[inline]
    fn show_on(&self, number: usize, passed: Passed, frame: &[u8]) {
        if !self.captures.is_empty() {
            let (from, to) = self.matrix.ends(number);
            self.show(from, to, passed, frame);
        }
    }

    fn show(&self, from: usize, to: usize, passed: Passed, frame: &[u8]) {
        for capture in &self.captures {
            capture.see(from, to, passed, frame);
        }
    }

    fn copy_of(&mut self, frame: &[u8]) -> Vec<u8> {
        let mut copy = self.spare.pop().unwrap_or_default();
        copy.clear();
        copy.extend_from_slice(frame);
        copy
    }

    fn give_back(&mut self, frame: Vec<u8>) {
        if self.spare.len() < SPARE_MAX {
            self.spare.push(frame);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use nix::sys::eventfd::EventFd;

    use super::*;
    use crate::net::emulator::Orders;

    /// Regression test: `zklab up` failed at its first write because the device of the clients'
    /// endpoint was never polled.
    #[test]
    fn a_newcomer_is_heard_though_its_waking_was_used_up_by_the_order_before() {
        let address = |number| Ipv4Addr::new(NODES[0], NODES[1], 1, number);
        let counters: Vec<_> = (0..4).map(|_| Arc::default()).collect();
        let [(old, old_device), (new, new_device)] = [(); 2].map(|()| {
            let (node, device) = UnixDatagram::pair().unwrap();
            device.set_nonblocking(true).unwrap();
            (node, Device::Tun(device.into()))
        });
        let shared = Arc::new(Shared {
            order: Orders::default().into(),
            has_order: true.into(),
            wake: EventFd::new().unwrap(),
            counters: counters.clone().into(),
        });
        shared.order().nodes.push(NodeOrder::Join {
            place: 1,
            device: new_device,
            address: address(2),
            counters: counters.clone(),
        });
        let mut forwarder = Forwarder::new(1, Arc::new(Matrix::clean(2)), Arc::clone(&shared));
        forwarder.join(0, old_device, address(1), counters);
        let running = std::thread::spawn(move || forwarder.run());

        // A bare IPv4 header.
        let mut frame = [0; VIRTIO_HEADER + 20];
        frame[VIRTIO_HEADER] = 0x45;
        frame[VIRTIO_HEADER + 16..].copy_from_slice(&address(1).octets());
        new.send(&frame).unwrap();
        old.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(old.recv(&mut [0; 64]).unwrap(), frame.len());

        shared.order().stop = true;
        shared.has_order.store(true, Ordering::Release);
        shared.wake.write(1).unwrap();
        running.join().unwrap();
    }
}
