//! Dispatches the requests to which ClickHouse Keeper's extensions apply.
//!
//! All other requests take the standard path, and so does a write extension that the leader lacks.
//! It is rejected there, exactly as on a server without the extensions.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Xid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::log;
use zkd_proto::record::keeper::{self, KeeperOp};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::RequestHeader;

use super::{FrameProcessor, HEADER_LEN, take_frame_body};
use crate::pipeline::admission::budget::ALLOWANCE_BYTES;
use crate::pipeline::connection::state::{
    ConnectionState, PendingRequest, PreparedResponse, SessionScope,
};
use crate::pipeline::keeper::write::{WriteForm, wrap_in_multi};
use crate::pipeline::keeper::{KeeperExtensions, KeeperSupport};
use crate::pipeline::prep::{MultiPart, split_multi};
use crate::pipeline::read::keeper::KeeperRead;
use crate::pipeline::reply;

/// How a server with the extensions handles a request.
enum Route {
    Standard,
    Read,
    /// A write extension that was sent alone, and the length of its record.
    Write(KeeperOp, usize),
    /// A multi that contains a write extension.
    Multi,
    Reject(PreparedResponse),
}

impl FrameProcessor<'_, '_> {
    /// Removes the first frame from `input` and processes it, if the extensions apply to it.
    /// Otherwise returns false and leaves the frame in place.
    #[inline(never)]
    pub(super) fn dispatch_keeper(
        &mut self,
        extensions: &KeeperExtensions,
        state: &mut ConnectionState,
        input: &mut BytesMut,
        length: usize,
    ) -> bool {
        let header = RequestHeader::from_slice(&input[4..HEADER_LEN]);
        let RequestHeader { xid, kind: code } = header.expect("a frame has an xid and an opcode");
        if length > self.server.options().jute_max_buffer && code != OpCode::MultiRead.code() {
            self.reject_oversized(state, xid, code, &input[..4 + length]);
            input.advance(4 + length);
            return true;
        }

        if !self
            .read_ctx
            .auth
            .meets_enforced_schemes(&state.session.ids)
        {
            return false;
        }

        // The support changes only between two leaders, while no request is processed.
        let has_writes = extensions.support() == KeeperSupport::ReadsAndWrites;
        match route(code, &input[HEADER_LEN..4 + length], state) {
            Route::Standard => return false,
            Route::Write(..) | Route::Multi if !has_writes => return false,
            Route::Read => {
                let read = KeeperRead {
                    xid,
                    code,
                    body: take_frame_body(input, length),
                    ids: Arc::clone(&state.session.ids),
                    received: self.now.instant,
                    peer: self.peer,
                    response_bytes_max: self.server.keeper_response_bytes_max(),
                    virtual_znodes: extensions.znodes(has_writes),
                };
                self.read_as_keeper(state, read, has_writes);
            }
            Route::Write(op, record_len) => {
                let record = take_frame_body(input, length).slice(..record_len);
                if op != KeeperOp::CreateIfNotExists
                    || self.admit_keeper_write(state, xid, OpCode::Create, &record)
                {
                    state.expect_keeper_write(WriteForm::Alone);
                    self.submit(state, xid, OpCode::Multi, wrap_in_multi(op, &record));
                }
            }
            Route::Multi => {
                let multi = take_frame_body(input, length);
                if self.admit_keeper_write(state, xid, OpCode::Multi, &multi) {
                    state.expect_keeper_write(WriteForm::InMulti);
                    self.submit(state, xid, OpCode::Multi, multi);
                }
            }
            Route::Reject(response) => {
                self.send_or_queue_response(state, xid, code, response);
                input.advance(4 + length);
            }
        }
        true
    }

    /// Rejects the request in `frame`, which exceeds `jute.maxbuffer`. The connection stays open,
    /// because ClickHouse would lose its session and send the request again.
    #[cold]
    fn reject_oversized(&mut self, state: &mut ConnectionState, xid: Xid, code: i32, frame: &[u8]) {
        let length = frame.len() - 4;
        log::warn!(
            peer = %self.peer,
            "Len error: rejected a request of {length} bytes with BadArguments, because \
             jute.maxbuffer is {}; write less at once, or raise it on every server",
            self.server.options().jute_max_buffer
        );
        // ClickHouse reports an internal error if a failed multi has no failed operation.
        let parts = (code == OpCode::Multi.code()).then(|| split_multi(&frame[HEADER_LEN..]));
        let response = match parts {
            Some(Ok(parts)) if !parts.is_empty() => rejected_multi(parts.len(), 0),
            _ => PreparedResponse::new(None, ErrorCode::BadArguments),
        };
        self.send_or_queue_response(state, xid, code, response);
    }

