//! Skips the raw snapshot that follows a SNAP packet: sessions, ACLs, znodes up to the terminating
//! path `/`, and a signature. Nothing is buffered, whatever the snapshot's size.

use super::quorum::checked_length;
use super::scan::{ScanError, int};

/// Size of the first field, the number of sessions.
pub(super) const FIRST_BYTES: usize = 4;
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
    Sessions,
    /// The number of ACLs.
    Acls,
    /// An ACL's index and its number of entries. Holds the number of remaining ACLs.
    Acl(i32),
    /// An entry's permissions and the length of its scheme. Holds the remaining entries and ACLs.
    Scheme(i32, i32),
    /// The length of an entry's id. Holds the remaining entries and ACLs.
    Id(i32, i32),
    /// The length of a path.
    Path,
    /// A one-byte path, which must be the terminator `/`.
    ShortPath,
    /// The length of a znode's data.
    Data,
    /// The signature.
    Signature,
}

impl SnapshotState {
    pub(super) const INITIAL: Self = Self::Sessions;

    /// Consumes the collected bytes. Returns how many bytes to skip and to collect next, or `None`
    /// at the end of the snapshot.
    pub(super) fn on_bytes(&mut self, bytes: &[u8]) -> Result<Option<(u64, usize)>, ScanError> {
        let count = |error: ScanError| match int(bytes, 0) {
            count if count >= 0 => Ok(count),
            _ => Err(error),
        };
        let next = match *self {
            Self::Sessions => {
                let sessions = count("invalid session count in a snapshot")?;
                *self = Self::Acls;
                (u64::from(sessions.unsigned_abs()) * SESSION_BYTES, 4)
            }
            Self::Acls => {
                let acls = count("invalid ACL count in a snapshot")?;
                self.expect_acl(acls, 0)
            }
            Self::Acl(left) => {
                let entries = int(bytes, 8);
                if entries < 0 {
                    return Err("invalid entry count in an ACL");
                }
                self.expect_entry(entries, left - 1, 0)
            }
            Self::Scheme(entries, acls) => {
                let length = checked_length(int(bytes, 4), "invalid scheme length")?;
                *self = Self::Id(entries, acls);
                (length.into(), 4)
            }
            Self::Id(entries, acls) => {
                let length = checked_length(int(bytes, 0), "invalid id length")?;
                self.expect_entry(entries - 1, acls, length)
            }
            Self::Path => {
                let length = checked_length(int(bytes, 0), "invalid path length")?;
                if length == 1 {
                    *self = Self::ShortPath;
                    (0, 1)
                } else {
                    *self = Self::Data;
                    (length.into(), 4)
                }
            }
            Self::ShortPath if bytes == b"/" => {
                *self = Self::Signature;
                (0, SIGNATURE.len())
            }
            Self::ShortPath => return Err("a path does not begin with a slash"),
            Self::Data => {
                let length = checked_length(int(bytes, 0), "invalid znode data length")?;
                *self = Self::Path;
                (u64::from(length) + ACL_AND_STAT_BYTES, 4)
            }
            Self::Signature if bytes == SIGNATURE => return Ok(None),
            Self::Signature => return Err("a snapshot has no signature"),
        };
        Ok(Some(next))
    }

    fn expect_acl(&mut self, left: i32, skip: u32) -> (u64, usize) {
        if left > 0 {
            *self = Self::Acl(left);
            (skip.into(), 12)
        } else {
            *self = Self::Path;
            (skip.into(), 4)
        }
    }

    fn expect_entry(&mut self, entries: i32, acls: i32, skip: u32) -> (u64, usize) {
        if entries > 0 {
            *self = Self::Scheme(entries, acls);
            (skip.into(), 8)
        } else {
            self.expect_acl(acls, skip)
        }
    }
}
