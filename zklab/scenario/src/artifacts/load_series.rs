//! Downsamples a client history of any length to a few hundred time buckets, for plots.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde_json::Value;
use zkd_proto::ids::{SessionId, Zxid};
use zklab_account::write_pause::WriteWaits;
use zklab_check::history::{HistoryLine, OpLine, Outcome, SessionLine};

/// Maximum number of writes kept from those that the verdict mentions.
const VERDICT_WRITES_KEPT_MAX: usize = 4;

/// Tolerance between a write gap as the workload measured it and as the history shows it.
const WRITE_GAP_TOLERANCE_US: u64 = 5_000;

/// Outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpOutcome {
    Ok,
    Failed,
    Unknown,
}

/// The data about one operation that plots need.
#[derive(Clone, Copy, Debug)]
struct OpPoint {
    /// Time of the response, or of the request if there was none, since the start of the lab.
    at_us: u64,
    latency_us: u64,
    outcome: OpOutcome,
}

/// The parts of a client history that plots need. Times are in microseconds since the start of the
/// lab.
///
/// Client 0 does the setup and reads the final state, so its operations are not part of the
/// workload.
#[derive(Clone, Debug, Default)]
pub struct LoadSeries {
    points: Vec<OpPoint>,
    /// When the first workload client started.
    begin_us: Option<u64>,
    /// Times at which writes were acknowledged, sorted.
    acks_us: Vec<u64>,
    /// The waits of the workload's writes, on the history's clock.
    pub(super) write_waits: WriteWaits,
    /// Whether the history ends with the final state, and so is complete.
    pub is_complete: bool,
    /// Times at which connections were lost.
    pub lost_us: Vec<u64>,
    /// Times at which sessions expired.
    pub expired_us: Vec<u64>,
    /// The node of each connection, by session id and connection number.
    node_by_connection: HashMap<(SessionId, u32), String>,
    /// Third-party clients, whose server is unknown because their library chooses it.
    pub foreign: HashSet<u64>,
    /// History lines of the writes whose zxids the verdict mentions.
    pub named: Vec<Value>,
}

/// Operation counts and latencies in one time bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TimeBucket {
    /// Number of successful operations.
    pub ok: u64,
    /// Number of operations that returned an error.
    pub refused: u64,
    /// Number of operations without a response.
    pub unknown: u64,
    /// Median latency, in microseconds.
    pub p50_us: Option<u64>,
    /// 99th percentile of the latency, in microseconds.
    pub p99_us: Option<u64>,
}

/// A period without an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteGap {
    /// Time of the last acknowledgement before the gap.
    pub from_us: u64,
    /// Time of the first acknowledgement after the gap.
    pub to_us: u64,
}

impl WriteGap {
    /// Returns the length of the gap, in microseconds.
    #[must_use]
    pub fn length_us(self) -> u64 {
        self.to_us - self.from_us
    }
}

impl LoadSeries {
    /// Reads a history file, with times relative to `lab_start_us`. Keeps the lines of writes whose
    /// zxid is in `wanted`, and appends any problems to `notes`.
    pub fn read(
        path: &Path,
        lab_start_us: u64,
        wanted: &HashSet<Zxid>,
        notes: &mut Vec<String>,
    ) -> Self {
        let mut load = Self::default();
        let Ok(file) = File::open(path) else {
            notes.push("history.ndjson is missing, so there are no workload charts".to_owned());
            return load;
        };

        let mut reader = BufReader::with_capacity(1 << 20, file);
        let mut names = HashMap::new();
        let mut line = Vec::with_capacity(512);
        let mut number = 0_u64;
        let mut invalid = 0_u64;
        loop {
            line.clear();
            match reader.read_until(b'\n', &mut line) {
                Ok(0) => break,
                Ok(_) => number += 1,
                Err(_) => {
                    notes.push("history.ndjson could only be read partially".to_owned());
                    break;
                }
            }

            if number == 1 {
                names = node_names(&line);
                continue;
            }

            match HistoryLine::decode(&line) {
                Ok(Some(decoded)) => {
                    load.write_waits.add_line(&decoded);
                    load.add_line(&decoded, lab_start_us, &names);
                    if let HistoryLine::Op(op) = decoded
                        && op.kind.is_write()
                        && wanted.contains(&op.zxid)
                        && load.named.len() < VERDICT_WRITES_KEPT_MAX
                    {
                        load.named.extend(serde_json::from_slice(&line).ok());
                    }
                }
                Ok(None) => {}
                // The last line may be truncated.
                Err(_) if line.last() != Some(&b'\n') => {}
                Err(_) => invalid += 1,
            }
        }

        if invalid > 0 {
            notes.push(format!("history.ndjson has {invalid} invalid lines"));
        }
        load.acks_us.sort_unstable();
        load
    }

