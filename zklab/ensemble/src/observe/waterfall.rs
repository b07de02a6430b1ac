//! The report of `zklab kill-leader`, with the phases that `zklab_account` computes.

use serde::{Deserialize, Serialize};
use zklab_account::views::waterfall::{PhaseNotes, PhaseSource, Phases};
use zklab_base::event::HexZxid;
use zklab_base::event::election::ElectionRecord;
use zklab_base::id::NodeId;

use crate::load::writers::{ClientImpact, WriterStats};

/// Result of comparing a failover with its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum BudgetVerdict {
    /// The failover met its budget.
    Pass,
    /// A host stall may explain why it did not.
    Inconclusive,
    /// The failover took longer than its budget.
    #[serde(rename = "over budget")]
    #[strum(serialize = "over budget")]
    Exceeded,
}

/// Report of one leader failure and the re-election that followed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reelection {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command, always `kill-leader`.
    pub cmd: String,
    /// The old leader.
    pub victim: NodeId,
    /// Signal sent to the old leader, without the `SIG` prefix.
    pub signal: String,
    /// Failure mode. `process` means that the host and its links stayed up.
    #[serde(rename = "as")]
    pub failure_mode: String,
    /// Wall-clock time of the failure, such as `12:00:04.118`.
    pub at: String,
    /// Epoch of the old leader.
    pub old_epoch: i64,
    /// Epoch of the new leader.
    pub new_epoch: i64,
    /// The new leader.
    pub new_leader: NodeId,
    /// Durations of the phases.
    pub ms: Phases,
    /// Source of the events behind `ms`: `wire`, or `zkd` for the servers' event feeds. `None` if
    /// neither had enough events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms_from: Option<PhaseSource>,
    /// Durations according to the servers' event feeds, if they have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed_ms: Option<Phases>,
    /// Time from the kill until every surviving server was synchronized with the new leader and
    /// serving. `None` if one of them was not in time.
    pub converged_ms: Option<f64>,
    /// The surviving servers that did not join the new leader in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_converged: Vec<NodeId>,
    /// The servers that did not serve before the kill, and were therefore not waited for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<NodeId>,
    /// Number of election rounds.
    pub rounds: u64,
    /// Number of notifications that the winner received.
    pub votes: u64,
    /// Zxid of the first acknowledged write in the new epoch.
    pub first_write_zxid: HexZxid,
    /// Counters of the continuous writers.
    pub clients: WriterStats,
    /// Effect of the failure on the clients.
    pub client_impact: ClientImpact,
    /// Longest host stall during the re-election.
    pub host_stall_max_ms: f64,
    /// Human-readable details of each phase.
    pub notes: PhaseNotes,
    /// Why the new leader won, and how the others caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub election: Option<Box<ElectionRecord>>,
    /// Explanation of each skipped epoch, if the epoch increased by more than 1.
    pub failed_attempts: Vec<String>,
    /// Whether the failover met its budget.
    pub verdict: BudgetVerdict,
}
