//! The options that the command `kill-leader` shares with the step of that name.
//!
//! The command measures each failover in the supervisor. The step is short for a `kill`.

use std::time::Duration;

use clap::Args;
use zklab_base::clock::duration;

use super::signal::{FailureMode, parse_failure_mode};

/// Selection of the leader, and of how often and in which way it is killed.
#[derive(Debug, Args)]
pub struct LeaderKillArgs {
    /// Kill your application's leader instead: the application that owns this ephemeral znode, or
    /// the first child of this lock. --budget then limits the time until another takes over, and
    /// --timeout is added to the session timeout. `--as host` is only for servers
    #[arg(long, value_name = "PATH")]
    pub owner: Option<String>,
    /// Number of kills; with 2 or more, each killed node is restarted
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub times: u32,
    /// Time between a recovery and the next kill (default: 0s)
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub every: Option<Duration>,
    /// Restart the killed node as soon as there is a new leader
    #[arg(long)]
    pub restart: bool,
    /// Restart the killed node after this time
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub restart_after: Option<Duration>,
    /// Simulate the failure of a `process` or a `host`; with `host`, links are cut first, so peers
    /// get no TCP reset (default: process)
    #[arg(long = "as", value_parser = parse_failure_mode, value_name = "WHAT")]
    pub as_: Option<FailureMode>,
}
