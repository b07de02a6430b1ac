//! The types of an account, which a run saves and every report reads.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use zkd_proto::event::SyncMode;
use zklab_base::event::election::{CatchUp, Criterion, ElectionRecord};
use zklab_base::event::{ClientWait, HexZxid, LostSession};
use zklab_base::id::NodeId;

use crate::costs::CostRow;

/// What happened in a lab during some period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Account {
    /// Version of the definitions, [`Self::VERSION`]. It is 0 if the outages were inferred from
    /// heartbeats.
    pub v: u32,
    /// Whether the waits of all clients were measured.
    pub has_waits: bool,
    /// The settings that differ from the defaults, if the events show them.
    pub settings: Option<Vec<String>>,
    /// The last election before the first incident.
    pub first_leader: Option<Election>,
    /// The incidents, in time order.
    pub incidents: Vec<Incident>,
    /// The last start or heal.
    pub healed_us: Option<u64>,
    /// When there was a quorum after `healed_us`, and all reachable servers had caught up.
    pub caught_up_us: Option<u64>,
    /// What each set of faults has cost, in time order.
    pub costs: Vec<CostRow>,
    /// The longest wait of each row of `costs`, server and name, in the order of their ends.
    pub waits: Vec<ClientWait>,
    /// Each server's longest wait of those that had not ended at the end of the period.
    pub pending_waits: Vec<ClientWait>,
    /// The names of the clients that have had a session, at any time since the start of the lab.
    pub clients: Vec<String>,
    /// The sessions that clients have lost, in time order.
    pub lost_sessions: Vec<LostSession>,
    /// Whether the lab's own clients wrote throughout the period, as they do in a run.
    pub has_workload: bool,
    /// The longest write pause.
    pub longest_write_pause_us: Option<Range<u64>>,
    /// Whether that pause had not ended at the end of the observation.
    pub is_write_pending: bool,
    /// The longest time in which a run had no writes although its faults permitted them, if the
    /// time to regain the quorum does not explain its length.
    pub unexplained_pause_us: Option<Range<u64>>,
    /// For a run: the time after the last heal until all servers had caught up and served requests.
    pub convergence_us: Option<u64>,
    /// The votes and the synchronizations of the period's last election.
    pub last_election: Option<ElectionRecord>,
    /// Those of the `notes` that say whose waits were not measured.
    pub unmeasured: Vec<String>,
    /// What the account lacks, as sentences.
    pub notes: Vec<String>,
    /// End of the period.
    pub end_us: u64,
}

/// Time from a fault or an unexpected event until no fault is left and all servers have caught up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Incident {
    /// Start of the incident.
    pub from_us: u64,
    /// End of the incident, unless it is still open.
    pub to_us: Option<u64>,
    /// The faults, starts and unexpected events, in time order.
    pub steps: Vec<IncidentStep>,
}

/// A fault, a start or an unexpected event, with what followed it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IncidentStep {
    /// Time of the step.
    pub at_us: u64,
    /// Description of the step, such as `kill leader (n3)`.
    pub what: String,
    /// Id of the step's fault, if it is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// The application whose exit the step is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exited_app: Option<String>,
    /// Whether the step is a server's exit that the lab did not cause.
    pub is_crash: bool,
    /// Whether the step is a fault that has not been healed.
    pub is_active: bool,
    /// When the fault was healed, unless a start healed it, which is a step of its own.
    pub healed_us: Option<u64>,
    /// When a start ended the fault or the crash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarted_us: Option<u64>,
    /// The outages that began with this step.
    pub outages: Vec<Outage>,
    /// The elections that ended those outages.
    pub elections: Vec<Election>,
    /// The catch-ups after this step, its heal or its outages.
    pub catch_ups: Vec<NodeCatchUp>,
    /// The attempts of learners to join their leader after this step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub joins: Vec<JoinAttempt>,
    /// The ephemeral znodes and the locks that lost their owner after this step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub owner_gaps: Vec<OwnerGap>,
}

