//! Arguments of `zklab export`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use zklab_base::id::NodeId;
use zklab_ensemble::supervisor::protocol::HexSeed;

use crate::args::value::duration;

/// Format to which a scenario can be exported.
#[derive(Debug, Subcommand)]
pub enum ExportCommand {
    /// Print a Chaos Mesh Workflow (experimental); steps that it cannot express are listed on
    /// stderr
    #[command(after_help = "The defaults match configs/kubernetes/zkd.yaml.\n\n\
            Example: zklab export chaos-mesh isolated-leader --leader n3 | kubectl apply -f -")]
    ChaosMesh(ChaosMeshArgs),
}

/// Arguments of `zklab export chaos-mesh`.
#[derive(Debug, Args)]
pub struct ChaosMeshArgs {
    /// A built-in scenario (see `zklab scenario ls`), a file, or - for standard input
    #[arg(value_name = "SCENARIO")]
    pub file: PathBuf,
    /// Seed for the scenario's random choices
    #[arg(long, default_value = "1")]
    pub seed: HexSeed,
    /// The current leader; without this option, steps that name a role are omitted
    #[arg(long, value_name = "NODE", value_parser = crate::args::value::parse_node)]
    pub leader: Option<NodeId>,
    /// Number of pods, all of them voters; overrides the scenario's node count
    #[arg(long, default_value = "3", value_name = "N", value_parser = clap::value_parser!(u64).range(1..=25))]
    pub replicas: u64,
    /// Kubernetes namespace of the ensemble
    #[arg(long, default_value = "default", value_name = "NAME", value_parser = kubernetes_name)]
    pub namespace: String,
    /// Name of the StatefulSet
    #[arg(long, default_value = "zkd", value_name = "NAME", value_parser = kubernetes_name)]
    pub statefulset: String,
    /// Ordinal of the pod that corresponds to n1; 0 in most Helm charts
    #[arg(long, default_value = "1", value_name = "N")]
    pub first_ordinal: u16,
    /// Name of the server's container
    #[arg(long, default_value = "zkd", value_name = "NAME", value_parser = kubernetes_name)]
    pub container: String,
    /// Mount path of the volume that holds the transaction log
    #[arg(long, default_value = "/datalog", value_name = "DIR")]
    pub volume: String,
    /// tickTime of the cluster; fault durations are scaled to the same number of ticks as in the
    /// lab
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = duration)]
    pub tick: Duration,
}

pub(super) fn kubernetes_name(text: &str) -> Result<String, &'static str> {
    let is_plain = text
        .bytes()
        .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if is_plain && (1..=63).contains(&text.len()) && text.trim_matches('-') == text {
        return Ok(text.to_owned());
    }
    Err("expected a Kubernetes name: up to 63 lowercase letters, digits and inner hyphens")
}
