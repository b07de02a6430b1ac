//! Safe wrappers for the networking system calls that need `unsafe`: ioctls on sockets and TUN
//! devices, packet sockets, and code that runs after a fork. Everything else uses `nix`.
//!
//! The wrappers contain no policy.

#![expect(
    unsafe_code,
    reason = "ioctl and fork are unsafe, and nix has no safe wrappers for these calls"
)]

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::fcntl::OFlag;
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use nix::unistd::{ForkResult, Pid, fork};

/// Size of an interface name, including the terminating NUL.
const NAME_SIZE: usize = 16;

/// `struct ifreq` of Linux: a name and 24 bytes whose meaning depends on the request.
#[repr(C, align(8))]
struct InterfaceRequest {
    name: [u8; NAME_SIZE],
    value: [u8; 24],
}

impl InterfaceRequest {
    fn new(name: &str) -> Self {
        assert!(name.len() < NAME_SIZE, "the interface name is too long");
        let mut request = Self {
            name: [0; NAME_SIZE],
            value: [0; 24],
        };
        request.name[..name.len()].copy_from_slice(name.as_bytes());
        request
    }

    fn flags(name: &str, flags: i32) -> Self {
        let mut request = Self::new(name);
        let flags = i16::try_from(flags).expect("interface flags fit in 16 bits");
        request.value[..2].copy_from_slice(&flags.to_ne_bytes());
        request
    }

    fn with_int(name: &str, number: i32) -> Self {
        let mut request = Self::new(name);
        request.value[..4].copy_from_slice(&number.to_ne_bytes());
        request
    }

    /// Creates a request whose value is a `struct sockaddr_in` without a port.
    fn address(name: &str, address: Ipv4Addr) -> Self {
        let mut request = Self::new(name);
        let family = u16::try_from(libc::AF_INET).expect("address families are small");
        request.value[..2].copy_from_slice(&family.to_ne_bytes());
        request.value[4..8].copy_from_slice(&address.octets());
        request
    }

    fn ioctl(&mut self, fd: impl AsFd, request: libc::Ioctl) -> io::Result<()> {
        // SAFETY: `self` is a live `struct ifreq` (40 bytes, checked below), which every request of
        // this module takes. The kernel accesses nothing beyond it and keeps no reference.
        let result = unsafe { libc::ioctl(fd.as_fd().as_raw_fd(), request, &raw mut *self) };
        nix::errno::Errno::result(result)
            .map(drop)
            .map_err(Into::into)
    }
}

const _: () = assert!(size_of::<InterfaceRequest>() == size_of::<libc::ifreq>());

/// Creates a TUN device in the network namespace of the calling thread. Each packet is preceded by
/// a 10-byte virtio header.
///
/// # Errors
/// Fails if `/dev/net/tun` cannot be opened or the caller lacks privileges in the namespace.
pub(super) fn open_tun(name: &str) -> io::Result<OwnedFd> {
    let flags = OFlag::O_RDWR | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
    let device = nix::fcntl::open("/dev/net/tun", flags, nix::sys::stat::Mode::empty())?;
    let kind = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    InterfaceRequest::flags(name, kind).ioctl(&device, libc::TUNSETIFF)?;
    Ok(device)
}

/// Enables checksum offload on a TUN device, and TCP segmentation offload if `tso` is set.
///
/// # Errors
/// Fails if the kernel does not support the flags.
pub(super) fn set_tun_offload(device: &OwnedFd, tso: bool) -> io::Result<()> {
    let checksum = libc::TUN_F_CSUM;
    let flags = if tso {
        checksum | libc::TUN_F_TSO4 | libc::TUN_F_TSO6
    } else {
        checksum
    };
    let flags = libc::c_ulong::from(flags);
    // SAFETY: TUNSETOFFLOAD takes its flags by value; no memory is involved.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETOFFLOAD, flags) };
    nix::errno::Errno::result(result)
        .map(drop)
        .map_err(Into::into)
}

/// Assigns an IPv4 address in the subnet of all endpoints to an interface. `control` is any socket
/// in the interface's namespace.
///
/// # Errors
/// Fails if an ioctl fails.
pub(super) fn set_address(control: &OwnedFd, name: &str, address: Ipv4Addr) -> io::Result<()> {
    InterfaceRequest::address(name, address).ioctl(control, libc::SIOCSIFADDR)?;
    // Covers both 127.76.0.0/16 and 127.77.0.0/16.
    let mask = Ipv4Addr::new(255, 254, 0, 0);
    InterfaceRequest::address(name, mask).ioctl(control, libc::SIOCSIFNETMASK)
}

