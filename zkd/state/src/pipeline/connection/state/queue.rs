//! A connection's requests that have no response yet, in the order of their arrival.

use std::collections::VecDeque;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::TxnHeader;
use zkd_proto::time::Instant;

use crate::auth::{self, Ids};
use crate::pipeline::admission::budget::Charge;
use crate::pipeline::read::keeper::KeeperRead;

/// Queue of a connection's pending requests, with their total size.
pub(super) struct PendingQueue {
    requests: VecDeque<PendingRequest>,
    /// Total size in bytes of `requests`, with their identities.
    bytes: usize,
    /// Total size in bytes of the large ones among `requests`.
    large_bytes: usize,
    /// Body size in bytes above which a request is large (`largeRequestThreshold`). It must not
    /// change while requests are queued.
    pub(super) large_threshold: usize,
    /// Serial number for the next request that is sent to the leader, including internal `sync`
    /// requests.
    pub(super) next_serial: u64,
    /// Serial numbers of the `sync` requests in flight. They complete in this order.
    pub(super) syncs: VecDeque<u64>,
    /// Number of `requests` that wait for the leader.
    pub(super) submitted: usize,
    /// Size in bytes of the largest such request since there was none.
    pub(super) largest_write_bytes: usize,
    /// The charges of queued reads, each with the serial number of the request that follows it.
    pub(super) reservations: VecDeque<(u64, Charge)>,
}

