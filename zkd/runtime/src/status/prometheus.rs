//! Exports all metrics in the Prometheus text format 0.0.4.
//!
//! The names are those of Apache 3.9. Each counter also has its 3.10 name, which ends in `_total`,
//! and each summary has the quantiles of both versions. Durations are also exported as
//! `zkd_*_seconds` histograms, because quantiles cannot be aggregated across servers.
//!
//! Invariant: every value is a number. The quantile of an empty summary is 0, where Apache reports
//! `NaN`.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use zkd_state::data_state::OutageCause;
use zkd_state::metrics::{
    ALWAYS_EMPTY_SUMMARIES, ALWAYS_ZERO_COUNTERS, Distribution, Metrics, PROMETHEUS_STUB_SUMMARIES,
    SummaryValue, TaggedDistribution, Value,
};

use super::four_letter::line;
use super::{ProcessStatus, Status, java_format, monitor};

/// Rotation interval of the quantile window. Rotation happens during a scrape, so rare scrapes make
/// the window longer.
const QUANTILE_WINDOW_MS: u64 = 60_000;

/// Counters that Apache exports as gauges.
const COUNTERS_AS_GAUGES: [&str; 1] = ["auth_failed_count"];

/// The distributions of all summaries at an earlier time.
type DistributionSnapshot = BTreeMap<MetricKey, Distribution>;

