//! Disk faults: power loss, slow or failing fsyncs, full disks, and damaged files.
//!
//! A killed process loses no writes, because they are in the page cache. Only a power loss shows
//! whether a server fsyncs before it acknowledges. In labs with disk faults, the kernel therefore
//! passes every fsync of a server (and related calls, such as `O_DSYNC` writes) to a supervisor
//! thread. The thread performs the fsync, records what is now durable, and completes the call. This
//! is transparent to the server and slows down nothing else. `durable_state` tracks what is
//! durable, `interceptor` handles the calls, and `syscall` receives them.

mod bad_blocks;
pub mod damage;
mod data_files;
mod durable_state;
pub mod free_space;
mod interceptor;
pub(crate) mod older_copies;
mod power_loss;

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};
use std::{fmt, fs, io};

use nix::errno::Errno;
use nix::libc;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use zkd_proto::prng::Prng;
use zklab_base::error::LabError;

use self::bad_blocks::BadBlocks;
use self::durable_state::{DurableState, WRITE_BACK_DELAY};
pub use self::power_loss::PowerLossReport;
use crate::clock_skew::TimedWaitHandler;
use crate::syscall::seccomp::{self, FilterOptions};

/// Checks that this host supports disk faults.
///
/// # Errors
/// Fails if system calls cannot be intercepted.
pub fn check_host_support() -> Result<(), LabError> {
    let Err(error) = seccomp::check_support() else {
        return Ok(());
    };
    let failure = LabError::environment(format!(
        "disk faults are unavailable because system calls cannot be intercepted: {error}"
    ));
    Err(match error.raw_os_error() {
        Some(libc::EBUSY) => failure.hint(
            "another process already intercepts this shell's system calls, and Linux allows only \
             one; WSL with networkingMode=mirrored and some sandboxes do this",
        ),
        _ => failure.hint(
            "this needs seccomp user notification (Linux 5.5 or later), which \
            containers may block",
        ),
    })
}

/// Selects which disk operations of a server are intercepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InterceptMode {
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
pub struct DiskFaultConfig {
    /// Delay added to each fsync.
    pub slow: Duration,
    /// Every n-th fsync fails with EIO. 0 disables this.
    pub fail_every: u64,
    /// Writes that need new space fail with ENOSPC. Allocated space can still be overwritten.
    pub full: bool,
}

/// Fault-injecting disk of one node. Its state persists across restarts of the server process.
pub struct NodeDisk {
    mode: InterceptMode,
    inner: Mutex<DiskState>,
    interceptor: Mutex<Option<JoinHandle<()>>>,
    error_observer: OnceLock<Box<dyn Fn(Errno) + Send + Sync>>,
}

struct DiskState {
    durable: DurableState,
    faults: DiskFaultConfig,
    bad_blocks: BadBlocks,
    /// Number of fsyncs since the faults were last set.
    fsync_count: u64,
    /// A fault has made an fsync, read or write of the current process fail.
    has_injected_io_failure: bool,
    /// The observer has received an error of the current process and the current faults.
    has_reported_error: bool,
    /// Set if a call could not be tracked, which makes the durable state unknown.
    tracking_error: Option<String>,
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
    pub fn new(root: &Path, mode: InterceptMode) -> io::Result<Arc<Self>> {
        fs::create_dir_all(root)?;
        Ok(Arc::new(Self {
            mode,
            inner: Mutex::new(DiskState {
                durable: DurableState::new(root)?,
                faults: DiskFaultConfig::default(),
                bad_blocks: BadBlocks::default(),
                fsync_count: 0,
                has_injected_io_failure: false,
                has_reported_error: false,
                tracking_error: None,
            }),
            interceptor: Mutex::new(None),
            error_observer: OnceLock::new(),
        }))
    }

