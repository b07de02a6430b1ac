//! Disk faults: power loss, slow or failing fsyncs, and full disks.
//!
//! A killed process loses no writes, because they are in the page cache. Only a power loss shows
//! whether a server fsyncs before it acknowledges. In labs with disk faults, the kernel therefore
//! passes every fsync of a server (and related calls, such as `O_DSYNC` writes) to a supervisor
//! thread. The thread performs the fsync, records what is now durable, and completes the call. This
//! is transparent to the server and slows down nothing else. `durable_state` tracks what is
//! durable, `interceptor` handles the calls, and `syscall` receives them.

mod cut;
mod flip;
mod keeper;
mod ledger;
pub mod room;

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::libc;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use zkd::prng::Prng;

pub use self::cut::CutReport;
pub use self::flip::{Flip, Flipped};
use self::ledger::Ledger;
use crate::calls::seccomp::{self, Wanted};
use crate::failure::Failure;
use crate::wall::Waits;

/// Checks that this host supports disk faults.
///
/// # Errors
/// Fails if system calls cannot be intercepted.
pub fn check() -> Result<(), Failure> {
    let Err(error) = seccomp::attempt() else {
        return Ok(());
    };
    let failure = Failure::environment(format!(
        "disk faults are unavailable because system calls cannot be intercepted: {error}"
    ));
    Err(match error.raw_os_error() {
        Some(libc::EBUSY) => failure.hint(
            "another process already intercepts this shell's system calls, and Linux allows only \
             one; WSL with networkingMode=mirrored and some sandboxes do this",
        ),
        _ => failure.hint(
            "this needs seccomp user notification (Linux 5.0 or later), which \
            containers may block",
        ),
    })
}

/// Selects which disk operations of a server are intercepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Watch {
    /// Nothing is intercepted.
    #[default]
    No,
    /// Only fsync and related calls are intercepted.
    Syncs,
    /// Writes are intercepted as well as fsyncs.
    Writes,
}

/// Disk faults to inject into a node's fsyncs and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Orders {
    /// Delay added to each fsync.
    pub slow: Duration,
    /// Every n-th fsync fails with EIO. 0 disables this.
    pub fail_every: u64,
    /// Writes that need new space fail with ENOSPC. Allocated space can still be overwritten.
    pub full: bool,
}

/// Fault-injecting disk of one node. Its state persists across restarts of the server process.
pub struct NodeDisk {
    watch: Watch,
    inner: Mutex<Inner>,
    keeper: Mutex<Option<JoinHandle<()>>>,
}

struct Inner {
    ledger: Ledger,
    orders: Orders,
    /// Number of fsyncs since the faults were last set.
    count: u64,
    /// An fsync or write of the current process has failed, so the process may exit.
    failed: bool,
    /// Set if a call could not be tracked, which makes the durable state unknown.
    blind: Option<String>,
}

impl fmt::Debug for NodeDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeDisk").finish_non_exhaustive()
    }
}

impl NodeDisk {
    /// Creates the disk for the directory `root`, creating it if necessary. Existing files count as
    /// durable.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read.
    pub fn new(root: &Path, watch: Watch) -> io::Result<Arc<Self>> {
        fs::create_dir_all(root)?;
        Ok(Arc::new(Self {
            watch,
            inner: Mutex::new(Inner {
                ledger: Ledger::new(root)?,
                orders: Orders::default(),
                count: 0,
                failed: false,
                blind: None,
            }),
            keeper: Mutex::new(None),
        }))
    }

    /// Makes `command` pass its fsyncs (and writes, if needed) to a new thread, which exits with
    /// the process.
    ///
    /// # Errors
    /// Fails if no file descriptor or thread is available.
    pub fn trap(self: &Arc<Self>, command: &mut Command, waits: &Arc<Waits>) -> io::Result<()> {
        self.join();
        let writes = {
            let mut inner = self.inner();
            inner.failed = false;
            inner.ledger.settle()?;
            // Intercept writes to notice when the server rewrites data that a failed fsync lost.
            self.watch == Watch::Writes || inner.ledger.has_lost()
        };
        let wanted = Wanted {
            syncs: true,
            writes,
        };
        let socket = seccomp::trap(command, wanted)?;
        let (disk, waits) = (Arc::clone(self), Arc::clone(waits));
        // Listen before the child exists: a child whose exec fails reports that with a write, which
        // is intercepted.
        let thread = std::thread::Builder::new()
            .name("disk".to_owned())
            .spawn(move || {
                if let Ok(listener) = seccomp::listener(&socket) {
                    drop(socket);
                    disk.serve(&listener, writes, &waits);
                }
            })?;
        *self.keeper.lock().expect("the interceptor lock is not poisoned") = Some(thread);
        Ok(())
    }

    /// Replaces the active disk faults.
    pub fn order(&self, orders: Orders) {
        let mut inner = self.inner();
        (inner.orders, inner.count) = (orders, 0);
    }

    /// Returns true if an fsync or write of the current process has failed, in which case the
    /// server is allowed to exit.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.inner().failed
    }

    /// Marks all current files as durable. Call this after changing files while the server is down.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    pub fn take_stock(&self) -> io::Result<()> {
        self.join();
        self.inner().ledger.take_stock()
    }

    /// Simulates a power loss, which takes a few milliseconds. The server process must have exited.
    ///
    /// # Errors
    /// Fails if the files cannot be modified or the durable state is unknown.
    pub fn cut(&self, torn: bool, seed: u64) -> Result<CutReport, Failure> {
        self.join();
        let mut inner = self.inner();
        if let Some(why) = &inner.blind {
            return Err(Failure::environment(format!(
                "cannot determine which data was fsynced: {why}"
            )));
        }
        inner
            .ledger
            .cut(torn, &mut Prng::new(seed))
            .map_err(|error| Failure::environment(format!("the power cut failed: {error}")))
    }

    /// Waits for the interceptor thread to finish the fsyncs of a process that has exited.
    fn join(&self) {
        let keeper = self.keeper.lock().expect("the interceptor lock is not poisoned").take();
        if let Some(keeper) = keeper {
            // If the thread panicked, it has already printed the reason.
            let _ = keeper.join();
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner
            .lock()
            .expect("the disk state lock is not poisoned")
    }
}
