//! The process of a node: started so that it cannot outlive the supervisor, waited for without polling.
//!
//! The one place of this crate with `unsafe`: between fork and exec the child asks the kernel to be
//! killed when its parent dies. The kernel ties that to the parent's *thread*, so processes are only
//! started from the supervisor's main thread, which lives as long as the supervisor.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use nix::fcntl::{FcntlArg, FdFlag, OFlag};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getppid};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use super::{NodeSpec, Settings, config, kin};
use crate::clock::now_us;
use crate::disk::NodeDisk;
use crate::failure::{Context, Failure};
use crate::limits;
use crate::net::Network;
use crate::wall::Waits;

/// A process that was just started.
#[derive(Debug)]
pub struct Spawned {
    /// To wait for it.
    pub child: Child,
    /// To signal it.
    pub handle: Handle,
    /// Its event feed, if it writes one.
    pub feed: Option<pipe::Receiver>,
}

/// Names a running process; good until it has been reaped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    pid: Pid,
    /// When it was started, by the lab's clock.
    pub started_us: u64,
}

impl Handle {
    fn of(child: &Child, started_us: u64) -> Self {
        let pid = child
            .id()
            .expect("a child that was not waited for has an id");
        let pid = Pid::from_raw(i32::try_from(pid).expect("process ids fit in 31 bits"));
        Self { pid, started_us }
    }

    /// The process id.
    #[must_use]
    pub fn pid(self) -> u32 {
        self.pid.as_raw().unsigned_abs()
    }

    /// Sends a signal to the process and everything that it has begun.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn signal(self, signal: Signal) -> Result<(), Failure> {
        killpg(self.pid, signal).doing(|| format!("cannot send {signal} to process {}", self.pid))
    }

    /// Whether something still runs that it has begun, after its own end.
    #[must_use]
    pub fn is_left(self) -> bool {
        kin::is_left(self.pid)
    }

    /// Is it stopped by SIGSTOP? As the kernel sees it now.
    #[must_use]
    pub fn is_stopped(self) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid)).unwrap_or_default();
        // The state is the word after the command, which is in parentheses and may hold anything.
        stat.rsplit_once(')')
            .is_some_and(|(_, rest)| rest.trim_start().starts_with('T'))
    }

    /// Its resident memory in bytes; 0 once it is gone.
    #[must_use]
    pub fn resident_bytes(self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok())
            .map_or(0, |kilobytes| kilobytes * 1024)
    }
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Its exit code, if it ended by itself.
    pub code: Option<i32>,
    /// The signal that ended it.
    pub signal: Option<i32>,
}

impl From<ExitStatus> for Ended {
    fn from(status: ExitStatus) -> Self {
        Self {
            code: status.code(),
            signal: status.signal(),
        }
    }
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exit code {code}"),
            (None, Some(number)) => match Signal::try_from(number) {
                Ok(signal) => f.write_str(signal.as_str()),
                Err(_) => write!(f, "signal {number}"),
            },
            (None, None) => f.write_str("unknown exit status"),
        }
    }
}

