//! Adds the message sequences to the elections and rejoins that the election recorder finds.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{
    DeliveryStatus, LabEvent, LabEventKind, Role, WireMessageDetails, sync_mode_name,
};

use crate::election_recorder::{ElectionRecorder, LookingPeriod, PeriodEnd};
use crate::interpretation::Interpretation;
use crate::model::Account;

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
    pub fault_us: Option<u64>,
    /// Index of the election's record, if a new leader was established.
    pub record: Option<usize>,
    /// Number of the election among those that the account counts, from 1. The first leader and
    /// that of a run's final restart have none.
    pub number: Option<usize>,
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
    pub fn origin_us(&self) -> u64 {
        self.fault_us.unwrap_or(self.from_us)
    }

    /// Returns the election's number, or a dash if the account does not count it.
    pub fn label(&self) -> String {
        (self.number).map_or_else(|| "–".to_owned(), |number| number.to_string())
    }

    /// Returns true if a new leader was established, unlike in a rejoin.
    pub fn is_won(&self) -> bool {
        matches!(self.end, ElectionOutcome::Won { .. })
    }

    /// Returns the election's record, if a new leader was established.
    pub fn record_in<'r>(&self, records: &'r [ElectionRecord]) -> Option<&'r ElectionRecord> {
        records.get(self.record?)
    }
}

/// Gives each election the number that it has in `account`.
pub fn number_as_in(account: &Account, elections: &mut [Election]) {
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

/// Returns the record of each election that produced a leader.
pub fn records(events: &[LabEvent]) -> Vec<ElectionRecord> {
    let (records, _) = replay(&Interpretation::of(events));
    records
}

/// Returns the records of the elections, and the periods without a leader.
fn replay(interpretation: &Interpretation<'_>) -> (Vec<ElectionRecord>, Vec<LookingPeriod>) {
    let mut recorder = ElectionRecorder::default();
    for (event, reading) in interpretation.readings() {
        recorder.observe(event, reading);
    }
    recorder.finish()
}

/// Returns the elections and the rejoins, in the order of their starts.
#[must_use]
pub fn list(events: &[LabEvent]) -> Vec<Election> {
    let interpretation = Interpretation::of(events);
    let (records, periods) = replay(&interpretation);

    let drawn: Vec<&LabEvent> = (interpretation.readings().iter())
        .filter(|(event, reading)| is_packet(event) || !reading.is_repeated())
        .map(|(event, _)| *event)
        .collect();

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

        let is_involved = |event: &LabEvent| {
            let mut ends = vec![event.node_name()];
            match &event.kind {
                LabEventKind::WireMessage(message) => {
                    ends.extend([message.from, message.to].map(String::from))
                }
                LabEventKind::Sync { to, .. } => ends.push(to.clone()),
                _ => {}
            }
            election.is_won() || ends.iter().any(|node| election.looking.contains(node))
        };
        let shown = during(&drawn, &election)
            .iter()
            .copied()
            .filter(|event| is_involved(event));
        election.rows = rows(&Vec::from_iter(shown));
        election.write_us = first_acked_write_us(events, &election);
        election
    };
    periods.into_iter().map(election).collect()
}

fn during<'s, 'e>(events: &'s [&'e LabEvent], election: &Election) -> &'s [&'e LabEvent] {
    let later = &events[events.partition_point(|event| event.t_us < election.from_us)..];
    &later[..later.partition_point(|event| event.t_us <= election.to_us)]
}

fn is_packet(event: &LabEvent) -> bool {
    matches!(event.kind, LabEventKind::WireMessage(_))
}

/// Returns the time of the first acknowledged client write within 5 s after the leader was elected.
fn first_acked_write_us(events: &[LabEvent], election: &Election) -> Option<u64> {
    let ElectionOutcome::Won { at_us, .. } = election.end else {
        return None;
    };
    events
        .iter()
        .filter(|event| {
            matches!(event.kind, LabEventKind::WriteAcked { .. }) && event.t_us >= at_us
        })
        .map(|event| event.t_us)
        .next()
        .filter(|t_us| t_us - at_us < 5_000_000)
}

