//! Root-cause analysis of a failed run: the first event at which a server broke a rule of Zab.
//!
//! The failed checks and the differences between the logs name the affected transactions, and
//! `rules` follows each of them through all servers. All evidence comes from the run directory: the
//! events and decoded packets (`events.ndjson`, `wire.ndjson`), the saved data directories and
//! server logs, and the clients' history. Where that evidence ends, the cause is unknown.

mod consequences;
mod disk;
mod exits;
mod narrative;
mod protocol;
mod rules;
mod servers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Deserialize;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zklab_account::interpretation::Interpretation;
use zklab_base::event::HexZxid;
use zklab_base::time_text::{format_exact_offset, format_time_of_day};
use zklab_scenario::CheckResult;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use self::consequences::MissingTxns;
use self::disk::SavedDisks;

pub(crate) use self::disk::TxnPresence;
pub(crate) use self::narrative::NarrativeStep;
use self::protocol::ProtocolRecord;
use self::rules::ZabRule;
pub(crate) use self::servers::WriteHistoryOnServer;
use super::history_entry::{EntryKind, EntryOutcome, HistoryEntry};
use super::rule_text;
use super::timeline::RunTimeline;
use super::witness::WitnessEntry;

/// Reason for analyzing a write: it was acknowledged and then lost.
const REASON_LOST_WRITE: &str = "the acknowledged write that was later lost";

/// Messages about a write are expected within this time of its acknowledgement.
const MESSAGE_WINDOW_US: u64 = 1_000_000;

/// Acknowledgement of a write, which a server sent to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriteAck {
    pub(crate) at_us: u64,
    pub(crate) server: String,
    pub(crate) client: String,
}

/// The write under analysis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SuspectWrite {
    /// The write's zxid.
    pub(crate) zxid: Zxid,
    /// Reason why this write is analyzed, such as `the acknowledged write that was later lost`.
    pub(crate) analysis_reason: &'static str,
    /// Description of the write, from a transaction log or from the history.
    pub(crate) description: String,
    /// The acknowledgement, if the client received one.
    pub(crate) ack: Option<WriteAck>,
    /// Note on a write that was not acknowledged: its client received an error or no response.
    pub(crate) unacked_outcome_note: &'static str,
}

/// Kind of a server program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ServerProduct {
    #[default]
    Zkd,
    Apache,
}

/// The program that a node ran.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerRelease {
    pub(crate) product: ServerProduct,
    /// The reported version. Empty if it is unknown.
    pub(crate) version: String,
}

/// An event at which a server broke a rule, or exited with an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) at_us: u64,
    pub(crate) node: String,
    pub(crate) server: ServerRelease,
    /// What the server did, such as `committed without a quorum`.
    action: String,
    /// The broken rule and the step of the protocol, such as `ack-not-on-disk/DIFF`. Users keep
    /// signatures in files, so they must not change.
    pub(crate) signature: String,
    /// Sentences that state the evidence, without the last period.
    evidence: String,
}

impl Finding {
    fn new(at_us: u64, node: &str, (rule, action): ZabRule, step: &str, evidence: String) -> Self {
        Self {
            at_us,
            node: node.to_owned(),
            server: ServerRelease::default(),
            action: action.to_owned(),
            signature: format!("{rule}/{step}"),
            evidence,
        }
    }

    /// Names the server and the event.
    pub(crate) fn summary(&self) -> String {
        let at = format_exact_offset(self.at_us);
        format!("{} {} ({at})", self.node, self.action)
    }

    /// Returns the summary and the evidence.
    pub(crate) fn text(&self) -> String {
        format!("{}. {}", self.summary(), self.evidence)
    }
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
    /// The known causes, worst harm first.
    pub(crate) findings: Vec<Finding>,
    is_worst_harm_explained: bool,
    /// Whether the worst failed check shows what was expected and what was received.
    is_self_explanatory: bool,
    /// Whether a server is down after an exit whose cause is among the findings.
    pub(crate) has_explained_exit: bool,
    /// Where the evidence ends, if a failed check, a lost commit or an exit has no known cause.
    pub(crate) evidence_end: Option<String>,
    /// Chronological explanation of the violation.
    pub(crate) steps: Vec<NarrativeStep>,
    /// Range of zxids that were lost together with the write; both bounds are exclusive.
    pub(crate) lost: Option<(Zxid, Zxid)>,
}

