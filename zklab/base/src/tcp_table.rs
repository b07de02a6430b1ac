//! Reads the kernel's tables of TCP sockets in `/proc`.

use std::collections::HashMap;
use std::fmt::Display;
use std::net::SocketAddr;

use procfs::net::TcpNetEntries;
use procfs::{FromReadSI, current_system_info};

/// Returns the inode number of each TCP socket in the network namespace of a process, by local and
/// remote address.
pub fn socket_inodes(pid: impl Display) -> HashMap<[SocketAddr; 2], String> {
    // Java connects to IPv4 addresses through IPv6 sockets.
    let tables = ["tcp", "tcp6"].map(|name| {
        TcpNetEntries::from_file(format!("/proc/{pid}/net/{name}"), current_system_info())
    });
    let canonical = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());

    let mut inodes = HashMap::new();
    for socket in tables.into_iter().flatten().flat_map(|table| table.0) {
        let ends = [socket.local_address, socket.remote_address].map(canonical);
        inodes.insert(ends, socket.inode.to_string());
    }
    inodes
}
