//! Tolerant reader for run directories. Any file may be missing or truncated and any field absent;
//! problems are reported as notes.
//!
//! The file formats are the interface, so that directories written by other versions can be read.
//! Files are parsed field by field, and the writer's types are reused only where their meaning is
//! stable.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use zkd_proto::ids::Zxid;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::{HexZxid, LabEvent};
use zklab_ensemble::account::{Account, AccountBuilder, length_us};
use zklab_ensemble::observe::txn_trace::{ServerProgress, TraceCoverage, TxnMessage};

use super::applications::ApplicationRecord;
use super::availability::Availability;
use super::facts::RunFacts;
use super::load_series::{LoadSeries, WriteGap};
use super::omission::Omission;
use super::record::{CheckResult, LoadRecord, ProgramResult, root_cause_distance};
use super::recovery::Recovery;
use super::upgrade::{self, RunFormat};
use super::write_pauses::{IDLE_TIME_NOTE, WritePauses};
use super::{account, evidence, output};
use crate::spec::expect::{ExpectationResult, Timing};

/// Value of `file` in the `run.json` of a sweep's case. Such a run has no scenario, workload or
/// record of the servers.
pub(crate) const SWEEP_FILE_PLACEHOLDER: &str = "(sweep)";

/// Value of `file` in the report of a running lab, which has no scenario and no verdict.
pub const LIVE_FILE_PLACEHOLDER: &str = "(running lab)";

/// Verdict of a run, as read from `run.json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunOutcome {
    /// All checks passed and all expectations were met.
    Pass,
    /// The servers violated a guarantee.
    Bug,
    /// An expectation or time budget was missed.
    Missed,
    /// No conclusion is possible, because the host was stalled or overloaded.
    Inconclusive,
    /// The lab could not be started, or the host ran out of a resource.
    Environment,
    /// A server exited unexpectedly.
    Died,
    /// The run was interrupted before a verdict was reached.
    Interrupted,
    /// The run directory has no known verdict.
    #[default]
    Unknown,
}

impl RunOutcome {
    /// Parses the `verdict` field of `run.json`.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        match name {
            "pass" => Self::Pass,
            "bug" => Self::Bug,
            // A required user program also counts as an expectation.
            "missed" | "failed" => Self::Missed,
            "inconclusive" => Self::Inconclusive,
            "environment" => Self::Environment,
            "died" => Self::Died,
            "interrupted" => Self::Interrupted,
            _ => Self::Unknown,
        }
    }

    /// Returns the outcome as a title for reports.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Pass => "Passed",
            Self::Bug => "Server bug",
            Self::Missed => "Expectation not met",
            Self::Inconclusive => "Inconclusive",
            Self::Environment => "Environment problem",
            Self::Died => "Server exited",
            Self::Interrupted => "Interrupted",
            Self::Unknown => "No verdict",
        }
    }

    /// Returns the outcome's name in `run.json`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Bug => "bug",
            Self::Missed => "missed",
            Self::Inconclusive => "inconclusive",
            Self::Environment => "environment",
            Self::Died => "died",
            Self::Interrupted => "interrupted",
            Self::Unknown => "unknown",
        }
    }
}

