//! Module `txn` of `zookeeper.jute`: the transactions that are proposed, logged and applied.
//!
//! On the wire and on disk, a transaction is a [`TxnHeader`], a body that depends on its type, and
//! an optional [`TxnDigest`]. Transactions carry absolute results (versions, times, generated
//! names), so applying one twice gives the same tree.

mod borrowed;

pub use borrowed::{CreateRef, CreatedKind, MultiOpRef, TxnRecordRef, TxnRef};
use bytes::Bytes;

use super::data::Acl;
use super::opcode::OpCode;
use super::record;
use crate::ids::{SessionId, Xid, Zxid};
use crate::jute::{DecodeError, Field, Reader, Record, Writer};

/// Maximum size in bytes of a transaction that is accepted from a leader.
///
/// It is far above `PrepOptions::txn_max`, the limit for zkd's own proposals. Other
/// implementations do propose transactions longer than `jute.maxbuffer` plus `extrasize`, for
/// example to close a session with 60,000 ephemerals. A follower that rejected one would receive it
/// again after every election.
pub const TXN_LEN_MAX: usize = 64 << 20;

record! {
    /// Header of a transaction: its origin, zxid, time and type (32 bytes encoded).
    #[derive(Copy)]
    pub struct TxnHeader {
        /// The session that sent the request, or 0 for deletions by the server.
        pub client_id: SessionId,
        /// The client's xid, or 0 if a server created the request.
        pub cxid: Xid,
        /// The transaction's id, which defines its position in the total order.
        pub zxid: Zxid,
        /// The leader's wall-clock time, in ms since the Unix epoch.
        pub time: i64,
        /// An [`OpCode`] number.
        pub kind: i32,
    }

    /// Body of [`OpCode::CreateSession`].
    #[derive(Copy)]
    pub struct CreateSessionTxn {
        /// The negotiated timeout in ms.
        pub timeout_ms: i32,
    }

    /// Body of [`OpCode::Error`].
    #[derive(Copy)]
    pub struct ErrorTxn {
        /// An [`crate::error::ErrorCode`] number.
        pub code: i32,
    }

    /// Expected digest of the data tree after a transaction.
    #[derive(Copy)]
    pub struct TxnDigest {
        /// Version of the digest algorithm, currently 2.
        pub version: i32,
        /// The sum of the digests of all znodes.
        pub tree_digest: i64,
    }
}