/// A transaction that a harm concerns, and the operation that sent it.
type AffectedTxn = (Zxid, Option<HistoryEntry>);

/// Transactions whose history may explain a failed check, or an exit.
struct Harm<'a> {
    check: Option<&'a CheckResult>,
    txns: Vec<AffectedTxn>,
}

/// Input data of the analysis.
pub(crate) struct Evidence<'a> {
    run_dir: &'a RunData,
    timeline: &'a RunTimeline,
    /// The witness of the worst failed check.
    witness: Vec<HistoryEntry>,
    write: Option<SuspectWrite>,
    disks: SavedDisks,
    protocol: ProtocolRecord,
    interpretation: Interpretation<'a>,
    nodes: Vec<String>,
}

impl RootCause {
    /// Analyzes a run. The result is empty unless a guarantee was violated or a server exited.
    #[must_use]
    pub(crate) fn of(run_dir: &RunData, timeline: &RunTimeline) -> Self {
        match run_dir.run.verdict {
            Verdict::Bug | Verdict::Died => Self::conclude(Evidence::of(run_dir, timeline)),
            _ => Self::default(),
        }
    }

    /// Returns the cause with its evidence, if it is known.
    #[must_use]
    pub(crate) fn cause_text(&self) -> Option<String> {
        self.cause().map(Finding::text)
    }

    /// Returns the cause of the worst harm. That of a lesser harm must not pass for it.
    fn cause(&self) -> Option<&Finding> {
        self.findings
            .first()
            .filter(|_| self.is_worst_harm_explained)
    }

    /// Returns the text and the signature of each cause. The first belongs to the worst harm. An
    /// entry without a signature says where the evidence ends, unless the violation explains itself.
    pub(crate) fn causes(&self) -> Vec<(String, Option<&str>)> {
        let mut causes = Vec::from_iter(
            self.findings
                .iter()
                .map(|it| (it.text(), Some(&*it.signature))),
        );
        let is_known_enough = self.is_self_explanatory && causes.is_empty() && self.lost.is_none();
        if let Some(end) = self.evidence_end.as_ref().filter(|_| !is_known_enough) {
            let at = if self.is_worst_harm_explained {
                causes.len()
            } else {
                0
            };
            causes.insert(at, (end.clone(), None));
        }
        causes
    }

    pub(crate) fn signatures(&self) -> Vec<String> {
        Vec::from_iter(self.findings.iter().map(|it| it.signature.clone()))
    }

    /// Names the worst harm, and then the server and the event that caused it.
    pub(crate) fn headline(&self, run: &RunRecord) -> String {
        let harm = match run.verdict {
            Verdict::Died if self.cause().is_some() => "a server went down".to_owned(),
            _ => rule_text::headline(run),
        };
        match self.cause() {
            Some(cause) => format!("{harm}: {}", cause.summary()),
            None => harm,
        }
    }

    /// Finds the cause of each harm. Returns them, and the transaction that explains the worst.
    fn trace_harms(evidence: &Evidence<'_>) -> (Self, Option<AffectedTxn>) {
        let run = &evidence.run_dir.run;
        let mut unexplained = run.failed_checks();
        let mut losses = BTreeMap::new();
        unexplained
            .retain(|check| check.rule != "session-fifo" || evidence.reordered_request().is_none());

        let mut result = Self::default();
        let mut followed = Vec::new();
        let mut subject = None;
        for Harm {
            check,
            txns: affected,
        } in evidence.harms()
        {
            let is_worst = check.is_some() && check == run.root_failed_check();
            let mut found = Vec::new();
            for (zxid, op) in affected {
                let acked = op
                    .as_ref()
                    .filter(|op| op.outcome == Some(EntryOutcome::Ok));
                let acked_us = evidence.us_since_lab_start(acked.and_then(|op| op.answered_us));
                let outcome = rules::follow(evidence, zxid, acked_us);

                let lost = outcome
                    .loss
                    .as_ref()
                    .map(|(_, last, epoch)| (*last, Zxid(epoch << 32)));
                let missing = lost.or_else(|| evidence.disks.gap_around(zxid));
                if let (Some(missing), Some(finding)) = (missing, &outcome.first) {
                    losses.insert(missing, (zxid, finding.signature.clone()));
                }

                if let Some((text, last, epoch)) = outcome.loss {
                    result.lost.get_or_insert((last, Zxid(epoch << 32)));
                    if outcome.first.is_none() {
                        let why = rules::describe_unexplained_loss(&outcome.damaged_nodes);
                        result.evidence_end.get_or_insert(format!("{text}, {why}"));
                    }
                }

                found.extend(outcome.first.map(|finding| (finding, zxid, op)));
                if is_worst && !followed.contains(&zxid) {
                    followed.push(zxid);
                }
            }

            found.sort_by_key(|(finding, ..)| finding.at_us);
            unexplained.retain(|other| found.is_empty() || Some(*other) != check);
            for (finding, zxid, op) in found {
                subject = subject.or(is_worst.then_some((zxid, op)));
                result.add(evidence.identify(finding));
            }
        }

        let subject = subject.or(result.trace_consequences(evidence, losses, &mut unexplained));
        result.is_worst_harm_explained = subject.is_some();
        result.add_other_harm(evidence);

        if !result.is_worst_harm_explained {
            result
                .evidence_end
                .get_or_insert_with(|| evidence.describe_end(&followed));
        } else if let Some(check) = unexplained.first() {
            result.evidence_end.get_or_insert(format!(
                "No known cause explains the failed check {}: {}",
                check.rule, check.message
            ));
        }
        (result, subject)
    }

