//! Server metrics: structs of atomics that any thread can update without a lock.
//!
//! There is no global state; each component is given a [`Metrics`]. The names are Apache's, so
//! existing dashboards and scrapers work. Times are recorded in microseconds and reported in
//! milliseconds, Apache's unit, so averages below 1 ms are not lost. Reading is not atomic: two
//! values from one scrape may be a few events apart. Apache counterparts: `ServerMetrics`,
//! `metrics.impl`.

mod acks;
pub mod activity;
mod event_meter;
mod instrument;
mod namespaces;
mod operations;
mod problems;
pub mod striped;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use acks::AckLatencySampler;
pub use event_meter::EventMeter;
pub use instrument::{
    Counter, Distribution, DurationSummary, Gauge, Histogram, LastMinMaxSize, Percentiles, Summary,
    SummaryValue,
};
pub use operations::Operations;
use parking_lot::Mutex;
pub use problems::Problem;
use zkd_proto::watch::EventKind;

/// The value of one metric at the moment it was read.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    /// A number that only grows.
    Counter(u64),
    /// A number that goes up and down.
    Gauge(i64),
    /// Mean, minimum, maximum, count and sum of the samples.
    Summary(SummaryValue),
    /// A summary of the samples, with percentiles.
    Histogram(SummaryValue, Percentiles),
    /// The last, smallest and largest size, or `None` before the first sample.
    Sizes(Option<[u64; 3]>),
}

/// Apache counters that are always 0 in zkd, and are exported because dashboards and alerts query
/// them. zkd has no response cache (like `maxResponseCacheSize=0`), and none of the optional
/// components that the others count.
pub const ALWAYS_ZERO_COUNTERS: [&str; 9] = [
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

/// Apache summaries that are always empty in zkd, as they are in Apache's default configuration.
/// The flag is true if the summary has percentiles.
pub const ALWAYS_EMPTY_SUMMARIES: [(&str, bool); 4] = [
    ("dead_watchers_cleaner_latency", true),
    ("netty_queued_buffer_capacity", false),
    ("om_commit_process_time_ms", true),
    ("om_proposal_process_time_ms", true),
];

/// Apache summaries that zkd does not measure. Prometheus dashboards query them, so they are
/// exported there with a sum and count of 0 and no quantiles. Other outputs omit them, because a 0
/// would look like a measurement. The two `*_per_namespace` entries are measured, and are listed
/// only to keep this constant's type.
pub const PROMETHEUS_STUB_SUMMARIES: [&str; 16] = [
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

/// Pairs of a metric and an Apache metric that zkd reports with the same value. The work that
/// follows the wait in Apache's commit processor takes only microseconds in zkd.
pub(crate) const METRIC_ALIASES: [(&str, &str); 3] = [
    ("readlatency", "read_commitproc_time_ms"),
    ("updatelatency", "write_commitproc_time_ms"),
    (
        "reads_issued_from_session_queue",
        "reads_after_write_in_session_queue",
    ),
];

/// The distribution of a summary's samples, tagged with their kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaggedDistribution {
    /// Sizes or counts.
    Sizes(Distribution),
    /// Durations in microseconds, reported without percentiles.
    Times(Distribution),
    /// Durations in microseconds, reported with percentiles.
    Latencies(Distribution),
}

impl TaggedDistribution {
    /// Returns the distribution, regardless of its kind.
    #[must_use]
    pub fn distribution(&self) -> &Distribution {
        match self {
            Self::Sizes(all) | Self::Times(all) | Self::Latencies(all) => all,
        }
    }
}

/// An instrument that may provide the distribution of its samples.
trait HasDistribution {
    fn recorded(&self) -> Option<TaggedDistribution> {
        None
    }
}

impl HasDistribution for Counter {}
impl HasDistribution for Gauge {}
impl HasDistribution for LastMinMaxSize {}

impl HasDistribution for Summary {
    fn recorded(&self) -> Option<TaggedDistribution> {
        Some(TaggedDistribution::Sizes(self.distribution()))
    }
}

impl HasDistribution for DurationSummary {
    fn recorded(&self) -> Option<TaggedDistribution> {
        Some(TaggedDistribution::Times(self.distribution()))
    }
}

impl HasDistribution for Histogram {
    fn recorded(&self) -> Option<TaggedDistribution> {
        Some(TaggedDistribution::Latencies(self.distribution()))
    }
}

/// Returns the alias of a metric, if it has one.
fn alias_of(name: &str) -> Option<&'static str> {
    let pair = METRIC_ALIASES.iter().find(|(known, _)| *known == name);
    pair.map(|(_, other)| *other)
}

