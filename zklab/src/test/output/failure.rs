//! The context of a failed `zklab test`: the faults at that time, and the applications' last output.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use zklab_account::views::fault_spans::FaultSpan;
use zklab_scenario::{RunRecord, Verdict, program};

use super::sweep::printable;
use crate::output::Printer;

/// Number of lines that are printed for each application.
const OUTPUT_LINES: usize = 5;

/// Faults and output that belong to a failure. It is empty for a run that passed.
#[derive(Debug, Default)]
pub(super) struct FailureContext {
    /// The faults that were active when the first program failed.
    pub(crate) active_faults: Vec<String>,
    /// The last lines of each application's output.
    pub(crate) app_output: BTreeMap<String, Vec<String>>,
}

impl FailureContext {
    pub(crate) fn of(record: &RunRecord, faults: &[FaultSpan]) -> Self {
        if matches!(record.verdict, Verdict::Pass | Verdict::Interrupted) {
            return Self::default();
        }
        let failed = record.programs.iter().filter(|ran| !ran.ok);
        let failed_us = failed.filter_map(|ran| ran.ended_us).min();
        let failed_us = failed_us.map(|us| us.saturating_sub(record.lab_start_us));
        let logs = fs::read_dir(Path::new(&record.folder).join("apps"));
        let output = logs.into_iter().flatten().flatten().filter_map(|log| {
            let name = log.file_name().to_str()?.strip_suffix(".log")?.to_owned();
            Some((name, program::tail(&log.path())))
        });
        Self {
            app_output: output.collect(),
            active_faults: failed_us.map_or_else(Vec::new, |at_us| active_at(faults, at_us)),
        }
    }

    /// Prints the last output of each application.
    pub(crate) fn print(&self, out: &Printer, record: &RunRecord) {
        for (app, lines) in &self.app_output {
            // The output of a crashed application is part of its own result.
            let step = format!("application {app}");
            if lines.is_empty() || record.programs.iter().any(|ran| ran.step == step) {
                continue;
            }
            out.stderr_line(&format!("last output of {app}:"));
            for line in &lines[lines.len().saturating_sub(OUTPUT_LINES)..] {
                out.stderr_line(&format!("     | {}", printable(line)));
            }
        }
    }
}

/// Returns the names of the faults that were active at a time.
fn active_at(faults: &[FaultSpan], at_us: u64) -> Vec<String> {
    let earlier = faults.iter().filter(|fault| fault.from_us <= at_us);
    let active = earlier.filter(|fault| fault.is_active || at_us <= fault.to_us);
    active.map(FaultSpan::name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::analysis::test_events::test_fault_span;

    #[test]
    fn fault_is_active_only_between_its_injection_and_its_heal() {
        let faults = [FaultSpan {
            text: "pause pg1".to_owned(),
            from_us: 10,
            to_us: 20,
            ..test_fault_span()
        }];
        for at_us in 8..23 {
            let is_active = (10..=20).contains(&at_us);
            assert_eq!(active_at(&faults, at_us).len(), usize::from(is_active));
        }
    }
}
