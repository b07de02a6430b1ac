//! What each client of the workload experienced: when it was served, when it waited, and when it
//! lost its connection or its session. Times are in microseconds on the event timeline.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::ops::Range;

use serde_json::Value;
use zkd_proto::error::ErrorCode;
use zklab_account::write_pause::WriteWaits;
use zklab_base::id::NodeId;
use zklab_check::history::{HistoryLine, OpKind, OpLine, Outcome, SessionLine};
use zklab_ensemble::load::session_log::{ClientRole, Contact, SessionRecord};
use zklab_ensemble::observe::stall::LostTime;
use zklab_net::relay::HexSessionId;

use super::allowance::session_config;
use super::errors::is_session_error;
use crate::artifacts::facts::RunFacts;
use crate::artifacts::write_pauses::{WritePauses, gaps};

/// Time in which one client got no response to its writes or its reads, or no write of any client
/// was acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Silence {
    /// The client's number, or `None` for all clients.
    pub(super) client: Option<u32>,
    pub(super) during: Range<u64>,
    /// The parts in which a request was pending or a connection was missing.
    pub(super) waits: LostTime,
    /// The servers on which the wait depended, or `None` if they are unknown.
    pub(super) servers: Option<BTreeSet<NodeId>>,
}

impl Silence {
    /// Returns a silence of the writers. One of them waits on each server, so no server explains it.
    pub(super) fn of_writers(during: Range<u64>) -> Self {
        Self {
            client: None,
            waits: LostTime::new([(during.end, during.end - during.start)]),
            during,
            servers: Some(BTreeSet::new()),
        }
    }
}

/// The reads or the writes of one client.
#[derive(Debug, Default)]
struct RequestTimes {
    responses_us: Vec<u64>,
    /// The end and the length of each wait for a response or a connection.
    waits_us: Vec<(u64, u64)>,
    /// When the first request was sent that the end of the connection has left without a response.
    unanswered_us: Option<u64>,
}

#[derive(Debug, Default)]
struct ClientRecord {
    /// The time and the server of each connection. The third-party client hides its server.
    connections: Vec<(u64, Option<NodeId>)>,
    /// The reads and the writes. A server can hang on one kind alone.
    requests: [RequestTimes; 2],
    /// Since when the client has had no connection.
    disconnected_us: Option<u64>,
    /// Whether the client itself has given a reason for the end of its connection.
    is_leaving: bool,
    /// When the client last gave up a connection.
    gave_up_us: u64,
    /// A time before the client requested its current session.
    session_opened_us: u64,
    /// The answered requests of the current session.
    contacts: Vec<Contact>,
    /// When the last successful write of the current session was sent.
    alive_us: u64,
}

impl ClientRecord {
    fn server(&self) -> Option<NodeId> {
        self.connections.last()?.1
    }

    fn responses_us(&self) -> impl Iterator<Item = u64> {
        self.requests
            .iter()
            .flat_map(|kind| &kind.responses_us)
            .copied()
    }

    /// Returns the start of the first wait that ends after `at_us`.
    fn next_wait_start_us(&self, at_us: u64) -> Option<u64> {
        let starts = self.requests.iter().filter_map(|kind| {
            let ended = kind
                .waits_us
                .partition_point(|(end_us, _)| *end_us <= at_us);
            let (end_us, length_us) = kind.waits_us.get(ended)?;
            Some(end_us.saturating_sub(*length_us))
        });
        starts.min()
    }

    fn end_disconnection(&mut self, at_us: u64) {
        let since_us = self.disconnected_us.take().unwrap_or(at_us);
        for kind in &mut self.requests {
            kind.waits_us.push((at_us, at_us.saturating_sub(since_us)));
            kind.unanswered_us = None;
        }
    }
}

/// Experience of all clients of a workload.
#[derive(Debug, Default)]
pub(super) struct ClientExperience {
    /// The time from the first step until the workload was stopped.
    pub(super) during: Range<u64>,
    clients: BTreeMap<u32, ClientRecord>,
    latencies_us: Vec<u64>,
    /// Whether a client may be idle for several intervals, because it has sent a burst.
    has_bursts: bool,
    pub(super) write_pauses: WritePauses,
    /// The time and the description of each connection or session that a client lost.
    pub(super) interruptions: Vec<(u64, String)>,
    /// The sessions that a server reported as expired, each with the time of its last write.
    pub(super) expired: Vec<(SessionRecord, u64)>,
}

