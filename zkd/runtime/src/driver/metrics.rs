//! Records metrics from the peer's inputs and outputs: proposals, commits, their sizes and
//! latencies.
//!
//! This module only observes, and never affects the peer. Counterparts: the counters in `Leader`,
//! `Follower` and `CommitProcessor`.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;

use zkd_proto::event::{PeerEvent, ServerState, SyncMode};
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::{LearnerInfo, QuorumPacket, packet};
use zkd_proto::record::txn::TxnHeader;
use zkd_proto::time::Now;
use zkd_replication::peer::{Input, PacketSource, Ready};
use zkd_replication::zab::leader::Leader;
use zkd_replication::zab::{BatchId, Write};
use zkd_state::metrics::{AckLatencySampler, Metrics};
use zkd_state::pipeline::{Delivery, DriverSubmission};

use crate::os::clock;

/// Recorder of the metrics that derive from the peer's inputs and outputs.
#[derive(Debug)]
pub(crate) struct DriverMetrics {
    metrics: Arc<Metrics>,
    /// This leader's batches with uncommitted proposals: the last zxid, and the proposal time in
    /// microseconds.
    uncommitted_batch_times: VecDeque<(Zxid, u64)>,
    /// Sizes in bytes of the last, the smallest and the largest proposal of this epoch.
    last_min_max_proposal_bytes: Option<[u64; 3]>,
    /// Batches with transactions that are not yet durable.
    pending_batches: VecDeque<PendingBatch>,
    /// When the dispatch of the current proposals started, in microseconds.
    proposing_since_us: Option<u64>,
    /// Learners that this leader is synchronizing, with the synchronization mode.
    syncing: Vec<(i64, SyncMode)>,
    acks: AckLatencySampler,
    received: ReceivedPackets,
}

/// The leader's packets since the last `Ready`. They are added to the shared metrics together.
#[derive(Debug, Default)]
struct ReceivedPackets {
    proposals: u64,
    commits: u64,
    /// Latencies of the proposals, each with the number of consecutive proposals that had it.
    latencies_us: Vec<(u64, u64)>,
}

/// Batch that was submitted to storage and is not yet durable.
#[derive(Debug)]
struct PendingBatch {
    batch_id: BatchId,
    txns: u64,
    since_us: u64,
    /// On a follower, the timestamp of the batch's last transaction, by the leader's clock.
    txn_time_ms: Option<i64>,
}

/// Statistics of one connection's requests, taken when the driver dequeues them.
#[derive(Debug)]
pub(crate) struct DequeuedRequests {
    requests: u64,
    session_closes: u64,
    begin_us: u64,
}

