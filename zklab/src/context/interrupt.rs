//! Handles SIGINT and SIGTERM (Ctrl-C or a CI timeout) for commands that must report before they
//! exit.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};
use zklab_base::error::{ErrorContext, Exit, LabError};

/// Signals within this time of the first count as the same request.
const DEBOUNCE: Duration = Duration::from_millis(500);

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Makes the first SIGINT or SIGTERM only set a flag; a later one exits the process. Must be called
/// before any other thread starts.
///
/// # Errors
/// Fails if the signal thread cannot be started.
pub(crate) fn install_signal_handler() -> Result<(), LabError> {
    static ONCE: Once = Once::new();
    let mut result = Ok(());
    ONCE.call_once(|| result = start());
    result
}

fn start() -> Result<(), LabError> {
    let cannot = || "cannot install the Ctrl-C handler".to_owned();
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block().doing(cannot)?;
    thread::Builder::new()
        .spawn(move || {
            let mut first: Option<Instant> = None;
            while signals.wait().is_ok() {
                INTERRUPTED.store(true, Ordering::Relaxed);
                // A signal often arrives twice: sent to the process and to its group.
                if first.get_or_insert_with(Instant::now).elapsed() > DEBOUNCE {
                    std::process::exit(Exit::Interrupted.code().into());
                }
            }
        })
        .doing(cannot)?;
    Ok(())
}

/// Returns true if SIGINT or SIGTERM has been received.
pub(crate) fn is_requested() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}
