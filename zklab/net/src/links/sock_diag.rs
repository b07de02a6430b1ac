//! Lists the TCP sockets of a network namespace, or destroys them as a power loss would.
//!
//! The sockets are listed and destroyed through netlink; see sock_diag(7), and
//! `include/uapi/linux/inet_diag.h` for the layout. The kernel responds to later segments of such a
//! connection with an RST.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto, socket,
};
use zklab_base::tcp_table::socket_inodes;

/// Message type of a request to list sockets, and of each reply.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// Message type of a request to destroy a socket.
const SOCK_DESTROY: u16 = 21;
/// Size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// Size of `struct inet_diag_sockid`, which identifies a socket.
const ID_BYTES: usize = 48;
/// Offset of the socket id in the body of a request and of a reply.
const REQUEST_SOCKET_ID_OFFSET: usize = 8;
const REPLY_SOCKET_ID_OFFSET: usize = 4;
/// Offset of the socket's inode number in the body of a reply.
const REPLY_INODE_OFFSET: usize = 68;
/// Mask of the TCP state `TCP_LISTEN` (10).
const LISTEN_STATE_MASK: u32 = 1 << 10;
const FAMILIES: [u8; 2] = [libc::AF_INET as u8, libc::AF_INET6 as u8];

/// Opens a socket for requests about the calling thread's network namespace.
pub(super) fn open() -> io::Result<OwnedFd> {
    Ok(socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    )?)
}

/// Returns the addresses on which TCP sockets listen in the network namespace of `diag`.
pub(super) fn listening_addresses(diag: &OwnedFd) -> io::Result<Vec<SocketAddr>> {
    let mut found = Vec::new();
    for family in FAMILIES {
        for id in list_sockets(diag, (family, LISTEN_STATE_MASK))? {
            // The id starts with two ports, followed by the local address.
            let bytes: [u8; 16] = std::array::from_fn(|index| id[4 + index]);
            let ip = match i32::from(family) {
                libc::AF_INET => IpAddr::from([bytes[0], bytes[1], bytes[2], bytes[3]]),
                _ => IpAddr::from(bytes).to_canonical(),
            };
            found.push((ip, u16::from_be_bytes([id[0], id[1]])).into());
        }
    }
    Ok(found)
}

/// Returns the inode number of the TCP socket with these local and remote addresses, if a process
/// still has it open.
pub(super) fn inode_of(ends: [SocketAddr; 2]) -> Option<String> {
    // Some sandboxes and kernels lack sock_diag.
    let inode = query_inode(ends).map(|inode| inode.to_string());
    let inode = inode.or_else(|| socket_inodes("self").remove(&ends));
    inode.filter(|inode| inode != "0")
}

/// Asks the kernel for the inode number of the TCP socket with these IPv4 addresses. It also finds
/// an IPv6 socket that has them as mapped addresses.
fn query_inode(ends: [SocketAddr; 2]) -> Option<u32> {
    let [SocketAddr::V4(local), SocketAddr::V4(remote)] = ends else {
        return None;
    };
    let mut id = [0; ID_BYTES];
    id[..2].copy_from_slice(&local.port().to_be_bytes());
    id[2..4].copy_from_slice(&remote.port().to_be_bytes());
    id[4..8].copy_from_slice(&local.ip().octets());
    id[20..24].copy_from_slice(&remote.ip().octets());
    // INET_DIAG_NOCOOKIE
    id[40..].fill(0xff);
    let (diag, filter) = (open().ok()?, (FAMILIES[0], !LISTEN_STATE_MASK));
    send_request(&diag, SOCK_DIAG_BY_FAMILY, libc::NLM_F_REQUEST, filter, &id).ok()?;
    let mut reply = [0; 4096];
    let count = recv(diag.as_raw_fd(), &mut reply, MsgFlags::empty()).ok()?;
    let (kind, message, _) = split_message(&reply[..count])?;
    let inode = message
        .get(HEADER_BYTES + REPLY_INODE_OFFSET..)?
        .first_chunk()?;
    (kind == SOCK_DIAG_BY_FAMILY).then(|| u32::from_ne_bytes(*inode))
}

/// An address family, and a mask of TCP states.
type SocketFilter = (u8, u32);