/// Histograms of one metric, by follower id. The lock is needed only to add or list histograms;
/// recording uses a cloned `Arc`.
type ByFollower = Mutex<BTreeMap<i64, Arc<Histogram>>>;

impl Metrics {
    /// Returns the histogram of the time from a proposal to its ACK by the follower `sid`.
    #[must_use]
    pub fn ack_latency(&self, sid: i64) -> Arc<Histogram> {
        Arc::clone(self.ack_latencies.lock().entry(sid).or_default())
    }

    /// Calls `visit` for each per-follower metric, with Apache's name and the follower's id.
    pub fn visit_per_follower(&self, mut visit: impl FnMut(&'static str, i64, &Histogram)) {
        for (sid, latency) in &*self.ack_latencies.lock() {
            visit("ack_latency", *sid, latency);
        }
    }

    /// Records that a watch event of `kind` was sent to `watchers` connections.
    pub(crate) fn record_watch_event(&self, kind: EventKind, watchers: usize) {
        let summary = match kind {
            EventKind::Created => &self.node_created_watch_count,
            EventKind::Deleted => &self.node_deleted_watch_count,
            EventKind::DataChanged => &self.node_changed_watch_count,
            EventKind::ChildrenChanged => &self.node_children_watch_count,
        };
        if watchers > 0 {
            summary.record(watchers as u64);
        }
    }
}

macro_rules! metrics {
    ($($(#[doc = $doc:literal])+ $field:ident: $kind:ident = $name:literal,)+) => {
        /// All metrics of a server, shared by its components.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[doc = $doc])+ pub $field: $kind,)+
            /// Counts of client requests, by operation.
            pub operations: Operations,
            ack_latencies: ByFollower,
            /// The load by client and path.
            pub activity: activity::Activity,
            /// Counters by top-level znode.
            pub namespaces: namespaces::Namespaces,
            /// The state of the server's data.
            pub data: Arc<crate::data_state::DataStatus>,
            /// The problems of this server and its learners.
            pub problems: problems::Problems,
        }

        impl Metrics {
            /// Calls `visitor` with Apache's name and the value of every metric, in declaration
            /// order.
            pub fn visit(&self, mut visitor: impl FnMut(&'static str, Value)) {
                $({
                    let value = self.$field.value();
                    visitor($name, value);
                    if let Some(alias) = alias_of($name) {
                        visitor(alias, value);
                    }
                })+
                self.operations.visit(visitor);
            }

            /// Calls `visitor` with the name and the distribution of every summary.
            pub fn visit_recorded(&self, mut visitor: impl FnMut(&'static str, TaggedDistribution)) {
                $(if let Some(recorded) = self.$field.recorded() {
                    if let Some(alias) = alias_of($name) {
                        visitor(alias, recorded.clone());
                    }
                    visitor($name, recorded);
                })+
            }

            /// Resets all metrics except gauges, which reflect current state.
            pub fn reset(&self) {
                $(self.$field.reset();)+
                self.operations.reset();
                self.namespaces.reset();
                for latency in self.ack_latencies.lock().values() {
                    latency.reset();
                }
            }
        }
    };
}

metrics! {
    /// Duration of each election that this server took part in, in ms.
    election_time: DurationSummary = "election_time",
    /// Times this server entered the LOOKING state.
    looking_count: Counter = "looking_count",
    /// Transactions proposed by this server as the leader.
    proposal_count: Counter = "proposal_count",
    /// Transactions committed by this server as the leader.
    commit_count: Counter = "commit_count",
    /// Proposals received by this server as a learner.
    learner_proposal_received_count: Counter = "learner_proposal_received_count",
    /// Commits received by this server as a learner.
    learner_commit_received_count: Counter = "learner_commit_received_count",
    /// SNAP synchronizations that this server performed as the leader.
    snap_count: Counter = "snap_count",
    /// DIFF synchronizations that this server performed as the leader.
    diff_count: Counter = "diff_count",
    /// Duration of each synchronization of this server as a follower, in ms.
    follower_sync_time: DurationSummary = "follower_sync_time",
    /// Time from a proposal until a quorum has acknowledged it, in ms.
    quorum_ack_latency: Histogram = "quorum_ack_latency",
    /// Time from a transaction's timestamp on the leader until this server applies it, in ms.
    propagation_latency: Histogram = "propagation_latency",
    /// Time from a transaction's timestamp on the leader until its proposal arrives here, in ms.
    proposal_latency: Histogram = "proposal_latency",
    /// Time from a transaction's timestamp on the leader until its commit arrives here, in ms.
    commit_propagation_latency: Histogram = "commit_propagation_latency",
    /// Latency of reads, from request to response, in ms.
    readlatency: Histogram = "readlatency",
    /// Latency of writes, from request to response, in ms.
    updatelatency: Histogram = "updatelatency",
    /// Duration of each fsync of the transaction log, in ms.
    fsynctime: Histogram = "fsynctime",
    /// Fsyncs that took longer than `fsync.warningthresholdms`.
    fsync_threshold_exceed_count: Counter = "fsync_threshold_exceed_count",
    /// Transactions queued for the transaction log, sampled when more are added.
    sync_processor_queue_size: Summary = "sync_processor_queue_size",
    /// Transactions per fsync of the transaction log.
    sync_processor_batch_size: Summary = "sync_processor_batch_size",
    /// Time to write each snapshot, in ms.
    snapshottime: DurationSummary = "snapshottime",
    /// Snapshots that could not be written.
    snapshot_error_count: Counter = "snapshot_error_count",
    /// Times a thread had to wait for the lock on the data tree or the statistics.
    lock_wait_count: Counter = "lock_wait_count",
    /// Time to load the database at startup, in ms.
    dbinittime: DurationSummary = "dbinittime",
    /// Connect requests received from clients.
    connection_request_count: Counter = "connection_request_count",
    /// Connections rejected because of a limit.
    connection_rejected: Counter = "connection_rejected",
    /// Sessions resumed on a new connection.
    connection_revalidate_count: Counter = "connection_revalidate_count",
    /// Session revalidation requests from a learner to the leader.
    revalidate_count: Counter = "revalidate_count",
    /// Connections closed because they never opened a session.
    sessionless_connections_expired: Counter = "sessionless_connections_expired",
    /// Sessions that expired.
    stale_sessions_expired: Counter = "stale_sessions_expired",
    /// Connections closed because this server could not prove that their session was alive.
    lease_expired_count: Counter = "lease_expired_count",
    /// Failed authentication attempts.
    auth_failed_count: Counter = "auth_failed_count",
    /// Transactions after which the data tree's digest differed from the leader's.
    digest_mismatches_count: Counter = "digest_mismatches_count",
    /// Bytes received from clients.
    bytes_received_count: Counter = "bytes_received_count",
    /// Bytes of responses sent to clients.
    response_bytes: Counter = "response_bytes",
    /// Bytes of watch events sent to clients.
    watch_bytes: Counter = "watch_bytes",
    /// Bytes per batch of responses. A batch has one response unless the client pipelines requests.
    client_response_size: LastMinMaxSize = "client_response_size",
    /// Connections notified per NodeCreated event.
    node_created_watch_count: Summary = "node_created_watch_count",
    /// Connections notified per NodeDeleted event.
    node_deleted_watch_count: Summary = "node_deleted_watch_count",
    /// Connections notified per NodeDataChanged event.
    node_changed_watch_count: Summary = "node_changed_watch_count",
    /// Connections notified per NodeChildrenChanged event.
    node_children_watch_count: Summary = "node_children_watch_count",
    /// Requests queued for the event loop, sampled when it takes a batch.
    prep_processor_queue_size: Summary = "prep_processor_queue_size",
    /// Time that requests waited for the event loop, in ms.
    prep_processor_queue_time_ms: Histogram = "prep_processor_queue_time_ms",
    /// Transactions that were prepared here and added to the outstanding changes. Apache counts
    /// each changed znode instead.
    outstanding_changes_queued: Counter = "outstanding_changes_queued",
    /// Duration of each pause of the entire process, in ms. The name is Apache's, although zkd has
    /// no JVM.
    jvm_pause_time_ms: Histogram = "jvm_pause_time_ms",
    /// Duration of each synchronization of this server as an observer, in ms.
    observer_sync_time: DurationSummary = "observer_sync_time",
    /// Time from losing a leader until this server serves clients again, in ms.
    unavailable_time: DurationSummary = "unavailable_time",
    /// Like `unavailable_time`, for the outages after which this server became the leader.
    leader_unavailable_time: DurationSummary = "leader_unavailable_time",
    /// SNAP synchronizations in progress, sampled when one starts.
    inflight_snap_count: Summary = "inflight_snap_count",
    /// DIFF synchronizations in progress, sampled when one starts.
    inflight_diff_count: Summary = "inflight_diff_count",
    /// Times this server gave up leading because a voter followed another leader.
    quit_leading_due_to_disloyal_voter: Counter = "quit_leading_due_to_disloyal_voter",
    /// Time from a transaction's timestamp on the leader until it is logged here and can be
    /// acknowledged, in ms.
    proposal_ack_creation_latency: Histogram = "proposal_ack_creation_latency",
    /// Requests submitted to the event loop.
    prep_processor_request_queued: Counter = "prep_processor_request_queued",
    /// Entries removed from the outstanding changes.
    outstanding_changes_removed: Counter = "outstanding_changes_removed",
    /// Time to turn a request into a transaction, in ms.
    prep_process_time: DurationSummary = "prep_process_time",
    /// Time to prepare a `closeSession` transaction, in ms.
    close_session_prep_time: Histogram = "close_session_prep_time",
    /// Time to pass proposals to the learners and the transaction log, in ms.
    proposal_process_time: DurationSummary = "proposal_process_time",
    /// Requests queued for a learner's event loop, sampled when it takes a batch.
    learner_request_processor_queue_size: Summary = "learner_request_processor_queue_size",
    /// Transactions submitted to the transaction log.
    sync_processor_request_queued: Counter = "sync_processor_request_queued",
    /// Time from submitting a transaction to the log until it is fsynced, in ms.
    sync_processor_queue_and_flush_time_ms: Histogram = "sync_processor_queue_and_flush_time_ms",
    /// Time that a transaction waits in the log writer's queue, in ms.
    sync_processor_queue_time_ms: Histogram = "sync_processor_queue_time_ms",
    /// Time to fsync a batch of transactions, in ms.
    sync_processor_queue_flush_time_ms: Histogram = "sync_processor_queue_flush_time_ms",
    /// Time to append a transaction to the transaction log, in ms.
    sync_process_time: DurationSummary = "sync_process_time",
    /// Committed transactions queued to be applied.
    request_commit_queued: Counter = "request_commit_queued",
    /// Committed transactions per applied batch.
    commit_commit_proc_req_queued: Summary = "commit_commit_proc_req_queued",
    /// Time to apply a batch of committed transactions and respond, in ms.
    write_batch_time_in_commit_processor: DurationSummary = "write_batch_time_in_commit_processor",
    /// Time to apply one committed transaction and respond, in ms.
    commit_process_time: DurationSummary = "commit_process_time",
    /// Like `commit_process_time`, with percentiles.
    write_final_proc_time_ms: Histogram = "write_final_proc_time_ms",
    /// Responses to writes of this server's clients, per batch of commits.
    write_commit_proc_issued: Summary = "write_commit_proc_issued",
    /// Responses to reads that had waited for a write, per batch of commits.
    read_commit_proc_issued: Summary = "read_commit_proc_issued",
    /// Pending requests of a session, sampled when one is queued.
    requests_in_session_queue: Summary = "requests_in_session_queue",
    /// Reads served directly after the write that they had waited for.
    reads_issued_from_session_queue: Summary = "reads_issued_from_session_queue",
    /// Transactions replayed from the log on top of the snapshot at startup.
    startup_txns_loaded: Summary = "startup_txns_loaded",
    /// Admin `snapshot` commands rejected by the rate limit.
    snapshot_rate_limited_count: Counter = "snapshot_rate_limited_count",
    /// Duration of each restore, in ms.
    restore_time: DurationSummary = "restore_time",
    /// Restores that failed.
    restore_error_count: Counter = "restore_error_count",
    /// Admin `restore` commands rejected by the rate limit.
    restore_rate_limited_count: Counter = "restore_rate_limited_count",
    /// Connections closed because the server was not serving.
    cnxn_closed_without_zk_server_running: Counter = "cnxn_closed_without_zk_server_running",
    /// TTL nodes created.
    ttl_node_created_count: Counter = "ttl_node_created_count",
    /// TTL nodes deleted.
    ttl_node_deleted_count: Counter = "ttl_node_deleted_count",
    /// Connections that the client closed.
    connection_drop_count: Counter = "connection_drop_count",
    /// Probability that the connection throttle drops a connection, in percent.
    connection_drop_probability: Gauge = "connection_drop_probability",
    /// Token deficit of the connection throttle's bucket.
    connection_token_deficit: Summary = "connection_token_deficit",
    /// Large requests rejected because of `largeRequestMaxBytes`.
    large_requests_rejected: Counter = "large_requests_rejected",
    /// Requests that became stale because their connection closed or they waited too long.
    stale_requests: Counter = "stale_requests",
    /// Stale requests that were dropped.
    stale_requests_dropped: Counter = "stale_requests_dropped",
    /// Responses whose connection had already closed.
    stale_replies: Counter = "stale_replies",
    /// Requests that failed with `THROTTLEDOP` because they had waited too long.
    throttled_ops: Counter = "throttled_ops",
    /// Time that requests waited in the request throttle, in ms.
    request_throttle_queue_time_ms: Histogram = "request_throttle_queue_time_ms",
    /// Times the request throttle made requests wait.
    request_throttle_wait_count: Counter = "request_throttle_wait_count",
    /// TLS handshakes that failed.
    unsuccessful_handshake: Counter = "unsuccessful_handshake",
    /// TLS handshakes rejected because too many were in progress.
    tls_handshake_exceeded: Counter = "tls_handshake_exceeded",
    /// TLS handshakes in progress.
    outstanding_tls_handshake: Gauge = "outstanding_tls_handshake",
    /// Plaintext connections to an admin port that supports TLS.
    insecure_admin_count: Counter = "insecure_admin_count",
    /// Connections from other hosts without a client certificate, on a port that requests one.
    non_mtls_remote_conn_count: Gauge = "non_mtls_remote_conn_count",
    /// Connections from this host without a client certificate, on a port that requests one.
    non_mtls_local_conn_count: Gauge = "non_mtls_local_conn_count",
    /// Clients that named this ensemble.
    ensemble_auth_success: Counter = "ensemble_auth_success",
    /// Clients that named another ensemble.
    ensemble_auth_fail: Counter = "ensemble_auth_fail",
    /// Clients that named an ensemble where none is configured.
    ensemble_auth_skip: Counter = "ensemble_auth_skip",
    /// Fatal errors that stop the server.
    unrecoverable_error_count: Counter = "unrecoverable_error_count",
}
