//! Splits a re-election into phases, from the leader's failure to the next acknowledged write.
//!
//! The phases are computed from events, without I/O. They are contiguous, so they add up to the
//! total. Each phase ends with an event, mostly of the new leader; if one is missing, only the
//! total is reported. The events come either from the dissector or from the servers' event feeds.
//! No packet marks the end of the winner's wait for better votes, so both use the winner's own report
//! of that, if it has a feed.

use serde::{Deserialize, Serialize};
use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_base::clock::ms;
use zklab_base::event::{HexZxid, LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;

use crate::interpretation::Interpretation;
use crate::sources::Reading;
use crate::text::join_names;

/// Durations of the phases of a re-election, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Phases {
    /// From the failure until the first survivor starts an election.
    pub detect: Option<f64>,
    /// From then until the winner finishes the election.
    pub elect: Option<f64>,
    /// From then until a quorum has accepted the new epoch.
    pub epoch: Option<f64>,
    /// From then until a quorum has completed learner synchronization.
    pub sync: Option<f64>,
    /// From then until the first write is acknowledged.
    pub serve: Option<f64>,
    /// The time without quorum: the sum of the first four phases.
    pub no_leader: Option<f64>,
    /// From the failure until the next acknowledged write: the sum of all five phases.
    pub no_writes: f64,
}

impl Phases {
    /// Ends the fourth phase where the account ends the time without quorum.
    pub fn end_outage_at(&mut self, no_quorum_ms: f64) {
        let round = |ms: f64| (ms * 10.0).round() / 10.0;
        let earlier_ms: Option<f64> = [self.detect, self.elect, self.epoch].into_iter().sum();
        let no_quorum_ms = no_quorum_ms.min(self.no_writes);
        let no_quorum_ms = round(no_quorum_ms.max(earlier_ms.unwrap_or(0.0)));

        self.no_leader = Some(no_quorum_ms);
        self.sync = earlier_ms.map(|earlier_ms| round(no_quorum_ms - earlier_ms).abs());
        self.serve = earlier_ms.map(|_| round(self.no_writes - no_quorum_ms));
    }
}

/// Human-readable details of each phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseNotes {
    /// Which node detected the failure first, and how.
    pub detect: String,
    /// Number of rounds and votes, and the winner.
    pub elect: String,
    /// The old and new epoch, and the learners that accepted the new one.
    pub epoch: String,
    /// Kind and size of each learner's synchronization.
    pub sync: String,
    /// The first acknowledged write.
    pub serve: String,
}

/// Facts about a leader kill that are known without reading the events.
#[derive(Clone, Debug)]
pub struct LeaderKill {
    /// The old leader.
    pub victim: NodeId,
    /// Epoch of the old leader.
    pub old_epoch: i64,
    /// Time of the kill, on the time base of lab events.
    pub t_us: u64,
    /// Zxid of the first write acknowledged in a new epoch.
    pub ack_zxid: HexZxid,
    /// The node that acknowledged that write.
    pub ack_node: NodeId,
    /// Time of that acknowledgement, on the time base of lab events.
    pub ack_t_us: u64,
    /// The new leader.
    pub new_leader: NodeId,
}

/// Computes the phases and their notes from the events after the kill.
#[must_use]
fn analyze(kill: &LeaderKill, events: &[LabEvent]) -> PhaseAnalysis {
    let found = Milestones::new(kill, events);
    let mut ends = [
        found.election_starts.first().map(|(t, ..)| *t),
        found.winner_end_and_votes.as_ref().map(|(t, _)| *t),
        found.epoch_acked,
        found.established,
    ];

    // Events of different processes can arrive out of order, so force the times to be monotonic.
    let mut last = kill.t_us;
    for end in ends.iter_mut().flatten() {
        *end = (*end).clamp(last, kill.ack_t_us);
        last = *end;
    }

    let no_writes = kill.ack_t_us.saturating_sub(kill.t_us);
    let mut phases = Phases {
        no_writes: ms(no_writes),
        ..Phases::default()
    };
    if let [Some(detect), Some(elect), Some(epoch), Some(sync)] = ends {
        phases = phases_from_ends(kill, [detect, elect, epoch, sync]);
    }

    let rounds = found.rounds.len().max(1) as u64;
    let votes = found
        .winner_end_and_votes
        .as_ref()
        .map_or(0, |(_, votes)| *votes);
    (phases, found.notes(kill, rounds, votes), rounds, votes)
}

