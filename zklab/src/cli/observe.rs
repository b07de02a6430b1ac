//! Arguments of `wait`, `env`, `logs`, `events`, `load` and `check`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use zklab_ensemble::load::ClientKind;

use super::external::ExternalArgs;
use super::value::{duration, parse_age};

/// Arguments of `zklab wait`.
#[derive(Debug, Args)]
#[command(
    after_help = "A server is serving when it accepts a new session, which a quorum must \
    acknowledge. Exits with status 0 as soon as the condition holds, and with 3 on timeout. Does \
    not heal faults.\n\n\
    Examples:\
    \n  zklab wait --for 10s\
    \n  zklab wait n1,n2\
    \n  zklab wait --all\
    \n  zklab wait 5s          only sleeps, like that step of a scenario"
)]
pub struct WaitArgs {
    /// Wait for each of these nodes: n1 n2 …, or roles such as followers
    #[arg(value_name = "NODE", conflicts_with_all = ["quorum", "all"])]
    pub nodes: Vec<String>,
    /// Wait for a quorum (the default)
    #[arg(long, conflicts_with = "all")]
    pub quorum: bool,
    /// Wait for every node
    #[arg(long)]
    pub all: bool,
    /// Timeout
    #[arg(long = "for", visible_alias = "timeout", value_name = "DURATION")]
    #[arg(default_value = "30s", value_parser = zkd_proto::time::parse_wait)]
    pub for_: Duration,
}

/// Arguments of `zklab env`.
#[derive(Debug, Args)]
pub struct EnvArgs {
    /// Print NAME=VALUE lines, for "$GITHUB_ENV" or docker run --env-file
    #[arg(long)]
    pub github: bool,
}

/// Arguments of `zklab logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Nodes (n1 n2 …) or roles such as leader (default: all)
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Print only lines that contain this text
    #[arg(long, value_name = "TEXT")]
    pub grep: Option<String>,
    /// Sort the lines of all nodes by time
    #[arg(long)]
    pub merge: bool,
    /// Print only the last N lines of each log
    #[arg(short = 'n', long, value_name = "N")]
    pub lines: Option<usize>,
}

/// Arguments of `zklab events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Keep printing new events
    #[arg(short, long)]
    pub follow: bool,
    /// Print only these event kinds or groups: election,epoch,node.serving
    #[arg(long, value_delimiter = ',', value_name = "KIND")]
    pub kind: Vec<String>,
    /// Print only the events of these nodes or roles
    #[arg(long, value_delimiter = ',', value_name = "NODE")]
    pub node: Vec<String>,
    /// Print only events from this time on: 30s, '1 hour ago' or 2026-03-01T14:05:00Z
    #[arg(long, value_parser = parse_age, value_name = "TIME")]
    pub since: Option<Duration>,
}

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
