//! Converts between ClickHouse Keeper's writes and multis.
//!
//! Every write extension travels to the leader as a multi, also if the client sent it alone, and
//! becomes a multi transaction. A write without effect becomes a `check`, which Apache ZooKeeper
//! can read only inside a multi. Failover thus matches and resends these writes like any multi.
//!
//! The transaction does not show which operations the client sent. The server that holds the
//! request combines the two into the response.

use std::ops::Range;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::keeper::KeeperOp;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::MultiHeader;

use crate::pipeline::prep::{MultiPart, split_multi};
use crate::pipeline::reply::{self, OpenReplyFrame};
use crate::tree::{TxnResult, TxnResultBody};

/// How the client sent a write extension, which determines the layout of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteForm {
    /// As a request of its own.
    Alone,
    /// As an operation of a multi.
    InMulti,
}

/// Returns the body of a multi whose only operation is `op` with the request body `body`.
pub(in crate::pipeline) fn wrap_in_multi(op: KeeperOp, body: &[u8]) -> Bytes {
    let header = MultiHeader {
        kind: op.code(),
        done: false,
        err: -1,
    };
    [&header.to_vec()[..], body, &MultiHeader::END.to_vec()[..]]
        .concat()
        .into()
}

/// Returns each operation of a successful multi with the indexes of its operations in the
/// transaction. `RemoveRecursive` has any number of deletes and a final `check`; all others have
/// exactly one operation.
pub(in crate::pipeline) fn pair_with_results<'a>(
    parts: Vec<MultiPart<'a>>,
    results: &[(OpCode, ErrorCode, TxnResultBody)],
) -> impl Iterator<Item = (MultiPart<'a>, Range<usize>)> {
    let mut next = 0;
    parts.into_iter().map_while(move |part| {
        let start = next;
        if part.extension() == Some(KeeperOp::RemoveRecursive) {
            let rest = results[start..].iter();
            next += rest.take_while(|(op, ..)| *op == OpCode::Delete).count();
        }
        next += 1;
        (next <= results.len()).then_some((part, start..next))
    })
}

/// Appends the response to `multi`, a request body with write extensions, whose transaction was
/// applied.
pub(in crate::pipeline) fn write_response(
    out: &mut Vec<u8>,
    (xid, zxid): (Xid, Zxid),
    form: WriteForm,
    multi: &[u8],
    applied: &TxnResult,
) {
    if form == WriteForm::Alone && applied.err != ErrorCode::Ok {
        return reply::append_header_only_reply(out, xid, zxid, applied.err);
    }
    let results = match &applied.body {
        TxnResultBody::Multi(results) if !matches!(results[..], [(OpCode::Error, ..), ..]) => {
            results
        }
        // The transaction of a failed multi has one operation for each that the client sent.
        _ => return reply::append_txn_reply(out, xid, zxid, OpCode::Multi, applied),
    };

    let parts = split_multi(multi).expect("the request was validated before it was submitted");
    let frame = OpenReplyFrame::open(out, xid, zxid);
    let mut body = Writer::new(out);
    for (part, indexes) in pair_with_results(parts, results) {
        let Some(extension) = part.extension() else {
            let (op, err, result) = &results[indexes.start];
            reply::multi_result(&mut body, *op, *err, result);
            continue;
        };
        if form == WriteForm::InMulti {
            reply::keeper_header(&mut body, part.code, ErrorCode::Ok);
        }
        if extension == KeeperOp::CreateIfNotExists {
            body.string(&part.path());
        }
    }

    if form == WriteForm::InMulti {
        MultiHeader::END.encode(&mut body);
    }
    frame.close(out);
}
