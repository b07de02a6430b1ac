//! Computes the verdict from the checks, the expectations and the host's condition.

pub(crate) mod client_experience;
pub(crate) mod errors;
pub(crate) mod exits;
pub(crate) mod health;
pub(crate) mod outages;
pub(crate) mod repairs;
pub(crate) mod resource_exhaustion;
pub(crate) mod server_config;
pub(crate) mod slow_host;
pub(crate) mod tree_diff;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use self::server_config::ServerConfig;
use self::tree_diff::TreeComparison;
use super::artifacts::read::harm_rank;
use super::artifacts::record::{CheckResult, CheckStatus, NO_CASES, Verdict};
use super::spec::expect::{EnabledChecks, ExpectationResult};
use crate::check::logs::{self, LoggedTxn, LogsVerdict, SyncRecord};
use crate::check::{self, Rule};
use crate::clock::{ms, now_us};
use crate::event::{LabEvent, LabEventKind};
use crate::history::History;
use crate::id::NodeId;

/// Checks the workload's history against the enabled rules. `promises_fresh_sync` is as for
/// [`History`].
pub(super) fn check_history(
    file: &Path,
    checks: &EnabledChecks,
    promises_fresh_sync: Option<bool>,
    config: &ServerConfig,
) -> Vec<CheckResult> {
    let start_us = now_us();
    let skip_all = |why: &str| {
        let rules = checks.rules.iter();
        rules.map(|rule| skipped(rule.name(), why)).collect()
    };
    let mut history = match History::open(file) {
        Ok(history) if history.ops.is_empty() => return skip_all("there were no operations"),
        Ok(history) => history,
        Err(failure) => return skip_all(&failure.cause),
    };
    history.promises_fresh_sync = promises_fresh_sync;
    check::hide_local_session_close_zxids(&mut history);
    let verdict = check::check_history(&history, &checks.rules);
    let took = ms(now_us() - start_us);
    let (error, error_ids) = errors::first_unexplained(&history, config).unzip();
    let error_ids = error_ids.unwrap_or_default();
    let cited = verdict
        .violations
        .iter()
        .flat_map(|violation| &violation.witness);
    let lines = witnesses(file, &Vec::from_iter(cited.chain(&error_ids).copied()));
    let errors = checks.errors.then(|| CheckResult {
        witness: error_ids
            .iter()
            .filter_map(|id| lines.get(id).cloned())
            .collect(),
        ..performed(errors::RULE, history.ops.len(), error)
    });
    verdict
        .rules
        .iter()
        .map(|result| {
            if result.cases == 0 && result.broken == 0 {
                return skipped(result.rule.name(), NO_CASES);
            }
            let mut found = verdict.violations.iter().filter(|v| v.rule == result.rule);
            let first = found.next();
            let mut notes = verdict.notes.iter().filter(|_| result.rule == Rule::Sync);
            let note = notes.find(|note| note.contains("after a sync"));
            CheckResult {
                rule: result.rule.name().to_owned(),
                verdict: CheckStatus::pass_if(result.broken == 0).name().to_owned(),
                count: result.cases,
                ms: took,
                message: first.map(|v| &v.what).or(note).cloned().unwrap_or_default(),
                witness: first
                    .iter()
                    .flat_map(|violation| &violation.witness)
                    .filter_map(|id| lines.get(id).cloned())
                    .collect(),
            }
        })
        .chain(errors)
        .collect()
}

/// Returns the history lines of the operations with these ids.
fn witnesses(file: &Path, wanted: &[u32]) -> BTreeMap<u32, Value> {
    let mut lines = BTreeMap::new();
    let Ok(open) = std::fs::File::open(file) else {
        return lines;
    };
    if wanted.is_empty() {
        return lines;
    }
    for line in BufReader::new(open).lines().map_while(Result::ok) {
        let Ok(value) = serde_json::from_str::<Value>(&line) else {
            continue;
        };
        let id = value["id"].as_u64().and_then(|id| u32::try_from(id).ok());
        if let Some(id) = id.filter(|id| value["k"] == "op" && wanted.contains(id)) {
            lines.insert(id, value);
        }
    }
    lines
}

