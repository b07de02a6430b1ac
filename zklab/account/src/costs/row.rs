//! One row of the table of costs, as a run saves it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use zklab_base::event::ClientWait;
use zklab_base::id::NodeId;

use crate::model::Election;
use crate::text::format_count;

/// What happened during the periods of exactly one set of faults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CostRow {
    /// Time of the last fault. For the empty set, the start of the longest outage or wait.
    pub at_us: u64,
    /// The faults, in the order of their injection.
    pub faults: Vec<RowFault>,
    /// The elections, in time order.
    pub elections: Vec<EpochChange>,
    /// Total length of the outages, if there was one.
    pub no_quorum_us: Option<u64>,
    /// Whether one of the outages has not ended.
    pub is_quorum_missing: bool,
    /// The longest wait of the clients of each name, the longest first.
    pub waits: Vec<RowWait>,
    /// Whether the lab could time no client, so that the lack of a wait says nothing.
    #[serde(default)]
    pub are_waits_unknown: bool,
    /// Number of lost sessions, by the clients' name.
    pub lost_sessions: BTreeMap<String, usize>,
    /// Lost history, the applications' exits and takeovers, and slow catch-ups.
    pub remarks: Vec<CostRemark>,
}

/// A fault or an unexpected event in a [`CostRow`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowFault {
    /// Description of the fault, such as `kill leader (n3)`.
    pub what: String,
    /// The description without the servers that the command has selected.
    pub action: String,
    /// Time of the injection.
    pub from_us: u64,
    /// When the fault had been healed and the servers had recovered, unless they have not.
    pub to_us: Option<u64>,
    /// Whether the fault has not been healed.
    pub is_active: bool,
    /// Whether this is a server's exit that the lab did not cause.
    pub is_crash: bool,
}

/// An election in a [`CostRow`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EpochChange {
    /// The previous epoch, if it was observed.
    pub from: Option<i64>,
    /// The new epoch.
    pub to: i64,
    /// The new leader, unless it failed before it was observed.
    pub leader: Option<NodeId>,
}

/// A wait in a [`CostRow`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowWait {
    /// The wait. It is a lower bound if any wait of its name in the row is.
    #[serde(flatten)]
    pub wait: ClientWait,
    /// Whether the wait has not ended.
    pub is_pending: bool,
}

/// A sentence below a [`CostRow`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CostRemark {
    /// The subject.
    pub kind: RemarkKind,
    /// Duration of the subject, or 0 if it has none.
    pub length_us: u64,
    /// The sentence.
    pub text: String,
}

/// Subject of a [`CostRemark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemarkKind {
    /// A new leader lacked committed transactions.
    LostHistory,
    /// An application has exited.
    Exit,
    /// A path has lost its owner.
    Takeover,
    /// A server's catch-up was slow, or has not ended.
    CatchUp,
}

impl RowFault {
    /// Returns true if the fault's period has a moment in common with another.
    pub fn overlaps(&self, period: &Range<u64>) -> bool {
        self.from_us <= period.end && self.to_us.is_none_or(|us| us >= period.start)
    }
}

impl CostRow {
    pub(super) fn add_election(&mut self, election: &Election, previous_epoch: Option<i64>) {
        self.elections.push(EpochChange {
            from: previous_epoch,
            to: election.epoch,
            leader: election.leader,
        });

        if election.lost_history.is_some() {
            self.remarks.push(CostRemark {
                kind: RemarkKind::LostHistory,
                length_us: 0,
                text: election.describe(""),
            });
        }
    }

    pub(super) fn add_wait(&mut self, wait: &ClientWait, is_pending: bool) {
        let wait = wait.clone();
        add_longest(&mut self.waits, RowWait { wait, is_pending });
    }

    /// Returns the longer of the time without quorum and the longest wait.
    pub fn longest_us(&self) -> u64 {
        let wait_us = self.waits.first().map(|longest| longest.wait.length_us());
        wait_us.max(self.no_quorum_us).unwrap_or(0)
    }

    /// Returns a key that orders rows by their harm: lost history or a crash, lost sessions, and time.
    pub(super) fn harm(&self) -> (bool, bool, u64) {
        let mut remarks = self.remarks.iter();
        let has_lost_history = remarks.any(|remark| remark.kind == RemarkKind::LostHistory);
        let has_crash = self.faults.last().is_some_and(|fault| fault.is_crash);
        let has_lost_sessions = !self.lost_sessions.is_empty();
        (
            has_lost_history || has_crash,
            has_lost_sessions,
            self.longest_us(),
        )
    }
}

/// Adds a wait to a list that has the longest of each name, the longest first.
pub(super) fn add_longest(waits: &mut Vec<RowWait>, added: RowWait) {
    let client = &added.wait.client;
    match waits.iter_mut().find(|known| known.wait.client == *client) {
        Some(known) => {
            let is_lower_bound = known.wait.is_lower_bound || added.wait.is_lower_bound;
            if added.wait.length_us() > known.wait.length_us() {
                *known = added;
            }
            known.wait.is_lower_bound = is_lower_bound;
        }
        None => waits.push(added),
    }
    waits.sort_by_key(|known| Reverse(known.wait.length_us()));
}

/// Describes lost sessions, such as `3 sessions lost: java 2, python3 1`, if there are any.
pub(crate) fn describe_lost_sessions(counts: &BTreeMap<String, usize>) -> Option<String> {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(**count));

    let total: usize = counts.iter().map(|(_, count)| **count).sum();
    let parts = Vec::from_iter(counts.iter().map(|(name, count)| format!("{name} {count}")));
    let sessions = format_count(total as u64, "session");
    (total > 0).then(|| format!("{sessions} lost: {}", parts.join(", ")))
}