    /// Removes the checks that failed as a consequence of the `losses`, each of which has a
    /// transaction and its signature. Returns the transaction that explains the worst harm, if any.
    fn trace_consequences(
        &mut self,
        evidence: &Evidence<'_>,
        losses: BTreeMap<(Zxid, Zxid), (Zxid, String)>,
        unexplained: &mut Vec<&CheckResult>,
    ) -> Option<AffectedTxn> {
        let mut subject = None;
        for (between, (zxid, signature)) in losses {
            let at = self
                .findings
                .iter()
                .position(|finding| finding.signature == signature);
            let Some(at) = at.filter(|_| !unexplained.is_empty()) else {
                continue;
            };

            let missing = MissingTxns::read(evidence, between);
            for check in unexplained.extract_if(.., |check| missing.explains(check)) {
                if Some(check) == evidence.run_dir.run.root_failed_check() {
                    self.findings[..=at].rotate_right(1);
                    subject = Some((zxid, None));
                }
            }
        }
        subject
    }

    fn conclude(mut evidence: Evidence<'_>) -> Self {
        let (result, subject) = Self::trace_harms(&evidence);
        let check = evidence.run_dir.run.root_failed_check();
        let suspect = check.and_then(|check| find_suspect(check, &evidence.witness));
        let suspect = match &subject {
            Some((zxid, op)) if suspect.is_none_or(|(other, ..)| other != *zxid) => {
                Some((*zxid, "the first affected transaction", op.as_ref()))
            }
            _ => suspect,
        };
        evidence.write = suspect.map(|found| evidence.describe_write(found));
        Self {
            servers: Vec::from_iter(
                evidence
                    .nodes
                    .iter()
                    .map(|it| servers::history(&evidence, it)),
            ),
            is_self_explanatory: check.is_some_and(|check| !check.explanation.is_empty()),
            has_message_capture: evidence.has_capture_around_write(),
            steps: narrative::all(&evidence, &result.findings),
            write: evidence.write,
            ..result
        }
    }

    /// Adds the causes of reordered requests and of exits.
    fn add_other_harm(&mut self, evidence: &Evidence<'_>) {
        let run = &evidence.run_dir.run;
        let reordered = evidence.reordered_request();
        let mut others =
            Vec::from_iter(reordered.map(|finding| (finding, run.rule_name() == "session-fifo")));
        for node in &evidence.nodes {
            match exits::own_error(evidence, node) {
                Ok(exit) => {
                    self.has_explained_exit |= exit.is_some();
                    others.extend(exit.map(|finding| (finding, run.verdict == Verdict::Died)));
                }
                Err(end) => self.evidence_end = self.evidence_end.take().or(Some(end)),
            }
        }

        for (new, is_worst) in others {
            let new = evidence.identify(new);
            self.is_worst_harm_explained |= is_worst;

            // An error that names a zxid of the server's earlier finding is its consequence.
            let named = zxids(&new.evidence);
            let is_cause = |old: &Finding| {
                old.node == new.node && zxids(&old.evidence).iter().any(|zxid| named.contains(zxid))
            };
            match self.findings.iter().position(is_cause) {
                Some(at) => {
                    self.findings[at].evidence += &format!(". Later, {}", new.text());
                    self.findings[..=at].rotate_right(usize::from(is_worst));
                }
                None if is_worst => self.findings.insert(0, new),
                None => self.add(new),
            }
        }
    }

