//! Benchmark results: the metrics of every round, their medians, and the comparison of two servers.
//! They are rendered as a table, JSON, an HTML page and charts.

pub mod goals;
mod metric;
mod page;
mod plots;

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use serde::{Deserialize, Serialize};
use tabled::builder::Builder;
use tabled::settings::object::Columns;
use tabled::settings::{Alignment, Style};
use zklab_base::error::Exit;
use zklab_bench::{BackgroundStats, HostLoad, Measurement, ResourceUsage, WarmUp};
use zklab_scenario::utc_timestamp;

pub use self::metric::{Metric, MinMedianMax, Unit};
pub use self::page::page;
pub use self::plots::{Chart, charts};
use crate::output::Printer;

/// Maximum number of metrics in the terminal table. The JSON and HTML reports have all of them.
const COLUMNS_MAX: usize = 12;

/// Resource usage per operation, summed over all servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UsagePerOp {
    /// CPU time in µs.
    pub cpu_us: f64,
    /// Bytes passed to write system calls. These go to files and, for some servers, also to
    /// sockets.
    pub written: f64,
    /// Bytes written to disk, in whole pages. Zero for files on tmpfs.
    pub disk: f64,
    /// Number of write system calls.
    pub write_calls: f64,
    /// Number of transaction log fsyncs, as reported by the servers.
    pub syncs: Option<f64>,
    /// Total resident memory of all servers at the end, in bytes. Not divided by operations.
    pub resident: u64,
}

impl UsagePerOp {
    /// Divides the usage by the number of operations, `ops`.
    #[must_use]
    pub fn of(usage: &ResourceUsage, syncs: Option<u64>, ops: u64) -> Self {
        let each = |total: u64| total as f64 / ops.max(1) as f64;
        Self {
            cpu_us: each(usage.cpu_us),
            written: each(usage.written),
            disk: each(usage.disk),
            write_calls: each(usage.write_calls),
            syncs: syncs.map(each),
            resident: usage.resident,
        }
    }
}

/// Results of one benchmark round for one server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Round {
    /// Metric values, by metric key.
    pub figures: BTreeMap<String, f64>,
    /// Throughput and latency that the workload's clients measured.
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Measurement>,
    /// The warm-up before this round, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm_up: Option<WarmUp>,
    /// The servers' resource usage, if the benchmark started them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<UsagePerOp>,
    /// Statistics of the background clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bystanders: Option<BackgroundStats>,
    /// CPU use of unrelated processes, if they can be distinguished from the servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub others: Option<HostLoad>,
    /// CPU time of the load generator per operation, in µs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generator_cpu_us: Option<f64>,
    /// Individual samples in µs from which metrics were computed, by series: `quiet` or `loaded`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samples: BTreeMap<String, Vec<f64>>,
}

impl Round {
    /// Sets the value of a metric, unless it is `None`.
    pub fn put(&mut self, key: &str, value: impl Into<Option<f64>>) {
        if let Some(value) = value.into() {
            self.figures.insert(key.to_owned(), value);
        }
    }
}

/// One of the compared servers, with its results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparedServer {
    /// Display name, such as `zkd 0.1.0`.
    pub name: String,
    /// Results of each round.
    pub rounds: Vec<Round>,
    /// The error that excluded this server from the remaining rounds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}

impl ComparedServer {
    /// Creates a candidate without results.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            rounds: Vec::new(),
            failed: None,
        }
    }

    /// Returns the median and range of a metric over all rounds.
    #[must_use]
    pub(crate) fn min_median_max(&self, key: &str) -> Option<MinMedianMax> {
        let values = self.rounds.iter().map(|round| round.figures.get(key));
        MinMedianMax::of(values.flatten().copied())
    }
}

/// Complete result of a benchmark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BenchReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command, always `bench`.
    pub cmd: String,
    /// Description of the benchmark.
    pub what: String,
    /// Notes needed to interpret the metrics, such as the definition of an operation.
    pub notes: Vec<String>,
    /// Description of the host.
    pub machine: String,
    /// Date of the benchmark, in UTC.
    pub date: String,
    /// Definitions of the metrics that were measured.
    pub kinds: Vec<Metric>,
    /// The compared servers.
    pub sides: Vec<ComparedServer>,
    /// With two servers: the per-round ratios of the first one's metrics to the second one's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ratios: BTreeMap<String, MinMedianMax>,
    /// Results of the baseline, measured in the same run: processes that only relay and fsync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor: Option<ComparedServer>,
    /// For each server: the per-round factors by which its metrics are worse than the baseline's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub above_floor: Vec<BTreeMap<String, MinMedianMax>>,
}

