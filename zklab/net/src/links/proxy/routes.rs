//! Chooses the addresses that the processes of a proxied lab really bind and connect to.
//!
//! Each endpoint has a UDP port on 127.0.0.1, which its processes find in `ZKLAB_PROXY_PORT`.
//! Before a process binds or connects to a lab address, it sends 7 bytes there: `b` or `c`, the
//! port and the IPv4 address, in network byte order. The response has the same form. Translating a
//! response again does not change it, because zkd and the preloaded library may both do so.
//!
//! A connection goes to a *route*: a listener for one source endpoint and one destination. The
//! route thus identifies the link, and can be silent for one source only.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use socket2::Socket;
use zkd_proto::log;

use crate::links::gate::{GateState, GatedListener, host_socket};
use crate::links::link::LinkFaults;
use crate::links::matrix::LinkMatrix;
use crate::links::{ELECTION_PORT, QUORUM_PORT};

/// Second octet of the addresses on which the servers really listen.
const SERVER_OCTET: u8 = 78;

/// Socket that an epoll event refers to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Token {
    /// The UDP port of this endpoint.
    Lookup(usize),
    /// The listener of the route with this index.
    Route(usize),
    /// One side of the connection with this id.
    Stream(u16, usize),
}

impl Token {
    pub(super) fn event(self, flags: EpollFlags) -> EpollEvent {
        let data = match self {
            Self::Stream(id, side) => usize::from(id) << 2 | side,
            Self::Lookup(endpoint) => endpoint << 2 | 2,
            Self::Route(index) => index << 2 | 3,
        };
        EpollEvent::new(flags | EpollFlags::EPOLLET, data as u64)
    }

    pub(super) fn of(event: &EpollEvent) -> Self {
        let data = event.data() as usize;
        match data & 3 {
            2 => Self::Lookup(data >> 2),
            3 => Self::Route(data >> 2),
            side => Self::Stream((data >> 2) as u16, side),
        }
    }
}

/// Source and destination of the connections of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RouteEnds {
    /// The endpoint that connects, and the one that accepts.
    pub(super) endpoints: [usize; 2],
    pub(super) source: Ipv4Addr,
    /// The address that the source asked for.
    pub(super) destination: SocketAddrV4,
    /// The address on which the destination really listens.
    pub(super) server: SocketAddrV4,
}

impl RouteEnds {
    /// Returns the faults of the direction that starts at `side`, which is 0 for the source.
    pub(super) fn faults(&self, matrix: &LinkMatrix, side: usize) -> LinkFaults {
        let (from, to) = (self.endpoints[side], self.endpoints[1 - side]);
        if !matrix.has(from) || !matrix.has(to) {
            return LinkFaults::default();
        }
        let is_between_servers = [QUORUM_PORT, ELECTION_PORT].contains(&self.destination.port());
        let mut faults = matrix
            .link(from, to)
            .effective_for_packet(is_between_servers);
        faults.cut |= faults.loss >= 1.0;
        faults.firewall &= is_between_servers;
        faults
    }
}

#[derive(Debug)]
struct Route {
    ends: RouteEnds,
    listener: GatedListener,
    /// Whether the destination listens, as of the last lookup, start or exit.
    is_listening: bool,
}

impl Route {
    fn update(&mut self, matrix: &LinkMatrix) {
        let state = GateState::of(!self.is_blocked(matrix), self.is_listening);
        self.listener.set_state(state);
    }

    fn is_blocked(&self, matrix: &LinkMatrix) -> bool {
        let [there, back] = [0, 1].map(|side| self.ends.faults(matrix, side));
        there.firewall || there.cut || there.jam || back.cut || back.jam
    }
}

#[derive(Debug)]
struct RouteTable {
    /// Address and UDP port of each endpoint.
    endpoints: BTreeMap<usize, (Ipv4Addr, UdpSocket)>,
    /// The real port for each port that the servers cannot bind at their own addresses.
    moved_ports: BTreeMap<u16, u16>,
    /// Further addresses of nodes that lead to the same port at [`server_ip`].
    moved_addresses: BTreeSet<SocketAddrV4>,
    /// The nodes whose servers have exited.
    stopped: BTreeSet<usize>,
    routes: Vec<Route>,
    matrix: Arc<LinkMatrix>,
}

