//! Answering the calls that a server's process hands over: syncs are made in its place, writes let through or refused.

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

/// The kernel notes in steps of up to this length when a file was written.
const TICK: Duration = Duration::from_millis(11);
/// A file that is being opened is there after so many looks, or does not come.
const OPENING_LOOKS: u32 = 50;
/// Between two of them.
const OPENING_LOOK: Duration = Duration::from_micros(100);
/// Parts of a write that are added up.
const PARTS_MAX: u64 = 1024;

/// What a sync is about, as it began.
struct Target {
    /// Where it is made.
    file: File,
    /// What of it counts.
    seen: Vec<Seen>,
}

impl NodeDisk {
    /// Answers calls until nobody can make one any more. A sync that is slow must not hold up the writes of other
    /// threads, which may be to sockets: where writes are watched, syncs are answered beside them.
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
                // The other thread ends when this one does.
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

    /// Lets the kernel carry a write out, unless the disk is full.
    fn write(&self, listener: &OwnedFd, held: Held, write: Write) {
        let (full, has_lost) = {
            let inner = self.inner();
            (inner.orders.full, inner.ledger.has_lost())
        };
        let mut refused = false;
        // One that could not be understood is not refused.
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
        // Whoever was killed while it waited needs no answer.
        let _ = done;
    }

    /// A write that is a sync as well: the kernel carries out both.
    fn write_through(&self, listener: &OwnedFd, held: Held, write: Write) {
        let Ok(fails) = self.hold_up(listener) else {
            return;
        };
        if fails {
            self.inner().failed = true;
            // Whoever was killed while it waited needs no answer.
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

    /// A file is opened whose writes are syncs as well: all that it has in the end counts as durable.
    fn open_through(&self, listener: &OwnedFd, held: Held, dir: RawFd, path: u64) {
        let path = path_at(held.thread, dir, path);
        // Whoever was killed while it waited needs no answer.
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
        // Whoever was killed while it waited needs no answer.
        let _ = done;
    }

    fn is_blind(&self, error: &io::Error) {
        self.inner().blind = Some(format!("failed to track an fsync: {error}"));
    }

    /// Makes the sync in the place of the caller. The inner error is for the caller, the outer one says that the
    /// call could not be understood.
    fn carry_out(&self, listener: &OwnedFd, held: Held) -> io::Result<Result<(), i32>> {
        let target = self.target(held)?;
        // The number may name another process by now.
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
        // What is written from now on has another time than what is lost.
        sleep(TICK);
        Ok(Err(error.raw_os_error().unwrap_or(libc::EIO)))
    }

    /// What a sync is about.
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

    /// Waits as long as syncs are slow; whether this one is to fail.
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

    /// The file below the root that a write goes to, and where in it.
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
            // Each has an address and a length.
            Length::Parts { at, count } => (0..count.min(PARTS_MAX))
                .map(|part| word_at(held.thread, at + 16 * part + 8))
                .sum::<io::Result<u64>>()?,
        };
        Ok(Some((file, begin..begin.saturating_add(length))))
    }
}

/// Whether a write needs room that its file does not have yet.
fn lacks_room(file: &File, range: &Range<u64>) -> io::Result<bool> {
    if range.is_empty() {
        return Ok(false);
    }
    let about = file.metadata()?;
    let (has, block) = (about.blocks() * 512, about.blksize().max(1));
    let needs = about.len().div_ceil(block) * block;
    // Room that was asked for in advance is a hole to readers until it is written.
    let room = if has > needs { has } else { about.len() };
    if has >= needs && range.end <= room {
        return Ok(false);
    }
    // From the first hole on there is no room; behind the last byte there is always one.
    let begin = i64::try_from(range.start).unwrap_or(i64::MAX);
    let hole = lseek(file, begin, Whence::SeekHole);
    Ok(hole.map_or(true, |hole| u64::try_from(hole).unwrap_or(0) < range.end))
}

/// Where in a file the next write without a place of its own goes.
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
        assert!(lacks(5..13), "not even eight bytes");
        let all = nix::fcntl::FallocateFlags::empty();
        nix::fcntl::fallocate(&file, all, 0, 1 << 16).unwrap();
        assert!(!lacks(5..1 << 16));
        assert!(lacks(1 << 16..(1 << 16) + 1));
        file.set_len(1 << 20).unwrap();
        assert!(lacks(1 << 17..1 << 18), "a hole");
    }
}
