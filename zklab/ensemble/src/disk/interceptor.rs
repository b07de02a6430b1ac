//! Handles a server's intercepted calls: performs fsyncs on its behalf, and allows or rejects
//! reads and writes.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc;
use nix::poll::PollFlags;
use nix::unistd::{Whence, lseek, syncfs};

use super::NodeDisk;
use super::durable_state::SyncCapture;
use crate::clock_skew::TimedWaitHandler;
use crate::syscall::seccomp::{
    self, PendingSyscall, ReadCall, Syscall, WriteCall, WriteLength, WriteOffset,
};
use crate::syscall::{
    WaitOutcome, fd_path, handle_calls_until_exit, mapped_file, read_path, read_u64,
    wait_for_intercepted_call,
};

/// Upper bound for the granularity of file modification times.
const MTIME_GRANULARITY: Duration = Duration::from_millis(11);
/// Number of times to check whether a file that is being opened exists yet.
const OPEN_POLL_ATTEMPTS: u32 = 50;
/// Delay between two such checks.
const OPEN_POLL_INTERVAL: Duration = Duration::from_micros(100);
/// Interval at which a delayed fsync checks whether its fault has been healed.
const HEAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of `iovec` entries that count toward the length of a write.
const IOVECS_MAX: u64 = 1024;

/// Target of an fsync, with its state at the start of the call.
struct FsyncTarget {
    /// File to fsync.
    file: File,
    /// State that becomes durable if the fsync succeeds.
    captures: Vec<SyncCapture>,
}

impl NodeDisk {
    /// Handles calls until all processes that use the filter have exited.
    ///
    /// If writes are intercepted, fsyncs are handled on a second thread, so that a slow fsync does
    /// not block other threads' writes, which may be to sockets.
    pub(super) fn handle_intercepted_calls(
        &self,
        listener: &OwnedFd,
        writes: bool,
        waits: &TimedWaitHandler,
    ) {
        let (sender, syncs) = mpsc::channel();
        std::thread::scope(|scope| {
            if !writes {
                return handle_calls_until_exit(listener, |pending| match pending.call {
                    Syscall::Wait(wait) => waits.handle(scope, listener, pending, wait),
                    _ => self.handle_durable_call(listener, pending),
                });
            }

            scope.spawn(move || {
                for pending in syncs {
                    self.handle_durable_call(listener, pending);
                }
            });
            handle_calls_until_exit(listener, |pending| match pending.call {
                Syscall::Wait(wait) => waits.handle(scope, listener, pending, wait),
                Syscall::Write(write) if !write.through => {
                    self.handle_write(listener, pending, write)
                }
                Syscall::Read(read) => self.handle_read(listener, pending, read),
                // The fsync thread exits once the sender is dropped.
                _ => drop(sender.send(pending)),
            });
            drop(sender);
        });
    }

    fn handle_durable_call(&self, listener: &OwnedFd, pending: PendingSyscall) {
        match pending.call {
            Syscall::Write(write) => self.handle_dsync_write(listener, pending, write),
            Syscall::OpenThrough { dir, path } => {
                self.handle_dsync_open(listener, pending, dir, path)
            }
            _ => self.handle_fsync(listener, pending),
        }
    }

    /// Lets the kernel execute a read, or fails it with EIO if it reaches a bad block.
    fn handle_read(&self, listener: &OwnedFd, pending: PendingSyscall, call: ReadCall) {
        // A read whose source cannot be determined is allowed.
        let result = if self.is_unreadable(pending, call).unwrap_or(false) {
            let error = self.inject_error(Errno::EIO);
            seccomp::complete_without_executing(listener, pending, Err(error))
        } else {
            seccomp::let_kernel_execute(listener, pending)
        };
        // Ignore errors: a caller that was killed needs no response.
        let _ = result;
    }

