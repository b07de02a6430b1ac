//! `export`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::value::duration;
use crate::id::NodeId;
use crate::supervisor::protocol::HexSeed;

/// What a scenario can be written as.
#[derive(Debug, Subcommand)]
pub enum ExportCommand {
    /// A Workflow of Chaos Mesh on stdout; steps that it cannot express are named on stderr
    #[command(
        after_help = "The defaults are those of configs/kubernetes/zkd.yaml.\n\
        Example: zklab export chaos-mesh isolated-leader --leader n3 | kubectl apply -f -"
    )]
    ChaosMesh(ChaosMeshArgs),
}

/// `export chaos-mesh`.
#[derive(Debug, Args)]
pub struct ChaosMeshArgs {
    /// A name of `zklab scenario ls`, a file, or - for standard input
    #[arg(value_name = "SCENARIO")]
    pub file: PathBuf,
    /// Makes the choices that the scenario leaves
    #[arg(long, default_value = "1")]
    pub seed: HexSeed,
    /// Who leads now; without it steps that name a role are left out
    #[arg(long, value_name = "NODE")]
    pub leader: Option<NodeId>,
    /// Its pods, all of them voters; counts instead of the scenario's nodes
    #[arg(long, default_value = "3", value_name = "N", value_parser = clap::value_parser!(u64).range(1..=25))]
    pub replicas: u64,
    /// The namespace of the ensemble
    #[arg(long, default_value = "default", value_name = "NAME", value_parser = name)]
    pub namespace: String,
    /// Its StatefulSet
    #[arg(long, default_value = "zkd", value_name = "NAME", value_parser = name)]
    pub statefulset: String,
    /// The number of the pod that is n1; 0 in most charts
    #[arg(long, default_value = "1", value_name = "N")]
    pub first_ordinal: u16,
    /// The server's container
    #[arg(long, default_value = "zkd", value_name = "NAME", value_parser = name)]
    pub container: String,
    /// Where the volume with the txn log is mounted
    #[arg(long, default_value = "/datalog", value_name = "DIR")]
    pub volume: String,
    /// tickTime in the cluster; faults last as many ticks as in the lab
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = duration)]
    pub tick: Duration,
}

fn name(text: &str) -> Result<String, &'static str> {
    let is_plain = text
        .bytes()
        .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if is_plain && (1..=63).contains(&text.len()) && text.trim_matches('-') == text {
        return Ok(text.to_owned());
    }
    Err("expected a name of Kubernetes: up to 63 small letters, digits, and - between them")
}
