//! The TCP/IP frames in which the proxy passes its streams through the emulator.

use std::net::{Ipv4Addr, SocketAddrV4};

use crate::links::checksum::{VIRTIO_HEADER, fold, sum};

pub(super) const FIN: u8 = 0x01;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
pub(super) const ACK: u8 = 0x10;

const IP_HEADER: usize = 20;
const TCP_HEADER: usize = 20;
const IP_PROTOCOL_TCP: u8 = 6;

/// TCP segment whose headers have no options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StreamSegment<'a> {
    pub(super) from: SocketAddrV4,
    pub(super) to: SocketAddrV4,
    pub(super) seq: u32,
    pub(super) ack: u32,
    pub(super) flags: u8,
    pub(super) payload: &'a [u8],
}

impl<'a> StreamSegment<'a> {
    /// Parses a frame that [`Self::to_frame`] built, or that the emulator derived from one.
    pub(super) fn parse(frame: &'a [u8]) -> Option<Self> {
        let packet = frame.get(VIRTIO_HEADER..)?;
        let (headers, payload) = packet.split_at_checked(IP_HEADER + TCP_HEADER)?;
        let short = |at: usize| u16::from_be_bytes([headers[at], headers[at + 1]]);
        let long = |at: usize| u32::from(short(at)) << 16 | u32::from(short(at + 2));
        Some(Self {
            from: SocketAddrV4::new(Ipv4Addr::from(long(12)), short(20)),
            to: SocketAddrV4::new(Ipv4Addr::from(long(16)), short(22)),
            seq: long(24),
            ack: long(28),
            flags: headers[33],
            payload,
        })
    }

    /// Builds the frame. As with checksum offload, the TCP checksum is marked as pending.
    pub(super) fn to_frame(self) -> Vec<u8> {
        let mut virtio = [0; VIRTIO_HEADER];
        virtio[0] = 1;
        virtio[6..8].copy_from_slice(&(IP_HEADER as u16).to_ne_bytes());
        virtio[8..].copy_from_slice(&16_u16.to_ne_bytes());

        let tcp_length = TCP_HEADER + self.payload.len();
        let length = u16::try_from(IP_HEADER + tcp_length).expect("a segment fits in a packet");
        let mut ip = [0; IP_HEADER];
        (ip[0], ip[8], ip[9]) = (0x45, 64, IP_PROTOCOL_TCP);
        ip[2..4].copy_from_slice(&length.to_be_bytes());
        ip[12..16].copy_from_slice(&self.from.ip().octets());
        ip[16..].copy_from_slice(&self.to.ip().octets());
        let checksum = !fold(sum(&ip));
        ip[10..12].copy_from_slice(&checksum.to_be_bytes());

        let mut tcp = [0; TCP_HEADER];
        tcp[..2].copy_from_slice(&self.from.port().to_be_bytes());
        tcp[2..4].copy_from_slice(&self.to.port().to_be_bytes());
        tcp[4..8].copy_from_slice(&self.seq.to_be_bytes());
        tcp[8..12].copy_from_slice(&self.ack.to_be_bytes());
        tcp[12..16].copy_from_slice(&[5 << 4, self.flags, 0xff, 0xff]);
        let pseudo = sum(&ip[12..]) + u64::from(IP_PROTOCOL_TCP) + tcp_length as u64;
        tcp[16..18].copy_from_slice(&fold(pseudo).to_be_bytes());
        [&virtio[..], &ip, &tcp, self.payload].concat()
    }

    /// Returns the number of sequence numbers that the segment uses. SYN and FIN take one each.
    pub(super) fn sequence_length(&self) -> u64 {
        self.payload.len() as u64 + u64::from(self.flags & (SYN | FIN) != 0)
    }
}
