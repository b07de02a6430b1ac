//! Arguments of the commands that start, stop and inspect labs: `up`, `down` and `status`.

pub(crate) mod digest;
pub(crate) mod exec;
pub(crate) mod observe;
pub(crate) mod pcap;

use std::time::Duration;

use clap::Args;
use zklab_ensemble::supervisor::protocol::HexSeed;

use crate::args::lab_options::{LabArgs, remark};
use crate::args::value::duration;

/// Arguments of `zklab up`.
#[derive(Debug, Args)]
#[command(mut_arg("nodes", |option| option.default_value("5")))]
#[command(mut_arg("observers", |option| option.default_value("0")))]
#[command(mut_arg("tick", |option| option.default_value("2s")))]
#[command(mut_arg(
    "net",
    remark(
        " (default: auto; proxy with --relay, --env or --jvm, so that the \
    servers stay in the host's network)"
    )
))]
pub struct UpArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// Name of the lab (default: the value of --lab)
    pub name: Option<String>,
    /// Random seed for packet loss and jitter, and for disk faults such as `disk --bitflip`
    /// (default: random)
    #[arg(long, value_name = "SEED")]
    #[arg(hide_short_help = true)]
    pub seed: Option<HexSeed>,
    /// Start the servers one at a time and print the election state after each
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub one_by_one: bool,
    /// Stay in the foreground and tear the lab down on Ctrl-C
    #[arg(long)]
    pub attach: bool,
    /// Tear the lab down when this process exits, even if it is killed: --owner $$
    #[arg(long, value_name = "PID")]
    #[arg(hide_short_help = true)]
    pub owner: Option<u32>,
    /// Startup timeout (default: 10s without progress; 60s for Apache ZooKeeper)
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    #[arg(hide_short_help = true)]
    pub timeout: Option<Duration>,
}

/// Arguments of `zklab down`.
#[derive(Debug, Args)]
pub struct DownArgs {
    /// Name of the lab (default: the value of --lab)
    pub name: Option<String>,
    /// Stop the servers gracefully and keep their data for the next `zklab up`. A later
    /// `zklab down` without this option deletes it
    #[arg(long)]
    pub keep_data: bool,
    /// Tear down all running labs
    #[arg(long, conflicts_with = "name")]
    pub all: bool,
    /// Do nothing if the lab is not running, and refuse to stop one whose --owner is another job
    #[arg(long)]
    pub if_up: bool,
}

/// Arguments of `zklab status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Refresh every second
    #[arg(long)]
    pub watch: bool,
    /// Also show fsync latency, memory, address and version
    #[arg(long)]
    pub wide: bool,
    /// Exit with status 3 unless a quorum is serving; checks by opening a session
    #[arg(long, conflicts_with = "watch")]
    pub check: bool,
}
