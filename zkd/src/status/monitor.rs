//! The `mntr` response, and the metric list that the admin server and Prometheus share with it. All
//! names are Apache's.
//!
//! Invariant: each line is `zk_<name>`, a tab and a decimal number. Scrapers accept text in only
//! three lines (version, server state, peer state); any other text value makes them warn or drop
//! the response. The version comes first, because some scrapers discard the first line.

use std::collections::BTreeMap;
use std::fmt;
use std::fmt::Write;

use crate::event::SyncMode;
use crate::metrics::{Metrics, NEVER_COUNTED, NEVER_MEASURED, Percentiles, SummaryValue, Value};

use super::java;
use super::words::line;
use super::{BUILT_ON, LeaderStatus, Mode, PeerStatus, Serving, Status, VERSION};

/// A metric value, formatted as Apache prints it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Number {
    Whole(i128),
    /// An average, printed with at most four decimals.
    Mean(f64),
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(number) => number.fmt(f),
            Self::Mean(mean) => f.write_str(&java::mean(*mean)),
        }
    }
}

fn whole(number: usize) -> Number {
    Number::Whole(i128::try_from(number).unwrap_or(i128::MAX))
}

pub(super) fn write(serving: &Serving, status: &Status, metrics: &Metrics) -> String {
    let mut out = String::new();
    for (name, text) in words(serving) {
        line!(out, "zk_{name}\t{text}");
    }
    numbers(serving, status, metrics, &mut |name, number| {
        line!(out, "zk_{name}\t{number}");
    });
    out
}

/// Returns the entries whose values are text or a server id.
pub(super) fn words(serving: &Serving) -> Vec<(&'static str, String)> {
    let mut words = vec![
        ("version", format!("{VERSION}, built on {BUILT_ON}")),
        ("server_state", serving.mode.text().to_owned()),
    ];
    if let Some(peer) = &serving.peer {
        words.push(("peer_state", peer_state(serving.mode, peer)));
        if let Some(master) = peer.observer_master {
            words.push(("observer_master_id", master.to_string()));
        }
    }
    words
}

/// Calls `emit` with the name and value of every numeric metric.
pub(super) fn numbers(
    serving: &Serving,
    status: &Status,
    metrics: &Metrics,
    see: &mut impl FnMut(&str, Number),
) {
    gauges(serving, see);
    open_files(status, see);
    if let Some(peer) = &serving.peer {
        see("quorum_size", whole(peer.quorum_size));
    }
    if let Some(leader) = &serving.leader {
        leading(see, leader);
    }
    for (name, namespaces) in quotas(status) {
        for (namespace, number) in namespaces {
            let number = Number::Whole(number.into());
            see(&format!("{}_{name}", word(&namespace)), number);
        }
    }
    metrics.visit(|name, value| metric(see, name, value));
    metrics.visit_keyed(|name, key, histogram| {
        metric(see, &format!("{key}_{name}"), histogram.value());
    });
    for name in NEVER_COUNTED {
        see(name, Number::Whole(0));
    }
    for (name, has_percentiles) in NEVER_MEASURED {
        let empty = SummaryValue::default();
        let value = if has_percentiles {
            Value::Histogram(empty, Percentiles::default())
        } else {
            Value::Summary(empty)
        };
        metric(see, name, value);
    }
    // zkd's own metrics come last. zklab uses them to compare the servers' digests at one zxid.
    let zxid = Number::Whole(serving.zxid.0.into());
    see(
        "current_epoch",
        Number::Whole(serving.zxid.epoch().0.into()),
    );
    see("last_zxid", zxid);
    see("tree_digest_zxid", zxid);
    see("tree_digest", Number::Whole(serving.tree_digest.into()));
}

