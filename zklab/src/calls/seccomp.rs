//! The system calls of the watch over others that are unsafe to say: a filter that a child installs between fork and
//! exec, and the conversation with the kernel about the calls that it holds up.
//!
//! Every function here is a thin, safe wrapper; none of them decides anything. It works for every program, also a
//! static one and a JVM, and needs no rights. The kernel holds a trapped call up until it is answered, and answers it
//! itself with an error once nobody listens.

#![expect(
    unsafe_code,
    reason = "seccomp has no safe form, and nix has none for it either"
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

/// The machine whose system calls are meant; calls of another word size are let through.
const MACHINE: u32 = if cfg!(target_arch = "aarch64") {
    0xc000_00b7
} else {
    0xc000_003e
};

/// A call that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub struct Held {
    /// Names it in the answer.
    pub id: u64,
    /// The thread that made it.
    pub thread: u32,
    /// Which call it is.
    pub call: Call,
}

/// What a held call asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// `fsync`.
    Sync(RawFd),
    /// `fdatasync`: it may leave the file's times alone.
    DataSync(RawFd),
    /// `syncfs`, and without a file `sync`.
    SyncAll(Option<RawFd>),
    /// `msync` of what is mapped at this address.
    SyncMap(u64),
    /// A file is opened whose writes are durable at once.
    OpenThrough {
        /// The directory that its path begins at.
        dir: RawFd,
        /// Where the path stands in the caller's memory.
        path: u64,
    },
    /// One of the calls that write to files.
    Write(Write),
    /// A wait until a time that the wall clock shows.
    Wait(Wait),
}

/// A wait until a time of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Where the time stands in the caller's memory.
    pub until: u64,
    /// It also ends when there is something else than this at this address (`futex`).
    pub word: Option<(u64, u32)>,
}

/// What a write asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// The file that is written to.
    pub fd: RawFd,
    /// Where in it.
    pub place: Place,
    /// How many bytes.
    pub length: Length,
    /// They are durable when the call returns.
    pub through: bool,
}

/// Where a write goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Where the file stands.
    Here,
    /// There.
    At(u64),
    /// Where the number at this address of the caller's memory says.
    Pointed(u64),
}

/// How long a write is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// So many bytes.
    Bytes(u64),
    /// As long as all parts of the list at this address.
    Parts {
        /// The address.
        at: u64,
        /// How many there are.
        count: u64,
    },
}

/// Flags of `pwritev2` that make its bytes durable.
const THROUGH: u32 = (libc::RWF_DSYNC | libc::RWF_SYNC) as u32;

