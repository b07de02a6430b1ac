//! Findings about the clients involved in a violation: which responses and watch events they
//! received, from which server, and which they missed.

use zkd_proto::ids::Zxid;

use super::Evidence;
use super::findings::Finding;
use crate::analysis::history_entry::{EntryKind, EntryOutcome, HistoryEntry, or_unknown};
use crate::analysis::rule_text::capitalize;
use crate::analysis::time_text::format_time_since_start;
use crate::analysis::witness::{describe_outcome, describe_parts};
use crate::scenario::artifacts::record::CheckStatus;

/// Maximum number of other clients to list.
const CLIENTS_LISTED_MAX: usize = 4;

pub(super) fn client_findings(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = match evidence.check.rule.as_str() {
        "watches" => missing_watch_event(evidence),
        "ephemerals" => leaked_ephemeral(evidence),
        "multi" => partial_multi(evidence),
        "session-fifo" => write_after_session_move(evidence),
        "digest" => return diverged_trees(evidence),
        _ => None,
    };
    found.into_iter().collect()
}

impl Evidence<'_> {
    /// Describes the client of a history entry, such as `client 3, connected to n2 (session 0x1)`.
    fn describe_client(&self, line: &HistoryEntry) -> String {
        let server = self.server_of(line);
        let server = server.map_or(String::new(), |server| format!(", connected to {server}"));
        format!(
            "client {}{server} (session {})",
            or_unknown(line.client),
            or_unknown(line.session)
        )
    }
}

/// Explains diverged data trees: what differs, on which server, and whether the transaction logs
/// agree.
fn diverged_trees(evidence: &Evidence<'_>) -> Vec<Finding> {
    let checks = evidence.run_dir.run.checks.iter();
    let mut logs =
        checks.filter(|check| check.rule == "logs" && check.status() == CheckStatus::Pass);
    let logs = logs.next().map(|check| {
        format!(
            "the transaction logs of all servers agree ({} txns compared), so the servers applied \
             the same writes with different results",
            check.count
        )
    });
    let at_us = evidence.write_time_us().unwrap_or(evidence.timeline.end_us);
    let znodes = evidence
        .witness
        .iter()
        .filter(|line| line.kind == EntryKind::Znode);
    znodes
        .filter_map(|line| {
            let (node, path) = (line.node.as_str(), line.path.as_str());
            let by = line.zxid?;
            let txn = evidence.disks.txn(node, by);
            let txn = txn.map_or(String::new(), |txn| format!(" ({})", txn.what));
            let logs = logs
                .as_ref()
                .map_or(String::new(), |logs| format!("; {logs}"));
            Some(Finding {
                at_us,
                node: node.to_owned(),
                text: format!(
                    "The data tree of {node} differs from that of {}: {path}: {}. The responsible \
                     write is {by}{txn}{logs}",
                    line.than.as_str(),
                    line.differs.as_str()
                ),
                is_violation: true,
            })
        })
        .collect()
}

/// Explains a missing watch event: whether it arrived late or never, and which other clients
/// received it.
fn missing_watch_event(evidence: &Evidence<'_>) -> Option<Finding> {
    let lines = &evidence.witness;
    let (watch_op, read_op) = (lines.first()?, lines.last()?);
    if lines.len() < 2 || watch_op.client != read_op.client {
        return None;
    }
    let change = evidence.write.as_ref()?.zxid;
    let since = evidence
        .us_since_lab_start(watch_op.answered_us)
        .or(evidence.us_since_lab_start(watch_op.sent_us))?;
    let of_change = |event: &&HistoryEntry| event.zxid == Some(change);
    let events = || {
        evidence
            .trace
            .events_for_path_or_change
            .iter()
            .filter(of_change)
    };
    let own = events().find(|event| event.client == watch_op.client);
    let client = watch_op.client;
    let is_third_party =
        client.is_some_and(|client| evidence.run_dir.load.foreign.contains(&client));
    let others: Vec<String> = events()
        .filter(|event| event.client != watch_op.client)
        .take(CLIENTS_LISTED_MAX)
        .map(|event| {
            let at = evidence
                .us_since_lab_start(event.at_us)
                .map(format_time_since_start)
                .unwrap_or_default();
            format!("{} at {at}", evidence.describe_client(event))
        })
        .collect();
    let path = &evidence.path;
    let rest = if own.is_some() {
        String::new()
    } else {
        format!(". {}", describe_other_watch_events(evidence, change))
    };
    let own = match own {
        Some(event) => {
            let at = evidence.us_since_lab_start(event.at_us);
            format!(
                "The notification arrived only at {}, after that response",
                at.map(format_time_since_start)?
            )
        }
        None if is_third_party => describe_next_watch_event(evidence, path, watch_op),
        None => "The notification had not arrived by the end of the run".to_owned(),
    };
    let others = if others.is_empty() {
        "no other client received a notification with that zxid either".to_owned()
    } else {
        format!("other clients were notified: {}", others.join("; "))
    };
    let shown_at = evidence.us_since_lab_start(read_op.answered_us)?;
    Some(Finding {
        at_us: shown_at,
        node: evidence.server_of(watch_op).unwrap_or_default(),
        text: format!(
            "{} set its watch at {} ({}). The client saw the change {change} to {path} at {}, in \
             the response to {} (zxid {}). {own}; {others}{rest}",
            capitalize(&evidence.describe_client(watch_op)),
            format_time_since_start(since),
            evidence.witness_entry(watch_op).asked,
            format_time_since_start(shown_at),
            evidence.witness_entry(read_op).name,
            or_unknown(read_op.zxid)
        ),
        is_violation: true,
    })
}

