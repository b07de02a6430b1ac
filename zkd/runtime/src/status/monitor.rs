//! The `mntr` response, and the metric list that the admin server and Prometheus share with it. All
//! names are Apache's.
//!
//! Invariant: each line is `zk_<name>`, a tab and a decimal number. Scrapers accept text in only
//! three lines (version, server state, peer state); any other text value makes them warn or drop
//! the response. The version comes first, because some scrapers discard the first line.
//! A number is a float exactly if it is one in Apache, because collectors infer a field's type from
//! its text, and InfluxDB drops a point in which a type has changed.

use std::collections::BTreeMap;
use std::fmt;
use std::fmt::Write;

use zkd_config::MetricsProvider;
use zkd_proto::event::SyncMode;
use zkd_state::metrics::{
    ALWAYS_EMPTY_SUMMARIES, ALWAYS_ZERO_COUNTERS, Metrics, Percentiles, SummaryValue, Value,
};

use super::four_letter::line;
use super::{
    BUILT_ON, LeaderStatus, PeerStatus, ServerMode, ServingStatus, Status, VERSION, java_format,
};

/// Prefixes of the counters and gauges that Apache 3.9 lacks. They are integers with any provider.
const OWN_PREFIXES: [&str; 6] = [
    "followers",
    "fsync_threshold_exceed_count",
    "lease_expired_count",
    "lock_wait_count",
    "op_count_",
    "ttl_node_",
];

/// A metric value, formatted as Apache prints it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Number {
    Integer(i128),
    /// A number that is printed with one to four decimals.
    Float(f64),
}

impl Number {
    /// Returns the value of the gauge `name`.
    pub(super) fn of_gauge(name: &str, level: i64) -> Self {
        let number = Self::Integer(level.into());
        match name {
            // The gauge holds a percentage, and Apache reports a fraction.
            "connection_drop_probability" => Self::Float(number.to_f64() / 100.0),
            _ => number,
        }
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "Apache's values are 64-bit floats too"
    )]
    fn to_f64(self) -> f64 {
        match self {
            Self::Integer(whole) => whole as f64,
            Self::Float(value) => value,
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(number) => number.fmt(f),
            Self::Float(mean) => f.write_str(&java_format::format_mean(*mean)),
        }
    }
}

fn integer(number: usize) -> Number {
    Number::Integer(i128::try_from(number).unwrap_or(i128::MAX))
}

pub(super) fn render_mntr(
    serving: &ServingStatus,
    status: &Status,
    metrics: &Metrics,
    provider: MetricsProvider,
) -> String {
    let mut out = String::new();
    for (name, text) in text_values(serving) {
        line!(out, "zk_{name}\t{text}");
    }
    visit_numbers(serving, status, metrics, provider, &mut |name, number| {
        line!(out, "zk_{name}\t{number}");
    });
    out
}

/// Returns the entries whose values are text.
pub(super) fn text_values(serving: &ServingStatus) -> Vec<(&'static str, String)> {
    let mut values = vec![
        ("version", format!("{VERSION}, built on {BUILT_ON}")),
        ("server_state", serving.mode.text().to_owned()),
    ];
    if let Some(peer) = &serving.peer {
        values.push(("peer_state", peer_state(serving.mode, peer)));
    }
    values
}

/// Calls `emit` with the name and value of every numeric metric.
pub(super) fn visit_numbers(
    serving: &ServingStatus,
    status: &Status,
    metrics: &Metrics,
    provider: MetricsProvider,
    emit: &mut impl FnMut(&str, Number),
) {
    if let Some(master) = serving.peer.as_ref().and_then(|peer| peer.observer_master) {
        emit("observer_master_id", Number::Integer(master.0.into()));
    }
    emit_server_gauges(serving, status, &mut typed_by(provider, emit));

    for (name, namespaces) in quota_totals_by_namespace(status) {
        for (namespace, number) in namespaces {
            let number = Number::Integer(number.into());
            emit(&format!("{}_{name}", sanitize(&namespace)), number);
        }
    }
    emit_namespaces(metrics, emit);

    metrics.visit(|name, value| {
        // Apache's Prometheus provider has other names for the parts of a summary.
        if matches!(value, Value::Summary(_) | Value::Histogram(..)) {
            emit_metric(emit, name, value);
        } else {
            emit_metric(&mut typed_by(provider, emit), name, value);
        }
    });
    metrics.visit_per_follower(|name, key, histogram| {
        emit_metric(emit, &format!("{key}_{name}"), histogram.value());
    });

    for problem in zkd_state::metrics::Problem::ALL {
        for sid in metrics.problems.servers_with(problem) {
            emit(
                &format!("{sid}_{}", problem.metric_name()),
                Number::Integer(1),
            );
        }
    }

    for name in ALWAYS_ZERO_COUNTERS {
        typed_by(provider, emit)(name, Number::Integer(0));
    }
    for (name, has_percentiles) in ALWAYS_EMPTY_SUMMARIES {
        let empty = SummaryValue::default();
        let value = if has_percentiles {
            Value::Histogram(empty, Percentiles::default())
        } else {
            Value::Summary(empty)
        };
        emit_metric(emit, name, value);
    }

    // zkd's own metrics come last. zklab uses them to compare the servers' digests at one zxid.
    let zxid = Number::Integer(serving.zxid.0.into());
    emit(
        "current_epoch",
        Number::Integer(serving.zxid.epoch().0.into()),
    );
    emit("last_zxid", zxid);
    emit("tree_digest_zxid", zxid);
    emit("tree_digest", Number::Integer(serving.tree_digest.into()));
}

