//! Arguments of the commands that show the lab's clients and their traffic.

use clap::{Args, Subcommand};
use zklab_net::relay::HexSessionId;

/// Commands for the lab's clients.
#[derive(Debug, Subcommand)]
pub enum RelayCommand {
    /// List the request faults and how often each has fired
    #[command(hide = true)]
    Rules,
    /// List the client sessions and their ephemeral znodes
    Sessions,
    /// Print client requests and responses as they happen
    Trace(TraceArgs),
}

/// Arguments of `zklab trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Show only this operation, such as create, read or write
    pub op: Option<String>,
    /// Show only paths that match this pattern
    pub path: Option<String>,
    /// Show only this application
    #[arg(long, value_name = "NAME")]
    pub app: Option<String>,
    /// Show only this session
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    pub session: Option<HexSessionId>,
    /// Print the traffic so far and exit
    #[arg(long)]
    pub no_follow: bool,
}
