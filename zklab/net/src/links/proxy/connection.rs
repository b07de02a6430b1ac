//! One connection that the proxy carries: two sockets, and the segments between them.
//!
//! Both ends are in this process, so no acknowledgements are sent. The emulator reports each lost
//! segment, which is then sent again as late as TCP would send it.
//!
//! Invariant: each socket receives the bytes of the other once and in order, or a reset.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read};
use std::net::{Shutdown, SocketAddrV4};
use std::time::Duration;

use nix::libc::{EINPROGRESS, MSG_NOSIGNAL};
use nix::sys::epoll::{Epoll, EpollFlags};
use socket2::Socket;

use super::frame::{ACK, FIN, RST, SYN, StreamSegment};
use super::routes::{RouteEnds, Token};
use crate::links::gate::host_socket;
use crate::links::link::LinkFaults;
use crate::links::matrix::{HOST_CLIENTS_ENDPOINT, LinkMatrix};
use crate::links::system;

/// Linux's minimum retransmission timeout.
const RETRANSMISSION_TIMEOUT_NS: u64 = 200_000_000;
/// Payload of a segment on Ethernet, for the faults that act on individual packets.
const SEGMENT_BYTES: usize = 1460;
/// Maximum size of one read, which is a single segment on other links.
pub(super) const READ_BYTES: usize = 44 * SEGMENT_BYTES;
/// Maximum number of bytes in flight in one direction, which is Linux's largest send buffer.
const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// Size of a socket's receive buffer, and of the backlog for a slow reader at which the sender
/// waits. Larger buffers would hide a slow link or reader from the sender.
const BUFFER_BYTES: usize = 128 << 10;

/// Frames for the emulator, each with the endpoint that sends it.
pub(super) type Outbox = Vec<(usize, Vec<u8>)>;

/// Frame that a link has dropped, and that waits for its retransmission.
#[derive(Debug)]
struct LostFrame {
    frame: Vec<u8>,
    lost_ns: u64,
    /// Time at which a later frame first arrived, and showed the gap to the receiver.
    gap_seen_ns: Option<u64>,
}

impl LostFrame {
    /// Returns the time of the retransmission, given the current delays from and to the sender.
    fn due_ns(&self, [forward_ns, back_ns]: [u64; 2]) -> u64 {
        let timeout_ns = self.lost_ns + forward_ns + back_ns + RETRANSMISSION_TIMEOUT_NS;
        // A selective acknowledgement would report the gap, for a fast retransmit.
        let reported_ns = self.gap_seen_ns.map(|seen_ns| seen_ns + back_ns);
        reported_ns.map_or(timeout_ns, |at_ns| at_ns.min(timeout_ns))
    }
}

/// One socket of a connection, with the state of the segments from and to it.
#[derive(Debug, Default)]
struct Side {
    /// `None` before the connection is established, and after it is closed.
    socket: Option<Socket>,
    /// False after a read that would block, until the next event.
    is_readable: bool,
    /// Sequence number of the next new segment from this side.
    next_sent: u64,
    has_sent_fin: bool,
    /// Lost frames from this side.
    lost: Vec<LostFrame>,
    /// Time at which TCP would stop sending, because a cut leaves its data unacknowledged.
    stalls_at_ns: Option<u64>,
    /// Whether the kernel discards the socket's packets, so that the process's TCP timeouts run.
    is_stalled: bool,
    /// Sequence number of the next segment for this side.
    next_received: u64,
    /// Frames that arrived after a gap, by sequence number.
    out_of_order: BTreeMap<u64, Vec<u8>>,
    /// Bytes that wait for space in the socket.
    output: VecDeque<u8>,
    has_received_fin: bool,
    /// Whether the socket gets no more bytes, after a FIN or a failed write.
    is_output_closed: bool,
    has_write_failed: bool,
}

