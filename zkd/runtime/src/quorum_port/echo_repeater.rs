//! Answers a learner's heartbeats while the leader's event loop is in one long step.
//!
//! The driver divides its work into turns, but one transaction is applied at once: a multi can fire
//! millions of watches. The learners would take that silence for a failure, and elect another
//! leader. A thread therefore repeats the link's last echo.
//!
//! Invariants:
//! - An echo is repeated only for a heartbeat that has arrived, and while the process computes. A
//!   leader that is cut off or frozen stays silent, and so does one whose threads are all blocked.
//! - A repeated echo renews no lease and confirms no request. It only postpones the learner's
//!   suspicion, and `syncLimit` still ends a step that never does.

use std::os::fd::RawFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use zkd_proto::log;

use super::outbox::Outbox;
use crate::net::{WriteHalf, congestion};

/// Checks of a link per `leaderTimeoutMs`. A learner then waits for 3/8 of that time at most.
const CHECKS_PER_TIMEOUT: u32 = 4;
/// A process computes if it uses at least one of this many parts of a CPU. Its timers use far less.
const CPU_SHARE_DIVISOR: u32 = 20;

/// The sending side of a heartbeat link.
pub(super) struct EchoLink {
    /// The socket, which `write` keeps open.
    pub(super) socket: RawFd,
    /// The link's own task holds the lock until it has written whole packets.
    pub(super) write: Arc<Mutex<WriteHalf>>,
    pub(super) outbox: Arc<Outbox>,
}

/// The thread that repeats echoes. It starts with the first link.
pub(super) struct EchoRepeater {
    interval: Duration,
    /// The thread's runtime and the time of its start; `None` if it could not be started.
    thread: OnceLock<Option<(Handle, Instant)>>,
}

impl EchoRepeater {
    pub(super) fn new(leader_timeout: Duration) -> Self {
        Self {
            interval: leader_timeout / CHECKS_PER_TIMEOUT,
            thread: OnceLock::new(),
        }
    }

    /// Watches `link` until the returned set is dropped.
    pub(super) fn watch(&self, link: EchoLink) -> JoinSet<()> {
        let mut task = JoinSet::new();
        if !self.interval.is_zero()
            && let Some((runtime, started_at)) = self.thread.get_or_init(start_thread)
        {
            task.spawn_on(repeat_echoes(link, *started_at, self.interval), runtime);
        }
        task
    }
}

fn start_thread() -> Option<(Handle, Instant)> {
    let (sender, started) = std::sync::mpsc::channel();
    let run = move || {
        let runtime = Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime without I/O needs no resources");
        let _ = sender.send((runtime.handle().clone(), Instant::now()));
        runtime.block_on(std::future::pending::<()>());
    };

    let thread = std::thread::Builder::new().name("echoes".to_owned());
    if let Err(error) = thread.spawn(run) {
        log::warn!(%error, "failed to start a thread, so a long transaction can cause an election");
    }
    started.recv().ok()
}

/// All links count their checks from `origin`, so that they share the thread's wake-ups.
async fn repeat_echoes(link: EchoLink, origin: Instant, interval: Duration) {
    let mut checks = tokio::time::interval_at(origin, interval);
    checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut checked_at = Instant::now();
    let mut cpu_time = process_cpu_time();

    loop {
        checks.tick().await;
        let elapsed = std::mem::replace(&mut checked_at, Instant::now()).elapsed();
        let earlier_cpu_time = std::mem::replace(&mut cpu_time, process_cpu_time());
        let Some(info) = congestion::tcp_info(link.socket) else {
            continue;
        };

        let activity = LinkActivity {
            since_sent: Duration::from_millis(info.tcpi_last_data_sent.into()),
            since_received: Duration::from_millis(info.tcpi_last_data_recv.into()),
        };
        if activity.awaits_echo(interval) && is_computing(cpu_time - earlier_cpu_time, elapsed) {
            let mut write = link.write.lock().await;
            if let Some(echo) = link.outbox.last_heartbeat() {
                // The link's own task reports a failed socket.
                let _ = write.send(&echo).await;
            }
        }
    }
}

/// The time since data last crossed a link's socket, as the kernel has seen it.
struct LinkActivity {
    since_sent: Duration,
    since_received: Duration,
}

impl LinkActivity {
    /// Returns true if the learner has sent last. What the previous check has sent is a little
    /// younger than `interval`, and must not count as a recent response.
    fn awaits_echo(&self, interval: Duration) -> bool {
        self.since_received < self.since_sent && self.since_sent >= interval / 2
    }
}

fn is_computing(cpu_time: Duration, elapsed: Duration) -> bool {
    cpu_time >= elapsed / CPU_SHARE_DIVISOR
}

/// Counts all threads, because the event loop may wait for a client thread's long read of the tree.
fn process_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID);
    time.expect("Linux always has this clock").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unanswered_heartbeat_awaits_an_echo() {
        for (sent_ms, received_ms, awaits_echo) in [
            (200, 0, true),
            (199, 0, false),
            (900, 899, true),
            (900, 900, false),
        ] {
            let activity = LinkActivity {
                since_sent: Duration::from_millis(sent_ms),
                since_received: Duration::from_millis(received_ms),
            };
            let found = activity.awaits_echo(Duration::from_millis(400));
            assert_eq!(found, awaits_echo, "{sent_ms} {received_ms}");
        }
    }

    #[test]
    fn blocked_or_frozen_process_does_not_compute() {
        for (cpu_ms, elapsed_ms, expected) in [(20, 400, true), (19, 400, false), (99, 2000, false)]
        {
            let [cpu_time, elapsed] = [cpu_ms, elapsed_ms].map(Duration::from_millis);
            assert_eq!(is_computing(cpu_time, elapsed), expected);
        }
    }
}