impl BenchReport {
    /// Builds a report and computes the ratios. Metrics without any value are omitted.
    #[must_use]
    pub fn new(
        what: String,
        notes: Vec<String>,
        kinds: Vec<Metric>,
        sides: Vec<ComparedServer>,
    ) -> Self {
        let ratios = match sides.as_slice() {
            [a, b] => kinds
                .iter()
                .filter_map(|kind| Some((kind.key.clone(), ratio(a, b, &kind.key)?)))
                .collect(),
            _ => BTreeMap::new(),
        };
        let has_value = |kind: &Metric| {
            sides
                .iter()
                .any(|side| side.min_median_max(&kind.key).is_some())
        };

        Self {
            v: 1,
            cmd: "bench".to_owned(),
            what,
            notes,
            machine: describe_host(),
            date: utc_timestamp().chars().take(10).collect(),
            kinds: kinds.into_iter().filter(has_value).collect(),
            sides,
            ratios,
            floor: None,
            above_floor: Vec::new(),
        }
    }

    /// Adds the baseline and computes each server's ratios to it.
    pub(crate) fn set_baseline(&mut self, floor: ComparedServer) {
        let above = |side: &ComparedServer| {
            let of = |kind: &Metric| match kind.more_is_better {
                true => ratio(&floor, side, &kind.key),
                false => ratio(side, &floor, &kind.key),
            };
            let compared = self.kinds.iter().filter(|kind| kind.compared);
            compared
                .filter_map(|kind| Some((kind.key.clone(), of(kind)?)))
                .collect()
        };
        self.above_floor = self.sides.iter().map(above).collect();
        self.floor = Some(floor);
    }

    /// Returns the candidates, followed by the baseline if there is one.
    fn servers_and_baseline(&self) -> impl Iterator<Item = &ComparedServer> {
        self.sides.iter().chain(&self.floor)
    }