impl Side {
    /// Writes as much output as the socket accepts, and then a FIN if one has arrived.
    fn flush(&mut self) {
        let Some(socket) = self.socket.as_ref().filter(|_| !self.is_output_closed) else {
            return self.output.clear();
        };
        while !self.output.is_empty() {
            match socket.send_with_flags(self.output.as_slices().0, MSG_NOSIGNAL) {
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => {
                    // The process's last bytes are still read, before the reset is passed on.
                    (self.is_output_closed, self.has_write_failed) = (true, true);
                    return self.output.clear();
                }
            }
        }
        if self.has_received_fin {
            // If this fails, the next read fails too.
            let _ = socket.shutdown(Shutdown::Write);
            self.is_output_closed = true;
        }
    }

    /// Closes the socket with an RST.
    fn reset(&mut self) {
        self.flush();
        if let Some(socket) = self.socket.take() {
            // If this fails, the process sees a normal close.
            let _ = socket.set_linger(Some(Duration::ZERO));
        }
        self.is_output_closed = true;
        self.lost.clear();
    }

    fn update_stall(&mut self, is_cut: bool, now_ns: u64) {
        self.stalls_at_ns = self.stalls_at_ns.filter(|_| is_cut);
        let is_stalled = self.stalls_at_ns.is_some_and(|at_ns| at_ns <= now_ns);
        if let Some(socket) = self
            .socket
            .as_ref()
            .filter(|_| is_stalled != self.is_stalled)
        {
            system::set_ignores_packets(socket, is_stalled);
        }
        self.is_stalled = is_stalled;
    }
}

/// Connection between two endpoints. Side 0 is the one that opened it.
#[derive(Debug)]
pub(super) struct ProxiedConnection {
    /// The source port in the connection's frames.
    id: u16,
    ends: RouteEnds,
    sides: [Side; 2],
}

impl ProxiedConnection {
    /// Creates the connection for an accepted socket, and sends its SYN.
    pub(super) fn open(
        id: u16,
        (socket, ends): (Socket, RouteEnds),
        epoll: &Epoll,
        outbox: &mut Outbox,
    ) -> io::Result<Self> {
        let sides = Default::default();
        let mut connection = Self { id, ends, sides };
        connection.attach(0, socket, epoll)?;
        connection.send(0, SYN, &[], outbox);
        Ok(connection)
    }

