//! Recognizes from a run's traffic that the fault alone explains its failure.
//!
//! Each rule is narrow, because a case that it matches can pass with `--allow-errors`.

use std::collections::{HashMap, HashSet};

use super::case::CaseRun;
use super::injection::{RECONNECT_BLOCKED_MS, RequestFault};
use crate::relay::{HexSessionId, TraceKind, TraceRecord};
use crate::traffic::sessions::{Ephemerals, completes_handshake, histories, is_expiry};
use crate::traffic::{self, applied_writes, is_application_request, is_ephemeral, parent};

/// Time after an event in which an exit counts as its direct result, in microseconds.
const PROMPT_EXIT_US: u64 = 2_000_000;
/// The shortest time for which a test is assumed to wait for a result, in microseconds.
const DEADLINE_MIN_US: u64 = 100_000;
/// Time by which an outage may close a connection before the sweep notices it, in microseconds.
const OUTAGE_NOTICE_US: u64 = 1_000_000;

/// An ephemeral znode that an expiry deleted, whose client has opened a new session.
struct LostEphemeral {
    path: String,
    is_sequential: bool,
    owner: HexSessionId,
    successor: HexSessionId,
}

fn ephemerals_after(trace: &[TraceRecord]) -> Ephemerals {
    let mut ephemerals = Ephemerals::default();
    trace.iter().for_each(|record| ephemerals.observe(record));
    ephemerals
}

fn lost_ephemerals(trace: &[TraceRecord]) -> Vec<LostEphemeral> {
    let mut lost = Vec::new();
    for successor in histories(trace) {
        let Some(owner) = successor.replaces else {
            continue;
        };
        let is_end = |record: &TraceRecord| record.session == Some(owner) && is_expiry(record);
        let before = ephemerals_after(&trace[..trace.iter().position(is_end).unwrap_or(0)]);
        let znodes = before.owned_by(Some(owner));
        lost.extend(znodes.map(|(path, is_sequential)| LostEphemeral {
            path: path.to_owned(),
            is_sequential,
            owner,
            successor: successor.id,
        }));
    }
    lost
}

fn has_ended_right_after(run: &CaseRun, record: &TraceRecord) -> bool {
    run.effects.end_us < record.t_us + PROMPT_EXIT_US
}

/// Returns true if the last request set a watch, and the command ended so soon after the fault that
/// the disconnection must have ended its wait for the event.
pub(super) fn has_woken_at_fault(run: &CaseRun) -> bool {
    let record = run.trace.iter().rfind(|one| one.kind == TraceKind::Fault);
    let period = run.effects.period.map(|period| period.from_us);
    let begin_us = period.or(record.map(|one| one.t_us));
    let last = run.trace.iter().rfind(|one| is_application_request(one));
    last.is_some_and(|request| request.watch)
        && begin_us.is_some_and(|begin_us| run.effects.end_us < begin_us + DEADLINE_MIN_US)
}

/// Returns true if the command ended before its clients could have resumed their work.
pub(super) fn has_ended_while_cut_off(run: &CaseRun) -> bool {
    let end_us = run.effects.end_us;
    let Some(period) = run.effects.period else {
        let is_disconnect = |record: &&TraceRecord| {
            record.kind == TraceKind::Fault
                && record.fault.as_deref() == Some(RequestFault::Disconnect.name())
        };
        let last = run.trace.iter().rfind(is_disconnect);
        return last.is_some_and(|record| end_us < record.t_us + RECONNECT_BLOCKED_MS * 1000);
    };
    let Some(until_us) = period.until_us else {
        return true;
    };
    // A client with an exponential back-off may take as long again to reconnect, or to retry.
    period.fault == RequestFault::Outage
        && end_us < until_us + (until_us - period.from_us)
        && !have_all_resumed(&run.trace, period.from_us, until_us)
}

/// Returns true if each client that an outage disconnected has a session again, and each owner of
/// an ephemeral znode has also sent a request.
fn have_all_resumed(trace: &[TraceRecord], from_us: u64, until_us: u64) -> bool {
    let (before, after) = trace.split_at(trace.partition_point(|one| one.t_us <= until_us));
    let sessions = |is_wanted: fn(&TraceRecord) -> bool| -> HashSet<_> {
        let records = after.iter().filter(|record| is_wanted(record));
        records.filter_map(|record| record.session).collect()
    };
    let (connected, active) = (
        sessions(completes_handshake),
        sessions(is_application_request),
    );
    let mut last_seen = HashMap::new();
    for session in histories(before) {
        let is_closed = (session.records.iter()).any(|one| traffic::op(one) == "closeSession");
        let last = session.records.last().filter(|_| !is_closed);
        last_seen.extend(last.map(|record| (session.id, record.t_us)));
    }
    let ephemerals = ephemerals_after(before);
    let missing = last_seen.iter().filter(|(id, last_us)| {
        let is_owner = ephemerals.owned_by(Some(**id)).next().is_some();
        let resumed = if is_owner { &active } else { &connected };
        **last_us + OUTAGE_NOTICE_US > from_us && !resumed.contains(id)
    });
    // The protocol does not show which session a new one replaces.
    let new = connected.iter().filter(|id| !last_seen.contains_key(id));
    !connected.is_empty() && missing.count() <= new.count()
}

