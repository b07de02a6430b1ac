//! What the player draws for one step: the servers, the messages, the cut links and the tally.

use std::collections::BTreeSet;

use serde::Serialize;
use zkd_proto::event::SyncMode;
use zklab_base::event::election::CatchUp;
use zklab_base::event::{DeliveryStatus, HexZxid, Role, WireMessageDetails};
use zklab_base::id::NodeId;

use super::narration;
use super::scene::{Scene, Step};
use super::state::{Progress, SceneState, ServerState, Topic};

/// Time for reading one word: 200 words a minute.
const WORD_MS: usize = 300;
/// Time for following the arrows of a step.
const PICTURE_MS: usize = 1_000;

/// A phase of Zab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    Election,
    Discovery,
    Synchronization,
    Broadcast,
}

impl Phase {
    /// Returns the phase of a topic, or `None` if the topic can occur in any.
    pub(super) fn of(topic: &Topic) -> Option<Self> {
        use Topic as T;
        match topic {
            T::Looking | T::Vote(_) | T::Revote | T::Decision(_) | T::Join(_) => {
                Some(Self::Election)
            }
            T::Connect(_) | T::ProposeEpoch(..) | T::AcceptEpoch(..) => Some(Self::Discovery),
            T::Sync | T::Established(..) => Some(Self::Synchronization),
            T::Serve => Some(Self::Broadcast),
            T::Before | T::Fault | T::Heal | T::Exit | T::Start | T::Withheld(..) | T::Result => {
                None
            }
        }
    }
}

/// The picture and the words of one step.
#[derive(Debug, Serialize)]
pub(super) struct Frame {
    /// Time since the start of the lab.
    pub(super) t_us: u64,
    /// Time since the first frame, formatted.
    clock: String,
    /// Time for which the player shows the frame at normal speed.
    pub(super) show_ms: usize,
    pub(super) phase: Option<Phase>,
    pub(super) text: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) details: Vec<String>,
    /// The servers that the text is about.
    actors: BTreeSet<NodeId>,
    /// The servers that differ from the previous frame.
    pub(super) servers: Vec<ServerCard>,
    pub(super) messages: Vec<DrawnMessage>,
    pub(super) cuts: BTreeSet<(NodeId, NodeId)>,
    pub(super) quorum: usize,
    /// Labeled groups of voters, each of which may become a quorum.
    pub(super) tally: Vec<(String, Vec<NodeId>)>,
}

/// One server in a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct ServerCard {
    pub(super) id: NodeId,
    pub(super) state: &'static str,
    /// Whether the server leads the newest established epoch.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_established: bool,
    /// What the server does, such as `votes for n5`.
    pub(super) activity: String,
    pub(super) epoch: Option<i64>,
    pub(super) zxid: Option<HexZxid>,
    /// The parts of the transaction log, each with its kind and its last zxid.
    pub(super) log: Vec<(&'static str, HexZxid)>,
    /// The learner synchronization, such as `TRUNC −2 +5`.
    pub(super) sync: Option<String>,
}

/// A recorded message. Of equal messages in one step, only the first is drawn.
#[derive(Debug, Serialize)]
pub(super) struct DrawnMessage {
    pub(super) t_us: u64,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) label: String,
    /// Set if the message was held or dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fate: Option<DeliveryStatus>,
    /// Whether the step's text is about this message.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_main: bool,
    /// Whether an earlier frame has shown the arrival, to which the receiver reacts only now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_earlier: bool,
}

impl Frame {
    /// Returns the time for the picture, the sentence, and the details that no earlier frame had.
    pub(super) fn reading_time_ms(&self, earlier: &[Self]) -> usize {
        let is_new = |line: &&String| earlier.iter().all(|frame| !frame.details.contains(line));
        let lines = self.details.iter().filter(is_new).chain([&self.text]);
        PICTURE_MS + WORD_MS * lines.flat_map(|line| line.split_whitespace()).count()
    }

