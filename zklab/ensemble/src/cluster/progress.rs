//! Waits for servers that may need any time, because they have much data.
//!
//! Invariant: no wait here ends while a server is loading its data. Everything after the loading has
//! a limit in the servers' own settings.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zklab_base::clock::now_us;
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;

use super::{Ensemble, ServerStart};
use crate::node::descendants;
use crate::node::process::ProcessHandle;

/// Time for which a server's program may show no progress while it starts.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a server may leave a request unanswered, even if its ticks are short.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Interval between two measurements of a loading server.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

impl Ensemble {
    /// Records when a process makes progress, until it reports its first state or exits.
    pub(super) async fn follow_loading(self: Arc<Self>, id: NodeId, handle: ProcessHandle) {
        let mut most = 0;
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let view = self.reported_state(id);
            if view.process != Some(handle) || view.state.is_some() {
                return;
            }

            let loaded = descendants::group_members(handle.pid())
                .map(loaded_kib)
                .sum();
            if loaded > most {
                most = loaded;
                self.last_loading_us.store(now_us(), Ordering::Relaxed);
            }
        }
    }

    /// Returns when a server last made progress in loading its data, on the monotonic clock.
    pub(crate) fn last_loading_us(&self) -> u64 {
        self.last_loading_us.load(Ordering::Relaxed)
    }

    /// Returns true if `timeout` has passed since `begin_us` and since the last loading.
    pub(crate) fn has_stalled(&self, begin_us: u64, timeout: Duration) -> bool {
        self.time_until_stall(begin_us, timeout).is_zero()
    }

    fn time_until_stall(&self, begin_us: u64, timeout: Duration) -> Duration {
        let idle_us = now_us().saturating_sub(begin_us.max(self.last_loading_us()));
        timeout.saturating_sub(Duration::from_micros(idle_us))
    }

    /// Waits until `condition` holds, or no server has loaded anything for `timeout`. Returns whether
    /// the condition holds.
    pub(crate) async fn wait_while_loading(
        &self,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> bool {
        let begin_us = now_us();
        loop {
            let left = self.time_until_stall(begin_us, timeout);
            if self.wait_until(Instant::now() + left, &condition).await {
                return true;
            }
            if self.has_stalled(begin_us, timeout) {
                return false;
            }
        }
    }

    /// Like [`Self::wait_while_loading`], with the [`Self::rejoin_timeout`].
    pub(crate) async fn wait_for_rejoin(&self, condition: impl Fn(&Self) -> bool) -> bool {
        self.wait_while_loading(self.rejoin_timeout(), condition)
            .await
    }

    /// Returns the time that a restarted server may take to serve, apart from loading its data.
    pub(crate) fn rejoin_timeout(&self) -> Duration {
        START_TIMEOUT + self.synchronization_time()
    }

    /// Returns the time that the servers' settings allow for an election and a synchronization.
    pub(crate) fn synchronization_time(&self) -> Duration {
        synchronization_time(&self.server_starts())
    }

    /// Describes how long [`Self::wait_for_rejoin`] waits.
    pub(crate) fn describe_rejoin_timeout(&self) -> String {
        describe_timeout(self.rejoin_timeout())
    }

    /// Returns the time for which a healthy server may leave a request unanswered: `syncLimit`.
    pub(crate) fn response_timeout(&self) -> Duration {
        let configs = self
            .server_starts()
            .into_iter()
            .filter_map(|start| start.config);
        let limits = configs.map(|config| Duration::from_micros(config.sync_limit_us));
        limits.fold(RESPONSE_TIMEOUT_MIN, Duration::max)
    }
}

/// The others must notice a server's absence, and the new epoch and the synchronization may each take
/// `initLimit`.
fn synchronization_time(starts: &[ServerStart]) -> Duration {
    let configs = starts.iter().filter_map(|start| start.config.as_ref());
    let times_us = configs.map(|config| config.sync_limit_us + 2 * config.init_limit_us);
    Duration::from_micros(times_us.max().unwrap_or(0))
}

fn describe_timeout(timeout: Duration) -> String {
    let total = format_ms(timeout.as_secs_f64() * 1e3);
    let start_s = START_TIMEOUT.as_secs();
    format!("{total} without progress ({start_s} s to start, syncLimit, and twice initLimit)")
}

/// Returns the sum of what a process has read and of its highest resident memory. It grows while a
/// server loads its data, and not while a server hangs or spins.
fn loaded_kib(pid: u32) -> u64 {
    let number = |file: &str, name: &str| {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
        let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    number("io", "rchar:").unwrap_or(0) / 1024 + number("status", "VmHWM:").unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{EffectiveConfig, VotingRole};

    #[test]
    fn timeout_follows_the_slowest_settings_and_is_named() {
        let start = |tick_ms: Option<u64>| ServerStart {
            t_us: 0,
            node: NodeId(1),
            membership: VotingRole::Voter,
            is_apache: false,
            config: tick_ms.map(EffectiveConfig::of_default_lab),
        };
        for (ticks_ms, limit_s) in [
            ([None, None], 30),
            ([Some(200), None], 35),
            ([Some(2_000), Some(200)], 80),
        ] {
            let timeout = START_TIMEOUT + synchronization_time(&ticks_ms.map(start));
            assert_eq!(timeout, Duration::from_secs(limit_s));
        }
        assert!(describe_timeout(Duration::from_secs(35)).starts_with("35"));
    }

    #[test]
    fn memory_of_a_running_process_counts_as_loaded() {
        assert!(loaded_kib(std::process::id()) > 0);
        assert_eq!(loaded_kib(u32::MAX), 0);
    }
}
