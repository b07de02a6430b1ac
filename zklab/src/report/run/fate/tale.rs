//! Chronological explanation of a violation, from shortly before its first operation to its last:
//! faults, elections, learner synchronizations and client responses.

use std::collections::BTreeSet;

use serde_json::Value;

use super::findings::Finding;
use super::{Evidence, zxid};
use crate::report::run::witness::Proof;
use crate::report::run::words::length;
use crate::scenario::folder::read::Event;

/// Number of steps above which less important ones are dropped.
const STEPS_MAX: usize = 42;
/// Events up to this long before the first operation are included as possible causes.
const BEFORE_US: u64 = 400_000;
/// Identical steps of several nodes within this time are merged.
const TOGETHER_US: u64 = 50_000;

/// One step of the chronological explanation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::report::run) struct Step {
    /// Time of the step.
    pub(in crate::report::run) at_us: u64,
    /// The nodes or clients that act.
    pub(in crate::report::run) who: Vec<String>,
    /// Description of the step.
    pub(in crate::report::run) text: String,
    /// Whether the step concerns the write itself.
    pub(in crate::report::run) is_key: bool,
    /// Level of detail. If there are too many steps, those with the highest level are dropped
    /// first.
    pub(in crate::report::run) weight: u8,
}

impl Step {
    fn new(at_us: u64, who: &str, text: String, weight: u8) -> Self {
        Self {
            at_us,
            who: vec![who.to_owned()],
            text,
            is_key: weight == 0,
            weight,
        }
    }
}

pub(super) fn all(evidence: &Evidence<'_>, findings: &[Finding]) -> Vec<Step> {
    let mut steps = proof(evidence);
    let times = || steps.iter().map(|step| step.at_us);
    let of_findings = || findings.iter().map(|finding| finding.at_us);
    let first = times().chain(of_findings()).min();
    let last = times().chain(of_findings()).max();
    let (Some(first), Some(last)) = (first, last) else {
        return steps;
    };
    let begin = first.saturating_sub(BEFORE_US);
    let flow = flow(evidence);
    let inside = |at_us: u64| begin <= at_us && at_us <= last;
    steps.extend(flow.into_iter().filter(|step| inside(step.at_us)));
    for event in evidence
        .folder
        .events
        .iter()
        .filter(|event| inside(event.t_us))
    {
        steps.extend(of_event(evidence, event));
    }
    let syncs = evidence.syncs.iter().filter(|sync| inside(sync.at_us));
    steps.extend(syncs.map(|sync| {
        let is_key = findings
            .iter()
            .any(|finding| finding.at_us == sync.at_us && finding.node == sync.learner);
        let text = format!("sends {} {}", sync.learner, sync.text());
        Step::new(sync.at_us, &sync.leader, text, u8::from(!is_key))
    }));
    let marks = evidence.trace.marks.iter();
    steps.extend(
        marks
            .filter_map(|mark| connection(evidence, mark))
            .filter(|step| inside(step.at_us)),
    );
    steps.sort_by_key(|step| step.at_us);
    shortened(together(steps))
}

/// Returns steps for the requests and responses of the operations that prove the violation.
fn proof(evidence: &Evidence<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for line in &evidence.check.witness {
        let proof = Proof::of(
            line,
            evidence.folder.run.lab_start_us,
            &evidence.folder.load,
        );
        let Some(from_us) = proof.from_us.filter(|_| line["k"] == "op") else {
            continue;
        };
        let server = if proof.server.starts_with('n') {
            proof.server.clone()
        } else {
            "its server".to_owned()
        };
        let server = format!("{server} (session {})", proof.session);
        let asks = format!("sends to {server}: {} ({})", proof.asked, proof.name);
        let who = &proof.who;
        match proof.to_us {
            Some(to_us) => {
                steps.push(Step::new(from_us, who, asks, 0));
                let zxid = if proof.zxid.is_empty() {
                    String::new()
                } else {
                    format!(" at {}", proof.zxid)
                };
                let answer = proof
                    .answer
                    .split(", changed at")
                    .next()
                    .unwrap_or_default();
                let told = format!("receives: {answer}{zxid} ({})", proof.name);
                steps.push(Step::new(to_us, who, told, 0));
            }
            None => steps.push(Step::new(from_us, who, format!("{asks}, no response"), 0)),
        }
    }
    steps
}

/// Returns steps for the messages between servers about the write.
fn flow(evidence: &Evidence<'_>) -> Vec<Step> {
    evidence
        .flow()
        .map(|note| {
            let (from, to, zxid) = (note.from.to_string(), note.to, note.zxid);
            let text = match note.msg.as_str() {
                "PROPOSAL" => format!("proposes {zxid} to {to}"),
                "ACK" => format!("acknowledges {zxid} to {to} as durable"),
                _ => format!("sends COMMIT for {zxid} to {to}"),
            };
            Step::new(note.t_us, &from, text, 0)
        })
        .collect()
}

/// Returns a step for an involved client that connects, disconnects or loses its session.
fn connection(evidence: &Evidence<'_>, mark: &Value) -> Option<Step> {
    let at_us = evidence.since_start(&mark["at"])?;
    let who = format!("client {}", mark["c"]);
    let session = mark["s"].as_str().unwrap_or("?");
    let server = evidence.server_of(mark);
    let server = server.filter(|server| !server.is_empty());
    let server = server.as_deref().unwrap_or("an unknown server");
    let text = match mark["k"].as_str()? {
        "open" => format!(
            "connects to {server} (session {session}, connection {})",
            mark["conn"]
        ),
        "lost" => format!("loses its connection to {server} (session {session})"),
        _ => format!("learns that its session {session} has ended"),
    };
    Some(Step::new(at_us, &who, text, 1))
}

