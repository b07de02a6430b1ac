//! TCP reassembly for one direction of a connection.
//!
//! Segments may be reordered, duplicated or overlapping, and the consumer gets each byte once and
//! in order. The out-of-order buffer is bounded. If it overflows, or segments are known to be lost,
//! the stream skips the gap.

/// Maximum number of out-of-order bytes buffered before a gap is skipped.
pub(super) const BUFFERED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of out-of-order segments buffered before a gap is skipped.
pub(super) const BUFFERED_SEGMENTS_MAX: usize = 1024;

/// Position of an offered segment relative to the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentOrder {
    /// The segment's payload continues the stream from this offset on.
    InOrder(usize),
    /// The segment contains only bytes that were already consumed.
    Duplicate,
    /// Earlier bytes are missing, so the segment was buffered.
    Buffered,
    /// The buffer overflowed and the gap was skipped. The caller must now drain the buffered bytes.
    GapSkipped,
}

/// Reassembly state of one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    /// Next expected sequence number, or `None` until a segment has been seen.
    next: Option<u32>,
    /// Out-of-order segments, without duplicates.
    buffered: Vec<(u32, Vec<u8>)>,
    buffered_bytes: usize,
}

/// Returns the signed distance `a - b` between two sequence numbers, allowing for wraparound.
pub(super) fn seq_diff(a: u32, b: u32) -> i32 {
    a.wrapping_sub(b).cast_signed()
}

impl Reassembler {
    /// Creates a stream that starts at `seq`.
    pub(super) fn starting_at(seq: u32) -> Self {
        Self {
            next: Some(seq),
            ..Self::default()
        }
    }

    /// Returns the next expected sequence number, if known.
    pub(super) fn next_seq(&self) -> Option<u32> {
        self.next
    }

    /// Makes `seq` the next expected sequence number and discards the buffered segments.
    pub(super) fn rewind(&mut self, seq: u32) {
        *self = Self::starting_at(seq);
    }

    /// Resets the stream after a loss, so that it continues with whichever segment arrives next.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Adds a segment. If its bytes come next, the caller must consume them and then drain
    /// [`Self::pop_buffered`].
    pub(super) fn offer(&mut self, seq: u32, payload: &[u8]) -> SegmentOrder {
        let next = *self.next.get_or_insert(seq);

        // The overlap is negative if the segment starts after a gap.
        let overlap = seq_diff(next, seq);
        if let Ok(skip) = usize::try_from(overlap) {
            if skip >= payload.len() {
                return SegmentOrder::Duplicate;
            }
            self.next = Some(seq.wrapping_add(payload.len() as u32));
            return SegmentOrder::InOrder(skip);
        }

        let is_buffered = self
            .buffered
            .iter()
            .any(|(other, bytes)| *other == seq && bytes.len() >= payload.len());
        if is_buffered {
            return SegmentOrder::Buffered;
        }

        self.buffered.push((seq, payload.to_vec()));
        self.buffered_bytes += payload.len();
        if self.buffered_bytes <= BUFFERED_BYTES_MAX && self.buffered.len() <= BUFFERED_SEGMENTS_MAX
        {
            return SegmentOrder::Buffered;
        }

        // The buffer has overflowed, so continue with the earliest buffered segment.
        let starts = self.buffered.iter().map(|(seq, _)| *seq);
        self.next = starts.min_by_key(|seq| seq_diff(*seq, next));
        SegmentOrder::GapSkipped
    }

    /// Returns buffered bytes that are now in order. Call it repeatedly until it returns `None`.
    pub(super) fn pop_buffered(&mut self) -> Option<Vec<u8>> {
        // Fast path: usually nothing is buffered.
        if self.buffered.is_empty() {
            return None;
        }
        let next = self.next?;

        let mut found = None;
        let mut kept_bytes = 0;
        self.buffered.retain_mut(|(seq, payload)| {
            let skip = seq_diff(next, *seq);
            let Ok(skip) = usize::try_from(skip) else {
                // This segment still follows a gap.
                kept_bytes += payload.len();
                return true;
            };
            if skip < payload.len() && found.is_none() {
                payload.drain(..skip);
                found = Some(std::mem::take(payload));
                return false;
            }

            // Discard a consumed segment, but keep one that may extend past the one just found.
            let keep = skip < payload.len();
            if keep {
                kept_bytes += payload.len();
            }
            keep
        });
        self.buffered_bytes = kept_bytes;

        let found = found?;
        self.next = Some(next.wrapping_add(found.len() as u32));
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    fn read(
        stream: &mut Reassembler,
        seq: u32,
        payload: &[u8],
        into: &mut Vec<u8>,
    ) -> SegmentOrder {
        let order = stream.offer(seq, payload);
        if let SegmentOrder::InOrder(skip) = order {
            into.extend(&payload[skip..]);
        }
        while let Some(buffered) = stream.pop_buffered() {
            into.extend(buffered);
        }
        order
    }

    #[test]
    fn delivers_each_byte_once_and_in_order() {
        for seed in 0..300 {
            let mut prng = Prng::new(seed);
            let data: Vec<u8> = (0..2000).map(|_| prng.below(256) as u8).collect();
            // Start just before the sequence numbers wrap around.
            let first = u32::MAX - 700;
            let mut stream = Reassembler::starting_at(first);
            let mut got = Vec::new();
            // Send random overlapping pieces in any order, then fill the gaps.
            for _ in 0..60 {
                let from = prng.below(2000) as usize;
                let to = (from + 1 + prng.below(200) as usize).min(2000);
                let seq = first.wrapping_add(from as u32);
                read(&mut stream, seq, &data[from..to], &mut got);
                assert_eq!(got, data[..got.len()], "seed {seed}");
            }
            for from in (0..2000).step_by(100) {
                let seq = first.wrapping_add(from as u32);
                read(&mut stream, seq, &data[from..from + 100], &mut got);
            }
            assert_eq!(got, data, "seed {seed}");
            assert_eq!((stream.buffered.len(), stream.buffered_bytes), (0, 0));
        }
    }

    #[test]
    fn skips_gap_when_buffer_overflows() {
        let mut stream = Reassembler::starting_at(0);
        let piece = vec![7; 100 << 10];
        let mut got = Vec::new();
        let orders: Vec<SegmentOrder> = (0..11)
            .map(|n| read(&mut stream, 5 + n * (100 << 10), &piece, &mut got))
            .collect();
        assert!(
            orders[..10]
                .iter()
                .all(|order| *order == SegmentOrder::Buffered)
        );
        assert_eq!(orders[10], SegmentOrder::GapSkipped);
        assert_eq!(got.len(), 11 * (100 << 10));
        assert_eq!(
            read(&mut stream, 0, b"12345", &mut got),
            SegmentOrder::Duplicate
        );
    }

    #[test]
    fn stream_without_syn_starts_at_first_segment() {
        let mut stream = Reassembler::default();
        assert_eq!(stream.offer(1000, b"abc"), SegmentOrder::InOrder(0));
        assert_eq!(stream.next_seq(), Some(1003));
        stream.reset();
        assert_eq!(stream.offer(9, b"abc"), SegmentOrder::InOrder(0));
        stream.rewind(10);
        assert_eq!(stream.offer(9, b"abc"), SegmentOrder::InOrder(1));
    }
}
