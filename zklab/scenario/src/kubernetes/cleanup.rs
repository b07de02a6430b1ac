//! Marks the objects of a run, removes them, and finds those that another run has left behind.

use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::process::Stdio;

use nix::sys::signal::SigSet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};

use super::kubectl::Kubectl;
use super::target::ClusterTarget;
use super::{elements, kubectl, runtime, text};

/// Hidden subcommand that cleans up after zklab has died. Its argument is a [`RunScope`] as JSON.
pub const CLEANUP_WATCHDOG: &str = "__kubernetes-cleanup";
/// Label whose value is the id of the run that created the object.
const RUN_LABEL: &str = "zklab.local/run";
/// Label whose value is the name of the StatefulSet that the run targets.
const TARGET_LABEL: &str = "zklab.local/statefulset";
/// Start of the finalizer that keeps a deleted pod from being replaced. The run's id follows.
const FINALIZER_PREFIX: &str = "zklab.local/keep-down-";
/// Maximum time to wait for a deletion. Chaos Mesh ends a fault before its resource disappears.
pub(super) const DELETE_TIMEOUT_ARG: &str = "--timeout=60s";

/// Identity of one run's objects: everything that is needed to remove them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RunScope {
    kubectl: Kubectl,
    pub(super) run_id: String,
    stateful_set: String,
    pod_selector: String,
    /// The kinds of Chaos Mesh resources that the run may create, separated by commas.
    pub(super) chaos_resources: String,
}

impl RunScope {
    pub(super) fn new(target: &ClusterTarget) -> Self {
        Self {
            kubectl: target.kubectl.clone(),
            run_id: format!("{:08x}", RandomState::new().hash_one(now_us()) >> 32),
            stateful_set: target.layout.stateful_set.clone(),
            pod_selector: target.pod_selector(),
            chaos_resources: target.chaos_resources.join(","),
        }
    }

    /// Returns the labels of every object that the run creates.
    pub(super) fn labels(&self) -> Value {
        json!({RUN_LABEL: self.run_id, TARGET_LABEL: self.stateful_set})
    }

    /// Returns the `kubectl` argument that selects the run's objects.
    pub(super) fn selector(&self) -> String {
        format!("--selector={RUN_LABEL}={}", self.run_id)
    }

    fn finalizer(&self) -> String {
        format!("{FINALIZER_PREFIX}{}", self.run_id)
    }

    /// Keeps the pod's object after its deletion, so that the StatefulSet cannot replace the pod.
    pub(super) async fn hold_pod(&self, pod: &str, uid: &str) -> Result<(), LabError> {
        let patch = json!({"metadata": {"uid": uid, "finalizers": [self.finalizer()]}});
        let patch = format!("--patch={patch}");
        let patched = self.kubectl.run(&["patch", "pod", pod, &patch]).await;
        patched.map(drop)
    }

