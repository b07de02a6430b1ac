//! Writes pcapng files for Wireshark, tshark and tcpdump, with raw IPv4 packets and one interface
//! per directed link. The format is <https://datatracker.ietf.org/doc/draft-ietf-opsawg-pcapng/>.
//!
//! Blocks are written whole, so the file is valid after each one.

use std::collections::BTreeMap;

use super::capture::{CaptureBatch, CapturedPacket, Disposition};
use super::checksum::{self, VIRTIO_HEADER};

/// Link type for raw IPv4. The more common `LINKTYPE_RAW` (101) has a different value inside
/// libpcap, which then rejects a second interface as having a different type (tcpdump 4.99 with
/// libpcap 1.10).
const LINKTYPE_IPV4: u16 = 228;
/// Block types.
const SECTION_BLOCK: u32 = 0x0a0d_0d0a;
const INTERFACE_BLOCK: u32 = 1;
const STATISTICS_BLOCK: u32 = 5;
const PACKET_BLOCK: u32 = 6;
/// Byte-order magic number.
const MAGIC: u32 = 0x1a2b_3c4d;
/// Option codes: `opt_comment`, `shb_userappl`, `if_name` and `isb_ifdrop`.
const OPT_COMMENT: u16 = 1;
const OPT_PROGRAM: u16 = 4;
const OPT_NAME: u16 = 2;
const OPT_DROPPED: u16 = 5;

impl Disposition {
    /// Returns the pcapng comment for a packet that was not delivered normally.
    fn comment(self) -> Option<&'static str> {
        match self {
            Self::Delivered => None,
            Self::Made => Some("injected by zklab, not sent by the node"),
            Self::Lost => Some("dropped on the link; not delivered"),
            Self::Held => Some("delayed by a jam; appears again when the fault is healed"),
            Self::Withheld => Some("withheld from the receiver"),
        }
    }
}

/// Encoder for one pcapng file.
#[derive(Debug)]
pub struct PcapngWriter {
    /// Offset from the monotonic clock to Unix time, in microseconds.
    unix_offset_us: u64,
    /// Interface id of each link, assigned on first use.
    interfaces: BTreeMap<(usize, usize), u32>,
    /// Names of the endpoints that are not nodes.
    pub guests: BTreeMap<usize, String>,
    /// Number of packets written.
    pub packets: u64,
    /// Number of written packets that carry a comment because they were not delivered normally.
    pub marked: u64,
    /// Number of packets omitted because the capture queue was full, per link.
    pub left_out: BTreeMap<(usize, usize), u64>,
}

impl PcapngWriter {
    /// Starts a file by writing its section header with `comment`. `unix_offset_us` is the offset
    /// from the monotonic clock to Unix time.
    pub fn begin(unix_offset_us: u64, comment: &str, out: &mut Vec<u8>) -> Self {
        let mut body = Vec::new();
        body.extend(MAGIC.to_le_bytes());
        body.extend(1_u16.to_le_bytes());
        body.extend(0_u16.to_le_bytes());
        // The length of the section is not known yet.
        body.extend(u64::MAX.to_le_bytes());
        write_option(&mut body, OPT_COMMENT, comment.as_bytes());
        let program = concat!("zklab ", env!("CARGO_PKG_VERSION"));
        write_option(&mut body, OPT_PROGRAM, program.as_bytes());
        write_option(&mut body, 0, &[]);
        write_block(out, SECTION_BLOCK, &body);
        Self {
            unix_offset_us,
            interfaces: BTreeMap::new(),
            guests: BTreeMap::new(),
            packets: 0,
            marked: 0,
            left_out: BTreeMap::new(),
        }
    }

    /// Writes the packets of a batch, until the file has `limit` packets.
    pub fn write(&mut self, batch: &mut CaptureBatch, limit: u64, out: &mut Vec<u8>) {
        for (link, count) in &batch.left_out {
            *self.left_out.entry(*link).or_default() += count;
        }
        for (packet, frame) in batch.frames() {
            if self.packets >= limit {
                return;
            }
            // This does nothing for a GSO super-packet, which has no checksums yet.
            let _ = checksum::complete_checksum(frame);
            self.write_packet(packet, &frame[VIRTIO_HEADER..], out);
        }
    }