/// Wraps `emit` for Apache's counters and gauges, which its Prometheus provider stores as floats.
fn typed_by(
    provider: MetricsProvider,
    emit: &mut impl FnMut(&str, Number),
) -> impl FnMut(&str, Number) {
    move |name, number| {
        let is_own = OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if provider == MetricsProvider::Prometheus && !is_own {
            emit(name, Number::Float(number.to_f64()));
        } else {
            emit(name, number);
        }
    }
}

fn emit_server_gauges(
    serving: &ServingStatus,
    status: &Status,
    emit: &mut impl FnMut(&str, Number),
) {
    emit_gauges(serving, emit);
    emit_open_files(status, emit);
    if let Some(peer) = &serving.peer {
        emit("quorum_size", integer(peer.quorum_size));
    }
    if let Some(leader) = &serving.leader {
        emit_leader_metrics(emit, leader);
    }
}

/// Sums the quota limits and usage per top-level znode, as Apache does. A hard limit takes
/// precedence over a soft one.
pub(super) fn quota_totals_by_namespace(
    status: &Status,
) -> [(&'static str, BTreeMap<String, i64>); 4] {
    let mut all = [
        "quota_count_limit_per_namespace",
        "quota_bytes_limit_per_namespace",
        "quota_count_usage_per_namespace",
        "quota_bytes_usage_per_namespace",
    ]
    .map(|name| (name, BTreeMap::new()));

    for quota in &status.quotas {
        let limits = &quota.limits;
        let used = &quota.used;
        let limit = |hard: i64, soft: i64| if hard > -1 { hard } else { soft };
        let numbers = [
            limit(limits.count_hard, limits.count),
            limit(limits.bytes_hard, limits.bytes),
            used.count,
            used.bytes,
        ];

        let namespace = quota.path.split('/').nth(1).unwrap_or_default();
        for ((_, sums), number) in all.iter_mut().zip(numbers) {
            let sum: &mut i64 = sums.entry(namespace.to_owned()).or_default();
            *sum = sum.saturating_add(number);
        }
    }
    all
}

/// Emits the metrics of the namespaces that were used. As in Apache, unused ones are absent.
fn emit_namespaces(metrics: &Metrics, emit: &mut impl FnMut(&str, Number)) {
    for (label, usage) in metrics.namespaces.by_label(sanitize) {
        for (kind, sizes) in [("read", usage.reads), ("write", usage.writes)] {
            if sizes.count > 0.0 {
                let name = format!("{label}_{kind}_per_namespace");
                emit_summary(emit, &name, sizes.value());
            }
        }
        if usage.quota_errors > 0 {
            let name = format!("{label}_quota_exceeded_error_per_namespace");
            emit(&name, Number::Integer(usage.quota_errors.into()));
        }
    }
}

/// Escapes a znode name for use in a metric name, in which scrapers accept no other punctuation than
/// `-`, `.` and `_`.
///
/// Different names have different results: a name that stays as it is has no escape sequence, and
/// in any other result each `_` is part of one.
fn sanitize(name: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || matches!(character, '-' | '.');
    if name.split('_').all(|part| part.chars().all(is_plain)) && !has_escape_sequence(name) {
        return name.to_owned();
    }

    let escape = |character: char| {
        if is_plain(character) {
            character.to_string()
        } else {
            format!("__x{:x}__", u32::from(character))
        }
    };
    name.chars().map(escape).collect()
}

/// Returns true if a name contains `__x`, hexadecimal digits and `__`.
fn has_escape_sequence(name: &str) -> bool {
    name.match_indices("__x").any(|(start, opening)| {
        let rest = &name[start + opening.len()..];
        let after_digits = rest.trim_start_matches(|digit: char| digit.is_ascii_hexdigit());
        after_digits.len() < rest.len() && after_digits.starts_with("__")
    })
}

/// Emits the gauges that every serving server has.
pub(super) fn emit_gauges(serving: &ServingStatus, emit: &mut impl FnMut(&str, Number)) {
    let latency = serving.latency;
    emit("avg_latency", Number::Float(latency.avg_ms));
    for (name, count) in [
        ("max_latency", latency.max_ms),
        ("min_latency", latency.min_ms),
        ("packets_received", serving.packets_received),
        ("packets_sent", serving.packets_sent),
        ("num_alive_connections", serving.connection_count as u64),
        ("outstanding_requests", serving.outstanding_requests),
        ("znode_count", serving.node_count as u64),
        ("watch_count", serving.watches.watches as u64),
        ("ephemerals_count", serving.ephemerals_count as u64),
        ("approximate_data_size", serving.approximate_data_size),
        ("global_sessions", serving.global_sessions as u64),
        ("local_sessions", serving.local_sessions as u64),
        ("uptime", serving.uptime_ms),
    ] {
        emit(name, Number::Integer(count.into()));
    }
}

pub(super) fn emit_open_files(status: &Status, emit: &mut impl FnMut(&str, Number)) {
    if let (Some(open), Some(max)) = (status.open_files, status.open_files_max) {
        emit("open_file_descriptor_count", Number::Integer(open.into()));
        emit("max_file_descriptor_count", Number::Integer(max.into()));
    }
}

/// Formats `zk_peer_state`, such as `leading - broadcast`. During learner synchronization, appends
/// ` - diff`, ` - trunc` or ` - snap`.
fn peer_state(mode: ServerMode, peer: &PeerStatus) -> String {
    let role = match mode {
        ServerMode::Leader => "leading",
        ServerMode::Follower => "following",
        ServerMode::Observer => "observing",
        ServerMode::Standalone | ServerMode::ReadOnly => "looking",
    };
    let sync = match peer.sync {
        None => "",
        Some(SyncMode::Diff) => " - diff",
        Some(SyncMode::Trunc) => " - trunc",
        Some(SyncMode::Snap) => " - snap",
    };
    format!("{role} - {}{sync}", peer.phase.text())
}

pub(super) fn emit_leader_metrics(emit: &mut impl FnMut(&str, Number), leader: &LeaderStatus) {
    emit("learners", integer(leader.learners));
    // Apache had `followers` until 3.5. Collectors subtract `synced_followers` from it.
    emit("followers", integer(leader.followers));
    emit("synced_followers", integer(leader.synced_followers));
    emit("synced_observers", integer(leader.synced_observers));
    let others = leader.synced_non_voting_followers;
    emit("synced_non_voting_followers", integer(others));
    emit("pending_syncs", integer(leader.pending_syncs));
    emit("leader_uptime", Number::Integer(leader.uptime_ms.into()));
    emit_sizes(emit, "proposal_size", leader.proposal_sizes);
}

/// Emits the last, minimum and maximum size. Each is -1 before the first sample.
pub(super) fn emit_sizes(emit: &mut impl FnMut(&str, Number), name: &str, sizes: Option<[u64; 3]>) {
    for (index, which) in ["last", "min", "max"].into_iter().enumerate() {
        let size = sizes.map_or(-1, |sizes| i128::from(sizes[index]));
        emit(&format!("{which}_{name}"), Number::Integer(size));
    }
}

fn emit_metric(emit: &mut impl FnMut(&str, Number), name: &str, value: Value) {
    match value {
        Value::Counter(count) => emit(name, Number::Integer(count.into())),
        Value::Gauge(level) => emit(name, Number::of_gauge(name, level)),
        Value::Summary(summary) => emit_summary(emit, name, summary),
        Value::Sizes(found) => emit_sizes(emit, name, found),
        Value::Histogram(summary, percentiles) => {
            emit_summary(emit, name, summary);
            for (which, value) in [
                ("p50", percentiles.p50),
                ("p95", percentiles.p95),
                ("p99", percentiles.p99),
                ("p999", percentiles.p999),
            ] {
                emit(&format!("{which}_{name}"), Number::Integer(value.into()));
            }
        }
    }
}

fn emit_summary(emit: &mut impl FnMut(&str, Number), name: &str, value: SummaryValue) {
    emit(&format!("avg_{name}"), Number::Float(value.avg));
    for (which, count) in [
        ("min", value.min),
        ("max", value.max),
        ("cnt", value.cnt),
        ("sum", value.sum),
    ] {
        emit(&format!("{which}_{name}"), Number::Integer(count.into()));
    }
}
