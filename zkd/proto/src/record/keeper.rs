//! Opcodes and feature flags that ClickHouse Keeper adds to ZooKeeper's client protocol
//! (docs/reference/protocol.md, "ClickHouse Keeper extensions").
//!
//! These opcodes are not variants of [`super::opcode::OpCode`], because they never become
//! transaction types, and a server without `clickhouseKeeperExtensions` treats them as unknown.

/// Root of the virtual znodes through which a client discovers the extensions.
pub const ROOT: &str = "/keeper";
/// Virtual znode that holds the feature flags as a bit field.
pub const FEATURE_FLAGS: &str = "/keeper/feature_flags";
/// Virtual znode that clients from before the feature flags read instead.
pub const API_VERSION: &str = "/keeper/api_version";
/// Virtual znode that holds the maximum request size in bytes, as decimal text.
pub const MAX_REQUEST_SIZE: &str = "/keeper/max_request_size";

/// Operation that only ClickHouse Keeper's protocol has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeeperOp {
    /// List all, the persistent or the ephemeral children of a znode.
    FilteredList = 500,
    /// Fail if a znode exists with the given version.
    CheckNotExists = 501,
    /// Create a znode, or succeed without effect if it exists.
    CreateIfNotExists = 502,
    /// Delete a znode and all its descendants atomically.
    RemoveRecursive = 503,
    /// Fail unless the `Stat` of a znode has the given values.
    CheckStat = 504,
    /// Delete a znode, or succeed without effect if that is not possible.
    TryRemove = 505,
    /// List children like `FilteredList`, optionally with the `Stat` and data of each.
    FilteredListWithStatsAndData = 506,
    /// List the descendants of a znode, breadth first.
    ListRecursive = 507,
}

impl KeeperOp {
    /// Returns the operation with this code, or `None` if it is not an extension.
    pub fn from_code(code: i32) -> Option<Self> {
        Some(match code {
            500 => Self::FilteredList,
            501 => Self::CheckNotExists,
            502 => Self::CreateIfNotExists,
            503 => Self::RemoveRecursive,
            504 => Self::CheckStat,
            505 => Self::TryRemove,
            506 => Self::FilteredListWithStatsAndData,
            507 => Self::ListRecursive,
            _ => return None,
        })
    }

    /// Returns the numeric code used on the wire.
    pub fn code(self) -> i32 {
        self as i32
    }

    /// Returns true if the leader must order the operation.
    pub fn is_write(self) -> bool {
        !matches!(
            self,
            Self::FilteredList | Self::FilteredListWithStatsAndData | Self::ListRecursive
        )
    }
}

/// Feature that a server advertises in [`FEATURE_FLAGS`]. The value is the number of its bit.
#[derive(Clone, Copy, Debug)]
pub enum FeatureFlag {
    /// Listing only ephemeral or only persistent children.
    FilteredList = 0,
    /// Several reads in one multi.
    MultiRead = 1,
    /// A check that a znode does not exist.
    CheckNotExists = 2,
    /// A create that accepts an existing znode.
    CreateIfNotExists = 3,
    /// Deleting a subtree.
    RemoveRecursive = 4,
    /// Watches in a multi of reads.
    MultiWatches = 5,
    /// A check of a znode's stat.
    CheckStat = 6,
    /// Persistent watches.
    PersistentWatches = 7,
    /// A delete that accepts a missing znode.
    TryRemove = 9,
    /// Listing children with their stat and data.
    ListWithStatAndData = 10,
    /// Listing all descendants.
    GetChildrenRecursive = 11,
    /// The znode [`MAX_REQUEST_SIZE`].
    MaxRequestSize = 14,
}

impl FeatureFlag {
    /// The features that a server provides under any leader.
    pub const READS: [Self; 7] = [
        Self::FilteredList,
        Self::MultiRead,
        Self::MultiWatches,
        Self::PersistentWatches,
        Self::ListWithStatAndData,
        Self::GetChildrenRecursive,
        Self::MaxRequestSize,
    ];

    /// The features that the leader must support.
    pub const WRITES: [Self; 5] = [
        Self::CheckNotExists,
        Self::CreateIfNotExists,
        Self::RemoveRecursive,
        Self::CheckStat,
        Self::TryRemove,
    ];

    /// Returns the bit field with `flags` set. Bit 0 is the highest bit of the first byte.
    pub fn encode(flags: &[Self]) -> [u8; 2] {
        let set = |bits: u16, flag: &Self| bits | (0x8000 >> (*flag as u16));
        flags.iter().fold(0, set).to_be_bytes()
    }
}

/// Returns true if `path` is [`ROOT`] or below it.
pub fn is_virtual(path: &str) -> bool {
    path.strip_prefix(ROOT)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