    fn write_packet(&mut self, packet: CapturedPacket, bytes: &[u8], out: &mut Vec<u8>) {
        let interface = self.interface_id_or_declare((packet.from, packet.to), out);
        let at_us = packet.at_us + self.unix_offset_us;
        let length = u32::try_from(bytes.len()).expect("a frame has 66 KiB at most");
        let mut body = Vec::with_capacity(bytes.len() + 64);
        body.extend(interface.to_le_bytes());
        body.extend(encode_timestamp(at_us));
        body.extend(length.to_le_bytes());
        body.extend(length.to_le_bytes());
        body.extend(bytes);
        pad(&mut body);
        if let Some(comment) = packet.passed.comment() {
            write_option(&mut body, OPT_COMMENT, comment.as_bytes());
            write_option(&mut body, 0, &[]);
            self.marked += 1;
        }
        write_block(out, PACKET_BLOCK, &body);
        self.packets += 1;
    }

    /// Returns the interface id of a link, writing its description block on first use.
    fn interface_id_or_declare(&mut self, link: (usize, usize), out: &mut Vec<u8>) -> u32 {
        if let Some(known) = self.interfaces.get(&link) {
            return *known;
        }
        let number = u32::try_from(self.interfaces.len()).expect("there are 62 500 links at most");
        self.interfaces.insert(link, number);
        let mut body = Vec::new();
        body.extend(LINKTYPE_IPV4.to_le_bytes());
        body.extend(0_u16.to_le_bytes());
        // A snap length of 0 means that packets are never truncated.
        body.extend(0_u32.to_le_bytes());
        let name = |endpoint: usize| match self.guests.get(&endpoint) {
            Some(name) => name.clone(),
            None => format!("n{}", endpoint + 1),
        };
        let name = format!("{}>{}", name(link.0), name(link.1));
        write_option(&mut body, OPT_NAME, name.as_bytes());
        write_option(&mut body, 0, &[]);
        write_block(out, INTERFACE_BLOCK, &body);
        number
    }

    /// Finishes the file with a statistics block for each link that had omitted packets. `at_us` is
    /// on the monotonic clock.
    pub fn finish_with_statistics(&mut self, at_us: u64, out: &mut Vec<u8>) {
        for (link, count) in std::mem::take(&mut self.left_out) {
            let mut body = Vec::new();
            body.extend(self.interface_id_or_declare(link, out).to_le_bytes());
            body.extend(encode_timestamp(at_us + self.unix_offset_us));
            write_option(&mut body, OPT_DROPPED, &count.to_le_bytes());
            write_option(&mut body, 0, &[]);
            write_block(out, STATISTICS_BLOCK, &body);
            self.left_out.insert(link, count);
        }
    }
}

/// Encodes a pcapng timestamp: the upper 32 bits, then the lower 32 bits.
fn encode_timestamp(us: u64) -> [u8; 8] {
    let mut bytes = [0; 8];
    let little = us.to_le_bytes();
    bytes[..4].copy_from_slice(&little[4..]);
    bytes[4..].copy_from_slice(&little[..4]);
    bytes
}

fn write_option(body: &mut Vec<u8>, code: u16, value: &[u8]) {
    let length = u16::try_from(value.len()).expect("option values are shorter than 64 KiB");
    body.extend(code.to_le_bytes());
    body.extend(length.to_le_bytes());
    body.extend(value);
    pad(body);
}

fn pad(body: &mut Vec<u8>) {
    body.resize(body.len().next_multiple_of(4), 0);
}