    /// Returns the exit status, which is `Missed` if any problem invalidates the measurement.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self.problems().is_empty() {
            true => Exit::Ok,
            false => Exit::Missed,
        }
    }

    /// Returns the problems that invalidate the measurement, such as failed operations.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut all = Vec::new();
        for side in &self.sides {
            if let Some(failed) = &side.failed {
                all.push(format!(
                    "{}: {failed}; it was excluded from the remaining rounds",
                    side.name
                ));
            }

            for round in &side.rounds {
                if let Some(outcome) = &round.outcome
                    && (outcome.failed > 0 || outcome.lost > 0)
                {
                    let error = outcome
                        .first_error
                        .map_or(String::new(), |code| format!(" (error {code})"));
                    all.push(format!(
                        "{}: {} operations failed{error} and {} connections were lost, so the \
                         result is invalid",
                        side.name, outcome.failed, outcome.lost
                    ));
                }

                if round.figures.get("snapshots") == Some(&0.0) {
                    all.push(format!(
                        "{} took no snapshot during the measurement; increase --for",
                        side.name
                    ));
                }

                if let Some(stats) = &round.bystanders
                    && (stats.late > 0 || stats.lost > 0)
                {
                    all.push(format!(
                        "{}: background clients had {} late heartbeats out of {}, and {} lost \
                         connections or operations",
                        side.name, stats.late, stats.heartbeats, stats.lost
                    ));
                }
            }
        }
        all
    }

    /// Describes the warm-up of each server, and warns about those that never became stable.
    #[must_use]
    pub fn describe_warm_ups(&self) -> Vec<String> {
        let describe = |side: &ComparedServer| {
            let all: Vec<WarmUp> = side
                .rounds
                .iter()
                .filter_map(|round| round.warm_up)
                .collect();
            let first = all.first()?;
            if first.stable.is_none() {
                return Some(format!(
                    "{}: fixed warm-up of {} s",
                    side.name, first.seconds
                ));
            }

            let durations = all.iter().map(|warm_up| match warm_up.stable {
                Some(false) => format!("{} s (not stable)", warm_up.seconds),
                _ => format!("{} s", warm_up.seconds),
            });
            let durations = durations.collect::<Vec<_>>().join(", ");
            Some(
                match all.iter().all(|warm_up| warm_up.stable == Some(true)) {
                    true => format!(
                        "{}: throughput was stable after a warm-up of {durations}",
                        side.name
                    ),
                    false => format!(
                        "{}: warm-up of {durations}; warning: the server did not reach a steady \
                     state, so the results may be unreliable; compare with a higher --warm-up-factor",
                        side.name
                    ),
                },
            )
        };
        self.sides.iter().filter_map(describe).collect()
    }

    /// Returns a warning if other load or steal time on the host makes the results unreliable.
    #[must_use]
    pub fn busy_host_warning(&self) -> Option<String> {
        let rounds = self.sides.iter().flat_map(|side| &side.rounds);
        let others = rounds.filter_map(|round| round.others.as_ref());
        let most_stolen = others
            .clone()
            .max_by(|a, b| a.stolen.total_cmp(&b.stolen))?;
        let busiest = others.max_by(|a, b| a.processors.total_cmp(&b.processors))?;
        if most_stolen.has_high_steal() && !busiest.is_busy() {
            return Some(format!(
                "The host was busy: steal time reached {:.1} of its {} virtual CPUs. Results are \
                 better on an idle host.",
                most_stolen.stolen, most_stolen.of
            ));
        }
        busiest.is_busy().then(|| {
            format!(
                "The host was busy: other processes used up to {:.1} of its {} CPUs (load average \
                 {:.1}). Results are better on an idle host.",
                busiest.processors, busiest.of, busiest.load_average
            )
        })
    }

    /// Returns the factor by which the first server is better in a metric. Above 1 is better,
    /// whether the metric should be high or low.
    #[must_use]
    pub(crate) fn first_server_advantage(&self, kind: &Metric) -> Option<MinMedianMax> {
        let ratio = self.ratios.get(&kind.key)?;
        let advantage = if kind.more_is_better {
            *ratio
        } else {
            ratio.inverse()
        };
        let is_valid = advantage.median.is_finite() && advantage.median > 0.0;
        is_valid.then_some(advantage)
    }

    /// Prints the report as text or JSON.
    pub fn show(&self, out: &Printer) {
        out.json(self);
        out.line(&format!("{} · {} · {}", self.what, self.machine, self.date));
        out.line(&self.table());
        for line in self
            .comparison_lines()
            .into_iter()
            .chain(self.describe_warm_ups())
        {
            out.line(&line);
        }
        if let Some(line) = self.busy_host_warning() {
            out.line(&line);
        }
        for complaint in self.problems() {
            out.line(&complaint);
        }
    }

    /// Compares the first server with the second, in one line per compared metric.
    fn comparison_lines(&self) -> Vec<String> {
        let [a, b] = self.sides.as_slice() else {
            return Vec::new();
        };
        let rounds = a.rounds.len().min(b.rounds.len());
        let spans = if rounds > 1 {
            format!(", median of {rounds} rounds (min–max)")
        } else {
            String::new()
        };
        let mut lines = vec![format!("{} compared with {}{spans}:", a.name, b.name)];
        let metrics = self.kinds.iter().filter(|kind| kind.compared);
        lines.extend(metrics.filter_map(|kind| {
            let verdict = self.first_server_advantage(kind)?.format_advantage();
            Some(format!("  {verdict}  {}", kind.name))
        }));
        lines
    }

    fn table(&self) -> String {
        let kinds: Vec<&Metric> = self.kinds.iter().take(COLUMNS_MAX).collect();
        let mut table = Builder::new();
        let heads = kinds.iter().map(|kind| kind.head.clone());
        table.push_record(
            std::iter::once(String::new())
                .chain(heads)
                .chain(["ROUNDS".to_owned()]),
        );

        for side in self.servers_and_baseline() {
            let cells = kinds
                .iter()
                .map(|kind| match side.min_median_max(&kind.key) {
                    Some(spread) => kind.unit.format(spread.median),
                    None => "–".to_owned(),
                });
            let name = std::iter::once(side.name.clone());
            let rounds = std::iter::once(side.rounds.len().to_string());
            table.push_record(name.chain(cells).chain(rounds));
        }

        for (side, above) in self.sides.iter().zip(&self.above_floor) {
            let cells = kinds.iter().map(|kind| above.get(&kind.key));
            let cells =
                cells.map(|above| above.map_or(String::new(), MinMedianMax::format_median_ratio));
            table.push_record(std::iter::once(format!("{} vs baseline", side.name)).chain(cells));
        }
        render_table(table, 1..)
    }
}