    fn is_unreadable(&self, pending: PendingSyscall, call: ReadCall) -> io::Result<bool> {
        let file = fs::metadata(fd_path(pending.thread, call.fd))?;
        if !self.inner().bad_blocks.has_file(&file) {
            return Ok(false);
        }

        let begin = match call.offset {
            Some(offset) => offset,
            None => FdInfo::read(pending.thread, call.fd)?.position,
        };
        let end = begin.saturating_add(total_length(pending.thread, call.length)?);
        Ok(self.inner().bad_blocks.is_unreadable(&file, &(begin..end)))
    }

    /// Lets the kernel execute a write, or fails it with ENOSPC if the disk is full.
    fn handle_write(&self, listener: &OwnedFd, pending: PendingSyscall, call: WriteCall) {
        let (full, may_repair) = {
            let inner = self.inner();
            let may_repair = inner.durable.has_lost_data() || !inner.bad_blocks.is_empty();
            (inner.faults.full, may_repair)
        };
        let mut rejected = false;
        // A write whose target cannot be determined is allowed.
        if (full || may_repair)
            && let Ok(Some((file, range))) = self.write_target(pending, call)
        {
            rejected = full && needs_allocation(&file, &range).unwrap_or(false);
            if !rejected && let Ok(metadata) = file.metadata() {
                let mut inner = self.inner();
                inner.durable.record_write(metadata.ino(), &range);
                inner.bad_blocks.record_write(&metadata, &range);
            }
        }
        let result = if rejected {
            let error = self.inject_error(Errno::ENOSPC);
            seccomp::complete_without_executing(listener, pending, Err(error))
        } else {
            seccomp::let_kernel_execute(listener, pending)
        };
        // Ignore errors: a caller that was killed needs no response.
        let _ = result;
    }

    /// Handles a write with `RWF_DSYNC` or `RWF_SYNC`. The kernel performs both the write and the
    /// flush.
    fn handle_dsync_write(&self, listener: &OwnedFd, pending: PendingSyscall, write: WriteCall) {
        let Ok(fails) = self.delay_fsync_and_decide_failure(listener, Instant::now()) else {
            return;
        };
        if fails {
            let error = self.inject_error(Errno::EIO);
            // Ignore errors: a caller that was killed needs no response.
            let _ = seccomp::complete_without_executing(listener, pending, Err(error));
            return;
        }
        match self.write_target(pending, write) {
            Ok(Some((file, range))) => {
                if let Ok(metadata) = file.metadata() {
                    let durable = &mut self.inner().durable;
                    durable.record_write(metadata.ino(), &range);
                    durable.record_dsync_write(metadata.ino(), range);
                }
            }
            Ok(None) => {}
            Err(error) => self.set_tracking_error(&error),
        }
        self.handle_write(listener, pending, write);
    }

    /// Handles an open with `O_DSYNC`. The file's entire final contents count as durable.
    fn handle_dsync_open(
        &self,
        listener: &OwnedFd,
        pending: PendingSyscall,
        dir: RawFd,
        path: u64,
    ) {
        let path = read_path(pending.thread, dir, path);
        // Ignore errors: a caller that was killed needs no response.
        let _ = seccomp::let_kernel_execute(listener, pending);

        let Ok(path) = path else { return };
        if !path.starts_with(&self.inner().durable.root) {
            return;
        }

        for _ in 0..OPEN_POLL_ATTEMPTS {
            if let Ok(metadata) = fs::metadata(&path) {
                if metadata.is_file() {
                    let durable = &mut self.inner().durable;
                    durable.record_dsync_write(metadata.ino(), 0..u64::MAX);
                }
                return;
            }
            sleep(OPEN_POLL_INTERVAL);
        }
    }

    fn handle_fsync(&self, listener: &OwnedFd, pending: PendingSyscall) {
        let done = match self.perform_fsync(listener, pending) {
            Ok(result) => seccomp::complete_without_executing(listener, pending, result),
            Err(error) if seccomp::is_pending(listener, pending) => {
                self.set_tracking_error(&error);
                seccomp::let_kernel_execute(listener, pending)
            }
            Err(_) => return,
        };
        // Ignore errors: a caller that was killed needs no response.
        let _ = done;
    }

