//! Sweeps one test for a test framework, which runs the test and its fixtures.
//!
//! The pytest plugin and the JUnit extension start `zklab __sweep`, and exchange lines with it
//! whose fields are separated by tabs. `>` is a line from the framework, and `<` a line to it:
//!
//! ```text
//! > sweep ALLOW_ERRORS FAULTS INJECTION…    ALLOW_ERRORS is true or false; -FAULT is a waiver
//! < run DESCRIPTION                         the framework sets up the test
//! > save ARE_REPLACED LAB…                  in the first run, before the test's own fixtures
//! < saved
//! > begin LAB
//! < armed LIMIT_MS                          it runs the test's body; 0 means no limit
//! > end passed|failed|timed-out
//! < healed                                  it tears the test down
//! > result STATUS CAUSE                     of the whole run; STATUS may also be gave-up
//! < finding RUN TEXT INJECTION…             RUN counts from 0
//! < done STATE SUMMARY                      complete, incomplete or no-requests
//! ```
//!
//! `save` is optional, and names the labs that later runs may share. ARE_REPLACED is true if every
//! client opens a new session after an expiry.
//!
//! Instead of any line, zklab may send `error MESSAGE`. It exits when its input ends.
//!
//! Users may have copied an earlier plugin, which sends `output LINE…` instead of `result`, after
//! an optional `teardown-failed`. Those lines are classified like the output of a command.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};
use std::time::Duration;

use tokio::sync::mpsc;
use zklab_base::clock::ms;
use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::relay::TraceKind;
use zklab_net::traffic::count_noun;
use zklab_net::traffic::sessions::longest_timeout;

use super::case::{CaseRun, CommandEnd};
use super::cause::{FailureCause, FailureKind};
use super::error_output::UsualOutput;
use super::faults::ArmedFaults;
use super::injection::{Injection, describe};
use super::queue::{CaseQueue, CaseResults, FailedCase, Job};
use super::shared_lab::{SharedLab, StartState};
use super::{CaseFilter, FailurePolicy, block_on, case_time_limit, plan, shared_lab};
use crate::ExistingLab;
use crate::artifacts::output::OutputLine;
use crate::artifacts::record::ProgramResult;
use crate::lab::Lab;

/// Hidden subcommand that runs [`serve`].
pub const SUBCOMMAND: &str = "__sweep";
/// Time limit of a single case, for which there is no run without faults to derive one from.
const SINGLE_CASE_LIMIT: Duration = Duration::from_secs(180);
/// Summary of a sweep that had nothing to aim a fault at.
const NO_REQUESTS: &str = "no fault was tried: the test's body sent no request to the lab";

/// Connection to the test framework.
struct Framework {
    lines: mpsc::UnboundedReceiver<String>,
    /// Number of runs that have ended.
    runs: usize,
    /// Name of the latest run's lab.
    lab_name: String,
    /// The labs that were running before the first run.
    saved_labs: Vec<SharedLab>,
    /// Whether every client opens a new session after an expiry.
    are_sessions_replaced: bool,
    /// The lab of the first run, unless a later run has used another.
    shared_lab: Option<SharedLab>,
    /// The data with which each run on the shared lab starts, and the data that the sweep leaves.
    start_and_end: Option<(StartState, StartState)>,
}

/// Sweeps one test over standard input and output.
pub fn serve() -> Result<(), LabError> {
    let (sender, lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock().lines().map_while(Result::ok);
        input.try_for_each(|line| sender.send(line))
    });
    let framework = Framework {
        lines,
        runs: 0,
        lab_name: String::new(),
        saved_labs: Vec::new(),
        are_sessions_replaced: false,
        shared_lab: None,
        start_and_end: None,
    };
    let result = block_on(framework.sweep());
    result.inspect_err(|error| drop(send(&["error", &error.cause])))
}

fn send(fields: &[&str]) -> Result<(), LabError> {
    let fields = Vec::from_iter(fields.iter().map(|one| one.replace(['\t', '\n'], " ")));
    writeln!(std::io::stdout(), "{}", fields.join("\t"))
        .doing(|| "cannot write to the test framework".to_owned())
}

fn parse_all<'t, T: std::str::FromStr<Err = String>>(
    texts: impl Iterator<Item = &'t str>,
) -> Result<Vec<T>, LabError> {
    let parsed = texts.filter(|text| !text.is_empty()).map(str::parse);
    parsed.collect::<Result<_, _>>().map_err(LabError::usage)
}

fn fields_after(keyword: &str, line: &str) -> Result<Vec<String>, LabError> {
    let mut fields = line.split('\t').map(str::to_owned);
    if fields.next().as_deref() != Some(keyword) {
        let cause = format!("expected {keyword:?} from the test framework, got {line:?}");
        return Err(LabError::usage(cause));
    }
    Ok(fields.collect())
}

