//! Restricts all ports and all connections between servers to IPv4 (`java.net.preferIPv4Stack`).
//!
//! As in the JVM, the setting applies to the whole process.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_IPV4_ONLY: AtomicBool = AtomicBool::new(false);

/// Sets whether IPv6 is disabled. Call this before the first socket is opened.
pub(in crate::runtime) fn set_ipv4_only(is_ipv4_only: bool) {
    IS_IPV4_ONLY.store(is_ipv4_only, Ordering::Relaxed);
}

/// Returns `address`, or an error that names the setting if its family is disabled.
pub(super) fn permitted(address: SocketAddr) -> io::Result<SocketAddr> {
    if address.ip().to_canonical().is_ipv6() && IS_IPV4_ONLY.load(Ordering::Relaxed) {
        let reason = "java.net.preferIPv4Stack=true disables IPv6";
        return Err(io::Error::new(ErrorKind::Unsupported, reason));
    }
    Ok(address)
}
