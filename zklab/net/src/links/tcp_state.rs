//! Tracks the sequence numbers of the TCP connections on a link, so that they can be reset.
//!
//! A kernel accepts an RST only with exactly the sequence number that it expects next. The last
//! delivered segment of each connection gives that number for both ends: the end of its payload for
//! the receiver, and its ACK number for the sender.

use std::net::Ipv4Addr;

use hashbrown::HashMap;

use super::checksum::{VIRTIO_HEADER, fold, sum};
use super::{ELECTION_PORT, QUORUM_PORT};

const IP_PROTOCOL_TCP: u8 = 6;
const IP_HEADER: usize = 20;
const TCP_HEADER: usize = 20;
const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;
/// Maximum number of tracked connections per link. Further connections are cut without a reset.
const CONNECTIONS_PER_LINK_MAX: usize = 4096;

/// Address and port of a connection's sender and receiver. An application has two addresses.
type ConnectionEnds = [(Ipv4Addr, u16); 2];

/// TCP connections on one directed link.
#[derive(Clone, Debug, Default)]
pub(super) struct TcpConnections {
    last: HashMap<ConnectionEnds, LastSegment>,
}

/// Sequence numbers of a connection's last segment in this direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastSegment {
    /// Sequence number after the segment: the next one that its receiver expects.
    next_seq: u32,
    /// ACK number of the segment: the next sequence number that its sender expects.
    ack_number: u32,
}

/// Returns the offset of the TCP header in the IP packet, and that header. Returns `None` if the
/// frame is not TCP over IPv4.
fn tcp_header(frame: &[u8]) -> Option<(usize, &[u8])> {
    let packet = frame.get(VIRTIO_HEADER..)?;
    if packet.first()? >> 4 != 4 || *packet.get(9)? != IP_PROTOCOL_TCP {
        return None;
    }
    let begin = usize::from(packet[0] & 15) * 4;
    Some((begin, packet.get(begin..begin + TCP_HEADER)?))
}

fn read_u16(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from(read_u16(bytes, at)) << 16 | u32::from(read_u16(bytes, at + 2))
}

/// Returns true if the frame belongs to a quorum or election connection.
pub(super) fn is_between_servers(frame: &[u8]) -> bool {
    let is_server = |port| port == QUORUM_PORT || port == ELECTION_PORT;
    tcp_header(frame)
        .is_some_and(|(_, tcp)| is_server(read_u16(tcp, 0)) || is_server(read_u16(tcp, 2)))
}

/// Returns true if the frame is the first one of a quorum or election connection.
pub(super) fn is_server_connection_attempt(frame: &[u8]) -> bool {
    is_between_servers(frame)
        && tcp_header(frame).is_some_and(|(_, tcp)| tcp[13] & (SYN | ACK) == SYN)
}

impl TcpConnections {
    /// Records a delivered frame.
    pub(super) fn record(&mut self, frame: &[u8]) {
        let Some((tcp_start, tcp)) = tcp_header(frame) else {
            return;
        };
        let address = |at| Ipv4Addr::from(read_u32(&frame[VIRTIO_HEADER..], at));
        let ends = [
            (address(12), read_u16(tcp, 0)),
            (address(16), read_u16(tcp, 2)),
        ];
        let flags = tcp[13];
        if flags & RST != 0 {
            self.last.remove(&ends);
            return;
        }

        let payload_start = VIRTIO_HEADER + tcp_start + usize::from(tcp[12] >> 4) * 4;
        // The length in the IP header is 0 if the packet is too large for that field.
        let payload_end = match read_u16(&frame[VIRTIO_HEADER..], 2) {
            0 => frame.len(),
            length => frame.len().min(VIRTIO_HEADER + usize::from(length)),
        };
        let payload_bytes = u32::try_from(payload_end.saturating_sub(payload_start)).unwrap_or(0);

        // SYN and FIN count as a byte each.
        let flag_bytes = u32::from(flags & SYN != 0) + u32::from(flags & FIN != 0);
        let last = LastSegment {
            next_seq: read_u32(tcp, 4)
                .wrapping_add(payload_bytes)
                .wrapping_add(flag_bytes),
            ack_number: read_u32(tcp, 8),
        };

        if self.last.len() < CONNECTIONS_PER_LINK_MAX || self.last.contains_key(&ends) {
            self.last.insert(ends, last);
        }
    }

    /// Removes the tracked connections and returns a pair of RST frames for each: one for the
    /// link's receiver and one for its sender. With `only_servers`, only quorum and election
    /// connections are affected.
    pub(super) fn drain_into_rst_frames(&mut self, only_servers: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
        let is_server = |port| port == QUORUM_PORT || port == ELECTION_PORT;

        let mut frames = Vec::new();
        self.last.retain(|&[sender, receiver], last| {
            let is_selected = !only_servers || is_server(sender.1) || is_server(receiver.1);
            if is_selected {
                let to_receiver = rst_frame(sender, receiver, last.next_seq, last.ack_number);
                let to_sender = rst_frame(receiver, sender, last.ack_number, last.next_seq);
                frames.push((to_receiver, to_sender));
            }
            !is_selected
        });

        frames.sort();
        frames
    }
}

