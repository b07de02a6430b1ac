//! Logs pauses of this process: stopped, swapped out or starved of CPU (`jvm.pause.monitor`).
//!
//! zkd has no garbage collector, but an overloaded host affects clients like a GC pause.
//! Counterpart: `JvmPauseMonitor`.

use std::time::{Duration, Instant};

use zkd_config::ThrottleConfig;
use zkd_proto::log;

/// Spawns the pause monitor if it is enabled. It runs on the driver's thread, whose pauses matter
/// most.
pub(crate) fn spawn_monitor(config: &ThrottleConfig) {
    if !config.pause_monitor {
        return;
    }

    let sleep = Duration::from_millis(config.pause_sleep_ms);
    let info_ms = config.pause_info_ms;
    let warn_ms = config.pause_warn_ms;
    tokio::spawn(async move {
        loop {
            let begin = Instant::now();
            tokio::time::sleep(sleep).await;
            let over = begin.elapsed().saturating_sub(sleep);
            let paused_ms = u64::try_from(over.as_millis()).unwrap_or(u64::MAX);

            if paused_ms > warn_ms {
                log::warn!(
                    paused_ms,
                    "Detected pause in JVM or host machine: this process was stalled \
                     (jvm.pause.monitor)"
                );
            } else if paused_ms > info_ms {
                log::info!(
                    paused_ms,
                    "Detected pause in JVM or host machine: this process was stalled \
                     (jvm.pause.monitor)"
                );
            }
        }
    });
}
