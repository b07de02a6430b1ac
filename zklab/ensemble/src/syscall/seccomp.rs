//! Safe wrappers for seccomp user notification: a filter that a child installs between fork and
//! exec, and the ioctls that receive and respond to intercepted calls.
//!
//! The wrappers contain no policy. Interception works for any program, including static binaries
//! and the JVM, and needs no privileges. The kernel blocks an intercepted call until it gets a
//! response, and fails the call once the listener is closed.

#![expect(
    unsafe_code,
    reason = "seccomp needs raw system calls, and nix has no safe wrapper for it"
)]

use std::io::{self, IoSliceMut};
use std::mem::{offset_of, size_of};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, recvmsg, socketpair,
};
use tokio::process::Command;

/// `AUDIT_ARCH_*` value of the native architecture. Calls of other ABIs, such as 32-bit ones, are
/// not intercepted.
const AUDIT_ARCH: u32 = if cfg!(target_arch = "aarch64") {
    0xc000_00b7
} else {
    0xc000_003e
};

/// Intercepted system call that is blocked until the supervisor responds.
#[derive(Clone, Copy, Debug)]
pub struct PendingSyscall {
    /// Notification id, which the response must repeat.
    pub id: u64,
    /// Id of the calling thread.
    pub thread: u32,
    /// The system call and its arguments.
    pub call: Syscall,
}

/// Intercepted system call with its decoded arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syscall {
    /// `fsync`.
    Sync(RawFd),
    /// `fdatasync`, which need not flush the file's timestamps.
    DataSync(RawFd),
    /// `syncfs` if a file descriptor is given, otherwise the `sync` system call.
    SyncAll(Option<RawFd>),
    /// `msync` of the mapping at this address.
    SyncMap(u64),
    /// `open` or `openat` with `O_DSYNC`, which makes every write to the file durable at once.
    OpenThrough {
        /// Directory against which a relative path is resolved.
        dir: RawFd,
        /// Address of the path in the caller's memory.
        path: u64,
    },
    /// Any system call that writes to a file descriptor.
    Write(WriteCall),
    /// `read`, `pread` or one of their vectored forms.
    Read(ReadCall),
    /// A wait with an absolute wall-clock deadline.
    Wait(TimedWait),
}

/// Arguments of a `futex` or `clock_nanosleep` call with an absolute wall-clock deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedWait {
    /// Address of the deadline in the caller's memory.
    pub until: u64,
    /// For `futex`, the address of the futex word and its expected value. The wait also ends if the
    /// word has a different value.
    pub word: Option<(u64, u32)>,
}

/// Arguments of a write system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteCall {
    /// Destination file descriptor.
    pub fd: RawFd,
    /// File offset of the write.
    pub place: WriteOffset,
    /// Number of bytes to write.
    pub length: WriteLength,
    /// True if the data is durable when the call returns (`RWF_DSYNC` or `RWF_SYNC`).
    pub through: bool,
}

/// Arguments of a read system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadCall {
    /// Source file descriptor.
    pub fd: RawFd,
    /// File offset of the read, or `None` for the current file position.
    pub offset: Option<u64>,
    /// Number of bytes to read.
    pub length: WriteLength,
}

/// Source of the file offset of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOffset {
    /// The current file position.
    Here,
    /// An explicit offset.
    At(u64),
    /// The offset stored at this address in the caller's memory.
    Pointed(u64),
}

/// Source of the length of a write or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteLength {
    /// An explicit number of bytes.
    Bytes(u64),
    /// The total length of an `iovec` array.
    Parts {
        /// Address of the array in the caller's memory.
        at: u64,
        /// Number of entries in the array.
        count: u64,
    },
}

/// Flags of `pwritev2` that make the write durable at once.
const DURABLE_WRITE_FLAGS: u32 = (libc::RWF_DSYNC | libc::RWF_SYNC) as u32;

