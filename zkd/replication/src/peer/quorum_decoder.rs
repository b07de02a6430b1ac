//! Decodes the byte stream of a quorum connection.
//!
//! Quorum packets have no length prefix, and a SNAP packet is followed by a raw snapshot and a
//! signature. The decoder accepts input split at any byte and loads a snapshot as it arrives, so it
//! buffers at most one incomplete packet or znode. Apache counterpart: the reading of `leaderIs` in
//! `Learner.syncWithLeader`.

use bytes::{Bytes, BytesMut};
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::quorum::{PacketDecoder, QuorumPacket, packet};
use zkd_state::tree::DataTree;

use super::incoming_snapshot::IncomingSnapshot;
use crate::zab::wire;

/// An item decoded from a quorum connection.
#[derive(Debug)]
pub enum LinkItem {
    /// Any packet other than SNAP.
    Packet(QuorumPacket),
    /// A SNAP packet's zxid and the tree that followed it.
    Snapshot(Zxid, Box<DataTree>),
}

/// Consecutive complete packets of one connection, none of which is a SNAP.
///
/// They are decoded only as they are iterated. Each packet's memory is then freed before the next
/// one needs it, and a whole read crosses a channel as one message.
#[derive(Debug)]
pub struct PacketBatch(Bytes);

impl PacketBatch {
    /// Returns the packets in order. Their payloads share the batch's buffer.
    ///
    /// Of a run of ACKs for consecutive transactions, only the last is returned, because an ACK covers
    /// all earlier transactions.
    pub fn packets(&self) -> BatchPackets<'_> {
        BatchPackets {
            reader: Reader::shared(&self.0),
            decoder: PacketDecoder::default(),
        }
    }
}

/// Iterator over the remaining packets of a [`PacketBatch`].
#[derive(Debug)]
pub struct BatchPackets<'a> {
    reader: Reader<'a>,
    decoder: PacketDecoder<'a>,
}

impl BatchPackets<'_> {
    /// Returns true if no packet remains.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.reader.is_empty()
    }

    /// Returns the packets for [`QuorumPeer::step_run`](super::QuorumPeer::step_run), if such
    /// packets come next. Those that the caller does not take from the run remain in this iterator.
    #[inline]
    pub fn next_run(&mut self) -> Option<impl Iterator<Item = QuorumPacket>> {
        if !starts_with_run(self.reader.rest()) {
            return None;
        }

        let start_len = self.reader.rest().len();
        let run = std::iter::from_fn(move || {
            let rest = self.reader.rest();
            let continues = starts_with_run(rest) && start_len - rest.len() < RUN_BYTES_MAX;
            continues.then(|| self.decode_next())
        });
        Some(run.take(RUN_PACKETS_MAX))
    }

    #[inline]
    fn decode_next(&mut self) -> QuorumPacket {
        let packet = self.decoder.decode(&mut self.reader);
        packet.expect("`next_batch` has checked every length")
    }
}

impl Iterator for BatchPackets<'_> {
    type Item = QuorumPacket;

    #[inline]
    fn next(&mut self) -> Option<QuorumPacket> {
        while starts_with_superseded_ack(self.reader.rest()) {
            let ack = self.reader.take(ACK_BYTES, "ACK");
            ack.expect("the ACK is complete");
        }
        (!self.is_empty()).then(|| self.decode_next())
    }
}

/// Number of packets, and their size in bytes, at which a received run ends. A driver checks its
/// clock only between runs.
const RUN_PACKETS_MAX: usize = 32;
const RUN_BYTES_MAX: usize = 16 << 10;

/// Returns true if `bytes` start with a packet that belongs into a run. No such packet carries an
/// ensemble id, so a driver need not pass it to `IdentityExchange::screen`.
#[inline]
fn starts_with_run(bytes: &[u8]) -> bool {
    matches!(
        bytes.first_chunk().copied().map(i32::from_be_bytes),
        Some(packet::PROPOSAL | packet::COMMIT | packet::INFORM | packet::REQUEST)
    )
}

/// Size of an ACK: its type, its zxid, and two nulls.
const ACK_BYTES: usize = 4 + 8 + 8;

#[inline]
fn starts_with_superseded_ack(bytes: &[u8]) -> bool {
    // A counter of 0 acknowledges NEWLEADER, which no later ACK implies.
    split_ack(bytes).is_some_and(|(zxid, rest)| {
        zxid.counter() != 0 && split_ack(rest).is_some_and(|(next, _)| zxid.next() == Some(next))
    })
}

/// Returns the zxid of the ACK with which `bytes` start, and the bytes after it.
#[inline]
fn split_ack(bytes: &[u8]) -> Option<(Zxid, &[u8])> {
    let (zxid, rest) = bytes
        .strip_prefix(&packet::ACK.to_be_bytes())?
        .split_first_chunk()?;
    Some((
        Zxid(i64::from_be_bytes(*zxid)),
        rest.strip_prefix(&[0xff; 8])?,
    ))
}

