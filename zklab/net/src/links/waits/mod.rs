//! Measures how long clients wait and which sessions they lose, from the bytes that the lab carries
//! for them. It adds no traffic.
//!
//! The port forwarder and the relay report the connections of the host's clients, and the emulator
//! those of applications. Each reports a request before any fault acts on it, and a response after
//! that.

mod absent;
mod client;
mod connection;
mod framing;
mod log;
mod owner;
mod recent;
#[cfg(test)]
mod tests;
mod tracker;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::{JoinHandle, spawn_blocking};
use zklab_base::clock::now_us;
use zklab_base::id::NodeId;
use zklab_base::tcp_table::socket_inodes;

pub use self::log::ClientReports;
pub use self::owner::client_name_of_app;
use self::owner::{Owner, OwnerId};
pub use self::tracker::HiddenWaits;
pub(crate) use self::tracker::PROBE_PASSWORD;
use self::tracker::{ConnectionId, WaitTracker};
use super::open_sockets;

/// Longest time for which a handshake is held back while its owner is searched for.
const OWNER_TIMEOUT: Duration = Duration::from_millis(100);

/// The local and the remote address of a client's socket.
type SocketEnds = [SocketAddr; 2];

/// The waits of a lab's clients, with times on the monotonic clock.
#[derive(Debug, Default)]
pub struct WaitMeter {
    /// The applications by their endpoints. They are set when the meter is enabled.
    apps: OnceLock<BTreeMap<usize, Owner>>,
    tracker: Mutex<WaitTracker>,
    /// The relay's connections to the forwarded ports. The relay reports their clients itself.
    relayed: Mutex<HashSet<SocketEnds>>,
    /// Lets one search for an owner run at a time.
    search_lock: tokio::sync::Mutex<()>,
    own_clients: OwnClientsGuard,
}

/// Guard that shows that clients run in the lab's own process. To them, dropping the last guard is
/// what the exit of its process is to any other client.
#[derive(Clone, Debug, Default)]
pub struct OwnClientsGuard(Arc<()>);

impl WaitMeter {
    /// Starts to measure the connections that are opened from now on. `apps` has the endpoint and
    /// the name of each application.
    pub fn enable<'a>(&self, apps: impl Iterator<Item = (usize, &'a str)>) {
        let owner_of = |(endpoint, name)| (endpoint, Owner::of_user(OwnerId::App(endpoint), name));
        self.apps.get_or_init(|| apps.map(owner_of).collect());
    }

    /// Starts to measure a connection from an endpoint inside the lab, if the meter is enabled.
    /// `ports` has its local and its remote port.
    pub(super) fn open_inside(
        self: &Arc<Self>,
        (endpoint, ports): (usize, [u16; 2]),
        node: NodeId,
    ) -> Option<MeteredConnection> {
        let Some(app) = self.apps.get()?.get(&endpoint).cloned() else {
            let id = self.tracker().open(Some(Owner::unknown()), node, now_us());
            return Some(self.metered(id, None));
        };

        // The next run of a script must not continue the client of the last one.
        let exited = self.exited_owners();
        let mut tracker = self.tracker();
        tracker.on_owners_exited(&exited);
        let id = tracker.open_from_app(app, (endpoint, ports), node, now_us());
        Some(self.metered(id, None))
    }

    /// Looks up the sockets of the application on `endpoint`, in the network namespace of its
    /// process `pid`. Call it regularly, on a thread that may block.
    pub fn inspect_app_sockets(&self, endpoint: usize, pid: u32) {
        let began_us = now_us();
        let processes = self.tracker().app_processes(endpoint);
        for exited in processes
            .into_iter()
            .filter(|process| self.has_exited(*process))
        {
            self.tracker().search_again(exited, began_us);
        }

        let queries = self.tracker().socket_queries(endpoint, began_us);
        if queries.is_empty() {
            return;
        }

        let open = socket_inodes(pid)
            .into_iter()
            .filter(|(_, inode)| inode != "0");
        let by_ports = HashMap::<_, _>::from_iter(
            open.map(|(ends, inode)| (ends.map(|end| end.port()), inode)),
        );
        for query in queries {
            match by_ports.get(&query.ports) {
                None => self.tracker().on_socket_gone(query.id, began_us),
                Some(inode) if query.needs_process => {
                    let holder = open_sockets::holder_of(inode);
                    let process =
                        holder.map(|holder| OwnerId::Process(holder.pid, holder.start_ticks));
                    self.tracker().set_app_process(query.id, process, began_us);
                }
                Some(_) => {}
            }
        }
    }

    /// Starts to measure a connection that was accepted on the host, if the meter is enabled.
    pub(crate) fn open_on_host(
        self: &Arc<Self>,
        accepted: &TcpStream,
        node: NodeId,
    ) -> Option<MeteredConnection> {
        self.apps.get()?;
        let ends = [accepted.peer_addr().ok()?, accepted.local_addr().ok()?];
        let id = self.tracker().open(None, node, now_us());
        Some(self.metered(id, Some(ends)))
    }

    fn metered(self: &Arc<Self>, id: ConnectionId, ends: Option<SocketEnds>) -> MeteredConnection {
        MeteredConnection {
            id,
            meter: Arc::clone(self),
            ends,
            has_sent: AtomicBool::new(false),
            relayed_by: None,
        }
    }

    /// Returns a guard for the time in which clients run in this process.
    pub fn own_clients_guard(&self) -> OwnClientsGuard {
        self.own_clients.clone()
    }

    /// Returns the waits that have ended and the changes of sessions since the last call, which must
    /// be recent. `is_disturbed` is true while a fault is active or the quorum is missing.
    pub fn take_reports(&self, is_disturbed: bool) -> ClientReports {
        let checked_us = now_us();
        let exited = self.exited_owners();

        let mut tracker = self.tracker();
        tracker.review(checked_us, &exited, is_disturbed);
        tracker.take_reports()
    }

    /// Returns the owners of waiting clients that have exited.
    fn exited_owners(&self) -> Vec<OwnerId> {
        let owners = self.tracker().absent_owners();
        Vec::from_iter(owners.into_iter().filter(|owner| self.has_exited(*owner)))
    }

    fn has_exited(&self, owner: OwnerId) -> bool {
        match owner {
            OwnerId::App(_) => false,
            OwnerId::Process(pid, _) if pid == std::process::id() => {
                Arc::strong_count(&self.own_clients.0) == 1
            }
            OwnerId::Process(pid, start_ticks) => !owner::is_running(pid, start_ticks),
        }
    }

    /// Returns the waits that have not ended.
    pub fn pending(&self) -> ClientReports {
        self.tracker().pending(now_us())
    }

    /// Returns what a run that ends now must add to its events: the open waits, and the loss of the waiting clients' overdue sessions.
    pub fn unfinished(&self) -> ClientReports {
        self.tracker().unfinished(now_us())
    }

    /// Returns the longest time for which a client is expected, if any has not recovered from a fault.
    pub fn expected_for(&self) -> Option<Duration> {
        self.tracker().expected_for_us().map(Duration::from_micros)
    }

    /// Ends the waits of the application on an endpoint, because it has exited.
    pub fn on_clients_exited(&self, endpoint: usize) {
        self.tracker().on_app_exited(endpoint, now_us());
    }

    /// Returns the endpoint of the application that has recently had this session.
    pub fn app_of_session(&self, session: i64) -> Option<usize> {
        self.tracker().app_sessions.get(session).copied()
    }

    /// Returns why the waits of some clients so far are unknown.
    pub fn hidden(&self) -> Vec<HiddenWaits> {
        self.tracker().hidden.iter().copied().collect()
    }

    fn tracker(&self) -> MutexGuard<'_, WaitTracker> {
        (self.tracker.lock()).expect("the wait tracker's lock is not poisoned")
    }

    fn relayed(&self) -> MutexGuard<'_, HashSet<SocketEnds>> {
        (self.relayed.lock()).expect("the lock of the relayed connections is not poisoned")
    }
}

