//! `zklab shrink`: minimizes a failed case, and leaves a directory for a bug report.
//!
//! Invariant: that directory always holds the smallest run that has failed so far, so an
//! interruption loses nothing.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::json;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_scenario::plan::shrink as smaller;
use zklab_scenario::runner::{self, Driver, StopConditions};
use zklab_scenario::{Plan, RunDir, RunRecord, ServerSelection, Verdict, shell_path};

use super::case;
use super::failure::FailureIdentity;
use super::saved_run::SavedRun;
use crate::context::{Context, interrupt};
use crate::output::progress::Progress;
use crate::report::run as page;
use crate::report::run::{RunData, SUMMARY_FILE};
use crate::run::args::chaos::ShrinkArgs;

/// Name of the result's directory, inside the run directory.
const REPORT_DIR: &str = "bug-report";
/// Start of the names of all other files that `shrink` creates in the run directory.
const ATTEMPT_PREFIX: &str = "shrink-";
/// Number of runs that show how reliably the result fails.
const CONFIRMATIONS: u32 = 5;
/// Interval at which a running attempt checks for Ctrl-C.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// State of one `zklab shrink` command.
struct Shrinker<'a> {
    context: &'a Context,
    args: &'a ShrinkArgs,
    original: SavedRun,
    failure: FailureIdentity,
    /// Whether the unchanged case has shown that the message of its exception varies.
    has_varying_message: bool,
    /// The original failure and the first different one of an attempt, if there was one.
    first_difference: Option<String>,
    /// Number of attempts that had a different failure.
    different_count: u32,
    begun: Instant,
    attempts: u32,
    has_conclusive_attempt: bool,
    /// The plan in the result's directory, and the number of operations of its run.
    best: (Plan, u64),
}

pub(crate) fn shrink(context: &Context, args: &ShrinkArgs) -> Result<Exit, LabError> {
    interrupt::install_signal_handler()?;
    let saved = SavedRun::read(&args.run, &args.lab)?;
    let original = &saved.record;
    if matches!(original.verdict, Verdict::Pass | Verdict::Inconclusive) {
        return Err(LabError::usage(format!(
            "{} did not fail ({}), so there is nothing to minimize",
            args.run.display(),
            original.verdict
        )));
    }

    saved.prepare(context, true)?;

    let plan = saved.plan.clone();
    let mut shrinker = Shrinker::new(context, args, saved)?;
    let start = shrinker.best.0.clone();
    let progress = Progress::start(&context.out, "reproducing the failure");
    if shrinker.fails(&start, args.tries)? != Some(true) && !interrupt::is_requested() {
        return Err(shrinker.not_reproduced());
    }

    let mut error = None;
    let found = smaller::shrink(&start, |plan| {
        progress.set_message(&format!(
            "{} steps, {} nodes",
            plan.steps.len(),
            plan.lab.nodes
        ));
        shrinker.fails(plan, args.tries).unwrap_or_else(|failure| {
            error = Some(failure);
            None
        })
    });
    if let Some(error) = error {
        return Err(error);
    }

    let mut confirmations = Some(0);
    for _ in 0..CONFIRMATIONS {
        let failed = shrinker.fails(&found.plan, 1)?;
        confirmations = confirmations
            .zip(failed)
            .map(|(count, failed)| count + u32::from(failed));
    }
    drop(progress);

    shrinker.print_result(context, &plan, found.tried, confirmations)?;
    Ok(if interrupt::is_requested() {
        Exit::Interrupted
    } else {
        Exit::Ok
    })
}