/// Describes the next watch event for `path`. For a client library that does not report the zxids
/// of events, it may be the missing one.
fn describe_next_watch_event(
    evidence: &Evidence<'_>,
    path: &str,
    watch_op: &HistoryEntry,
) -> String {
    let mut events = evidence
        .trace
        .events_for_path_or_change
        .iter()
        .filter(|event| {
            event.client == watch_op.client
                && event.path == path
                && event.at_us > watch_op.answered_us
        });
    let next = events.find_map(|event| evidence.us_since_lab_start(event.at_us));
    let next = next.map_or(
        "none arrived before the end of the run".to_owned(),
        |at_us| {
            format!(
                "the next one for {path} arrived at {}",
                format_time_since_start(at_us)
            )
        },
    );
    format!("This client library does not report which change a notification belongs to; {next}")
}

/// Describes the watch's other events on the same connection, which show whether only one event was
/// lost or the watch stopped firing.
fn describe_other_watch_events(evidence: &Evidence<'_>, change: Zxid) -> String {
    let named = |event: &HistoryEntry| {
        let at = evidence
            .us_since_lab_start(event.at_us)
            .map(format_time_since_start)
            .unwrap_or_default();
        format!(
            "{} {} {} at {at}",
            or_unknown(event.zxid),
            event.path,
            event.event_type
        )
    };
    let all = || {
        let events = evidence.trace.suspect_watch_events.iter();
        events.filter_map(|event| Some((event.zxid?, event)))
    };
    let before = all().rfind(|(zxid, _)| *zxid < change);
    let after = all().find(|(zxid, _)| *zxid > change);
    match (before, after) {
        (None, None) => "The watch delivered no other notification on that connection".to_owned(),
        (Some((_, before)), None) => format!(
            "On the same connection the watch reported an earlier change ({}), and none after that",
            named(before)
        ),
        (None, Some((_, after))) => format!(
            "On the same connection the watch reported a later change ({}), so only this \
             notification was lost",
            named(after)
        ),
        (Some((_, before)), Some((_, after))) => format!(
            "On the same connection the watch reported the changes before and after ({}; {}), so \
             it was active and only this notification was lost",
            named(before),
            named(after)
        ),
    }
}

/// Explains an ephemeral znode that outlived its session, using the znodes listed in the
/// closeSession transaction.
fn leaked_ephemeral(evidence: &Evidence<'_>) -> Option<Finding> {
    let path = &evidence.path;
    let lines = evidence.witness.iter();
    let close = lines.clone().find(|line| line.op == "close")?;
    let at = close.zxid?;
    let mut text = format!(
        "{} closed its session, and the close was acknowledged at {} (zxid {at})",
        capitalize(&evidence.describe_client(close)),
        evidence
            .us_since_lab_start(close.answered_us)
            .map(format_time_since_start)?
    );
    if let Some(txn) = evidence.disks.txn("", at) {
        let in_logs = if evidence.disks.close_deletes(at, path) {
            format!(
                ". In the transaction logs, {at} is a {}, so {path} should have been deleted",
                txn.what
            )
        } else {
            format!(
                ". In the transaction logs, {at} is a {}. That does not include {path}, so no \
                 server deleted it",
                txn.what
            )
        };
        text.push_str(&in_logs);
    }
    let last = evidence.trace.finals.first();
    if let Some(last) = last {
        let owner = or_unknown(last.owner);
        let same = if last.owner == close.session {
            ", the session that was closed"
        } else {
            ""
        };
        text.push_str(&format!(
            ". At the end of the run {path} still exists, created at {} and owned by {owner}{same}",
            or_unknown(last.czxid)
        ));
    }
    Some(Finding {
        at_us: evidence.us_since_lab_start(close.answered_us)?,
        // No single server is to blame: the client's server only forwarded the request.
        node: String::new(),
        text,
        is_violation: true,
    })
}

