//! Encodes the workload's requests, for the servers and for the history.

use bytes::Bytes;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AddWatchRequest, CreateRequest, MultiHeader, OptPathRequest, PathVersionRequest,
    PathWatchRequest, SetAclRequest, SetDataRequest, SetWatches, SetWatches2,
};
use zklab_check::history::{
    AclSummary, Identity, LineDetails, OpKind, OpLine, PartLine, Reaping, ZnodeDetails,
};

use super::acl;

/// Length of written data: small enough for any size limit, but not trivial.
pub(super) const DATA_LENGTH: usize = 32;
/// The lengths of the data that `tree` operations write, so that a write can shrink or grow it.
const TREE_DATA_LENGTHS: [usize; 4] = [0, 16, DATA_LENGTH, 300];

/// Request that a workload client sends, a part of a multi, or a watch in `setWatches`.
#[derive(Clone, Debug)]
pub(super) struct LoadRequest {
    pub(super) kind: OpKind,
    pub(super) path: String,
    pub(super) watch: bool,
    pub(super) ephemeral: bool,
    pub(super) sequential: bool,
    pub(super) reaping: Option<Reaping>,
    /// Selects the variant of a create or a listing whose response has a `Stat`.
    pub(super) returns_stat: bool,
    pub(super) expected: i32,
    /// The ACL to write, if the history records it.
    pub(super) acl: Option<AclSummary>,
    pub(super) parts: Vec<Self>,
    /// For `setWatches`, the last zxid that the client has seen.
    pub(super) relative_zxid: Zxid,
    /// True for a request of the `tree` operations.
    pub(super) is_on_tree: bool,
}

impl LoadRequest {
    pub(super) fn new(kind: OpKind, path: impl Into<String>) -> Self {
        Self {
            kind,
            path: path.into(),
            watch: false,
            ephemeral: false,
            sequential: false,
            reaping: None,
            returns_stat: kind == OpKind::Children,
            expected: -1,
            acl: None,
            parts: Vec::new(),
            relative_zxid: Zxid::ZERO,
            is_on_tree: false,
        }
    }

    /// Creates a request of the `tree` operations.
    pub(super) fn on_tree(kind: OpKind, path: impl Into<String>) -> Self {
        Self {
            is_on_tree: true,
            ..Self::new(kind, path)
        }
    }

    /// Returns the paths of the watches of one kind that this request re-registers.
    fn watches(&self, kind: OpKind) -> Vec<String> {
        let parts = self.parts.iter().filter(|part| part.kind == kind);
        parts.map(|part| part.path.clone()).collect()
    }

    /// Returns true if the older `SetWatches` request suffices. It cannot carry persistent watches.
    fn fits_legacy_set_watches(&self) -> bool {
        let is_persistent =
            |part: &Self| matches!(part.kind, OpKind::Persistent | OpKind::Recursive);
        !self.parts.iter().any(is_persistent)
    }

    pub(super) fn opcode(&self) -> OpCode {
        match self.kind {
            OpKind::Get => OpCode::GetData,
            OpKind::Exists => OpCode::Exists,
            OpKind::Set => OpCode::SetData,
            OpKind::Create => match self.reaping {
                Some(Reaping::Container) => OpCode::CreateContainer,
                Some(Reaping::TtlMs(_)) => OpCode::CreateTtl,
                None if self.returns_stat => OpCode::Create2,
                None => OpCode::Create,
            },
            OpKind::GetAcl => OpCode::GetAcl,
            OpKind::SetAcl => OpCode::SetAcl,
            OpKind::Delete => OpCode::Delete,
            OpKind::Check => OpCode::Check,
            OpKind::Multi => OpCode::Multi,
            OpKind::Sync => OpCode::Sync,
            OpKind::Close => OpCode::CloseSession,
            OpKind::Children if self.returns_stat => OpCode::GetChildren2,
            OpKind::Children => OpCode::GetChildren,
            OpKind::Persistent | OpKind::Recursive => OpCode::AddWatch,
            OpKind::Rewatch if self.fits_legacy_set_watches() => OpCode::SetWatches,
            OpKind::Rewatch => OpCode::SetWatches2,
        }
    }

    /// Encodes the request body. `id` is the value to write.
    pub(super) fn encode(&self, id: u32, out: &mut Writer<'_>) {
        match self.kind {
            OpKind::Get | OpKind::Exists | OpKind::Children => PathWatchRequest {
                path: self.path.clone(),
                watch: self.watch,
            }
            .encode(out),
            OpKind::Sync | OpKind::GetAcl => OptPathRequest {
                path: Some(self.path.clone()),
            }
            .encode(out),
            OpKind::Close => {}
            OpKind::Persistent | OpKind::Recursive => AddWatchRequest {
                path: self.path.clone(),
                mode: i32::from(self.kind == OpKind::Recursive),
            }
            .encode(out),
            OpKind::Rewatch => self.encode_set_watches(out),
            OpKind::Multi => {
                for part in &self.parts {
                    MultiHeader {
                        kind: part.opcode().code(),
                        done: false,
                        err: -1,
                    }
                    .encode(out);
                    part.encode(id, out);
                }
                MultiHeader::END.encode(out);
            }
            OpKind::Set => SetDataRequest {
                path: self.path.clone(),
                data: Some(self.data(id)),
                version: self.expected,
            }
            .encode(out),
            OpKind::Delete | OpKind::Check => PathVersionRequest {
                path: self.path.clone(),
                version: self.expected,
            }
            .encode(out),
            OpKind::SetAcl => SetAclRequest {
                path: self.path.clone(),
                acl: self.acl.map(acl::entries),
                version: self.expected,
            }
            .encode(out),
            OpKind::Create => self.encode_create(id, out),
        }
    }