/// Time from a step until a path that has lost its owner has the next one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OwnerGap {
    /// Path of the ephemeral znode or the lock.
    pub path: String,
    /// The owner that lost the path.
    pub previous: String,
    /// The next owner, if there is one.
    pub successor: Option<String>,
    /// From the start of the step until there was a next owner, or the observation ended.
    pub during_us: Range<u64>,
    /// The longest part of that time in which no running application was the owner.
    pub vacant_us: u64,
}

/// Time without quorum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outage {
    /// When the leader was last in contact with a running quorum.
    pub from_us: u64,
    /// When a server was first seen to leave its role during the outage.
    pub noticed_us: Option<u64>,
    /// The last start or heal during the outage.
    pub healed_us: Option<u64>,
    /// When a leader served again, if one has.
    pub to_us: Option<u64>,
    /// The warning that the servers logged most often during a long outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<QuotedWarning>,
}

/// A warning from the server logs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QuotedWarning {
    /// The servers that logged the warning.
    pub nodes: Vec<NodeId>,
    /// The message.
    pub text: String,
}

/// A new epoch with its leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Election {
    /// When the epoch was established.
    pub at_us: u64,
    /// The epoch.
    pub epoch: i64,
    /// The leader, unless it failed before it was observed.
    pub leader: Option<NodeId>,
    /// Why the leader won, if all votes were observed.
    pub decided_by: Option<Criterion>,
    /// The previous leader, if it transferred its leadership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transferred_by: Option<NodeId>,
    /// What the leader lacked of the ensemble's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_history: Option<LostHistory>,
}

/// Evidence that a new leader started below a committed zxid.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LostHistory {
    /// The newest zxid that the ensemble was seen to have committed before the election.
    pub committed: HexZxid,
    /// The leader's last zxid, if its vote was observed.
    pub leader_zxid: Option<HexZxid>,
}

/// One server's way to the leader's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCatchUp {
    /// The server.
    pub node: NodeId,
    /// The event from which the time counts.
    pub after: CatchUpCause,
    /// Time of that event.
    pub from_us: u64,
    /// When the server had caught up, or was interrupted. `None` while it lags.
    pub to_us: Option<u64>,
    /// Whether another fault ended the catch-up before it was complete.
    pub is_interrupted: bool,
    /// Whether the server had to join the leader again.
    pub has_rejoined: bool,
    /// The learner synchronization, if one was observed.
    pub sync: Option<CatchUp>,
    /// Size of the snapshot, if the packets showed it.
    pub snapshot_bytes: Option<u64>,
    /// Number of transactions that a serving server lacked when it was first polled.
    pub lacked: Option<u64>,
}

/// Event after which a server has to catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CatchUpCause {
    /// A leader has a quorum again.
    Quorum,
    /// The server was started.
    Start,
    /// A fault was healed.
    Heal,
    /// The server stopped serving, although no fault kept it from the leader.
    Dropout,
}

/// One attempt of a learner to join its leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinAttempt {
    /// The learner.
    pub node: NodeId,
    /// When the learner had chosen its leader.
    pub from_us: u64,
    /// End of the attempt, unless it has not ended.
    pub to_us: Option<u64>,
    /// How the attempt has ended.
    pub outcome: JoinOutcome,
    /// The kind of synchronization, if one was seen to begin.
    pub mode: Option<SyncMode>,
    /// The learner's `initLimit`, if it is known.
    pub init_limit_us: Option<u64>,
}

/// Result of a [`JoinAttempt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinOutcome {
    /// The attempt has not ended.
    Pending,
    /// The learner serves.
    Joined,
    /// The learner has given up, with its reason.
    Abandoned(String),
    /// The learner's process has ended.
    Interrupted,
}

impl JoinAttempt {
    /// Returns the duration. An attempt that has not ended lasts until `end_us`.
    pub fn length_us(&self, end_us: u64) -> u64 {
        self.to_us.unwrap_or(end_us).saturating_sub(self.from_us)
    }
}