/// Contents of `run.json`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunJson {
    /// The scenario's name.
    pub name: String,
    /// Path of the scenario file.
    pub file: String,
    /// The seed, in hexadecimal.
    pub seed: String,
    /// Start time of the run, in UTC.
    pub started: String,
    /// Duration of the run, in milliseconds.
    pub ms: f64,
    /// Time on the system's monotonic clock to which event times are relative.
    pub lab_start_us: u64,
    /// The same time in milliseconds since the Unix epoch, or 0 if it is unknown.
    pub lab_start_unix_ms: u64,
    /// The server under test, such as `zkd 0.1.0`.
    pub server: String,
    /// The server version of each node.
    pub servers: BTreeMap<String, String>,
    /// Whether any node ran Apache ZooKeeper.
    pub has_apache: bool,
    /// The kind of network.
    pub net: String,
    /// Number of voters.
    pub nodes: u64,
    /// Number of observers.
    pub observers: u64,
    /// The verdict.
    pub outcome: RunOutcome,
    /// Name of the violated rule, or empty.
    pub rule: String,
    /// The verdict in one line.
    pub message: String,
    /// Results of the checks.
    pub checks: Vec<CheckResult>,
    /// Results of the expectations.
    pub expects: Vec<ExpectationResult>,
    /// What was not checked. Release 0.7 has only the skipped `checks`.
    pub omissions: Vec<Omission>,
    /// The longest host stall, in milliseconds.
    pub host_stall_max_ms: f64,
    /// A host stall longer than this, in milliseconds, can excuse a missed expectation.
    pub host_stall_limit_ms: f64,
    /// Statistics of the workload.
    pub load: Option<LoadRecord>,
    /// Number of injected faults.
    pub faults: u64,
    /// The command that reproduces the run.
    pub repro: String,
    /// The command that shrinks the failing case.
    pub shrink: String,
    /// Versions of the tools.
    pub versions: BTreeMap<String, String>,
    /// Description of the host.
    pub machine: String,
    /// The `--server` value.
    pub server_word: String,
    /// The elections and the convergence.
    pub recovery: Option<Recovery>,
    /// The incidents. [`RunData::read`] computes them if the run has not saved them.
    pub account: Option<Account>,
    /// When the first of the user's programs failed, in microseconds since the lab was started.
    pub program_failed_us: Option<u64>,
    /// The takeovers between the user's applications, and notes on them.
    pub applications: ApplicationRecord,
    /// Whether the case did not run because the host lacks a feature.
    pub is_unsupported: bool,
    /// The signatures of the causes of a find.
    pub signatures: Vec<String>,
    /// The note with which `--accept` accepted the find, or empty.
    pub accepted: String,
    /// The user's programs that failed.
    pub failed_programs: Vec<ProgramResult>,
    /// Why each earlier attempt was inconclusive, if `--retries` has repeated the case.
    pub earlier_attempts: Vec<String>,
    /// Whether the case was cut short before it showed a failure.
    pub is_cut_short: bool,
    /// Number of cases that never started and that this entry stands for. It is 0 for a real run.
    pub not_started: u64,
}

/// Formats a JSON value for display: strings without quotes, and null as empty.
fn display_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Replaces each path of a node's data directory, which no longer exists, with the node's name.
fn replace_data_dirs(text: &str) -> String {
    let node = |word: &str| {
        let (before, rest) = word.strip_prefix('/')?.rsplit_once("/data")?;
        let name = before.rsplit('/').next()?;
        let number = name.strip_prefix('n')?;
        let is_node = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        (is_node && !rest.contains('/')).then(|| format!("{name}{rest}"))
    };
    let words = text.split(' ');
    let words: Vec<String> = words
        .map(|word| node(word).unwrap_or_else(|| word.to_owned()))
        .collect();
    words.join(" ")
}

fn text(value: &Value, key: &str) -> String {
    display_text(&value[key])
}

fn number(value: &Value, key: &str) -> f64 {
    value[key].as_f64().unwrap_or_default()
}

fn count(value: &Value, key: &str) -> u64 {
    match &value[key] {
        Value::Array(list) => list.len() as u64,
        Value::Object(map) => map.len() as u64,
        other => other.as_u64().unwrap_or_default(),
    }
}

fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn text_map(value: &Value, key: &str) -> BTreeMap<String, String> {
    let entries = value[key].as_object().into_iter().flatten();
    entries
        .map(|(name, value)| (name.clone(), display_text(value)))
        .collect()
}

