//! Incremental parser for the body of a snapshot, which may arrive in chunks of any size.
//!
//! Invariants:
//! - Any input produces a tree or an error, never a panic.
//! - At most one incomplete record (a session, an ACL entry or a znode) is buffered.
//! - No byte after the end of the body is consumed.
//! - Siblings keep the order of the file.
//!
//! Counterpart: `DataTree.deserialize`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use zkd_proto::ids::SessionId;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::data::{Acl, StatPersisted};

use super::acl::AclTable;
use super::arena::{NodeId, PendingIndex};
use super::{DataTree, byte_count, digest};
use crate::auth::ACL_ENTRIES_MAX;

/// Maximum size in bytes of one record. No server accepts a request this large, so a longer record
/// is corrupt.
const RECORD_LEN_MAX: usize = 1 << 28;

/// Result of feeding one chunk of input to a loader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadProgress {
    /// Number of bytes of the chunk that belong to the body. It is less than the chunk's length
    /// only if the body ended.
    pub consumed: usize,
    /// Whether the body is complete.
    pub done: bool,
}

/// Builds a tree from the bytes of a snapshot body.
#[derive(Debug)]
pub struct SnapshotLoader {
    pub(super) phase: LoadPhase,
    pub(super) partial: PartialRecord,
    /// Sessions and ACLs precede the root, so they are kept here until the tree exists.
    sessions: BTreeMap<SessionId, i32>,
    acls: AclTable,
    /// The entries so far of the ACL that is being read.
    acl_entries: Vec<Acl>,
    pub(super) tree: Option<DataTree>,
    /// Znodes that wait to be indexed; used only after [`Self::split_off_decoder`].
    pub(super) pending_index: PendingIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadPhase {
    SessionCount,
    Sessions(i32),
    AclCount,
    Acls(i32),
    /// Each entry is a record, because an incomplete record is parsed again for each of its fields.
    AclEntries {
        key: i64,
        entries_left: i32,
        acls_left: i32,
    },
    Nodes,
    Done,
}

/// Buffer for a record that has only partly arrived.
#[derive(Debug, Default)]
pub(super) struct PartialRecord {
    bytes: Vec<u8>,
    /// Length that `bytes` must reach before parsing is attempted again.
    required_len: usize,
}

impl PartialRecord {
    /// Calls `read` for each record in `input`, until the input or the body ends. `read` returns
    /// the record's length and whether it was the last.
    pub(super) fn feed(
        &mut self,
        input: &[u8],
        mut done: bool,
        mut read: impl FnMut(&[u8]) -> Result<(usize, bool), RecordError>,
    ) -> Result<LoadProgress, DecodeError> {
        let mut rest = input;
        while !done {
            if self.bytes.is_empty() {
                match read(rest) {
                    Ok((used, is_last)) => {
                        rest = &rest[used..];
                        done = is_last;
                    }
                    Err(Incomplete(missing)) => {
                        self.required_len = checked_len(rest.len(), missing)?;
                        self.bytes = rest.to_vec();
                        rest = &[];
                        break;
                    }
                    Err(Invalid(error)) => return Err(error),
                }
                continue;
            }

            // Take only what the record is known to need, so that no byte after it is consumed.
            let missing = self.required_len.saturating_sub(self.bytes.len());
            let (more, after) = rest.split_at(missing.min(rest.len()));
            self.bytes.extend_from_slice(more);
            rest = after;
            if self.bytes.len() < self.required_len {
                break;
            }

            let record = std::mem::take(&mut self.bytes);
            match read(&record) {
                Ok((_all, is_last)) => done = is_last,
                Err(Incomplete(missing)) => {
                    self.required_len = checked_len(record.len(), missing)?;
                    self.bytes = record;
                }
                Err(Invalid(error)) => return Err(error),
            }
        }

        Ok(LoadProgress {
            consumed: input.len() - rest.len(),
            done,
        })
    }
}

/// A znode as a snapshot stores it.
pub(super) struct StoredNode<'a> {
    pub(super) path: Cow<'a, str>,
    pub(super) data: Option<&'a [u8]>,
    pub(super) acl_key: i64,
    pub(super) stat: StatPersisted,
}

