//! Counts what the applications experienced: disconnections, lost messages and expired sessions.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::RangeInclusive;
use std::path::Path;

use serde::Serialize;

use super::sessions::{completes_handshake, histories, is_expiry};
use super::{count_noun, is_application_request, op};
use crate::event::{FaultKind, LabEvent, LabEventKind};
use crate::relay::{TraceKind, TraceRecord};

/// Time after the end of a fault in which a server may still close connections because of it, in
/// microseconds.
const POST_FAULT_CLOSE_WINDOW_US: u64 = 1_000_000;

/// The periods of a run in which a fault affected the servers or their network.
#[derive(Debug, Default)]
pub(crate) struct FaultPeriods(Vec<RangeInclusive<u64>>);

impl FaultPeriods {
    /// Reads the periods from the events in a run directory. A sweep's case has none.
    pub(crate) fn read(dir: &Path) -> Self {
        let Ok(file) = File::open(dir.join("events.ndjson")) else {
            return Self::default();
        };
        let lines = BufReader::new(file).lines().map_while(Result::ok);
        let lines = lines.filter(|line| line.contains("\"fault.o"));
        let (mut active, mut periods) = (HashMap::new(), Vec::new());
        for event in lines.filter_map(|line| serde_json::from_str::<LabEvent>(&line).ok()) {
            match event.kind {
                // A client fault tags the connections that it hits.
                LabEventKind::FaultOn(fault) if fault.what != FaultKind::Client => {
                    active.entry(fault.id).or_insert(event.t_us);
                }
                LabEventKind::FaultOff(fault) => {
                    let from_us = active.remove(&fault.id);
                    periods.extend(
                        from_us.map(|from_us| from_us..=event.t_us + POST_FAULT_CLOSE_WINDOW_US),
                    );
                }
                _ => {}
            }
        }
        periods.extend(active.into_values().map(|from_us| from_us..=u64::MAX));
        Self(periods)
    }

    fn contains(&self, t_us: u64) -> bool {
        self.0.iter().any(|period| period.contains(&t_us))
    }
}

/// What the applications experienced in one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ExperiencedFaultCounts {
    pub(crate) sessions: usize,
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
    pub(crate) fn of(trace: &[TraceRecord], faults: &FaultPeriods) -> Self {
        let sessions = histories(trace);
        // A session that expires without a connection may belong to a process that has exited,
        // unless a fault has kept its client away.
        let expired = sessions.iter().filter(|one| {
            let last_close = one
                .records
                .iter()
                .rfind(|record| record.kind == TraceKind::Close);
            let is_kept_away = last_close.is_some_and(|record| record.rule.is_some());
            (one.records.iter())
                .any(|record| is_expiry(record) && (record.conn != 0 || is_kept_away))
        });
        let mut total = Self {
            sessions: sessions.len(),
            expired_sessions: expired.count(),
            ..Self::default()
        };
        // The xids of the requests in flight on each established connection.
        let mut pending: HashMap<u64, Vec<Option<i32>>> = HashMap::new();
        let mut tagged = HashSet::new();
        for record in trace {
            tagged.extend(record.rule.as_ref().map(|_| record.conn));
            if completes_handshake(record) {
                pending.insert(record.conn, Vec::new());
            } else if op(record) == "closeSession" && !record.dropped {
                pending.remove(&record.conn);
            } else if is_application_request(record) {
                total.requests += 1;
                total.lost_requests += usize::from(record.dropped);
                if let Some(xids) = pending.get_mut(&record.conn).filter(|_| !record.dropped) {
                    xids.push(record.xid);
                }
            } else if record.kind == TraceKind::Response && !record.dropped {
                if let Some(xids) = pending.get_mut(&record.conn)
                    && let Some(at) = xids.iter().position(|xid| *xid == record.xid)
                {
                    xids.remove(at);
                }
            } else if record.kind == TraceKind::Close
                && let Some(xids) = pending.remove(&record.conn)
                && record.by.as_deref() != Some("client")
                && (tagged.contains(&record.conn) || faults.contains(record.t_us))
            {
                total.disconnections += 1;
                total.lost_responses += xids.len();
            }
        }
        total
    }

    /// Adds the counts of another run.
    pub(crate) fn add(&mut self, other: Self) {
        self.sessions += other.sessions;
        self.requests += other.requests;
        self.disconnections += other.disconnections;
        self.lost_requests += other.lost_requests;
        self.lost_responses += other.lost_responses;
        self.expired_sessions += other.expired_sessions;
    }

    /// Returns true if any fault reached an application.
    pub(crate) fn has_fault(&self) -> bool {
        self.disconnections + self.lost_requests + self.lost_responses + self.expired_sessions > 0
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
pub(crate) fn run_limitation_notices(trace: &[TraceRecord]) -> Vec<String> {
    let has_tls = trace.iter().any(|record| record.kind == TraceKind::Tls);
    let tls = has_tls.then(|| "request faults are unavailable for TLS connections".to_owned());
    shortened_timeout(trace).into_iter().chain(tls).collect()
}

/// Returns a notice if a server granted a session a shorter timeout than the client requested.
fn shortened_timeout(trace: &[TraceRecord]) -> Option<String> {
    let mut requested = HashMap::new();
    for record in trace.iter().filter(|record| op(record) == "connect") {
        if record.kind == TraceKind::Request {
            requested.insert(record.conn, record.timeout_ms);
        } else if completes_handshake(record)
            && let (Some(Some(wanted)), Some(granted)) =
                (requested.remove(&record.conn), record.timeout_ms)
            && granted < wanted
        {
            return Some(format!(
                "the application requested a session timeout of {wanted} ms and was granted \
                 {granted} ms; raise the servers' limit with --set maxSessionTimeout={wanted}"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::test_trace::TestTrace;
    use super::*;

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
    fn close_by_a_server_counts_only_during_a_fault() {
        let mut trace = TestTrace::default();
        trace.connect(1).close(1, "server");
        let during =
            |period| ExperiencedFaultCounts::of(&trace.records, &FaultPeriods(vec![period]));
        assert!(during(0..=5000).has_fault());
        assert!(!during(5000..=9000).has_fault());
    }
}
