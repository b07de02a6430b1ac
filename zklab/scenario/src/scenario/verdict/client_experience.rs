//! What each client of the workload experienced: when it was served, when it waited, and when it
//! lost its connection or its session. Times are in microseconds on the event timeline.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::ops::Range;

use serde_json::Value;
use zkd_proto::error::ErrorCode;

use super::errors::is_session_error;
use crate::history::{HistoryLine, OpKind, OpLine, Outcome};
use crate::id::NodeId;

/// Time during which a client, or all clients, got no response to a write.
#[derive(Clone, Debug)]
pub(crate) struct Silence {
    /// The client's number, or `None` for all clients.
    pub(crate) client: Option<u32>,
    pub(crate) during: Range<u64>,
    /// The servers to which the client was connected in that time, or `None` if they are unknown.
    pub(crate) servers: Option<BTreeSet<NodeId>>,
}

#[derive(Debug, Default)]
struct ClientRecord {
    /// The time and the server of each connection. The third-party client hides its server.
    connections: Vec<(u64, Option<NodeId>)>,
    responses_us: Vec<u64>,
    write_responses_us: Vec<u64>,
    /// Whether the client itself has given a reason for the end of its connection.
    is_leaving: bool,
    /// When the client last gave up a connection.
    gave_up_us: u64,
    /// When the last successful write of the current session was sent.
    alive_us: Option<u64>,
}

/// Experience of all clients of a workload.
#[derive(Debug, Default)]
pub(crate) struct ClientExperience {
    during: Range<u64>,
    clients: BTreeMap<u32, ClientRecord>,
    latencies_us: Vec<u64>,
    /// The times at which a client sent a write or lost its connection, sorted.
    demands_us: Vec<u64>,
    /// The time and the description of each connection or session that a client lost.
    pub(crate) interruptions: Vec<(u64, String)>,
    /// For each expired session of a built-in client, the time from its last successful write until
    /// the client learned of the expiry.
    pub(crate) expiries: Vec<Range<u64>>,
}

impl ClientExperience {
    /// Reads the history of a workload that ran on `nodes` while the steps and the heal ran.
    pub(crate) fn read(
        history: impl BufRead,
        nodes: &[NodeId],
        lab_start_us: u64,
        during: Range<u64>,
    ) -> Self {
        let mut all = Self {
            during,
            ..Self::default()
        };
        let mut lines = history.lines().map_while(Result::ok);
        let header: Value = lines
            .next()
            .and_then(|line| line.parse().ok())
            .unwrap_or_default();
        let node_at = |address: &str| {
            let index = header["servers"]
                .as_array()?
                .iter()
                .position(|it| it == address)?;
            nodes.get(index).copied()
        };
        for line in lines {
            // Client 0 does the setup.
            match HistoryLine::decode(line.as_bytes()).ok().flatten() {
                Some(HistoryLine::Op(op)) if op.client > 0 => all.add_op(&op, lab_start_us),
                Some(HistoryLine::Open(mark)) if mark.client > 0 => {
                    let client = all.clients.entry(mark.client).or_default();
                    client
                        .connections
                        .push((mark.at.saturating_sub(lab_start_us), node_at(mark.node)));
                    client.is_leaving = false;
                }
                Some(HistoryLine::Lost(mark)) => {
                    all.add_disconnect(mark.client, mark.at.saturating_sub(lab_start_us))
                }
                Some(HistoryLine::Expired(mark)) if mark.client > 0 => {
                    let client = all.clients.entry(mark.client).or_default();
                    let is_builtin = matches!(client.connections.last(), Some((_, Some(_))));
                    let alive_us = client.alive_us.take().filter(|_| is_builtin);
                    all.expiries
                        .extend(alive_us.map(|us| us..mark.at.saturating_sub(lab_start_us)));
                    let text = format!("the session of client {} expired", mark.client);
                    all.interruptions
                        .push((mark.at.saturating_sub(lab_start_us), text));
                }
                _ => {}
            }
        }
        all.demands_us.sort_unstable();
        all
    }

    fn add_op(&mut self, op: &OpLine<'_>, lab_start_us: u64) {
        let client = self.clients.entry(op.client).or_default();
        let [sent_us, at_us] = [op.t0, op.t1].map(|us| us.saturating_sub(lab_start_us));
        self.demands_us
            .extend(op.kind.is_write().then_some(sent_us));
        client.is_leaving |= op.kind == OpKind::Close;
        match op.outcome {
            // A deliberate move leaves a sequential create in flight.
            Outcome::Unknown => client.is_leaving |= op.sequential,
            Outcome::Failed(code) if is_session_error(code) => {
                client.is_leaving |= code == ErrorCode::SessionMoved.code() && op.conn > 1;
                if !client.is_leaving {
                    let text = format!("client {} got the session error {code}", op.client);
                    self.interruptions.push((at_us, text));
                }
            }
            _ => {
                self.latencies_us.push(at_us.saturating_sub(sent_us));
                client.responses_us.push(at_us);
                if op.outcome == Outcome::Ok && op.kind.is_write() {
                    client.alive_us = Some(sent_us);
                }
                client
                    .write_responses_us
                    .extend(op.kind.is_write().then_some(at_us));
            }
        }
    }

