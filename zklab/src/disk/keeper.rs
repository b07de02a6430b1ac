//! Handles a server's intercepted calls: performs fsyncs on its behalf, and allows or rejects
//! writes.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::Duration;

use nix::libc;
use nix::poll::PollFlags;
use nix::unistd::{Whence, lseek, syncfs};

use super::NodeDisk;
use super::ledger::Seen;
use crate::calls::seccomp::{self, Call, Held, Length, Place, Write};
use crate::calls::{Woken, link, mapped_at, path_at, take, wait, word_at};
use crate::wall::Waits;

/// Upper bound for the granularity of file modification times.
const TICK: Duration = Duration::from_millis(11);
/// Number of times to check whether a file that is being opened exists yet.
const OPENING_LOOKS: u32 = 50;
/// Delay between two such checks.
const OPENING_LOOK: Duration = Duration::from_micros(100);
/// Maximum number of `iovec` entries that count toward the length of a write.
const PARTS_MAX: u64 = 1024;

/// Target of an fsync, with its state at the start of the call.
struct Target {
    /// File to fsync.
    file: File,
    /// State that becomes durable if the fsync succeeds.
    seen: Vec<Seen>,
}

impl NodeDisk {
    /// Handles calls until all processes that use the filter have exited.
    ///
    /// If writes are intercepted, fsyncs are handled on a second thread, so that a slow fsync does
    /// not block other threads' writes, which may be to sockets.
    pub(super) fn serve(&self, listener: &OwnedFd, writes: bool, waits: &Waits) {
        let (pass, syncs) = mpsc::channel();
        std::thread::scope(|scope| {
            if !writes {
                return take(listener, |held| match held.call {
                    Call::Wait(wait) => waits.answer(scope, listener, held, wait),
                    _ => self.answer(listener, held),
                });
            }
            scope.spawn(move || {
                for held in syncs {
                    self.answer(listener, held);
                }
            });
            take(listener, |held| match held.call {
                Call::Wait(wait) => waits.answer(scope, listener, held, wait),
                Call::Write(write) if !write.through => self.write(listener, held, write),
                // The fsync thread exits once the sender is dropped.
                _ => drop(pass.send(held)),
            });
            drop(pass);
        });
    }

    fn answer(&self, listener: &OwnedFd, held: Held) {
        match held.call {
            Call::Write(write) => self.write_through(listener, held, write),
            Call::OpenThrough { dir, path } => self.open_through(listener, held, dir, path),
            _ => self.sync(listener, held),
        }
    }

    /// Lets the kernel execute a write, or fails it with ENOSPC if the disk is full.
    fn write(&self, listener: &OwnedFd, held: Held, write: Write) {
        let (full, has_lost) = {
            let inner = self.inner();
            (inner.orders.full, inner.ledger.has_lost())
        };
        let mut refused = false;
        // A write whose target cannot be determined is allowed.
        if (full || has_lost)
            && let Ok(Some((file, range))) = self.target_of(held, write)
        {
            refused = full && lacks_room(&file, &range).unwrap_or(false);
            if !refused && let Ok(about) = file.metadata() {
                self.inner().ledger.written(about.ino(), &range);
            }
        }
        let done = if refused {
            self.inner().failed = true;
            seccomp::answer(listener, held, Err(libc::ENOSPC))
        } else {
            seccomp::go_on(listener, held)
        };
        // Ignore errors: a caller that was killed needs no response.
        let _ = done;
    }

    /// Handles a write with `RWF_DSYNC` or `RWF_SYNC`. The kernel performs both the write and the
    /// flush.
    fn write_through(&self, listener: &OwnedFd, held: Held, write: Write) {
        let Ok(fails) = self.hold_up(listener) else {
            return;
        };
        if fails {
            self.inner().failed = true;
            // Ignore errors: a caller that was killed needs no response.
            let _ = seccomp::answer(listener, held, Err(libc::EIO));
            return;
        }
        match self.target_of(held, write) {
            Ok(Some((file, range))) => {
                if let Ok(about) = file.metadata() {
                    let ledger = &mut self.inner().ledger;
                    ledger.written(about.ino(), &range);
                    ledger.write_through(about.ino(), range);
                }
            }
            Ok(None) => {}
            Err(error) => self.is_blind(&error),
        }
        self.write(listener, held, write);
    }

