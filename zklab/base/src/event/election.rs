//! The record of one leader election, which every command and report shows.
//!
//! Invariant: a fact that the lab has not observed is `None`, and is described as unknown.

use crate::time_text::format_duration;
use serde::{Deserialize, Serialize};
use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;

use super::{HexZxid, LabEventKind};
use crate::id::NodeId;

/// Why a server won an election, and how the others caught up with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionRecord {
    /// The winner.
    pub leader: NodeId,
    /// The epoch that the winner established.
    pub epoch: i64,
    /// The epoch that was established before it.
    pub previous_epoch: Option<i64>,
    /// The epochs in between that a server proposed, each with its prospective leader.
    #[serde(default)]
    pub skipped_epochs: Vec<(i64, Option<NodeId>)>,
    /// What happened to the previous leader, or else the faults that were active at the start.
    #[serde(default)]
    pub fault: Option<String>,
    /// When a fault hit the previous leader, in microseconds since the start of the lab.
    #[serde(default)]
    pub fault_us: Option<u64>,
    /// The first candidate that entered the election after the previous leader failed.
    pub started_by: Option<NodeId>,
    /// That candidate's reason.
    pub reason: Option<String>,
    /// When that candidate entered the election, in microseconds since the start of the lab. A
    /// poll does not show that time.
    pub started_us: Option<u64>,
    /// The voters that took part, the winner first.
    pub candidates: Vec<Candidate>,
    /// The first value in which the winner beat the best other candidate.
    pub decided_by: Option<Criterion>,
    /// The voters that took no part, each with the reason.
    pub absent: Vec<(NodeId, String)>,
    /// The observers, which do not vote.
    #[serde(default)]
    pub observers: Vec<NodeId>,
    /// The part of the lab's configuration that hides the messages between servers.
    #[serde(default)]
    pub hidden_by: Option<String>,
    /// The first synchronization of each learner with the winner.
    pub catch_ups: Vec<CatchUp>,
    /// When the last reachable server had the winner's history and served clients.
    pub caught_up_us: Option<u64>,
}

/// A voter with the values that an election compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The voter.
    pub id: NodeId,
    /// The epoch of the last leader that it followed or was.
    pub epoch: Option<i64>,
    /// Its last zxid.
    pub zxid: Option<HexZxid>,
}

/// A value of a vote. An election compares them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Criterion {
    /// The epoch of the last leader that the candidate followed or was.
    Epoch,
    /// The candidate's last zxid.
    Zxid,
    /// The candidate's server id.
    Id,
}

/// One learner synchronization.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The learner.
    pub id: NodeId,
    /// DIFF, TRUNC or SNAP.
    pub mode: SyncMode,
    /// The learner's last zxid before the synchronization.
    pub from_zxid: HexZxid,
    /// The zxid in the DIFF, TRUNC or SNAP packet.
    pub to_zxid: HexZxid,
    /// Number of transactions that the learner received, apart from those in a snapshot.
    pub received: Option<u64>,
    /// Number of the learner's transactions that the leader did not have.
    pub discarded: Option<u64>,
}

/// Returns by how many transactions `newer` is ahead. Zxids show that only within one epoch.
pub fn count_between(older: HexZxid, newer: HexZxid) -> Option<u64> {
    let is_same_epoch = Zxid(older.0).epoch() == Zxid(newer.0).epoch();
    is_same_epoch.then(|| u64::try_from(newer.0 - older.0).unwrap_or(0))
}

/// Returns the last zxid up to `epoch` in the history that ends with `zxid`. Each epoch continues
/// the history that its leader had when it was elected.
fn end_of_epoch(epoch: i64, mut zxid: HexZxid, elections: &[ElectionRecord]) -> Option<HexZxid> {
    for election in elections.iter().rev() {
        if election.epoch > epoch && election.epoch == Zxid(zxid.0).epoch().0 {
            zxid = election.candidates.first()?.zxid?;
        }
    }
    Some(zxid)
}

fn format_txns(count: Option<u64>) -> String {
    match count {
        None => "an unknown number of transactions".to_owned(),
        Some(1) => "1 transaction".to_owned(),
        Some(count) => format!("{count} transactions"),
    }
}

impl CatchUp {
    /// Converts a `sync` event. `elections` show where the epochs of the leader's history ended.
    pub fn of_event(kind: &LabEventKind, elections: &[ElectionRecord]) -> Option<Self> {
        let &LabEventKind::Sync {
            ref to,
            mode,
            from_zxid,
            to_zxid,
            txns,
            ..
        } = kind
        else {
            return None;
        };

        let (received, discarded) = match mode {
            SyncMode::Diff => (txns.or(count_between(from_zxid, to_zxid)), Some(0)),
            SyncMode::Trunc => (txns, count_between(to_zxid, from_zxid)),
            SyncMode::Snap => {
                let end = end_of_epoch(Zxid(from_zxid.0).epoch().0, to_zxid, elections);
                let discarded = end.and_then(|end| count_between(end, from_zxid));
                (txns, discarded.or((from_zxid.0 == 0).then_some(0)))
            }
        };

        Some(Self {
            id: to.parse().ok()?,
            mode,
            from_zxid,
            to_zxid,
            received,
            discarded,
        })
    }

