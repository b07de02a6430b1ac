//! Creates a network namespace per node and one PID namespace for all their processes, and runs
//! jobs inside them.
//!
//! The namespaces have no names in the file system. Only file descriptors and processes keep them
//! alive, so they disappear however the supervisor exits. The init process of the PID namespace
//! reads from a pipe whose write end only the supervisor holds. When the pipe closes, init exits
//! and the kernel kills all other processes in the namespace, even after `setsid`.
//!
//! An unprivileged thread cannot return from a network namespace. One dedicated thread
//! ([`NamespaceWorker`]) therefore does all work inside them and passes file descriptors to the
//! other threads.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Mutex, MutexGuard, mpsc};

use nix::fcntl::OFlag;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getgid, getuid, pipe2};

use super::NetKind;
use super::device::{Device, PacketSocket};
use super::rtnetlink::{End, Routing};
use super::system;
use crate::failure::{Context, Failure};

/// Name of each node's network interface.
pub(super) const INTERFACE: &str = "zk0";
/// Index of the first veth interface in the hub namespace, where `lo` has index 1.
const FIRST_INDEX: i32 = 2;
/// Transmit queue length of a node's TUN device.
const QUEUE_PACKETS: i32 = 4000;
/// MAC address of every node's interface. All nodes share it, so that no ARP is needed and
/// forwarded frames are accepted unchanged.
const HARDWARE: [u8; 6] = [0x02, 0x7a, 0x6b, 0, 0, 1];
/// Requested receive buffer size of a packet socket, enough for dozens of the largest segments.
const RECEIVE_BYTES: usize = 8 << 20;
/// CAP_NET_ADMIN and CAP_SYS_ADMIN, as bits of `CapEff`.
const ADMIN: u64 = 1 << 12 | 1 << 21;

/// Gives this process the capabilities to create namespaces. Must be called while the process has
/// only one thread.
///
/// Root has them already. An unprivileged user enters a new user namespace and keeps its own uid
/// and gid, so that file access and signals work as before.
///
/// # Errors
/// Fails if user namespaces are disabled, with a hint on how to enable them.
pub fn enter_user_namespace() -> Result<(), Failure> {
    if !needs_user_namespace() {
        return Ok(());
    }
    let (uid, gid) = (getuid(), getgid());
    unshare(CloneFlags::CLONE_NEWUSER)
        .doing(|| "user namespaces are disabled on this host".to_owned())
        .map_err(|failure| failure.hint(opening_user_namespaces()))?;
    let map =
        |file: &str, text: String| fs::write(file, text).doing(|| format!("cannot write {file}"));
    // Before Linux 3.19, this file does not exist and is not needed.
    let _ = fs::write("/proc/self/setgroups", "deny");
    map("/proc/self/uid_map", format!("{uid} {uid} 1"))
        .map_err(|failure| failure.hint(opening_user_namespaces()))?;
    map("/proc/self/gid_map", format!("{gid} {gid} 1"))?;
    IN_OWN.store(true, Ordering::Relaxed);
    Ok(())
}

/// Returns true if [`enter_user_namespace`] has created a user namespace.
#[must_use]
pub fn is_in_own_user_namespace() -> bool {
    IN_OWN.load(Ordering::Relaxed)
}

/// Global, because a process never leaves its user namespace.
static IN_OWN: AtomicBool = AtomicBool::new(false);

/// Returns true if this process lacks the capabilities to create network and PID namespaces.
#[must_use]
pub fn needs_user_namespace() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    effective.is_none_or(|bits| bits & ADMIN != ADMIN)
}

