//! The slow-request log: writes each slow request to the server log, with where its time went.
//!
//! The pipeline reports a request's start and end. The times in between come from the write batch
//! of its transaction, so a request that is not slow needs no timestamps of its own.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use zkd_proto::event::ServerState;
use zkd_proto::ids::Zxid;
use zkd_proto::log;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;
use zkd_replication::peer::{Input, Ready};
use zkd_replication::zab::{BatchId, Write};
use zkd_state::metrics::Metrics;
use zkd_state::metrics::activity::{SlowRequest, operation_name};
use zkd_state::pipeline::Delivery;

/// Maximum number of batches whose times are kept. Beyond it, the oldest is dropped, and its
/// requests are logged with their total time only.
const BATCHES_MAX: usize = 1 << 16;

/// Times of the transactions that share one fsync on this server.
#[derive(Debug)]
struct BatchTimes {
    id: BatchId,
    zxids: RangeInclusive<Zxid>,
    /// When the transactions were proposed, or arrived as proposals.
    proposed: Instant,
    durable: Option<Instant>,
}

/// Parts of a request's latency, in ms. A part is `None` if it does not apply or is unknown.
#[derive(Debug, Default, PartialEq, Eq)]
struct Phases {
    /// Until the leader proposed the write, or until a queued read could run.
    queue_ms: Option<u64>,
    /// On a follower, until the write came back from the leader as a proposal.
    forward_ms: Option<u64>,
    /// From the proposal until this server's fsync, if that had finished before the commit.
    fsync_ms: Option<u64>,
    /// From the proposal until the commit. The fsyncs of all servers run during this time.
    quorum_ms: Option<u64>,
}

/// Writer of the slow-request log, with the times of the transactions that are not applied yet.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// In ascending order of ids and zxids.
    batches: VecDeque<BatchTimes>,
    /// The role in which `batches` were written.
    state: Option<ServerState>,
}

impl SlowLog {
    /// Records when the batches of `ready` are submitted. `state` is the peer's current role.
    pub(super) fn record_ready(&mut self, ready: &Ready, state: ServerState, now: Instant) {
        if self.state.replace(state) != Some(state) {
            self.batches.clear();
        }
        for batch in &ready.batches {
            let mut zxids = batch.write.iter().filter_map(|write| match write {
                Write::Txn(proposal) => Some(proposal.zxid),
                _ => None,
            });
            let Some(first) = zxids.next() else { continue };
            if self.batches.len() == BATCHES_MAX {
                self.batches.pop_front();
            }
            self.batches.push_back(BatchTimes {
                id: batch.batch_id,
                zxids: first..=zxids.next_back().unwrap_or(first),
                proposed: now,
                durable: None,
            });
        }
    }

    /// Records the end of an fsync, if `input` reports one.
    pub(super) fn record_input(&mut self, input: &Input, now: Instant) {
        if let Input::Wrote(id) = input {
            let written = self.batches.partition_point(|batch| batch.id <= *id);
            let newest_first = self.batches.range_mut(..written).rev();
            for batch in newest_first.take_while(|batch| batch.durable.is_none()) {
                batch.durable = Some(now);
            }
        }
    }

    /// Logs the slow requests since the last call, and drops the batches that `applied` completes.
    pub(super) fn flush(&mut self, metrics: &Metrics, applied: &[Delivery]) {
        if let Some(slow) = metrics.activity.take_slow() {
            slow.requests.iter().for_each(|request| self.log(request));
            if slow.omitted > 0 {
                // The field `peer` makes the message subject to the log's rate limit.
                log::warn!(peer = "several", "{} more slow requests", slow.omitted);
            }
        }
        let last_zxid = applied.iter().rev().find_map(|delivery| match delivery {
            Delivery::Txn(txn) => Some(txn.header.zxid),
            _ => None,
        });
        let is_applied = |batch: &mut BatchTimes| Some(*batch.zxids.end()) <= last_zxid;
        while self.batches.pop_front_if(is_applied).is_some() {}
    }

