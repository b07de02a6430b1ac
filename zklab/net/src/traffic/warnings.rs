//! Detects request patterns that usually indicate a bug in an application.
//!
//! The traffic does not show what the application intended, so the results are warnings. Each
//! detector ignores the patterns of the established recipes, such as a client that lists a lock's
//! children to find its own znode after a lost response.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::sessions::{Ephemerals, SessionHistory, completes_handshake, histories, is_expiry};
use super::{
    AppliedWrite, applied_writes, is_application_request, is_ephemeral, is_sequential, is_success,
    is_versioned, op, parent, path, pattern,
};
use crate::relay::{HexSessionId, TraceKind, TraceRecord};

/// Failed connection attempts per session within [`LOOP_WINDOW_US`] that count as a loop.
const LOOP_ATTEMPTS: usize = 50;
/// Period in which failed connection attempts are counted, in microseconds.
const LOOP_WINDOW_US: u64 = 500_000;

/// The pattern that a warning reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WarningKind {
    /// A write was applied again after its response was lost.
    DuplicateWrite,
    /// A znode whose create response was lost stayed behind.
    OrphanedZnode,
    /// A client wrote after its session had lost a lock.
    StaleLockHolder,
    /// A client reconnects without back-off.
    ReconnectLoop,
}

/// A suspicious pattern in the traffic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficWarning {
    /// The pattern that was found.
    pub kind: WarningKind,
    /// Pattern of the affected path, or the application's name for a reconnect loop.
    pub path: String,
    /// What happened and what to change, for the user.
    pub message: String,
    /// When the pattern appeared, in microseconds on the event timeline.
    pub t_us: u64,
}

/// Returns the first warning of each kind and path pattern, in time order.
pub fn detect(trace: &[TraceRecord]) -> Vec<TrafficWarning> {
    let sessions = histories(trace);
    let mut warnings = lost_response_warnings(trace, &sessions);
    warnings.extend(stale_lock_holders(trace, &sessions));
    warnings.extend(reconnect_loops(trace));
    warnings.sort_by_key(|warning| warning.t_us);
    let mut seen = HashSet::new();
    warnings.retain(|warning| seen.insert((warning.kind, warning.path.clone())));
    warnings
}

/// Examines what each session did after a write whose response was lost.
fn lost_response_warnings(
    trace: &[TraceRecord],
    sessions: &[SessionHistory<'_>],
) -> Vec<TrafficWarning> {
    let deleted: HashSet<&str> = trace
        .iter()
        .flat_map(applied_writes)
        .filter(|write| write.op == "delete")
        .map(|write| write.path)
        .collect();

    let mut warnings = Vec::new();
    for session in sessions {
        let records = session.records.iter().enumerate();
        for (at, lost) in records.filter(|(_, record)| record.dropped) {
            let later = &session.records[at + 1..];
            for write in applied_writes(lost) {
                let mode = write.mode;
                let (kind, message) = if is_ephemeral(mode) && is_sequential(mode) {
                    let message = describe_orphaned_znode(&write, later, &deleted);
                    (WarningKind::OrphanedZnode, message)
                } else {
                    let message = describe_duplicate_write(trace, lost, &write, later);
                    (WarningKind::DuplicateWrite, message)
                };

                if let Some(message) = message {
                    warnings.push(TrafficWarning {
                        kind,
                        path: pattern::of_path(write.path),
                        message,
                        t_us: lost.t_us,
                    });
                }
            }
        }
    }
    warnings
}

/// Returns the write in `record` that repeats `write`, if it was applied.
fn repeated_write<'t>(
    record: &'t TraceRecord,
    write: &AppliedWrite<'_>,
) -> Option<AppliedWrite<'t>> {
    let mut writes = applied_writes(record).into_iter();
    writes.find(|other| {
        (other.op, other.path, other.data_hash) == (write.op, write.path, write.data_hash)
    })
}