impl<'a> Shrinker<'a> {
    /// Starts with the result of an earlier `shrink`, or else saves the original run as the result.
    fn new(
        context: &'a Context,
        args: &'a ShrinkArgs,
        mut saved: SavedRun,
    ) -> Result<Self, LabError> {
        // The run directory may have been moved.
        saved.record.folder = args.run.display().to_string();
        let original = saved.record.clone();
        let plan = saved.plan.clone();
        let mut shrinker = Self {
            context,
            args,
            failure: FailureIdentity::of(&original, &args.run),
            has_varying_message: false,
            first_difference: None,
            different_count: 0,
            begun: Instant::now(),
            attempts: 0,
            has_conclusive_attempt: false,
            best: (plan.clone(), original.load.ops),
            original: saved,
        };

        let dir = shrinker.report_dir();
        if let Ok(earlier) = SavedRun::read(&dir, &args.lab) {
            let note = format!(
                "note: continuing from {}; delete it to start again",
                dir.display()
            );
            context.out.stderr_line(&note);
            shrinker.best = (earlier.plan, earlier.record.load.ops);
        } else {
            let copy = shrinker.next_attempt_dir();
            copy_run(&args.run, &copy).doing(|| format!("cannot write {}", copy.display()))?;
            shrinker.save(&copy, original, &plan)?;
        }
        Ok(shrinker)
    }

    fn report_dir(&self) -> PathBuf {
        self.args.run.join(REPORT_DIR)
    }

    fn next_attempt_dir(&mut self) -> PathBuf {
        self.attempts += 1;
        let dir = self
            .args
            .run
            .join(format!("{ATTEMPT_PREFIX}{}", self.attempts));
        // A command that was killed may have left it.
        let _ = fs::remove_dir_all(&dir);
        dir
    }

    /// Runs a plan until it fails like the original, and then saves that run. Returns `None` if the
    /// time budget is used up or the user has interrupted the command.
    fn fails(&mut self, plan: &Plan, tries: u32) -> Result<Option<bool>, LabError> {
        for _ in 0..tries {
            if self.begun.elapsed() > self.args.budget || interrupt::is_requested() {
                return Ok(None);
            }
            let dir = self.next_attempt_dir();
            let record = self.run(plan, &dir);
            if let Some(record) = record.as_ref().filter(|_| !self.has_conclusive_attempt) {
                self.original.warn_about_other_servers(self.context, record);
            }
            self.has_conclusive_attempt |= record.as_ref().is_some_and(|record| {
                !matches!(record.verdict, Verdict::Inconclusive | Verdict::Environment)
            });
            if let Some(record) = record.filter(|record| self.compare(plan, record, &dir)) {
                return self.save(&dir, record, plan).map(|()| Some(true));
            }
            // Leftover files are harmless.
            let _ = fs::remove_dir_all(&dir);
        }
        Ok((!interrupt::is_requested()).then_some(false))
    }

    /// Runs a plan once. Returns `None` if it could not be run or was interrupted.
    fn run(&self, plan: &Plan, dir: &Path) -> Option<RunRecord> {
        let servers = ServerSelection::of(&plan.lab.setup).ok()?;
        let mut case = case(plan.clone(), servers, self.original.net).ok()?;
        dir.clone_into(&mut case.folder);
        let own = case.clone();
        let attempt = thread::Builder::new()
            .spawn(move || runner::run(&own, Driver::Plan, &StopConditions::default()))
            .ok()?;
        while !attempt.is_finished() {
            // The lab stops when this process exits.
            if interrupt::is_requested() {
                case.clean_up();
                return None;
            }
            thread::sleep(INTERRUPT_POLL_INTERVAL);
        }
        attempt
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            .ok()
    }

    /// Returns true if the attempt in `dir` has failed like the original, and counts it if it has
    /// another failure.
    fn compare(&mut self, plan: &Plan, record: &RunRecord, dir: &Path) -> bool {
        let attempt = FailureIdentity::of(record, dir);
        if self.failure.is_repeated_by(&attempt) {
            return true;
        }

        // The best plan so far has already failed like the original.
        let is_unchanged = *plan == self.best.0;
        if (is_unchanged || self.has_varying_message) && self.failure.has_same_place(&attempt) {
            self.has_varying_message = true;
            return true;
        }

        if attempt.is_failure() {
            self.different_count += 1;
            (self.first_difference)
                .get_or_insert_with(|| self.failure.describe_difference(&attempt));
        }
        false
    }

    fn describe_different_failures(&self) -> Option<String> {
        let difference = self.first_difference.as_ref()?;
        Some(match self.different_count {
            1 => format!("ignored 1 attempt with a different failure:\n{difference}"),
            count => {
                format!("ignored {count} attempts with different failures, such as:\n{difference}")
            }
        })
    }