    fn set_tracking_error(&self, error: &io::Error) {
        self.inner().tracking_error = Some(format!("failed to track an fsync: {error}"));
    }

    /// Performs the fsync on behalf of the caller. The inner result is returned to the caller; the
    /// outer error means that the call could not be tracked.
    fn perform_fsync(
        &self,
        listener: &OwnedFd,
        pending: PendingSyscall,
    ) -> io::Result<Result<(), i32>> {
        // The capture counts toward the delay, because its time depends on the server's log format.
        let begin = Instant::now();
        let target = self.fsync_target(pending)?;
        // If the call is no longer pending, its thread id may belong to another process.
        if !seccomp::is_pending(listener, pending) {
            return Err(io::ErrorKind::NotFound.into());
        }

        let result = if self.delay_fsync_and_decide_failure(listener, begin)? {
            Err(io::Error::from_raw_os_error(self.inject_error(Errno::EIO)))
        } else {
            match pending.call {
                Syscall::SyncAll(_) => syncfs(&target.file).map_err(Into::into),
                Syscall::Sync(_) => target.file.sync_all(),
                _ => target.file.sync_data(),
            }
        };

        let Err(error) = result else {
            let durable = &mut self.inner().durable;
            for capture in target.captures {
                durable.record_fsync(capture);
            }
            return Ok(Ok(()));
        };

        for capture in target.captures {
            self.inner().durable.record_failed_fsync(capture);
        }
        // Ensure that any later write gets a different mtime than the lost data.
        sleep(MTIME_GRANULARITY);
        Ok(Err(error.raw_os_error().unwrap_or(libc::EIO)))
    }

    /// Opens the target of an fsync and captures its current state.
    fn fsync_target(&self, pending: PendingSyscall) -> io::Result<FsyncTarget> {
        let inner = self.inner();
        let durable = &inner.durable;
        let (file, path) = match pending.call {
            Syscall::SyncAll(fd) => {
                let root = File::open(&durable.root)?;
                let file = match fd {
                    Some(fd) => File::open(fd_path(pending.thread, fd))?,
                    None => root.try_clone()?,
                };
                let same_device = file.metadata()?.dev() == root.metadata()?.dev();
                let captures = if same_device {
                    durable.capture_all()?
                } else {
                    Vec::new()
                };
                return Ok(FsyncTarget { file, captures });
            }
            Syscall::Sync(fd) | Syscall::DataSync(fd) => {
                let link = fd_path(pending.thread, fd);
                (File::open(&link)?, fs::read_link(&link)?)
            }
            Syscall::SyncMap(at) => {
                let path = mapped_file(pending.thread, at)?;
                (File::open(&path)?, path)
            }
            Syscall::Read(_)
            | Syscall::Write(_)
            | Syscall::OpenThrough { .. }
            | Syscall::Wait(_) => {
                return Err(io::ErrorKind::InvalidInput.into());
            }
        };

        let captures = if path.starts_with(&durable.root) {
            vec![durable.capture_for_fsync(&file, &path)?]
        } else {
            Vec::new()
        };
        Ok(FsyncTarget { file, captures })
    }

    /// Applies the configured fsync delay from `begin` on. It ends early if the fault is healed. Returns true if
    /// this fsync must fail.
    fn delay_fsync_and_decide_failure(
        &self,
        listener: &OwnedFd,
        begin: Instant,
    ) -> io::Result<bool> {
        let fails = {
            let mut inner = self.inner();
            inner.fsync_count += 1;
            let faults = inner.faults;
            faults.fail_every > 0 && inner.fsync_count.is_multiple_of(faults.fail_every)
        };
        loop {
            let remaining = self.inner().faults.slow.saturating_sub(begin.elapsed());
            if remaining.is_zero() {
                return Ok(fails);
            }
            let timeout = Some(remaining.min(HEAL_POLL_INTERVAL));
            let outcome = wait_for_intercepted_call(listener, PollFlags::empty(), timeout)?;
            if matches!(outcome, WaitOutcome::Over) {
                return Err(io::ErrorKind::NotFound.into());
            }
        }
    }