/// Returns the operation and the path of a request, and of each part of a `multi` or `multiRead`.
fn targets(record: &TraceRecord) -> impl Iterator<Item = (&str, &str)> {
    let parts = record.ops.iter();
    let parts = parts.map(|part| (part.op.as_str(), part.path.as_deref().unwrap_or_default()));
    parts.chain([(op(record), path(record))])
}

/// Describes an ephemeral sequential znode whose owner continued without knowing its name.
fn describe_orphaned_znode(
    write: &AppliedWrite<'_>,
    later: &[&TraceRecord],
    deleted: &HashSet<&str>,
) -> Option<String> {
    let created = write.affected_path;
    let directory = parent(created);

    let mut has_listed = false;
    let mut second = None;
    for record in later {
        if record.kind == TraceKind::Request && targets(record).any(|(_, path)| path == created) {
            return None;
        }
        if !is_success(record) {
            continue;
        }

        has_listed |= targets(record).any(|(op, path)| match op {
            "getChildren" => path == directory,
            "getEphemerals" => created.starts_with(path),
            _ => false,
        });
        let is_sibling = op(record) == "create" && parent(path(record)) == directory;
        if is_sibling && (!has_listed || repeated_write(record, write).is_some()) {
            second = record.created.as_ref();
            // Stop at the second create. A later request for the orphan does not show that the
            // client recognized it: the client may be waiting for it as its predecessor.
            break;
        }
    }

    let has_continued = later.iter().any(|record| is_application_request(record));
    let has_recovered = has_listed && second.is_none();
    if deleted.contains(created) || !has_continued || has_recovered {
        return None;
    }

    let then = match second {
        Some(second) => format!("created {second} instead"),
        None => "never looked for it".to_owned(),
    };
    Some(format!(
        "orphaned ephemeral znode {created}: the response to its create was lost, and the session \
         {then}. Put a unique id in the name, and search for it after a connection loss"
    ))
}

/// Describes a write that the session retried without checking, so that it took effect twice.
fn describe_duplicate_write(
    trace: &[TraceRecord],
    lost: &TraceRecord,
    write: &AppliedWrite<'_>,
    later: &[&TraceRecord],
) -> Option<String> {
    let is_create = write.op == "create" && is_sequential(write.mode);
    let target = if is_create {
        parent(write.path)
    } else {
        write.path
    };

    // If the session checked before it retried, this finds the check, which repeats no write.
    let retry = later
        .iter()
        .filter(|record| record.kind == TraceKind::Response)
        .find(|record| {
            let is_read = matches!(op(record), "getChildren" | "getData");
            let is_check = is_read && path(record) == target;
            is_check || path(record) == path(lost)
        })?;
    let second = repeated_write(retry, write)?;

    if is_create {
        return Some(format!(
            "write applied twice: the response to the create of {} was lost, and the retry \
             created {} with the same data. Check whether the first attempt succeeded",
            write.affected_path, second.affected_path
        ));
    }

    // Setting the same data twice is harmless unless it overwrites another session's write.
    let from = trace.partition_point(|record| record.t_us < lost.t_us);
    let has_overwritten = trace[from..]
        .iter()
        .take_while(|record| record.t_us < retry.t_us)
        .filter(|record| record.session != lost.session)
        .flat_map(applied_writes)
        .any(|other| other.op == "setData" && other.path == target);
    if write.op != "setData" || !has_overwritten {
        return None;
    }

    Some(format!(
        "write applied twice: the response to setData {target} was lost, and the retry \
         overwrote a newer write of another session. Pass the expected version"
    ))
}

/// Returns the lock that an ephemeral znode represents: the parent of a sequential znode, or else
/// the znode itself.
fn lock_of((path, is_sequential): (&str, bool)) -> String {
    if is_sequential { parent(path) } else { path }.to_owned()
}

/// Returns true if the record is a successful write that no version check protects. A session's own
/// ephemeral znode needs no protection, because it ends with the session.
fn is_unfenced_write(record: &TraceRecord, ephemerals: &Ephemerals) -> bool {
    let writes = applied_writes(record);
    let is_exempt = |write: &AppliedWrite<'_>| {
        is_versioned(write.version)
            || is_ephemeral(write.mode)
            || (record.session).is_some_and(|id| ephemerals.is_owned_by(write.path, id))
    };
    !writes.is_empty() && !writes.iter().any(is_exempt)
}

