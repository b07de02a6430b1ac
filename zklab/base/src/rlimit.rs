//! Raises this process's open-file limit, and restores it for child processes.
//!
//! The default soft limit is 1024, for the sake of programs that use `select`; other programs are
//! expected to raise it themselves (systemd.exec(5), `LimitNOFILE`). A supervisor needs two
//! descriptors for every client that it forwards into a node's network namespace. Servers get the
//! limit that this process started with.

use std::io;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};

/// The soft and hard limits from before the soft limit was raised.
static ORIGINAL_LIMITS: OnceLock<(rlim_t, rlim_t)> = OnceLock::new();

/// Raises the soft open-file limit to the hard limit. Errors are ignored.
pub fn raise_open_files() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return;
    };
    if soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
        let _ = ORIGINAL_LIMITS.set((soft, hard));
    }
}

/// Restores the original limit in a child, between `fork` and `exec`. Makes only system calls.
///
/// # Errors
/// Fails if `setrlimit` fails.
pub fn restore(original: Option<(rlim_t, rlim_t)>) -> io::Result<()> {
    match original {
        Some((soft, hard)) => Ok(setrlimit(Resource::RLIMIT_NOFILE, soft, hard)?),
        None => Ok(()),
    }
}

/// Returns the original limits for [`restore`], if they were raised. Call this before the fork.
#[must_use]
pub fn original() -> Option<(rlim_t, rlim_t)> {
    ORIGINAL_LIMITS.get().copied()
}