impl Syscall {
    fn decode(data: &libc::seccomp_data) -> Self {
        let [first, second, third, fourth, fifth, sixth] = data.args;
        let fd = |number: u64| number as RawFd;
        let write = |target, place, length| {
            Self::Write(WriteCall {
                fd: fd(target),
                place,
                length,
                through: false,
            })
        };
        let read = |offset, length| {
            Self::Read(ReadCall {
                fd: fd(first),
                offset,
                length,
            })
        };
        let parts = WriteLength::Parts {
            at: second,
            count: third,
        };
        let pointed = |at| {
            if at == 0 {
                WriteOffset::Here
            } else {
                WriteOffset::Pointed(at)
            }
        };

        match libc::c_long::from(data.nr) {
            libc::SYS_fsync => Self::Sync(fd(first)),
            libc::SYS_fdatasync => Self::DataSync(fd(first)),
            libc::SYS_syncfs => Self::SyncAll(Some(fd(first))),
            libc::SYS_sync => Self::SyncAll(None),
            libc::SYS_msync => Self::SyncMap(first),
            libc::SYS_futex => Self::Wait(TimedWait {
                until: fourth,
                word: Some((first, third as u32)),
            }),
            libc::SYS_clock_nanosleep => Self::Wait(TimedWait {
                until: third,
                word: None,
            }),
            libc::SYS_openat => Self::OpenThrough {
                dir: fd(first),
                path: second,
            },
            #[cfg(target_arch = "x86_64")]
            libc::SYS_open => Self::OpenThrough {
                dir: libc::AT_FDCWD,
                path: first,
            },
            libc::SYS_read => read(None, WriteLength::Bytes(third)),
            libc::SYS_readv => read(None, parts),
            libc::SYS_pread64 => read(Some(fourth), WriteLength::Bytes(third)),
            libc::SYS_preadv | libc::SYS_preadv2 => {
                read((fourth != u64::MAX).then_some(fourth), parts)
            }
            libc::SYS_pwrite64 => write(first, WriteOffset::At(fourth), WriteLength::Bytes(third)),
            libc::SYS_pwritev => write(first, WriteOffset::At(fourth), parts),
            libc::SYS_pwritev2 => Self::Write(WriteCall {
                fd: fd(first),
                place: if fourth == u64::MAX {
                    WriteOffset::Here
                } else {
                    WriteOffset::At(fourth)
                },
                length: parts,
                through: sixth as u32 & DURABLE_WRITE_FLAGS != 0,
            }),
            libc::SYS_writev => write(first, WriteOffset::Here, parts),
            libc::SYS_fallocate => write(first, WriteOffset::At(third), WriteLength::Bytes(fourth)),
            libc::SYS_sendfile => write(first, WriteOffset::Here, WriteLength::Bytes(fourth)),
            libc::SYS_copy_file_range | libc::SYS_splice => {
                write(third, pointed(fourth), WriteLength::Bytes(fifth))
            }
            _ => write(first, WriteOffset::Here, WriteLength::Bytes(third)),
        }
    }
}

/// Selects the calls to intercept. Waits with a wall-clock deadline are always intercepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilterOptions {
    /// Intercept all calls that make data durable.
    pub syncs: bool,
    /// Intercept writes too. Has no effect unless `syncs` is set.
    pub writes: bool,
    /// Intercept reads too. Has no effect unless `syncs` is set.
    pub reads: bool,
}

/// Makes `command` install the seccomp filter before exec. Returns a socket on which the child
/// sends its listener; pass the socket to [`receive_listener`].
///
/// # Errors
/// Fails if the process is out of file descriptors.
pub(crate) fn install_filter_before_exec(
    command: &mut Command,
    options: FilterOptions,
) -> io::Result<OwnedFd> {
    // The receiver sees end of file once no child is left that could send the listener.
    let (ours, theirs) = socketpair(
        AddressFamily::Unix,
        SockType::SeqPacket,
        None,
        SockFlag::SOCK_CLOEXEC,
    )?;
    let mut filter = build_filter(options);
    let install = move || send_fd(theirs.as_raw_fd(), install(&mut filter)?);
    // SAFETY: the closure only makes system calls with integers, the filter and its own stack. It
    // neither allocates nor takes a lock, so it is safe to run after a fork.
    unsafe { command.pre_exec(install) };
    Ok(ours)
}

