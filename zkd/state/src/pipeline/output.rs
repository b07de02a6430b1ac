//! Encoded output of a connection, in which large values are references instead of copies.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::admission::budget::{
    ALLOWANCE_BYTES, Account, Charge, ClientBudget, Pass, SMALL_BYTES, charged_bytes,
};

/// Size in bytes of buffered responses at which a connection stops producing more, until the client
/// has read them and other connections have run. Watch events do not count, because holding back
/// requests would not slow them down.
pub const OUTPUT_PAUSE_BYTES: usize = 256 << 10;

/// Bytes that many outputs refer to: the data or the child list of one version of a znode, without
/// its length prefix, or a block of watch events.
#[derive(Default)]
pub(crate) struct SharedPart(OnceLock<(Box<[u8]>, Charge)>);

impl SharedPart {
    pub(super) fn fill(&self, bytes: Box<[u8]>, charge: Charge) {
        assert!(self.0.set((bytes, charge)).is_ok(), "a part is filled once");
    }

    /// Returns the content. For a block of events it may wait until another thread has finished its
    /// commit, so the caller must not have locked a connection's state.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0.wait().0
    }
}

/// Shared part and its place in an [`Output`].
struct Insertion {
    /// Number of the output's own bytes that precede the part.
    offset: usize,
    /// Total size in bytes of the output's shared parts, up to and including this one.
    shared_len: usize,
    /// `None` once it has been sent.
    part: Option<Arc<SharedPart>>,
    range: Range<usize>,
}

/// Bytes of memory that one reference to a shared part takes.
pub(super) const REFERENCE_BYTES: usize = size_of::<Insertion>();

/// Sequence of responses and watch events: a buffer with shared parts inserted into it.
///
/// An offset is an index into `bytes`, and a shared part lies before its own offset. That is never
/// ambiguous, because each part follows its length prefix.
#[derive(Default)]
pub struct Output {
    /// Everything but the shared parts.
    pub(crate) bytes: Vec<u8>,
    insertions: Vec<Insertion>,
    /// The part of [`Self::own_bytes`] that watch events take.
    event_bytes: usize,
    /// The part of [`Self::len`] that watch events take.
    event_len: usize,
    /// The charges for responses and for events, once the output has exceeded its allowance.
    charges: Option<Box<[Charge; 2]>>,
    /// One for each response that has passed a waiter for memory.
    pub(super) passes: Vec<Pass>,
}

