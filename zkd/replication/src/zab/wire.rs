//! Packet boundaries and payload formats of the quorum port.
//!
//! Packets have no length prefix, so [`packet_len_within`] finds their end by scanning the fields.
//! It does not allocate, and checks each length against its limit before waiting for the bytes, so a
//! corrupt length cannot exhaust memory. The payloads have no jute definitions, except for
//! `LearnerInfo`. Apache counterpart: the stream code in `Learner`, `LearnerHandler` and `Leader`.

use bytes::{Buf, Bytes};
use zkd_proto::ids::{Epoch, ServerId, SessionId, Xid, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
pub use zkd_proto::limits::DEFAULT_PAYLOAD_MAX;
use zkd_proto::record::data::Id;
use zkd_proto::record::quorum::{LearnerInfo, PROTOCOL_VERSION, QuorumPacket, packet};
use zkd_state::quorum::VoterFlags;

use super::packet_run::PacketRun;

/// Returns the length of the first packet in `bytes`, or `None` if it is incomplete. Payloads are
/// limited to [`DEFAULT_PAYLOAD_MAX`].
///
/// # Errors
/// Fails if a length is negative or over the limit. The rest of the stream is then unreadable.
#[inline]
pub(crate) fn packet_len_within(
    bytes: &[u8],
    data_max: usize,
) -> Result<Option<usize>, DecodeError> {
    let mut scan = FieldScanner {
        bytes,
        offset: 12, // type and zxid
        data_max,
    };
    if scan.skip_buffer("packet data")?.is_none() {
        return Ok(None);
    }

    let Some(count) = scan.int() else {
        return Ok(None);
    };
    // An identity takes at least 8 bytes, so a count that cannot fit in the limit is rejected at
    // once.
    if usize::try_from(count).is_ok_and(|count| count > data_max / 8) {
        return Err(DecodeError::Length {
            what: "packet authinfo",
            length: count,
        });
    }

    for _ in 0..count.max(0) {
        for what in ["identity scheme", "identity id"] {
            if scan.skip_buffer(what)?.is_none() {
                return Ok(None);
            }
        }
    }

    Ok((scan.offset <= bytes.len()).then_some(scan.offset))
}

/// Cursor that skips length-prefixed fields without decoding them.
struct FieldScanner<'a> {
    bytes: &'a [u8],
    offset: usize,
    data_max: usize,
}

impl FieldScanner<'_> {
    fn int(&mut self) -> Option<i32> {
        let bytes = self.bytes.get(self.offset..self.offset + 4)?;
        self.offset += 4;
        Some(i32::from_be_bytes(bytes.try_into().ok()?))
    }

    /// Skips a buffer or string. Returns `None` if it is incomplete.
    fn skip_buffer(&mut self, field: &'static str) -> Result<Option<()>, DecodeError> {
        let Some(length) = self.int() else {
            return Ok(None);
        };
        if length == -1 {
            return Ok(Some(()));
        }
        match usize::try_from(length) {
            Ok(count) if count <= self.data_max => {
                self.offset += count;
                Ok((self.offset <= self.bytes.len()).then_some(()))
            }
            _ => Err(DecodeError::Length {
                what: field,
                length,
            }),
        }
    }
}

/// Returns a reader over a packet's payload. A null payload is treated as empty.
fn payload(packet: &QuorumPacket) -> Reader<'_> {
    packet
        .data
        .as_ref()
        .map_or_else(|| Reader::new(&[]), Reader::shared)
}

fn build_packet(kind: i32, zxid: Zxid, fill: impl FnOnce(&mut Writer<'_>)) -> QuorumPacket {
    let mut data = Vec::new();
    fill(&mut Writer::new(&mut data));
    QuorumPacket::with_payload(kind, zxid, data)
}

/// Decoded FOLLOWERINFO or OBSERVERINFO: a learner's id, versions and accepted epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LearnerHello {
    /// The learner's id; `None` if the packet has no payload.
    pub sid: Option<ServerId>,
    /// The learner's protocol version; 0 if the packet omits it.
    pub protocol_version: i32,
    /// The learner's configuration version; 0 if the packet omits it.
    pub config_version: i64,
    /// The learner's `acceptedEpoch`.
    pub accepted_epoch: Epoch,
    /// What the learner shows about its past. An `acceptedEpoch` of 0 shows that it is blank.
    pub flags: VoterFlags,
}

