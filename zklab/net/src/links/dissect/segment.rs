//! Parses, truncates and builds TCP segments in the emulator's frames.
//!
//! A frame is a virtio header followed by an IPv4 packet. A GSO super-packet of up to 64 KiB counts
//! as one segment. Rebuilt frames have valid checksums and an empty virtio header, which every
//! receiver accepts.

use super::reassembly::seq_diff;
use crate::links::checksum::{VIRTIO_HEADER, fold, sum};
use crate::links::{ELECTION_PORT, QUORUM_PORT};

/// Minimum size of an IPv4 header.
const IP_HEADER: usize = 20;
/// Minimum size of a TCP header.
const TCP_HEADER: usize = 20;
const IP_PROTOCOL_TCP: u8 = 6;

/// TCP flag: the sender has no more data.
pub(super) const FIN: u8 = 0x01;
/// TCP flag: first segment of a direction.
pub(super) const SYN: u8 = 0x02;
/// TCP flag: reset the connection.
pub(super) const RST: u8 = 0x04;
/// TCP flag: push the data to the application.
const PSH: u8 = 0x08;
/// TCP flag: the acknowledgement number is valid.
pub(super) const ACK: u8 = 0x10;

/// Header fields of a TCP segment, and the offsets of its parts in the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) from_port: u16,
    pub(super) to_port: u16,
    pub(super) seq: u32,
    pub(super) ack: u32,
    pub(super) flags: u8,
    /// Offset of the TCP header.
    tcp_start: usize,
    /// Offset of the payload, which extends to `end`.
    payload_start: usize,
    end: usize,
}

/// Returns true if a frame has intact data of a connection between a leader and a learner.
pub(in crate::links) fn has_quorum_data(frame: &[u8]) -> bool {
    Segment::parse_tcp(frame).is_some_and(|segment| {
        segment.has_port(QUORUM_PORT) && segment.len() > 0 && segment.has_valid_checksum(frame)
    })
}

