//! Power cuts and bad disks: what of a node's files would survive, and syncs that are slow or fail.
//!
//! A process that is killed loses nothing that it wrote: the kernel has it. Only a power cut shows whether a server
//! syncs before it promises. So in labs that ask for it, every sync of a server (`fsync` and its like, whatever is written
//! with `O_DSYNC`) is held up by the kernel and handed to a thread of the supervisor, which makes the sync itself, notes
//! what is durable from then on, and answers the call. Nothing else is slowed down, and the server notices nothing. See
//! `ledger` for what is durable, `keeper` for how calls are answered, `calls` for how they come.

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

/// Whether this machine can watch disks.
///
/// # Errors
/// If system calls are not handed over here.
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

/// What of a server's disk is watched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Watch {
    /// Nothing.
    #[default]
    No,
    /// Its syncs.
    Syncs,
    /// And its writes.
    Writes,
}

/// How syncs and writes go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Orders {
    /// Each takes this much longer.
    pub slow: Duration,
    /// Every so many fails with EIO; 0 is none.
    pub fail_every: u64,
    /// Writes that need room fail with ENOSPC; what has room already can be written over.
    pub full: bool,
}

/// The disk of one node, over all lives of its process.
pub struct NodeDisk {
    watch: Watch,
    inner: Mutex<Inner>,
    keeper: Mutex<Option<JoinHandle<()>>>,
}

struct Inner {
    ledger: Ledger,
    orders: Orders,
    /// Syncs since the orders were given.
    count: u64,
    /// The process was told that a sync or a write failed, and may have to end.
    failed: bool,
    /// Why nothing can be said of what is durable.
    blind: Option<String>,
}

impl fmt::Debug for NodeDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeDisk").finish_non_exhaustive()
    }
}

impl NodeDisk {
    /// The disk below `root`, which is made if it is missing; what is there is durable.
    ///
    /// # Errors
    /// What the operating system says.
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

    /// Lets `command` hand its syncs (and writes) over to a thread, which ends with the process.
    ///
    /// # Errors
    /// If there are no more descriptors or threads.
    pub fn trap(self: &Arc<Self>, command: &mut Command, waits: &Arc<Waits>) -> io::Result<()> {
        self.join();
        let writes = {
            let mut inner = self.inner();
            inner.failed = false;
            inner.ledger.settle()?;
            // Who writes again what a failed sync has lost is to have it.
            self.watch == Watch::Writes || inner.ledger.has_lost()
        };
        let wanted = Wanted {
            syncs: true,
            writes,
        };
        let socket = seccomp::trap(command, wanted)?;
        let (disk, waits) = (Arc::clone(self), Arc::clone(waits));
        // It listens before there is a child: one that cannot become the server writes why, and that is a write.
        let thread = std::thread::Builder::new()
            .name("disk".to_owned())
            .spawn(move || {
                if let Ok(listener) = seccomp::listener(&socket) {
                    drop(socket);
                    disk.serve(&listener, writes, &waits);
                }
            })?;
        *self.keeper.lock().expect("nobody panics with it") = Some(thread);
        Ok(())
    }

    /// How syncs go from now on.
    pub fn order(&self, orders: Orders) {
        let mut inner = self.inner();
        (inner.orders, inner.count) = (orders, 0);
    }

    /// Whether the process was told that a sync or a write failed: a server may have to end then.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.inner().failed
    }

    /// Somebody else changed files while the process was down: they are durable as they are.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn take_stock(&self) -> io::Result<()> {
        self.join();
        self.inner().ledger.take_stock()
    }

    /// Cuts the power. The process must be gone. Takes some ms.
    ///
    /// # Errors
    /// If the files cannot be changed, or it is not known what is durable.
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

    /// Waits until every sync of a process that is gone has been seen to its end.
    fn join(&self) {
        let keeper = self.keeper.lock().expect("nobody panics with it").take();
        if let Some(keeper) = keeper {
            // A thread that panicked has said why.
            let _ = keeper.join();
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner
            .lock()
            .expect("nobody panics while holding the ledger")
    }
}