/// Returns the result of a check that was not carried out.
pub(super) fn skipped(rule: &str, why: &str) -> CheckResult {
    CheckResult {
        rule: rule.to_owned(),
        verdict: CheckStatus::Skipped.name().to_owned(),
        count: 0,
        ms: 0.0,
        message: why.to_owned(),
        witness: Vec::new(),
    }
}

/// Returns the result of a check that examined `count` cases.
pub(super) fn performed(rule: &str, count: usize, violation: Option<String>) -> CheckResult {
    CheckResult {
        verdict: CheckStatus::pass_if(violation.is_none()).name().to_owned(),
        count: count as u64,
        ..skipped(rule, &violation.unwrap_or_default())
    }
}

/// Converts the comparison of the data trees to the result of the `digest` check.
pub(super) fn digest_check(trees: &TreeComparison) -> CheckResult {
    let check = |verdict: CheckStatus, count: usize, message: String| CheckResult {
        verdict: verdict.name().to_owned(),
        count: count as u64,
        message,
        ..skipped("digest", "")
    };
    match trees {
        TreeComparison::Unknown => skipped(
            "digest",
            "the data trees could not all be read at the same zxid",
        ),
        TreeComparison::Unreadable(why) => skipped("digest", why),
        TreeComparison::Equal(zxid, count) => {
            check(CheckStatus::Pass, *count, format!("equal at {zxid}"))
        }
        TreeComparison::Different(zxid, digests, znodes) => {
            let text = format!("the data trees differ at {zxid}: {}", digests.join(", "));
            CheckResult {
                witness: znodes.clone(),
                ..check(CheckStatus::Fail, digests.len(), text)
            }
        }
    }
}

/// Compares the transaction logs in the nodes' data directories. An unreadable log makes the check
/// incomplete, unless a fault has `corrupted` that node's data. The other logs are still compared.
pub(super) fn check_logs(
    dirs: &[(NodeId, PathBuf, SyncRecord)],
    corrupted: &[NodeId],
    history: &Path,
) -> CheckResult {
    let compare = |without: &[NodeId]| {
        let dirs = dirs.iter().filter(|(node, ..)| !without.contains(node));
        let dirs = dirs.map(|(node, dir, syncs)| (node.to_string(), dir.as_path(), *syncs));
        let found = logs::compare_observed(dirs).map_err(|failure| failure.cause)?;
        if found.dirs.iter().all(|log| log.count == 0) {
            return Err("no transaction was found".to_owned());
        }
        Ok(found)
    };
    if let Ok(found) = compare(&[]) {
        return logs_check(Ok(found), history);
    }
    let errors = dirs.iter().filter_map(|(node, dir, _)| {
        let error = logs::read(&node.to_string(), dir, |_| false).err()?;
        Some((*node, error.cause))
    });
    let (unreadable, errors): (Vec<NodeId>, Vec<String>) = errors.unzip();
    let rest = logs_check(compare(&unreadable), history);
    match unreadable.iter().position(|node| !corrupted.contains(node)) {
        Some(index) if !rest.has_failed() => skipped("logs", &errors[index]),
        _ => rest,
    }
}

/// Converts the comparison of the transaction logs to the result of the `logs` check. The witness
/// lists the client operations involved, and then the two conflicting transactions.
fn logs_check(found: Result<LogsVerdict, String>, history: &Path) -> CheckResult {
    let verdict = match found {
        Err(why) => return skipped("logs", &why),
        Ok(verdict) => verdict,
    };
    let violation = verdict.violation.as_ref();
    let message = violation.map(|found| format!("at {}: {}", found.zxid, found.what));
    let txns = violation.map_or(&[][..], |found| &found.proof);
    let mut witness = causing_operations(history, txns);
    witness.extend(txns.iter().map(txn_witness));
    CheckResult {
        verdict: CheckStatus::pass_if(message.is_none()).name().to_owned(),
        count: verdict.compared,
        message: message.unwrap_or_default(),
        witness,
        ..skipped("logs", "")
    }
}