impl Segment {
    /// Parses the headers of a frame on the election or quorum port. Returns `None` for any other
    /// frame.
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        Self::parse_tcp(frame).filter(Self::is_between_servers)
    }

    /// Returns true if the segment is on the quorum port or the election port.
    pub(super) fn is_between_servers(&self) -> bool {
        self.has_port(QUORUM_PORT) || self.has_port(ELECTION_PORT)
    }

    fn has_port(&self, port: u16) -> bool {
        self.from_port == port || self.to_port == port
    }

    /// Parses a TCP segment on any port.
    pub(super) fn parse_tcp(frame: &[u8]) -> Option<Self> {
        let packet = frame.get(VIRTIO_HEADER..)?;
        let version_and_length = *packet.first()?;
        // Ignore all IP fragments: only the first has ports, and TCP sends none.
        let is_unfragmented = u16::from_be_bytes([*packet.get(6)?, *packet.get(7)?]) & 0x3fff == 0;
        if version_and_length >> 4 != 4 || *packet.get(9)? != IP_PROTOCOL_TCP || !is_unfragmented {
            return None;
        }

        let tcp_start = VIRTIO_HEADER + usize::from(version_and_length & 15) * 4;
        let header = frame.get(tcp_start..tcp_start + TCP_HEADER)?;
        let u16_at = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
        let from_port = u16_at(0);
        let to_port = u16_at(2);

        let payload_start = tcp_start + usize::from(header[12] >> 4) * 4;
        // The length in the IP header is 0 if the packet is too large for that field.
        let length = usize::from(u16::from_be_bytes([packet[2], packet[3]]));
        let end = match length {
            0 => frame.len(),
            length => frame.len().min(VIRTIO_HEADER + length),
        };
        if payload_start < tcp_start + TCP_HEADER || payload_start > end {
            return None;
        }

        let u32_at = |at: usize| u32::from(u16_at(at)) << 16 | u32::from(u16_at(at + 2));
        Some(Self {
            from_port,
            to_port,
            seq: u32_at(4),
            ack: u32_at(8),
            flags: header[13],
            tcp_start,
            payload_start,
            end,
        })
    }

    /// Returns the payload length.
    pub(super) fn len(&self) -> usize {
        self.end - self.payload_start
    }

    /// Returns the sequence number after the last payload byte.
    pub(super) fn end_seq(&self) -> u32 {
        self.seq.wrapping_add(self.len() as u32)
    }

    /// Returns true if the segment has data at or after `seq`, or a FIN or RST.
    pub(super) fn has_data_or_close_from(&self, seq: u32) -> bool {
        seq_diff(self.end_seq(), seq) > 0 || self.has(FIN) || self.has(RST)
    }

    /// Returns the segment's payload within `frame`.
    pub(super) fn payload<'a>(&self, frame: &'a [u8]) -> &'a [u8] {
        &frame[self.payload_start..self.end]
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns true if the segment has data, a SYN, a FIN or an RST.
    pub(super) fn affects_stream(&self) -> bool {
        self.len() > 0 || self.flags & (SYN | FIN | RST) != 0
    }

    /// Returns true if the TCP checksum is valid. A frame whose checksum is still offloaded has not
    /// been corrupted.
    pub(super) fn has_valid_checksum(&self, frame: &[u8]) -> bool {
        if frame[0] != 0 || frame[1] != 0 {
            return true;
        }
        let packet = &frame[VIRTIO_HEADER..self.end];
        let tcp = &frame[self.tcp_start..self.end];
        let pseudo = sum(&packet[12..IP_HEADER]) + u64::from(IP_PROTOCOL_TCP) + tcp.len() as u64;
        fold(pseudo + sum(tcp)) == 0xffff
    }

    /// Returns a copy of the frame without FIN, RST and the payload from `seq` on. If no payload
    /// remains, the copy is a pure ACK.
    pub(super) fn copy_truncated_at(&self, frame: &[u8], seq: u32) -> Vec<u8> {
        let kept = usize::try_from(seq.wrapping_sub(self.seq).cast_signed()).unwrap_or(0);
        let kept = kept.min(self.len());
        // A pure ACK must carry the sequence number that the receiver expects.
        let first = if kept == 0 { seq } else { self.seq };
        let flags = self.flags & !(FIN | RST | PSH) | ACK;
        let headers = &frame[VIRTIO_HEADER..self.payload_start];
        let payload = &frame[self.payload_start..self.payload_start + kept];
        build_frame(
            headers,
            self.tcp_start - VIRTIO_HEADER,
            first,
            flags,
            payload,
        )
    }

    /// Builds an RST from the frame's sender to its receiver, which expects the sequence number
    /// `seq`.
    pub(super) fn rst_to_receiver(&self, frame: &[u8], seq: u32) -> Vec<u8> {
        let headers = &frame[VIRTIO_HEADER..self.payload_start];
        build_frame(headers, self.tcp_start - VIRTIO_HEADER, seq, RST | ACK, &[])
    }

    /// Builds an RST from the frame's receiver to its sender.
    pub(super) fn rst_to_sender(&self, frame: &[u8]) -> Vec<u8> {
        let tcp = self.tcp_start - VIRTIO_HEADER;
        let mut headers = frame[VIRTIO_HEADER..self.payload_start].to_vec();
        let (ip, rest) = headers.split_at_mut(tcp);
        for at in 12..16 {
            ip.swap(at, at + 4);
        }
        for at in 0..2 {
            rest.swap(at, at + 2);
        }
        // The sender accepts an RST only at the sequence number that it last acknowledged.
        let acked = self.end_seq();
        rest[8..12].copy_from_slice(&acked.to_be_bytes());
        build_frame(&headers, tcp, self.ack, RST | ACK, &[])
    }
}

