//! Chronological explanation of a violation, from shortly before its first operation to its last:
//! faults, elections, learner synchronizations and client responses.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};

use zkd_proto::ids::Zxid;
use zklab_base::event::{FaultDetails, FaultKind, LabEvent, LabEventKind, sync_mode_name};
use zklab_base::time_text::format_duration;
use zklab_ensemble::fault::disk::DiskEffect;

use super::servers::withheld;
use super::{Evidence, Finding};
use crate::report::analysis::history_entry::{EntryKind, HistoryEntry, or_unknown};
use crate::report::analysis::witness::describe_response_briefly;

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
    steps.extend(event_steps(evidence, |event| inside(event.t_us)));
    let broken = |finding: &Finding| {
        NarrativeStep::new(finding.at_us, &finding.node, finding.action.clone(), 0)
    };
    steps.extend(findings.iter().map(broken));
    steps.extend(connection_steps(evidence).filter(|step| inside(step.at_us)));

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
            NarrativeStep::new(note.t_us, &from, text + withheld(note), 0)
        })
        .collect()
}

/// Returns a step whenever an involved client connects, disconnects or loses its session.
fn connection_steps(evidence: &Evidence<'_>) -> impl Iterator<Item = NarrativeStep> {
    let file = File::open(evidence.run_dir.dir.join("history.ndjson")).into_iter();
    file.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok))
        // Most lines are operations, and parsing them would take long.
        .filter(|line| !line.starts_with(r#"{"k":"op""#))
        .filter_map(|line| serde_json::from_str::<HistoryEntry>(&line).ok())
        .filter(|mark| {
            evidence
                .witness
                .iter()
                .any(|line| line.session == mark.session)
        })
        .filter_map(|mark| connection_step(evidence, &mark))
}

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
        EntryKind::Expired => format!("learns that its session {session} has ended"),
        _ => return None,
    };
    Some(NarrativeStep::new(at_us, &who, text, 1))
}

/// Returns the steps of the selected events. What several sources report has one step.
pub(super) fn event_steps(
    evidence: &Evidence<'_>,
    is_selected: impl Fn(&LabEvent) -> bool,
) -> impl Iterator<Item = NarrativeStep> {
    let interpretation = &evidence.interpretation;
    (interpretation.readings().iter())
        .filter(move |(event, reading)| {
            is_selected(event) && interpretation.is_best_report(event, reading)
        })
        .filter_map(|(event, _)| event_step(evidence, event))
}

fn event_step(evidence: &Evidence<'_>, event: &LabEvent) -> Option<NarrativeStep> {
    let (description, weight) = match &event.kind {
        LabEventKind::Sync { .. } => return sync_step(event),
        LabEventKind::FaultOn(details) => return fault_step(event.t_us, details, false),
        LabEventKind::FaultOff(details) => return fault_step(event.t_us, details, true),
        LabEventKind::NodeExited {
            expected: false, ..
        } => ("exits BY ITSELF".to_owned(), 1),
        LabEventKind::NodeExited {
            signal: Some(9), ..
        } => (describe_kill(evidence, event), 1),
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
        LabEventKind::LeaderElected { epoch } => {
            let last = evidence.protocol.initial_histories.get(epoch);
            let last = last.map(|zxid| format!("; its last zxid was {zxid}"));
            (
                format!("leads epoch {epoch}{}", last.unwrap_or_default()),
                1,
            )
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
        &event.node_name(),
        description,
        weight,
    ))
}

fn fault_step(at_us: u64, details: &FaultDetails, is_healed: bool) -> Option<NarrativeStep> {
    let text = &details.fault;
    // Faults that end a server's process already appear as its exit.
    let is_power_cut = DiskEffect::of(details) == Some(DiskEffect::PowerCut);
    if details.what.ends_processes() && !details.nodes.is_empty() || is_power_cut && is_healed {
        return None;
    }

    let weight = match details.what {
        _ if is_power_cut => 1,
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

/// Describes a killed server, with the last zxid that it had acknowledged or proposed.
fn describe_kill(evidence: &Evidence<'_>, event: &LabEvent) -> String {
    let marks = evidence.run_dir.marks.iter();
    let last = marks
        .filter(|mark| Some(mark.node) == event.node && mark.until_us == event.t_us)
        .find_map(|mark| mark.acked.max(mark.proposed));
    let last = last.map(|zxid| format!(" after its ACK or PROPOSAL of {zxid}"));
    format!("is killed{}", last.unwrap_or_default())
}

/// Returns a step for a learner that is synchronized.
fn sync_step(event: &LabEvent) -> Option<NarrativeStep> {
    let LabEventKind::Sync {
        to,
        mode,
        from_zxid,
        to_zxid,
        txns,
        ..
    } = &event.kind
    else {
        return None;
    };

    let txns = txns
        .map(|count| format!(", with {count} txns"))
        .unwrap_or_default();
    let text = format!(
        "catches up from {}: {} from {from_zxid} to {to_zxid}{txns}",
        event.node_name(),
        sync_mode_name(*mode)
    );
    Some(NarrativeStep::new(event.t_us, to, text, 1))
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
