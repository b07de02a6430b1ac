//! Selects what the result of a case shows of its account, for the terminal, Markdown, JUnit and HTML.

use std::ops::Range;
use std::path::Path;

use zklab_account::Account;
use zklab_account::costs::CostRow;
use zklab_account::costs::table::CostTable;
use zklab_account::fault_periods::FaultPeriods;
use zklab_net::traffic::summary::TrafficSummary;
use zklab_scenario::artifacts::load_series::LoadSeries;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use super::account::{self, AccountRow, RowStyle};
use super::analysis::witness;
use super::costs::TableFormat;
use crate::output::Printer;

/// The account of a case, and the part of it that concerns a failure.
#[derive(Debug)]
pub(crate) struct CaseAccount<'a> {
    run: &'a RunRecord,
    pub(crate) account: &'a Account,
    /// The time within which the case has failed, if its evidence shows that.
    failure_us: Option<Range<u64>>,
}

impl<'a> CaseAccount<'a> {
    /// Returns `None` if the run has no account.
    pub(crate) fn of(run: &'a RunRecord) -> Option<Self> {
        let account = run.account.as_ref()?;
        let has_failed = run.verdict.is_failure();
        Some(Self {
            run,
            account,
            failure_us: has_failed.then(|| failure_period(run, account)).flatten(),
        })
    }

    /// Returns the summary, and the figure of a missed limit that the summary lacks.
    pub(crate) fn summary(&self) -> Vec<String> {
        let mut missed = self.run.expects.iter().filter(|expect| !expect.ok);
        let has_missed_quorum = missed.any(|expect| expect.what == "quorum_regained_within");
        let pause = (self.account.describe_unexplained_pause()).filter(|_| has_missed_quorum);
        self.account.summary().into_iter().chain(pause).collect()
    }

    /// Returns the rows of the faults that were active when the case failed, if there are any.
    pub(crate) fn failure_table(&self) -> Option<CostTable<'a>> {
        let period = self.failure_us.as_ref()?;
        let was_active =
            |row: &CostRow| row.faults.last().is_some_and(|last| last.overlaps(period));
        let table = CostTable::new(&self.account.costs, was_active);
        (!table.entries.is_empty()).then_some(table)
    }

    /// Returns the rows of the failure, or else all rows.
    pub(crate) fn table(&self) -> CostTable<'a> {
        let whole = || CostTable::new(&self.account.costs, |_| true);
        self.failure_table().unwrap_or_else(whole)
    }

    /// Returns the timeline around a violation.
    pub(crate) fn excerpt(&self) -> Vec<AccountRow> {
        match &self.failure_us {
            Some(period) if self.run.verdict == Verdict::Bug => {
                account::rows_around(self.account, period)
            }
            _ => Vec::new(),
        }
    }

    /// Returns the lines on the data and the convergence, which claim only checks that ran.
    pub(crate) fn checks(&self) -> Vec<String> {
        let recovery = self.run.recovery.as_ref();
        let convergence = recovery.map(|recovery| recovery.describe_convergence());
        self.run
            .describe_history()
            .into_iter()
            .chain(convergence)
            .collect()
    }

    /// Formats the table and the excerpt, or with `-v` all rows and the timeline.
    pub(crate) fn table_lines(&self, format: TableFormat) -> Vec<String> {
        if format.style.is_complete {
            return format.lines_with_timeline(self.account);
        }

        let mut lines = format.lines(self.table());
        let excerpt = self.excerpt();
        if !excerpt.is_empty() {
            lines.extend((!lines.is_empty()).then(String::new));
            lines.push("around the violation:".to_owned());
            lines.extend(account::format_rows(&excerpt, format.width));
        }
        lines
    }

    /// Formats the summary, the table, the settings of a failure and the checks for a terminal. The table
    /// is not indented.
    pub(crate) fn terminal_lines(
        &self,
        out: &Printer,
        indent: usize,
        has_table: bool,
    ) -> Vec<String> {
        let indented = |text: &String| out.fit(&format!("{:indent$}{text}", ""), indent + 2);
        let mut lines = Vec::from_iter(self.summary().iter().map(indented));

        let format = account::table_format(out, RowStyle::of_terminal(out, self.run));
        let table = if has_table {
            self.table_lines(format)
        } else {
            Vec::new()
        };
        if !table.is_empty() {
            lines.push(format!("\n{}\n", table.join("\n")));
        }

        let settings = self.account.describe_settings();
        let settings = settings.filter(|_| self.run.verdict.is_failure());
        lines.extend(settings.iter().chain(&self.checks()).map(indented));
        lines
    }
}

/// Returns the warnings about the applications' requests, which may explain a failed program.
pub(crate) fn traffic_warnings(run: &RunRecord, run_dir: &Path) -> Vec<String> {
    if run.failed_programs().next().is_none() {
        return Vec::new();
    }

    let traffic = TrafficSummary::read(run_dir, &FaultPeriods::default()).unwrap_or_default();
    Vec::from_iter(traffic.warnings.into_iter().map(|warning| warning.message))
}

/// Returns the time within which a run has failed, if its evidence shows that. The time at which a
/// user's check fails does not date the bug.
fn failure_period(run: &RunRecord, account: &Account) -> Option<Range<u64>> {
    match run.verdict {
        Verdict::Bug => {
            let witness = witness::of_run(run, &LoadSeries::default());
            let times_us = || witness.iter().filter_map(|entry| entry.from_us);
            let first_us = times_us().min()?;

            // The final state has no time, and a single operation may be a write that was lost later.
            let is_timed = witness.iter().all(|entry| entry.from_us.is_some());
            let last_us = times_us().max().filter(|_| is_timed && witness.len() > 1);
            Some(first_us..last_us.unwrap_or(account.end_us))
        }
        Verdict::Died => {
            // A fault can excuse some of several exits.
            let crashes = || account.steps().filter(|step| step.is_crash);
            Some(crashes().next()?.at_us..crashes().next_back()?.at_us)
        }
        Verdict::Failed => None,
        _ => {
            let missed = run.expects.iter().find(|expect| !expect.ok)?;
            match missed.find_period() {
                Some(find) => find(account),
                None => account
                    .convergence_period()
                    .filter(|_| missed.what == "all serve"),
            }
        }
    }
}

#[cfg(test)]
mod tests;
