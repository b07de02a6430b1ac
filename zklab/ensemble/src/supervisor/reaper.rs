//! The reaper: a small process that outlives a lab and cleans up after a killed supervisor.
//!
//! When a supervisor dies, the kernel removes its servers and namespaces, but not its lab
//! directory, its socket or the nodes' data. The supervisor therefore runs as the child of a
//! reaper, which has its own session, stays outside the lab's namespaces, blocks all signals and
//! keeps no files open. After the supervisor exits for any reason, the reaper does the cleanup that
//! the next zklab command would otherwise do.
//!
//! As the parent, it also reaps the supervisor. In many containers, init does that late or never,
//! and the zombie would look like a running supervisor.

use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::SigSet;
use nix::unistd::{Pid, dup2_stdin, setsid};
use zklab_base::process_stat::stat_of;
use zklab_net::links::open_sockets;

use super::client::SUPERVISE_SUBCOMMAND;
use super::lab_dir::RuntimeDir;

/// Hidden subcommand that runs the reaper. Its argument is the lab's kind of network.
pub const REAPER_SUBCOMMAND: &str = "__guard";

/// Maximum time to wait for the supervisor, and for the reaper, to exit after the lab has stopped.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Entry point of the reaper process. Standard input is the connection to the launching command,
/// and is passed on to the supervisor.
///
/// # Errors
/// Fails if the supervisor cannot be started. The launching command then sees the connection close.
pub fn run(net: &str) -> io::Result<()> {
    // This fails only for a process group leader, which then is not in a terminal's session.
    let _ = setsid();
    // Blocked signals are never delivered, so they are effectively ignored.
    let _ = SigSet::all().thread_block();
    super::close_inherited();
    std::env::set_current_dir("/")?;
    let (ours, theirs) = UnixStream::pair()?;
    let mut supervisor = Command::new(std::env::current_exe()?)
        .arg0("zklab")
        .args([SUPERVISE_SUBCOMMAND, net])
        .stdin(Stdio::inherit())
        .stdout(OwnedFd::from(theirs))
        .spawn()?;
    dup2_stdin(fs::File::open("/dev/null")?)?;
    std::thread::Builder::new().spawn(move || open_sockets::serve(&ours))?;
    supervisor.wait()?;
    // Ignore the error: there is nowhere to report it.
    let _ = RuntimeDir::clean_up_after_supervisor(Pid::from_raw(supervisor.id().cast_signed()));
    Ok(())
}

/// Pidfds of a lab's supervisor and reaper, the last of its processes to exit.
#[derive(Debug)]
pub(super) struct SupervisorAndReaperPidfds(Vec<OwnedFd>);

impl SupervisorAndReaperPidfds {
    /// Opens pidfds for the supervisor and, if its parent is one, for the reaper.
    pub(super) fn open(supervisor: Pid) -> Self {
        let parent = stat_of(supervisor).map(|stat| stat.ppid);
        let is_reaper = |parent: &i32| {
            let cmdline = fs::read(format!("/proc/{parent}/cmdline")).unwrap_or_default();
            cmdline.split(|byte| *byte == 0).nth(1) == Some(REAPER_SUBCOMMAND.as_bytes())
        };
        let reaper = parent.filter(is_reaper).map(Pid::from_raw);
        let all = [Some(supervisor), reaper].into_iter().flatten();
        // Linux before 5.3 has no pidfds; `wait` then returns at once.
        Self(all.filter_map(|process| pidfd_open(process).ok()).collect())
    }

    /// Waits until the processes have exited.
    pub(super) fn wait(self) {
        let timeout = PollTimeout::try_from(EXIT_TIMEOUT).unwrap_or(PollTimeout::MAX);
        for process in self.0 {
            let mut fds = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
            while poll(&mut fds, timeout) == Err(Errno::EINTR) {}
        }
    }
}

/// Opens a pidfd, which becomes readable when all threads of the process have exited.
#[expect(
    unsafe_code,
    reason = "the available crates have no safe wrapper for pidfd_open"
)]
fn pidfd_open(process: Pid) -> Result<OwnedFd, Errno> {
    // SAFETY: the system call takes two integers and no pointers.
    let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, process.as_raw(), 0) })?;
    let fd = i32::try_from(fd).map_err(|_| Errno::EBADF)?;
    // SAFETY: the kernel has just created this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_process_exit() {
        let mut process = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(process.id().cast_signed());
        let last = SupervisorAndReaperPidfds::open(pid);
        assert_eq!(last.0.len(), 1, "the parent is not a reaper");
        drop(process.stdin.take());
        last.wait();
        process.wait().unwrap();
        assert!(SupervisorAndReaperPidfds::open(pid).0.is_empty());
    }
}
