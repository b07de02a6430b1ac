//! Interception of server system calls: the kernel blocks each call until a supervisor thread
//! responds.
//!
//! `disk` handles fsync and write calls, and `clock_skew` handles waits with an absolute deadline.
//! This module receives the calls (see `seccomp`) and reads their arguments from the calling
//! process.

pub mod seccomp;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::libc;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use zkd_proto::log;

use self::seccomp::PendingSyscall;

/// Maximum length of a path, in bytes.
const PATH_MAX: usize = libc::PATH_MAX as usize;

/// Passes each intercepted call to `handle`, until all processes that use the filter have exited.
pub(crate) fn handle_calls_until_exit(listener: &OwnedFd, mut handle: impl FnMut(PendingSyscall)) {
    loop {
        match wait_for_intercepted_call(listener, PollFlags::POLLIN, None) {
            Ok(WaitOutcome::Called) => {}
            Ok(WaitOutcome::Over | WaitOutcome::TimedOut) => return,
            Err(error) => {
                return log::error!(%error, "stopped intercepting a server's system calls");
            }
        }
        match seccomp::receive(listener) {
            Ok(pending) => handle(pending),
            // The caller was killed during its call.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                return log::error!(%error, "stopped intercepting a server's system calls");
            }
        }
    }
}

/// Returns the `/proc` path of a file descriptor of another process.
#[must_use]
pub(crate) fn fd_path(thread: u32, fd: RawFd) -> PathBuf {
    format!("/proc/{thread}/fd/{fd}").into()
}

/// Reads a `u64` from the memory of another process.
///
/// # Errors
/// Fails if the memory cannot be read.
pub(crate) fn read_u64(thread: u32, address: u64) -> io::Result<u64> {
    let mut word = [0; 8];
    File::open(format!("/proc/{thread}/mem"))?.read_exact_at(&mut word, address)?;
    Ok(u64::from_ne_bytes(word))
}

/// Reads a path from the memory of another process and makes it absolute. A relative path is
/// resolved against `dir`, as in `openat`.
///
/// # Errors
/// Fails if the memory or the directory cannot be read.
pub(crate) fn read_path(thread: u32, dir: RawFd, address: u64) -> io::Result<PathBuf> {
    let memory = File::open(format!("/proc/{thread}/mem"))?;
    let mut path = Vec::new();
    let mut chunk = [0; 256];
    while path.len() < PATH_MAX {
        // The read may be short, because the memory after the path may be unmapped.
        let count = memory.read_at(&mut chunk, address + path.len() as u64)?;
        let end = chunk[..count].iter().position(|byte| *byte == 0);
        path.extend_from_slice(&chunk[..end.unwrap_or(count)]);
        if end.is_some() || count == 0 {
            break;
        }
    }
    let path = PathBuf::from(std::ffi::OsString::from_vec(path));
    let base = if dir == libc::AT_FDCWD {
        format!("/proc/{thread}/cwd").into()
    } else {
        fd_path(thread, dir)
    };
    if path.is_absolute() {
        return Ok(path);
    }
    Ok(fs::read_link(base)?.join(path))
}

/// Returns the path of the file that another process has mapped at an address.
///
/// # Errors
/// Fails if no file is mapped there.
pub(crate) fn mapped_file(thread: u32, address: u64) -> io::Result<PathBuf> {
    let maps = fs::read_to_string(format!("/proc/{thread}/maps"))?;
    let found = maps.lines().find_map(|line| {
        let (from, rest) = line.split_once('-')?;
        let (to, rest) = rest.split_once(' ')?;
        let bound = |text| u64::from_str_radix(text, 16).ok();
        let range = bound(from)?..bound(to)?;
        let path = rest.find('/').map(|begin| Path::new(&rest[begin..]));
        range.contains(&address).then_some(path)?
    });
    found
        .map(Path::to_owned)
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Reason why [`wait_for_intercepted_call`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// An intercepted call is waiting for a response.
    Called,
    /// All processes that use the filter have exited.
    Over,
    /// The timeout expired.
    TimedOut,
}

/// Waits until a call is intercepted, all processes that use the filter have exited, or the timeout
/// expires.
///
/// # Errors
/// Fails if `poll` fails.
pub(crate) fn wait_for_intercepted_call(
    listener: &OwnedFd,
    events: PollFlags,
    max_wait: Option<Duration>,
) -> io::Result<WaitOutcome> {
    let deadline = max_wait.map(|timeout| Instant::now() + timeout);
    loop {
        let left = deadline.map(|until| until.saturating_duration_since(Instant::now()));
        let mut fds = [PollFd::new(listener.as_fd(), events)];
        match ppoll(&mut fds, left.map(TimeSpec::from), None) {
            Ok(0) => return Ok(WaitOutcome::TimedOut),
            Ok(_) => {}
            Err(nix::errno::Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }

        let revents = fds[0].revents().unwrap_or(PollFlags::POLLERR);
        return Ok(if revents.contains(PollFlags::POLLIN) {
            WaitOutcome::Called
        } else {
            WaitOutcome::Over
        });
    }
}
