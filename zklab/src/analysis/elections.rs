//! Adds the message sequences to the elections and rejoins that the election recorder finds.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{EventSource, LabEventKind};
use zklab_ensemble::account::Account;
use zklab_ensemble::account::election_recorder::{ElectionRecorder, LookingPeriod, PeriodEnd};
use zklab_scenario::artifacts::read::RecordedEvent;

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
    /// Time of the fault that hit the previous leader, if one did.
    pub(crate) fault_us: Option<u64>,
    /// Index of the election's record, if a new leader was established.
    pub(crate) record: Option<usize>,
    /// Number of the election among those that the account counts, from 1. The first leader and
    /// that of a run's final restart have none.
    pub(crate) number: Option<usize>,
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
    /// Returns the time from which durations count: that of the fault, or else of the first event.
    pub(crate) fn origin_us(&self) -> u64 {
        self.fault_us.unwrap_or(self.from_us)
    }

    /// Returns the election's number, or a dash if the account does not count it.
    pub(crate) fn label(&self) -> String {
        (self.number).map_or_else(|| "–".to_owned(), |number| number.to_string())
    }

    /// Returns true if a new leader was established, unlike in a rejoin.
    pub(crate) fn is_won(&self) -> bool {
        matches!(self.end, ElectionOutcome::Won { .. })
    }

    /// Returns the election's record, if a new leader was established.
    pub(crate) fn record_in<'r>(
        &self,
        records: &'r [ElectionRecord],
    ) -> Option<&'r ElectionRecord> {
        records.get(self.record?)
    }
}

/// Gives each election the number that it has in `account`.
pub(crate) fn number_as_in(account: &Account, elections: &mut [Election]) {
    let first = account.first_leader.iter().map(|first| (None, first));
    let counted = (1..).map(Some).zip(account.elections());

    let mut by_epoch: BTreeMap<i64, Vec<(u64, Option<usize>)>> = BTreeMap::new();
    for (number, election) in first.chain(counted) {
        (by_epoch.entry(election.epoch).or_default()).push((election.at_us, number));
    }

    for election in elections {
        if let ElectionOutcome::Won { epoch, at_us, .. } = election.end {
            let same_epoch = by_epoch.get(&epoch).into_iter().flatten();
            let nearest = same_epoch.min_by_key(|(other_us, _)| other_us.abs_diff(at_us));
            election.number = nearest.and_then(|(_, number)| *number);
        }
    }
}

/// Returns the record of each election that produced a leader, and the periods without a leader.
pub(crate) fn replay(events: &[RecordedEvent]) -> (Vec<ElectionRecord>, Vec<LookingPeriod>) {
    let mut recorder = ElectionRecorder::default();
    for event in events {
        let src = EventSource::deserialize(&event.rest["src"]);
        if let (Ok(src), Ok(kind)) = (src, LabEventKind::deserialize(&event.rest)) {
            recorder.observe(event.t_us, event.node.parse().ok(), src, &kind);
        }
    }
    recorder.finish()
}

/// Returns the elections and the rejoins, in the order of their starts.
#[must_use]
pub(crate) fn list(events: &[RecordedEvent]) -> Vec<Election> {
    // Skip events derived from packets for the servers that have their own event feed.
    let with_feed: BTreeSet<&str> = events
        .iter()
        .filter(|event| event.src == "zkd")
        .map(|event| event.node.as_str())
        .collect();
    let is_repeated = |event: &RecordedEvent| {
        event.src == "wire"
            && event.kind != "wire.message"
            && with_feed.contains(event.node.as_str())
    };

    let (records, periods) = replay(events);
    let election = |period: LookingPeriod| {
        let mut election = Election {
            from_us: period.from_us,
            fault_us: match period.end {
                PeriodEnd::Elected { record, .. } => records[record].fault_us,
                PeriodEnd::Joined | PeriodEnd::Unresolved => None,
            },
            record: match period.end {
                PeriodEnd::Elected { record, .. } => Some(record),
                PeriodEnd::Joined | PeriodEnd::Unresolved => None,
            },
            number: None,
            to_us: period.to_us,
            reason: period
                .started_by
                .map(|(node, reason)| format!("{node}: {reason}"))
                .unwrap_or_default(),
            looking: period.nodes.iter().map(ToString::to_string).collect(),
            end: match period.end {
                PeriodEnd::Elected { record, at_us } => ElectionOutcome::Won {
                    leader: records[record].leader.to_string(),
                    epoch: records[record].epoch,
                    at_us,
                },
                PeriodEnd::Joined => ElectionOutcome::Joined,
                PeriodEnd::Unresolved => ElectionOutcome::Lost,
            },
            write_us: None,
            rows: Vec::new(),
        };

        let is_involved = |event: &RecordedEvent| {
            let ends = [event.node.clone(), event.text("from"), event.text("to")];
            election.is_won() || ends.iter().any(|node| election.looking.contains(node))
        };
        let shown =
            during(events, &election).filter(|event| !is_repeated(event) && is_involved(event));
        election.rows = rows(&Vec::from_iter(shown));
        election.write_us = first_acked_write_us(events, &election);
        election
    };
    periods.into_iter().map(election).collect()
}

fn during<'e>(
    events: &'e [RecordedEvent],
    election: &Election,
) -> std::slice::Iter<'e, RecordedEvent> {
    let later = &events[events.partition_point(|event| event.t_us < election.from_us)..];
    later[..later.partition_point(|event| event.t_us <= election.to_us)].iter()
}

fn is_vote(msg: &str) -> bool {
    let msg = msg.to_ascii_lowercase();
    msg.contains("vote") || msg.contains("notification")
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