impl ClientExperience {
    /// Reads a history, whose clock has `lab_start_us` at the start of the event timeline.
    pub(super) fn read(history: impl BufRead, facts: &RunFacts, lab_start_us: u64) -> Self {
        let stop_us = facts.workload.stop_us.unwrap_or(0).max(facts.begin_us);
        let mut all = Self {
            during: facts.begin_us..stop_us,
            ..Self::default()
        };

        let mut lines = history.lines().map_while(Result::ok);
        let header = lines.next().and_then(|line| line.parse::<Value>().ok());
        let header = header.unwrap_or_default();
        all.has_bursts = header["bursts"] == true;

        let node_at = |address: &str| {
            let addresses = header["servers"].as_array()?;
            let index = addresses.iter().position(|known| known == address)?;
            facts.setup.nodes.get(index).copied()
        };
        let time_of = |mark: &SessionLine<'_>| mark.at.saturating_sub(lab_start_us);

        let mut write_waits = WriteWaits::default();
        for line in lines {
            let line = HistoryLine::decode(line.as_bytes()).ok().flatten();
            line.iter().for_each(|line| write_waits.add_line(line));

            // Client 0 does the setup.
            match line {
                Some(HistoryLine::Op(op)) if op.client > 0 => all.add_op(&op, lab_start_us),
                Some(HistoryLine::Open(mark)) if mark.client > 0 => {
                    let client = all.clients.entry(mark.client).or_default();
                    client
                        .connections
                        .push((time_of(&mark), node_at(mark.node)));
                    client.end_disconnection(time_of(&mark));
                    client.is_leaving = false;
                }
                Some(HistoryLine::Lost(mark)) => all.add_disconnect(mark.client, time_of(&mark)),
                Some(HistoryLine::Expired(mark)) if mark.client > 0 => {
                    all.add_expiry(&mark, time_of(&mark), facts);
                }
                _ => {}
            }
        }

        for client in all.clients.values_mut() {
            client.end_disconnection(stop_us);
            for kind in &mut client.requests {
                kind.waits_us.sort_unstable();
            }
        }

        all.write_pauses = WritePauses::new(write_waits, facts, lab_start_us);
        all
    }

    fn add_op(&mut self, op: &OpLine<'_>, lab_start_us: u64) {
        let client = self.clients.entry(op.client).or_default();
        let sent_us = op.t0.saturating_sub(lab_start_us);
        let answered_us = op.t1.saturating_sub(lab_start_us);
        let latency_us = answered_us.saturating_sub(sent_us);
        let node = client.server();
        let kind = &mut client.requests[usize::from(op.kind.is_write())];
        client.is_leaving |= op.kind == OpKind::Close;

        match op.outcome {
            Outcome::Unknown => {
                kind.unanswered_us.get_or_insert(sent_us);
                // A deliberate move leaves a sequential create in flight.
                client.is_leaving |= op.sequential;
            }
            Outcome::Failed(code) if is_session_error(code) => {
                kind.waits_us.push((answered_us, latency_us));
                client.is_leaving |= code == ErrorCode::SessionMoved.code() && op.conn > 1;
                if !client.is_leaving {
                    let text = format!("client {} got the session error {code}", op.client);
                    self.interruptions.push((answered_us, text));
                }
            }
            _ => {
                kind.waits_us.push((answered_us, latency_us));
                kind.responses_us.push(answered_us);
                kind.unanswered_us = None;
                self.latencies_us.push(latency_us);
            }
        }

        // A refused request need not renew the session, and is no acknowledged write.
        if op.outcome != Outcome::Ok {
            return;
        }
        client.contacts.push(Contact {
            node,
            sent_us,
            answered_us,
            listing: None,
        });
        if op.kind.is_write() {
            client.alive_us = sent_us;
        }
    }

