//! Reopens the file to which stderr is redirected, after log rotation has renamed or removed it.
//!
//! Invariant: the path is checked before each line, under the writer's lock, so a line is never
//! split between two files. No signal is needed; SIGHUP would also force a reload of certificates.

use std::fs::{self, File, Metadata};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{io, thread};

use nix::fcntl::OFlag;
use nix::unistd::{dup2_stderr, dup2_stdout};

/// Time that logrotate gets to create the new file. It reports an error if the file exists already.
const CREATION_TIMEOUT: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Regular file to which stderr is redirected.
#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    /// The metadata of the open file.
    open: Metadata,
    /// True while the path cannot be opened. Lines then go to the old file without a delay.
    is_failing: bool,
    unreported_failure: Option<String>,
}

impl LogFile {
    /// Returns `None` unless stderr is a regular file that has a name.
    pub(super) fn of_stderr() -> Option<Self> {
        let file = Self {
            path: fs::read_link("/proc/self/fd/2").ok()?,
            open: fs::metadata("/proc/self/fd/2").ok()?,
            is_failing: false,
            unreported_failure: None,
        };
        (file.open.is_file() && file.is_at(&file.path)).then_some(file)
    }

    /// Redirects stderr to the file that now has the path, which is created if necessary.
    pub(super) fn reopen_if_rotated(&mut self) {
        if self.is_at(&self.path) {
            return;
        }

        let deadline = Instant::now() + CREATION_TIMEOUT;
        while !self.is_failing && Instant::now() < deadline {
            if self.reopen(false).is_ok() {
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }

        let error = self.reopen(true).err();
        if let Some(error) = error.as_ref().filter(|_| !self.is_failing) {
            self.unreported_failure = Some(format!(
                "failed to reopen the rotated log {}: {error}; writing to the old file until this \
                 user can write the new one",
                self.path.display()
            ));
        }
        self.is_failing = error.is_some();
    }

    /// Returns the message about a failure to reopen the file, once.
    pub(super) fn take_failure(&mut self) -> Option<String> {
        self.unreported_failure.take()
    }

    fn reopen(&mut self, may_create: bool) -> io::Result<()> {
        // Another user may be able to put a link or a FIFO into the directory.
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        let mut options = File::options();
        options.append(true).custom_flags(flags.bits());
        options.create(may_create).mode(self.open.mode() & 0o666);
        let file = options.open(&self.path)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }

        // An open stdout would keep the old file's disk space in use.
        if self.is_at("/proc/self/fd/1".as_ref()) {
            dup2_stdout(&file)?;
        }
        dup2_stderr(&file)?;
        self.open = metadata;
        Ok(())
    }

    /// Returns true if `path` names the open file.
    fn is_at(&self, path: &Path) -> bool {
        let id = |file: &Metadata| (file.dev(), file.ino());
        fs::metadata(path).is_ok_and(|file| id(&file) == id(&self.open))
    }
}
