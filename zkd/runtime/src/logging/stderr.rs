//! Writer for stderr that does not block the server when the reader stalls.
//!
//! In a container, stderr is a pipe that holds 64 KiB. If its reader stops (a hung log driver, a
//! paused terminal), a plain write would block forever, and so would every client. Each chunk is
//! therefore written only if the pipe has space. A line that does not fit within a short timeout is
//! dropped and counted, and the count is logged once the reader resumes. Audit lines are never
//! dropped, so their writer blocks.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{SFlag, fstat};
use parking_lot::Mutex;

use super::log_file::LogFile;

/// Maximum size of an atomic pipe write (`PIPE_BUF`). A writable pipe accepts this much without
/// blocking.
const ATOMIC_PIPE_WRITE_MAX: usize = 4096;
/// How long to wait for a slow reader, in ms. After one timeout, writes do not wait until the
/// reader has caught up.
const WRITE_TIMEOUT_MS: u8 = 50;

/// Non-blocking stderr writer that counts the lines it drops.
#[derive(Debug)]
pub(super) struct NonBlockingStderr(Mutex<WriterState>);

#[derive(Debug, Default)]
struct WriterState {
    /// The stderr pipe, reopened in non-blocking mode. Setting `O_NONBLOCK` on the inherited
    /// descriptor would affect every process that shares it.
    nonblocking_pipe: Option<File>,
    /// The file to which stderr is redirected.
    file: Option<LogFile>,
    /// True while the reader is stalled. Writes then fail at once instead of waiting.
    is_reader_stalled: bool,
    /// True if the last line was truncated, so a newline must precede the next one.
    is_last_line_truncated: bool,
    /// Number of dropped lines that have not been reported yet.
    dropped: u64,
    /// Audit lines that wait for the last line of their transaction.
    audit_lines: Vec<u8>,
}

impl NonBlockingStderr {
    /// Creates a writer for this process's stderr.
    pub(super) fn new() -> Self {
        let is_pipe = fstat(io::stderr().as_fd())
            .is_ok_and(|stat| SFlag::from_bits_truncate(stat.st_mode).contains(SFlag::S_IFIFO));
        // A pipe owned by another user cannot be reopened. Polling before each write then suffices,
        // unless another writer fills the pipe in between.
        let mut options = File::options();
        options.write(true).custom_flags(OFlag::O_NONBLOCK.bits());
        Self(Mutex::new(WriterState {
            nonblocking_pipe: is_pipe
                .then(|| options.open("/proc/self/fd/2").ok())
                .flatten(),
            file: LogFile::of_stderr(),
            ..WriterState::default()
        }))
    }

    /// Calls `report` with the number of dropped lines, if there are any and stderr is writable
    /// again.
    pub(super) fn report_dropped(&self, report: impl FnOnce(u64)) {
        let count = self.0.lock().dropped;
        if count == 0 || !poll_writable(PollTimeout::ZERO) {
            return;
        }
        report(count);
        let mut state = self.0.lock();
        // If the report was dropped too, keep the count for the next attempt.
        if state.dropped == count {
            state.dropped = 0;
        }
    }

    /// Reopens a rotated log file while no line is logged, so that the message of a panic does not go
    /// to a deleted file. Returns a message if reopening has failed, once per failure.
    pub(super) fn check_rotation(&self) -> Option<String> {
        let mut state = self.0.lock();
        state.follow_rotation();
        state.file.as_mut()?.take_failure()
    }

    /// Writes a line, or as much of it as fits.
    pub(super) fn write_line(&self, line: &[u8]) {
        let state = &mut *self.0.lock();
        state.follow_rotation();
        if state.is_last_line_truncated {
            if !state.try_write_chunk(b"\n") {
                state.dropped += 1;
                return;
            }
            state.is_last_line_truncated = false;
        }
        for (index, chunk) in line.chunks(ATOMIC_PIPE_WRITE_MAX).enumerate() {
            if !state.try_write_chunk(chunk) {
                state.dropped += 1;
                state.is_last_line_truncated = index > 0;
                return;
            }
        }
    }
}

/// Writer for audit lines, which blocks until the reader accepts them.
pub(super) struct AuditWriter {
    pub(super) stderr: Arc<NonBlockingStderr>,
    /// True if another audit line follows at once, and may be written together with this one.
    pub(super) is_continued: bool,
}

impl Write for AuditWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.stderr.0.lock();
        if state.audit_lines.len() + line.len() > ATOMIC_PIPE_WRITE_MAX {
            state.write_audit_lines()?;
        }
        state.audit_lines.extend_from_slice(line);
        if !self.is_continued {
            state.write_audit_lines()?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl WriterState {
    fn follow_rotation(&mut self) {
        if let Some(file) = &mut self.file {
            file.reopen_if_rotated();
        }
    }

    fn write_audit_lines(&mut self) -> io::Result<()> {
        let lines = std::mem::take(&mut self.audit_lines);
        self.follow_rotation();
        if std::mem::take(&mut self.is_last_line_truncated) {
            self.write_blocking(b"\n")?;
        }
        self.write_blocking(&lines)
    }

    /// Writes all of `bytes`. Fails only if the stream is closed or broken.
    fn write_blocking(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match io::stderr().write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => bytes = &bytes[count..],
                // The inherited descriptor may be in non-blocking mode.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    poll_writable(PollTimeout::NONE);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.is_reader_stalled = false;
        Ok(())
    }

    /// Writes one chunk. Returns false if there was no space. Errors from a closed or broken stream
    /// are ignored and do not count as dropped lines.
    fn try_write_chunk(&mut self, chunk: &[u8]) -> bool {
        let timeout_ms = if self.is_reader_stalled {
            0
        } else {
            WRITE_TIMEOUT_MS
        };
        self.is_reader_stalled = !poll_writable(timeout_ms.into());
        if self.is_reader_stalled {
            return false;
        }
        let written = match &mut self.nonblocking_pipe {
            Some(pipe) => pipe.write_all(chunk),
            None => io::stderr().write_all(chunk),
        };
        self.is_reader_stalled = written.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        !self.is_reader_stalled
    }
}

/// Returns true if a chunk can be written without blocking, now or within `timeout`.
pub(super) fn poll_writable(timeout: PollTimeout) -> bool {
    let stderr = io::stderr();
    let mut polled = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    match poll(&mut polled, timeout) {
        // The interrupting signal may be a shutdown request, so do not keep waiting.
        Ok(0) | Err(Errno::EINTR) => false,
        // On a stream error, the write fails without blocking.
        _ => true,
    }
}

/// The log subscriber passes one complete line per call.
impl Write for &NonBlockingStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