    /// Describes the synchronization, such as `DIFF: received 5 transactions`.
    pub fn describe(&self) -> String {
        let (to, received) = (self.to_zxid, format_txns(self.received));
        let discarded = format_txns(self.discarded);
        match (self.mode, self.received, self.discarded) {
            (SyncMode::Diff, Some(0), _) => "DIFF: no transaction was missing".to_owned(),
            (SyncMode::Diff, ..) => format!("DIFF: received {received}"),
            (SyncMode::Trunc, Some(0), _) => format!("TRUNC: discarded {discarded} after {to}"),
            (SyncMode::Trunc, ..) => {
                format!("TRUNC: discarded {discarded} after {to}, received {received}")
            }
            (SyncMode::Snap, _, Some(0)) => format!("SNAP: received the whole tree at {to}"),
            (SyncMode::Snap, ..) => {
                format!("SNAP: discarded {discarded}, received the whole tree at {to}")
            }
        }
    }
}

/// Epoch, last zxid and id, which an election compares in this order.
type Ballot = (i64, HexZxid, NodeId);

/// Says in which value a candidate was behind the winner.
fn describe_defeat((epoch, zxid, id): Ballot, (best_epoch, best_zxid, _): Ballot) -> String {
    match count_between(zxid, best_zxid) {
        _ if epoch < best_epoch && zxid > best_zxid => {
            format!("{id} had a newer zxid, but epoch {epoch}")
        }
        _ if epoch < best_epoch => format!("{id} had epoch {epoch}"),
        None => format!("{id} had {zxid}"),
        Some(0) => format!("{id} had the same epoch and zxid"),
        count => format!("{id} lacked {}", format_txns(count)),
    }
}

impl Candidate {
    fn ballot(&self) -> Option<Ballot> {
        Some((self.epoch?, self.zxid?, self.id))
    }

    /// Describes the values, such as `epoch 1, zxid 0x100000005`.
    pub fn describe(&self) -> String {
        match self.ballot() {
            Some((epoch, zxid, _)) => format!("epoch {epoch}, zxid {zxid}"),
            None => "epoch and zxid unknown".to_owned(),
        }
    }
}

impl ElectionRecord {
    /// Creates the record of an election without learners. `candidates` starts with the winner.
    pub fn new(leader: NodeId, epoch: i64, candidates: Vec<Candidate>) -> Self {
        let mut record = Self {
            leader,
            epoch,
            previous_epoch: None,
            skipped_epochs: Vec::new(),
            fault: None,
            fault_us: None,
            started_by: None,
            reason: None,
            started_us: None,
            candidates,
            decided_by: None,
            absent: Vec::new(),
            observers: Vec::new(),
            hidden_by: None,
            catch_ups: Vec::new(),
            caught_up_us: None,
        };
        record.decided_by = record.compare_best_two();
        record
    }

    fn compare_best_two(&self) -> Option<Criterion> {
        let ballots = self.candidates.iter().map(Candidate::ballot);
        let ballots: Vec<_> = ballots.collect::<Option<_>>()?;
        let (winner, others) = ballots.split_first()?;
        let second = others.iter().max().filter(|second| *second < winner)?;
        Some(match (winner.0 > second.0, winner.1 > second.1) {
            (true, _) => Criterion::Epoch,
            (false, true) => Criterion::Zxid,
            (false, false) => Criterion::Id,
        })
    }

    /// Records the last zxid of a candidate whose vote for itself was not observed.
    pub fn add_last_zxid(&mut self, id: NodeId, zxid: HexZxid) {
        for candidate in self.candidates.iter_mut().filter(|one| one.id == id) {
            candidate.zxid.get_or_insert(zxid);
        }
        self.decided_by = self.compare_best_two();
    }

    /// Records that a server is an observer, and so neither a candidate nor an absent voter.
    pub fn add_observer(&mut self, id: NodeId) {
        if !self.observers.contains(&id) {
            self.observers.push(id);
        }
        self.candidates.retain(|one| one.id != id);
        self.absent.retain(|(absent, _)| *absent != id);
        self.decided_by = self.compare_best_two();
    }

    /// Returns a learner's synchronization, if it was observed.
    pub fn catch_up_of(&self, id: NodeId) -> Option<&CatchUp> {
        self.catch_ups.iter().find(|one| one.id == id)
    }

