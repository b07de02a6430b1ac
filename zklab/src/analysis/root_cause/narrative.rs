//! Chronological explanation of a violation, from shortly before its first operation to its last:
//! faults, elections, learner synchronizations and client responses.

use std::collections::BTreeSet;

use zkd_proto::ids::Zxid;

use super::findings::Finding;
use super::{Evidence, decode};
use crate::analysis::history_entry::{EntryKind, HistoryEntry, or_unknown};
use crate::analysis::time_text::format_duration;
use crate::analysis::witness::describe_response_briefly;
use crate::event::{FaultDetails, FaultKind, LabEventKind};
use crate::fault::disk::DiskEffect;
use crate::scenario::artifacts::read::RecordedEvent;

/// Number of steps above which less important ones are dropped.
const STEPS_MAX: usize = 42;
/// Events up to this long before the first operation are included as possible causes.
const LOOKBACK_US: u64 = 400_000;
/// Identical steps of several nodes within this time are merged.
const MERGE_WINDOW_US: u64 = 50_000;

/// One step of the chronological explanation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NarrativeStep {
    /// Time of the step.
    pub(crate) at_us: u64,
    /// The nodes or clients that act.
    pub(crate) actors: Vec<String>,
    /// Description of the step.
    pub(crate) text: String,
    /// Whether the step concerns the write itself.
    pub(crate) concerns_suspect_write: bool,
    /// Level of detail. If there are too many steps, those with the highest level are dropped
    /// first.
    pub(crate) detail_level: u8,
}

impl NarrativeStep {
    fn new(at_us: u64, actor: &str, text: String, detail_level: u8) -> Self {
        Self {
            at_us,
            actors: vec![actor.to_owned()],
            text,
            concerns_suspect_write: detail_level == 0,
            detail_level,
        }
    }
}

pub(super) fn all(evidence: &Evidence<'_>, findings: &[Finding]) -> Vec<NarrativeStep> {
    let mut steps = witness_steps(evidence);
    let times = || steps.iter().map(|step| step.at_us);
    let of_findings = || findings.iter().map(|finding| finding.at_us);
    let first = times().chain(of_findings()).min();
    let last = times().chain(of_findings()).max();
    let (Some(first), Some(last)) = (first, last) else {
        return steps;
    };
    let begin = first.saturating_sub(LOOKBACK_US);
    let flow = message_steps(evidence);
    let inside = |at_us: u64| begin <= at_us && at_us <= last;
    steps.extend(flow.into_iter().filter(|step| inside(step.at_us)));
    for event in evidence
        .run_dir
        .events
        .iter()
        .filter(|event| inside(event.t_us))
    {
        steps.extend(event_step(evidence, event));
    }
    let syncs = evidence.syncs.iter().filter(|sync| inside(sync.at_us));
    steps.extend(syncs.map(|sync| {
        let is_key = findings
            .iter()
            .any(|finding| finding.at_us == sync.at_us && finding.node == sync.learner);
        let text = format!("sends {} {}", sync.learner, sync.describe());
        NarrativeStep::new(sync.at_us, &sync.leader, text, u8::from(!is_key))
    }));
    let marks = evidence.trace.connection_changes.iter();
    steps.extend(
        marks
            .filter_map(|mark| connection_step(evidence, mark))
            .filter(|step| inside(step.at_us)),
    );
    steps.sort_by_key(|step| step.at_us);
    drop_details(merge_simultaneous(steps))
}

/// Returns steps for the requests and responses of the operations that prove the violation.
fn witness_steps(evidence: &Evidence<'_>) -> Vec<NarrativeStep> {
    let mut steps = Vec::new();
    for line in &evidence.witness {
        let proof = evidence.witness_entry(line);
        let Some(from_us) = proof.from_us.filter(|_| line.kind == EntryKind::Op) else {
            continue;
        };
        let server = if proof.server.starts_with('n') {
            proof.server.clone()
        } else {
            "its server".to_owned()
        };
        let server = format!("{server} (session {})", proof.session);
        let request = format!("sends to {server}: {} ({})", proof.asked, proof.name);
        let who = &proof.who;
        match proof.to_us {
            Some(to_us) => {
                steps.push(NarrativeStep::new(from_us, who, request, 0));
                let zxid = if proof.zxid.is_empty() {
                    String::new()
                } else {
                    format!(" at {}", proof.zxid)
                };
                let answer = describe_response_briefly(line);
                let response = format!("receives: {answer}{zxid} ({})", proof.name);
                steps.push(NarrativeStep::new(to_us, who, response, 0));
            }
            None => steps.push(NarrativeStep::new(
                from_us,
                who,
                format!("{request}, no response"),
                0,
            )),
        }
    }
    steps
}

