//! Reads the kernel's tables of TCP sockets in `/proc`.

use std::collections::HashMap;
use std::fmt::Display;
use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Returns the inode number of each TCP socket in the network namespace of a process, by local and
/// remote address.
pub fn socket_inodes(pid: impl Display) -> HashMap<[SocketAddr; 2], String> {
    // Java connects to IPv4 addresses through IPv6 sockets.
    let tables = ["tcp", "tcp6"]
        .map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines());
    rows.filter_map(|row| {
        let fields = Vec::from_iter(row.split_whitespace());
        let inode = (*fields.get(9)?).to_owned();
        let ends = [parse_address(fields[1])?, parse_address(fields[2])?];
        Some((ends, inode))
    })
    .collect()
}

/// Parses an address of `/proc/net/tcp` or `/proc/net/tcp6`, such as `0100007F:0885`.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 16]>::try_from(&bytes[..]) {
        Ok(long) => IpAddr::from(long).to_canonical(),
        Err(_) => IpAddr::from(*bytes.first_chunk::<4>()?),
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}