/// Starts the server of `node`, its syncs handed over to `disk` if there is one, and its waits for a time to `waits`. To be called on the supervisor's
/// main thread only.
///
/// # Errors
/// If the program cannot be started or the log cannot be written.
pub fn spawn(
    node: &NodeSpec,
    net: &dyn Network,
    disk: Option<&Arc<NodeDisk>>,
    waits: Option<&Arc<Waits>>,
    settings: &Settings,
) -> Result<Spawned, Failure> {
    let (feed, theirs) = if node.server.has_feed() {
        let (read, write) =
            nix::unistd::pipe2(OFlag::O_CLOEXEC).doing(|| "cannot create a pipe".to_owned())?;
        let feed = pipe::Receiver::from_owned_fd(read).doing(|| "cannot use a pipe".to_owned())?;
        (Some(feed), Some(write))
    } else {
        (None, None)
    };
    let (program, arguments) = node.server.command(
        &config::for_start(node)?,
        theirs.as_ref().map(AsRawFd::as_raw_fd),
        settings,
    );
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .envs(settings.env.iter().map(|(name, value)| (name, value)))
        .current_dir(&node.dir);
    let lab = node.dir.parent().unwrap_or(&node.dir);
    fit_in(&mut command, &node.log_file(), lab)?;
    prepare(&mut command, theirs, !net.ends_processes());
    let watching = || format!("cannot enable disk faults for {}", node.id);
    match (disk, waits) {
        (Some(disk), waits) => {
            let waits = waits.map(Arc::clone).unwrap_or_default();
            disk.trap(&mut command, &waits).doing(watching)?;
        }
        (None, Some(waits)) => waits
            .trap(&mut command)
            .doing(|| format!("cannot enable clock faults for {}", node.id))?,
        (None, None) => {}
    }
    let started_us = now_us();
    let child = net
        .spawn(node.id.place(), command)
        .doing(|| format!("cannot start {}", program.display()))?;
    Ok(Spawned {
        handle: Handle::of(&child, started_us),
        child,
        feed,
    })
}

/// What a shell is to do.
#[derive(Clone, Copy, Debug)]
pub struct Shell<'a> {
    /// In its own words.
    pub command: &'a str,
    /// Where.
    pub dir: &'a Path,
    /// Where what it writes goes.
    pub log: &'a Path,
    /// The data directory of the lab, by which its processes are known.
    pub lab: &'a Path,
}

/// Starts an application of the user's at this place of the network. To be called on the supervisor's main thread only.
///
/// # Errors
/// If there is no shell, or the log cannot be written.
pub fn spawn_app(
    shell: &Shell<'_>,
    environment: &[(&str, String)],
    place: usize,
    net: &dyn Network,
) -> Result<(Child, Handle), Failure> {
    let mut command = Command::new("/bin/sh");
    command
        .arg("-c")
        .arg(shell.command)
        .envs(environment.iter().map(|(name, value)| (name, value)))
        .current_dir(shell.dir);
    fit_in(&mut command, shell.log, shell.lab)?;
    prepare(&mut command, None, !net.ends_processes());
    let started_us = now_us();
    let child = net.spawn(place, command).doing(|| {
        format!(
            "cannot start {:?} in {}",
            shell.command,
            shell.dir.display()
        )
    })?;
    let handle = Handle::of(&child, started_us);
    Ok((child, handle))
}

/// A program that belongs to the lab whose data are at `lab`: in a group of its own, with its words in `log_file`.
fn fit_in(command: &mut Command, log_file: &Path, lab: &Path) -> Result<(), Failure> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(log_file)
        .doing(|| format!("cannot write {}", log_file.display()))?;
    let errors = log
        .try_clone()
        .doing(|| "cannot duplicate the log file descriptor".to_owned())?;
    let (mark, word) = kin::mark(std::process::id(), lab);
    command
        .env(mark, word)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::from(log))
        .stderr(Stdio::from(errors));
    Ok(())
}

/// Hands the child the write end of its feed, and makes it die with this process if `bind` says so.
#[expect(
    unsafe_code,
    reason = "what a child does between fork and exec is unsafe to say"
)]
fn prepare(command: &mut Command, feed: Option<OwnedFd>, bind: bool) {
    let parent = nix::unistd::getpid();
    let open_files = limits::before();
    let prepare = move || -> io::Result<()> {
        if bind {
            nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
            // The parent may have died before the line above: then nobody would send the signal any more.
            if getppid() != parent {
                return Err(io::Error::from_raw_os_error(nix::libc::ESRCH));
            }
        }
        if let Some(fd) = &feed {
            nix::fcntl::fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        limits::give_back(open_files)
    };
    // SAFETY: the closure makes four system calls (prctl, getppid, fcntl, prlimit) and neither allocates nor
    // takes a lock, so it may run in the child of a fork.
    unsafe { command.pre_exec(prepare) };
}