/// Returns true if the command exited right after a lost message, without another request.
pub(super) fn has_ended_at_lost_request(run: &CaseRun) -> bool {
    let Some(at) = run.trace.iter().rposition(|record| record.dropped) else {
        return false;
    };
    has_ended_right_after(run, &run.trace[at])
        && !run.trace[at + 1..].iter().any(is_application_request)
}

/// Returns true if a client's request to delete its own ephemeral znode was lost, and the command
/// ended before that client reconnected. A client may leave the deletion to the session's expiry.
pub(super) fn has_ended_at_lost_release(run: &CaseRun) -> bool {
    let Some(at) = run.trace.iter().rposition(|record| record.dropped) else {
        return false;
    };
    let (lost, ephemerals) = (&run.trace[at], ephemerals_after(&run.trace[..=at]));
    let is_back = |one: &TraceRecord| one.session == lost.session && completes_handshake(one);
    traffic::op(lost) == "delete"
        && (ephemerals.owned_by(lost.session)).any(|(path, _)| path == traffic::path(lost))
        && has_ended_right_after(run, lost)
        && !run.trace[at..].iter().any(is_back)
}

/// Returns true if the command ended as soon as a client first missed one of its own ephemeral
/// znodes after an expiry. `NoNode` is then the form in which the expiry reaches the program.
pub(super) fn has_ended_at_lost_ephemeral(run: &CaseRun) -> bool {
    let is_missing = |record: &&TraceRecord| record.error.as_deref() == Some("NoNode");
    let mut misses = run.trace.iter().filter(is_missing);
    let Some(last) = misses.next_back() else {
        return false;
    };
    let is_own = |lost: &LostEphemeral| {
        last.session == Some(lost.successor) && traffic::path(last) == lost.path
    };
    has_ended_right_after(run, last)
        && lost_ephemerals(&run.trace).iter().any(is_own)
        && !misses.any(|one| one.session == last.session && one.path == last.path)
}

/// Returns true if the command ended as soon as the only contender of a lock had acquired it again
/// after an expiry, and nothing else had changed since the fault. Mutual exclusion has then held,
/// so a check can only have assumed that the lock outlives its session.
pub(super) fn has_ended_at_reacquired_lock(run: &CaseRun) -> bool {
    let trace = &run.trace;
    let Some(fault) = trace.iter().position(|one| one.kind == TraceKind::Fault) else {
        return false;
    };
    let records = trace.iter().enumerate();
    let writes =
        records.flat_map(|(at, one)| applied_writes(one).into_iter().map(move |w| (at, w)));
    let writes = Vec::from_iter(writes);
    let lost = lost_ephemerals(trace);
    lost.iter().filter(|lost| lost.is_sequential).any(|lost| {
        let (lock, successor) = (parent(&lost.path), Some(lost.successor));
        let mut creates = Vec::new();
        for (at, write) in &writes {
            let session = trace[*at].session;
            let is_in_lock = parent(write.affected_path) == lock;
            if is_in_lock && session == successor && is_ephemeral(write.mode) {
                creates.push(*at);
            } else if is_in_lock && ![successor, Some(lost.owner)].contains(&session)
                || *at > fault && !(is_in_lock && write.op == "delete")
            {
                return false;
            }
        }
        let [created] = creates[..] else { return false };
        let is_listing = |one: &&TraceRecord| {
            traffic::is_success(one)
                && (one.session, traffic::op(one), traffic::path(one))
                    == (successor, "getChildren", lock)
        };
        let listing = trace[created..].iter().find(is_listing);
        listing.is_some_and(|listing| has_ended_right_after(run, listing))
    })
}

