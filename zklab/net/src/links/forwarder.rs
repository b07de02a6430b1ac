//! The emulator thread: reads each packet from the sender's device, applies the link's faults, and
//! writes the packet to the receiver's device, immediately or after a delay. In a proxied lab, a
//! [`StreamCarrier`] takes the place of all devices.

use std::cmp::{Ordering as Order, Reverse};
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use zkd_proto::log;
use zklab_base::clock::now_us;

use super::capture::{CaptureSender, Disposition};
use super::checksum::{self, VIRTIO_HEADER};
use super::device::Device;
use super::dissect::{ClientTap, ReleasedFrame, Tap, TapAction, has_quorum_data};
use super::emulator::{EndpointCommand, LinkCounters, RuleCommand, SharedState};
use super::link::{Delivery, Link, LinkFaults, PacketAction};
use super::matrix::{FIRST_NON_NODE_ENDPOINT, LinkMatrix};
use super::namespaced::{CLIENT_ADDRESS_PREFIX, NODE_PREFIX, SERVICE_ADDRESS_PREFIX};
use super::proxy::StreamCarrier;
use super::tcp_state::{TcpConnections, is_between_servers, is_server_connection_attempt};

/// Maximum frame size: a 64 KiB segment with its headers.
const FRAME_MAX: usize = 66 << 10;
/// Maximum number of packets forwarded from one node before the next node is served.
const PACKETS_PER_TURN_MAX: usize = 64;
/// Maximum number of bytes that a jammed link holds. Further packets are dropped.
const JAM_BYTES_MAX: usize = 16 << 20;
/// Maximum number of buffers kept for reuse.
const SPARE_MAX: usize = 1024;
/// The thread busy-polls for this long before a deadline, because shorter sleeps overshoot.
const SPIN_BEFORE_DEADLINE_NS: u64 = 50_000;

/// Packet that is scheduled for later delivery.
#[derive(Debug)]
struct DelayedPacket {
    delivery: Delivery,
    /// Position in the order of sending. It keeps packets with the same delivery time in order.
    tie_breaker: u64,
    link: usize,
    to: usize,
    frame: Vec<u8>,
}

impl PartialEq for DelayedPacket {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Order::Equal
    }
}

impl Eq for DelayedPacket {}

impl PartialOrd for DelayedPacket {
    fn partial_cmp(&self, other: &Self) -> Option<Order> {
        Some(self.cmp(other))
    }
}

impl Ord for DelayedPacket {
    fn cmp(&self, other: &Self) -> Order {
        (self.delivery.at_ns, self.tie_breaker).cmp(&(other.delivery.at_ns, other.tie_breaker))
    }
}

/// Packets that a jam holds on one link.
#[derive(Debug, Default)]
struct JamQueue {
    frames: VecDeque<(usize, Vec<u8>)>,
    bytes: usize,
}

/// State of the emulator thread.
pub(super) struct Forwarder {
    shared: Arc<SharedState>,
    seed: u64,
    /// Indexed by link number, like all per-link vectors.
    counters: Vec<Arc<LinkCounters>>,
    /// Indexed by endpoint. `None` for an unused index.
    devices: Vec<Option<Arc<Device>>>,
    pub(super) carrier: Option<StreamCarrier>,
    /// The set of devices has changed, so the poll list must be rebuilt.
    devices_changed: bool,
    /// Maps the last octet of an address to its endpoint, with one table for nodes and one for
    /// other endpoints.
    endpoint_by_last_octet: [[Option<usize>; 256]; 2],
    /// Third octet of all addresses in this lab.
    subnet: u8,
    matrix: Arc<LinkMatrix>,
    /// For each link, true if it has no faults and can use the fast path.
    link_is_fault_free: Vec<bool>,
    /// For each link, true if it was unblocked and has not delivered a packet since.
    link_awaits_first_delivery: Vec<bool>,
    links: Vec<Link>,
    /// TCP connections on each link.
    connections: Vec<TcpConnections>,
    /// Address of each endpoint.
    addresses: Vec<Ipv4Addr>,
    jams: Vec<JamQueue>,
    delayed: BinaryHeap<Reverse<DelayedPacket>>,
    next_tie_breaker: u64,
    spare: Vec<Vec<u8>>,
    tap: Option<Tap>,
    clients: ClientTap,
    captures: Vec<CaptureSender>,
    started: Instant,
}

