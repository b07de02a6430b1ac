//! The transaction that records to which server a session has moved.
//!
//! Only the leader knows which server owns each session, and that knowledge is lost when it fails.
//! A client may have left a server without closing its socket. If that stale connection were kept
//! for the next leader, it could resend an old write after the session's newer ones. With the moves
//! in the history, each server can determine whether its connection is the session's newest.
//!
//! A move is encoded as an error transaction, which changes nothing on any server, including Apache
//! ZooKeeper. Its cxid identifies the server and lies in a negative range that clients never use.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ServerId, SessionId, Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{ErrorTxn, Txn, TxnHeader, TxnRecord, TxnRecordRef, TxnRef};

/// Placeholder for server ids that are too large to encode. It matches no server.
const UNENCODABLE_SERVER_ID: i32 = 1 << 24;

/// Creates the transaction that records the move of `session` to the server `to`.
#[must_use]
pub fn session_move_txn(session: SessionId, to: ServerId, zxid: Zxid, wall_ms: i64) -> TxnRecord {
    let cxid = Xid(i32::MIN + encode_server_id(to).unwrap_or(UNENCODABLE_SERVER_ID));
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

/// Returns whether `record` moves its session to `server`, or `None` if it is not a session move.
#[must_use]
pub fn is_move_to(record: &TxnRecordRef<'_>, server: ServerId) -> Option<bool> {
    let cxid = record.header.cxid.0;
    let is_move = cxid <= i32::MIN + UNENCODABLE_SERVER_ID
        && matches!(&record.txn, TxnRef::Error(error) if error.code == ErrorCode::SessionMoved.code());
    is_move.then(|| encode_server_id(server) == Some(cxid - i32::MIN))
}

fn encode_server_id(server: ServerId) -> Option<i32> {
    i32::try_from(server.0)
        .ok()
        .filter(|id| (0..UNENCODABLE_SERVER_ID).contains(id))
}