/// A running search for the owner of a connection.
#[derive(Debug)]
pub(crate) struct OwnerSearch(JoinHandle<()>);

impl OwnerSearch {
    /// Waits for the result before the handshake is passed on, because a rejected client closes its
    /// socket at once. A slow search continues in the background.
    pub(crate) async fn wait(self) {
        let _ = tokio::time::timeout(OWNER_TIMEOUT, self.0).await;
    }
}

/// One connection of a client. Dropping it records the connection's loss.
#[derive(Debug)]
pub(crate) struct MeteredConnection {
    meter: Arc<WaitMeter>,
    id: ConnectionId,
    /// The client's socket, if it is on the host.
    ends: Option<SocketEnds>,
    has_sent: AtomicBool,
    /// The relay's socket that carries this connection on to a server.
    relayed_by: Option<SocketEnds>,
}

impl MeteredConnection {
    /// Records bytes that the client has sent. Starts to search for the owner if they contain the
    /// handshake of an unknown client on the host.
    pub(crate) fn on_sent(&self, bytes: &[u8]) -> Option<OwnerSearch> {
        if !self.has_sent.load(Ordering::Relaxed) {
            self.has_sent.store(true, Ordering::Relaxed);
            if (self.ends).is_some_and(|ends| self.meter.relayed().contains(&ends)) {
                self.meter.tracker().ignore(self.id);
            }
        }

        let needs_owner = self.meter.tracker().on_sent(self.id, bytes, now_us());
        let ends = self.ends.filter(|_| needs_owner)?;

        let meter = Arc::clone(&self.meter);
        let id = self.id;
        Some(OwnerSearch(tokio::spawn(async move {
            let _searching = meter.search_lock.lock().await;
            let owner = spawn_blocking(move || Owner::of_socket(ends)).await;
            meter
                .tracker()
                .set_owner(id, owner.ok().flatten(), now_us());
        })))
    }

    /// Records that the response to an application's SYN has reached it.
    pub(super) fn on_established(&self) {
        self.meter.tracker().on_established(self.id);
    }

    /// Records bytes that the client has received.
    pub(crate) fn on_received(&self, bytes: &[u8]) {
        self.meter.tracker().on_received(self.id, bytes, now_us());
    }

    /// Records that the client has closed the connection.
    pub(crate) fn on_client_closed(&self) {
        self.meter.tracker().on_client_closed(self.id, now_us());
    }

    /// Records that the server's end of the connection has reached the client's socket.
    pub(crate) fn on_server_closed(&self) {
        self.meter.tracker().on_server_closed(self.id, now_us());
    }

    /// Makes the port forwarder skip the connection on which the relay passes this one on. Must be
    /// called before the relay sends anything.
    pub(crate) fn set_relayed_by(&mut self, to_server: &TcpStream) {
        let ends = to_server.local_addr().ok().zip(to_server.peer_addr().ok());
        self.relayed_by = ends.map(<SocketEnds>::from);
        self.meter.relayed().extend(self.relayed_by);
    }

    /// Records that some bytes were missed, so that the messages can no longer be followed.
    pub(super) fn abandon(&self) {
        let mut tracker = self.meter.tracker();
        tracker.ignore(self.id);
        tracker.hidden.insert(HiddenWaits::MissedBytes);
    }
}

impl Drop for MeteredConnection {
    fn drop(&mut self) {
        self.meter.tracker().close(self.id, now_us());
        if let Some(ends) = &self.relayed_by {
            self.meter.relayed().remove(ends);
        }
    }
}
