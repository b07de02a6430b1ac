//! Groups lab events into elections, and determines each one's outcome and message sequence.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::event::election::{CatchUp, ElectionRecord};
use crate::event::{LabEvent, LabEventKind};
use crate::observe::election_recorder::ElectionRecorder;
use crate::scenario::artifacts::read::RecordedEvent;

/// After this long without an event, the next event belongs to a new election.
const GAP_BETWEEN_ELECTIONS_US: u64 = 1_000_000;
/// Time after a leader is elected during which its followers' events still belong to the election.
const POST_ELECTION_WINDOW_US: u64 = 250_000;

/// Outcome of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionOutcome {
    /// A leader was elected, and a quorum follows it.
    Won {
        /// The new leader.
        leader: String,
        /// The new leader's epoch.
        epoch: i64,
        /// Time at which a quorum was synchronized with the leader.
        at_us: u64,
    },
    /// The LOOKING nodes joined an existing leader.
    Joined,
    /// No leader was elected.
    Lost,
}

/// One row of an election's message diagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiagramRow {
    /// Time of the event.
    pub at_us: u64,
    /// The node that sends the message or acts.
    pub from: String,
    /// The receivers. Empty for a local event.
    pub to: Vec<String>,
    /// Description of the message or event.
    pub text: String,
    /// Category of the row, which determines its color.
    pub tone: RowKind,
}

/// Category of a row in the message diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowKind {
    /// A vote.
    Vote,
    /// Negotiation of the new epoch.
    Epoch,
    /// Learner synchronization.
    Sync,
    /// Progress: a winner, a quorum, or a server that starts serving.
    Good,
    /// A setback, such as an undelivered message or a server that exited.
    Bad,
    /// Anything else.
    Plain,
}

impl RowKind {
    /// Returns the CSS class of the category.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Epoch => "epoch",
            Self::Sync => "sync",
            Self::Good => "good",
            Self::Bad => "bad",
            Self::Plain => "plain",
        }
    }
}

/// One leader election, reconstructed from events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Election {
    /// Time of the election's first event.
    pub from_us: u64,
    /// Time of the election's last event.
    pub to_us: u64,
    /// Reason why the election started.
    pub reason: String,
    /// The nodes that entered the LOOKING state.
    pub looking: BTreeSet<String>,
    /// Outcome of the election.
    pub end: ElectionOutcome,
    /// Time of the first acknowledged client write after the election.
    pub write_us: Option<u64>,
    /// Messages and local events, in time order.
    pub rows: Vec<DiagramRow>,
}

impl Election {
    /// Returns true if a new leader was established, unlike in a rejoin.
    pub(crate) fn is_won(&self) -> bool {
        matches!(self.end, ElectionOutcome::Won { .. })
    }
}

/// Events of an election that may not have ended yet.
#[derive(Debug, Default)]
struct PendingElection<'e> {
    events: Vec<&'e RecordedEvent>,
    nodes_not_yet_serving: BTreeSet<&'e str>,
    elected_us: Option<u64>,
}

/// Returns the record of each election that produced a leader.
pub(crate) fn records(events: &[RecordedEvent]) -> Vec<ElectionRecord> {
    let mut recorder = ElectionRecorder::default();
    for event in events
        .iter()
        .filter_map(|event| LabEvent::deserialize(&event.rest).ok())
    {
        recorder.observe(event.t_us, event.node, event.src, &event.kind);
    }
    recorder.records().to_vec()
}

/// Returns the synchronization with which each LOOKING node joined an existing leader.
pub(crate) fn rejoins(
    events: &[RecordedEvent],
    records: &[ElectionRecord],
    election: &Election,
) -> Vec<CatchUp> {
    let first = events.partition_point(|event| event.t_us < election.from_us);
    let during = events[first..]
        .iter()
        .take_while(|event| event.t_us <= election.to_us);
    let syncs = during.filter_map(|event| {
        CatchUp::of_event(&LabEventKind::deserialize(&event.rest).ok()?, records)
    });
    // The packets come last, and show the most.
    let latest = BTreeMap::from_iter(syncs.map(|sync| (sync.id, sync)));
    latest
        .into_values()
        .filter(|sync| election.looking.contains(&sync.id.to_string()))
        .collect()
}

