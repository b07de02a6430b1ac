//! Nodes that come and go, as steps. The supervisor carries them out: only it can make a node.

use serde::{Deserialize, Serialize};

use super::Request;
use super::step::{Deed, Needs, Row, Wrong, checked_node};
use crate::node::{Membership, ServerKind};

/// Its row in the table of faults.
pub(super) const ROW: Row = Row {
    verbs: &["add", "rm"],
    how: &[],
    random: None,
    sort: None,
    chaos: "",
    step: |words, _, count| step(words, count),
};

/// How long a node that a step makes may take until it serves.
const JOIN_MS: u64 = 30_000;

/// A node that shall come.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AddRequest {
    /// Has it a vote?
    pub membership: Membership,
    /// What it runs; nothing is what the first node runs.
    #[serde(default)]
    pub server: Option<ServerKind>,
    /// How long it may take until it serves.
    pub timeout_ms: u64,
}

/// Whether the words of a step make a node, which later steps may name.
#[must_use]
pub fn adds(words: &str) -> bool {
    words.split_whitespace().next() == Some("add")
}

fn step(words: &[&str], count: u8) -> Result<Deed, Wrong> {
    let add = |membership| {
        Request::Add(AddRequest {
            membership,
            server: None,
            timeout_ms: JOIN_MS,
        })
    };
    let request = match words {
        ["add"] => add(Membership::Voter),
        ["add", "observer"] => add(Membership::Observer),
        ["rm", node] => {
            checked_node(node, count)?;
            Request::Rm {
                node: (*node).to_owned(),
            }
        }
        _ => {
            return Err(Wrong::new("a step can add or remove only one node")
                .hint("add, add observer, rm n2, rm leader"));
        }
    };
    Ok(Deed {
        request,
        needs: Needs::default(),
        lasts_us: 0,
    })
}