/// How the sessions of a trace used one lock.
#[derive(Default)]
struct LockUsage {
    contenders: HashSet<HexSessionId>,
    /// Operation and path pattern of the writes that sessions made while they had a lock znode.
    writes_under_lock: HashSet<(String, String)>,
}

/// Finds clients that lost a contended lock with their session, and then made a write that is
/// otherwise made under that lock, without acquiring it again.
fn stale_lock_holders(
    trace: &[TraceRecord],
    sessions: &[SessionHistory<'_>],
) -> Vec<TrafficWarning> {
    if sessions.iter().all(|session| session.replaces.is_none()) {
        return Vec::new();
    }

    // First, find how each lock was used, and which locks each expired session lost.
    let key = |record: &TraceRecord| (op(record).to_owned(), pattern::of_path(path(record)));
    let mut locks: HashMap<String, LockUsage> = HashMap::new();
    let mut lost: HashMap<HexSessionId, Vec<String>> = HashMap::new();
    let mut ephemerals = Ephemerals::default();
    // The session, the connection and the xid of each unfenced request.
    let mut unfenced = HashSet::new();
    for record in trace {
        let Some(id) = record.session else { continue };
        let is_unfenced = is_unfenced_write(record, &ephemerals);
        if is_unfenced {
            unfenced.insert((record.session, record.conn, record.xid));
        }

        // Read an expired session's locks before `observe` removes its znodes.
        if is_expiry(record) {
            let held = ephemerals.owned_by(Some(id)).map(lock_of);
            lost.entry(id).or_default().extend(held);
        }
        ephemerals.observe(record);

        for lock in ephemerals.owned_by(Some(id)).map(lock_of) {
            let is_guarded = is_unfenced && parent(path(record)) != lock;
            let usage = locks.entry(lock).or_default();
            usage.contenders.insert(id);
            if is_guarded {
                usage.writes_under_lock.insert(key(record));
            }
        }
    }

    // Then examine the writes of each session that replaces an expired one.
    let lifetimes: HashMap<_, _> = sessions
        .iter()
        .map(|session| (session.id, lifetime(session)))
        .collect();
    let mut warnings = Vec::new();
    for session in sessions {
        let Some(old) = session.replaces else {
            continue;
        };
        for lock in lost.get(&old).into_iter().flatten() {
            let Some(usage) = locks.get(lock) else {
                continue;
            };

            // The client's own earlier and later sessions do not contend with it.
            let (from_us, _) = lifetimes[&old];
            let (_, to_us) = lifetimes[&session.id];
            let is_contended = usage.contenders.iter().any(|id| {
                let overlaps = |other: &(u64, u64)| other.0 <= to_us && from_us <= other.1;
                ![old, session.id].contains(id) && lifetimes.get(id).is_some_and(overlaps)
            });
            if !is_contended {
                continue;
            }

            let records = session.records.iter();
            let mut unlocked = records.take_while(|record| !is_acquisition(record, lock));
            let stale = unlocked.find(|record| {
                is_success(record)
                    && unfenced.contains(&(record.session, record.conn, record.xid))
                    && usage.writes_under_lock.contains(&key(record))
            });
            let Some(write) = stale else { continue };

            warnings.push(TrafficWarning {
                kind: WarningKind::StaleLockHolder,
                path: pattern::of_path(path(write)),
                message: format!(
                    "write from a former lock holder: session {old} expired and lost {lock}, and \
                     its client then sent {} {} without acquiring the lock again. Make the write \
                     a multi that checks the lock's znode",
                    op(write),
                    path(write)
                ),
                t_us: write.t_us,
            });
        }
    }
    warnings
}

/// Returns the times of a session's first and last record.
fn lifetime(session: &SessionHistory<'_>) -> (u64, u64) {
    let time = |record: Option<&&TraceRecord>| record.map_or(0, |record| record.t_us);
    (time(session.records.first()), time(session.records.last()))
}

/// Returns true if the record creates a znode of this lock.
fn is_acquisition(record: &TraceRecord, lock: &str) -> bool {
    applied_writes(record).iter().any(|write| {
        let mode = write.mode;
        is_ephemeral(mode) && lock_of((write.path, is_sequential(mode))) == lock
    })
}

/// Finds applications that retry failed connections without a pause.
fn reconnect_loops(trace: &[TraceRecord]) -> Vec<TrafficWarning> {
    let connected: HashSet<u64> = trace
        .iter()
        .filter(|record| completes_handshake(record))
        .map(|record| record.conn)
        .collect();

    let mut live: HashMap<&str, HashSet<Option<HexSessionId>>> = HashMap::new();
    // For each application, the time of each failed attempt and the number of its sessions then.
    let mut failures: BTreeMap<&str, Vec<(u64, usize)>> = BTreeMap::new();
    for record in trace {
        let sessions = live.entry(&record.app).or_default();
        if completes_handshake(record) {
            sessions.insert(record.session);
        } else if is_expiry(record) || op(record) == "closeSession" {
            sessions.remove(&record.session);
        } else if record.kind == TraceKind::Close
            && !connected.contains(&record.conn)
            && record.by.as_deref() != Some("client")
        {
            let attempts = failures.entry(&record.app).or_default();
            attempts.push((record.t_us, sessions.len().max(1)));
        }
    }

    let mut warnings = Vec::new();
    for (app, attempts) in failures {
        for (index, &(start_us, sessions)) in attempts.iter().enumerate() {
            let end_us = start_us + LOOP_WINDOW_US;
            let count = attempts[index..].partition_point(|(t_us, _)| *t_us < end_us);
            if count < LOOP_ATTEMPTS * sessions {
                continue;
            }

            warnings.push(TrafficWarning {
                kind: WarningKind::ReconnectLoop,
                path: app.to_owned(),
                message: format!(
                    "reconnect loop without back-off: {count} failed connection attempts within \
                     {} ms. Wait between attempts, and longer after each failure",
                    LOOP_WINDOW_US / 1000
                ),
                t_us: start_us,
            });
            // Report only the first loop of each application.
            break;
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::super::test_trace::TestTrace;
    use super::*;

    const LOCK: &str = "create /l/n- ephemeral-sequential";
    const ENQUEUE: &str = "create /q/n- persistent-sequential";

    /// Returns the kinds of warning for a trace that starts with sessions 1 and 2 connected.
    fn kinds(build: impl FnOnce(&mut TestTrace) -> &mut TestTrace) -> Vec<WarningKind> {
        let mut trace = TestTrace::default();
        build(trace.connect(1).connect(2));
        let warnings = detect(&trace.records);
        warnings.iter().map(|warning| warning.kind).collect()
    }

    #[test]
    fn blind_retry_is_a_duplicate_write() {
        let duplicate = [WarningKind::DuplicateWrite];
        assert_eq!(
            kinds(|t| t
                .push_lost_response(1, ENQUEUE)
                .push_successful_request(1, ENQUEUE)),
            duplicate
        );
        let checked = kinds(|t| {
            t.push_lost_response(1, ENQUEUE)
                .push_successful_request(1, "getChildren /q")
                .push_successful_request(1, ENQUEUE)
        });
        assert_eq!(checked, []);
        let set = "setData /a";
        assert_eq!(
            kinds(|t| t.push_lost_response(1, set).push_successful_request(1, set)),
            []
        );
        let overwritten = kinds(|t| {
            t.push_lost_response(1, set)
                .push_successful_request(2, set)
                .push_successful_request(1, set)
        });
        assert_eq!(overwritten, duplicate);
    }

    #[test]
    fn unclaimed_lock_znode_is_an_orphan() {
        let orphan = [WarningKind::OrphanedZnode];
        assert_eq!(
            kinds(|t| t
                .push_lost_response(1, LOCK)
                .push_successful_request(1, LOCK)),
            orphan
        );
        assert_eq!(
            kinds(|t| t
                .push_lost_response(1, LOCK)
                .push_successful_request(1, "getData /a")),
            orphan
        );
        assert_eq!(
            kinds(|t| t
                .push_lost_response(1, LOCK)
                .push_successful_request(1, "getChildren /l")),
            []
        );
        assert_eq!(
            kinds(|t| t
                .push_lost_response(1, LOCK)
                .push_successful_request(1, "getEphemerals /")),
            []
        );
        assert_eq!(
            kinds(|t| t
                .push_lost_response(1, LOCK)
                .push_successful_request(1, "setData /l/n-0")),
            []
        );
        let waits = kinds(|t| {
            t.push_lost_response(1, LOCK)
                .push_successful_request(1, LOCK)
                .push_successful_request(1, "exists /l/n-0 watch")
        });
        assert_eq!(waits, orphan);
        let parts = serde_json::json!([{"op": "getChildren", "path": "/l"}]);
        let read = serde_json::json!({"op": "multiRead", "ops": parts});
        let listed = kinds(|t| {
            t.push_lost_response(1, LOCK)
                .push_successful_request(1, "getData /a")
                .push(1, "response", read)
        });
        assert_eq!(listed, []);
        let cleaned = kinds(|t| {
            t.push_lost_response(1, LOCK)
                .push_successful_request(1, LOCK)
                .push_successful_request(1, "delete /l/n-0")
        });
        assert_eq!(cleaned, []);
        assert_eq!(kinds(|t| t.push_lost_response(1, LOCK)), []);
    }

    #[test]
    fn write_after_losing_a_lock_is_stale() {
        fn lose_lock(trace: &mut TestTrace) -> &mut TestTrace {
            trace
                .push_successful_request(1, LOCK)
                .push_successful_request(2, LOCK)
                .expire(1, 3);
            trace.push_successful_request(2, "setData /a")
        }
        let stale = kinds(|t| lose_lock(t).push_successful_request(3, "setData /a"));
        assert_eq!(stale, [WarningKind::StaleLockHolder]);
        let locked = kinds(|t| {
            lose_lock(t)
                .push_successful_request(3, LOCK)
                .push_successful_request(3, "setData /a")
        });
        assert_eq!(locked, []);
        assert_eq!(
            kinds(|t| lose_lock(t).push_successful_request(3, "setData /a versioned")),
            []
        );
        assert_eq!(
            kinds(|t| lose_lock(t).push_successful_request(3, "setData /other")),
            []
        );
    }

    #[test]
    fn member_may_update_its_own_znode_after_losing_the_lock() {
        for write in ["setData /members/a", "delete /members/a"] {
            for (mode, count) in [("ephemeral", 0), ("persistent", 1)] {
                let register = format!("create /members/a {mode}");
                let warnings = kinds(|t| {
                    t.push_successful_request(1, &register)
                        .push_successful_request(1, "create /leader ephemeral")
                        .push_successful_request(1, write)
                        .expire(1, 3)
                        .push_successful_request(2, "create /leader ephemeral")
                        .push_successful_request(3, &register)
                        .push_successful_request(3, write)
                });
                assert_eq!(warnings.len(), count, "{write}, {mode}");
            }
        }
    }

    #[test]
    fn later_sessions_of_one_client_do_not_contend() {
        let warnings = kinds(|t| {
            for (old, new) in [(1, 3), (3, 4), (4, 5)] {
                t.push_successful_request(old, "create /members/a ephemeral")
                    .push_successful_request(old, "setData /status")
                    .expire(old, new)
                    .push_successful_request(new, "setData /status");
            }
            t
        });
        assert_eq!(warnings, []);
    }

    #[test]
    fn rapid_failed_connections_are_a_loop() {
        let attempts =
            |count: usize| kinds(|t| (0..count).fold(t, |t, _| t.open(1).close(1, "unreachable")));
        assert_eq!(attempts(2 * LOOP_ATTEMPTS), [WarningKind::ReconnectLoop]);
        assert_eq!(attempts(LOOP_ATTEMPTS), []);
    }
}
