//! A sliding window of two time slots: the last complete one and the current one.
//!
//! Slots are aligned to the clock, so all windows of a server cover the same period. They rotate
//! when they are written to, so an idle connection costs nothing.

use zkd_proto::time::Instant;

/// Length of a slot in ms. A report covers between one and two slots.
pub(super) const SLOT_MS: u64 = 2000;

/// Values of the two most recent slots that were written to.
#[derive(Debug, Default)]
pub(super) struct Window<T> {
    /// End of the slot `current`.
    end: Instant,
    current: T,
    previous: T,
}

/// Returns the end of the slot that contains `now`.
pub(super) fn slot_end(now: Instant) -> Instant {
    Instant(now.0 - now.0 % SLOT_MS) + SLOT_MS
}

/// Returns the length in ms of the period that [`Window::recent`] covers.
pub(super) fn length_ms(now: Instant) -> u64 {
    SLOT_MS + now.0 % SLOT_MS
}

impl<T: Default> Window<T> {
    /// Returns the value of the slot that contains `now`.
    #[inline]
    pub(super) fn current_mut(&mut self, now: Instant) -> &mut T {
        if now >= self.end {
            self.rotate(slot_end(now));
        }
        &mut self.current
    }

    /// Returns the value of the slot that was written to last.
    #[inline]
    pub(super) fn latest_mut(&mut self) -> &mut T {
        &mut self.current
    }

    /// Returns the value of the slot that ends at `end`, or `None` if it has left the window.
    pub(super) fn slot_mut(&mut self, end: Instant) -> Option<&mut T> {
        if end > self.end {
            self.rotate(end);
        }
        match self.end - end {
            0 => Some(&mut self.current),
            SLOT_MS => Some(&mut self.previous),
            _ => None,
        }
    }

    /// Returns both slots with their ends, the older one first.
    pub(super) fn slots(&self) -> [(Instant, &T); 2] {
        let previous_end = Instant(self.end.0.saturating_sub(SLOT_MS));
        [(previous_end, &self.previous), (self.end, &self.current)]
    }

    /// Returns the values that are still in the window at `now`.
    pub(super) fn recent(&self, now: Instant) -> impl Iterator<Item = &T> {
        let slots = self.slots().into_iter();
        slots.filter_map(move |(end, value)| (end + SLOT_MS > now).then_some(value))
    }

    #[cold]
    fn rotate(&mut self, end: Instant) {
        let last = std::mem::take(&mut self.current);
        let is_adjacent = end == self.end + SLOT_MS;
        self.previous = if is_adjacent { last } else { T::default() };
        self.end = end;
    }
}