/// Returns true if a session repeated a write whose response it had lost. A thread that gave up
/// explains missing work, but not work that was done twice.
pub(super) fn has_repeated_lost_write(trace: &[TraceRecord]) -> bool {
    let Some(at) = trace.iter().rposition(|record| record.dropped) else {
        return false;
    };
    let (lost, op) = (&trace[at], traffic::op(&trace[at]));
    let is_repetition = |one: &TraceRecord| {
        one.kind == TraceKind::Response
            && (one.session, traffic::op(one)) == (lost.session, op)
            && traffic::path(one) == traffic::path(lost)
            // A read-modify-write loop sends new data.
            && (op == "setData" || one.data_hash == lost.data_hash)
    };
    !applied_writes(lost).is_empty() && trace[at + 1..].iter().any(is_repetition)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::traffic::test_trace::TestTrace;

    const ENQUEUE: &str = "create /l/n- ephemeral-sequential";

    /// Returns a run in which session 1 holds a lock, and then `rest` happens.
    fn holder(rest: impl FnOnce(&mut TestTrace) -> &mut TestTrace) -> CaseRun {
        let mut trace = TestTrace::default();
        rest(trace.connect(1).push_successful_request(1, ENQUEUE));
        CaseRun {
            trace: trace.records,
            ..CaseRun::for_test(false, "")
        }
    }

    fn later(mut run: CaseRun) -> CaseRun {
        run.effects.end_us = 2 * PROMPT_EXIT_US;
        run
    }

    #[test]
    fn reacquired_lock_explains_a_failure_only_if_nothing_else_happened() {
        let run = |before: &[(i64, &str)], after: &[(i64, &str)]| {
            holder(|trace| {
                for (session, request) in before {
                    trace.push_successful_request(*session, request);
                }
                trace.expire(1, 2);
                for (session, request) in after {
                    trace.push_successful_request(*session, request);
                }
                trace.push_successful_request(2, "getChildren /l")
            })
        };
        let again = (2, ENQUEUE);
        assert!(has_ended_at_reacquired_lock(&run(&[], &[again])));
        for (run, problem) in [
            (later(run(&[], &[again])), "the test waited"),
            (run(&[], &[]), "not acquired again"),
            (run(&[], &[again, again]), "queued twice"),
            (run(&[], &[(2, "setData /a"), again]), "another write"),
            (run(&[(3, ENQUEUE)], &[again]), "another contender"),
        ] {
            assert!(!has_ended_at_reacquired_lock(&run), "{problem}");
        }
    }

    #[test]
    fn only_the_former_owner_gives_up_at_a_lost_ephemeral() {
        let run = |sessions: &[i64], path: &str| {
            holder(|trace| {
                trace.expire(1, 2);
                for session in sessions {
                    let miss = json!({"op": "getData", "path": path, "error": "NoNode"});
                    trace.push(*session, "response", miss);
                }
                trace
            })
        };
        assert!(has_ended_at_lost_ephemeral(&run(&[2], "/l/n-0")));
        assert!(!has_ended_at_lost_ephemeral(&later(run(&[2], "/l/n-0"))));
        assert!(!has_ended_at_lost_ephemeral(&run(&[2, 2], "/l/n-0")));
        assert!(!has_ended_at_lost_ephemeral(&run(&[3], "/l/n-0")));
        assert!(!has_ended_at_lost_ephemeral(&run(&[2], "/other")));
    }

    #[test]
    fn lost_release_explains_a_failure_until_its_client_is_back() {
        let run = |path: &str, next: i64| {
            let lost = json!({"op": "delete", "path": path, "dropped": true});
            holder(|trace| trace.push(1, "request", lost).connect(next))
        };
        assert!(has_ended_at_lost_release(&run("/l/n-0", 2)));
        assert!(!has_ended_at_lost_release(&later(run("/l/n-0", 2))));
        assert!(!has_ended_at_lost_release(&run("/l/n-0", 1)));
        assert!(!has_ended_at_lost_release(&run("/other", 2)));
    }

    #[test]
    fn outage_lasts_until_every_client_has_resumed() {
        let have_resumed = |connects: &[i64], requests: &[i64]| {
            let mut until_us = 0;
            let run = holder(|trace| {
                until_us = trace.connect(2).records.last().unwrap().t_us;
                for session in connects {
                    trace.connect(*session);
                }
                for session in requests {
                    trace.push_successful_request(*session, "getChildren /l");
                }
                trace
            });
            have_all_resumed(&run.trace, 0, until_us)
        };
        assert!(have_resumed(&[1, 2], &[1]));
        assert!(have_resumed(&[3, 2], &[]));
        assert!(!have_resumed(&[1, 2], &[2]));
        assert!(!have_resumed(&[1], &[1]));
    }
}
