//! Spawns server and application processes so that they cannot outlive the supervisor.
//!
//! This needs `unsafe`: between fork and exec, the child sets a parent-death signal. The kernel
//! ties that signal to the parent *thread*, so processes are spawned only from the supervisor's
//! main thread, which lives as long as the supervisor.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use nix::fcntl::{FcntlArg, FdFlag, OFlag};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getppid};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::process_stat::{self, stat_of};
use zklab_base::rlimit;
use zklab_net::links::Network;

use super::{NodeSpec, SERVER_JVMFLAGS, Settings, config, descendants};
use crate::clock_skew::TimedWaitHandler;
use crate::disk::NodeDisk;

/// Heap of a JVM with imported data, unless the user sets one. It is the default of `zkServer.sh`,
/// with which the original holds that data.
const IMPORTED_DATA_HEAP: &str = "-Xmx1000m";

/// A newly started server process.
#[derive(Debug)]
pub struct SpawnedServer {
    /// Used to wait for the process.
    pub child: Child,
    /// Used to signal the process.
    pub handle: ProcessHandle,
    /// Read end of the event feed, if the server writes one.
    pub feed: Option<pipe::Receiver>,
}

/// Handle of a running process. It is valid until the process has been reaped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessHandle {
    pid: Pid,
    /// When the process was started, in microseconds on the system clock.
    pub started_us: u64,
}

impl ProcessHandle {
    fn from_child(child: &Child, started_us: u64) -> Self {
        let pid = child
            .id()
            .expect("a child that was not waited for has an id");
        let pid = Pid::from_raw(i32::try_from(pid).expect("process ids fit in 31 bits"));
        Self { pid, started_us }
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(self) -> u32 {
        self.pid.as_raw().unsigned_abs()
    }

    /// Sends a signal to the process and the rest of its process group.
    ///
    /// # Errors
    /// Fails if `killpg` fails.
    pub fn signal(self, signal: Signal) -> Result<(), LabError> {
        killpg(self.pid, signal).doing(|| format!("cannot send {signal} to process {}", self.pid))
    }

    /// Returns true if the process group still has a running member. Used after the process itself
    /// has exited.
    #[must_use]
    pub(crate) fn is_group_alive(self) -> bool {
        descendants::is_group_alive(self.pid)
    }

    /// Returns true if `/proc` shows the process as stopped by a signal.
    #[must_use]
    pub fn is_stopped(self) -> bool {
        stat_of(self.pid).is_some_and(|stat| process_stat::is_stopped(&stat))
    }

    /// Returns the resident memory in bytes, or 0 if the process has exited.
    #[must_use]
    pub(crate) fn resident_bytes(self) -> u64 {
        process_stat::resident_bytes(self.pid).unwrap_or(0)
    }
}

/// Starts the server of `node`. If given, `disk` intercepts its disk I/O and `waits` its timed
/// waits. Must be called on the supervisor's main thread.
///
/// # Errors
/// Fails if the program cannot be started or the server log cannot be opened.
pub fn spawn(
    node: &NodeSpec,
    net: &dyn Network,
    disk: Option<&Arc<NodeDisk>>,
    waits: Option<&Arc<TimedWaitHandler>>,
    settings: &Settings,
) -> Result<SpawnedServer, LabError> {
    let (feed, feed_writer) = if node.server.has_feed() {
        let (read, write) =
            nix::unistd::pipe2(OFlag::O_CLOEXEC).doing(|| "cannot create a pipe".to_owned())?;
        let feed = pipe::Receiver::from_owned_fd(read).doing(|| "cannot use a pipe".to_owned())?;
        (Some(feed), Some(write))
    } else {
        (None, None)
    };

    let mut with_heap = settings.clone();
    if node.import_marker().exists() && settings.jvm_flags().is_none() {
        with_heap.jvm.insert(0, IMPORTED_DATA_HEAP.to_owned());
    }
    let (program, arguments) = node.server.command(
        &config::startup_file(node)?,
        feed_writer.as_ref().map(AsRawFd::as_raw_fd),
        &with_heap,
    );
    let mut command = Command::new(&program);
    use_english_messages(&mut command);
    command
        .args(arguments)
        .envs(settings.env.iter().map(|(name, value)| (name, value)))
        .current_dir(&node.dir);
    if let Some(flags) = settings.flags_for_zkd().filter(|_| node.server.has_feed()) {
        command.env(SERVER_JVMFLAGS, flags);
    }

    let lab = node.dir.parent().unwrap_or(&node.dir);
    attach_to_lab(&mut command, &node.log_file(), lab)?;
    set_pre_exec(&mut command, feed_writer, !net.ends_processes());

    let context = || format!("cannot enable disk faults for {}", node.id);
    match (disk, waits) {
        (Some(disk), waits) => {
            let waits = waits.map(Arc::clone).unwrap_or_default();
            disk.intercept(&mut command, &waits).doing(context)?;
        }
        (None, Some(waits)) => waits
            .intercept(&mut command)
            .doing(|| format!("cannot enable clock faults for {}", node.id))?,
        (None, None) => {}
    }

    let started_us = now_us();
    let child = net
        .spawn(node.id.index(), command)
        .doing(|| format!("cannot start {}", program.display()))?;
    Ok(SpawnedServer {
        handle: ProcessHandle::from_child(&child, started_us),
        child,
        feed,
    })
}

/// Makes a JVM log the operating system's errors untranslated, so that the lab can recognize the
/// host's. `LC_ALL` would override that, so it only sets the encoding of file names.
fn use_english_messages(command: &mut Command) {
    if let Some(locale) = std::env::var_os("LC_ALL").filter(|locale| !locale.is_empty()) {
        command.env_remove("LC_ALL").env("LC_CTYPE", locale);
    }
    command.env("LC_MESSAGES", "C");
}

/// A shell command to run as an application.
#[derive(Clone, Copy, Debug)]
pub struct ShellCommand<'a> {
    /// The command line for `/bin/sh -c`.
    pub command: &'a str,
    /// The working directory.
    pub dir: &'a Path,
    /// The file that receives stdout and stderr.
    pub log: &'a Path,
    /// The lab's data directory, which is part of the marker that identifies the lab's processes.
    pub lab: &'a Path,
}

