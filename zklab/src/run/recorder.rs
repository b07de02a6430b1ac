//! Runs a queue of cases, and records and prints each result as it arrives.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use zklab_base::error::LabError;
use zklab_scenario::artifacts::planned::PlannedScenario;
use zklab_scenario::artifacts::saved_record::SavedRecord;
use zklab_scenario::{Case, HostMonitor, RunDir, RunRecord, Verdict, shell_path};

use super::args::{InconclusiveAs, KeepPolicy};
use super::queue::{CaseQueue, QueuedCase};
use super::step_log::StepLog;
use super::workers::{SharedQueue, WorkerEvent, lock};
use super::{ResultLog, RunOptions, output, target_lab};
use crate::context::{Context, interrupt};
use crate::output::Printer;
use crate::output::progress::Progress;
use crate::report::case_account::traffic_warnings;
use crate::report::run as page;
use crate::report::run::{CaseEntry, InconclusiveMapping};

/// Interval at which the runner checks for Ctrl-C.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Receiver of the workers' messages.
struct ResultRecorder<'a> {
    out: &'a Printer,
    options: &'a RunOptions,
    log: &'a mut ResultLog,
    progress: Progress,
    steps: StepLog,
    /// Whether the command has only one case, whose result then has its table even if it passes.
    is_only_case: bool,
    /// The last advice for a skipped case, which the next ones do not repeat.
    shown_hint: Option<String>,
}

/// Runs the cases, `jobs` at a time, and adds their results to `log`. Calls `inspect` for every case
/// before its run directory may be deleted.
pub(crate) fn run_queue(
    context: &Context,
    queue: CaseQueue,
    options: &RunOptions,
    log: &mut ResultLog,
    mut inspect: impl FnMut(&Case),
) -> Result<(), LabError> {
    let out = &context.out;
    interrupt::install_signal_handler()?;
    // Start monitoring the host now.
    let _ = HostMonitor::start();

    let mut recorder = ResultRecorder {
        out,
        options,
        log,
        progress: Progress::bar(out, queue.remaining()),
        // A round of `zklab chaos` has hundreds of steps.
        steps: StepLog::new(out.logs_steps && options.round.is_none(), options.jobs == 1),
        is_only_case: queue.remaining() == 1 && options.round.is_none(),
        shown_hint: None,
    };
    let (work, events) = SharedQueue::start_workers(queue, options)?;

    loop {
        recorder.log.save_if_due();

        // Running labs stop when this process exits.
        if interrupt::is_requested() && !work.has_records_to_check() {
            work.abort(&events, |line| recorder.progress.line(out, line));
            return Ok(());
        }

        let event = events.recv_timeout(INTERRUPT_POLL_INTERVAL);
        recorder.steps.show(out, &recorder.progress);
        match event {
            Ok(WorkerEvent::Started(scenario_index, pending, progress)) => {
                recorder.steps.add(&pending, progress);
                recorder.log.count_start(scenario_index);
                recorder.log.set_unfinished(pending);
            }
            Ok(WorkerEvent::Retrying { spoiled, pending }) => {
                recorder.steps.flush(&spoiled, out, &recorder.progress);
                recorder.log.set_unfinished(pending);
                (recorder.progress).suspend_while(|| output::retry(out, &spoiled));
            }
            Ok(WorkerEvent::Finished(queued, record)) => {
                recorder.steps.flush(&record, out, &recorder.progress);
                recorder.steps.remove(&record);
                target_lab::delete_workload_znodes(&queued.case);
                lock(&work.running).remove(&queued.case.folder);
                inspect(&queued.case);
                if recorder.record(&queued, record)? && options.fail_fast {
                    work.stop.store(true, Ordering::Relaxed);
                }
            }
            Ok(WorkerEvent::Failed(_)) if interrupt::is_requested() => {
                work.abort(&events, |_| ());
                return Ok(());
            }
            Ok(WorkerEvent::Failed(error)) => return Err(error),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }

    let is_stopped = interrupt::is_requested() || work.stop.load(Ordering::Relaxed);
    if options.deadline_us.is_some() && !is_stopped {
        let summary = &mut log.summary;
        let not_started = summary.planned.iter().map(PlannedScenario::not_started);
        let count = not_started.fold(0, u64::saturating_add);
        summary.left_out = usize::try_from(count).unwrap_or(usize::MAX);
    }
    Ok(())
}

impl ResultRecorder<'_> {
    /// Saves and prints the result of a case. Returns true if it counts as failed.
    fn record(&mut self, queued: &QueuedCase, mut record: RunRecord) -> Result<bool, LabError> {
        let Self { out, options, .. } = *self;
        let case = &queued.case;
        let has_run = queued.unsupported.is_none();
        let is_kept = options.keep.keeps(record.verdict == Verdict::Pass);
        if has_run {
            complete_record(case, &mut record, options)?;
        } else {
            self.log.count_start(queued.scenario_index);
        }
        if has_run && !is_kept {
            self.log.discard(&case.folder);
        }

        if record.unfinished {
            (self.progress).suspend_while(|| output::unfinished_case(out, &record));
            self.log.set_unfinished(record);
            return Ok(false);
        }

        let analysis = page::analyze(&record);
        let accepted = options.finds.add(&record, &analysis);
        let html = has_run.then(|| write_page(&record, &case.folder, options));
        let entry = report_entry(&record, html.flatten(), options);
        let has_failed = self.log.add(&record, entry, accepted.as_deref());

        // A result that the terminal has shown is also in the files.
        self.log.save_if_due();
        self.progress.suspend_while(|| {
            output::analyzed_case(
                out,
                &record,
                (&analysis, accepted.as_deref()),
                self.is_only_case,
            );
            if is_kept {
                output::private_files(out, &case.folder);
            }
        });

        let hint = queued.unsupported.as_ref().and_then(|why| why.hint.clone());
        if let Some(hint) = hint.filter(|hint| self.shown_hint.as_ref() != Some(hint)) {
            self.progress.line(out, &format!("       {hint}"));
            self.shown_hint = Some(hint);
        }

        let totals = output::finished_totals(&self.log.summary);
        self.progress.advance(&totals.to_string());
        self.steps.set_totals(totals.to_string());
        Ok(has_failed)
    }
}