impl<'a> StoredNode<'a> {
    /// Decodes a znode. Returns `None` for the terminator `/`.
    #[inline]
    pub(super) fn decode(from: &mut Reader<'a>) -> Result<Option<Self>, DecodeError> {
        let path = from.str("path")?;
        if path == "/" {
            return Ok(None);
        }
        Ok(Some(Self {
            path,
            data: from.slice("data")?,
            acl_key: from.long("ACL key")?,
            stat: StatPersisted::from_array(from.array("Stat")?),
        }))
    }
}

impl Default for SnapshotLoader {
    fn default() -> Self {
        Self::new()
    }
}

impl SnapshotLoader {
    /// Creates a loader that has received no input.
    #[must_use]
    pub fn new() -> Self {
        Self {
            phase: LoadPhase::SessionCount,
            partial: PartialRecord::default(),
            sessions: BTreeMap::new(),
            acl_entries: Vec::new(),
            acls: AclTable::new(),
            tree: None,
            pending_index: PendingIndex::default(),
        }
    }

    /// Parses the next chunk of input.
    ///
    /// # Errors
    /// If the input is not a valid snapshot body, for example with a negative count, an
    /// unreasonable length or a znode before its parent. The loader is then unusable.
    pub fn feed(&mut self, input: &[u8]) -> Result<LoadProgress, DecodeError> {
        let mut partial = std::mem::take(&mut self.partial);
        let progress = partial.feed(input, self.phase == LoadPhase::Done, |record| {
            let used = self.read_record(record)?;
            Ok((used, self.phase == LoadPhase::Done))
        });
        self.partial = partial;
        progress
    }

    /// Returns the number of znodes read so far.
    #[must_use]
    pub fn node_count(&self) -> usize {
        self.tree.as_ref().map_or(0, DataTree::node_count)
    }

    /// Reserves capacity for about `count` more znodes. Does nothing before the root has been read.
    pub fn reserve(&mut self, count: usize) {
        if let Some(tree) = &mut self.tree {
            tree.arena.reserve(count);
        }
    }

    /// Returns the tree, after recomputing quota usage and dropping unused ACLs. The body does not
    /// contain the tree's zxid, so the caller must set it.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] if the body is not complete.
    pub fn finish(self) -> Result<DataTree, DecodeError> {
        let incomplete = DecodeError::Truncated {
            what: "snapshot",
            needed: self.partial.required_len.max(1),
            left: self.partial.bytes.len(),
        };
        if self.phase != LoadPhase::Done {
            return Err(incomplete);
        }
        let mut tree = self.tree.ok_or(incomplete)?;
        tree.acls.purge_unused();
        tree.rebuild_quotas_after_load();
        Ok(tree)
    }

    /// Returns the znodes read so far, even if the body is incomplete or corrupt. Returns `None` if
    /// the root has not been read.
    #[must_use]
    pub fn into_partial_tree(self) -> Option<DataTree> {
        self.tree
    }

    /// Parses one record from the front of `input` and returns its length.
    pub(super) fn read_record(&mut self, input: &[u8]) -> Result<usize, RecordError> {
        let mut from = Reader::new(input);
        match self.phase {
            LoadPhase::SessionCount => self.phase = LoadPhase::Sessions(read_count(&mut from)?),
            LoadPhase::AclCount => self.phase = LoadPhase::Acls(read_count(&mut from)?),
            LoadPhase::Sessions(0) => self.phase = LoadPhase::AclCount,
            LoadPhase::Acls(0) => self.phase = LoadPhase::Nodes,
            LoadPhase::Sessions(left) => {
                let session = SessionId(from.long("session id")?);
                self.sessions.insert(session, from.int("session timeout")?);
                self.phase = LoadPhase::Sessions(left - 1);
            }
            LoadPhase::Acls(left) => {
                self.phase = LoadPhase::AclEntries {
                    key: from.long("ACL key")?,
                    entries_left: from.int("ACL")?.max(0),
                    acls_left: left - 1,
                };
            }
            LoadPhase::AclEntries {
                key,
                entries_left: 0,
                acls_left,
            } => {
                let acl = std::mem::take(&mut self.acl_entries);
                // Key -1 always means the open ACL, even if the file defines it.
                if key != super::acl::OPEN_ACL_SNAPSHOT_KEY {
                    self.acls.insert_unreferenced(key, acl.into());
                }
                self.phase = LoadPhase::Acls(acls_left);
            }
            LoadPhase::AclEntries {
                ref mut entries_left,
                ..
            } => {
                if self.acl_entries.len() == ACL_ENTRIES_MAX {
                    return Err(Invalid(DecodeError::Invalid {
                        what: "an ACL of more than 1,048,576 entries",
                    }));
                }
                self.acl_entries.push(Acl::decode(&mut from)?);
                *entries_left -= 1;
            }
            LoadPhase::Nodes => {
                if let Some(node) = StoredNode::decode(&mut from)? {
                    self.add_node(&node)?;
                } else if self.tree.is_none() {
                    return Err(Invalid(DecodeError::Invalid {
                        what: "a snapshot without a root znode",
                    }));
                } else {
                    self.phase = LoadPhase::Done;
                }
            }
            LoadPhase::Done => {}
        }

        Ok(input.len() - from.rest().len())
    }

