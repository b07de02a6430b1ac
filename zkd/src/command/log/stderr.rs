//! Standard error as a server writes to it: whoever reads it may stand still, the server does not.
//!
//! A container's stderr is a pipe that holds 64 KiB. When its reader stops (a log driver that hangs, a terminal on
//! hold), a plain write would wait for it for ever, and with it every client. So each piece is written only if there
//! is room for it. What finds none within a moment is dropped and counted, and the count is told once somebody reads
//! again. Audit lines are the exception: they are never dropped, so their writer waits.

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

/// A pipe that can be written to takes so much at once (`PIPE_BUF`), or nothing.
const PIECE_MAX: usize = 4096;
/// How long a reader that has fallen behind is waited for, in ms: once, and then not until it has caught up.
const PATIENCE_MS: u8 = 50;

/// Standard error, and what became of the lines for it.
#[derive(Debug)]
pub(super) struct Stderr(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The same pipe, opened anew for writes that never wait. The inherited descriptor cannot be made so without
    /// changing it for everybody who shares it.
    pipe: Option<File>,
    /// Nobody reads: nothing is waited for any more.
    stuck: bool,
    /// The last line was cut off; the next one begins on a line of its own.
    torn: bool,
    /// Lines that were dropped and not told of yet.
    dropped: u64,
}

impl Stderr {
    /// The standard error of this process.
    pub(super) fn new() -> Self {
        let is_pipe = fstat(io::stderr().as_fd())
            .is_ok_and(|stat| SFlag::from_bits_truncate(stat.st_mode).contains(SFlag::S_IFIFO));
        // One that belongs to another user cannot be opened; then it is asked for room before each write, which is
        // enough unless somebody else fills it in between.
        let mut again = File::options();
        again.write(true).custom_flags(OFlag::O_NONBLOCK.bits());
        Self(Mutex::new(State {
            pipe: is_pipe
                .then(|| again.open("/proc/self/fd/2").ok())
                .flatten(),
            ..State::default()
        }))
    }

    /// Tells of dropped lines by `tell`, if there are any and somebody reads again.
    pub(super) fn tell_dropped(&self, tell: impl FnOnce(u64)) {
        let told = self.0.lock().dropped;
        if told == 0 || !has_room(PollTimeout::ZERO) {
            return;
        }
        tell(told);
        let mut state = self.0.lock();
        // If that was dropped, too, it has to be told again.
        if state.dropped == told {
            state.dropped = 0;
        }
    }

    /// Writes a whole line, or as much of it as there is room for.
    pub(super) fn line(&self, line: &[u8]) {
        let state = &mut *self.0.lock();
        if state.torn {
            if !state.write(b"\n") {
                state.dropped += 1;
                return;
            }
            state.torn = false;
        }
        for (index, piece) in line.chunks(PIECE_MAX).enumerate() {
            if !state.write(piece) {
                state.dropped += 1;
                state.torn = index > 0;
                return;
            }
        }
    }
}

/// Writer for audit lines, which waits for the reader as long as it takes.
pub(super) struct AuditWriter(pub(super) Arc<Stderr>);

impl Write for AuditWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.0.0.lock();
        if std::mem::take(&mut state.torn) {
            state.write_blocking(b"\n")?;
        }
        state.write_blocking(line)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl State {
    /// Writes all of `bytes`. Fails only if the stream is closed or broken.
    fn write_blocking(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match io::stderr().write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => bytes = &bytes[count..],
                // The inherited descriptor may be in non-blocking mode.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    has_room(PollTimeout::NONE);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.stuck = false;
        Ok(())
    }

    /// False if there was no room. A stream that is closed or broken takes nothing, ever: that is no reason to end, and
    /// nothing to count.
    fn write(&mut self, piece: &[u8]) -> bool {
        let patience = if self.stuck { 0 } else { PATIENCE_MS };
        self.stuck = !has_room(patience.into());
        if self.stuck {
            return false;
        }
        let written = match &mut self.pipe {
            Some(pipe) => pipe.write_all(piece),
            None => io::stderr().write_all(piece),
        };
        self.stuck = written.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        !self.stuck
    }
}

/// Whether a piece can be written without waiting, now or within `patience`.
pub(super) fn has_room(patience: PollTimeout) -> bool {
    let stderr = io::stderr();
    let mut polled = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    match poll(&mut polled, patience) {
        // A signal has come, perhaps the one that ends the server: that is no time to wait.
        Ok(0) | Err(Errno::EINTR) => false,
        // An error of the stream is found by the write itself, which then does not wait either.
        _ => true,
    }
}

/// The log writes each line as a whole.
impl Write for &Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
