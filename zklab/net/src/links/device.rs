//! Devices through which the emulator exchanges packets with a node: a TUN device in the node's
//! namespace, or a packet socket on the other end of a veth pair.
//!
//! Both yield frames that consist of a virtio header and an IP packet. A packet socket has an
//! Ethernet header between the two, which this module removes and inserts.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::unistd::{read, write};

use super::checksum::VIRTIO_HEADER;
use super::system;

/// Size of an Ethernet header, in bytes.
const ETHERNET_HEADER: usize = 14;
/// Offsets of the virtio header fields that are relative to the start of the packet: `hdr_len` and
/// `csum_start`.
const VIRTIO_OFFSET_FIELD_POSITIONS: [usize; 2] = [2, 6];
/// Flag in the virtio header that marks the checksum as not yet computed.
const NEEDS_CHECKSUM: u8 = 1;

/// The emulator's end of one node's network interface.
#[derive(Debug)]
pub(super) enum Device {
    /// A TUN device.
    Tun(OwnedFd),
    /// A packet socket.
    Packet(PacketSocket),
}

/// A packet socket on one end of a veth pair.
#[derive(Debug)]
pub(super) struct PacketSocket {
    socket: File,
    /// Socket in the node's namespace, for ioctls on its end of the pair.
    ioctl_socket: OwnedFd,
    /// Name of the node's interface.
    interface: &'static str,
    /// Ethernet header for frames sent to the node.
    ethernet: [u8; ETHERNET_HEADER],
}

impl PacketSocket {
    /// Creates the device. `mac` is the node's MAC address, which is also used as the source of all
    /// frames.
    pub(super) fn new(
        socket: OwnedFd,
        control: OwnedFd,
        interface: &'static str,
        mac: [u8; 6],
    ) -> Self {
        let [a, b, c, d, e, f] = mac;
        Self {
            socket: File::from(socket),
            ioctl_socket: control,
            interface,
            // Destination, source, and the EtherType of IPv4.
            ethernet: [a, b, c, d, e, f, a, b, c, d, e, f, 8, 0],
        }
    }

    fn read(&self, frame: &mut [u8]) -> io::Result<usize> {
        let mut head = [0; VIRTIO_HEADER + ETHERNET_HEADER];
        let (virtio, packet) = frame.split_at_mut(VIRTIO_HEADER);
        let mut parts = [IoSliceMut::new(&mut head), IoSliceMut::new(packet)];
        let count = (&self.socket).read_vectored(&mut parts)?;
        virtio.copy_from_slice(&head[..VIRTIO_HEADER]);
        adjust_offsets(virtio, |offset| {
            offset.saturating_sub(ETHERNET_HEADER as u16)
        });
        Ok(count.saturating_sub(ETHERNET_HEADER))
    }

    fn write(&self, frame: &[u8]) -> io::Result<()> {
        let (virtio, packet) = frame.split_at(VIRTIO_HEADER);
        let mut head = [0; VIRTIO_HEADER + ETHERNET_HEADER];
        head[..VIRTIO_HEADER].copy_from_slice(virtio);
        adjust_offsets(&mut head[..VIRTIO_HEADER], |offset| {
            offset.saturating_add(ETHERNET_HEADER as u16)
        });
        head[VIRTIO_HEADER..].copy_from_slice(&self.ethernet);
        let parts = [IoSlice::new(&head), IoSlice::new(packet)];
        (&self.socket).write_vectored(&parts).map(drop)
    }
}

/// Adjusts the packet-relative offsets in a virtio header, if they are in use.
fn adjust_offsets(virtio: &mut [u8], adjust: impl Fn(u16) -> u16) {
    let is_used = virtio[0] & NEEDS_CHECKSUM != 0 || virtio[1] != 0;
    for at in VIRTIO_OFFSET_FIELD_POSITIONS {
        if is_used {
            let offset = u16::from_ne_bytes([virtio[at], virtio[at + 1]]);
            virtio[at..at + 2].copy_from_slice(&adjust(offset).to_ne_bytes());
        }
    }
}

impl Device {
    /// Reads a frame and returns its length.
    pub(super) fn read(&self, frame: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tun(device) => Ok(read(device, frame)?),
            Self::Packet(socket) => socket.read(frame),
        }
    }

    /// Writes a frame.
    pub(super) fn write(&self, frame: &[u8]) -> io::Result<()> {
        match self {
            Self::Tun(device) => Ok(write(device, frame).map(drop)?),
            Self::Packet(socket) => socket.write(frame),
        }
    }

    /// Enables or disables TCP segmentation offload. If enabled, the node's kernel may send
    /// unsegmented super-packets.
    pub(super) fn set_segmentation_offload(&self, enabled: bool) -> io::Result<()> {
        match self {
            Self::Tun(device) => system::set_tun_offload(device, enabled),
            Self::Packet(socket) => {
                system::set_segmentation_offload(&socket.ioctl_socket, socket.interface, enabled)
            }
        }
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tun(device) => device.as_fd(),
            Self::Packet(socket) => socket.socket.as_fd(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjusts_offsets_only_when_in_use() {
        let mut virtio = [NEEDS_CHECKSUM, 1, 54, 0, 0, 0, 34, 0, 16, 0];
        adjust_offsets(&mut virtio, |offset| offset - 14);
        assert_eq!(virtio, [NEEDS_CHECKSUM, 1, 40, 0, 0, 0, 20, 0, 16, 0]);
        let mut plain = [0; VIRTIO_HEADER];
        adjust_offsets(&mut plain, |offset| offset + 14);
        assert_eq!(plain, [0; VIRTIO_HEADER]);
    }
}
