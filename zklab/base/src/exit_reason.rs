//! How a process has exited.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use nix::sys::signal::Signal;

/// Exit code or terminating signal of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExitReason {
    /// The exit code, if the process exited normally.
    pub code: Option<i32>,
    /// The signal that terminated the process, if any.
    pub signal: Option<i32>,
}

impl ExitReason {
    /// Returns true if the process chose to exit: it neither died of a signal, which a start script
    /// reports as a code above 128, nor of a Rust panic.
    #[must_use]
    pub fn is_orderly(self) -> bool {
        const PANIC_EXIT_CODE: i32 = 101;
        (self.code).is_some_and(|code| code <= 128 && code != PANIC_EXIT_CODE)
    }
}

impl From<ExitStatus> for ExitReason {
    fn from(status: ExitStatus) -> Self {
        Self {
            code: status.code(),
            signal: status.signal(),
        }
    }
}

impl std::fmt::Display for ExitReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exit code {code}"),
            (None, Some(number)) => match Signal::try_from(number) {
                Ok(signal) => f.write_str(signal.as_str()),
                Err(_) => write!(f, "signal {number}"),
            },
            (None, None) => f.write_str("unknown exit status"),
        }
    }
}