impl Forwarder {
    /// Creates a forwarder without endpoints.
    pub(super) fn new(seed: u64, matrix: Arc<LinkMatrix>, shared: Arc<SharedState>) -> Self {
        Self {
            clients: ClientTap::new(Arc::clone(&shared.waits)),
            shared,
            seed,
            counters: Vec::new(),
            devices: Vec::new(),
            carrier: None,
            devices_changed: true,
            endpoint_by_last_octet: [[None; 256]; 2],
            subnet: 0,
            matrix,
            link_is_fault_free: Vec::new(),
            link_awaits_first_delivery: Vec::new(),
            links: Vec::new(),
            connections: Vec::new(),
            addresses: Vec::new(),
            jams: Vec::new(),
            delayed: BinaryHeap::new(),
            next_tie_breaker: 0,
            spare: Vec::new(),
            tap: None,
            captures: Vec::new(),
            started: Instant::now(),
        }
    }

    /// Adds an endpoint. `counters` replaces the counters of all links.
    pub(super) fn join(
        &mut self,
        endpoint: usize,
        device: Option<Device>,
        address: Ipv4Addr,
        counters: Vec<Arc<LinkCounters>>,
    ) {
        self.subnet = address.octets()[2];
        if let Some(host) = self.host_entry(address.octets()) {
            *host = Some(endpoint);
        }

        let link_count = counters.len();
        self.counters = counters;
        self.link_is_fault_free.resize(link_count, true);
        self.link_awaits_first_delivery.resize(link_count, false);
        self.connections
            .resize(link_count, TcpConnections::default());
        self.jams.resize_with(link_count, JamQueue::default);
        for number in self.links.len()..link_count {
            self.links.push(Link::new(self.seed, number as u64));
        }

        if self.devices.len() <= endpoint {
            self.devices.resize_with(endpoint + 1, || None);
            self.addresses.resize(endpoint + 1, Ipv4Addr::UNSPECIFIED);
        }
        self.devices[endpoint] = device.map(Arc::new);
        self.addresses[endpoint] = address;
        self.devices_changed = true;
    }

    /// Removes an endpoint and discards the packets in flight on its links.
    fn leave(&mut self, endpoint: usize, matrix: &LinkMatrix) {
        self.devices[endpoint] = None;
        if let Some(carrier) = &mut self.carrier {
            carrier.leave(endpoint);
        }
        self.devices_changed = true;
        if let Some(host) = self.host_entry(self.addresses[endpoint].octets()) {
            *host = None;
        }
        for number in 0..self.links.len() {
            let (from, to) = matrix.ends(number);
            if from == endpoint || to == endpoint {
                self.jams[number] = JamQueue::default();
                self.connections[number] = TcpConnections::default();
                self.link_awaits_first_delivery[number] = false;
            }
        }
        let is_unrelated = |Reverse(packet): &Reverse<DelayedPacket>| {
            let (from, to) = matrix.ends(packet.link);
            from != endpoint && to != endpoint
        };
        self.delayed.retain(is_unrelated);
    }