/// Computes the phases from their end times, rounded to 0.1 ms.
fn phases_from_ends(kill: &LeaderKill, ends: [u64; 4]) -> Phases {
    // Round the end times, not the durations, so that the durations add up to the rounded total.
    let tenth = |t: u64| t.saturating_sub(kill.t_us).div_ceil(50) / 2;
    let points = [
        0,
        tenth(ends[0]),
        tenth(ends[1]),
        tenth(ends[2]),
        tenth(ends[3]),
        tenth(kill.ack_t_us),
    ];
    let length = |from: usize, to: usize| ms((points[to] - points[from]) * 100);
    Phases {
        detect: Some(length(0, 1)),
        elect: Some(length(1, 2)),
        epoch: Some(length(2, 3)),
        sync: Some(length(3, 4)),
        serve: Some(length(4, 5)),
        no_leader: Some(length(0, 4)),
        no_writes: length(0, 5),
    }
}

/// Milestones of a re-election, extracted from the events.
#[derive(Debug, Default)]
struct Milestones {
    /// Time, node and reason for each node that started an election.
    election_starts: Vec<(u64, NodeId, String)>,
    /// Rounds in which votes were cast.
    rounds: std::collections::BTreeSet<i64>,
    /// Zxid in the votes for the winner.
    winning_zxid: Option<HexZxid>,
    /// End of the winner's last election before its epoch was accepted, and the number of votes
    /// that it received.
    winner_end_and_votes: Option<(u64, u64)>,
    epoch_acked: Option<u64>,
    established: Option<u64>,
    /// Learners that accepted the new epoch.
    accepted_by: Vec<NodeId>,
    /// Description of each learner synchronization, and the learner's name.
    learner_sync_descriptions: Vec<(String, String)>,
}

impl Milestones {
    fn new(kill: &LeaderKill, events: &[LabEvent]) -> Self {
        let mut milestones = Self::default();
        let new_epoch = Zxid(kill.ack_zxid.0).epoch().0;
        for event in events.iter().filter(|event| event.t_us >= kill.t_us) {
            let Some(node) = event.node.filter(|node| *node != kill.victim) else {
                continue;
            };
            milestones.on_event(
                event.t_us,
                node,
                node == kill.new_leader,
                new_epoch,
                &event.kind,
            );
        }
        milestones.election_starts.sort_by_key(|(t, ..)| *t);
        milestones
    }

    fn on_event(
        &mut self,
        t: u64,
        node: NodeId,
        is_winner: bool,
        new_epoch: i64,
        kind: &LabEventKind,
    ) {
        match kind {
            LabEventKind::ElectionStarted { reason }
                if !self
                    .election_starts
                    .iter()
                    .any(|(_, other, _)| *other == node) =>
            {
                self.election_starts.push((t, node, reason.clone()));
            }
            LabEventKind::ElectionVote {
                round, zxid, vote, ..
            } => {
                self.rounds.insert(*round);
                if is_winner && *vote == node.to_string() {
                    self.winning_zxid = Some(*zxid);
                }
            }
            LabEventKind::ElectionEnded { votes, .. }
                if is_winner && self.epoch_acked.is_none() =>
            {
                self.winner_end_and_votes = Some((t, *votes));
            }
            LabEventKind::EpochProposed { epoch } if *epoch == new_epoch && !is_winner => {
                self.accepted_by.push(node);
            }
            LabEventKind::EpochAcked { epoch } if *epoch == new_epoch && is_winner => {
                self.epoch_acked.get_or_insert(t);
            }
            LabEventKind::LeaderElected { epoch } if *epoch == new_epoch && is_winner => {
                self.established.get_or_insert(t);
            }
            LabEventKind::Sync {
                to,
                mode,
                from_zxid,
                to_zxid,
                txns,
                bytes,
                ..
            } if is_winner => {
                let size = txns.map(|txns| (txns, *bytes));
                let summary = describe_sync(*mode, from_zxid == to_zxid, size);
                self.learner_sync_descriptions.push((summary, to.clone()));
            }
            _ => {}
        }
    }

