//! Ends a command before its data tree exhausts the memory of a container that it shares with a
//! server, because the kernel would then kill the server too.

use std::sync::Once;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use zkd::error::ExitStatus;
use zkd_runtime::status::ProcessStatus;

use super::super::print_stderr;

/// Interval at which the process's size is checked. A tree grows by a few MiB in that time.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Other processes that use less than this many bytes are not a server.
const SERVER_BYTES_MIN: u64 = 4 << 20;

static IS_RELEASED: AtomicBool = AtomicBool::new(false);

/// Starts the check, which lasts until [`release_memory_guard`] or the end of the process.
pub(in crate::command) fn guard_memory() {
    static START: Once = Once::new();
    START.call_once(|| {
        let Some((limit, others)) = ProcessStatus::container_limit_and_use_by_others() else {
            return;
        };
        let Some(budget) = budget(limit, others) else {
            return;
        };

        // The command also works without the check, so a failure to start the thread is ignored.
        let _ = thread::Builder::new().spawn(move || {
            while ProcessStatus::anonymous_bytes() <= budget {
                thread::sleep(CHECK_INTERVAL);
            }
            if IS_RELEASED.load(Relaxed) {
                return;
            }

            let [limit, others, budget] = [limit, others, budget].map(|bytes| bytes >> 20);
            print_stderr(&format!(
                "error: not enough memory in this container: its limit is {limit} MiB, other \
                 processes use {others} MiB, and this command needs more than the {budget} MiB \
                 that can be spared. It needs about as much as the server, so raise the limit to \
                 at least {} MiB, or run it in another container or on a copy of the files",
                (others + others.max(budget)) * 5 / 4
            ));
            std::process::exit(ExitStatus::Failure.code().into());
        });
    });
}

/// Keeps the check from ending the process, for work that must not stop halfway.
pub(in crate::command) fn release_memory_guard() {
    IS_RELEASED.store(true, Relaxed);
}

/// Returns the bytes that this process may use, or `None` if it has the container to itself.
fn budget(limit: u64, others: u64) -> Option<u64> {
    let free = limit.saturating_sub(others);
    (others >= SERVER_BYTES_MIN).then(|| free.saturating_sub(limit / 10).max(free / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_is_left_only_beside_other_processes() {
        assert_eq!(budget(1000 << 20, 600 << 20), Some(300 << 20));
        assert_eq!(budget(1000 << 20, 960 << 20), Some(20 << 20));
        assert_eq!(budget(1000 << 20, 1 << 20), None);
    }
}