/// Renders a table without borders or trailing spaces. `number_columns` are right-aligned.
fn render_table(table: Builder, number_columns: impl RangeBounds<usize>) -> String {
    let mut table = table.build();
    table.with(Style::blank());
    table.modify(Columns::new(number_columns), Alignment::right());
    let text = table.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    lines.join("\n")
}

/// Returns the median and range of the per-round ratios of `a` to `b` in one metric.
fn ratio(a: &ComparedServer, b: &ComparedServer, key: &str) -> Option<MinMedianMax> {
    let pairs = a.rounds.iter().zip(&b.rounds);
    MinMedianMax::of(pairs.filter_map(|(a, b)| Some(a.figures.get(key)? / b.figures.get(key)?)))
}

/// Describes the host: kernel version and number of CPUs.
fn describe_host() -> String {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    format!("Linux {}, {processors} CPUs", release.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> BenchReport {
        let kinds = vec![
            Metric::new("rate", "OPS/S", "operations a second", Unit::PerSecond).higher_is_better(),
            Metric::new("p99", "P99", "99th percentile", Unit::Micros),
            Metric::new("memory", "MEMORY", "resident memory", Unit::Bytes),
        ];
        let side = |name: &str, rounds: &[(f64, f64)]| ComparedServer {
            name: name.to_owned(),
            rounds: rounds
                .iter()
                .map(|(rate, p99)| {
                    let mut round = Round::default();
                    round.put("rate", *rate);
                    round.put("p99", *p99);
                    round.put("memory", None);
                    round
                })
                .collect(),
            failed: None,
        };
        let sides = vec![
            side("a<b", &[(40.0, 1.0), (60.0, 2.0), (50.0, 3.0)]),
            side("c", &[(10.0, 10.0), (10.0, 10.0), (25.0, 10.0)]),
        ];
        BenchReport::new("writes".to_owned(), Vec::new(), kinds, sides)
    }

    #[test]
    fn round_without_a_snapshot_is_a_problem() {
        for (snapshots, exit) in [(0.0, Exit::Missed), (1.0, Exit::Ok)] {
            let mut report = report();
            report.sides[0].rounds[1].put("snapshots", snapshots);
            assert_eq!(report.exit(), exit);
        }
    }

    #[test]
    fn ratios_are_per_round_and_advantage_is_above_one() {
        let report = report();
        let keys: Vec<&str> = report.kinds.iter().map(|kind| kind.key.as_str()).collect();
        assert_eq!(keys, ["rate", "p99"]);
        let rate = report.first_server_advantage(&report.kinds[0]).unwrap();
        assert_eq!(rate.format_ratio(), "4.00× (2.00–6.00)");
        let p99 = report.first_server_advantage(&report.kinds[1]).unwrap();
        assert_eq!(p99.format_ratio(), "5.00× (3.33–10.0)");
        let expected = [
            "a<b compared with c, median of 3 rounds (min–max):",
            "  4.00× better  (2.00–6.00)  operations a second",
            "  5.00× better  (3.33–10.0)  99th percentile",
        ];
        assert_eq!(report.comparison_lines(), expected);
    }

    #[test]
    fn the_warm_up_is_reported_with_a_warning_if_it_never_became_stable() {
        let mut report = report();
        assert!(report.describe_warm_ups().is_empty());
        let mut set = |side: usize, round: usize, seconds: f64, stable: bool| {
            let stable = Some(stable);
            report.sides[side].rounds[round].warm_up = Some(WarmUp { seconds, stable });
        };
        set(0, 0, 6.0, true);
        set(0, 1, 3.0, true);
        set(1, 0, 120.0, false);
        let lines = report.describe_warm_ups();
        assert_eq!(
            lines[0],
            "a<b: throughput was stable after a warm-up of 6 s, 3 s"
        );
        assert!(lines[1].starts_with("c: warm-up of 120 s (not stable); warning:"));
        assert!(page(&report).contains("120 s (not stable)"));
    }

    #[test]
    fn report_round_trips_through_json() {
        let report = report();
        let text = serde_json::to_string(&report).unwrap();
        assert_eq!(serde_json::from_str::<BenchReport>(&text).unwrap(), report);
    }

    #[test]
    fn page_is_complete_and_escapes_names() {
        let page = page(&report());
        assert!(page.contains("a&lt;b") && !page.contains("a<b"));
        assert!(page.contains("4.00") && page.ends_with("</html>\n"));
        for picture in charts(&report()) {
            assert!(picture.svg.starts_with("<svg xmlns="), "{}", picture.svg);
            assert!(!picture.svg.contains("NaN"), "{}", picture.svg);
        }
    }
}