/// Returns the index of an interface. `control` is any socket in the interface's namespace.
///
/// # Errors
/// Fails if the interface does not exist.
pub(super) fn interface_index(control: &OwnedFd, name: &str) -> io::Result<i32> {
    let mut request = InterfaceRequest::new(name);
    request.ioctl(control, libc::SIOCGIFINDEX)?;
    let [a, b, c, d, ..] = request.value;
    Ok(i32::from_ne_bytes([a, b, c, d]))
}

/// Restricts the loopback interface to 127.0.0.0/16, because the nodes' addresses also lie in
/// 127.0.0.0/8.
///
/// # Errors
/// Fails if the ioctl fails.
pub(super) fn narrow_loopback_prefix(control: &OwnedFd) -> io::Result<()> {
    let mask = Ipv4Addr::new(255, 255, 0, 0);
    InterfaceRequest::address("lo", mask).ioctl(control, libc::SIOCSIFNETMASK)
}

/// Sets the transmit queue length of an interface, beyond which the kernel drops packets.
///
/// # Errors
/// Fails if the ioctl fails.
pub(super) fn set_queue_length(control: &OwnedFd, name: &str, packets: i32) -> io::Result<()> {
    InterfaceRequest::with_int(name, packets).ioctl(control, libc::SIOCSIFTXQLEN)
}

/// Brings an interface up.
///
/// # Errors
/// Fails if the ioctl fails.
pub(super) fn bring_up(control: &OwnedFd, name: &str) -> io::Result<()> {
    InterfaceRequest::flags(name, libc::IFF_UP | libc::IFF_RUNNING)
        .ioctl(control, libc::SIOCSIFFLAGS)
}

/// Brings an interface up with ARP disabled.
///
/// # Errors
/// Fails if the ioctl fails.
pub(super) fn bring_up_without_arp(control: &OwnedFd, name: &str) -> io::Result<()> {
    let flags = libc::IFF_UP | libc::IFF_RUNNING | libc::IFF_NOARP;
    InterfaceRequest::flags(name, flags).ioctl(control, libc::SIOCSIFFLAGS)
}

/// Enables or disables TCP segmentation offload on an interface (`ETHTOOL_STSO`).
///
/// # Errors
/// Fails if the ioctl fails.
pub(super) fn set_segmentation_offload(
    control: &OwnedFd,
    name: &str,
    enabled: bool,
) -> io::Result<()> {
    const ETHTOOL_STSO: u32 = 0x1f;
    // `struct ethtool_value`: the command and its argument.
    let mut value = [ETHTOOL_STSO, u32::from(enabled)];
    let pointer = (&raw mut value).expose_provenance().to_ne_bytes();
    let mut request = InterfaceRequest::new(name);
    request.value[..pointer.len()].copy_from_slice(&pointer);
    // The safety argument of `send` also covers `value`: it outlives the call, and this command
    // reads nothing else.
    request.ioctl(control, libc::SIOCETHTOOL)
}

/// Opens a packet socket in the network namespace of the calling thread. It receives nothing until
/// it is bound. Each packet is preceded by a 10-byte virtio header.
///
/// # Errors
/// Fails if the caller lacks privileges in the namespace.
pub(super) fn open_packet_socket() -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
    let enable: libc::c_int = 1;
    // SAFETY: the option takes an `int`, which lives until the call returns; its size is given.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            PACKET_VNET_HDR,
            (&raw const enable).cast(),
            size_of_val(&enable) as libc::socklen_t,
        )
    };
    nix::errno::Errno::result(result)?;
    Ok(socket)
}

/// `PACKET_VNET_HDR` of `linux/if_packet.h`.
const PACKET_VNET_HDR: libc::c_int = 15;

/// Binds a packet socket to the IPv4 traffic of the interface with this index.
///
/// # Errors
/// Fails if there is no such interface.
pub(super) fn bind_packet_socket(socket: &OwnedFd, index: i32) -> io::Result<()> {
    let family = u16::try_from(libc::AF_PACKET).expect("address families are small");
    let protocol = u16::try_from(libc::ETH_P_IP).expect("ether types have 16 bits");
    let address = libc::sockaddr_ll {
        sll_family: family,
        sll_protocol: protocol.to_be(),
        sll_ifindex: index,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };

    // SAFETY: `address` is a fully initialized `struct sockaddr_ll` of the given size, and the
    // kernel copies it.
    let result = unsafe {
        libc::bind(
            socket.as_raw_fd(),
            (&raw const address).cast(),
            size_of_val(&address) as libc::socklen_t,
        )
    };
    nix::errno::Errno::result(result)
        .map(drop)
        .map_err(Into::into)
}

/// Makes the kernel discard, without a response, every packet for a TCP socket, or ends that.
///
/// It requires the highest TTL (`IP_MINTTL`), which no local sender uses. A kernel without that
/// option keeps acknowledging packets.
pub(super) fn set_ignores_packets(socket: impl AsFd, ignores: bool) {
    set_ip_option(socket, libc::IP_MINTTL, if ignores { 255 } else { 0 });
}

