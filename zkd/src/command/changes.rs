//! Splits a transaction into the changes that it makes to single znodes.

use zkd::ids::{SessionId, Zxid};
use zkd::jute::{DecodeError, Reader};
use zkd::record::data::Acl;
use zkd::record::opcode::OpCode;
use zkd::record::txn::Txn;
use zkd::tree::EphemeralKind;

use super::CommandError;
use super::timeline::TimelineError;

/// What a change does to its znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Create,
    Delete,
    SetData,
    SetAcl,
}

/// One change to one znode.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) kind: ChangeKind,
    pub(super) path: &'a str,
    /// The new data of a `Create` or `SetData`.
    pub(super) data: Option<&'a [u8]>,
    /// The new ACL of a `Create` or `SetAcl`.
    pub(super) acl: &'a [Acl],
    /// The new version of a `SetData`, or the new ACL version of a `SetAcl`.
    pub(super) version: Option<i32>,
    /// For a `Create`, the number of children ever created under the parent, if the log has it.
    pub(super) parent_cversion: Option<i32>,
    /// The type of a created znode. The owner of an ephemeral is in the transaction's header.
    pub(super) znode_kind: EphemeralKind,
}

impl ChangeKind {
    /// Returns the name of the client operation.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Delete => "delete",
            Self::SetData => "setData",
            Self::SetAcl => "setACL",
        }
    }
}

impl<'a> Change<'a> {
    pub(super) fn delete(path: &'a str) -> Self {
        Self {
            kind: ChangeKind::Delete,
            path,
            data: None,
            acl: &[],
            version: None,
            parent_cversion: None,
            znode_kind: EphemeralKind::Persistent,
        }
    }

    /// Returns the change of a transaction that is neither a multi nor a closeSession.
    fn of_single(txn: &'a Txn) -> Option<Self> {
        use ChangeKind::{Create, SetAcl, SetData};
        use EphemeralKind::{Container, Ephemeral, Persistent, Ttl};
        let (kind, path, data, acl, version, znode_kind) = match txn {
            Txn::Create(t) if t.ephemeral => {
                let ephemeral = Ephemeral(SessionId::NONE);
                (Create, &t.path, &t.data, &t.acl, None, ephemeral)
            }
            Txn::Create(t) => (Create, &t.path, &t.data, &t.acl, None, Persistent),
            Txn::CreateTtl(t) => (Create, &t.path, &t.data, &t.acl, None, Ttl(t.ttl)),
            Txn::CreateContainer(t) => (Create, &t.path, &t.data, &t.acl, None, Container),
            Txn::SetData(t) => {
                let version = Some(t.version);
                (SetData, &t.path, &t.data, &None, version, Persistent)
            }
            Txn::SetAcl(t) => (SetAcl, &t.path, &None, &t.acl, Some(t.version), Persistent),
            Txn::Delete(t) => return Some(Self::delete(&t.path)),
            _ => return None,
        };

        let parent_cversion = match txn {
            Txn::Create(t) => Some(t.parent_cversion),
            Txn::CreateTtl(t) => Some(t.parent_cversion),
            Txn::CreateContainer(t) => Some(t.parent_cversion),
            _ => None,
        };

        Some(Self {
            kind,
            path,
            data: data.as_deref(),
            acl: acl.as_deref().unwrap_or_default(),
            version,
            parent_cversion: parent_cversion.filter(|cversion| *cversion != -1),
            znode_kind,
        })
    }
}

/// Returns true if the transaction records a rejected request, which changed nothing.
pub(super) fn is_rejected(txn: &Txn) -> bool {
    match txn {
        Txn::Error(_) => true,
        // The operations before the failed one keep their type.
        Txn::Multi(multi) => multi.ops.iter().any(|op| op.kind == OpCode::Error.code()),
        _ => false,
    }
}

/// Calls `visit` for each change that the transaction `zxid` lists, in order.
pub(super) fn for_each(
    txn: &Txn,
    zxid: Zxid,
    mut visit: impl FnMut(Change<'_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    match txn {
        _ if is_rejected(txn) => Ok(()),
        Txn::CloseSession(close) => {
            let mut paths = close.paths.iter().flatten();
            paths.try_for_each(|path| visit(Change::delete(path)))
        }
        Txn::Multi(multi) => multi.ops.iter().try_for_each(|op| {
            let body = op.data.as_ref();
            let single = body
                .ok_or(DecodeError::Null { what: "operation" })
                .and_then(|body| Txn::decode(op.kind, &mut Reader::shared(body)))
                .map_err(|source| TimelineError::Undecodable { zxid, source })?;
            Change::of_single(&single).map_or(Ok(()), &mut visit)
        }),
        single => Change::of_single(single).map_or(Ok(()), visit),
    }
}