    fn add_node(&mut self, node: &StoredNode<'_>) -> Result<(), DecodeError> {
        let Some(tree) = &mut self.tree else {
            if !node.path.is_empty() {
                return Err(DecodeError::Invalid {
                    what: "a snapshot that does not begin with the root znode",
                });
            }
            let acls = std::mem::replace(&mut self.acls, AclTable::new());
            self.tree = Some(DataTree::from_snapshot_root(
                acls,
                node,
                std::mem::take(&mut self.sessions),
            ));
            return Ok(());
        };

        let Some((_, parent, name)) = tree.resolve_parent(&node.path) else {
            return Err(DecodeError::Invalid {
                what: "a znode before its parent",
            });
        };
        if name.is_empty() {
            return Err(DecodeError::Invalid {
                what: "a znode without a name",
            });
        }
        tree.restore_node(parent, name, node);
        Ok(())
    }
}

impl DataTree {
    fn from_snapshot_root(
        mut acls: AclTable,
        root: &StoredNode<'_>,
        sessions: BTreeMap<SessionId, i32>,
    ) -> Self {
        let acl = acls.acquire_key(root.acl_key);
        let mut tree = Self::with_root(root.stat, root.data, acl);
        tree.acls = acls;
        tree.sessions = sessions;
        tree
    }

    fn restore_node(&mut self, parent: NodeId, name: &str, node: &StoredNode<'_>) {
        let acl = self.acls.acquire_key(node.acl_key);
        if let Some(id) = self.arena.child(parent, name.as_bytes()) {
            self.replace_duplicate_node(id, node, acl);
        } else {
            self.attach(parent, name, &node.path, node.data, node.stat, acl);
        }
    }

    /// Handles a duplicate path in a snapshot: the later record replaces the znode and keeps its
    /// children.
    fn replace_duplicate_node(&mut self, id: NodeId, node: &StoredNode<'_>, acl: super::AclId) {
        let old = std::mem::replace(&mut self.arena.get_mut(id).acl, acl);
        self.acls.release(old);
        self.unindex_by_owner(id, self.arena.get(id).ephemeral_owner());
        self.index_by_owner(id, node.stat.ephemeral_owner);
        self.data_size += byte_count(node.data) - byte_count(self.arena.data(id));
        self.arena.set_data(id, node.data);
        self.arena.czxid_max = self.arena.czxid_max.max(node.stat.czxid);
        self.arena.get_mut(id).set_stat(&node.stat);
        self.set_crc(id, digest::node_crc(&node.path, node.data, &node.stat));
    }
}

/// Reason why a record could not be parsed.
pub(super) enum RecordError {
    /// At least this many more bytes are needed.
    Incomplete(usize),
    Invalid(DecodeError),
}

use RecordError::{Incomplete, Invalid};

impl From<DecodeError> for RecordError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Truncated { needed, left, .. } => Incomplete(needed.saturating_sub(left)),
            other => Invalid(other),
        }
    }
}

fn checked_len(have: usize, missing: usize) -> Result<usize, DecodeError> {
    let wanted = have.saturating_add(missing.max(1));
    if wanted > RECORD_LEN_MAX {
        return Err(DecodeError::Length {
            what: "snapshot record (at most 256 MiB)",
            length: i32::try_from(wanted).unwrap_or(i32::MAX),
        });
    }
    Ok(wanted)
}

fn read_count(from: &mut Reader<'_>) -> Result<i32, DecodeError> {
    let count = from.int("count")?;
    if count < 0 {
        return Err(DecodeError::Length {
            what: "count",
            length: count,
        });
    }
    Ok(count)
}