impl Framework {
    /// Returns the fields of the next line after its first one, which must be `keyword`.
    async fn receive(&mut self, keyword: &str) -> Result<Vec<String>, LabError> {
        fields_after(keyword, &self.lines.recv().await.unwrap_or_default())
    }

    async fn sweep(mut self) -> Result<(), LabError> {
        let options = self.receive("sweep").await?;
        let [allows_errors, faults, injections @ ..] = options.as_slice() else {
            return Err(LabError::usage("the test framework sent too few options"));
        };

        let policy = FailurePolicy {
            allows_errors: allows_errors == "true",
            ..FailurePolicy::default()
        };
        let faults = faults.split(',').map(str::trim);
        let filter = CaseFilter {
            faults: parse_all(faults.clone().filter(|name| !name.starts_with('-')))?,
            waived: parse_all(faults.filter_map(|name| name.strip_prefix('-')))?,
            only: Vec::new(),
            ignore: Vec::new(),
            targets_per_kind: 1,
        };

        let injections = parse_all(injections.iter().map(String::as_str))?;
        if !injections.is_empty() {
            return self.run_single_case(injections, policy).await;
        }

        let baseline = self.run(&[], Duration::ZERO).await?;
        if !baseline.result.ok {
            send(&["finding", "0", "fails without any fault"])?;
            return send(&["done", "incomplete", "no fault was tried"]);
        }

        let baseline = self.repeat_on_shared_lab(baseline).await?;
        if !baseline.result.ok {
            return report_unrepeatable(&baseline, &self.release_shared_lab().await);
        }

        let timeout = longest_timeout(&baseline.trace);
        let mut queue = CaseQueue::new(&baseline, filter, policy);
        let notes = self.spare_shared_sessions(&mut queue, &baseline);
        while queue.tally.failure_without_fault.is_none()
            && let Some(job) = queue.next()
        {
            let limit = Self::time_limit(&job, &baseline, timeout);
            let run = self.run(&job.injections, limit).await?;
            queue.on_result(job, Box::new(run));
        }

        let leftovers = self.release_shared_lab().await;
        let tally = queue.finish();
        match &tally.failure_without_fault {
            Some(run) if !leftovers.is_empty() => report_unrepeatable(run, &leftovers),
            _ => report(&tally, &(notes + &leftovers)),
        }
    }

    /// Finds data on which the test is repeatable, if its lab has outlived the `first` run. Returns
    /// the last run, which has failed if there is no such data.
    async fn repeat_on_shared_lab(&mut self, first: CaseRun) -> Result<CaseRun, LabError> {
        let mut saved = std::mem::take(&mut self.saved_labs).into_iter();
        let Ok(running) = SharedLab::attach(&self.lab_name).await else {
            return Ok(first);
        };
        let saved = saved.find(|lab| lab.name() == self.lab_name);
        let lab = self.shared_lab.insert(saved.unwrap_or(running));
        let states = lab.start_states(&first.trace).await;
        let (limit, mut last) = (case_time_limit(&first), first);
        if states.is_empty() {
            // The data cannot be restored, so the test must pass on what it has left.
            return self.run(&[], limit).await;
        }
        for state in &states {
            self.start_and_end = states.last().map(|end| (state.clone(), end.clone()));
            last = self.run(&[], limit).await?;
            if last.result.ok {
                break;
            }
        }
        Ok(last)
    }

    /// Removes the cases that would break a client which later runs need. Returns a clause on them.
    fn spare_shared_sessions(&self, queue: &mut CaseQueue, baseline: &CaseRun) -> String {
        let (Some(lab), Some((start, _))) = (&self.shared_lab, &self.start_and_end) else {
            return String::new();
        };
        let trace = &baseline.trace;
        let sessions = lab.irreplaceable_sessions(start, trace, self.are_sessions_replaced);
        let excluded = queue.exclude(|one| shared_lab::ends_any(one, trace, &sessions));
        if excluded.is_empty() {
            return String::new();
        }
        let faults = BTreeSet::from_iter(excluded.iter().map(|one| one.fault.name()));
        format!(
            "; not tried: {} of {}, which would end a session that other tests need (connect in \
             each test to try them)",
            count_noun(excluded.len(), "case"),
            Vec::from_iter(faults).join(", ")
        )
    }