const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const JEQ: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const JSET: u16 = (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

/// Builds one BPF instruction.
fn bpf(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// Builds the BPF program that selects the calls to intercept.
fn build_filter(options: FilterOptions) -> Vec<libc::sock_filter> {
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
    const NOTIFY: u32 = libc::SECCOMP_RET_USER_NOTIF;
    let mut filter = vec![
        bpf(LOAD, 0, 0, offset_of!(libc::seccomp_data, arch) as u32),
        bpf(JEQ, 1, 0, AUDIT_ARCH),
        bpf(RETURN, 0, 0, ALLOW),
        bpf(LOAD, 0, 0, offset_of!(libc::seccomp_data, nr) as u32),
    ];
    filter.extend(timed_wait_filter());
    if !options.syncs {
        filter.push(bpf(RETURN, 0, 0, ALLOW));
        return filter;
    }

    filter.extend([
        // I/O through io_uring cannot be intercepted, so `io_uring_setup` fails with ENOSYS.
        bpf(JEQ, 0, 1, libc::SYS_io_uring_setup as u32),
        bpf(RETURN, 0, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
    ]);

    let mut always = vec![
        libc::SYS_fsync,
        libc::SYS_fdatasync,
        libc::SYS_syncfs,
        libc::SYS_sync,
    ];
    if options.writes {
        always.extend([
            libc::SYS_write,
            libc::SYS_writev,
            libc::SYS_pwrite64,
            libc::SYS_pwritev,
            libc::SYS_pwritev2,
            libc::SYS_fallocate,
            libc::SYS_sendfile,
            libc::SYS_copy_file_range,
            libc::SYS_splice,
        ]);
    }
    if options.reads {
        always.extend([
            libc::SYS_read,
            libc::SYS_readv,
            libc::SYS_pread64,
            libc::SYS_preadv,
            libc::SYS_preadv2,
        ]);
    }
    for call in always {
        filter.extend([bpf(JEQ, 0, 1, call as u32), bpf(RETURN, 0, 0, NOTIFY)]);
    }

    // Calls that are intercepted only with certain flags: (call, argument index, flags).
    let flagged = [
        (libc::SYS_msync, 2, libc::MS_SYNC as u32),
        (libc::SYS_openat, 2, libc::O_DSYNC as u32),
        (libc::SYS_pwritev2, 5, DURABLE_WRITE_FLAGS),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_open, 1, libc::O_DSYNC as u32),
    ];
    for (call, argument, flags) in flagged {
        let offset = arg_offset(argument);
        filter.extend([
            bpf(JEQ, 0, 4, call as u32),
            bpf(LOAD, 0, 0, offset),
            bpf(JSET, 0, 1, flags),
            bpf(RETURN, 0, 0, NOTIFY),
            bpf(RETURN, 0, 0, ALLOW),
        ]);
    }

    filter.push(bpf(RETURN, 0, 0, ALLOW));
    filter
}

/// Returns the offset in `seccomp_data` of an argument's lower 32 bits, which come first on a
/// little-endian host.
fn arg_offset(index: u32) -> u32 {
    offset_of!(libc::seccomp_data, args) as u32 + 8 * index
}

/// Returns the instructions that intercept waits with an absolute wall-clock deadline: `futex` if
/// it has a timeout, and `clock_nanosleep`.
fn timed_wait_filter() -> [libc::sock_filter; 14] {
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
    const NOTIFY: u32 = libc::SECCOMP_RET_USER_NOTIF;
    [
        bpf(JEQ, 0, 6, libc::SYS_futex as u32),
        bpf(LOAD, 0, 0, arg_offset(1)),
        bpf(JSET, 0, 3, libc::FUTEX_CLOCK_REALTIME as u32),
        bpf(LOAD, 0, 0, arg_offset(3)),
        bpf(JEQ, 1, 0, 0),
        bpf(RETURN, 0, 0, NOTIFY),
        bpf(RETURN, 0, 0, ALLOW),
        bpf(JEQ, 0, 6, libc::SYS_clock_nanosleep as u32),
        bpf(LOAD, 0, 0, arg_offset(0)),
        bpf(JEQ, 0, 3, libc::CLOCK_REALTIME as u32),
        bpf(LOAD, 0, 0, arg_offset(1)),
        bpf(JSET, 0, 1, libc::TIMER_ABSTIME as u32),
        bpf(RETURN, 0, 0, NOTIFY),
        bpf(RETURN, 0, 0, ALLOW),
    ]
}

/// Installs a filter in the calling thread and returns the listener for its notifications.
fn install(filter: &mut [libc::sock_filter]) -> io::Result<RawFd> {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };

    // A non-fatal signal must not interrupt an intercepted fsync, or the kernel would restart the
    // call and it would run twice.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    let killable = flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    let set = |flags: libc::c_ulong| {
        // SAFETY: `program` and the instructions that it points to live until the call returns.
        let fd = unsafe {
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const program,
            )
        };
        Errno::result(fd)
    };
    let try_install = || match set(killable) {
        Err(Errno::EINVAL) => set(flags),
        other => other,
    };

    let listener = match try_install() {
        // An unprivileged process must first set `no_new_privs`, which disables setuid programs
        // such as sudo.
        Err(Errno::EACCES) => {
            // SAFETY: the call takes only integer arguments.
            Errno::result(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })?;
            try_install()?
        }
        other => other?,
    };
    Ok(listener as RawFd)
}

