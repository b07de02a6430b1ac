//! Arguments of the commands that look: `wait`, `env`, `logs`, `events`, `load`, `check`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::value::duration;
use crate::load::Via;

/// `wait`.
#[derive(Debug, Args)]
#[command(after_help = "\
A server serves when it takes a new client: a quorum has to acknowledge the session. Exit code: 0 as soon as it is so, \
3 if it is not in time. No fault is healed.\n\n\
Examples:\n  \
zklab wait --for 10s\n  \
zklab wait n1,n2\n  \
zklab wait --all")]
pub struct WaitArgs {
    /// These nodes serve: n1 n2 …, or roles such as followers
    #[arg(value_name = "NODE", conflicts_with_all = ["quorum", "all"])]
    pub nodes: Vec<String>,
    /// A quorum serves (what is waited for if nothing else is said)
    #[arg(long, conflicts_with = "all")]
    pub quorum: bool,
    /// Every node serves
    #[arg(long)]
    pub all: bool,
    /// Wait no longer than this
    #[arg(long = "for", visible_alias = "timeout", value_parser = duration, value_name = "DURATION")]
    #[arg(default_value = "30s")]
    pub for_: Duration,
}

/// `env`.
#[derive(Debug, Args)]
pub struct EnvArgs {
    /// NAME=VALUE lines: zklab env --github >> "$GITHUB_ENV", or for docker run --env-file
    #[arg(long)]
    pub github: bool,
}

/// `logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// n1 n2 …, or roles such as leader (default: all)
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Go on as the logs grow
    #[arg(short, long)]
    pub follow: bool,
    /// Only lines that contain this
    #[arg(long, value_name = "TEXT")]
    pub grep: Option<String>,
    /// Sort the lines of all nodes by time
    #[arg(long)]
    pub merge: bool,
    /// Only the last lines of each
    #[arg(short = 'n', long, value_name = "N")]
    pub lines: Option<usize>,
}

/// `events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Go on as things happen
    #[arg(short, long)]
    pub follow: bool,
    /// Only these kinds, or groups of them: election,epoch,node.serving
    #[arg(long, value_delimiter = ',', value_name = "KIND")]
    pub kind: Vec<String>,
    /// Only of these nodes (roles too)
    #[arg(long, value_delimiter = ',', value_name = "NODE")]
    pub node: Vec<String>,
    /// Only of the last while
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub since: Option<Duration>,
}

/// `load`.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// The lab's name (default: that of --lab)
    pub name: Option<String>,
    /// Clients, each with a session of its own
    #[arg(long, default_value_t = 8, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub clients: u32,
    /// Operations a second, of all clients together
    #[arg(long, default_value_t = 2000, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: u32,
    /// Through which implementation of the client protocol they speak
    #[arg(long, default_value = "both", value_name = "VIA")]
    pub via: Via,
    /// What they do, with weights
    #[arg(long, value_name = "MIX")]
    #[arg(default_value = "cas=3,set=3,get=3,watch=1,create,delete,seq,ephemeral,multi,sync")]
    pub mix: String,
    /// For how long
    #[arg(long = "for", default_value = "10s", value_parser = duration, value_name = "DURATION")]
    pub for_: Duration,
    /// The session timeout to ask for
    #[arg(long, default_value = "4s", value_parser = duration, value_name = "DURATION")]
    pub session_timeout: Duration,
    /// Where the history goes
    #[arg(long, default_value = "history.ndjson", value_name = "FILE")]
    pub history: PathBuf,
    /// All choices come from it (default: a new one)
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Leave the znodes of the load where they are
    #[arg(long)]
    pub keep: bool,
}

/// `check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// A history, or a folder with a history.ndjson
    #[arg(required_unless_present = "data")]
    pub history: Option<PathBuf>,
    /// Only these rules: zxid-order,acked-writes,reads,session-fifo,sync,watches,ephemerals,sequences,multi
    #[arg(long, value_delimiter = ',', value_name = "RULE")]
    pub only: Vec<String>,
    /// Also write it for a checker of linearizability such as porcupine, into a new file
    #[arg(long, value_name = "FILE", requires = "history")]
    pub export: Option<PathBuf>,
    /// Compare the txn logs in these data directories of servers that do not run
    #[arg(long, num_args = 2.., value_name = "DIR")]
    pub data: Vec<PathBuf>,
}
