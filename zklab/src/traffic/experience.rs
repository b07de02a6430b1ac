//! Counts what the applications experienced: disconnections, lost messages and expired sessions.

use std::collections::HashMap;
use std::fmt;

use serde::Serialize;

use super::sessions::{histories, is_connected, is_expiry};
use super::{count_noun, is_application_request, op};
use crate::relay::{TraceKind, TraceRecord};

/// What the applications experienced in one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Experience {
    pub(crate) sessions: usize,
    pub(crate) requests: usize,
    /// Established connections that the client did not close itself.
    pub(crate) disconnections: usize,
    /// Requests that the relay did not forward.
    pub(crate) lost_requests: usize,
    /// Forwarded requests whose response never reached the client.
    pub(crate) lost_responses: usize,
    pub(crate) expired_sessions: usize,
}

impl Experience {
    /// Counts the events of a trace.
    pub(crate) fn of(trace: &[TraceRecord]) -> Self {
        let sessions = histories(trace);
        // A session that expires without a connection may belong to a process that has exited.
        let is_noticed = |record: &&TraceRecord| is_expiry(record) && record.conn != 0;
        let expired = (sessions.iter()).filter(|one| one.records.iter().any(is_noticed));
        let mut total = Self {
            sessions: sessions.len(),
            expired_sessions: expired.count(),
            ..Self::default()
        };
        // The xids of the requests in flight on each established connection.
        let mut pending: HashMap<u64, Vec<Option<i32>>> = HashMap::new();
        for record in trace {
            if is_connected(record) {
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

impl fmt::Display for Experience {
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
pub(crate) fn notices(trace: &[TraceRecord]) -> Vec<String> {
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
        } else if is_connected(record)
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
        trace.connect(1).call(1, "create /a persistent");
        trace.close(1, "client");
        assert!(!Experience::of(&trace.records).has_fault());
        trace.push(1, "fault", serde_json::json!({"fault": "expire"}));
        trace.records.last_mut().unwrap().conn = 0;
        assert!(!Experience::of(&trace.records).has_fault());
        trace.records.pop();
        trace.connect(1).lose(1, "setData /a").expire(1, 2);
        assert_eq!(
            Experience::of(&trace.records).to_string(),
            "2 disconnections, 1 lost response, 1 expired session (2 sessions, 2 requests)"
        );
    }
}
