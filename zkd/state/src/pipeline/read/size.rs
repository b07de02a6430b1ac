//! The size of reads, which determines whether a read runs at once.
//!
//! A batch of a connection's requests may encode its allowance, or [`TURN_BYTES`] while the budget
//! has capacity. A read that exceeds the rest is deferred. It then waits for a turn, is measured,
//! and reserves its memory.

use std::borrow::Cow;
use std::cell::Cell;

use hashbrown::HashSet;
use zkd_proto::ids::SessionId;
use zkd_proto::jute::Reader;
use zkd_proto::record::keeper::KeeperOp;
use zkd_proto::record::opcode::OpCode;

use super::cache::PartKind;
use super::keeper::split_multi_read;
use super::{ReadContext, ReadError};
use crate::pipeline::admission::budget::{ALLOWANCE_BYTES, Account, SMALL_BYTES, TURN_BYTES};
use crate::pipeline::output::OUTPUT_PAUSE_BYTES;
use crate::tree::{DataTree, NodeRef};

/// Size in bytes of an encoded `Stat`.
pub(super) const STAT_LEN: usize = 68;
/// Size in bytes of the length that precedes a string or a buffer.
pub(super) const PREFIX_LEN: usize = 4;
/// The work of finding one ephemeral znode, as the number of bytes that could be encoded instead.
const VISIT_BYTES: usize = 24;

/// Size of a read in the current tree.
#[derive(Clone, Copy, Default)]
pub(in crate::pipeline) struct ReadSize {
    /// Bytes that the read has to encode, or to examine if it only counts or removes znodes.
    pub(in crate::pipeline) bytes: usize,
    /// Bytes of its lists that are encoded already. A small write can outdate all of them.
    pub(in crate::pipeline) shared_list_bytes: usize,
    pub(in crate::pipeline) has_list: bool,
}

/// Measurement of one request, which stops once it exceeds `max` bytes.
struct Measurement<'a> {
    context: &'a ReadContext<'a>,
    session: SessionId,
    max: usize,
    size: ReadSize,
    /// The values that an earlier operation of a multiRead shares. `None` for any other read.
    shared: Option<HashSet<(PartKind, Cow<'a, str>)>>,
}

impl ReadContext<'_> {
    /// Counts `bytes` toward the batch.
    ///
    /// # Errors
    /// [`ReadError::Deferred`] if the read must wait. The caller must not have set a watch yet.
    #[inline]
    pub(super) fn spend(&self, bytes: usize) -> Result<(), ReadError> {
        let Some(spent) = self.spent.get() else {
            return Ok(());
        };
        let total = spent + bytes;
        let fits = total <= ALLOWANCE_BYTES
            || total <= TURN_BYTES && self.cache.budget.has_capacity(Account::Responses);
        if !fits {
            return Err(ReadError::Deferred);
        }
        self.spent.set(Some(total));
        Ok(())
    }

    /// Measures a read, and [spends](Self::spend) its size.
    pub(super) fn spend_measured(
        &self,
        session: SessionId,
        code: i32,
        body: &[u8],
    ) -> Result<(), ReadError> {
        match self.spent.get() {
            Some(_) => self.spend(self.measure(session, code, body, TURN_BYTES).bytes),
            None => Ok(()),
        }
    }

    /// Measures the children of `parent`, which is at `path`, and [spends](Self::spend) their size.
    pub(super) fn spend_list(&self, path: &str, parent: NodeRef<'_>) -> Result<(), ReadError> {
        if parent.child_count() * PREFIX_LEN > TURN_BYTES {
            return Err(ReadError::Deferred);
        }
        let mut measurement = Measurement::new(self, SessionId::NONE, TURN_BYTES);
        measurement.add_list(path, parent);
        self.spend(measurement.size.bytes)
    }

    /// Returns a context that reads from `tree` and defers nothing.
    pub(in crate::pipeline) fn unlimited_in<'t>(&'t self, tree: &'t DataTree) -> ReadContext<'t> {
        ReadContext {
            tree,
            spent: Cell::new(None),
            ..*self
        }
    }

    /// Returns the size of the read with the opcode `code`. Counting stops above `max` bytes.
    pub(in crate::pipeline) fn measure(
        &self,
        session: SessionId,
        code: i32,
        body: &[u8],
        max: usize,
    ) -> ReadSize {
        let mut measurement = Measurement::new(self, session, max);
        measurement.add_read(code, body);
        measurement.size
    }
}

/// The methods return `None` where nothing more needs to be counted for the operation.
impl<'a> Measurement<'a> {
    fn new(context: &'a ReadContext<'a>, session: SessionId, max: usize) -> Self {
        Self {
            context,
            session,
            max,
            size: ReadSize::default(),
            shared: None,
        }
    }

    fn add(&mut self, bytes: usize) -> Option<()> {
        self.size.bytes += bytes;
        (self.size.bytes <= self.max).then_some(())
    }