/// Builds a frame with valid checksums from IP and TCP headers and a payload. The TCP header starts
/// at offset `tcp`.
fn build_frame(headers: &[u8], tcp: usize, seq: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
    let mut packet = [headers, payload].concat();
    let length = u16::try_from(packet.len()).unwrap_or(0);
    packet[2..4].copy_from_slice(&length.to_be_bytes());
    packet[10..12].fill(0);
    let ip = !fold(sum(&packet[..tcp]));
    packet[10..12].copy_from_slice(&ip.to_be_bytes());
    packet[tcp + 4..tcp + 8].copy_from_slice(&seq.to_be_bytes());
    packet[tcp + 13] = flags;
    packet[tcp + 16..tcp + 18].fill(0);
    let covered = (packet.len() - tcp) as u64;
    let pseudo = sum(&packet[12..IP_HEADER]) + u64::from(IP_PROTOCOL_TCP) + covered;
    let check = !fold(pseudo + sum(&packet[tcp..]));
    packet[tcp + 16..tcp + 18].copy_from_slice(&check.to_be_bytes());
    [&[0; VIRTIO_HEADER][..], &packet].concat()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds a frame from 10.77.0.1 to 10.77.0.2.
    pub(crate) fn frame(ports: (u16, u16), seq: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut headers = vec![0; 40];
        headers[0] = 0x45;
        headers[8] = 64;
        headers[9] = IP_PROTOCOL_TCP;
        headers[12..20].copy_from_slice(&[10, 77, 0, 1, 10, 77, 0, 2]);
        headers[20..22].copy_from_slice(&ports.0.to_be_bytes());
        headers[22..24].copy_from_slice(&ports.1.to_be_bytes());
        headers[28..32].copy_from_slice(&77_u32.to_be_bytes());
        headers[32] = 5 << 4;
        build_frame(&headers, 20, seq, flags, payload)
    }

    /// Verifies the IP and TCP checksums. Each result is 0 if that checksum is valid.
    fn sums(frame: &[u8]) -> (u16, u16) {
        let packet = &frame[VIRTIO_HEADER..];
        let covered = packet.len() as u64 - 20;
        let pseudo = sum(&packet[12..20]) + u64::from(IP_PROTOCOL_TCP) + covered;
        (
            !fold(sum(&packet[..20])),
            !fold(pseudo + sum(&packet[20..])),
        )
    }

    #[test]
    fn parses_only_election_and_quorum_segments() {
        let bytes = frame((2888, 40_000), 5, ACK | PSH, b"hello");
        let segment = Segment::parse(&bytes).unwrap();
        assert_eq!((segment.from_port, segment.to_port), (2888, 40_000));
        assert_eq!((segment.seq, segment.ack, segment.len()), (5, 77, 5));
        assert_eq!(segment.payload(&bytes), b"hello");
        assert!(segment.affects_stream() && segment.has(ACK) && !segment.has(SYN));
        assert_eq!(
            Segment::parse(&frame((2181, 40_000), 5, ACK, b"hello")),
            None
        );
        let quiet = frame((40_000, 3888), 5, ACK, b"");
        assert!(!Segment::parse(&quiet).unwrap().affects_stream());
        for length in 0..bytes.len() {
            // A truncated frame must never yield a payload beyond its end.
            if let Some(short) = Segment::parse(&bytes[..length]) {
                assert!(short.payload(&bytes[..length]).len() < 5);
            }
        }
        let mut udp = bytes.clone();
        udp[VIRTIO_HEADER + 9] = 17;
        assert_eq!(Segment::parse(&udp), None);
        let mut fragment = bytes;
        fragment[VIRTIO_HEADER + 7] = 9;
        assert_eq!(Segment::parse(&fragment), None);
    }

    #[test]
    fn truncated_segment_has_valid_lengths_and_checksums() {
        let bytes = frame((40_000, 2888), u32::MAX - 1, ACK | PSH | FIN, b"hello");
        assert_eq!(sums(&bytes), (0, 0));
        let segment = Segment::parse(&bytes).unwrap();
        assert!(segment.has_valid_checksum(&bytes));
        let mut bad = bytes.clone();
        *bad.last_mut().unwrap() ^= 1;
        assert!(!segment.has_valid_checksum(&bad));
        bad[0] = 1;
        assert!(
            segment.has_valid_checksum(&bad),
            "the checksum is offloaded"
        );
        let part = segment.copy_truncated_at(&bytes, 1);
        let read = Segment::parse(&part).unwrap();
        assert_eq!(read.payload(&part), b"hel");
        assert_eq!((read.seq, read.flags), (u32::MAX - 1, ACK));
        assert_eq!(sums(&part), (0, 0));
        let nothing = segment.copy_truncated_at(&bytes, u32::MAX - 10);
        let read = Segment::parse(&nothing).unwrap();
        assert_eq!((read.seq, read.len(), read.ack), (u32::MAX - 10, 0, 77));
        assert_eq!(sums(&nothing), (0, 0));
    }

    #[test]
    fn rst_has_sequence_number_that_each_end_expects() {
        let bytes = frame((40_000, 2888), 100, ACK, b"hello");
        let segment = Segment::parse(&bytes).unwrap();
        let reset = segment.rst_to_receiver(&bytes, 102);
        let read = Segment::parse(&reset).unwrap();
        assert_eq!((read.seq, read.flags, read.to_port), (102, RST | ACK, 2888));
        assert_eq!(sums(&reset), (0, 0));
        let back = segment.rst_to_sender(&bytes);
        let read = Segment::parse(&back).unwrap();
        assert_eq!((read.seq, read.ack), (77, 105));
        assert_eq!((read.from_port, read.to_port), (2888, 40_000));
        assert_eq!(sums(&back), (0, 0));
        let packet = &back[VIRTIO_HEADER..];
        assert_eq!(packet[12..20], [10, 77, 0, 2, 10, 77, 0, 1]);
    }
}