impl PendingQueue {
    pub(super) fn new() -> Self {
        Self {
            requests: VecDeque::new(),
            bytes: 0,
            large_bytes: 0,
            large_threshold: usize::MAX,
            next_serial: 0,
            syncs: VecDeque::new(),
            submitted: 0,
            largest_write_bytes: 0,
            reservations: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn front(&self) -> Option<&PendingRequest> {
        self.requests.front()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PendingRequest> {
        self.requests.iter()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    pub(super) fn push_back(&mut self, request: PendingRequest) {
        self.add_bytes(&request);
        if request.serial_if_awaiting_leader().is_some() {
            self.submitted += 1;
            self.largest_write_bytes = self.largest_write_bytes.max(request.body_len());
        }
        self.requests.push_back(request);
    }

    /// Puts back the unprocessed rest of the read that was just removed.
    pub(super) fn push_front(&mut self, request: PendingRequest) {
        self.add_bytes(&request);
        self.requests.push_front(request);
    }

    pub(super) fn pop_front(&mut self) -> Option<PendingRequest> {
        let front = self.requests.pop_front()?;
        self.subtract_bytes(&front);
        if let Some(serial) = front.serial_if_awaiting_leader() {
            self.submitted -= 1;
            // Reads after the last write can wait for memory like any other.
            let is_last = self.submitted == 0;
            while self
                .reservations
                .pop_front_if(|it| is_last || it.0 <= serial)
                .is_some()
            {}
            if is_last {
                self.largest_write_bytes = 0;
            }
        }
        Some(front)
    }

    /// Removes the pings, and returns their number.
    pub(super) fn remove_pings(&mut self) -> usize {
        let is_ping = |request: &PendingRequest| {
            matches!(
                request,
                PendingRequest::Read {
                    op: OpCode::Ping,
                    ..
                }
            )
        };
        let (pings, others): (VecDeque<_>, _) = std::mem::take(&mut self.requests)
            .into_iter()
            .partition(is_ping);
        self.requests = others;

        for ping in &pings {
            self.subtract_bytes(ping);
        }
        pings.len()
    }

    /// Frees the capacity that an earlier burst of requests has left.
    pub(super) fn shrink_if_empty(&mut self) {
        if self.is_empty() {
            self.requests.shrink_to_fit();
            self.reservations.shrink_to_fit();
        }
    }

    /// Drops all requests. `syncs` stays, because those requests are still in flight.
    pub(super) fn clear(&mut self) {
        self.requests.clear();
        self.reservations.clear();
        self.submitted = 0;
        self.bytes = 0;
        self.large_bytes = 0;
    }

    /// Allocates the serial number of a request that is sent to the leader.
    pub(super) fn take_serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial - 1
    }

    fn add_bytes(&mut self, request: &PendingRequest) {
        let bytes = request.body_len();
        self.bytes += bytes + request.identity_bytes();
        if bytes > self.large_threshold {
            self.large_bytes += bytes;
        }
    }

    #[inline]
    fn subtract_bytes(&mut self, request: &PendingRequest) {
        let bytes = request.body_len();
        self.bytes -= bytes + request.identity_bytes();
        if bytes > self.large_threshold {
            self.large_bytes -= bytes;
        }
    }
}

/// Request whose response has not been encoded yet.
pub(crate) enum PendingRequest {
    /// The internal `sync` request after a reconnect. It leaves the queue once no write of the
    /// session's earlier connections can take effect any more.
    Attaching { serial: u64 },
    /// A write or `sync` request that waits for the leader.
    AwaitingLeader {
        serial: u64,
        xid: Xid,
        op: OpCode,
        /// The request body, kept for resending and for the response to a `sync` request.
        request_body: Bytes,
        ids: Ids,
        /// The bytes that `ids` take in the request and in its transaction.
        identity_bytes: u32,
        received: Instant,
    },
    /// A read that waits for earlier requests, or for a turn.
    Read {
        xid: Xid,
        op: OpCode,
        body: Bytes,
        ids: Ids,
        received: Instant,
    },
    /// A read to which ClickHouse Keeper's extensions apply.
    KeeperRead(Box<KeeperRead>),
    /// A response that is already known and waits for earlier requests.
    Prepared {
        xid: Xid,
        op: i32,
        response: PreparedResponse,
    },
}

impl PendingRequest {
    /// Returns the serial number if the request waits for the leader.
    pub(super) fn serial_if_awaiting_leader(&self) -> Option<u64> {
        match self {
            Self::Attaching { serial } | Self::AwaitingLeader { serial, .. } => Some(*serial),
            Self::Read { .. } | Self::KeeperRead(_) | Self::Prepared { .. } => None,
        }
    }

    /// Returns the size in bytes of the request's identities. Each request may keep a set of its
    /// own in memory, and a learner sends a copy to the leader with each write.
    #[inline]
    fn identity_bytes(&self) -> usize {
        match self {
            Self::AwaitingLeader { identity_bytes, .. } => *identity_bytes as usize,
            Self::Read { ids, .. } => auth::identity_bytes(ids),
            Self::KeeperRead(read) => auth::identity_bytes(&read.ids),
            Self::Prepared { .. } | Self::Attaching { .. } => 0,
        }
    }

    /// Returns the size of the request body in bytes.
    fn body_len(&self) -> usize {
        match self {
            Self::AwaitingLeader { request_body, .. } => request_body.len(),
            Self::Read { body, .. } => body.len(),
            Self::KeeperRead(read) => read.body.len(),
            Self::Prepared { response, .. } => response.body.len(),
            Self::Attaching { .. } => 0,
        }
    }
}

/// Response that needs no access to the data tree, except possibly for its last zxid.
pub(crate) struct PreparedResponse {
    /// The zxid for the response header. `None` means the last processed zxid at the time of
    /// encoding.
    pub(crate) zxid: Option<Zxid>,
    pub(crate) err: ErrorCode,
    /// The response body: a SASL token or the results of a rejected multi. Otherwise empty.
    pub(crate) body: Bytes,
}

impl PreparedResponse {
    pub(crate) fn new(zxid: Option<Zxid>, err: ErrorCode) -> Self {
        Self {
            zxid,
            err,
            body: Bytes::new(),
        }
    }
}

/// Returns true if the transaction with `header` completes the request `front`.
///
/// A closeSession request matches any closeSession transaction, regardless of xid. A session closes
/// only once, and the transaction may come from its expiry instead.
pub(super) fn is_completed_by(front: Option<&PendingRequest>, header: &TxnHeader) -> bool {
    let Some(PendingRequest::AwaitingLeader { xid, op, .. }) = front else {
        return false;
    };
    match op {
        OpCode::Sync => false,
        OpCode::CloseSession => header.kind == op.code(),
        _ => *xid == header.cxid && header.kind != OpCode::CloseSession.code(),
    }
}
