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

use std::ffi::CStr;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, mpsc};
use std::{fmt, io};

use nix::fcntl::OFlag;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};
use nix::sys::stat::Mode;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getgid, getuid, pipe2};
use zklab_base::error::{ErrorContext, LabError};

use super::device::{Device, PacketSocket};
use super::rtnetlink::{RouteSocket, VethEnd};
use super::{NetKind, system};

/// Name of each node's network interface.
pub(super) const INTERFACE: &str = "zk0";
/// Index of the first veth interface in the hub namespace, where `lo` has index 1.
const FIRST_VETH_INDEX: i32 = 2;
/// Transmit queue length of a node's TUN device.
const TUN_TX_QUEUE_PACKETS: i32 = 4000;
/// MAC address of every node's interface. All nodes share it, so that no ARP is needed and
/// forwarded frames are accepted unchanged.
const MAC_ADDRESS: [u8; 6] = [0x02, 0x7a, 0x6b, 0, 0, 1];
/// Requested receive buffer size of a packet socket, enough for dozens of the largest segments.
const RECEIVE_BYTES: usize = 8 << 20;
/// CAP_NET_ADMIN and CAP_SYS_ADMIN, as bits of `CapEff`.
const ADMIN_CAPS: u64 = 1 << 12 | 1 << 21;

/// Gives this process the capabilities to create namespaces. Must be called while the process has
/// only one thread.
///
/// Does nothing if `CapEff` already has `CAP_NET_ADMIN` and `CAP_SYS_ADMIN`, which root in a
/// container may lack. Otherwise the process enters a new user namespace and keeps its own uid and
/// gid, so that file access and signals work as before.
///
/// # Errors
/// Fails if user namespaces are restricted, with a hint on how to allow them. The process is then
/// unchanged.
pub fn enter_user_namespace() -> Result<(), LabError> {
    if !needs_user_namespace() {
        return Ok(());
    }

    let uid = getuid();
    let gid = getgid();
    let uid_map = format!("{uid} {uid} 1");
    let gid_map = format!("{gid} {gid} 1");

    let write = |file: &CStr, text: &str| {
        let file = nix::fcntl::open(file, OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty())?;
        nix::unistd::write(file, text.as_bytes()).map(drop)
    };
    let enter = || {
        unshare(CloneFlags::CLONE_NEWUSER)?;
        // Before Linux 3.19, this file does not exist and is not needed.
        let _ = write(c"/proc/self/setgroups", "deny");
        write(c"/proc/self/uid_map", &uid_map)?;
        write(c"/proc/self/gid_map", &gid_map)
    };

    // Ubuntu 24.04 lets a process enter a user namespace, but then denies it the id maps and all
    // capabilities. The process cannot return, and would have lost its uid, so a child tries first.
    system::try_in_child(|| enter().and_then(|()| unshare(CloneFlags::CLONE_NEWPID)))
        .and_then(|()| enter())
        .map_err(io::Error::from)
        .doing(|| "user namespaces are disabled on this host".to_owned())
        .map_err(|failure| failure.hint(user_namespace_hint()))?;

    IN_OWN_USER_NAMESPACE.store(true, Ordering::Relaxed);
    Ok(())
}

/// Returns true if [`enter_user_namespace`] has created a user namespace.
#[must_use]
pub fn is_in_own_user_namespace() -> bool {
    IN_OWN_USER_NAMESPACE.load(Ordering::Relaxed)
}

/// Global, because a process never leaves its user namespace.
static IN_OWN_USER_NAMESPACE: AtomicBool = AtomicBool::new(false);

/// Returns true if this process lacks the capabilities to create network and PID namespaces.
#[must_use]
pub fn needs_user_namespace() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    effective.is_none_or(|bits| bits & ADMIN_CAPS != ADMIN_CAPS)
}

