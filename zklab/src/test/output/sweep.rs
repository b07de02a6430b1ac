//! Terminal output of `zklab test --sweep` and `--inject`, on stderr like that of `zklab test`.

use std::path::Path;

use zklab_base::time_text::format_ms;
use zklab_net::traffic::count_noun;
use zklab_scenario::Verdict;
use zklab_scenario::apptest::sweep::{FailedRun, FailureGroup, SweepOutcome, SweepProgress};

use super::experience_line;
use crate::output::Printer;
use crate::output::progress::Progress;
use crate::report::run::EXACT_VERDICT_ADVICE;

/// Number of further cases that are listed for one group of failures.
const SIMILAR_CASES_MAX: usize = 3;
/// Maximum number of characters shown of an output line.
const LINE_MAX: usize = 200;

/// Progress indicator of a sweep.
#[derive(Debug)]
pub(crate) struct SweepDisplay<'p> {
    out: &'p Printer,
    progress: Option<Progress>,
}

impl<'p> SweepDisplay<'p> {
    pub(crate) fn start(out: &'p Printer) -> Self {
        let progress = Some(Progress::start(out, "running the command without faults"));
        Self { out, progress }
    }

    pub(crate) fn update(&mut self, progress: &SweepProgress<'_>) {
        match *progress {
            SweepProgress::Planned {
                baseline_ms,
                kinds,
                cases,
                jobs,
                estimate,
                time_left,
            } => {
                self.progress = None;
                self.out.stderr_line(&format!(
                    "without faults: passed in {}, {} of request; running {}, {jobs} at a time, \
                     in about {} s",
                    format_ms(baseline_ms),
                    count_noun(kinds, "kind"),
                    count_noun(cases, "case"),
                    estimate.as_secs() + 1,
                ));
                if estimate > time_left {
                    self.out.stderr_line(&format!(
                        "WARN the budget leaves only {} s; pass --budget {}m, select requests with \
                         --only, or sweep each test on its own with `pytest --zklab-sweep`",
                        time_left.as_secs(),
                        (estimate.as_secs() * 2).div_ceil(60).max(1),
                    ));
                }
                self.progress = Some(Progress::bar(self.out, cases as u64));
            }
            SweepProgress::RunEnded {
                injections,
                end,
                finished,
                planned,
                failed,
            } => {
                let Some(bar) = &self.progress else { return };
                bar.set_position(finished as u64, planned as u64);
                bar.set_message(&format!("{failed} failed"));
                let faults: Vec<String> = injections.iter().map(ToString::to_string).collect();
                let faults = if faults.is_empty() {
                    "no fault".to_owned()
                } else {
                    faults.join(" + ")
                };
                bar.suspend_while(|| self.out.print_verbose(&format!("{faults}: {end}")));
            }
            SweepProgress::RestartingWithOneJob => {
                self.progress = None;
                self.out.stderr_line(
                    "the command failed without a fault while other cases ran; repeating the \
                     sweep with --jobs 1 (for parallel runs, keep files in $ZKLAB_CASE_DIR)",
                );
            }
        }
    }
}