    /// Handles an open with `O_DSYNC`. The file's entire final contents count as durable.
    fn open_through(&self, listener: &OwnedFd, held: Held, dir: RawFd, path: u64) {
        let path = path_at(held.thread, dir, path);
        // Ignore errors: a caller that was killed needs no response.
        let _ = seccomp::go_on(listener, held);
        let Ok(path) = path else { return };
        if !path.starts_with(&self.inner().ledger.root) {
            return;
        }
        for _ in 0..OPENING_LOOKS {
            if let Ok(about) = fs::metadata(&path) {
                if about.is_file() {
                    let ledger = &mut self.inner().ledger;
                    ledger.write_through(about.ino(), 0..u64::MAX);
                }
                return;
            }
            sleep(OPENING_LOOK);
        }
    }

    fn sync(&self, listener: &OwnedFd, held: Held) {
        let done = match self.carry_out(listener, held) {
            Ok(result) => seccomp::answer(listener, held, result),
            Err(error) if seccomp::still_waits(listener, held) => {
                self.is_blind(&error);
                seccomp::go_on(listener, held)
            }
            Err(_) => return,
        };
        // Ignore errors: a caller that was killed needs no response.
        let _ = done;
    }

    fn is_blind(&self, error: &io::Error) {
        self.inner().blind = Some(format!("failed to track an fsync: {error}"));
    }

    /// Performs the fsync on behalf of the caller. The inner result is returned to the caller; the
    /// outer error means that the call could not be tracked.
    fn carry_out(&self, listener: &OwnedFd, held: Held) -> io::Result<Result<(), i32>> {
        let target = self.target(held)?;
        // If the call is no longer pending, its thread id may belong to another process.
        if !seccomp::still_waits(listener, held) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let done = if self.hold_up(listener)? {
            Err(io::Error::from_raw_os_error(libc::EIO))
        } else {
            match held.call {
                Call::SyncAll(_) => syncfs(&target.file).map_err(Into::into),
                Call::Sync(_) => target.file.sync_all(),
                _ => target.file.sync_data(),
            }
        };
        let Err(error) = done else {
            let ledger = &mut self.inner().ledger;
            target.seen.into_iter().for_each(|seen| ledger.synced(seen));
            return Ok(Ok(()));
        };
        {
            let mut inner = self.inner();
            inner.failed = true;
            let failed = target.seen.into_iter();
            failed.for_each(|seen| inner.ledger.failed(seen));
        }
        // Ensure that any later write gets a different mtime than the lost data.
        sleep(TICK);
        Ok(Err(error.raw_os_error().unwrap_or(libc::EIO)))
    }

    /// Opens the target of an fsync and captures its current state.
    fn target(&self, held: Held) -> io::Result<Target> {
        let inner = self.inner();
        let ledger = &inner.ledger;
        let (file, path) = match held.call {
            Call::SyncAll(fd) => {
                let root = File::open(&ledger.root)?;
                let file = match fd {
                    Some(fd) => File::open(link(held.thread, fd))?,
                    None => root.try_clone()?,
                };
                let is_meant = file.metadata()?.dev() == root.metadata()?.dev();
                let seen = if is_meant {
                    ledger.look_at_all()?
                } else {
                    Vec::new()
                };
                return Ok(Target { file, seen });
            }
            Call::Sync(fd) | Call::DataSync(fd) => {
                let link = link(held.thread, fd);
                (File::open(&link)?, fs::read_link(&link)?)
            }
            Call::SyncMap(at) => {
                let path = mapped_at(held.thread, at)?;
                (File::open(&path)?, path)
            }
            Call::Write(_) | Call::OpenThrough { .. } | Call::Wait(_) => {
                return Err(io::ErrorKind::InvalidInput.into());
            }
        };
        let seen = if path.starts_with(&ledger.root) {
            vec![ledger.look(&file, &path)?]
        } else {
            Vec::new()
        };
        Ok(Target { file, seen })
    }