    pub(super) fn of(
        scene: &Scene<'_>,
        step: &Step<'_>,
        earlier: &[Step<'_>],
        phase: Option<Phase>,
        ring: &BTreeSet<NodeId>,
    ) -> Self {
        let state = &step.state;
        let phase = match step.topic {
            Topic::Result if scene.record.is_some() => Some(Phase::Broadcast),
            _ => phase,
        };

        let is_drawn = |from, to| ring.contains(&from) && ring.contains(&to);
        let mut cuts = state.cuts();
        let mut messages = drawn_messages(step, earlier);
        cuts.retain(|(from, to)| is_drawn(*from, *to));
        messages.retain(|message| is_drawn(message.from, message.to));

        Self {
            t_us: step.t_us,
            clock: format_clock(step.t_us.saturating_sub(scene.from_us)),
            show_ms: 0,
            phase,
            text: narration::sentence(scene, step),
            details: narration::details(scene, step),
            actors: step.actors(),
            servers: ring.iter().map(|id| ServerCard::of(state, *id)).collect(),
            messages,
            cuts,
            quorum: state.quorum(),
            tally: phase.map_or_else(Vec::new, |phase| tally(state, phase)),
        }
    }
}

/// Formats a time precisely enough to distinguish the steps that follow a long timeout.
fn format_clock(us: u64) -> String {
    match us {
        0 => "0 ms".to_owned(),
        1..1_000_000 => format!("{:.2} ms", us as f64 / 1e3),
        _ => format!("{:.4} s", us as f64 / 1e6),
    }
}

impl ServerCard {
    fn of(state: &SceneState<'_>, id: NodeId) -> Self {
        let server = &state.servers[&id];
        let name = match server.stage {
            Progress::Down(_) => "DOWN",
            _ if state.is_paused(id) => "PAUSED",
            Progress::Unknown => "UNKNOWN",
            Progress::Starting => "STARTING",
            Progress::Looking => "LOOKING",
            _ if server.leader == Some(id) => "LEADING",
            _ if server.is_observer => "OBSERVING",
            _ => "FOLLOWING",
        };
        Self {
            id,
            state: name,
            is_established: state.leader() == Some(id),
            activity: activity(state, id),
            epoch: server.epoch,
            zxid: server.zxid,
            log: log_parts(state, server),
            sync: server.catch_up.as_ref().map(sync_label),
        }
    }
}

fn activity(state: &SceneState<'_>, id: NodeId) -> String {
    let server = &state.servers[&id];
    let leader = (server.leader).map_or_else(|| "a leader".to_owned(), |id| id.to_string());
    let is_leader = server.leader == Some(id);
    let epoch = server.new_epoch.unwrap_or(0);

    match (server.stage, server.vote) {
        (Progress::Down(why), _) => why.to_owned(),
        _ if state.is_paused(id) => "does not respond".to_owned(),
        (Progress::Unknown, _) => "not recorded".to_owned(),
        (Progress::Starting | Progress::Looking, _) if server.is_observer => {
            "observer, no vote".into()
        }
        (Progress::Starting | Progress::Looking, None) => "no vote seen".to_owned(),
        (Progress::Starting | Progress::Looking, Some((.., candidate))) if candidate == id => {
            "votes for itself".to_owned()
        }
        (Progress::Starting | Progress::Looking, Some((.., candidate))) => {
            format!("votes for {candidate}")
        }
        (Progress::Decided, _) if is_leader => "won the vote".to_owned(),
        (Progress::Decided, _) => format!("joins {leader}"),
        (Progress::Accepted, _) if is_leader => format!("proposes epoch {epoch}"),
        (Progress::Accepted, _) => format!("accepts epoch {epoch}"),
        (Progress::Synchronized, _) if is_leader => "sends its log".to_owned(),
        (Progress::Synchronized, _) => format!("confirms {leader}'s log"),
        (Progress::Serving, _) if state.leader() == Some(id) => format!("leads epoch {epoch}"),
        (Progress::Serving, _) if is_leader => "outdated leader".to_owned(),
        (Progress::Serving, _) if server.is_observer => format!("observes {leader}"),
        (Progress::Serving, _) => format!("follows {leader}"),
    }
}

fn log_parts(state: &SceneState<'_>, server: &ServerState) -> Vec<(&'static str, HexZxid)> {
    let Some(sync) = server.catch_up else {
        return Vec::from_iter(server.zxid.map(|zxid| ("kept", zxid)));
    };
    let mut parts = match sync.mode {
        SyncMode::Diff if sync.received == Some(0) => {
            vec![("kept", server.zxid.unwrap_or(sync.from_zxid))]
        }
        SyncMode::Diff => vec![("kept", sync.from_zxid)],
        SyncMode::Trunc => vec![("kept", sync.to_zxid), ("discarded", sync.from_zxid)],
        SyncMode::Snap => Vec::new(),
    };
    if let Some(zxid) = server.zxid {
        if parts.first().is_none_or(|(_, kept)| *kept < zxid) {
            parts.push(("received", zxid));
        }
        // Which of the leader's later transactions a learner has logged is not recorded.
        let newest = server.leader.and_then(|id| state.servers.get(&id)?.zxid);
        parts.extend(newest.filter(|one| *one > zxid).map(|one| ("unknown", one)));
    }
    parts
}

fn sync_label(sync: &CatchUp) -> String {
    let count = |sign: char, count: Option<u64>| match count {
        Some(0) => String::new(),
        Some(count) => format!(" {sign}{count}"),
        None => format!(" {sign}?"),
    };
    let (discarded, received) = (count('−', sync.discarded), count('+', sync.received));
    match sync.mode {
        SyncMode::Diff if received.is_empty() => "empty DIFF".to_owned(),
        SyncMode::Diff => format!("DIFF{received}"),
        SyncMode::Trunc => format!("TRUNC{discarded}{received}"),
        SyncMode::Snap => format!("SNAP{discarded}"),
    }
}

/// Returns the votes of earlier steps to which the servers react in this step.
fn earlier_causes<'e>(step: &Step<'e>, earlier: &[Step<'e>]) -> Vec<(u64, &'e WireMessageDetails)> {
    if !matches!(step.topic, Topic::Vote(_) | Topic::Join(_)) {
        return Vec::new();
    }
    let actors = step.actors();
    let cause_for = |id: &NodeId| {
        let is_cause = |(_, one): &&(u64, &WireMessageDetails)| {
            one.to == *id
                && one.fate == DeliveryStatus::Delivered
                && is_subject(&step.topic, &actors, one)
        };
        let last = earlier.iter().flat_map(|one| &one.messages).rfind(is_cause);
        last.filter(|_| !step.messages.iter().any(|one| is_cause(&one)))
            .copied()
    };
    actors.iter().filter_map(cause_for).collect()
}

fn drawn_messages<'e>(step: &Step<'e>, earlier: &[Step<'e>]) -> Vec<DrawnMessage> {
    let actors = step.actors();
    let mut drawn = Vec::<DrawnMessage>::new();
    let causes = earlier_causes(step, earlier);
    for (index, &(t_us, message)) in causes.iter().chain(&step.messages).enumerate() {
        let candidate = (message.vote.as_ref()).and_then(|name| name.parse::<NodeId>().ok());
        // A server that has a leader responds to a vote with that leader, which is no vote.
        let label = match (message.state, candidate) {
            (Some(Role::Looking), _) if step.state.is_observer(message.from) => {
                "who leads?".to_owned()
            }
            (Some(Role::Looking), _) if step.state.is_observer(message.to) => {
                "no leader".to_owned()
            }
            (Some(Role::Looking), Some(candidate)) => format!("vote {candidate}"),
            (Some(Role::Looking), None) => "who leads?".to_owned(),
            (Some(_), Some(leader)) => format!("{leader} leads"),
            _ => message.msg.clone(),
        };

        let fate = Some(message.fate).filter(|fate| *fate != DeliveryStatus::Delivered);
        let key = (message.from, message.to, &label, fate);
        if (drawn.iter()).all(|other| (other.from, other.to, &other.label, other.fate) != key) {
            drawn.push(DrawnMessage {
                t_us,
                from: message.from,
                to: message.to,
                label,
                fate,
                is_main: fate.is_some() || is_subject(&step.topic, &actors, message),
                is_earlier: index < causes.len(),
            });
        }
    }
    drawn
}

/// Returns true if the message is the cause or the content of a step.
fn is_subject(topic: &Topic, actors: &BTreeSet<NodeId>, message: &WireMessageDetails) -> bool {
    let names = |id: &NodeId| message.vote == Some(id.to_string());
    let (is_sent, is_received) = (actors.contains(&message.from), actors.contains(&message.to));
    let is_vote = message.state == Some(Role::Looking);
    match (topic, message.msg.as_str()) {
        (Topic::Looking | Topic::Revote, _) => is_sent && is_vote && names(&message.from),
        (Topic::Vote(id), _) => is_vote && names(id) && is_received && !is_sent,
        (Topic::Decision(id), _) => is_vote && names(id) && is_received,
        (Topic::Join(id), _) => !is_vote && names(id) && is_received,
        (Topic::Connect(_), "FOLLOWERINFO" | "OBSERVERINFO")
        | (Topic::AcceptEpoch(..), "ACKEPOCH") => is_sent,
        (Topic::ProposeEpoch(..), "LEADERINFO")
        | (Topic::Sync, "DIFF" | "TRUNC" | "SNAP" | "NEWLEADER")
        | (Topic::Established(..), "ACK")
        | (Topic::Serve, "UPTODATE") => is_received,
        _ => false,
    }
}

/// Counts the voters that have completed a phase, for each candidate or leader.
fn tally(state: &SceneState<'_>, phase: Phase) -> Vec<(String, Vec<NodeId>)> {
    let row = |id: NodeId| {
        let reached = |stage| {
            let voters = state.voters();
            let voters =
                voters.filter(|(_, server)| server.leader == Some(id) && server.stage >= stage);
            voters.map(|(id, _)| id).collect()
        };
        let is_chosen =
            |server: &ServerState| server.leader == Some(id) && server.stage < Progress::Serving;
        let is_chosen = state.servers.values().any(is_chosen);

        let (label, voters): (_, Vec<_>) = match phase {
            Phase::Election
                if state.is_leading(id) && (is_chosen || state.servers[&id].vote.is_some()) =>
            {
                (format!("Have {id} as leader"), reached(Progress::Decided))
            }
            Phase::Election => (format!("Vote for {id}"), state.votes_for(id)),
            Phase::Discovery => (format!("Accept {id}'s epoch"), reached(Progress::Accepted)),
            Phase::Synchronization => {
                let label = format!("Confirm that they have {id}'s log");
                (label, reached(Progress::Synchronized))
            }
            Phase::Broadcast => (format!("Serve under {id}"), reached(Progress::Serving)),
        };

        let is_shown = match phase {
            Phase::Election => !voters.is_empty(),
            // An established leader has had a quorum, even if the lab did not see who formed it.
            Phase::Synchronization if state.is_leading(id) && voters.len() < state.quorum() => {
                false
            }
            Phase::Broadcast
                if state.voters().any(|(_, server)| {
                    server.stage == Progress::Serving && server.leader.is_none()
                }) =>
            {
                false
            }
            _ => is_chosen || state.leader() == Some(id) && !has_successor(state, id),
        };
        is_shown.then_some((label, voters))
    };

    let mut rows = Vec::from_iter(state.voters().filter_map(|(id, _)| row(id)));
    rows.sort_by_key(|(_, voters)| std::cmp::Reverse(voters.len()));
    rows
}

/// Returns true if a server is joining another leader than this one.
fn has_successor(state: &SceneState<'_>, leader: NodeId) -> bool {
    let mut joining = state
        .servers
        .values()
        .filter(|server| server.stage < Progress::Serving);
    joining.any(|one| one.leader.is_some_and(|other| other != leader))
}