fn parse_failed_program(value: &Value) -> ProgramResult {
    ProgramResult {
        step: text(value, "step"),
        command: text(value, "command"),
        end: text(value, "end"),
        ok: false,
        ms: number(value, "ms"),
        ended_us: value["ended_us"].as_u64(),
        tail: list(value, "tail").iter().map(display_text).collect(),
    }
}

impl RunJson {
    /// Returns the verdict as a title. A failed user command is distinguished from other
    /// unmet expectations.
    pub fn title(&self) -> &'static str {
        let is_command = |expect: &ExpectationResult| !expect.ok && expect.is_about_program();
        if self.outcome == RunOutcome::Missed && self.expects.iter().any(is_command) {
            return "Test command failed";
        }
        match self.outcome {
            _ if self.is_unsupported => "Skipped",
            _ if self.is_live() => "Running",
            _ if self.not_started > 0 => "Not started",
            _ if self.is_unfinished() => "Unfinished",
            _ if !self.accepted.is_empty() => "Accepted find",
            outcome => outcome.title(),
        }
    }

    /// Returns true if the case has started, but has not reached a verdict.
    pub fn is_unfinished(&self) -> bool {
        self.is_cut_short || self.outcome == RunOutcome::Interrupted && self.not_started == 0
    }

    /// Returns true for the report of a running lab.
    pub fn is_live(&self) -> bool {
        self.file == LIVE_FILE_PLACEHOLDER
    }

    /// Converts the object in `run.json`. Absent fields get empty values.
    #[must_use]
    pub fn from_json(value: &Value) -> Self {
        let value = &mut value.clone();
        upgrade::run(value);
        let value = &*value;

        let is_unsupported = value["verdict"] == "inconclusive" && value["folder"] == "";
        // A case that did not run has only placeholders for its network and workload.
        let measured = if is_unsupported { &Value::Null } else { value };
        let load = Some(&measured["load"]).filter(|load| load.is_object());

        let programs = list(value, "programs").iter();
        let failed = programs.filter(|program| program["ok"] == false);
        let failed = Vec::from_iter(failed.map(parse_failed_program));
        let first_end_us = failed.iter().filter_map(|program| program.ended_us).min();

        Self {
            name: text(value, "name"),
            file: text(value, "file"),
            seed: text(value, "seed"),
            started: text(value, "started"),
            ms: number(value, "ms"),
            lab_start_us: count(value, "lab_start_us"),
            server: text(value, "server"),
            servers: text_map(value, "servers"),
            has_apache: value["has_apache"] == true,
            net: text(measured, "net"),
            nodes: count(value, "nodes"),
            observers: count(value, "observers"),
            outcome: RunOutcome::from_name(value["verdict"].as_str().unwrap_or_default()),
            rule: text(value, "rule"),
            message: replace_data_dirs(&text(value, "message")),
            checks: list(value, "checks").iter().map(parse_check).collect(),
            expects: list(value, "expects")
                .iter()
                .map(parse_expectation)
                .collect(),
            omissions: Vec::deserialize(&value["omissions"]).unwrap_or_default(),
            host_stall_max_ms: number(value, "host_stall_max_ms"),
            host_stall_limit_ms: number(value, "host_stall_limit_ms"),
            load: load.map(load_record),
            faults: count(value, "faults"),
            repro: text(value, "repro"),
            shrink: text(value, "shrink"),
            versions: text_map(value, "versions"),
            machine: text(value, "machine"),
            server_word: text(value, "server_word"),
            lab_start_unix_ms: count(value, "lab_start_unix_ms"),
            recovery: serde_json::from_value(value["recovery"].clone()).ok(),
            account: Account::deserialize(&value["account"]).ok(),
            program_failed_us: first_end_us
                .map(|us| us.saturating_sub(count(value, "lab_start_us"))),
            applications: serde_json::from_value(value["applications"].clone()).unwrap_or_default(),
            is_unsupported,
            signatures: list(value, "signatures").iter().map(display_text).collect(),
            accepted: text(value, "accepted"),
            failed_programs: failed,
            earlier_attempts: Vec::deserialize(&value["earlier_attempts"]).unwrap_or_default(),
            is_cut_short: value["unfinished"] == true,
            not_started: 0,
        }
    }

    /// Returns the failed check that shows the worst harm.
    #[must_use]
    pub fn root_failed_check(&self) -> Option<&CheckResult> {
        self.failed_checks().into_iter().next()
    }

    /// Returns the sort key of a failed check: the worst harm first, and among equals the rule
    /// that the verdict names.
    fn sort_key(&self, check: &CheckResult) -> (u8, bool) {
        (harm_rank(check, &self.checks), check.rule != self.rule)
    }

    /// Returns the failed checks, the worst harm first.
    #[must_use]
    pub fn failed_checks(&self) -> Vec<&CheckResult> {
        let failed = self.checks.iter().filter(|check| check.has_failed());
        let mut failed: Vec<&CheckResult> = failed.collect();
        failed.sort_by_key(|check| self.sort_key(check));
        failed
    }
}

