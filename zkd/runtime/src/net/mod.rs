//! Socket handling shared by all ports: listening, dialing, handshakes and socket options.
//!
//! Invariants:
//! - A host name stands for all its IPv4 and IPv6 addresses, and no address delays another.
//! - A wildcard address covers both families, as in Java, unless `ip_family` disables IPv6.
//! - An IPv4 peer is identified by its IPv4 address, even on a dual-stack socket.
//!
//! The protocols and the redial policy belong to the callers.

pub(crate) mod congestion;
mod dial;
pub(crate) mod endpoints;
mod framing;
mod lab_proxy;
mod listen;
mod missing_addresses;
mod peer_handshake;
mod quorum_auth;
mod stream;

use std::collections::BTreeSet;
use std::time::Duration;

use nix::{libc, setsockopt_impl, sockopt_impl};
use socket2::SockRef;
use tokio::net::TcpStream;

pub(crate) use self::congestion::CongestionCheck;
pub(crate) use self::dial::{connect_any, is_lookup_failure};
pub use self::listen::BindError;
pub(crate) use self::listen::{PortListener, ReservedPort};
pub(crate) use self::peer_handshake::{DialedConnection, PeerHandshake, log_rejected};
pub(crate) use self::stream::{ReadHalf, Stream, WriteHalf};

/// A host name or IP address, and a port.
pub(crate) type HostPort = (String, u16);

/// Replaces the hosts with the wildcard address and keeps the ports (`quorumListenOnAllIPs`).
pub(crate) fn with_wildcard_hosts(endpoints: &[HostPort]) -> Vec<HostPort> {
    let ports: BTreeSet<u16> = endpoints.iter().map(|(_, port)| *port).collect();
    let everywhere = |port| ("0.0.0.0".to_owned(), port);
    ports.into_iter().map(everywhere).collect()
}

/// Maximum TCP retransmission interval, so that a connection recovers soon after a partition heals.
/// The kernel would otherwise back off to 2 minutes.
const RETRANSMIT_MAX_MS: u32 = 1000;

/// `TCP_RTO_MAX_MS`, since Linux 6.15.
const TCP_RTO_MAX_MS: libc::c_int = 44;

sockopt_impl!(
    /// Maximum retransmission timeout, in milliseconds.
    TcpRtoMax,
    SetOnly,
    libc::IPPROTO_TCP,
    TCP_RTO_MAX_MS,
    u32
);

/// Sets the options of a connection between servers: no Nagle delay, `TCP_USER_TIMEOUT` to detect a
/// dead host, and retransmission at constant instead of doubling intervals.
///
/// # Errors
/// If the kernel rejects an option that all supported kernels have.
pub(crate) fn set_socket_options(
    stream: &TcpStream,
    user_timeout: Duration,
) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(user_timeout))?;
    // Older kernels lack this option.
    let _ = nix::sys::socket::setsockopt(stream, TcpRtoMax, &RETRANSMIT_MAX_MS);
    socket.set_tcp_thin_linear_timeouts(true)
}
