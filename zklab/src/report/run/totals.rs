//! The number of cases with each kind of result, as the terminal and the reports state it.

use std::fmt;

use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use super::InconclusiveMapping;

/// Numbers of cases by their result.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) passed: usize,
    pub(crate) failed: usize,
    /// Cases that the host cannot run.
    pub(crate) skipped: usize,
    pub(crate) inconclusive: usize,
    /// Inconclusive cases that `--inconclusive-as` has moved to `passed` or `failed`.
    pub(crate) counted_inconclusive: usize,
    pub(crate) unfinished: usize,
    pub(crate) accepted: usize,
    pub(crate) retries: usize,
    pub(crate) not_started: u64,
}

impl Totals {
    /// Counts one entry of a report.
    pub(super) fn add(&mut self, run: &RunRecord, mapping: InconclusiveMapping) {
        self.retries += run.earlier_attempts.len();
        match run.verdict {
            _ if run.not_started > 0 => {
                self.not_started = self.not_started.saturating_add(run.not_started);
            }
            _ if run.is_unfinished() => self.unfinished += 1,
            _ if run.accepted.is_some() => self.accepted += 1,
            Verdict::Pass => self.passed += 1,
            Verdict::Inconclusive if mapping == InconclusiveMapping::Failed => {
                self.failed += 1;
                self.counted_inconclusive += usize::from(!run.is_unsupported());
            }
            Verdict::Inconclusive if run.is_unsupported() => self.skipped += 1,
            Verdict::Inconclusive if mapping == InconclusiveMapping::Passed => {
                self.passed += 1;
                self.counted_inconclusive += 1;
            }
            Verdict::Inconclusive => self.inconclusive += 1,
            _ => self.failed += 1,
        }
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} passed, {} failed, {} skipped",
            self.passed, self.failed, self.skipped
        )?;
        if self.inconclusive > 0 {
            write!(f, ", {} inconclusive", self.inconclusive)?;
        }
        if self.counted_inconclusive > 0 {
            write!(f, " ({} of these inconclusive)", self.counted_inconclusive)?;
        }

        let retries = if self.retries == 1 {
            "retry"
        } else {
            "retries"
        };
        for (count, kind) in [
            (self.unfinished as u64, "unfinished"),
            (self.accepted as u64, "accepted"),
            (self.retries as u64, retries),
            (self.not_started, "not started"),
        ] {
            if count > 0 {
                write!(f, ", {count} {kind}")?;
            }
        }
        Ok(())
    }
}

/// Describes the attempts of a case that was repeated, given why each earlier one was inconclusive.
pub(crate) fn describe_attempts(earlier: &[String]) -> Option<String> {
    let count = earlier.len() + 1;
    (count > 1).then(|| format!("{count} attempts; repeated after: {}", earlier.join(" · ")))
}
