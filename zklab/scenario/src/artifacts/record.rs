//! The records that a run writes: `run.json`, and the lines of `schedule.ndjson`
//! and `samples.ndjson`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zklab_account::Account;
use zklab_base::error::Exit;
use zklab_base::event::{HexZxid, Role};
use zklab_base::id::NodeId;
use zklab_check::Rule;
use zklab_ensemble::supervisor::protocol::HexSeed;

use super::applications::ApplicationRecord;
use super::checksums::FileChecksum;
use super::omission::Omission;
use super::recovery::Recovery;
use super::source::RunSource;
use crate::spec::action::WrittenAction;
use crate::spec::expect::{APPLICATION_PREFIX, ExpectationResult};
use crate::spec::{checks, matrix};

/// Result of a case.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    strum::Display,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Verdict {
    /// All checks passed and all expectations were met.
    Pass,
    /// A checker found a violation of a guarantee.
    Bug,
    /// No guarantee was violated, but an expectation was missed.
    Missed,
    /// No conclusion is possible: a step had no effect, a check could not run, or the host was
    /// stalled or overloaded.
    Inconclusive,
    /// The lab could not be started or never formed a quorum, or the host ran out of a resource.
    Environment,
    /// A server exited unexpectedly.
    Died,
    /// A user program failed, although the ensemble violated no guarantee.
    Failed,
    /// The run has not reached a verdict.
    #[default]
    Interrupted,
}

impl Verdict {
    /// Returns true if an expectation was missed. A required user program also counts as one.
    #[must_use]
    pub fn is_miss(self) -> bool {
        matches!(self, Self::Missed | Self::Failed)
    }

    /// Returns true for a verdict against the servers or the user's programs.
    #[must_use]
    pub fn is_failure(self) -> bool {
        self.is_miss() || matches!(self, Self::Bug | Self::Died)
    }

    /// Returns the exit status for this verdict.
    #[must_use]
    pub fn exit(self) -> Exit {
        match self {
            Self::Pass => Exit::Ok,
            Self::Bug => Exit::Bug,
            Self::Missed => Exit::Missed,
            Self::Inconclusive => Exit::Inconclusive,
            Self::Environment => Exit::Environment,
            Self::Died => Exit::NodeDied,
            Self::Failed => Exit::Program,
            Self::Interrupted => Exit::Interrupted,
        }
    }

    /// Returns the precedence among several verdicts; the highest determines the exit status. By
    /// exit code: 1 > 6 > 7 > 3 > 5 > 4 > 0.
    #[must_use]
    pub fn exit_precedence(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Inconclusive => 1,
            Self::Environment => 2,
            Self::Missed => 3,
            Self::Failed => 4,
            Self::Died => 5,
            Self::Bug => 6,
            Self::Interrupted => 7,
        }
    }
}

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckResult {
    /// Name of the rule.
    pub rule: String,
    /// Whether the check ran, and what it found.
    #[serde(rename = "verdict")]
    pub status: CheckStatus,
    /// Number of instances that were checked.
    pub count: u64,
    /// How long the checker took, in milliseconds.
    pub ms: f64,
    /// Description of the violation, or the reason for skipping the check.
    pub message: String,
    /// The history lines that demonstrate the violation.
    pub witness: Vec<Value>,
    /// Lines that show the expected and the received result, and the znode's earlier writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub explanation: Vec<String>,
}

/// Reason for skipping the `logs` check on an existing lab, where the check does not apply.
pub(crate) const EXISTING_LAB_SKIP_REASON: &str = "the lab keeps running";
/// Reason for skipping the `logs` check on a cluster, where the check does not apply.
pub(crate) const LOGS_STAY_IN_CLUSTER: &str = "the transaction logs stay in the pods' volumes";
/// Reason for skipping a rule of the history that applies to none of its operations.
pub(crate) const NO_CASES: &str = "the history has no case for it";
/// The `net` value of a run on a cluster.
pub const KUBERNETES_NETWORK: &str = "kubernetes";