    fn add_disconnect(&mut self, number: u32, at_us: u64) {
        let Some(client) = self.clients.get_mut(&number) else {
            return;
        };
        self.demands_us.push(at_us);
        if let Some((_, Some(node))) = client.connections.last() {
            client.gave_up_us = at_us;
            if !client.is_leaving {
                self.interruptions.push((
                    at_us,
                    format!("client {number} lost its connection to {node}"),
                ));
            }
        }
    }

    /// Returns the times between two responses to a write of any client.
    pub(crate) fn common_silences(&self) -> impl Iterator<Item = Silence> {
        let all = self
            .clients
            .values()
            .flat_map(|it| it.write_responses_us.iter().copied());
        gaps(all, &self.during).into_iter().map(|during| Silence {
            client: None,
            during,
            servers: None,
        })
    }

    /// Returns the times longer than `min_us` between two responses to a write of the same client.
    pub(crate) fn client_silences(&self, min_us: u64) -> Vec<Silence> {
        let mut silences = Vec::new();
        for (number, client) in &self.clients {
            // A client keeps waiting for its responses after the workload's end.
            let active = self.during.start..self.during.end.max(client.gave_up_us);
            let all = gaps(client.write_responses_us.iter().copied(), &active);
            for during in all.into_iter().filter(|gap| gap.end - gap.start > min_us) {
                let opened_before = |at_us| client.connections.partition_point(|it| it.0 < at_us);
                let used = opened_before(during.start).saturating_sub(1)..opened_before(during.end);
                let servers = client.connections[used].iter().map(|it| it.1).collect();
                silences.push(Silence {
                    client: Some(*number),
                    during,
                    servers,
                });
            }
        }
        silences
    }

    /// Returns each built-in client with its last server, and the time for which it stayed connected
    /// after the workload's end. A client stays only while it waits for a response.
    pub(crate) fn final_waits(&self) -> impl Iterator<Item = (u32, NodeId, Range<u64>)> {
        self.clients.iter().filter_map(|(number, client)| {
            let (opened_us, node) = *client.connections.last()?;
            let served_us = client.responses_us.last().copied().unwrap_or(0);
            let wait = self.during.end.max(opened_us).max(served_us)..client.gave_up_us;
            (!wait.is_empty()).then_some((*number, node?, wait))
        })
    }

    /// Returns the parts of the common silences in which a client was waiting, and not just idle.
    pub(crate) fn write_waits(&self) -> impl Iterator<Item = Range<u64>> {
        self.common_silences().filter_map(|Silence { during, .. }| {
            let first = self.demands_us.partition_point(|us| *us < during.start);
            let demand_us = *self.demands_us.get(first)?;
            (demand_us < during.end).then_some(demand_us..during.end)
        })
    }

    /// Returns the 99th percentile of the latency, corrected for coordinated omission: each request
    /// that was due while its client got no response counts with the time until the next response.
    /// A client's requests are due every `interval_us`.
    pub(crate) fn p99_us(&self, interval_us: u64) -> u64 {
        let (mut all, interval_us) = (self.latencies_us.clone(), interval_us.max(1000));
        for client in self.clients.values() {
            for gap in gaps(client.responses_us.iter().copied(), &self.during) {
                let length_us = gap.end - gap.start;
                all.extend((1..length_us / interval_us).map(|due| length_us - due * interval_us));
            }
        }
        all.sort_unstable();
        all.get(all.len().saturating_sub(1) * 99 / 100)
            .copied()
            .unwrap_or(0)
    }
}

/// Divides `during` at the given times.
fn gaps(times_us: impl Iterator<Item = u64>, during: &Range<u64>) -> Vec<Range<u64>> {
    let inside = times_us.filter(|us| during.contains(us));
    let mut times_us = Vec::from_iter(inside.chain([during.start, during.end]));
    times_us.sort_unstable();
    times_us.windows(2).map(|pair| pair[0]..pair[1]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 10 s in which two clients write every 10 ms, until the second one hangs.
    fn experience(hang_us: u64) -> ClientExperience {
        let mut all = ClientExperience {
            during: 0..10_000_000,
            ..ClientExperience::default()
        };
        for (client, end_us) in [(1, 10_000_000), (2, hang_us)] {
            for t0 in (0..end_us).step_by(10_000) {
                let op = OpLine {
                    client,
                    t0,
                    t1: t0 + 500,
                    outcome: Outcome::Ok,
                    ..OpLine::new(OpKind::Set)
                };
                all.add_op(&op, 0);
            }
        }
        all.demands_us.sort_unstable();
        all
    }

    #[test]
    fn silence_of_one_client_counts() {
        for (hang_us, p99_ms, silences) in
            [(10_000_000, 0, 0), (9_900_000, 0, 0), (5_000_000, 4799, 1)]
        {
            let all = experience(hang_us);
            assert_eq!(all.p99_us(10_000) / 1000, p99_ms);
            assert_eq!(all.client_silences(1_000_000).len(), silences);
            assert_eq!(
                all.write_waits().map(|it| it.end - it.start).max(),
                Some(500)
            );
        }
    }
}