/// Returns steps for the messages between servers about the write.
fn message_steps(evidence: &Evidence<'_>) -> Vec<NarrativeStep> {
    evidence
        .messages_about_write()
        .map(|note| {
            let (from, to, zxid) = (note.from.to_string(), note.to, note.zxid);
            let text = match note.msg.as_str() {
                "PROPOSAL" => format!("proposes {zxid} to {to}"),
                "ACK" => format!("acknowledges {zxid} to {to} as durable"),
                _ => format!("sends COMMIT for {zxid} to {to}"),
            };
            NarrativeStep::new(note.t_us, &from, text, 0)
        })
        .collect()
}

/// Returns a step for an involved client that connects, disconnects or loses its session.
fn connection_step(evidence: &Evidence<'_>, mark: &HistoryEntry) -> Option<NarrativeStep> {
    let at_us = evidence.us_since_lab_start(mark.at_us)?;
    let who = format!("client {}", mark.client?);
    let session = or_unknown(mark.session);
    let server = evidence.server_of(mark);
    let server = server.filter(|server| !server.is_empty());
    let server = server.as_deref().unwrap_or("an unknown server");
    let text = match mark.kind {
        EntryKind::Open => format!(
            "connects to {server} (session {session}, connection {})",
            or_unknown(mark.conn)
        ),
        EntryKind::Lost => format!("loses its connection to {server} (session {session})"),
        _ => format!("learns that its session {session} has ended"),
    };
    Some(NarrativeStep::new(at_us, &who, text, 1))
}

fn event_step(evidence: &Evidence<'_>, event: &RecordedEvent) -> Option<NarrativeStep> {
    let (description, weight) = match decode(event)? {
        LabEventKind::FaultOn(details) => return fault_step(event.t_us, &details, false),
        LabEventKind::FaultOff(details) => return fault_step(event.t_us, &details, true),
        LabEventKind::NodeExited {
            expected: false, ..
        } => ("exits UNEXPECTEDLY".to_owned(), 1),
        LabEventKind::NodeExited {
            signal: Some(9), ..
        } => (describe_kill(evidence, event).to_owned(), 1),
        LabEventKind::NodeExited { .. } => ("is stopped".to_owned(), 1),
        LabEventKind::NodeRecovered { zxid, .. } => {
            let zxid = Zxid(zxid.0);
            let subject = evidence.write.as_ref();
            let lacks = subject.filter(|subject| zxid < subject.zxid);
            let lacks = lacks.map_or(String::new(), |subject| {
                format!(", so without {}", subject.zxid)
            });
            let text = format!("starts; the last zxid on its disk is {zxid}{lacks}");
            (text, 1)
        }
        // Prefer the server's own event, which is exact, to one inferred from packets.
        LabEventKind::LeaderElected { epoch }
            if event.src == "zkd" || !is_in_node_event_feed(evidence, event) =>
        {
            (describe_elected_leader(evidence, event, epoch), 1)
        }
        LabEventKind::SteppedDown { role, why } => (format!("is no longer {role}: {why}"), 2),
        LabEventKind::QuorumLost { have, need } => (
            format!("no quorum: {have} voters serving, {need} needed"),
            2,
        ),
        LabEventKind::HostStall { ms } => (
            format!("the host stalled for {}", format_duration(ms * 1000)),
            3,
        ),
        _ => return None,
    };
    Some(NarrativeStep::new(
        event.t_us,
        &event.node,
        description,
        weight,
    ))
}

/// Returns true if the node's own event feed reports events of this kind.
fn is_in_node_event_feed(evidence: &Evidence<'_>, event: &RecordedEvent) -> bool {
    let events = evidence.run_dir.events.iter();
    events
        .filter(|other| other.node == event.node && other.src == "zkd")
        .any(|other| other.kind == event.kind)
}