impl RouteTable {
    fn endpoint_at(&self, address: SocketAddrV4) -> Option<usize> {
        let mut endpoints = self.endpoints.iter();
        endpoints.find_map(|(endpoint, (ip, _))| (ip == address.ip()).then_some(*endpoint))
    }

    fn server_address(&self, address: SocketAddrV4) -> SocketAddrV4 {
        match (
            self.endpoint_at(address),
            self.moved_ports.get(&address.port()),
        ) {
            (Some(_), Some(port)) => SocketAddrV4::new(server_ip(*address.ip()), *port),
            _ if self.moved_addresses.contains(&address) => {
                SocketAddrV4::new(server_ip(*address.ip()), address.port())
            }
            _ => address,
        }
    }
}

/// Returns the address on which the server of a node really listens.
pub(super) fn server_ip(node: Ipv4Addr) -> Ipv4Addr {
    let [first, _, lab, number] = node.octets();
    Ipv4Addr::new(first, SERVER_OCTET, lab, number)
}

/// The routes of a lab, and the epoll instance that watches all sockets of the proxy.
#[derive(Debug)]
pub(super) struct Routes {
    pub(super) epoll: Epoll,
    table: Mutex<RouteTable>,
}

impl Routes {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            table: Mutex::new(RouteTable {
                endpoints: BTreeMap::new(),
                moved_ports: BTreeMap::new(),
                moved_addresses: BTreeSet::new(),
                stopped: BTreeSet::new(),
                routes: Vec::new(),
                matrix: Arc::new(LinkMatrix::fault_free(0)),
            }),
        })
    }

    /// Adds an endpoint and opens its UDP port.
    pub(super) fn join(&self, endpoint: usize, address: Ipv4Addr) -> io::Result<()> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_nonblocking(true)?;
        let event = Token::Lookup(endpoint).event(EpollFlags::EPOLLIN);
        self.epoll.add(&socket, event)?;
        self.table().endpoints.insert(endpoint, (address, socket));
        Ok(())
    }

    /// Returns the UDP port of an endpoint.
    pub(super) fn lookup_port(&self, endpoint: usize) -> Option<u16> {
        let address = self.table().endpoints.get(&endpoint)?.1.local_addr();
        Some(address.ok()?.port())
    }

    /// Makes a server that binds `port` at its own address bind `real_port` at [`server_ip`].
    pub(super) fn move_port(&self, port: u16, real_port: u16) {
        self.table().moved_ports.insert(port, real_port);
    }

    /// Makes the routes to one address of a node lead to [`server_ip`], and returns that address.
    pub(super) fn move_address(&self, address: SocketAddrV4) -> SocketAddrV4 {
        let mut table = self.table();
        table.moved_addresses.insert(address);
        table.server_address(address)
    }

    /// Returns the ports on which the servers listen at [`server_ip`].
    pub(super) fn real_ports(&self) -> Vec<u16> {
        self.table().moved_ports.values().copied().collect()
    }

    /// Returns where a process listens that has asked to bind `address`.
    pub(super) fn server_address(&self, address: SocketAddrV4) -> SocketAddrV4 {
        self.table().server_address(address)
    }

    /// Returns the address through which the endpoint `from` reaches `destination`.
    pub(super) fn route(&self, from: usize, destination: SocketAddrV4) -> io::Result<SocketAddrV4> {
        let table = &mut *self.table();
        let server = table.server_address(destination);
        let Some(to) = table.endpoint_at(destination) else {
            return Ok(server);
        };

        // Both zkd and the preloaded library may translate an address, so the destination may
        // already be a route.
        let is_route = |route: &Route| route.listener.address() == SocketAddr::V4(destination);
        if to == from || table.routes.iter().any(is_route) {
            return Ok(server);
        }

        let ends = RouteEnds {
            endpoints: [from, to],
            source: table.endpoints[&from].0,
            destination,
            server,
        };
        let known = table.routes.iter().position(|route| route.ends == ends);
        let index = known.unwrap_or(table.routes.len());
        if known.is_none() {
            let listener = GatedListener::bind((*destination.ip(), 0).into())?;
            let event = Token::Route(index).event(EpollFlags::EPOLLIN);
            self.epoll.add(listener.socket(), event)?;
            table.routes.push(Route {
                ends,
                listener,
                is_listening: true,
            });
        }

        let route = &mut table.routes[index];
        // The relay keeps the ports of a stopped node bound.
        route.is_listening = !table.stopped.contains(&to) && has_listener(server)?;
        route.update(&table.matrix);

        let port = route.listener.address().port();
        Ok(SocketAddrV4::new(*destination.ip(), port))
    }

    /// Opens or closes the routes to an endpoint, for clients that connect without a lookup.
    pub(super) fn set_running(&self, endpoint: usize, is_running: bool) {
        let table = &mut *self.table();
        if is_running {
            table.stopped.remove(&endpoint);
        } else {
            table.stopped.insert(endpoint);
        }
        for route in &mut table.routes {
            if route.ends.endpoints[1] == endpoint {
                route.is_listening = is_running;
                route.update(&table.matrix);
            }
        }
    }

    /// Silences the routes whose links are blocked, and reopens the others.
    pub(super) fn set_matrix(&self, matrix: &Arc<LinkMatrix>) {
        let mut table = self.table();
        table.matrix = Arc::clone(matrix);
        table.routes.iter_mut().for_each(|it| it.update(matrix));
    }

    /// Returns the next connection of a route, if one is waiting.
    pub(super) fn accept(&self, index: usize) -> Option<(Socket, RouteEnds)> {
        let route = &self.table().routes[index];
        let (socket, _) = route.listener.socket().accept().ok()?;
        Some((socket, route.ends))
    }

    /// Responds to the requests on the UDP port of an endpoint. Calls `on_blocked` for each
    /// connection attempt that will get no response.
    pub(super) fn serve_lookups(&self, endpoint: usize, mut on_blocked: impl FnMut(RouteEnds)) {
        let mut message = [0; 7];
        loop {
            let Ok((_, caller)) = self.table().endpoints[&endpoint].1.recv_from(&mut message)
            else {
                return;
            };

            let [kind, high, low, ip @ ..] = message;
            let asked = SocketAddrV4::new(ip.into(), u16::from_be_bytes([high, low]));
            let address = match kind {
                b'b' => self.server_address(asked),
                _ => self.route(endpoint, asked).unwrap_or_else(|error| {
                    log::error!(%error, %asked, "failed to open a route");
                    // Port 0 refuses the connection, which must not bypass the link.
                    SocketAddrV4::new(*asked.ip(), 0)
                }),
            };

            let table = self.table();
            let is_chosen = |route: &&Route| route.listener.address() == SocketAddr::V4(address);
            if address != asked
                && let Some(route) = table.routes.iter().find(is_chosen)
                && route.is_blocked(&table.matrix)
            {
                on_blocked(route.ends);
            }

            message[1..3].copy_from_slice(&address.port().to_be_bytes());
            message[3..].copy_from_slice(&address.ip().octets());
            // The caller repeats a request that gets no response.
            let _ = table.endpoints[&endpoint].1.send_to(&message, caller);
        }
    }

    fn table(&self) -> MutexGuard<'_, RouteTable> {
        self.table.lock().expect("the routes lock is not poisoned")
    }
}

/// Returns true if a socket listens on this address. With `SO_REUSEADDR`, which the servers also
/// set, only a listener makes a bind fail, and the server does not notice the test.
pub(super) fn has_listener(address: SocketAddrV4) -> io::Result<bool> {
    let socket = host_socket()?;
    socket.set_reuse_address(true)?;
    Ok(socket.bind(&address.into()).is_err())
}