    /// Leaves a shared lab with the data that one run without faults leaves. Returns a clause on why
    /// the data could not always be restored, or an empty string.
    async fn release_shared_lab(&mut self) -> String {
        let Some(mut lab) = self.shared_lab.take() else {
            return String::new();
        };
        // An ephemeral znode that the first run has left may be gone with its session by now.
        let problem = lab.problem.take();
        if let Some((_, end)) = &self.start_and_end {
            lab.reset(end).await;
        }
        problem.map_or_else(String::new, |problem| {
            format!(
                "; the shared lab's data was not fully reset: {problem} (give the test its own lab)"
            )
        })
    }

    /// Returns the name of the run's lab, after saving the labs that the framework names before.
    async fn receive_begin(&mut self) -> Result<String, LabError> {
        let line = self.lines.recv().await.unwrap_or_default();
        let Ok(fields) = fields_after("save", &line) else {
            return Ok(fields_after("begin", &line)?.concat());
        };
        self.are_sessions_replaced = fields.first().is_some_and(|field| field == "true");
        for name in fields.iter().skip(1) {
            // A lab of a parallel test may have stopped.
            self.saved_labs.extend(SharedLab::attach(name).await.ok());
        }
        send(&["saved"])?;
        Ok(self.receive("begin").await?.concat())
    }

    fn time_limit(job: &Job, baseline: &CaseRun, timeout: Duration) -> Duration {
        case_time_limit(baseline) * job.time_limit_factor() + 2 * job.fault_duration(timeout)
    }

    async fn run_single_case(
        &mut self,
        injections: Vec<Injection>,
        policy: FailurePolicy,
    ) -> Result<(), LabError> {
        let mut run = Box::new(self.run(&injections, SINGLE_CASE_LIMIT).await?);
        run.cause = FailureCause::of(&run, &UsualOutput::default(), &policy);
        if run.result.ok && plan::kinds(&run.trace).is_empty() {
            return send(&["done", "no-requests", NO_REQUESTS]);
        }
        let mut tally = CaseResults::default();
        if run.effects.fired.contains(&false) && run.result.ok {
            tally.not_fired.push(injections);
        } else if run.result.ok {
            tally.recovered.push(injections);
        } else if policy.is_allowed(&run) && run.effects.fired.contains(&true) {
            tally.gave_up.push(FailedCase { injections, run });
        } else {
            tally.confirmed.push(FailedCase { injections, run });
        }
        report(&tally, "")
    }

    /// Updates the status of a run after its teardown. Returns its cause, or else its output.
    async fn receive_result(
        &mut self,
        end: &mut String,
    ) -> Result<(Option<FailureCause>, Vec<String>), LabError> {
        let line = self.lines.recv().await.unwrap_or_default();
        match Vec::from_iter(line.split('\t'))[..] {
            ["result", status, cause] => {
                status.clone_into(end);
                let kind = if status == "gave-up" {
                    FailureKind::GaveUp
                } else {
                    FailureKind::Misbehaved
                };
                Ok((Some(FailureCause::new(kind, cause)), Vec::new()))
            }
            ["teardown-failed"] => {
                "failed".clone_into(end);
                Ok((None, self.receive("output").await?))
            }
            _ => Ok((None, fields_after("output", &line)?)),
        }
    }

    /// Has the framework run the test once.
    async fn run(
        &mut self,
        injections: &[Injection],
        limit: Duration,
    ) -> Result<CaseRun, LabError> {
        if let (Some(lab), Some((start, _))) = (&mut self.shared_lab, &self.start_and_end) {
            lab.reset(start).await;
        }
        send(&["run", &describe(injections)])?;
        self.lab_name = self.receive_begin().await?;
        self.shared_lab.take_if(|lab| lab.name() != self.lab_name);

        let lab = Lab::attach(&ExistingLab::inspect(&self.lab_name)?)?;
        let info: LabInfo = lab.call(Request::Info).await?;
        let faults = ArmedFaults::arm(&lab, &info, injections).await?;
        let begin_us = faults.now_us();
        send(&["armed", &limit.as_millis().to_string()])?;

        let mut end = tokio::select! {
            end = self.receive("end") => end?.concat(),
            error = faults.run() => return Err(error),
        };
        let effects = faults.effects().await?;
        let mut trace = faults.trace()?;
        // The requests of the fixtures are no targets, but their responses show what they created.
        trace.retain(|record| record.t_us >= begin_us || record.kind != TraceKind::Request);

        faults.heal().await;
        send(&["healed"])?;
        let (cause_from_framework, lines) = self.receive_result(&mut end).await?;

        self.runs += 1;
        let t_us = effects.end_us;
        Ok(CaseRun {
            number: self.runs - 1,
            end: if end == "timed-out" {
                CommandEnd::TimedOut
            } else {
                CommandEnd::Exited
            },
            result: ProgramResult {
                step: String::new(),
                command: String::new(),
                ok: end == "passed",
                end,
                ms: ms(effects.end_us - begin_us),
                ended_us: None,
                tail: Vec::new(),
            },
            verification: None,
            verification_log: String::new(),
            effects,
            cause: FailureCause::default(),
            cause_from_framework,
            trace,
            warnings: Vec::new(),
            output: lines
                .into_iter()
                .map(|text| OutputLine { t_us, text })
                .collect(),
            server: String::new(),
        })
    }
}

