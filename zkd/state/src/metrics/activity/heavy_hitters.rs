//! A heavy-hitters sketch: counters for the most active keys, in bounded memory.
//!
//! As in the Misra-Gries algorithm, a full table subtracts the same amount from every key's score
//! and drops the keys that reach 0. The amount is the median score, so an insertion takes constant
//! amortized work. A key with more than 2 / [`KEYS_MAX`] of the total cost is always in the table,
//! and its counts are never too high.

use std::collections::BTreeMap;

use super::Counts;

/// Maximum number of keys in a sketch.
pub(super) const KEYS_MAX: usize = 1024;

/// Counts of the keys with the highest [`Counts::cost`].
#[derive(Clone, Debug)]
pub(super) struct HeavyHitters<K> {
    /// Each key's score, and its counts since it last entered the table.
    entries: BTreeMap<K, (u64, Counts)>,
    /// Whether keys were dropped, so that the counts are lower bounds.
    pub(super) has_dropped: bool,
}

impl<K> Default for HeavyHitters<K> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            has_dropped: false,
        }
    }
}

impl<K: Ord + Copy> HeavyHitters<K> {
    pub(super) fn add(&mut self, key: K, counts: &Counts) {
        if self.entries.len() == KEYS_MAX && !self.entries.contains_key(&key) {
            self.drop_lighter_half();
        }
        let (score, sum) = self.entries.entry(key).or_default();
        *score += counts.cost();
        sum.add(counts);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &Counts)> {
        self.entries.iter().map(|(key, (_, counts))| (*key, counts))
    }

    fn drop_lighter_half(&mut self) {
        let mut scores: Vec<u64> = self.entries.values().map(|(score, _)| *score).collect();
        let median = *scores.select_nth_unstable(KEYS_MAX / 2).1;
        self.entries.retain(|_, (score, _)| {
            *score = score.saturating_sub(median);
            *score > 0
        });
        self.has_dropped = true;
    }
}