/// Returns a hint on how to enable unprivileged user namespaces on this host.
fn opening_user_namespaces() -> String {
    let is =
        |file: &str, value: &str| fs::read_to_string(file).is_ok_and(|text| text.trim() == value);
    if is(
        "/proc/sys/kernel/apparmor_restrict_unprivileged_userns",
        "1",
    ) {
        "sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0".to_owned()
    } else if is("/proc/sys/kernel/unprivileged_userns_clone", "0") {
        "sudo sysctl kernel.unprivileged_userns_clone=1".to_owned()
    } else if is("/proc/sys/user/max_user_namespaces", "0") {
        "sudo sysctl user.max_user_namespaces=10000".to_owned()
    } else if nix::unistd::geteuid().is_root() {
        "use `--net loopback`; in a container, root needs the capabilities SYS_ADMIN and \
         NET_ADMIN (docker run --cap-add …) and a seccomp profile that allows unshare"
            .to_owned()
    } else {
        "use `--net loopback`, or run as root".to_owned()
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Owns the namespaces of a lab and runs jobs inside them.
pub(super) struct Keeper {
    jobs: mpsc::Sender<Job>,
    /// Network namespace of each endpoint. `None` for an unused index.
    spaces: Mutex<Vec<Option<OwnedFd>>>,
    /// The hub namespace, which holds one end of every veth pair, and its next interface index.
    hub: Option<(OwnedFd, AtomicI32)>,
    first_process: Pid,
    /// Write end of the pipe that keeps the init process alive.
    _life: OwnedFd,
}

impl fmt::Debug for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} namespaces", self.spaces().len())
    }
}

/// Resources that the worker thread creates at startup.
struct Made {
    spaces: Vec<OwnedFd>,
    devices: Vec<Device>,
    hub: Option<OwnedFd>,
    first_process: Pid,
    life: OwnedFd,
}

impl Keeper {
    /// Starts the worker and creates a network namespace with a device for each address.
    ///
    /// # Errors
    /// Fails if the thread, a namespace or a device cannot be created.
    pub(super) fn start(
        kind: NetKind,
        addresses: Vec<Ipv4Addr>,
    ) -> Result<(Self, Vec<Device>), Failure> {
        let (jobs, work) = mpsc::channel::<Job>();
        let (tell, told) = mpsc::channel();
        std::thread::Builder::new()
            .name("namespaces".to_owned())
            .spawn(move || {
                let made = make(kind, &addresses);
                let is_made = made.is_ok();
                if tell.send(made).is_ok() && is_made {
                    work.into_iter().for_each(|job| job());
                }
            })
            .doing(|| "cannot start a thread".to_owned())?;
        let made = told
            .recv()
            .doing(|| "the namespace thread panicked".to_owned())??;
        let next = FIRST_INDEX + i32::try_from(made.spaces.len()).unwrap_or(i32::MAX);
        let keeper = Self {
            jobs,
            hub: made.hub.map(|hub| (hub, AtomicI32::new(next))),
            spaces: Mutex::new(made.spaces.into_iter().map(Some).collect()),
            first_process: made.first_process,
            _life: made.life,
        };
        Ok((keeper, made.devices))
    }

    /// Runs `work` inside the network namespace of endpoint `index` and waits for the result.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or `work` fails.
    pub(super) fn within<T: Send + 'static>(
        &self,
        index: usize,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let space = self
            .space(index)
            .ok_or_else(|| io::Error::other("the node has been removed"))?;
        // The descriptor stays valid: `self` outlives this call, and `leave` closes it only after
        // earlier jobs have run.
        self.work(move || enter(space).and_then(|()| work()))?
    }

    /// Runs `work` on the worker thread and waits for the result.
    fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let (tell, told) = mpsc::sync_channel(1);
        let job = move || {
            // The receiver is gone if the caller panicked.
            let _ = tell.send(work());
        };
        let gone = || io::Error::other("the namespace thread has exited");
        self.jobs.send(Box::new(job)).map_err(|_| gone())?;
        told.recv().map_err(|_| gone())
    }

    /// Creates a network namespace for a new endpoint and returns the emulator's end of its
    /// interface.
    ///
    /// # Errors
    /// Fails if the namespace or the device cannot be created.
    pub(super) fn join(&self, place: usize, address: Ipv4Addr) -> Result<Device, Failure> {
        let hub = self.hub.as_ref().map(|(hub, next)| {
            let index = next.fetch_add(1, Ordering::Relaxed);
            (hub.as_raw_fd(), index)
        });
        let (space, device) = self
            .work(move || one_more(hub, address))
            .doing(|| "cannot create a network namespace".to_owned())??;
        let mut spaces = self.spaces();
        if spaces.len() <= place {
            spaces.resize_with(place + 1, || None);
        }
        spaces[place] = Some(space);
        Ok(device)
    }

    /// Releases an endpoint's namespace. The kernel removes it with its last process and socket.
    pub(super) fn leave(&self, place: usize) {
        let space = self.spaces()[place].take();
        // Close it on the worker thread, so that no queued job sees the descriptor number reused.
        drop(self.work(move || drop(space)));
    }

    fn spaces(&self) -> MutexGuard<'_, Vec<Option<OwnedFd>>> {
        self.spaces
            .lock()
            .expect("the namespaces lock is not poisoned")
    }

    /// Returns the descriptor of an endpoint's network namespace, or `None` if the endpoint was
    /// removed.
    pub(super) fn space(&self, place: usize) -> Option<RawFd> {
        let spaces = self.spaces();
        let space = spaces.get(place)?.as_ref()?;
        Some(space.as_raw_fd())
    }

    /// Returns the pid of the PID namespace's init process, as seen from this process.
    pub(super) fn first_process(&self) -> Pid {
        self.first_process
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        // The init process exits when `_init_pipe` closes, which kills the rest of its namespace.
        // Do not block here: init may wait for children that only the caller can reap.
        let _ = waitpid(self.first_process, Some(WaitPidFlag::WNOHANG));
    }
}

