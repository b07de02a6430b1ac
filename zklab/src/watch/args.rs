//! Arguments of `zklab watch`.

use clap::Args;

/// Arguments of `zklab watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Name of the lab (default: the value of --lab)
    pub name: Option<String>,
    /// Do not send the periodic writes that measure write latency
    #[arg(long)]
    pub no_probe: bool,
}
