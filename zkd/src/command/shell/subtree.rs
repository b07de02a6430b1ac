//! Walks a subtree for the recursive commands, with one round trip for many leaves.

use zkd::record::data::Stat;
use zkd::record::opcode::OpCode;

use super::error::ShellError;
use super::requests::{TypedRequests, join};
use crate::command::connection::{BATCH_ZNODES, read_request};

/// A walk that goes depth first. A znode that has been deleted has no children.
///
/// It reads ahead only whether znodes are leaves. Their lists could be large, or become outdated.
pub(super) struct SubtreeWalk<'a> {
    requests: TypedRequests<'a>,
    sets_watches: bool,
    /// The znodes to visit, of which the last is next, each with whether it is a leaf, if known.
    stack: Vec<(String, Option<bool>)>,
}

impl<'a> SubtreeWalk<'a> {
    pub(super) fn new(requests: TypedRequests<'a>, top: String, sets_watches: bool) -> Self {
        Self {
            requests,
            sets_watches,
            stack: vec![(top, Some(false))],
        }
    }

    /// Finds the leaves among the next znodes. After an error, listing the znode tells more.
    fn read_ahead(&mut self) -> Result<(), ShellError> {
        let unread = self.stack.iter_mut().rev();
        let unread = unread.take_while(|(_, is_leaf)| is_leaf.is_none());
        let batch = Vec::from_iter(unread.take(BATCH_ZNODES));
        if batch.len() < 2 {
            return Ok(());
        }

        let reads = (batch.iter()).map(|(path, _)| read_request(OpCode::Exists, path));
        let responses = self.requests.session.request_all(&Vec::from_iter(reads))?;
        for ((_, is_leaf), response) in batch.into_iter().zip(responses) {
            *is_leaf = Some(response.err == 0 && response.read::<Stat>()?.num_children == 0);
        }
        Ok(())
    }

    fn visit_next(&mut self) -> Result<Vec<String>, ShellError> {
        // Only a listing sets a watch on the children.
        if !self.sets_watches {
            self.read_ahead().inspect_err(|_| self.stack.clear())?;
        }
        let Some((parent, None | Some(false))) = self.stack.pop() else {
            return Ok(Vec::new());
        };

        let names = (self.requests).children_or_empty(&parent, self.sets_watches)?;
        let children = Vec::from_iter(names.iter().map(|name| join(&parent, name)));
        let unvisited = children.iter().rev().map(|path| (path.clone(), None));
        self.stack.extend(unvisited);
        Ok(children)
    }
}

impl Iterator for SubtreeWalk<'_> {
    /// The paths of the next znode's children. Their own children are read only by a later call.
    type Item = Result<Vec<String>, ShellError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.stack.is_empty()).then(|| self.visit_next())
    }
}
