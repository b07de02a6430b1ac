//! Restricts all ports and all connections between servers to IPv4 (`java.net.preferIPv4Stack`).
//!
//! As in the JVM, the setting applies to the whole process.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use dns_lookup::{AddrFamily, AddrInfoHints, LookupError, SockType};

static IS_IPV4_ONLY: AtomicBool = AtomicBool::new(false);

/// Sets whether IPv6 is disabled. Call this before the first socket is opened.
pub fn set_ipv4_only(is_ipv4_only: bool) {
    IS_IPV4_ONLY.store(is_ipv4_only, Ordering::Relaxed);
}

/// Returns the addresses of `host` with `port`, and blocks meanwhile.
///
/// # Errors
/// If the system's resolver fails.
pub fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
    let hints = lookup_hints(host, IS_IPV4_ONLY.load(Ordering::Relaxed));
    let found = dns_lookup::getaddrinfo(Some(host), Some(&port.to_string()), Some(hints))?;
    Ok(found.flatten().map(|info| info.sockaddr).collect())
}

/// Returns hints that request no IPv6 address while IPv6 is disabled, because some name servers
/// never respond to such a query.
fn lookup_hints(host: &str, is_ipv4_only: bool) -> AddrInfoHints {
    let mut hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    // Only an IPv6 literal has a colon.
    if is_ipv4_only && !host.contains(':') {
        hints.address = AddrFamily::Inet.into();
    }
    hints
}

/// Returns `address`, or an error that names the setting if its family is disabled.
pub(crate) fn permitted(address: SocketAddr) -> io::Result<SocketAddr> {
    if address.ip().to_canonical().is_ipv6() && IS_IPV4_ONLY.load(Ordering::Relaxed) {
        let reason = "java.net.preferIPv4Stack=true disables IPv6";
        return Err(io::Error::new(ErrorKind::Unsupported, reason));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use nix::libc::{AF_INET, AF_UNSPEC};

    use super::*;

    #[test]
    fn only_ipv4_addresses_of_a_name_are_requested_while_ipv6_is_disabled() {
        assert_eq!(lookup_hints("zk1", true).address, AF_INET);
        assert_eq!(lookup_hints("zk1", false).address, AF_UNSPEC);
        assert_eq!(lookup_hints("::ffff:127.0.0.1", true).address, AF_UNSPEC);
    }
}
