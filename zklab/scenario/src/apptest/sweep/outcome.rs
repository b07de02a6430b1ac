//! Computes the verdict of a sweep, and writes a run directory for each failure.

use std::collections::HashSet;
use std::time::Duration;

use serde::Serialize;
use zklab_account::fault_periods::FaultPeriods;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::LabError;
use zklab_net::relay::TRACE_FILE;
use zklab_net::traffic::experience::{ExperiencedFaultCounts, run_limitation_notices};
use zklab_net::traffic::warnings::TrafficWarning;

use super::case::{CaseRun, CommandEnd};
use super::cause::{FailureCause, FailureKind, FailurePolicy};
use super::error_output::{UsualOutput, without_numbers};
use super::injection::{Injection, describe};
use super::plan::Coverage;
use super::queue::{CaseResults, FailedCase};
use super::{SweepConfig, plan};
use crate::apptest::service::VERIFICATION;
use crate::artifacts::output;
use crate::artifacts::record::ProgramResult;
use crate::artifacts::source::RunSource;
use crate::{ExpectationResult, RunDir, RunRecord, Verdict, shell_join};

/// Notice for a sweep whose passed cases show nothing about the command's results.
const UNCHECKED_NOTICE: &str = "the command gave up under every fault, so its checks never ran; \
    pass --verify COMMAND to check what it leaves behind";

/// What all runs of a sweep showed, whatever their results.
#[derive(Debug, Default)]
pub(super) struct Observations {
    start_us: u64,
    /// Number of runs that were started.
    pub(super) runs: usize,
    /// Time limit of a case.
    pub(super) case_time_limit: Duration,
    pub(super) is_interrupted: bool,
    pub(super) is_out_of_time: bool,
    experienced_faults: ExperiencedFaultCounts,
    warnings: Vec<(TrafficWarning, Vec<Injection>)>,
}

impl Observations {
    pub(super) fn new() -> Self {
        Self {
            start_us: now_us(),
            ..Self::default()
        }
    }

    /// Adds the traffic of one run.
    pub(super) fn add(&mut self, injections: &[Injection], run: &CaseRun) {
        self.experienced_faults.add(ExperiencedFaultCounts::of(
            &run.trace,
            &FaultPeriods::default(),
        ));
        // A stopped command had no chance to clean up.
        if run.end == CommandEnd::Cancelled {
            return;
        }
        for warning in &run.warnings {
            let mut known = self.warnings.iter();
            if !known.any(|(other, _)| (other.kind, &other.path) == (warning.kind, &warning.path)) {
                self.warnings.push((warning.clone(), injections.to_vec()));
            }
        }
    }
}

/// A run in which the command failed.
#[derive(Debug, Serialize)]
pub struct FailedRun {
    /// Names of the faults, joined by `+`. Empty if the run had none.
    fault: String,
    /// The kind of request that the last fault hit, and its parts.
    request: String,
    op: String,
    path: String,
    /// What failed, as one sentence for the user.
    pub message: String,
    /// The classification of the failure.
    #[serde(flatten)]
    pub cause: FailureCause,
    /// The known bug that such a failure usually is, and its fix.
    pub usual_fix: Option<&'static str>,
    /// Advice for a test whose deadline may be shorter than the fault.
    pub hint: Option<String>,
    /// How the command ended.
    pub end: String,
    /// Duration of the run.
    pub ms: f64,
    /// The last lines of the command's output.
    pub(crate) tail: Vec<String>,
    /// Result of `--verify`, if it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed_verification: Option<ProgramResult>,
    /// The command that repeats the run.
    pub repro: String,
    /// The run directory.
    pub folder: String,
}

impl FailedRun {
    /// Returns the line that shows the cause, or the last lines if the output does not show it.
    pub fn decisive_lines(&self) -> &[String] {
        if let Some(verification) = &self.failed_verification {
            return &verification.tail;
        }
        if self.cause.cause == self.end {
            return &self.tail;
        }
        std::slice::from_ref(&self.cause.cause)
    }

    /// Describes how the command and its verification ended, given the formatted duration.
    pub fn describe_end(&self, duration: &str) -> String {
        let mut text = format!("{} after {duration}", self.end);
        if let Some(verification) = &self.failed_verification {
            text += &format!(", and the verification failed ({})", verification.end);
        }
        text
    }
}

/// A traffic warning, and the run in which it first appeared.
#[derive(Debug, Serialize)]
pub struct SweepWarning {
    #[serde(flatten)]
    pub warning: TrafficWarning,
    pub repro: String,
}

