//! Arguments of `zklab cli`, which sends client requests to the ensemble.

pub(crate) mod load;

use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::args::value::duration;

/// Arguments of `zklab cli`.
#[derive(Debug, Args)]
#[command(after_help = "\
Commands:\n  \
ls PATH\n  \
get PATH\n  \
set PATH DATA [--version N]\n  \
create PATH [DATA] [--sequential] [--container] [--ttl DURATION]\n  \
delete PATH [--version N | --recursive]\n  \
stat PATH\n\n\
Every other command and option of `zkd cli` works too, with the output of zkCli.sh.\n\
`zklab cli help` lists them.\n\n\
Examples:\n  \
zklab cli ls /\n  \
zklab cli n2 get -s /a\n  \
zklab cli leader set /a hello\n  \
zklab cli n1                    a shell with one session, for watches and ephemeral znodes")]
pub struct CliArgs {
    /// An optional node to connect to (n2, or a role such as leader; default: any node), then the
    /// command. Without a command, opens the interactive shell of `zkd cli`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(value_name = "ARG")]
    pub words: Vec<String>,
}

/// Send one client request to the ensemble
#[derive(Debug, Parser)]
#[command(name = "zklab cli", no_binary_name = true)]
pub(crate) struct ClientCli {
    /// Print one JSON object
    #[arg(long, global = true)]
    pub json: bool,
    /// The client command to run.
    #[command(subcommand)]
    pub command: ClientCommand,
}

/// Client command of `zklab cli`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// List the children of a znode
    Ls {
        /// Path of the znode
        #[arg(default_value = "/")]
        path: String,
    },
    /// Print the data of a znode
    Get {
        /// Path of the znode
        path: String,
    },
    /// Set the data of a znode
    Set {
        /// Path of the znode
        path: String,
        /// The new data
        data: String,
        /// Fail unless the znode has this version
        #[arg(long)]
        version: Option<i32>,
    },
    /// Create a znode
    Create {
        /// Path of the znode
        path: String,
        /// The initial data
        #[arg(default_value = "")]
        data: String,
        /// Append a sequence number to the name
        #[arg(short, long)]
        sequential: bool,
        /// Create a container znode, which is deleted after its last child
        #[arg(short, long, conflicts_with_all = ["sequential", "ttl"])]
        container: bool,
        /// Create a TTL znode, which is deleted if it is not modified for this long
        #[arg(short, long, value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Delete a znode
    #[command(visible_alias = "rm")]
    Delete {
        /// Path of the znode
        path: String,
        /// Fail unless the znode has this version
        #[arg(long)]
        version: Option<i32>,
        /// Also delete all descendants
        #[arg(short, long, conflicts_with = "version")]
        recursive: bool,
    },
    /// Print the metadata (Stat) of a znode
    Stat {
        /// Path of the znode
        path: String,
    },
}
