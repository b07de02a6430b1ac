//! Minimal rtnetlink client: creates veth pairs and enables routing of loopback addresses.
//!
//! A message consists of a header, a `struct ifinfomsg`, and attributes (length, type and value,
//! padded to 4 bytes), which can be nested. See rtnetlink(7), and `include/uapi/linux/if_link.h`
//! for the constants. These few messages do not justify a netlink crate.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType};
use nix::sys::socket::{recv, sendto, socket};

/// `VETH_INFO_PEER` from `linux/veth.h`.
const VETH_INFO_PEER: u16 = 1;
/// `IFLA_INET_CONF` of `linux/if_link.h`, and in it `IPV4_DEVCONF_ROUTE_LOCALNET` of `linux/ip.h`.
const INET_CONF: u16 = 1;
const ROUTE_LOCALNET: u16 = 26;
/// Size of `struct nlmsghdr`.
const HEADER: usize = 16;

/// One end of a veth pair.
#[derive(Clone, Copy, Debug)]
pub(super) struct End<'a> {
    /// Interface name.
    pub(super) name: &'a str,
    /// Interface index, or 0 to let the kernel choose.
    pub(super) index: i32,
    /// MAC address, or `None` to let the kernel choose.
    pub(super) hardware: Option<[u8; 6]>,
    /// Initial `IFF_*` flags.
    pub(super) flags: i32,
    /// Network namespace in which to create the interface, or `None` for that of the socket.
    pub(super) space: Option<&'a OwnedFd>,
}

/// rtnetlink socket for the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct Routing {
    socket: OwnedFd,
    seq: u32,
}

impl Routing {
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
    pub(super) fn make_veth(&mut self, near: End<'_>, far: End<'_>) -> io::Result<()> {
        self.seq += 1;
        let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_EXCL;
        self.ask(&veth_message(self.seq, flags, near, far))
    }

    /// Enables `route_localnet`, which allows addresses in 127.0.0.0/8 on an interface. This uses
    /// netlink because `/proc/sys` is often read-only in containers.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub(super) fn route_localnet(&mut self, interface: &str) -> io::Result<()> {
        self.seq += 1;
        self.ask(&localnet_message(self.seq, interface))
    }

    /// Forces the kernel to process a pending link state change of an interface.
    ///
    /// A veth interface that came up before its peer drops all outgoing packets until a kernel
    /// worker has run, which can take a while on a busy host. Querying the interface makes recent
    /// kernels do that work immediately.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub(super) fn settle(&mut self, index: i32) -> io::Result<()> {
        self.seq += 1;
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
        // An nlmsghdr and an ifinfomsg.
        let mut message = [0; 32];
        message[..4].copy_from_slice(&32_u32.to_ne_bytes());
        message[4..6].copy_from_slice(&libc::RTM_GETLINK.to_ne_bytes());
        message[6..8].copy_from_slice(&flags.to_ne_bytes());
        message[8..12].copy_from_slice(&self.seq.to_ne_bytes());
        message[20..24].copy_from_slice(&index.to_ne_bytes());
        self.ask(&message)
    }

    fn ask(&self, message: &[u8]) -> io::Result<()> {
        sendto(
            self.socket.as_raw_fd(),
            message,
            &NetlinkAddr::new(0, 0),
            MsgFlags::empty(),
        )?;
        self.acknowledged()
    }

    /// Waits for the kernel's acknowledgement of the last message.
    fn acknowledged(&self) -> io::Result<()> {
        let mut answer = [0; 4096];
        loop {
            let count = recv(self.socket.as_raw_fd(), &mut answer, MsgFlags::empty())?;
            if let Some(result) = verdict(&answer[..count], self.seq) {
                return result;
            }
        }
    }
}

/// Returns the result of message `seq`, or `None` if `reply` is not its acknowledgement.
fn verdict(answer: &[u8], seq: u32) -> Option<io::Result<()>> {
    let word = |at: usize| Some(u32::from_ne_bytes(*answer.get(at..at + 4)?.first_chunk()?));
    let kind = u16::from_ne_bytes(*answer.get(4..6)?.first_chunk()?);
    if i32::from(kind) != libc::NLMSG_ERROR || word(8)? != seq {
        return None;
    }
    // A negative error number; zero is success.
    Some(match word(HEADER)?.cast_signed() {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    })
}