/// Bits of the byte after the 20 bytes of a learner's info, which Apache ZooKeeper ignores. The
/// first distinguishes that byte from the text of an identity trailer.
const FLAGS_BIT: u8 = 0x80;
const BLANK_BIT: u8 = 1;
const ROSTER_BIT: u8 = 2;

/// Builds a FOLLOWERINFO or OBSERVERINFO packet, according to `kind`.
#[must_use]
pub fn learner_info(
    kind: i32,
    accepted_epoch: Epoch,
    sid: ServerId,
    config_version: i64,
) -> QuorumPacket {
    learner_info_with_flags(
        kind,
        accepted_epoch,
        sid,
        config_version,
        VoterFlags::default(),
    )
}

/// Builds a [`learner_info`], with `flags` unless the other fields imply them.
pub(crate) fn learner_info_with_flags(
    kind: i32,
    accepted_epoch: Epoch,
    sid: ServerId,
    config_version: i64,
    flags: VoterFlags,
) -> QuorumPacket {
    let info = LearnerInfo {
        sid: sid.0,
        protocol_version: PROTOCOL_VERSION,
        config_version,
    };
    let mut data = info.to_vec();
    if flags.has_roster || flags.is_blank && accepted_epoch > Epoch(0) {
        let blank = u8::from(flags.is_blank) * BLANK_BIT;
        let roster = u8::from(flags.has_roster) * ROSTER_BIT;
        data.push(FLAGS_BIT | blank | roster);
    }
    QuorumPacket::with_payload(kind, Zxid::new(accepted_epoch, 0), data)
}

/// Decodes a FOLLOWERINFO or OBSERVERINFO packet. The payload has 20 bytes; older learners send 12,
/// 8 or none. zkd may add its flags, and further bytes are ignored.
///
/// # Errors
/// Fails if the payload ends within a field.
pub(crate) fn read_learner_info(packet: &QuorumPacket) -> Result<LearnerHello, DecodeError> {
    let mut reader = payload(packet);
    let mut out = LearnerHello {
        sid: None,
        protocol_version: 0,
        config_version: 0,
        accepted_epoch: packet.zxid.epoch(),
        flags: VoterFlags::default(),
    };
    if packet.data.is_some() {
        out.sid = Some(ServerId(reader.long("learner sid")?));
    }
    if !reader.is_empty() {
        out.protocol_version = reader.int("protocol version")?;
    }
    if !reader.is_empty() {
        out.config_version = reader.long("configuration version")?;
    }

    let bits = reader.rest().first().copied();
    let bits = bits.filter(|bits| bits & FLAGS_BIT != 0).unwrap_or(0);
    out.flags = VoterFlags {
        is_blank: bits & BLANK_BIT != 0 || out.accepted_epoch == Epoch(0),
        has_roster: bits & ROSTER_BIT != 0,
    };
    Ok(out)
}

/// Builds the LEADERINFO packet that proposes `epoch`.
#[must_use]
pub fn leader_info(epoch: Epoch) -> QuorumPacket {
    build_packet(packet::LEADERINFO, Zxid::new(epoch, 0), |out| {
        out.int(PROTOCOL_VERSION);
    })
}

/// Builds the NEWLEADER packet of `epoch`, which carries the member list.
pub(super) fn new_leader(epoch: Epoch, view: &zkd_state::quorum::View) -> QuorumPacket {
    let text = view.text().as_bytes().to_vec();
    QuorumPacket::with_payload(packet::NEWLEADER, Zxid::new(epoch, 0), text)
}

/// Returns the leader's protocol version from a LEADERINFO packet.
///
/// # Errors
/// Fails if the payload is too short.
pub(crate) fn read_leader_info(packet: &QuorumPacket) -> Result<i32, DecodeError> {
    payload(packet).int("protocol version")
}

/// Builds an ACKEPOCH packet. `current_epoch` is [`Epoch::NONE`] if the learner had already
/// accepted the proposed epoch.
#[must_use]
pub fn ack_epoch(last_zxid: Zxid, current_epoch: Epoch) -> QuorumPacket {
    ack_epoch_with_state(last_zxid, current_epoch, None)
}