/// The cases of a sweep, by result.
#[derive(Debug, Default, Serialize)]
pub struct CasesByResult {
    /// Result of the run without faults.
    baseline: Option<ProgramResult>,
    kinds: Vec<String>,
    pub runs: usize,
    planned: usize,
    passed: usize,
    /// The passed cases in which the command succeeded.
    pub recovered: Vec<String>,
    pub(crate) findings: Vec<FailedRun>,
    pub(crate) unconfirmed: Vec<FailedRun>,
    /// The passed cases in which the command gave up.
    pub gave_up: Vec<FailedRun>,
    coverage: Coverage,
    /// A run that failed although no fault had taken effect.
    pub(crate) without_fault: Option<FailedRun>,
    pub not_fired: Vec<String>,
    not_run: Vec<String>,
}

/// Failures with the same faults, kind of request and cause.
#[derive(Debug)]
pub struct FailureGroup<'o> {
    /// The failures, the simplest one first.
    pub runs: Vec<&'o FailedRun>,
    /// True if a repetition failed as well.
    pub is_confirmed: bool,
}

impl CasesByResult {
    /// Returns the misbehavior by fault, request and cause, confirmed failures first.
    pub fn misbehavior(&self) -> Vec<FailureGroup<'_>> {
        let mut groups: Vec<FailureGroup<'_>> = Vec::new();
        let confirmed = self.without_fault.iter().chain(&self.findings);
        let all = (confirmed.map(|run| (run, true)))
            .chain(self.unconfirmed.iter().map(|run| (run, false)));
        for (run, is_confirmed) in all.filter(|(run, _)| run.cause.kind == FailureKind::Misbehaved)
        {
            let is_like = |other: &FailedRun| {
                (&other.fault, &other.request) == (&run.fault, &run.request)
                    && other.cause.is_like(&run.cause)
            };
            match groups.iter_mut().find(|group| is_like(group.runs[0])) {
                Some(group) => group.runs.push(run),
                None => groups.push(FailureGroup {
                    runs: vec![run],
                    is_confirmed,
                }),
            }
        }
        groups
    }

    /// Returns the cases that passed only by a guess. Each comes with the messages that neither the
    /// run without faults nor an earlier one of these cases printed.
    pub fn guesses(&self) -> Vec<(&FailedRun, Vec<&str>)> {
        let (mut guesses, mut seen) = (Vec::new(), HashSet::new());
        for run in self.gave_up.iter().filter(|run| run.cause.is_guess) {
            let lines = run.cause.unusual_output.iter().map(String::as_str);
            let new = lines.filter(|line| seen.insert(without_numbers(line)));
            guesses.push((run, new.collect()));
        }
        guesses
    }

    /// Returns all saved runs.
    pub fn failed_runs(&self) -> impl Iterator<Item = &FailedRun> {
        let failed = self.findings.iter().chain(&self.unconfirmed);
        failed.chain(&self.without_fault).chain(&self.gave_up)
    }

    /// Returns the runs in which the command gave up, whether or not that is allowed.
    pub fn all_that_gave_up(&self) -> Vec<&FailedRun> {
        let runs = self.failed_runs();
        runs.filter(|run| run.cause.kind == FailureKind::GaveUp)
            .collect()
    }
}

/// Result of a sweep, or of one run with `--inject`.
#[derive(Debug, Serialize)]
pub struct SweepOutcome {
    v: u32,
    cmd: &'static str,
    /// The verdict of the whole sweep.
    pub verdict: Verdict,
    exit: u8,
    /// The reason for the verdict.
    pub message: String,
    /// Duration of the sweep.
    pub ms: f64,
    /// The cases, grouped by their result.
    pub sweep: CasesByResult,
    /// What the application experienced in all runs.
    pub experience: ExperiencedFaultCounts,
    /// The suspicious patterns in the traffic.
    pub warnings: Vec<SweepWarning>,
    /// Limits of the run that the user may not expect, such as a shortened session timeout.
    pub notices: Vec<String>,
}

/// Builder of a [`SweepOutcome`].
pub(super) struct OutcomeWriter<'s> {
    sweep: &'s SweepConfig,
    seen: Observations,
    /// Number of run directories so far.
    saved: usize,
}

impl<'s> OutcomeWriter<'s> {
    pub(super) fn new(sweep: &'s SweepConfig, seen: Observations) -> Self {
        Self {
            sweep,
            seen,
            saved: 0,
        }
    }

