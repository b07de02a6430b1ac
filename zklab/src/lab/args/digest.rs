//! Arguments of `digest`.

use std::time::Duration;

use clap::Args;
use zklab_base::event::HexZxid;

use crate::args::value::zxid;

/// Arguments of `zklab digest`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 the trees are equal · 1 they have diverged · 4 the nodes never \
        reached the same zxid (one lags, or a client is still writing)"
)]
pub struct DigestArgs {
    /// Compare only when all nodes are at this zxid
    #[arg(long, value_name = "ZXID", value_parser = zxid)]
    pub at: Option<HexZxid>,
    /// Read the trees through the client protocol and print the first path that differs
    #[arg(long, conflicts_with = "at")]
    pub diff: bool,
    /// How long to wait for the nodes to reach the same zxid
    #[arg(long, default_value = "5s", value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Duration,
}
