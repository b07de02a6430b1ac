//! `facts.json`: what a run observed, apart from its history, events, schedule and samples.
//!
//! No observation depends on a limit, so the verdict can be computed again with other limits. An
//! absent value means that the lab did not observe it. Times are in microseconds on the event
//! timeline.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_ensemble::fault::takeover::Takeover;
use zklab_ensemble::load::LoadSummary;
use zklab_ensemble::load::session_log::SessionLog;
use zklab_ensemble::node::EffectiveConfig;
use zklab_ensemble::observe::imported_znodes::ImportComparison;
use zklab_ensemble::observe::stall::LostTime;
use zklab_ensemble::observe::txn_trace::ServerProgress;
use zklab_ensemble::supervisor::lab_facts::LabFacts;

use super::record::{CheckResult, ProgramResult};

/// Name of the file in the run directory.
pub(crate) const FILE: &str = "facts.json";

/// Contents of `facts.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RunFacts {
    /// Version of this format, 1.
    pub(crate) v: u32,
    /// The text of `scenario.toml` as the run saved it. Empty in release 0.7.
    #[serde(default)]
    pub(crate) scenario: String,
    pub(crate) setup: RunSetup,
    /// The servers' programs and settings, and the links' settings. Empty on Kubernetes.
    pub(crate) lab: LabFacts,
    /// When the steps started.
    pub(crate) begin_us: u64,
    /// When these facts were collected.
    pub(crate) end_us: u64,
    /// What ended the run early, so that it has no final state.
    pub(crate) cut_short_by: Option<EarlyEnd>,
    pub(crate) steps: StepFacts,
    pub(crate) workload: WorkloadFacts,
    /// The sessions of the monitors and the canaries.
    pub(crate) sessions: SessionLog,
    pub(crate) convergence: Convergence,
    /// Whether a wait for the release of an abandoned lock timed out.
    #[serde(default)]
    pub(crate) has_release_timed_out: bool,
    /// The last probe that was sent to the servers.
    #[serde(default)]
    pub(crate) last_probe: Option<ProbeKind>,
    /// Whether the series of requests had to log in, so that it could not check ACLs.
    #[serde(default)]
    pub(crate) has_probe_logged_in: bool,
    /// Why `last_probe` is missing although probes may have been sent. Set only by `upgrade`.
    #[serde(skip)]
    pub(crate) why_probes_are_unknown: String,
    /// The last attempt of each probe that did not succeed.
    pub(crate) failed_probes: Vec<ProbeFailure>,
    pub(crate) data: DataFacts,
    pub(crate) owners: OwnerFacts,
    pub(crate) host: HostFacts,
    /// The ways in which the run differed from its scenario, as sentences.
    pub(crate) notes: Vec<String>,
}

/// What was running, and what else could act on the servers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RunSetup {
    pub(crate) place: LabPlace,
    /// The nodes at the start, in the order of the history's addresses.
    pub(crate) nodes: Vec<NodeId>,
    /// The scenario's `tickTime`.
    pub(crate) tick_us: u64,
    /// Whether the command line selected Apache ZooKeeper for any node.
    pub(crate) selects_apache: bool,
    /// Number of the workload's clients.
    pub(crate) clients: u32,
    /// The workload's operations per second.
    pub(crate) rate: u32,
    /// The session timeout that the workload requested.
    pub(crate) session_timeout_us: u64,
    /// The session timeouts that the canaries requested.
    pub(crate) canary_timeouts_us: Vec<u64>,
    pub(crate) has_burst: bool,
    pub(crate) has_writers: bool,
    pub(crate) has_holders: bool,
    /// What kept the writers from running.
    #[serde(default)]
    pub(crate) writer_obstacle: Option<WriterObstacle>,
    /// The setting that left no room for the lock holders.
    #[serde(default)]
    pub(crate) holder_obstacle: Option<String>,
    /// Whether the run left out the probes and the waits of the `availability` check.
    pub(crate) skips_availability: bool,
    /// Whether the scenario uses the client relay, which can end the workload's sessions.
    pub(crate) has_relay: bool,
    /// Whether a request fault is meant for the workload.
    #[serde(default)]
    pub(crate) has_workload_faults: bool,
    pub(crate) has_applications: bool,
    /// Whether a step ran a command of the user.
    pub(crate) has_step_commands: bool,
    /// Whether the run was one of `zklab test`.
    pub(crate) has_test_command: bool,
    /// What `zklab test` demanded of the application's traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) test_policy: Option<TestPolicy>,
    /// Whether the case started its lab from imported data.
    #[serde(default)]
    pub(crate) has_imported_data: bool,
}

