//! Encodes responses and watch events directly into a connection's output buffer.
//!
//! Opening a frame writes its header, and closing it fills in the length. On an error, the body is
//! truncated and the error code is stored in the header. Only the buffer itself allocates.

use std::cmp::Ordering;

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::data::Stat;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{MultiHeader, xid};
use zkd_proto::record::txn::{TxnRecordRef, TxnRef};

use super::output::Output;
use crate::tree::{EventKind, TxnResult, TxnResultBody};

/// Size in bytes of the length prefix and the reply header.
pub(super) const HEADER_LEN: usize = 4 + 16;
/// The `KeeperState` in a watch event. A server always sends `SyncConnected`.
const STATE_CONNECTED: i32 = 3;

/// A frame being written at the end of a buffer.
#[derive(Debug)]
pub(super) struct OpenReplyFrame {
    start: usize,
}

impl OpenReplyFrame {
    /// Opens a frame with a successful reply header.
    pub(super) fn open(out: &mut Vec<u8>, xid: Xid, zxid: Zxid) -> Self {
        let start = out.len();
        // The length and a `ReplyHeader` with error 0, appended with one capacity check.
        let mut header = [0; HEADER_LEN];
        header[4..8].copy_from_slice(&xid.0.to_be_bytes());
        header[8..16].copy_from_slice(&zxid.0.to_be_bytes());
        out.extend_from_slice(&header);
        Self { start }
    }

    /// Closes the frame by filling in its length.
    pub(super) fn close(self, out: &mut [u8]) {
        let frame_len = out.len() - self.start;
        self.set_length(out, frame_len);
    }

    /// Closes a frame that may contain shared parts, with the result of its read.
    #[inline]
    pub(super) fn finish(self, out: &mut Output, result: Result<(), ErrorCode>) {
        match result {
            Ok(()) => {
                let frame_len = out.len_from(self.start);
                self.set_length(&mut out.bytes, frame_len);
            }
            Err(err) => {
                out.truncate(self.start + HEADER_LEN);
                self.fail(&mut out.bytes, err);
            }
        }
    }

    /// Removes the frame from `out`.
    pub(super) fn discard(self, out: &mut Output) {
        out.truncate(self.start);
    }

    #[inline]
    fn set_length(self, out: &mut [u8], frame_len: usize) {
        let length =
            u32::try_from(frame_len - 4).expect("a response is below the 4 GiB frame limit");
        out[self.start..self.start + 4].copy_from_slice(&length.to_be_bytes());
    }

    /// Discards the body and closes the frame with the error `err`.
    pub(super) fn fail(self, out: &mut Vec<u8>, err: ErrorCode) {
        out.truncate(self.start + HEADER_LEN);
        out[self.start + HEADER_LEN - 4..].copy_from_slice(&err.code().to_be_bytes());
        self.close(out);
    }

    /// Returns the number of body bytes written so far.
    pub(super) fn body_len(&self, out: &Output) -> usize {
        out.len_from(self.start) - HEADER_LEN
    }
}

/// Adds `bytes` to the length prefix of `frame`.
pub(super) fn lengthen_frame(frame: &mut [u8], bytes: usize) {
    let prefix = frame.first_chunk_mut().expect("a frame has a prefix");
    *prefix = (u32::from_be_bytes(*prefix) + bytes as u32).to_be_bytes();
}

/// Appends a response without a body.
pub(super) fn append_header_only_reply(out: &mut Vec<u8>, xid: Xid, zxid: Zxid, err: ErrorCode) {
    append_reply_with_body(out, xid, zxid, err, &[]);
}

/// Appends a response with the given body. A SASL response has a body even if `err` is an error.
pub(super) fn append_reply_with_body(
    out: &mut Vec<u8>,
    xid: Xid,
    zxid: Zxid,
    err: ErrorCode,
    body: &[u8],
) {
    let frame = OpenReplyFrame::open(out, xid, zxid);
    out[frame.start + HEADER_LEN - 4..].copy_from_slice(&err.code().to_be_bytes());
    out.extend_from_slice(body);
    frame.close(out);
}

/// Appends the response to a write whose transaction was applied.
pub(super) fn append_txn_reply(
    out: &mut Vec<u8>,
    xid: Xid,
    zxid: Zxid,
    op: OpCode,
    applied: &TxnResult,
) {
    let frame = OpenReplyFrame::open(out, xid, zxid);
    if op != OpCode::Multi && applied.err != ErrorCode::Ok {
        return frame.fail(out, applied.err);
    }
    write_body(&mut Writer::new(out), &applied.body);
    if op == OpCode::Multi && !matches!(applied.body, TxnResultBody::Multi(_)) {
        // The multi was rejected as a whole, so there are no per-operation results.
        return frame.fail(out, applied.err);
    }
    frame.close(out);
}

