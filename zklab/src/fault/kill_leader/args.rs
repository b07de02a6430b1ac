//! Arguments of `kill-leader`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use zklab_base::clock::duration;
use zklab_ensemble::fault::leader_kills::LeaderKillArgs;

/// Arguments of `zklab kill-leader`.
#[derive(Debug, Args)]
pub struct KillLeaderArgs {
    /// The kills.
    #[command(flatten)]
    pub kills: LeaderKillArgs,
    /// Exit with status 3 if writes are unavailable for longer than this
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub budget: Option<Duration>,
    /// Give up if no write is acknowledged for this long
    #[arg(long, default_value = "30s", value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Duration,
    /// Write the lab's HTML report, which plays the last of these elections in slow motion
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}
