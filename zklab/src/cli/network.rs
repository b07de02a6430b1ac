//! Arguments of the network fault commands, and of `exec`, which runs in a node's
//! network namespace.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use zklab_ensemble::fault::links::change;
use zklab_ensemble::fault::{ClientScope, PartitionStyle, partition};

use super::value::duration;

/// Subcommand of `zklab link`.
#[derive(Debug, Subcommand)]
pub enum LinkCommand {
    /// Change link settings; settings that you omit keep their values
    Set(Box<LinkSetArgs>),
    /// Show link settings and packet counts
    Show {
        /// Links to show: n1:n2 (both directions), 'n1>n2' (one direction), n1 (all links to other
        /// nodes), clients:n1 (external clients) or web:n1 (an application); roles also work
        /// (default: all except client links)
        #[arg(value_name = "LINK")]
        links: Vec<String>,
    },
    /// Remove all faults from links
    Reset {
        /// Links to reset: n1:n2 (both directions), 'n1>n2' (one direction), n1 (all links to other
        /// nodes), clients:n1 or web:n1; roles also work
        #[arg(value_name = "LINK", default_value = "all")]
        links: Vec<String>,
    },
}

/// Arguments of `zklab link set`.
#[derive(Debug, Default, Args)]
#[command(after_help = "Examples:\n  \
    zklab link set n1:n2 --delay 20ms --jitter 5ms --loss 1%\n  \
    zklab link set clients:leader --delay 300ms")]
pub struct LinkSetArgs {
    /// Links to change: n1:n2 (both directions), 'n1>n2' (one direction), n1 (all links to other
    /// nodes), clients:n1 (all clients outside the lab) or web:n1 (an application in the lab);
    /// roles also work
    #[arg(required_unless_present = "owner", value_name = "LINK")]
    pub links: Vec<String>,
    /// Select the application that owns this ephemeral znode, or the first child of this lock. As
    /// one end of a link, its name is `owner`
    #[arg(long, value_name = "PATH")]
    pub(crate) owner: Option<String>,
    /// One-way delay of every packet
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub delay: Option<Duration>,
    /// Vary the delay by up to this much, up or down; packets stay in order unless --reorder is set
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub jitter: Option<Duration>,
    /// Loss probability, such as 1%; a plain 1 means 100%
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    pub loss: Option<f64>,
    /// Mean length of a loss burst, in packets; at least one packet is delivered between two bursts
    #[arg(long, value_parser = change::parse_burst, value_name = "PACKETS")]
    pub burst: Option<f64>,
    /// Duplication probability
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    pub dup: Option<f64>,
    /// Reordering probability; a reordered packet is held for half the delay (at least 1ms)
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    pub reorder: Option<f64>,
    /// Probability that one bit of a packet is flipped
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    pub corrupt: Option<f64>,
    /// Bandwidth limit, such as 10mbit
    #[arg(long, value_parser = change::parse_rate, value_name = "RATE")]
    pub rate: Option<u64>,
    /// Queue size of a link with a bandwidth limit, such as 64k
    #[arg(long, value_parser = change::parse_size, value_name = "BYTES")]
    pub queue: Option<u64>,
    /// Link profile: lan, wan3, lossy or a TOML file; the other options override it
    #[arg(long, value_name = "PROFILE")]
    pub profile: Option<String>,
    /// Vary bandwidth and delay over time. Each line of the file is `MS RATE [DELAY]` and applies
    /// from millisecond MS on. To repeat the trace, end the file with the line `MS again`
    #[arg(long, value_name = "FILE", conflicts_with = "profile")]
    pub trace: Option<PathBuf>,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until the fault is healed and every voter is serving
    #[arg(long, requires = "for_")]
    pub wait: bool,
}