/// Ranks one of the failed `checks`; the lowest heads the verdict. A lost write is the worst harm,
/// unless a partial multi on servers with equal logs can explain the write's wrong version.
pub(crate) fn harm_rank(check: &CheckResult, checks: &[CheckResult]) -> u8 {
    let has_failed = |rule| checks.iter().any(|it| it.rule == rule && it.has_failed());
    if check.rule == "acked-writes" && (has_failed("logs") || !has_failed("multi")) {
        return 0;
    }
    1 + root_cause_distance(&check.rule)
}

fn parse_check(value: &Value) -> CheckResult {
    CheckResult {
        rule: text(value, "rule"),
        verdict: text(value, "verdict"),
        count: count(value, "count"),
        ms: number(value, "ms"),
        message: replace_data_dirs(&text(value, "message")),
        witness: list(value, "witness").to_vec(),
    }
}

fn parse_expectation(value: &Value) -> ExpectationResult {
    ExpectationResult {
        what: text(value, "what"),
        wanted: text(value, "wanted"),
        got: text(value, "got"),
        ok: value["ok"].as_bool().unwrap_or_default(),
        numbers: serde_json::from_value(value["numbers"].clone())
            .ok()
            .or_else(|| upgrade::limit_numbers(&text(value, "wanted"), &text(value, "got"))),
        timing: Timing::Unmeasured,
    }
}

fn load_record(value: &Value) -> LoadRecord {
    let small = |key: &str| u32::try_from(count(value, key)).unwrap_or(u32::MAX);
    LoadRecord {
        clients: small("clients"),
        foreign: small("foreign"),
        ops: count(value, "ops"),
        ok: count(value, "ok"),
        failed: count(value, "failed"),
        unknown: count(value, "unknown"),
        p50_ms: number(value, "p50_ms"),
        p99_ms: number(value, "p99_ms"),
        longest_gap_ms: number(value, "longest_gap_ms"),
    }
}

/// A node's probed state at one time, from `samples.ndjson`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedSample {
    /// Time of the probe, in microseconds since the lab was started.
    pub t_us: u64,
    /// The node's name.
    pub node: String,
    /// `serving`, `looking`, `silent`, `paused` or `down`.
    pub state: String,
    /// The node's role.
    pub role: String,
    /// The node's epoch.
    pub epoch: Option<i64>,
    /// Number of transactions by which the node lagged behind the leader.
    pub lag: Option<i64>,
    /// The last zxid that the node had applied.
    pub zxid: Option<Zxid>,
}

impl RecordedSample {
    fn from_json(value: &Value) -> Self {
        Self {
            t_us: count(value, "t_us"),
            node: text(value, "node"),
            state: text(value, "state"),
            role: text(value, "role"),
            epoch: value["epoch"].as_i64(),
            lag: value["lag"].as_i64(),
            zxid: value["zxid"]
                .as_str()
                .and_then(HexZxid::parse)
                .map(|zxid| Zxid(zxid.0)),
        }
    }
}

