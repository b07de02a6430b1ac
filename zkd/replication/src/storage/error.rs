//! Storage errors. A server must not vote or serve without its history. It stops if it cannot write,
//! and a member that cannot read a file copies its leader's data.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use zkd_proto::ids::Zxid;

use super::integrity::IntegrityError;

/// Error in the data directory or the disk.
#[derive(Debug)]
pub enum StorageError {
    /// A file system call failed.
    Io {
        /// The operation that failed, as a verb phrase.
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file has invalid contents.
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Offset of the corruption. For a compressed snapshot, it refers to the uncompressed
        /// bytes.
        offset: u64,
        /// Description of the corruption.
        what: String,
    },
    /// Transactions are missing from the history.
    Gap {
        /// The log file that continues after the gap.
        path: PathBuf,
        /// Offset of the first record after the gap.
        offset: u64,
        /// The first zxid after the gap.
        found: Zxid,
        /// The last zxid before the gap.
        last: Zxid,
    },
    /// The history is readable but incomplete or diverged, and there is no leader to copy from.
    Untrusted(IntegrityError),
    /// There are transactions but no usable snapshot to apply them to.
    NoSnapshot {
        /// The directory of the snapshots.
        path: PathBuf,
        /// Why no snapshot is usable.
        what: String,
    },
    /// The epoch files contradict the history or each other.
    Epoch {
        /// The file.
        path: PathBuf,
        /// Description of the contradiction.
        what: String,
    },
    /// The files in a directory do not form a usable database, or the directory is in use.
    Layout {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong and what to do.
        what: String,
    },
    /// An earlier write or fsync failed, so data that was not already durable may be lost.
    Failed,
}

impl StorageError {
    /// Returns true if the contents of a file keep the database from being read. A wrong permission
    /// or a failed write is not damage.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Gap { .. } | Self::NoSnapshot { .. } => true,
            Self::Io { action, source, .. } => {
                matches!(*action, "open" | "read") && is_unreadable_data(source)
            }
            _ => false,
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }

    pub(super) fn corrupt(path: &Path, offset: u64, what: String) -> Self {
        Self::Corrupt {
            path: path.to_owned(),
            offset,
            what,
        }
    }
}

/// Linux's `EIO`, with which the read of a bad sector fails.
pub(super) const EIO: i32 = 5;
/// Linux's `EBADMSG` and `EUCLEAN`, with which a file system reports its own corruption.
const FILE_SYSTEM_CORRUPT: [i32; 2] = [74, 117];

/// Returns true if a read has failed because of a bad sector, or of a checksum of the file system.
pub(super) fn is_unreadable_data(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    code.is_some_and(|code| code == EIO || FILE_SYSTEM_CORRUPT.contains(&code))
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io {
                action,
                path,
                source,
            } => write!(f, "cannot {action} {}: {source}", path.display()),
            Self::Corrupt { path, offset, what } => {
                write!(f, "{} at offset {offset}: {what}", path.display())
            }
            Self::Gap {
                path,
                offset,
                found,
                last,
            } => write!(
                f,
                "{} at offset {offset}: gap in the transaction log: {found} does not follow \
                 {last}, so the transactions between them are lost",
                path.display()
            ),
            Self::Untrusted(why) => why.fmt(f),
            Self::NoSnapshot { path, what }
            | Self::Epoch { path, what }
            | Self::Layout { path, what } => {
                write!(f, "{}: {what}", path.display())
            }
            Self::Failed => f.write_str("an earlier write to the transaction log failed"),
        }
    }
}

impl std::error::Error for StorageError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}
