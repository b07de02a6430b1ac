//! Decides when the next snapshot is due.
//!
//! Apache ZooKeeper's rule is a fixed number of transactions or bytes. A large tree is then written
//! again and again, and a small tree with large writes gets a log that takes long to replay. With
//! [`StorageOptions::scales_snapshots`], a snapshot is due once the log is half as large as the
//! snapshot would be. Apache's rule is then only the minimum interval.
//!
//! Where Apache would not take a snapshot yet, the log must be about 4 times as large as the
//! snapshot. Such snapshots add at most 25 % to the space that the log takes.

use zkd_proto::prng::Prng;
use zkd_state::tree::DataTree;

use super::StorageOptions;

/// Replaces `snapSizeLimitInKb` if snapshots scale with the tree. A log of this many bytes is
/// replayed in about 0.1 s if its transactions are large.
const SCALED_SIZE_LIMIT_BYTES: u64 = 128 << 20;
/// Range of the log's size at which a snapshot is due, in percent of the snapshot's size. The value
/// is random, so that the servers of an ensemble do not take their snapshots at the same time.
const LOG_PERCENT: (u64, u64) = (50, 60);
/// Multiplier of [`LOG_PERCENT`] while Apache would not take a snapshot yet.
const EARLY_LOG_FACTOR: u64 = 8;
/// Bytes of log after which the log is compared with the tree again, which takes the tree's lock.
const COMPARISON_INTERVAL_BYTES: u64 = 1 << 20;
/// Bytes of a znode in a snapshot besides its path and data: 2 lengths, the ACL key and the Stat.
const SNAPSHOT_NODE_BYTES: u64 = 4 + 4 + 8 + 60;
/// Bytes of a session in a snapshot.
const SNAPSHOT_SESSION_BYTES: u64 = 8 + 4;

/// What the storage must do before it logs more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DueAction {
    /// Apache would have taken a snapshot by now. The newest one gets the current time instead, so
    /// that scripts that select files by age still find it.
    TouchSnapshot,
    /// Start a snapshot.
    TakeSnapshot,
}

/// Amount of transaction log.
#[derive(Clone, Copy, Debug, Default)]
struct LogAmount {
    txns: u64,
    bytes: u64,
}

/// Counters that decide when the next snapshot is due.
#[derive(Debug)]
pub(super) struct SnapshotSchedule {
    prng: Prng,
    /// Everything that was logged since the last snapshot started.
    logged: LogAmount,
    /// Apache's rule applies above either of these.
    limit: LogAmount,
    /// Value of `logged.txns` at the last [`DueAction::TouchSnapshot`].
    touched_at_txns: u64,
    /// The fewest transactions after which Apache takes a snapshot.
    touch_interval_txns: u64,
    /// Bytes of log above which Apache would take the next snapshot.
    apache_limit_bytes: u64,
    log_percent: u64,
    /// Value of `logged.bytes` at which the log is next compared with the tree.
    next_comparison_bytes: u64,
}

impl SnapshotSchedule {
    pub(super) fn new(options: &StorageOptions) -> Self {
        let mut schedule = Self {
            prng: Prng::new(options.seed),
            logged: LogAmount::default(),
            limit: LogAmount::default(),
            touched_at_txns: 0,
            touch_interval_txns: u64::from(options.snap_count / 2),
            apache_limit_bytes: 0,
            log_percent: LOG_PERCENT.0,
            next_comparison_bytes: 0,
        };
        schedule.restart(options);
        schedule
    }

    /// Resets the counters, because a snapshot has started.
    pub(super) fn restart(&mut self, options: &StorageOptions) {
        let mut randomize = |limit: u64| limit / 2 + self.prng.below((limit / 2).max(1));
        self.limit.txns = randomize(u64::from(options.snap_count.max(2)));
        self.apache_limit_bytes = match options.snap_size_limit_bytes {
            0 => u64::MAX,
            limit => randomize(limit),
        };
        self.limit.bytes = self.apache_limit_bytes;
        if options.scales_snapshots {
            self.limit.bytes = randomize(SCALED_SIZE_LIMIT_BYTES);
            self.log_percent = self.prng.between(LOG_PERCENT.0, LOG_PERCENT.1);
        }
        self.touched_at_txns = 0;
        self.logged = LogAmount::default();
        self.next_comparison_bytes = 0;
    }

    pub(super) fn record_logged(&mut self, txns: u64, bytes: u64) {
        self.logged.txns += txns;
        self.logged.bytes += bytes;
    }

    /// Returns true if a snapshot is due by Apache's rule.
    pub(super) fn is_limit_exceeded(&self) -> bool {
        self.logged.txns > self.limit.txns || self.logged.bytes > self.limit.bytes
    }

