//! The borrowed form of a transaction, which is the only one that is decoded and applied.
//!
//! An owned [`Txn`] is decoded by converting this form, and applied by viewing it as this form.
//! Decoding allocates only for the list of a multi's operations, the paths of a closeSession, an
//! ACL other than the open one, and invalid UTF-8.

use std::borrow::Cow;
use std::sync::LazyLock;

use bytes::Bytes;

use super::{
    CheckVersionTxn, CloseSessionTxn, CreateContainerTxn, CreateSessionTxn, CreateTtlTxn,
    CreateTxn, DIGEST_LEN, DeleteTxn, ErrorTxn, MultiOp, MultiTxn, SetAclTxn, SetDataTxn, Txn,
    TxnDigest, TxnHeader, TxnRecord,
};
use crate::jute::{DecodeError, Reader, Record};
use crate::record::data::Acl;
use crate::record::opcode::OpCode;

/// The encoding of [`Acl::open`], which most znodes have.
const ENCODED_OPEN_ACL: &[u8] = b"\0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone";
static OPEN_ACL: LazyLock<Vec<Acl>> = LazyLock::new(Acl::open);

/// Complete transaction that borrows from its encoding or from a [`TxnRecord`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnRecordRef<'a> {
    /// The transaction's origin, zxid, time and type.
    pub header: TxnHeader,
    /// The transaction's body.
    pub txn: TxnRef<'a>,
    /// The expected digest of the tree after this transaction, if the leader computes digests.
    pub digest: Option<TxnDigest>,
}

/// Body of a transaction that borrows from its encoding or from a [`Txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnRef<'a> {
    /// A create, create2, createTTL or createContainer.
    Create(CreateRef<'a>),
    /// A delete or deleteContainer.
    Delete {
        /// Path of the znode.
        path: Cow<'a, str>,
    },
    /// A setData or reconfig.
    SetData {
        /// Path of the znode.
        path: Cow<'a, str>,
        /// The data.
        data: Option<&'a [u8]>,
        /// The znode's new version, or -1 for a reconfiguration.
        version: i32,
    },
    /// A setACL.
    SetAcl {
        /// Path of the znode.
        path: Cow<'a, str>,
        /// The resolved ACL.
        acl: Option<Cow<'a, [Acl]>>,
        /// The znode's new aversion.
        version: i32,
    },
    /// A version check inside a multi.
    Check {
        /// Path of the znode.
        path: Cow<'a, str>,
        /// The checked version plus one.
        version: i32,
    },
    /// A createSession.
    CreateSession(CreateSessionTxn),
    /// A closeSession.
    CloseSession {
        /// The ephemerals to delete, as in [`CloseSessionTxn::paths`].
        paths: Option<Cow<'a, [String]>>,
    },
    /// A rejected request.
    Error(ErrorTxn),
    /// The operations of a multi, in order.
    Multi(Vec<MultiOpRef<'a>>),
}

/// Borrowed body of any transaction that creates a znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateRef<'a> {
    /// The full path, including any sequence number.
    pub path: Cow<'a, str>,
    /// The data.
    pub data: Option<&'a [u8]>,
    /// The resolved ACL.
    pub acl: Option<Cow<'a, [Acl]>>,
    /// The kind of the new znode.
    pub kind: CreatedKind,
    /// The parent's stored cversion after this create, or -1 in logs from before ZooKeeper 3.4.
    pub parent_cversion: i32,
}

/// Kind of znode that a transaction creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreatedKind {
    /// A znode that exists until a client deletes it.
    Persistent,
    /// An ephemeral of the session in the transaction's header.
    Ephemeral,
    /// A znode that the server deletes after its last child.
    Container,
    /// A znode with this time to live in ms.
    Ttl(i64),
}

/// Borrowed form of a [`MultiOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MultiOpRef<'a> {
    /// The operation's [`OpCode`] number, or -1 for an error in a failed multi.
    pub kind: i32,
    /// The operation's encoded body.
    pub data: Option<&'a [u8]>,
}

impl<'a> TxnRecordRef<'a> {
    /// Decodes a transaction without copying its path or data.
    ///
    /// # Errors
    /// If the header is incomplete, or [`TxnRef::decode`] fails.
    #[inline]
    pub fn from_slice(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        Self::decode(&mut Reader::new(bytes))
    }

    /// Decodes the header and the body. The remaining input is the digest. If it is too short for
    /// one, it is ignored, as in Apache's `SerializeUtils.deserializeTxn`.
    #[inline]
    pub(super) fn decode(from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let header = TxnHeader::decode(from)?;
        let txn = TxnRef::decode(header.kind, from)?;
        let digest = if from.rest().len() < DIGEST_LEN {
            from.take(from.rest().len(), "digest")?;
            None
        } else {
            Some(TxnDigest::decode(from)?)
        };
        Ok(Self {
            header,
            txn,
            digest,
        })
    }
}