/// Outcome of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum CheckStatus {
    /// The check found no violation.
    Pass,
    /// The check found a violation.
    Fail,
    /// The check did not run. An unknown value in a saved run counts as this one.
    #[serde(other)]
    Skipped,
}

impl CheckStatus {
    /// Returns the status of a check that was performed.
    pub(crate) fn pass_if(has_passed: bool) -> Self {
        if has_passed { Self::Pass } else { Self::Fail }
    }
}

impl CheckResult {
    /// Returns the result of a check that did not run.
    pub(crate) fn skipped(rule: &str, why: &str) -> Self {
        Self {
            rule: rule.to_owned(),
            status: CheckStatus::Skipped,
            count: 0,
            ms: 0.0,
            message: why.to_owned(),
            witness: Vec::new(),
            explanation: Vec::new(),
        }
    }

    /// Returns the result of a check that examined `count` cases.
    pub(crate) fn performed(rule: &str, count: usize, violation: Option<String>) -> Self {
        Self {
            status: CheckStatus::pass_if(violation.is_none()),
            count: count as u64,
            ..Self::skipped(rule, &violation.unwrap_or_default())
        }
    }

    /// Returns true if the check found a violation.
    pub fn has_failed(&self) -> bool {
        self.status == CheckStatus::Fail
    }

    /// Returns true if the check applies to the run but could not be performed. This is for results
    /// without an [`Omission`]: those that a runner or an earlier release has saved.
    pub fn is_incomplete(&self) -> bool {
        let applies = ![EXISTING_LAB_SKIP_REASON, LOGS_STAY_IN_CLUSTER, NO_CASES]
            .contains(&self.message.as_str());
        self.status == CheckStatus::Skipped && applies
    }
}

/// Ranks a violated rule by its distance from the root cause; lower is closer.
///
/// Diverging transaction logs cause wrong responses, partial multis and differing trees, so they
/// rank first. Otherwise a partial multi is a sufficient explanation. A missing watch event often
/// only follows from an invalid state, so watches rank low. A repair harms no client.
#[must_use]
pub fn root_cause_distance(rule: &str) -> u8 {
    checks::describe_rule(rule).map_or(checks::DEFAULT_RANK, |check| check.rank)
}

/// Ranks one of the failed `checks`; the lowest heads the verdict. A lost write is the worst harm,
/// unless a partial multi on servers with equal logs can explain the write's wrong version.
pub(crate) fn harm_rank(check: &CheckResult, checks: &[CheckResult]) -> u8 {
    let has_failed = |rule| {
        checks
            .iter()
            .any(|other| other.rule == rule && other.has_failed())
    };
    if check.rule == "acked-writes" && (has_failed("logs") || !has_failed("multi")) {
        return 0;
    }
    1 + root_cause_distance(&check.rule)
}

/// Statistics of a run's workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LoadRecord {
    /// Number of clients.
    #[serde(default)]
    pub clients: u32,
    /// Number of clients that used the zookeeper-client crate.
    #[serde(default)]
    pub foreign: u32,
    /// Total number of operations.
    pub ops: u64,
    /// Number of successful operations.
    pub ok: u64,
    /// Number of operations that returned an error. Many errors are expected in a normal mix.
    pub failed: u64,
    /// Number of operations without a response.
    pub unknown: u64,
    /// Median latency, in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile of the latency, in milliseconds.
    pub p99_ms: f64,
    /// The longest write pause in milliseconds, or 0 if no client wrote.
    pub longest_gap_ms: f64,
}

impl LoadRecord {
    /// Returns the longest write pause in milliseconds, if a client wrote.
    pub fn write_pause_ms(&self) -> Option<f64> {
        Some(self.longest_gap_ms).filter(|ms| *ms > 0.0)
    }
}

/// Result of a user program that ran against the ensemble.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProgramResult {
    /// Id of the step, or empty for the user's test command.
    pub step: String,
    /// The command line.
    pub command: String,
    /// How the program ended, such as `exit code 1`.
    pub end: String,
    /// Whether the program succeeded.
    pub ok: bool,
    /// Duration of the program, in milliseconds.
    pub ms: f64,
    /// When the program ended, in microseconds on the clock of [`RunRecord::lab_start_us`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// The last lines of its output. The complete output is in the run directory.
    pub tail: Vec<String>,
}

