//! System calls of servers that are handed over: held up by the kernel until a thread of the supervisor has answered.
//!
//! `disk` answers those that make something durable, or write; `wall` those that wait for a time. Here is how they come
//! (`seccomp`), and what is read of the process that made them.

pub mod seccomp;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use self::seccomp::Held;

/// The longest path.
const PATH_MAX: usize = libc::PATH_MAX as usize;

/// Takes calls until nobody can make one any more.
pub fn take(listener: &OwnedFd, mut answer: impl FnMut(Held)) {
    loop {
        match wait(listener, PollFlags::POLLIN, None) {
            Ok(Woken::Called) => {}
            Ok(Woken::Over | Woken::TimedOut) => return,
            Err(error) => {
                return tracing::error!(%error, "stopped intercepting a server's system calls");
            }
        }
        match seccomp::next(listener) {
            Ok(held) => answer(held),
            // It was killed in the middle of its call.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                return tracing::error!(%error, "stopped intercepting a server's system calls");
            }
        }
    }
}

/// The way to a file that a process has open.
#[must_use]
pub fn link(thread: u32, fd: RawFd) -> PathBuf {
    format!("/proc/{thread}/fd/{fd}").into()
}

/// The number at an address of a process.
///
/// # Errors
/// If it cannot be read.
pub fn word_at(thread: u32, at: u64) -> io::Result<u64> {
    let mut word = [0; 8];
    File::open(format!("/proc/{thread}/mem"))?.read_exact_at(&mut word, at)?;
    Ok(u64::from_ne_bytes(word))
}

/// The path at an address of a process, from the root on.
///
/// # Errors
/// If it cannot be read.
pub fn path_at(thread: u32, dir: RawFd, at: u64) -> io::Result<PathBuf> {
    let memory = File::open(format!("/proc/{thread}/mem"))?;
    let mut path = Vec::new();
    let mut piece = [0; 256];
    while path.len() < PATH_MAX {
        // What lies behind the path may not be there.
        let count = memory.read_at(&mut piece, at + path.len() as u64)?;
        let end = piece[..count].iter().position(|byte| *byte == 0);
        path.extend_from_slice(&piece[..end.unwrap_or(count)]);
        if end.is_some() || count == 0 {
            break;
        }
    }
    let path = PathBuf::from(std::ffi::OsString::from_vec(path));
    let base = if dir == libc::AT_FDCWD {
        format!("/proc/{thread}/cwd").into()
    } else {
        link(thread, dir)
    };
    if path.is_absolute() {
        return Ok(path);
    }
    Ok(fs::read_link(base)?.join(path))
}

/// The file that a process has mapped at an address.
///
/// # Errors
/// If there is none.
pub fn mapped_at(thread: u32, at: u64) -> io::Result<PathBuf> {
    let maps = fs::read_to_string(format!("/proc/{thread}/maps"))?;
    let found = maps.lines().find_map(|line| {
        let (from, rest) = line.split_once('-')?;
        let (to, rest) = rest.split_once(' ')?;
        let bound = |text| u64::from_str_radix(text, 16).ok();
        let range = bound(from)?..bound(to)?;
        let path = rest.find('/').map(|begin| Path::new(&rest[begin..]));
        range.contains(&at).then_some(path)?
    });
    found
        .map(Path::to_owned)
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// What ended a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Woken {
    /// Somebody waits for an answer.
    Called,
    /// All who could are gone.
    Over,
    /// Time.
    TimedOut,
}

/// Waits for a call, for the end of all who could make one, or for some time.
///
/// # Errors
/// What the kernel says.
pub fn wait(
    listener: &OwnedFd,
    wanted: PollFlags,
    patience: Option<Duration>,
) -> io::Result<Woken> {
    let until = patience.map(|patience| Instant::now() + patience);
    loop {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let timeout = left.map_or(PollTimeout::NONE, |left| {
            // Rounded up: a wait must not be shorter than asked.
            PollTimeout::try_from(left.as_millis() + u128::from(!left.is_zero()))
                .unwrap_or(PollTimeout::MAX)
        });
        let mut fds = [PollFd::new(listener.as_fd(), wanted)];
        match poll(&mut fds, timeout) {
            Ok(0) => return Ok(Woken::TimedOut),
            Ok(_) => {}
            Err(nix::errno::Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        }
        let woken = fds[0].revents().unwrap_or(PollFlags::POLLERR);
        return Ok(if woken.contains(PollFlags::POLLIN) {
            Woken::Called
        } else {
            Woken::Over
        });
    }
}