    fn add_read(&mut self, code: i32, body: &'a [u8]) -> Option<()> {
        let tree = self.context.tree;
        let mut from = Reader::new(body);
        let mut znode = || {
            let path = from.str("path").ok()?;
            Some((tree.node(&path)?, path))
        };

        match (OpCode::from_code(code), KeeperOp::from_code(code)) {
            (Some(OpCode::GetData), _) => self.add_value(PartKind::Data, znode()?),
            // A filter other than 0 gives a list of its own.
            (_, Some(KeeperOp::FilteredList)) if body.last() != Some(&0) => {
                self.size.has_list = true;
                self.add_names(znode()?.0)
            }
            (Some(OpCode::GetChildren | OpCode::GetChildren2), _)
            | (_, Some(KeeperOp::FilteredList)) => {
                self.size.has_list = true;
                self.add_value(PartKind::Children, znode()?)
            }
            (_, Some(KeeperOp::FilteredListWithStatsAndData)) => {
                self.size.has_list = true;
                znode()?.0.child_nodes().try_for_each(|(name, child)| {
                    self.add(2 * PREFIX_LEN + name.len() + STAT_LEN + data_len(child))
                })
            }
            (Some(OpCode::GetAcl), _) => self.add(acl_len(znode()?.0)),
            // The tree keeps the number of all znodes.
            (Some(OpCode::GetAllChildrenNumber), _) if body.starts_with(b"\0\0\0\x01/") => None,
            (Some(OpCode::GetAllChildrenNumber), _)
            | (_, Some(KeeperOp::ListRecursive | KeeperOp::RemoveRecursive)) => {
                let (top, path) = znode()?;
                let limit = from.int("limit").ok();
                let limit = limit.filter(|_| code == KeeperOp::ListRecursive.code());
                self.add_subtree(top, path.len(), limit.map_or(u32::MAX, i32::cast_unsigned))
            }
            (Some(OpCode::GetEphemerals), _) => {
                self.size.has_list = true;
                tree.visit_ephemerals(self.session, |path| {
                    self.add(VISIT_BYTES + PREFIX_LEN + path.len())
                })
            }
            (Some(OpCode::SetWatches | OpCode::SetWatches2), _) => self.add(body.len()),
            (Some(OpCode::MultiRead), _) => {
                self.add(body.len())?;
                self.shared = Some(HashSet::new());
                split_multi_read(body)
                    .ok()?
                    .into_iter()
                    .try_for_each(|(code, body)| {
                        self.add_read(code, body);
                        self.add(STAT_LEN)
                    })
            }
            _ => None,
        }
    }

    fn add_value(
        &mut self,
        kind: PartKind,
        (node, path): (NodeRef<'_>, Cow<'a, str>),
    ) -> Option<()> {
        let before = self.size.bytes;
        let key = (kind, path);
        if self.shared.as_ref().is_some_and(|keys| keys.contains(&key)) {
            return None;
        }

        let is_shared = match kind {
            PartKind::Data => data_len(node) >= copied_len_max(before),
            PartKind::Children => is_long_list(node),
        };
        let part = is_shared.then(|| self.context.cache.find(kind, &key.1, node));
        match (part.flatten(), kind) {
            (Some(_), PartKind::Data) => {}
            (Some(part), PartKind::Children) => self.size.shared_list_bytes += part.bytes().len(),
            (None, PartKind::Data) => self.add(data_len(node))?,
            (None, PartKind::Children) => self.add_list(&key.1, node)?,
        }

        if is_shared || self.size.bytes - before >= copied_len_max(before) {
            // A few long names are shared too, which only their sum reveals.
            if !is_shared && self.context.cache.find(kind, &key.1, node).is_some() {
                self.size.shared_list_bytes += self.size.bytes - before;
                self.size.bytes = before;
            }
            self.shared.as_mut()?.insert(key);
        }
        None
    }

    /// Adds the names of the children. The work and the result exceed `max` by little.
    fn add_list(&mut self, path: &str, parent: NodeRef<'_>) -> Option<()> {
        let may_fit = is_long_list(parent) && parent.child_count() * PREFIX_LEN <= self.max;
        let update = may_fit.then(|| self.context.cache.update_list(path, parent));
        match update.flatten() {
            Some(update) => self.add(update.encoded_len().min(self.max.saturating_add(1))),
            None => self.add_names(parent),
        }
    }

    fn add_names(&mut self, parent: NodeRef<'_>) -> Option<()> {
        parent
            .child_name_bytes()
            .try_for_each(|name| self.add(PREFIX_LEN + name.len()))
    }

    /// Adds the path and the `Stat` of up to `limit` descendants.
    fn add_subtree(&mut self, top: NodeRef<'_>, path_len: usize, mut limit: u32) -> Option<()> {
        let mut parents = std::collections::VecDeque::from([(top, path_len)]);
        while let Some((parent, path_len)) = parents.pop_front() {
            for (name, child) in parent.child_nodes() {
                limit = limit.checked_sub(1)?;
                let path_len = path_len + 1 + name.len();
                self.add(path_len + STAT_LEN)?;
                if child.child_count() > 0 {
                    parents.push_back((child, path_len));
                }
            }
        }
        None
    }
}

/// Returns the size from which a value is shared by an output that has `own_bytes`.
///
/// Output grows beyond [`OUTPUT_PAUSE_BYTES`] only where it cannot wait for the client: in a
/// multiRead, or between two writes. It then shares smaller values too, so that its memory follows
/// the data and not the number of reads.
#[inline]
pub(super) fn copied_len_max(own_bytes: usize) -> usize {
    if own_bytes < OUTPUT_PAUSE_BYTES {
        ALLOWANCE_BYTES
    } else {
        SMALL_BYTES
    }
}

/// Returns true if the list of children cannot be small, whatever their names. Such a list is always
/// shared, because visiting the children takes far longer than copying their names.
#[inline]
pub(super) fn is_long_list(parent: NodeRef<'_>) -> bool {
    parent.child_count() * PREFIX_LEN >= SMALL_BYTES
}

pub(super) fn data_len(node: NodeRef<'_>) -> usize {
    node.data().map_or(0, <[u8]>::len)
}

pub(super) fn acl_len(node: NodeRef<'_>) -> usize {
    let text = |text: &Option<String>| PREFIX_LEN + text.as_ref().map_or(0, String::len);
    let entries = node.acl().iter();
    entries
        .map(|it| size_of_val(&it.perms) + text(&it.id.scheme) + text(&it.id.id))
        .sum()
}
