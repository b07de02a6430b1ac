//! Options with which `run` targets the pods of a StatefulSet instead of a new lab.

use clap::Args;

use super::export::kubernetes_name;

/// Name of a StatefulSet, with its namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StatefulSetName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// The StatefulSet to run against, and how to reach its servers.
#[derive(Debug, Args)]
#[command(next_help_heading = "Kubernetes", about = None, long_about = None)]
pub(crate) struct KubernetesArgs {
    /// Inject the faults into the pods of this StatefulSet, through kubectl. Network, disk and
    /// clock faults need Chaos Mesh and are experimental
    #[arg(long = "kubernetes", value_name = "NAMESPACE/STATEFULSET", value_parser = stateful_set)]
    pub(crate) stateful_set: Option<StatefulSetName>,
    /// kubectl context to use (default: the context that is current at the start)
    #[arg(long, value_name = "NAME", requires = "stateful_set")]
    pub(crate) context: Option<String>,
    /// Image with this version of zklab, for the workload (default for servers that run
    /// REGISTRY/zkd:TAG: REGISTRY/zklab:TAG)
    #[arg(long, value_name = "IMAGE", requires = "stateful_set")]
    pub(crate) job_image: Option<String>,
    /// Plaintext client port of the pods (default: the port named `client`, or 2181)
    #[arg(long, value_name = "PORT", requires = "stateful_set")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) client_port: Option<u16>,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, requires = "stateful_set")]
    pub(crate) yes: bool,
}

fn stateful_set(text: &str) -> Result<StatefulSetName, &'static str> {
    let (namespace, name) = text
        .split_once('/')
        .ok_or("expected NAMESPACE/STATEFULSET, such as default/zkd")?;
    Ok(StatefulSetName {
        namespace: kubernetes_name(namespace)?,
        name: kubernetes_name(name)?,
    })
}