fn make(kind: NetKind, addresses: &[Ipv4Addr]) -> Result<Made, Failure> {
    let cannot = || "cannot create network namespaces".to_owned();
    unshare(CloneFlags::CLONE_NEWPID).doing(cannot)?;
    let (end, life) = pipe2(OFlag::O_CLOEXEC).doing(cannot)?;
    let first_process = {
        // The child closes everything but the read end. If it kept the write end, it would never
        // see end of file.
        system::fork_first_process(&end).doing(cannot)?
    };
    drop(end);
    match spaces(kind, addresses) {
        Ok((spaces, devices, hub)) => Ok(Made {
            spaces,
            devices,
            hub,
            first_process,
            life,
        }),
        Err(failure) => {
            drop(life);
            // The init process exits at once, because its pipe is now closed.
            let _ = waitpid(first_process, None);
            Err(failure)
        }
    }
}

/// Moves the calling thread into the network namespace that a descriptor refers to.
fn enter(space: RawFd) -> io::Result<()> {
    let space = File::open(format!("/proc/self/fd/{space}"))?;
    Ok(setns(space, CloneFlags::CLONE_NEWNET)?)
}

/// Opens the network namespace of the calling thread.
fn own_space() -> io::Result<OwnedFd> {
    File::open("/proc/thread-self/ns/net").map(OwnedFd::from)
}

/// Creates one network namespace with this address. For the packet backend, `hub` is the hub
/// namespace and its next interface index.
fn one_more(hub: Option<(RawFd, i32)>, address: Ipv4Addr) -> Result<(OwnedFd, Device), Failure> {
    let cannot = || "cannot create a network namespace".to_owned();
    let mut hub = match hub {
        Some((hub, index)) => {
            enter(hub).doing(cannot)?;
            Some(Hub::open(1, index)?)
        }
        None => None,
    };
    unshare(CloneFlags::CLONE_NEWNET).doing(cannot)?;
    let space = own_space().doing(cannot)?;
    let device = furnish(address, &space, hub.as_mut())?;
    Ok((space, device))
}

type Spaces = (Vec<OwnedFd>, Vec<Device>, Option<OwnedFd>);

/// Creates a network namespace and a device for each address, and the hub namespace for the packet
/// backend.
fn spaces(kind: NetKind, addresses: &[Ipv4Addr]) -> Result<Spaces, Failure> {
    let cannot = || "cannot create network namespaces".to_owned();
    let mut hub = match kind {
        NetKind::Packet => {
            unshare(CloneFlags::CLONE_NEWNET).doing(cannot)?;
            let space = own_space().doing(cannot)?;
            Some((Hub::open(addresses.len(), FIRST_INDEX)?, space))
        }
        _ => None,
    };
    let mut spaces = Vec::new();
    let mut devices = Vec::new();
    for address in addresses {
        unshare(CloneFlags::CLONE_NEWNET).doing(cannot)?;
        let space = own_space().doing(cannot)?;
        let open = hub.as_mut().map(|(hub, _)| hub);
        devices.push(furnish(*address, &space, open)?);
        spaces.push(space);
    }
    Ok((spaces, devices, hub.map(|(_, space)| space)))
}

