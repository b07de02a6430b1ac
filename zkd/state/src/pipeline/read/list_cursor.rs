//! Encodes a list of children piece by piece, for a server that lacks the memory to encode it whole.
//!
//! Such a list is often what has filled the server, and the operator needs it to delete the children.

use zkd_proto::jute::{Reader, Writer};

use super::ReadContext;
use super::cache::{PartKind, PartVersion, version_of};
use super::size::PREFIX_LEN;
use crate::auth::Ids;

/// Position in one version of a list of children.
pub(in crate::pipeline) struct ListCursor {
    path: String,
    version: PartVersion,
    /// The next name to encode, or `None` at the end.
    next: Option<Vec<u8>>,
}

/// The children have changed since the cursor was created.
pub(in crate::pipeline) struct ListChanged;

impl ReadContext<'_> {
    /// Returns the start and the encoded size of the list that a getChildren request asks for, or
    /// `None` if the request fails.
    pub(in crate::pipeline) fn open_list(
        &self,
        ids: &Ids,
        body: &[u8],
    ) -> Option<(ListCursor, usize)> {
        let mut from = Reader::new(body);
        let path = from.str("path").ok()?;
        from.bool("watch").ok()?;
        let node = self.readable_node(&path, ids).ok()?;
        let cursor = ListCursor {
            path: path.into_owned(),
            version: version_of(PartKind::Children, node),
            next: node.child_name_bytes().next().map(<[u8]>::to_vec),
        };
        let sizes = node.child_name_bytes().map(|name| PREFIX_LEN + name.len());
        Some((cursor, sizes.sum()))
    }

    /// Appends names until `out` has `bytes`, or the list ends.
    pub(in crate::pipeline) fn continue_list(
        &self,
        cursor: &mut ListCursor,
        out: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<(), ListChanged> {
        let Some(first) = cursor.next.take() else {
            return Ok(());
        };
        let node = self.tree.node(&cursor.path);
        let node = node.filter(|it| version_of(PartKind::Children, *it) == cursor.version);
        for name in node.ok_or(ListChanged)?.child_name_bytes_from(&first) {
            if out.len() >= bytes {
                cursor.next = Some(name.to_vec());
                break;
            }
            Writer::new(out).buffer(Some(name));
        }
        Ok(())
    }
}

impl ListCursor {
    pub(in crate::pipeline) fn is_finished(&self) -> bool {
        self.next.is_none()
    }
}
