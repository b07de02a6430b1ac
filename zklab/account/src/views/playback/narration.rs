//! Puts the steps of an election into words.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_base::event::election::{CatchUp, Criterion, ElectionRecord};
use zklab_base::event::{DeliveryStatus, FaultDetails, FaultKind};
use zklab_base::id::NodeId;

use super::scene::{Scene, Step};
use super::state::{Cause, Progress, SceneState, Topic};
use crate::state::server_links;
use crate::views::elections::ElectionOutcome;

type Servers = BTreeSet<NodeId>;

/// Formats a list such as `n1, n2 and n3`.
fn names(ids: &Servers) -> String {
    let names = Vec::from_iter(ids.iter().map(ToString::to_string));
    match names.as_slice() {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// Joins a subject and a predicate, in which `[is|are]` gives the singular and the plural.
fn clause(subject: &Servers, predicate: &str) -> String {
    let parts = predicate.split(['[', ']']).map(|part| {
        let (one, many) = part.split_once('|').unwrap_or((part, part));
        if subject.len() == 1 { one } else { many }
    });
    format!("{} {}", names(subject), String::from_iter(parts))
}

/// Returns one clause for each group of servers with the same predicate.
fn clauses(ids: &Servers, predicate: impl Fn(NodeId) -> String) -> Vec<String> {
    let mut groups = BTreeMap::<String, Servers>::new();
    for id in ids {
        groups.entry(predicate(*id)).or_default().insert(*id);
    }
    let mut all = Vec::from_iter(groups.iter().map(|(text, ids)| clause(ids, text)));
    all.sort();
    all
}

/// Returns the sentence that explains a step.
pub(super) fn sentence(scene: &Scene<'_>, step: &Step<'_>) -> String {
    let actors = step.actors();
    let state = &step.state;
    let they = |predicate: &str| clause(&actors, predicate);

    let text = match &step.topic {
        Topic::Before => describe_start(state),
        Topic::Fault | Topic::Heal => describe_faults(step),
        Topic::Exit => they("[exits|exit]"),
        Topic::Start => they("[starts|start]"),
        Topic::Looking => clauses(&actors, |id| describe_looking(state, id)).join("; "),
        Topic::Vote(candidate) => describe_votes(step, *candidate),
        Topic::Revote => they("[votes for itself|vote for themselves] again"),
        Topic::Decision(winner) if state.votes_for(*winner).len() >= state.quorum() => format!(
            "A quorum votes for {winner}, so {}",
            they(&format!("[takes|take] {winner} as the winner"))
        ),
        Topic::Decision(winner) => they(&format!("[takes|take] {winner} as the winner")),
        Topic::Join(leader) => they(&format!(
            "[finds|find] that {leader} already leads, and [joins|join] it"
        )),
        Topic::Connect(leader) => they(&format!(
            "[connects|connect] to {leader}, and [reports its|report their] last accepted epoch"
        )),
        Topic::ProposeEpoch(leader, epoch) if state.is_leading(*leader) => {
            format!("{leader} responds with its epoch, {epoch}")
        }
        Topic::ProposeEpoch(leader, epoch) => {
            format!("{leader} proposes epoch {epoch}, which is newer than any in its quorum")
        }
        Topic::AcceptEpoch(leader, epoch) => they(&format!(
            "[accepts|accept] epoch {epoch}, and [reports its|report their] last zxid to {leader}"
        )),
        Topic::Sync => {
            let sync = |id| state.servers[&id].catch_up.as_ref().map(describe_sync);
            clauses(&actors, |id| sync(id).unwrap_or_default()).join("; ")
        }
        Topic::Established(leader, epoch) => {
            format!("A quorum has confirmed {leader}'s log, so {leader} now leads epoch {epoch}")
        }
        Topic::Serve => they("[is|are] up to date, and [serves|serve] clients"),
        Topic::Withheld(name, DeliveryStatus::Held) => format!("The lab holds back {name}"),
        Topic::Withheld(name, _) => format!("The lab drops {name}"),
        Topic::Result => describe_result(scene),
    };
    text + "."
}

/// Returns the lines below a step's sentence.
pub(super) fn details(scene: &Scene<'_>, step: &Step<'_>) -> Vec<String> {
    let state = &step.state;
    let mut lines = match step.topic {
        Topic::Before => {
            let faults = state.active_faults();
            Vec::from_iter(
                faults.map(|fault| format!("The lab has already injected “{}”", short_name(fault))),
            )
        }
        Topic::Looking => {
            let mut reasons = BTreeMap::<&str, Servers>::new();
            for action in &step.actions {
                if let Cause::Reported(reason) = &action.cause {
                    reasons.entry(reason).or_default().extend(action.actor);
                }
            }
            let line = |(reason, ids)| format!("{} reported: “{reason}”", names(&ids));
            reasons.into_iter().map(line).collect()
        }
        Topic::Result => {
            let ids = state.members().map(|(id, _)| id);
            let winner = scene.record.map(|record| record.leader);
            let others = ids.filter(|id| scene.is_about(*id) && Some(*id) != winner);
            clauses(&others.collect(), |id| describe_outcome(scene, state, id))
        }
        _ => Vec::from_iter(explain_protocol(step).map(str::to_owned)),
    };

    if matches!(step.topic, Topic::Sync | Topic::Result)
        && let Some(record) = scene.record
        && let Some(zxid) = state.servers[&record.leader].zxid
        && Zxid(zxid.0).epoch().0 == record.epoch
    {
        lines.push(format!(
            "{} has logged new transactions since the election. Serving servers receive them by \
             broadcast, which is not drawn, so their zxids are lower bounds (≥)",
            record.leader
        ));
    }

    lines.extend(explain_several_leaders(state));
    lines.into_iter().map(|line| line + ".").collect()
}

/// Says why it is safe that several servers are LEADING, if they are.
fn explain_several_leaders(state: &SceneState<'_>) -> Option<String> {
    let leading = state.members().filter(|(id, server)| {
        server.leader == Some(*id) && server.stage >= Progress::Decided && !state.is_paused(*id)
    });
    let leaders = Servers::from_iter(leading.map(|(id, _)| id));
    (leaders.len() > 1).then(|| {
        format!(
            "{} are LEADING at once. That is safe: a write needs a quorum, and each server follows \
         only one leader, so at most one of them can commit new writes",
            names(&leaders)
        )
    })
}

/// Returns the rule of the protocol that a reader needs in order to understand a step.
fn explain_protocol(step: &Step<'_>) -> Option<&'static str> {
    let state = &step.state;
    let mut syncs = (step.actors().into_iter()).filter_map(|id| state.servers[&id].catch_up);
    let has_discarded =
        syncs.any(|catch_up| catch_up.mode == SyncMode::Trunc || catch_up.discarded > Some(0));

    Some(match step.topic {
        Topic::Vote(id) if state.servers[&id].stage == Progress::Serving => {
            "This repeats a vote of an election that is already over, with the values of that time"
        }
        Topic::Vote(_) => {
            "A server adopts any better vote that it receives, one at a time. With a quorum, it \
             may still wait briefly for a better one"
        }
        Topic::Decision(_) => {
            "Each server decides for itself. The winner enters LEADING, but serves only once a \
             quorum has its log"
        }
        Topic::Join(_) => "A leader with a quorum keeps its role, whatever a late server votes",
        Topic::ProposeEpoch(..) => "Each leader has its own epoch, the upper half of its zxids",
        Topic::AcceptEpoch(..) => {
            "That is a promise to reject older leaders. A learner's own epoch changes only when it \
             has the new leader's log"
        }
        Topic::Sync if has_discarded => {
            "Correct servers discard only transactions that were never acknowledged to a client"
        }
        Topic::Sync => "NEWLEADER ends the transfer, and the learner then confirms it with an ACK",
        _ => return None,
    })
}

fn describe_start(state: &SceneState<'_>) -> String {
    let start = match state.leader() {
        Some(leader) => format!("{leader} leads"),
        None => "no leader is known".to_owned(),
    };
    let (quorum, voters) = (state.quorum(), state.voters().count());
    let down = state
        .members()
        .map(|(id, _)| id)
        .filter(|id| !state.is_running(*id));
    let start = match Servers::from_iter(down) {
        down if down.is_empty() => start,
        down => format!("{start}, and {}", clause(&down, "[is|are] down")),
    };
    format!("At first, {start}; a quorum is {quorum} of the {voters} voters")
}

fn describe_looking(state: &SceneState<'_>, id: NodeId) -> String {
    let server = &state.servers[&id];
    let predicate = match server.vote {
        _ if server.is_observer => "[looks|look] for a leader, but observers do not vote",
        Some(_) => "[has|have] no leader, and [votes for itself|vote for themselves]",
        None => "[has|have] no leader, and [enters|enter] LOOKING",
    };
    predicate.to_owned()
}

/// Says in which value the candidate beats those for which the servers voted before.
fn describe_votes(step: &Step<'_>, candidate: NodeId) -> String {
    let actors = step.actors();
    let beaten = |criterion, word: &str| {
        let rivals = step.actions.iter().filter_map(|one| match one.cause {
            Cause::Beats(rival, by) if by == criterion => Some(rival),
            _ => None,
        });
        match Servers::from_iter(rivals) {
            rivals if rivals.is_empty() => None,
            rivals if rivals == actors => Some(String::new()),
            rivals => Some(format!(" {word} {}", names(&rivals))),
        }
    };
    let reasons = [
        beaten(Criterion::Epoch, "than").map(|rivals| format!("newer epoch{rivals}")),
        beaten(Criterion::Zxid, "than").map(|rivals| format!("newer zxid{rivals}")),
        beaten(Criterion::Id, "as").map(|rivals| format!("same zxid{rivals}, higher id")),
    ];
    let reasons = Vec::from_iter(reasons.into_iter().flatten()).join("; ");
    let colon = if reasons.is_empty() { "" } else { ": " };
    let predicate = format!("now [votes|vote] for {candidate}{colon}{reasons}");
    clause(&actors, &predicate)
}

fn describe_faults(step: &Step<'_>) -> String {
    // The signals to several servers are separate faults, which share one verb here.
    let mut parts = Vec::<(String, Servers)>::new();
    for action in &step.actions {
        let (fault, verb) = match &action.cause {
            Cause::FaultOn(fault) => (fault, describe_injection(fault)),
            Cause::FaultOff(fault) if fault.what == FaultKind::Pause => (fault, "resumes ".into()),
            Cause::FaultOff(fault) => (fault, format!("heals “{}”", short_name(fault))),
            _ => continue,
        };
        let nodes = fault.nodes.iter().filter(|_| fault.what.is_of_process());
        match parts.last_mut() {
            Some((last, ids)) if *last == verb => ids.extend(nodes),
            _ => parts.push((verb, nodes.copied().collect())),
        }
    }
    let parts = parts.into_iter().map(|(verb, ids)| verb + &names(&ids));
    format!("The lab {}", Vec::from_iter(parts).join(", then "))
}

/// Returns a fault's description without the details after the colon, as the timeline does.
fn short_name(fault: &FaultDetails) -> &str {
    fault.fault.split(": ").next().unwrap_or_default()
}

fn describe_injection(fault: &FaultDetails) -> String {
    match fault.what {
        FaultKind::Kill => "kills ".to_owned(),
        FaultKind::Pause => "pauses ".to_owned(),
        FaultKind::Stop => "stops ".to_owned(),
        FaultKind::Restart => "restarts ".to_owned(),
        FaultKind::Partition if server_links(fault).next().is_some() => {
            format!("cuts the links marked ✕: “{}”", short_name(fault))
        }
        _ => format!("injects “{}”", short_name(fault)),
    }
}

fn transactions(count: Option<u64>) -> String {
    match count {
        None => "any transactions".to_owned(),
        Some(1) => "1 transaction".to_owned(),
        Some(count) => format!("{count} transactions"),
    }
}

fn describe_sync(sync: &CatchUp) -> String {
    let (discarded, received) = (transactions(sync.discarded), transactions(sync.received));
    let discards = format!("[discards|discard] {discarded} that the leader does not have");
    let receives = format!("[receives|receive] {received} that [it|they] lacked");
    let replaces = "[replaces its|replace their] data with the leader's snapshot";
    match (sync.mode, sync.discarded, sync.received) {
        (SyncMode::Diff, _, Some(0)) => "already [has|have] the leader's log (empty DIFF)".into(),
        (SyncMode::Diff, ..) => format!("{receives} (DIFF)"),
        (SyncMode::Trunc, _, None | Some(1..)) => format!("{discards} (TRUNC), and {receives}"),
        (SyncMode::Trunc, ..) => format!("{discards} (TRUNC)"),
        (SyncMode::Snap, Some(1..), _) => format!("{discards}, and {replaces} (SNAP)"),
        (SyncMode::Snap, ..) => format!("{replaces} (SNAP)"),
    }
}

/// Says why the winner won, and among which servers: one that took no part may have been better.
fn describe_victory(record: &ElectionRecord) -> String {
    let (leader, all) = (record.leader, &record.candidates);
    let among = names(&all.iter().map(|one| one.id).collect());
    match record.decided_by {
        None => record.explain(),
        Some(Criterion::Id) => {
            let tied =
                (all.iter()).filter(|one| (one.epoch, one.zxid) == (all[0].epoch, all[0].zxid));
            let tied = names(&tied.map(|one| one.id).collect());
            format!(
                "{leader} won: of those that took part, {tied} tied with the newest epoch and \
                 zxid, and {leader} has the highest id of them"
            )
        }
        Some(_) => format!("Among {among}, {}", record.explain()),
    }
}

fn describe_result(scene: &Scene<'_>) -> String {
    let looking = scene.election.looking.iter();
    let looking = looking.filter_map(|name| name.parse().ok()).collect();
    match (scene.record, &scene.election.end) {
        (Some(record), _) => describe_victory(record),
        (None, ElectionOutcome::Joined) => clause(&looking, "joined the existing leader"),
        (None, _) => clause(&looking, "found no leader in this time"),
    }
}

/// Says what a server other than the winner had to do.
fn describe_outcome(scene: &Scene<'_>, state: &SceneState<'_>, id: NodeId) -> String {
    let server = &state.servers[&id];
    let mut absent = scene.record.into_iter().flat_map(|record| &record.absent);
    let absence = match absent.find(|(absent, _)| *absent == id) {
        Some((_, why)) => Some(format!("took no part in the vote ({why})")),
        None => (server.is_observer)
            .then(|| "[is an observer|are observers], without a vote".to_owned()),
    };
    match (absence, server.catch_up.as_ref().map(describe_sync)) {
        (Some(absence), Some(sync)) => format!("{absence}; [it|they] {sync}"),
        (Some(text), None) | (None, Some(text)) => text,
        (None, None) if server.stage == Progress::Serving => {
            "[serves|serve] clients; the synchronization was not recorded".to_owned()
        }
        (None, None) => "[is|are] not serving at the end".to_owned(),
    }
}
