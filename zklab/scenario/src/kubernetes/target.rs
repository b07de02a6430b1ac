//! Describes the StatefulSet that a run targets, from read-only requests to its cluster.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::node::ServerKind;

use super::chaos_mesh::KubernetesTarget;
use super::kubectl::Kubectl;
use super::{cleanup, elements, kubectl, runtime, text};
use crate::plan::servers::ServerSelection;

/// The `tickTime` of the container images, and the default of most charts.
const DEFAULT_TICK: Duration = Duration::from_secs(2);
/// Client port of a container that declares no port with a known name.
const DEFAULT_CLIENT_PORT: u16 = 2181;
/// Largest StatefulSet that a run accepts.
const REPLICAS_MAX: u64 = 25;
/// The Chaos Mesh resources that steps are translated to.
const CHAOS_RESOURCES: [&str; 3] = ["networkchaos", "iochaos", "timechaos"];
/// Permissions without which no case can run or clean up.
const REQUIRED_PERMISSIONS: [(&str, &str); 5] = [
    ("create", "jobs.batch"),
    ("delete", "jobs.batch"),
    ("watch", "pods"),
    ("create", "pods/exec"),
    ("get", "pods/log"),
];

/// The user's description of the target.
#[derive(Clone, Debug, Default)]
pub struct TargetOptions {
    /// The namespace of the StatefulSet.
    pub namespace: String,
    /// The name of the StatefulSet.
    pub stateful_set: String,
    /// The context of `kubectl`, if not the current one.
    pub context: Option<String>,
    /// The image of the agent's Job, if not the default.
    pub job_image: Option<String>,
    /// The servers' `tickTime`, if the user gave it.
    pub tick: Option<Duration>,
    /// The servers' client port, if the user gave it.
    pub client_port: Option<u16>,
}

/// A StatefulSet of ZooKeeper servers, and the faults that its cluster can inject.
#[derive(Debug)]
pub struct ClusterTarget {
    pub(super) kubectl: Kubectl,
    /// URL of the API server.
    pub(super) api_server: String,
    /// Names and settings of the pods, as the Chaos Mesh translation needs them.
    pub(super) layout: KubernetesTarget,
    /// UID of the StatefulSet, which must own every pod that a run touches.
    pub(super) uid: String,
    /// The StatefulSet's `metadata.generation`, which every change of its `spec` increments.
    generation: Option<u64>,
    pub(super) replicas: u8,
    /// Whether `layout.tick` is only a default, because the servers' `tickTime` was not found.
    pub(super) is_tick_assumed: bool,
    /// For each scenario file that specifies another ensemble size, a note about the difference.
    pub(super) size_notes: Mutex<BTreeMap<String, String>>,
    pub(super) client_port: u16,
    /// The pod template's `spec`.
    pub(super) pod_spec: Value,
    /// The server's entry among the template's containers.
    pub(super) container: Value,
    /// Whether Kubernetes creates a pod only when all pods before it are ready.
    pub(super) is_ordered: bool,
    pub(super) is_apache: bool,
    pub(super) job_image: String,
    /// Why no pod may be replaced, which every process fault does.
    pub(super) replace_obstacle: Option<String>,
    /// Why no server can be killed abruptly.
    pub(super) kill_obstacle: Option<String>,
    /// The Chaos Mesh resources that are installed and that the user may create.
    pub(super) chaos_resources: Vec<String>,
    /// Set to true to end the running case.
    pub(super) interrupt: watch::Sender<bool>,
}

