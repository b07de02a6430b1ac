//! The context of a failed `zklab test`: the faults at that time, and the applications' last output.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use zklab_account::views::fault_spans::FaultSpan;
use zklab_base::time_text::format_duration;
use zklab_scenario::{RunRecord, Verdict, program};

use super::sweep::printable;
use crate::output::Printer;

/// Maximum number of healed faults that are named.
const HEALED_MAX: usize = 3;
/// Number of lines that are printed for each application.
const OUTPUT_LINES: usize = 5;

/// Faults and output that belong to a failure. It is empty for a run that passed.
#[derive(Debug, Default)]
pub(super) struct FailureContext {
    /// The faults that were active when the first program failed.
    pub(crate) active_faults: Vec<String>,
    /// The last lines of each application's output.
    pub(crate) app_output: BTreeMap<String, Vec<String>>,
    fault_lines: Vec<String>,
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
            ..Self::of_faults(faults, failed_us)
        }
    }

    /// Describes the faults before `failed_us`. Without that time, names the last faults of the run.
    fn of_faults(faults: &[FaultSpan], failed_us: Option<u64>) -> Self {
        let at_us = failed_us.unwrap_or(u64::MAX);
        let earlier = faults.iter().filter(|fault| fault.from_us <= at_us);
        let (active, mut healed): (Vec<_>, Vec<_>) = earlier
            .partition(|fault| failed_us.is_some() && (fault.is_active || at_us <= fault.to_us));

        let mut fault_lines = Vec::from_iter(active.iter().map(|fault| {
            let age = format_duration(at_us - fault.from_us);
            format!("active at the failure: {}, for {age}", fault.name())
        }));
        if active.is_empty() && !healed.is_empty() && failed_us.is_some() {
            fault_lines.push("no fault was active at the failure".to_owned());
        }

        healed.sort_by_key(|fault| fault.to_us);
        fault_lines.extend(healed.iter().rev().take(HEALED_MAX).map(|fault| {
            let name = fault.name();
            let length = fault.to_us.saturating_sub(fault.from_us);
            let length = format_duration(length);
            match failed_us.map(|at_us| format_duration(at_us - fault.to_us)) {
                Some(age) => format!("ended {age} earlier: {name}, after {length}"),
                None => format!("among the last faults: {name}, for {length}"),
            }
        }));

        Self {
            active_faults: active.iter().map(|fault| fault.name()).collect(),
            fault_lines,
            ..Self::default()
        }
    }

    pub(crate) fn print(&self, out: &Printer, record: &RunRecord) {
        for line in &self.fault_lines {
            out.stderr_line(&format!("     {line}"));
        }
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
            let context = FailureContext::of_faults(&faults, Some(at_us));
            let is_active = (10..=20).contains(&at_us);
            assert_eq!(context.active_faults.len(), usize::from(is_active));
            let lines = context.fault_lines.join("\n");
            assert_eq!(lines.contains("pause pg1"), at_us >= 10, "{lines}");
            assert_eq!(lines.contains("no fault was active"), at_us > 20, "{lines}");
        }
        let context = FailureContext::of_faults(&faults, None);
        assert!(context.active_faults.is_empty() && context.fault_lines.len() == 1);
    }
}
