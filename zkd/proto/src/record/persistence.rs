//! Module `persistence` of `zookeeper.jute`: the header of data files.

use super::record;

record! {
    /// The 16-byte header of a transaction log or a snapshot.
    #[derive(Copy)]
    pub struct FileHeader {
        /// `ZKLG` or `ZKSN`.
        pub magic: i32,
        /// Format version, 2.
        pub version: i32,
        /// Database id: 0 in transaction logs and -1 in snapshots. Readers ignore it.
        pub dbid: i64,
    }
}

impl FileHeader {
    /// Length of the header in bytes.
    pub const LEN: usize = 16;
    /// Magic number of a transaction log, `ZKLG`.
    pub const LOG_MAGIC: i32 = 0x5a4b_4c47;
    /// Magic number of a snapshot, `ZKSN`.
    pub const SNAPSHOT_MAGIC: i32 = 0x5a4b_534e;
    /// The only existing format version.
    pub const VERSION: i32 = 2;

    /// Returns the header of a transaction log.
    #[must_use]
    pub fn log() -> Self {
        Self {
            magic: Self::LOG_MAGIC,
            version: Self::VERSION,
            dbid: 0,
        }
    }

    /// Returns the header of a snapshot.
    #[must_use]
    pub fn snapshot() -> Self {
        Self {
            magic: Self::SNAPSHOT_MAGIC,
            version: Self::VERSION,
            dbid: -1,
        }
    }
}
