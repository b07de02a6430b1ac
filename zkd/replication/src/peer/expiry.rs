//! Expiry of empty containers and TTL znodes. Apache counterpart: `ContainerManager`.

use zkd_proto::time::Instant;
use zkd_state::pipeline::Request;

use super::{PeerConfig, PeerCore};

const MINUTE_MS: u64 = 60_000;

/// Periodic search for empty containers and expired TTL znodes. Runs on the leader and on a
/// standalone server.
pub(super) struct ContainerReaper {
    never_used_ms: i64,
    limit: DeletionLimit,
    pub(super) check_at: Instant,
}

impl ContainerReaper {
    pub(super) fn new(config: &PeerConfig, now: Instant) -> Self {
        let interval_ms = config.container_check_interval_ms.max(1);
        Self {
            never_used_ms: config.container_never_used_ms,
            limit: DeletionLimit::new(config.container_max_per_minute, interval_ms),
            check_at: now + interval_ms,
        }
    }

    /// Returns the delete requests if a check is due. Each is validated again when it is prepared,
    /// because the znode may have changed meanwhile.
    pub(super) fn on_timeout(&mut self, core: &PeerCore) -> Vec<Request> {
        if core.now.instant < self.check_at {
            return Vec::new();
        }
        let max = self.limit.refill_and_get_allowance();
        let tree = core.server.tree().read();
        let paths = tree.reap_candidates(core.now.wall_ms, self.never_used_ms, max);
        self.check_at = core.now.instant + self.limit.spend_and_get_delay_ms(paths.len());
        let requests = paths.iter().map(|path| Request::reap_znode_request(path));
        requests.collect()
    }
}

/// Token bucket for `znode.container.maxPerMinute`, which holds for any check interval.
struct DeletionLimit {
    per_minute: u64,
    interval_ms: u64,
    /// Allowed deletions, in units of 1 / [`MINUTE_MS`]. Less than one is kept between checks.
    scaled_deletion_credit: u64,
}

impl DeletionLimit {
    fn new(per_minute: usize, interval_ms: u64) -> Self {
        Self {
            per_minute: per_minute as u64,
            interval_ms,
            scaled_deletion_credit: MINUTE_MS - 1,
        }
    }

    /// Begins a check, and returns how many znodes it may delete.
    fn refill_and_get_allowance(&mut self) -> usize {
        let earned = self
            .per_minute
            .saturating_mul(self.interval_ms.min(MINUTE_MS));
        self.scaled_deletion_credit = self.scaled_deletion_credit.saturating_add(earned);
        usize::try_from(self.scaled_deletion_credit / MINUTE_MS).unwrap_or(usize::MAX)
    }

    /// Ends a check that deleted `count` znodes, and returns the time in ms until the next one. A
    /// check that reached the limit is continued within a minute.
    fn spend_and_get_delay_ms(&mut self, count: usize) -> u64 {
        let left = self.scaled_deletion_credit - count as u64 * MINUTE_MS;
        self.scaled_deletion_credit = left.min(MINUTE_MS - 1);
        if left < MINUTE_MS {
            self.interval_ms.min(MINUTE_MS)
        } else {
            self.interval_ms
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_deleted_at_the_configured_rate_for_any_check_interval() {
        for interval_ms in [100, 1_000, MINUTE_MS, 60 * MINUTE_MS] {
            for per_minute in [1, 7, 10_000] {
                let mut limit = DeletionLimit::new(per_minute, interval_ms);
                let (mut elapsed_ms, mut deleted) = (0, 0);
                while elapsed_ms < 10 * MINUTE_MS {
                    let count = limit.refill_and_get_allowance();
                    deleted += count;
                    elapsed_ms += limit.spend_and_get_delay_ms(count);
                }
                assert_eq!(deleted, 10 * per_minute, "every {interval_ms} ms");
            }
        }
    }

    #[test]
    fn idle_checks_keep_their_interval_and_save_no_deletions() {
        let mut limit = DeletionLimit::new(5, 2 * MINUTE_MS);
        for _ in 0..3 {
            assert_eq!(limit.refill_and_get_allowance(), 5);
            assert_eq!(limit.spend_and_get_delay_ms(0), 2 * MINUTE_MS);
        }
    }
}