fn veth_message(seq: u32, flags: i32, near: End<'_>, far: End<'_>) -> Vec<u8> {
    let mut message = vec![0; HEADER];
    interface(&mut message, near);
    nested(&mut message, libc::IFLA_LINKINFO, |info| {
        attribute(info, libc::IFLA_INFO_KIND, b"veth");
        nested(info, libc::IFLA_INFO_DATA, |data| {
            nested(data, VETH_INFO_PEER, |peer| interface(peer, far));
        });
    });
    head(&mut message, libc::RTM_NEWLINK, flags, seq);
    message
}

fn localnet_message(seq: u32, name: &str) -> Vec<u8> {
    let mut message = vec![0; HEADER];
    let end = End {
        name,
        index: 0,
        hardware: None,
        flags: 0,
        space: None,
    };
    interface(&mut message, end);
    nested(&mut message, libc::IFLA_AF_SPEC, |families| {
        let inet = u16::try_from(libc::AF_INET).expect("address families are small");
        nested(families, inet, |family| {
            nested(family, INET_CONF, |settings| {
                attribute(settings, ROUTE_LOCALNET, &1_u32.to_ne_bytes());
            });
        });
    });
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
    head(&mut message, libc::RTM_SETLINK, flags, seq);
    message
}

/// Fills in the netlink header of a complete message.
fn head(message: &mut [u8], kind: u16, flags: i32, seq: u32) {
    let length = u32::try_from(message.len()).expect("a message of a few hundred bytes");
    let flags = u16::try_from(flags).expect("flags of 16 bits");
    message[0..4].copy_from_slice(&length.to_ne_bytes());
    message[4..6].copy_from_slice(&kind.to_ne_bytes());
    message[6..8].copy_from_slice(&flags.to_ne_bytes());
    message[8..12].copy_from_slice(&seq.to_ne_bytes());
}

/// Appends a `struct ifinfomsg` and the attributes of one interface.
fn interface(message: &mut Vec<u8>, end: End<'_>) {
    // Family, padding and type are left to the kernel.
    message.extend([0; 4]);
    message.extend(end.index.to_ne_bytes());
    message.extend(end.flags.to_ne_bytes());
    // Change mask: apply every given flag.
    message.extend(end.flags.to_ne_bytes());
    let name = [end.name.as_bytes(), &[0]].concat();
    attribute(message, libc::IFLA_IFNAME, &name);
    if let Some(hardware) = end.hardware {
        attribute(message, libc::IFLA_ADDRESS, &hardware);
    }
    if let Some(space) = end.space {
        attribute(
            message,
            libc::IFLA_NET_NS_FD,
            &space.as_raw_fd().to_ne_bytes(),
        );
    }
}

fn attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let length = u16::try_from(4 + value.len()).expect("values are short");
    message.extend(length.to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(4), 0);
}

fn nested(message: &mut Vec<u8>, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    let mut value = Vec::new();
    fill(&mut value);
    attribute(message, kind, &value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_counts_its_bytes_and_pads_them() {
        let near = End {
            name: "v1",
            index: 101,
            hardware: None,
            flags: libc::IFF_UP,
            space: None,
        };
        let far = End {
            name: "zk0",
            index: 0,
            hardware: Some([2, 0, 0, 0, 0, 1]),
            flags: libc::IFF_UP | libc::IFF_NOARP,
            space: None,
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
    fn the_answer_to_another_message_is_passed_over() {
        let mut answer = vec![0; 36];
        answer[4..6].copy_from_slice(&u16::try_from(libc::NLMSG_ERROR).unwrap().to_ne_bytes());
        answer[8..12].copy_from_slice(&7_u32.to_ne_bytes());
        assert!(verdict(&answer, 8).is_none());
        assert!(verdict(&answer, 7).unwrap().is_ok());
        answer[16..20].copy_from_slice(&(-libc::EPERM).to_ne_bytes());
        let error = verdict(&answer, 7).unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert!(verdict(&answer[..10], 7).is_none());
    }
}