    pub(super) fn run(mut self) {
        // By default, the kernel may delay a wake-up by up to 50 µs to save power.
        let _ = nix::sys::prctl::set_timerslack(1);

        let shared = Arc::clone(&self.shared);
        let mut buffer = vec![0; FRAME_MAX];
        let sockets = self.carrier.as_ref().map(StreamCarrier::event_source);

        while std::mem::take(&mut self.devices_changed) {
            // Clone the devices, so that they stay open while polled even if one is removed.
            let devices: Vec<(usize, Arc<Device>)> = self
                .devices
                .iter()
                .enumerate()
                .filter_map(|(endpoint, device)| Some((endpoint, Arc::clone(device.as_ref()?))))
                .collect();
            // The wake-up eventfd comes first. A lab has either devices or the proxy's sockets, so
            // both start at index 1.
            let mut polled: Vec<PollFd<'_>> = std::iter::once(shared.wake.as_fd())
                .chain(devices.iter().map(|(_, device)| device.as_fd()))
                .chain(sockets.iter().map(AsFd::as_fd))
                .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
                .collect();

            loop {
                if shared.has_commands.swap(false, Ordering::AcqRel) && self.apply_commands() {
                    return;
                }
                // Check before sleeping, because an earlier command may have consumed the wake-up
                // for this one.
                if self.devices_changed {
                    break;
                }

                let now_ns = self.now_ns();
                self.deliver_due(now_ns);
                self.forward_streams(now_ns);

                let timeout = self.poll_timeout(now_ns);
                if ppoll(&mut polled, timeout, None).is_err() {
                    // Interrupted by a signal; retry.
                    continue;
                }

                if polled[0].any() == Some(true) {
                    // The result does not matter, because `has_commands` shows whether there is
                    // work.
                    let _ = shared.wake.read();
                }
                if let Some(carrier) = &mut self.carrier
                    && polled[1].any() == Some(true)
                {
                    carrier.handle_events();
                }
                for ((from, device), fd) in devices.iter().zip(&polled[1..]) {
                    if fd.any() == Some(true) {
                        self.forward_burst(*from, device, &mut buffer);
                    }
                }
            }
        }
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Forwards what the proxy has read from its sockets, if the lab has a proxy.
    fn forward_streams(&mut self, now_ns: u64) {
        let frames = self.carrier.as_mut().map(|it| it.take_frames(now_ns));
        for (from, mut frame) in frames.unwrap_or_default() {
            self.forward(from, &mut frame);
        }
    }

    /// Returns the poll timeout until the next timed work is due, or `None` if there is none.
    fn poll_timeout(&self, now_ns: u64) -> Option<TimeSpec> {
        let packet_ns = self.delayed.peek().map(|Reverse(next)| next.delivery.at_ns);
        let stream_ns = self.carrier.as_ref().and_then(StreamCarrier::next_due_ns);
        let next_ns = packet_ns.into_iter().chain(stream_ns).min()?;
        let wait_ns = next_ns.saturating_sub(now_ns);
        let sleep_ns = wait_ns.saturating_sub(SPIN_BEFORE_DEADLINE_NS);
        Some(TimeSpec::from_duration(Duration::from_nanos(sleep_ns)))
    }

    /// Applies the pending commands. Returns true if the thread must stop.
    fn apply_commands(&mut self) -> bool {
        let commands = std::mem::take(&mut *self.shared.commands());
        if commands.stop {
            return true;
        }

        for command in commands.endpoint_commands {
            match command {
                EndpointCommand::Join {
                    endpoint,
                    device,
                    address,
                    counters,
                } => self.join(endpoint, device, address, counters),
                EndpointCommand::FailHost(endpoint) => {
                    if let Some(carrier) = &mut self.carrier {
                        carrier.on_host_failure(endpoint);
                    }
                }
                // The matrix sent with an endpoint command always contains that endpoint.
                EndpointCommand::Leave(endpoint) => {
                    let matrix = commands.matrix.as_ref().unwrap_or(&self.matrix);
                    let matrix = Arc::clone(matrix);
                    self.leave(endpoint, &matrix);
                }
            }
        }
        if let Some(matrix) = commands.matrix {
            self.apply_matrix(matrix);
        }

        self.captures.extend(commands.captures);
        self.captures.retain(|capture| !capture.is_closed());
        if commands.tap.is_some() {
            self.tap = commands.tap;
        }
        for rule in commands.rules {
            self.apply_rule_command(rule);
        }

        let at_us = now_us();
        for sender in commands.applied_at_senders {
            // The caller may have dropped its receiver.
            let _ = sender.send(at_us);
        }
        false
    }

    fn apply_rule_command(&mut self, command: RuleCommand) {
        let Some(tap) = &mut self.tap else {
            return;
        };
        let id = match command {
            RuleCommand::Add(rule) => return tap.add_rule(rule),
            RuleCommand::Remove(id) => id,
        };

        for released in tap.remove_rule(id) {
            let ReleasedFrame {
                from,
                to,
                frame,
                is_generated_rst,
            } = released;
            let number = self.matrix.link_number(from, to);

            if !is_generated_rst {
                self.deliver(number, to, &frame);
            } else if self.is_cut(number, &frame) {
                self.record_drop(number, &frame);
            } else {
                self.write(number, to, &frame, Disposition::Made);
            }
        }
    }

    fn apply_matrix(&mut self, matrix: Arc<LinkMatrix>) {
        // Packets that are already due arrive under the old faults.
        let now_ns = self.now_ns();
        self.deliver_due(now_ns);

        let old = std::mem::replace(&mut self.matrix, Arc::clone(&matrix));
        if let Some(carrier) = &mut self.carrier {
            carrier.set_matrix(&matrix);
        }

        // A fault that acts on individual packets needs the sender's kernel to segment them.
        for (from, device) in self.devices.iter().enumerate() {
            let Some(device) = device else {
                continue;
            };
            let is_segmented = matrix.must_disable_offload(from);
            let was_segmented = old.has(from) && old.must_disable_offload(from);
            if is_segmented != was_segmented
                && let Err(error) = device.set_segmentation_offload(!is_segmented)
            {
                log::error!(%error, "cannot change a device's offload settings");
            }
        }

        let mut changed = BTreeMap::new();
        for (from, to) in matrix.pairs() {
            let is_new = !old.has(from) || !old.has(to);
            let fault_free = LinkFaults::default();
            let before = if is_new {
                &fault_free
            } else {
                old.link(from, to)
            };
            let after = matrix.link(from, to);
            if before == after {
                continue;
            }

            let number = matrix.link_number(from, to);
            self.link_is_fault_free[number] = after.is_fault_free();
            self.links[number].reset();
            if before.is_blocked() && !after.is_blocked() {
                self.link_awaits_first_delivery[number] = true;
                self.counters[number]
                    .first_delivery_after_heal_us
                    .store(0, Ordering::Relaxed);
            }
            changed.insert(number, *before);
        }

        self.revise_delayed_packets(&changed, now_ns);
        for (number, before) in changed {
            let after = *self.faults(number);
            let blocking =
                |link: &LinkFaults| [link.jam, link.jam_servers, link.cut, link.cut_servers];
            if blocking(&before) != blocking(&after) {
                self.release_jam(number);
            }
            if after.reset && !before.reset {
                let (from, to) = matrix.ends(number);
                self.reset_connections(from, to, !after.cut);
            }
        }
    }

    /// Applies the current faults to the packets on the links in `changed`, which has the previous
    /// faults of each.
    fn revise_delayed_packets(&mut self, changed: &BTreeMap<usize, LinkFaults>, now_ns: u64) {
        let packets = std::mem::take(&mut self.delayed).into_iter();
        let (mut affected, others): (Vec<_>, Vec<_>) =
            packets.partition(|Reverse(packet)| changed.contains_key(&packet.link));
        self.delayed = others.into();
        affected.sort_by_key(|Reverse(packet)| packet.tie_breaker);
        for Reverse(mut packet) in affected {
            let (number, size) = (packet.link, packet.frame.len() - VIRTIO_HEADER);
            let faults = (&changed[&number], &self.faults_for(number, &packet.frame));
            match self.links[number].revise_packet_action(faults, now_ns, size, packet.delivery) {
                PacketAction::Drop => self.record_drop(number, &packet.frame),
                PacketAction::Hold => self.hold_in_jam_queue(number, packet.to, packet.frame),
                PacketAction::Deliver(delivery) => {
                    packet.delivery = delivery;
                    self.delayed.push(Reverse(packet));
                }
            }
        }
        // Otherwise new packets would overtake these on a healed link.
        self.deliver_due(now_ns);
    }

    /// Resets the TCP connections of a link at both ends.
    fn reset_connections(&mut self, from: usize, to: usize, only_servers: bool) {
        let number = self.matrix.link_number(from, to);
        for (to_receiver, to_sender) in self.connections[number].drain_into_rst_frames(only_servers)
        {
            for (from, to, frame) in [(from, to, to_receiver), (to, from, to_sender)] {
                // If the device is not writable, the RST is lost like any other packet.
                self.write_to_endpoint(to, &frame);
                self.clients.on_delivered(from, to, &frame);
                self.capture(from, to, Disposition::Made, &frame);
            }
        }
    }

    /// Sends the packets of a jam over their link again, in order and under its current faults.
    fn release_jam(&mut self, number: usize) {
        let jam = std::mem::take(&mut self.jams[number]);
        self.counters[number].held.store(0, Ordering::Relaxed);
        for (to, mut frame) in jam.frames {
            self.send(number, to, &mut frame);
            self.recycle(frame);
        }
    }

    fn deliver_due(&mut self, now_ns: u64) {
        while let Some(Reverse(next)) = self.delayed.peek()
            && next.delivery.at_ns <= now_ns
        {
            let Some(Reverse(mut due)) = self.delayed.pop() else {
                return;
            };
            self.arrive(due.link, due.to, &mut due.frame, due.delivery);
            self.recycle(due.frame);
        }
    }

    /// Forwards up to `PACKETS_PER_TURN_MAX` packets from one endpoint.
    fn forward_burst(&mut self, from: usize, device: &Device, buffer: &mut [u8]) {
        for _ in 0..PACKETS_PER_TURN_MAX {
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
        let Some(to) = self.destination_endpoint(frame).filter(|to| *to != from) else {
            return;
        };
        self.clients.on_sent(from, to, frame);
        self.send(self.matrix.link_number(from, to), to, frame);
    }

    /// Puts a frame on a link.
    fn send(&mut self, number: usize, to: usize, frame: &mut [u8]) {
        if self.link_is_fault_free[number] {
            return self.deliver(number, to, frame);
        }
        let now_ns = self.now_ns();
        let faults = self.faults_for(number, frame);
        let size = frame.len() - VIRTIO_HEADER;
        match self.links[number].decide_packet_action(&faults, now_ns, size) {
            PacketAction::Drop => self.record_drop(number, frame),
            PacketAction::Hold => {
                let copy = self.copy_into_spare_buffer(frame);
                self.hold_in_jam_queue(number, to, copy);
            }
            PacketAction::Deliver(delivery) if delivery.at_ns <= now_ns => {
                self.arrive(number, to, frame, delivery);
            }
            PacketAction::Deliver(delivery) => self.send_later(delivery, number, to, frame),
        }
    }

    /// Delivers a frame that has crossed its link, corrupted or twice if the link decided so.
    fn arrive(&mut self, number: usize, to: usize, frame: &mut [u8], delivery: Delivery) {
        if let Some(bit) = delivery.flip
            && checksum::complete_checksum(frame)
        {
            checksum::flip_bit(frame, bit);
        }
        for _ in 0..1 + usize::from(delivery.duplicate) {
            self.deliver(number, to, frame);
        }
    }

    /// Returns the endpoint that a frame is addressed to, if any.
    fn destination_endpoint(&mut self, frame: &[u8]) -> Option<usize> {
        let packet = frame.get(VIRTIO_HEADER..)?;
        let is_v4 = packet.first()? >> 4 == 4;
        let address = *packet.get(16..20)?.first_chunk()?;
        *self.host_entry(address).filter(|_| is_v4)?
    }

    /// Returns the entry of `hosts` for an address, if the address belongs to this lab.
    fn host_entry(&mut self, [a, b, c, last]: [u8; 4]) -> Option<&mut Option<usize>> {
        let kind = match [a, b] {
            NODE_PREFIX => 0,
            CLIENT_ADDRESS_PREFIX | SERVICE_ADDRESS_PREFIX => 1,
            _ => return None,
        };
        if c != self.subnet {
            return None;
        }
        self.endpoint_by_last_octet[kind].get_mut(usize::from(last))
    }

    fn send_later(&mut self, delivery: Delivery, link: usize, to: usize, frame: &[u8]) {
        self.next_tie_breaker += 1;
        let frame = self.copy_into_spare_buffer(frame);
        self.delayed.push(Reverse(DelayedPacket {
            delivery,
            tie_breaker: self.next_tie_breaker,
            link,
            to,
            frame,
        }));
    }

    /// Returns the faults of a link as they apply to this frame.
    fn faults_for(&self, number: usize, frame: &[u8]) -> LinkFaults {
        let mut faults = self
            .faults(number)
            .effective_for_packet(is_between_servers(frame));
        faults.cut |= faults.firewall && is_server_connection_attempt(frame);
        faults
    }

    fn is_cut(&self, number: usize, frame: &[u8]) -> bool {
        self.faults(number)
            .effective_for_packet(is_between_servers(frame))
            .cut
    }

    fn faults(&self, number: usize) -> &LinkFaults {
        let (from, to) = self.matrix.ends(number);
        self.matrix.link(from, to)
    }

    fn hold_in_jam_queue(&mut self, number: usize, to: usize, frame: Vec<u8>) {
        if self.jams[number].bytes + frame.len() > JAM_BYTES_MAX {
            return self.record_drop(number, &frame);
        }
        self.capture_on_link(number, Disposition::Held, &frame);
        let jam = &mut self.jams[number];
        jam.bytes += frame.len();
        jam.frames.push_back((to, frame));
        self.counters[number]
            .held
            .store(jam.frames.len() as u64, Ordering::Relaxed);
    }

    fn deliver(&mut self, number: usize, to: usize, frame: &[u8]) {
        if !self.link_is_fault_free[number] && self.is_cut(number, frame) {
            return self.record_drop(number, frame);
        }

        let (from, _) = self.matrix.ends(number);
        // Only traffic between two nodes is dissected, whatever port other endpoints connect to.
        if from.max(to) < FIRST_NON_NODE_ENDPOINT
            && let Some(tap) = &mut self.tap
            && let TapAction::Replace(replacements) = tap.inspect(from, to, frame)
        {
            if !replacements.iter().any(|replacement| replacement == frame) {
                self.capture(from, to, Disposition::Withheld, frame);
            }
            for replacement in replacements {
                let disposition = if replacement == frame {
                    Disposition::Delivered
                } else {
                    Disposition::Made
                };
                self.write(number, to, &replacement, disposition);
            }
            return;
        }

        self.write(number, to, frame, Disposition::Delivered);
    }

    /// Passes a frame to the proxy or to the receiver's device. Returns false if that fails.
    fn write_to_endpoint(&mut self, to: usize, frame: &[u8]) -> bool {
        if let Some(device) = &self.devices[to] {
            return device.write(frame).is_ok();
        }
        let now_ns = self.now_ns();
        let carrier = self.carrier.as_mut();
        carrier.map(|it| it.on_delivered(frame, now_ns)).is_some()
    }

    /// Delivers, counts and captures a frame.
    fn write(&mut self, number: usize, to: usize, frame: &[u8], disposition: Disposition) {
        if !self.write_to_endpoint(to, frame) {
            return self.record_drop(number, frame);
        }
        self.capture_on_link(number, disposition, frame);
        self.connections[number].record(frame);
        let (from, _) = self.matrix.ends(number);
        self.clients.on_delivered(from, to, frame);

        let counter = &self.counters[number];
        counter.sent.fetch_add(1, Ordering::Relaxed);
        if has_quorum_data(frame) {
            (counter.last_quorum_data_us).store(now_us(), Ordering::Relaxed);
        }
        if std::mem::take(&mut self.link_awaits_first_delivery[number]) {
            counter
                .first_delivery_after_heal_us
                .store(now_us(), Ordering::Relaxed);
        }
    }

    /// Counts and captures a dropped frame.
    fn record_drop(&mut self, number: usize, frame: &[u8]) {
        let now_ns = self.now_ns();
        if let Some(carrier) = &mut self.carrier {
            carrier.on_lost(frame, now_ns);
        }
        self.counters[number]
            .dropped
            .fetch_add(1, Ordering::Relaxed);
        self.capture_on_link(number, Disposition::Lost, frame);
    }

    /// Passes a frame to all active captures.
    #[inline]
    fn capture_on_link(&self, number: usize, disposition: Disposition, frame: &[u8]) {
        if !self.captures.is_empty() {
            let (from, to) = self.matrix.ends(number);
            self.capture(from, to, disposition, frame);
        }
    }

    fn capture(&self, from: usize, to: usize, disposition: Disposition, frame: &[u8]) {
        for capture in &self.captures {
            capture.record(from, to, disposition, frame);
        }
    }

    fn copy_into_spare_buffer(&mut self, frame: &[u8]) -> Vec<u8> {
        let mut copy = self.spare.pop().unwrap_or_default();
        copy.clear();
        copy.extend_from_slice(frame);
        copy
    }

    fn recycle(&mut self, frame: Vec<u8>) {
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
    use crate::links::emulator::Commands;

    /// Regression test: `zklab up` failed at its first write because the device of the clients'
    /// endpoint was never polled.
    #[test]
    fn new_device_is_polled_even_if_wakeup_was_consumed() {
        let address = |number| Ipv4Addr::new(NODE_PREFIX[0], NODE_PREFIX[1], 1, number);
        let counters: Vec<_> = (0..4).map(|_| Arc::default()).collect();
        let [(old, old_device), (new, new_device)] = [(); 2].map(|()| {
            let (node, device) = UnixDatagram::pair().unwrap();
            device.set_nonblocking(true).unwrap();
            (node, Device::Tun(device.into()))
        });
        let shared = Arc::new(SharedState {
            waits: Arc::default(),
            commands: Commands::default().into(),
            has_commands: true.into(),
            wake: EventFd::new().unwrap(),
            counters: counters.clone().into(),
        });
        shared
            .commands()
            .endpoint_commands
            .push(EndpointCommand::Join {
                endpoint: 1,
                device: Some(new_device),
                address: address(2),
                counters: counters.clone(),
            });
        let mut forwarder =
            Forwarder::new(1, Arc::new(LinkMatrix::fault_free(2)), Arc::clone(&shared));
        forwarder.join(0, Some(old_device), address(1), counters);
        let running = std::thread::spawn(move || forwarder.run());

        // A bare IPv4 header.
        let mut frame = [0; VIRTIO_HEADER + 20];
        frame[VIRTIO_HEADER] = 0x45;
        frame[VIRTIO_HEADER + 16..].copy_from_slice(&address(1).octets());
        new.send(&frame).unwrap();
        old.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(old.recv(&mut [0; 64]).unwrap(), frame.len());

        shared.commands().stop = true;
        shared.has_commands.store(true, Ordering::Release);
        shared.wake.write(1).unwrap();
        running.join().unwrap();
    }
}
