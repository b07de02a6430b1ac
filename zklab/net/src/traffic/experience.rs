//! Counts what the applications experienced: disconnections, lost messages and expired sessions.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use serde::{Deserialize, Serialize};
use zklab_account::fault_periods::FaultPeriods;
use zklab_base::event::FaultKind;

use super::sessions::{completes_handshake, is_expiry};
use super::{count_noun, is_application_request, op};
use crate::relay::{HexSessionId, TraceKind, TraceRecord};

/// Time after the end of a fault in which a server may still close connections because of it, in
/// microseconds.
const POST_FAULT_CLOSE_WINDOW_US: u64 = 1_000_000;

/// Returns true if a fault of the servers or their network may have closed a connection at `t_us`.
/// A client fault tags the connections that it hits instead.
fn is_during_fault(faults: &FaultPeriods, t_us: u64) -> bool {
    faults.all().iter().any(|fault| {
        let is_over = (fault.to_us).is_some_and(|to_us| to_us + POST_FAULT_CLOSE_WINDOW_US < t_us);
        fault.details.what != FaultKind::Client && fault.from_us <= t_us && !is_over
    })
}

/// Returns the applications among `apps` that a run has killed, stopped or paused. Their traffic
/// need not show that.
pub fn apps_with_process_faults<'a>(
    faults: &FaultPeriods,
    apps: impl Iterator<Item = &'a String>,
) -> BTreeSet<String> {
    let details = faults.all().iter().map(|fault| &fault.details);
    let of_apps = details.filter(|fault| fault.what.is_of_process() && fault.nodes.is_empty());
    let words = BTreeSet::from_iter(of_apps.flat_map(|fault| fault.fault.split(' ')));

    apps.filter(|app| words.contains(app.as_str()))
        .cloned()
        .collect()
}

/// What the applications experienced in one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExperiencedFaultCounts {
    /// Number of sessions that the applications opened.
    pub sessions: usize,
    pub(crate) requests: usize,
    /// Established connections that were closed by a client fault, or during another fault.
    pub(crate) disconnections: usize,
    /// Requests that the relay did not forward.
    pub(crate) lost_requests: usize,
    /// Forwarded requests whose response never reached the client.
    pub(crate) lost_responses: usize,
    pub(crate) expired_sessions: usize,
}

impl ExperiencedFaultCounts {
    /// Counts the events of a trace.
    pub fn of(trace: &[TraceRecord], faults: &FaultPeriods) -> Self {
        let mut counter = ExperienceCounter::default();
        trace.iter().for_each(|record| counter.observe(record));
        counter.finish(faults)
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: Self) {
        self.sessions += other.sessions;
        self.requests += other.requests;
        self.disconnections += other.disconnections;
        self.lost_requests += other.lost_requests;
        self.lost_responses += other.lost_responses;
        self.expired_sessions += other.expired_sessions;
    }

    /// Returns true if any fault reached an application.
    pub fn has_fault(&self) -> bool {
        self.disconnections + self.lost_requests + self.lost_responses + self.expired_sessions > 0
    }
}

/// Builder of [`ExperiencedFaultCounts`] from a stream of records.
#[derive(Debug, Default)]
pub(super) struct ExperienceCounter {
    counts: ExperiencedFaultCounts,
    sessions: HashMap<HexSessionId, SessionState>,
    connections: HashMap<u64, ConnectionState>,
    /// Time and number of pending requests of each close that counts only during a fault.
    closes: Vec<(u64, usize)>,
}

#[derive(Debug, Default)]
struct SessionState {
    is_kept_away: bool,
    has_expired: bool,
    /// Time and number of pending requests of a close by the client, until the session is resumed.
    client_close: Option<(u64, usize)>,
}

/// State of a connection. The default is that of one that is older than the trace.
#[derive(Debug, Default)]
struct ConnectionState {
    lacks_session: bool,
    is_hit: bool,
    pending_xids: Vec<Option<i32>>,
}

impl ExperienceCounter {
    pub(super) fn observe(&mut self, record: &TraceRecord) {
        if let Some(id) = record.session.filter(|id| id.0 != 0) {
            let session = self.sessions.entry(id).or_default();
            if record.kind == TraceKind::Close {
                session.is_kept_away = record.rule.is_some();
            }

            // A session that expires without a connection may belong to a process that has exited,
            // unless a fault has kept its client away.
            session.has_expired |= is_expiry(record) && (record.conn != 0 || session.is_kept_away);

            // A client that closes its connection and resumes the session has lost its server.
            if completes_handshake(record)
                && let Some(close) = session.client_close.take()
            {
                self.closes.push(close);
            }
        }

        let connection = self.connections.entry(record.conn).or_default();
        let xids = &mut connection.pending_xids;
        connection.is_hit |= record.rule.is_some();

        if record.kind == TraceKind::Open {
            connection.lacks_session = true;
        } else if completes_handshake(record) {
            connection.lacks_session = false;
        } else if op(record) == "closeSession" && !record.dropped {
            connection.lacks_session = true;
        } else if is_application_request(record) {
            self.counts.requests += 1;
            if record.dropped {
                self.counts.lost_requests += 1;
            } else {
                xids.push(record.xid);
            }
        } else if record.kind == TraceKind::Response && !record.dropped {
            if let Some(at) = xids.iter().position(|xid| *xid == record.xid) {
                xids.remove(at);
            }
        } else if record.kind == TraceKind::Close
            && let Some(closed) = self.connections.remove(&record.conn)
            && !closed.lacks_session
            && let Some(id) = record.session
        {
            let close = (record.t_us, closed.pending_xids.len());
            if record.by.as_deref() == Some("client") {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.client_close = Some(close);
                }
            } else if closed.is_hit {
                self.counts.disconnections += 1;
                self.counts.lost_responses += closed.pending_xids.len();
            } else {
                // `finish` counts this close only if it falls in the period of a fault.
                self.closes.push(close);
            }
        }
    }

    pub(super) fn finish(mut self, faults: &FaultPeriods) -> ExperiencedFaultCounts {
        for &(t_us, pending) in &self.closes {
            if is_during_fault(faults, t_us) {
                self.counts.disconnections += 1;
                self.counts.lost_responses += pending;
            }
        }
        ExperiencedFaultCounts {
            sessions: self.sessions.len(),
            expired_sessions: self.sessions.values().filter(|one| one.has_expired).count(),
            ..self.counts
        }
    }
}

