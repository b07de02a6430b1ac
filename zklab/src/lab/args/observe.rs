//! Arguments of `wait`, `env`, `logs` and `events`.

use std::time::Duration;

use clap::Args;

use crate::args::value::parse_age;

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