/// Groups events into elections.
#[must_use]
pub(crate) fn group_into_elections(events: &[RecordedEvent]) -> Vec<Election> {
    let mut elections = Vec::new();
    let mut open: Option<PendingElection<'_>> = None;
    // Skip events derived from packets for the servers that have their own event feed.
    let with_feed: BTreeSet<&str> = events
        .iter()
        .filter(|event| event.src == "zkd")
        .map(|event| event.node.as_str())
        .collect();
    let is_relevant = |event: &&RecordedEvent| {
        let is_derived = event.src == "wire" && event.kind != "wire.message";
        is_election_event(event) && !(is_derived && with_feed.contains(event.node.as_str()))
    };
    let records = records(events);
    for event in events.iter().filter(is_relevant) {
        let started = records
            .iter()
            .find(|one| event.kind == "election.started" && one.started_us == Some(event.t_us));
        if let Some(now) = &open
            && (now.is_over(event.t_us)
                || now.is_superseded_by(event)
                || started.is_some_and(|record| now.has_early_candidate_of(record)))
        {
            elections.extend(
                open.take()
                    .and_then(|open| election_from_events(&open.events)),
            );
        }
        // A polled server may be seen as the new leader without ever being seen in LOOKING.
        let begins =
            matches!(
                event.kind.as_str(),
                "election.started" | "election.vote" | "leader.elected"
            ) || (event.kind == "wire.message" && is_vote(&event.text("msg")) && is_looking(event));
        if open.is_none() && !begins {
            continue;
        }
        let now = open.get_or_insert_default();
        now.events.push(event);
        match event.kind.as_str() {
            "election.started" => {
                now.nodes_not_yet_serving.insert(&event.node);
            }
            "node.serving" | "node.exited" => {
                now.nodes_not_yet_serving.remove(event.node.as_str());
            }
            "leader.elected" => now.elected_us = Some(event.t_us),
            _ => {}
        }
    }
    elections.extend(open.and_then(|open| election_from_events(&open.events)));
    for election in &mut elections {
        election.write_us = first_acked_write_us(events, election);
    }
    elections
}

impl PendingElection<'_> {
    /// Returns true if `event` belongs to a later election, however soon it follows.
    fn is_superseded_by(&self, event: &RecordedEvent) -> bool {
        let of_kind = |kind| self.events.iter().filter(move |one| one.kind == kind);
        match event.kind.as_str() {
            "election.started" => of_kind("node.serving")
                .any(|served| served.node == event.node || self.nodes_not_yet_serving.is_empty()),
            "leader.elected" => {
                of_kind("leader.elected").any(|won| won.rest["epoch"] != event.rest["epoch"])
            }
            _ => false,
        }
    }

    /// Returns true if a candidate has been LOOKING since before that election started.
    fn has_early_candidate_of(&self, record: &ElectionRecord) -> bool {
        let is_early = |id: String| self.nodes_not_yet_serving.contains(id.as_str());
        record
            .candidates
            .iter()
            .any(|one| is_early(one.id.to_string()))
    }

    fn is_over(&self, now_us: u64) -> bool {
        let last_us = self.events.last().map_or(now_us, |event| event.t_us);
        let settled = self.nodes_not_yet_serving.is_empty()
            && self.events.iter().any(|event| event.kind == "node.serving")
            && now_us > last_us + POST_ELECTION_WINDOW_US / 5;
        let late = self
            .elected_us
            .is_some_and(|elected| now_us > elected + POST_ELECTION_WINDOW_US);
        // Polled servers report nothing between the start and the end of an election.
        let is_polled = !self.nodes_not_yet_serving.is_empty()
            && !self
                .events
                .iter()
                .any(|event| matches!(event.src.as_str(), "zkd" | "wire"));
        settled || late || (!is_polled && now_us > last_us + GAP_BETWEEN_ELECTIONS_US)
    }
}

