//! Addresses of other servers that were recently learned by other means than DNS.
//!
//! A replaced pod keeps its name but gets a new address, and DNS caches return the old one, or
//! none, for some time. The new address is known from the Kubernetes API. An incoming connection
//! only prompts a request to that API, because it may come from another ensemble.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long an address is used. It exceeds the 30 s for which clusters usually cache names, and is
/// short because another pod may get the address later.
const VALIDITY: Duration = Duration::from_secs(45);

type AddressTable = BTreeMap<String, (IpAddr, Instant)>;

/// Shared table of addresses by host name. It is empty outside Kubernetes.
#[derive(Clone, Debug, Default)]
pub(in crate::runtime) struct RecentAddresses {
    table: Arc<Mutex<AddressTable>>,
    refresh: Arc<Notify>,
}

impl RecentAddresses {
    /// Signals that a server may have moved.
    pub(in crate::runtime) fn request_refresh(&self) {
        self.refresh.notify_one();
    }

    /// Waits for [`Self::request_refresh`].
    pub(in crate::runtime) async fn refresh_requested(&self) {
        self.refresh.notified().await;
    }

    /// Records that the server named `host` is at `address`.
    pub(in crate::runtime) fn record(&self, host: &str, address: IpAddr) {
        let mut table = self.table.lock();
        table.insert(host.to_owned(), (address, Instant::now()));
    }

    pub(super) fn get(&self, host: &str) -> Option<IpAddr> {
        let (address, at) = *self.table.lock().get(host)?;
        (at.elapsed() < VALIDITY).then_some(address)
    }
}
