//! The txn that says to which server a session has moved.
//!
//! A leader knows through whom each session talks, and takes that with it when it dies. A client may have left a server
//! without a FIN, so a connection that is kept for the next leader could bring a write of the session's past. With its moves
//! in the history, whoever has that knows whether its own connection is the session's newest.
//!
//! It is an error txn, which changes nothing on any server, Apache's included. Its cxid, which no client counts to, names
//! the server.

use crate::error::ErrorCode;
use crate::ids::{ServerId, SessionId, Xid, Zxid};
use crate::record::opcode::OpCode;
use crate::record::txn::{ErrorTxn, Txn, TxnHeader, TxnRecord};

/// Stands for every server whose id is not below it, and so for none of them.
const UNNAMED: i32 = 1 << 24;

/// The txn for `session` having moved `to` a server.
#[must_use]
pub fn record(session: SessionId, to: ServerId, zxid: Zxid, wall_ms: i64) -> TxnRecord {
    let cxid = Xid(i32::MIN + name(to).unwrap_or(UNNAMED));
    TxnRecord {
        header: TxnHeader {
            client_id: session,
            cxid,
            zxid,
            time: wall_ms,
            kind: OpCode::Error.code(),
        },
        txn: Txn::Error(ErrorTxn {
            code: ErrorCode::SessionMoved.code(),
        }),
        digest: None,
    }
}

/// Whether a move is to `server`; `None` if the txn is no move.
#[must_use]
pub fn is_to(record: &TxnRecord, server: ServerId) -> Option<bool> {
    let cxid = record.header.cxid.0;
    let is_move = cxid <= i32::MIN + UNNAMED
        && matches!(&record.txn, Txn::Error(error) if error.code == ErrorCode::SessionMoved.code());
    is_move.then(|| name(server) == Some(cxid - i32::MIN))
}

fn name(server: ServerId) -> Option<i32> {
    i32::try_from(server.0)
        .ok()
        .filter(|id| (0..UNNAMED).contains(id))
}
