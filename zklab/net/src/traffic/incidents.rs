//! Finds the moments at which a fault reached a session, and describes trace records in words.

use std::collections::HashSet;

use super::sessions::{completes_handshake, is_expiry};
use super::{is_versioned, op, path};
use crate::relay::{TraceKind, TraceRecord};

/// A fault as one session experienced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// Index of the fault's record in the trace.
    pub index: usize,
    /// Description as a clause, such as `session 0x1 expired`.
    pub text: String,
}

/// Returns the incidents of a trace in time order. The closing of a connection that follows from
/// another incident is not one.
pub fn incidents_of(trace: &[TraceRecord]) -> Vec<Incident> {
    // A session is healthy from a handshake until its next incident or close.
    let mut healthy = HashSet::new();
    let mut expired = HashSet::new();
    let mut incidents = Vec::new();

    for (index, record) in trace.iter().enumerate() {
        let Some(session) = record.session else {
            continue;
        };

        let request = || format!("`{} {}`", op(record), path(record));
        let text = match record.kind {
            TraceKind::Request if record.dropped => format!("the request {} was lost", request()),
            TraceKind::Response if record.dropped => {
                format!("the response to {} was lost", request())
            }
            _ if is_expiry(record) && expired.insert(session) => {
                format!("session {session} expired")
            }
            TraceKind::Fault if record.fault.as_deref() == Some("pause-client") => {
                format!("the client of session {session} was paused")
            }
            TraceKind::Close
                if healthy.contains(&session) && record.by.as_deref() != Some("client") =>
            {
                format!("session {session} was disconnected")
            }
            _ => {
                if completes_handshake(record) {
                    healthy.insert(session);
                } else if op(record) == "closeSession" || record.kind == TraceKind::Close {
                    healthy.remove(&session);
                }
                continue;
            }
        };

        healthy.remove(&session);
        incidents.push(Incident { index, text });
    }
    incidents
}

/// Describes a request with its options, such as `create /a (ephemeral)`.
pub fn describe_request(record: &TraceRecord) -> String {
    let parts = record.ops.iter();
    let parts = parts.map(|part| format!("{} {}", part.op, part.path.as_deref().unwrap_or("")));
    let version = record.version.filter(|_| is_versioned(record.version));
    let options: Vec<String> = parts
        .chain(record.mode.clone().filter(|mode| mode != "persistent"))
        .chain(version.map(|version| format!("version {version}")))
        .chain(record.watch.then(|| "watch".to_owned()))
        .collect();
    let path = record.path.as_deref().filter(|_| record.ops.is_empty());
    let path = path.map_or_else(String::new, |path| format!(" {path}"));
    match options.as_slice() {
        [] => format!("{}{path}", op(record)),
        _ => format!("{}{path} ({})", op(record), options.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_trace::TestTrace;

    #[test]
    fn each_fault_is_one_incident() {
        let mut trace = TestTrace::default();
        trace
            .connect(1)
            .push_lost_response(1, "delete /a")
            .close(1, "server");
        trace.open(1).close(1, "unreachable").expire(1, 2);
        let incidents = super::incidents_of(&trace.close(2, "client").records);
        assert_eq!(
            Vec::from_iter(incidents.iter().map(|incident| &incident.text)),
            [
                "the response to `delete /a` was lost",
                "session 0x1 was disconnected",
                "session 0x1 expired"
            ]
        );
    }
}