    fn log(&self, request: &SlowRequest) {
        let phases = self.phases(request);
        log::warn!(
            peer = %request.requester.address,
            session = %request.requester.session,
            operation = %operation_name(request.op),
            total_ms = request.completed.ms_since(request.received),
            queue_ms = phases.queue_ms,
            forward_ms = phases.forward_ms,
            fsync_ms = phases.fsync_ms,
            quorum_ms = phases.quorum_ms,
            path = request.path.as_deref(),
            "slow request"
        );
    }

    fn phases(&self, request: &SlowRequest) -> Phases {
        let mut phases = Phases::default();
        if !request.op.is_write() {
            let total_ms = request.completed.ms_since(request.received);
            phases.queue_ms =
                (request.was_queued && request.op != OpCode::Sync).then_some(total_ms);
            return phases;
        }

        let index = (self.batches).partition_point(|batch| *batch.zxids.end() < request.zxid);
        let batch = self.batches.get(index);
        let Some(batch) = batch.filter(|batch| batch.zxids.contains(&request.zxid)) else {
            return phases;
        };

        let until_proposal_ms = Some(batch.proposed.ms_since(request.received));
        let since_proposal_ms = Some(request.completed.ms_since(batch.proposed));
        match self.state {
            Some(ServerState::Standalone) => phases.queue_ms = until_proposal_ms,
            Some(ServerState::Leading) => {
                phases.queue_ms = until_proposal_ms;
                phases.quorum_ms = since_proposal_ms;
            }
            Some(ServerState::Following) => {
                phases.forward_ms = until_proposal_ms;
                phases.quorum_ms = since_proposal_ms;
            }
            // An observer receives a transaction only after its commit.
            _ => return phases,
        }
        phases.fsync_ms = batch.durable.map(|at| at.ms_since(batch.proposed));
        phases
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use zkd_proto::ids::SessionId;
    use zkd_replication::peer::WriteBatch;
    use zkd_replication::zab::Proposal;
    use zkd_state::metrics::activity::Requester;

    use super::*;

    /// Returns the queue, forward, fsync and quorum times of a request that arrives at 100 ms and
    /// completes at 1,000 ms. Zxid 1 is durable at 700 ms, and zxid 2 is not durable yet.
    fn phases(state: ServerState, op: OpCode, zxid: i64) -> [Option<u64>; 4] {
        let mut log = SlowLog::default();
        for (number, at) in [(1, 110), (2, 300)] {
            let mut ready = Ready::default();
            ready.batches.push(WriteBatch {
                write: vec![Write::Txn(Proposal {
                    zxid: Zxid(number),
                    txn: bytes::Bytes::new(),
                })],
                batch_id: BatchId(number.unsigned_abs()),
                send_after_write: Vec::new(),
            });
            log.record_ready(&ready, state, Instant(at));
        }
        log.record_input(&Input::Wrote(BatchId(1)), Instant(700));
        let found = log.phases(&SlowRequest {
            requester: Requester {
                address: Ipv4Addr::LOCALHOST.into(),
                session: SessionId(1),
            },
            op,
            path: None,
            zxid: Zxid(zxid),
            received: Instant(100),
            completed: Instant(1000),
            was_queued: true,
        });
        [
            found.queue_ms,
            found.forward_ms,
            found.fsync_ms,
            found.quorum_ms,
        ]
    }

    #[test]
    fn splits_the_latency_by_role_and_omits_what_is_unknown() {
        use OpCode::{GetData, SetData};
        use ServerState::{Following, Leading, Observing, Standalone};
        assert_eq!(
            phases(Standalone, SetData, 1),
            [Some(10), None, Some(590), None]
        );
        assert_eq!(
            phases(Leading, SetData, 1),
            [Some(10), None, Some(590), Some(890)]
        );
        assert_eq!(
            phases(Following, SetData, 2),
            [None, Some(200), None, Some(700)]
        );
        assert_eq!(phases(Leading, GetData, 1), [Some(900), None, None, None]);
        assert_eq!(phases(Leading, SetData, 3), [None; 4]);
        assert_eq!(phases(Observing, SetData, 1), [None; 4]);
    }
}