    /// Returns the outcome of a whole sweep.
    pub(super) fn of_sweep(
        mut self,
        baseline: &CaseRun,
        mut tally: CaseResults,
    ) -> Result<SweepOutcome, LabError> {
        let texts =
            |cases: &[Vec<Injection>]| cases.iter().map(|case| format_injections(case)).collect();
        let kinds = plan::kinds(&baseline.trace);
        let mut cases = CasesByResult {
            baseline: Some(baseline.result.clone()),
            kinds: kinds.iter().map(ToString::to_string).collect(),
            planned: tally.finished(),
            passed: tally.passed(),
            recovered: texts(&tally.recovered),
            coverage: tally.coverage.clone(),
            not_fired: texts(&tally.not_fired),
            not_run: texts(&tally.not_run),
            ..CasesByResult::default()
        };

        if self.sweep.policy.has_failed(baseline) {
            cases.without_fault = Some(self.save(&[], baseline)?);
            let subject = match baseline.failed_verification() {
                Some(_) if baseline.result.ok => "verification",
                _ => "command",
            };
            let message = format!("the {subject} fails without any fault, so no fault was tried");
            return Ok(self.finish(Verdict::Failed, message, cases, baseline));
        }
        if let Some(run) = &tally.failure_without_fault {
            cases.without_fault = Some(self.save(&[], run)?);
            // The faults may not be the cause of these failures.
            tally.unconfirmed.append(&mut tally.confirmed);
        }

        let passed = tally.describe_passed();
        let is_unchecked = tally.has_only_given_up();
        cases.findings = self.save_all(tally.confirmed)?;
        cases.unconfirmed = self.save_all(tally.unconfirmed)?;
        cases.gave_up = self.save_all(tally.gave_up)?;

        let (verdict, message) = self.verdict(&cases, baseline, passed);
        let mut outcome = self.finish(verdict, message, cases, baseline);
        outcome.notices.extend(tally.notices);
        if is_unchecked {
            outcome.message += "; no check ran under a fault";
            outcome.notices.push(UNCHECKED_NOTICE.to_owned());
        }
        Ok(outcome)
    }

    /// Returns the outcome of one run with `--inject`.
    pub(super) fn of_one(
        mut self,
        injections: &[Injection],
        run: &CaseRun,
    ) -> Result<SweepOutcome, LabError> {
        let policy = &self.sweep.policy;
        let mut fired = Vec::new();
        let mut cases = CasesByResult::default();
        for (injection, has_fired) in injections.iter().zip(&run.effects.fired) {
            if *has_fired {
                fired.push(injection.clone());
            } else {
                cases.not_fired.push(injection.to_string());
            }
        }
        cases.planned = 1;
        cases.kinds = Vec::from_iter(plan::kinds(&run.trace).iter().map(ToString::to_string));

        let (verdict, message) = if !run.result.ok
            && !fired.is_empty()
            && policy.is_allowed(run)
            && run.end != CommandEnd::Cancelled
        {
            cases.passed = 1;
            cases.gave_up.push(self.describe(&fired, run));
            let mut message = format!("the command gives up when {}", describe(&fired));
            if run.cause.is_guess {
                message += ", by a guess";
            }
            (Verdict::Pass, message)
        } else if policy.has_failed(run) {
            let finding = self.save(&fired, run)?;
            if fired.is_empty() {
                cases.without_fault = Some(finding);
            } else {
                cases.findings.push(finding);
            }
            let subject = run
                .failed_verification()
                .map_or("command", |_| "verification");
            (Verdict::Failed, format!("the {subject} failed"))
        } else if let Some(lifetime) = run.effects.unfinished_expiry() {
            let half_ms = lifetime.as_millis() / 2;
            let message = format!(
                "the command ended before the session expired; expire@{half_ms}ms expires it earlier"
            );
            (Verdict::Inconclusive, message)
        } else if cases.not_fired.is_empty() && run.result.ok {
            cases.passed = 1;
            cases.recovered.push(format_injections(injections));
            let message = format!("the command passes when {}", describe(injections));
            (Verdict::Pass, message)
        } else {
            let sent = match cases.kinds.as_slice() {
                [] => "the command sent no request".to_owned(),
                kinds => format!("the command sent: {}", kinds.join("; ")),
            };
            (
                Verdict::Inconclusive,
                format!("a fault never took effect; {sent}"),
            )
        };
        Ok(self.finish(verdict, message, cases, run))
    }