fn is_election_event(event: &RecordedEvent) -> bool {
    matches!(
        event.kind.as_str(),
        "election.started"
            | "election.vote"
            | "election.ended"
            | "epoch.proposed"
            | "epoch.acked"
            | "epoch.first_commit"
            | "sync"
            | "leader.elected"
            | "node.serving"
            | "node.stepped_down"
            | "node.exited"
            | "wire.message"
    )
}

/// Returns true unless the sender of a notification has a leader.
fn is_looking(message: &RecordedEvent) -> bool {
    matches!(message.text("state").as_str(), "" | "looking")
}

fn is_vote(msg: &str) -> bool {
    let msg = msg.to_ascii_lowercase();
    msg.contains("vote") || msg.contains("notification")
}

fn election_from_events(events: &[&RecordedEvent]) -> Option<Election> {
    let first = events.first()?;
    let started = || {
        events
            .iter()
            .filter(|event| event.kind == "election.started")
    };
    let reason = started()
        .map(|event| format!("{}: {}", event.node, event.text("reason")))
        .next()
        .unwrap_or_default();
    let looking: BTreeSet<String> = started().map(|event| event.node.clone()).collect();
    let won = events.iter().find(|event| event.kind == "leader.elected");
    let end = match won {
        Some(event) => ElectionOutcome::Won {
            leader: event.node.clone(),
            epoch: event.rest["epoch"].as_i64().unwrap_or_default(),
            at_us: event.t_us,
        },
        None if events.iter().any(|event| {
            matches!(event.kind.as_str(), "node.serving" | "election.ended")
                && event.text("role") != "leader"
        }) =>
        {
            ElectionOutcome::Joined
        }
        None => ElectionOutcome::Lost,
    };
    Some(Election {
        from_us: first.t_us,
        to_us: events.last().map_or(first.t_us, |event| event.t_us),
        reason: reason.trim_end_matches(": ").to_owned(),
        looking,
        end,
        write_us: None,
        rows: rows(events),
    })
}

/// Returns the time of the first acknowledged client write within 5 s after the leader was elected.
fn first_acked_write_us(events: &[RecordedEvent], election: &Election) -> Option<u64> {
    let ElectionOutcome::Won { at_us, .. } = election.end else {
        return None;
    };
    events
        .iter()
        .filter(|event| event.kind == "client.write_acked" && event.t_us >= at_us)
        .map(|event| event.t_us)
        .next()
        .filter(|t_us| t_us - at_us < 5_000_000)
}

/// Builds the diagram rows. A message that a node sends to several peers at once becomes one row.
fn rows(events: &[&RecordedEvent]) -> Vec<DiagramRow> {
    let has_packets = events.iter().any(|event| event.kind == "wire.message");
    let mut rows: Vec<DiagramRow> = Vec::new();
    for event in events {
        let Some(row) = row(event, has_packets) else {
            continue;
        };
        let joined = rows
            .iter_mut()
            .rev()
            .take_while(|last| row.at_us - last.at_us < 1_000)
            .find(|last| {
                !row.to.is_empty()
                    && !last.to.is_empty()
                    && (&last.from, &last.text, last.tone) == (&row.from, &row.text, row.tone)
                    && !last.to.contains(&row.to[0])
            });
        match joined {
            Some(last) => last.to.extend(row.to),
            None => rows.push(row),
        }
    }
    rows
}