impl ProgramResult {
    /// Returns the result of expecting the program to succeed.
    pub fn expectation(&self) -> ExpectationResult {
        let name = match self.step.as_str() {
            "" => None,
            app if app.starts_with(APPLICATION_PREFIX) => Some(app.to_owned()),
            step => Some(format!("step {step}")),
        };
        ExpectationResult::for_program(name, self.end.clone(), self.ok)
    }
}

/// Result of a case, as saved in `run.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunRecord {
    /// Version of this format, 1.
    pub v: u32,
    /// The scenario's name.
    pub name: String,
    /// The scenario file, or what stands in its place.
    pub file: RunSource,
    /// The seed that determined all random choices.
    pub seed: HexSeed,
    /// Start time of the run, in UTC.
    pub started: String,
    /// Total duration of the run, in milliseconds.
    pub ms: f64,
    /// Time on the system's monotonic clock to which event times (`t_us`) are relative.
    pub lab_start_us: u64,
    /// The same time in milliseconds since the Unix epoch, or 0 if it is unknown.
    #[serde(default)]
    pub lab_start_unix_ms: u64,
    /// Name and version of the server program.
    pub server: String,
    /// The server version of each node.
    pub servers: BTreeMap<NodeId, String>,
    /// Whether any node ran Apache ZooKeeper, if the run got as far as its checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_apache: Option<bool>,
    /// The `--server` value, for reproducing the run.
    pub server_word: String,
    /// The `--version-of` values, for reproducing the run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub version_of: BTreeMap<NodeId, String>,
    /// The kind of network.
    pub net: String,
    /// Number of voters.
    pub nodes: u8,
    /// Number of observers.
    pub observers: u8,
    /// The verdict.
    pub verdict: Verdict,
    /// Whether the case was cut short before it showed a failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfinished: bool,
    /// Whether the case is inconclusive only because the host was slow, so that another attempt
    /// can decide it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spoiled_by_host: bool,
    /// Why each earlier attempt was inconclusive, if `--retries` has repeated the case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_attempts: Vec<String>,
    /// The exit code for the verdict.
    pub exit: u8,
    /// Name of the violated rule, if any.
    pub rule: Option<String>,
    /// One-line reason for the verdict. For a pass, what the case left out, if anything.
    pub message: String,
    /// Results of the checks.
    pub checks: Vec<CheckResult>,
    /// Results of the expectations.
    pub expects: Vec<ExpectationResult>,
    /// The checks and the limits that were not checked, or only in part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<Omission>,
    /// The longest host stall, in milliseconds.
    pub host_stall_max_ms: f64,
    /// A host stall longer than this, in milliseconds, can excuse a missed expectation.
    pub host_stall_limit_ms: f64,
    /// Percentage of the time in which some task waited for a CPU.
    #[serde(default)]
    pub host_busy_percent: Option<u64>,
    /// Statistics of the workload.
    pub load: LoadRecord,
    /// Results of the user's programs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub programs: Vec<ProgramResult>,
    /// The elections and the convergence, if the run got as far as its checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The incidents, if the run got as far as its checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<Account>,
    /// The takeovers between the user's applications, and notes on them.
    #[serde(default)]
    pub applications: ApplicationRecord,
    /// Number of injected faults.
    pub faults: usize,
    /// Short descriptions of the executed steps.
    pub story: Vec<String>,
    /// The command that reproduces the run.
    pub repro: String,
    /// The command that shrinks the failing case.
    pub shrink: String,
    /// Path of the run directory.
    #[serde(default)]
    pub folder: String,
    /// Versions of the tools that produced the verdict.
    pub versions: BTreeMap<String, String>,
    /// Description of the host.
    pub machine: String,
    /// The checksums of the directory's evidence, by relative path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, FileChecksum>,
    /// The signatures of the causes of a find.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signatures: Vec<String>,
    /// The note with which `--accept` accepted the find.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<String>,
    /// Number of cases that never started and that this record stands for. It is 0 for a real run.
    #[serde(skip)]
    pub not_started: u64,
}