    fn data(&self, id: u32) -> Bytes {
        if self.is_on_tree {
            encode_tree_value(id)
        } else {
            encode_value(id)
        }
    }

    fn encode_create(&self, id: u32, out: &mut Writer<'_>) {
        // The flags are the numbers of ZooKeeper's `CreateMode`.
        let sequential = i32::from(self.sequential);
        let flags = match self.reaping {
            Some(Reaping::Container) => 4,
            Some(Reaping::TtlMs(_)) => 5 + sequential,
            None => i32::from(self.ephemeral) + 2 * sequential,
        };

        CreateRequest {
            path: self.path.clone(),
            data: Some(self.data(id)),
            acl: Some(self.acl.map_or_else(|| acl_of_write(id), acl::entries)),
            flags,
        }
        .encode(out);
        if let Some(Reaping::TtlMs(ttl_ms)) = self.reaping {
            out.long(ttl_ms.into());
        }
    }

    fn encode_set_watches(&self, out: &mut Writer<'_>) {
        let [data, exist, child] =
            [OpKind::Get, OpKind::Exists, OpKind::Children].map(|kind| self.watches(kind));
        let relative_zxid = self.relative_zxid;
        if self.fits_legacy_set_watches() {
            SetWatches {
                relative_zxid,
                data,
                exist,
                child,
            }
            .encode(out);
        } else {
            SetWatches2 {
                relative_zxid,
                data,
                exist,
                child,
                persistent: self.watches(OpKind::Persistent),
                recursive: self.watches(OpKind::Recursive),
            }
            .encode(out);
        }
    }

    /// Returns the history line for this request, without the response fields.
    pub(super) fn to_history_line(&self, id: u32) -> OpLine<'_> {
        let mut line = OpLine::new(self.kind);
        line.id = id;
        line.path = (!self.path.is_empty()).then_some(self.path.as_str());
        (line.watch, line.ephemeral, line.sequential) =
            (self.watch, self.ephemeral, self.sequential);
        line.expected = self.expected;
        line.rel = self.relative_zxid;
        if matches!(self.kind, OpKind::Set | OpKind::Create | OpKind::Multi) {
            line.value = id;
        }
        line.parts = self
            .parts
            .iter()
            .map(|part| PartLine {
                kind: part.kind,
                path: &part.path,
                expected: part.expected,
                version: -1,
            })
            .collect();
        line
    }

    /// Returns the details of the history line, without the response fields.
    pub(super) fn to_history_details(&self, identity: Identity) -> LineDetails {
        let parts = self.parts.iter().filter(|_| self.is_on_tree);
        let parts = parts.map(|part| ZnodeDetails {
            ephemeral: part.ephemeral,
            sequential: part.sequential,
            acl: part.acl,
            ..ZnodeDetails::default()
        });

        LineDetails {
            znode: ZnodeDetails {
                reaping: self.reaping,
                acl: self.acl,
                ..ZnodeDetails::default()
            },
            parts: parts.collect(),
            failed_part: None,
            identity: self.is_on_tree.then_some(identity),
        }
    }
}

/// Returns the ACL for the znode that the operation `id` creates. Every ACL grants everything to
/// everyone, but they differ, so that the servers keep adding to and removing from their ACL table.
fn acl_of_write(id: u32) -> Vec<Acl> {
    let mut acl = Acl::open();
    let mut redundant = acl[0].clone();
    redundant.perms &= id.cast_signed();
    if redundant.perms != 0 && redundant != acl[0] {
        acl.push(redundant);
    }
    acl
}

/// Returns znode data that encodes the id of the writing operation.
pub(super) fn encode_value(id: u32) -> Bytes {
    padded(id, DATA_LENGTH)
}

fn encode_tree_value(id: u32) -> Bytes {
    padded(id, TREE_DATA_LENGTHS[id as usize % TREE_DATA_LENGTHS.len()])
}

fn padded(id: u32, length: usize) -> Bytes {
    Bytes::from(format!("{id:.<length$}"))
}

/// Returns the id of the operation that wrote this data, or 0 if the workload did not write it.
pub(super) fn decode_value(data: Option<&[u8]>) -> u32 {
    let data = data.unwrap_or_default();
    let digits = data.iter().take_while(|byte| byte.is_ascii_digit()).count();
    std::str::from_utf8(&data[..digits])
        .ok()
        .and_then(|text| text.parse().ok())
        .filter(|id| encode_value(*id) == data || encode_tree_value(*id) == data)
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_through_znode_data() {
        for id in [1, 2, 4, 77, u32::MAX] {
            assert_eq!(decode_value(Some(&encode_tree_value(id))), id);
            assert_eq!(decode_value(Some(&encode_value(id))), id);
        }
        assert_eq!(
            (
                decode_value(None),
                decode_value(Some(b"hello")),
                decode_value(Some(b""))
            ),
            (0, 0, 0)
        );
    }
}