/// Formats a logged transaction as a witness line.
fn txn_witness(txn: &LoggedTxn) -> Value {
    let mut line = json!({
        "k": "txn",
        "node": txn.log,
        "z": txn.zxid.to_string(),
        "txn": txn.what,
        "s": txn.session.to_string(),
        "xid": txn.request.0,
        "time": txn.time_ms,
    });
    if let Some(digest) = txn.digest {
        line["digest"] = format!("{digest:#x}").into();
    }
    line
}

/// Returns the history operations that caused these transactions. They are matched by session and
/// xid and, because xids restart on each connection, also by zxid if there was a response.
fn causing_operations(history: &Path, txns: &[LoggedTxn]) -> Vec<Value> {
    let mut found: BTreeMap<u64, Value> = BTreeMap::new();
    let Ok(open) = std::fs::File::open(history) else {
        return Vec::new();
    };
    if txns.is_empty() {
        return Vec::new();
    }
    let sessions: Vec<String> = txns
        .iter()
        .map(|txn| format!("\"s\":\"{}\"", txn.session))
        .collect();
    for line in BufReader::new(open).lines().map_while(Result::ok) {
        if !sessions.iter().any(|session| line.contains(session)) {
            continue;
        }
        let Ok(op) = serde_json::from_str::<Value>(&line) else {
            continue;
        };
        let matches_op = |txn: &LoggedTxn| {
            let zxid = op["z"].as_str();
            op["s"] == txn.session.to_string()
                && op["xid"] == txn.request.0
                && zxid.is_none_or(|zxid| zxid == txn.zxid.to_string())
        };
        let id = op["id"].as_u64().filter(|_| op["k"] == "op");
        if let Some(id) = id.filter(|_| txns.iter().any(matches_op)) {
            found.insert(id, op);
        }
    }
    found.into_values().collect()
}

/// The inputs from which the verdict is computed.
pub(super) struct VerdictInputs<'a> {
    pub(super) checks: &'a [CheckResult],
    pub(super) expects: &'a [ExpectationResult],
    /// Whether a required user program failed.
    pub(super) program_failed: bool,
    /// Whether the ensemble failed to serve again at the end of the run.
    pub(super) is_unrecovered: bool,
    /// Description of the first server exit that no fault explains.
    pub(super) unexpected_exit: Option<String>,
    /// Why missed expectations cannot be blamed on the servers, such as a host stall.
    pub(super) inconclusive_reason: Option<String>,
    /// Descriptions of the required steps that had no effect.
    pub(super) ineffective: &'a [String],
    /// Number of successful operations.
    pub(super) ops_ok: u64,
}

/// Returns the verdict, the violated rule if any, and a one-line reason.
pub(super) fn verdict(inputs: &VerdictInputs<'_>) -> (Verdict, Option<String>, String) {
    if let Some(failed) = first_failed(inputs.checks) {
        let text = format!("{}: {}", failed.rule, failed.message);
        return (Verdict::Bug, Some(failed.rule.clone()), text);
    }
    if let Some(text) = &inputs.unexpected_exit {
        return (Verdict::Died, None, text.clone());
    }
    let missed = inputs.expects.iter().filter(|expected| !expected.ok);
    let missed: Vec<String> = missed.map(ExpectationResult::describe).collect();
    let missed = missed.join("; ");
    // A failed user program fails the case even on an overloaded host. It is not blamed if the
    // ensemble that it depends on never recovered.
    if inputs.program_failed {
        let cause = inputs.inconclusive_reason.as_ref();
        let cause = cause.map_or_else(String::new, |why| format!(" (possible cause: {why})"));
        let verdict = if inputs.is_unrecovered {
            Verdict::Missed
        } else {
            Verdict::Failed
        };
        return (verdict, None, format!("{missed}{cause}"));
    }
    if !missed.is_empty() {
        return match &inputs.inconclusive_reason {
            Some(why) => (Verdict::Inconclusive, None, format!("{why} ({missed})")),
            None => (Verdict::Missed, None, missed),
        };
    }
    if inputs.ops_ok == 0 {
        let text = "no operation succeeded, so nothing was tested".to_owned();
        return (Verdict::Inconclusive, None, text);
    }
    let mut gaps = inputs.ineffective.to_vec();
    // All history rules are skipped for the same reason, which is shown once.
    let mut incomplete: Vec<_> = inputs
        .checks
        .iter()
        .filter(|one| one.is_incomplete())
        .collect();
    incomplete.dedup_by(|a, b| a.message == b.message);
    let describe = |one: &CheckResult| format!("{} not checked: {}", one.rule, one.message);
    gaps.extend(incomplete.into_iter().map(describe));
    if gaps.is_empty() {
        (Verdict::Pass, None, String::new())
    } else {
        (Verdict::Inconclusive, None, gaps.join("; "))
    }
}