impl RunRecord {
    /// Returns the result as a title for reports.
    pub fn title(&self) -> &'static str {
        let is_command = |expect: &ExpectationResult| !expect.ok && expect.is_about_program();
        if self.verdict.is_miss() && self.expects.iter().any(is_command) {
            return "Test command failed";
        }

        match self.verdict {
            _ if self.is_unsupported() => "Skipped",
            _ if self.is_live() => "Running",
            _ if self.not_started > 0 => "Not started",
            _ if self.unfinished => "Unfinished",
            _ if self.accepted.is_some() => "Accepted find",
            Verdict::Pass => "Passed",
            Verdict::Bug => "Server bug",
            Verdict::Missed | Verdict::Failed => "Expectation not met",
            Verdict::Inconclusive => "Inconclusive",
            Verdict::Environment => "Environment problem",
            Verdict::Died => "Server exited",
            Verdict::Interrupted => "Unfinished",
        }
    }

    /// Returns true if the case has started, but has not reached a verdict.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished || self.verdict == Verdict::Interrupted && self.not_started == 0
    }

    /// Returns true for the report of a running lab.
    pub fn is_live(&self) -> bool {
        self.file == RunSource::RunningLab
    }

    pub(super) fn is_of_sweep(&self) -> bool {
        self.file == RunSource::Sweep
    }

    /// Returns the seed in hexadecimal, or nothing for a running lab.
    pub fn seed_text(&self) -> String {
        if self.is_live() {
            return String::new();
        }
        self.seed.to_string()
    }

    /// Returns the name of the violated rule, or nothing.
    pub fn rule_name(&self) -> &str {
        self.rule.as_deref().unwrap_or_default()
    }

    /// Returns the kind of network, or nothing if the case did not run.
    pub fn network(&self) -> &str {
        if self.is_unsupported() { "" } else { &self.net }
    }

    /// Returns the statistics of the workload, if one ran.
    pub fn workload(&self) -> Option<&LoadRecord> {
        Some(&self.load).filter(|load| **load != LoadRecord::default())
    }

    /// Returns the user's programs that failed.
    pub fn failed_programs(&self) -> impl Iterator<Item = &ProgramResult> {
        self.programs.iter().filter(|program| !program.ok)
    }

    /// Returns the missed expectations, apart from those of [`Self::failed_programs`].
    pub fn missed_limits(&self) -> impl Iterator<Item = &ExpectationResult> {
        let missed = self.expects.iter().filter(|result| !result.ok);
        missed.filter(|result| {
            !self
                .failed_programs()
                .any(|program| program.expectation().what == result.what)
        })
    }

    /// Describes what the checks of the workload's history have confirmed, unless there is a violation.
    pub fn describe_history(&self) -> Option<String> {
        let result_of = |rule: &str| self.checks.iter().find(|check| check.rule == rule);
        let has_held = |rule: &str| {
            let is_omitted = self.omissions.iter().any(|omission| omission.check == rule);
            !is_omitted && result_of(rule).is_some_and(|check| check.status == CheckStatus::Pass)
        };
        let has_no_case =
            |rule: &str| result_of(rule).is_some_and(|check| check.message == NO_CASES);

        let rules = Rule::ALL.map(Rule::name);
        if self.verdict == Verdict::Bug || !rules.iter().any(|rule| has_held(rule)) {
            return None;
        }

        let count = self.load.ops;
        let mut text = match rules.iter().all(|rule| has_held(rule) || has_no_case(rule)) {
            true => format!("{count} requests are consistent"),
            false => format!("{count} requests passed the checks that ran"),
        };
        if has_held("acked-writes") {
            text += ", and no acknowledged write was lost";
        }
        Some(text)
    }

    /// Returns the failed checks: the worst harm first, and among equals the rule that the verdict
    /// names.
    pub fn failed_checks(&self) -> Vec<&CheckResult> {
        let mut failed = Vec::from_iter(self.checks.iter().filter(|check| check.has_failed()));
        failed.sort_by_key(|check| {
            (
                harm_rank(check, &self.checks),
                check.rule != self.rule_name(),
            )
        });
        failed
    }

    /// Returns the failed check that shows the worst harm.
    pub fn root_failed_check(&self) -> Option<&CheckResult> {
        self.failed_checks().into_iter().next()
    }

    /// Returns the rule whose violation shows the worst harm, or nothing.
    pub fn root_rule(&self) -> &str {
        self.root_failed_check()
            .map_or(self.rule_name(), |check| &check.rule)
    }

    /// Returns true if the case did not run because the host lacks a feature. Such a case has no
    /// run directory.
    pub fn is_unsupported(&self) -> bool {
        self.verdict == Verdict::Inconclusive && self.folder.is_empty()
    }

    /// Describes the missed expectations and incomplete checks, apart from the user's programs.
    pub fn ensemble_problems(&self) -> Vec<String> {
        let missed = self.expects.iter();
        let missed = missed.filter(|result| !result.ok && !result.is_about_program());
        let required = self
            .omissions
            .iter()
            .filter(|omission| omission.is_required);
        missed
            .map(ExpectationResult::describe)
            .chain(Omission::describe_all(required))
            .collect()
    }

    /// Returns the case's label: the scenario's subdirectory, its file stem and the seed, such as
    /// `leader-kill-loop/8f21c0`.
    #[must_use]
    pub fn label(&self) -> String {
        let selection = self.file.as_str();
        let file = matrix::split_selection(selection).map_or(selection, |(file, _)| file);
        let variant = &selection[file.len()..];
        let stem = std::path::Path::new(file).file_stem().map_or_else(
            || self.name.clone(),
            |stem| stem.to_string_lossy().into_owned(),
        );
        format!("{}{stem}{variant}/{}", self.subdirectory(file), self.seed)
    }

    /// Returns the directories of `file` with which the scenario's name starts, each with its slash.
    fn subdirectory<'a>(&self, file: &'a str) -> &'a str {
        let dirs = &file[..file.rfind('/').map_or(0, |slash| slash + 1)];
        let starts = dirs.match_indices('/').map(|(slash, _)| slash + 1);
        let mut suffixes = std::iter::once(0).chain(starts).map(|start| &dirs[start..]);
        suffixes
            .find(|suffix| self.name.starts_with(suffix))
            .unwrap_or_default()
    }
}