/// Sockets in the hub namespace, which holds one end of every veth pair. Used only while pairs are
/// created.
struct Hub {
    routing: Routing,
    /// Packet sockets that are not bound yet.
    sockets: Vec<OwnedFd>,
    /// Interface index for the next veth pair.
    index: i32,
}

impl Hub {
    /// Opens `count` packet sockets. The calling thread must be in the hub namespace, and `index`
    /// is its next interface index.
    fn open(count: usize, index: i32) -> Result<Self, Failure> {
        let cannot = || "cannot open packet sockets".to_owned();
        let sockets = (0..count).map(|_| {
            let socket = system::open_packet_socket()?;
            // Only the host's root may exceed the system-wide limit.
            let _ = setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BYTES);
            let _ = setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BYTES);
            Ok(socket)
        });
        Ok(Self {
            routing: Routing::open().doing(cannot)?,
            sockets: sockets.collect::<io::Result<_>>().doing(cannot)?,
            index,
        })
    }

    /// Creates a veth pair from the hub into `netns` and returns the packet socket on the hub's
    /// end.
    fn connect(&mut self, space: &OwnedFd) -> io::Result<OwnedFd> {
        let near = End {
            name: &format!("v{}", self.index),
            index: self.index,
            hardware: None,
            flags: nix::libc::IFF_UP,
            space: None,
        };
        let far = End {
            name: INTERFACE,
            index: 0,
            hardware: Some(HARDWARE),
            flags: 0,
            space: Some(space),
        };
        self.routing.make_veth(near, far)?;
        let socket = self.sockets.pop().expect("one socket was opened for each node");
        system::bind_packet_socket(&socket, self.index)?;
        self.index += 1;
        Ok(socket)
    }
}

/// Configures the interfaces in the calling thread's network namespace.
fn furnish(address: Ipv4Addr, space: &OwnedFd, hub: Option<&mut Hub>) -> Result<Device, Failure> {
    let cannot = || format!("cannot set up the interface of {address}");
    let control = control_socket().doing(cannot)?;
    system::set_up(&control, "lo").doing(cannot)?;
    system::narrow_loopback(&control).doing(cannot)?;
    let device = match hub {
        Some(hub) => {
            let socket = hub
                .connect(space)
                .doing(|| "cannot create a veth pair".to_owned())?;
            let mut routing = Routing::open().doing(cannot)?;
            routing.route_localnet(INTERFACE).doing(cannot)?;
            system::set_address(&control, INTERFACE, address).doing(cannot)?;
            system::set_up_without_arp(&control, INTERFACE).doing(cannot)?;
            hub.routing.settle(hub.index - 1).doing(cannot)?;
            Device::Packet(PacketSocket::new(socket, control, INTERFACE, HARDWARE))
        }
        None => {
            let device = system::open_tun(INTERFACE)
                .doing(|| "cannot create a TUN device".to_owned())
                .map_err(|failure| failure.hint(opening_tun()))?;
            system::set_tun_offload(&device, true).doing(cannot)?;
            let mut routing = Routing::open().doing(cannot)?;
            routing.route_localnet(INTERFACE).doing(cannot)?;
            system::set_address(&control, INTERFACE, address).doing(cannot)?;
            // Only the host's root may set this. Otherwise the kernel's default of 500 applies.
            let _ = system::set_queue_length(&control, INTERFACE, QUEUE_PACKETS);
            system::set_up(&control, INTERFACE).doing(cannot)?;
            Device::Tun(device)
        }
    };
    let gid = getgid();
    // Allow unprivileged `ping`, if the kernel supports that.
    let _ = fs::write(
        "/proc/sys/net/ipv4/ping_group_range",
        format!("{gid} {gid}"),
    );
    Ok(device)
}

/// Returns a hint on how to let this user create TUN devices.
fn opening_tun() -> String {
    if fs::exists("/dev/net/tun").unwrap_or(false) {
        "sudo chmod 666 /dev/net/tun, or use `--net packet`".to_owned()
    } else {
        "sudo modprobe tun, or use `--net packet`".to_owned()
    }
}

fn control_socket() -> io::Result<OwnedFd> {
    Ok(socket(
        AddressFamily::Inet,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        None,
    )?)
}