/// Explains a rejected `multi` that was partially applied.
fn partial_multi(evidence: &Evidence<'_>) -> Option<Finding> {
    let [before, rejected, after] = evidence.witness.as_slice() else {
        return None;
    };
    if rejected.outcome != Some(EntryOutcome::Failed) {
        return None;
    }
    let path = &evidence.path;
    let version = |line: &HistoryEntry| {
        let mut parts = line.parts.iter().filter(|part| part.path == *path);
        parts.find_map(|part| part.version).or(line.version)
    };
    let refused_at = rejected.zxid?;
    let between = |line: &&HistoryEntry| {
        let at = line.zxid;
        at > before.zxid && at < after.zxid && line.op != "get" && line.op != "exists"
    };
    let between = || evidence.trace.ops.iter().filter(between);
    let good = between()
        .filter(|line| line.outcome == Some(EntryOutcome::Ok))
        .count();
    let refusals = between()
        .filter(|line| line.op == "multi" && line.outcome == Some(EntryOutcome::Failed))
        .count();
    let alone = match (good, refusals) {
        (0, 0 | 1) => {
            "no other known write to it came between them, so part of the rejected multi was \
             applied"
                .to_owned()
        }
        (0, count) => format!(
            "the only writes to it between them are {count} multis that were all rejected, so \
             parts of rejected multis were applied"
        ),
        _ => "so part of the rejected multi was applied".to_owned(),
    };
    let (was, now) = (version(before)?, version(after)?);
    if now <= was + 1 {
        return None;
    }
    Some(Finding {
        at_us: evidence.us_since_lab_start(rejected.answered_us)?,
        node: String::new(),
        text: format!(
            "{} sent a multi ({}) that was rejected at {} ({}) with zxid {refused_at}, so none of \
             it should have been applied. However, {path} had version {was} before, and the next \
             acknowledged write gave it version {now} instead of {}: {alone}",
            capitalize(&evidence.describe_client(rejected)),
            describe_parts(rejected),
            evidence
                .us_since_lab_start(rejected.answered_us)
                .map(format_time_since_start)?,
            describe_outcome(rejected),
            was + 1
        ),
        is_violation: true,
    })
}

/// Explains a write from a session's old connection that was applied after one from its new
/// connection.
fn write_after_session_move(evidence: &Evidence<'_>) -> Option<Finding> {
    let [old, new] = evidence.witness.as_slice() else {
        return None;
    };
    if old.session != new.session || old.conn == new.conn {
        return None;
    }
    let opened = evidence.trace.connection_changes.iter().find(|mark| {
        mark.kind == EntryKind::Open && mark.session == new.session && mark.conn == new.conn
    });
    let moved_at = opened.and_then(|mark| evidence.us_since_lab_start(mark.at_us));
    let (session, xid) = old.request()?;
    let logged = evidence.disks.txns_of_request(session, xid);
    let after = new.zxid?;
    let late = logged.iter().find(|txn| txn.zxid > after)?;
    let who: Vec<&str> = logged
        .iter()
        .filter(|txn| txn.zxid == late.zxid)
        .map(|txn| txn.log.as_str())
        .collect();
    let (old_server, new_server) = (evidence.server_of(old)?, evidence.server_of(new)?);
    let moved_at = moved_at.map_or(String::new(), |at_us| {
        format!(" at {}", format_time_since_start(at_us))
    });
    let sent_at = evidence.us_since_lab_start(old.sent_us)?;
    Some(Finding {
        at_us: sent_at,
        // Both servers only forwarded the requests. It is the leader that must reject the old one.
        node: String::new(),
        text: format!(
            "Client {} sent request {} ({}) to {old_server} at {} and got no response. Its \
             session {} then moved to {new_server}{moved_at}, where {} completed at {after}. \
             From then on, the session's requests still pending on {old_server} should have been \
             rejected (SessionMoved). Instead, the request became txn {} ({}), after {after}, \
             and is in the transaction logs of {}",
            old.client?,
            xid.0,
            evidence.witness_entry(old).asked,
            format_time_since_start(sent_at),
            session,
            evidence.witness_entry(new).asked,
            late.zxid,
            late.what,
            who.join(" ")
        ),
        is_violation: true,
    })
}