    /// Adds a finding, unless it repeats the event or the signature of an earlier one.
    fn add(&mut self, new: Finding) {
        let is_same = |old: &Finding| {
            (&old.signature, &old.server) == (&new.signature, &new.server)
                || (old.at_us, &old.node) == (new.at_us, &new.node)
        };
        if !self.findings.iter().any(is_same) {
            self.findings.push(new);
        }
    }
}

impl<'a> Evidence<'a> {
    fn of(run_dir: &'a RunData, timeline: &'a RunTimeline) -> Self {
        let nodes = Vec::from_iter(timeline.lanes.iter().map(|lane| lane.node.clone()));
        let checks = run_dir.run.failed_checks();
        let lines = Vec::from_iter(checks.iter().flat_map(|check| witness_of(check)));
        let requests: Vec<(SessionId, Xid)> =
            lines.iter().filter_map(HistoryEntry::request).collect();
        let mut zxids = Vec::from_iter(lines.iter().filter_map(|line| line.zxid));
        zxids.extend(run_dir.flow.iter().map(|message| Zxid(message.zxid.0)));
        Self {
            disks: SavedDisks::read(&run_dir.dir, &nodes, &zxids, &requests),
            interpretation: Interpretation::of(&run_dir.events),
            protocol: ProtocolRecord::of(&run_dir.events),
            witness: checks
                .first()
                .map(|check| witness_of(check))
                .unwrap_or_default(),
            write: None,
            run_dir,
            timeline,
            nodes,
        }
    }

    /// Adds the server's release to a finding, and the time at which its server log has the event.
    fn identify(&self, mut finding: Finding) -> Finding {
        let run = &self.run_dir.run;
        let node = finding.node.parse().ok();
        let is_zkd = node.is_some_and(|node| self.interpretation.has_ever_had_feed(node));
        if !is_zkd && run.has_apache == Some(true) {
            finding.server.product = ServerProduct::Apache;
        }
        finding.server.version = node
            .and_then(|node| run.servers.get(&node))
            .cloned()
            .unwrap_or_default();
        if run.lab_start_unix_ms > 0 {
            let time = format_time_of_day(run.lab_start_unix_ms + finding.at_us / 1000);
            finding.evidence += &format!(". See {}/log at {time} UTC", finding.node);
        }
        finding
    }

    /// Returns the transactions that each harm concerns, worst harm first. The run has saved the
    /// messages about all of them.
    fn harms(&self) -> Vec<Harm<'a>> {
        let run = &self.run_dir.run;
        let mut groups = Vec::new();
        if self.run_dir.scope.is_none() {
            return groups;
        }

        let is_traced = |zxid: &Zxid| {
            self.run_dir
                .flow
                .iter()
                .any(|message| message.zxid.0 == zxid.0)
        };
        let points = self.disks.divergence_points().into_iter().filter(is_traced);
        let points = Vec::from_iter(points.map(|zxid| (zxid, None)));

        let mut do_logs_matter = run.verdict == Verdict::Died;
        // No lost transaction explains an error.
        for check in run
            .failed_checks()
            .into_iter()
            .filter(|check| check.rule != "errors")
        {
            do_logs_matter |= ["logs", "digest"].contains(&&*check.rule);
            let txns = witness_of(check).into_iter().filter_map(|line| {
                // A read concerns the transaction whose result it has returned.
                let zxid = match line.kind == EntryKind::Op && !line.is_write() {
                    true => line.mzxid.filter(is_traced),
                    false => line.zxid.filter(|zxid| zxid.counter() > 0),
                };
                Some((zxid?, line.is_write().then_some(line)))
            });
            let mut txns = Vec::from_iter(txns);
            // Trees differ if the logs do, but not in the value that one transaction wrote.
            if check.rule == "digest" && check.witness.iter().all(|line| line["altered"] != true) {
                txns.extend(points.clone());
            }
            groups.push(Harm {
                check: Some(check),
                txns,
            });
        }