/// Returns a hint on how to enable unprivileged user namespaces on this host.
fn user_namespace_hint() -> String {
    let has_value =
        |file: &str, value: &str| fs::read_to_string(file).is_ok_and(|text| text.trim() == value);
    if has_value(
        "/proc/sys/kernel/apparmor_restrict_unprivileged_userns",
        "1",
    ) {
        "sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0".to_owned()
    } else if has_value("/proc/sys/kernel/unprivileged_userns_clone", "0") {
        "sudo sysctl kernel.unprivileged_userns_clone=1".to_owned()
    } else if has_value("/proc/sys/user/max_user_namespaces", "0") {
        "sudo sysctl user.max_user_namespaces=10000".to_owned()
    } else if nix::unistd::geteuid().is_root() {
        "omit --net; for namespaces in a container, root needs the capabilities SYS_ADMIN and \
         NET_ADMIN (docker run --cap-add …) and a seccomp profile that allows unshare"
            .to_owned()
    } else {
        "omit --net, or run as root".to_owned()
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Owns the namespaces of a lab and runs jobs inside them.
pub(super) struct NamespaceWorker {
    jobs: mpsc::Sender<Job>,
    /// Network namespace of each endpoint. `None` for an unused index.
    namespaces: Mutex<Vec<Option<OwnedFd>>>,
    /// The hub namespace, which holds one end of every veth pair, and its next interface index.
    hub_netns_and_next_index: Option<(OwnedFd, AtomicI32)>,
    init_pid: Pid,
    can_mount_proc: OnceLock<bool>,
    /// Write end of the pipe that keeps the init process alive.
    _init_pipe: OwnedFd,
}

impl fmt::Debug for NamespaceWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} namespaces", self.namespaces().len())
    }
}

/// Resources that the worker thread creates at startup.
struct NamespaceSet {
    namespaces: Vec<OwnedFd>,
    devices: Vec<Device>,
    hub: Option<OwnedFd>,
    init_pid: Pid,
    init_pipe: OwnedFd,
}

impl NamespaceWorker {
    /// Starts the worker and creates a network namespace with a device for each address.
    ///
    /// # Errors
    /// Fails if the thread, a namespace or a device cannot be created.
    pub(super) fn start(
        kind: NetKind,
        addresses: Vec<Ipv4Addr>,
    ) -> Result<(Self, Vec<Device>), LabError> {
        let (jobs, job_queue) = mpsc::channel::<Job>();
        let (setup_sender, setup_receiver) = mpsc::channel();
        std::thread::Builder::new()
            .name("namespaces".to_owned())
            .spawn(move || {
                let created = create_namespaces(kind, &addresses);
                let is_ok = created.is_ok();
                if setup_sender.send(created).is_ok() && is_ok {
                    for job in job_queue {
                        job();
                    }
                }
            })
            .doing(|| "cannot start a thread".to_owned())?;

        let created = setup_receiver
            .recv()
            .doing(|| "the namespace thread panicked".to_owned())??;

        let next_index =
            FIRST_VETH_INDEX + i32::try_from(created.namespaces.len()).unwrap_or(i32::MAX);
        let worker = Self {
            jobs,
            hub_netns_and_next_index: created.hub.map(|hub| (hub, AtomicI32::new(next_index))),
            namespaces: Mutex::new(created.namespaces.into_iter().map(Some).collect()),
            init_pid: created.init_pid,
            can_mount_proc: OnceLock::new(),
            _init_pipe: created.init_pipe,
        };
        Ok((worker, created.devices))
    }

    /// Runs `work` inside the network namespace of endpoint `index` and waits for the result.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or `work` fails.
    pub(super) fn run_in<T: Send + 'static>(
        &self,
        index: usize,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let netns = self
            .netns_fd(index)
            .ok_or_else(|| io::Error::other("the node has been removed"))?;
        // The descriptor stays valid: `self` outlives this call, and `leave` closes it only after
        // earlier jobs have run.
        self.run_on_worker(move || enter(netns).and_then(|()| work()))?
    }

    /// Runs `work` on the worker thread and waits for the result.
    fn run_on_worker<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let job = move || {
            // The receiver is gone if the caller panicked.
            let _ = sender.send(work());
        };
        let gone = || io::Error::other("the namespace thread has exited");
        self.jobs.send(Box::new(job)).map_err(|_| gone())?;
        receiver.recv().map_err(|_| gone())
    }

    /// Creates a network namespace for a new endpoint and returns the emulator's end of its
    /// interface.
    ///
    /// # Errors
    /// Fails if the namespace or the device cannot be created.
    pub(super) fn join(&self, endpoint: usize, address: Ipv4Addr) -> Result<Device, LabError> {
        let hub = self.hub_netns_and_next_index.as_ref().map(|(hub, next)| {
            let index = next.fetch_add(1, Ordering::Relaxed);
            (hub.as_raw_fd(), index)
        });
        let (netns, device) = self
            .run_on_worker(move || add_netns(hub, address))
            .doing(|| "cannot create a network namespace".to_owned())??;
        let mut namespaces = self.namespaces();
        if namespaces.len() <= endpoint {
            namespaces.resize_with(endpoint + 1, || None);
        }
        namespaces[endpoint] = Some(netns);
        Ok(device)
    }

    /// Releases an endpoint's namespace. The kernel removes it with its last process and socket.
    pub(super) fn leave(&self, endpoint: usize) {
        let netns = self.namespaces()[endpoint].take();
        // Close it on the worker thread, so that no queued job sees the descriptor number reused.
        drop(self.run_on_worker(move || drop(netns)));
    }

    fn namespaces(&self) -> MutexGuard<'_, Vec<Option<OwnedFd>>> {
        self.namespaces
            .lock()
            .expect("the namespaces lock is not poisoned")
    }

    /// Returns the descriptor of an endpoint's network namespace, or `None` if the endpoint was
    /// removed.
    pub(super) fn netns_fd(&self, endpoint: usize) -> Option<RawFd> {
        let namespaces = self.namespaces();
        let netns = namespaces.get(endpoint)?.as_ref()?;
        Some(netns.as_raw_fd())
    }

    /// Returns true if a process in the PID namespace can mount its own `/proc`. Most containers
    /// forbid that, because they hide parts of theirs.
    pub(super) fn can_mount_proc(&self) -> bool {
        *self.can_mount_proc.get_or_init(|| {
            let attempt = self.run_on_worker(|| system::try_in_child(system::remount_proc));
            matches!(attempt, Ok(Ok(())))
        })
    }

    /// Returns the pid of the PID namespace's init process, as seen from this process.
    pub(super) fn init_pid(&self) -> Pid {
        self.init_pid
    }
}

