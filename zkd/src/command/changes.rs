//! Splits a transaction into the changes that it makes to single znodes.

use zkd::ids::{SessionId, Zxid};
use zkd::jute::{DecodeError, Reader};
use zkd::record::data::Acl;
use zkd::record::opcode::OpCode;
use zkd::record::txn::Txn;
use zkd_state::tree::EphemeralKind;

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
        Self::new(ChangeKind::Delete, path)
    }

    /// Returns a change without data, ACL or versions.
    fn new(kind: ChangeKind, path: &'a str) -> Self {
        Self {
            kind,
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
        let mut change = match txn {
            Txn::Create(create) => Self {
                data: create.data.as_deref(),
                acl: create.acl.as_deref().unwrap_or_default(),
                parent_cversion: Some(create.parent_cversion),
                znode_kind: if create.ephemeral {
                    EphemeralKind::Ephemeral(SessionId::NONE)
                } else {
                    EphemeralKind::Persistent
                },
                ..Self::new(ChangeKind::Create, &create.path)
            },
            Txn::CreateTtl(create) => Self {
                data: create.data.as_deref(),
                acl: create.acl.as_deref().unwrap_or_default(),
                parent_cversion: Some(create.parent_cversion),
                znode_kind: EphemeralKind::Ttl(create.ttl),
                ..Self::new(ChangeKind::Create, &create.path)
            },
            Txn::CreateContainer(create) => Self {
                data: create.data.as_deref(),
                acl: create.acl.as_deref().unwrap_or_default(),
                parent_cversion: Some(create.parent_cversion),
                znode_kind: EphemeralKind::Container,
                ..Self::new(ChangeKind::Create, &create.path)
            },
            Txn::SetData(set) => Self {
                data: set.data.as_deref(),
                version: Some(set.version),
                ..Self::new(ChangeKind::SetData, &set.path)
            },
            Txn::SetAcl(set) => Self {
                acl: set.acl.as_deref().unwrap_or_default(),
                version: Some(set.version),
                ..Self::new(ChangeKind::SetAcl, &set.path)
            },
            Txn::Delete(delete) => Self::delete(&delete.path),
            _ => return None,
        };

        change.parent_cversion = change.parent_cversion.filter(|cversion| *cversion != -1);
        Some(change)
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
