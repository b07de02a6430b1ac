//! Completes offloaded Internet checksums (RFC 1071) and flips bits in packets.
//!
//! With checksum offload, a packet read from a device may have no checksum yet, and the virtio
//! header marks it as pending. An unmodified packet can be forwarded like that. A packet that is to
//! be corrupted must get its real checksum *first*, or the receiver would not detect the
//! corruption.

/// Flag in the virtio header that marks the checksum as not yet computed.
const NEEDS_CHECKSUM: u8 = 1;
/// Size of the virtio header, in bytes.
pub(super) const VIRTIO_HEADER: usize = 10;

/// Computes the pending checksum of a frame, if any, and clears its virtio header.
///
/// Returns false and leaves the frame unchanged if the header is invalid, or if the frame is a GSO
/// super-packet, whose checksums are computed only when it is segmented.
pub(super) fn complete_checksum(frame: &mut [u8]) -> bool {
    if frame.len() < VIRTIO_HEADER {
        return false;
    }

    let (header, packet) = frame.split_at_mut(VIRTIO_HEADER);
    let is_gso = header[1] != 0;
    if is_gso {
        return false;
    }

    if header[0] & NEEDS_CHECKSUM != 0 {
        // The header has `csum_start` at offset 6, and `csum_offset` at offset 8.
        let start = usize::from(u16::from_ne_bytes([header[6], header[7]]));
        let checksum_at = start + usize::from(u16::from_ne_bytes([header[8], header[9]]));
        if checksum_at + 2 > packet.len() {
            return false;
        }

        // The sender has already stored the pseudo-header sum in the checksum field.
        let checksum = match !fold(sum(&packet[start..])) {
            // In UDP, a zero checksum would mean "no checksum".
            0 => 0xffff,
            checksum => checksum,
        };
        packet[checksum_at..checksum_at + 2].copy_from_slice(&checksum.to_be_bytes());
    }

    header.fill(0);
    true
}

/// Flips bit number `bit` of the frame's IP packet, modulo the packet's size.
pub(super) fn flip_bit(frame: &mut [u8], bit: u64) {
    let Some(packet) = frame.get_mut(VIRTIO_HEADER..) else {
        return;
    };
    if packet.is_empty() {
        return;
    }
    let bit = usize::try_from(bit % (packet.len() as u64 * 8))
        .expect("the bit index is within the packet");
    packet[bit / 8] ^= 1 << (bit % 8);
}

pub(super) fn sum(bytes: &[u8]) -> u64 {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let even: u64 = pairs
        .iter()
        .map(|pair| u64::from(u16::from_be_bytes(*pair)))
        .sum();
    even + rest.first().map_or(0, |last| u64::from(*last) << 8)
}

pub(super) fn fold(mut sum: u64) -> u16 {
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    u16::try_from(sum).expect("folded to 16 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a frame with a pending checksum at packet offset 6 that covers the bytes from offset
    /// 4 on.
    fn frame(payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; VIRTIO_HEADER];
        frame[0] = NEEDS_CHECKSUM;
        frame[6..8].copy_from_slice(&4_u16.to_ne_bytes());
        frame[8..10].copy_from_slice(&2_u16.to_ne_bytes());
        frame.extend([9, 9, 9, 9]);
        frame.extend(payload);
        frame
    }

    #[test]
    fn completed_checksum_is_valid_and_detects_bit_flips() {
        let mut frame = frame(&[0x12, 0x34, 0, 0, 0xff, 0xff, 0xab]);
        assert!(complete_checksum(&mut frame));
        assert_eq!(frame[0], 0);
        assert_eq!(fold(sum(&frame[VIRTIO_HEADER + 4..])), 0xffff);
        for bit in 32..88 {
            let mut bad = frame.clone();
            flip_bit(&mut bad, bit);
            assert_ne!(fold(sum(&bad[VIRTIO_HEADER + 4..])), 0xffff, "bit {bit}");
        }
    }

    #[test]
    fn gso_and_malformed_frames_are_left_unchanged() {
        let mut large = frame(&[1, 2, 3, 4]);
        large[1] = 1;
        let before = large.clone();
        assert!(!complete_checksum(&mut large));
        assert_eq!(large, before);
        let mut short = frame(&[1, 2, 3]);
        assert!(
            !complete_checksum(&mut short),
            "the checksum field would be out of bounds"
        );
        assert!(!complete_checksum(&mut [0; 4]));
        flip_bit(&mut [0; VIRTIO_HEADER], 5);
    }
}
