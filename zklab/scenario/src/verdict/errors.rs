//! The `errors` check: a server skips no request, and returns only errors that the request, the
//! state of its session or a setting explains.

use std::collections::HashMap;

use zkd_proto::error::ErrorCode;
use zklab_check::history::{History, Op, OpKind, Outcome};
use zklab_net::probe::session::SessionError;

use super::allowance::REQUEST_BYTES_MAX;
use crate::artifacts::facts::RunFacts;

/// The code that Apache ZooKeeper returns for a request on a connection that it is closing.
const CONNECTION_LOSS: i32 = -4;

/// Returns true if the error concerns the session, and not the request. Whether a fault explains it
/// depends on its time.
pub(crate) fn is_session_error(code: i32) -> bool {
    use ErrorCode::{SessionExpired, SessionMoved, UnknownSession};
    code == CONNECTION_LOSS
        || matches!(
            ErrorCode::from_code(code),
            Some(SessionExpired | SessionMoved | UnknownSession)
        )
}

/// Returns true if a setting makes a server reject a valid request with this error after `waited_us`.
pub(super) fn is_configured(code: i32, waited_us: u64, facts: &RunFacts) -> bool {
    facts
        .configs()
        .any(|config| match ErrorCode::from_code(code) {
            // The server counts whole milliseconds.
            Some(ErrorCode::ThrottledOp) => {
                (1..waited_us.saturating_add(1000)).contains(&config.throttled_wait_us)
            }
            // The lab sets no quota.
            Some(ErrorCode::QuotaExceeded) => {
                config.enforces_quota && !facts.setup.has_only_workload()
            }
            Some(ErrorCode::EphemeralOnLocalSession) => {
                config.has_local_sessions && !config.upgrades_sessions
            }
            Some(ErrorCode::BadArguments) => config.request_bytes_max < REQUEST_BYTES_MAX,
            _ => false,
        })
}

/// Returns true if the request can fail in this way. The other checks compare that with the state.
fn is_possible(history: &History, op: &Op, code: i32, facts: &RunFacts) -> bool {
    let is_persistent_watch = matches!(
        op.kind,
        OpKind::Persistent | OpKind::Recursive | OpKind::Rewatch
    );
    let identity = history.details_of(op).identity;
    match ErrorCode::from_code(code) {
        Some(
            ErrorCode::NoAuth
            | ErrorCode::NodeExists
            | ErrorCode::NotEmpty
            | ErrorCode::NoChildrenForEphemerals,
        ) if identity.is_some() => op.kind.is_write(),
        Some(ErrorCode::NoNode) => op.kind.is_read() || op.kind.is_write(),
        Some(ErrorCode::NodeExists) => op.kind == OpKind::Create && !op.sequential,
        Some(ErrorCode::BadVersion) => {
            op.expected >= 0 || history.parts_of(op).iter().any(|part| part.expected >= 0)
        }
        // A mixed ensemble can include releases before 3.6.
        Some(ErrorCode::Unimplemented) => is_persistent_watch,
        // Apache ZooKeeper's other watch manager has no persistent watches.
        Some(ErrorCode::MarshallingError) => {
            is_persistent_watch
                && facts
                    .configs()
                    .any(|config| config.lacks_persistent_watches)
        }
        _ => is_session_error(code),
    }
}

/// Describes the first unexplained error, and returns the ids of the operations that show it.
pub(super) fn first_unexplained(history: &History, facts: &RunFacts) -> Option<(String, Vec<u32>)> {
    let mut wrong = history.ops.iter().filter_map(|op| match op.outcome {
        Outcome::Failed(code)
            if !is_possible(history, op, code, facts)
                && !is_configured(code, op.t1.saturating_sub(op.t0), facts) =>
        {
            Some((op, code))
        }
        _ => None,
    });
    let Some((op, code)) = wrong.next() else {
        return first_skipped(history);
    };
    let text = format!(
        "{} for a valid {} request, which no fault or setting explains ({} such errors in all)",
        SessionError::Refused(code),
        op.kind.as_str(),
        wrong.count() + 1
    );
    Some((text, vec![op.id]))
}