fn of_event(evidence: &Evidence<'_>, event: &Event) -> Option<Step> {
    let text = |key: &str| event.text(key);
    let (said, weight) = match event.kind.as_str() {
        "fault.on" | "fault.off" => return fault(event),
        "node.exited" if event.rest["expected"] == false => ("exits UNEXPECTEDLY".to_owned(), 1),
        "node.exited" => (exit(evidence, event), 1),
        "node.recovered" => {
            let zxid = zxid(&event.rest["zxid"])?;
            let subject = evidence.subject.as_ref();
            let lacks = subject.filter(|subject| zxid < subject.zxid);
            let lacks = lacks.map_or(String::new(), |subject| {
                format!(", so without {}", subject.zxid)
            });
            let text = format!("starts; the last zxid on its disk is {zxid}{lacks}");
            (text, 1)
        }
        // Prefer the server's own event, which is exact, to one inferred from packets.
        "leader.elected" if event.src == "zkd" || !tells(evidence, event) => {
            (elected(evidence, event), 1)
        }
        "node.stepped_down" => (format!("is no longer {}: {}", text("role"), text("why")), 2),
        "quorum.lost" => (
            format!(
                "no quorum: {} voters serving, {} needed",
                text("have"),
                text("need")
            ),
            2,
        ),
        "host.stall" => {
            let ms = event.rest["ms"].as_f64().unwrap_or_default();
            (
                format!("the host stalled for {}", length((ms * 1e3) as u64)),
                3,
            )
        }
        _ => return None,
    };
    Some(Step::new(event.t_us, &event.node, said, weight))
}

/// Returns true if the node's own event feed reports events of this kind.
fn tells(evidence: &Evidence<'_>, event: &Event) -> bool {
    let events = evidence.folder.events.iter();
    events
        .filter(|other| other.node == event.node && other.src == "zkd")
        .any(|other| other.kind == event.kind)
}

fn fault(event: &Event) -> Option<Step> {
    let what = event.text("what");
    // Faults that end a process already appear as its exit.
    let weight = match what.as_str() {
        "kill" | "stop" | "restart" => return None,
        "partition" | "drop" | "hold" | "pause" => 1,
        "disk" | "clock" => 2,
        _ => 4,
    };
    let text = event.text("fault");
    if text.starts_with("power cut") {
        return None;
    }
    let said = if event.kind == "fault.on" {
        format!("fault: {text}")
    } else {
        format!("fault healed: {text}")
    };
    Some(Step::new(
        event.t_us,
        "",
        said,
        weight + u8::from(event.kind == "fault.off"),
    ))
}

/// Describes how a server process exited.
fn exit(evidence: &Evidence<'_>, event: &Event) -> String {
    let stays = evidence.stays(&event.node);
    let stay = stays.iter().find(|stay| stay.ended_us == Some(event.t_us));
    let mut text = match stay {
        Some(stay) if stay.power_cut => {
            "is killed by a power cut; any unsynced data is lost".to_owned()
        }
        _ => "is killed; its disk is unchanged".to_owned(),
    };
    if event.rest["signal"].as_i64() != Some(9) {
        "is stopped".clone_into(&mut text);
    }
    text
}

/// Describes a new leader, with its last zxid and those of the other servers.
fn elected(evidence: &Evidence<'_>, event: &Event) -> String {
    let mut text = format!("leads epoch {}", event.text("epoch"));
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
fn together(steps: Vec<Step>) -> Vec<Step> {
    let mut told: Vec<Step> = Vec::new();
    for step in steps {
        let same = told
            .iter_mut()
            .rev()
            .take_while(|last| step.at_us - last.at_us < TOGETHER_US)
            .find(|last| last.text == step.text);
        match same {
            Some(last) => {
                let known: BTreeSet<&String> = last.who.iter().collect();
                let new: Vec<String> = step
                    .who
                    .iter()
                    .filter(|who| !known.contains(who))
                    .cloned()
                    .collect();
                last.who.extend(new);
                last.is_key |= step.is_key;
            }
            None => told.push(step),
        }
    }
    told
}

/// Drops the least important steps while there are too many. Steps about the write are always kept.
fn shortened(mut steps: Vec<Step>) -> Vec<Step> {
    let mut limit = 6;
    while steps.len() > STEPS_MAX && limit > 1 {
        steps.retain(|step| step.weight < limit);
        limit -= 1;
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_says_least_goes_first() {
        let steps: Vec<Step> = (0..60_u64)
            .map(|at| {
                let weight = u8::try_from(at % 3).unwrap();
                Step::new(at * TOGETHER_US, "n1", format!("{at}"), weight)
            })
            .collect();
        let short = shortened(steps.clone());
        assert_eq!(short.len(), 40);
        assert!(short.iter().all(|step| step.weight < 2));
        assert_eq!(shortened(short.clone()), short);
        let same = ["n1", "n2", "n1"].map(|who| Step::new(5, who, "is killed".to_owned(), 1));
        let told = together(same.into());
        assert_eq!((told.len(), told[0].who.join(" ").as_str()), (1, "n1 n2"));
    }
}
