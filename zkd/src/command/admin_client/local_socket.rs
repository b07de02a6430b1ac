//! Finds the Unix socket of a server on this host, and checks that it belongs to that server.
//!
//! The kernel lists the sockets of this network namespace, and any user can create one with any
//! name. A socket is therefore trusted only if its user is root, the caller, or the owner of the
//! client port that it is named after.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;

use nix::sys::socket::{getsockopt, sockopt};
use zkd_config::bracket_host;
use zkd_runtime::local_socket_name;

use super::AdminError;

/// State of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Connects to the socket of the server that has one of these client ports.
pub(super) fn connect(local_socket_addresses: &[(String, u16)]) -> Result<UnixStream, AdminError> {
    let host = local_socket_addresses
        .first()
        .map(|(host, _)| bracket_host(host));
    let mut error = AdminError::NoSocket(host.unwrap_or_default());

    let table = fs::read("/proc/net/unix").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    // The path is the last column, and the only one with a slash.
    let paths = table
        .lines()
        .filter_map(|line| Some(&line[line.find(" /")? + 1..]));
    let paths: BTreeSet<&str> = paths.collect();

    for name in local_socket_addresses.iter().flat_map(socket_names) {
        let has_name = |path: &&&str| {
            path.strip_suffix(&name)
                .is_some_and(|prefix| prefix.ends_with('/'))
        };
        for path in paths.iter().filter(has_name) {
            let path = (*path).to_owned();
            let stream = match connect_path(&path) {
                Ok(stream) => stream,
                Err(cause) => {
                    error = AdminError::InaccessibleSocket { path, cause };
                    continue;
                }
            };

            let peer = getsockopt(&stream, sockopt::PeerCredentials);
            let uid = peer.map_err(io::Error::from)?.uid();
            if uid == 0 || uid == nix::unistd::geteuid().as_raw() || owns_client_port(uid, &name) {
                return Ok(stream);
            }
            error = AdminError::ForeignSocket { name: path, uid };
        }
    }
    Err(error)
}

/// Connects to a socket that `/proc/net/unix` lists.
fn connect_path(path: &str) -> io::Result<UnixStream> {
    UnixStream::connect(path).or_else(|error| {
        // The server may have a mount namespace of its own, as with systemd's PrivateTmp. The
        // kernel opens it only to a caller that may trace one of its processes.
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut roots = processes.map(|process| process.path().join("root"));
        let is_elsewhere = error.kind() == ErrorKind::NotFound;
        let connect = |root: std::path::PathBuf| UnixStream::connect(root.join(&path[1..])).ok();
        is_elsewhere
            .then(|| roots.find_map(connect))
            .flatten()
            .ok_or(error)
    })
}

/// Returns the names that the socket of a server with this client port may have on this host.
fn socket_names((host, port): &(String, u16)) -> Vec<String> {
    let addresses = zkd_runtime::look_up(host, *port);
    // Only an address of this host can be bound. For any other, the wildcard socket belongs to a
    // different server.
    let is_own = |address: &SocketAddr| UdpSocket::bind((address.ip(), 0)).is_ok();
    let own = addresses.into_iter().flatten().filter(is_own);
    let wildcard = SocketAddr::from((Ipv4Addr::UNSPECIFIED, *port));
    let candidates = own.flat_map(|address| [address, wildcard]);
    candidates.map(local_socket_name).collect()
}

/// Returns true if the user `uid` listens on the TCP address that the socket `name` stands for.
fn owns_client_port(uid: u32, name: &str) -> bool {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(File::open);
    let lines = |table| BufReader::new(table).lines().map_while(Result::ok);
    (tables.into_iter().flatten().flat_map(lines))
        .filter_map(|line| parse_listener(&line))
        .any(|(address, owner)| owner == uid && local_socket_name(address) == name)
}

/// Returns the address and the user of a listening socket, from its line in `/proc/net/tcp`.
fn parse_listener(line: &str) -> Option<(SocketAddr, u32)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, TCP_LISTEN, _, _, _, uid, ..] = fields[..] else {
        return None;
    };
    let (digits, port) = local.split_once(':')?;
    // The address is printed as 32-bit words in the host's byte order.
    let mut bytes = Vec::new();
    for at in (0..digits.len()).step_by(8) {
        let word = u32::from_str_radix(digits.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some((SocketAddr::new(ip, port), uid.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_the_listening_user_owns_a_client_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (uid, name) = (nix::unistd::geteuid().as_raw(), local_socket_name(address));
        assert!(owns_client_port(uid, &name));
        assert!(!owns_client_port(uid + 1, &name));
        assert!(!owns_client_port(uid, &format!("zkd/*:{}", address.port())));
    }
}