impl<'a> TxnRef<'a> {
    /// Decodes the body of a transaction of type `kind`.
    ///
    /// # Errors
    /// If the type is unknown, the body is malformed, or a multi contains a multi.
    #[inline]
    pub fn decode(kind: i32, from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(match OpCode::from_code(kind) {
            Some(
                op @ (OpCode::Create
                | OpCode::Create2
                | OpCode::CreateTtl
                | OpCode::CreateContainer),
            ) => Self::Create(CreateRef::decode(op, from)?),
            Some(OpCode::Delete | OpCode::DeleteContainer) => Self::Delete {
                path: from.str("path")?,
            },
            Some(OpCode::SetData | OpCode::Reconfig) => Self::SetData {
                path: from.str("path")?,
                data: from.slice("data")?,
                version: from.int("version")?,
            },
            Some(OpCode::SetAcl) => Self::SetAcl {
                path: from.str("path")?,
                acl: decode_acl(from)?,
                version: from.int("version")?,
            },
            Some(OpCode::Check) => Self::Check {
                path: from.str("path")?,
                version: from.int("version")?,
            },
            Some(OpCode::CreateSession) => Self::CreateSession(CreateSessionTxn::decode(from)?),
            Some(OpCode::CloseSession) => Self::CloseSession {
                paths: decode_closed_paths(from)?.map(Cow::Owned),
            },
            Some(OpCode::Error) => Self::Error(ErrorTxn::decode(from)?),
            Some(OpCode::Multi) => Self::Multi(decode_multi(from)?),
            _ => {
                return Err(DecodeError::Value {
                    what: "txn type",
                    value: i64::from(kind),
                });
            }
        })
    }

    /// Converts to the owned form. `to_bytes` copies or shares each buffer.
    pub fn into_owned(self, to_bytes: impl Fn(&'a [u8]) -> Bytes) -> Txn {
        match self {
            Self::Create(create) => create.into_owned(to_bytes),
            Self::Delete { path } => Txn::Delete(DeleteTxn { path: path.into() }),
            Self::SetData {
                path,
                data,
                version,
            } => Txn::SetData(SetDataTxn {
                path: path.into(),
                data: data.map(to_bytes),
                version,
            }),
            Self::SetAcl { path, acl, version } => Txn::SetAcl(SetAclTxn {
                path: path.into(),
                acl: acl.map(Cow::into_owned),
                version,
            }),
            Self::Check { path, version } => Txn::Check(CheckVersionTxn {
                path: path.into(),
                version,
            }),
            Self::CreateSession(txn) => Txn::CreateSession(txn),
            Self::CloseSession { paths } => Txn::CloseSession(CloseSessionTxn {
                paths: paths.map(Cow::into_owned),
            }),
            Self::Error(txn) => Txn::Error(txn),
            Self::Multi(ops) => Txn::Multi(MultiTxn {
                ops: ops.iter().map(|op| op.into_owned(&to_bytes)).collect(),
            }),
        }
    }
}

impl<'a> CreateRef<'a> {
    #[inline]
    fn decode(op: OpCode, from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let path = from.str("path")?;
        let data = from.slice("data")?;
        let acl = decode_acl(from)?;

        let mut kind = match op {
            OpCode::CreateContainer => CreatedKind::Container,
            OpCode::CreateTtl => CreatedKind::Ttl(0),
            _ if from.bool("ephemeral")? => CreatedKind::Ephemeral,
            _ => CreatedKind::Persistent,
        };
        let parent_cversion = match kind {
            // Logs from before ZooKeeper 3.4 lack the field.
            CreatedKind::Persistent | CreatedKind::Ephemeral if from.is_empty() => -1,
            _ => from.int("parent_cversion")?,
        };
        if let CreatedKind::Ttl(ttl) = &mut kind {
            *ttl = from.long("ttl")?;
        }

        Ok(Self {
            path,
            data,
            acl,
            kind,
            parent_cversion,
        })
    }

    fn into_owned(self, to_bytes: impl Fn(&'a [u8]) -> Bytes) -> Txn {
        let path = self.path.into_owned();
        let data = self.data.map(to_bytes);
        let acl = self.acl.map(Cow::into_owned);
        let parent_cversion = self.parent_cversion;
        match self.kind {
            CreatedKind::Persistent | CreatedKind::Ephemeral => Txn::Create(CreateTxn {
                path,
                data,
                acl,
                ephemeral: self.kind == CreatedKind::Ephemeral,
                parent_cversion,
            }),
            CreatedKind::Container => Txn::CreateContainer(CreateContainerTxn {
                path,
                data,
                acl,
                parent_cversion,
            }),
            CreatedKind::Ttl(ttl) => Txn::CreateTtl(CreateTtlTxn {
                path,
                data,
                acl,
                parent_cversion,
                ttl,
            }),
        }
    }
}

impl<'a> MultiOpRef<'a> {
    pub(super) fn decode(from: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            kind: from.int("kind")?,
            data: from.slice("data")?,
        })
    }

