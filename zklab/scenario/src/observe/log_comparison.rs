//! Compares the transaction logs of the stopped servers, and cites the operations in which they differ.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use zklab_base::id::NodeId;
use zklab_check::logs::{self, LoggedTxn, LogsVerdict, SyncRecord};

use crate::artifacts::record::{CheckResult, CheckStatus};

/// Compares the transaction logs in the nodes' data directories. An unreadable log makes the check
/// incomplete, unless a fault has `corrupted` that node's data. The other logs are still compared.
pub(crate) fn check_logs(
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
        Some(index) if !rest.has_failed() => CheckResult::skipped("logs", &errors[index]),
        _ => rest,
    }
}

/// Converts the comparison of the transaction logs to the result of the `logs` check. The witness
/// lists the client operations involved, and then the two conflicting transactions.
fn logs_check(found: Result<LogsVerdict, String>, history: &Path) -> CheckResult {
    let verdict = match found {
        Err(why) => return CheckResult::skipped("logs", &why),
        Ok(verdict) => verdict,
    };
    let violation = verdict.violation.as_ref();
    let message = violation.map(|found| format!("at {}: {}", found.zxid, found.what));
    let txns = violation.map_or(&[][..], |found| &found.proof);
    let mut witness = causing_operations(history, txns);
    witness.extend(txns.iter().map(txn_witness));
    CheckResult {
        status: CheckStatus::pass_if(message.is_none()),
        count: verdict.compared,
        message: message.unwrap_or_default(),
        witness,
        ..CheckResult::skipped("logs", "")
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
    let Ok(file) = std::fs::File::open(history) else {
        return Vec::new();
    };
    if txns.is_empty() {
        return Vec::new();
    }

    let sessions: Vec<String> = txns
        .iter()
        .map(|txn| format!("\"s\":\"{}\"", txn.session))
        .collect();
    for line in BufReader::new(file).lines().map_while(Result::ok) {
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

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{SessionId, Xid, Zxid};
    use zklab_check::logs::LogsViolation;

    use super::*;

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
            (check.status.to_string().as_str(), check.message.as_str()),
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
        assert_eq!(
            (check.status.to_string().as_str(), check.count),
            ("pass", 12)
        );
        assert!(check.witness.is_empty());
    }
}
