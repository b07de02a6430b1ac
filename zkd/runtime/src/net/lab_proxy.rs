//! Lets zklab carry this server's connections on a host without network namespaces.
//!
//! zklab redirects other programs with `LD_PRELOAD`, which has no effect on a statically linked zkd.
//! Only the loopback addresses of a lab's nodes are looked up, and only if the lab has set
//! `ZKLAB_PROXY_PORT`. zklab's `net::proxy::routes` describes the protocol.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// First two octets of the addresses of a lab's nodes.
const NODE_PREFIX: [u8; 2] = [127, 77];
/// Time after which a request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the address to bind in place of `address`.
pub(super) fn bind_address(address: SocketAddr) -> io::Result<SocketAddr> {
    look_up(b'b', address)
}

/// Returns the address to connect to in place of `address`.
pub(super) fn connect_address(address: SocketAddr) -> io::Result<SocketAddr> {
    look_up(b'c', address)
}

fn look_up(kind: u8, address: SocketAddr) -> io::Result<SocketAddr> {
    let ip = match address {
        SocketAddr::V4(v4) if v4.ip().octets().starts_with(&NODE_PREFIX) => v4.ip().octets(),
        _ => return Ok(address),
    };
    let Ok(lab_port) = std::env::var("ZKLAB_PROXY_PORT") else {
        return Ok(address);
    };
    let lab_port: u16 = lab_port.parse().map_err(io::Error::other)?;

    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.connect((Ipv4Addr::LOCALHOST, lab_port))?;
    socket.set_read_timeout(Some(RETRY_INTERVAL))?;

    let request = [&[kind][..], &address.port().to_be_bytes(), &ip].concat();
    let mut response = [0; 7];
    while let Err(error) = socket
        .send(&request)
        .and_then(|_| socket.recv(&mut response))
    {
        if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) {
            return Err(error);
        }
    }

    let [_, high, low, ip @ ..] = response;
    Ok((ip, u16::from_be_bytes([high, low])).into())
}