    /// Decodes the operation's body.
    ///
    /// # Errors
    /// If the body is null, or [`TxnRef::decode`] fails.
    pub fn body(&self) -> Result<TxnRef<'a>, DecodeError> {
        let data = self.data.ok_or(DecodeError::Null { what: "operation" })?;
        TxnRef::decode(self.kind, &mut Reader::new(data))
    }

    pub(super) fn into_owned(self, to_bytes: impl Fn(&'a [u8]) -> Bytes) -> MultiOp {
        MultiOp {
            kind: self.kind,
            data: self.data.map(to_bytes),
        }
    }
}

#[inline]
fn decode_acl<'a>(from: &mut Reader<'a>) -> Result<Option<Cow<'a, [Acl]>>, DecodeError> {
    if from.rest().starts_with(ENCODED_OPEN_ACL) {
        from.take(ENCODED_OPEN_ACL.len(), "acl")?;
        return Ok(Some(Cow::Borrowed(&OPEN_ACL)));
    }
    Ok(from.vector("acl")?.map(Cow::Owned))
}

/// Decodes the body of a closeSession, which is absent if the input is empty or is just a digest.
///
/// A digest starts with version 2, which could be read as a count of 2 paths. Two valid paths do
/// not fit into the remaining 8 bytes, so there is no ambiguity.
fn decode_closed_paths(from: &mut Reader<'_>) -> Result<Option<Vec<String>>, DecodeError> {
    let rest = from.rest();
    if rest.is_empty() || (rest.len() == DIGEST_LEN && rest[..4] == [0, 0, 0, 2]) {
        return Ok(None);
    }
    from.vector("paths2Delete")
}

/// Decodes the operations of a multi. A negative count, such as that of null, means none.
fn decode_multi<'a>(from: &mut Reader<'a>) -> Result<Vec<MultiOpRef<'a>>, DecodeError> {
    let count = from.int("ops")?;
    let ops = (0..count).map(|_| MultiOpRef::decode(from));
    let ops = ops.collect::<Result<Vec<_>, _>>()?;

    // No server creates this, and code that descends into it could exhaust its stack.
    if ops.iter().any(|op| op.kind == OpCode::Multi.code()) {
        return Err(DecodeError::Invalid {
            what: "a multi inside a multi",
        });
    }
    Ok(ops)
}

impl TxnRecord {
    /// Returns the borrowed form of the transaction.
    #[must_use]
    #[inline]
    pub fn to_ref(&self) -> TxnRecordRef<'_> {
        TxnRecordRef {
            header: self.header,
            txn: self.txn.to_ref(),
            digest: self.digest,
        }
    }
}

impl Txn {
    /// Returns the borrowed form of the body.
    #[must_use]
    #[inline]
    pub fn to_ref(&self) -> TxnRef<'_> {
        match self {
            Self::Create(txn) => TxnRef::Create(CreateRef {
                path: Cow::from(&txn.path),
                data: txn.data.as_deref(),
                acl: txn.acl.as_ref().map(Cow::from),
                kind: if txn.ephemeral {
                    CreatedKind::Ephemeral
                } else {
                    CreatedKind::Persistent
                },
                parent_cversion: txn.parent_cversion,
            }),
            Self::CreateTtl(txn) => TxnRef::Create(CreateRef {
                path: Cow::from(&txn.path),
                data: txn.data.as_deref(),
                acl: txn.acl.as_ref().map(Cow::from),
                kind: CreatedKind::Ttl(txn.ttl),
                parent_cversion: txn.parent_cversion,
            }),
            Self::CreateContainer(txn) => TxnRef::Create(CreateRef {
                path: Cow::from(&txn.path),
                data: txn.data.as_deref(),
                acl: txn.acl.as_ref().map(Cow::from),
                kind: CreatedKind::Container,
                parent_cversion: txn.parent_cversion,
            }),
            Self::Delete(txn) => TxnRef::Delete {
                path: Cow::from(&txn.path),
            },
            Self::SetData(txn) => TxnRef::SetData {
                path: Cow::from(&txn.path),
                data: txn.data.as_deref(),
                version: txn.version,
            },
            Self::SetAcl(txn) => TxnRef::SetAcl {
                path: Cow::from(&txn.path),
                acl: txn.acl.as_ref().map(Cow::from),
                version: txn.version,
            },
            Self::Check(txn) => TxnRef::Check {
                path: Cow::from(&txn.path),
                version: txn.version,
            },
            Self::CreateSession(txn) => TxnRef::CreateSession(*txn),
            Self::CloseSession(txn) => TxnRef::CloseSession {
                paths: txn.paths.as_ref().map(Cow::from),
            },
            Self::Error(txn) => TxnRef::Error(*txn),
            Self::Multi(txn) => TxnRef::Multi(txn.ops.iter().map(MultiOp::to_ref).collect()),
        }
    }
}

