//! Logs and ignores the signals that have no meaning for zkd and would otherwise end it.
//!
//! Runbooks send SIGQUIT to a JVM for a thread dump, typically while the server is slow to start or
//! to respond. A thread of its own therefore takes these signals from the start of the process.

use std::thread;

use nix::sys::signal::{SigSet, Signal};
use zkd_proto::log;

/// With SIGXFSZ blocked, a write beyond the file size limit fails and is reported as a disk error.
const SIGNALS: [Signal; 9] = [
    Signal::SIGQUIT,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGVTALRM,
    Signal::SIGPROF,
    Signal::SIGIO,
    Signal::SIGPWR,
    Signal::SIGXCPU,
    Signal::SIGXFSZ,
];

/// The blocked signals, which stay pending until [`Self::start_logging`] is called.
#[derive(Debug)]
pub struct IgnoredSignals(SigSet);

impl IgnoredSignals {
    /// Blocks the signals. Call this before any other thread starts, which then inherits the mask.
    #[must_use]
    pub fn block() -> Self {
        let signals = SigSet::from_iter(SIGNALS);
        signals.thread_block().expect("the signals are valid");
        Self(signals)
    }

    /// Starts the thread that logs each of the signals.
    pub fn start_logging(self) {
        let builder = thread::Builder::new().name("signals".to_owned());
        let started = builder.spawn(move || {
            while let Ok(signal) = self.0.wait() {
                log::warn!(
                    "ignoring {signal}: zkd has no thread or heap dump. For diagnosis, use `zkd \
                     status`, `zkd top` or mntr; to stop the server, send SIGTERM"
                );
            }
        });
        if let Err(error) = started {
            log::warn!(%error, "failed to start the signal thread; ignored signals are not logged");
        }
    }
}
