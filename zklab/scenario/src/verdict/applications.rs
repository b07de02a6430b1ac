//! Judges what the application of `zklab test` has experienced.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use zklab_ensemble::fault::takeover::{FaultImpact, TakeoverOutcome};
use zklab_net::relay::OTHER_CLIENTS_APP_NAME;
use zklab_net::traffic::experience::{ExperiencedFaultCounts, apps_with_process_faults};
use zklab_net::traffic::summary::TrafficSummary;
use zklab_net::traffic::warnings::TrafficWarning;

use crate::artifacts::facts::TestPolicy;
use crate::artifacts::faults::read_fault_periods;
use crate::artifacts::record::{RunRecord, Verdict};
use crate::artifacts::unreached::UnreachedFaults;

/// Applies `--strict`: a run does not pass if it has a traffic warning, or if its faults did not
/// reach the application.
pub(super) fn apply_policy(dir: &Path, policy: TestPolicy, record: &mut RunRecord) {
    if !policy.is_strict || record.verdict != Verdict::Pass {
        return;
    }

    let summary = ApplicationSummary::read(dir, record, policy);
    if let Some(warning) = summary.warnings.first() {
        record.verdict = Verdict::Failed;
        record.message.clone_from(&warning.message);
    } else if let Some(reason) = summary.untested_reason() {
        record.verdict = Verdict::Inconclusive;
        record.message = reason;
    }
}

/// What the traffic of one run shows about the application.
#[derive(Debug)]
pub struct ApplicationSummary {
    /// `None` if the lab had no relay.
    pub experience: Option<ExperiencedFaultCounts>,
    /// The same counts for the command, and for each application that connected.
    by_app: BTreeMap<String, ExperiencedFaultCounts>,
    /// The applications that were killed, stopped or paused, or that a takeover has tested.
    tested_apps: BTreeSet<String>,
    /// Patterns of the traffic that are likely to be bugs.
    pub warnings: Vec<TrafficWarning>,
    /// Remarks on the traffic.
    pub notices: Vec<String>,
    /// Description of the last fault that hit the application, with its time.
    pub last_fault: Option<String>,
    unreached: UnreachedFaults,
    /// What the test demands.
    pub policy: TestPolicy,
}

impl ApplicationSummary {
    /// Analyzes the trace in a run directory.
    #[must_use]
    pub fn read(dir: &Path, record: &RunRecord, policy: TestPolicy) -> Self {
        let faults = read_fault_periods(dir);
        let traffic = TrafficSummary::read(dir, &faults);
        let experience = traffic.as_ref().map(TrafficSummary::total);
        let traffic = traffic.unwrap_or_default();

        let mut summary = Self {
            experience,
            tested_apps: apps_with_process_faults(&faults, traffic.by_app.keys()),
            by_app: traffic.by_app,
            warnings: traffic.warnings,
            notices: traffic.notices,
            last_fault: traffic.last_fault,
            unreached: UnreachedFaults::read(dir),
            policy,
        };
        summary.add_takeovers(record);
        summary
    }

    /// Counts both applications of each takeover as tested. If the run had only faults of owners,
    /// the other standbys count too, because such a fault needs just one successor.
    fn add_takeovers(&mut self, record: &RunRecord) {
        let all = &record.applications.takeovers;
        let of_owners = all
            .iter()
            .filter(|takeover| takeover.fault.impact != FaultImpact::Indirect);
        let has_other_faults =
            BTreeSet::from_iter(of_owners.map(|takeover| &takeover.fault.id)).len() < record.faults;
        for takeover in all
            .iter()
            .filter(|takeover| takeover.outcome == TakeoverOutcome::TakenOver)
        {
            let owners = takeover.new_owner.iter().chain([&takeover.victim]);
            self.tested_apps
                .extend(owners.filter_map(|owner| owner.app.clone()));
            if !has_other_faults {
                self.tested_apps.extend(self.by_app.keys().cloned());
            }
        }
    }

    /// Returns why the run has not tested the application under its faults, if it has not.
    #[must_use]
    pub fn untested_reason(&self) -> Option<String> {
        let reasons = [self.no_fault_reason(), self.unreached.describe()];
        (reasons.into_iter().flatten()).reduce(|first, second| format!("{first}; {second}"))
    }

    fn no_fault_reason(&self) -> Option<String> {
        if !self.policy.expects_faults {
            return None;
        }
        let Some(total) = self.experience else {
            let reason = "the lab has no client relay";
            return Some(format!(
                "unknown whether a fault reached the application: {reason}"
            ));
        };

        let missed = self.by_app.iter().find(|(app, own)| {
            let is_workload =
                *app == OTHER_CLIENTS_APP_NAME && (self.policy.is_service || own.sessions == 0);
            !own.has_fault() && !is_workload && !self.tested_apps.contains(*app)
        });
        let (subject, sessions) = match missed.map(|(app, own)| (app.as_str(), own.sessions)) {
            _ if !total.has_fault() && self.tested_apps.is_empty() => {
                ("the application".to_owned(), total.sessions)
            }
            Some((OTHER_CLIENTS_APP_NAME, sessions)) => ("the command".to_owned(), sessions),
            Some((app, sessions)) => (format!("the application {app}"), sessions),
            None => return None,
        };

        let advice = match sessions {
            0 => "it opened no session on the servers in ZK_HOSTS",
            _ if self.policy.is_service => "choose faults that its traffic can trigger",
            _ => "let it run longer, or use --sweep",
        };
        Some(format!(
            "no fault reached {subject}, so its error handling was not tested; {advice}"
        ))
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_judged_separately_from_applications() {
        let mut trace = zklab_net::traffic::test_trace::TestTrace::default();
        trace
            .connect(1)
            .push_lost_response(1, "delete /a")
            .connect(2);
        let dir = tempfile::tempdir().unwrap();
        let mut reason = |hit: &str, missed: &str, is_service| {
            let mut text = String::new();
            for record in &mut trace.records {
                let app = if record.session.is_some_and(|id| id.0 == 2) {
                    missed
                } else {
                    hit
                };
                app.clone_into(&mut record.app);
                text += &(serde_json::to_string(record).unwrap() + "\n");
            }
            std::fs::write(dir.path().join(zklab_net::relay::TRACE_FILE), text).unwrap();
            let policy = TestPolicy {
                is_strict: false,
                expects_faults: true,
                is_service,
            };
            ApplicationSummary::read(dir.path(), &RunRecord::default(), policy).untested_reason()
        };
        let command = OTHER_CLIENTS_APP_NAME;
        assert_eq!(reason(command, command, false), None);
        assert_eq!(reason("web", "web", false), None);
        assert_eq!(reason("web", command, true), None);
        assert!(
            reason("web", command, false)
                .unwrap()
                .contains("reached the command")
        );
        assert!(
            reason(command, "web", true)
                .unwrap()
                .contains("application web")
        );
    }
}
