//! What the server counts: plain structs of atomics, written from any thread without a lock.
//!
//! Law kept here: nothing is global; whoever counts is handed a [`Metrics`]. Names are Apache's own, so that
//! dashboards and scrapers find them. Times are recorded in microseconds and told in milliseconds, Apache's
//! unit, so that an average below a millisecond is still a number. Reads are not a snapshot: two values of
//! one reading may be a few events apart. Counterpart: `ServerMetrics` and `metrics.impl`.

mod acks;
mod event_meter;
mod instrument;
mod operations;

pub use acks::AckMeter;
pub use event_meter::EventMeter;
pub use instrument::{
    Counter, Distribution, Gauge, Histogram, Percentiles, Sizes, Summary, SummaryValue, Timing,
};
pub use operations::Operations;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::watch::EventKind;

/// The value of one metric at the moment it was read.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    /// A number that only grows.
    Counter(u64),
    /// A number that goes up and down.
    Gauge(i64),
    /// Many recorded numbers.
    Summary(SummaryValue),
    /// Many recorded numbers, with their distribution.
    Histogram(SummaryValue, Percentiles),
    /// The last, the smallest and the largest size, if there was one.
    Sizes(Option<[u64; 3]>),
}

/// Counters of Apache's for things that never happen here: there is no cache of answers, as with `maxResponseCacheSize=0` there,
/// and no part that only other settings bring. Dashboards and alerts ask for them all the same.
pub const NEVER_COUNTED: [&str; 9] = [
    "add_dead_watcher_stall_time",
    "dead_watchers_cleared",
    "dead_watchers_queued",
    "requests_not_forwarded_to_commit_processor",
    "response_packet_cache_hits",
    "response_packet_cache_misses",
    "response_packet_get_children_cache_hits",
    "response_packet_get_children_cache_misses",
    "skip_learner_request_to_next_processor_count",
];

/// Summaries of Apache's that stay empty for the same reason, as they do there in the default configuration; and whether they have
/// percentiles.
pub const NEVER_MEASURED: [(&str, bool); 4] = [
    ("dead_watchers_cleaner_latency", true),
    ("netty_queued_buffer_capacity", false),
    ("om_commit_process_time_ms", true),
    ("om_proposal_process_time_ms", true),
];

/// Summaries of Apache's that nobody measures here. Dashboards for Prometheus ask for them; there they have a sum and a count of
/// nothing, and no quantiles. Elsewhere a 0 would be taken for an answer.
pub const NOT_MEASURED: [&str; 16] = [
    "concurrent_request_processing_in_commit_processor",
    "learner_handler_qp_size",
    "learner_handler_qp_time_ms",
    "local_write_committed_time_ms",
    "pending_session_queue_size",
    "read_commit_proc_req_queued",
    "read_final_proc_time_ms",
    "read_per_namespace",
    "server_write_committed_time_ms",
    "session_queues_drained",
    "socket_closing_time",
    "startup_snap_load_time",
    "startup_txns_load_time",
    "time_waiting_empty_pool_in_commit_processor_read_ms",
    "write_commit_proc_req_queued",
    "write_per_namespace",
];

/// Metrics of Apache's that have the value of another one here: what follows the wait in its commit processor takes
/// microseconds.
pub const SAME: [(&str, &str); 3] = [
    ("readlatency", "read_commitproc_time_ms"),
    ("updatelatency", "write_commitproc_time_ms"),
    (
        "reads_issued_from_session_queue",
        "reads_after_write_in_session_queue",
    ),
];

/// The numbers behind a summary, and what they count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recorded {
    /// Anything but times.
    Sizes(Distribution),
    /// Microseconds, told without percentiles.
    Times(Distribution),
    /// Microseconds, told with percentiles.
    Latencies(Distribution),
}

impl Recorded {
    /// The numbers, whatever they are.
    #[must_use]
    pub fn distribution(&self) -> &Distribution {
        match self {
            Self::Sizes(all) | Self::Times(all) | Self::Latencies(all) => all,
        }
    }
}

/// What may know how its numbers are distributed.
trait Distributed {
    fn recorded(&self) -> Option<Recorded> {
        None
    }
}

impl Distributed for Counter {}
impl Distributed for Gauge {}
impl Distributed for Sizes {}

impl Distributed for Summary {
    fn recorded(&self) -> Option<Recorded> {
        Some(Recorded::Sizes(self.distribution()))
    }
}

impl Distributed for Timing {
    fn recorded(&self) -> Option<Recorded> {
        Some(Recorded::Times(self.distribution()))
    }
}

impl Distributed for Histogram {
    fn recorded(&self) -> Option<Recorded> {
        Some(Recorded::Latencies(self.distribution()))
    }
}

