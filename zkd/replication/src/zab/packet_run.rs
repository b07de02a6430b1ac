//! Runs of outgoing packets.
//!
//! Each write costs a REQUEST, and a PROPOSAL, an ACK and a COMMIT per follower. Zab encodes these
//! packets as it creates them, so that a whole run passes through the driver as one value. The
//! bytes are those of the single packets.

use bytes::Bytes;
use zkd_proto::ids::{LinkId, Zxid};
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::record::data::Id;
use zkd_proto::record::quorum::{QuorumPacket, encode_packet};

use super::Outgoing;

/// A run of this length takes no more packets, so that it is freed soon after it is sent.
pub const RUN_BYTES_MAX: usize = 256 << 10;
/// Initial capacity of a run, which holds a few small transactions without growing.
pub const RUN_BYTES_MIN: usize = 1000;
/// A payload of this length is worth a system call of its own to avoid a copy.
pub const ZERO_COPY_PAYLOAD_MIN: usize = 64 << 10;

/// Consecutive encoded packets for one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketRun(Vec<u8>);

impl Default for PacketRun {
    fn default() -> Self {
        Self(Vec::with_capacity(RUN_BYTES_MIN))
    }
}

impl PacketRun {
    /// Returns the run at the end of a learner's `send` queue, which is started if necessary.
    #[inline]
    pub(super) fn for_leader(send: &mut Vec<Outgoing>) -> &mut Self {
        if !send.last().is_some_and(Outgoing::is_open_run) {
            send.push(Outgoing::Run(Self::default()));
        }
        match send.last_mut() {
            Some(Outgoing::Run(run)) => run,
            _ => unreachable!("the queue ends with a run"),
        }
    }

    /// Returns the run for `link` at the end of a `send` queue, which is started if necessary.
    #[inline]
    pub(super) fn for_learner(link: LinkId, send: &mut Vec<(LinkId, Outgoing)>) -> &mut Self {
        if !matches!(send.last(), Some((to, last)) if *to == link && last.is_open_run()) {
            send.push((link, Outgoing::Run(Self::default())));
        }
        match send.last_mut() {
            Some((_, Outgoing::Run(run))) => run,
            _ => unreachable!("the queue ends with a run"),
        }
    }

    /// Appends a packet whose payload is the concatenation of `data`.
    #[inline]
    pub fn push(&mut self, kind: i32, zxid: Zxid, data: Option<&[&[u8]]>, authinfo: Option<&[Id]>) {
        encode_packet(kind, zxid, data, authinfo, &mut Writer::new(&mut self.0));
    }

    /// Returns the bytes to send.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Decodes the packets again, for a driver that must examine each of them.
    pub fn into_packets(self) -> Vec<QuorumPacket> {
        let bytes = Bytes::from(self.0);
        let mut reader = Reader::shared(&bytes);
        let mut packets = Vec::new();
        while !reader.is_empty() {
            packets.push(QuorumPacket::decode(&mut reader).expect("a run holds whole packets"));
        }
        packets
    }
}

impl Outgoing {
    #[inline]
    fn is_open_run(&self) -> bool {
        matches!(self, Self::Run(run) if run.0.len() < RUN_BYTES_MAX)
    }

    /// Returns the packets to send, of which a snapshot and a mark have none.
    #[cfg(any(test, feature = "sim"))]
    pub fn into_packets(self) -> Vec<QuorumPacket> {
        match self {
            Self::Packet(packet) => vec![packet],
            Self::Run(run) => run.into_packets(),
            Self::Snapshot(_) | Self::Flush => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::record::quorum::packet;

    use super::*;

    #[test]
    fn a_run_has_the_bytes_of_its_single_packets() {
        let ids = [Id::new("ip", "::1")];
        let mut run = PacketRun::default();
        run.push(packet::COMMIT, Zxid(1), None, None);
        run.push(packet::PROPOSAL, Zxid(2), Some(&[]), None);
        run.push(packet::REQUEST, Zxid(3), Some(&[b"a", b"bc"]), Some(&ids));

        let packets = [
            QuorumPacket::without_payload(packet::COMMIT, Zxid(1)),
            QuorumPacket::with_payload(packet::PROPOSAL, Zxid(2), ""),
            QuorumPacket {
                authinfo: Some(ids.into()),
                ..QuorumPacket::with_payload(packet::REQUEST, Zxid(3), "abc")
            },
        ];
        let bytes = Vec::from_iter(packets.iter().flat_map(Record::to_vec));
        assert_eq!(run.clone().into_bytes(), bytes);
        assert_eq!(run.into_packets(), packets);
    }

    #[test]
    fn a_run_ends_at_another_link_at_other_output_and_when_it_is_full() {
        let large = vec![0; RUN_BYTES_MAX];
        let mut send = Vec::new();
        for (link, data) in [(1, &[][..]), (1, &[]), (2, &[]), (2, &large), (2, &[])] {
            let run = PacketRun::for_learner(LinkId(link), &mut send);
            run.push(packet::PROPOSAL, Zxid(1), Some(&[data]), None);
        }
        send.push((LinkId(2), Outgoing::Flush));
        PacketRun::for_learner(LinkId(2), &mut send).push(packet::COMMIT, Zxid(1), None, None);

        let counts = (send.into_iter()).map(|(link, sent)| (link.0, sent.into_packets().len()));
        assert!(counts.eq([(1, 2), (2, 2), (2, 1), (2, 0), (2, 1)]));
    }
}
