//! The standalone role: a server without replication. A transaction is committed once it is on the
//! local disk.
//!
//! A request can expand to a far larger transaction, for example through an `auth` entry in its
//! ACL. As on a leader, requests therefore wait while too many bytes are uncommitted.
//!
//! Apache counterpart: `ZooKeeperServer`.

use std::collections::VecDeque;

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{ConnId, Epoch, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_state::pipeline::{Delivery, EncodedTxn, Origin, Request};
use zkd_state::session::{Owner, SessionTracker};

use super::end_session::end_sessions_after_restore;
use super::txn_source::TxnSource;
use super::{Input, PeerCore, WriteBatch};
use crate::zab::{BatchId, History, Write};

/// State of a standalone server.
pub(super) struct Standalone {
    pub(super) source: TxnSource,
    last_zxid: Zxid,
    /// Requests that wait for the disk, oldest first, each with its batch id (`None` until it is
    /// submitted).
    requests_awaiting_disk: VecDeque<(Option<BatchId>, PendingRequest)>,
    /// The encoded transactions that have not been submitted.
    unsubmitted_writes: Vec<Write>,
    /// Total size in bytes of the transactions that wait for the disk.
    uncommitted_bytes: usize,
    /// Requests and reconnects that wait for `uncommitted_bytes` to fall, in arrival order.
    backlog: VecDeque<Input>,
}

enum PendingRequest {
    Txn(EncodedTxn),
    Sync(ConnId),
}

impl Standalone {
    pub(super) fn new(core: &mut PeerCore, history: History) -> Self {
        let mut source = TxnSource::new(core, 0);
        source.start(core);
        end_sessions_after_restore(core, &mut source.sessions, history.last_zxid);
        let (state, reason) = (ServerState::Standalone, "start".to_owned());
        core.out.events.push(PeerEvent::State { state, reason });
        core.start_serving(state, Epoch(0), history.last_zxid);
        Self {
            source,
            last_zxid: history.last_zxid,
            requests_awaiting_disk: VecDeque::new(),
            unsubmitted_writes: Vec::new(),
            uncommitted_bytes: 0,
            backlog: VecDeque::new(),
        }
    }

    pub(super) fn step(&mut self, core: &mut PeerCore, input: Input) {
        match input {
            Input::Wrote(batch_id) => self.on_batch_durable(core, batch_id),
            // The limit may have risen since the backlog began, and no request may overtake it.
            Input::Request(_) | Input::Revalidate { .. }
                if self.backlog.is_empty() && !self.is_congested(core) =>
            {
                self.process(core, input);
            }
            Input::Request(_) => self.backlog.push_back(input),
            Input::Revalidate {
                session,
                timeout_ms,
            } => {
                self.source
                    .sessions
                    .touch(session, timeout_ms, core.now.instant);
                self.backlog.push_back(input);
            }
            _ => {}
        }
    }

    /// Returns true if requests must wait for the disk.
    fn is_congested(&self, core: &PeerCore) -> bool {
        self.uncommitted_bytes > core.limits.unsettled_max
    }

    /// Processes a request or a reconnect.
    fn process(&mut self, core: &mut PeerCore, input: Input) {
        match input {
            Input::Request(request) => self.on_request(core, request),
            Input::Revalidate {
                session,
                timeout_ms,
            } => {
                let sessions = &mut self.source.sessions;
                let valid = sessions.reattach(session, timeout_ms, Owner::Local, core.now.instant);
                core.out
                    .deliver
                    .push(Delivery::Revalidated { session, valid });
                if valid {
                    let after = sessions.last_txn(session);
                    core.out.deliver.push(Delivery::Readable { session, after });
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_timeout(&mut self, core: &mut PeerCore) {
        for request in self.source.take_due_requests(core, apply_touches) {
            self.step(core, Input::Request(request));
        }
    }

    /// Turns a write into the next transaction. A `sync` request is queued after the pending
    /// writes, so that it completes only when they are applied.
    fn on_request(&mut self, core: &mut PeerCore, request: Request) {
        if request.op == OpCode::Sync {
            if let Origin::Local(conn) = request.origin {
                if self.requests_awaiting_disk.is_empty() {
                    core.out.deliver.push(Delivery::SyncDone(conn));
                } else {
                    self.requests_awaiting_disk
                        .push_back((None, PendingRequest::Sync(conn)));
                }
            }
            return;
        }
        let next_epoch = Zxid::new(self.last_zxid.epoch().next(), 1);
        self.last_zxid = self.last_zxid.next().unwrap_or(next_epoch);
        let record = self.source.prepare(core, &request, self.last_zxid);
        self.source
            .sessions
            .record_txn(request.session, self.last_zxid);

        let encoded = self.source.encoder.encode(&record);
        let txn = EncodedTxn {
            header: record.header,
            bytes: encoded.txn.clone(),
        };
        self.uncommitted_bytes += txn.bytes.len();
        self.unsubmitted_writes.push(Write::Txn(encoded));
        self.requests_awaiting_disk
            .push_back((None, PendingRequest::Txn(txn)));
    }

    /// Commits the requests of all batches up to `batch_id`, which are now durable.
    fn on_batch_durable(&mut self, core: &mut PeerCore, batch_id: BatchId) {
        let is_durable = |it: &mut (Option<BatchId>, _)| it.0.is_some_and(|id| id <= batch_id);
        while let Some((_, pending)) = self.requests_awaiting_disk.pop_front_if(is_durable) {
            match pending {
                PendingRequest::Txn(txn) => {
                    self.uncommitted_bytes -= txn.bytes.len();
                    self.source.deliver(core, txn);
                }
                PendingRequest::Sync(conn) => core.out.deliver.push(Delivery::SyncDone(conn)),
            }
        }

        while !self.is_congested(core)
            && let Some(input) = self.backlog.pop_front()
        {
            self.process(core, input);
        }
    }

    /// Submits all requests prepared since the last call as one write batch (group commit).
    pub(super) fn submit_prepared_batch(&mut self, core: &mut PeerCore) {
        self.source.on_applied(core.now.instant);
        let newest_first = self.requests_awaiting_disk.iter().rev();
        let unsubmitted = newest_first
            .take_while(|(batch_id, _)| batch_id.is_none())
            .count();
        if unsubmitted == 0 {
            return;
        }
        let batch_id = core.allocate_batch_id();
        let start = self.requests_awaiting_disk.len() - unsubmitted;
        for (slot, _) in self.requests_awaiting_disk.range_mut(start..) {
            *slot = Some(batch_id);
        }
        core.out.batches.push(WriteBatch {
            write: std::mem::take(&mut self.unsubmitted_writes),
            batch_id,
            send_after_write: Vec::new(),
        });
    }
}

/// Extends the sessions that were active. A standalone server has no leases to revoke.
fn apply_touches(core: &mut PeerCore, sessions: &mut SessionTracker) {
    core.server.touches().drain(|session, timeout_ms, at| {
        sessions.touch(session, timeout_ms, at);
    });
}