/// The other name of a metric, if it has one.
fn same(name: &str) -> Option<&'static str> {
    let pair = SAME.iter().find(|(known, _)| *known == name);
    pair.map(|(_, other)| *other)
}

/// The histograms of one metric, by the id of a follower. The lock is for whoever adds one or reads; who records has its own.
type ByFollower = Mutex<BTreeMap<i64, Arc<Histogram>>>;

impl Metrics {
    /// From a proposal to its acknowledgement by the follower `sid`, in ms.
    #[must_use]
    pub fn ack_latency(&self, sid: i64) -> Arc<Histogram> {
        Arc::clone(self.ack_latencies.lock().entry(sid).or_default())
    }

    /// Shows every metric that there is for each of several, with Apache's name and its key.
    pub fn visit_keyed(&self, mut see: impl FnMut(&'static str, i64, &Histogram)) {
        for (sid, latency) in &*self.ack_latencies.lock() {
            see("ack_latency", *sid, latency);
        }
    }

    /// So many connections are told that something happened at a znode.
    pub fn see_watch_event(&self, kind: EventKind, watchers: usize) {
        let told = match kind {
            EventKind::Created => &self.node_created_watch_count,
            EventKind::Deleted => &self.node_deleted_watch_count,
            EventKind::DataChanged => &self.node_changed_watch_count,
            EventKind::ChildrenChanged => &self.node_children_watch_count,
        };
        if watchers > 0 {
            told.record(watchers as u64);
        }
    }
}

macro_rules! metrics {
    ($($(#[doc = $doc:literal])+ $field:ident: $kind:ident = $name:literal,)+) => {
        /// Every metric of a server, shared by all its parts.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $doc])+ pub $field: $kind,)+
            /// Requests of clients, by what was asked.
            pub operations: Operations,
            ack_latencies: ByFollower,
        }

        impl Metrics {
            /// Shows every metric with Apache's name for it, in the order of declaration.
            pub fn visit(&self, mut see: impl FnMut(&'static str, Value)) {
                $({
                    let value = self.$field.value();
                    see($name, value);
                    if let Some(other) = same($name) {
                        see(other, value);
                    }
                })+
                self.operations.visit(see);
            }

            /// Shows the numbers behind each summary.
            pub fn visit_recorded(&self, mut see: impl FnMut(&'static str, Recorded)) {
                $(if let Some(recorded) = self.$field.recorded() {
                    if let Some(other) = same($name) {
                        see(other, recorded.clone());
                    }
                    see($name, recorded);
                })+
            }

            /// Starts every metric again from nothing, except gauges, which are what they are.
            pub fn reset(&self) {
                $(self.$field.reset();)+
                self.operations.reset();
                for latency in self.ack_latencies.lock().values() {
                    latency.reset();
                }
            }
        }
    };
}

metrics! {
    /// Elections this server took part in, in ms each.
    election_time: Timing = "election_time",
    /// Times this server went looking for a leader.
    looking_count: Counter = "looking_count",
    /// Txns proposed by this server as the leader.
    proposal_count: Counter = "proposal_count",
    /// Txns committed by this server as the leader.
    commit_count: Counter = "commit_count",
    /// Proposals received by this server as a learner.
    learner_proposal_received_count: Counter = "learner_proposal_received_count",
    /// Commits received by this server as a learner.
    learner_commit_received_count: Counter = "learner_commit_received_count",
    /// Learners brought up to date by a snapshot.
    snap_count: Counter = "snap_count",
    /// Learners brought up to date by the txns they lacked.
    diff_count: Counter = "diff_count",
    /// Synchronizations of this server as a learner, in ms each.
    follower_sync_time: Timing = "follower_sync_time",
    /// From a proposal to its quorum, in ms.
    quorum_ack_latency: Histogram = "quorum_ack_latency",
    /// From the leader's clock in a txn to its application here, in ms.
    propagation_latency: Histogram = "propagation_latency",
    /// From the leader's clock in a txn to its proposal's arrival here, in ms.
    proposal_latency: Histogram = "proposal_latency",
    /// From the leader's clock in a txn to its commit's arrival here, in ms.
    commit_propagation_latency: Histogram = "commit_propagation_latency",
    /// Reads, from arrival to answer, in ms.
    readlatency: Histogram = "readlatency",
    /// Writes, from arrival to answer, in ms.
    updatelatency: Histogram = "updatelatency",
    /// Syncs of the txn log, in ms each.
    fsynctime: Histogram = "fsynctime",
    /// Syncs that took longer than the threshold.
    fsync_threshold_exceed_count: Counter = "fsync_threshold_exceed_count",
    /// Txns that wait for the log when more are handed to it.
    sync_processor_queue_size: Summary = "sync_processor_queue_size",
    /// Txns per sync of the log.
    sync_processor_batch_size: Summary = "sync_processor_batch_size",
    /// Snapshots written, in ms each.
    snapshottime: Timing = "snapshottime",
    /// Snapshots that could not be written.
    snapshot_error_count: Counter = "snapshot_error_count",
    /// Times that a thread found the tree or the statistics locked by another.
    lock_wait_count: Counter = "lock_wait_count",
    /// The load of the database at the start, in ms.
    dbinittime: Timing = "dbinittime",
    /// Connections that asked for a session.
    connection_request_count: Counter = "connection_request_count",
    /// Connections refused because of a limit.
    connection_rejected: Counter = "connection_rejected",
    /// Sessions that came back over a new connection.
    connection_revalidate_count: Counter = "connection_revalidate_count",
    /// Sessions that a learner asked the leader about.
    revalidate_count: Counter = "revalidate_count",
    /// Connections closed because they never opened a session.
    sessionless_connections_expired: Counter = "sessionless_connections_expired",
    /// Sessions that ran out of time.
    stale_sessions_expired: Counter = "stale_sessions_expired",
    /// Credentials that were refused.
    auth_failed_count: Counter = "auth_failed_count",
    /// Txns after which the tree's digest was not the leader's.
    digest_mismatches_count: Counter = "digest_mismatches_count",
    /// Bytes from clients.
    bytes_received_count: Counter = "bytes_received_count",
    /// Bytes of answers to clients.
    response_bytes: Counter = "response_bytes",
    /// Bytes of watch events to clients.
    watch_bytes: Counter = "watch_bytes",
    /// Bytes of answers that leave together: of one, unless a client has sent more requests meanwhile.
    client_response_size: Sizes = "client_response_size",
    /// Connections told that a znode was created, each time.
    node_created_watch_count: Summary = "node_created_watch_count",
    /// Connections told that a znode was deleted, each time.
    node_deleted_watch_count: Summary = "node_deleted_watch_count",
    /// Connections told that a znode's data were set, each time.
    node_changed_watch_count: Summary = "node_changed_watch_count",
    /// Connections told that a znode's children are others, each time.
    node_children_watch_count: Summary = "node_children_watch_count",
    /// Requests that wait for the core when it takes some.
    prep_processor_queue_size: Summary = "prep_processor_queue_size",
    /// How long requests waited for the core, in ms.
    prep_processor_queue_time_ms: Histogram = "prep_processor_queue_time_ms",
    /// Txns whose changes were prepared here and wait for their commit. (Apache counts each znode.)
    outstanding_changes_queued: Counter = "outstanding_changes_queued",
    /// Times that the whole process stood still, in ms each. There is no JVM, but dashboards know it by this name.
    jvm_pause_time_ms: Histogram = "jvm_pause_time_ms",
    /// Synchronizations of this server as an observer, in ms each.
    observer_sync_time: Timing = "observer_sync_time",
    /// From the loss of a leader until clients are served again, in ms each.
    unavailable_time: Timing = "unavailable_time",
    /// The same of those times after which this server led.
    leader_unavailable_time: Timing = "leader_unavailable_time",
    /// Learners that copy the whole tree when one more begins to.
    inflight_snap_count: Summary = "inflight_snap_count",
    /// Learners that get the txns they lack when one more begins to.
    inflight_diff_count: Summary = "inflight_diff_count",
    /// Times that this leader gave up because a voter followed another one.
    quit_leading_due_to_disloyal_voter: Counter = "quit_leading_due_to_disloyal_voter",
    /// From the leader's clock in a txn until it is in the log here and can be acknowledged, in ms.
    proposal_ack_creation_latency: Histogram = "proposal_ack_creation_latency",
    /// Requests handed to the core.
    prep_processor_request_queued: Counter = "prep_processor_request_queued",
    /// Changes that waited for their commit and do no longer.
    outstanding_changes_removed: Counter = "outstanding_changes_removed",
    /// To make a txn of a request, in ms.
    prep_process_time: Timing = "prep_process_time",
    /// The same for the end of a session.
    close_session_prep_time: Histogram = "close_session_prep_time",
    /// To hand proposals to learners and log, in ms.
    proposal_process_time: Timing = "proposal_process_time",
    /// Requests that wait for the core of a learner when it takes some.
    learner_request_processor_queue_size: Summary = "learner_request_processor_queue_size",
    /// Txns handed to the log.
    sync_processor_request_queued: Counter = "sync_processor_request_queued",
    /// From there until they are synced, in ms.
    sync_processor_queue_and_flush_time_ms: Histogram = "sync_processor_queue_and_flush_time_ms",
    /// Until the log takes them up, in ms.
    sync_processor_queue_time_ms: Histogram = "sync_processor_queue_time_ms",
    /// To sync what waits, in ms.
    sync_processor_queue_flush_time_ms: Histogram = "sync_processor_queue_flush_time_ms",
    /// To put a txn into the log, in ms.
    sync_process_time: Timing = "sync_process_time",
    /// Committed txns.
    request_commit_queued: Counter = "request_commit_queued",
    /// Committed txns that are applied together.
    commit_commit_proc_req_queued: Summary = "commit_commit_proc_req_queued",
    /// To apply those and answer, in ms.
    write_batch_time_in_commit_processor: Timing = "write_batch_time_in_commit_processor",
    /// The same for one txn, in ms.
    commit_process_time: Timing = "commit_process_time",
    /// The same for one txn, with percentiles.
    write_final_proc_time_ms: Histogram = "write_final_proc_time_ms",
    /// Writes of own clients answered with one batch of commits.
    write_commit_proc_issued: Summary = "write_commit_proc_issued",
    /// Reads that waited for those writes and are answered with them.
    read_commit_proc_issued: Summary = "read_commit_proc_issued",
    /// Requests of its session that wait for an answer once one more waits.
    requests_in_session_queue: Summary = "requests_in_session_queue",
    /// Reads answered right behind the write that they waited for.
    reads_issued_from_session_queue: Summary = "reads_issued_from_session_queue",
    /// Txns in the log behind the snapshot at the start.
    startup_txns_loaded: Summary = "startup_txns_loaded",
    /// Snapshots refused because the last one was too short a time ago.
    snapshot_rate_limited_count: Counter = "snapshot_rate_limited_count",
    /// Restores, in ms each.
    restore_time: Timing = "restore_time",
    /// Restores that failed.
    restore_error_count: Counter = "restore_error_count",
    /// Restores refused because the last one was too short a time ago.
    restore_rate_limited_count: Counter = "restore_rate_limited_count",
    /// Connections closed because no clients are served.
    cnxn_closed_without_zk_server_running: Counter = "cnxn_closed_without_zk_server_running",
    /// TTL nodes created.
    ttl_node_created_count: Counter = "ttl_node_created_count",
    /// TTL nodes deleted.
    ttl_node_deleted_count: Counter = "ttl_node_deleted_count",
    /// Connections that their clients ended without a word.
    connection_drop_count: Counter = "connection_drop_count",
    /// How likely the throttle of connections sends a client away, in percent.
    connection_drop_probability: Gauge = "connection_drop_probability",
    /// Tokens that the throttle of connections lacked.
    connection_token_deficit: Summary = "connection_token_deficit",
    /// Large requests refused because they took too much together.
    large_requests_rejected: Counter = "large_requests_rejected",
    /// Requests that came to nothing because their connection was gone or their time was over.
    stale_requests: Counter = "stale_requests",
    /// Those of them that were dropped.
    stale_requests_dropped: Counter = "stale_requests_dropped",
    /// Answers for connections that were gone.
    stale_replies: Counter = "stale_replies",
    /// Requests answered with an error because they had waited too long.
    throttled_ops: Counter = "throttled_ops",
    /// How long the throttle of requests held them, in ms.
    request_throttle_queue_time_ms: Histogram = "request_throttle_queue_time_ms",
    /// Times that it held any.
    request_throttle_wait_count: Counter = "request_throttle_wait_count",
    /// TLS handshakes that failed.
    unsuccessful_handshake: Counter = "unsuccessful_handshake",
    /// TLS handshakes refused because too many were under way.
    tls_handshake_exceeded: Counter = "tls_handshake_exceeded",
    /// TLS handshakes under way.
    outstanding_tls_handshake: Gauge = "outstanding_tls_handshake",
    /// Connections to the admin server without TLS on a port that has it.
    insecure_admin_count: Counter = "insecure_admin_count",
    /// Connections from other machines without a certificate, on a port that asks for one.
    non_mtls_remote_conn_count: Gauge = "non_mtls_remote_conn_count",
    /// The same from this machine.
    non_mtls_local_conn_count: Gauge = "non_mtls_local_conn_count",
    /// Clients that named this ensemble.
    ensemble_auth_success: Counter = "ensemble_auth_success",
    /// Clients that named another ensemble.
    ensemble_auth_fail: Counter = "ensemble_auth_fail",
    /// Clients that named an ensemble where none is configured.
    ensemble_auth_skip: Counter = "ensemble_auth_skip",
    /// Failures that end the server.
    unrecoverable_error_count: Counter = "unrecoverable_error_count",
}
