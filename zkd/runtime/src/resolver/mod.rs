//! The server's one resolver of host names, for elections, quorum connections, listeners, TLS and
//! Kerberos.
//!
//! Invariants:
//! - A lookup is independent of the connection attempt that started it, and a late result is kept.
//! - A name keeps its last addresses while its lookups fail or hang. A new result replaces them at
//!   once, and a caller briefly waits for one.
//! - A name also keeps them if it is reported as absent, because some hosts report that while their
//!   name servers are down. Such an address is *withdrawn*, and may belong to another host.
//!
//! A replaced pod keeps its name but gets a new address, and DNS caches return the old one, or
//! none, for some time. The address from the Kubernetes API is therefore dialed too.

mod table;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dns_lookup::LookupErrorKind;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::table::{LookupError, LookupState, LookupTable};

/// How long a pod's address is used. It exceeds the 30 s for which clusters usually cache names,
/// and is short because another pod may get the address later.
const POD_ADDRESS_VALIDITY: Duration = Duration::from_secs(45);

/// The addresses of a host, with port 0. An IPv6 address may have a scope.
pub(crate) type HostAddresses = Vec<SocketAddr>;

/// Handle of a resolver. The default is the one of this process.
#[derive(Clone)]
pub(crate) struct Resolver {
    addresses: Arc<LookupTable<String, HostAddresses>>,
    names: Arc<LookupTable<IpAddr, String>>,
    /// The addresses from the Kubernetes API, each with the time at which it was read.
    pod_addresses: Arc<Mutex<BTreeMap<String, (IpAddr, Instant)>>>,
    pod_refresh: Arc<Notify>,
}

impl Default for Resolver {
    fn default() -> Self {
        static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
            let reverse = |address: &IpAddr| Ok(dns_lookup::lookup_addr(address)?);
            Resolver::new(|host| system_addresses(host), reverse)
        });
        SYSTEM.clone()
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    fn new(
        forward: impl Fn(&String) -> Result<HostAddresses, LookupError> + Send + Sync + 'static,
        reverse: impl Fn(&IpAddr) -> Result<String, LookupError> + Send + Sync + 'static,
    ) -> Self {
        Self {
            addresses: LookupTable::new(forward),
            names: LookupTable::new(reverse),
            pod_addresses: Arc::default(),
            pod_refresh: Arc::default(),
        }
    }

    /// Starts a lookup of `host` in the background, unless it is an IP address.
    pub(crate) fn refresh(&self, host: &str) {
        if literal(host).is_none() {
            self.addresses.refresh(&host.to_owned());
        }
    }

    /// Returns what is known about `host`, without waiting.
    pub(crate) fn state(&self, host: &str) -> LookupState<HostAddresses> {
        let mut state = self.addresses.state(&host.to_owned());
        state.value = literal(host).or(state.value);
        state
    }

    /// Returns true if `host` is reported as absent, and no pod of that name is at `address`.
    pub(crate) fn is_withdrawn(&self, host: &str, address: IpAddr) -> bool {
        let is_absent = self.state(host).error.is_some_and(|error| error.is_absent);
        is_absent && self.pod_address(host) != Some(address)
    }

    /// Returns a channel that is notified whenever something new may be known about a host.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.addresses.changes.subscribe()
    }

    /// Returns the addresses of `host` once its lookup has ended, or has taken too long to wait for.
    pub(crate) async fn wait_briefly(&self, host: &str) -> HostAddresses {
        self.addresses.wait_briefly(&host.to_owned()).await;
        self.state(host).value.unwrap_or_default()
    }

    /// Returns the addresses of `host` once the lookup in progress has ended.
    pub(crate) async fn wait(&self, host: &str) -> HostAddresses {
        self.addresses.wait(&host.to_owned()).await;
        self.state(host).value.unwrap_or_default()
    }

    /// Looks `host` up. Waits for a slow lookup only if it is the first one.
    pub(crate) async fn look_up(&self, host: &str) -> LookupState<HostAddresses> {
        if literal(host).is_none() {
            self.addresses.look_up(&host.to_owned()).await;
        }
        self.state(host)
    }

    /// Returns the name of `address` from a reverse lookup, and the addresses of that name. Neither
    /// outlasts a response that it does not exist, because the configuration does not name it.
    pub(crate) async fn look_up_reverse(&self, address: IpAddr) -> Option<(String, HostAddresses)> {
        let name = self.names.look_up(&address).await.unless_absent()?;
        let addresses = self.look_up(&name).await.unless_absent()?;
        Some((name, addresses))
    }

    /// Records that the pod named `host` is at `address`.
    pub(crate) fn record_pod_address(&self, host: &str, address: IpAddr) {
        let entry = (address, Instant::now());
        self.pod_addresses.lock().insert(host.to_owned(), entry);
        self.addresses.changes.send_replace(());
    }

    /// Returns the address that the Kubernetes API has recently reported for `host`.
    pub(crate) fn pod_address(&self, host: &str) -> Option<IpAddr> {
        let (address, read_at) = *self.pod_addresses.lock().get(host)?;
        (read_at.elapsed() < POD_ADDRESS_VALIDITY).then_some(address)
    }

    /// Signals that a pod may have moved. An incoming connection only prompts a request to the
    /// Kubernetes API, because it may come from another ensemble.
    pub(crate) fn request_pod_refresh(&self) {
        self.pod_refresh.notify_one();
    }

    /// Waits for [`Self::request_pod_refresh`].
    pub(crate) async fn pod_refresh_requested(&self) {
        self.pod_refresh.notified().await;
    }
}

/// Returns `address` with `port`, keeping an IPv6 scope.
pub(crate) fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}

fn literal(host: &str) -> Option<HostAddresses> {
    Some(vec![SocketAddr::new(host.parse().ok()?, 0)])
}

fn system_addresses(host: &str) -> Result<HostAddresses, LookupError> {
    Ok(crate::os::ip_family::look_up(host, 0)?)
}

impl From<dns_lookup::LookupError> for LookupError {
    fn from(error: dns_lookup::LookupError) -> Self {
        Self {
            is_absent: matches!(
                error.kind(),
                LookupErrorKind::NoName | LookupErrorKind::NoData
            ),
            message: std::io::Error::from(error).to_string(),
        }
    }
}
