//! Listens on all addresses of a host name, and accepts connections from any of them.
//!
//! An address that is in use is an error, because clients that use it would reach a different
//! process. An address that this host does not have is logged and skipped if another one remains
//! (for example `localhost` with IPv6 disabled, or a second network that is down). The port listens
//! there as soon as the address arrives.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use zkd_config::bracket_host;
use zkd_proto::log::{info, warn};

use super::HostPort;
use super::missing_addresses::MissingAddresses;
use crate::os::ip_family;
use crate::resolver::{Resolver, with_port};

/// Delay between attempts to bind a port that is still in use, or an address that is missing.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Minimum interval between warnings about failed accepts.
const ACCEPT_WARN_INTERVAL: Duration = Duration::from_secs(30);

/// Failure to bind a port. The server exits with status 14.
#[derive(Debug)]
pub struct BindError {
    /// Name of the port, such as `client`, `quorum` or `election`.
    pub port: &'static str,
    /// The configured addresses, formatted for messages.
    pub places: String,
    /// Number of bind attempts that were made.
    pub attempts: u32,
    /// Each address that failed, with its error.
    pub failures: Vec<(String, io::Error)>,
}

impl BindError {
    /// Returns a hint for the operator.
    fn hint(&self) -> &'static str {
        let any = |kind| self.failures.iter().any(|(_, error)| error.kind() == kind);
        if any(ErrorKind::AddrInUse) {
            "is another server running there?"
        } else if any(ErrorKind::AddrNotAvailable) {
            "this host has no such address; use 0.0.0.0 to listen on all of its addresses"
        } else if any(ErrorKind::InvalidInput) {
            "a link-local address needs its interface (fe80::1%eth0)"
        } else if any(ErrorKind::PermissionDenied) {
            "ports below 1024 require CAP_NET_BIND_SERVICE"
        } else {
            "expected a name or an address of this host"
        }
    }
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Couldn't bind to the {} port {}: ",
            self.port, self.places
        )?;
        for (address, error) in &self.failures {
            write!(f, "{address}: {error}; ")?;
        }
        f.write_str(self.hint())
    }
}

impl std::error::Error for BindError {}

/// Listening port, with one socket per address.
#[derive(Debug)]
pub(crate) struct PortListener {
    name: &'static str,
    listeners: Vec<TcpListener>,
    /// Index of the listener that is polled first. It rotates, so that no listener starves the
    /// others.
    round_robin_index: usize,
    /// When a failed accept was last logged.
    last_warning: Option<Instant>,
    missing: MissingAddresses,
    /// The timer of the attempts to bind `missing`; `None` if that is empty.
    missing_retry: Option<Interval>,
    backlog: i32,
}

impl PortListener {
    /// Binds a port and listens on it, with up to `attempts` attempts. As in Apache ZooKeeper, 0
    /// means unlimited.
    ///
    /// # Errors
    /// If one of its addresses is in use, or this host has none of them.
    pub(crate) async fn open(
        name: &'static str,
        endpoints: &[HostPort],
        backlog: i32,
        attempts: u32,
    ) -> Result<Self, BindError> {
        let bound = bind_with_retries(name, endpoints, attempts, Some(backlog)).await?;
        Self::from_sockets(name, bound, backlog).map_err(|error| BindError {
            port: name,
            places: format_endpoints(endpoints),
            attempts: 1,
            failures: vec![("the event loop".to_owned(), error)],
        })
    }

    fn from_sockets(
        name: &'static str,
        (sockets, missing): (Vec<Socket>, MissingAddresses),
        backlog: i32,
    ) -> io::Result<Self> {
        let missing_retry = (!missing.is_empty()).then(|| {
            let mut retry = tokio::time::interval(BIND_RETRY_DELAY);
            retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
            retry
        });
        let listeners = sockets
            .into_iter()
            .map(|socket| TcpListener::from_std(socket.into()));
        Ok(Self {
            name,
            listeners: listeners.collect::<io::Result<_>>()?,
            round_robin_index: 0,
            last_warning: None,
            missing,
            missing_retry,
            backlog,
        })
    }