/// Sums the quota limits and usage per top-level znode, as Apache does. A hard limit takes
/// precedence over a soft one.
pub(super) fn quotas(status: &Status) -> [(&'static str, BTreeMap<String, i64>); 4] {
    let mut all = [
        "quota_count_limit_per_namespace",
        "quota_bytes_limit_per_namespace",
        "quota_count_usage_per_namespace",
        "quota_bytes_usage_per_namespace",
    ]
    .map(|name| (name, BTreeMap::new()));
    for quota in &status.quotas {
        let (limits, used) = (&quota.limits, &quota.used);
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

/// Sanitizes a znode name for use in a metric name, so that it cannot break a line or a column.
fn word(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
    name.chars()
        .map(|c| if is_plain(c) { c } else { '_' })
        .collect()
}

/// Emits the gauges that every serving server has.
pub(super) fn gauges(serving: &Serving, see: &mut impl FnMut(&str, Number)) {
    let latency = serving.latency;
    see("avg_latency", Number::Mean(latency.avg_ms));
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
        see(name, Number::Whole(count.into()));
    }
}

pub(super) fn open_files(status: &Status, see: &mut impl FnMut(&str, Number)) {
    if let (Some(open), Some(max)) = (status.open_files, status.open_files_max) {
        see("open_file_descriptor_count", Number::Whole(open.into()));
        see("max_file_descriptor_count", Number::Whole(max.into()));
    }
}

/// Formats `zk_peer_state`, such as `leading - broadcast`. During learner synchronization, appends
/// ` - diff`, ` - trunc` or ` - snap`.
fn peer_state(mode: Mode, peer: &PeerStatus) -> String {
    let role = match mode {
        Mode::Leader => "leading",
        Mode::Follower => "following",
        Mode::Observer => "observing",
        Mode::Standalone | Mode::ReadOnly => "looking",
    };
    let sync = match peer.sync {
        None => "",
        Some(SyncMode::Diff) => " - diff",
        Some(SyncMode::Trunc) => " - trunc",
        Some(SyncMode::Snap) => " - snap",
    };
    format!("{role} - {}{sync}", peer.phase.text())
}

pub(super) fn leading(see: &mut impl FnMut(&str, Number), leader: &LeaderStatus) {
    see("learners", whole(leader.learners));
    // `followers` was the name of `learners` until 3.5, and older dashboards still query it.
    see("followers", whole(leader.learners));
    see("synced_followers", whole(leader.synced_followers));
    see("synced_observers", whole(leader.synced_observers));
    let others = leader.synced_non_voting_followers;
    see("synced_non_voting_followers", whole(others));
    see("pending_syncs", whole(leader.pending_syncs));
    see("leader_uptime", Number::Whole(leader.uptime_ms.into()));
    sizes(see, "proposal_size", leader.proposal_sizes);
}

/// Emits the last, minimum and maximum size. Each is -1 before the first sample.
pub(super) fn sizes(see: &mut impl FnMut(&str, Number), name: &str, sizes: Option<[u64; 3]>) {
    for (index, which) in ["last", "min", "max"].into_iter().enumerate() {
        let size = sizes.map_or(-1, |sizes| i128::from(sizes[index]));
        see(&format!("{which}_{name}"), Number::Whole(size));
    }
}

fn metric(see: &mut impl FnMut(&str, Number), name: &str, value: Value) {
    match value {
        Value::Counter(count) => see(name, Number::Whole(count.into())),
        Value::Gauge(level) => see(name, Number::Whole(level.into())),
        Value::Summary(summary) => summary_lines(see, name, summary),
        Value::Sizes(found) => sizes(see, name, found),
        Value::Histogram(summary, percentiles) => {
            summary_lines(see, name, summary);
            for (which, value) in [
                ("p50", percentiles.p50),
                ("p95", percentiles.p95),
                ("p99", percentiles.p99),
                ("p999", percentiles.p999),
            ] {
                see(&format!("{which}_{name}"), Number::Whole(value.into()));
            }
        }
    }
}

fn summary_lines(see: &mut impl FnMut(&str, Number), name: &str, value: SummaryValue) {
    see(&format!("avg_{name}"), Number::Mean(value.avg));
    for (which, count) in [
        ("min", value.min),
        ("max", value.max),
        ("cnt", value.cnt),
        ("sum", value.sum),
    ] {
        see(&format!("{which}_{name}"), Number::Whole(count.into()));
    }
}