/// Returns the failed check that shows the worst harm.
fn first_failed(checks: &[CheckResult]) -> Option<&CheckResult> {
    let failed = checks.iter().filter(|check| check.has_failed());
    failed.min_by_key(|check| harm_rank(check, checks))
}

/// Counts the epochs established since `begin_us`.
pub(super) fn count_new_epochs(events: &[LabEvent], begin_us: u64) -> u64 {
    let later = events.iter().filter(|event| event.t_us >= begin_us);
    let bumps = later.filter(|event| matches!(event.kind, LabEventKind::EpochBumped { .. }));
    bumps.count() as u64
}

/// Returns the longest time to regain a lost quorum, counted from the loss or from the last heal or
/// node start after it. Returns `None` if a quorum was never regained.
pub(super) fn longest_quorum_regain_us(events: &[LabEvent], begin_us: u64) -> Option<u64> {
    let mut since: Option<u64> = None;
    let mut longest = 0;
    for event in events.iter().filter(|event| event.t_us >= begin_us) {
        match &event.kind {
            LabEventKind::QuorumLost { .. } => since = Some(event.t_us),
            LabEventKind::FaultOff { .. } | LabEventKind::NodeSpawned { .. } => {
                since = since.map(|_| event.t_us);
            }
            LabEventKind::QuorumRegained { .. } => {
                if let Some(from) = since.take() {
                    longest = longest.max(event.t_us.saturating_sub(from));
                }
            }
            _ => {}
        }
    }
    match since {
        Some(_) => None,
        None => Some(longest),
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{SessionId, Xid, Zxid};

    use super::*;
    use crate::check::logs::LogsViolation;
    use crate::scenario::artifacts::record::EXISTING_LAB_SKIP_REASON;

    fn healthy<'a>() -> VerdictInputs<'a> {
        VerdictInputs {
            checks: &[],
            expects: &[],
            program_failed: false,
            is_unrecovered: false,
            unexpected_exit: None,
            inconclusive_reason: None,
            ineffective: &[],
            ops_ok: 1,
        }
    }

    #[test]
    fn pass_requires_every_step_and_check() {
        let with_check = |why| {
            verdict(&VerdictInputs {
                checks: &[skipped("logs", why)],
                ..healthy()
            })
        };
        assert_eq!(with_check(EXISTING_LAB_SKIP_REASON).0, Verdict::Pass);
        let text = "logs not checked: bad checksum".to_owned();
        assert_eq!(
            with_check("bad checksum"),
            (Verdict::Inconclusive, None, text)
        );
        let ineffective = &["step s1 had no effect".to_owned()];
        assert_eq!(
            verdict(&VerdictInputs {
                ineffective,
                ..healthy()
            })
            .0,
            Verdict::Inconclusive
        );
    }

    #[test]
    fn logs_that_cannot_be_read_are_not_checked() {
        let dir = tempfile::tempdir().unwrap();
        let syncs = SyncRecord {
            last_snap: None,
            has_rejoined: true,
        };
        let dirs = [(NodeId(1), dir.path().to_owned(), syncs)];
        assert!(check_logs(&dirs, &[], dir.path()).is_incomplete());
    }

    #[test]
    fn program_is_not_blamed_for_an_unrecovered_ensemble() {
        let failed = |is_unrecovered| {
            verdict(&VerdictInputs {
                program_failed: true,
                is_unrecovered,
                ..healthy()
            })
            .0
        };
        assert_eq!(
            (failed(false), failed(true)),
            (Verdict::Failed, Verdict::Missed)
        );
    }

    #[test]
    fn failed_checks_are_ranked_by_root_cause() {
        let check = |rule: &str, verdict: &str| CheckResult {
            verdict: verdict.to_owned(),
            ..skipped(rule, "")
        };
        let name = |checks: &[CheckResult]| first_failed(checks).map(|check| check.rule.clone());
        let watches = check("watches", "fail");
        let mut checks = vec![check("reads", "pass"), watches, check("digest", "pass")];
        assert_eq!(name(&checks).as_deref(), Some("watches"));
        checks.push(check("ephemerals", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("ephemerals"));
        checks.insert(0, check("zxid-order", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("zxid-order"));
        checks.insert(0, check("digest", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("zxid-order"));
        checks.push(check("multi", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("multi"));
        checks.push(check("logs", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("logs"));
        checks.push(check("acked-writes", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("acked-writes"));
        checks.retain(|check| check.rule != "logs");
        assert_eq!(name(&checks).as_deref(), Some("multi"));
        checks.retain(|check| check.rule != "multi");
        assert_eq!(name(&checks).as_deref(), Some("acked-writes"));
        assert_eq!(name(&[]), None);
    }

    #[test]
    fn log_divergence_cites_client_operations() {
        let dir = tempfile::tempdir().unwrap();
        let history = dir.path().join("history.ndjson");
        let lines = [
            r#"{"k":"op","id":4,"c":1,"s":"0x100","conn":1,"xid":9,"op":"set","path":"/b","t0":1,"out":"ok","t1":2,"z":"0x6"}"#,
            r#"{"k":"op","id":5,"c":1,"s":"0x100","conn":2,"xid":9,"op":"set","path":"/a","t0":3,"out":"ok","t1":4,"z":"0x7"}"#,
            r#"{"k":"op","id":6,"c":2,"s":"0x200","conn":1,"xid":3,"op":"delete","path":"/a","t0":3,"out":"unknown"}"#,
            r#"{"k":"op","id":7,"c":2,"s":"0x200","conn":1,"xid":4,"op":"delete","path":"/a","t0":3,"out":"unknown"}"#,
            r#"{"k":"event","c":2,"s":"0x200","conn":1,"at":5,"ev":"changed","path":"/a"}"#,
        ];
        std::fs::write(&history, lines.join("\n")).unwrap();
        let txn = |log: &str, what: &str, session, request| LoggedTxn {
            log: log.to_owned(),
            zxid: Zxid(7),
            what: what.to_owned(),
            session: SessionId(session),
            request: Xid(request),
            time_ms: 5,
            digest: None,
        };
        let found = LogsViolation {
            zxid: Zxid(7),
            what: "they differ".to_owned(),
            proof: [
                txn("n1", "setData /a version 1, 1 bytes \"x\"", 0x100, 9),
                txn("n3", "delete /a", 0x200, 3),
            ],
        };
        let verdict = |violation| {
            Ok(LogsVerdict {
                dirs: Vec::new(),
                compared: 12,
                violation,
            })
        };
        let check = logs_check(verdict(Some(found)), &history);
        assert_eq!(
            (check.verdict.as_str(), check.message.as_str()),
            ("fail", "at 0x7: they differ")
        );
        let shown: Vec<&Value> = check
            .witness
            .iter()
            .map(|line| match &line["id"] {
                Value::Null => &line["node"],
                id => id,
            })
            .collect();
        assert_eq!(shown, [&json!(5), &json!(6), &json!("n1"), &json!("n3")]);
        assert_eq!(check.witness[3]["txn"], "delete /a");
        let check = logs_check(verdict(None), &history);
        assert_eq!((check.verdict.as_str(), check.count), ("pass", 12));
        assert!(check.witness.is_empty());
    }
}