/// Incremental decoder for one quorum connection.
pub struct LinkDecoder {
    buffer: BytesMut,
    /// Largest payload of a packet, in bytes.
    payload_max: usize,
    snapshot: Option<IncomingSnapshot>,
}

impl LinkDecoder {
    /// Creates a decoder that accepts packet payloads of up to `payload_max` bytes.
    #[must_use]
    pub fn new(payload_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            payload_max,
            snapshot: None,
        }
    }

    /// Returns the buffer to read into. After each read, call [`Self::next_item`] until it returns
    /// `None`.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the next complete item, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails on an invalid packet or snapshot. The connection must then be closed.
    pub fn next_item(&mut self) -> Result<Option<LinkItem>, DecodeError> {
        if self.snapshot.is_some() {
            return self.decode_snapshot();
        }
        let Some(length) = wire::packet_len_within(&self.buffer, self.payload_max)? else {
            return Ok(None);
        };
        let frame = self.buffer.split_to(length).freeze();
        let packet = QuorumPacket::decode(&mut Reader::shared(&frame))?;
        if packet.kind == packet::SNAP {
            self.snapshot = Some(IncomingSnapshot::new(packet.zxid));
            return self.decode_snapshot();
        }
        Ok(Some(LinkItem::Packet(packet)))
    }

    /// Removes the complete packets that precede the next SNAP or invalid packet, which
    /// [`Self::next_item`] then reports. Returns `None` if there are none.
    pub fn next_batch(&mut self) -> Option<PacketBatch> {
        if self.snapshot.is_some() {
            return None;
        }
        let mut rest = &self.buffer[..];
        while !rest.starts_with(&packet::SNAP.to_be_bytes())
            && let Ok(Some(length)) = wire::packet_len_within(rest, self.payload_max)
        {
            rest = &rest[length..];
        }
        let length = self.buffer.len() - rest.len();
        (length > 0).then(|| PacketBatch(self.buffer.split_to(length).freeze()))
    }

    /// Drops the leading ACKs that [`PacketBatch::packets`] would leave out.
    #[cfg(test)]
    fn skip_superseded_acks(&mut self) {
        while !self.in_snapshot() && starts_with_superseded_ack(&self.buffer) {
            bytes::Buf::advance(&mut self.buffer, ACK_BYTES);
        }
    }

    /// Returns true if a snapshot is being received.
    #[must_use]
    pub fn in_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    fn decode_snapshot(&mut self) -> Result<Option<LinkItem>, DecodeError> {
        let Some(snapshot) = &mut self.snapshot else {
            return Ok(None);
        };
        let Some((zxid, tree)) = snapshot.decode(&mut self.buffer)? else {
            return Ok(None);
        };
        self.snapshot = None;
        Ok(Some(LinkItem::Snapshot(zxid, tree)))
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;
    use zkd_proto::record::data::Id;
    use zkd_state::tree::SnapshotCursor;

    use super::*;
    use crate::peer::SNAPSHOT_SIGNATURE;

    /// Returns random packets, some of which are followed by a SNAP. Their zxids differ by `step`.
    fn random_stream(prng: &mut Prng, step: i64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for zxid in (1..12).map(|index| Zxid(step * index)) {
            let random = QuorumPacket {
                kind: *prng.pick(&[packet::REQUEST, packet::PROPOSAL, packet::ACK]),
                zxid,
                data: prng
                    .one_in(2)
                    .then(|| vec![15; prng.below(40) as usize].into()),
                authinfo: prng
                    .one_in(3)
                    .then(|| vec![Id::new("ip", "::1"); prng.below(3) as usize].into()),
            };
            bytes.extend(random.to_vec());
            if prng.one_in(20) {
                bytes.extend(QuorumPacket::without_payload(packet::SNAP, zxid).to_vec());
                assert!(SnapshotCursor::new().next_chunk(&DataTree::new(), &mut bytes, usize::MAX));
                bytes.extend(SNAPSHOT_SIGNATURE.to_owned().to_vec());
            }
        }
        bytes
    }

    /// Returns the packets of `batch`, in the groups in which a driver passes them on.
    fn runs(batch: &PacketBatch) -> Vec<Vec<QuorumPacket>> {
        let mut packets = batch.packets();
        let mut runs = Vec::new();
        while !packets.is_empty() {
            let run = packets.next_run().map(Vec::from_iter);
            runs.push(run.unwrap_or_else(|| Vec::from_iter(packets.next())));
        }
        runs
    }

    /// Returns a description of every item up to and including the first error.
    fn decode(stream: &[u8], read_len: usize, uses_batches: bool) -> Vec<String> {
        let (mut decoder, mut items) = (LinkDecoder::new(100), Vec::new());
        for read in stream.chunks(read_len) {
            decoder.buffer().extend_from_slice(read);
            loop {
                if uses_batches && let Some(batch) = decoder.next_batch() {
                    let packets = runs(&batch).concat();
                    items.extend(packets.iter().map(|packet| format!("{packet:?}")));
                }
                decoder.skip_superseded_acks();
                match decoder.next_item() {
                    Ok(Some(LinkItem::Packet(packet))) => {
                        assert!(!uses_batches, "the batch has left out {packet:?}");
                        items.push(format!("{packet:?}"));
                    }
                    Ok(Some(LinkItem::Snapshot(zxid, _))) => items.push(format!("SNAP {zxid}")),
                    Ok(None) => break,
                    Err(error) => {
                        items.push(error.to_string());
                        return items;
                    }
                }
            }
        }
        items
    }

    #[test]
    fn a_batch_leaves_out_only_acks_that_the_next_packet_covers() {
        use zkd_proto::ids::Epoch;
        let bare = |kind, epoch, counter| {
            QuorumPacket::without_payload(kind, Zxid::new(Epoch(epoch), counter))
        };
        let ack = |epoch, counter| bare(packet::ACK, epoch, counter);
        let sent_and_kept = [
            (ack(1, u32::MAX - 1), false),
            (ack(1, u32::MAX), true),
            (ack(2, 0), true),
            (ack(2, 1), false),
            (ack(2, 2), false),
            (ack(2, 3), true),
            (ack(2, 0), true),
            (ack(2, 4), true),
            (bare(packet::PING, 2, 5), true),
            (ack(2, 6), true),
            (ack(2, 8), true),
            (
                QuorumPacket::with_payload(packet::ACK, ack(2, 9).zxid, vec![]),
                true,
            ),
            (ack(2, 10), true),
            (bare(packet::COMMIT, 2, 11), true),
            (bare(packet::COMMIT, 2, 12), true),
            (ack(2, 13), true),
        ];
        let mut decoder = LinkDecoder::new(100);
        for (packet, _) in &sent_and_kept {
            decoder.buffer().extend(packet.to_vec());
        }
        decoder
            .buffer()
            .extend(&ack(2, 14).to_vec()[..ACK_BYTES - 1]);
        let kept = sent_and_kept
            .into_iter()
            .filter_map(|(packet, is_kept)| is_kept.then_some(packet));
        let batch = decoder.next_batch().unwrap();
        assert_eq!(Vec::from_iter(batch.packets()), Vec::from_iter(kept));
    }

    #[test]
    fn a_run_ends_at_other_packets_and_at_its_limits() {
        let bare = |kind| QuorumPacket::without_payload(kind, Zxid(1));
        let large = QuorumPacket::with_payload(packet::PROPOSAL, Zxid(1), vec![0; RUN_BYTES_MAX]);
        let expected = [
            vec![bare(packet::PROPOSAL), bare(packet::COMMIT)],
            vec![bare(packet::REVALIDATE)],
            vec![bare(packet::COMMIT); RUN_PACKETS_MAX],
            vec![bare(packet::COMMIT), large],
            vec![bare(packet::COMMIT)],
        ];
        let bytes = expected.iter().flatten().flat_map(Record::to_vec);
        assert_eq!(runs(&PacketBatch(bytes.collect())), expected);
    }

    #[test]
    fn only_requests_with_equal_identities_share_them() {
        let request = |users: &[&str]| QuorumPacket {
            authinfo: Some(users.iter().map(|user| Id::new("sasl", user)).collect()),
            ..QuorumPacket::without_payload(packet::REQUEST, Zxid::NONE)
        };
        let sent = [
            &["a"][..],
            &["a"],
            &["a", "b"],
            &["a"],
            &["ab"],
            &["b"],
            &[],
        ]
        .map(request);
        let batch = PacketBatch(sent.iter().flat_map(Record::to_vec).collect());

        let received = Vec::from_iter(batch.packets());
        assert_eq!(received, sent);
        let ids = |index: usize| received[index].authinfo.as_ref().unwrap();
        assert!(std::sync::Arc::ptr_eq(ids(0), ids(1)));
    }

    #[test]
    fn batches_give_the_same_items_and_errors_as_single_packets() {
        // Only ACKs with consecutive zxids supersede each other.
        for (seed, step) in (0..2000).flat_map(|seed| [(seed, 1), (seed, 20)]) {
            let mut prng = Prng::new(seed);
            let mut stream = random_stream(&mut prng, step);
            let corruptions = prng.below(3);
            for _ in 0..corruptions {
                let at = prng.below(stream.len() as u64) as usize;
                stream[at] = *prng.pick(&[0, 1, 15, 0x80, 0xfe, 0xff]);
            }
            let read_len = prng.between(1, 300) as usize;
            let expected = decode(&stream, read_len, false);
            assert!(
                corruptions > 0 || step == 1 || expected.len() >= 11,
                "seed {seed}"
            );
            assert_eq!(decode(&stream, read_len, true), expected, "seed {seed}");
        }
    }
}