/// Arguments of `zklab throttle`.
#[derive(Debug, Args)]
#[command(
    after_help = "Short for `zklab link set LINK --rate RATE`. Examples:\n  \
    zklab throttle leader 64kbit\n  \
    zklab throttle n1:n2 1mbit --for 10s"
)]
#[command(allow_missing_positional = true)]
pub struct ThrottleArgs {
    /// Links to throttle: n1 (all links to other nodes), n1:n2 (both directions), 'n1>n2' (one
    /// direction), clients:n1 or web:n1; roles also work
    #[arg(required_unless_present = "owner", value_name = "LINK")]
    pub links: Vec<String>,
    /// Select the application that owns this ephemeral znode, or the first child of this lock. As
    /// one end of a link, its name is `owner`
    #[arg(long, value_name = "PATH")]
    pub(crate) owner: Option<String>,
    /// Bandwidth limit, such as 64kbit or 10mbit
    #[arg(value_parser = change::parse_rate, value_name = "RATE")]
    pub rate: u64,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until the fault is healed and every voter is serving
    #[arg(long, requires = "for_")]
    pub wait: bool,
}

/// Arguments of `zklab partition`.
#[derive(Debug, Args)]
#[command(after_help = "Kinds:\
    \n  majority        cut off a minority; the leader stays with the majority\n  \
    minority        cut off a minority that includes the leader\
    \n  halves          split the nodes into two random halves\
    \n  isolate NODE…   cut these nodes or applications off from the (other) servers\
    \n  A,B C,D,E       split the nodes into these groups; any others form one more\
    \n  leader          cut the leader off from the others\
    \n  bridge          split into two halves, with one node connected to both\n  \
    ring            leave each node connected to a different majority\
    \n  one-way 'A>B'   block traffic from A to B\
    \n  cut A:B         block traffic between A and B; `cut web:apps` cuts web off from its peers\
    \n  firewall NODE   block new quorum and election connections to this node\
    \n  flap NODE|A:B   cut and restore a node or link repeatedly, at random times\
    \n\nisolate, cut, one-way, firewall and flap also work without the word `partition`.")]
pub struct PartitionArgs {
    /// The kind of partition, followed by its nodes or roles
    #[arg(required = true, value_name = "KIND")]
    pub kind: Vec<String>,
    /// Select the application that owns this ephemeral znode, or the first child of this lock. As
    /// one end of a link, its name is `owner`
    #[arg(long, value_name = "PATH")]
    pub(crate) owner: Option<String>,
    /// What happens to packets: drop (discard them), jam (delay them until healed), slow (delay
    /// them by 500 ms) or reset (reset TCP connections, then drop)
    #[arg(long, default_value = "drop", value_parser = partition::parse_style, value_name = "STYLE")]
    pub style: PartitionStyle,
    /// By default, all traffic between the separated nodes is blocked. Clients still reach every
    /// node, unless they run as a part of a node (`zklab exec`).
    /// include: also cut the isolated nodes or applications off from all clients and applications.
    /// exclude: block only the quorum and election ports, so that clients started with `zklab exec`
    /// reach every node too
    #[arg(long, value_parser = parse_clients, value_name = "include|exclude")]
    pub clients: Option<ClientScope>,
    /// For flap: mean time between two cuts (default: 1s)
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub period: Option<Duration>,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until the fault is healed and every voter is serving
    #[arg(long, requires = "for_")]
    pub wait: bool,
}

/// Arguments of `zklab heal`.
#[derive(Debug, Args)]
pub struct HealArgs {
    /// A fault id such as f1, or a group: all, net, proc, disk, clock, client (default: all)
    #[arg(value_name = "FAULT", conflicts_with = "core")]
    pub what: Option<String>,
    /// Heal only these nodes and the links between them
    #[arg(long, value_delimiter = ',', num_args = 1.., value_name = "NODES")]
    pub core: Vec<String>,
    /// Wait until every voter is serving and has caught up
    #[arg(long)]
    pub wait: bool,
}

/// Parses `include` or `exclude`.
fn parse_clients(text: &str) -> Result<ClientScope, String> {
    match text {
        "include" => Ok(ClientScope::Include),
        "exclude" => Ok(ClientScope::Exclude),
        _ => Err(format!("expected include or exclude, got {text:?}")),
    }
}

/// Arguments of `zklab exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// A node (n1), a role that selects one node, or an application
    pub node: String,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(value_name = "COMMAND")]
    pub command: Vec<OsString>,
}