impl ClusterTarget {
    /// Reads the StatefulSet and the user's permissions. Changes nothing in the cluster.
    ///
    /// # Errors
    /// Fails if the StatefulSet is missing or not ready, or another run has left objects behind.
    pub fn inspect(options: &TargetOptions) -> Result<Self, LabError> {
        runtime()?.block_on(async {
            let kubectl = Kubectl::pin(options.context.as_deref(), &options.namespace).await?;
            let server = "--output=jsonpath={.clusters[0].cluster.server}";
            let api_server = kubectl.run(&["config", "view", "--minify", server]).await?;

            let get = ["get", "statefulset", &options.stateful_set, "--output=json"];
            let stateful_set = kubectl.json(&get).await.map_err(|error| {
                let list = kubectl.shell_command(&["get", "statefulsets"]);
                error.hint(format!("`{list}` lists the StatefulSets"))
            })?;

            let mut target = Self::from_stateful_set(kubectl, &stateful_set, options)?;
            target.api_server = api_server;
            target.check_permissions().await?;
            target.find_chaos_resources().await?;

            let selector = target.pod_selector();
            let kubectl = &target.kubectl;
            let pods = kubectl
                .json(&["get", "pods", &selector, "--output=json"])
                .await?;
            let pods = elements(&pods["items"]);
            cleanup::check_no_leftovers(&target, pods).await?;
            target.check_pods(&stateful_set, pods)?;

            let spec = &stateful_set["spec"];
            let is_tick_given = options.tick.is_some();
            target.inspect_container(spec, is_tick_given).await;
            Ok(target)
        })
    }

    pub(super) fn from_stateful_set(
        kubectl: Kubectl,
        stateful_set: &Value,
        options: &TargetOptions,
    ) -> Result<Self, LabError> {
        let name = &options.stateful_set;
        let spec = &stateful_set["spec"];
        let replicas = spec["replicas"].as_u64().unwrap_or(1);
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return Err(LabError::environment(format!(
                "StatefulSet {name} has {replicas} replicas; a run needs 1 to {REPLICAS_MAX}"
            )));
        }

        let pod_spec = &spec["template"]["spec"];
        let (container, client_port) = find_server(pod_spec, options.client_port);
        let image = text(&container["image"]);
        let job_image = options.job_image.clone().or_else(|| lab_image(image));
        let job_image = job_image.ok_or_else(|| {
            LabError::usage(format!("cannot derive the Job's image from {image}"))
                .hint("name an image that contains zklab with --job-image")
        })?;

        let volume = persistent_mount(spec, container);
        let first_ordinal = spec["ordinals"]["start"].as_u64().unwrap_or(0);
        let tick = options.tick.or_else(|| declared_tick(container));
        let no_volume = "the servers have no persistent volume, so a new pod would have no data";
        let shares_host = "the pods share the process namespace of their host";