        if do_logs_matter {
            groups.push(Harm {
                check: None,
                txns: points,
            });
        }
        groups
    }

    /// Detects a leader that ordered a request after a later one of the same session, which breaks
    /// Zab's FIFO order of clients.
    fn reordered_request(&self) -> Option<Finding> {
        let checks = self.run_dir.run.failed_checks();
        let witness = witness_of(checks.iter().find(|check| check.rule == "session-fifo")?);
        let [old, new] = witness.as_slice() else {
            return None;
        };

        let logged = |op: &HistoryEntry| {
            let (session, xid) = op.request().filter(|_| op.is_write())?;
            self.disks.txns_of_request(session, xid).first().copied()
        };
        let late = logged(old)?;
        let early = logged(new)?;
        let is_reordered = late.session == early.session && late.request.0 < early.request.0;

        let mut proposals = self
            .run_dir
            .flow
            .iter()
            .filter(|message| message.msg == "PROPOSAL");
        let proposal = proposals.find(|message| message.zxid.0 == late.zxid.0);
        let proposal = proposal.filter(|_| is_reordered && early.zxid < late.zxid)?;
        let leader = self.protocol.leader_of(late.zxid.epoch().0)?;

        let text = format!(
            "Session {} sent request {} to {}, and then request {} to {}. The later one became {}, \
             and the earlier one {} ({})",
            late.session,
            late.request.0,
            self.server_of(old)?,
            early.request.0,
            self.server_of(new)?,
            early.zxid,
            late.zxid,
            late.what,
        );
        let rule = (
            "session-order",
            "proposed a session's writes in the wrong order",
        );
        let step = if old.conn == new.conn {
            "REQUEST"
        } else {
            "session-move"
        };
        Some(Finding::new(proposal.t_us, leader, rule, step, text))
    }

    /// Describes where the evidence ends, if none of the `followed` transactions shows a cause.
    fn describe_end(&self, followed: &[Zxid]) -> String {
        match followed {
            _ if self.run_dir.run.verdict == Verdict::Died => {
                "The run has no record of this exit".to_owned()
            }
            _ if self.run_dir.scope.is_none() || !self.protocol.has_messages() => {
                "The run has no record of the messages between the servers".to_owned()
            }
            [] => "The worst failed check names no transaction to follow".to_owned(),
            _ => format!(
                "The recorded messages and transaction logs show no broken rule of Zab for {}. \
                 They do not show how a server applied a transaction",
                Vec::from_iter(followed.iter().map(Zxid::to_string)).join(", ")
            ),
        }
    }

    /// Collects what is known about the write itself.
    fn describe_write(&self, (zxid, why, op): Suspect<'_>) -> SuspectWrite {
        let logged = self.disks.txn(zxid).map(|txn| txn.what.clone());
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
                .or_else(|| {
                    self.witness
                        .iter()
                        .find(|line| line.zxid == Some(zxid))?
                        .txn
                        .clone()
                })
                .or_else(|| entry.map(|proof| proof.asked))
                .unwrap_or_default(),
            ack: acked.and_then(|proof| {
                Some(WriteAck {
                    at_us: proof.to_us?,
                    server: proof.server,
                    client: proof.who,
                })
            }),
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

    fn has_capture_around_write(&self) -> bool {
        let at_us = self.write_time_us().unwrap_or(u64::MAX);
        let until_us = at_us.saturating_add(MESSAGE_WINDOW_US);
        self.has_capture(at_us.saturating_sub(MESSAGE_WINDOW_US), until_us)
    }

    /// Returns true if all messages between the servers in this period were recorded. Only then
    /// does a missing message prove that none was delivered.
    fn has_capture(&self, from_us: u64, to_us: u64) -> bool {
        self.run_dir.scope.as_ref().is_some_and(|scope| {
            let has_gap = scope
                .gaps_us
                .iter()
                .any(|gap| (from_us..=to_us).contains(gap));
            scope.since_us <= from_us && !has_gap
        })
    }

    /// Returns the quorum size.
    fn quorum(&self) -> usize {
        usize::from(self.run_dir.run.nodes) / 2 + 1
    }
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
            return Some((
                txn.zxid?,
                "the transaction that is missing from some logs",
                op,
            ));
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

/// Returns the zxids that occur in `text`, in order.
fn zxids(text: &str) -> Vec<Zxid> {
    HexZxid::all_in(text).map(|zxid| Zxid(zxid.0)).collect()
}