/// Appends the response to a `reconfig` request: the new configuration and the `Stat` of its znode.
pub(super) fn reconfig_reply(
    out: &mut Vec<u8>,
    xid: Xid,
    record: &TxnRecordRef<'_>,
    applied: &TxnResult,
) {
    let frame = OpenReplyFrame::open(out, xid, record.header.zxid);
    match (&record.txn, &applied.body) {
        (TxnRef::SetData { data, .. }, TxnResultBody::Stat(stat))
            if applied.err == ErrorCode::Ok =>
        {
            let mut out_body = Writer::new(out);
            out_body.buffer(*data);
            stat.encode(&mut out_body);
            frame.close(out);
        }
        _ => frame.fail(out, applied.err),
    }
}

fn write_body(out: &mut Writer<'_>, body: &TxnResultBody) {
    match body {
        TxnResultBody::None => {}
        TxnResultBody::Path(path) => out.string(path),
        TxnResultBody::PathStat(path, stat) => {
            out.string(path);
            stat.encode(out);
        }
        TxnResultBody::Stat(stat) => stat.encode(out),
        TxnResultBody::Multi(results) => {
            for (op, err, result) in results {
                multi_result(out, *op, *err, result);
            }
            MultiHeader::END.encode(out);
        }
    }
}

/// Appends one result of a multi. In a failed multi, every result is an error: 0 before the failed
/// operation, then its code, then -2.
pub(super) fn multi_result(
    out: &mut Writer<'_>,
    op: OpCode,
    err: ErrorCode,
    result: &TxnResultBody,
) {
    if op == OpCode::Error {
        return multi_error(out, err);
    }
    let kind = match result {
        TxnResultBody::PathStat(..) => OpCode::Create2,
        _ => op,
    };
    multi_header(out, kind);
    write_body(out, result);
}

/// Appends the header of a successful result of a multi or multiRead.
pub(super) fn multi_header(out: &mut Writer<'_>, kind: OpCode) {
    let header = MultiHeader {
        kind: kind.code(),
        done: false,
        err: 0,
    };
    header.encode(out);
}

/// Appends a failed result of a multi or multiRead.
pub(super) fn multi_error(out: &mut Writer<'_>, err: ErrorCode) {
    let header = MultiHeader {
        kind: OpCode::Error.code(),
        done: false,
        err: err.code(),
    };
    header.encode(out);
    out.int(err.code());
}

/// Returns the body of the response to a multi of `count` operations, of which the one at
/// `position` is rejected with `err`.
pub(super) fn failed_multi(count: usize, position: usize, err: ErrorCode) -> Vec<u8> {
    let mut body = Vec::new();
    let mut out = Writer::new(&mut body);
    for index in 0..count {
        let err = match index.cmp(&position) {
            Ordering::Less => ErrorCode::Ok,
            Ordering::Equal => err,
            Ordering::Greater => ErrorCode::RuntimeInconsistency,
        };
        multi_error(&mut out, err);
    }
    MultiHeader::END.encode(&mut out);
    body
}

/// Appends the header of a result in ClickHouse Keeper's form, which repeats the request's opcode.
pub(super) fn keeper_header(out: &mut Writer<'_>, code: i32, err: ErrorCode) {
    let header = MultiHeader {
        kind: code,
        done: false,
        err: err.code(),
    };
    header.encode(out);
}

/// Appends a watch event. `zxid` is that of the triggering transaction, as in Apache ZooKeeper
/// since 3.9, or -1 for an event that setWatches triggers.
pub(super) fn append_watch_event(out: &mut Vec<u8>, kind: EventKind, path: &str, zxid: Zxid) {
    let frame = OpenReplyFrame::open(out, xid::NOTIFICATION, zxid);
    let mut body = Writer::new(out);
    body.int(kind as i32);
    body.int(STATE_CONNECTED);
    body.string(path);
    frame.close(out);
}

/// Appends the connect response. Session 0 with timeout 0 means that the session has expired.
/// `read_only` must be `None` unless the connect request had that field.
pub(super) fn append_connect_response(
    out: &mut Vec<u8>,
    session: SessionId,
    timeout_ms: i32,
    password: &[u8; 16],
    read_only: Option<bool>,
) {
    let start = out.len();
    let mut body = Writer::new(out);
    body.int(if read_only.is_some() { 37 } else { 36 });
    body.int(0);
    body.int(timeout_ms);
    body.long(session.0);
    body.buffer(Some(password));
    if let Some(read_only) = read_only {
        body.bool(read_only);
    }
    debug_assert!(out.len() - start >= 40);
}

/// Appends a `Stat`.
pub(super) fn stat(out: &mut Writer<'_>, stat: &Stat) {
    stat.encode(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_len_excludes_header_and_earlier_frames() {
        let mut out = Output::default();
        out.bytes.extend([0; 100]);
        let frame = OpenReplyFrame::open(&mut out.bytes, Xid(1), Zxid(1));
        out.bytes.extend([0; 7]);
        assert_eq!(frame.body_len(&out), 7);
    }
}