    /// Applies the rule that scales with the tree. `snapshot_bytes` is called only now and then.
    pub(super) fn poll_scaled(&mut self, snapshot_bytes: impl Fn() -> u64) -> Option<DueAction> {
        if self.is_limit_exceeded() && self.logged.bytes >= self.next_comparison_bytes {
            let is_early =
                self.logged.txns <= self.limit.txns && self.logged.bytes <= self.apache_limit_bytes;
            let factor = if is_early { EARLY_LOG_FACTOR } else { 1 };
            if self.logged.bytes >= snapshot_bytes() / 100 * self.log_percent * factor {
                return Some(DueAction::TakeSnapshot);
            }
            self.next_comparison_bytes = self.logged.bytes + COMPARISON_INTERVAL_BYTES;
        }
        if self.logged.txns <= self.touched_at_txns + self.touch_interval_txns {
            return None;
        }
        self.touched_at_txns = self.logged.txns;
        Some(DueAction::TouchSnapshot)
    }
}

/// Returns the size in bytes of an uncompressed snapshot of `tree`.
pub fn snapshot_bytes(tree: &DataTree) -> u64 {
    tree.approximate_data_size().unsigned_abs()
        + tree.node_count() as u64 * SNAPSHOT_NODE_BYTES
        + tree.sessions().len() as u64 * SNAPSHOT_SESSION_BYTES
        + tree.acl_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Logs transactions of `txn_bytes` until a snapshot is due. Returns their number and the
    /// number of times that the snapshot was touched.
    fn log_until_due(seed: u64, txn_bytes: u64, tree_bytes: impl Fn(u64) -> u64) -> (u64, u64) {
        let mut schedule = SnapshotSchedule::new(&StorageOptions {
            scales_snapshots: true,
            seed,
            ..StorageOptions::default()
        });
        let (mut txns, mut touches) = (0, 0);
        loop {
            schedule.record_logged(10, 10 * txn_bytes);
            txns += 10;
            match schedule.poll_scaled(|| tree_bytes(txns)) {
                Some(DueAction::TakeSnapshot) => return (txns, touches),
                Some(DueAction::TouchSnapshot) => touches += 1,
                None => {}
            }
        }
    }

    #[test]
    fn a_snapshot_is_due_when_the_log_is_half_as_large() {
        for seed in 0..5 {
            let (txns, touches) = log_until_due(seed, 100, |_| 1000 * MIB);
            assert!((499 * MIB..602 * MIB).contains(&(txns * 100)), "{txns}");
            assert_eq!(touches, txns / 50_010);
            let (txns, _) = log_until_due(seed, MIB, |_| 10_000 * MIB);
            assert!((4990..=6020).contains(&txns), "{txns}");
        }
    }

    #[test]
    fn a_snapshot_precedes_apaches_only_if_the_log_is_four_times_as_large() {
        let mut prng = Prng::new(0);
        let mut early_count = 0;
        for seed in 0..300 {
            let txn_bytes = prng.between(1_000, 200_000);
            let tree_bytes = prng.between(30, 1_000) * MIB;
            let (txns, _) = log_until_due(seed, txn_bytes, |_| tree_bytes);
            let log_bytes = txns * txn_bytes;

            assert!(log_bytes < (5 * tree_bytes).min(4100 * MIB), "seed {seed}");
            if txns < 50_000 && log_bytes < 2048 * MIB {
                assert!(log_bytes >= tree_bytes / 100 * 400, "seed {seed}");
                early_count += 1;
            }
        }
        assert!((50..250).contains(&early_count), "{early_count}");
    }

    #[test]
    fn a_small_tree_is_not_written_all_the_time() {
        assert!((50_000..=100_010).contains(&log_until_due(1, 100, |_| 1000).0));
        assert!((64..=140).contains(&log_until_due(1, MIB, |_| MIB).0));
    }

    #[test]
    fn a_tree_that_only_grows_is_written_no_sooner_than_by_apache() {
        for size in [100, 2_000, 50_000, MIB] {
            let (txns, _) = log_until_due(size, size, |txns| txns * size);
            assert!(txns >= 50_000 || txns * size >= 2048 * MIB, "{size} {txns}");
            assert!(txns <= 100_010 && txns * size < 4110 * MIB, "{size} {txns}");
        }
    }

    #[test]
    fn a_tree_that_has_shrunk_is_written_at_once() {
        let tree_bytes = |txns| if txns < 1_000_000 { 1000 * MIB } else { MIB };
        assert!((1_000_000..1_011_000).contains(&log_until_due(1, 100, tree_bytes).0));
    }
}