/// Declares the owned body in a variant of [`Txn`], which is named after its [`OpCode`]. The body
/// is encoded as its fields in order, and decoded by [`TxnRef::decode`].
macro_rules! owned_body {
    ($($(#[$meta:meta])* pub struct $name:ident in $variant:ident {
        $($(#[$fmeta:meta])* pub $field:ident: $type:ty,)*
    })+) => {
        $(
            $(#[$meta])*
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub struct $name {
                $($(#[$fmeta])* pub $field: $type,)*
            }

            impl Record for $name {
                fn encode(&self, out: &mut Writer<'_>) {
                    $(self.$field.put(out);)*
                }

                fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                    match Txn::decode(OpCode::$variant.code(), from)? {
                        Txn::$variant(body) => Ok(body),
                        _ => unreachable!("the type determines the variant"),
                    }
                }
            }
        )+
    };
}

owned_body! {
    /// Body of [`OpCode::Create`] and [`OpCode::Create2`].
    pub struct CreateTxn in Create {
        /// The full path, including any sequence number.
        pub path: String,
        /// The data.
        pub data: Option<Bytes>,
        /// The resolved ACL.
        pub acl: Option<Vec<Acl>>,
        /// Whether the znode is an ephemeral of the session in the transaction's header.
        pub ephemeral: bool,
        /// The parent's stored cversion after this create, or -1 in logs from before ZooKeeper 3.4,
        /// which lack the field.
        pub parent_cversion: i32,
    }

    /// Body of [`OpCode::CreateTtl`].
    pub struct CreateTtlTxn in CreateTtl {
        /// The full path, including any sequence number.
        pub path: String,
        /// The data.
        pub data: Option<Bytes>,
        /// The resolved ACL.
        pub acl: Option<Vec<Acl>>,
        /// The parent's stored cversion after this create.
        pub parent_cversion: i32,
        /// Time to live in ms.
        pub ttl: i64,
    }

    /// Body of [`OpCode::CreateContainer`].
    pub struct CreateContainerTxn in CreateContainer {
        /// The full path, including any sequence number.
        pub path: String,
        /// The data.
        pub data: Option<Bytes>,
        /// The resolved ACL.
        pub acl: Option<Vec<Acl>>,
        /// The parent's stored cversion after this create.
        pub parent_cversion: i32,
    }

    /// Body of [`OpCode::Delete`] and [`OpCode::DeleteContainer`].
    pub struct DeleteTxn in Delete {
        /// Path of the znode.
        pub path: String,
    }

    /// Body of [`OpCode::SetData`] and [`OpCode::Reconfig`].
    pub struct SetDataTxn in SetData {
        /// Path of the znode.
        pub path: String,
        /// The data.
        pub data: Option<Bytes>,
        /// The znode's new version, or -1 for a reconfiguration.
        pub version: i32,
    }

    /// Body of [`OpCode::SetAcl`].
    pub struct SetAclTxn in SetAcl {
        /// Path of the znode.
        pub path: String,
        /// The resolved ACL.
        pub acl: Option<Vec<Acl>>,
        /// The znode's new aversion.
        pub version: i32,
    }

    /// Body of [`OpCode::Check`], inside multis.
    pub struct CheckVersionTxn in Check {
        /// Path of the znode.
        pub path: String,
        /// The checked version plus one.
        pub version: i32,
    }

    /// Body of [`OpCode::Multi`].
    pub struct MultiTxn in Multi {
        /// The operations in order.
        pub ops: Vec<MultiOp>,
    }
}

/// One operation of a multi.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultiOp {
    /// The operation's [`OpCode`] number, or -1 for an error in a failed multi.
    pub kind: i32,
    /// The operation's encoded body. For type -1, only the first 4 bytes (the error code) are
    /// meaningful.
    pub data: Option<Bytes>,
}

impl Record for MultiOp {
    fn encode(&self, out: &mut Writer<'_>) {
        out.int(self.kind);
        out.buffer(self.data.as_deref());
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(MultiOpRef::decode(from)?.into_owned(|part| from.to_bytes(part)))
    }
}

/// Body of [`OpCode::CloseSession`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloseSessionTxn {
    /// The ephemerals to delete. `None` if the leader runs with `closeSessionTxn.enabled=false` or
    /// is older than ZooKeeper 3.6.
    pub paths: Option<Vec<String>>,
}

/// Body of a transaction, with one variant per record type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Txn {
    /// A create (type 1) or create2 (type 15).
    Create(CreateTxn),
    /// A createTTL (type 21).
    CreateTtl(CreateTtlTxn),
    /// A createContainer (type 19).
    CreateContainer(CreateContainerTxn),
    /// A delete (type 2) or deleteContainer (type 20).
    Delete(DeleteTxn),
    /// A setData (type 5) or reconfig (type 16).
    SetData(SetDataTxn),
    /// A setACL (type 7).
    SetAcl(SetAclTxn),
    /// A version check inside a multi (type 13).
    Check(CheckVersionTxn),
    /// A createSession (type -10).
    CreateSession(CreateSessionTxn),
    /// A closeSession (type -11).
    CloseSession(CloseSessionTxn),
    /// A rejected request (type -1).
    Error(ErrorTxn),
    /// A multi (type 14).
    Multi(MultiTxn),
}

impl Txn {
    /// Appends the encoded body. A closeSession without paths has an empty body.
    pub fn encode(&self, out: &mut Writer<'_>) {
        match self {
            Self::Create(t) => t.encode(out),
            Self::CreateTtl(t) => t.encode(out),
            Self::CreateContainer(t) => t.encode(out),
            Self::Delete(t) => t.encode(out),
            Self::SetData(t) => t.encode(out),
            Self::SetAcl(t) => t.encode(out),
            Self::Check(t) => t.encode(out),
            Self::CreateSession(t) => t.encode(out),
            Self::CloseSession(t) => {
                if let Some(paths) = &t.paths {
                    out.vector(Some(paths));
                }
            }
            Self::Error(t) => t.encode(out),
            Self::Multi(t) => t.encode(out),
        }
    }

    /// Decodes the body of a transaction of type `kind`.
    ///
    /// # Errors
    /// If the type is unknown, the body is malformed, or a multi contains a multi.
    pub fn decode(kind: i32, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(TxnRef::decode(kind, from)?.into_owned(|part| from.to_bytes(part)))
    }
}

/// Size in bytes of an encoded [`TxnDigest`].
const DIGEST_LEN: usize = 12;

/// Complete transaction: header, body and optional digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnRecord {
    /// The transaction's origin, zxid, time and type.
    pub header: TxnHeader,
    /// The transaction's body.
    pub txn: Txn,
    /// The expected digest of the tree after this transaction, if the leader computes digests.
    pub digest: Option<TxnDigest>,
}

impl Record for TxnRecord {
    fn encode(&self, out: &mut Writer<'_>) {
        self.header.encode(out);
        self.txn.encode(out);
        if let Some(digest) = &self.digest {
            digest.encode(out);
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let record = TxnRecordRef::decode(from)?;
        Ok(Self {
            header: record.header,
            txn: record.txn.into_owned(|part| from.to_bytes(part)),
            digest: record.digest,
        })
    }
}

impl TxnRecord {
    /// Decodes a transaction from a reference-counted buffer without copying its data.
    ///
    /// # Errors
    /// The same as for [`Record::decode`].
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        Self::decode(&mut Reader::shared(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first record of a log that Apache ZooKeeper 3.9.3 wrote: a createSession.
    #[test]
    fn create_session_as_apache_writes_it() {
        let mut raw = Vec::new();
        raw.extend(0x0100_0013_5726_0000_i64.to_be_bytes());
        raw.extend(0_i32.to_be_bytes());
        raw.extend(0x1_0000_0001_i64.to_be_bytes());
        raw.extend(0x0000_01a2_0113_cff4_i64.to_be_bytes());
        raw.extend((-10_i32).to_be_bytes());
        raw.extend(10_000_i32.to_be_bytes());
        raw.extend(2_i32.to_be_bytes());
        raw.extend(0x51c6_d660_i64.to_be_bytes());
        let record = TxnRecord::from_slice(&raw).unwrap();
        assert_eq!(
            record.txn,
            Txn::CreateSession(CreateSessionTxn { timeout_ms: 10_000 })
        );
        assert_eq!(
            record.digest,
            Some(TxnDigest {
                version: 2,
                tree_digest: 0x51c6_d660
            })
        );
        assert_eq!(record.to_vec(), raw);

        // Apache ZooKeeper reads a transaction with an incomplete digest as one without a digest.
        for missing in 1..=DIGEST_LEN {
            let short = TxnRecord::from_slice(&raw[..raw.len() - missing]).unwrap();
            assert_eq!((&short.txn, short.digest), (&record.txn, None));
        }
        assert!(TxnRecord::from_slice(&raw[..raw.len() - DIGEST_LEN - 1]).is_err());
    }
}