    /// Says in one sentence why the winner won.
    pub fn explain(&self) -> String {
        let leader = self.leader;
        let best = self.candidates.first().and_then(Candidate::ballot);
        let others = || self.candidates.iter().skip(1).filter_map(Candidate::ballot);
        let (Some(criterion), Some(best), Some(second)) = (self.decided_by, best, others().max())
        else {
            let is_known = self
                .candidates
                .iter()
                .all(|candidate| candidate.ballot().is_some());
            return match others().max() {
                _ if !is_known => format!(
                    "{leader} won; the reason is unknown, because {}",
                    (self.hidden_by.as_deref()).unwrap_or("not all votes were observed")
                ),
                Some((.., other)) => format!("{leader} won: {other} did not vote for itself"),
                None => format!("{leader} won: it was the only candidate"),
            };
        };

        let (epoch, zxid, _) = best;
        let why = match criterion {
            Criterion::Epoch => format!("its epoch {epoch} was the newest"),
            Criterion::Zxid => format!("its zxid {zxid} was the newest"),
            Criterion::Id => "its id was the highest in a tie".to_owned(),
        };

        // The runner-up has the highest id among its equals, so their names precede its own.
        let mut equals = Vec::from_iter(others());
        equals.retain(|other| (other.0, other.1) == (epoch, zxid) && *other != second);
        equals.sort_unstable();
        let mut parts = Vec::from_iter(equals.iter().map(|(.., id)| id.to_string()));
        parts.push(describe_defeat(second, best));

        let mut losers = vec![parts.join(" ")];
        // Readers expect the highest id to win, so say why it did not.
        let favorite = others().max_by_key(|(.., id)| *id);
        let favorite = favorite.filter(|ballot| ballot.2 > leader && *ballot != second);
        losers.extend(favorite.map(|ballot| describe_defeat(ballot, best)));
        format!("{leader} won: {why} ({})", losers.join("; "))
    }

    /// Returns every server of the record with its values, or with why it took no part.
    pub fn servers(&self) -> Vec<(NodeId, String)> {
        let mut servers =
            Vec::from_iter(self.candidates.iter().map(|one| (one.id, one.describe())));
        servers.extend(
            self.absent
                .iter()
                .map(|(id, why)| (*id, format!("took no part ({why})"))),
        );
        for CatchUp { id, .. } in &self.catch_ups {
            if self.observers.contains(id) {
                servers.push((*id, "observer".to_owned()));
            } else if servers.iter().all(|(known, _)| known != id) {
                servers.push((*id, "joined later".to_owned()));
            }
        }
        servers
    }

    /// Returns the servers' values, and how they caught up. Equal servers share a line.
    pub fn describe_servers(&self) -> Vec<String> {
        let mut rows: Vec<(String, String)> = Vec::new();
        for (id, values) in self.servers() {
            let text = match self.catch_up_of(id) {
                _ if id == self.leader => format!("{values}; leads epoch {}", self.epoch),
                Some(CatchUp {
                    mode: SyncMode::Diff,
                    received: Some(0),
                    ..
                }) => format!("{values}; already up to date"),
                Some(catch_up) => format!("{values}; {}", catch_up.describe()),
                None if self.absent.iter().any(|(absent, _)| *absent == id) => values,
                None => format!("{values}; synchronization not observed"),
            };
            let is_known =
                |candidate: &Candidate| candidate.id == id && candidate.ballot().is_some();
            let text = if self.candidates.iter().any(is_known) {
                format!("had {text}")
            } else {
                text
            };

            match rows.iter_mut().find(|(_, other)| *other == text) {
                Some((names, _)) => *names += &format!(" {id}"),
                None => rows.push((id.to_string(), text)),
            }
        }
        Vec::from_iter(rows.iter().map(|(names, text)| format!("{names} {text}")))
    }

    /// Says what preceded the election: the fault, and the first server that reacted.
    pub fn describe_start(&self) -> String {
        let start = match (self.started_by, self.fault_us, self.started_us) {
            (Some(node), Some(hit), Some(started)) => {
                format!(
                    "{node} entered LOOKING {} later",
                    format_duration(started.saturating_sub(hit))
                )
            }
            (Some(node), None, _) => {
                let reason = self.reason.as_deref().unwrap_or("reason unknown");
                format!("started by {node} ({reason})")
            }
            _ => "the election's start was not observed".to_owned(),
        };
        match &self.fault {
            Some(fault) => format!("{fault}; {start}"),
            None => start,
        }
    }

    /// Says how the epoch changed.
    pub fn describe_course(&self) -> String {
        let mut text = match self.previous_epoch {
            Some(previous) => format!("epoch {previous} → {}", self.epoch),
            None => format!("epoch {}", self.epoch),
        };

        let mut skipped = Vec::new();
        for (epoch, leader) in &self.skipped_epochs {
            let leader = leader.map_or_else(|| "a server".to_owned(), |id| id.to_string());
            skipped.push(format!(
                "{leader} proposed epoch {epoch}, but was not seen to establish it"
            ));
        }
        let between = self
            .previous_epoch
            .map_or(0, |previous| self.epoch - previous - 1);
        match between - self.skipped_epochs.len() as i64 {
            ..=0 => {}
            1 => skipped.push("1 epoch in between was not observed".to_owned()),
            count => skipped.push(format!("{count} epochs in between were not observed")),
        }
        if !skipped.is_empty() {
            text += &format!(" ({})", skipped.join("; "));
        }
        text
    }

    /// Returns the whole record in reading order: the start, the winner, the servers and the epoch.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![self.describe_start(), self.explain()];
        lines.extend(self.describe_servers());
        lines.push(self.describe_course());
        lines
    }
}
