//! TCP reassembly for one direction of a connection.
//!
//! Segments may be reordered, duplicated or overlapping, and the consumer gets each byte once and
//! in order. The out-of-order buffer is bounded. If it overflows, or segments are known to be lost,
//! the stream skips the gap.

/// Maximum number of out-of-order bytes buffered before a gap is skipped.
pub(super) const LATE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of out-of-order segments buffered before a gap is skipped.
pub(super) const LATE_SEGMENTS_MAX: usize = 1024;

/// Position of an offered segment relative to the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// The segment's payload continues the stream from this offset on.
    Next(usize),
    /// The segment contains only bytes that were already consumed.
    Old,
    /// Earlier bytes are missing, so the segment was buffered.
    Late,
    /// The buffer overflowed and the gap was skipped. The caller must now drain the buffered bytes.
    Gap,
}

/// Reassembly state of one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// Next expected sequence number, or `None` until a segment has been seen.
    next: Option<u32>,
    /// Out-of-order segments, without duplicates.
    late: Vec<(u32, Vec<u8>)>,
    late_bytes: usize,
}

/// Returns the signed distance `a - b` between two sequence numbers, allowing for wraparound.
pub(super) fn ahead(a: u32, b: u32) -> i32 {
    a.wrapping_sub(b).cast_signed()
}

impl Stream {
    /// Creates a stream that starts at `seq`.
    pub(super) fn begin(seq: u32) -> Self {
        Self {
            next: Some(seq),
            ..Self::default()
        }
    }

    /// Returns the next expected sequence number, if known.
    pub(super) fn next(&self) -> Option<u32> {
        self.next
    }

    /// Makes `seq` the next expected sequence number and discards the buffered segments.
    pub(super) fn rewind(&mut self, seq: u32) {
        *self = Self::begin(seq);
    }

    /// Resets the stream after a loss, so that it continues with whichever segment arrives next.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// Adds a segment. If its bytes come next, the caller must consume them and then drain
    /// [`Self::pop_buffered`].
    pub(super) fn offer(&mut self, seq: u32, payload: &[u8]) -> Place {
        let next = *self.next.get_or_insert(seq);
        let before = ahead(next, seq);
        if let Ok(skip) = usize::try_from(before) {
            if skip >= payload.len() {
                return Place::Old;
            }
            self.next = Some(seq.wrapping_add(payload.len() as u32));
            return Place::Next(skip);
        }
        if self
            .late
            .iter()
            .any(|(other, bytes)| *other == seq && bytes.len() >= payload.len())
        {
            return Place::Late;
        }
        self.late.push((seq, payload.to_vec()));
        self.late_bytes += payload.len();
        if self.late_bytes <= LATE_BYTES_MAX && self.late.len() <= LATE_SEGMENTS_MAX {
            return Place::Late;
        }
        let first = self.late.iter().map(|(seq, _)| *seq);
        self.next = first.min_by_key(|seq| ahead(*seq, next));
        Place::Gap
    }

    /// Returns buffered bytes that are now in order. Call it repeatedly until it returns `None`.
    pub(super) fn next_late(&mut self) -> Option<Vec<u8>> {
        // Fast path: usually nothing is buffered.
        if self.late.is_empty() {
            return None;
        }
        let next = self.next?;
        let mut found = None;
        let mut bytes = 0;
        self.late.retain_mut(|(seq, payload)| {
            let skip = ahead(next, *seq);
            let Ok(skip) = usize::try_from(skip) else {
                bytes += payload.len();
                return true;
            };
            if skip < payload.len() && found.is_none() {
                payload.drain(..skip);
                found = Some(std::mem::take(payload));
                return false;
            }
            // Discard a consumed segment, but keep one that may extend past the one just found.
            let again = skip < payload.len();
            bytes += if again { payload.len() } else { 0 };
            again
        });
        self.late_bytes = bytes;
        let found = found?;
        self.next = Some(next.wrapping_add(found.len() as u32));
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zkd::prng::Prng;

    fn read(stream: &mut Stream, seq: u32, payload: &[u8], into: &mut Vec<u8>) -> Place {
        let place = stream.offer(seq, payload);
        if let Place::Next(skip) = place {
            into.extend(&payload[skip..]);
        }
        while let Some(late) = stream.next_late() {
            into.extend(late);
        }
        place
    }

    #[test]
    fn every_byte_is_read_once_and_in_order_whatever_comes_how() {
        for seed in 0..300 {
            let mut chances = Prng::new(seed);
            let whole: Vec<u8> = (0..2000).map(|_| chances.below(256) as u8).collect();
            // Start just before the sequence numbers wrap around.
            let first = u32::MAX - 700;
            let mut stream = Stream::begin(first);
            let mut got = Vec::new();
            // Send random overlapping pieces in any order, then fill the gaps.
            for _ in 0..60 {
                let from = chances.below(2000) as usize;
                let to = (from + 1 + chances.below(200) as usize).min(2000);
                let seq = first.wrapping_add(from as u32);
                read(&mut stream, seq, &whole[from..to], &mut got);
                assert_eq!(got, whole[..got.len()], "seed {seed}");
            }
            for from in (0..2000).step_by(100) {
                let seq = first.wrapping_add(from as u32);
                read(&mut stream, seq, &whole[from..from + 100], &mut got);
            }
            assert_eq!(got, whole, "seed {seed}");
            assert_eq!((stream.late.len(), stream.late_bytes), (0, 0));
        }
    }

    #[test]
    fn what_is_missing_for_too_long_is_given_up() {
        let mut stream = Stream::begin(0);
        let piece = vec![7; 100 << 10];
        let mut got = Vec::new();
        let places: Vec<Place> = (0..11)
            .map(|n| read(&mut stream, 5 + n * (100 << 10), &piece, &mut got))
            .collect();
        assert!(places[..10].iter().all(|place| *place == Place::Late));
        assert_eq!(places[10], Place::Gap);
        assert_eq!(got.len(), 11 * (100 << 10));
        assert_eq!(read(&mut stream, 0, b"12345", &mut got), Place::Old);
    }

    #[test]
    fn a_stream_seen_from_its_middle_begins_with_what_comes_first() {
        let mut stream = Stream::default();
        assert_eq!(stream.offer(1000, b"abc"), Place::Next(0));
        assert_eq!(stream.next(), Some(1003));
        stream.forget();
        assert_eq!(stream.offer(9, b"abc"), Place::Next(0));
        stream.rewind(10);
        assert_eq!(stream.offer(9, b"abc"), Place::Next(1));
    }
}