impl Drop for NamespaceWorker {
    fn drop(&mut self) {
        // The init process exits when `_init_pipe` closes, which kills the rest of its namespace.
        // Do not block here: init may wait for children that only the caller can reap.
        let _ = waitpid(self.init_pid, Some(WaitPidFlag::WNOHANG));
    }
}

fn create_namespaces(kind: NetKind, addresses: &[Ipv4Addr]) -> Result<NamespaceSet, LabError> {
    let context = || "cannot create network namespaces".to_owned();
    unshare(CloneFlags::CLONE_NEWPID).doing(context)?;

    let (read_end, init_pipe) = pipe2(OFlag::O_CLOEXEC).doing(context)?;
    // The child closes everything but the read end. If it kept the write end, it would never see
    // end of file.
    let init_pid = system::fork_init(&read_end).doing(context)?;
    drop(read_end);

    match create_net_namespaces(kind, addresses) {
        Ok((namespaces, devices, hub)) => Ok(NamespaceSet {
            namespaces,
            devices,
            hub,
            init_pid,
            init_pipe,
        }),
        Err(failure) => {
            drop(init_pipe);
            // The init process exits at once, because its pipe is now closed.
            let _ = waitpid(init_pid, None);
            Err(failure)
        }
    }
}

/// Moves the calling thread into the network namespace that a descriptor refers to.
fn enter(netns: RawFd) -> io::Result<()> {
    let netns = File::open(format!("/proc/self/fd/{netns}"))?;
    Ok(setns(netns, CloneFlags::CLONE_NEWNET)?)
}

/// Opens the network namespace of the calling thread.
fn current_netns() -> io::Result<OwnedFd> {
    File::open("/proc/thread-self/ns/net").map(OwnedFd::from)
}

/// Creates one network namespace with this address. For the packet backend, `hub` is the hub
/// namespace and its next interface index.
fn add_netns(hub: Option<(RawFd, i32)>, address: Ipv4Addr) -> Result<(OwnedFd, Device), LabError> {
    let context = || "cannot create a network namespace".to_owned();
    let mut hub = match hub {
        Some((hub, index)) => {
            enter(hub).doing(context)?;
            Some(HubNamespaceSockets::open(1, index)?)
        }
        None => None,
    };
    unshare(CloneFlags::CLONE_NEWNET).doing(context)?;
    let netns = current_netns().doing(context)?;
    let device = set_up_interfaces(address, &netns, hub.as_mut())?;
    Ok((netns, device))
}

type NetNamespaces = (Vec<OwnedFd>, Vec<Device>, Option<OwnedFd>);

/// Creates a network namespace and a device for each address, and the hub namespace for the packet
/// backend.
fn create_net_namespaces(kind: NetKind, addresses: &[Ipv4Addr]) -> Result<NetNamespaces, LabError> {
    let context = || "cannot create network namespaces".to_owned();
    let mut hub = match kind {
        NetKind::Packet => {
            unshare(CloneFlags::CLONE_NEWNET).doing(context)?;
            let netns = current_netns().doing(context)?;
            Some((
                HubNamespaceSockets::open(addresses.len(), FIRST_VETH_INDEX)?,
                netns,
            ))
        }
        _ => None,
    };
    let mut namespaces = Vec::new();
    let mut devices = Vec::new();
    for address in addresses {
        unshare(CloneFlags::CLONE_NEWNET).doing(context)?;
        let netns = current_netns().doing(context)?;
        let open = hub.as_mut().map(|(hub, _)| hub);
        devices.push(set_up_interfaces(*address, &netns, open)?);
        namespaces.push(netns);
    }
    Ok((namespaces, devices, hub.map(|(_, netns)| netns)))
}

