//! What the rules have found, and the verdict that follows from it.

use std::fmt;

use crate::artifacts::omission::Omission;
use crate::artifacts::record::harm_rank;
use crate::artifacts::record::{CheckResult, RunRecord, Verdict};
use crate::spec::expect::{ExpectationResult, Period, Timing};

/// Advice for a check that the host's lost time has kept from deciding.
pub(super) const USE_QUIETER_HOST: &str = "use a quieter host";

/// What every check returns: whether it held or failed, or else why it did not run.
pub(super) type Checked<T> = Result<T, Omission>;

/// Result of a built-in expectation that was checked.
#[derive(Debug)]
pub(super) enum Judgment {
    Held,
    Failed(ExpectationResult),
}

/// The results of all rules for one run.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) checks: Vec<CheckResult>,
    pub(super) expects: Vec<ExpectationResult>,
    pub(super) omissions: Vec<Omission>,
    /// The required faults that had no effect. Each makes the case inconclusive.
    pub(super) steps_without_effect: Vec<String>,
    /// Remarks on a passed case.
    pub(super) notes: Vec<String>,
    /// Description of the first server exit that no fault explains.
    pub(super) unexpected_exit: Option<String>,
    /// Why the missed expectations cannot be blamed on the servers, such as a host stall.
    pub(super) excuse: Option<Excuse>,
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
        numbers: None,
        timing: Timing::Duration {
            during: Period::Workload,
            limit_us: 0,
            got_us: None,
        },
    }
}

impl Findings {
    pub(super) fn add_omission(&mut self, check: &str, mut omission: Omission) {
        check.clone_into(&mut omission.check);
        self.omissions.push(omission);
    }

    pub(super) fn add_check(&mut self, name: &str, result: Checked<CheckResult>) {
        match result {
            Ok(result) => self.checks.push(result),
            Err(omission) => {
                self.checks
                    .push(CheckResult::skipped(name, &omission.reason));
                self.add_omission(name, omission);
            }
        }
    }

    pub(super) fn add_judgment(&mut self, name: &str, result: Checked<Judgment>) {
        match result {
            Ok(Judgment::Held) => {}
            Ok(Judgment::Failed(result)) => self.expects.push(result),
            Err(omission) => self.add_omission(name, omission),
        }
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
        record.spoiled_by_host =
            record.verdict == Verdict::Inconclusive && is_spoiled_by_host(&self);
        record.rule = first_failed(&self.checks).map(|check| check.rule.clone());
        record.checks = self.checks;
        record.expects = self.expects;
        record.omissions = self.omissions;
    }

    /// Returns the verdict and its reason. For a pass, that is what the case left out.
    fn verdict(&self) -> (Verdict, String) {
        if let Some(failed) = first_failed(&self.checks) {
            return (Verdict::Bug, format!("{}: {}", failed.rule, failed.message));
        }
        if let Some(text) = &self.unexpected_exit {
            return (Verdict::Died, text.clone());
        }

        // A limit that the host or the setup explains is not why a program failed.
        let is_excused = self.excuse.is_some() && !self.is_unrecovered;
        let mut results = Vec::from_iter(self.missed());
        results.sort_by_key(|result| is_excused && !result.is_about_program());

        // A failed user program fails the case even on an overloaded host. It is not blamed if the
        // ensemble that it depends on never recovered.
        let mut missed =
            Vec::from_iter(results.into_iter().map(ExpectationResult::describe)).join("; ");
        if self.missed().any(ExpectationResult::is_about_program) {
            if let Some(observed @ Excuse::Setup(_)) = &self.excuse {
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
                // A step without an effect must be fixed, and is why the case is not repeated.
                Some(why) => {
                    let reasons = [
                        &[format!("{why} ({missed})")],
                        &self.steps_without_effect[..],
                    ];
                    (Verdict::Inconclusive, reasons.concat().join("; "))
                }
                None => (Verdict::Missed, missed),
            };
        }

        if self.ops_ok == 0 {
            let text = "no operation succeeded, so nothing was tested";
            return (Verdict::Inconclusive, text.to_owned());
        }

        let required = self
            .omissions
            .iter()
            .filter(|omission| omission.is_required);
        let gaps = [
            self.steps_without_effect.clone(),
            Omission::describe_all(required),
        ]
        .concat();
        if !gaps.is_empty() {
            return (Verdict::Inconclusive, gaps.join("; "));
        }

        // Apache ZooKeeper may return stale data after a `sync` request.
        let sync = self
            .checks
            .iter()
            .filter(|check| check.rule == "sync" && check.count > 0);
        let mut notes = self.notes.clone();
        notes.extend(
            sync.map(|check| check.message.clone())
                .filter(|text| !text.is_empty()),
        );
        notes.extend(Omission::describe_beyond(&self.omissions, "", false));
        (Verdict::Pass, notes.join("; "))
    }
}

/// Returns the failed check that shows the worst harm.
fn first_failed(checks: &[CheckResult]) -> Option<&CheckResult> {
    let failed = checks.iter().filter(|check| check.has_failed());
    failed.min_by_key(|check| harm_rank(check, checks))
}

/// Reason why the missed expectations cannot be blamed on the servers.
#[derive(Debug)]
pub(super) enum Excuse {
    /// The scenario or the cluster explains them, and would do so in another attempt.
    Setup(String),
    /// The time that the host took from this run explains them.
    SlowHost(String),
}

impl fmt::Display for Excuse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Setup(reason) | Self::SlowHost(reason)) = self;
        f.write_str(reason)
    }
}

/// Returns true if a slow host is why an inconclusive case has no verdict. A step without an effect
/// is a defect of the scenario, even on such a host.
pub(super) fn is_spoiled_by_host(findings: &Findings) -> bool {
    if !findings.steps_without_effect.is_empty() {
        return false;
    }
    if findings.missed().next().is_some() {
        return matches!(findings.excuse, Some(Excuse::SlowHost(_)));
    }

    let mut omissions = findings.omissions.iter();
    omissions.any(|omission| omission.is_required && omission.advice == USE_QUIETER_HOST)
}

/// Returns the omission of a check that needs the end of the run.
pub(super) fn cut_short() -> Omission {
    Omission::required("the run was cut short", "let it finish")
}

/// Returns the omission of a limit or a check that was added to the scenario after the run.
pub(super) fn not_recorded() -> Omission {
    Omission::required("the run did not record it", "replay the case")
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let without_logs = |omission| verdict_after(|found| found.add_check("logs", Err(omission)));
        let text = || "logs not checked: why (how)".to_owned();
        assert_eq!(
            without_logs(Omission::inapplicable("why", "how")),
            (Verdict::Pass, text())
        );
        assert_eq!(
            without_logs(Omission::required("why", "how")),
            (Verdict::Inconclusive, text())
        );

        let (verdict, _) = verdict_after(|found| found.steps_without_effect.push("s1".to_owned()));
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
            status: serde_json::from_value(verdict.into()).unwrap(),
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
