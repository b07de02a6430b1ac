//! Makes a fault of ZooKeeper's leader disconnect the user's programs, as it does on Apache.
//!
//! By default, zkd keeps its clients connected during an election. All clients then end up on a
//! server that never leads, and no later fault of the leader tests their reconnect.

use std::fs;

use zklab_ensemble::fault::owner::OWNER;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::{LabInfo, UpRequest};

use super::AppTest;
use super::rotation::ApplicationFault;
use crate::case::Case;
use crate::plan::PlannedStep;
use crate::spec::LEADER_GAP_KEY as KEY;

/// Returns true if the case tests a user's program with faults that may replace the leader, and
/// the user has not chosen a value. The rotation's `election` disconnects the clients itself.
fn is_needed(case: &Case, test: Option<&AppTest>) -> bool {
    let plan = &case.plan;
    let has_faults = match test.and_then(|test| test.rotation.as_ref()) {
        Some(rotation) => rotation.faults.contains(&ApplicationFault::KillLeader),
        None => plan.steps.iter().any(may_hit_leader),
    };
    has_faults
        && (test.is_some() || !plan.lab.setup.apps.is_empty())
        && plan.total_nodes() > 1
        && case.servers.server.has_feed()
        && plan
            .lab
            .setup
            .settings
            .config
            .iter()
            .all(|(key, _)| key != KEY)
}

/// Returns true for a fault that is not confined to applications or their requests, and for a
/// program, which can inject any fault.
fn may_hit_leader(step: &PlannedStep) -> bool {
    let Some(fault) = step.fault() else {
        return step.exec_command().is_some();
    };
    if fault.request.properties().is_undo || matches!(fault.request, FaultRequest::Client(_)) {
        return false;
    }

    let targets = step.target_names();
    let is_app =
        |name: &String| name == OWNER || step.options.has_app(name.trim_start_matches('@'));
    targets.is_empty() || !targets.iter().all(is_app)
}

/// Adds the setting to the request that starts the case's lab, if the case needs it.
pub(crate) fn configure(case: &Case, test: Option<&AppTest>, request: &mut UpRequest) {
    if is_needed(case, test) {
        (request.lab.setup.settings.config).push((KEY.to_owned(), "0".to_owned()));
    }
}

/// Returns the note that the setting was added, or that an existing lab lacks it.
pub(crate) fn note(case: &Case, test: Option<&AppTest>, info: &LabInfo) -> Option<String> {
    if !is_needed(case, test) {
        return None;
    }
    if case.place.is_new() {
        return Some(format!(
            "the servers ran with {KEY}=0, so an election disconnects all clients, as on Apache; \
             --set or lab.set overrides that"
        ));
    }
    let config = fs::read_to_string(&info.nodes.first()?.config).ok()?;
    (!config.contains(KEY)).then(|| {
        format!(
            "in this lab, an election disconnects only the leader's clients; for all, as on \
             Apache, start it with --set {KEY}=0"
        )
    })
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::fault::step::StepOptions;

    use super::*;

    #[test]
    fn only_the_targets_decide_whether_a_step_may_hit_the_leader() {
        let options = StepOptions {
            apps: vec!["web".to_owned(), "db".to_owned()],
            ..StepOptions::default()
        };
        let of_apps = "pause web; pause web for 300ms; kill web db; kill @web; kill owner /lock; \
            isolate web style jam; expire app web; wait 1s; wait app web; heal";
        let of_servers = "pause leader; pause n1 for 300ms; kill leader@A; partition halves; \
            cut web:n1; drop ACK; add; exec true";

        for (actions, expected) in [(of_apps, false), (of_servers, true)] {
            for action in actions.split("; ") {
                let step = PlannedStep::parse(String::new(), action.into(), options.clone());
                assert_eq!(may_hit_leader(&step.unwrap()), expected, "{action}");
            }
        }
    }
}
