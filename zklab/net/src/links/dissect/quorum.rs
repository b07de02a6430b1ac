//! Decodes the quorum port: unframed consecutive packets, and the raw snapshot after a SNAP.
//! Payloads are skipped, except for the sid and epoch in the discovery packets.

use zkd_proto::limits::DEFAULT_PAYLOAD_MAX;
use zkd_proto::record::quorum::{AUTH_MAGIC, packet};

use super::scan::{MessageHeader, ScanError, ScanItem, ScanStep, i32_at, i64_at};
use super::{MessageType, ObservationKind, snapshot};

/// Size of a packet header: type, zxid and payload length.
pub(super) const HEADER_BYTES: usize = 16;
/// Upper bound for the number of identities in a packet, far above any real client's.
const IDS_MAX: i32 = 256;

/// Parser state for the quorum port: what the next bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QuorumParserState {
    /// The packet header.
    Header,
    /// The first field of a payload of this total length.
    PayloadFirstField(PacketFields, u32),
    /// The number of identities (`authinfo`).
    IdentityCount(PacketFields),
    /// The length of an identity's string, with this many strings remaining.
    IdentityStringLength(PacketFields, i32),
    /// The end of the packet.
    End(PacketFields),
    /// The end of a SASL packet, after its token has been skipped.
    AuthEnd,
    /// The snapshot that follows a SNAP.
    Snapshot(snapshot::SnapshotState),
}

/// Decoded fields of the current packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PacketFields {
    kind: i32,
    zxid: i64,
    first_payload_number: Option<i64>,
}

impl QuorumParserState {
    pub(super) const INITIAL: Self = Self::Header;

    pub(super) fn on_bytes(&mut self, bytes: &[u8]) -> Result<ScanStep, ScanError> {
        match *self {
            Self::Header => self.on_header(bytes),
            Self::PayloadFirstField(mut fields, length) => {
                fields.first_payload_number = Some(match bytes.len() {
                    4 => i64::from(i32_at(bytes, 0)),
                    _ => i64_at(bytes, 0),
                });
                *self = Self::IdentityCount(fields);
                let rest = u64::from(length) - bytes.len() as u64;
                Ok(ScanStep::skip_and_want(rest, 4))
            }
            Self::IdentityCount(fields) => {
                let count = i32_at(bytes, 0);
                if count > IDS_MAX {
                    return Err("too many identities in a packet");
                }
                Ok(self.next_string(fields, count.max(0) * 2, 0))
            }
            Self::IdentityStringLength(fields, left) => {
                let length = checked_length(i32_at(bytes, 0), "invalid identity length")?;
                Ok(self.next_string(fields, left - 1, length))
            }
            Self::End(fields) => Ok(self.on_end(fields)),
            Self::AuthEnd => {
                *self = Self::Header;
                Ok(ScanStep {
                    item: ScanItem::End(None),
                    skip: 0,
                    want: HEADER_BYTES,
                })
            }
            Self::Snapshot(mut inside) => {
                let step = inside.on_bytes(bytes)?;
                *self = Self::Snapshot(inside);
                let Some((skip, want)) = step else {
                    *self = Self::Header;
                    return Ok(ScanStep {
                        item: ScanItem::End(Some(ObservationKind::SnapshotEnd)),
                        skip: 0,
                        want: HEADER_BYTES,
                    });
                };
                Ok(ScanStep::skip_and_want(skip, want))
            }
        }
    }

    fn on_header(&mut self, bytes: &[u8]) -> Result<ScanStep, ScanError> {
        // The magic, the status and the token length of a SASL packet are as long as a header.
        if i64_at(bytes, 0) == AUTH_MAGIC {
            let length = checked_length(i32_at(bytes, 12), "invalid SASL token length")?;
            *self = Self::AuthEnd;
            return Ok(ScanStep::skip_and_want(length.into(), 0));
        }

        let kind = i32_at(bytes, 0);
        let zxid = i64_at(bytes, 4);
        let length = i32_at(bytes, 12);
        let is_apache_type = (packet::REQUEST..=packet::INFORMANDACTIVATE).contains(&kind);
        if !is_apache_type && kind != packet::LEASE {
            return Err("unknown packet type");
        }
        let length = checked_length(length, "invalid payload length")?;

        let fields = PacketFields {
            kind,
            zxid,
            first_payload_number: None,
        };

        // Of all payloads, only the epoch of an ACKEPOCH and the sid of a learner are decoded.
        let first_field_bytes = match kind {
            packet::ACKEPOCH if length >= 4 => 4,
            packet::FOLLOWERINFO | packet::OBSERVERINFO if length >= 8 => 8,
            _ => 0,
        };
        let (skip, want) = if first_field_bytes > 0 {
            *self = Self::PayloadFirstField(fields, length);
            (0, first_field_bytes)
        } else {
            *self = Self::IdentityCount(fields);
            (u64::from(length), 4)
        };

        Ok(ScanStep {
            item: ScanItem::Header(MessageHeader {
                message_type: MessageType::Packet(kind),
                zxid,
            }),
            skip,
            want,
        })
    }

    /// Skips a string of `skip` bytes, after which `left` more strings follow.
    fn next_string(&mut self, fields: PacketFields, left: i32, skip: u32) -> ScanStep {
        if left > 0 {
            *self = Self::IdentityStringLength(fields, left);
            return ScanStep::skip_and_want(skip.into(), 4);
        }
        if skip == 0 {
            return self.on_end(fields);
        }
        *self = Self::End(fields);
        ScanStep::skip_and_want(skip.into(), 0)
    }

    fn on_end(&mut self, fields: PacketFields) -> ScanStep {
        let want = if fields.kind == packet::SNAP {
            *self = Self::Snapshot(snapshot::SnapshotState::INITIAL);
            snapshot::SESSION_COUNT_BYTES
        } else {
            *self = Self::Header;
            HEADER_BYTES
        };
        let PacketFields {
            kind,
            zxid,
            first_payload_number: number,
        } = fields;
        ScanStep {
            item: ScanItem::End(Some(ObservationKind::Packet { kind, zxid, number })),
            skip: 0,
            want,
        }
    }
}

/// Validates the length of a jute buffer or string. Null (-1) counts as empty.
pub(super) fn checked_length(length: i32, error: ScanError) -> Result<u32, ScanError> {
    match u32::try_from(length) {
        Ok(length) if length as usize <= DEFAULT_PAYLOAD_MAX => Ok(length),
        Err(_) if length == -1 => Ok(0),
        _ => Err(error),
    }
}
