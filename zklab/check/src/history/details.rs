//! The fields that version 2 of the history adds to its operations and to its final state.

use std::fmt;

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::record::data::{Stat, perms};

/// The parts of a workload's ACL that vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclSummary {
    /// Permission bits of `world:anyone`.
    pub world: i32,
    /// Number in an entry that distinguishes the writes. 0 if the workload writes no such ACL.
    pub tag: u32,
}

impl fmt::Display for AclSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = [
            (perms::CREATE, 'c'),
            (perms::DELETE, 'd'),
            (perms::READ, 'r'),
            (perms::WRITE, 'w'),
            (perms::ADMIN, 'a'),
        ];
        let granted = letters.iter().filter(|(bit, _)| self.world & bit != 0);
        let granted = String::from_iter(granted.map(|(_, letter)| letter));

        match self.tag {
            0 => write!(f, "world:anyone:{granted} (not written by the workload)"),
            tag => write!(f, "world:anyone:{granted} (tag {tag})"),
        }
    }
}

/// The fields of a `Stat` that follow from a znode's writes, apart from its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "documented at Stat")]
pub struct StatDetails {
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub owner: SessionId,
    pub cversion: i32,
    pub aversion: i32,
    pub num_children: i32,
}

impl From<Stat> for StatDetails {
    fn from(stat: Stat) -> Self {
        Self {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            pzxid: stat.pzxid,
            owner: stat.ephemeral_owner,
            cversion: stat.cversion,
            aversion: stat.aversion,
            num_children: stat.num_children,
        }
    }
}

/// Condition under which the servers delete a persistent znode without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaping {
    /// The znode is a container, and has lost its last child.
    Container,
    /// The znode has no children, and its data has not been written for this many milliseconds.
    TtlMs(u32),
}

/// Identity of the connection that sent a request on znodes whose ACLs vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// The connection has only the permissions of `world:anyone`.
    Anonymous,
    /// The connection belongs to the user to which every ACL grants everything.
    User,
    /// The connection has other credentials, which may be those of a super user.
    Other,
}

impl Identity {
    pub(super) const ALL: [Self; 3] = [Self::Anonymous, Self::User, Self::Other];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Anonymous => "anyone",
            Self::User => "user",
            Self::Other => "other",
        }
    }
}

/// Details of a request on one znode, and of its result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZnodeDetails {
    /// True if a part of a multi creates an ephemeral znode.
    pub ephemeral: bool,
    /// True if a part of a multi creates a sequential znode.
    pub sequential: bool,
    /// Path assigned to a sequential znode in a multi.
    pub made: Option<String>,
    /// Set if the request creates a container or a TTL znode.
    pub reaping: Option<Reaping>,
    /// The ACL that was written or read.
    pub acl: Option<AclSummary>,
    /// The returned `Stat`.
    pub stat: Option<StatDetails>,
}

/// Details of an operation, or of a znode of the final state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LineDetails {
    /// The details of the line's own znode.
    pub znode: ZnodeDetails,
    /// The details of each part of a multi.
    pub parts: Vec<ZnodeDetails>,
    /// Index of the part at which a multi failed.
    pub failed_part: Option<usize>,
    /// Identity of the connection, if the request depends on varying ACLs.
    pub identity: Option<Identity>,
}

/// The details of a line that has none, as in version 1.
pub(super) static NO_DETAILS: LineDetails = LineDetails {
    znode: ZnodeDetails {
        ephemeral: false,
        sequential: false,
        made: None,
        reaping: None,
        acl: None,
        stat: None,
    },
    parts: Vec::new(),
    failed_part: None,
    identity: None,
};

impl LineDetails {
    /// Returns the details of the part with this index, which are empty if none are recorded.
    #[must_use]
    pub fn part(&self, index: usize) -> &ZnodeDetails {
        self.parts.get(index).unwrap_or(&NO_DETAILS.znode)
    }

    /// Iterates over the details of the line's own znode and of its parts.
    pub(crate) fn znodes(&self) -> impl Iterator<Item = &ZnodeDetails> {
        std::iter::once(&self.znode).chain(&self.parts)
    }
}
