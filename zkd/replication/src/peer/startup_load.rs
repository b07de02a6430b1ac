//! Chooses between a TRUNC and a SNAP for a server that has not served since its start.
//!
//! The tree of such a server may contain uncommitted transactions. A TRUNC that removes one repeats
//! the load of the database.

/// A load that takes less than this fraction of `initLimit` is repeated, because the speed of the
/// network is unknown.
const INIT_LIMIT_PER_FAST_LOAD: u64 = 4;
/// A log of up to 1/3 of the tree's size is replayed again. That is also the default limit of a
/// DIFF from the log.
const TREE_BYTES_PER_REPLAYED_BYTE: u64 = 3;

/// Cost of loading the database at the start. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StartupLoad {
    /// Bytes of transaction log that were read.
    pub(super) log_bytes: u64,
    pub(super) duration_ms: u64,
}

impl StartupLoad {
    /// Returns true if the load was slow, and the log is long compared with the tree. A log that
    /// fits into a link's window is never long.
    pub(super) fn costs_more_than_snap(
        self,
        tree_bytes: u64,
        link_window: u64,
        init_limit_ms: u64,
    ) -> bool {
        let is_slow = self.duration_ms >= init_limit_ms / INIT_LIMIT_PER_FAST_LOAD;
        let log_bytes_max = link_window.max(tree_bytes / TREE_BYTES_PER_REPLAYED_BYTE);
        is_slow && self.log_bytes > log_bytes_max
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    #[test]
    fn a_snap_is_preferred_only_beyond_every_limit() {
        let mut prng = Prng::new(1);
        for _ in 0..200 {
            let fast_ms = prng.between(1, 10_000);
            let tree_third = prng.between(1, 1 << 25);
            let window = prng.between(1, 1 << 25);
            let prefers_snap = |log_bytes, duration_ms| {
                let load = StartupLoad {
                    log_bytes,
                    duration_ms,
                };
                load.costs_more_than_snap(3 * tree_third, window, 4 * fast_ms)
            };

            let short_bytes = tree_third.max(window);
            assert!(prefers_snap(short_bytes + 1, fast_ms));
            assert!(!prefers_snap(short_bytes, u64::MAX));
            assert!(!prefers_snap(u64::MAX, fast_ms - 1));
        }
    }
}