/// An action that the runner executed, from `schedule.ndjson`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedAction {
    /// Start time, in microseconds since the lab was started.
    pub t_us: u64,
    /// Id of the scenario step.
    pub step: String,
    /// The action as the plan specifies it.
    pub what: String,
    /// The action with its selectors resolved to nodes.
    pub resolved: String,
    /// Whether the action succeeded.
    pub ok: bool,
    /// Description of the result.
    pub text: String,
}

impl RecordedAction {
    fn from_json(value: &Value) -> Self {
        Self {
            t_us: count(value, "t_us"),
            step: text(value, "step"),
            what: text(value, "do"),
            resolved: text(value, "resolved"),
            ok: value["ok"].as_bool().unwrap_or(true),
            text: text(value, "text"),
        }
    }
}

/// The parsed contents of a run directory.
#[derive(Clone, Debug, Default)]
pub struct RunData {
    /// Path of the run directory.
    pub dir: PathBuf,
    /// Contents of `run.json`.
    pub run: RunJson,
    /// The events in `events.ndjson`, sorted by time.
    pub events: Vec<LabEvent>,
    /// The actions in `schedule.ndjson`, sorted by time.
    pub actions: Vec<RecordedAction>,
    /// The samples in `samples.ndjson`, sorted by time.
    pub samples: Vec<RecordedSample>,
    /// The servers' messages about the writes that the verdict mentions (`wire.ndjson`), sorted by
    /// time.
    pub flow: Vec<TxnMessage>,
    /// What `wire.ndjson` covers, which determines whether a missing message is significant. `None`
    /// if no packets were decoded.
    pub scope: Option<TraceCoverage>,
    /// Each server's progress whenever a server exited (`wire.ndjson`).
    pub marks: Vec<ServerProgress>,
    /// The client history (`history.ndjson`), reduced for plots.
    pub load: LoadSeries,
    /// Text of `scenario.toml`.
    pub scenario: String,
    /// Notes on files that were missing or unreadable.
    pub notes: Vec<String>,
}

impl RunData {
    /// Reads a run directory.
    ///
    /// # Errors
    /// Fails if `run.json` is missing or is not valid JSON. All other files are optional.
    pub fn read(dir: &Path) -> Result<Self, LabError> {
        let mut run = read_run(dir)?;
        let mut notes = Vec::new();

        let events = read_events(dir, &mut notes);

        let mut actions: Vec<RecordedAction> = read_ndjson(dir, "schedule.ndjson", &mut notes)
            .iter()
            .map(RecordedAction::from_json)
            .collect();
        actions.sort_by_key(|action| action.t_us);

        let mut samples: Vec<RecordedSample> = read_ndjson(dir, "samples.ndjson", &mut notes)
            .iter()
            .map(RecordedSample::from_json)
            .collect();
        samples.sort_by_key(|sample| sample.t_us);

        let (scope, flow, marks) = read_txn_trace(dir);
        let history = dir.join("history.ndjson");
        let load = LoadSeries::read(&history, run.lab_start_us, &zxids(&run.message), &mut notes);
        let scenario = std::fs::read_to_string(dir.join("scenario.toml")).unwrap_or_default();

        if run.file == SWEEP_FILE_PLACEHOLDER {
            run.load = None;
            notes.clear();
        }

        let mut data = Self {
            dir: dir.to_owned(),
            run,
            events,
            actions,
            samples,
            scope,
            flow,
            marks,
            load,
            scenario,
            notes,
        };
        if data.run.account.is_none() && !data.events.is_empty() {
            data.run.account = Some(data.unsaved_account());
        }
        Ok(data)
    }

    /// Feeds all events to an account, including those of the run's setup and its final checks.
    pub fn replay(&self) -> AccountBuilder {
        AccountBuilder::from_events(&self.account_events())
    }

