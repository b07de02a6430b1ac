//! Node names: `n3` is the server with `myid` 3.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::ServerId;

/// Identifier of a node in a lab. The number is the server's `myid` and the last byte of its
/// address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId(pub u8);

/// Whether a node is a voter or an observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VotingRole {
    /// The node counts toward the quorum.
    Voter,
    /// The node replicates the data but does not vote.
    Observer,
}

impl NodeId {
    /// The highest number a node can have.
    pub const MAX: u8 = 250;

    /// Returns the server id (sid).
    #[must_use]
    pub fn sid(self) -> ServerId {
        ServerId(i64::from(self.0))
    }

    /// Returns the zero-based index of the node in per-node tables, such as the link matrix.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0) - 1
    }

    /// Returns the node with this zero-based index.
    ///
    /// # Panics
    /// Panics if `index` is [`Self::MAX`] or greater.
    #[must_use]
    pub fn from_index(index: usize) -> Self {
        let number = u8::try_from(index + 1).ok();
        let id = number.filter(|number| *number <= Self::MAX).map(Self);
        id.expect("the index is within the range of node ids")
    }

    /// Returns the node with this server id, or `None` if the id is out of range.
    #[must_use]
    pub fn of_sid(sid: i64) -> Option<Self> {
        u8::try_from(sid)
            .ok()
            .filter(|number| (1..=Self::MAX).contains(number))
            .map(Self)
    }
}

impl fmt::Display for VotingRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Observer => "observer",
        })
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("n{}", self.0))
    }
}

impl FromStr for NodeId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.strip_prefix('n')
            .and_then(|number| number.parse().ok())
            .and_then(Self::of_sid)
            .ok_or_else(|| format!("{text:?} is not a node name such as n1"))
    }
}

impl TryFrom<String> for NodeId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_names_round_trip() {
        assert_eq!("n3".parse(), Ok(NodeId(3)));
        assert_eq!(NodeId(3).to_string(), "n3");
        assert_eq!(NodeId::from_index(NodeId(3).index()), NodeId(3));
        for wrong in ["3", "n0", "n251", "n-1", "N3", "n", "leader"] {
            assert!(wrong.parse::<NodeId>().is_err(), "{wrong}");
        }
    }
}