    /// Applies the configured fsync delay. Returns true if this fsync must fail.
    fn hold_up(&self, listener: &OwnedFd) -> io::Result<bool> {
        let (slow, fails) = {
            let mut inner = self.inner();
            inner.count += 1;
            let orders = inner.orders;
            let fails = orders.fail_every > 0 && inner.count.is_multiple_of(orders.fail_every);
            (orders.slow, fails)
        };
        if !slow.is_zero() && matches!(wait(listener, PollFlags::empty(), Some(slow))?, Woken::Over)
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(fails)
    }

    /// Returns the file and byte range of a write, or `None` if the file is outside the data
    /// directory.
    fn target_of(&self, held: Held, write: Write) -> io::Result<Option<(File, Range<u64>)>> {
        let link = link(held.thread, write.fd);
        if !fs::read_link(&link)?.starts_with(&self.inner().ledger.root) {
            return Ok(None);
        }
        let file = File::open(&link)?;
        let begin = match write.place {
            Place::At(at) => at,
            Place::Here => place_in(&file, held.thread, write.fd)?,
            Place::Pointed(at) => word_at(held.thread, at)?,
        };
        let length = match write.length {
            Length::Bytes(length) => length,
            // Each `iovec` is an 8-byte address followed by an 8-byte length.
            Length::Parts { at, count } => (0..count.min(PARTS_MAX))
                .map(|part| word_at(held.thread, at + 16 * part + 8))
                .sum::<io::Result<u64>>()?,
        };
        Ok(Some((file, begin..begin.saturating_add(length))))
    }
}

/// Returns true if a write needs space that is not yet allocated to the file.
fn lacks_room(file: &File, range: &Range<u64>) -> io::Result<bool> {
    if range.is_empty() {
        return Ok(false);
    }
    let about = file.metadata()?;
    let (has, block) = (about.blocks() * 512, about.blksize().max(1));
    let needs = about.len().div_ceil(block) * block;
    // Space reserved with `fallocate` looks like a hole until it is written.
    let room = if has > needs { has } else { about.len() };
    if has >= needs && range.end <= room {
        return Ok(false);
    }
    // A write needs new blocks if it reaches a hole. `SEEK_HOLE` also reports the end of the file
    // as a hole, which covers appends.
    let begin = i64::try_from(range.start).unwrap_or(i64::MAX);
    let hole = lseek(file, begin, Whence::SeekHole);
    Ok(hole.map_or(true, |hole| u64::try_from(hole).unwrap_or(0) < range.end))
}

/// Returns the offset of the next write on `fd`: the file position, or the end of the file with
/// `O_APPEND`.
fn place_in(file: &File, thread: u32, fd: RawFd) -> io::Result<u64> {
    let info = fs::read_to_string(format!("/proc/{thread}/fdinfo/{fd}"))?;
    let number = |key: &str, radix| {
        let text = info.lines().find_map(|line| line.strip_prefix(key))?;
        u64::from_str_radix(text.trim(), radix).ok()
    };
    let appends = number("flags:", 8).is_some_and(|flags| flags & libc::O_APPEND as u64 != 0);
    if appends {
        return Ok(file.metadata()?.len());
    }
    number("pos:", 10).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn there_is_room_where_some_was_made_before() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"begun", 0).unwrap();
        file.sync_all().unwrap();
        let lacks = |range: Range<u64>| lacks_room(&file, &range).unwrap();
        assert!(!lacks(0..5) && !lacks(2..3) && !lacks(7..7));
        assert!(lacks(5..13), "even a small append needs space");
        let all = nix::fcntl::FallocateFlags::empty();
        nix::fcntl::fallocate(&file, all, 0, 1 << 16).unwrap();
        assert!(!lacks(5..1 << 16));
        assert!(lacks(1 << 16..(1 << 16) + 1));
        file.set_len(1 << 20).unwrap();
        assert!(lacks(1 << 17..1 << 18), "a hole");
    }
}