    /// Returns the events, with those that an older run lacks.
    fn account_events(&self) -> Vec<LabEvent> {
        let samples = self.samples.iter().filter_map(|sample| {
            Some((
                sample.t_us,
                sample.node.parse().ok()?,
                HexZxid(sample.zxid?.0),
            ))
        });

        let mut events = self.events.clone();
        upgrade::add_account_events(&mut events, samples.collect());
        events
    }

    /// Computes the account of a run that has saved none, as the verdict does.
    fn unsaved_account(&self) -> Account {
        let events = self.account_events();
        let is_recent = upgrade::are_recorded_for_account(&events);
        let format = RunFormat::of(&self.dir, is_recent, &self.run.versions);
        let canaries = Availability::read(&self.dir);
        let facts = evidence::read_facts(&self.dir, format, canaries.as_ref());
        let facts = facts.unwrap_or_else(|_| self.infer_facts());

        let waits = self.load.write_waits.clone();
        let mut pauses = WritePauses::new(waits, &facts, self.run.lab_start_us);
        if format == RunFormat::WithoutFacts {
            // The verdict has used the longest gap in `run.json`.
            let gaps = self.longest_write_gaps(0, usize::MAX).into_iter();
            pauses.reported = gaps.map(|gap| gap.from_us..gap.to_us).collect();
            pauses.idle_time_note = pauses.reported.first().map(|_| IDLE_TIME_NOTE.to_owned());
        }

        let mut account = account::of_run(&facts, &events, &pauses);
        if account.settings.is_none() {
            account.settings = upgrade::settings(&self.scenario);
        }
        account
    }

    /// Returns the times that the account needs, for a run that has saved no facts.
    fn infer_facts(&self) -> RunFacts {
        let mut final_steps = self.actions.iter().filter(|action| action.step == "final");
        let reload = final_steps.find(|action| action.what == account::RELOAD_ACTION);

        let mut facts = RunFacts {
            end_us: self.events.last().map_or(0, |event| event.t_us),
            ..RunFacts::default()
        };
        facts.convergence.reload_us = reload.map(|action| action.t_us);
        facts.workload.stop_us = Some(self.load.end_us() + 1);
        facts
    }

    /// Returns the `max_count` longest write gaps of at least `min_us`, in time order.
    #[must_use]
    pub fn longest_write_gaps(&self, min_us: u64, max_count: usize) -> Vec<WriteGap> {
        if let Some(account) = &self.run.account {
            let of_steps = account.steps().flat_map(|step| &step.write_pause_us);
            let mut pauses = Vec::from_iter(of_steps.chain(&account.longest_write_pause_us));
            pauses.retain(|pause| length_us(pause) >= min_us);
            pauses.sort_by_key(|pause| (std::cmp::Reverse(length_us(pause)), pause.start));
            pauses.dedup();
            pauses.truncate(max_count);
            pauses.sort_by_key(|pause| pause.start);

            let gaps = pauses.iter().map(|pause| WriteGap {
                from_us: pause.start,
                to_us: pause.end,
            });
            return gaps.collect();
        }

        let longest_ms = self.run.load.as_ref().map(|load| load.longest_gap_ms);
        let longest_us = longest_ms.unwrap_or_default() * 1e3;
        self.load
            .longest_write_gaps(min_us, max_count, longest_us.round() as u64)
    }
}

/// Reads the valid events of `events.ndjson`, sorted by time.
fn read_events(dir: &Path, notes: &mut Vec<String>) -> Vec<LabEvent> {
    let mut events = Vec::new();
    let mut errors = Vec::new();
    for value in read_ndjson(dir, "events.ndjson", notes) {
        match upgrade::event(value) {
            Ok(event) => events.push(event),
            Err(error) => errors.push(error.to_string()),
        }
    }
    if let Some(first) = errors.first() {
        // The error for an unknown kind lists all kinds.
        let cause = first.split(", expected one of").next().unwrap_or(first);
        notes.push(format!(
            "left out {} of the events in events.ndjson; the first is invalid: {cause}",
            errors.len()
        ));
    }

    events.sort_by_key(|event| event.t_us);
    events
}

