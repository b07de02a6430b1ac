//! Groups a trace by session, and tracks which ephemeral znodes each session owns.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::{applied_writes, is_ephemeral, is_sequential, is_success, op};
use crate::relay::{HexSessionId, TraceKind, TraceRecord};

/// One session of an application, and its records.
#[derive(Debug)]
pub struct SessionHistory<'t> {
    /// The session's id.
    pub id: HexSessionId,
    /// Name of the application that owns the session.
    pub app: &'t str,
    /// The session's records in the order of the trace.
    pub records: Vec<&'t TraceRecord>,
    /// The expired session that this one replaces. The protocol does not link them, so it is the
    /// session of the same application whose reconnect was rejected just before.
    pub replaces: Option<HexSessionId>,
}

/// Returns the sessions of a trace in the order of their creation.
pub fn histories(trace: &[TraceRecord]) -> Vec<SessionHistory<'_>> {
    let mut sessions: Vec<SessionHistory<'_>> = Vec::new();
    let mut index_by_id: HashMap<HexSessionId, usize> = HashMap::new();
    // For each application, the sessions whose reconnect was rejected, until a new session replaces
    // them.
    let mut rejected: HashMap<&str, Vec<HexSessionId>> = HashMap::new();

    for record in trace {
        let Some(id) = record.session.filter(|id| id.0 != 0) else {
            continue;
        };

        let unreplaced = rejected.entry(&record.app).or_default();
        let index = *index_by_id.entry(id).or_insert_with(|| {
            sessions.push(SessionHistory {
                id,
                app: &record.app,
                records: Vec::new(),
                replaces: unreplaced.pop(),
            });
            sessions.len() - 1
        });
        sessions[index].records.push(record);

        if is_expiry(record) && op(record) == "connect" && !unreplaced.contains(&id) {
            unreplaced.push(id);
        }
    }
    sessions
}

/// Returns true if the record shows that its session has expired.
pub fn is_expiry(record: &TraceRecord) -> bool {
    match record.kind {
        TraceKind::Fault => record.fault.as_deref() == Some("expire"),
        TraceKind::Response => record.error.as_deref() == Some("SessionExpired"),
        _ => false,
    }
}

/// Returns true if the record completes a handshake, so that its connection has a session.
pub fn completes_handshake(record: &TraceRecord) -> bool {
    is_success(record) && op(record) == "connect" && !record.dropped
}

/// Returns the longest timeout that a session of the trace was granted.
pub fn longest_timeout(trace: &[TraceRecord]) -> Duration {
    let handshakes = trace.iter().filter(|record| completes_handshake(record));
    let longest_ms = handshakes.filter_map(|record| record.timeout_ms).max();
    Duration::from_millis(longest_ms.unwrap_or(0))
}

/// The ephemeral znodes that exist at one point of a trace.
#[derive(Debug, Default)]
pub struct Ephemerals {
    /// For each session, its znodes with their creation times and whether they are sequential.
    owned: HashMap<HexSessionId, BTreeMap<String, (u64, bool)>>,
    owners: HashMap<String, HexSessionId>,
}

impl Ephemerals {
    /// Applies the next record of the trace.
    pub fn observe(&mut self, record: &TraceRecord) {
        let Some(session) = record.session else {
            return;
        };

        if is_expiry(record) || op(record) == "closeSession" {
            let owned = self.owned.remove(&session).unwrap_or_default();
            for path in owned.keys() {
                // Another session may have created the same path since.
                if self.owners.get(path) == Some(&session) {
                    self.owners.remove(path);
                }
            }
        }

        for write in applied_writes(record) {
            if is_ephemeral(write.mode) {
                self.owners.insert(write.affected_path.to_owned(), session);
                let znode = (record.t_us, is_sequential(write.mode));
                let owned = self.owned.entry(session).or_default();
                owned.insert(write.affected_path.to_owned(), znode);
            } else if write.op == "delete"
                && let Some(owner) = self.owners.remove(write.path)
                && let Some(owned) = self.owned.get_mut(&owner)
            {
                owned.remove(write.path);
            }
        }
    }

    /// Returns true if the znode exists, and this record created it.
    pub(crate) fn is_from(&self, record: &TraceRecord, path: &str) -> bool {
        let znode = record.session.and_then(|id| self.owned.get(&id)?.get(path));
        znode.is_some_and(|(created_us, _)| *created_us == record.t_us)
    }

    /// Returns true if the session owns the znode.
    pub(crate) fn is_owned_by(&self, path: &str, session: HexSessionId) -> bool {
        self.owners.get(path) == Some(&session)
    }

    /// Returns the creation time of a session's oldest ephemeral znode.
    pub fn oldest_us(&self, session: HexSessionId) -> Option<u64> {
        let znodes = self.owned.get(&session)?.values();
        znodes.map(|(created_us, _)| *created_us).min()
    }

    /// Returns the paths of a session's ephemeral znodes, and whether each is sequential.
    pub fn owned_by(&self, session: Option<HexSessionId>) -> impl Iterator<Item = (&str, bool)> {
        let owned = session.and_then(|session| self.owned.get(&session));
        let owned = owned.into_iter().flatten();
        owned.map(|(path, (_, is_sequential))| (path.as_str(), *is_sequential))
    }
}