    fn add_line(&mut self, line: &HistoryLine<'_>, start_us: u64, names: &HashMap<String, String>) {
        match line {
            HistoryLine::Op(op) => self.add_op(op, start_us),
            HistoryLine::Open(SessionLine {
                session,
                conn,
                node,
                client,
                at,
            }) => {
                self.note_start(*client, at.saturating_sub(start_us));
                if node.is_empty() {
                    self.foreign.insert(u64::from(*client));
                }
                let name = names.get(*node).cloned();
                let name = name.unwrap_or_else(|| node_of(node));
                self.node_by_connection.insert((*session, *conn), name);
            }
            // Client 0 abandons its sessions on purpose.
            HistoryLine::Lost(mark) | HistoryLine::Expired(mark) if mark.client == 0 => {}
            HistoryLine::Lost(mark) => self.lost_us.push(mark.at.saturating_sub(start_us)),
            HistoryLine::Expired(mark) => self.expired_us.push(mark.at.saturating_sub(start_us)),
            HistoryLine::End { .. } => self.is_complete = true,
            HistoryLine::Event(_) | HistoryLine::Final(_) => {}
        }
    }

    fn note_start(&mut self, client: u32, at_us: u64) {
        if client > 0 {
            self.begin_us = Some(self.begin_us.map_or(at_us, |known| known.min(at_us)));
        }
    }

    fn add_op(&mut self, op: &OpLine<'_>, start_us: u64) {
        if op.client == 0 {
            return;
        }
        self.note_start(op.client, op.t0.saturating_sub(start_us));
        let (at, end) = match op.outcome {
            Outcome::Ok => (op.t1, OpOutcome::Ok),
            Outcome::Failed(_) => (op.t1, OpOutcome::Failed),
            Outcome::Unknown => (op.t0, OpOutcome::Unknown),
        };
        let at_us = at.saturating_sub(start_us);
        if op.kind.is_write() && end == OpOutcome::Ok {
            self.acks_us.push(at_us);
        }
        self.points.push(OpPoint {
            at_us,
            latency_us: at.saturating_sub(op.t0),
            outcome: end,
        });
    }

    /// Creates a series that contains only these connections, for tests.
    #[cfg(any(test, feature = "test-support"))]
    pub fn with_connections(connections: &[(i64, u32, &str)]) -> Self {
        let nodes = connections
            .iter()
            .map(|(session, conn, node)| ((SessionId(*session), *conn), (*node).to_owned()));
        Self {
            node_by_connection: nodes.collect(),
            ..Self::default()
        }
    }