impl Outage {
    /// Returns the time of the outage. One that has not ended lasts until `end_us`.
    pub fn during(&self, end_us: u64) -> Range<u64> {
        self.from_us..self.to_us.unwrap_or(end_us).max(self.from_us)
    }

    /// Returns the time from the loss of the quorum, or from the last start or heal after that,
    /// until the end of the outage.
    pub fn regain_us(&self, end_us: u64) -> u64 {
        let from_us = self.healed_us.unwrap_or(self.from_us);
        self.during(end_us).end.saturating_sub(from_us)
    }
}

impl NodeCatchUp {
    /// Returns the duration. A catch-up that has not ended lasts until `end_us`.
    pub fn length_us(&self, end_us: u64) -> u64 {
        self.to_us.unwrap_or(end_us).saturating_sub(self.from_us)
    }
}

/// Returns the length of a period.
pub fn length_us(period: &Range<u64>) -> u64 {
    period.end.saturating_sub(period.start)
}

/// Returns true if two times differ by less than 0.1 s, the unit in which the account prints them.
pub fn are_simultaneous(one_us: u64, other_us: u64) -> bool {
    one_us.abs_diff(other_us) < 100_000
}

impl Account {
    /// Version of the current definitions.
    pub const VERSION: u32 = 2;

    /// Returns the time from the last heal until the servers had converged, or else to the end.
    #[must_use]
    pub fn convergence_period(&self) -> Option<Range<u64>> {
        let healed_us = self.healed_us?;
        Some(healed_us..self.convergence_us.map_or(self.end_us, |us| healed_us + us))
    }

    /// Returns the longest wait of any client, whether or not it has ended.
    pub fn longest_wait(&self) -> Option<&ClientWait> {
        let waits = self.waits.iter().chain(&self.pending_waits);
        waits.max_by_key(|wait| wait.length_us())
    }

    /// Returns true if a client may have waited longer than [`Self::longest_wait`].
    pub fn is_wait_lower_bound(&self) -> bool {
        !self.has_waits || self.waits.iter().any(|wait| wait.is_lower_bound)
    }

    /// Returns the steps of all incidents, in time order.
    pub fn steps(&self) -> impl DoubleEndedIterator<Item = &IncidentStep> {
        self.incidents.iter().flat_map(|incident| &incident.steps)
    }

    /// Sets the `initLimit` of each attempt to join. `limit_us_of` returns that of a server at a time.
    pub fn set_init_limits(&mut self, limit_us_of: impl Fn(NodeId, u64) -> Option<u64>) {
        let steps = (self.incidents.iter_mut()).flat_map(|incident| &mut incident.steps);
        for attempt in steps.flat_map(|step| &mut step.joins) {
            attempt.init_limit_us = limit_us_of(attempt.node, attempt.from_us);
        }
    }

    /// Returns the outages of all incidents.
    pub fn outages(&self) -> impl Iterator<Item = &Outage> {
        self.steps().flat_map(|step| &step.outages)
    }

    /// Returns the catch-ups of all incidents.
    pub fn catch_ups(&self) -> impl Iterator<Item = &NodeCatchUp> {
        self.steps().flat_map(|step| &step.catch_ups)
    }

    /// Returns the elections after that of [`Self::first_leader`], in time order.
    pub fn elections(&self) -> Vec<&Election> {
        let mut elections = Vec::from_iter(self.steps().flat_map(|step| &step.elections));
        elections.sort_by_key(|election| (election.at_us, election.epoch));
        elections
    }

    /// Returns the longest [`Outage::regain_us`] or the length of
    /// [`Self::unexplained_pause_us`], or `None` if the quorum is still missing.
    pub fn longest_quorum_regain_us(&self) -> Option<u64> {
        let mut longest_us = self.unexplained_pause_us.as_ref().map_or(0, length_us);
        for outage in self.outages() {
            longest_us = longest_us.max(outage.regain_us(outage.to_us?));
        }
        Some(longest_us)
    }
}