/// Prints the failures, the warnings and the verdict. `index` is the sweep's HTML report.
pub(crate) fn print_outcome(out: &Printer, outcome: &SweepOutcome, index: Option<&Path>) {
    out.json(outcome);
    let paint = out.stderr_colorizer();
    let cases = &outcome.sweep;
    for group in cases.misbehavior() {
        print_group(out, &group);
    }

    if let all @ [first, ..] = cases.all_that_gave_up().as_slice() {
        let (mark, advice) = if cases.gave_up.is_empty() {
            (paint.red("FAIL"), "--allow-errors counts that as passed")
        } else {
            ("note:".to_owned(), "that counts as passed")
        };
        out.stderr_line(&format!(
            "{mark} the command gave up in {} ({}); {advice}",
            count_noun(all.len(), "case"),
            distinct_causes(all),
        ));
        // The one case of `--inject` has no index that would lead to its report.
        if index.is_none() && !first.folder.is_empty() {
            out.stderr_line(&format!("     {}", first.message));
            out.stderr_line(&format!("     report: {}/report.html", first.folder));
        }
    }

    print_guesses(out, &cases.guesses());
    for case in &cases.not_fired {
        let mark = paint.yellow("SKIP");
        out.stderr_line(&format!(
            "{mark} {case}: the command did not send this request"
        ));
    }
    for warning in &outcome.warnings {
        let mark = paint.yellow("WARN");
        out.stderr_line(&format!("{mark} {}", warning.warning.message));
        out.stderr_line(&format!(
            "     reproduce: {}",
            out.complete_command(&warning.repro)
        ));
    }
    for notice in &outcome.notices {
        out.stderr_line(&format!("note: {notice}"));
    }
    if let Some(index) = index {
        out.stderr_line(&format!("report of all cases: {}", index.display()));
    }

    let line = experience_line(&outcome.experience);
    out.stderr_line(&match cases.runs {
        1 => line,
        runs => format!("in {runs} runs, {line}"),
    });
    let mark = match outcome.verdict {
        Verdict::Pass => paint.green("PASS"),
        Verdict::Failed => paint.red("FAIL"),
        _ => paint.yellow("INCOMPLETE"),
    };
    out.stderr_line(&format!(
        "{mark} {} ({})",
        outcome.message,
        format_ms(outcome.ms)
    ));
}

pub(super) fn printable(line: &str) -> String {
    crate::output::text::printable(line)
        .chars()
        .take(LINE_MAX)
        .collect()
}

fn print_group(out: &Printer, group: &FailureGroup<'_>) {
    let paint = out.stderr_colorizer();
    let first = group.runs[0];
    let others = &group.runs[1..];
    out.stderr_line(&if group.is_confirmed {
        format!("{} {}", paint.red("FAIL"), first.message)
    } else {
        format!("{} {} (not confirmed)", paint.yellow("FAIL"), first.message)
    });

    out.stderr_line(&format!(
        "     {}",
        first.describe_end(&format_ms(first.ms))
    ));
    for line in first.decisive_lines() {
        out.stderr_line(&format!("     | {}", printable(line)));
    }
    if let Some(hint) = &first.hint {
        out.stderr_line(&format!("     {hint}"));
    }

    for other in others.iter().take(SIMILAR_CASES_MAX) {
        out.stderr_line(&format!("     also {}", other.message));
    }
    if let more @ 1.. = others.len().saturating_sub(SIMILAR_CASES_MAX) {
        out.stderr_line(&format!(
            "     also fails in {}",
            count_noun(more, "other case")
        ));
    }

    out.stderr_line(&format!("     report: {}/report.html", first.folder));
    out.stderr_line(&format!(
        "     reproduce: {}",
        out.complete_command(&first.repro)
    ));
}

/// Prints the cases that passed only by a guess, and the output that may show a failed check.
fn print_guesses(out: &Printer, guesses: &[(&FailedRun, Vec<&str>)]) {
    if guesses.is_empty() {
        return;
    }
    out.stderr_line(&format!(
        "{} in {}, zklab guessed from the last message that the command gave up; look for a failed \
         check in what it printed only under faults",
        out.stderr_colorizer().yellow("WARN"),
        count_noun(guesses.len(), "case"),
    ));
    for (run, lines) in guesses.iter().filter(|(_, lines)| !lines.is_empty()) {
        out.stderr_line(&format!("     {}:", run.message));
        for line in lines {
            out.stderr_line(&format!("     | {}", printable(line)));
        }
    }
    out.stderr_line(&format!("     {EXACT_VERDICT_ADVICE}"));
}

/// Lists the first few causes of these failures that differ.
fn distinct_causes(runs: &[&FailedRun]) -> String {
    const SHOWN_MAX: usize = 3;
    let mut causes = Vec::new();
    for (at, run) in runs.iter().enumerate() {
        if !runs[..at].iter().any(|one| one.cause.is_like(&run.cause)) {
            causes.push(printable(&run.cause.cause));
        }
    }
    if causes.len() > SHOWN_MAX {
        causes.truncate(SHOWN_MAX);
        causes.push("…".to_owned());
    }
    causes.join("; ")
}
