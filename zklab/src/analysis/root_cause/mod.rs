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
use zkd_proto::ids::{SessionId, Xid, Zxid};

use self::disk::SavedDisks;
pub(crate) use self::disk::TxnPresence;
pub(crate) use self::findings::Finding;
pub(crate) use self::narrative::NarrativeStep;
use self::servers::LearnerSync;
pub(crate) use self::servers::{ProcessLifetime, WriteHistoryOnServer};
use self::trace::HistoryExcerpt;
use super::history_entry::{EntryKind, EntryOutcome, HistoryEntry};
use super::timeline::RunTimeline;
use super::witness::WitnessEntry;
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
    witness: Vec<HistoryEntry>,
    /// The znode that the check concerns.
    path: String,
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
        let witness = witness_of(check);
        let candidate = find_suspect(check, &witness);
        let requests: Vec<(SessionId, Xid)> =
            witness.iter().filter_map(HistoryEntry::request).collect();
        let mut zxids: Vec<Zxid> = zxids(&check.message);
        zxids.extend(witness.iter().filter_map(|line| line.zxid));
        let sessions = Vec::from_iter(witness.iter().filter_map(|line| line.session));
        let watch_op = witness.first().filter(|_| check.rule == "watches");
        let watch = watch_op.zip(candidate.map(|(zxid, ..)| zxid));
        let path = path_of(check, &witness);
        let mut evidence = Self {
            trace: HistoryExcerpt::read(&run_dir.dir, &path, &sessions, watch),
            disks: SavedDisks::read(&run_dir.dir, &nodes, &zxids, &requests),
            syncs: servers::syncs(&run_dir.events),
            witness: witness.clone(),
            write: None,
            run_dir,
            timeline,
            check,
            path,
            nodes,
        };
        evidence.write = candidate.map(|found| evidence.describe_write(found));
        evidence
    }

    /// Collects what is known about the write itself.
    fn describe_write(&self, (zxid, why, op): Suspect<'_>) -> SuspectWrite {
        let logged = self.disks.txn("", zxid).map(|txn| txn.what.clone());
        let entry = op.map(|op| self.witness_entry(op));
        let outcome = op.and_then(|op| op.outcome);
        let acked = entry.clone().filter(|_| outcome == Some(EntryOutcome::Ok));
        SuspectWrite {
            zxid,
            analysis_reason: why,
            unacked_outcome_note: match outcome {
                Some(EntryOutcome::Failed) => "; its client received an error",
                Some(EntryOutcome::Unknown) => "; its client received no response",
                _ => "",
            },
            description: logged
                .or_else(|| self.witness.iter().find_map(|line| line.txn.clone()))
                .or_else(|| entry.map(|proof| proof.asked))
                .unwrap_or_default(),
            ack_time_server_client: acked
                .and_then(|proof| Some((proof.to_us?, proof.server, proof.who))),
        }
    }

    fn witness_entry(&self, line: &HistoryEntry) -> WitnessEntry {
        WitnessEntry::of_entry(line, self.run_dir.run.lab_start_us, &self.run_dir.load)
    }

    /// Converts a timestamp from the history to microseconds since the start of the lab.
    fn us_since_lab_start(&self, at_us: Option<u64>) -> Option<u64> {
        Some(at_us?.saturating_sub(self.run_dir.run.lab_start_us))
    }

    /// Returns the server of the connection on which a history entry occurred.
    fn server_of(&self, line: &HistoryEntry) -> Option<String> {
        let server = self.run_dir.load.node(line.session?, line.conn?);
        server.map(ToOwned::to_owned)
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
fn path_of(check: &CheckResult, witness: &[HistoryEntry]) -> String {
    let words = check.message.split_whitespace();
    let mut named = words.filter(|word| word.starts_with('/'));
    let paths = witness.iter().map(|line| line.path.as_str());
    let last = || paths.rev().find(|path| !path.is_empty());
    let path = named.next().or_else(last).unwrap_or_default();
    path.trim_end_matches([',', ':']).to_owned()
}

/// Returns the zxid of the write that a failed check concerns.
#[must_use]
pub(crate) fn suspect_zxid(check: &CheckResult) -> Option<Zxid> {
    find_suspect(check, &witness_of(check)).map(|(zxid, ..)| zxid)
}

fn witness_of(check: &CheckResult) -> Vec<HistoryEntry> {
    check.witness.iter().map(HistoryEntry::of).collect()
}

/// A write's zxid, the reason for analyzing it, and its operation in the history.
type Suspect<'a> = (Zxid, &'static str, Option<&'a HistoryEntry>);

/// Selects the write that a failed check concerns.
fn find_suspect<'a>(check: &CheckResult, lines: &'a [HistoryEntry]) -> Option<Suspect<'a>> {
    let all_writes = || lines.iter().filter(|line| line.is_write());
    let writes = Vec::from_iter(all_writes().filter(|line| line.zxid > Some(Zxid::ZERO)));
    let of_kind = |kind| lines.iter().find(|line| line.kind == kind);
    let unanswered = lines
        .iter()
        .find(|line| line.outcome == Some(EntryOutcome::Unknown));
    let (line, why) = match check.rule.as_str() {
        "logs" => {
            let txn = of_kind(EntryKind::Txn)?;
            let op = all_writes().find(|line| line.request() == txn.request());
            return Some((txn.zxid?, REASON_LOGS_DISAGREE, op));
        }
        "digest" => {
            let zxid = of_kind(EntryKind::Znode)?.zxid?;
            return Some((zxid, "the write that caused the difference", None));
        }
        "session-fifo" if unanswered.is_some() => {
            let at = *zxids(&check.message).last()?;
            return Some((at, "the write that should have been rejected", unanswered));
        }
        "multi" if writes.len() > 2 => (writes.get(1), "the rejected multi"),
        "watches" => (writes.first(), "the change whose notification is missing"),
        "ephemerals" => {
            let close = writes.iter().find(|line| line.op == "close");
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
    Some((line.zxid?, why, Some(line)))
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

/// Returns the zxids that occur in `text`, in order.
fn zxids(text: &str) -> Vec<Zxid> {
    HexZxid::all_in(text).map(|zxid| Zxid(zxid.0)).collect()
}
