//! Creates the Job in which the agent runs.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use zklab_base::error::LabError;

use super::agent::AGENT;
use super::cleanup::RunScope;
use super::protocol::WORK_DIR;
use super::target::ClusterTarget;
use super::{elements, text};

/// Maximum time for the Job's pod to start, including the download of its image.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Time after which the Job's events are searched for the reason why it has no pod.
const POD_CREATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two checks of the Job's pod.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The user of the zklab image.
const DEFAULT_USER: u64 = 1000;

/// A Job whose container is running.
#[derive(Debug)]
pub(super) struct RunningJob {
    pub(super) uid: String,
    pub(super) pod: String,
}

/// Returns the Job, which satisfies the `restricted` pod security profile.
pub(super) fn manifest(target: &ClusterTarget, scope: &RunScope) -> Value {
    // A cluster may allow only certain user ids, and is known to allow that of the servers.
    let server_user = target.pod_spec["securityContext"]["runAsUser"].as_u64();
    let user = server_user.filter(|id| *id != 0).unwrap_or(DEFAULT_USER);
    let container = json!({
        "name": "zklab",
        "image": target.job_image,
        "imagePullPolicy": target.container["imagePullPolicy"],
        "command": ["zklab", AGENT, "wait"],
        "workingDir": WORK_DIR,
        "resources": {
            "requests": {"cpu": "250m", "memory": "128Mi"},
            "limits": {"memory": "512Mi"},
        },
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": true,
        },
        "volumeMounts": [{"name": "work", "mountPath": WORK_DIR}],
    });

    let pod = json!({
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": false,
        "imagePullSecrets": target.pod_spec["imagePullSecrets"],
        "securityContext": {
            "runAsNonRoot": true,
            "runAsUser": user,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": [container],
        "volumes": [{"name": "work", "emptyDir": {}}],
    });

    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": target.job_name(), "labels": scope.labels()},
        "spec": {
            "backoffLimit": 0,
            // Without zklab, the Job ends and is deleted with the Chaos Mesh resources that it
            // owns.
            "ttlSecondsAfterFinished": 10,
            "template": {"metadata": {"labels": scope.labels()}, "spec": pod},
        },
    })
}

/// Creates the Job and waits until its container runs.
pub(super) async fn start(
    target: &ClusterTarget,
    scope: &RunScope,
) -> Result<RunningJob, LabError> {
    let kubectl = &target.kubectl;
    let uid = kubectl.create(&manifest(target, scope)).await?;

    let started = Instant::now();
    let selector = scope.selector();
    let problem = loop {
        let pods = kubectl
            .json(&["get", "pods", &selector, "--output=json"])
            .await?;
        let pod = &pods["items"][0];
        let mut containers = elements(&pod["status"]["containerStatuses"]).iter();
        let container = containers.find(|container| container["name"] == "zklab");
        let state = container.map_or(&Value::Null, |container| &container["state"]);
        if state["running"].is_object() {
            let pod = text(&pod["metadata"]["name"]).to_owned();
            return Ok(RunningJob { uid, pod });
        }

        if let Some(problem) = container_problem(state) {
            break format!("{problem}; --job-image must name an image with this version of zklab");
        }
        if pod.is_null() && started.elapsed() > POD_CREATION_TIMEOUT {
            let of_job = format!("--field-selector=involvedObject.uid={uid},reason=FailedCreate");
            let events = kubectl
                .json(&["get", "events", &of_job, "--output=json"])
                .await;
            if let Some(message) = events.unwrap_or_default()["items"][0]["message"].as_str() {
                break message.to_owned();
            }
        }
        if started.elapsed() > START_TIMEOUT {
            break format!("timed out: {}", pending_reason(pod));
        }
        sleep(POLL_INTERVAL).await;
    };

    Err(LabError::environment(format!(
        "Job {} ({}) failed to start: {problem}",
        target.job_name(),
        target.job_image
    )))
}

/// Returns why a container in this state will not run, if it will not.
fn container_problem(state: &Value) -> Option<String> {
    if let Some(code) = state["terminated"]["exitCode"].as_i64() {
        let message = text(&state["terminated"]["message"]);
        let problem = format!("its container exited with status {code} {message}");
        return Some(problem.trim_end().to_owned());
    }
    let reason = state["waiting"]["reason"].as_str()?;
    let is_progress = matches!(reason, "ContainerCreating" | "PodInitializing");
    (!is_progress).then(|| format!("{reason}: {}", text(&state["waiting"]["message"])))
}

/// Describes why a pod is not running yet.
pub(super) fn pending_reason(pod: &Value) -> String {
    let status = &pod["status"];
    let containers = elements(&status["containerStatuses"]).iter();
    let mut waiting = containers.filter_map(|one| one["state"]["waiting"]["reason"].as_str());
    let mut conditions = elements(&status["conditions"]).iter();
    let reason = (waiting.next()).or_else(|| conditions.find_map(|one| one["message"].as_str()));
    match reason {
        _ if pod.is_null() => "the pod was not created".to_owned(),
        Some(reason) => reason.to_owned(),
        None => format!("the pod's phase is {}", text(&status["phase"])),
    }
}