/// Additional fields in the ACKEPOCH of a zkd learner that has followed a leader before.
/// Apache ZooKeeper ignores them.
#[derive(Clone, Copy)]
pub(super) struct RejoinState {
    /// The end of the learner's tree, which may be before the end of its transaction log.
    pub(super) applied: Zxid,
    /// True if the learner holds client connections, which a SNAP would close.
    pub(super) holds_clients: bool,
    /// The newest transaction that the learner knows to be committed.
    pub(super) committed: Option<Zxid>,
}

/// Builds a DIFF or TRUNC whose transactions, up to `end`, cost more than a SNAP. Only a learner
/// that holds client connections receives it.
pub(super) fn oversized_diff(kind: i32, zxid: Zxid, end: Zxid) -> QuorumPacket {
    build_packet(kind, zxid, |out| out.long(end.0))
}

/// Returns the `end` of an [`oversized_diff`], or `None` for an ordinary DIFF or TRUNC.
pub(super) fn read_oversized_diff(packet: &QuorumPacket) -> Option<Zxid> {
    payload(packet).long("end of the DIFF").ok().map(Zxid)
}

/// Builds an ACKEPOCH packet with zkd's additional fields.
pub(super) fn ack_epoch_with_state(
    last_zxid: Zxid,
    current_epoch: Epoch,
    state: Option<RejoinState>,
) -> QuorumPacket {
    build_packet(packet::ACKEPOCH, last_zxid, |out| {
        #[expect(
            clippy::cast_possible_truncation,
            reason = "an epoch is the high half of a zxid: 32 bits"
        )]
        out.int(current_epoch.0 as i32);
        if let Some(state) = state {
            out.long(state.applied.0);
            out.bool(state.holds_clients);
            if let Some(zxid) = state.committed {
                out.long(zxid.0);
            }
        }
    })
}

/// Returns the additional fields of an ACKEPOCH packet, if it has them.
pub(super) fn read_rejoin_state(packet: &QuorumPacket) -> Option<RejoinState> {
    let mut reader = payload(packet);
    reader.int("current epoch").ok()?;
    Some(RejoinState {
        applied: Zxid(reader.long("applied zxid").ok()?),
        holds_clients: reader.bool("holds clients").unwrap_or(false),
        committed: reader.long("committed zxid").ok().map(Zxid),
    })
}

/// Returns the learner's `currentEpoch` from an ACKEPOCH packet.
///
/// # Errors
/// Fails if the payload is too short.
pub(crate) fn read_ack_epoch(packet: &QuorumPacket) -> Result<Epoch, DecodeError> {
    Ok(Epoch(i64::from(payload(packet).int("current epoch")?)))
}

/// Payload of a REQUEST packet. The client's identities are in the packet's `authinfo` instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedRequest {
    /// The client's session.
    pub session: SessionId,
    /// The client's xid for the request.
    pub cxid: Xid,
    /// The opcode.
    pub op: i32,
    /// The serialized request record.
    pub payload: Bytes,
}

/// Size of the session, the cxid and the opcode of a [`ForwardedRequest`].
const REQUEST_HEADER_BYTES: usize = 8 + 4 + 4;

/// Appends a REQUEST packet to `run`. `authinfo` is null if `ids` is empty, as when a session is
/// created or closed.
#[inline]
pub(super) fn push_request(run: &mut PacketRun, request: &ForwardedRequest, ids: &[Id]) {
    let mut header = [0; REQUEST_HEADER_BYTES];
    header[..8].copy_from_slice(&request.session.0.to_be_bytes());
    header[8..12].copy_from_slice(&request.cxid.0.to_be_bytes());
    header[12..].copy_from_slice(&request.op.to_be_bytes());

    let data = [&header[..], &request.payload];
    let authinfo = (!ids.is_empty()).then_some(ids);
    run.push(packet::REQUEST, Zxid::NONE, Some(&data), authinfo);
}

/// Returns the packet that [`push_request`] encodes.
#[cfg(test)]
pub(crate) fn request(request: &ForwardedRequest, ids: &[Id]) -> QuorumPacket {
    let mut run = PacketRun::default();
    push_request(&mut run, request, ids);
    run.into_packets().remove(0)
}