/// The options of `zklab test` that affect its verdict.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct TestPolicy {
    /// Whether a traffic warning, or a fault that did not reach the application, prevents a pass.
    pub is_strict: bool,
    /// Whether the run was meant to have faults.
    pub expects_faults: bool,
    /// Whether the command is only the workload of a service.
    pub is_service: bool,
}

/// Reason why a run has no writers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum WriterObstacle {
    /// The workload does not write, so the ensemble is meant to stay idle.
    ReadOnlyMix,
    /// The scenario limits only the latency, which the writers could raise.
    LatencyLimit,
    /// A running lab's addresses lead to its relay, where they would use up the workload's faults.
    SharedRelay,
    /// With this setting, a server could reject them.
    Setting(String),
}

/// The kind of lab on which a case ran.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LabPlace {
    /// A lab that the case started.
    #[default]
    Own,
    /// A lab that was already running.
    Existing {
        had_faults: bool,
        /// The nodes that did not serve or were partitioned before the run.
        impaired: Vec<NodeId>,
    },
    /// The pods of a StatefulSet.
    Kubernetes {
        /// Whether a quorum had to wait for pods to start.
        awaited_pods: bool,
    },
}

/// Cause of a run's early end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum EarlyEnd {
    Interrupt,
    /// The time limit of `--for`.
    Deadline,
}

/// The results of the steps and of the user's programs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StepFacts {
    /// Id and reason of each required step that failed.
    pub(crate) failed: Vec<(String, String)>,
    /// Ids of the steps that failed for a reason that has nothing to do with timing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rejected: Vec<String>,
    /// Descriptions of the required faults that had no effect.
    pub(crate) without_effect: Vec<String>,
    /// Number of attempts of optional steps that had no effect.
    pub(crate) optional_without_effect: usize,
    /// Result of each user program, and whether it is required to succeed.
    pub(crate) programs: Vec<(ProgramResult, bool)>,
}

/// What the workload reported besides its history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WorkloadFacts {
    /// When the clients were stopped, if they had started.
    pub(crate) stop_us: Option<u64>,
    /// The statistics, or the error that ended the workload.
    pub(crate) result: Option<Result<LoadSummary, String>>,
    /// The first response that was invalid in any state.
    pub(crate) malformed_response: Option<String>,
    /// The waits of the canaries' writes, each with whether an acknowledgement ended it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) canary_waits_us: Option<Vec<(Range<u64>, bool)>>,
    /// The canaries' longest gap, in place of their waits. Set only by `upgrade`.
    #[serde(skip)]
    pub(crate) canary_gap_us: Option<u64>,
    /// A time in which a write counts as waiting, although none may have. Set only by `upgrade`.
    #[serde(skip)]
    pub(crate) assumed_wait_us: Option<Range<u64>>,
}

/// Result of the convergence phase.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Convergence {
    /// When the phase started.
    pub(crate) begin_us: Option<u64>,
    /// Time for which the run waited after its final heal until all nodes served and had caught up.
    pub(crate) time_to_converge_us: Option<u64>,
    /// The part of that time up to the last status or probe that showed a node not to be ready.
    #[serde(default)]
    pub(crate) unconverged_us: Option<u64>,
    /// The waits of the scenario's final steps, in order.
    pub(crate) waits: Vec<FinalWait>,
    /// Result of the last comparison of the data trees.
    pub(crate) trees: TreeComparison,
    /// Whether all faults were healed, and not only those of the core nodes.
    pub(crate) is_fully_healed: bool,
    /// The nodes that were healed first, if the others kept their faults.
    pub(crate) nodes_healed_first: Option<Vec<NodeId>>,
    /// When the servers were restarted to reload their data.
    pub(crate) reload_us: Option<u64>,
}

/// The wait of a final step that has a time limit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FinalWait {
    /// Name of the step, such as `all serve`.
    pub(crate) what: String,
    pub(crate) end: WaitEnd,
}

/// The way in which a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum WaitEnd {
    /// The condition held after this time.
    Reached(u64),
    /// The condition did not hold within this time.
    TimedOut(u64),
    /// The data trees differed, or could not be compared.
    TreesNotEqual,
}

/// Result of comparing the servers' data trees.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TreeComparison {
    /// The servers never all served at the same zxid.
    #[default]
    Unknown,
    /// A tree could not be read, with this error.
    Unreadable(String),
    /// The trees of this many nodes are equal at this zxid.
    Equal(HexZxid, usize),
    /// The trees differ at this zxid. Holds each node's digest and the first differing znodes.
    Different(HexZxid, Vec<String>, Vec<Value>),
}

