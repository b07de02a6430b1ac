//! Minimal rtnetlink client: creates veth pairs, adds addresses and routes loopback addresses.
//!
//! A message consists of a header, a `struct ifinfomsg`, and attributes (length, type and value,
//! padded to 4 bytes), which can be nested. See rtnetlink(7), and `include/uapi/linux/if_link.h`
//! for the constants. These few messages do not justify a netlink crate.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto, socket,
};

/// `VETH_INFO_PEER` from `linux/veth.h`.
const VETH_INFO_PEER: u16 = 1;
/// `IFLA_INET_CONF` of `linux/if_link.h`, and in it `IPV4_DEVCONF_ROUTE_LOCALNET` of `linux/ip.h`.
const INET_CONF: u16 = 1;
const ROUTE_LOCALNET: u16 = 26;
/// Size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;

/// One end of a veth pair.
#[derive(Clone, Copy, Debug)]
pub(super) struct VethEnd<'a> {
    /// Interface name.
    pub(super) name: &'a str,
    /// Interface index, or 0 to let the kernel choose.
    pub(super) index: i32,
    /// MAC address, or `None` to let the kernel choose.
    pub(super) mac: Option<[u8; 6]>,
    /// Initial `IFF_*` flags.
    pub(super) flags: i32,
    /// Network namespace in which to create the interface, or `None` for that of the socket.
    pub(super) netns: Option<&'a OwnedFd>,
}

/// rtnetlink socket for the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct RouteSocket {
    socket: OwnedFd,
    seq: u32,
}

impl RouteSocket {
    /// Opens a socket in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Fails if the socket cannot be created.
    pub(super) fn open() -> io::Result<Self> {
        let socket = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::NetlinkRoute,
        )?;
        Ok(Self { socket, seq: 0 })
    }

    /// Creates a veth pair.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub(super) fn create_veth(&mut self, near: VethEnd<'_>, far: VethEnd<'_>) -> io::Result<()> {
        self.seq += 1;
        let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
        self.request(&veth_message(self.seq, flags, near, far))
    }

    /// Enables `route_localnet`, which allows addresses in 127.0.0.0/8 on an interface. This uses
    /// netlink because `/proc/sys` is often read-only in containers.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub(super) fn route_localnet(&mut self, interface: &str) -> io::Result<()> {
        self.seq += 1;
        self.request(&localnet_message(self.seq, interface))
    }

    /// Adds an address to an interface, with a route to its /24 network.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub(super) fn add_address(&mut self, interface: &str, address: Ipv4Addr) -> io::Result<()> {
        let index = super::system::interface_index(&self.socket, interface)?;
        self.seq += 1;
        self.request(&address_message(self.seq, index, address))
    }

    /// Forces the kernel to process a pending link state change of an interface.
    ///
    /// A veth interface that came up before its peer drops all outgoing packets until a kernel
    /// worker has run, which can take a while on a busy host. Querying the interface makes recent
    /// kernels do that work immediately.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub(super) fn refresh_link_state(&mut self, index: i32) -> io::Result<()> {
        self.seq += 1;
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
        // An nlmsghdr and an ifinfomsg.
        let mut message = [0; 32];
        message[..4].copy_from_slice(&32_u32.to_ne_bytes());
        message[4..6].copy_from_slice(&libc::RTM_GETLINK.to_ne_bytes());
        message[6..8].copy_from_slice(&flags.to_ne_bytes());
        message[8..12].copy_from_slice(&self.seq.to_ne_bytes());
        message[20..24].copy_from_slice(&index.to_ne_bytes());
        self.request(&message)
    }

    fn request(&self, message: &[u8]) -> io::Result<()> {
        sendto(
            self.socket.as_raw_fd(),
            message,
            &NetlinkAddr::new(0, 0),
            MsgFlags::empty(),
        )?;
        self.wait_for_ack()
    }

    /// Waits for the kernel's acknowledgement of the last message.
    fn wait_for_ack(&self) -> io::Result<()> {
        let mut reply = [0; 4096];
        loop {
            let count = recv(self.socket.as_raw_fd(), &mut reply, MsgFlags::empty())?;
            if let Some(result) = parse_ack(&reply[..count], self.seq) {
                return result;
            }
        }
    }
}

/// Returns the result of message `seq`, or `None` if `reply` is not its acknowledgement.
fn parse_ack(reply: &[u8], seq: u32) -> Option<io::Result<()>> {
    let u32_at = |at: usize| Some(u32::from_ne_bytes(*reply.get(at..at + 4)?.first_chunk()?));
    let kind = u16::from_ne_bytes(*reply.get(4..6)?.first_chunk()?);
    if i32::from(kind) != libc::NLMSG_ERROR || u32_at(8)? != seq {
        return None;
    }
    // A negative error number; zero is success.
    Some(match u32_at(HEADER_BYTES)?.cast_signed() {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    })
}

fn veth_message(seq: u32, flags: i32, near: VethEnd<'_>, far: VethEnd<'_>) -> Vec<u8> {
    let mut message = vec![0; HEADER_BYTES];
    write_interface(&mut message, near);
    write_nested(&mut message, libc::IFLA_LINKINFO, |info| {
        write_attribute(info, libc::IFLA_INFO_KIND, b"veth");
        write_nested(info, libc::IFLA_INFO_DATA, |data| {
            write_nested(data, VETH_INFO_PEER, |peer| write_interface(peer, far));
        });
    });
    write_header(&mut message, libc::RTM_NEWLINK, flags, seq);
    message
}

