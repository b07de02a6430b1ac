//! Root-cause analysis of the write behind a consistency violation: which servers had it and when,
//! which lost it, and why.
//!
//! All evidence comes from the run directory: the servers' events and decoded packets
//! (`events.ndjson`, `wire.ndjson`), their saved data directories, and the clients' history. The
//! analysis states only what this evidence shows.

mod clients;
mod disk;
mod findings;
mod missing_txns;
mod narrative;
mod servers;
#[cfg(test)]
mod tests;
mod trace;

use serde::Deserialize;
use serde_json::Value;
use zkd_proto::ids::{SessionId, Xid, Zxid};

use self::disk::SavedDisks;
pub(crate) use self::disk::TxnPresence;
pub(crate) use self::findings::Finding;
pub(crate) use self::narrative::NarrativeStep;
use self::servers::LearnerSync;
pub(crate) use self::servers::{ProcessLifetime, WriteHistoryOnServer};
use self::trace::HistoryExcerpt;
use super::timeline::RunTimeline;
use super::witness;
use crate::event::{HexZxid, LabEventKind};
use crate::scenario::CheckResult;
use crate::scenario::artifacts::read::{RecordedEvent, RunData, RunOutcome};

/// Reason for analyzing a write: it was acknowledged and then lost.
const REASON_LOST_WRITE: &str = "the acknowledged write that was later lost";
/// Reason for analyzing a write: the servers' transaction logs disagree about it.
const REASON_LOGS_DISAGREE: &str = "the transaction that is missing from some logs";

/// Messages about a write are expected within this time of its acknowledgement.
const MESSAGE_WINDOW_US: u64 = 1_000_000;

/// The write under analysis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SuspectWrite {
    /// The write's zxid.
    pub(crate) zxid: Zxid,
    /// Reason why this write is analyzed, such as `the acknowledged write that was later lost`.
    pub(crate) analysis_reason: &'static str,
    /// Description of the write, from a transaction log or from the history.
    pub(crate) description: String,
    /// Time of the acknowledgement, the server that sent it, and the client that received it.
    pub(crate) ack_time_server_client: Option<(u64, String, String)>,
    /// Note on a write that was not acknowledged: its client received an error or no response.
    pub(crate) unacked_outcome_note: &'static str,
}

/// Result of the root-cause analysis.
#[derive(Clone, Debug, Default)]
pub(crate) struct RootCause {
    /// The write under analysis, if the violation concerns one.
    pub(crate) write: Option<SuspectWrite>,
    /// The history of the write on each server.
    pub(crate) servers: Vec<WriteHistoryOnServer>,
    /// Whether the messages between servers were recorded around the time of the write.
    pub(crate) has_message_capture: bool,
    /// Conclusions, in time order.
    pub(crate) findings: Vec<Finding>,
    /// Chronological explanation of the violation.
    pub(crate) steps: Vec<NarrativeStep>,
    /// Range of zxids that were lost together with the write; both bounds are exclusive.
    pub(crate) lost: Option<(Zxid, Zxid)>,
}

/// Input data of the analysis.
pub(crate) struct Evidence<'a> {
    run_dir: &'a RunData,
    timeline: &'a RunTimeline,
    /// The most informative of the failed checks.
    check: &'a CheckResult,
    write: Option<SuspectWrite>,
    disks: SavedDisks,
    trace: HistoryExcerpt,
    syncs: Vec<LearnerSync>,
    nodes: Vec<String>,
}

impl RootCause {
    /// Analyzes a run. The result is empty unless the run found a consistency violation.
    #[must_use]
    pub(crate) fn of(run_dir: &RunData, timeline: &RunTimeline) -> Self {
        let broken = run_dir.run.failed_checks();
        let Some(check) = broken
            .first()
            .filter(|_| run_dir.run.outcome == RunOutcome::Bug)
        else {
            return Self::default();
        };
        Self::conclude(&Evidence::of(run_dir, timeline, check))
    }

    /// Returns the root cause in one sentence: the earliest finding that is a protocol violation.
    #[must_use]
    pub(crate) fn cause_sentence(&self) -> Option<&str> {
        let mut wrong = self.findings.iter().filter(|finding| finding.is_violation);
        wrong.next().map(|finding| finding.text.as_str())
    }

    fn conclude(evidence: &Evidence<'_>) -> Self {
        let mut findings = findings::server_findings(evidence);
        findings.extend(clients::client_findings(evidence));
        findings.sort_by_key(|finding| finding.at_us);
        Self {
            servers: servers::all(evidence),
            has_message_capture: evidence.has_capture_around_write(),
            steps: narrative::all(evidence, &findings),
            lost: findings::lost_range(evidence),
            write: evidence.write.clone(),
            findings,
        }
    }
}

