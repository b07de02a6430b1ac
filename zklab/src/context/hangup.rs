//! Lets long-running commands notice that their terminal, their reader or their lab is gone.
//!
//! SIGHUP is not enough: a command may handle or ignore it, and only a terminal's session gets it.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;

use super::Context;

/// Time that a command gets to write its results after its lab has stopped.
const LAB_STOPPED_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The error with which the command must exit, once the lab that it needs has stopped.
static LAB_STOPPED: OnceLock<LabError> = OnceLock::new();

/// Exits the process as soon as stdout is closed: with status 130 for a terminal, and with status 0
/// for a pipe whose reader has exited.
///
/// # Errors
/// Fails if a thread cannot be started.
pub(crate) fn exit_when_output_closes() -> Result<(), LabError> {
    let exit = if io::stdout().is_terminal() {
        Exit::Interrupted
    } else {
        Exit::Ok
    };
    spawn(move || {
        if wait_for_hangup(PollTimeout::NONE) {
            std::process::exit(exit.code().into());
        }
    })
}

/// Like [`exit_when_output_closes`], but does nothing unless stdout is a terminal.
///
/// # Errors
/// Fails if a thread cannot be started.
pub(crate) fn exit_when_terminal_closes() -> Result<(), LabError> {
    if io::stdout().is_terminal() {
        exit_when_output_closes()?;
    }
    Ok(())
}

/// Returns true if the other end of stdout has been closed.
pub(crate) fn is_output_closed() -> bool {
    wait_for_hangup(PollTimeout::ZERO)
}

/// Calls `on_stop` on another thread when the lab has stopped, for any reason.
///
/// # Errors
/// Fails if the lab does not exist or a thread cannot be started.
pub(crate) fn when_lab_stops(
    lab: &str,
    on_stop: impl FnOnce() + Send + 'static,
) -> Result<(), LabError> {
    // The supervisor keeps a connection without a request open until it exits.
    let connection = Connection::open(&RuntimeDir::open()?, lab)?;
    spawn(move || {
        connection.wait_for_supervisor_exit();
        on_stop();
    })
}

/// Makes the command fail if its lab stops. Calls `stop` to end the command's work, and exits the
/// process after [`LAB_STOPPED_GRACE_PERIOD`], or at once if `stop` returns false.
///
/// # Errors
/// Fails if the lab does not exist or a thread cannot be started.
pub(crate) fn fail_when_lab_stops(
    context: &Context,
    stop: impl FnOnce() -> bool + Send + 'static,
) -> Result<(), LabError> {
    let out = context.out.clone();
    let failure = LabError::environment(format!(
        "lab {} stopped while this command was using it",
        context.lab
    ));
    when_lab_stops(&context.lab, move || {
        let failure = LAB_STOPPED.get_or_init(|| failure);
        if stop() {
            thread::sleep(LAB_STOPPED_GRACE_PERIOD);
        }
        out.error(failure);
        std::process::exit(failure.exit.code().into());
    })
}

/// Checks that no lab passed to [`fail_when_lab_stops`] has stopped.
///
/// # Errors
/// Fails if one has.
pub(crate) fn check_lab_is_running() -> Result<(), LabError> {
    LAB_STOPPED.get().cloned().map_or(Ok(()), Err)
}

/// Sends SIGTERM to this process, which ends a run and the programs that it started. Returns false,
/// and sends nothing, if the command does not catch or block that signal yet.
pub(crate) fn interrupt_self() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let masks = status.lines().filter_map(|line| {
        let mask = line
            .strip_prefix("SigCgt:")
            .or(line.strip_prefix("SigBlk:"))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    });
    let handled = masks.fold(0, |all, mask| all | mask);
    handled & (1 << (Signal::SIGTERM as i32 - 1)) != 0 && kill(Pid::this(), Signal::SIGTERM).is_ok()
}

fn wait_for_hangup(timeout: PollTimeout) -> bool {
    let stdout = io::stdout();
    // `poll` reports hangups and errors without being asked for them.
    let mut fds = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
    while poll(&mut fds, timeout) == Err(Errno::EINTR) {}
    let closed = PollFlags::POLLHUP | PollFlags::POLLERR;
    fds[0].revents().is_some_and(|got| got.intersects(closed))
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), LabError> {
    let thread = thread::Builder::new().name("hangup".to_owned());
    let started = thread.spawn(|| {
        // Leave the signals to the threads that wait for them.
        let _ = SigSet::all().thread_block();
        work();
    });
    started
        .map(drop)
        .doing(|| "cannot start a thread".to_owned())
}