/// Reads `wire.ndjson`. The file is absent if the run passed or the lab did not decode packets.
fn read_txn_trace(dir: &Path) -> (Option<TraceCoverage>, Vec<TxnMessage>, Vec<ServerProgress>) {
    let (mut scope, mut flow, mut marks) = (None, Vec::new(), Vec::new());
    for line in read_ndjson(dir, "wire.ndjson", &mut Vec::new()) {
        if let Ok(note) = serde_json::from_value(line.clone()) {
            flow.push(note);
        } else if let Ok(mark) = serde_json::from_value(line.clone()) {
            marks.push(mark);
        } else {
            scope = serde_json::from_value(line).ok().or(scope);
        }
    }
    flow.sort_by_key(|note: &TxnMessage| note.t_us);
    (scope, flow, marks)
}

/// Returns the zxids that appear in a text.
fn zxids(text: &str) -> HashSet<Zxid> {
    HexZxid::all_in(text).map(|zxid| Zxid(zxid.0)).collect()
}

/// Reads `run.json` from a run directory. An interrupted run has none, so its data is reconstructed
/// from `scenario.toml` and the history.
///
/// # Errors
/// Fails if the file is unreadable or is not valid JSON.
pub fn read_run(dir: &Path) -> Result<RunJson, LabError> {
    let name = dir.join("run.json");
    if !name.exists() && is_interrupted(dir) {
        return Ok(read_interrupted_run(dir));
    }
    let text = std::fs::read_to_string(&name).map_err(|error| {
        LabError::usage(format!(
            "{} is not a run directory: cannot read {}: {error}",
            dir.display(),
            name.display()
        ))
        .hint("specify a directory that contains run.json; `zklab run FILE` creates one")
    })?;
    let value: Value = serde_json::from_str(&text).map_err(|error| {
        LabError::new(
            Exit::Usage,
            format!("{}:{}: {error}", name.display(), error.line()),
        )
    })?;

    // The output of the test command has gone to the terminal, and is not in its record.
    let mut run = RunJson::from_json(&value);
    for program in &mut run.failed_programs {
        if program.step.is_empty() && program.tail.is_empty() {
            program.tail = output::tail(&dir.join(output::COMMAND_LOG_FILE));
        }
    }
    Ok(run)
}

/// Returns true if a run started in `dir` but wrote no result. The scenario and the history are
/// written from the start.
fn is_interrupted(dir: &Path) -> bool {
    let has = |name: &str| dir.join(name).is_file();
    !has("run.json") && has("scenario.toml") && has("history.ndjson")
}

fn read_interrupted_run(dir: &Path) -> RunJson {
    let scenario = std::fs::read_to_string(dir.join("scenario.toml")).unwrap_or_default();
    // `# Resolved with seed 8f21c0 from a.toml.`
    let head = upgrade::scenario_header(scenario.lines().next().unwrap_or_default());
    let fields = head
        .trim_end_matches('.')
        .strip_prefix("# Resolved with seed ");
    let (seed, file) = fields
        .and_then(|fields| fields.split_once(" from "))
        .unwrap_or_default();

    let plan: toml::Table = scenario.parse().unwrap_or_default();
    let name = plan.get("name").and_then(toml::Value::as_str);

    let mut first_line = Vec::new();
    // Without the history's header, times stay on the host's clock.
    if let Ok(file) = File::open(dir.join("history.ndjson")) {
        let _ = BufReader::new(file).read_until(b'\n', &mut first_line);
    }
    let header: Value = serde_json::from_slice(&first_line).unwrap_or_default();

    RunJson {
        name: name.unwrap_or_default().to_owned(),
        file: file.to_owned(),
        seed: seed.to_owned(),
        lab_start_us: count(&header, "start_us"),
        outcome: RunOutcome::Interrupted,
        message: "the run was interrupted before a verdict was reached".to_owned(),
        ..RunJson::default()
    }
}