    /// Makes `command` pass its fsyncs (and reads and writes, if needed) to a new thread, which exits with
    /// the process.
    ///
    /// # Errors
    /// Fails if no file descriptor or thread is available.
    pub fn intercept(
        self: &Arc<Self>,
        command: &mut Command,
        waits: &Arc<TimedWaitHandler>,
    ) -> io::Result<()> {
        self.join_interceptor_thread();

        let options = {
            let mut inner = self.inner();
            inner.has_injected_io_failure = false;
            inner.has_reported_error = false;
            inner.durable.apply_dsync_writes()?;
            inner.bad_blocks.remove_deleted();

            // Writes show when the server rewrites a bad block, or data that a failed fsync lost.
            let reads = !inner.bad_blocks.is_empty();
            FilterOptions {
                syncs: true,
                writes: self.mode == InterceptMode::Writes
                    || reads
                    || inner.durable.has_lost_data(),
                reads,
            }
        };
        let socket = seccomp::install_filter_before_exec(command, options)?;

        let disk = Arc::clone(self);
        let waits = Arc::clone(waits);
        // Listen before the child exists: a child whose exec fails reports that with a write, which
        // is intercepted.
        let thread = std::thread::Builder::new()
            .name("disk".to_owned())
            .spawn(move || {
                if let Ok(listener) = seccomp::receive_listener(&socket) {
                    drop(socket);
                    disk.handle_intercepted_calls(&listener, options.writes, &waits);
                }
            })?;
        *self
            .interceptor
            .lock()
            .expect("the interceptor lock is not poisoned") = Some(thread);
        Ok(())
    }

    /// Makes reads of a byte range fail with EIO, from the server's next start on.
    fn add_bad_block(&self, path: &Path, range: Range<u64>) -> io::Result<()> {
        self.inner().bad_blocks.add(path, range)
    }

    /// Replaces the active disk faults.
    pub fn set_faults(&self, faults: DiskFaultConfig) {
        let mut inner = self.inner();
        (inner.faults, inner.fsync_count) = (faults, 0);
        inner.has_reported_error = false;
    }

    /// Passes the first injected error of each process and each change of the faults to `observer`,
    /// before the server receives that error. The first observer stays in place.
    pub(crate) fn observe_errors(&self, observer: impl Fn(Errno) + Send + Sync + 'static) {
        self.error_observer.get_or_init(|| Box::new(observer));
    }

    /// Records that a fault makes a call fail, and returns the error's number.
    fn inject_error(&self, error: Errno) -> i32 {
        let mut inner = self.inner();
        inner.has_injected_io_failure = true;
        let is_first = !std::mem::replace(&mut inner.has_reported_error, true);
        drop(inner);

        if is_first && let Some(observer) = self.error_observer.get() {
            observer(error);
        }
        error as i32
    }

    /// Returns true if a fault has made an fsync, read or write of the last process fail.
    #[must_use]
    pub(crate) fn has_injected_io_failure(&self) -> bool {
        self.inner().has_injected_io_failure
    }

    /// Marks all current files as durable. Call this after changing files while the server is down.
    ///
    /// # Errors
    /// Fails if the files cannot be read.
    pub(crate) fn mark_all_durable(&self) -> io::Result<()> {
        self.join_interceptor_thread();
        self.inner().durable.mark_all_durable()
    }

    /// Makes everything durable that the server has written so far, unless its fsync failed.
    pub(crate) fn write_back(&self) -> io::Result<()> {
        self.inner().durable.write_back(SystemTime::now())
    }

    /// Simulates a power loss, which takes a few milliseconds. The server process must have exited.
    ///
    /// # Errors
    /// Fails if the files cannot be modified or the durable state is unknown.
    pub(crate) fn cut_power(&self, torn: bool, seed: u64) -> Result<PowerLossReport, LabError> {
        self.join_interceptor_thread();
        let mut inner = self.inner();
        if let Some(reason) = &inner.tracking_error {
            return Err(LabError::environment(format!(
                "cannot determine which data was fsynced: {reason}"
            )));
        }
        let durable = &mut inner.durable;
        durable
            .write_back(SystemTime::now() - WRITE_BACK_DELAY)
            .and_then(|()| durable.cut_power(torn, &mut Prng::new(seed)))
            .map_err(|error| LabError::environment(format!("the power cut failed: {error}")))
    }

    /// Waits for the interceptor thread to finish the fsyncs of a process that has exited.
    fn join_interceptor_thread(&self) {
        let thread = self
            .interceptor
            .lock()
            .expect("the interceptor lock is not poisoned")
            .take();
        if let Some(thread) = thread {
            // If the thread panicked, it has already printed the reason.
            let _ = thread.join();
        }
    }

    fn inner(&self) -> MutexGuard<'_, DiskState> {
        self.inner
            .lock()
            .expect("the disk state lock is not poisoned")
    }
}