/// A line of `schedule.ndjson`: one action that the runner executed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleLine {
    /// Start time, in microseconds since the lab was started.
    pub t_us: u64,
    /// Id of the step.
    pub step: String,
    /// The action as the plan specifies it.
    #[serde(rename = "do")]
    pub do_: WrittenAction,
    /// The action with its selectors resolved to nodes.
    pub resolved: WrittenAction,
    /// Whether the action succeeded.
    pub ok: bool,
    /// Description of the result.
    pub text: String,
}

/// A line of `samples.ndjson`: one node's probed state at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Time of the probe, in microseconds since the lab was started.
    pub t_us: u64,
    /// The node's id.
    pub node: NodeId,
    /// The node's state, such as `serving` or `down`.
    pub state: String,
    /// The node's role.
    pub role: Option<Role>,
    /// The node's epoch.
    pub epoch: Option<i64>,
    /// The node's last zxid.
    pub zxid: Option<HexZxid>,
    /// Number of transactions by which the node lagged behind the leader.
    pub lag: Option<i64>,
    /// Number of client connections.
    pub sessions: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_has_the_subdirectory() {
        let label = |file: &str, name: &str| {
            let run = RunRecord {
                file: RunSource::Scenario(file.to_owned()),
                name: name.to_owned(),
                ..RunRecord::default()
            };
            run.label().replace(&run.seed.to_string(), "SEED")
        };

        assert_eq!(label("s/a/b/kill.toml", "a/b/kill"), "a/b/kill/SEED");
        assert_eq!(label("s/kill.toml", "kill"), "kill/SEED");
        assert_eq!(label("kill.toml", "a/b"), "kill/SEED");
    }
}
