//! The form in which a committed transaction waits to be applied.
//!
//! Decoded transactions that wait in a queue would each hold allocations, which defeats the
//! allocator's cache. The body is therefore decoded only as it is applied, and borrows from the
//! bytes.

use bytes::Bytes;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::txn::{TxnHeader, TxnRecord, TxnRecordRef};

/// Error from decoding a committed transaction. The server must stop, because it cannot apply the
/// later ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to decode transaction {zxid}: {cause}")]
pub struct TxnDecodeError {
    zxid: Zxid,
    cause: DecodeError,
}

/// Transaction of which only the header is decoded. Its body may be invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedTxn {
    /// The header with which `bytes` start.
    pub header: TxnHeader,
    /// The header, the body and the digest.
    pub bytes: Bytes,
}

impl EncodedTxn {
    /// Decodes the header of the transaction `zxid`.
    ///
    /// # Errors
    /// If `bytes` are too short for a header.
    #[inline]
    pub fn new(zxid: Zxid, bytes: Bytes) -> Result<Self, TxnDecodeError> {
        let header = TxnHeader::decode(&mut Reader::new(&bytes));
        let header = header.map_err(|cause| TxnDecodeError { zxid, cause })?;
        Ok(Self { header, bytes })
    }

    /// Decodes the whole transaction.
    ///
    /// # Errors
    /// If the body is invalid.
    #[inline]
    pub fn decode(&self) -> Result<TxnRecordRef<'_>, TxnDecodeError> {
        let zxid = self.header.zxid;
        TxnRecordRef::from_slice(&self.bytes).map_err(|cause| TxnDecodeError { zxid, cause })
    }
}

impl From<&TxnRecord> for EncodedTxn {
    fn from(record: &TxnRecord) -> Self {
        Self {
            header: record.header,
            bytes: record.to_vec().into(),
        }
    }
}