    /// Returns true if there are no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.points.is_empty()
    }

    /// Returns the number of operations.
    #[must_use]
    pub fn op_count(&self) -> usize {
        self.points.len()
    }

    /// Returns the time of the last operation.
    #[must_use]
    pub fn end_us(&self) -> u64 {
        let last = self.points.iter().map(|point| point.at_us).max();
        last.unwrap_or_default()
    }

    /// Returns the node of one of a session's connections.
    #[must_use]
    pub fn node(&self, session: SessionId, conn: u32) -> Option<&str> {
        self.node_by_connection
            .get(&(session, conn))
            .map(String::as_str)
    }

    /// Aggregates the operations up to `end_us` into buckets of `width_us`.
    #[must_use]
    pub fn buckets(&self, width_us: u64, end_us: u64) -> Vec<TimeBucket> {
        let width_us = width_us.max(1);
        let len = usize::try_from(end_us / width_us + 1).unwrap_or(1);
        let mut columns = vec![TimeBucket::default(); len];
        let mut times: Vec<Vec<u64>> = vec![Vec::new(); len];

        for point in &self.points {
            let at = usize::try_from(point.at_us / width_us).unwrap_or(usize::MAX);
            let Some(column) = columns.get_mut(at) else {
                continue;
            };
            match point.outcome {
                OpOutcome::Ok => column.ok += 1,
                OpOutcome::Failed => column.refused += 1,
                OpOutcome::Unknown => column.unknown += 1,
            }
            if point.outcome != OpOutcome::Unknown {
                times[at].push(point.latency_us);
            }
        }

        for (column, times) in columns.iter_mut().zip(&mut times) {
            times.sort_unstable();
            let rank = |percent: usize| {
                let rank = (times.len() * percent).div_ceil(100);
                times.get(rank.saturating_sub(1)).copied()
            };
            column.p50_us = rank(50);
            column.p99_us = rank(99);
        }
        columns
    }

    /// Returns the `max_count` longest write gaps of at least `min_us`, in time order. `longest_us`
    /// is the longest gap as the workload measured it. This locates the only figure that a run
    /// without facts has recorded; all other runs have write pauses.
    #[must_use]
    pub fn longest_write_gaps(
        &self,
        min_us: u64,
        max_count: usize,
        longest_us: u64,
    ) -> Vec<WriteGap> {
        let pairs = self.acks_us.windows(2);
        let mut gaps: Vec<WriteGap> = pairs
            .map(|pair| WriteGap {
                from_us: pair[0],
                to_us: pair[1],
            })
            .collect();
        gaps.extend(self.gap_at_start_or_end(longest_us));
        gaps.retain(|gap| gap.length_us() >= min_us);
        gaps.sort_by_key(|gap| std::cmp::Reverse(gap.length_us()));
        gaps.truncate(max_count);

        // The workload measures in the order in which it handles responses, which can differ
        // slightly from time order. Use its value.
        if let Some(longest) = gaps.first_mut()
            && longest.length_us() < longest_us
        {
            longest.from_us = longest.to_us.saturating_sub(longest_us);
        }

        gaps.sort_by_key(|gap| gap.from_us);
        gaps
    }

    /// Returns the gap at the start or end of the workload, if the longest measured gap does not
    /// lie between two acknowledgements.
    fn gap_at_start_or_end(&self, longest_us: u64) -> Option<WriteGap> {
        let pairs = self.acks_us.windows(2).map(|pair| pair[1] - pair[0]);
        let known_us = pairs.max().unwrap_or_default();
        if longest_us <= known_us + known_us / 4 + WRITE_GAP_TOLERANCE_US {
            return None;
        }
        let begin_us = self.begin_us?;
        let first_us = self.acks_us.first();
        let gap = match (first_us, self.acks_us.last()) {
            (Some(first), _) if (first - begin_us.min(*first)) * 2 > longest_us => WriteGap {
                from_us: first.saturating_sub(longest_us),
                to_us: *first,
            },
            (_, last) => {
                let from_us = last.copied().unwrap_or(begin_us);
                WriteGap {
                    from_us,
                    to_us: from_us + longest_us,
                }
            }
        };
        Some(gap)
    }
}