/// Builds the diagram rows. A message that a node sends to several peers at once becomes one row.
fn rows(events: &[&LabEvent]) -> Vec<DiagramRow> {
    let has_packets = events.iter().any(|event| is_packet(event));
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
fn row(event: &LabEvent, has_packets: bool) -> Option<DiagramRow> {
    let (text, tone) = match &event.kind {
        LabEventKind::WireMessage(message) => return Some(message_row(event.t_us, message)),
        LabEventKind::ElectionVote { .. }
        | LabEventKind::EpochProposed { .. }
        | LabEventKind::Sync { .. }
            if has_packets =>
        {
            return None;
        }
        LabEventKind::ElectionStarted { reason } if reason.is_empty() => {
            ("enters LOOKING".to_owned(), RowKind::Plain)
        }
        LabEventKind::ElectionStarted { reason } => {
            (format!("enters LOOKING ({reason})"), RowKind::Plain)
        }
        LabEventKind::ElectionVote {
            round,
            vote,
            zxid,
            epoch,
        } => (
            format!("votes for {vote} (epoch {epoch}, zxid {zxid}, round {round})"),
            RowKind::Vote,
        ),
        LabEventKind::ElectionEnded { winner, .. } => {
            (format!("sees that {winner} is elected"), RowKind::Good)
        }
        LabEventKind::EpochProposed { epoch } => {
            (format!("epoch {epoch} proposed"), RowKind::Epoch)
        }
        LabEventKind::EpochAcked { epoch } => (format!("epoch {epoch} accepted"), RowKind::Epoch),
        LabEventKind::Sync {
            to, mode, to_zxid, ..
        } => {
            let learns = event.is_learners_own_sync();
            let by = if learns { "is synchronized by " } else { "" };
            return Some(DiagramRow {
                at_us: event.t_us,
                from: event.node_name(),
                to: if learns { Vec::new() } else { vec![to.clone()] },
                text: format!("{by}{} to zxid {to_zxid}", sync_mode_name(*mode)),
                tone: RowKind::Sync,
            });
        }
        LabEventKind::LeaderElected { epoch } => (
            format!("leads epoch {epoch}: a quorum is synchronized"),
            RowKind::Good,
        ),
        LabEventKind::NodeServing { role, .. } => {
            (format!("starts serving as {role}"), RowKind::Good)
        }
        LabEventKind::SteppedDown { role, why } => {
            (format!("is no longer {role}: {why}"), RowKind::Bad)
        }
        LabEventKind::NodeExited { .. } => ("process exited".to_owned(), RowKind::Bad),
        _ => return None,
    };

    Some(DiagramRow {
        at_us: event.t_us,
        from: event.node_name(),
        to: Vec::new(),
        text,
        tone,
    })
}

fn message_row(at_us: u64, message: &WireMessageDetails) -> DiagramRow {
    let vote = message.vote.as_deref().unwrap_or_default();
    let name = message.msg.clone();
    // A server that has a leader answers a vote with its role, which is no vote.
    let (mut text, mut tone) = match (message.state, message.msg.as_str()) {
        (Some(Role::Leader), _) => ("reports that it leads".to_owned(), RowKind::Plain),
        (Some(Role::Follower | Role::Observer), _) => {
            (format!("reports that it follows {vote}"), RowKind::Plain)
        }
        (_, "VOTE") if vote.is_empty() => ("vote".to_owned(), RowKind::Vote),
        (_, "VOTE") => (format!("vote for {vote}"), RowKind::Vote),
        (_, "FOLLOWERINFO" | "OBSERVERINFO" | "LEADERINFO" | "ACKEPOCH") => (name, RowKind::Epoch),
        (_, "UPTODATE") => (name, RowKind::Good),
        _ => (name, RowKind::Sync),
    };

    let details = [
        message.epoch.map(|epoch| format!("epoch {epoch}")),
        message.zxid.map(|zxid| format!("zxid {zxid}")),
        message.round.map(|round| format!("round {round}")),
    ];
    let details = Vec::from_iter(details.into_iter().flatten());
    if !details.is_empty() {
        text.push_str(&format!(" ({})", details.join(", ")));
    }

    let failure = match message.fate {
        DeliveryStatus::Delivered => None,
        DeliveryStatus::Held => Some("held"),
        DeliveryStatus::Dropped => Some("dropped"),
    };
    if let Some(failure) = failure {
        text.push_str(&format!(" – {failure}"));
        tone = RowKind::Bad;
    }

    DiagramRow {
        at_us,
        from: message.from.to_string(),
        to: vec![message.to.to_string()],
        text,
        tone,
    }
}
