//! Prepares a multi: several writes that succeed or fail together.
//!
//! All operations share one zxid and timestamp, and each sees the effects of those before it. If
//! one is rejected, the changes of the earlier ones are rolled back. The rejected operation becomes
//! an error with its code, and the later ones become errors with code -2 (`RuntimeInconsistency`).
//! The earlier ones keep their type in the transaction (docs/reference/protocol.md, "Multi").

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::MultiHeader;
use zkd_proto::record::txn::{ErrorTxn, MultiOp, MultiTxn, Txn};

use super::keeper::{MultiPosition, RecursiveDeletes};
use super::operation::Operation;
use super::{MALFORMED, Prep, RequestContext};

/// Decodes the operations of a multi, up to its terminating header.
pub(super) fn decode(from: &mut Reader<'_>) -> Result<Vec<Operation>, DecodeError> {
    let mut operations = Vec::new();
    loop {
        let header = MultiHeader::decode(from)?;
        if header.done {
            return Ok(operations);
        }
        operations.push(Operation::decode_in_multi(header.kind, from)?);
    }
}

impl Prep {
    pub(super) fn multi(
        &mut self,
        context: &mut RequestContext<'_>,
        operations: Vec<Operation>,
    ) -> Result<Txn, ErrorCode> {
        let is_extension = |operation: &Operation| matches!(operation, Operation::Keeper(_));
        if !self.options.keeper_extensions && operations.iter().any(is_extension) {
            return Err(MALFORMED);
        }

        let mut ops = Vec::with_capacity(operations.len());
        let mut deletes = RecursiveDeletes::default();
        let mut length = 0;
        let mut failed = false;
        let growth_before = self.growth_over_memory_limit;
        self.outstanding.begin_undo_log();

        for operation in operations {
            let result = match operation {
                _ if failed => Err(ErrorCode::RuntimeInconsistency),
                Operation::Keeper(write) => {
                    let position = MultiPosition {
                        index: ops.len(),
                        txn_bytes: length + deletes.txn_bytes,
                    };
                    self.prepare_keeper_write(context, *write, position, &mut deletes)
                }
                operation => self.prepare_operation(context, operation),
            };
            let op = match result {
                Ok((kind, txn)) => encode_multi_op(kind, &txn),
                Err(err) => {
                    failed = true;
                    let code = err.code();
                    encode_multi_op(OpCode::Error, &Txn::Error(ErrorTxn { code }))
                }
            };

            // An operation can grow by its resolved ACL and its sequence number, so a request that
            // fit into a frame may not fit into a transaction.
            length += OP_OVERHEAD + op.data.as_ref().map_or(0, Bytes::len);
            let delete_bytes = if failed { 0 } else { deletes.txn_bytes };
            if let Err(too_long) = self.remaining_txn_capacity(length + delete_bytes) {
                self.outstanding.roll_back();
                self.growth_over_memory_limit = growth_before;
                return Err(too_long);
            }
            ops.push(op);
        }

        if failed && !planted::is(Planted::MultiHalf) {
            self.outstanding.roll_back();
            self.growth_over_memory_limit = growth_before;
        } else {
            self.outstanding.discard_undo_log();
            ops = deletes.merge_into(ops);
        }
        Ok(Txn::Multi(MultiTxn { ops }))
    }
}

/// Size in bytes of an operation's type and length in a multi transaction.
pub(super) const OP_OVERHEAD: usize = 8;

pub(super) fn encode_multi_op(kind: OpCode, txn: &Txn) -> MultiOp {
    let mut data = Vec::new();
    txn.encode(&mut Writer::new(&mut data));
    MultiOp {
        kind: kind.code(),
        data: Some(data.into()),
    }
}