impl Output {
    /// Returns the memory in bytes without the shared parts.
    #[inline]
    fn own_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.insertions[..])
    }

    /// Charges the output's own memory to `budget`, until the output is cleared or dropped.
    #[inline]
    pub(super) fn update_charges(&mut self, budget: &Arc<ClientBudget>) {
        if self.own_bytes() >= ALLOWANCE_BYTES || self.charges.is_some() {
            self.resize_charges(budget);
        }
    }

    fn resize_charges(&mut self, budget: &Arc<ClientBudget>) {
        let all = charged_bytes(self.own_bytes());
        let responses = charged_bytes(self.own_bytes().saturating_sub(self.event_bytes));
        let charges = self.charges.get_or_insert_with(|| {
            Box::new([Account::Responses, Account::Events].map(|it| budget.charge(it, 0)))
        });
        charges[0].resize(responses);
        charges[1].resize(all - responses);
    }

    /// Returns the bytes of `account` that the output keeps in memory, alone or with others.
    pub(super) fn held_bytes(&self, account: Account) -> usize {
        let mut parts = Vec::from_iter(self.insertions.iter().filter_map(|it| it.part.as_ref()));
        parts.sort_unstable_by_key(|part| Arc::as_ptr(part));
        parts.dedup_by_key(|part| Arc::as_ptr(part));
        let shared = parts.iter().filter_map(|part| Some(&part.0.get()?.1));
        let own = self.charges.iter().flat_map(|charges| charges.iter());
        shared.chain(own).map(|it| it.bytes_in(account)).sum()
    }

    /// Returns the size in bytes on the wire.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.insertions.last().map_or(0, |last| last.shared_len)
    }

    /// Returns the size in bytes on the wire without the watch events.
    #[inline]
    pub(super) fn response_len(&self) -> usize {
        self.len().saturating_sub(self.event_len)
    }

    /// Returns true if the output consists of watch events and at most an allowance of responses.
    pub fn is_event_backlog(&self) -> bool {
        self.event_len > 0 && self.response_len() <= ALLOWANCE_BYTES
    }

    /// Returns true if no byte is queued.
    #[inline]
    pub fn is_empty(&self) -> bool {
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
        (after.iter()).map(move |it| (it.offset - offset, it.range.len()))
    }

    pub(super) fn push_shared(&mut self, part: Arc<SharedPart>) {
        self.push_range(0..part.bytes().len(), part);
    }

    fn push_range(&mut self, range: Range<usize>, part: Arc<SharedPart>) {
        grow_gradually(&mut self.insertions, 1);
        self.insertions.push(Insertion {
            offset: self.bytes.len(),
            shared_len: self.len() - self.bytes.len() + range.len(),
            part: Some(part),
            range,
        });
    }

    /// Frees the capacity that a discarded attempt has left, before the connection waits.
    pub(super) fn shrink(&mut self) {
        if self.bytes.len() < SMALL_BYTES {
            self.bytes.shrink_to(SMALL_BYTES);
        }
    }

    /// Allocates once for `count` responses of the size of the first, which was just appended.
    #[inline]
    pub(super) fn reserve_for_batch(&mut self, count: usize) {
        let len = self.bytes.len();
        self.bytes
            .reserve((len * count).min(ALLOWANCE_BYTES).saturating_sub(len));
    }

    pub(super) fn push_event(&mut self, event: &[u8]) {
        grow_gradually(&mut self.bytes, event.len());
        self.bytes.extend_from_slice(event);
        self.event_bytes += event.len();
        self.event_len += event.len();
    }

    /// Appends a reference to `event`, which starts at `start` in `block`.
    pub(super) fn push_shared_event(
        &mut self,
        event: &[u8],
        block: &Arc<SharedPart>,
        start: usize,
    ) {
        if let Some(last) = self.insertions.last_mut()
            && (last.offset, last.range.end) == (self.bytes.len(), start)
            && last.part.as_ref().is_some_and(|it| Arc::ptr_eq(it, block))
        {
            last.range.end += event.len();
            last.shared_len += event.len();
            self.event_len += event.len();
        } else {
            let prefix = &event[..size_of::<i32>()];
            self.push_event(prefix);
            self.push_range(start + prefix.len()..start + event.len(), Arc::clone(block));
            self.event_bytes += size_of::<Insertion>();
            self.event_len += event.len() - prefix.len();
        }
    }

    /// Drops the shared parts within the first `sent` bytes, which must not be read again.
    pub fn release_sent(&mut self, sent: usize) {
        let count = self
            .insertions
            .partition_point(|it| it.offset + it.shared_len <= sent);
        let passed = self.insertions[..count].iter_mut().rev();
        passed.map_while(|it| it.part.take()).for_each(drop);
    }

    /// Discards what follows `offset`.
    pub(super) fn truncate(&mut self, offset: usize) {
        self.insertions.truncate(self.insertions_before(offset));
        self.bytes.truncate(offset);
    }

    /// Discards the content. Only a small buffer is kept, because there may be many idle clients.
    pub fn clear(&mut self) {
        let mut bytes = std::mem::take(self).bytes;
        if bytes.capacity() <= SMALL_BYTES {
            bytes.clear();
            self.bytes = bytes;
        }
    }

    /// Removes and returns what precedes `offset`.
    pub(super) fn split_to(&mut self, offset: usize) -> Self {
        let shared_len = self.shared_len_before(offset);
        let count = self.insertions_before(offset);
        let front = Self {
            bytes: self.bytes.drain(..offset).collect(),
            insertions: self.insertions.drain(..count).collect(),
            ..Self::default()
        };
        for insertion in &mut self.insertions {
            insertion.offset -= offset;
            insertion.shared_len -= shared_len;
        }
        front
    }

    /// Moves the content to `out` if that needs no copy. Otherwise removes and returns it.
    #[inline]
    pub(super) fn move_to(&mut self, out: &mut Vec<u8>) -> Option<Self> {
        if !out.is_empty() || !self.insertions.is_empty() {
            return Some(std::mem::take(self));
        }
        std::mem::swap(out, &mut self.bytes);
        (self.event_bytes, self.event_len, self.charges) = (0, 0, None);
        self.passes.clear();
        None
    }

    /// Returns the content as one slice, unless it has shared parts.
    #[inline]
    pub fn as_contiguous(&self) -> Option<&[u8]> {
        self.insertions.is_empty().then_some(&self.bytes)
    }

    /// Returns up to `max` bytes of the content in wire order, without the first `skip`. No slice
    /// is empty.
    pub fn slices(&self, mut skip: usize, mut max: usize) -> impl Iterator<Item = &[u8]> {
        let tail = self.insertions.last().map_or(0, |last| last.offset);
        let count = (self.insertions).partition_point(|it| it.offset + it.shared_len <= skip);
        let (passed, rest) = self.insertions.split_at(count);
        let mut start = passed.last().map_or(0, |last| last.offset);
        skip -= start + passed.last().map_or(0, |last| last.shared_len);
        let pairs = rest.iter().flat_map(move |it| {
            let own = &self.bytes[std::mem::replace(&mut start, it.offset)..it.offset];
            let part = it.part.as_ref().expect("a released part is skipped");
            [own, &part.bytes()[it.range.clone()]]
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

/// Makes space for `count` more items. A large buffer does not double, because `ulimit -d` and
/// `ulimit -v` count unused capacity too.
#[inline]
pub(super) fn grow_gradually<T>(items: &mut Vec<T>, count: usize) {
    if items.capacity() - items.len() < count && size_of_val(&items[..]) >= OUTPUT_PAUSE_BYTES {
        items.reserve_exact(count + items.len() / 8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `abCDEfGHi`, in which the capitals are shared.
    fn sample(budget: &Arc<ClientBudget>) -> Output {
        let mut output = Output::default();
        for (own, shared) in [("ab", "CDE"), ("f", "GH")] {
            output.bytes.extend(own.bytes());
            let part = Arc::<SharedPart>::default();
            part.fill(
                shared.as_bytes().into(),
                budget.charge(Account::Responses, shared.len()),
            );
            output.push_shared(part);
        }
        output.bytes.push(b'i');
        output
    }

    #[test]
    fn own_memory_is_charged_in_whole_allowances_until_it_is_cleared() {
        let (budget, mut output) = (Arc::<ClientBudget>::default(), Output::default());
        let charged = |output: &mut Output| {
            output.update_charges(&budget);
            [Account::Responses, Account::Events].map(|it| budget.used(it))
        };
        output.bytes.resize(ALLOWANCE_BYTES - 1, 0);
        assert_eq!(charged(&mut output), [0, 0]);
        output.bytes.push(0);
        assert_eq!(charged(&mut output), [ALLOWANCE_BYTES, 0]);
        output.bytes.resize(2 * ALLOWANCE_BYTES + 1, 0);
        output.push_event(&[0; ALLOWANCE_BYTES]);
        assert_eq!(charged(&mut output), [2 * ALLOWANCE_BYTES, ALLOWANCE_BYTES]);
        output.clear();
        assert!(output.is_empty());
        assert_eq!((budget.total(), output.bytes.capacity()), (0, 0));
    }

    fn text(output: &Output) -> Vec<u8> {
        let text = output.slices(0, usize::MAX).collect::<Vec<_>>().concat();
        assert_eq!(text.len(), output.len());
        text
    }

    #[test]
    fn slices_cover_every_range_while_sent_parts_are_released() {
        let budget = Arc::default();
        let mut output = sample(&budget);
        for (start, held) in [5, 5, 5, 5, 5, 2, 2, 2, 0, 0].into_iter().enumerate() {
            output.release_sent(start);
            assert_eq!(
                [budget.total(), output.held_bytes(Account::Responses)],
                [held; 2]
            );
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
            let budget = Arc::default();
            let mut output = sample(&budget);
            assert_eq!(output.len_from(offset), back.len());
            assert_eq!(text(&output.split_to(offset)), front);
            assert_eq!(text(&output), back);
            output = sample(&budget);
            output.truncate(offset);
            assert_eq!(text(&output), front);
            assert_eq!(budget.total(), on_wire - offset);
        }
    }

    #[test]
    fn copied_and_shared_events_do_not_count_as_responses() {
        let (mut output, block) = (Output::default(), Arc::default());
        output.bytes.resize(ALLOWANCE_BYTES, 0);
        assert!(!output.is_event_backlog());
        output.push_event(&[0; 40]);
        for start in [0, 40, 200] {
            output.push_shared_event(&[0; 40], &block, start);
        }
        assert_eq!(output.len() - 160, output.response_len());
        assert!(output.is_event_backlog());
        output.bytes.push(0);
        assert!(!output.is_event_backlog());
    }

    #[test]
    fn backlog_of_events_has_little_unused_capacity() {
        let mut output = Output::default();
        for _ in 0..4000 {
            output.push_event(&[0; 1000]);
            assert!(output.bytes.capacity() - output.len() < 2 * OUTPUT_PAUSE_BYTES);
        }
    }

    #[test]
    fn positions_of_shared_parts_are_relative_to_the_offset() {
        let output = sample(&Arc::default());
        let parts: Vec<_> = output.shared_parts_from(1).collect();
        assert_eq!(parts, [(1, 3), (2, 2)]);
    }
}