impl<'a> Evidence<'a> {
    fn of(run_dir: &'a RunData, timeline: &'a RunTimeline, check: &'a CheckResult) -> Self {
        let nodes: Vec<String> = timeline
            .lanes
            .iter()
            .map(|lane| lane.node.clone())
            .collect();
        let candidate = find_suspect(check);
        let requests: Vec<(SessionId, Xid)> =
            check.witness.iter().filter_map(session_and_xid).collect();
        let mut zxids: Vec<Zxid> = zxids(&check.message);
        zxids.extend(check.witness.iter().filter_map(|line| zxid(&line["z"])));
        let disks = SavedDisks::read(&run_dir.dir, &nodes, &zxids, &requests);
        let sessions: Vec<String> = check
            .witness
            .iter()
            .filter_map(|line| Some(line["s"].as_str()?.to_owned()))
            .collect();
        let watch_op = check.witness.first().filter(|_| check.rule == "watches");
        let change = candidate.map(|(zxid, ..)| zxid.to_string());
        let watch_op = watch_op.zip(change.as_deref());
        let mut evidence = Self {
            trace: HistoryExcerpt::read(&run_dir.dir, &path_of(check), &sessions, watch_op),
            syncs: servers::syncs(&run_dir.events),
            write: None,
            run_dir,
            timeline,
            check,
            disks,
            nodes,
        };
        evidence.write = candidate.map(|found| evidence.describe_write(found));
        evidence
    }