        Ok(Self {
            layout: KubernetesTarget {
                namespace: kubectl.namespace.clone(),
                stateful_set: name.clone(),
                first_ordinal: u16::try_from(first_ordinal).unwrap_or(u16::MAX),
                container: text(&container["name"]).to_owned(),
                volume: volume.unwrap_or_default().to_owned(),
                tick: tick.unwrap_or(DEFAULT_TICK),
                leader: None,
            },
            kubectl,
            api_server: String::new(),
            uid: text(&stateful_set["metadata"]["uid"]).to_owned(),
            generation: stateful_set["metadata"]["generation"].as_u64(),
            is_tick_assumed: tick.is_none(),
            size_notes: Mutex::default(),
            replicas: u8::try_from(replicas).unwrap_or(u8::MAX),
            client_port,
            is_ordered: spec["podManagementPolicy"] != "Parallel",
            is_apache: !image.contains("zkd"),
            job_image,
            replace_obstacle: volume.is_none().then(|| no_volume.to_owned()),
            kill_obstacle: (pod_spec["hostPID"] == true).then(|| shares_host.to_owned()),
            chaos_resources: Vec::new(),
            pod_spec: pod_spec.clone(),
            container: container.clone(),
            interrupt: watch::Sender::default(),
        })
    }

    async fn check_permissions(&mut self) -> Result<(), LabError> {
        let denied = |verb: &str, resource: &str| {
            let namespace = &self.kubectl.namespace;
            format!("you may not {verb} {resource} in namespace {namespace}")
        };
        for (verb, resource) in REQUIRED_PERMISSIONS {
            if !self.kubectl.is_allowed(verb, resource).await? {
                return Err(LabError::environment(denied(verb, resource))
                    .hint("docs/lab/kubernetes.md lists the permissions that a run needs"));
            }
        }
        for verb in ["patch", "delete"] {
            if !self.kubectl.is_allowed(verb, "pods").await? {
                self.replace_obstacle = Some(denied(verb, "pods"));
            }
        }
        Ok(())
    }

    async fn find_chaos_resources(&mut self) -> Result<(), LabError> {
        let discover = ["get", "--raw", "/apis/chaos-mesh.org/v1alpha1"];
        let group = match self.kubectl.json(&discover).await {
            Err(error) if kubectl::is_not_found(&error) => return Ok(()),
            group => group?,
        };
        for name in CHAOS_RESOURCES {
            let mut installed = elements(&group["resources"]).iter();
            let resource = format!("{name}.chaos-mesh.org");
            if installed.any(|one| one["name"] == name)
                && self.kubectl.is_allowed("create", &resource).await?
                && self.kubectl.is_allowed("delete", &resource).await?
            {
                self.chaos_resources.push(resource);
            }
        }
        Ok(())
    }

    /// Checks that all pods run, and that replacing one would not change its configuration.
    pub(super) fn check_pods(&self, stateful_set: &Value, pods: &[Value]) -> Result<(), LabError> {
        let revision = &stateful_set["status"]["updateRevision"];
        for name in self.nodes().map(|node| self.pod_name(node)) {
            let pod = pods.iter().find(|pod| pod["metadata"]["name"] == *name);
            let problem = match pod {
                None => "does not exist",
                Some(pod) if !self.owns(pod) => "does not belong to the StatefulSet",
                Some(pod) if pod["status"]["phase"] != "Running" || is_deleted(pod) => {
                    "is not running"
                }
                Some(pod) if pod["metadata"]["labels"]["controller-revision-hash"] != *revision => {
                    "has an outdated revision, so replacing the pod would upgrade it"
                }
                Some(_) => continue,
            };
            let object = format!("statefulset/{}", self.layout.stateful_set);
            let wait = self.kubectl.shell_command(&["rollout", "status", &object]);
            return Err(LabError::environment(format!("pod {name} {problem}"))
                .hint(format!("wait for `{wait}`")));
        }
        Ok(())
    }

    /// Checks that the StatefulSet is still the one that the user has confirmed. Otherwise a new
    /// pod could run another image or configuration, or the ensemble could have another size.
    pub(super) async fn check_unchanged(&self) -> Result<(), LabError> {
        let name = &self.layout.stateful_set;
        let get = ["get", "statefulset", name, "--output=json"];
        let metadata = &self.kubectl.json(&get).await?["metadata"];
        if metadata["uid"] == *self.uid && metadata["generation"].as_u64() == self.generation {
            return Ok(());
        }
        Err(LabError::environment(format!(
            "StatefulSet {name} was changed after the run had started; run again when its rollout \
             has finished"
        )))
    }

    /// Ends the running case, which then removes what it has created.
    pub fn interrupt(&self) {
        self.interrupt.send_replace(true);
    }

    /// Returns the kind of server, which selects the expectations. The paths in it are empty.
    pub fn servers(&self) -> ServerSelection {
        let (word, server) = if self.is_apache {
            ("apache", ServerKind::Apache(String::new()))
        } else {
            ("zkd", ServerKind::Zkd(PathBuf::new()))
        };
        ServerSelection {
            word: word.to_owned(),
            server,
            other: None,
            version_of: Vec::new(),
        }
    }

    /// Returns `NAMESPACE/STATEFULSET`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.layout.namespace, self.layout.stateful_set)
    }

    /// Returns the name of the Job. It is the same for all runs, so that two cannot overlap.
    pub(super) fn job_name(&self) -> String {
        format!("zklab-{}", self.layout.stateful_set)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        let indexes: Range<usize> = 0..self.replicas.into();
        indexes.map(NodeId::from_index)
    }

    pub(super) fn pod_name(&self, node: NodeId) -> String {
        let ordinal = usize::from(self.layout.first_ordinal) + node.index();
        format!("{}-{ordinal}", self.layout.stateful_set)
    }

    pub(super) fn node_of_pod(&self, name: &str) -> Option<NodeId> {
        self.nodes().find(|node| self.pod_name(*node) == name)
    }

    /// Returns the `kubectl` argument that selects the StatefulSet's pods.
    pub(super) fn pod_selector(&self) -> String {
        let names: Vec<String> = self.nodes().map(|node| self.pod_name(node)).collect();
        let names = names.join(",");
        format!("--selector=statefulset.kubernetes.io/pod-name in ({names})")
    }

    /// Returns the `kubectl` argument that selects the server's container.
    pub(super) fn container_arg(&self) -> String {
        format!("--container={}", self.layout.container)
    }

    pub(super) fn owns(&self, pod: &Value) -> bool {
        let mut owners = elements(&pod["metadata"]["ownerReferences"]).iter();
        owners.any(|owner| owner["uid"] == *self.uid)
    }
}