/// Starts a user application in a network slot. Must be called on the supervisor's main thread.
///
/// # Errors
/// Fails if the shell cannot be started or the log file cannot be opened.
pub(crate) fn spawn_app(
    shell: &ShellCommand<'_>,
    environment: &[(&str, String)],
    slot: usize,
    net: &dyn Network,
) -> Result<(Child, ProcessHandle), LabError> {
    let mut command = Command::new("/bin/sh");
    command
        .arg("-c")
        .arg(shell.command)
        .envs(environment.iter().map(|(name, value)| (name, value)))
        .current_dir(shell.dir);
    attach_to_lab(&mut command, shell.log, shell.lab)?;
    set_pre_exec(&mut command, None, !net.ends_processes());

    let started_us = now_us();
    let child = net
        .spawn_program(slot, command)
        .doing(|| format!("cannot start an application in {}", shell.dir.display()))?;
    let handle = ProcessHandle::from_child(&child, started_us);
    Ok((child, handle))
}

/// Gives the command its own process group and the marker of the lab whose data directory is `lab`,
/// and appends its output to `log_file`.
fn attach_to_lab(command: &mut Command, log_file: &Path, lab: &Path) -> Result<(), LabError> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(log_file)
        .doing(|| format!("cannot write {}", log_file.display()))?;
    let errors = log
        .try_clone()
        .doing(|| "cannot duplicate the log file descriptor".to_owned())?;
    let (marker, value) = descendants::marker_env_var(std::process::id(), lab);
    command
        .env(marker, value)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::from(log))
        .stderr(Stdio::from(errors));
    Ok(())
}

/// Lets the child inherit the write end of its event feed and restores its open-file limit. If
/// `die_with_parent` is set, the child is killed when this process exits.
#[expect(unsafe_code, reason = "pre_exec runs code between fork and exec")]
fn set_pre_exec(command: &mut Command, feed: Option<OwnedFd>, die_with_parent: bool) {
    let parent = nix::unistd::getpid();
    let open_files = rlimit::original();
    let prepare = move || -> io::Result<()> {
        if die_with_parent {
            nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
            // If the parent exited before the call above, the signal would never be sent.
            if getppid() != parent {
                return Err(io::Error::from_raw_os_error(nix::libc::ESRCH));
            }
        }
        if let Some(fd) = &feed {
            nix::fcntl::fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        rlimit::restore(open_files)
    };
    // SAFETY: the closure makes four system calls (prctl, getppid, fcntl, prlimit) and neither
    // allocates nor takes a lock, so it may run in the child of a fork.
    unsafe { command.pre_exec(prepare) };
}