/// A metric's name and, for a per-follower metric, the follower's id.
type MetricKey = (&'static str, Option<i64>);

/// Renders Prometheus responses. It keeps earlier distributions to compute recent quantiles.
#[derive(Debug, Default)]
pub struct PrometheusExporter {
    /// Time at which `newer` was captured.
    rotated_ms: u64,
    older: DistributionSnapshot,
    newer: DistributionSnapshot,
}

impl PrometheusExporter {
    /// Renders the response to a scrape. `now_ms` is the time on any monotonic clock.
    pub fn render(
        &mut self,
        status: &Status,
        metrics: &Metrics,
        process: Option<&ProcessStatus>,
        now_ms: u64,
    ) -> String {
        let mut recorded = Vec::new();
        metrics.visit_recorded(|name, numbers| recorded.push(((name, None), numbers)));
        metrics.visit_per_follower(|name, key, histogram| {
            let numbers = TaggedDistribution::Latencies(histogram.distribution());
            recorded.push(((name, Some(key)), numbers));
        });

        if now_ms.saturating_sub(self.rotated_ms) >= QUANTILE_WINDOW_MS {
            self.rotated_ms = now_ms;
            self.older = std::mem::take(&mut self.newer);
            self.newer = recorded
                .iter()
                .map(|(metric, numbers)| (*metric, numbers.distribution().clone()))
                .collect();
        }

        let mut page = ResponseWriter::default();
        page.write_server_metrics(status);
        metrics.visit(|name, value| page.metric(name, &value));
        for name in ALWAYS_ZERO_COUNTERS {
            page.counter(name, 0);
        }
        for (name, has_percentiles) in ALWAYS_EMPTY_SUMMARIES {
            let empty = Distribution::default();
            page.header(name, "summary");
            page.summary(name, None, (&empty, &empty), 1.0, has_percentiles);
        }
        page.namespaces(metrics);
        page.problems(metrics);
        page.data_state(metrics);
        for name in PROMETHEUS_STUB_SUMMARIES
            .iter()
            .filter(|name| !name.ends_with("_per_namespace"))
        {
            let help = "not measured by zkd";
            line!(page.text, "# HELP {name} {help}\n# TYPE {name} summary");
            line!(page.text, "{name}_sum 0\n{name}_count 0");
        }

        // The format requires all series of one metric to be adjacent.
        for group in recorded.chunk_by(|(one, _), (other, _)| one.0 == other.0) {
            page.write_distributions(group, &self.older);
        }
        if let Some(process) = process {
            page.write_process_metrics(process, status);
        }
        with_float_samples(&page.text)
    }
}

/// Gives each whole sample a decimal point, as Apache does, except those of the `zkd_` metrics.
fn with_float_samples(page: &str) -> String {
    let mut text = String::with_capacity(page.len());
    for row in page.lines() {
        let value = row.rsplit(' ').next().unwrap_or_default();
        let is_exempt = row.starts_with('#') || row.starts_with("zkd_");
        let needs_point = !is_exempt && value.parse::<i128>().is_ok();
        text.extend([row, if needs_point { ".0\n" } else { "\n" }]);
    }
    text
}

/// Builder for the response text.
#[derive(Default)]
struct ResponseWriter {
    text: String,
}

impl ResponseWriter {
    fn header(&mut self, name: &str, kind: &str) {
        line!(self.text, "# HELP {name} {name}\n# TYPE {name} {kind}");
    }

    fn gauge(&mut self, name: &str, value: impl Display) {
        self.header(name, "gauge");
        line!(self.text, "{name} {value}");
    }

    /// Writes a counter under both its 3.9 and its 3.10 name.
    fn counter(&mut self, name: &str, count: u64) {
        if COUNTERS_AS_GAUGES.contains(&name) {
            return self.gauge(name, count);
        }
        self.header(name, "counter");
        line!(self.text, "{name} {count}");
        if !name.ends_with("_total") {
            self.header(&format!("{name}_total"), "counter");
            line!(self.text, "{name}_total {count}");
        }
    }

    fn write_server_metrics(&mut self, status: &Status) {
        let mut emit = |name: &str, number: monitor::Number| {
            let value = match number {
                monitor::Number::Integer(whole) => whole.to_string(),
                monitor::Number::Float(mean) => java_format::format_mean(mean),
            };
            self.gauge(name, value);
        };
        emit(
            "zkd_serving",
            monitor::Number::Integer(status.serving.is_some().into()),
        );
        monitor::emit_open_files(status, &mut emit);

        let Some(serving) = &status.serving else {
            return;
        };
        monitor::emit_gauges(serving, &mut emit);
        if let Some(peer) = &serving.peer {
            let size = i128::try_from(peer.quorum_size).unwrap_or(i128::MAX);
            emit("quorum_size", monitor::Number::Integer(size));
        }
        if let Some(leader) = &serving.leader {
            monitor::emit_leader_metrics(&mut emit, leader);
        }

        for (name, namespaces) in monitor::quota_totals_by_namespace(status) {
            if !namespaces.is_empty() {
                self.header(name, "gauge");
            }
            for (namespace, number) in namespaces {
                let namespace = escape_label(&namespace);
                line!(self.text, "{name}{{key=\"{namespace}\"}} {number}");
            }
        }
    }

    fn data_state(&mut self, metrics: &Metrics) {
        let report = metrics.data.report();
        let (state, reason) = (
            report.reason.state().name(),
            report.reason.name_and_description().0,
        );
        let id = report.ensemble_id.unwrap_or_default();
        self.header("zkd_data_state", "gauge");
        line!(
            self.text,
            "zkd_data_state{{state=\"{state}\",reason=\"{reason}\",ensemble_id=\"{id}\"}} 1"
        );

        let cause = metrics.data.outage().map(|outage| outage.cause());
        let is_waiting = matches!(cause, Some(OutageCause::Waiting(..)));
        self.header("zkd_waiting_for_voters", "gauge");
        line!(self.text, "zkd_waiting_for_voters {}", u8::from(is_waiting));
    }

    /// Writes a gauge for each server with a partial failure.
    fn problems(&mut self, metrics: &Metrics) {
        for problem in zkd_state::metrics::Problem::ALL {
            let (name, servers) = (
                problem.metric_name(),
                metrics.problems.servers_with(problem),
            );
            if !servers.is_empty() {
                self.header(name, "gauge");
            }
            for sid in servers {
                line!(self.text, "{name}{{key=\"{sid}\"}} 1");
            }
        }
    }

    /// Writes the metrics by namespace. The summaries have no quantiles.
    fn namespaces(&mut self, metrics: &Metrics) {
        let all = metrics.namespaces.by_label(escape_label);
        for (kind, help) in [
            ("read", "bytes per read; estimated from a sample under load"),
            ("write", "bytes per write"),
        ] {
            let name = format!("{kind}_per_namespace");
            line!(self.text, "# HELP {name} {help}\n# TYPE {name} summary");
            for (key, usage) in &all {
                let sizes = if kind == "read" {
                    usage.reads
                } else {
                    usage.writes
                };
                let SummaryValue { sum, cnt, .. } = sizes.value();
                line!(self.text, "{name}_sum{{key=\"{key}\"}} {sum}");
                line!(self.text, "{name}_count{{key=\"{key}\"}} {cnt}");
            }
        }

        for suffix in ["", "_total"] {
            let name = format!("quota_exceeded_error_per_namespace{suffix}");
            self.header(&name, "counter");
            for (key, usage) in &all {
                line!(self.text, "{name}{{key=\"{key}\"}} {}", usage.quota_errors);
            }
        }
    }

    fn metric(&mut self, name: &str, value: &Value) {
        match value {
            Value::Counter(count) => self.counter(name, *count),
            Value::Gauge(level) => self.gauge(name, monitor::Number::of_gauge(name, *level)),
            Value::Sizes(found) => {
                monitor::emit_sizes(&mut |name, number| self.gauge(name, number), name, *found);
            }
            // `recorded` writes these from their full distribution.
            Value::Summary(SummaryValue { .. }) | Value::Histogram(..) => {}
        }
    }

    /// Writes one metric for each of its keys: as a summary and, for durations, also as a
    /// histogram.
    fn write_distributions(
        &mut self,
        group: &[(MetricKey, TaggedDistribution)],
        older: &DistributionSnapshot,
    ) {
        let Some(((name, _), first)) = group.first() else {
            return;
        };
        let (scale, has_percentiles) = match first {
            TaggedDistribution::Sizes(_) => (1.0, false),
            TaggedDistribution::Times(_) => (1000.0, false),
            TaggedDistribution::Latencies(_) => (1000.0, true),
        };

        self.header(name, "summary");
        for (metric, numbers) in group {
            let all = numbers.distribution();
            let recent = older
                .get(metric)
                .map_or_else(|| all.clone(), |before| all.since(before));
            self.summary(name, metric.1, (all, &recent), scale, has_percentiles);
        }
        if matches!(first, TaggedDistribution::Sizes(_)) {
            return;
        }

        // Drop the suffix of names like `fsynctime` and `election_time`, because `_seconds`
        // replaces it.
        let stem = name.trim_end_matches("_ms").trim_end_matches("time");
        let name = format!("zkd_{}_seconds", stem.trim_end_matches('_'));
        self.header(&name, "histogram");
        for ((_, key), numbers) in group {
            self.histogram(&name, *key, numbers.distribution());
        }
    }

    /// Writes a summary: the quantiles from `recent`, and the sum and count from `all`. Values are
    /// divided by `scale`.
    #[expect(
        clippy::cast_precision_loss,
        reason = "Prometheus values are 64-bit floats"
    )]
    fn summary(
        &mut self,
        name: &str,
        key: Option<i64>,
        (all, recent): (&Distribution, &Distribution),
        scale: f64,
        has_percentiles: bool,
    ) {
        let quantiles: &[(&str, u64)] = if has_percentiles {
            &[("0.5", 500), ("0.9", 900), ("0.95", 950), ("0.99", 990)]
        } else {
            &[("0.5", 500)]
        };
        for (quantile, per_mille) in quantiles {
            let value = recent.quantile(*per_mille) as f64 / scale;
            let labels = labels(key, Some(("quantile", quantile)));
            line!(self.text, "{name}{labels} {value}");
        }
        let labels = labels(key, None);
        line!(self.text, "{name}_sum{labels} {}", all.sum as f64 / scale);
        line!(self.text, "{name}_count{labels} {}", all.count());
    }

    /// Writes a distribution of microseconds as a histogram in seconds.
    #[expect(
        clippy::cast_precision_loss,
        reason = "Prometheus values are 64-bit floats"
    )]
    fn histogram(&mut self, name: &str, key: Option<i64>, all: &Distribution) {
        let seconds = |us: u64| us as f64 / 1e6;
        for (us, count) in all.cumulative() {
            let labels = labels(key, Some(("le", &seconds(us).to_string())));
            line!(self.text, "{name}_bucket{labels} {count}");
        }
        let count = all.count();
        let end = labels(key, Some(("le", "+Inf")));
        let labels = labels(key, None);
        line!(self.text, "{name}_bucket{end} {count}");
        line!(self.text, "{name}_sum{labels} {:?}", seconds(all.sum));
        line!(self.text, "{name}_count{labels} {count}");
    }

    /// Writes the `process_*` metrics that a JVM exports, followed by the emulated JVM metrics.
    fn write_process_metrics(&mut self, process: &ProcessStatus, status: &Status) {
        let name = "process_cpu_seconds_total";
        self.header(name, "counter");
        line!(self.text, "{name} {}", process.cpu_seconds);
        self.gauge("process_start_time_seconds", process.start_seconds);
        self.gauge("process_resident_memory_bytes", process.resident_bytes);
        self.gauge("process_virtual_memory_bytes", process.virtual_bytes);
        if let (Some(open), Some(max)) = (status.open_files, status.open_files_max) {
            self.gauge("process_open_fds", open);
            self.gauge("process_max_fds", max);
        }
        self.write_emulated_jvm_metrics(process);
    }

    /// Writes the JVM metrics that dashboards query. The process's resident memory is reported as
    /// the heap, and JVM-only values as 0.
    fn write_emulated_jvm_metrics(&mut self, process: &ProcessStatus) {
        let used = process.resident_bytes;
        let max = process.memory_max_bytes;
        let threads = process.threads;

        for (name, heap, nonheap) in [
            ("jvm_memory_bytes_used", used, "0"),
            ("jvm_memory_used_bytes", used, "0"),
            ("jvm_memory_bytes_committed", used, "0"),
            ("jvm_memory_committed_bytes", used, "0"),
            // -1 is no limit.
            ("jvm_memory_bytes_max", max, "-1"),
            ("jvm_memory_max_bytes", max, "-1"),
        ] {
            self.header(name, "gauge");
            line!(self.text, "{name}{{area=\"heap\"}} {heap}");
            line!(self.text, "{name}{{area=\"nonheap\"}} {nonheap}");
        }

        for (name, label, value) in [
            ("jvm_memory_pool_bytes_used", "{pool=\"process\"}", used),
            (
                "jvm_memory_pool_bytes_committed",
                "{pool=\"process\"}",
                used,
            ),
            ("jvm_memory_pool_bytes_max", "{pool=\"process\"}", max),
            ("jvm_threads_current", "", threads),
            ("jvm_threads_state", "{state=\"UNKNOWN\"}", threads),
            ("jvm_threads_deadlocked", "", 0),
            ("jvm_classes_loaded", "", 0),
        ] {
            self.header(name, "gauge");
            line!(self.text, "{name}{label} {value}");
        }

        let name = "jvm_gc_collection_seconds";
        self.header(name, "summary");
        line!(
            self.text,
            "{name}_sum{{gc=\"none\"}} 0\n{name}_count{{gc=\"none\"}} 0"
        );
    }
}