    fn verdict(
        &self,
        cases: &CasesByResult,
        baseline: &CaseRun,
        mut message: String,
    ) -> (Verdict, String) {
        let inconclusive = |message: &str| (Verdict::Inconclusive, message.to_owned());
        if baseline.end == CommandEnd::Cancelled {
            return inconclusive("the run without faults did not finish in time; raise --budget");
        }
        if cases.kinds.is_empty() {
            return inconclusive(
                "no fault reached the application: it sent no request to the servers in ZK_HOSTS",
            );
        }
        if cases.planned == 0 {
            let kinds = cases.kinds.join("; ");
            return inconclusive(&format!(
                "--faults, --waive, --only and --ignore leave no case; the command sent: {kinds}"
            ));
        }

        let not_run = match (self.seen.is_out_of_time, self.seen.is_interrupted) {
            (true, false) => "not run because the time ran out (raise --budget)",
            _ => "not run",
        };
        let findings = cases.findings.iter();
        let errors = findings
            .filter(|run| run.cause.kind == FailureKind::GaveUp)
            .count();
        let others = [
            (cases.findings.len() - errors, "misbehaved"),
            (errors, "gave up"),
            (cases.unconfirmed.len(), "failed once and not confirmed"),
            (cases.not_fired.len(), "never reached by their fault"),
            (cases.not_run.len(), not_run),
        ];
        for (count, what) in others.into_iter().filter(|(count, _)| *count > 0) {
            message.push_str(&format!(", {count} {what}"));
        }
        message.push_str(&cases.coverage.qualification());

        if cases.without_fault.is_some() {
            inconclusive(&format!(
                "the command sometimes fails without any fault; {message}"
            ))
        } else if !cases.findings.is_empty() {
            (Verdict::Failed, message)
        } else if cases.passed == cases.planned {
            (Verdict::Pass, message)
        } else {
            inconclusive(&message)
        }
    }

    fn finish(
        self,
        verdict: Verdict,
        message: String,
        mut cases: CasesByResult,
        first: &CaseRun,
    ) -> SweepOutcome {
        let has_guess = self.sweep.policy.is_strict && !cases.guesses().is_empty();
        let (verdict, message) = match verdict {
            Verdict::Pass if has_guess => (
                Verdict::Inconclusive,
                format!("{message}; --strict accepts no guess"),
            ),
            _ => (verdict, message),
        };
        let (verdict, message) = match (self.seen.is_interrupted, cases.planned > 1) {
            (false, _) => (verdict, message),
            (true, true) => (Verdict::Interrupted, format!("interrupted; {message}")),
            (true, false) => (Verdict::Interrupted, "interrupted".to_owned()),
        };

        cases.runs = self.seen.runs;
        let mut notices = run_limitation_notices(&first.trace);
        notices.extend(cases.coverage.notices());
        if !self.sweep.template.case.plan.lab.setup.apps.is_empty() {
            notices.push("only the command is tested, not the applications of --app".to_owned());
        }
        let warnings = self
            .seen
            .warnings
            .iter()
            .map(|(warning, injections)| SweepWarning {
                warning: warning.clone(),
                repro: self.repro(injections, false),
            });

        SweepOutcome {
            v: 1,
            cmd: "test",
            verdict,
            exit: verdict.exit().code(),
            message,
            ms: ms(now_us() - self.seen.start_us),
            sweep: cases,
            experience: self.seen.experienced_faults,
            warnings: warnings.collect(),
            notices,
        }
    }

    /// Returns the command line that runs the command once with these faults.
    fn repro(&self, injections: &[Injection], has_timed_out: bool) -> String {
        if injections.is_empty() {
            return self.sweep.repro_without_faults.clone();
        }
        let mut options = Vec::new();
        for injection in injections {
            options.extend(["--inject".into(), injection.to_string().into()]);
        }
        if has_timed_out && self.sweep.template.test.command.within.is_none() {
            let limit = format!("{}s", self.seen.case_time_limit.as_secs() + 1);
            options.extend(["--timeout".into(), limit.into()]);
        }
        let (before, after) = &self.sweep.repro_prefix_and_suffix;
        format!("{before} {} {after}", shell_join(&options))
    }

