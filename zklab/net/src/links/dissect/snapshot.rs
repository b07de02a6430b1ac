//! Skips the raw snapshot that follows a SNAP packet: sessions, ACLs, znodes up to the terminating
//! path `/`, and a signature. Nothing is buffered, whatever the snapshot's size.

use super::quorum::checked_length;
use super::scan::{ScanError, i32_at};

/// Size of the first field, the number of sessions.
pub(super) const SESSION_COUNT_BYTES: usize = 4;
/// Size of a session id and its timeout.
const SESSION_BYTES: u64 = 12;
/// Size of a znode's ACL index and its `StatPersisted`.
const ACL_AND_STAT_BYTES: u64 = 8 + 60;
/// Signature after the last znode, as a jute string.
const SIGNATURE: &[u8; 14] = b"\0\0\0\x0aBenWasHere";

/// Parser state within a snapshot: what the next bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotState {
    /// The number of sessions.
    SessionCount,
    /// The number of ACLs.
    AclCount,
    /// An ACL's index and its number of entries. Holds the number of remaining ACLs.
    AclHeader(i32),
    /// An entry's permissions and the length of its scheme. Holds the remaining entries and ACLs.
    PermsAndSchemeLength(i32, i32),
    /// The length of an entry's id. Holds the remaining entries and ACLs.
    IdLength(i32, i32),
    /// The length of a path.
    PathLength,
    /// A one-byte path, which must be the terminator `/`.
    TerminatorPath,
    /// The length of a znode's data.
    DataLength,
    /// The signature.
    Signature,
}

impl SnapshotState {
    pub(super) const INITIAL: Self = Self::SessionCount;

    /// Consumes the collected bytes. Returns how many bytes to skip and to collect next, or `None`
    /// at the end of the snapshot.
    pub(super) fn on_bytes(&mut self, bytes: &[u8]) -> Result<Option<(u64, usize)>, ScanError> {
        let count = |error: ScanError| match i32_at(bytes, 0) {
            count if count >= 0 => Ok(count),
            _ => Err(error),
        };
        let next = match *self {
            Self::SessionCount => {
                let sessions = count("invalid session count in a snapshot")?;
                *self = Self::AclCount;
                (u64::from(sessions.unsigned_abs()) * SESSION_BYTES, 4)
            }
            Self::AclCount => {
                let acls = count("invalid ACL count in a snapshot")?;
                self.expect_acl(acls, 0)
            }
            Self::AclHeader(left) => {
                let entries = i32_at(bytes, 8);
                if entries < 0 {
                    return Err("invalid entry count in an ACL");
                }
                self.expect_entry(entries, left - 1, 0)
            }
            Self::PermsAndSchemeLength(entries, acls) => {
                let length = checked_length(i32_at(bytes, 4), "invalid scheme length")?;
                *self = Self::IdLength(entries, acls);
                (length.into(), 4)
            }
            Self::IdLength(entries, acls) => {
                let length = checked_length(i32_at(bytes, 0), "invalid id length")?;
                self.expect_entry(entries - 1, acls, length)
            }
            Self::PathLength => {
                let length = checked_length(i32_at(bytes, 0), "invalid path length")?;
                if length == 1 {
                    *self = Self::TerminatorPath;
                    (0, 1)
                } else {
                    *self = Self::DataLength;
                    (length.into(), 4)
                }
            }
            Self::TerminatorPath if bytes == b"/" => {
                *self = Self::Signature;
                (0, SIGNATURE.len())
            }
            Self::TerminatorPath => return Err("a path does not begin with a slash"),
            Self::DataLength => {
                let length = checked_length(i32_at(bytes, 0), "invalid znode data length")?;
                *self = Self::PathLength;
                (u64::from(length) + ACL_AND_STAT_BYTES, 4)
            }
            Self::Signature if bytes == SIGNATURE => return Ok(None),
            Self::Signature => return Err("a snapshot has no signature"),
        };
        Ok(Some(next))
    }

    fn expect_acl(&mut self, left: i32, skip: u32) -> (u64, usize) {
        if left > 0 {
            *self = Self::AclHeader(left);
            (skip.into(), 12)
        } else {
            *self = Self::PathLength;
            (skip.into(), 4)
        }
    }

    fn expect_entry(&mut self, entries: i32, acls: i32, skip: u32) -> (u64, usize) {
        if entries > 0 {
            *self = Self::PermsAndSchemeLength(entries, acls);
            (skip.into(), 8)
        } else {
            self.expect_acl(acls, skip)
        }
    }
}
