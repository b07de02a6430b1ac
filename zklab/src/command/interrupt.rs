//! Ctrl-C and the end of a CI job's time, for commands that have something to tell first.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};

use crate::failure::{Context, Exit, Failure};

/// Signals that come within this time are one.
const ONE: Duration = Duration::from_millis(500);

static HAS_COME: AtomicBool = AtomicBool::new(false);

/// From now on SIGINT and SIGTERM do not end this process, but one that comes later does. To be called before there are other
/// threads.
///
/// # Errors
/// If there can be no thread.
pub(super) fn listen() -> Result<(), Failure> {
    static ONCE: Once = Once::new();
    let mut result = Ok(());
    ONCE.call_once(|| result = start());
    result
}

fn start() -> Result<(), Failure> {
    let cannot = || "cannot install the Ctrl-C handler".to_owned();
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block().doing(cannot)?;
    thread::Builder::new()
        .spawn(move || {
            let mut first: Option<Instant> = None;
            while signals.wait().is_ok() {
                HAS_COME.store(true, Ordering::Relaxed);
                // Whoever ends a process often tells its group as well.
                if first.get_or_insert_with(Instant::now).elapsed() > ONE {
                    std::process::exit(Exit::Interrupted.code().into());
                }
            }
        })
        .doing(cannot)?;
    Ok(())
}

/// Whether somebody wants an end.
pub(super) fn has_come() -> bool {
    HAS_COME.load(Ordering::Relaxed)
}