/// Lets `connect` choose the port of a bound socket, so that ports in TIME_WAIT can be reused.
pub(super) fn defer_port_choice(socket: impl AsFd) {
    set_ip_option(socket, libc::IP_BIND_ADDRESS_NO_PORT, 1);
}

/// Sets an IP option of a socket, if the kernel has that option.
fn set_ip_option(socket: impl AsFd, option: libc::c_int, value: libc::c_int) {
    let (fd, size) = (
        socket.as_fd().as_raw_fd(),
        size_of_val(&value) as libc::socklen_t,
    );
    // SAFETY: the options take an `int`, which lives until the call returns; its size is given.
    unsafe {
        libc::setsockopt(
            fd,
            libc::IPPROTO_IP,
            option,
            (&raw const value).cast(),
            size,
        )
    };
}

/// Gives the calling process a mount namespace in which `/proc` shows its own PID namespace.
pub(super) fn remount_proc() -> nix::Result<()> {
    const NONE: Option<&std::ffi::CStr> = None;
    unshare(CloneFlags::CLONE_NEWNS)?;
    // The host's later mounts still appear here, but this one must not appear on the host.
    let one_way = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(NONE, c"/", NONE, one_way, NONE)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some(c"proc"), c"/proc", Some(c"proc"), flags, NONE)
}

/// Makes `/proc` show the PID namespace in which a command starts.
pub fn mount_own_proc(command: &mut Command) {
    // SAFETY: the closure only makes system calls, so it may run in the child of a fork.
    unsafe { command.pre_exec(|| Ok(remount_proc()?)) };
}

/// Makes a command start in a network namespace.
pub(super) fn start_in_netns(command: &mut Command, netns: OwnedFd) {
    // SAFETY: the closure only makes a system call, so it may run in the child of a fork.
    unsafe { command.pre_exec(move || Ok(setns(&netns, CloneFlags::CLONE_NEWNET)?)) };
}

/// Runs `attempt` in a forked child, and returns its result. The attempt may only make system calls.
pub(super) fn try_in_child(attempt: impl FnOnce() -> nix::Result<()>) -> nix::Result<()> {
    let (reader, writer) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
    // SAFETY: the child makes only system calls, and exits without running any handler.
    let ForkResult::Parent { child } = unsafe { fork() }? else {
        let errno = attempt().err().map_or(0, |errno| errno as u8);
        let _ = nix::unistd::write(&writer, &[errno]);
        // SAFETY: `_exit` has no preconditions.
        unsafe { libc::_exit(0) }
    };
    drop(writer);
    // A seccomp filter may kill the child before it writes its result.
    let mut errno = [libc::EPERM as u8];
    nix::unistd::read(&reader, &mut errno)?;
    // This fails if SIGCHLD is ignored, in which case the kernel reaps the child.
    let _ = nix::sys::wait::waitpid(child, None);
    match errno {
        [0] => Ok(()),
        [errno] => Err(nix::errno::Errno::from_raw(errno.into())),
    }
}

/// Forks a process that exits once all write ends of `pipe` are closed.
///
/// If the calling thread has just unshared its PID namespace, the child is the init process of the
/// new one. When it exits, the kernel kills all other processes in the namespace, regardless of
/// their sessions and process groups.
///
/// # Errors
/// Fails if the fork fails.
pub(super) fn fork_init(pipe: &OwnedFd) -> io::Result<Pid> {
    let pipe = pipe.as_raw_fd();
    // SAFETY: the child of a multi-threaded process may only make system calls. `run_init` does
    // nothing else: it does not allocate, takes no lock and never returns.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok(child),
        ForkResult::Child => run_init(pipe),
    }
}

fn run_init(pipe: libc::c_int) -> ! {
    // SAFETY: only system calls with integers and live local buffers. Closing all descriptors is
    // sound because this process uses only `pipe`, which is first moved to descriptor 0.
    unsafe {
        // Reap orphaned processes of the namespace automatically.
        libc::signal(libc::SIGCHLD, libc::SIG_IGN);
        libc::dup2(pipe, 0);
        // Only glibc 2.34 and later have a wrapper for this call.
        libc::syscall(libc::SYS_close_range, 1_u32, libc::c_uint::MAX, 0_u32);
        libc::prctl(libc::PR_SET_NAME, c"zklab-init".as_ptr());
        let mut byte = 0_u8;
        loop {
            let count = libc::read(0, (&raw mut byte).cast(), 1);
            let interrupted = count < 0 && *libc::__errno_location() == libc::EINTR;
            if !interrupted {
                libc::_exit(0);
            }
        }
    }
}