    fn notes(&self, kill: &LeaderKill, rounds: u64, votes: u64) -> PhaseNotes {
        let new_epoch = Zxid(kill.ack_zxid.0).epoch().0;
        let zxid = self
            .winning_zxid
            .map(|zxid| format!(" (zxid {zxid})"))
            .unwrap_or_default();
        let plural = |count: u64, word: &str| {
            let s = if count == 1 { "" } else { "s" };
            format!("{count} {word}{s}")
        };

        PhaseNotes {
            detect: self.detection_phase_note(),
            elect: format!(
                "{}, {}, {} wins{zxid}",
                plural(rounds, "round"),
                plural(votes, "vote"),
                kill.new_leader
            ),
            epoch: format!(
                "{} → {new_epoch}, ACKEPOCH from {}",
                kill.old_epoch,
                join_names(&self.accepted_by)
            ),
            sync: self.sync_phase_note(),
            serve: format!(
                "first write acked by {}, zxid {}",
                kill.ack_node, kill.ack_zxid
            ),
        }
    }

    fn detection_phase_note(&self) -> String {
        let Some((first_t, first, reason)) = self.election_starts.first() else {
            return String::new();
        };
        let mut note = format!("{first} first: {reason}");
        if let Some((last_t, ..)) = self
            .election_starts
            .last()
            .filter(|_| self.election_starts.len() > 1)
        {
            let more = self.election_starts.len() - 1;
            note.push_str(&format!(", {more} more within {} ms", ms(last_t - first_t)));
        }
        note
    }

