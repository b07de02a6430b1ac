//! Shows what the running cases are doing.
//!
//! With one case at a time, each fault, heal and election gets a line on stderr. With several, their lines would mix, so
//! the progress bar has each case's current step. A log without that bar never stays silent for long.

use std::time::{Duration, Instant};

use zklab_scenario::{CaseProgress, RunRecord};

use crate::output::Printer;
use crate::output::progress::Progress;

/// Time without output after which the current activities are printed.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The running cases, and what has been shown of them.
#[derive(Debug)]
pub(super) struct StepLog {
    cases: Vec<RunningCase>,
    /// Whether lines may be printed at all.
    has_lines: bool,
    is_sequential: bool,
    last_output: Instant,
    /// The totals of the finished cases, for the progress bar.
    totals: String,
}

#[derive(Debug)]
struct RunningCase {
    folder: String,
    label: String,
    progress: CaseProgress,
}

impl StepLog {
    pub(super) fn new(has_lines: bool, is_sequential: bool) -> Self {
        Self {
            cases: Vec::new(),
            has_lines,
            is_sequential,
            last_output: Instant::now(),
            totals: String::new(),
        }
    }

    pub(super) fn add(&mut self, pending: &RunRecord, progress: CaseProgress) {
        self.cases.push(RunningCase {
            folder: pending.folder.clone(),
            label: pending.label(),
            progress,
        });
    }

    /// Prints the last lines of a case, which its result follows.
    pub(super) fn flush(&self, finished: &RunRecord, out: &Printer, bar: &Progress) {
        let case = (self.cases.iter()).find(|case| case.folder == finished.folder);
        let shown = case.filter(|_| self.shows_steps());
        print(
            &shown.map_or_else(Vec::new, |case| case.progress.take_lines(true)),
            out,
            bar,
        );
    }

    fn shows_steps(&self) -> bool {
        self.has_lines && self.is_sequential
    }

    pub(super) fn remove(&mut self, finished: &RunRecord) {
        self.cases.retain(|case| case.folder != finished.folder);
        self.last_output = Instant::now();
    }

    pub(super) fn set_totals(&mut self, totals: String) {
        self.totals = totals;
    }

    /// Prints what has happened since the last call, and updates the progress bar.
    pub(super) fn show(&mut self, out: &Printer, bar: &Progress) {
        print(&self.take_due_lines(Instant::now(), out.progress), out, bar);

        let mut message = self.totals.clone();
        for case in &self.cases {
            if let Some((activity, _)) = case.progress.current() {
                message += &format!("\n  {}: {activity}", case.label);
            }
        }
        bar.set_message(&message);
    }

    fn take_due_lines(&mut self, now: Instant, has_bar: bool) -> Vec<String> {
        let is_silent = now - self.last_output >= SILENCE_MAX;
        let mut lines = Vec::new();

        // The next case can start before the result of this one is printed.
        let shown_count = if self.is_sequential {
            1
        } else {
            self.cases.len()
        };
        for case in self.cases.iter().take(shown_count) {
            if self.shows_steps() {
                lines.extend(case.progress.take_lines(false));
            }

            let Some((activity, since)) = case.progress.current() else {
                continue;
            };
            if is_silent && !has_bar {
                let seconds = (now - since).as_secs();
                let label = if self.is_sequential {
                    String::new()
                } else {
                    format!("{}: ", case.label)
                };
                lines.push(format!("{:>9}  {label}{activity}, {seconds} s so far", "…"));
            }
        }

        lines.retain(|_| self.has_lines);
        if !lines.is_empty() {
            self.last_output = now;
        }
        lines
    }
}

fn print(lines: &[String], out: &Printer, bar: &Progress) {
    if !lines.is_empty() {
        bar.suspend_while(|| out.stderr_line(&lines.join("\n")));
    }
}