    /// Listens on the missing addresses that have arrived, if the next attempt is due.
    fn poll_missing_addresses(&mut self, cx: &mut Context<'_>) {
        while let Some(retry) = &mut self.missing_retry
            && retry.poll_tick(cx).is_ready()
        {
            let listen = |address| bind(address, Some(self.backlog)).ok();
            for socket in self.missing.bind_arrived(listen) {
                let listener = TcpListener::from_std(socket.into());
                match listener.and_then(|listener| Ok((listener.local_addr()?, listener))) {
                    Ok((address, listener)) => {
                        info!(%address, "listening on a further address of the {} port", self.name);
                        self.listeners.push(listener);
                    }
                    Err(error) => {
                        warn!(%error, "failed to listen on an address of the {} port", self.name)
                    }
                }
            }
            if self.missing.is_empty() {
                self.missing_retry = None;
            }
        }
    }

    /// Returns the local addresses of the listeners.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let addresses = self.listeners.iter().map(TcpListener::local_addr);
        addresses.filter_map(Result::ok).collect()
    }

    /// Returns the next connection and its peer's address. Failed accepts are logged and retried.
    pub(crate) async fn next_connection(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            match self.accept().await {
                Ok((stream, peer)) => return (stream, unmap_ipv4(peer)),
                // The peer has already disconnected.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if self
                        .last_warning
                        .is_none_or(|at| at.elapsed() >= ACCEPT_WARN_INTERVAL)
                    {
                        self.last_warning = Some(Instant::now());
                        warn!(%error, "Error accepting new connection on the {} port; retrying", self.name);
                    }
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| {
            self.poll_missing_addresses(cx);
            let count = self.listeners.len();
            for index in (self.round_robin_index..count).chain(0..self.round_robin_index) {
                if let Poll::Ready(accepted) = self.listeners[index].poll_accept(cx) {
                    self.round_robin_index = (index + 1) % count;
                    return Poll::Ready(accepted);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Port that is bound but not listening. It stays reserved, and the kernel refuses connections at
/// once, even while this process is stalled.
#[derive(Debug)]
pub(crate) struct ReservedPort {
    name: &'static str,
    /// The addresses to listen on.
    addresses: Vec<SocketAddr>,
    missing: MissingAddresses,
    /// The sockets that reserve the port; empty for a port shared with other servers.
    _sockets: Vec<Socket>,
    backlog: i32,
}

impl ReservedPort {
    /// Binds a port like [`PortListener::open`], but does not listen.
    ///
    /// # Errors
    /// If one of its addresses is in use, or this host has none of them.
    pub(crate) async fn bind(
        name: &'static str,
        endpoints: &[HostPort],
        backlog: i32,
        attempts: u32,
    ) -> Result<Self, BindError> {
        let (sockets, missing) = bind_with_retries(name, endpoints, attempts, None).await?;
        let addresses = sockets
            .iter()
            .filter_map(|socket| socket.local_addr().ok()?.as_socket());
        Ok(Self {
            name,
            addresses: addresses.collect(),
            missing,
            _sockets: sockets,
            backlog,
        })
    }

    /// Prepares a port that other servers on this host also use. It is not reserved, and only the
    /// current leader listens on it.
    ///
    /// # Errors
    /// If this host has none of its addresses.
    pub(crate) async fn new_shared_unreserved(
        name: &'static str,
        endpoints: &[HostPort],
        backlog: i32,
    ) -> Result<Self, BindError> {
        let (addresses, unresolved) = resolve(endpoints).await;
        let (addresses, absent): (Vec<_>, _) = addresses.into_iter().partition(|address| {
            bind(*address, None).map_or_else(|error| error.kind() == ErrorKind::AddrInUse, |_| true)
        });
        if addresses.is_empty() {
            return Self::bind(name, endpoints, backlog, 1).await;
        }
        Ok(Self {
            name,
            addresses,
            missing: MissingAddresses {
                addresses: absent,
                names: unresolved.into_iter().map(|(name, _)| name).collect(),
            },
            _sockets: Vec::new(),
            backlog,
        })
    }

    /// Listens on the port until the result is dropped. New sockets are used, so the reserving
    /// sockets never listen.
    ///
    /// # Errors
    /// If no file descriptor is left, or another process now listens on the port.
    pub(crate) fn listen(&self) -> io::Result<PortListener> {
        let open = |address: &SocketAddr| bind(*address, Some(self.backlog));
        let sockets = self.addresses.iter().map(open);
        let sockets = sockets.collect::<io::Result<_>>()?;
        PortListener::from_sockets(self.name, (sockets, self.missing.clone()), self.backlog)
    }
}

/// Converts an IPv4-mapped address to IPv4, so that ACLs, limits and the server log see that form.
fn unmap_ipv4(peer: SocketAddr) -> SocketAddr {
    match peer.ip().to_canonical() {
        ip if ip.is_ipv4() => SocketAddr::new(ip, peer.port()),
        _ => peer,
    }
}

fn format_endpoints(endpoints: &[HostPort]) -> String {
    let places = endpoints
        .iter()
        .map(|(host, port)| format!("{}:{port}", bracket_host(host)));
    places.collect::<Vec<_>>().join(" and ")
}

/// Binds all addresses of `endpoints`, with retries, and listens on them if `backlog` is given.
async fn bind_with_retries(
    name: &'static str,
    endpoints: &[HostPort],
    attempts_max: u32,
    backlog: Option<i32>,
) -> Result<(Vec<Socket>, MissingAddresses), BindError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let failures = match bind_all(name, endpoints, backlog).await {
            Ok(bound) => return Ok(bound),
            Err(failures) => failures,
        };

        let error = BindError {
            port: name,
            places: format_endpoints(endpoints),
            attempts,
            failures,
        };
        if attempts == attempts_max {
            return Err(error);
        }
        warn!(attempts, "{error} (retrying)");
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
}

async fn bind_all(
    name: &str,
    endpoints: &[HostPort],
    backlog: Option<i32>,
) -> Result<(Vec<Socket>, MissingAddresses), Vec<(String, io::Error)>> {
    let mut sockets = Vec::new();
    let mut in_use = Vec::new();
    let mut absent = Vec::new();
    let mut missing = MissingAddresses::default();

    let (addresses, unresolved) = resolve(endpoints).await;
    for (endpoint, error) in unresolved {
        absent.push((format_endpoints(std::slice::from_ref(&endpoint)), error));
        missing.names.push(endpoint);
    }
    for address in addresses {
        match bind(address, backlog) {
            Ok(socket) => sockets.push(socket),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                in_use.extend(diagnose_in_use(address, error))
            }
            Err(error) => {
                absent.push((address.to_string(), error));
                missing.addresses.push(address);
            }
        }
    }

    if !in_use.is_empty() {
        return Err(in_use);
    }
    if sockets.is_empty() {
        return Err(absent);
    }
    for (address, error) in absent {
        info!(address, %error, "skipping an address of the {name} port that this host does not have yet");
    }
    Ok((sockets, missing))
}

/// Resolves the endpoints. Returns their distinct addresses, and the names that failed to resolve.
async fn resolve(endpoints: &[HostPort]) -> (Vec<SocketAddr>, Vec<(HostPort, io::Error)>) {
    let resolver = Resolver::default();
    endpoints
        .iter()
        .for_each(|(host, _)| resolver.refresh(host));

    let mut found = Vec::new();
    let mut unresolved = Vec::new();
    for endpoint @ (host, port) in endpoints {
        let mut addresses = resolver.wait_briefly(host).await;
        if addresses.is_empty() {
            addresses = resolver.wait(host).await;
        }
        if addresses.is_empty() {
            let error = resolver.state(host).error;
            let error = error.map_or(ErrorKind::NotFound.into(), io::Error::other);
            unresolved.push((endpoint.clone(), error));
        }

        found.extend(addresses.into_iter().map(|address| {
            if address.ip().is_unspecified() {
                wildcard_address(*port)
            } else {
                with_port(address, *port)
            }
        }));
    }

    let all: Vec<SocketAddr> = found.clone();
    let mut seen = Vec::new();
    // A wildcard socket already covers each specific address with the same port.
    found.retain(|address| {
        let is_new = !seen.contains(address);
        seen.push(*address);
        let everywhere = wildcard_address(address.port());
        is_new && (*address == everywhere || address.port() == 0 || !all.contains(&everywhere))
    });
    (found, unresolved)
}

/// Returns the dual-stack wildcard address.
fn wildcard_address(port: u16) -> SocketAddr {
    (Ipv6Addr::UNSPECIFIED, port).into()
}

fn bind(address: SocketAddr, backlog: Option<i32>) -> io::Result<Socket> {
    match bind_family(address, false, backlog) {
        // Fall back to IPv4 on a host without IPv6.
        Err(error)
            if address == wildcard_address(address.port())
                && error.kind() != ErrorKind::AddrInUse =>
        {
            let all_v4 = (Ipv4Addr::UNSPECIFIED, address.port()).into();
            bind_family(all_v4, false, backlog)
        }
        bound => bound,
    }
}

fn bind_family(address: SocketAddr, v6_only: bool, backlog: Option<i32>) -> io::Result<Socket> {
    let address = ip_family::permitted(address)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        // Set this explicitly, because the system default varies.
        socket.set_only_v6(v6_only || !address.ip().is_unspecified())?;
    }
    // Lets a restarted server bind its port again at once.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&super::lab_proxy::bind_address(address)?.into())?;
    if let Some(backlog) = backlog {
        socket.listen(backlog)?;
    }
    Ok(socket)
}

/// Returns the failures to report for an address in use. For a wildcard address, determines whether
/// only one family is affected.
fn diagnose_in_use(address: SocketAddr, error: io::Error) -> Vec<(String, io::Error)> {
    if !address.ip().is_unspecified() {
        return vec![(address.to_string(), error)];
    }

    let families: [SocketAddr; 2] = [
        (Ipv4Addr::UNSPECIFIED, address.port()).into(),
        wildcard_address(address.port()),
    ];
    let tried = families.map(|family| (family, bind_family(family, true, Some(1)).err()));
    let mut failures: Vec<(String, io::Error)> = tried
        .into_iter()
        .filter_map(|(family, error)| Some((family.to_string(), error?)))
        .collect();

    if let [(only, _)] = failures.as_mut_slice() {
        *only += if only.starts_with('[') {
            " (IPv6 only)"
        } else {
            " (IPv4 only)"
        };
    }
    if failures.is_empty() {
        failures.push((address.to_string(), error));
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(host: &str, port: u16) -> HostPort {
        (host.to_owned(), port)
    }

    #[tokio::test]
    async fn wildcard_accepts_ipv4_and_ipv6() {
        for host in ["0.0.0.0", "::"] {
            let mut port = PortListener::open("client", &[endpoint(host, 0)], 8, 1)
                .await
                .unwrap();
            let number = port.addresses()[0].port();
            let v4 = TcpStream::connect(("127.0.0.1", number)).await.unwrap();
            let (_, peer) = port.next_connection().await;
            assert_eq!(
                peer,
                v4.local_addr().unwrap(),
                "an IPv4 address, not a mapped one"
            );
            if TcpListener::bind("[::1]:0").await.is_ok() {
                let v6 = TcpStream::connect(("::1", number)).await.unwrap();
                assert_eq!(port.next_connection().await.1, v6.local_addr().unwrap());
            }
        }
    }

    #[tokio::test]
    async fn duplicate_addresses_are_bound_once() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let number = free.local_addr().unwrap().port();
        drop(free);
        let places = ["127.0.0.1", "127.0.0.1", "127.0.0.2"].map(|host| endpoint(host, number));
        let mut port = PortListener::open("quorum", &places, 8, 1).await.unwrap();
        assert_eq!(port.addresses().len(), 2);
        for host in ["127.0.0.2", "127.0.0.1", "127.0.0.2"] {
            let stream = TcpStream::connect((host, number)).await.unwrap();
            assert_eq!(port.next_connection().await.1, stream.local_addr().unwrap());
        }
        drop(port);
        let everywhere = [endpoint("127.0.0.1", number), endpoint("0.0.0.0", number)];
        let port = PortListener::open("quorum", &everywhere, 8, 1)
            .await
            .unwrap();
        assert_eq!(port.addresses().len(), 1);
    }

    /// No test may add an address to this host, so an existing one is declared missing.
    #[tokio::test]
    async fn missing_address_is_listened_on_once_it_can_be_bound() {
        let mut reserved = ReservedPort::bind("quorum", &[endpoint("127.0.0.1", 0)], 8, 1)
            .await
            .unwrap();
        let late = SocketAddr::from(([127, 0, 0, 2], reserved.addresses[0].port()));
        let blocker = TcpListener::bind(late).await.unwrap();
        reserved.missing.addresses.push(late);
        let mut port = reserved.listen().unwrap();
        let early = tokio::time::timeout(Duration::from_millis(10), port.next_connection());
        assert!(early.await.is_err());
        assert_eq!(port.addresses().len(), 1);

        drop(blocker);
        let ((accepted, _), ()) = tokio::join!(port.next_connection(), async {
            while TcpStream::connect(late).await.is_err() {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        });
        assert_eq!(accepted.local_addr().unwrap(), late);
    }

    #[tokio::test]
    async fn servers_on_one_host_can_share_a_port() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let places = [endpoint("127.0.0.1", free.local_addr().unwrap().port())];
        drop(free);
        let first = ReservedPort::new_shared_unreserved("quorum", &places, 8)
            .await
            .unwrap();
        let leader_port = first.listen().unwrap();
        // A second server starts while the first one leads.
        let second = ReservedPort::new_shared_unreserved("quorum", &places, 8)
            .await
            .unwrap();
        assert!(second.listen().is_err());
        drop(leader_port);
        assert_eq!(second.listen().unwrap().addresses().len(), 1);
    }

    #[tokio::test]
    async fn bound_port_refuses_connections_unless_open() {
        let reserved = ReservedPort::bind("quorum", &[endpoint("127.0.0.1", 0)], 8, 1)
            .await
            .unwrap();
        let at = reserved.addresses[0];
        for _ in 0..3 {
            let refused = TcpStream::connect(at).await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
            let mut port = reserved.listen().unwrap();
            let _stream = TcpStream::connect(at).await.unwrap();
            port.next_connection().await;
        }
    }

    #[tokio::test]
    async fn address_in_use_is_reported_and_missing_address_is_skipped() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let number = taken.local_addr().unwrap().port();
        let places = [endpoint("127.0.0.2", number), endpoint("127.0.0.1", number)];
        let error = PortListener::open("client", &places, 8, 2)
            .await
            .unwrap_err();
        assert_eq!(error.attempts, 2);
        let text = error.to_string();
        let expected = format!(": 127.0.0.1:{number}: ");
        assert!(
            text.contains(&expected) && !text.contains("127.0.0.2:{number}: "),
            "{text}"
        );
        // No host has an address in TEST-NET-1.
        let places = [endpoint("192.0.2.1", number), endpoint("127.0.0.2", number)];
        let port = PortListener::open("client", &places, 8, 1).await.unwrap();
        assert_eq!(port.addresses().len(), 1);
        let nowhere = PortListener::open("client", &places[..1], 8, 1)
            .await
            .unwrap_err();
        assert!(
            nowhere
                .to_string()
                .contains("this host has no such address")
        );
    }
}