/// Decodes the `data` of a REQUEST packet, the rest of which becomes the returned payload.
///
/// # Errors
/// Fails if the data is too short.
#[inline]
pub(super) fn read_request(data: Option<Bytes>) -> Result<ForwardedRequest, DecodeError> {
    let mut payload = data.unwrap_or_default();
    let mut reader = Reader::new(&payload);
    let session = SessionId(reader.long("request session")?);
    let cxid = Xid(reader.int("request cxid")?);
    let op = reader.int("request type")?;

    payload.advance(REQUEST_HEADER_BYTES);
    Ok(ForwardedRequest {
        session,
        cxid,
        op,
        payload,
    })
}

/// Builds a learner's PING reply, with the active sessions and their timeouts in ms. The payload is
/// never null, because an Apache leader fails on that.
#[must_use]
pub(crate) fn ping_reply(zxid: Zxid, touched: &[(SessionId, i32)]) -> QuorumPacket {
    build_packet(packet::PING, zxid, |out| {
        for (session, timeout_ms) in touched {
            out.long(session.0);
            out.int(*timeout_ms);
        }
    })
}

/// Returns a LEASE packet. Its entries have the format of [`ping_reply`]: from a learner they are
/// the sessions to renew, from the leader those that it rejected.
pub(crate) fn lease(entries: &[(SessionId, i32)]) -> QuorumPacket {
    QuorumPacket {
        kind: packet::LEASE,
        ..ping_reply(Zxid::NONE, entries)
    }
}

/// Returns the sessions and timeouts in a learner's PING reply or in a LEASE packet.
///
/// # Errors
/// Fails if the payload ends within an entry.
pub(crate) fn read_ping_reply(packet: &QuorumPacket) -> Result<Vec<(SessionId, i32)>, DecodeError> {
    let mut reader = payload(packet);
    let mut touched = Vec::with_capacity(reader.rest().len() / 12);
    while !reader.is_empty() {
        let session = SessionId(reader.long("touched session")?);
        touched.push((session, reader.int("touched timeout")?));
    }
    Ok(touched)
}

/// Builds a learner's REVALIDATE request.
#[must_use]
pub fn revalidate(session: SessionId, timeout_ms: i32) -> QuorumPacket {
    build_packet(packet::REVALIDATE, Zxid::NONE, |out| {
        out.long(session.0);
        out.int(timeout_ms);
    })
}

/// Returns the session and its timeout in ms from a learner's REVALIDATE request.
///
/// # Errors
/// Fails if the payload is too short.
pub(crate) fn read_revalidate(packet: &QuorumPacket) -> Result<(SessionId, i32), DecodeError> {
    let mut reader = payload(packet);
    let session = SessionId(reader.long("revalidated session")?);
    Ok((session, reader.int("revalidated timeout")?))
}

/// Builds the leader's REVALIDATE response.
#[must_use]
pub fn revalidated(session: SessionId, valid: bool) -> QuorumPacket {
    build_packet(packet::REVALIDATE, Zxid::NONE, |out| {
        out.long(session.0);
        out.bool(valid);
    })
}

/// Returns the session and its validity from the leader's REVALIDATE response.
///
/// # Errors
/// Fails if the payload is too short.
pub(crate) fn read_revalidated(packet: &QuorumPacket) -> Result<(SessionId, bool), DecodeError> {
    let mut reader = payload(packet);
    let session = SessionId(reader.long("revalidated session")?);
    Ok((session, reader.bool("session validity")?))
}

/// Zxid field of a REVALIDATE that is neither request nor response: DETACHED from a learner, and
/// READABLE from the leader. With types of their own, decoders of Apache's protocol would fail.
const SESSION_NOTICE: Zxid = Zxid(-2);

/// Returns true if `packet` is DETACHED or READABLE.
pub(crate) fn is_session_notice(packet: &QuorumPacket) -> bool {
    packet.kind == packet::REVALIDATE && packet.zxid == SESSION_NOTICE
}

/// Builds a learner's DETACHED packet.
pub(crate) fn detached(sessions: &[SessionId]) -> QuorumPacket {
    build_packet(packet::REVALIDATE, SESSION_NOTICE, |out| {
        for session in sessions {
            out.long(session.0);
        }
    })
}

/// Returns the sessions in a DETACHED packet. Fails if the payload ends within one.
pub(super) fn read_detached(packet: &QuorumPacket) -> Result<Vec<SessionId>, DecodeError> {
    let mut reader = payload(packet);
    let mut sessions = Vec::new();
    while !reader.is_empty() {
        sessions.push(SessionId(reader.long("detached session")?));
    }
    Ok(sessions)
}

