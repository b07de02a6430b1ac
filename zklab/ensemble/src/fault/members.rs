//! Scenario steps that add and remove nodes. The supervisor executes them, because only it can
//! create a node.

use serde::{Deserialize, Serialize};

use super::Request;
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepParseError, validate_node,
};
use super::syntax::take_server;
use crate::node::{ServerKind, VotingRole};

/// Entry of `add` and `rm` in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &["add", "rm"],
    how: &[],
    random: None,
    sort: None,
    chaos: "",
    step: |words, _, count| parse_step(words, count),
};

/// Maximum time for a node added by a step to start serving, in milliseconds.
const ADDED_NODE_SERVE_TIMEOUT_MS: u64 = 30_000;

/// Request to add a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AddRequest {
    /// Whether the node is a voter or an observer.
    pub membership: VotingRole,
    /// The server program; by default that of the first node.
    #[serde(default)]
    pub server: Option<ServerKind>,
    /// Maximum time for the node to start serving, in milliseconds.
    pub timeout_ms: u64,
}

/// Returns true if the step adds a node, which later steps may then refer to.
#[must_use]
pub fn is_add_step(action: &str) -> bool {
    action.split_whitespace().next() == Some("add")
}

fn parse_step(words: &[&str], node_count: u8) -> Result<ParsedStep, StepParseError> {
    let mut words = words.to_vec();
    let server = if words[0] == "add" {
        take_server(&mut words, |word| ServerKind::find(Some(word)))?
    } else {
        None
    };

    let add = |membership| {
        Request::Add(AddRequest {
            membership,
            server,
            timeout_ms: ADDED_NODE_SERVE_TIMEOUT_MS,
        })
    };
    let request = match &words[..] {
        ["add"] => add(VotingRole::Voter),
        ["add", "observer"] => add(VotingRole::Observer),
        ["rm", node] => {
            validate_node(node, node_count)?;
            Request::Rm {
                node: (*node).to_owned(),
            }
        }
        _ => {
            return Err(
                StepParseError::new("a step can add or remove only one node")
                    .hint("add, add observer, rm n2, rm leader"),
            );
        }
    };

    Ok(ParsedStep {
        request,
        needs: RequiredLabFeatures::default(),
        lasts_us: 0,
    })
}