/// Maps the addresses in the history's header line to node names. They are listed in node order.
fn node_names(line: &[u8]) -> HashMap<String, String> {
    let header: Value = serde_json::from_slice(line).unwrap_or_default();
    let addresses = header["servers"].as_array().into_iter().flatten();
    addresses
        .enumerate()
        .filter_map(|(index, address)| {
            Some((address.as_str()?.to_owned(), format!("n{}", index + 1)))
        })
        .collect()
}

/// Derives a node's name from the last octet of its address.
fn node_of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match host.rsplit_once('.') {
        Some((net, number)) if net != "127.0.0" => format!("n{number}"),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(ops: &[(u64, u64, OpOutcome)]) -> LoadSeries {
        let points = ops.iter().map(|&(t0, t1, end)| OpPoint {
            at_us: t1,
            latency_us: t1 - t0,
            outcome: end,
        });
        LoadSeries {
            points: points.collect(),
            acks_us: ops.iter().map(|op| op.1).collect(),
            ..LoadSeries::default()
        }
    }

    #[test]
    fn buckets_have_counts_and_percentiles() {
        let load = load(&[
            (0, 5, OpOutcome::Ok),
            (1, 9, OpOutcome::Failed),
            (12, 12, OpOutcome::Unknown),
            (10, 25, OpOutcome::Ok),
        ]);
        let columns = load.buckets(10, 29);
        assert_eq!(columns.len(), 3);
        assert_eq!((columns[0].ok, columns[0].refused), (1, 1));
        assert_eq!((columns[0].p50_us, columns[0].p99_us), (Some(5), Some(8)));
        assert_eq!((columns[1].unknown, columns[1].p50_us), (1, None));
        assert_eq!(columns[2].p99_us, Some(15));
    }

    #[test]
    fn longest_gaps_are_in_time_order() {
        let load = load(&[
            (0, 0, OpOutcome::Ok),
            (0, 50, OpOutcome::Ok),
            (0, 60, OpOutcome::Ok),
            (0, 160, OpOutcome::Ok),
        ]);
        let lengths = |min, max| -> Vec<u64> {
            let gaps = load.longest_write_gaps(min, max, 0);
            gaps.iter().map(|gap| gap.length_us()).collect()
        };
        assert_eq!(lengths(20, 5), [50, 100]);
        assert_eq!(lengths(1, 1), [100]);
    }

    #[test]
    fn gap_at_start_or_end_of_workload_is_included() {
        let mut load = load(&[(0, 100_000, OpOutcome::Ok), (0, 130_000, OpOutcome::Ok)]);
        load.begin_us = Some(90_000);
        let gaps = |load: &LoadSeries, longest| -> Vec<(u64, u64)> {
            let gaps = load.longest_write_gaps(20_000, 5, longest);
            gaps.iter().map(|gap| (gap.from_us, gap.to_us)).collect()
        };
        assert_eq!(gaps(&load, 30_000), [(100_000, 130_000)]);
        assert_eq!(
            gaps(&load, 31_000),
            [(99_000, 130_000)],
            "the workload's measurement takes precedence"
        );
        let open = [(100_000, 130_000), (130_000, 930_000)];
        assert_eq!(gaps(&load, 800_000), open);
        load.begin_us = Some(10_000);
        assert_eq!(gaps(&load, 90_000)[0], (10_000, 100_000));
        load.acks_us.clear();
        assert_eq!(
            gaps(&load, 500_000),
            [(10_000, 510_000)],
            "nothing was ever written"
        );
    }

    #[test]
    fn node_name_is_derived_from_address() {
        assert_eq!(node_of("10.77.0.3:2181"), "n3");
        assert_eq!(node_of("127.0.4.2:2181"), "n2");
        assert_eq!(node_of("127.0.0.1:2181"), "127.0.0.1:2181");
        let names = node_names(br#"{"k":"history","servers":["127.0.0.1:2181","127.0.0.1:2182"]}"#);
        assert_eq!(names["127.0.0.1:2182"], "n2");
    }
}