/// Builds the leader's READABLE packet.
pub(crate) fn readable(session: SessionId, after: Zxid) -> QuorumPacket {
    build_packet(packet::REVALIDATE, SESSION_NOTICE, |out| {
        out.long(session.0);
        out.long(after.0);
    })
}

/// Returns the session and the zxid in a READABLE packet. Fails if the payload is too short.
pub(super) fn read_readable(packet: &QuorumPacket) -> Result<(SessionId, Zxid), DecodeError> {
    let mut reader = payload(packet);
    let session = SessionId(reader.long("readable session")?);
    Ok((session, Zxid(reader.long("readable zxid")?)))
}

/// Builds a COMMITANDACTIVATE or INFORMANDACTIVATE packet, according to `kind`. `txn` is empty for
/// the former.
#[must_use]
pub(crate) fn activate_packet(
    kind: i32,
    zxid: Zxid,
    designated: ServerId,
    txn: &[u8],
) -> QuorumPacket {
    build_packet(kind, zxid, |out| {
        out.long(designated.0);
        out.raw(txn);
    })
}

/// Returns the designated leader if `packet` is a valid COMMITANDACTIVATE or INFORMANDACTIVATE.
#[must_use]
pub(crate) fn read_designated(packet: &QuorumPacket) -> Option<ServerId> {
    let activates = [packet::COMMITANDACTIVATE, packet::INFORMANDACTIVATE];
    let mut reader = activates.contains(&packet.kind).then(|| payload(packet))?;
    reader.long("designated leader").ok().map(ServerId)
}