/// Converts an event to a row. If packets were decoded, server events that duplicate them are
/// skipped.
fn row(event: &RecordedEvent, has_packets: bool) -> Option<DiagramRow> {
    let epoch = event.text("epoch");
    let (text, tone) = match event.kind.as_str() {
        "wire.message" => return Some(message_row(event)),
        "election.started" => {
            let reason = event.text("reason");
            let why = if reason.is_empty() {
                String::new()
            } else {
                format!(" ({reason})")
            };
            (format!("enters LOOKING{why}"), RowKind::Plain)
        }
        "election.vote" if has_packets => return None,
        "election.vote" => (
            format!(
                "votes for {} (epoch {epoch}, zxid {}, round {})",
                event.text("for"),
                event.text("zxid"),
                event.text("round")
            ),
            RowKind::Vote,
        ),
        "election.ended" => (
            format!("sees that {} is elected", event.text("winner")),
            RowKind::Good,
        ),
        "epoch.proposed" if has_packets => return None,
        "epoch.proposed" => (format!("epoch {epoch} proposed"), RowKind::Epoch),
        "epoch.acked" => (format!("epoch {epoch} accepted"), RowKind::Epoch),
        "sync" => {
            let to = event.text("to");
            let learns = to == event.node;
            let by = if learns { "is synchronized by " } else { "" };
            return (!has_packets && !to.is_empty()).then(|| DiagramRow {
                at_us: event.t_us,
                from: event.node.clone(),
                to: if learns { Vec::new() } else { vec![to] },
                text: format!(
                    "{by}{} to zxid {}",
                    event.text("mode"),
                    event.text("to_zxid")
                ),
                tone: RowKind::Sync,
            });
        }
        "leader.elected" => (
            format!("leads epoch {epoch}: a quorum is synchronized"),
            RowKind::Good,
        ),
        "node.serving" => (
            format!("starts serving as {}", event.text("role")),
            RowKind::Good,
        ),
        "epoch.first_commit" => return None,
        "node.stepped_down" => (
            format!("is no longer {}: {}", event.text("role"), event.text("why")),
            RowKind::Bad,
        ),
        "node.exited" => ("process exited".to_owned(), RowKind::Bad),
        _ => return None,
    };
    Some(DiagramRow {
        at_us: event.t_us,
        from: event.node.clone(),
        to: Vec::new(),
        text,
        tone,
    })
}

fn message_row(event: &RecordedEvent) -> DiagramRow {
    let msg = event.text("msg");
    let upper = msg.to_ascii_uppercase();
    let tone = match upper.as_str() {
        _ if is_vote(&msg) => RowKind::Vote,
        "FOLLOWERINFO" | "OBSERVERINFO" | "LEADERINFO" | "ACKEPOCH" => RowKind::Epoch,
        "UPTODATE" => RowKind::Good,
        _ => RowKind::Sync,
    };
    // A server that has a leader answers a vote with its role, which is no vote.
    let vote = event.text("for");
    let (mut text, tone) = match event.text("state").as_str() {
        "leader" => ("reports that it leads".to_owned(), RowKind::Plain),
        "follower" | "observer" => (format!("reports that it follows {vote}"), RowKind::Plain),
        _ if !is_vote(&msg) => (msg, tone),
        _ if vote.is_empty() => ("vote".to_owned(), tone),
        _ => (format!("vote for {vote}"), tone),
    };
    let details: Vec<String> = [("epoch", "epoch "), ("zxid", "zxid "), ("round", "round ")]
        .into_iter()
        .filter(|(key, _)| !event.text(key).is_empty())
        .map(|(key, word)| format!("{word}{}", event.text(key)))
        .collect();
    if !details.is_empty() {
        text.push_str(&format!(" ({})", details.join(", ")));
    }
    let delivery = event.text("fate");
    let arrived = matches!(
        delivery.as_str(),
        "" | "ok" | "passed" | "delivered" | "sent" | "forwarded" | "delayed"
    );
    if !arrived {
        text.push_str(&format!(" – {delivery}"));
    }
    let from = event.text("from");
    DiagramRow {
        at_us: event.t_us,
        from: if from.is_empty() {
            event.node.clone()
        } else {
            from
        },
        to: vec![event.text("to")],
        text,
        tone: if arrived { tone } else { RowKind::Bad },
    }
}