/// Formats labels such as `{key="1",le="0.001"}`. Returns an empty string if there are none.
fn labels(key: Option<i64>, other: Option<(&str, &str)>) -> String {
    let key = key.map(|key| format!("key=\"{key}\""));
    let other = other.map(|(name, value)| format!("{name}=\"{value}\""));
    let all: Vec<String> = key.into_iter().chain(other).collect();
    if all.is_empty() {
        return String::new();
    }
    format!("{{{}}}", all.join(","))
}

/// Escapes `text` for use as a label value.
fn escape_label(text: &str) -> String {
    text.replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value<'a>(text: &'a str, start: &str) -> &'a str {
        let mut lines = text.lines();
        let found = lines.find_map(|line| line.strip_prefix(start)?.strip_prefix(' '));
        found.unwrap_or_else(|| panic!("no {start} in\n{text}"))
    }

    #[test]
    fn quantiles_are_windowed_and_counts_are_cumulative() {
        let (metrics, mut scrapes) = (Metrics::default(), PrometheusExporter::default());
        let mut scrape = |now_ms| {
            let (status, process) = (Status::default(), ProcessStatus::default());
            scrapes.render(&status, &metrics, Some(&process), now_ms)
        };
        metrics.readlatency.record_us(8_000);
        let median = "readlatency{quantile=\"0.5\"}";
        assert_eq!(value(&scrape(100_000), median), "8.0");
        metrics.readlatency.record_us(2_000);
        assert_eq!(value(&scrape(170_000), median), "2.047");
        let text = scrape(240_000);
        assert_eq!(
            value(&text, median),
            "0.0",
            "an empty window must report 0, not NaN"
        );
        assert_eq!(value(&text, "readlatency_count"), "2.0");
        assert_eq!(value(&text, "readlatency_sum"), "10.0");
        assert_eq!(
            value(&text, "zkd_readlatency_seconds_bucket{le=\"0.004095\"}"),
            "1"
        );
        assert_eq!(value(&text, "zkd_serving"), "0");
    }

    #[test]
    fn a_counter_has_its_names_of_3_9_and_3_10() {
        let metrics = Metrics::default();
        metrics.looking_count.increment();
        let text = PrometheusExporter::default().render(&Status::default(), &metrics, None, 0);
        for name in ["looking_count", "looking_count_total"] {
            assert_eq!(value(&text, name), "1.0");
            assert!(text.contains(&format!("# TYPE {name} counter\n")));
        }
        assert!(!text.contains("total_total") && !text.contains("NaN"));
        let mut types: Vec<&str> = text.lines().filter(|l| l.starts_with("# TYPE")).collect();
        let count = types.len();
        types.sort_unstable();
        types.dedup();
        assert_eq!(types.len(), count, "each metric name must appear once");
    }

    #[test]
    fn per_follower_series_are_adjacent() {
        let metrics = Metrics::default();
        metrics.ack_latency(1).record_us(2_000);
        metrics.ack_latency(3).record_us(4_000);
        let text = PrometheusExporter::default().render(&Status::default(), &metrics, None, 0);
        assert_eq!(
            value(&text, "ack_latency{key=\"3\",quantile=\"0.5\"}"),
            "4.0"
        );
        let families = text
            .lines()
            .filter(|line| line.contains("ack_latency") && !line.contains("quorum_"))
            .map(|line| line.starts_with("zkd_") || line.contains(" zkd_"));
        assert!(families.is_sorted(), "summaries, then histograms");
        assert_eq!(escape_label("a\"\\\n"), r#"a\"\\\n"#);
    }
}