/// Reports a `run` without faults that has failed on what earlier runs left behind.
fn report_unrepeatable(run: &CaseRun, leftovers: &str) -> Result<(), LabError> {
    let text = format!("fails without any fault when it runs again{leftovers}");
    send(&["finding", &run.number.to_string(), &text])?;
    let summary = format!("the test is not repeatable{leftovers}");
    send(&["done", "incomplete", &summary])
}

/// Sends one finding for each exception, with all faults and requests that cause it, and the
/// summary, which ends with `notes`.
fn report(tally: &CaseResults, notes: &str) -> Result<(), LabError> {
    if let Some(run) = &tally.failure_without_fault {
        send(&[
            "finding",
            &run.number.to_string(),
            "sometimes fails without any fault",
        ])?;
        return send(&["done", "incomplete", &format!("the test is flaky{notes}")]);
    }

    let mut rest = Vec::from_iter(&tally.confirmed);
    rest.sort_by_key(|case| (case.run.cause.kind, case.injections.len()));
    // A build would ignore an incomplete sweep, and so excuse the failed check.
    rest.extend(&tally.unconfirmed);
    while let Some(first) = rest.first().copied() {
        let similar = rest.extract_if(.., |case| case.run.cause.is_like(&first.run.cause));
        let mut text = format!("fails when {}", describe(&first.injections));
        if tally
            .unconfirmed
            .iter()
            .any(|case| case.run.number == first.run.number)
        {
            text += " (only once, so the bug may be a race)";
        }
        if let Some(hint) = first.run.effects.deadline_hint() {
            text += &format!(" ({hint})");
        }
        for other in similar.skip(1) {
            text += &format!("; also when {}", describe(&other.injections));
        }

        let fields = ["finding".to_owned(), first.run.number.to_string(), text].into_iter();
        let fields = Vec::from_iter(fields.chain(first.injections.iter().map(ToString::to_string)));
        send(&Vec::from_iter(fields.iter().map(String::as_str)))?;
    }

    if tally.finished() == 0 {
        let (state, summary) = match tally.coverage.requests {
            0 => ("no-requests", NO_REQUESTS),
            _ => (
                "incomplete",
                "no fault was tried: the selected faults apply to none of the test's requests",
            ),
        };
        return send(&[
            "done",
            state,
            &(summary.to_owned() + &tally.coverage.qualification() + notes),
        ]);
    }

    let is_complete = tally.passed() + tally.confirmed.len() == tally.finished();
    let state = if is_complete {
        "complete"
    } else {
        "incomplete"
    };
    send(&["done", state, &(summarize(tally) + notes)])
}

/// Describes the results of a test's cases, and what was not tried.
fn summarize(tally: &CaseResults) -> String {
    let mut summary = tally.describe_passed();
    for (kind, verb) in [
        (FailureKind::Misbehaved, "misbehaved"),
        (FailureKind::GaveUp, "gave up"),
    ] {
        let confirmed = tally.confirmed.iter();
        let count = confirmed.filter(|case| case.run.cause.kind == kind).count();
        if count > 0 {
            summary += &format!(", {count} {verb}");
        }
    }

    let failed = tally
        .confirmed
        .iter()
        .filter_map(|case| case.injections.first());
    let faults = BTreeSet::from_iter(failed.map(|injection| injection.fault.name()));
    if !faults.is_empty() {
        summary += &format!("; fails under {}", Vec::from_iter(faults).join(", "));
    }
    for notice in &tally.notices {
        summary += &format!("; {notice}");
    }

    let unconfirmed = tally
        .unconfirmed
        .iter()
        .map(|case| (&case.injections, "failed only once"));
    let not_fired = tally
        .not_fired
        .iter()
        .map(|injections| (injections, "not tried"));
    for (injections, result) in unconfirmed.chain(not_fired) {
        summary += &format!("; {result}: {}", describe(injections));
    }

    summary += &tally.coverage.qualification();
    if tally.has_only_given_up() {
        summary += "; the test's body never ran to its end under a fault";
    }
    if !tally.coverage.untried_faults.is_empty() {
        summary += &format!("; no case of {}", tally.coverage.untried_faults.join(", "));
    }
    summary
}