impl fmt::Display for ExperiencedFaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, ", count_noun(self.disconnections, "disconnection"))?;
        if self.lost_requests > 0 {
            write!(f, "{}, ", count_noun(self.lost_requests, "lost request"))?;
        }
        write!(
            f,
            "{}, {} ({}, {})",
            count_noun(self.lost_responses, "lost response"),
            count_noun(self.expired_sessions, "expired session"),
            count_noun(self.sessions, "session"),
            count_noun(self.requests, "request"),
        )
    }
}

/// Returns the limits of a run that the user may not expect.
pub fn run_limitation_notices(trace: &[TraceRecord]) -> Vec<String> {
    let has_tls = trace.iter().any(|record| record.kind == TraceKind::Tls);
    let tls = has_tls.then(|| "request faults are unavailable for TLS connections".to_owned());
    changed_timeout(trace).into_iter().chain(tls).collect()
}

/// Returns a notice if a server granted a session another timeout than the client requested.
fn changed_timeout(trace: &[TraceRecord]) -> Option<String> {
    let mut requested = HashMap::new();
    for record in trace.iter().filter(|record| op(record) == "connect") {
        if record.kind == TraceKind::Request {
            requested.insert(record.conn, record.timeout_ms);
        } else if completes_handshake(record)
            && let (Some(Some(wanted)), Some(granted)) =
                (requested.remove(&record.conn), record.timeout_ms)
            && granted != wanted
        {
            let (verb, key) = match granted < wanted {
                true => ("raise", "maxSessionTimeout"),
                false => ("lower", "minSessionTimeout"),
            };
            return Some(format!(
                "the application requested a session timeout of {wanted} ms and was granted \
                 {granted} ms; {verb} the servers' limit with --set {key}={wanted}"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use zklab_base::event::{FaultDetails, LabEventKind};

    use super::super::test_trace::TestTrace;
    use super::*;

    fn fault_during(period: RangeInclusive<u64>) -> FaultPeriods {
        let fault = FaultDetails {
            id: "f1".to_owned(),
            fault: String::new(),
            what: FaultKind::Partition,
            nodes: Vec::new(),
            links: Vec::new(),
            effective_us: 0,
            outcome: None,
        };

        let mut periods = FaultPeriods::default();
        periods.observe(*period.start(), &LabEventKind::FaultOn(fault.clone()));
        periods.observe(*period.end(), &LabEventKind::FaultOff(fault));
        periods
    }

    #[test]
    fn fault_explains_a_close_until_shortly_after_its_heal() {
        let last_us = 20 + POST_FAULT_CLOSE_WINDOW_US;
        let faults = fault_during(10..=20);
        assert_eq!(
            [9, 10, last_us, last_us + 1].map(|t_us| is_during_fault(&faults, t_us)),
            [false, true, true, false]
        );
    }

    #[test]
    fn only_faults_count_as_disconnections() {
        let mut trace = TestTrace::default();
        trace
            .connect(1)
            .push_successful_request(1, "create /a persistent");
        trace.close(1, "client");
        assert!(!ExperiencedFaultCounts::of(&trace.records, &FaultPeriods::default()).has_fault());
        trace.push(1, "fault", serde_json::json!({"fault": "expire"}));
        trace.records.last_mut().unwrap().conn = 0;
        assert!(!ExperiencedFaultCounts::of(&trace.records, &FaultPeriods::default()).has_fault());
        trace.records.pop();
        trace
            .connect(1)
            .push_lost_response(1, "setData /a")
            .expire(1, 2);
        assert_eq!(
            ExperiencedFaultCounts::of(&trace.records, &FaultPeriods::default()).to_string(),
            "2 disconnections, 1 lost response, 1 expired session (2 sessions, 2 requests)"
        );
    }

    #[test]
    fn close_by_a_client_counts_only_during_a_fault_and_if_the_session_is_resumed() {
        let mut trace = TestTrace::default();
        let count = |trace: &TestTrace, period| {
            ExperiencedFaultCounts::of(&trace.records, &fault_during(period)).disconnections
        };
        trace.connect(1).close(1, "client");
        assert_eq!(count(&trace, 0..=5000), 0);
        trace.connect(1);
        assert_eq!(count(&trace, 0..=5000), 1);
        assert_eq!(count(&trace, 5000..=9000), 0);
    }

    #[test]
    fn close_by_a_server_counts_only_during_a_fault() {
        let mut trace = TestTrace::default();
        trace.connect(1).close(1, "server");
        let during = |period| ExperiencedFaultCounts::of(&trace.records, &fault_during(period));
        assert!(during(0..=5000).has_fault());
        assert!(!during(5000..=9000).has_fault());
    }
}