    fn attach(&mut self, side: usize, socket: Socket, epoll: &Epoll) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT;
        epoll.add(&socket, Token::Stream(self.id, side).event(flags))?;
        self.sides[side].socket = Some(socket);
        Ok(())
    }

    /// Connects to the server from the source's address. A later read reports a refusal.
    fn connect_to_server(&mut self, epoll: &Epoll) -> io::Result<()> {
        let socket = host_socket()?;
        // The host's clients keep the address 127.0.0.1, which their `ip` ACLs may name.
        if self.ends.endpoints[0] != HOST_CLIENTS_ENDPOINT {
            system::defer_port_choice(&socket);
            socket.bind(&SocketAddrV4::new(self.ends.source, 0).into())?;
        }
        match socket.connect(&self.ends.server.into()) {
            Err(error) if error.raw_os_error() != Some(EINPROGRESS) => Err(error),
            _ => self.attach(1, socket, epoll),
        }
    }

    fn send(&mut self, side: usize, flags: u8, payload: &[u8], outbox: &mut Outbox) {
        let addresses = self.addresses();
        let sender = &mut self.sides[side];
        let segment = StreamSegment {
            from: addresses[side],
            to: addresses[1 - side],
            seq: sender.next_sent as u32,
            ack: sender.next_received as u32,
            flags,
            payload,
        };
        sender.next_sent += segment.sequence_length();
        outbox.push((self.ends.endpoints[side], segment.to_frame()));
    }

    /// Closes one side, and sends an RST to the other.
    fn abort(&mut self, side: usize, outbox: &mut Outbox) {
        self.sides[side].reset();
        self.send(side, RST | ACK, &[], outbox);
    }

    /// Discards the side of an endpoint whose host has failed, with all its undelivered data.
    pub(super) fn on_host_failure(&mut self, endpoint: usize, outbox: &mut Outbox) {
        if let Some(side) = self.side_at(endpoint) {
            self.abort(side, outbox);
        }
    }

    pub(super) fn on_socket_event(&mut self, side: usize) {
        self.sides[side].is_readable = true;
    }

    /// Schedules the retransmission of a frame that `side` has sent.
    pub(super) fn on_lost(&mut self, side: usize, frame: &[u8], now_ns: u64) {
        self.sides[side].lost.push(LostFrame {
            frame: frame.to_vec(),
            lost_ns: now_ns,
            gap_seen_ns: None,
        });
    }

    /// Processes a frame that has arrived at `side`.
    pub(super) fn on_delivered(&mut self, side: usize, frame: &[u8], now_ns: u64) {
        let Some(segment) = StreamSegment::parse(frame) else {
            return;
        };
        let receiver = &mut self.sides[side];
        if segment.flags & RST != 0 {
            return receiver.reset();
        }

        // A frame carries only the low 32 bits of its sequence number.
        let ahead = segment.seq.wrapping_sub(receiver.next_received as u32);
        let seq = receiver
            .next_received
            .saturating_add_signed(ahead.cast_signed().into());
        if segment.sequence_length() > 0 {
            // A `hold` rule delivers a part of a segment first, and later all of it.
            let known = receiver.out_of_order.entry(seq).or_default();
            if known.len() < frame.len() {
                *known = frame.to_vec();
            }
        }

        // Pass on the frames that no longer follow a gap, without the bytes already received.
        while let Some(first) = receiver.out_of_order.first_entry()
            && let Some(overlap) = receiver.next_received.checked_sub(*first.key())
        {
            let frame = first.remove();
            let segment = StreamSegment::parse(&frame).expect("it was parsed on arrival");
            let new_bytes = segment.payload.get(overlap as usize..);
            receiver.output.extend(new_bytes.unwrap_or_default());
            receiver.next_received += segment.sequence_length().saturating_sub(overlap);
            receiver.has_received_fin |= segment.flags & FIN != 0;
        }

        // A remaining gap lets the sender retransmit before its timeout.
        if !receiver.out_of_order.is_empty() {
            for lost in &mut self.sides[1 - side].lost {
                lost.gap_seen_ns.get_or_insert(now_ns);
            }
        }
    }

    /// Performs the I/O and the retransmissions that are due. Returns when to call it again, unless
    /// only an event can cause more work.
    pub(super) fn advance(
        &mut self,
        matrix: &LinkMatrix,
        epoll: &Epoll,
        buffer: &mut [u8],
        outbox: &mut Outbox,
        now_ns: u64,
    ) -> Option<u64> {
        // Connect to the server only once the SYN has crossed the link.
        let server = &self.sides[1];
        if server.next_received > 0 && server.next_sent == 0 && !server.is_output_closed {
            match self.connect_to_server(epoll) {
                Ok(()) => self.send(1, SYN | ACK, &[], outbox),
                Err(_) => self.abort(1, outbox),
            }
        }
        self.sides.iter_mut().for_each(Side::flush);

        let faults = [0, 1].map(|side| self.ends.faults(matrix, side));
        let is_cut = faults.iter().any(|link| link.cut);
        let mut next_ns = u64::MAX;
        for side in [0, 1] {
            let sender = &mut self.sides[side];
            let endpoint = self.ends.endpoints[side];
            sender.update_stall(is_cut, now_ns);

            let delays_ns = [side, 1 - side].map(|side| delay_ns(&faults[side]));
            let due = sender
                .lost
                .extract_if(.., |lost| lost.due_ns(delays_ns) <= now_ns);
            outbox.extend(due.map(|lost| (endpoint, lost.frame)));

            let has_sent_data = self.read(side, &faults[side], buffer, outbox);
            if has_sent_data {
                next_ns = now_ns;
                if is_cut {
                    let stalls_at_ns = now_ns + RETRANSMISSION_TIMEOUT_NS;
                    self.sides[side].stalls_at_ns.get_or_insert(stalls_at_ns);
                }
            }
            self.close_if_finished(side, outbox);

            let sender = &self.sides[side];
            let stall = sender.stalls_at_ns.filter(|_| !sender.is_stalled);
            let retransmissions = sender.lost.iter().map(|lost| lost.due_ns(delays_ns));
            next_ns = retransmissions.chain(stall).fold(next_ns, u64::min);
        }

        (next_ns < u64::MAX).then_some(next_ns)
    }

    /// Reads once from a socket and sends the result. Returns true if it sent data.
    fn read(
        &mut self,
        side: usize,
        link: &LinkFaults,
        buffer: &mut [u8],
        outbox: &mut Outbox,
    ) -> bool {
        let sender = &self.sides[side];
        let receiver = &self.sides[1 - side];

        // Limit the read to the whole segments that fit in the window.
        let in_flight = sender.next_sent.saturating_sub(receiver.next_received);
        let space = window_bytes(link).saturating_sub(in_flight) as usize;
        let space = (space - space % SEGMENT_BYTES).min(buffer.len());

        let is_open = sender.next_received > 0 && !sender.has_sent_fin && !sender.is_stalled;
        let can_send = is_open && space > 0 && receiver.output.len() < BUFFER_BYTES;
        if !can_send || !sender.is_readable {
            return false;
        }
        let Some(mut socket) = sender.socket.as_ref() else {
            return false;
        };

        match socket.read(&mut buffer[..space]) {
            Ok(0) if !sender.has_write_failed => {
                self.sides[side].has_sent_fin = true;
                self.send(side, FIN | ACK, &[], outbox);
            }
            Ok(count @ 1..) => {
                let payload_bytes = if link.has_per_packet_faults() {
                    SEGMENT_BYTES
                } else {
                    count
                };
                for payload in buffer[..count].chunks(payload_bytes) {
                    self.send(side, ACK, payload, outbox);
                }
                return true;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.sides[side].is_readable = false
            }
            Ok(0) | Err(_) => self.abort(side, outbox),
        }
        false
    }

    fn close_if_finished(&mut self, side: usize, outbox: &mut Outbox) {
        let own = &mut self.sides[side];
        if own.socket.is_some() && own.has_sent_fin && own.is_output_closed {
            if own.has_write_failed {
                self.abort(side, outbox);
            } else {
                own.socket = None;
            }
        }
    }

    /// Returns true if both sockets are closed.
    pub(super) fn is_closed(&self) -> bool {
        self.sides.iter().all(|side| side.socket.is_none())
    }

    /// Returns the side that belongs to an endpoint.
    pub(super) fn side_at(&self, endpoint: usize) -> Option<usize> {
        self.ends.endpoints.iter().position(|end| *end == endpoint)
    }

    /// Returns the addresses of both sides in the connection's frames.
    pub(super) fn addresses(&self) -> [SocketAddrV4; 2] {
        [
            SocketAddrV4::new(self.ends.source, self.id),
            self.ends.destination,
        ]
    }
}

fn delay_ns(link: &LinkFaults) -> u64 {
    link.delay_us.min(u32::MAX.into()) * 1000
}

/// Returns the number of bytes that may be in flight. On a rate-limited link, it is what congestion
/// control averages: the bandwidth-delay product and half of the queue.
fn window_bytes(link: &LinkFaults) -> u64 {
    if link.rate_bps == 0 {
        return WINDOW_BYTES_MAX;
    }
    let on_the_wire = link.rate_bps.saturating_mul(link.delay_us) / 8_000_000;
    (on_the_wire + link.queue_bytes / 2).clamp(2 * SEGMENT_BYTES as u64, WINDOW_BYTES_MAX)
}