/// Returns the transaction in an INFORMANDACTIVATE packet, where it follows the designated leader's
/// id.
///
/// # Errors
/// Fails if the payload is too short.
pub(crate) fn read_inform_and_activate(packet: &QuorumPacket) -> Result<Bytes, DecodeError> {
    let mut reader = payload(packet);
    reader.long("designated leader")?;
    Ok(reader.rest_bytes())
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        let digits: Vec<u8> = text
            .bytes()
            .filter(u8::is_ascii_hexdigit)
            .map(|c| char::from(c).to_digit(16).unwrap() as u8)
            .collect();
        digits
            .chunks(2)
            .map(|pair| pair[0] << 4 | pair[1])
            .collect()
    }

    /// Captured from a 3.9.3 ensemble.
    #[test]
    fn handshake_bytes() {
        for (packet, want) in [
            (
                learner_info(packet::FOLLOWERINFO, Epoch(0), ServerId(1), 0),
                "0000000b 0000000000000000 00000014 0000000000000001 00010000 0000000000000000 ffffffff",
            ),
            (
                leader_info(Epoch(1)),
                "00000011 0000000100000000 00000004 00010000 ffffffff",
            ),
            (
                ack_epoch(Zxid::ZERO, Epoch(0)),
                "00000012 0000000000000000 00000004 00000000 ffffffff",
            ),
            (
                ping_reply(Zxid(0x1_0000_0000), &[]),
                "00000005 0000000100000000 00000000 ffffffff",
            ),
            (
                QuorumPacket::without_payload(packet::UPTODATE, Zxid::NONE),
                "0000000c ffffffffffffffff ffffffff ffffffff",
            ),
        ] {
            assert_eq!(packet.to_vec(), hex(want), "{packet:?}");
            assert_eq!(
                packet_len_within(&hex(want), DEFAULT_PAYLOAD_MAX),
                Ok(Some(hex(want).len()))
            );
        }
    }

    #[test]
    fn payloads_round_trip() {
        let info = learner_info(packet::OBSERVERINFO, Epoch(7), ServerId(3), 9);
        assert_eq!(
            read_learner_info(&info),
            Ok(LearnerHello {
                flags: VoterFlags::default(),
                sid: Some(ServerId(3)),
                protocol_version: PROTOCOL_VERSION,
                config_version: 9,
                accepted_epoch: Epoch(7),
            })
        );
        let none = QuorumPacket::without_payload(packet::FOLLOWERINFO, Zxid::ZERO);
        assert_eq!(read_learner_info(&none).unwrap().sid, None);
        let short = QuorumPacket::with_payload(packet::FOLLOWERINFO, Zxid::ZERO, vec![0; 8]);
        assert_eq!(read_learner_info(&short).unwrap().sid, Some(ServerId(0)));
        let bad = QuorumPacket::with_payload(packet::FOLLOWERINFO, Zxid::ZERO, vec![0; 10]);
        assert!(read_learner_info(&bad).is_err());

        assert_eq!(
            read_ack_epoch(&ack_epoch(Zxid(5), Epoch::NONE)),
            Ok(Epoch::NONE)
        );
        let touched = [(SessionId(1), 10), (SessionId(-2), 20)];
        assert_eq!(
            read_ping_reply(&ping_reply(Zxid(1), &touched)),
            Ok(touched.to_vec())
        );
        assert!(
            read_ping_reply(&QuorumPacket::with_payload(
                packet::PING,
                Zxid(1),
                vec![0; 13]
            ))
            .is_err()
        );
        assert_eq!(
            read_revalidate(&revalidate(SessionId(8), 400)),
            Ok((SessionId(8), 400))
        );
        assert_eq!(
            read_revalidated(&revalidated(SessionId(8), true)),
            Ok((SessionId(8), true))
        );
        assert!(
            read_revalidated(&QuorumPacket::without_payload(
                packet::REVALIDATE,
                Zxid::NONE
            ))
            .is_err()
        );
        let forwarded = ForwardedRequest {
            session: SessionId(4),
            cxid: Xid(-1),
            op: 99,
            payload: Bytes::from_static(b"xyz"),
        };
        let ids = [Id::new("ip", "127.0.0.1")];
        let packet = request(&forwarded, &ids);
        assert_eq!(packet.authinfo.as_deref(), Some(&ids[..]));
        assert_eq!(read_request(packet.data.clone()), Ok(forwarded));
    }

    #[test]
    fn packet_is_complete_only_at_its_last_byte() {
        let packet = request(
            &ForwardedRequest {
                session: SessionId(4),
                cxid: Xid(1),
                op: 1,
                payload: Bytes::from_static(b"payload"),
            },
            &[
                Id::new("digest", "a:b"),
                Id {
                    scheme: None,
                    id: None,
                },
            ],
        );
        let mut bytes = packet.to_vec();
        for cut in 0..bytes.len() {
            assert_eq!(
                packet_len_within(&bytes[..cut], DEFAULT_PAYLOAD_MAX),
                Ok(None),
                "cut at {cut}"
            );
        }
        let length = bytes.len();
        bytes.extend_from_slice(b"the next packet");
        assert_eq!(
            packet_len_within(&bytes, DEFAULT_PAYLOAD_MAX),
            Ok(Some(length))
        );
    }

    #[test]
    fn lengths_are_checked_before_the_bytes_arrive() {
        let head = hex("00000002 0000000000000001");
        for length in ["7fffffff", "fffffffe", "00200000"] {
            let mut bytes = head.clone();
            bytes.extend(hex(length));
            assert!(
                packet_len_within(&bytes, DEFAULT_PAYLOAD_MAX).is_err(),
                "data length {length}"
            );
        }
        for (count, fits) in [("00000002", true), ("00000003", false), ("7fffffff", false)] {
            let bytes = [head.clone(), hex("ffffffff"), hex(count)].concat();
            assert_eq!(
                packet_len_within(&bytes, 16).is_ok(),
                fits,
                "{count} identities"
            );
        }
    }

    #[test]
    fn garbage_never_panics() {
        let mut prng = Prng::new(7);
        for _ in 0..20_000 {
            let mut bytes = vec![0; prng.below(60) as usize];
            for byte in &mut bytes {
                *byte = if prng.one_in(3) {
                    prng.next_u64() as u8
                } else {
                    0
                };
            }
            if let Ok(Some(length)) = packet_len_within(&bytes, DEFAULT_PAYLOAD_MAX) {
                let packet = QuorumPacket::from_slice(&bytes[..length]).unwrap();
                let _ = (
                    read_learner_info(&packet),
                    read_leader_info(&packet),
                    read_ack_epoch(&packet),
                    read_request(packet.data.clone()),
                    read_ping_reply(&packet),
                    read_revalidate(&packet),
                    read_revalidated(&packet),
                    read_inform_and_activate(&packet),
                );
            }
        }
    }
}