impl DriverMetrics {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            metrics,
            uncommitted_batch_times: VecDeque::new(),
            last_min_max_proposal_bytes: None,
            pending_batches: VecDeque::new(),
            proposing_since_us: None,
            syncing: Vec::new(),
            acks: AckLatencySampler::default(),
            received: ReceivedPackets::default(),
        }
    }

    /// Returns the sizes in bytes of the last, the smallest and the largest proposal, if there was
    /// one.
    pub(crate) fn last_min_max_proposal_bytes(&self) -> Option<[u64; 3]> {
        self.last_min_max_proposal_bytes
    }

    /// Records the number of packets and requests that the event loop has processed as one batch.
    pub(crate) fn record_queue_size(&self, count: usize, state: ServerState) {
        if count == 0 {
            return;
        }
        let size = match state {
            ServerState::Following | ServerState::Observing => {
                &self.metrics.learner_request_processor_queue_size
            }
            _ => &self.metrics.prep_processor_queue_size,
        };
        size.record(count as u64);
    }

    /// Records the queueing time of requests that were submitted at `submitted_us`.
    pub(crate) fn record_queue_wait(
        &self,
        submitted_us: u64,
        submits: &[DriverSubmission],
    ) -> DequeuedRequests {
        let begin_us = clock::monotonic_us();
        let time = &self.metrics.prep_processor_queue_time_ms;
        time.record_us(begin_us.saturating_sub(submitted_us));
        let requests = submits.len() as u64;
        self.metrics.prep_processor_request_queued.add(requests);
        let is_close = |submit: &&DriverSubmission| matches!(submit, DriverSubmission::Request(request) if request.op == OpCode::CloseSession);
        DequeuedRequests {
            requests,
            session_closes: submits.iter().filter(is_close).count() as u64,
            begin_us,
        }
    }

    /// Records the time taken to turn the requests into transactions or reject them. Does nothing
    /// on a learner, which only forwards them.
    pub(crate) fn record_prepared(&self, dequeued: &DequeuedRequests, state: ServerState) {
        if matches!(state, ServerState::Leading | ServerState::Standalone) {
            let took_us = clock::monotonic_us().saturating_sub(dequeued.begin_us);
            let each_us = took_us / dequeued.requests.max(1);
            self.metrics.prep_process_time.record_us(each_us);
            if dequeued.session_closes > 0 {
                let time = &self.metrics.close_session_prep_time;
                time.record_us_repeated(each_us, dequeued.session_closes);
            }
        }
    }

    /// Records that the pending proposals have been passed to the learners and to storage.
    pub(crate) fn record_proposals_dispatched(&mut self) {
        if let Some(since_us) = self.proposing_since_us.take() {
            let took_us = clock::monotonic_us().saturating_sub(since_us);
            self.metrics.proposal_process_time.record_us(took_us);
        }
    }

    /// Records the time since `begin_us` that it took to apply committed transactions and respond.
    pub(crate) fn record_applied(&self, applied: &[Delivery], begin_us: u64) {
        let is_txn = |delivery: &&Delivery| matches!(delivery, Delivery::Txn(_));
        let txns = applied.iter().filter(is_txn).count() as u64;
        if txns == 0 {
            return;
        }
        let took_us = clock::monotonic_us().saturating_sub(begin_us);
        let metrics = &self.metrics;
        metrics.request_commit_queued.add(txns);
        metrics.commit_commit_proc_req_queued.record(txns);
        let batch = &metrics.write_batch_time_in_commit_processor;
        batch.record_us(took_us);
        metrics.commit_process_time.record_us(took_us / txns);
        let each = &metrics.write_final_proc_time_ms;
        each.record_us_repeated(took_us / txns, txns);
    }

    /// Records how many learner synchronizations are in progress when the leader starts one.
    pub(crate) fn record_learner_sync(&mut self, event: &PeerEvent, leader: &Leader) {
        let PeerEvent::Sync { learner, mode, .. } = event else {
            return;
        };
        let learners = leader.learners();
        self.syncing.retain(|(sid, _)| {
            let mut same = learners.iter();
            sid != learner && same.any(|learner| learner.sid.0 == *sid && !learner.synced)
        });
        self.syncing.push((*learner, *mode));
        let is_snap = |mode: &SyncMode| *mode == SyncMode::Snap;
        let alike = |(_, other): &&(i64, SyncMode)| is_snap(other) == is_snap(mode);
        let count = self.syncing.iter().filter(alike).count() as u64;
        let counted = if is_snap(mode) {
            &self.metrics.inflight_snap_count
        } else {
            &self.metrics.inflight_diff_count
        };
        counted.record(count);
    }

    /// Records a stall of the whole process.
    pub(crate) fn record_stall(&self, ms: u64) {
        self.metrics.jvm_pause_time_ms.record_us(ms * 1000);
    }

    /// Records an unrecoverable error.
    pub(crate) fn record_failure(&self) {
        self.metrics.unrecoverable_error_count.increment();
    }

    /// Records an input to the peer.
    #[inline]
    pub(crate) fn record_input(&mut self, input: &Input, now: Now) {
        match input {
            Input::Wrote(batch_id) => self.record_batch_durable(*batch_id, now),
            Input::LeaderPacket(link, packet) => {
                self.record_packet(PacketSource::Leader(*link), packet, now)
            }
            Input::LearnerPacket(link, packet) => {
                self.record_packet(PacketSource::Learner(*link), packet, now)
            }
            Input::LearnerClosed(link) => self.acks.remove_follower(*link),
            _ => {}
        }
    }

    /// Records a packet for the peer.
    #[inline]
    pub(crate) fn record_packet(&mut self, source: PacketSource, packet: &QuorumPacket, now: Now) {
        match source {
            PacketSource::Leader(_) => match packet.kind {
                packet::PROPOSAL => {
                    self.received.proposals += 1;
                    let data = packet.data.as_deref().unwrap_or_default();
                    if let Ok(header) = TxnHeader::decode(&mut Reader::new(data)) {
                        let took_us = us_since_txn_time(header.time, now);
                        match self.received.latencies_us.last_mut() {
                            Some((last_us, count)) if *last_us == took_us => *count += 1,
                            _ => self.received.latencies_us.push((took_us, 1)),
                        }
                    }
                }
                packet::COMMIT => self.received.commits += 1,
                _ => {}
            },
            PacketSource::Learner(link) => match packet.kind {
                packet::ACK => self.acks.record_ack(link, packet.zxid, clock::monotonic_us),
                // With another zxid, the packet reports closed connections.
                packet::REVALIDATE if packet.zxid == Zxid::NONE => {
                    self.metrics.revalidate_count.increment();
                }
                packet::FOLLOWERINFO => {
                    let data = packet.data.as_deref().unwrap_or_default();
                    if let Ok(info) = LearnerInfo::decode(&mut Reader::new(data)) {
                        self.acks.add_follower(link, info.sid, &self.metrics);
                    }
                }
                _ => {}
            },
        }
    }

    /// Records the batches and commits of a `Ready`. `state` is the peer's state after producing
    /// it.
    pub(crate) fn record_ready(&mut self, ready: &Ready, state: ServerState, now: Now) {
        for batch in &ready.batches {
            let txns = batch.write.iter();
            let txns = txns.filter(|write| matches!(write, Write::Txn(_))).count() as u64;
            if txns > 0 {
                self.record_batch_submitted(
                    batch.batch_id,
                    txns,
                    last_txn_time_ms(&batch.write, state),
                );
                if matches!(state, ServerState::Leading | ServerState::Standalone) {
                    self.metrics.outstanding_changes_queued.add(txns);
                    self.proposing_since_us = self.pending_batches.back().map(|last| last.since_us);
                }
            }
        }

        if state == ServerState::Leading {
            for batch in &ready.batches {
                self.record_proposals(&batch.write);
            }
        } else {
            self.uncommitted_batch_times.clear();
            self.last_min_max_proposal_bytes = None;
        }

        self.record_received_packets();
        self.record_commits(&ready.deliver, state, now);
    }

    fn record_received_packets(&mut self) {
        let (metrics, received) = (&self.metrics, &mut self.received);
        if received.proposals > 0 || received.commits > 0 {
            let (proposals, commits) = (take(&mut received.proposals), take(&mut received.commits));
            metrics.learner_proposal_received_count.add(proposals);
            metrics.learner_commit_received_count.add(commits);
        }
        for (took_us, count) in received.latencies_us.drain(..) {
            metrics.proposal_latency.record_us_repeated(took_us, count);
        }
    }

    fn record_proposals(&mut self, writes: &[Write]) {
        let now_us = clock::monotonic_us();
        let (mut count, mut last) = (0, None);
        for write in writes {
            if let Write::Txn(proposal) = write {
                (count, last) = (count + 1, Some(proposal.zxid));
                self.acks.record_proposal(proposal.zxid, now_us);
                self.record_proposal_size(proposal.txn.len() as u64);
            }
        }
        self.metrics.proposal_count.add(count);
        self.uncommitted_batch_times
            .extend(last.map(|zxid| (zxid, now_us)));
    }

    fn record_batch_submitted(&mut self, batch_id: BatchId, txns: u64, txn_time_ms: Option<i64>) {
        let waiting = self.pending_batches.iter().map(|batch| batch.txns).sum();
        self.metrics.sync_processor_queue_size.record(waiting);
        self.metrics.sync_processor_request_queued.add(txns);
        self.pending_batches.push_back(PendingBatch {
            batch_id,
            txns,
            since_us: clock::monotonic_us(),
            txn_time_ms,
        });
    }

    fn record_batch_durable(&mut self, batch_id: BatchId, now: Now) {
        let now_us = clock::monotonic_us();
        while let Some(batch) = self
            .pending_batches
            .pop_front_if(|batch| batch.batch_id <= batch_id)
        {
            let took_us = now_us.saturating_sub(batch.since_us);
            let time = &self.metrics.sync_processor_queue_and_flush_time_ms;
            time.record_us_repeated(took_us, batch.txns);
            if let Some(txn_time_ms) = batch.txn_time_ms {
                let time = &self.metrics.proposal_ack_creation_latency;
                time.record_us(us_since_txn_time(txn_time_ms, now));
            }
        }
    }

    fn record_proposal_size(&mut self, size: u64) {
        let [_, min, max] = self.last_min_max_proposal_bytes.unwrap_or([size; 3]);
        self.last_min_max_proposal_bytes = Some([size, min.min(size), max.max(size)]);
    }

    /// Records committed transactions. Consecutive ones with the same latency are recorded at once.
    fn record_commits(&mut self, deliveries: &[Delivery], state: ServerState, now: Now) {
        let metrics = &self.metrics;
        let headers = deliveries.iter().filter_map(|delivery| match delivery {
            Delivery::Txn(txn) => Some(&txn.header),
            _ => None,
        });
        let count = headers.clone().count() as u64;

        match state {
            _ if count == 0 => {}
            ServerState::Leading => {
                metrics.outstanding_changes_removed.add(count);
                metrics.commit_count.add(count);

                let batches = &mut self.uncommitted_batch_times;
                let proposed_us = headers.filter_map(|header| {
                    while batches
                        .pop_front_if(|(last, _)| *last < header.zxid)
                        .is_some()
                    {}
                    batches.front().map(|(_, at_us)| *at_us)
                });
                let now_us = clock::monotonic_us();
                for_each_run(proposed_us, |at_us, count| {
                    let took_us = now_us.saturating_sub(at_us);
                    metrics
                        .quorum_ack_latency
                        .record_us_repeated(took_us, count);
                });
            }
            ServerState::Following | ServerState::Observing => {
                // A commit is applied in the same step in which it arrives.
                let took_us = headers.map(|header| us_since_txn_time(header.time, now));
                for_each_run(took_us, |took_us, count| {
                    metrics
                        .propagation_latency
                        .record_us_repeated(took_us, count);
                    metrics
                        .commit_propagation_latency
                        .record_us_repeated(took_us, count);
                });
            }
            ServerState::Standalone => metrics.outstanding_changes_removed.add(count),
            ServerState::Looking => {}
        }
    }
}

