//! The counter from which the sequential children of a znode get their numbers.
//!
//! It is the znode's stored cversion, so every create of a child advances it, and nothing but
//! recreating the znode resets it.

use zkd_proto::record::data::Stat;

use super::DataTree;

/// Value from which operators are warned: half of the range.
const WARNING_START: u32 = 1 << 30;
/// Number of creates between two warnings of a running server.
const WARNING_INTERVAL: u32 = 1 << 20;
/// Value at which the counter stops.
const LIMIT: u32 = i32::MAX.cast_unsigned();

/// Number of children that a znode has ever had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceCounter(u32);

impl SequenceCounter {
    /// Returns the counter of a znode with this stored cversion. Old versions of Apache ZooKeeper
    /// let it become negative.
    pub fn from_stored(cversion: i32) -> Self {
        Self(cversion.cast_unsigned())
    }

    /// Returns the counter of a znode from the Stat that clients see, whose cversion also counts
    /// deletes.
    pub fn from_stat(stat: &Stat) -> Self {
        Self(
            stat.cversion
                .wrapping_add(stat.num_children)
                .cast_unsigned()
                / 2,
        )
    }

    /// Returns true if further numbers would not be greater than the earlier ones.
    pub(crate) fn is_exhausted(self) -> bool {
        self.0 >= LIMIT
    }

    /// Returns true if the create that finds this value must log [`Self::warning`].
    #[inline]
    pub(crate) fn is_warning_due(self) -> bool {
        self.0 >= WARNING_START && self.0.is_multiple_of(WARNING_INTERVAL)
    }

    /// Returns the problem and its remedy if the counter of `parent` is near its limit.
    pub fn warning(self, parent: &str) -> Option<String> {
        (self.0 >= WARNING_START).then(|| {
            format!(
                "the sequence counter of {parent:?} has {} of {LIMIT} numbers left; without any, \
                 ephemeral sequential creates below it fail, and persistent ones get negative \
                 numbers. Delete and recreate this znode while it is unused",
                LIMIT.saturating_sub(self.0)
            )
        })
    }
}

impl DataTree {
    /// Returns the [warning](SequenceCounter::warning) of each znode that has one.
    pub fn sequence_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        self.arena.for_each_in_subtree(super::ROOT, |arena, id| {
            let counter = SequenceCounter::from_stored(arena.get(id).cversion());
            if counter.0 >= WARNING_START {
                let path = self.path_of(id);
                warnings.extend(counter.warning(if path.is_empty() { "/" } else { &path }));
            }
        });
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stat_of_a_client_reveals_the_counter() {
        for stored in [0, 7, (1 << 30) - 1, 1 << 30, i32::MAX - 1, i32::MAX] {
            for children in [0, 1, 7].map(|count| stored.min(count)) {
                let stat = Stat {
                    cversion: stored.wrapping_mul(2).wrapping_sub(children),
                    num_children: children,
                    ..Stat::default()
                };
                let counter = SequenceCounter::from_stat(&stat);
                assert_eq!(counter, SequenceCounter::from_stored(stored));
                assert_eq!(counter.warning("/a").is_some(), stored >= 1 << 30);
                assert_eq!(counter.is_warning_due(), stored == 1 << 30);
                assert_eq!(counter.is_exhausted(), stored == i32::MAX);
            }
        }
    }
}