/// Returns true if the deletion of an object has been requested.
pub(super) fn is_deleted(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Returns the server's container and its client port. The default is the first container.
fn find_server(pod_spec: &Value, wanted_port: Option<u16>) -> (&Value, u16) {
    let is_client_port = |port: &&Value| match wanted_port {
        Some(wanted) => port["containerPort"] == wanted,
        None => {
            matches!(text(&port["name"]), "client" | "tcp-client")
                || port["containerPort"] == DEFAULT_CLIENT_PORT
        }
    };
    let found = elements(&pod_spec["containers"])
        .iter()
        .find_map(|container| {
            let port = elements(&container["ports"]).iter().find(is_client_port)?;
            let number = u16::try_from(port["containerPort"].as_u64()?).ok()?;
            Some((container, number))
        });
    let port = wanted_port.unwrap_or(DEFAULT_CLIENT_PORT);
    found.unwrap_or((&pod_spec["containers"][0], port))
}

/// Returns the mount path of a volume that outlives the pod, preferably the transaction log's.
fn persistent_mount<'a>(spec: &Value, container: &'a Value) -> Option<&'a str> {
    let claims = elements(&spec["volumeClaimTemplates"]).iter();
    let volumes = elements(&spec["template"]["spec"]["volumes"]).iter();
    let volumes = volumes.filter(|one| one["hostPath"].is_object());
    let names: Vec<&Value> = (claims.map(|claim| &claim["metadata"]["name"]))
        .chain(volumes.map(|volume| &volume["name"]))
        .collect();
    let mounts = elements(&container["volumeMounts"]).iter();
    let mounts = mounts.filter(|one| names.contains(&&one["name"]) && one["readOnly"] != true);
    let paths = mounts.map(|mount| text(&mount["mountPath"]));
    paths.min_by_key(|path| !path.to_lowercase().ends_with("datalog"))
}

/// Returns the `tickTime` that the container's environment sets.
fn declared_tick(container: &Value) -> Option<Duration> {
    let mut variables = elements(&container["env"]).iter();
    let variable = variables.find(|variable| variable["name"] == "ZOO_TICK_TIME");
    let ms = variable.and_then(|variable| text(&variable["value"]).parse().ok());
    ms.filter(|ms| *ms > 0).map(Duration::from_millis)
}

/// Returns the zklab image next to a zkd image: `REGISTRY/zklab:TAG` for `REGISTRY/zkd:TAG`.
/// A name without a registry is not converted, because it could select a stranger's image.
pub(super) fn lab_image(server_image: &str) -> Option<String> {
    let (registry, name) = server_image.rsplit_once('/')?;
    let tag = name.strip_prefix("zkd")?;
    let is_tag = tag.is_empty() || tag.starts_with(':') && !tag.contains('@');
    is_tag.then(|| format!("{registry}/zklab{tag}"))
}