/// Finds a request with no response or a session error, although the connection and its session
/// stayed intact, as a later success shows. Only the built-in clients record their connections.
fn first_skipped(history: &History) -> Option<(String, Vec<u32>)> {
    let ops = || {
        history
            .ops
            .iter()
            .filter(|op| Some(op.client) <= history.own_clients)
    };
    let succeeded = ops()
        .filter(|op| op.outcome == Outcome::Ok && op.kind.is_write() && op.kind != OpKind::Close);
    let last: HashMap<_, _> = succeeded.map(|op| ((op.session, op.conn), op)).collect();
    ops().find_map(|op| {
        let got = match op.outcome {
            Outcome::Unknown => "no response".to_owned(),
            Outcome::Failed(code) if is_session_error(code) => format!("the session error {code}"),
            _ => return None,
        };
        let later = last
            .get(&(op.session, op.conn))
            .filter(|later| later.xid > op.xid)?;
        let text = format!(
            "a {} request got {got}, although a later write on its connection succeeded",
            op.kind.as_str()
        );
        Some((text, vec![op.id, later.id]))
    })
}

#[cfg(test)]
mod tests {
    use zklab_check::history::{HistoryLine, OpLine};

    use super::*;
    use crate::verdict::tests::run_builder::RunBuilder;

    fn fails(outcomes: &[(u32, Outcome)], expected: i32, settings: &str) -> bool {
        let mut history = History::default();
        history.own_clients = Some(1);
        for (&(conn, outcome), xid) in outcomes.iter().zip(1..) {
            let op = OpLine {
                id: 1,
                conn,
                xid,
                outcome,
                expected,
                ..OpLine::new(OpKind::Set)
            };
            history.push(&HistoryLine::Op(op)).unwrap();
        }
        first_unexplained(&history, &RunBuilder::new(1, settings).facts).is_some()
    }

    #[test]
    fn every_error_code_needs_an_explanation() {
        let allowed = |expected, settings| {
            Vec::from_iter(
                (1..200).filter(|code| !fails(&[(1, Outcome::Failed(-code))], expected, settings)),
            )
        };
        assert_eq!(allowed(-1, "enforceQuota=false"), [4, 12, 101, 112, 118]);
        assert_eq!(allowed(-1, "watchManagerName=x"), [4, 12, 101, 112, 118]);
        assert_eq!(allowed(3, "enforceQuota=true"), [4, 12, 101, 103, 112, 118]);
    }

    #[test]
    fn setting_excuses_only_a_request_that_exceeds_it() {
        let is_excused = |code: ErrorCode, waited_us, settings: &str, has_applications| {
            let mut facts = RunBuilder::new(1, settings).facts;
            facts.setup.has_applications = has_applications;
            is_configured(code.code(), waited_us, &facts)
        };
        for exceeds in [false, true] {
            let step = u64::from(exceeds);
            let buffer = format!("jute.maxbuffer={}", 4096 - step);
            let local = format!(
                "localSessionsEnabled=true\nlocalSessionsUpgradingEnabled={}",
                !exceeds
            );
            let excused = [
                is_excused(ErrorCode::BadArguments, 0, &buffer, false),
                is_excused(
                    ErrorCode::ThrottledOp,
                    49_000 + step,
                    "throttled_op_wait_time=50",
                    false,
                ),
                is_excused(ErrorCode::QuotaExceeded, 0, "enforceQuota=true", exceeds),
                is_excused(ErrorCode::EphemeralOnLocalSession, 0, &local, false),
            ];
            assert_eq!(excused, [exceeds; 4]);
        }
    }

    #[test]
    fn only_another_watch_manager_may_reject_a_persistent_watch() {
        let mut history = History::default();
        let op = OpLine {
            id: 1,
            outcome: Outcome::Failed(-5),
            ..OpLine::new(OpKind::Persistent)
        };
        history.push(&HistoryLine::Op(op)).unwrap();
        let fails =
            |settings| first_unexplained(&history, &RunBuilder::new(1, settings).facts).is_some();
        assert!(fails("") && !fails("watchManagerName=x"));
    }

    #[test]
    fn only_the_last_requests_of_a_connection_may_lack_a_response() {
        assert!(fails(
            &[(1, Outcome::Failed(-118)), (1, Outcome::Ok)],
            -1,
            ""
        ));
        assert!(fails(&[(1, Outcome::Unknown), (1, Outcome::Ok)], -1, ""));
        assert!(!fails(
            &[(1, Outcome::Ok), (1, Outcome::Unknown), (2, Outcome::Ok)],
            -1,
            ""
        ));
    }
}