    /// Saves the failures, those with the fewest and earliest faults first.
    fn save_all(&mut self, mut cases: Vec<FailedCase>) -> Result<Vec<FailedRun>, LabError> {
        cases.sort_by_cached_key(|case| {
            let last = case.injections.last().map(|one| (one.nth > 1, one.fault));
            (
                case.injections.len(),
                last,
                format_injections(&case.injections),
            )
        });
        let saved = cases
            .iter()
            .map(|case| self.save(&case.injections, &case.run));
        saved.collect()
    }

    /// Describes a failure that has no run directory.
    fn describe(&self, injections: &[Injection], run: &CaseRun) -> FailedRun {
        let faults = Vec::from_iter(injections.iter().map(|injection| injection.fault.name()));
        let kind = injections.last().map(|injection| &injection.kind);

        let mut cause = run.cause.clone();
        let message = if injections.is_empty() {
            let found = FailureCause::of(run, &UsualOutput::default(), &FailurePolicy::default());
            cause = FailureCause::new(FailureKind::Misbehaved, &found.cause);
            "fails without any fault".to_owned()
        } else {
            format!("fails when {}", describe(injections))
        };

        let failed_verification = run.failed_verification().cloned();
        let has_only_warning = run.result.ok && failed_verification.is_none();
        FailedRun {
            fault: faults.join("+"),
            request: kind.map(ToString::to_string).unwrap_or_default(),
            op: kind.map(|kind| kind.op.clone()).unwrap_or_default(),
            path: kind.map(|kind| kind.path.clone()).unwrap_or_default(),
            message,
            usual_fix: (injections
                .last()
                .filter(|_| cause.kind == FailureKind::Misbehaved))
            .and_then(Injection::usual_fix),
            cause,
            hint: (run.effects.deadline_hint()).filter(|_| failed_verification.is_none()),
            end: match run.warnings.first().filter(|_| has_only_warning) {
                Some(_) => "a traffic warning".to_owned(),
                None => run.result.end.clone(),
            },
            ms: run.result.ms,
            tail: run.result.tail.clone(),
            failed_verification,
            repro: self.repro(injections, run.end == CommandEnd::TimedOut),
            folder: String::new(),
        }
    }

    /// Describes a failure and writes its run directory.
    fn save(&mut self, injections: &[Injection], run: &CaseRun) -> Result<FailedRun, LabError> {
        self.saved += 1;
        let mut finding = self.describe(injections, run);
        let faults = Vec::from_iter(injections.iter().map(|one| one.fault.name()));
        let name = match injections {
            [] => format!("{}-no-fault", self.saved),
            _ => format!("{}-{}-{}", self.saved, faults.join("+"), finding.op),
        };
        let run_dir = RunDir::create(&self.sweep.failures_dir.join(name))?;
        finding.folder = run_dir.path().display().to_string();
        run_dir.write_json("run.json", &self.record(&finding, injections, run))?;
        run_dir.write_ndjson(TRACE_FILE, &run.trace)?;
        output::save(&run_dir, &run.output)?;
        if run.failed_verification().is_some() {
            run_dir.write(&format!("{VERIFICATION}.log"), &run.verification_log)?;
        }
        Ok(finding)
    }

    /// Returns the contents of a failure's `run.json`.
    fn record(&self, finding: &FailedRun, injections: &[Injection], run: &CaseRun) -> RunRecord {
        let message = format!("the command {}", finding.message);
        let is_ok = run.result.ok && run.failed_verification().is_some();
        let mut expects = vec![ExpectationResult::for_program(
            None,
            finding.end.clone(),
            is_ok,
        )];
        expects.extend(run.verification.iter().map(|result| {
            ExpectationResult::for_program(
                Some(VERIFICATION.to_owned()),
                result.end.clone(),
                result.ok,
            )
        }));

        RunRecord {
            name: format!("The command {}", finding.message.replace('`', "")),
            file: RunSource::Sweep,
            ms: run.result.ms,
            server: run.server.clone(),
            verdict: Verdict::Failed,
            exit: Verdict::Failed.exit().code(),
            expects,
            programs: [&run.result]
                .into_iter()
                .chain(&run.verification)
                .cloned()
                .collect(),
            faults: injections.len(),
            story: injections.iter().map(ToString::to_string).collect(),
            repro: finding.repro.clone(),
            folder: finding.folder.clone(),
            ..self.sweep.template.case.skipped_record(&message)
        }
    }
}

/// Formats the faults of one case.
fn format_injections(injections: &[Injection]) -> String {
    let texts: Vec<String> = injections.iter().map(ToString::to_string).collect();
    texts.join(" + ")
}
