//! What the rules have found, and the verdict that follows from it.

use crate::scenario::artifacts::read::harm_rank;
use crate::scenario::artifacts::record::{CheckResult, CheckStatus, NO_CASES, RunRecord, Verdict};
use crate::scenario::spec::expect::{ExpectationResult, Period, Timing};

/// The results of all rules for one run.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) checks: Vec<CheckResult>,
    pub(super) expects: Vec<ExpectationResult>,
    /// What the run should have shown but did not. Each entry makes the case inconclusive.
    pub(super) gaps: Vec<String>,
    /// What a passed case has left out.
    pub(super) notes: Vec<String>,
    /// Description of the first server exit that no fault explains.
    pub(super) unexpected_exit: Option<String>,
    /// Why the missed expectations cannot be blamed on the servers, such as a host stall.
    pub(super) excuse: Option<String>,
    /// Whether the ensemble failed to serve again at the end of the run.
    pub(super) is_unrecovered: bool,
    /// Number of successful operations.
    pub(super) ops_ok: u64,
}

/// Returns an unmet expectation in which the host's lost time has already been allowed for.
pub(super) fn missed(what: &str, got: String, wanted: String) -> ExpectationResult {
    ExpectationResult {
        what: what.to_owned(),
        wanted,
        got,
        ok: false,
        timing: Timing::Duration {
            during: Period::Workload,
            limit_us: 0,
            got_us: None,
        },
    }
}

impl Findings {
    pub(super) fn add_unchecked(&mut self, what: &str, why: &str) {
        self.gaps.push(format!("{what} not checked: {why}"));
    }

    pub(super) fn has_failed_check(&self) -> bool {
        self.checks.iter().any(CheckResult::has_failed)
    }

    pub(super) fn missed(&self) -> impl Iterator<Item = &ExpectationResult> {
        self.expects.iter().filter(|result| !result.ok)
    }

    /// Stores the results and the verdict.
    pub(super) fn store_in(self, record: &mut RunRecord) {
        (record.verdict, record.message) = self.verdict();
        record.rule = first_failed(&self.checks).map(|check| check.rule.clone());
        record.checks = self.checks;
        record.expects = self.expects;
    }

    /// Returns the verdict and its reason. For a pass, that is what the case left out.
    fn verdict(&self) -> (Verdict, String) {
        if let Some(failed) = first_failed(&self.checks) {
            return (Verdict::Bug, format!("{}: {}", failed.rule, failed.message));
        }
        if let Some(text) = &self.unexpected_exit {
            return (Verdict::Died, text.clone());
        }

        // A failed user program fails the case even on an overloaded host. It is not blamed if the
        // ensemble that it depends on never recovered.
        let mut missed = Vec::from_iter(self.missed().map(ExpectationResult::describe)).join("; ");
        if self.missed().any(ExpectationResult::is_about_program) {
            if let Some(observed) = &self.excuse {
                missed += &format!(" (also observed: {observed})");
            }
            let verdict = if self.is_unrecovered {
                Verdict::Missed
            } else {
                Verdict::Failed
            };
            return (verdict, missed);
        }
        if !missed.is_empty() {
            return match &self.excuse {
                Some(why) => (Verdict::Inconclusive, format!("{why} ({missed})")),
                None => (Verdict::Missed, missed),
            };
        }

        if self.ops_ok == 0 {
            let text = "no operation succeeded, so nothing was tested";
            return (Verdict::Inconclusive, text.to_owned());
        }

        // All history rules are skipped for the same reason, which is shown once.
        let mut incomplete =
            Vec::from_iter(self.checks.iter().filter(|check| check.is_incomplete()));
        incomplete.dedup_by_key(|check| &check.message);
        let mut gaps = self.gaps.clone();
        gaps.extend(incomplete.into_iter().map(describe_skipped));
        if !gaps.is_empty() {
            return (Verdict::Inconclusive, gaps.join("; "));
        }
        (Verdict::Pass, self.omissions())
    }

    fn omissions(&self) -> String {
        let mut notes = self.notes.clone();
        let mut without_cases = Vec::new();
        for check in &self.checks {
            match check.status() {
                CheckStatus::Skipped if check.message == NO_CASES => {
                    without_cases.push(&*check.rule)
                }
                CheckStatus::Skipped => notes.push(describe_skipped(check)),
                // Apache ZooKeeper may return stale data after a `sync` request.
                _ if check.rule == "sync" && !check.message.is_empty() => {
                    notes.push(check.message.clone())
                }
                _ => {}
            }
        }

        if !without_cases.is_empty() {
            notes.push(format!(
                "the history has no case for {}",
                without_cases.join(", ")
            ));
        }
        notes.join("; ")
    }
}

fn describe_skipped(check: &CheckResult) -> String {
    format!("{} not checked: {}", check.rule, check.message)
}

/// Returns the failed check that shows the worst harm.
fn first_failed(checks: &[CheckResult]) -> Option<&CheckResult> {
    let failed = checks.iter().filter(|check| check.has_failed());
    failed.min_by_key(|check| harm_rank(check, checks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::artifacts::record::EXISTING_LAB_SKIP_REASON;

    fn verdict_after(change: impl FnOnce(&mut Findings)) -> (Verdict, String) {
        let mut findings = Findings {
            ops_ok: 1,
            ..Findings::default()
        };
        change(&mut findings);
        findings.verdict()
    }

    #[test]
    fn pass_requires_every_step_and_check() {
        let with_check =
            |why| verdict_after(|found| found.checks.push(CheckResult::skipped("logs", why)));
        assert_eq!(with_check(EXISTING_LAB_SKIP_REASON).0, Verdict::Pass);
        let text = "logs not checked: bad checksum".to_owned();
        assert_eq!(with_check("bad checksum"), (Verdict::Inconclusive, text));

        let (verdict, _) =
            verdict_after(|found| found.gaps.push("step s1 had no effect".to_owned()));
        assert_eq!(verdict, Verdict::Inconclusive);
    }

    #[test]
    fn program_is_not_blamed_for_an_unrecovered_ensemble() {
        for (is_unrecovered, expected) in [(false, Verdict::Failed), (true, Verdict::Missed)] {
            let (verdict, _) = verdict_after(|found| {
                found
                    .expects
                    .push(ExpectationResult::for_program(None, String::new(), false));
                found.is_unrecovered = is_unrecovered;
            });
            assert_eq!(verdict, expected);
        }
    }

    #[test]
    fn failed_checks_are_ranked_by_root_cause() {
        let check = |rule: &str, verdict: &str| CheckResult {
            verdict: verdict.to_owned(),
            ..CheckResult::skipped(rule, "")
        };
        let name = |checks: &[CheckResult]| first_failed(checks).map(|check| check.rule.clone());
        let watches = check("watches", "fail");
        let mut checks = vec![check("reads", "pass"), watches, check("digest", "pass")];
        assert_eq!(name(&checks).as_deref(), Some("watches"));
        checks.push(check("ephemerals", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("ephemerals"));
        checks.insert(0, check("zxid-order", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("zxid-order"));
        checks.insert(0, check("digest", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("zxid-order"));
        checks.push(check("multi", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("multi"));
        checks.push(check("logs", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("logs"));
        checks.push(check("acked-writes", "fail"));
        assert_eq!(name(&checks).as_deref(), Some("acked-writes"));
        checks.retain(|check| check.rule != "logs");
        assert_eq!(name(&checks).as_deref(), Some("multi"));
        checks.retain(|check| check.rule != "multi");
        assert_eq!(name(&checks).as_deref(), Some("acked-writes"));
        assert_eq!(name(&[]), None);
    }
}
