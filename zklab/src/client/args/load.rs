//! Arguments of `zklab load`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use zklab_ensemble::load::ClientKind;

use crate::args::external::ExternalArgs;
use crate::args::value::duration;

/// Arguments of `zklab load`.
#[derive(Debug, Args)]
#[command(
    after_help = "The workload touches only a new znode, load-NNNNNNNNNN, and its descendants.\n\n\
    Examples:\
    \n  zklab load --for 30s\
    \n  zklab load --servers zk1:2181,zk2:2181/staging --rate 200\
    \n  zklab load --servers zk1:2281 --ca ca.pem --cert client.pem"
)]
pub struct LoadArgs {
    /// Name of the lab (default: the value of --lab)
    pub name: Option<String>,
    /// Number of clients, each with its own session
    #[arg(long, default_value_t = 8, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub clients: u32,
    /// Target rate of all clients together, in operations per second
    #[arg(long, default_value_t = 2000, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: u32,
    /// Client implementation to use
    #[arg(long, default_value = "both", value_name = "VIA")]
    pub via: ClientKind,
    /// Operations and their weights
    #[arg(long, value_name = "MIX")]
    #[arg(default_value = "cas=3,set=3,get=3,watch=1,create,delete,seq,ephemeral,multi,sync")]
    pub mix: String,
    /// Duration of the workload, from its first request
    #[arg(long = "for", default_value = "10s", value_parser = duration, value_name = "DURATION")]
    pub for_: Duration,
    /// Requested session timeout
    #[arg(long, default_value = "4s", value_parser = duration, value_name = "DURATION")]
    pub session_timeout: Duration,
    /// File to write the history to
    #[arg(long, default_value = "history.ndjson", value_name = "FILE")]
    pub history: PathBuf,
    /// Random seed (default: random)
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Do not delete the workload's znodes afterwards
    #[arg(long)]
    pub keep: bool,
    #[command(flatten)]
    pub(crate) external: ExternalArgs,
}