/// Destroys all TCP connections in the calling thread's network namespace. The peers get an RST
/// unless the links are cut.
///
/// # Errors
/// Fails if the kernel does not support or permit it.
pub(super) fn destroy_connections() -> io::Result<()> {
    let diag = open()?;
    for filter in FAMILIES.map(|family| (family, !LISTEN_STATE_MASK)) {
        for id in list_sockets(&diag, filter)? {
            let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
            send_request(&diag, SOCK_DESTROY, flags, filter, &id)?;
            let mut reply = [0; 4096];
            let count = recv(diag.as_raw_fd(), &mut reply, MsgFlags::empty())?;
            // ENOENT means that the connection has closed in the meantime.
            if let Some(Err(error)) = parse_ack(&reply[..count])
                && error.raw_os_error() != Some(libc::ENOENT)
            {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Returns the ids of the TCP sockets that match the filter.
fn list_sockets(diag: &OwnedFd, filter: SocketFilter) -> io::Result<Vec<[u8; ID_BYTES]>> {
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_DUMP;
    send_request(diag, SOCK_DIAG_BY_FAMILY, flags, filter, &[0; ID_BYTES])?;

    let mut found = Vec::new();
    let mut reply = vec![0; 32 << 10];
    loop {
        let count = recv(diag.as_raw_fd(), &mut reply, MsgFlags::empty())?;
        let mut rest = &reply[..count];
        while let Some((kind, message, remaining)) = split_message(rest) {
            match i32::from(kind) {
                libc::NLMSG_DONE => return Ok(found),
                libc::NLMSG_ERROR => {
                    return parse_ack(rest).unwrap_or(Ok(())).map(|()| found);
                }
                _ => {}
            }

            let id_start = HEADER_BYTES + REPLY_SOCKET_ID_OFFSET;
            if let Some(bytes) = message.get(id_start..)
                && let Some(id) = bytes.first_chunk::<ID_BYTES>()
            {
                found.push(*id);
            }
            rest = remaining;
        }
    }
}

/// Splits off the first netlink message. Returns its type, the message and the remaining bytes.
fn split_message(messages: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = u32::from_ne_bytes(*messages.first_chunk()?);
    let length = usize::try_from(length)
        .ok()
        .filter(|length| *length >= HEADER_BYTES)?;
    let kind = u16::from_ne_bytes(*messages.get(4..6)?.first_chunk()?);
    let message = messages.get(..length)?;
    let remaining = messages
        .get(length.next_multiple_of(4)..)
        .unwrap_or_default();
    Some((kind, message, remaining))
}

/// Returns the result in an acknowledgement, or `None` if `reply` is not one.
fn parse_ack(reply: &[u8]) -> Option<io::Result<()>> {
    let (kind, message, _) = split_message(reply)?;
    let error = i32::from_ne_bytes(*message.get(HEADER_BYTES..HEADER_BYTES + 4)?.first_chunk()?);
    (i32::from(kind) == libc::NLMSG_ERROR).then(|| match error {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    })
}

fn send_request(
    diag: &OwnedFd,
    kind: u16,
    flags: i32,
    filter: SocketFilter,
    id: &[u8; ID_BYTES],
) -> io::Result<()> {
    let message = build_request(kind, flags, filter, id);
    let kernel = NetlinkAddr::new(0, 0);
    sendto(diag.as_raw_fd(), &message, &kernel, MsgFlags::empty())?;
    Ok(())
}

/// Builds a netlink header followed by a `struct inet_diag_req_v2`.
fn build_request(kind: u16, flags: i32, filter: SocketFilter, id: &[u8; ID_BYTES]) -> Vec<u8> {
    let (family, states) = filter;
    let length = u32::try_from(HEADER_BYTES + REQUEST_SOCKET_ID_OFFSET + ID_BYTES)
        .expect("a message of 72 bytes");
    let flags = u16::try_from(flags).expect("flags of 16 bits");
    let tcp = u8::try_from(libc::IPPROTO_TCP).expect("protocols are small numbers");
    let mut message = Vec::new();
    message.extend(length.to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(flags.to_ne_bytes());
    // Sequence number and port id.
    message.extend([0; 8]);
    message.extend([family, tcp, 0, 0]);
    message.extend(states.to_ne_bytes());
    message.extend(id);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_length_matches_header() {
        let message = build_request(
            SOCK_DIAG_BY_FAMILY,
            libc::NLM_F_REQUEST,
            (2, 0),
            &[7; ID_BYTES],
        );
        assert_eq!(message.len(), 72);
        let (kind, whole, remaining) = split_message(&message).unwrap();
        assert_eq!(
            (kind, whole.len(), remaining.len()),
            (SOCK_DIAG_BY_FAMILY, 72, 0)
        );
        assert_eq!(message[16..18], [2, 6]);
        assert_eq!(message[24..], [7; ID_BYTES]);
    }

    #[test]
    fn splits_messages_and_ignores_truncated_ones() {
        let one = build_request(SOCK_DIAG_BY_FAMILY, 0, (2, 0), &[1; ID_BYTES]);
        let two = [&one[..], &one[..]].concat();
        assert_eq!(split_message(&two).unwrap().2.len(), 72);
        assert!(split_message(&one[..71]).is_none() && split_message(&[0; 16]).is_none());
        assert!(parse_ack(&one).is_none());
    }
}