fn write_block(out: &mut Vec<u8>, kind: u32, body: &[u8]) {
    let length = u32::try_from(body.len() + 12).expect("a block holds one packet");
    out.extend(kind.to_le_bytes());
    out.extend(length.to_le_bytes());
    out.extend(body);
    out.extend(length.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::capture;

    /// Formats a file as hex, with one string per block.
    fn dump(mut file: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        while !file.is_empty() {
            let length = u32::from_le_bytes(file[4..8].try_into().unwrap()) as usize;
            let (block, rest) = file.split_at(length);
            lines.push(block.iter().map(|byte| format!("{byte:02x}")).collect());
            file = rest;
        }
        lines
    }

    /// Prepends an empty virtio header to a packet.
    fn frame(packet: &[u8]) -> Vec<u8> {
        [&[0; VIRTIO_HEADER][..], packet].concat()
    }

    fn batch(frames: &[(usize, usize, Disposition, Vec<u8>)]) -> CaptureBatch {
        let (sender, receiver) = capture::start(Vec::new());
        for (from, to, passed, frame) in frames {
            sender.record(*from, *to, *passed, frame);
        }
        let mut batch = CaptureBatch::default();
        receiver.take(&mut batch);
        for (number, packet) in batch.packets.iter_mut().enumerate() {
            packet.at_us = 0x1_0000_0000 + number as u64;
        }
        batch
    }

    #[test]
    fn output_matches_pcapng_format() {
        let mut file = Vec::new();
        let mut writer = PcapngWriter::begin(1, "lab x", &mut file);
        let begin = file.len();
        let mut packets = batch(&[
            (0, 1, Disposition::Delivered, frame(&[0x45, 1, 2, 3, 4])),
            (1, 0, Disposition::Withheld, frame(&[0x45, 9, 9, 9])),
            (0, 1, Disposition::Delivered, frame(&[0x45, 5])),
        ]);
        packets.left_out.insert((0, 2), 3);
        writer.write(&mut packets, u64::MAX, &mut file);
        writer.finish_with_statistics(0x1_0000_0009, &mut file);
        let section = &file[..begin];
        assert_eq!(section[..4], [0x0a, 0x0d, 0x0d, 0x0a]);
        assert_eq!(section[8..12], [0x4d, 0x3c, 0x2b, 0x1a]);
        assert_eq!(section[12..16], [1, 0, 0, 0]);
        assert_eq!(section[16..24], [0xff; 8]);
        assert_eq!(&section[24..36], b"\x01\x00\x05\x00lab x\0\0\0");
        assert_eq!(
            dump(&file[begin..]),
            [
                // n1>n2, then its packet of 5 bytes.
                "0100000024000000e400000000000000020005006e313e6e320000000000000024000000",
                "06000000280000000000000001000000010000000500000005000000450102030400000028000000",
                // n2>n1, then its packet of 4 bytes with a comment of 26.
                "0100000024000000e400000000000000020005006e323e6e310000000000000024000000",
                "060000004800000001000000010000000200000004000000040000004509090901001a00\
                 7769746868656c642066726f6d2074686520726563656976657200000000000048000000",
                "060000002400000000000000010000000300000002000000020000004505000024000000",
                // Three packets of n1>n3 were left out.
                "0100000024000000e400000000000000020005006e313e6e330000000000000024000000",
                "050000002800000002000000010000000a0000000500080003000000000000000000000028000000",
            ]
        );
        assert_eq!((writer.packets, writer.marked), (3, 1));
        assert_eq!(writer.left_out[&(0, 2)], 3);
    }

    #[test]
    fn stops_at_limit_and_completes_offloaded_checksums() {
        let mut packet = frame(&[0x45, 0, 0, 0, 0x12, 0x34, 0, 0]);
        // Mark a pending checksum at offset 6 that covers the bytes from offset 4 on.
        packet[0] = 1;
        packet[6] = 4;
        packet[8] = 2;
        let mut file = Vec::new();
        let mut writer = PcapngWriter::begin(0, "", &mut file);
        let begin = file.len();
        let one = (0, 1, Disposition::Delivered, packet);
        let mut packets = batch(&[one.clone(), one.clone(), one]);
        writer.write(&mut packets, 2, &mut file);
        let blocks = dump(&file[begin..]);
        assert_eq!(blocks.len(), 3, "an interface and two packets");
        assert_eq!(&blocks[1][56..72], "450000001234edcb");
    }
}
