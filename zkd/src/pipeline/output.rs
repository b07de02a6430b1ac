//! Encoded output of a connection, in which large values are references instead of copies.

use std::sync::Arc;

use super::admission::gauge::Charge;

/// Size in bytes of buffered output at which a connection stops producing responses, until the
/// client has read them and other connections have run.
pub(crate) const OUTPUT_PAUSE_BYTES: usize = 256 << 10;

/// Encoded data or child list of one version of a znode, without its length prefix. All responses
/// that contain it share it.
pub(crate) struct SharedPart {
    pub(super) bytes: Box<[u8]>,
    /// Counts `bytes` toward `clientMemoryMaxBytes`.
    pub(super) _charge: Charge,
}

/// Shared part and its place in an [`Output`].
struct Insertion {
    /// Number of the output's own bytes that precede the part.
    offset: usize,
    /// Total size in bytes of the output's shared parts, up to and including this one.
    shared_len: usize,
    part: Arc<SharedPart>,
}

/// Sequence of responses and watch events: a buffer with shared parts inserted into it.
///
/// An offset is an index into `bytes`, and a shared part lies before its own offset. That is never
/// ambiguous, because each part follows its length prefix.
#[derive(Default)]
pub(crate) struct Output {
    /// Everything but the shared parts.
    pub(crate) bytes: Vec<u8>,
    insertions: Vec<Insertion>,
}

impl Output {
    /// Returns the size in bytes on the wire.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.insertions.last().map_or(0, |last| last.shared_len)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the size in bytes on the wire of what follows `offset`.
    #[inline]
    pub(super) fn len_from(&self, offset: usize) -> usize {
        if self.insertions.is_empty() {
            self.bytes.len() - offset
        } else {
            self.len() - offset - self.shared_len_before(offset)
        }
    }

    #[cold]
    fn shared_len_before(&self, offset: usize) -> usize {
        let before = &self.insertions[..self.insertions_before(offset)];
        before.last().map_or(0, |last| last.shared_len)
    }

    fn insertions_before(&self, offset: usize) -> usize {
        self.insertions.partition_point(|it| it.offset <= offset)
    }

    /// Returns the position, relative to `offset`, and the size of each shared part after `offset`.
    pub(super) fn shared_parts_from(&self, offset: usize) -> impl Iterator<Item = (usize, usize)> {
        let after = &self.insertions[self.insertions_before(offset)..];
        (after.iter()).map(move |it| (it.offset - offset, it.part.bytes.len()))
    }

    pub(super) fn push_shared(&mut self, part: Arc<SharedPart>) {
        self.insertions.push(Insertion {
            offset: self.bytes.len(),
            shared_len: self.len() - self.bytes.len() + part.bytes.len(),
            part,
        });
    }

    /// Discards what follows `offset`.
    pub(super) fn truncate(&mut self, offset: usize) {
        self.insertions.truncate(self.insertions_before(offset));
        self.bytes.truncate(offset);
    }

    /// Discards the content and keeps the buffer.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.insertions = Vec::new();
    }

    /// Removes and returns what precedes `offset`.
    pub(super) fn split_to(&mut self, offset: usize) -> Self {
        let shared_len = self.shared_len_before(offset);
        let count = self.insertions_before(offset);
        let front = Self {
            bytes: self.bytes.drain(..offset).collect(),
            insertions: self.insertions.drain(..count).collect(),
        };
        for insertion in &mut self.insertions {
            insertion.offset -= offset;
            insertion.shared_len -= shared_len;
        }
        front
    }

    /// Moves the content to the end of `out`, copying the shared parts.
    #[inline]
    pub(super) fn move_to(&mut self, out: &mut Vec<u8>) {
        if out.is_empty() && self.insertions.is_empty() {
            std::mem::swap(out, &mut self.bytes);
        } else {
            self.slices(0, usize::MAX).for_each(|it| out.extend(it));
            self.clear();
        }
    }

    /// Returns the content as one slice, unless it has shared parts.
    #[inline]
    pub(crate) fn as_contiguous(&self) -> Option<&[u8]> {
        self.insertions.is_empty().then_some(&self.bytes)
    }

    /// Returns up to `max` bytes of the content in wire order, without the first `skip`. No slice
    /// is empty.
    pub(crate) fn slices(&self, mut skip: usize, mut max: usize) -> impl Iterator<Item = &[u8]> {
        let tail = self.insertions.last().map_or(0, |last| last.offset);
        let count = (self.insertions).partition_point(|it| it.offset + it.shared_len <= skip);
        let (passed, rest) = self.insertions.split_at(count);
        let mut start = passed.last().map_or(0, |last| last.offset);
        skip -= start + passed.last().map_or(0, |last| last.shared_len);
        let pairs = rest.iter().flat_map(move |it| {
            let own = &self.bytes[std::mem::replace(&mut start, it.offset)..it.offset];
            [own, &it.part.bytes]
        });
        let clipped = pairs.chain([&self.bytes[tail..]]).map_while(move |slice| {
            let skipped = skip.min(slice.len());
            let taken = max.min(slice.len() - skipped);
            let has_room = max > 0;
            (skip, max) = (skip - skipped, max - taken);
            has_room.then_some(&slice[skipped..skipped + taken])
        });
        clipped.filter(|slice| !slice.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::admission::gauge::Gauge;

    /// Returns `abCDEfGHi`, in which the capitals are shared.
    fn sample(gauge: &Gauge) -> Output {
        let mut output = Output::default();
        for (own, shared) in [("ab", "CDE"), ("f", "GH")] {
            output.bytes.extend(own.bytes());
            output.push_shared(Arc::new(SharedPart {
                bytes: shared.as_bytes().into(),
                _charge: gauge.charge(shared.len()),
            }));
        }
        output.bytes.push(b'i');
        output
    }

    fn text(output: &Output) -> Vec<u8> {
        let text = output.slices(0, usize::MAX).collect::<Vec<_>>().concat();
        assert_eq!(text.len(), output.len());
        text
    }

    #[test]
    fn slices_cover_every_range() {
        let output = sample(&Gauge::default());
        for start in 0..=9 {
            for end in start..=9 {
                let slices: Vec<_> = output.slices(start, end - start).collect();
                assert_eq!(slices.concat(), b"abCDEfGHi"[start..end]);
            }
        }
    }

    #[test]
    fn shared_part_lies_before_its_offset_and_is_counted_until_dropped() {
        for (offset, on_wire) in [(0, 0), (1, 1), (2, 5), (3, 8), (4, 9)] {
            let (front, back) = b"abCDEfGHi".split_at(on_wire);
            let gauge = Gauge::default();
            let mut output = sample(&gauge);
            assert_eq!(output.len_from(offset), back.len());
            assert_eq!(text(&output.split_to(offset)), front);
            assert_eq!(text(&output), back);
            output = sample(&gauge);
            output.truncate(offset);
            assert_eq!(text(&output), front);
            assert_eq!(gauge.get(), on_wire - offset);
        }
    }

    #[test]
    fn positions_of_shared_parts_are_relative_to_the_offset() {
        let output = sample(&Gauge::default());
        let parts: Vec<_> = output.shared_parts_from(1).collect();
        assert_eq!(parts, [(1, 3), (2, 2)]);
    }
}