impl Call {
    fn of(data: &libc::seccomp_data) -> Self {
        let [first, second, third, fourth, fifth, sixth] = data.args;
        let fd = |number: u64| number as RawFd;
        let write = |target, place, length| {
            Self::Write(Write {
                fd: fd(target),
                place,
                length,
                through: false,
            })
        };
        let parts = Length::Parts {
            at: second,
            count: third,
        };
        let pointed = |at| {
            if at == 0 {
                Place::Here
            } else {
                Place::Pointed(at)
            }
        };
        match libc::c_long::from(data.nr) {
            libc::SYS_fsync => Self::Sync(fd(first)),
            libc::SYS_fdatasync => Self::DataSync(fd(first)),
            libc::SYS_syncfs => Self::SyncAll(Some(fd(first))),
            libc::SYS_sync => Self::SyncAll(None),
            libc::SYS_msync => Self::SyncMap(first),
            libc::SYS_futex => Self::Wait(Wait {
                until: fourth,
                word: Some((first, third as u32)),
            }),
            libc::SYS_clock_nanosleep => Self::Wait(Wait {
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
            libc::SYS_pwrite64 => write(first, Place::At(fourth), Length::Bytes(third)),
            libc::SYS_pwritev => write(first, Place::At(fourth), parts),
            libc::SYS_pwritev2 => Self::Write(Write {
                fd: fd(first),
                place: if fourth == u64::MAX {
                    Place::Here
                } else {
                    Place::At(fourth)
                },
                length: parts,
                through: sixth as u32 & THROUGH != 0,
            }),
            libc::SYS_writev => write(first, Place::Here, parts),
            libc::SYS_fallocate => write(first, Place::At(third), Length::Bytes(fourth)),
            libc::SYS_sendfile => write(first, Place::Here, Length::Bytes(fourth)),
            libc::SYS_copy_file_range | libc::SYS_splice => {
                write(third, pointed(fourth), Length::Bytes(fifth))
            }
            _ => write(first, Place::Here, Length::Bytes(third)),
        }
    }
}

/// Which calls are handed over, beside waits by the wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// All that make something durable.
    pub syncs: bool,
    /// Writes to files.
    pub writes: bool,
}

/// Lets `command` hand over calls; the listener comes out of what is returned once the child runs.
///
/// # Errors
/// If there are no more descriptors.
pub fn trap(command: &mut Command, wanted: Wanted) -> io::Result<OwnedFd> {
    // Its end is seen when there is no child that could send anything.
    let (ours, theirs) = socketpair(
        AddressFamily::Unix,
        SockType::SeqPacket,
        None,
        SockFlag::SOCK_CLOEXEC,
    )?;
    let mut filter = filter(wanted);
    let install = move || send(theirs.as_raw_fd(), install(&mut filter)?);
    // SAFETY: the closure makes system calls on numbers, on the filter and on its own stack; it neither allocates nor
    // takes a lock, so it may run in the child of a fork.
    unsafe { command.pre_exec(install) };
    Ok(ours)
}

const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const IS: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const HAS: u16 = (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

fn say(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// Which calls are handed over.
fn filter(wanted: Wanted) -> Vec<libc::sock_filter> {
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
    const HOLD: u32 = libc::SECCOMP_RET_USER_NOTIF;
    let mut filter = vec![
        say(LOAD, 0, 0, offset_of!(libc::seccomp_data, arch) as u32),
        say(IS, 1, 0, MACHINE),
        say(RETURN, 0, 0, ALLOW),
        say(LOAD, 0, 0, offset_of!(libc::seccomp_data, nr) as u32),
    ];
    filter.extend(waits());
    if !wanted.syncs {
        filter.push(say(RETURN, 0, 0, ALLOW));
        return filter;
    }
    filter.extend([
        // What goes through a ring is not seen: whoever asks for one is told that there is none.
        say(IS, 0, 1, libc::SYS_io_uring_setup as u32),
        say(RETURN, 0, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
    ]);
    let mut always = vec![
        libc::SYS_fsync,
        libc::SYS_fdatasync,
        libc::SYS_syncfs,
        libc::SYS_sync,
    ];
    if wanted.writes {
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
    for call in always {
        filter.extend([say(IS, 0, 1, call as u32), say(RETURN, 0, 0, HOLD)]);
    }
    // These only with one of some flags, which stand in this argument.
    let mut flagged = vec![
        (libc::SYS_msync, 2, libc::MS_SYNC as u32),
        (libc::SYS_openat, 2, libc::O_DSYNC as u32),
        (libc::SYS_pwritev2, 5, THROUGH),
    ];
    #[cfg(target_arch = "x86_64")]
    flagged.push((libc::SYS_open, 1, libc::O_DSYNC as u32));
    for (call, argument, flags) in flagged {
        let place = argument_at(argument);
        filter.extend([
            say(IS, 0, 4, call as u32),
            say(LOAD, 0, 0, place),
            say(HAS, 0, 1, flags),
            say(RETURN, 0, 0, HOLD),
            say(RETURN, 0, 0, ALLOW),
        ]);
    }
    filter.push(say(RETURN, 0, 0, ALLOW));
    filter
}

/// Where the lower half of an argument stands: little-endian, so it comes first.
fn argument_at(number: u32) -> u32 {
    offset_of!(libc::seccomp_data, args) as u32 + 8 * number
}

/// Hands over what waits until the wall clock shows some time: with a word of memory, where there is a time at all, and
/// without.
fn waits() -> [libc::sock_filter; 14] {
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
    const HOLD: u32 = libc::SECCOMP_RET_USER_NOTIF;
    [
        say(IS, 0, 6, libc::SYS_futex as u32),
        say(LOAD, 0, 0, argument_at(1)),
        say(HAS, 0, 3, libc::FUTEX_CLOCK_REALTIME as u32),
        say(LOAD, 0, 0, argument_at(3)),
        say(IS, 1, 0, 0),
        say(RETURN, 0, 0, HOLD),
        say(RETURN, 0, 0, ALLOW),
        say(IS, 0, 6, libc::SYS_clock_nanosleep as u32),
        say(LOAD, 0, 0, argument_at(0)),
        say(IS, 0, 3, libc::CLOCK_REALTIME as u32),
        say(LOAD, 0, 0, argument_at(1)),
        say(HAS, 0, 1, libc::TIMER_ABSTIME as u32),
        say(RETURN, 0, 0, HOLD),
        say(RETURN, 0, 0, ALLOW),
    ]
}

/// Installs a filter in this thread; whoever has the descriptor answers its calls.
fn install(filter: &mut [libc::sock_filter]) -> io::Result<RawFd> {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // A signal that does not kill must not break a sync off: the kernel would make it twice.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    let patient = flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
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
    let either = || match set(patient) {
        Err(Errno::EINVAL) => set(flags),
        other => other,
    };
    let listener = match either() {
        // Who has no rights of its own must give up getting some (sudo).
        Err(Errno::EACCES) => {
            // SAFETY: numbers only.
            Errno::result(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })?;
            either()?
        }
        other => other?,
    };
    Ok(listener as RawFd)
}

/// Sends a descriptor, without allocating.
fn send(socket: RawFd, fd: RawFd) -> io::Result<()> {
    let mut byte = 0_u8;
    let mut part = libc::iovec {
        iov_base: (&raw mut byte).cast(),
        iov_len: 1,
    };
    // Room for one header with one descriptor, aligned as headers have to be.
    let mut control = [0_u64; 4];
    // SAFETY: a message is plain numbers and pointers, for which zero is a value.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    message.msg_control = control.as_mut_ptr().cast();
    // SAFETY: sizes are computed from a number; CMSG_FIRSTHDR and CMSG_DATA give places inside `control`, which is
    // larger than CMSG_SPACE of one descriptor and lives until the call returns.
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

/// The listener that the child sends before it becomes the server; waits for it. An error if there is no such child.
///
/// # Errors
/// If there is no such child.
pub fn listener(socket: &OwnedFd) -> io::Result<OwnedFd> {
    let mut byte = [0_u8];
    let mut part = [IoSliceMut::new(&mut byte)];
    let mut room = nix::cmsg_space!(RawFd);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut part, Some(&mut room), flags)?;
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(fds) = control
            && let [fd] = fds[..]
        {
            // SAFETY: the kernel has just made this descriptor for us, and nobody else knows of it.
            return Ok(unsafe { OwnedFd::from_raw_fd(fd) });
        }
    }
    Err(io::Error::other(
        "the child process sent no seccomp listener",
    ))
}

/// The next call that waits; `NotFound` if it was given up meanwhile.
///
/// # Errors
/// What the kernel says.
pub fn next(listener: impl AsFd) -> io::Result<Held> {
    // SAFETY: a notification is plain numbers; the kernel wants it zeroed.
    let mut held: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    ioctl(
        listener,
        libc::SECCOMP_IOCTL_NOTIF_RECV,
        (&raw mut held).cast(),
    )?;
    Ok(Held {
        id: held.id,
        thread: held.pid,
        call: Call::of(&held.data),
    })
}

/// Whether the call still waits. What was read of its process is only good if it does.
#[must_use]
pub fn still_waits(listener: impl AsFd, held: Held) -> bool {
    let mut id = held.id;
    ioctl(
        listener,
        libc::SECCOMP_IOCTL_NOTIF_ID_VALID,
        (&raw mut id).cast(),
    )
    .is_ok()
}

/// Lets the call return success, or this error number.
///
/// # Errors
/// If nobody waits for it any more.
pub fn answer(listener: impl AsFd, held: Held, result: Result<(), i32>) -> io::Result<()> {
    respond(listener, held, -result.err().unwrap_or(0), 0)
}

/// Lets the kernel carry the call out.
///
/// # Errors
/// If nobody waits for it any more.
pub fn go_on(listener: impl AsFd, held: Held) -> io::Result<()> {
    respond(
        listener,
        held,
        0,
        libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
    )
}

fn respond(listener: impl AsFd, held: Held, error: i32, flags: u32) -> io::Result<()> {
    let mut answer = libc::seccomp_notif_resp {
        id: held.id,
        val: 0,
        error,
        flags,
    };
    ioctl(
        listener,
        libc::SECCOMP_IOCTL_NOTIF_SEND,
        (&raw mut answer).cast(),
    )
}

fn ioctl(listener: impl AsFd, request: libc::Ioctl, value: *mut libc::c_void) -> io::Result<()> {
    // SAFETY: every caller passes a live value of the type that the request is made for.
    let done = unsafe { libc::ioctl(listener.as_fd().as_raw_fd(), request, value) };
    Errno::result(done).map(drop).map_err(Into::into)
}

/// Tries it: whether this process may have its calls handed over.
///
/// # Errors
/// If it may not.
pub fn attempt() -> io::Result<()> {
    // A filter belongs to the thread that installs it, and ends with it.
    let attempt = std::thread::spawn(|| {
        let mut nothing = [say(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW)];
        let fd = install(&mut nothing)?;
        // SAFETY: the kernel has just made this descriptor for us, and nobody else knows of it.
        drop(unsafe { OwnedFd::from_raw_fd(fd) });
        Ok(())
    });
    attempt
        .join()
        .unwrap_or_else(|_| Err(io::Error::other("the attempt panicked")))
}