/// Builds an RST frame with the given sequence and ACK numbers.
fn rst_frame(from: (Ipv4Addr, u16), to: (Ipv4Addr, u16), seq: u32, ack: u32) -> Vec<u8> {
    let mut packet = [0; IP_HEADER + TCP_HEADER];
    packet[0] = 0x45;
    packet[3] = 40;
    packet[8] = 64;
    packet[9] = IP_PROTOCOL_TCP;
    packet[12..16].copy_from_slice(&from.0.octets());
    packet[16..20].copy_from_slice(&to.0.octets());
    let ip = !fold(sum(&packet[..IP_HEADER]));
    packet[10..12].copy_from_slice(&ip.to_be_bytes());
    packet[20..22].copy_from_slice(&from.1.to_be_bytes());
    packet[22..24].copy_from_slice(&to.1.to_be_bytes());
    packet[24..28].copy_from_slice(&seq.to_be_bytes());
    packet[28..32].copy_from_slice(&ack.to_be_bytes());
    packet[32] = 5 << 4;
    packet[33] = RST | ACK;
    let pseudo = sum(&packet[12..IP_HEADER]) + u64::from(IP_PROTOCOL_TCP) + TCP_HEADER as u64;
    let tcp = !fold(pseudo + sum(&packet[IP_HEADER..]));
    packet[36..38].copy_from_slice(&tcp.to_be_bytes());
    [&[0; VIRTIO_HEADER][..], &packet].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
    const B: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);

    /// Builds a segment with this payload. Its checksums are not updated.
    fn segment(ports: (u16, u16), seq: u32, ack: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = rst_frame((A, ports.0), (B, ports.1), seq, ack);
        frame[VIRTIO_HEADER + 33] = flags;
        frame[VIRTIO_HEADER + 3] += u8::try_from(payload.len()).unwrap();
        frame.extend(payload);
        frame
    }

    #[test]
    fn both_ends_get_rst_with_expected_sequence_number() {
        let mut flows = TcpConnections::default();
        flows.record(&segment((40_000, 2888), 100, 7, ACK, b""));
        flows.record(&segment((40_000, 2888), 100, 9, ACK, b"hello"));
        let frames = flows.drain_into_rst_frames(false);
        let [(forth, back)] = &frames[..] else {
            panic!("{frames:?}");
        };
        let (_, forth_tcp) = tcp_header(forth).unwrap();
        assert_eq!(
            (read_u32(forth_tcp, 4), read_u16(forth_tcp, 0)),
            (105, 40_000)
        );
        let (_, back_tcp) = tcp_header(back).unwrap();
        assert_eq!((read_u32(back_tcp, 4), read_u16(back_tcp, 0)), (9, 2888));
        assert_eq!(back[VIRTIO_HEADER + 12..VIRTIO_HEADER + 16], B.octets());
        for frame in [forth, back] {
            let packet = &frame[VIRTIO_HEADER..];
            assert_eq!(fold(sum(&packet[..20])), 0xffff);
            let pseudo = sum(&packet[12..20]) + u64::from(IP_PROTOCOL_TCP) + 20;
            assert_eq!(fold(pseudo + sum(&packet[20..])), 0xffff);
        }
        assert!(
            flows.drain_into_rst_frames(false).is_empty(),
            "the connections were already reset"
        );
    }

    #[test]
    fn fin_advances_sequence_and_rst_ends_tracking() {
        let mut flows = TcpConnections::default();
        flows.record(&segment((1, 2181), 100, 7, ACK | FIN, b"x"));
        flows.record(&segment((2, 2181), 100, 7, ACK, b"x"));
        flows.record(&segment((2, 2181), 101, 7, RST, b""));
        flows.record(&segment((3, 3888), 1, 2, ACK, b""));
        let servers = flows.drain_into_rst_frames(true);
        assert_eq!(servers.len(), 1);
        let frames = flows.drain_into_rst_frames(false);
        assert_eq!(frames.len(), 1);
        assert_eq!(read_u32(tcp_header(&frames[0].0).unwrap().1, 4), 102);
    }

    #[test]
    fn only_quorum_and_election_ports_are_server_traffic() {
        assert!(is_between_servers(&segment((5, 2888), 1, 1, ACK, b"")));
        assert!(is_between_servers(&segment((3888, 5), 1, 1, ACK, b"")));
        assert!(!is_between_servers(&segment((5, 2181), 1, 1, ACK, b"")));
        assert!(!is_between_servers(&[0; 24]) && !is_between_servers(&[]));
    }

    #[test]
    fn only_a_syn_to_a_server_port_is_a_connection_attempt() {
        let is_attempt =
            |ports, flags| is_server_connection_attempt(&segment(ports, 1, 1, flags, b""));
        assert!(is_attempt((5, 2888), SYN) && is_attempt((5, 3888), SYN));
        assert!(!is_attempt((2888, 5), SYN | ACK) && !is_attempt((5, 2888), ACK));
        assert!(!is_attempt((5, 2181), SYN));
    }
}
