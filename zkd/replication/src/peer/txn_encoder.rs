//! Encodes transactions for the transaction log and the followers.

use zkd_proto::jute::Record;
use zkd_proto::record::txn::TxnRecord;

use super::chunk_encoder::ChunkEncoder;
use crate::zab::Proposal;

/// Encoder that turns transactions into proposals.
#[derive(Default)]
pub(super) struct TxnEncoder(ChunkEncoder);

impl TxnEncoder {
    pub(super) fn encode(&mut self, record: &TxnRecord) -> Proposal {
        Proposal {
            zxid: record.header.zxid,
            txn: self.0.encode(|out| record.encode(out)),
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{SessionId, Xid, Zxid};
    use zkd_proto::record::opcode::OpCode;
    use zkd_proto::record::txn::{SetDataTxn, Txn, TxnHeader};

    use super::*;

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