    /// Collects what is known about the write itself.
    fn describe_write(
        &self,
        (zxid, why, line): (Zxid, &'static str, Option<&Value>),
    ) -> SuspectWrite {
        let op = line.filter(|line| line["k"] == "op");
        let start = self.run_dir.run.lab_start_us;
        let logged = self.disks.txn("", zxid).map(|txn| txn.what.clone());
        let entry = op.map(|op| witness::WitnessEntry::of(op, start, &self.run_dir.load));
        let acked = op.filter(|op| op["out"] == "ok").and_then(|op| {
            let proof = entry.as_ref()?;
            let at_us = op["t1"].as_u64()?.saturating_sub(start);
            Some((at_us, proof.server.clone(), proof.who.clone()))
        });
        let txn_line = || self.check.witness.iter().find(|line| line["k"] == "txn");
        let in_witness = txn_line().and_then(|line| line["txn"].as_str());
        SuspectWrite {
            zxid,
            analysis_reason: why,
            unacked_outcome_note: match op.and_then(|op| op["out"].as_str()) {
                Some("failed") => "; its client received an error",
                Some("unknown") => "; its client received no response",
                _ => "",
            },
            description: logged
                .or_else(|| in_witness.map(ToOwned::to_owned))
                .or_else(|| entry.map(|proof| proof.asked))
                .unwrap_or_default(),
            ack_time_server_client: acked,
        }
    }

    /// Converts a timestamp from the history to microseconds since the start of the lab.
    fn us_since_lab_start(&self, value: &Value) -> Option<u64> {
        let start = self.run_dir.run.lab_start_us;
        value.as_u64().map(|at| at.saturating_sub(start))
    }

    /// Returns the server of the connection on which a history entry occurred.
    fn server_of(&self, line: &Value) -> Option<String> {
        let session = witness::session_of(line["s"].as_str()?)?;
        let conn = u32::try_from(line["conn"].as_u64()?).ok()?;
        self.run_dir.load.node(session, conn).map(ToOwned::to_owned)
    }

    /// Returns the write if the violation is that servers lost it. Other writes may have been
    /// dropped and restored legitimately.
    fn lost_write(&self) -> Option<&SuspectWrite> {
        let subject = self.write.as_ref();
        subject.filter(|subject| {
            matches!(
                subject.analysis_reason,
                REASON_LOST_WRITE | REASON_LOGS_DISAGREE
            )
        })
    }

    /// Returns true if all messages around the time of the write were recorded. Only then does a
    /// missing message prove that none was sent.
    fn has_capture_around_write(&self) -> bool {
        self.has_capture_at(self.write_time_us().unwrap_or(u64::MAX))
    }

    /// Returns true if all messages between servers around `at_us` were recorded.
    fn has_capture_at(&self, at_us: u64) -> bool {
        let around =
            at_us.saturating_sub(MESSAGE_WINDOW_US)..=at_us.saturating_add(MESSAGE_WINDOW_US);
        self.run_dir.scope.as_ref().is_some_and(|scope| {
            let is_too_old = scope.since_us > *around.start();
            !is_too_old && !scope.gaps_us.iter().any(|gap| around.contains(gap))
        })
    }

    /// Returns the quorum size.
    fn quorum(&self) -> usize {
        usize::try_from(self.run_dir.run.nodes).unwrap_or(usize::MAX) / 2 + 1
    }
}

/// Returns the znode that a check concerns: the first path in its message, or else that of its last
/// operation.
fn path_of(check: &CheckResult) -> String {
    let words = check.message.split_whitespace();
    let mut named = words.filter(|word| word.starts_with('/'));
    let last = || {
        let mut lines = check.witness.iter().rev();
        lines.find_map(|line| line["path"].as_str())
    };
    let path = named.next().or_else(last).unwrap_or_default();
    path.trim_end_matches([',', ':']).to_owned()
}

/// Returns the zxid of the write that a failed check concerns.
#[must_use]
pub(crate) fn suspect_zxid(check: &CheckResult) -> Option<Zxid> {
    find_suspect(check).map(|(zxid, ..)| zxid)
}

/// Selects the write that a failed check concerns. Returns its zxid, the reason, and its entry in
/// the history.
fn find_suspect(check: &CheckResult) -> Option<(Zxid, &'static str, Option<&Value>)> {
    let lines = &check.witness;
    let is_write = |line: &&Value| {
        let op = line["op"].as_str().unwrap_or_default();
        line["k"] == "op"
            && matches!(
                op,
                "set" | "create" | "delete" | "multi" | "close" | "setacl"
            )
    };
    let with_zxid = |line: &&Value| zxid(&line["z"]).is_some_and(|zxid| zxid > Zxid::ZERO);
    let writes: Vec<&Value> = lines.iter().filter(is_write).filter(with_zxid).collect();
    let (line, why) = match check.rule.as_str() {
        "logs" => {
            let txn = lines.iter().find(|line| line["k"] == "txn")?;
            let at = zxid(&txn["z"])?;
            let is_same_request =
                |line: &&Value| line["s"] == txn["s"] && line["xid"] == txn["xid"];
            let op = lines.iter().filter(is_write).find(is_same_request);
            return Some((at, REASON_LOGS_DISAGREE, op));
        }
        "digest" => {
            let znode = lines.iter().find(|line| line["k"] == "znode")?;
            return Some((
                zxid(&znode["z"])?,
                "the write that caused the difference",
                None,
            ));
        }
        "session-fifo" if lines.iter().any(|line| line["out"] == "unknown") => {
            let at = *zxids(&check.message).last()?;
            let op = lines.iter().find(|line| line["out"] == "unknown");
            return Some((at, "the write that should have been rejected", op));
        }
        "multi" if writes.len() > 2 => (writes.get(1), "the rejected multi"),
        "watches" => (writes.first(), "the change whose notification is missing"),
        "ephemerals" => {
            let close = writes.iter().find(|line| line["op"] == "close");
            (
                close.or(writes.first()),
                "the transaction that closed the session",
            )
        }
        _ => (writes.first(), REASON_LOST_WRITE),
    };
    let line = *line?;
    // If the first operation got no response, only the last one has a zxid, and that write was not
    // lost.
    let is_last = lines.len() > 1 && lines.last().is_some_and(|last| std::ptr::eq(last, line));
    let why = if why == REASON_LOST_WRITE && is_last {
        "the write that contradicts the earlier state"
    } else {
        why
    };
    Some((zxid(&line["z"])?, why, Some(line)))
}

/// Returns the session and xid of an operation or transaction.
fn session_and_xid(line: &Value) -> Option<(SessionId, Xid)> {
    let session = witness::session_of(line["s"].as_str()?)?;
    let number = i32::try_from(line["xid"].as_i64()?).ok()?;
    Some((session, Xid(number)))
}

/// Returns the kind and data of an event, or `None` if this version does not know the event.
fn decode(event: &RecordedEvent) -> Option<LabEventKind> {
    LabEventKind::deserialize(&event.rest).ok()
}

/// Returns the epoch of a `leader.elected` event.
fn elected_epoch(event: &RecordedEvent) -> Option<i64> {
    match decode(event)? {
        LabEventKind::LeaderElected { epoch } => Some(epoch),
        _ => None,
    }
}

fn zxid(value: &Value) -> Option<Zxid> {
    HexZxid::parse(value.as_str()?).map(|zxid| Zxid(zxid.0))
}

/// Returns the zxids that occur in `text`, in order.
fn zxids(text: &str) -> Vec<Zxid> {
    HexZxid::all_in(text).map(|zxid| Zxid(zxid.0)).collect()
}
