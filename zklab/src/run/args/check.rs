//! Arguments of `zklab check`.

use std::path::PathBuf;

use clap::Args;

use crate::args::external::ExternalArgs;

/// Arguments of `zklab check`.
#[derive(Debug, Args)]
#[command(
    after_help = "With --servers, the history is checked against the data that each server has \
    now, instead of the recorded final state. The workload's znodes must still exist, so record \
    the history with `zklab load --keep`."
)]
pub struct CheckArgs {
    /// A history file, or a directory that contains history.ndjson
    #[arg(required_unless_present = "data")]
    pub history: Option<PathBuf>,
    /// Compute a saved run's whole verdict again, with the limits in its scenario.toml
    #[arg(long, requires = "history", conflicts_with_all = ["only", "export", "data", "servers"])]
    pub(crate) verdict: bool,
    /// Check only these rules:
    /// zxid-order,acked-writes,reads,session-fifo,sync,watches,ephemerals,sequences,multi
    #[arg(long, value_delimiter = ',', value_name = "RULE")]
    pub only: Vec<String>,
    /// Also export the history to a new file, for a linearizability checker such as Porcupine
    #[arg(
        long,
        value_name = "FILE",
        requires = "history",
        conflicts_with = "servers"
    )]
    pub export: Option<PathBuf>,
    /// Compare the transaction logs in these data directories; the servers must be stopped
    #[arg(long, num_args = 2.., value_name = "DIR", conflicts_with = "servers")]
    pub data: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) external: ExternalArgs,
}