/// Adds to `run.json` what the runner of a single attempt does not know: the earlier attempts, and
/// whether only `replay` reproduces the case. That is so if the original command would use files
/// that may change, or a data directory that the case has changed.
fn complete_record(
    case: &Case,
    record: &mut RunRecord,
    options: &RunOptions,
) -> Result<(), LabError> {
    let is_kept = options.keep.keeps(record.verdict == Verdict::Pass);
    let names_files = RunDir::has_saved_files(&case.folder) || case.plan.lab.has_data_directory();
    let prefers_replay = case.place.is_new() && is_kept && names_files;
    if prefers_replay {
        record.repro = format!("zklab replay {}", shell_path(&case.folder));
    }

    match RunDir::open(&case.folder) {
        Ok(dir) if prefers_replay || !record.earlier_attempts.is_empty() => {
            dir.write_json("run.json", record)
        }
        _ => Ok(()),
    }
}

/// Writes the HTML report of a case, unless it passed and no report is wanted. Returns the path at
/// which the report stays.
fn write_page(record: &RunRecord, run_dir: &Path, options: &RunOptions) -> Option<String> {
    let has_passed = record.verdict == Verdict::Pass;
    if has_passed && options.html.is_none() && options.keep != KeepPolicy::All {
        return None;
    }

    // A failure to write the report must not lose the verdict.
    let name = page::write_html(run_dir).ok()?;
    let Some(dir) = &options.html else {
        let is_kept = options.keep.keeps(has_passed);
        return is_kept.then(|| name.display().to_string());
    };

    let copy = dir.join(format!("{}.html", run_dir.file_name()?.display()));
    std::fs::copy(name, &copy).ok()?;
    Some(copy.display().to_string())
}

/// Builds the entry of a finished case for the JUnit report and the index. `report` is the path of
/// its HTML report.
pub(super) fn report_entry(
    record: &RunRecord,
    report: Option<String>,
    options: &RunOptions,
) -> CaseEntry {
    // `run.json` also has the signatures of a find.
    let run_dir = (!record.is_unsupported()).then(|| Path::new(&record.folder));
    let saved = run_dir.and_then(|dir| Some(SavedRecord::read(dir).ok()?.with_command_output(dir)));
    let failed_dir = run_dir.filter(|_| record.verdict != Verdict::Pass);

    CaseEntry {
        run: saved.map_or_else(|| record.clone(), |saved| saved.record),
        report,
        cause: failed_dir.and_then(page::read_root_cause),
        warnings: failed_dir.map_or_else(Vec::new, |dir| traffic_warnings(record, dir)),
        inconclusive_as: InconclusiveMapping::from_option(
            options.inconclusive_as.map(InconclusiveAs::name),
        ),
    }
}