impl MultiOp {
    fn to_ref(&self) -> MultiOpRef<'_> {
        MultiOpRef {
            kind: self.kind,
            data: self.data.as_deref(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{SessionId, Xid, Zxid};
    use crate::prng::Prng;

    fn random_record(prng: &mut Prng) -> TxnRecord {
        let path = Cow::from(*prng.pick(&["/a", "/a/b", "/\u{e4}"]));
        let data = *prng.pick(&[None, Some(&b""[..]), Some(b"data")]);
        let acls = [Acl::open(), vec![], vec![Acl::world(31), Acl::world(1)]];
        let acl = prng.one_in(2).then(|| prng.pick(&acls).clone().into());
        let version = prng.below(100) as i32;
        let create = |kind| {
            TxnRef::Create(CreateRef {
                path: path.clone(),
                data,
                acl: acl.clone(),
                kind,
                parent_cversion: version,
            })
        };
        let paths = prng.one_in(2).then(|| vec![path.to_string(); 2].into());
        let timeout_ms = version;
        let path = || path.clone();

        #[rustfmt::skip]
        let bodies = [
            (OpCode::Create, create(CreatedKind::Persistent)),
            (OpCode::Create2, create(CreatedKind::Ephemeral)),
            (OpCode::CreateContainer, create(CreatedKind::Container)),
            (OpCode::CreateTtl, create(CreatedKind::Ttl(7))),
            (OpCode::Delete, TxnRef::Delete { path: path() }),
            (OpCode::SetData, TxnRef::SetData { path: path(), data, version }),
            (OpCode::SetAcl, TxnRef::SetAcl { path: path(), acl: acl.clone(), version }),
            (OpCode::Check, TxnRef::Check { path: path(), version }),
            (OpCode::CreateSession, TxnRef::CreateSession(CreateSessionTxn { timeout_ms })),
            (OpCode::CloseSession, TxnRef::CloseSession { paths }),
            (OpCode::Error, TxnRef::Error(ErrorTxn { code: -101 })),
            (OpCode::Multi, TxnRef::Multi(vec![MultiOpRef { kind: 2, data }; 3])),
        ];
        let (op, body) = prng.pick(&bodies);
        let txn = body.clone().into_owned(Bytes::copy_from_slice);
        assert_eq!(txn.to_ref(), *body);

        TxnRecord {
            header: TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(2),
                zxid: Zxid(3),
                time: 4,
                kind: op.code(),
            },
            txn,
            digest: prng.one_in(2).then_some(TxnDigest {
                version: 2,
                tree_digest: 5,
            }),
        }
    }

    #[test]
    fn both_forms_decode_what_was_encoded_and_survive_corruption() {
        for seed in 0..2000 {
            let mut prng = Prng::new(seed);
            let record = random_record(&mut prng);
            let mut bytes = record.to_vec();
            assert_eq!(TxnRecordRef::from_slice(&bytes), Ok(record.to_ref()));
            assert_eq!(TxnRecord::from_bytes(&bytes.clone().into()), Ok(record));

            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] = *prng.pick(&[0, 1, 14, 0x7f, 0x80, 0xff]);
            bytes.truncate(prng.between(at as u64, 2 * bytes.len() as u64) as usize);
            let bytes = Bytes::from(bytes);
            let owned = TxnRecord::from_bytes(&bytes);
            let viewed = owned.as_ref().map(TxnRecord::to_ref).map_err(Clone::clone);
            assert_eq!(TxnRecordRef::from_slice(&bytes), viewed, "seed {seed}");
        }
    }

    #[test]
    fn a_create_with_the_open_acl_borrows_every_field() {
        let create = CreateTxn {
            path: "/a".to_owned(),
            data: None,
            acl: Some(Acl::open()),
            ephemeral: false,
            parent_cversion: 1,
        };
        let bytes = create.to_vec();
        let decoded = TxnRef::decode(OpCode::Create.code(), &mut Reader::new(&bytes));
        assert!(matches!(
            decoded,
            Ok(TxnRef::Create(CreateRef {
                path: Cow::Borrowed(_),
                acl: Some(Cow::Borrowed(_)),
                ..
            }))
        ));

        let before_3_4 = CreateTxn::from_slice(&bytes[..bytes.len() - 4]);
        assert_eq!(before_3_4.unwrap().parent_cversion, -1);
    }
}
