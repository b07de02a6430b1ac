//! Decodes the quorum port: unframed consecutive packets, and the raw snapshot after a SNAP.
//! Payloads are skipped, except for the sid and epoch in the discovery packets.

use zkd::record::quorum::packet;
use zkd::zab::wire::DATA_MAX;

use super::scan::{MessageHeader, ScanError, ScanItem, ScanStep, int, long};
use super::snapshot;
use super::{MessageType, ObservationKind};

/// Size of a packet header: type, zxid and payload length.
pub(super) const HEADER_BYTES: usize = 16;
/// Upper bound for the number of identities in a packet, far above any real client's.
const IDS_MAX: i32 = 256;

/// Parser state for the quorum port: what the next bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QuorumState {
    /// The packet header.
    Header,
    /// The first field of a payload of this total length.
    Payload(PacketFields, u32),
    /// The number of identities (`authinfo`).
    Ids(PacketFields),
    /// The length of an identity's string, with this many strings remaining.
    Strings(PacketFields, i32),
    /// The end of the packet.
    End(PacketFields),
    /// The snapshot that follows a SNAP.
    Snapshot(snapshot::SnapshotState),
}

/// Decoded fields of the current packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PacketFields {
    kind: i32,
    zxid: i64,
    number: Option<i64>,
}

impl QuorumState {
    pub(super) const INITIAL: Self = Self::Header;

    pub(super) fn on_bytes(&mut self, bytes: &[u8]) -> Result<ScanStep, ScanError> {
        match *self {
            Self::Header => self.on_header(bytes),
            Self::Payload(mut fields, length) => {
                fields.number = Some(match bytes.len() {
                    4 => i64::from(int(bytes, 0)),
                    _ => long(bytes, 0),
                });
                *self = Self::Ids(fields);
                let rest = u64::from(length) - bytes.len() as u64;
                Ok(ScanStep::skip_and_want(rest, 4))
            }
            Self::Ids(fields) => {
                let count = int(bytes, 0);
                if count > IDS_MAX {
                    return Err("too many identities in a packet");
                }
                Ok(self.next_string(fields, count.max(0) * 2, 0))
            }
            Self::Strings(fields, left) => {
                let length = checked_length(int(bytes, 0), "invalid identity length")?;
                Ok(self.next_string(fields, left - 1, length))
            }
            Self::End(fields) => Ok(self.on_end(fields)),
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
        let (kind, zxid, length) = (int(bytes, 0), long(bytes, 4), int(bytes, 12));
        if !(packet::REQUEST..=packet::INFORMANDACTIVATE).contains(&kind) {
            return Err("unknown packet type");
        }
        let length = checked_length(length, "invalid payload length")?;
        let fields = PacketFields {
            kind,
            zxid,
            number: None,
        };
        let kept = match kind {
            packet::ACKEPOCH if length >= 4 => 4,
            packet::FOLLOWERINFO | packet::OBSERVERINFO if length >= 8 => 8,
            _ => 0,
        };
        let (skip, want) = if kept > 0 {
            *self = Self::Payload(fields, length);
            (0, kept)
        } else {
            *self = Self::Ids(fields);
            (u64::from(length), 4)
        };
        let name = MessageType::Packet(kind);
        Ok(ScanStep {
            item: ScanItem::Header(MessageHeader {
                message_type: name,
                zxid,
            }),
            skip,
            want,
        })
    }

    /// Skips a string of `skip` bytes, after which `left` more strings follow.
    fn next_string(&mut self, fields: PacketFields, left: i32, skip: u32) -> ScanStep {
        if left > 0 {
            *self = Self::Strings(fields, left);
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
            snapshot::FIRST_BYTES
        } else {
            *self = Self::Header;
            HEADER_BYTES
        };
        let PacketFields { kind, zxid, number } = fields;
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
        Ok(length) if length as usize <= DATA_MAX => Ok(length),
        Err(_) if length == -1 => Ok(0),
        _ => Err(error),
    }
}