    /// Makes the run in `dir` the result.
    fn save(&mut self, dir: &Path, mut record: RunRecord, plan: &Plan) -> Result<(), LabError> {
        let target = self.report_dir();
        record.folder = target.display().to_string();
        record.repro = format!("zklab replay {}", shell_path(&target));
        record.shrink.clear();
        let run_dir = RunDir::open(dir)?;
        run_dir.write_json("run.json", &record)?;
        run_dir.write("README.md", &page::bug_report(&RunData::read(dir)?, plan))?;
        page::write_html(dir)?;
        let previous = self.next_attempt_dir();
        // There is no previous result at first.
        let _ = fs::rename(&target, &previous);
        fs::rename(dir, &target).doing(|| format!("cannot write {}", target.display()))?;
        let _ = fs::remove_dir_all(previous);
        self.best = (plan.clone(), record.load.ops);
        RunDir::open(&self.args.run)?.write("shrunk.toml", &plan.to_toml())
    }

    fn not_reproduced(&self) -> LabError {
        let tries = self.args.tries;
        let cause = if let Some(difference) = self.describe_different_failures() {
            format!("the failure did not recur in {tries} attempts; {difference}")
        } else if self.has_conclusive_attempt {
            format!("the failure did not recur in {tries} attempts")
        } else {
            format!(
                "all {tries} attempts were inconclusive: the host is too busy or lacks a required \
                 feature"
            )
        };
        LabError::new(Exit::Inconclusive, cause).hint(format!(
            "raise --tries; `zklab replay` shows how often the case fails. The bug report so far \
             is in {}",
            self.report_dir().display()
        ))
    }

    /// Prints how much smaller than `plan` the result is, and notes that in `shrunk.toml`.
    fn print_result(
        &self,
        context: &Context,
        plan: &Plan,
        tried: u32,
        confirmations: Option<u32>,
    ) -> Result<(), LabError> {
        let small = &self.best.0;
        let ops = [self.original.record.load.ops, self.best.1];
        let steps = [plan.steps.len(), small.steps.len()];
        let nodes = [plan.lab.nodes, small.lab.nodes];
        let refails = match confirmations {
            Some(count) => format!("failed in {count} of {CONFIRMATIONS} reruns"),
            None if interrupt::is_requested() => "interrupted".to_owned(),
            None => "no time left to confirm the result".to_owned(),
        };
        let line = format!(
            "{} steps → {}, {} ops → {}, {} nodes → {}; {refails}",
            steps[0], steps[1], ops[0], ops[1], nodes[0], nodes[1],
        );

        let folder = RunDir::open(&self.args.run)?;
        folder.write("shrunk.toml", &format!("# {line}\n{}", small.to_toml()))?;
        let file = folder.file("shrunk.toml").display().to_string();
        let report = self.report_dir().display().to_string();

        context.out.json(&json!({
            "v": 1, "cmd": "shrink", "steps": steps, "nodes": nodes, "ops": ops,
            "refails": confirmations, "tried": tried, "file": file, "bug_report": report,
            "different_failures": self.different_count,
        }));
        if let Some(difference) = self.describe_different_failures() {
            context.out.line(&difference);
        }
        let took = Duration::from_secs(self.begun.elapsed().as_secs());
        context.out.line(&format!("{line} → {file}   ({took:?})"));
        context.out.line(&format!("bug report: {report}"));
        Ok(())
    }
}

/// Copies a run directory, without its command's summary and the files that `shrink` has created.
fn copy_run(from: &Path, to: &Path) -> std::io::Result<()> {
    let entries = fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()?;

    // The copy of `lab-files/private` must stay private.
    let mode = fs::metadata(from)?.mode() | 0o700;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(to)?;

    for entry in entries {
        let (name, kind) = (
            entry.file_name().to_string_lossy().into_owned(),
            entry.file_type()?,
        );
        if name.starts_with(ATTEMPT_PREFIX)
            || [REPORT_DIR, "shrunk.toml", SUMMARY_FILE].contains(&&*name)
        {
            continue;
        }
        if kind.is_dir() {
            copy_run(&entry.path(), &to.join(name))?;
        } else if kind.is_file() {
            fs::copy(entry.path(), to.join(name))?;
        }
    }
    Ok(())
}
