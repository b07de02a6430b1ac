//! Decodes the quorum port: unframed consecutive packets, and the raw snapshot after a SNAP.
//! Payloads are skipped, except for the sid and epoch in the discovery packets.

use zkd::record::quorum::packet;
use zkd::zab::wire::DATA_MAX;

use super::scan::{Head, Item, Senseless, Step, int, long};
use super::snapshot;
use super::{Name, What};

/// Size of a packet header: type, zxid and payload length.
pub(super) const HEAD_BYTES: usize = 16;
/// Upper bound for the number of identities in a packet, far above any real client's.
const IDS_MAX: i32 = 256;

/// Parser state for the quorum port: what the next bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The packet header.
    Head,
    /// The first field of a payload of this total length.
    Payload(Seen, u32),
    /// The number of identities (`authinfo`).
    Ids(Seen),
    /// The length of an identity's string, with this many strings remaining.
    Strings(Seen, i32),
    /// The end of the packet.
    End(Seen),
    /// The snapshot that follows a SNAP.
    Snapshot(snapshot::State),
}

/// Decoded fields of the current packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    kind: i32,
    zxid: i64,
    number: Option<i64>,
}

impl State {
    pub(super) const HEAD: Self = Self::Head;

    pub(super) fn on_bytes(&mut self, bytes: &[u8]) -> Result<Step, Senseless> {
        match *self {
            Self::Head => self.on_head(bytes),
            Self::Payload(mut seen, length) => {
                seen.number = Some(match bytes.len() {
                    4 => i64::from(int(bytes, 0)),
                    _ => long(bytes, 0),
                });
                *self = Self::Ids(seen);
                let rest = u64::from(length) - bytes.len() as u64;
                Ok(Step::skip_and_want(rest, 4))
            }
            Self::Ids(seen) => {
                let count = int(bytes, 0);
                if count > IDS_MAX {
                    return Err("too many identities in a packet");
                }
                Ok(self.next_string(seen, count.max(0) * 2, 0))
            }
            Self::Strings(seen, left) => {
                let length = checked(int(bytes, 0), "invalid identity length")?;
                Ok(self.next_string(seen, left - 1, length))
            }
            Self::End(seen) => Ok(self.on_end(seen)),
            Self::Snapshot(mut inside) => {
                let step = inside.on_bytes(bytes)?;
                *self = Self::Snapshot(inside);
                let Some((skip, want)) = step else {
                    *self = Self::Head;
                    return Ok(Step {
                        item: Item::End(Some(What::SnapshotEnd)),
                        skip: 0,
                        want: HEAD_BYTES,
                    });
                };
                Ok(Step::skip_and_want(skip, want))
            }
        }
    }

    fn on_head(&mut self, bytes: &[u8]) -> Result<Step, Senseless> {
        let (kind, zxid, length) = (int(bytes, 0), long(bytes, 4), int(bytes, 12));
        if !(packet::REQUEST..=packet::INFORMANDACTIVATE).contains(&kind) {
            return Err("unknown packet type");
        }
        let length = checked(length, "invalid payload length")?;
        let seen = Seen {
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
            *self = Self::Payload(seen, length);
            (0, kept)
        } else {
            *self = Self::Ids(seen);
            (u64::from(length), 4)
        };
        let name = Name::Packet(kind);
        Ok(Step {
            item: Item::Head(Head { name, zxid }),
            skip,
            want,
        })
    }

    /// Skips a string of `skip` bytes, after which `left` more strings follow.
    fn next_string(&mut self, seen: Seen, left: i32, skip: u32) -> Step {
        if left > 0 {
            *self = Self::Strings(seen, left);
            return Step::skip_and_want(skip.into(), 4);
        }
        if skip == 0 {
            return self.on_end(seen);
        }
        *self = Self::End(seen);
        Step::skip_and_want(skip.into(), 0)
    }

    fn on_end(&mut self, seen: Seen) -> Step {
        let want = if seen.kind == packet::SNAP {
            *self = Self::Snapshot(snapshot::State::FIRST);
            snapshot::FIRST_BYTES
        } else {
            *self = Self::Head;
            HEAD_BYTES
        };
        let Seen { kind, zxid, number } = seen;
        Step {
            item: Item::End(Some(What::Packet { kind, zxid, number })),
            skip: 0,
            want,
        }
    }
}

/// Validates the length of a jute buffer or string. Null (-1) counts as empty.
pub(super) fn checked(length: i32, wrong: Senseless) -> Result<u32, Senseless> {
    match u32::try_from(length) {
        Ok(length) if length as usize <= DATA_MAX => Ok(length),
        Err(_) if length == -1 => Ok(0),
        _ => Err(wrong),
    }
}