    fn sync_phase_note(&self) -> String {
        let mut summaries: Vec<&str> = Vec::new();
        for (summary, _) in &self.learner_sync_descriptions {
            if !summaries.contains(&summary.as_str()) {
                summaries.push(summary);
            }
        }
        let parts = summaries.into_iter().map(|summary| {
            let matching = self
                .learner_sync_descriptions
                .iter()
                .filter(|(other, _)| other == summary);
            let learners: Vec<&str> = matching.map(|(_, to)| to.as_str()).collect();
            format!("{summary} to {}", join_names(&learners))
        });
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// Describes a learner synchronization. `size` holds the transactions and bytes, if they were
/// counted.
fn describe_sync(mode: SyncMode, is_up_to_date: bool, size: Option<(u64, Option<u64>)>) -> String {
    let name = format!("{mode:?}").to_uppercase();
    match size {
        None if is_up_to_date => format!("empty {name}"),
        None => name,
        Some((_, Some(bytes))) => format!("{name} {} kB", bytes.div_ceil(1000)),
        Some((txns, None)) => {
            // The count is of the transactions that follow a TRUNC, not of those that it discards.
            let then = if mode == SyncMode::Trunc {
                ", then"
            } else {
                ""
            };
            format!(
                "{name}{then} {txns} txn{}",
                if txns == 1 { "" } else { "s" }
            )
        }
    }
}

/// Phase durations, their notes, the number of rounds and the number of votes.
pub type PhaseAnalysis = (Phases, PhaseNotes, u64, u64);

/// Source of the events from which phases were computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PhaseSource {
    /// The decoded packets.
    #[serde(rename = "wire")]
    Packets,
    /// The servers' event feeds.
    #[serde(rename = "zkd")]
    Feeds,
}

/// The phases of one re-election, from the best source that shows all of them.
#[derive(Clone, Debug, PartialEq)]
pub struct Waterfall {
    /// The source of `analysis`, unless neither had enough events.
    pub source: Option<PhaseSource>,
    /// The phases with their details.
    pub analysis: PhaseAnalysis,
    /// The phases according to the feeds alone, if those show all of them.
    pub feed_phases: Option<Phases>,
}

impl Waterfall {
    /// Computes the phases from the events after a kill. Packets take precedence over the feeds,
    /// because they time every server program in the same way.
    pub fn of(kill: &LeaderKill, events: &[LabEvent]) -> Self {
        let mut events = events.to_vec();
        events.sort_by_key(|event| event.t_us);

        let interpretation = Interpretation::of(&events);
        let by_packets = analyze_source(kill, &interpretation, PhaseSource::Packets);
        let by_feeds = analyze_source(kill, &interpretation, PhaseSource::Feeds);

        let complete_phases =
            |(phases, ..): &PhaseAnalysis| Some(*phases).filter(|phases| phases.detect.is_some());
        let feed_phases = complete_phases(&by_feeds);
        let (source, analysis) = match complete_phases(&by_packets) {
            Some(_) => (Some(PhaseSource::Packets), by_packets),
            None => (feed_phases.map(|_| PhaseSource::Feeds), by_feeds),
        };

        Self {
            source,
            analysis,
            feed_phases,
        }
    }
}

/// Computes the phases from the events of one source.
fn analyze_source(
    kill: &LeaderKill,
    interpretation: &Interpretation<'_>,
    source: PhaseSource,
) -> PhaseAnalysis {
    let has_feed = interpretation.has_feed_at(kill.new_leader, kill.ack_t_us);
    let is_from_source = |(event, reading): &&(&LabEvent, Reading)| match event.kind {
        LabEventKind::ElectionEnded { .. } if has_feed => reading.is_own_report(),
        _ => reading.is_from_packets() == (source == PhaseSource::Packets),
    };

    let readings = interpretation.readings().iter().filter(is_from_source);
    let events = Vec::from_iter(readings.map(|(event, _)| (*event).clone()));
    analyze(kill, &events)
}

/// Returns the node that a quorum acknowledged as the leader of this epoch.
#[must_use]
pub fn leader_of_epoch(epoch: i64, events: &[LabEvent]) -> Option<NodeId> {
    events.iter().find_map(|event| match event.kind {
        LabEventKind::LeaderElected { epoch: of } if of == epoch => event.node,
        _ => None,
    })
}

/// Explains each epoch between `old_epoch` and `new_epoch`, which was proposed but never served
/// clients.
#[must_use]
pub fn explain_failed_epochs(old_epoch: i64, new_epoch: i64, events: &[LabEvent]) -> Vec<String> {
    (old_epoch + 1..new_epoch)
        .map(|lost| {
            let proposed = events.iter().find_map(|event| match event.kind {
                LabEventKind::EpochProposed { epoch } if epoch == lost => event.node,
                _ => None,
            });
            let Some(node) = proposed else {
                return format!("epoch {lost}: proposer unknown");
            };
            let why = events.iter().find_map(|event| match &event.kind {
                LabEventKind::SteppedDown { why, .. } if event.node == Some(node) => {
                    Some(why.clone())
                }
                LabEventKind::NodeExited { .. } if event.node == Some(node) => {
                    Some("the node exited".to_owned())
                }
                _ => None,
            });
            let why = why.unwrap_or_else(|| "it did not reach a quorum".to_owned());
            format!("epoch {lost}: first reported by {node}; the attempt failed: {why}")
        })
        .collect()
}

/// Returns the last node that started serving as leader in these events, and its epoch.
#[must_use]
pub fn last_leader(events: &[LabEvent]) -> Option<(NodeId, i64)> {
    events.iter().rev().find_map(|event| match event.kind {
        LabEventKind::NodeServing {
            role: Role::Leader,
            epoch,
            ..
        } => event.node.map(|node| (node, epoch)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use zklab_base::event::EventSource;

    use super::*;

    fn event(t_us: u64, node: u8, kind: LabEventKind) -> LabEvent {
        LabEvent {
            v: 1,
            seq: t_us,
            t_us,
            lab: "x".to_owned(),
            node: Some(NodeId(node)),
            src: EventSource::Zkd,
            kind,
        }
    }

    fn kill() -> LeaderKill {
        LeaderKill {
            victim: NodeId(3),
            old_epoch: 1,
            t_us: 10_000,
            ack_zxid: HexZxid(0x2_0000_0001),
            ack_node: NodeId(1),
            ack_t_us: 32_340,
            new_leader: NodeId(2),
        }
    }

    fn election_events() -> Vec<LabEvent> {
        let started = |reason: &str| LabEventKind::ElectionStarted {
            reason: reason.to_owned(),
        };
        vec![
            event(9_000, 2, started("an old story")),
            event(12_130, 1, started("leader closed the connection")),
            event(12_480, 2, started("leader closed the connection")),
            event(
                13_000,
                2,
                LabEventKind::ElectionVote {
                    round: 2,
                    vote: "n2".to_owned(),
                    zxid: HexZxid(0x1_0000_0009),
                    epoch: 1,
                },
            ),
            event(
                19_560,
                2,
                LabEventKind::ElectionEnded {
                    winner: "n2".to_owned(),
                    round: 2,
                    votes: 3,
                    early: true,
                },
            ),
            event(21_000, 1, LabEventKind::EpochProposed { epoch: 2 }),
            event(22_510, 2, LabEventKind::EpochAcked { epoch: 2 }),
            event(26_740, 2, LabEventKind::LeaderElected { epoch: 2 }),
        ]
    }

    #[test]
    fn phases_add_up_to_the_total() {
        let (phases, notes, rounds, votes) = analyze(&kill(), &election_events());
        let parts = [phases.detect, phases.elect, phases.epoch, phases.sync];
        let sum: f64 = parts.into_iter().flatten().sum();
        assert!((sum - phases.no_leader.unwrap()).abs() < 1e-9);
        assert!((sum + phases.serve.unwrap() - phases.no_writes).abs() < 1e-9);
        assert!((phases.no_writes - 22.3).abs() < 1e-9, "{phases:?}");
        assert_eq!((rounds, votes), (1, 3));
        assert_eq!(
            notes.detect,
            "n1 first: leader closed the connection, 1 more within 0.4 ms"
        );
        assert_eq!(notes.elect, "1 round, 3 votes, n2 wins (zxid 0x100000009)");
        assert_eq!(notes.epoch, "1 → 2, ACKEPOCH from n1");
    }

    #[test]
    fn wire_and_feed_events_are_analyzed_separately() {
        let mut events = election_events();
        for event in &mut events {
            event.src = EventSource::Wire;
            event.t_us += 300;
        }
        events.extend(election_events());
        events.push(event(
            23_000,
            2,
            LabEventKind::Sync {
                to: "n1".to_owned(),
                mode: SyncMode::Diff,
                from_zxid: HexZxid(1),
                to_zxid: HexZxid(4),
                txns: Some(3),
                bytes: None,
                took_us: Some(9),
            },
        ));
        events.last_mut().unwrap().src = EventSource::Wire;
        let waterfall = Waterfall::of(&kill(), &events);
        assert_eq!(waterfall.source, Some(PhaseSource::Packets));
        let by_wire = waterfall.analysis;

        events.retain(|event| event.src == EventSource::Zkd);
        let without_packets = Waterfall::of(&kill(), &events);
        assert_eq!(without_packets.source, Some(PhaseSource::Feeds));
        let by_feed = without_packets.analysis;

        assert_eq!(waterfall.feed_phases, Some(by_feed.0));
        assert_eq!(by_wire.0.detect, Some(2.4));
        assert_eq!(by_feed.0.detect, Some(2.1));
        assert_eq!(by_wire.1.sync, "DIFF 3 txns to n1");
        assert_eq!(by_feed.1.sync, "");
        assert_eq!(leader_of_epoch(2, &events), Some(NodeId(2)));
        assert_eq!(leader_of_epoch(3, &events), None);
        assert_eq!(describe_sync(SyncMode::Diff, true, None), "empty DIFF");
        assert_eq!(
            describe_sync(SyncMode::Snap, false, Some((0, Some(1_201)))),
            "SNAP 2 kB"
        );
        assert_eq!(
            describe_sync(SyncMode::Trunc, false, Some((1, None))),
            "TRUNC, then 1 txn"
        );
    }

    #[test]
    fn only_total_is_reported_without_events() {
        let (phases, ..) = analyze(&kill(), &[]);
        assert_eq!(phases.detect, None);
        assert!((phases.no_writes - 22.3).abs() < 1e-9);
    }

    #[test]
    fn every_skipped_epoch_is_explained() {
        let mut events = election_events();
        events.push(event(20_000, 2, LabEventKind::EpochProposed { epoch: 2 }));
        events.push(event(
            21_000,
            1,
            LabEventKind::SteppedDown {
                role: Role::Leader,
                why: "no quorum of followers".to_owned(),
            },
        ));
        let attempts = explain_failed_epochs(1, 3, &events);
        assert_eq!(
            attempts,
            ["epoch 2: first reported by n1; the attempt failed: no quorum of followers"]
        );
        assert!(explain_failed_epochs(1, 2, &events).is_empty());
    }
}