    /// Returns the file and byte range of a write, or `None` if the file is outside the data
    /// directory.
    fn write_target(
        &self,
        pending: PendingSyscall,
        write: WriteCall,
    ) -> io::Result<Option<(File, Range<u64>)>> {
        let link = fd_path(pending.thread, write.fd);
        if !fs::read_link(&link)?.starts_with(&self.inner().durable.root) {
            return Ok(None);
        }
        let file = File::open(&link)?;
        let begin = match write.place {
            WriteOffset::At(at) => at,
            WriteOffset::Here => current_offset(&file, pending.thread, write.fd)?,
            WriteOffset::Pointed(at) => read_u64(pending.thread, at)?,
        };
        let length = total_length(pending.thread, write.length)?;
        Ok(Some((file, begin..begin.saturating_add(length))))
    }
}

/// Returns the number of bytes that a read or write transfers at most.
fn total_length(thread: u32, length: WriteLength) -> io::Result<u64> {
    match length {
        WriteLength::Bytes(length) => Ok(length),
        // Each `iovec` is an 8-byte address followed by an 8-byte length.
        WriteLength::Parts { at, count } => (0..count.min(IOVECS_MAX))
            .map(|part| read_u64(thread, at + 16 * part + 8))
            .sum(),
    }
}

/// Returns true if a write needs space that is not yet allocated to the file.
fn needs_allocation(file: &File, range: &Range<u64>) -> io::Result<bool> {
    if range.is_empty() {
        return Ok(false);
    }
    let metadata = file.metadata()?;
    let (allocated, block) = (metadata.blocks() * 512, metadata.blksize().max(1));
    let required = metadata.len().div_ceil(block) * block;
    // Space reserved with `fallocate` looks like a hole until it is written.
    let capacity = if allocated > required {
        allocated
    } else {
        metadata.len()
    };
    if allocated >= required && range.end <= capacity {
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
fn current_offset(file: &File, thread: u32, fd: RawFd) -> io::Result<u64> {
    let info = FdInfo::read(thread, fd)?;
    if info.appends {
        return Ok(file.metadata()?.len());
    }
    Ok(info.position)
}

/// State of another process's file descriptor.
struct FdInfo {
    position: u64,
    appends: bool,
}

impl FdInfo {
    fn read(thread: u32, fd: RawFd) -> io::Result<Self> {
        let info = fs::read_to_string(format!("/proc/{thread}/fdinfo/{fd}"))?;
        let number = |key: &str, radix| {
            let text = info.lines().find_map(|line| line.strip_prefix(key))?;
            u64::from_str_radix(text.trim(), radix).ok()
        };
        Ok(Self {
            position: number("pos:", 10).ok_or(io::ErrorKind::InvalidData)?,
            appends: number("flags:", 8).is_some_and(|flags| flags & libc::O_APPEND as u64 != 0),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn only_writes_outside_allocated_space_need_allocation() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"begun", 0).unwrap();
        file.sync_all().unwrap();
        let needs = |range: Range<u64>| needs_allocation(&file, &range).unwrap();
        assert!(!needs(0..5) && !needs(2..3) && !needs(7..7));
        assert!(needs(5..13), "even a small append needs space");
        let all = nix::fcntl::FallocateFlags::empty();
        nix::fcntl::fallocate(&file, all, 0, 1 << 16).unwrap();
        assert!(!needs(5..1 << 16));
        assert!(needs(1 << 16..(1 << 16) + 1));
        file.set_len(1 << 20).unwrap();
        assert!(needs(1 << 17..1 << 18), "a hole");
    }
}