    /// Lets the StatefulSet replace a pod that [`Self::hold_pod`] has held.
    pub(super) async fn release_pod(&self, pod: &str) -> Result<(), LabError> {
        let patch = release_patch(&self.finalizer());
        match self.kubectl.run(&["patch", "pod", pod, &patch]).await {
            Err(error) if !kubectl::is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Releases all pods and deletes all Chaos Mesh resources, even if one of these steps fails.
    pub(super) async fn remove_faults(&self) -> Result<(), LabError> {
        let release = async {
            let get = ["get", "pods", &self.pod_selector, "--output=json"];
            let (pods, mut result) = (self.kubectl.json(&get).await?, Ok(()));
            for (pod, finalizer) in held_pods(elements(&pods["items"])) {
                if finalizer == self.finalizer() {
                    result = result.and(self.release_pod(pod).await);
                }
            }
            result
        };
        let delete = async {
            if self.chaos_resources.is_empty() {
                return Ok(());
            }
            let (resources, selector) = (&self.chaos_resources, self.selector());
            let delete = ["delete", resources, &selector, DELETE_TIMEOUT_ARG];
            self.kubectl.run(&delete).await.map(drop)
        };
        let (released, deleted) = tokio::join!(release, delete);
        released.and(deleted)
    }

    /// Deletes the Job, and waits until its pod is gone.
    pub(super) async fn remove_job(&self) -> Result<(), LabError> {
        let selector = self.selector();
        let delete = [
            "delete",
            "jobs",
            &selector,
            "--cascade=foreground",
            DELETE_TIMEOUT_ARG,
        ];
        self.kubectl.run(&delete).await.map(drop)
    }

    /// Starts a process that cleans up if this one dies. Dropping the child ends only the child.
    pub(super) fn start_watchdog(&self) -> Result<Child, LabError> {
        let cannot = || "cannot start the cleanup process".to_owned();
        let mut command = Command::new(std::env::current_exe().doing(cannot)?);
        command.arg(CLEANUP_WATCHDOG);
        command.arg(serde_json::to_string(self).doing(cannot)?);
        command.stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.process_group(0).kill_on_drop(true);
        command.spawn().doing(cannot)
    }
}

/// Entry point of the watchdog process. Its standard input ends when its parent dies.
///
/// # Errors
/// Fails if the argument is invalid or an object cannot be removed.
pub fn run_cleanup_watchdog(scope: &str) -> Result<(), LabError> {
    let scope: RunScope = serde_json::from_str(scope).doing(|| "invalid argument".to_owned())?;
    // Blocked signals are never delivered, so they are effectively ignored.
    let _ = SigSet::all().thread_block();
    (std::io::stdin().read_to_end(&mut Vec::new()))
        .doing(|| "cannot wait for the parent process".to_owned())?;
    // The runtime may need SIGCHLD to wait for kubectl.
    let _ = SigSet::from(nix::sys::signal::Signal::SIGCHLD).thread_unblock();
    runtime()?.block_on(async {
        let removed = scope.remove_faults().await;
        // The agent deletes the workload's znodes, and then ends the Job.
        let selector = scope.selector();
        let wait = [
            "wait",
            "jobs",
            &selector,
            "--for=condition=Complete",
            "--timeout=90s",
        ];
        let _ = scope.kubectl.run(&wait).await;
        removed.and(scope.remove_job().await)
    })
}

fn release_patch(finalizer: &str) -> String {
    let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [finalizer]}});
    format!("--patch={patch}")
}

/// Returns the name and the finalizer of each pod that some run holds.
fn held_pods(pods: &[Value]) -> Vec<(&str, &str)> {
    let mut held = Vec::new();
    for metadata in pods.iter().map(|pod| &pod["metadata"]) {
        let finalizers = elements(&metadata["finalizers"]).iter().map(text);
        let of_zklab = finalizers.filter(|name| name.starts_with(FINALIZER_PREFIX));
        held.extend(of_zklab.map(|finalizer| (text(&metadata["name"]), finalizer)));
    }
    held
}

/// Checks that no other run has objects on the target. They are not removed, because that run may
/// still be in progress.
pub(super) async fn check_no_leftovers(
    target: &ClusterTarget,
    pods: &[Value],
) -> Result<(), LabError> {
    let kubectl = &target.kubectl;
    let resources = [&["jobs.batch".to_owned()], &target.chaos_resources[..]].concat();
    let selector = format!("--selector={TARGET_LABEL}={}", target.layout.stateful_set);
    let objects = kubectl
        .run(&["get", &resources.join(","), &selector, "--output=name"])
        .await?;
    let objects: Vec<&str> = objects.lines().collect();
    leftovers_error(target, &objects, pods).map_or(Ok(()), Err)
}

pub(super) fn leftovers_error(
    target: &ClusterTarget,
    objects: &[&str],
    pods: &[Value],
) -> Option<LabError> {
    let kubectl = &target.kubectl;
    let mut names: Vec<String> = objects.iter().map(|name| (*name).to_owned()).collect();
    let mut commands = Vec::new();
    for (pod, finalizer) in held_pods(pods) {
        names.push(format!("a finalizer that keeps pod {pod} down"));
        commands.push(kubectl.shell_command(&["patch", "pod", pod, &release_patch(finalizer)]));
    }
    if !objects.is_empty() {
        commands.push(kubectl.shell_command(&[&["delete"], objects].concat()));
    }
    if names.is_empty() {
        return None;
    }
    let (name, names, commands) = (target.name(), names.join(", "), commands.join("; "));
    let cause = format!("another run on {name} is in progress or has left behind: {names}");
    Some(LabError::environment(cause).hint(format!("if that run has ended, run: {commands}")))
}