/// Calls `record` with the value and the length of each run of equal values.
fn for_each_run(values: impl Iterator<Item = u64>, mut record: impl FnMut(u64, u64)) {
    let mut values = values.peekable();
    while let Some(value) = values.next() {
        let mut count = 1;
        while values.next_if_eq(&value).is_some() {
            count += 1;
        }
        record(value, count);
    }
}

/// Returns the timestamp of the last transaction in a follower's batch; `None` in other states.
fn last_txn_time_ms(writes: &[Write], state: ServerState) -> Option<i64> {
    let last = writes.iter().rev().find_map(|write| match write {
        Write::Txn(proposal) => Some(&proposal.txn),
        _ => None,
    });
    let txn = last.filter(|_| state == ServerState::Following)?;
    let header = TxnHeader::decode(&mut Reader::new(txn));
    header.ok().map(|header| header.time)
}

/// Returns the microseconds since a transaction's timestamp, or 0 if clock skew between the two
/// hosts puts the timestamp in the future.
fn us_since_txn_time(time_ms: i64, now: Now) -> u64 {
    u64::try_from(now.wall_ms.saturating_sub(time_ms)).map_or(0, |ms| ms.saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{LinkId, SessionId, Xid};
    use zkd_proto::record::txn::{ErrorTxn, Txn, TxnRecord};
    use zkd_proto::time::Instant;
    use zkd_replication::peer::WriteBatch;
    use zkd_replication::zab::Proposal;

    use super::*;

    const NOW: Now = Now {
        instant: Instant(0),
        wall_ms: 10,
    };

    /// Returns transactions 1 to 5, which are 10, 9, 9, 8 and 8 ms old.
    fn records() -> Vec<TxnRecord> {
        let record = |zxid| TxnRecord {
            header: TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid: Zxid(zxid),
                time: zxid / 2,
                kind: OpCode::Error.code(),
            },
            txn: Txn::Error(ErrorTxn { code: -5 }),
            digest: None,
        };
        (1..=5).map(record).collect()
    }

    fn committing(records: &[TxnRecord]) -> Ready {
        Ready {
            deliver: records
                .iter()
                .map(|record| Delivery::Txn(record.into()))
                .collect(),
            ..Ready::default()
        }
    }

    #[test]
    fn a_follower_counts_every_transaction_of_a_batch() {
        let metrics = Arc::new(Metrics::default());
        let mut recorder = DriverMetrics::new(Arc::clone(&metrics));
        for record in records() {
            for kind in [packet::PROPOSAL, packet::COMMIT] {
                let packet = QuorumPacket::with_payload(kind, record.header.zxid, record.to_vec());
                recorder.record_input(&Input::LeaderPacket(LinkId(1), packet), NOW);
            }
        }
        for ready in [committing(&records()), Ready::default()] {
            recorder.record_ready(&ready, ServerState::Following, NOW);
        }
        assert_eq!(metrics.learner_proposal_received_count.count(), 5);
        assert_eq!(metrics.learner_commit_received_count.count(), 5);
        for latency in [&metrics.proposal_latency, &metrics.propagation_latency] {
            let summary = latency.summary_ms();
            assert_eq!((summary.cnt, summary.sum), (5, 44));
        }
    }

    #[test]
    fn a_leader_counts_commits_that_split_its_batches() {
        let metrics = Arc::new(Metrics::default());
        let mut recorder = DriverMetrics::new(Arc::clone(&metrics));
        let records = records();
        for (batch, id) in records.chunks(3).zip(1..) {
            let write = batch.iter().map(|record| {
                Write::Txn(Proposal {
                    zxid: record.header.zxid,
                    txn: record.to_vec().into(),
                })
            });
            let mut ready = Ready::default();
            ready.batches.push(WriteBatch {
                write: write.collect(),
                batch_id: BatchId(id),
                send_after_write: Vec::new(),
            });
            recorder.record_ready(&ready, ServerState::Leading, NOW);
        }
        for committed in records.chunks(2) {
            recorder.record_ready(&committing(committed), ServerState::Leading, NOW);
        }
        assert_eq!(metrics.proposal_count.count(), 5);
        assert_eq!(metrics.commit_count.count(), 5);
        assert_eq!(metrics.quorum_ack_latency.summary_ms().cnt, 5);
        assert_eq!(recorder.uncommitted_batch_times.len(), 1);
    }
}