fn localnet_message(seq: u32, name: &str) -> Vec<u8> {
    let mut message = vec![0; HEADER_BYTES];
    let end = VethEnd {
        name,
        index: 0,
        mac: None,
        flags: 0,
        netns: None,
    };
    write_interface(&mut message, end);
    write_nested(&mut message, libc::IFLA_AF_SPEC, |families| {
        let inet = u16::try_from(libc::AF_INET).expect("address families are small");
        write_nested(families, inet, |family| {
            write_nested(family, INET_CONF, |settings| {
                write_attribute(settings, ROUTE_LOCALNET, &1_u32.to_ne_bytes());
            });
        });
    });
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
    write_header(&mut message, libc::RTM_SETLINK, flags, seq);
    message
}

fn address_message(seq: u32, index: i32, address: Ipv4Addr) -> Vec<u8> {
    let mut message = vec![0; HEADER_BYTES];
    // A `struct ifaddrmsg`: family, prefix length, flags, scope and interface.
    let inet = u8::try_from(libc::AF_INET).expect("address families are small");
    message.extend([inet, 24, 0, libc::RT_SCOPE_UNIVERSE]);
    message.extend(index.to_ne_bytes());
    write_attribute(&mut message, libc::IFA_LOCAL, &address.octets());

    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
    write_header(&mut message, libc::RTM_NEWADDR, flags, seq);
    message
}

/// Fills in the netlink header of a complete message.
fn write_header(message: &mut [u8], kind: u16, flags: i32, seq: u32) {
    let length = u32::try_from(message.len()).expect("a message of a few hundred bytes");
    let flags = u16::try_from(flags).expect("flags of 16 bits");
    message[0..4].copy_from_slice(&length.to_ne_bytes());
    message[4..6].copy_from_slice(&kind.to_ne_bytes());
    message[6..8].copy_from_slice(&flags.to_ne_bytes());
    message[8..12].copy_from_slice(&seq.to_ne_bytes());
}

/// Appends a `struct ifinfomsg` and the attributes of one interface.
fn write_interface(message: &mut Vec<u8>, end: VethEnd<'_>) {
    // Family, padding and type are left to the kernel.
    message.extend([0; 4]);
    message.extend(end.index.to_ne_bytes());
    message.extend(end.flags.to_ne_bytes());
    // Change mask: apply every given flag.
    message.extend(end.flags.to_ne_bytes());
    let name = [end.name.as_bytes(), &[0]].concat();
    write_attribute(message, libc::IFLA_IFNAME, &name);
    if let Some(mac) = end.mac {
        write_attribute(message, libc::IFLA_ADDRESS, &mac);
    }
    if let Some(netns) = end.netns {
        write_attribute(
            message,
            libc::IFLA_NET_NS_FD,
            &netns.as_raw_fd().to_ne_bytes(),
        );
    }
}

fn write_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let length = u16::try_from(4 + value.len()).expect("values are short");
    message.extend(length.to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(4), 0);
}

fn write_nested(message: &mut Vec<u8>, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    let mut value = Vec::new();
    fill(&mut value);
    write_attribute(message, kind, &value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_correct_length_and_padding() {
        let near = VethEnd {
            name: "v1",
            index: 101,
            mac: None,
            flags: libc::IFF_UP,
            netns: None,
        };
        let far = VethEnd {
            name: "zk0",
            index: 0,
            mac: Some([2, 0, 0, 0, 0, 1]),
            flags: libc::IFF_UP | libc::IFF_NOARP,
            netns: None,
        };
        let message = veth_message(7, libc::NLM_F_REQUEST, near, far);
        assert_eq!(message.len() % 4, 0);
        assert_eq!(
            message[0..4],
            u32::try_from(message.len()).unwrap().to_ne_bytes()
        );
        assert_eq!(message[8..12], 7_u32.to_ne_bytes());
        assert_eq!(message[20..24], 101_i32.to_ne_bytes());
        // The name is the first attribute: a 4-byte header, `v1` and a NUL, padded.
        assert_eq!(message[32..40], [7, 0, 3, 0, b'v', b'1', 0, 0]);
        let holds = |part: &[u8]| message.windows(part.len()).any(|window| window == part);
        assert!(holds(b"veth") && holds(b"zk0\0") && holds(&[2, 0, 0, 0, 0, 1]));
    }

    #[test]
    fn ack_for_other_message_is_ignored() {
        let mut reply = vec![0; 36];
        reply[4..6].copy_from_slice(&u16::try_from(libc::NLMSG_ERROR).unwrap().to_ne_bytes());
        reply[8..12].copy_from_slice(&7_u32.to_ne_bytes());
        assert!(parse_ack(&reply, 8).is_none());
        assert!(parse_ack(&reply, 7).unwrap().is_ok());
        reply[16..20].copy_from_slice(&(-libc::EPERM).to_ne_bytes());
        let error = parse_ack(&reply, 7).unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert!(parse_ack(&reply[..10], 7).is_none());
    }
}