/// Returns the run directories at or below `path`.
///
/// # Errors
/// Fails if there is none.
pub fn find(path: &Path) -> Result<Vec<PathBuf>, LabError> {
    let mut found = Vec::new();
    collect_run_dirs(path, DEPTH_MAX, &mut found)
        .map_err(|error| LabError::usage(format!("cannot read {}: {error}", path.display())))?;
    found.sort();
    if found.is_empty() {
        return Err(LabError::usage(format!(
            "{} contains no runs: run.json not found",
            path.display()
        ))
        .hint("`zklab run FILE` creates a run directory"));
    }
    Ok(found)
}

/// Maximum search depth. A run directory is directly below `runs`, or below the directory of its
/// invocation.
const DEPTH_MAX: u32 = 2;

fn collect_run_dirs(path: &Path, depth: u32, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if path.join("run.json").is_file() || is_interrupted(path) {
        found.push(path.to_owned());
        return Ok(());
    }
    if depth == 0 {
        return Ok(());
    }
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        // Skip symbolic links: `runs/last` points to a directory that is listed anyway.
        if entry.file_type()?.is_dir() {
            collect_run_dirs(&entry.path(), depth - 1, found)?;
        }
    }
    Ok(())
}

/// Reads a file with one JSON value per line. A truncated last line is ignored.
fn read_ndjson(dir: &Path, name: &str, notes: &mut Vec<String>) -> Vec<Value> {
    let Ok(file) = File::open(dir.join(name)) else {
        notes.push(format!("{name} is missing from the run directory"));
        return Vec::new();
    };

    let mut values = Vec::new();
    let mut invalid = 0_u64;
    let mut last_was_invalid = false;
    for line in BufReader::new(file).split(b'\n') {
        let Ok(line) = line else {
            notes.push(format!("{name} could only be read partially"));
            break;
        };
        if line.iter().all(u8::is_ascii_whitespace) {
            continue;
        }

        match serde_json::from_slice(&line) {
            Ok(value) => {
                invalid += u64::from(last_was_invalid);
                last_was_invalid = false;
                values.push(value);
            }
            Err(_) => {
                invalid += u64::from(last_was_invalid);
                last_was_invalid = true;
            }
        }
    }

    if invalid > 0 {
        notes.push(format!(
            "{name} has {invalid} lines that are not valid JSON"
        ));
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_data_dirs_and_extracts_zxids() {
        let text =
            "logs: at 0x1000000a0: /dev/shm/lab-1/n1/data has it and /x/n12/data, not /etc/data";
        assert_eq!(
            replace_data_dirs(text),
            "logs: at 0x1000000a0: n1 has it and n12, not /etc/data"
        );
        assert_eq!(zxids(text), HashSet::from([Zxid(0x1_0000_00a0)]));
    }

    #[test]
    fn interrupted_run_is_read_from_its_scenario() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write(
            "scenario.toml",
            "# What seed 8f21c0 makes of a/b.toml.\nname = \"b\"\n",
        );
        assert!(
            find(dir.path()).is_err(),
            "a scenario file alone is not a run"
        );
        write(
            "history.ndjson",
            "{\"k\":\"history\",\"start_us\":70}\n{\"k\":",
        );
        assert_eq!(find(dir.path()).unwrap(), [dir.path()]);
        let run = read_run(dir.path()).unwrap();
        assert_eq!(run.outcome, RunOutcome::Interrupted);
        assert_eq!(
            (run.name, run.file),
            ("b".to_owned(), "a/b.toml".to_owned())
        );
        assert_eq!((run.seed, run.lab_start_us), ("8f21c0".to_owned(), 70));
    }
}
