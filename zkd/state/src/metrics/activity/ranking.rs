//! Turns a snapshot of the counters and samples into a report. This needs no lock.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use zkd_proto::ids::{ConnId, SessionId};

use super::prefixes::{self, SampleGroup, WeightedSample};
use super::report::{self, ActivityReport, Load, Row, SortKey, Table};
use super::{ClosedConnections, Counts, Requester, Sample, path_text};

/// Recent activity of an open connection.
#[derive(Clone, Debug)]
pub struct OpenConnection {
    pub id: ConnId,
    /// The client's address. The port is 0 if it is unknown.
    pub peer: SocketAddr,
    pub(crate) session: SessionId,
    pub(crate) counts: Counts,
}

/// Copy of everything that a report is computed from.
#[derive(Debug)]
pub struct ActivitySnapshot {
    window_ms: u64,
    closed: Vec<ClosedConnections>,
    pub connections: Vec<OpenConnection>,
    /// The samples, each with the number of requests or watches that it stands for.
    pub(crate) samples: Vec<(Sample, f64)>,
    /// Whether the samples may be only a part of the requests or watches.
    pub(crate) is_sampled: bool,
}

/// The parameters of one report, and its samples.
struct Ranking {
    server_id: i64,
    sort: SortKey,
    limit: usize,
    window_ms: u64,
    samples: Vec<WeightedSample>,
}

impl ActivitySnapshot {
    pub(super) fn new(window_ms: u64, closed: Vec<ClosedConnections>) -> Self {
        Self {
            window_ms,
            closed,
            connections: Vec::new(),
            samples: Vec::new(),
            is_sampled: false,
        }
    }

    /// Returns the `limit` busiest clients, sessions and paths by `sort`.
    pub fn report(&self, server_id: i64, sort: SortKey, limit: usize) -> ActivityReport {
        let weigh = |(sample, weight): &(Sample, f64)| WeightedSample {
            requester: sample.requester,
            op: sample.op,
            path: sample.path.as_deref().map(path_text),
            load: load(&sample.counts, *weight, self.window_ms),
            probability: if sample.has_other_paths {
                0.0 // Unknown, so assume the widest confidence interval.
            } else {
                1.0 / weight
            },
        };
        let ranking = Ranking {
            server_id,
            sort,
            limit,
            window_ms: self.window_ms,
            samples: self.samples.iter().map(weigh).collect(),
        };

        let mut total = Counts::default();
        self.closed.iter().for_each(|slot| total.add(&slot.total));
        self.connections
            .iter()
            .for_each(|connection| total.add(&connection.counts));
        let has_multis = self
            .samples
            .iter()
            .any(|(sample, _)| sample.has_other_paths);

        ActivityReport {
            window_ms: self.window_ms,
            sort,
            connections: self.connections.len() as u64,
            total: load(&total, 1.0, self.window_ms),
            clients: self.clients(&ranking),
            sessions: self.sessions(&ranking),
            paths: ranking.paths(self.is_sampled || has_multis),
        }
    }

    fn clients(&self, ranking: &Ranking) -> Table {
        let closed = self.closed.iter().flat_map(|slot| slot.by_address.iter());
        let open = self.connections.iter().map(|it| (it.peer.ip(), &it.counts));
        let is_lower_bound = self.closed.iter().any(|slot| slot.by_address.has_dropped);
        let new_row = |address: IpAddr| Row {
            name: address.to_string(),
            is_lower_bound,
            ..Row::default()
        };
        ranking.senders(closed.chain(open), |by| by.address, new_row)
    }

    fn sessions(&self, ranking: &Ranking) -> Table {
        let closed = self.closed.iter().flat_map(|slot| slot.by_session.iter());
        let closed = closed.map(|((id, address), counts)| (id, (address, 0).into(), counts));
        let open = (self.connections.iter()).map(|it| (it.session, it.peer, &it.counts));
        let all: Vec<_> = closed.chain(open).collect();
        let peers: BTreeMap<_, SocketAddr> = all.iter().map(|(id, at, _)| (*id, *at)).collect();
        let is_lower_bound = self.closed.iter().any(|slot| slot.by_session.has_dropped);
        let new_row = |session: SessionId| Row {
            name: session.to_string(),
            client: peers.get(&session).map(|peer| match peer.port() {
                0 => peer.ip().to_string(),
                _ => peer.to_string(),
            }),
            is_lower_bound,
            ..Row::default()
        };
        let counts = all.iter().map(|(session, _, counts)| (*session, *counts));
        let counts = counts.filter(|(session, _)| *session != SessionId::NONE);
        ranking.senders(counts, |by| by.session, new_row)
    }
}

impl Ranking {
    /// Sums `counts` by client or session, and returns the busiest ones with their main target.
    fn senders<'c, K: Ord + Copy>(
        &self,
        counts: impl Iterator<Item = (K, &'c Counts)>,
        key_of: impl Fn(Requester) -> K,
        new_row: impl Fn(K) -> Row,
    ) -> Table {
        let mut sums: BTreeMap<K, Counts> = BTreeMap::new();
        for (key, counts) in counts {
            sums.entry(key).or_default().add(counts);
        }

        let loads = sums
            .iter()
            .map(|(key, sum)| (*key, load(sum, 1.0, self.window_ms)));
        let mut loads: Vec<_> = loads.collect();
        loads.sort_by(|(_, left), (_, right)| report::compare(left, right, self.sort));

        let mut groups: BTreeMap<K, SampleGroup<'_>> = BTreeMap::new();
        for sample in &self.samples {
            if let Some(requester) = sample.requester {
                groups
                    .entry(key_of(requester))
                    .or_default()
                    .samples
                    .push(sample);
            }
        }

        let cause_key = self.sort.for_paths();
        let rows = loads.iter().take(self.limit + 1).map(|(key, load)| Row {
            servers: vec![self.server_id],
            load: *load,
            mostly: if 2.0 * load.connects_per_s > load.requests_per_s {
                Some("connect".to_owned())
            } else {
                let mut group = groups.remove(key).unwrap_or_default();
                group.exact = *load;
                group.main_target(cause_key)
            },
            ..new_row(*key)
        });
        Table::new(rows.collect(), self.sort, self.limit)
    }

    fn paths(&self, is_estimate: bool) -> Table {
        let sort = self.sort.for_paths();
        let groups = prefixes::partition(&self.samples, sort).into_iter();
        let rows = groups.map(|(name, group)| Row {
            name,
            servers: vec![self.server_id],
            load: group.load(),
            is_estimate,
            margin_percent: group.margin_percent(sort),
            mostly: group.main_source(sort),
            ..Row::default()
        });
        Table::new(rows.collect(), sort, self.limit)
    }
}

/// Returns the load of `weight` times `counts` within `window_ms`.
fn load(counts: &Counts, weight: f64, window_ms: u64) -> Load {
    let rate = |count: u64| count as f64 * weight * 1000.0 / window_ms as f64;
    Load {
        requests_per_s: rate(counts.requests),
        writes_per_s: rate(counts.writes),
        received_bytes_per_s: rate(counts.received_bytes),
        sent_bytes_per_s: rate(counts.sent_bytes),
        watches: counts.watches as f64 * weight,
        events_per_s: rate(counts.events),
        connects_per_s: rate(counts.connects),
        queued_per_s: rate(counts.queued),
        latency_mean_ms: counts.latency_total_ms as f64 / counts.queued.max(1) as f64,
        latency_max_ms: counts.latency_max_ms as f64,
    }
}