/// The requests that a probe sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProbeKind {
    /// One request of each kind, none of which changes data.
    EachRequest,
    /// A series whose responses are compared with a model. It leaves znodes behind.
    Semantics,
}

/// Request of a probe that did not get its correct response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProbeFailure {
    pub(crate) node: NodeId,
    /// The time of all attempts.
    pub(crate) during: Range<u64>,
    /// Description of the request.
    pub(crate) request: String,
    pub(crate) response: ProbeResponse,
    /// Description of the error.
    pub(crate) error: String,
}

/// What a failed probe received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProbeResponse {
    /// A response that contradicts the earlier ones.
    Wrong,
    /// This error code.
    Error(i32),
    /// Nothing, or the loss of the connection or the session.
    None,
}

/// What the lab read from the servers' data and files, most of which a run directory does not keep.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DataFacts {
    /// The first difference between the data trees.
    pub(crate) different_trees: Option<TreeComparison>,
    /// Result of comparing the imported znodes with those of the servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) import: Option<ImportComparison>,
    /// Result of comparing the transaction logs.
    pub(crate) logs: Option<CheckResult>,
    /// Each zkd server's first report that its data is not intact.
    pub(crate) damage_reports: BTreeMap<NodeId, String>,
    /// Whether a server that started during the run had a snapshot with transactions. `None` if the
    /// servers' files are out of reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) has_started_from_snapshot: Option<bool>,
    /// What each server had acknowledged when it exited, if the lab decoded the packets.
    pub(crate) progress_at_exits: Vec<ServerProgress>,
}

/// The owners of the paths that the scenario named, by pattern.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct OwnerFacts {
    pub(crate) takeovers: BTreeMap<String, Vec<Takeover>>,
    /// The longest time without an owner, or why there is none.
    pub(crate) longest_gaps_us: BTreeMap<String, Result<u64, String>>,
}

/// The time and the resources that the host withheld.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HostFacts {
    /// The stalls of the process that ran the clients.
    pub(crate) stalls: LostTime,
    /// For each sample, its time and how long a server thread waited for a CPU since the last one.
    pub(crate) cpu_waits_us: Vec<(u64, u64)>,
    /// Description of the resource that the host ran out of.
    pub(crate) exhaustion: Option<String>,
    /// Why the run could not remove what it had created.
    pub(crate) cleanup_error: Option<String>,
}

impl RunFacts {
    /// Returns the recorded settings of the server processes.
    pub(crate) fn configs(&self) -> impl Iterator<Item = &EffectiveConfig> {
        self.lab
            .starts
            .iter()
            .filter_map(|start| start.config.as_ref())
    }

    /// Returns true if any node ran Apache ZooKeeper at any time.
    pub(crate) fn has_apache(&self) -> bool {
        self.setup.selects_apache || self.lab.starts.iter().any(|start| start.is_apache)
    }

    /// Returns the workload's statistics, if it finished.
    pub(crate) fn load_summary(&self) -> Option<&LoadSummary> {
        self.workload.result.as_ref()?.as_ref().ok()
    }
}

impl RunSetup {
    /// Returns true if a command of the user ran, which can do anything to the servers.
    pub(crate) fn runs_commands(&self) -> bool {
        self.has_test_command || self.has_step_commands
    }

    /// Returns true if nothing but the steps acted on the servers, so that the lab may create and
    /// judge sessions and znodes of its own.
    pub(crate) fn has_exclusive_lab(&self) -> bool {
        self.place == LabPlace::Own && !self.runs_commands()
    }

    /// Returns true if the servers also had no clients but the lab's own.
    pub(crate) fn has_only_workload(&self) -> bool {
        self.has_exclusive_lab() && !self.has_applications
    }

    /// Returns the nodes that were faulty before the run.
    pub(crate) fn impaired_nodes(&self) -> &[NodeId] {
        match &self.place {
            LabPlace::Existing { impaired, .. } => impaired,
            _ => &[],
        }
    }
}

impl Convergence {
    /// Returns true if some node did not serve although all faults were healed.
    pub(crate) fn is_unrecovered(&self) -> bool {
        self.is_fully_healed && self.time_to_converge_us.is_none()
    }

    /// Returns the nodes that have been healed so far, or `None` for all.
    pub(crate) fn healed_nodes(&self) -> Option<&[NodeId]> {
        self.nodes_healed_first
            .as_deref()
            .filter(|_| !self.is_fully_healed)
    }
}