/// Sockets in the hub namespace, which holds one end of every veth pair. Used only while pairs are
/// created.
struct HubNamespaceSockets {
    routing: RouteSocket,
    /// Packet sockets that are not bound yet.
    unbound_packet_sockets: Vec<OwnedFd>,
    /// Interface index for the next veth pair.
    index: i32,
}

impl HubNamespaceSockets {
    /// Opens `count` packet sockets. The calling thread must be in the hub namespace, and `index`
    /// is its next interface index.
    fn open(count: usize, index: i32) -> Result<Self, LabError> {
        let context = || "cannot open packet sockets".to_owned();
        let sockets = (0..count).map(|_| {
            let socket = system::open_packet_socket()?;
            // Only the host's root may exceed the system-wide limit.
            let _ = setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BYTES);
            let _ = setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BYTES);
            Ok(socket)
        });
        Ok(Self {
            routing: RouteSocket::open().doing(context)?,
            unbound_packet_sockets: sockets.collect::<io::Result<_>>().doing(context)?,
            index,
        })
    }

    /// Creates a veth pair from the hub into `netns` and returns the packet socket on the hub's
    /// end.
    fn create_veth_to(&mut self, netns: &OwnedFd) -> io::Result<OwnedFd> {
        let near = VethEnd {
            name: &format!("v{}", self.index),
            index: self.index,
            mac: None,
            flags: nix::libc::IFF_UP,
            netns: None,
        };
        let far = VethEnd {
            name: INTERFACE,
            index: 0,
            mac: Some(MAC_ADDRESS),
            flags: 0,
            netns: Some(netns),
        };
        self.routing.create_veth(near, far)?;
        let socket = self
            .unbound_packet_sockets
            .pop()
            .expect("one socket was opened for each node");
        system::bind_packet_socket(&socket, self.index)?;
        self.index += 1;
        Ok(socket)
    }
}

/// Configures the interfaces in the calling thread's network namespace.
fn set_up_interfaces(
    address: Ipv4Addr,
    netns: &OwnedFd,
    hub: Option<&mut HubNamespaceSockets>,
) -> Result<Device, LabError> {
    let context = || format!("cannot set up the interface of {address}");
    let control = control_socket().doing(context)?;
    system::bring_up(&control, "lo").doing(context)?;
    system::narrow_loopback_prefix(&control).doing(context)?;

    let device = match hub {
        Some(hub) => {
            let socket = hub
                .create_veth_to(netns)
                .doing(|| "cannot create a veth pair".to_owned())?;

            let mut routing = RouteSocket::open().doing(context)?;
            routing.route_localnet(INTERFACE).doing(context)?;
            system::set_address(&control, INTERFACE, address).doing(context)?;
            system::bring_up_without_arp(&control, INTERFACE).doing(context)?;
            hub.routing
                .refresh_link_state(hub.index - 1)
                .doing(context)?;
            Device::Packet(PacketSocket::new(socket, control, INTERFACE, MAC_ADDRESS))
        }
        None => {
            let device = system::open_tun(INTERFACE)
                .doing(|| "cannot create a TUN device".to_owned())
                .map_err(|failure| failure.hint(tun_hint()))?;
            system::set_tun_offload(&device, true).doing(context)?;

            let mut routing = RouteSocket::open().doing(context)?;
            routing.route_localnet(INTERFACE).doing(context)?;
            system::set_address(&control, INTERFACE, address).doing(context)?;
            // Only the host's root may set this. Otherwise the kernel's default of 500 applies.
            let _ = system::set_queue_length(&control, INTERFACE, TUN_TX_QUEUE_PACKETS);
            system::bring_up(&control, INTERFACE).doing(context)?;
            Device::Tun(device)
        }
    };

    // Allow unprivileged `ping`, if the kernel supports that.
    let gid = getgid();
    let _ = fs::write(
        "/proc/sys/net/ipv4/ping_group_range",
        format!("{gid} {gid}"),
    );
    Ok(device)
}

/// Returns a hint on how to let this user create TUN devices.
fn tun_hint() -> String {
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