/// Sends a file descriptor over a Unix socket, without allocating.
fn send_fd(socket: RawFd, fd: RawFd) -> io::Result<()> {
    let mut byte = 0_u8;
    let mut iov = libc::iovec {
        iov_base: (&raw mut byte).cast(),
        iov_len: 1,
    };
    // Space for one control message with one descriptor, aligned for `cmsghdr`.
    let mut control = [0_u64; 4];
    // SAFETY: `msghdr` consists of integers and raw pointers, for which zero is valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut iov;
    message.msg_iovlen = 1;
    message.msg_control = control.as_mut_ptr().cast();

    // SAFETY: CMSG_SPACE and CMSG_LEN only compute sizes. CMSG_FIRSTHDR and CMSG_DATA return
    // pointers into `control`, which is larger than CMSG_SPACE of one descriptor and lives until
    // the call returns.
    unsafe {
        let size = size_of::<RawFd>() as u32;
        message.msg_controllen = libc::CMSG_SPACE(size) as _;
        let header = libc::CMSG_FIRSTHDR(&raw const message);
        (*header).cmsg_level = libc::SOL_SOCKET;
        (*header).cmsg_type = libc::SCM_RIGHTS;
        (*header).cmsg_len = libc::CMSG_LEN(size) as _;
        libc::CMSG_DATA(header).cast::<RawFd>().write_unaligned(fd);
        Errno::result(libc::sendmsg(socket, &raw const message, 0))?;
    }
    Ok(())
}

/// Waits for the listener that the child sends before it executes the server.
///
/// # Errors
/// Fails if no child sends a listener.
pub(crate) fn receive_listener(socket: &OwnedFd) -> io::Result<OwnedFd> {
    let mut byte = [0_u8];
    let mut iov = [IoSliceMut::new(&mut byte)];
    let mut buffer = nix::cmsg_space!(RawFd);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut iov, Some(&mut buffer), flags)?;
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(fds) = control
            && let [fd] = fds[..]
        {
            // SAFETY: the kernel has just created this descriptor, so it has no other owner.
            return Ok(unsafe { OwnedFd::from_raw_fd(fd) });
        }
    }
    Err(io::Error::other(
        "the child process sent no seccomp listener",
    ))
}

/// Receives the next intercepted call.
///
/// # Errors
/// Returns `NotFound` if the caller has abandoned the call, or any other error of the ioctl.
pub fn receive(listener: impl AsFd) -> io::Result<PendingSyscall> {
    // SAFETY: `seccomp_notif` consists of integers, and the kernel requires it to be zeroed.
    let mut notif: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    ioctl(
        listener,
        libc::SECCOMP_IOCTL_NOTIF_RECV,
        (&raw mut notif).cast(),
    )?;
    Ok(PendingSyscall {
        id: notif.id,
        thread: notif.pid,
        call: Syscall::decode(&notif.data),
    })
}

/// Returns true if the call is still blocked. Data read from the caller's process is valid only in
/// that case.
#[must_use]
pub fn is_pending(listener: impl AsFd, pending: PendingSyscall) -> bool {
    let mut id = pending.id;
    ioctl(
        listener,
        libc::SECCOMP_IOCTL_NOTIF_ID_VALID,
        (&raw mut id).cast(),
    )
    .is_ok()
}

/// Completes the call with success or an errno, without executing it.
///
/// # Errors
/// Fails if the call is no longer pending.
pub(crate) fn complete_without_executing(
    listener: impl AsFd,
    pending: PendingSyscall,
    result: Result<(), i32>,
) -> io::Result<()> {
    respond(listener, pending, -result.err().unwrap_or(0), 0)
}

/// Lets the kernel execute the call normally.
///
/// # Errors
/// Fails if the call is no longer pending.
pub(crate) fn let_kernel_execute(listener: impl AsFd, pending: PendingSyscall) -> io::Result<()> {
    respond(
        listener,
        pending,
        0,
        libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
    )
}

fn respond(listener: impl AsFd, pending: PendingSyscall, error: i32, flags: u32) -> io::Result<()> {
    let mut response = libc::seccomp_notif_resp {
        id: pending.id,
        val: 0,
        error,
        flags,
    };
    ioctl(
        listener,
        libc::SECCOMP_IOCTL_NOTIF_SEND,
        (&raw mut response).cast(),
    )
}

fn ioctl(listener: impl AsFd, request: libc::Ioctl, value: *mut libc::c_void) -> io::Result<()> {
    // SAFETY: every caller passes a pointer to a live value of the type that `request` expects.
    let result = unsafe { libc::ioctl(listener.as_fd().as_raw_fd(), request, value) };
    Errno::result(result).map(drop).map_err(Into::into)
}

/// Checks that system calls can be intercepted, by installing a filter in a temporary thread.
///
/// # Errors
/// Fails if the filter cannot be installed.
pub fn check_support() -> io::Result<()> {
    // A filter applies only to the thread that installs it, and is removed when that thread exits.
    let attempt = std::thread::spawn(|| {
        let mut allow_all = [bpf(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW)];
        let fd = install(&mut allow_all)?;
        // SAFETY: the kernel has just created this descriptor, so it has no other owner.
        drop(unsafe { OwnedFd::from_raw_fd(fd) });
        Ok(())
    });
    attempt
        .join()
        .unwrap_or_else(|_| Err(io::Error::other("the seccomp support check panicked")))
}
