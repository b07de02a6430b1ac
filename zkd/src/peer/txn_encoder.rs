//! Encodes transactions for the transaction log and the followers.
//!
//! Consecutive small transactions share one allocation. They are also freed in order, so a chunk
//! does not outlive its transactions for long.

use bytes::{Bytes, BytesMut};

use crate::jute::{Record, Writer};
use crate::record::txn::TxnRecord;
use crate::zab::Proposal;

/// Size in bytes of the allocation that small transactions share.
const CHUNK_BYTES: usize = 32 << 10;
/// A longer transaction gets its own allocation.
const SHARED_TXN_BYTES_MAX: usize = 2 << 10;

/// Encoder that turns transactions into proposals.
#[derive(Default)]
pub(super) struct TxnEncoder {
    scratch: Vec<u8>,
    /// The unused rest of the current chunk.
    chunk: BytesMut,
}

impl TxnEncoder {
    pub(super) fn encode(&mut self, record: &TxnRecord) -> Proposal {
        self.scratch.clear();
        record.encode(&mut Writer::new(&mut self.scratch));
        let txn = if self.scratch.len() > SHARED_TXN_BYTES_MAX {
            Bytes::from(std::mem::take(&mut self.scratch))
        } else {
            if self.chunk.capacity() < self.scratch.len() {
                self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
            }
            self.chunk.extend_from_slice(&self.scratch);
            self.chunk.split().freeze()
        };
        Proposal {
            zxid: record.header.zxid,
            txn,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{SessionId, Xid, Zxid};
    use crate::record::opcode::OpCode;
    use crate::record::txn::{SetDataTxn, Txn, TxnHeader};

    #[test]
    fn later_transactions_of_any_size_leave_earlier_ones_intact() {
        let records = (0..600_u16).map(|number| TxnRecord {
            header: TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid: Zxid(number.into()),
                time: 1,
                kind: OpCode::SetData.code(),
            },
            txn: Txn::SetData(SetDataTxn {
                path: "/a".to_owned(),
                data: Some(
                    number
                        .to_be_bytes()
                        .repeat(usize::from(number) * 37 % 1500)
                        .into(),
                ),
                version: 1,
            }),
            digest: None,
        });
        let mut encoder = TxnEncoder::default();
        let proposals: Vec<_> = records.clone().map(|it| encoder.encode(&it)).collect();
        for (record, proposal) in records.zip(proposals) {
            assert_eq!(proposal.zxid, record.header.zxid);
            assert_eq!(proposal.txn, record.to_vec());
        }
    }
}