fn fault_step(at_us: u64, details: &FaultDetails, is_healed: bool) -> Option<NarrativeStep> {
    let text = &details.fault;
    // Faults that end a server's process already appear as its exit.
    if (details.what.ends_processes() && !details.nodes.is_empty())
        || DiskEffect::of(details) == Some(DiskEffect::PowerCut)
    {
        return None;
    }
    let weight = match details.what {
        FaultKind::Partition | FaultKind::Drop | FaultKind::Hold | FaultKind::Pause => 1,
        FaultKind::Disk | FaultKind::Clock => 2,
        _ => 4,
    };
    let description = if is_healed {
        format!("fault healed: {text}")
    } else {
        format!("fault: {text}")
    };
    Some(NarrativeStep::new(
        at_us,
        "",
        description,
        weight + u8::from(is_healed),
    ))
}

/// Describes how a server process was killed.
fn describe_kill(evidence: &Evidence<'_>, event: &RecordedEvent) -> &'static str {
    let lifetimes = evidence.lifetimes(&event.node);
    let mut ended = lifetimes
        .iter()
        .filter(|one| one.ended_us == Some(event.t_us));
    if ended.any(|one| one.power_cut) {
        "is killed by a power cut; any unsynced data is lost"
    } else {
        "is killed; its disk is unchanged"
    }
}

/// Describes a new leader, with its last zxid and those of the other servers.
fn describe_elected_leader(evidence: &Evidence<'_>, event: &RecordedEvent, epoch: i64) -> String {
    let mut text = format!("leads epoch {epoch}");
    if let Some(zxid) = evidence.last_zxid(&event.node, event.t_us) {
        text.push_str(&format!("; its last zxid was {zxid}"));
    }
    let others = evidence.nodes.iter().filter(|node| **node != event.node);
    let known: Vec<String> = others
        .filter_map(|node| {
            let zxid = evidence.last_zxid(node, event.t_us)?;
            Some(format!("{node} {zxid}"))
        })
        .collect();
    if !known.is_empty() {
        text.push_str(&format!(
            " (last known zxids of the others: {})",
            known.join(", ")
        ));
    }
    text
}

/// Merges identical steps that several nodes take at about the same time.
fn merge_simultaneous(steps: Vec<NarrativeStep>) -> Vec<NarrativeStep> {
    let mut merged: Vec<NarrativeStep> = Vec::new();
    for step in steps {
        let same = merged
            .iter_mut()
            .rev()
            .take_while(|last| step.at_us - last.at_us < MERGE_WINDOW_US)
            .find(|last| last.text == step.text);
        match same {
            Some(last) => {
                let known: BTreeSet<&String> = last.actors.iter().collect();
                let new: Vec<String> = step
                    .actors
                    .iter()
                    .filter(|who| !known.contains(who))
                    .cloned()
                    .collect();
                last.actors.extend(new);
                last.concerns_suspect_write |= step.concerns_suspect_write;
            }
            None => merged.push(step),
        }
    }
    merged
}

/// Drops the least important steps while there are too many. Steps about the write are always kept.
fn drop_details(mut steps: Vec<NarrativeStep>) -> Vec<NarrativeStep> {
    let mut limit = 6;
    while steps.len() > STEPS_MAX && limit > 1 {
        steps.retain(|step| step.detail_level < limit);
        limit -= 1;
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_important_steps_are_dropped_first() {
        let steps: Vec<NarrativeStep> = (0..60_u64)
            .map(|at| {
                let weight = u8::try_from(at % 3).unwrap();
                NarrativeStep::new(at * MERGE_WINDOW_US, "n1", format!("{at}"), weight)
            })
            .collect();
        let short = drop_details(steps.clone());
        assert_eq!(short.len(), 40);
        assert!(short.iter().all(|step| step.detail_level < 2));
        assert_eq!(drop_details(short.clone()), short);
        let same =
            ["n1", "n2", "n1"].map(|who| NarrativeStep::new(5, who, "is killed".to_owned(), 1));
        let merged = merge_simultaneous(same.into());
        assert_eq!(
            (merged.len(), merged[0].actors.join(" ").as_str()),
            (1, "n1 n2")
        );
    }
}