    /// Returns true if the multi in `body` contains a costly RemoveRecursive. Several of those in a
    /// row would keep the leader from sending heartbeats.
    #[inline(never)]
    pub(super) fn removes_large_subtree(&self, state: &ConnectionState, body: &[u8]) -> bool {
        let op = KeeperOp::RemoveRecursive;
        let parts = split_multi(body).unwrap_or_default().into_iter();
        let mut removals = parts.filter(|part| part.extension() == Some(op));
        removals.any(|part| {
            self.read_ctx
                .measure(state.session.id, op.code(), part.body, ALLOWANCE_BYTES)
                .bytes
                > ALLOWANCE_BYTES
        })
    }

    fn admit_keeper_write(
        &mut self,
        state: &mut ConnectionState,
        xid: Xid,
        op: OpCode,
        record: &Bytes,
    ) -> bool {
        state.session.scope != SessionScope::Local
            || self.admit_local_session_write(state, xid, op, record)
    }

    /// Queues a read, and serves it at once if it is small and no earlier request is pending.
    fn read_as_keeper(&mut self, state: &mut ConnectionState, read: KeeperRead, has_writes: bool) {
        let is_multi_read = read.code == OpCode::MultiRead.code();
        let path = Reader::new(&read.body).str("path").unwrap_or_default();
        state.keeper.has_read_flags |= read.code == OpCode::GetData.code()
            && [keeper::FEATURE_FLAGS, keeper::API_VERSION].contains(&&*path);
        // Any operation of a multiRead may read the flags.
        state.keeper.relies_on_writes |= has_writes && (is_multi_read || keeper::is_virtual(&path));
        drop(path);
        let is_idle = state.has_no_pending_requests();
        state.push(PendingRequest::KeeperRead(Box::new(read)));
        if is_idle {
            state.respond_ready(&self.read_ctx, self.now.instant, &mut self.stats);
            state.flow.has_deferred_read = state.has_ready_response();
        }
        if !state.has_no_pending_requests() {
            self.record_queue_len(state);
        }
    }
}

fn route(code: i32, body: &[u8], state: &ConnectionState) -> Route {
    let reject = |err| Route::Reject(PreparedResponse::new(None, err));
    let has_virtual_path = || {
        let path = Reader::new(body).str("path");
        path.is_ok_and(|path| keeper::is_virtual(&path))
    };

    match KeeperOp::from_code(code) {
        None => {}
        Some(op) if !op.is_write() => return Route::Read,
        Some(_) if state.session.read_only => return reject(ErrorCode::NotReadOnly),
        Some(_) if has_virtual_path() => return reject(ErrorCode::BadArguments),
        Some(op) => {
            // Trailing bytes are ignored, and must not become further operations of the multi.
            return match MultiPart::decode(code, &mut Reader::new(body)) {
                Ok(part) => Route::Write(op, part.body.len()),
                Err(_) => reject(ErrorCode::MarshallingError),
            };
        }
    }

    match OpCode::from_code(code) {
        Some(OpCode::MultiRead) if state.keeper.has_read_flags => Route::Read,
        Some(OpCode::Multi) if !state.session.read_only => route_multi(body),
        Some(
            OpCode::Exists
            | OpCode::GetData
            | OpCode::GetAcl
            | OpCode::GetChildren
            | OpCode::GetChildren2
            | OpCode::GetAllChildrenNumber,
        ) if has_virtual_path() => Route::Read,
        Some(
            OpCode::Create
            | OpCode::Create2
            | OpCode::CreateContainer
            | OpCode::CreateTtl
            | OpCode::Delete
            | OpCode::SetData
            | OpCode::SetAcl,
        ) if has_virtual_path() => reject(ErrorCode::BadArguments),
        _ => Route::Standard,
    }
}

/// Returns the response to a multi of `count` operations whose operation at `position` is invalid.
fn rejected_multi(count: usize, position: usize) -> PreparedResponse {
    let mut response = PreparedResponse::new(None, ErrorCode::Ok);
    response.body = reply::failed_multi(count, position, ErrorCode::BadArguments).into();
    response
}

fn route_multi(body: &[u8]) -> Route {
    let Ok(parts) = split_multi(body) else {
        return Route::Standard;
    };
    let is_virtual = |part: &MultiPart<'_>| keeper::is_virtual(&part.path());
    if let Some(position) = parts.iter().position(is_virtual) {
        Route::Reject(rejected_multi(parts.len(), position))
    } else if parts.iter().any(|part| part.extension().is_some()) {
        Route::Multi
    } else {
        Route::Standard
    }
}
