//! Defers SIGINT, SIGTERM and SIGHUP while a restore writes, so that it can remove its temporary
//! ACLs. A second signal ends the process at once.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use nix::sys::signal::{self, SigSet, Signal};

static IS_DEFERRED: AtomicBool = AtomicBool::new(false);
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Hands the signals to a thread. Call this before any other thread starts, which then inherits
/// the signal mask.
pub(super) fn install() {
    let mut signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
    // `nohup` and background jobs ignore signals, which a blocked signal would override.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    for signal in Signal::iterator().filter(|it| ignored.unwrap_or(0) >> (*it as i32 - 1) & 1 == 1)
    {
        signals.remove(signal);
    }
    let _ = signals.thread_block();
    let waiter = thread::Builder::new().spawn(move || {
        while let Ok(signal) = signals.wait() {
            if !IS_DEFERRED.load(Relaxed) || IS_REQUESTED.swap(true, Relaxed) {
                let _ = (signals.thread_unblock(), signal::raise(signal));
            }
        }
    });
    if waiter.is_err() {
        let _ = signals.thread_unblock();
    }
}

/// Makes the next signal set [`is_requested`] instead of ending the process.
pub(super) fn defer() {
    IS_DEFERRED.store(true, Relaxed);
}

pub(super) fn is_requested() -> bool {
    IS_REQUESTED.load(Relaxed)
}