    fn add_disconnect(&mut self, number: u32, at_us: u64) {
        let Some(client) = self.clients.get_mut(&number) else {
            return;
        };
        client.disconnected_us.get_or_insert(at_us);
        for kind in &mut client.requests {
            if let Some(sent_us) = kind.unanswered_us.take() {
                kind.waits_us.push((at_us, at_us.saturating_sub(sent_us)));
            }
        }

        if let Some(node) = client.server() {
            client.gave_up_us = at_us;
            if !client.is_leaving {
                let text = format!("client {number} lost its connection to {node}");
                self.interruptions.push((at_us, text));
            }
        }
    }

    fn add_expiry(&mut self, mark: &SessionLine<'_>, at_us: u64, facts: &RunFacts) {
        let client = self.clients.entry(mark.client).or_default();
        let requested_us = facts.setup.session_timeout_us;
        let session = SessionRecord {
            id: HexSessionId(mark.session.0),
            role: ClientRole::Workload,
            requested_us,
            granted_us: session_config(facts).session_timeout_us(requested_us),
            opened_us: std::mem::replace(&mut client.session_opened_us, at_us),
            lock_zxid: None,
            contacts: std::mem::take(&mut client.contacts),
            silent_us: None,
            expired_us: Some(at_us),
        };
        self.expired
            .push((session, std::mem::take(&mut client.alive_us)));

        let text = format!("the session of client {} expired", mark.client);
        self.interruptions.push((at_us, text));
    }

    /// Returns the times longer than `min_us` between two responses of one kind to the same client.
    pub(super) fn client_silences(&self, min_us: u64) -> Vec<Silence> {
        let mut silences = Vec::new();
        for (number, client) in &self.clients {
            // A client keeps waiting for its responses after the workload's end.
            let active = self.during.start..self.during.end.max(client.gave_up_us);
            let opened_before = |t_us| client.connections.partition_point(|open| open.0 < t_us);

            for kind in &client.requests {
                let ended_by = |t_us| kind.waits_us.partition_point(|wait| wait.0 <= t_us);
                for during in gaps(kind.responses_us.iter().copied(), &active) {
                    if during.end - during.start <= min_us {
                        continue;
                    }
                    // The last silence can end before its wait does.
                    let until_us = if during.end == active.end {
                        u64::MAX
                    } else {
                        during.end
                    };
                    let waits_us = &kind.waits_us[ended_by(during.start)..ended_by(until_us)];
                    let used =
                        opened_before(during.start).saturating_sub(1)..opened_before(during.end);
                    silences.push(Silence {
                        client: Some(*number),
                        during,
                        waits: LostTime::new(waits_us.iter().copied()),
                        servers: client.connections[used].iter().map(|open| open.1).collect(),
                    });
                }
            }
        }
        silences
    }

    /// Returns the waits of the built-in clients after the workload's end. A client stays connected
    /// only while it waits for a response.
    pub(super) fn final_waits(&self) -> impl Iterator<Item = FinalClientWait> {
        self.clients.iter().filter_map(|(number, client)| {
            let (opened_us, node) = *client.connections.last()?;
            let served_us = client.responses_us().max().unwrap_or(0);
            let during = self.during.end.max(opened_us).max(served_us)..client.gave_up_us;
            (!during.is_empty()).then_some(FinalClientWait {
                client: *number,
                node: node?,
                during,
            })
        })
    }

    /// Returns the 99th percentile of the latency, corrected for coordinated omission: each request
    /// that was due while its client got no response counts with the time until the next response.
    /// A client's requests are due every `interval_us`.
    pub(super) fn p99_us(&self, interval_us: u64) -> u64 {
        let interval_us = interval_us.max(1000);
        let mut all = self.latencies_us.clone();
        for client in self.clients.values() {
            for gap in gaps(client.responses_us(), &self.during) {
                let busy_us = client
                    .next_wait_start_us(gap.start)
                    .filter(|_| self.has_bursts)
                    .map_or(0, |us| us.saturating_sub(interval_us));
                let length_us = gap.end.saturating_sub(gap.start.max(busy_us));
                all.extend((1..length_us / interval_us).map(|due| length_us - due * interval_us));
            }
        }

        all.sort_unstable();
        let rank = all.len().saturating_sub(1) * 99 / 100;
        all.get(rank).copied().unwrap_or(0)
    }
}

/// Time for which a server kept a client connected after the workload's end.
#[derive(Debug)]
pub(super) struct FinalClientWait {
    pub(super) client: u32,
    pub(super) node: NodeId,
    pub(super) during: Range<u64>,
}
